//! Per-peer state: the connection, and what this node knows about each of the peer's volumes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::bitmap_exchange::Exchange;
use super::congestion::CatchUp;
use super::decided::{Audience, Decided};
use super::digests::Digests;
use super::disk_record::RecordExchange;
use super::divergence::SplitBrain;
use super::establish::{Establish, Times};
use super::handler::Handler;
use super::receive_epochs::ReceiveEpochs;
use super::resync::Resync;
use super::settings::{PeerSettings, ResyncSettings};
use super::transfer::TransferLog;
use super::unheard::Unheard;
use super::verify::Verify;
use super::wishes::{Sparing, Wish};
use crate::bitmap::Bitmap;
use crate::control::status::Parting;
use crate::generation::{LastDisk, RefuseReason};
use crate::model::generation_id::GenerationId;
use crate::model::ids::{HandlerId, SocketId, VolumeNumber};
use crate::model::member::Incarnation;
use crate::model::state::{ConnectionState, DiskState, Role, StateWord};
use crate::model::time::Instant;
use crate::model::units::Sector;
use crate::wire::framing::{Features, PacketReader};
use crate::wire::packet::{Divergence, Packet, Protocol, Sizes, Uuids};

/// The handshake phase: which packet is expected next on the data stream.
#[derive(Debug)]
pub(super) enum Phase {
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
    pub(super) const fn is_authenticated(&self) -> bool {
        matches!(self, Self::Protocol | Self::Introduction | Self::Up)
    }
}

/// An established connection: both sockets and the parameters negotiated on them.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) data: SocketId,
    pub(super) meta: SocketId,
    pub(super) data_reader: PacketReader,
    pub(super) meta_reader: PacketReader,
    pub(super) phase: Phase,
    pub(super) version: u32,
    pub(super) features: Features,
    /// The resolve-conflicts flag: this node accepted the meta socket, and ties are decided against it.
    pub(super) resolve: bool,
    /// The peer's settings as it sent them.
    pub(super) peer_protocol: Option<Protocol>,
    /// The incarnation of the peer's daemon, if it sent a cluster handshake.
    pub(super) start: Option<Incarnation>,
    pub(super) opened: Instant,
    pub(super) last_received: Instant,
    pub(super) ping_sent: Option<Instant>,
    /// The number of pings sent. Pings carry no number, but are acknowledged in order.
    pub(super) pings: u64,
    pub(super) pings_answered: u64,
    /// Total bytes queued on the data socket. `data_sent` counts those that it has accepted.
    pub(super) data_queued: u64,
    pub(super) data_sent: u64,
    /// Total bytes queued on the meta socket. `meta_sent` counts those that it has accepted.
    pub(super) meta_queued: u64,
    pub(super) meta_sent: u64,
    pub(super) data_progress: Instant,
    pub(super) throttled: bool,
    /// Replies that the socket has not accepted yet: the end offset in the stream and the size of each. `reply_bytes`
    /// is their sum.
    pub(super) replies: VecDeque<(u64, u64)>,
    pub(super) reply_bytes: u64,
    /// The read pieces requested from the peer, with the time of each request.
    pub(super) reads_asked: BTreeSet<(Instant, usize)>,
    /// For protocol A: the value of `data_sent` at which each write counts as handed to the socket.
    pub(super) handed: VecDeque<(u64, usize)>,
    /// A write that overtook an earlier packet of the meta stream, with its arrival time. The data stream behind it
    /// waits too.
    pub(super) early: Option<(Instant, VolumeNumber, Packet)>,
    /// True if the peer has announced a disconnect and will close the streams.
    pub(super) leaving: bool,
    /// True if the peer has agreed to outdate its disks on disconnect.
    pub(super) outdated: bool,
    /// True if a split brain was found and the peer must act on the local operator's decision by ending the connection.
    pub(super) awaits_verdict: bool,
}

/// The socket-level state of the connection to a peer.
#[derive(Debug)]
pub(super) enum Connection {
    /// Not connected and not trying to connect.
    Off,
    /// Dialling and accepting sockets.
    Establishing(Box<Establish>),
    /// Both sockets are up.
    Linked(Box<Link>),
}

/// The state of the before-resync handler for the next resync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum BeforeResync {
    #[default]
    Unasked,
    Running(HandlerId, Handler),
    /// The handler allows the resync, or is not configured.
    Passed,
}

/// The replication state of one volume with one peer.
#[derive(Debug)]
pub(super) struct PeerVolume {
    /// The volume's connection state. Valid only while linked, as WFReportParams or above.
    pub(super) conn: ConnectionState,
    pub(super) pdsk: DiskState,
    /// How this node last went down, from the metadata at attach. Reset on connect.
    pub(super) parting: Parting,
    pub(super) user_isp: bool,
    pub(super) peer_isp: bool,
    pub(super) aftr_isp: bool,
    /// The peer's generations as it last sent them.
    pub(super) uuids: Option<Uuids>,
    /// The record of its disk, while it has none attached.
    pub(super) detached_disk: LastDisk,
    /// What the peer changed while disconnected, if it reported that with `uuids`.
    pub(super) divergence: Option<Divergence>,
    pub(super) sizes: Option<Sizes>,
    pub(super) records: RecordExchange,
    /// The resync controller parameters that the peer last sent.
    pub(super) told_resync: Option<ResyncSettings>,
    /// The number of out-of-sync blocks last reported to the peer.
    pub(super) told_blocks: Option<u64>,
    /// The local disk's capacity in sectors, as last reported to the peer. 0 without a disk.
    pub(super) told_room: u64,
    /// The bits from the source of the next resync, kept separate until that resync has its UUID.
    pub(super) their_bits: Option<Box<Bitmap>>,
    /// True if a resync was aborted on this link, so its late packets may still arrive on either stream.
    pub(super) gave_up_resync: bool,
    /// The ping whose ack must arrive before the resync UUID is sent, so that no old packet is mistaken for a reply.
    pub(super) start_after_ping: Option<u64>,
    /// The bitmap exchange in progress, if any.
    pub(super) exchange: Option<Exchange>,
    /// True if the coming resync discards local data, which must be saved in an undo snapshot before the local bitmap
    /// is sent.
    pub(super) keeps_first: bool,
    /// The only reason for that is that a verify found differences.
    pub(super) keeps_only_differences: bool,
    /// The peer's side of an unresolved split brain. It outlives connections.
    pub(super) split_brain: Option<SplitBrain>,
    pub(super) resync: Option<Resync>,
    pub(super) before_resync: BeforeResync,
    /// True if a new generation is deferred because replies are frozen. It starts if they thaw without the peer.
    pub(super) generation_due: bool,
    pub(super) verify: Option<Verify>,
    /// The block at which an interrupted verify resumes. It outlives connections.
    pub(super) verify_from: u64,
    /// When the last verify that compared every block ended.
    pub(super) verified: Option<Instant>,
    /// True if the device has grown and the added space awaits its resync. That starts from Connected without a bitmap
    /// exchange, so writes stay mirrored. Until it has its UUID, the target is as good as the source.
    pub(super) sync_added: bool,
    /// True if both disks were Inconsistent and the peer was forced UpToDate, so its next P_STATE must trigger a
    /// comparison.
    pub(super) consider_resync: bool,
    /// True if a resync between equal generations has its UUID, but the target has not shown that it received it.
    pub(super) unheard_equal_start: bool,
    /// True if this node was source of a resync that may have finished on the target, and has not started a generation
    /// since.
    pub(super) target_may_be_done: bool,
    /// True if the peer was Primary without a good disk when the connection ended. It may return with applications that
    /// have read from this disk, and must then be able to see whether another node was Primary meanwhile. The
    /// superblock does not record this, so it is assumed for a disk attached while disconnected, unless a cluster
    /// manager rules out such a Primary.
    pub(super) may_be_read_there: bool,
    /// True if the peer was also Primary on the last connection, so its writes may be newer than those sent from here.
    pub(super) wrote_too: bool,
    /// The peer's last known generation, from any connection.
    pub(super) last_generation: Option<GenerationId>,
    /// True if this node has agreed to the peer's detach, so states that still show that disk are stale.
    pub(super) detach_agreed: bool,
    /// True if this node has skipped the initial sync, and the peer has sent no state that reflects it yet.
    pub(super) declared_equal: bool,
    /// The P_STATE of an attaching peer, deferred until the local disk can be compared, for example during a forced
    /// promotion.
    pub(super) deferred_state: Option<StateWord>,
    /// The UUID of the resync that is about to begin here.
    pub(super) sync_id: Option<GenerationId>,
    /// Ranges sent to the target and not confirmed, by first sector.
    pub(super) serving: BTreeMap<u64, usize>,
    /// Sectors that applications wrote, or read locally, since the last resync tick.
    pub(super) application_sectors: u64,
    /// The first sector of the peer's last write.
    pub(super) last_received: Option<Sector>,
    pub(super) sparing: Sparing,
    /// The counter for the sequence numbers of outgoing packets.
    pub(super) sequence: u32,
    /// The highest sequence number received from the peer.
    pub(super) peer_sequence: u32,
    /// Largest request to send, bytes.
    pub(super) max_request_bytes: u32,
    pub(super) sectors_sent: u64,
    pub(super) sectors_received: u64,
    pub(super) pending_acks: u64,
    pub(super) unacked: u64,
    /// Sectors of writes that were sent and are not confirmed with their epoch.
    pub(super) in_flight_sectors: u64,
    /// True if this node is Ahead, or was when it lost its disk. The peer lacks writes, whatever it reports about an
    /// earlier resync.
    pub(super) went_ahead: bool,
    /// The progress towards the resync while this node is Ahead.
    pub(super) catch_up: CatchUp,
    /// True if this node went Ahead during a resync, whose UUID the next resync reuses.
    pub(super) keeps_name: bool,
    /// True if the source went Ahead after it sent its resync UUID, so adopting that UUID starts no resync.
    pub(super) name_is_overtaken: bool,
    pub(super) unheard: Unheard,
    /// When the replication state last changed, or a piece of the bitmap was sent or received.
    pub(super) exchange_progress: Instant,
    /// Why the handshake refused the last disk that the peer attached on this connection.
    pub(super) refused_attach: Option<RefuseReason>,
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
    pub(super) fn known_generation(&self) -> Option<GenerationId> {
        self.uuids.as_ref().map(|uuids| uuids.current).or(self.last_generation)
    }

    /// Clears the peer's UUIDs, so that nothing is compared until it sends them again.
    pub(super) fn forget_uuids(&mut self) {
        self.last_generation = self.known_generation();
        self.uuids = None;
    }

    /// Resets all state that belongs to one connection.
    pub(super) fn forget_connection(&mut self) {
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
pub(super) struct Peer {
    pub(super) settings: PeerSettings,
    /// Used in place of the algorithms in `settings`.
    pub(super) digests: Digests,
    /// The connection state up to WFReportParams. Above that, each volume has its own.
    pub(super) conn: ConnectionState,
    pub(super) connection: Connection,
    pub(super) role: Role,
    pub(super) volumes: Vec<PeerVolume>,
    /// Why this node is StandAlone, or why the last connection attempt failed.
    pub(super) reason: Option<String>,
    /// Why the last incoming connection was refused. If it came from the peer, the peer may have stopped trying since.
    pub(super) turned_away: Option<String>,
    /// Why the last connection ended. It is added to the reason of each failed attempt to connect again.
    pub(super) last_loss: Option<String>,
    /// When data was last received on the previous connection.
    pub(super) last_seen: Option<Instant>,
    pub(super) discard_my_data: bool,
    /// True if either node has changed an option that the handshake compares, and no handshake has succeeded since.
    pub(super) has_new_terms: bool,
    /// The local operator's split-brain resolution, while its command waits.
    pub(super) decided: Option<Decided>,
    /// True if this node is StandAlone after a split brain, but accepts a resolution connection from the peer.
    pub(super) listens: bool,
    /// The split-brain resolution connection in progress, if any.
    pub(super) audience: Option<Box<Audience>>,
    /// True if data that this node discards needs no undo snapshot.
    pub(super) without_undo: bool,
    pub(super) log: TransferLog,
    pub(super) receive: ReceiveEpochs,
    /// Bytes of peer writes received and not yet written to disk.
    pub(super) received_bytes: u64,
    /// The peer's queued reads that have not started, each with its volume.
    pub(super) wishes: VecDeque<(usize, Wish)>,
    /// Bytes being read for the peer. Resync reads count until they are confirmed, others until the reply is sent.
    pub(super) serving_bytes: u64,
    /// The number of disks still flushing for the oldest receive epoch.
    pub(super) flushes_pending: usize,
    /// The state change request sent to the peer that awaits its reply.
    pub(super) request: Option<super::state_request::PeerRequest>,
    /// True if the reply to a state change request is still to come on the other stream, but the change has already
    /// begun.
    pub(super) request_overtaken: bool,
    /// The `fence-peer` run whose result is awaited.
    pub(super) fence: Option<HandlerId>,
    /// How the last `fence-peer` run ended, for display.
    pub(super) fence_words: Option<String>,
    /// True if the cluster manager was notified that this peer lacks writes, and has not yet removed it from the
    /// in-sync set.
    pub(super) loss_told: bool,
    /// The writes kept for retransmission in case the peer returns before the manager replies.
    pub(super) kept: Option<super::resend::Kept>,
}

impl Peer {
    pub(super) fn new(settings: PeerSettings, volumes: usize) -> Self {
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
    pub(super) fn count_served(&mut self, bytes: u64) {
        self.serving_bytes = self.serving_bytes.saturating_sub(bytes);
    }

    pub(super) fn link(&self) -> Option<&Link> {
        match &self.connection {
            Connection::Linked(link) => Some(link),
            Connection::Off | Connection::Establishing(_) => None,
        }
    }

    pub(super) fn link_mut(&mut self) -> Option<&mut Link> {
        match &mut self.connection {
            Connection::Linked(link) => Some(link),
            Connection::Off | Connection::Establishing(_) => None,
        }
    }

    pub(super) fn times(&self) -> Times {
        Times { connect_interval: self.settings.connect_interval, first_packet: 4 * self.settings.ping_timeout }
    }
}
