//! A configuration under edit, with helpers that find, remove and insert services at any nesting level.

use std::collections::BTreeSet;

use super::arguments::Argument;
use super::catalogue::AgentCatalogue;
use super::error::{CommandError, Inapplicable};
use super::fencing_level;
use crate::configuration::option_value::is_name;
use crate::configuration::template::Template;
use crate::configuration::tree::{all, children, find, find_mut, names, parent, unused_name};
use crate::configuration::{Configuration, Meta, Service, ServiceKind, ServiceSet};
use crate::state::history::Report;

/// The working copy of a configuration that commands edit, with the hints and reports that they produce.
#[derive(Clone, Debug)]
pub struct Draft {
    pub configuration: Configuration,
    /// Additional notes for the operator.
    pub hints: Vec<String>,
    /// Reports that clear recorded state, so that the change takes effect.
    pub reports: Vec<Report>,
    /// Resources that are exempt from validation against their agents (`--force`).
    pub forced: BTreeSet<String>,
    /// The agents' metadata, for their advised timeouts.
    pub catalogue: AgentCatalogue,
    /// Whether fence devices may be grouped and cloned, as imported configurations do.
    pub nests_devices: bool,
}

/// Removes a service from the tree and returns it. Removing a clone's inner service also removes the clone.
fn detach(services: &mut Vec<Service>, id: &str) -> Option<Service> {
    let is_match =
        |service: &Service| service.id == id || matches!(&service.kind, ServiceKind::Clone(inner) if inner.id == id);
    if let Some(index) = services.iter().position(is_match) {
        let found = services.remove(index);
        return Some(match found.kind {
            ServiceKind::Clone(inner) if inner.id == id => *inner,
            kind => Service { kind, ..found },
        });
    }
    services.iter_mut().find_map(|service| match &mut service.kind {
        ServiceKind::Primitive(_) => None,
        ServiceKind::Group(members) => detach(members, id),
        ServiceKind::Clone(inner) => match &mut inner.kind {
            ServiceKind::Group(members) => detach(members, id),
            _ => None,
        },
    })
}

impl Draft {
    pub fn new(configuration: &Configuration) -> Self {
        Self {
            configuration: configuration.clone(),
            hints: Vec::new(),
            reports: Vec::new(),
            forced: BTreeSet::new(),
            catalogue: AgentCatalogue::new(),
            nests_devices: false,
        }
    }

    /// Adds a note for the operator.
    pub fn hint(&mut self, message: impl Into<String>) {
        self.hints.push(message.into());
    }

    /// Names of all services.
    pub(super) fn services(&self) -> Vec<String> {
        all(&self.configuration.services).into_iter().map(|service| service.id.clone()).collect()
    }

    /// Names of all nodes.
    pub(super) fn nodes(&self) -> Vec<String> {
        self.configuration.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// The service that an argument names.
    pub fn service(&self, argument: Argument<'_>) -> Result<&Service, CommandError> {
        find(&self.configuration.services, argument.text).ok_or_else(|| self.unknown_service_error(argument))
    }

    /// The service that an argument names, for modification.
    pub(super) fn service_mut(&mut self, argument: Argument<'_>) -> Result<&mut Service, CommandError> {
        self.service(argument)?;
        Ok(find_mut(&mut self.configuration.services, argument.text).expect("the service was just found"))
    }

    fn unknown_service_error(&self, argument: Argument<'_>) -> CommandError {
        match self.configuration.template(argument.text) {
            Some(_) => argument.inapplicable(Inapplicable::IsTemplate),
            None => argument.unknown("resource", self.services()),
        }
    }

    /// The template that an argument names.
    pub(super) fn template(&self, argument: Argument<'_>) -> Result<&Template, CommandError> {
        let known = self.configuration.templates.iter().map(|template| template.id.clone());
        self.configuration.template(argument.text).ok_or_else(|| argument.unknown("template", known))
    }

    /// The meta attributes of a service and of its ancestors, innermost first.
    pub(super) fn metas_with_ancestors(&mut self, id: &str) -> Vec<&mut Meta> {
        let mut around: Vec<String> = vec![id.to_owned()];
        while let Some(outer) = parent(&self.configuration.services, around.last().expect("the service has a parent")) {
            around.push(outer.id.clone());
        }
        fn collect<'a>(services: &'a mut [Service], around: &[String], into: &mut Vec<&'a mut Meta>) {
            for service in services.iter_mut().filter(|service| around.contains(&service.id)) {
                let Service { meta, kind, .. } = service;
                match kind {
                    ServiceKind::Primitive(_) => {}
                    ServiceKind::Group(members) => collect(members, around, into),
                    ServiceKind::Clone(inner) => collect(std::slice::from_mut(inner), around, into),
                }
                into.push(meta);
            }
        }
        let mut found = Vec::new();
        collect(&mut self.configuration.services, &around, &mut found);
        found
    }

    /// The name of the node that an argument names. Fails if there is none.
    pub(super) fn node(&self, argument: Argument<'_>) -> Result<String, CommandError> {
        let is_known = self.configuration.nodes.iter().any(|node| node.name == argument.text);
        if is_known { Ok(argument.text.to_owned()) } else { Err(argument.unknown("node", self.nodes())) }
    }

    /// Checks that an argument is a valid, unused name, and returns it.
    pub fn new_name(&self, argument: Argument<'_>) -> Result<String, CommandError> {
        argument.value(
            "a name",
            is_name(argument.text).then_some(()),
            "a name of letters, digits, _ - and . that starts with a letter",
        )?;
        match names(&self.configuration).into_iter().find(|name| *name == argument.text) {
            Some(_) if find(&self.configuration.services, argument.text).is_some() => {
                Err(argument.already_taken("a resource"))
            }
            Some(_) if self.configuration.template(argument.text).is_some() => {
                Err(argument.already_taken("a template"))
            }
            Some(_) => Err(argument.already_taken("something")),
            None => Ok(argument.text.to_owned()),
        }
    }

    /// An unused name: `preferred`, with a numeric suffix if necessary.
    pub fn unused(&self, preferred: &str) -> String {
        unused_name(&self.configuration, preferred)
    }

    /// Removes a service and returns it. Also removes a group or clone that this leaves empty.
    pub(super) fn detach(&mut self, id: &str) -> Option<Service> {
        let outer = parent(&self.configuration.services, id).map(|outer| outer.id.clone());
        let found = detach(&mut self.configuration.services, id)?;
        let was_clone = outer.as_ref().is_some_and(|outer| find(&self.configuration.services, outer).is_none());
        if let Some(outer) = outer {
            let is_empty = find(&self.configuration.services, &outer).is_some_and(|outer| children(outer).is_empty());
            if is_empty {
                // The group is now empty, so remove it together with any clone around it.
                let around = parent(&self.configuration.services, &outer).map(|around| around.id.clone());
                detach(&mut self.configuration.services, around.as_deref().unwrap_or(&outer));
                around.into_iter().for_each(|around| self.remove_references(&around));
            }
            if is_empty || was_clone {
                self.remove_references(&outer);
            }
        }
        Some(found)
    }

    /// Gives a service the unused name `to`, also in everything that refers to it.
    pub fn rename_service(&mut self, from: &str, to: &str) {
        let configuration = &mut self.configuration;
        let service = find_mut(&mut configuration.services, from).map(|service| &mut service.id);
        let meta_rules = configuration.meta_rules.iter_mut().flat_map(|it| &mut it.service);
        let parameter_rules = configuration.parameter_rules.iter_mut().map(|it| &mut it.service);
        for name in meta_rules.chain(parameter_rules).chain(service).filter(|name| *name == from) {
            to.clone_into(name);
        }
        self.transfer_references(from, to);
    }

    /// Transfers the constraints and policy of `from` to `to`. Drops constraints between the two.
    pub fn transfer_references(&mut self, from: &str, to: &str) {
        let configuration = &mut self.configuration;
        let is_between = |one: &str, other: &str| (one == from && other == to) || (one == to && other == from);
        configuration.colocations.retain(|it| !is_between(&it.dependent, &it.primary));
        configuration.orders.retain(|it| !is_between(&it.first, &it.then));
        let refers_to = |set: &ServiceSet| set.services.iter().any(|service| service == to);
        for it in &mut configuration.colocation_sets {
            if it.sets.iter().any(|(set, _)| refers_to(set)) {
                it.sets.retain_mut(|(set, _)| remove_from_set(set, from));
            }
        }
        for it in &mut configuration.order_sets {
            if it.sets.iter().any(|it| refers_to(&it.set)) {
                it.sets.retain_mut(|it| remove_from_set(&mut it.set, from));
            }
        }
        let locations = configuration.locations.iter_mut().map(|it| &mut it.service);
        let colocations = configuration.colocations.iter_mut().flat_map(|it| [&mut it.dependent, &mut it.primary]);
        let orders = configuration.orders.iter_mut().flat_map(|it| [&mut it.first, &mut it.then]);
        let rules = configuration.location_rules.iter_mut().map(|it| &mut it.service);
        let colocated = configuration.colocation_sets.iter_mut().flat_map(|it| &mut it.sets).map(|(set, _)| set);
        let ordered = configuration.order_sets.iter_mut().flat_map(|it| &mut it.sets).map(|it| &mut it.set);
        let sets = colocated.chain(ordered).flat_map(|set| &mut set.services);
        let all = locations.chain(colocations).chain(orders).chain(rules).chain(sets);
        for name in all.filter(|name| *name == from) {
            to.clone_into(name);
        }
        if let Some(policy) = configuration.policies.remove(from) {
            configuration.policies.insert(to.to_owned(), policy);
        }
    }

    /// Removes all references to a deleted service, and lists the removed constraints in a hint.
    pub fn remove_references(&mut self, id: &str) {
        let configuration = &mut self.configuration;
        let mut removed: Vec<String> = Vec::new();
        let mut keep = |constraint: &str, mentions: bool| {
            if mentions {
                removed.push(constraint.to_owned());
            }
            !mentions
        };
        configuration.locations.retain(|it| keep(&it.id, it.service == id));
        configuration.colocations.retain(|it| keep(&it.id, it.dependent == id || it.primary == id));
        configuration.orders.retain(|it| keep(&it.id, it.first == id || it.then == id));
        configuration.location_rules.retain(|it| keep(&it.id, it.service == id));
        for sets in configuration.colocation_sets.iter_mut().map(|it| &mut it.sets) {
            sets.retain_mut(|(set, _)| remove_from_set(set, id));
        }
        for sets in configuration.order_sets.iter_mut().map(|it| &mut it.sets) {
            sets.retain_mut(|it| remove_from_set(&mut it.set, id));
        }
        configuration.colocation_sets.retain(|it| keep(&it.id, it.sets.is_empty()));
        configuration.order_sets.retain(|it| keep(&it.id, it.sets.is_empty()));
        configuration.meta_rules.retain(|it| it.service.as_deref() != Some(id));
        configuration.parameter_rules.retain(|it| it.service != id);
        fencing_level::remove_device(&mut configuration.levels, id);
        configuration.policies.remove(id);
        for policy in configuration.policies.values_mut() {
            let above = policy.branches.remove(id).and_then(|branch| branch.parent);
            for branch in policy.branches.values_mut().filter(|branch| branch.parent.as_deref() == Some(id)) {
                branch.parent.clone_from(&above);
            }
        }
        if !removed.is_empty() {
            self.hint(format!(
                "the constraints and settings that referred to {id} were removed too: {}",
                removed.join(", ")
            ));
        }
    }
}

/// Removes a service from a set, and returns whether the set still has members.
fn remove_from_set(set: &mut ServiceSet, id: &str) -> bool {
    set.services.retain(|service| service != id);
    !set.services.is_empty()
}
