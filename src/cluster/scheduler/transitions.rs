//! Creates the steps that take each primitive from its current state to its assigned node and role.
//!
//! A service that stays in place still gets a stop and a start, not yet wanted. If a service that it needs restarts,
//! the ordering edges make them wanted.

use super::Scheduler;
use super::node_info::NodeIndex;
use super::part::{ParameterChange, PartIndex};
use crate::configuration::{MultipleActive, NoQuorum, Requirement, Role};
use crate::status::plan::Task;

/// The transition that a primitive has to make.
struct ServiceTransition {
    /// The nodes on which the service is active.
    active_nodes: Vec<NodeIndex>,
    /// The node that the scheduler has assigned to the service.
    node: Option<NodeIndex>,
    /// The role that the service has after the plan.
    next_role: Role,
    /// The service must be stopped and started.
    restarts: bool,
    /// The service recovers by a demotion, and may then be promoted again.
    recovers_by_demotion: bool,
    /// The service is healthy on its assigned node, and is stopped only on the others (`stop_unexpected`).
    stops_unexpected: bool,
    /// The source and target nodes, if the service moves.
    relocation: Option<(NodeIndex, NodeIndex)>,
}

impl Scheduler<'_> {
    /// Creates all steps of a primitive.
    pub(super) fn schedule_primitive(&mut self, part: PartIndex) {
        let next = self.decide_next_role(part);
        self[part].next_role = Some(next);
        let transition = self.plan_transition(part, next);
        self.schedule_demote_and_stop(part, &transition);
        self.schedule_start_and_promote(part, &transition);
        if let Some((source, target)) = transition.relocation {
            self.schedule_migration(part, source, target);
        }
        self.schedule_monitors(part, next);
    }

    fn decide_next_role(&self, part: PartIndex) -> Role {
        let next = match self[part].next_role {
            _ if self[part].node().is_none() => Role::Stopped,
            Some(next) => next,
            None if self.can_be_promoted(part) => Role::Unpromoted,
            None => Role::Started,
        };
        let is_capped = self.no_quorum_policy() == NoQuorum::Demote && self.requirement(part) > Requirement::Nothing;
        if is_capped { next.min(Role::Unpromoted) } else { next }
    }

    fn plan_transition(&self, part: PartIndex, next: Role) -> ServiceTransition {
        let node = self[part].node();
        let mut active_nodes = self[part].active_nodes();
        // A service that does not require fencing ignores a copy on a lost node.
        if self.requirement(part) < Requirement::Fencing && active_nodes.iter().any(|node| !self[*node].is_unclean) {
            active_nodes.retain(|node| !self[*node].is_unclean);
        }
        let source = active_nodes.iter().copied().find(|source| Some(*source) != node);
        // Treat a partial migration to the assigned node as if the service were still only on the source.
        let partial_target = self[part].partial_migration_target.filter(|target| {
            let can_resume = source.is_some_and(|source| self.can_migrate(part, source, *target));
            Some(*target) == node && active_nodes.len() == 2 && can_resume
        });
        active_nodes.retain(|other| Some(*other) != partial_target);
        let now = &self[part];
        let recovers_by_demotion = now.is_failed && now.is_demoted_for_failure;
        let stops_unexpected = now.meta.multiple_active == Some(MultipleActive::StopUnexpected)
            && !now.is_failed
            && active_nodes.len() > 1
            && node.is_some_and(|node| active_nodes.contains(&node));
        let moves = next > Role::Stopped && active_nodes.first().is_some_and(|current| Some(*current) != node);
        let must_restart = moves || active_nodes.len() > 1;
        let restarts = ((must_restart || now.change == Some(ParameterChange::Restart)) && !stops_unexpected)
            || (now.is_failed && !recovers_by_demotion);
        let relocation =
            source.zip(node).filter(|_| moves && active_nodes.len() == 1 && self[part].dangling_migrations.is_empty());
        ServiceTransition {
            active_nodes,
            node,
            next_role: next,
            restarts,
            recovers_by_demotion,
            stops_unexpected,
            relocation,
        }
    }

    fn schedule_demote_and_stop(&mut self, part: PartIndex, transition: &ServiceTransition) {
        let ServiceTransition {
            active_nodes,
            node,
            next_role: next,
            restarts,
            recovers_by_demotion,
            stops_unexpected,
            ..
        } = transition;
        let now = &self[part];
        let role = now.role;
        let dangling = now.dangling_migrations.clone();
        let reloads = now.change == Some(ParameterChange::Reload) && now.is_managed && !now.is_failed;
        for current in active_nodes {
            if reloads {
                self.add_step(part, Task::Reload, *current, true);
            }
            if role == Role::Promoted {
                self.add_step(
                    part,
                    Task::Demote,
                    *current,
                    *restarts || *recovers_by_demotion || *next < Role::Promoted,
                );
            }
            let is_orphan = *stops_unexpected && Some(*current) != *node;
            self.add_step(part, Task::Stop, *current, *restarts || is_orphan || *next == Role::Stopped);
            if *stops_unexpected && !is_orphan {
                let stop = self.steps.add(part, Task::Stop, Some(*current), false);
                self.steps.all[stop.0].is_fixed = true;
            }
        }
        for current in dangling {
            self.add_step(part, Task::Stop, current, true);
        }
    }

    fn schedule_start_and_promote(&mut self, part: PartIndex, transition: &ServiceTransition) {
        let ServiceTransition { next_role: next, restarts, recovers_by_demotion, .. } = transition;
        let role = self[part].role;
        let Some(node) = transition.node.filter(|_| !self[part].is_blocked) else { return };
        if *next > Role::Stopped {
            // When the role drops, the start is wanted only through its stop, and does not affect other services.
            self.add_step(part, Task::Start, node, (*restarts && role <= *next) || role == Role::Stopped);
        }
        if transition.stops_unexpected {
            // Dependents see a start, but the service keeps running.
            let start = self.steps.add(part, Task::Start, Some(node), true);
            self.steps.all[start.0].is_pseudo = true;
        }
        if *next == Role::Promoted {
            self.add_step(part, Task::Promote, node, *restarts || *recovers_by_demotion || role < Role::Promoted);
        }
    }

    /// The effective `requires` setting: the precondition for starting a service.
    pub(super) fn requirement(&self, part: PartIndex) -> Requirement {
        let options = &self.configuration.options;
        match self[part].meta.requires {
            Some(Requirement::Nothing) => Requirement::Nothing,
            _ if self[part].is_fence_device() => Requirement::Quorum,
            Some(requirement) => requirement,
            None if options.fences => Requirement::Fencing,
            None if options.no_quorum == NoQuorum::Ignore => Requirement::Nothing,
            None => Requirement::Quorum,
        }
    }

    /// Adds a step. Whether it is wanted and possible also depends on quorum, and on the service being managed.
    fn add_step(&mut self, part: PartIndex, task: Task, node: NodeIndex, is_wanted: bool) {
        let is_managed = self[part].is_managed;
        let is_blocked = self[part].is_blocked && !self.corrections.skipped.contains(&part);
        let index = self.steps.add(part, task, Some(node), is_wanted && is_managed);
        let is_growing = self[part].role == Role::Stopped || self[part].next_role > Some(self[part].role);
        let is_allowed = match task {
            Task::Start | Task::Promote => match self.no_quorum_policy_for(part) {
                _ if self.requirement(part) == Requirement::Nothing => true,
                NoQuorum::Freeze => !is_growing,
                NoQuorum::Stop => false,
                NoQuorum::Ignore | NoQuorum::Demote | NoQuorum::Suicide => true,
            },
            _ => is_managed,
        };
        let is_allowed = is_allowed && !(task == Task::Start && self.awaits_probe(part));
        let is_done_by_fencing = self[node].is_fenced && matches!(task, Task::Stop | Task::Demote);
        let step = &mut self.steps.all[index.0];
        step.is_pseudo = is_done_by_fencing;
        step.is_blocked = task == Task::Stop && is_blocked;
        step.is_fixed = !is_managed;
        step.is_possible &= is_allowed && (self.nodes[node.0].is_online || is_done_by_fencing);
    }
}
