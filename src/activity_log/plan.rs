//! Plans activity log records: which extents get slots, which are evicted, and what changes once a record is durable.

use std::collections::BTreeSet;

use shimai_model::units::ExtentIndex;

use super::{ActivityLog, Automatic, Mode, StarvedRequest, extents};

/// The maximum number of slot changes in one record.
pub const UPDATES_MAX: usize = 64;
/// The maximum number of context slots in one record. Each record repeats a window of slots, so that a wrapped ring
/// still describes every slot.
pub const CONTEXT_MAX: u16 = 919;

/// An activity log record to write. The caller must make it durable, and flush before it if it evicts an extent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The record's number; its place in the ring follows from it.
    pub number: u32,
    /// Slots that change, with their new extent.
    pub updates: Vec<(u16, ExtentIndex)>,
    /// How many slots the log has.
    pub slots: u16,
    /// The first slot of the context.
    pub context_start: u16,
    /// The contents of the slots from `context_start`, before this record's updates.
    pub context: Vec<Option<ExtentIndex>>,
    /// Extents that lose their slot. Their bitmap pages, for all peers, must be durable before this record is written,
    /// because nothing else then records the writes to them.
    pub evicted: Vec<ExtentIndex>,
}

impl ActivityLog {
    /// Plans the next record. `None` if one is being written, none is needed, or no slot is available for the first
    /// queued request.
    pub fn next_record(&mut self) -> Option<Plan> {
        if self.is_content() || self.plan.is_some() {
            return None;
        }
        self.grow_if_needed();
        let (mut wanted, kept) = self.choose_extents();
        self.add_expected(&mut wanted, &kept);
        let (updates, mut evicted) = self.assign_slots(wanted, &kept);
        self.retire(updates.len(), &kept, &mut evicted);
        if updates.is_empty() && evicted.is_empty() {
            return None;
        }
        let context = self.context();
        let plan = Plan {
            number: self.number,
            updates,
            slots: self.slots.len() as u16,
            context_start: self.context_start,
            context,
            evicted,
        };
        self.plan = Some(plan.clone());
        Some(plan)
    }

    /// Whether no request or extent needs a record.
    #[must_use]
    pub fn is_content(&self) -> bool {
        self.waiting.is_empty()
            && self.unslotted_pins.is_empty()
            && self.starving.is_none()
            && !self.automatic.as_ref().is_some_and(Automatic::has_work)
    }

    /// Reports that the planned record is durable, which makes its extents hot. Pins the requests that may now begin,
    /// and appends their tokens to `admitted` in order.
    pub fn record_written(&mut self, admitted: &mut Vec<u64>) {
        let plan = self.plan.take().expect("a record was being written");
        self.counters.records += 1;
        self.counters.updates += plan.updates.len() as u64;
        for &(slot, extent) in &plan.updates {
            self.slots[usize::from(slot)] = Some(extent);
            self.slot_of.insert(extent, slot);
            match self.unslotted_pins.remove(&extent) {
                Some(pins) => self.pins[usize::from(slot)] = pins,
                None => self.idle.push(slot),
            }
        }
        self.free_retired_slots();
        self.number = plan.number.wrapping_add(1);
        self.context_start = match plan.context_start + plan.context.len() as u16 {
            end if end >= plan.slots => 0,
            end => end,
        };
        self.admit_waiting(admitted);
    }

    /// Reports that writing the planned record failed. It may or may not be on disk, so its slots become empty and
    /// neither the evicted nor the new extents are hot, which is safe in both cases. The next record reuses its number
    /// and position, so the ring never has two damaged blocks.
    pub fn record_failed(&mut self) {
        let plan = self.plan.take().expect("a record was being written");
        self.free_retired_slots();
        for &(slot, _) in plan.updates.iter().rev() {
            self.slots[usize::from(slot)] = None;
            self.free.push(slot);
        }
    }

    /// Chooses the extents to add in the next record, in order. Also returns all extents of the requests that it
    /// serves, which must not be evicted.
    fn choose_extents(&mut self) -> (Vec<ExtentIndex>, BTreeSet<ExtentIndex>) {
        let mut wanted = Vec::new();
        let mut kept = BTreeSet::new();
        if self.mode == Mode::Recording {
            wanted.extend(self.unslotted_pins.keys().copied().take(UPDATES_MAX.min(self.free.len() + self.idle.len())));
            kept.extend(&wanted);
        }
        let mut evictable = self.idle.len();
        let starving = self.starving.take();
        for waiting in &self.waiting {
            let added: Vec<ExtentIndex> =
                extents(waiting.first, waiting.last).filter(|extent| !kept.contains(extent)).collect();
            let cold = added.iter().copied().filter(|extent| !self.slot_of.contains(*extent));
            let needed = wanted.len() + cold.clone().count();
            let staying = added.iter().filter(|&extent| self.is_idle(*extent)).count();
            if needed > UPDATES_MAX {
                break;
            }
            if needed > self.free.len() + evictable - staying {
                let fresh = StarvedRequest { token: waiting.token, bypassed: 0 };
                self.starving = starving.filter(|starving| starving.token == waiting.token).or(Some(fresh));
                break;
            }
            wanted.extend(cold);
            evictable -= staying;
            kept.extend(added);
        }
        (wanted, kept)
    }

    fn is_idle(&self, extent: ExtentIndex) -> bool {
        self.slot_of.get(extent).is_some_and(|slot| self.idle.contains(slot))
    }

    /// Gives each wanted extent a slot: empty ones first, then the least recently used ones whose extent may go.
    fn assign_slots(
        &mut self,
        wanted: Vec<ExtentIndex>,
        kept: &BTreeSet<ExtentIndex>,
    ) -> (Vec<(u16, ExtentIndex)>, Vec<ExtentIndex>) {
        let from_free = wanted.len().min(self.free.len());
        let mut chosen: Vec<u16> =
            (0..from_free).map(|_| self.free.pop().expect("the free slots were counted above")).collect();
        let may_evict = |slot: &u16| self.slots[usize::from(*slot)].is_some_and(|extent| !kept.contains(&extent));
        let reused: Vec<u16> = self.idle.iter().filter(may_evict).take(wanted.len() - from_free).collect();
        let mut evicted = Vec::with_capacity(reused.len());
        for &slot in &reused {
            let extent = self.slots[usize::from(slot)].expect("an idle slot holds an extent");
            self.slot_of.remove(extent);
            self.idle.remove(slot);
            evicted.push(extent);
        }
        chosen.extend(reused);
        assert_eq!(chosen.len(), wanted.len(), "slots were counted before extents were picked");
        (chosen.into_iter().zip(wanted).collect(), evicted)
    }

    /// The window of slot contents that the next record repeats.
    fn context(&self) -> Vec<Option<ExtentIndex>> {
        self.slots.iter().skip(self.context_start.into()).take(CONTEXT_MAX.into()).copied().collect()
    }
}
