//! Plans `volume attach` and `volume detach`, and records what the attachment's node does about them.
//!
//! ```text
//! requested ─▶ (a diskless host is added) ─▶ the node is promoted ─▶ it records its device ─▶ attached
//! attached  ─▶ the node removes its device, or finds that it has failed ─▶ ended ─▶ (the diskless host is removed)
//!           ─▶ another node gets the grant (`state::catalog`)            ─▶ ended
//! ```
//!
//! Invariant: while an attachment has a device, no other node holds the grant, and no plan demotes its node (`scheduler::pins`).
//!
//! Not here: the attachments that do not need the role (`forwarded_attachments`).

use super::change::check_managed;
use super::change_copies::{volume_for_new_host, will_leave};
use super::create::{check_node, check_schedulable};
use super::holding::Holding;
use super::placement::promotion_ban;
use super::writers::{Writer, record_writer};
use super::{
    Attachment, DetachRequest, Edit, Failure, Identity, NewCopy, NodeOffers, OperationKind, Volume, attachment,
    copy_set, has_reached, holder, is_asynchronous, is_online, pinned_node, plan_add_copy, volume_service,
};
use crate::scheduler::effective;
use crate::state::ClusterState;
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::error_kind::ErrorKind;

/// The longest owner: a Kubernetes namespace, a slash and the name of a pod.
const OWNER_BYTES_MAX: usize = 320;

/// Plans `volume attach`, and returns the id of the attachment. That is the existing one if it has the same node and owner.
/// `offers` matter only if the node is no host yet.
///
/// # Errors
/// The volume has another writer or is busy, or the node cannot become its Primary.
pub fn plan_attach(
    edit: &mut Edit<'_>,
    name: &str,
    (node, owner): (&str, Option<&str>),
    offers: &NodeOffers,
) -> Result<u64, Error> {
    owner.map_or(Ok(()), check_owner)?;
    let volume = edit.catalog.volume(name)?.clone();
    check_node(edit.state, node)?;
    if let Some(existing) = &volume.attachment {
        if existing.forwarding.is_some() {
            return Err(Writer::Attachment(existing).refusal(name));
        }
        let is_ending =
            existing.detach.is_some() || existing.device.is_some() && pinned_node(edit.state, name).is_none();
        if existing.node == node && existing.owner.as_deref() == owner && !is_ending {
            return Ok(existing.id);
        }
        return Err(Writer::Attachment(existing).refusal(name).transient_if(is_ending));
    }
    super::cluster_stop::check_not_stopped(edit.state)?;
    record_writer(edit, name)?;
    check_can_serve(edit, name, node)?;
    if volume.host(node).is_none() {
        add_temporary_host(edit, name, node, offers)?;
    }
    let id = edit.random();
    let since = edit.now;
    let node = node.to_owned();
    let owner = owner.map(str::to_owned);
    let volume = edit.volume(name)?;
    (volume.attachment, volume.failure) = (Some(Attachment { id, node, owner, since, ..Attachment::default() }), None);
    Ok(id)
}

pub(super) fn check_owner(owner: &str) -> Result<(), Error> {
    if (1..=OWNER_BYTES_MAX).contains(&owner.len()) && owner.chars().all(|c| c.is_ascii_graphic()) {
        return Ok(());
    }
    Err(Error::usage(format!("invalid owner: use 1 to {OWNER_BYTES_MAX} ASCII characters without spaces")))
}

fn add_temporary_host(edit: &mut Edit<'_>, name: &str, node: &str, offers: &NodeOffers) -> Result<(), Error> {
    // The host of the previous attachment is about to free its place.
    let is_transient = !edit.catalog.volume(name)?.temporary_hosts.is_empty();
    let request = NewCopy { node: node.into(), is_diskless: true, ..NewCopy::default() };
    volume_for_new_host(edit, name, &request).map_err(Error::transient)?;
    plan_add_copy(edit, name, &request, offers).map_err(|error| {
        let is_about_input = error.exit_code() == ErrorKind::Invalid.exit_code();
        error.transient_if(is_transient && is_about_input)
    })?;
    edit.volume(name)?.temporary_hosts.insert(node.into());
    Ok(())
}

/// Checks that the scheduler can make a node the Primary of a volume, once the node is a host.
pub(super) fn check_can_serve(edit: &Edit<'_>, name: &str, node: &str) -> Result<(), Error> {
    let state = edit.state;
    let volume = edit.catalog.volume(name)?;
    let configuration = edit.configuration();
    let refuse = |message: String, advice: Advice| Err(Error::new(message).advise(advice));
    let stopping = volume.operation.as_ref().filter(|it| it.kind != OperationKind::Grow);
    if let Some(operation) = stopping.filter(|it| it.nodes.contains_key(node) || volume.copies.is_empty()) {
        return Err(Error::busy(name, operation.kind.command()).transient());
    }
    check_schedulable(state, &configuration, node)?;
    check_managed(edit, name, volume)?;
    if let Some(id) = volume_service(&configuration, name).and_then(|it| effective::disabled(&configuration, &it)) {
        return refuse(
            format!("{name} is disabled, so no node serves it"),
            Advice::cluster(&["resource", "enable", &id]),
        );
    }
    if let Some(id) = promotion_ban(state, name, node, edit.now) {
        let message = format!("{node} cannot serve {name}: the constraint {id} forbids its promotion there");
        return refuse(message, Advice::cluster(&["constraint", "remove", &id]));
    }
    if is_asynchronous(state, name, node) {
        let message = format!("{node} cannot serve {name}: it is outside the serving site");
        return refuse(message, StorageAction::MoveSite { volume: name.into(), node: node.into() }.into());
    }
    if volume.copies.contains_key(node) && super::has_lost_disk(state, name, node) {
        return refuse(
            format!("{node} cannot serve {name}: its disk is detached or has failed"),
            Advice::command(&["why", name]),
        );
    }
    let is_replaced = stopping.is_some_and(|it| it.nodes.values().any(|new| new.replaces.as_deref() == Some(node)));
    let message = if is_replaced || will_leave(state, name, node) {
        format!("{node} is being removed from {name}; try again when that has finished")
    } else if volume.copies.contains_key(node) && !Holding::of_volume(state, name, volume).has_every_write(node) {
        format!("the copy of {name} on {node} is not in sync; try again when it is connected and has resynced")
    } else {
        return Ok(());
    };
    refuse(message, Advice::command(&["why", name])).map_err(Error::transient)
}

/// Refuses a change that would take the role from a node whose attachment needs it, if `affects` accepts that node.
pub(super) fn check_not_pinned(
    state: &ClusterState,
    name: &str,
    affects: impl FnOnce(&str) -> bool,
) -> Result<(), Error> {
    check_not_attached(state, name, |node| super::pinning_attachment(state, name).is_some() && affects(node))
}

/// Refuses a change while a volume has an attachment that may write, if `affects` accepts its node.
///
/// # Errors
/// The message names the node and the owner.
pub fn check_not_attached(state: &ClusterState, name: &str, affects: impl FnOnce(&str) -> bool) -> Result<(), Error> {
    let affected = attachment(state, name).filter(|it| affects(&it.node));
    affected.map_or(Ok(()), |it| Err(Writer::Attachment(it).refusal(name)))
}

/// Plans `volume detach`, and returns the attachment with the request. `None` if the volume has no attachment with that node and
/// owner, so that a late or repeated command cannot end that of the next user. A named node loses its record of a lost attachment.
///
/// # Errors
/// The volume does not exist.
pub fn plan_detach(
    edit: &mut Edit<'_>,
    name: &str,
    (node, owner): (Option<&str>, Option<&str>),
    is_forced: bool,
) -> Result<Option<Attachment>, Error> {
    let id = edit.random();
    let volume = edit.volume(name)?;
    let is_meant = |it: &Attachment| {
        node.is_none_or(|node| it.node == node) && owner.is_none_or(|owner| it.owner.as_deref() == Some(owner))
    };
    volume.lost_attachments.retain(|_, lost| node.is_none() || !is_meant(&lost.attachment));
    let Some(attachment) = volume.attachment.as_mut().filter(|it| is_meant(it)) else { return Ok(None) };
    attachment.detach.get_or_insert(DetachRequest { id, is_forced }).is_forced |= is_forced;
    volume.failure = None;
    Ok(Some(attachment.clone()))
}

/// The epoch of the grant under which the node of an attachment may create its device. `None` until the scheduler knows that the
/// node is Primary, and so keeps the role there.
#[must_use]
pub fn attachable_epoch(state: &ClusterState, name: &str) -> Option<u64> {
    let node = &attachment(state, name)?.node;
    let service = volume_service(state.configuration()?, name)?;
    let is_promoted = has_reached(state, node, &service, "promote");
    let record = state.grants.record(name)?;
    (is_promoted && holder(state, name) == Some(node)).then_some(record.epoch)
}

/// Records the device that was created under the grant `epoch`. It has no effect after another grant, or if the attachment has ended.
pub fn record_device(edit: &mut Edit<'_>, name: &str, id: u64, epoch: u64, device: &str) {
    let is_current = attachable_epoch(edit.state, name) == Some(epoch);
    let Some(volume) = edit.catalog.volumes.get_mut(name) else { return };
    let Some(attachment) = volume.attachment.as_mut().filter(|it| is_current && it.id == id && it.device.is_none())
    else {
        return;
    };
    attachment.device = Some(device.into());
    let node = attachment.node.clone();
    volume
        .lost_attachments
        .retain(|other, lost| *other != node && lost.attachment.identity(edit.state) != Identity::Absent);
    edit.event(EventKind::VolumeAttached, name, &node, "");
}

/// Records that the user of the attachment `id` has formatted the volume.
///
/// # Errors
/// The attachment has ended, so another user may be formatting the volume.
pub fn record_formatted(edit: &mut Edit<'_>, name: &str, id: u64) -> Result<(), Error> {
    let volume = edit.volume(name)?;
    if volume.attachment.as_ref().is_none_or(|it| it.id != id) {
        let message = format!("cannot record that {name} is formatted: the attachment has ended in the meantime");
        return Err(Error::new(message).advise(StorageAction::Attach { volume: name.into() }));
    }
    volume.awaits_format = false;
    Ok(())
}

/// Records that the node keeps its device, unless the request has changed since.
pub fn refuse_detach(edit: &mut Edit<'_>, name: &str, request: DetachRequest, reason: &str) {
    let Some(volume) = edit.catalog.volumes.get_mut(name) else { return };
    if volume.attachments_mut().any(|it| it.detach.take_if(|it| *it == request).is_some()) {
        volume.failure = Some(Failure { operation: request.id, reason: reason.into(), kind: None });
    }
}

/// Ends the attachment `id`, whose device can no longer write. `failure` is the reason, unless an operator has asked for it.
pub fn end_attachment(edit: &mut Edit<'_>, name: &str, id: u64, failure: Option<&str>) {
    let Some(volume) = edit.catalog.volumes.get_mut(name) else { return };
    let Some(ended) = volume.take_attachment(id) else { return };
    let Attachment { node, device, .. } = ended.clone();
    let name = &super::forwarded_attachments::attached_name(name, ended.snapshot());
    match (device, failure) {
        (Some(_), Some(reason)) => {
            volume.record_lost_attachment(ended, reason);
            edit.event(EventKind::AttachmentLost, name, &node, reason);
        }
        (Some(_), None) => edit.event(EventKind::VolumeDetached, name, &node, ""),
        (None, Some(reason)) => volume.failure = Some(Failure { operation: id, reason: reason.into(), kind: None }),
        (None, None) => {}
    }
}

/// Whether a node is a host of the volume, or an operation is adding it.
fn will_be_host(volume: &Volume, node: &str) -> bool {
    volume.host(node).is_some() || volume.operation.as_ref().is_some_and(|it| it.nodes.contains_key(node))
}

/// The id of an attachment that can no longer get a device, with the reason.
fn hopeless(state: &ClusterState, volume: &Volume) -> Option<(u64, String)> {
    if let Some(found) = super::forwarded_attachments::abandoned(state, volume) {
        return Some(found);
    }
    let attachment = volume.attachment.as_ref().filter(|it| it.device.is_none() && it.forwarding.is_none())?;
    let Attachment { id, node, .. } = attachment;
    if !will_be_host(volume, node) {
        let reason = volume.failure.as_ref().map(|failure| failure.reason.clone());
        return Some((*id, reason.unwrap_or_else(|| format!("{node} was not added as a diskless host"))));
    }
    let is_gone = !is_online(state, node) || attachment.identity(state) != Identity::Same;
    is_gone.then(|| (*id, format!("{node} went offline")))
}

/// Whether [`advance_attachments`] has anything to do.
#[must_use]
pub fn has_due_attachment_changes(state: &ClusterState) -> bool {
    state.catalog.volumes.values().any(|volume| {
        hopeless(state, volume).is_some() || volume.temporary_hosts.iter().any(|node| !will_be_host(volume, node))
    })
}

/// Ends the attachments that cannot get a device, and forgets the temporary hosts that are gone. The leader calls it.
pub fn advance_attachments(edit: &mut Edit<'_>) {
    let mut ended = Vec::new();
    for (name, volume) in &mut edit.catalog.volumes {
        ended.extend(hopeless(edit.state, volume).map(|it| (name.clone(), it)));
        let hosts = std::mem::take(&mut volume.temporary_hosts);
        volume.temporary_hosts = hosts.into_iter().filter(|node| will_be_host(volume, node)).collect();
    }
    for (name, (id, reason)) in ended {
        end_attachment(edit, &name, id, Some(&reason));
    }
}

/// A diskless host that was added for an attachment which has ended, and that is not leaving yet.
pub(super) fn unused_host<'a>(state: &ClusterState, name: &str, volume: &'a Volume) -> Option<&'a String> {
    let set = copy_set(state, name)?;
    volume.temporary_hosts.iter().find(|node| {
        volume.attachment.as_ref().is_none_or(|it| it.node != **node || it.forwarding.is_some())
            && set.hosts.get(*node).is_some_and(|host| host.is_diskless && !host.is_leaving)
    })
}
