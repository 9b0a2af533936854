//! The target's requests: which ranges it requests and when, and which request a reply belongs to.
//!
//! A range is locked against local writes from before its request until the reply is written.

use bytes::Bytes;
use shimai_model::mutants::Mutant;
use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_SECTORS, SECTOR_BYTES, SectorRange};
use shimai_model::zeroes::is_zero;
use shimai_wire::packet::{BlockId, BlockRequest, Packet, ReadReply};
use shimai_wire::resync_message::ResyncMessage;

use super::context::{Context, Outcome};
use super::pacer::Completion;
use super::rate::TICK;
use super::state::PeerVolumeResync;
use super::target::{END_OF_PASS, Target};
use super::target_write::Written;
use super::{InFlight, Syncer, next_range};
use crate::disk::io::Pending;
use crate::request::Content;
use crate::request::conflicts::{Held, Kind};
use crate::settings::VolumeSettings;
use crate::volume::Owner;

/// The largest resync request, in sectors: what kernel DRBD reads in one piece.
const REQUEST_SECTORS_MAX: u64 = 256;
/// The first protocol version with checksum-based resync.
const VERSION_OF_CHECKSUMS: u32 = 89;

/// A range that the target has requested, or is about to request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) range: SectorRange,
    pub(super) held: Held,
    /// When the request was sent, if it has been.
    sent: Option<Instant>,
    form: Form,
    /// True if the source has since announced a write to this range, so the reply is stale.
    pub(super) is_stale: bool,
}

/// Which replies a request allows besides the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    /// The source may reply that the range is all zeroes.
    Thin,
    /// The source may also reply that the range has the digest in the request.
    Compared,
    /// The source only replies whether the range is unallocated.
    HoleQuery,
}

impl Form {
    fn thin_if(is_thin: bool) -> Self {
        if is_thin { Self::Thin } else { Self::Plain }
    }
}

/// A reply from the source that carries no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EmptyReply {
    /// The range is all zeroes.
    Deallocated,
    /// The checksums are equal.
    InSync,
    /// The digests are equal, and the source awaits an acknowledgement.
    Equal,
    /// The range of a hole query must be requested as data.
    Allocated,
    /// The source could not read the range.
    Failed,
    /// The source has cancelled the request for now.
    Cancelled,
}

impl Request {
    fn send_without_digest(&self, context: &mut Context<'_>) {
        match self.form {
            Form::HoleQuery => context.send_message(ResyncMessage::HoleQuery(self.range)),
            Form::Thin => context.send(&Packet::ThinResyncRequest(block_request(self.range))),
            Form::Plain | Form::Compared => context.send(&Packet::ResyncDataRequest(block_request(self.range))),
        }
    }
}

impl Target {
    /// Marks outstanding requests as stale because the source has written to `range` again.
    pub(super) fn mark_requests_stale(&mut self, range: SectorRange) {
        let requests = self.requests.range_mut(..range.end().0).map(|(_, request)| request);
        requests.filter(|request| request.range.overlaps(range)).for_each(|request| request.is_stale = true);
    }
}

impl PeerVolumeResync {
    /// The time of the target's next tick.
    pub(crate) fn next_tick(&self) -> Option<Instant> {
        self.target()?.tick_at
    }

    /// When the outstanding request for the range at sector `first` was sent.
    pub(crate) fn requested_since(&self, first: u64) -> Option<Instant> {
        self.target()?.requests.get(&first)?.sent
    }

    /// The ranges that this target has requested and not received.
    pub(crate) fn requested(&self) -> InFlight {
        let requests = self.target().into_iter().flat_map(|target| target.requests.values());
        requests.filter(|request| request.sent.is_some()).map(|request| request.range).collect()
    }
}

impl Context<'_> {
    /// The limit on sectors that are requested, and on those that are not flushed: half of `max-buffers`.
    fn buffered_sectors_max(&self) -> u64 {
        u64::from(self.peer_settings.buffers_max) * BLOCK_SECTORS / 2
    }

    /// True if resync requests carry checksums, so that the source skips equal blocks.
    pub(super) fn compares_checksums(&self) -> bool {
        self.digests.csums.is_some()
            && self.facts.may_compare_checksums
            && self.facts.version >= VERSION_OF_CHECKSUMS
            && (self.facts.has_crashed_primary || !self.peer_settings.csums_after_crash_only)
    }

    /// The `rs-discard-granularity` in sectors, if it applies. Ranges of this size are requested whole, in case they
    /// are all zeroes.
    fn granule(&self) -> Option<u64> {
        let most = u64::from(self.facts.max_request_bytes);
        let configured = self.disk.settings.discard_granularity;
        let bytes = if configured == VolumeSettings::AUTOMATIC_DISCARD { 0 } else { configured.min(most) };
        let granule = if Mutant::DiscardGranularityNotRounded.active() {
            bytes / SECTOR_BYTES
        } else {
            bytes / SECTOR_BYTES / BLOCK_SECTORS * BLOCK_SECTORS
        };
        let is_thin = self.facts.has_thin_resync && !self.compares_checksums();
        (is_thin && granule > 0).then_some(granule)
    }

    /// The next range to request, and the form of the request. A granule is requested whole and alone.
    pub(super) fn next_request(&self, from: u64, most: u64) -> Option<(SectorRange, Form)> {
        let disk = self.disk.attached.as_ref()?;
        let next = |most| next_range(disk, self.facts.slot_node, self.disk.sectors, from, most);
        let Some(granule) = self.granule() else {
            // The first range travels as data in any case. Otherwise the first sync of an empty volume would succeed over
            // a link that drops large packets, and the fault would show only when applications write.
            return next(most).map(|range| (range, Form::thin_if(from > 0 && self.preserves_holes())));
        };
        let range = next(most.max(granule))?;
        let into = range.start.0 % granule;
        let thin = into == 0 && range.sectors >= granule;
        let sectors = if thin { granule } else { range.sectors.min(most).min(granule - into) };
        Some((SectorRange { sectors, ..range }, Form::thin_if(thin)))
    }
}

/// The resync target's requests to the source.
impl Syncer<'_> {
    /// Runs the target's 100 ms tick if it is due: requests as much as the rate controller allows.
    pub(crate) fn on_tick(&mut self, context: &mut Context<'_>) {
        let now = context.out.now;
        if self.state.next_tick().is_none_or(|at| at > now) {
            return;
        }
        let is_running = context.facts.view.conn == ConnectionState::SyncTarget;
        if is_running && self.on_paced_tick(context) {
            return self.try_finish_target(context);
        }
        let left = context.bits_left();
        let settings = &context.disk.settings.resync;
        let must_yield =
            !context.facts.is_catch_up && self.state.must_yield_to_applications(settings, context.counters, now, left);
        let target = self.state.target_mut().expect("only a target has ticks");
        target.tick_at = is_running.then_some(now + TICK);
        if !is_running {
            return;
        }
        let budget = target.controller.budget_sectors();
        let budget = if must_yield { budget.min(BLOCK_SECTORS) } else { budget };
        target.allowance = if must_yield { 0 } else { target.controller.ceiling_sectors().saturating_sub(budget) };
        self.request_ranges(context, budget.max(BLOCK_SECTORS));
        self.try_finish_target(context);
    }

    /// Requests more after a reply, to keep `c-fill-target` in flight within this tick's ceiling. Ticks alone would
    /// leave the link idle for most of each 100 ms.
    pub(super) fn refill(&mut self, context: &mut Context<'_>) {
        let Some(target) = self.state.target_mut() else { return };
        if target.paced.is_some() {
            return self.request_paced(context);
        }
        let is_running = context.facts.view.conn == ConnectionState::SyncTarget && target.tick_at.is_some();
        let room = target.controller.fill_sectors().saturating_sub(target.requested_sectors);
        let budget = room.min(target.allowance);
        if is_running && budget >= BLOCK_SECTORS && target.unflushed_sectors() < context.buffered_sectors_max() {
            target.allowance -= budget;
            self.request_ranges(context, budget);
        }
    }

    /// Requests out-of-sync ranges from the cursor on, up to `budget` sectors.
    fn request_ranges(&mut self, context: &mut Context<'_>, mut budget: u64) {
        let limit = (u64::from(context.facts.max_request_bytes) / SECTOR_BYTES).min(REQUEST_SECTORS_MAX);
        while let Some(target) = self.state.target_mut()
            && budget > 0
            && target.requested_sectors < context.buffered_sectors_max()
        {
            let most = limit.min(budget.next_multiple_of(BLOCK_SECTORS));
            let Some((range, form)) = context.next_request(target.cursor, most) else {
                target.cursor = END_OF_PASS;
                return;
            };
            budget = budget.saturating_sub(range.sectors);
            target.cursor = range.end().0.div_ceil(BLOCK_SECTORS);
            self.begin_request(context, range, form);
        }
    }

    /// Locks and requests a range. Returns false if a request for a part of it is outstanding.
    pub(super) fn begin_request(&mut self, context: &mut Context<'_>, range: SectorRange, form: Form) -> bool {
        let Some(target) = self.state.target_mut() else { return false };
        if target.requests.range(..range.end().0).next_back().is_some_and(|(_, it)| it.range.overlaps(range)) {
            // A cancelled request has moved the cursor back over ranges that are still outstanding.
            return false;
        }
        let first = range.start.0;
        let (held, is_granted) = context.locks.hold(range, Kind::ResyncPending, Owner::ResyncPending(first));
        target.requests.insert(first, Request { range, held, sent: None, form, is_stale: false });
        target.requested_sectors += range.sectors;
        target.controller.requested(range.sectors);
        if is_granted {
            self.send_request(context, first);
        }
        true
    }

    /// Sends the request for the range at sector `first` once no local write overlaps it, with the local checksum if that
    /// is configured.
    pub(crate) fn send_request(&mut self, context: &mut Context<'_>, first: u64) {
        let Some(number) = self.state.number() else { return };
        let Some(target) = self.state.target_mut() else { return };
        let Some(request) = target.requests.get_mut(&first) else { return };
        let volume = context.disk.volume;
        let range = request.range;
        // A waiting peer write may predate this resync and have failed on the source, so equal checksums would not stay
        // equal. Requested data is written after it.
        let compares = request.form != Form::HoleQuery
            && !context.disk.attached.as_ref().is_some_and(|disk| disk.may_stall_on(range))
            && (context.compares_checksums() || context.compares_digests() && target.comparisons.take_turn())
            && !context.peer_writes.write_ranges(volume).any(|it| it.overlaps(range));
        // A checksum request is sent only after the local read.
        request.sent = (!compares).then_some(context.out.now);
        if compares {
            // `csums-alg` may be as weak as a CRC, so it does not prove that a block is right.
            let may_confirm = !context.compares_checksums();
            let pending = Pending::TargetChecksum(volume, number, first);
            context.disk.read_to_compare(context.out, pending, range, may_confirm);
        } else {
            request.send_without_digest(context);
        }
    }

    /// Sends a request with a checksum or digest for resync `number` after the local read. If that failed, it requests the
    /// data.
    pub(crate) fn on_checksum_read(&mut self, context: &mut Context<'_>, number: u64, first: u64, own: Option<&Bytes>) {
        if self.state.number() != Some(number) {
            return;
        }
        let Some(outstanding) = self.state.target_mut().and_then(|it| it.requests.get_mut(&first)) else { return };
        outstanding.sent = Some(context.out.now);
        if !context.compares_checksums() {
            // Zeroes need no digest: if the source has them too, it sends no data.
            let Some(own) = own.filter(|own| context.compares_digests() && !is_zero(own)) else {
                return outstanding.send_without_digest(context);
            };
            outstanding.form = Form::Compared;
            let digest = super::digest::compute(&mut self.shared.keys, own);
            return context.send_message(ResyncMessage::Compare(outstanding.range, digest));
        }
        let request = block_request(outstanding.range);
        let packet = match (own, &context.digests.csums) {
            (Some(own), Some(csums)) => Packet::ChecksumResyncRequest { request, digest: csums.hash.digest(own) },
            _ => Packet::ResyncDataRequest(request),
        };
        context.send(&packet);
    }

    /// Moves the cursor back, so that the range is requested again.
    pub(super) fn rewind_to(&mut self, range: SectorRange) {
        if let Some(target) = self.state.target_mut() {
            target.cursor = target.cursor.min(range.start.block().0);
        }
    }
}

/// The source's replies to resync requests.
impl Syncer<'_> {
    /// Handles resync data from the source. `is_intact` is the result of the data integrity check.
    pub(crate) fn on_data(&mut self, context: &mut Context<'_>, reply: ReadReply, is_intact: bool) -> Outcome {
        let ReadReply { sector, payload, .. } = reply;
        if !is_intact {
            return Outcome::ProtocolError(format!("Digest integrity check FAILED: {} +{}", sector, payload.len()));
        }
        let mut bad = self.state.target_mut().map(|it| std::mem::take(&mut it.announced_bad)).unwrap_or_default();
        let Some(request) = self.take_request(sector.0, payload.len() as u64) else {
            return self.on_unexpected_reply("resync data", sector.0);
        };
        let (first, end) = request.range.blocks_touched();
        bad.retain(|(block, _)| (first.0..end.0).contains(block));
        let is_hole = bad.is_empty() && context.preserves_holes() && is_zero(&payload);
        let content = if is_hole { Content::Zeroes { unmap: true } } else { Content::Data(payload) };
        self.on_content(context, request, Some(content), bad);
        Outcome::Continue
    }

    /// Handles a reply without data for the range at `sector`.
    pub(crate) fn on_empty_reply(
        &mut self,
        context: &mut Context<'_>,
        reply: EmptyReply,
        sector: u64,
        bytes: u32,
    ) -> Outcome {
        let Some(request) = self.take_request(sector, u64::from(bytes)) else {
            let what = match reply {
                EmptyReply::Deallocated => "a deallocated range",
                EmptyReply::InSync | EmptyReply::Equal => "an equal checksum",
                EmptyReply::Failed | EmptyReply::Cancelled | EmptyReply::Allocated => "a refusal",
            };
            return self.on_unexpected_reply(what, sector);
        };
        let Request { range, held, is_stale, form, .. } = request;
        match (self.paced_mut(), reply) {
            (Some(paced), EmptyReply::Deallocated) => paced.on_zeroes(),
            (Some(paced), EmptyReply::Allocated) => paced.on_allocated(range),
            _ => {}
        }
        match reply {
            EmptyReply::Deallocated => {
                self.on_content(context, request, Some(Content::Zeroes { unmap: true }), Vec::new())
            }
            EmptyReply::Equal if form == Form::Compared => self.on_content(context, request, None, Vec::new()),
            // The request for the data reports a failure, if there is one.
            EmptyReply::Allocated | EmptyReply::Failed if form == Form::HoleQuery => {
                self.drop_request(context, request);
                self.refill(context);
            }
            EmptyReply::Equal | EmptyReply::Allocated => {
                self.drop_request(context, request);
                return Outcome::ProtocolError(format!(
                    "the resync reply for sector {sector} does not fit its request"
                ));
            }
            EmptyReply::InSync if !is_stale => {
                context.locks.release(held);
                self.count_same(range);
                // The range still needs a flush, since an earlier resync may have written it without one.
                self.queue_for_flush(context, Written { range, was_equal: true, completion: Completion::WithoutData });
                self.refill(context);
            }
            EmptyReply::InSync | EmptyReply::Cancelled => {
                self.drop_request(context, request);
                self.rewind_to(range);
                self.try_finish_target(context);
            }
            EmptyReply::Failed => {
                self.drop_request(context, request);
                self.count_failed(range);
                self.try_finish_target(context);
            }
        }
        Outcome::Continue
    }

    /// Ends a request whose range stays out of sync.
    pub(super) fn drop_request(&mut self, context: &mut Context<'_>, request: Request) {
        context.locks.release(request.held);
        self.complete_paced(context.out.now, request.range, Completion::Dropped);
    }

    /// Handles a reply on the data stream, which is to be written. Without content, the range is equal already.
    fn on_content(
        &mut self,
        context: &mut Context<'_>,
        request: Request,
        content: Option<Content>,
        bad: Vec<(u64, u32)>,
    ) {
        if let Some(target) = self.state.target_mut().filter(|_| request.form == Form::Compared) {
            target.comparisons.record(content.is_none());
        }
        if let Some(sent) = request.sent {
            self.state.pending_acks.on_reply(context, sent);
        }
        self.write_reply(context, request, content, bad);
        self.refill(context);
    }

    /// Removes and returns the outstanding request that a reply matches. Its range stays locked.
    fn take_request(&mut self, sector: u64, bytes: u64) -> Option<Request> {
        let target = self.state.target_mut()?;
        let request = *target.requests.get(&sector).filter(|it| it.sent.is_some() && it.range.bytes() == bytes)?;
        target.requests.remove(&sector);
        target.requested_sectors -= request.range.sectors;
        target.controller.arrived(request.range.sectors);
        Some(request)
    }

    fn on_unexpected_reply(&self, what: &str, sector: u64) -> Outcome {
        if self.state.was_aborted || self.state.running.is_none() {
            // Late replies from an aborted resync are harmless.
            return Outcome::Continue;
        }
        Outcome::ProtocolError(format!("{what} for sector {sector} that was not requested"))
    }
}

pub(crate) fn block_request(range: SectorRange) -> BlockRequest {
    BlockRequest { sector: range.start, block_id: BlockId::RESYNC, bytes: range.bytes() as u32 }
}
