//! Lets an operation go ahead without some hosts, and lets those hosts catch up.
//!
//! ```text
//! missed a create or grow    PrepareHost ─▶ resync
//! missed a rollback          DiscardOldDisk ─▶ PrepareHost ─▶ full resync
//! missed a conversion        PrepareHost ─▶ InvalidateCopy ─▶ full resync
//! ```
//!
//! An *absent* host is one that does not take part in the operation. The commit gives it a [`Backlog`](super::Backlog).
//! A failed copy on an online node only confirms that it has stopped, and gets the same backlog.
//!
//! Invariants: an unprepared host is banned, and outside the in-sync set. Old data is discarded only while a good copy is
//! online. The grant record never starts again while an absent host holds the grant, because its lease may not have expired.

use super::copy_health::has_failed_copy;
use super::holding::Holding;
use super::tombstones::Cause;
use super::{
    Edit, MountState, OldData, Operation, Step, StepResult, Volume, VolumeCopy, copy_set, is_asynchronous, is_in_sync,
    is_online,
};
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_model::mutants::Mutant;

/// Whether a copy of the volume is online, in sync and not known to have a problem.
#[must_use]
pub fn has_good_copy(state: &ClusterState, name: &str) -> bool {
    state
        .catalog
        .volumes
        .get(name)
        .is_some_and(|volume| !Holding::of_volume(state, name, volume).good_nodes().is_empty())
}

/// The online copies that get no new disk when the data is replaced, because their pools may be dead. Empty unless the other
/// copies suffice, and `is_source` holds for one of them.
pub(super) fn dispensable_failed_copies<'a>(
    edit: &Edit<'_>,
    name: &str,
    volume: &'a Volume,
    is_source: impl Fn(&str) -> bool,
) -> Vec<&'a String> {
    let state = edit.state;
    let online = volume.copies.keys().filter(|node| is_online(state, node));
    let (failed, others): (Vec<&String>, Vec<&String>) =
        online.partition(|node| volume.is_unprepared(node) || has_failed_copy(state, name, node));
    let do_others_suffice = others.iter().any(|node| is_source(node))
        && check_enough_copies(state, name, volume, |node| others.iter().any(|other| other.as_str() == node)).is_ok();
    if do_others_suffice { failed } else { Vec::new() }
}

/// Whether an operation applies to the disk of a copy.
pub(super) fn copy_takes_part(operation: &Operation, node: &str) -> bool {
    operation.nodes.get(node).is_some_and(|progress| progress.new_disk.is_some() || !operation.kind.replaces_data())
}

/// The hosts that do not take part in an operation on all hosts.
pub(super) fn absent_hosts(volume: &Volume, operation: &Operation) -> Vec<String> {
    volume.hosts().map(|(node, _)| node).filter(|node| !operation.nodes.contains_key(*node)).cloned().collect()
}

/// Checks that the copies that take part reach the minimum, and that one of them has every acknowledged write.
pub(super) fn check_enough_take_part(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    operation: &Operation,
) -> Result<(), Error> {
    check_enough_copies(state, name, volume, |node| copy_takes_part(operation, node))
}

fn check_enough_copies(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    takes_part: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let (present, absent): (Vec<&str>, Vec<&str>) =
        volume.copies.keys().map(String::as_str).partition(|node| takes_part(node));
    if absent.is_empty() {
        return Ok(());
    }
    let absent = absent.join(", ");
    let minimum = copy_set(state, name).map_or(1, |set| set.minimum(set.site));
    let message = if !Holding::of_volume(state, name, volume).good_nodes().iter().any(|node| present.contains(node)) {
        format!("{name} has no copy that is online and in sync")
    } else if present.iter().filter(|node| !is_asynchronous(state, name, node)).count() < minimum {
        format!("{name} needs {minimum} copies, and has fewer without those on {absent}; bring those back first")
    } else {
        return Ok(());
    };
    Err(Error::of(ErrorKind::Unavailable, message).next(format!("why {name}")))
}

/// Checks that an operation may start the grant record again without its absent hosts.
pub(super) fn check_record_can_restart(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    operation: &Operation,
) -> Result<(), Error> {
    check_enough_take_part(state, name, volume, operation)?;
    let absent = absent_hosts(volume, operation);
    if let Some(node) = absent.iter().find(|node| is_online(state, node) && !volume.is_unprepared(node)) {
        // The scheduler would keep the volume running there.
        return Err(Error::new(format!("{node} is online again")));
    }
    let holder = state.grants.record(name).and_then(|record| record.holder.as_ref());
    if holder.is_some_and(|holder| absent.contains(&holder.node)) && !Mutant::IgnoreAbsentHolder.active() {
        return Err(lost_primary(name));
    }
    Ok(())
}

/// The refusal of a command that has to wait for a failover.
pub(super) fn lost_primary(name: &str) -> Error {
    let message = format!("{name} has lost its Primary; let the remaining copy become Primary first");
    Error::new(message).next(format!("why {name}")).transient()
}

/// Gives each absent copy of a grow its backlog.
pub(super) fn defer_growth(edit: &mut Edit<'_>, name: &str, volume: &mut Volume, operation: &Operation) {
    for (node, copy) in volume.copies.iter_mut().filter(|(node, _)| !operation.nodes.contains_key(*node)) {
        defer(edit, name, &volume.pool, (node, copy));
    }
}

/// Gives a backlog to the copy of a pair that was lost between the commit of a grow and the resize. It may still run with the
/// old size, which makes the Primary refuse it and stay StandAlone until a host has been prepared.
pub(super) fn defer_missed_resize(state: &ClusterState, name: &str, volume: &mut Volume, primary: &str) {
    if !volume.is_multi_copy && has_good_copy(state, name) {
        let behind = volume.copies.iter_mut().filter(|(node, _)| *node != primary && !is_in_sync(state, name, node));
        behind.for_each(|(_, copy)| copy.backlog.needs_preparation = true);
    }
}

/// Gives each absent host of a rollback or a conversion its backlog.
pub(super) fn defer_restart(edit: &mut Edit<'_>, name: &str, volume: &mut Volume, operation: &Operation, old: OldData) {
    let is_absent = |(node, _): &(&String, &mut VolumeCopy)| !operation.nodes.contains_key(*node);
    volume.diskless_hosts.iter_mut().filter(is_absent).for_each(|(_, host)| host.backlog.needs_preparation = true);
    for (node, copy) in volume.copies.iter_mut().filter(|(node, _)| !copy_takes_part(operation, node)) {
        defer(edit, name, &volume.pool, (node, copy));
        copy.backlog.is_late = true;
        let gets_new_disk = copy.disk.is_unbuilt() || copy.backlog.old_data == Some(OldData::BeforeRollback);
        if !gets_new_disk && !Mutant::AbsentCopyKeepsOldData.active() {
            copy.backlog.old_data = Some(old);
        }
    }
}

fn defer(edit: &mut Edit<'_>, name: &str, pool: &str, (node, copy): (&str, &mut VolumeCopy)) {
    copy.backlog.needs_preparation = true;
    if copy.disk.is_unbuilt() {
        // The node may have built it for the old size or rules, without a report.
        renew_disk(edit, name, pool, (node, copy), Cause::NeverUsed);
    }
}

/// Gives a copy an unbuilt disk in place of its own. An adopted copy moves to `pool`.
fn renew_disk(edit: &mut Edit<'_>, name: &str, pool: &str, (node, copy): (&str, &mut VolumeCopy), cause: Cause) {
    let new = edit.new_disk(name, copy.disk.pool.as_deref().unwrap_or(pool));
    edit.retire(node, std::mem::replace(&mut copy.disk, new), cause);
}

/// The next step of a host's backlog.
pub(super) fn backlog_step(volume: &Volume, node: &str) -> Option<Step> {
    let VolumeCopy { disk, backlog, .. } = volume.host(node)?;
    match backlog.old_data {
        Some(OldData::BeforeRollback) => Some(Step::DiscardOldDisk { disk: disk.clone() }),
        _ if backlog.needs_preparation => {
            Some(Step::PrepareHost { disk: volume.copies.contains_key(node).then(|| disk.clone()), size: volume.size })
        }
        Some(OldData::OfPair) => Some(Step::InvalidateCopy { disk: disk.clone() }),
        None => None,
    }
}

/// Records the result of a due [`backlog_step`].
pub(super) fn record_backlog_step(edit: &mut Edit<'_>, node: &str, name: &str, step: &Step, result: &StepResult) {
    let Some(mut volume) = edit.catalog.volumes.get(name).cloned() else { return };
    let Some(host) = volume.copies.get_mut(node).or(volume.diskless_hosts.get_mut(node)) else { return };
    let has_good_copy = has_good_copy(edit.state, name);
    match (step, result) {
        (Step::DiscardOldDisk { .. }, StepResult::Done) if has_good_copy && !is_in_sync(edit.state, name, node) => {
            let cause = Cause::of_copy(edit.state, name, &edit.catalog.volumes[name], (node, host));
            renew_disk(edit, name, &volume.pool, (node, host), cause);
            host.backlog.old_data = None;
        }
        (Step::PrepareHost { .. }, StepResult::Built { path }) => {
            (host.disk.path, host.backlog.needs_preparation) = (path.clone(), false);
        }
        (Step::PrepareHost { disk, .. }, StepResult::Done) => {
            host.backlog.needs_preparation = false;
            if disk.is_some() && !has_good_copy {
                // An operator may force this copy, whose replica and file system can have an earlier size.
                repeat_growth(&mut volume);
            }
        }
        (Step::InvalidateCopy { .. }, StepResult::Done) => host.backlog.old_data = None,
        _ => {}
    }
    edit.catalog.volumes.insert(name.into(), volume);
}

/// Has the Primary grow the replica and the file system to the volume's size, because it may serve a copy that has missed a grow.
pub fn repeat_growth(volume: &mut Volume) {
    (volume.needs_resize, volume.size_before_resize) = (true, None);
    let formatted = volume.mount.iter_mut().filter(|mount| mount.state == MountState::Ready);
    formatted.for_each(|mount| mount.state = MountState::NeedsGrow);
}
