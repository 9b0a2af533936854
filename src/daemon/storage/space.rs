//! Measures the space of this node's disks, and of the file systems on its volumes' block devices.
//!
//! A pool or a mount that hangs delays a reply once, by [`TIMEOUT`]. Its last result is used meanwhile.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use serde::{Deserialize, Serialize};
use shimai_api::build;
use shimai_api::view::{FileSystemView, PoolSpace};
use shimai_cluster::catalog::{Catalog, DiskId, Volume};
use shimai_io::file_system::cached_status;
use shimai_io::files::ReadError;
use shimai_io::mount_table::{self, MountEntry};
use shimai_io::task::spawn_blocking;
use shimai_manager::agents::{ForwardedName, local_devices};
use shimai_model::finding::Finding;
use shimai_watch::space::{VolumeSpace, file_system_warning};

use super::measurements::Measurements;
use super::node::Node;
use super::pools::{self, DiskSpace, PoolStorage};
use crate::host::member_calls;

/// How long a reply waits for a new measurement. LVM needs most of that.
const TIMEOUT: Duration = Duration::from_millis(1000);

/// The same for a file system, which answers from memory.
const FILE_SYSTEM_TIMEOUT: Duration = Duration::from_millis(250);

/// How long the result for a file system is reused. Each report of the health asks for all of them.
const FILE_SYSTEM_AGE: Duration = Duration::from_secs(1);

/// Asks a node for the space of each of its pools.
#[derive(Serialize, Deserialize)]
pub(crate) struct SpaceCall;

impl member_calls::Call for SpaceCall {
    const TOPIC: &'static str = "pool-space";
    type Reply = BTreeMap<String, PoolSpace>;
}

/// The latest measurements. `None` is one that has failed.
#[derive(Debug)]
pub(crate) struct SpaceCache {
    pools: Measurements<Option<Arc<DiskSpace>>>,
    file_systems: Measurements<Option<FileSystemView>>,
}

impl Default for SpaceCache {
    fn default() -> Self {
        Self {
            pools: Measurements::new(Duration::ZERO, TIMEOUT),
            file_systems: Measurements::new(FILE_SYSTEM_AGE, FILE_SYSTEM_TIMEOUT),
        }
    }
}

/// The results for this node.
#[derive(Default)]
pub(crate) struct LocalSpace {
    pools: BTreeMap<String, Arc<DiskSpace>>,
    file_systems: BTreeMap<String, FileSystemView>,
}

impl LocalSpace {
    /// Leaves out what cannot be measured. The usage of a pool has the error.
    pub(crate) async fn measure(node: &Node, catalog: &Catalog) -> Self {
        let (pools, file_systems) = tokio::join!(measure_pools(node, catalog), measure_file_systems(node, catalog));
        Self { pools, file_systems }
    }

    pub(crate) fn of_pool(&self, name: &str) -> Option<PoolSpace> {
        self.pools.get(name).map(|space| space.pool)
    }

    /// What the volume `name` takes on `node`, which is this one.
    pub(crate) fn of_volume(&self, node: &str, name: &str, volume: &Volume) -> VolumeSpace {
        let bytes = |id: DiskId| self.pools.values().find_map(|space| space.by_disk.get(&id)).copied();
        let snapshots = volume.snapshots.iter();
        VolumeSpace {
            copy: volume.copies.get(node).and_then(|copy| bytes(copy.disk.id)),
            snapshots: snapshots
                .filter_map(|(name, it)| Some((name.clone(), bytes(it.parts.get(node)?.disk.id)?)))
                .collect(),
            file_system: self.file_systems.get(name).cloned(),
        }
    }
}

/// This node's reply to [`SpaceCall`].
pub(crate) async fn local_reply(node: &Node) -> BTreeMap<String, PoolSpace> {
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return BTreeMap::new() };
    measure_pools(node, &state.catalog).await.into_iter().map(|(name, space)| (name, space.pool)).collect()
}

/// The warnings about the nearly full file systems that this node has mounted.
pub(crate) async fn warnings(node: &Node, catalog: &Catalog) -> Vec<Finding> {
    let found = measure_file_systems(node, catalog).await;
    found.iter().filter_map(|(name, it)| file_system_warning(name, catalog.volumes.get(name)?.size, it)).collect()
}

async fn measure_pools(node: &Node, catalog: &Catalog) -> BTreeMap<String, Arc<DiskSpace>> {
    let prepare = |pool: &str| {
        let storage = PoolStorage::open(node.state_dir(), catalog, pool);
        let disks = disks_in(catalog, pool, node.name());
        move || storage.and_then(|storage| storage.space(&disks)).ok().map(Arc::new)
    };
    let measured = node.space.pools.get(&pools::local_pools(node, catalog), prepare).await;
    measured.into_iter().filter_map(|(name, space)| Some((name, space.latest()??))).collect()
}

/// The disks of a node in a pool: the copies, the snapshots from the newest to the oldest, and then all others.
///
/// So a snapshot counts for the blocks that neither a volume nor a later snapshot has.
fn disks_in(catalog: &Catalog, pool: &str, node: &str) -> Vec<DiskId> {
    let copies = catalog.volumes.values().filter_map(|volume| Some(&volume.copies.get(node)?.disk));
    let mut snapshots = Vec::from_iter(catalog.volumes.values().flat_map(|volume| volume.snapshots.values()));
    snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.order()));
    let parts = snapshots.into_iter().filter_map(|snapshot| Some(&snapshot.parts.get(node)?.disk));
    let all = catalog.disks().filter(|(holder, _)| *holder == node).map(|(_, disk)| disk);
    let mut seen = std::collections::BTreeSet::new();
    let in_pool = copies.chain(parts).chain(all).filter(|disk| disk.pool.as_deref() == Some(pool));
    in_pool.map(|disk| disk.id).filter(|id| seen.insert(*id)).collect()
}

async fn measure_file_systems(node: &Node, catalog: &Catalog) -> BTreeMap<String, FileSystemView> {
    if !catalog.volumes.values().any(|volume| volume.host(node.name()).is_some()) {
        return BTreeMap::new();
    }
    let run_dir = node.run_dir().to_owned();
    let mounted = spawn_blocking(move || mounted_devices(&run_dir)).await.ok().and_then(Result::ok);
    let of_volume = |(resource, mount): (String, MountEntry)| {
        let name = match ForwardedName::parse(&resource) {
            // The others are attachments of snapshots.
            Some(it) if catalog.volumes.get(&it.volume)?.attachment.as_ref()?.id == it.id => it.volume,
            _ => resource,
        };
        catalog.volumes.contains_key(&name).then_some((name, mount))
    };
    let mounts: BTreeMap<String, MountEntry> = mounted.into_iter().flatten().filter_map(of_volume).collect();
    let prepare = |name: &str| {
        let mount = mounts[name].clone();
        let own = node.name().to_owned();
        move || measure_mount(own, &mount)
    };
    let measured = node.space.file_systems.get(&Vec::from_iter(mounts.keys().map(String::as_str)), prepare).await;
    measured.into_iter().filter_map(|(name, found)| Some((name, found.latest()??))).collect()
}

/// The first mount of each local block device, with the device's resource. It reads only the kernel's tables.
fn mounted_devices(run_dir: &Path) -> Result<Vec<(String, MountEntry)>, ReadError> {
    let devices = local_devices(run_dir)?;
    let mounts = mount_table::read()?;
    let mount_of = |device: &Path| {
        let number = cached_status(device).ok()?.block_device;
        mounts.iter().find(|mount| Some(mount.device) == number || Path::new(&mount.source) == device).cloned()
    };
    Ok(devices.into_iter().filter_map(|device| Some((device.resource, mount_of(&device.path)?))).collect())
}

/// Returns `None` if the directory is no longer on the mount's device.
fn measure_mount(node: String, mount: &MountEntry) -> Option<FileSystemView> {
    let found = statvfs(&mount.directory).ok()?;
    let is_mounted = cached_status(&mount.directory).is_ok_and(|status| status.device == mount.device);
    is_mounted.then(|| {
        build!(FileSystemView {
            node,
            directory: mount.directory.display().to_string(),
            is_read_only: mount.is_read_only,
            used: found.blocks().saturating_sub(found.blocks_free()).saturating_mul(found.fragment_size()),
            available: found.blocks_available().saturating_mul(found.fragment_size()),
            used_inodes: found.files().saturating_sub(found.files_free()),
            available_inodes: found.files_free(),
        })
    })
}
