//! Serves the target's requests on the source: lock, read, reply, and wait for the acknowledgement.
//!
//! A range stays locked from before it is read until the target confirms it, so that no application write can fall
//! between the read and the target's write. Under multi-copy rules it is unlocked when the data is queued, so that
//! a slow link delays no write: every later write follows the data on the same stream.

use bytes::Bytes;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_BYTES, SectorRange};
use shimai_model::zeroes::is_zero;
use shimai_wire::extension::Extension;
use shimai_wire::framing::Features;
use shimai_wire::healing_message::HealingMessage;
use shimai_wire::packet::{BlockAck, BlockId, BlockRequest, Packet, REQUEST_BYTES_MAX, ReadReply};
use shimai_wire::resync_message::ResyncMessage;

use super::context::{Context, Outcome};
use super::state::{PeerVolumeResync, ResyncState};
use super::{InFlight, SourceReadKey, Syncer, is_source};
use crate::action::LogLevel;
use crate::disk::error::Attempt;
use crate::disk::io::Pending;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::request::conflicts::{Held, Kind};
use crate::volume::Owner;

/// The first protocol version that can cancel a resync request.
const VERSION_OF_CANCEL: u32 = 97;

/// What the target wants to receive for a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    Data,
    /// The data, or a report that it is all zeroes.
    Thin,
    /// The data, unless it has this checksum of `csums-alg`.
    UnlessChecksum(Bytes),
    /// The data, unless it has this digest; see `comparison`.
    UnlessDigest(Bytes),
    /// Only a report of whether the range is unallocated.
    Hole,
}

/// A resync request being served, until the target confirms it.
#[derive(Debug)]
pub(super) struct SourceRead {
    volume: VolumeIndex,
    peer: PeerIndex,
    range: SectorRange,
    block_id: BlockId,
    wanted: Wanted,
    held: Option<Held>,
    stage: Stage,
    /// True if the read's resync or connection has ended.
    abandoned: bool,
    /// The damaged blocks that no copy could heal, each with its expected checksum.
    bad: Vec<(u64, u32)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The read waits for its range lock, or in the ready queue.
    Locking,
    Reading,
    /// The data was sent at this time, and the target must confirm it.
    Sent(Instant),
}

impl ResyncState {
    /// Notes the bad blocks of a read that is about to complete.
    pub(crate) fn set_bad_blocks(&mut self, key: SourceReadKey, bad: Vec<(u64, u32)>) {
        if !Mutant::ResyncSkipsBadBlock.active() {
            self.source_reads[key].bad = bad;
        }
    }

    /// The volume and the peer of a source read.
    pub(crate) fn source_read_owner(&self, key: SourceReadKey) -> (VolumeIndex, PeerIndex) {
        (self.source_reads[key].volume, self.source_reads[key].peer)
    }

    pub(crate) fn source_read_range(&self, key: SourceReadKey) -> SectorRange {
        self.source_reads[key].range
    }

    pub(crate) fn is_hole_query(&self, key: SourceReadKey) -> bool {
        self.source_reads[key].wanted == Wanted::Hole
    }

    /// When this read's data was sent to `peer`, if it is still unconfirmed.
    pub(crate) fn unconfirmed_since(&self, key: SourceReadKey, peer: PeerIndex) -> Option<Instant> {
        match self.source_reads[key] {
            SourceRead { stage: Stage::Sent(at), peer: of, abandoned: false, .. } if of == peer => Some(at),
            _ => None,
        }
    }

    /// The ranges of one resync that were sent to the target and are not yet confirmed.
    pub(crate) fn unconfirmed(&self, of: &PeerVolumeResync) -> InFlight {
        of.unconfirmed.values().map(|key| self.source_reads[*key].range).collect()
    }

    /// The reads that serve this volume and peer, and are not abandoned.
    pub(crate) fn active_source_reads(
        &self,
        volume: VolumeIndex,
        peer: PeerIndex,
    ) -> impl Iterator<Item = SourceReadKey> {
        let is_active = move |read: &SourceRead| (read.volume, read.peer, read.abandoned) == (volume, peer, false);
        self.source_reads.iter().filter(move |(_, read)| is_active(read)).map(|(key, _)| key)
    }
}

impl Context<'_> {
    /// True if resync requests are cancelled rather than served, because this source is Ahead. The target may request
    /// the range again later.
    fn cancels_requests(&self) -> bool {
        self.facts.view.conn == ConnectionState::Ahead && self.facts.version >= VERSION_OF_CANCEL
    }

    /// True if this node is the source or has since gone Ahead, where data sent earlier is still confirmed.
    fn is_serving(&self) -> bool {
        is_source(self.facts.view.conn) || self.facts.view.conn == ConnectionState::Ahead
    }
}

impl Syncer<'_> {
    /// Handles the target's request for a range.
    pub(crate) fn on_request(&mut self, context: &mut Context<'_>, request: BlockRequest, wanted: Wanted) -> Outcome {
        let range = SectorRange::from_bytes(request.sector, u64::from(request.bytes));
        let block_id = request.block_id;
        if range.end().0 > context.disk.sectors || request.bytes > REQUEST_BYTES_MAX && wanted != Wanted::Hole {
            return Outcome::ProtocolError(format!("a resync request for {range}, beyond the device or above 1 MiB"));
        }
        if context.cancels_requests() {
            context.send_ack(Packet::ResyncCancel, range, block_id);
            return Outcome::Continue;
        }
        if !context.is_serving() {
            // The request predates the abort of the resync. A reply would lock the range for an acknowledgement that
            // never comes.
            return Outcome::Continue;
        }
        // A request proves that the target has durably adopted the resync UUID as its current generation.
        context.handshake.equal_start_unconfirmed = false;
        context.handshake.target_may_be_done = false;
        if context.disk.state != DiskState::UpToDate && !context.facts.reads_remotely {
            context.send_ack(Packet::NegResyncDataReply, range, block_id);
            return Outcome::Continue;
        }
        if wanted == Wanted::Hole && context.facts.reads_remotely {
            context.send_message(ResyncMessage::Allocated(range));
            return Outcome::Continue;
        }
        let skips_lock = wanted == Wanted::Hole && Mutant::HoleQueryWithoutRangeLock.active();
        let key = self.shared.source_reads.insert(SourceRead {
            volume: context.disk.volume,
            peer: context.peer,
            range,
            block_id,
            wanted,
            held: None,
            stage: Stage::Locking,
            bad: Vec::new(),
            abandoned: false,
        });
        context.receiver.begin_serving(range.bytes());
        if Mutant::ResyncWithoutRangeLock.active() || skips_lock {
            return self.start_read(context, key);
        }
        let (held, is_granted) = context.locks.hold(range, Kind::ResyncRead, Owner::ResyncRead(key));
        self.shared.source_reads[key].held = Some(held);
        if is_granted { self.start_read(context, key) } else { Outcome::Continue }
    }

    /// Reads a requested range, whose lock has been granted.
    pub(crate) fn start_read(&mut self, context: &mut Context<'_>, key: SourceReadKey) -> Outcome {
        if self.cancel_if_ahead(context, key) {
            return Outcome::Continue;
        }
        let read = &mut self.shared.source_reads[key];
        read.stage = Stage::Reading;
        if context.facts.reads_remotely {
            return Outcome::ReadRemotely(key, read.range);
        }
        if !context.has_disk() {
            let error = DiskError { operation: "read", offset: 0, bytes: 0, reason: "the disk is gone".into() };
            return self.on_read(context, key, Err(error));
        }
        if read.wanted == Wanted::Hole {
            context.disk.query_hole(context.out, Pending::SourceRead(key), read.range);
        } else {
            context.disk.read(context.out, Pending::SourceRead(key), read.range);
        }
        Outcome::Continue
    }

    /// Handles the completion of a read: replies to the target, or refuses its request.
    pub(crate) fn on_read(
        &mut self,
        context: &mut Context<'_>,
        key: SourceReadKey,
        result: Result<Bytes, DiskError>,
    ) -> Outcome {
        let SourceRead { range, block_id, abandoned, .. } = self.shared.source_reads[key];
        match result {
            _ if abandoned => self.remove_read(context, key),
            Ok(_) if self.cancel_if_ahead(context, key) => {}
            Ok(payload) if !self.shared.source_reads[key].bad.is_empty() => self.send_damaged(context, key, payload),
            Ok(payload) => self.send_reply(context, key, payload),
            Err(error) => {
                if !self.shared.is_hole_query(key) {
                    self.count_failed(range);
                }
                context.send_ack(Packet::NegResyncDataReply, range, block_id);
                self.remove_read(context, key);
                return Outcome::DiskFailed(error, Attempt::Read);
            }
        }
        Outcome::Continue
    }

    /// Cancels a read and returns true if this node has gone Ahead since the request.
    fn cancel_if_ahead(&mut self, context: &mut Context<'_>, key: SourceReadKey) -> bool {
        let SourceRead { range, block_id, abandoned, .. } = self.shared.source_reads[key];
        let is_cancelled = !abandoned && context.cancels_requests();
        if is_cancelled {
            context.send_ack(Packet::ResyncCancel, range, block_id);
            self.remove_read(context, key);
        }
        is_cancelled
    }

    /// Sends data with its bad blocks. A target that cannot store them as bad gets a refusal.
    fn send_damaged(&mut self, context: &mut Context<'_>, key: SourceReadKey, payload: Bytes) {
        let read = &mut self.shared.source_reads[key];
        let range = read.range;
        let block_id = read.block_id;
        let bad = std::mem::take(&mut read.bad);
        if context.sender.link.as_ref().is_some_and(|link| link.has_feature(Features::HEALING) && link.has_extension())
        {
            read.wanted = Wanted::Data;
            context.sender.send_extension(context.out, &Extension::Healing(HealingMessage::BadBlocks(bad)));
            return self.send_reply(context, key, payload);
        }
        let number = context.disk.settings.number;
        let offset = bad[0].0 * BLOCK_BYTES;
        let message = format!("volume {number}: the resync cannot copy the damaged block at byte {offset}");
        context.out.log(LogLevel::Error, message);
        self.count_failed(range);
        context.send_ack(Packet::NegResyncDataReply, range, block_id);
        self.remove_read(context, key);
    }

    fn send_reply(&mut self, context: &mut Context<'_>, key: SourceReadKey, payload: Bytes) {
        let SourceRead { range, block_id, .. } = self.shared.source_reads[key];
        let wanted = self.shared.source_reads[key].wanted.clone();
        if let (Wanted::UnlessChecksum(theirs), Some(csums)) = (&wanted, &context.digests.csums)
            && csums.hash.digest(&payload) == *theirs
        {
            self.clear_bits(context, range);
            self.count_same(range);
            context.send_ack(Packet::ResyncIsInSync, range, block_id);
            return self.remove_read(context, key);
        }
        let thin = match wanted {
            Wanted::Thin | Wanted::Hole => true,
            Wanted::UnlessDigest(_) => context.preserves_holes(),
            Wanted::Data | Wanted::UnlessChecksum(_) => false,
        };
        if thin && is_zero(&payload) {
            if context.preserves_holes() {
                context.counters.sectors_sent += range.sectors;
            }
            context.send(&Packet::ResyncDeallocated { sector: range.start, bytes: range.bytes() as u32 });
        } else if wanted == Wanted::Hole {
            context.send_message(ResyncMessage::Allocated(range));
            return self.remove_read(context, key);
        } else if matches!(&wanted, Wanted::UnlessDigest(theirs) if super::digest::matches(theirs, &payload)) {
            self.count_same(range);
            context.send_message(ResyncMessage::Equal(range));
        } else {
            context.counters.sectors_sent += range.sectors;
            let digest = context.digests.of_payload(context.facts.version, &payload);
            let reply = ReadReply { sector: range.start, block_id, digest, payload };
            let packed = context.facts.has_lz4.then(|| reply.packed()).flatten();
            context.send(&packed.map_or(Packet::ResyncDataReply(reply), Packet::PackedResyncDataReply));
        }
        self.shared.source_reads[key].stage = Stage::Sent(context.out.now);
        if let Some(held) = self.shared.source_reads[key].held.take_if(|_| context.facts.unlocks_when_sent) {
            context.locks.release(held);
        }
        if Mutant::ClearBitBeforeAck.active() {
            self.clear_bits(context, range);
        }
        if let Some(old) = self.state.unconfirmed.insert(range.start.0, key) {
            self.remove_read(context, old);
        }
    }

    /// Handles the target's positive or negative acknowledgement of a resync range.
    pub(crate) fn on_ack(&mut self, context: &mut Context<'_>, ack: &BlockAck, is_positive: bool) -> Outcome {
        if !context.is_serving() {
            // A late ack from a resync that has ended. The bits stay set.
            return Outcome::Continue;
        }
        let Some(key) = self.state.unconfirmed.remove(&ack.sector.0) else {
            let reason = format!("an acknowledgement of a resync block at {} that was not sent", ack.sector);
            return Outcome::ProtocolError(reason);
        };
        let range = self.shared.source_reads[key].range;
        if range.bytes() != u64::from(ack.bytes) {
            return Outcome::ProtocolError(format!("{} bytes acknowledged of {range}", ack.bytes));
        }
        if is_positive {
            self.clear_bits(context, range);
        } else {
            self.count_failed(range);
        }
        self.remove_read(context, key);
        Outcome::Acknowledged
    }

    fn remove_read(&mut self, context: &mut Context<'_>, key: SourceReadKey) {
        let read = self.shared.source_reads.remove(key);
        if let Some(held) = read.held {
            context.locks.release(held);
        }
        if !read.abandoned {
            context.receiver.count_served(read.range.bytes());
        }
    }

    /// Drops all reads after the resync, the connection or the disk has ended. One that is running or in the ready queue
    /// is only marked, so that its result is dropped.
    pub(crate) fn abort_reads(&mut self, context: &mut Context<'_>) {
        self.state.unconfirmed.clear();
        let keys: Vec<_> = self.shared.active_source_reads(context.disk.volume, context.peer).collect();
        for key in keys {
            let read = &mut self.shared.source_reads[key];
            let is_waiting = read.held.is_some_and(|held| !context.locks.conflicts.is_running(held));
            if read.stage == Stage::Reading || (!is_waiting && context.locks.is_ready(Owner::ResyncRead(key))) {
                read.abandoned = true;
                context.receiver.count_served(read.range.bytes());
            } else {
                self.remove_read(context, key);
            }
        }
    }
}
