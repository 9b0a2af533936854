//! Sends the storage events and the current problems of this node's resources to the cluster.
//!
//! A resource's thread only appends to a queue. One task commits the queues to the replicated log, in order, and keeps
//! what it could not commit until the node has quorum again.

mod changes;
mod checksums;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shimai_cluster::state::ClusterState;
use shimai_cluster::state::changes::{ChangeCursor, ChangedKey};
use shimai_cluster::state::storage::{self, StorageCondition, StorageEvent, StorageReport};
use shimai_cluster::state::timeline::EventKind;
use shimai_cluster::status::Timestamp;
use shimai_control::checksums::ChecksumStatus;
use shimai_engine::ObserverCallback;
use shimai_io::clock;
use shimai_io::watched::Watched;
use shimai_manager::Manager;
use shimai_model::finding::Finding;
use shimai_pacemaker::agent_tools::{AttributeScope, ToolReply, ToolRequest};
use tokio::sync::Notify;

use self::changes::{StorageChange, Tracker};
use super::node::Node;
use crate::host::membership;

/// Events of one resource that wait for quorum. Beyond this the oldest are dropped; the timeline keeps 300 in all.
const QUEUE_MAX: usize = 64;
/// How often the log is compared with the current condition: it forgets a node's reports when the node rejoins.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often that includes the resources whose keys have not changed.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct StorageReports {
    resources: Mutex<BTreeMap<String, Queue>>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    condition: StorageCondition,
    /// The checksum status of each volume, with the number of blocks that were healed since its last scrub.
    checksums: Vec<(ChecksumStatus, u64)>,
    /// Observed, and not yet part of a report.
    waiting: VecDeque<StorageChange>,
    /// Proposed, and not known to be committed. They keep their numbers, which start at `first`.
    proposed: Vec<StorageEvent>,
    first: u64,
    /// Whether the node has been without quorum since the last report.
    has_lost_quorum: bool,
    /// Whether no report was due, and neither this queue nor its attribute in the log has changed since.
    is_settled: bool,
}

impl Queue {
    fn push(&mut self, change: StorageChange) {
        if self.waiting.len() == QUEUE_MAX {
            self.waiting.pop_front();
        }
        self.waiting.push_back(change);
    }

    /// The report that is due, if the log lacks anything.
    fn report(&mut self, state: &ClusterState, stored: Option<&StorageReport>, run: u64) -> Option<StorageReport> {
        let has_member_peer = self.condition.peer.as_ref().is_some_and(|peer| state.members.contains_key(peer));
        if std::mem::take(&mut self.has_lost_quorum) && has_member_peer {
            self.forget_ended_link_losses();
        }
        if self.proposed.is_empty() {
            let own = self.waiting.drain(..).filter(|it| !(it.is_left_to_peer && state.members.contains_key(&it.peer)));
            self.proposed = own.map(|change| change.event).collect();
        }
        let is_current = stored.map_or(!self.condition.is_up, |stored| stored.condition == self.condition);
        let is_due = !is_current || !self.proposed.is_empty();
        is_due.then(|| StorageReport::new(self.condition.clone(), run, self.first, self.proposed.clone()))
    }

    /// Drops the link losses that have ended: the peer reported them while this node was cut off.
    fn forget_ended_link_losses(&mut self) {
        let mut reconnected = BTreeSet::new();
        for change in std::mem::take(&mut self.waiting).into_iter().rev() {
            reconnected.extend((change.event.kind == EventKind::LinkConnected).then(|| change.peer.clone()));
            if change.event.kind != EventKind::LinkLost || !reconnected.contains(&change.peer) {
                self.waiting.push_front(change);
            }
        }
    }

    fn on_committed(&mut self) {
        self.first += std::mem::take(&mut self.proposed).len() as u64;
    }
}

/// Marks a resource as down when its thread drops the observer.
struct Registration(Arc<StorageReports>, String);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.update(&self.1, |queue| {
            queue.condition.is_up = false;
            queue.condition.problems.clear();
            queue.checksums.clear();
        });
    }
}

fn now() -> Timestamp {
    Timestamp(clock::time_of_day().as_secs())
}

impl StorageReports {
    fn resources(&self) -> MutexGuard<'_, BTreeMap<String, Queue>> {
        self.resources.lock()
    }

    fn update(&self, resource: &str, change: impl FnOnce(&mut Queue)) {
        let mut resources = self.resources();
        let queue = resources.entry(resource.to_owned()).or_default();
        queue.is_settled = false;
        change(queue);
        self.changed.notify_one();
    }

    /// The observer for a resource that is starting.
    pub(crate) fn observer(self: &Arc<Self>, resource: &str) -> ObserverCallback {
        let registration = Registration(Arc::clone(self), resource.to_owned());
        let mut tracker = Tracker::default();
        Box::new(move |observation| {
            let Registration(reports, resource) = &registration;
            let found = tracker.observe(&observation, now());
            let condition = changes::condition(&observation);
            reports.update(resource, |queue| {
                (queue.condition, queue.checksums) = (condition, tracker.checksum_findings());
                found.into_iter().for_each(|change| queue.push(change));
            });
        })
    }

    /// The warnings about the damaged blocks of this node's copies.
    pub(crate) fn checksum_warnings(&self, node: &str) -> Vec<Finding> {
        let resources = self.resources();
        let volumes = resources.iter().flat_map(|(name, queue)| queue.checksums.iter().map(move |it| (name, it)));
        volumes
            .flat_map(|(name, (status, healed))| shimai_watch::checksums::warnings(name, node, status, *healed))
            .collect()
    }

    /// Adds an event that the resource's thread cannot see, such as a restore.
    pub(crate) fn add(&self, kind: EventKind, resource: &str, node: &str, detail: &str) {
        let event = StorageEvent::new(kind, now(), resource, node, detail);
        self.update(resource, |queue| queue.push(StorageChange { event, peer: String::new(), is_left_to_peer: false }));
    }

    /// The resources for which a report may be due.
    fn unsettled(&self, state: &ClusterState, cursor: &mut ChangeCursor) -> Vec<String> {
        let mut resources = self.resources();
        for key in cursor.advance(state) {
            match key {
                ChangedKey::Everything | ChangedKey::Node(_) => {
                    resources.values_mut().for_each(|queue| queue.is_settled = false)
                }
                ChangedKey::Attribute(name) => {
                    if let Some(queue) = storage::resource_of(name).and_then(|resource| resources.get_mut(resource)) {
                        queue.is_settled = false;
                    }
                }
                _ => {}
            }
        }
        resources
            .iter()
            .filter(|(_, queue)| !queue.is_settled || queue.has_lost_quorum)
            .map(|(name, _)| name.clone())
            .collect()
    }

    async fn commit(&self, manager: &Arc<Manager>, cursor: &mut ChangeCursor) {
        let consensus = manager.consensus();
        let node = consensus.node();
        let start = consensus.incarnation();
        if !consensus.has_quorum().current() {
            return self.resources().values_mut().for_each(|queue| queue.has_lost_quorum = true);
        }
        let names = self.unsettled(&consensus.latest(), cursor);
        for name in names {
            let state = consensus.latest();
            let has_quorum = consensus.has_quorum().current();
            let report = self.resources().get_mut(&name).and_then(|queue| {
                queue.has_lost_quorum |= !has_quorum;
                let may_report = has_quorum && state.joins_of(node, start).is_some();
                if !may_report {
                    return None;
                }
                let stored = StorageReport::stored(&state.status, node, &name);
                let report = queue.report(&state, stored.as_ref(), start.random);
                queue.is_settled = report.is_none();
                report
            });
            drop(state);
            let Some(report) = report else { continue };
            let subject = AttributeScope::Node { name: None, is_for_good: false };
            let request = ToolRequest::Write { subject, name: storage::attribute(&name), value: Some(report.encode()) };
            if matches!(manager.answer_tool(request).await, ToolReply::Done) {
                self.resources().entry(name).and_modify(Queue::on_committed);
            }
        }
    }
}

/// Runs for the life of the daemon.
pub(crate) async fn publish(node: Arc<Node>) {
    let reports = &node.storage_reports;
    let mut cursor = ChangeCursor::default();
    let mut full_pass_at = clock::now();
    loop {
        let _ = tokio::time::timeout(CHECK_INTERVAL, reports.changed.notified()).await;
        if full_pass_at <= clock::now() {
            (cursor, full_pass_at) = (ChangeCursor::default(), clock::now() + FULL_PASS_INTERVAL);
        }
        match node.try_manager() {
            Some(manager) => reports.commit(&manager, &mut cursor).await,
            None if membership::is_member(&node) => {}
            // A cluster that this node joins later has no use for what happened before.
            None => reports.resources().values_mut().for_each(|queue| queue.waiting.clear()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(kinds: &[EventKind]) -> Queue {
        let mut queue = Queue::default();
        for kind in kinds {
            queue.push(StorageChange {
                event: StorageEvent::new(*kind, Timestamp(0), "r", "a", ""),
                peer: "b".into(),
                is_left_to_peer: false,
            });
        }
        queue
    }

    #[test]
    fn report_is_repeated_with_the_same_numbers_until_it_is_committed() {
        let mut queue = queue(&[EventKind::DiskFailed]);
        let state = ClusterState::default();
        let first = queue.report(&state, None, 1).unwrap();
        queue.waiting = self::queue(&[EventKind::DiskAttached]).waiting;
        assert_eq!(queue.report(&state, None, 1).as_ref(), Some(&first));
        queue.on_committed();
        let second = queue.report(&state, Some(&first), 1).unwrap();
        assert_eq!((second.first, second.events[0].kind), (1, EventKind::DiskAttached));
        queue.on_committed();
        assert_eq!(queue.report(&state, Some(&second), 1), None);
    }

    #[test]
    fn queue_is_bounded_and_keeps_a_link_loss_that_has_not_ended() {
        use EventKind::{DiskFailed, LinkConnected, LinkLost};
        assert_eq!(queue(&[DiskFailed; QUEUE_MAX + 1]).waiting.len(), QUEUE_MAX);
        let mut queue = queue(&[LinkLost, DiskFailed, LinkConnected, LinkLost]);
        queue.forget_ended_link_losses();
        assert!(queue.waiting.iter().map(|change| change.event.kind).eq([DiskFailed, LinkConnected, LinkLost]));
    }

    #[test]
    fn loss_of_one_link_is_kept_when_another_link_connects() {
        let mut queue = queue(&[EventKind::LinkLost, EventKind::LinkLost, EventKind::LinkConnected]);
        queue.waiting[0].peer = "c".into();
        queue.forget_ended_link_losses();
        assert!(queue.waiting.iter().map(|change| change.peer.as_str()).eq(["c", "b"]));
    }
}
