//! Fault injection. Each kind of fault occurs at the profile's interval, and also as a *triggered fault*: just after a
//! state change.
//!
//! Requests and handshakes take milliseconds, so a randomly timed fault seldom hits one. Applications therefore send
//! requests just before each fault, and half of the runs use triggered faults.

use shimai_model::state::{DiskState, Role};
use shimai_replica::event::Command;

use crate::contents::Contents;
use crate::disk::Span;
use crate::operator::Plan;
use crate::oracle::decode_sector;
use crate::profile::{Fault, MICROSECOND, MILLISECOND, SECOND, name};
use crate::simulation::{ScheduledEvent, Simulation};

impl Simulation {
    pub(crate) fn begin_faults(&mut self) {
        let faults: Vec<(Fault, u64)> = self.profile.faults.iter().map(|(&fault, &gap)| (fault, gap)).collect();
        for (fault, gap) in faults {
            let first = self.rng.fault.spread((gap / 4).max(1), gap * 2);
            self.schedule_with_burst(first, ScheduledEvent::Fault(fault));
        }
    }

    /// Schedules a fault after `delay`, and a burst of requests that will be in flight then.
    fn schedule_with_burst(&mut self, delay: u64, fault: ScheduledEvent) {
        let lead = self.rng.fault.spread(20 * MICROSECOND, 10 * MILLISECOND);
        let volume = self.rng.fault.below(self.volumes() as u64) as usize;
        self.after(delay.saturating_sub(lead), ScheduledEvent::ExtraBurst { volume });
        self.after(delay, fault);
    }

    /// May schedule a fault shortly after a node's state has changed.
    pub(crate) fn maybe_trigger_fault(&mut self) {
        let kinds = self.profile.faults.len() as u64;
        let is_over = self.is_recovering || self.triggered_faults == self.profile.triggered_faults_max;
        if kinds == 0 || is_over || !self.rng.fault.chance(self.profile.trigger_per_mille) {
            return;
        }
        self.triggered_faults += 1;
        let fault = self.profile.faults.keys().nth(self.rng.fault.below(kinds) as usize).copied();
        let delay = self.rng.fault.spread(MICROSECOND, 20 * MILLISECOND);
        self.schedule_with_burst(delay, ScheduledEvent::TriggeredFault(fault.expect("a fault was chosen")));
    }

    pub(crate) fn on_fault(&mut self, fault: Fault) {
        if self.is_recovering {
            return;
        }
        let Some(&gap) = self.profile.faults.get(&fault) else { return };
        let next = self.rng.fault.spread((gap / 4).max(1), gap * 3);
        self.schedule_with_burst(next, ScheduledEvent::Fault(fault));
        self.inject(fault);
    }

    pub(crate) fn on_triggered_fault(&mut self, fault: Fault) {
        if !self.is_recovering {
            self.count("triggered faults");
            self.inject(fault);
        }
    }

    /// Whether faults make this node's disks fail.
    pub(crate) fn has_faulty_disk(&self, node: usize) -> bool {
        self.operator.faulty_node.is_some_and(|faulty| faulty == node || self.profile.both_disks_fail)
    }

    fn inject(&mut self, fault: Fault) {
        self.count(&fault.name());
        self.note(|| format!("FAULT {fault:?}"));
        let node = self.rng.fault.below(2) as usize;
        let faulty = if self.profile.both_disks_fail { node } else { self.operator.faulty_node.unwrap_or(0) };
        match fault {
            Fault::PowerLoss => self.lose_power(node, None),
            Fault::SitePowerLoss => (0..2).for_each(|node| self.lose_power(node, None)),
            Fault::Kill => self.kill(node, None),
            Fault::Partition => self.partition(),
            Fault::Cut | Fault::OneSocket | Fault::HalfOpen => self.cut(fault),
            Fault::Stall => self.stall_links(),
            Fault::DiskStall => {
                let length = self.rng.fault.spread(10 * MILLISECOND, 4 * SECOND);
                self.nodes[node].stalled_until = self.now + length;
            }
            Fault::DiskError => self.nodes[faulty].errors_left += self.rng.fault.within(1, 3) as u32,
            // With checksums, the sector can become a bad block, which only the oracle of `checksums` can judge.
            Fault::BadSector if self.profile.checksums.is_some() => {}
            Fault::BadSector => self.make_sector_unreadable(faulty),
            Fault::DiskDeath => {
                self.nodes[faulty].disks.iter_mut().for_each(|disk| disk.dead = true);
                let length = self.rng.fault.spread(100 * MILLISECOND, 6 * SECOND);
                self.after(length, ScheduledEvent::DiskRepaired { node: faulty });
            }
            Fault::Switch => self.operator.plan(Plan::Switch),
            Fault::Reckless => self.operator.plan(Plan::PromoteAnyone),
            Fault::Disconnect => self.disconnect_temporarily(node),
            Fault::Detach => {
                let volume = self.rng.fault.below(self.volumes() as u64) as usize;
                let force = self.rng.fault.chance(200);
                self.command(node, Command::Detach { volume, force });
            }
            Fault::Invalidate => self.operator.plan(Plan::Invalidate),
            Fault::PauseSync => {
                let volume = self.rng.fault.below(self.volumes() as u64) as usize;
                self.command(node, Command::PauseSync { volume });
                let length = self.rng.fault.spread(MILLISECOND, 2 * SECOND);
                self.after(length, ScheduledEvent::Resume { node, volume });
            }
            Fault::Pause => {
                self.pause(node);
                let length = self.rng.fault.spread(MILLISECOND, 8 * SECOND);
                self.after(length, ScheduledEvent::PauseEnds { node });
            }
            Fault::DiskFull => {
                let until = self.now + self.rng.fault.spread(MILLISECOND, 4 * SECOND);
                self.nodes[faulty].full = (until, self.rng.fault.coin());
            }
            Fault::BitRot => self.flip_bit(node),
            Fault::Misdirected => self.nodes[node].misdirects_next = true,
            Fault::Replace => self.replace_disks(node),
            Fault::Restore => self.restore_disks(node),
            Fault::Force => self.force(node),
            Fault::Meddle => self.run_harmless_command(node),
        }
    }

    /// Cuts a host's power. It restarts after `down`, or after a random delay.
    pub(crate) fn lose_power(&mut self, node: usize, down: Option<u64>) {
        let was_up = self.is_up(node);
        self.note(|| format!("{}: loses power", name(node)));
        self.invariants.losses += 1;
        let rewrites_log =
            |it| self.facts(node, it).is_some_and(|it| matches!(it.disk, DiskState::Attaching | DiskState::Failed));
        self.invariants.may_have_torn_log[node] |= (0..self.volumes()).any(rewrites_log);
        // A surviving Primary keeps the writes that its peer lost. A Primary that restarts may have lost writes that
        // its peer has.
        let serves = |sim: &Self, on| sim.facts(on, 0).is_some_and(|facts| facts.role == Role::Primary);
        let other_continues = serves(self, 1 - node) && !serves(self, node);
        self.end_process(node, true);
        for volume in 0..self.volumes() {
            let before = self.nodes[node].disks[volume].view.clone();
            let spans = self.nodes[node].lose_power(&self.profile, volume, &mut self.rng.disk);
            self.note_lost(node, volume, &before, spans, other_continues);
        }
        self.invariants.forget_unflushed_of(node);
        if was_up {
            self.restart_later(node, down);
        }
    }

    /// Updates the oracle after a disk has lost unstable writes in `spans`.
    pub(crate) fn note_lost(
        &mut self,
        node: usize,
        volume: usize,
        before: &Contents,
        spans: Vec<Span>,
        other_continues: bool,
    ) {
        let usable = self.layouts[volume].usable_sectors;
        for sector in spans.into_iter().flat_map(|(from, to)| from..to).filter(|&sector| sector < usable) {
            let [after, other] = [node, 1 - node].map(|on| &self.nodes[on].disks[volume].view);
            let [before, after, other] = [before, after, other].map(|view| decode_sector(sector, view.sector(sector)));
            if before != after {
                self.histories[volume].record_revert(sector, after);
                self.oracle.regress(volume, node, sector, [before, after], other_continues.then_some(other));
                self.allow_in_pending_reads(node, volume, sector..=sector);
            }
        }
    }

    /// Kills a node's process. I/O already submitted to the kernel continues.
    pub(crate) fn kill(&mut self, node: usize, down: Option<u64>) {
        if self.is_up(node) {
            self.note(|| format!("{}: is killed", name(node)));
            self.end_process(node, false);
            self.restart_later(node, down);
        }
    }

    fn end_process(&mut self, node: usize, power: bool) {
        self.store_known_generations(node);
        self.pause_device(node, power);
        if let Some(process) = self.nodes[node].process.take() {
            self.orphan_timer(node, process.timer);
            self.drop_sockets(node, power);
            self.abandon_requests(node);
            self.invariants.forget(node);
            self.invariants.crashes += 1;
            (0..self.volumes()).for_each(|volume| self.oracle.end_transit(volume, node));
            if self.profile.is_asynchronous() {
                (0..self.volumes()).for_each(|volume| self.reset_history(volume));
            }
        }
    }

    fn restart_later(&mut self, node: usize, down: Option<u64>) {
        if self.profile.is_managed {
            return;
        }
        let most = if self.rng.fault.chance(300) { 20 * MILLISECOND } else { self.profile.down_max };
        let delay = down.unwrap_or_else(|| self.rng.fault.spread(200_000, most));
        self.after(delay, ScheduledEvent::Restart { node });
    }

    fn partition(&mut self) {
        let kind = self.rng.fault.below(4);
        self.network.blocked = [kind != 0, kind != 1];
        let length = self.rng.fault.spread(10 * MILLISECOND, 8 * SECOND);
        self.after(length, ScheduledEvent::PartitionEnds);
    }

    pub(crate) fn cut(&mut self, fault: Fault) {
        let mut links: Vec<u64> = self.network.links.iter().filter(|(_, link)| !link.cut).map(|(&it, _)| it).collect();
        if fault == Fault::OneSocket && !links.is_empty() {
            links = vec![*self.rng.fault.pick(&links)];
        }
        let late = self.rng.fault.below(2) as usize;
        for link in links {
            self.network.cut(link);
            for side in 0..2 {
                let node = self.network.links.get(&link).map_or(0, |found| found.ends[side].node);
                let longest = if fault == Fault::HalfOpen && node == late { 30 * SECOND } else { SECOND };
                let delay = self.rng.fault.spread(100_000, longest);
                self.after(delay, ScheduledEvent::LinkLossDetected { link, side });
            }
        }
    }

    fn stall_links(&mut self) {
        let until = self.now + self.rng.fault.spread(10 * MILLISECOND, 8 * SECOND);
        for link in self.network.links.values_mut() {
            link.stalled_until = until;
        }
    }

    fn make_sector_unreadable(&mut self, node: usize) {
        let volume = self.rng.fault.below(self.volumes() as u64) as usize;
        let sector = *self.rng.fault.pick(&self.profile.load.hot);
        self.nodes[node].disks[volume].unreadable.insert(sector);
    }

    fn disconnect_temporarily(&mut self, node: usize) {
        let force = self.rng.fault.chance(300);
        let length = self.rng.fault.spread(MILLISECOND, 4 * SECOND);
        self.operator.disconnected(node, self.now + length);
        self.command(node, Command::Disconnect { force });
    }

    /// Stops injecting faults, repairs everything and starts both nodes.
    pub(crate) fn repair_all(&mut self) {
        self.note(|| "HEALING".into());
        (self.is_recovering, self.client.paused) = (true, false);
        if self.profile.grows.is_some() {
            self.operator.to_grow = (0..self.volumes()).collect();
            self.operator.grow_at = self.now;
        }
        self.network.blocked = [false; 2];
        self.network.links.values_mut().for_each(|link| link.stalled_until = 0);
        for node in 0..2 {
            if !self.profile.is_managed {
                self.resume(node);
            }
            self.set_lasting_fault(node, None);
            let host = &mut self.nodes[node];
            (host.errors_left, host.full, host.misdirects_next) = Default::default();
            host.stores.capacity_blocks = None;
            for disk in &mut host.disks {
                disk.dead = false;
                disk.unreadable.clear();
            }
            self.operator.heal(node);
            if !self.profile.is_managed {
                self.start(node);
            }
            for volume in 0..self.volumes() {
                self.command(node, Command::ResumeSync { volume });
            }
        }
    }
}
