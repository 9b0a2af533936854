//! Creates a checkpoint whose image equals a snapshot, so that the backups of snapshots can be incremental.
//!
//! One node creates it, and the other copies fetch it as usual. Invariant: the catalog records the checkpoint only if that node
//! has replied while writes were paused, and its part is valid. Without the record, a backup has another id and is full.

use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_backup::named;
use shimai_cluster::catalog::DiskId;
use shimai_cluster::status::Timestamp;
use shimai_io::clock;
use shimai_manager::Manager;
use shimai_manager::consensus::MemberCall;
use shimai_replica::event::Command;

use super::{Question, SnapshotError, ask_online};
use crate::host::member_calls::reply;
use crate::storage::node::Node;

/// With the timeouts of the confirmation and the capture, this stays below the limit of the pause.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Has the node of a part create the checkpoint, and returns its date.
pub(super) async fn request(manager: &Weak<Manager>, volume: &str, node: &str, disk: DiskId) -> Option<Timestamp> {
    let date = ask_online(manager, node, &Question::Checkpoint { volume: volume.into(), disk }, TIMEOUT).await;
    date.inspect_err(|error| tracing::warn!(resource = volume, "the backup of the snapshot will be full: {error}")).ok()
}

pub(super) async fn serve(node: Arc<Node>, volume: String, disk: DiskId, call: MemberCall) {
    reply(call, create(&node, &volume, disk).await.map_err(|error| (&error).into()));
}

async fn create(node: &Node, volume: &str, disk: DiskId) -> Result<Timestamp, SnapshotError> {
    let state = node.try_manager().ok_or(SnapshotError::ManagerStopped)?.consensus().latest();
    let snapshots = &state.catalog.volume(volume)?.snapshots;
    let found = snapshots.iter().find(|(_, it)| it.parts.values().any(|part| part.disk.id == disk));
    let name = found.ok_or(SnapshotError::Cancelled)?.0;
    let at = clock::time_of_day().as_secs();
    let running = node.find(volume).ok_or(SnapshotError::NotRunning)?;
    running.command(Command::Checkpoint(named::checkpoint(name, at, true))).await?;
    Ok(Timestamp(at))
}
