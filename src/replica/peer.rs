//! The state of one peer, and of each volume with that peer. Each folder's part is a struct defined in that folder.

use shimai_model::ids::VolumeNumber;
use shimai_model::state::{ConnectionState, DiskState, Role};

use crate::connection::digests::Digests;
use crate::connection::link::Link;
use crate::connection::sender::Sender;
use crate::connection::state::{Connection, PeerVolumeConnection};
use crate::index::{IndexVec, PeerIndex, VolumeIndex};
use crate::receiver::state::{PeerReceiver, PeerVolumeReceiver};
use crate::request::state::PeerVolumeRequests;
use crate::request::transfer_log::TransferLog;
use crate::resync::state::PeerVolumeResync;
use crate::rules::pair::split_brain::state::{PeerSplitBrain, PeerVolumeSplitBrain};
use crate::rules::pair::verify::state::PeerVolumeVerify;
use crate::settings::PeerSettings;
use crate::state::tracking::{PeerChanges, PeerVolumeHandshake};

/// A peer of the resource.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) settings: PeerSettings,
    /// The connection state up to WFReportParams. Above that, each volume has its own.
    pub(super) conn: ConnectionState,
    pub(super) connection: Connection,
    pub(super) role: Role,
    pub(super) volumes: IndexVec<VolumeIndex, PeerVolume>,
    pub(super) log: TransferLog,
    /// The writes kept for retransmission in case the peer returns before the manager replies.
    pub(super) kept: Option<crate::rules::pair::kept_writes::KeptWrites>,
    pub(super) split_brain: PeerSplitBrain,
    pub(super) receiver: PeerReceiver,
    pub(super) changes: PeerChanges,
}

impl Peer {
    pub(super) fn new(settings: PeerSettings, volumes: usize) -> Self {
        Self {
            settings,
            conn: ConnectionState::StandAlone,
            connection: Connection::default(),
            role: Role::Unknown,
            volumes: (0..volumes).map(|_| PeerVolume::new()).collect(),
            log: TransferLog::default(),
            kept: None,
            split_brain: PeerSplitBrain::default(),
            receiver: PeerReceiver::new(),
            changes: PeerChanges::default(),
        }
    }

    pub(super) fn link(&self) -> Option<&Link> {
        self.connection.link()
    }

    pub(super) fn link_mut(&mut self) -> Option<&mut Link> {
        self.connection.link_mut()
    }
}

/// The peers of a resource.
pub(super) type Peers = IndexVec<PeerIndex, Peer>;

impl Peers {
    /// The only peer, if one is configured. Code that would be wrong with several peers calls this.
    pub(super) fn sole_peer(&self) -> Option<&Peer> {
        self.iter().next()
    }
}

/// The replication state of one volume with one peer.
#[derive(Debug)]
pub(super) struct PeerVolume {
    /// The volume's connection state. Valid only while linked, as WFReportParams or above.
    pub(super) conn: ConnectionState,
    pub(super) pdsk: DiskState,
    pub(super) user_isp: bool,
    pub(super) peer_isp: bool,
    pub(super) aftr_isp: bool,
    pub(super) counters: PeerCounters,
    pub(super) connection: PeerVolumeConnection,
    pub(super) handshake: PeerVolumeHandshake,
    pub(super) resync: PeerVolumeResync,
    pub(super) split_brain: PeerVolumeSplitBrain,
    pub(super) receiver: PeerVolumeReceiver,
    pub(super) requests: PeerVolumeRequests,
    pub(super) verify: PeerVolumeVerify,
}

impl PeerVolume {
    fn new() -> Self {
        Self {
            conn: ConnectionState::WfReportParams,
            pdsk: DiskState::Unknown,
            user_isp: false,
            peer_isp: false,
            aftr_isp: false,
            counters: PeerCounters::default(),
            connection: PeerVolumeConnection::new(),
            handshake: PeerVolumeHandshake::default(),
            resync: PeerVolumeResync::default(),
            split_brain: PeerVolumeSplitBrain::default(),
            receiver: PeerVolumeReceiver::default(),
            requests: PeerVolumeRequests::default(),
            verify: PeerVolumeVerify::default(),
        }
    }

    /// Resets all state that belongs to one connection.
    pub(super) fn forget_connection(&mut self) {
        self.conn = ConnectionState::WfReportParams;
        self.requests.forget_connection();
        self.receiver.forget_connection();
        self.split_brain.forget_connection();
        self.resync.forget_connection();
        self.handshake.forget_connection();
        self.connection.forget_connection();
        self.counters.forget_connection();
    }
}

/// The traffic of one volume with one peer, for status and for the resync throttle.
#[derive(Debug, Default)]
pub(super) struct PeerCounters {
    /// Sectors that applications wrote, or read locally, since the last resync tick.
    pub(super) application_sectors: u64,
    pub(super) sectors_sent: u64,
    pub(super) sectors_received: u64,
    pub(super) pending_acks: u64,
    pub(super) unacked: u64,
}

impl PeerCounters {
    /// Resets the state that belongs to one connection.
    pub(super) fn forget_connection(&mut self) {
        self.pending_acks = 0;
        self.unacked = 0;
    }
}

/// A peer split, for one volume, into its services and the state of the sub-machines, which can then be borrowed at the
/// same time.
#[derive(Debug)]
pub(super) struct PeerParts<'a> {
    pub(super) settings: &'a PeerSettings,
    pub(super) digests: &'a Digests,
    pub(super) sender: Sender<'a>,
    pub(super) receiver: &'a mut PeerReceiver,
    pub(super) counters: &'a mut PeerCounters,
    pub(super) handshake: &'a mut PeerVolumeHandshake,
    pub(super) resync: &'a mut PeerVolumeResync,
    pub(super) verify: &'a mut PeerVolumeVerify,
}

impl Peer {
    /// Splits the peer for the volume with this index and number. For `must_throttle`, see [`Sender`].
    #[inline]
    pub(super) fn parts(&mut self, volume: VolumeIndex, number: VolumeNumber, must_throttle: bool) -> PeerParts<'_> {
        let at = &mut self.volumes[volume];
        let link = self.connection.link_mut();
        PeerParts {
            settings: &self.settings,
            digests: &self.settings.digests,
            sender: Sender { link, number, connection: &mut at.connection, must_throttle },
            receiver: &mut self.receiver,
            counters: &mut at.counters,
            handshake: &mut at.handshake,
            resync: &mut at.resync,
            verify: &mut at.verify,
        }
    }
}
