//! The role, disk and connection changes that a cluster manager's grants cause, up to the end of a tenure.
//!
//! `lease` holds the grant and the loss reports, and describes the protocol.

use std::time::Duration;

use shimai_control::refusal::StateRefusal;
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::CommandId;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState, Role};

use crate::Resource;
use crate::action::RequestError;
use crate::admin::command::Commands;
use crate::admin::refusal::Refusal;
use crate::connection::reason::DisconnectReason;
use crate::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::lease::in_sync_set::{disk_state_from_membership, is_diskless_secondary};
use crate::lease::state::LeaseState;
use crate::output::Output;
use crate::peer::Peers;
use crate::random::Random;
use crate::receiver::state::ReceiverState;
use crate::request::{Local, Net, Write};
use crate::volume::{Volume, Volumes};

/// The delay before reconnecting to a refused peer, whose manager may start or catch up with the log meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The same delay while both nodes wait for a grant, which ends it. After a power loss hundreds of pairs wait at once, and
/// their TLS handshakes would take the processors from the scheduler.
const GRANT_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Whether this node may continue alone after losing a peer's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnLoss {
    /// Make the new generation durable, then continue alone.
    Continue,
    /// Wait. The new generation starts when the reply gate reopens.
    Wait,
}

impl Resource {
    /// Starts the generations that the cluster log has assigned to the volumes.
    pub(crate) fn on_generations_assigned(&mut self, generations: Vec<GenerationId>) {
        self.peers.indices().for_each(|peer| self.give_up_kept_writes(peer));
        for (volume, generation) in self.volumes.indices().zip(generations) {
            // After a crash, only some volumes may lack their generation. The peer may have the others' from a resync,
            // and starting one of those again would hide that writing alone needs a new one.
            if self.superblock(volume.0).is_some_and(|it| it.generations.current.same_as(generation)) {
                continue;
            }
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
            self.peers[peer].connection.on_grant_record_changed(self.out.now);
        }
    }

    /// Makes a Secondary's disk UpToDate or Outdated according to the in-sync set, if no peer disk can be compared.
    /// Called after each event.
    pub(crate) fn apply_in_sync_set(&mut self) {
        let Some(is_in_sync) = self.lease.is_in_sync_set().filter(|_| self.role == Role::Secondary) else { return };
        for volume in self.volumes.indices() {
            let has_no_disk_to_compare = |peer: PeerIndex| {
                self.peers[peer].link().is_none() || is_in_sync && is_diskless_secondary(self.view(volume, peer))
            };
            if self.peers.indices().all(has_no_disk_to_compare)
                && let Some(state) = disk_state_from_membership(self.volumes[volume].disk_state, is_in_sync)
            {
                self.set_disk_state(volume, state);
            }
        }
    }

    /// Handles the loss of a peer's replica: freezes I/O and reports it if the peer is in the in-sync set. Returns
    /// whether this node may continue alone now.
    pub(crate) fn on_replica_lost(&mut self, peer: PeerIndex) -> OnLoss {
        if self.lease.gate().is_over() {
            // The tenure has ended: a local generation beside the successor's would be a split brain.
            return OnLoss::Wait;
        }
        if self.role == Role::Primary && self.lease.gate().counts(peer) && !Mutant::ContinueAloneWithoutGrant.active() {
            self.lease.freeze_for_fencing(&mut self.out, &self.peers[peer]);
            self.begin_fence(peer);
        }
        if self.lease.gate().is_frozen() { OnLoss::Wait } else { OnLoss::Continue }
    }

    /// Reports every in-sync replica that lacks a write about to be acknowledged, even if its disk state does not show
    /// that yet.
    pub(crate) fn report_replicas_without(&mut self, write: WriteKey) {
        for peer in self.peers.indices() {
            if self.lease.gate().counts(peer)
                && matches!(self.requests.writes[write].net[peer], Net::NotSent | Net::Refused | Net::Lost)
            {
                self.on_replica_lost(peer);
            }
        }
        if !self.requests.writes[write].is_on_current_disk(&self.volumes) {
            self.lease.report_own_loss(&mut self.out);
        }
    }

    /// Confirms to the manager that the local replica (`is_own`) or every peer's has all acknowledged writes.
    pub(crate) fn confirm_in_sync(&self, is_own: bool) -> Result<(), Refusal> {
        let mut views = self.peers.indices().flat_map(|peer| self.volumes.indices().map(move |it| self.view(it, peer)));
        let has_all_writes = if is_own {
            // Only a Primary reports the loss of its disk.
            self.role == Role::Primary
                && self.lease.gate().counts_own()
                && !self.lease.is_own_loss_reported()
                && self.volumes.are_disks_up_to_date()
        } else {
            views.all(|view| view.conn >= ConnectionState::Connected && view.pdsk == DiskState::UpToDate)
        };
        let refusal = || Refusal::state(StateRefusal::InTransientState, "that copy has fallen behind again");
        has_all_writes.then_some(()).ok_or_else(refusal)
    }

    /// Ends the tenure: pending requests fail, and this node becomes Secondary once its disk I/O has drained.
    pub(crate) fn revoke_tenure(&mut self, id: CommandId) {
        if !self.lease.gate().is_managed() {
            let refusal = Refusal::state(StateRefusal::InTransientState, "this resource has no manager");
            return self.out.reply_to_command(id, Err(refusal));
        }
        if self.role == Role::Secondary && self.commands.promotion.is_none() && self.commands.demotion.is_none() {
            // Already demoted: keep the connection to replicate from the successor.
            self.end_tenure();
            return self.out.reply_to_command(id, Ok(()));
        }
        let reason = "the manager has taken the grant back";
        self.fail_promotion(Refusal::state(StateRefusal::InTransientState, reason));
        self.peers.indices().for_each(|peer| self.give_up_kept_writes(peer));
        self.lease.revoke();
        for peer in self.peers.indices() {
            self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        }
        self.peers.forget_due_generations();
        self.suspended_no_data = false;
        self.fail_waiting_requests();
        for volume in self.volumes.indices() {
            self.mark_writes_in_doubt(volume);
            self.release_frozen(volume);
        }
        if self.role != Role::Primary {
            self.end_tenure();
            return self.out.reply_to_command(id, Ok(()));
        }
        if let Some(earlier) = self.commands.demotion.replace(id) {
            self.out.reply_to_command(earlier, Ok(()));
        }
    }

    /// Fails all reads, held replies and blocked requests of a tenure that has ended.
    fn fail_waiting_requests(&mut self) {
        self.fail_reads();
        self.lease.fail_unconfirmed_reads(&mut self.out, RequestError::NotPrimary);
        self.lease.release_replies(&mut self.out, self.role);
        let blocked: Vec<_> =
            self.volumes.iter_mut().flat_map(|volume| std::mem::take(&mut volume.requests.blocked)).collect();
        blocked.into_iter().for_each(|request| self.reply(request.id, Err(RequestError::NotPrimary)));
    }

    /// Resets the reply gate once this node is Secondary. The next tenure needs a new grant, and executes no request
    /// from this one.
    pub(crate) fn end_tenure(&mut self) {
        if !self.lease.gate().is_managed() {
            return;
        }
        if self.lease.gate().is_over() {
            self.peers.forget_due_generations();
        }
        self.lease.end_tenure();
        self.fail_waiting_requests();
        self.lease.await_next_grant();
    }

    /// Marks submitted but unacknowledged writes out of sync, because it is unknown which disks have them.
    pub(super) fn mark_writes_in_doubt(&mut self, volume: VolumeIndex) {
        let is_in_doubt =
            |write: &Write| write.volume == volume && !write.is_completed() && write.local != Local::Waiting;
        let in_doubt = self.requests.writes.iter().filter(|(_, write)| is_in_doubt(write));
        let ranges: Vec<_> = in_doubt.map(|(_, write)| write.range).collect();
        for range in ranges {
            self.mark_out_of_sync(volume, range);
        }
        let has_marks = self.peers.indices().any(|peer| self.bits_left(volume, peer) > 0);
        if let Some(disk) = self.volumes[volume].disk.as_mut().filter(|_| has_marks && self.role == Role::Primary) {
            // Between equal generations, the bitmap is used only for a crashed Primary.
            disk.crashed_primary = true;
        }
    }

    /// Performs the promotion step `Close`, which arrives as `Command::ClosePreviousHolder`: ends the connection to the previous grant
    /// holder. Replies when all writes received on it are on disk.
    pub(crate) fn close_previous_holder(&mut self, id: CommandId, keeps_secondary: bool) {
        let reason = match self.role {
            Role::Primary if !keeps_secondary => "the cluster has declared the peer lost",
            _ => "this node takes over from the previous Primary",
        };
        let is_kept = |peer: &PeerIndex| keeps_secondary && self.peers[*peer].role == Role::Secondary;
        for peer in self.peers.indices().filter(|peer| !is_kept(peer)).collect::<Vec<_>>() {
            self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        }
        self.commands.awaiting_drain.push(id);
    }

    /// Disconnects because the two nodes' states are incompatible. Retries under a cluster manager; otherwise goes
    /// StandAlone until an operator intervenes.
    pub(crate) fn refuse_incompatible_state(&mut self, peer: PeerIndex, reason: impl Into<DisconnectReason>) {
        if self.lease.gate().is_managed() {
            self.disconnect_and_retry(peer, reason)
        } else {
            self.stand_alone(peer, reason)
        }
    }

    /// Ends a connection that the cluster log currently forbids, and retries after `RETRY_DELAY` because the log may change.
    pub(crate) fn disconnect_and_retry(&mut self, peer: PeerIndex, reason: impl Into<DisconnectReason>) {
        self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        if !self.going_down {
            self.start_connecting(peer, RETRY_DELAY);
        }
    }

    /// Ends a connection between two Secondaries that cannot resync until the cluster promotes one of them.
    pub(crate) fn disconnect_until_grant(&mut self, peer: PeerIndex, reason: &str) {
        self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        if !self.going_down {
            self.start_connecting(peer, GRANT_RETRY_DELAY);
            self.peers[peer].connection.awaits_grant = true;
        }
    }
}

impl Peers {
    /// True if a reattached local disk must not be compared yet, which could make it a resync target. It may be the
    /// last in-sync replica, since the log can have dropped a peer that is still connected.
    pub(super) fn must_delay_comparison(&self, role: Role, lease: &LeaseState) -> bool {
        lease.is_own_loss_reported() && role == Role::Primary && self.iter().any(|peer| peer.link().is_some())
    }

    /// Cancels the deferred generations, because the local data is outdated from now on.
    fn forget_due_generations(&mut self) {
        let all = self.iter_mut().flat_map(|peer| peer.volumes.iter_mut());
        all.for_each(|at| at.handshake.generation_due = false);
    }
}

impl Volumes {
    pub(crate) fn are_disks_up_to_date(&self) -> bool {
        self.iter().all(|volume| volume.disk_state == DiskState::UpToDate)
    }
}

impl Commands {
    /// Under a cluster manager, the UUID for a generation that DRBD's own rules require. The cluster log may learn of
    /// it late, or never.
    pub(crate) fn interim_generation(
        &self,
        role: Role,
        lease: &LeaseState,
        random: &mut Random,
        local: &Volume,
        volume: VolumeIndex,
    ) -> Option<GenerationId> {
        let is_interim = lease.gate().is_managed() && !self.is_being_forced(role, volume);
        let disk = local.disk.as_ref().filter(|_| is_interim)?;
        Some(disk.superblock.generations.current.interim(random.next_u64(), role == Role::Primary))
    }

    /// Replies to `ClosePreviousHolder` commands once all peer writes are on disk. Called after each event.
    pub(crate) fn settle_close(&mut self, out: &mut Output, receiver: &ReceiverState, peers: &Peers) {
        if !self.awaiting_drain.is_empty() && peers.indices().all(|peer| receiver.is_drained(&peers[peer], peer)) {
            for id in std::mem::take(&mut self.awaiting_drain) {
                out.reply_to_command(id, Ok(()));
            }
        }
    }
}
