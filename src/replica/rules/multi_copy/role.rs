//! Promotion and demotion under multi-copy rules, and the state of one period as Primary.
//!
//! ```text
//! promote: the view names this holder ─▶ earlier sessions drained ─▶ slots, generation durable ─▶ role ─▶ reply
//! demote:  asynchronous sessions closed ─▶ no write pending, no reply held ─▶ role ─▶ all sessions closed
//! ```
//!
//! A promotion asks no peer and does not wait for the reply gate. Invariants: each period begins with no copy compared. A
//! Primary that has lost its last source never gets one again in that period.

use shimai_control::refusal::StateRefusal;
use shimai_model::copies::{CopyGenerations, DiskFitness, DiskMatch};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::CommandId;
use shimai_model::mutants::Mutant;
use shimai_model::shell;
use shimai_model::state::{DiskState, Role};
use shimai_model::time::Instant;

use super::diskless::SOURCE_WAIT;
use super::link::is_consistent;
use super::metadata::Change;
use super::primary::{Comparisons, Retry};
use super::source_return::ReturningSource;
use super::state::MultiCopyState;
use crate::Resource;
use crate::action::LogLevel;
use crate::admin::refusal::Refusal;
use crate::index::{PeerIndex, VolumeIndex};
use crate::state::View;
use crate::volume::{Volume, Volumes};

/// A `Primary` command in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promotion {
    pub(super) id: CommandId,
    force: bool,
    /// The epoch of the grant, once the metadata is being written for it.
    storing: Option<u64>,
}

/// An unbroken period in which this node is Primary.
#[derive(Debug)]
pub(super) struct Period {
    pub(super) epoch: u64,
    pub(super) source: Source,
}

/// The copy that the Primary reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Local,
    /// A diskless Primary waits until this time for the best copy, and afterwards for any.
    Choosing {
        until: Instant,
    },
    /// The chosen copy has not accepted all its sessions.
    Starting(PeerIndex),
    Peer(PeerIndex),
    /// The link to the last source is moving to another network path.
    Returning(ReturningSource),
    Lost,
}

impl MultiCopyState {
    pub(super) fn is_storing_promotion(&self) -> bool {
        self.promotion.is_some_and(|promotion| promotion.storing.is_some())
    }

    fn check_promotion(&self, volumes: &Volumes, force: bool) -> Result<(), Refusal> {
        let cause = if self.is_alone() {
            let is_usable = |it: &Volume| it.has_disk() && (force || is_consistent(it.disk_state));
            (!volumes.iter().all(is_usable)).then(|| "its disk is missing or Inconsistent".to_owned())
        } else if self.members.is_diskless {
            // It waits for a source as Primary.
            self.configuration_problem(volumes)
        } else {
            let is_unfit = self.disk_fitness(volumes) != DiskFitness::Usable;
            self.configuration_problem(volumes)
                .or(is_unfit.then(|| "its disk is missing, Inconsistent, or not a current copy".to_owned()))
        };
        let Some(cause) = cause else { return Ok(()) };
        let refusal = Refusal::state(StateRefusal::NoUpToDateDisk, format!("this node cannot become Primary: {cause}"));
        Err(refusal.next(format!("why {}", shell::quote(&self.name))))
    }
}

/// Promotion.
impl Resource {
    pub(super) fn begin_multi_copy_promotion(&mut self, id: CommandId, force: bool) {
        if self.role == Role::Primary {
            return self.out.reply_to_command(id, Ok(()));
        }
        if self.rules.copies().promotion.is_some() || self.going_down {
            let refusal =
                Refusal::state(StateRefusal::InTransientState, "another role change is in progress; try again");
            return self.out.reply_to_command(id, Err(refusal));
        }
        self.rules.copies_mut().promotion = Some(Promotion { id, force, storing: None });
    }

    pub(super) fn settle_multi_copy_promotion(&mut self) {
        let copies = self.rules.copies();
        let Some(promotion) = copies.promotion else { return };
        let epoch = if copies.is_alone() { Some(0) } else { copies.held_epoch() };
        match (promotion.storing, epoch) {
            (None, None) => {}
            (None, Some(epoch)) => self.store_promotion(promotion, epoch),
            (Some(stored), _) if Some(stored) != epoch => {
                self.cancel_stored_promotion("this node no longer holds the grant")
            }
            (Some(_), _)
                if self.volumes.indices().any(|it| {
                    copies.volumes[it].commits.is_committing()
                        || copies.volumes[it].growth.is_size_changing(&self.volumes[it])
                }) => {}
            (Some(epoch), _) => self.begin_period(promotion.id, epoch),
        }
    }

    fn store_promotion(&mut self, promotion: Promotion, epoch: u64) {
        self.close_sessions_as_copy();
        if !self.volumes.indices().all(|volume| self.is_quiet(volume, None)) {
            return self.rules.copies_mut().schedule.poll();
        }
        if let Err(refusal) = self.rules.copies().check_promotion(&self.volumes, promotion.force) {
            return self.fail_multi_copy_promotion(refusal);
        }
        self.rules.copies_mut().promotion = Some(Promotion { storing: Some(epoch), ..promotion });
        let is_behind = self.rules.copies().own_copy.is_behind_in(epoch);
        for volume in self.volumes.indices().filter(|_| !is_behind) {
            let Some(own) = self.volumes[volume].own_generation() else { continue };
            let generation = if self.rules.copies().is_alone() {
                // The cluster refuses such a disk until an operator decides, and so never overwrites it silently.
                GenerationId(own.0.wrapping_add(CopyGenerations::DIVERGED))
            } else {
                self.prepare_primary_disk(volume);
                self.rules.copies().current_generation(&self.volumes[volume])
            };
            let change =
                Change { generation: Some(generation.with_primary_flag(true)), disk: Some(DiskState::UpToDate) };
            self.commit_metadata(volume, change);
        }
        self.rules.note_change(&mut self.out);
    }

    /// Closes the connection to the Primary whose copy this node is.
    pub(super) fn close_sessions_as_copy(&mut self) {
        for volume in self.volumes.indices() {
            if let Some(session) = self.rules.copies().volumes[volume].session {
                self.close_session(session.peer(), "this node takes over from the previous Primary");
            }
        }
    }

    /// Gives the disk of the coming Primary its slots. A forced disk that the record does not know differs in every block.
    fn prepare_primary_disk(&mut self, volume: VolumeIndex) {
        let found = self.rules.copies().classify_own(&self.volumes[volume]);
        let merge_number = self.rules.copies().view.as_ref().map_or(0, |view| view.generations.merge_number);
        let view = self.rules.copies().view.as_ref();
        let oldest = view.and_then(|view| view.generations.oldest.get(&self.settings.node_name)).copied().unwrap_or(0);
        let (must_merge, is_full) = match found {
            // A disk may have been reverted before it was promoted alone.
            Some(DiskMatch::Current(number) | DiskMatch::Diverged(number)) if number >= oldest => {
                (number < merge_number, false)
            }
            _ => (false, true),
        };
        if found == Some(DiskMatch::Blank) {
            self.fit_blank_disk(volume);
        }
        self.prepare_slots(
            volume,
            self.rules.copies().members.copies,
            must_merge && !Mutant::SkipSlotMerge.active(),
            is_full,
        );
    }

    /// Gives a new volume the size of the smallest disk that is known, unless that would cut off its contents.
    fn fit_blank_disk(&mut self, volume: VolumeIndex) {
        let copies = self.rules.copies();
        let capacities =
            copies.peers.iter().filter_map(|peer| peer.volumes[volume].status).map(|status| status.capacity);
        let state = &self.volumes[volume];
        let sectors = capacities.filter(|capacity| *capacity > 0).fold(state.device_sectors, u64::min);
        if state.store.contents_past_end(&self.disk_facts(volume).without_peers(), sectors).is_none() {
            self.set_size(volume, sectors, true);
        }
    }

    fn begin_period(&mut self, id: CommandId, epoch: u64) {
        let is_behind = self.rules.copies().own_copy.is_behind_in(epoch);
        if is_behind {
            self.rules.copies_mut().own_copy.on_promoted_behind();
            for volume in self.volumes.indices() {
                self.assign_disk_state(volume, self.volumes[volume].disk_state.min(DiskState::Outdated));
                // They lack the writes that the disk has missed.
                self.volumes[volume].checkpoints.lose();
            }
        }
        let source = if self.rules.copies().members.is_diskless || is_behind {
            Source::Choosing { until: self.out.now + SOURCE_WAIT }
        } else {
            self.rules.copies_mut().earlier.inherited = None;
            Source::Local
        };
        (self.rules.copies_mut().promotion, self.rules.copies_mut().period) = (None, Some(Period { epoch, source }));
        self.lease.set_lacks_copies(true);
        for peer in self.peers.indices() {
            self.rules.copies_mut().peers[peer].retry = Retry::default();
            for volume in self.volumes.indices() {
                self.assign_view(volume, peer, View { role: Role::Primary, ..self.view(volume, peer) });
            }
        }
        self.role = Role::Primary;
        for volume in self.volumes.indices() {
            self.rules.copies_mut().volumes[volume].comparisons = Comparisons::default();
            self.rules.copies_mut().update_extent_limit(&self.volumes[volume], volume);
            if !self.rules.copies().is_alone() && !is_behind {
                // The copy set may have changed while the metadata was written.
                self.volumes[volume].assign_slots(&mut self.out, &self.settings, self.rules.copies().members.copies);
            }
        }
        self.out.log(LogLevel::Info, "this node is Primary");
        self.out.reply_to_command(id, Ok(()));
        self.rules.note_change(&mut self.out);
    }

    /// Fails the promotion if its metadata is being written.
    pub(super) fn cancel_stored_promotion(&mut self, reason: &str) {
        if self.rules.copies().is_storing_promotion() {
            let message = format!("this node cannot become Primary: {reason}");
            self.fail_multi_copy_promotion(Refusal::state(StateRefusal::InTransientState, message));
        }
    }

    pub(super) fn fail_multi_copy_promotion(&mut self, refusal: Refusal) {
        let Some(promotion) = self.rules.copies_mut().promotion.take() else { return };
        for volume in self.volumes.indices().filter(|_| promotion.storing.is_some()) {
            self.rules.copies_mut().volumes[volume].commits.cancel();
            self.refresh_superblock(volume);
        }
        self.out.reply_to_command(promotion.id, Err(refusal));
        self.rules.note_change(&mut self.out);
    }
}

/// The end of a period.
impl Resource {
    /// Stops serving for the rest of the period, because the Primary has no copy to read. The manager ends the tenure.
    pub(super) fn lose_source(&mut self, reason: &str) {
        let Some(period) = self.rules.copies_mut().period.as_mut().filter(|period| period.source != Source::Lost)
        else {
            return;
        };
        let was_awaited = matches!(std::mem::replace(&mut period.source, Source::Lost), Source::Returning(_));
        self.out.log(LogLevel::Warn, format!("this node stops serving as Primary: {reason}"));
        self.rules.copies().close_gate_if_needed(&mut self.lease);
        self.close_sessions(reason, |_, _| true);
        if was_awaited {
            self.end_source_wait(Self::try_complete);
        }
        self.rules.note_change(&mut self.out);
    }

    /// Closes the sessions that a demotion does not wait for. Returns true while held replies can still succeed.
    pub(crate) fn prepare_multi_copy_demotion(&mut self) -> bool {
        self.close_sessions("this node is being demoted", |copies, peer| !copies.is_awaited(peer));
        let copies = self.rules.copies();
        let may_open = (copies.source_node().is_some() || copies.awaits_source()) && !copies.lacks_quorum();
        self.lease.gate().lacks_copies() && self.lease.has_held_replies() && may_open
    }

    /// Ends the period when this node has become Secondary. No write is pending.
    pub(crate) fn end_period(&mut self) {
        if self.rules.awaits_source() {
            // The reads that wait for it fail.
            self.lose_source("this node is being demoted");
        }
        self.rules.copies_mut().earlier.last_epoch = self.rules.copies_mut().period.take().map(|period| period.epoch);
        self.rules.copies_mut().own_copy.on_period_ended();
        self.lease.set_lacks_copies(false);
        self.end_idle_sessions();
        self.close_sessions("this node is being demoted", |_, _| true);
        for volume in self.volumes.indices() {
            self.volumes[volume].memory_marks = None;
            if !self.volumes[volume].has_disk() {
                // This node does not see the writes of the next Primary.
                self.volumes[volume].checkpoints.lose();
            }
            let state = &mut self.rules.copies_mut().volumes[volume];
            state.commits.cancel();
            state.verify.forget();
            // A resize can only be waiting for the Primary's own superblock, which the demotion writes.
            self.rules.copies_mut().end_grow(&mut self.out, volume, Ok(()));
        }
        self.rules.copies_mut().own_lag.on_synchronized(self.lease.held_until(self.out.now));
        self.rules.note_change(&mut self.out);
    }
}
