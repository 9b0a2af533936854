//! Clusters in which only three or five members vote (C18 and C19). The production code chooses the voters.

use std::collections::BTreeSet;
use std::time::Duration;

use shimai_cluster::catalog::{Edit, is_online};
use shimai_cluster::state::voting::{self, VotingChange};
use shimai_cluster::state::{ClusterState, Entry};
use shimai_cluster::status::Timestamp;

use super::faults::{Fault, Profile, cut_network};
use super::process::{Input, Process};
use super::runner::run_until_stable;
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES, host_of};
use crate::profile::SECOND;

pub(super) const VOTER_CHANGES: &str = "changes of the voters";
pub(super) const LEARNER_RENEWALS: &str = "leases renewed for a learner";

const ZONES: usize = 3;

/// Shorter than in the daemon, so that most faults move a vote.
const REPLACE_AFTER: Duration = Duration::from_secs(1);

/// The time in which the voters must be as the rules ask.
const SETTLE_TIMEOUT: u64 = 20 * SECOND;

impl Profile {
    /// Six to nine members, with partitions and moving votes among the seed's other faults.
    pub(crate) fn with_learners(seed: u64) -> Self {
        Self::with_members(seed, 6 + seed as usize % 4)
    }

    pub(crate) fn with_members(seed: u64, members: usize) -> Self {
        let mut profile = Self { members: Some(members), fences: false, duration: 5 * SECOND, ..Self::generate(seed) };
        // The hosts without a replica share one clock, and the model replaces an untrusted store only if all members vote.
        profile.faults.retain(|(fault, _)| !matches!(fault, Fault::Suspend | Fault::RollBack));
        profile.faults.extend([(Fault::IsolateLeader, 5 * SECOND), (Fault::MoveVote, 2 * SECOND)]);
        profile
    }
}

/// The commands that give each node a zone, and keep the services on the nodes with a replica.
pub(super) fn configuration(members: usize) -> String {
    let zones = (0..members).map(|host| format!("node attribute {} zone={}\n", NAMES[host], zone_of(host)));
    let bans = ["data-clone", "address"].map(|service| {
        format!("constraint location {service} rule resource-discovery=never score=-INFINITY '#uname' ne alice and '#uname' ne bob\n")
    });
    zones.chain(bans).collect()
}

fn zone_of(host: HostId) -> usize {
    host / 2 % ZONES
}

/// The log entry of a `quorum voters` or `quorum votes` command.
pub(super) fn voting_entry(state: &ClusterState, change: VotingChange) -> Entry {
    let mut edit = Edit::new(state, Timestamp(0), 0);
    edit.change_voting(change);
    edit.into_entry(state.catalog.version, NAMES[0]).expect("the edit has a change")
}

impl Process {
    /// The voters that this leader should have.
    pub(super) fn wanted_voters(&self) -> BTreeSet<HostId> {
        let current = self.raft.voters().into_iter().map(|host| (NAMES[host].to_owned(), 1)).collect();
        let heard = self.contacts.iter().filter(|(_, contact)| self.clock.since(contact.received_at) < REPLACE_AFTER);
        let available = heard.map(|(host, _)| *host).chain([self.host]).map(|host| NAMES[host].to_owned()).collect();
        let votes = voting::choose(&self.state, &current, &available);
        votes.iter().filter(|(_, votes)| **votes > 0).map(|(name, _)| host_of(name)).collect()
    }
}

/// Takes the vote of a node with a replica, gives it back, or changes the number of voters.
pub(super) fn move_vote(sim: &mut ClusterSimulation, host: HostId) {
    let change = match sim.rng.below(4) {
        0 => VotingChange::Limit(Some(*sim.rng.pick(&[3, 5]))),
        choice => VotingChange::Votes { node: NAMES[host].into(), votes: (choice > 1).then_some(0) },
    };
    let entry = voting_entry(sim.log.state(), change);
    sim.send_input(host, 0, Input::Configure(entry));
}

/// Cuts the leader, the holder and most learners off the others. That side has most members, but no majority of the votes.
pub(super) fn isolate_leader(sim: &mut ClusterSimulation, end: u64) {
    let leader = sim.log.last_leader().member as HostId;
    let holder = sim.record().and_then(|record| record.holder.as_ref()).map(|it| host_of(&it.node));
    let voters = sim.log.voters();
    let is_with_leader = |host| host == leader || Some(host) == holder || host >= DATA && !voters.contains(&host);
    cut_network(sim, |from, to| (is_with_leader(from) != is_with_leader(to)).then_some(end));
}

/// C19: the Primary keeps its sessions while half of the members stop. The voters among them stop one after another.
pub(super) fn stop_half(sim: &mut ClusterSimulation) {
    let Some(members) = sim.profile.members else { return };
    let sessions = |sim: &ClusterSimulation| {
        [0, 1].map(|host| {
            sim.pair.nodes[host].process.as_ref().map(|it| (it.resource.role(), it.resource.promotion_id()))
        })
    };
    wait_for_voters(sim);
    let before = sessions(sim);
    for stopped in 0..members / 2 {
        let voters = sim.log.voters();
        let takes_voter = stopped < 3;
        let running = (DATA..members).filter(|host| sim.hosts[*host].process.is_some());
        let victim = running.max_by_key(|host| voters.contains(host) == takes_voter).expect("half of them still run");
        sim.kill(victim, true);
        wait_for_voters(sim);
    }
    run_until_stable(sim, 3 * SECOND);
    if sessions(sim) != before {
        sim.fail("C19", "the loss of members without a copy has interrupted the volume");
    }
    (DATA..members).for_each(|host| sim.start(host));
    wait_for_voters(sim);
}

/// C19: every running member gets online, and the wanted number of them vote, in as many zones as possible.
pub(super) fn wait_for_voters(sim: &mut ClusterSimulation) {
    let deadline = sim.now + SETTLE_TIMEOUT;
    while sim.profile.members.is_some() && sim.pair.failure.is_none() {
        let state = sim.log.state();
        let voters = sim.log.voters();
        let mut running: BTreeSet<HostId> =
            (0..sim.hosts.len()).filter(|it| sim.hosts[*it].process.is_some()).collect();
        let are_online = running.iter().all(|host| is_online(state, NAMES[*host]));
        running.retain(|host| state.votes_of(NAMES[*host]) > 0);
        let count = state.catalog.voters_max.filter(|limit| *limit <= running.len()).unwrap_or(3);
        let zones = |hosts: &BTreeSet<HostId>| hosts.iter().copied().map(zone_of).collect::<BTreeSet<_>>();
        if are_online && voters.len() == count && voters.is_subset(&running) && zones(&voters) == zones(&running) {
            return;
        }
        if sim.now > deadline {
            sim.fail("C19", format_args!("the voters are {voters:?} of {running:?}; all are online: {are_online}"));
        }
        sim.run(SECOND / 4);
    }
}
