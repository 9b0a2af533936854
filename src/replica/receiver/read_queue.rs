//! Queues the peer's reads of the local disk: for a diskless node's applications, a resync target, or a verify source.
//!
//! A request is a few bytes and its reply up to a megabyte, so only as many start as fit in bounded memory. The others
//! wait here in order, while the stream is still read. Otherwise two nodes that read from each other could deadlock.
//!
//! A resync target paces itself by the application writes that it sees, but it does not see application reads on the
//! source. So while applications keep this disk busy and the resync exceeds the local `c-min-rate`, only one resync
//! request starts per 100 ms. The automatic rate controller sees those reads, and needs no such throttle.

use std::collections::VecDeque;

use shimai_model::state::{ConnectionState, Role};
use shimai_model::time::Instant;
use shimai_wire::packet::BlockRequest;

use super::state::{PeerReceiver, PeerVolumeReceiver};
use crate::index::VolumeIndex;
use crate::peer::PeerCounters;
use crate::resync::Wanted;
use crate::resync::rate::TICK;
use crate::resync::state::PeerVolumeResync;
use crate::settings::ResyncSettings;
use crate::state::View;

/// The limit on bytes that are being read for a peer, or wait to be sent or confirmed.
pub(crate) const SERVING_BYTES_MAX: u64 = 128 << 20;

/// A queued peer read that has not started.
#[derive(Debug)]
pub(crate) enum QueuedRead {
    /// A read for the peer's applications.
    Data(BlockRequest),
    /// A resync request.
    Resync { request: BlockRequest, wanted: Wanted },
    /// A verify request, which needs only the digest.
    Verify(BlockRequest),
}

impl QueuedRead {
    fn is_for_resync(&self) -> bool {
        matches!(self, Self::Resync { .. })
    }

    fn is_for_verify(&self) -> bool {
        matches!(self, Self::Verify(_))
    }
}

/// The source-side throttle that makes a resync yield to applications.
#[derive(Debug, Default)]
pub(super) struct ResyncThrottle {
    /// When the need to throttle was last checked, and the result.
    last_check: Option<(Instant, bool)>,
    /// The resync requests that the throttle holds back.
    held: VecDeque<QueuedRead>,
}

/// What the resync throttle needs to check whether applications keep the disk busy.
#[derive(Debug)]
pub(crate) struct ThrottleContext<'a> {
    pub(crate) now: Instant,
    pub(crate) view: View,
    /// True if the local options leave the rate to the automatic controller.
    pub(crate) is_automatic: bool,
    /// The number of blocks out of sync.
    pub(crate) left: u64,
    pub(crate) settings: &'a ResyncSettings,
    pub(crate) resync: &'a PeerVolumeResync,
    pub(crate) counters: &'a mut PeerCounters,
}

impl ResyncThrottle {
    /// True if the next resync request must wait for applications. The need is checked once per tick, and one request
    /// then passes.
    fn must_wait(&mut self, context: &mut ThrottleContext<'_>) -> bool {
        let ThrottleContext { now, view, left, settings, resync, .. } = *context;
        if context.is_automatic && resync.is_paced() {
            return false;
        }
        if let Some((at, is_needed)) = self.last_check
            && now < at + TICK
        {
            return is_needed;
        }
        // Do not throttle a Primary target: its writes to a requested range wait for the reply.
        let is_source = view.conn == ConnectionState::SyncSource && view.peer != Role::Primary;
        let is_needed = is_source && resync.must_yield_to_applications(settings, context.counters, now, left);
        self.last_check = Some((now, is_needed));
        false
    }
}

impl PeerVolumeReceiver {
    /// The number of resync requests that the throttle holds back.
    #[inline]
    pub(crate) fn throttled_reads(&self) -> usize {
        self.throttle.held.len()
    }

    /// When the next held resync request may start.
    pub(crate) fn throttle_deadline(&self) -> Option<Instant> {
        let ResyncThrottle { last_check, held } = &self.throttle;
        last_check.filter(|_| !held.is_empty()).map(|(at, _)| at + TICK)
    }

    /// Removes the oldest held resync request, if the throttle lets it start.
    pub(crate) fn release_throttled(&mut self, context: &mut ThrottleContext<'_>) -> Option<QueuedRead> {
        if self.throttle.must_wait(context) { None } else { self.throttle.held.pop_front() }
    }

    /// Returns a read that may start now. A resync request that may not is held back.
    pub(crate) fn pass_throttle(&mut self, context: &mut ThrottleContext<'_>, read: QueuedRead) -> Option<QueuedRead> {
        if read.is_for_resync() && (!self.throttle.held.is_empty() || self.throttle.must_wait(context)) {
            self.throttle.held.push_back(read);
            return None;
        }
        Some(read)
    }
}

impl PeerReceiver {
    pub(crate) fn queue_read(&mut self, volume: VolumeIndex, read: QueuedRead) {
        self.read_queue.push_back((volume, read));
    }

    /// Removes the oldest queued read.
    pub(crate) fn pop_read(&mut self) -> Option<(VolumeIndex, QueuedRead)> {
        self.read_queue.pop_front()
    }

    /// The number of queued reads of all volumes.
    #[inline]
    pub(crate) fn queued_reads(&self) -> usize {
        self.read_queue.len()
    }

    /// The number of one volume's queued reads.
    pub(crate) fn queued_reads_on(&self, volume: VolumeIndex) -> usize {
        self.read_queue.iter().filter(|(of, _)| *of == volume).count()
    }

    /// True if the memory limit allows another read, while replies of `reply_bytes` wait for the socket.
    pub(crate) fn may_serve(&self, reply_bytes: u64) -> bool {
        self.serving_bytes + reply_bytes < SERVING_BYTES_MAX
    }

    /// Adds a read that starts to `serving_bytes`.
    pub(crate) fn begin_serving(&mut self, bytes: u64) {
        self.serving_bytes += bytes;
    }

    /// Subtracts a finished read from `serving_bytes`.
    pub(crate) fn count_served(&mut self, bytes: u64) {
        self.serving_bytes = self.serving_bytes.saturating_sub(bytes);
    }

    /// Drops a volume's queued verify requests.
    pub(crate) fn drop_verify_requests(&mut self, volume: VolumeIndex) {
        self.read_queue.retain(|(of, read)| *of != volume || !read.is_for_verify());
    }

    /// Drops a volume's queued and held resync requests after the resync, the connection or the disk has ended.
    pub(crate) fn drop_resync_requests(&mut self, volume: VolumeIndex, of_volume: &mut PeerVolumeReceiver) {
        self.read_queue.retain(|(of, read)| *of != volume || !read.is_for_resync());
        of_volume.throttle = ResyncThrottle::default();
    }
}
