//! Waits for the nodes to carry out a committed operation, and reports the progress to the client.
//!
//! Not here: the result of a request, which comes from its record (`catalog::AwaitedRequest`).

use std::sync::Arc;
use std::time::Duration;

use shimai_api::{ErrorKind, Id, Note};
use shimai_cluster::catalog::{
    self, Activity, AwaitedRequest, Goal, RequestRecord, Stage, Successor, Volume, enabled_services,
};
use shimai_cluster::state::ClusterState;
use shimai_control::Response;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use shimai_model::Error;
use tokio::time::{Instant, timeout};

use crate::host::membership;
use crate::host::reply_sink::ReplySink;
use crate::node::Node;
use crate::service::views::request_record;
use crate::storage::probe::probe;

/// How often the nodes are asked for their progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long a command waits without quorum, or while a node retries a step that fails. It covers a few elections.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a command waits for the scheduler to start or stop something.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a command waits for the copies to be in sync. A new link needs less than a second.
const SYNC_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a command waits for old disks to be deleted, and how long if one had failed. Its pool may hang.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
const FAILED_REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The note for a node that has not deleted its old disks when a command ends.
pub(super) fn pending_removal(state: &ClusterState, volume: &str, node: &str) -> Note {
    let node = node.to_owned();
    let mut own = state.catalog.tombstones.values().filter(|it| it.node == node && it.disk.volume == volume);
    if own.any(|it| matches!(catalog::successor_of(state, &it.disk), Some(Successor::Copies { was_forced: true, .. })))
    {
        return Note::DiskKeptAfterForce { volume: volume.into(), node };
    }
    if catalog::is_online(state, &node) { Note::RemovalSlow { node } } else { Note::RemovalDeferred { node } }
}

/// Waits until a recorded request has succeeded or failed, and returns the state that shows it.
pub(crate) async fn wait_for_request(node: &Arc<Node>, id: u64, out: &ReplySink) -> Result<Arc<ClusterState>, Error> {
    let before = membership::manager(node).await?.consensus().latest();
    let record = request_record(&before, id)?;
    let name = record.volume.as_deref().or(record.object.as_deref()).unwrap_or_default();
    let waiter = Waiter { node, out, name, before: Arc::clone(&before) };
    let check = |state: &ClusterState| {
        let record = request_record(state, id)?;
        catalog::request_outcome(state, record).map_or_else(|| waiter.progress(state, record), |_| Ok(None))
    };
    waiter.until(check).await
}

/// `Ok(None)` means that the wait is over.
type Check = Result<Option<Activity>, Error>;

fn pending<'a>(activity: String, nodes: impl IntoIterator<Item = &'a String>, is_unbounded: bool) -> Check {
    Ok(Some(Activity::new(activity, nodes, is_unbounded)))
}

/// Waits on behalf of one command on one volume.
pub(super) struct Waiter<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) out: &'a ReplySink,
    /// The volume or node. It is empty if the command is about the whole cluster.
    pub(super) name: &'a str,
    /// The state before the command. Failures that it has already are not the command's.
    pub(super) before: Arc<ClusterState>,
}

impl Waiter<'_> {
    /// Waits until the operation of a request is committed, or the request has failed.
    pub(super) async fn until_committed(&self, request: &AwaitedRequest) -> Result<Arc<ClusterState>, Error> {
        self.until(|state| match request.commit_outcome(state) {
            Some(result) => result.map(|()| None),
            None => self.progress(state, &request.record),
        })
        .await
    }

    /// Waits for the result of a request.
    pub(super) async fn until_ended(&self, request: &AwaitedRequest) -> Result<Arc<ClusterState>, Error> {
        self.until(|state| match request.outcome(state) {
            Some(result) => result.map(|()| None),
            None => self.progress(state, &request.record),
        })
        .await
    }

    /// Waits for the result of an evacuation, or until the leader reports that no volume can move.
    pub(super) async fn until_evacuated(&self, id: u64) -> Result<Arc<ClusterState>, Error> {
        self.until_done_by_leader(id, |why| {
            format!("the evacuation is delayed, and continues without this command: {why}")
        })
        .await
    }

    /// Waits for the result of `volume move-pool` or `volume rebalance`, or until the leader reports an obstacle.
    pub(super) async fn until_rearranged(&self, id: u64) -> Result<Arc<ClusterState>, Error> {
        self.until_done_by_leader(id, |why| format!("the move is delayed, and continues without this command: {why}"))
            .await
    }

    async fn until_done_by_leader(&self, id: u64, delayed: fn(&str) -> String) -> Result<Arc<ClusterState>, Error> {
        let check = |state: &ClusterState| {
            let record = request_record(state, id)?;
            match (catalog::request_outcome(state, record), &record.obstacle) {
                (Some(result), _) => result.map(|()| None),
                (None, Some(error)) => Err(Error::of(ErrorKind::Unfinished, delayed(error))),
                (None, None) => self.progress(state, record),
            }
        };
        self.until(check).await.map_err(|error| match error.kind {
            ErrorKind::Unfinished => error.next(format!("operation wait {}", Id(id))),
            _ => error,
        })
    }

    /// What a running request waits for. Fails if that needs an operator, because an action of the scheduler has failed.
    fn progress(&self, state: &ClusterState, record: &RequestRecord) -> Check {
        if let Some(volume) = record.volume.as_ref().and_then(|name| state.catalog.volumes.get(name)) {
            self.check_actions(state, volume, record)?;
        }
        Ok(Some(Activity::of_request(state, record)))
    }

    fn check_actions(&self, state: &ClusterState, volume: &Volume, record: &RequestRecord) -> Result<(), Error> {
        let check_stop = || self.check_failures(state, volume, |_, operation| matches!(operation, "stop" | "demote"));
        if let Some(operation) = volume.operation.as_ref().filter(|it| Some(it.id) == record.work) {
            // A failed stop undoes an operation that replaces the data, and on the Primary any that waits for that stop.
            let needs_stop = operation.has_reached(Stage::Prepared) && !operation.kind.ends_clients();
            let undoes = |node: &str| {
                !operation.is_in_place && operation.stops_on(node) && catalog::holder(state, self.name) == Some(node)
            };
            return self.check_failures(state, volume, |node, action| {
                needs_stop && (action == "demote" || action == "stop" && !undoes(node))
            });
        }
        match &record.goal {
            Goal::HostReady { replaces: Some(old) } if catalog::is_leaving(state, self.name, old) => check_stop(),
            Goal::HostReady { replaces } => self.check_failures(state, volume, |node, operation| {
                operation == "start" && replaces.as_deref() != Some(node)
            }),
            Goal::HostRemoved => check_stop(),
            Goal::Attached | Goal::Detached | Goal::SnapshotReady => Ok(()),
            Goal::ForwarderAttached { .. } | Goal::ForwarderDetached { .. } => Ok(()),
            Goal::NodeServes | Goal::SiteServes | Goal::ServicesChanged => {
                self.check_start(state, volume).and_then(|()| check_stop())
            }
            _ => self.check_start(state, volume),
        }
    }

    /// Waits until a volume that a committed change has stopped or moved is served again.
    pub(super) async fn until_served(&self) -> Result<Arc<ClusterState>, Error> {
        self.until(|state| {
            let volume = state.catalog.volumes.get(self.name).ok_or_else(|| self.deleted())?;
            self.check_start(state, volume).map(|()| Activity::of_start(state, self.name, volume, false))
        })
        .await
    }

    /// Waits a limited time until the online copies are in sync, so that the next command finds the volume redundant. The
    /// copies on `resync_targets` are not waited for. Returns the other nodes whose copies are still not in sync.
    pub(super) async fn until_in_sync(&self, resync_targets: &[String]) -> Vec<String> {
        let name = self.name;
        let lagging = |state: &ClusterState| -> Vec<String> {
            let volume = state.catalog.volumes.get(name).filter(|_| catalog::holder(state, name).is_some());
            let nodes = volume.into_iter().flat_map(|volume| volume.copies.keys());
            let is_awaited = |node: &&String| {
                !resync_targets.contains(node)
                    && volume.is_some_and(|volume| !volume.is_unprepared(node))
                    && catalog::is_online(state, node)
                    && !catalog::is_asynchronous(state, name, node)
            };
            nodes.filter(is_awaited).filter(|node| !catalog::is_replicating(state, name, node)).cloned().collect()
        };
        let check = |state: &ClusterState| match lagging(state).is_empty() {
            true => Ok(None),
            false => pending(format!("syncing the copies of {name}"), [], false),
        };
        // The change itself has succeeded, whatever ends this wait.
        let _ = timeout(SYNC_TIMEOUT, self.until(check)).await;
        self.node.try_manager().map(|manager| lagging(&manager.consensus().latest())).unwrap_or_default()
    }

    /// Waits a limited time for the removal of the diskless host that an attachment has left, so that the next command finds the
    /// volume idle.
    pub(super) async fn until_unused_host_is_removed(&self, node: &str) {
        let name = self.name;
        let check = |state: &ClusterState| {
            let volume = state.catalog.volume(name)?;
            match volume.temporary_hosts.contains(node) && volume.attachment.is_none() {
                true => pending(format!("removing {node} from {name}"), [], false),
                false => Ok(None),
            }
        };
        // The change itself has succeeded, whatever ends this wait.
        let _ = timeout(SYNC_TIMEOUT, self.until(check)).await;
    }

    /// Waits until the copies have the snapshots of a removed host, as far as the online nodes can achieve that.
    pub(super) async fn until_snapshots_have_left(&self, old: &str) -> Result<Arc<ClusterState>, Error> {
        self.until(|state| Ok(Activity::of_snapshot_transfer(state, self.name, old))).await
    }

    /// Waits until a node has stopped the volume and prepared its disk.
    pub(super) async fn until_prepared(&self, node: &String) -> Result<Arc<ClusterState>, Error> {
        let name = self.name;
        self.until(|state| match state.catalog.volume(name)?.is_unprepared(node) {
            true => pending(format!("preparing the old disk of {name}"), [node], false),
            false => Ok(None),
        })
        .await
    }

    /// Waits a limited time until the online nodes have deleted the volume's discarded disks.
    pub(super) async fn until_disks_are_removed(&self) -> Result<Arc<ClusterState>, Error> {
        let name = self.name;
        let start = Instant::now();
        let is_awaited = |node: &str| {
            let had_failed = catalog::has_lost_disk(&self.before, name, node);
            start.elapsed() < if had_failed { FAILED_REMOVAL_TIMEOUT } else { REMOVAL_TIMEOUT }
        };
        self.until(|state| {
            let tombstones = state.catalog.tombstones.values();
            let mut nodes = tombstones
                .filter(|it| it.disk.volume == name && catalog::is_online(state, &it.node) && is_awaited(&it.node))
                .filter(|it| !catalog::is_removal_deferred(state, &it.disk))
                .map(|it| &it.node)
                .peekable();
            if nodes.peek().is_some() {
                pending(format!("removing the old disks of {name}"), nodes, true)
            } else {
                Ok(None)
            }
        })
        .await
    }

    /// Calls `check` after each change of the state, and returns the state that ends the wait.
    async fn until(&self, check: impl Fn(&ClusterState) -> Check) -> Result<Arc<ClusterState>, Error> {
        let start = Instant::now();
        let mut activity = String::new();
        let mut activity_since = start;
        let mut healthy_at = start;
        let mut report_at = start + PROGRESS_INTERVAL;
        loop {
            // Ask again each time, because the manager is replaced when this node rejoins.
            let manager = membership::manager(self.node).await?;
            let mut states = manager.consensus().state();
            let state = states.current_and_update();
            let Some(pending) = check(&state)? else { return Ok(state) };
            if activity != pending.text {
                (activity, activity_since) = (pending.text.clone(), Instant::now());
                self.out.set_waiting_for(activity.clone());
            }
            if Instant::now() >= report_at {
                match self.report_progress(&manager, &pending).await {
                    Ok(false) => healthy_at = Instant::now(),
                    Ok(true) => (healthy_at, activity_since) = (Instant::now(), Instant::now()),
                    Err(problem) if healthy_at.elapsed() >= PROBLEM_TIMEOUT => {
                        return Err(problem);
                    }
                    Err(_) => {}
                }
                if !pending.is_unbounded && activity_since.elapsed() >= SCHEDULER_TIMEOUT {
                    return Err(self.unfinished(&format!("no progress for two minutes: {activity}")));
                }
                report_at = Instant::now() + PROGRESS_INTERVAL;
            }
            drop(manager);
            if let Ok(Err(_)) = timeout(report_at.saturating_duration_since(Instant::now()), states.changed()).await {
                tokio::time::sleep_until(report_at).await;
            }
        }
    }

    /// Sends the progress of the slowest node to the client, and returns whether a node is copying data. The error is what
    /// currently prevents progress.
    async fn report_progress(&self, manager: &Manager, pending: &Activity) -> Result<bool, Error> {
        let mut problem = manager.current_state().is_none().then(|| "this node has no quorum".to_owned());
        let mut percents = Vec::new();
        for node in &pending.nodes {
            if let Ok(probe) = probe(manager, node, pending.volume.as_deref().unwrap_or(self.name)).await {
                percents.extend(probe.percent.or(probe.transfer_percent.filter(|_| pending.is_transfer)));
                let own = if pending.is_transfer { probe.transfer_problem } else { probe.problem };
                problem = problem.or(own.map(|why| format!("{node}: {why}")));
            }
        }
        let problem = problem.or_else(|| pending.is_blocked.then(|| pending.text.clone()));
        let sentence = pending.text.clone();
        let percent = percents.into_iter().min().map(f64::from);
        self.out.send(Response::Progress { sentence, percent, rate_bytes_per_s: None, seconds_left: None }).await;
        problem.map_or(Ok(percent.is_some()), |why| Err(self.unfinished(&why)))
    }

    /// Fails if the volume, its file system or its address could not be started.
    fn check_start(&self, state: &ClusterState, volume: &Volume) -> Result<(), Error> {
        let name = self.name;
        self.check_failures(state, volume, |_, operation| matches!(operation, "start" | "promote"))?;
        if let Some(failure) = volume.failure.as_ref().filter(|failure| failure.operation == volume.id) {
            return Err(Error::of(ErrorKind::Failed, failure.reason.clone()).next(format!("volume show {name}")));
        }
        Ok(())
    }

    /// Fails if an operation of one of the volume's cluster resources has failed since the command began.
    fn check_failures(
        &self,
        state: &ClusterState,
        volume: &Volume,
        matters: impl Fn(&str, &str) -> bool,
    ) -> Result<(), Error> {
        for (node, status) in state.status.nodes.iter().filter(|(_, status)| status.is_member) {
            let known = self.before.status.nodes.get(node).map_or(&[][..], |status| &status.failures);
            let mut new =
                status.failures.iter().filter(|failure| matters(node, &failure.operation) && !known.contains(failure));
            if let Some(failure) =
                new.find(|failure| enabled_services(state, self.name, volume).contains(&failure.service))
            {
                let operation = &failure.operation;
                let service = &failure.service;
                let reason = status.reasons.get(service).map_or("", String::as_str);
                let message = format!("the change is saved, but {operation} of {service} failed on {node}: {reason}");
                return Err(Error::of(ErrorKind::Failed, message).next(format!("why {service}")));
            }
        }
        Ok(())
    }

    fn unfinished(&self, why: &str) -> Error {
        let name = self.name;
        if name.is_empty() {
            let message = format!("the change is saved and continues, but has not finished: {why}");
            return Error::of(ErrorKind::Unfinished, message).next("operation list");
        }
        Error::of(
            ErrorKind::Unfinished,
            format!("the change of {name} is saved and continues, but has not finished: {why}"),
        )
        .next(format!("why {name}"))
    }

    fn deleted(&self) -> Error {
        Error::of(ErrorKind::Failed, format!("the volume {} was deleted in the meantime", self.name))
    }
}
