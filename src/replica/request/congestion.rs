//! Congestion handling (`on-congestion`, protocol A): when the link is slower than the writes, the source goes Ahead
//! and the peer Behind.
//!
//! ```text
//! source: a write finds too much in flight ─ epoch closed, P_STATE ─▶ Ahead: writes are marked and announced, not sent
//!           ─ all confirmed, no resync reads left, one second passes ─▶ id durable ─ P_SYNC_UUID ─▶ SyncSource
//! target: P_STATE ─▶ Behind: its disk is Outdated, it collects the bits ─ P_SYNC_UUID ─▶ Inconsistent + id durable ─▶ SyncTarget
//! ```
//!
//! No bitmaps are exchanged, so the target must mark every block that the source marks. While the target's
//! acknowledgement of a cleared bit is in flight, the source's bit may hide a new write to that block. Served ranges
//! therefore stay locked until they are confirmed, and a confirmed mirrored write is announced again instead of
//! clearing bits.
//!
//! For the data, going Ahead equals losing the peer: a new generation is durable before the first reply to a write that
//! the peer lacks (`generations`).
//!
//! `state` and `request` decide which writes are sent. `resync` runs the resync that follows.

use std::time::Duration;

use shimai_model::state::{ConnectionState, DiskState};
use shimai_model::time::Instant;
use shimai_model::units::SectorRange;

use crate::Resource;
use crate::disk::metadata_writer::Then;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::{Peer, PeerVolume};
use crate::resync::state::ResyncState;
use crate::settings::OnCongestion;
use crate::state::View;
use crate::volume::Volume;

/// The first protocol version with the Ahead and Behind states.
const VERSION_MIN: u32 = 96;
/// The pause between the last confirmation and the resync, which lets the link drain.
const DRAIN_DELAY: Duration = Duration::from_secs(1);

/// The progress of an Ahead source towards starting the resync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CatchUp {
    /// Some writes are not confirmed yet.
    #[default]
    Draining,
    /// All writes are confirmed; the resync starts at this time.
    At(Instant),
    /// The resync's UUID is being made durable.
    Begun,
}

impl Resource {
    /// Applies `on-congestion` before a write is sent: goes Ahead or disconnects if too much is in flight.
    pub(crate) fn relieve_congestion(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let policy = self.peers[peer].settings.congestion.policy;
        if policy == OnCongestion::Block
            || !self.peers[peer].may_pull_ahead(self.view(volume, peer))
            || !self.peers[peer].is_congested(&self.volumes[volume], volume)
        {
            return;
        }
        match policy {
            OnCongestion::Block => {}
            OnCongestion::PullAhead => self.pull_ahead(volume, peer),
            OnCongestion::Disconnect => {
                let message = "the link cannot keep up with the writes (on-congestion disconnect)";
                self.stand_alone(peer, message);
            }
        }
    }

    fn pull_ahead(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.peers[peer].close_epoch(&mut self.out);
        let view = self.view(volume, peer);
        let at = &mut self.peers[peer].volumes[volume];
        at.requests.catch_up = CatchUp::Draining;
        // Keep the resync UUID: a new one each time would push the target's UUID out of the history.
        at.requests.reuses_resync_uuid =
            matches!(view.conn, ConnectionState::SyncSource | ConnectionState::PausedSyncS);
        at.resync.pull_ahead();
        self.force_change(volume, peer, View { conn: ConnectionState::Ahead, ..view });
        if !self.peers[peer].volumes[volume].requests.reuses_resync_uuid {
            self.announce_marks(volume, peer);
        }
    }

    /// Announces all out-of-sync ranges to the peer. Later writes are announced only where no bit is set, and the peer
    /// may lack bits that a handshake left without a resync.
    fn announce_marks(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let mut from = 0;
        while let Some(range) = self.volumes[volume].next_range(&self.peers[peer], from, u64::MAX) {
            self.send_out_of_sync(volume, peer, range);
            from = range.blocks_touched().1.0;
        }
    }

    /// Announces a range again if it is marked locally. The target cleared its bits for a mirrored write, but the range
    /// may have been rewritten here since.
    pub(super) fn announce_again(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        let node = self.peers[peer].settings.node_id.index();
        let (first, end) = range.blocks_touched();
        let marked = self.volumes[volume]
            .disk
            .as_ref()
            .is_some_and(|disk| disk.bitmap.next_set(disk.slot(node), first).is_some_and(|set| set < end));
        if marked {
            self.send_out_of_sync(volume, peer, range);
        }
    }

    /// Starts the resync of an Ahead volume, `DRAIN_DELAY` after everything sent earlier is confirmed.
    pub(crate) fn settle_ahead(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.view(volume, peer).conn != ConnectionState::Ahead {
            return;
        }
        let is_idle = self.resync.is_link_idle(&self.peers[peer].volumes[volume], volume, peer);
        let now = self.out.now;
        let at = &mut self.peers[peer].volumes[volume];
        if at.requests.catch_up == CatchUp::Draining && is_idle {
            at.requests.catch_up = CatchUp::At(now + DRAIN_DELAY);
        }
        let CatchUp::At(due) = at.requests.catch_up else { return };
        if due <= now {
            at.requests.catch_up = CatchUp::Begun;
            self.volumes[volume].after_pages(Then::SourcePages(peer));
            self.out.needs_another_pass = true;
        }
    }
}

impl PeerVolume {
    pub(crate) fn ahead_deadline(&self, view: View) -> Option<Instant> {
        match self.requests.catch_up {
            CatchUp::At(due) if view.conn == ConnectionState::Ahead => Some(due),
            _ => None,
        }
    }
}

impl ResyncState {
    fn is_link_idle(&self, at: &PeerVolume, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let serves = self.active_source_reads(volume, peer).next().is_some();
        at.requests.in_flight_sectors == 0 && !serves
    }
}

impl Peer {
    fn may_pull_ahead(&self, view: View) -> bool {
        use ConnectionState as C;
        let stable = matches!(view.conn, C::Connected | C::SyncSource | C::PausedSyncS | C::VerifyS | C::VerifyT);
        // A pending state change request refers to the state that the peer knows.
        let is_requested = self.changes.request.is_some() || self.changes.ignores_next_reply;
        stable && view.disk == DiskState::UpToDate && self.version() >= VERSION_MIN && !is_requested
    }

    fn is_congested(&self, local: &Volume, volume: VolumeIndex) -> bool {
        let limits = self.settings.congestion;
        let in_flight = self.volumes[volume].requests.in_flight_sectors;
        let active = local.disk.as_ref().map_or(0, |disk| disk.log.pinned_count());
        (limits.fill_sectors > 0 && in_flight >= limits.fill_sectors) || active >= limits.extents as usize
    }
}
