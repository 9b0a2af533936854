//! What verify and repair borrow from the resource for one call, and what they ask it to do afterwards.

use shimai_control::refusal::StateRefusal;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_wire::auth::Hash;

use super::is_verify;
use crate::connection::sender::Sender;
use crate::disk::io::LocalDisk;
use crate::index::PeerIndex;
use crate::output::Output;
use crate::peer::PeerCounters;
use crate::random::Random;
use crate::range_locks::RangeLocks;
use crate::receiver::state::PeerReceiver;
use crate::resync::state::PeerVolumeResync;
use crate::settings::PeerSettings;
use crate::state::View;
use crate::undo::snapshot::Snapshots;

/// The first protocol version whose P_SYNC_PARAM carries `verify-alg`.
const VERSION_MIN: u32 = 88;

/// The services and facts for one volume with one peer.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) out: &'a mut Output,
    pub(crate) disk: LocalDisk<'a>,
    pub(crate) locks: RangeLocks<'a>,
    pub(crate) sender: Sender<'a>,
    pub(crate) random: &'a mut Random,
    /// Saves the blocks that a repair overwrites.
    pub(crate) snapshots: &'a mut Snapshots,
    /// Limits the bytes that are being read for the peer, which include the blocks of a verify.
    pub(crate) receiver: &'a mut PeerReceiver,
    /// Is notified of the bits that a repair clears.
    pub(crate) resync: &'a mut PeerVolumeResync,
    pub(crate) counters: &'a mut PeerCounters,
    pub(crate) resource_name: &'a str,
    pub(crate) peer: PeerIndex,
    pub(crate) peer_settings: &'a PeerSettings,
    pub(crate) facts: Facts,
}

/// A copy of the state that decides whether a verify or a repair may run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    pub(crate) view: View,
    /// The negotiated protocol version.
    pub(crate) version: u32,
    /// True if the peer understands shimai's extension packet.
    pub(crate) has_extension: bool,
    /// True while a size change is not durable.
    pub(crate) is_resizing: bool,
    /// True if a resync of added space is about to start.
    pub(crate) will_resync_added_space: bool,
}

impl Facts {
    /// The digest that both nodes have agreed on; `None` without one, or if it is unknown. Two shimai nodes use SHA-256
    /// if none is configured.
    pub(super) fn algorithm(&self, peer: &PeerSettings) -> Option<Hash> {
        let name = peer.verify_alg.as_str();
        Hash::from_name(if name.is_empty() && self.has_extension { "sha256" } else { name })
    }

    /// Why a verify cannot start, if so. The state rules alone would treat an old disk as current, or silently stay
    /// Connected.
    pub(crate) fn verify_refusal(&self, peer: &PeerSettings) -> Option<StateRefusal> {
        use StateRefusal as R;
        let view = self.view;
        let rows = [
            (view.conn < ConnectionState::Connected, R::NeedConnection),
            (view.disk < DiskState::Inconsistent, R::NoLocalDisk),
            (view.pdsk < DiskState::Inconsistent, R::NoRemoteDisk),
            (self.algorithm(peer).is_none(), R::NoVerifyAlg),
            (self.version < VERSION_MIN, R::NotSupported),
            (view.conn > ConnectionState::Connected || self.will_resync_added_space, R::ResyncRunning),
            (view.disk != DiskState::UpToDate || view.pdsk != DiskState::UpToDate, R::NoUpToDateDisk),
        ];
        rows.into_iter().find(|(broken, _)| *broken).map(|(_, refusal)| refusal)
    }

    /// Whether both disks are UpToDate and no resync is due. A verify may be running.
    pub(crate) fn are_both_current(&self) -> bool {
        (self.view.conn == ConnectionState::Connected || is_verify(self.view.conn))
            && (self.view.disk, self.view.pdsk) == (DiskState::UpToDate, DiskState::UpToDate)
            && !self.is_resizing
            && !self.will_resync_added_space
    }
}

/// What the resource must do after a call.
#[derive(Debug)]
#[must_use]
pub(crate) enum Outcome {
    /// The caller has nothing more to do.
    Continue,
    /// The verify has compared its whole range: run `out-of-sync` if blocks differ, and return to Connected.
    Finished { has_differences: bool },
    /// Make an undo snapshot of the blocks that the repair will overwrite.
    NeedsSnapshot,
    /// Drop the connection for this reason.
    ProtocolError(String),
}
