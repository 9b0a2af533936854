//! Attaches a backing device: reads its metadata, and recovers it after a crash.
//!
//! ```text
//! read:   superblock ─▶ activity log ─▶ bitmap, in pieces ─▶ replay the log
//! write:  bitmap pages ─▶ superblock ─▶ log := empty ─▶ move the metadata, if the device has grown
//! ```
//!
//! After a crash, every extent in the activity log is marked out of sync. The order of the three writes matters: the
//! bitmap, then the superblock, which makes the log obsolete, then the log. While attached, the superblock is marked
//! unclean. Kernel DRBD can attach a cleanly closed disk without `apply-al`.
//!
//! A log or bitmap that fails two reads is taken to name every block. The attach then writes it, which repairs a bad sector.
//!
//! Internal metadata is at the end of its device. If the device has grown, the recorded sizes locate the metadata at
//! the old end, and it moves to the new end before the attach completes (`metadata_move`).
//!
//! `locate` finds the superblock, `size` checks the size, and `state::attach` chooses the disk state at the end. The
//! engine opens and locks the device, and `metadata` decodes the bytes.

mod locate;
mod size;

use bytes::Bytes;
use shimai_bitmap::Bitmap;
use shimai_checksums::Anchor;
use shimai_control::causes::DetachCause;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::activity_record::{Replay, replay};
use shimai_metadata::flags::{DeviceFlags, PeerFlags};
use shimai_metadata::layout::{Format, Layout, Placement, superblock_offset};
use shimai_metadata::superblock::{Superblock, SuperblockCopy, SuperblockError, UnverifiedSuperblock};
use shimai_model::ids::CommandId;
use shimai_model::mutants::Mutant;
use shimai_model::shell;
use shimai_model::state::DiskState;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_SECTORS, SECTOR_BYTES};

use self::locate::{Additions, Candidate, Search};
pub(crate) use self::size::SizeConflict;
use super::attached::{Disk, capacity};
use super::bitmap_check::BitmapCheck;
use super::checksums::DiskChecksums;
use super::context::{Context, Outcome};
use super::io::Pending;
use super::metadata_move::{self, Place};
use super::metadata_writer::{MetadataWriter, Then, WRITE_BACK_INTERVAL};
use super::node_ids;
use super::slots::SlotMap;
use super::state::Backing;
use super::write_cache::WriteCache;
use crate::action::{Action, Area, DiskOperation, LogLevel};
use crate::admin::refusal::Refusal;
use crate::event::{DeviceFacts, DiskError, RememberedSizes};

/// Bitmap bytes read by one operation.
const BITMAP_READ_BYTES: u64 = 1 << 20;

/// An attach in progress.
#[derive(Debug)]
pub(crate) struct Attach {
    command: CommandId,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Searching for the superblock, which has several possible locations if the device has grown.
    FindingSuperblock(Search),
    ReadingLog(Box<Superblock>, Layout, DeviceFacts, Additions),
    /// Reading the bitmap from this page on.
    ReadingBitmap {
        page: usize,
        replay: Replay,
    },
    /// Repeating the failed read of this stage, because giving up the log or the bitmap costs a full resync.
    Rereading(Box<Self>),
    /// The log is applied to the bitmap in memory, and must still be emptied on the disk.
    Replayed,
    /// The log on the disk is empty.
    LogEmptied,
    /// The disk is ready, but waits until a running handshake ends, peer writes for the previous disk are refused, and
    /// the manager has confirmed that this disk left the in-sync set.
    Deferred,
}

impl Stage {
    /// The offset and the number of blocks that a stage reads of the activity log or the bitmap.
    fn span(&self, disk: Option<&Disk>) -> (u64, u64) {
        match (self, disk) {
            (Self::Rereading(stage), _) => stage.span(disk),
            (Self::ReadingLog(_, layout, ..), _) => (layout.activity_log, layout.striping.ring_blocks().into()),
            (Self::ReadingBitmap { page, .. }, Some(disk)) => {
                let left = (disk.bitmap.page_count() - page) as u64;
                (disk.layout.bitmap_page_offset(*page), left.min(BITMAP_READ_BYTES / METADATA_BLOCK_BYTES as u64))
            }
            _ => unreachable!("only these stages read the log or the bitmap"),
        }
    }
}

/// An attach that has read the superblock and the activity log, but not the bitmap yet.
#[derive(Debug)]
pub(crate) struct LoadedMetadata {
    command: CommandId,
    replay: Replay,
}

/// Reading the metadata.
impl Backing {
    /// Checks an attach command, and replies to it if it is refused. True if the disk may become Attaching.
    pub(crate) fn admit_attach(&self, cx: &mut Context<'_>, command: CommandId, facts: DeviceFacts) -> bool {
        let refusal = if cx.disk.state != DiskState::Diskless || self.is_attaching() || self.has_abandoned_requests() {
            let message = format!("volume {} already has a disk", cx.facts.number);
            Refusal::configuration(ConfigurationRefusal::AlreadyAttached, message)
        } else if Search::new(cx.disk.settings.placement, facts).next_offset().is_none() {
            let message = format!("a device of {} bytes has no room for metadata", facts.metadata_bytes);
            cx.out.actions.push(Action::ReleaseDisk { volume: cx.disk.volume.0 });
            Refusal::configuration(ConfigurationRefusal::MetaDiskTooSmall, message)
        } else {
            return true;
        };
        cx.out.reply_to_command(command, Err(refusal));
        false
    }

    /// Starts an attach that `admit_attach` has accepted.
    pub(crate) fn begin_attach(&mut self, cx: &mut Context<'_>, command: CommandId, facts: DeviceFacts) {
        (self.detach_reason, self.may_return) = (None, false);
        self.stall.on_check(cx.out.now, cx.out.automatic.disk_timeout);
        self.measured = Some(facts);
        self.resize.limit = cx.disk.settings.size_sectors;
        let search = Search::new(cx.disk.settings.placement, facts);
        let offset = search.next_offset().expect("an admitted device has room for a superblock");
        self.read_metadata(cx, Attach { command, stage: Stage::FindingSuperblock(search) }, offset, 1);
    }

    fn read_metadata(&mut self, cx: &mut Context<'_>, attach: Attach, offset: u64, blocks: u64) {
        self.attach = Some(attach);
        let operation =
            DiskOperation::Read { area: Area::Metadata, offset, bytes: blocks * METADATA_BLOCK_BYTES as u64 };
        cx.disk.submit_direct(cx.out, Pending::Attach(cx.disk.volume), operation);
    }

    /// Continues the attach after one of its own disk operations.
    pub(crate) fn on_attach_io(&mut self, cx: &mut Context<'_>, result: Result<Bytes, DiskError>) -> Outcome {
        let Some(Attach { command, stage }) = self.attach.take() else { return Outcome::Continue };
        match (stage, result) {
            (stage @ (Stage::ReadingLog(..) | Stage::ReadingBitmap { .. }), Err(_)) => {
                self.read_stage(cx, command, Stage::Rereading(Box::new(stage)));
                Outcome::Continue
            }
            (Stage::Rereading(stage), Err(error)) => self.on_unreadable(cx, command, *stage, &error),
            (Stage::Rereading(stage), result) => self.advance_attach(cx, command, *stage, result),
            (stage, result) => self.advance_attach(cx, command, stage, result),
        }
    }

    /// Starts the read of the activity log, or of a piece of the bitmap.
    fn read_stage(&mut self, cx: &mut Context<'_>, command: CommandId, stage: Stage) {
        let (offset, blocks) = stage.span(cx.disk.attached.as_ref());
        self.read_metadata(cx, Attach { command, stage }, offset, blocks);
    }

    /// Continues the attach without the activity log or the bitmap. A dead disk fails the writes that follow.
    fn on_unreadable(&mut self, cx: &mut Context<'_>, command: CommandId, stage: Stage, error: &DiskError) -> Outcome {
        let number = cx.facts.number;
        let Stage::ReadingBitmap { replay, .. } = &stage else {
            let message = format!("volume {number}: the activity log is unreadable, and is written again: {error}");
            cx.out.log(LogLevel::Warn, message);
            // Zeroes are not valid records, so the log counts as unusable.
            let zeroes = vec![0; stage.span(None).1 as usize * METADATA_BLOCK_BYTES];
            return self.advance_attach(cx, command, stage, Ok(zeroes.into()));
        };
        let message =
            format!("volume {number}: the bitmap is unreadable, so everything is marked out of sync: {error}");
        cx.out.log(LogLevel::Warn, message);
        self.apply_replay(cx, command, replay, true);
        Outcome::Continue
    }

    fn advance_attach(
        &mut self,
        cx: &mut Context<'_>,
        command: CommandId,
        stage: Stage,
        result: Result<Bytes, DiskError>,
    ) -> Outcome {
        let bytes = result.map_err(|error| {
            Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, error.to_string())
                .caused_by(DetachCause::IoError)
        });
        let outcome = bytes.and_then(|bytes| match stage {
            Stage::FindingSuperblock(search) => {
                self.on_superblock_read(cx, command, search, &bytes).map(|()| Outcome::Continue)
            }
            Stage::ReadingLog(superblock, layout, facts, additions) => {
                let replay = self.on_log_read(cx, *superblock, layout, facts, additions, &bytes)?;
                Ok(Outcome::MetadataLoaded(LoadedMetadata { command, replay }))
            }
            Stage::ReadingBitmap { page, replay } => {
                self.on_bitmap_read(cx, LoadedMetadata { command, replay }, page, &bytes);
                Ok(Outcome::Continue)
            }
            Stage::Replayed | Stage::LogEmptied => {
                self.attach = Some(Attach { command, stage: Stage::LogEmptied });
                Ok(self.place_metadata(cx))
            }
            Stage::Rereading(_) => unreachable!("the caller passes the stage whose read was repeated"),
            Stage::Deferred => unreachable!("nothing is read any more"),
        });
        outcome.unwrap_or_else(|refusal| self.fail_attach(cx, command, refusal))
    }

    fn on_superblock_read(
        &mut self,
        cx: &mut Context<'_>,
        command: CommandId,
        mut search: Search,
        block: &[u8],
    ) -> Result<(), Refusal> {
        search.examine(|device_bytes| self.decode_superblock(cx, device_bytes, block));
        if let Some(offset) = search.next_offset() {
            self.read_metadata(cx, Attach { command, stage: Stage::FindingSuperblock(search) }, offset, 1);
            return Ok(());
        }
        let (device_bytes, facts, candidate) = search.choose()?;
        cx.disk.record.load(cx.resource, cx.disk.volume, self.incarnations, device_bytes);
        let (mut superblock, layout, additions) =
            candidate.map_err(|error| invalid_superblock(&error, &cx.resource.name))?;
        cx.disk.store.check_owner(cx.out, cx.disk.settings, device_bytes, &mut superblock)?;
        let contents = &mut cx.disk.store.contents;
        let capacity = capacity(&layout, &facts);
        contents.check_attach(cx.resource, cx.disk.settings, &superblock, capacity)?;
        self.read_stage(cx, command, Stage::ReadingLog(Box::new(superblock), layout, facts, additions));
        Ok(())
    }

    /// Decodes and checks the block that would be the superblock on a device of this size.
    fn decode_superblock(&self, cx: &mut Context<'_>, device_bytes: u64, block: &[u8]) -> Candidate {
        cx.disk.record.add_candidate(device_bytes, block);
        cx.disk.store.note_label(device_bytes, block);
        let (mut superblock, layout) =
            UnverifiedSuperblock::decode(block)?.judge(cx.disk.settings.placement, device_bytes)?;
        self.swap_node_ids(cx, &mut superblock);
        let peers = node_ids::slot_owners(cx);
        superblock.check_granularity()?;
        superblock.check_node(cx.resource.node_id, &peers)?;
        if SuperblockCopy::corrects(block) {
            let number = cx.facts.number;
            let message = format!(
                "volume {number}: the superblock is damaged or was only partly written, and is restored from its copy"
            );
            cx.out.log(LogLevel::Info, message);
        }
        Ok((superblock, layout, Additions { bitmap: Box::new(BitmapCheck::of(block)), anchor: Anchor::decode(block) }))
    }

    /// Creates the attached disk, and returns what its activity log says.
    fn on_log_read(
        &mut self,
        cx: &mut Context<'_>,
        mut superblock: Superblock,
        layout: Layout,
        facts: DeviceFacts,
        additions: Additions,
        bytes: &[u8],
    ) -> Result<Replay, Refusal> {
        let before_move = capacity(&layout, &facts);
        let after_move = self.measured.and_then(|measured| size::capacity_after_move(&layout, &measured));
        let sectors = size::initial_sectors(cx, &superblock, before_move, after_move.unwrap_or(before_move))?;
        node_ids::assign(cx, &mut superblock);
        superblock.effective_size_sectors = sectors;
        let ring: Vec<&[u8]> = (0..layout.striping.ring_blocks())
            .map(|number| {
                let at = (layout.activity_log_block_offset(number) - layout.activity_log) as usize;
                &bytes[at..at + METADATA_BLOCK_BYTES]
            })
            .collect();
        let replay = replay(ring);
        let (log, slots) = self.log_tuning.create_log(cx, layout.striping.ring_blocks());
        superblock.al_nr_extents = slots.into();
        self.incarnations += 1;
        let blocks = sectors.div_ceil(BLOCK_SECTORS);
        let crashed = superblock.flags.contains(DeviceFlags::CRASHED_PRIMARY)
            || (superblock.format == Format::V08 && superblock.flags.contains(DeviceFlags::PRIMARY_IND));
        let disk = cx.disk.attached.insert(Disk {
            bitmap: Bitmap::new(blocks, layout.max_peers as usize),
            slot_map: cx.facts.has_slot_map.then(|| SlotMap::of(&superblock)),
            log,
            writer: MetadataWriter::default(),
            crashed_primary: crashed && !Mutant::IgnoreCrashedPrimary.active(),
            checksums: DiskChecksums::default(),
            closing: None,
            incarnation: self.incarnations,
            before_invalidation: None,
            unreadable_extents: self.unreadable_extents.clone(),
            cache: WriteCache::default(),
            facts,
            layout,
            superblock,
        });
        disk.writer.bitmap_check = *additions.bitmap;
        disk.adopt_anchor(additions.anchor, self.checksums.options());
        cx.disk.checkpoints.restore(disk, cx.disk.record.found_id());
        Ok(replay)
    }

    /// Continues the attach after [`Outcome::MetadataLoaded`].
    pub(crate) fn read_bitmap(&mut self, cx: &mut Context<'_>, loaded: LoadedMetadata) {
        self.on_bitmap_read(cx, loaded, 0, &[]);
    }

    /// Loads the pages in `bytes`, which start at `page`. Then reads the next piece, or replays the log after the last.
    fn on_bitmap_read(&mut self, cx: &mut Context<'_>, loaded: LoadedMetadata, mut page: usize, bytes: &[u8]) {
        let LoadedMetadata { command, replay } = loaded;
        let disk = cx.disk.attached.as_mut().expect("made before its bitmap is read");
        for piece in bytes.chunks_exact(METADATA_BLOCK_BYTES) {
            disk.bitmap.load_page(page, piece);
            disk.writer.bitmap_check.note_page(page, piece);
            page += 1;
        }
        if page == disk.bitmap.page_count() {
            return self.apply_replay(cx, command, &replay, false);
        }
        self.read_stage(cx, command, Stage::ReadingBitmap { page, replay });
    }
}

/// Recovering the metadata.
impl Backing {
    /// Marks blocks that a crash may have left different as out of sync, then starts the ordered metadata writes.
    fn apply_replay(&mut self, cx: &mut Context<'_>, command: CommandId, replay: &Replay, is_bitmap_lost: bool) {
        let disk = cx.disk.attached.as_mut().expect("made before its log is applied");
        let was_primary = disk.superblock.flags.contains(DeviceFlags::PRIMARY_IND);
        let mut message = None;
        match replay {
            Replay::Hot { extents, .. } if was_primary && !Mutant::SkipActivityLogReplay.active() => {
                disk.mark_extents(extents.iter().copied());
                let megabytes = extents.len() * 4;
                message = Some(format!("marked {megabytes} MB as out of sync from the activity log"));
            }
            Replay::Unusable { .. } if was_primary => {
                (0..disk.bitmap.slots()).for_each(|slot| disk.bitmap.set_all(slot));
                message = Some("the activity log is unusable: everything is marked out of sync".into());
            }
            Replay::Empty | Replay::Hot { .. } | Replay::Unusable { .. } => {}
        }
        disk.mark_extents(std::mem::take(&mut self.unreadable_extents));
        let disabled = disk.superblock.flags.contains(DeviceFlags::AL_DISABLED);
        let mut set_all = is_bitmap_lost || disk.crashed_primary && disabled;
        for index in 0..32 {
            set_all |= disk.superblock.peer_flag(index, PeerFlags::FULL_SYNC);
            disk.superblock.set_peer_flag(index, PeerFlags::FULL_SYNC, false);
        }
        if !set_all && disk.writer.bitmap_check.is_damaged() {
            set_all = true;
            let number = cx.facts.number;
            let message =
                format!("volume {number}: the bitmap does not match its checksum, so everything is marked out of sync");
            cx.out.log(LogLevel::Warn, message);
        }
        if set_all {
            (0..disk.bitmap.slots()).for_each(|slot| disk.bitmap.set_all(slot));
        }
        disk.after_pages(Then::BitmapWritten);
        let stage = if matches!(replay, Replay::Empty) { Stage::LogEmptied } else { Stage::Replayed };
        self.attach = Some(Attach { command, stage });
        if let Some(message) = message {
            cx.out.log(LogLevel::Info, format!("volume {}: {message}", cx.facts.number));
        }
    }

    /// Continues an attach or a clean close after the bitmap pages are written.
    pub(crate) fn on_bitmap_written(&mut self, cx: &mut Context<'_>) {
        if self.is_attaching() { self.mark_in_use(cx) } else { cx.continue_close() }
    }

    fn must_empty_log(&self) -> bool {
        self.attach.as_ref().is_some_and(|attach| matches!(attach.stage, Stage::Replayed))
    }

    /// Writes a superblock that marks the disk as in use and its activity log as obsolete. Otherwise a log torn while
    /// being emptied would mark everything out of sync.
    fn mark_in_use(&self, cx: &mut Context<'_>) {
        let disk = cx.disk.attached.as_mut().expect("the disk whose log was applied");
        if self.must_empty_log() {
            disk.superblock.flags.remove(DeviceFlags::PRIMARY_IND);
            disk.superblock.flags.set(DeviceFlags::CRASHED_PRIMARY, disk.crashed_primary);
        }
        disk.superblock.set_clean(false);
        disk.writer.superblock_changed();
        disk.writer.after_superblock(Then::MarkedInUse);
    }

    /// Continues the attach after the superblock of `mark_in_use` is durable.
    pub(crate) fn on_marked_in_use(&mut self, cx: &mut Context<'_>) -> Outcome {
        if !self.must_empty_log() {
            return self.place_metadata(cx);
        }
        cx.empty_log(Pending::Attach(cx.disk.volume));
        Outcome::Continue
    }

    /// Moves the metadata to the end of the device if necessary, then finishes the attach. The superblock already marks
    /// the disk as in use.
    pub(super) fn place_metadata(&mut self, cx: &mut Context<'_>) -> Outcome {
        let (Some(found), Some(disk)) = (self.measured, cx.disk.attached.as_ref()) else { return Outcome::AttachReady };
        let used = disk.facts.data_bytes;
        if disk.layout.placement != Placement::Internal || !self.is_attaching() {
            return self.finish_with_table(cx);
        }
        let here = Some(RememberedSizes::only(found.data_bytes));
        if used != found.data_bytes {
            return match metadata_move::place(disk, found) {
                Ok(Place::Moves(layout)) => {
                    self.measured = Some(DeviceFacts { remembered: here, ..found });
                    cx.begin_move(found, layout);
                    Outcome::Continue
                }
                Ok(Place::Unchanged(layout)) => {
                    cx.stay_in_place(found, layout);
                    self.place_metadata(cx)
                }
                Err(refusal) => self.on_metadata_placed(cx, Err(refusal)),
            };
        }
        if found.remembered == here {
            return self.finish_with_table(cx);
        }
        // The metadata at the previous location is obsolete, but may still look valid.
        let agreed_bytes = disk.superblock.effective_size_sectors * SECTOR_BYTES;
        let older = found.remembered.and_then(|sizes| sizes.older.filter(|older| *older < used));
        let old = older.and_then(|older| superblock_offset(Placement::Internal, older));
        let is_free = |at: &u64| *at >= agreed_bytes && *at + METADATA_BLOCK_BYTES as u64 <= disk.layout.bitmap;
        let old = old.filter(is_free).filter(|at| !disk.checksums.covers(*at));
        self.measured = Some(DeviceFacts { remembered: here, ..found });
        cx.finish_interrupted_move(old);
        Outcome::Continue
    }

    fn finish_with_table(&mut self, cx: &mut Context<'_>) -> Outcome {
        if self.place_table(cx) { Outcome::AttachReady } else { Outcome::Continue }
    }
}

/// The end of an attach.
impl Backing {
    /// Removes the attach in progress, if any, and returns its command. The caller replies to it or defers it.
    pub(crate) fn take_attach(&mut self) -> Option<CommandId> {
        self.attach.take().map(|attach| attach.command)
    }

    /// Keeps an attach whose disk is ready until the resource can accept the disk.
    pub(crate) fn defer_attach(&mut self, command: CommandId) {
        self.attach = Some(Attach { command, stage: Stage::Deferred });
    }

    #[inline]
    pub(crate) fn is_attach_deferred(&self) -> bool {
        self.attach.as_ref().is_some_and(|attach| matches!(attach.stage, Stage::Deferred))
    }

    /// Records the disk state that the metadata justifies, and starts the periodic write of bitmap pages.
    pub(crate) fn accept_disk(&mut self, now: Instant, from_metadata: DiskState) {
        self.metadata_disk_state = from_metadata;
        self.may_swap_node_ids = false;
        self.write_back_at = Some(now + WRITE_BACK_INTERVAL);
    }

    /// Ends the attach of `command` with a refusal.
    pub(crate) fn fail_attach(&mut self, cx: &mut Context<'_>, command: CommandId, refusal: Refusal) -> Outcome {
        self.attach = None;
        cx.out.log(LogLevel::Warn, format!("volume {}: attach failed: {}", cx.facts.number, refusal.sentence));
        Outcome::AttachFailed(command, refusal)
    }
}

/// The refusal of a disk without a valid superblock for this node.
fn invalid_superblock(error: &SuperblockError, resource: &str) -> Refusal {
    if let SuperblockError::NodeId { configured, found } = *error {
        return node_ids::refusal(configured, found);
    }
    let refusal = Refusal::configuration(ConfigurationRefusal::NoMetadata, error.to_string());
    // Suggest `create-md` only if there is no metadata: it would destroy existing metadata.
    if error.is_absence() {
        refusal
            .caused_by(DetachCause::NoMetadata)
            .next(format!("create-md {resource}", resource = shell::quote(resource)))
    } else {
        refusal
    }
}
