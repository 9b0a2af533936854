//! The `--json` output of the queries that need only the configuration.
//!
//! Keys and values are spelled as in the commands. They do not follow the stored form, so that either can change alone.

use std::collections::BTreeMap;
use std::slice::from_ref;

use serde_json::{Value, json};

use super::constraint::ConstraintKind;
use super::fencing_level::target_argument;
use super::service::recovery_name;
use super::{ClusterCommand, Hazard, hazards, listing, without_secrets};
use crate::cib;
use crate::configuration::domain::{self, FailurePolicy, Policy, RecoveryPolicy};
use crate::configuration::option_value::{ALERT_KINDS, OptionValue, action};
use crate::configuration::options::{META, PROPERTIES, find, pairs};
use crate::configuration::rule::Rule;
use crate::configuration::rule_text::to_arguments;
use crate::configuration::{
    Alert, Colocation, Configuration, Meta, OrderConstraint, OrderKind, Primitive, Role, ScoreSource, Service,
    ServiceKind, tree,
};
use crate::scheduler::volume_users;

/// The JSON form of a command whose value is text. `None` if the text is only a message.
#[must_use]
pub fn query_json(configuration: &Configuration, command: &ClusterCommand) -> Option<Value> {
    let (flags, names): (Vec<&str>, Vec<&str>) =
        command.arguments().iter().map(String::as_str).partition(|it| it.starts_with('-'));
    let shown = &if flags.contains(&"--secrets") { configuration.clone() } else { without_secrets(configuration) };
    let only = names.first().copied();
    Some(match command.path()? {
        "config show" | "config save" if flags.contains(&"--xml") => json!({ "xml": cib::write(shown) }),
        "config show" | "config save" => whole(shown),
        "config lint" => json!({ "findings": list(&hazards(configuration), Hazard::json) }),
        "resource config" => {
            let root = only.and_then(|id| tree::root(&shown.services, id));
            json!({ "resources": list(root.map_or(&shown.services[..], from_ref), |it| resource(shown, it)) })
        }
        "resource defaults" => json!({ "resource-defaults": meta(&shown.defaults) }),
        "resource op defaults" => json!({ "operation-defaults": operation_defaults(shown) }),
        "resource template list" | "resource template config" => json!({ "templates": templates(shown, only) }),
        "constraint list" | "constraint ref" => constraint_list(shown, only, None),
        "constraint location list" => constraint_list(shown, None, Some(ConstraintKind::Location)),
        "constraint colocation list" => constraint_list(shown, None, Some(ConstraintKind::Colocation)),
        "constraint order list" => constraint_list(shown, None, Some(ConstraintKind::Order)),
        "stonith config" => {
            let is_named =
                |it: &Service| names.is_empty() || names.iter().any(|id| tree::find(from_ref(it), id).is_some());
            let devices = shown.services.iter().filter(|it| listing::has_device(it) && is_named(it));
            json!({ "resources": list(devices, |it| resource(shown, it)) })
        }
        "node attribute" => json!({ "nodes": nodes(shown, only) }),
        // With any device, the command asks for the status.
        "stonith status" => json!({ "resources": [] }),
        "stonith level list" => json!({ "levels": levels(shown) }),
        "property show" => json!({ "properties": properties(shown, &names, !flags.is_empty()) }),
        "property defaults" => json!({ "properties": properties(&Configuration::default(), &[], true) }),
        "alert list" => json!({ "alerts": list(&shown.alerts, alert) }),
        "domain list" => json!({ "domains": domains(shown) }),
        _ => return None,
    })
}

impl Hazard {
    /// The entry in the output of `config lint --json`.
    #[must_use]
    pub fn json(&self) -> Value {
        json!({ "code": self.id, "message": self.sentence, "fix": self.cure })
    }
}

/// Converts each item, and returns a JSON array.
pub(crate) fn list<T>(items: impl IntoIterator<Item = T>, convert: impl FnMut(T) -> Value) -> Value {
    items.into_iter().map(convert).collect()
}

fn whole(configuration: &Configuration) -> Value {
    let meta_rules = list(
        &configuration.meta_rules,
        |it| json!({ "resource": it.service, "when": rule(&it.rule), "meta": meta(&it.meta) }),
    );
    let parameter_rules = list(
        &configuration.parameter_rules,
        |it| json!({ "resource": it.service, "when": rule(&it.rule), "parameters": it.parameters }),
    );
    json!({
        "properties": properties(configuration, &[], false),
        "nodes": nodes(configuration, None),
        "resource-defaults": meta(&configuration.defaults),
        "operation-defaults": operation_defaults(configuration),
        "templates": templates(configuration, None),
        "resources": list(&configuration.services, |it| resource(configuration, it)),
        "conditional-meta": meta_rules,
        "conditional-parameters": parameter_rules,
        "constraints": constraints(configuration, None),
        "levels": levels(configuration),
        "domains": domains(configuration),
        "services": list(&configuration.policies, |(id, it)| policy(id, it)),
        "alerts": list(&configuration.alerts, alert),
    })
}

/// The properties that are named or, without names, those that are set.
fn properties(configuration: &Configuration, names: &[&str], has_defaults: bool) -> BTreeMap<&'static str, String> {
    let rows: Vec<_> = match names {
        [] if !has_defaults => return pairs(PROPERTIES, configuration).collect(),
        [] => PROPERTIES.iter().collect(),
        names => names.iter().filter_map(|name| find(PROPERTIES, name)).collect(),
    };
    rows.into_iter().map(|row| (row.name, (row.show)(configuration).unwrap_or_else(|| row.default.into()))).collect()
}

fn meta(meta: &Meta) -> BTreeMap<&'static str, String> {
    pairs(META, meta).collect()
}

fn text(value: Option<impl OptionValue>) -> Option<String> {
    value.map(|it| it.show())
}

fn rule(rule: &Rule) -> String {
    to_arguments(rule).join(" ")
}

fn operation_defaults(configuration: &Configuration) -> Value {
    let defaults = &configuration.operation_defaults;
    json!({ "timeout": text(defaults.timeout), "on-fail": text(defaults.on_fail) })
}

fn nodes(configuration: &Configuration, only: Option<&str>) -> Value {
    let selected = configuration.nodes.iter().filter(|it| only.is_none_or(|only| only == it.name));
    list(selected, |it| json!({ "name": it.name, "attributes": it.attributes, "utilization": it.capacity }))
}

/// A resource, with what it inherits from its template.
fn resource(configuration: &Configuration, service: &Service) -> Value {
    let members = || list(tree::children(service), |it| resource(configuration, it));
    let mut value = match &service.kind {
        ServiceKind::Primitive(own) => primitive(&configuration.whole(own), own.template.as_deref()),
        ServiceKind::Group(_) => json!({ "type": "group", "members": members() }),
        ServiceKind::Clone(_) => json!({ "type": "clone", "members": members() }),
    };
    value["id"] = json!(service.id);
    value["meta"] = json!(meta(&configuration.meta_of(service)));
    value
}

fn primitive(primitive: &Primitive, template: Option<&str>) -> Value {
    let operations = list(&primitive.operations, |it| {
        json!({
            "action": it.name, "interval": it.interval.show(), "timeout": it.timeout.show(), "role": text(it.role),
            "on-fail": text(it.on_fail), "enabled": it.is_enabled, "attributes": it.attributes,
        })
    });
    json!({
        "type": "primitive", "agent": primitive.agent, "template": template, "parameters": primitive.parameters,
        "operations": operations, "utilization": primitive.needs,
    })
}

fn templates(configuration: &Configuration, only: Option<&str>) -> Value {
    list(configuration.templates.iter().filter(|it| only.is_none_or(|only| only == it.id)), |it| {
        let mut value = primitive(&it.primitive, None);
        value["id"] = json!(it.id);
        value["meta"] = json!(meta(&it.meta));
        value["used-by"] = json!(configuration.heirs(&it.id));
        value
    })
}

fn constraint_list(configuration: &Configuration, only: Option<&str>, kind: Option<ConstraintKind>) -> Value {
    let stored = constraints(&ConstraintKind::select(kind, configuration.clone()), only);
    json!({ "constraints": stored, "implied": implied(configuration, only, kind) })
}

fn constraints(configuration: &Configuration, only: Option<&str>) -> Vec<Value> {
    let is_named = |id: &String| only.is_none_or(|only| only == id);
    let role = |is_for_promoted: bool| text(is_for_promoted.then_some(Role::Promoted));
    let mut all = Vec::new();
    for it in configuration.locations.iter().filter(|it| is_named(&it.service)) {
        all.push(json!({
            "type": "location", "id": it.id, "resource": it.service, "node": it.node, "score": it.score.show(),
            "role": role(it.is_for_promoted), "temporary": it.is_temporary,
        }));
    }
    for it in configuration.location_rules.iter().filter(|it| is_named(&it.service)) {
        let (score, attribute) = match &it.worth {
            ScoreSource::Score(score) => (Some(score.show()), None),
            ScoreSource::Attribute(name) => (None, Some(name)),
        };
        all.push(json!({
            "type": "location-rule", "id": it.id, "resource": it.service, "rule": rule(&it.rule), "score": score,
            "score-attribute": attribute, "role": role(it.is_for_promoted), "resource-discovery": it.discovery.show(),
        }));
    }
    all.extend(
        configuration.colocations.iter().filter(|it| is_named(&it.dependent) || is_named(&it.primary)).map(colocation),
    );
    all.extend(configuration.orders.iter().filter(|it| is_named(&it.first) || is_named(&it.then)).map(order));
    for it in
        configuration.colocation_sets.iter().filter(|it| it.sets.iter().flat_map(|it| &it.0.services).any(is_named))
    {
        let sets = list(
            &it.sets,
            |(set, role)| json!({ "resources": set.services, "sequential": set.is_sequential, "role": text(*role) }),
        );
        all.push(json!({ "type": "colocation-set", "id": it.id, "score": it.score.show(), "sets": sets }));
    }
    for it in configuration.order_sets.iter().filter(|it| it.sets.iter().flat_map(|it| &it.set.services).any(is_named))
    {
        let sets = list(&it.sets, |it| {
            json!({
                "resources": it.set.services, "sequential": it.set.is_sequential, "action": action(it.action),
                "require-all": it.needs_all,
            })
        });
        let kind = match it.kind {
            OrderKind::Mandatory => "Mandatory",
            OrderKind::Optional => "Optional",
            OrderKind::Serialize => "Serialize",
        };
        all.push(
            json!({ "type": "order-set", "id": it.id, "kind": kind, "symmetrical": it.is_symmetric, "sets": sets }),
        );
    }
    all
}

fn colocation(it: &Colocation) -> Value {
    json!({
        "type": "colocation", "id": it.id, "resource": it.dependent, "role": text(it.dependent_role), "with": it.primary,
        "with-role": text(it.primary_role), "score": it.score.show(), "node-attribute": it.attribute, "influence": it.has_say,
    })
}

fn order(it: &OrderConstraint) -> Value {
    let kind = if it.is_mandatory { "Mandatory" } else { "Optional" };
    json!({
        "type": "order", "id": it.id, "first": it.first, "first-action": action(it.first_action), "then": it.then,
        "then-action": action(it.then_action), "kind": kind, "symmetrical": it.is_symmetric,
    })
}

fn implied(configuration: &Configuration, only: Option<&str>, kind: Option<ConstraintKind>) -> Vec<Value> {
    let is_shown = |shown| kind.is_none_or(|kind| kind == shown);
    let mut found = Vec::new();
    for it in volume_users::implied(&domain::compile(configuration)) {
        if only.is_none_or(|id| it.concerns(id)) {
            found.extend(it.colocation.iter().filter(|_| is_shown(ConstraintKind::Colocation)).map(colocation));
            found.extend(it.order.iter().filter(|_| is_shown(ConstraintKind::Order)).map(order));
        }
    }
    found
}

fn levels(configuration: &Configuration) -> Value {
    list(
        &configuration.levels,
        |it| json!({ "level": it.index, "target": target_argument(&it.target), "devices": it.devices }),
    )
}

fn domains(configuration: &Configuration) -> Value {
    list(&configuration.domains, |it| {
        json!({
            "id": it.id, "priorities": it.members, "ordered": it.is_ordered, "restricted": it.is_restricted,
            "failback": it.fails_back,
        })
    })
}

fn policy(id: &str, policy: &Policy) -> Value {
    let limit = if let Some(RecoveryPolicy::Restart(limit)) = policy.recovery { limit } else { None };
    let branches = list(&policy.branches, |(member, it)| {
        json!({
            "member": member, "parent": it.parent, "independent": it.failure_policy == FailurePolicy::Independent,
            "non-critical": it.failure_policy == FailurePolicy::NonCritical,
        })
    });
    json!({
        "id": id, "domain": policy.domain, "recovery": policy.recovery.map(recovery_name),
        "max-restarts": limit.map(|it| it.count_max), "per": limit.map(|it| it.per.show()), "exclusive": policy.is_exclusive,
        "autostart": policy.starts_itself, "stopped": policy.is_paused, "frozen-on": policy.frozen_on, "tree": branches,
    })
}

fn alert(alert: &Alert) -> Value {
    let kinds = list(ALERT_KINDS.iter().filter(|(_, kind)| alert.kinds.contains(kind)), |(name, _)| json!(name));
    let recipients = list(&alert.recipients, |it| json!({ "id": it.id, "value": it.value }));
    json!({
        "id": alert.id, "path": alert.channel.path(), "options": alert.variables, "kinds": kinds, "timeout": alert.timeout.show(),
        "timestamp-format": alert.timestamp_format, "enabled": alert.is_enabled, "recipients": recipients,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table::SAMPLE;
    use crate::commands::{COMMANDS, ParsedCommand, load, read};

    /// `None` unless the command prints text.
    fn query(line: &str) -> Option<Option<Value>> {
        let commands = format!("{SAMPLE}stonith update switch password=sesame");
        let sample = load(&Configuration::default(), &commands).unwrap().configuration;
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        matches!(read(&sample, &arguments), Ok(ParsedCommand::Show(_)))
            .then(|| query_json(&sample, &ClusterCommand::parse(&arguments)))
    }

    #[test]
    fn every_query_of_the_configuration_has_json_without_secrets() {
        for spec in COMMANDS.iter().filter(|spec| !["help", "node evacuate", "node state"].contains(&spec.path)) {
            for output in ["", spec.example].iter().filter_map(|rest| query(&format!("{} {rest}", spec.path))) {
                assert!(!output.expect(spec.path).to_string().contains("sesame"), "{}", spec.path);
            }
        }
    }

    #[test]
    fn queries_select_what_their_arguments_name() {
        for (line, pointer, expected) in [
            ("resource config files", "/resources/0/members/0/parameters/fstype", json!("ext4")),
            ("constraint ref web", "/constraints/0/score", json!("50")),
            ("constraint ref files", "/constraints", json!([])),
            ("property get batch-limit", "/properties", json!({ "batch-limit": "0" })),
            ("node attribute b", "/nodes/0/name", json!("b")),
            ("config show --secrets", "/resources/0/parameters/password", json!("sesame")),
        ] {
            assert_eq!(query(line).flatten().expect(line).pointer(pointer), Some(&expected), "{line}");
        }
    }
}
