//! The action graph: steps, and the ordering edges (`OrderingEdge`) between them.
//!
//! A step is a candidate action with two flags, *wanted* and *possible*. Edges propagate both until nothing changes. A
//! step can only become wanted and only become impossible, so this terminates. Steps that end up wanted and possible
//! are executed.
//!
//! A milestone is a pseudo-action for a condition such as "all instances have started". It keeps the number of edges
//! between groups and clones small.

use std::collections::{BTreeMap, BTreeSet};

use super::node_info::NodeIndex;
use super::part::PartIndex;
use crate::status::plan::Task;

/// The index of a step in `ActionGraph::all`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StepIndex(pub(super) usize);

/// A candidate action, or a milestone.
#[derive(Clone, Debug)]
pub(super) struct GraphStep {
    /// The part to act on, or `None` for an action on a node.
    pub(super) part: Option<PartIndex>,
    pub(super) task: Task,
    /// The node of the action, or `None` if no node can run it.
    pub(super) node: Option<NodeIndex>,
    pub(super) is_wanted: bool,
    /// Propagation cannot make the step wanted, for example because its service is unmanaged.
    pub(super) is_fixed: bool,
    pub(super) is_possible: bool,
    /// The step counts as done without being executed, because fencing or a live migration implies it.
    pub(super) is_pseudo: bool,
    /// The step belongs to a live migration, so it does not affect dependents.
    pub(super) is_migration: bool,
    /// The step is impossible because its service is blocked until an operator acts. Dependent steps are blocked too.
    pub(super) is_blocked: bool,
    /// The part that made this step impossible.
    pub(super) blocked_by: Option<PartIndex>,
    pub(super) milestone: Option<Milestone>,
}

impl GraphStep {
    /// The flags that edges propagate.
    const fn state(&self) -> (bool, bool, bool) {
        (self.is_wanted, self.is_possible, self.is_migration)
    }
}

/// A work-list entry: a milestone or edge to evaluate again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WorkItem {
    Milestone(usize),
    Edge(usize),
}

/// A pseudo-action that stands for the completion of several steps.
#[derive(Clone, Debug)]
pub(super) struct Milestone {
    pub(super) steps: Vec<StepIndex>,
    /// How many steps must be possible.
    pub(super) needs: Required,
    /// A member or instance has no such step, so `Required::All` cannot be met.
    pub(super) is_incomplete: bool,
    /// The milestone affects dependents even if all its steps belong to live migrations.
    pub(super) affects_dependents: bool,
}

/// How many steps of a milestone must be possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Required {
    /// All steps of the milestone must be possible.
    All,
    /// At least this many, whatever happens to the others.
    AtLeast(usize),
}

/// An ordering edge: `first` precedes `then` if both are executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OrderingEdge {
    pub(super) first: StepIndex,
    pub(super) then: StepIndex,
    pub(super) flags: EdgeFlags,
}

/// The implications of an ordering edge, besides the order itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EdgeFlags {
    /// If `first` is wanted, so is `then`.
    pub(super) implies_then: bool,
    /// If `first` is impossible, so is `then`.
    pub(super) requires_first: bool,
    /// If `then` is wanted, so is `first`.
    pub(super) implies_first: bool,
    /// If `then` is wanted, `first` cannot be part of a live migration, unless `then` is too.
    pub(super) prevents_migration: bool,
    /// If `then` is impossible, `first` is wanted: a service that cannot be started again is stopped.
    pub(super) stops_if_impossible: bool,
    /// If `first` is wanted but impossible, `then` is impossible.
    pub(super) blocks_if_wanted: bool,
    /// If `first` is impossible, `then` is too, unless it has already happened.
    pub(super) blocks_if_pending: bool,
    /// The edge is dropped if `first` is the stop of a live migration.
    pub(super) ignores_migration: bool,
}

impl EdgeFlags {
    /// An edge that only orders two actions, and makes neither depend on the other.
    pub(super) const ORDER_ONLY: Self = Self {
        implies_then: false,
        requires_first: false,
        implies_first: false,
        prevents_migration: false,
        stops_if_impossible: false,
        blocks_if_wanted: false,
        blocks_if_pending: false,
        ignores_migration: false,
    };
    /// An optional ordering constraint.
    pub(super) const OPTIONAL: Self = Self { ignores_migration: true, ..Self::ORDER_ONLY };
    /// `then` waits for `first`, but does not depend on it afterwards.
    pub(super) const BLOCKS_IF_PENDING: Self = Self { blocks_if_pending: true, ..Self::ORDER_ONLY };
    /// `then` requires `first`, and is repeated whenever `first` is.
    pub(super) const MANDATORY: Self = Self { implies_then: true, requires_first: true, ..Self::ORDER_ONLY };
    /// `then` is blocked for as long as `first` is impossible.
    pub(super) const REQUIRES_FIRST: Self = Self { requires_first: true, ..Self::ORDER_ONLY };
    /// `then` is repeated whenever `first` is.
    pub(super) const IMPLIES_THEN: Self = Self { implies_then: true, ..Self::ORDER_ONLY };
    /// Wanting `then` forces `first` to run before it.
    pub(super) const IMPLIES_FIRST: Self = Self { implies_first: true, ..Self::ORDER_ONLY };
    /// A dependent stops (`first`) before the service that it needs (`then`). The edge between their starts forces that
    /// stop.
    pub(super) const DEPENDENT_STOP: Self = Self { prevents_migration: true, ..Self::ORDER_ONLY };
    /// The stop order of group members: like `IMPLIES_FIRST`, and a member that cannot stop blocks the others.
    pub(super) const GROUP_STOP: Self = Self { implies_first: true, blocks_if_wanted: true, ..Self::ORDER_ONLY };
    /// The edge from a service's stop to its own start.
    pub(super) const RESTART: Self = Self {
        implies_then: true,
        implies_first: true,
        stops_if_impossible: true,
        blocks_if_wanted: true,
        ..Self::ORDER_ONLY
    };
}

/// The action graph: all steps and ordering edges.
#[derive(Clone, Debug, Default)]
pub(super) struct ActionGraph {
    pub(super) all: Vec<GraphStep>,
    pub(super) edges: Vec<OrderingEdge>,
    /// The steps by part, task and node.
    index: BTreeMap<(Option<PartIndex>, Task, Option<NodeIndex>), StepIndex>,
    milestones: BTreeMap<(PartIndex, Task), StepIndex>,
}

impl ActionGraph {
    /// Returns the step for this part, task and node, creating it if needed. It is wanted if any caller passes
    /// `is_wanted`.
    pub(super) fn add(&mut self, part: PartIndex, task: Task, node: Option<NodeIndex>, is_wanted: bool) -> StepIndex {
        self.insert(Some(part), task, node, is_wanted)
    }

    /// Adds a wanted action on a node, such as fencing.
    pub(super) fn add_for_node(&mut self, task: Task, node: NodeIndex) -> StepIndex {
        self.insert(None, task, Some(node), true)
    }

    fn insert(&mut self, part: Option<PartIndex>, task: Task, node: Option<NodeIndex>, is_wanted: bool) -> StepIndex {
        if let Some(index) = self.index.get(&(part, task, node)) {
            self.all[index.0].is_wanted |= is_wanted;
            return *index;
        }
        let is_possible = node.is_some();
        let is_fixed = false;
        let is_pseudo = false;
        let is_migration = false;
        let is_blocked = false;
        let blocked_by = None;
        let milestone = None;
        let step = GraphStep {
            part,
            task,
            node,
            is_wanted,
            is_fixed,
            is_possible,
            is_pseudo,
            is_migration,
            is_blocked,
            blocked_by,
            milestone,
        };
        let index = self.push(step);
        self.index.insert((part, task, node), index);
        index
    }

    fn push(&mut self, step: GraphStep) -> StepIndex {
        self.all.push(step);
        StepIndex(self.all.len() - 1)
    }

    /// Returns the milestone for this part and task, creating it from `milestone` if needed.
    pub(super) fn add_milestone(&mut self, part: PartIndex, task: Task, milestone: Milestone) -> StepIndex {
        if let Some(index) = self.milestones.get(&(part, task)) {
            return *index;
        }
        let index = self.push_milestone(part, task, milestone);
        self.milestones.insert((part, task), index);
        index
    }

    /// Adds a milestone without indexing it, so it is never shared.
    pub(super) fn push_milestone(&mut self, part: PartIndex, task: Task, milestone: Milestone) -> StepIndex {
        let step = GraphStep {
            part: Some(part),
            task,
            node: None,
            is_wanted: false,
            is_fixed: true,
            is_possible: true,
            is_pseudo: false,
            is_migration: false,
            is_blocked: false,
            blocked_by: None,
            milestone: Some(milestone),
        };
        self.push(step)
    }

    /// Whether a step exists for this part, task and node.
    pub(super) fn has(&self, part: PartIndex, task: Task, node: NodeIndex) -> bool {
        self.index.contains_key(&(Some(part), task, Some(node)))
    }

    /// All steps of a primitive with that task.
    pub(super) fn of_task(&self, part: PartIndex, task: Task) -> Vec<StepIndex> {
        let from = (Some(part), task, None);
        let own = self.index.range(from..).take_while(|((owner, kind, _), _)| *owner == Some(part) && *kind == task);
        own.map(|(_, index)| *index).collect()
    }

    /// The step itself or, for a milestone, all steps that it stands for.
    pub(super) fn leaf_steps(&self, step: StepIndex) -> Vec<StepIndex> {
        match &self.all[step.0].milestone {
            Some(milestone) => milestone.steps.iter().flat_map(|step| self.leaf_steps(*step)).collect(),
            None => vec![step],
        }
    }

    /// Every step with one of these tasks, milestones left out.
    pub(super) fn with_tasks(&self, tasks: &[Task]) -> Vec<StepIndex> {
        let matches = |step: &GraphStep| step.milestone.is_none() && tasks.contains(&step.task);
        (0..self.all.len()).filter(|index| matches(&self.all[*index])).map(StepIndex).collect()
    }

    /// Adds an ordering edge, unless both ends are the same step.
    pub(super) fn add_edge(&mut self, first: StepIndex, then: StepIndex, flags: EdgeFlags) {
        if first != then {
            self.edges.push(OrderingEdge { first, then, flags });
        }
    }

    /// All steps ordered after this one, directly or transitively.
    pub(super) fn successors(&self, step: StepIndex) -> BTreeSet<StepIndex> {
        let mut next = vec![Vec::new(); self.all.len()];
        for edge in &self.edges {
            self.leaf_steps(edge.first).into_iter().for_each(|first| next[first.0].push(edge.then));
        }
        let mut found = BTreeSet::new();
        let mut left = vec![step];
        while let Some(first) = left.pop() {
            left.extend(next[first.0].iter().filter(|then| found.insert(**then)));
        }
        found
    }

    /// Propagates the wanted and possible flags along the edges until nothing changes. Only edges and milestones next
    /// to a changed step are evaluated again.
    pub(super) fn settle(&mut self) {
        let mut incident: Vec<Vec<WorkItem>> = vec![Vec::new(); self.all.len()];
        let mut work = BTreeSet::new();
        for (index, step) in self.all.iter().enumerate() {
            for part in step.milestone.iter().flat_map(|milestone| &milestone.steps) {
                incident[part.0].push(WorkItem::Milestone(index));
            }
            if step.milestone.is_some() {
                work.insert(WorkItem::Milestone(index));
            }
        }
        // Most edges start at probes, and those propagate nothing.
        let carries = |edge: &OrderingEdge| self.all[edge.first.0].task != Task::Probe;
        for (index, edge) in self.edges.iter().enumerate().filter(|(_, edge)| carries(edge)) {
            incident[edge.first.0].push(WorkItem::Edge(index));
            incident[edge.then.0].push(WorkItem::Edge(index));
            work.insert(WorkItem::Edge(index));
        }
        let mut later = BTreeSet::new();
        while !work.is_empty() {
            while let Some(next) = work.pop_first() {
                let changed = match next {
                    WorkItem::Milestone(index) => [self.update_milestone(index).then_some(index), None],
                    WorkItem::Edge(index) => self.propagate(self.edges[index]),
                };
                for reached in changed.into_iter().flatten().flat_map(|step| &incident[step]) {
                    if *reached > next {
                        work.insert(*reached)
                    } else {
                        later.insert(*reached)
                    };
                }
            }
            work = std::mem::take(&mut later);
        }
    }

    /// Recomputes a milestone's flags from its steps, and returns whether they changed.
    fn update_milestone(&mut self, index: usize) -> bool {
        let Some(milestone) = &self.all[index].milestone else { return false };
        let mut steps = milestone.steps.iter().map(|step| &self.all[step.0]);
        let is_possible = match milestone.needs {
            Required::All => !milestone.is_incomplete && steps.clone().all(|step| step.is_possible),
            Required::AtLeast(least) => steps.clone().filter(|step| step.is_possible).count() >= least,
        };
        let is_wanted = steps
            .any(|step| step.is_wanted && step.is_possible && (!step.is_migration || milestone.affects_dependents));
        let step = &mut self.all[index];
        let has_changed = (step.is_wanted, step.is_possible) != (is_wanted, is_possible);
        (step.is_wanted, step.is_possible) = (is_wanted, is_possible);
        has_changed
    }

    /// Propagates flags along one edge, and returns the steps that changed.
    fn propagate(
        &mut self,
        OrderingEdge { first: StepIndex(first), then: StepIndex(then), flags }: OrderingEdge,
    ) -> [Option<usize>; 2] {
        let one = &self.all[first];
        let other = &self.all[then];
        let before = (one.state(), other.state());
        let cause = one.blocked_by.or(one.part);
        let wants_then = flags.implies_then && one.is_wanted && !one.is_migration;
        let holds = flags.implies_then || flags.implies_first || flags.prevents_migration || flags.blocks_if_wanted;
        let stops_then = !one.is_possible
            && (flags.requires_first
                || (flags.blocks_if_wanted && (one.is_wanted || (one.is_fixed && other.is_wanted)))
                || (flags.blocks_if_pending && other.is_wanted)
                || (holds && one.is_blocked));
        let wants_first = flags.implies_first && other.is_wanted && !other.is_migration;
        // In a group, even a live migration affects the later members.
        let makes_way = flags.blocks_if_wanted && other.is_wanted;
        let must_stop = flags.stops_if_impossible && !other.is_possible && one.is_possible;
        // Live migration requires that no needed service stops, and that all its own steps are possible.
        let is_own = flags.stops_if_impossible;
        let ends_then = stops_then || !other.is_possible || (is_own && !one.is_migration);
        let is_migration_prevented = flags.prevents_migration && other.is_wanted && !other.is_migration;
        let ends_first = !one.is_possible
            || (is_own && !other.is_migration)
            || (wants_first && other.milestone.is_none())
            || is_migration_prevented;
        if stops_then && other.is_possible && other.milestone.is_none() {
            self.all[then].is_possible = false;
            self.all[then].blocked_by = self.all[then].blocked_by.or(cause);
        }
        self.all[then].is_migration &= !ends_then;
        self.all[first].is_migration &= !ends_first;
        self.all[then].is_wanted |= wants_then && !self.all[then].is_fixed;
        self.all[first].is_wanted |= (wants_first || must_stop || makes_way) && !self.all[first].is_fixed;
        let after = (self.all[first].state(), self.all[then].state());
        [(before.0 != after.0).then_some(first), (before.1 != after.1).then_some(then)]
    }

    /// Whether a step is wanted and possible, and so in the plan. For a milestone, whether any of its steps is.
    pub(super) fn is_planned(&self, StepIndex(index): StepIndex) -> bool {
        let step = &self.all[index];
        match &step.milestone {
            Some(milestone) => milestone.steps.iter().any(|step| self.is_planned(*step)),
            None => step.is_wanted && step.is_possible,
        }
    }
}
