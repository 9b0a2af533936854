//! Builds the steps of a transition: the plan's actions, and the clone notifications around them.
//!
//! ```text
//! pre-demote ▶ demote ▶ post-demote ▶ pre-stop ▶ stop ▶ post-stop ▶ pre-start ▶ start ▶ post-start ▶ pre-promote ▶ promote ▶ …
//! ```
//!
//! The dependencies have no cycles. A plan lists its actions in a valid order, so a backward edge belongs to a cycle of
//! contradictory constraints and is omitted. Notification edges are added only where they create no cycle.

use std::collections::BTreeSet;
use std::fmt;

use super::super::errand::{Errand, Errands};
use super::stop_order::stop_order;
use crate::agent::notification::{Phase, verb};
use crate::plan::{Action, Plan, Task};
use crate::state::ClusterState;

/// Describes a step: a plan action, or a clone notification about one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doing {
    /// The action. For a notification, the task that it is about, with the service and node that receive it.
    pub action: Action,
    /// For a notification, whether it comes before or after the action; otherwise `None`.
    pub notice: Option<Phase>,
}

impl fmt::Display for Doing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Action { service, node, task } = &self.action;
        let what = verb(*task).unwrap_or_default();
        match self.notice {
            None => self.action.fmt(f),
            Some(Phase::Pre) => write!(f, "notify {service} on {node} before the {what}"),
            Some(Phase::Post) => write!(f, "notify {service} on {node} after the {what}"),
        }
    }
}

/// A step while the transition is being built.
#[derive(Clone, Debug)]
pub(super) struct Draft {
    pub(super) doing: Doing,
    pub(super) errand: Errand,
    /// Steps that must be over before it begins.
    pub(super) needs: BTreeSet<usize>,
}

/// The order of the actions on a clone's instances.
const PHASES: [Task; 4] = [Task::Demote, Task::Stop, Task::Start, Task::Promote];

/// Builds all steps of a plan, with their dependencies.
pub(super) fn draft(plan: &Plan, state: &ClusterState, errands: &Errands<'_>) -> Vec<Draft> {
    let mut steps: Vec<Draft> = Vec::new();
    for action in &plan.actions {
        let doing = Doing { action: action.clone(), notice: None };
        steps.push(Draft { doing, errand: errands.of_action(action), needs: BTreeSet::new() });
    }
    let is_fence = |index: usize| plan.actions[index].task == Task::Fence;
    for (first, then) in &plan.order {
        // A fencing step waits only for other fencing steps.
        let counts = is_fence(*first) || !is_fence(*then);
        if first < then && counts {
            steps[*then].needs.insert(*first);
        }
    }
    for fence in (0..steps.len()).filter(|index| is_fence(*index)) {
        let node = &plan.actions[fence].node;
        let done_by_it = steps.iter_mut().filter(|step| step.errand == Errand::ByFencing);
        done_by_it.filter(|step| step.doing.action.node == *node).for_each(|step| {
            step.needs.insert(fence);
        });
    }
    for (firsts, thens) in stop_order(plan, state) {
        tie(&mut steps, &firsts, &thens);
    }
    add_notices(plan, errands, &mut steps);
    steps
}

/// A service on a node.
type Instance = (String, String);

fn add_notices(plan: &Plan, errands: &Errands<'_>, steps: &mut Vec<Draft>) {
    for (clone, lists) in errands.talkative() {
        let mut active: BTreeSet<Instance> = lists.active().cloned().collect();
        active.retain(|(_, node)| !errands.is_fenced(node));
        let mut last: Vec<usize> = Vec::new();
        for task in PHASES {
            let is_meant = |action: &Action| action.task == task && lists.has(&action.service);
            let changes: Vec<usize> = (0..plan.actions.len()).filter(|index| is_meant(&plan.actions[*index])).collect();
            if changes.is_empty() {
                continue;
            }
            let mut tell = |listeners: &BTreeSet<Instance>, phase| {
                let first = steps.len();
                for (service, node) in listeners {
                    let action = Action { service: service.clone(), task, node: node.clone() };
                    let errand = errands.of_notice(clone, service, node, phase, task);
                    let doing = Doing { action, notice: Some(phase) };
                    steps.push(Draft { doing, errand, needs: BTreeSet::new() });
                }
                (first..steps.len()).collect::<Vec<usize>>()
            };
            let before = tell(&active, Phase::Pre);
            for Action { service, node, .. } in changes.iter().map(|index| &plan.actions[*index]) {
                let instance = (service.clone(), node.clone());
                match task {
                    Task::Stop => active.remove(&instance),
                    Task::Start => active.insert(instance),
                    _ => true,
                };
            }
            let after = tell(&active, Phase::Post);
            tie(steps, &last, &before);
            tie(steps, &before, &changes);
            tie(steps, &changes, &after);
            last = if after.is_empty() { changes } else { after };
        }
        // Recurring monitors start after the last notification.
        let is_monitor = |action: &Action| matches!(action.task, Task::Monitor(_)) && lists.has(&action.service);
        let monitors: Vec<usize> = (0..plan.actions.len()).filter(|index| is_monitor(&plan.actions[*index])).collect();
        tie(steps, &last, &monitors);
    }
}

/// Orders each of `firsts` before each of `thens`, except where that would create a cycle.
fn tie(steps: &mut [Draft], firsts: &[usize], thens: &[usize]) {
    for first in firsts {
        let needed = all_needs(steps, *first);
        for then in thens.iter().filter(|then| *then != first && !needed.contains(then)) {
            steps[*then].needs.insert(*first);
        }
    }
}

/// The direct and indirect prerequisites of a step.
fn all_needs(steps: &[Draft], step: usize) -> BTreeSet<usize> {
    let mut found = BTreeSet::new();
    let mut left = vec![step];
    while let Some(next) = left.pop() {
        left.extend(steps[next].needs.iter().filter(|need| found.insert(**need)));
    }
    found
}
