//! Utilization-based placement: node capacities and service requirements, such as memory or CPUs.
//!
//! A node is banned if it cannot fit a service together with everything that must be colocated with it. If no node fits
//! them all, only the service itself has to fit.

use std::collections::{BTreeMap, BTreeSet};

use super::Round;
use super::machine::NodeIndex;
use super::part::{Kind, PartIndex};
use super::steps::{Force, StepIndex};
use crate::configuration::{Balance, ServiceKind};
use crate::plan::Task;
use crate::score::Score;

/// Utilization amounts by attribute name.
type Amounts = BTreeMap<String, i64>;

impl Round<'_> {
    /// Bans a service from nodes that lack capacity for it. If no node fits all services that must be colocated,
    /// returns the node with the most free capacity as the preferred one.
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

    /// All nodes, available ones first, in the order that a service without location scores would choose them.
    pub(super) fn nodes_by_room(&self) -> Vec<NodeIndex> {
        let is_by_room = self.configuration.options.balance == Balance::Free;
        let mut nodes: Vec<NodeIndex> = Vec::new();
        // With several attributes the comparison is not transitive, so `sort` cannot be used.
        for node in self.nodes() {
            let place = nodes.iter().position(|other| is_by_room && self.compare_capacity(*other, node) > 0);
            nodes.insert(place.unwrap_or(nodes.len()), node);
        }
        nodes.sort_by_key(|node| !self[*node].is_available());
        nodes
    }

    /// Orders each start after the stops of other services on the same node, which free capacity.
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

    /// The unassigned parts that must share a node with `part`, including itself. Only one instance of a clone counts.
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
            // The dependents of a group that spans several nodes need not share a node.
            if self[next].kind == Kind::Group && !self[next].keeps_together() && self[next].is_done() {
                continue;
            }
            for tie in self.ties_on(next).into_iter().filter(|tie| tie.score == Score::ALWAYS) {
                // A dependent of a clone may choose another instance.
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

    /// Subtracts a service's requirements from a node's free capacity, or adds them back if `is_leaving`.
    pub(super) fn take_room(&mut self, part: PartIndex, node: NodeIndex, is_leaving: bool) {
        for (name, amount) in self.needs(part).clone() {
            if let Some(free) = self[node].capacity.get_mut(&name) {
                *free += if is_leaving { amount } else { -amount };
            }
        }
    }

    /// The number of attributes in which `other` has more free capacity than `one`, minus those in which it has less.
    pub(super) fn compare_capacity(&self, one: NodeIndex, other: NodeIndex) -> i64 {
        let (one, other) = (&self[one].capacity, &self[other].capacity);
        let names: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
        let free = |amounts: &Amounts, name: &String| amounts.get(name).copied().unwrap_or(0);
        names.into_iter().map(|name| (free(other, name) - free(one, name)).signum()).sum()
    }
}
