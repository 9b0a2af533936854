//! Heals damaged blocks of this node's part of a snapshot from the other parts, or from the volume itself.
//!
//! Invariant: only a disk of a pool is written, and only with data that matches the block's checksum. That comes from
//! another part only if the disk's own table has none.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Once};

use shimai_cluster::catalog::Disk;
use shimai_cluster::state::timeline::EventKind;
use shimai_engine::SnapshotHealer;
use shimai_model::units::BLOCK_BYTES;

use super::part_reader::PartReader;
use super::transfer::{TransferError, ready_part};
use super::{part_table, scrub_records};
use crate::storage::node::Node;

/// Returns the functions with which the export of a part of `size` bytes reaches the other parts.
pub(super) fn healer(node: &Arc<Node>, disk: &Disk, size: u64) -> SnapshotHealer {
    let captured = (Arc::downgrade(node), disk.clone(), tokio::runtime::Handle::current());
    let (node, disk, runtime) = captured.clone();
    let open = Arc::new(move || {
        let _context = runtime.enter();
        part_table::open(&node.upgrade().ok_or(io::ErrorKind::Interrupted)?, &disk, size)
    });
    let (node, disk, runtime) = captured.clone();
    let warning = Once::new();
    let read_remote = Arc::new(move |range: Range<u64>| {
        let _context = runtime.enter();
        let data = PartReader::new(&node.upgrade()?, &disk).ok()?.read_without(disk.id, range)?;
        let path = &disk.path;
        warning.call_once(|| {
            tracing::warn!(resource = disk.volume, "cannot read the snapshot in {path}; reading it from other nodes");
        });
        Some(data)
    });
    let (node, disk, runtime) = captured;
    let heal = Arc::new(move |blocks: &[u64]| {
        let _context = runtime.enter();
        node.upgrade().iter().for_each(|node| heal(node, &disk, blocks));
    });
    SnapshotHealer { open, heal, read_remote }
}

/// Tries again to recover the lost checksums and to heal the bad blocks of a part that is marked busy. It blocks.
pub(super) fn heal_known_damage(node: &Arc<Node>, disk: &Disk) {
    log_failure(disk, part_table::recover(node, disk));
    let bad = Vec::from_iter(scrub_records::of(node, disk.id).bad);
    if !bad.is_empty() {
        heal(node, disk, &bad);
    }
}

/// Checks these blocks again, heals what it can, and records the result. It blocks.
///
/// It does nothing unless `disk` is a ready part on this node.
pub(super) fn heal(node: &Arc<Node>, disk: &Disk, blocks: &[u64]) {
    log_failure(disk, try_heal(node, disk, blocks));
}

/// Heals a block in each of this node's parts of a volume. It blocks.
pub(crate) fn heal_all_parts(node: &Arc<Node>, volume: &str, block: u64) {
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return };
    let parts = super::exports::ready_parts(&state, volume, node.name());
    parts
        .filter(|(_, snapshot, _)| block * BLOCK_BYTES < snapshot.size)
        .for_each(|(.., disk)| heal(node, disk, &[block]));
}

fn log_failure(disk: &Disk, result: Result<(), TransferError>) {
    match result {
        Ok(()) | Err(TransferError::NoPart | TransferError::Cancelled) => {}
        Err(error) => tracing::warn!(resource = disk.volume, "cannot heal a snapshot: {error}"),
    }
}

fn try_heal(node: &Arc<Node>, disk: &Disk, blocks: &[u64]) -> Result<(), TransferError> {
    let (disk, size) = ready_part(node, &disk.volume, disk.id)?;
    let failed = |source| TransferError::Read { path: disk.path.clone(), source };
    let mut image = part_table::open(node, &disk, size).map_err(failed)?;
    let mut damaged = Vec::new();
    for run in blocks.chunk_by(|one, next| one + 1 == *next) {
        damaged.extend(image.check(run[0]..run[0] + run.len() as u64).map_err(failed)?);
    }
    let mut left = damaged.clone();
    // The operator may have reused an adopted disk that a rollback has left behind.
    if disk.pool.is_some() && !damaged.is_empty() {
        let mut parts = PartReader::new(node, &disk)?;
        let mut find = |range: Range<u64>, expected| {
            parts.find_block(range.clone(), expected).or_else(|| read_own_copy(node, &disk.volume, range))
        };
        match image.repair(&damaged, &mut find) {
            Ok(rest) => left = rest,
            Err(error) => tracing::warn!(resource = disk.volume, "cannot heal a snapshot: {error}"),
        }
    }
    let bad = Vec::from_iter(left.iter().map(|it| it.block));
    let healed = damaged.len() - left.len();
    let news = scrub_records::change(node, disk.id, |record| record.on_checked(blocks, &bad, healed as u64));
    scrub_records::save(node);
    let Some(snapshot) = snapshot_name(node, &disk) else { return Ok(()) };
    let report = |kind, count: usize, block: u64| {
        let offset = block * BLOCK_BYTES;
        let detail = format!("{count} in the snapshot {snapshot}, from byte {offset} on");
        node.storage_reports.add(kind, &disk.volume, node.name(), &detail);
    };
    if news.has_first_healed {
        report(EventKind::BlocksHealed, healed, damaged[0].block);
    }
    if news.has_first_bad {
        report(EventKind::BlocksBad, bad.len(), bad[0]);
    }
    Ok(())
}

/// Reads this node's copy of the volume, which has a block of a snapshot until that is overwritten.
pub(super) fn read_own_copy(node: &Node, volume: &str, range: Range<u64>) -> Option<Vec<u8>> {
    let state = node.try_manager()?.consensus().latest();
    let path = &state.catalog.volumes.get(volume)?.copies.get(node.name())?.disk.path;
    let mut data = vec![0; (range.end - range.start) as usize];
    File::open(path).and_then(|file| file.read_exact_at(&mut data, range.start)).ok()?;
    Some(data)
}

pub(super) fn snapshot_name(node: &Node, disk: &Disk) -> Option<String> {
    let state = node.try_manager()?.consensus().latest();
    let mut parts = super::exports::ready_parts(&state, &disk.volume, node.name());
    parts.find(|(.., it)| it.id == disk.id).map(|(name, ..)| name.clone())
}
