//! DRBD's states under multi-copy rules. They decide nothing here: they are derived from the sessions and each `Status`, for
//! the resync code and for display.
//!
//! A link without a resync is Connected. On the Primary, a peer's disk is UpToDate only while it is synchronized and awaited.

use shimai_model::state::{ConnectionState, DiskState, Role};

use super::copy::CopyStage;
use super::primary::Stage;
use super::state::MultiCopyState;
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex};
use crate::rules::Rules;
use crate::settings::ResyncSettings;
use crate::state::View;

/// The rate of a catch-up, for which clients wait: 8 MiB in flight from the first tick on, and no practical limit.
pub(crate) const CATCH_UP_RATE: ResyncSettings = ResyncSettings {
    rate_kib: 81_920,
    plan_ahead: 20,
    delay_target: 10,
    fill_target: 16_384,
    max_rate_kib: 4_194_304,
    min_rate_kib: 0,
};

impl MultiCopyState {
    /// True if the session with the peer is synchronized, on either side, and the Primary's own copy is not behind.
    pub(crate) fn has_equal_data(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.session(volume, peer).is_some_and(|it| it.stage() == Stage::Synchronized) && !self.own_copy.is_behind()
            || self.is_copy_of(volume, peer) && self.copy_stage(volume) == Some(CopyStage::Synchronized)
    }

    /// True if the session with the peer resyncs a required copy, on either side.
    pub(crate) fn is_catch_up(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.session(volume, peer).is_some_and(|session| session.terms().is_required)
            || self.volumes[volume].session.as_ref().is_some_and(|it| it.peer() == peer && it.terms().is_required)
    }
}

impl Resource {
    /// Stores and logs the state of a volume with a peer, apart from the local disk's. It has no other effect.
    pub(crate) fn assign_view(&mut self, volume: VolumeIndex, peer: PeerIndex, new: View) {
        let old = self.view(volume, peer);
        if old == new {
            return;
        }
        self.volumes[volume].log_change(&mut self.out, &self.peers[peer], old, new);
        let left = self.bits_left(volume, peer);
        (self.role, self.peers[peer].role) = (new.role, new.peer);
        let at = &mut self.peers[peer].volumes[volume];
        at.conn = new.conn.max(ConnectionState::WfReportParams);
        (at.pdsk, at.user_isp, at.peer_isp, at.aftr_isp) = (new.pdsk, new.user_isp, new.peer_isp, new.aftr_isp);
        at.resync.on_state_change(self.out.now, old.conn, new.conn, left);
        self.rules.note_change(&mut self.out);
    }

    /// Sets a connection state below Connected for all volumes.
    pub(crate) fn assign_connection(&mut self, peer: PeerIndex, conn: ConnectionState) {
        let before: Vec<View> = self.volumes.indices().map(|volume| self.view(volume, peer)).collect();
        (self.peers[peer].conn, self.peers[peer].role) = (conn, Role::Unknown);
        for (volume, old) in self.volumes.indices().zip(before) {
            let at = &mut self.peers[peer].volumes[volume];
            (at.conn, at.pdsk, at.peer_isp) = (ConnectionState::WfReportParams, DiskState::Unknown, false);
            let new = self.view(volume, peer);
            self.volumes[volume].log_change(&mut self.out, &self.peers[peer], old, new);
        }
    }

    /// Derives the state of a volume with a connected peer.
    pub(super) fn refresh_view(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        use ConnectionState as C;
        let copies = self.rules.copies();
        if !self.peers[peer].is_linked() {
            return;
        }
        let old = self.view(volume, peer);
        let state = &copies.peers[peer];
        let status = state.volumes[volume].status;
        let stage = copies.session(volume, peer).map(|session| session.stage());
        let is_source = stage == Some(Stage::Resyncing);
        let is_target = copies.is_copy_of(volume, peer) && copies.copy_stage(volume) == Some(CopyStage::Resyncing);
        let peer_isp = (is_source || is_target) && status.is_some_and(|status| status.is_paused);
        let is_paused = (old.user_isp || old.aftr_isp || peer_isp) && !copies.is_catch_up(volume, peer);
        let conn = match (is_source, is_target, is_paused) {
            (true, _, false) => C::SyncSource,
            (true, _, true) => C::PausedSyncS,
            (_, true, false) => C::SyncTarget,
            (_, true, true) => C::PausedSyncT,
            _ => C::Connected,
        };
        let pdsk = match status {
            None => DiskState::Unknown,
            Some(_) if stage == Some(Stage::Synchronized) && copies.is_awaited(peer) => DiskState::UpToDate,
            Some(status) if self.role == Role::Primary => status.disk.min(DiskState::Outdated),
            Some(status) => status.disk,
        };
        let role = match state.volumes.iter().any(|at| at.status.is_some()) {
            true if state.is_primary => Role::Primary,
            true => Role::Secondary,
            false => Role::Unknown,
        };
        self.assign_view(volume, peer, View { peer: role, conn, pdsk, peer_isp, ..old });
    }

    /// The peer to show where there is room for one: that of a pair, and otherwise the copy in the worst state.
    pub(crate) fn worst_peer(&self, volume: VolumeIndex) -> Option<PeerIndex> {
        let Rules::MultiCopy(copies) = &self.rules else { return self.sole_peer() };
        let is_copy = |peer: &PeerIndex| {
            copies.view.is_none()
                || copies.peers[*peer].is_member && copies.members.others.contains(copies.node_of(*peer))
        };
        self.peers.indices().filter(is_copy).min_by_key(|peer| {
            let view = self.view(volume, *peer);
            let left = self.bits_left(volume, *peer);
            (view.conn.is_connected(), view.conn == ConnectionState::Connected, view.pdsk, std::cmp::Reverse(left))
        })
    }
}
