//! Which primitives must start before which others, and which resources must run where others do.
//!
//! Not here: scheduling by these constraints (`scheduler`).

use std::collections::{BTreeMap, BTreeSet};

use super::score::Score;
use super::{Configuration, OrderKind, OrderedAction, Role, Service, ServiceKind, tree};

/// The resources of a configuration by name, each with the outermost group or clone that contains it.
pub(crate) struct ResourceIndex<'a>(BTreeMap<&'a str, (&'a Service, &'a Service)>);

impl<'a> ResourceIndex<'a> {
    pub(crate) fn of(configuration: &'a Configuration) -> Self {
        let within = |root: &'a Service| {
            tree::all(std::slice::from_ref(root)).into_iter().map(move |it| (it.id.as_str(), (it, root)))
        };
        Self(configuration.services.iter().flat_map(within).collect())
    }

    /// The outermost resource that contains `id`, or that resource itself.
    pub(crate) fn root(&self, id: &str) -> Option<&'a Service> {
        self.0.get(id).map(|(_, root)| *root)
    }

    /// The primitives in the group or clone `id`, or the primitive `id` itself.
    pub(crate) fn primitives(&self, id: &str) -> Vec<&'a str> {
        let all = self.0.get(id).map(|(it, _)| tree::all(std::slice::from_ref(*it))).unwrap_or_default();
        all.into_iter().filter(|it| matches!(it.kind, ServiceKind::Primitive(_))).map(|it| it.id.as_str()).collect()
    }
}

/// Each resource that a mandatory colocation names as its dependent, with the primary.
pub(crate) fn mandatory_colocations(configuration: &Configuration) -> Vec<(&str, &str)> {
    mandatory_colocations_with_roles(configuration)
        .into_iter()
        .map(|(dependent, primary, _)| (dependent, primary))
        .collect()
}

/// As [`mandatory_colocations`], each with the role that the primary must have.
pub(crate) fn mandatory_colocations_with_roles(configuration: &Configuration) -> Vec<(&str, &str, Option<Role>)> {
    let pairs = configuration.colocations.iter().filter(|it| it.score == Score::ALWAYS);
    let mut found = Vec::from_iter(pairs.map(|it| (it.dependent.as_str(), it.primary.as_str(), it.primary_role)));
    for it in configuration.colocation_sets.iter().filter(|it| it.score == Score::ALWAYS) {
        for (set, role) in it.sets.iter().filter(|(set, _)| set.is_sequential) {
            found.extend(set.services.windows(2).map(|pair| (pair[1].as_str(), pair[0].as_str(), *role)));
        }
        for pair in it.sets.windows(2) {
            let (primaries, role) = &pair[1];
            for dependent in &pair[0].0.services {
                found.extend(primaries.services.iter().map(|primary| (dependent.as_str(), primary.as_str(), *role)));
            }
        }
    }
    found
}

/// A directed graph from resources to those that they depend on.
#[derive(Debug, Default)]
pub(crate) struct Dependencies<'a>(BTreeMap<&'a str, BTreeSet<&'a str>>);

impl<'a> Dependencies<'a> {
    /// Links each primitive to those that start before it or stop after it, by group order and order constraints.
    pub(crate) fn of_orders(configuration: &'a Configuration, resources: &ResourceIndex<'a>) -> Self {
        let mut graph = Self::default();
        let is_activating = |action| matches!(action, OrderedAction::Start | OrderedAction::Promote);
        let mut order = |first: (&str, OrderedAction), then: (&str, OrderedAction)| {
            let firsts = resources.primitives(first.0);
            let thens = resources.primitives(then.0);
            match (is_activating(first.1), is_activating(then.1)) {
                (true, true) => graph.add(&thens, &firsts),
                (false, false) => graph.add(&firsts, &thens),
                _ => {}
            }
        };
        for (group, _) in resources.0.values().filter(|(it, _)| it.meta.is_ordered != Some(false)) {
            for pair in tree::children(group).windows(2) {
                order((&pair[0].id, OrderedAction::Start), (&pair[1].id, OrderedAction::Start));
            }
        }
        for it in &configuration.orders {
            order((&it.first, it.first_action), (&it.then, it.then_action));
        }
        for sets in configuration.order_sets.iter().filter(|it| it.kind != OrderKind::Serialize).map(|it| &it.sets) {
            for it in sets.iter().filter(|it| it.set.is_sequential) {
                it.set.services.windows(2).for_each(|pair| order((&pair[0], it.action), (&pair[1], it.action)));
            }
            for pair in sets.windows(2) {
                for first in &pair[0].set.services {
                    for then in &pair[1].set.services {
                        order((first, pair[0].action), (then, pair[1].action));
                    }
                }
            }
        }
        graph
    }

    /// Links each outermost resource to those with which it has a mandatory colocation.
    pub(crate) fn of_colocations(configuration: &'a Configuration, resources: &ResourceIndex<'a>) -> Self {
        let mut graph = Self::default();
        for (dependent, primary) in mandatory_colocations(configuration) {
            if let Some((dependent, primary)) = resources.root(dependent).zip(resources.root(primary)) {
                graph.add(&[&dependent.id], &[&primary.id]);
            }
        }
        graph
    }

    /// Makes each of `dependents` depend on each of `needed`.
    pub(crate) fn add(&mut self, dependents: &[&'a str], needed: &[&'a str]) {
        for dependent in dependents {
            self.0.entry(dependent).or_default().extend(needed);
        }
    }

    /// Everything that one of these resources depends on, directly or not.
    pub(crate) fn needed_by(&self, dependents: &[&str]) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::new();
        let mut left = dependents.to_vec();
        while let Some(next) = left.pop() {
            for needed in self.0.get(next).into_iter().flatten() {
                if found.insert(*needed) {
                    left.push(*needed);
                }
            }
        }
        found
    }
}
