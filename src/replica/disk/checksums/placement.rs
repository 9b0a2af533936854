//! Loads, starts, moves and removes a disk's checksum table, and keeps its anchor in the superblock.
//!
//! The table is placed after the metadata, at each attach and whenever the disk is measured.
//!
//! Invariants: while a durable superblock has an anchor, all data is written through the layer. The disk's capacity ends
//! before every place at which the table may still be written.

use bytes::Bytes;
use shimai_checksums::{Anchor, ChecksumOptions, Io, Layer, MoveStage};
use shimai_model::state::DiskState;
use shimai_model::units::{BLOCK_SECTORS, SECTOR_BYTES};

use super::{ChecksumTask, DiskChecksums};
use crate::action::{Action, LogLevel};
use crate::disk::attached::{Disk, capacity};
use crate::disk::context::{Context, Outcome};
use crate::disk::state::Backing;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Steady,
    /// The table of `old_blocks` moves. `version` is that of the superblock with the new anchor, once there is one.
    Moving { old_blocks: u64, version: Option<u64> },
    /// The superblock of this version, which has no anchor, is being written.
    Removing(u64),
    /// The table is removed, and the layer finishes its requests.
    Draining,
    /// The regions are closed, or being closed, for a clean detach.
    Closed,
}

impl DiskChecksums {
    /// True while the table is being moved or removed.
    #[inline]
    pub(crate) fn is_changing(&self) -> bool {
        !matches!(self.stage, Stage::Steady | Stage::Closed)
    }

    /// The most sectors that the table leaves for data.
    pub(in crate::disk) fn capacity(&self) -> u64 {
        let blocks = match self.stage {
            Stage::Moving { old_blocks, .. } => Some(old_blocks),
            _ => self.layer.as_ref().map(|layer| layer.anchor().blocks),
        };
        blocks.map_or(u64::MAX, |blocks| blocks * BLOCK_SECTORS)
    }

    /// True if this byte of the data device belongs to the table, or has a checksum in it.
    pub(in crate::disk) fn covers(&self, offset: u64) -> bool {
        self.anchor.is_some_and(|anchor| !anchor.is_on_own_disk() && offset < anchor.table_bytes().end)
    }

    pub(in crate::disk) fn write_anchor(&self, superblock: &mut [u8]) {
        self.anchor.iter().for_each(|anchor| anchor.encode_into(superblock));
    }

    /// Returns true, once, if the regions must be closed before a clean detach continues.
    pub(in crate::disk) fn begin_close(&mut self) -> bool {
        self.anchor.is_some()
            && self.layer.is_some()
            && std::mem::replace(&mut self.stage, Stage::Closed) != Stage::Closed
    }

    pub(crate) fn on_closed(&mut self) {
        if let Some(layer) = self.layer.as_ref().filter(|layer| layer.anchor().is_on_own_disk()) {
            self.anchor = Some(layer.sealed_anchor());
        }
    }
}

impl Disk {
    /// The size of the area for the data and the table.
    fn usable_bytes(&self) -> u64 {
        capacity(&self.layout, &self.facts) * SECTOR_BYTES
    }

    /// Keeps the anchor that an attach has found, if its table is wanted and fits. Otherwise the first superblock drops it.
    pub(in crate::disk) fn adopt_anchor(&mut self, found: Option<Anchor>, options: &ChecksumOptions) {
        let is_in_place = |anchor: &Anchor| match options.own_disk_bytes {
            Some(bytes) => anchor.is_on_own_disk() && anchor.geometry.stored_bytes(anchor.blocks) <= bytes,
            None => anchor.table_bytes().end <= self.usable_bytes(),
        };
        let covers_data = |anchor: &Anchor| self.superblock.effective_size_sectors <= anchor.blocks * BLOCK_SECTORS;
        let found = found.filter(|anchor| options.is_enabled && is_in_place(anchor) && covers_data(anchor));
        self.checksums.found = found;
        self.checksums.anchor = found.map(|anchor| Anchor { seal: None, ..anchor });
    }
}

impl Backing {
    pub(crate) fn set_checksum_options(&mut self, cx: &mut Context<'_>, options: ChecksumOptions) {
        self.checksums.options = options;
        let Some(disk) = cx.disk.attached.as_mut() else { return };
        disk.checksums.layer.iter_mut().for_each(|layer| layer.set_options(options));
        self.follow_checksum_options(cx);
    }

    /// Has an attached disk measured if it must gain or lose a table. It may have been extended for one.
    pub(crate) fn follow_checksum_options(&self, cx: &mut Context<'_>) {
        if cx.disk.usable().is_some_and(|disk| disk.checksums.anchor.is_some() != self.checksums.options.is_enabled) {
            cx.out.actions.push(Action::Measure { volume: cx.disk.volume.0 });
        }
    }

    /// Makes the table match the options and the disk's size. Returns false if that takes I/O, after which the attach
    /// continues or the disk is measured again.
    pub(in crate::disk) fn place_table(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(disk) = cx.disk.attached.as_mut().filter(|_| cx.disk.state != DiskState::Failed) else { return true };
        if let Some(found) = disk.checksums.found {
            cx.disk.submit_to_table(cx.out, ChecksumTask::ReadMap, Io::read(found.map_bytes()));
            return false;
        }
        match (disk.checksums.anchor, self.checksums.options.is_enabled) {
            (None, false) => return true,
            (None, true) => self.create_table(cx),
            (Some(anchor), true) => begin_move(cx, anchor),
            (Some(_), false) => {
                disk.checksums.anchor = None;
                disk.checksums.stage = Stage::Removing(disk.writer.record_changed());
                let number = cx.facts.number;
                cx.out.log(LogLevel::Info, format!("volume {number}: checksums are turned off"));
            }
        }
        cx.out.needs_another_pass = true;
        cx.disk.start_checksum_io(cx.out);
        cx.disk.attached.as_ref().is_none_or(|disk| !disk.checksums.is_changing())
    }

    /// Continues the attach with the region map, which is empty if it could not be read.
    pub(crate) fn on_map_read(&mut self, cx: &mut Context<'_>, map: &Bytes) -> Outcome {
        let Some(disk) = cx.disk.attached.as_mut().filter(|_| self.is_attaching()) else { return Outcome::Continue };
        let load = |anchor| Box::new(Layer::load(cx.out.now, anchor, self.checksums.options, map));
        disk.checksums.layer = disk.checksums.found.take().map(load);
        self.place_metadata(cx)
    }

    /// Writes in flight have bypassed the new layer. That is harmless, because all its entries are unknown.
    fn create_table(&self, cx: &mut Context<'_>) {
        let Some(disk) = cx.disk.attached.as_mut() else { return };
        let options = self.checksums.options;
        let id = cx.random.next_u64();
        let usable = disk.usable_bytes();
        let anchor = match options.own_disk_bytes {
            Some(bytes) => Anchor::on_own_disk(id, usable, bytes, options.geometry),
            None => Anchor::at_end(id, usable, options.geometry),
        };
        let sectors = disk.superblock.effective_size_sectors.max(cx.disk.sectors).max(self.promised_sectors());
        let blocks = sectors.div_ceil(BLOCK_SECTORS);
        let number = cx.facts.number;
        if let Some(anchor) = anchor.filter(|it| blocks <= it.blocks && blocks * BLOCK_SECTORS * SECTOR_BYTES <= usable)
        {
            disk.checksums.anchor = Some(anchor);
            disk.checksums.layer = Some(Box::new(Layer::create(cx.out.now, anchor, options)));
            disk.checksums.bad_in_writes.clear();
            disk.writer.record_changed();
            cx.out.log(LogLevel::Info, format!("volume {number}: a new checksum table is started"));
        } else if !std::mem::replace(&mut disk.checksums.has_logged_no_room, true) {
            let needed = options.geometry.stored_bytes(blocks) / 1024;
            let message = format!(
                "volume {number} has no checksums, because there is no room for their {needed} KiB: extend the disk and \
                 keep `size`, or name a checksum-disk of that size and attach the disk again"
            );
            // The disk of a running volume is extended after the option has changed.
            cx.out.log(if self.is_attaching() { LogLevel::Warn } else { LogLevel::Info }, message);
        }
    }

    /// Advances a move or a removal of the table.
    pub(crate) fn advance_table(&mut self, cx: &mut Context<'_>) -> Outcome {
        let Some(Disk { checksums, writer, .. }) = cx.disk.attached.as_mut() else { return Outcome::Continue };
        let Some(layer) = checksums.layer.as_deref_mut() else { return Outcome::Continue };
        let is_failed = cx.disk.state == DiskState::Failed;
        match (&mut checksums.stage, layer.move_stage()) {
            (Stage::Moving { .. }, None) => checksums.stage = Stage::Steady,
            (Stage::Moving { version: None, .. }, _) if is_failed => layer.cancel_move(),
            (Stage::Moving { version: version @ None, .. }, Some(MoveStage::Copied(anchor))) => {
                (checksums.anchor, *version) = (Some(anchor), Some(writer.record_changed()));
            }
            (Stage::Moving { version: Some(version), .. }, Some(MoveStage::Copied(_)))
                if writer.is_durable(*version) =>
            {
                layer.finish_move();
            }
            (Stage::Removing(version), _) if writer.is_durable(*version) => checksums.stage = Stage::Draining,
            (Stage::Draining, _) if layer.is_idle() => *checksums = DiskChecksums::default(),
            _ => return Outcome::Continue,
        }
        cx.out.needs_another_pass = true;
        if !checksums.is_changing() && !is_failed {
            if self.is_attaching() {
                return self.place_metadata(cx);
            }
            cx.out.actions.push(Action::Measure { volume: cx.disk.volume.0 });
        }
        Outcome::Continue
    }
}

/// Starts to move the table to the end of the usable area, if it is not there.
fn begin_move(cx: &mut Context<'_>, old: Anchor) {
    let Some(disk) = cx.disk.attached.as_mut().filter(|_| !old.is_on_own_disk()) else { return };
    let usable = disk.usable_bytes();
    let old_end = old.table_bytes().end;
    let number = cx.facts.number;
    let Some(new) = Anchor::at_end(old.id, usable, old.geometry).filter(|new| new.blocks > old.blocks) else { return };
    if new.offset < old_end {
        let more = old.geometry.usable_bytes_for(old_end).saturating_sub(usable).div_ceil(1024);
        let message = format!(
            "volume {number} cannot use the added space, because the new checksum table would overlap the old one: grow \
             the disk by at least {more} KiB more"
        );
        cx.out.log(LogLevel::Warn, message);
    } else if let Some(layer) = &mut disk.checksums.layer {
        layer.begin_move(new);
        disk.checksums.stage = Stage::Moving { old_blocks: old.blocks, version: None };
    }
}
