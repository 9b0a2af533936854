//! Evaluates the rules of option sets that the configuration model cannot store, and merges those sets.
//!
//! The model keeps rules in constraints, resource options and parameters. Rules in cluster options, node attributes,
//! utilization and `op_defaults` are evaluated here for one point in time. Defaults that select resources or operations
//! (`rsc_expression`, `op_expression`) are copied to what they select. A set whose rule cannot be evaluated, because no
//! time is given, stays in place, and the strict reader refuses it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::templates::Templates;
use super::{CibError, Element, rules, shorthands};
use crate::configuration::score::Score;
use crate::configuration::values::duration;
use crate::status::Timestamp;

/// Each set of defaults is evaluated for each operation, so their number bounds the time for reading a file.
const DEFAULT_SETS_MAX: usize = 100;

/// What a rule is evaluated for.
#[derive(Clone, Copy)]
struct RuleContext<'a> {
    now: Option<Timestamp>,
    primitive: Option<&'a Element>,
    operation: Option<(&'a str, Duration)>,
}

/// Evaluates the rules in a CIB's `<configuration>` element at the time `now`, and returns the rewritten element.
pub(super) fn evaluate(mut configuration: Element, now: Option<Timestamp>) -> Result<Element, CibError> {
    let general = RuleContext { now, primitive: None, operation: None };
    let defaults = |name: &str| configuration.child(name).filter(|it| it.children.iter().any(is_selective)).cloned();
    let resources = defaults("rsc_defaults");
    let operations = defaults("op_defaults");
    if let Some(excess) = resources.iter().chain(&operations).find_map(|it| it.children.get(DEFAULT_SETS_MAX)) {
        return Err(excess.unsupported());
    }
    if resources.is_some() || operations.is_some() {
        // The agent and the operations of a primitive may be in its template, which constraints may name.
        configuration = shorthands::expand(configuration)?;
        let original = configuration.child("resources").cloned();
        let templates = Templates::of(original.as_ref());
        for service in configuration.named_mut("resources").flat_map(|section| &mut section.children) {
            *service = templates.merge(service)?;
            resources.iter().for_each(|defaults| apply_resource_defaults(service, defaults, general, &BTreeSet::new()));
            operations.iter().for_each(|defaults| apply_operation_defaults(service, defaults, general, false));
        }
    }
    configuration.visit(&mut |element| match element.name.as_str() {
        "crm_config" => merge(element, "cluster_property_set", general),
        "op_defaults" => merge(element, "meta_attributes", general),
        "rsc_defaults" => element.children.retain(|set| !is_selective(set) || general.accepts(set).is_none()),
        "node" => ["instance_attributes", "utilization"].into_iter().for_each(|tag| merge(element, tag, general)),
        "primitive" | "template" => merge(element, "utilization", general),
        _ => {}
    });
    Ok(configuration)
}

fn is_selective(set: &Element) -> bool {
    ["rsc_expression", "op_expression"].iter().any(|name| !set.descendants(name).is_empty())
}

/// The options of the sets that apply, each with its set. For each name, only the option with the highest precedence.
fn effective<'a>(
    parent: &'a Element,
    tag: &'a str,
    applies: impl Fn(&Element) -> bool,
) -> BTreeMap<&'a str, (&'a Element, &'a Element)> {
    let mut sets: Vec<&Element> = parent.named(tag).filter(|set| applies(set)).collect();
    sets.sort_by_key(|set| {
        let score = Score::parse_lenient(set.attribute("score").unwrap_or_default());
        (set.attribute("id") != Some("cib-bootstrap-options"), Reverse(score))
    });
    let mut options = BTreeMap::new();
    for set in sets {
        for pair in set.named("nvpair").filter(|pair| pair.attribute("value").is_some()) {
            options.entry(pair.attribute("name").unwrap_or_default()).or_insert((set, pair));
        }
    }
    options
}

/// Replaces the sets with this tag by one set without a rule.
fn merge(parent: &mut Element, tag: &str, context: RuleContext<'_>) {
    let options = effective(parent, tag, |set| context.accepts(set) == Some(true));
    let mut merged = Element::new(tag, parent.line, &[]);
    merged.children.extend(options.into_values().map(|(_, pair)| pair.clone()));
    parent.children.retain(|set| set.name != tag || context.accepts(set).is_none());
    parent.children.extend((!merged.children.is_empty()).then_some(merged));
}

/// `inherited` has the names of the options of the enclosing group and clone, which take precedence over defaults.
fn apply_resource_defaults(
    service: &mut Element,
    defaults: &Element,
    general: RuleContext<'_>,
    inherited: &BTreeSet<String>,
) {
    if matches!(service.name.as_str(), "group" | "clone" | "master") {
        let mut names = inherited.clone();
        names.extend(effective(service, "meta_attributes", |_| true).into_keys().map(str::to_owned));
        service.children.iter_mut().for_each(|inner| apply_resource_defaults(inner, defaults, general, &names));
    } else if service.name == "primitive" {
        let context = RuleContext { primitive: Some(service), ..general };
        let options = effective(defaults, "meta_attributes", |set| context.accepts(set) == Some(true));
        for (name, (set, pair)) in options {
            if is_selective(set) && !inherited.contains(name) {
                service.add_fallback("meta_attributes", pair.clone());
            }
        }
    }
}

fn apply_operation_defaults(service: &mut Element, defaults: &Element, general: RuleContext<'_>, is_cloned: bool) {
    if service.name != "primitive" {
        let is_cloned = is_cloned || matches!(service.name.as_str(), "clone" | "master");
        return service.children.iter_mut().for_each(|it| apply_operation_defaults(it, defaults, general, is_cloned));
    }
    let primitive = Element { attributes: service.attributes.clone(), ..Element::default() };
    // Returns whether a default was selected for the operation.
    let apply = |operation: &mut Element| {
        let name = operation.attribute("name").unwrap_or_default();
        let interval = operation.attribute("interval").and_then(duration).unwrap_or_default();
        let context = RuleContext { primitive: Some(&primitive), operation: Some((name, interval)), ..general };
        let mut options = effective(defaults, "meta_attributes", |set| context.accepts(set) == Some(true));
        options.retain(|_, (set, _)| is_selective(set));
        for (name, (_, pair)) in &options {
            operation
                .attributes
                .entry((*name).into())
                .or_insert_with(|| pair.attribute("value").unwrap_or_default().into());
        }
        !options.is_empty()
    };
    let list = service.child_or_new("operations");
    for operation in &mut list.children {
        apply(operation);
    }
    let implicit: &[&str] = if is_cloned { &["start", "stop", "promote", "demote"] } else { &["start", "stop"] };
    for name in implicit {
        let mut operation = Element::new("op", list.line, &[("name", name)]);
        if list.children.iter().all(|known| known.attribute("name") != Some(name)) && apply(&mut operation) {
            list.children.push(operation);
        }
    }
}

impl RuleContext<'_> {
    /// Whether a set applies: it has no rule, or one of its rules is true. `None` if that cannot be evaluated.
    fn accepts(self, set: &Element) -> Option<bool> {
        if set.children.iter().any(|child| !matches!(child.name.as_str(), "rule" | "nvpair")) {
            return None;
        }
        let results: Vec<bool> = set.named("rule").map(|rule| self.satisfies(rule)).collect::<Option<_>>()?;
        Some(results.is_empty() || results.contains(&true))
    }

    fn satisfies(self, rule: &Element) -> Option<bool> {
        match rule.name.as_str() {
            "rule" => {
                let results: Vec<bool> = rule.children.iter().map(|it| self.satisfies(it)).collect::<Option<_>>()?;
                Some(if rule.attribute("boolean-op") == Some("or") {
                    results.contains(&true)
                } else {
                    !results.contains(&false)
                })
            }
            "rsc_expression" => Some(self.primitive.is_some_and(|primitive| {
                let is_equal = |name: &str| rule.attribute(name) == primitive.attribute(name);
                // In Pacemaker 2.1.5, an expression without a provider selects only agents without one.
                is_equal("provider")
                    && ["class", "type"].iter().all(|name| rule.attribute(name).is_none() || is_equal(name))
            })),
            "op_expression" => Some(self.operation.is_some_and(|(name, interval)| {
                rule.attribute("name") == Some(name)
                    && rule.attribute("interval").is_none_or(|text| duration(text) == Some(interval))
            })),
            // Pacemaker evaluates these sets without node attributes.
            _ => Some(rules::read(rule).ok()?.holds(&BTreeMap::new(), self.now?)),
        }
    }
}
