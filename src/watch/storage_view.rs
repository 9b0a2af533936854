//! The pools and volumes of the cluster as operators see them. The JSON form is the output of `--json`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::catalog::{
    self, JobKind, MountState, OperationKind, PoolKind, PoolUsage, Schedule, Snapshot, SnapshotState, Volume,
    VolumeCopy,
};
use crate::cluster::report::health::{self, HealthWarning};
use crate::cluster::state::ClusterState;
use crate::control::copies::CopyStatus;

/// The catalog, with the status of each volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct StorageView {
    pub(crate) pools: Vec<PoolView>,
    pub(crate) volumes: Vec<VolumeView>,
    /// The number of disks that their nodes have yet to delete.
    pub(crate) pending_removals: usize,
    /// Whether the node has no quorum, so that the view may be out of date.
    pub(crate) is_stale: bool,
}

/// One pool on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct PoolView {
    pub(crate) name: String,
    pub(crate) kind: PoolKind,
    pub(crate) node: String,
    /// The number of copies and snapshots that the node has in the pool.
    pub(crate) disks: usize,
    pub(crate) usage: Option<PoolUsage>,
    /// Why the usage is unknown.
    pub(crate) error: Option<String>,
}

/// The status of one volume in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct VolumeView {
    pub(crate) name: String,
    /// The size in bytes.
    pub(crate) size: u64,
    pub(crate) pool: String,
    /// `creating`, `growing`, `rolling-back`, `replacing`, `adding-copy`, `removing-copy`, `converting`, `deleting`,
    /// `changing-site`, `stopped`, `formatting`, `degraded` or `ready`. It is `unknown` on a node without quorum.
    pub(crate) state: String,
    pub(crate) primary: Option<String>,
    /// The NBD URI on the Primary.
    pub(crate) uri: Option<String>,
    /// The export name that is valid only until the contents are replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) export: Option<String>,
    /// What uses the volume. Only `volume show` asks for that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) users: Option<Vec<UserView>>,
    pub(crate) copies: Vec<CopyView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) diskless_hosts: Vec<CopyView>,
    /// How many copies of the serving site must have a write. `None` for a two-copy volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) minimum: Option<usize>,
    /// A copy of the site that the volume is moving to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moving_to: Option<String>,
    /// The mount point.
    pub(crate) mount: Option<String>,
    pub(crate) vip: Option<String>,
    /// The options that differ from the defaults. A secret is masked.
    pub(crate) options: BTreeMap<String, String>,
    /// The snapshots, oldest first.
    pub(crate) snapshots: Vec<SnapshotView>,
    pub(crate) schedules: Vec<ScheduleView>,
    /// Why the last operation was undone, or why a step keeps failing.
    pub(crate) problem: Option<String>,
}

/// One user of a volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct UserView {
    pub(crate) kind: UserKind,
    /// `None` for a client that is not connected.
    pub(crate) node: Option<String>,
    pub(crate) description: String,
}

/// The kind of a [`UserView`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum UserKind {
    /// A cluster resource that needs the volume.
    Resource,
    /// A connected NBD client.
    Client,
    /// An NBD client that has lost its connection, and may reconnect.
    DisconnectedClient,
    /// A block device from `attach-device`.
    Device,
    /// A process, a mount, a swap area or another device on a block device of the volume.
    Local,
    /// The node could not be asked. The description has the reason.
    #[serde(other)]
    Unknown,
}

/// The copy of a volume on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct CopyView {
    pub(crate) node: String,
    pub(crate) path: String,
    /// Whether the disk is outside the pools.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_adopted: bool,
    pub(crate) is_online: bool,
    /// Whether the copy has every acknowledged write.
    pub(crate) is_in_sync: bool,
    /// The site of a host of a multi-copy volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) site: Option<u8>,
    /// Whether the host is outside the serving site.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_asynchronous: bool,
    /// Whether the copy has not finished its first resync.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_filling: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_leaving: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replaced_by: Option<String>,
    /// The age of the oldest write that an asynchronous copy lacks, if the Primary knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag_ms: Option<u64>,
}

/// One snapshot of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct SnapshotView {
    pub(crate) volume: String,
    pub(crate) name: String,
    /// When it was taken, in seconds since 1970.
    pub(crate) at: u64,
    pub(crate) size: u64,
    /// The nodes that have a complete copy of it.
    pub(crate) nodes: Vec<String>,
    pub(crate) is_ready: bool,
    /// The nodes that are getting it from another node.
    pub(crate) copying_to: Vec<String>,
    /// The nodes that had it, and no longer do.
    pub(crate) missing_on: Vec<String>,
    /// How long writes were paused.
    pub(crate) pause_micros: u64,
}

/// One schedule of a volume. Times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct ScheduleView {
    pub(crate) volume: String,
    pub(crate) job: JobKind,
    pub(crate) every_seconds: u64,
    pub(crate) keep: Option<u32>,
    pub(crate) directory: Option<String>,
    pub(crate) created: u64,
    pub(crate) running_on: Option<String>,
    pub(crate) last_success: Option<u64>,
    pub(crate) last_error: Option<String>,
}

impl StorageView {
    /// Builds the view from the log alone, so without the usage of pools and without URIs.
    pub(crate) fn of(state: &ClusterState) -> Self {
        let catalog = state.catalog();
        let default = catalog::Pool::default();
        let mut disks: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        for (node, disk) in catalog.disks() {
            *disks.entry((disk.pool.as_deref().unwrap_or_default(), node)).or_default() += 1;
        }
        let disks = &disks;
        let pools = catalog.pools.iter().map(|(name, pool)| (name.as_str(), pool));
        let pools = std::iter::once((catalog::DEFAULT_POOL, &default)).chain(pools).flat_map(|(name, pool)| {
            let on = move |node: String| PoolView {
                name: name.into(),
                kind: pool.kind.clone(),
                disks: disks.get(&(name, node.as_str())).copied().unwrap_or(0),
                node,
                ..PoolView::default()
            };
            catalog::pool_nodes(state, pool).into_iter().map(on)
        });
        Self {
            pools: pools.collect(),
            volumes: catalog.volumes.iter().map(|(name, volume)| VolumeView::of(state, name, volume)).collect(),
            pending_removals: catalog.tombstones.len(),
            is_stale: false,
        }
    }

    /// Removes what a node without quorum cannot know.
    pub(crate) fn mark_stale(&mut self) {
        self.is_stale = true;
        for volume in &mut self.volumes {
            (volume.state, volume.primary) = ("unknown".into(), None);
        }
    }

    /// The warnings about pools that are full or cannot be checked. Of the pools without disks, only thin ones warn.
    pub(crate) fn pool_warnings(&self) -> Vec<HealthWarning> {
        let warning = |pool: &PoolView| match &pool.usage {
            Some(usage) if usage.is_thin || pool.disks > 0 => health::of_pool(&pool.name, &pool.node, usage),
            None if pool.disks > 0 => {
                Some(super::storage_text::unusable_pool(pool)?.into_finding().on_node(&pool.node))
            }
            _ => None,
        };
        self.pools.iter().filter_map(warning).collect()
    }
}

impl PoolView {
    /// Stores the result of a measurement.
    pub(crate) fn set_usage(&mut self, usage: Result<PoolUsage, impl std::fmt::Display>) {
        (self.usage, self.error) = (usage.as_ref().ok().cloned(), usage.err().map(|error| error.to_string()));
    }
}

impl CopyView {
    fn of(state: &ClusterState, name: &str, node: &str, copy: &VolumeCopy) -> Self {
        let host = catalog::copy_set(state, name).and_then(|set| set.hosts.get(node));
        let is_in_sync = catalog::is_in_sync(state, name, node);
        Self {
            node: node.to_owned(),
            path: copy.disk.path.clone(),
            is_adopted: copy.disk.pool.is_none() && !copy.disk.path.is_empty(),
            is_online: catalog::is_online(state, node),
            is_in_sync,
            site: host.map(|host| host.site),
            is_asynchronous: host.is_some_and(|host| Some(host.site) != catalog::serving_site(state, name)),
            is_filling: host.is_some_and(|host| !host.is_diskless) && !catalog::is_filled(state, name, node),
            is_leaving: catalog::is_leaving(state, name, node),
            replaced_by: host.and_then(|host| host.replaced_by.clone()),
            lag_ms: None,
        }
    }

    /// Whether the copy is as current as its site can be, as far as the log shows.
    fn is_healthy(&self) -> bool {
        self.is_online && if self.is_asynchronous { !self.is_filling } else { self.is_in_sync }
    }
}

impl VolumeView {
    /// Adds what only the Primary knows about the asynchronous copies.
    pub(crate) fn add_status(&mut self, status: &CopyStatus) {
        for copy in self.copies.iter_mut().filter(|copy| copy.is_asynchronous) {
            let Some(detail) = status.copies.iter().find(|detail| detail.node == copy.node) else { continue };
            copy.lag_ms = detail.lag_ms;
            if detail.is_synchronized == Some(false) && self.state == "ready" {
                self.state = "degraded".into();
            }
        }
    }

    fn of(state: &ClusterState, name: &str, volume: &Volume) -> Self {
        let host = |(node, copy): (&String, &VolumeCopy)| CopyView::of(state, name, node, copy);
        let copies: Vec<CopyView> = volume.copies.iter().map(host).collect();
        let diskless_hosts: Vec<CopyView> = volume.diskless_hosts.iter().map(host).collect();
        let primary = catalog::holder(state, name).filter(|node| catalog::is_online(state, node));
        let rebuild_after =
            volume.rebuild_after_seconds.map(|seconds| ("rebuild-after".to_owned(), catalog::format_interval(seconds)));
        let network_writes =
            volume.allows_network_writes.then(|| ("allow-network-writes".to_owned(), "yes".to_owned()));
        let masked = |(key, value): (&String, &String)| {
            (key.clone(), if key.ends_with("secret") { "****".to_owned() } else { value.clone() })
        };
        let sites = catalog::copy_set(state, name).zip(catalog::serving_site(state, name));
        let moving_to = sites
            .filter(|(set, serving)| set.site != *serving)
            .and_then(|(set, _)| set.copies().find(|(_, host)| host.site == set.site).map(|(node, _)| node.to_owned()));
        let mut snapshots: Vec<_> = volume.snapshots.iter().collect();
        snapshots.sort_by_key(|(_, snapshot)| snapshot.at);
        Self {
            name: name.to_owned(),
            size: volume.size,
            pool: volume.pool.clone(),
            state: state_name(volume, (primary.is_some(), moving_to.is_some()), &copies, &diskless_hosts).to_owned(),
            primary: primary.map(str::to_owned),
            uri: None,
            export: catalog::contents_id(state, volume).map(|id| format!("{name}/id={id:016x}")),
            users: None,
            copies,
            diskless_hosts,
            minimum: sites.map(|(set, serving)| set.minimum(serving)),
            moving_to,
            mount: volume.mount.as_ref().map(|mount| mount.directory.clone()),
            vip: volume.vip.clone(),
            options: volume.options.iter().map(masked).chain(rebuild_after).chain(network_writes).collect(),
            snapshots: snapshots.into_iter().map(|(own, snapshot)| SnapshotView::of(name, own, snapshot)).collect(),
            schedules: volume.schedules.iter().map(|(job, schedule)| ScheduleView::of(name, *job, schedule)).collect(),
            problem: volume.failure.as_ref().map(|failure| failure.reason.clone()),
        }
    }
}

fn state_name(
    volume: &Volume,
    (has_primary, is_moving): (bool, bool),
    copies: &[CopyView],
    diskless_hosts: &[CopyView],
) -> &'static str {
    let mount = volume.mount.as_ref().map(|mount| mount.state);
    match volume.operation.as_ref().map(|operation| &operation.kind) {
        Some(OperationKind::Create) => "creating",
        Some(OperationKind::Grow) => "growing",
        Some(OperationKind::Rollback { .. }) => "rolling-back",
        Some(OperationKind::Delete { .. }) => "deleting",
        Some(OperationKind::AddCopy) => "adding-copy",
        Some(OperationKind::RemoveCopy) => "removing-copy",
        Some(OperationKind::Convert) => "converting",
        Some(_) => "replacing",
        None if !has_primary => "stopped",
        None if is_moving => "changing-site",
        None if mount == Some(MountState::Unformatted) => "formatting",
        None if volume.needs_resize || mount == Some(MountState::NeedsGrow) => "growing",
        None if !copies
            .iter()
            .all(|copy| copy.is_healthy() || copy.is_filling && copy.is_online || copy.is_leaving) =>
        {
            "degraded"
        }
        None if copies.iter().any(|copy| copy.replaced_by.is_some()) => "replacing",
        None if copies.iter().chain(diskless_hosts).any(|host| host.is_leaving) => "removing-copy",
        None if copies.iter().all(CopyView::is_healthy) => "ready",
        None if copies.iter().filter(|copy| copy.is_healthy()).count() >= 2 => "adding-copy",
        None => "degraded",
    }
}

impl SnapshotView {
    /// The word in the column `STATE`.
    pub(crate) fn state(&self) -> &'static str {
        match (self.is_ready, self.missing_on.is_empty()) {
            (true, true) => "ready",
            (true, false) => "degraded",
            (false, true) => "copying",
            (false, false) => "lost",
        }
    }

    fn of(volume: &str, name: &str, snapshot: &Snapshot) -> Self {
        let ready = snapshot.parts.iter().filter(|(_, part)| part.is_ready);
        let nodes: Vec<String> = ready.map(|(node, _)| node.clone()).collect();
        Self {
            volume: volume.to_owned(),
            name: name.to_owned(),
            at: snapshot.at.0,
            size: snapshot.size,
            is_ready: snapshot.state == SnapshotState::Taken
                && nodes.len() == snapshot.parts.len()
                && !snapshot.is_lost(),
            copying_to: snapshot.incoming.keys().cloned().collect(),
            missing_on: snapshot.missing.keys().cloned().collect(),
            nodes,
            pause_micros: snapshot.pause_micros,
        }
    }
}

impl ScheduleView {
    fn of(volume: &str, job: JobKind, schedule: &Schedule) -> Self {
        Self {
            volume: volume.to_owned(),
            job,
            every_seconds: schedule.every_seconds,
            keep: schedule.keep,
            directory: schedule.directory.clone(),
            created: schedule.created.0,
            running_on: schedule.running_on.as_ref().map(|(node, _)| node.clone()),
            last_success: schedule.last_success.map(|at| at.0),
            last_error: schedule.last_error.clone(),
        }
    }
}
