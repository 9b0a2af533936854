//! Plans and commits `volume rename`.
//!
//! The volume stops on all its hosts. One transaction then moves its record, its grant record and its cluster resources to the new
//! name, and rewrites every reference to it. The disks stay as they are, so their files keep their names ([`Disk::file_label`]).

use super::advance::{node_list, undo};
use super::change::{begin, check_copy_is_online, check_managed, idle_volume, prepared};
use super::create::{check_name_is_free, check_not_in_files, new_operation};
use super::description::schedules_mut;
use super::{Catalog, Disk, Edit, GrantChange, Identity, NodeOffers, OperationKind, Volume, is_online, resources};
use crate::commands::rename::rename_volume;
use crate::configuration::{Configuration, tree};
use crate::scheduler::effective;
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::advice::StorageAction;
use shimai_model::error_kind::ErrorKind;

/// The most former names that a volume keeps. Each costs a listing of one directory in every backup with `--keep`.
const FORMER_NAMES_MAX: usize = 8;

/// The label of a volume that the CSI driver has created. Kubernetes knows such a volume by its name.
const CSI_LABEL: &str = "csi.shimai/name";

/// Plans `volume rename`, and returns the id of the operation.
///
/// # Errors
/// The name is invalid or taken, the volume is busy or in use, or one of its hosts is offline.
pub fn plan_rename(edit: &mut Edit<'_>, name: &str, new: &str, offers: &NodeOffers) -> Result<u64, Error> {
    let volume = idle_volume(edit, name)?;
    check_rename(edit, name, &volume, new)?;
    check_not_in_files(new, offers)?;
    check_managed(edit, name, &volume)?;
    super::users::check_no_failed_stop(edit.state, name, &volume)?;
    let running = edit.catalog.requests.iter().find(|it| {
        it.volume.as_deref() == Some(name) && it.ended.is_none() && super::request_outcome(edit.state, it).is_none()
    });
    if let Some(request) = running {
        return Err(Error::busy(name, &request.command));
    }
    let mut operation = new_operation(edit, OperationKind::Rename { name: new.into() }, volume.size);
    operation.nodes = prepared(volume.hosts().map(|(node, _)| node));
    begin(edit, name, operation)
}

/// Checks what must hold at the plan and at the commit. Returns the configuration after the commit.
fn check_rename(edit: &Edit<'_>, name: &str, volume: &Volume, new: &str) -> Result<Configuration, Error> {
    check_name_is_free(&edit.catalog, new)?;
    check_has_no_users(edit, name, volume)?;
    for (node, host) in volume.hosts() {
        check_copy_is_online(edit, name, node)?;
        if volume.is_unprepared(node) || host.identity(edit.state, node) == Identity::Rejoined {
            return Err(busy(name, &format!("{node} is preparing its disk")));
        }
    }
    if let Some((node, _)) = volume.copies.iter().find(|(_, copy)| copy.disk.pool.is_none()) {
        let message = format!(
            "cannot rename {name}: a .res file on {node} defines its adopted disk under that name; move it to a pool first"
        );
        return Err(Error::new(message).next(format!("volume move-pool {name} {}", volume.pool)));
    }
    check_has_no_work(edit, name, volume)?;
    let configuration = edit.configuration();
    let mut services = resources::own_services(&configuration, name, volume);
    let clone = services.last().and_then(|id| tree::root(&configuration.services, id)).map(|root| root.id.clone());
    services.extend(clone.filter(|id| !services.contains(id)));
    let conflict = |message| Error::of(ErrorKind::Conflict, message).next("status");
    if effective::volumes(&configuration).values().any(|resource| resource == new) {
        return Err(conflict(format!("cannot rename {name}: a cluster resource runs {new} from .res files")));
    }
    rename_volume(&configuration, &services, name, new)
        .map_err(|error| conflict(format!("cannot rename the cluster resources of {name}: {error}")))
}

/// Refuses while something outside the catalog knows the volume by its name.
fn check_has_no_users(edit: &Edit<'_>, name: &str, volume: &Volume) -> Result<(), Error> {
    let in_use = |reason: String| Error::of(ErrorKind::InUse, format!("cannot rename {name}: {reason}"));
    super::attachments::check_not_attached(edit.state, name, |_| true)?;
    super::forwarded_attachments::check_no_reader(name, volume, |_| true)?;
    let services = resources::foreign_users(&edit.configuration(), name, volume);
    if !services.is_empty() {
        let reason = format!("it is in use by the cluster resources {}", services.join(", "));
        return Err(in_use(reason).advise(resources::delete_advice(&services)));
    }
    if let Some(client) = volume.exports.keys().next() {
        let reason = format!("the export to {client} has that name in its URI");
        return Err(in_use(reason).advise(StorageAction::Unexport { volume: name.into(), client: client.into() }));
    }
    if volume.labels.contains_key(CSI_LABEL) {
        return Err(in_use("Kubernetes finds it by that name".into()).next(format!("volume show {name}")));
    }
    Ok(())
}

/// Refuses while a node works on the volume, because that work reports its result under the old name.
fn check_has_no_work(edit: &Edit<'_>, name: &str, volume: &Volume) -> Result<(), Error> {
    super::resync_snapshots::check_snapshots_are_finished(name, volume)?;
    if volume.restore.is_some() || volume.restore_intent.is_some() {
        return Err(busy(name, "a restore has not finished"));
    }
    let is_running = |node: &str, start| edit.state.start_of(node) == Some(start) && is_online(edit.state, node);
    for (owner, other) in &edit.catalog.volumes {
        let mut own = other.all_schedules().filter(|(_, it)| owner == name || it.with.iter().any(|it| it == name));
        if let Some((id, _)) =
            own.find(|(_, it)| it.running_on.as_ref().is_some_and(|(node, start)| is_running(node, *start)))
        {
            return Err(busy(name, &format!("the schedule {id} is running")));
        }
    }
    for (label, snapshot) in &volume.snapshots {
        let is_transferred = snapshot.incoming.keys().any(|node| is_online(edit.state, node));
        let is_held = snapshot.holds.iter().any(|hold| is_running(&hold.node, hold.incarnation));
        if is_transferred || is_held || edit.catalog.reader_of(snapshot).is_some() || snapshot.for_clone.is_some() {
            return Err(busy(name, &format!("its snapshot {label} is being copied")));
        }
    }
    let mut discarded = edit.catalog.tombstones.values().filter(|it| it.disk.volume == name);
    match discarded.find(|it| is_online(edit.state, &it.node)) {
        Some(tombstone) => Err(busy(name, &format!("{} has not removed an old disk", tombstone.node))),
        None => Ok(()),
    }
}

fn busy(name: &str, reason: &str) -> Error {
    let message = format!("cannot rename {name} yet: {reason}; try again when that has ended");
    Error::of(ErrorKind::Busy, message).next(format!("why {name}"))
}

/// Commits a rename whose volume has stopped. `volume` is a copy of the record without its operation.
pub(super) fn advance_rename(edit: &mut Edit<'_>, name: &str, mut volume: Volume, new: &str) {
    let state = edit.state;
    if let Some(holder) = state.grants.record(name).and_then(|record| record.holder.as_ref()) {
        // A daemon releases the grant of a stopped volume, unless it has restarted meanwhile.
        if state.start_of(&holder.node) != Some(holder.incarnation) {
            undo(edit, name, &holder.node, &format!("the daemon on {} has restarted", holder.node));
        }
        return;
    }
    match check_rename(edit, name, &volume, new) {
        Ok(configuration) => edit.set_configuration(configuration, &format!("volume rename {name} {new}")),
        Err(error) => return undo(edit, name, &node_list(&volume), &error.message),
    }
    edit.change_grant(new, GrantChange::Inherit { from: name.into() });
    edit.change_grant(name, GrantChange::Remove);
    volume.former_names.retain(|former| former != new);
    volume.former_names.push(name.into());
    volume.former_names.drain(..volume.former_names.len().saturating_sub(FORMER_NAMES_MAX));
    // No client can reconnect under the old name.
    volume.clients.clear();
    disks_mut(&mut volume).for_each(|disk| disk.assign_to(new));
    edit.event(EventKind::VolumeRenamed, new, &node_list(&volume), name);
    edit.catalog.volumes.remove(name);
    edit.catalog.volumes.insert(new.into(), volume);
    rename_references(&mut edit.catalog, name, new);
}

/// The built and the planned disks of a volume without an operation.
pub(super) fn disks_mut(volume: &mut Volume) -> impl Iterator<Item = &mut Disk> {
    let copies = volume.copies.values_mut().flat_map(|copy| copy.newer_disk.iter_mut().chain([&mut copy.disk]));
    let parts = volume.snapshots.values_mut().flat_map(|snapshot| {
        let ready = snapshot.parts.values_mut().map(|part| &mut part.disk);
        ready.chain(snapshot.incoming.values_mut()).chain(snapshot.missing.values_mut())
    });
    copies.chain(parts)
}

fn rename_references(catalog: &mut Catalog, old: &str, new: &str) {
    let rename = |name: &mut String| {
        if name == old {
            new.clone_into(name);
        }
    };
    for volume in catalog.volumes.values_mut() {
        schedules_mut(volume).flat_map(|schedule| &mut schedule.with).for_each(rename);
        for snapshot in volume.snapshots.values_mut() {
            let group = snapshot.group.iter_mut().flat_map(|group| &mut group.volumes);
            group.chain(&mut snapshot.series.volume).for_each(rename);
        }
    }
    let discarded = catalog.tombstones.values_mut().map(|tombstone| &mut tombstone.disk);
    discarded.filter(|disk| disk.volume == old).for_each(|disk| disk.assign_to(new));
    let running = catalog.requests.iter_mut().filter(|request| request.ended.is_none());
    running.flat_map(|request| &mut request.volume).for_each(rename);
}
