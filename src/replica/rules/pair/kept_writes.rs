//! Retransmits unconfirmed writes to an in-sync peer that reconnects before the cluster removes it from the in-sync
//! set.
//!
//! ```text
//! in sync ─▶ connection lost: unconfirmed writes are kept ─┬─▶ same daemon, same generation ─▶ resent ─▶ stays in the in-sync set
//!                                                          └─▶ anything else ─▶ marked out of sync ─▶ ordinary loss (`tenure`)
//! ```
//!
//! A resync would make the replica Inconsistent, and so needs a change in the cluster log; retransmission does not. The
//! writes are kept only while nothing else happens: no bit is set, no generation or write is started. The handshake
//! then finds two equal replicas.
//!
//! Invariants: kept writes are in the order in which they were sent, and stay in their epochs, so their extents stay
//! hot. Where two acknowledged ones overlap they carry the same data (`overwritten`), because the peer is in the in-sync
//! set during the retransmission and would briefly have the older data.
//!
//! `retransmit` handles writes that only the peer had.

use shimai_generation::{Outcome, Tuple, Verdict};
use shimai_model::member::Incarnation;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState, Role};

use crate::Resource;
use crate::action::{Action, LogLevel};
use crate::connection::link::Link;
use crate::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::lease::state::LeaseState;
use crate::peer::Peers;
use crate::state::View;

/// The unconfirmed writes to resend if the peer reconnects in time.
#[derive(Debug)]
pub(crate) struct KeptWrites {
    /// The incarnation of the peer's daemon that has all other writes.
    start: Incarnation,
    writes: Vec<WriteKey>,
}

impl Resource {
    /// The peer's incarnation, if it has every acknowledged write and no disconnect or loss report is pending. Call it
    /// before the link ends.
    pub(crate) fn in_sync_incarnation(&self, peer: PeerIndex, link: &Link) -> Option<Incarnation> {
        let has_all = self.volumes.indices().all(|volume| self.view(volume, peer).is_peer_current());
        link.incarnation().filter(|_| has_all && !link.is_peer_disconnecting() && !self.lease.awaits_manager())
    }

    /// True if nothing has changed since the peer was lost, so that it can lack only its unconfirmed writes.
    fn is_unchanged_since_loss(&self, peer: PeerIndex) -> bool {
        let is_unchanged = |volume: VolumeIndex| {
            let state = &self.volumes[volume];
            let is_equal = |own: Tuple| own.bitmap.is_none() && own.changed_blocks == 0;
            state.disk_state == DiskState::UpToDate
                && state.disk.as_ref().is_some_and(|disk| !disk.crashed_primary)
                && self.own_tuple(volume, peer).is_some_and(is_equal)
        };
        let waits =
            self.role == Role::Primary && self.lease.is_peer_loss_reported(peer) && !self.lease.is_own_loss_reported();
        waits && self.commands.demotion.is_none() && self.volumes.indices().all(is_unchanged)
    }

    /// Keeps the unconfirmed writes of an ended link for retransmission, if possible. Returns the writes that are not
    /// kept. `are_unordered` is true if they were sent as unordered writes.
    pub(crate) fn keep(
        &mut self,
        peer: PeerIndex,
        start: Option<Incarnation>,
        writes: Vec<WriteKey>,
        are_unordered: bool,
    ) -> Vec<WriteKey> {
        let Some(start) = start.filter(|_| self.is_unchanged_since_loss(peer)) else { return writes };
        let overlapping = self.requests.overlapping_acknowledged(&writes);
        let is_safe = overlapping.is_empty()
            || are_unordered
                && self.requests.update_overwritten(peer, &overlapping).is_some_and(|too_long| too_long.is_empty());
        if !is_safe {
            return writes;
        }
        self.peers[peer].kept = Some(KeptWrites { start, writes });
        Vec::new()
    }

    /// Resends the kept writes once the same peer is back in sync, or stops keeping them if anything has changed.
    /// Called after each event.
    pub(crate) fn settle_kept_writes(&mut self, peer: PeerIndex) {
        let Some(kept) = &self.peers[peer].kept else { return };
        let volumes = || self.volumes.indices();
        let is_other =
            self.peers[peer].link().and_then(|link| link.incarnation()).is_some_and(|start| start != kept.start);
        let has_changed = |volume: VolumeIndex| {
            self.view(volume, peer).conn >= ConnectionState::Connected && !self.view(volume, peer).is_peer_current()
        };
        let is_too_long = |write: &WriteKey| {
            let write = &self.requests.writes[*write];
            self.peers[peer].piece_limit(write.volume, &write.content) < write.range.bytes()
        };
        let is_back = volumes().all(|volume| self.view(volume, peer).is_peer_current());
        let has_lower_limit = is_back && kept.writes.iter().any(is_too_long);
        if is_other || has_lower_limit || !self.is_unchanged_since_loss(peer) || volumes().any(has_changed) {
            self.give_up_kept_writes(peer);
        } else if is_back {
            self.resend(peer);
        }
    }

    fn resend(&mut self, peer: PeerIndex) {
        let Some(KeptWrites { mut writes, .. }) = self.peers[peer].kept.take() else { return };
        let name = self.peers[peer].settings.name.clone();
        self.out.log(
            LogLevel::Info,
            format!("{name} reconnected in time: retransmitting {} unconfirmed writes", writes.len()),
        );
        if Mutant::NoRetransmitAfterReconnect.active() {
            self.on_epoch_confirmed(peer, std::mem::take(&mut writes));
        }
        self.send_in_order(peer, writes);
        self.peers[peer].volumes.iter_mut().for_each(|at| at.handshake.generation_due = false);
        self.lease.clear_peer_loss(peer);
        self.out.actions.push(Action::TellReturn { peer: peer.0 });
        self.out.needs_another_pass = true;
    }

    /// Marks the kept writes out of sync instead of resending them. For use during a state change; `give_up_kept_writes`
    /// follows after the event.
    pub(crate) fn mark_kept_writes(&mut self, peer: PeerIndex) {
        if let Some(writes) = self.peers[peer].kept.as_mut().map(|kept| std::mem::take(&mut kept.writes)) {
            self.abandon_writes(peer, writes);
        }
    }

    /// Gives up retransmission and treats the loss as an ordinary one. A handshake begun meanwhile reported too few
    /// changes, so its connection is dropped.
    pub(crate) fn give_up_kept_writes(&mut self, peer: PeerIndex) {
        self.mark_kept_writes(peer);
        if self.peers[peer].kept.take().is_some() {
            let reason = "what it lacks is not sent again, and is compared when the cluster knows of its loss";
            self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
            self.out.needs_another_pass = true;
        }
    }
}

impl LeaseState {
    /// True if this handshake outcome is allowed. A peer reported as lost must stay consistent while in the in-sync
    /// set, so it may need no resync or UUID repair.
    pub(crate) fn may_accept_outcome(&self, peer: PeerIndex, verdict: Verdict, outcome: Outcome) -> bool {
        !self.is_peer_loss_reported(peer) || outcome == Outcome::NoSync && verdict.repair.is_none()
    }
}

impl Peers {
    /// True if writes await retransmission to any peer. No other write may start before them.
    pub(crate) fn keeps_writes(&self) -> bool {
        self.iter().any(|peer| peer.kept.is_some())
    }
}

impl View {
    pub(crate) fn is_peer_current(&self) -> bool {
        (self.conn, self.peer, self.pdsk) == (ConnectionState::Connected, Role::Secondary, DiskState::UpToDate)
    }
}
