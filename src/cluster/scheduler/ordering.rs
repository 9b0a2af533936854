//! Creates the ordering edges between steps, which also determine what an impossible step blocks.

use std::collections::{BTreeMap, BTreeSet};

use super::Scheduler;
use super::action_graph::{EdgeFlags, Milestone, Required, StepIndex};
use super::colocation::ColocationEdge;
use super::ordering_links::OrderingLink;
use super::part::{PartIndex, PartKind};
use crate::configuration::Role;
use crate::configuration::score::Score;
use crate::status::plan::Task;

/// The phases of a clone's transition, each of which ends before the next begins. Non-promotable clones only stop
/// before they start.
const CLONE_PHASES: [Task; 4] = [Task::Demote, Task::Stop, Task::Start, Task::Promote];

/// The tasks that wait for probes.
const AFTER_PROBES: [Task; 5] = [Task::Demote, Task::Stop, Task::Start, Task::Promote, Task::Reload];

impl Scheduler<'_> {
    /// Creates the ordering edges between all steps.
    pub(super) fn order_all(&mut self) {
        for part in self.primitives() {
            if self[part].is_managed {
                self.order_own_steps(part);
            }
        }
        for part in self.all_parts() {
            match self[part].kind {
                PartKind::Primitive => {}
                PartKind::Group => self.order_members(part),
                PartKind::Clone => self.order_instances(part),
            }
        }
        for link in self.ordering_links() {
            self.apply_link(link);
        }
        self.order_anti_colocated();
        self.order_for_capacity();
        self.order_probes();
    }

    /// Orders a primitive's own steps: demote, stop, start, promote.
    fn order_own_steps(&mut self, part: PartIndex) {
        for stop in self.steps.of_task(part, Task::Stop) {
            // The stop of a dangling migration must not restart the service on its new node.
            let is_left =
                self.steps.all[stop.0].node.is_some_and(|node| self[part].dangling_migrations.contains(&node));
            for start in self.steps.of_task(part, Task::Start) {
                self.steps.add_edge(stop, start, if is_left { EdgeFlags::ORDER_ONLY } else { EdgeFlags::RESTART });
            }
        }
        self.order_leaves(part, Task::Demote, part, Task::Stop, EdgeFlags::IMPLIES_FIRST);
        self.order_leaves(part, Task::Start, part, Task::Promote, EdgeFlags::MANDATORY);
    }

    /// Orders a group's members: they start in sequence, and stop in reverse.
    fn order_members(&mut self, group: PartIndex) {
        let members = self[group].children.clone();
        let is_ordered = self[group].meta.is_ordered.unwrap_or(true);
        for (place, pair) in members.windows(2).enumerate().filter(|_| is_ordered) {
            self.order_parts(pair[0], Task::Start, pair[1], Task::Start, EdgeFlags::MANDATORY);
            if let Some(next) = members[place + 1..].iter().find(|it| !self.corrections.skipped.contains(it)) {
                self.order_parts(*next, Task::Stop, pair[0], Task::Stop, EdgeFlags::GROUP_STOP);
            }
            if self.can_be_promoted(group) {
                self.order_parts(pair[0], Task::Promote, pair[1], Task::Promote, EdgeFlags::MANDATORY);
                self.order_parts(pair[1], Task::Demote, pair[0], Task::Demote, EdgeFlags::ORDER_ONLY);
            }
        }
        self.order_parts(group, Task::Stop, group, Task::Start, EdgeFlags::ORDER_ONLY);
    }

    fn order_instances(&mut self, clone: PartIndex) {
        let is_promotable = self.can_be_promoted(clone);
        if self[clone].meta.is_ordered.unwrap_or(false) {
            let mut instances = self[clone].children.clone();
            instances.sort();
            for pair in instances.windows(2) {
                self.order_parts(pair[0], Task::Start, pair[1], Task::Start, EdgeFlags::ORDER_ONLY);
                self.order_parts(pair[1], Task::Stop, pair[0], Task::Stop, EdgeFlags::ORDER_ONLY);
            }
        }
        for (position, first) in CLONE_PHASES.iter().enumerate() {
            for then in &CLONE_PHASES[position + 1..] {
                let is_plain = (*first, *then) == (Task::Stop, Task::Start);
                if is_promotable || is_plain {
                    self.order_parts(clone, *first, clone, *then, EdgeFlags::ORDER_ONLY);
                }
            }
        }
    }

    fn apply_link(&mut self, link: OrderingLink) {
        let OrderingLink { first, first_task, then, then_task, flags, required_count } = link;
        let Some(required_count) = required_count else {
            return self.order_parts(first[0], first_task, then, then_task, flags);
        };
        let parts = match first[..] {
            [clone] if self[clone].kind == PartKind::Clone => self[clone].children.clone(),
            _ => first.clone(),
        };
        let steps = parts.into_iter().flat_map(|part| self.completion_steps(part, first_task)).collect();
        let milestone = Milestone {
            steps,
            needs: Required::AtLeast(required_count),
            is_incomplete: false,
            affects_dependents: false,
        };
        let enough = self.steps.push_milestone(first[0], first_task, milestone);
        for leaf in self.leaves(then) {
            for step in self.steps.of_task(leaf, then_task) {
                self.steps.add_edge(enough, step, flags);
            }
        }
    }

    /// Orders task `first_task` of all of `first` before task `then_task` of all of `then`. Interleaved clones are ordered
    /// instance by instance.
    fn order_parts(&mut self, first: PartIndex, first_task: Task, then: PartIndex, then_task: Task, flags: EdgeFlags) {
        let are_clones = self[first].kind == PartKind::Clone && self[then].kind == PartKind::Clone && first != then;
        // The dependent clone's `interleave` setting decides.
        let dependent = if matches!(first_task, Task::Stop | Task::Demote) { first } else { then };
        let mut flags = flags;
        if are_clones && self[dependent].meta.interleaves.unwrap_or(false) {
            self.order_interleaved(first, first_task, then, then_task, flags);
            flags = EdgeFlags::ORDER_ONLY;
        }
        if are_clones && (first_task, then_task) == (Task::Start, Task::Start) {
            // Wait for the first clone's stops even if no start follows them.
            self.order_parts(first, Task::Stop, then, then_task, EdgeFlags::ORDER_ONLY);
        }
        // A clone stays available when one instance stops, so dependents may still migrate live, unless an instance
        // restarts.
        let is_whole =
            self[then].kind == PartKind::Clone && !self[then].children.iter().any(|one| self.is_restarting(*one));
        let flags = if flags.prevents_migration && is_whole { EdgeFlags::ORDER_ONLY } else { flags };
        if self[first].is_primitive() && self.steps.of_task(first, first_task).is_empty() {
            let role = self[first].role;
            let is_satisfied = (first_task == Task::Stop && role == Role::Stopped)
                || (first_task == Task::Demote && role < Role::Promoted);
            if is_satisfied || first == then {
                return;
            }
            // Add an impossible step, so that it blocks its dependents.
            self.steps.add(first, first_task, None, false);
        }
        let is_per_instance = flags.implies_then
            && self[first].kind == PartKind::Clone
            && self.propagate_from_instances(first, first_task, then, then_task);
        let whole = EdgeFlags { implies_then: flags.implies_then && !is_per_instance, ..flags };
        for one in self.completion_steps(first, first_task) {
            for leaf in self.leaves(then) {
                for other in self.steps.of_task(leaf, then_task) {
                    self.steps.add_edge(one, other, whole);
                }
            }
        }
        if flags.prevents_migration && self[first].is_primitive() && self[then].kind == PartKind::Group {
            // A group as a whole never counts as migrating live, even if all its members do.
            for down in self.completion_steps(then, then_task) {
                for one in self.steps.of_task(first, first_task) {
                    self.steps.add_edge(one, down, flags);
                }
            }
        }
        if flags.implies_first && !self[first].is_primitive() {
            for leaf in self.leaves(first) {
                for other in self.leaves(then) {
                    self.order_leaves(leaf, first_task, other, then_task, flags);
                }
            }
        }
    }

    /// Adds `IMPLIES_THEN` edges to `then` from only those clone instances that affect it. Returns `false` and adds nothing if
    /// all do.
    fn propagate_from_instances(
        &mut self,
        clone: PartIndex,
        first_task: Task,
        then: PartIndex,
        then_task: Task,
    ) -> bool {
        let mut affecting = self[clone].children.clone();
        affecting.retain(|instance| self.affects_dependents(*instance, first_task));
        // A service on one node is not affected by instances on other nodes.
        let nodes: BTreeSet<_> = self.leaves(then).into_iter().filter_map(|leaf| self[leaf].node()).collect();
        let is_local = self[then].kind != PartKind::Clone && nodes.len() < 2;
        if !is_local && affecting == self[clone].children {
            return false;
        }
        for instance in affecting {
            if is_local {
                self.order_on_same_node(instance, first_task, then, then_task, EdgeFlags::IMPLIES_THEN);
            } else {
                self.order_parts(instance, first_task, then, then_task, EdgeFlags::IMPLIES_THEN);
            }
        }
        true
    }

    /// Whether an instance's `task` affects dependents. If the instance drops to a lower role, its start exists only
    /// for its stop, and counts only if the clone performs that task anyway.
    fn affects_dependents(&self, instance: PartIndex, task: Task) -> bool {
        let sinks = |leaf: &PartIndex| {
            Some(self[*leaf].role) > self[*leaf].next_role && !self.steps.of_task(*leaf, task).is_empty()
        };
        !self.leaves(instance).iter().any(sinks) || self.is_scheduled(self.root(instance), task)
    }

    /// Whether an instance restarts: it is both stopped and started.
    fn is_restarting(&self, instance: PartIndex) -> bool {
        self.is_scheduled(instance, Task::Stop) && self.is_scheduled(instance, Task::Start)
    }

    /// Whether any primitive in `part` already has a wanted and possible step for `task`, before propagation.
    fn is_scheduled(&self, part: PartIndex, task: Task) -> bool {
        self.leaves(part)
            .iter()
            .flat_map(|leaf| self.steps.of_task(*leaf, task))
            .any(|step| self.steps.is_planned(step))
    }

    fn order_interleaved(
        &mut self,
        first: PartIndex,
        first_task: Task,
        then: PartIndex,
        then_task: Task,
        flags: EdgeFlags,
    ) {
        let place = |part: PartIndex, task: Task| match task {
            Task::Stop | Task::Demote => self[part].running_on.first().copied(),
            _ => self.instance_node(part),
        };
        let mut pairs: Vec<(PartIndex, Option<PartIndex>)> = Vec::new();
        for other in &self[then].children {
            let Some(node) = place(*other, then_task) else { continue };
            let is_there = |one: &&PartIndex| place(**one, first_task) == Some(node) && !self.is_blocked(**one);
            // Of several instances on a node, use the one with the lowest number.
            let partner = self[first].children.iter().filter(is_there).min();
            pairs.push((*other, partner.copied()));
        }
        for (other, partner) in pairs {
            match partner {
                Some(one) => self.order_parts(one, first_task, other, then_task, flags),
                None if flags.requires_first => {
                    for leaf in self.leaves(other) {
                        for step in self.steps.of_task(leaf, then_task) {
                            self.steps.all[step.0].is_possible = false;
                            self.steps.all[step.0].blocked_by = Some(first);
                        }
                    }
                }
                None => {}
            }
        }
    }

    fn order_leaves(&mut self, first: PartIndex, first_task: Task, then: PartIndex, then_task: Task, flags: EdgeFlags) {
        for one in self.steps.of_task(first, first_task) {
            for other in self.steps.of_task(then, then_task) {
                self.steps.add_edge(one, other, flags);
            }
        }
    }

    /// The steps that complete `task` for a part: a primitive's own steps, or a milestone for a group or clone.
    fn completion_steps(&mut self, part: PartIndex, task: Task) -> Vec<StepIndex> {
        if self[part].is_primitive() {
            return self.steps.of_task(part, task);
        }
        let mut steps = Vec::new();
        let mut is_incomplete = false;
        for child in self[part].children.clone() {
            let own = self.completion_steps(child, task);
            is_incomplete |= own.is_empty();
            steps.extend(own);
        }
        let require_all = self[part].kind == PartKind::Group && matches!(task, Task::Start | Task::Promote);
        let needs = if require_all { Required::All } else { Required::AtLeast(1) };
        let affects_dependents = self[part].kind == PartKind::Group;
        vec![self.steps.add_milestone(part, task, Milestone { steps, needs, is_incomplete, affects_dependents })]
    }

    /// Orders anti-colocated services, so that one starts or is promoted only after the other has stopped or been
    /// demoted.
    fn order_anti_colocated(&mut self) {
        for colocation in self.colocations.all() {
            if colocation.score != Score::NEVER {
                continue;
            }
            let ends =
                [(colocation.dependent, colocation.dependent_role), (colocation.primary, colocation.primary_role)];
            for ((leaves, old), (comes, new)) in [(ends[0], ends[1]), (ends[1], ends[0])] {
                let down = if old == Some(Role::Promoted) { Task::Demote } else { Task::Stop };
                let up = if new == Some(Role::Promoted) { Task::Promote } else { Task::Start };
                if self[leaves].is_primitive() && self[comes].is_primitive() {
                    self.order_on_same_node(leaves, down, comes, up, EdgeFlags::ORDER_ONLY);
                } else {
                    // The order in which a group or clone leaves its nodes is unknown, so wait for all of it.
                    self.order_parts(leaves, down, comes, up, EdgeFlags::ORDER_ONLY);
                }
                // A probe may find the other service running there.
                for leaf in self.leaves(leaves) {
                    for other in self.leaves(comes) {
                        self.order_leaves(leaf, Task::Probe, other, up, EdgeFlags::ORDER_ONLY);
                    }
                }
            }
        }
    }

    fn order_on_same_node(
        &mut self,
        first: PartIndex,
        first_task: Task,
        then: PartIndex,
        then_task: Task,
        flags: EdgeFlags,
    ) {
        for one in
            self.leaves(first).into_iter().flat_map(|leaf| self.steps.of_task(leaf, first_task)).collect::<Vec<_>>()
        {
            for other in
                self.leaves(then).into_iter().flat_map(|leaf| self.steps.of_task(leaf, then_task)).collect::<Vec<_>>()
            {
                if self.steps.all[one.0].node == self.steps.all[other.0].node {
                    self.steps.add_edge(one, other, flags);
                }
            }
        }
    }

    /// Orders starts after probes. A probe may find a service that must be stopped first, so all services connected to
    /// it by ordering constraints also wait.
    fn order_probes(&mut self) {
        let ordering_components = self.ordering_components();
        let numbered = ordering_components.iter().enumerate();
        let places: BTreeMap<PartIndex, usize> =
            numbered.flat_map(|(place, component)| component.iter().map(move |member| (*member, place))).collect();
        let mut waiting: BTreeMap<PartIndex, Vec<StepIndex>> = BTreeMap::new();
        for probe in self.steps.with_tasks(&[Task::Probe]) {
            let Some(root) = self.steps.all[probe.0].part.map(|part| self.root(part)) else { continue };
            let alone = [root];
            let component = places.get(&root).map_or(&alone[..], |place| &ordering_components[*place]);
            let steps = waiting.entry(component[0]).or_insert_with(|| {
                let is_plain = component.len() == 1 && self[root].is_primitive();
                let tasks = if is_plain { &[Task::Start, Task::Reload][..] } else { &AFTER_PROBES[..] };
                let mut steps = Vec::new();
                for leaf in component.iter().flat_map(|root| self.leaves(*root)) {
                    steps.extend(tasks.iter().flat_map(|task| self.steps.of_task(leaf, *task)));
                }
                steps
            });
            for step in steps {
                self.steps.add_edge(probe, *step, EdgeFlags::ORDER_ONLY);
            }
        }
    }

    /// The sets of top-level services that are connected by ordering constraints, directly or transitively.
    fn ordering_components(&self) -> Vec<Vec<PartIndex>> {
        let mut ordering_components: Vec<Vec<PartIndex>> = Vec::new();
        let mut place: BTreeMap<PartIndex, usize> = BTreeMap::new();
        for link in self.ordering_links() {
            let then = self.root(link.then);
            for first in link.first.iter().map(|first| self.root(*first)) {
                let mut component_of = |part: PartIndex| {
                    *place.entry(part).or_insert_with(|| {
                        ordering_components.push(vec![part]);
                        ordering_components.len() - 1
                    })
                };
                let kept = component_of(first);
                let joined = component_of(then);
                if kept != joined {
                    let members = std::mem::take(&mut ordering_components[joined]);
                    members.iter().for_each(|member| {
                        place.insert(*member, kept);
                    });
                    ordering_components[kept].extend(members);
                }
            }
        }
        ordering_components.retain(|component| !component.is_empty());
        ordering_components
    }

    /// Propagates step states to a fixed point. A service also cannot start if its mandatory colocation primary cannot.
    pub(super) fn settle(&mut self) {
        loop {
            self.steps.settle();
            let mut has_changed = false;
            for colocation in self.colocations.all() {
                // A dependent of a group only takes the group's node, whether or not every member can start.
                let is_asked = self[self.root(colocation.primary)].kind != PartKind::Group;
                if colocation.score == Score::ALWAYS && !colocation.is_internal && is_asked {
                    has_changed |= self.block_dependent(colocation);
                }
            }
            if !has_changed {
                return;
            }
        }
    }

    fn block_dependent(&mut self, colocation: ColocationEdge) -> bool {
        let ColocationEdge { primary, dependent, dependent_role: role, .. } = colocation;
        let steps =
            |task| self.leaves(primary).into_iter().flat_map(|leaf| self.steps.of_task(leaf, task)).collect::<Vec<_>>();
        let cannot = |task| !steps(task).iter().any(|step| self.steps.all[step.0].is_possible);
        let cannot_start =
            cannot(Task::Start) && (self[primary].kind == PartKind::Clone || !steps(Task::Start).is_empty());
        let needs_promoted = colocation.primary_role == Some(Role::Promoted) && self.can_be_promoted(primary);
        if !(cannot_start || (needs_promoted && cannot(Task::Promote))) {
            return false;
        }
        let task = if role == Some(Role::Promoted) { Task::Promote } else { Task::Start };
        let mut has_changed = false;
        for leaf in self.leaves(dependent) {
            for step in self.steps.of_task(leaf, task) {
                let step = &mut self.steps.all[step.0];
                if step.is_possible {
                    step.is_possible = false;
                    step.blocked_by = Some(primary);
                    has_changed = true;
                }
            }
        }
        has_changed
    }
}
