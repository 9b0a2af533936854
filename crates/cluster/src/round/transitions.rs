//! Creates the steps that take each primitive from its current state to its assigned node and role.
//!
//! A service that stays in place still gets a stop and a start, not yet wanted. If a service that it needs restarts,
//! the ordering edges make them wanted.

use super::Round;
use super::machine::NodeIndex;
use super::part::{Change, PartIndex};
use crate::configuration::{MultipleActive, NoQuorum, Requirement, Role};
use crate::plan::Task;

/// The transition that a primitive has to make.
struct Course {
    /// The nodes on which the service is active.
    here: Vec<NodeIndex>,
    /// The assigned node.
    node: Option<NodeIndex>,
    /// The next role.
    next: Role,
    /// The service must be stopped and started.
    restarts: bool,
    /// The service recovers by a demotion, and may then be promoted again.
    is_cured: bool,
    /// The service is healthy on its assigned node, and is stopped only on the others (`stop_unexpected`).
    keeps_one: bool,
    /// The source and target nodes, if the service moves.
    journey: Option<(NodeIndex, NodeIndex)>,
}

impl Round<'_> {
    /// Creates all steps of a primitive.
    pub(super) fn draft(&mut self, part: PartIndex) {
        let next = self.role_to_be(part);
        self[part].next_role = Some(next);
        let course = self.course(part, next);
        self.draft_down(part, &course);
        self.draft_up(part, &course);
        if let Some((source, target)) = course.journey {
            self.draft_migration(part, source, target);
        }
        self.draft_monitors(part, next);
    }

    fn role_to_be(&self, part: PartIndex) -> Role {
        let next = match self[part].next_role {
            _ if self[part].node().is_none() => Role::Stopped,
            Some(next) => next,
            None if self.can_be_promoted(part) => Role::Unpromoted,
            None => Role::Started,
        };
        let is_capped = self.without_quorum() == NoQuorum::Demote && self.requirement(part) > Requirement::Nothing;
        if is_capped { next.min(Role::Unpromoted) } else { next }
    }

    fn course(&self, part: PartIndex, next: Role) -> Course {
        let node = self[part].node();
        let mut here = self[part].places();
        // A service that does not require fencing ignores a copy on a lost node.
        if self.requirement(part) < Requirement::Fencing && here.iter().any(|node| !self[*node].is_unclean) {
            here.retain(|node| !self[*node].is_unclean);
        }
        let source = here.iter().copied().find(|source| Some(*source) != node);
        // Treat a partial migration to the assigned node as if the service were still only on the source.
        let half_way = self[part].half_way.filter(|target| {
            let can_go_on = source.is_some_and(|source| self.can_migrate(part, source, *target));
            Some(*target) == node && here.len() == 2 && can_go_on
        });
        here.retain(|other| Some(*other) != half_way);
        let now = &self[part];
        let is_cured = now.is_failed && now.is_demoted_for_failure;
        let keeps_one = now.meta.multiple_active == Some(MultipleActive::StopUnexpected)
            && !now.is_failed
            && here.len() > 1
            && node.is_some_and(|node| here.contains(&node));
        let moves = next > Role::Stopped && here.first().is_some_and(|current| Some(*current) != node);
        let has_to = moves || here.len() > 1;
        let restarts = ((has_to || now.change == Some(Change::Restart)) && !keeps_one) || (now.is_failed && !is_cured);
        let journey = source.zip(node).filter(|_| moves && here.len() == 1 && self[part].dangling.is_empty());
        Course { here, node, next, restarts, is_cured, keeps_one, journey }
    }

    fn draft_down(&mut self, part: PartIndex, course: &Course) {
        let Course { here, node, next, restarts, is_cured, keeps_one, .. } = course;
        let now = &self[part];
        let (role, dangling) = (now.role, now.dangling.clone());
        let reloads = now.change == Some(Change::Reload) && now.is_managed && !now.is_failed;
        for current in here {
            if reloads {
                self.step(part, Task::Reload, *current, true);
            }
            if role == Role::Promoted {
                self.step(part, Task::Demote, *current, *restarts || *is_cured || *next < Role::Promoted);
            }
            let is_surplus = *keeps_one && Some(*current) != *node;
            self.step(part, Task::Stop, *current, *restarts || is_surplus || *next == Role::Stopped);
            if *keeps_one && !is_surplus {
                let stop = self.steps.add(part, Task::Stop, Some(*current), false);
                self.steps.all[stop.0].is_fixed = true;
            }
        }
        for current in dangling {
            self.step(part, Task::Stop, current, true);
        }
    }

    fn draft_up(&mut self, part: PartIndex, course: &Course) {
        let Course { next, restarts, is_cured, .. } = course;
        let role = self[part].role;
        let Some(node) = course.node.filter(|_| !self[part].is_blocked) else { return };
        if *next > Role::Stopped {
            // When the role drops, the start is wanted only through its stop, and does not affect other services.
            self.step(part, Task::Start, node, (*restarts && role <= *next) || role == Role::Stopped);
        }
        if course.keeps_one {
            // Dependents see a start, but the service keeps running.
            let start = self.steps.add(part, Task::Start, Some(node), true);
            self.steps.all[start.0].is_pretended = true;
        }
        if *next == Role::Promoted {
            self.step(part, Task::Promote, node, *restarts || *is_cured || role < Role::Promoted);
        }
    }

    /// The effective `requires` setting: the precondition for starting a service.
    pub(super) fn requirement(&self, part: PartIndex) -> Requirement {
        let options = &self.configuration.options;
        match self[part].meta.requires {
            Some(Requirement::Nothing) => Requirement::Nothing,
            _ if self[part].is_device() => Requirement::Quorum,
            Some(requirement) => requirement,
            None if options.fences => Requirement::Fencing,
            None if options.no_quorum == NoQuorum::Ignore => Requirement::Nothing,
            None => Requirement::Quorum,
        }
    }

    /// Adds a step. Whether it is wanted and possible also depends on quorum, and on the service being managed.
    fn step(&mut self, part: PartIndex, task: Task, node: NodeIndex, is_wanted: bool) {
        let (is_managed, is_blocked) = (self[part].is_managed, self[part].is_blocked);
        let index = self.steps.add(part, task, Some(node), is_wanted && is_managed);
        let is_growing = self[part].role == Role::Stopped || self[part].next_role > Some(self[part].role);
        let is_allowed = match task {
            Task::Start | Task::Promote => match self.without_quorum_for(part) {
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
        step.is_pretended = is_done_by_fencing;
        step.is_stuck = task == Task::Stop && is_blocked;
        step.is_fixed = !is_managed;
        step.is_possible &= is_allowed && (self.machines[node.0].is_online || is_done_by_fencing);
    }
}
