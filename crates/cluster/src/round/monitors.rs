//! Schedules probes where a service's state is unknown, and recurring monitors where it runs.

use std::time::Duration;

use super::Round;
use super::machine::NodeIndex;
use super::part::{Kind, PartIndex};
use super::steps::Force;
use crate::configuration::{Discovery, Operation, Role};
use crate::plan::Task;

impl Round<'_> {
    /// Adds a probe for each service whose state is unknown, on every clean online node.
    pub(super) fn draft_probes(&mut self) {
        if !self.configuration.options.probes {
            return;
        }
        let nodes: Vec<NodeIndex> =
            self.nodes().filter(|node| self[*node].is_online && !self[*node].is_unclean).collect();
        for node in nodes {
            for root in
                self.all().filter(|part| self[*part].parent.is_none() && !self[*part].is_surplus).collect::<Vec<_>>()
            {
                self.probe(root, node);
            }
        }
    }

    fn probe(&mut self, part: PartIndex, node: NodeIndex) {
        let mut children = self[part].children.clone();
        match self[part].kind {
            Kind::Primitive => {
                if !self.is_known(part, node) && self.is_looked_for(part, node) {
                    self.steps.add(part, Task::Probe, Some(node), true);
                }
            }

            // An anonymous clone needs one probe per node. Prefer the instance assigned to that node.
            Kind::Clone if !self[part].is_unique() => {
                children.sort();
                let placed = children.iter().find(|child| self.instance_node(**child) == Some(node));
                if let Some(instance) = placed.or(children.first()).copied() {
                    self.probe(instance, node);
                }
            }
            Kind::Group | Kind::Clone => children.into_iter().for_each(|child| self.probe(child, node)),
        }
    }

    /// Whether a stopped service cannot start yet, because a node that is still joining may be running it.
    pub(super) fn awaits_probe(&self, part: PartIndex) -> bool {
        let options = &self.configuration.options;
        let is_unprobed =
            |node: NodeIndex| self[node].is_pending && !self.is_known(part, node) && self.is_looked_for(part, node);
        options.probes && options.fences && self[part].running_on.is_empty() && self.nodes().any(is_unprobed)
    }

    fn is_looked_for(&self, part: PartIndex, node: NodeIndex) -> bool {
        let said = self[part].discovery.get(&node).copied().unwrap_or_default();
        if self.is_exclusive(part) { said == Discovery::Exclusive } else { said == Discovery::Always }
    }

    /// Whether the state of the service, or of any instance with its name, is known on `node`.
    fn is_known(&self, part: PartIndex, node: NodeIndex) -> bool {
        self.alike(self[part].name()).iter().any(|other| self[*other].known_on.contains(&node))
    }

    /// Adds the recurring monitors that a primitive needs in its next role, and cancels its other monitors.
    pub(super) fn draft_monitors(&mut self, part: PartIndex, next: Role) {
        self.end_dropped_monitors(part);
        if self[part].is_blocked {
            return;
        }
        self.draft_absence(part);
        let node = self[part].node();
        let watched = self[part].watched.clone();
        let mut due: Vec<Duration> = Vec::new();
        if let Some(node) =
            node.filter(|node| !self.is_maintained(part, *node) && !self[*node].is_unclean && next > Role::Stopped)
        {
            due = self.monitors_of(part, next);
            let start = self.steps.add(part, Task::Start, Some(node), false);
            for interval in &due {
                let is_new = !watched.contains(&(node, *interval));
                let monitor = self.steps.add(part, Task::Monitor(*interval), Some(node), is_new);
                if !self[part].is_managed {
                    // Do not monitor an unmanaged service where it could not be started.
                    self.steps.all[monitor.0].is_possible &= self.steps.all[start.0].is_possible;
                    continue;
                }
                self.steps.bind(start, monitor, Force::NEEDS);
                for reload in self.steps.of(part, Task::Reload) {
                    self.steps.bind(reload, monitor, Force::NEEDS);
                }
                let turn = if next == Role::Promoted { Task::Promote } else { Task::Demote };
                for step in self.steps.of(part, turn) {
                    self.steps.bind(step, monitor, Force::WAITS);
                }
            }
        }
        // A stop cancels the monitors implicitly.
        let restarts = self.steps.of(part, Task::Start).iter().any(|start| self.steps.all[start.0].is_wanted);
        // Leave an orphan alone if it may not be stopped.
        let is_left_alone = self[part].is_surplus && !self[part].is_managed;
        for (node, interval) in watched.into_iter().filter(|_| !restarts && !is_left_alone) {
            let is_known = self.repeats(part, interval) && !self.is_maintained(part, node);
            let stays = self[part].node() == Some(node)
                && self[part].running_on.contains(&node)
                && !self[node].is_unclean
                && self[node].is_online
                && next > Role::Stopped;
            if is_known && stays && !due.contains(&interval) {
                let cancel = self.steps.add(part, Task::Cancel(interval), Some(node), true);
                for task in [Task::Start, Task::Promote, Task::Demote] {
                    for step in self.steps.of(part, task) {
                        self.steps.bind(cancel, step, Force::LOOSE);
                    }
                }
            }
        }
    }

    /// Adds monitors with `role=Stopped` on the nodes where the service should not run. Anonymous clones have none.
    fn draft_absence(&mut self, part: PartIndex) {
        if self[part].is_maintained || self.culprit(part) != part {
            return;
        }
        let watches =
            |said: &&Operation| said.is_enabled && said.role == Some(Role::Stopped) && !said.interval.is_zero();
        let intervals: Vec<Duration> =
            self[part].operations().iter().filter(watches).map(|said| said.interval).collect();
        for interval in intervals {
            for node in self.nodes() {
                self.watch_absence(part, node, interval);
            }
        }
    }

    fn watch_absence(&mut self, part: PartIndex, node: NodeIndex, interval: Duration) {
        let is_watched = self[part].watched.contains(&(node, interval));
        if self[part].node() == Some(node) {
            let cancel = self.steps.add(part, Task::Cancel(interval), Some(node), is_watched);
            for start in self.steps.of(part, Task::Start) {
                self.steps.bind(cancel, start, Force::LOOSE);
            }
        } else if self[node].is_online && !self[node].is_unclean {
            let monitor = self.steps.add(part, Task::Monitor(interval), Some(node), !is_watched);
            for (task, force) in [(Task::Probe, Force::LOOSE), (Task::Stop, Force::NEEDS)] {
                if self.steps.has(part, task, node) {
                    let first = self.steps.add(part, task, Some(node), false);
                    self.steps.bind(first, monitor, force);
                }
            }
        }
    }

    /// Whether the service or the node is in maintenance mode, in which even monitors do not run.
    pub(super) fn is_maintained(&self, part: PartIndex, node: NodeIndex) -> bool {
        self[part].is_maintained || self[node].is_maintained
    }

    /// Cancels monitors that were removed, disabled or suspended by maintenance mode, even on a node that the service
    /// is leaving.
    fn end_dropped_monitors(&mut self, part: PartIndex) {
        // A service without a node gets no further monitor steps.
        if self[part].is_surplus || self[part].node().is_none() {
            return;
        }
        for (node, interval) in self[part].watched.clone() {
            let is_there = self[part].running_on.contains(&node) && self[node].is_compared();
            if is_there && (self.is_maintained(part, node) || !self.repeats(part, interval)) {
                let cancel = self.steps.add(part, Task::Cancel(interval), Some(node), true);
                for stop in self.steps.of(part, Task::Stop) {
                    self.steps.bind(stop, cancel, Force::LOOSE);
                }
            }
        }
    }

    /// Whether an enabled monitor with this interval is configured, for any role.
    pub(super) fn repeats(&self, part: PartIndex, interval: Duration) -> bool {
        self[part]
            .operations()
            .iter()
            .any(|operation| operation.is_enabled && operation.name == "monitor" && operation.interval == interval)
    }

    /// The intervals of the recurring operations for the role `next`. One without a role applies to all roles except
    /// Promoted.
    fn monitors_of(&self, part: PartIndex, next: Role) -> Vec<Duration> {
        let operations = self[part].operations().iter().filter(|operation| operation.is_enabled);
        let repeated = operations.filter(|operation| operation.interval > Duration::ZERO);
        let fits = |role: Option<Role>| role.map_or(next != Role::Promoted, |role| role == next);
        repeated.filter(|operation| fits(operation.role)).map(|operation| operation.interval).collect()
    }
}
