//! Who goes where another one is.
//!
//! A dependent follows its primary (`follow`). The primary listens to what its dependents like (`listen`), as far as that
//! leaves it a node: it may be moved by them, never kept from running.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Round;
use super::machine::NodeIndex;
use super::part::{Assignment, Kind, Part, PartIndex, Scores};
use crate::configuration::Role;
use crate::plan::Reason;
use crate::score::Score;

/// "`dependent` goes where `primary` is".
#[derive(Clone, Copy, Debug)]
pub(super) struct Tie {
    pub(super) dependent: PartIndex,
    pub(super) dependent_role: Option<Role>,
    pub(super) primary: PartIndex,
    pub(super) primary_role: Option<Role>,
    pub(super) score: Score,
    pub(super) reach: Reach,
    /// Whether the primary listens to the dependent even if that would make it move.
    pub(super) has_say: bool,
    /// It holds the members of a group together.
    pub(super) is_internal: bool,
}

/// What counts as the same place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    Node,
    /// All nodes that agree in the attribute which this colocation of the configuration names.
    AttributeOf(usize),
}

/// All ties.
#[derive(Clone, Debug, Default)]
pub(super) struct Ties {
    all: Vec<Tie>,
    /// Places in `all` by dependent, and by primary.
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

    /// Those of a dependent, the latest first.
    fn of(&self, part: PartIndex) -> Vec<Tie> {
        self.of.get(&part).into_iter().flatten().rev().map(|place| self.all[*place]).collect()
    }

    /// Those on a primary, the latest first.
    fn on(&self, part: PartIndex) -> Vec<Tie> {
        self.on.get(&part).into_iter().flatten().rev().map(|place| self.all[*place]).collect()
    }
}

/// How the wishes of others are added.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hearing {
    /// The part of the wishes that counts.
    pub(super) weight: f32,
    /// Whose wishes leave no node is not heard.
    pub(super) may_be_dropped: bool,
    /// A node that is liked is not spoilt by others.
    pub(super) keeps_likes: bool,
    /// Those that a part goes by are asked, not those that go by it.
    pub(super) looks_up: bool,
    pub(super) reach: Reach,
}

impl Hearing {
    /// The usual one.
    pub(super) fn of(tie: Tie) -> Self {
        Self { weight: tie.score.weight(), may_be_dropped: true, keeps_likes: false, looks_up: false, reach: tie.reach }
    }
}

/// What has been said about nodes so far.
#[derive(Clone, Debug)]
struct Poll {
    scores: Scores,
    /// Nodes that were liked until somebody would not have them. Nobody is asked about them again, and they stay possible.
    spoilt: BTreeSet<NodeIndex>,
}

impl Round<'_> {
    /// What a part goes by, in the order in which it looks at them.
    pub(super) fn ties_of(&self, part: PartIndex) -> Vec<Tie> {
        let mut ties = self.ties.of(part);
        if let Some(parent) = self[part].parent {
            // What counts for the whole is handed on one by one, so that the first one is the latest again.
            let outer = self.ties_of(parent).into_iter().rev();
            match self[parent].kind {
                Kind::Group if self[parent].children.first() == Some(&part) => ties.extend(outer),
                // The others follow the first one, unless that is not theirs to move.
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

    /// Those of them to which it listens. What nobody would miss does not make it move.
    pub(super) fn listened(&self, part: PartIndex) -> Vec<Tie> {
        let mut ties = self.ties_on(part);
        ties.retain(|tie| tie.has_say || self[tie.primary].running_on.is_empty());
        ties
    }

    /// Who goes by a part, the most important first.
    pub(super) fn ties_on(&self, part: PartIndex) -> Vec<Tie> {
        let mut ties = self.ties.on(part);
        if let Some(parent) = self[part].parent {
            let outer = self.ties_on(parent).into_iter().rev();
            match self[parent].kind {
                // Who goes by a group is heard of when it looks for its node.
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

    /// Whom a part looks at first. Of several ties to the same one the latest comes first.
    fn importance(&self, part: PartIndex) -> impl Ord {
        let Part { priority, kind, .. } = &self[part];
        (Reverse(*priority), Reverse(*kind), !self.can_be_promoted(part), self[part].name())
    }

    /// Whether a clone has fewer instances than there are nodes.
    fn leaves_nodes_free(&self, clone: PartIndex) -> bool {
        let available = self[clone].scores.keys().filter(|node| self[**node].is_available()).count();
        self.instances_wanted(clone) < available
    }

    /// Whether two nodes count as one place. Those that lack the attribute agree in that.
    pub(super) fn is_near(&self, reach: Reach, one: NodeIndex, other: NodeIndex) -> bool {
        let Reach::AttributeOf(place) = reach else { return one == other };
        let name = self.configuration.colocations[place].attribute.as_ref();
        let value = |node: NodeIndex| self[node].attributes.get(name?).map(|value| value.to_ascii_lowercase());
        value(one) == value(other)
    }

    /// Goes by a tie.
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
            // Nobody can be with all members that are apart, and nobody has to.
            Kind::Group if !self[primary].keeps_together() => {
                for member in self[primary].children.clone().into_iter().filter(|_| tie.score < Score::ALWAYS) {
                    self.pull(part, member, tie);
                }
            }
            Kind::Group => {
                let members = &self[primary].children;
                // Who must be with a group needs all of it.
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

    /// Whether the roles that a tie names are those that the parts are going to have.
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

    /// An instance goes with the one on a node that it may use.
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

    /// Whether anything in it waits for an operator.
    pub(super) fn is_stuck(&self, part: PartIndex) -> bool {
        self.leaves(part).iter().any(|leaf| self[*leaf].is_blocked)
    }

    /// Where an instance of a clone is going to be.
    pub(super) fn instance_node(&self, instance: PartIndex) -> Option<NodeIndex> {
        self.leaves(instance).into_iter().find_map(|leaf| self[leaf].node())
    }

    /// Hears what a dependent likes.
    pub(super) fn listen(&mut self, part: PartIndex, tie: Tie) {
        let hearing = Hearing::of(tie);
        let scores = self[part].scores.clone();
        self[part].scores = self.heard(tie.dependent, scores, hearing);
    }

    /// `scores` with what `from` likes, and what those like that go by it.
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
            // The first member asks the others, each with its own weight.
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
                // How much it counts is a matter of that tie alone.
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

    /// How much a service likes the node that it is on, and then each of `nodes`, with what those like that it goes by.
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
            // That somebody keeps away from a node is no reason for another one to go there.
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
