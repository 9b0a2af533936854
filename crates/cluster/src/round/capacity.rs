//! What nodes have and services need: memory, processors, or whatever somebody counts.
//!
//! A node that has no room for a service and all that must be with it is out of the question. Where no node has room for all of
//! them, it is enough that there is room for the service itself.

use std::collections::{BTreeMap, BTreeSet};

use super::Round;
use super::machine::NodeIndex;
use super::part::{Kind, PartIndex};
use super::steps::{Force, StepIndex};
use crate::configuration::{Balance, ServiceKind};
use crate::plan::Task;
use crate::score::Score;

/// Amounts by name.
type Amounts = BTreeMap<String, i64>;

impl Round<'_> {
    /// Keeps a service from nodes that have no room for it. If none has room for all that must be together, the one that has most
    /// is to be preferred.
    pub(super) fn heed_capacity(&mut self, part: PartIndex) -> Option<NodeIndex> {
        if self.configuration.options.balance == Balance::Number {
            return None;
        }
        let family = self.inseparable(part);
        let mut all = Amounts::new();
        for member in family {
            for (name, amount) in self.needs(member) {
                *all.entry(name.clone()).or_default() += amount;
            }
        }
        let alone: Amounts = self.needs(part).clone();
        let nodes: Vec<NodeIndex> =
            self[part].scores.keys().copied().filter(|node| self[*node].is_available()).collect();
        let usable: Vec<NodeIndex> = nodes.iter().copied().filter(|node| self[part].scores[node].may_run()).collect();
        let has_any = usable.iter().any(|node| self.has_room(*node, &all));
        let widest =
            usable.iter().copied().reduce(|best, node| if self.compare_capacity(best, node) > 0 { node } else { best });
        let needed = if has_any { all } else { alone };
        for node in nodes.into_iter().filter(|node| !self.has_room(*node, &needed)).collect::<Vec<_>>() {
            self.add_score(part, node, Score::NEVER);
        }
        widest.filter(|_| !has_any)
    }

    /// All nodes, in the order in which somebody without wishes would take them.
    pub(super) fn nodes_by_room(&self) -> Vec<NodeIndex> {
        let is_by_room = self.configuration.options.balance == Balance::Free;
        let mut nodes: Vec<NodeIndex> = Vec::new();
        // With several counts "has more" can go round in a circle, which a sort does not bear.
        for node in self.nodes() {
            let place = nodes.iter().position(|other| is_by_room && self.compare_capacity(*other, node) > 0);
            nodes.insert(place.unwrap_or(nodes.len()), node);
        }
        nodes.sort_by_key(|node| !self[*node].is_available());
        nodes
    }

    /// Whoever comes waits until those have gone that leave.
    pub(super) fn bind_room(&mut self) {
        if self.configuration.options.balance == Balance::Number {
            return;
        }
        let mut leaving: BTreeMap<Option<NodeIndex>, Vec<StepIndex>> = BTreeMap::new();
        for stop in self.steps.with(&[Task::Stop]) {
            leaving.entry(self.steps.all[stop.0].node).or_default().push(stop);
        }
        for start in self.steps.with(&[Task::Start]) {
            let (part, node) = (self.steps.all[start.0].part, self.steps.all[start.0].node);
            for stop in leaving.get(&node).cloned().unwrap_or_default() {
                if self.steps.all[stop.0].part != part {
                    self.steps.bind(stop, start, Force::LOOSE);
                }
            }
        }
    }

    /// A service and all that must be where it is and have no node yet. Of a clone one instance counts.
    fn inseparable(&self, part: PartIndex) -> BTreeSet<PartIndex> {
        let mut found = BTreeSet::new();
        let mut left = vec![part];
        while let Some(next) = left.pop() {
            if !found.insert(next) {
                continue;
            }
            if self[next].keeps_together() {
                left.extend(&self[next].children);
            }
            for tie in self.ties_of(next).into_iter().filter(|tie| tie.score == Score::ALWAYS) {
                left.extend(self.has_roles(next, tie.primary, tie).then_some(tie.primary));
            }
            // Those who go by a group that is spread over nodes need not meet.
            if self[next].kind == Kind::Group && !self[next].keeps_together() && self[next].is_done() {
                continue;
            }
            for tie in self.ties_on(next).into_iter().filter(|tie| tie.score == Score::ALWAYS) {
                // Who goes by a clone may choose another instance.
                let is_sure = self[next].kind != Kind::Clone || self[tie.dependent].kind == Kind::Clone;
                left.extend((is_sure && self.has_roles(tie.dependent, next, tie)).then_some(tie.dependent));
            }
        }
        for clone in found.clone().into_iter().filter(|part| self[*part].kind == Kind::Clone) {
            if !self.leaves(clone).iter().any(|leaf| found.contains(leaf)) {
                found.extend(self.leaves(self[clone].children[0]));
            }
        }
        found.retain(|part| !self[*part].is_done());
        found
    }

    fn needs(&self, part: PartIndex) -> &Amounts {
        static NOTHING: Amounts = Amounts::new();
        match &self[part].source.kind {
            ServiceKind::Primitive(primitive) => &primitive.needs,
            _ => &NOTHING,
        }
    }

    fn has_room(&self, node: NodeIndex, needed: &Amounts) -> bool {
        let free = &self[node].capacity;
        needed.iter().all(|(name, amount)| free.get(name).copied().unwrap_or(0) >= *amount)
    }

    /// Notes down that a service takes its room, or leaves it.
    pub(super) fn take_room(&mut self, part: PartIndex, node: NodeIndex, is_leaving: bool) {
        for (name, amount) in self.needs(part).clone() {
            if let Some(free) = self[node].capacity.get_mut(&name) {
                *free += if is_leaving { amount } else { -amount };
            }
        }
    }

    /// On how many counts the second node has more than the first one, less those on which it has not.
    pub(super) fn compare_capacity(&self, one: NodeIndex, other: NodeIndex) -> i64 {
        let (one, other) = (&self[one].capacity, &self[other].capacity);
        let names: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
        let free = |amounts: &Amounts, name: &String| amounts.get(name).copied().unwrap_or(0);
        names.into_iter().map(|name| (free(other, name) - free(one, name)).signum()).sum()
    }
}
