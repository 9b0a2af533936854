//! Runs the attachments of `crate::cluster::attachments` under the multi-copy rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use shimai_cluster::state::{ClusterState, Entry};

use super::daemon::DaemonInput;
use super::profile::{Fault, Profile};
use super::simulation::{Input, NAMES, Simulation, host_of};
use crate::cluster::attachments::{Attachments, Cluster, DaemonView};
use crate::profile::SECOND;

const COMMANDS: [Fault; 2] = [Fault::Move, Fault::Standby];

/// The volume is attached on copies and on a diskless host. A third of the runs have only moves and standby.
pub(super) fn attaching(seed: u64) -> Profile {
    let profile = if seed.is_multiple_of(2) { Profile::diskless(seed) } else { Profile::synchronous(seed) };
    let profile = Profile { has_attachments: true, horizon: profile.horizon.max(4 * SECOND), ..profile };
    if seed.is_multiple_of(3) { Profile { has_delays: false, ..profile.with_many(&COMMANDS) } } else { profile }
}

pub(super) fn of(profile: &Profile) -> Option<Attachments> {
    profile.has_attachments.then(|| Attachments::new(profile.seed, profile.faults == COMMANDS && !profile.has_delays))
}

impl Cluster for Simulation {
    fn hosts(&self) -> BTreeMap<usize, (&'static str, bool)> {
        let hosts = self.profile.set.hosts.iter();
        hosts.map(|(node, it)| (host_of(node), (NAMES[host_of(node)], !it.is_diskless))).collect()
    }

    fn state_after(&self, index: usize) -> Option<Arc<ClusterState>> {
        (index < self.log.len()).then(|| self.log.after(index).0)
    }

    fn daemon(&self, host: usize) -> Option<DaemonView<'_>> {
        let daemon = self.hosts[host].daemon.as_ref().filter(|it| it.has_quorum && !self.is_paused(host))?;
        let promotion = self.running(host).and_then(|replica| replica.resource.promotion_id());
        let state = Arc::clone(&daemon.state);
        let controller = &daemon.controller;
        Some(DaemonView { state, controller, clock: self.clock(host), promotion })
    }

    fn propose(&mut self, host: usize, delay: u64, entry: Entry) {
        self.send_input(host, delay, Input::Daemon(DaemonInput::Propose(Box::new(entry))));
    }

    fn advance(&mut self, duration: u64) -> bool {
        self.run(duration);
        self.failure.is_none()
    }

    fn violate(&mut self, invariant: &'static str, what: String) {
        self.fail(invariant, what);
    }

    fn count_event(&mut self, what: &'static str) {
        self.count(what);
    }
}
