//! A link that takes less than is written (`on-congestion`, protocol A): the source pulls ahead, the other falls behind.
//!
//! ```text
//! source: a write finds too much in flight ─ epoch closed, P_STATE ─▶ Ahead: writes are marked and announced, not sent
//!           ─ all confirmed, nothing served any more, a second passes ─▶ id durable ─ P_SYNC_UUID ─▶ SyncSource
//! target: P_STATE ─▶ Behind: its disk is Outdated, it collects the bits ─ P_SYNC_UUID ─▶ Inconsistent + id durable ─▶ SyncTarget
//! ```
//!
//! No bitmaps are exchanged, so what the source has marked the target must have marked too. Where the target clears a bit and
//! its word of that is still under way, the source's bit may hide that a block is written anew: served ranges stay held until
//! they are confirmed, and a confirmed mirrored write clears nothing any more but is announced again.
//!
//! Going Ahead is losing the peer, as far as its data goes: a new generation is durable before the first answer to a write that
//! the peer lacks (`generations`).
//!
//! Not here: which writes are sent (`state`, `request`), the resync that follows (`resync_source`, `resync_target`).

use std::time::Duration;

use super::Resource;
use super::metadata_writer::Then;
use super::resync::Resync;
use super::settings::OnCongestion;
use super::state::View;
use crate::model::state::{ConnectionState, DiskState};
use crate::model::time::Instant;
use crate::model::units::SectorRange;
use crate::wire::framing::Stream;
use crate::wire::packet::{BlockId, Packet};

/// The first version that knows the states.
const VERSION_MIN: u32 = 96;
/// The first version with a word for "not now".
const VERSION_OF_CANCEL: u32 = 97;
/// From the last confirmation to the resync: time for the link to be free again.
const BREATH: Duration = Duration::from_secs(1);

/// How far a source that is Ahead has come towards the resync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CatchUp {
    /// Something is not confirmed yet.
    #[default]
    Draining,
    /// Everything is; the resync is begun then.
    At(Instant),
    /// It is being named.
    Begun,
}

impl Resource {
    /// A write is about to be sent. If too much is in flight already, it will not be: we pull ahead, or part.
    pub(super) fn relieve_congestion(&mut self, volume: usize, peer: usize) {
        let policy = self.peers[peer].settings.congestion.policy;
        if policy == OnCongestion::Block || !self.may_pull_ahead(volume, peer) || !self.is_congested(volume, peer) {
            return;
        }
        match policy {
            OnCongestion::Block => {}
            OnCongestion::PullAhead => self.pull_ahead(volume, peer),
            OnCongestion::Disconnect => {
                let sentence = "the link cannot keep up with the writes (on-congestion disconnect)";
                self.stand_alone(peer, sentence);
            }
        }
    }

    fn may_pull_ahead(&self, volume: usize, peer: usize) -> bool {
        use ConnectionState as C;
        let view = self.view(volume, peer);
        let stable = matches!(view.conn, C::Connected | C::SyncSource | C::PausedSyncS | C::VerifyS | C::VerifyT);
        let state = &self.peers[peer];
        // What the peer has agreed to (or will) is about the state that it knows.
        let asked = state.request.is_some() || state.request_overtaken;
        stable && view.disk == DiskState::UpToDate && self.version(peer) >= VERSION_MIN && !asked
    }

    fn is_congested(&self, volume: usize, peer: usize) -> bool {
        let limits = self.peers[peer].settings.congestion;
        let in_flight = self.peers[peer].volumes[volume].in_flight_sectors;
        let active = self.volumes[volume].disk.as_ref().map_or(0, |disk| disk.log.pinned_count());
        (limits.fill_sectors > 0 && in_flight >= limits.fill_sectors) || active >= limits.extents as usize
    }

    fn pull_ahead(&mut self, volume: usize, peer: usize) {
        self.close_epoch(peer);
        let view = self.view(volume, peer);
        let at = &mut self.peers[peer].volumes[volume];
        at.catch_up = CatchUp::Draining;
        // Another one for each time would push out of the history what the target may still have.
        at.keeps_name = matches!(view.conn, ConnectionState::SyncSource | ConnectionState::PausedSyncS);
        // What the target has been sent is still written there and confirmed; what it has asked for besides is put off.
        at.resync = None;
        self.change_fact(volume, peer, View { conn: ConnectionState::Ahead, ..view });
        if !self.peers[peer].volumes[volume].keeps_name {
            self.announce_marks(volume, peer);
        }
    }

    /// Writes are announced only where nothing is marked yet. Marks that a handshake has left without a resync the peer may not have.
    fn announce_marks(&mut self, volume: usize, peer: usize) {
        let mut from = 0;
        while let Some(range) = self.next_range(volume, peer, from, u64::MAX) {
            self.send_out_of_sync(volume, peer, range);
            from = range.blocks_touched().1.0;
        }
    }

    /// Whether a resync's answer is put off, because its source is Ahead.
    pub(super) fn puts_off(&self, volume: usize, peer: usize) -> bool {
        self.view(volume, peer).conn == ConnectionState::Ahead && self.version(peer) >= VERSION_OF_CANCEL
    }

    /// The target may ask for that range again later.
    pub(super) fn cancel_resync_read(&mut self, volume: usize, peer: usize, range: SectorRange, block_id: BlockId) {
        let ack = self.block_ack(volume, peer, range, block_id);
        self.send(peer, Stream::Meta, volume, &Packet::ResyncCancel(ack));
    }

    /// The target has cleared the bits of a mirrored write, which may have been written anew here: it sets them again.
    pub(super) fn announce_again(&mut self, volume: usize, peer: usize, range: SectorRange) {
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

    /// Everything that was sent before we went Ahead is confirmed: the resync is near.
    pub(super) fn settle_ahead(&mut self, volume: usize, peer: usize) {
        if self.view(volume, peer).conn != ConnectionState::Ahead {
            return;
        }
        let calm = self.is_calm(volume, peer);
        let now = self.now;
        let at = &mut self.peers[peer].volumes[volume];
        if at.catch_up == CatchUp::Draining && calm {
            at.catch_up = CatchUp::At(now + BREATH);
        }
        let CatchUp::At(due) = at.catch_up else { return };
        if due <= now {
            at.catch_up = CatchUp::Begun;
            self.volumes[volume].after_pages(Then::SourcePages(peer));
            self.stirred = true;
        }
    }

    fn is_calm(&self, volume: usize, peer: usize) -> bool {
        let serves = self.resync_reads.iter().any(|(_, read)| read.is_for(volume, peer));
        self.peers[peer].volumes[volume].in_flight_sectors == 0 && !serves
    }

    pub(super) fn ahead_deadline(&self, volume: usize, peer: usize) -> Option<Instant> {
        match self.peers[peer].volumes[volume].catch_up {
            CatchUp::At(due) if self.view(volume, peer).conn == ConnectionState::Ahead => Some(due),
            _ => None,
        }
    }

    /// The source has gone Ahead. What it has sent of a resync is still written and confirmed, but the resync is not at its
    /// end, and the next name that it says is the one that counts.
    pub(super) fn fall_behind(&mut self, volume: usize, peer: usize) {
        let at = &mut self.peers[peer].volumes[volume];
        at.name_is_overtaken = true;
        if let Some(target) = at.resync.as_mut().and_then(Resync::target) {
            target.ending = None;
        }
        self.mark_unheard(volume, peer);
    }
}
