//! Write ordering on the sender: the epochs of writes that the peer has not confirmed yet.
//!
//! Every write sent to the peer belongs to the epoch that is open at that time. Acknowledging a write of the open epoch
//! closes it, so that writes issued after the reply fall into a later one. If both disks already have the write, the
//! close is only scheduled (`barrier-delay`). The peer confirms whole epochs, in order. Only then is a write durable
//! there, and may its extent leave the activity log. `unordered_writes` keeps the epoch of a busy resource open for
//! longer, within limits that are counted here.
//!
//! Invariants: epochs are confirmed in order and with the exact number of their writes; the last epoch is open.

use std::collections::VecDeque;

use shimai_model::mutants::Mutant;
use shimai_model::time::{Instant, earlier};
use shimai_wire::packet::{BarrierId, DataFlags};

use crate::index::WriteKey;

#[derive(Debug, Default)]
struct Epoch {
    writes: Vec<WriteKey>,
    /// When its first write was sent.
    begun: Option<Instant>,
    /// The deadline for closing the epoch, set once one of its writes is acknowledged.
    due: Option<Instant>,
    /// An earlier deadline for closing the epoch, which the next write cancels.
    idle_due: Option<Instant>,
    /// The number of its writes that are not completed.
    running: usize,
    /// The memory that its completed writes hold, in pages of 4 KiB.
    pages: u64,
}

/// Why a BarrierAck does not match the oldest unconfirmed epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BarrierError {
    #[error("BAD! BarrierAck #{received} received, expected #{expected}!")]
    Number { received: u32, expected: u32 },
    #[error("BAD! BarrierAck #{number} received with n_writes={received}, expected n_writes={expected}!")]
    Count { number: u32, received: u32, expected: u32 },
    #[error("BAD! BarrierAck #{received} received, but no epoch in tl!?")]
    Nothing { received: u32 },
}

/// Epochs sent and not confirmed, oldest first.
#[derive(Debug, Default)]
pub(crate) struct TransferLog {
    epochs: VecDeque<Epoch>,
    /// Number of the front epoch.
    front: u64,
    /// The sum of `pages` over all epochs.
    pages: u64,
    /// The number of the epoch that follows the last one with an unordered write.
    unordered_before: u64,
    /// The same for a write that may be only in the peer's cache when the client gets its reply.
    cached_before: u64,
}

impl TransferLog {
    /// Adds a write to the open epoch; returns the epoch's number.
    pub(crate) fn add(&mut self, write: WriteKey, now: Instant) -> u64 {
        if self.epochs.is_empty() {
            self.epochs.push_back(Epoch::default());
        }
        let epoch = self.epochs.back_mut().expect("just made");
        epoch.begun.get_or_insert(now);
        epoch.writes.push(write);
        (epoch.running, epoch.idle_due) = (epoch.running + 1, None);
        self.front + self.epochs.len() as u64 - 1
    }

    /// Records the flags of the last write. The reply to an unordered write waits for the peer's disk, so with FUA it is
    /// durable there.
    pub(super) fn note_flags(&mut self, flags: DataFlags) {
        let is_unordered = flags.contains(DataFlags::UNORDERED);
        let next = self.open() + 1;
        if is_unordered {
            self.unordered_before = next;
        }
        if !(is_unordered && flags.contains(DataFlags::FUA)) {
            self.cached_before = next;
        } else if Mutant::FuaWriteFlushesPeer.active() {
            self.cached_before = 0;
        }
    }

    /// True if a client's flush needs a barrier and its confirmation.
    pub(super) fn has_cached_writes(&self) -> bool {
        self.cached_before > self.front
    }

    /// True if an unconfirmed epoch has an unordered write.
    pub(super) fn has_unordered_writes(&self) -> bool {
        self.unordered_before > self.front
    }

    /// Records that a write of epoch `number` is completed, and holds this many pages until the epoch is confirmed.
    pub(super) fn on_completed(&mut self, number: u64, pages: u64) {
        if let Some(epoch) = number.checked_sub(self.front).and_then(|index| self.epochs.get_mut(index as usize)) {
            epoch.running = epoch.running.saturating_sub(1);
            epoch.pages += pages;
            self.pages += pages;
        }
    }

    /// The pages that the completed writes of all epochs hold.
    pub(crate) fn pages(&self) -> u64 {
        self.pages
    }

    /// The pages that the completed writes of the open epoch hold.
    pub(super) fn open_pages(&self) -> u64 {
        self.epochs.back().map_or(0, |epoch| epoch.pages)
    }

    /// True if a barrier has been sent and is not acknowledged yet.
    pub(crate) fn awaits_confirmation(&self) -> bool {
        self.epochs.len() > 1
    }

    /// When the oldest unconfirmed write was sent (to within its epoch).
    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.epochs.iter().find_map(|epoch| epoch.begun)
    }

    /// When the first write of the open epoch was sent.
    pub(crate) fn open_since(&self) -> Option<Instant> {
        self.epochs.back().and_then(|epoch| epoch.begun)
    }

    /// Schedules the open epoch to be closed at `due`, unless it already has a deadline.
    pub(super) fn close_by(&mut self, due: Instant) {
        self.epochs.back_mut().expect("a write is in it").due.get_or_insert(due);
    }

    /// Schedules the open epoch to be closed at `due`, if all its writes are completed and no other is added before.
    pub(super) fn close_if_idle_by(&mut self, due: Instant) {
        let epoch = self.epochs.back_mut().expect("a write is in it");
        epoch.idle_due = (epoch.running == 0).then_some(due);
    }

    pub(crate) fn due(&self) -> Option<Instant> {
        self.epochs.back().and_then(|epoch| earlier(epoch.due, epoch.idle_due))
    }

    /// Writes in the open epoch.
    pub(super) fn open_writes(&self) -> usize {
        self.epochs.back().map_or(0, |epoch| epoch.writes.len())
    }

    /// Number of the open epoch.
    pub(super) fn open(&self) -> u64 {
        self.front + (self.epochs.len() as u64).max(1) - 1
    }

    /// Closes the open epoch if it has writes, and returns the barrier to send.
    pub(crate) fn close(&mut self) -> Option<BarrierId> {
        if self.open_writes() == 0 {
            return None;
        }
        let number = self.open();
        self.epochs.push_back(Epoch::default());
        Some(barrier(number))
    }

    /// Removes a write that the peer rejected from its epoch. An epoch that becomes empty expects no confirmation.
    ///
    /// If it is the open epoch, this closes it and returns the barrier to send. Kernel DRBD still counts the write, and
    /// would confirm no later write of the same epoch.
    pub(crate) fn withdraw(&mut self, number: u64, write: WriteKey) -> Option<BarrierId> {
        let is_open = number == self.open();
        let epoch = number.checked_sub(self.front).and_then(|index| self.epochs.get_mut(index as usize))?;
        epoch.writes.retain(|other| *other != write);
        if epoch.writes.is_empty() {
            epoch.begun = None;
        }
        if is_open {
            self.epochs.push_back(Epoch::default());
        }
        self.drop_empty();
        is_open.then(|| barrier(number))
    }

    fn drop_empty(&mut self) {
        while self.epochs.len() >= 2 && self.epochs[0].writes.is_empty() {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) -> Epoch {
        let epoch = self.epochs.pop_front().expect("a closed epoch is followed by the open one");
        self.front += 1;
        self.pages -= epoch.pages;
        epoch
    }

    /// Checks a BarrierAck against the oldest epoch, removes that epoch, and returns its writes.
    pub(crate) fn confirm(&mut self, barrier: BarrierId, writes: u32) -> Result<Vec<WriteKey>, BarrierError> {
        let received = u32::from_ne_bytes(barrier.0);
        if self.epochs.len() < 2 {
            return Err(BarrierError::Nothing { received });
        }
        let expected = self.front as u32;
        if received != expected {
            return Err(BarrierError::Number { received, expected });
        }
        let count = self.epochs[0].writes.len() as u32;
        if writes != count {
            return Err(BarrierError::Count { number: received, received: writes, expected: count });
        }
        let writes = self.pop_front().writes;
        self.drop_empty();
        Ok(writes)
    }

    /// Every epoch before this number is confirmed.
    pub(super) fn confirmed_before(&self) -> u64 {
        self.front
    }

    /// Drops all epochs after the connection is lost, and returns their writes, oldest first.
    pub(crate) fn abandon(&mut self) -> Vec<WriteKey> {
        // Epoch numbers keep increasing, so that a flush waiting for an abandoned epoch sees it as ended.
        self.front += (self.epochs.len() as u64).max(1);
        self.pages = 0;
        self.epochs.drain(..).flat_map(|epoch| epoch.writes).collect()
    }

    /// Epochs not confirmed; for status.
    pub(crate) fn len(&self) -> usize {
        self.epochs.iter().filter(|epoch| !epoch.writes.is_empty()).count()
    }
}

/// The barrier ID that closes epoch `number`.
const fn barrier(number: u64) -> BarrierId {
    BarrierId((number as u32).to_ne_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_nanos(1);

    #[test]
    fn epochs_are_confirmed_in_order_with_their_exact_count() {
        let mut log = TransferLog::default();
        assert_eq!(log.close(), None, "an epoch without writes has no barrier");
        let first = log.add(WriteKey(1), NOW);
        assert_eq!(log.add(WriteKey(2), NOW), first);
        let barrier = log.close().unwrap();
        assert!(log.add(WriteKey(3), NOW) > first);
        let second = log.close().unwrap();
        assert!(matches!(log.confirm(second, 1), Err(BarrierError::Number { .. })));
        assert!(matches!(log.confirm(barrier, 3), Err(BarrierError::Count { .. })));
        assert_eq!(log.confirm(barrier, 2), Ok(vec![WriteKey(1), WriteKey(2)]));
        assert_eq!(log.abandon(), [WriteKey(3)]);
        assert!(matches!(log.confirm(second, 1), Err(BarrierError::Nothing { .. })));
    }

    #[test]
    fn withdrawn_write_needs_no_confirmation() {
        let mut log = TransferLog::default();
        let first = log.add(WriteKey(1), NOW);
        let barrier = log.close().unwrap();
        let second = log.add(WriteKey(2), NOW);
        log.close().unwrap();
        let third = log.add(WriteKey(3), NOW);
        log.add(WriteKey(4), NOW);
        let last = log.close().unwrap();
        assert_eq!((log.withdraw(second, WriteKey(2)), log.withdraw(third, WriteKey(3))), (None, None));
        assert_eq!(log.confirm(barrier, 1), Ok(vec![WriteKey(1)]));
        assert_eq!((log.confirmed_before(), first), (third, 0), "the empty one is over with the one before it");
        assert_eq!(log.confirm(last, 1), Ok(vec![WriteKey(4)]));
        let open = log.add(WriteKey(5), NOW);
        let next = log.withdraw(open, WriteKey(5));
        assert_eq!(next, Some(super::barrier(open)), "what comes next is not in one epoch with it");
        assert_eq!((log.close(), log.oldest()), (None, None));
        assert!(log.add(WriteKey(6), NOW) > open);
    }
}
