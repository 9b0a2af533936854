//! Pacemaker-compatible alerts: which alert agents to run for an event, and with which environment.
//!
//! An alert agent is a program named in the configuration. It runs once for each recipient and gets the event in its
//! environment, so Pacemaker's scripts (`alert_file.sh`, `alert_snmp.sh`) run unchanged.
//!
//! ```text
//! event                  sent by
//! membership, fencing    every node
//! operation results      the node that ran the operation
//! attributes             the leader, once
//! storage events         every member, including arbiters
//! ```
//!
//! `manager::alerts` runs the programs, and `state::timeline` records the events.

pub mod timestamp;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::agents::result;
use crate::configuration::{Alert, AlertKind};
use crate::state::timeline::{EventKind, TimelineEvent, format_event};
use crate::state::{ClusterState, Incarnation};
use crate::status::{OperationRecord, code};
use timestamp::LocalTime;

/// The value of `CRM_alert_version`, which scripts check for. Alerts follow Pacemaker 2.1.5.
const VERSION: &str = "2.1.5";

/// Pacemaker's task name for a fencing alert.
const FENCE_TASK: &str = "st_notify_fence";

/// Pacemaker's execution status of an operation that returned an exit code. The next constant is for a timeout.
const STATUS_DONE: u8 = 0;
const STATUS_TIMED_OUT: u8 = 2;

/// One event to report to the alert agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertEvent {
    kind: AlertKind,
    /// The event's variables, without the `CRM_alert_` prefix.
    variables: Vec<(&'static str, String)>,
}

/// One run of an alert agent, for one recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertCall {
    /// The alert's name.
    pub alert: String,
    /// The recipient; empty if the alert has none.
    pub recipient: String,
    /// The path of the alert agent.
    pub path: String,
    /// The environment variables, except `PATH`.
    pub environment: BTreeMap<String, String>,
    /// The timeout for the run.
    pub timeout: Duration,
}

impl AlertEvent {
    /// The alert for a timeline event about membership, fencing or storage. Service events give `None`, because the
    /// node that ran the operation reports those.
    #[must_use]
    pub fn of_timeline_event(state: &ClusterState, event: &TimelineEvent) -> Option<Self> {
        let TimelineEvent { kind, node, detail, .. } = event;
        if kind.is_storage() {
            return Some(Self::of_storage(event));
        }
        let fencing = |result: &str, code: u8| {
            vec![
                ("node", node.clone()),
                ("task", FENCE_TASK.into()),
                ("desc", format!("Operation fencing of {node}: {result} ({detail})")),
                ("rc", code.to_string()),
            ]
        };
        let (kind, variables) = match kind {
            EventKind::NodeJoined | EventKind::NodeLost | EventKind::NodeLeft => {
                let is_member = *kind == EventKind::NodeJoined;
                let number = state.members.get(node).map_or(0, |member| member.number);
                let desc = if is_member { "member" } else { "lost" };
                let variables = vec![("node", node.clone()), ("nodeid", number.to_string()), ("desc", desc.into())];
                (AlertKind::Nodes, variables)
            }
            EventKind::FencingSucceeded => (AlertKind::Fencing, fencing("OK", code::OK)),
            EventKind::FencingFailed => (AlertKind::Fencing, fencing("Error", code::FAILED)),
            _ => return None,
        };
        Some(Self { kind, variables })
    }

    /// A storage event has the variables of an operation's result, so that Pacemaker's alert agents report it.
    fn of_storage(event: &TimelineEvent) -> Self {
        let subject = event.subject();
        // A detached disk reduces redundancy too.
        let is_failure = event.kind.is_failure() || event.kind == EventKind::DiskDetached;
        let code = if is_failure { code::FAILED } else { code::OK };
        let variables = vec![
            ("node", event.node.clone()),
            ("rsc", subject.split('/').next().unwrap_or(subject).to_owned()),
            ("task", event.kind.name().to_owned()),
            ("interval", "0".to_owned()),
            ("rc", code.to_string()),
            ("target_rc", code::OK.to_string()),
            ("status", STATUS_DONE.to_string()),
            ("desc", format_event(event)),
            ("exec_time", "0".to_owned()),
        ];
        Self { kind: AlertKind::Resources, variables }
    }

    /// The alert for an operation's result. `None` for a probe that found the expected state.
    #[must_use]
    pub fn of_result(node: &str, service: &str, record: &OperationRecord, took: Duration) -> Option<Self> {
        let OperationRecord { operation, interval, is_answered, code, expected, .. } = record;
        if operation == "monitor" && interval.is_zero() && *is_answered && code == expected {
            return None;
        }
        let (status, desc) = match is_answered {
            true => (STATUS_DONE, result::describe_code(*code)),
            false => (STATUS_TIMED_OUT, "Timed Out"),
        };
        let variables = vec![
            ("node", node.to_owned()),
            ("rsc", service.to_owned()),
            ("task", operation.clone()),
            ("interval", interval.as_millis().to_string()),
            ("rc", code.to_string()),
            ("target_rc", expected.to_string()),
            ("status", status.to_string()),
            ("desc", desc.to_owned()),
            ("exec_time", took.as_millis().to_string()),
        ];
        Some(Self { kind: AlertKind::Resources, variables })
    }

    /// The alert for a node attribute that was changed or, if `value` is `None`, removed.
    #[must_use]
    pub fn of_attribute(state: &ClusterState, node: &str, name: &str, value: Option<&str>) -> Self {
        let number = state.members.get(node).map_or(0, |member| member.number);
        let variables = vec![
            ("node", node.to_owned()),
            ("nodeid", number.to_string()),
            ("attribute_name", name.to_owned()),
            ("attribute_value", value.unwrap_or_default().to_owned()),
        ];
        Self { kind: AlertKind::Attributes, variables }
    }

    /// The run of an alert agent for `alert test`. It is the successful operation `test` of a resource with the alert's name.
    #[must_use]
    pub fn test_call(alert: &Alert, recipient: &str, node: &str, time: LocalTime) -> AlertCall {
        let variables = vec![
            ("node", node.to_owned()),
            ("rsc", alert.id.clone()),
            ("task", "test".to_owned()),
            ("interval", "0".to_owned()),
            ("rc", code::OK.to_string()),
            ("target_rc", code::OK.to_string()),
            ("status", STATUS_DONE.to_string()),
            ("desc", result::describe_code(code::OK).to_owned()),
            ("exec_time", "0".to_owned()),
        ];
        Self { kind: AlertKind::Resources, variables }.call(alert, recipient, 0, time)
    }

    /// The agent runs for this event: one per matching, enabled alert and recipient. `sequence` increases with each
    /// event that this node reports.
    #[must_use]
    pub fn calls(&self, alerts: &[Alert], sequence: u64, time: LocalTime) -> Vec<AlertCall> {
        let wanted = alerts.iter().filter(|alert| alert.is_enabled && alert.kinds.contains(&self.kind));
        let calls = wanted.filter(|alert| alert.channel.is_program()).flat_map(|alert| {
            let named = alert.recipients.iter().map(|recipient| recipient.value.as_str());
            let no_recipient = alert.recipients.is_empty().then_some("");
            named.chain(no_recipient).map(move |recipient| self.call(alert, recipient, sequence, time))
        });
        calls.collect()
    }

    fn call(&self, alert: &Alert, recipient: &str, sequence: u64, time: LocalTime) -> AlertCall {
        let kind = match self.kind {
            AlertKind::Nodes => "node",
            AlertKind::Fencing => "fencing",
            AlertKind::Resources => "resource",
            AlertKind::Attributes => "attribute",
        };
        let common = [
            ("kind", kind.to_owned()),
            ("version", VERSION.to_owned()),
            ("recipient", recipient.to_owned()),
            ("node_sequence", sequence.to_string()),
            ("timestamp", time.format(&alert.timestamp_format)),
            ("timestamp_epoch", time.seconds.to_string()),
            ("timestamp_usec", time.microseconds.to_string()),
        ];
        let variables = common.into_iter().chain(self.variables.iter().cloned());
        let mut environment = alert.variables.clone();
        environment.extend(variables.map(|(name, value)| (format!("CRM_alert_{name}"), value)));
        AlertCall {
            alert: alert.id.clone(),
            recipient: recipient.to_owned(),
            path: alert.channel.path().to_owned(),
            environment,
            timeout: alert.timeout,
        }
    }
}

/// The timeline events after number `last_seen` that happened while this incarnation of `node` was a member. A node that
/// rejoins also receives the events from its absence, but must not send alerts for them.
pub fn new_events<'a>(
    state: &'a ClusterState,
    node: &str,
    incarnation: Incarnation,
    last_seen: u64,
) -> impl Iterator<Item = &'a TimelineEvent> {
    let known = state.status.nodes.get(node);
    let is_active = known.is_some_and(|known| known.is_member && known.daemon == Some(incarnation));
    let joined = state.timeline.after(0).rfind(|earlier| earlier.kind == EventKind::NodeJoined && earlier.node == node);
    let first = joined.map_or(0, |joined| joined.number);
    state.timeline.after(last_seen).filter(move |event| is_active && event.number >= first)
}

#[cfg(test)]
mod tests;
