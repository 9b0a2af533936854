//! Snapshots of the volumes in the catalog.
//!
//! ```text
//!   command ─▶ Requested ─▶ the Primary (`coordinator`): prepare all ─▶ freeze ─▶ pause ─▶ capture all ─▶ resume ─▶ thaw
//!                                         each node (`part`): a fast snapshot, or a copy or layer while writes continue ─▶ ready
//! ```
//!
//! The command only waits, so its client or its daemon may die. No log entry is written while writes are paused.
//! Afterwards, `reconciler` checks that the parts still exist, `scrub` that they are intact, and `transfer`
//! brings them to new copies.
//!
//! Not here: the decisions (`cluster::catalog`), and rollback and clone, which are operations on a volume.

mod barrier;
mod checkpoint;
mod checksums;
mod chunk;
mod condition;
mod coordinator;
mod cost;
mod entries;
mod error;
mod exports;
mod fetch;
mod freeze;
mod healing;
mod parents;
mod part;
mod part_reader;
mod part_table;
mod received_layer;
mod reconciler;
mod resync;
mod scrub;
mod scrub_records;
mod spare_disks;
mod transfer;
mod verify;
mod wait;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shimai_cluster::catalog::{self, DiskId, Edit};
use shimai_cluster::state::ClusterState;
use shimai_engine::{ReplyCallback, SnapshotRequest};
use shimai_io::task::{spawn, spawn_blocking};
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
pub(crate) use shimai_manager::agents::thaw_leftovers;
use shimai_manager::consensus::MemberCall;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

pub(crate) use self::checksums::{FilledDisk, SnapshotChecksums, require_no_placeholders};
pub(crate) use self::condition::Condition;
pub(crate) use self::coordinator::take_requested;
pub(crate) use self::cost::{Cost, Shortage};
pub(crate) use self::error::SnapshotError;
pub(crate) use self::exports::Exported;
pub(crate) use self::fetch::Download;
pub(crate) use self::freeze::BackupFreeze;
pub(crate) use self::healing::heal_all_parts;
pub(crate) use self::parents::{need_of, pinned_parts};
pub(crate) use self::reconciler::keep_parts;
pub(crate) use self::resync::{resync_hook, resync_problem};
pub(crate) use self::scrub_records::{bad_blocks_by_snapshot, damaged_snapshots, healing_warnings};
pub(crate) use self::spare_disks::{PartCheck, PartDamage};
pub(crate) use self::transfer::TransferError;
pub(crate) use self::verify::verify_snapshots;
pub(crate) use self::wait::{create_scheduled, update_exports, wait_until_finished};
use super::node::Node;
use super::turns::Turns;
use crate::host::member_calls;
use crate::resources::running::RunningResource;

pub(crate) const TOPIC: &str = "snapshot";

/// How long a member may take to apply the entry that a question is based on.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a change of the catalog is tried again, usually for lack of quorum.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// This daemon's work on snapshots.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    barriers: barrier::Barriers,
    /// Held while a file system is frozen, by volume.
    freeze_turns: Turns,
    /// The parts that a task is building here.
    parts: Mutex<BTreeMap<DiskId, part::PartEntry>>,
    /// The parts on which layers are being built, each with their number.
    parents: Mutex<BTreeMap<DiskId, usize>>,
    recent_chains: transfer::RecentChains,
    /// Why the snapshot before a resync has failed, by volume.
    resync_problems: Mutex<BTreeMap<String, String>>,
    /// Why a snapshot cannot be copied to this node, by volume.
    transfer_problems: Mutex<BTreeMap<String, String>>,
    /// The progress of the snapshot that is being copied to this node, by volume.
    transfer_percents: Mutex<BTreeMap<String, u8>>,
    /// The last attempt for each incoming disk, by volume.
    transfer_attempts: Mutex<BTreeMap<String, BTreeMap<DiskId, reconciler::Attempt>>>,
    /// Held during a transfer, by pool.
    transfer_turns: Turns,
    /// Held while a list of exports is read from the state and sent to a resource.
    export_turn: Mutex<()>,
    /// Held during a step of a scrub or a verify, by part.
    check_turns: Turns,
    scrubs: scrub_records::ScrubRecords,
    /// Notified when a reader has found lost checksums, or a schedule has begun a scrub.
    scrub_wanted: Arc<Notify>,
    /// When a question for the checksums of a part has last timed out.
    silent_parts: Mutex<BTreeMap<DiskId, Instant>>,
}

/// A question to a node that has a part of a snapshot. `version` is the version of the catalog that it must have first.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Question {
    /// Do everything that can be done before writes are paused.
    Prepare { volume: String, disk: DiskId, version: u64 },
    /// Writes are paused: keep the data as it is.
    Capture { disk: DiskId },
    /// Writes are paused: create the checkpoint of this part's snapshot, and reply with its date.
    Checkpoint { volume: String, disk: DiskId },
    /// The reply comes when all parties have arrived at the barrier.
    Arrive(barrier::Arrival),
    /// Freeze the file system until `node` has created a checkpoint. The reply says whether it was frozen.
    Freeze { volume: String, node: String, id: u64 },
    /// Flush the device of the migratable attachment `id`.
    FlushDevice { volume: String, id: u64 },
    /// Check and heal a ready part from this block on.
    CheckPart { check: PartCheck, first: u64 },
    /// The reply is this block of a disk that has a tombstone.
    ReadSpare { disk: DiskId, block: u64 },
    /// The reply is the number of bytes copied.
    Progress { disk: DiskId },
    /// Update the exports. The reply is their URIs by snapshot name.
    Export { volume: String, version: u64 },
    /// The reply is the chunk of a ready part at this offset, in binary.
    Read { volume: String, disk: DiskId, offset: u64 },
    /// The reply is the byte 1 if a ready part has a bad sector in the block at this offset.
    IsUnreadable { volume: String, disk: DiskId, offset: u64 },
    /// The reply has the checksums of these blocks of a ready part, in binary.
    Checksums { volume: String, disk: DiskId, blocks: std::ops::Range<u64> },
    /// The reply says whether a ready part has lost checksums of these blocks. Members up to 0.5.0 refuse it.
    TableState { volume: String, disk: DiskId, blocks: std::ops::Range<u64> },
    /// Check and heal a ready part for a short time, from this block on.
    Verify { volume: String, disk: DiskId, block: u64 },
    /// The reply is the [`Condition`] of a part. With `scrubs`, an unread one is scrubbed now.
    Condition { volume: String, disk: DiskId, version: u64, scrubs: bool },
    /// The reply is the [`Cost`] of a ready part, or of the next snapshot.
    Cost { volume: String, part: Option<DiskId>, version: u64 },
    /// The reply is the [`Shortage`] that delays the removal of a part, if any.
    Shortage { part: catalog::Disk, version: u64 },
}

/// Why a snapshot of a volume cannot be copied to this node, if so.
pub(crate) fn transfer_problem(node: &Node, volume: &str) -> Option<String> {
    node.snapshots.transfer_problems.lock().get(volume).cloned()
}

/// The progress of the snapshot of a volume that is being copied to this node.
pub(crate) fn transfer_percent(node: &Node, volume: &str) -> Option<u8> {
    node.snapshots.transfer_percents.lock().get(volume).copied()
}

/// Whether a task may still create or write this disk, or builds a layer on it, so that it must not be removed yet.
pub(crate) fn is_busy(node: &Node, disk: DiskId) -> bool {
    node.snapshots.parts.lock().contains_key(&disk) || node.snapshots.parents.lock().contains_key(&disk)
}

/// Runs until the manager ends.
pub(crate) async fn run(node: Weak<Node>, manager: Weak<Manager>) {
    tokio::join!(scrub::run(&node, &manager), discard_stalled(&manager));
}

/// Handles another member's question about a snapshot.
pub(crate) fn serve_call(node: Arc<Node>, question: Question, call: MemberCall) {
    match question {
        Question::Prepare { volume, disk, version } => _ = spawn(part::build(node, volume, disk, version, call)),
        Question::Capture { disk } => part::capture(&node, disk, call),
        Question::Checkpoint { volume, disk } => _ = spawn(checkpoint::serve(node, volume, disk, call)),
        Question::Arrive(arrival) => _ = spawn(barrier::serve(node, arrival, call)),
        Question::Freeze { volume, node: reader, id } => _ = spawn(freeze::serve(node, volume, reader, id, call)),
        Question::FlushDevice { volume, id } => _ = spawn(freeze::serve_flush(node, volume, id, call)),
        Question::CheckPart { check, first } => _ = spawn(check.serve(node, first, call)),
        Question::ReadSpare { disk, block } => _ = spawn(spare_disks::serve_block(node, disk, block, call)),
        Question::Progress { disk } => member_calls::reply(call, Ok(part::copied_bytes(&node, disk))),
        Question::Read { volume, disk, offset } => transfer::serve(node, volume, disk, offset, call),
        Question::IsUnreadable { volume, disk, offset } => {
            spawn_blocking(move || call.answer(vec![u8::from(transfer::is_unreadable(&node, &volume, disk, offset))]));
        }
        Question::Checksums { volume, disk, blocks } => part_reader::serve(node, volume, disk, blocks, call),
        Question::TableState { volume, disk, blocks } => {
            spawn_blocking(move || match part_table::state(&node, &volume, disk, blocks) {
                Ok(state) => call.answer(serde_json::to_vec(&state).expect("it has no maps")),
                Err(error) => call.refuse(error.to_string()),
            });
        }
        Question::Verify { volume, disk, block } => _ = spawn(verify::serve(node, volume, disk, block, call)),
        Question::Condition { volume, disk, version, scrubs } => {
            spawn(
                async move { member_calls::reply(call, condition::of_part(node, (volume, disk), version, scrubs).await) },
            );
        }
        Question::Cost { volume, part, version } => {
            let cost = cost::measure(node, volume, part, version);
            spawn(async move { member_calls::reply(call, cost.await.map_err(|error| (&error).into())) });
        }
        Question::Shortage { part, version } => {
            let shortage = cost::find_shortage(node, part, version);
            spawn(async move { member_calls::reply(call, shortage.await.map_err(|error| (&error).into())) });
        }
        Question::Export { volume, version } => {
            spawn(async move {
                member_calls::reply(
                    call,
                    exports::update(&node, &volume, version).await.map_err(|error| (&error).into()),
                )
            });
        }
    }
}

/// While this member is the leader, discards the snapshots that no daemon can finish.
async fn discard_stalled(manager: &Weak<Manager>) {
    let watch = |manager: Arc<Manager>| (manager.consensus().state(), manager.consensus().leadership());
    let Some((mut states, mut leadership)) = manager.upgrade().map(watch) else { return };
    loop {
        let is_leader = leadership.current_and_update().leader_term.is_some();
        let state = states.current_and_update();
        if is_leader && catalog::has_stalled_snapshots(&state) {
            commit(manager, catalog::advance_snapshots).await;
        }
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            result = leadership.changed() => if result.is_err() { return },
        }
    }
}

/// Commits a change that can be repeated. Tries until it succeeds or the manager ends.
async fn commit(manager: &Weak<Manager>, change: impl Fn(&mut Edit<'_>) + Send + Sync) {
    while let Some(manager) = manager.upgrade() {
        let apply = |edit: &mut Edit<'_>| {
            change(edit);
            Ok(())
        };
        if manager.update_catalog(apply).await.is_ok() {
            return;
        }
        let stopped = manager.stopped();
        drop(manager);
        if tokio::time::timeout(RETRY_DELAY, stopped).await.is_ok() {
            return;
        }
    }
}

/// Waits for a state that satisfies `condition`. Returns `None` if the manager ends first.
async fn wait_for_state(
    manager: &Weak<Manager>,
    condition: impl Fn(&ClusterState) -> bool + Send,
) -> Option<Arc<ClusterState>> {
    let (mut states, stopped) = manager.upgrade().map(|it| (it.consensus().state(), it.stopped()))?;
    tokio::select! {
        state = states.wait_for(move |state| condition(state)) => state.ok().map(|state| Arc::clone(&state)),
        () = stopped => None,
    }
}

/// Asks one node, and stops waiting when the cluster declares it lost.
async fn ask_online<R: DeserializeOwned>(
    manager: &Weak<Manager>,
    node: &str,
    question: &Question,
    limit: Duration,
) -> Result<R, SnapshotError> {
    let running = manager.upgrade().ok_or(SnapshotError::ManagerStopped)?;
    tokio::select! {
        reply = member_calls::ask_on_topic(&running, node, TOPIC, question, limit) => reply.map_err(SnapshotError::Call),
        _ = wait_for_state(manager, |state| !catalog::is_online(state, node)) => Err(SnapshotError::Offline { node: node.into() }),
    }
}

/// Returns this node's manager and its state, once the catalog has at least `version`.
async fn caught_up(node: &Node, version: u64) -> Result<(Weak<Manager>, Arc<ClusterState>), SnapshotError> {
    let manager = Arc::downgrade(&node.try_manager().ok_or(SnapshotError::ManagerStopped)?);
    let waiting = wait_for_state(&manager, move |state| state.catalog.version >= version);
    match tokio::time::timeout(CATCH_UP_TIMEOUT, waiting).await {
        Ok(state) => Ok((manager, state.ok_or(SnapshotError::ManagerStopped)?)),
        Err(_) => Err(SnapshotError::Lagging { node: node.name().to_owned() }),
    }
}

/// Returns a callback for the resource's thread, and a future for its result.
fn engine_reply() -> (ReplyCallback, impl Future<Output = Result<(), SnapshotError>> + Send) {
    let (sender, receiver) = oneshot::channel();
    let callback: ReplyCallback = Box::new(move |result| drop(sender.send(result)));
    let result = async move {
        match receiver.await {
            Ok(result) => result.map_err(SnapshotError::Refused),
            Err(_) => Err(SnapshotError::NotRunning),
        }
    };
    (callback, result)
}

/// Makes the checksums on a volume's disk current. In a snapshot of that disk, open regions would have only hints.
async fn close_checksums(running: &RunningResource) -> Result<(), SnapshotError> {
    let (callback, closed) = engine_reply();
    running.request_snapshot(SnapshotRequest::CloseChecksums(callback))?;
    closed.await
}

/// Starts blocking work on its own thread at once, and returns a future for its result.
fn blocking<T: Send + 'static, E: Into<SnapshotError> + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> impl Future<Output = Result<T, SnapshotError>> + Send {
    let task = spawn_blocking(work);
    async move { task.await?.map_err(Into::into) }
}
