//! Disk operations.

use crate::model::time::Instant;
use crate::model::units::SectorRange;
use crate::replica::index::{PeerIndex, PeerWriteKey, VolumeIndex, WriteKey};

/// The purpose of a disk operation in flight, which determines how its completion is handled.
#[derive(Debug)]
pub(in crate::replica) enum Pending {
    Attach(VolumeIndex),
    Superblock(VolumeIndex),
    BitmapPages(VolumeIndex, Vec<usize>),
    ActivityRecord(VolumeIndex),
    /// A step of the metadata's move to the new end of its device.
    Move(VolumeIndex),
    /// Activity log blocks initialised at a clean detach.
    CleanClose(VolumeIndex),
    LocalWrite(WriteKey),
    LocalFlush(VolumeIndex, usize),
    LocalRead(usize),
    PeerWrite(PeerWriteKey),
    /// The flush at the end of one of the peer's epochs: volume, peer.
    EpochFlush(VolumeIndex, PeerIndex),
    /// The flush of a local write that supersedes a peer write, before Superseded is sent.
    ContestFlush(PeerWriteKey),
    PeerRead(usize),
    SourceRead(usize),
    TargetWrite(usize),
    /// The local read for a checksum-based resync request: volume, resync number, first sector.
    TargetChecksum(VolumeIndex, u64, u64),
    /// Flush before resync writes are acknowledged: volume, peer, the resync's number.
    TargetFlush(VolumeIndex, PeerIndex, u64),
    /// A block of a verify.
    Comparison(usize),
    /// A run of an online repair.
    Repair(usize),
    /// The read of old contents for a snapshot, for blocks `first..end`.
    SnapshotRead {
        volume: VolumeIndex,
        number: u64,
        first: u64,
        end: u64,
    },
    /// The flush that makes the uncopied part of a snapshot's image durable: volume, snapshot number.
    SnapshotFlush(VolumeIndex, u64),
    /// A part of a read of a snapshot's image.
    UndoRead(usize, SectorRange),
    /// An operation abandoned by `disk-timeout`. Its result is ignored, but the disk is not released until it
    /// completes.
    Abandoned(VolumeIndex),
}

/// A disk operation in flight: its purpose and start time.
#[derive(Debug)]
pub(in crate::replica) struct Ticketed {
    pub(in crate::replica) pending: Pending,
    /// The start time for `disk-timeout`. `None` while the wait is not for the disk, but for a snapshot's store or for
    /// recording a size.
    pub(in crate::replica) since: Option<Instant>,
}
