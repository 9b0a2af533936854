//! The range locks of a volume, together with the queue of owners whose lock has been granted.

use std::collections::VecDeque;

use shimai_model::units::SectorRange;

use super::index::VolumeIndex;
use super::request::conflicts::{Conflicts, Held, Kind};
use super::volume::Owner;

/// Owners whose range lock has been granted, with their volumes. They run at the end of the event.
pub(super) type ReadyQueue = VecDeque<(VolumeIndex, Owner)>;

/// The service that orders overlapping I/O on one volume.
#[derive(Debug)]
pub(super) struct RangeLocks<'a> {
    pub(super) volume: VolumeIndex,
    pub(super) conflicts: &'a mut Conflicts<Owner>,
    pub(super) ready: &'a mut ReadyQueue,
}

impl RangeLocks<'_> {
    /// Requests a lock. True if it is granted at once; otherwise the owner enters the ready queue when it is.
    pub(super) fn hold(&mut self, range: SectorRange, kind: Kind, owner: Owner) -> (Held, bool) {
        self.conflicts.hold(range, kind, owner)
    }

    /// See [`Conflicts::turn`]. True if the owner may continue at once.
    pub(super) fn convert_to_write(&mut self, held: Held, owner: Owner) -> bool {
        self.conflicts.convert_to_write(held, owner)
    }

    /// Releases a lock, and queues the owners that waited only for it.
    #[inline]
    pub(super) fn release(&mut self, held: Held) {
        let mut granted = Vec::new();
        self.conflicts.release(held, &mut granted);
        self.ready.extend(granted.into_iter().map(|owner| (self.volume, owner)));
    }

    /// Queues an owner that has its lock, so that it runs at the end of the event.
    pub(super) fn make_ready(&mut self, owner: Owner) {
        self.ready.push_back((self.volume, owner));
    }

    /// True if the owner has been granted its range and waits in the ready queue.
    pub(super) fn is_ready(&self, owner: Owner) -> bool {
        self.ready.contains(&(self.volume, owner))
    }
}
