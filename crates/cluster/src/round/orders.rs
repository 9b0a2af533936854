//! Creates the ordering edges between steps, which also determine what an impossible step blocks.

use std::collections::{BTreeMap, BTreeSet};

use super::Round;
use super::links::Link;
use super::part::{Kind, PartIndex};
use super::steps::{Force, Milestone, Needs, StepIndex};
use super::ties::Tie;
use crate::configuration::Role;
use crate::plan::Task;
use crate::score::Score;

/// The phases of a clone's transition, each of which ends before the next begins. Non-promotable clones only stop
/// before they start.
const TIDES: [Task; 4] = [Task::Demote, Task::Stop, Task::Start, Task::Promote];

/// The tasks that wait for probes.
const AFTER_PROBES: [Task; 5] = [Task::Demote, Task::Stop, Task::Start, Task::Promote, Task::Reload];

impl Round<'_> {
    /// Creates the ordering edges between all steps.
    pub(super) fn bind(&mut self) {
        for part in self.primitives() {
            if self[part].is_managed {
                self.bind_own(part);
            }
        }
        for part in self.all() {
            match self[part].kind {
                Kind::Primitive => {}
                Kind::Group => self.bind_members(part),
                Kind::Clone => self.bind_instances(part),
            }
        }
        for link in self.links() {
            self.bind_link(link);
        }
        self.bind_rivals();
        self.bind_room();
        self.bind_probes();
    }

    /// Orders a primitive's own steps: demote, stop, start, promote.
    fn bind_own(&mut self, part: PartIndex) {
        for stop in self.steps.of(part, Task::Stop) {
            // The stop of a dangling migration must not restart the service on its new node.
            let is_left = self.steps.all[stop.0].node.is_some_and(|node| self[part].dangling.contains(&node));
            for start in self.steps.of(part, Task::Start) {
                self.steps.bind(stop, start, if is_left { Force::LOOSE } else { Force::RESTART });
            }
        }
        self.bind_leaves(part, Task::Demote, part, Task::Stop, Force::DEMANDS);
        self.bind_leaves(part, Task::Start, part, Task::Promote, Force::NEEDS);
    }

    /// Orders a group's members: they start in sequence, and stop in reverse.
    fn bind_members(&mut self, group: PartIndex) {
        let members = self[group].children.clone();
        let is_ordered = self[group].meta.is_ordered.unwrap_or(true);
        for pair in members.windows(2).filter(|_| is_ordered) {
            self.connect(pair[0], Task::Start, pair[1], Task::Start, Force::NEEDS);
            self.connect(pair[1], Task::Stop, pair[0], Task::Stop, Force::UNSTACKS);
            if self.can_be_promoted(group) {
                self.connect(pair[0], Task::Promote, pair[1], Task::Promote, Force::NEEDS);
                self.connect(pair[1], Task::Demote, pair[0], Task::Demote, Force::LOOSE);
            }
        }
        self.connect(group, Task::Stop, group, Task::Start, Force::LOOSE);
    }

    fn bind_instances(&mut self, clone: PartIndex) {
        let is_promotable = self.can_be_promoted(clone);
        if self[clone].meta.is_ordered.unwrap_or(false) {
            let mut instances = self[clone].children.clone();
            instances.sort();
            for pair in instances.windows(2) {
                self.connect(pair[0], Task::Start, pair[1], Task::Start, Force::LOOSE);
                self.connect(pair[1], Task::Stop, pair[0], Task::Stop, Force::LOOSE);
            }
        }
        for (position, first) in TIDES.iter().enumerate() {
            for then in &TIDES[position + 1..] {
                let is_plain = (*first, *then) == (Task::Stop, Task::Start);
                if is_promotable || is_plain {
                    self.connect(clone, *first, clone, *then, Force::LOOSE);
                }
            }
        }
    }

    fn bind_link(&mut self, link: Link) {
        let Link { first, begin, then, end, force, least } = link;
        let Some(least) = least else { return self.connect(first[0], begin, then, end, force) };
        let parts = match first[..] {
            [clone] if self[clone].kind == Kind::Clone => self[clone].children.clone(),
            _ => first.clone(),
        };
        let steps = parts.into_iter().flat_map(|part| self.reached(part, begin)).collect();
        let milestone = Milestone { steps, needs: Needs::Least(least), is_incomplete: false, is_noticed: false };
        let enough = self.steps.push_milestone(first[0], begin, milestone);
        for leaf in self.leaves(then) {
            for step in self.steps.of(leaf, end) {
                self.steps.bind(enough, step, force);
            }
        }
    }

    /// Orders task `begin` of all of `first` before task `end` of all of `then`. Interleaved clones are ordered
    /// instance by instance.
    fn connect(&mut self, first: PartIndex, begin: Task, then: PartIndex, end: Task, force: Force) {
        let are_clones = self[first].kind == Kind::Clone && self[then].kind == Kind::Clone && first != then;
        // The dependent clone's `interleave` setting decides.
        let dependent = if matches!(begin, Task::Stop | Task::Demote) { first } else { then };
        let mut force = force;
        if are_clones && self[dependent].meta.interleaves.unwrap_or(false) {
            self.connect_by_node(first, begin, then, end, force);
            force = Force::LOOSE;
        }
        if are_clones && (begin, end) == (Task::Start, Task::Start) {
            // Wait for the first clone's stops even if no start follows them.
            self.connect(first, Task::Stop, then, end, Force::LOOSE);
        }
        // A clone stays available when one instance stops, so dependents may still migrate live, unless an instance
        // restarts.
        let is_whole = self[then].kind == Kind::Clone && !self[then].children.iter().any(|one| self.is_reborn(*one));
        let force = if force.grounds && is_whole { Force::LOOSE } else { force };
        if self[first].is_primitive() && self.steps.of(first, begin).is_empty() {
            let role = self[first].role;
            let is_moot =
                (begin == Task::Stop && role == Role::Stopped) || (begin == Task::Demote && role < Role::Promoted);
            if is_moot || first == then {
                return;
            }
            // Add an impossible step, so that it blocks its dependents.
            self.steps.add(first, begin, None, false);
        }
        let is_told = force.drags && self[first].kind == Kind::Clone && self.drag_by_instances(first, begin, then, end);
        let whole = Force { drags: force.drags && !is_told, ..force };
        for one in self.reached(first, begin) {
            for leaf in self.leaves(then) {
                for other in self.steps.of(leaf, end) {
                    self.steps.bind(one, other, whole);
                }
            }
        }
        if force.grounds && self[first].is_primitive() && self[then].kind == Kind::Group {
            // A group as a whole never counts as migrating live, even if all its members do.
            for down in self.reached(then, end) {
                for one in self.steps.of(first, begin) {
                    self.steps.bind(one, down, force);
                }
            }
        }
        if force.demands && !self[first].is_primitive() {
            for leaf in self.leaves(first) {
                for other in self.leaves(then) {
                    self.bind_leaves(leaf, begin, other, end, force);
                }
            }
        }
    }

    /// Adds `DRAGS` edges to `then` from only those clone instances that affect it. Returns `false` and adds nothing if
    /// all do.
    fn drag_by_instances(&mut self, clone: PartIndex, begin: Task, then: PartIndex, end: Task) -> bool {
        let mut noticed = self[clone].children.clone();
        noticed.retain(|instance| self.is_noticed(*instance, begin));
        // A service on one node is not affected by instances on other nodes.
        let nodes: BTreeSet<_> = self.leaves(then).into_iter().filter_map(|leaf| self[leaf].node()).collect();
        let is_local = self[then].kind != Kind::Clone && nodes.len() < 2;
        if !is_local && noticed == self[clone].children {
            return false;
        }
        for instance in noticed {
            if is_local {
                self.bind_on_same_node(instance, begin, then, end, Force::DRAGS);
            } else {
                self.connect(instance, begin, then, end, Force::DRAGS);
            }
        }
        true
    }

    /// Whether an instance's `task` affects dependents. If the instance drops to a lower role, its start exists only
    /// for its stop, and counts only if the clone performs that task anyway.
    fn is_noticed(&self, instance: PartIndex, task: Task) -> bool {
        let sinks =
            |leaf: &PartIndex| Some(self[*leaf].role) > self[*leaf].next_role && !self.steps.of(*leaf, task).is_empty();
        !self.leaves(instance).iter().any(sinks) || self.is_underway(self.root(instance), task)
    }

    /// Whether an instance restarts: it is both stopped and started.
    fn is_reborn(&self, instance: PartIndex) -> bool {
        self.is_underway(instance, Task::Stop) && self.is_underway(instance, Task::Start)
    }

    /// Whether any primitive in `part` already has a wanted and possible step for `task`, before propagation.
    fn is_underway(&self, part: PartIndex, task: Task) -> bool {
        self.leaves(part).iter().flat_map(|leaf| self.steps.of(*leaf, task)).any(|step| self.steps.is_done(step))
    }

    fn connect_by_node(&mut self, first: PartIndex, begin: Task, then: PartIndex, end: Task, force: Force) {
        let place = |part: PartIndex, task: Task| match task {
            Task::Stop | Task::Demote => self[part].running_on.first().copied(),
            _ => self.instance_node(part),
        };
        let mut pairs: Vec<(PartIndex, Option<PartIndex>)> = Vec::new();
        for other in &self[then].children {
            let Some(node) = place(*other, end) else { continue };
            let is_there = |one: &&PartIndex| place(**one, begin) == Some(node) && !self.is_stuck(**one);
            // Of several instances on a node, use the one with the lowest number.
            let partner = self[first].children.iter().filter(is_there).min();
            pairs.push((*other, partner.copied()));
        }
        for (other, partner) in pairs {
            match partner {
                Some(one) => self.connect(one, begin, other, end, force),
                None if force.gates => {
                    for leaf in self.leaves(other) {
                        for step in self.steps.of(leaf, end) {
                            self.steps.all[step.0].is_possible = false;
                            self.steps.all[step.0].because_of = Some(first);
                        }
                    }
                }
                None => {}
            }
        }
    }

    fn bind_leaves(&mut self, first: PartIndex, begin: Task, then: PartIndex, end: Task, force: Force) {
        for one in self.steps.of(first, begin) {
            for other in self.steps.of(then, end) {
                self.steps.bind(one, other, force);
            }
        }
    }

    /// The steps that complete `task` for a part: a primitive's own steps, or a milestone for a group or clone.
    fn reached(&mut self, part: PartIndex, task: Task) -> Vec<StepIndex> {
        if self[part].is_primitive() {
            return self.steps.of(part, task);
        }
        let mut steps = Vec::new();
        let mut is_incomplete = false;
        for child in self[part].children.clone() {
            let own = self.reached(child, task);
            is_incomplete |= own.is_empty();
            steps.extend(own);
        }
        let needs_all = self[part].kind == Kind::Group && matches!(task, Task::Start | Task::Promote);
        let needs = if needs_all { Needs::All } else { Needs::Least(1) };
        let is_noticed = self[part].kind == Kind::Group;
        vec![self.steps.add_milestone(part, task, Milestone { steps, needs, is_incomplete, is_noticed })]
    }

    /// Orders anti-colocated services, so that one starts or is promoted only after the other has stopped or been
    /// demoted.
    fn bind_rivals(&mut self) {
        for tie in self.ties.all() {
            if tie.score != Score::NEVER {
                continue;
            }
            let ends = [(tie.dependent, tie.dependent_role), (tie.primary, tie.primary_role)];
            for ((leaves, old), (comes, new)) in [(ends[0], ends[1]), (ends[1], ends[0])] {
                let down = if old == Some(Role::Promoted) { Task::Demote } else { Task::Stop };
                let up = if new == Some(Role::Promoted) { Task::Promote } else { Task::Start };
                if self[leaves].is_primitive() && self[comes].is_primitive() {
                    self.bind_on_same_node(leaves, down, comes, up, Force::LOOSE);
                } else {
                    // The order in which a group or clone leaves its nodes is unknown, so wait for all of it.
                    self.connect(leaves, down, comes, up, Force::LOOSE);
                }
                // A probe may find the other service running there.
                for leaf in self.leaves(leaves) {
                    for other in self.leaves(comes) {
                        self.bind_leaves(leaf, Task::Probe, other, up, Force::LOOSE);
                    }
                }
            }
        }
    }

    fn bind_on_same_node(&mut self, first: PartIndex, begin: Task, then: PartIndex, end: Task, force: Force) {
        for one in self.leaves(first).into_iter().flat_map(|leaf| self.steps.of(leaf, begin)).collect::<Vec<_>>() {
            for other in self.leaves(then).into_iter().flat_map(|leaf| self.steps.of(leaf, end)).collect::<Vec<_>>() {
                if self.steps.all[one.0].node == self.steps.all[other.0].node {
                    self.steps.bind(one, other, force);
                }
            }
        }
    }

    /// Orders starts after probes. A probe may find a service that must be stopped first, so all services connected to
    /// it by ordering constraints also wait.
    fn bind_probes(&mut self) {
        let families = self.families();
        let numbered = families.iter().enumerate();
        let places: BTreeMap<PartIndex, usize> =
            numbered.flat_map(|(place, family)| family.iter().map(move |member| (*member, place))).collect();
        let mut waiting: BTreeMap<PartIndex, Vec<StepIndex>> = BTreeMap::new();
        for probe in self.steps.with(&[Task::Probe]) {
            let Some(root) = self.steps.all[probe.0].part.map(|part| self.root(part)) else { continue };
            let alone = [root];
            let family = places.get(&root).map_or(&alone[..], |place| &families[*place]);
            let steps = waiting.entry(family[0]).or_insert_with(|| {
                let is_plain = family.len() == 1 && self[root].is_primitive();
                let tasks = if is_plain { &[Task::Start, Task::Reload][..] } else { &AFTER_PROBES[..] };
                let mut steps = Vec::new();
                for leaf in family.iter().flat_map(|root| self.leaves(*root)) {
                    steps.extend(tasks.iter().flat_map(|task| self.steps.of(leaf, *task)));
                }
                steps
            });
            for step in steps {
                self.steps.bind(probe, *step, Force::LOOSE);
            }
        }
    }

    /// The sets of top-level services that are connected by ordering constraints, directly or transitively.
    fn families(&self) -> Vec<Vec<PartIndex>> {
        let mut families: Vec<Vec<PartIndex>> = Vec::new();
        let mut place: BTreeMap<PartIndex, usize> = BTreeMap::new();
        for link in self.links() {
            let then = self.root(link.then);
            for first in link.first.iter().map(|first| self.root(*first)) {
                let mut family_of = |part: PartIndex| {
                    *place.entry(part).or_insert_with(|| {
                        families.push(vec![part]);
                        families.len() - 1
                    })
                };
                let (kept, joined) = (family_of(first), family_of(then));
                if kept != joined {
                    let members = std::mem::take(&mut families[joined]);
                    members.iter().for_each(|member| {
                        place.insert(*member, kept);
                    });
                    families[kept].extend(members);
                }
            }
        }
        families.retain(|family| !family.is_empty());
        families
    }

    /// Propagates step states to a fixed point. A service also cannot start if its mandatory colocation primary cannot.
    pub(super) fn settle(&mut self) {
        loop {
            self.steps.settle();
            let mut has_changed = false;
            for tie in self.ties.all() {
                // A dependent of a group only takes the group's node, whether or not every member can start.
                let is_asked = self[self.root(tie.primary)].kind != Kind::Group;
                if tie.score == Score::ALWAYS && !tie.is_internal && is_asked {
                    has_changed |= self.block_dependent(tie);
                }
            }
            if !has_changed {
                return;
            }
        }
    }

    fn block_dependent(&mut self, tie: Tie) -> bool {
        let Tie { primary, dependent, dependent_role: role, .. } = tie;
        let steps =
            |task| self.leaves(primary).into_iter().flat_map(|leaf| self.steps.of(leaf, task)).collect::<Vec<_>>();
        let cannot = |task| !steps(task).iter().any(|step| self.steps.all[step.0].is_possible);
        let cannot_start = cannot(Task::Start) && (self[primary].kind == Kind::Clone || !steps(Task::Start).is_empty());
        let needs_promoted = tie.primary_role == Some(Role::Promoted) && self.can_be_promoted(primary);
        if !(cannot_start || (needs_promoted && cannot(Task::Promote))) {
            return false;
        }
        let task = if role == Some(Role::Promoted) { Task::Promote } else { Task::Start };
        let mut has_changed = false;
        for leaf in self.leaves(dependent) {
            for step in self.steps.of(leaf, task) {
                let step = &mut self.steps.all[step.0];
                if step.is_possible {
                    step.is_possible = false;
                    step.because_of = Some(primary);
                    has_changed = true;
                }
            }
        }
        has_changed
    }
}
