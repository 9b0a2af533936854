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
use shimai_control::refusal::ConfigurationRefusal;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::layout::{Layout, Placement};
use shimai_metadata::superblock::MAGIC;
use shimai_model::state::DiskState;
use shimai_model::units::SECTOR_BYTES;

use super::attached::Disk;
use super::context::{Context, Outcome};
use super::io::Pending;
use super::metadata_writer::{PAGES_PER_WRITE, Then};
use super::state::Backing;
use crate::action::{Action, Area, DiskOperation, LogLevel};
use crate::admin::refusal::Refusal;
use crate::event::{DeviceFacts, DiskError, RememberedSizes};

const BLOCK: u64 = METADATA_BLOCK_BYTES as u64;

/// A metadata move in progress.
#[derive(Debug)]
pub(super) struct Move {
    /// The newly measured device sizes.
    facts: DeviceFacts,
    /// The layout at the new location.
    layout: Layout,
    /// The byte offset of the superblock that becomes obsolete.
    old_superblock: u64,
    /// The disk's usable size in sectors until the move ends. Data beyond it could be overwritten when the old
    /// superblock is zeroed.
    capacity: u64,
    /// True if bits were set that must be on disk before the superblock, possibly in pages already copied.
    has_new_bits: bool,
    step: Step,
}

/// The step of a move that is in flight. The numbers are those in the module's description.
#[derive(Debug)]
enum Step {
    /// 1: waiting for metadata writes in flight to finish.
    Draining,
    /// 2
    ZeroNewSuperblock,
    /// 3
    RecordBothSizes,
    /// 4
    ReadLog,
    WriteLog,
    /// Holds the next page to write.
    WriteBitmap(usize),
    /// Waiting until the undo snapshot's store has recorded the contents of the coming superblock.
    AwaitSnapshot,
    /// 5: holds the complete block to write next, and its version.
    WriteWithoutMagic(Box<[u8; METADATA_BLOCK_BYTES]>, u64),
    /// 6: holds the superblock's version.
    WriteSuperblock(u64),
    /// 7
    ZeroOldSuperblock,
    /// 8
    RecordNewSize,
}

impl Move {
    /// True while all other metadata writes must wait for the move.
    pub(super) fn holds_writes(&self) -> bool {
        !matches!(self.step, Step::ZeroOldSuperblock | Step::RecordNewSize)
    }

    pub(super) fn capacity(&self) -> u64 {
        self.capacity
    }
}

/// Whether newly measured device sizes require the metadata to move.
#[derive(Debug)]
pub(super) enum Place {
    /// The metadata stays in place, possibly with room for a larger bitmap.
    Unchanged(Layout),
    /// The metadata must move to this layout.
    Moves(Layout),
}

/// Computes where a disk's metadata belongs for the device sizes in `facts`, or refuses those sizes.
pub(super) fn place(disk: &Disk, facts: DeviceFacts) -> Result<Place, Refusal> {
    let old = &disk.layout;
    let too_small = |message| Refusal::configuration(ConfigurationRefusal::DiskTooSmall, message);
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
            false => Ok(Place::Unchanged(layout)),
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

impl Disk {
    pub(crate) fn is_moving_metadata(&self) -> bool {
        self.writer.moving.is_some()
    }

    /// Makes the next superblock wait for the bits that are set now, also if a move has copied their pages already.
    pub(crate) fn write_bits_before_superblock(&mut self) {
        self.after_pages(Then::BitsBeforeSuperblock);
        if let Some(moving) = &mut self.writer.moving {
            moving.has_new_bits = true;
        }
    }

    /// Cancels a move that has written nothing yet.
    pub(super) fn cancel_unstarted_move(&mut self) {
        self.writer.moving.take_if(|moving| matches!(moving.step, Step::Draining));
    }

    fn start_move(&mut self, facts: DeviceFacts, layout: Layout, old_superblock: u64, step: Step) {
        let moving = Move { facts, layout, old_superblock, capacity: self.capacity(), has_new_bits: false, step };
        self.writer.moving = Some(Box::new(moving));
    }
}

impl Backing {
    /// Continues the move after the disk operation of one step.
    pub(crate) fn on_move_io(&mut self, cx: &mut Context<'_>, result: Result<Bytes, DiskError>) -> Outcome {
        let Some(disk) = cx.disk.attached.as_mut() else { return Outcome::Continue };
        if cx.disk.state == DiskState::Failed && !disk.is_closing() {
            // Leave the move pending: the in-memory superblock may describe the new location, and must not be written
            // to the old one.
            return Outcome::Continue;
        }
        let Some(moving) = disk.writer.moving.as_ref() else { return Outcome::Continue };
        let result = match (&moving.step, result) {
            (Step::RecordNewSize, Ok(_)) => Ok(()),
            // The next attach tries again.
            (Step::RecordNewSize, Err(error)) => {
                cx.out.log(LogLevel::Warn, format!("cannot record the location of the metadata: {error}"));
                Ok(())
            }
            // Nothing has taken effect yet.
            (Step::RecordBothSizes, Err(error)) => {
                let message =
                    format!("the metadata was not moved, because its new location cannot be recorded: {error}");
                Err(Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, message))
            }
            (_, Ok(bytes)) => return cx.take_move_step(bytes),
            (_, Err(error)) => return Outcome::MetadataError(error),
        };
        disk.writer.moving = None;
        cx.out.needs_another_pass = true;
        self.on_metadata_placed(cx, result)
    }

    /// Continues the attach or the resizes that waited for the metadata to be in place. After a refusal the disk's
    /// capacity is unchanged.
    pub(super) fn on_metadata_placed(&mut self, cx: &mut Context<'_>, result: Result<(), Refusal>) -> Outcome {
        match result {
            Ok(()) if self.is_attaching() => self.place_metadata(cx),
            Ok(()) if self.place_table(cx) => Outcome::CapacityKnown(Ok(())),
            Ok(()) => Outcome::Continue,
            Err(refusal) => {
                if let Some(command) = self.take_attach() {
                    return self.fail_attach(cx, command, refusal);
                }
                let number = cx.facts.number;
                cx.out.log(LogLevel::Warn, format!("volume {number}: no resize: {}", refusal.sentence));
                Outcome::CapacityKnown(Err(refusal))
            }
        }
    }
}

impl Context<'_> {
    /// Applies new device sizes under which the metadata keeps its location.
    pub(super) fn stay_in_place(&mut self, facts: DeviceFacts, layout: Layout) {
        let Some(disk) = self.disk.attached.as_mut() else { return };
        disk.facts = facts;
        if disk.layout != layout {
            disk.layout = layout;
            disk.superblock.move_to(&layout);
            self.superblock_changed();
        }
    }

    /// Starts moving the metadata to `layout`. The move ends in `Backing::on_metadata_placed`.
    pub(super) fn begin_move(&mut self, facts: DeviceFacts, layout: Layout) {
        let number = self.facts.number;
        let disk = self.disk.attached.as_mut().expect("whose metadata moves");
        let old_superblock = disk.layout.superblock;
        disk.start_move(facts, layout, old_superblock, Step::Draining);
        let message = format!(
            "volume {number}: the disk has grown to {} bytes: its metadata moves from byte {old_superblock} to byte {}",
            facts.data_bytes, layout.superblock
        );
        self.out.log(LogLevel::Info, message);
        self.out.needs_another_pass = true;
    }

    /// Runs the last steps of a move that a crash interrupted: zeroes the old superblock, if any, and records the
    /// current location.
    pub(super) fn finish_interrupted_move(&mut self, old_superblock: Option<u64>) {
        let disk = self.disk.attached.as_mut().expect("attached");
        let facts = disk.facts;
        let layout = disk.layout;
        if let Some(offset) = old_superblock {
            disk.start_move(facts, layout, offset, Step::ZeroOldSuperblock);
            self.zero_superblock(offset);
        } else {
            disk.start_move(facts, layout, layout.superblock, Step::RecordNewSize);
            self.record_sizes(RememberedSizes::only(facts.data_bytes));
        }
    }

    /// Advances a move that waits for other metadata writes or for the undo snapshot.
    pub(crate) fn advance_move(&mut self) -> Outcome {
        let Some(disk) = self.disk.attached.as_mut() else { return Outcome::Continue };
        let is_idle = disk.writer.is_idle();
        let Some(moving) = disk.writer.moving.as_mut() else { return Outcome::Continue };
        match moving.step {
            Step::AwaitSnapshot => return Outcome::MovedSuperblockDue,
            Step::Draining if is_idle => {
                moving.step = Step::ZeroNewSuperblock;
                let offset = moving.layout.superblock;
                self.zero_superblock(offset);
            }
            _ => {}
        }
        Outcome::Continue
    }

    /// Starts the step after the one that has just succeeded and returned `bytes`.
    fn take_move_step(&mut self, bytes: Bytes) -> Outcome {
        let Some(disk) = self.disk.attached.as_mut() else { return Outcome::Continue };
        let Some(moving) = disk.writer.moving.as_mut() else { return Outcome::Continue };
        let new = moving.layout;
        let old_bytes = disk.facts.data_bytes;
        let new_bytes = moving.facts.data_bytes;
        match std::mem::replace(&mut moving.step, Step::Draining) {
            Step::Draining | Step::AwaitSnapshot => unreachable!("no operation is in flight while the move waits"),
            Step::ZeroNewSuperblock => {
                moving.step = Step::RecordBothSizes;
                self.record_sizes(RememberedSizes { newest: new_bytes, older: Some(old_bytes) });
            }
            Step::RecordBothSizes => self.begin_copy(),
            Step::ReadLog => {
                moving.step = Step::WriteLog;
                self.write_moved(new.activity_log, bytes, false);
            }
            Step::WriteLog => return self.write_moved_pages(0),
            Step::WriteBitmap(next) => return self.write_moved_pages(next),
            Step::WriteWithoutMagic(block, version) => {
                moving.step = Step::WriteSuperblock(version);
                self.write_moved(new.superblock, Bytes::copy_from_slice(&block[..]), true);
            }
            Step::WriteSuperblock(version) => {
                moving.step = Step::ZeroOldSuperblock;
                let old_superblock = moving.old_superblock;
                (disk.layout, disk.facts) = (new, moving.facts);
                disk.writer.superblock_was_written(version);
                self.zero_superblock(old_superblock);
                return Outcome::MovedSuperblockWritten;
            }
            Step::ZeroOldSuperblock => {
                moving.step = Step::RecordNewSize;
                self.record_sizes(RememberedSizes::only(new_bytes));
            }
            Step::RecordNewSize => unreachable!("the last step ends the move"),
        }
        Outcome::Continue
    }

    /// Starts step 4, the copy of the log and bitmap. Repeated if a flush fails during it.
    fn begin_copy(&mut self) {
        let Some(disk) = self.disk.attached.as_mut() else { return };
        let Some(moving) = disk.writer.moving.as_mut() else { return };
        (moving.step, disk.writer.may_have_lost_pages) = (Step::ReadLog, false);
        let offset = disk.layout.activity_log;
        let bytes = u64::from(disk.layout.striping.ring_blocks()) * BLOCK;
        let operation = DiskOperation::Read { area: Area::Metadata, offset, bytes };
        self.disk.submit_direct(self.out, Pending::Move(self.disk.volume), operation);
    }

    /// Writes the next chunk of the in-memory bitmap to the new location. Pages that change afterwards become dirty
    /// again.
    fn write_moved_pages(&mut self, first: usize) -> Outcome {
        let Some(disk) = self.disk.attached.as_mut() else { return Outcome::Continue };
        let end = (first + PAGES_PER_WRITE).min(disk.bitmap.page_count());
        if first >= end {
            return Outcome::MovedSuperblockDue;
        }
        let payload = disk.take_pages(first, end - first);
        if let Some(moving) = disk.writer.moving.as_mut() {
            moving.step = Step::WriteBitmap(end);
            let offset = moving.layout.bitmap_page_offset(first);
            self.write_moved(offset, payload, false);
        }
        Outcome::Continue
    }

    /// Starts step 5, unless the copy must be repeated or the undo snapshot has not recorded the superblock yet.
    pub(crate) fn write_moved_superblock(&mut self, snapshot_is_ready: bool) -> Outcome {
        let Some(disk) = self.disk.attached.as_mut() else { return Outcome::Continue };
        let version = disk.writer.version();
        let Some(moving) = disk.writer.moving.as_mut() else { return Outcome::Continue };
        if disk.writer.may_have_lost_pages {
            self.begin_copy();
        } else if std::mem::take(&mut moving.has_new_bits) {
            return self.write_moved_pages(0);
        } else if snapshot_is_ready {
            disk.superblock.move_to(&moving.layout);
            self.write_without_magic(version);
        } else {
            moving.step = Step::AwaitSnapshot;
        }
        Outcome::Continue
    }

    fn write_without_magic(&mut self, version: u64) {
        let Some(mut block) = self.encode_superblock() else { return };
        let Some(moving) = self.disk.attached.as_mut().and_then(|disk| disk.writer.moving.as_mut()) else { return };
        moving.step = Step::WriteWithoutMagic(Box::new(block), version);
        block[MAGIC].fill(0);
        let offset = moving.layout.superblock;
        self.write_moved(offset, Bytes::copy_from_slice(&block), true);
    }

    fn zero_superblock(&mut self, offset: u64) {
        self.write_moved(offset, Bytes::from_static(&[0; METADATA_BLOCK_BYTES]), true);
    }

    fn write_moved(&mut self, offset: u64, payload: Bytes, stable: bool) {
        self.disk.write_metadata(self.out, Pending::Move(self.disk.volume), offset, payload, stable);
    }

    /// Has the engine record the device sizes that locate the metadata, outside the disk.
    fn record_sizes(&mut self, sizes: RememberedSizes) {
        let volume = self.disk.volume;
        let ticket = self.disk.ticket(self.out.now, Pending::Move(volume));
        // This is not a disk operation, so `disk-timeout` does not apply.
        self.disk.pending[ticket].since = None;
        self.out.actions.push(Action::Remember { volume: volume.0, ticket, sizes });
    }
}
