//! Tracks the operations that outlast their transition: those of a former leader, and slow ones.
//!
//! A new leader asks every node before its first plan, and again until that node has nothing in flight. Plans leave the
//! resources of these operations alone (`deferral`), so no operation starts a second time while the first still runs. Lost
//! nodes are not waited for.
//!
//! A reply is valid only once this leader has applied all entries that the node had applied when it replied, because
//! the reply omits results that are already in the log. It stays valid, because the query has the leader's
//! [`LatestTransition`], and the node ignores every earlier request that arrives after its reply.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::OperationKey;
use crate::state::LeaderId;
use crate::status::OperationRecord;
use shimai_model::time::Instant;

/// The delay before a node is asked again. It is short because operations can end at any time and the query is cheap.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// An operation that a node was asked to run and whose result is not in the cluster log yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InFlight {
    /// The service, operation and interval.
    pub key: OperationKey,
    /// How long the operation has been running or queued.
    pub age: Duration,
}

/// The leader that asks a node for its operations, and the number of its latest transition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LatestTransition {
    /// The leader.
    pub leader: LeaderId,
    /// The number, which exceeds those of the leader's earlier terms.
    pub number: u64,
}

/// The query state of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct QueryProgress {
    /// When to ask the node again.
    due: Instant,
    /// The node's operations in flight; `None` before its first reply.
    in_flight: Option<Vec<InFlight>>,
}

/// Tracks a new leader's queries for the operations that nodes still have in flight.
#[derive(Clone, Debug, Default)]
pub struct InFlightQuery {
    /// The nodes still waited for, by name.
    pending: BTreeMap<String, QueryProgress>,
}

impl InFlightQuery {
    /// Starts an inquiry of `nodes`, the online nodes.
    pub fn new(now: Instant, nodes: impl IntoIterator<Item = String>) -> Self {
        Self { pending: nodes.into_iter().map(|node| (node, QueryProgress { due: now, in_flight: None })).collect() }
    }

    /// Whether no node has an operation in flight any more.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the nodes to ask now, and schedules their next query.
    pub fn ask(&mut self, now: Instant) -> Vec<String> {
        let due = self.pending.iter_mut().filter(|(_, queried)| queried.due <= now);
        due.map(|(node, queried)| {
            queried.due = now + RETRY_INTERVAL;
            node.clone()
        })
        .collect()
    }

    /// When to ask again.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.pending.values().map(|queried| queried.due).min()
    }

    /// Records a node's reply. An empty one ends the wait for that node.
    pub fn on_answer(&mut self, node: &str, in_flight: Vec<InFlight>) {
        if in_flight.is_empty() {
            self.pending.remove(node);
        } else if let Some(queried) = self.pending.get_mut(node) {
            queried.in_flight = Some(in_flight);
        }
    }

    /// Asks a node soon, unless it is being asked already. Plans do not wait for the reply.
    pub(crate) fn watch(&mut self, now: Instant, node: &str) {
        let progress = QueryProgress { due: now + RETRY_INTERVAL / 4, in_flight: Some(Vec::new()) };
        self.pending.entry(node.to_owned()).or_insert(progress);
    }

    /// The nodes whose first reply is missing.
    pub(crate) fn silent_nodes(&self) -> impl Iterator<Item = &str> {
        self.pending.iter().filter(|(_, queried)| queried.in_flight.is_none()).map(|(node, _)| node.as_str())
    }

    /// The operations that are known to be in flight, each with its node.
    pub(crate) fn operations(&self) -> impl Iterator<Item = (&str, &InFlight)> {
        self.status().flat_map(|(node, operations)| operations.iter().map(move |it| (node, it)))
    }

    /// Whether an earlier transition may have left an operation of this service on this node.
    pub(crate) fn may_run(&self, node: &str, service: &str) -> bool {
        let has_service = |known: &Vec<InFlight>| known.iter().any(|it| it.key.service == service);
        self.pending.get(node).is_some_and(|queried| queried.in_flight.as_ref().is_none_or(has_service))
    }

    /// Forgets an operation whose result is in the log.
    pub(crate) fn on_result(&mut self, node: &str, service: &str, record: &OperationRecord) {
        let Some(known) = self.pending.get_mut(node).and_then(|queried| queried.in_flight.as_mut()) else { return };
        let key =
            OperationKey { service: service.into(), operation: record.operation.clone(), interval: record.interval };
        if let Some(position) = known.iter().position(|it| it.key == key) {
            known.remove(position);
        }
    }

    /// Stops waiting for a node that is no longer a member.
    pub fn on_lost(&mut self, node: &str) {
        self.pending.remove(node);
    }

    /// The nodes still waited for, each with the operations from its last reply.
    pub fn status(&self) -> impl Iterator<Item = (&str, &[InFlight])> {
        self.pending.iter().map(|(node, queried)| (node.as_str(), queried.in_flight.as_deref().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_leader_waits_for_operations_in_flight() {
        let now = Instant::from_nanos(0);
        let mut query = InFlightQuery::new(now, ["a".into(), "b".into(), "c".into()]);
        assert_eq!(query.ask(now), ["a", "b", "c"]);
        assert_eq!(query.ask(now), [""; 0]);
        let key = OperationKey { service: "web".into(), operation: "start".into(), interval: Duration::ZERO };
        let start = InFlight { key, age: Duration::from_secs(3) };
        query.on_answer("a", vec![]);
        query.on_answer("b", vec![start.clone()]);
        assert_eq!(query.status().collect::<Vec<_>>(), [("b", &[start][..]), ("c", &[])]);
        let later = query.next_deadline().unwrap();
        assert_eq!(query.ask(later), ["b", "c"]);
        query.on_lost("c");
        assert!(!query.is_over());
        query.on_answer("b", vec![]);
        assert!(query.is_over() && query.next_deadline().is_none());
    }
}
