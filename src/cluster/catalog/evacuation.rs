//! Moves the volumes away from a node that is leaving or gone, or whose copy is rebuilt.
//!
//! The progress is read from the cluster state alone, so any leader continues where the previous one has stopped.

use std::collections::BTreeSet;

use super::change::check_managed_in;
use super::change_copies::will_leave;
use super::copy_health::has_failed_copy;
use super::create::{check_node, check_schedulable};
use super::holding::Holding;
use super::placement::check_not_banned;
use super::resources::has_flag;
use super::users::check_primary_can_stop;
use super::{
    Activity, Edit, NewCopy, NodeOffers, OperationKind, RequestRecord, Volume, choose_replacement, copy_set,
    enabled_services, has_good_copy, holder, is_being_evacuated, is_in_sync, is_leaving, is_online, plan_add_copy,
    plan_remove_copy, running_evacuations, snapshots_only_on,
};
use crate::scheduler::effective::copies::ColocatedVolume;
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::advice::Advice;

/// How far a node is with giving up one volume.
#[derive(Debug)]
pub enum HostMove {
    /// The leader has to call [`plan_host_move`].
    Due,
    /// The nodes are working on it.
    Running(Activity),
    /// It cannot continue for now.
    Blocked(Error),
}

/// The nodes that are [being evacuated](is_being_evacuated).
#[must_use]
pub fn evacuated_nodes(state: &ClusterState) -> BTreeSet<&str> {
    let declared = state.catalog.members.keys().map(String::as_str).filter(|node| is_being_evacuated(state, node));
    declared.chain(running_evacuations(state).map(|(node, _)| node)).collect()
}

/// The volumes that a node has yet to give up.
pub fn host_moves<'a>(state: &'a ClusterState, node: &'a str) -> impl Iterator<Item = (&'a str, HostMove)> {
    state.catalog.volumes.keys().filter_map(move |name| Some((name.as_str(), host_move(state, name, node)?)))
}

/// Whether the evacuation of a node is complete.
#[must_use]
pub fn is_evacuated(state: &ClusterState, node: &str) -> bool {
    host_moves(state, node).next().is_none() && check_snapshots_have_left(state, node).is_ok()
}

/// Checks that an online node has no snapshot that every other node lacks.
///
/// # Errors
/// The message names the snapshots.
pub fn check_snapshots_have_left(state: &ClusterState, old: &str) -> Result<(), Error> {
    let snapshots = snapshots_only_on(state, old).join(", ");
    if snapshots.is_empty() || !is_online(state, old) {
        return Ok(());
    }
    Err(Error::new(format!("only {old} has the snapshots {snapshots}, and no online node can take them")).next("why"))
}

/// How far `old` is with giving up the volume `name`. `None` if nothing is left to do.
#[must_use]
pub fn host_move(state: &ClusterState, name: &str, old: &str) -> Option<HostMove> {
    let volume = state.catalog.volumes.get(name)?;
    let is_joining =
        volume.operation.as_ref().is_some_and(|it| it.nodes.contains_key(old) || it.late_nodes.contains_key(old));
    if volume.host(old).is_none() && !is_joining {
        return work_after_removal(state, name, volume, old);
    }
    if let Some(operation) = &volume.operation {
        let is_own = will_leave(state, name, old)
            || operation.kind == OperationKind::Create
            || operation.nodes.values().any(|it| it.replaces.as_deref() == Some(old));
        return Some(match is_own {
            true => HostMove::Running(Activity::of_operation(name, operation)),
            false => HostMove::Blocked(Error::busy(name, operation.kind.command()).transient()),
        });
    }
    if will_leave(state, name, old) {
        return Some(departure(state, name, volume, old).map_or_else(HostMove::Blocked, HostMove::Running));
    }
    // A volume has one replacement at a time.
    if let Some(new) = unfinished_replacement(state, name).filter(|new| *new != old && volume.copies.contains_key(old))
    {
        return Some(filling(state, name, volume, new).map_or_else(HostMove::Blocked, HostMove::Running));
    }
    Some(
        super::attachments::check_not_pinned(state, name, |node| node == old)
            .map_or_else(HostMove::Blocked, |()| HostMove::Due),
    )
}

fn unfinished_replacement<'a>(state: &'a ClusterState, name: &str) -> Option<&'a str> {
    copy_set(state, name)?.hosts.values().find_map(|host| host.replaced_by.as_deref())
}

/// What a host waits for whose replacement or removal is committed.
fn departure(state: &ClusterState, name: &str, volume: &Volume, old: &str) -> Result<Activity, Error> {
    state.configuration().map_or(Ok(()), |configuration| check_managed_in(configuration, name, volume))?;
    let Some(new) = unfinished_replacement(state, name).filter(|_| !is_leaving(state, name, old)) else {
        if holder(state, name) == Some(old) {
            check_primary_can_stop(state, name, volume)?;
            check_colocation_allows_move(state, name, volume, old)?;
        }
        return Ok(Activity::of_removal(state, name, old));
    };
    let is_disabled = enabled_services(state, name, volume).is_empty();
    if is_disabled || holder(state, name).is_none_or(|it| !is_online(state, it)) && !has_good_copy(state, name) {
        let message =
            format!("{old} is still a host of {name}, whose new copy is filled only while the volume is served");
        return Err(Error::new(message).next(format!("why {name}")).transient_if(!is_disabled));
    }
    filling(state, name, volume, new)
}

/// Fails while a colocated volume keeps the Primary on the evacuated node `old`. The evacuation must move that volume next.
fn check_colocation_allows_move(state: &ClusterState, name: &str, volume: &Volume, old: &str) -> Result<(), Error> {
    let colocated = if is_being_evacuated(state, old) { ColocatedVolume::all(state, name) } else { Vec::new() };
    let mut successors =
        Vec::from_iter(Holding::of_volume(state, name, volume).good_nodes().into_iter().filter(|node| *node != old));
    for other in colocated {
        successors.retain(|node| other.can_be_served_by(state, node));
        let stays = other.decides && holder(state, &other.name) == Some(old);
        if stays || successors.is_empty() {
            let other = other.name;
            let message = format!("{name} stays on {old} until the colocated volume {other} can move with it");
            return Err(Error::new(message).next(format!("volume show {other}")).transient());
        }
    }
    Ok(())
}

/// The first resync of the copy on `node`, or why there is none.
pub(super) fn filling(state: &ClusterState, name: &str, volume: &Volume, node: &str) -> Result<Activity, Error> {
    check_node(state, node).map_err(Error::transient)?;
    state.configuration().map_or(Ok(()), |configuration| check_schedulable(state, configuration, node))?;
    check_not_banned(state, name, node)?;
    let sources = Holding::of_volume(state, name, volume).good_nodes();
    let is_in_standby = |source: &&str| state.configuration().is_some_and(|it| has_flag(it, source, "standby"));
    if let Some(source) = sources.first().filter(|_| sources.iter().all(is_in_standby)) {
        let message =
            format!("the new copy of {name} cannot be filled while {source}, which has the data, is in standby");
        return Err(Error::new(message).advise(Advice::cluster(&["node", "unstandby", source])));
    }
    if has_failed_copy(state, name, node) {
        let message = format!("the new copy of {name} on {node} has failed");
        return Err(Error::new(message).next(format!("why {name}")).transient());
    }
    Ok(Activity::of_new_host(state, name, volume, node))
}

/// The resync of a pair, which drops a lost copy before its successor is filled, and the transfer of snapshots.
fn work_after_removal(state: &ClusterState, name: &str, volume: &Volume, old: &str) -> Option<HostMove> {
    let had_copy = || state.catalog.tombstones.values().any(|it| it.node == old && it.copy_of == Some(volume.id));
    let behind = volume.copies.keys().find(|node| !volume.is_multi_copy && !is_in_sync(state, name, node));
    let Some(node) = behind.filter(|_| had_copy() && !enabled_services(state, name, volume).is_empty()) else {
        return Activity::of_snapshot_transfer(state, name, old).map(HostMove::Running);
    };
    if holder(state, name).is_none_or(|it| !is_online(state, it)) && !has_good_copy(state, name) {
        let message = format!("the new copy of {name} is filled only while the volume is served");
        return Some(HostMove::Blocked(Error::new(message).next(format!("why {name}")).transient()));
    }
    Some(filling(state, name, volume, node).map_or_else(HostMove::Blocked, HostMove::Running))
}

/// Whether [`plan_host_move`] chooses a node, and so needs offers.
#[must_use]
pub fn needs_replacement(state: &ClusterState, name: &str, old: &str) -> bool {
    let has_copy = state.catalog.volumes.get(name).is_some_and(|volume| volume.copies.contains_key(old));
    has_copy && unfinished_replacement(state, name) != Some(old)
}

/// Plans a move that is [due](HostMove::Due), and returns the new copy. A diskless host or an unfinished replacement is only
/// removed.
///
/// # Errors
/// No node can take the copy, or the volume cannot be changed now.
pub fn plan_host_move(
    edit: &mut Edit<'_>,
    name: &str,
    old: &str,
    offers: &NodeOffers,
) -> Result<Option<NewCopy>, Error> {
    if !needs_replacement(edit.state, name, old) {
        return plan_remove_copy(edit, name, old).map(|()| None);
    }
    let request = choose_replacement(edit, name, old, offers)?;
    plan_add_copy(edit, name, &request, offers).map(|_| Some(request))
}

/// What the request `record` for the evacuation of `node` waits for.
pub(super) fn activity(state: &ClusterState, node: &str, record: &RequestRecord) -> Activity {
    let running = host_moves(state, node).find_map(|(name, found)| match found {
        HostMove::Running(activity) => Some(Activity { volume: Some(name.into()), ..activity }),
        HostMove::Due | HostMove::Blocked(_) => None,
    });
    running.unwrap_or_else(|| {
        Activity::new(record.obstacle.clone().unwrap_or_else(|| format!("evacuating {node}")), [], true)
    })
}
