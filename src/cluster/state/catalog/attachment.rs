//! The record of an attachment, and its end at another node's grant. [`crate::catalog`] decides all other changes.

use serde::{Deserialize, Serialize};

use super::{Volume, holder, is_online};
use crate::state::ClusterState;
use crate::state::changes::ChangedKey;
use crate::state::planned_stop::is_stopping;
use crate::state::storage::StorageEvent;
use crate::state::timeline::EventKind;
use crate::status::Timestamp;
use shimai_model::mutants::Mutant;

/// The reservation of a volume for a block device on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attachment {
    /// The attachment's random id.
    pub id: u64,
    /// The node with the device.
    pub node: String,
    /// The node's member number at the request, or when it last confirmed its device. It is stored from catalog level 5 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) member: Option<u64>,
    /// The caller's name for the device's user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// When the attachment was requested.
    pub since: Timestamp,
    /// The device's path. `None` until the node is Primary and has created the device.
    pub device: Option<String>,
    /// The `volume detach` that the node has yet to carry out or refuse.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detach: Option<DetachRequest>,
    /// Present if the device forwards its requests. Otherwise the attachment keeps the Primary role on its node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forwarding: Option<Forwarding>,
}

/// The state of an attachment that does not depend on the Primary role: a migratable one, or that of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Forwarding {
    /// The snapshot that the device presents in place of the volume.
    pub snapshot: Option<String>,
    /// The size of the device in bytes.
    pub size: u64,
    /// Whether the kernel cannot resize the device.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_fixed_size: bool,
    /// The daemon that last confirmed that the device works.
    pub confirmed_by: Option<crate::state::Incarnation>,
    /// Whether the node's copy becomes the Primary while it is in sync. `None` until the node or an operator has decided.
    pub attracts_primary: Option<bool>,
}

impl Attachment {
    /// The snapshot that is attached, unless it is the volume itself.
    #[must_use]
    pub fn snapshot(&self) -> Option<&str> {
        self.forwarding.as_ref()?.snapshot.as_deref()
    }

    pub(crate) fn attracts_primary(&self) -> bool {
        self.forwarding.as_ref().is_none_or(|it| it.attracts_primary == Some(true))
    }
}

/// An attachment whose device has failed without a request to detach it. Its user may not know that yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LostAttachment {
    /// The attachment as it was.
    pub attachment: Attachment,
    /// Why it has ended.
    pub reason: String,
}

impl Volume {
    /// All attachments, beginning with the one that may write.
    pub fn attachments(&self) -> impl Iterator<Item = &Attachment> {
        self.attachment.iter().chain(&self.readers)
    }

    pub(crate) fn attachments_mut(&mut self) -> impl Iterator<Item = &mut Attachment> {
        self.attachment.iter_mut().chain(&mut self.readers)
    }

    /// The attachment that becomes the writer with its first write.
    pub(crate) fn incoming(&self) -> Option<&Attachment> {
        self.readers.iter().find(|it| it.snapshot().is_none())
    }

    /// Removes an attachment. An incoming one takes the place of the writer.
    pub(crate) fn take_attachment(&mut self, id: u64) -> Option<Attachment> {
        let Some(writer) = self.attachment.take_if(|it| it.id == id) else {
            return self.readers.extract_if(.., |it| it.id == id).next();
        };
        self.attachment = self.readers.extract_if(.., |it| it.snapshot().is_none()).next();
        Some(writer)
    }

    /// Whether a failover can lose writes that were flushed.
    pub(crate) fn has_asynchronous_protocol(&self) -> bool {
        self.options.get("net.protocol").is_some_and(|protocol| !protocol.eq_ignore_ascii_case("C"))
    }

    /// Records the failure of an attachment that the caller has taken out of the volume.
    pub(crate) fn record_lost_attachment(&mut self, attachment: Attachment, reason: &str) {
        if attachment.detach.is_none() && attachment.snapshot().is_none() {
            self.lost_attachments.insert(attachment.node.clone(), LostAttachment { attachment, reason: reason.into() });
        }
    }
}

/// The request to a node to remove the device of its attachment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DetachRequest {
    /// The request's random id, under which the volume records a refusal.
    pub id: u64,
    /// Whether a device that is in use is failed.
    pub is_forced: bool,
}

/// The attachment of a volume, if it has one.
#[must_use]
pub fn attachment<'a>(state: &'a ClusterState, volume: &str) -> Option<&'a Attachment> {
    state.catalog.volumes.get(volume)?.attachment.as_ref()
}

/// The attachment of a volume, if it needs the Primary role on its node.
#[must_use]
pub fn pinning_attachment<'a>(state: &'a ClusterState, volume: &str) -> Option<&'a Attachment> {
    attachment(state, volume).filter(|it| it.forwarding.is_none())
}

/// The node from which no plan may take the volume: it has the attachment and the grant, is online, and is not shutting down.
#[must_use]
pub fn pinned_node<'a>(state: &'a ClusterState, volume: &str) -> Option<&'a str> {
    let node = pinning_attachment(state, volume)?.node.as_str();
    let stays = is_online(state, node) && !is_stopping(state, node);
    (stays && holder(state, volume) == Some(node) && !Mutant::AttachmentPinsNothing.active()).then_some(node)
}

/// Ends the attachment of a volume that has just been granted to another node. That grant has waited for the lease of the
/// attached node, and ends the tenure to which the device belongs.
///
/// An attachment without a device stays, because its node may get a later grant.
pub(in crate::state) fn end_at_foreign_grant(state: &mut ClusterState, name: &str, grantee: &str) {
    if pinning_attachment(state, name).is_none_or(|it| it.node == grantee) || Mutant::AttachmentOutlivesGrant.active() {
        return;
    }
    state.changes.record(ChangedKey::Volume(name.to_owned()));
    let catalog = state.catalog_mut();
    // A transaction that was proposed before this grant would restore the attachment, or record a device that has failed.
    catalog.version += u64::from(!Mutant::LateEntryRestoresAttachment.active());
    let Some(volume) = catalog.volumes.get_mut(name) else { return };
    if let Some(ended) = volume.attachment.take_if(|it| it.device.is_some()) {
        record_loss(state, name, ended, &format!("{grantee} has taken over"));
    }
}

/// Ends the migratable attachments of a volume at a grant that may give up flushed writes. Their users must not continue on older data.
pub(in crate::state) fn end_at_lossy_grant(state: &mut ClusterState, name: &str, grantee: &str, is_forced: bool) {
    let volume = state.catalog.volumes.get(name).filter(|it| is_forced || it.has_asynchronous_protocol());
    let migratable = volume
        .into_iter()
        .flat_map(Volume::attachments)
        .filter(|it| it.forwarding.is_some() && it.snapshot().is_none());
    for id in migratable.map(|it| it.id).collect::<Vec<_>>() {
        state.changes.record(ChangedKey::Volume(name.to_owned()));
        let catalog = state.catalog_mut();
        catalog.version += 1;
        if let Some(ended) = catalog.volumes.get_mut(name).and_then(|volume| volume.take_attachment(id)) {
            record_loss(
                state,
                name,
                ended,
                &format!("{grantee} has become the Primary, and may lack acknowledged writes"),
            );
        }
    }
}

fn record_loss(state: &mut ClusterState, name: &str, ended: Attachment, reason: &str) {
    if let Some(volume) = state.catalog_mut().volumes.get_mut(name) {
        let node = ended.node.clone();
        let since = ended.since;
        volume.record_lost_attachment(ended, reason);
        // A grant has no time. The event that has caused it is normally the latest.
        let at = state.timeline.after(0).next_back().map_or(since, |event| event.at);
        state.timeline.add_storage(&StorageEvent::new(EventKind::AttachmentLost, at, name, &node, reason));
    }
}
