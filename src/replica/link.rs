//! A peer: the connection to it, and what we know of it, volume by volume.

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

/// What is expected next on the data stream of a young connection.
#[derive(Debug)]
pub(super) enum Phase {
    Features,
    Challenge([u8; 64]),
    Response([u8; 64]),
    Protocol,
    /// Only between members of a cluster.
    Introduction,
    /// Handshake packets are through: replication packets flow.
    Up,
}

impl Phase {
    /// Whether the peer has shown that it may be talked to, and has heard our rules.
    pub(super) const fn is_authenticated(&self) -> bool {
        matches!(self, Self::Protocol | Self::Introduction | Self::Up)
    }
}

/// Both sockets and what was agreed on them.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) data: SocketId,
    pub(super) meta: SocketId,
    pub(super) data_reader: PacketReader,
    pub(super) meta_reader: PacketReader,
    pub(super) phase: Phase,
    pub(super) version: u32,
    pub(super) features: Features,
    /// We decide ties against ourselves (we accepted meta).
    pub(super) resolve: bool,
    /// The peer's settings as it sent them.
    pub(super) peer_protocol: Option<Protocol>,
    /// The start of its daemon, if it is a member of a cluster and has said so.
    pub(super) start: Option<Incarnation>,
    pub(super) opened: Instant,
    pub(super) last_received: Instant,
    pub(super) ping_sent: Option<Instant>,
    /// Pings sent and answered: they bear no numbers, but come back in order.
    pub(super) pings: u64,
    pub(super) pings_answered: u64,
    /// Bytes queued on, and taken by, the data socket.
    pub(super) data_queued: u64,
    pub(super) data_sent: u64,
    /// The same of the meta stream.
    pub(super) meta_queued: u64,
    pub(super) meta_sent: u64,
    pub(super) data_progress: Instant,
    pub(super) throttled: bool,
    /// Replies that the socket has not taken: the place of each in the stream, and its bytes; and their sum.
    pub(super) replies: VecDeque<(u64, u64)>,
    pub(super) reply_bytes: u64,
    /// Pieces of reads that the peer has been asked for, and when.
    pub(super) reads_asked: BTreeSet<(Instant, usize)>,
    /// A write is "handed to the socket" when this much has been taken (protocol A).
    pub(super) handed: VecDeque<(u64, usize)>,
    /// A write that came before something the peer said earlier on the other stream, and when; what is behind it waits too.
    pub(super) early: Option<(Instant, VolumeNumber, Packet)>,
    /// The peer has said goodbye: its end of the streams follows.
    pub(super) leaving: bool,
    /// It has agreed to outdate itself as we leave.
    pub(super) outdated: bool,
    /// A split brain was found, and what we have said of it is for the peer to act upon: it ends the connection.
    pub(super) awaits_verdict: bool,
}

/// Where the connection stands.
#[derive(Debug)]
pub(super) enum Connection {
    /// Not looking for the peer.
    Off,
    /// Looking for it.
    Establishing(Box<Establish>),
    /// Both sockets are up.
    Linked(Box<Link>),
}

/// Whether the handler before a resync has been asked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum BeforeResync {
    #[default]
    Unasked,
    Running(HandlerId, Handler),
    /// It lets the resync begin.
    Passed,
}

/// One volume towards one peer.
#[derive(Debug)]
pub(super) struct PeerVolume {
    /// Meaningful while linked: WFReportParams or above.
    pub(super) conn: ConnectionState,
    pub(super) pdsk: DiskState,
    /// What the disk remembered when it was attached, until there is a connection.
    pub(super) parting: Parting,
    pub(super) user_isp: bool,
    pub(super) peer_isp: bool,
    pub(super) aftr_isp: bool,
    /// The peer's generations as it last sent them.
    pub(super) uuids: Option<Uuids>,
    /// The record of its disk, while it has none attached.
    pub(super) detached_disk: LastDisk,
    /// What it did alone under these, if it told that.
    pub(super) divergence: Option<Divergence>,
    pub(super) sizes: Option<Sizes>,
    pub(super) records: RecordExchange,
    /// The parameters of the resync controller, as the peer told them last.
    pub(super) told_resync: Option<ResyncSettings>,
    /// How many of our blocks differ, as the peer was told last.
    pub(super) told_blocks: Option<u64>,
    /// For how many sectors our disk has room, as the peer was told last; 0 without one.
    pub(super) told_room: u64,
    /// What the source of the next resync has changed, until that has its name.
    pub(super) their_bits: Option<Box<Bitmap>>,
    /// A resync was given up on this link: late words of it may still come, on either stream.
    pub(super) gave_up_resync: bool,
    /// The id of a resync is told when our ping of this number has come back, so that nothing old is taken for an answer.
    pub(super) start_after_ping: Option<u64>,
    /// Our own bits when the handshake compared.
    pub(super) exchange: Option<Exchange>,
    /// The resync that has been decided on discards writes of ours: they are kept before our bitmap is sent.
    pub(super) keeps_first: bool,
    /// The only reason for that is that a verify found differences.
    pub(super) keeps_only_differences: bool,
    /// What the peer said of itself when a split brain was found that nothing has solved since; it outlives connections.
    pub(super) split_brain: Option<SplitBrain>,
    pub(super) resync: Option<Resync>,
    pub(super) before_resync: BeforeResync,
    /// We go on alone, but replies are frozen: the new generation begins when they thaw without the peer.
    pub(super) generation_due: bool,
    pub(super) verify: Option<Verify>,
    /// The block from which a verify goes on that stopped early; it outlives connections.
    pub(super) verify_from: u64,
    /// When the last verify ended that compared every block.
    pub(super) verified: Option<Instant>,
    /// The device has grown, and what was added is going to be resynced: without bitmaps being exchanged, from Connected, so that
    /// writes are mirrored all the while. Until the resync is named the target is as good as its source.
    pub(super) sync_added: bool,
    /// Both were Inconsistent and the peer has been forced: its next state is to be considered.
    pub(super) consider_resync: bool,
    /// A resync between equal generations has been named, and the target has not shown that it knows.
    pub(super) unheard_equal_start: bool,
    /// We were source of a resync that may have ended there, and have not gone on alone since.
    pub(super) target_may_be_done: bool,
    /// The peer was Primary without a good disk when the connection ended. It may come back as it was, with applications that have
    /// read here; it must see then whether somebody else has been Primary meanwhile. Nothing in the superblock
    /// tells it, so it is assumed of a disk that is attached alone, unless a manager sees to it that no such Primary is left.
    pub(super) may_be_read_there: bool,
    /// It was Primary beside us on the last connection: what it has written may be younger than what we have sent.
    pub(super) wrote_too: bool,
    /// The last generation that it is known to have had, on whichever connection.
    pub(super) last_generation: Option<GenerationId>,
    /// We have agreed to the peer's giving its disk back: what it says of that disk meanwhile is said too late.
    pub(super) detach_agreed: bool,
    /// We have declared both disks equal, and the peer has not said anything since it heard of that.
    pub(super) declared_equal: bool,
    /// The peer attaches while we are being promoted by force: it is answered when our data is declared good.
    pub(super) deferred_state: Option<StateWord>,
    /// The id of the resync that is about to begin here.
    pub(super) sync_id: Option<GenerationId>,
    /// Ranges sent to the target and not confirmed, by first sector.
    pub(super) serving: BTreeMap<u64, usize>,
    /// Sectors that applications wrote, and read here, since the last tick of the resync.
    pub(super) application_sectors: u64,
    /// Where the last write of the peer began.
    pub(super) last_received: Option<Sector>,
    pub(super) sparing: Sparing,
    /// Counter of packets that carry a sequence number.
    pub(super) sequence: u32,
    /// The same of the peer, as far as we have read it.
    pub(super) peer_sequence: u32,
    /// Largest request to send, bytes.
    pub(super) max_request_bytes: u32,
    pub(super) sectors_sent: u64,
    pub(super) sectors_received: u64,
    pub(super) pending_acks: u64,
    pub(super) unacked: u64,
    /// Sectors of writes that were sent and are not confirmed with their epoch.
    pub(super) in_flight_sectors: u64,
    /// We are Ahead, or were when our disk went: the peer lacks writes, whatever it says of a resync before them.
    pub(super) went_ahead: bool,
    /// While we are Ahead.
    pub(super) catch_up: CatchUp,
    /// We went Ahead of a resync that has a name: the next one goes by the same.
    pub(super) keeps_name: bool,
    /// The source has gone Ahead since it said the name of its resync: taking it begins nothing.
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

    /// The peer's current generation, or the last that was heard of.
    pub(super) fn known_generation(&self) -> Option<GenerationId> {
        self.uuids.as_ref().map(|uuids| uuids.current).or(self.last_generation)
    }

    /// Nothing is compared before the peer has told its generations again.
    pub(super) fn forget_uuids(&mut self) {
        self.last_generation = self.known_generation();
        self.uuids = None;
    }

    /// A new connection begins: nothing of the old one counts.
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
    /// WFReportParams and below; above it the volumes' own states count.
    pub(super) conn: ConnectionState,
    pub(super) connection: Connection,
    pub(super) role: Role,
    pub(super) volumes: Vec<PeerVolume>,
    /// Why we are StandAlone, or why the last attempt failed.
    pub(super) reason: Option<String>,
    /// Why the last caller was turned away. If it was the peer, it may have given up since.
    pub(super) turned_away: Option<String>,
    /// Why the last connection ended. It is added to the reason of each failed attempt to connect again.
    pub(super) last_loss: Option<String>,
    /// Its last sign of life on a connection that has ended.
    pub(super) last_seen: Option<Instant>,
    pub(super) discard_my_data: bool,
    /// An operator, ours or the peer's, has changed what a handshake compares, and none has found it the same since.
    pub(super) has_new_terms: bool,
    /// What our operator has decided about a split brain, as long as the command waits.
    pub(super) decided: Option<Decided>,
    /// StandAlone since a split brain was found, with a peer that could be told what its operator decides: we listen for that.
    pub(super) listens: bool,
    /// Who has come to say it.
    pub(super) audience: Option<Box<Audience>>,
    /// What this node loses need not be kept.
    pub(super) without_undo: bool,
    pub(super) log: TransferLog,
    pub(super) receive: ReceiveEpochs,
    /// Bytes of its writes that have come and are not on the disk.
    pub(super) received_bytes: u64,
    /// What it wants to read and nobody has begun to.
    pub(super) wishes: VecDeque<(usize, Wish)>,
    /// Bytes that it reads: of a resync until they are confirmed, else until they are answered.
    pub(super) serving_bytes: u64,
    /// A flush of the front receive epoch: disks that have not answered.
    pub(super) flushes_pending: usize,
    /// A change that we have asked the peer to agree to.
    pub(super) request: Option<super::state_request::PeerRequest>,
    /// Its answer is still to come on the other stream, but what it allows has begun already.
    pub(super) request_overtaken: bool,
    /// The run of `fence-peer` whose answer counts.
    pub(super) fence: Option<HandlerId>,
    /// How the last one ended, for people.
    pub(super) fence_words: Option<String>,
    /// The manager was told that it lacks something, and still counts its copy.
    pub(super) loss_told: bool,
    /// What it lacks, if it is back before the manager has answered.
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

    /// It reads so much less.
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
