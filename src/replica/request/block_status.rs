//! Block status for applications: which ranges are holes, and which are out of sync with the peer.
//!
//! A hole promises zeroes, and copy tools trust it without reading, so it must be as accurate as a read. A hole is
//! reported only if the local disk could serve reads both before and after the lookup, and no write to the range is in
//! flight. Reporting "data" promises nothing, so no query waits or fails.
//!
//! `engine` finds the holes. This module does not change any state.

use shimai_model::state::{DiskState, Role};
use shimai_model::time::Instant;
use shimai_model::units::{BlockIndex, Sector, SectorRange};

use super::conflicts::Kind;
use crate::Resource;
use crate::index::VolumeIndex;

/// Identifies a period in which the local disk holds the volume's current data. It changes after a reattach, a resync
/// or a new tenure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskStamp {
    incarnation: u64,
    resyncs: u64,
    tenure: Option<u64>,
}

impl Resource {
    /// The stamp to take before searching the disk for holes. `None` if the disk's holes do not currently describe the
    /// volume.
    #[must_use]
    pub fn disk_stamp(&self, now: Instant, volume: usize) -> Option<DiskStamp> {
        let volume = VolumeIndex(volume);
        let state = &self.volumes[volume];
        let has_lease = !self.lease.gate().is_over() && !self.lease.gate().is_lapsed(now);
        let serves = self.role == Role::Primary && has_lease && !self.is_blocked(volume);
        let disk = state.disk.as_ref().filter(|_| serves && state.disk_state == DiskState::UpToDate)?;
        Some(DiskStamp {
            incarnation: disk.incarnation,
            resyncs: self.resync.started(),
            tenure: self.lease.gate().tenure(),
        })
    }

    /// True if a hole that was found after `stamp` was taken may be reported to the client.
    #[must_use]
    pub fn may_show_hole(&self, now: Instant, volume: usize, stamp: DiskStamp, hole: SectorRange) -> bool {
        let volume = VolumeIndex(volume);
        self.disk_stamp(now, volume.0) == Some(stamp)
            && self.volumes[volume].conflicts.holders(hole, Kind::LocalWrite).is_empty()
    }

    /// The ranges that are out of sync with the peer (of several, the worst), from the block that contains `start`. `None` without a
    /// disk, because the bitmap is on the disk.
    pub fn out_of_sync_from(&self, volume: usize, start: Sector) -> Option<impl Iterator<Item = SectorRange>> {
        let volume = VolumeIndex(volume);
        let state = &self.volumes[volume];
        let disk = state.disk.as_ref().filter(|_| state.has_disk())?;
        let slot = disk.try_slot(self.worst_peer(volume).map_or(0, |peer| self.peers[peer].settings.node_id.index()));
        let mut end = start.block();
        Some(std::iter::from_fn(move || {
            let slot = slot?;
            let first = disk.bitmap.next_set(slot, end)?;
            end = disk.bitmap.next_clear(slot, first).unwrap_or(BlockIndex(disk.bitmap.blocks()));
            Some(SectorRange { start: first.sector(), sectors: end.sector().0 - first.sector().0 })
        }))
    }
}
