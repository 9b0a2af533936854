//! Lists and fails the local block devices of a node, whichever front end and user they have. It needs no daemon.

use std::io;
use std::path::{Path, PathBuf};

use super::device::nbd_client_device;
use super::front_end::FrontEnd;
use super::kernel_device::{KernelDevice, state_files};
use super::loop_device;
use shimai_io::files::{ReadError, retry_or_skip};
use shimai_io::task::spawn_blocking;
use shimai_model::shell;

/// A block device that presents a volume on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalDevice {
    /// The resource's name.
    pub resource: String,
    /// The volume's number.
    pub volume: u16,
    /// The period as Primary to which the device belongs. `None` if the device cannot outlive the daemon.
    pub promotion_id: Option<u64>,
    /// The kind of device.
    pub front_end: FrontEnd,
    /// The kernel's name for it, such as `/dev/ublkb0`.
    pub path: PathBuf,
}

/// Returns the devices that exist in the kernel and have not been failed. It does not wait for any of them.
pub fn local_devices(run_dir: &Path) -> Result<Vec<LocalDevice>, ReadError> {
    let served = KernelDevice::all(run_dir)?.into_iter().filter(KernelDevice::is_usable).map(|device| LocalDevice {
        path: device.path(),
        resource: device.target.resource,
        volume: device.target.volume,
        promotion_id: device.promotion_id,
        front_end: device.front_end,
    });
    let mut devices = Vec::from_iter(served);
    for (extension, front_end) in [("nbd", FrontEnd::Nbd), ("loop", FrontEnd::Fuse)] {
        let find = if front_end == FrontEnd::Nbd { nbd_client_device } else { loop_device::recorded };
        for record in state_files(run_dir, extension)? {
            let file = record.with_extension("");
            if let Some((resource, volume)) = volume_of(&file)
                && let Some(path) = find(&file)?
            {
                devices.push(LocalDevice { resource, volume, promotion_id: None, front_end, path });
            }
        }
    }
    Ok(devices)
}

/// Parses the file name `RESOURCE.VOLUME`.
fn volume_of(file: &Path) -> Option<(String, u16)> {
    let (resource, volume) = file.file_name()?.to_str()?.rsplit_once('.')?;
    Some((resource.to_owned(), volume.parse().ok()?))
}

/// Checks that all devices of the node would wait for the next daemon.
///
/// # Errors
/// The message names a device that would fail, and says what to do.
pub fn check_devices_outlive_daemon(run_dir: &Path) -> Result<(), String> {
    let devices = local_devices(run_dir).map_err(|error| error.to_string())?;
    let found = devices.into_iter().find(|device| device.promotion_id.is_none());
    let Some(LocalDevice { resource, volume, .. }) = found else { return Ok(()) };
    if let Some(super::ForwardedName { volume, .. }) = super::ForwardedName::parse(&resource) {
        // The link of a snapshot's device is named `VOLUME@SNAPSHOT`.
        let link = super::AttachedDevice::new(run_dir, &resource).map(|it| it.link()).unwrap_or_default();
        let name = link.file_name().and_then(|it| it.to_str()).filter(|it| *it != resource.as_str());
        let arguments = name.unwrap_or(volume.as_str()).replace('@', " --snapshot ");
        return Err(format!(
            "the attached device of {volume} would fail, because it outlives the daemon only with the kernel module nbd; migrate its user, or run `shimai volume detach {arguments}`"
        ));
    }
    Err(format!(
        "the block device of {resource}/{volume} would fail, because it cannot outlive the daemon; move its service to the peer, \
         or unmount it and run `shimai detach-device {resource}`. A device outlives the daemon only if that runs as root \
         (`shimai run-as-root`) and uses the kernel module nbd or ublk_drv",
        resource = shell::quote(&resource)
    ))
}

/// Fails the waiting and all later requests of a resource's devices that outlive a daemon, except those that belong to the
/// promotion `keep`. Their records stay until they are detached.
pub async fn fail_devices(run_dir: &Path, resource: &str, keep: Option<u64>) {
    for device in retry_or_skip(|| KernelDevice::all(run_dir)).await {
        let is_kept = keep.is_some() && device.promotion_id == keep;
        if device.target.resource == resource && !device.has_failed && !is_kept {
            fail_device(device).await;
        }
    }
}

/// Fails one device, and logs an error if that is not possible.
pub async fn fail_device(mut device: KernelDevice) {
    let path = device.path();
    if let Err(error) = spawn_blocking(move || device.fail()).await.map_err(io::Error::other).flatten() {
        tracing::error!("cannot stop {}, so its requests may wait: {error}", path.display());
    }
}
