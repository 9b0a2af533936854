//! Colocation.
//!
//! A dependent follows its primary (`follow`). The primary includes its dependents' preferences (`listen`) as long as a
//! node remains for it: dependents can move a primary, but never stop it from running.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Round;
use super::machine::NodeIndex;
use super::part::{Assignment, Kind, Part, PartIndex, Scores};
use crate::configuration::Role;
use crate::plan::Reason;
use crate::score::Score;

/// A colocation of `dependent` with `primary`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tie {
    pub(super) dependent: PartIndex,
    pub(super) dependent_role: Option<Role>,
    pub(super) primary: PartIndex,
    pub(super) primary_role: Option<Role>,
    pub(super) score: Score,
    pub(super) reach: Reach,
    /// Pacemaker's `influence`: whether the dependent's preferences can move an active primary.
    pub(super) has_say: bool,
    /// The colocation is an implicit one between members of a group.
    pub(super) is_internal: bool,
}

/// Which nodes count as the same location for a colocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    Node,
    /// All nodes with the same value of the `node-attribute` of the configured colocation at this index.
    AttributeOf(usize),
}

/// All colocations, indexed by both ends.
#[derive(Clone, Debug, Default)]
pub(super) struct Ties {
    all: Vec<Tie>,
    /// Indexes into `all`, by dependent (`of`) and by primary (`on`).
    of: BTreeMap<PartIndex, Vec<usize>>,
    on: BTreeMap<PartIndex, Vec<usize>>,
}

impl Ties {
    pub(super) fn push(&mut self, tie: Tie) {
        self.of.entry(tie.dependent).or_default().push(self.all.len());
        self.on.entry(tie.primary).or_default().push(self.all.len());
        self.all.push(tie);
    }

    pub(super) fn all(&self) -> Vec<Tie> {
        self.all.clone()
    }

    /// The colocations in which `part` is the dependent, latest first.
    fn of(&self, part: PartIndex) -> Vec<Tie> {
        self.of.get(&part).into_iter().flatten().rev().map(|place| self.all[*place]).collect()
    }

    /// The colocations in which `part` is the primary, latest first.
    fn on(&self, part: PartIndex) -> Vec<Tie> {
        self.on.get(&part).into_iter().flatten().rev().map(|place| self.all[*place]).collect()
    }
}

/// Options for merging the scores of colocated parts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hearing {
    /// The factor applied to the merged scores.
    pub(super) weight: f32,
    /// Ignore a part's scores if they would leave no allowed node.
    pub(super) may_be_dropped: bool,
    /// Merged scores cannot ban a node that is allowed so far.
    pub(super) keeps_likes: bool,
    /// Recurse into a part's primaries instead of its dependents.
    pub(super) looks_up: bool,
    pub(super) reach: Reach,
}

impl Hearing {
    /// The default options for a colocation.
    pub(super) fn of(tie: Tie) -> Self {
        Self { weight: tie.score.weight(), may_be_dropped: true, keeps_likes: false, looks_up: false, reach: tie.reach }
    }
}

/// The node scores accumulated during a merge.
#[derive(Clone, Debug)]
struct Poll {
    scores: Scores,
    /// Nodes whose positive score would have turned negative. The merge skips them, and they stay allowed.
    spoilt: BTreeSet<NodeIndex>,
}

impl Round<'_> {
    /// The colocations in which `part` is the dependent, including inherited ones, in processing order.
    pub(super) fn ties_of(&self, part: PartIndex) -> Vec<Tie> {
        let mut ties = self.ties.of(part);
        if let Some(parent) = self[part].parent {
            // Inherited colocations are added one by one, which reverses their order.
            let outer = self.ties_of(parent).into_iter().rev();
            match self[parent].kind {
                Kind::Group if self[parent].children.first() == Some(&part) => ties.extend(outer),
                // Other members follow the first one, unless an earlier member is unmanaged.
                Kind::Group if self.comes_after_unmanaged(part, parent) => {
                    ties.extend(outer.filter(|tie| tie.score == Score::ALWAYS));
                }
                Kind::Clone => {
                    let all = self.leaves_nodes_free(parent);
                    let counts = |tie: &Tie| all || tie.score < Score::ZERO || tie.score == Score::ALWAYS;
                    ties.extend(outer.filter(counts));
                }
                Kind::Group | Kind::Primitive => {}
            }
        }
        ties.sort_by_key(|tie| self.importance(tie.primary));
        ties
    }

    fn comes_after_unmanaged(&self, part: PartIndex, group: PartIndex) -> bool {
        let before = self[group].children.iter().take_while(|member| **member != part);
        before.into_iter().any(|member| !self[*member].is_managed)
    }

    /// The colocations whose dependents influence the placement of `part`. One without `influence` cannot move an
    /// active primary.
    pub(super) fn listened(&self, part: PartIndex) -> Vec<Tie> {
        let mut ties = self.ties_on(part);
        ties.retain(|tie| tie.has_say || self[tie.primary].running_on.is_empty());
        ties
    }

    /// The colocations in which `part` is the primary, including inherited ones, most important dependent first.
    pub(super) fn ties_on(&self, part: PartIndex) -> Vec<Tie> {
        let mut ties = self.ties.on(part);
        if let Some(parent) = self[part].parent {
            let outer = self.ties_on(parent).into_iter().rev();
            match self[parent].kind {
                // A group's dependents count only once the group's assignment has begun.
                Kind::Group if self[parent].children.last() == Some(&part) => {
                    ties.extend(outer.filter(|_| self[parent].assignment != Assignment::Open));
                }
                Kind::Clone => {
                    let all = self.leaves_nodes_free(parent);
                    ties.extend(outer.filter(|tie| all || tie.score < Score::ZERO));
                }
                Kind::Group | Kind::Primitive => {}
            }
        }
        ties.sort_by_key(|tie| self.importance(tie.dependent));
        ties
    }

    /// The sort key for colocations with `part`. The sort is stable, so the latest of several stays first.
    fn importance(&self, part: PartIndex) -> impl Ord {
        let Part { priority, kind, .. } = &self[part];
        (Reverse(*priority), Reverse(*kind), !self.can_be_promoted(part), self[part].name())
    }

    /// Whether a clone has fewer instances than there are nodes.
    fn leaves_nodes_free(&self, clone: PartIndex) -> bool {
        let available = self[clone].scores.keys().filter(|node| self[**node].is_available()).count();
        self.instances_wanted(clone) < available
    }

    /// Whether two nodes count as the same location. Nodes that both lack the attribute do.
    pub(super) fn is_near(&self, reach: Reach, one: NodeIndex, other: NodeIndex) -> bool {
        let Reach::AttributeOf(place) = reach else { return one == other };
        let name = self.configuration.colocations[place].attribute.as_ref();
        let value = |node: NodeIndex| self[node].attributes.get(name?).map(|value| value.to_ascii_lowercase());
        value(one) == value(other)
    }

    /// Assigns the primary of a colocation, then adjusts the scores of the dependent `part` to match.
    pub(super) fn follow(&mut self, part: PartIndex, tie: Tie) {
        let before = self[part].scores.clone();
        self.assign(tie.primary, None);
        self.pull(part, tie.primary, tie);
        let had_node = self.has_node(&before);
        if !had_node || self.has_node(&self[part].scores) {
            return;
        }
        let is_wish = tie.score < Score::ZERO && tie.score > Score::NEVER;
        if is_wish || tie.dependent_role == Some(Role::Promoted) {
            self[part].scores = before;
        } else {
            let primary = self[tie.primary].name().to_owned();
            self[part].obstacle.get_or_insert(if tie.score > Score::ZERO {
                Reason::NotWith(primary)
            } else {
                Reason::NotBeside(primary)
            });
        }
    }

    /// Changes the scores of `part` by where `primary` is.
    fn pull(&mut self, part: PartIndex, primary: PartIndex, tie: Tie) {
        if !self[primary].is_done() {
            return;
        }
        match self[primary].kind {
            Kind::Primitive => self.pull_to_primitive(part, primary, tie),
            // A service cannot be with all members of a non-colocated group, so a mandatory colocation is ignored.
            Kind::Group if !self[primary].keeps_together() => {
                for member in self[primary].children.clone().into_iter().filter(|_| tie.score < Score::ALWAYS) {
                    self.pull(part, member, tie);
                }
            }
            Kind::Group => {
                let members = &self[primary].children;
                // A mandatory colocation needs the whole group, so use its last member.
                let member = if tie.score == Score::ALWAYS { members.last() } else { members.first() };
                if let Some(member) = member.copied() {
                    self.pull(part, member, tie);
                }
            }
            Kind::Clone if tie.primary_role.is_some() && self.can_be_promoted(primary) => {
                self.pull_to_promoted(part, primary, tie);
            }
            Kind::Clone => self.pull_to_instances(part, primary, tie),
        }
    }

    fn pull_to_primitive(&mut self, part: PartIndex, primary: PartIndex, tie: Tie) {
        if self[part].is_done() || !self.has_roles(part, primary, tie) {
            return;
        }
        let there = self[primary].node();
        if there.is_none() && tie.score < Score::ZERO {
            return;
        }
        let mut scores = self[part].scores.clone();
        for (node, score) in &mut scores {
            *score = match there {
                None => *score + -tie.score,
                Some(there) if self.is_near(tie.reach, there, *node) && tie.score < Score::ALWAYS => *score + tie.score,
                Some(there) if !self.is_near(tie.reach, there, *node) && tie.score == Score::ALWAYS => Score::NEVER,
                Some(_) => *score,
            };
        }
        let is_rule = tie.score == Score::ALWAYS || tie.score == Score::NEVER;
        if is_rule || self.has_node(&scores) {
            self[part].scores = scores;
        }
    }

    /// Whether the colocation applies, given the next roles of both parts.
    pub(super) fn has_roles(&self, part: PartIndex, primary: PartIndex, tie: Tie) -> bool {
        let fits = |named: Option<Role>, next: Option<Role>| match named {
            None => true,
            named if tie.score > Score::ZERO => named == next,
            named => named != next,
        };
        fits(tie.dependent_role, self[part].next_role) && fits(tie.primary_role, self[primary].next_role)
    }

    fn pull_to_promoted(&mut self, part: PartIndex, clone: PartIndex, tie: Tie) {
        let mut there = BTreeSet::new();
        for instance in self[clone].children.clone() {
            let Some(node) = self.instance_node(instance) else { continue };
            if self[instance].next_role == tie.primary_role {
                there.insert(node);
            }
        }
        if tie.score < Score::ALWAYS {
            for (place, node) in
                there.into_iter().flat_map(|place| self.nodes().map(move |node| (place, node))).collect::<Vec<_>>()
            {
                if self.is_near(tie.reach, place, node) && self[part].scores.contains_key(&node) {
                    self.add_score(part, node, tie.score);
                }
            }
        } else if tie.dependent_role != Some(Role::Promoted) {
            self.keep_only(part, &there);
        }
    }

    fn pull_to_instances(&mut self, part: PartIndex, clone: PartIndex, tie: Tie) {
        let instances = self[clone].children.clone();
        let dependent = &self[tie.dependent];
        let is_alike = dependent.kind == Kind::Clone && dependent.crowd_max() == self[clone].crowd_max();
        if is_alike && dependent.meta.interleaves.unwrap_or(false) {
            self.pair(part, &instances, tie);
        } else if tie.score == Score::ALWAYS {
            let usable = instances.iter().filter(|instance| !self.is_stuck(**instance));
            let nodes = usable.filter_map(|instance| self.instance_node(*instance)).collect();
            self.keep_only(part, &nodes);
        } else {
            for instance in instances {
                self.pull(part, instance, tie);
            }
        }
    }

    /// Colocates an interleaved instance with the primary's instance on its best allowed node.
    fn pair(&mut self, part: PartIndex, instances: &[PartIndex], tie: Tie) {
        let usable = instances.iter().filter(|instance| !self.is_stuck(**instance));
        let placed = usable.filter_map(|instance| Some((*instance, self.instance_node(*instance)?)));
        let allowed = placed.filter(|(_, node)| self[part].scores.contains_key(node));
        match allowed.min_by(|(_, one), (_, other)| self.compare_nodes(part, None, *one, *other)) {
            Some((partner, _)) => self.pull(part, partner, tie),
            None if tie.score == Score::ALWAYS => self.ban(part),
            None => {}
        }
    }

    fn keep_only(&mut self, part: PartIndex, nodes: &BTreeSet<NodeIndex>) {
        for (node, score) in &mut self[part].scores {
            if !nodes.contains(node) {
                *score = Score::NEVER;
            }
        }
    }

    /// Whether any primitive in `part` is blocked until an operator acts.
    pub(super) fn is_stuck(&self, part: PartIndex) -> bool {
        self.leaves(part).iter().any(|leaf| self[*leaf].is_blocked)
    }

    /// The node assigned to a clone instance.
    pub(super) fn instance_node(&self, instance: PartIndex) -> Option<NodeIndex> {
        self.leaves(instance).into_iter().find_map(|leaf| self[leaf].node())
    }

    /// Merges a dependent's preferences into the scores of its primary, `part`.
    pub(super) fn listen(&mut self, part: PartIndex, tie: Tie) {
        let hearing = Hearing::of(tie);
        let scores = self[part].scores.clone();
        self[part].scores = self.heard(tie.dependent, scores, hearing);
    }

    /// Returns `scores` merged with those of `from` and, recursively, of the parts colocated with it.
    pub(super) fn heard(&mut self, from: PartIndex, scores: Scores, hearing: Hearing) -> Scores {
        self.poll(from, Poll { scores, spoilt: BTreeSet::new() }, hearing).scores
    }

    fn poll(&mut self, from: PartIndex, before: Poll, hearing: Hearing) -> Poll {
        if self[from].is_asked {
            return before;
        }
        self[from].is_asked = true;
        let mut poll = before.clone();
        let mut speaker = from;
        if let (Kind::Group, [first, .., last] | [first @ last]) = (self[from].kind, &self[from].children[..]) {
            let first = *first;
            speaker = *last;
            // The recursion reaches the other members from the first, each with its own weight.
            poll = self.poll(first, poll, hearing);
        } else {
            self.add_votes(from, &mut poll, hearing);
        }
        if poll
            .scores
            .iter()
            .any(|(node, score)| !poll.spoilt.contains(node) && score.may_run() && self[*node].is_available())
        {
            let sign = if hearing.weight < 0.0 { -1.0 } else { 1.0 };
            for tie in if hearing.looks_up { self.ties.of(from) } else { self.listened(speaker) } {
                let other = if hearing.looks_up { tie.primary } else { tie.dependent };
                // The weight's magnitude depends only on this colocation.
                let weight = sign * tie.score.weight();
                poll = self.poll(other, poll, Hearing { weight, may_be_dropped: true, reach: tie.reach, ..hearing });
            }
        } else if hearing.may_be_dropped {
            poll = before;
            self[from].is_asked = false;
            return poll;
        }
        for node in std::mem::take(&mut poll.spoilt) {
            poll.scores.insert(node, Score::LEAST);
        }
        self[from].is_asked = false;
        poll
    }

    /// A service's score for its current node and for each of `nodes`, including its primaries' preferences.
    pub(super) fn eagerness(&mut self, part: PartIndex, nodes: &[NodeIndex]) -> (Score, Vec<Score>) {
        let scores = self.eager_scores(part);
        let on = |node: &NodeIndex| scores.get(node).copied().unwrap_or(Score::NEVER);
        (self[part].running_on.first().map_or(Score::NEVER, on), nodes.iter().map(on).collect())
    }

    fn eager_scores(&mut self, part: PartIndex) -> Scores {
        let last = self[part].children.last().copied().filter(|_| self[part].kind == Kind::Group);
        let mut scores = match last {
            Some(last) => self.eager_scores(last),
            None => self[part].scores.clone(),
        };
        if self.has_node(&scores) {
            self[part].is_asked = true;
            for tie in self.ties.of(part) {
                let hearing = Hearing { looks_up: true, ..Hearing::of(tie) };
                scores = self.heard(tie.primary, scores, hearing);
            }
            self[part].is_asked = false;
        }
        scores
    }

    fn add_votes(&self, from: PartIndex, poll: &mut Poll, hearing: Hearing) {
        for (node, score) in &mut poll.scores {
            let near = self[from].scores.iter().filter(|(other, _)| self.is_near(hearing.reach, *node, **other));
            let own = near
                .filter(|(other, _)| self[**other].is_available())
                .map(|(_, own)| *own)
                .max()
                .unwrap_or(Score::NEVER);
            // An anti-colocated service that avoids a node does not attract this one to it.
            if poll.spoilt.contains(node) || (hearing.weight < 0.0 && own < Score::ZERO) {
                continue;
            }
            let total = *score + own.attenuated(hearing.weight);
            if !hearing.keeps_likes || total >= Score::ZERO || *score < Score::ZERO {
                *score = total;
            } else if *score > Score::ZERO {
                poll.spoilt.insert(*node);
            }
        }
    }
}
