//! Performs the calls: creates and deletes volumes, attaches and mounts them, and releases them.
//!
//! Invariants:
//! - One thread at a time changes a volume on this node.
//! - A file system is created only while the catalog has `awaits-format`, and is mounted only after that is cleared.
//! - An engine deletes only a volume of which it knows every use.
//! - The directory that an engine gets exists only inside the volume. A container cannot start on the empty mount point.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::statvfs::statvfs;
use parking_lot::{Condvar, Mutex, MutexGuard};
use serde_json::{Value, json};
use shimai_api::action::{AttachVolume, DeleteVolume, DetachVolume, SetVolume};
use shimai_api::view::{ClusterView, VolumeView};
use shimai_api::{Action, ApiError, ChangeOptions, ErrorKind, build};
use shimai_io::file_system::unmount;
use shimai_io::files;
use shimai_io::mount_table::{self, DeviceNumber};

use super::daemon::Daemon;
use super::file_system::{Device, FileSystem, path_error};
use super::names::{FILE_SYSTEM_LABEL, NAME_LABEL, Name, ONLY_NODE_LABEL};
use super::options::new_volume;
use super::protocol::{Call, describe_error};
use super::usage::{Usage, devices_of_containers, read_error};

/// The directory of a volume that containers see. The root has `lost+found`, and databases refuse a directory that is not empty.
const DATA_DIRECTORY: &str = "_data";

/// The volume driver of one node.
pub(super) struct Driver {
    daemon: Daemon,
    /// The directory that has the mount points.
    directory: PathBuf,
    release_after: Duration,
    usage: Mutex<Usage>,
    /// The volumes that a thread is changing.
    locked: Mutex<BTreeSet<Name>>,
    unlocked: Condvar,
}

/// The right to change one volume on this node.
struct VolumeLock<'a> {
    driver: &'a Driver,
    name: &'a Name,
}

impl Drop for VolumeLock<'_> {
    fn drop(&mut self) {
        self.driver.locked().remove(self.name);
        self.driver.unlocked.notify_all();
    }
}

impl Driver {
    pub(super) fn new(daemon: Daemon, directory: PathBuf, release_after: Duration) -> Self {
        Self {
            daemon,
            directory,
            release_after,
            usage: Mutex::default(),
            locked: Mutex::default(),
            unlocked: Condvar::new(),
        }
    }

    /// Records a `Mount` or an `Unmount`, before it is performed. It does not block.
    pub(super) fn record(&self, call: &Call) {
        match call {
            Call::Mount { name, id } => self.usage.lock().add_mount(name, id, Instant::now()),
            Call::Unmount { name, id } => self.usage.lock().remove_mount(name, id),
            _ => {}
        }
    }

    /// Performs a call, and returns the body of its reply.
    pub(super) fn perform(&self, call: &Call) -> Result<Value, ApiError> {
        match call {
            Call::Activate => Ok(json!({ "Implements": ["VolumeDriver"] })),
            Call::Capabilities => Ok(json!({ "Capabilities": { "Scope": "global" } })),
            Call::List => self.list(),
            Call::Get { name } => self.get(name),
            Call::Path { name } => Ok(json!({ "Mountpoint": self.data_path_if_mounted(name, &self.mounts()?) })),
            Call::Create { name, options } => self.create(name, options).map(|()| json!({})),
            Call::Remove { name } => self.remove(name).map(|()| json!({})),
            Call::Mount { name, id } => self.mount(name, id).map(|()| json!({ "Mountpoint": self.data_path(name) })),
            Call::Unmount { name, .. } => {
                self.release_if_unused(&self.lock(name));
                Ok(json!({}))
            }
        }
    }

    /// Releases the volumes that have been unused for too long, also those from before a restart of the plugin or the node.
    pub(super) fn release_unused(self: &Arc<Self>) {
        // This keeps the volumes of other nodes known, for a `Get` while the daemon is down.
        let _ = self.daemon.known_volumes();
        // While the daemon is down, a device may be paused, and the next check tries again.
        let Ok(cluster) = self.daemon.cluster() else { return };
        let Ok(mounts) = self.mounts() else { return };
        let Ok(used) = (if mounts.is_empty() { Ok(BTreeSet::new()) } else { devices_of_containers() }) else { return };
        let attached = attachments(&cluster).map(|(name, _)| name);
        let names: BTreeSet<Name> = attached.chain(mounts.keys().cloned()).collect();
        self.usage.lock().retain(|name| names.contains(name));
        for name in names {
            let device = mounts.get(&name);
            if self.locked().contains(&name) || device.is_some_and(|it| used.contains(it)) {
                self.usage.lock().mark_used(&name, Instant::now());
                continue;
            }
            let status = device.and_then(|_| statvfs(&self.mount_point(&name)).ok());
            let free_space = status.map(|it| (it.blocks_free(), it.files_free()));
            if self.usage.lock().expire(&name, free_space, Instant::now(), self.release_after) {
                // An unmount that hangs must not delay the other volumes.
                let driver = Arc::clone(self);
                let _ = std::thread::Builder::new().spawn(move || driver.release_if_unused(&driver.lock(&name)));
            }
        }
    }

    fn list(&self) -> Result<Value, ApiError> {
        let mounts = self.mounts()?;
        let names: BTreeSet<Name> = self.daemon.known_volumes()?.iter().filter_map(Name::of_volume).collect();
        let describe =
            |name: &Name| json!({ "Name": name.as_str(), "Mountpoint": self.data_path_if_mounted(name, &mounts) });
        Ok(json!({ "Volumes": Vec::from_iter(names.iter().map(describe)) }))
    }

    fn get(&self, name: &Name) -> Result<Value, ApiError> {
        // An ambiguous name must exist for the engine, so that `Mount` can refuse it.
        let volume = self.daemon.known_volume(name)?.ok_or_else(|| no_volume(name))?;
        let status = json!({
            "volume": volume.name,
            "size": volume.size,
            "state": volume.state,
            "attached-on": volume.attachment.as_ref().map(|it| &it.node),
        });
        let path = self.data_path_if_mounted(name, &self.mounts()?);
        Ok(json!({ "Volume": { "Name": name.as_str(), "Mountpoint": path, "Status": status } }))
    }

    /// An existing volume stays as it is, like a local volume of the engines. So one Compose file works on all nodes.
    fn create(&self, name: &Name, options: &BTreeMap<String, String>) -> Result<(), ApiError> {
        let mut request = new_volume(name, options)?;
        let _lock = self.lock(name);
        self.daemon.retry(|| {
            let node = self.daemon.cluster()?.node;
            if self.daemon.volume(name)?.is_some() {
                return Ok(());
            }
            request.labels.insert(ONLY_NODE_LABEL.into(), node.clone());
            request.preferred_node = request.nodes.is_empty().then_some(node);
            let created = self.daemon.change(Action::CreateVolume(request.clone()), ChangeOptions::default());
            // The query also puts the new volume among those that are known while the daemon is down.
            let exists = self.daemon.volume(name).is_ok_and(|it| it.is_some());
            match created {
                Err(error) if error.kind == ErrorKind::Exists && !exists => {
                    let volume = &request.name;
                    let message = format!("the cluster has another volume with the name {volume}; choose another name, or give it to containers with `shimai volume set {volume} --label {NAME_LABEL}=NAME`");
                    Err(ApiError::new(ErrorKind::Exists, message).next(format!("volume show {volume}")))
                }
                // Another node has created it at the same time.
                Err(error) if error.kind == ErrorKind::Exists => Ok(()),
                result => result.map(drop),
            }
        })
    }

    /// The daemon also refuses to delete a volume that another node has attached.
    fn remove(&self, name: &Name) -> Result<(), ApiError> {
        let lock = self.lock(name);
        if self.has_container(name)? {
            let message = format!("a container on this node uses the volume {name}; stop that container first");
            return Err(ApiError::new(ErrorKind::InUse, message));
        }
        let (node, volume) = self.daemon.retry(|| {
            self.release(&lock)?;
            Ok((self.daemon.cluster()?.node, self.daemon.volume(name)?))
        })?;
        let Some(volume) = volume else { return Ok(()) };
        check_engine_may_delete(name, &volume, &node)?;
        let action = Action::DeleteVolume(build!(DeleteVolume { volume: volume.name }));
        self.daemon.change(action, build!(ChangeOptions { if_exists: true, volume_id: volume.id }))?;
        // This removes it from the volumes that are known while the daemon is down.
        let _ = self.daemon.known_volumes();
        Ok(())
    }

    fn mount(&self, name: &Name, id: &str) -> Result<(), ApiError> {
        let lock = self.lock(name);
        let result = self.daemon.retry(|| self.attach_and_mount(name));
        match &result {
            // The container gets the whole time to start, however long this call has taken.
            Ok(()) => self.usage.lock().mark_used(name, Instant::now()),
            Err(error) => {
                remark!("cannot mount the volume {name}: {}", describe_error(error));
                self.usage.lock().remove_mount(name, id);
                self.release_if_unused(&lock);
            }
        }
        result
    }

    /// Each step can be repeated, so this also completes the work of a plugin that was killed.
    fn attach_and_mount(&self, name: &Name) -> Result<(), ApiError> {
        let node = self.daemon.cluster()?.node;
        let volume = self.daemon.volume(name)?.ok_or_else(|| no_volume(name))?;
        if let Some(mounted) = self.mounts()?.get(name) {
            let link = volume.attachment.as_ref().filter(|it| it.node == node).and_then(|it| it.device.as_ref());
            if link.is_some_and(|link| Device::open(Path::new(link)).is_ok_and(|it| it.number == *mounted)) {
                return self.create_data_directory(name, &volume.name);
            }
            if self.has_container(name)? {
                let message = format!(
                    "the device of the volume {name} has failed on this node; stop all containers that use it here, and start them again"
                );
                return Err(ApiError::new(ErrorKind::Failed, message).next("timeline"));
            }
            self.unmount(name)?;
        }

        if volume.labels.get(ONLY_NODE_LABEL).is_some_and(|only| *only != node) {
            // This precedes the attachment, because a container whose start fails still needs the volume.
            let labels = [(ONLY_NODE_LABEL.into(), String::new())].into();
            let shared = build!(SetVolume { volume: volume.name.clone(), labels });
            self.daemon.change(Action::SetVolume(shared), build!(ChangeOptions { volume_id: volume.id }))?;
        }
        let attach = build!(AttachVolume { volume: volume.name.clone(), owner: Some(name.owner()), will_format: true });
        let options = build!(ChangeOptions { volume_id: volume.id });
        let volume = self.daemon.change(Action::AttachVolume(attach), options)?.ok_or_else(|| no_volume(name))?;
        let has_ended = || {
            let message = format!("the new attachment of the volume {name} has ended; try again");
            ApiError::new(ErrorKind::Unavailable, message).next("timeline")
        };
        let attachment = volume.attachment.as_ref().filter(|it| it.node == node).ok_or_else(has_ended)?;
        let link = Path::new(attachment.device.as_ref().ok_or_else(has_ended)?);
        let device = Device::open(link)
            .map_err(|error| ApiError::new(ErrorKind::Unavailable, path_error(link, &error).message))?;

        if let Some(id) = volume.id.filter(|_| volume.awaits_format) {
            let kind = volume.labels.get(FILE_SYSTEM_LABEL).and_then(|it| FileSystem::parse(it));
            device.format(kind.unwrap_or(FileSystem::Ext4), id)?;
            let formatted = build!(SetVolume { volume: volume.name.clone(), formatted_by: Some(attachment.id) });
            self.daemon.change(Action::SetVolume(formatted), ChangeOptions::default())?;
        }
        self.mount_device(name, &volume, &device)
    }

    fn mount_device(&self, name: &Name, volume: &VolumeView, device: &Device) -> Result<(), ApiError> {
        let with_repair = |error: ApiError| error.next(format!("volume attach {}", volume.name));
        let Some(kind) = device.file_system()? else {
            let message = format!(
                "the volume {name} has no ext4 or XFS, and is not formatted because it may have data; attach it, and repair or create the file system"
            );
            return Err(with_repair(ApiError::new(ErrorKind::Failed, message)));
        };
        let directory = self.mount_point(name);
        device.mount(kind, &directory).map_err(with_repair)?;
        // The data is usable also if this fails.
        if let Err(error) = device.grow(kind, &directory) {
            remark!("cannot grow the file system of the volume {name}: {error}");
        }
        self.create_data_directory(name, &volume.name)
    }

    /// `volume` is the name in the catalog.
    fn create_data_directory(&self, name: &Name, volume: &str) -> Result<(), ApiError> {
        let root = self.mount_point(name);
        let path = self.data_path(name);
        let entries = files::list(&root).map_err(read_error)?;
        if entries.contains(&path) {
            return Ok(());
        }
        // A database would take the empty directory for a new volume.
        if entries.iter().any(|entry| !entry.ends_with("lost+found")) {
            let message = format!(
                "the volume {name} has files, but not the directory {DATA_DIRECTORY} that containers see; attach and mount it, and move its files into a new directory with that name"
            );
            return Err(ApiError::new(ErrorKind::Refused, message).next(format!("volume attach {volume}")));
        }
        fs::create_dir(&path).and_then(|()| File::open(root)?.sync_all()).map_err(|error| path_error(&path, &error))
    }

    /// [`Self::release_unused`] tries again after a failure.
    fn release_if_unused(&self, lock: &VolumeLock<'_>) {
        let name = lock.name;
        if self.usage.lock().has_mounts(name) {
            return;
        }
        let released = self.has_container(name).and_then(|is_used| if is_used { Ok(()) } else { self.release(lock) });
        if let Err(error) = released {
            remark!("cannot release the volume {name} yet: {}", describe_error(&error));
        }
    }

    /// Unmounts a volume, and ends this node's attachment. It never affects that of another node.
    fn release(&self, lock: &VolumeLock<'_>) -> Result<(), ApiError> {
        self.unmount(lock.name)?;
        let cluster = self.daemon.cluster()?;
        for (name, volume) in attachments(&cluster).filter(|(name, _)| name == lock.name) {
            let detach = build!(DetachVolume {
                volume: volume.into(),
                node: Some(cluster.node.clone()),
                owner: Some(name.owner())
            });
            self.daemon.change(Action::DetachVolume(detach), build!(ChangeOptions { if_exists: true }))?;
        }
        Ok(())
    }

    fn unmount(&self, name: &Name) -> Result<(), ApiError> {
        let directory = self.mount_point(name);
        if self.mounts()?.contains_key(name) {
            unmount(&directory).map_err(|error| {
                let message = format!("cannot unmount {}: {error}; end the programs that use it", directory.display());
                ApiError::new(ErrorKind::Failed, message)
            })?;
        }
        // This also removes the copies of the mount in other namespaces, which would keep the device open.
        let _ = fs::remove_dir(&directory);
        Ok(())
    }

    fn has_container(&self, name: &Name) -> Result<bool, ApiError> {
        let Some(device) = self.mounts()?.remove(name) else { return Ok(false) };
        Ok(devices_of_containers()?.contains(&device))
    }

    /// The device of each mounted volume.
    fn mounts(&self) -> Result<BTreeMap<Name, DeviceNumber>, ApiError> {
        let table = mount_table::read().map_err(read_error)?;
        let own = table.iter().filter(|it| it.directory.parent() == Some(self.directory.as_path()));
        Ok(own.filter_map(|it| Some((Name::parse(it.directory.file_name()?.to_str()?).ok()?, it.device))).collect())
    }

    fn mount_point(&self, name: &Name) -> PathBuf {
        self.directory.join(name.as_str())
    }

    fn data_path(&self, name: &Name) -> PathBuf {
        self.mount_point(name).join(DATA_DIRECTORY)
    }

    fn data_path_if_mounted(&self, name: &Name, mounts: &BTreeMap<Name, DeviceNumber>) -> PathBuf {
        if mounts.contains_key(name) { self.data_path(name) } else { PathBuf::new() }
    }

    fn lock<'a>(&'a self, name: &'a Name) -> VolumeLock<'a> {
        let mut locked = self.locked.lock();
        self.unlocked.wait_while(&mut locked, |locked| locked.contains(name));
        locked.insert(name.clone());
        VolumeLock { driver: self, name }
    }

    fn locked(&self) -> MutexGuard<'_, BTreeSet<Name>> {
        self.locked.lock()
    }
}

/// The plugin's current and lost attachments on this node, each with the volume's name in the catalog.
fn attachments(cluster: &ClusterView) -> impl Iterator<Item = (Name, &str)> {
    let lost = cluster.lost_attachments.iter().map(|it| (&it.volume, &it.attachment));
    let own = cluster.attachments.iter().chain(lost).filter(|(_, it)| it.node == cluster.node);
    own.filter_map(|(volume, it)| Some((Name::of_owner(it.owner.as_deref()?)?, volume.as_str())))
}

fn no_volume(name: &Name) -> ApiError {
    ApiError::new(ErrorKind::NotFound, format!("the cluster has no volume {name} for containers")).next("volume list")
}

/// Refuses the deletion of a volume that has a use which the engine on `node` cannot know. `prune` and `down -v` delete
/// every volume without a container on their own node.
fn check_engine_may_delete(name: &Name, volume: &VolumeView, node: &str) -> Result<(), ApiError> {
    let message = if volume.labels.get(ONLY_NODE_LABEL).is_none_or(|only| only != node) {
        format!(
            "the volume {name} is kept, because containers on other nodes may need it; to use it in a Compose file, declare it as external; to lose its data on all nodes, delete it with shimai"
        )
    } else if !volume.snapshots.is_empty() || !volume.schedules.is_empty() {
        format!(
            "the volume {name} is kept, because it has snapshots or schedules; to lose them and its data, delete it with shimai"
        )
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorKind::Refused, message).next(format!("volume delete {}", volume.name)))
}

#[cfg(test)]
mod tests {
    use shimai_api::view::{ScheduleView, SnapshotView};

    use super::*;

    #[test]
    fn engine_deletes_only_its_own_volume_without_snapshots_or_schedules() {
        let name = Name::parse("db").unwrap();
        let may_delete = |volume: &VolumeView, node| check_engine_may_delete(&name, volume, node).is_ok();
        let own = build!(VolumeView { labels: [(ONLY_NODE_LABEL.into(), "alpha".into())].into() });
        assert!(may_delete(&own, "alpha"));
        assert!(!may_delete(&own, "bravo"));
        assert!(!may_delete(&VolumeView::default(), "alpha"));

        let mut with_snapshot = own.clone();
        with_snapshot.snapshots.push(SnapshotView::default());
        assert!(!may_delete(&with_snapshot, "alpha"));
        let mut with_schedule = own;
        with_schedule.schedules.push(ScheduleView::default());
        assert!(!may_delete(&with_schedule, "alpha"));
    }
}
