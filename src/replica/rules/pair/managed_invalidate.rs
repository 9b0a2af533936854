//! `invalidate` and `invalidate-remote` of a copy that the cluster manager's record lists as in sync.
//!
//! The copy must leave the in-sync set before it becomes Inconsistent. Otherwise a failure of the Primary's disk in between would
//! leave the record with an Inconsistent copy only. So the Primary marks every block and the connection ends. The manager handles
//! that like any loss of the peer, and the next handshake begins a full resync.
//!
//! Not here: invalidation without a manager, or of a copy that is not in the set (`peer_request`).

use shimai_control::refusal::StateRefusal;
use shimai_model::ids::CommandId;
use shimai_model::mutants::Mutant;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState, Role};

use crate::Resource;
use crate::admin::refusal::Refusal;
use crate::disk::metadata_writer::Then;
use crate::index::{PeerIndex, VolumeIndex};
use crate::lease::state::LeaseState;

/// The reply to a request for a full resync that the next connection will begin. Only with `Features::LAST_DISK`.
pub(super) const AFTER_RECONNECT: i32 = 2;

const RECONNECT_REASON: &str = "the invalidated copy leaves the cluster's in-sync set before its resync";

impl Resource {
    /// Marks every block for the peer, unless the peer's copy is the only one in the set.
    pub(super) fn mark_for_full_resync(&mut self, volume: VolumeIndex, peer: PeerIndex) -> Result<(), StateRefusal> {
        if !self.lease.gate().counts_own() || self.lease.awaits_manager() {
            return Err(StateRefusal::InTransientState);
        }
        self.set_all_bits(volume, peer);
        Ok(())
    }

    /// `invalidate-remote` on the Primary. It is answered when the marks are durable.
    pub(crate) fn invalidate_in_sync_peer(&mut self, id: CommandId, volume: VolumeIndex, peer: PeerIndex) {
        if let Err(code) = self.mark_for_full_resync(volume, peer) {
            return self.out.reply_to_command(id, Err(code.into()));
        }
        self.volumes[volume].after_pages(Then::Invalidated(id));
        self.lose_connection(peer, ConnectionState::NetworkFailure, RECONNECT_REASON);
    }

    /// The Primary has replied [`AFTER_RECONNECT`] to `invalidate` on this node.
    pub(super) fn await_full_resync(&mut self, id: CommandId, volume: VolumeIndex, peer: PeerIndex) {
        // The Primary's marks are not durable yet. With these, any resync is a full one.
        self.set_all_bits(volume, peer);
        self.commands.invalidating.push((volume, id));
        self.lose_connection(peer, ConnectionState::NetworkFailure, RECONNECT_REASON);
    }

    /// Called after each event. Answers `invalidate` when the disk is Inconsistent, or when no resync will begin.
    pub(crate) fn settle_invalidations(&mut self) {
        let Some(peer) = self.sole_peer() else { return };
        for (volume, id) in std::mem::take(&mut self.commands.invalidating) {
            let view = self.view(volume, peer);
            let is_target = matches!(view.conn, ConnectionState::WfBitMapT | ConnectionState::WfSyncUuid);
            let is_expected = is_target || view.conn < ConnectionState::Connected && self.expects(peer.0);
            if view.disk == DiskState::Inconsistent {
                self.after_superblock(volume, Then::Answer(id));
            } else if is_expected && view.role == Role::Secondary && view.disk > DiskState::Inconsistent {
                self.commands.invalidating.push((volume, id));
            } else {
                let message =
                    "the copy was not invalidated: a role, disk or connection changed before the resync began";
                let refusal = Refusal::state(StateRefusal::NeedConnection, message);
                self.out.reply_to_command(id, Err(refusal.next(format!("why {}", shell::quote(&self.settings.name)))));
            }
        }
    }
}

impl LeaseState {
    /// Whether a full resync to the peer must wait until the record has dropped the peer's copy.
    pub(crate) fn must_drop_peer_first(&self, role: Role, peer: PeerIndex) -> bool {
        role == Role::Primary && self.gate().counts(peer) && !Mutant::InvalidateInSyncCopy.active()
    }
}
