//! The record of an attachment, and its end at another node's grant. [`crate::catalog`] decides all other changes.

use serde::{Deserialize, Serialize};

use super::{Volume, holder, is_online};
use crate::state::ClusterState;
use crate::state::changes::ChangedKey;
use crate::state::planned_stop::is_stopping;
use crate::state::storage::StorageEvent;
use crate::state::timeline::StorageKind;
use crate::status::Timestamp;
use shimai_model::mutants::Mutant;

/// The reservation of a volume for a block device on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Attachment {
    /// The attachment's random id.
    pub id: u64,
    /// The node with the device.
    pub node: String,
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
}

/// An attachment whose device has failed without a request to detach it. Its user may not know that yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LostAttachment {
    /// The attachment as it was.
    pub attachment: Attachment,
    /// Why it has ended.
    pub reason: String,
}

impl Volume {
    /// Records the failure of an attachment that the caller has taken out of the volume.
    pub(crate) fn record_lost_attachment(&mut self, attachment: Attachment, reason: &str) {
        if attachment.detach.is_none() {
            self.lost_attachments.insert(attachment.node.clone(), LostAttachment { attachment, reason: reason.into() });
        }
    }
}

/// The request to a node to remove the device of its attachment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DetachRequest {
    /// The request's random id, under which the volume records a refusal.
    pub id: u64,
    /// Whether a device that is in use is failed.
    pub is_forced: bool,
}

/// The attachment of a volume, if it has one.
#[must_use]
pub fn attachment<'a>(state: &'a ClusterState, volume: &str) -> Option<&'a Attachment> {
    state.catalog().volumes.get(volume)?.attachment.as_ref()
}

/// The node from which no plan may take the volume: it has the attachment and the grant, is online, and is not shutting down.
#[must_use]
pub fn pinned_node<'a>(state: &'a ClusterState, volume: &str) -> Option<&'a str> {
    let node = attachment(state, volume)?.node.as_str();
    let stays = is_online(state, node) && !is_stopping(state, node);
    (stays && holder(state, volume) == Some(node) && !Mutant::AttachmentPinsNothing.active()).then_some(node)
}

/// Ends the attachment of a volume that has just been granted to another node. That grant has waited for the lease of the
/// attached node, and ends the tenure to which the device belongs.
///
/// An attachment without a device stays, because its node may get a later grant.
pub(in crate::state) fn end_at_foreign_grant(state: &mut ClusterState, name: &str, grantee: &str) {
    if attachment(state, name).is_none_or(|it| it.node == grantee) || Mutant::AttachmentOutlivesGrant.active() {
        return;
    }
    state.grants.changes.record(ChangedKey::Volume(name.to_owned()));
    let catalog = state.grants.catalog_mut();
    // A transaction that was proposed before this grant would restore the attachment, or record a device that has failed.
    catalog.version += u64::from(!Mutant::LateEntryRestoresAttachment.active());
    let Some(volume) = catalog.volumes.get_mut(name) else { return };
    if let Some(ended) = volume.attachment.take_if(|it| it.device.is_some()) {
        let (node, since, reason) = (ended.node.clone(), ended.since, format!("{grantee} has taken over"));
        volume.record_lost_attachment(ended, &reason);
        // A grant has no time. The event that has caused it is normally the latest.
        let at = state.timeline.after(0).next_back().map_or(since, |event| event.at);
        state.timeline.add_storage(&StorageEvent::new(StorageKind::AttachmentLost, at, name, &node, &reason));
    }
}
