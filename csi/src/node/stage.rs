//! NodeStageVolume and NodeUnstageVolume.

use std::path::Path;

use shimai_api::Id;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::attachment::{Attachment, RETRY_INTERVAL};
use super::device::Device;
use super::faults::Fault;
use super::records::Record;
use super::{file_system, mounts};
use crate::Driver;
use crate::crash_point::crash_point;
use crate::exclusion::Subject;
use crate::proto::csi::{NodeStageVolumeRequest, NodeUnstageVolumeRequest};
use crate::request::{self, Access, Capability, FileSystem};

impl Driver {
    pub(crate) async fn stage(&self, request: NodeStageVolumeRequest) -> Result<(), Status> {
        let path = request::path("staging_target_path", &request.staging_target_path)?;
        let capability = Capability::for_node(request.volume_capability.as_ref(), false)?;
        let volume = request::volume(&request.volume_id)?;
        self.exclusively("NodeStageVolume", Subject::Mounts(volume.clone()), |driver| async move {
            let path = mounts::resolve(&path).await?;
            let staging = Staging { driver: &driver, volume: &volume, path: &path, capability: &capability };
            let (_, attachment) = staging.ensure(Instant::now() + driver.attach_wait()).await?;
            // A clone can be larger than its source. The data is usable even if this fails.
            if let Err(error) = super::expand::fill_device(&volume, &attachment, &path).await {
                tracing::warn!("{}", error.message());
            }
            Ok(())
        })
        .await
    }

    /// Needs neither a record nor a working device, nor that the volume still exists.
    pub(crate) async fn unstage(&self, request: NodeUnstageVolumeRequest) -> Result<(), Status> {
        let path = request::path("staging_target_path", &request.staging_target_path)?;
        let Some(volume) = request::possible_volume(&request.volume_id)? else { return Ok(()) };
        self.exclusively("NodeUnstageVolume", Subject::Mounts(volume.clone()), |driver| async move {
            let path = mounts::resolve(&path).await?;
            match driver.records().load(&volume).await? {
                Some(record) if record.staging_path != path => return Ok(()),
                Some(record) => check_unpublished(&volume, &record).await?,
                None => {}
            }
            if !driver.belongs_to_other_volume(&volume, &path).await? {
                driver.unmount_staged(&volume, &path).await?;
            }
            crash_point("unstage:unmounted");
            driver.detach(&volume).await?;
            crash_point("unstage:detached");
            Ok(driver.records().remove(&volume).await?)
        })
        .await
    }

    /// Whether only the record of another volume has this path.
    pub(super) async fn belongs_to_other_volume(&self, volume: &str, path: &Path) -> Result<bool, Status> {
        let mut records = self.records().all().await?;
        records.retain(|_, record| record.attachment_at(path).is_some());
        Ok(!records.is_empty() && !records.contains_key(volume))
    }

    pub(super) async fn unmount_staged(&self, volume: &str, path: &Path) -> Result<(), Status> {
        mounts::remove_point(&self.records().scratch_path(volume).await?).await?;
        if mounts::at(path).await?.is_some() {
            file_system::thaw(path).await;
        }
        mounts::unmount(path).await?;
        // Usually there is no copy. If one remains, the daemon names it when it refuses the detach.
        mounts::release_copies(path).await.unwrap_or_else(|error| tracing::warn!("{error}"));
        Ok(())
    }
}

pub(super) async fn check_unpublished(volume: &str, record: &Record) -> Result<(), Status> {
    let Some(mount) = mounts::table().await?.into_iter().find(|it| record.targets.contains_key(&it.path)) else {
        return Ok(());
    };
    let message = format!("{volume} is still published at {}; unpublish it first", mount.path.display());
    Err(Status::failed_precondition(message))
}

async fn is_aborted(mount: Option<&mounts::Mount>) -> bool {
    let Some(mount) = mount else { return false };
    file_system::is_aborted(&mount.path, mount.device).await
}

/// How a caller wants a volume staged.
pub(super) struct Staging<'a> {
    pub(super) driver: &'a Driver,
    pub(super) volume: &'a str,
    pub(super) path: &'a Path,
    pub(super) capability: &'a Capability,
}

impl Staging<'_> {
    /// Stages the volume unless it is staged and works. It waits for the cluster until `deadline`.
    pub(super) async fn ensure(&self, deadline: Instant) -> Result<(Record, Attachment), Status> {
        let Self { driver, volume, path, .. } = *self;
        let current = self.current_attachment(deadline).await?;
        let mount = mounts::at(path).await?;
        let earlier = match (driver.records().load(volume).await?, &mount) {
            (None, Some(mount)) => Some(self.adopt(mount, current.as_ref()).await?),
            (earlier, _) => earlier,
        };
        if let Some(record) = &earlier {
            let current = current.filter(|it| it.id == record.attachment);
            // A record without an attachment or a mount may be from before a reboot.
            if current.is_some() || mount.is_some() || mounts::at(&record.staging_path).await?.is_some() {
                self.check_compatible(record, mount.as_ref())?;
            }
            match current.filter(|_| record.is_block || mount.is_some()) {
                Some(attachment) if !is_aborted(mount.as_ref()).await => return Ok((record.clone(), attachment)),
                Some(_) if record.is_in_use().await? => {
                    return Err(Status::failed_precondition(Fault::FileSystemAborted.message(volume)));
                }
                _ => driver.unmount_staged(volume, path).await?,
            }
        }
        let (attachment, unformatted) = driver.attach(volume, self.capability, deadline).await?;
        crash_point("stage:attached");
        let mut record = self.new_record(&attachment);
        // The targets of an earlier attachment stay failed until they are unpublished.
        record.targets.extend(earlier.iter().flat_map(|it| it.targets.clone()));
        match self.set_up(&attachment, unformatted, &record).await {
            Ok(()) => Ok((record, attachment)),
            Err(error) => Err(self.undo(error, earlier.is_some()).await),
        }
    }

    async fn current_attachment(&self, deadline: Instant) -> Result<Option<Attachment>, Status> {
        loop {
            match self.driver.attachment(self.volume).await {
                Err(error) if error.code() == Code::Unavailable && Instant::now() < deadline => {
                    sleep(RETRY_INTERVAL).await
                }
                result => return result,
            }
        }
    }

    fn new_record(&self, attachment: &Attachment) -> Record {
        let is_block = self.capability.access == Access::Block;
        Record { staging_path: self.path.into(), attachment: attachment.id, is_block, targets: Default::default() }
    }

    /// Records a mount whose record was deleted, if it is on the volume's device.
    async fn adopt(&self, mount: &mounts::Mount, current: Option<&Attachment>) -> Result<Record, Status> {
        if let Some(attachment) = current
            && Device::open(&attachment.link).await?.number == mount.device
        {
            let record = Record { is_block: false, ..self.new_record(attachment) };
            self.driver.records().save(self.volume, &record).await?;
            return Ok(record);
        }
        Err(Status::already_exists(format!("another device is mounted at {}; unmount it first", self.path.display())))
    }

    fn check_compatible(&self, record: &Record, mount: Option<&mounts::Mount>) -> Result<(), Status> {
        let volume = self.volume;
        let staged = record.staging_path.display();
        if record.staging_path != self.path {
            return Err(Status::failed_precondition(format!("{volume} is staged at {staged}; unstage it first")));
        }
        let is_same = match &self.capability.access {
            Access::Block => record.is_block,
            Access::Mount { kind, .. } => {
                !record.is_block && (kind.is_none() || mount.is_none_or(|it| it.kind == *kind))
            }
        };
        let message = format!("{volume} is staged with another access type or file system; unstage it first");
        if is_same { Ok(()) } else { Err(Status::already_exists(message)) }
    }

    async fn set_up(&self, attachment: &Attachment, unformatted: Option<Id>, record: &Record) -> Result<(), Status> {
        let device = Device::open(&attachment.link).await?;
        let steps = async {
            if let Some(id) = unformatted {
                self.format(&device, id).await?;
                crash_point("stage:formatted");
                self.driver.forbid_formatting(self.volume, attachment.id).await?;
            }
            self.driver.records().save(self.volume, record).await?;
            crash_point("stage:recorded");
            self.mount(&device).await
        };
        let result = steps.await;
        device.close().await;
        result
    }

    async fn format(&self, device: &Device, volume: Id) -> Result<(), Status> {
        if let Access::Mount { kind, .. } = &self.capability.access
            && file_system::probe(device).await?.is_none_or(|it| it.was_created_for(volume))
        {
            file_system::create(device, kind.unwrap_or_default(), volume).await?;
        }
        Ok(())
    }

    async fn mount(&self, device: &Device) -> Result<(), Status> {
        let Access::Mount { kind: wanted, flags } = &self.capability.access else { return Ok(()) };
        let volume = self.volume;
        let Some(found) = file_system::probe_for_mount(device).await?.map(|it| it.kind) else {
            return Err(Status::failed_precondition(format!(
                "{volume} has no readable file system, and is not formatted because it may have data; run `shimai volume attach {volume}`, and repair or create one"
            )));
        };
        let Some(kind) = FileSystem::parse(&found).filter(|kind| wanted.is_none_or(|wanted| wanted == *kind)) else {
            return Err(Status::failed_precondition(format!(
                "{volume} contains {found}, not {}; change the file system type, or use it as a raw block volume",
                wanted.map_or("ext4 or xfs", FileSystem::name)
            )));
        };
        // An open file in another container can outlast the unstaging. The new mount then shares that file system.
        let is_still_mounted = device.is_claimed().await?;
        if !is_still_mounted {
            file_system::check(device, kind).await.map_err(|error| {
                Status::internal(format!("{error}; run `shimai volume attach {volume}`, and repair the file system"))
            })?;
        }
        mounts::create_point(self.path, false).await?;
        // XFS has no check before its mount, so damage shows here. mount(8) has the same exit code for a wrong option.
        file_system::mount(device, kind, flags, self.path).await.map_err(|error| {
            Status::internal(format!(
                "cannot mount {volume}: {error}; if `dmesg` reports a wrong option, correct the mount options (on Kubernetes, mountOptions in the PersistentVolume and its StorageClass); if it reports damage, run `shimai volume attach {volume}`, repair the file system, and detach the volume"
            ))
        })?;
        if is_still_mounted && file_system::is_aborted(self.path, device.number).await {
            mounts::unmount(self.path).await?;
            return Err(Status::failed_precondition(Fault::FileSystemAborted.message(volume)));
        }
        // The kubelet does not relabel such a volume, so its pod could open no file.
        if mounts::at(self.path).await?.is_some_and(|it| it.lacks_context(flags)) {
            mounts::unmount(self.path).await?;
            return Err(Status::failed_precondition(format!(
                "mount has ignored the SELinux context for {volume}; give the container of shimai-csi the host's /etc/selinux and /sys/fs/selinux"
            )));
        }
        crash_point("stage:mounted");
        Ok(())
    }

    /// Releases the volume after a failure. The kubelet unstages only after a code that leaves the outcome open.
    async fn undo(&self, cause: Status, was_staged: bool) -> Status {
        let mut undone = self.driver.detach(self.volume).await;
        if undone.is_ok() && !was_staged {
            undone = self.driver.records().remove(self.volume).await.map_err(Status::from);
        }
        match undone {
            Ok(()) => cause,
            Err(error) => {
                Status::aborted(format!("{}; the cleanup has failed too: {}", cause.message(), error.message()))
            }
        }
    }
}
