//! The values that pass between the layer and its owner.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use shimai_model::units::BLOCK_BYTES;

use super::{Entry, Geometry};

/// The checksum options of one volume. By default it has no checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChecksumOptions {
    /// Whether the disk is to have a table.
    pub is_enabled: bool,
    /// The size of the `checksum-disk`, if the table belongs there.
    pub own_disk_bytes: Option<u64>,
    /// The shape of a new table.
    pub geometry: Geometry,
    /// The most pages of 4 KiB to keep in memory, besides those that are in use or being written.
    pub cache_pages: usize,
    /// The interval at which changed pages are written and flushed.
    pub write_back_after: Duration,
    /// How long a region stays open after its last write.
    pub close_after: Duration,
}

impl Default for ChecksumOptions {
    fn default() -> Self {
        Self {
            is_enabled: false,
            own_disk_bytes: None,
            geometry: Geometry::DEFAULT,
            cache_pages: 16 << 10,
            write_back_after: Duration::from_secs(10),
            close_after: Duration::from_secs(60),
        }
    }
}

/// A block of a read that is not good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The block's number in the volume.
    pub block: u64,
    /// `Bad` for a damaged block, which is durable by now, and for an unreadable one, whose data is then zeroes. `Hint` or
    /// `Unknown` for an unverified one.
    pub entry: Entry,
}

/// A change to the table that is not an ordinary write.
#[derive(Clone, Debug)]
pub enum Amendment {
    /// Makes unverified blocks sure. The caller has held their range lock since it read them.
    Confirm {
        /// The first block.
        first: u64,
        /// The checksum of each block.
        crcs: Vec<u32>,
    },
    /// Turns hints into unknown entries.
    Forget {
        /// The blocks that were served unverified.
        blocks: Range<u64>,
    },
    /// Durably marks a block as damaged.
    StoreBad {
        /// The block's number.
        block: u64,
        /// The checksum of the right data, or 0.
        expected: u32,
    },
    /// Durably replaces blocks with their right data.
    Heal {
        /// The first block.
        first: u64,
        /// Whole blocks, or all data up to the volume's end.
        payload: Bytes,
    },
    /// Compares the stored table with its digests.
    CheckTable {
        /// Each region that begins in these blocks is checked.
        blocks: Range<u64>,
    },
    /// Writes all changed pages, and closes every region that is not written meanwhile.
    CloseAll,
}

/// An event that calls for healing or a scrub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// This block was found bad, or is still bad after a partial write.
    Damaged(u64),
    /// The checksums of these blocks are only hints, after a crash or failed I/O.
    Recovered(Range<u64>),
    /// The checksums of these blocks are lost.
    TableDamaged(Range<u64>),
    /// The disk has a new table, in which all blocks are unknown.
    NewTable,
}

/// A disk operation, with the meaning of the replica's `DiskOperation`.
#[derive(Clone, Debug)]
pub enum Io {
    Read { offset: u64, bytes: u64 },
    Write { offset: u64, payload: Bytes, preflush: bool, fua: bool },
    Zero { offset: u64, bytes: u64, unmap: bool, fua: bool },
}

impl Io {
    pub fn read(bytes: Range<u64>) -> Self {
        Self::Read { offset: bytes.start, bytes: bytes.end - bytes.start }
    }

    /// The same operation on a part of its bytes. `None` if the part is empty.
    pub fn part(&self, part: Range<u64>) -> Option<Self> {
        let length = part.end.checked_sub(part.start).filter(|length| *length > 0)?;
        let mut io = self.clone();
        match &mut io {
            Self::Read { offset, bytes } | Self::Zero { offset, bytes, .. } => (*offset, *bytes) = (part.start, length),
            Self::Write { offset, payload, .. } => {
                *payload = payload.slice((part.start - *offset) as usize..(part.end - *offset) as usize);
                *offset = part.start;
            }
        }
        Some(io)
    }

    /// Extends the operation to include `range`. A write gets zeroes there.
    pub(super) fn extend_to(&mut self, range: &Range<u64>) {
        let old = self.bytes();
        let start = old.start.min(range.start);
        let end = old.end.max(range.end);
        match self {
            Self::Read { offset, bytes } | Self::Zero { offset, bytes, .. } => (*offset, *bytes) = (start, end - start),
            Self::Write { offset, payload, .. } => {
                let mut extended = vec![0; (end - start) as usize];
                extended[(old.start - start) as usize..][..payload.len()].copy_from_slice(payload);
                (*offset, *payload) = (start, extended.into());
            }
        }
    }

    pub fn bytes(&self) -> Range<u64> {
        match self {
            Self::Read { offset, bytes } | Self::Zero { offset, bytes, .. } => *offset..offset + bytes,
            Self::Write { offset, payload, .. } => *offset..offset + payload.len() as u64,
        }
    }
}

/// Identifies an [`Io`] of the layer until it completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoId {
    Data(usize),
    /// The write of [`Amendment::Heal`], which does not change what the volume contains.
    Healing(usize),
    /// I/O on the map or the table.
    Table(usize),
}

/// An operation has failed. The layer's owner has the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IoFailed;

/// What the layer can be asked to do.
#[derive(Clone, Debug)]
pub enum Request {
    /// Reads or changes data. No two changes in flight may overlap.
    Data(Io),
    Amend(Amendment),
    /// Reads this block before a write that changes only a part of it. If it is good, that write need not read it again.
    ReadBeforeWrite(u64),
    /// Returns the entries of these blocks.
    Entries(Range<u64>),
    /// Returns the parts of these byte ranges in which the table expects no data.
    Holes(Vec<Range<u64>>),
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Read(Bytes, Vec<Finding>),
    /// The entry of each block, or a single one that all blocks have.
    Entries(Vec<Entry>),
    Holes(Vec<Range<u64>>),
}

/// The blocks that a byte range touches.
pub fn blocks_of(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES)
}

/// What a job waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    /// The job's own operation on the data.
    Data,
    /// The read of this page.
    Page(u64),
    /// Any other I/O of the table.
    Table,
    /// The release of this lock.
    Lock(usize),
    /// Nothing: the job cannot continue, and fails.
    Failure,
}

/// The result of a step that is repeated after each wait until it succeeds.
pub(super) type Poll<T = ()> = Result<T, Wait>;
