//! Moves a volume to another pool: replaces one disk after the other, that of the Primary last. The snapshots follow their copies.
//!
//! The progress is read from the cluster state alone, so any leader continues where the previous one has stopped.

use super::attachments::check_not_pinned;
use super::change::check_copy_is_online;
use super::create::{check_pool, check_pool_on, check_room};
use super::evacuation::filling;
use super::holding::Holding;
use super::{
    Activity, Edit, Goal, HostMove, NodeOffers, RequestRecord, Volume, holder, is_asynchronous, is_filled, is_online,
    plan_replace,
};
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The request that is moving a volume to another pool, if there is one. Its object is the pool.
#[must_use]
pub fn running_pool_move<'a>(state: &'a ClusterState, name: &str) -> Option<&'a RequestRecord> {
    let mut running = state.catalog.requests.iter().filter(|it| it.ended.is_none() && it.goal == Goal::InPool);
    running.find(|it| it.volume.as_deref() == Some(name))
}

/// The nodes whose copies are outside `pool`, in the order in which they move.
#[must_use]
pub fn copies_outside<'a>(state: &'a ClusterState, name: &str, pool: &str) -> Vec<&'a str> {
    let copies = state.catalog.volumes.get(name).into_iter().flat_map(|volume| &volume.copies);
    let outside = copies.filter(|(_, copy)| copy.disk.pool.as_deref() != Some(pool));
    let mut nodes = Vec::from_iter(outside.map(|(node, _)| node.as_str()));
    nodes.sort_by_key(|node| holder(state, name) == Some(*node));
    nodes
}

/// A copy that is offline, or lacks data.
pub(super) fn incomplete_copy<'a>(state: &ClusterState, name: &str, volume: &'a Volume) -> Option<&'a str> {
    let good = Holding::of_volume(state, name, volume).good_nodes();
    volume.copies.keys().map(String::as_str).find(|node| match is_asynchronous(state, name, node) {
        true => !is_online(state, node) || !is_filled(state, name, node),
        false => !good.contains(node),
    })
}

/// Checks that every disk can move, and plans the first step.
///
/// # Errors
/// A node lacks the pool or the room, a copy is not in sync, or an attachment keeps the Primary on its node.
pub fn plan_pool_move(edit: &mut Edit<'_>, name: &str, pool: &str, offers: &NodeOffers) -> Result<(), Error> {
    let state = edit.state;
    let volume = edit.state.catalog.volume(name)?;
    check_pool(&edit.catalog, pool)?;
    if let Some(other) = running_pool_move(state, name) {
        let id = other.id;
        let pool = other.object.as_deref().unwrap_or_default();
        let message = format!("{name} is being moved to the pool {pool}; wait for that, or cancel it");
        return Err(Error::of(ErrorKind::Busy, message).next(format!("operation wait {id:016x}")));
    }
    let nodes = copies_outside(state, name, pool);
    if !nodes.is_empty() {
        check_is_redundant(edit, name, volume)?;
        check_not_pinned(state, name, |node| nodes.contains(&node))?;
    }
    for node in nodes {
        check_pool_on(&edit.catalog, pool, node)?;
        check_room(&edit.catalog, offers, (pool, node), volume.stored_bytes(volume.size))?;
    }
    plan_pool_step(edit, name, pool, offers).map(drop)
}

fn check_is_redundant(edit: &Edit<'_>, name: &str, volume: &Volume) -> Result<(), Error> {
    volume.copies.keys().try_for_each(|node| check_copy_is_online(edit, name, node))?;
    if volume.copies.len() == 1 {
        let message = format!("{name} has only one copy, and its new disk must be filled from another");
        return Err(Error::new(message).next(format!("volume add-copy {name} NODE --pool POOL")));
    }
    if holder(edit.state, name).is_none() {
        let message = format!("{name} has no Primary, and its new disks are filled only while it is served");
        return Err(Error::new(message).next(format!("why {name}")));
    }
    let Some(node) = incomplete_copy(edit.state, name, volume) else { return Ok(()) };
    let message =
        format!("the copy of {name} on {node} is not in sync; try again when it is connected and has resynced");
    Err(Error::of(ErrorKind::Busy, message).next(format!("why {name}")))
}

/// How far a volume is with its move to `pool`. `None` if nothing is left to do.
pub(super) fn pool_move(state: &ClusterState, name: &str, volume: &Volume, pool: &str) -> Option<HostMove> {
    if let Some(operation) = &volume.operation {
        return Some(HostMove::Running(Activity::of_operation(name, operation)));
    }
    if let Some(node) = incomplete_copy(state, name, volume) {
        return Some(filling(state, name, volume, node).map_or_else(HostMove::Blocked, HostMove::Running));
    }
    if volume.pool != pool || !copies_outside(state, name, pool).is_empty() {
        return Some(HostMove::Due);
    }
    let start = || Activity::of_start(state, name, volume, false);
    Activity::of_awaited_snapshots(state, name).or_else(start).map(HostMove::Running)
}

/// Plans the replacement of the next disk, and returns the id of its operation. Without such a disk, it only records the pool.
///
/// # Errors
/// As for [`plan_replace`].
pub fn plan_pool_step(edit: &mut Edit<'_>, name: &str, pool: &str, offers: &NodeOffers) -> Result<Option<u64>, Error> {
    let Some(node) = copies_outside(edit.state, name, pool).first().copied() else {
        pool.clone_into(&mut edit.volume(name)?.pool);
        return Ok(None);
    };
    plan_replace(edit, name, node, pool, offers).map(Some)
}
