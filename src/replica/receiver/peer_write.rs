//! Applies the peer's writes to the local disk.
//!
//! ```text
//! Data ─ (protocol B: acknowledge receipt) ─▶ interval free AND epoch may run ─▶ (hot extent, if the peer has no disk)
//!      ─▶ disk ─▶ (protocol C: acknowledge) ─▶ epoch complete ─▶ flush ─▶ acknowledge the epoch
//! ```
//!
//! Every received write is completed even if the connection ends, because its receipt may have been acknowledged. Only
//! then may a new connection begin, or this node be promoted.

use shimai_model::mutants::Mutant;
use shimai_model::state::DiskState;
use shimai_model::units::SectorRange;
use shimai_wire::packet::{BlockId, DataFlags, Packet};

use super::conflict::Conflict;
use super::context::{Context, Outcome, SubmitContext};
use super::epochs::Step;
use super::incoming::{IncomingWrite, has_stale_view};
use super::state::{PeerReceiver, PeerVolumeReceiver, ReceiverState, VolumeReceiver};
use super::write_gate::WriteGate;
use crate::action::{Area, DiskOperation};
use crate::disk::io::Pending;
use crate::event::DiskError;
use crate::index::{PeerIndex, PeerWriteKey, VolumeIndex};
use crate::request::Content;
use crate::request::conflicts::{Held, Kind};
use crate::state::View;
use crate::volume::Owner;

/// A write received from the peer.
#[derive(Debug)]
pub(crate) struct PeerWrite {
    header: WriteHeader,
    pub(super) content: Content,
    flags: DataFlags,
    pub(super) block_id: BlockId,
    pub(super) epoch: u64,
    held: Option<Held>,
    has_lock: bool,
    has_epoch_started: bool,
    stage: Stage,
    /// The writer had no disk at all, not even one that was being compared.
    from_diskless: bool,
    /// Set if the write conflicts with a local write and is not performed here.
    pub(super) conflict: Option<Conflict>,
    /// True if the write's connection has ended, so no acknowledgement is sent.
    pub(super) orphaned: bool,
    /// True if the write must fail and its range stay out of sync, because this disk is not compared yet or never
    /// adopted the resync UUID.
    must_fail: bool,
    /// The incarnation of the disk in whose activity log the write is pinned.
    pin: Option<u64>,
}

/// Where a peer write comes from and where it goes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteHeader {
    pub(crate) volume: VolumeIndex,
    pub(crate) peer: PeerIndex,
    pub(crate) range: SectorRange,
    /// True if the sender had no usable disk. Its own replica misses the write, so the range was marked out of sync on
    /// receipt, before any bitmap exchange, and the local activity log covers it.
    pub(crate) for_diskless: bool,
    /// Under multi-copy rules, the write's number among the volume's pending writes. The activity log covers it.
    pub(crate) pending: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The write waits for its range lock, its epoch or the write gate.
    Queued,
    /// The write waits for its activity log extents.
    AwaitingExtents,
    /// The write is on the disk, or the write gate closed while it waited for its extents.
    Started,
}

impl PeerWrite {
    pub(crate) fn header(&self) -> WriteHeader {
        self.header
    }

    /// The incarnation of the disk in whose activity log the write is pinned.
    pub(crate) fn pin(&self) -> Option<u64> {
        self.pin
    }

    /// True if the write includes a flush or must be durable on completion.
    pub(crate) fn is_stable(&self) -> bool {
        self.flags.contains(DataFlags::FUA) || self.flags.contains(DataFlags::FLUSH)
    }

    /// Records that the disk cannot accept the write, and returns the error with which it fails. `tracks_last_disk` is
    /// true if the peers exchange the records of their last disks.
    pub(crate) fn refuse(&self, of_volume: &mut VolumeReceiver, reason: &str, tracks_last_disk: bool) -> DiskError {
        // A sender without a disk has stored the write nowhere, so this disk is not behind because of it.
        of_volume.has_refused_writes |= !(self.from_diskless && tracks_last_disk);
        let range = self.header.range;
        DiskError { operation: "write", offset: range.start.byte(), bytes: range.bytes(), reason: reason.into() }
    }

    /// Ends a removed write: applies the receive throttle, releases the range and acknowledges the result.
    #[inline]
    pub(crate) fn complete(&self, context: &mut Context<'_>, is_ok: bool) -> Vec<Step> {
        context.sender.apply_throttle(context.out);
        if let Some(held) = self.held {
            context.locks.release(held);
        }
        if !self.orphaned {
            context.counters.unacked = context.counters.unacked.saturating_sub(1);
            if !is_ok {
                context.send_ack(Packet::NegAck, self.header.range, self.block_id);
            } else if self.flags.contains(DataFlags::SEND_WRITE_ACK) && !Mutant::AckProtocolCOnReceipt.active() {
                context.send_ack(Packet::WriteAck, self.header.range, self.block_id);
            }
        }
        context.of_peer.collect_steps(|epochs, steps| epochs.ended(self.epoch, steps))
    }
}

/// Read-only queries about the peer's writes.
impl ReceiverState {
    #[inline]
    pub(crate) fn write(&self, key: PeerWriteKey) -> &PeerWrite {
        &self.writes[key]
    }

    /// The number of peer writes in progress, on all volumes.
    #[inline]
    pub(crate) fn write_count(&self) -> usize {
        self.writes.len()
    }

    /// The ranges of a volume's peer writes. It stops at the last entry, because iteration otherwise runs to the slab's
    /// largest size ever.
    pub(crate) fn write_ranges(&self, volume: VolumeIndex) -> impl Iterator<Item = SectorRange> {
        let headers = self.writes.iter().take(self.writes.len()).map(|(_, write)| write.header);
        headers.filter(move |header| header.volume == volume).map(|header| header.range)
    }

    pub(crate) fn has_writes_on(&self, volume: VolumeIndex) -> bool {
        self.write_ranges(volume).next().is_some()
    }

    pub(crate) fn has_writes_from(&self, peer: PeerIndex) -> bool {
        self.writes.iter().any(|(_, write)| write.header.peer == peer)
    }

    /// True if a peer write pins extents in the activity log of this incarnation of a disk.
    pub(crate) fn has_pin(&self, incarnation: u64) -> bool {
        self.writes.iter().any(|(_, write)| write.pin == Some(incarnation))
    }

    /// The writes that wait for a volume's activity log.
    pub(crate) fn writes_awaiting_extents(&self, volume: VolumeIndex) -> Vec<PeerWriteKey> {
        let is_waiting = |write: &PeerWrite| write.header.volume == volume && write.stage == Stage::AwaitingExtents;
        self.writes.iter().filter(|(_, write)| is_waiting(write)).map(|(key, _)| key).collect()
    }
}

/// The path of a write, in order.
impl ReceiverState {
    /// Adds a validated write to the peer's open epoch.
    #[inline]
    pub(crate) fn accept_write(
        &mut self,
        of_peer: &mut PeerReceiver,
        of_peer_volume: &mut PeerVolumeReceiver,
        header: WriteHeader,
        incoming: IncomingWrite,
        view: View,
    ) -> PeerWriteKey {
        let IncomingWrite { range, content, flags, block_id } = incoming;
        of_peer_volume.last_write = Some(range.start);
        of_peer.received_bytes += content.bytes();
        let is_ordered = !flags.contains(DataFlags::UNORDERED);
        let (epoch, has_epoch_started) = of_peer.epochs.add(self.writes.vacant_key(), is_ordered);
        self.writes.insert(PeerWrite {
            header,
            content,
            flags,
            block_id,
            epoch,
            held: None,
            has_lock: false,
            has_epoch_started,
            stage: Stage::Queued,
            from_diskless: view.pdsk <= DiskState::Failed,
            conflict: None,
            orphaned: false,
            must_fail: header.pending.is_none() && has_stale_view(view),
            pin: None,
        })
    }

    /// Counts an accepted write, applies the receive throttle, and acknowledges the receipt for protocol B.
    /// Protocol C acknowledges only after the disk write.
    #[inline]
    pub(crate) fn on_write_received(&self, context: &mut Context<'_>, key: PeerWriteKey) {
        let PeerWrite { header: WriteHeader { range, .. }, flags, block_id, .. } = self.writes[key];
        context.counters.sectors_received += range.sectors;
        context.counters.application_sectors += range.sectors;
        context.counters.unacked += 1;
        context.sender.apply_throttle(context.out);
        if flags.contains(DataFlags::SEND_RECEIVE_ACK) {
            context.send_ack(Packet::RecvAck, range, block_id);
        }
        if Mutant::AckProtocolCOnReceipt.active() && flags.contains(DataFlags::SEND_WRITE_ACK) {
            context.send_ack(Packet::WriteAck, range, block_id);
        }
    }

    /// Requests the write's range lock, and continues if it is granted at once.
    #[inline]
    pub(crate) fn lock_range(&mut self, context: &mut SubmitContext<'_>, key: PeerWriteKey) -> Outcome {
        let write = &mut self.writes[key];
        let (held, is_granted) = context.locks.hold(write.header.range, Kind::PeerWrite, Owner::PeerWrite(key));
        write.held = Some(held);
        if is_granted { self.on_lock_granted(context, key) } else { Outcome::Blocked }
    }

    /// Continues a write whose range lock has been granted.
    #[inline]
    pub(crate) fn on_lock_granted(&mut self, context: &mut SubmitContext<'_>, key: PeerWriteKey) -> Outcome {
        self.writes[key].has_lock = true;
        self.try_start(context, key)
    }

    /// Continues a write that no longer waits for earlier epochs.
    pub(crate) fn on_epoch_started(&mut self, context: &mut SubmitContext<'_>, key: PeerWriteKey) -> Outcome {
        self.writes[key].has_epoch_started = true;
        self.try_start(context, key)
    }

    /// Continues a write that waited at the write gate.
    pub(crate) fn on_gate_opened(&mut self, context: &mut SubmitContext<'_>, key: PeerWriteKey) -> Outcome {
        match self.writes[key].stage {
            Stage::Queued => self.try_start(context, key),
            Stage::AwaitingExtents | Stage::Started => self.submit(context, key),
        }
    }

    #[inline]
    fn try_start(&mut self, context: &mut SubmitContext<'_>, key: PeerWriteKey) -> Outcome {
        let write = &mut self.writes[key];
        if write.stage != Stage::Queued || !write.has_lock || !write.has_epoch_started {
            return Outcome::Continue;
        }
        if context.of_volume.is_gate_closed(context.disk.usable().as_deref()) || context.is_beyond_durable_end {
            context.of_volume.gated_writes.push(key);
            return Outcome::Continue;
        }
        let is_pending = write.header.pending.is_some() && !Mutant::CopySkipsActivityLog.active();
        if !write.must_fail && (write.header.for_diskless || is_pending) && context.disk.usable().is_some() {
            write.stage = Stage::AwaitingExtents;
            return Outcome::NeedsExtents;
        }
        write.stage = Stage::Started;
        self.submit(context, key)
    }

    /// Continues a write whose activity log extents are hot and pinned.
    pub(crate) fn on_extents_pinned(&mut self, context: &mut SubmitContext<'_>, key: PeerWriteKey) -> Outcome {
        self.writes[key].pin = context.disk.attached.as_ref().map(|disk| disk.incarnation);
        self.submit(context, key)
    }

    /// Submits a write to the disk, unless a resync began while it waited for the activity log. Refuses it if the disk
    /// cannot accept it.
    #[inline]
    fn submit(&mut self, context: &mut SubmitContext<'_>, key: PeerWriteKey) -> Outcome {
        let write = &mut self.writes[key];
        if write.stage == Stage::AwaitingExtents {
            write.stage = Stage::Started;
        }
        if context.of_volume.is_gate_closed(context.disk.usable().as_deref()) {
            context.of_volume.gated_writes.push(key);
            return Outcome::Continue;
        }
        if write.must_fail {
            return Outcome::Refused("the disk does not accept writes from this peer");
        }
        if context.disk.usable().is_none() {
            return Outcome::Refused("no disk");
        }
        let fua = write.flags.contains(DataFlags::FUA);
        let preflush = write.flags.contains(DataFlags::FLUSH);
        let range = write.header.range;
        let offset = write.header.range.start.byte();
        let operation = match &write.content {
            Content::Data(payload) => {
                DiskOperation::Write { area: Area::Data, offset, payload: payload.clone(), preflush, fua }
            }
            Content::Zeroes { unmap } => {
                DiskOperation::Zero { area: Area::Data, offset, bytes: range.bytes(), unmap: *unmap, fua }
            }
        };
        context.disk.counters.sectors_written += range.sectors;
        context.disk.submit(context.out, context.snapshots, Pending::PeerWrite(key), operation);
        Outcome::Continue
    }

    /// Removes a write that has been written or has failed. The caller then calls [`PeerWrite::complete`].
    #[inline]
    pub(crate) fn remove_write(&mut self, of_peer: &mut PeerReceiver, key: PeerWriteKey) -> PeerWrite {
        let write = self.writes.remove(key);
        of_peer.received_bytes = of_peer.received_bytes.saturating_sub(write.content.bytes());
        write
    }
}

/// The end of a connection or a resync.
impl ReceiverState {
    /// Orphans a lost peer's writes: they are still written, in order, but not acknowledged.
    pub(crate) fn orphan_writes(&mut self, peer: PeerIndex) {
        for (_, write) in self.writes.iter_mut().filter(|(_, write)| write.header.peer == peer) {
            write.orphaned = true;
        }
    }

    /// Makes the source's held writes fail, because the resync UUID will never arrive. A disk that claims to be consistent
    /// under its old generation must not get them. Returns false if the gate did not wait for that UUID.
    pub(crate) fn cancel_uuid_wait(
        &mut self,
        of_volume: &mut VolumeReceiver,
        volume: VolumeIndex,
        peer: PeerIndex,
    ) -> bool {
        if of_volume.gate != WriteGate::AwaitingUuid {
            return false;
        }
        for (_, write) in self.writes.iter_mut().filter(|(_, it)| (it.header.volume, it.header.peer) == (volume, peer))
        {
            // This has no effect on a write already submitted to the disk.
            write.must_fail = true;
        }
        of_volume.gate = WriteGate::Open;
        true
    }
}
