//! Schedules the fencing of unclean nodes, which may still run services but cannot be controlled.
//!
//! Services on such a node count as stopped once it is fenced. A service that could run twice does not start before
//! that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Round;
use super::machine::NodeIndex;
use super::part::PartIndex;
use super::steps::{Force, StepIndex};
use crate::configuration::{NoQuorum, Requirement, Role};
use crate::plan::Task;
use crate::score::Score;

impl Round<'_> {
    /// Marks the nodes to fence. Without quorum only nodes in this partition can be fenced, because the others may have
    /// quorum.
    pub(super) fn choose_fenced(&mut self) {
        if !self.configuration.options.fences {
            return;
        }
        if self.without_quorum() == NoQuorum::Suicide {
            self.machines.iter_mut().filter(|machine| machine.is_online).for_each(|machine| machine.is_unclean = true);
        }
        // Fencing is unnecessary if no service is managed.
        let has_reason = self.parts.iter().any(|part| part.is_managed);
        let has_say = self.without_quorum() == NoQuorum::Ignore;
        for machine in &mut self.machines {
            machine.is_fenced = machine.is_unclean && has_reason && (has_say || machine.is_online);
        }
    }

    /// Adds a fence step for each node marked for fencing.
    pub(super) fn draft_fencing(&mut self) {
        for node in self.fenced() {
            self.steps.add_for_node(Task::Fence, node);
        }
    }

    /// The `priority-fencing-delay` by target node. In an even split, fencing the node with the highest-priority
    /// services is delayed so that it wins.
    pub(super) fn fencing_delays(&self) -> BTreeMap<String, Duration> {
        let delay = self.configuration.options.priority_fencing_delay;
        let online = self.machines.iter().filter(|machine| machine.is_online).count();
        if delay.is_zero() || online > self.machines.len() / 2 {
            return BTreeMap::new();
        }
        let priorities: Vec<Score> = self.nodes().map(|node| self.importance_of(node)).collect();
        let (top, least) = (priorities.iter().max(), priorities.iter().min());
        let is_delayed = |node: &NodeIndex| !self[*node].is_online && Some(&priorities[node.0]) == top && top != least;
        self.fenced().into_iter().filter(is_delayed).map(|node| (self[node].name.clone(), delay)).collect()
    }

    /// The summed priorities of the healthy services on a node, with a small bonus for each promoted one.
    fn importance_of(&self, node: NodeIndex) -> Score {
        let here = self.primitives().into_iter().filter(|part| self[*part].running_on.contains(&node));
        let counts = here.filter(|part| self[*part].priority != Score::ZERO && !self[*part].is_failed);
        counts.fold(Score::ZERO, |sum, part| {
            let bonus = if self[part].role == Role::Promoted { Score::LEAST } else { Score::ZERO };
            sum + self[part].priority + bonus
        })
    }

    fn fenced(&self) -> Vec<NodeIndex> {
        self.nodes().filter(|node| self[*node].is_fenced).collect()
    }

    /// Orders stops and starts after fencing, which implies the stops on the fenced node.
    pub(super) fn bind_fencing(&mut self) {
        let fences = self.steps.with(&[Task::Fence]);
        let ends = self.steps.with(&[Task::Stop, Task::Demote]);
        let begins = self.steps.with(&[Task::Start, Task::Promote]);
        for pair in fences.windows(2).filter(|_| !self.configuration.options.fences_at_once) {
            self.steps.bind(pair[0], pair[1], Force::LOOSE);
        }
        for fence in fences {
            let target = self.steps.all[fence.0].node;
            // Instances of a clone stop together, so those on other nodes also wait.
            let is_there = |step: &StepIndex| self.steps.all[step.0].node == target;
            let root = |step: &StepIndex| self.steps.all[step.0].part.map(|part| self.root(part));
            let roots: BTreeSet<Option<PartIndex>> = ends.iter().filter(|end| is_there(end)).map(root).collect();
            let reached: Vec<StepIndex> = ends.iter().filter(|end| roots.contains(&root(end))).copied().collect();
            for end in &reached {
                if self.steps.all[end.0].part.is_some_and(|part| !self[part].is_device()) {
                    self.steps.bind(fence, *end, Force::LOOSE);
                }
            }
            for begin in &begins {
                let Some(part) = self.steps.all[begin.0].part else { continue };
                let is_known = target.is_some_and(|target| self[part].known_on.contains(&target));
                match self.requirement(part) {
                    Requirement::Fencing => self.steps.bind(fence, *begin, Force::WAITS),
                    // The service may be running on the target, so avoid starting a second copy.
                    Requirement::Quorum if !is_known => self.steps.bind(fence, *begin, Force::LOOSE),
                    Requirement::Quorum | Requirement::Nothing => {}
                }
            }
        }
    }
}
