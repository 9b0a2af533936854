//! Turns the final steps into a plan: the actions, their order, and the resulting state of each service.

use std::collections::{BTreeMap, BTreeSet};

use super::Scheduler;
use super::action_graph::StepIndex;
use super::node_info::{NodeIndex, NodeInfo};
use super::part::PartIndex;
use crate::configuration::{NoQuorum, Role};
use crate::status::NodeState;
use crate::status::plan::{Action, Assignment, Placement, Plan, Reason, Task};

impl Scheduler<'_> {
    /// Builds the plan from the final steps.
    pub(super) fn into_plan(mut self) -> Plan {
        let before = self.predecessors();
        let done = topological_sort(&before);
        let places: BTreeMap<StepIndex, usize> = done.iter().enumerate().map(|(place, step)| (*step, place)).collect();
        let mut order = Vec::new();
        for (then, firsts) in &before {
            order.extend(firsts.iter().map(|first| (places[first], places[then])));
        }
        order.sort_unstable();
        let actions = done.iter().map(|step| self.action(*step)).collect();
        self.record_block_reasons();
        let nodes = self.nodes.iter().map(describe_node).collect();
        let fencing_delays = self.fencing_delays();
        let next_change = self.next_change();
        Plan { nodes, placements: self.service_results(&done), actions, order, fencing_delays, next_change }
    }

    /// For each action in the plan, the actions that must finish before it begins.
    fn predecessors(&self) -> BTreeMap<StepIndex, BTreeSet<StepIndex>> {
        let mut direct: BTreeMap<StepIndex, Vec<StepIndex>> = BTreeMap::new();
        for edge in &self.steps.edges {
            direct.entry(edge.then).or_default().push(edge.first);
        }
        let all = (0..self.steps.all.len()).map(StepIndex);
        let done = all.filter(|step| self.is_action(*step) && self.steps.is_planned(*step));
        done.map(|step| {
            let mut found = BTreeSet::new();
            let mut passed = BTreeSet::new();
            let mut left = direct.get(&step).cloned().unwrap_or_default();
            while let Some(first) = left.pop() {
                match &self.steps.all[first.0].milestone {
                    Some(milestone) => left.extend(&milestone.steps),
                    // A pseudo-action is not executed, but it passes its ordering on.
                    None if self.steps.all[first.0].is_pseudo && self.steps.is_planned(first) => {
                        let earlier = direct.get(&first).filter(|_| passed.insert(first));
                        left.extend(earlier.into_iter().flatten());
                    }
                    None if self.steps.is_planned(first) && first != step => {
                        found.insert(first);
                    }
                    None => {}
                }
            }
            (step, found)
        })
        .collect()
    }

    /// Whether a step needs execution: it is neither a milestone nor a pseudo-action.
    fn is_action(&self, StepIndex(index): StepIndex) -> bool {
        let step = &self.steps.all[index];
        step.milestone.is_none() && !step.is_pseudo
    }

    fn action(&self, StepIndex(index): StepIndex) -> Action {
        let step = &self.steps.all[index];
        let node = step.node.map(|node| self[node].name.clone()).unwrap_or_default();
        let service = match step.part {
            Some(part) => self[part].name(),
            None if step.task == Task::Fence => &self.configuration.options.fencing_action,
            None => "",
        };
        Action { service: service.into(), task: step.task, node }
    }

    /// Records why each primitive that cannot start is blocked.
    fn record_block_reasons(&mut self) {
        for part in self.primitives() {
            let starts = self.steps.of_task(part, Task::Start);
            let blocked = starts.iter().map(|start| &self.steps.all[start.0]).find(|step| !step.is_possible);
            let blocked_by = blocked.map(|step| step.blocked_by);
            let reason = match blocked_by {
                Some(Some(first)) => Reason::Waits(self[first].name().into()),
                Some(None) if self.no_quorum_policy() != NoQuorum::Ignore => Reason::NoQuorum,
                _ if !self[part].is_managed && !self.is_pinned(part) => Reason::Unmanaged,
                _ => continue,
            };
            self[part].stop_reason.get_or_insert(reason);
        }
    }

    /// The state of each primitive before and after the plan. A clone's stopped instances are listed once, and only if
    /// no instance is active.
    fn service_results(&self, done: &[StepIndex]) -> Vec<Placement> {
        let mut steps: BTreeMap<PartIndex, Vec<StepIndex>> = BTreeMap::new();
        for step in done {
            if let Some(part) = self.steps.all[step.0].part {
                steps.entry(part).or_default().push(*step);
            }
        }
        let is_idle = |result: &Placement| result.before.nodes.is_empty() && result.after.nodes.is_empty();
        let mut service_results = Vec::new();
        for part in self.primitives() {
            let now = &self[part];
            let before = (now.active_nodes(), now.role);
            let after = self.state_after(part, steps.get(&part).map_or(&[], Vec::as_slice));
            service_results.push(Placement {
                service: now.name().into(),
                before: self.place(&before.0, before.1),
                reason: now.stop_reason.clone().filter(|reason| after.0.is_empty() || *reason == Reason::Blocked),
                after: self.place(&after.0, after.1),
            });
        }
        let busy: BTreeSet<String> =
            service_results.iter().filter(|result| !is_idle(result)).map(|result| result.service.clone()).collect();
        let mut reported = BTreeSet::new();
        service_results.retain(|result| {
            !is_idle(result) || (!busy.contains(&result.service) && reported.insert(result.service.clone()))
        });
        service_results
    }

    /// The nodes and role of a service after the steps in `done`.
    fn state_after(&self, part: PartIndex, done: &[StepIndex]) -> (Vec<NodeIndex>, Role) {
        let mut nodes = self[part].active_nodes();
        let mut role = self[part].role;
        nodes.retain(|node| !self[*node].is_fenced);
        let can_be_promoted = self.can_be_promoted(part);
        for StepIndex(index) in done {
            let step = &self.steps.all[*index];
            let Some(node) = step.node else { continue };
            match step.task {
                Task::Stop => nodes.retain(|other| *other != node),
                Task::Start => {
                    nodes.push(node);
                    role = if can_be_promoted { Role::Unpromoted } else { Role::Started };
                }
                Task::MigrateFrom if !nodes.contains(&node) => nodes.push(node),
                Task::Promote => role = Role::Promoted,
                Task::Demote => role = Role::Unpromoted,
                _ => {}
            }
        }
        (nodes, role)
    }

    fn place(&self, nodes: &[NodeIndex], role: Role) -> Assignment {
        let role = if nodes.is_empty() { Role::Stopped } else { role };
        Assignment { nodes: nodes.iter().map(|node| self[*node].name.clone()).collect(), role }
    }
}

/// Sorts steps topologically, lowest index first among those that are ready. A cycle, which only contradictory
/// constraints can cause, is broken at the lowest remaining index.
fn topological_sort(before: &BTreeMap<StepIndex, BTreeSet<StepIndex>>) -> Vec<StepIndex> {
    let mut after: BTreeMap<StepIndex, Vec<StepIndex>> = BTreeMap::new();
    let mut waits: BTreeMap<StepIndex, usize> = BTreeMap::new();
    for (then, firsts) in before {
        waits.insert(*then, firsts.len());
        for first in firsts {
            after.entry(*first).or_default().push(*then);
        }
    }
    let mut ready: BTreeSet<StepIndex> =
        waits.iter().filter(|(_, count)| **count == 0).map(|(step, _)| *step).collect();
    let mut order = Vec::new();
    while let Some(next) = ready.pop_first().or_else(|| waits.keys().next().copied()) {
        waits.remove(&next);
        order.push(next);
        for then in after.get(&next).into_iter().flatten() {
            if let Some(count) = waits.get_mut(then) {
                *count -= 1;
                if *count == 0 {
                    ready.insert(*then);
                }
            }
        }
    }
    order
}

/// A node's name, and its state.
pub(super) fn describe_node(node_info: &NodeInfo) -> (String, NodeState) {
    let state = match node_info {
        NodeInfo { is_unclean: true, is_online: true, .. } => NodeState::UncleanOnline,
        NodeInfo { is_unclean: true, .. } => NodeState::UncleanOffline,
        NodeInfo { is_pending: true, .. } => NodeState::Pending,
        NodeInfo { is_online: false, .. } => NodeState::Offline,
        NodeInfo { is_shutting_down: true, .. } => NodeState::ShuttingDown,
        NodeInfo { is_in_maintenance: true, .. } => NodeState::Maintenance,
        NodeInfo { is_standby: true, .. } => NodeState::Standby,
        _ => NodeState::Online,
    };
    (node_info.name.clone(), state)
}
