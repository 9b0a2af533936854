//! Submits a write of a pair to the peer and to the local disk.

use shimai_model::state::{ConnectionState, DiskState};
use shimai_model::units::SectorRange;
use shimai_wire::packet::DataFlags;

use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::request::write::{Local, Net};

impl Resource {
    pub(crate) fn submit_to_pair(&mut self, write: WriteKey, volume: VolumeIndex, range: SectorRange) {
        if self.must_postpone_writes(volume) {
            self.volumes[volume].requests.postponed.push(write);
            return;
        }
        self.volumes[volume].requests.writes_running += 1;
        for peer in self.peers.indices() {
            self.submit_to_peer(write, volume, peer, range);
        }
        if self.may_write_locally(volume) {
            self.submit_to_disk(write, volume, range);
        } else if self.volumes[volume].has_disk() {
            self.requests.writes[write].local = Local::Absent;
            if self.reaches_data(volume) {
                self.mark_out_of_sync(volume, range);
            }
        } else {
            self.requests.writes[write].local = Local::Absent;
            // Only the peer gets this write, so the detached local disk is outdated from now on.
            let sent = self.requests.writes[write].net.iter().any(|net| *net != Net::NotSent);
            self.volumes[volume].generations.disk_missed_writes |= sent;
        }
        self.try_complete(write);
    }

    /// True if an application's write may go to the local disk.
    ///
    /// Without UpToDate data the write fails or is repeated, and no new generation would show that it has changed this disk. An
    /// Outdated disk that is Behind counts as consistent, so it must not get writes that follow those which it lacks.
    fn may_write_locally(&self, volume: VolumeIndex) -> bool {
        let is_behind = |peer| self.view(volume, peer).conn == ConnectionState::Behind;
        match self.volumes[volume].disk_state {
            _ if !self.volumes[volume].has_disk() => false,
            DiskState::UpToDate => true,
            DiskState::Outdated if self.peers.indices().any(is_behind) => false,
            _ => self.reaches_data(volume),
        }
    }

    fn submit_to_peer(&mut self, write: WriteKey, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        if self.view(volume, peer).replicates() {
            self.relieve_congestion(volume, peer);
        }
        let view = self.view(volume, peer);
        if view.replicates()
            && self.peers[peer].piece_limit(volume, &self.requests.writes[write].content) < range.bytes()
        {
            // The write was split before this peer connected or reported its limit.
            let reason = format!("a pending write of {} bytes exceeds the limit of this peer", range.bytes());
            self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        }
        let view = self.view(volume, peer);
        if view.replicates() {
            self.volumes[volume].mark_unallocated(&self.peers[peer], range);
            let order = if self.peers[peer].may_send_unordered(&self.rules, &self.volumes[volume]) {
                DataFlags::UNORDERED
            } else {
                DataFlags::NONE
            };
            self.send_write(write, volume, peer, order);
            return;
        }
        // The write goes to no disk. Only an earlier attempt can have made the disks differ.
        if !self.reaches_data(volume) && !self.requests.writes[write].is_retry {
            return;
        }
        let newly = self.mark_out_of_sync(volume, range);
        if view.announces_out_of_sync() && newly > 0 {
            self.send_out_of_sync(volume, peer, range);
        }
    }
}
