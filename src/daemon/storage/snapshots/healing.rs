//! Heals damaged blocks of this node's part of a snapshot from the other parts.
//!
//! Invariant: only a disk of a pool is written, and only with data that matches the checksum in its own table.

use std::path::Path;
use std::sync::Arc;

use shimai_cluster::catalog::Disk;
use shimai_cluster::report::timeline::StorageKind;
use shimai_engine::SnapshotHealer;
use shimai_engine::offline::DiskImage;
use shimai_model::units::BLOCK_BYTES;

use super::part_reader::PartReader;
use super::scrub_records;
use super::transfer::{TransferError, ready_part};
use crate::storage::node::Node;

/// Returns the function that the export of a part calls for damaged blocks.
pub(super) fn healer(node: &Arc<Node>, disk: &Disk) -> SnapshotHealer {
    let (node, disk, runtime) = (Arc::downgrade(node), disk.clone(), tokio::runtime::Handle::current());
    SnapshotHealer(Arc::new(move |blocks: &[u64]| {
        let _context = runtime.enter();
        node.upgrade().iter().for_each(|node| heal(node, &disk, blocks));
    }))
}

/// Checks these blocks again, heals what it can, and records the result. It blocks.
///
/// It does nothing unless `disk` is a ready part on this node.
pub(super) fn heal(node: &Arc<Node>, disk: &Disk, blocks: &[u64]) {
    match try_heal(node, disk, blocks) {
        Ok(()) | Err(TransferError::NoPart | TransferError::Cancelled) => {}
        Err(error) => tracing::warn!(resource = disk.volume, "cannot heal a snapshot: {error}"),
    }
}

fn try_heal(node: &Arc<Node>, disk: &Disk, blocks: &[u64]) -> Result<(), TransferError> {
    let (disk, size) = ready_part(node, &disk.volume, disk.id)?;
    let failed = |source| TransferError::Read { path: disk.path.clone(), source };
    let (mut image, mut damaged) = (DiskImage::open(Path::new(&disk.path), size).map_err(failed)?, Vec::new());
    for run in blocks.chunk_by(|one, next| one + 1 == *next) {
        damaged.extend(image.check(run[0]..run[0] + run.len() as u64).map_err(failed)?);
    }
    let mut left = damaged.clone();
    // The operator may have reused an adopted disk that a rollback has left behind.
    if disk.pool.is_some() && !damaged.is_empty() {
        let mut parts = PartReader::new(node, &disk)?;
        match image.repair(&damaged, &mut |range, expected| parts.find_block(range, expected)) {
            Ok(rest) => left = rest,
            Err(error) => tracing::warn!(resource = disk.volume, "cannot heal a snapshot: {error}"),
        }
    }
    let (bad, healed) = (Vec::from_iter(left.iter().map(|it| it.block)), damaged.len() - left.len());
    let news = scrub_records::change(node, disk.id, |record| record.on_checked(blocks, &bad, healed as u64));
    scrub_records::save(node);
    let Some(snapshot) = snapshot_name(node, &disk) else { return Ok(()) };
    let report = |kind, count: usize, block: u64| {
        let offset = block * BLOCK_BYTES;
        let detail = format!("{count} in the snapshot {snapshot}, from byte {offset} on");
        node.storage_reports.add(kind, &disk.volume, node.name(), &detail);
    };
    if news.has_first_healed {
        report(StorageKind::BlocksHealed, healed, damaged[0].block);
    }
    if news.has_first_bad {
        report(StorageKind::BlocksBad, bad.len(), bad[0]);
    }
    Ok(())
}

fn snapshot_name(node: &Node, disk: &Disk) -> Option<String> {
    let state = node.try_manager()?.consensus().latest();
    let mut parts = super::exports::ready_parts(&state, &disk.volume, node.name());
    parts.find(|(.., it)| it.id == disk.id).map(|(name, ..)| name.clone())
}
