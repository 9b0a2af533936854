//! Steps and the bonds between them.
//!
//! A step is something that could be done. It is *wanted* or not, and *possible* or not; bonds carry both from one step to
//! another until nothing changes. A step only ever becomes wanted, and only ever becomes impossible, so that ends. What is
//! wanted and possible in the end is done.
//!
//! A milestone is no action: it stands for "all instances have started" and the like, so that orders between services with
//! many parts stay few.

use std::collections::{BTreeMap, BTreeSet};

use super::machine::NodeIndex;
use super::part::PartIndex;
use crate::plan::Task;

/// A step of this round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StepIndex(pub(super) usize);

/// Something that could be done.
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// `None` for what is done to a node.
    pub(super) part: Option<PartIndex>,
    pub(super) task: Task,
    /// `None` where nobody knows where it could be done.
    pub(super) node: Option<NodeIndex>,
    pub(super) is_wanted: bool,
    /// Nobody may want it later: its service is not managed.
    pub(super) is_fixed: bool,
    pub(super) is_possible: bool,
    /// Nobody has to do it: its node is fenced, or the service has come while it runs.
    pub(super) is_pretended: bool,
    /// Others do not notice it, since the service moves while it runs.
    pub(super) is_live: bool,
    /// It cannot be done since nobody but an operator may touch the service. Who comes after it has to wait for that.
    pub(super) is_stuck: bool,
    /// Which step made it impossible.
    pub(super) because_of: Option<PartIndex>,
    pub(super) milestone: Option<Milestone>,
}

impl Step {
    /// What bonds look at.
    const fn state(&self) -> (bool, bool, bool) {
        (self.is_wanted, self.is_possible, self.is_live)
    }
}

/// Something to look at again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Milestone(usize),
    Bond(usize),
}

/// What a milestone stands for.
#[derive(Clone, Debug)]
pub(super) struct Milestone {
    pub(super) steps: Vec<StepIndex>,
    /// How many steps must be possible.
    pub(super) needs: Needs,
    /// A part of it has no such step, so not all can be done.
    pub(super) is_incomplete: bool,
    /// Others notice it even if all that is done is that services move while they run.
    pub(super) is_noticed: bool,
}

/// How many steps of a milestone must be possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// Every one.
    All,
    /// So many; it is reached when these are, whatever happens to others.
    Least(usize),
}

/// `first` comes before `then`, if both are done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bond {
    pub(super) first: StepIndex,
    pub(super) then: StepIndex,
    pub(super) force: Force,
}

/// What a bond carries besides the order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Force {
    /// If `first` is done, `then` is.
    pub(super) drags: bool,
    /// If `first` cannot be done, `then` cannot.
    pub(super) gates: bool,
    /// If `then` is done, `first` is.
    pub(super) demands: bool,
    /// If `then` is done, `first` does not move while it runs, unless `then` does so, too.
    pub(super) grounds: bool,
    /// If `then` cannot be done, `first` is: what cannot be started again is stopped.
    pub(super) gives_up: bool,
    /// If `first` should be done and cannot, `then` cannot.
    pub(super) blocks: bool,
    /// If `first` cannot be done, `then` cannot, unless it was done long ago.
    pub(super) holds_up: bool,
    /// It does not hold if `first` is the stop of something that moves while it runs.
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
    /// An order that is no more than a wish.
    pub(super) const OPTIONAL: Self = Self { yields: true, ..Self::LOOSE };
    /// `then` waits for `first`, and then has nothing to do with it any more.
    pub(super) const HOLDS_UP: Self = Self { holds_up: true, ..Self::LOOSE };
    /// `then` has no sense without `first`, and is done again with it.
    pub(super) const NEEDS: Self = Self { drags: true, gates: true, ..Self::LOOSE };
    /// `then` can wait for ever.
    pub(super) const WAITS: Self = Self { gates: true, ..Self::LOOSE };
    /// `then` is done again with `first`.
    pub(super) const DRAGS: Self = Self { drags: true, ..Self::LOOSE };
    /// `first` must be out of the way of `then`.
    pub(super) const DEMANDS: Self = Self { demands: true, ..Self::LOOSE };
    /// What stands on `then` goes down before it. That it does is a matter of its start, which needs that of the other.
    pub(super) const GROUNDS: Self = Self { grounds: true, ..Self::LOOSE };
    /// Members of a group: as `DEMANDS`, and who cannot stop holds up the others.
    pub(super) const UNSTACKS: Self = Self { demands: true, blocks: true, ..Self::LOOSE };
    /// A service's own stop and start.
    pub(super) const RESTART: Self = Self { drags: true, demands: true, gives_up: true, blocks: true, ..Self::LOOSE };
}

/// All steps and bonds.
#[derive(Clone, Debug, Default)]
pub(super) struct Steps {
    pub(super) all: Vec<Step>,
    pub(super) bonds: Vec<Bond>,
    /// By part, task and node.
    index: BTreeMap<(Option<PartIndex>, Task, Option<NodeIndex>), StepIndex>,
    milestones: BTreeMap<(PartIndex, Task), StepIndex>,
}

impl Steps {
    /// The step, made if it is not there; wanted if anybody wants it.
    pub(super) fn add(&mut self, part: PartIndex, task: Task, node: Option<NodeIndex>, is_wanted: bool) -> StepIndex {
        self.insert(Some(part), task, node, is_wanted)
    }

    /// Something that has to be done to a node.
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

    /// The milestone of that part and task, made of `steps` if it is not there.
    pub(super) fn add_milestone(&mut self, part: PartIndex, task: Task, milestone: Milestone) -> StepIndex {
        if let Some(index) = self.milestones.get(&(part, task)) {
            return *index;
        }
        let index = self.push_milestone(part, task, milestone);
        self.milestones.insert((part, task), index);
        index
    }

    /// A milestone that nobody else will ask for.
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

    /// Whether anybody has named that step.
    pub(super) fn has(&self, part: PartIndex, task: Task, node: NodeIndex) -> bool {
        self.index.contains_key(&(Some(part), task, Some(node)))
    }

    /// All steps of a primitive with that task.
    pub(super) fn of(&self, part: PartIndex, task: Task) -> Vec<StepIndex> {
        let from = (Some(part), task, None);
        let own = self.index.range(from..).take_while(|((owner, kind, _), _)| *owner == Some(part) && *kind == task);
        own.map(|(_, index)| *index).collect()
    }

    /// The step itself, or all that a milestone stands for.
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

    /// Ties two steps together; a step is never tied to itself.
    pub(super) fn bind(&mut self, first: StepIndex, then: StepIndex, force: Force) {
        if first != then {
            self.bonds.push(Bond { first, then, force });
        }
    }

    /// Every step that is bound to come after this one, over however many others.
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

    /// Carries wishes and obstacles along the bonds until nothing changes. What no change has reached is not looked at again.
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
        // Most bonds are those of probes, which carry nothing.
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

    /// What a milestone is follows from its steps.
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

    /// Carries along a bond, and says which steps have changed.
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
        // In a group even a journey is noticed by the members above.
        let makes_way = force.blocks && other.is_wanted;
        let gives_up = force.gives_up && !other.is_possible && one.is_possible;
        // A service moves while it runs only if nothing that it needs goes down, and if it can do all of it.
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

    /// Whether a step is done in the end, or a milestone has something to wait for.
    pub(super) fn is_done(&self, StepIndex(index): StepIndex) -> bool {
        let step = &self.all[index];
        match &step.milestone {
            Some(milestone) => milestone.steps.iter().any(|step| self.is_done(*step)),
            None => step.is_wanted && step.is_possible,
        }
    }
}
