//! Schedules the graceful shutdown of nodes, and the cleanup of services that were removed from the configuration.

use super::Round;
use super::machine::NodeIndex;
use super::part::PartIndex;
use super::steps::Force;
use crate::plan::Task;
use crate::score::Score;

impl Round<'_> {
    /// Adds the cleanup and shutdown steps, with their ordering.
    pub(super) fn draft_leaving(&mut self) {
        for part in self.all().filter(|part| self[*part].is_leftover()).collect::<Vec<_>>() {
            for node in self.nodes() {
                if self.failures(part, node) > Score::ZERO {
                    self.forgive(part, node);
                }
                if self[node].is_compared() {
                    self.forget(part, node);
                }
            }
        }
        for forgive in self.steps.with(&[Task::Forgive]) {
            let step = &self.steps.all[forgive.0];
            let (Some(part), Some(node)) = (step.part, step.node) else { continue };
            self.steps.all[forgive.0].is_possible =
                self[part].is_managed && self.machines[node.0].is_online && !self.machines[node.0].is_unclean;
            for stop in self.steps.of(part, Task::Stop) {
                self.steps.bind(forgive, stop, Force::LOOSE);
            }
        }
        for node in self.nodes() {
            if self[node].is_leaving && self[node].is_online && !self[node].is_fenced {
                self.shut_down(node);
            }
        }
    }

    fn forget(&mut self, part: PartIndex, node: NodeIndex) {
        if !self[part].is_managed || self[part].is_failed || !self[part].known_on.contains(&node) {
            return;
        }
        let forget = self.steps.add(part, Task::Forget, Some(node), true);
        for stop in self.steps.of(part, Task::Stop) {
            self.steps.bind(stop, forget, Force::LOOSE);
        }
    }

    /// Adds a step that clears the fail count. It runs before the service's stop, so that a failed stop still counts.
    pub(super) fn forgive(&mut self, part: PartIndex, node: NodeIndex) {
        self.steps.add(part, Task::Forgive, Some(node), true);
    }

    /// Adds a node's shutdown step, which waits for the stops of all managed services on that node.
    fn shut_down(&mut self, node: NodeIndex) {
        let end = self.steps.add_for_node(Task::Shutdown, node);
        for stop in self.steps.with(&[Task::Stop]) {
            let step = &self.steps.all[stop.0];
            let is_managed = step.part.is_some_and(|part| {
                self[part].is_managed || (self[part].is_blocked && !self.is_maintained(part, node))
            });
            if step.node == Some(node) && is_managed {
                self.steps.bind(stop, end, Force::WAITS);
            }
        }
    }

    /// Drops the reload of any service that will be stopped or demoted.
    pub(super) fn settle_leaving(&mut self) {
        for reload in self.steps.with(&[Task::Reload]) {
            let Some(part) = self.steps.all[reload.0].part else { continue };
            let ends = [Task::Stop, Task::Demote].map(|task| self.steps.of(part, task));
            if ends.iter().flatten().any(|end| self.steps.is_done(*end)) {
                self.steps.all[reload.0].is_possible = false;
            }
        }
    }
}
