//! The cluster timeline: one ordered list of the events on all nodes, for operators.
//!
//! It is derived from the cluster log, so every member has the same timeline, and no event is lost with the node that
//! saw it. Each entry is compared with the state before it, so a repeated report adds no event.
//!
//! ```text
//! Lost alpha ─▶ "Node alpha is lost", and what ran only there: "Start to fail-over" ─▶ (all of it runs again) ─▶ "Fail-over succeeded"
//! ```
//!
//! `kind` has the text of events, and `alert` runs alert agents for them.

mod cause;
mod incidents;
mod kind;
mod phrases;
mod stall;
mod storage;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::differences::VerifyDifferences;
use super::history::Report;
use super::{differences, history};
use crate::agents::result;
use crate::state::Revision;
use crate::status::{OperationRecord, Status, Timestamp, code};
pub use kind::EventKind;
pub use phrases::{Language, Translator, format_event, format_events, format_with_causes};
pub(crate) use stall::{STALL_ATTRIBUTE, Stall};

/// The number of events that are kept: weeks for a stable cluster, and days for a failing one. The list is copied with
/// the state for each reader.
const EVENTS_MAX: usize = 300;

/// Characters that are kept of a command. A longer one ends with `…`; `config history` has all of it.
const COMMAND_LENGTH_MAX: usize = 2000;

/// One event in the cluster timeline. [`stored`](super::stored) serializes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimelineEvent {
    /// The event's sequence number.
    pub number: u64,
    /// The number of the event that caused this one, if the timeline shows it.
    pub cause: Option<u64>,
    /// When the event occurred, by the wall clock of the reporting member.
    pub at: Timestamp,
    /// The kind of event.
    pub kind: EventKind,
    /// The affected node or, for a configuration change, its author.
    pub node: String,
    /// The affected services, or the [subject](Self::subject) of a storage event; empty for an event about a node.
    pub services: Vec<String>,
    /// The actor, source node or reason, depending on the kind's phrase.
    pub detail: String,
}

impl TimelineEvent {
    /// What a storage event is about, usually a resource or `RESOURCE/VOLUME`.
    #[must_use]
    pub fn subject(&self) -> &str {
        self.services.first().map_or("", String::as_str)
    }

    /// Whether this is an event of the storage kind `kind` about `subject`.
    pub(crate) fn is_about(&self, kind: EventKind, subject: &str) -> bool {
        self.kind == kind && self.subject() == subject
    }

    /// The event as `timeline --json` prints it.
    #[must_use]
    pub fn json(&self) -> String {
        serde_json::to_string(&self.json_keys()).expect("its keys are strings")
    }

    /// The keys of the event's JSON. A storage event has the key `storage` in addition.
    #[must_use]
    pub fn json_keys(&self) -> impl Serialize {
        #[derive(Serialize)]
        struct JsonEvent<'a> {
            #[serde(flatten)]
            event: &'a TimelineEvent,
            #[serde(skip_serializing_if = "Option::is_none")]
            storage: Option<EventKind>,
        }
        JsonEvent { event: self, storage: self.kind.is_storage().then_some(self.kind) }
    }
}

/// A progress report about the fencing of a node, for the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingProgress {
    /// The node that is being fenced.
    pub node: String,
    /// The member that performs the fencing.
    pub by: String,
    /// When the stage was reached.
    pub at: Timestamp,
    /// The stage that was reached.
    pub stage: FencingStage,
}

/// The progress of the fencing of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FencingStage {
    /// Fencing has started.
    Begun,
    /// The node is fenced, as confirmed by the named devices or operator.
    Succeeded(String),
    /// Fencing has failed, for this reason.
    Failed(String),
}

/// The most recent cluster events, in log order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    last: u64,
    #[serde(rename = "happenings")]
    events: Vec<Arc<TimelineEvent>>,
    /// The unfinished failovers, by lost node.
    failovers: BTreeMap<String, Failover>,
}

/// An unfinished failover of the services that ran only on a lost node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Failover {
    services: Vec<String>,
    /// The services that are not recovered yet, each with its former role.
    awaited: BTreeMap<String, ActiveRole>,
}

/// The role of a running service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum ActiveRole {
    Started,
    Promoted,
}

impl Timeline {
    /// The number of the latest event; 0 if there is none.
    #[must_use]
    pub const fn last(&self) -> u64 {
        self.last
    }

    /// The kept events after the one with this number, oldest first.
    pub fn after(&self, number: u64) -> impl DoubleEndedIterator<Item = &TimelineEvent> {
        self.events.iter().map(Arc::as_ref).filter(move |event| event.number > number)
    }

    /// Adds the events for a report. `status` is the status before the report is applied.
    pub(crate) fn on_report(&mut self, status: &Status, report: &Report) {
        match report {
            Report::Joined { node, daemon, at } => {
                let known = status.nodes.get(node);
                if known.is_none_or(|known| !known.is_member || known.daemon != *daemon) {
                    self.add(*at, EventKind::NodeJoined, node, [], "");
                }
            }
            Report::Lost { node, at } => self.on_node_lost(status, node, *at),
            Report::Left { node, at } if is_member(status, node) => self.add(*at, EventKind::NodeLeft, node, [], ""),
            // A node may be fenced before it is declared lost.
            Report::Fenced { node, at, .. } => self.on_node_lost(status, node, Some(*at)),
            Report::Attribute { node, name, value: Some(value) } => {
                self.on_differences(status, node, name, value);
                self.on_storage(status, node, name, value);
                self.on_stall(node, name, value);
            }
            Report::Operation { node, service, record, reason, .. } if record.operation != "notify" => {
                self.on_result(status, node, service, record, reason);
            }
            _ => {}
        }
    }

    /// Adds what a verify has found, if the attribute is about that. Both nodes report the same finding.
    fn on_differences(&mut self, status: &Status, node: &str, attribute: &str, value: &str) {
        let Some((resource, reported)) = differences::resource_of(attribute).zip(VerifyDifferences::parse(value))
        else {
            return;
        };
        let kib = reported.kib();
        if differences::reported_differences(status, resource).all(|known| known.kib() != kib) {
            let detail = format!("{kib} KiB differ between the copies");
            self.add(Some(reported.at()), EventKind::VerifyFailed, node, [&resource.to_owned()], &detail);
        }
    }

    /// Adds the event for a fencing progress report, unless it is a duplicate.
    pub(crate) fn on_fencing(&mut self, fencing: &FencingProgress) {
        let FencingProgress { node, by, at, stage } = fencing;
        let (kind, detail) = match stage {
            FencingStage::Begun => (EventKind::FencingBegun, by.clone()),
            FencingStage::Succeeded(proof) => (EventKind::FencingSucceeded, proof.clone()),
            FencingStage::Failed(why) => (EventKind::FencingFailed, why.clone()),
        };
        let is_fencing = |kind: EventKind| {
            matches!(kind, EventKind::FencingBegun | EventKind::FencingSucceeded | EventKind::FencingFailed)
        };
        let last = self.after(0).rfind(|earlier| earlier.node == *node && is_fencing(earlier.kind));
        // New plans are computed while a node is being fenced, and each requests the fencing again.
        if last.is_none_or(|last| last.kind != kind || (kind != EventKind::FencingBegun && last.at != *at)) {
            self.add(Some(*at), kind, node, [], &detail);
        }
    }

    /// Adds the event for a configuration change.
    pub(crate) fn on_revision(&mut self, revision: &Revision) {
        let mut description: String = revision.sentence.chars().take(COMMAND_LENGTH_MAX).collect();
        description.extend((description.len() < revision.sentence.len()).then_some('…'));
        self.add(Some(revision.at), EventKind::Configured, &revision.by, [], &description);
    }

    fn add<'a>(
        &mut self,
        at: Option<Timestamp>,
        kind: EventKind,
        node: &str,
        services: impl IntoIterator<Item = &'a String>,
        detail: &str,
    ) {
        self.last += 1;
        // An entry from an older version may have no time. Use that of the previous event.
        let at = at.or_else(|| Some(self.events.last()?.at)).unwrap_or_default();
        let node = node.to_owned();
        let services = services.into_iter().cloned().collect();
        let detail = detail.to_owned();
        let event = TimelineEvent { number: self.last, cause: None, at, kind, node, services, detail };
        self.events.push(Arc::new(TimelineEvent { cause: self.cause(&event), ..event }));
        let surplus = self.events.len().saturating_sub(EVENTS_MAX);
        self.events.drain(..surplus);
    }

    fn on_node_lost(&mut self, status: &Status, node: &str, at: Option<Timestamp>) {
        if !is_member(status, node) {
            return;
        }
        self.add(at, EventKind::NodeLost, node, [], "");
        let history = status.nodes.get(node).into_iter().flat_map(|known| &known.history);
        let role = history.filter_map(|(service, records)| Some((service, active_role(records)?)));
        let awaited: BTreeMap<String, ActiveRole> = role
            .filter(|(service, role)| !runs_elsewhere(status, node, service, *role))
            .map(|(service, role)| (service.clone(), role))
            .collect();
        if !awaited.is_empty() {
            let services: Vec<String> = awaited.keys().cloned().collect();
            self.add(at, EventKind::FailoverBegun, node, &services, "");
            self.failovers.insert(node.to_owned(), Failover { services, awaited });
        }
    }

    fn on_result(&mut self, status: &Status, node: &str, service: &String, record: &OperationRecord, reason: &str) {
        if history::is_failure(record) {
            let found = match record.is_answered {
                _ if !reason.is_empty() => reason,
                true => result::describe_code(record.code),
                false => "no answer",
            };
            let detail = format!("{}: {found}", record.operation);
            return self.add(record.at, EventKind::Failed, node, [service], &detail);
        }
        let records = status.nodes.get(node).and_then(|known| known.history.get(service));
        let before = records.and_then(|records| active_role(records));
        let after = next_role(before, record);
        let (kind, detail) = match record.operation.as_str() {
            "migrate_from" => (Some(EventKind::Moved), record.peer.as_deref().unwrap_or_default()),
            "start" if before.is_none() => (Some(EventKind::Started), ""),
            "stop" if before.is_some() => (Some(EventKind::Stopped), ""),
            "promote" if before != after => (Some(EventKind::Promoted), ""),
            "demote" if before != after => (Some(EventKind::Demoted), ""),
            _ => (None, ""),
        };
        if let Some(kind) = kind {
            self.add(record.at, kind, node, [service], detail);
        }
        if let Some(after) = after {
            self.settle(service, after, record.at);
        }
    }

    /// Notes that a service is running, and ends each failover that was waiting only for it.
    fn settle(&mut self, service: &str, role: ActiveRole, at: Option<Timestamp>) {
        for failover in self.failovers.values_mut() {
            failover.awaited.retain(|awaited, wanted| awaited != service || *wanted > role);
        }
        let (ended, left) =
            std::mem::take(&mut self.failovers).into_iter().partition(|(_, failover)| failover.awaited.is_empty());
        self.failovers = left;
        for (node, Failover { services, .. }) in ended {
            self.add(at, EventKind::FailoverSucceeded, &node, &services, "");
        }
    }
}

fn is_member(status: &Status, node: &str) -> bool {
    status.nodes.get(node).is_some_and(|known| known.is_member)
}

/// Whether another online node runs the service in at least the role `wanted`.
fn runs_elsewhere(status: &Status, lost: &str, service: &str, wanted: ActiveRole) -> bool {
    let others = status.nodes.iter().filter(|(name, known)| *name != lost && known.is_member);
    let mut found = others.filter_map(|(_, known)| active_role(known.history.get(service)?));
    found.any(|role| role >= wanted)
}

/// The role of a service according to its operation history; `None` if it is stopped.
fn active_role(records: &[OperationRecord]) -> Option<ActiveRole> {
    records.iter().fold(None, next_role)
}

/// The role after one more result. A failure leaves the actual state unknown, so the role stays as it was.
fn next_role(before: Option<ActiveRole>, record: &OperationRecord) -> Option<ActiveRole> {
    if history::is_failure(record) {
        // A failed stop replaces the start in the history.
        return before.or((record.operation == "stop").then_some(ActiveRole::Started));
    }
    match (record.operation.as_str(), record.code) {
        ("start" | "migrate_from", _) | ("monitor", code::OK | code::DEGRADED) => before.max(Some(ActiveRole::Started)),
        ("demote", _) => Some(ActiveRole::Started),
        ("promote", _) | ("monitor", code::PROMOTED | code::DEGRADED_PROMOTED) => Some(ActiveRole::Promoted),
        ("stop" | "migrate_to", _) | ("monitor", code::NOT_RUNNING) => None,
        _ => before,
    }
}

#[cfg(test)]
mod tests;
