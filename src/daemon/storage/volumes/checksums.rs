//! Gives the disks of a volume their checksum tables: a new disk while it is built, and an existing one by making room.
//!
//! Turning checksums on is no operation of the catalog. The copies need not agree, so each node converts its own disk.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::{CHECKSUM_DISK_OPTION, Source};
use shimai_cluster::state::ClusterState;
use shimai_engine::offline::NewTable;
use shimai_model::state::DiskState;
use tokio::time::{sleep, timeout};

use super::VolumeError;
use super::reconciler::VolumeTask;
use super::steps::{self, Unfinished};
use crate::resources::running::RunningResource;
use crate::storage::node::Node;
use crate::storage::pools::{PoolError, PoolStorage};
use crate::storage::snapshots::{FilledDisk, SnapshotChecksums, TransferError, require_no_placeholders};

/// How long the other steps of a volume wait for its resource to reply.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A partial disk that has its data and its metadata.
pub(super) struct NewDisk<'a> {
    pub(super) pool: &'a PoolStorage,
    pub(super) path: &'a Path,
    pub(super) size: u64,
    /// As in [`FilledDisk`].
    pub(super) placeholders: &'a [u64],
    /// Where the checksum table ends, if the disk is to have one.
    pub(super) table_end: Option<u64>,
    /// Whether no other copy could heal it, so that it must be read even if it shares its blocks with a snapshot.
    pub(super) is_only_copy: bool,
    /// Whether the build fails for a damaged block that a part which does not reply may have intact.
    pub(super) is_unforced: bool,
    /// Receives the number of bytes written, and cancels the build by returning false.
    pub(super) progress: &'a dyn Fn(u64) -> bool,
}

impl NewDisk<'_> {
    /// Checks the data of a snapshot, and writes the table. Without known checksums, the first attach starts one. It blocks.
    pub(super) fn add_checksums(&self, node: &Arc<Node>, source: &Source) -> Result<(), VolumeError> {
        let Self { pool, path, size, placeholders, table_end, is_only_copy, is_unforced, progress } = *self;
        let failed = |error: io::Error| VolumeError::Write { path: path.to_owned(), error };
        let table = table_end.map(|end| NewTable::plan(path, size, Some(end))).transpose().map_err(failed)?;
        if let Source::Snapshot { disk: part, .. } | Source::RemoteSnapshot { disk: part, .. } = source {
            let found = SnapshotChecksums::of(node, part, !is_unforced).map_err(of_source)?;
            let Some(checksums) = found else {
                return Ok(require_no_placeholders(placeholders)?);
            };
            let must_read = is_only_copy || checksums.has_known_damage();
            let defers_check =
                !must_read && matches!(source, Source::Snapshot { .. }) && pool.shares_blocks_with(part)?;
            let is_wanted = &|| progress(size);
            let disk = FilledDisk {
                path,
                size,
                placeholders,
                defers_check,
                lists_damage: true,
                needs_every_part: is_unforced,
                is_wanted,
            };
            return checksums.apply(&disk, table).map_err(of_source);
        }
        let Some(table) = table else { return Ok(()) };
        // Where the pool does not zero new space, the build has zeroed only the data.
        let zeroed_bytes = if pool.usage()?.reads_zeroes { table.anchor().offset } else { size };
        table.write_blank(zeroed_bytes).map_err(failed)
    }
}

/// The error of a clone or a rollback, which unlike a transfer has `--force`.
fn of_source(error: TransferError) -> VolumeError {
    match error {
        TransferError::LostChecksums { snapshot } => VolumeError::SourceWithoutChecksums { snapshot },
        error => error.into(),
    }
}

/// Extends an attached disk that should have a table and has none. The replica starts it when it next gets its options.
pub(super) async fn make_room(task: &VolumeTask, state: &Arc<ClusterState>) -> Result<(), Unfinished> {
    let volume = state.catalog.volumes.get(&task.name).filter(|it| it.has_checksums() && it.operation.is_none());
    let copy = volume.and_then(|volume| volume.copies.get(task.node.name()));
    let (Some(volume), Some(copy), Some(running)) = (volume, copy, task.node.find(&task.name)) else { return Ok(()) };
    let reply = timeout(INSPECTION_TIMEOUT, running.detailed_status()).await.map_err(|_| Unfinished::Waiting)?;
    let Ok(status) = reply else { return Ok(()) };
    let is_attached = status.volumes.iter().any(|it| it.disk > DiskState::Failed);
    if !is_attached || status.has_checksums() || !volume.may_run_on(task.node.name()) {
        return Ok(());
    }
    if volume.has_automatic_checksum_disk() && copy.disk.pool.is_none() {
        return await_automatic_table(&running, task).await;
    }
    if let Some(path) = volume.options.get(CHECKSUM_DISK_OPTION).filter(|_| copy.disk.pool.is_none()) {
        let path = path.clone();
        let name = task.name.clone();
        let node = task.node.name().to_owned();
        return Err(VolumeError::ChecksumDiskUnused { path, name, node }.into());
    }
    steps::require_responsive_pool(&task.node, state, &copy.disk).await.map_err(PoolError::from)?;
    let extended = steps::extend(task, state, copy.disk.clone(), volume.size).await;
    extended.map_err(|error| VolumeError::NoRoomForChecksums { error: Box::new(error) })?;
    Err(Unfinished::Waiting)
}

/// Waits until the replica has started a table in the file that it allocates. It has just got its options, and so tries that again.
async fn await_automatic_table(running: &RunningResource, task: &VolumeTask) -> Result<(), Unfinished> {
    let started = async {
        while running.detailed_status().await.is_ok_and(|status| !status.has_checksums()) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let directory = task.node.state_dir().to_owned();
    timeout(INSPECTION_TIMEOUT, started).await.map_err(|_| VolumeError::NoChecksumFile { directory }.into())
}
