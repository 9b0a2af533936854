//! The packets for block I/O: writes, reads, resync, verify, and their replies and acks.
//!
//! Every decoded range is validated: whole sectors, non-empty except in an ack, within the limit for its packet type,
//! and at a byte offset that fits 63 bits. Arithmetic on it therefore cannot overflow.

use bytes::{BufMut, Bytes};
use shimai_model::units::{SECTOR_BYTES, Sector};

use super::command::Command;
use super::error::WireError;
use super::fields::Fields;

/// Largest read, resync or verify request.
pub const REQUEST_BYTES_MAX: u32 = 1 << 20;
/// Largest discard, write of zeroes, or range marked out of sync.
pub const TRIM_BYTES_MAX: u32 = 128 << 20;
/// Largest logical block of a write of one block over a range.
pub(super) const PATTERN_BYTES_MAX: u32 = 4096;
/// Sectors whose byte position fits 63 bits.
const SECTOR_MAX: u64 = 1 << 54;

/// Matches a reply with its request: eight opaque bytes that the requester chooses and the reply repeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockId(pub [u8; 8]);

impl BlockId {
    /// The id used for all resync requests.
    pub const RESYNC: Self = Self([0xff; 8]);
    /// Result of online verify: equal.
    pub const IN_SYNC: Self = Self(4711_u64.to_be_bytes());
    /// Result of online verify: different.
    pub const OUT_OF_SYNC: Self = Self(4712_u64.to_be_bytes());

    /// An id of our own, made from a number.
    #[must_use]
    pub const fn from_u64(number: u64) -> Self {
        Self(number.to_ne_bytes())
    }

    /// The number of an id of our own.
    #[must_use]
    pub const fn to_u64(self) -> u64 {
        u64::from_ne_bytes(self.0)
    }
}

/// Identifies a write epoch: four opaque bytes that the writer chooses and the barrier ack repeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BarrierId(pub [u8; 4]);

impl BarrierId {
    /// An id of our own, made from a number.
    #[must_use]
    pub const fn from_u32(number: u32) -> Self {
        Self(number.to_ne_bytes())
    }
}

/// What kind of write, and which ack it wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct DataFlags(pub u32);

impl DataFlags {
    /// No flag.
    pub const NONE: Self = Self(0);
    /// A synchronous write: an application is waiting for it.
    pub const RW_SYNC: Self = Self(2);
    /// A resync runs: when written, the receiver may clear the bits and answer `ResyncWriteAck`.
    pub const MAY_SET_IN_SYNC: Self = Self(4);
    /// Submit what is queued.
    pub const UNPLUG: Self = Self(8);
    /// Write through (from version 95).
    pub const FUA: Self = Self(16);
    /// Flush before (from version 95).
    pub const FLUSH: Self = Self(32);
    /// The receiver may deallocate the range.
    pub const DISCARD: Self = Self(64);
    /// Answer `RecvAck` on receipt (from version 100).
    pub const SEND_RECEIVE_ACK: Self = Self(128);
    /// Answer `WriteAck` when on disk (from version 100).
    pub const SEND_WRITE_ACK: Self = Self(256);
    /// Marks a `WriteSame` packet.
    pub const WSAME: Self = Self(512);
    /// Marks a `Zeroes` packet.
    pub const ZEROES: Self = Self(1024);
    /// shimai only, with [`Features::UNORDERED_WRITES`](super::framing::Features::UNORDERED_WRITES): the write need not
    /// wait for the flush of earlier epochs, if all their writes have this flag too.
    pub const UNORDERED: Self = Self(1 << 30);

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

    /// Returns these flags with those in `other` cleared.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The flags that an agreed version has.
    #[must_use]
    pub const fn in_version(self, version: u32) -> Self {
        let acks = Self::SEND_RECEIVE_ACK.with(Self::SEND_WRITE_ACK);
        match version {
            ..=94 => self.without(acks.with(Self::FUA).with(Self::FLUSH)),
            95..=99 => self.without(acks),
            _ => self,
        }
    }
}

/// Validates a range: whole sectors, a length in `min..=max`, and a start that cannot overflow.
fn check_range(command: Command, sector: u64, bytes: u64, min: u64, max: u64) -> Result<Sector, WireError> {
    let fits = sector <= SECTOR_MAX && (min..=max).contains(&bytes) && bytes.is_multiple_of(SECTOR_BYTES);
    if fits { Ok(Sector(sector)) } else { Err(WireError::BadRange { command, sector, bytes }) }
}

/// A mirrored write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Data {
    /// The first sector.
    pub sector: Sector,
    /// The writer's identifier for the write, repeated in the ack.
    pub block_id: BlockId,
    /// The sender's packet counter for this volume.
    pub sequence: u32,
    /// Hints, and which ack is wanted.
    pub flags: DataFlags,
    /// The sender's integrity digest over the payload; empty without one.
    pub digest: Bytes,
    /// The data to write.
    pub payload: Bytes,
}

impl Data {
    pub(super) fn decode(fields: &mut Fields, payload: Bytes) -> Result<Self, WireError> {
        let sector = fields.u64()?;
        let sector = check_range(fields.command(), sector, payload.len() as u64, 1, u64::MAX)?;
        Ok(Self {
            sector,
            block_id: BlockId(fields.array()?),
            sequence: fields.u32()?,
            flags: DataFlags(fields.u32()?),
            digest: fields.rest(),
            payload,
        })
    }

    pub(super) fn encode(&self, version: u32, out: &mut impl BufMut) {
        out.put_u64(self.sector.0);
        out.put_slice(&self.block_id.0);
        out.put_u32(self.sequence);
        out.put_u32(self.flags.in_version(version).0);
        out.put_slice(&self.digest);
    }
}

/// A write without data: discard or zeroes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    /// The first sector.
    pub sector: Sector,
    /// The writer's identifier for the write, repeated in the ack.
    pub block_id: BlockId,
    /// The sender's packet counter for this volume.
    pub sequence: u32,
    /// Hints, and which ack is wanted.
    pub flags: DataFlags,
    /// The length in bytes.
    pub bytes: u32,
}

impl Trim {
    pub(super) fn decode(fields: &mut Fields) -> Result<Self, WireError> {
        let sector = fields.u64()?;
        let block_id = BlockId(fields.array()?);
        let sequence = fields.u32()?;
        let flags = DataFlags(fields.u32()?);
        let bytes = fields.u32()?;
        let sector = check_range(fields.command(), sector, bytes.into(), 1, TRIM_BYTES_MAX.into())?;
        Ok(Self { sector, block_id, sequence, flags, bytes })
    }

    pub(super) fn encode(&self, version: u32, out: &mut impl BufMut) {
        out.put_u64(self.sector.0);
        out.put_slice(&self.block_id.0);
        out.put_u32(self.sequence);
        out.put_u32(self.flags.in_version(version).0);
        out.put_u32(self.bytes);
    }
}

/// A write-same request: one block repeated over a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    /// The range to fill, with the write's identifier and flags.
    pub range: Trim,
    /// The sender's integrity digest over the block; empty without one.
    pub digest: Bytes,
    /// The block that is written repeatedly, of the writer's logical block size.
    pub block: Bytes,
}

impl Pattern {
    pub(super) fn decode(fields: &mut Fields, block: Bytes) -> Result<Self, WireError> {
        let range = Trim::decode(fields)?;
        let bytes = block.len() as u64;
        check_range(fields.command(), range.sector.0, bytes, 1, PATTERN_BYTES_MAX.into())?;
        if !u64::from(range.bytes).is_multiple_of(bytes) {
            return Err(WireError::BadRange {
                command: fields.command(),
                sector: range.sector.0,
                bytes: range.bytes.into(),
            });
        }
        Ok(Self { range, digest: fields.rest(), block })
    }

    pub(super) fn encode(&self, version: u32, out: &mut impl BufMut) {
        self.range.encode(version, out);
        out.put_slice(&self.digest);
    }
}

/// The data sent in reply to an application or resync read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadReply {
    /// The first sector.
    pub sector: Sector,
    /// The identifier from the read request.
    pub block_id: BlockId,
    /// The sender's integrity digest over the payload; empty without one.
    pub digest: Bytes,
    /// The data that was read.
    pub payload: Bytes,
}

/// Decompresses a packed reply. `None` if it is invalid, differs from its stated length, or exceeds `bytes_max`.
pub(super) fn unpack(payload: &[u8], bytes_max: u32) -> Option<Bytes> {
    let (bytes, block) = payload.split_first_chunk().filter(|(bytes, _)| u32::from_le_bytes(**bytes) <= bytes_max)?;
    let mut blocks = vec![0; u32::from_le_bytes(*bytes) as usize];
    (lz4_flex::block::decompress_into(block, &mut blocks).ok()? == blocks.len()).then(|| blocks.into())
}

impl ReadReply {
    /// Returns a compressed copy, or `None` if that saves less than an eighth. Its payload is the original length (32
    /// bits, little-endian) and one LZ4 block. The digest still covers the uncompressed data.
    #[must_use]
    pub fn packed(&self) -> Option<Self> {
        let packed = lz4_flex::block::compress_prepend_size(&self.payload);
        // Copy into an exact allocation, because queued send data is accounted by its length.
        (packed.len() <= self.payload.len() / 8 * 7)
            .then(|| Self { payload: Bytes::copy_from_slice(&packed), ..self.clone() })
    }

    pub(super) fn decode(fields: &mut Fields, payload: Bytes) -> Result<Self, WireError> {
        let Data { sector, block_id, digest, payload, .. } = Data::decode(fields, payload)?;
        Ok(Self { sector, block_id, digest, payload })
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64(self.sector.0);
        out.put_slice(&self.block_id.0);
        out.put_u64(0);
        out.put_slice(&self.digest);
    }
}

/// A read, resync or verify request for a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockRequest {
    /// The first sector.
    pub sector: Sector,
    /// The requester's identifier, repeated in the reply.
    pub block_id: BlockId,
    /// The length in bytes.
    pub bytes: u32,
}

impl BlockRequest {
    pub(super) fn decode(fields: &mut Fields) -> Result<Self, WireError> {
        let sector = fields.u64()?;
        let block_id = BlockId(fields.array()?);
        let bytes = fields.u32()?;
        let _pad = fields.u32()?;
        let sector = check_range(fields.command(), sector, bytes.into(), 1, REQUEST_BYTES_MAX.into())?;
        Ok(Self { sector, block_id, bytes })
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64(self.sector.0);
        out.put_slice(&self.block_id.0);
        out.put_u32(self.bytes);
        out.put_u32(0);
    }
}

/// A positive or negative acknowledgement of a block request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockAck {
    /// The first sector, as in the request.
    pub sector: Sector,
    /// As in the request, or the result of a verify.
    pub block_id: BlockId,
    /// The length in bytes, as in the request.
    pub bytes: u32,
    /// The sender's packet counter for this volume.
    pub sequence: u32,
}

impl BlockAck {
    pub(super) fn decode(fields: &mut Fields) -> Result<Self, WireError> {
        let sector = fields.u64()?;
        let block_id = BlockId(fields.array()?);
        let bytes = fields.u32()?;
        let sequence = fields.u32()?;
        let sector = check_range(fields.command(), sector, bytes.into(), 0, u64::MAX)?;
        Ok(Self { sector, block_id, bytes, sequence })
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64(self.sector.0);
        out.put_slice(&self.block_id.0);
        out.put_u32(self.bytes);
        out.put_u32(self.sequence);
    }
}

/// Decodes a packet that holds only a range: `ResyncDeallocated` or `OutOfSync`.
pub(super) fn decode_range(fields: &mut Fields) -> Result<(Sector, u32), WireError> {
    let sector = fields.u64()?;
    let bytes = fields.u32()?;
    let sector = check_range(fields.command(), sector, bytes.into(), 1, u64::MAX)?;
    Ok((sector, bytes))
}

pub(super) fn encode_range(sector: Sector, bytes: u32, out: &mut impl BufMut) {
    out.put_u64(sector.0);
    out.put_u32(bytes);
    out.put_u32(0);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(sector: u64, bytes: u32) -> Result<BlockRequest, WireError> {
        let mut head = Vec::new();
        BlockRequest { sector: Sector(sector), block_id: BlockId::RESYNC, bytes }.encode(&mut head);
        BlockRequest::decode(&mut Fields::new(Command::ResyncDataRequest, head.into()))
    }

    #[test]
    fn only_whole_sectors_within_the_limit_are_asked_for() {
        assert!(request(0, 512).is_ok());
        assert!(request(8, 1 << 20).is_ok());
        for (sector, bytes) in [(0, 0), (0, 511), (0, (1 << 20) + 512), (u64::MAX, 512)] {
            assert!(matches!(request(sector, bytes), Err(WireError::BadRange { .. })), "{sector} +{bytes}");
        }
    }

    #[test]
    fn verify_results_are_numbers_in_network_order() {
        assert_eq!(BlockId::IN_SYNC.0, [0, 0, 0, 0, 0, 0, 0x12, 0x67]);
        assert_eq!(BlockId::OUT_OF_SYNC.0, [0, 0, 0, 0, 0, 0, 0x12, 0x68]);
        assert_eq!(BlockId::from_u64(77).to_u64(), 77);
    }

    #[test]
    fn old_versions_have_fewer_flags() {
        let all = DataFlags(0x7ff);
        assert_eq!(all.in_version(94), DataFlags(0x64f));
        assert_eq!(all.in_version(99), DataFlags(0x67f));
        assert_eq!(all.in_version(100), all);
    }
}
