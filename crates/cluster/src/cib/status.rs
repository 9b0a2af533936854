//! The status of a CIB: nodes, and the history of operations on them.

use std::time::Duration;

use super::configuration::attributes;
use super::values::boolean;
use super::{CibError, Element};
use crate::configuration::{Configuration, ServiceKind};
use crate::status::{FailureCount, Join, Moment, NodeStatus, Record, Status, Told};

/// Attributes of a node's status that say where it comes from.
const NODE_ATTRIBUTES: &[&str] =
    &["id", "uname", "in_ccm", "crmd", "join", "expected", "crm-debug-origin", "remote_node"];

/// Reads `<status>`.
pub(super) fn read(element: &Element, configuration: &Configuration) -> Result<Status, CibError> {
    let mut status = Status::default();
    let alike = anonymous(configuration);
    for state in element.children.iter().filter(|child| child.name != "tickets" || !child.children.is_empty()) {
        if state.name != "node_state" {
            return Err(state.refused());
        }
        let id = state.required("id")?;
        let node = configuration.nodes.iter().find(|node| node.id == id);
        let unknown = || CibError::Unknown { line: state.line, what: "node with the id", name: id.into() };
        let node = node.ok_or_else(unknown)?;
        status.nodes.insert(node.name.clone(), read_node(state, &alike)?);
    }
    Ok(status)
}

/// Primitives whose instances are all the same.
fn anonymous(configuration: &Configuration) -> Vec<&str> {
    let mut names = Vec::new();
    for service in
        configuration.services.iter().filter(|service| service.meta.or(&configuration.defaults).is_unique != Some(true))
    {
        let ServiceKind::Clone(inner) = &service.kind else { continue };
        match &inner.kind {
            ServiceKind::Group(members) => names.extend(members.iter().map(|member| member.id.as_str())),
            _ => names.push(inner.id.as_str()),
        }
    }
    names
}

fn read_node(element: &Element, alike: &[&str]) -> Result<NodeStatus, CibError> {
    element.has_only(NODE_ATTRIBUTES)?;
    let mut node = NodeStatus {
        is_member: element.attribute("in_ccm").and_then(boolean).unwrap_or(false),
        has_manager: element.attribute("crmd") == Some("online"),
        join: match element.attribute("join") {
            Some("member") => Join::Member,
            Some("down") | None => Join::Down,
            Some("pending") => Join::Pending,
            Some(_) => return Err(element.refuses_attribute("join")),
        },
        is_expected: element.attribute("expected") == Some("member"),
        ..NodeStatus::default()
    };
    for child in &element.children {
        match child.name.as_str() {
            "transient_attributes" => {
                for set in &child.children {
                    read_attributes(set, &mut node)?;
                }
            }
            "lrm" => {
                for service in child.descendants("lrm_resource") {
                    let id = service.required("id")?;
                    // Older clusters gave these a number, too.
                    let id =
                        id.rsplit_once(':').map(|(name, _)| name).filter(|name| alike.contains(name)).unwrap_or(id);
                    if node.history.insert(id.into(), read_history(service)?).is_some() {
                        return Err(CibError::Twice { line: service.line, name: id.into() });
                    }
                }
            }
            _ => return Err(child.refused()),
        }
    }
    Ok(node)
}

fn read_attributes(set: &Element, node: &mut NodeStatus) -> Result<(), CibError> {
    let all = attributes(set)?;
    for (name, value) in &all {
        if let Some((service, operation, interval)) = name.strip_prefix("fail-count-").and_then(failed_operation) {
            let last = all.get(&name.replacen("fail-count-", "last-failure-", 1));
            node.failures.push(FailureCount {
                service: service.into(),
                operation: operation.into(),
                interval,
                count: value.parse().unwrap_or_default(),
                last: last.and_then(|text| text.parse().ok()).map(Moment),
            });
        }
    }
    node.attributes.extend(all);
    Ok(())
}

/// Service, operation and interval of `SERVICE#OPERATION_MILLISECONDS`.
fn failed_operation(name: &str) -> Option<(&str, &str, Duration)> {
    let (service, operation) = name.split_once('#')?;
    let (operation, interval) = operation.rsplit_once('_')?;
    Some((service, operation, Duration::from_millis(interval.parse().ok()?)))
}

fn read_history(service: &Element) -> Result<Vec<Record>, CibError> {
    let mut records = Vec::new();
    for element in &service.children {
        if element.name != "lrm_rsc_op" {
            return Err(element.refused());
        }
        // What an instance said when it was told about others is no matter.
        if element.attribute("operation") == Some("notify") {
            continue;
        }
        records.push(read_record(element)?);
    }
    records.sort_by_key(|record| record.call);
    Ok(records)
}

/// What an operation was told; nobody knows where a digest is missing.
fn read_told(element: &Element) -> Option<Told> {
    let digest = element.attribute("op-digest")?.to_owned();
    let names = element.attribute("op-force-restart").unwrap_or_default();
    let fixed = element.attribute("op-restart-digest").map(|digest| {
        let names = names.split_ascii_whitespace().map(ToOwned::to_owned).collect();
        (names, digest.to_owned())
    });
    Some(Told { digest, fixed })
}

fn read_record(element: &Element) -> Result<Record, CibError> {
    let refused = |name: &str| element.refuses_attribute(name);
    let number = |name: &str| -> Result<i64, CibError> { element.required(name)?.parse().map_err(|_| refused(name)) };
    let operation = element.required("operation")?;
    if !matches!(operation, "monitor" | "start" | "stop" | "promote" | "demote" | "migrate_to" | "migrate_from") {
        return Err(refused("operation"));
    }
    let is_answered = match number("op-status")? {
        0 | 4 => true,
        // Timed out.
        2 => false,
        _ => return Err(refused("op-status")),
    };
    let peer = match operation {
        "migrate_to" => element.attribute("migrate_target"),
        "migrate_from" => element.attribute("migrate_source"),
        _ => None,
    };
    // ACTION:TRANSITION:EXPECTED:WHOSE
    let expected = element.required("transition-key")?.split(':').nth(2).and_then(|code| code.parse().ok());
    let at = element.attribute("last-rc-change").and_then(|text| text.parse().ok()).map(Moment);
    Ok(Record {
        call: number("call-id")?,
        operation: operation.into(),
        interval: Duration::from_millis(u64::try_from(number("interval")?).map_err(|_| refused("interval"))?),
        is_answered,
        code: u8::try_from(number("rc-code")?).map_err(|_| refused("rc-code"))?,
        expected: expected.ok_or_else(|| refused("transition-key"))?,
        at,
        told: read_told(element),
        peer: peer.map(ToOwned::to_owned),
    })
}
