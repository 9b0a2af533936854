//! Step 4 of a write, write and send: a piece goes to the peer and to the local disk at the same time.
//!
//! A write that is not sent to the peer is marked out of sync *before* it is written anywhere, so that no block ever
//! differs unrecorded. `send_write` builds the packet.

use super::write::{Content, Local, Net, Write};
use crate::model::state::ConnectionState;
use crate::model::units::SectorRange;
use crate::replica::Resource;
use crate::replica::action::{Area, DiskOperation};
use crate::replica::disk::io::Pending;
use crate::replica::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::wire::packet::DataFlags;

impl Resource {
    /// Submits a write to the local disk and the peers, once it has its range and extents.
    pub(super) fn submit_write(&mut self, write: WriteKey) {
        let Write { volume, range, .. } = self.requests.writes[write];
        self.requests.writes[write].waiting_for_log = false;
        if !self.has_range_lock(write) {
            // A peer write passed it while it waited for the log.
            return self.unpin(write);
        }
        if self.is_multi_copy() {
            return self.submit_to_copies(write);
        }
        if self.must_postpone_writes(volume) {
            self.volumes[volume].requests.postponed.push(write);
            return;
        }
        self.volumes[volume].requests.writes_running += 1;
        for peer in self.peers.indices() {
            self.submit_to_peer(write, volume, peer, range);
        }
        if self.volumes[volume].has_disk() {
            self.submit_to_disk(write, volume, range);
        } else {
            self.requests.writes[write].local = Local::Absent;
            // Only the peer gets this write, so the detached local disk is outdated from now on.
            let sent = self.requests.writes[write].net.iter().any(|net| *net != Net::NotSent);
            self.volumes[volume].generations.disk_missed_writes |= sent;
        }
        self.try_complete(write);
    }

    fn submit_to_peer(&mut self, write: WriteKey, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        if self.view(volume, peer).replicates() {
            self.relieve_congestion(volume, peer);
        }
        let view = self.view(volume, peer);
        if view.replicates() && self.piece_limit(volume, peer, &self.requests.writes[write].content) < range.bytes() {
            // The write was split before this peer connected or reported its limit.
            let reason = format!("a pending write of {} bytes exceeds the limit of this peer", range.bytes());
            self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        }
        let view = self.view(volume, peer);
        if view.replicates() {
            self.mark_unallocated(volume, peer, range);
            let order = if self.may_send_unordered(volume, peer) { DataFlags::UNORDERED } else { DataFlags::NONE };
            self.send_write(write, volume, peer, order);
            return;
        }
        let newly = self.mark_out_of_sync(volume, range);
        if view.announces_out_of_sync() && newly > 0 {
            self.send_out_of_sync(volume, peer, range);
        }
    }

    pub(in crate::replica) fn submit_to_disk(&mut self, write: WriteKey, volume: VolumeIndex, range: SectorRange) {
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
    pub(in crate::replica) fn mark_out_of_sync(&mut self, volume: VolumeIndex, range: SectorRange) -> u64 {
        self.fail_unflushed_resync_writes(volume, range);
        self.local_disk(volume).set_bits_in_all_slots(range)
    }

    /// Marks a replicated write in the other bitmap slots, which no peer owns yet.
    fn mark_unallocated(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        let node = self.peers[peer].settings.node_id.index();
        let Some(disk) = self.volumes[volume].disk.as_mut().filter(|disk| disk.bitmap.slots() > 1) else { return };
        let slot = disk.slot(node);
        let (first, end) = range.blocks_touched();
        disk.bitmap.set_everywhere(first, end, Some(slot));
    }
}
