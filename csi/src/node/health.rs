//! NodeGetVolumeStats.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;
use tonic::Status;

use super::device::Device;
use super::faults::Fault;
use super::host::{HostError, on_path};
use super::records::Record;
use super::{file_system, mounts};
use crate::Driver;
use crate::controller::condition;
use crate::exclusion::Subject;
use crate::proto::csi::volume_usage::Unit;
use crate::proto::csi::{NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse, VolumeCondition, VolumeUsage};
use crate::request::{self, quoted, signed};

impl Driver {
    pub(crate) async fn statistics(
        &self,
        request: NodeGetVolumeStatsRequest,
    ) -> Result<NodeGetVolumeStatsResponse, Status> {
        request::required("volume_path", &request.volume_path)?;
        let volume = request::volume(&request.volume_id)?;
        self.exclusively("NodeGetVolumeStats", Subject::Statistics(volume.clone()), |driver| async move {
            let (record, path) = driver.find_at(&volume, &request.volume_path).await?;
            let mut condition =
                driver.condition_at(&volume, &record, &path).await.unwrap_or_else(|it| abnormal(it.message().into()));
            let measured = match record.is_block {
                true if path == record.staging_path => Ok(Vec::new()),
                true => Device::open(&path).await.map(|it| vec![usage(Unit::Bytes, it.size, 0, 0)]),
                false => file_system_usage(&path).await,
            };
            if let Err(error) = &measured {
                condition = abnormal(format!("{error}; {}", condition.message));
            } else if !record.is_block && file_system::has_errors(&path).await {
                condition = abnormal(format!(
                    "the file system has errors, and is checked when it is staged again; {}",
                    condition.message
                ));
            }
            // The kubelet drops a reply without a usage, and its condition too.
            let usage = measured.unwrap_or_else(|_| vec![usage(Unit::Bytes, 0, 0, 0)]);
            Ok(NodeGetVolumeStatsResponse { usage, volume_condition: Some(condition) })
        })
        .await
    }

    async fn condition_at(&self, volume: &str, record: &Record, path: &Path) -> Result<VolumeCondition, Status> {
        let view = self.daemon().volume(volume).await?;
        let cluster = self.daemon().cluster().await?;
        let fault = record.attachment_at(path).and_then(|id| Fault::of_device(&cluster, Some(&view), record, id));
        Ok(fault.map_or_else(|| condition(&view), |fault| abnormal(fault.message(volume))))
    }

    /// The record of a volume that is staged or published at a path, and that path as the record spells it.
    pub(super) async fn find_at(&self, volume: &str, text: &str) -> Result<(Record, PathBuf), Status> {
        let path = mounts::resolve(Path::new(text)).await?;
        if let Some(record) = self.records().load(volume).await?
            && let Some(path) = recorded_path(&record, path).await
            && (record.is_block && path == record.staging_path || mounts::at(&path).await?.is_some())
        {
            return Ok((record, path));
        }
        Err(Status::not_found(format!("{volume} is neither staged nor published at {}", quoted(text))))
    }
}

/// The path if the record has it, or else the target that is the same device node.
///
/// The kubelet asks for the statistics of a raw volume at its own bind mount of the target.
async fn recorded_path(record: &Record, path: PathBuf) -> Option<PathBuf> {
    if record.attachment_at(&path).is_some() {
        return Some(path);
    }
    let targets: Vec<_> = record.is_block.then(|| record.targets.keys().cloned().collect())?;
    let found = on_path("examine", &path, move |path| {
        let inode = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino()));
        let wanted = inode(path)?;
        Ok(targets.into_iter().find(|target| inode(target).is_ok_and(|it| it == wanted)))
    });
    found.await.ok()?
}

async fn file_system_usage(path: &Path) -> Result<Vec<VolumeUsage>, HostError> {
    // An XFS that has shut down fails `stat`, but not `statvfs`.
    let found = on_path("examine", path, |path| path.metadata().and_then(|_| Ok(statvfs(path)?))).await?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
    let used_blocks = found.blocks().saturating_sub(found.blocks_free());
    Ok(vec![
        usage(Unit::Bytes, bytes(found.blocks()), bytes(used_blocks), bytes(found.blocks_available())),
        usage(Unit::Inodes, found.files(), found.files().saturating_sub(found.files_free()), found.files_free()),
    ])
}

fn usage(unit: Unit, total: u64, used: u64, available: u64) -> VolumeUsage {
    VolumeUsage { unit: unit.into(), total: signed(total), used: signed(used), available: signed(available) }
}

fn abnormal(message: String) -> VolumeCondition {
    VolumeCondition { abnormal: true, message }
}
