//! Cluster properties, meta attributes and operations of all Pacemaker versions, and what each becomes.
//!
//! Each function handles every option on its own, so that one unsupported option does not drop the others.

use std::time::Duration;

use super::step::{ImportStep, OperationDefinition, Pairs, command, joined, no_equivalent, pair, words};
use shimai_cluster::cib::renamed::old_name;
use shimai_cluster::commands::arguments::ArgumentCursor;
use shimai_cluster::commands::create::{self, Timeouts};
use shimai_cluster::configuration::Meta;
use shimai_cluster::configuration::option_value::OptionValue;
use shimai_cluster::configuration::options::{KILL_LEFTOVERS, META, PROPERTIES, TIMEOUT_RETRIES, find};
use shimai_cluster::configuration::values::boolean;

/// Properties that Pacemaker maintains itself, or that tune parts of Pacemaker that shimai does not have.
const INTERNAL_PROPERTIES: [&str; 29] = [
    "cluster-delay",
    "cluster-infrastructure",
    "cluster-ipc-limit",
    "cluster-name",
    "cluster-recheck-interval",
    "concurrent-fencing",
    "crmd-finalization-timeout",
    "crmd-integration-timeout",
    "crmd-transition-delay",
    "dc-deadtime",
    "dc-version",
    "election-timeout",
    "expected-quorum-votes",
    "fence-reaction",
    "have-watchdog",
    "join-finalization-timeout",
    "join-integration-timeout",
    "last-lrm-refresh",
    "load-threshold",
    "node-health-base",
    "node-health-green",
    "node-health-red",
    "node-health-yellow",
    "pe-error-series-max",
    "pe-input-series-max",
    "pe-warn-series-max",
    "shutdown-escalation",
    "shutdown-lock-limit",
    "transition-delay",
];

/// Options that change Pacemaker's decisions and that shimai lacks, each with the value that changes nothing.
const FIXED_PROPERTIES: [(&str, &str); 4] = [
    ("node-health-strategy", "none"),
    ("remove-after-stop", "false"),
    ("shutdown-lock", "false"),
    ("stop-orphan-actions", "true"),
];
const FIXED_META: [(&str, &str); 6] = [
    ("collocated", "true"),
    ("container", ""),
    ("globally-unique", "false"),
    ("isolation", "false"),
    ("remote-node", ""),
    ("restart-type", "ignore"),
];

/// Properties that shimai lacks, and that do not change where resources run.
const UNUSED_PROPERTIES: [&str; 5] =
    ["enable-acl", "migration-limit", "node-pending-timeout", "notification-agent", "notification-recipient"];

/// Operations that shimai runs.
const OPERATIONS: [&str; 9] =
    ["monitor", "start", "stop", "promote", "demote", "notify", "migrate_to", "migrate_from", "reload-agent"];

/// Operations that agents have, and that shimai never runs.
const UNUSED_OPERATIONS: [&str; 9] =
    ["reload", "status", "restart", "recover", "meta-data", "validate-all", "methods", "usage", "force-reload"];

fn is_same(value: &str, neutral: &str) -> bool {
    value.is_empty() || value == neutral || boolean(value).is_some_and(|value| Some(value) == boolean(neutral))
}

fn ignored(name: &str) -> ImportStep {
    ImportStep::Unrecognized(format!("{name} is not imported: Pacemaker does not use an option of that name here"))
}

fn without_effect(name: &str) -> ImportStep {
    ImportStep::Warning(format!("{name} is not imported: shimai has no such setting"))
}

fn invalid(name: &str, value: &str, allowed: &str) -> ImportStep {
    ImportStep::LeftOut(format!("{name} cannot be {value:?}; expected {allowed}"))
}

/// Normalizes a value. Pacemaker ignores case, reads only the first letters of a unit, and accepts `inf` through crmsh.
fn normalize(value: &str) -> String {
    let lower = value.trim().to_ascii_lowercase();
    let digits = lower.bytes().take_while(u8::is_ascii_digit).count();
    let unit =
        ["ms", "us", "s", "m", "h"].into_iter().find(|unit| digits > 0 && lower[digits..].trim().starts_with(unit));
    match (lower.trim_start_matches('+'), unit) {
        ("inf" | "infinity", _) => "INFINITY".into(),
        ("-inf" | "-infinity", _) => "-INFINITY".into(),
        (_, Some(unit)) => format!("{}{unit}", &lower[..digits]),
        _ if Duration::read(value).is_some() || value.starts_with('/') => value.to_owned(),
        _ => lower,
    }
}

pub(super) fn properties(pairs: &[(String, String)]) -> Vec<ImportStep> {
    pairs.iter().flat_map(|(name, value)| property(name, value)).collect()
}

fn property(written: &str, value: &str) -> Vec<ImportStep> {
    // Pacemaker 1 also accepts the names with underscores.
    let name = if written.contains('-') { written.to_owned() } else { written.replace('_', "-") };
    let value = normalize(value);
    let step = match old_name(&name).unwrap_or(&name) {
        "default-resource-stickiness" => return fallback(meta_command(None, &[pair("resource-stickiness", &value)])),
        "default-migration-threshold" => return fallback(meta_command(None, &[pair("migration-threshold", &value)])),
        "is-managed-default" => return fallback(meta_command(None, &[pair("is-managed", &value)])),
        "default-action-timeout" => return fallback(operation_defaults(&[pair("timeout", &value)])),
        "stonith-action" if value == "poweroff" => command("property set", ["stonith-action=off"]),
        name if INTERNAL_PROPERTIES.contains(&name) => return Vec::new(),
        name if find(PROPERTIES, name).is_some() => command("property set", [format!("{name}={value}")]),
        "stonith-watchdog-timeout" if Duration::read(&value).is_some_and(|it| it.is_zero()) => return Vec::new(),
        "stonith-watchdog-timeout" => ImportStep::Warning(
            "SBD is not imported: create a `watchdog` or `poison-pill` device with `shimai stonith create`".into(),
        ),
        name if UNUSED_PROPERTIES.contains(&name) => without_effect(name),
        name => match FIXED_PROPERTIES.iter().find(|(fixed, _)| *fixed == name) {
            Some((_, neutral)) if is_same(&value, neutral) => return Vec::new(),
            Some(_) => ImportStep::from(no_equivalent(&format!("{name}={value}"))),
            None => ignored(written),
        },
    };
    vec![step]
}

fn fallback(steps: Vec<ImportStep>) -> Vec<ImportStep> {
    steps
        .into_iter()
        .map(|step| if let ImportStep::Command(words) = step { ImportStep::Fallback(words) } else { step })
        .collect()
}

/// Returns the meta attributes that shimai has, and adds a message for each of the others that matters.
pub(super) fn meta(pairs: &[(String, String)], messages: &mut Vec<ImportStep>) -> Pairs {
    let mut kept = Vec::new();
    for (name, written) in pairs {
        let value = normalize(written);
        let fixed = FIXED_META.iter().find(|(fixed, _)| fixed == name);
        match (find(META, name), fixed) {
            (_, Some((_, neutral))) if !is_same(&value, neutral) => {
                messages.push(ImportStep::from(no_equivalent(&format!("{name}={written}"))));
            }
            _ if value == "default" || value == "#default" || name == "description" => {}
            (Some(row), _) if value.is_empty() || (row.set)(&mut Meta::default(), &value).is_some() => {
                kept.push((name.clone(), value));
            }
            // Every node is unfenced before it runs anything.
            (Some(_), _) if name == "requires" && value == "unfencing" => kept.push(pair(name, "fencing")),
            (Some(row), _) => messages.push(invalid(name, written, (row.allowed)(&Meta::default()))),
            (None, Some(_)) => {}
            (None, None) if name.starts_with("allow-") || name.starts_with("container-") => {
                messages.push(without_effect(name));
            }
            (None, None) => messages.push(ignored(name)),
        }
    }
    kept
}

/// Sets the meta attributes of a resource, or the defaults of all resources.
pub(super) fn meta_command(id: Option<&str>, pairs: &[(String, String)]) -> Vec<ImportStep> {
    let mut steps = Vec::new();
    let kept = meta(pairs, &mut steps);
    let head = id.map_or_else(|| words("resource defaults", [""; 0]), |id| words("resource meta", [id]));
    steps.extend((!kept.is_empty()).then(|| ImportStep::Command(head.into_iter().chain(joined(&kept)).collect())));
    steps
}

pub(super) fn operation_defaults(pairs: &[(String, String)]) -> Vec<ImportStep> {
    let step = |(name, value): &(String, String)| match name.as_str() {
        "timeout" | "on-fail" => Some(command("resource op defaults", [format!("{name}={}", normalize(value))])),
        "record-pending" | "description" => None,
        "enabled" if is_same(value, "true") => None,
        "enabled" | "role" | "requires" => {
            Some(ImportStep::from(no_equivalent(&format!("op_defaults {name}={value}"))))
        }
        "interval" | "start-delay" | "interval-origin" => Some(without_effect(name)),
        _ => Some(ignored(name)),
    };
    pairs.iter().filter_map(step).collect()
}

/// Returns the operation as shimai accepts it, or `None` if shimai never runs it. `requires` moves to `meta`.
pub(super) fn operation(
    written: &OperationDefinition,
    meta: &mut Pairs,
    messages: &mut Vec<ImportStep>,
) -> Option<OperationDefinition> {
    let interval = interval(written);
    let name = match written.name.as_str() {
        name if OPERATIONS.contains(&name) => name,
        "status" if !interval.is_zero() => "monitor",
        name if interval.is_zero() => {
            messages.extend((!UNUSED_OPERATIONS.contains(&name)).then(|| ignored(&format!("op {name}"))));
            return None;
        }
        name => {
            messages.push(ImportStep::from(no_equivalent(&format!("op {name} interval={}", interval.show()))));
            return None;
        }
    };
    let mut options = Pairs::new();
    for (option, written) in &written.options {
        let value = normalize(written);
        match option.as_str() {
            "id" | "$id" | "name" | "description" | "record-pending" => {}
            _ if value.is_empty() => {}
            "timeout" if Duration::read(&value).is_some_and(|it| it.is_zero()) => {}
            "requires" | "prereq" => meta.extend((name == "start").then(|| pair("requires", &value))),
            "interval-origin" => messages.push(without_effect(option)),
            "interval" | "timeout" | "on-fail" | "role" | "enabled" | "depth" | "OCF_CHECK_LEVEL" | "start-delay"
            | KILL_LEFTOVERS | TIMEOUT_RETRIES => {
                let words = [name.to_owned(), format!("{option}={value}")];
                match create::operations(&mut ArgumentCursor::new(&words, 0, String::new()), &Timeouts::default()) {
                    Ok(_) => options.push((option.clone(), value)),
                    Err(error) => messages.push(ImportStep::LeftOut(format!("op {name}: {error}"))),
                }
            }
            _ => {
                let option = format!("op {name} {option}");
                messages
                    .push(ImportStep::Unrecognized(format!("{option} is not imported: shimai has no such setting")));
            }
        }
    }
    Some(OperationDefinition { name: name.to_owned(), options })
}

pub(super) fn interval(operation: &OperationDefinition) -> Duration {
    let written = operation.options.iter().rfind(|(name, _)| name == "interval");
    written.and_then(|(_, value)| Duration::read(&normalize(value))).unwrap_or_default()
}
