//! Closes a healthy disk cleanly, and releases a closed or failed one.
//!
//! ```text
//! wait for I/O ─▶ checksums ─▶ bitmap pages ─▶ log := empty ─▶ superblock (clean) ─▶ release
//! ```
//!
//! The disk state is Failed throughout; `state::detach` sets it. Kernel DRBD can attach a cleanly closed disk without
//! `apply-al`.

use shimai_control::refusal::StateRefusal;
use shimai_metadata::activity_record::initialised_block;
use shimai_metadata::flags::{DeviceFlags, PeerFlags};
use shimai_model::state::{DiskState, Role};

use super::attached::Disk;
use super::context::{Context, Outcome};
use super::io::Pending;
use super::metadata_writer::Then;
use super::state::Backing;
use crate::action::{Area, DiskOperation};
use crate::admin::refusal::Refusal;

/// The stage of a clean close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Closing {
    /// Waiting for the operations in flight.
    Draining,
    /// Writing the bitmap, the empty log and the clean superblock.
    Writing,
    Closed,
}

/// What to do next with a Failed disk that has no operation in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum DetachStep {
    /// Nothing: a metadata move or the close is still running.
    Wait,
    /// Close the regions of the checksum table.
    CloseChecksums,
    /// Mark the unconfirmed writes out of sync, then call [`Disk::write_final_metadata`].
    Close,
    Release,
}

impl Backing {
    /// Starts a clean close of a healthy disk, so that shimai or kernel DRBD can attach it again.
    pub(crate) fn begin_close(&mut self, cx: &mut Context<'_>) {
        // A disk that is still attaching or has failed is released as is. Its log may name extents that are not in the
        // bitmap yet, and failed metadata writes cannot be waited for.
        if let Some(disk) = cx.disk.attached.as_mut().filter(|_| cx.disk.state > DiskState::Failed) {
            disk.closing.get_or_insert(Closing::Draining);
        }
        if let Some(command) = self.take_attach() {
            let refusal =
                Refusal::state(StateRefusal::InTransientState, "the disk was detached while it was being attached");
            cx.out.reply_to_command(command, Err(refusal));
        }
    }

    /// Releases the disk. Returns the continuations that still waited for its metadata.
    pub(crate) fn release(&mut self, cx: &mut Context<'_>) -> Vec<Then> {
        let mut waiters = Vec::new();
        if let Some(mut disk) = cx.disk.attached.take() {
            waiters = disk.writer.take_waiters();
            if disk.closing == Some(Closing::Closed) {
                cx.disk.checkpoints.save(&disk, cx.disk.record.record().own.id);
            }
        }
        cx.disk.checkpoints.lose();
        self.write_back_at = None;
        self.measured = None;
        self.close_if_unused(cx);
        waiters
    }
}

impl Disk {
    /// Advances the detach of a Failed disk that has no operation in flight.
    pub(crate) fn on_drained(&mut self) -> DetachStep {
        match self.closing {
            Some(Closing::Draining) => {
                self.cancel_unstarted_move();
                if self.is_moving_metadata() {
                    return DetachStep::Wait;
                }
                if self.checksums.begin_close() {
                    return DetachStep::CloseChecksums;
                }
                self.closing = Some(Closing::Writing);
                DetachStep::Close
            }
            Some(Closing::Writing) => DetachStep::Wait,
            Some(Closing::Closed) | None => DetachStep::Release,
        }
    }

    /// Starts the metadata writes of a clean close. If the peer lacks writes of this Primary, and its disk fails before it
    /// starts a new generation, both disks later have the same generation. So this one is flagged as a crashed Primary.
    pub(crate) fn write_final_metadata(&mut self, is_primary_ahead_of_peer: bool) {
        self.crashed_primary |= is_primary_ahead_of_peer;
        self.after_pages(Then::BitmapWritten);
    }

    /// Gives up a clean close because the disk has failed. True if one was in progress.
    pub(crate) fn abort_close(&mut self) -> bool {
        self.closing.take().is_some()
    }

    /// Writes bitmap pages that were dirtied during the close. Returns true if the close must wait for them.
    fn rewrites_dirty_pages(&mut self) -> bool {
        let is_late = self.restores_pages() || self.bitmap.dirty_pages().next().is_some();
        if is_late {
            self.after_pages(Then::BitmapWritten);
        }
        is_late
    }
}

impl Context<'_> {
    /// Empties the activity log of a closing disk, once the whole bitmap is written.
    pub(super) fn continue_close(&mut self) {
        if !self.disk.attached.as_mut().is_some_and(Disk::rewrites_dirty_pages) {
            self.empty_log(Pending::CleanClose(self.disk.volume));
        }
    }

    /// Overwrites every block of the activity log with an empty record.
    pub(super) fn empty_log(&mut self, pending: Pending) {
        let disk = self.disk.attached.as_ref().expect("only an attached disk has a log to empty");
        let payload = initialised_block().repeat(disk.layout.striping.ring_blocks() as usize).into();
        let offset = disk.layout.activity_log;
        let operation = DiskOperation::Write { area: Area::Metadata, offset, payload, preflush: true, fua: true };
        self.disk.submit_direct(self.out, pending, operation);
    }

    /// Writes the clean superblock, now that the activity log of the closing disk is empty.
    pub(crate) fn on_log_emptied(&mut self) {
        let Some(disk) = self.disk.attached.as_mut() else { return };
        self.disk.checkpoints.seal(disk, self.random);
        let superblock = &mut disk.superblock;
        superblock.flags.remove(DeviceFlags::PRIMARY_IND);
        superblock.flags.set(DeviceFlags::CRASHED_PRIMARY, disk.crashed_primary);
        if self.facts.role == Role::Primary {
            // The Primary continues on the peer's disk, so this disk is outdated from now on.
            superblock.flags.remove(DeviceFlags::WAS_UP_TO_DATE);
        }
        superblock.generations.current = superblock.generations.current.with_primary_flag(false);
        superblock.set_clean(true);
        // The bitmap pages are on disk.
        (0..32).for_each(|index| superblock.set_peer_flag(index, PeerFlags::FULL_SYNC, false));
        disk.writer.superblock_changed();
        disk.writer.after_superblock(Then::Closed);
    }

    /// Finishes the close after the clean superblock is written. A newer one may be in flight, because a disconnect
    /// reverts a resync completion that the source may not have processed.
    pub(crate) fn finish_close(&mut self) -> Outcome {
        if let Some(disk) = self.disk.attached.as_mut() {
            if disk.rewrites_dirty_pages() {
                return Outcome::Continue;
            }
            disk.closing = Some(Closing::Closed);
        }
        Outcome::Closed
    }
}
