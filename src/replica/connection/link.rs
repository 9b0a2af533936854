//! Per-peer state: the connection, and what this node knows about each of the peer's volumes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::digests::Digests;
use super::establish::{Establish, Times};
use crate::bitmap::Bitmap;
use crate::control::status::Parting;
use crate::generation::{LastDisk, RefuseReason};
use crate::model::generation_id::GenerationId;
use crate::model::ids::{HandlerId, SocketId, VolumeNumber};
use crate::model::member::Incarnation;
use crate::model::state::{ConnectionState, DiskState, Role, StateWord};
use crate::model::time::Instant;
use crate::model::units::Sector;
use crate::replica::admin::handler::Handler;
use crate::replica::index::{IndexVec, PeerIndex, VolumeIndex, WriteKey};
use crate::replica::receiver::epochs::ReceiveEpochs;
use crate::replica::receiver::read_queue::{Sparing, Wish};
use crate::replica::request::congestion::CatchUp;
use crate::replica::request::transfer::TransferLog;
use crate::replica::resync::Resync;
use crate::replica::resync::bitmap_exchange::Exchange;
use crate::replica::resync::pending_acks::Unheard;
use crate::replica::settings::{PeerSettings, ResyncSettings};
use crate::replica::split_brain::divergence::SplitBrain;
use crate::replica::split_brain::resolution::{Audience, Decided};
use crate::replica::state::disk_record::RecordExchange;
use crate::replica::verify::Verify;
use crate::wire::framing::{Features, PacketReader};
use crate::wire::packet::{Divergence, Packet, Protocol, Sizes, Uuids};

/// The handshake phase: which packet is expected next on the data stream.
#[derive(Debug)]
pub(in crate::replica) enum Phase {
    Features,
    Challenge([u8; 64]),
    Response([u8; 64]),
    Protocol,
    /// The cluster handshake, used only between cluster members.
    Introduction,
    /// The handshake packets are done, and replication packets flow.
    Up,
}

impl Phase {
    /// True if the peer has authenticated and the local connection options have been sent.
    pub(in crate::replica) const fn is_authenticated(&self) -> bool {
        matches!(self, Self::Protocol | Self::Introduction | Self::Up)
    }
}

/// An established connection: both sockets and the parameters negotiated on them.
#[derive(Debug)]
pub(in crate::replica) struct Link {
    pub(in crate::replica) data: SocketId,
    pub(in crate::replica) meta: SocketId,
    pub(in crate::replica) data_reader: PacketReader,
    pub(in crate::replica) meta_reader: PacketReader,
    pub(in crate::replica) phase: Phase,
    pub(in crate::replica) version: u32,
    pub(in crate::replica) features: Features,
    /// The resolve-conflicts flag: this node accepted the meta socket, and ties are decided against it.
    pub(in crate::replica) resolve: bool,
    /// The peer's settings as it sent them.
    pub(in crate::replica) peer_protocol: Option<Protocol>,
    /// The incarnation of the peer's daemon, if it sent a cluster handshake.
    pub(in crate::replica) start: Option<Incarnation>,
    pub(in crate::replica) opened: Instant,
    pub(in crate::replica) last_received: Instant,
    pub(in crate::replica) ping_sent: Option<Instant>,
    /// The number of pings sent. Pings carry no number, but are acknowledged in order.
    pub(in crate::replica) pings: u64,
    pub(in crate::replica) pings_answered: u64,
    /// Total bytes queued on the data socket. `data_sent` counts those that it has accepted.
    pub(in crate::replica) data_queued: u64,
    pub(in crate::replica) data_sent: u64,
    /// Total bytes queued on the meta socket. `meta_sent` counts those that it has accepted.
    pub(in crate::replica) meta_queued: u64,
    pub(in crate::replica) meta_sent: u64,
    pub(in crate::replica) data_progress: Instant,
    pub(in crate::replica) throttled: bool,
    /// Replies that the socket has not accepted yet: the end offset in the stream and the size of each. `reply_bytes`
    /// is their sum.
    pub(in crate::replica) replies: VecDeque<(u64, u64)>,
    pub(in crate::replica) reply_bytes: u64,
    /// The read pieces requested from the peer, with the time of each request.
    pub(in crate::replica) reads_asked: BTreeSet<(Instant, usize)>,
    /// For protocol A: the value of `data_sent` at which each write counts as handed to the socket.
    pub(in crate::replica) handed: VecDeque<(u64, WriteKey)>,
    /// A write that overtook an earlier packet of the meta stream, with its arrival time. The data stream behind it
    /// waits too.
    pub(in crate::replica) early: Option<(Instant, VolumeNumber, Packet)>,
    /// True if the peer has announced a disconnect and will close the streams.
    pub(in crate::replica) leaving: bool,
    /// True if the peer has agreed to outdate its disks on disconnect.
    pub(in crate::replica) outdated: bool,
    /// True if a split brain was found and the peer must act on the local operator's decision by ending the connection.
    pub(in crate::replica) awaits_verdict: bool,
}

/// The socket-level state of the connection to a peer.
#[derive(Debug)]
pub(in crate::replica) enum Connection {
    /// Not connected and not trying to connect.
    Off,
    /// Dialling and accepting sockets.
    Establishing(Box<Establish>),
    /// Both sockets are up.
    Linked(Box<Link>),
}

/// The state of the before-resync handler for the next resync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::replica) enum BeforeResync {
    #[default]
    Unasked,
    Running(HandlerId, Handler),
    /// The handler allows the resync, or is not configured.
    Passed,
}

/// The replication state of one volume with one peer.
#[derive(Debug)]
pub(in crate::replica) struct PeerVolume {
    /// The volume's connection state. Valid only while linked, as WFReportParams or above.
    pub(in crate::replica) conn: ConnectionState,
    pub(in crate::replica) pdsk: DiskState,
    /// How this node last went down, from the metadata at attach. Reset on connect.
    pub(in crate::replica) parting: Parting,
    pub(in crate::replica) user_isp: bool,
    pub(in crate::replica) peer_isp: bool,
    pub(in crate::replica) aftr_isp: bool,
    /// The peer's generations as it last sent them.
    pub(in crate::replica) uuids: Option<Uuids>,
    /// The record of its disk, while it has none attached.
    pub(in crate::replica) detached_disk: LastDisk,
    /// What the peer changed while disconnected, if it reported that with `uuids`.
    pub(in crate::replica) divergence: Option<Divergence>,
    pub(in crate::replica) sizes: Option<Sizes>,
    pub(in crate::replica) records: RecordExchange,
    /// The resync controller parameters that the peer last sent.
    pub(in crate::replica) told_resync: Option<ResyncSettings>,
    /// The number of out-of-sync blocks last reported to the peer.
    pub(in crate::replica) told_blocks: Option<u64>,
    /// The local disk's capacity in sectors, as last reported to the peer. 0 without a disk.
    pub(in crate::replica) told_room: u64,
    /// The bits from the source of the next resync, kept separate until that resync has its UUID.
    pub(in crate::replica) their_bits: Option<Box<Bitmap>>,
    /// True if a resync was aborted on this link, so its late packets may still arrive on either stream.
    pub(in crate::replica) gave_up_resync: bool,
    /// The ping whose ack must arrive before the resync UUID is sent, so that no old packet is mistaken for a reply.
    pub(in crate::replica) start_after_ping: Option<u64>,
    /// The bitmap exchange in progress, if any.
    pub(in crate::replica) exchange: Option<Exchange>,
    /// True if the coming resync discards local data, which must be saved in an undo snapshot before the local bitmap
    /// is sent.
    pub(in crate::replica) keeps_first: bool,
    /// The only reason for that is that a verify found differences.
    pub(in crate::replica) keeps_only_differences: bool,
    /// The peer's side of an unresolved split brain. It outlives connections.
    pub(in crate::replica) split_brain: Option<SplitBrain>,
    pub(in crate::replica) resync: Option<Resync>,
    pub(in crate::replica) before_resync: BeforeResync,
    /// True if a new generation is deferred because replies are frozen. It starts if they thaw without the peer.
    pub(in crate::replica) generation_due: bool,
    pub(in crate::replica) verify: Option<Verify>,
    /// The block at which an interrupted verify resumes. It outlives connections.
    pub(in crate::replica) verify_from: u64,
    /// When the last verify that compared every block ended.
    pub(in crate::replica) verified: Option<Instant>,
    /// True if the device has grown and the added space awaits its resync. That starts from Connected without a bitmap
    /// exchange, so writes stay mirrored. Until it has its UUID, the target is as good as the source.
    pub(in crate::replica) sync_added: bool,
    /// True if both disks were Inconsistent and the peer was forced UpToDate, so its next P_STATE must trigger a
    /// comparison.
    pub(in crate::replica) consider_resync: bool,
    /// True if a resync between equal generations has its UUID, but the target has not shown that it received it.
    pub(in crate::replica) unheard_equal_start: bool,
    /// True if this node was source of a resync that may have finished on the target, and has not started a generation
    /// since.
    pub(in crate::replica) target_may_be_done: bool,
    /// True if the peer was Primary without a good disk when the connection ended. It may return with applications that
    /// have read from this disk, and must then be able to see whether another node was Primary meanwhile. The
    /// superblock does not record this, so it is assumed for a disk attached while disconnected, unless a cluster
    /// manager rules out such a Primary.
    pub(in crate::replica) may_be_read_there: bool,
    /// True if the peer was also Primary on the last connection, so its writes may be newer than those sent from here.
    pub(in crate::replica) wrote_too: bool,
    /// The peer's last known generation, from any connection.
    pub(in crate::replica) last_generation: Option<GenerationId>,
    /// True if this node has agreed to the peer's detach, so states that still show that disk are stale.
    pub(in crate::replica) detach_agreed: bool,
    /// True if this node has skipped the initial sync, and the peer has sent no state that reflects it yet.
    pub(in crate::replica) declared_equal: bool,
    /// The P_STATE of an attaching peer, deferred until the local disk can be compared, for example during a forced
    /// promotion.
    pub(in crate::replica) deferred_state: Option<StateWord>,
    /// The UUID of the resync that is about to begin here.
    pub(in crate::replica) sync_id: Option<GenerationId>,
    /// Ranges sent to the target and not confirmed, by first sector.
    pub(in crate::replica) serving: BTreeMap<u64, usize>,
    /// Sectors that applications wrote, or read locally, since the last resync tick.
    pub(in crate::replica) application_sectors: u64,
    /// The first sector of the peer's last write.
    pub(in crate::replica) last_received: Option<Sector>,
    pub(in crate::replica) sparing: Sparing,
    /// The counter for the sequence numbers of outgoing packets.
    pub(in crate::replica) sequence: u32,
    /// The highest sequence number received from the peer.
    pub(in crate::replica) peer_sequence: u32,
    /// Largest request to send, bytes.
    pub(in crate::replica) max_request_bytes: u32,
    pub(in crate::replica) sectors_sent: u64,
    pub(in crate::replica) sectors_received: u64,
    pub(in crate::replica) pending_acks: u64,
    pub(in crate::replica) unacked: u64,
    /// Sectors of writes that were sent and are not confirmed with their epoch.
    pub(in crate::replica) in_flight_sectors: u64,
    /// True if this node is Ahead, or was when it lost its disk. The peer lacks writes, whatever it reports about an
    /// earlier resync.
    pub(in crate::replica) went_ahead: bool,
    /// The progress towards the resync while this node is Ahead.
    pub(in crate::replica) catch_up: CatchUp,
    /// True if this node went Ahead during a resync, whose UUID the next resync reuses.
    pub(in crate::replica) keeps_name: bool,
    /// True if the source went Ahead after it sent its resync UUID, so adopting that UUID starts no resync.
    pub(in crate::replica) name_is_overtaken: bool,
    pub(in crate::replica) unheard: Unheard,
    /// When the replication state last changed, or a piece of the bitmap was sent or received.
    pub(in crate::replica) exchange_progress: Instant,
    /// Why the handshake refused the last disk that the peer attached on this connection.
    pub(in crate::replica) refused_attach: Option<RefuseReason>,
}

impl PeerVolume {
    fn new() -> Self {
        Self {
            conn: ConnectionState::WfReportParams,
            pdsk: DiskState::Unknown,
            parting: Parting::Ordinary,
            user_isp: false,
            peer_isp: false,
            aftr_isp: false,
            uuids: None,
            detached_disk: LastDisk::Unknown,
            divergence: None,
            sizes: None,
            records: RecordExchange::default(),
            told_resync: None,
            told_blocks: None,
            told_room: 0,
            their_bits: None,
            gave_up_resync: false,
            start_after_ping: None,
            exchange: None,
            keeps_first: false,
            keeps_only_differences: false,
            split_brain: None,
            resync: None,
            before_resync: BeforeResync::Unasked,
            generation_due: false,
            verify: None,
            verify_from: 0,
            verified: None,
            sync_added: false,
            consider_resync: false,
            target_may_be_done: false,
            may_be_read_there: false,
            wrote_too: false,
            last_generation: None,
            detach_agreed: false,
            declared_equal: false,
            deferred_state: None,
            unheard_equal_start: false,
            sync_id: None,
            serving: BTreeMap::new(),
            application_sectors: 0,
            last_received: None,
            sparing: Sparing::default(),
            sequence: 0,
            peer_sequence: 0,
            max_request_bytes: 4096,
            sectors_sent: 0,
            sectors_received: 0,
            pending_acks: 0,
            unacked: 0,
            in_flight_sectors: 0,
            went_ahead: false,
            catch_up: CatchUp::Draining,
            keeps_name: false,
            name_is_overtaken: false,
            unheard: Unheard::default(),
            exchange_progress: Instant::default(),
            refused_attach: None,
        }
    }

    /// The peer's current generation or, if it has not sent one, its last known one.
    pub(in crate::replica) fn known_generation(&self) -> Option<GenerationId> {
        self.uuids.as_ref().map(|uuids| uuids.current).or(self.last_generation)
    }

    /// Clears the peer's UUIDs, so that nothing is compared until it sends them again.
    pub(in crate::replica) fn forget_uuids(&mut self) {
        self.last_generation = self.known_generation();
        self.uuids = None;
    }

    /// Resets all state that belongs to one connection.
    pub(in crate::replica) fn forget_connection(&mut self) {
        self.conn = ConnectionState::WfReportParams;
        self.forget_uuids();
        self.detached_disk = LastDisk::Unknown;
        self.divergence = None;
        self.sizes = None;
        self.records = RecordExchange::default();
        (self.told_blocks, self.told_room) = (None, 0);
        self.gave_up_resync = false;
        self.start_after_ping = None;
        self.their_bits = None;
        self.exchange = None;
        self.keeps_first = false;
        self.before_resync = BeforeResync::Unasked;
        self.sync_added = false;
        self.consider_resync = false;
        self.detach_agreed = false;
        self.declared_equal = false;
        self.deferred_state = None;
        self.refused_attach = None;
        self.sequence = 0;
        self.peer_sequence = 0;
        self.max_request_bytes = 4096;
        self.pending_acks = 0;
        self.unacked = 0;
        self.catch_up = CatchUp::Draining;
        self.keeps_name = false;
        self.name_is_overtaken = false;
        self.unheard = Unheard::default();
        self.sparing = Sparing::default();
    }
}

/// A peer of the resource.
#[derive(Debug)]
pub(in crate::replica) struct Peer {
    pub(in crate::replica) settings: PeerSettings,
    /// Used in place of the algorithms in `settings`.
    pub(in crate::replica) digests: Digests,
    /// The connection state up to WFReportParams. Above that, each volume has its own.
    pub(in crate::replica) conn: ConnectionState,
    pub(in crate::replica) connection: Connection,
    pub(in crate::replica) role: Role,
    pub(in crate::replica) volumes: IndexVec<VolumeIndex, PeerVolume>,
    /// Why this node is StandAlone, or why the last connection attempt failed.
    pub(in crate::replica) reason: Option<String>,
    /// Why the last incoming connection was refused. If it came from the peer, the peer may have stopped trying since.
    pub(in crate::replica) turned_away: Option<String>,
    /// Why the last connection ended. It is added to the reason of each failed attempt to connect again.
    pub(in crate::replica) last_loss: Option<String>,
    /// When data was last received on the previous connection.
    pub(in crate::replica) last_seen: Option<Instant>,
    pub(in crate::replica) discard_my_data: bool,
    /// True if either node has changed an option that the handshake compares, and no handshake has succeeded since.
    pub(in crate::replica) has_new_terms: bool,
    /// The local operator's split-brain resolution, while its command waits.
    pub(in crate::replica) decided: Option<Decided>,
    /// True if this node is StandAlone after a split brain, but accepts a resolution connection from the peer.
    pub(in crate::replica) listens: bool,
    /// The split-brain resolution connection in progress, if any.
    pub(in crate::replica) audience: Option<Box<Audience>>,
    /// True if data that this node discards needs no undo snapshot.
    pub(in crate::replica) without_undo: bool,
    pub(in crate::replica) log: TransferLog,
    pub(in crate::replica) receive: ReceiveEpochs,
    /// Bytes of peer writes received and not yet written to disk.
    pub(in crate::replica) received_bytes: u64,
    /// The peer's queued reads that have not started, each with its volume.
    pub(in crate::replica) wishes: VecDeque<(VolumeIndex, Wish)>,
    /// Bytes being read for the peer. Resync reads count until they are confirmed, others until the reply is sent.
    pub(in crate::replica) serving_bytes: u64,
    /// The number of disks still flushing for the oldest receive epoch.
    pub(in crate::replica) flushes_pending: usize,
    /// The state change request sent to the peer that awaits its reply.
    pub(in crate::replica) request: Option<crate::replica::state::peer_request::PeerRequest>,
    /// True if the reply to a state change request is still to come on the other stream, but the change has already
    /// begun.
    pub(in crate::replica) request_overtaken: bool,
    /// The `fence-peer` run whose result is awaited.
    pub(in crate::replica) fence: Option<HandlerId>,
    /// How the last `fence-peer` run ended, for display.
    pub(in crate::replica) fence_words: Option<String>,
    /// True if the cluster manager was notified that this peer lacks writes, and has not yet removed it from the
    /// in-sync set.
    pub(in crate::replica) loss_told: bool,
    /// The writes kept for retransmission in case the peer returns before the manager replies.
    pub(in crate::replica) kept: Option<crate::replica::request::resend::Kept>,
}

impl Peer {
    pub(in crate::replica) fn new(settings: PeerSettings, volumes: usize) -> Self {
        Self {
            digests: Digests::of(&settings),
            settings,
            conn: ConnectionState::StandAlone,
            connection: Connection::Off,
            role: Role::Unknown,
            volumes: (0..volumes).map(|_| PeerVolume::new()).collect(),
            reason: None,
            turned_away: None,
            last_loss: None,
            last_seen: None,
            discard_my_data: false,
            has_new_terms: false,
            decided: None,
            listens: false,
            audience: None,
            without_undo: false,
            log: TransferLog::default(),
            receive: ReceiveEpochs::new(),
            received_bytes: 0,
            wishes: VecDeque::new(),
            serving_bytes: 0,
            flushes_pending: 0,
            request: None,
            request_overtaken: false,
            fence: None,
            fence_words: None,
            loss_told: false,
            kept: None,
        }
    }

    /// Subtracts a finished read from `serving_bytes`.
    pub(in crate::replica) fn count_served(&mut self, bytes: u64) {
        self.serving_bytes = self.serving_bytes.saturating_sub(bytes);
    }

    pub(in crate::replica) fn link(&self) -> Option<&Link> {
        match &self.connection {
            Connection::Linked(link) => Some(link),
            Connection::Off | Connection::Establishing(_) => None,
        }
    }

    pub(in crate::replica) fn link_mut(&mut self) -> Option<&mut Link> {
        match &mut self.connection {
            Connection::Linked(link) => Some(link),
            Connection::Off | Connection::Establishing(_) => None,
        }
    }

    pub(in crate::replica) fn times(&self) -> Times {
        Times { connect_interval: self.settings.connect_interval, first_packet: 4 * self.settings.ping_timeout }
    }
}

impl IndexVec<PeerIndex, Peer> {
    /// The only peer, if one is configured. Code that would be wrong with several peers calls this.
    pub(in crate::replica) fn sole_peer(&self) -> Option<&Peer> {
        self.iter().next()
    }
}
