//! `cluster promote --alone`: a host without quorum stops its manager and serves its copy, and later rejoins the cluster.
//! The operator then keeps that copy with `primary --force`, or discards it with `invalidate`.
//!
//! - P1: until the operator has decided, the cluster does not overwrite the copy.
//! - R1 also requires that the cluster does not serve the copy until then, and that `primary --force` keeps its writes.

use shimai_model::copies::DiskFitness;
use shimai_model::state::{DiskState, Role};
use shimai_replica::event::Command;

use super::ledger::Stamp;
use super::replica::AfterReply;
use super::simulation::{HostId, NAMES, Scheduled, Simulation};
use crate::profile::{MILLISECOND, SECOND};

/// How long a host is cut off so that it notices the loss of quorum.
pub(super) const QUORUM_LOSS_TIME: u64 = SECOND;

/// What a host does, and has done, without the cluster.
#[derive(Default)]
pub(super) struct Alone {
    /// True from `promote --alone` until `cluster resume`. The manager stays stopped across restarts.
    pub(super) is_active: bool,
    /// True once the operator has tried to promote the copy.
    was_promoted: bool,
    /// The volume, cell and stamp of each durable write that the operator has neither kept nor discarded.
    pub(super) writes: Vec<(usize, usize, Stamp)>,
}

impl Simulation {
    /// Takes the operator's next step on a host that is to serve alone up to the time `until`.
    pub(super) fn continue_alone(&mut self, host: HostId, until: u64) {
        let state = &mut self.hosts[host];
        let is_over = self.now >= until;
        match (state.alone.is_active, &state.replica) {
            (false, _) if is_over => return,
            (false, _) => self.stop_manager_without_quorum(host),
            (true, None) if is_over => {
                state.alone.is_active = false;
                return self.start(host);
            }
            (true, None) if self.now < state.off_until => {}
            (true, None) => self.start_replica(host, None),
            (true, Some(replica)) if replica.is_stopping() => {}
            (true, Some(replica)) if is_over || !replica.is_alone => self.stop_replica(host, None),
            (true, Some(replica)) if replica.is_starting() => self.continue_start(host),
            (true, Some(replica)) if replica.resource.role() == Role::Primary => self.send_requests(1),
            (true, Some(replica)) => {
                if (0..self.profile.volumes).all(|volume| replica.disk(volume) > DiskState::Inconsistent) {
                    (state.alone.was_promoted, state.excuses.has_lost_disk) = (true, true);
                    self.command(host, Command::Primary { force: true }, AfterReply::Nothing);
                }
            }
        }
        let delay = self.rng.within(10 * MILLISECOND, 100 * MILLISECOND);
        self.after(delay, Scheduled::Alone { host, until });
    }

    fn stop_manager_without_quorum(&mut self, host: HostId) {
        let lacks_quorum = self.hosts[host].daemon.as_ref().is_some_and(|daemon| !daemon.has_quorum);
        if lacks_quorum && !self.is_paused(host) && self.log.copies().is_some_and(|it| it.set.has_copy(NAMES[host])) {
            self.note(|| format!("{}: promote --alone", NAMES[host]));
            self.hosts[host].alone.is_active = true;
            self.stop_manager(host);
            self.command(host, Command::RevokeTenure, AfterReply::Nothing);
        }
    }

    /// P1: checks a change of a host's data.
    pub(super) fn check_overwrite(&mut self, host: HostId) {
        let alone = &self.hosts[host].alone;
        if !alone.is_active && !alone.writes.is_empty() {
            self.fail("P1", format_args!("the copy that {} has served alone is overwritten", NAMES[host]));
        }
    }

    /// Adds the writes that a forcibly promoted host has made alone to the write ledger.
    pub(super) fn keep_writes_made_alone(&mut self, host: HostId) {
        for (volume, cell, stamp) in std::mem::take(&mut self.hosts[host].alone.writes) {
            self.count("writes made alone and kept");
            let known = &mut self.ledger.cells[volume][cell];
            (known.answered, known.flushed) = (known.answered.max(stamp), known.flushed.max(stamp));
        }
    }

    pub(super) fn discard_writes_made_alone(&mut self, host: HostId) {
        for _ in std::mem::take(&mut self.hosts[host].alone.writes) {
            self.count("writes made alone and discarded");
        }
    }

    /// Sometimes keeps or discards a host's copy, if the cluster refuses it after `promote --alone`.
    pub(super) fn resolve_divergence(&mut self, host: HostId) {
        let is_refused =
            self.running(host).is_some_and(|it| it.report.disk == DiskFitness::Foreign && it.commands.is_empty());
        if !self.hosts[host].alone.was_promoted || !is_refused || !self.rng.chance(300) {
            return;
        }
        if self.is_expendable(host) && self.rng.chance(300) {
            (0..self.profile.volumes).for_each(|volume| self.invalidate(host, volume));
        } else {
            self.force_unless_recent(host);
        }
    }
}
