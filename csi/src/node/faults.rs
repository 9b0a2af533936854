//! Finds the publications on this node that no longer work.

use std::path::PathBuf;
use std::time::Duration;

use shimai_api::Id;
use shimai_api::view::{ClusterView, VolumeView};
use tokio::time::timeout;
use tonic::Status;

use super::attachment::driver_attachments;
use super::records::Record;
use super::{file_system, mounts};
use crate::Driver;
use crate::exclusion::Subject;
use crate::request::allows_migration;

/// How long a file system that hangs may delay the checks of the others.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a publication returns errors until it is unpublished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    DeviceFailed,
    /// The kernel has stopped the file system after an error. The device works.
    FileSystemAborted,
    /// This other node has become the writer, as at the end of each live migration.
    HandedOver(String),
}

impl Fault {
    /// The fault of the device that was published under `attachment`, if that has ended.
    pub(super) fn of_device(
        cluster: &ClusterView,
        volume: Option<&VolumeView>,
        record: &Record,
        attachment: Id,
    ) -> Option<Self> {
        let Some(volume) = volume else { return Some(Self::DeviceFailed) };
        if driver_attachments(volume).any(|it| it.id == attachment) {
            return None;
        }
        let was_lost = cluster.lost_attachments.iter().any(|it| it.attachment.id == attachment);
        let may_migrate = record.is_block && allows_migration(volume) && !was_lost;
        let writer = volume.attachment.as_ref().filter(|it| may_migrate && it.migratable && it.node != cluster.node);
        Some(writer.map_or(Self::DeviceFailed, |it| Self::HandedOver(it.node.clone())))
    }

    /// The message for a caller of the Node service.
    pub(crate) fn message(&self, volume: &str) -> String {
        match self {
            Self::DeviceFailed => format!(
                "the device of {volume} on this node has failed; restart its user, and run `shimai timeline` for the cause"
            ),
            Self::FileSystemAborted => format!(
                "the kernel has stopped the file system of {volume} after an error; stop all its users on this node, so that it can be checked, and run `dmesg` for the cause"
            ),
            Self::HandedOver(node) => format!(
                "{node} has become the writer of {volume}, so the device on this node returns errors; stop its user, unless a live migration does that"
            ),
        }
    }
}

/// A publication that no longer works.
pub(crate) struct FaultyTarget {
    pub(crate) volume: String,
    pub(crate) path: PathBuf,
    pub(crate) fault: Fault,
}

impl Driver {
    /// The volume and the target path of each publication on this node that no longer works.
    ///
    /// # Errors
    /// The daemon does not reply or has no quorum, so that the devices may only be paused.
    pub async fn failed_targets(&self) -> Result<Vec<(String, PathBuf)>, Status> {
        Ok(self.faulty_targets().await?.into_iter().map(|it| (it.volume, it.path)).collect())
    }

    /// Like [`Self::failed_targets`], with the faults.
    pub(crate) async fn faulty_targets(&self) -> Result<Vec<FaultyTarget>, Status> {
        // The records are read first, so that none is newer than the attachments.
        let records = self.records().all().await?;
        if records.is_empty() {
            return Ok(Vec::new());
        }
        let (cluster, volumes) = self.views().await?;
        let mut faulty = Vec::new();
        let table = mounts::table().await?;
        for (volume, record) in records {
            for (path, target) in &record.targets {
                let Some(mount) = table.iter().rfind(|it| it.path == *path) else { continue };
                let fault = match Fault::of_device(&cluster, volumes.get(&volume), &record, target.attachment) {
                    Some(fault) => fault,
                    None if !record.is_block && self.is_aborted(&volume, &record, mount).await => {
                        Fault::FileSystemAborted
                    }
                    None => continue,
                };
                // The path may have been published again meanwhile.
                if self.records().load(&volume).await?.is_some_and(|it| it.targets.get(path) == Some(target)) {
                    faulty.push(FaultyTarget { volume: volume.clone(), path: path.clone(), fault });
                }
            }
        }
        Ok(faulty)
    }

    /// Probes the staging path, because the target may be read-only.
    async fn is_aborted(&self, volume: &str, record: &Record, target: &mounts::Mount) -> bool {
        let path = record.staging_path.clone();
        let device = target.device;
        let probe = self.exclusively("the check", Subject::Statistics(volume.into()), |_| async move {
            Ok(file_system::is_aborted(&path, device).await)
        });
        matches!(timeout(PROBE_TIMEOUT, probe).await, Ok(Ok(true)))
    }
}
