//! The resync state shared by source and target, and how a resync ends.
//!
//! ```text
//! source: bitmaps merged ─▶ pages written ─▶ SyncSource, id durable ─ P_SYNC_UUID ─▶ serve reads ─▶ target's state ends it
//! target: WFSyncUUID ─ P_SYNC_UUID ─▶ pages written ─▶ Inconsistent + id durable ─▶ request, write, flush, acknowledge
//!                                                              └ no bits left ─▶ generation durable ─▶ P_STATE UpToDate
//! ```
//!
//! The target clears a bit only when the block is durable there, and the source only on the target's acknowledgement.

pub(super) mod bitmap_exchange;
pub(super) mod pending_acks;
pub(super) mod progress;
pub(super) mod rate;
pub(super) mod source;
pub(super) mod state;
pub(super) mod target;

use std::collections::BTreeMap;
use std::time::Duration;

use super::Resource;
use super::connection::link::BeforeResync;
use super::request::conflicts::Held;
use super::state::View;
use crate::generation;
use crate::metadata::flags::PeerFlags;
use crate::model::state::{ConnectionState, DiskState, StateWord};
use crate::model::time::Instant;
use crate::model::units::{BlockIndex, SectorRange};
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::framing::Stream;
use crate::wire::packet::Packet;
use progress::Marks;
use rate::Controller;

/// A range that the target has requested, or is about to request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(super) range: SectorRange,
    pub(super) held: Held,
    /// When the request was sent, if it has been.
    pub(super) sent: Option<Instant>,
    /// True for a thin request: the source may reply that the range is all zeroes.
    pub(super) thin: bool,
    /// True if the source has since announced a write to this range, so the reply is stale.
    pub(super) is_old: bool,
}

/// A resync of one volume with one peer.
#[derive(Debug)]
pub(super) struct Resync {
    /// A number unique in this process, so that disk operations of an aborted resync are not attributed to another.
    pub(super) number: u64,
    pub(super) started: Instant,
    /// The target's report that it is done, if it arrived before all of the target's acknowledgements.
    pub(super) last_word: Option<LastWord>,
    /// The number of out-of-sync blocks at the start.
    pub(super) total: u64,
    /// Blocks that could not be synced.
    pub(super) failed: u64,
    /// Blocks found equal by their checksums.
    pub(super) same: u64,
    /// The total duration of finished pauses. `held_since` is the start of the current one.
    held: Duration,
    held_since: Option<Instant>,
    pub(super) side: Side,
    /// Progress samples for the rate.
    pub(super) marks: Marks,
}

/// The P_STATE in which a target ends the resync, saved while its acknowledgements still arrive on the meta stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastWord {
    /// The ping whose ack shows that no more acknowledgements will come.
    pub(super) ping: u64,
    pub(super) word: StateWord,
    /// True if the target reported UpToDate. Otherwise some blocks failed, or its disk failed after it finished.
    pub(super) is_good: bool,
}

/// A range on the target that has the source's data but may not be durable yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub(super) range: SectorRange,
    /// True if the checksums were equal, so the source expects no ack. An earlier resync may still have left unflushed
    /// writes here.
    pub(super) was_equal: bool,
}

/// This node's role in a resync.
#[derive(Debug)]
pub(super) enum Side {
    Source,
    Target(Box<Target>),
}

/// The resync state that only the target needs.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) controller: Controller,
    /// The block at which the search for the next out-of-sync bit starts.
    pub(super) cursor: u64,
    /// The outstanding requests, by first sector.
    pub(super) asked: BTreeMap<u64, Asked>,
    pub(super) asked_sectors: u64,
    /// True once the superblock with this resync's UUID is durable.
    pub(super) is_named: bool,
    /// The time of the next controller tick, which requests more ranges.
    pub(super) tick_at: Option<Instant>,
    /// Ranges that wait for a flush before their bits are cleared and they are acknowledged.
    pub(super) written: Vec<Written>,
    pub(super) flushing: Vec<Written>,
    /// The sectors that may still be requested before the next tick without exceeding `c-max-rate`.
    pub(super) allowance: u64,
    /// The ping sent after the last acknowledgement, once no blocks are left.
    pub(super) ending: Option<u64>,
    /// The ping whose ack must arrive before the first request, because replies to an aborted resync may still come.
    pub(super) begins_after: Option<u64>,
}

impl Target {
    /// The sectors received and not durable yet.
    pub(super) fn unflushed_sectors(&self) -> u64 {
        self.written.iter().chain(&self.flushing).map(|written| written.range.sectors).sum()
    }
}

impl Resync {
    pub(super) fn new(number: u64, now: Instant, total: u64, side: Side) -> Self {
        Self {
            number,
            started: now,
            last_word: None,
            total,
            failed: 0,
            same: 0,
            held: Duration::ZERO,
            held_since: None,
            side,
            marks: Marks::new(now, total),
        }
    }

    /// Records the start or end of a pause. Rate measurement restarts when it ends.
    fn set_held(&mut self, now: Instant, is_held: bool, left: u64) {
        match (self.held_since, is_held) {
            (None, true) => self.held_since = Some(now),
            (Some(since), false) => {
                self.held += now.since(since);
                self.held_since = None;
                self.marks = Marks::new(now, left);
            }
            _ => {}
        }
    }

    /// The total time paused up to `now`.
    pub(super) fn held(&self, now: Instant) -> Duration {
        self.held + self.held_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    pub(super) fn is_held(&self) -> bool {
        self.held_since.is_some()
    }

    pub(super) fn target(&mut self) -> Option<&mut Target> {
        match &mut self.side {
            Side::Source => None,
            Side::Target(target) => Some(target),
        }
    }
}

impl Resource {
    /// Updates the pause accounting after a state change, and restarts the ticks of a resumed target.
    pub(super) fn pause_changed(&mut self, volume: VolumeIndex, peer: PeerIndex, old: View, new: View) {
        use ConnectionState as C;
        let now = self.out.now;
        let goes_on = old.conn == C::PausedSyncT && new.conn == C::SyncTarget;
        let left = self.bits_left(volume, peer);
        if let Some(resync) = self.peers[peer].volumes[volume].resync.running.as_mut() {
            resync.set_held(now, matches!(new.conn, C::PausedSyncS | C::PausedSyncT), left);
        }
        if let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target)
            && goes_on
            && target.is_named
            && target.begins_after.is_none()
        {
            target.tick_at = Some(now);
        }
    }

    /// Handles the target's report that it has finished, successfully or not. Returns true if the resync is over.
    /// Otherwise a ping reveals whether acknowledgements are still to come on the meta stream.
    pub(super) fn source_is_finished(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        word: StateWord,
        is_good: bool,
    ) -> bool {
        if is_good && self.judge_end_of_source(volume, peer) {
            return true;
        }
        let resync = self.peers[peer].volumes[volume].resync.running.as_ref();
        let asked = resync.and_then(|resync| resync.last_word).map(|last| last.ping);
        let ping = asked.unwrap_or_else(|| self.numbered_ping(peer));
        if let Some(resync) = self.peers[peer].volumes[volume].resync.running.as_mut() {
            resync.last_word = Some(LastWord { ping, word, is_good });
        }
        false
    }

    /// Ends the resync on the source and returns true if every block is synced or has failed.
    fn judge_end_of_source(&mut self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let failed = self.peers[peer].volumes[volume].resync.running.as_ref().map_or(0, |resync| resync.failed);
        let left = self.bits_left(volume, peer);
        let is_over = left <= failed;
        if is_over {
            // A refused block may have been accepted later.
            self.end_resync(volume, peer, left == 0);
        }
        is_over
    }

    /// Checks again whether a target that reported completion is done, after an acknowledgement or a ping ack.
    pub(super) fn rejudge_end_of_source(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let resync = self.peers[peer].volumes[volume].resync.running.as_ref();
        let Some(LastWord { ping, is_good, .. }) = resync.and_then(|resync| resync.last_word) else { return };
        if !is_good {
            if self.is_answered(peer, ping) {
                self.peers[peer].volumes[volume].handshake.target_may_be_done = true;
                self.end_resync(volume, peer, false);
            }
            return;
        }
        if !self.judge_end_of_source(volume, peer) && self.is_answered(peer, ping) {
            // The target stopped early: what is left stays out of sync.
            let left = self.bits_left(volume, peer);
            let reason = format!("the resync target reported completion with {left} blocks left");
            self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
    }

    /// Allocates the number for a new resync.
    pub(super) fn next_resync(&mut self) -> u64 {
        self.resync.started += 1;
        self.resync.started
    }

    /// Ends a resync on the source: updates the generations if it was `clean`, then the state.
    pub(super) fn end_resync(&mut self, volume: VolumeIndex, peer: PeerIndex, clean: bool) {
        let (rules, index) = (self.history_rules(volume), self.generation_index(volume, peer));
        let resync = self.peers[peer].volumes[volume].resync.running.take();
        self.peers[peer].volumes[volume].handshake.equal_start_unconfirmed = false;
        // The target will confirm nothing more.
        self.give_up_source_reads(volume, peer);
        if clean && let Some(disk) = self.volumes[volume].disk.as_mut() {
            generation::resync_finished_source(&mut disk.superblock.generations, index, rules);
            self.equate_generations(volume, peer);
        }
        let view = self.view(volume, peer);
        let pdsk = if clean { DiskState::UpToDate } else { view.pdsk };
        let seconds = resync.as_ref().map_or(0, |resync| self.out.now.since(resync.started).as_secs());
        let total = resync.as_ref().map_or(0, |resync| resync.total) * 4;
        let number = self.volumes[volume].settings.number;
        self.log(super::action::LogLevel::Info, format!("volume {number}: resync done ({total} KiB in {seconds} s)"));
        self.change_fact(volume, peer, View { conn: ConnectionState::Connected, pdsk, ..view });
        self.superblock_changed(volume);
        self.tell_unfenced(peer);
    }

    /// Aborts the resync after the connection or a disk is lost. The remaining bits stay set.
    pub(super) fn give_up_resync(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let at = &mut self.peers[peer].volumes[volume];
        at.resync.exchange = None;
        // The source keeps these bits and resends them before the next resync.
        at.resync.source_bitmap = None;
        at.resync.start_after_ping = None;
        at.resync.before_handler = BeforeResync::Unasked;
        at.resync.sync_added = false;
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.writer.forget_resync(peer);
        }
        self.give_up_unnamed_resync(volume, peer);
        self.give_up_target(volume, peer);
        self.give_up_source_reads(volume, peer);
    }

    /// Drops the resync state, releasing the target's outstanding requests and abandoning its writes.
    pub(super) fn give_up_target(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let at = &mut self.peers[peer].volumes[volume];
        let Some(mut resync) = at.resync.running.take() else { return };
        at.resync.was_aborted = true;
        if let Some(LastWord { word, .. }) = resync.last_word {
            // The target's reported state still applies without the resync.
            self.resync.deferred_states.push_back((volume, peer, word));
        }
        if let Some(target) = resync.target() {
            let asked = std::mem::take(&mut target.asked);
            asked.into_values().for_each(|asked| self.release_interval(volume, asked.held));
            self.give_up_target_writes(volume);
        }
    }

    /// Sets the superblock's full-sync flag, which stands for all bits: the bitmap takes longer to write than the
    /// superblock that says Inconsistent.
    pub(super) fn need_full_sync(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let index = self.generation_index(volume, peer);
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.superblock.set_peer_flag(index, PeerFlags::FULL_SYNC, true);
        }
    }

    /// The next run of out-of-sync blocks at or after block `from`, limited to `most` sectors.
    pub(super) fn next_range(&self, volume: VolumeIndex, peer: PeerIndex, from: u64, most: u64) -> Option<SectorRange> {
        let node = self.peers[peer].settings.node_id.index();
        let disk = self.volumes[volume].disk.as_ref()?;
        let slot = disk.slot(node);
        let first = disk.bitmap.next_set(slot, BlockIndex(from))?;
        let most_blocks = (most / crate::model::units::BLOCK_SECTORS).max(1);
        // Do not cross a 16 MiB boundary: both nodes lock in units of that size.
        let boundary = (first.0 / 4096 + 1) * 4096;
        let clear = disk.bitmap.next_clear(slot, first).map_or(disk.bitmap.blocks(), |block| block.0);
        let end = clear.min(boundary).min(first.0 + most_blocks);
        let start = first.sector();
        let last = BlockIndex(end).sector().0.min(self.volumes[volume].device_sectors);
        Some(SectorRange { start, sectors: last - start.0 })
    }

    pub(super) fn send_sync_uuid(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        id: crate::model::generation_id::GenerationId,
    ) {
        self.send(peer, Stream::Data, volume, &Packet::SyncUuid(id));
    }
}
