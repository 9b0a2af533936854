//! The status of a CIB: node states, transient attributes, fail counts and operation histories.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::configuration::attributes;
use super::warning::Warning;
use super::{CibError, Element, history};
use crate::configuration::score::{Score, leading_integer};
use crate::configuration::tree::all;
use crate::configuration::values::boolean;
use crate::configuration::{Configuration, Node, ServiceKind};
use crate::scheduler::{IS_DC, STATUS_POSITION};
use crate::status::{FailureCount, JoinState, NodeStatus, OperationRecord, Status, Timestamp};

/// The first `crm_feature_set` (Pacemaker 1.1.17) that counts failures per operation.
const PER_OPERATION_FAIL_COUNTS: [u64; 3] = [3, 0, 13];

struct StatusParser<'a> {
    /// Primitives in anonymous clones. Old versions recorded them with an instance number.
    anonymous: BTreeSet<&'a str>,
    /// Groups and clones. A history under such a name is from a former primitive.
    collective: BTreeSet<&'a str>,
    is_fencing_enabled: bool,
    /// Whether fail counts are per operation; `None` if the document does not say.
    counts_per_operation: Option<bool>,
    warnings: &'a mut Vec<Warning>,
}

/// Reads `element`, the `<status>` of the document `root`.
pub(super) fn read(
    root: &Element,
    element: &Element,
    configuration: &Configuration,
    warnings: &mut Vec<Warning>,
) -> Result<Status, CibError> {
    let version = |text: &str| text.split('.').map(|part| part.parse().unwrap_or(0)).collect::<Vec<u64>>();
    let collective =
        all(&configuration.services).into_iter().filter(|it| !matches!(it.kind, ServiceKind::Primitive(_)));
    let mut parser = StatusParser {
        anonymous: anonymous(configuration),
        collective: collective.map(|service| service.id.as_str()).collect(),
        is_fencing_enabled: configuration.options.fences,
        counts_per_operation: root
            .attribute("crm_feature_set")
            .map(|it| version(it)[..] >= PER_OPERATION_FAIL_COUNTS[..]),
        warnings,
    };
    let properties = root.descendants("cluster_property_set").into_iter().flat_map(|set| &set.children);
    let cluster =
        properties.filter(|it| it.attribute("name") == Some("cluster-name")).find_map(|it| it.attribute("value"));
    let mut status = Status::default();
    for (position, state) in element.named("node_state").enumerate() {
        let id = state.attribute("id");
        let name = state.attribute("uname");
        let by_id = configuration.nodes.iter().find(|node| Some(node.id.as_str()) == id);
        let by_name = || configuration.nodes.iter().find(|node| id.is_some() && Some(node.name.as_str()) == name);
        let Some(node) = by_id.or_else(by_name) else {
            let element = state.name.clone();
            let node = name.or(id).unwrap_or_default().into();
            parser.warnings.push(Warning::UnknownNode { line: state.line, element, node });
            continue;
        };
        let mut known = parser.node(state, node)?;
        known.attributes.insert(STATUS_POSITION.into(), position.to_string());
        known.attributes.insert(IS_DC.into(), (root.attribute("dc-uuid") == Some(&node.id)).to_string());
        known.attributes.extend(cluster.map(|name| ("#cluster-name".into(), name.into())));
        status.nodes.insert(node.name.clone(), known);
    }
    status.has_quorum = match root.attribute("have-quorum") {
        Some(text) => boolean(text).ok_or_else(|| root.unsupported_attribute("have-quorum"))?,
        None => true,
    };
    status.had_quorum = status.has_quorum || root.attribute("no-quorum-panic").and_then(boolean).unwrap_or(false);
    Ok(status)
}

fn anonymous(configuration: &Configuration) -> BTreeSet<&str> {
    let clones = configuration.services.iter().filter(|service| {
        matches!(service.kind, ServiceKind::Clone(_))
            && service.meta.or(&configuration.defaults).is_unique != Some(true)
    });
    clones.flat_map(|clone| all(std::slice::from_ref(clone))).map(|service| service.id.as_str()).collect()
}

/// Whether a value is true, `online`, or the time since which that is so.
fn is_set(value: &str) -> bool {
    value == "online" || boolean(value).unwrap_or_else(|| leading_integer(value).is_some_and(|time| time > 0))
}

impl StatusParser<'_> {
    fn node(&mut self, state: &Element, configured: &Node) -> Result<NodeStatus, CibError> {
        let mut node = NodeStatus::default();
        let mut active = Vec::new();
        for resource in state.descendants("lrm_resource") {
            let id = resource.required("id")?;
            let records = history::read(resource)?;
            active.extend(history::is_active(&records).then_some(id));
            self.add_history(&mut node.history, id, records);
        }
        for set in state.named("transient_attributes").flat_map(|all| &all.children) {
            self.add_attributes(&mut node, set)?;
        }
        // Of several numbered promotion scores, that of the active instance counts.
        for id in active {
            let score = node.attributes.get(&format!("master-{id}")).cloned();
            node.attributes.extend(score.map(|score| (format!("master-{}", self.base_name(id)), score)));
        }
        self.read_membership(state, configured, &mut node);
        Ok(node)
    }

    fn read_membership(&self, state: &Element, configured: &Node, node: &mut NodeStatus) {
        let has =
            |name: &str| node.attributes.get(name).or(configured.attributes.get(name)).is_some_and(|it| is_set(it));
        let is_shutting_down = has("shutdown");
        let is_terminated = has("terminate");
        node.is_member = state.attribute("in_ccm").is_some_and(is_set);
        node.has_manager = state.attribute("crmd").is_some_and(is_set);
        node.is_expected = state.attribute("expected") == Some("member");
        node.join = match state.attribute("join") {
            Some("member") => JoinState::Member,
            Some("pending") => JoinState::Pending,
            _ => JoinState::Down,
        };
        if !self.is_fencing_enabled {
            return;
        }
        if is_shutting_down {
            (node.is_member, node.join) = (node.has_manager, JoinState::Member);
        } else if state.attribute("in_ccm").is_none() || state.attribute("join") == Some("banned") {
            // Pacemaker fences a node that it has never seen or has rejected, like one that it has lost.
            (node.has_manager, node.is_expected) = (false, true);
        } else if is_terminated {
            node.attributes.insert("terminate".into(), "true".into());
            node.is_expected = node.is_member || node.has_manager || node.join != JoinState::Down;
        } else if node.is_member && (!node.is_expected || node.join == JoinState::Down) {
            node.join = JoinState::Pending;
        }
    }

    /// The name without the instance number, for an instance of an anonymous clone.
    fn base_name<'n>(&self, name: &'n str) -> &'n str {
        name.rsplit_once(':').map(|(base, _)| base).filter(|base| self.anonymous.contains(base)).unwrap_or(name)
    }

    /// Histories of several instances of an anonymous clone are joined, with the active one last. A second active
    /// instance keeps its number, so that the scheduler stops it as an orphan.
    fn add_history(
        &self,
        histories: &mut BTreeMap<String, Vec<OperationRecord>>,
        id: &str,
        mut records: Vec<OperationRecord>,
    ) {
        let name = self.base_name(id);
        if records.is_empty() || self.collective.contains(name) {
            return;
        }
        let known = histories.entry(name.to_owned()).or_default();
        if !history::is_active(known) {
            known.append(&mut records);
        } else if !history::is_active(&records) {
            known.splice(0..0, records);
        } else {
            histories.insert(if id == name { format!("{id}:{}", histories.len()) } else { id.to_owned() }, records);
        }
    }

    fn add_attributes(&mut self, node: &mut NodeStatus, set: &Element) -> Result<(), CibError> {
        let all = attributes(set)?;
        for (name, value) in &all {
            let Some(subject) = name.strip_prefix("fail-count-") else { continue };
            let per_operation = failed_operation(subject);
            if self.counts_per_operation.is_some_and(|expected| expected != per_operation.is_some()) {
                self.warnings.push(Warning::FailCountForm { line: set.line, name: name.clone() });
                continue;
            }
            let service = self.base_name(per_operation.map_or(subject, |(service, ..)| service));
            // A count for the whole resource is attributed to its last failure, whose `on-fail` decides about expiry.
            let last_failure =
                node.history.get(service).and_then(|it| it.iter().rfind(|it| crate::state::history::is_failure(it)));
            let (operation, interval) = per_operation
                .map(|(_, operation, interval)| (operation, interval))
                .or(last_failure.map(|record| (record.operation.as_str(), record.interval)))
                .unwrap_or_default();
            node.failures.push(FailureCount {
                service: service.into(),
                operation: operation.into(),
                interval,
                count: Score::parse_lenient(value),
                last: all.get(&format!("last-failure-{subject}")).and_then(|text| text.parse().ok()).map(Timestamp),
            });
        }
        node.attributes.extend(all);
        Ok(())
    }
}

/// Splits `SERVICE#OPERATION_MILLISECONDS` into service, operation and interval.
fn failed_operation(name: &str) -> Option<(&str, &str, Duration)> {
    let (service, operation) = name.split_once('#')?;
    let (operation, interval) = operation.rsplit_once('_')?;
    Some((service, operation, Duration::from_millis(interval.parse().ok()?)))
}
