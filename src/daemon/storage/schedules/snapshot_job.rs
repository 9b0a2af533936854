//! One run of a snapshot schedule: takes the snapshot, and then deletes old ones.
//!
//! The space that a snapshot takes or frees depends on the pool and on the data, so the run measures the pools instead
//! of predicting it. `catalog::SnapshotRetention` has the decisions.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::catalog::{self, JobKind, PoolChange, SnapshotRetention, Volume};
use crate::cluster::state::ClusterState;
use crate::cluster::status::Timestamp;
use crate::daemon::host::error::RequestError;
use crate::daemon::host::membership;
use crate::daemon::storage::node::Node;
use crate::daemon::storage::{pools, snapshots};
use crate::io::date;
use crate::manager::Manager;

/// How long the nodes may take to free the disks of deleted snapshots.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Performs the run that was claimed at `start`, and returns the name of its snapshot.
pub(super) async fn run(node: &Arc<Node>, volume: &str, start: Timestamp) -> Result<String, RequestError> {
    let manager = membership::manager(node).await?;
    let state = manager.consensus().latest();
    let record = state.catalog().volume(volume)?;
    let name = snapshot_name(record, start);
    let retention = SnapshotRetention::new(volume, record, &name);
    let pools = measure_before(&manager, record).await;
    drop(manager);
    let created = snapshots::create_scheduled(node, volume, &name).await;
    // This also runs after a failure, because a lowered `--keep` may be what makes room.
    let deleted = delete_old_snapshots(node, volume, &retention, &pools).await;
    created.and(deleted).map(|()| name)
}

/// Prepares a rollback to `snapshot`: cancels a scheduled snapshot that is being taken, and waits until its run
/// has made room.
pub(in crate::daemon) async fn yield_to_rollback(
    node: &Node,
    volume: &str,
    snapshot: &str,
) -> Result<(), RequestError> {
    let manager = membership::manager(node).await?;
    let cancelled = manager.update_catalog(|edit| {
        let target = edit.catalog.volume(volume)?.snapshots.get(snapshot);
        let is_usable = target.is_some_and(|it| it.parts.values().all(|part| part.is_ready));
        if is_usable {
            catalog::cancel_scheduled_snapshot(edit, volume);
        }
        Ok(())
    });
    cancelled.await?;
    let (mut states, before) = (manager.consensus().state(), manager.consensus().latest());
    drop(manager);
    let Some(start) = running_since(&before, volume) else { return Ok(()) };
    // A run ends only after the nodes have freed what it has deleted.
    let has_ended = |state: &Arc<ClusterState>| running_since(state, volume) != Some(start);
    let _ = tokio::time::timeout(REMOVAL_TIMEOUT, async { states.wait_for(has_ended).await.is_ok() }).await;
    Ok(())
}

fn running_since(state: &ClusterState, volume: &str) -> Option<Timestamp> {
    let schedule = state.catalog().volumes.get(volume)?.schedules.get(&JobKind::Snapshot)?;
    catalog::claimed_by(state, schedule).and(schedule.last_start)
}

/// Returns `auto-YYYYMMDD-HHMMSS` in UTC, with a number appended if a clock that was set back has used that name.
fn snapshot_name(record: &Volume, start: Timestamp) -> String {
    let digits: String = date::date(start.0).chars().filter(char::is_ascii_digit).collect();
    let plain = format!("auto-{}-{}", &digits[..8], &digits[8..]);
    let (mut name, mut number) = (plain.clone(), 1);
    while record.snapshots.contains_key(&name) {
        number += 1;
        name = format!("{plain}-{number}");
    }
    name
}

/// Fails if it has deleted more than `--keep` asks for, so that the operator learns of the shorter history.
async fn delete_old_snapshots(
    node: &Node,
    volume: &str,
    retention: &SnapshotRetention,
    pools: &[PoolChange],
) -> Result<(), RequestError> {
    let manager = membership::manager(node).await?;
    let is_out_of_order = retention.is_out_of_order(manager.consensus().latest().catalog());
    let corrects_order = is_out_of_order && manager.supports_safety_level().await;
    let expired = manager.update_catalog(|edit| {
        if corrects_order {
            retention.correct_order(edit);
        }
        retention.delete_expired(edit);
        Ok(())
    });
    expired.await?;
    drop(manager);
    let mut result = Ok(());
    loop {
        wait_for_removals(node, volume).await?;
        let manager = membership::manager(node).await?;
        let pools = measure_after(&manager, volume, pools).await;
        match manager.update_catalog(|edit| Ok(retention.make_room(edit, &pools))).await? {
            Some(reason) => result = Err(reason.into()),
            None => return result,
        }
    }
}

/// Measures the pools that will get a part of the snapshot. One that cannot be measured is left out.
async fn measure_before(manager: &Manager, record: &Volume) -> Vec<PoolChange> {
    let (state, mut all) = (manager.consensus().latest(), Vec::new());
    for (node, copy) in &record.copies {
        let pool = copy.disk.pool.as_ref().unwrap_or(&record.pool);
        if catalog::is_online(&state, node)
            && let Ok(usage) = pools::usage_on(manager, node, pool).await
        {
            let mut change = PoolChange::default();
            (change.node, change.pool, change.before) = (node.clone(), pool.clone(), usage);
            all.push(change);
        }
    }
    all
}

/// Measures the pools again. A node that still has a disk to free is left out, because its pool would seem too full.
async fn measure_after(manager: &Manager, volume: &str, earlier: &[PoolChange]) -> Vec<PoolChange> {
    let (state, mut all) = (manager.consensus().latest(), Vec::new());
    for change in earlier {
        if !is_removing(&state, volume, &change.node)
            && let Ok(usage) = pools::usage_on(manager, &change.node, &change.pool).await
        {
            let mut change = change.clone();
            change.after = usage;
            all.push(change);
        }
    }
    all
}

fn is_removing(state: &ClusterState, volume: &str, node: &str) -> bool {
    state.catalog().tombstones.values().any(|it| it.node == node && it.disk.volume == volume)
}

/// Waits until the online nodes have freed the deleted disks of a volume, or until the timeout.
async fn wait_for_removals(node: &Node, volume: &str) -> Result<(), RequestError> {
    let mut states = membership::manager(node).await?.consensus().state();
    let is_done = |state: &Arc<ClusterState>| {
        !state.members.keys().any(|node| catalog::is_online(state, node) && is_removing(state, volume, node))
    };
    let _ = tokio::time::timeout(REMOVAL_TIMEOUT, async { states.wait_for(is_done).await.is_ok() }).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheduled_snapshot_is_named_after_its_start_in_utc() {
        let mut volume = Volume::default();
        for expected in ["auto-20000229-000007", "auto-20000229-000007-2", "auto-20000229-000007-3"] {
            assert_eq!(snapshot_name(&volume, Timestamp(951_782_407)), expected);
            volume.snapshots.entry(expected.into()).or_default();
        }
    }
}
