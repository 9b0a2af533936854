//! Commits the operations that change a volume's hosts, and begins the changes that its grant record has made due.
//!
//! ```text
//! add      build the disk ─▶ commit ─▶ the Primary fills the copy ─▶ the minimum rises
//! remove   leaving ─▶ the role moves ─▶ the Primary drops the copy ─▶ stop it ─▶ commit
//! replace  add; the old copy is leaving when the new one is ready; remove
//! ```
//!
//! The rules of a resource are fixed while it runs. So a change between the two-copy and the multi-copy rules stops
//! the replicas (`in_place`), and starts its grant record again from the generation that the stopped disks then have.

use std::collections::BTreeSet;

use super::absent_hosts::defer_restart;
use super::advance::{new_copy, node_list, undo};
use super::attachments::unused_host;
use super::change::prepared;
use super::change_copies::add_host;
use super::copy_set::{
    discarding_force, is_multi_copy_option, last_forced_epoch, seed, single_site, with_current_minimums,
};
use super::create::{is_finished, new_operation};
use super::forwarding_gate::is_only_snapshot_source;
use super::holding::Holding;
use super::resync_snapshots::{RESYNC_PREFIX, finish_resync};
use super::{
    Edit, GrantChange, OldData, Operation, OperationKind, Stage, Volume, copy_set, delete_snapshot, is_in_sync,
    is_leaving, is_online, resources,
};
use crate::state::ClusterState;
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::copies::CopySet;
use shimai_model::mutants::Mutant;

/// A change of a volume's copies that the leader has to commit.
enum DueChange<'a> {
    /// The set with its new minimums, or with an unused diskless host as leaving.
    Set(CopySet),
    /// A leaving copy is in the in-sync set, and no holder could drop it.
    Uncount(&'a str),
    /// A leaving host is no longer needed.
    Remove(&'a str),
    /// The copy of a pair that a forced grant had discarded is in sync again.
    Resynced(&'a str),
}

/// Whether [`advance_copies`] may have anything to do.
#[must_use]
pub fn has_due_copy_changes(state: &ClusterState) -> bool {
    state.catalog.volumes.iter().any(|(name, volume)| due_change(state, name, volume).is_some())
}

/// Updates the minimums, and removes the hosts that are leaving. The leader calls it, in an edit of its own.
pub fn advance_copies(edit: &mut Edit<'_>) {
    let state = edit.state;
    for (name, volume) in &state.catalog.volumes {
        match due_change(state, name, volume) {
            Some(DueChange::Set(set)) => edit.change_grant(name, GrantChange::SetCopies { set }),
            Some(DueChange::Uncount(node)) => edit.change_grant(name, GrantChange::Uncount { node: node.into() }),
            Some(DueChange::Remove(node)) if resources::is_managed(&edit.configuration(), name, volume) => {
                let mut operation = new_operation(edit, OperationKind::RemoveCopy, volume.size);
                operation.nodes = prepared([&node.to_owned()]);
                edit.catalog.volumes.insert(name.clone(), Volume { operation: Some(operation), ..volume.clone() });
            }
            Some(DueChange::Resynced(node)) => finish_resync(edit, state, name, node),
            Some(DueChange::Remove(_)) | None => {}
        }
    }
}

fn due_change<'a>(state: &'a ClusterState, name: &str, volume: &'a Volume) -> Option<DueChange<'a>> {
    if !volume.is_multi_copy {
        let discarded = volume.copies.iter().filter(|(node, copy)| discarding_force(state, name, node, copy).is_some());
        let node = discarded.map(|(node, _)| node).find(|node| is_in_sync(state, name, node))?;
        return Some(DueChange::Resynced(node));
    }
    let set = copy_set(state, name).filter(|_| !volume.copies.is_empty())?;
    let mut updated = with_current_minimums(state, name, volume, set);
    if let Some(host) = unused_host(state, name, volume).and_then(|node| updated.hosts.get_mut(node)) {
        host.is_leaving = true;
    }
    if updated != *set {
        return Some(DueChange::Set(updated));
    }
    let mut leaving = set.hosts.keys().map(String::as_str).filter(|node| is_leaving(state, name, node)).peekable();
    leaving.peek()?;
    // A snapshot or a clone may still need a part on the node.
    let is_in_use = |snapshot| !is_finished(snapshot) || state.catalog.reader_of(snapshot).is_some();
    if volume.operation.is_some() || volume.snapshots.values().any(is_in_use) {
        return None;
    }
    let stays = |node: &&str| !is_leaving(state, name, node) && set.site_of(node) == Some(set.site);
    let may_uncount = state.grants.record(name).is_some_and(|record| record.holder.is_none())
        && Holding::of_volume(state, name, volume).good_nodes().into_iter().filter(stays).count()
            >= set.minimum(set.site);
    leaving.find_map(|node| match is_needed(state, name, node) {
        true => may_uncount.then_some(DueChange::Uncount(node)),
        // Only a host exports its snapshots. Their transfer to the other copies has begun, and ends this wait.
        false => (!is_only_snapshot_source(state, name, node) || Mutant::LastSnapshotSourceRemoved.active())
            .then_some(DueChange::Remove(node)),
    })
}

/// Whether a host is in the in-sync set or holds the grant. A lost holder holds it until the next grant.
fn is_needed(state: &ClusterState, name: &str, node: &str) -> bool {
    let holder = state.grants.record(name).and_then(|record| record.holder.as_ref());
    is_in_sync(state, name, node) || holder.is_some_and(|holder| holder.node == node)
}

/// Commits an `AddCopy` or `ReplaceCopy` when the new disk is built, and a two-copy volume has stopped.
pub(super) fn advance_add(edit: &mut Edit<'_>, name: &str, mut volume: Volume, operation: &Operation) {
    let state = edit.state;
    let Some((node, progress)) = operation.nodes.iter().find(|(node, _)| volume.host(node).is_none()) else { return };
    if !operation.has_reached(if volume.is_multi_copy { Stage::Prepared } else { Stage::Stopped }) {
        return;
    }
    let equal_disks = match (!volume.is_multi_copy).then(|| equal_disks(state, name, &volume, operation)).transpose() {
        Ok(equal_disks) => equal_disks,
        Err(reason) => return undo(edit, name, node, &reason.message),
    };
    let mut set = copy_set(state, name).cloned().unwrap_or_else(|| single_site(&volume.copies));
    if let Err(reason) = add_host(&mut set, node, progress).and_then(|()| resize_clone(edit, name, &set, operation)) {
        return undo(edit, name, node, &reason.message);
    }
    if !volume.is_multi_copy {
        leave_pair_rules(edit, name, &mut volume, operation);
    }
    let copy = new_copy(state, name, &volume, node, progress);
    let hosts = if progress.new_disk.is_some() { &mut volume.copies } else { &mut volume.diskless_hosts };
    hosts.insert(node.clone(), copy);
    match equal_disks {
        Some(equal_disks) => seed(edit, name, &volume, equal_disks, Some(set)),
        None => edit.change_grant(name, GrantChange::SetCopies { set }),
    }
    edit.event(EventKind::HostAdded, name, node, "");
    edit.catalog.volumes.insert(name.into(), volume);
}

fn leave_pair_rules(edit: &mut Edit<'_>, name: &str, volume: &mut Volume, operation: &Operation) {
    volume.is_multi_copy = true;
    for (node, copy) in &mut volume.copies {
        if is_in_sync(edit.state, name, node) || discarding_force(edit.state, name, node, copy).is_none() {
            copy.forced_epoch = last_forced_epoch(edit.state, name);
        }
    }
    defer_restart(edit, name, volume, operation, OldData::OfPair);
}

/// Commits a `RemoveCopy` when the volume has stopped on its node, or the node is offline.
pub(super) fn advance_remove(edit: &mut Edit<'_>, name: &str, mut volume: Volume, operation: &Operation) {
    let state = edit.state;
    let Some(((node, progress), set)) = operation.nodes.first_key_value().zip(copy_set(state, name)) else { return };
    if !is_leaving(state, name, node) || is_needed(state, name, node) {
        return undo(edit, name, node, &format!("the copy on {node} is needed again"));
    }
    if progress.stage != Stage::Stopped && is_online(state, node) {
        return;
    }
    let mut set = set.clone();
    set.hosts.remove(node);
    if let Err(reason) = resize_clone(edit, name, &set, operation) {
        return undo(edit, name, node, &reason.message);
    }
    volume.diskless_hosts.remove(node);
    volume.temporary_hosts.remove(node);
    if let Some(copy) = volume.copies.remove(node) {
        edit.retire_copy(name, &volume, node, &copy);
    }
    edit.change_grant(name, GrantChange::SetCopies { set: with_current_minimums(state, name, &volume, &set) });
    edit.event(EventKind::HostRemoved, name, node, "");
    edit.catalog.volumes.insert(name.into(), volume);
    // There may be none. The node's other snapshots stay until the remaining copies have them.
    let _ = delete_snapshot(edit, name, &[RESYNC_PREFIX, node].concat());
}

/// Commits a `Convert` whose volume has stopped.
pub(super) fn commit_convert(edit: &mut Edit<'_>, name: &str, mut volume: Volume, operation: &Operation) {
    let equal_disks = match equal_disks(edit.state, name, &volume, operation) {
        Ok(equal_disks) => equal_disks,
        Err(reason) => return undo(edit, name, &node_list(&volume), &reason.message),
    };
    if !volume.is_multi_copy {
        leave_pair_rules(edit, name, &mut volume, operation);
        seed(edit, name, &volume, equal_disks, Some(single_site(&volume.copies)));
        edit.catalog.volumes.insert(name.into(), volume);
        return;
    }
    // A disk frees the bitmap slot of a removed copy before it stores the generation of that removal. A pair's disk
    // without a slot for its peer cannot be attached.
    if current_generation(edit.state, name) != Some(equal_disks.1) {
        let reason = "the disks have not recorded the last change of the copies; let the volume run, and try again";
        return undo(edit, name, &node_list(&volume), reason);
    }
    volume.is_multi_copy = false;
    volume.copies.values_mut().for_each(|copy| copy.backlog.old_data = None);
    volume.options.retain(|key, _| !is_multi_copy_option(key));
    seed(edit, name, &volume, equal_disks, None);
    edit.catalog.volumes.insert(name.into(), volume);
}

/// The generation that the grant record of a multi-copy volume has reached.
pub(super) fn current_generation(state: &ClusterState, name: &str) -> Option<u64> {
    Some(state.grants.copies(name)?.generations(state.grants.record(name)?).current(0).masked())
}

/// The nodes of a stopped volume's copies that take part, and their common generation, if the disks are known to be equal.
fn equal_disks(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    operation: &Operation,
) -> Result<(BTreeSet<String>, u64), Error> {
    let stopped = |node: &String| Some((node.clone(), operation.nodes.get(node)?.stopped_disk?.generation));
    // The only copy that takes part has marks for the absent one, so only its generation can be checked.
    if let [(node, generation)] = &volume.copies.keys().filter_map(stopped).collect::<Vec<_>>()[..]
        && is_in_sync(state, name, node)
        && state.grants.record(name).is_some_and(|record| record.fits(&[(0, *generation)].into()))
    {
        return Ok(([node.clone()].into(), *generation));
    }
    let generation = |node: &String| {
        let disk = operation.nodes.get(node)?.stopped_disk?;
        (disk.is_clean && is_in_sync(state, name, node)).then_some(disk.generation)
    };
    match volume.copies.keys().map(generation).collect::<Vec<_>>()[..] {
        [Some(one), Some(other)] if one == other => Ok((volume.copies.keys().cloned().collect(), one)),
        _ => Err(Error::new("the copies were not equal when the volume had stopped; try again when they are in sync")),
    }
}

/// Lets the scheduler run the volume on every host of `set`.
fn resize_clone(edit: &mut Edit<'_>, name: &str, set: &CopySet, operation: &Operation) -> Result<(), Error> {
    let Some(command) = resources::clone_max_command(&edit.configuration(), name, set.hosts.len()) else {
        return Ok(());
    };
    edit.configure(&command, &[operation.kind.command(), name].join(" "))
}
