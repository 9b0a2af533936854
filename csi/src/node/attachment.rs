//! The driver's attachments on this node. The cluster allows one for each volume, which enforces ReadWriteOnce.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use shimai_api::action::{AttachVolume, DetachVolume, SetVolume};
use shimai_api::view::AttachmentView;
use shimai_api::{Action, ChangeOptions, ErrorKind, Id, build};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::Driver;
use crate::daemon::status;
use crate::names::OWNER;

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// An attachment that has its device.
pub(super) struct Attachment {
    pub(super) id: Id,
    /// The symbolic link to the device.
    pub(super) link: PathBuf,
}

impl Driver {
    /// The current attachments by volume.
    pub(super) async fn attachments(&self) -> Result<BTreeMap<String, Attachment>, Status> {
        let cluster = self.daemon().cluster().await?;
        if cluster.node != self.node() {
            return Err(Status::failed_precondition(format!(
                "shimai-csi runs as the node {}, but shimaid as {}; give both the same --node",
                self.node(),
                cluster.node
            )));
        }
        Ok(cluster.attachments.into_iter().filter_map(|(volume, it)| Some((volume, self.own(it)?))).collect())
    }

    /// Attaches a volume unless it is attached. Also returns the volume's id if it awaits its file system.
    ///
    /// It tries again until `deadline`, because the kubelet's own pauses between attempts grow to minutes.
    pub(super) async fn attach(&self, volume: &str, deadline: Instant) -> Result<(Attachment, Option<Id>), Status> {
        let request = build!(AttachVolume { volume: volume.into(), owner: Some(OWNER.into()), will_format: true });
        let may_pass = [ErrorKind::InUse, ErrorKind::Busy, ErrorKind::NoQuorum, ErrorKind::Unavailable];
        let change = loop {
            match self.daemon().change(Action::AttachVolume(request.clone()), ChangeOptions::default()).await {
                Err(error) if may_pass.contains(&error.kind) && Instant::now() < deadline => {
                    sleep(RETRY_INTERVAL).await
                }
                result => break result.map_err(status)?,
            }
        };
        let attached =
            change.volume.and_then(|it| Some((self.own(it.attachment?)?, it.id.filter(|_| it.awaits_format))));
        attached.ok_or_else(|| Status::aborted(format!("the new attachment of {volume} has ended; try again")))
    }

    /// Records in the catalog that the volume may have data from now on. It fails if the attachment has ended.
    pub(super) async fn forbid_formatting(&self, volume: &str, attachment: Id) -> Result<(), Status> {
        let action = Action::SetVolume(build!(SetVolume { volume: volume.into(), formatted_by: Some(attachment) }));
        self.daemon().change(action, ChangeOptions::default()).await.map(drop).map_err(status)
    }

    /// Ends this node's attachment, or confirms that a lost one has no mount left. It never affects another node's.
    pub(super) async fn detach(&self, volume: &str) -> Result<(), Status> {
        let (node, owner) = (Some(self.node().into()), Some(OWNER.into()));
        let action = Action::DetachVolume(build!(DetachVolume { volume: volume.into(), node, owner }));
        self.daemon().change(action, build!(ChangeOptions { if_exists: true })).await.map(drop).map_err(status)
    }

    fn own(&self, view: AttachmentView) -> Option<Attachment> {
        let is_own = view.node == self.node() && view.owner.as_deref() == Some(OWNER);
        is_own.then_some(Attachment { id: view.id, link: view.device?.into() })
    }
}

/// The message for a mount whose attachment has ended.
pub(super) fn failed_device(volume: &str) -> String {
    format!("the device of {volume} on this node has failed; restart its user, and run `shimai timeline` for the cause")
}
