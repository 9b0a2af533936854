//! Schedules live migration.
//!
//! ```text
//! migrate_to on the old node ▶ migrate_from on the new one ▶ stop on the old one
//! ```
//!
//! Dependents of a migrating service keep running. Its stop and start are therefore marked *live*, and ordering edges
//! do not propagate them. If a service that it needs must stop, it cannot migrate, and gets an ordinary stop and start.

use std::collections::BTreeSet;

use super::Scheduler;
use super::action_graph::{ActionGraph, EdgeFlags, OrderingEdge, StepIndex};
use super::node_info::NodeIndex;
use super::part::PartIndex;
use crate::configuration::{PlacementStrategy, Role};
use crate::status::plan::Task;
use crate::status::{OperationRecord, code};

/// The four steps of a live migration.
#[derive(Clone, Copy, Debug)]
struct Migration {
    migrate_to: Option<StepIndex>,
    migrate_from: StepIndex,
    stop: StepIndex,
    start: StepIndex,
}

impl Scheduler<'_> {
    /// Adds the steps that live-migrate a service from `source` to `target`, if it can migrate.
    pub(super) fn schedule_migration(&mut self, part: PartIndex, source: NodeIndex, target: NodeIndex) {
        if !self.can_migrate(part, source, target) {
            return;
        }
        let is_partial = self[part].partial_migration_target == Some(target);
        if !is_partial {
            self.steps.add(part, Task::MigrateTo, Some(source), false);
        }
        self.steps.add(part, Task::MigrateFrom, Some(target), false);
        for (task, node) in [(Task::Stop, source), (Task::Start, target)] {
            let step = self.steps.add(part, task, Some(node), true);
            self.steps.all[step.0].is_migration = true;
        }
    }

    pub(super) fn can_migrate(&self, part: PartIndex, source: NodeIndex, target: NodeIndex) -> bool {
        let now = &self[part];
        let may = now.meta.migrates.unwrap_or(false) && now.is_managed && !now.is_failed && !now.cannot_migrate;
        may && !self[source].is_unclean && !self[target].is_unclean
    }

    /// Enables and orders the migrations that are still possible after propagation. `roots` is the order in which
    /// services were placed.
    pub(super) fn settle_migrations(&mut self, roots: &[PartIndex]) {
        let mut all: Vec<Migration> = Vec::new();
        for from in self.steps.with_tasks(&[Task::MigrateFrom]) {
            let Some(part) = self.steps.all[from.0].part else { continue };
            let one =
                |task| self.steps.of_task(part, task).into_iter().find(|step| self.steps.all[step.0].is_migration);
            let (Some(stop), Some(start)) = (one(Task::Stop), one(Task::Start)) else {
                // The migration may be half done, so stop the service everywhere.
                for stop in self.steps.of_task(part, Task::Stop) {
                    self.steps.all[stop.0].is_wanted = true;
                }
                continue;
            };
            if self.steps.is_planned(stop) && self.steps.is_planned(start) {
                all.push(Migration {
                    migrate_to: self.steps.of_task(part, Task::MigrateTo).first().copied(),
                    migrate_from: from,
                    stop,
                    start,
                });
            }
        }
        // An optional stop ordering must not wait for a migration, which may itself wait for that service's start.
        let stops: BTreeSet<StepIndex> = all.iter().map(|migration| migration.stop).collect();
        let ActionGraph { all: steps, edges, .. } = &mut self.steps;
        edges.retain(|edge| !(edge.flags.ignores_migration && stops.contains(&edge.first)));
        let is_relevant =
            |edge: &&OrderingEdge| matches!(steps[edge.then.0].task, Task::Stop | Task::Demote | Task::Start);
        let edges: Vec<OrderingEdge> = edges.iter().filter(is_relevant).copied().collect();
        for migration in &all {
            self.order_migration(migration, &all, &edges);
        }
        if self.configuration.options.balance != PlacementStrategy::Number {
            let root = |migration: &Migration| self.steps.all[migration.stop.0].part.map(|part| self.root(part));
            all.sort_by_cached_key(|migration| roots.iter().position(|part| Some(*part) == root(migration)));
            all.iter().for_each(|migration| self.order_after_departures(migration, &stops));
        }
        for Migration { migrate_to: to, migrate_from: from, start, .. } in all {
            for step in to.into_iter().chain([from]) {
                self.steps.all[step.0].is_wanted = true;
            }
            // The service is already running after `migrate_from`.
            self.steps.all[start.0].is_pseudo = true;
        }
    }

    /// Orders a migration after those that leave its target node. If two services swap nodes, only one can wait.
    fn order_after_departures(&mut self, migration: &Migration, stops: &BTreeSet<StepIndex>) {
        let begin = migration.migrate_to.unwrap_or(migration.migrate_from);
        let target = self.steps.all[migration.migrate_from.0].node;
        let leaving: BTreeSet<StepIndex> =
            stops.iter().copied().filter(|stop| self.steps.all[stop.0].node == target).collect();
        if leaving.is_empty() {
            return;
        }
        for stop in leaving.difference(&self.steps.successors(begin)) {
            self.steps.add_edge(*stop, begin, EdgeFlags::ORDER_ONLY);
        }
    }

    fn order_migration(&mut self, migration: &Migration, all: &[Migration], edges: &[OrderingEdge]) {
        let Migration { migrate_to: to, migrate_from: from, stop, start } = *migration;
        let begin = to.unwrap_or(from);
        let root =
            |scheduler: &Self, step: StepIndex| scheduler.steps.all[step.0].part.map(|part| scheduler.root(part));
        // A service that stops after the whole group cannot be started again before a member migrates.
        let later = edges.iter().filter(|edge| self.is_after_group(edge, stop) && self.steps.is_planned(edge.then));
        let waiting: BTreeSet<_> = later.map(|edge| root(self, edge.then)).collect();
        for edge in edges.iter().filter(|edge| edge.then == start || edge.then == stop) {
            for first in self.steps.leaf_steps(edge.first) {
                // A group counts as started only when its members have also left their old node.
                let arrival = all.iter().find(|other| other.start == edge.first).map(|other| other.migrate_from);
                let step = &self.steps.all[first.0];
                let counts = match step.task {
                    Task::Start | Task::Promote if waiting.contains(&root(self, first)) => false,
                    Task::Fence | Task::Probe | Task::Start | Task::Promote => edge.then == start,
                    Task::Stop if self.is_after_group(edge, first) && self.is_alone(stop) => true,
                    // A stop on the target node matters because it frees capacity.
                    Task::Stop | Task::Demote => {
                        !step.is_migration && (edge.then == stop || step.node == self.steps.all[start.0].node)
                    }
                    _ => false,
                };
                let is_own = step.part == self.steps.all[stop.0].part;
                if counts && (!is_own || step.task == Task::Probe) {
                    self.steps.add_edge(arrival.unwrap_or(first), begin, EdgeFlags::ORDER_ONLY);
                }
            }
        }
        if let Some(to) = to {
            self.steps.add_edge(to, from, EdgeFlags::ORDER_ONLY);
        }
        self.steps.add_edge(from, stop, EdgeFlags::ORDER_ONLY);
        self.steps.add_edge(from, start, EdgeFlags::ORDER_ONLY);
    }

    /// Whether `edge` orders a stop or demotion after a whole group that includes the step `member`.
    fn is_after_group(&self, edge: &OrderingEdge, member: StepIndex) -> bool {
        let is_whole = self.steps.all[edge.first.0].milestone.is_some();
        is_whole
            && self.steps.all[edge.then.0].task != Task::Start
            && self.steps.leaf_steps(edge.first).contains(&member)
    }

    fn is_alone(&self, step: StepIndex) -> bool {
        self.steps.all[step.0].part.is_some_and(|part| self[part].parent.is_none())
    }

    /// Applies a `migrate_to` or `migrate_from` record: notes what it implies for the other node, and returns the
    /// service's role on `node` if the record determines it.
    pub(super) fn apply_migration_record(
        &mut self,
        part: PartIndex,
        node: NodeIndex,
        record: &OperationRecord,
        is_successful: bool,
    ) -> Option<Role> {
        let other = self.nodes().find(|other| Some(&self[*other].name) == record.peer.as_ref())?;
        match (record.operation.as_str(), is_successful) {
            ("migrate_to", true) => self.apply_migrate_to(part, node, other, record),
            ("migrate_to", false) => {
                let arrival =
                    self.migration_record(part, other, "migrate_from", node).filter(|arrival| is_success(arrival));
                let is_finished = self.has_newer_state(part, other, record, arrival);
                if self.has_completed_operation(part, other) && !is_finished {
                    self.mark_possibly_active(part, other);
                } else if !self.has_acted_since(part, node, record, true) {
                    self[part].dangling_migrations.insert(node);
                }
                Some(Role::Started)
            }
            ("migrate_from", false) => {
                let departure =
                    self.migration_record(part, other, "migrate_to", node).filter(|departure| is_success(departure));
                // On the source node, compare later operations with its `migrate_to`.
                let is_finished = match departure {
                    Some(departure) => self.has_newer_state(part, other, record, Some(departure)),
                    None => self.has_newer_state(part, other, record, None),
                };
                if self.has_completed_operation(part, other) && !is_finished {
                    self.mark_possibly_active(part, other);
                }
                Some(Role::Started)
            }
            _ => None,
        }
    }

    /// Applies a successful `migrate_to` from `node` to `target`. Returns the role on `node`, or `None` if the record
    /// is obsolete.
    fn apply_migrate_to(
        &mut self,
        part: PartIndex,
        node: NodeIndex,
        target: NodeIndex,
        migrate_to: &OperationRecord,
    ) -> Option<Role> {
        let has_acted_since = self.has_acted_since(part, node, migrate_to, true);
        let arrival = self.migration_record(part, target, "migrate_from", node);
        if has_acted_since && arrival.is_some() {
            return None;
        }
        let is_finished = self.has_newer_state(part, target, migrate_to, arrival);
        if has_acted_since && is_finished {
            return None;
        }
        let may_be_on_target = !is_finished && self[target].is_online;
        match arrival {
            Some(arrival) if is_success(arrival) => {
                // Only the stop on the source is missing (a dangling migration).
                self[part].dangling_migrations.insert(node);
                return Some(Role::Stopped);
            }
            Some(arrival) if arrival.is_answered => {
                if may_be_on_target {
                    self.mark_possibly_active(part, target);
                } else {
                    self.abort_migration(part);
                }
            }
            // The state on the target is unknown until it is probed.
            _ if self[target].is_online && !self.has_completed_operation(part, target) => {}
            _ if may_be_on_target => {
                self.mark_possibly_active(part, target);
                self[part].partial_migration_target = Some(target).filter(|_| self[node].is_online);
            }
            _ if !has_acted_since => self.abort_migration(part),
            _ => {}
        }
        Some(Role::Started)
    }

    /// Abandons a live migration: marks the service as failed, so that it is stopped and started.
    fn abort_migration(&mut self, part: PartIndex) {
        self[part].is_failed = true;
        self[part].cannot_migrate = true;
    }

    fn mark_possibly_active(&mut self, part: PartIndex, node: NodeIndex) {
        if !self[node].is_online {
            return;
        }
        let mut outer = Some(part);
        while let Some(index) = outer {
            if !self[index].running_on.contains(&node) {
                self[index].running_on.push(node);
            }
            outer = self[index].parent;
        }
    }

    fn records(&self, part: PartIndex, node: NodeIndex) -> &[OperationRecord] {
        let history = self.status.nodes.get(&self[node].name).and_then(|status| status.history.get(self[part].name()));
        history.map_or(&[], Vec::as_slice)
    }

    /// Whether any operation of the service has completed on `node`.
    fn has_completed_operation(&self, part: PartIndex, node: NodeIndex) -> bool {
        self.records(part, node).iter().any(|record| record.is_answered)
    }

    /// The record of one half of a migration: the `operation` on `node` that names `peer`.
    fn migration_record(
        &self,
        part: PartIndex,
        node: NodeIndex,
        operation: &str,
        peer: NodeIndex,
    ) -> Option<&'_ OperationRecord> {
        let matches =
            |record: &&OperationRecord| record.operation == operation && record.peer.as_ref() == Some(&self[peer].name);
        self.records(part, node).iter().find(matches)
    }

    /// Whether the service was started, stopped or migrated on `node` after `event`. If `event` is from the same node
    /// (`is_installed`), the order is exact; otherwise timestamps are compared.
    fn has_acted_since(&self, part: PartIndex, node: NodeIndex, event: &OperationRecord, is_there: bool) -> bool {
        let acts = ["start", "stop", "migrate_to", "migrate_from"];
        let is_later =
            |record: &&OperationRecord| acts.contains(&record.operation.as_str()) && is_newer(record, event, is_there);
        self.records(part, node).iter().any(|record| is_later(&record))
    }

    /// Whether `node` has a state newer than the migration. Compares with `own_record`, its half of the migration, or
    /// else with `event` from the other node.
    fn has_newer_state(
        &self,
        part: PartIndex,
        node: NodeIndex,
        event: &OperationRecord,
        own_record: Option<&OperationRecord>,
    ) -> bool {
        let (event, is_there) = own_record.map_or((event, false), |half| (half, true));
        let probe = self.records(part, node).iter().find(|record| record.operation == "monitor");
        let is_gone = |record: &OperationRecord| record.code == code::NOT_RUNNING && is_newer(record, event, is_there);
        self.has_acted_since(part, node, event, is_there) || probe.is_some_and(is_gone)
    }
}

fn is_success(record: &OperationRecord) -> bool {
    record.is_answered && record.code == code::OK
}

fn is_newer(record: &OperationRecord, event: &OperationRecord, is_same_node: bool) -> bool {
    if is_same_node { record.call > event.call } else { record.at > event.at }
}
