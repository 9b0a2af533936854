//! The checksum table of this node's part of a snapshot: notices its loss, and replaces it from the other parts. All
//! functions block.
//!
//! A disk without an anchor looks like a snapshot that was taken without checksums. So the part's scrub record says
//! whether it has had a table.
//!
//! Invariant: a loss is in the scrub record, and so in the health, before a block that it affects is read.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};

use serde::{Deserialize, Serialize};
use shimai_checksums::Entry;
use shimai_cluster::catalog::{Disk, DiskId};
use shimai_cluster::state::timeline::EventKind;
use shimai_engine::offline::{DiskImage, OtherCopies, RegionRecovery};
use tokio::runtime::Handle;

use super::healing::snapshot_name;
use super::part_reader::PartReader;
use super::scrub_records;
use super::transfer::{TransferError, open_chain, ready_part};
use crate::storage::node::Node;

/// The other parts of the snapshot to which `disk` belongs.
struct OtherParts {
    node: Weak<Node>,
    disk: Disk,
    /// `None` if they must not be asked.
    runtime: Option<Handle>,
}

impl OtherCopies for OtherParts {
    fn complete(&self, blocks: Range<u64>, entries: &mut [Entry], are_lost: bool) {
        let Some(node) = self.node.upgrade() else { return };
        if are_lost {
            record_loss(&node, &self.disk);
        }
        if let Some(_context) = self.runtime.as_ref().map(Handle::enter)
            && let Ok(parts) = PartReader::of_other_nodes(&node, &self.disk)
        {
            parts.complete(0, &blocks, entries);
        }
    }

    fn has_had_table(&self) -> bool {
        self.node.upgrade().is_none_or(|node| scrub_records::of(&node, self.disk.id).has_had_table)
    }
}

/// What a part knows about the checksums of some blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum TableState {
    /// The part was stored without checksums.
    Absent,
    /// An entry that the table lacks has never existed.
    Intact,
    Lost,
}

/// The state of the checksums of `blocks` in a ready part on this node.
pub(super) fn state(
    node: &Arc<Node>,
    volume: &str,
    disk: DiskId,
    blocks: Range<u64>,
) -> Result<TableState, TransferError> {
    let (disk, size) = ready_part(node, volume, disk)?;
    let found = open_alone(node, &disk, size).and_then(|mut image| {
        let kept = if image.has_table() { TableState::Intact } else { TableState::Absent };
        Ok(if image.has_lost_entries(blocks)? { TableState::Lost } else { kept })
    });
    found.map_err(|source| TransferError::Read { path: disk.path, source })
}

/// Opens a part with `size` bytes of data for checked reads. The thread must have entered the runtime.
pub(super) fn open(node: &Arc<Node>, disk: &Disk, size: u64) -> io::Result<DiskImage> {
    let image = open_alone(node, disk, size)?;
    if !image.is_checked() && !has_other_table(node, disk) {
        return Ok(image);
    }
    let others = OtherParts { node: Arc::downgrade(node), disk: disk.clone(), runtime: Some(Handle::current()) };
    Ok(image.with_other_copies(Box::new(others)))
}

/// Like [`open`], with only the part's own entries.
pub(super) fn open_alone(node: &Arc<Node>, disk: &Disk, size: u64) -> io::Result<DiskImage> {
    let image = open_and_record(node, disk, size)?;
    if !scrub_records::of(node, disk.id).has_had_table {
        return Ok(image);
    }
    if !image.has_table() {
        record_loss(node, disk);
    }
    Ok(image.with_other_copies(Box::new(OtherParts { node: Arc::downgrade(node), disk: disk.clone(), runtime: None })))
}

/// Opens the disk of a part, and records it if it has a table.
pub(super) fn open_and_record(node: &Node, disk: &Disk, size: u64) -> io::Result<DiskImage> {
    let image = DiskImage::new(open_chain(node, disk, size)?);
    scrub_records::load(node)?;
    if image.has_table() && !scrub_records::change(node, disk.id, |it| std::mem::replace(&mut it.has_had_table, true)) {
        scrub_records::save(node);
    }
    Ok(image)
}

/// Whether another part has a table. This part may have lost its own before the scrub record knew of it.
fn has_other_table(node: &Arc<Node>, disk: &Disk) -> bool {
    let state = node.try_manager().map(|manager| manager.consensus().latest());
    state.is_some_and(|state| state.catalog.volume(&disk.volume).is_ok_and(|volume| volume.has_checksums()))
        && PartReader::of_other_nodes(node, disk).is_ok_and(|parts| parts.complete(0, &(0..1), &mut [Entry::Unknown]))
}

fn record_loss(node: &Node, disk: &Disk) {
    if scrub_records::change(node, disk.id, scrub_records::ScrubRecord::on_checksums_lost) {
        tracing::warn!(resource = disk.volume, "the checksums of the snapshot in {} are damaged", disk.path);
        scrub_records::save(node);
        node.snapshots.scrub_wanted.notify_one();
    }
}

/// Rewrites the lost checksums of a part from the other parts. The caller must have marked the part busy.
pub(super) fn recover(node: &Arc<Node>, disk: &Disk) -> Result<(), TransferError> {
    // The operator may have reused an adopted disk that a rollback has left behind.
    if disk.pool.is_none() || !scrub_records::of(node, disk.id).has_lost_checksums {
        return Ok(());
    }
    let failed = |source| TransferError::Table { path: disk.path.clone(), source };
    let (_, size) = ready_part(node, &disk.volume, disk.id)?;
    let mut image = open(node, disk, size).map_err(failed)?;
    let mut results = Vec::new();
    // The table is in the image, which only its own snapshot can rewrite.
    if let Some(Ok((owner, size))) =
        image.chain().ancestors().pop().map(|id| ready_part(node, &disk.volume, DiskId(id)))
    {
        open(node, &owner, size).map_err(failed)?;
        record_loss(node, &owner);
    }
    for region in 0..image.region_count() {
        // A deleted snapshot must not stay busy.
        ready_part(node, &disk.volume, disk.id)?;
        results.push(image.recover_region(region).map_err(failed)?);
    }
    scrub_records::change(node, disk.id, |record| record.has_lost_checksums = results.contains(&RegionRecovery::Lost));
    scrub_records::save(node);
    if let Some(snapshot) = snapshot_name(node, disk).filter(|_| results.contains(&RegionRecovery::Recovered)) {
        let detail = format!("the checksums of the snapshot {snapshot}");
        node.storage_reports.add(EventKind::BlocksHealed, &disk.volume, node.name(), &detail);
    }
    Ok(())
}
