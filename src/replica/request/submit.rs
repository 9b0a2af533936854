//! Step 4 of a write, write and send: a piece goes to the peer and to the local disk at the same time.
//!
//! A write that is not sent to the peer is marked out of sync *before* it is written anywhere, so that no block ever
//! differs unrecorded. `send_write` builds the packet.

use shimai_model::units::SectorRange;

use super::write::{Content, Local, Write};
use crate::Resource;
use crate::action::{Area, DiskOperation};
use crate::disk::io::Pending;
use crate::index::{VolumeIndex, WriteKey};
use crate::peer::Peer;
use crate::volume::Volume;

impl Resource {
    /// Submits a write to the local disk and the peers, once it has its range and extents.
    pub(super) fn submit_write(&mut self, write: WriteKey) {
        let Write { volume, range, .. } = self.requests.writes[write];
        self.requests.writes[write].waiting_for_log = false;
        if !self.requests.writes[write].has_range_lock(&self.volumes) {
            // A peer write passed it while it waited for the log.
            return self.requests.writes[write].unpin(&mut self.volumes);
        }
        self.replicate_write(write, volume, range);
    }

    pub(crate) fn submit_to_disk(&mut self, write: WriteKey, volume: VolumeIndex, range: SectorRange) {
        let fua = self.requests.writes[write].fua;
        let offset = range.start.byte();
        let operation = match &self.requests.writes[write].content {
            Content::Data(payload) => {
                DiskOperation::Write { area: Area::Data, offset, payload: payload.clone(), preflush: false, fua }
            }
            Content::Zeroes { unmap } => {
                DiskOperation::Zero { area: Area::Data, offset, bytes: range.bytes(), unmap: *unmap, fua }
            }
        };
        self.requests.writes[write].local = Local::Running;
        self.volumes[volume].counters.sectors_written += range.sectors;
        self.disk_operation(volume, Pending::LocalWrite(write), operation);
    }

    /// Marks a range out of sync in every bitmap slot, including unassigned ones. Returns the number of newly set bits.
    pub(crate) fn mark_out_of_sync(&mut self, volume: VolumeIndex, range: SectorRange) -> u64 {
        self.fail_unflushed_resync_writes(volume, range);
        self.local_disk(volume).set_bits_in_all_slots(range)
    }
}

impl Volume {
    /// Marks a replicated write in the other bitmap slots, which no peer owns yet.
    pub(crate) fn mark_unallocated(&mut self, peer: &Peer, range: SectorRange) {
        let node = peer.settings.node_id.index();
        let Some(disk) = self.disk.as_mut().filter(|disk| disk.bitmap.slots() > 1) else { return };
        let slot = disk.slot(node);
        let (first, end) = range.blocks_touched();
        disk.bitmap.set_everywhere(first, end, Some(slot));
    }
}
