//! One run of a snapshot schedule: takes the snapshot, and then deletes old ones.
//!
//! The space that a snapshot takes or frees depends on the pool and on the data, so the run measures the pools instead
//! of predicting it. `catalog::SnapshotRetention` has the decisions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::{self, PoolChange, Schedule, ScheduleId, SnapshotRetention, Tombstone, Volume};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_io::date;
use shimai_manager::Manager;
use shimai_model::Error;
use tokio::time::Instant;

use super::last_intact;
use crate::host::error::RequestError;
use crate::host::membership;
use crate::storage::node::Node;
use crate::storage::snapshots::Shortage;
use crate::storage::{pools, snapshots};

/// How long the nodes may take to free the disks of deleted snapshots.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a run asks the nodes meanwhile whether a merge has no room.
const SHORTAGE_INTERVAL: Duration = Duration::from_secs(1);

/// Performs the claimed run of a schedule of `owner`, and returns the name of its snapshot.
pub(super) async fn run(
    node: &Arc<Node>,
    owner: &str,
    id: &ScheduleId,
    schedule: &Schedule,
) -> Result<String, RequestError> {
    let manager = membership::manager(node).await?;
    let state = manager.consensus().latest();
    let mut volumes = vec![(owner, state.catalog.volume(owner)?)];
    for volume in &schedule.with {
        let missing = || {
            Error::new(format!(
                "the volume {volume} no longer exists; delete this schedule, and create it again without that volume"
            ))
        };
        volumes.push((volume.as_str(), state.catalog.volumes.get(volume).ok_or_else(missing)?));
    }
    let name = snapshot_name(&volumes, id, schedule.last_start.unwrap_or_default());
    let mut retentions = Vec::new();
    for (volume, record) in volumes {
        let retention = SnapshotRetention::new(volume, record, id.series(owner, volume), &name);
        retentions.push((volume, retention, measure_before(&manager, record).await));
    }
    let weak_manager = Arc::downgrade(&manager);
    drop(manager);
    let mut result = snapshots::create_scheduled(node, owner, &schedule.with, &name, id).await;
    // The snapshots of a group have one name, and are deleted together.
    let mut spared = Vec::new();
    for (volume, retention, _) in &retentions {
        let (names, error) = last_intact::find(&weak_manager, node.name(), volume, retention).await;
        spared.extend(names);
        result = result.and(error.map_or(Ok(()), |error| Err(error.into())));
    }
    if weak_manager.strong_count() == 0 {
        // The search has ended early, and the next manager must not delete by its result.
        return Err(RequestError::Interrupted);
    }
    // This also runs after a failure, because a lowered `--keep` may be what makes room.
    let names: Vec<&str> = retentions.iter().map(|it| it.0).collect();
    for (_, retention, pools) in &mut retentions {
        retention.spare(&spared);
        result = result.and(delete_old_snapshots(node, &names, retention, pools).await);
    }
    result.map(|()| name)
}

/// Cancels the scheduled snapshot that is being taken, if the target of a rollback is usable.
pub(crate) fn cancel_for_rollback(
    edit: &mut catalog::Edit<'_>,
    volume: &str,
    snapshot: &str,
) -> Result<(), shimai_model::Error> {
    let target = edit.catalog.volume(volume)?.snapshots.get(snapshot);
    if target.is_some_and(|it| it.parts.values().all(|part| part.is_ready)) {
        catalog::cancel_scheduled_snapshot(edit, volume);
    }
    Ok(())
}

/// Prepares a rollback to `snapshot`: cancels a scheduled snapshot that is being taken, and waits until its run
/// has made room.
pub(crate) async fn yield_to_rollback(node: &Node, volume: &str, snapshot: &str) -> Result<(), RequestError> {
    let manager = membership::manager(node).await?;
    let cancelled = manager.update_catalog(|edit| cancel_for_rollback(edit, volume, snapshot));
    cancelled.await?;
    let mut states = manager.consensus().state();
    let before = manager.consensus().latest();
    drop(manager);
    let Some(start) = running_since(&before, volume) else { return Ok(()) };
    // A run ends only after the nodes have freed what it has deleted.
    let has_ended = |state: &Arc<ClusterState>| running_since(state, volume) != Some(start);
    let _ = tokio::time::timeout(REMOVAL_TIMEOUT, async { states.wait_for(has_ended).await.is_ok() }).await;
    Ok(())
}

fn running_since(state: &ClusterState, volume: &str) -> Option<Timestamp> {
    catalog::snapshot_schedules_of(&state.catalog, volume)
        .find_map(|(.., it)| catalog::claimed_by(state, it).and(it.last_start))
}

/// Returns `auto-[NAME-]YYYYMMDD-HHMMSS` in UTC, with a number appended if one of the volumes has used that name.
fn snapshot_name(volumes: &[(&str, &Volume)], id: &ScheduleId, start: Timestamp) -> String {
    let prefix = id.name.as_ref().map_or_else(|| "auto".to_owned(), |name| format!("auto-{name}"));
    let digits: String = date::date(start.0).chars().filter(char::is_ascii_digit).collect();
    let plain = format!("{prefix}-{}-{}", &digits[..8], &digits[8..]);
    let mut name = plain.clone();
    let mut number = 1;
    while volumes.iter().any(|(_, record)| record.snapshots.contains_key(&name)) {
        number += 1;
        name = format!("{plain}-{number}");
    }
    name
}

/// Fails if it has deleted more than `--keep` asks for, so that the operator learns of the shorter history.
async fn delete_old_snapshots(
    node: &Node,
    volumes: &[&str],
    retention: &SnapshotRetention,
    pools: &[PoolChange],
) -> Result<(), RequestError> {
    let manager = membership::manager(node).await?;
    let expired = manager.update_catalog(|edit| {
        retention.delete_expired(edit);
        Ok(())
    });
    expired.await?;
    drop(manager);
    let mut result = Ok(());
    loop {
        let blocked = wait_for_removals(node, volumes).await?;
        let manager = membership::manager(node).await?;
        let pools = measure_after(&manager, volumes, pools, &blocked).await;
        match manager.update_catalog(|edit| Ok(retention.make_room(edit, &pools))).await? {
            Some(reason) => result = Err(reason.into()),
            None => return result,
        }
    }
}

/// Measures the pools that will get a part of the snapshot. One that cannot be measured is left out.
async fn measure_before(manager: &Manager, record: &Volume) -> Vec<PoolChange> {
    let state = manager.consensus().latest();
    let mut all = Vec::new();
    for (node, copy) in &record.copies {
        let pool = copy.disk.pool.as_ref().unwrap_or(&record.pool);
        if catalog::is_online(&state, node)
            && let Ok(usage) = pools::usage_on(manager, node, pool).await
        {
            let change = PoolChange { node: node.clone(), pool: pool.clone(), before: usage, ..PoolChange::default() };
            all.push(change);
        }
    }
    all
}

/// Measures the pools again. A node that is still freeing a disk is left out, because its pool would seem too full.
async fn measure_after(
    manager: &Manager,
    volumes: &[&str],
    earlier: &[PoolChange],
    blocked: &BTreeSet<String>,
) -> Vec<PoolChange> {
    let state = manager.consensus().latest();
    let mut all = Vec::new();
    for change in earlier {
        let is_merge_blocked = blocked.contains(&change.node);
        if (is_merge_blocked || removals(&state, volumes).all(|it| it.node != change.node))
            && let Ok(usage) = pools::usage_on(manager, &change.node, &change.pool).await
        {
            let mut change = change.clone();
            (change.after, change.is_merge_blocked) = (usage, is_merge_blocked);
            all.push(change);
        }
    }
    all
}

/// The deleted disks of the volumes that online nodes have yet to free.
fn removals<'a>(state: &'a ClusterState, volumes: &'a [&str]) -> impl Iterator<Item = &'a Tombstone> {
    state.catalog.tombstones.values().filter(move |it| {
        volumes.contains(&it.disk.volume.as_str())
            && catalog::is_online(state, &it.node)
            && catalog::volume_of_former_copy(state, &it.disk).is_none()
    })
}

/// Waits until each online node has freed the deleted disks of the volumes or lacks the room for a merge, or until the timeout.
/// Returns the nodes that lack it.
async fn wait_for_removals(node: &Node, volumes: &[&str]) -> Result<BTreeSet<String>, RequestError> {
    let mut states = membership::manager(node).await?.consensus().state();
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    let mut blocked = BTreeSet::new();
    while Instant::now() < deadline {
        let is_done = |state: &Arc<ClusterState>| removals(state, volumes).all(|it| blocked.contains(&it.node));
        if tokio::time::timeout(SHORTAGE_INTERVAL, async { states.wait_for(is_done).await.is_ok() }).await.is_ok() {
            break;
        }
        let manager = membership::manager(node).await?;
        let state = manager.consensus().latest();
        for Tombstone { node, disk, .. } in Vec::from_iter(removals(&state, volumes)) {
            if Shortage::ask(&manager, node, disk.clone()).await.is_some() {
                blocked.insert(node.clone());
            }
        }
    }
    Ok(blocked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheduled_snapshot_is_named_after_its_start_in_utc() {
        let mut volume = Volume::default();
        for expected in ["auto-20000229-000007", "auto-20000229-000007-2", "auto-20000229-000007-3"] {
            assert_eq!(snapshot_name(&[("data", &volume)], &ScheduleId::default(), Timestamp(951_782_407)), expected);
            volume.snapshots.entry(expected.into()).or_default();
        }
    }
}
