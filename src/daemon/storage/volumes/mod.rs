//! Makes this node's disks and running resources match the volumes in the cluster's catalog.
//!
//! ```text
//!   catalog ──► reconciler ──► steps ──► pools, file_system      the result goes back into the catalog
//!                   └──► definition ──► files ──► start          the cluster manager starts and stops the resource
//! ```
//!
//! Every step can be repeated, so the daemon can be killed anywhere. Not here: which step is due (`cluster::catalog`),
//! and the commands (`storage_commands`).

mod backlog;
mod checksums;
pub(crate) mod copy_reads;
pub(crate) mod definition;
mod descriptions;
mod error;
mod file_system;
mod files;
mod former_copies;
mod in_place;
mod left_disks;
mod new_peer;
mod reconciler;
mod removal;
mod returning_disks;
mod source_check;
mod start;
mod steps;
mod superblock;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use descriptions::Descriptions;
pub(crate) use file_system::format_for_import;
pub(crate) use files::mark_promoted_alone;
use parking_lot::Mutex;
pub(crate) use reconciler::VolumeTask;
use shimai_cluster::catalog::DiskId;
use shimai_control::Verb;
use shimai_io::task::spawn_blocking;
pub(crate) use start::{before_start, rebind_all};
pub(crate) use superblock::restored_type;

use self::error::VolumeError;
use super::node::Node;
use crate::host::reply_sink::ReplySink;
use crate::resources::resource_locks::{ResourceGuard, ResourceLocks};

/// What this node knows about its catalog volumes beyond the log.
#[derive(Debug, Default)]
pub(crate) struct LocalVolumes {
    problems: Mutex<BTreeMap<String, String>>,
    build_percents: Mutex<BTreeMap<String, u8>>,
    /// The disk with which each volume was last started. `None` if the catalog did not allow that start.
    last_starts: Mutex<BTreeMap<String, Option<DiskId>>>,
    /// The volumes that had an unprepared host when this node last looked.
    awaiting_hosts: Mutex<BTreeSet<String>>,
    /// Serializes the work on each disk. That work blocks, so it can outlive the manager that began it.
    disk_locks: ResourceLocks,
    /// The removals that have begun, and whose result has not been collected.
    removals: Mutex<BTreeMap<DiskId, removal::Removal>>,
    /// For each discarded disk that a damaged snapshot needs, the id of that snapshot and the time of its check.
    needed_spares: Mutex<BTreeMap<DiskId, (u64, tokio::time::Instant)>>,
    copy_reads: Mutex<copy_reads::CopyReads>,
    pub(crate) pool_calls: super::pools::PoolCalls,
}

/// Returns the last error of a step that this node is retrying.
pub(crate) fn problem(node: &Node, name: &str) -> Option<String> {
    let problem = node.volumes.problems.lock().get(name).cloned();
    problem
        .or_else(|| super::snapshots::resync_problem(node, name))
        .or_else(|| super::pools::resync_problem(node, name))
}

/// Returns the progress of the disk that this node is copying for a volume.
pub(crate) fn percent(node: &Node, name: &str) -> Option<u8> {
    node.volumes.build_percents.lock().get(name).copied()
}

/// Waits for the work on a disk, and excludes any other, including its removal.
pub(crate) async fn lock_disk(node: &Node, disk: DiskId) -> ResourceGuard {
    node.volumes.disk_locks.acquire(&disk.to_string(), Verb::Adjust, &ReplySink::discarding()).await
}

/// Runs work that blocks on a thread of its own.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, VolumeError> + Send + 'static,
) -> Result<T, VolumeError> {
    let result = spawn_blocking(work).await;
    result.unwrap_or_else(|_| Err(crate::host::error::RequestError::Interrupted.into()))
}
