//! Utilization-based placement: node capacities and service requirements, such as memory or CPUs.
//!
//! A node is banned if it cannot fit a service together with everything that must be colocated with it. If no node fits
//! them all, only the service itself has to fit.

use std::collections::{BTreeMap, BTreeSet};

use super::Scheduler;
use super::action_graph::{EdgeFlags, StepIndex};
use super::node_info::NodeIndex;
use super::part::{PartIndex, PartKind};
use crate::configuration::score::Score;
use crate::configuration::{PlacementStrategy, ServiceKind};
use crate::status::plan::Task;

/// Utilization amounts by attribute name.
type Utilization = BTreeMap<String, i64>;

impl Scheduler<'_> {
    /// Bans a service from nodes that lack capacity for it. If no node fits all services that must be colocated,
    /// returns the node with the most free capacity as the preferred one.
    pub(super) fn apply_capacity(&mut self, part: PartIndex) -> Option<NodeIndex> {
        if self.configuration.options.balance == PlacementStrategy::Number {
            return None;
        }
        let colocated = self.mandatory_colocated(part);
        let mut all = Utilization::new();
        for member in colocated {
            for (name, amount) in self.required_capacity(member) {
                *all.entry(name.clone()).or_default() += amount;
            }
        }
        let alone: Utilization = self.required_capacity(part).clone();
        let nodes: Vec<NodeIndex> =
            self[part].scores.keys().copied().filter(|node| self[*node].is_available()).collect();
        let usable: Vec<NodeIndex> = nodes.iter().copied().filter(|node| self[part].scores[node].may_run()).collect();
        let has_any = usable.iter().any(|node| self.has_capacity(*node, &all));
        let most_capable =
            usable.iter().copied().reduce(|best, node| if self.compare_capacity(best, node) > 0 { node } else { best });
        let needed = if has_any { all } else { alone };
        for node in nodes.into_iter().filter(|node| !self.has_capacity(*node, &needed)).collect::<Vec<_>>() {
            self.add_score(part, node, Score::NEVER);
        }
        most_capable.filter(|_| !has_any)
    }

    /// All nodes, available ones first, in the order that a service without location scores would choose them.
    pub(super) fn nodes_by_capacity(&self) -> Vec<NodeIndex> {
        let is_by_capacity = self.configuration.options.balance == PlacementStrategy::Free;
        let mut nodes: Vec<NodeIndex> = Vec::new();
        // With several attributes the comparison is not transitive, so `sort` cannot be used.
        for node in self.nodes() {
            let place = nodes.iter().position(|other| is_by_capacity && self.compare_capacity(*other, node) > 0);
            nodes.insert(place.unwrap_or(nodes.len()), node);
        }
        nodes.sort_by_key(|node| !self[*node].is_available());
        nodes
    }

    /// Orders each start after the stops of other services on the same node, which free capacity.
    pub(super) fn order_for_capacity(&mut self) {
        if self.configuration.options.balance == PlacementStrategy::Number {
            return;
        }
        let mut leaving: BTreeMap<Option<NodeIndex>, Vec<StepIndex>> = BTreeMap::new();
        for stop in self.steps.with_tasks(&[Task::Stop]) {
            leaving.entry(self.steps.all[stop.0].node).or_default().push(stop);
        }
        for start in self.steps.with_tasks(&[Task::Start]) {
            let part = self.steps.all[start.0].part;
            let node = self.steps.all[start.0].node;
            for stop in leaving.get(&node).cloned().unwrap_or_default() {
                if self.steps.all[stop.0].part != part {
                    self.steps.add_edge(stop, start, EdgeFlags::ORDER_ONLY);
                }
            }
        }
    }

    /// The unassigned parts that must share a node with `part`, including itself. Only one instance of a clone counts.
    fn mandatory_colocated(&self, part: PartIndex) -> BTreeSet<PartIndex> {
        let mut found = BTreeSet::new();
        let mut left = vec![part];
        while let Some(next) = left.pop() {
            if !found.insert(next) {
                continue;
            }
            if self[next].is_colocated_group() {
                left.extend(&self[next].children);
            }
            for colocation in
                self.colocations_as_dependent(next).into_iter().filter(|colocation| colocation.score == Score::ALWAYS)
            {
                left.extend(self.roles_match(next, colocation.primary, colocation).then_some(colocation.primary));
            }
            // The dependents of a group that spans several nodes need not share a node.
            if self[next].kind == PartKind::Group && !self[next].is_colocated_group() && self[next].is_assigned() {
                continue;
            }
            for colocation in
                self.colocations_as_primary(next).into_iter().filter(|colocation| colocation.score == Score::ALWAYS)
            {
                // A dependent of a clone may choose another instance.
                let is_mandatory =
                    self[next].kind != PartKind::Clone || self[colocation.dependent].kind == PartKind::Clone;
                left.extend(
                    (is_mandatory && self.roles_match(colocation.dependent, next, colocation))
                        .then_some(colocation.dependent),
                );
            }
        }
        for clone in found.clone().into_iter().filter(|part| self[*part].kind == PartKind::Clone) {
            if !self.leaves(clone).iter().any(|leaf| found.contains(leaf)) {
                found.extend(self.leaves(self[clone].children[0]));
            }
        }
        found.retain(|part| !self[*part].is_assigned());
        found
    }

    fn required_capacity(&self, part: PartIndex) -> &Utilization {
        static NO_UTILIZATION: Utilization = Utilization::new();
        match &self[part].source.kind {
            ServiceKind::Primitive(primitive) => &primitive.needs,
            _ => &NO_UTILIZATION,
        }
    }

    fn has_capacity(&self, node: NodeIndex, needed: &Utilization) -> bool {
        let free = &self[node].capacity;
        needed.iter().all(|(name, amount)| free.get(name).copied().unwrap_or(0) >= *amount)
    }

    /// Subtracts a service's requirements from a node's free capacity, or adds them back if `is_release`.
    pub(super) fn consume_capacity(&mut self, part: PartIndex, node: NodeIndex, is_release: bool) {
        for (name, amount) in self.required_capacity(part).clone() {
            if let Some(free) = self[node].capacity.get_mut(&name) {
                *free += if is_release { amount } else { -amount };
            }
        }
    }

    /// The number of attributes in which `other` has more free capacity than `one`, minus those in which it has less.
    pub(super) fn compare_capacity(&self, one: NodeIndex, other: NodeIndex) -> i64 {
        let one = &self[one].capacity;
        let other = &self[other].capacity;
        let names: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
        let free = |amounts: &Utilization, name: &String| amounts.get(name).copied().unwrap_or(0);
        names.into_iter().map(|name| (free(other, name) - free(one, name)).signum()).sum()
    }
}
