//! Commands that update, group, clone, enable, disable and delete existing resources.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_model::warning;

use super::arguments::{Argument, ArgumentCursor, Pair};
use super::create::{
    GroupPosition, ResourceBody, Timeouts, clone_options, default_timeout, name_and_force, operations,
};
use super::draft::Draft;
use super::error::{CommandError, Inapplicable};
use super::set_option::set_meta;
use super::{HandlerOutcome, rule};
use crate::configuration::option_value::OptionValue;
use crate::configuration::template::replaces;
use crate::configuration::tree::{self, children, find, for_each_primitive, frozen_root, parent, root};
use crate::configuration::{
    Configuration, Meta, MetaRule, Operation, OperationDefaults, ParameterRule, PlacementStrategy, Primitive, Role,
    Service, ServiceKind,
};
use crate::scheduler::is_true;

/// The primitive or template that an argument names.
fn primitive<'a>(draft: &'a mut Draft, id: Argument<'_>) -> Result<(&'a mut Meta, &'a mut Primitive), CommandError> {
    if let Some(index) = draft.configuration.templates.iter().position(|template| template.id == id.text) {
        let template = &mut draft.configuration.templates[index];
        return Ok((&mut template.meta, &mut template.primitive));
    }
    let service = draft.service_mut(id)?;
    match &mut service.kind {
        ServiceKind::Primitive(primitive) => Ok((&mut service.meta, primitive)),
        _ => Err(id.inapplicable(Inapplicable::NoPrimitive)),
    }
}

/// Handles the command `resource update ID [NAME=VALUE]... [op ...] [meta ...]`.
pub(super) fn update(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let id = name_and_force(draft, cursor, "a resource")?;
    change(draft, cursor, id)
}

/// Applies the remaining arguments of an `update` command to the resource or template `id`.
pub(super) fn change(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
    id: Argument<'_>,
) -> Result<HandlerOutcome, CommandError> {
    if cursor.peek().is_none() {
        return Err(cursor.missing("a change"));
    }
    if cursor.has("when") {
        draft.service(id)?;
        primitive(draft, id)?;
        let pairs = cursor.pairs();
        if pairs.is_empty() || !cursor.take_if("when") {
            return Err(cursor.missing("NAME=VALUE before `when`"));
        }
        let parameters = pairs.iter().map(|pair| (pair.name.to_owned(), pair.value.to_owned())).collect();
        let service = id.text.to_owned();
        let rule = rule::condition(cursor)?;
        draft.configuration.parameter_rules.push(ParameterRule { service, rule, parameters });
        return Ok(HandlerOutcome::Changed(format!(
            "the parameters of {} were updated for when the condition holds",
            id.text
        )));
    }
    let agent = primitive(draft, id)?.1.agent.clone();
    let body = ResourceBody::new(draft, &agent);
    let before = effective_parameters(&draft.configuration, id.text);
    let (meta, primitive) = primitive(draft, id)?;
    let parameters = primitive.parameters.clone();
    let mut body = ResourceBody { parameters, meta: meta.clone(), is_update: true, ..body };
    body.read(cursor)?;
    for operation in body.operations {
        replace_operation(&mut primitive.operations, operation);
    }
    (primitive.parameters, *meta) = (body.parameters, body.meta);
    for (service, _) in effective_parameters(&draft.configuration, id.text).iter().filter(|now| !before.contains(now)) {
        draft.hint(format!("{service} will be restarted where it is running, or reloaded if its agent supports that"));
    }
    Ok(HandlerOutcome::Changed(format!("{} was updated", id.text)))
}

/// The effective parameters of the resource `id`, or of each resource that uses the template `id`.
fn effective_parameters(configuration: &Configuration, id: &str) -> Vec<(String, BTreeMap<String, String>)> {
    let of = |service: &Service| match &service.kind {
        ServiceKind::Primitive(it) if service.id == id || it.template.as_deref() == Some(id) => {
            Some((service.id.clone(), configuration.whole(it).parameters))
        }
        _ => None,
    };
    tree::all(&configuration.services).into_iter().filter_map(of).collect()
}

/// The id of a resource's template, and the operations that the resource inherits from it.
fn inherited_operations(configuration: &Configuration, id: &str) -> Option<(String, Vec<Operation>)> {
    let service = find(&configuration.services, id)?;
    let ServiceKind::Primitive(own) = &service.kind else { return None };
    configuration.template_of(service).map(|template| (template.id.clone(), template.beyond(own).operations))
}

/// Replaces the operation with the same name and interval, or else the only one with the same name and role. Otherwise
/// appends `new`.
fn replace_operation(all: &mut Vec<Operation>, new: Operation) {
    let is_similar = |old: &Operation| old.name == new.name && old.role == new.role;
    let same = all.iter().position(|old| old.name == new.name && old.interval == new.interval);
    let similar: Vec<usize> = (0..all.len()).filter(|index| is_similar(&all[*index])).collect();
    match (same, similar.as_slice()) {
        (Some(index), _) => all[index] = new,
        (None, [index]) => all[*index] = new,
        _ => all.push(new),
    }
}

/// Handles the command `resource delete ID...`.
pub(super) fn delete(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let mut names = Vec::new();
    for id in cursor.rest("a resource")? {
        let removed: Vec<String> =
            tree::all(std::slice::from_ref(draft.service(id)?)).iter().map(|it| it.id.clone()).collect();
        draft.detach(id.text);
        removed.iter().for_each(|id| draft.remove_references(id));
        names.push(id.text);
    }
    Ok(HandlerOutcome::Changed(format!("{} was removed", names.join(", "))))
}

/// Handles the command `resource group add GROUP ID... [--before ID | --after ID]`.
pub(super) fn group_add(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let neighbour = GroupPosition::neighbour(cursor)?;
    let group = cursor.next("a group")?;
    let ids = cursor.rest("a resource")?;
    let mut members = Vec::new();
    for (index, id) in ids.iter().enumerate() {
        let service = draft.service(*id)?;
        let ServiceKind::Primitive(primitive) = &service.kind else {
            return Err(id.inapplicable(Inapplicable::NotForGroups));
        };
        if primitive.is_device() && !draft.nests_devices {
            return Err(id.inapplicable(Inapplicable::IsDevice));
        }
        if ids[..index].iter().any(|other| other.text == id.text)
            || neighbour.is_some_and(|(argument, _)| argument.text == id.text)
        {
            return Err(id.inapplicable(Inapplicable::IsItself));
        }
        if let Some(outer) = parent(&draft.configuration.services, id.text)
            && matches!(outer.kind, ServiceKind::Clone(_))
        {
            return Err(id.inapplicable(Inapplicable::IsIn(outer.id.clone())));
        }
    }
    // A new group takes its first member's position, so that the order of other services is unchanged.
    let services = &draft.configuration.services;
    if find(services, group.text).is_none() {
        let first = services.iter().position(|service| service.id == ids[0].text);
        let id = draft.new_name(group)?;
        let new = Service { id, meta: Meta::default(), kind: ServiceKind::Group(Vec::new()) };
        let index = first.unwrap_or(draft.configuration.services.len());
        draft.configuration.services.insert(index, new);
    } else if !matches!(draft.service(group)?.kind, ServiceKind::Group(_)) {
        return Err(group.inapplicable(Inapplicable::IsNoGroup));
    }
    for id in &ids {
        // Detaching the group's only member would delete the group.
        let is_alone = parent(&draft.configuration.services, id.text)
            .is_some_and(|outer| outer.id == group.text && children(outer).len() == 1);
        if !is_alone {
            members.extend(draft.detach(id.text));
        }
        if draft.configuration.policies.remove(id.text).is_some() {
            draft.hint(format!("{} now uses the recovery policy of {}", id.text, group.text));
        }
    }
    GroupPosition { group, neighbour }.insert(draft, members)?;
    let names: Vec<&str> = ids.iter().map(|id| id.text).collect();
    Ok(HandlerOutcome::Changed(format!("{} is in the group {}", names.join(", "), group.text)))
}

/// `resource group remove GROUP [ID]...`: makes the members top-level resources again.
pub(super) fn group_remove(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let group = cursor.next("a group")?;
    let ServiceKind::Group(members) = &draft.service(group)?.kind else {
        return Err(group.inapplicable(Inapplicable::IsNoGroup));
    };
    let all: Vec<String> = members.iter().map(|member| member.id.clone()).collect();
    let chosen = if cursor.peek().is_some() { cursor.rest("a resource")? } else { Vec::new() };
    if let Some(non_member) = chosen.iter().find(|id| !all.iter().any(|member| member == id.text)) {
        return Err(non_member.inapplicable(Inapplicable::IsNotIn(group.text.to_owned())));
    }
    let is_chosen = |id: &String| chosen.is_empty() || chosen.iter().any(|argument| argument.text == id);
    let leaving: Vec<String> = all.into_iter().filter(is_chosen).collect();
    let index_of = |draft: &Draft, root: &str| draft.configuration.services.iter().position(|it| it.id == root);
    let top_level = root(&draft.configuration.services, group.text).map_or_else(String::new, |root| root.id.clone());
    let before = index_of(draft, &top_level).unwrap_or(0);
    let members: Vec<Service> = leaving.iter().filter_map(|id| draft.detach(id)).collect();
    // Insert after the group, or at its position if it was removed.
    let index = index_of(draft, &top_level).map_or(before, |index| index + 1);
    draft.configuration.services.splice(index..index, members);
    // A group that became empty has lost its constraints, and another hint lists those.
    let kept = colocations_and_orders(draft, [group.text, &top_level]).join(", ");
    let leaving = leaving.join(", ");
    if !kept.is_empty() {
        draft.hint(format!(
            "these constraints stay with the group, so {leaving} may now run on another node; add those that it needs with `shimai constraint`: {kept}"
        ));
    }
    Ok(HandlerOutcome::Changed(format!("{leaving} is no longer in a group")))
}

/// The ids of the colocations and orders that name one of these services.
fn colocations_and_orders<'a>(draft: &'a Draft, services: [&str; 2]) -> Vec<&'a str> {
    let configuration = &draft.configuration;
    let colocations = configuration.colocations.iter().map(|it| (&it.id, [&it.dependent, &it.primary]));
    let orders = configuration.orders.iter().map(|it| (&it.id, [&it.first, &it.then]));
    let naming = colocations.chain(orders).filter(|(_, ends)| ends.iter().any(|end| services.contains(&end.as_str())));
    naming.map(|(id, _)| id.as_str()).collect()
}

/// Handles the command `resource clone ID [CLONE-ID] [NAME=VALUE]...`.
pub(super) fn clone(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    into_clone(draft, cursor, false)
}

/// Handles the command `resource promotable ID [CLONE-ID] [NAME=VALUE]...`.
pub(super) fn promotable(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    into_clone(draft, cursor, true)
}

fn into_clone(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
    is_promotable: bool,
) -> Result<HandlerOutcome, CommandError> {
    let id = cursor.next("a resource or a group")?;
    let service = draft.service(id)?;
    match &service.kind {
        ServiceKind::Clone(_) => return Err(id.inapplicable(Inapplicable::IsEverywhere)),
        ServiceKind::Primitive(primitive) if primitive.is_device() && !draft.nests_devices => {
            return Err(id.inapplicable(Inapplicable::IsDevice));
        }
        _ => {}
    }
    if let Some(outer) = parent(&draft.configuration.services, id.text) {
        return Err(id.inapplicable(Inapplicable::IsIn(outer.id.clone())));
    }
    let (name, meta) = clone_options(draft, cursor, id.text, is_promotable)?;
    let services = &mut draft.configuration.services;
    let index = services.iter().position(|service| service.id == id.text).expect("the service is at the top level");
    let inner = Box::new(services.remove(index));
    services.insert(index, Service { id: name.clone(), meta, kind: ServiceKind::Clone(inner) });
    draft.transfer_references(id.text, &name);
    Ok(HandlerOutcome::Changed(format!("{} was cloned as {name}", id.text)))
}

/// `resource unclone ID`, where ID names the clone or its inner resource.
pub(super) fn unclone(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let id = cursor.next("a clone")?;
    draft.service(id)?;
    let is_match = |service: &Service| matches!(&service.kind, ServiceKind::Clone(inner) if service.id == id.text || inner.id == id.text);
    let index = draft
        .configuration
        .services
        .iter()
        .position(is_match)
        .ok_or_else(|| id.inapplicable(Inapplicable::IsNoClone))?;
    let clone = draft.configuration.services.remove(index);
    let ServiceKind::Clone(inner) = clone.kind else { unreachable!("only clones were looked for") };
    let name = inner.id.clone();
    draft.configuration.services.insert(index, *inner);
    draft.transfer_references(&clone.id, &name);
    draft.configuration.meta_rules.retain(|it| it.service.as_ref() != Some(&clone.id));
    Ok(HandlerOutcome::Changed(format!("{name} is no longer a clone")))
}

/// Handles the command `resource enable ID...`.
pub(super) fn enable(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let ids = cursor.rest("a resource")?;
    for id in &ids {
        draft.service(*id)?;
        for meta in draft.metas_with_ancestors(id.text) {
            meta.target_role = meta.target_role.filter(|role| *role != Role::Stopped);
        }
        if inherited_meta(draft, *id)?.target_role == Some(Role::Stopped) {
            draft.service_mut(*id)?.meta.target_role = Some(Role::Started);
        }
        let inner = tree::all(children(draft.service(*id)?));
        let stopped = inner.iter().filter(|part| draft.configuration.meta_of(part).target_role == Some(Role::Stopped));
        let stopped: Vec<String> = stopped.map(|part| part.id.clone()).collect();
        if !stopped.is_empty() {
            draft.hint(format!("these members of {} are still disabled: {}", id.text, stopped.join(", ")));
        }
    }
    warn_of_maintenance(draft, &ids)?;
    Ok(HandlerOutcome::Changed(format!("{} is enabled", join_arguments(&ids))))
}

/// The meta attributes that a resource gets from its template and from the defaults.
fn inherited_meta(draft: &Draft, id: Argument<'_>) -> Result<Meta, CommandError> {
    let Draft { configuration, .. } = draft;
    let template = configuration.template_of(draft.service(id)?);
    Ok(template.map_or_else(|| configuration.defaults.clone(), |template| template.meta.or(&configuration.defaults)))
}

/// Handles the command `resource disable ID...`.
pub(super) fn disable(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let ids = cursor.rest("a resource")?;
    for id in &ids {
        draft.service_mut(*id)?.meta.target_role = Some(Role::Stopped);
    }
    warn_of_maintenance(draft, &ids)?;
    Ok(HandlerOutcome::Changed(format!("{} is disabled and will be stopped", join_arguments(&ids))))
}

/// Handles the command `resource manage ID...`.
pub(super) fn manage(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let ids = cursor.rest("a resource")?;
    for id in &ids {
        draft.service(*id)?;
        draft
            .metas_with_ancestors(id.text)
            .into_iter()
            .for_each(|meta| meta.is_managed = meta.is_managed.filter(|it| *it));
        if inherited_meta(draft, *id)?.is_managed == Some(false) {
            draft.service_mut(*id)?.meta.is_managed = Some(true);
        }
    }
    warn_of_maintenance(draft, &ids)?;
    Ok(HandlerOutcome::Changed(format!("{} is managed", join_arguments(&ids))))
}

/// Warns of each maintenance or freeze that keeps the cluster from starting and stopping the resources.
fn warn_of_maintenance(draft: &mut Draft, ids: &[Argument<'_>]) -> Result<(), CommandError> {
    for id in ids {
        let name = id.text;
        let own = draft.metas_with_ancestors(name).into_iter().find_map(|meta| meta.is_maintained);
        if own.or(inherited_meta(draft, *id)?.is_maintained) == Some(true) {
            draft.hint(warning!(NoEffect, "WARNING: {name} stays unmanaged until its maintenance ends; run `shimai resource meta {name} maintenance=false`"));
        }
        if let Some(service) = frozen_root(&draft.configuration, name).map(str::to_owned) {
            draft.hint(warning!(NoEffect, "WARNING: {name} stays unmanaged until `shimai service unfreeze {service}`"));
        }
    }
    let in_maintenance = draft
        .configuration
        .nodes
        .iter()
        .filter(|it| it.attributes.get("maintenance").is_some_and(|value| is_true(value)));
    for node in in_maintenance.map(|it| &it.name) {
        draft.hints.push(warning!(
            NoEffect,
            "WARNING: the resources on {node} stay unmanaged until `shimai node unmaintenance {node}`"
        ));
    }
    if draft.configuration.options.is_maintained {
        draft.hint(warning!(
            NoEffect,
            "WARNING: all resources stay unmanaged until `shimai property unset maintenance-mode`"
        ));
    }
    Ok(())
}

/// Handles the command `resource unmanage ID...`.
pub(super) fn unmanage(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let ids = cursor.rest("a resource")?;
    for id in &ids {
        draft.service_mut(*id)?.meta.is_managed = Some(false);
    }
    draft.hint("it is still monitored, and its failures are counted; `maintenance=true` stops that too");
    Ok(HandlerOutcome::Changed(format!(
        "{} is unmanaged, so the cluster no longer starts or stops it",
        join_arguments(&ids)
    )))
}

/// Handles the command `resource meta ID NAME=VALUE...`.
pub(super) fn meta(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let id = cursor.next("a resource")?;
    let pairs = cursor.pairs();
    if pairs.is_empty() {
        return Err(cursor.missing("an option"));
    }
    if cursor.take_if("when") {
        let service = Some(draft.service(id)?.id.clone());
        return add_conditional_meta(draft, cursor, service, &pairs);
    }
    set_meta(&mut draft.service_mut(id)?.meta, &pairs)?;
    Ok(HandlerOutcome::Changed(format!("the meta attributes of {} were updated", id.text)))
}

/// Adds meta attributes that apply while a condition holds. The condition is about time, because meta attributes do not
/// vary by node.
fn add_conditional_meta(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
    service: Option<String>,
    pairs: &[Pair<'_>],
) -> Result<HandlerOutcome, CommandError> {
    let mut meta = Meta::default();
    set_meta(&mut meta, pairs)?;
    if meta == Meta::default() {
        return Err(cursor.missing("an option with a value"));
    }
    let rule = rule::condition(cursor)?;
    draft.configuration.meta_rules.push(MetaRule { service, rule, meta });
    Ok(HandlerOutcome::Changed("the options apply while the condition holds".into()))
}

/// Handles the command `resource when clear [ID]`.
pub(super) fn clear_conditional(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    let service = match cursor.peek() {
        Some(_) => Some(draft.service(cursor.next("a resource")?)?.id.clone()),
        None => None,
    };
    draft.configuration.meta_rules.retain(|it| it.service != service);
    draft.configuration.parameter_rules.retain(|it| service.as_ref() != Some(&it.service));
    Ok(HandlerOutcome::Changed("the conditional options were removed".into()))
}

/// Handles the command `resource defaults [update] [NAME=VALUE]...`.
pub(super) fn defaults(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    cursor.take_if("update");
    let pairs = cursor.pairs();
    if pairs.is_empty() {
        let assignments: Vec<String> = crate::configuration::options::assignments(
            crate::configuration::options::META,
            &draft.configuration.defaults,
        )
        .collect();
        return Ok(HandlerOutcome::Text(assignments.join("\n")));
    }
    if cursor.take_if("when") {
        return add_conditional_meta(draft, cursor, None, &pairs);
    }
    set_meta(&mut draft.configuration.defaults, &pairs)?;
    Ok(HandlerOutcome::Changed("the resource defaults were updated".into()))
}

/// Handles the command `resource op defaults [update] [timeout=TIME] [on-fail=...]`.
pub(super) fn operation_defaults(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    cursor.take_if("update");
    let before = default_timeout(&draft.configuration);
    let pairs = cursor.pairs();
    if pairs.is_empty() {
        return Ok(HandlerOutcome::Text(
            operation_default_assignments(&draft.configuration.operation_defaults).join("\n"),
        ));
    }
    let defaults = &mut draft.configuration.operation_defaults;
    for pair in pairs {
        match (pair.name, pair.value) {
            ("timeout", "") => defaults.timeout = None,
            ("on-fail", "") => defaults.on_fail = None,
            ("timeout", _) => defaults.timeout = Some(pair.parse()?),
            ("on-fail", _) => defaults.on_fail = Some(pair.parse()?),
            _ => return Err(pair.unknown("operation default", ["timeout", "on-fail"])),
        }
    }
    // Operations with the old default timeout get the new one.
    let after = default_timeout(&draft.configuration);
    let mut follow = |primitive: &mut Primitive| {
        let default_timeout = primitive.operations.iter_mut().filter(|operation| operation.timeout == before);
        default_timeout.for_each(|operation| operation.timeout = after);
    };
    for_each_primitive(&mut draft.configuration.services, &mut follow);
    draft.configuration.templates.iter_mut().for_each(|template| follow(&mut template.primitive));
    Ok(HandlerOutcome::Changed("the operation defaults were updated".into()))
}

/// The operation defaults that are set, as `NAME=VALUE`.
pub(super) fn operation_default_assignments(defaults: &OperationDefaults) -> Vec<String> {
    let timeout = defaults.timeout.map(|timeout| format!("timeout={}", timeout.show()));
    let on_fail = defaults.on_fail.map(|on_fail| format!("on-fail={}", on_fail.show()));
    timeout.into_iter().chain(on_fail).collect()
}

/// Handles the command `resource utilization ID NAME=NUMBER...`.
pub(super) fn utilization(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let id = cursor.next("a resource")?;
    let pairs = cursor.pairs();
    if pairs.is_empty() {
        return Err(cursor.missing("NAME=NUMBER"));
    }
    let (_, primitive) = primitive(draft, id)?;
    pairs.into_iter().try_for_each(|pair| set_utilization(&mut primitive.needs, pair))?;
    if draft.configuration.options.balance == PlacementStrategy::Number {
        draft.hint(
            "utilization is ignored while placement-strategy is `default`; run `shimai property set \
             placement-strategy=balanced`",
        );
    }
    Ok(HandlerOutcome::Changed(format!("the utilization of {} was updated", id.text)))
}

/// Sets a utilization amount of a node or resource. An empty value removes it.
pub(super) fn set_utilization(amounts: &mut BTreeMap<String, i64>, pair: Pair<'_>) -> Result<(), CommandError> {
    if pair.value.is_empty() {
        amounts.remove(pair.name);
        return Ok(());
    }
    let amount = pair.value.parse().ok().filter(|amount| *amount >= 0 && !pair.name.is_empty());
    amounts.insert(pair.name.to_owned(), pair.read(amount, "a number of 0 or more")?);
    Ok(())
}

/// Handles the command `resource op add ID ACTION [NAME=VALUE]...`.
pub(super) fn operation_add(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    let id = cursor.next("a resource")?;
    let agent = primitive(draft, id)?.1.agent.clone();
    let new = operations(cursor, &Timeouts::new(draft, &agent))?;
    let (_, inherited) = inherited_operations(&draft.configuration, id.text).unwrap_or_default();
    for Operation { name, .. } in
        new.iter().filter(|new| inherited.iter().any(|assignments| replaces(new, assignments)))
    {
        draft.hint(format!(
            "{} no longer inherits {name} from its template; add its own with `resource op add`",
            id.text
        ));
    }
    let (_, primitive) = primitive(draft, id)?;
    primitive.operations.extend(new);
    Ok(HandlerOutcome::Changed(format!("the operation was added to {}", id.text)))
}

/// Handles the command `resource op remove ID ACTION [interval=TIME]`.
pub(super) fn operation_remove(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    let id = cursor.next("a resource")?;
    let name = cursor.next("an operation")?;
    let pairs = cursor.pairs();
    let interval: Option<Duration> = match pairs.as_slice() {
        [] => None,
        [pair] if pair.name == "interval" => Some(pair.parse()?),
        [pair, ..] => return Err(pair.unknown("option here", ["interval"])),
    };
    let (template, inherited) = inherited_operations(&draft.configuration, id.text).unwrap_or_default();
    let (_, primitive) = primitive(draft, id)?;
    let matches =
        |operation: &Operation| operation.name == name.text && interval.is_none_or(|it| it == operation.interval);
    if !primitive.operations.iter().any(matches) {
        if inherited.iter().any(matches) {
            return Err(name.inapplicable(Inapplicable::IsInherited(template)));
        }
        return Err(name.unknown("operation of this resource", primitive.operations.iter().map(|it| it.name.clone())));
    }
    primitive.operations.retain(|operation| !matches(operation));
    Ok(HandlerOutcome::Changed(format!("{} no longer has that {} operation", id.text, name.text)))
}

/// Joins arguments with commas.
pub(super) fn join_arguments(arguments: &[Argument<'_>]) -> String {
    arguments.iter().map(|argument| argument.text).collect::<Vec<_>>().join(", ")
}
