//! The action graph: steps, and the ordering edges (`Bond`) between them.
//!
//! A step is a candidate action with two flags, *wanted* and *possible*. Edges propagate both until nothing changes. A
//! step can only become wanted and only become impossible, so this terminates. Steps that end up wanted and possible
//! are executed.
//!
//! A milestone is a pseudo-action for a condition such as "all instances have started". It keeps the number of edges
//! between groups and clones small.

use std::collections::{BTreeMap, BTreeSet};

use super::machine::NodeIndex;
use super::part::PartIndex;
use crate::plan::Task;

/// The index of a step in `Steps::all`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StepIndex(pub(super) usize);

/// A candidate action, or a milestone.
#[derive(Clone, Debug)]
pub(super) struct Step {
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
    pub(super) is_pretended: bool,
    /// The step belongs to a live migration, so it does not affect dependents.
    pub(super) is_live: bool,
    /// The step is impossible because its service is blocked until an operator acts. Dependent steps are blocked too.
    pub(super) is_stuck: bool,
    /// The part that made this step impossible.
    pub(super) because_of: Option<PartIndex>,
    pub(super) milestone: Option<Milestone>,
}

impl Step {
    /// The flags that edges propagate.
    const fn state(&self) -> (bool, bool, bool) {
        (self.is_wanted, self.is_possible, self.is_live)
    }
}

/// A work-list entry: a milestone or edge to evaluate again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Milestone(usize),
    Bond(usize),
}

/// A pseudo-action that stands for the completion of several steps.
#[derive(Clone, Debug)]
pub(super) struct Milestone {
    pub(super) steps: Vec<StepIndex>,
    /// How many steps must be possible.
    pub(super) needs: Needs,
    /// A member or instance has no such step, so `Needs::All` cannot be met.
    pub(super) is_incomplete: bool,
    /// The milestone affects dependents even if all its steps belong to live migrations.
    pub(super) is_noticed: bool,
}

/// How many steps of a milestone must be possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// All steps.
    All,
    /// At least this many, whatever happens to the others.
    Least(usize),
}

/// An ordering edge: `first` precedes `then` if both are executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bond {
    pub(super) first: StepIndex,
    pub(super) then: StepIndex,
    pub(super) force: Force,
}

/// The implications of an ordering edge, besides the order itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Force {
    /// If `first` is wanted, so is `then`.
    pub(super) drags: bool,
    /// If `first` is impossible, so is `then`.
    pub(super) gates: bool,
    /// If `then` is wanted, so is `first`.
    pub(super) demands: bool,
    /// If `then` is wanted, `first` cannot be part of a live migration, unless `then` is too.
    pub(super) grounds: bool,
    /// If `then` is impossible, `first` is wanted: a service that cannot be started again is stopped.
    pub(super) gives_up: bool,
    /// If `first` is wanted but impossible, `then` is impossible.
    pub(super) blocks: bool,
    /// If `first` is impossible, `then` is too, unless it has already happened.
    pub(super) holds_up: bool,
    /// The edge is dropped if `first` is the stop of a live migration.
    pub(super) yields: bool,
}

impl Force {
    /// Order only.
    pub(super) const LOOSE: Self = Self {
        drags: false,
        gates: false,
        demands: false,
        grounds: false,
        gives_up: false,
        blocks: false,
        holds_up: false,
        yields: false,
    };
    /// An optional ordering constraint.
    pub(super) const OPTIONAL: Self = Self { yields: true, ..Self::LOOSE };
    /// `then` waits for `first`, but does not depend on it afterwards.
    pub(super) const HOLDS_UP: Self = Self { holds_up: true, ..Self::LOOSE };
    /// `then` requires `first`, and is repeated whenever `first` is.
    pub(super) const NEEDS: Self = Self { drags: true, gates: true, ..Self::LOOSE };
    /// `then` is blocked for as long as `first` is impossible.
    pub(super) const WAITS: Self = Self { gates: true, ..Self::LOOSE };
    /// `then` is repeated whenever `first` is.
    pub(super) const DRAGS: Self = Self { drags: true, ..Self::LOOSE };
    /// Wanting `then` forces `first` to run before it.
    pub(super) const DEMANDS: Self = Self { demands: true, ..Self::LOOSE };
    /// A dependent stops (`first`) before the service that it needs (`then`). The edge between their starts forces that
    /// stop.
    pub(super) const GROUNDS: Self = Self { grounds: true, ..Self::LOOSE };
    /// The stop order of group members: like `DEMANDS`, and a member that cannot stop blocks the others.
    pub(super) const UNSTACKS: Self = Self { demands: true, blocks: true, ..Self::LOOSE };
    /// The edge from a service's stop to its own start.
    pub(super) const RESTART: Self = Self { drags: true, demands: true, gives_up: true, blocks: true, ..Self::LOOSE };
}

/// The action graph: all steps and ordering edges.
#[derive(Clone, Debug, Default)]
pub(super) struct Steps {
    pub(super) all: Vec<Step>,
    pub(super) bonds: Vec<Bond>,
    /// The steps by part, task and node.
    index: BTreeMap<(Option<PartIndex>, Task, Option<NodeIndex>), StepIndex>,
    milestones: BTreeMap<(PartIndex, Task), StepIndex>,
}

impl Steps {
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
        let (is_fixed, is_pretended, is_live, is_stuck) = (false, false, false, false);
        let (because_of, milestone) = (None, None);
        let step = Step {
            part,
            task,
            node,
            is_wanted,
            is_fixed,
            is_possible,
            is_pretended,
            is_live,
            is_stuck,
            because_of,
            milestone,
        };
        let index = self.push(step);
        self.index.insert((part, task, node), index);
        index
    }

    fn push(&mut self, step: Step) -> StepIndex {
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
        let step = Step {
            part: Some(part),
            task,
            node: None,
            is_wanted: false,
            is_fixed: true,
            is_possible: true,
            is_pretended: false,
            is_live: false,
            is_stuck: false,
            because_of: None,
            milestone: Some(milestone),
        };
        self.push(step)
    }

    /// Whether a step exists for this part, task and node.
    pub(super) fn has(&self, part: PartIndex, task: Task, node: NodeIndex) -> bool {
        self.index.contains_key(&(Some(part), task, Some(node)))
    }

    /// All steps of a primitive with that task.
    pub(super) fn of(&self, part: PartIndex, task: Task) -> Vec<StepIndex> {
        let from = (Some(part), task, None);
        let own = self.index.range(from..).take_while(|((owner, kind, _), _)| *owner == Some(part) && *kind == task);
        own.map(|(_, index)| *index).collect()
    }

    /// The step itself or, for a milestone, all steps that it stands for.
    pub(super) fn parts_of(&self, step: StepIndex) -> Vec<StepIndex> {
        match &self.all[step.0].milestone {
            Some(milestone) => milestone.steps.iter().flat_map(|step| self.parts_of(*step)).collect(),
            None => vec![step],
        }
    }

    /// Every step with one of these tasks, milestones left out.
    pub(super) fn with(&self, tasks: &[Task]) -> Vec<StepIndex> {
        let fits = |step: &Step| step.milestone.is_none() && tasks.contains(&step.task);
        (0..self.all.len()).filter(|index| fits(&self.all[*index])).map(StepIndex).collect()
    }

    /// Adds an ordering edge, unless both ends are the same step.
    pub(super) fn bind(&mut self, first: StepIndex, then: StepIndex, force: Force) {
        if first != then {
            self.bonds.push(Bond { first, then, force });
        }
    }

    /// All steps ordered after this one, directly or transitively.
    pub(super) fn after(&self, step: StepIndex) -> BTreeSet<StepIndex> {
        let mut next = vec![Vec::new(); self.all.len()];
        for bond in &self.bonds {
            self.parts_of(bond.first).into_iter().for_each(|first| next[first.0].push(bond.then));
        }
        let (mut found, mut left) = (BTreeSet::new(), vec![step]);
        while let Some(first) = left.pop() {
            left.extend(next[first.0].iter().filter(|then| found.insert(**then)));
        }
        found
    }

    /// Propagates the wanted and possible flags along the edges until nothing changes. Only edges and milestones next
    /// to a changed step are evaluated again.
    pub(super) fn settle(&mut self) {
        let mut touching: Vec<Vec<Work>> = vec![Vec::new(); self.all.len()];
        let mut work = BTreeSet::new();
        for (index, step) in self.all.iter().enumerate() {
            for part in step.milestone.iter().flat_map(|milestone| &milestone.steps) {
                touching[part.0].push(Work::Milestone(index));
            }
            if step.milestone.is_some() {
                work.insert(Work::Milestone(index));
            }
        }
        // Most edges start at probes, and those propagate nothing.
        let carries = |bond: &Bond| self.all[bond.first.0].task != Task::Probe;
        for (index, bond) in self.bonds.iter().enumerate().filter(|(_, bond)| carries(bond)) {
            touching[bond.first.0].push(Work::Bond(index));
            touching[bond.then.0].push(Work::Bond(index));
            work.insert(Work::Bond(index));
        }
        let mut later = BTreeSet::new();
        while !work.is_empty() {
            while let Some(next) = work.pop_first() {
                let changed = match next {
                    Work::Milestone(index) => [self.sum_up(index).then_some(index), None],
                    Work::Bond(index) => self.carry(self.bonds[index]),
                };
                for reached in changed.into_iter().flatten().flat_map(|step| &touching[step]) {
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
    fn sum_up(&mut self, index: usize) -> bool {
        let Some(milestone) = &self.all[index].milestone else { return false };
        let mut steps = milestone.steps.iter().map(|step| &self.all[step.0]);
        let is_possible = match milestone.needs {
            Needs::All => !milestone.is_incomplete && steps.clone().all(|step| step.is_possible),
            Needs::Least(least) => steps.clone().filter(|step| step.is_possible).count() >= least,
        };
        let is_wanted = steps.any(|step| step.is_wanted && step.is_possible && (!step.is_live || milestone.is_noticed));
        let step = &mut self.all[index];
        let has_changed = (step.is_wanted, step.is_possible) != (is_wanted, is_possible);
        (step.is_wanted, step.is_possible) = (is_wanted, is_possible);
        has_changed
    }

    /// Propagates flags along one edge, and returns the steps that changed.
    fn carry(&mut self, Bond { first: StepIndex(first), then: StepIndex(then), force }: Bond) -> [Option<usize>; 2] {
        let (one, other) = (&self.all[first], &self.all[then]);
        let before = (one.state(), other.state());
        let cause = one.because_of.or(one.part);
        let wants_then = force.drags && one.is_wanted && !one.is_live;
        let holds = force.drags || force.demands || force.grounds || force.blocks;
        let stops_then = !one.is_possible
            && (force.gates
                || (force.blocks && (one.is_wanted || (one.is_fixed && other.is_wanted)))
                || (force.holds_up && other.is_wanted)
                || (holds && one.is_stuck));
        let wants_first = force.demands && other.is_wanted && !other.is_live;
        // In a group, even a live migration affects the later members.
        let makes_way = force.blocks && other.is_wanted;
        let gives_up = force.gives_up && !other.is_possible && one.is_possible;
        // Live migration requires that no needed service stops, and that all its own steps are possible.
        let is_own = force.gives_up;
        let ends_then = stops_then || !other.is_possible || (is_own && !one.is_live);
        let is_grounded = force.grounds && other.is_wanted && !other.is_live;
        let ends_first =
            !one.is_possible || (is_own && !other.is_live) || (wants_first && other.milestone.is_none()) || is_grounded;
        if stops_then && other.is_possible && other.milestone.is_none() {
            self.all[then].is_possible = false;
            self.all[then].because_of = self.all[then].because_of.or(cause);
        }
        self.all[then].is_live &= !ends_then;
        self.all[first].is_live &= !ends_first;
        self.all[then].is_wanted |= wants_then && !self.all[then].is_fixed;
        self.all[first].is_wanted |= (wants_first || gives_up || makes_way) && !self.all[first].is_fixed;
        let after = (self.all[first].state(), self.all[then].state());
        [(before.0 != after.0).then_some(first), (before.1 != after.1).then_some(then)]
    }

    /// Whether a step is wanted and possible, and so in the plan. For a milestone, whether any of its steps is.
    pub(super) fn is_done(&self, StepIndex(index): StepIndex) -> bool {
        let step = &self.all[index];
        match &step.milestone {
            Some(milestone) => milestone.steps.iter().any(|step| self.is_done(*step)),
            None => step.is_wanted && step.is_possible,
        }
    }
}
