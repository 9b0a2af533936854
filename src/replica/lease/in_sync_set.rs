//! The in-sync set: reports replicas that lack writes, and decides what the set allows a handshake or a disk to do.

use shimai_generation::Tuple;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::cluster_handshake::Precedence;
use super::reply_gate::ReplyGate;
use super::state::LeaseState;
use crate::action::{Action, LogLevel};
use crate::index::PeerIndex;
use crate::output::Output;
use crate::state::View;

/// The reason for refusing a resync when the generations favor the peer but the cluster log favors this node.
const ONLY_LOCAL_IN_SYNC: &str = "the generations show newer data on the peer, but the cluster records that only this node has all acknowledged \
     writes; run `shimai primary --force` on the peer to keep its data, or `shimai invalidate` on the peer to keep \
     this node's";

/// The reason for refusing a resync when the generations favor this node but the cluster log favors the peer.
const ONLY_PEER_IN_SYNC: &str = "the generations show newer data on this node, but the cluster records that only the peer has all acknowledged \
     writes; run `shimai primary --force` here to keep this node's data, or `shimai invalidate` here to keep the \
     peer's";

/// The reason for postponing a resync until one node has a grant.
const AWAITS_GRANT: &str =
    "both copies are in the in-sync set, and will be resynced after the cluster has promoted one of them";

/// Identifies the replica that has fallen behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostCopy {
    /// The local replica. The peer's continues.
    Own,
    /// The replica of the peer with this index. The local one continues.
    Peer(usize),
}

/// The roles of this node and of the peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Roles {
    pub(crate) own: Role,
    pub(crate) peer: Role,
}

impl Roles {
    fn has_primary(self) -> bool {
        self.own == Role::Primary || self.peer == Role::Primary
    }
}

/// Reporting lost replicas to the cluster manager.
impl LeaseState {
    /// Notifies the cluster manager, once, that a peer misses writes from now on. Returns false if the peer is not in
    /// the in-sync set anyway.
    pub(crate) fn report_peer_loss(&mut self, out: &mut Output, peer: PeerIndex) -> bool {
        if !self.gate.counts(peer) {
            return false;
        }
        if !std::mem::replace(&mut self.peer_loss_reported[peer], true) {
            out.actions.push(Action::TellLoss(LostCopy::Peer(peer.0)));
        }
        true
    }

    /// Closes the report of a peer that has left the in-sync set or has caught up. Returns true if there was one.
    pub(crate) fn clear_peer_loss(&mut self, peer: PeerIndex) -> bool {
        std::mem::take(&mut self.peer_loss_reported[peer])
    }

    /// Freezes replies and notifies the cluster manager, once, that the local disk misses writes from now on.
    pub(crate) fn report_own_loss(&mut self, out: &mut Output) {
        if self.gate.counts_own() && !self.own_loss_reported {
            self.gate.set_frozen(true);
            self.own_loss_reported = true;
            out.actions.push(Action::TellLoss(LostCopy::Own));
            out.log(
                LogLevel::Warn,
                "I/O is suspended until the manager has removed this node's disk from the in-sync set",
            );
        }
    }

    /// Reports a Primary's disk that is no longer UpToDate. It must leave the in-sync set before more writes are
    /// acknowledged.
    pub(crate) fn on_state_change(&mut self, out: &mut Output, old: View, new: View) {
        if old.disk == DiskState::UpToDate && new.disk < DiskState::UpToDate && new.role == Role::Primary {
            self.report_own_loss(out);
        }
    }

    /// Updates the report of the local disk after a new grant. `before` is the gate under the previous grant, and
    /// `is_behind` is true on a Primary with a disk that is not UpToDate.
    pub(crate) fn update_own_loss(&mut self, out: &mut Output, before: ReplyGate, is_behind: bool) {
        self.own_loss_reported &= self.gate.counts_own();
        if !before.counts_own() && is_behind {
            self.report_own_loss(out);
        }
    }

    /// True while the loss of this peer's replica is reported and the manager has not removed it from the in-sync set.
    pub(crate) fn is_peer_loss_reported(&self, peer: PeerIndex) -> bool {
        self.peer_loss_reported[peer]
    }

    /// Like `is_peer_loss_reported`, for the local disk.
    pub(crate) fn is_own_loss_reported(&self) -> bool {
        self.own_loss_reported
    }

    /// True while a reported loss awaits the manager's removal of that replica from the in-sync set.
    pub(crate) fn awaits_manager(&self) -> bool {
        self.own_loss_reported || self.peer_loss_reported.iter().any(|is_reported| *is_reported)
    }

    /// True if every in-sync replica is reported lost. The last one cannot be removed from the set, so the waiting
    /// replies would wait forever.
    pub(crate) fn has_lost_every_copy(&self) -> bool {
        self.awaits_manager()
            && (self.own_loss_reported || !self.gate.counts_own())
            && self.peer_loss_reported.entries().all(|(peer, is_reported)| *is_reported || !self.gate.counts(peer))
    }
}

/// Membership of the local replica.
impl LeaseState {
    /// Whether the local replica is in the in-sync set. `None` until the cluster manager has reported it.
    pub(crate) fn is_in_sync_set(&self) -> Option<bool> {
        self.is_in_sync_set
    }

    /// Stores whether the local replica is in the in-sync set. That decides the state of a disk that cannot be compared
    /// with the peer's.
    pub(crate) fn on_membership(&mut self, is_in_sync_set: bool) {
        self.is_in_sync_set = Some(is_in_sync_set);
    }

    /// Takes the local replica as in sync if the log lists both replicas and the manager has not reported otherwise.
    /// Call it when the handshake has found no local disk to be stale.
    pub(crate) fn confirm_membership(&mut self, peer: PeerIndex) {
        if self.are_both_in_sync(peer) {
            self.is_in_sync_set.get_or_insert(true);
        }
    }
}

/// The state that a Secondary's disk takes from the in-sync set if no peer disk can be compared, or `None` if it keeps
/// its state. An Outdated disk would never be promoted.
pub(crate) fn disk_state_from_membership(disk: DiskState, is_in_sync_set: bool) -> Option<DiskState> {
    match (disk, is_in_sync_set) {
        // The in-sync notice may arrive after the loss of the peer has already outdated this disk.
        (DiskState::Consistent | DiskState::Outdated, true) => Some(DiskState::UpToDate),
        (DiskState::Consistent | DiskState::UpToDate, false) => Some(DiskState::Outdated),
        _ => None,
    }
}

/// True if the peer is a connected Secondary without a disk.
pub(crate) fn is_diskless_secondary(view: View) -> bool {
    (view.conn, view.peer, view.pdsk) == (ConnectionState::Connected, Role::Secondary, DiskState::Diskless)
}

/// The direction of a resync.
impl LeaseState {
    fn precedence(&self, peer: PeerIndex) -> Option<Precedence> {
        self.expected.get(peer.0).map(|expected| expected.precedence)
    }

    /// True if the locally applied log lists both this node's replica and the peer's.
    pub(crate) fn are_both_in_sync(&self, peer: PeerIndex) -> bool {
        self.precedence(peer) == Some(Precedence::NextHolder)
    }

    /// True if, as far as this node knows, only the Secondary's replica is in the in-sync set while the other node is
    /// Primary.
    pub(crate) fn is_only_secondary_in_sync(&self, peer: PeerIndex, roles: Roles) -> bool {
        match roles.own {
            Role::Primary => self.gate.counts(peer) && !self.gate.counts_own(),
            _ => roles.peer == Role::Primary && self.precedence(peer) == Some(Precedence::Own),
        }
    }

    /// True if this Secondary's generation is only an interim one and may be discarded. It starts one as soon as the
    /// Primary's disk is lost, but nothing is acknowledged under it while that disk is in the in-sync set. If the
    /// cluster continued with that disk after all, there is no split brain.
    pub(crate) fn may_discard_interim(&self, peer: PeerIndex, role: Role, own: &Tuple) -> bool {
        let peer_may_be_in_sync = self.precedence(peer).is_some_and(|precedence| precedence != Precedence::Own);
        // A resync that got its UUID but never began has moved the bitmap's base to the history.
        let origins = [own.bitmap, own.history[0]];
        let is_interim =
            !own.bitmap.is_none() && origins.iter().any(|origin| own.current.is_secondarys_interim_of(*origin));
        peer_may_be_in_sync && role == Role::Secondary && is_interim
    }

    /// Why the in-sync set forbids making this node the resync target, regardless of the generations.
    pub(crate) fn refusal_as_target(&self, peer: PeerIndex, roles: Roles, own: Option<&Tuple>) -> Option<&'static str> {
        // A Primary connects only after the lost replica has left the in-sync set, although the local log may not show
        // that yet.
        let is_candidate = !roles.has_primary() && own.is_some_and(|own| !own.inconsistent);
        match self.precedence(peer)? {
            Precedence::Own => Some(ONLY_LOCAL_IN_SYNC),
            Precedence::NextHolder if is_candidate => Some(AWAITS_GRANT),
            Precedence::NextHolder | Precedence::Theirs | Precedence::Generations => None,
        }
    }

    /// Why the in-sync set forbids making this node the resync source. The peer would refuse too, but its log may lag.
    pub(crate) fn refusal_as_source(&self, peer: PeerIndex, roles: Roles, theirs: &Tuple) -> Option<&'static str> {
        if roles.own == Role::Primary && self.is_only_secondary_in_sync(peer, roles) && !theirs.inconsistent {
            return Some(ONLY_PEER_IN_SYNC);
        }
        let is_candidate = !roles.has_primary() && !theirs.inconsistent;
        match self.precedence(peer).filter(|_| is_candidate)? {
            Precedence::Theirs => Some(ONLY_PEER_IN_SYNC),
            Precedence::NextHolder => Some(AWAITS_GRANT),
            Precedence::Own | Precedence::Generations => None,
        }
    }
}
