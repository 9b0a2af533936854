//! Finds the properties of a usable pool that endanger its data, and words the warnings about them.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_api::Warning;
use shimai_cluster::catalog::{self, Catalog, DEFAULT_POOL, Disk, PoolKind};
use shimai_cluster::commands::Hazard;
use shimai_cluster::state::MemberKind;
use shimai_io::file_system_kind;
use shimai_io::task::boxed;
use shimai_manager::Manager;
use shimai_model::finding::{Code, Finding};
use tokio::task::JoinSet;

use super::{Backend, PoolLimits, PoolStorage, lvm, setup};
use crate::storage::measurements::Measurements;
use crate::storage::node::Node;

/// How long the health reuses an inspection of a pool, and how long it waits for one.
const CACHE_AGE_MAX: Duration = Duration::from_secs(30);
const INSPECT_TIMEOUT: Duration = Duration::from_millis(500);

/// A property of a pool on one node that the operator should change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Risk {
    InMemory,
    /// Another node uses the same directory or volume group.
    SharedWith {
        other: String,
    },
    /// The volume's disk is a Btrfs file without the attribute `C`, as release 0.2.0 made them.
    CopyOnWrite {
        volume: String,
    },
    /// The thin pool does not zero a chunk before its first use.
    SkipsZeroing {
        thin_pool: String,
    },
    /// A thin directory can fill the file system of the cluster log.
    ThinBesideLog,
}

impl Risk {
    /// Whether the pool can lose all copies of a volume at once. The other risks fail writes.
    const fn is_unsafe(&self) -> bool {
        match self {
            Self::InMemory | Self::SharedWith { .. } => true,
            Self::CopyOnWrite { .. } | Self::SkipsZeroing { .. } | Self::ThinBesideLog => false,
        }
    }

    fn warning(&self, pool: &str, node: &str) -> Warning {
        let Hazard { id, sentence: description, .. } = self.hazard(pool, node);
        match self.is_unsafe() {
            true => Warning::PoolUnsafe { hazard: id.into(), description },
            false => Warning::PoolHazard { hazard: id.into(), description },
        }
    }

    fn hazard(&self, pool: &str, node: &str) -> Hazard {
        let (id, sentence) = match self {
            Self::InMemory => (
                "POOL-IN-MEMORY",
                format!(
                    "pool {pool} on {node} is on tmpfs or ramfs, so a reboot erases its disks; use a pool on a disk"
                ),
            ),
            Self::SharedWith { other } => {
                let first = node.min(other.as_str());
                let second = node.max(other.as_str());
                (
                    "POOL-SHARED",
                    format!(
                        "{first} and {second} share the storage of pool {pool}, so one failure can destroy both copies; \
                         give each node its own disk"
                    ),
                )
            }
            Self::CopyOnWrite { volume } => (
                "DISK-COPY-ON-WRITE",
                format!(
                    "the disk of {volume} on {node} is a copy-on-write file on Btrfs, so overwriting it can fill pool \
                     {pool}; replace that disk"
                ),
            ),
            Self::ThinBesideLog => (
                "POOL-BESIDE-LOG",
                format!(
                    "the thin pool {pool} on {node} can fill the file system of the cluster log, which stops that node; \
                     give the pool a file system of its own"
                ),
            ),
            Self::SkipsZeroing { thin_pool } => (
                "POOL-NOT-ZEROED",
                format!(
                    "pool {pool} on {node} does not zero new chunks, so shimai writes each disk in full, and its volumes \
                     do not stay thin; run `lvchange --zero y {thin_pool}` there"
                ),
            ),
        };
        let cure = match self {
            Self::CopyOnWrite { volume } => format!("volume replace-disk {volume} {node}"),
            _ => "pool list".to_owned(),
        };
        Hazard { id, sentence, cure, property: None }
    }
}

impl PoolStorage {
    /// Inspects the pool on this node, which is called `own`. A pool that cannot be read has no known risks.
    pub(super) fn risks(&self, catalog: &Catalog, own: &str) -> Vec<Risk> {
        let copies = catalog.volumes.values().flat_map(|volume| &volume.copies).map(|(node, copy)| (node, &copy.disk));
        let (local, remote): (Vec<_>, Vec<_>) =
            copies.filter(|(_, disk)| disk.pool.as_ref() == Some(&self.name)).partition(|(node, _)| *node == own);
        // Ids are random, so another node's disk is visible here only if the storage is shared.
        let shared = |is_visible: &dyn Fn(&Disk) -> bool| -> Vec<Risk> {
            let others: BTreeSet<&String> = remote.iter().filter(|(_, disk)| is_visible(disk)).map(|it| it.0).collect();
            others.into_iter().map(|other| Risk::SharedWith { other: other.clone() }).collect()
        };
        let mut risks = Vec::new();
        match self.backend() {
            Ok(Backend::Directory(pool)) => {
                // The directory of a new pool does not exist yet.
                let nearest = shimai_io::files::nearest_existing(&pool.path).ok().flatten();
                let is_in_memory = nearest.is_some_and(|it| File::open(it).is_ok_and(file_system_kind::is_in_memory));
                risks.extend(is_in_memory.then_some(Risk::InMemory));
                risks.extend((pool.is_thin && pool.is_beside_log(&pool.path)).then_some(Risk::ThinBesideLog));
                risks.extend(shared(&|disk| matches!(shimai_io::files::exists(&pool.file(disk)), Ok(true))));
                for (_, disk) in local {
                    if File::open(pool.file(disk)).is_ok_and(file_system_kind::is_copy_on_write) {
                        risks.push(Risk::CopyOnWrite { volume: disk.volume.clone() });
                    }
                }
            }
            Ok(Backend::Lvm(pool)) => {
                let volumes = pool.all_volumes().unwrap_or_default();
                let thin_pool = volumes.iter().find(|it| Some(it.name.as_str()) == pool.thin_pool);
                let unzeroed = thin_pool.filter(|it| !it.zeroes_new_chunks);
                risks.extend(unzeroed.map(|it| Risk::SkipsZeroing { thin_pool: pool.qualified(&it.name) }));
                let names: BTreeSet<&String> = volumes.iter().map(|it| &it.name).collect();
                risks.extend(shared(&|disk| names.contains(&lvm::volume_name(disk))));
            }
            Err(_) => {}
        }
        risks
    }
}

/// The hazards of the selected pools, for `config lint`.
pub(crate) async fn hazards(manager: &Arc<Manager>, is_selected: impl Fn(&str, &str) -> bool) -> Vec<Hazard> {
    inspect_all(manager, is_selected).await.iter().map(|(risk, pool, node)| risk.hazard(pool, node)).collect()
}

/// The same as the warnings of a command.
pub(crate) async fn warnings(manager: &Arc<Manager>, is_selected: impl Fn(&str, &str) -> bool) -> Vec<Warning> {
    inspect_all(manager, is_selected).await.iter().map(|(risk, pool, node)| risk.warning(pool, node)).collect()
}

/// Asks one node for the warnings that need consent before a pool is used there. The pool need not be in the catalog.
pub(crate) async fn harms(manager: &Manager, pool: &str, kind: PoolKind, node: &str) -> Vec<Warning> {
    let risks = setup::inspect(manager, pool, kind, node).await;
    risks.iter().filter(|risk| risk.is_unsafe()).map(|risk| risk.warning(pool, node)).collect()
}

/// Asks the online nodes about the pools for which `is_selected(pool, node)` holds. Returns each risk with its pool and its node.
/// A node that does not reply adds none.
async fn inspect_all(manager: &Arc<Manager>, is_selected: impl Fn(&str, &str) -> bool) -> Vec<(Risk, String, String)> {
    let state = manager.consensus().latest();
    let mut calls = JoinSet::new();
    for pool in state.catalog.pools.keys().map(String::as_str).chain([DEFAULT_POOL]) {
        let Some(kind) = state.catalog.pool_kind(pool) else { continue };
        for (node, _) in state.members.iter().filter(|(_, member)| member.kind == MemberKind::Node) {
            if catalog::is_online(&state, node) && state.catalog.has_pool_on(pool, node) && is_selected(pool, node) {
                let manager = Arc::clone(manager);
                let kind = kind.clone();
                let pool = pool.to_owned();
                let node = node.clone();
                calls.spawn(boxed(async move {
                    let risks = setup::inspect(&manager, &pool, kind, &node).await;
                    Vec::from_iter(risks.into_iter().map(|risk| (risk, pool.clone(), node.clone())))
                }));
            }
        }
    }
    let mut found = calls.join_all().await.concat();
    // Both nodes that share their storage report that.
    let sentence = |(risk, pool, node): &(Risk, String, String)| risk.hazard(pool, node).sentence;
    found.sort_by_cached_key(sentence);
    found.dedup_by_key(|it| sentence(it));
    found
}

/// The latest inspection of each local pool that has a copy.
#[derive(Debug)]
pub(crate) struct RiskCache(Measurements<Vec<Risk>>);

impl Default for RiskCache {
    fn default() -> Self {
        Self(Measurements::new(CACHE_AGE_MAX, INSPECT_TIMEOUT))
    }
}

/// The findings about the unsafe pools in which this node has copies.
pub(crate) async fn findings(node: &Node) -> Vec<Finding> {
    let Some(manager) = node.try_manager().filter(|_| !PoolLimits::allow_unsafe_pools()) else { return Vec::new() };
    let state = manager.consensus().latest();
    drop(manager);
    let copies = state.catalog.volumes.values().filter_map(|volume| volume.copies.get(node.name()));
    let used = BTreeSet::from_iter(copies.filter_map(|copy| copy.disk.pool.as_deref()));
    let prepare = |pool: &str| {
        let storage = PoolStorage::open(node.state_dir(), &state.catalog, pool);
        let state = Arc::clone(&state);
        let own = node.name().to_owned();
        move || storage.map(|it| it.risks(&state.catalog, &own)).unwrap_or_default()
    };
    let mut found = Vec::new();
    for (pool, risks) in node.pool_risks.0.get(&Vec::from_iter(used), prepare).await {
        found.extend(risks.latest().into_iter().flatten().filter(Risk::is_unsafe).map(|risk| {
            Code::PoolUnsafe.finding(
                &pool,
                risk.hazard(&pool, node.name()).sentence,
                "replication does not protect the volumes in this pool",
                "shimai pool list    (then move its volumes to another pool)",
            )
        }));
    }
    found
}
