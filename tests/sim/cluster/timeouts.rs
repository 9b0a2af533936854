//! Changes of the cluster's timeouts, among the other faults. C1 checks each takeover against the lease that the old holder has.
//!
//! - T1: no node holds a lease that is longer than the committed log allows it.
//! - T2: under the long timeouts, a pause of 10 s of any member ends no session, and the node is not declared lost.

use shimai_cluster::catalog::Edit;
use shimai_cluster::grants::LeaseTiming;
use shimai_cluster::state::timeouts::{TimeoutSetting, Timeouts};
use shimai_cluster::status::Timestamp;

use super::faults::{Fault, Profile};
use super::process::Input;
use super::runner::run_until_stable;
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES, ScheduledEvent};
use crate::profile::{MICROSECOND, MILLISECOND, SECOND};
use crate::rng::Rng;

pub(super) const SETTLED: &str = "nodes settled on shorter timeouts";

/// The faults that may follow a change at once, before all members have applied it.
const INTERRUPTIONS: [Fault; 5] = [Fault::Kill, Fault::PowerLoss, Fault::Exclude, Fault::Pause, Fault::Lag];

/// How long after the end of the short timeouts an address may be left that they have allowed.
const SHORT_ADDRESS_TIME: u64 = 3 * SECOND;

/// What the committed log has had so far.
#[derive(Default)]
pub(super) struct TimeoutHistory {
    setting: Option<TimeoutSetting>,
    pub(super) has_been_long: bool,
    /// When the short timeouts were last replaced.
    short_ended_at: Option<u64>,
}

impl Profile {
    /// The timeouts change while members are cut off, killed and behind. A quarter of the clusters have only two voters, and in a
    /// third of the runs the faults outlast a long lease.
    pub(crate) fn changing_timeouts(seed: u64) -> Self {
        let mut rng = Rng::new(seed).fork(3);
        let mut profile = match rng.below(8) {
            0 => Self::pair(seed),
            1 => Self::with_disk(seed),
            _ => Self::generate(seed),
        };
        profile.faults.push((Fault::ChangeTimeouts, rng.spread(SECOND / 2, 8 * SECOND)));
        if profile.faults.iter().all(|(fault, _)| *fault != Fault::Exclude) {
            profile.faults.push((Fault::Exclude, rng.spread(3 * SECOND, 12 * SECOND)));
        }
        match rng.below(3) {
            0 => {
                profile.faults.iter_mut().for_each(|(_, gap)| *gap *= 3);
                Self { duration: 30 * SECOND, horizon: 45 * SECOND, ..profile }
            }
            _ => Self { duration: 5 * SECOND, ..profile },
        }
    }
}

/// Runs `cluster timeouts` with a random value.
pub(super) fn change(sim: &mut ClusterSimulation) {
    let value = *sim.rng.pick(&Timeouts::ALL);
    submit(sim, value);
}

fn submit(sim: &mut ClusterSimulation, value: Timeouts) {
    let state = sim.log.state();
    let mut edit = Edit::new(state, Timestamp(0), 0);
    edit.change_timeouts(value);
    let entry = edit.into_entry(state.catalog.version, NAMES[0]).expect("the edit has a change");
    let host = sim.rng.below(DATA as u64) as HostId;
    sim.send_input(host, 0, Input::Configure(entry));
}

/// T2, before the fault phase of some runs in which the timeouts change.
pub(super) fn run_scenario(sim: &mut ClusterSimulation) {
    let changes_timeouts = sim.profile.faults.iter().any(|(fault, _)| *fault == Fault::ChangeTimeouts);
    if !changes_timeouts || !sim.profile.seed.is_multiple_of(8) {
        return;
    }
    submit(sim, Timeouts::Long);
    run_until_stable(sim, 2 * SECOND);
    let tenure_and_joins = |sim: &ClusterSimulation| {
        let primary = sim.pair.primary().and_then(|host| sim.pair.nodes[host].process.as_ref());
        let joins = Vec::from_iter(sim.log.state().status.nodes.values().map(|node| (node.is_member, node.joins)));
        (primary.map(|it| (it.resource.tenure(), it.resource.promotion_id())), joins)
    };
    let before = tenure_and_joins(sim);
    let host = sim.rng.below(sim.hosts.len() as u64) as HostId;
    let is_clock_frozen = sim.rng.coin();
    sim.pause(host, is_clock_frozen);
    sim.run(10 * SECOND);
    sim.resume(host);
    run_until_stable(sim, SECOND);
    if tenure_and_joins(sim) != before {
        sim.fail("T2", format_args!("the cluster has reacted to a pause of {} under the long timeouts", NAMES[host]));
    }
    sim.pair.count("pauses ridden out");
}

impl ClusterSimulation {
    /// Checks T1 after an entry that may have changed the setting, and sometimes interrupts that change.
    pub(super) fn check_timeouts(&mut self) {
        let Some(setting) = self.log.state().timeouts().cloned() else { return };
        for (host, name) in NAMES.iter().enumerate().take(DATA) {
            let allowed = LeaseTiming::of(setting.longest_on(name)).lease();
            let left = self.hosts[host].replica.permit.as_ref().map(|permit| permit.ends.since(self.clock(host)));
            if let Some(left) = left.filter(|left| *left > allowed) {
                self.fail(
                    "T1",
                    format_args!("{name} has a lease for another {left:?}, but the log allows {allowed:?}"),
                );
            }
        }
        let history = &mut self.invariants.timeouts;
        history.has_been_long |= setting.value == Timeouts::Long;
        let before = history.setting.replace(setting.clone());
        if before.as_ref().is_some_and(|it| it.value == Timeouts::Short) {
            history.short_ended_at = Some(self.now);
        }
        if before.as_ref().is_some_and(|it| it.value == setting.value && it.unsettled.len() > setting.unsettled.len()) {
            self.pair.count(SETTLED);
        }
        if before != Some(setting) && self.injects_faults && self.rng.below(3) == 0 {
            let fault = *self.rng.pick(&INTERRUPTIONS);
            let at = self.now + self.rng.spread(MICROSECOND, 500 * MILLISECOND);
            self.schedule(at, ScheduledEvent::TriggeredFault(fault));
        }
    }

    /// Whether C4 is waived. The kernel counts lifetimes in seconds, so an address outlasts a short lease. Only the duplicate address
    /// probe keeps two holders apart then, and this simulation never replies to one.
    pub(super) fn may_address_outlast_lease(&self) -> bool {
        let history = &self.invariants.timeouts;
        history.setting.as_ref().is_some_and(|it| it.value == Timeouts::Short)
            || history.short_ended_at.is_some_and(|at| self.now < at + SHORT_ADDRESS_TIME)
    }
}
