//! The simulated operator. It never promotes, cleans up or resolves a split brain that it did not cause: a cluster that
//! needs such help after a fault has failed the test.

use shimai_cluster::commands;
use shimai_cluster::commands::ConfigurationChange;
use shimai_cluster::controller::FORCE_TIMEOUT;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::{ClusterState, Entry, Revision};
use shimai_cluster::status::Timestamp;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::event::Command;

use super::process::Input;
use super::replica::NextStep;
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES, ScheduledEvent, TRIO};
use crate::inspect::VolumeState;
use crate::profile::{Fault, MILLISECOND, SECOND};

const SERVICES: &str = "\
resource create data volume promotable
resource create address vip address=192.0.2.1/24 op monitor interval=2s
constraint colocation add address with Promoted data-clone
constraint order promote data-clone then start address
";

/// The operator's desired settings, in addition to the fixed services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DesiredSettings {
    pub(crate) fences: bool,
    pub(crate) promoted: Option<HostId>,
    pub(crate) standby: Option<HostId>,
}

impl DesiredSettings {
    /// Builds the log entry that configures these settings.
    pub(crate) fn entry(self, state: &ClusterState) -> Entry {
        let mut text = format!("property set stonith-enabled={}\n{SERVICES}", self.fences);
        text.extend(self.promoted.map(|host| {
            format!("constraint location data-clone rule role=Promoted score=500 '#uname' eq {}\n", NAMES[host])
        }));
        text.extend(self.standby.map(|host| format!("node standby {}\n", NAMES[host])));
        text.extend((state.members.len() > TRIO).then(|| super::learners::configuration(state.members.len())));
        let bare = effective::written(&ClusterState { members: state.members.clone(), ..ClusterState::default() });
        let ConfigurationChange { configuration, .. } =
            commands::load(&bare, &text).unwrap_or_else(|error| panic!("{error}"));
        let revision =
            Revision { number: 0, at: Timestamp(0), by: "root".into(), sentence: format!("{self:?}"), configuration };
        Entry::Configure { from: state.revision(), revision }
    }

    pub(crate) fn is_applied(self, state: &ClusterState) -> bool {
        state.revisions.last().is_some_and(|revision| revision.sentence == format!("{self:?}"))
    }
}

/// Runs the operator's periodic visit: selects the first Primary, repeats configuration changes until they apply, and
/// reattaches disks.
pub(crate) fn run_operator(sim: &mut ClusterSimulation) {
    let next = sim.now + sim.rng.spread(20 * MILLISECOND, 1000 * MILLISECOND);
    sim.schedule(next, ScheduledEvent::Operator);
    sim.check_why();
    if sim.record().is_none() {
        return force(sim, 0);
    }
    submit_settings(sim);
    if sim.injects_faults || sim.pair.is_recovering {
        sim.pair.maybe_grow();
    }
    for host in 0..DATA {
        if !sim.is_paused(host) && !sim.hosts[host].replica.is_stopping() {
            // As after the engine's speed test.
            if sim.pair.nodes[host].lasting_fault.is_none() {
                (0..sim.pair.volumes()).for_each(|volume| sim.pair.attach(host, volume));
            }
            reconnect_unfinished(sim, host);
            resolve(sim, host);
        }
    }
}

/// Cuts the link after a resync that read errors of its source left incomplete. As in DRBD, those blocks are
/// retried on the next connection.
fn reconnect_unfinished(sim: &mut ClusterSimulation, host: HostId) {
    let is_left =
        |facts: VolumeState| (facts.disk, facts.connection) == (DiskState::Inconsistent, ConnectionState::Connected);
    let keeps = sim.pair.operator.faulty_node == Some(1 - host);
    if keeps && (0..sim.pair.volumes()).any(|volume| sim.pair.facts(host, volume).is_some_and(is_left)) {
        sim.pair.cut(Fault::Cut);
    }
}

pub(crate) fn submit_settings(sim: &mut ClusterSimulation) {
    if !sim.desired.is_applied(sim.log.state()) {
        let host = sim.rng.below(DATA as u64) as HostId;
        let entry = sim.desired.entry(sim.log.state());
        sim.send_input(host, 0, Input::Configure(entry));
    }
}

/// Runs `primary --force` on `host`, if it is disconnected and not in the in-sync set.
pub(crate) fn discard_data(sim: &mut ClusterSimulation, host: HostId) {
    let is_old = |facts: VolumeState| {
        facts.disk >= DiskState::Outdated && facts.role == Role::Secondary && !facts.is_connected()
    };
    if !sim.is_in_sync_set(host)
        && (0..sim.pair.volumes()).all(|volume| sim.pair.facts(host, volume).is_some_and(is_old))
    {
        sim.pair.count("promotions that accepted data loss");
        (sim.pair.operator.has_discarded_data, sim.pair.invariants.forced) = (true, true);
        sim.forcing_until[host] = sim.now + FORCE_TIMEOUT.as_secs() * SECOND;
        force(sim, host);
    }
}

/// Types `invalidate` or `invalidate-remote` on `host`, if a Primary serves and both copies are in sync.
pub(crate) fn invalidate_secondary(sim: &mut ClusterSimulation, host: HostId) {
    let is_in_sync = |host| sim.pair.facts(host, 0).is_some_and(|facts| facts.is_in_sync()) && sim.is_in_sync_set(host);
    let Some(primary) = sim.pair.primary().filter(|_| (0..DATA).all(is_in_sync)) else { return };
    sim.pair.count("copies invalidated");
    // The reconnect resyncs the other volumes too. If disks fail during that, their short history can force a full resync.
    sim.pair.invariants.full_sync_was_due.fill(true);
    let command =
        if host == primary { Command::InvalidateRemote { volume: 0 } } else { Command::Invalidate { volume: 0 } };
    sim.pair.command(host, command);
}

/// Resolves a split brain after `discard_data`, by discarding the copy that is not in the in-sync set.
fn resolve(sim: &mut ClusterSimulation, host: HostId) {
    let is_standalone = sim.pair.facts(host, 0).is_some_and(|facts| facts.connection == ConnectionState::StandAlone);
    // `primary --force` blocks until it is granted or times out. Meanwhile the operator does not discard the forced copy.
    let is_waiting = !sim.is_in_sync_set(host) && sim.now < sim.forcing_until[host];
    if is_standalone && sim.pair.operator.has_discarded_data && !is_waiting {
        sim.pair.command(host, Command::Connect { discard_my_data: !sim.is_in_sync_set(host), without_undo: false });
    }
}

/// Runs `shimai primary --force` on `host`.
fn force(sim: &mut ClusterSimulation, host: HostId) {
    let has_disk = |volume| sim.pair.facts(host, volume).is_some_and(|facts| facts.disk >= DiskState::Inconsistent);
    if (0..sim.pair.volumes()).all(has_disk) {
        sim.command(host, Command::Primary { force: true }, NextStep::Force);
    }
}
