//! Finds the file system that the agent `mount` has mounted from a replicated volume, and its users.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::device_users::{DeviceTree, DeviceUser, UsersError, search};
use super::disk::VolumeDisk;
use super::helper::{self, HELPER_NAME, Request};
use super::local_devices::local_devices;
use super::mount_table::{location, mounts};
use super::mount_users::users;
use super::unknown::Unknown;
use super::{AgentHost, AttachError};
use shimai_io::files::ReadError;

/// The names of the processes that open a device or a mount point for a moment, to check it.
const PROBING_PROCESSES: [&str; 3] = [HELPER_NAME, "systemd-udevd", "(udev-worker)"];

/// Returns what uses the local block devices of a resource. `run_dir` is the daemon's run directory.
///
/// The cluster's own mount is not a user, and neither is an unused copy of it that another mount namespace has inherited.
///
/// # Errors
/// The users are unknown, because the search has failed, or has not ended within a few seconds.
pub async fn volume_users(run_dir: &Path, resource: &str) -> Result<Vec<DeviceUser>, UsersError> {
    let run_dir = run_dir.to_owned();
    let resource = resource.to_owned();
    search(move || {
        let managed = mounted_at(&run_dir, &resource)?.map(|(device, _)| device);
        let table = mounts()?;
        let mut users = BTreeSet::new();
        for device in devices_of(&run_dir, &resource, managed.clone())? {
            let Some(tree) = DeviceTree::of(&device)? else { continue };
            let own = table.iter().find(|mount| tree.has(mount)).filter(|_| managed.as_ref() == Some(&device));
            users.extend(tree.users(own.and_then(|own| location(&table, own)).as_ref())?);
        }
        users.retain(|user| !is_probing(user));
        Ok(users.into_iter().collect())
    })
    .await
}

/// Writes the dirty pages of a resource's local block devices, and of their file systems in all mount namespaces.
pub(crate) async fn flush_volume(run_dir: &Path, resource: &str) -> Result<(), AttachError> {
    let run_dir = run_dir.to_owned();
    let resource = resource.to_owned();
    let found = search(move || {
        let managed = mounted_at(&run_dir, &resource)?.map(|(device, _)| device);
        let mut found = Vec::new();
        for device in devices_of(&run_dir, &resource, managed)? {
            if let Some(tree) = DeviceTree::of(&device)? {
                found.push((tree.reachable_mounts()?, device));
            }
        }
        Ok(found)
    });
    for (mounts, device) in found.await? {
        let directories = mounts.into_iter().map(|mount| mount.directory).collect();
        let flushed = helper::run(Request::Flush { directories, device: device.clone() }).await;
        flushed.map_err(|error| AttachError::Flush(device, error))?;
    }
    Ok(())
}

/// The local block devices of a resource. `managed` is the one that the cluster has mounted.
fn devices_of(run_dir: &Path, resource: &str, managed: Option<PathBuf>) -> Result<BTreeSet<PathBuf>, Unknown> {
    let devices = local_devices(run_dir)?.into_iter().filter(|device| device.resource == resource);
    Ok(devices.map(|device| device.path).chain(managed).collect())
}

pub(super) fn is_probing(user: &DeviceUser) -> bool {
    matches!(user, DeviceUser::Process { name, .. } if PROBING_PROCESSES.contains(&name.as_str()))
}

/// Returns the block device and the mount point of a resource's volume 0, if the cluster has mounted it on this node.
/// `run_dir` is the daemon's run directory. It blocks.
pub fn mounted_at(run_dir: &Path, resource: &str) -> Result<Option<(PathBuf, PathBuf)>, ReadError> {
    let host = AgentHost { run: run_dir.join("agents"), daemon: run_dir.into(), ..AgentHost::default() };
    // The agents mount no resource whose name they refuse.
    let Ok(disk) = host.disk(resource, None) else { return Ok(None) };
    Ok(disk.mounted_at()?)
}

impl VolumeDisk {
    fn mounted_at(&self) -> Result<Option<(PathBuf, PathBuf)>, Unknown> {
        let Some(device) = self.device()? else { return Ok(None) };
        let mount = mounts()?.into_iter().find(|mount| Path::new(&mount.source) == device);
        Ok(mount.map(|mount| (device, mount.directory)))
    }
}

/// Returns the processes that use what is mounted at or below `directory`, each as `NAME (PID)`. It blocks.
///
/// The list is also empty if the search fails. [`volume_users`] reports that.
#[must_use]
pub fn mount_users(directory: &Path) -> Vec<String> {
    users(directory).unwrap_or_default().into_iter().map(|user| format!("{} ({})", user.name, user.process)).collect()
}
