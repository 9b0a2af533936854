//! Applies reports, such as operation results and membership changes, to the cluster status.
//!
//! For each service on a node, the history keeps the last one-off operation, the last failure, and the last change of
//! each recurring operation. Pacemaker keeps the same, and the scheduler's rules depend on it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Incarnation, LeaderId, restart_window};
use crate::agents::result::is_expected;
use crate::configuration::score::Score;
use crate::configuration::{Configuration, tree};
use crate::fencing::unfencing::{self, JUST_JOINED, NOT_UNFENCED};
use crate::status::{FailureCount, JoinState, NodeStatus, OperationRecord, Status, Timestamp};

/// The unique id of a request to a node. Ids of later leaders and transitions compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OperationId {
    /// The leader that sent the request.
    pub leader: LeaderId,
    /// The number of that leader's transition. It is unrelated to the rounds that confirm leadership.
    #[serde(rename = "round")]
    pub transition: u64,
    /// The index of the step in that transition.
    pub step: usize,
}

/// The node attribute that marks a daemon as shutting down, with the time of the request. The name is Pacemaker's.
pub const SHUTDOWN_ATTRIBUTE: &str = "shutdown";

/// A cluster log entry that changes the status: a membership change, an operation result, an attribute or a cleanup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// A node has joined. Its previous status may be outdated, and is cleared.
    Joined {
        /// The node that joined.
        node: String,
        /// The incarnation of the node's daemon.
        daemon: Option<Incarnation>,
        /// When the node joined.
        #[serde(default)]
        at: Option<Timestamp>,
    },
    /// A node is lost: its heartbeat timed out or its daemon restarted.
    Lost {
        /// The node that was lost.
        node: String,
        /// When the node was declared lost.
        #[serde(default)]
        at: Option<Timestamp>,
    },
    /// A node has stopped its services and left cleanly.
    Left {
        /// The node that left.
        node: String,
        /// When the node left.
        #[serde(default)]
        at: Option<Timestamp>,
    },
    /// A fence device or an operator has confirmed that a node is fenced.
    Fenced {
        /// The fenced node.
        node: String,
        /// The targeted incarnation of the node's daemon, if one was known.
        #[serde(default)]
        daemon: Option<Incarnation>,
        /// When the fencing was confirmed.
        at: Timestamp,
    },
    /// An agent operation has finished.
    Operation {
        /// The node that ran the operation.
        node: String,
        /// The service's name.
        service: String,
        /// The incarnation of the daemon that ran it. Together with the call number, it identifies a duplicate report.
        incarnation: Incarnation,
        /// The node's join count when the operation was planned.
        #[serde(default)]
        joins: Option<u64>,
        /// The leader's request; `None` for a changed result of a recurring operation.
        ticket: Option<OperationId>,
        /// The operation and its result.
        record: OperationRecord,
        /// The agent's exit reason; empty if it gave none.
        reason: String,
        /// The operation's duration.
        #[serde(default)]
        took: Duration,
    },
    /// A recurring operation was cancelled.
    Cancelled {
        /// The node that ran the operation.
        node: String,
        /// The service's name.
        service: String,
        /// The operation's name.
        operation: String,
        /// The operation's interval.
        interval: Duration,
    },
    /// A service's failures are cleared because they expired or its configuration changed. The rest of its history
    /// stays.
    Forgiven {
        /// The node on which the failures are cleared.
        node: String,
        /// The service's name.
        service: String,
    },
    /// Sets or removes a transient node attribute, which lasts until the node leaves.
    Attribute {
        /// The node that has the attribute.
        node: String,
        /// The attribute's name.
        name: String,
        /// The new value; `None` removes the attribute.
        value: Option<String>,
    },
    /// Clears failures and operation history, so that the services are probed again.
    Cleanup {
        /// The service to clean up; `None` means all.
        service: Option<String>,
        /// The node to clean up; `None` means all.
        node: Option<String>,
    },
}

/// Applies a report to the status.
pub(crate) fn apply(status: &mut Status, configuration: Option<&Configuration>, report: &Report) {
    match report {
        Report::Joined { node, daemon, .. } => {
            let is_out = configuration.is_some_and(|it| !unfencing::devices(it, node).is_empty());
            let fresh = NodeStatus {
                attributes: is_out.then(|| (NOT_UNFENCED.into(), JUST_JOINED.into())).into_iter().collect(),
                // Keep the call numbers, because a duplicate of an earlier result may still arrive.
                calls: status.nodes.get(node).map(|node| node.calls.clone()).unwrap_or_default(),
                joins: status.nodes.get(node).map_or(0, |node| node.joins) + 1,
                daemon: *daemon,
                is_member: true,
                has_manager: true,
                join: JoinState::Member,
                is_expected: true,
                ..NodeStatus::default()
            };
            status.nodes.insert(node.clone(), fresh);
        }
        Report::Lost { node, .. } => {
            if let Some(node) = status.nodes.get_mut(node) {
                (node.is_member, node.has_manager, node.join) = (false, false, JoinState::Down);
            }
        }
        Report::Left { node, .. } => {
            let known = status.nodes.get(node).filter(|known| known.attributes.contains_key(SHUTDOWN_ATTRIBUTE));
            let ended = known.and_then(|known| known.daemon);
            reset_node(status, node).ended = ended;
        }
        Report::Fenced { node, .. } => _ = reset_node(status, node),
        Report::Operation { node, service, incarnation, record, reason, .. } => {
            let is_start_fatal = configuration.is_none_or(|it| it.options.is_start_failure_fatal);
            let node = status.nodes.entry(node.clone()).or_default();
            node.calls.insert(service.clone(), (*incarnation, record.call));
            // The result of a notification does not affect the service's state.
            if record.operation == "notify" {
                return;
            }
            if is_failure(record) {
                node.reasons.insert(service.clone(), reason.clone());
            }
            count_failure(node, service, record, is_start_fatal);
            if let Some(configuration) = configuration {
                restart_window::update_fail_count(configuration, node, service, record);
            }
            add_to_history(node.history.entry(service.clone()).or_default(), record);
        }
        Report::Cancelled { node, service, operation, interval } => {
            if let Some(history) = status.nodes.get_mut(node).and_then(|node| node.history.get_mut(service)) {
                history.retain(|record| record.operation != *operation || record.interval != *interval);
            }
        }
        Report::Forgiven { node, service } => {
            let Some(known) = status.nodes.get_mut(node) else { return };
            known.failures.retain(|failure| failure.service != *service);
            known.reasons.remove(service);
            known.restarts.remove(service);
            if let Some(history) = known.history.get_mut(service) {
                history.retain(|record| !is_failure(record));
            }
        }
        Report::Attribute { node, name, value } => {
            let attributes = &mut status.nodes.entry(node.clone()).or_default().attributes;
            match value {
                Some(value) => attributes.insert(name.clone(), value.clone()),
                None => attributes.remove(name),
            };
        }
        Report::Cleanup { service, node } => {
            for (_, known) in status.nodes.iter_mut().filter(|(name, _)| node.as_ref().is_none_or(|node| node == *name))
            {
                let matches = |name: &str| service.as_ref().is_none_or(|service| service == name);
                known.failures.retain(|failure| !matches(&failure.service));
                // A lost node cannot be probed, so keep the history of what it may still run.
                let is_lost = !known.is_member && known.is_expected;
                known.history.retain(|name, _| is_lost || !matches(name));
                known.restarts.retain(|name, _| !matches(name));
                known.reasons.retain(|name, _| !matches(name));
            }
        }
    }
}

/// Drops the call numbers of deleted services whose history the applied `report` has cleared.
///
/// A node proposes the results of a service one by one, so a late duplicate would be that of the stop. It leaves an orphan,
/// which the scheduler cleans up again. A member below catalog level 4 would refuse it instead.
pub(super) fn forget_deleted(status: &mut Status, configuration: &Configuration, report: &Report) {
    let (Report::Joined { node, .. } | Report::Cleanup { node: Some(node), .. }) = report else { return };
    let Some(NodeStatus { calls, history, .. }) = status.nodes.get_mut(node) else { return };
    let configured = tree::roots(&configuration.services);
    // The name of a unique clone's instance ends with its number.
    let is_configured = |name: &str| configured.contains_key(name.split_once(':').map_or(name, |(id, _)| id));
    calls.retain(|name, _| history.contains_key(name) || is_configured(name));
}

/// Clears the status of a node, except for its join count.
fn reset_node<'a>(status: &'a mut Status, node: &str) -> &'a mut NodeStatus {
    let known = status.nodes.entry(node.to_owned()).or_default();
    *known = NodeStatus { joins: known.joins, ..NodeStatus::default() };
    known
}

/// Whether an operation's result is a duplicate, or predates the node's latest join and the probes after it. The
/// results of a service are reported in call order.
pub(crate) fn is_duplicate_or_stale(status: &Status, report: &Report) -> bool {
    let Report::Operation { node, service, incarnation, joins, record, .. } = report else { return false };
    let Some(known) = status.nodes.get(node) else { return false };
    let is_old = joins.is_some_and(|joins| joins < known.joins);
    let last = known.calls.get(service);
    is_old || last.is_some_and(|(daemon, call)| daemon == incarnation && record.call <= *call)
}

/// Whether a result is a failure. A probe result never is.
pub(crate) fn is_failure(record: &OperationRecord) -> bool {
    let is_probe = record.operation == "monitor" && record.interval.is_zero();
    let is_good = record.is_answered && is_expected(record.code, record.expected);
    !(is_probe || is_good)
}

fn count_failure(node: &mut NodeStatus, service: &str, record: &OperationRecord, is_start_fatal: bool) {
    if !is_failure(record) {
        return;
    }
    let is_fatal = record.operation == "stop" || (record.operation == "start" && is_start_fatal);
    let is_same = |known: &&mut FailureCount| {
        known.service == service && known.operation == record.operation && known.interval == record.interval
    };
    let once = if is_fatal { Score::ALWAYS } else { Score::LEAST };
    match node.failures.iter_mut().find(is_same) {
        Some(known) => (known.count, known.last) = (known.count + once, record.at),
        None => node.failures.push(FailureCount {
            service: service.to_owned(),
            operation: record.operation.clone(),
            interval: record.interval,
            count: once,
            last: record.at,
        }),
    }
}

fn add_to_history(history: &mut Vec<OperationRecord>, record: &OperationRecord) {
    let is_once = record.interval.is_zero();
    // A stop removes the recurring operations. The failure that caused it stays, because it may keep the service
    // stopped.
    let ends_recurring = is_once && record.operation == "stop";
    let replaces = |old: &OperationRecord| match is_once {
        true => !is_failure(old) && (old.interval.is_zero() || ends_recurring),
        false => old.operation == record.operation && old.interval == record.interval,
    };
    let fails = is_failure(record);
    history.retain(|old| !(replaces(old) || (fails && is_failure(old))));
    history.push(record.clone());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::code;

    fn record(call: i64, operation: &str, interval: u64, code: u8) -> OperationRecord {
        let interval = Duration::from_secs(interval);
        let expected = if operation == "monitor" && interval.is_zero() { code::NOT_RUNNING } else { code::OK };
        OperationRecord {
            call,
            operation: operation.into(),
            interval,
            is_answered: true,
            code,
            expected,
            at: Some(Timestamp(call as u64)),
            told: None,
            peer: None,
        }
    }

    fn ended(node: &str, service: &str, record: OperationRecord) -> Report {
        let node = node.into();
        let service = service.into();
        let incarnation = Incarnation::default();
        Report::Operation {
            node,
            service,
            incarnation,
            joins: None,
            ticket: None,
            record,
            reason: "no disk".into(),
            took: Duration::ZERO,
        }
    }

    /// Applies `records`, and checks the call numbers left in the history and the fail count.
    fn check(records: &[OperationRecord], kept_calls: &[i64], failures: Score) {
        let mut status = Status::default();
        apply(&mut status, None, &Report::Joined { node: "a".into(), daemon: None, at: None });
        for record in records {
            apply(&mut status, None, &ended("a", "web", record.clone()));
        }
        let node = &status.nodes["a"];
        let calls: Vec<i64> = node.history["web"].iter().map(|record| record.call).collect();
        let fail_count = node.failures.iter().fold(Score::ZERO, |sum, failure| sum + failure.count);
        assert_eq!((&calls[..], fail_count), (kept_calls, failures), "{records:?}");
    }

    #[test]
    fn the_last_of_each_kind_is_remembered() {
        let probe = record(1, "monitor", 0, 7);
        let start = record(2, "start", 0, 0);
        let monitor = record(3, "monitor", 10, 0);
        let stop = record(5, "stop", 0, 0);
        let broken = record(4, "monitor", 10, 1);
        check(std::slice::from_ref(&probe), &[1], Score::ZERO);
        check(&[probe.clone(), start.clone(), monitor.clone()], &[2, 3], Score::ZERO);
        check(&[probe.clone(), start.clone(), monitor.clone(), broken.clone()], &[2, 4], Score::new(1));
        check(&[probe, start, monitor, broken, stop], &[4, 5], Score::new(1));
    }

    #[test]
    fn a_failed_start_or_stop_counts_like_infinitely_many_failures() {
        check(&[record(1, "start", 0, 1)], &[1], Score::ALWAYS);
        check(&[record(1, "stop", 0, 1)], &[1], Score::ALWAYS);
        check(&[record(1, "start", 0, 1), record(2, "stop", 0, 0)], &[1, 2], Score::ALWAYS);
        check(&[record(1, "monitor", 0, 0)], &[1], Score::ZERO);
        check(&[record(1, "monitor", 10, 190)], &[1], Score::ZERO);
    }

    #[test]
    fn cleanup_clears_only_the_named_service_on_the_named_node() {
        let mut status = Status::default();
        for node in ["a", "b"] {
            for service in ["web", "db"] {
                apply(&mut status, None, &ended(node, service, record(1, "start", 0, 1)));
            }
        }
        apply(&mut status, None, &Report::Cleanup { service: Some("web".into()), node: Some("a".into()) });
        let left = |node: &str| {
            let node = &status.nodes[node];
            (node.failures.len(), node.history.len(), node.reasons.len())
        };
        assert_eq!((left("a"), left("b")), ((1, 1, 1), (2, 2, 2)));
    }

    #[test]
    fn graceful_shutdown_is_distinguished_from_an_absence() {
        let daemon = Some(Incarnation { counter: 3, random: 1 });
        let after = |graceful_shutdown: bool| {
            let mut status = Status::default();
            apply(&mut status, None, &Report::Joined { node: "a".into(), daemon, at: None });
            let name = SHUTDOWN_ATTRIBUTE.into();
            let value = Some("1".into());
            if graceful_shutdown {
                apply(&mut status, None, &Report::Attribute { node: "a".into(), name, value });
            }
            apply(&mut status, None, &Report::Left { node: "a".into(), at: None });
            (status.nodes["a"].is_member, status.nodes["a"].ended)
        };
        assert_eq!([after(true), after(false)], [(false, daemon), (false, None)]);
    }

    #[test]
    fn clearing_failures_keeps_the_successful_results() {
        let mut status = Status::default();
        for record in [record(1, "start", 0, 0), record(2, "monitor", 10, 1)] {
            apply(&mut status, None, &ended("a", "web", record));
        }
        apply(&mut status, None, &Report::Forgiven { node: "a".into(), service: "web".into() });
        let node = &status.nodes["a"];
        assert_eq!((node.failures.len(), node.reasons.len(), node.history["web"][0].call), (0, 0, 1));
        assert_eq!(node.history["web"].len(), 1);
    }

    #[test]
    fn a_result_that_comes_twice_is_known_even_if_its_node_has_joined_again() {
        let mut status = Status::default();
        let first = ended("a", "web", record(4, "start", 0, 1));
        assert!(!is_duplicate_or_stale(&status, &first));
        apply(&mut status, None, &first);
        apply(&mut status, None, &Report::Joined { node: "a".into(), daemon: None, at: None });
        assert!(is_duplicate_or_stale(&status, &first));
        assert!(!is_duplicate_or_stale(&status, &ended("a", "web", record(5, "stop", 0, 0))));
        assert!(!is_duplicate_or_stale(&status, &ended("a", "db", record(4, "start", 0, 0))));
        let mut later = first.clone();
        if let Report::Operation { incarnation, .. } = &mut later {
            incarnation.counter += 1;
        }
        assert!(!is_duplicate_or_stale(&status, &later), "a restarted daemon restarts its sequence numbers");
    }

    /// The node was absent and is probed again. A monitor result from its absence would wrongly count as a failure.
    #[test]
    fn result_planned_before_the_node_rejoined_is_ignored() {
        let mut status = Status::default();
        let wanted = |after: u64, call| {
            let mut report = ended("a", "web", record(call, "monitor", 9, 0));
            if let Report::Operation { joins, .. } = &mut report {
                *joins = Some(after);
            }
            report
        };
        let join = Report::Joined { node: "a".into(), daemon: None, at: None };
        apply(&mut status, None, &join);
        assert!(!is_duplicate_or_stale(&status, &wanted(1, 4)));
        apply(&mut status, None, &Report::Fenced { node: "a".into(), daemon: None, at: Timestamp(0) });
        apply(&mut status, None, &join);
        assert!(is_duplicate_or_stale(&status, &wanted(1, 5)));
        assert!(!is_duplicate_or_stale(&status, &wanted(2, 6)));
    }
}
