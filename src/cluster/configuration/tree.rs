//! Finds services at any nesting level of groups and clones, and lists the names that a configuration uses.

use std::collections::BTreeSet;

use super::{Configuration, Primitive, Service, ServiceKind};

/// The direct children of a group or clone.
pub fn children(service: &Service) -> &[Service] {
    match &service.kind {
        ServiceKind::Primitive(_) => &[],
        ServiceKind::Group(members) => members,
        ServiceKind::Clone(inner) => std::slice::from_ref(inner),
    }
}

fn children_mut(service: &mut Service) -> &mut [Service] {
    match &mut service.kind {
        ServiceKind::Primitive(_) => &mut [],
        ServiceKind::Group(members) => members,
        ServiceKind::Clone(inner) => std::slice::from_mut(inner),
    }
}

/// All services including nested ones, each parent before its children.
pub fn all(services: &[Service]) -> Vec<&Service> {
    fn collect<'a>(services: &'a [Service], into: &mut Vec<&'a Service>) {
        for service in services {
            into.push(service);
            collect(children(service), into);
        }
    }
    let mut found = Vec::with_capacity(services.len());
    collect(services, &mut found);
    found
}

/// Finds a service by id, at any nesting level.
pub fn find<'a>(services: &'a [Service], id: &str) -> Option<&'a Service> {
    services.iter().find_map(|service| if service.id == id { Some(service) } else { find(children(service), id) })
}

/// The top-level service that is or contains `id`.
pub fn root<'a>(services: &'a [Service], id: &str) -> Option<&'a Service> {
    services.iter().find(|service| service.id == id || find(children(service), id).is_some())
}

/// The id of the top-level service that is or contains `id`, if that service is frozen.
pub(crate) fn frozen_root<'a>(configuration: &'a Configuration, id: &str) -> Option<&'a str> {
    let outer = root(&configuration.services, id)?.id.as_str();
    configuration.policies.get(outer)?.frozen_on.as_ref().map(|_| outer)
}

/// The result of [`root`] for every id.
pub(crate) fn roots(services: &[Service]) -> std::collections::BTreeMap<&str, &Service> {
    services
        .iter()
        .flat_map(|root| all(std::slice::from_ref(root)).into_iter().map(move |it| (it.id.as_str(), root)))
        .collect()
}

/// The group or clone that directly contains `id`.
pub fn parent<'a>(services: &'a [Service], id: &str) -> Option<&'a Service> {
    let contains = |service: &Service| children(service).iter().any(|part| part.id == id);
    services.iter().find_map(|service| if contains(service) { Some(service) } else { parent(children(service), id) })
}

/// Finds a service by id, at any nesting level, for modification.
pub fn find_mut<'a>(services: &'a mut [Service], id: &str) -> Option<&'a mut Service> {
    for service in services {
        if service.id == id {
            return Some(service);
        }
        if let Some(found) = find_mut(children_mut(service), id) {
            return Some(found);
        }
    }
    None
}

/// Calls `change` on every primitive, including nested ones.
pub fn for_each_primitive(services: &mut [Service], change: &mut impl FnMut(&mut Primitive)) {
    for service in services {
        match &mut service.kind {
            ServiceKind::Primitive(primitive) => change(primitive),
            ServiceKind::Group(members) => for_each_primitive(members, change),
            ServiceKind::Clone(inner) => for_each_primitive(std::slice::from_mut(inner), change),
        }
    }
}

/// The ids of the constraints in `configuration`.
pub fn constraints(configuration: &Configuration) -> impl Iterator<Item = &String> {
    let locations = configuration.locations.iter().map(|it| &it.id);
    let rules = configuration.location_rules.iter().map(|it| &it.id);
    let colocations = configuration.colocations.iter().map(|it| &it.id);
    let colocation_sets = configuration.colocation_sets.iter().map(|it| &it.id);
    let orders = configuration.orders.iter().map(|it| &it.id);
    let order_sets = configuration.order_sets.iter().map(|it| &it.id);
    locations.chain(rules).chain(colocations).chain(colocation_sets).chain(orders).chain(order_sets)
}

/// Names of all that has one, nodes apart. They stand side by side in a CIB, so they have to differ.
pub(crate) fn names(configuration: &Configuration) -> Vec<&str> {
    let services = all(&configuration.services).into_iter().map(|it| it.id.as_str());
    let templates = configuration.templates.iter().map(|it| it.id.as_str());
    let constraints = constraints(configuration).map(String::as_str);
    let domains = configuration.domains.iter().map(|it| it.id.as_str());
    let alerts = configuration.alerts.iter().map(|it| it.id.as_str());
    let recipients = configuration.alerts.iter().flat_map(|it| &it.recipients).map(|it| it.id.as_str());
    services.chain(templates).chain(constraints).chain(domains).chain(alerts).chain(recipients).collect()
}

/// An unused name: `preferred`, with a numeric suffix if necessary.
pub fn unused_name(configuration: &Configuration, preferred: &str) -> String {
    let names: BTreeSet<&str> = names(configuration).into_iter().filter(|name| name.starts_with(preferred)).collect();
    let numbered = (1..).map(|number| format!("{preferred}-{number}"));
    let mut all = std::iter::once(preferred.to_owned()).chain(numbered);
    all.find(|name| !names.contains(name.as_str())).expect("an unbounded range contains an unused name")
}

/// The names of all primitives in the service.
pub(crate) fn primitives(service: &Service) -> BTreeSet<&str> {
    let all = all(std::slice::from_ref(service)).into_iter();
    all.filter(|it| matches!(it.kind, ServiceKind::Primitive(_))).map(|it| it.id.as_str()).collect()
}
