//! The state of resync, the questions that other code may ask about it, and the changes that need no services.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shimai_bitmap::Bitmap;
use shimai_control::status::SyncStatus;
use shimai_model::generation_id::GenerationId;
use shimai_model::state::{ConnectionState, StateWord};
use shimai_model::time::Instant;

use super::bitmap_exchange::Exchange;
use super::handler::HandlerState;
use super::pending_acks::PendingAcks;
use super::source_read::SourceRead;
use super::target::Target;
use super::target_write::TargetWrite;
use super::{Resync, Side, SourceReadKey, Summary, TargetWriteKey, rate};
use crate::index::{KeyedSlab, PeerIndex, VolumeIndex};
use crate::peer::PeerCounters;
use crate::random::Random;
use crate::settings::ResyncSettings;

/// The resync I/O of all volumes.
#[derive(Debug)]
pub(crate) struct ResyncState {
    pub(super) source_reads: KeyedSlab<SourceReadKey, SourceRead>,
    pub(super) target_writes: KeyedSlab<TargetWriteKey, TargetWrite>,
    started: u64,
    /// The application requests so far: this resource's reads, its writes, and all requests of the node's other resources.
    pub(super) requests: [u64; 3],
    /// The volumes whose copy has crashed and is not synchronized yet. Only multi-copy rules need this, because they clear
    /// the disk's flag before the resync.
    pub(crate) crashed_copies: BTreeSet<VolumeIndex>,
    /// Deferred peer states from aborted resyncs, still to be applied.
    pub(super) deferred_states: VecDeque<(VolumeIndex, PeerIndex, StateWord)>,
    /// The source of the keys for digests.
    pub(super) keys: Random,
}

impl ResyncState {
    pub(crate) fn new(seed: [u8; 32]) -> Self {
        Self {
            source_reads: KeyedSlab::default(),
            target_writes: KeyedSlab::default(),
            started: 0,
            requests: [0; 3],
            crashed_copies: BTreeSet::new(),
            deferred_states: VecDeque::new(),
            keys: Random::for_keys(seed),
        }
    }

    /// The number of resyncs started so far.
    pub(crate) fn started(&self) -> u64 {
        self.started
    }

    /// The application requests of all resources on this node so far.
    pub(crate) fn node_requests(&self) -> u64 {
        self.requests.iter().sum()
    }

    /// Allocates the number for a new resync.
    pub(super) fn next_number(&mut self) -> u64 {
        self.started += 1;
        self.started
    }

    /// Removes the oldest state that a target reported for a resync that was then aborted.
    pub(crate) fn pop_deferred_state(&mut self) -> Option<(VolumeIndex, PeerIndex, StateWord)> {
        self.deferred_states.pop_front()
    }
}

/// The resync of one volume with one peer, and the steps before and after it.
#[derive(Debug, Default)]
pub(crate) struct PeerVolumeResync {
    pub(super) running: Option<Resync>,
    /// The bits from the source of the next resync, kept separate until that resync has its UUID.
    pub(super) source_bitmap: Option<Box<Bitmap>>,
    /// True if a resync was aborted on this link, so its late packets may still arrive on either stream.
    pub(super) was_aborted: bool,
    /// The ping whose ack must arrive before the resync UUID is sent, so that no old packet is mistaken for a reply.
    pub(super) start_after_ping: Option<u64>,
    /// The bitmap exchange in progress, if any.
    pub(super) exchange: Option<Exchange>,
    pub(super) before_handler: HandlerState,
    /// True if the device has grown and the added space awaits its resync. That starts from Connected without a bitmap
    /// exchange, so writes stay mirrored. Until it has its UUID, the target is as good as the source.
    pub(super) after_grow: bool,
    /// The UUID of the resync that is about to begin here.
    pub(super) uuid: Option<GenerationId>,
    /// Ranges sent to the target and not confirmed, by first sector.
    pub(super) unconfirmed: BTreeMap<u64, SourceReadKey>,
    /// True if the source went Ahead after it sent its resync UUID, so adopting that UUID starts no resync.
    pub(super) uuid_is_obsolete: bool,
    pub(super) pending_acks: PendingAcks,
    /// When the replication state last changed, or a piece of the bitmap was sent or received.
    pub(super) exchange_progress: Instant,
}

impl PeerVolumeResync {
    pub(super) fn target(&self) -> Option<&Target> {
        match &self.running.as_ref()?.side {
            Side::Source => None,
            Side::Target(target) => Some(target),
        }
    }

    pub(super) fn target_mut(&mut self) -> Option<&mut Target> {
        match &mut self.running.as_mut()?.side {
            Side::Source => None,
            Side::Target(target) => Some(target),
        }
    }

    /// The number of the running resync.
    pub(super) fn number(&self) -> Option<u64> {
        self.running.as_ref().map(|resync| resync.number)
    }

    /// The number of blocks that the running resync could not sync.
    pub(super) fn failed(&self) -> u64 {
        self.running.as_ref().map_or(0, |resync| resync.failed)
    }

    /// Notes the bad blocks of the resync data that comes next.
    pub(crate) fn expect_bad_blocks(&mut self, bad: Vec<(u64, u32)>) {
        if let Some(target) = self.target_mut() {
            target.announced_bad = bad;
        }
    }

    /// True if this node is the target of a running resync.
    pub(crate) fn is_target(&self) -> bool {
        self.target().is_some()
    }

    /// The progress of the running resync, which has `left` blocks to do.
    pub(crate) fn status(&self, now: Instant, left: u64) -> Option<SyncStatus> {
        self.running.as_ref().map(|resync| resync.status(now, left))
    }

    /// Records the number of blocks left, if a resync is running.
    pub(crate) fn note_progress(&mut self, now: Instant, left: u64) {
        if let Some(resync) = &mut self.running {
            resync.marks.note(now, left);
        }
    }

    /// True if the resync must be throttled: applications keep the disk busy, and it runs above `c-min-rate`.
    pub(crate) fn must_yield_to_applications(
        &self,
        settings: &ResyncSettings,
        counters: &mut PeerCounters,
        now: Instant,
        left: u64,
    ) -> bool {
        let mark = self.running.as_ref().map(|resync| resync.marks.recent());
        mark.is_some_and(|mark| rate::must_throttle(settings, counters, now, mark, left))
    }

    /// Applies new rate settings to a running resync, if this node is its target.
    pub(crate) fn set_rate(&mut self, settings: ResyncSettings) {
        if let Some(target) = self.target_mut() {
            target.controller.adopt(settings);
        }
    }

    /// Updates the pause accounting after a state change, and restarts the ticks of a resumed target.
    pub(crate) fn on_state_change(&mut self, now: Instant, old: ConnectionState, new: ConnectionState, left: u64) {
        use ConnectionState as C;
        if let Some(resync) = &mut self.running {
            resync.set_paused(now, matches!(new, C::PausedSyncS | C::PausedSyncT), left);
        }
        if let Some(target) = self.target_mut()
            && (old, new) == (C::PausedSyncT, C::SyncTarget)
            && target.is_uuid_durable
            && target.start_after_ping.is_none()
        {
            target.tick_at = Some(now);
        }
    }

    /// True if the space that a resize has added awaits its resync.
    pub(crate) fn is_due_after_grow(&self) -> bool {
        self.after_grow
    }

    /// Schedules or cancels the resync of the space that a resize has added.
    pub(crate) fn set_due_after_grow(&mut self, is_due: bool) {
        self.after_grow = is_due;
    }

    /// Removes the running resync and returns its totals.
    pub(crate) fn finish(&mut self, now: Instant) -> Summary {
        self.running.take().map_or_else(Summary::default, |Resync { started, total, failed, .. }| Summary {
            seconds: now.since(started).as_secs(),
            total,
            failed,
        })
    }

    /// Records that a resync was aborted, so that its late packets are not protocol errors.
    pub(crate) fn expect_late_packets(&mut self) {
        self.was_aborted = true;
    }

    /// Cancels the steps that precede a resync.
    pub(crate) fn cancel_start(&mut self) {
        self.exchange = None;
        // The source keeps these bits and resends them before the next resync.
        self.source_bitmap = None;
        self.start_after_ping = None;
        self.before_handler = HandlerState::NotRun;
        self.after_grow = false;
    }

    /// Resets the state that belongs to one connection.
    pub(crate) fn forget_connection(&mut self) {
        self.cancel_start();
        self.was_aborted = false;
        self.uuid_is_obsolete = false;
        self.pending_acks = PendingAcks::default();
    }
}
