//! The services as methods of the resource, for the coordinating code, and the routing of disk completions.

use bytes::Bytes;
use shimai_checksums::{Finding, IoId};
use shimai_model::ids::{Ticket, VolumeNumber};
use shimai_model::units::SectorRange;
use shimai_wire::auth::Hash;
use shimai_wire::extension::Extension;
use shimai_wire::framing::Stream;
use shimai_wire::packet::Packet;

use super::{checked_reads, healing};
use crate::ChecksumDriver;
use crate::Resource;
use crate::action::DiskOperation;
use crate::admin::changes::is_routine_operation;
use crate::disk::checksums::ChecksumTask;
use crate::disk::io::{LocalDisk, Pending};
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::output::Output;
use crate::peer::Peer;
use crate::range_locks::RangeLocks;
use crate::request::conflicts::Held;
use crate::request::partial_blocks;
use crate::volume::Volume;

impl Resource {
    /// Queues a packet for a volume on the given stream.
    pub(crate) fn send(&mut self, peer: PeerIndex, stream: Stream, volume: VolumeIndex, packet: &Packet) {
        let number = self.volumes.get(volume).map_or(VolumeNumber(0), |volume| volume.settings.number);
        let Some(link) = self.peers[peer].link_mut() else { return };
        link.send(&mut self.out, stream, number, packet);
        self.update_throttle(peer);
    }

    #[inline]
    fn range_locks(&mut self, volume: VolumeIndex) -> RangeLocks<'_> {
        self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).locks
    }

    pub(crate) fn release_range_lock(&mut self, volume: VolumeIndex, held: Held) {
        self.range_locks(volume).release(held);
    }

    #[inline]
    pub(crate) fn local_disk(&mut self, volume: VolumeIndex) -> LocalDisk<'_> {
        self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).disk
    }

    /// The number of blocks out of sync with a peer.
    pub(crate) fn bits_left(&self, volume: VolumeIndex, peer: PeerIndex) -> u64 {
        self.volumes[volume].bits_left(self.rules.slot_node(volume, peer, &self.peers[peer]))
    }

    pub(crate) fn set_all_bits(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let node = self.peers[peer].settings.node_id;
        self.local_disk(volume).set_all_bits(node);
    }

    /// Clears the bits of an in-sync range, and records the progress of a running resync.
    pub(crate) fn clear_bits(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        let node = self.peers[peer].settings.node_id;
        if let Some(left) = self.local_disk(volume).clear_bits(node, range) {
            self.peers[peer].volumes[volume].resync.note_progress(self.out.now, left);
        }
    }

    /// Submits a disk operation; see [`LocalDisk::submit`].
    pub(crate) fn disk_operation(&mut self, volume: VolumeIndex, pending: Pending, operation: DiskOperation) {
        let mut parts = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready);
        parts.disk.submit(&mut self.out, parts.snapshots, pending, operation);
    }

    /// Completes an operation. `findings` has the blocks of a checked read that are not good.
    pub(crate) fn on_disk(&mut self, ticket: Ticket, result: Result<Bytes, DiskError>, findings: Vec<Finding>) {
        let ticketed = self.pending.remove(ticket);
        self.time_disk_operation(&ticketed);
        let pending = ticketed.pending;
        self.out.may_have_changed |= !is_routine_operation(&pending) || result.is_err() || !findings.is_empty();
        let volume = self.volume_of_pending(&pending);
        if matches!(pending, Pending::Abandoned(_)) && self.volumes[volume].backing.has_abandoned_requests() {
            return self
                .with_backing(volume, |backing, cx| backing.on_abandoned_request_ended(cx, result.as_ref().err()));
        }
        self.volumes[volume].backing.stall.on_completion(self.out.now);
        // The checksum layer can recover from a failed read. Otherwise the ticket of its request fails too.
        let is_of_layer = matches!(pending, Pending::Checksums(_, ChecksumTask::Io(IoId::Data(_))));
        self.local_disk(volume).complete(ticketed.cache_effect, result.is_err() && !is_of_layer);
        if let (Err(error), Some(disk)) = (&result, &mut self.volumes[volume].disk) {
            disk.checksums.note_failure(ticket, error);
        }
        self.complete_disk_operation(pending, result, findings);
        self.settle_own_probe();
        self.release_if_drained(volume);
    }

    /// Passes a disk operation's result to the code that issued it.
    pub(crate) fn complete_disk_operation(
        &mut self,
        pending: Pending,
        result: Result<Bytes, DiskError>,
        findings: Vec<Finding>,
    ) {
        if !findings.is_empty()
            && !matches!(pending, Pending::Healing(..) | Pending::ReadBeforeWrite(_))
            && let Ok(data) = result
        {
            return checked_reads::on_findings(self, pending, data, findings);
        }
        let done = result.as_ref().map(|_| ()).map_err(Clone::clone);
        match pending {
            Pending::Healing(volume, id, attempt) => healing::on_disk(self, (volume, id, attempt), result, &findings),
            Pending::Attach(volume) => self.on_attach_io(volume, result),
            Pending::Superblock(volume) => self.on_metadata(volume, done, Self::on_superblock_written),
            Pending::ActivityRecord(volume) => self.on_metadata(volume, done, Self::on_record_written),
            Pending::Move(volume) => self.on_move_io(volume, result),
            Pending::CleanClose(volume) => self.on_metadata(volume, done, Self::on_log_emptied),
            Pending::BitmapPages(volume, pages) => {
                self.on_metadata(volume, done, |resource, volume| resource.volumes[volume].on_pages_written(&pages));
            }
            Pending::LocalWrite(write) => self.on_local_write(write, done),
            Pending::ReadBeforeWrite(write) => partial_blocks::on_read(self, write, done, findings),
            Pending::LocalFlush(volume, flush) => self.on_local_flush(volume, flush, done),
            Pending::ProbeFlush(volume) => self.on_probe_flushed(volume, done),
            Pending::LocalRead(key) => self.on_local_read(key, result),
            Pending::PeerWrite(write) => self.on_peer_written(write, done),
            Pending::EpochFlush(volume, peer) => self.on_epoch_flushed(volume, peer, done),
            Pending::ConflictFlush(write) => self.on_conflict_flushed(write, done),
            Pending::PeerRead(read) => self.on_peer_read(read, result),
            Pending::SourceRead(read) => self.on_source_read(read, result),
            Pending::TargetWrite(write) => self.on_target_written(write, done),
            Pending::TargetChecksum(volume, number, first) => self.on_target_checksum(volume, number, first, result),
            Pending::TargetFlush(volume, peer, number) => self.on_target_flushed(volume, peer, number, done),
            Pending::Comparison(key) => self.on_comparison_read(key, result),
            Pending::Repair(key) => self.on_repair_io(key, result),
            Pending::LockedRead(volume, id) => self.on_locked_local_read(volume, id, result),
            Pending::OwnResync(volume, id) => self.on_run_written(volume, id, done),
            Pending::AddedSpace(volume) => self.on_added_space_zeroed(volume, done),
            Pending::SnapshotRead { volume, number, first, end } => {
                self.run_snapshots(volume, |snapshots, context| {
                    snapshots.on_blocks_read(context, number, (first, end), result)
                });
            }
            Pending::SnapshotFlush(volume, number) => self.on_snapshot_flushed(volume, number, done),
            Pending::UndoRead(read, range) => {
                let volume = self.undo.undo_read_volume(read);
                self.with_snapshots(volume, |snapshots, context| snapshots.on_image_read(context, read, range, result));
            }
            Pending::Checksums(volume, task) => ChecksumDriver::new(self, volume.0).on_completed(task, result),
            Pending::Abandoned(_) => {}
        }
    }

    pub(crate) fn volume_of_pending(&self, pending: &Pending) -> VolumeIndex {
        match pending {
            Pending::Attach(volume)
            | Pending::Superblock(volume)
            | Pending::BitmapPages(volume, _)
            | Pending::ActivityRecord(volume)
            | Pending::CleanClose(volume)
            | Pending::Move(volume)
            | Pending::LocalFlush(volume, _)
            | Pending::ProbeFlush(volume)
            | Pending::EpochFlush(volume, _)
            | Pending::Abandoned(volume)
            | Pending::Checksums(volume, _)
            | Pending::LockedRead(volume, _)
            | Pending::OwnResync(volume, _)
            | Pending::AddedSpace(volume)
            | Pending::Healing(volume, ..)
            | Pending::TargetChecksum(volume, ..)
            | Pending::TargetFlush(volume, ..)
            | Pending::SnapshotRead { volume, .. }
            | Pending::SnapshotFlush(volume, _) => *volume,
            Pending::UndoRead(read, _) => self.undo.undo_read_volume(*read),
            Pending::LocalWrite(write) | Pending::ReadBeforeWrite(write) => self.requests.writes[*write].volume,
            Pending::LocalRead(key) => self.requests.read_volume(*key),
            Pending::PeerWrite(write) | Pending::ConflictFlush(write) => self.receiver.write(*write).header().volume,
            Pending::PeerRead(read) => self.receiver.read_owner(*read).0,
            Pending::SourceRead(read) => self.resync.source_read_owner(*read).0,
            Pending::TargetWrite(write) => self.resync.target_write_owner(*write).0,
            Pending::Comparison(key) => self.rules.pair().verify.comparison_volume(*key),
            Pending::Repair(key) => self.rules.pair().verify.run_volume(*key),
        }
    }
}

impl Peer {
    /// Queues a packet that belongs to the connection rather than to a volume.
    pub(crate) fn send_connection(&mut self, out: &mut Output, stream: Stream, packet: &Packet) {
        if let Some(link) = self.link_mut() {
            link.send_connection(out, stream, packet);
        }
    }

    pub(crate) fn send_extension(&mut self, out: &mut Output, volume: &Volume, message: &Extension) {
        if let Some(link) = self.link_mut() {
            link.send_extension(out, volume.settings.number, message);
        }
    }

    /// True if the payload matches the sender's data integrity digest, or has none.
    pub(crate) fn is_digest_valid(&self, digest: &Bytes, payload: &Bytes) -> bool {
        if digest.is_empty() {
            return true;
        }
        let theirs = self.link().and_then(|link| link.peer_protocol());
        let algorithm = theirs.and_then(|protocol| Hash::from_name(&protocol.integrity_alg));
        algorithm.is_none_or(|algorithm| algorithm.digest(payload) == *digest)
    }
}
