//! The per-volume packets: sizes, generations and state changes.

use bytes::BufMut;
use shimai_model::generation_id::GenerationId;
use shimai_model::state::StateWord;
use shimai_model::units::{BLOCK_BYTES, BLOCK_SECTORS, BlockIndex, DEVICE_SECTORS_MAX};

use super::error::WireError;
use super::fields::Fields;

/// Blocks of the largest device there is.
const DEVICE_BLOCKS_MAX: u64 = DEVICE_SECTORS_MAX / BLOCK_SECTORS;

/// A volume's current and possible sizes, and its disk's request limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Sectors of the backing device without metadata; 0 for a node without a disk.
    pub d_size: u64,
    /// Configured sectors; 0 for none.
    pub u_size: u64,
    /// Sectors exported now; 0 asks for an answer.
    pub c_size: u64,
    /// Largest request in bytes.
    pub max_bio_size: u32,
    /// DRBD's queue order type, which is always 0.
    pub queue_order: u16,
    /// The resize flags: [`Sizes::FORCE`] and [`Sizes::NO_RESYNC`].
    pub flags: u16,
    /// Present exactly when the feature WSAME was agreed.
    pub limits: Option<QueueLimits>,
}

impl Sizes {
    /// In `flags`: resize although the peer is not asked.
    pub const FORCE: u16 = 1;
    /// In `flags`: the new part of a grown device is the same on both sides; do not resynchronise it.
    pub const NO_RESYNC: u16 = 2;

    pub(super) fn decode(fields: &mut Fields, with_limits: bool) -> Result<Self, WireError> {
        Ok(Self {
            // A disk may be larger than what can be used of it.
            d_size: fields.u64()?.min(DEVICE_SECTORS_MAX),
            u_size: device_sectors(fields)?,
            c_size: device_sectors(fields)?,
            max_bio_size: fields.u32()?,
            queue_order: fields.u16()?,
            flags: fields.u16()?,
            limits: if with_limits { Some(QueueLimits::decode(fields)?) } else { None },
        })
    }

    pub(super) fn encode(&self, with_limits: bool, out: &mut impl BufMut) {
        debug_assert!(!with_limits || self.limits.is_some(), "the feature WSAME requires queue limits");
        out.put_u64(self.d_size);
        out.put_u64(self.u_size);
        out.put_u64(self.c_size);
        out.put_u32(self.max_bio_size);
        out.put_u16(self.queue_order);
        out.put_u16(self.flags);
        if with_limits {
            self.limits.unwrap_or_default().encode(out);
        }
    }
}

fn device_sectors(fields: &mut Fields) -> Result<u64, WireError> {
    let sectors = fields.u64()?;
    if sectors > DEVICE_SECTORS_MAX {
        return Err(WireError::BadSize { command: fields.command(), sectors });
    }
    Ok(sectors)
}

/// The request limits and capabilities of the sender's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueLimits {
    /// The physical block size in bytes.
    pub physical_block_size: u32,
    /// The logical block size in bytes.
    pub logical_block_size: u32,
    /// The alignment offset in bytes.
    pub alignment_offset: u32,
    /// Smallest good request, bytes.
    pub io_min: u32,
    /// Best request, bytes; 0 for unknown.
    pub io_opt: u32,
    /// Discards are supported.
    pub discard_enabled: bool,
    /// A discarded range reads as zeros.
    pub discard_zeroes_data: bool,
    /// Write same is supported; we never say so.
    pub write_same_capable: bool,
}

impl Default for QueueLimits {
    /// A disk of 512-byte blocks that can do nothing special.
    fn default() -> Self {
        Self {
            physical_block_size: 512,
            logical_block_size: 512,
            alignment_offset: 0,
            io_min: 512,
            io_opt: 0,
            discard_enabled: false,
            discard_zeroes_data: false,
            write_same_capable: false,
        }
    }
}

impl QueueLimits {
    fn decode(fields: &mut Fields) -> Result<Self, WireError> {
        Ok(Self {
            physical_block_size: fields.u32()?,
            logical_block_size: fields.u32()?,
            alignment_offset: fields.u32()?,
            io_min: fields.u32()?,
            io_opt: fields.u32()?,
            discard_enabled: fields.u8()? != 0,
            discard_zeroes_data: fields.u8()? != 0,
            write_same_capable: fields.u8()? != 0,
        })
    }

    fn encode(&self, out: &mut impl BufMut) {
        out.put_u32(self.physical_block_size);
        out.put_u32(self.logical_block_size);
        out.put_u32(self.alignment_offset);
        out.put_u32(self.io_min);
        out.put_u32(self.io_opt);
        out.put_u8(self.discard_enabled.into());
        out.put_u8(self.discard_zeroes_data.into());
        out.put_u8(self.write_same_capable.into());
        out.put_u8(0);
    }
}

/// The flags in a `Uuids` packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct UuidFlags(pub u64);

impl UuidFlags {
    /// The sender gives up its changes.
    pub const DISCARD_MY_DATA: Self = Self(1);
    /// The sender crashed while it was primary.
    pub const CRASHED_PRIMARY: Self = Self(2);
    /// The sender's disk, now Negotiating, will be Inconsistent.
    pub const INCONSISTENT: Self = Self(4);
    /// Both disks count as equal although nothing was copied (from version 90).
    pub const SKIP_INITIAL_SYNC: Self = Self(8);
    /// The sender has no disk, and the generations are those of its last one; all zero if it has none to report. Only with
    /// [`Features::LAST_DISK`](super::framing::Features::LAST_DISK).
    pub const DETACHED: Self = Self(1 << 32);
    /// With [`Self::DETACHED`]: the sender's disk holds nothing newer than these generations.
    pub const EXACT: Self = Self(1 << 33);

    /// Whether all of `other` are set.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The union of both sets of flags.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The generations of a volume's data on the sender's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Uuids {
    /// The data's generation.
    pub current: GenerationId,
    /// The bitmap UUID: the generation since which the bitmap tracks changes.
    pub bitmap: GenerationId,
    /// Earlier generations, newest first.
    pub history: [GenerationId; 2],
    /// Set bits in the bitmap; an estimate.
    pub dirty_bits: u64,
    /// The flags sent with the generations.
    pub flags: UuidFlags,
}

impl Uuids {
    pub(super) fn decode(fields: &mut Fields) -> Result<Self, WireError> {
        Ok(Self {
            current: GenerationId(fields.u64()?),
            bitmap: GenerationId(fields.u64()?),
            history: [GenerationId(fields.u64()?), GenerationId(fields.u64()?)],
            // Clamp rather than refuse: the count only decides which node changed more, and a peer without a count may
            // send any value.
            dirty_bits: fields.u64()?.min(DEVICE_BLOCKS_MAX),
            flags: UuidFlags(fields.u64()?),
        })
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64(self.current.0);
        out.put_u64(self.bitmap.0);
        out.put_u64(self.history[0].0);
        out.put_u64(self.history[1].0);
        out.put_u64(self.dirty_bits);
        out.put_u64(self.flags.0);
    }
}

/// A summary, for the operator, of the changes that the sender made to a volume while disconnected. Sent only if
/// [`Features::WORDS`](super::framing::Features::WORDS) is agreed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Divergence {
    /// When the sender's generation began, in Unix seconds, if known.
    pub since: Option<u64>,
    /// The half-open block ranges that the sender wrote, in order.
    pub ranges: Vec<(BlockIndex, BlockIndex)>,
    /// Ranges that are not listed.
    pub ranges_left: u64,
}

impl Divergence {
    /// The maximum number of listed ranges, small enough to read at a glance.
    pub const RANGES_MAX: usize = 10;
    pub(super) const BYTES_MIN: u32 = 16;
    pub(super) const BYTES_MAX: u32 = Self::BYTES_MIN + 16 * Self::RANGES_MAX as u32;

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, WireError> {
        let since = Some(fields.u64()?).filter(|seconds| *seconds > 0);
        let ranges_left = fields.u64()?.min(DEVICE_BLOCKS_MAX);
        let mut ranges = Vec::new();
        let mut earliest = 0;
        while !fields.is_empty() {
            let first = fields.u64()?;
            let end = fields.u64()?;
            if first < earliest || end <= first || end > DEVICE_BLOCKS_MAX {
                return Err(WireError::BadRange {
                    command: fields.command(),
                    sector: first.saturating_mul(BLOCK_SECTORS),
                    bytes: end.saturating_sub(first).saturating_mul(BLOCK_BYTES),
                });
            }
            ranges.push((BlockIndex(first), BlockIndex(end)));
            // Adjacent ranges must have been merged.
            earliest = end + 1;
        }
        Ok(Self { since, ranges, ranges_left })
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64(self.since.unwrap_or(0));
        out.put_u64(self.ranges_left);
        for (first, end) in &self.ranges {
            out.put_u64(first.0);
            out.put_u64(end.0);
        }
    }
}

/// A requested state change: the fields under `mask` take the values of `value`, from the *requester's* point of view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateChange {
    /// All ones in every field that shall change.
    pub mask: StateWord,
    /// The requested values of the state fields that change.
    pub value: StateWord,
}

impl StateChange {
    pub(super) fn decode(fields: &mut Fields) -> Result<Self, WireError> {
        Ok(Self { mask: StateWord(fields.u32()?), value: StateWord(fields.u32()?) })
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u32(self.mask.0);
        out.put_u32(self.value.0);
    }
}
