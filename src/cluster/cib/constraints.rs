//! Parses the `<constraints>` section of a CIB.

use std::collections::BTreeSet;

use super::{CibError, Element, rules};
use crate::configuration::rule::{Relation, Rule, ValueKind};
use crate::configuration::score::{Score, leading_integer};
use crate::configuration::values::{action, boolean, role};
use crate::configuration::{
    Colocation, ColocationSet, Configuration, Discovery, Location, LocationRule, Node, OrderConstraint, OrderKind,
    OrderSet, OrderedAction, OrderedSet, Role, ScoreSource, Service, ServiceKind, ServiceSet,
};

/// Adds one CIB constraint element to `into`. `known` has the ids that a constraint may refer to.
pub(super) fn read(element: &Element, known: &BTreeSet<String>, into: &mut Configuration) -> Result<(), CibError> {
    match element.name.as_str() {
        "rsc_location" => read_location(element, known, into),
        "rsc_colocation" if element.child("resource_set").is_some() => {
            into.colocation_sets.push(read_colocation_set(element, known)?);
            Ok(())
        }
        "rsc_colocation" => {
            into.colocations.push(read_colocation(element, known)?);
            Ok(())
        }
        "rsc_order" if element.child("resource_set").is_some() => {
            into.order_sets.push(read_order_set(element, known)?);
            Ok(())
        }
        "rsc_order" => read_order(element, known, into),
        _ => Err(element.unsupported()),
    }
}

fn service(element: &Element, name: &str, known: &BTreeSet<String>) -> Result<String, CibError> {
    let id = element.required(name)?;
    let unknown = || CibError::Unknown { line: element.line, what: "service", name: id.into() };
    known.get(id).cloned().ok_or_else(unknown)
}

fn ensure_no_children(element: &Element) -> Result<(), CibError> {
    element.children.first().map_or(Ok(()), |child| Err(child.unsupported()))
}

fn score(element: &Element) -> Result<Score, CibError> {
    let text = element.required("score")?;
    let number = || leading_integer(text).map(Score::new);
    text.parse().ok().or_else(number).ok_or_else(|| element.unsupported_attribute("score"))
}

/// Parses a boolean attribute, or returns `default` if it is absent.
fn flag(element: &Element, name: &str, default: bool) -> Result<bool, CibError> {
    match element.attribute(name) {
        Some(text) => boolean(text).ok_or_else(|| element.unsupported_attribute(name)),
        None => Ok(default),
    }
}

/// The role that a constraint is limited to. `Started` matches every running service, so it gives `None`.
fn constrained_role(element: &Element, name: &str) -> Result<Option<Role>, CibError> {
    match element.attribute(name).map(role) {
        None | Some(Some(Role::Started)) => Ok(None),
        Some(Some(role)) => Ok(Some(role)),
        Some(None) => Err(element.unsupported_attribute(name)),
    }
}

/// Whether a location constraint applies only to the Promoted role. Every running instance starts as Unpromoted, so
/// that role is no restriction. Returns `None` for Stopped, where a location score has no effect.
fn is_for_promoted(element: &Element) -> Result<Option<bool>, CibError> {
    Ok(match constrained_role(element, "role")? {
        None | Some(Role::Started | Role::Unpromoted) => Some(false),
        Some(Role::Promoted) => Some(true),
        Some(Role::Stopped) => None,
    })
}

fn read_location(element: &Element, known: &BTreeSet<String>, into: &mut Configuration) -> Result<(), CibError> {
    element.ensure_only_attributes(&["id", "rsc", "node", "score", "role", "resource-discovery"])?;
    let id = element.required("id")?;
    let Some(is_for_promoted) = is_for_promoted(element)? else { return Ok(()) };
    let discovery = match element.attribute("resource-discovery") {
        None | Some("always") => Discovery::Always,
        Some("never") => Discovery::Never,
        Some("exclusive") => Discovery::Exclusive,
        Some(_) => return Err(element.unsupported_attribute("resource-discovery")),
    };
    let mut services = Vec::new();
    for set in element.children.iter().filter(|child| child.name == "resource_set") {
        set.ensure_only_attributes(&["id", "sequential", "require-all"])?;
        services.extend(names(set, known)?);
    }
    if services.is_empty() {
        services.push(service(element, "rsc", known)?);
    }
    let mut seen = BTreeSet::new();
    services.retain(|service| seen.insert(service.clone()));
    let is_alone = services.len() == 1;
    for service in services {
        let id = if is_alone { id.to_owned() } else { format!("{id}-{service}") };
        let rules: Vec<&Element> = element.children.iter().filter(|child| child.name != "resource_set").collect();
        for (place, child) in rules.iter().enumerate() {
            let Some(rule_is_for_promoted) = self::is_for_promoted(child)? else { continue };
            into.location_rules.push(LocationRule {
                id: if rules.len() == 1 { id.clone() } else { format!("{id}-{place}") },
                service: service.clone(),
                rule: rules::read(child)?,
                worth: rule_score(child)?,
                is_for_promoted: is_for_promoted || rule_is_for_promoted,
                discovery,
            });
        }
        if !rules.is_empty() {
            continue;
        }
        let node = node(element, &into.nodes)?.to_owned();
        let score = score(element)?;
        if discovery == Discovery::Always {
            into.locations.push(Location { is_for_promoted, ..Location::new(id, service, node, score) });
        } else {
            let attribute = "#uname".into();
            let relation = Relation::Equal;
            let kind = ValueKind::Text;
            let rule = Rule::Attribute { attribute, relation, value: node, kind };
            into.location_rules.push(LocationRule {
                id,
                service,
                rule,
                worth: ScoreSource::Score(score),
                is_for_promoted,
                discovery,
            });
        }
    }
    Ok(())
}

fn node<'a>(element: &'a Element, nodes: &[Node]) -> Result<&'a str, CibError> {
    let node = element.required("node")?;
    match nodes.iter().any(|known| known.name == node) {
        true => Ok(node),
        false => Err(CibError::Unknown { line: element.line, what: "node", name: node.into() }),
    }
}

fn rule_score(rule: &Element) -> Result<ScoreSource, CibError> {
    match rule.attribute("score-attribute") {
        Some(name) => Ok(ScoreSource::Attribute(name.into())),
        None => score(rule).map(ScoreSource::Score),
    }
}

fn read_colocation(element: &Element, known: &BTreeSet<String>) -> Result<Colocation, CibError> {
    ensure_no_children(element)?;
    element.ensure_only_attributes(&[
        "id",
        "rsc",
        "with-rsc",
        "score",
        "rsc-role",
        "with-rsc-role",
        "node-attribute",
        "influence",
    ])?;
    Ok(Colocation {
        id: element.required("id")?.into(),
        dependent: service(element, "rsc", known)?,
        dependent_role: constrained_role(element, "rsc-role")?,
        primary: service(element, "with-rsc", known)?,
        primary_role: constrained_role(element, "with-rsc-role")?,
        score: score(element)?,
        attribute: element.attribute("node-attribute").map(ToOwned::to_owned),
        has_say: element.attribute("influence").map(|_| flag(element, "influence", true)).transpose()?,
    })
}

fn read_colocation_set(element: &Element, known: &BTreeSet<String>) -> Result<ColocationSet, CibError> {
    element.ensure_only_attributes(&["id", "score"])?;
    let mut sets = Vec::new();
    for set in &element.children {
        set.ensure_only_attributes(&["id", "sequential", "role", "require-all"])?;
        sets.push((read_set(set, known)?, constrained_role(set, "role")?));
    }
    Ok(ColocationSet { id: element.required("id")?.into(), score: score(element)?, sets })
}

fn read_set(set: &Element, known: &BTreeSet<String>) -> Result<ServiceSet, CibError> {
    Ok(ServiceSet { services: names(set, known)?, is_sequential: flag(set, "sequential", true)? })
}

fn names(set: &Element, known: &BTreeSet<String>) -> Result<Vec<String>, CibError> {
    if set.name != "resource_set" {
        return Err(set.unsupported());
    }
    let read = |member: &Element| match member.name.as_str() {
        "resource_ref" => service(member, "id", known),
        _ => Err(member.unsupported()),
    };
    set.children.iter().map(read).collect()
}

fn ordered_action(element: &Element, name: &str, default: OrderedAction) -> Result<OrderedAction, CibError> {
    match element.attribute(name) {
        Some(text) => action(text).ok_or_else(|| element.unsupported_attribute(name)),
        None => Ok(default),
    }
}

fn order_kind(element: &Element) -> Result<OrderKind, CibError> {
    match (element.attribute("kind"), element.attribute("score")) {
        (None, Some("0")) | (Some("Optional"), _) => Ok(OrderKind::Optional),
        (None | Some("Mandatory"), _) => Ok(OrderKind::Mandatory),
        (Some("Serialize"), _) => Ok(OrderKind::Serialize),
        (Some(_), _) => Err(element.unsupported_attribute("kind")),
    }
}

fn read_order(element: &Element, known: &BTreeSet<String>, into: &mut Configuration) -> Result<(), CibError> {
    ensure_no_children(element)?;
    element.ensure_only_attributes(&[
        "id",
        "first",
        "then",
        "first-action",
        "then-action",
        "kind",
        "score",
        "symmetrical",
        "require-all",
    ])?;
    let id = element.required("id")?.into();
    let first = service(element, "first", known)?;
    let then = service(element, "then", known)?;
    let first_action = ordered_action(element, "first-action", OrderedAction::Start)?;
    let then_action = ordered_action(element, "then-action", first_action)?;
    let kind = order_kind(element)?;
    let is_symmetric = flag(element, "symmetrical", true)?;
    // `require-all` only matters for clones, because other services have a single instance.
    let is_clone = |service: &Service| service.id == first && matches!(service.kind, ServiceKind::Clone(_));
    let require_all = flag(element, "require-all", true)? || !into.services.iter().any(is_clone);
    if require_all && kind != OrderKind::Serialize {
        let is_mandatory = kind == OrderKind::Mandatory;
        into.orders.push(OrderConstraint { id, first, first_action, then, then_action, is_mandatory, is_symmetric });
        return Ok(());
    }
    let alone = |service, action, require_all| {
        let set = ServiceSet { services: vec![service], is_sequential: true };
        OrderedSet { set, action, needs_all: require_all }
    };
    let sets = vec![alone(first, first_action, require_all), alone(then, then_action, true)];
    into.order_sets.push(OrderSet { id, kind, is_symmetric, sets });
    Ok(())
}

fn read_order_set(element: &Element, known: &BTreeSet<String>) -> Result<OrderSet, CibError> {
    element.ensure_only_attributes(&["id", "kind", "score", "symmetrical"])?;
    let mut sets = Vec::new();
    for set in &element.children {
        set.ensure_only_attributes(&["id", "sequential", "require-all", "action"])?;
        sets.push(OrderedSet {
            set: read_set(set, known)?,
            action: ordered_action(set, "action", OrderedAction::Start)?,
            needs_all: flag(set, "require-all", true)?,
        });
    }
    let kind = order_kind(element)?;
    let is_symmetric = flag(element, "symmetrical", true)?;
    Ok(OrderSet { id: element.required("id")?.into(), kind, is_symmetric, sets })
}
