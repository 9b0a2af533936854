//! What an application may be told about a range besides its contents: where the holes are, and what the peer lacks.
//!
//! "A hole" says "this reads as zeroes", and who copies a volume believes it without reading. So it has to be as true as a read: it is
//! said only of a disk that a read would have been answered from, before it was looked at and after, and not where a write is unanswered.
//! "Data" promises nothing, so nobody waits here and nothing fails.
//!
//! Not here: looking for holes (`engine`). Nothing here changes the machine.

use super::Resource;
use super::conflicts::Kind;
use crate::model::state::{DiskState, Role};
use crate::model::time::Instant;
use crate::model::units::{BlockIndex, Sector, SectorRange};

/// Names a stretch of time in which the local disk is the volume. One that has been away or behind since has another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskStamp {
    incarnation: u64,
    resyncs: u64,
    tenure: Option<u64>,
}

impl Resource {
    /// To be taken before the disk is looked at; `None`: its holes say nothing about the volume now.
    #[must_use]
    pub fn disk_stamp(&self, now: Instant, volume: usize) -> Option<DiskStamp> {
        let state = &self.volumes[volume];
        let has_lease = !self.door.is_over() && !self.door.is_lapsed(now);
        let serves = self.role == Role::Primary && has_lease && !self.is_blocked(volume);
        let disk = state.disk.as_ref().filter(|_| serves && state.disk_state == DiskState::UpToDate)?;
        Some(DiskStamp { incarnation: disk.incarnation, resyncs: self.resyncs, tenure: self.door.tenure() })
    }

    /// Whether a hole that was found after `stamp` was taken may be told of.
    #[must_use]
    pub fn may_show_hole(&self, now: Instant, volume: usize, stamp: DiskStamp, hole: SectorRange) -> bool {
        self.disk_stamp(now, volume) == Some(stamp)
            && self.volumes[volume].conflicts.holders(hole, Kind::LocalWrite).is_empty()
    }

    /// The runs of blocks in which the first peer's copy may differ, from the block of that sector on; `None` without a disk, which has the
    /// bitmap.
    pub fn out_of_sync_from(&self, volume: usize, start: Sector) -> Option<impl Iterator<Item = SectorRange>> {
        let state = &self.volumes[volume];
        let disk = state.disk.as_ref().filter(|_| state.has_disk())?;
        let slot = disk.slot(self.peers.first().map_or(0, |peer| peer.settings.node_id.index()));
        let mut end = start.block();
        Some(std::iter::from_fn(move || {
            let first = disk.bitmap.next_set(slot, end)?;
            end = disk.bitmap.next_clear(slot, first).unwrap_or(BlockIndex(disk.bitmap.blocks()));
            Some(SectorRange { start: first.sector(), sectors: end.sector().0 - first.sector().0 })
        }))
    }
}
