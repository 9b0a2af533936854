//! Assigns a node to each part.
//!
//! Assigning a part first assigns its colocation primaries, then adds the preferences of its dependents, and then picks
//! the best remaining node.

use std::cmp::Ordering;

use super::Round;
use super::machine::NodeIndex;
use super::part::{Assignment, Kind, PartIndex};
use crate::configuration::{Balance, NoQuorum, Role};
use crate::plan::Reason;
use crate::score::Score;

impl Round<'_> {
    /// Assigns a node to a part, or returns the one already assigned. Returns `None` for no node, a clone, or a
    /// dependency cycle.
    pub(super) fn assign(&mut self, part: PartIndex, preferred: Option<NodeIndex>) -> Option<NodeIndex> {
        if let Some(parent) = self[part].parent
            && self[parent].assignment == Assignment::Open
        {
            self.assign(parent, preferred);
        }
        match self[part].assignment {
            Assignment::Done(node) => return node,
            Assignment::Underway => return None,
            Assignment::Open => self[part].assignment = Assignment::Underway,
        }
        let node = match self[part].kind {
            Kind::Primitive => self.assign_primitive(part, preferred),
            Kind::Group => self.assign_members(part, preferred),
            Kind::Clone => {
                self.assign_instances(part);
                None
            }
        };
        self[part].assignment = Assignment::Done(node);
        node
    }

    fn assign_members(&mut self, group: PartIndex, preferred: Option<NodeIndex>) -> Option<NodeIndex> {
        let members = self[group].children.clone();
        let mut nodes = members.iter().map(|member| self.assign(*member, preferred)).collect::<Vec<_>>();
        nodes.retain(Option::is_some);
        self[group].next_role = members.first().and_then(|first| self[*first].next_role);
        nodes.first().copied().flatten()
    }

    fn assign_primitive(&mut self, part: PartIndex, preferred: Option<NodeIndex>) -> Option<NodeIndex> {
        for tie in self.ties_of(part) {
            self.follow(part, tie);
        }
        for tie in self.listened(part) {
            self.listen(part, tie);
        }
        if self[part].next_role == Some(Role::Stopped) {
            self.ban(part);
            self[part].obstacle.get_or_insert(Reason::Disabled);
        } else if self[part].next_role > Some(self[part].role) && self.without_quorum() == NoQuorum::Freeze {
            self[part].next_role = Some(self[part].role);
        }
        if !self[part].is_managed {
            self[part].next_role = Some(self[part].role);
            let node = self[part].running_on.first().copied();
            return self.give(part, node);
        }
        let preferred = preferred.or(self.heed_capacity(part));
        let best = if self.configuration.options.stops_all { None } else { self.best_node(part, preferred) };
        let node = best.filter(|node| self[*node].is_available() && self[part].scores[node].may_run());
        if node.is_none() {
            self[part].next_role = Some(Role::Stopped);
            self[part].obstacle.get_or_insert(Reason::NoNode);
        }
        self.give(part, node)
    }

    fn give(&mut self, part: PartIndex, node: Option<NodeIndex>) -> Option<NodeIndex> {
        self[part].assignment = Assignment::Done(node);
        if let Some(node) = node {
            self[node].load += 1;
            self.take_room(part, node, false);
        }
        node
    }

    /// Undoes a part's assignment, and releases the load and capacity that it took.
    pub(super) fn take_back(&mut self, part: PartIndex) {
        for leaf in self.leaves(part) {
            if let Some(node) = self[leaf].node() {
                self[node].load -= 1;
                self.take_room(leaf, node, true);
            }
            self[leaf].assignment = Assignment::Open;
        }
        self[part].assignment = Assignment::Open;
    }

    /// Orders nodes best first: highest score, most free capacity, fewest services, the current node, then by name.
    pub(super) fn compare_nodes(
        &self,
        part: PartIndex,
        current: Option<NodeIndex>,
        one: NodeIndex,
        other: NodeIndex,
    ) -> Ordering {
        let value = |node: NodeIndex| if self[node].is_available() { self[part].scores[&node] } else { Score::NEVER };
        let balance = self.configuration.options.balance;
        let rank = |node: NodeIndex| (self[node].load, Some(node) != current);
        let by_room =
            if balance == Balance::Free { self.compare_capacity(one, other).cmp(&0) } else { Ordering::Equal };
        let by_load = if balance == Balance::Few { Ordering::Equal } else { rank(one).cmp(&rank(other)) };
        value(other).cmp(&value(one)).then(by_room).then(by_load).then(one.cmp(&other))
    }

    fn best_node(&self, part: PartIndex, preferred: Option<NodeIndex>) -> Option<NodeIndex> {
        let scores = &self[part].scores;
        // During a partial migration, the source counts as the current node.
        let current = self[part].running_on.iter().copied().find(|node| Some(*node) != self[part].half_way);
        let best = scores.keys().copied().min_by(|one, other| self.compare_nodes(part, current, *one, *other))?;
        let is_as_good = |node: &NodeIndex| {
            self[*node].is_available()
                && scores.get(node).is_some_and(|score| score.may_run() && *score >= scores[&best])
        };
        if let Some(preferred) = preferred.filter(is_as_good) {
            return Some(preferred);
        }
        // With a positive score, an active service does not move just to balance load. Unique clone instances do.
        let is_spread = self[part].parent.is_some_and(|parent| self[parent].is_unique());
        let stays = current.filter(|_| scores[&best] > Score::ZERO && !is_spread).filter(is_as_good);
        Some(stays.unwrap_or(best))
    }

    /// Whether `scores` allows at least one available node.
    pub(super) fn has_node(&self, scores: &super::part::Scores) -> bool {
        scores.iter().any(|(node, score)| score.may_run() && self[*node].is_available())
    }
}
