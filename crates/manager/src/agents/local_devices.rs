//! Lists and fails the local block devices of a daemon's volumes, without the daemon.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::device::Device;
use super::loop_device;

/// A local block device of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalDevice {
    /// The resource's name.
    pub resource: String,
    /// The volume's number.
    pub volume: u16,
    /// The promotion under which the next daemon may take the device over. `None` if the device ends with the daemon.
    pub promotion_id: Option<u64>,
}

/// The devices that `attach-device` and the agents `disk` and `mount` have made. This does not access them.
#[must_use]
pub fn local_devices(run_dir: &Path) -> Vec<LocalDevice> {
    let files = ["devices/disks", "agents/disks"]
        .into_iter()
        .flat_map(|dir| fs::read_dir(run_dir.join(dir)))
        .flatten()
        .flatten();
    let device = |file: fs::DirEntry| {
        let name = file.file_name().into_string().ok()?;
        let (resource, volume) = name.strip_suffix(".nbd").unwrap_or(&name).rsplit_once('.')?;
        let volume = volume.parse().ok()?;
        let has_kernel_device =
            || Device::new(run_dir, resource, volume, Duration::ZERO).is_ok_and(|it| it.kernel_device().is_some());
        let exists = loop_device::mount_point(&file.path()).is_some() || name.ends_with(".nbd") && has_kernel_device();
        exists.then(|| LocalDevice { resource: resource.to_owned(), volume, promotion_id: None })
    };
    files.filter_map(device).collect()
}

/// Fails the requests of a resource's devices that wait for a daemon, except for those of the promotion `keep`.
pub async fn fail_devices(run_dir: &Path, resource: &str, keep: Option<u64>) {
    let is_waiting =
        |device: &LocalDevice| device.resource == resource && device.promotion_id.is_some_and(|id| Some(id) != keep);
    for LocalDevice { volume, .. } in local_devices(run_dir).into_iter().filter(is_waiting) {
        if let Ok(device) = Device::new(run_dir, resource, volume, Duration::ZERO) {
            let _ = device.detach().await;
        }
    }
}
