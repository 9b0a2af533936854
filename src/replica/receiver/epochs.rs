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
//! Invariants: only the front epoch has running writes; at most one flush runs at a time; acknowledgements are sent in
//! order.

use std::collections::VecDeque;

use crate::replica::index::PeerWriteKey;
use crate::wire::packet::BarrierId;

#[derive(Debug, Default)]
struct Epoch {
    /// The total number of writes received.
    writes: u32,
    /// Writes that have ended.
    done: u32,
    barrier: Option<BarrierId>,
    flushing: bool,
    /// Writes that wait for earlier epochs.
    waiting: Vec<PeerWriteKey>,
}

/// An action that `ReceiveEpochs` asks its caller to perform.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::replica) enum Step {
    /// Begin this write.
    Start(PeerWriteKey),
    /// Flush every disk of the resource, then report the flushes to `PeerReceiver`.
    Flush,
    /// Send a BarrierAck with this barrier and write count.
    Acknowledge(BarrierId, u32),
}

/// Epochs received and not yet acknowledged, oldest first; the last one is open.
#[derive(Debug)]
pub(in crate::replica) struct ReceiveEpochs {
    epochs: VecDeque<Epoch>,
    /// Number of the front epoch; epochs are numbered from 0 in order of arrival.
    front: u64,
    /// Epochs that end are not acknowledged. The caller closes the connection afterwards.
    withholds_acks: bool,
}

impl ReceiveEpochs {
    pub(super) fn new() -> Self {
        Self { epochs: VecDeque::from([Epoch::default()]), front: 0, withholds_acks: false }
    }

    /// Stops or resumes acknowledging epochs.
    pub(super) fn withhold_acks(&mut self, withholds: bool) {
        self.withholds_acks = withholds;
    }

    /// A write has arrived. Returns the epoch it belongs to and whether it may begin now.
    pub(super) fn add(&mut self, write: PeerWriteKey) -> (u64, bool) {
        let may_start = self.epochs.len() == 1;
        let number = self.front + self.epochs.len() as u64 - 1;
        let epoch = self.epochs.back_mut().expect("one epoch is always open");
        epoch.writes += 1;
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

    /// Acknowledges the front epoch after the requested flush, and starts the next epoch's writes.
    pub(super) fn flushed(&mut self, steps: &mut Vec<Step>) {
        let epoch = self.epochs.pop_front().expect("the flushed epoch is there");
        assert!(epoch.flushing && epoch.done == epoch.writes, "only a complete epoch is flushed");
        self.front += 1;
        let barrier = epoch.barrier.expect("only a closed epoch is flushed");
        if !self.withholds_acks {
            steps.push(Step::Acknowledge(barrier, epoch.writes));
        }
        self.begin_front(steps);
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
    pub(in crate::replica) fn barriers(&self) -> usize {
        self.epochs.len() - 1
    }

    /// Epochs that are not acknowledged and have writes; for status.
    pub(in crate::replica) fn open_epochs(&self) -> usize {
        self.epochs.iter().filter(|epoch| epoch.writes > 0).count()
    }

    /// True if no received write awaits its epoch's acknowledgement.
    pub(in crate::replica) fn is_idle(&self) -> bool {
        self.epochs.iter().all(|epoch| epoch.writes == 0)
    }

    fn begin_front(&mut self, steps: &mut Vec<Step>) {
        if let Some(front) = self.epochs.front_mut() {
            steps.extend(front.waiting.drain(..).map(Step::Start));
        }
    }

    fn advance(&mut self, steps: &mut Vec<Step>) {
        while let Some(front) = self.epochs.front_mut() {
            if front.flushing || front.barrier.is_none() || front.done < front.writes {
                return;
            }
            if front.writes > 0 {
                front.flushing = true;
                steps.push(Step::Flush);
                return;
            }
            self.epochs.pop_front();
            self.front += 1;
            self.begin_front(steps);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: BarrierId = BarrierId([1, 0, 0, 0]);
    const SECOND: BarrierId = BarrierId([2, 0, 0, 0]);

    #[test]
    fn a_later_epoch_waits_for_the_flush_of_the_earlier() {
        let mut epochs = ReceiveEpochs::new();
        let mut steps = Vec::new();
        let (first, may_start) = epochs.add(PeerWriteKey(10));
        assert!(may_start);
        epochs.barrier(FIRST, &mut steps);
        let (second, may_start) = epochs.add(PeerWriteKey(11));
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
        let (first, _) = epochs.add(PeerWriteKey(10));
        let (_, _) = epochs.add(PeerWriteKey(11));
        epochs.barrier(FIRST, &mut steps);
        let (second, _) = epochs.add(PeerWriteKey(12));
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
    fn an_epoch_without_writes_is_not_acknowledged() {
        let mut epochs = ReceiveEpochs::new();
        let mut steps = Vec::new();
        epochs.barrier(FIRST, &mut steps);
        assert!(steps.is_empty() && epochs.is_idle());
    }
}
