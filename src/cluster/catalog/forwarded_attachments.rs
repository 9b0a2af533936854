//! Plans the attachments whose devices forward their requests: migratable ones, and those of snapshots.
//!
//! ```text
//! incoming ──its first write, or the end of the writer──▶ writer ──detached, replaced, or its device has failed──▶ ended
//! ```
//!
//! Invariant: an attachment that has ended never returns, so a node with an outdated state cannot write again.
//!
//! Not here: enforcing that on the Primary (`forwarding_gate`).

use super::attachments::check_owner;
use super::create::{check_node, is_finished};
use super::forwarding_gate::snapshot_routes;
use super::writers::{Writer, attachment_refusal, detach_command, record_writer};
use super::{Attachment, DetachRequest, Edit, Forwarding, Identity, Volume, end_attachment, is_online, volume_service};
use crate::scheduler::effective;
use crate::state::ClusterState;
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::error_kind::ErrorKind;
use shimai_model::lookup::Object;

/// What a forwarded attachment is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// It is the writer at once, in place of the attachments of offline nodes.
    Writer,
    /// It is the target of a live migration, and replaces the writer with its first write.
    Incoming,
    /// It reads this snapshot.
    Snapshot(&'a str),
}

/// `VOLUME`, or `VOLUME@SNAPSHOT`.
#[must_use]
pub fn attached_name(volume: &str, snapshot: Option<&str>) -> String {
    snapshot.map_or_else(|| volume.to_owned(), |snapshot| format!("{volume}@{snapshot}"))
}

/// Plans an attachment, and returns its id. That is the existing one if the request is a repetition.
///
/// # Errors
/// The volume has another writer or is busy, or the node is offline.
pub fn plan_attach(
    edit: &mut Edit<'_>,
    name: &str,
    (node, owner): (&str, Option<&str>),
    purpose: Purpose<'_>,
) -> Result<u64, Error> {
    owner.map_or(Ok(()), check_owner)?;
    check_node(edit.state, node)?;
    let snapshot = if let Purpose::Snapshot(snapshot) = purpose { Some(snapshot) } else { None };
    if snapshot.is_none() {
        end_offline_rivals(edit, name, node, purpose)?;
        check_no_rival(name, edit.catalog.volume(name)?, node, purpose)?;
    }
    if let Some(own) = edit.catalog.volume(name)?.attachments().find(|it| it.node == node && it.snapshot() == snapshot)
    {
        // The device may have ended with the previous daemon.
        let confirmed_by = own.forwarding.as_ref().and_then(|it| it.confirmed_by);
        if own.detach.is_some() || own.device.is_some() && confirmed_by != edit.state.start_of(node) {
            return Err(reader_refusal(name, own).transient());
        }
        return if own.owner.as_deref() == owner { Ok(own.id) } else { Err(reader_refusal(name, own)) };
    }
    check_is_available(edit, name)?;
    let size = match snapshot {
        Some(snapshot) => admit_snapshot(edit, name, snapshot, node)?,
        None => admit_volume(edit, name)?,
    };
    let forwarding = Some(Forwarding { snapshot: snapshot.map(str::to_owned), size, ..Forwarding::default() });
    let id = edit.random();
    let since = edit.now;
    let node = node.to_owned();
    let owner = owner.map(str::to_owned);
    let attachment = Attachment { id, node, owner, since, forwarding, ..Attachment::default() };
    let volume = edit.volume(name)?;
    if snapshot.is_none() && volume.attachment.is_none() {
        volume.attachment = Some(attachment);
    } else {
        volume.readers.push(attachment);
    }
    volume.failure = None;
    Ok(id)
}

/// The source of a migration keeps its attachment, because it may return.
fn end_offline_rivals(edit: &mut Edit<'_>, name: &str, grantee: &str, purpose: Purpose<'_>) -> Result<(), Error> {
    let volume = edit.catalog.volume(name)?;
    let writer = volume.attachment.as_ref().filter(|it| it.forwarding.is_some() && purpose == Purpose::Writer);
    let offline = writer.into_iter().chain(volume.incoming()).filter(|it| !is_online(edit.state, &it.node));
    for id in offline.map(|it| it.id).collect::<Vec<_>>() {
        end_attachment(edit, name, id, Some(&format!("{grantee} has taken over")));
    }
    Ok(())
}

fn check_no_rival(name: &str, volume: &Volume, node: &str, purpose: Purpose<'_>) -> Result<(), Error> {
    let Some(writer) = &volume.attachment else { return Ok(()) };
    if writer.forwarding.is_none() {
        return Err(Writer::Attachment(writer).refusal(name));
    }
    let source = &writer.node;
    let is_transient = volume.attachments().any(|it| it.detach.is_some());
    let (message, detach) = match (purpose, volume.incoming().map(|it| &it.node)) {
        (Purpose::Writer, _) if source != node => (
            format!("{name} is attached on {source}; detach it first, or add --incoming for a live migration"),
            StorageAction::Detach { volume: name.into(), snapshot: None, from: Some(source.into()) },
        ),
        // This includes a migration back to the writer, which the other attachment could replace at any moment.
        (Purpose::Incoming, Some(target)) if target != node => (
            format!("{name} is attached on {source} and on {target}; detach the one that is not in use"),
            StorageAction::Detach { volume: name.into(), snapshot: None, from: Some("NODE".into()) },
        ),
        _ => return Ok(()),
    };
    Err(Error::of(ErrorKind::InUse, message).advise(detach).transient_if(is_transient))
}

fn check_is_available(edit: &Edit<'_>, name: &str) -> Result<(), Error> {
    super::cluster_stop::check_not_stopped(edit.state)?;
    let volume = edit.catalog.volume(name)?;
    if let Some(operation) = volume.operation.as_ref().filter(|it| it.kind.ends_clients() || volume.copies.is_empty()) {
        return Err(Error::busy(name, operation.kind.command()).transient());
    }
    if let Some(id) = edit.state.configuration().and_then(|it| effective::disabled(it, &volume_service(it, name)?)) {
        return Err(Error::new(format!("{name} is disabled, so no node serves it"))
            .advise(Advice::cluster(&["resource", "enable", &id])));
    }
    Ok(())
}

/// Checks that the volume can have a migratable attachment, and returns its size.
fn admit_volume(edit: &mut Edit<'_>, name: &str) -> Result<u64, Error> {
    record_writer(edit, name)?;
    let volume = edit.catalog.volume(name)?;
    if volume.restore.is_some() {
        return Err(Error::busy(name, "restore"));
    }
    if volume.has_asynchronous_protocol() {
        return Err(needs_protocol_c(name).next(format!("volume set {name} protocol=C")));
    }
    if volume.needs_resize {
        // The resize can wait for a copy without a limit. The device grows after it.
        return volume.size_before_resize.ok_or_else(|| Error::busy(name, "volume grow").transient());
    }
    Ok(volume.size)
}

/// Checks the changed options of a volume against its migratable attachment.
///
/// # Errors
/// The protocol is not C, so the next change of the Primary would fail the device.
pub fn check_options(name: &str, volume: &Volume) -> Result<(), Error> {
    if volume.has_asynchronous_protocol()
        && let Some(writer) = volume.attachment.as_ref().filter(|it| it.forwarding.is_some())
    {
        return Err(needs_protocol_c(name).advise(detach_command(name, writer)));
    }
    Ok(())
}

fn needs_protocol_c(name: &str) -> Error {
    Error::new(format!(
        "a migratable attachment needs protocol C, because a failover of {name} could otherwise lose its writes"
    ))
}

/// Checks that a node can read a snapshot, and returns its size.
fn admit_snapshot(edit: &Edit<'_>, name: &str, snapshot: &str, node: &str) -> Result<u64, Error> {
    let volume = edit.catalog.volume(name)?;
    let record = Object::Snapshot(name).find(&volume.snapshots, snapshot)?;
    let message = if super::resync_snapshots::is_resync_snapshot(volume, snapshot) || record.for_clone.is_some() {
        format!("cannot attach {name}@{snapshot}, because the cluster is about to delete it")
    } else if !is_finished(record) || snapshot_routes(edit.state, name, snapshot, node).is_empty() {
        format!("cannot attach {name}@{snapshot}: it is unfinished, or no node that runs the volume has it")
    } else {
        return Ok(record.size);
    };
    Err(Error::new(message).next(format!("snapshot list {name}")))
}

pub(super) fn reader_refusal(name: &str, attachment: &Attachment) -> Error {
    let detach = StorageAction::Detach {
        volume: name.into(),
        snapshot: attachment.snapshot().map(Into::into),
        from: Some(attachment.node.clone()),
    };
    attachment_refusal(&attached_name(name, attachment.snapshot()), attachment, detach.into())
}

/// Refuses a change that `affects` an attachment which does not write.
pub(super) fn check_no_reader(name: &str, volume: &Volume, affects: impl Fn(&Attachment) -> bool) -> Result<(), Error> {
    volume.readers.iter().find(|it| affects(it)).map_or(Ok(()), |reader| Err(reader_refusal(name, reader)))
}

/// The forwarded attachment that a `volume detach` means, if there is one.
///
/// # Errors
/// The volume does not exist, or several attachments match.
pub fn select<'a>(
    state: &'a ClusterState,
    name: &str,
    (node, owner): (Option<&str>, Option<&str>),
    snapshot: Option<&str>,
) -> Result<Option<&'a Attachment>, Error> {
    let mut matching = state.catalog.volume(name)?.attachments().filter(|it| {
        it.forwarding.is_some()
            && it.snapshot() == snapshot
            && node.is_none_or(|node| it.node == node)
            && owner.is_none_or(|owner| it.owner.as_deref() == Some(owner))
    });
    match (matching.next(), matching.next()) {
        (Some(Attachment { node: first, .. }), Some(Attachment { node: second, .. })) => {
            let name = attached_name(name, snapshot);
            Err(Error::usage(format!("{name} is attached on {first} and on {second}; choose one with --from")))
        }
        (only, _) => Ok(only),
    }
}

fn find<'e>(edit: &'e mut Edit<'_>, name: &str, id: u64) -> Option<&'e mut Attachment> {
    edit.catalog.volumes.get_mut(name)?.attachments_mut().find(|it| it.id == id)
}

/// Asks the node of the attachment `id` to remove its device, unless the attachment has ended.
pub fn plan_detach(edit: &mut Edit<'_>, name: &str, id: u64, is_forced: bool) {
    let request = DetachRequest { id: edit.random(), is_forced };
    let Some(volume) = edit.catalog.volumes.get_mut(name) else { return };
    let Some(attachment) = volume.attachments_mut().find(|it| it.id == id) else { return };
    attachment.detach.get_or_insert(request).is_forced |= is_forced;
    volume.failure = None;
}

/// Records that the current daemon of an attachment's node serves its device, with this size.
pub fn record_device(edit: &mut Edit<'_>, name: &str, id: u64, path: &str, size: u64) {
    let state = edit.state;
    let Some(attachment) = find(edit, name, id) else { return };
    let has_rejoined = attachment.identity(state) == Identity::Rejoined;
    let Attachment { node, member, device, forwarding: Some(forwarding), .. } = attachment else { return };
    if has_rejoined {
        *member = None;
    }
    (forwarding.size, forwarding.confirmed_by) = (size, state.start_of(node));
    if device.replace(path.into()).is_none() {
        let node = node.clone();
        let snapshot = forwarding.snapshot.clone();
        edit.event(EventKind::VolumeAttached, &attached_name(name, snapshot.as_deref()), &node, "");
        if let (Ok(volume), None) = (edit.volume(name), snapshot) {
            volume.lost_attachments.remove(&node);
        }
    }
}

/// Records that the device of an attachment cannot grow.
pub fn record_fixed_size(edit: &mut Edit<'_>, name: &str, id: u64) {
    if let Some(forwarding) = find(edit, name, id).and_then(|it| it.forwarding.as_mut()) {
        forwarding.has_fixed_size = true;
    }
}

/// Refuses a growth that would wait for a device in vain.
pub(super) fn check_devices_can_grow(name: &str, volume: &Volume) -> Result<(), Error> {
    let is_fixed = |it: &Forwarding| it.snapshot.is_none() && it.has_fixed_size;
    let Some(fixed @ Attachment { node, .. }) =
        volume.attachments().find(|it| it.forwarding.as_ref().is_some_and(is_fixed))
    else {
        return Ok(());
    };
    let message = format!(
        "the ublk device of {name} on {node} cannot grow before Linux 6.16; detach it first, and use the front end nbd to grow a device that is in use"
    );
    Err(Error::of(ErrorKind::InUse, message).advise(detach_command(name, fixed)))
}

/// Makes the attachment `id` the writer, if it is still the incoming one.
pub fn hand_over(edit: &mut Edit<'_>, name: &str, id: u64) {
    let volume = edit.catalog.volumes.get(name).filter(|volume| volume.incoming().is_some_and(|it| it.id == id));
    if let Some(writer) = volume.and_then(|volume| Some(volume.attachment.as_ref()?.id)) {
        end_attachment(edit, name, writer, None);
    }
}

/// Whether [`attract_primary`] is due: the attachment is the writer, and no migration or move has intervened.
#[must_use]
pub fn may_attract_primary(state: &ClusterState, name: &str, id: u64) -> bool {
    let volume = state.catalog.volumes.get(name).filter(|volume| volume.incoming().is_none());
    let writer = volume.and_then(|volume| volume.attachment.as_ref()).filter(|it| it.id == id);
    writer.and_then(|it| it.forwarding.as_ref()).is_some_and(|it| it.attracts_primary.is_none())
}

/// Lets the Primary role follow the attachment `id`, unless the move would fail a snapshot that is being taken.
pub fn attract_primary(edit: &mut Edit<'_>, name: &str, id: u64) {
    let is_taking = |volume: &Volume| volume.snapshots.values().any(|it| it.state != super::SnapshotState::Taken);
    if may_attract_primary(edit.state, name, id)
        && !edit.catalog.volumes.get(name).is_some_and(is_taking)
        && let Some(forwarding) = find(edit, name, id).and_then(|it| it.forwarding.as_mut())
    {
        forwarding.attracts_primary = Some(true);
    }
}

/// The id of an attachment that the leader ends, with the reason. A working device outlasts any outage of its node.
pub(super) fn abandoned(state: &ClusterState, volume: &Volume) -> Option<(u64, String)> {
    volume.attachments().filter(|it| it.forwarding.is_some()).find_map(|attachment| {
        let Attachment { id, node, device, detach, .. } = attachment;
        if attachment.snapshot().is_some_and(|name| volume.snapshots.get(name).is_none_or(super::Snapshot::is_lost)) {
            return Some((*id, "no node has the snapshot any more".to_owned()));
        }
        let is_awaited = device.is_none() || detach.is_some();
        let has_no_member = match attachment.identity(state) {
            Identity::Same => false,
            // A device can outlast the store of its node, which then confirms it or ends it.
            Identity::Rejoined => device.is_none(),
            Identity::Absent => true,
        };
        (is_awaited && !is_online(state, node) || has_no_member).then(|| (*id, format!("{node} went offline")))
    })
}

/// An online node whose device has yet to grow to the size of the volume.
pub(super) fn node_with_small_device<'a>(state: &ClusterState, volume: &'a Volume) -> Option<&'a str> {
    let is_small = |it: &Forwarding| it.snapshot.is_none() && it.size < volume.size;
    Some(
        &volume
            .attachments()
            .find(|it| it.forwarding.as_ref().is_some_and(is_small) && is_online(state, &it.node))?
            .node,
    )
}
