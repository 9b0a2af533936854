//! The block device of `volume attach`.
//!
//! It takes the place of the device of `attach-device`, so it is listed, grown and taken over by a new daemon like that one. An
//! empty state file, `.attached`, marks it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;
use tokio::time::timeout;

use super::device::Device;
use super::device_users::{DeviceTree, UsersError, describe, search};
use super::disk::{LINK_DIRECTORY, VolumeDisk, create_link, is_free, unlink};
use super::helper::{self, FileSystemError, Request};
use super::kernel_device::{create_state_directory, state_files};
use super::local_devices::{fail_device, local_devices};
use super::loop_device;
use super::unknown::Unknown;
use super::volume_mounts::is_probing;
use shimai_cluster::agents::AgentResult;
use shimai_io::files::{self, ReadError};

/// The extension of the state file that marks the device of an attachment.
pub(super) const MARKER: &str = "attached";

/// The timeout for each step of creating or removing the device.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// Why the device of an attachment was not created, flushed or removed.
#[derive(Debug, Error)]
pub enum AttachError {
    /// A front end has failed.
    #[error("{}", .0.reason)]
    Device(AgentResult),
    /// The volume has a device of `attach-device` or of a cluster resource.
    #[error("the volume has the block device {0} already")]
    OtherDevice(PathBuf),
    /// The device has these users.
    #[error("{0} is still in use by {1}")]
    InUse(PathBuf, String),
    /// The device has a user that the daemon cannot see.
    #[error("{0} is still in use")]
    Busy(PathBuf),
    /// The device's users are unknown.
    #[error(transparent)]
    Users(#[from] UsersError),
    /// The device has not written its dirty pages.
    #[error("cannot flush {0}: {1}")]
    Flush(PathBuf, FileSystemError),
    /// A state file is not accessible.
    #[error("cannot use the run directory: {0}")]
    RunDirectory(#[from] io::Error),
}

impl From<AgentResult> for AttachError {
    fn from(result: AgentResult) -> Self {
        Self::Device(result)
    }
}

/// The handle of a volume's attached device on this node, whether or not that exists.
pub struct AttachedDevice {
    device: Device,
}

impl AttachedDevice {
    /// Creates the handle. `run_dir` is the daemon's run directory.
    ///
    /// # Errors
    /// `volume` is no valid name.
    pub fn new(run_dir: &Path, volume: &str) -> Result<Self, AttachError> {
        Ok(Self { device: Device::new(&std::path::absolute(run_dir)?, volume, 0, STEP_TIMEOUT)? })
    }

    /// The volumes that have such a device, or the remains of one.
    pub fn volumes(run_dir: &Path) -> Result<Vec<String>, ReadError> {
        let volume = |marker: PathBuf| Some(marker.file_stem()?.to_str()?.strip_suffix(".0")?.to_owned());
        Ok(state_files(run_dir, MARKER)?.into_iter().filter_map(volume).collect())
    }

    /// The path under which users open the device.
    #[must_use]
    pub fn link(&self) -> PathBuf {
        fs::read_link(self.device.state_file("name"))
            .ok()
            .filter(|_| self.is_forwarded())
            .unwrap_or_else(|| Path::new(LINK_DIRECTORY).join(&self.disk().resource))
    }

    /// Whether the device can reach the volume, or waits for a new daemon. `is_connected` says whether the volume's NBD server has a
    /// connection of a block device. A device that cannot be looked up counts as working, so that it is not discarded.
    #[must_use]
    pub fn works(&self, is_connected: bool) -> bool {
        !matches!(self.path(), Ok(None)) && (is_connected || !matches!(self.disk().kernel_device(), Ok(None)))
    }

    /// Whether the device exists, and the kernel cannot resize it.
    #[must_use]
    pub fn has_fixed_size(&self) -> bool {
        let device = self.disk().kernel_device().ok().flatten().filter(|it| it.front_end == super::FrontEnd::Ublk);
        device.is_some_and(|device| device.ublk().is_ok_and(|it| !it.can_resize()))
    }

    /// Creates the device, in place of the remains of an earlier one.
    ///
    /// # Errors
    /// The volume has another device, the earlier one is still in use, or this node does not serve the volume.
    pub async fn create(&self) -> Result<(), AttachError> {
        self.create_as(&self.disk().resource).await
    }

    /// Like [`Self::create`], with another file name for the link.
    pub async fn create_as(&self, name: &str) -> Result<(), AttachError> {
        let disk = self.disk();
        let link = Path::new(LINK_DIRECTORY).join(name);
        self.discard().await?;
        if let Some(other) =
            local_devices(&disk.run_dir).map_err(Unknown)?.into_iter().find(|it| it.resource == disk.resource)
        {
            return Err(AttachError::OtherDevice(other.path));
        }
        self.device.detach().await?;
        unlink(&link)?;
        create_state_directory(&disk.file)?;
        create_link(&self.device.state_file("name"), &link)?;
        fs::write(self.device.state_file(MARKER), "")?;
        let path = disk.attach(Some(&link), STEP_TIMEOUT).await?;
        if disk.kernel_device()?.is_none() {
            self.device.bypass_file_cache(&path).await?;
        }
        Ok(create_link(&link, &path)?)
    }

    /// Writes the dirty pages of the device, and of its file systems in all mount namespaces.
    ///
    /// # Errors
    /// A write has failed, or has not ended within `limit`.
    pub async fn flush(&self, limit: Duration) -> Result<(), AttachError> {
        let Some((device, tree)) = self.tree()? else { return Ok(()) };
        let directories = search(move || tree.reachable_mounts()).await?.into_iter().map(|it| it.directory).collect();
        let flushed = timeout(limit, helper::run(Request::Flush { directories, device })).await;
        flushed
            .unwrap_or(Err(FileSystemError::TimedOut))
            .map(drop)
            .map_err(|error| AttachError::Flush(self.link(), error))
    }

    /// Checks that nothing has the device open or mounted.
    ///
    /// # Errors
    /// The message names the users.
    pub async fn check_unused(&self) -> Result<(), AttachError> {
        let Some((device, tree)) = self.tree()? else { return Ok(()) };
        let mut users = search(move || tree.users(None)).await?;
        users.retain(|user| !is_probing(user));
        if !users.is_empty() {
            return Err(AttachError::InUse(device, describe(&users)));
        }
        if is_free(device.clone()).await { Ok(()) } else { Err(AttachError::Busy(device)) }
    }

    /// Removes a device that is not in use.
    ///
    /// # Errors
    /// The device is in use.
    pub async fn remove(&self) -> Result<(), AttachError> {
        if self.is_marked()? {
            self.check_unused().await?;
            self.device.detach().await?;
            // The volume may never return to this node. Only a FUSE device has these files.
            let file = &self.disk().file;
            let _ = [self.device.state_file("loop"), file.with_extension("log"), file.clone()].map(fs::remove_file);
        }
        Ok(())
    }

    /// Fails all requests of the device from now on, and removes the device.
    ///
    /// # Errors
    /// A loop device is in use. It has failed nevertheless, and can be removed later.
    pub async fn discard(&self) -> Result<(), AttachError> {
        if !self.is_marked()? {
            return Ok(());
        }
        // A `disk` resource may have taken the link since the device has failed.
        if let Some(link) = self.device.name()? {
            // So may the next forwarded attachment, which has state files of its own.
            if !self.is_forwarded() || files::read_optional_link(&link).map_err(Unknown)? == self.path()? {
                unlink(&link)?;
            }
            unlink(&self.device.state_file("name"))?;
        }
        if let Some(device) = self.disk().kernel_device()? {
            fail_device(device).await;
        } else if let Some(file) = loop_device::mount_point(&self.disk().file)? {
            // This aborts the FUSE connection, and then fails because the loop device has the file open.
            let _ = self.device.shell(r#"umount --force --no-canonicalize "$0""#, &[&file]).await;
        }
        self.remove().await
    }

    /// The kernel's name of the device, with its partitions.
    pub(super) fn tree(&self) -> Result<Option<(PathBuf, DeviceTree)>, Unknown> {
        let Some(path) = self.path()? else { return Ok(None) };
        Ok(DeviceTree::of(&path)?.map(|tree| (path, tree)))
    }

    fn path(&self) -> Result<Option<PathBuf>, Unknown> {
        if self.is_marked()? { self.disk().device() } else { Ok(None) }
    }

    fn is_forwarded(&self) -> bool {
        super::ForwardedName::parse(&self.disk().resource).is_some()
    }

    fn is_marked(&self) -> Result<bool, Unknown> {
        self.device.has_state_file(MARKER)
    }

    const fn disk(&self) -> &VolumeDisk {
        &self.device.disk
    }
}
