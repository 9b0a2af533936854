//! A copy's pending writes: those that it has received and that the Primary has not retired.
//!
//! Invariant: a pending write counts as marked for every other copy. Its extents stay pinned in the activity log, so a crash
//! marks it, and so does the end of the session.

use std::collections::VecDeque;
use std::ops::Range;

use shimai_model::mutants::Mutant;
use shimai_model::units::SectorRange;

use super::context::Context;
use super::messages::{Unexpected, expect_that};
use super::state::MultiCopyState;
use crate::index::VolumeIndex;
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::volume::Volume;

/// The pending writes of one volume. They are numbered in the order of their arrival, over all sessions.
#[derive(Debug, Default)]
pub(super) struct ReceivedWrites {
    queue: VecDeque<ReceivedWrite>,
    /// The number of the oldest pending write.
    front: u64,
}

#[derive(Clone, Copy, Debug)]
struct ReceivedWrite {
    range: SectorRange,
    is_done: bool,
    /// The incarnation of the disk in whose log the write is pinned. The receiver holds the pin until the write is done.
    pin: Option<u64>,
}

impl ReceivedWrites {
    pub(super) fn next_number(&self) -> u64 {
        self.front + self.queue.len() as u64
    }

    /// True if the disk has completed every write with a lower number.
    pub(super) fn is_done_before(&self, number: u64) -> bool {
        self.queue.iter().take(number.saturating_sub(self.front) as usize).all(|write| write.is_done)
    }

    pub(super) fn ranges(&self) -> impl ExactSizeIterator<Item = SectorRange> {
        self.queue.iter().map(|write| write.range)
    }

    /// True if each write that the disk has completed still pins its extents.
    pub(super) fn are_pinned(&self) -> bool {
        self.queue.iter().all(|write| !write.is_done || write.pin.is_some()) || Mutant::CopySkipsActivityLog.active()
    }

    fn pop(&mut self) -> Option<ReceivedWrite> {
        self.queue.pop_front().inspect(|_| self.front += 1)
    }

    /// Handles `Retire`: marks the oldest writes for the copies that lack them, and unpins them.
    pub(super) fn on_retire(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        count: u32,
        lacking: NodeSet,
    ) -> Result<(), Unexpected> {
        expect_that(count as usize <= self.queue.len() && self.is_done_before(self.front + u64::from(count)))?;
        let lacking = if Mutant::RetireMarksNothing.active() { NodeSet::EMPTY } else { lacking };
        (0..count).for_each(|_| self.retire_oldest(cx, volume, lacking));
        Ok(())
    }

    fn retire_oldest(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, lacking: NodeSet) {
        let Some(ReceivedWrite { range, pin, .. }) = self.pop() else { return };
        if !lacking.is_empty() {
            cx.local_disk(volume).mark_for(lacking, range);
        }
        if let Some(incarnation) = pin {
            cx.volumes[volume].unpin_extents(incarnation, range);
        }
    }
}

impl Volume {
    /// Handles `LogExtents`. It only saves time: each write still pins its extents when it arrives.
    pub(super) fn on_log_extents(&mut self, out: &mut Output, extents: Range<u32>) {
        if let Some(disk) = self.usable_disk() {
            disk.log.expect_writes(extents.start..extents.end.min(disk.extents()));
            out.needs_another_pass = true;
        }
    }
}

impl MultiCopyState {
    /// Adds a write from the Primary, and returns its number.
    pub(crate) fn add_received_write(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, range: SectorRange) -> u64 {
        if Mutant::MirroredWriteClearsBit.active()
            && let Some(session) = self.volumes[volume].session
        {
            cx.local_disk(volume).clear_touched_blocks(session.terms().source, range);
        }
        let received = &mut self.volumes[volume].received;
        received.queue.push_back(ReceivedWrite { range, is_done: false, pin: None });
        received.next_number() - 1
    }

    /// Takes over the pin of a write that has ended. Returns it instead if the session has ended, which has marked the write.
    pub(crate) fn on_received_write_done(
        &mut self,
        volume: VolumeIndex,
        number: u64,
        mut pin: Option<u64>,
    ) -> Option<u64> {
        let received = &mut self.volumes[volume].received;
        if let Some(write) = number.checked_sub(received.front).and_then(|index| received.queue.get_mut(index as usize))
        {
            (write.is_done, write.pin) = (true, pin.take_if(|_| !Mutant::CopyUnpinsBeforeRetire.active()));
        }
        pin
    }

    pub(crate) fn has_received_writes(&self, volume: VolumeIndex) -> bool {
        !self.volumes[volume].received.queue.is_empty()
    }

    /// Marks the pending writes of an ended session for every copy. It is unknown which of them have these writes.
    pub(super) fn mark_received_writes(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        let owners = cx.volumes[volume].slot_owners();
        let lacking = if Mutant::ForgetPendingWrites.active() { NodeSet::EMPTY } else { owners };
        while self.has_received_writes(volume) {
            self.volumes[volume].received.retire_oldest(cx, volume, lacking);
        }
    }
}
