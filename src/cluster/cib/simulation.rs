//! Pacemaker features that only `simulate --cib` supports: node health, node scores, shutdown locks and `container`.
//!
//! For one known status, each of them is equivalent to plain constraints. [`SimulationFeatures::take`] removes them from the XML
//! before the strict reader runs, and [`SimulationFeatures::apply`] adds the constraints afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::history::is_active;
use super::warning::Warning;
use super::{Cib, Element};
use crate::configuration::rule::{Relation, Rule, ValueKind};
use crate::configuration::score::Score;
use crate::configuration::tree::{all, find};
use crate::configuration::values::{boolean, duration};
use crate::configuration::{Colocation, Location, LocationRule, OrderConstraint, ScoreSource, ServiceKind};
use crate::status::{FailureCount, OperationRecord, Timestamp, code};

/// Options, with their values, that only add or omit actions which leave every resource where it is.
const WITHOUT_EFFECT_ON_PLACEMENT: [(&str, Option<&str>); 5] = [
    ("provides", None),
    ("remove-after-stop", Some("true")),
    ("restart-type", Some("restart")),
    ("stonith-watchdog-timeout", None),
    ("stop-orphan-actions", Some("false")),
];

/// What was removed from the XML.
#[derive(Default)]
pub(super) struct SimulationFeatures {
    properties: BTreeMap<String, String>,
    node_scores: Vec<(String, Score)>,
    /// Resources with `allow-unhealthy-nodes`.
    allow_unhealthy: BTreeSet<String>,
    /// Each primitive that has a `container`, and that container.
    contained: Vec<(String, String)>,
}

impl SimulationFeatures {
    /// Removes the features from `<configuration>`.
    pub(super) fn take(configuration: &mut Element, warnings: &mut Vec<Warning>) -> Self {
        let mut features = Self::default();
        for pair in configuration.named("crm_config").flat_map(|section| section.descendants("nvpair")) {
            let entry = pair.attribute("name").zip(pair.attribute("value"));
            features.properties.extend(entry.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        let mut allows_unhealthy = false;
        for section in configuration.named_mut("rsc_defaults") {
            allows_unhealthy |= take_allow_unhealthy(section).unwrap_or(false);
        }
        for section in &mut configuration.children {
            match section.name.as_str() {
                "crm_config" => {
                    section.take_option("cluster_property_set", "node-health-strategy");
                    section.take_option("cluster_property_set", "shutdown-lock");
                }
                "nodes" => {
                    for node in &mut section.children {
                        let score = node.attributes.remove("score").map(|score| Score::parse_lenient(&score));
                        features.node_scores.extend(node.attribute("uname").map(str::to_owned).zip(score));
                    }
                }
                "resources" => {
                    section.children.iter_mut().for_each(|it| features.take_options(it, allows_unhealthy, None))
                }
                _ => {}
            }
        }
        configuration.visit(&mut |element| match element.name.as_str() {
            "meta_attributes" | "cluster_property_set" => {
                element.children.retain_mut(|pair| keep_option(pair, warnings))
            }
            "expression" => mark_integer_comparison(element),
            _ => {}
        });
        features
    }

    fn take_options(&mut self, service: &mut Element, allows_unhealthy: bool, container: Option<&String>) {
        let id = service.attribute("id").unwrap_or_default().to_owned();
        if take_allow_unhealthy(service).unwrap_or(allows_unhealthy) {
            self.allow_unhealthy.insert(id.clone());
        }
        if service.name == "template" {
            return;
        }
        let container = service.take_option("meta_attributes", "container").or(container.cloned());
        if service.name == "primitive" {
            self.contained.extend(container.clone().map(|container| (id, container)));
        }
        for inner in service.children.iter_mut().filter(|it| matches!(it.name.as_str(), "primitive" | "group")) {
            self.take_options(inner, false, container.as_ref());
        }
    }

    /// Whether a watchdog can fence nodes, so that no fence device is needed.
    pub(super) fn has_watchdog(&self) -> bool {
        self.is_on("have-watchdog")
    }

    fn is_on(&self, name: &str) -> bool {
        self.properties.get(name).and_then(|value| boolean(value)).unwrap_or(false)
    }

    /// Adds the constraints that the features amount to. `status` is the `<status>` that `cib` was read from.
    pub(super) fn apply(&self, cib: &mut Cib, status: &Element, now: Option<Timestamp>) {
        for (node, score) in &self.node_scores {
            let services = cib.configuration.services.iter();
            cib.configuration.locations.extend(services.map(|it| Location::new("node-score", &it.id, node, *score)));
        }
        self.apply_health(cib);
        if self.is_on("shutdown-lock") {
            self.apply_shutdown_locks(cib, status, now);
        }
        for (service, container) in &self.contained {
            apply_container(cib, service, container);
        }
    }

    /// Adds the sum of each node's `#health` attributes to its score for every resource.
    fn apply_health(&self, Cib { configuration, status, .. }: &mut Cib) {
        let option = |name: &str, default| {
            self.properties.get(&format!("node-health-{name}")).map_or(default, |value| Score::parse_lenient(value))
        };
        let strategy = self.properties.get("node-health-strategy").map_or("none", String::as_str);
        let (red, yellow, green) = match strategy {
            "none" => return,
            "migrate-on-red" => (Score::NEVER, Score::ZERO, Score::ZERO),
            "only-green" => (Score::NEVER, Score::NEVER, Score::ZERO),
            _ => (option("red", Score::NEVER), option("yellow", Score::ZERO), option("green", Score::ZERO)),
        };
        let colours = [("red", red), ("yellow", yellow), ("green", green)];
        let score = |value: &String| {
            let colour = colours.iter().find(|(name, _)| name.eq_ignore_ascii_case(value));
            colour.map_or_else(|| Score::parse_lenient(value), |(_, score)| *score)
        };
        let base = if strategy == "progressive" { option("base", Score::ZERO) } else { Score::ZERO };
        for node in &configuration.nodes {
            let mut attributes = node.attributes.clone();
            attributes.extend(status.nodes.get(&node.name).into_iter().flat_map(|it| it.attributes.clone()));
            let values = attributes.iter().filter(|(name, _)| name.starts_with("#health"));
            let health = values.fold(base, |sum, (_, value)| sum + score(value));
            let affected = configuration.services.iter().filter(|service| {
                health > Score::ZERO || (health < Score::ZERO && !self.allow_unhealthy.contains(&service.id))
            });
            configuration.locations.extend(affected.map(|it| Location::new("node-health", &it.id, &node.name, health)));
        }
        // A `score-attribute` can have a colour as its value.
        for location in configuration.location_rules.clone() {
            let ScoreSource::Attribute(attribute) = &location.worth else { continue };
            for (colour, score) in colours {
                let attribute = attribute.clone();
                let value = colour.to_owned();
                let has_colour = Rule::Attribute { attribute, relation: Relation::Equal, value, kind: ValueKind::Text };
                let rule = Rule::All(vec![location.rule.clone(), has_colour]);
                let rule_score = ScoreSource::Score(score);
                configuration.location_rules.push(LocationRule { rule, worth: rule_score, ..location.clone() });
            }
        }
    }

    /// Bans a resource from all other nodes while its node is shutting down, or has shut down cleanly.
    fn apply_shutdown_locks(&self, cib: &mut Cib, element: &Element, now: Option<Timestamp>) {
        let Cib { configuration, status, .. } = cib;
        let limit =
            self.properties.get("shutdown-lock-limit").and_then(|it| duration(it)).unwrap_or_default().as_secs();
        let is_valid =
            |since: u64| since > 0 && (limit == 0 || now.is_none_or(|now| now.0 <= since.saturating_add(limit)));
        let mut recorded = BTreeMap::new();
        for state in element.named("node_state") {
            for history in state.descendants("lrm_resource") {
                if history.attribute("shutdown-lock").and_then(|since| since.parse().ok()).is_some_and(is_valid) {
                    recorded.extend(history.attribute("id").zip(state.attribute("uname")));
                }
            }
        }
        let single = configuration.services.iter().filter(|it| !matches!(it.kind, ServiceKind::Clone(_)));
        for service in single.flat_map(|it| all(std::slice::from_ref(it))) {
            if !matches!(&service.kind, ServiceKind::Primitive(primitive) if !primitive.is_device()) {
                continue;
            }
            let hosts =
                status.nodes.iter().filter(|(_, it)| it.history.get(&service.id).is_some_and(|it| is_active(it)));
            let locked = match hosts.collect::<Vec<_>>()[..] {
                [] => recorded.get(service.id.as_str()).copied(),
                [(name, node)] if node.has_manager && node.attributes.get("shutdown").is_some_and(|it| it != "0") => {
                    Some(name.as_str())
                }
                _ => None,
            };
            let others = configuration.nodes.iter().filter(|node| locked.is_some_and(|locked| locked != node.name));
            let ban = |node: &str| Location::new("shutdown-lock", &service.id, node, Score::NEVER);
            configuration.locations.extend(others.map(|node| ban(&node.name)));
        }
    }
}

fn take_allow_unhealthy(element: &mut Element) -> Option<bool> {
    element.take_option("meta_attributes", "allow-unhealthy-nodes").and_then(|value| boolean(&value))
}

/// Returns false for an option that the simulation leaves out.
fn keep_option(pair: &mut Element, warnings: &mut Vec<Warning>) -> bool {
    let name = pair.attribute("name").unwrap_or_default();
    let value = pair.attribute("value").unwrap_or_default();
    let matches = |expected: &str| {
        expected == value || boolean(expected).is_some_and(|expected| boolean(value) == Some(expected))
    };
    let is_ignored =
        WITHOUT_EFFECT_ON_PLACEMENT.iter().any(|(known, expected)| *known == name && expected.is_none_or(matches));
    if is_ignored && value != "0" {
        warnings.push(Warning::NoEffectOnPlacement { line: pair.line, name: name.into() });
    }
    !is_ignored
}

/// Makes an explicit `type="integer"` cut off the fraction of an attribute. A rule cannot tell it from the default type
/// unless its own value has a decimal point.
fn mark_integer_comparison(expression: &mut Element) {
    let value = expression.attribute("value").and_then(|value| value.parse::<i64>().ok());
    // `eq` and `ne` compare text by default, so their type needs no mark.
    let is_ordering = !matches!(expression.attribute("operation"), Some("eq" | "ne"));
    if let Some(value) = value.filter(|_| is_ordering && expression.attribute("type") == Some("integer")) {
        expression.set("value", &format!("{value}.0"));
    }
}

/// A contained resource runs with and after its container. Its failures count against the container, and restart it.
fn apply_container(Cib { configuration, status, .. }: &mut Cib, service: &str, container: &str) {
    if find(&configuration.services, container).is_none() {
        return;
    }
    configuration.colocations.push(Colocation::new("container", service, container, Score::ALWAYS));
    configuration.orders.push(OrderConstraint::new("container", container, service));
    let operations = match find(&configuration.services, service).map(|it| &it.kind) {
        Some(ServiceKind::Primitive(primitive)) => &primitive.operations[..],
        _ => &[],
    };
    let restarts_container = |record: &&mut OperationRecord| {
        let has_own_policy = operations.iter().any(|it| it.name == record.operation && it.on_fail.is_some());
        crate::state::history::is_failure(record) && !has_own_policy
    };
    for node in status.nodes.values_mut() {
        let own = node.failures.iter().filter(|failure| failure.service == service);
        let counted: Vec<_> = own.map(|it| FailureCount { service: container.into(), ..it.clone() }).collect();
        node.failures.extend(counted);
        let last = node.history.get_mut(service).and_then(|records| records.last_mut());
        let Some(failed) = last.filter(restarts_container) else { continue };
        let failure =
            OperationRecord { operation: "container".into(), interval: Duration::ZERO, told: None, ..failed.clone() };
        if failed.operation == "stop" {
            // Stopping the container stops the resource.
            (failed.is_answered, failed.code) = (true, code::OK);
        }
        if let Some(records) = node.history.get_mut(container).filter(|records| is_active(records)) {
            records.push(OperationRecord { is_answered: true, code: code::FAILED, ..failure });
        }
    }
}
