//! A resource under a cluster manager: when this node may reply, which replicas are in the in-sync set, and how a
//! tenure ends.
//!
//! ```text
//! granted ─▶ promotion ─▶ replies while the lease is live ─┬─▶ replica lost: freeze ─▶ manager ─▶ generation ─▶ out of the set ─▶ resume
//!                                                          ├─▶ the lease expires: replies wait ─▶ renewed ─▶ resume
//!                                                          └─▶ the tenure ends ─▶ pending requests fail ─▶ Secondary
//! ```
//!
//! Every acknowledged write must be on every replica in the in-sync set. A replica that misses a write leaves the set
//! before that write is acknowledged: first the cluster log records it, then the new generation becomes durable, then
//! replies are sent. A peer that is being removed cannot reconnect until that is done. Unacknowledged writes are
//! resynced when it returns.
//!
//! See also `resend` (a peer that returns before its removal), `cluster::grants` (the log's record and the lease) and
//! `permission` (the reply gate).

use super::cluster_handshake::Precedence;
use super::reply_gate::Grant;
use crate::control::refusal::StateRefusal;
use crate::generation::{self, Tuple};
use crate::model::generation_id::GenerationId;
use crate::model::ids::CommandId;
use crate::model::mutants::Mutant;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::replica::Resource;
use crate::replica::action::{Action, LogLevel, RequestError};
use crate::replica::admin::refusal::Refusal;
use crate::replica::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::replica::request::{Local, Net, Write};
use crate::replica::state::View;

/// Identifies the replica that has fallen behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostCopy {
    /// The local replica. The peer's continues.
    Own,
    /// The replica of the peer with this index. The local one continues.
    Peer(usize),
}

/// Whether this node may continue alone after losing a peer's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum OnLoss {
    /// Make the new generation durable, then continue alone.
    GoOn,
    /// Wait. The new generation starts when the reply gate reopens.
    Wait,
}

/// The state of a resource as reported to the cluster manager.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenureFacts {
    /// True if this node is Primary for the resource.
    pub is_primary: bool,
    /// The resource's volumes, in configuration order.
    pub volumes: Vec<VolumeTenure>,
}

/// The state of one volume as reported to the cluster manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeTenure {
    /// The volume number.
    pub number: u16,
    /// The local disk state.
    pub disk: DiskState,
    /// The first peer's disk state.
    pub peer_disk: DiskState,
    /// True if that peer is connected and the handshake has compared the disks.
    pub is_connected: bool,
    /// The local disk's current generation, if the disk is at least Consistent and its superblock is durable.
    pub generation: Option<GenerationId>,
    /// The generations that the current one descends from, newest first.
    pub ancestors: [GenerationId; 3],
}

impl Resource {
    /// Applies a new grant or lease from the cluster manager, and releases the replies that it allows.
    pub(in crate::replica) fn on_permitted(&mut self, grant: Option<Grant>) {
        let before = self.lease.gate;
        self.lease.gate.grant(grant);
        for peer in self.peers.indices() {
            let is_behind = || self.volumes.indices().any(|volume| self.view(volume, peer).pdsk != DiskState::UpToDate);
            if !before.counts(peer) && self.lease.gate.counts(peer) && is_behind() {
                // The peer was lost while this grant was in flight.
                self.on_replica_lost(peer);
            }
            if self.peers[peer].lease.loss_reported && !self.lease.gate.counts(peer) {
                self.on_struck_off(peer);
            }
        }
        self.lease.own_loss_reported &= self.lease.gate.counts_own();
        if !before.counts_own() && self.role == Role::Primary && !self.is_current_here() {
            self.tell_own_loss();
        }
        if !self.lease.gate.is_lapsed(self.out.now) {
            for (id, result) in std::mem::take(&mut self.lease.held_replies) {
                self.reply(id, result);
            }
        }
        if self.lease.gate.is_open(self.out.now) {
            self.volumes.indices().for_each(|volume| self.release_frozen(volume));
        }
        self.out.needs_another_pass = true;
    }

    /// Starts the generations that the cluster log has assigned to the volumes.
    pub(in crate::replica) fn on_advance(&mut self, generations: Vec<GenerationId>) {
        self.peers.indices().for_each(|peer| self.stop_keeping(peer));
        for (volume, generation) in self.volumes.indices().zip(generations.into_iter()) {
            for peer in self.peers.indices() {
                if self.volumes[volume].disk_state >= DiskState::Consistent {
                    self.volumes[volume].generations.next_uuid = Some(generation);
                    self.begin_generation(volume, peer);
                    let at = &mut self.peers[peer].volumes[volume];
                    (at.handshake.generation_due, at.handshake.target_may_be_done) = (false, false);
                }
            }
        }
        // A connected peer would keep the old generation and not match the log later. Reconnecting sends it the new
        // one.
        for peer in self.peers.indices() {
            self.lose_connection(peer, ConnectionState::NetworkFailure, "a new data generation was started");
        }
    }

    /// Under a cluster manager, the UUID for a generation that DRBD's own rules require. The cluster log may learn of
    /// it late, or never.
    pub(in crate::replica) fn interim_generation(&mut self, volume: VolumeIndex) -> Option<GenerationId> {
        let is_interim = self.lease.gate.is_managed() && !self.is_being_forced(volume);
        let disk = self.volumes[volume].disk.as_ref().filter(|_| is_interim)?;
        Some(disk.superblock.generations.current.interim(self.random.next_u64(), self.role == Role::Primary))
    }

    /// True if this Secondary's generation is only an interim one and may be discarded. It starts one as soon as the
    /// Primary's disk is lost, but nothing is acknowledged under it while that disk is in the in-sync set. If the
    /// cluster continued with that disk after all, there is no split brain.
    pub(in crate::replica) fn yields_to_record(&self, peer: PeerIndex, own: &Tuple) -> bool {
        let peer_may_count =
            self.lease.expected.get(peer.0).is_some_and(|expected| expected.precedence != Precedence::Own);
        // A resync that got its UUID but never began has moved the bitmap's base to the history.
        let origins = [own.bitmap, own.history[0]];
        let is_interim =
            !own.bitmap.is_none() && origins.iter().any(|origin| own.current.is_secondarys_interim_of(*origin));
        peer_may_count && self.role == Role::Secondary && is_interim
    }

    /// Stores whether the local replica is in the in-sync set. That decides the state of a disk that cannot be compared
    /// with the peer's.
    pub(in crate::replica) fn on_standing(&mut self, counts: bool) {
        self.lease.is_in_sync_set = Some(counts);
    }

    /// Makes a Secondary's disk UpToDate or Outdated according to the in-sync set, if no peer disk can be compared. An
    /// Outdated disk would never be promoted. Called after each event.
    pub(in crate::replica) fn settle_standing(&mut self) {
        let Some(counts) = self.lease.is_in_sync_set.filter(|_| self.role == Role::Secondary) else { return };
        for volume in self.volumes.indices() {
            let has_no_say = |peer: PeerIndex| {
                let View { conn, peer: role, pdsk, .. } = self.view(volume, peer);
                let is_bare = (conn, role, pdsk) == (ConnectionState::Connected, Role::Secondary, DiskState::Diskless);
                self.peers[peer].link().is_none() || counts && is_bare
            };
            if !self.peers.indices().all(has_no_say) {
                continue;
            }
            match (self.volumes[volume].disk_state, counts) {
                // The in-sync notice may arrive after the loss of the peer has already outdated this disk.
                (DiskState::Consistent | DiskState::Outdated, true) => self.set_disk_state(volume, DiskState::UpToDate),
                (DiskState::Consistent | DiskState::UpToDate, false) => {
                    self.set_disk_state(volume, DiskState::Outdated)
                }
                _ => {}
            }
        }
    }

    /// Handles the loss of a peer's replica: freezes I/O and reports it if the peer is in the in-sync set. Returns
    /// whether this node may continue alone now.
    pub(in crate::replica) fn on_replica_lost(&mut self, peer: PeerIndex) -> OnLoss {
        if self.lease.gate.is_over() {
            // The tenure has ended: a local generation beside the successor's would be a split brain.
            return OnLoss::Wait;
        }
        if self.role == Role::Primary && self.lease.gate.counts(peer) && !Mutant::ContinueAloneWithoutGrant.active() {
            self.freeze_for_fencing(peer);
            self.begin_fence(peer);
        }
        if self.lease.gate.is_frozen() { OnLoss::Wait } else { OnLoss::GoOn }
    }

    /// Notifies the cluster manager, once, that a peer misses writes from now on. Returns false if the peer is not in
    /// the in-sync set anyway.
    pub(in crate::replica) fn tell_loss(&mut self, peer: PeerIndex) -> bool {
        if !self.lease.gate.counts(peer) {
            return false;
        }
        if !std::mem::replace(&mut self.peers[peer].lease.loss_reported, true) {
            self.out.actions.push(Action::TellLoss(LostCopy::Peer(peer.0)));
        }
        true
    }

    /// Reports that a Primary's disk is no longer UpToDate. It must leave the in-sync set before more writes are
    /// acknowledged.
    pub(in crate::replica) fn notice_own_loss(&mut self, old: View, new: View) {
        let is_lost = old.disk == DiskState::UpToDate && new.disk < DiskState::UpToDate && new.role == Role::Primary;
        if is_lost {
            self.tell_own_loss();
        }
    }

    /// Reports every in-sync replica that lacks a write about to be acknowledged, even if its disk state does not show
    /// that yet.
    pub(in crate::replica) fn notice_lack(&mut self, write: WriteKey) {
        for peer in self.peers.indices() {
            if self.lease.gate.counts(peer)
                && matches!(self.requests.writes[write].net[peer], Net::NotSent | Net::Refused | Net::Lost)
            {
                self.on_replica_lost(peer);
            }
        }
        if !self.is_saved_here(write) {
            self.tell_own_loss();
        }
    }

    fn tell_own_loss(&mut self) {
        if self.lease.gate.counts_own() && !self.lease.own_loss_reported {
            self.lease.gate.freeze(true);
            self.lease.own_loss_reported = true;
            self.out.actions.push(Action::TellLoss(LostCopy::Own));
            self.log(
                LogLevel::Warn,
                "I/O is suspended until the manager has removed this node's disk from the in-sync set",
            );
        }
    }

    fn is_current_here(&self) -> bool {
        self.volumes.iter().all(|volume| volume.disk_state == DiskState::UpToDate)
    }

    pub(in crate::replica) fn vouch(&self, is_own: bool) -> Result<(), Refusal> {
        let mut views = self.peers.indices().flat_map(|peer| self.volumes.indices().map(move |it| self.view(it, peer)));
        let has_everything = if is_own {
            // Only a Primary reports the loss of its disk.
            self.role == Role::Primary
                && self.lease.gate.counts_own()
                && !self.lease.own_loss_reported
                && self.is_current_here()
        } else {
            views.all(|view| view.conn >= ConnectionState::Connected && view.pdsk == DiskState::UpToDate)
        };
        let refusal = || Refusal::state(StateRefusal::InTransientState, "that copy has fallen behind again");
        has_everything.then_some(()).ok_or_else(refusal)
    }

    /// True if, as far as this node knows, only the Secondary's replica is in the in-sync set while the other node is
    /// Primary.
    pub(in crate::replica) fn is_secondary_counted_alone(&self, peer: PeerIndex) -> bool {
        match self.role {
            Role::Primary => self.lease.gate.counts(peer) && !self.lease.gate.counts_own(),
            _ => {
                self.peers[peer].role == Role::Primary
                    && self.lease.expected.get(peer.0).is_some_and(|it| it.precedence == Precedence::Own)
            }
        }
    }

    /// True while a reported loss awaits the manager's removal of that replica from the in-sync set.
    pub(in crate::replica) fn awaits_manager(&self) -> bool {
        self.lease.own_loss_reported || self.peers.iter().any(|peer| peer.lease.loss_reported)
    }

    /// True if a reattached local disk must not be compared yet, which could make it a resync target. It may be the
    /// last in-sync replica, since the log can have dropped a peer that is still connected.
    pub(in crate::replica) fn must_stay_whole(&self) -> bool {
        self.lease.own_loss_reported
            && self.role == Role::Primary
            && self.peers.iter().any(|peer| peer.link().is_some())
    }

    /// True if every in-sync replica is reported lost. The last one cannot be removed from the set, so the waiting
    /// replies would wait forever.
    pub(in crate::replica) fn has_lost_every_copy(&self) -> bool {
        let is_lost = |peer: PeerIndex| self.peers[peer].lease.loss_reported || !self.lease.gate.counts(peer);
        self.awaits_manager()
            && (self.lease.own_loss_reported || !self.lease.gate.counts_own())
            && self.peers.indices().all(is_lost)
    }

    /// Ends the tenure: pending requests fail, and this node becomes Secondary once its disk I/O has drained.
    pub(in crate::replica) fn abdicate(&mut self, id: CommandId) {
        if !self.lease.gate.is_managed() {
            let refusal = Refusal::state(StateRefusal::InTransientState, "this resource has no manager");
            return self.answer(id, Err(refusal));
        }
        if self.role == Role::Secondary && self.commands.promotion.is_none() && self.commands.demotion.is_none() {
            // Already demoted: keep the connection to replicate from the successor.
            self.end_tenure();
            return self.answer(id, Ok(()));
        }
        let reason = "the manager has taken the grant back";
        self.fail_promotion(Refusal::state(StateRefusal::InTransientState, reason));
        self.peers.indices().for_each(|peer| self.stop_keeping(peer));
        self.lease.gate.set_over(true);
        self.lease.own_loss_reported = false;
        for peer in self.peers.indices() {
            self.peers[peer].lease.loss_reported = false;
            self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        }
        self.forget_due_generations();
        self.suspended_no_data = false;
        self.fail_what_waits();
        for volume in self.volumes.indices() {
            self.mark_unanswered(volume);
            self.release_frozen(volume);
        }
        if self.role != Role::Primary {
            self.end_tenure();
            return self.answer(id, Ok(()));
        }
        if let Some(earlier) = self.commands.demotion.replace(id) {
            self.answer(earlier, Ok(()));
        }
    }

    /// Fails all reads, held replies and blocked requests of a tenure that has ended.
    fn fail_what_waits(&mut self) {
        self.fail_reads();
        for (id, result) in std::mem::take(&mut self.lease.held_replies) {
            self.reply(id, result);
        }
        let blocked: Vec<_> =
            self.volumes.iter_mut().flat_map(|volume| std::mem::take(&mut volume.requests.blocked)).collect();
        blocked.into_iter().for_each(|request| self.reply(request.id, Err(RequestError::NotPrimary)));
    }

    /// Resets the reply gate once this node is Secondary. The next tenure needs a new grant, and executes no request
    /// from this one.
    pub(in crate::replica) fn end_tenure(&mut self) {
        if !self.lease.gate.is_managed() {
            return;
        }
        if self.lease.gate.is_over() {
            self.forget_due_generations();
        }
        self.lease.gate.set_over(true);
        self.fail_what_waits();
        self.lease.gate.set_over(false);
        self.lease.gate.grant(None);
    }

    /// Cancels the deferred generations, because the local data is outdated from now on.
    fn forget_due_generations(&mut self) {
        let all = self.peers.iter_mut().flat_map(|peer| peer.volumes.iter_mut());
        all.for_each(|at| at.handshake.generation_due = false);
    }

    /// Marks submitted but unacknowledged writes out of sync, because it is unknown which disks have them.
    pub(in crate::replica) fn mark_unanswered(&mut self, volume: VolumeIndex) {
        let is_in_doubt = |write: &Write| write.volume == volume && !write.completed && write.local != Local::Waiting;
        let in_doubt = self.requests.writes.iter().filter(|(_, write)| is_in_doubt(write));
        let ranges: Vec<_> = in_doubt.map(|(_, write)| write.range).collect();
        for range in ranges {
            self.mark_out_of_sync(volume, range);
        }
        let has_doubts = self.peers.indices().any(|peer| self.bits_left(volume, peer) > 0);
        if let Some(disk) = self.volumes[volume].disk.as_mut().filter(|_| has_doubts && self.role == Role::Primary) {
            // Between equal generations, the bitmap is used only for a crashed Primary.
            disk.crashed_primary = true;
        }
    }

    /// Ends the connection to the previous grant holder. Replies when all writes received on it are on disk.
    pub(in crate::replica) fn part(&mut self, id: CommandId, keeps_secondary: bool) {
        let is_kept = |peer: &PeerIndex| keeps_secondary && self.peers[*peer].role == Role::Secondary;
        for peer in self.peers.indices().filter(|peer| !is_kept(peer)).collect::<Vec<_>>() {
            self.lose_connection(
                peer,
                ConnectionState::NetworkFailure,
                "this node takes over from the previous Primary",
            );
        }
        self.commands.parting.push(id);
    }

    /// Replies to `Part` commands once all peer writes are on disk. Called after each event.
    pub(in crate::replica) fn settle_parting(&mut self) {
        if !self.commands.parting.is_empty() && self.peers.indices().all(|peer| self.is_drained(peer)) {
            for id in std::mem::take(&mut self.commands.parting) {
                self.answer(id, Ok(()));
            }
        }
    }

    /// The current tenure, in which requests are executed. `None` without a cluster manager or a grant.
    #[must_use]
    pub fn tenure(&self) -> Option<u64> {
        self.lease.gate.tenure()
    }

    /// The resource's state for the cluster manager. Cheap, because it is called after each pass of the event loop.
    #[must_use]
    pub fn tenure_facts(&self) -> TenureFacts {
        let volumes = self.volumes.indices().map(|volume| self.volume_tenure(volume)).collect();
        TenureFacts { is_primary: self.role == Role::Primary, volumes }
    }

    fn volume_tenure(&self, volume: VolumeIndex) -> VolumeTenure {
        let state = &self.volumes[volume];
        let view = self.sole_peer().map(|peer| self.view(volume, peer));
        let disk = state.disk.as_ref().filter(|_| state.disk_state >= DiskState::Consistent);
        // A generation that is still being written may never reach the disk.
        let durable = disk.filter(|disk| disk.writer.superblock_is_durable());
        let generation = durable.map(|disk| disk.superblock.generations.current);
        let ancestors = disk.zip(self.peers.sole_peer()).map_or([GenerationId::NONE; 3], |(disk, peer)| {
            let place = disk.peer_index(peer.settings.node_id.index());
            let tuple = generation::tuple_of(&disk.superblock.generations, place);
            [tuple.bitmap, tuple.history[0], tuple.history[1]]
        });
        VolumeTenure {
            ancestors,
            number: state.settings.number.0,
            disk: state.disk_state,
            peer_disk: view.map_or(DiskState::Unknown, |view| view.pdsk),
            is_connected: view.is_some_and(|view| view.conn >= ConnectionState::Connected),
            generation,
        }
    }
}
