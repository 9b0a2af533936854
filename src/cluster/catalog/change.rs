//! Plans the operations on an existing volume: grow, rollback, replace-disk and delete. Also records an adoption.
//!
//! A function that returns an error may have changed the edit, which the caller then drops.

use std::collections::BTreeMap;

use super::absent_hosts::{check_enough_take_part, check_record_can_restart, dispensable_failed_copies, lost_primary};
use super::advance::{advance_new, replaced_copy, undo};
use super::attachments::{check_not_attached, check_not_pinned};
use super::change_copies::check_no_copy_leaves;
use super::copy_health::{check_file_exists, has_disk_problem, has_failed_copy};
use super::copy_set::last_forced_epoch;
use super::create::{
    check_has_source, check_node, check_pool, check_pool_on, check_room, check_unused_name, finished_snapshot,
    is_finished, new_operation, source_on,
};
use super::forwarding_gate::attached_snapshot_only_on;
use super::holding::Holding;
use super::member_states::check_stores;
use super::placement::check_new_copy_may_run;
use super::resync_snapshots::check_snapshots_are_finished;
use super::size::checked_size;
use super::tombstones::ROLLBACK_PREFIX;
use super::users::{check_no_failed_stop, check_primary_can_stop};
use super::{
    Catalog, DiskId, Edit, Failure, MountState, NodeOffers, Operation, OperationKind, Progress, SNAPSHOTS_MAX, Source,
    Stage, Volume, VolumeCopy, format_size, has_lost_disk, holder, is_asynchronous, is_filled, is_in_sync, is_online,
    resources,
};
use crate::configuration::Configuration;
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::error_kind::ErrorKind;

/// The first minor number for a copy that moves to a node where its own is taken. It is above those of new volumes.
const SPARE_MINOR_BASE: u32 = 11_000;

/// Plans `volume grow`, and returns the id of the operation. Without a change of size there is none, and only the file system grows.
///
/// # Errors
/// The size is smaller, the volume is busy, resyncing or below its minimum, or a pool has no room.
pub fn plan_grow(edit: &mut Edit<'_>, name: &str, size: u64, offers: &NodeOffers) -> Result<Option<u64>, Error> {
    let size = checked_size(size)?;
    let volume = idle_volume(edit, name)?;
    if size < volume.size {
        return Err(Error::usage(format!("{name} has {}, and a volume cannot shrink", format_size(volume.size))));
    }
    check_formatted(name, &volume)?;
    if size == volume.size {
        edit.volume(name)?.mount.iter_mut().for_each(|mount| mount.state = MountState::NeedsGrow);
        return Ok(None);
    }
    super::forwarded_attachments::check_devices_can_grow(name, &volume)?;
    let mut operation = new_operation(edit, OperationKind::Grow, size);
    for (node, copy) in &volume.copies {
        // Only the operator can extend an adopted disk.
        let may_wait = copy.disk.pool.is_some();
        // A copy that is left out must stop, which would cost a Primary without its disk the role.
        let is_serving = holder(edit.state, name) == Some(node) && has_lost_disk(edit.state, name, node);
        if may_wait && !is_serving && is_unavailable(edit, name, &volume, node) {
            continue;
        }
        check_copy_is_online(edit, name, node)?;
        let is_current = if is_asynchronous(edit.state, name, node) { is_filled } else { is_in_sync };
        if !is_current(edit.state, name, node) {
            let message =
                format!("the copy of {name} on {node} is not in sync; try again when it is connected and has resynced");
            return Err(Error::of(ErrorKind::Busy, message).next(format!("why {name}")));
        }
        if let Some(pool) = &copy.disk.pool {
            check_room(&edit.catalog, offers, (pool, node), volume.stored_bytes(size - volume.size))?;
        }
        operation.nodes.insert(node.clone(), Progress::default());
    }
    // A diskless Primary has the bitmaps in memory too.
    volume.diskless_hosts.keys().find_map(|node| offers.get(node)?.lack_of_memory.clone()).map_or(Ok(()), Err)?;
    check_enough_take_part(edit.state, name, &volume, &operation)?;
    if holder(edit.state, name).is_some_and(|node| !is_online(edit.state, node)) {
        return Err(lost_primary(name));
    }
    if holder(edit.state, name).is_none() {
        let message = format!("{name} has no Primary, and a volume grows only while it is served");
        return Err(Error::new(message).next(format!("why {name}")));
    }
    begin(edit, name, operation).map(Some)
}

/// Whether a copy gets no writes, and no resync either.
fn is_unavailable(edit: &Edit<'_>, name: &str, volume: &Volume, node: &str) -> bool {
    !is_online(edit.state, node)
        || volume.is_unprepared(node)
        // A Primary continues without its disk, and the ban of an unprepared host would stop it.
        || has_lost_disk(edit.state, name, node) && holder(edit.state, name) != Some(node)
        || resources::has_flag(&edit.configuration(), node, "standby")
}

/// Plans `snapshot rollback`, and returns the id of the operation and the name of the snapshot that will hold the replaced data.
///
/// # Errors
/// There is no such snapshot, the volume is busy or cannot be stopped, too few copies are online, or a pool has no room.
pub fn plan_rollback(
    edit: &mut Edit<'_>,
    name: &str,
    snapshot: &str,
    offers: &NodeOffers,
) -> Result<(u64, String), Error> {
    let source = finished_snapshot(&edit.catalog, name, snapshot)?.clone();
    super::cancel_scheduled_snapshot(edit, name);
    let volume = idle_volume(edit, name)?;
    check_formatted(name, &volume)?;
    check_managed(edit, name, &volume)?;
    check_no_failed_stop(edit.state, name, &volume)?;
    if volume.snapshots.len() >= SNAPSHOTS_MAX {
        let message = format!(
            "a rollback first takes a snapshot, but {name} has {SNAPSHOTS_MAX}, which is the limit; delete one"
        );
        return Err(Error::of(ErrorKind::NoSpace, message).next(format!("snapshot list {name}")));
    }
    let last = volume.snapshots.keys().filter_map(|it| it.strip_prefix(ROLLBACK_PREFIX)?.parse::<u32>().ok()).max();
    let saved_as = format!("{ROLLBACK_PREFIX}{}", u64::from(last.unwrap_or(0)) + 1);
    // The replaced data is kept on one node, which must stay.
    check_no_copy_leaves(edit.state, name, &volume)?;
    let kind = OperationKind::Rollback { snapshot: snapshot.into(), saved_as: saved_as.clone() };
    let mut operation = new_operation(edit, kind, source.size);
    operation.nodes = prepared(dispensable_failed_copies(edit, name, &volume, |node| {
        source.parts.contains_key(node) && !is_asynchronous(edit.state, name, node)
    }));
    for (node, copy) in &volume.copies {
        if operation.nodes.contains_key(node) || !is_online(edit.state, node) {
            continue;
        }
        check_file_exists(edit.state, name, node)?;
        let pool = copy.disk.pool.as_ref().unwrap_or(&volume.pool);
        check_room(&edit.catalog, offers, (pool, node), volume.stored_bytes(source.size))?;
        let was_resync_target = has_disk_problem(edit.state, name, &volume, node)
            || volume.needs_resize && holder(edit.state, name) != Some(node.as_str());
        let progress = Progress { was_resync_target, ..successor(edit, name, pool, copy, source_on(&source, node)) };
        operation.nodes.insert(node.clone(), progress);
    }
    for node in volume.diskless_hosts.keys().filter(|node| is_online(edit.state, node)) {
        check_node(edit.state, node)?;
        operation.nodes.extend(prepared([node]));
    }
    check_record_can_restart(edit.state, name, &volume, &operation)?;
    check_has_source(&operation, &source)?;
    Ok((begin(edit, name, operation)?, saved_as))
}

/// Plans `volume replace-disk`, and returns the id of the operation. A node without a copy takes the place of one that has left the cluster.
///
/// # Errors
/// The node has the only good copy or is offline, the volume is busy or cannot be stopped, or the pool has no room.
pub fn plan_replace(
    edit: &mut Edit<'_>,
    name: &str,
    node: &str,
    pool: &str,
    offers: &NodeOffers,
) -> Result<u64, Error> {
    let state = edit.state;
    let volume = idle_volume(edit, name)?;
    check_node(state, node)?;
    if volume.is_multi_copy && !volume.copies.contains_key(node) {
        let message = format!("{node} has no copy of {name}; to move a copy there, replace that copy");
        return Err(Error::usage(message).advise(StorageAction::ReplaceCopy {
            volume: name.into(),
            old: "OLD".into(),
            node: node.into(),
        }));
    }
    let Some((old_node, copy)) = replaced_copy(state, &volume, node) else {
        let nodes = volume.copies.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        let message = format!(
            "{node} has no copy of {name}, and can only take over from a node that has left the cluster; the copies are on {nodes}"
        );
        return Err(Error::usage(message).next(format!("volume show {name}")));
    };
    if !volume.copies.keys().any(|other| other != old_node && is_in_sync(state, name, other) && is_online(state, other))
    {
        let message = format!("cannot replace the disk of {name} on {node}: no other copy is online and in sync");
        return Err(Error::new(message).next(format!("why {name}")));
    }
    if old_node == node && !Holding::of_volume(state, name, &volume).can_serve_without(node) {
        let message = format!(
            "cannot replace the disk of {name} on {node}: the other copy must be running and UpToDate; start it, or wait for its resync"
        );
        return Err(Error::new(message).next(format!("why {name}")));
    }
    if !Holding::of_volume(state, name, &volume).can_spare(node) {
        let message = format!(
            "cannot replace the disk of {name} on {node}: without it, fewer copies than the minimum are in sync"
        );
        return Err(Error::new(message).next(format!("why {name}")));
    }
    check_managed(edit, name, &volume)?;
    check_pool(&edit.catalog, pool)?;
    check_pool_on(&edit.catalog, pool, node)?;
    check_room(&edit.catalog, offers, (pool, node), volume.stored_bytes(volume.size))?;
    let progress = successor(edit, name, pool, copy, Source::Peer);
    if old_node != node {
        check_stores(state, node)?;
        check_new_copy_may_run(state, name, node, edit.now)?;
        let minor = free_minor(&edit.catalog, offers, node, copy.minor);
        return plan_pair_move(edit, name, &volume, old_node, (node, Progress { minor, ..progress }), offers);
    }
    let mut operation = new_operation(edit, OperationKind::Replace, volume.size);
    operation.nodes.insert(node.into(), progress);
    begin(edit, name, operation)
}

/// Plans the move of a two-copy volume's copy from `old` to `node`. The other copy stops too, unless it
/// is the Primary and can take another peer.
pub(super) fn plan_pair_move(
    edit: &mut Edit<'_>,
    name: &str,
    volume: &Volume,
    old: &str,
    (node, progress): (&str, Progress),
    offers: &NodeOffers,
) -> Result<u64, Error> {
    // Only a host exports its snapshots, and their transfer begins after the move. A failed copy moves all the same, because
    // no resync would end the refusal, and the volume would keep a single copy.
    if let Some(snapshot) = attached_snapshot_only_on(edit.state, name, old)
        && !has_failed_copy(edit.state, name, old)
    {
        let message = format!(
            "cannot move the copy of {name} from {old} until it is in sync, because only {old} has the attached snapshot {snapshot}; wait for the resync, or detach that snapshot"
        );
        return Err(Error::of(ErrorKind::InUse, message).next(format!("volume show {name}")));
    }
    let mut operation = new_operation(edit, OperationKind::Replace, volume.size);
    let keeps_serving = holder(edit.state, name).filter(|it| offers.get(*it).is_some_and(|it| it.can_change_peer));
    let stops = |it: &&String| if *it == old { is_online(edit.state, old) } else { keeps_serving != Some(it.as_str()) };
    operation.nodes = prepared(volume.copies.keys().filter(stops));
    operation.nodes.insert(node.into(), progress);
    begin(edit, name, operation)
}

/// The parts of nodes that only have to stop the volume.
pub(super) fn prepared<'a>(nodes: impl IntoIterator<Item = &'a String>) -> BTreeMap<String, Progress> {
    nodes.into_iter().map(|node| (node.clone(), Progress { stage: Stage::Prepared, ..Progress::default() })).collect()
}

/// Returns `preferred`, or another minor number if the node uses that one. A new disk resets the records of its minor.
pub(super) fn free_minor(catalog: &Catalog, offers: &NodeOffers, node: &str, preferred: u32) -> u32 {
    let mut taken = offers.get(node).map(|offer| offer.minors.clone()).unwrap_or_default();
    for volume in catalog.volumes.values() {
        taken.extend(volume.host(node).map(|copy| copy.minor));
        taken.extend(volume.operation.as_ref().and_then(|it| it.nodes.get(node)).map(|progress| progress.minor));
    }
    [preferred].into_iter().chain(SPARE_MINOR_BASE..).find(|minor| !taken.contains(minor)).unwrap_or(preferred)
}

/// Plans a new disk for a node that was replaced. While that is impossible, the volume's record says why.
pub(super) fn refill_missing_disk(edit: &mut Edit<'_>, name: &str, node: &str) {
    let Some(mut volume) = edit.catalog.volumes.get(name).cloned() else { return };
    let Some(copy) = volume.copies.get(node).cloned() else { return };
    // A snapshot or a clone that still needs a part on this node ends by itself, and the step stays due until then.
    if volume.snapshots.values().any(|it| !is_finished(it) || edit.catalog.reader_of(it).is_some()) {
        return;
    }
    if volume.copies.keys().any(|other| other != node && is_in_sync(edit.state, name, other)) {
        let pool = copy.disk.pool.clone().unwrap_or_else(|| volume.pool.clone());
        let mut operation = new_operation(edit, OperationKind::Replace, volume.size);
        operation.nodes.insert(node.into(), successor(edit, name, &pool, &copy, Source::Peer));
        (volume.operation, volume.failure) = (Some(operation), None);
    } else {
        let reason = format!("the disk on {node} is missing, and no other copy is in sync");
        volume.failure = Some(Failure { operation: volume.id, reason, kind: None });
    }
    edit.catalog.volumes.insert(name.into(), volume);
}

/// Plans `volume delete`, and returns the id of the operation. It ends any other operation. A volume that is still being created is removed
/// at once, without an operation.
///
/// # Errors
/// A cluster resource or a clone needs the volume, or it cannot be stopped.
pub fn plan_delete(edit: &mut Edit<'_>, name: &str, keeps_disks: bool) -> Result<Option<u64>, Error> {
    let volume = edit.catalog.volume(name)?.clone();
    if let Some(operation) = volume.operation.as_ref().filter(|it| it.kind == OperationKind::Delete { keeps_disks }) {
        return Ok(Some(operation.id));
    }
    check_no_foreign_users(edit, name, &volume)?;
    super::forwarded_attachments::check_no_reader(name, &volume, |it| it.snapshot().is_some())?;
    if let Some(clone) = volume.snapshots.values().filter_map(|it| edit.catalog.reader_of(it)).find(|it| *it != name) {
        let message = format!("cannot delete {name}: its clone {clone} is still being built");
        return Err(Error::of(ErrorKind::InUse, message).next(format!("volume show {clone}")));
    }
    let nodes =
        volume.operation.iter().flat_map(|it| it.nodes.keys()).map(String::as_str).collect::<Vec<_>>().join(", ");
    undo(edit, name, &nodes, "an operator has deleted the volume");
    if volume.copies.is_empty() {
        return Ok(None);
    }
    check_managed(edit, name, &volume)?;
    check_no_failed_stop(edit.state, name, &volume)?;
    super::exports::remember_clients(edit);
    let mut operation = new_operation(edit, OperationKind::Delete { keeps_disks }, volume.size);
    operation.nodes = prepared(volume.hosts().map(|(node, _)| node));
    let id = begin(edit, name, operation)?;
    advance_new(edit, name)?;
    Ok(Some(id))
}

pub(super) fn check_no_foreign_users(edit: &Edit<'_>, name: &str, volume: &Volume) -> Result<(), Error> {
    let users = resources::foreign_users(&edit.configuration(), name, volume);
    if !users.is_empty() {
        let message = format!("cannot delete {name}: it is in use by the cluster resources {}", users.join(", "));
        return Err(Error::of(ErrorKind::InUse, message).advise(resources::delete_advice(&users)));
    }
    Ok(())
}

/// Adds a volume whose copies exist already and which is a cluster resource. Fills in its ids and member numbers.
///
/// # Errors
/// The name is taken or not allowed, the pool does not exist, a node is offline, or a disk belongs to another volume.
pub fn record_adoption(edit: &mut Edit<'_>, name: &str, mut volume: Volume) -> Result<(), Error> {
    check_unused_name(&edit.catalog, name)?;
    check_pool(&edit.catalog, &volume.pool)?;
    for (node, copy) in &mut volume.copies {
        check_node(edit.state, node)?;
        check_pool_on(&edit.catalog, &volume.pool, node)?;
        // The other volume's tombstone would delete the disk, and writes would change its snapshot.
        let path = &copy.disk.path;
        if let Some((_, disk)) =
            edit.catalog.disks().find(|(on, it)| *on == node.as_str() && !path.is_empty() && it.path == *path)
        {
            let owner = &disk.volume;
            let message = format!("cannot adopt {name}: its disk {path} on {node} belongs to the volume {owner}");
            return Err(Error::new(message).next(format!("volume show {owner}")));
        }
        copy.member = edit.state.members.get(node).map_or(0, |member| member.number);
        (copy.disk.id, copy.disk.volume, copy.disk.pool) = (DiskId(edit.random()), name.into(), None);
        copy.forced_epoch = if volume.is_multi_copy { last_forced_epoch(edit.state, name) } else { 0 };
    }
    if !volume.has_checksums() {
        volume.set_checksums(false);
    }
    (volume.id, volume.created) = (edit.random(), edit.now);
    let nodes = volume.copies.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    edit.event(EventKind::VolumeAdopted, name, &nodes, "");
    edit.catalog.volumes.insert(name.into(), volume);
    Ok(())
}

/// The plan for a new disk that takes the place of `copy`.
pub(super) fn successor(edit: &mut Edit<'_>, name: &str, pool: &str, copy: &VolumeCopy, source: Source) -> Progress {
    Progress {
        new_disk: Some(edit.new_disk(name, pool)),
        source,
        node_id: copy.node_id,
        minor: copy.minor,
        ..Progress::default()
    }
}

pub(super) fn begin(edit: &mut Edit<'_>, name: &str, operation: Operation) -> Result<u64, Error> {
    let stops_on = |node: &str| {
        operation.kind != OperationKind::Grow && !operation.is_in_place && operation.nodes.contains_key(node)
    };
    check_not_attached(edit.state, name, |_| operation.kind.replaces_data())?;
    check_not_pinned(edit.state, name, stops_on)?;
    if holder(edit.state, name).is_some_and(stops_on) {
        check_primary_can_stop(edit.state, name, edit.catalog.volume(name)?)?;
    }
    let id = operation.id;
    let volume = edit.volume(name)?;
    (volume.operation, volume.failure) = (Some(operation), None);
    Ok(id)
}

/// A copy of the record of a volume that has no operation and no unfinished snapshot.
pub(super) fn idle_volume(edit: &Edit<'_>, name: &str) -> Result<Volume, Error> {
    let volume = edit.catalog.volume(name)?;
    match &volume.operation {
        Some(operation) => Err(Error::busy(name, operation.kind.command())),
        None => check_snapshots_are_finished(name, volume).map(|()| volume.clone()),
    }
}

fn check_formatted(name: &str, volume: &Volume) -> Result<(), Error> {
    match volume.mount.as_ref().is_some_and(|mount| mount.state == MountState::Unformatted) {
        true => Err(Error::of(ErrorKind::Busy, format!("the file system of {name} has not been created yet"))
            .next(format!("why {name}"))),
        false => Ok(()),
    }
}

pub(super) fn check_copy_is_online(edit: &Edit<'_>, name: &str, node: &str) -> Result<(), Error> {
    match is_online(edit.state, node) {
        true => Ok(()),
        false => Err(Error::of(
            ErrorKind::Unavailable,
            format!("{node} has a copy of {name} and is offline; start it first"),
        )
        .next("node list")),
    }
}

pub(super) fn check_managed(edit: &Edit<'_>, name: &str, volume: &Volume) -> Result<(), Error> {
    let configuration = edit.configuration();
    check_managed_in(&configuration, name, volume)?;
    // An evacuation checks every volume, so the scheduler runs only if it can find something.
    let mut metas = crate::configuration::tree::all(&configuration.services).into_iter().map(|service| &service.meta);
    if !metas.any(|meta| meta.is_managed == Some(false) || meta.is_maintained == Some(true)) {
        return Ok(());
    }
    super::placement::check_no_obstacle(edit.state, name, edit.now, |obstacle| !obstacle.is_blocked)
}

pub(super) fn check_managed_in(configuration: &Configuration, name: &str, volume: &Volume) -> Result<(), Error> {
    if resources::is_managed(configuration, name, volume) {
        return Ok(());
    }
    // The health does not show the maintenance of a node that is offline.
    if let Some((node, _)) = volume.hosts().find(|(node, _)| resources::has_flag(configuration, node, "maintenance")) {
        let message = format!("the cluster cannot stop {name} while {node} is in maintenance");
        return Err(Error::new(message).advise(Advice::cluster(&["node", "unmaintenance", node])));
    }
    let own = resources::own_services(configuration, name, volume);
    if let Some(service) = own.iter().find_map(|id| crate::configuration::tree::frozen_root(configuration, id)) {
        let message = format!("the cluster cannot stop {name} while {service} is frozen");
        return Err(Error::new(message).advise(Advice::cluster(&["service", "unfreeze", service])));
    }
    let message = format!("the cluster cannot stop {name}: it is unmanaged or in maintenance");
    Err(Error::new(message).next("status"))
}
