//! Validates a whole configuration: names are unique, references resolve, and orderings have no cycles.
//!
//! Commands prevent most of these faults, but imported configurations can have them.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

use super::fencing_level;
use crate::configuration::option_value::duration;
use crate::configuration::tree::{all, children, names, root};
use crate::configuration::{
    Configuration, OrderKind, OrderSet, OrderedAction, OrderedSet, Primitive, Service, ServiceKind,
};
use crate::scheduler::effective;
use crate::state::catalog::VOLUMES_MAX;

/// The maximum number of services besides those of volumes. Scheduling examines all pairs of related services.
pub(super) const SERVICES_MAX: usize = 1000;

/// The reason why a configuration is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfigurationError {
    /// A reference to an object that does not exist.
    #[error("{by} refers to {what} {name:?}, which does not exist")]
    Missing {
        /// The object that holds the reference.
        by: String,
        /// The kind of the missing object.
        what: &'static str,
        /// The name of the missing object.
        name: String,
    },
    /// Two objects have the same name.
    #[error("the name {0:?} is used twice")]
    Twice(String),
    /// A group or domain without members.
    #[error("{0} is empty")]
    Empty(String),
    /// The first service cannot be nested in the second.
    #[error("{0} cannot be a member of {1}")]
    Nested(String, String),
    /// A service has two operations with the same name and interval.
    #[error("{service} has two operations {operation} with the interval {interval}")]
    Operations {
        /// The service that has the conflicting operations.
        service: String,
        /// The name of the operations.
        operation: String,
        /// The interval that the conflicting operations share.
        interval: String,
    },
    /// An operation has a timeout of zero. Holds the service and the operation.
    #[error("the operation {1} of {0} has timeout=0s")]
    NoTime(String, String),
    /// The ordering constraints form a cycle through these services.
    #[error("the order constraints form a cycle: {}", .0.join(", then "))]
    Circle(Vec<String>),
    /// A parameter holds the mask for a secret, and the previous configuration has no value for it.
    #[error("{name} of {service} is a masked secret; give its real value")]
    Hidden {
        /// The service.
        service: String,
        /// The name of the parameter.
        name: String,
    },
    /// A clone is globally unique. The scheduler can plan numbered instances, but the cluster cannot run them.
    #[error("globally-unique=true is not supported; create a separate resource for each instance")]
    Numbered,
    /// Too many services.
    #[error("there are {0} resources, and the limit is {SERVICES_MAX}")]
    Services(usize),
}

/// Validates a configuration.
///
/// # Errors
/// The first fault that is found.
pub fn check(configuration: &Configuration) -> Result<(), ConfigurationError> {
    let services = all(&configuration.services);
    check_count(configuration, SERVICES_MAX)?;
    check_unique(names(configuration).into_iter())?;
    check_unique(configuration.nodes.iter().map(|node| node.name.as_str()))?;
    configuration.templates.iter().try_for_each(|template| check_operations(&template.id, &template.primitive))?;
    services.iter().try_for_each(|service| check_service(service, configuration))?;
    let metas = services.iter().map(|service| &service.meta).chain([&configuration.defaults]);
    let metas = metas.chain(configuration.templates.iter().map(|template| &template.meta));
    if metas.chain(configuration.meta_rules.iter().map(|rule| &rule.meta)).any(|meta| meta.is_unique == Some(true)) {
        return Err(ConfigurationError::Numbered);
    }
    check_references(configuration)?;
    check_ordering_cycles(configuration)
}

/// Refuses more than `limit` services. A volume does not count, nor do the clone, the mount and the address that are named after it.
pub(super) fn check_count(configuration: &Configuration, limit: usize) -> Result<(), ConfigurationError> {
    let services = all(&configuration.services);
    if services.len() <= limit {
        return Ok(());
    }
    let volumes: BTreeSet<String> = effective::volumes(configuration).into_keys().take(VOLUMES_MAX).collect();
    let is_of_volume = |id: &str| {
        ["", "-clone", "-mount", "-ip"].iter().filter_map(|end| id.strip_suffix(end)).any(|it| volumes.contains(it))
    };
    let count = services.iter().filter(|service| !is_of_volume(&service.id)).count();
    if count > limit { Err(ConfigurationError::Services(count)) } else { Ok(()) }
}

fn check_unique<'a>(names: impl Iterator<Item = &'a str>) -> Result<(), ConfigurationError> {
    let mut seen = BTreeSet::new();
    for name in names {
        if !seen.insert(name) {
            return Err(ConfigurationError::Twice(name.to_owned()));
        }
    }
    Ok(())
}

fn check_service(service: &Service, configuration: &Configuration) -> Result<(), ConfigurationError> {
    let nested = |inner: &Service| Err(ConfigurationError::Nested(inner.id.clone(), service.id.clone()));
    match &service.kind {
        ServiceKind::Group(members) => {
            if members.is_empty() {
                return Err(ConfigurationError::Empty(service.id.clone()));
            }
            if let Some(invalid) = members.iter().find(|member| !matches!(member.kind, ServiceKind::Primitive(_))) {
                return nested(invalid);
            }
        }
        ServiceKind::Clone(inner) if matches!(inner.kind, ServiceKind::Clone(_)) => return nested(inner),
        ServiceKind::Clone(_) => {}
        ServiceKind::Primitive(primitive) => {
            let is_valid = |it: &Primitive| it.agent == primitive.agent && it.template.is_none() && !it.is_device();
            if let Some(name) = &primitive.template
                && !configuration.template(name).is_some_and(|template| is_valid(&template.primitive))
            {
                return Err(ConfigurationError::Missing {
                    by: service.id.clone(),
                    what: "the template",
                    name: name.clone(),
                });
            }
            check_operations(&service.id, &configuration.whole(primitive))?;
        }
    }
    Ok(())
}

fn check_operations(id: &str, primitive: &Primitive) -> Result<(), ConfigurationError> {
    let mut seen = BTreeSet::new();
    for operation in &primitive.operations {
        if operation.timeout.is_zero() {
            return Err(ConfigurationError::NoTime(id.to_owned(), operation.name.clone()));
        }
        if !seen.insert((&operation.name, operation.interval)) {
            let interval = duration(operation.interval);
            let operation = operation.name.clone();
            return Err(ConfigurationError::Operations { service: id.to_owned(), operation, interval });
        }
    }
    Ok(())
}

fn check_references(configuration: &Configuration) -> Result<(), ConfigurationError> {
    let missing = |by: &str, what, name: &str| {
        Err(ConfigurationError::Missing { by: by.to_owned(), what, name: name.to_owned() })
    };
    let ids: BTreeSet<&str> = all(&configuration.services).into_iter().map(|service| service.id.as_str()).collect();
    let has_service = |id: &str| ids.contains(id);
    let has_node = |name: &str| configuration.nodes.iter().any(|node| node.name == name);
    for location in &configuration.locations {
        if !has_service(&location.service) {
            return missing(&location.id, "the resource", &location.service);
        }
        if !has_node(&location.node) {
            return missing(&location.id, "the node", &location.node);
        }
    }
    let colocations = configuration.colocations.iter().map(|it| (&it.id, [&it.dependent, &it.primary]));
    let orders = configuration.orders.iter().map(|it| (&it.id, [&it.first, &it.then]));
    for (id, sides) in colocations.chain(orders) {
        if let Some(name) = sides.into_iter().find(|name| !has_service(name)) {
            return missing(id, "the resource", name);
        }
    }
    let rules = configuration.location_rules.iter().map(|it| (&it.id, vec![&it.service]));
    let colocation_sets = configuration
        .colocation_sets
        .iter()
        .map(|it| (&it.id, it.sets.iter().flat_map(|(set, _)| &set.services).collect()));
    let order_sets =
        configuration.order_sets.iter().map(|it| (&it.id, it.sets.iter().flat_map(|it| &it.set.services).collect()));
    for (id, services) in rules.chain(colocation_sets).chain(order_sets) {
        if services.is_empty() {
            return Err(ConfigurationError::Empty(id.clone()));
        }
        if let Some(name) = services.into_iter().find(|name| !has_service(name)) {
            return missing(id, "the resource", name);
        }
    }
    if let Some((what, name)) = fencing_level::missing_reference(configuration) {
        return missing("a fencing level", what, name);
    }
    let of_metas = configuration.meta_rules.iter().filter_map(|it| it.service.as_ref());
    let mut with_rules = of_metas.chain(configuration.parameter_rules.iter().map(|it| &it.service));
    if let Some(name) = with_rules.find(|name| !has_service(name)) {
        return missing("a rule", "the resource", name);
    }
    for domain in &configuration.domains {
        if domain.members.is_empty() {
            return Err(ConfigurationError::Empty(domain.id.clone()));
        }
        if let Some(name) = domain.members.keys().find(|name| !has_node(name)) {
            return missing(&domain.id, "the node", name);
        }
    }
    for (id, policy) in &configuration.policies {
        let Some(service) = configuration.services.iter().find(|service| service.id == *id) else {
            return missing("a policy", "the service", id);
        };
        let has_domain = |name: &String| configuration.domains.iter().any(|domain| domain.id == *name);
        if let Some(name) = policy.domain.iter().find(|name| !has_domain(name)) {
            return missing(id, "the domain", name);
        }
        let is_member = |name: &String| children(service).iter().any(|member| member.id == *name);
        let parents = policy.branches.values().filter_map(|branch| branch.parent.as_ref());
        if let Some(name) = policy.branches.keys().chain(parents).find(|name| !is_member(name)) {
            return missing(&format!("the tree of {id}"), "the member", name);
        }
    }
    Ok(())
}

/// Checks that the mandatory start orderings and the service trees have no cycles.
fn check_ordering_cycles(configuration: &Configuration) -> Result<(), ConfigurationError> {
    let mut after: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let is_start = |action| matches!(action, OrderedAction::Start | OrderedAction::Promote);
    let top_level = |id: &'_ str| root(&configuration.services, id).map(|root| root.id.as_str());
    for order in configuration.orders.iter().filter(|order| order.is_mandatory) {
        let (Some(first), Some(then)) = (top_level(&order.first), top_level(&order.then)) else { continue };
        match (is_start(order.first_action), is_start(order.then_action)) {
            // A group orders its own members. `safety` refuses a new constraint against that order.
            _ if first == then => {}
            (true, true) => after.entry(first).or_default().push(then),
            (false, false) if order.is_symmetric => after.entry(then).or_default().push(first),
            _ => {}
        }
    }
    for (first, then) in configuration.order_sets.iter().flat_map(ordered_pairs) {
        if let (Some(first), Some(then)) = (top_level(first), top_level(then))
            && first != then
        {
            after.entry(first).or_default().push(then);
        }
    }
    check_acyclic(&after)?;
    for policy in configuration.policies.values() {
        let mut children: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (child, branch) in &policy.branches {
            branch.parent.iter().for_each(|parent| children.entry(parent).or_default().push(child));
        }
        check_acyclic(&children)?;
    }
    Ok(())
}

/// The pairs of services whose start order a mandatory set constraint fixes.
pub(super) fn ordered_pairs(order: &OrderSet) -> Vec<(&str, &str)> {
    let mut found = Vec::new();
    let is_start = |it: &OrderedSet| matches!(it.action, OrderedAction::Start | OrderedAction::Promote);
    if order.kind != OrderKind::Mandatory || !order.sets.iter().all(is_start) {
        return found;
    }
    for it in order.sets.iter().filter(|it| it.set.is_sequential) {
        found.extend(it.set.services.windows(2).map(|pair| (pair[0].as_str(), pair[1].as_str())));
    }
    for pair in order.sets.windows(2) {
        for first in &pair[0].set.services {
            found.extend(pair[1].set.services.iter().map(|then| (first.as_str(), then.as_str())));
        }
    }
    found
}

/// Depth-first search without recursion: a chain can be as long as there are resources.
fn check_acyclic(after: &BTreeMap<&str, Vec<&str>>) -> Result<(), ConfigurationError> {
    let successors = |id: &str| after.get(id).map_or(&[][..], Vec::as_slice).iter();
    let mut done = BTreeSet::new();
    for first in after.keys() {
        let mut path = vec![(*first, successors(first))];
        let mut on_path = BTreeSet::from([*first]);
        while let Some((at, rest)) = path.last_mut() {
            match rest.next() {
                Some(next) if on_path.contains(next) => {
                    let ids = path.iter().map(|(id, _)| *id).skip_while(|id| id != next);
                    return Err(ConfigurationError::Circle(ids.chain([*next]).map(str::to_owned).collect()));
                }
                Some(next) if done.contains(next) => {}
                Some(next) => {
                    on_path.insert(*next);
                    path.push((*next, successors(next)));
                }
                None => {
                    on_path.remove(*at);
                    done.insert(*at);
                    path.pop();
                }
            }
        }
    }
    Ok(())
}
