//! Keeps a schedule from deleting a snapshot while a backup that no schedule has claimed reads it.
//!
//! A hold belongs to one run of a daemon, like the claim of a schedule. So that of a failed node is void.

use super::schedules::is_running;
use super::{Edit, Snapshot, SnapshotHold};
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// Records that a backup on `node` reads a snapshot. `id` names the hold for [`release_snapshot`].
///
/// # Errors
/// The snapshot does not exist, or the node is offline.
pub fn hold_snapshot(edit: &mut Edit<'_>, volume: &str, snapshot: &str, node: &str, id: u64) -> Result<(), Error> {
    let state = edit.state;
    let incarnation = state.start_of(node).ok_or_else(|| Error::new("this node has no quorum"))?;
    let missing = || Error::of(ErrorKind::NotFound, format!("the snapshot {volume}@{snapshot} was deleted"));
    let holds = &mut edit.volume(volume)?.snapshots.get_mut(snapshot).ok_or_else(missing)?.holds;
    holds.retain(|hold| state.start_of(&hold.node) == Some(hold.incarnation));
    holds.push(SnapshotHold { id, node: node.to_owned(), incarnation });
    Ok(())
}

/// Removes the hold `id`, if the snapshot still has it.
pub fn release_snapshot(edit: &mut Edit<'_>, volume: &str, snapshot: &str, id: u64) {
    if let Some(snapshot) = edit.catalog.volumes.get_mut(volume).and_then(|it| it.snapshots.get_mut(snapshot)) {
        snapshot.holds.retain(|hold| hold.id != id);
    }
}

pub(super) fn is_held(state: &ClusterState, snapshot: &Snapshot) -> bool {
    snapshot.holds.iter().any(|hold| is_running(state, &hold.node, hold.incarnation))
}
