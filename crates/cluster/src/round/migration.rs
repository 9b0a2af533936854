//! Schedules live migration.
//!
//! ```text
//! migrate_to on the old node ▶ migrate_from on the new one ▶ stop on the old one
//! ```
//!
//! Dependents of a migrating service keep running. Its stop and start are therefore marked *live*, and ordering edges
//! do not propagate them. If a service that it needs must stop, it cannot migrate, and gets an ordinary stop and start.

use std::collections::BTreeSet;

use super::Round;
use super::machine::NodeIndex;
use super::part::PartIndex;
use super::steps::{Bond, Force, StepIndex, Steps};
use crate::configuration::{Balance, Role};
use crate::plan::Task;
use crate::status::{Record, code};

/// The four steps of a live migration.
#[derive(Clone, Copy, Debug)]
struct Migration {
    to: Option<StepIndex>,
    from: StepIndex,
    stop: StepIndex,
    start: StepIndex,
}

impl Round<'_> {
    /// Adds the steps that live-migrate a service from `source` to `target`, if it can migrate.
    pub(super) fn draft_migration(&mut self, part: PartIndex, source: NodeIndex, target: NodeIndex) {
        if !self.can_migrate(part, source, target) {
            return;
        }
        let is_half_done = self[part].half_way == Some(target);
        if !is_half_done {
            self.steps.add(part, Task::MigrateTo, Some(source), false);
        }
        self.steps.add(part, Task::MigrateFrom, Some(target), false);
        for (task, node) in [(Task::Stop, source), (Task::Start, target)] {
            let step = self.steps.add(part, task, Some(node), true);
            self.steps.all[step.0].is_live = true;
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
        for from in self.steps.with(&[Task::MigrateFrom]) {
            let Some(part) = self.steps.all[from.0].part else { continue };
            let one = |task| self.steps.of(part, task).into_iter().find(|step| self.steps.all[step.0].is_live);
            let (Some(stop), Some(start)) = (one(Task::Stop), one(Task::Start)) else {
                // The migration may be half done, so stop the service everywhere.
                for stop in self.steps.of(part, Task::Stop) {
                    self.steps.all[stop.0].is_wanted = true;
                }
                continue;
            };
            if self.steps.is_done(stop) && self.steps.is_done(start) {
                all.push(Migration { to: self.steps.of(part, Task::MigrateTo).first().copied(), from, stop, start });
            }
        }
        // An optional stop ordering must not wait for a migration, which may itself wait for that service's start.
        let stops: BTreeSet<StepIndex> = all.iter().map(|migration| migration.stop).collect();
        let Steps { all: steps, bonds, .. } = &mut self.steps;
        bonds.retain(|bond| !(bond.force.yields && stops.contains(&bond.first)));
        let is_down_or_up = |bond: &&Bond| matches!(steps[bond.then.0].task, Task::Stop | Task::Demote | Task::Start);
        let bonds: Vec<Bond> = bonds.iter().filter(is_down_or_up).copied().collect();
        for migration in &all {
            self.bind_migration(migration, &all, &bonds);
        }
        if self.configuration.options.balance != Balance::Number {
            let root = |migration: &Migration| self.steps.all[migration.stop.0].part.map(|part| self.root(part));
            all.sort_by_cached_key(|migration| roots.iter().position(|part| Some(*part) == root(migration)));
            all.iter().for_each(|migration| self.wait_for_room(migration, &stops));
        }
        for Migration { to, from, start, .. } in all {
            for step in to.into_iter().chain([from]) {
                self.steps.all[step.0].is_wanted = true;
            }
            // The service is already running after `migrate_from`.
            self.steps.all[start.0].is_pretended = true;
        }
    }

    /// Orders a migration after those that leave its target node. If two services swap nodes, only one can wait.
    fn wait_for_room(&mut self, migration: &Migration, stops: &BTreeSet<StepIndex>) {
        let (begin, target) = (migration.to.unwrap_or(migration.from), self.steps.all[migration.from.0].node);
        let leaving: BTreeSet<StepIndex> =
            stops.iter().copied().filter(|stop| self.steps.all[stop.0].node == target).collect();
        if leaving.is_empty() {
            return;
        }
        for stop in leaving.difference(&self.steps.after(begin)) {
            self.steps.bind(*stop, begin, Force::LOOSE);
        }
    }

    fn bind_migration(&mut self, migration: &Migration, all: &[Migration], bonds: &[Bond]) {
        let Migration { to, from, stop, start } = *migration;
        let begin = to.unwrap_or(from);
        let root = |round: &Self, step: StepIndex| round.steps.all[step.0].part.map(|part| round.root(part));
        // A service that stops after the whole group cannot be started again before a member migrates.
        let later = bonds.iter().filter(|bond| self.is_after_group(bond, stop) && self.steps.is_done(bond.then));
        let waiting: BTreeSet<_> = later.map(|bond| root(self, bond.then)).collect();
        for bond in bonds.iter().filter(|bond| bond.then == start || bond.then == stop) {
            for first in self.steps.parts_of(bond.first) {
                // A group counts as started only when its members have also left their old node.
                let arrival = all.iter().find(|other| other.start == bond.first).map(|other| other.from);
                let step = &self.steps.all[first.0];
                let counts = match step.task {
                    Task::Start | Task::Promote if waiting.contains(&root(self, first)) => false,
                    Task::Fence | Task::Probe | Task::Start | Task::Promote => bond.then == start,
                    Task::Stop if self.is_after_group(bond, first) && self.is_alone(stop) => true,
                    // A stop on the target node matters because it frees capacity.
                    Task::Stop | Task::Demote => {
                        !step.is_live && (bond.then == stop || step.node == self.steps.all[start.0].node)
                    }
                    _ => false,
                };
                let is_own = step.part == self.steps.all[stop.0].part;
                if counts && (!is_own || step.task == Task::Probe) {
                    self.steps.bind(arrival.unwrap_or(first), begin, Force::LOOSE);
                }
            }
        }
        if let Some(to) = to {
            self.steps.bind(to, from, Force::LOOSE);
        }
        self.steps.bind(from, stop, Force::LOOSE);
        self.steps.bind(from, start, Force::LOOSE);
    }

    /// Whether `bond` orders a stop or demotion after a whole group that includes the step `member`.
    fn is_after_group(&self, bond: &Bond, member: StepIndex) -> bool {
        let is_whole = self.steps.all[bond.first.0].milestone.is_some();
        is_whole && self.steps.all[bond.then.0].task != Task::Start && self.steps.parts_of(bond.first).contains(&member)
    }

    fn is_alone(&self, step: StepIndex) -> bool {
        self.steps.all[step.0].part.is_some_and(|part| self[part].parent.is_none())
    }

    /// Applies a `migrate_to` or `migrate_from` record: notes what it implies for the other node, and returns the
    /// service's role on `node` if the record determines it.
    pub(super) fn follow_journey(
        &mut self,
        part: PartIndex,
        node: NodeIndex,
        record: &Record,
        is_good: bool,
    ) -> Option<Role> {
        let other = self.nodes().find(|other| Some(&self[*other].name) == record.peer.as_ref())?;
        match (record.operation.as_str(), is_good) {
            ("migrate_to", true) => self.heed_departure(part, node, other, record),
            ("migrate_to", false) => {
                let arrival = self.leg(part, other, "migrate_from", node).filter(|arrival| is_fine(arrival));
                let is_over = self.has_moved_on(part, other, record, arrival);
                if self.is_heard_of(part, other) && !is_over {
                    self.may_run_on(part, other);
                } else if !self.has_acted_since(part, node, record, true) {
                    self[part].dangling.insert(node);
                }
                Some(Role::Started)
            }
            ("migrate_from", false) => {
                let departure = self.leg(part, other, "migrate_to", node).filter(|departure| is_fine(departure));
                // On the source node, compare later operations with its `migrate_to`.
                let is_over = match departure {
                    Some(departure) => self.has_moved_on(part, other, record, Some(departure)),
                    None => self.has_moved_on(part, other, record, None),
                };
                if self.is_heard_of(part, other) && !is_over {
                    self.may_run_on(part, other);
                }
                Some(Role::Started)
            }
            _ => None,
        }
    }

    /// Applies a successful `migrate_to` from `node` to `target`. Returns the role on `node`, or `None` if the record
    /// is obsolete.
    fn heed_departure(&mut self, part: PartIndex, node: NodeIndex, target: NodeIndex, sent: &Record) -> Option<Role> {
        let has_acted_since = self.has_acted_since(part, node, sent, true);
        let arrival = self.leg(part, target, "migrate_from", node);
        if has_acted_since && arrival.is_some() {
            return None;
        }
        let is_over = self.has_moved_on(part, target, sent, arrival);
        if has_acted_since && is_over {
            return None;
        }
        let may_be_there = !is_over && self[target].is_online;
        match arrival {
            Some(arrival) if is_fine(arrival) => {
                // Only the stop on the source is missing (a dangling migration).
                self[part].dangling.insert(node);
                return Some(Role::Stopped);
            }
            Some(arrival) if arrival.is_answered => {
                if may_be_there {
                    self.may_run_on(part, target);
                } else {
                    self.give_up_journey(part);
                }
            }
            // The state on the target is unknown until it is probed.
            _ if self[target].is_online && !self.is_heard_of(part, target) => {}
            _ if may_be_there => {
                self.may_run_on(part, target);
                self[part].half_way = Some(target).filter(|_| self[node].is_online);
            }
            _ if !has_acted_since => self.give_up_journey(part),
            _ => {}
        }
        Some(Role::Started)
    }

    /// Abandons a live migration: marks the service as failed, so that it is stopped and started.
    fn give_up_journey(&mut self, part: PartIndex) {
        self[part].is_failed = true;
        self[part].cannot_migrate = true;
    }

    fn may_run_on(&mut self, part: PartIndex, node: NodeIndex) {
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

    fn records(&self, part: PartIndex, node: NodeIndex) -> &[Record] {
        let history = self.status.nodes.get(&self[node].name).and_then(|status| status.history.get(self[part].name()));
        history.map_or(&[], Vec::as_slice)
    }

    /// Whether any operation of the service has completed on `node`.
    fn is_heard_of(&self, part: PartIndex, node: NodeIndex) -> bool {
        self.records(part, node).iter().any(|record| record.is_answered)
    }

    /// The record of one half of a migration: the `operation` on `node` that names `peer`.
    fn leg(&self, part: PartIndex, node: NodeIndex, operation: &str, peer: NodeIndex) -> Option<&'_ Record> {
        let fits = |record: &&Record| record.operation == operation && record.peer.as_ref() == Some(&self[peer].name);
        self.records(part, node).iter().find(fits)
    }

    /// Whether the service was started, stopped or migrated on `node` after `event`. If `event` is from the same node
    /// (`is_there`), the order is exact; otherwise timestamps are compared.
    fn has_acted_since(&self, part: PartIndex, node: NodeIndex, event: &Record, is_there: bool) -> bool {
        let acts = ["start", "stop", "migrate_to", "migrate_from"];
        let is_later =
            |record: &&Record| acts.contains(&record.operation.as_str()) && is_newer(record, event, is_there);
        self.records(part, node).iter().any(|record| is_later(&record))
    }

    /// Whether `node` has a state newer than the migration. Compares with `own_half`, its half of the migration, or
    /// else with `event` from the other node.
    fn has_moved_on(&self, part: PartIndex, node: NodeIndex, event: &Record, own_half: Option<&Record>) -> bool {
        let (event, is_there) = own_half.map_or((event, false), |half| (half, true));
        let asked = self.records(part, node).iter().find(|record| record.operation == "monitor");
        let is_gone = |record: &Record| record.code == code::NOT_RUNNING && is_newer(record, event, is_there);
        self.has_acted_since(part, node, event, is_there) || asked.is_some_and(is_gone)
    }
}

fn is_fine(record: &Record) -> bool {
    record.is_answered && record.code == code::OK
}

fn is_newer(record: &Record, event: &Record, is_same_node: bool) -> bool {
    if is_same_node { record.call > event.call } else { record.at > event.at }
}
