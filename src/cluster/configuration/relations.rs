//! Which resources are connected by groups, clones and constraints, in either direction and with any score.

use std::collections::{BTreeMap, BTreeSet};

use super::{Configuration, tree};

/// An undirected graph of resources. It may combine several revisions of the configuration.
#[derive(Debug, Default)]
pub(crate) struct Relations(BTreeMap<String, BTreeSet<String>>);

impl Relations {
    /// Connects the members of each group or clone, and the resources of each order constraint.
    pub(crate) fn with_orders(mut self, configuration: &Configuration) -> Self {
        for root in &configuration.services {
            self.connect(tree::all(std::slice::from_ref(root)).into_iter().map(|it| &it.id));
        }
        for order in &configuration.orders {
            self.connect([&order.first, &order.then]);
        }
        for order in &configuration.order_sets {
            self.connect(order.sets.iter().flat_map(|it| &it.set.services));
        }
        self
    }

    /// Like `with_orders`, and also connects the resources of each colocation.
    pub(crate) fn with_all_constraints(mut self, configuration: &Configuration) -> Self {
        for colocation in &configuration.colocations {
            self.connect([&colocation.dependent, &colocation.primary]);
        }
        for colocation in &configuration.colocation_sets {
            self.connect(colocation.sets.iter().flat_map(|(set, _)| &set.services));
        }
        self.with_orders(configuration)
    }

    fn connect<'a>(&mut self, ids: impl IntoIterator<Item = &'a String>) {
        let mut ids = ids.into_iter();
        let Some(first) = ids.next() else { return };
        for other in ids {
            self.0.entry(first.clone()).or_default().insert(other.clone());
            self.0.entry(other.clone()).or_default().insert(first.clone());
        }
    }

    /// The resource `id`, and all that are connected to it, directly or not.
    pub(crate) fn related_to(&self, id: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let mut left = vec![id];
        while let Some(next) = left.pop() {
            if found.insert(next.to_owned()) {
                left.extend(self.0.get(next).into_iter().flatten().map(String::as_str));
            }
        }
        found
    }
}
