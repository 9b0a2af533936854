//! Schedules the fencing of unclean nodes, which may still run services but cannot be controlled.
//!
//! Services on such a node count as stopped once it is fenced. A service that could run twice does not start before
//! that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Scheduler;
use super::action_graph::{EdgeFlags, StepIndex};
use super::node_info::NodeIndex;
use super::part::PartIndex;
use crate::configuration::score::Score;
use crate::configuration::{NoQuorum, Requirement, Role};
use crate::status::plan::Task;

impl Scheduler<'_> {
    /// Marks the nodes to fence. Without quorum only nodes in this partition can be fenced, because the others may have
    /// quorum.
    pub(super) fn select_fence_targets(&mut self) {
        if !self.configuration.options.fences {
            return;
        }
        if self.no_quorum_policy() == NoQuorum::Suicide {
            self.nodes
                .iter_mut()
                .filter(|node_info| node_info.is_online)
                .for_each(|node_info| node_info.is_unclean = true);
        }
        // Fencing is unnecessary if no service is managed.
        let has_reason = self.parts.iter().any(|part| part.is_managed);
        let may_fence = self.no_quorum_policy() == NoQuorum::Ignore;
        for node_info in &mut self.nodes {
            node_info.is_fenced = node_info.is_unclean && has_reason && (may_fence || node_info.is_online);
        }
    }

    /// Adds a fence step for each node marked for fencing.
    pub(super) fn schedule_fencing(&mut self) {
        for node in self.fence_targets() {
            self.steps.add_for_node(Task::Fence, node);
        }
    }

    /// The `priority-fencing-delay` by target node. In an even split, fencing the node with the highest-priority
    /// services is delayed so that it wins.
    pub(super) fn fencing_delays(&self) -> BTreeMap<String, Duration> {
        let delay = self.configuration.options.priority_fencing_delay;
        let online = self.nodes.iter().filter(|node_info| node_info.is_online).count();
        if delay.is_zero() || online > self.nodes.len() / 2 {
            return BTreeMap::new();
        }
        let priorities: Vec<Score> = self.nodes().map(|node| self.node_priority(node)).collect();
        let highest = priorities.iter().max();
        let lowest = priorities.iter().min();
        let is_delayed =
            |node: &NodeIndex| !self[*node].is_online && Some(&priorities[node.0]) == highest && highest != lowest;
        self.fence_targets().into_iter().filter(is_delayed).map(|node| (self[node].name.clone(), delay)).collect()
    }

    /// The summed priorities of the healthy services on a node, with a small bonus for each promoted one.
    fn node_priority(&self, node: NodeIndex) -> Score {
        let here = self.primitives().into_iter().filter(|part| self[*part].running_on.contains(&node));
        let counts = here.filter(|part| self[*part].priority != Score::ZERO && !self[*part].is_failed);
        counts.fold(Score::ZERO, |sum, part| {
            let bonus = if self[part].role == Role::Promoted { Score::LEAST } else { Score::ZERO };
            sum + self[part].priority + bonus
        })
    }

    fn fence_targets(&self) -> Vec<NodeIndex> {
        self.nodes().filter(|node| self[*node].is_fenced).collect()
    }

    /// Orders stops and starts after fencing, which implies the stops on the fenced node.
    pub(super) fn order_fencing(&mut self) {
        let fences = self.steps.with_tasks(&[Task::Fence]);
        let ends = self.steps.with_tasks(&[Task::Stop, Task::Demote]);
        let begins = self.steps.with_tasks(&[Task::Start, Task::Promote]);
        for pair in fences.windows(2).filter(|_| !self.configuration.options.fences_at_once) {
            self.steps.add_edge(pair[0], pair[1], EdgeFlags::ORDER_ONLY);
        }
        for fence in fences {
            let target = self.steps.all[fence.0].node;
            // Instances of a clone stop together, so those on other nodes also wait.
            let is_on_target = |step: &StepIndex| self.steps.all[step.0].node == target;
            let root = |step: &StepIndex| self.steps.all[step.0].part.map(|part| self.root(part));
            let roots: BTreeSet<Option<PartIndex>> = ends.iter().filter(|end| is_on_target(end)).map(root).collect();
            let completion_steps: Vec<StepIndex> =
                ends.iter().filter(|end| roots.contains(&root(end))).copied().collect();
            for end in &completion_steps {
                if self.steps.all[end.0].part.is_some_and(|part| !self[part].is_fence_device()) {
                    self.steps.add_edge(fence, *end, EdgeFlags::ORDER_ONLY);
                }
            }
            for begin in &begins {
                let Some(part) = self.steps.all[begin.0].part else { continue };
                let is_known = target.is_some_and(|target| self[part].known_on.contains(&target));
                match self.requirement(part) {
                    Requirement::Fencing => self.steps.add_edge(fence, *begin, EdgeFlags::REQUIRES_FIRST),
                    // The service may be running on the target, so avoid starting a second copy.
                    Requirement::Quorum if !is_known => self.steps.add_edge(fence, *begin, EdgeFlags::ORDER_ONLY),
                    Requirement::Quorum | Requirement::Nothing => {}
                }
            }
        }
    }
}
