//! Outages of a healthy cluster without other faults, so that their outcome is known (C13 and C14).

use shimai_model::state::Role;
use shimai_replica::Resource;

use super::faults::{Fault, cut_network};
use super::runner::run_until_stable;
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES};
use crate::profile::SECOND;

pub(super) const SURVIVED: &str = "outages survived";

/// Runs both outages before the fault phase of a profile that has [`Fault::Outage`].
pub(super) fn run(sim: &mut ClusterSimulation) {
    if sim.profile.means.is_none() && sim.profile.faults.iter().any(|(fault, _)| *fault == Fault::Outage) {
        run_until_stable(sim, SECOND);
        let Some(host) = (0..DATA).find(|host| primary(sim, *host).is_some()) else { return };
        interrupt_network(sim, host);
        isolate_primary(sim, host);
    }
}

/// The replica of a host, if it is Primary.
fn primary(sim: &ClusterSimulation, host: HostId) -> Option<&Resource> {
    let resource = &sim.pair.nodes[host].process.as_ref()?.resource;
    (resource.role() == Role::Primary).then_some(resource)
}

/// C13: the Primary keeps its sessions through a short outage, even if it reconnects last.
fn interrupt_network(sim: &mut ClusterSimulation, host: HostId) {
    let sessions = |sim: &ClusterSimulation| primary(sim, host).map(|it| (it.tenure(), it.promotion_id()));
    let before = sessions(sim);
    let first_back = sim.now + sim.rng.within(5 * SECOND, 6 * SECOND);
    let last_back = first_back + sim.rng.below(5 * SECOND / 2);
    cut_network(sim, |from, to| Some(if from == host || to == host { last_back } else { first_back }));
    sim.run(last_back - sim.now);
    run_until_stable(sim, SECOND);
    if sessions(sim) != before {
        sim.fail("C13", format_args!("{} has ended its sessions in a short outage", NAMES[host]));
    }
    sim.pair.count(SURVIVED);
}

/// C14: an isolated Primary disconnects its remote clients after two lease periods, and stops in time.
fn isolate_primary(sim: &mut ClusterSimulation, host: HostId) {
    let start = sim.now;
    let end = sim.now + sim.rng.within(4 * SECOND, 20 * SECOND);
    cut_network(sim, |from, to| (from == host || to == host).then_some(end));
    sim.run(4 * SECOND);
    if primary(sim, host).is_some_and(|it| !it.is_lease_withdrawn()) {
        sim.fail("C14", format_args!("{} keeps its remote clients without a lease", NAMES[host]));
    }
    sim.run(end.saturating_sub(sim.now));
    let has_address = sim.hosts[host].process.as_ref().is_some_and(|it| it.local.address.is_some());
    if end - start > 15 * SECOND && (primary(sim, host).is_some() || has_address) {
        sim.fail("C14", format_args!("{} has not stopped its services without quorum", NAMES[host]));
    }
    run_until_stable(sim, SECOND);
}
