//! The constraints that a resource implies by naming a replicated volume.
//!
//! `mount volume=data` works only where `data` is promoted, so it gets a colocation and an order without anybody typing
//! them. They are derived for each plan and never stored: they follow every update, and also apply to a configuration
//! that an earlier release wrote.
//!
//! Invariant: an implied constraint never closes a cycle with mandatory colocations or with orders.

use std::collections::{BTreeMap, BTreeSet};

use super::effective;
use crate::agents::{AgentClass, AgentName, Native};
use crate::configuration::dependencies::{Dependencies, ResourceIndex};
use crate::configuration::score::Score;
use crate::configuration::{
    Colocation, Configuration, OrderConstraint, OrderedAction, Role, Service, ServiceKind, tree,
};

/// The OCF counterparts of the built-in agents `volume` and `disk`.
const OCF_VOLUME: &str = "ocf:shimai:volume";
const OCF_EXPORT: &str = "ocf:shimai:export";

/// A primitive that names a replicated volume in its parameter `volume`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeUse {
    /// The primitive service that uses the volume.
    pub user: String,
    /// The replicated resource.
    pub resource: String,
    /// The volume's number, as it was written after the slash.
    pub number: Option<String>,
}

/// What one use of a volume adds to the constraints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ImpliedConstraints {
    /// The use of a volume that implies these constraints.
    pub(crate) cause: VolumeUse,
    /// The outermost cluster resource that runs the volume, normally a promotable clone.
    pub(crate) provider: String,
    /// `None` if explicit constraints already keep both on one node.
    pub(crate) colocation: Option<Colocation>,
    /// `None` if an explicit constraint says the same, or the opposite.
    pub(crate) order: Option<OrderConstraint>,
    /// Whether explicit orders start the user before the volume, which cannot work.
    pub(crate) is_contradicted: bool,
}

impl ImpliedConstraints {
    /// Whether these constraints refer to the cluster resource or the volume `name`.
    pub(crate) fn concerns(&self, name: &str) -> bool {
        let dependent = self.colocation.iter().map(|it| &it.dependent);
        dependent.chain([&self.cause.user, &self.cause.resource, &self.provider]).any(|it| it == name)
    }
}

fn takes_volume(agent: &str) -> bool {
    agent == OCF_EXPORT || is_mount_or_disk(agent)
}

/// Whether this is the name of the built-in agent `mount` or `disk`.
pub(crate) fn is_mount_or_disk(agent: &str) -> bool {
    agent.parse().is_ok_and(|name: AgentName| matches!(name.class, AgentClass::Native(Native::Mount | Native::Disk)))
}

/// Whether an agent can give other resources a file system or a device.
pub(crate) fn may_be_storage(agent: &str) -> bool {
    is_mount_or_disk(agent) || agent.rsplit(':').next() == Some("Filesystem")
}

/// The primitives on which other resources keep their data: each `mount` and `disk`, and each `Filesystem` that starts after a
/// volume. The configuration must have its implied constraints.
pub(crate) fn storage(configuration: &Configuration) -> BTreeSet<&str> {
    let orders = Dependencies::of_orders(configuration, &ResourceIndex::of(configuration));
    let volumes: BTreeSet<&str> = providers(configuration).into_values().collect();
    let mut found = BTreeSet::new();
    for service in tree::all(&configuration.services) {
        let ServiceKind::Primitive(primitive) = &service.kind else { continue };
        let follows_volume = || !orders.needed_by(&[&service.id]).is_disjoint(&volumes);
        if is_mount_or_disk(&primitive.agent) || may_be_storage(&primitive.agent) && follows_volume() {
            found.insert(service.id.as_str());
        }
    }
    found
}

/// All uses of volumes, including those by a template or a conditional parameter.
pub fn uses(configuration: &Configuration) -> BTreeSet<VolumeUse> {
    let mut found = BTreeSet::new();
    for service in tree::all(&configuration.services) {
        let ServiceKind::Primitive(primitive) = &service.kind else { continue };
        if !takes_volume(&primitive.agent) {
            continue;
        }
        let own = configuration.whole(primitive).parameters;
        let rules = configuration.parameter_rules.iter().filter(|rule| rule.service == service.id);
        let named = rules.map(|rule| &rule.parameters).chain([&own]).filter_map(|it| it.get("volume"));
        for volume in named.filter(|volume| !volume.is_empty()) {
            let mut parts = volume.splitn(2, '/').map(str::to_owned);
            let resource = parts.next().unwrap_or_default();
            let number = parts.next();
            found.insert(VolumeUse { user: service.id.clone(), resource, number });
        }
    }
    found
}

/// By replicated resource, the primitive that runs it.
pub fn providers(configuration: &Configuration) -> BTreeMap<String, &str> {
    let mut found = BTreeMap::new();
    for service in tree::all(&configuration.services) {
        if let ServiceKind::Primitive(primitive) = &service.kind
            && (effective::is_volume(primitive) || primitive.agent == OCF_VOLUME)
        {
            let resource = effective::resource_of(&service.id, &configuration.whole(primitive).parameters);
            found.entry(resource).or_insert(service.id.as_str());
        }
    }
    found
}

/// The implied constraints of a configuration that `domain::compile` has produced.
pub(crate) fn implied(configuration: &Configuration) -> Vec<ImpliedConstraints> {
    let uses = uses(configuration);
    if uses.is_empty() {
        return Vec::new();
    }
    let providers = providers(configuration);
    let resources = ResourceIndex::of(configuration);
    let mut orders = Dependencies::of_orders(configuration, &resources);
    let mut colocations = Dependencies::of_colocations(configuration, &resources);
    let mut found: Vec<ImpliedConstraints> = Vec::new();
    for cause in uses {
        let Some(volume) = providers.get(&cause.resource).copied() else { continue };
        let Some((root, provider)) = resources.root(&cause.user).zip(resources.root(volume)) else { continue };
        if root.id == provider.id {
            continue;
        }
        let is_reversed = colocations.needed_by(&[&provider.id]).contains(root.id.as_str());
        let colocation = Some(colocation(&cause.user, root, provider)).filter(|new| {
            let mut known = configuration.colocations.iter().chain(found.iter().flat_map(|it| &it.colocation));
            !is_reversed
                && !known
                    .any(|it| it.dependent == new.dependent && Colocation { id: new.id.clone(), ..it.clone() } == *new)
        });
        if !is_reversed {
            colocations.add(&[&root.id], &[&provider.id]);
        }
        let order = order(&cause.user, root, provider);
        let waiting = resources.primitives(&order.then);
        let awaited = resources.primitives(&provider.id);
        let before_volume = orders.needed_by(&awaited);
        let is_contradicted = waiting.iter().any(|it| before_volume.contains(it));
        if !is_contradicted {
            orders.add(&waiting, &awaited);
        }
        let order = Some(order).filter(|new| {
            let is_same = |it: &OrderConstraint| {
                let then = if it.then == root.id { new.then.clone() } else { it.then.clone() };
                OrderConstraint { id: new.id.clone(), then, ..it.clone() } == *new
            };
            let mut known = configuration.orders.iter().chain(found.iter().flat_map(|it| &it.order));
            !is_contradicted && !known.any(|it| (it.then == new.then || it.then == root.id) && is_same(it))
        });
        found.push(ImpliedConstraints { cause, provider: provider.id.clone(), colocation, order, is_contradicted });
    }
    found
}

/// A group is placed as a whole, so the colocation is the group's.
fn colocation(user: &str, root: &Service, provider: &Service) -> Colocation {
    let is_scattered = matches!(root.kind, ServiceKind::Group(_)) && root.meta.is_together == Some(false);
    let dependent = if is_scattered { user } else { &root.id };
    let primary = &provider.id;
    let primary_role = (provider.meta.is_promotable == Some(true)).then_some(Role::Promoted);
    let id = format!("implied-colocation-{dependent}-{primary}");
    Colocation { primary_role, ..Colocation::new(id, dependent, primary, Score::ALWAYS) }
}

/// Group members before the user do not need the volume, and the volume may need them: an address for its link, say.
fn order(user: &str, root: &Service, provider: &Service) -> OrderConstraint {
    let first = &provider.id;
    let then = if matches!(root.kind, ServiceKind::Clone(_)) { &root.id } else { user };
    let is_promotable = provider.meta.is_promotable == Some(true);
    let first_action = if is_promotable { OrderedAction::Promote } else { OrderedAction::Start };
    OrderConstraint { first_action, ..OrderConstraint::new(format!("implied-order-{first}-{then}"), first, then) }
}

/// Adds the implied constraints to a configuration that `domain::compile` has produced.
pub(crate) fn with_implied(mut configuration: Configuration) -> Configuration {
    for ImpliedConstraints { colocation, order, .. } in implied(&configuration) {
        if let Some(colocation) = colocation {
            // A preference of the volume for the node of its user is met anyway, and would make a cycle.
            let is_reverse = |it: &Colocation| it.dependent == colocation.primary && it.primary == colocation.dependent;
            configuration.colocations.retain(|it| !(is_reverse(it) && it.score > Score::ZERO));
            configuration.colocations.push(colocation);
        }
        configuration.orders.extend(order);
    }
    configuration
}

#[cfg(test)]
mod tests;
