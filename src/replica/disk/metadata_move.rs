//! Moves internal metadata to the new end of a device that has grown.
//!
//! ```text
//!  old place: bitmap | log | superblock                      new place: bitmap | log | superblock | end of the device
//!  1 wait until no metadata write is in flight    2 zero the new superblock's block
//!  3 record both sizes, newest first              4 copy the on-disk log; write every page of the bitmap
//!  5 write the superblock without its magic       6 write the superblock          7 zero the old superblock's block
//!  8 record only the new size
//! ```
//!
//! Every step is durable before the next begins, or becomes so with the flush before step 6. From step 1 to step 6
//! nothing is written to the old location, so it stays valid: bits changed in memory meanwhile belong to extents in the
//! activity log. Writes to those extents continue. Other writes wait for their log record, which waits for step 6.
//!
//! After a crash before step 6, the new location has no magic, and the attach finds the old one through the older
//! recorded size. After step 6 the new location is found first. Step 5 exists because a superblock spans several
//! sectors and has no checksum: step 6 then changes only one sector. Step 2 exists because the new location may hold a
//! stale superblock.
//!
//! The old location becomes part of the data when the volume grows, after the last step. That is why it is zeroed, and
//! why the new metadata must not overlap it.
//!
//! `resize` grows the volume, and `attach` chooses between the locations.

use bytes::Bytes;

use super::metadata_writer::PAGES_PER_WRITE;
use crate::control::refusal::ConfigurationRefusal;
use crate::metadata::METADATA_BLOCK_BYTES;
use crate::metadata::layout::{Layout, Placement};
use crate::metadata::superblock::MAGIC;
use crate::model::state::DiskState;
use crate::model::units::SECTOR_BYTES;
use crate::replica::Resource;
use crate::replica::action::{Action, Area, DiskOperation, LogLevel};
use crate::replica::admin::refusal::Refusal;
use crate::replica::disk::attached::Disk;
use crate::replica::disk::io::Pending;
use crate::replica::event::{DeviceFacts, DiskError, RememberedSizes};
use crate::replica::index::VolumeIndex;

const BLOCK: u64 = METADATA_BLOCK_BYTES as u64;

/// A metadata move in progress.
#[derive(Debug)]
pub(in crate::replica) struct Move {
    /// The newly measured device sizes.
    facts: DeviceFacts,
    /// The layout at the new location.
    layout: Layout,
    /// The byte offset of the superblock that becomes obsolete.
    old_superblock: u64,
    /// The disk's usable size in sectors until the move ends. Data beyond it could be overwritten when the old
    /// superblock is zeroed.
    pub(in crate::replica) room: u64,
    /// True if bits were set that must be on disk before the superblock, possibly in pages already copied.
    pub(in crate::replica) has_new_bits: bool,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// Waiting for metadata writes in flight to finish.
    Waiting,
    BlankNew,
    RememberBoth,
    ReadLog,
    WriteLog,
    /// Writing the bitmap. Holds the next page to write.
    Pages(usize),
    /// Waiting until the undo snapshot's store has recorded the contents of the coming superblock.
    Announcing,
    /// Writing the superblock without its magic. Holds the complete block to write next, and its version.
    Unnamed(Box<[u8; METADATA_BLOCK_BYTES]>, u64),
    Superblock(u64),
    BlankOld,
    RememberNew,
}

impl Move {
    /// True while all other metadata writes must wait for the move.
    pub(in crate::replica) fn holds_writes(&self) -> bool {
        !matches!(self.step, Step::BlankOld | Step::RememberNew)
    }
}

/// Whether newly measured device sizes require the metadata to move.
#[derive(Debug)]
pub(in crate::replica) enum Place {
    /// The metadata stays in place, possibly with room for a larger bitmap.
    Stays(Layout),
    /// The metadata must move to this layout.
    Moves(Layout),
}

/// Computes where a disk's metadata belongs for the device sizes in `facts`, or refuses those sizes.
pub(in crate::replica) fn place(disk: &Disk, facts: DeviceFacts) -> Result<Place, Refusal> {
    let old = &disk.layout;
    let too_small = |sentence| Refusal::configuration(ConfigurationRefusal::DiskTooSmall, sentence);
    if old.placement == Placement::Internal && facts.data_bytes < disk.facts.data_bytes {
        return Err(too_small(format!(
            "the disk has become smaller ({} bytes, it had {}), which cut off its metadata: grow it back",
            facts.data_bytes, disk.facts.data_bytes
        )));
    }
    let device = disk.superblock.effective_size_sectors * SECTOR_BYTES;
    if facts.data_bytes < device {
        let bytes = facts.data_bytes;
        return Err(too_small(format!("the disk has become smaller ({bytes} bytes) than the device on it ({device})")));
    }
    let layout = Layout::compute(old.format, old.placement, facts.metadata_bytes, old.max_peers, old.striping)
        .map_err(|error| {
            Refusal::configuration(ConfigurationRefusal::MetaDiskTooSmall, format!("its metadata: {error}"))
        })?;
    if layout.superblock == old.superblock && layout.bitmap == old.bitmap && layout.activity_log == old.activity_log {
        // External metadata on a shrunken device is refused unless its bitmap still fits.
        return match layout.usable_sectors < disk.superblock.effective_size_sectors {
            true => Err(Refusal::configuration(
                ConfigurationRefusal::MetaDiskTooSmall,
                format!("the metadata device has room for the bitmap of only {} sectors", layout.usable_sectors),
            )),
            false => Ok(Place::Stays(layout)),
        };
    }
    let behind = old.superblock + BLOCK;
    if layout.bitmap < behind {
        let least = behind - layout.bitmap;
        return Err(Refusal::configuration(
            ConfigurationRefusal::InvalidRequest,
            format!(
                "the disk has grown by too little: the new metadata would overlap the old, and a crash during the \
                 move could lose both; grow it by {} KiB more",
                least.div_ceil(1024)
            ),
        ));
    }
    Ok(Place::Moves(layout))
}

impl Resource {
    /// Starts moving the metadata to `layout`. Ends in `place_is_settled` or `move_failed`.
    pub(in crate::replica) fn begin_move(&mut self, volume: VolumeIndex, facts: DeviceFacts, layout: Layout) {
        let number = self.volumes[volume].settings.number;
        let disk = self.volumes[volume].disk.as_mut().expect("whose metadata moves");
        let (old_superblock, room) = (disk.layout.superblock, disk.room());
        disk.writer.moving =
            Some(Box::new(Move { facts, layout, old_superblock, room, has_new_bits: false, step: Step::Waiting }));
        let sentence = format!(
            "volume {number}: the disk has grown to {} bytes: its metadata moves from byte {old_superblock} to byte {}",
            facts.data_bytes, layout.superblock
        );
        self.log(LogLevel::Info, sentence);
        self.out.needs_another_pass = true;
    }

    /// Runs the last steps of a move that a crash interrupted.
    pub(in crate::replica) fn finish_earlier_move(&mut self, volume: VolumeIndex, old_superblock: u64) {
        let disk = self.volumes[volume].disk.as_mut().expect("attached");
        let (facts, layout) = (disk.facts, disk.layout);
        let moving =
            Move { facts, layout, old_superblock, room: disk.room(), has_new_bits: false, step: Step::BlankOld };
        disk.writer.moving = Some(Box::new(moving));
        self.blank(volume, old_superblock);
    }

    /// Records the metadata's location when it is already in the right place and only the record is outdated.
    pub(in crate::replica) fn remember_place(&mut self, volume: VolumeIndex) {
        let disk = self.volumes[volume].disk.as_mut().expect("attached");
        let (facts, layout) = (disk.facts, disk.layout);
        let moving = Move {
            facts,
            layout,
            old_superblock: layout.superblock,
            room: disk.room(),
            has_new_bits: false,
            step: Step::RememberNew,
        };
        disk.writer.moving = Some(Box::new(moving));
        self.remember(volume, RememberedSizes::only(facts.data_bytes));
    }

    /// Advances a waiting move, which starts once no metadata write is in flight.
    pub(in crate::replica) fn settle_move(&mut self, volume: VolumeIndex) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        if disk.writer.moving.as_ref().is_some_and(|moving| matches!(moving.step, Step::Announcing)) {
            return self.write_unnamed_superblock(volume);
        }
        let is_idle = disk.writer.is_idle();
        let Some(moving) = disk.writer.moving.as_mut().filter(|moving| matches!(moving.step, Step::Waiting)) else {
            return;
        };
        if is_idle {
            moving.step = Step::BlankNew;
            let at = moving.layout.superblock;
            self.blank(volume, at);
        }
    }

    /// Cancels a move that has not started. Returns true if one has started, so that the close must wait for it.
    pub(in crate::replica) fn close_waits_for_move(&mut self, volume: VolumeIndex) -> bool {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return false };
        if disk.writer.moving.as_ref().is_some_and(|moving| matches!(moving.step, Step::Waiting)) {
            disk.writer.moving = None;
        }
        disk.writer.moving.is_some()
    }

    fn blank(&mut self, volume: VolumeIndex, offset: u64) {
        let payload = Bytes::from_static(&[0; METADATA_BLOCK_BYTES]);
        self.metadata_write(volume, offset, payload, true, Pending::Move(volume));
    }

    fn remember(&mut self, volume: VolumeIndex, sizes: RememberedSizes) {
        let ticket = self.ticket(Pending::Move(volume));
        // This is not a disk operation, so `disk-timeout` does not apply.
        self.pending[ticket.0 as usize].since = None;
        self.volumes[volume].in_flight += 1;
        self.out.actions.push(Action::Remember { volume: volume.0, ticket, sizes });
    }

    /// Handles the I/O completion of one step of the move.
    pub(in crate::replica) fn on_move_io(&mut self, volume: VolumeIndex, result: Result<Bytes, DiskError>) {
        let is_failed = self.volumes[volume].disk_state == DiskState::Failed;
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        if is_failed && disk.closing.is_none() {
            // Leave the move pending: the in-memory superblock may describe the new location, and must not be written
            // to the old one.
            return;
        }
        let Some(moving) = disk.writer.moving.as_ref() else { return };
        match result {
            Ok(bytes) => self.take_step(volume, bytes),
            Err(error) => match moving.step {
                // Nothing has taken effect yet.
                Step::RememberBoth => self.move_failed(volume, &error),
                // The next attach tries again.
                Step::RememberNew => {
                    self.log(LogLevel::Warn, format!("cannot record the location of the metadata: {error}"));
                    self.end_move(volume);
                }
                _ => self.on_metadata(volume, Err(error), |_, _| {}),
            },
        }
    }

    fn take_step(&mut self, volume: VolumeIndex, bytes: Bytes) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let old_bytes = disk.facts.data_bytes;
        let Some(moving) = disk.writer.moving.as_mut() else { return };
        let (new, new_bytes) = (moving.layout, moving.facts.data_bytes);
        match std::mem::replace(&mut moving.step, Step::Waiting) {
            Step::Waiting | Step::Announcing => unreachable!("nothing is done while it waits"),
            Step::BlankNew => {
                moving.step = Step::RememberBoth;
                self.remember(volume, RememberedSizes { newest: new_bytes, older: Some(old_bytes) });
            }
            Step::RememberBoth => self.begin_copy(volume),
            Step::ReadLog => {
                moving.step = Step::WriteLog;
                self.metadata_write(volume, new.activity_log, bytes, false, Pending::Move(volume));
            }
            Step::WriteLog => self.write_moved_pages(volume, 0),
            Step::Pages(next) => self.write_moved_pages(volume, next),
            Step::Unnamed(block, version) => {
                moving.step = Step::Superblock(version);
                let payload = Bytes::copy_from_slice(&block[..]);
                self.metadata_write(volume, new.superblock, payload, true, Pending::Move(volume));
            }
            Step::Superblock(version) => {
                moving.step = Step::BlankOld;
                let old_superblock = moving.old_superblock;
                (disk.layout, disk.facts) = (new, moving.facts);
                disk.writer.superblock_was_written(version);
                self.note_disk_mark(volume);
                self.blank(volume, old_superblock);
                self.open_gates(volume);
            }
            Step::BlankOld => {
                moving.step = Step::RememberNew;
                self.remember(volume, RememberedSizes::only(new_bytes));
            }
            Step::RememberNew => self.end_move(volume),
        }
    }

    /// Starts step 4, the copy of the log and bitmap. Repeated if a flush fails during it.
    fn begin_copy(&mut self, volume: VolumeIndex) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let Some(moving) = disk.writer.moving.as_mut() else { return };
        (moving.step, disk.writer.may_have_lost) = (Step::ReadLog, false);
        let (offset, bytes) = (disk.layout.activity_log, u64::from(disk.layout.striping.ring_blocks()) * BLOCK);
        self.disk_operation(volume, Pending::Move(volume), DiskOperation::Read { area: Area::Metadata, offset, bytes });
    }

    /// Writes the next chunk of the in-memory bitmap to the new location. Pages that change afterwards become dirty
    /// again.
    fn write_moved_pages(&mut self, volume: VolumeIndex, first: usize) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let end = (first + PAGES_PER_WRITE).min(disk.bitmap.page_count());
        if first >= end {
            return self.write_unnamed_superblock(volume);
        }
        let mut bytes = vec![0; (end - first) * METADATA_BLOCK_BYTES];
        for (page, out) in (first..end).zip(bytes.chunks_exact_mut(METADATA_BLOCK_BYTES)) {
            disk.bitmap.take_page(page);
            disk.bitmap.encode_page(page, out);
        }
        let Some(moving) = disk.writer.moving.as_mut() else { return };
        moving.step = Step::Pages(end);
        let offset = moving.layout.bitmap_page_offset(first);
        self.metadata_write(volume, offset, bytes.into(), false, Pending::Move(volume));
    }

    fn write_unnamed_superblock(&mut self, volume: VolumeIndex) {
        let is_announced = self.snapshot_knows_superblock(volume);
        let record = self.volumes[volume].record.record();
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let version = disk.writer.version();
        let Some(moving) = disk.writer.moving.as_mut() else { return };
        if disk.writer.may_have_lost {
            return self.begin_copy(volume);
        }
        if std::mem::take(&mut moving.has_new_bits) {
            return self.write_moved_pages(volume, 0);
        }
        if !is_announced {
            moving.step = Step::Announcing;
            return;
        }
        disk.superblock.move_to(&moving.layout);
        let Some(mut block) = self.labelled_superblock(volume) else { return };
        record.stamp(&mut block);
        let Some(moving) = self.volumes[volume].disk.as_mut().and_then(|disk| disk.writer.moving.as_mut()) else {
            return;
        };
        let mut unnamed = block;
        unnamed[MAGIC].fill(0);
        moving.step = Step::Unnamed(Box::new(block), version);
        let offset = moving.layout.superblock;
        self.metadata_write(volume, offset, Bytes::copy_from_slice(&unnamed), true, Pending::Move(volume));
    }

    fn end_move(&mut self, volume: VolumeIndex) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        disk.writer.moving = None;
        self.out.needs_another_pass = true;
        self.place_is_settled(volume);
    }

    fn move_failed(&mut self, volume: VolumeIndex, error: &DiskError) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        disk.writer.moving = None;
        self.out.needs_another_pass = true;
        let sentence = format!("the metadata was not moved, because its new location cannot be recorded: {error}");
        self.place_is_refused(volume, Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, sentence));
    }
}
