//! The policy of an activity log without `al-extents`: it lists what was written recently, and what will be written next.
//!
//! - The table of slots grows with the workload, up to what the ring on disk can describe.
//! - An extent is *retired*, which empties its slot, after [`UNUSED_TICKS`] without a write to it, or after
//!   [`QUIET_TICKS`] without a write to the volume. The latest extents stay longer, within the limits of [`Retention`].
//! - A full table retires a batch of extents at once, so that most records remove nothing and need no preflush.
//! - *Expected* extents get a slot although no request waits for them.
//!
//! Invariants: retiring is an eviction, with the same rules. An expected extent is hot only once its record is durable.
//! [`Retention`] bounds what a crash resyncs beyond the extents of the last minute.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use shimai_model::mutants::Mutant;
use shimai_model::units::{EXTENT_SECTORS, ExtentIndex, SectorRange};

use super::index::SlotIndex;
use super::sequential::SequentialWriters;
use super::{ActivityLog, SLOTS_MIN, UPDATES_MAX};

/// The interval of [`ActivityLog::tick`].
pub const TICK: Duration = Duration::from_secs(5);
/// A minute. Logging an extent again then costs at most one record per minute.
const UNUSED_TICKS: u32 = 12;
/// 15 s, which is longer than the commit interval of ext4.
const QUIET_TICKS: u32 = 3;
/// The most expected extents that wait for a record. Further ones are logged when their writes arrive.
const EXPECTED_MAX: usize = 4 * UPDATES_MAX;
/// The end of an extent, in which a write has the next extent logged: 512 KiB, or four queues of 32 writes of 4 KiB.
const TAIL_SECTORS: u64 = EXTENT_SECTORS / 8;

/// How many of the most recently used extents stay logged although they are due to retire, and for how long.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    extents: usize,
    /// Replaces `extents` while the whole volume is not written.
    quiet_extents: usize,
    ticks: u32,
}

impl Default for Retention {
    /// 16 GiB, or 256 MiB of a quiet volume, for ten minutes. At 20 random writes a second over 8 GiB, 0.3 % of the writes
    /// come later than that after the previous one to their extent.
    fn default() -> Self {
        Self { extents: 4096, quiet_extents: 64, ticks: 120 }
    }
}

impl Retention {
    /// Keeps no extent that is due to retire.
    pub const NONE: Self = Self { extents: 0, quiet_extents: 0, ticks: 0 };

    /// Limits that a simulation of a few extents and seconds reaches. The smallest log keeps nothing.
    pub fn scaled_down(slots_max: u16) -> Self {
        let extents = usize::from(slots_max.saturating_sub(SLOTS_MIN)).min(8);
        Self { extents, quiet_extents: extents / 4, ticks: UNUSED_TICKS + 2 }
    }
}

/// The extents that a tick retires, by the tick in which they became idle.
#[derive(Clone, Copy, Debug)]
struct Expiry {
    all_before: u32,
    /// Applies only while more than `retained` extents are idle.
    surplus_before: u32,
    retained: usize,
}

impl Expiry {
    fn includes(self, idle_since: u32, idle_count: usize) -> bool {
        let is_retained =
            idle_count <= self.retained && !Mutant::NoExtentIsRetained.active() || Mutant::RetentionHasNoLimit.active();
        idle_since < if is_retained { self.all_before } else { self.surplus_before }
    }
}

/// The state that only an automatic log has.
#[derive(Clone, Debug, Default)]
pub(super) struct Automatic {
    writers: SequentialWriters,
    expected: BTreeSet<ExtentIndex>,
    retention: Retention,
    /// Set while extents are being retired.
    expiry: Option<Expiry>,
}

impl Automatic {
    /// True if a record may be due although no request waits.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        self.expiry.is_some() || !self.expected.is_empty()
    }
}

impl ActivityLog {
    /// An empty automatic log that may grow to `slots_max` slots, for a freshly initialised ring.
    pub fn automatic(slots_max: u16) -> Self {
        Self { automatic: Some(Automatic::default()), slots_max: slots_max.max(SLOTS_MIN), ..Self::new(SLOTS_MIN, 0) }
    }

    /// Sets the limits of an automatic log from the next tick on.
    pub fn set_retention(&mut self, retention: Retention) {
        if let Some(automatic) = &mut self.automatic {
            automatic.retention = retention;
        }
    }

    pub fn is_automatic(&self) -> bool {
        self.automatic.is_some()
    }

    /// Notes a write that ends in `last`, and expects the next extents of a sequential writer.
    #[inline]
    pub fn predict_after(&mut self, last: ExtentIndex, volume_extents: u32) {
        if let Some(ahead) = self.automatic.as_mut().and_then(|automatic| automatic.writers.on_write(last))
            && !Mutant::NoLoggingAhead.active()
        {
            self.expect_writes(ahead.start..ahead.end.min(volume_extents));
        }
    }

    /// As [`Self::predict_after`], and also expects the next extent if the write is near the end of a hot one.
    ///
    /// That rule has no state, so it serves any number of small writers, however slow, from their first extent on.
    #[inline]
    pub fn predict_after_write(&mut self, range: SectorRange, volume_extents: u32) {
        let (_, last) = range.extents();
        self.predict_after(last, volume_extents);
        let next = last.0 + 1;
        let is_in_tail = range.end().0 + TAIL_SECTORS > u64::from(next) * EXTENT_SECTORS;
        let is_off = Mutant::NoLoggingAhead.active() || Mutant::ExtentTailLogsNothing.active();
        if is_in_tail && next < volume_extents && self.slot_of.contains(last) && !is_off {
            self.expect_writes(next..next + 1);
        }
    }

    /// Has an automatic log list these extents soon, as far as it has room.
    pub fn expect_writes(&mut self, extents: Range<u32>) {
        let Some(automatic) = &mut self.automatic else { return };
        let extents = extents.take(EXPECTED_MAX - automatic.expected.len()).map(ExtentIndex);
        automatic.expected.extend(extents.filter(|extent| !self.slot_of.contains(*extent)));
    }

    /// True if [`Self::tick`] must be called: the log is automatic and has a hot extent.
    pub fn needs_ticks(&self) -> bool {
        self.is_automatic() && self.slot_of.len() > 0
    }

    /// Ages the idle extents. Call [`Self::next_record`] afterwards.
    pub fn tick(&mut self) {
        let now = self.idle.tick();
        let is_quiet = self.pinned_count() == 0 && self.idle.latest_since().is_some_and(|it| now - it > QUIET_TICKS);
        if let Some(automatic) = self.automatic.as_mut().filter(|_| !Mutant::IdleExtentsStayLogged.active()) {
            let Retention { extents, quiet_extents, ticks } = automatic.retention;
            let (surplus_before, retained) =
                if is_quiet { (now, quiet_extents) } else { (now.saturating_sub(UNUSED_TICKS), extents) };
            automatic.expiry = Some(Expiry { all_before: now.saturating_sub(ticks), surplus_before, retained });
        }
    }

    /// The slots that the planned record empties, besides its updates. Their extents are among the evicted ones.
    pub fn retiring_slots(&self) -> &[u16] {
        &self.retiring
    }

    /// Doubles the table if the next record could run out of empty slots. No record may be planned.
    ///
    /// The ring still describes every slot: a new slot is first named by an update, and the context reaches that slot
    /// before the ring overwrites the update.
    pub(super) fn grow_if_needed(&mut self) {
        let old = self.slots.len() as u16;
        if self.free.len() >= UPDATES_MAX || old == self.slots_max {
            return;
        }
        let new = old.saturating_mul(2).min(self.slots_max);
        self.slots.resize(new.into(), None);
        self.pins.resize(new.into(), 0);
        self.idle.grow(new);
        self.free.extend((old..new).rev());
        self.slot_of = SlotIndex::new(new);
        for (slot, extent) in (0..old).zip(&self.slots) {
            if let Some(extent) = extent {
                self.slot_of.insert(*extent, slot);
            }
        }
    }

    /// Adds expected extents to those that the next record lists. `kept` has the extents of the requests that it serves.
    pub(super) fn add_expected(&mut self, wanted: &mut Vec<ExtentIndex>, kept: &BTreeSet<ExtentIndex>) {
        let Some(automatic) = &mut self.automatic else { return };
        let evictable = self.idle.len().saturating_sub(kept.len());
        let room = if self.starving.is_some() { 0 } else { self.free.len() + evictable };
        while wanted.len() < UPDATES_MAX
            && let Some(extent) = automatic.expected.pop_first()
        {
            if wanted.len() < room && !kept.contains(&extent) && !self.slot_of.contains(extent) {
                wanted.push(extent);
            }
        }
    }

    /// Uses the rest of a record with so many `updates` to retire extents, and appends them to `evicted`.
    pub(super) fn retire(&mut self, updates: usize, kept: &BTreeSet<ExtentIndex>, evicted: &mut Vec<ExtentIndex>) {
        let Some(automatic) = &mut self.automatic else { return };
        let room = UPDATES_MAX - updates;
        // A record that evicts has a preflush anyway.
        let spare = if evicted.is_empty() { 0 } else { self.slots.len() / 8 };
        for slot in self.idle.iter() {
            let idle_count = self.idle.len() - self.retiring.len();
            let is_due = automatic.expiry.is_some_and(|expiry| expiry.includes(self.idle.since(slot), idle_count));
            if self.retiring.len() == room || self.retiring.len() >= spare && !is_due {
                break;
            }
            let extent = self.slots[usize::from(slot)].expect("an idle slot holds an extent");
            if !kept.contains(&extent) {
                self.slot_of.remove(extent);
                self.retiring.push(slot);
                evicted.push(extent);
            }
        }
        self.retiring.iter().for_each(|slot| self.idle.remove(*slot));
        if self.retiring.len() < room {
            automatic.expiry = None;
        }
    }

    /// Empties the slots that the finished record has retired.
    pub(super) fn free_retired_slots(&mut self) {
        for slot in self.retiring.drain(..) {
            self.slots[usize::from(slot)] = None;
            self.free.push(slot);
        }
    }
}
