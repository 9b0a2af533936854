//! Runs the scheduler and the grant rules on a state with simulated failures.

use std::collections::{BTreeMap, BTreeSet};

use super::SimulatedFailures;
use super::partitions::Partitions;
use super::volume::{self, Instances, VolumeOutcome};
use crate::configuration::{Configuration, Role};
use crate::fencing::coverage::has_device_for;
use crate::grants::quorum::VoterSet;
use crate::scheduler::effective::{self, OUT_OF_SYNC_SCORE};
use crate::scheduler::schedule;
use crate::state::ClusterState;
use crate::status::plan::{Assignment, Plan, Task};
use crate::status::{JoinState, Status, Timestamp};

/// The scheduler's inputs, which all predictions for one state share.
pub(super) struct Predictor<'a> {
    state: &'a ClusterState,
    voting: &'a VoterSet,
    now: Timestamp,
    status: Status,
    pub(super) configuration: Configuration,
    /// The resource of each volume service that grants control.
    pub(super) volumes: BTreeMap<String, String>,
}

/// The state in which the cluster would settle.
pub(super) struct Prediction {
    pub(super) partitions: Partitions,
    /// The plan, without the actions that wait for an impossible fencing.
    pub(super) plan: Plan,
    /// The nodes that must be fenced and have no device.
    pub(super) unfenceable: Vec<String>,
    /// The outcome for each volume, by resource.
    pub(super) volumes: BTreeMap<String, VolumeOutcome>,
}

impl Prediction {
    /// The services that would run in the partition that continues.
    pub(super) fn running(&self) -> BTreeSet<&str> {
        let placed =
            self.plan.placements.iter().filter(|it| it.after.nodes.iter().any(|node| self.partitions.is_quorate(node)));
        placed.map(|it| without_instance(&it.service)).collect()
    }

    pub(super) fn serves(&self, resource: &str) -> bool {
        self.volumes.get(resource).is_some_and(|outcome| outcome.is_served)
    }
}

impl<'a> Predictor<'a> {
    pub(super) fn new(state: &'a ClusterState, voting: &'a VoterSet, now: Timestamp) -> Self {
        let configuration = effective::configuration(state);
        let mut status = effective::status(state, true);
        effective::add_cluster_attributes(&mut status, &state.name, None);
        Self { state, voting, now, status, volumes: effective::granted_volumes(&configuration), configuration }
    }

    /// Runs the scheduler once.
    pub(super) fn predict(&self, failures: &SimulatedFailures) -> Prediction {
        let partitions = Partitions::new(self.state, self.voting, failures);
        let mut plan = schedule(&self.configuration, &self.status_in(&partitions), self.now);
        let targets = plan.actions.iter().filter(|it| it.task == Task::Fence).map(|it| it.node.clone());
        let unfenceable: Vec<String> =
            targets.filter(|node| !has_device_for(&self.configuration, node, &partitions.quorate)).collect();
        remove_waiting_actions(&mut plan, &unfenceable);
        let mut instances: BTreeMap<&str, Instances<'_>> = BTreeMap::new();
        for placement in &plan.placements {
            instances.entry(without_instance(&placement.service)).or_default().add(&placement.after, &partitions);
        }
        let mut volumes = BTreeMap::new();
        for (service, resource) in &self.volumes {
            let instances = instances.remove(service.as_str()).unwrap_or_default();
            volumes.insert(resource.clone(), volume::outcome(self.state, resource, &partitions, &instances));
        }
        Prediction { partitions, plan, unfenceable, volumes }
    }

    /// The status that the scheduler would get in the partition that continues.
    fn status_in(&self, partitions: &Partitions) -> Status {
        let mut status = Status { has_quorum: !partitions.quorate.is_empty(), ..self.status.clone() };
        for (name, node) in &mut status.nodes {
            if !partitions.is_quorate(name) {
                (node.is_member, node.has_manager, node.join) = (false, false, JoinState::Down);
            }
            if !partitions.failures.bad_disks.contains(name) {
                continue;
            }
            for (service, resource) in effective::volumes(&self.configuration) {
                node.attributes.insert(format!("master-{service}"), OUT_OF_SYNC_SCORE.to_owned());
                if self.state.grants.copies(&resource).is_some_and(|copies| copies.set.has_copy(name)) {
                    node.attributes.insert(effective::diskless_attribute(&resource), "true".into());
                }
            }
        }
        // The scores of a multi-copy volume depend on which other copies remain.
        for (service, resource) in &self.volumes {
            effective::copies::set_scores(self.state, &mut status, service, resource);
        }
        status
    }
}

fn without_instance(service: &str) -> &str {
    service.split(':').next().unwrap_or(service)
}

/// Removes the fencing of `nodes` and every action that is ordered after it, and undoes their starts and promotions.
fn remove_waiting_actions(plan: &mut Plan, nodes: &[String]) {
    if nodes.is_empty() {
        return;
    }
    let mut waits: Vec<bool> =
        plan.actions.iter().map(|it| it.task == Task::Fence && nodes.contains(&it.node)).collect();
    // One pass is enough: the actions are in execution order, and the edges are sorted.
    for &(first, then) in &plan.order {
        waits[then] = waits[then] || waits[first];
    }
    let waiting: BTreeSet<_> = plan.actions.iter().zip(waits).filter(|it| it.1).map(|it| it.0.clone()).collect();
    for action in waiting.iter().filter(|action| matches!(action.task, Task::Start | Task::Promote)) {
        for placement in &mut plan.placements {
            if placement.service == action.service && placement.after.nodes.contains(&action.node) {
                match action.task {
                    Task::Start => placement.after = Assignment { nodes: Vec::new(), role: Role::Stopped },
                    _ => placement.after.role = Role::Unpromoted,
                }
            }
        }
    }
    plan.retain(|action| !waiting.contains(action));
}
