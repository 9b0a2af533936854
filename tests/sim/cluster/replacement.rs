//! Planned replacements of a daemon, and what a new daemon continues of the previous one. This stands in for `daemon::replacement`
//! and `daemon::resume`.

use std::time::Duration;

use shimai_cluster::controller::{CRASH_RESUME_TIMEOUT, REPLACEMENT_TIMEOUT, ReplacementStep, Resumption};
use shimai_cluster::grants::Permit;
use shimai_cluster::state::Entry;
use shimai_cluster::state::history::Report;
use shimai_model::time::Instant;

use super::faults::Profile;
use super::process::Process;
use super::replica::RESOURCE;
use super::runner::run_until_stable;
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES, Repair, ScheduledEvent};
use crate::device::TAKEOVERS;
use crate::member::raft::Payload;
use crate::profile::{MILLISECOND, SECOND};

const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// A daemon's progress in handing over: its current step, when that began, and the deadline for the next daemon.
pub(crate) type Handover = (ReplacementStep, Instant, Instant);

impl ClusterSimulation {
    /// Runs `replace-daemon` on a host.
    pub(crate) fn replace_daemon(&mut self, host: HostId) {
        let now = self.clock(host);
        let is_paused = self.is_paused(host);
        let is_ready = |process: &&mut Box<Process>| {
            !is_paused && process.local.handover.is_none() && !process.controller.is_resuming()
        };
        if let Some(process) = self.hosts[host].process.as_mut().filter(is_ready) {
            process.controller.begin_replacement_step(ReplacementStep::Announce);
            process.local.handover = Some((ReplacementStep::Announce, now, now + REPLACEMENT_TIMEOUT));
        }
    }

    /// What a daemon that starts on `host` continues.
    pub(crate) fn resumption(&self, host: HostId) -> Option<Resumption> {
        let now = self.clock(host);
        let planned = self.hosts[host].handover_deadline.filter(|deadline| now < *deadline);
        let grant = self.pair.devices.get(host).and_then(|device| device.usable_record()?.grant);
        let grants = grant.map(|grant| (RESOURCE.to_owned(), grant)).into_iter().collect();
        (planned.is_some() || grant.is_some())
            .then(|| Resumption::new(planned.is_some(), planned.unwrap_or(now + CRASH_RESUME_TIMEOUT), grants))
    }

    /// B4: no other node has held a grant within a tenure.
    pub(crate) fn check_tenure(&mut self, host: HostId, permit: &Permit) {
        let is_foreign = |index: usize| {
            let (state, _) = self.log.after(index);
            let record =
                state.grants.record(RESOURCE).filter(|record| (permit.tenure..permit.epoch).contains(&record.epoch));
            record.and_then(|record| record.holder.as_ref()).is_some_and(|holder| holder.node != NAMES[host])
        };
        if permit.tenure < permit.epoch && (0..self.log.len()).any(is_foreign) {
            self.fail("B4", format_args!("{} continues tenure {} after another holder", NAMES[host], permit.tenure));
        }
    }
}

impl Process {
    pub(crate) fn continue_handover(&mut self, sim: &mut ClusterSimulation) {
        let Some((step, since, deadline)) = self.local.handover else {
            // The daemon removes the file when it has taken over.
            sim.hosts[self.host].handover_deadline.take_if(|_| !self.controller.is_resuming());
            return;
        };
        let is_done = self.controller.is_replacement_step_done();
        let is_late = self.clock.since(since) >= STEP_TIMEOUT;
        if step == ReplacementStep::Release {
            if is_done || is_late {
                sim.schedule(
                    sim.now,
                    ScheduledEvent::Repair(Repair::Exit { host: self.host, start: self.incarnation.counter }),
                );
            }
        } else if is_late {
            self.controller.begin_replacement_step(ReplacementStep::Cancel);
            self.local.handover = None;
        } else if is_done && self.may_hand_over(sim) {
            sim.note(|| format!("{}: hands over", NAMES[self.host]));
            sim.pair.count("daemons replaced");
            sim.hosts[self.host].handover_deadline = Some(deadline);
            if self.local.address.take().is_some() && sim.hosts[self.host].address_until > sim.now {
                sim.hosts[self.host].address_until = sim.when(self.host, deadline);
            }
            if self.host < DATA {
                sim.pair.pause_device(self.host, false);
                sim.pair.nodes[self.host].process.iter_mut().for_each(|process| process.resource.pause_promotion());
            }
            self.controller.begin_replacement_step(ReplacementStep::Release);
            self.local.handover = Some((ReplacementStep::Release, self.clock, deadline));
        }
    }

    fn may_hand_over(&self, sim: &ClusterSimulation) -> bool {
        let is_waiting = |process: &Process| {
            process.controller.replaced_nodes() == [NAMES[self.host]] && process.controller.work().doing.is_empty()
        };
        let mut others = sim.hosts.iter().enumerate().filter(|(host, _)| *host != self.host);
        let replica = sim.pair.nodes.get(self.host).and_then(|node| node.process.as_ref());
        is_waiting(self)
            && others.all(|(_, host)| host.process.as_deref().is_some_and(is_waiting))
            && replica.is_none_or(|process| process.resource.check_resumable().is_ok())
    }
}

/// A healthy cluster under load, and the host that serves.
fn serving(seed: u64) -> (ClusterSimulation, HostId) {
    let mut sim = ClusterSimulation::new(Profile { fences: seed.is_multiple_of(2), ..Profile::replacing(seed) }, true);
    run_until_stable(&mut sim, SECOND);
    sim.pair.begin_load();
    let host = sim.pair.primary().expect("a node serves");
    (sim, host)
}

fn expect(sim: &ClusterSimulation, holds: bool, what: &str) {
    if !holds || sim.pair.failure.is_some() {
        sim.pair
            .timeline
            .iter()
            .filter(|line| line.contains("LOG") || line.contains('['))
            .for_each(|line| println!("{line}"));
        panic!("seed {}: expected that {what}; {:?}", sim.profile.seed, sim.pair.failure);
    }
}

#[test]
fn replacing_each_daemon_of_a_healthy_cluster_moves_and_stops_nothing() {
    for seed in crate::runner::sample(1..=30) {
        let (mut sim, holder) = serving(seed);
        let entries = sim.log.len();
        let tenure = sim.hosts[holder].replica.permit.as_ref().map(|it| it.tenure);
        for host in [holder, 1 - holder, holder] {
            let starts = sim.hosts[host].starts;
            sim.replace_daemon(host);
            for _ in 0..100 {
                sim.run(50 * MILLISECOND);
                expect(&sim, sim.hosts[holder].address_until > sim.now, "the address stays");
            }
            run_until_stable(&mut sim, SECOND);
            expect(&sim, sim.hosts[host].starts == starts + 1, "the daemon was replaced");
        }
        expect(&sim, sim.hosts[holder].replica.permit.as_ref().map(|it| it.tenure) == tenure, "the tenure continues");
        expect(&sim, sim.pair.counts.get(TAKEOVERS) == Some(&2), "the device was taken over twice");
        let is_disruption = |payload: &Payload| match payload {
            Payload::Command(Entry::Report(Report::Lost { .. } | Report::Fenced { .. })) => true,
            Payload::Command(Entry::Report(Report::Operation { record, .. })) => record.operation != "monitor",
            _ => false,
        };
        let log = sim.log.store().log;
        expect(&sim, !log[entries..].iter().any(|entry| is_disruption(&entry.payload)), "only monitors ran");
    }
}

#[test]
fn device_continues_after_a_crash_only_if_the_daemon_returns_before_the_failover() {
    for (seed, down, continues) in [(1, 200 * MILLISECOND, true), (3, 200 * MILLISECOND, true), (1, 5 * SECOND, false)]
    {
        let (mut sim, holder) = serving(seed);
        sim.run(SECOND);
        sim.kill(holder, false);
        sim.run(down);
        sim.start(holder);
        sim.run(5 * SECOND);
        run_until_stable(&mut sim, SECOND);
        expect(&sim, sim.pair.counts.contains_key(TAKEOVERS) == continues, "the time decides about the device");
        expect(&sim, (sim.pair.primary() == Some(holder)) == continues, "the role follows the device");
    }
}
