//! Model-checks the generation rules in every order of events, with `stateright`.
//!
//! Comparing, deciding and rotating use the production functions (`generation`). *When* they are called is modelled
//! separately here, in steps that are each immediately durable. A resource has one peer, so the third node swaps places
//! with the second: it is blank at first, and stale when it returns.
//!
//! Each write has its own block, so a disk's data and its bitmap are both sets of writes.
//!
//! The model has no caches, packets, disk failures or cluster manager.

use shimai_generation::{self as generation, Context, Decision, HistoryRules, Outcome, Policies, RefuseReason, Tuple};
use shimai_model::generation_id::{GenerationId, GenerationSet};
use shimai_model::state::{DiskState, Role};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::runner::{IS_SAMPLED, env_number};

/// The v08 rules, whose shorter history is all that a peer sees with either metadata format.
const RULES: HistoryRules = HistoryRules::V08;

/// A set of writes, with one bit each. Two writes allow one on each side of a split brain.
type Blocks = u8;
const ALL: Blocks = 0b11;

/// Current, bitmap, and the history.
type Ids = [GenerationId; 4];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    ids: Ids,
    data: Blocks,
    dirty: Blocks,
    is_consistent: bool,
    /// True if the node has agreed to become a resync target.
    is_outdated: bool,
    has_crashed: bool,
    is_primary: bool,
    /// True if the peer may have this node's current generation, although the bitmap is based on another.
    target_may_be_done: bool,
    /// For the invariants only: the node was Primary without a peer since it was last in sync.
    was_alone: bool,
}

/// The stage of a resync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Stage {
    Decided,
    /// The source has written the resync ID.
    IdWritten,
    /// The target has written the resync ID too.
    Running,
    TargetDone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Resync {
    source: usize,
    stage: Stage,
    /// The source's generations as the target knows them.
    known_to_target: Ids,
    /// True if the resync started between equal generations, and the target has requested nothing yet.
    is_unconfirmed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Link {
    Disconnected,
    Syncing(Resync),
    Equal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct State {
    /// The three nodes. The last one is switched off.
    nodes: [Node; 3],
    link: Link,
    written: Blocks,
    /// The acknowledged writes that have not been deliberately discarded.
    acknowledged: Blocks,
    faults: u64,
    has_swapped: bool,
    /// For the invariants only: a source has rolled back a resync that its target had started, which causes a full
    /// resync.
    has_rolled_back: bool,
    /// The reason, if the last step was a refused handshake.
    refusal: Option<Refusal>,
    /// The invariant that a step has violated, if any.
    violated: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Refusal {
    SplitBrain,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Promote(usize),
    Demote(usize),
    Write(usize),
    /// A node crashes. The second field is the only node whose disk a write in flight reached, if any.
    Crash(usize, Option<usize>),
    Cut,
    /// The nodes connect, with `--discard-my-data` on the given node, if any.
    Connect(Option<usize>),
    /// The resync advances by one step.
    Sync,
    /// The second and third nodes swap places. With `invalidates`, the incoming node is invalidated.
    Swap {
        invalidates: bool,
    },
}

/// The maximum number of IDs in a state: four each for three nodes and for `Resync::known_to_target`.
const IDS_MAX: usize = 16;

const fn name(index: usize) -> u64 {
    (index as u64 + 1) << 8
}

fn tuple([current, bitmap, history @ ..]: Ids) -> Tuple {
    Tuple { current, bitmap, history, ..Tuple::default() }
}

fn ids(tuple: &Tuple) -> Ids {
    [tuple.current, tuple.bitmap, tuple.history[0], tuple.history[1]]
}

/// Returns the lowest block in `blocks`, or the empty set.
fn first(blocks: Blocks) -> Blocks {
    blocks & blocks.wrapping_neg()
}

impl Node {
    fn rotate<T>(&mut self, change: impl FnOnce(&mut GenerationSet) -> T) -> T {
        let mut set = GenerationSet::default();
        [set.current, set.bitmap[0], set.history[0], set.history[1]] = self.ids;
        let result = change(&mut set);
        self.ids = ids(&generation::tuple_of(&set, 0));
        result
    }

    fn restart(&mut self) {
        self.has_crashed |= std::mem::take(&mut self.is_primary);
        self.target_may_be_done = self.rotate(|set| generation::resync_may_have_ended(set, 0));
    }
}

impl State {
    fn may(&self, step: Step) -> bool {
        let is_disconnected = self.link == Link::Disconnected;
        let nodes = &self.nodes;
        let can_write = |node: usize| {
            let waits = matches!(self.link, Link::Syncing(resync) if resync.stage == Stage::Decided);
            nodes[node].is_primary && self.written != ALL && !waits
        };
        match step {
            Step::Promote(node) => {
                let is_free = is_disconnected || self.link == Link::Equal && !nodes[1 - node].is_primary;
                nodes[node].is_consistent && !nodes[node].is_outdated && !nodes[node].is_primary && is_free
            }
            Step::Demote(node) => nodes[node].is_primary,
            Step::Write(node) => can_write(node),
            Step::Crash(node, reached) => {
                reached.is_none_or(|at| can_write(node) && (at == node || self.is_mirrored()))
            }
            Step::Cut => !is_disconnected,
            Step::Connect(None) => is_disconnected,
            Step::Connect(Some(loser)) => self.refusal == Some(Refusal::SplitBrain) && !nodes[loser].is_primary,
            Step::Sync => matches!(self.link, Link::Syncing(_)),
            Step::Swap { .. } => !nodes[1].is_primary,
        }
    }

    fn after(mut self, step: Step) -> Self {
        self.refusal = None;
        self.faults += u64::from(matches!(step, Step::Crash(..) | Step::Cut | Step::Swap { .. }));
        match step {
            Step::Promote(node) => self.promote(node),
            Step::Demote(node) => self.nodes[node].is_primary = false,
            Step::Write(node) => self.write(node),
            Step::Crash(node, reached) => self.crash(node, reached),
            Step::Cut => self.disconnect(&[0, 1]),
            Step::Connect(loser) => self.connect(loser),
            Step::Sync => self.sync(),
            Step::Swap { invalidates } => self.swap(invalidates),
        }
        self.renumber_ids();
        self
    }

    /// Renumbers the IDs in order of appearance, so that states that differ only in random IDs are equal. Resync
    /// offsets are preserved.
    fn renumber_ids(&mut self) {
        let known_to_target =
            if let Link::Syncing(resync) = &mut self.link { &mut resync.known_to_target[..] } else { &mut [] };
        let mut seen = Vec::with_capacity(IDS_MAX);
        for id in
            self.nodes.iter_mut().flat_map(|node| &mut node.ids).chain(known_to_target).filter(|id| id.0 >= name(0))
        {
            let old = id.0 % GenerationId::SYNC_OFFSET;
            let index = seen.iter().position(|other| *other == old).unwrap_or(seen.len());
            seen.extend((index == seen.len()).then_some(old));
            id.0 = id.0 - old + name(index);
        }
    }

    fn is_mirrored(&self) -> bool {
        self.link == Link::Equal || matches!(self.link, Link::Syncing(resync) if resync.stage >= Stage::Running)
    }

    fn promote(&mut self, node: usize) {
        self.nodes[node].is_primary = true;
        if self.link == Link::Disconnected {
            self.continue_alone(node);
        }
    }

    fn continue_alone(&mut self, node: usize) {
        self.nodes[node].was_alone = true;
        if std::mem::take(&mut self.nodes[node].target_may_be_done) || self.nodes[node].ids[1].is_none() {
            let random = name(IDS_MAX + node);
            self.nodes[node].rotate(|set| generation::new_current(set, 0, random, false, RULES));
        }
    }

    fn write(&mut self, node: usize) {
        let block = first(!self.written);
        self.written |= block;
        self.acknowledged |= block;
        self.nodes[node].data |= block;
        match self.is_mirrored() {
            true => self.nodes[1 - node].data |= block,
            false => self.nodes[node].dirty |= block,
        }
        let [own, peer] = [node, 1 - node].map(|side| self.nodes[side]);
        if self.link == Link::Disconnected && peer.is_consistent && own.ids[0].same_as(peer.ids[0]) && !self.has_swapped
        {
            self.violated = Some("G1");
        }
    }

    fn crash(&mut self, node: usize, reached: Option<usize>) {
        if let Some(reached) = reached {
            let block = first(!self.written);
            self.written |= block;
            self.nodes[reached].data |= block;
            // The activity log marks the block.
            self.nodes[node].dirty |= block;
        }
        self.nodes[node].restart();
        self.disconnect(&[1 - node]);
    }

    /// Ends the connection, and lets `survivors` react to that.
    fn disconnect(&mut self, survivors: &[usize]) {
        let link = std::mem::replace(&mut self.link, Link::Disconnected);
        for &node in survivors.iter().filter(|_| link != Link::Disconnected) {
            if let Link::Syncing(Resync { source, stage, is_unconfirmed, .. }) = link
                && source == node
            {
                if is_unconfirmed {
                    self.has_rolled_back |= stage == Stage::Running;
                    self.nodes[node].rotate(|set| generation::resync_finished_source(set, 0, RULES));
                }
                self.nodes[node].target_may_be_done |= stage >= Stage::IdWritten;
            }
            if self.nodes[node].is_primary {
                self.continue_alone(node);
            }
        }
    }

    fn swap(&mut self, invalidates: bool) {
        self.crash(1, None);
        self.nodes.swap(1, 2);
        self.has_swapped = true;
        if invalidates {
            (self.nodes[1].is_consistent, self.nodes[1].dirty) = (false, ALL);
        }
    }

    fn decision(&self, side: usize, loser: Option<usize>) -> Decision {
        let [(own, own_disk, role), (peer, peer_disk, peer_role)] = [side, 1 - side].map(|side| {
            let node = &self.nodes[side];
            let sent =
                Tuple { crashed_primary: node.has_crashed, discard_my_data: loser == Some(side), ..tuple(node.ids) };
            let disk = if node.is_consistent { DiskState::UpToDate } else { DiskState::Inconsistent };
            (sent, disk, if node.is_primary { Role::Primary } else { Role::Secondary })
        });
        let context = Context { version: 101, wsame: true, role, peer_role, resolve: side == 0 };
        let verdict = generation::compare(&own, &peer, &context);
        generation::decide(verdict, (&own, own_disk), (&peer, peer_disk), &context, &Policies::default())
    }

    fn connect(&mut self, loser: Option<usize>) {
        let has_exclusive_writes = |side: usize| {
            self.nodes[side].is_consistent
                && self.nodes[side].data & !self.nodes[1 - side].data & self.acknowledged != 0
        };
        let have_diverged = (0..2).all(has_exclusive_writes) && loser.is_none() && !self.has_swapped;
        let decisions = [0, 1].map(|side| self.decision(side, loser));
        match decisions.map(|decision| decision.outcome) {
            _ if !decisions[0].agrees_with(&decisions[1]) => self.violated = Some("G3"),
            [Outcome::NoSync, _] => {
                (self.link, self.nodes[0].is_outdated, self.nodes[1].is_outdated) = (Link::Equal, false, false)
            }
            [Outcome::Source { full }, Outcome::Target { .. }] => self.begin_resync(0, full, decisions, loser),
            [Outcome::Target { .. }, Outcome::Source { full }] => self.begin_resync(1, full, decisions, loser),
            [Outcome::Refuse(RefuseReason::SplitBrain), _] => self.refusal = Some(Refusal::SplitBrain),
            _ => self.refusal = Some(Refusal::Other),
        }
        if have_diverged && self.refusal != Some(Refusal::SplitBrain) {
            self.violated = Some("G2");
        }
    }

    fn begin_resync(&mut self, source: usize, full: bool, decisions: [Decision; 2], loser: Option<usize>) {
        let before = self.nodes;
        let target = 1 - source;
        let lost = before[target].data & !before[source].data & self.acknowledged;
        if lost != 0 && before[target].is_consistent && loser != Some(target) {
            self.violated = Some("G4");
        }
        // Without a swap, only an interrupted resync leaves a disk Inconsistent.
        if !self.has_swapped
            && (!before[source].is_consistent || !before[target].is_consistent && full && !self.has_rolled_back)
        {
            self.violated = Some("G6");
        }
        self.acknowledged &= !lost;
        let mut received = [1, 0].map(|peer: usize| tuple(before[peer].ids));
        for (side, node) in self.nodes[..2].iter_mut().enumerate() {
            if let Some(repair) = decisions[side].verdict.repair {
                node.rotate(|set| repair.apply(set, 0, RULES, &mut received[side]));
            }
            node.is_outdated = side == target;
            node.dirty |= if full { ALL } else { before[1 - side].dirty };
            node.target_may_be_done = node.ids[0].same_as(received[side].current);
        }
        self.link = Link::Syncing(Resync {
            source,
            stage: Stage::Decided,
            known_to_target: ids(&received[target]),
            is_unconfirmed: false,
        });
    }

    fn sync(&mut self) {
        let Link::Syncing(mut resync) = self.link else { return };
        let Node { is_primary, target_may_be_done, .. } = self.nodes[resync.source];
        if resync.stage == Stage::Decided && is_primary && target_may_be_done {
            self.continue_alone(resync.source);
            resync.known_to_target = self.nodes[resync.source].ids;
        }
        let [source, target] =
            self.nodes.get_disjoint_mut([resync.source, 1 - resync.source]).expect("the two indices differ");
        self.link =
            resync.advance(source, target).map_or(Link::Equal, |stage| Link::Syncing(Resync { stage, ..resync }));
        if self.link == Link::Equal && [source, target].iter().any(|node| node.dirty != 0 || !node.ids[1].is_none()) {
            self.violated = Some("G5");
        }
    }

    /// Returns the state after an operator demotes both nodes, connects them, and discards one side of any split brain.
    fn healed(self) -> Self {
        let steps = [Step::Demote(0), Step::Demote(1), Step::Connect(None), Step::Connect(Some(1))];
        steps
            .into_iter()
            .chain([Step::Sync; 8])
            .fold(self, |state, step| if state.may(step) { state.after(step) } else { state })
    }
}

impl Resync {
    /// Performs one resync step. Returns the next stage, or `None` when the resync has finished.
    fn advance(&mut self, source: &mut Node, target: &mut Node) -> Option<Stage> {
        let mut known_to_target = tuple(self.known_to_target);
        let theirs = target.ids[0];
        let block = first(source.dirty | target.dirty);
        match self.stage {
            Stage::Decided => {
                self.is_unconfirmed =
                    source.ids[1].is_none() && (theirs.is_just_created() || theirs.same_as(source.ids[0]));
                source.rotate(|set| generation::resync_started_source(set, 0, theirs, RULES));
                Some(Stage::IdWritten)
            }
            Stage::IdWritten => {
                generation::follow_source_start(&mut known_to_target, theirs, source.ids[1]);
                target.rotate(|set| generation::resync_started_target(set, 0, source.ids[1], RULES));
                (self.known_to_target, target.is_consistent, target.was_alone) = (ids(&known_to_target), false, false);
                Some(Stage::Running)
            }
            Stage::Running if block != 0 => {
                target.data = target.data & !block | source.data & block;
                (source.dirty, target.dirty) = (source.dirty & !block, target.dirty & !block);
                (self.is_unconfirmed, source.target_may_be_done) = (false, false);
                Some(Stage::Running)
            }
            Stage::Running => {
                target.rotate(|set| generation::resync_finished_target(set, 0, &known_to_target, false, RULES));
                (target.is_consistent, target.is_outdated) = (true, false);
                (target.has_crashed, source.was_alone) = (false, false);
                Some(Stage::TargetDone)
            }
            Stage::TargetDone => {
                source.rotate(|set| generation::resync_finished_source(set, 0, RULES));
                source.has_crashed = false;
                None
            }
        }
    }
}

struct Protocol {
    /// The step that swaps in the third node, if the model has one.
    swap: Option<Step>,
    /// The maximum number of crashes, cuts and swaps in one history.
    faults_max: u64,
}

impl Model for Protocol {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let node = |current, is_consistent| Node {
            ids: ids(&Tuple { current, ..Tuple::default() }),
            is_consistent,
            ..Node::default()
        };
        let good = node(GenerationId(name(0)), true);
        let blank = node(GenerationId::JUST_CREATED, false);
        vec![State {
            nodes: [good, good, blank],
            link: Link::Equal,
            written: 0,
            acknowledged: 0,
            faults: 0,
            has_swapped: false,
            has_rolled_back: false,
            refusal: None,
            violated: None,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend([Step::Sync, Step::Cut, Step::Connect(None)]);
        for node in 0..2 {
            steps.extend([Step::Promote(node), Step::Demote(node), Step::Write(node), Step::Connect(Some(node))]);
            steps.extend([None, Some(0), Some(1)].map(|reached| Step::Crash(node, reached)));
        }
        steps.extend(self.swap);
        steps.retain(|step| state.may(*step));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        // Prune steps that change nothing but the fault count.
        Some(state.after(step))
            .filter(|next| next.faults <= self.faults_max && State { faults: state.faults, ..*next } != *state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = Property::<Self>::always;
        vec![
            always("C1 no two Primaries are connected", |_, it| {
                it.link == Link::Disconnected || !(it.nodes[0].is_primary && it.nodes[1].is_primary)
            }),
            always("D4 a resync has marked what differs", |_, State { link, nodes: [one, other, _], .. }| {
                !matches!(link, Link::Syncing(_)) || (one.data ^ other.data) & !(one.dirty | other.dirty) == 0
            }),
            always("D5 in sync is identical", |_, it| {
                it.link != Link::Equal || !it.nodes[0].is_consistent || it.nodes[0].data == it.nodes[1].data
            }),
            always("D8 only a good disk serves", |_, it| {
                it.nodes.iter().all(|node| !node.is_primary || node.is_consistent && !node.is_outdated)
            }),
            always("G1 writes made while disconnected have a new generation", |_, it| it.violated != Some("G1")),
            always("G2 a split brain is detected when both have written", |_, it| it.violated != Some("G2")),
            // A returning node's generation may have dropped out of the short history.
            always("G2 no false split brain", |_, it| {
                it.refusal != Some(Refusal::SplitBrain)
                    || it.has_swapped
                    || it.nodes[0].was_alone && it.nodes[1].was_alone
            }),
            always("G3 both nodes reach the same decision", |_, it| it.violated != Some("G3")),
            always("G4 no acknowledged write is discarded without a request", |_, it| it.violated != Some("G4")),
            always("G5 nodes in sync have the same generation", |_, State { link, nodes: [one, other, _], .. }| {
                *link != Link::Equal || !one.is_consistent || one.ids[0].same_as(other.ids[0])
            }),
            always("G5 a resync leaves neither bits nor its id", |_, it| it.violated != Some("G5")),
            always("G6 an interrupted resync resumes from its bitmap", |_, it| it.violated != Some("G6")),
            always("L1 recovery is always possible", |_, it| it.has_swapped || it.healed().link == Link::Equal),
            Property::sometimes("a split brain is found", |_, it: &State| it.refusal == Some(Refusal::SplitBrain)),
            Property::sometimes("all writes are on both", |_, it: &State| {
                it.faults > 1 && it.nodes[0].data & it.nodes[1].data == ALL
            }),
        ]
    }
}

fn explore(swap: Option<Step>) -> impl Checker<Protocol> {
    let faults_max = env_number("SHIMAI_MODEL_FAULTS").unwrap_or(if IS_SAMPLED { 2 } else { 3 });
    let checker = Protocol { swap, faults_max }.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!(
        "{} states with up to {faults_max} faults, {} steps deep",
        checker.unique_state_count(),
        checker.max_depth()
    );
    checker
}

#[test]
fn invariants_hold_for_two_nodes_in_every_order_of_events() {
    explore(None).assert_properties();
}

#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask ci sim` runs it")]
fn invariants_hold_if_a_swapped_node_is_invalidated_on_return() {
    explore(Some(Step::Swap { invalidates: true })).assert_properties();
}

/// This is a documented limit of generations for a single peer. It also shows that the model can fail.
#[test]
fn swapped_node_returning_without_invalidate_diverges() {
    let mut found = explore(Some(Step::Swap { invalidates: false })).discoveries().into_iter();
    let (invariant, path) =
        found.find(|(invariant, _)| ["D4", "D5", "G4"].contains(&&invariant[..2])).expect("data can differ unnoticed");
    println!("{invariant}: {:?}", path.into_actions());
}
