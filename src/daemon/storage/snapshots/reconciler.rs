//! Compares this node's parts of finished snapshots with the catalog, and runs the transfers that are due.
//!
//! Not here: which part belongs where (`cluster::catalog`).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::{self, Disk, DiskId, Edit, PartPresence, Snapshot, Volume};
use shimai_cluster::reconciler::{Duty, Outcome};
use shimai_cluster::state::ClusterState;
use shimai_io::task::spawn_blocking;
use shimai_manager::Manager;
use shimai_manager::consensus::CallError;
use tokio::time::Instant;

use super::transfer::{Transfer, TransferError, pool_of};
use crate::storage::node::Node;
use crate::storage::volumes::VolumeTask;

/// How often a node looks for its parts while their volume does not change.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How often a node looks again while one of its parts is missing or incoming, or a change could not be committed.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The longest pause after a transfer that a disk has failed. The pause grows with the time that the attempt took, because the next
/// one probably ends at the same bad sector or in the same full pool.
const TRANSFER_DELAY_MAX: Duration = Duration::from_secs(3600);

/// Makes one pass over the snapshots of a volume.
pub(crate) async fn keep_parts(VolumeTask { node, manager, name }: VolumeTask) -> Outcome {
    let applies =
        manager.upgrade().is_some_and(|it| Duty::SnapshotParts.applies(&it.consensus().latest(), node.name(), &name));
    let attempts = node.snapshots.transfer_attempts.lock().remove(&name).unwrap_or_default();
    let mut task = PartsTask { node, manager, name, attempts };
    if !applies {
        task.set_problem(None);
        return Outcome::Done;
    }
    let delay = task.run_once().await.unwrap_or(RETRY_DELAY);
    task.node.snapshots.transfer_attempts.lock().insert(task.name, task.attempts);
    Outcome::RepeatAfter(delay)
}

/// The work of this node on the finished snapshots of one volume.
struct PartsTask {
    node: Arc<Node>,
    manager: Weak<Manager>,
    name: String,
    /// The last attempt for each incoming disk.
    attempts: BTreeMap<DiskId, Attempt>,
}

#[derive(Debug)]
pub(super) struct Attempt {
    repeat_at: Instant,
    problem: Option<String>,
}

impl PartsTask {
    /// Commits the due changes, or else runs one transfer. Returns the pause before the next pass, or `None` without quorum.
    async fn run_once(&mut self) -> Option<Duration> {
        let state = self.manager.upgrade()?.current_state()?;
        let volume = state.catalog.volumes.get(&self.name)?;
        let node = Arc::clone(&self.node);
        let shared = Arc::clone(&state);
        let name = self.name.clone();
        let presence = spawn_blocking(move || find_disks(&node, &shared, &shared.catalog.volumes[&name])).await.ok()?;
        let changes = catalog::due_part_changes(&state, &self.name, self.node.name(), &presence);
        if !changes.is_empty() {
            return self.commit_changes(&presence).await;
        }
        let incoming = incoming_disks(volume, self.node.name());
        self.attempts.retain(|id, _| incoming.iter().any(|(_, disk)| disk.id == *id));
        self.set_problem(self.attempts.values().find_map(|attempt| attempt.problem.clone()));
        let repeat_at = |disk: &Disk| self.attempts.get(&disk.id).map(|attempt| attempt.repeat_at);
        let next = incoming.iter().min_by_key(|(_, disk)| repeat_at(disk)).copied();
        let due = next
            .filter(|(_, disk)| repeat_at(disk) <= Some(Instant::now()) && self.may_receive(&state, volume, &presence));
        if let Some((snapshot, disk)) = due {
            self.transfer(snapshot, disk).await;
            return Some(Duration::ZERO);
        }
        let is_settled =
            incoming.is_empty() && volume.snapshots.values().all(|it| !it.missing.contains_key(self.node.name()));
        Some(if is_settled { CHECK_INTERVAL } else { RETRY_DELAY })
    }

    /// A committed change wakes the task again at once.
    async fn commit_changes(&self, presence: &PartPresence) -> Option<Duration> {
        let manager = self.manager.upgrade()?;
        let volume = &self.name;
        self.set_problem(None);
        let change = |edit: &mut Edit<'_>| {
            catalog::change_parts(edit, volume, self.node.name(), presence);
            Ok(())
        };
        manager.update_catalog(change).await.ok().map(|()| RETRY_DELAY)
    }

    /// Whether the copy is in its pool and has its data. Its resync gets the bandwidth and the space first, and without its disk the
    /// pool `default`, which has no marker file, may be an empty mount point.
    fn may_receive(&self, state: &ClusterState, volume: &Volume, presence: &PartPresence) -> bool {
        let name = &self.name;
        let node = self.node.name();
        let has_data =
            if catalog::is_asynchronous(state, name, node) { catalog::is_filled } else { catalog::is_in_sync };
        has_data(state, name, node)
            && volume.copies.get(node).is_some_and(|copy| presence.get(&copy.disk.id) == Some(&true))
    }

    async fn transfer(&mut self, snapshot: &str, disk: &Disk) {
        let volume = &self.name;
        let started_at = Instant::now();
        let result = Transfer { node: &self.node, manager: &self.manager, volume, disk }.run().await;
        let delay = match result {
            Err(
                TransferError::Pool(_)
                | TransferError::RoomOfSchedule
                | TransferError::Read { .. }
                | TransferError::LostChecksums { .. }
                | TransferError::Call(CallError::Failed { .. }),
            ) => (10 * started_at.elapsed()).clamp(RETRY_DELAY, TRANSFER_DELAY_MAX),
            _ => RETRY_DELAY,
        };
        let problem = match result {
            Ok(()) | Err(TransferError::Cancelled | TransferError::NoSource) => None,
            Err(error) => Some(format!("cannot copy the snapshot {volume}@{snapshot} to this node: {error}")),
        };
        self.attempts.insert(disk.id, Attempt { repeat_at: Instant::now() + delay, problem });
    }

    fn set_problem(&self, problem: Option<String>) {
        let mut problems = self.node.snapshots.transfer_problems.lock();
        let Some(problem) = problem else { return drop(problems.remove(&self.name)) };
        if problems.insert(self.name.clone(), problem.clone()).as_ref() != Some(&problem) {
            tracing::warn!(resource = self.name, "{problem}; trying again");
        }
    }
}

/// The disks that a node has to fill, with the names of their snapshots, oldest first.
fn incoming_disks<'a>(volume: &'a Volume, node: &str) -> Vec<(&'a String, &'a Disk)> {
    let mut snapshots: Vec<(&String, &Snapshot)> = volume.snapshots.iter().collect();
    snapshots.sort_by_key(|(_, snapshot)| snapshot.order());
    snapshots.into_iter().filter_map(|(name, snapshot)| Some((name, snapshot.incoming.get(node)?))).collect()
}

/// Looks for this node's copy of a volume, and for its ready and missing parts. It blocks.
fn find_disks(node: &Node, state: &ClusterState, volume: &Volume) -> PartPresence {
    let parts = volume.snapshots.values().filter_map(|snapshot| {
        let ready = snapshot.parts.get(node.name()).filter(|part| part.is_ready).map(|part| &part.disk);
        Some((ready.or_else(|| snapshot.missing.get(node.name()))?, snapshot.size))
    });
    let copy = volume.copies.get(node.name()).map(|copy| (&copy.disk, 0));
    let mut layers = BTreeMap::new();
    let present = |(disk, size): (&Disk, u64)| Some((disk.id, is_present(node, state, disk, size, &mut layers)?));
    parts.chain(copy).filter_map(present).collect()
}

/// Whether a disk exists and is not truncated. A layer also needs its index and its ancestors. `None` if its pool is
/// unreachable. `layers` keeps the results for the next call.
fn is_present(
    node: &Node,
    state: &ClusterState,
    disk: &Disk,
    size: u64,
    layers: &mut BTreeMap<u64, bool>,
) -> Option<bool> {
    match std::fs::metadata(&disk.path) {
        Ok(found) => Some(!found.is_file() || found.len() >= size),
        Err(error) if disk.pool.is_none() => (error.kind() == std::io::ErrorKind::NotFound).then_some(false),
        // A logical volume may be inactive, and a file system unmounted.
        Err(_) => pool_of(node, state, disk).ok()?.is_whole(disk, size, layers).ok(),
    }
}
