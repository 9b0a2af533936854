//! The driver's attachments. The cluster lets one attachment of a volume write, which enforces ReadWriteOnce.
//!
//! | The attachment is | If |
//! |---|---|
//! | Migratable, beside that of one other node | The access mode is ReadWriteMany |
//! | Migratable, and the only one | This node cannot become the Primary, because its copy is not in sync |
//! | Migratable, and the only one | This node has no copy, and may soon have to take one over |
//! | The default, which makes this node the Primary | Otherwise |

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use shimai_api::action::{AttachVolume, DetachVolume, SetVolume};
use shimai_api::view::{AttachmentView, ClusterView, MemberView, VolumeView};
use shimai_api::{Action, ApiError, ChangeOptions, ErrorKind, Id, build};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::spare::needs_only_spare;
use crate::Driver;
use crate::daemon::status;
use crate::names::OWNER;
use crate::request::Capability;

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// An attachment that has its device.
pub(super) struct Attachment {
    pub(super) id: Id,
    /// The symbolic link to the device.
    pub(super) link: PathBuf,
    /// The target of a migration, whose first write ends this attachment.
    pub(super) successor: Option<String>,
}

/// The driver's attachments of a volume on all nodes: the writer, and the target of a migration.
pub(crate) fn driver_attachments(volume: &VolumeView) -> impl Iterator<Item = &AttachmentView> {
    volume
        .attachment
        .iter()
        .chain(&volume.readers)
        .filter(|it| it.snapshot.is_none() && it.owner.as_deref() == Some(OWNER))
}

/// Whether a member is offline, and the cluster does not wait for its next daemon.
pub(crate) fn is_lost(member: &MemberView) -> bool {
    !member.is_online && !member.is_being_replaced
}

impl Driver {
    /// The members, and all volumes by name. The members are read last, so they list each attachment that was lost before.
    pub(super) async fn views(&self) -> Result<(ClusterView, BTreeMap<String, VolumeView>), Status> {
        let volumes = self.daemon().storage().await?.volumes;
        let cluster = self.daemon().cluster().await?;
        if cluster.node != self.node() {
            return Err(Status::failed_precondition(format!(
                "shimai-csi runs as the node {}, but shimaid as {}; give both the same --node",
                self.node(),
                cluster.node
            )));
        }
        Ok((cluster, volumes.into_iter().map(|it| (it.name.clone(), it)).collect()))
    }

    /// The current attachment of a volume on this node.
    pub(super) async fn attachment(&self, volume: &str) -> Result<Option<Attachment>, Status> {
        Ok(self.views().await?.1.get(volume).and_then(|it| self.own(it)))
    }

    /// Attaches a volume unless it is attached. Also returns the volume's id if it awaits its file system.
    ///
    /// It tries again until `deadline`, because the kubelet's own pauses between attempts grow to minutes.
    pub(super) async fn attach(
        &self,
        volume: &str,
        capability: &Capability,
        deadline: Instant,
    ) -> Result<(Attachment, Option<Id>), Status> {
        if capability.is_migratable {
            let view = self.daemon().volume(volume).await?;
            capability.check_volume(&view).map_err(|error| Status::failed_precondition(error.to_string()))?;
        }
        let may_pass = [ErrorKind::InUse, ErrorKind::Busy, ErrorKind::NoQuorum, ErrorKind::Unavailable];
        let view = loop {
            match self.try_attach(volume, capability.is_migratable).await {
                Err(error) if may_pass.contains(&error.kind) && Instant::now() < deadline => {
                    sleep(RETRY_INTERVAL).await
                }
                result => break result.map_err(status)?,
            }
        };
        let attached = view.and_then(|it| Some((self.own(&it)?, it.id.filter(|_| it.awaits_format))));
        attached.ok_or_else(|| Status::aborted(format!("the new attachment of {volume} has ended; try again")))
    }

    async fn try_attach(&self, volume: &str, is_migratable: bool) -> Result<Option<VolumeView>, ApiError> {
        let views = async || {
            let (cluster, mut volumes) =
                self.views().await.map_err(|it| ApiError::new(ErrorKind::Unavailable, it.message()))?;
            // This node's log may lag, so only the daemon can say that there is no such volume.
            Ok::<_, ApiError>((cluster, volumes.remove(volume).unwrap_or_default()))
        };
        let send = async |migratable: bool, incoming: bool| {
            let volume = volume.into();
            let owner = Some(OWNER.into());
            let will_format = !is_migratable;
            let action =
                Action::AttachVolume(build!(AttachVolume { volume, owner, will_format, migratable, incoming }));
            self.daemon().change(action, ChangeOptions::default()).await.map(|it| it.volume)
        };
        let (cluster, view) = views().await?;
        for lost in cluster.members.iter().filter(|it| is_lost(it) && it.name != self.node()) {
            self.fence(&view, &lost.name).await?;
        }
        let is_repeated = view.attachment.as_ref().is_some_and(|it| it.migratable && it.node == self.node());
        if is_migratable || is_repeated {
            return send(true, !is_repeated).await;
        }
        let is_host = view.attachment.as_ref().is_some_and(|it| it.node == self.node());
        if !is_host && needs_only_spare(&cluster, &view, self.node()).is_some() {
            return send(true, false).await;
        }
        // The default attachment is faster, and the daemon waits 30 s for a resync.
        let refusal = match send(false, false).await {
            Err(error) if matches!(error.kind, ErrorKind::Busy | ErrorKind::Refused) => error,
            result => return result,
        };
        if !needs_forwarding(&views().await?.1, self.node()) {
            return Err(refusal);
        }
        tracing::warn!("the device of {volume} will forward its requests to the Primary: {refusal}");
        send(true, false).await
    }

    /// Ends a lost node's migratable attachment, which would otherwise write again when the node returns.
    ///
    /// It fails if the node has returned already, and uses the device.
    pub(crate) async fn fence(&self, volume: &VolumeView, node: &str) -> Result<(), ApiError> {
        if driver_attachments(volume).any(|it| it.migratable && it.node == node) {
            self.detach_from(&volume.name, node, false).await?;
        }
        Ok(())
    }

    /// Records in the catalog that the volume may have data from now on. It fails if the attachment has ended.
    pub(super) async fn forbid_formatting(&self, volume: &str, attachment: Id) -> Result<(), Status> {
        let action = Action::SetVolume(build!(SetVolume { volume: volume.into(), formatted_by: Some(attachment) }));
        self.daemon().change(action, ChangeOptions::default()).await.map(drop).map_err(status)
    }

    /// Ends this node's attachment, or confirms that a lost one has no mount left. It never affects another node's.
    pub(super) async fn detach(&self, volume: &str) -> Result<(), Status> {
        self.detach_from(volume, self.node(), false).await.map_err(status)
    }

    /// Ends the driver's attachment on any node. `force` fails a device that is in use.
    pub(crate) async fn detach_from(&self, volume: &str, node: &str, force: bool) -> Result<(), ApiError> {
        let node = Some(node.into());
        let owner = Some(OWNER.into());
        let action = Action::DetachVolume(build!(DetachVolume { volume: volume.into(), node, owner, force }));
        self.daemon().change(action, build!(ChangeOptions { if_exists: true })).await.map(drop)
    }

    pub(super) fn own(&self, volume: &VolumeView) -> Option<Attachment> {
        let own = driver_attachments(volume).find(|it| it.node == self.node())?;
        let incoming = volume.readers.iter().find(|it| it.snapshot.is_none() && it.id != own.id);
        Some(Attachment {
            id: own.id,
            link: own.device.as_ref()?.into(),
            successor: incoming.map(|it| it.node.clone()),
        })
    }
}

/// Whether the copy of an unattached volume on `node` has failed or is resyncing, and another copy is usable.
fn needs_forwarding(volume: &VolumeView, node: &str) -> bool {
    let is_behind = volume.copies.iter().any(|it| it.node == node && !it.is_in_sync && !it.is_asynchronous);
    is_behind && volume.attachment.is_none() && volume.copies.iter().any(|it| it.is_online && it.is_in_sync)
}
