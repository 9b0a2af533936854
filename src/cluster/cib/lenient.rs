//! Applies Pacemaker's tolerance to a configuration, so that the strict reader sees only what has an effect.
//!
//! Pacemaker ignores unknown options and some invalid constraints, and reads numbers and times up to the first character
//! that it does not understand. Each such case produces a warning here. An option that Pacemaker uses and shimai does not
//! support stays in place, and the strict reader refuses it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Element;
use super::configuration::{OWN_PROPERTIES, TIMING_PROPERTIES};
use super::warning::Warning;
use crate::configuration::score::{Score, leading_integer};
use crate::configuration::values::{boolean, duration, role};

/// How Pacemaker reads a value.
#[derive(Clone, Copy)]
enum ValueType {
    /// A boolean; an invalid one is ignored.
    Switch,
    /// A boolean; an invalid one is false.
    Flag,
    Score,
    Count,
    Integer,
    Time,
    Role,
    /// One of these words, in any case.
    Keyword(&'static str),
    Text,
}

/// Names, separated by spaces, and their type.
type OptionTable = &'static [(&'static str, ValueType)];

const PROPERTIES: OptionTable = &[
    (
        "concurrent-fencing enable-startup-probes have-watchdog maintenance-mode remove-after-stop shutdown-lock \
         start-failure-is-fatal startup-fencing stonith-enabled stop-all-resources stop-orphan-actions \
         stop-orphan-resources symmetric-cluster",
        ValueType::Switch,
    ),
    ("priority-fencing-delay shutdown-lock-limit stonith-timeout", ValueType::Time),
    ("node-health-base node-health-green node-health-red node-health-yellow", ValueType::Score),
    ("no-quorum-policy", ValueType::Keyword("stop freeze ignore demote suicide")),
    ("node-health-strategy", ValueType::Keyword("none migrate-on-red only-green progressive custom")),
    ("placement-strategy", ValueType::Keyword("default utilization balanced minimal")),
    ("stonith-action", ValueType::Keyword("reboot off")),
    ("stonith-watchdog-timeout", ValueType::Text),
    (TIMING_PROPERTIES, ValueType::Text),
    (OWN_PROPERTIES, ValueType::Text),
];

const RESOURCE_OPTIONS: OptionTable = &[
    (
        "allow-migrate allow-unhealthy-nodes collocated critical globally-unique interleave is-managed maintenance notify \
         ordered promotable",
        ValueType::Flag,
    ),
    ("migration-threshold priority resource-stickiness", ValueType::Score),
    ("clone-max clone-min clone-node-max master-max master-node-max promoted-max promoted-node-max", ValueType::Count),
    ("failure-timeout", ValueType::Time),
    ("target-role", ValueType::Role),
    ("multiple-active", ValueType::Keyword("stop_start stop_only block stop_unexpected")),
    ("requires", ValueType::Keyword("nothing quorum fencing unfencing")),
    ("restart-type", ValueType::Keyword("ignore restart")),
    ("container description provides remote-node", ValueType::Text),
];

const ON_FAIL: ValueType = ValueType::Keyword("ignore demote restart migrate block stop standby fence");

const OPERATION_DEFAULTS: OptionTable =
    &[("timeout", ValueType::Time), ("on-fail", ON_FAIL), ("record-pending", ValueType::Text)];

/// Options of an operation that can also be in its `meta_attributes`.
const OPERATION_METAS: [&str; 5] = ["timeout", "on-fail", "record-pending", "start-delay", "interval-origin"];

/// Removes or corrects, in `<configuration>`, everything that Pacemaker would.
pub(super) fn normalize(configuration: &mut Element, warnings: &mut Vec<Warning>) {
    let nodes: Vec<String> =
        configuration.descendants("node").iter().filter_map(|node| Some(node.attribute("uname")?.to_owned())).collect();
    let tags = ["tag", "template"].into_iter().flat_map(|name| configuration.descendants(name));
    let tags: BTreeSet<String> = tags.filter_map(|tag| Some(tag.attribute("id")?.to_owned())).collect();
    let mut normalizer = Normalizer { warnings };
    for section in &mut configuration.children {
        match section.name.as_str() {
            "crm_config" => section.children.iter_mut().for_each(|set| normalizer.options(set, PROPERTIES)),
            "op_defaults" => section.children.iter_mut().for_each(|set| normalizer.options(set, OPERATION_DEFAULTS)),
            "nodes" | "resources" | "rsc_defaults" => section.visit(&mut |element| match element.name.as_str() {
                "meta_attributes" => normalizer.options(element, RESOURCE_OPTIONS),
                "utilization" => element.children.retain_mut(|pair| normalizer.pair(pair, ValueType::Integer)),
                "operations" => normalizer.operations(element),
                _ => {}
            }),
            "constraints" => section.children.retain_mut(|constraint| normalizer.constraint(constraint, &nodes, &tags)),
            _ => {}
        }
    }
}

struct Normalizer<'a> {
    warnings: &'a mut Vec<Warning>,
}

impl Normalizer<'_> {
    fn options(&mut self, set: &mut Element, table: OptionTable) {
        set.children.retain_mut(|pair| {
            let Some(name) = pair.attribute("name") else { return true };
            match table.iter().find(|(names, _)| names.split(' ').any(|known| known == name)) {
                Some((_, kind)) => self.pair(pair, *kind),
                None => {
                    self.warnings.push(Warning::UnknownOption { line: pair.line, name: name.into() });
                    false
                }
            }
        });
    }

    /// Corrects an `<nvpair>`. Returns false if it has no effect.
    fn pair(&mut self, pair: &mut Element, kind: ValueType) -> bool {
        let (Some(name), Some(value)) = (pair.attribute("name"), pair.attribute("value")) else { return true };
        if value == "#default" || (value.eq_ignore_ascii_case("default") && name != "placement-strategy") {
            return false;
        }
        self.value(pair.line, name, value, kind).map(|value| pair.set("value", &value)).is_some()
    }

    fn attribute(&mut self, element: &mut Element, name: &str, kind: ValueType) {
        let value = element.attributes.remove(name).and_then(|value| self.value(element.line, name, &value, kind));
        element.attributes.extend(value.map(|value| (name.to_owned(), value)));
    }

    /// The value in a spelling that the strict reader accepts, or `None` if Pacemaker ignores it.
    fn value(&mut self, line: usize, name: &str, value: &str, kind: ValueType) -> Option<String> {
        let meaning = match (name, value) {
            ("stonith-action", "poweroff") => Some("off".into()),
            ("on-fail", "nothing") => Some("ignore".into()),
            ("migration-threshold", _) if Score::parse_lenient(value) < Score::ZERO => Some("1".into()),
            _ => kind.interpret(value),
        };
        let name = name.to_owned();
        let value = value.to_owned();
        match &meaning {
            None => self.warnings.push(Warning::InvalidValue { line, name, value }),
            Some(meaning) if meaning.eq_ignore_ascii_case(&value) => {}
            Some(meaning) => self.warnings.push(Warning::Reinterpreted { line, name, value, meaning: meaning.clone() }),
        }
        meaning
    }

    fn operations(&mut self, list: &mut Element) {
        let mut seen = BTreeSet::new();
        list.children.retain_mut(|operation| {
            self.operation(operation);
            let line = operation.line;
            let name = operation.attribute("name").unwrap_or_default().to_owned();
            let interval = operation.attribute("interval").and_then(duration).unwrap_or_default();
            let warning = match interval {
                Duration::ZERO => None,
                _ if name != "monitor" => Some(Warning::UnusedOperation { line, name }),
                _ if !seen.insert(interval) => Some(Warning::DuplicateOperation { line, name }),
                _ => None,
            };
            warning.map(|warning| self.warnings.push(warning)).is_none()
        });
    }

    fn operation(&mut self, operation: &mut Element) {
        for name in OPERATION_METAS {
            if let Some(value) = operation.take_option("meta_attributes", name) {
                operation.attributes.entry(name.into()).or_insert(value);
            }
        }
        operation.named_mut("meta_attributes").for_each(|set| self.options(set, &[]));
        operation.children.retain(|set| set.name != "meta_attributes" || !set.children.is_empty());
        for (name, kind) in [("interval", ValueType::Time), ("timeout", ValueType::Time), ("on-fail", ON_FAIL)] {
            self.attribute(operation, name, kind);
        }
    }

    /// Corrects a constraint. Returns false if Pacemaker ignores it.
    fn constraint(&mut self, constraint: &mut Element, nodes: &[String], tags: &BTreeSet<String>) -> bool {
        let line = constraint.line;
        // A configuration that was made offline lists no nodes.
        if let Some(node) = constraint.attribute("node").filter(|_| !nodes.is_empty()) {
            let Some(known) = nodes.iter().find(|known| known.eq_ignore_ascii_case(node)) else {
                self.warnings.push(Warning::UnknownNode { line, element: constraint.name.clone(), node: node.into() });
                return false;
            };
            constraint.set("node", known);
        }
        match constraint.name.as_str() {
            "rsc_order" => self.attribute(constraint, "kind", ValueType::Keyword("Mandatory Optional Serialize")),
            "rsc_colocation" => {
                let is_tag = |side: &&str| constraint.attribute(side).is_some_and(|name| tags.contains(name));
                if ["rsc", "with-rsc"].iter().all(is_tag) {
                    let id = constraint.attribute("id").unwrap_or_default().into();
                    self.warnings.push(Warning::TagsOnBothSides { line, id });
                    return false;
                }
                simplify_colocation(constraint);
            }
            _ => {}
        }
        let unused: &[&str] = match constraint.name.as_str() {
            "rsc_order" => &["role", "ordering"],
            "rsc_colocation" => &["action"],
            _ => &["action", "ordering"],
        };
        for set in constraint.named_mut("resource_set") {
            for name in unused.iter().filter(|name| set.attributes.remove(**name).is_some()) {
                self.warnings.push(Warning::UnknownOption { line, name: (*name).into() });
            }
        }
        true
    }
}

/// Removes attributes that state a default, and moves the options of a single set to the constraint.
fn simplify_colocation(constraint: &mut Element) {
    constraint.attributes.retain(|name, value| name != "node-attribute" || value != "#uname");
    if let [set] = &mut constraint.children[..] {
        if set.attributes.remove("ordering").is_some_and(|ordering| ordering != "group") {
            set.children.reverse();
        }
        constraint.attributes.extend(set.attributes.remove_entry("score"));
    }
    let score = constraint.attributes.entry("score".into()).or_insert_with(|| "0".into()).clone();
    for set in &mut constraint.children {
        set.attributes
            .retain(|name, value| !(name == "ordering" && value == "group" || name == "score" && *value == score));
    }
}

impl ValueType {
    fn interpret(self, value: &str) -> Option<String> {
        let unchanged = |is_valid: bool| is_valid.then(|| value.to_owned());
        let integer = || leading_integer(value).unwrap_or(0);
        match self {
            Self::Switch => unchanged(boolean(value).is_some()),
            Self::Flag => unchanged(boolean(value).is_some()).or_else(|| Some("false".into())),
            Self::Score => {
                unchanged(value.parse::<Score>().is_ok()).or_else(|| Some(Score::parse_lenient(value).to_string()))
            }
            Self::Count => Some(integer().max(0).to_string()),
            Self::Integer => Some(integer().to_string()),
            Self::Time => unchanged(duration(value).is_some()).or_else(|| parse_lenient_duration(value)),
            Self::Role => unchanged(role(value).is_some()),
            Self::Keyword(keywords) => {
                keywords.split(' ').find(|keyword| keyword.eq_ignore_ascii_case(value)).map(str::to_owned)
            }
            Self::Text => unchanged(true),
        }
    }
}

/// Reads a time such as `1.5 Minutes`: the fraction is dropped, and the first letters of the unit decide.
fn parse_lenient_duration(text: &str) -> Option<String> {
    let number = leading_integer(text).filter(|number| *number >= 0)?;
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.' || c == ' ').to_ascii_lowercase();
    let unit =
        ["ms", "us", "s", "m", "h"].into_iter().find(|it| unit.starts_with(it)).or(unit.is_empty().then_some("s"))?;
    Some(format!("{number}{unit}"))
}
