//! A resource under a cluster manager: who may answer, whose copy counts, and the end.
//!
//! ```text
//! granted ─▶ promotion ─▶ replies while the lease is live ─┬─▶ a copy is lost: freeze ─▶ manager ─▶ generation ─▶ it does not count ─▶ go on
//!                                                          ├─▶ the lease ends: replies wait ─▶ renewed ─▶ go on
//!                                                          └─▶ the tenure is over ─▶ the rest fails ─▶ Secondary
//! ```
//!
//! What is answered must be on every copy that counts. A copy that misses a write stops counting before that write is answered: the
//! manager's record says so first, then the generation that goes on without it is durable, then replies leave. A connection to a peer
//! that is being struck off waits until that is settled, and what was not answered is compared when it is back.
//!
//! Not here: a peer that is back before that and has only missed some writes (`resend`); the record and the lease (`cluster::grants`); the door itself (`permission`).

use super::Resource;
use super::action::{Action, LogLevel, RequestError};
use super::introduction::Precedence;
use super::mutant;
use super::permission::Grant;
use super::refusal::Refusal;
use super::request::{Local, Net, Write};
use super::state::View;
use crate::control::refusal::StateRefusal;
use crate::generation::{self, Tuple};
use crate::model::generation_id::GenerationId;
use crate::model::ids::CommandId;
use crate::model::state::{ConnectionState, DiskState, Role};

/// Whose copy is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostCopy {
    /// Our own: the peer's goes on.
    Own,
    /// A peer's, by its index: ours goes on.
    Peer(usize),
}

/// What follows from the loss of a peer's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnLoss {
    /// Make the new generation durable, then go on alone.
    GoOn,
    /// Not yet: the new generation is due when the door opens again.
    Wait,
}

/// What a manager wants to know of a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenureFacts {
    /// Whether it is Primary here.
    pub is_primary: bool,
    /// Its volumes, in the order of the configuration.
    pub volumes: Vec<VolumeTenure>,
}

/// The same of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeTenure {
    /// Its number.
    pub number: u16,
    /// What our disk is worth.
    pub disk: DiskState,
    /// What the first peer's is worth.
    pub peer_disk: DiskState,
    /// Whether that peer is connected, and has been compared with us.
    pub is_connected: bool,
    /// The durable generation of our disk, if that is consistent.
    pub generation: Option<GenerationId>,
    /// Where that comes from, the youngest first.
    pub ancestors: [GenerationId; 3],
}

impl Resource {
    /// What the manager grants from now on.
    pub(super) fn on_permitted(&mut self, grant: Option<Grant>) {
        let before = self.door;
        self.door.grant(grant);
        for peer in 0..self.peers.len() {
            let is_behind =
                || (0..self.volumes.len()).any(|volume| self.view(volume, peer).pdsk != DiskState::UpToDate);
            if !before.counts(peer) && self.door.counts(peer) && is_behind() {
                // It was lost while this word was on its way.
                self.on_replica_lost(peer);
            }
            if self.peers[peer].loss_told && !self.door.counts(peer) {
                self.on_struck_off(peer);
            }
        }
        self.own_loss_told &= self.door.counts_own();
        if !before.counts_own() && self.role == Role::Primary && !self.is_current_here() {
            self.tell_own_loss();
        }
        if !self.door.is_lapsed(self.now) {
            for (id, result) in std::mem::take(&mut self.held_replies) {
                self.reply(id, result);
            }
        }
        if self.door.is_open(self.now) {
            (0..self.volumes.len()).for_each(|volume| self.release_frozen(volume));
        }
        self.stirred = true;
    }

    /// The record goes on: this is what the data is called from now on.
    pub(super) fn on_advance(&mut self, generations: Vec<GenerationId>) {
        (0..self.peers.len()).for_each(|peer| self.stop_keeping(peer));
        for (volume, generation) in generations.into_iter().enumerate().take(self.volumes.len()) {
            for peer in 0..self.peers.len() {
                if self.volumes[volume].disk_state >= DiskState::Consistent {
                    self.volumes[volume].given_generation = Some(generation);
                    self.begin_generation(volume, peer);
                    let at = &mut self.peers[peer].volumes[volume];
                    (at.generation_due, at.target_may_be_done) = (false, false);
                }
            }
        }
        // A peer that is there already would keep the old one, and not be the one that counts later. Connecting tells it.
        for peer in 0..self.peers.len() {
            self.lose_connection(peer, ConnectionState::NetworkFailure, "a new data generation was started");
        }
    }

    /// The name of a generation that DRBD's own rules ask for. The record may hear of it late, or never.
    pub(super) fn interim_generation(&mut self, volume: usize) -> Option<GenerationId> {
        let is_interim = self.door.is_managed() && !self.is_being_forced(volume);
        let disk = self.volumes[volume].disk.as_ref().filter(|_| is_interim)?;
        Some(disk.superblock.generations.current.interim(self.random.next_u64(), self.role == Role::Primary))
    }

    /// A Secondary begins a generation as soon as the Primary's disk goes, and nothing is answered under it while that disk counts. If
    /// the record has gone on there after all, it is no split brain.
    pub(super) fn yields_to_record(&self, peer: usize, own: &Tuple) -> bool {
        let peer_may_count = self.expected.get(peer).is_some_and(|expected| expected.precedence != Precedence::Own);
        // A resync that was named and never begun has moved what the bitmap counted from to the history.
        let origins = [own.bitmap, own.history[0]];
        let is_interim =
            !own.bitmap.is_none() && origins.iter().any(|origin| own.current.is_secondarys_interim_of(*origin));
        peer_may_count && self.role == Role::Secondary && is_interim
    }

    /// Whether the replica here counts, as the record says: a disk of which nobody else knows more is current, or old.
    pub(super) fn on_standing(&mut self, counts: bool) {
        self.is_counted = Some(counts);
    }

    /// Called after each event: a disk that has none to be compared with goes by what the manager has said, and nobody would promote an old disk.
    pub(super) fn settle_standing(&mut self) {
        let Some(counts) = self.is_counted.filter(|_| self.role == Role::Secondary) else { return };
        for volume in 0..self.volumes.len() {
            let has_no_say = |peer: usize| {
                let View { conn, peer: role, pdsk, .. } = self.view(volume, peer);
                let is_bare = (conn, role, pdsk) == (ConnectionState::Connected, Role::Secondary, DiskState::Diskless);
                self.peers[peer].link().is_none() || counts && is_bare
            };
            if !(0..self.peers.len()).all(has_no_say) {
                continue;
            }
            match (self.volumes[volume].disk_state, counts) {
                // The word that it counts may come after the loss of the peer, which made it old for us.
                (DiskState::Consistent | DiskState::Outdated, true) => self.set_disk_state(volume, DiskState::UpToDate),
                (DiskState::Consistent | DiskState::UpToDate, false) => {
                    self.set_disk_state(volume, DiskState::Outdated)
                }
                _ => {}
            }
        }
    }

    /// Whether what goes on without a peer's copy may begin now.
    pub(super) fn on_replica_lost(&mut self, peer: usize) -> OnLoss {
        if self.door.is_over() {
            // Nobody goes on here: a generation of ours beside the successor's would be a split brain.
            return OnLoss::Wait;
        }
        if self.role == Role::Primary && self.door.counts(peer) && !mutant(21) {
            self.freeze_for_fencing(peer);
            self.begin_fence(peer);
        }
        if self.door.is_frozen() { OnLoss::Wait } else { OnLoss::GoOn }
    }

    /// Tells the manager that a peer lacks what is written from now on. False if its copy does not count anyway.
    pub(super) fn tell_loss(&mut self, peer: usize) -> bool {
        if !self.door.counts(peer) {
            return false;
        }
        if !std::mem::replace(&mut self.peers[peer].loss_told, true) {
            self.actions.push(Action::TellLoss(LostCopy::Peer(peer)));
        }
        true
    }

    /// Our own disk has fallen behind what applications see: it must not count any more before they see more.
    pub(super) fn notice_own_loss(&mut self, old: View, new: View) {
        let is_lost = old.disk == DiskState::UpToDate && new.disk < DiskState::UpToDate && new.role == Role::Primary;
        if is_lost {
            self.tell_own_loss();
        }
    }

    /// A write is about to be answered with success: whichever copy lacks it must not count any more, though its state says nothing yet.
    pub(super) fn notice_lack(&mut self, write: usize) {
        for peer in 0..self.peers.len() {
            if self.door.counts(peer) && matches!(self.writes[write].net[peer], Net::NotSent | Net::Refused | Net::Lost)
            {
                self.on_replica_lost(peer);
            }
        }
        if !self.is_saved_here(write) {
            self.tell_own_loss();
        }
    }

    fn tell_own_loss(&mut self) {
        if self.door.counts_own() && !self.own_loss_told {
            self.door.freeze(true);
            self.own_loss_told = true;
            self.actions.push(Action::TellLoss(LostCopy::Own));
            self.log(
                LogLevel::Warn,
                "I/O is suspended until the manager has removed this node's disk from the in-sync set",
            );
        }
    }

    fn is_current_here(&self) -> bool {
        self.volumes.iter().all(|volume| volume.disk_state == DiskState::UpToDate)
    }

    pub(super) fn vouch(&self, is_own: bool) -> Result<(), Refusal> {
        let mut views =
            (0..self.peers.len()).flat_map(|peer| (0..self.volumes.len()).map(move |it| self.view(it, peer)));
        let has_everything = if is_own {
            // Only a Primary tells of the loss of its disk.
            self.role == Role::Primary && self.door.counts_own() && !self.own_loss_told && self.is_current_here()
        } else {
            views.all(|view| view.conn >= ConnectionState::Connected && view.pdsk == DiskState::UpToDate)
        };
        let refusal = || Refusal::state(StateRefusal::InTransientState, "that copy has fallen behind again");
        has_everything.then_some(()).ok_or_else(refusal)
    }

    /// Whether a Primary serves by the other node's copy, as far as this node knows the record.
    pub(super) fn is_secondary_counted_alone(&self, peer: usize) -> bool {
        match self.role {
            Role::Primary => self.door.counts(peer) && !self.door.counts_own(),
            _ => {
                self.peers[peer].role == Role::Primary
                    && self.expected.get(peer).is_some_and(|it| it.precedence == Precedence::Own)
            }
        }
    }

    /// Whether the manager has yet to say that a lost copy does not count.
    pub(super) fn awaits_manager(&self) -> bool {
        self.own_loss_told || self.peers.iter().any(|peer| peer.loss_told)
    }

    /// Whether a disk of ours that comes back must not be compared yet, which could make it a target. It may be the last one that
    /// counts: the record can have gone on without a peer that is connected.
    pub(super) fn must_stay_whole(&self) -> bool {
        self.own_loss_told && self.role == Role::Primary && self.peers.iter().any(|peer| peer.link().is_some())
    }

    /// The last copy cannot be struck off, so replies that wait for that wait for ever.
    pub(super) fn has_lost_every_copy(&self) -> bool {
        let is_lost = |peer: usize| self.peers[peer].loss_told || !self.door.counts(peer);
        self.awaits_manager() && (self.own_loss_told || !self.door.counts_own()) && (0..self.peers.len()).all(is_lost)
    }

    /// Ends the tenure: what has not been answered fails, and this node is Secondary as soon as its disks are quiet.
    pub(super) fn abdicate(&mut self, id: CommandId) {
        if !self.door.is_managed() {
            let refusal = Refusal::state(StateRefusal::InTransientState, "this resource has no manager");
            return self.answer(id, Err(refusal));
        }
        if self.role == Role::Secondary && self.commands.promotion.is_none() && self.commands.demotion.is_none() {
            // It has stepped down before, and follows whoever is next over the same connection.
            self.end_tenure();
            return self.answer(id, Ok(()));
        }
        let reason = "the manager has taken the grant back";
        self.fail_promotion(Refusal::state(StateRefusal::InTransientState, reason));
        (0..self.peers.len()).for_each(|peer| self.stop_keeping(peer));
        self.door.set_over(true);
        self.own_loss_told = false;
        for peer in 0..self.peers.len() {
            self.peers[peer].loss_told = false;
            self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        }
        self.forget_due_generations();
        self.suspended_no_data = false;
        self.fail_what_waits();
        for volume in 0..self.volumes.len() {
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

    /// What waits for its beginning or its answer belongs to a tenure that is over.
    fn fail_what_waits(&mut self) {
        self.fail_reads();
        for (id, result) in std::mem::take(&mut self.held_replies) {
            self.reply(id, result);
        }
        let blocked: Vec<_> = self.volumes.iter_mut().flat_map(|volume| std::mem::take(&mut volume.blocked)).collect();
        blocked.into_iter().for_each(|request| self.reply(request.id, Err(RequestError::NotPrimary)));
    }

    /// This node is Secondary: the next tenure has to be granted, and carries out nothing that was asked in this one.
    pub(super) fn end_tenure(&mut self) {
        if !self.door.is_managed() {
            return;
        }
        if self.door.is_over() {
            self.forget_due_generations();
        }
        self.door.set_over(true);
        self.fail_what_waits();
        self.door.set_over(false);
        self.door.grant(None);
    }

    /// What is here is old from now on: no generation is begun for it.
    fn forget_due_generations(&mut self) {
        let all = self.peers.iter_mut().flat_map(|peer| &mut peer.volumes);
        all.for_each(|at| at.generation_due = false);
    }

    /// Nobody knows on which disks an unanswered write is: whoever goes on compares them.
    pub(super) fn mark_unanswered(&mut self, volume: usize) {
        let is_in_doubt = |write: &Write| write.volume == volume && !write.completed && write.local != Local::Waiting;
        let in_doubt = self.writes.iter().filter(|(_, write)| is_in_doubt(write));
        let ranges: Vec<_> = in_doubt.map(|(_, write)| write.range).collect();
        for range in ranges {
            self.mark_out_of_sync(volume, range);
        }
        let has_doubts = (0..self.peers.len()).any(|peer| self.bits_left(volume, peer) > 0);
        if let Some(disk) = self.volumes[volume].disk.as_mut().filter(|_| has_doubts && self.role == Role::Primary) {
            // Between equal generations bits say nothing, unless a Primary has ended without its answers.
            disk.crashed_primary = true;
        }
    }

    /// Ends the connection to whoever served before; answered when all that came over it is on the disk.
    pub(super) fn part(&mut self, id: CommandId, keeps_secondary: bool) {
        let is_kept = |peer: &usize| keeps_secondary && self.peers[*peer].role == Role::Secondary;
        for peer in (0..self.peers.len()).filter(|peer| !is_kept(peer)).collect::<Vec<_>>() {
            self.lose_connection(
                peer,
                ConnectionState::NetworkFailure,
                "this node takes over from the previous Primary",
            );
        }
        self.commands.parting.push(id);
    }

    /// Called after each event.
    pub(super) fn settle_parting(&mut self) {
        if !self.commands.parting.is_empty() && (0..self.peers.len()).all(|peer| self.is_drained(peer)) {
            for id in std::mem::take(&mut self.commands.parting) {
                self.answer(id, Ok(()));
            }
        }
    }

    /// The tenure that requests are carried out in; `None` without a manager, or without its grant.
    #[must_use]
    pub fn tenure(&self) -> Option<u64> {
        self.door.tenure()
    }

    /// What the manager goes by. Cheap: asked for after each pass of the loop.
    #[must_use]
    pub fn tenure_facts(&self) -> TenureFacts {
        let volumes = (0..self.volumes.len()).map(|volume| self.volume_tenure(volume)).collect();
        TenureFacts { is_primary: self.role == Role::Primary, volumes }
    }

    fn volume_tenure(&self, volume: usize) -> VolumeTenure {
        let state = &self.volumes[volume];
        let view = (!self.peers.is_empty()).then(|| self.view(volume, 0));
        let disk = state.disk.as_ref().filter(|_| state.disk_state >= DiskState::Consistent);
        // One that is on its way to the disk may never arrive there.
        let durable = disk.filter(|disk| disk.writer.superblock_is_durable());
        let generation = durable.map(|disk| disk.superblock.generations.current);
        let ancestors = disk.zip(self.peers.first()).map_or([GenerationId::NONE; 3], |(disk, peer)| {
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
