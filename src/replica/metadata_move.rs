//! Internal metadata follows the end of a device that has grown.
//!
//! ```text
//!  old place: bitmap | log | superblock                      new place: bitmap | log | superblock | end of the device
//!  1 nothing of the metadata is being written     2 the new superblock's block is blank
//!  3 both sizes are remembered, newest first      4 the log is copied, as it is on the disk; every page of the bitmap written
//!  5 the superblock, without its magic            6 the superblock                7 the old superblock's block is blank
//!  8 the new size alone is remembered
//! ```
//!
//! Every step is stable before the next one begins, or is made so by the flush before step 6. From step 1 to step 6 nothing is
//! written to the old place, so it stays a true state of the disk: bits that have changed in memory meanwhile belong to extents
//! that the log names. Writes into extents that it names go on; others wait for their record, and those for step 6.
//!
//! Where a crash leaves the disk: until step 6 the new place has no magic, and who attaches the disk finds the old one by the
//! older of the sizes that are remembered; after it the new place is found first. Step 5 is there because a superblock is
//! larger than a sector and has no checksum: the write of step 6 changes one sector only. Step 2 is there because the new place
//! may hold the superblock of an earlier life.
//!
//! The old place becomes part of the data when the device grows, which is after the last step: that is why it is blanked, and
//! why the new metadata may not overlap it.
//!
//! Not here: when the device grows (`resize`), which place counts at an attach (`attach`).

use bytes::Bytes;

use super::Resource;
use super::action::{Action, Area, DiskOperation, LogLevel};
use super::event::{DeviceFacts, DiskError, RememberedSizes};
use super::metadata_writer::PAGES_PER_WRITE;
use super::refusal::Refusal;
use super::volume::{Disk, Pending};
use crate::control::refusal::ConfigurationRefusal;
use crate::metadata::METADATA_BLOCK_BYTES;
use crate::metadata::layout::{Layout, Placement};
use crate::metadata::superblock::MAGIC;
use crate::model::state::DiskState;
use crate::model::units::SECTOR_BYTES;

const BLOCK: u64 = METADATA_BLOCK_BYTES as u64;

/// A move under way.
#[derive(Debug)]
pub(super) struct Move {
    /// What the engine found.
    facts: DeviceFacts,
    /// Where it goes.
    layout: Layout,
    /// Where the superblock that counts no more is.
    old_superblock: u64,
    /// The disk's room until the move is over, sectors: data behind it could meet the blank for the old superblock.
    pub(super) room: u64,
    /// Bits were set that the superblock must not overtake, perhaps in pages that are copied already.
    pub(super) has_new_bits: bool,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// What is being written ends first.
    Waiting,
    BlankNew,
    RememberBoth,
    ReadLog,
    WriteLog,
    /// This page comes next.
    Pages(usize),
    /// A snapshot's store must know first what the superblock is going to say.
    Announcing,
    /// The block that comes next, and the version of the superblock that it is.
    Unnamed(Box<[u8; METADATA_BLOCK_BYTES]>, u64),
    Superblock(u64),
    BlankOld,
    RememberNew,
}

impl Move {
    /// Whether nothing of the metadata may be written but by the move.
    pub(super) fn holds_writes(&self) -> bool {
        !matches!(self.step, Step::BlankOld | Step::RememberNew)
    }
}

/// What the measured sizes mean for the metadata.
#[derive(Debug)]
pub(super) enum Place {
    /// It stays where it is; there may be room for a larger bitmap behind it.
    Stays(Layout),
    /// It belongs to another place.
    Moves(Layout),
}

/// Where the metadata of a disk belongs now that its devices have these sizes.
pub(super) fn place(disk: &Disk, facts: DeviceFacts) -> Result<Place, Refusal> {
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
        // Metadata on a device of its own that has shrunk keeps what its bitmap needs, or is refused.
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
    /// The metadata goes to a new place; `place_is_settled` follows, or `move_failed`.
    pub(super) fn begin_move(&mut self, volume: usize, facts: DeviceFacts, layout: Layout) {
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
        self.stirred = true;
    }

    /// A crash came between the last steps of a move: what it left is done.
    pub(super) fn finish_earlier_move(&mut self, volume: usize, old_superblock: u64) {
        let disk = self.volumes[volume].disk.as_mut().expect("attached");
        let (facts, layout) = (disk.facts, disk.layout);
        let moving =
            Move { facts, layout, old_superblock, room: disk.room(), has_new_bits: false, step: Step::BlankOld };
        disk.writer.moving = Some(Box::new(moving));
        self.blank(volume, old_superblock);
    }

    /// Only what is remembered is not as it should be.
    pub(super) fn remember_place(&mut self, volume: usize) {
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

    /// Begins a move that waits, as soon as nothing of the metadata is being written.
    pub(super) fn settle_move(&mut self, volume: usize) {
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

    /// A disk that is given back waits for a move that has begun; one that has not begins no more. True if it has to wait.
    pub(super) fn close_waits_for_move(&mut self, volume: usize) -> bool {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return false };
        if disk.writer.moving.as_ref().is_some_and(|moving| matches!(moving.step, Step::Waiting)) {
            disk.writer.moving = None;
        }
        disk.writer.moving.is_some()
    }

    fn blank(&mut self, volume: usize, offset: u64) {
        let payload = Bytes::from_static(&[0; METADATA_BLOCK_BYTES]);
        self.metadata_write(volume, offset, payload, true, Pending::Move(volume));
    }

    fn remember(&mut self, volume: usize, sizes: RememberedSizes) {
        let ticket = self.ticket(Pending::Move(volume));
        // The disk is not asked for anything.
        self.pending[ticket.0 as usize].since = None;
        self.volumes[volume].in_flight += 1;
        self.actions.push(Action::Remember { volume, ticket, sizes });
    }

    /// A step has ended.
    pub(super) fn on_move_io(&mut self, volume: usize, result: Result<Bytes, DiskError>) {
        let is_failed = self.volumes[volume].disk_state == DiskState::Failed;
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        if is_failed && disk.closing.is_none() {
            // The move stays where it is: the superblock in memory may be that of the new place, and must not reach the old one.
            return;
        }
        let Some(moving) = disk.writer.moving.as_ref() else { return };
        match result {
            Ok(bytes) => self.take_step(volume, bytes),
            Err(error) => match moving.step {
                // Nothing has been done that counts.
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

    fn take_step(&mut self, volume: usize, bytes: Bytes) {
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

    /// Step 4; once more if a flush has failed during it.
    fn begin_copy(&mut self, volume: usize) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let Some(moving) = disk.writer.moving.as_mut() else { return };
        (moving.step, disk.writer.may_have_lost) = (Step::ReadLog, false);
        let (offset, bytes) = (disk.layout.activity_log, u64::from(disk.layout.striping.ring_blocks()) * BLOCK);
        self.disk_operation(volume, Pending::Move(volume), DiskOperation::Read { area: Area::Metadata, offset, bytes });
    }

    /// The bitmap as it is in memory now, piece by piece; what changes after that is dirty again.
    fn write_moved_pages(&mut self, volume: usize, first: usize) {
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

    fn write_unnamed_superblock(&mut self, volume: usize) {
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

    fn end_move(&mut self, volume: usize) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        disk.writer.moving = None;
        self.stirred = true;
        self.place_is_settled(volume);
    }

    fn move_failed(&mut self, volume: usize, error: &DiskError) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        disk.writer.moving = None;
        self.stirred = true;
        let sentence = format!("the metadata was not moved, because its new location cannot be recorded: {error}");
        self.place_is_refused(volume, Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, sentence));
    }
}
