//! The activity log: tracks the extents that may differ between the local disk and the peer after a crash.
//!
//! Before the first write to a cold extent, a record that lists it must be durable. After a crash only the listed
//! extents are resynced. More slots mean fewer records but a longer resync.
//!
//! ```text
//! begin ──► Hot: every extent is in a committed slot; they are pinned until complete
//!      └──► Queued ── next_record ──► caller makes evicted extents' bitmap pages durable, writes the record
//!                         ▲                                  │
//!                         └── record_failed ◄────────────────┴──► record_written: admitted (pinned)
//! ```
//!
//! Call [`ActivityLog::next_record`] after each `Queued`, `complete`, `record_written` and `cancel`.
//!
//! Requests are admitted in order, except that one with only hot extents does not wait behind one that needs a record.
//! To prevent starvation, at most [`BYPASS_MAX`] hot requests may overtake a request that found no slot to evict.
//!
//! Invariants: while recording, a write begins only in a hot extent; an extent is evicted only when no request is in
//! it; an extent has one slot; at most one record is being written.
//!
//! `metadata::activity_record` encodes the records, and the caller writes them. `automatic` has the policy of a log without
//! `al-extents`.

mod automatic;
mod idle;
mod index;
mod plan;
mod sequential;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use shimai_model::units::ExtentIndex;

use self::automatic::Automatic;
pub use self::automatic::{Retention, TICK};
use self::idle::IdleSlots;
use self::index::SlotIndex;
pub use self::plan::{CONTEXT_MAX, Plan, UPDATES_MAX};

/// The fewest slots a log may have, DRBD's lower limit. More than one record's worth of changes, so that any one request
/// fits when nothing else is in flight.
pub const SLOTS_MIN: u16 = 67;
/// The most slots: slot numbers from 65534 on mean "unused" on disk.
pub const SLOTS_MAX: u16 = 65534;
/// How many hot requests may pass one that found no slot to evict. Large enough that a full queue of the fastest client
/// drains meanwhile, small enough that the wait stays within some tens of milliseconds.
pub const BYPASS_MAX: u32 = 256;

/// The result of [`ActivityLog::begin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// Every extent is pinned; the write may go to disk and peers now.
    Hot,
    /// The request waits for a record. Its token will appear in a later `admitted` list.
    Queued,
}

/// Whether extents need records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The normal mode: a write to a cold extent needs a record first.
    #[default]
    Recording,
    /// No records are written: all bitmap bits are set anyway, or the operator chose a full resync after a crash.
    /// Extents are still pinned, because records must list them when recording resumes.
    Disabled,
}

/// Activity log statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Records that were written.
    pub records: u64,
    /// Slot changes in those records.
    pub updates: u64,
    /// Requests that were hot at once.
    pub hits: u64,
    /// Requests that had to wait.
    pub misses: u64,
}

#[derive(Clone, Copy, Debug)]
struct WaitingRequest {
    token: u64,
    first: ExtentIndex,
    last: ExtentIndex,
}

/// A waiting request that needs slots while all are pinned, and how many hot requests passed it since.
#[derive(Clone, Copy, Debug)]
struct StarvedRequest {
    token: u64,
    bypassed: u32,
}

/// The activity log of one volume.
#[derive(Clone, Debug)]
pub struct ActivityLog {
    mode: Mode,
    /// The extent in each slot, according to the last durable record.
    slots: Vec<Option<ExtentIndex>>,
    /// The slot of each hot extent. Excludes extents that the planned record evicts.
    slot_of: SlotIndex,
    /// Requests in flight per slot.
    pins: Vec<u32>,
    /// Requests in flight per extent that has no slot, begun while recording was off. Records must list these extents
    /// when it resumes.
    unslotted_pins: BTreeMap<ExtentIndex, u32>,
    /// Committed slots whose extent is not pinned.
    idle: IdleSlots,
    /// Empty slots; the last one is used next.
    free: Vec<u16>,
    waiting: VecDeque<WaitingRequest>,
    /// The record being written.
    plan: Option<Plan>,
    /// The number of the next record.
    number: u32,
    /// The first slot of the next record's context.
    context_start: u16,
    /// The waiting request that last found no slot to evict.
    starving: Option<StarvedRequest>,
    counters: Counters,
    /// The number of slots to which the table may grow.
    slots_max: u16,
    /// The slots that the planned record empties.
    retiring: Vec<u16>,
    automatic: Option<Automatic>,
}

impl ActivityLog {
    /// An empty log; `next_number` may be anything when the ring on disk is freshly initialised, since the place in the
    /// ring follows from the number alone.
    #[must_use]
    pub fn new(slots: u16, next_number: u32) -> Self {
        assert!((SLOTS_MIN..=SLOTS_MAX).contains(&slots), "the configuration parser clamps the number of slots");
        Self {
            mode: Mode::Recording,
            slots: vec![None; slots.into()],
            slot_of: SlotIndex::new(slots),
            pins: vec![0; slots.into()],
            unslotted_pins: BTreeMap::new(),
            idle: IdleSlots::new(slots),
            free: (0..slots).rev().collect(),
            waiting: VecDeque::new(),
            plan: None,
            number: next_number,
            context_start: 0,
            starving: None,
            counters: Counters::default(),
            slots_max: slots,
            retiring: Vec::new(),
            automatic: None,
        }
    }

    /// Requests admission for a write to the extents `first..=last` (at most [`UPDATES_MAX`]). Pins them if all are
    /// hot, otherwise queues `token`.
    pub fn begin(&mut self, token: u64, first: ExtentIndex, last: ExtentIndex) -> Begin {
        assert!(first <= last && (last.0 - first.0) < UPDATES_MAX as u32, "a request's extents must fit in one record");
        if self.may_bypass() && self.is_admissible(first, last) {
            self.counters.hits += 1;
            self.count_bypass();
            self.pin(first, last);
            return Begin::Hot;
        }
        self.counters.misses += 1;
        self.waiting.push_back(WaitingRequest { token, first, last });
        Begin::Queued
    }

    /// Unpins the extents of a write that is durable locally and settled with every peer.
    pub fn complete(&mut self, first: ExtentIndex, last: ExtentIndex) {
        for extent in extents(first, last) {
            let slot = self.slot_of.get(extent);
            let pins = self.pins_of(extent, slot);
            *pins = pins.checked_sub(1).expect("only a begun request completes");
            match slot {
                _ if *pins > 0 => {}
                Some(slot) => self.idle.push(slot),
                None => drop(self.unslotted_pins.remove(&extent)),
            }
        }
    }

    /// Removes a queued request. Returns false if none has this token.
    pub fn cancel(&mut self, token: u64) -> bool {
        let position = self.waiting.iter().position(|waiting| waiting.token == token);
        self.starving.take_if(|starving| starving.token == token);
        position.and_then(|position| self.waiting.remove(position)).is_some()
    }

    /// Switches recording off or on. Queued requests stay queued and still get records; call [`Self::admit_waiting`] to
    /// admit them at once.
    pub fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
    }

    /// The activity log's current mode.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Pins every waiting request that may begin and appends its token to `admitted`, in order.
    pub fn admit_waiting(&mut self, admitted: &mut Vec<u64>) {
        for waiting in std::mem::take(&mut self.waiting) {
            let is_starving = self.starving.is_some_and(|starving| starving.token == waiting.token);
            if !(is_starving || self.may_bypass()) || !self.is_admissible(waiting.first, waiting.last) {
                self.waiting.push_back(waiting);
                continue;
            }
            if is_starving {
                self.starving = None;
            }
            self.count_bypass();
            self.pin(waiting.first, waiting.last);
            admitted.push(waiting.token);
        }
    }

    /// How many requests wait.
    #[must_use]
    pub fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    /// The extents that may be written without a record.
    pub fn hot_extents(&self) -> impl Iterator<Item = ExtentIndex> + '_ {
        self.named_extents().filter(|extent| self.slot_of.contains(*extent))
    }

    /// The extents listed as of the last durable record, including those about to be evicted. A flush precedes each
    /// record that evicts, so only these can have been written since the last successful flush.
    pub fn named_extents(&self) -> impl Iterator<Item = ExtentIndex> + '_ {
        self.slots.iter().flatten().copied()
    }

    /// How many extents have a write in flight.
    #[must_use]
    pub fn pinned_count(&self) -> usize {
        self.slot_of.len() - self.idle.len() + self.unslotted_pins.len()
    }

    /// Whether at least half of the slots cannot be evicted now.
    pub fn is_half_pinned(&self) -> bool {
        2 * self.pinned_count() >= usize::from(self.slots_max)
    }

    /// The statistics so far.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Whether a durable record lists every extent with a write in flight. After recording resumes, the caller must
    /// treat the whole volume as out of sync until this is true.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.unslotted_pins.is_empty()
    }

    fn is_admissible(&self, first: ExtentIndex, last: ExtentIndex) -> bool {
        self.mode == Mode::Disabled || extents(first, last).all(|extent| self.slot_of.contains(extent))
    }

    /// Whether a hot request may begin although some other waits for slots.
    fn may_bypass(&self) -> bool {
        self.starving.is_none_or(|starving| starving.bypassed < BYPASS_MAX)
    }

    fn count_bypass(&mut self) {
        if let Some(starving) = &mut self.starving {
            starving.bypassed += 1;
        }
    }

    fn pin(&mut self, first: ExtentIndex, last: ExtentIndex) {
        for extent in extents(first, last) {
            let slot = self.slot_of.get(extent);
            let pins = self.pins_of(extent, slot);
            *pins += 1;
            if let (1, Some(slot)) = (*pins, slot) {
                self.idle.remove(slot);
            }
        }
    }

    fn pins_of(&mut self, extent: ExtentIndex, slot: Option<u16>) -> &mut u32 {
        match slot {
            Some(slot) => &mut self.pins[usize::from(slot)],
            None => self.unslotted_pins.entry(extent).or_default(),
        }
    }

    /// Asserts the invariants; slow.
    pub fn check(&self) {
        let hot =
            (0..).zip(&self.slots).filter(|&(slot, extent)| extent.and_then(|it| self.slot_of.get(it)) == Some(slot));
        let mut found = 0;
        for (slot, _) in hot.take(self.slot_of.len()) {
            assert_eq!(
                self.idle.contains(slot),
                self.pins[usize::from(slot)] == 0,
                "idle means committed and unpinned"
            );
            found += 1;
        }
        assert_eq!(found, self.slot_of.len(), "the index points at each extent's slot");
        assert!(
            self.unslotted_pins.keys().all(|extent| !self.slot_of.contains(*extent)),
            "an extent with unslotted pins must not have a slot"
        );
        assert!(self.unslotted_pins.values().all(|&pins| pins > 0), "an unslotted extent must be pinned");
        let changing = self.plan.as_ref().map_or(0, |plan| plan.updates.len()) + self.retiring.len();
        assert_eq!(self.slot_of.len() + self.free.len() + changing, self.slots.len(), "each slot is in one place");
        assert_eq!(self.idle.len(), self.idle.iter().count(), "the idle list's length must match its links");
        self.check_plan();
    }

    fn check_plan(&self) {
        let Some(plan) = &self.plan else { return };
        let changes = plan.updates.len() + self.retiring.len();
        assert!((1..=UPDATES_MAX).contains(&changes), "a record names 1 to 64 changes");
        assert!(self.retiring.iter().all(|slot| self.pins[usize::from(*slot)] == 0), "a retiring slot is not pinned");
        for &(slot, extent) in &plan.updates {
            assert!(!self.slot_of.contains(extent), "an extent being activated must not be active yet");
            assert_eq!(self.pins[usize::from(slot)], 0, "a slot being evicted must not be pinned");
            assert!(
                !self.idle.contains(slot) && !self.free.contains(&slot),
                "a slot being changed must be neither idle nor free"
            );
        }
    }
}

fn extents(first: ExtentIndex, last: ExtentIndex) -> impl Iterator<Item = ExtentIndex> {
    (first.0..=last.0).map(ExtentIndex)
}
