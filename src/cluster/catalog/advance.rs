//! Commits or undoes operations.
//!
//! ```text
//! Planned ─▶ Prepared ─▶ (the scheduler stops the volume) ─▶ Stopped ─▶ commit
//!    └───────────┴── a step fails, or a node is lost ──────────┴──▶ undo: the new disks get tombstones
//! ```
//!
//! Before the commit, an operation has changed nothing that clients can see. After it, only repeatable steps remain.

use std::collections::{BTreeMap, BTreeSet};

use super::absent_hosts::{
    check_enough_take_part, check_record_can_restart, copy_takes_part, defer_growth, defer_restart,
};
use super::advance_copies::{advance_add, advance_remove, commit_convert};
use super::copy_health::is_checked;
use super::copy_set::{last_forced_epoch, seed, single_site};
use super::file_systems::adapt_mounts;
use super::holding::Holding;
use super::holding::counted_start;
use super::kept_snapshots::commit_delete_data;
use super::snapshot_parts::ready_part;
use super::tombstones::Cause;
use super::users::{objection, replace_contents};
use super::{
    Backlog, Edit, Failure, GrantChange, Identity, MountState, OldData, Operation, OperationKind, Progress, Snapshot,
    SnapshotState, Source, Stage, Volume, VolumeCopy, copy_set, format_size, holder, is_in_sync, is_online, resources,
    volume_service,
};
use crate::state::ClusterState;
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::copies::CopySet;
use shimai_model::mutants::Mutant;

/// Commits or undoes every operation that is due, and drops the tombstones of nodes that have left the cluster, or are now arbiters.
pub fn advance(edit: &mut Edit<'_>) {
    let state = edit.state;
    let busy = edit.catalog.volumes.iter().filter(|(_, volume)| volume.operation.is_some());
    for (name, mut volume) in busy.map(|(name, volume)| (name.clone(), volume.clone())).collect::<Vec<_>>() {
        let Some(operation) = volume.operation.take() else { continue };
        advance_operation(edit, &name, volume, operation);
    }
    edit.catalog.tombstones.retain(|_, tombstone| tombstone.identity(state) != Identity::Absent);
}

/// `volume` is a copy of the record without its operation. A commit stores it.
fn advance_operation(edit: &mut Edit<'_>, name: &str, mut volume: Volume, operation: Operation) {
    let state = edit.state;
    if let Some((node, reason)) = objection(state, name, &volume, &operation) {
        return undo(edit, name, &node, &reason);
    }
    if let OperationKind::Delete { keeps_disks } = operation.kind {
        if operation.nodes.iter().all(|(node, it)| it.stage == Stage::Stopped || !is_online(state, node)) {
            commit_delete(edit, name, volume, keeps_disks);
        }
        return;
    }
    if operation.kind == OperationKind::RemoveCopy {
        return advance_remove(edit, name, volume, &operation);
    }
    if let Some(node) = operation.nodes.keys().find(|node| !is_online(state, node)) {
        return undo(edit, name, node, &format!("{node} went offline"));
    }
    let changes_rules = operation.kind == OperationKind::Convert || operation.kind.adds_host() && !volume.is_multi_copy;
    if (changes_rules || operation.kind.replaces_data())
        && let Err(error) = check_record_can_restart(state, name, &volume, &operation)
    {
        return undo(edit, name, &node_list(&volume), &error.message);
    }
    // The mounts have stopped, and the commit below starts them on the new data.
    if let Some(fs) = operation.fs.as_deref().filter(|_| operation.has_reached(Stage::Stopped))
        && let Err(error) = adapt_mounts(edit, name, &mut volume, fs)
    {
        return undo(edit, name, &node_list(&volume), &error.message);
    }
    match operation.kind.clone() {
        OperationKind::Grow if operation.has_reached(Stage::Prepared) => advance_grow(edit, name, volume, operation),
        OperationKind::Replace => advance_replace(edit, name, volume, &operation),
        OperationKind::AddCopy | OperationKind::ReplaceCopy => advance_add(edit, name, volume, &operation),
        _ if !operation.has_reached(Stage::Stopped) => {}
        OperationKind::Convert => commit_convert(edit, name, volume, &operation),
        OperationKind::Rename { name: new } => super::rename::advance_rename(edit, name, volume, &new),
        OperationKind::DeleteData => commit_delete_data(edit, name, volume, &operation),
        OperationKind::Create => commit_create(edit, name, volume, &operation),
        OperationKind::Rollback { snapshot, saved_as } => {
            commit_rollback(edit, name, volume, &operation, (&snapshot, saved_as))
        }
        OperationKind::Grow | OperationKind::RemoveCopy | OperationKind::Delete { .. } => {}
    }
}

/// Advances the operation that a command has just begun. An immediate undo refuses the command, whose request has no record
/// yet in which it could fail.
pub(super) fn advance_new(edit: &mut Edit<'_>, name: &str) -> Result<(), Error> {
    let begun = edit.volume(name)?.operation.as_ref().map(|operation| (operation.id, operation.kind.clone()));
    advance(edit);
    match begun.zip(edit.catalog.volumes.get(name).and_then(|volume| volume.failure.as_ref())) {
        Some(((id, kind), failure)) if failure.operation == id => Err(super::undone(name, &kind, &failure.reason)),
        _ => Ok(()),
    }
}

/// Ends the operation of a volume without effect, because of `node`. An undone creation removes the volume.
pub(super) fn undo(edit: &mut Edit<'_>, name: &str, node: &str, reason: &str) {
    let Some(volume) = edit.catalog.volumes.get_mut(name) else { return };
    let Some(operation) = volume.operation.take() else { return };
    volume.failure = Some(Failure { operation: operation.id, reason: reason.into(), kind: None });
    super::goals::record_undo(edit, name, &operation, reason);
    if operation.kind == OperationKind::Create {
        edit.catalog.volumes.remove(name);
    }
    for (node, progress) in operation.nodes {
        if let Some(disk) = progress.new_disk {
            edit.retire(&node, disk, Cause::NeverUsed);
        }
    }
    edit.event(EventKind::OperationUndone, name, node, reason);
}

/// The copies that an operation has built.
pub(super) fn new_copies(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    operation: &Operation,
) -> BTreeMap<String, VolumeCopy> {
    let built = operation.nodes.iter().filter(|(_, progress)| progress.new_disk.is_some());
    built.map(|(node, progress)| (node.clone(), new_copy(state, name, volume, node, progress))).collect()
}

/// The record of a new host, or of a host with a new disk, which keeps its replication address.
pub(super) fn new_copy(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    node: &str,
    progress: &Progress,
) -> VolumeCopy {
    VolumeCopy {
        disk: progress.new_disk.clone().unwrap_or_default(),
        node_id: progress.node_id,
        minor: progress.minor,
        member: state.members.get(node).map_or(0, |member| member.number),
        address: progress.address.or_else(|| volume.copies.get(node)?.address),
        forced_epoch: if volume.is_multi_copy { last_forced_epoch(state, name) } else { 0 },
        backlog: Backlog {
            is_late: volume.copies.get(node).is_some_and(|old| old.backlog.is_late),
            ..Backlog::default()
        },
        newer_disk: None,
        blank_while_counted: None,
    }
}

/// Makes the disks that were built with data the in-sync set, so that the ordinary grant promotes one of them.
pub(super) fn seed_grant(
    edit: &mut Edit<'_>,
    name: &str,
    volume: &Volume,
    operation: &Operation,
    set: Option<CopySet>,
) {
    let built = operation.nodes.iter().filter(|(_, it)| it.new_disk.is_some() && it.source != Source::Peer);
    seed(edit, name, volume, (built.map(|(node, _)| node.clone()).collect(), operation.generation), set);
}

pub(super) fn node_list(volume: &Volume) -> String {
    volume.copies.keys().map(String::as_str).collect::<Vec<_>>().join(", ")
}

fn commit_create(edit: &mut Edit<'_>, name: &str, mut volume: Volume, operation: &Operation) {
    volume.copies = new_copies(edit.state, name, &volume, operation);
    for (node, progress) in &operation.late_nodes {
        let copy = new_copy(edit.state, name, &volume, node, progress);
        let disk = edit.new_disk(name, &volume.pool);
        let backlog = Backlog { needs_preparation: true, old_data: None, is_late: true };
        volume.copies.insert(node.clone(), VolumeCopy { disk, backlog, ..copy });
    }
    let mut commands = vec![resources::create_commands(name, &volume, volume.copies.len())];
    let formatted = volume.mount.as_ref().filter(|mount| mount.state != MountState::Unformatted);
    commands.extend(formatted.map(|mount| resources::mount_command(name, mount)));
    if let Err(error) = edit.configure(&commands.join("\n"), &format!("volume create {name}")) {
        return undo(edit, name, &node_list(&volume), &error.message);
    }
    seed_grant(edit, name, &volume, operation, volume.is_multi_copy.then(|| single_site(&volume.copies)));
    edit.event(EventKind::VolumeCreated, name, &node_list(&volume), &format_size(volume.size));
    edit.catalog.volumes.insert(name.into(), volume);
}

/// Commits a grow whose disks are extended, once no absent copy is in the in-sync set.
fn advance_grow(edit: &mut Edit<'_>, name: &str, mut volume: Volume, mut operation: Operation) {
    let state = edit.state;
    if let Err(error) = check_enough_take_part(state, name, &volume, &operation) {
        return undo(edit, name, &node_list(&volume), &error.message);
    }
    let is_awaited = |node: &&String| !operation.nodes.contains_key(*node) && is_in_sync(state, name, node);
    if let Some(node) = volume.copies.keys().find(is_awaited).filter(|_| !Mutant::GrowWithAbsentCopyInSync.active()) {
        // The copy has returned and takes part, or else the Primary is about to drop it.
        if is_online(state, node) {
            operation.nodes.insert(node.clone(), Progress::default());
            edit.catalog.volumes.insert(name.into(), Volume { operation: Some(operation), ..volume });
        } else if holder(state, name).is_none() {
            undo(edit, name, node, &format!("{name} has no Primary, and a volume grows only while it is served"));
        }
        return;
    }
    defer_growth(edit, name, &mut volume, &operation);
    if !volume.needs_resize {
        volume.size_before_resize = Some(volume.size);
    }
    (volume.size, volume.needs_resize) = (operation.size, true);
    if let Some(mount) = &mut volume.mount {
        mount.state = MountState::NeedsGrow;
    }
    edit.catalog.volumes.insert(name.into(), volume);
}

/// The replaced disks become the snapshot `saved_as` without being copied. Those that may differ from it stay until it has been read.
fn commit_rollback(
    edit: &mut Edit<'_>,
    name: &str,
    mut volume: Volume,
    operation: &Operation,
    (snapshot, saved_as): (&str, String),
) {
    let worth_saving = nodes_to_save(edit.state, name, operation);
    let copies = new_copies(edit.state, name, &volume, operation);
    let mut saved = Snapshot {
        id: operation.id,
        at: edit.now,
        size: volume.size,
        state: SnapshotState::Taken,
        awaits_format: volume.awaits_format,
        ..Snapshot::default()
    };
    defer_restart(edit, name, &mut volume, operation, OldData::BeforeRollback);
    for (node, new) in copies {
        let Some(copy) = volume.copies.insert(node.clone(), new) else { continue };
        match worth_saving.contains(&node) {
            true => _ = saved.parts.insert(node, ready_part(copy.disk)),
            // After `cluster rebuild`, no disk is known to be the best one.
            false if worth_saving.is_empty() && !copy.disk.is_unbuilt() => {
                edit.event(EventKind::DiskKept, name, &node, &copy.disk.path);
            }
            false => edit.retire_copy(name, &volume, &node, &copy),
        }
    }
    if !saved.parts.is_empty() {
        edit.redirect_former_copies(name, &volume, saved.id);
        volume.snapshots.insert(saved_as, saved);
    }
    (volume.size, volume.needs_resize, volume.size_before_resize) = (operation.size, false, None);
    volume.restore = None;
    volume.restore_intent = None;
    volume.awaits_format = volume.snapshots.get(snapshot).is_some_and(|it| it.awaits_format);
    replace_contents(edit, &mut volume);
    let set = copy_set(edit.state, name).cloned();
    seed_grant(edit, name, &volume, operation, set);
    edit.event(EventKind::RolledBack, name, &node_list(&volume), snapshot);
    edit.catalog.volumes.insert(name.into(), volume);
}

/// The nodes whose disks are equal and have every acknowledged write. After a crash of the Primary, the in-sync disks can differ in
/// writes that were in flight, so only the best one counts.
fn nodes_to_save(state: &ClusterState, name: &str, operation: &Operation) -> BTreeSet<String> {
    let Some(record) = state.grants.record(name) else { return BTreeSet::new() };
    let takes_part = |node: &&str| copy_takes_part(operation, node);
    let mut nodes = record.candidates(|node| state.start_of(node));
    nodes.retain(takes_part);
    if nodes.is_empty() {
        // A disk that could not be attached may still have the only current data.
        nodes.extend(record.counted.keys().map(String::as_str).find(takes_part));
    }
    let is_complete = |node: &&str| operation.nodes.get(*node).is_some_and(|progress| !progress.was_resync_target);
    if nodes.iter().any(is_complete) {
        nodes.retain(is_complete);
    }
    // A Primary whose thread has died still releases its grant.
    let service = state.configuration().and_then(|configuration| volume_service(configuration, name));
    let mut failures = state.status.nodes.values().flat_map(|status| &status.failures);
    let may_have_crashed = record.holder.is_some() || failures.any(|it| Some(&it.service) == service.as_ref());
    // A copy of a multi-copy volume is in the in-sync set during its catch-up too.
    let count = if may_have_crashed || copy_set(state, name).is_some() { 1 } else { nodes.len() };
    nodes.into_iter().take(count).map(str::to_owned).collect()
}

/// The copy that a new disk on `node` replaces: the node's own, or else one on a node that has left the cluster.
pub(super) fn replaced_copy<'a>(
    state: &ClusterState,
    volume: &'a Volume,
    node: &str,
) -> Option<(&'a String, &'a VolumeCopy)> {
    let of_former_node = || volume.copies.iter().find(|(it, copy)| copy.identity(state, it) == Identity::Absent);
    volume.copies.get_key_value(node).or_else(of_former_node)
}

fn advance_replace(edit: &mut Edit<'_>, name: &str, mut volume: Volume, operation: &Operation) {
    let state = edit.state;
    let Some((node, progress)) = operation.nodes.iter().find(|(_, it)| it.new_disk.is_some()) else { return };
    let has_other = |old: &String| volume.copies.keys().any(|other| other != old && is_in_sync(state, name, other));
    let old_node = progress.replaces.as_ref().or_else(|| Some(replaced_copy(state, &volume, node)?.0));
    let Some(old_node) = old_node.cloned().filter(has_other) else {
        return undo(edit, name, node, &format!("{name} has no other copy that is in sync"));
    };
    let is_disk_present = old_node == *node && is_checked(state, &volume, &old_node);
    if is_disk_present && !Holding::of_volume(state, name, &volume).can_serve_without(&old_node) {
        return undo(edit, name, node, &format!("{name} has no other copy that is running and UpToDate"));
    }
    if is_disk_present && !Holding::of_volume(state, name, &volume).can_spare(node) {
        return undo(edit, name, node, &format!("{name} needs the copy on {node} for its minimum"));
    }
    let has_caught_up = progress.replaces.is_some() && is_in_sync(state, name, &old_node);
    if is_online(state, &old_node) && (has_caught_up || !operation.nodes.contains_key(&old_node)) {
        return undo(edit, name, node, &format!("{old_node} is online again"));
    }
    let is_lost_source = |it: &&String| old_node != *node && **it != old_node && !is_online(state, it);
    if let Some(node) = volume.copies.keys().find(is_lost_source) {
        return undo(edit, name, node, &format!("{node} went offline"));
    }
    let is_held = state.grants.record(name).is_some_and(|record| record.holder.is_some());
    // A move to another node may stop the remaining copy too, so no new grant could end that of a lost holder.
    if old_node != *node && is_in_sync(state, name, &old_node) && is_held && holder(state, name).is_none() {
        let reason = format!("{name} has lost its Primary; let the remaining copy become Primary first");
        return undo(edit, name, node, &reason);
    }
    if !operation.has_reached(Stage::Stopped) {
        return;
    }
    if is_in_sync(state, name, &old_node) {
        // A holder removes the stopped copy from the in-sync set itself, and so does the grant that replaces a lost holder.
        // Below the minimum of a multi-copy volume, the holder drops a copy only when it has seen the blank disk.
        if !is_held {
            edit.change_grant(name, GrantChange::Uncount { node: old_node.clone() });
        } else if is_disk_present || !volume.is_multi_copy {
            return;
        }
    }
    let mut copies = new_copies(state, name, &volume, operation);
    for (node, copy) in &mut copies {
        copy.blank_while_counted = counted_start(state, name, node).filter(|_| is_held);
    }
    if let Some(old) = volume.copies.remove(&old_node) {
        edit.retire_copy(name, &volume, &old_node, &old);
    }
    volume.copies.extend(copies);
    let pool = progress.new_disk.as_ref().and_then(|disk| disk.pool.as_ref());
    if let Some(pool) = pool.filter(|pool| volume.copies.values().all(|copy| copy.disk.pool.as_ref() == Some(pool))) {
        volume.pool.clone_from(pool);
    }
    edit.event(EventKind::DiskReplaced, name, node, "");
    edit.catalog.volumes.insert(name.into(), volume);
}

fn commit_delete(edit: &mut Edit<'_>, name: &str, volume: Volume, keeps_disks: bool) {
    let configuration = edit.configuration();
    let nodes = node_list(&volume);
    if let Some(user) = resources::foreign_users(&configuration, name, &volume).first() {
        return undo(edit, name, &nodes, &format!("the cluster resource {user} has begun to depend on {name}"));
    }
    let own = resources::own_services(&configuration, name, &volume);
    if !own.is_empty()
        && let Err(error) =
            edit.configure(&format!("resource delete {}", own.join(" ")), &format!("volume delete {name}"))
    {
        return undo(edit, name, &nodes, &error.message);
    }
    super::deleted_records::remove_deleted_records(edit);
    // Disks that stay can be used again from a `.res` file, and the grant record says which of them are in sync.
    if !keeps_disks && volume.copies.values().all(|copy| copy.disk.pool.is_some()) {
        super::deleted_records::delete_record(edit, name);
    }
    if !keeps_disks && volume.newest_backup.is_some() {
        super::restores::record_gone_volume(edit, volume.id);
    }
    let copies = volume.copies.into_iter().filter(|_| !keeps_disks).map(|(node, copy)| (node, copy.disk));
    let parts = volume.snapshots.values().flat_map(Snapshot::disks).map(|(node, disk)| (node.to_owned(), disk.clone()));
    copies.chain(parts).for_each(|(node, disk)| edit.retire(&node, disk, Cause::Deleted));
    edit.event(EventKind::VolumeDeleted, name, &nodes, "");
    edit.catalog.volumes.remove(name);
}
