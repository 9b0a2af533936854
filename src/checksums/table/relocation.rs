//! Moves the table to the new end of a disk that has grown, while requests continue.
//!
//! ```text
//!   copy each region ─► flush ─► the owner stores the new anchor ─► I/O at the old place ends ─► the space is free
//! ```
//!
//! Until the new anchor is durable, every write of a page or of the map goes to both places, so either anchor is valid
//! after a crash. Only the page writes of the one region that is being copied wait.

use bytes::Bytes;

use super::Table;
use super::regions::Contents;
use super::transfers::Purpose;
use crate::Anchor;
use crate::interface::Io;

/// How far a move has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveStage {
    Copying,
    /// The new place is complete. The owner must make this anchor durable, and then call `finish_move`.
    Copied(Anchor),
    /// Operations on the old place are still in flight.
    Leaving,
}

#[derive(Debug)]
pub(super) struct Relocation {
    target: Anchor,
    next_region: u64,
    step: Step,
    /// True if a failed flush may have left the open regions different at the two places.
    may_differ: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Next,
    Reading(u64),
    Writing(u64),
    /// Holds the number of the commit.
    Flushing(u64),
    Copied,
    Leaving,
}

impl Table {
    /// Starts a move to a place that does not overlap the current one.
    pub(crate) fn begin_move(&mut self, target: Anchor) {
        self.relocation = Some(Relocation { target, next_region: 0, step: Step::Next, may_differ: false });
        self.regions.rewrite(target.regions());
        self.has_work = true;
    }

    pub(crate) fn move_stage(&self) -> Option<MoveStage> {
        self.relocation.as_ref().map(|relocation| match relocation.step {
            Step::Copied => MoveStage::Copied(relocation.target),
            Step::Leaving => MoveStage::Leaving,
            _ => MoveStage::Copying,
        })
    }

    /// Gives up a move whose anchor was not stored. No other move may follow on this attach.
    pub(crate) fn cancel_move(&mut self) {
        (self.relocation, self.has_work) = (None, true);
    }

    pub(crate) fn finish_move(&mut self) {
        if let Some(relocation) = &mut self.relocation {
            (self.anchor, relocation.step, self.has_work) = (relocation.target, Step::Leaving, true);
            self.transfers.leave_old_place();
            if relocation.may_differ {
                self.on_flush_failed();
            }
        }
    }

    /// The second place that writes must go to.
    pub(super) fn move_target(&self) -> Option<Anchor> {
        self.relocation.as_ref().filter(|it| it.step != Step::Leaving).map(|it| it.target)
    }

    pub(super) fn is_copying(&self, region: u64) -> bool {
        self.relocation.as_ref().is_some_and(|it| it.step == Step::Writing(region))
    }

    /// Starts again with the first region, because a failed flush may have lost the copies.
    pub(super) fn repeat_copies(&mut self) {
        if let Some(relocation) = &mut self.relocation {
            (relocation.next_region, relocation.may_differ) = (0, true);
            if let Step::Flushing(_) = relocation.step {
                (relocation.step, self.has_work) = (Step::Next, true);
            }
        }
    }

    pub(super) fn advance_move(&mut self) {
        let Some(relocation) = &mut self.relocation else { return };
        match relocation.step {
            Step::Next => {
                let mut rest = relocation.next_region..self.anchor.regions();
                if let Some(region) = rest.find(|region| self.regions[*region].contents != Contents::Blank) {
                    (relocation.next_region, relocation.step) = (region + 1, Step::Reading(region));
                    self.request_audit(region);
                } else {
                    relocation.step = Step::Flushing(self.regions.request_flush());
                }
            }
            Step::Flushing(commit) if self.regions.is_committed(commit) => relocation.step = Step::Copied,
            Step::Leaving if !self.transfers.use_old_place() => self.relocation = None,
            _ => {}
        }
    }

    /// Writes what an audit has read to the new place, if the move waits for that region.
    pub(super) fn copy_region(&mut self, region: u64, stored: Bytes) {
        let Some(relocation) = self.relocation.as_mut().filter(|it| it.step == Step::Reading(region)) else { return };
        relocation.step = Step::Writing(region);
        let place = relocation.target.region_bytes(region);
        // An unreadable region must be invalid at the new place too, where an earlier move may have left sectors.
        let payload = if stored.is_empty() { vec![0; (place.end - place.start) as usize].into() } else { stored };
        let write = Io::Write { offset: place.start, payload, preflush: false, fua: false };
        self.transfers.start(Purpose::CopyRegion, write, None);
    }

    pub(super) fn on_region_copied(&mut self) {
        if let Some(relocation) = &mut self.relocation {
            relocation.step = Step::Next;
        }
    }
}
