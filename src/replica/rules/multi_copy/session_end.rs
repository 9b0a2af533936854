//! Ends the sessions of a demoted Primary without their connections, so that its successor need not wait for new ones.
//!
//! Invariant: a connection stays open only if neither node awaits a reply to a write, a read or a resync on it. So no such
//! packet can reach a later session. In any other case the connection is closed.

use shimai_wire::copy_message::CopyMessage;

use super::copy::CopyStage;
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex};

impl Resource {
    /// Ends each session that is synchronized and idle. The period has ended, and no write is pending.
    pub(super) fn end_idle_sessions(&mut self) {
        for peer in self.peers.indices() {
            let may_end = self.peers[peer].has_multi_copy_link() && self.rules.copies().is_synchronized(peer);
            if may_end && self.are_sessions_idle(peer) {
                self.send_copy_message(VolumeIndex::FIRST, peer, CopyMessage::EndSession);
                self.with_copies(|copies, cx| copies.end_primary_sessions(cx, peer));
                self.reset_sessions(peer);
            }
        }
    }

    /// Handles `EndSession`, which applies to all volumes.
    pub(super) fn on_end_session(&mut self, peer: PeerIndex) {
        let copies = self.rules.copies();
        let is_synchronized =
            |volume| copies.is_copy_of(volume, peer) && copies.copy_stage(volume) == Some(CopyStage::Synchronized);
        if !self.volumes.indices().all(is_synchronized) || !self.are_sessions_idle(peer) {
            return self.close_session(peer, "its grant has been superseded");
        }
        self.volumes.indices().for_each(|volume| self.end_copy_session(volume, peer));
        self.reset_sessions(peer);
    }

    fn are_sessions_idle(&self, peer: PeerIndex) -> bool {
        let copies = self.rules.copies();
        let is_idle = |volume| {
            let local = &self.volumes[volume];
            let state = &copies.volumes[volume];
            self.is_quiet(volume, None)
                && self.requests.remote_pieces(volume, peer) == 0
                && !local.healing.has_jobs()
                && !state.growth.is_resize_running()
                && !state.verify.is_repairing()
                && copies.peers[peer].volumes[volume].transfers.is_idle()
        };
        copies.remote_reads.is_empty() && copies.locked_reads.len() == 0 && self.volumes.indices().all(is_idle)
    }

    fn reset_sessions(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            self.rules.copies_mut().peers[peer].volumes[volume].sent_suspects = None;
            self.abort_resync(volume, peer);
            self.peers[peer].volumes[volume].resync.forget_connection();
            self.refresh_view(volume, peer);
            // The next packet may already begin another session.
            self.settle_checkpoints(volume);
        }
    }
}
