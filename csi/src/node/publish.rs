//! NodePublishVolume and NodeUnpublishVolume.

use std::path::Path;

use tokio::time::Instant;
use tonic::Status;

use super::device::Device;
use super::faults::Fault;
use super::records::{Record, Target};
use super::stage::{Staging, check_unpublished};
use super::{file_system, mounts};
use crate::Driver;
use crate::crash_point::crash_point;
use crate::exclusion::Subject;
use crate::proto::csi::{NodePublishVolumeRequest, NodeUnpublishVolumeRequest};
use crate::request::{self, Capability};

impl Driver {
    pub(crate) async fn publish(&self, request: NodePublishVolumeRequest) -> Result<(), Status> {
        let target = request::path("target_path", &request.target_path)?;
        let capability = Capability::for_node(request.volume_capability.as_ref(), request.readonly)?;
        let volume = request::volume(&request.volume_id)?;
        if request.staging_target_path.is_empty() {
            return Err(not_staged(&volume));
        }
        let path = request::path("staging_target_path", &request.staging_target_path)?;
        self.exclusively("NodePublishVolume", Subject::Mounts(volume.clone()), |driver| async move {
            let path = mounts::resolve(&path).await?;
            let target = mounts::resolve(&target).await?;
            let staging = Staging { driver: &driver, volume: &volume, path: &path, capability: &capability };
            driver.check_publishable(&staging, &target).await?;
            driver.bind_target(&staging, &target, capability.is_read_only).await
        })
        .await
    }

    /// Needs neither the daemon nor a working device.
    pub(crate) async fn unpublish(&self, request: NodeUnpublishVolumeRequest) -> Result<(), Status> {
        let target = request::path("target_path", &request.target_path)?;
        let Some(volume) = request::possible_volume(&request.volume_id)? else { return Ok(()) };
        self.exclusively("NodeUnpublishVolume", Subject::Mounts(volume.clone()), |driver| async move {
            let target = mounts::resolve(&target).await?;
            if driver.belongs_to_other_volume(&volume, &target).await? {
                return Ok(());
            }
            driver.open_devices().close(&target).await;
            mounts::remove_point(&target).await?;
            crash_point("unpublish:unmounted");
            if let Some(mut record) = driver.records().load(&volume).await? {
                record.targets.remove(&target);
                driver.records().save(&volume, &record).await?;
                driver.unmount_if_shut_down(&volume, &record).await;
            }
            Ok(())
        })
        .await
    }

    /// Removes a staged mount that has no publication left, and on which `stat` fails. The next publication mounts it again.
    ///
    /// A restarted kubelet creates the staging directory before it calls the driver, and cannot do so while that mount exists.
    async fn unmount_if_shut_down(&self, volume: &str, record: &Record) {
        if check_unpublished(volume, record).await.is_ok()
            && file_system::is_shut_down(&record.staging_path).await
            && let Err(error) = self.unmount_staged(volume, &record.staging_path).await
        {
            tracing::warn!("{}", error.message());
        }
    }

    /// Opens the raw devices that an earlier process of the driver has published.
    pub(crate) async fn reopen_published_devices(&self) {
        let records = self.records().all().await.inspect_err(|error| tracing::warn!("{error}")).unwrap_or_default();
        let reopenings = records.into_iter().filter(|(_, record)| record.is_block).map(|(volume, record)| {
            self.exclusively("the takeover", Subject::Mounts(volume), |driver| async move {
                for target in record.targets.keys() {
                    match Device::open(target).await {
                        Ok(device) => driver.open_devices().keep(target, device),
                        Err(error) => tracing::warn!("{error}"),
                    }
                }
                Ok(())
            })
        });
        futures_util::future::join_all(reopenings).await;
    }

    async fn check_publishable(&self, staging: &Staging<'_>, target: &Path) -> Result<(), Status> {
        let volume = staging.volume;
        let record = self.records().load(staging.volume).await?;
        if record.is_none() && mounts::at(staging.path).await?.is_none() {
            return self.daemon().volume(volume).await.and(Err(not_staged(volume)));
        }
        let Some(record) = record else { return Ok(()) };
        // A new mount at this path would not reach the running container, and would hide that it has failed.
        if let Some(published) = record.targets.get(target)
            && mounts::at(target).await?.is_some()
        {
            let (cluster, volumes) = self.views().await?;
            let fault = Fault::of_device(&cluster, volumes.get(volume), &record, published.attachment);
            return fault.map_or(Ok(()), |fault| Err(Status::failed_precondition(fault.message(volume))));
        }
        if staging.capability.is_migratable {
            self.complete_migration(volume, &record).await?;
        }
        Ok(())
    }

    /// Detaches the source of an earlier migration whose target has not written yet, so that this node attaches again.
    ///
    /// A guest that migrates back would otherwise get a device that fails with the other node's next write.
    async fn complete_migration(&self, volume: &str, record: &Record) -> Result<(), Status> {
        let Some(successor) = self.attachment(volume).await?.and_then(|it| it.successor) else { return Ok(()) };
        if record.is_in_use().await? {
            return Err(Status::failed_precondition(format!(
                "{volume} is migrating from this node to {successor}; try again when one of its two users has ended"
            )));
        }
        self.detach(volume).await
    }

    async fn bind_target(&self, staging: &Staging<'_>, target: &Path, is_read_only: bool) -> Result<(), Status> {
        // The kubelet does not stage again for a pod that replaces one whose device has failed. This does not wait for the
        // cluster, because the old pod needs the lock to unpublish.
        let (mut record, attachment) = staging.ensure(Instant::now()).await?;
        let volume = staging.volume;
        let wanted = Target { attachment: attachment.id, is_read_only };
        let earlier = record.targets.insert(target.into(), wanted);
        if mounts::at(target).await?.is_some() {
            let message = format!("{} has another volume or other settings; unpublish it first", target.display());
            return if earlier == Some(wanted) { Ok(()) } else { Err(Status::already_exists(message)) };
        }
        self.records().save(volume, &record).await?;
        mounts::create_point(target, record.is_block).await?;
        crash_point("publish:recorded");
        if record.is_block {
            let device = Device::open(&attachment.link).await?;
            mounts::bind(&device.path, target).await?;
            self.open_devices().keep(target, device);
        } else if is_read_only {
            let scratch = self.records().scratch_path(volume).await?;
            mounts::unmount(&scratch).await?;
            mounts::bind_read_only(staging.path, &scratch, target).await?;
        } else {
            mounts::bind(staging.path, target).await?;
        }
        crash_point("publish:mounted");
        Ok(())
    }
}

fn not_staged(volume: &str) -> Status {
    Status::failed_precondition(format!("{volume} is not staged at the staging_target_path; stage it first"))
}
