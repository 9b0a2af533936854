//! The Primary's part of a snapshot: makes all copies equal and still, and has each node capture its own.
//!
//! Invariants: a peer's part counts only if the peer had every write when the capture began and ended.
//! In a group, no Primary resumes writes before all have paused, or else the whole group fails.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_api::ErrorKind;
use shimai_cluster::catalog::{self, Capture, DiskId, Snapshot, SnapshotState};
use shimai_cluster::reconciler::Outcome;
use shimai_cluster::state::ClusterState;
use shimai_control::status::{PeerStatus, ResourceStatus};
use shimai_engine::SnapshotRequest;
use shimai_io::task::boxed;
use shimai_manager::Manager;
use shimai_model::state::{ConnectionState, DiskState, Role};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::barrier::{Arrival, Stage};
use super::freeze::VolumeMount;
use super::{Question, RETRY_DELAY, SnapshotError, ask_online, checkpoint, commit, engine_reply, wait_for_state};
use crate::host::crash_point::crash_point;
use crate::resources::running::RunningResource;
use crate::storage::node::Node;
use crate::storage::volumes::VolumeTask;

/// The resource resumes writes by itself after this time.
const PAUSE_LIMIT: Duration = Duration::from_secs(10);

/// How long a node may take to capture its part. It is shorter than the pause, so that the other parts remain valid.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a node may take to flush its disk or to allocate its part.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a Primary waits for the other volumes of a group to be flushed and prepared. Writes continue meanwhile.
const GROUP_PREPARE_TIMEOUT: Duration = Duration::from_secs(480);

/// How long a paused volume waits for the other volumes of its group to pause.
const GROUP_PAUSE_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a peer may take to confirm the writes that protocol A or B has already acknowledged.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the holder of a new grant may take to become Primary, or to resume I/O after losing its peer.
const SERVING_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Takes the requested snapshot of a volume that this node serves. A volume has at most one.
pub(crate) async fn take_requested(VolumeTask { node, manager, name }: VolumeTask) -> Outcome {
    let Some(id) = manager.upgrade().and_then(|it| requested(&it.consensus().latest(), node.name(), &name)) else {
        return Outcome::Done;
    };
    Coordinator { node, manager, volume: name, id }.run().await;
    Outcome::RepeatAfter(Duration::ZERO)
}

fn requested(state: &ClusterState, node: &str, name: &str) -> Option<u64> {
    let volume = state.catalog.volumes.get(name).filter(|_| catalog::holder(state, name) == Some(node))?;
    volume.snapshots.values().find(|it| it.state == SnapshotState::Requested).map(|it| it.id)
}

struct Coordinator {
    node: Arc<Node>,
    manager: Weak<Manager>,
    volume: String,
    id: u64,
}

impl Coordinator {
    async fn run(self) {
        let volume = self.volume.as_str();
        let id = self.id;
        let node = self.node.name();
        let outcome = match self.begin().await {
            Ok((snapshot, epoch, version)) => self.take(&snapshot, version).await.map(|mut capture| {
                capture.epoch = epoch;
                capture
            }),
            // The entry may have been committed all the same. If not, recording this changes nothing.
            Err(reason) => {
                sleep(RETRY_DELAY).await;
                Err(reason)
            }
        };
        let is_full = outcome.as_ref().is_err_and(|error| shimai_model::Error::from(error).kind == ErrorKind::NoSpace);
        let outcome = outcome.map_err(|error| error.to_string());
        if let Err(reason) = &outcome {
            tracing::warn!(resource = volume, "cannot take a snapshot: {reason}");
        }
        commit(&self.manager, |edit| {
            catalog::record_capture(edit, volume, id, node, &outcome);
            if is_full {
                catalog::record_lack_of_space(edit, volume, id);
            }
        })
        .await;
    }

    /// Returns the snapshot, the epoch of the grant, and a version of the catalog that has the snapshot.
    async fn begin(&self) -> Result<(Snapshot, u64, u64), SnapshotError> {
        let manager = self.manager.upgrade().ok_or(SnapshotError::ManagerStopped)?;
        let begun =
            manager.update_catalog(|edit| catalog::begin_snapshot(edit, &self.volume, self.id, self.node.name()));
        let (snapshot, epoch) = begun.await?;
        Ok((snapshot, epoch, manager.consensus().latest().catalog.version))
    }

    async fn take(&self, snapshot: &Snapshot, version: u64) -> Result<Capture, SnapshotError> {
        let running = wait_until_serving(&self.node, &self.volume).await?;
        let file_system = VolumeMount::find(&self.node, &self.volume).await?;
        if let Some(file_system) = &file_system {
            file_system.flush().await?;
        }
        let mut parts: BTreeMap<String, DiskId> =
            snapshot.parts.iter().map(|(node, it)| (node.clone(), it.disk.id)).collect();
        let prepare = |disk| Question::Prepare { volume: self.volume.clone(), disk, version };
        if let Some((node, reason)) = self.ask_all(&parts, prepare, PREPARE_TIMEOUT).await.pop_first() {
            return Err(match reason {
                SnapshotError::Offline { .. } => SnapshotError::LostMeanwhile { node },
                reason => SnapshotError::OnNode { node, source: Box::new(reason) },
            });
        }
        crash_point("snapshot:prepared");
        self.wait_for_group(snapshot, Stage::Prepared, GROUP_PREPARE_TIMEOUT).await?;

        let began = Instant::now();
        let frozen = match &file_system {
            Some(file_system) => Some(file_system.freeze().await?),
            None => None,
        };
        crash_point("snapshot:frozen");
        let captured = self.capture_while_paused(snapshot, &running, &mut parts).await;
        // Thawing writes to the volume, so it comes after the pause.
        if let Some(frozen) = frozen {
            frozen.thaw().await?;
        }
        let mut capture = captured?;
        capture.pause_micros = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        capture.was_frozen = file_system.is_some();
        Ok(capture)
    }

    /// Waits until the Primaries of all volumes of the snapshot's group have reached `stage`, or one has failed.
    async fn wait_for_group(&self, snapshot: &Snapshot, stage: Stage, limit: Duration) -> Result<(), SnapshotError> {
        let Some(group) = &snapshot.group else { return Ok(()) };
        let arrival =
            Arrival { id: group.id, stage, party: self.volume.clone(), parties: group.volumes.clone(), limit };
        let has_failed =
            |state: &ClusterState| catalog::group_members(&state.catalog, snapshot).len() < group.volumes.len();
        tokio::select! {
            result = arrival.wait_on(&self.manager, &group.barrier_node) => result,
            _ = wait_for_state(&self.manager, has_failed) => Err(SnapshotError::Cancelled),
        }
    }

    /// Returns the nodes whose parts are void, and the checkpoint.
    async fn capture_while_paused(
        &self,
        snapshot: &Snapshot,
        running: &RunningResource,
        parts: &mut BTreeMap<String, DiskId>,
    ) -> Result<Capture, SnapshotError> {
        let (drained, pause) = engine_reply();
        let request = SnapshotRequest::PauseWrites { limit: PAUSE_LIMIT, drained };
        running.request_snapshot(request)?;
        pause.await?;
        crash_point("snapshot:paused");
        let group = self.wait_for_group(snapshot, Stage::Paused, GROUP_PAUSE_TIMEOUT);
        let captured = tokio::try_join!(group, self.capture(snapshot, running, parts)).map(|((), it)| it);
        crash_point("snapshot:captured");
        let (callback, resumed) = engine_reply();
        running.request_snapshot(SnapshotRequest::ResumeWrites(callback))?;
        resumed.await.and(captured)
    }

    async fn capture(
        &self,
        snapshot: &Snapshot,
        running: &RunningResource,
        parts: &mut BTreeMap<String, DiskId>,
    ) -> Result<Capture, SnapshotError> {
        let before = confirmed_status(running, |peer| parts.contains_key(peer)).await?;
        let mut failures = outdated_parts(&before, parts);
        parts.retain(|node, _| !failures.contains_key(node));
        let mut capture = Capture::default();
        let tracking = parts.first_key_value().filter(|_| snapshot.is_for_backup);
        if let Some((node, disk)) = tracking {
            capture.checkpoint_at = checkpoint::request(&self.manager, &self.volume, node, *disk).await;
        }
        let errors = self.ask_all(parts, |disk| Question::Capture { disk }, CAPTURE_TIMEOUT).await;
        failures.extend(errors.into_iter().map(|(node, error)| (node, error.to_string())));
        failures.extend(outdated_parts(&running.status().await?, parts));
        capture.checkpoint_at.take_if(|_| tracking.is_some_and(|(node, _)| failures.contains_key(node)));
        capture.failures = failures;
        Ok(capture)
    }

    /// Asks the nodes of all parts at once, and returns the errors by node.
    async fn ask_all(
        &self,
        parts: &BTreeMap<String, DiskId>,
        question: impl Fn(DiskId) -> Question,
        limit: Duration,
    ) -> BTreeMap<String, SnapshotError> {
        let mut calls = JoinSet::new();
        for (node, disk) in parts {
            let manager = self.manager.clone();
            let node = node.clone();
            let question = question(*disk);
            let volume = self.volume.clone();
            calls.spawn(boxed(async move {
                ask(&manager, &volume, &node, &question, limit).await.err().map(|reason| (node, reason))
            }));
        }
        calls.join_all().await.into_iter().flatten().collect()
    }
}

pub(super) async fn wait_until_serving(node: &Node, volume: &str) -> Result<Arc<RunningResource>, SnapshotError> {
    let deadline = Instant::now() + SERVING_TIMEOUT;
    loop {
        let running = node.find(volume).ok_or(SnapshotError::NotRunning)?;
        let status = running.status().await?;
        let obstacle = match status.role {
            Role::Primary if !status.suspended.any() => return Ok(running),
            Role::Primary => SnapshotError::Suspended { volume: volume.into() },
            _ => SnapshotError::NotPrimary,
        };
        if Instant::now() >= deadline {
            return Err(obstacle);
        }
        sleep(10 * POLL_INTERVAL).await;
    }
}

/// Returns the status once the awaited peers have confirmed all writes, or have taken too long.
pub(super) async fn confirmed_status(
    running: &RunningResource,
    is_awaited: impl Fn(&str) -> bool,
) -> Result<ResourceStatus, SnapshotError> {
    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    loop {
        let status = running.status().await?;
        if !status.peers.iter().any(|peer| is_awaited(&peer.name) && has_unconfirmed_writes(peer))
            || Instant::now() >= deadline
        {
            return Ok(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Asks one node. A node that the cluster has declared lost does not keep writes paused until `limit`.
async fn ask(
    manager: &Weak<Manager>,
    volume: &str,
    node: &str,
    question: &Question,
    limit: Duration,
) -> Result<(), SnapshotError> {
    tokio::select! {
        reply = ask_online(manager, node, question, limit) => reply,
        _ = wait_for_state(manager, |state| catalog::has_lost_disk(state, volume, node)) => {
            Err(SnapshotError::DiskLost { node: node.into() })
        }
    }
}

/// Whether acknowledged writes may not be on the peer's disk yet. Protocol C acknowledges none that early.
fn has_unconfirmed_writes(peer: &PeerStatus) -> bool {
    peer.protocol != Some('C') && peer.epochs > 0
}

/// The nodes of `parts` whose disks may lack a write of this Primary, each with the reason.
fn outdated_parts(status: &ResourceStatus, parts: &BTreeMap<String, DiskId>) -> BTreeMap<String, String> {
    let outdated = parts.keys().filter(|node| !is_current(status, node));
    outdated.map(|node| (node.clone(), SnapshotError::NotInSync { node: node.clone() }.to_string())).collect()
}

/// Whether the disk of `node` has every write of this Primary.
pub(super) fn is_current(status: &ResourceStatus, node: &str) -> bool {
    let has_every_write = |peer: &PeerStatus| {
        use ConnectionState::{Connected, VerifyS, VerifyT};
        let is_equal = peer.volumes.iter().all(|it| it.peer_disk == DiskState::UpToDate && it.out_of_sync_kib == 0);
        matches!(peer.connection, Connected | VerifyS | VerifyT) && is_equal && !has_unconfirmed_writes(peer)
    };
    match node == status.node_name {
        true => status.volumes.iter().all(|volume| volume.disk == DiskState::UpToDate),
        false => status.peers.iter().any(|peer| peer.name == node && has_every_write(peer)),
    }
}
