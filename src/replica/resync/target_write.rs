//! Writes the source's data on the target, flushes it and acknowledges it.
//!
//! Written ranges are flushed in batches, and only then are their bits cleared and acknowledged.

use shimai_model::mutants::Mutant;
use shimai_model::units::SectorRange;
use shimai_wire::packet::{BlockId, Packet};

use super::context::{Context, Outcome};
use super::pacer::Completion;
use super::state::{PeerVolumeResync, ResyncState};
use super::target::Target;
use super::target_request::Request;
use super::{Syncer, TargetWriteKey};
use crate::action::{Area, DiskOperation};
use crate::disk::error::Attempt;
use crate::disk::io::Pending;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::request::Content;
use crate::request::conflicts::Held;
use crate::volume::Owner;

/// A write of resync data on the target.
#[derive(Debug)]
pub(super) struct TargetWrite {
    volume: VolumeIndex,
    peer: PeerIndex,
    range: SectorRange,
    /// `None` if the range was found equal. It then waits for earlier writes, makes its blocks sure, and waits for the flush.
    content: Option<Content>,
    /// The blocks that keep their data and become bad, each with its expected checksum.
    bad: Vec<(u64, u32)>,
    held: Held,
    /// True if the write's resync has been aborted.
    abandoned: bool,
}

/// A range on the target that has the source's data but may not be durable yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub(super) range: SectorRange,
    /// True if the checksums were equal, so the source expects no ack. An earlier resync may still have left unflushed
    /// writes here.
    pub(super) was_equal: bool,
    pub(super) completion: Completion,
}

impl Target {
    pub(super) fn has_unflushed(&self) -> bool {
        !(self.written.is_empty() && self.flushing.is_empty())
    }

    /// The sectors received and not durable yet.
    pub(super) fn unflushed_sectors(&self) -> u64 {
        self.written.iter().chain(&self.flushing).map(|written| written.range.sectors).sum()
    }
}

impl PeerVolumeResync {
    /// True if this target has resync data that is written and not durable yet.
    pub(crate) fn has_unflushed(&self) -> bool {
        self.target().is_some_and(Target::has_unflushed)
    }
}

impl ResyncState {
    /// The volume and the peer of a target write.
    pub(crate) fn target_write_owner(&self, key: TargetWriteKey) -> (VolumeIndex, PeerIndex) {
        (self.target_writes[key].volume, self.target_writes[key].peer)
    }

    /// The number of ranges that the peer has sent or requested in the resync `of`, and that this node has started on
    /// but neither acknowledged nor replied to.
    pub(crate) fn unacknowledged(&self, volume: VolumeIndex, peer: PeerIndex, of: &PeerVolumeResync) -> u64 {
        let reads = self.active_source_reads(volume, peer).count().saturating_sub(of.unconfirmed.len());
        let is_active = |write: &TargetWrite| write.volume == volume && write.peer == peer && !write.abandoned;
        let writes = self.target_writes.iter().filter(|(_, write)| is_active(write)).count();
        let written = of.target().map_or(0, |target| target.written.len() + target.flushing.len());
        (reads + writes + written) as u64
    }

    /// True while resync data may still reach the disk, also that of an aborted resync.
    pub(crate) fn may_write(&self, volume: VolumeIndex) -> bool {
        self.target_writes.iter().any(|(_, write)| write.volume == volume)
    }

    pub(super) fn has_target_writes(&self, volume: VolumeIndex) -> bool {
        self.target_writes.iter().any(|(_, write)| write.volume == volume && !write.abandoned)
    }

    /// Abandons the writes of an aborted resync. Those already submitted still complete.
    pub(super) fn abandon_target_writes(&mut self, volume: VolumeIndex) {
        for (_, write) in self.target_writes.iter_mut().filter(|(_, write)| write.volume == volume) {
            write.abandoned = true;
        }
    }
}

impl Syncer<'_> {
    /// Writes a resync reply. Local writes that waited for it keep waiting until it is written, because it is older
    /// than they are.
    pub(super) fn write_reply(
        &mut self,
        context: &mut Context<'_>,
        request: Request,
        content: Option<Content>,
        bad: Vec<(u64, u32)>,
    ) {
        let Request { range, held, is_stale, .. } = request;
        if is_stale {
            self.drop_request(context, request);
            self.rewind_to(range);
            return context.send_ack(Packet::NegAck, range, BlockId::RESYNC);
        }
        if content.is_none() {
            self.count_same(range);
        } else if matches!(content, Some(Content::Data(_))) || context.preserves_holes() {
            context.counters.sectors_received += range.sectors;
        }
        let volume = context.disk.volume;
        let peer = context.peer;
        let key =
            self.shared.target_writes.insert(TargetWrite { volume, peer, range, content, bad, held, abandoned: false });
        if context.locks.convert_to_write(held, Owner::ResyncWrite(key)) {
            self.start_write(context, key);
        }
    }

    /// Submits a write whose range lock has been granted.
    pub(crate) fn start_write(&mut self, context: &mut Context<'_>, key: TargetWriteKey) {
        let write = &self.shared.target_writes[key];
        if write.abandoned || !context.has_disk() {
            return context.locks.release(self.shared.target_writes.remove(key).held);
        }
        if !write.bad.is_empty() && !context.disk.has_checksums() {
            let TargetWrite { range, held, .. } = self.shared.target_writes.remove(key);
            context.locks.release(held);
            return self.fail_range(context, Written { range, was_equal: false, completion: Completion::Dropped });
        }
        let Some(content) = &write.content else {
            if context.disk.has_unconfirmed(write.range) {
                return context.disk.confirm_compared(context.out, Pending::TargetWrite(key), write.range);
            }
            let TargetWrite { range, held, .. } = self.shared.target_writes.remove(key);
            context.locks.release(held);
            let written = Written { range, was_equal: false, completion: Completion::WithoutData };
            return self.queue_for_flush(context, written);
        };
        let offset = write.range.start.byte();
        let operation = match content {
            Content::Data(payload) => {
                DiskOperation::Write { area: Area::Data, offset, payload: payload.clone(), preflush: false, fua: false }
            }
            Content::Zeroes { unmap } => {
                DiskOperation::Zero { area: Area::Data, offset, bytes: write.range.bytes(), unmap: *unmap, fua: false }
            }
        };
        context.disk.counters.sectors_written += write.range.sectors;
        context.disk.submit_with_bad(
            context.out,
            context.snapshots,
            Pending::TargetWrite(key),
            operation,
            write.bad.clone(),
        );
    }

    /// Handles the completion of a write.
    pub(crate) fn on_written(
        &mut self,
        context: &mut Context<'_>,
        key: TargetWriteKey,
        result: Result<(), DiskError>,
    ) -> Outcome {
        let TargetWrite { range, held, abandoned, content, .. } = self.shared.target_writes.remove(key);
        context.locks.release(held);
        let has_data = matches!(content, Some(Content::Data(_)));
        let completion = if has_data { Completion::Transferred } else { Completion::WithoutData };
        let written = Written { range, was_equal: false, completion };
        match result {
            _ if abandoned => {}
            Ok(()) => self.queue_for_flush(context, written),
            Err(_) => self.fail_range(context, written),
        }
        result.map_or_else(|error| Outcome::DiskFailed(error, Attempt::Write), |()| Outcome::Continue)
    }

    /// Fails unflushed writes that overlap a range which is out of sync again, so that they are not confirmed.
    pub(crate) fn fail_unflushed(&mut self, context: &mut Context<'_>, range: SectorRange) {
        let Some(target) = self.state.target_mut() else { return };
        let mut overlapping = Vec::new();
        for list in [&mut target.written, &mut target.flushing] {
            overlapping.extend(list.extract_if(.., |written| written.range.overlaps(range)));
        }
        overlapping.into_iter().for_each(|written| self.fail_range(context, written));
    }

    /// Counts a range as failed, and sends a negative ack if the source expects one.
    fn fail_range(&mut self, context: &mut Context<'_>, Written { range, was_equal, .. }: Written) {
        self.complete_paced(context.out.now, range, Completion::Dropped);
        self.count_failed(range);
        if !was_equal {
            context.send_ack(Packet::NegAck, range, BlockId::RESYNC);
        }
    }

    pub(super) fn queue_for_flush(&mut self, context: &mut Context<'_>, written: Written) {
        if let Some(target) = self.state.target_mut() {
            target.written.push(written);
        }
        self.flush_written(context);
    }

    /// Flushes the ranges written so far, one flush at a time.
    fn flush_written(&mut self, context: &mut Context<'_>) {
        let (Some(number), Some(target)) = (self.state.number(), self.state.target_mut()) else { return };
        if target.written.is_empty() || !target.flushing.is_empty() {
            return;
        }
        target.flushing = std::mem::take(&mut target.written);
        let operation = match Mutant::ClearBitsBeforeResyncFlush.active() || Mutant::ConfirmResyncBeforeFlush.active() {
            true => DiskOperation::Read { area: Area::Data, offset: 0, bytes: 4096 },
            false => DiskOperation::Flush { area: Area::Data },
        };
        let pending = Pending::TargetFlush(context.disk.volume, context.peer, number);
        context.disk.submit_direct(context.out, pending, operation);
    }

    fn confirm(&mut self, context: &mut Context<'_>, Written { range, was_equal, completion }: Written) {
        self.complete_paced(context.out.now, range, completion);
        if was_equal {
            // The source cleared its bits before it reported equal checksums.
            self.clear_bits(context, range);
        } else {
            self.clear_synced(context, range);
            context.send_ack(Packet::ResyncWriteAck, range, BlockId::RESYNC);
        }
    }

    /// Clears and acknowledges the ranges that a successful flush of resync `number` has made durable.
    pub(crate) fn on_flushed(&mut self, context: &mut Context<'_>, number: u64) {
        if self.state.number() != Some(number) {
            return;
        }
        let Some(target) = self.state.target_mut() else { return };
        for written in std::mem::take(&mut target.flushing) {
            self.confirm(context, written);
        }
        self.state.pending_acks.send_ping(context);
        self.flush_written(context);
        self.refill(context);
        self.try_finish_target(context);
    }
}
