//! Removes the block devices of a resource that nothing uses, and puts them back.
//!
//! Kernel DRBD demotes a resource as soon as nothing has its device open. Here the device itself is a client of the volume, so it
//! must go first. Either all devices of the resource go, or all keep working.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::libc;
use tokio::time::{Instant, sleep, timeout};

use super::attached_device::AttachError;
use super::device::{Device, DeviceOrigin};
use super::device_users::{DeviceTree, DeviceUser, describe, search};
use super::disk::{POLL_INTERVAL, VolumeDisk, cannot_be_claimed, create_link, unlink};
use super::unknown::Unknown;
use super::volume_device::flush_device;
use super::volume_mounts::is_probing;
use shimai_cluster::agents::AgentResult;
use shimai_cluster::status::code;
use shimai_io::task::spawn_blocking;

/// The timeout for each step of removing or creating a device.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a removal waits for a device to be closed. udev and its helpers open one after every writer has closed it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The devices of one resource that have the same origin. If they are unknown, there may be some, and none is removed.
pub struct ResourceDevices(Result<Vec<Device>, Unknown>);

/// Working devices that [`ResourceDevices::remove_if_unused`] has removed.
#[derive(Default)]
pub struct RemovedDevices(Vec<NamedDevice>);

/// A device that exists in the kernel.
struct NamedDevice {
    device: Device,
    origin: DeviceOrigin,
    /// The link through which users open it.
    name: PathBuf,
    /// The kernel's name for it.
    path: PathBuf,
}

impl ResourceDevices {
    /// Finds the devices, and the remains of failed ones. `run_dir` is the daemon's run directory.
    #[must_use]
    pub fn find(run_dir: &Path, resource: &str, origin: DeviceOrigin) -> Self {
        let run_dir = std::path::absolute(run_dir).unwrap_or_else(|_| run_dir.into());
        Self(Self::list(&run_dir, resource, origin))
    }

    fn list(run_dir: &Path, resource: &str, origin: DeviceOrigin) -> Result<Vec<Device>, Unknown> {
        let mut volumes = Device::volumes(run_dir, resource)?;
        volumes.sort_unstable();
        let mut found = Vec::new();
        for device in volumes.into_iter().filter_map(|volume| Device::new(run_dir, resource, volume, STEP_TIMEOUT).ok())
        {
            if device.origin()? == Some(origin) {
                found.push(device);
            }
        }
        Ok(found)
    }

    /// The device that `attach-device` or `drbdadm primary` has created for the volume of `disk`.
    pub(super) fn of_volume(disk: &VolumeDisk) -> Result<Self, AgentResult> {
        Ok(Self(Ok(vec![Device::new(&disk.run_dir, &disk.resource, disk.volume, STEP_TIMEOUT)?])))
    }

    /// Like [`Self::remove_if_unused`], for good and with an agent's result.
    pub(super) async fn remove_for_agent(self) -> Result<(), AgentResult> {
        self.remove_if_unused().await.map(drop).map_err(|why| AgentResult::because(code::FAILED, why.to_string()))
    }

    /// Whether there are known to be none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.as_ref().is_ok_and(Vec::is_empty)
    }

    /// The link of the first device that exists in the kernel.
    #[must_use]
    pub fn first_name(&self) -> Option<PathBuf> {
        self.0.iter().flatten().filter(|device| matches!(device.path(), Ok(Some(_)))).find_map(|it| it.name().ok()?)
    }

    /// Removes all devices, unless one is mounted or open.
    ///
    /// # Errors
    /// The error names the users. All devices then work as before.
    pub async fn remove_if_unused(self) -> Result<RemovedDevices, AttachError> {
        let mut existing = Vec::new();
        let mut failed = Vec::new();
        for device in self.0? {
            match (device.origin()?, device.name()?, device.path()?) {
                (Some(origin), Some(name), Some(path)) => {
                    let front_end = device.current_front_end()?.unwrap_or_default();
                    let device = device.with_front_end(front_end);
                    existing.push(NamedDevice { device, origin, name, path });
                }
                _ => failed.push(device),
            }
        }
        // The usual refusal comes from this check, so that it does not disturb the links.
        for device in &existing {
            device.wait_until_closed().await?;
        }
        let removed = RemovedDevices(existing);
        if let Err(error) = removed.remove().await {
            // The first error is the one that explains the refusal.
            let _ = removed.restore().await;
            return Err(error);
        }
        for device in failed {
            device.detach().await?;
        }
        Ok(removed)
    }
}

impl RemovedDevices {
    async fn remove(&self) -> Result<(), AttachError> {
        // Without its link a device gets no new user, and the claim keeps out a mount that has already followed the link.
        let mut claims = Vec::new();
        for device in &self.0 {
            unlink(&device.name)?;
            claims.push(device.claim().await?);
        }
        for device in &self.0 {
            device.wait_until_closed().await?;
            device.write_back().await?;
        }
        for (NamedDevice { device, .. }, claim) in self.0.iter().zip(claims) {
            device.detach_claimed(claim).await?;
        }
        Ok(())
    }

    /// Creates the devices again, with their names and front ends.
    ///
    /// # Errors
    /// One of them was not created. The others were.
    pub async fn restore(self) -> Result<(), AttachError> {
        let mut result = Ok(());
        for NamedDevice { device, origin, name, .. } in self.0 {
            let restored = match device.path() {
                Ok(Some(path)) => create_link(&name, &path),
                Ok(None) => device.attach_as(origin, &name).await,
                Err(error) => Err(error.into()),
            };
            result = result.and(restored);
        }
        Ok(result?)
    }
}

impl NamedDevice {
    /// Fails at once for a user that stays, such as a mount, and otherwise after [`CLOSE_TIMEOUT`].
    async fn wait_until_closed(&self) -> Result<(), AttachError> {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        loop {
            let mut found = users(&self.path).await?;
            let may_leave = found.iter().all(|user| matches!(user, DeviceUser::Process { uses_files: false, .. }));
            if found.is_empty() || !may_leave || Instant::now() >= deadline {
                found.retain(|user| !is_probing(user));
                return match found.is_empty() {
                    true => Ok(()),
                    false => Err(AttachError::InUse(self.name.clone(), describe(&found))),
                };
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Opens the device exclusively. That also finds users that no process list shows, such as a lazily unmounted file system.
    async fn claim(&self) -> Result<Option<File>, AttachError> {
        self.device.disk.fail_unless_served(STEP_TIMEOUT).await?;
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while self.device.path()?.is_some() {
            let path = self.path.clone();
            let open = spawn_blocking(move || OpenOptions::new().read(true).custom_flags(libc::O_EXCL).open(path));
            match timeout(STEP_TIMEOUT, open).await.map(|opened| opened.map_err(io::Error::other).flatten()) {
                Ok(Err(error)) if cannot_be_claimed(&error) => break,
                Ok(Ok(claim)) => return Ok(Some(claim)),
                Ok(Err(_)) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                _ => return Err(AttachError::Busy(self.name.clone())),
            }
        }
        Ok(None)
    }

    /// Writes the dirty pages, which a writer leaves if it closes the device before udev does. Unlike a flush, this sends no
    /// request if there are none, so it succeeds while I/O is suspended.
    async fn write_back(&self) -> Result<(), AttachError> {
        if self.device.path()?.is_some()
            && self.device.shell(r#"blockdev --flushbufs "$0""#, &[&self.path]).await.is_err()
        {
            flush_device(&self.path, STEP_TIMEOUT).await?;
        }
        Ok(())
    }
}

/// The users of a device, without this process, which may have claimed it.
async fn users(device: &Path) -> Result<BTreeSet<DeviceUser>, AttachError> {
    let Some(tree) = DeviceTree::of(device)? else { return Ok(BTreeSet::new()) };
    let mut users = search(move || tree.users(None)).await?;
    let own = i32::try_from(std::process::id()).ok();
    users.retain(|user| !matches!(user, DeviceUser::Process { pid, .. } if Some(*pid) == own));
    Ok(users)
}
