//! The target side of a resync: it requests ranges, writes them, flushes, and acknowledges.
//!
//! No data from the source is written before the superblock says Inconsistent and has the resync UUID. Written ranges
//! are flushed in batches, and only then are their bits cleared and acknowledged.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::rate::{Controller, TICK};
use super::{Asked, Resync, Side, Target, Written};
use crate::generation;
use crate::metadata::flags::PeerFlags;
use crate::model::generation_id::GenerationId;
use crate::model::mutants::Mutant;
use crate::model::state::{ConnectionState, DiskState};
use crate::model::time::Instant;
use crate::model::units::{BLOCK_SECTORS, SECTOR_BYTES, SectorRange};
use crate::model::zeroes::is_zero;
use crate::replica::Resource;
use crate::replica::action::{Area, DiskOperation, LogLevel};
use crate::replica::admin::handler::Handler;
use crate::replica::disk::error::Attempt;
use crate::replica::disk::io::Pending;
use crate::replica::disk::metadata_writer::Then;
use crate::replica::event::DiskError;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::request::Content;
use crate::replica::request::conflicts::{Held, Kind};
use crate::replica::settings::VolumeSettings;
use crate::replica::state::View;
use crate::replica::volume::Owner;
use crate::wire::auth::Hash;
use crate::wire::framing::{Features, Stream};
use crate::wire::packet::{BlockId, BlockRequest, Packet, ReadReply};

/// The largest resync request, in sectors: what kernel DRBD reads in one piece.
const ASK_SECTORS_MAX: u64 = 256;

/// A write of resync data on the target.
#[derive(Debug)]
pub(in crate::replica) struct TargetWrite {
    volume: VolumeIndex,
    peer: PeerIndex,
    range: SectorRange,
    content: Content,
    held: Option<Held>,
    writing: bool,
    abandoned: bool,
}

impl Resource {
    /// Handles P_SYNC_UUID: writes the local bitmap, then adopts the resync UUID.
    pub(in crate::replica) fn on_sync_uuid(&mut self, volume: VolumeIndex, peer: PeerIndex, id: GenerationId) {
        self.overtake_answer(volume, peer);
        let conn = self.view(volume, peer).conn;
        if !matches!(conn, ConnectionState::WfSyncUuid | ConnectionState::Behind) {
            if self.peers[peer].volumes[volume].resync.was_aborted || !self.volumes[volume].has_disk() {
                // The packet was in flight when the local disk was lost.
                return;
            }
            let reason = format!("unexpected start of a resync in state {conn}");
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        disk.after_pages(Then::TargetPages(peer));
        if !Mutant::TargetNotInconsistentFirst.active() {
            self.hold_peer_writes(volume, peer);
        }
        let at = &mut self.peers[peer].volumes[volume];
        (at.resync.uuid, at.resync.uuid_is_obsolete) = (Some(id), false);
        self.regulate(peer);
    }

    pub(in crate::replica) fn begin_target(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let view = self.view(volume, peer);
        if !matches!(view.conn, ConnectionState::WfSyncUuid | ConnectionState::Behind) {
            return;
        }
        if self.awaits_snapshot_of_differences(volume, peer) {
            return;
        }
        if !self.may_begin_resync(volume, peer, Handler::BeforeResyncTarget) {
            return;
        }
        let (rules, index) = (self.history_rules(volume), self.generation_index(volume, peer));
        let Some(id) = self.peers[peer].volumes[volume].resync.uuid else { return };
        self.volumes[volume].store.on_resync_started();
        self.take_their_bits(volume, peer);
        let total = self.bits_left(volume, peer);
        let settings = self.resync_settings(volume, peer);
        let (number, target) = self.begin_or_continue(volume, peer, Controller::new(settings));
        let source = self.peer_tuple(volume, peer);
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let generations = &mut disk.superblock.generations;
        if let (Some(mut source), Some(uuids)) = (source, self.peers[peer].volumes[volume].handshake.uuids.as_mut()) {
            generation::follow_source_start(&mut source, generations.current, id);
            (uuids.bitmap, uuids.history) = (source.bitmap, source.history);
        }
        if !Mutant::TargetOmitsResyncUuid.active() {
            generation::resync_started_target(generations, index, id, rules);
        }
        // The bitmap is on disk, so the full-sync flag is no longer needed.
        disk.superblock.set_peer_flag(index, PeerFlags::FULL_SYNC, false);
        self.peers[peer].volumes[volume].resync.running =
            Some(Resync::new(number, self.out.now, total, Side::Target(Box::new(target))));
        // Inconsistent even if paused, because the source's application writes arrive from now on. A source that has
        // since gone Ahead still sends earlier mirrored writes, but serves no request until it sends the next resync
        // UUID.
        let overtaken = self.peers[peer].volumes[volume].resync.uuid_is_obsolete;
        let conn = if overtaken { ConnectionState::Behind } else { ConnectionState::SyncTarget };
        self.change_fact(volume, peer, View { conn, disk: DiskState::Inconsistent, ..view });
        let version = self.superblock_changed(volume);
        self.volumes[volume].receiver.write_gate = version.filter(|_| !Mutant::TargetNotInconsistentFirst.active());
        self.volumes[volume].after_superblock(Then::TargetReady(peer));
        self.log(LogLevel::Info, format!("began resync as target (will sync {} KiB [{total} bits set])", total * 4));
    }

    /// The number and target state for a starting resync. From Behind the previous state continues, because earlier
    /// requests still get replies or cancellations, and the source waits for acks of received data.
    fn begin_or_continue(&mut self, volume: VolumeIndex, peer: PeerIndex, controller: Controller) -> (u64, Target) {
        let earlier = self.view(volume, peer).conn == ConnectionState::Behind;
        let at = &mut self.peers[peer].volumes[volume];
        let resync = if earlier { at.resync.running.take() } else { None };
        if let Some(Resync { number, side: Side::Target(target), .. }) = resync {
            let target =
                Target { controller, cursor: 0, is_named: false, tick_at: None, allowance: 0, ending: None, ..*target };
            return (number, target);
        }
        self.give_up_target(volume, peer);
        let target = Target {
            controller,
            cursor: 0,
            asked: BTreeMap::new(),
            asked_sectors: 0,
            is_named: false,
            tick_at: None,
            written: Vec::new(),
            flushing: Vec::new(),
            allowance: 0,
            ending: None,
            begins_after: None,
        };
        (self.next_resync(), target)
    }

    /// Starts requesting ranges once the superblock with the resync UUID is durable.
    pub(in crate::replica) fn target_is_ready(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.send_owed(volume);
        let ping = self.peers[peer].volumes[volume].resync.was_aborted.then(|| self.numbered_ping(peer));
        let now = self.out.now;
        if let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target) {
            (target.is_named, target.begins_after) = (true, ping);
            target.tick_at = ping.is_none().then_some(now);
        }
        self.on_resync_tick(volume, peer);
    }

    pub(in crate::replica) fn resync_deadline(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<Instant> {
        match &self.peers[peer].volumes[volume].resync.running.as_ref()?.side {
            Side::Target(target) => target.tick_at,
            Side::Source => None,
        }
    }

    /// Runs the target's 100 ms tick if it is due: requests as much as the rate controller allows.
    pub(in crate::replica) fn on_resync_tick(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let now = self.out.now;
        let running = self.view(volume, peer).conn == ConnectionState::SyncTarget;
        let most = u64::from(self.peers[peer].settings.buffers_max) * BLOCK_SECTORS / 2;
        if self.resync_deadline(volume, peer).is_none_or(|at| at > now) {
            return;
        }
        let busy = self.is_busy_with_applications(volume, peer);
        let target = self.target(volume, peer);
        target.tick_at = running.then_some(now + TICK);
        if !running {
            return;
        }
        let budget = target.controller.budget_sectors();
        let budget = if busy { budget.min(BLOCK_SECTORS) } else { budget };
        let ceiling = target.controller.ceiling_sectors();
        target.allowance = if busy { 0 } else { ceiling.saturating_sub(budget) };
        self.ask(volume, peer, budget.max(BLOCK_SECTORS), most);
        self.try_finish_target(volume, peer);
    }

    /// True if the resync must be throttled: applications keep the disk busy, and it runs above `c-min-rate`.
    pub(in crate::replica) fn is_busy_with_applications(&mut self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let left = self.bits_left(volume, peer);
        let mark = self.peers[peer].volumes[volume].resync.running.as_ref().map(|resync| resync.marks.recent());
        let (settings, counters) =
            (&self.volumes[volume].settings.resync, &mut self.peers[peer].volumes[volume].counters);
        mark.is_some_and(|mark| super::rate::must_throttle(settings, counters, self.out.now, mark, left))
    }

    fn ask(&mut self, volume: VolumeIndex, peer: PeerIndex, mut budget: u64, most: u64) {
        let limit =
            (u64::from(self.peers[peer].volumes[volume].connection.max_request_bytes) / 512).min(ASK_SECTORS_MAX);
        loop {
            let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target) else {
                return;
            };
            let (cursor, outstanding) = (target.cursor, target.asked_sectors);
            if budget == 0 || outstanding >= most {
                return;
            }
            let most_now = limit.min(budget.next_multiple_of(BLOCK_SECTORS));
            let Some((range, thin)) = self.next_to_ask(volume, peer, cursor, most_now) else {
                let target = self.target(volume, peer);
                target.cursor = u64::MAX / 2;
                return;
            };
            budget = budget.saturating_sub(range.sectors);
            let target = self.target(volume, peer);
            target.cursor = range.end().0.div_ceil(BLOCK_SECTORS);
            let is_asked = |asked: &Asked| asked.range.overlaps(range);
            if target.asked.range(..range.end().0).next_back().is_some_and(|(_, asked)| is_asked(asked)) {
                // A cancelled request has moved the cursor back over ranges that are still outstanding.
                continue;
            }
            self.ask_range(volume, peer, range, thin);
        }
    }

    fn target(&mut self, volume: VolumeIndex, peer: PeerIndex) -> &mut Target {
        self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target).expect("asked while it runs")
    }

    fn ask_range(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange, thin: bool) {
        let owner = Owner::ResyncPending(range.start.0);
        let (held, now) = self.volumes[volume].conflicts.hold(range, Kind::ResyncPending, owner);
        let target = self.target(volume, peer);
        target.asked.insert(range.start.0, Asked { range, held, sent: None, thin, is_old: false });
        target.asked_sectors += range.sectors;
        target.controller.requested(range.sectors);
        if now {
            self.send_resync_request(volume, range.start.0);
        }
    }

    /// When the outstanding request for the range at sector `first` was sent.
    pub(in crate::replica) fn asked_since(&self, volume: VolumeIndex, peer: PeerIndex, first: u64) -> Option<Instant> {
        match &self.peers[peer].volumes[volume].resync.running.as_ref()?.side {
            Side::Target(target) => target.asked.get(&first)?.sent,
            Side::Source => None,
        }
    }

    /// True if resync requests carry checksums, so that the source skips equal blocks.
    fn compares_checksums(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let settings = &self.peers[peer].settings;
        let crashed = self.own_tuple(volume, peer).is_some_and(|tuple| tuple.crashed_primary)
            || self.peer_tuple(volume, peer).is_some_and(|tuple| tuple.crashed_primary);
        self.peers[peer].digests.csums.is_some()
            && self.version(peer) >= 89
            && (crashed || !settings.csums_after_crash_only)
    }

    /// Whether resync requests are thin, so that zeroed ranges become holes on the target. This is the default between
    /// two shimai nodes. Request sizes, pacing and the sent and received counters are those of an ordinary resync.
    pub(in crate::replica) fn keeps_holes(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.volumes[volume].settings.discard_granularity == VolumeSettings::AUTOMATIC_DISCARD
            && self.has_feature(peer, Features::WORDS)
            && self.has_feature(peer, Features::THIN_RESYNC)
    }

    /// The `rs-discard-granularity` in sectors, if it applies. Ranges of this size are requested whole, in case they
    /// are all zeroes.
    fn granule(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<u64> {
        let most = u64::from(self.peers[peer].volumes[volume].connection.max_request_bytes);
        let configured = self.volumes[volume].settings.discard_granularity;
        let bytes = if configured == VolumeSettings::AUTOMATIC_DISCARD { 0 } else { configured.min(most) };
        let granule = if Mutant::DiscardGranularityNotRounded.active() {
            bytes / SECTOR_BYTES
        } else {
            bytes / SECTOR_BYTES / BLOCK_SECTORS * BLOCK_SECTORS
        };
        let is_thin = self.has_feature(peer, Features::THIN_RESYNC) && !self.compares_checksums(volume, peer);
        (is_thin && granule > 0).then_some(granule)
    }

    /// The next range to request, and whether the request is thin. A granule is requested whole and alone.
    fn next_to_ask(&self, volume: VolumeIndex, peer: PeerIndex, from: u64, most: u64) -> Option<(SectorRange, bool)> {
        let Some(granule) = self.granule(volume, peer) else {
            // The first range travels as data in any case. Otherwise the first sync of an empty volume would succeed over
            // a link that drops large packets, and the fault would show only when applications write.
            let thin = from > 0 && self.keeps_holes(volume, peer);
            return self.next_range(volume, peer, from, most).map(|range| (range, thin));
        };
        let range = self.next_range(volume, peer, from, most.max(granule))?;
        let into = range.start.0 % granule;
        let thin = into == 0 && range.sectors >= granule;
        let sectors = if thin { granule } else { range.sectors.min(most).min(granule - into) };
        Some((SectorRange { sectors, ..range }, thin))
    }

    /// Sends a resync request once no local write overlaps it, with the local checksum if that is configured.
    pub(in crate::replica) fn send_resync_request(&mut self, volume: VolumeIndex, first: u64) {
        let now = self.out.now;
        for peer in self.peers.indices() {
            let compares = self.compares_checksums(volume, peer);
            let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target) else {
                continue;
            };
            let Some(asked) = target.asked.get_mut(&first) else { continue };
            // A waiting peer write may predate this resync and have failed on the source, so equal checksums would not
            // stay equal. Requested data is written after it.
            let compares = compares
                && !self
                    .receiver
                    .writes
                    .iter()
                    .any(|(_, write)| write.volume == volume && write.range.overlaps(asked.range));
            // A checksum request is sent only after the local read.
            asked.sent = (!compares).then_some(now);
            let Asked { range, thin, .. } = *asked;
            let number = self.peers[peer].volumes[volume].resync.running.as_ref().map_or(0, |resync| resync.number);
            if compares {
                let operation =
                    DiskOperation::Read { area: Area::Data, offset: range.start.byte(), bytes: range.bytes() };
                self.volumes[volume].counters.sectors_read += range.sectors;
                self.disk_operation(volume, Pending::TargetChecksum(volume, number, first), operation);
            } else {
                let request = request_for(range);
                let packet = if thin { Packet::ThinResyncRequest(request) } else { Packet::ResyncDataRequest(request) };
                self.send(peer, Stream::Data, volume, &packet);
            }
        }
    }

    pub(in crate::replica) fn on_target_checksum(
        &mut self,
        volume: VolumeIndex,
        number: u64,
        first: u64,
        result: Result<Bytes, DiskError>,
    ) {
        let now = self.out.now;
        for peer in self.peers.indices() {
            let csums = self.peers[peer].digests.csums.as_ref().map(|csums| csums.hash);
            if self.peers[peer].volumes[volume].resync.running.as_ref().is_none_or(|resync| resync.number != number) {
                continue;
            }
            let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target) else {
                continue;
            };
            let Some(asked) = target.asked.get_mut(&first) else { continue };
            asked.sent = Some(now);
            let range = asked.range;
            let packet = match (&result, csums) {
                (Ok(own), Some(algorithm)) => {
                    Packet::ChecksumResyncRequest { request: request_for(range), digest: algorithm.digest(own) }
                }
                _ => Packet::ResyncDataRequest(request_for(range)),
            };
            self.send(peer, Stream::Data, volume, &packet);
        }
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::Read);
        }
    }

    /// Requests more after a reply, to keep `c-fill-target` in flight within this tick's ceiling. Ticks alone would
    /// leave the link idle for most of each 100 ms.
    fn top_up(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let most = u64::from(self.peers[peer].settings.buffers_max) * BLOCK_SECTORS / 2;
        let running = self.view(volume, peer).conn == ConnectionState::SyncTarget;
        let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target) else {
            return;
        };
        let room = target.controller.fill_sectors().saturating_sub(target.asked_sectors);
        let budget = room.min(target.allowance);
        if !running || target.tick_at.is_none() || budget < BLOCK_SECTORS || target.unflushed_sectors() >= most {
            return;
        }
        target.allowance -= budget;
        self.ask(volume, peer, budget, most);
    }

    /// Removes and returns the outstanding request that a reply matches. Its range stays locked.
    fn answered(&mut self, volume: VolumeIndex, peer: PeerIndex, sector: u64, bytes: u64) -> Option<Asked> {
        let target = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target)?;
        let asked = *target.asked.get(&sector).filter(|asked| asked.sent.is_some() && asked.range.bytes() == bytes)?;
        target.asked.remove(&sector);
        target.asked_sectors -= asked.range.sectors;
        target.controller.arrived(asked.range.sectors);
        Some(asked)
    }

    /// Like `answered`, for a reply on the data stream that is to be written.
    fn answered_with_data(&mut self, volume: VolumeIndex, peer: PeerIndex, sector: u64, bytes: u64) -> Option<Asked> {
        let asked = self.answered(volume, peer, sector, bytes)?;
        asked.sent.into_iter().for_each(|sent| self.hear_source(volume, peer, sent));
        Some(asked)
    }

    /// Like `answered`, for a reply with nothing to write. Releases the range.
    fn answered_without_data(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        sector: u64,
        bytes: u64,
    ) -> Option<Asked> {
        let asked = self.answered(volume, peer, sector, bytes)?;
        self.release_interval(volume, asked.held);
        Some(asked)
    }

    fn unasked(&mut self, volume: VolumeIndex, peer: PeerIndex, what: &str, sector: u64) {
        let at = &self.peers[peer].volumes[volume];
        if at.resync.was_aborted || at.resync.running.is_none() {
            // Late replies from an aborted resync are harmless.
            return;
        }
        let reason = format!("{what} for sector {sector} that was not requested");
        self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
    }

    /// Handles resync data from the source.
    pub(in crate::replica) fn on_resync_data(&mut self, volume: VolumeIndex, peer: PeerIndex, reply: ReadReply) {
        if !self.digest_is_right(peer, &reply.digest, &reply.payload) {
            let reason = format!("Digest integrity check FAILED: {} +{}", reply.sector, reply.payload.len());
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        match self.answered_with_data(volume, peer, reply.sector.0, reply.payload.len() as u64) {
            Some(asked) => {
                let is_hole = self.keeps_holes(volume, peer) && is_zero(&reply.payload);
                let content = if is_hole { Content::Zeroes { unmap: true } } else { Content::Data(reply.payload) };
                self.write_resync(volume, peer, asked, content);
                self.top_up(volume, peer);
            }
            None => self.unasked(volume, peer, "resync data", reply.sector.0),
        }
    }

    /// Handles the source's reply that a requested range is all zeroes.
    pub(in crate::replica) fn on_resync_deallocated(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        sector: u64,
        bytes: u32,
    ) {
        match self.answered_with_data(volume, peer, sector, u64::from(bytes)) {
            Some(asked) => {
                self.write_resync(volume, peer, asked, Content::Zeroes { unmap: true });
                self.top_up(volume, peer);
            }
            None => self.unasked(volume, peer, "a deallocated range", sector),
        }
    }

    /// Handles the reply that the checksums are equal. The range still needs a flush, since an earlier resync may have
    /// written it without one.
    pub(in crate::replica) fn on_resync_in_sync(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        sector: u64,
        bytes: u32,
    ) {
        match self.answered_without_data(volume, peer, sector, u64::from(bytes)) {
            Some(asked) if asked.is_old => {
                self.ask_again(volume, peer, asked.range);
                self.try_finish_target(volume, peer);
            }
            Some(Asked { range, .. }) => {
                self.note_same(volume, peer, range);
                self.keep_written(volume, peer, Written { range, was_equal: true });
                self.top_up(volume, peer);
            }
            None => self.unasked(volume, peer, "an equal checksum", sector),
        }
    }

    /// Handles a refused request: the source could not read the range or, if `later`, cancelled it for now.
    pub(in crate::replica) fn on_resync_refused(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        sector: u64,
        bytes: u32,
        later: bool,
    ) {
        let Some(Asked { range, .. }) = self.answered_without_data(volume, peer, sector, u64::from(bytes)) else {
            return self.unasked(volume, peer, "a refusal", sector);
        };
        if let Some(resync) = self.peers[peer].volumes[volume].resync.running.as_mut() {
            if later {
                self.ask_again(volume, peer, range);
            } else {
                resync.failed += range.sectors.div_ceil(BLOCK_SECTORS);
            }
        }
        self.try_finish_target(volume, peer);
    }

    fn ask_again(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        if let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target) {
            target.cursor = target.cursor.min(range.start.block().0);
        }
    }

    /// Writes a resync reply. Local writes that waited for it keep waiting until it is written, because it is older
    /// than they are.
    fn write_resync(&mut self, volume: VolumeIndex, peer: PeerIndex, asked: Asked, content: Content) {
        let Asked { range, held, is_old, .. } = asked;
        if is_old {
            self.release_interval(volume, held);
            self.ask_again(volume, peer, range);
            let ack = self.block_ack(volume, peer, range, BlockId::RESYNC);
            return self.send(peer, Stream::Meta, volume, &Packet::NegAck(ack));
        }
        let write = TargetWrite { volume, peer, range, content, held: Some(held), writing: false, abandoned: false };
        if matches!(write.content, Content::Data(_)) || self.keeps_holes(volume, peer) {
            self.peers[peer].volumes[volume].counters.sectors_received += range.sectors;
        }
        let write = self.resync.target_writes.insert(write);
        if self.volumes[volume].conflicts.turn(held, Owner::ResyncWrite(write)) {
            self.start_resync_write(write);
        }
    }

    pub(in crate::replica) fn start_resync_write(&mut self, write: usize) {
        let state = &mut self.resync.target_writes[write];
        let (volume, range) = (state.volume, state.range);
        if state.abandoned || !self.volumes[volume].has_disk() {
            return self.forget_resync_write(write);
        }
        state.writing = true;
        let offset = range.start.byte();
        let operation = match &state.content {
            Content::Data(payload) => {
                DiskOperation::Write { area: Area::Data, offset, payload: payload.clone(), preflush: false, fua: false }
            }
            Content::Zeroes { unmap } => {
                DiskOperation::Zero { area: Area::Data, offset, bytes: range.bytes(), unmap: *unmap, fua: false }
            }
        };
        self.volumes[volume].counters.sectors_written += range.sectors;
        self.disk_operation(volume, Pending::TargetWrite(write), operation);
    }

    pub(in crate::replica) fn on_target_written(&mut self, write: usize, result: Result<(), DiskError>) {
        let TargetWrite { volume, peer, range, abandoned, .. } = self.resync.target_writes[write];
        self.forget_resync_write(write);
        match result {
            Ok(()) if !abandoned => self.keep_written(volume, peer, Written { range, was_equal: false }),
            Ok(()) => {}
            Err(error) => {
                if !abandoned {
                    self.fail_resync_range(volume, peer, Written { range, was_equal: false });
                }
                self.on_data_error(volume, &error, Attempt::Write);
            }
        }
    }

    /// Ranges received and not yet acknowledged.
    pub(in crate::replica) fn unacknowledged_ranges(&self, volume: VolumeIndex, peer: PeerIndex) -> u64 {
        let is_ours = |write: &TargetWrite| write.volume == volume && write.peer == peer && !write.abandoned;
        let writes = self.resync.target_writes.iter().filter(|(_, write)| is_ours(write)).count();
        let written = match self.peers[peer].volumes[volume].resync.running.as_ref().map(|resync| &resync.side) {
            Some(Side::Target(target)) => target.written.len() + target.flushing.len(),
            Some(Side::Source) | None => 0,
        };
        (writes + written) as u64
    }

    /// Marks outstanding requests as stale because the source has written to `range` again.
    pub(in crate::replica) fn outdate_answers(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        if let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target) {
            let asked = target.asked.range_mut(..range.end().0).map(|(_, asked)| asked);
            asked.filter(|asked| asked.range.overlaps(range)).for_each(|asked| asked.is_old = true);
        }
    }

    /// Fails unflushed resync writes that overlap a range which is out of sync again, so that they are not confirmed.
    pub(in crate::replica) fn spoil_resync_writes(&mut self, volume: VolumeIndex, range: SectorRange) {
        for peer in self.peers.indices() {
            let target = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target);
            let Some(target) = target.filter(|it| !(it.written.is_empty() && it.flushing.is_empty())) else { continue };
            let mut spoiled = Vec::new();
            for list in [&mut target.written, &mut target.flushing] {
                spoiled.extend(list.extract_if(.., |written| written.range.overlaps(range)));
            }
            spoiled.into_iter().for_each(|written| self.fail_resync_range(volume, peer, written));
        }
    }

    /// Counts a resync range as failed, and sends a negative ack if the source expects one.
    fn fail_resync_range(&mut self, volume: VolumeIndex, peer: PeerIndex, Written { range, was_equal }: Written) {
        if let Some(resync) = self.peers[peer].volumes[volume].resync.running.as_mut() {
            resync.failed += range.sectors.div_ceil(BLOCK_SECTORS);
        }
        if was_equal {
            return;
        }
        let ack = self.block_ack(volume, peer, range, BlockId::RESYNC);
        self.send(peer, Stream::Meta, volume, &Packet::NegAck(ack));
    }

    pub(in crate::replica) fn target_write_volume(&self, write: usize) -> VolumeIndex {
        self.resync.target_writes[write].volume
    }

    fn forget_resync_write(&mut self, write: usize) {
        let state = self.resync.target_writes.remove(write);
        if let Some(held) = state.held {
            self.release_interval(state.volume, held);
        }
    }

    fn keep_written(&mut self, volume: VolumeIndex, peer: PeerIndex, written: Written) {
        if let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target) {
            target.written.push(written);
        }
        self.flush_written(volume, peer);
    }

    /// Flushes the ranges written so far, one flush at a time.
    fn flush_written(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target) else {
            return;
        };
        if target.written.is_empty() || !target.flushing.is_empty() {
            return;
        }
        target.flushing = std::mem::take(&mut target.written);
        let operation = match Mutant::ClearBitsBeforeResyncFlush.active() {
            true => DiskOperation::Read { area: Area::Data, offset: 0, bytes: 4096 },
            false => DiskOperation::Flush { area: Area::Data },
        };
        let number = self.peers[peer].volumes[volume].resync.running.as_ref().map_or(0, |resync| resync.number);
        self.disk_operation(volume, Pending::TargetFlush(volume, peer, number), operation);
    }

    pub(in crate::replica) fn on_target_flushed(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        number: u64,
        result: Result<(), DiskError>,
    ) {
        if result.is_err() && !self.volumes[volume].holds_writes() {
            // The disk was already dropped, which aborted the resync, and the peer knows.
            return;
        }
        if let Err(error) = result {
            // This ends the connection. If the disk stays attached, the resync restarts.
            return self.on_data_error(volume, &error, Attempt::Flush);
        }
        if self.peers[peer].volumes[volume].resync.running.as_ref().is_none_or(|resync| resync.number != number) {
            return;
        }
        let Some(target) = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target) else {
            return;
        };
        for Written { range, was_equal } in std::mem::take(&mut target.flushing) {
            if was_equal {
                // The source cleared its bits before it reported equal checksums.
                self.clear_bits(volume, peer, range);
                continue;
            }
            self.clear_synced(volume, peer, range);
            let ack = self.block_ack(volume, peer, range, BlockId::RESYNC);
            self.send(peer, Stream::Meta, volume, &Packet::ResyncWriteAck(ack));
        }
        self.ping_for_unheard(volume, peer);
        self.flush_written(volume, peer);
        self.top_up(volume, peer);
        self.try_finish_target(volume, peer);
    }

    /// Starts ending the resync when no blocks are left. A ping first makes sure that the source has read every
    /// acknowledgement.
    pub(in crate::replica) fn try_finish_target(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let running = self.view(volume, peer).conn == ConnectionState::SyncTarget;
        let left = self.bits_left(volume, peer);
        let writing = self.resync.target_writes.iter().any(|(_, write)| write.volume == volume && !write.abandoned);
        let Some(resync) = self.peers[peer].volumes[volume].resync.running.as_mut() else { return };
        let failed = resync.failed;
        let Some(target) = resync.target() else { return };
        let busy = !target.asked.is_empty() || !target.written.is_empty() || !target.flushing.is_empty() || writing;
        if !running || busy || target.ending.is_some() || target.tick_at.is_none() {
            return;
        }
        if left > failed {
            // Bits that were set behind the cursor, or a pass that was cut short.
            if target.cursor >= u64::MAX / 2 {
                target.cursor = 0;
            }
            return;
        }
        target.tick_at = None;
        let ping = self.numbered_ping(peer);
        self.target(volume, peer).ending = Some(ping);
    }

    /// Continues the resync steps that wait for a ping ack. A target finishes, or starts requesting now that an aborted
    /// resync's replies are drained. A source starts, or learns that no more acknowledgements will come.
    pub(in crate::replica) fn on_ping_ack_for_resync(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            let answered = self.peers[peer].link().map_or(0, |link| link.pings_answered);
            let is_answered = |ping: Option<u64>| ping.is_some_and(|ping| ping <= answered);
            if is_answered(self.peers[peer].volumes[volume].resync.start_after_ping) {
                self.source_is_ready(volume, peer);
            }
            let now = self.out.now;
            let target = self.peers[peer].volumes[volume].resync.running.as_mut().and_then(Resync::target);
            match target {
                Some(target) if is_answered(target.ending) => self.finish_target(volume, peer),
                Some(target) if is_answered(target.begins_after) => {
                    target.begins_after = None;
                    target.tick_at = Some(now);
                    self.peers[peer].volumes[volume].resync.was_aborted = false;
                    self.on_resync_tick(volume, peer);
                }
                Some(_) => {}
                None => self.rejudge_end_of_source(volume, peer),
            }
        }
    }

    fn finish_target(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let (now, left) = (self.out.now, self.bits_left(volume, peer));
        // A source that agreed to this node's detach continues alone, and its new generation may arrive before the
        // agreement.
        let may_be_left = self.commands.detaches(volume);
        if let Some(resync) = self.peers[peer].volumes[volume]
            .resync
            .running
            .as_mut()
            .filter(|resync| may_be_left || left > resync.failed)
            && let Some(target) = resync.target()
        {
            // In that case, or if a local write has failed since, make another pass over the bitmap.
            (target.ending, target.cursor, target.tick_at) = (None, 0, Some(now));
            return;
        }
        let failed = self.peers[peer].volumes[volume].resync.running.as_ref().map_or(0, |resync| resync.failed);
        let (rules, index) = (self.history_rules(volume), self.generation_index(volume, peer));
        let source = self.peer_tuple(volume, peer);
        let primary = self.role == crate::model::state::Role::Primary;
        if let (Some(disk), Some(source), 0, false) =
            (self.volumes[volume].disk.as_mut(), source, failed, Mutant::TargetKeepsGeneration.active())
        {
            generation::resync_finished_target(&mut disk.superblock.generations, index, &source, primary, rules);
            self.equate_generations(volume, peer);
        }
        let resync = self.peers[peer].volumes[volume].resync.running.take();
        let seconds = resync.map_or(0, |resync| self.out.now.since(resync.started).as_secs());
        let disk = if failed == 0 { DiskState::UpToDate } else { DiskState::Inconsistent };
        let number = self.volumes[volume].settings.number;
        self.log(LogLevel::Info, format!("volume {number}: resync done in {seconds} s, {failed} blocks failed"));
        let view = self.view(volume, peer);
        self.change_fact(volume, peer, View { conn: ConnectionState::Connected, disk, ..view });
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.after_pages(Then::TargetPagesFinal(peer));
        }
        self.run_handler(Handler::AfterResyncTarget, Some(volume), Some(peer));
    }

    /// Writes the superblock once the cleared bits are on disk. The peer is notified after that.
    pub(in crate::replica) fn target_pages_are_final(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.after_superblock(volume, Then::TargetFinished(peer));
    }

    /// Notifies the source that the resync is finished, once the common generation is durable.
    pub(in crate::replica) fn target_is_finished(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.before_invalidation = None;
        }
        if self.view(volume, peer).conn == ConnectionState::Connected && !Mutant::SourceMissesResyncEnd.active() {
            self.send_state(volume, peer);
        }
    }

    /// True if the payload matches the sender's data integrity digest, or has none.
    pub(in crate::replica) fn digest_is_right(&self, peer: PeerIndex, digest: &Bytes, payload: &Bytes) -> bool {
        if digest.is_empty() {
            return true;
        }
        let theirs = self.peers[peer].link().and_then(|link| link.peer_protocol.as_ref());
        let algorithm = theirs.and_then(|protocol| Hash::from_name(&protocol.integrity_alg));
        algorithm.is_none_or(|algorithm| algorithm.digest(payload) == *digest)
    }

    /// Abandons the writes of an aborted resync. Those already submitted still complete.
    pub(in crate::replica) fn give_up_target_writes(&mut self, volume: VolumeIndex) {
        for (_, write) in self.resync.target_writes.iter_mut().filter(|(_, write)| write.volume == volume) {
            write.abandoned = true;
        }
    }
}

fn request_for(range: SectorRange) -> BlockRequest {
    BlockRequest { sector: range.start, block_id: BlockId::RESYNC, bytes: range.bytes() as u32 }
}
