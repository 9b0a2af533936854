//! Commits the state changes of a pair and performs their side effects, whatever their origin.
//!
//! Every change of role, disk or connection state goes through here. It is logged once, updates the superblock's flags,
//! starts a new generation if an up-to-date replica was lost, and is sent to the peer where relevant.

use shimai_control::refusal::StateRefusal;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::verify::{is_verify, may_stop_early};
use crate::Resource;
use crate::action::LogLevel;
use crate::index::{PeerIndex, VolumeIndex};
use crate::state::{Origin, View, transition};

impl Resource {
    pub(crate) fn change_pair_state(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        new: View,
        origin: Origin,
    ) -> Result<(), StateRefusal> {
        let old = self.view(volume, peer);
        let new = transition(old, new, self.constraints(volume), origin)?;
        if new != old {
            self.commit(volume, peer, old, new);
        }
        Ok(())
    }

    pub(crate) fn set_pair_disk_state(&mut self, volume: VolumeIndex, disk: DiskState) {
        if self.peers.is_empty() {
            self.volumes[volume].disk_state = disk;
            return;
        }
        for peer in self.peers.indices() {
            let view = View { disk, ..self.view(volume, peer) };
            self.force_change(volume, peer, view);
        }
    }

    pub(crate) fn set_pair_connection(&mut self, peer: PeerIndex, conn: ConnectionState, outdates_peer_disk: bool) {
        let old: Vec<View> = self.volumes.indices().map(|volume| self.view(volume, peer)).collect();
        self.peers[peer].conn = conn.min(ConnectionState::WfReportParams);
        for (volume, old) in self.volumes.indices().zip(old) {
            let left = if outdates_peer_disk { old.with_outdated_peer() } else { old };
            let new = transition(old, View { conn, ..left }, self.constraints(volume), Origin::Forced);
            match new {
                Ok(new) if new != old => self.commit(volume, peer, old, new),
                Ok(_) => {}
                Err(refusal) => self.out.log(LogLevel::Debug, format!("ignored an invalid state: {refusal}")),
            }
        }
        self.peers[peer].conn = conn.min(ConnectionState::WfReportParams);
        if conn < ConnectionState::WfReportParams {
            self.peers[peer].role = Role::Unknown;
        }
    }

    fn commit(&mut self, volume: VolumeIndex, peer: PeerIndex, old: View, new: View) {
        if (old.role, old.disk) != (new.role, new.disk) {
            self.mark_kept_writes(peer);
        }
        self.volumes[volume].log_change(&mut self.out, &self.peers[peer], old, new);
        // Roles belong to the resource, so the other volumes change too.
        let shared = old.role != new.role || old.peer != new.peer;
        let others: Vec<(VolumeIndex, View)> = self
            .volumes
            .indices()
            .filter(|other| shared && *other != volume)
            .map(|other| (other, self.view(other, peer)))
            .collect();
        self.role = new.role;
        if new.susp_nod != old.susp_nod {
            // This flag is also resource-wide. A volume that does not change it may have a stale value and must not
            // overwrite it.
            self.suspended_no_data = new.susp_nod;
        }
        if new.susp_fen && !old.susp_fen {
            self.lease.freeze_for_fencing(&mut self.out, &self.peers[peer]);
        }
        if new.peer == Role::Primary {
            // This node does not learn of each flush of the peer's clients.
            self.volumes.iter_mut().for_each(|local| local.generations.keep_unflushed_writes());
        }
        let towards = &mut self.peers[peer];
        towards.role = new.peer;
        if new.conn >= ConnectionState::WfReportParams {
            towards.volumes[volume].conn = new.conn;
        } else {
            towards.conn = new.conn;
        }
        let at = &mut towards.volumes[volume];
        if old.conn == ConnectionState::WfSyncUuid && new.conn != ConnectionState::WfSyncUuid {
            at.resync.set_due_after_grow(false);
        }
        at.pdsk = new.pdsk;
        at.user_isp = new.user_isp;
        at.peer_isp = new.peer_isp;
        at.aftr_isp = new.aftr_isp;
        self.volumes[volume].disk_state = new.disk;
        self.after_change(volume, peer, old, new);
        for (other, before) in others {
            let after = self.view(other, peer);
            if after != before {
                self.after_change(other, peer, before, after);
            }
        }
    }

    fn after_change(&mut self, volume: VolumeIndex, peer: PeerIndex, old: View, new: View) {
        self.settle_crashed_primary(volume, peer, new);
        let flags_change = (old.role, old.disk, old.pdsk) != (new.role, new.disk, new.pdsk)
            || (old.peer != new.peer && new.pdsk < DiskState::Inconsistent)
            || (old.conn > ConnectionState::WfReportParams) != (new.conn > ConnectionState::WfReportParams);
        if flags_change && new.disk >= DiskState::Inconsistent {
            self.superblock_changed(volume);
        }
        if new.disk == DiskState::UpToDate && (old.disk, old.role) != (new.disk, new.role) {
            // A resync has supplied the missing writes, or a role change lets new applications start from this disk's
            // data.
            self.volumes[volume].generations.disk_missed_writes = false;
        }
        let went_ahead = &mut self.peers[peer].volumes[volume].handshake.went_ahead;
        let is_uncompared = new.conn == ConnectionState::Connected && new.disk < DiskState::Inconsistent;
        *went_ahead = new.conn == ConnectionState::Ahead || (*went_ahead && is_uncompared);
        self.lease.on_state_change(&mut self.out, old, new);
        let disk_was_lost = old.pdsk == DiskState::UpToDate && new.pdsk <= DiskState::Inconsistent;
        if disk_was_lost
            && (new.conn, new.peer, new.disk) == (ConnectionState::Connected, Role::Primary, DiskState::UpToDate)
        {
            self.mark_last_peer_write(volume, peer);
        }
        self.generation_after_change(volume, peer, old, new);
        let both_inconsistent = old.disk == DiskState::Inconsistent && old.pdsk == DiskState::Inconsistent;
        if both_inconsistent && new.disk == DiskState::Inconsistent && new.pdsk == DiskState::UpToDate {
            self.peers[peer].volumes[volume].handshake.must_compare_again = true;
        }
        self.send_state_if_needed(volume, peer, old, new);
        if is_verify(old.conn) && old.conn != new.conn {
            self.leave_verify(volume, peer);
        }
        let aborted = old.conn > ConnectionState::Connected && new.conn == ConnectionState::Connected;
        if aborted && (new.disk <= DiskState::Failed || new.pdsk <= DiskState::Failed) {
            self.peers[peer].volumes[volume].resync.expect_late_packets();
            self.abort_resync(volume, peer);
        }
        if old.conn == ConnectionState::WfBitMapT && new.conn == ConnectionState::Connected {
            // Other volumes may have waited for this volume's undo snapshot.
            self.send_bitmap_replies(peer);
        }
        if old.pdsk >= DiskState::Inconsistent && new.pdsk < DiskState::Inconsistent {
            self.fail_resize_without_peer_disk(volume, peer);
            self.mark_unacknowledged(volume, peer);
        }
        let left = self.bits_left(volume, peer);
        self.peers[peer].volumes[volume].resync.on_state_change(self.out.now, old.conn, new.conn, left);
        if old.susp_nod && !new.susp_nod {
            self.release_frozen(volume);
        }
        self.resume_if_data_reachable();
        self.commands.run_degraded_primary_handler(&mut self.out, &self.settings, volume, peer, old, new);
    }

    /// Resumes I/O that was suspended for lack of data, once all data is reachable again.
    fn resume_if_data_reachable(&mut self) {
        if !(self.suspended_no_data || self.connection.is_rejoining()) || !self.reaches_all_data() {
            return;
        }
        self.connection.end_rejoin();
        if std::mem::take(&mut self.suspended_no_data) {
            self.out.log(LogLevel::Info, "UpToDate data is reachable again: I/O resumes");
            self.volumes.indices().for_each(|volume| self.release_frozen(volume));
        }
    }

    /// Clears the crashed-Primary flag once both disks are UpToDate and no block is out of sync. A transient state
    /// while the peer detaches must not clear it.
    fn settle_crashed_primary(&mut self, volume: VolumeIndex, peer: PeerIndex, new: View) {
        let both = new.disk == DiskState::UpToDate && new.pdsk == DiskState::UpToDate;
        if both
            && self.bits_left(volume, peer) == 0
            && let Some(disk) = &mut self.volumes[volume].disk
        {
            disk.crashed_primary = false;
        }
    }

    /// Sends P_STATE after a change that the peer cannot infer by itself.
    fn send_state_if_needed(&mut self, volume: VolumeIndex, peer: PeerIndex, old: View, new: View) {
        if new.conn < ConnectionState::Connected {
            return;
        }
        let disk_was_lost = old.disk != new.disk
            && (matches!(new.disk, DiskState::Failed | DiskState::Diskless)
                || (old.disk == DiskState::UpToDate && new.disk == DiskState::Inconsistent));
        let handshake_decided = old.conn < ConnectionState::Connected;
        let pause = (old.user_isp, old.aftr_isp) != (new.user_isp, new.aftr_isp);
        let verified =
            old.conn == ConnectionState::VerifyS && old.conn != new.conn && may_stop_early(self.peers[peer].version());
        let pulled_ahead = old.conn != new.conn && new.conn == ConnectionState::Ahead;
        if disk_was_lost || handshake_decided || pause || verified || pulled_ahead || old.role != new.role {
            self.send_state(volume, peer);
        }
    }

    /// Marks one block out of sync when the Primary loses its disk, so that no split-brain policy treats this replica
    /// as unchanged. That disk may have failed writes that were acknowledged from this one, and only its activity log
    /// knows which. The bit is durable before the new generation.
    fn mark_last_peer_write(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let from = &mut self.peers[peer];
        let sectors = self.volumes[volume].device_sectors;
        let Some(range) = from.volumes[volume].receiver.take_last_write(&from.settings, sectors) else { return };
        self.mark_out_of_sync(volume, range);
        if let Some(disk) = self.volumes[volume].usable_disk() {
            disk.write_bits_before_superblock();
        }
    }
}
