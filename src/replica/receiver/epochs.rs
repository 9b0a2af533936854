//! Write ordering on the receiver: which peer writes may start, and when an epoch is acknowledged.
//!
//! The peer's writes between two barriers form an epoch. They may run in any order, but no write of a later epoch may
//! reach the disk before the earlier one is flushed. An epoch is acknowledged with the exact number of its writes,
//! including failed ones. An empty epoch is not acknowledged.
//!
//! ```text
//! writes of the front epoch run ─ barrier seen and all done ─▶ flush ─▶ BarrierAck ─▶ the next epoch's writes run
//! ```
//!
//! The exception is an *unordered* epoch, one whose writes all carry `DataFlags::UNORDERED`
//! (`request::unordered_writes`). Its writes run at once if all earlier epochs are unordered too. Several epochs can
//! then be complete at the same time, and they share one flush.
//!
//! Invariants: a write starts only in the front epoch, or behind unordered epochs alone; at most one flush runs at a
//! time; a flush confirms only epochs that were complete when it began; acknowledgements are sent in order.

use std::collections::VecDeque;

use shimai_model::mutants::Mutant;
use shimai_wire::packet::BarrierId;

use crate::index::PeerWriteKey;

#[derive(Debug, Default)]
struct Epoch {
    /// The total number of writes received.
    writes: u32,
    /// Writes that have ended.
    done: u32,
    barrier: Option<BarrierId>,
    /// True if any of its writes lacks `DataFlags::UNORDERED`.
    is_ordered: bool,
    /// Writes that wait for earlier epochs.
    waiting: Vec<PeerWriteKey>,
}

impl Epoch {
    /// True if the epoch is closed and all its writes have ended.
    fn is_complete(&self) -> bool {
        self.barrier.is_some() && self.done == self.writes
    }
}

/// An action that `ReceiveEpochs` asks its caller to perform.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Begin this write.
    Start(PeerWriteKey),
    /// Flush every disk of the resource, then report the flushes to `PeerReceiver`.
    Flush,
    /// Send a BarrierAck with this barrier and write count.
    Acknowledge(BarrierId, u32),
}

/// Epochs received and not yet acknowledged, oldest first; the last one is open.
#[derive(Debug)]
pub(crate) struct ReceiveEpochs {
    epochs: VecDeque<Epoch>,
    /// Number of the front epoch; epochs are numbered from 0 in order of arrival.
    front: u64,
    /// The number of ordered epochs in `epochs`.
    ordered: usize,
    /// The number of epochs, from the front, that the running flush confirms. 0 if no flush runs.
    flushing: usize,
    /// Epochs that end are not acknowledged. The caller closes the connection afterwards.
    withholds_acks: bool,
}

impl ReceiveEpochs {
    pub(super) fn new() -> Self {
        Self { epochs: VecDeque::from([Epoch::default()]), front: 0, ordered: 0, flushing: 0, withholds_acks: false }
    }

    /// Stops or resumes acknowledging epochs.
    pub(super) fn withhold_acks(&mut self, withholds: bool) {
        self.withholds_acks = withholds;
    }

    /// A write has arrived. Returns the epoch it belongs to and whether it may begin now.
    pub(super) fn add(&mut self, write: PeerWriteKey, is_ordered: bool) -> (u64, bool) {
        let is_front = self.epochs.len() == 1;
        let number = self.front + self.epochs.len() as u64 - 1;
        let epoch = self.epochs.back_mut().expect("one epoch is always open");
        epoch.writes += 1;
        if is_ordered && !std::mem::replace(&mut epoch.is_ordered, true) {
            self.ordered += 1;
        }
        let may_start = is_front || self.ordered == 0;
        if !may_start {
            epoch.waiting.push(write);
        }
        (number, may_start)
    }

    /// A barrier has arrived: the open epoch is complete.
    pub(super) fn barrier(&mut self, barrier: BarrierId, steps: &mut Vec<Step>) {
        self.epochs.back_mut().expect("one epoch is always open").barrier = Some(barrier);
        self.epochs.push_back(Epoch::default());
        self.advance(steps);
    }

    /// Records that a write of epoch `number` has completed or failed.
    pub(super) fn ended(&mut self, number: u64, steps: &mut Vec<Step>) {
        let epoch = &mut self.epochs[(number - self.front) as usize];
        epoch.done += 1;
        assert!(epoch.done <= epoch.writes, "a write ends once");
        self.advance(steps);
    }

    /// Prevents a received write from being started. It still counts as outstanding in its epoch.
    pub(super) fn cancel_start(&mut self, number: u64, write: PeerWriteKey) {
        self.epochs[(number - self.front) as usize].waiting.retain(|other| *other != write);
    }

    /// Removes a write that never started from its epoch's count, because the sender has withdrawn it.
    pub(super) fn withdraw(&mut self, number: u64, steps: &mut Vec<Step>) {
        let epoch = &mut self.epochs[(number - self.front) as usize];
        epoch.writes -= 1;
        assert!(epoch.done <= epoch.writes, "one that has ended is not taken back");
        self.advance(steps);
    }

    /// Acknowledges the epochs that the requested flush covers, and starts the writes that waited for them.
    pub(super) fn flushed(&mut self, steps: &mut Vec<Step>) {
        let mut count = std::mem::take(&mut self.flushing);
        assert!(count > 0, "a flush was requested");
        if Mutant::FlushConfirmsLaterEpochs.active() {
            count = self.complete_epochs();
        }
        for _ in 0..count {
            let epoch = self.pop_front();
            let barrier = epoch.barrier.expect("only a closed epoch is flushed");
            assert!(epoch.is_complete(), "only a complete epoch is flushed");
            if epoch.writes > 0 && !self.withholds_acks {
                steps.push(Step::Acknowledge(barrier, epoch.writes));
            }
        }
        self.start_waiting(steps);
        self.advance(steps);
    }

    /// Closes the open epoch when the stream ends, so that the waiting writes still run in order.
    pub(super) fn end_of_stream(&mut self, steps: &mut Vec<Step>) {
        if self.epochs.back().is_some_and(|epoch| epoch.writes > 0) {
            // The acknowledgement is never read; this barrier only closes the epoch.
            self.barrier(BarrierId([0; 4]), steps);
        }
    }

    /// The number of closed epochs that are not finished, including empty ones.
    pub(crate) fn barriers(&self) -> usize {
        self.epochs.len() - 1
    }

    /// Epochs that are not acknowledged and have writes; for status.
    pub(crate) fn open_epochs(&self) -> usize {
        self.epochs.iter().filter(|epoch| epoch.writes > 0).count()
    }

    /// True if no received write awaits its epoch's acknowledgement.
    pub(crate) fn is_idle(&self) -> bool {
        self.epochs.iter().all(|epoch| epoch.writes == 0)
    }

    fn pop_front(&mut self) -> Epoch {
        let epoch = self.epochs.pop_front().expect("a closed epoch is followed by the open one");
        self.front += 1;
        self.ordered -= usize::from(epoch.is_ordered);
        epoch
    }

    /// The number of complete epochs in a row, from the front.
    fn complete_epochs(&self) -> usize {
        self.epochs.iter().take_while(|epoch| epoch.is_complete()).count()
    }

    /// Starts the writes that no longer wait for an earlier epoch.
    fn start_waiting(&mut self, steps: &mut Vec<Step>) {
        let unordered = self.epochs.iter().take_while(|epoch| !epoch.is_ordered).count();
        for epoch in self.epochs.iter_mut().take(unordered.max(1)) {
            steps.extend(epoch.waiting.drain(..).map(Step::Start));
        }
    }

    /// Unless a flush is running: drops empty epochs at the front, and requests one flush for the complete ones.
    fn advance(&mut self, steps: &mut Vec<Step>) {
        if self.flushing > 0 {
            return;
        }
        let front = self.front;
        while self.epochs[0].is_complete() && self.epochs[0].writes == 0 {
            self.pop_front();
        }
        if self.front != front {
            self.start_waiting(steps);
        }
        self.flushing = self.complete_epochs();
        if self.flushing > 0 {
            steps.push(Step::Flush);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: BarrierId = BarrierId([1, 0, 0, 0]);
    const SECOND: BarrierId = BarrierId([2, 0, 0, 0]);
    const THIRD: BarrierId = BarrierId([3, 0, 0, 0]);

    #[test]
    fn a_later_epoch_waits_for_the_flush_of_the_earlier() {
        let mut epochs = ReceiveEpochs::new();
        let mut steps = Vec::new();
        let (first, may_start) = epochs.add(PeerWriteKey(10), true);
        assert!(may_start);
        epochs.barrier(FIRST, &mut steps);
        let (second, may_start) = epochs.add(PeerWriteKey(11), true);
        assert!(!may_start);
        epochs.ended(first, &mut steps);
        assert_eq!(steps, [Step::Flush]);
        steps.clear();
        epochs.flushed(&mut steps);
        assert_eq!(steps, [Step::Acknowledge(FIRST, 1), Step::Start(PeerWriteKey(11))]);
        steps.clear();
        epochs.barrier(SECOND, &mut steps);
        epochs.ended(second, &mut steps);
        epochs.flushed(&mut steps);
        assert_eq!(steps, [Step::Flush, Step::Acknowledge(SECOND, 1)]);
        assert!(epochs.is_idle());
    }

    #[test]
    fn withdrawn_write_is_not_counted_in_its_epoch() {
        let mut epochs = ReceiveEpochs::new();
        let mut steps = Vec::new();
        let (first, _) = epochs.add(PeerWriteKey(10), true);
        let (_, _) = epochs.add(PeerWriteKey(11), true);
        epochs.barrier(FIRST, &mut steps);
        let (second, _) = epochs.add(PeerWriteKey(12), true);
        epochs.cancel_start(second, PeerWriteKey(12));
        epochs.barrier(SECOND, &mut steps);
        epochs.ended(first, &mut steps);
        assert!(steps.is_empty(), "the epoch is not acknowledged while its sender may count the write");
        epochs.withdraw(first, &mut steps);
        epochs.flushed(&mut steps);
        assert_eq!(steps, [Step::Flush, Step::Acknowledge(FIRST, 1)]);
        steps.clear();
        epochs.withdraw(second, &mut steps);
        assert!(steps.is_empty() && epochs.is_idle(), "an emptied epoch is not acknowledged");
    }

    #[test]
    fn unordered_epochs_run_during_a_flush_and_share_the_next_one() {
        let mut epochs = ReceiveEpochs::new();
        let mut steps = Vec::new();
        for (key, barrier) in [FIRST, SECOND, THIRD].into_iter().enumerate() {
            let (number, may_start) = epochs.add(PeerWriteKey(key), false);
            assert!(may_start);
            epochs.barrier(barrier, &mut steps);
            epochs.ended(number, &mut steps);
        }
        assert_eq!(std::mem::take(&mut steps), [Step::Flush]);
        epochs.flushed(&mut steps);
        assert_eq!(std::mem::take(&mut steps), [Step::Acknowledge(FIRST, 1), Step::Flush]);
        epochs.flushed(&mut steps);
        assert_eq!(steps, [Step::Acknowledge(SECOND, 1), Step::Acknowledge(THIRD, 1)]);
    }

    #[test]
    fn write_waits_if_it_or_any_earlier_epoch_is_ordered() {
        let mut epochs = ReceiveEpochs::new();
        let mut steps = Vec::new();
        for (key, barrier) in [FIRST, SECOND, THIRD].into_iter().enumerate() {
            assert_eq!(epochs.add(PeerWriteKey(key), barrier == SECOND).1, barrier == FIRST);
            epochs.barrier(barrier, &mut steps);
        }
        assert!(!epochs.add(PeerWriteKey(3), false).1);
        let mut finish = |number| {
            let mut steps = Vec::new();
            epochs.ended(number, &mut steps);
            epochs.flushed(&mut steps);
            steps
        };
        let start = |key| Step::Start(PeerWriteKey(key));
        assert_eq!(finish(0), [Step::Flush, Step::Acknowledge(FIRST, 1), start(1)]);
        assert_eq!(finish(1), [Step::Flush, Step::Acknowledge(SECOND, 1), start(2), start(3)]);
    }

    #[test]
    fn an_epoch_without_writes_is_not_acknowledged() {
        let mut epochs = ReceiveEpochs::new();
        let mut steps = Vec::new();
        epochs.barrier(FIRST, &mut steps);
        assert!(steps.is_empty() && epochs.is_idle());
    }
}
