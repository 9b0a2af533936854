//! A pure model of one backing device with a volatile cache. The simulator decides when and how operations complete.
//!
//! A completed write is in the *view* (what reads return) and in the cache. It is *stable* once a flush that started
//! after it has completed, or immediately with FUA. A power loss independently keeps, loses or tears (by sectors) each
//! write that is unstable or in flight. If any part of a write with preflush survives, its preflush has happened, also
//! on the volume's other device. A failed flush, including that of a write, fails all operations in flight except
//! reads, as in the engine.
//!
//! Invariant: no two operations in flight change the same sector (the state machine guarantees this). A read concurrent
//! with a write sees the old or the new contents.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shimai_checksums::Anchor;
use shimai_model::ids::Ticket;
use shimai_replica::action::DiskOperation;
use shimai_replica::event::DiskError;

use crate::checksums::damage::{LostWrite, closes_unflushed};
use crate::contents::{BLOCK, Contents, SECTOR, is_zero};
use crate::rng::Rng;

/// The number of unstable writes after which the cache writes the oldest back by itself.
const CACHE_WRITES_MAX: usize = 400;

/// A simulated block device with a volatile write cache.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) bytes: u64,
    /// The contents that reads return.
    pub(crate) view: Contents,
    /// The contents that survive a power loss.
    pub(crate) stable: Contents,
    /// Sectors that cannot be read until they are written again.
    pub(crate) unreadable: std::collections::BTreeSet<u64>,
    /// Every operation fails.
    pub(crate) dead: bool,
    pub(crate) lost_write: Option<LostWrite>,
    /// A checksum table whose regions must be flushed before they close.
    pub(crate) checked_table: Option<Anchor>,
    failed_reads: Vec<Span>,
    cache: VecDeque<Change>,
    in_flight: BTreeMap<u64, InFlight>,
    ended: u64,
    begun: u64,
}

/// A write or zeroing, by sectors.
#[derive(Clone, Debug)]
struct Change {
    /// The write's position in completion order.
    number: u64,
    start: u64,
    sectors: u64,
    /// The data, or `None` for zeroes.
    bytes: Option<Bytes>,
}

#[derive(Clone, Debug)]
struct InFlight {
    incarnation: u32,
    ticket: Ticket,
    operation: DiskOperation,
    /// The number of writes that had completed when this operation started.
    ended_before: u64,
    /// The number of writes that had completed on the volume's other device when this operation started.
    other_ended_before: u64,
    fails: bool,
    /// True if the operation fails because another operation's flush failed.
    fails_with_flush: bool,
    /// True if the preflush fails, so that no data is written.
    preflush_fails: bool,
    read_early: Option<Bytes>,
}

/// The outcome of a completed operation.
pub(crate) struct Completion {
    pub(crate) incarnation: u32,
    pub(crate) ticket: Ticket,
    pub(crate) result: Result<Bytes, DiskError>,
    /// The sectors that the operation may have changed.
    pub(crate) changed: Option<Span>,
    /// The other device's writes up to this number are now stable.
    pub(crate) other_stable_up_to: u64,
    /// After a failed flush, the previous view and the sectors whose cached writes were lost.
    pub(crate) lost: Option<(Contents, Vec<Span>)>,
}

/// The effects of a power loss on one device.
pub(crate) struct PowerLoss {
    /// The sectors whose contents may have changed.
    pub(crate) spans: Vec<Span>,
    /// The other device's writes up to this number were stable before the power loss.
    pub(crate) other_stable_up_to: u64,
}

/// A range of sectors, as `(start, end)` with `end` excluded.
pub(crate) type Span = (u64, u64);

impl InFlight {
    fn change(&self) -> Option<Change> {
        change_of(&self.operation).filter(|_| !self.preflush_fails)
    }

    fn other_stable_up_to(&self) -> u64 {
        match self.operation {
            DiskOperation::Write { preflush: true, .. } => self.other_ended_before,
            _ => 0,
        }
    }
}

impl Change {
    fn apply(&self, to: &mut Contents) {
        match &self.bytes {
            Some(bytes) => to.write(self.start, bytes),
            None => to.zero(self.start, self.sectors),
        }
    }

    /// Returns the parts of this change that lie outside `from..to`.
    fn without(self, from: u64, to: u64) -> impl Iterator<Item = Self> {
        let end = self.start + self.sectors;
        let parts = [(self.start, end.min(from)), (self.start.max(to), end)];
        parts.into_iter().filter(|(first, last)| first < last).map(move |(first, last)| {
            let cut = |bytes: &Bytes| {
                let range = ((first - self.start) * SECTOR) as usize..((last - self.start) * SECTOR) as usize;
                bytes.slice(range)
            };
            Self { number: self.number, start: first, sectors: last - first, bytes: self.bytes.as_ref().map(cut) }
        })
    }

    fn apply_some(&self, to: &mut Contents, rng: &mut Rng) {
        for sector in 0..self.sectors {
            if rng.coin() {
                match &self.bytes {
                    Some(bytes) => {
                        let at = (sector * SECTOR) as usize;
                        to.write(self.start + sector, &bytes.slice(at..at + SECTOR as usize));
                    }
                    None => to.zero(self.start + sector, 1),
                }
            }
        }
    }
}

/// The sectors an operation covers and whether it changes them; `None` for a flush.
pub(crate) fn span_of(operation: &DiskOperation) -> Option<(Span, bool)> {
    let span = |offset: u64, bytes: u64| (offset / SECTOR, (offset + bytes).div_ceil(SECTOR));
    match operation {
        DiskOperation::Read { offset, bytes, .. } => Some((span(*offset, *bytes), false)),
        DiskOperation::Write { offset, payload, .. } => Some((span(*offset, payload.len() as u64), true)),
        DiskOperation::Zero { offset, bytes, .. } => Some((span(*offset, *bytes), true)),
        DiskOperation::Flush { .. } => None,
    }
}

fn change_of(operation: &DiskOperation) -> Option<Change> {
    let ((start, end), changes) = span_of(operation)?;
    let bytes = match operation {
        DiskOperation::Write { payload, .. } if changes && !is_zero(payload) => Some(payload.clone()),
        _ => None,
    };
    changes.then_some(Change { number: 0, start, sectors: end - start, bytes })
}

impl Disk {
    pub(crate) fn new(bytes: u64) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Sets stable contents directly, without an I/O operation.
    pub(crate) fn prepare(&mut self, offset: u64, bytes: &Bytes) {
        self.view.write(offset / SECTOR, bytes);
        self.stable.write(offset / SECTOR, bytes);
    }

    /// Zeroes a range in the view and the stable contents, and drops its cached writes.
    pub(crate) fn erase(&mut self, (start, end): Span) {
        self.cache = std::mem::take(&mut self.cache).into_iter().flat_map(|old| old.without(start, end)).collect();
        self.view.zero(start, end - start);
        self.stable.zero(start, end - start);
    }

    /// Prepares this disk to replace `old`: continues its operation numbers, because its completions may still arrive,
    /// and clears all faults.
    pub(crate) fn continue_from(&mut self, old: &Self) {
        (self.begun, self.dead) = (old.begun, false);
        self.unreadable.clear();
    }

    /// Returns the number of completed writes.
    pub(crate) fn ended(&self) -> u64 {
        self.ended
    }

    /// How many operations have begun.
    pub(crate) fn begun(&self) -> u64 {
        self.begun
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// True if a flush is in flight.
    pub(crate) fn is_flushing(&self) -> bool {
        self.in_flight.values().any(|pending| matches!(pending.operation, DiskOperation::Flush { .. }))
    }

    /// True if an operation in flight changes data in `start..end`.
    pub(crate) fn is_changing(&self, (start, end): Span) -> bool {
        self.in_flight.values().any(|pending| {
            span_of(&pending.operation).is_some_and(|((from, to), changes)| changes && from < end && start < to)
        })
    }

    /// True if the operation reads one block of a read that has failed. With checksums, a second error would make that block
    /// a bad sector, which only the oracle of `checksums` can judge.
    pub(crate) fn repeats_failed_read(&self, operation: &DiskOperation) -> bool {
        let Some(((start, end), false)) = span_of(operation) else { return false };
        end - start == BLOCK && self.failed_reads.iter().any(|(from, to)| (*from..*to).contains(&start))
    }

    /// True if two reads of the same sectors have failed.
    pub(crate) fn has_failed_read_twice(&self) -> bool {
        self.failed_reads.iter().enumerate().any(|(index, span)| self.failed_reads[..index].contains(span))
    }

    /// Starts an operation and returns its number. The error describes how the operation violates the disk interface.
    pub(crate) fn begin(
        &mut self,
        incarnation: u32,
        ticket: Ticket,
        mut operation: DiskOperation,
        fails: bool,
        other_ended_before: u64,
        rng: &mut Rng,
    ) -> Result<u64, String> {
        if let Some((span, changes)) = span_of(&operation) {
            if span.1 * SECTOR > self.bytes {
                return Err(format!("{operation:?} extends past the end of the device"));
            }
            for other in self.in_flight.values() {
                let Some((other_span, other_changes)) = span_of(&other.operation) else { continue };
                let overlaps = span.0 < other_span.1 && other_span.0 < span.1;
                if overlaps && changes && other_changes {
                    return Err(format!("a write of sectors {span:?} begins while one of {other_span:?} is in flight"));
                }
            }
        }
        let unflushed = self.cache.iter().filter(|change| change.bytes.is_some()).map(|change| change.start);
        if self.checked_table.is_some_and(|anchor| closes_unflushed(anchor, &operation, unflushed)) {
            return Err("a checksum region closes before it is flushed".to_owned());
        }
        self.lose_write(&mut operation);
        let bad = span_of(&operation)
            .is_some_and(|((from, to), changes)| !changes && self.unreadable.range(from..to).next().is_some());
        let read_early = match span_of(&operation) {
            Some(((from, to), false)) if rng.coin() => Some(self.view.read(from, to - from)),
            _ => None,
        };
        self.begun += 1;
        let fails = fails || bad || self.dead;
        if let (true, Some((span, false))) = (fails, span_of(&operation)) {
            self.failed_reads.push(span);
        }
        let ended_before = self.ended;
        let pending = InFlight {
            incarnation,
            ticket,
            operation,
            ended_before,
            other_ended_before,
            fails,
            fails_with_flush: false,
            preflush_fails: false,
            read_early,
        };
        self.in_flight.insert(self.begun, pending);
        Ok(self.begun)
    }

    /// Completes an operation. Returns `None` if a power loss has already ended it.
    pub(crate) fn end(&mut self, number: u64, rng: &mut Rng) -> Option<Completion> {
        let mut pending = self.in_flight.remove(&number)?;
        let lost = self.lose_unflushed(&mut pending, rng);
        let changes_before = self.ended;
        let result = if pending.fails { self.end_failed(&pending, rng) } else { Ok(self.end_ok(&pending)) };
        let changed = span_of(&pending.operation).filter(|(_, changes)| *changes).map(|(span, _)| span);
        let other_stable_up_to =
            if result.is_ok() || self.ended > changes_before { pending.other_stable_up_to() } else { 0 };
        Some(Completion {
            incarnation: pending.incarnation,
            ticket: pending.ticket,
            result,
            changed,
            other_stable_up_to,
            lost,
        })
    }

    fn end_ok(&mut self, pending: &InFlight) -> Bytes {
        match &pending.operation {
            DiskOperation::Read { .. } => match (&pending.read_early, span_of(&pending.operation)) {
                (Some(bytes), _) => bytes.clone(),
                (None, Some(((from, to), _))) => self.view.read(from, to - from),
                (None, None) => Bytes::new(),
            },
            DiskOperation::Flush { .. } => {
                self.make_stable(pending.ended_before);
                Bytes::new()
            }
            DiskOperation::Write { preflush, fua, .. } => {
                if *preflush {
                    self.make_stable(pending.ended_before);
                }
                self.change(&pending.operation, *fua);
                Bytes::new()
            }
            DiskOperation::Zero { fua, .. } => {
                self.change(&pending.operation, *fua);
                Bytes::new()
            }
        }
    }

    /// Models a failed flush: the kernel reports the error once, and drops a random subset of the cached writes.
    fn lose_unflushed(&mut self, pending: &mut InFlight, rng: &mut Rng) -> Option<(Contents, Vec<Span>)> {
        if !pending.fails || self.dead || pending.fails_with_flush {
            return None;
        }
        match pending.operation {
            DiskOperation::Flush { .. } => {}
            DiskOperation::Write { preflush: true, .. } if rng.coin() => pending.preflush_fails = true,
            DiskOperation::Write { preflush: false, fua: true, .. } | DiskOperation::Zero { fua: true, .. }
                if rng.coin() => {}
            _ => return None,
        }
        let before = self.view.clone();
        let cache = std::mem::take(&mut self.cache).into_iter();
        let (kept, lost): (Vec<_>, Vec<_>) = cache.partition(|it| it.number > pending.ended_before || rng.coin());
        self.cache = kept.into();
        self.view = self.stable.clone();
        self.cache.iter().for_each(|change| change.apply(&mut self.view));
        Some((before, lost.into_iter().map(|change| (change.start, change.start + change.sectors)).collect()))
    }

    /// Fails all operations in flight except reads, after a flush of the volume has failed.
    pub(crate) fn fail_in_flight(&mut self) {
        for pending in self.in_flight.values_mut().filter(|it| !matches!(it.operation, DiskOperation::Read { .. })) {
            (pending.fails, pending.fails_with_flush) = (true, true);
            pending.preflush_fails = matches!(pending.operation, DiskOperation::Write { preflush: true, .. });
        }
    }

    /// A failed write may have reached any of its sectors; a failed flush has stored nothing.
    fn end_failed(&mut self, pending: &InFlight, rng: &mut Rng) -> Result<Bytes, DiskError> {
        if let Some(mut change) = pending.change()
            && !self.dead
        {
            if matches!(pending.operation, DiskOperation::Write { preflush: true, .. }) {
                // The write starts only after its preflush has succeeded.
                self.make_stable(pending.ended_before);
            }
            let mut after = self.view.clone();
            change.apply_some(&mut after, rng);
            change.bytes = Some(after.read(change.start, change.sectors)).filter(|bytes| !is_zero(bytes));
            self.ended += 1;
            change.number = self.ended;
            change.apply(&mut self.view);
            self.cache.push_back(change);
        }
        let (operation, offset, bytes) = match &pending.operation {
            DiskOperation::Read { offset, bytes, .. } => ("read", *offset, *bytes),
            DiskOperation::Write { offset, payload, .. } => ("write", *offset, payload.len() as u64),
            DiskOperation::Zero { offset, bytes, .. } => ("discard", *offset, *bytes),
            DiskOperation::Flush { .. } => ("flush", 0, 0),
        };
        Err(DiskError { operation, offset, bytes, reason: "Input/output error (simulated)".into() })
    }

    fn change(&mut self, operation: &DiskOperation, fua: bool) {
        let Some(mut change) = change_of(operation) else { return };
        self.ended += 1;
        change.number = self.ended;
        let end = change.start + change.sectors;
        let written: Vec<u64> = self.unreadable.range(change.start..end).copied().collect();
        written.iter().for_each(|sector| {
            self.unreadable.remove(sector);
        });
        change.apply(&mut self.view);
        if fua {
            // Older unstable versions of these sectors must not come back over the stable one.
            if self.cache.iter().any(|old| old.start < end && change.start < old.start + old.sectors) {
                let old = std::mem::take(&mut self.cache);
                self.cache = old.into_iter().flat_map(|old| old.without(change.start, end)).collect();
            }
            change.apply(&mut self.stable);
        } else {
            self.cache.push_back(change);
            if self.cache.len() > CACHE_WRITES_MAX
                && let Some(oldest) = self.cache.pop_front()
            {
                oldest.apply(&mut self.stable);
            }
        }
    }

    /// Makes the cached writes up to number `up_to` stable.
    pub(crate) fn make_stable(&mut self, up_to: u64) {
        while self.cache.front().is_some_and(|change| change.number <= up_to) {
            if let Some(change) = self.cache.pop_front() {
                change.apply(&mut self.stable);
            }
        }
    }

    /// Simulates a power loss.
    pub(crate) fn lose_power(&mut self, rng: &mut Rng) -> PowerLoss {
        let loss = self.lose_cache(rng);
        self.view = self.stable.clone();
        loss
    }

    /// Returns the contents that a power loss now could leave, given that writes up to `proven` are stable. Also
    /// returns the number of the other device's writes that this proves stable.
    pub(crate) fn fork(&self, proven: u64, rng: &mut Rng) -> (Cow<'_, Contents>, u64) {
        if self.cache.is_empty() && self.is_idle() {
            return (Cow::Borrowed(&self.stable), 0);
        }
        let stable = self.stable.clone();
        let cache = self.cache.clone();
        let in_flight = self.in_flight.clone();
        let mut fork = Self { stable, cache, in_flight, ..Self::default() };
        fork.make_stable(proven);
        let other_stable_up_to = fork.lose_cache(rng).other_stable_up_to;
        (Cow::Owned(fork.stable), other_stable_up_to)
    }

    fn lose_cache(&mut self, rng: &mut Rng) -> PowerLoss {
        let keep = *rng.pick(&[0, 0, 100, 500, 900, 1000]);
        let mut survivors: Vec<(Change, WriteOutcome)> = Vec::new();
        let mut proven = 0;
        let mut other_stable_up_to = 0;
        for pending in std::mem::take(&mut self.in_flight).into_values() {
            let Some(change) = pending.change() else { continue };
            let outcome = Self::outcome(keep, rng);
            if outcome != WriteOutcome::Lost && matches!(pending.operation, DiskOperation::Write { preflush: true, .. })
            {
                proven = proven.max(pending.ended_before);
                other_stable_up_to = other_stable_up_to.max(pending.other_stable_up_to());
            }
            survivors.push((change, outcome));
        }
        self.make_stable(proven);
        let mut changed = Vec::new();
        let cached: Vec<Change> = self.cache.drain(..).collect();
        for change in cached {
            changed.push((change.start, change.start + change.sectors));
            let outcome = Self::outcome(keep, rng);
            self.apply_outcome(&change, outcome, rng);
        }
        for (change, outcome) in survivors {
            changed.push((change.start, change.start + change.sectors));
            self.apply_outcome(&change, outcome, rng);
        }
        PowerLoss { spans: changed, other_stable_up_to }
    }

    fn outcome(keep: u64, rng: &mut Rng) -> WriteOutcome {
        match rng.chance(keep) {
            true => WriteOutcome::Kept,
            false if keep > 0 && rng.chance(300) => WriteOutcome::Torn,
            false => WriteOutcome::Lost,
        }
    }

    fn apply_outcome(&mut self, change: &Change, outcome: WriteOutcome, rng: &mut Rng) {
        match outcome {
            WriteOutcome::Kept => change.apply(&mut self.stable),
            WriteOutcome::Torn => change.apply_some(&mut self.stable, rng),
            WriteOutcome::Lost => {}
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteOutcome {
    Kept,
    Torn,
    Lost,
}

#[cfg(test)]
mod tests {
    use shimai_replica::action::Area;

    use super::*;

    fn write(value: u8, preflush: bool, fua: bool, offset: u64) -> DiskOperation {
        DiskOperation::Write { area: Area::Data, offset, payload: Bytes::from(vec![value; 4096]), preflush, fua }
    }

    fn run(disk: &mut Disk, operation: DiskOperation, rng: &mut Rng) {
        let number = disk.begin(1, Ticket(1), operation, false, 0, rng).expect("legal");
        assert!(disk.end(number, rng).is_some_and(|ended| ended.result.is_ok()));
    }

    #[test]
    fn flushed_and_forced_writes_survive_and_others_sometimes_do_not() {
        let mut lost = 0;
        let mut torn = 0;
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut disk = Disk::new(1 << 20);
            run(&mut disk, write(1, false, false, 0), &mut rng);
            run(&mut disk, DiskOperation::Flush { area: Area::Data }, &mut rng);
            run(&mut disk, write(2, false, true, 8192), &mut rng);
            run(&mut disk, write(3, false, false, 16384), &mut rng);
            disk.lose_power(&mut rng);
            assert_eq!(disk.view.read(0, 1)[0], 1);
            assert_eq!(disk.view.read(16, 1)[0], 2);
            let third = disk.view.read(32, 8);
            lost += u32::from(third.iter().all(|&byte| byte == 0));
            torn += u32::from(third.contains(&0) && third.contains(&3));
        }
        assert!(lost > 50 && torn > 5, "lost {lost}, torn {torn}");
    }

    #[test]
    fn a_surviving_write_with_preflush_proves_the_flush() {
        for seed in 0..300 {
            let mut rng = Rng::new(seed);
            let mut disk = Disk::new(1 << 20);
            run(&mut disk, write(1, false, false, 0), &mut rng);
            disk.begin(1, Ticket(2), write(2, true, true, 8192), false, 0, &mut rng).expect("legal");
            disk.lose_power(&mut rng);
            let survived = disk.view.read(16, 8).contains(&2);
            assert!(!survived || disk.view.read(0, 8).iter().all(|&byte| byte == 1));
        }
    }

    #[test]
    fn overlapping_writes_are_refused() {
        let mut rng = Rng::new(1);
        let mut disk = Disk::new(1 << 20);
        disk.begin(1, Ticket(1), write(1, false, false, 0), false, 0, &mut rng).expect("the first write is accepted");
        assert!(disk.begin(1, Ticket(2), write(1, false, false, 2048), false, 0, &mut rng).is_err());
        let read = DiskOperation::Read { area: Area::Data, offset: 0, bytes: 512 };
        assert!(disk.begin(1, Ticket(3), read, false, 0, &mut rng).is_ok(), "a read may overlap a write");
    }
}
