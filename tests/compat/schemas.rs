//! The HTTP routes below `/v1` and the values of the Helm chart, which both have a JSON schema.
//!
//! A schema is turned into facts, one on each line. `http_api` checks what a running daemon replies.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::golden_or_record;

/// Marks a fact that restricts callers. Such facts may disappear, and a released subject may not gain one.
const REQUIRES: &str = " requires ";

/// The values whose defaults must stay: the directories have data, and Kubernetes cannot change a class.
const FIXED_DEFAULTS: [&str; 5] = ["stateDir", "runDir", "kubeletDir", "storageClass.", "snapshotClass."];

type Facts = BTreeSet<String>;

#[test]
fn http_routes_keep_their_methods_parameters_and_keys() {
    let document: Value = serde_json::from_str(&shimai::api::http::document()).unwrap();
    let mut facts = Facts::new();
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            let mut operation = operation.clone();
            operation["parameters"] = with_definitions(&operation["parameters"], &document);
            add_operation(&format!("{} {path}", method.to_uppercase()), &operation, &mut facts);
        }
    }
    for (name, response) in entries(&document["components"]["responses"]) {
        add_content(name, response, &mut facts);
    }
    for (name, schema) in entries(&document["components"]["schemas"]) {
        // The releases have no names for variants, and for the types in requests.
        let is_inline = schema["additionalProperties"] == false || schema["oneOf"].is_array();
        add_schema(name, &if is_inline { with_definitions(schema, &document) } else { schema.clone() }, &mut facts);
    }
    assert_compatible("http-routes.txt", &facts);
}

#[test]
fn chart_accepts_the_released_values_and_keeps_their_defaults() {
    let schema: Value = serde_json::from_str(include_str!("../../packaging/helm/shimai/values.schema.json")).unwrap();
    let mut facts = Facts::new();
    add_schema("values", &with_definitions(&schema, &schema), &mut facts);
    let mut section = "";
    for line in include_str!("../../packaging/helm/shimai/values.yaml").lines() {
        section = line.strip_suffix(':').filter(|name| !name.starts_with([' ', '#'])).unwrap_or(section);
        let setting = line.strip_prefix("  ").map_or(line.to_owned(), |inner| format!("{section}.{inner}"));
        if FIXED_DEFAULTS.iter().any(|it| setting.starts_with(it)) && !line.trim_start().starts_with('#') {
            facts.insert(format!("default of {setting}"));
        }
    }
    assert_compatible("helm-values.txt", &facts);
}

/// This default differs from release 0.5.0 on purpose: with `Delete`, the deletion of a namespace also deletes its backups.
/// Unlike a StorageClass, a VolumeSnapshotClass can change, so `helm upgrade` applies it.
#[test]
fn chart_retains_the_backups_of_a_target_by_default() {
    let template = include_str!("../../packaging/helm/shimai/templates/backup-targets.yaml");
    let policies = Vec::from_iter(template.lines().filter_map(|line| line.strip_prefix("deletionPolicy: ")));
    assert_eq!(policies, [r#"{{ .deletionPolicy | default "Retain" }}"#]);
}

fn assert_compatible(name: &str, current: &Facts) {
    let golden = golden_or_record(name, || current.iter().flat_map(|fact| [fact, "\n"]).collect());
    let breaks = breaking_changes(&golden.lines().map(String::from).collect(), current);
    assert!(breaks.is_empty(), "these differences from {name} break callers of the release: {breaks:#?}");
}

fn breaking_changes(released: &Facts, current: &Facts) -> Vec<String> {
    let lost = released.difference(current).filter(|fact| !fact.contains(REQUIRES));
    let is_released = |subject: &str| released.iter().any(|fact| fact.starts_with(&format!("{subject}: ")));
    let added = current.difference(released).filter(|fact| {
        fact.split_once(REQUIRES).is_some_and(|(subject, _)| is_released(subject)) && !is_wider_limit(fact, released)
    });
    // A choice between constants allows as little as the list of their values.
    let had_constants = |subject: &str| released.iter().any(|fact| fact.starts_with(&format!("{subject}: can be ")));
    let added = added.filter(|fact| !fact.strip_suffix(" requires a listed value").is_some_and(had_constants));
    lost.map(|fact| format!("lost: {fact}")).chain(added.map(|fact| format!("added: {fact}"))).collect()
}

/// Whether the fact is a numeric limit that allows more than the released one.
fn is_wider_limit(fact: &str, released: &Facts) -> bool {
    let (rule, limit) = fact.rsplit_once(' ').unwrap();
    let Ok(limit) = limit.parse::<f64>() else { return false };
    let mut old_limits = released.iter().filter_map(|it| it.strip_prefix(rule)?.trim().parse::<f64>().ok());
    old_limits.any(|old| if rule.contains(" requires min") { limit < old } else { limit > old })
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// The items of an array. Any other value but null counts as one item.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        Value::Null => &[],
        single => std::slice::from_ref(single),
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Replaces each reference with its definition, where the name of that is no part of the interface.
fn with_definitions(schema: &Value, root: &Value) -> Value {
    match (schema.get("$ref"), schema) {
        (Some(target), _) => with_definitions(root.pointer(&text(target)[1..]).unwrap(), root),
        (None, Value::Object(keys)) => keys.iter().map(|(key, it)| (key.clone(), with_definitions(it, root))).collect(),
        (None, Value::Array(items)) => items.iter().map(|it| with_definitions(it, root)).collect(),
        (None, other) => other.clone(),
    }
}

fn add_operation(route: &str, operation: &Value, facts: &mut Facts) {
    facts.insert(format!("{route}: {}", text(&operation["operationId"])));
    for parameter in items(&operation["parameters"]) {
        let name = format!("{} {}", text(&parameter["in"]), text(&parameter["name"]));
        add_schema(&format!("{route} {name}"), &parameter["schema"], facts);
        facts.extend((parameter["required"] == true).then(|| format!("{route}{REQUIRES}{name}")));
    }
    add_content(&format!("{route} body"), &operation["requestBody"], facts);
    facts.extend((operation["requestBody"]["required"] == true).then(|| format!("{route}{REQUIRES}a body")));
    for (status, response) in entries(&operation["responses"]) {
        add_content(&format!("{route} reply {status}"), response, facts);
    }
}

fn add_content(subject: &str, message: &Value, facts: &mut Facts) {
    add_schema(subject, message.pointer("/content/application~1json/schema").unwrap_or(message), facts);
}

/// Adds the types, values, keys and limits that a schema gives to `subject`.
fn add_schema(subject: &str, schema: &Value, facts: &mut Facts) {
    let types = items(&schema["type"]).iter().chain(items(&schema["$ref"]));
    facts.extend(types.map(|name| format!("{subject}: {}", text(name).rsplit('/').next().unwrap())));
    let values = items(&schema["enum"]).iter().chain(items(&schema["const"]));
    facts.extend(values.map(|value| format!("{subject}: can be {value}")));
    facts.extend(schema.get("enum").map(|_| format!("{subject}{REQUIRES}a listed value")));
    for limit in ["minimum", "maximum", "minLength", "maxLength", "minItems", "maxItems", "pattern"] {
        facts.extend(schema.get(limit).map(|value| format!("{subject}{REQUIRES}{limit} {value}")));
    }
    // Only what a caller sends refuses unknown keys. In a reply, a required key is one that callers rely on.
    let is_input = schema["additionalProperties"] == false;
    let relation = if is_input { REQUIRES } else { " always has " };
    facts.extend(items(&schema["required"]).iter().map(|key| format!("{subject}{relation}{}", text(key))));
    facts.extend(is_input.then(|| format!("{subject}{REQUIRES}known keys")));

    for (key, property) in entries(&schema["properties"]) {
        add_schema(&format!("{subject}.{key}"), property, facts);
    }
    for (keyword, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
        items(&schema[keyword]).iter().for_each(|inner| add_schema(&format!("{subject}{suffix}"), inner, facts));
    }
    entries(&schema["dependentSchemas"]).for_each(|(_, inner)| add_schema(subject, inner, facts));
    for variant in ["oneOf", "anyOf", "allOf"].iter().flat_map(|keyword| items(&schema[keyword])) {
        let tag = variant.pointer("/properties/kind/const").or(variant.pointer("/required/0"));
        add_schema(&tag.map_or(subject.to_owned(), |tag| format!("{subject}({})", text(tag))), variant, facts);
    }
}

#[test]
fn comparison_of_schemas_allows_additions_and_reports_losses_and_restrictions() {
    let facts = |properties: Value, required: Value| {
        let mut facts = Facts::new();
        let schema =
            json!({"type": "object", "additionalProperties": false, "properties": properties, "required": required});
        add_schema("it", &schema, &mut facts);
        facts
    };
    let number = |maximum: u8| json!({"type": "integer", "maximum": maximum});
    let released = facts(json!({"a": number(5)}), json!([]));
    let breaks = |properties, required| breaking_changes(&released, &facts(properties, required));
    assert_eq!(breaks(json!({"a": number(6), "new": number(1)}), json!([])), [""; 0]);
    assert_eq!(breaks(json!({"renamed": number(5)}), json!([])), ["lost: it.a: integer"]);
    assert_eq!(breaks(json!({"a": {"type": "string"}}), json!([])), ["lost: it.a: integer"]);
    assert_eq!(breaks(json!({"a": number(4)}), json!([])), ["added: it.a requires maximum 4"]);
    assert_eq!(breaks(json!({"a": number(5)}), json!(["a"])), ["added: it requires a"]);
}
