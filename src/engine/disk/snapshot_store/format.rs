//! The on-disk format of an undo snapshot file.
//!
//! ```text
//! 0       magic "SHIMUNDO" │ version u32 │ bytes of JSON u32 │ crc32c of the JSON u32 │ JSON (SnapshotHeader) │ zeroes
//! 4084    durable bytes of the file u64 │ crc32c of these u32
//! 4096    record │ record │ …
//! record: head (32 bytes) │ crc32c of each block, 4 bytes each │ blocks, 4096 bytes each        (old contents)
//!         head │ marks, 9 bytes each                                                             (seal, mark)
//! ```
//!
//! Numbers are little-endian. Records are only appended. The durable length is stored outside the chain of records,
//! because damage can break that chain anywhere. A record missing before that length means data loss. Records after it
//! are trusted as long as their checksums match.
//!
//! This module does no file I/O, and does not interpret blocks or marks.

use serde::{Deserialize, Serialize};
use shimai_model::zeroes::is_zero;
use shimai_replica::snapshot::DiskMark;

use super::error::StoreError;

pub(super) const BLOCK_BYTES: u64 = 4096;
/// The size of the file header, which is also the offset of the first record.
pub(super) const HEADER_BYTES: u64 = 4096;
/// The offset of the durable length. Its twelve bytes are within one sector, so they are never torn.
pub(super) const DURABLE_OFFSET: u64 = HEADER_BYTES - DURABLE_BYTES as u64;
/// The size of a record's header, in bytes.
pub(super) const HEAD_BYTES: usize = 32;
/// The maximum number of blocks in one record.
pub(super) const BLOCKS_MAX: u64 = 1 << 16;

const MAGIC: &[u8; 8] = b"SHIMUNDO";
const VERSION: u32 = 2;
const DURABLE_BYTES: usize = 12;
const RECORD_MAGIC: u32 = 0x4345_5253;
const MARK_BYTES: usize = 9;
const MARKS_MAX: u64 = 2;

/// The header of an undo snapshot file, which identifies the volume and the split brain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The resource name.
    pub resource: String,
    /// The volume number.
    pub volume: u16,
    /// The name of this node.
    pub node: String,
    /// The peer whose writes were kept.
    pub peer: String,
    /// The size of the volume, in sectors.
    pub sectors: u64,
    /// The creation time, in seconds since 1970.
    pub created: u64,
    /// This node's data generation.
    pub generation: u64,
    /// The generation from which this node's changes are counted.
    pub parent: u64,
    /// The peer's generation.
    pub peer_generation: u64,
    /// The number of blocks that this node had changed.
    pub changed_blocks: u64,
}

/// The kinds of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// The old contents of a run of blocks.
    Blocks,
    /// A run of blocks whose old contents were all zero.
    Zeroes,
    /// Marks the snapshot as complete, and records the disk's state like `Mark`.
    Seal,
    /// The disk's generation and clean flag.
    Mark,
}

impl RecordKind {
    const ALL: [Self; 4] = [Self::Blocks, Self::Zeroes, Self::Seal, Self::Mark];
}

/// The header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) kind: RecordKind,
    /// The first block's index, or 0 in a seal or mark record.
    pub(super) first: u64,
    /// The number of blocks or marks.
    pub(super) count: u64,
}

impl RecordHeader {
    /// The size of the checksum table between the header and the payload.
    pub(super) fn table_bytes(&self) -> u64 {
        if self.kind == RecordKind::Blocks { 4 * self.count } else { 0 }
    }

    /// The size of the blocks or marks, in bytes.
    pub(super) fn payload_bytes(&self) -> u64 {
        match self.kind {
            RecordKind::Blocks => BLOCK_BYTES * self.count,
            RecordKind::Zeroes => 0,
            RecordKind::Seal | RecordKind::Mark => MARK_BYTES as u64 * self.count,
        }
    }

    /// The size of the whole record, in bytes.
    pub(super) fn record_bytes(&self) -> u64 {
        HEAD_BYTES as u64 + self.table_bytes() + self.payload_bytes()
    }
}

/// Encodes the file header.
pub(super) fn encode_header(header: &SnapshotHeader) -> Result<Vec<u8>, StoreError> {
    let json = serde_json::to_vec(header)?;
    let mut bytes = MAGIC.to_vec();
    for number in [VERSION, json.len() as u32, crc32c::crc32c(&json)] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    bytes.extend_from_slice(&json);
    if bytes.len() as u64 > DURABLE_OFFSET {
        return Err(StoreError::NamesTooLong);
    }
    bytes.resize(DURABLE_OFFSET as usize, 0);
    bytes.extend_from_slice(&encode_durable(HEADER_BYTES));
    Ok(bytes)
}

/// Encodes the file's durable length with its checksum.
pub(super) fn encode_durable(bytes: u64) -> [u8; DURABLE_BYTES] {
    let mut out = [0; DURABLE_BYTES];
    out[..8].copy_from_slice(&bytes.to_le_bytes());
    out[8..].copy_from_slice(&crc32c::crc32c(&bytes.to_le_bytes()).to_le_bytes());
    out
}

fn decode_durable(header: &[u8]) -> Option<u64> {
    let found = header.get(DURABLE_OFFSET as usize..HEADER_BYTES as usize)?;
    let bytes = u64::from_le_bytes(found[..8].try_into().ok()?);
    (found == encode_durable(bytes)).then_some(bytes)
}

/// Decodes the file header and the durable length. Returns `None` if the header is damaged or in another format.
pub(super) fn decode_header(bytes: &[u8]) -> Option<(SnapshotHeader, u64)> {
    let durable = decode_durable(bytes)?;
    let rest = bytes.strip_prefix(MAGIC)?;
    let number = |at: usize| Some(u32::from_le_bytes(rest.get(at..at + 4)?.try_into().ok()?));
    let version = number(0)?;
    let length = number(4)? as usize;
    let digest = number(8)?;
    let json = rest.get(12..12usize.checked_add(length)?)?;
    let is_intact = version == VERSION && crc32c::crc32c(json) == digest;
    let header = is_intact.then(|| serde_json::from_slice(json).ok())??;
    Some((header, durable))
}

fn encode_head(head: &RecordHeader, payload_digest: u32, table: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    let kind = RecordKind::ALL.iter().position(|kind| *kind == head.kind).unwrap_or_default() as u32;
    out.extend_from_slice(&RECORD_MAGIC.to_le_bytes());
    out.extend_from_slice(&kind.to_le_bytes());
    out.extend_from_slice(&head.first.to_le_bytes());
    out.extend_from_slice(&head.count.to_le_bytes());
    out.extend_from_slice(&payload_digest.to_le_bytes());
    let digest = crc32c::crc32c_append(crc32c::crc32c(&out[start..]), table);
    out.extend_from_slice(&digest.to_le_bytes());
    out.extend_from_slice(table);
}

/// Encodes a record of old block contents. The last block is padded with zeroes.
pub(super) fn encode_blocks(first: u64, payload: &[u8], out: &mut Vec<u8>) -> RecordHeader {
    let count = (payload.len() as u64).div_ceil(BLOCK_BYTES);
    if is_zero(payload) {
        let head = RecordHeader { kind: RecordKind::Zeroes, first, count };
        encode_head(&head, 0, &[], out);
        return head;
    }
    let head = RecordHeader { kind: RecordKind::Blocks, first, count };
    let mut blocks = payload.to_vec();
    blocks.resize((count * BLOCK_BYTES) as usize, 0);
    let digests = blocks.chunks_exact(BLOCK_BYTES as usize).map(crc32c::crc32c);
    let table: Vec<u8> = digests.flat_map(u32::to_le_bytes).collect();
    encode_head(&head, 0, &table, out);
    out.extend_from_slice(&blocks);
    head
}

/// Encodes a seal or mark record.
pub(super) fn encode_marks(kind: RecordKind, marks: &[DiskMark], out: &mut Vec<u8>) -> RecordHeader {
    let mut payload = Vec::new();
    for mark in marks {
        payload.extend_from_slice(&mark.generation.to_le_bytes());
        payload.push(u8::from(mark.is_clean));
    }
    let head = RecordHeader { kind, first: 0, count: marks.len() as u64 };
    encode_head(&head, crc32c::crc32c(&payload), &[], out);
    out.extend_from_slice(&payload);
    head
}

/// Decodes a record header without verifying its checksum. Returns `None` if the bytes are not a plausible header.
pub(super) fn peek_head(bytes: &[u8]) -> Option<RecordHeader> {
    let number = |at: usize| Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
    let word = |at: usize| Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?));
    let kind = *RecordKind::ALL.get(word(4)? as usize)?;
    let head = RecordHeader { kind, first: number(8)?, count: number(16)? };
    let most = if matches!(kind, RecordKind::Blocks | RecordKind::Zeroes) { BLOCKS_MAX } else { MARKS_MAX };
    let is_sane = (1..=most).contains(&head.count) && head.first.checked_add(head.count).is_some();
    (word(0)? == RECORD_MAGIC && is_sane).then_some(head)
}

/// Decodes a record header and its checksum table. Returns `None` if the header's checksum does not match.
pub(super) fn decode_head(bytes: &[u8]) -> Option<(RecordHeader, &[u8])> {
    let head = peek_head(bytes)?;
    let table = bytes.get(HEAD_BYTES..HEAD_BYTES + head.table_bytes() as usize)?;
    let digest = u32::from_le_bytes(bytes.get(HEAD_BYTES - 4..HEAD_BYTES)?.try_into().ok()?);
    let found = crc32c::crc32c_append(crc32c::crc32c(&bytes[..HEAD_BYTES - 4]), table);
    (found == digest).then_some((head, table))
}

/// Whether a block matches the checksum at `index` in its record's table.
pub(super) fn is_block_intact(table: &[u8], index: u64, block: &[u8]) -> bool {
    let at = 4 * index as usize;
    table.get(at..at + 4).is_some_and(|digest| digest == crc32c::crc32c(block).to_le_bytes())
}

/// Decodes a record's marks. Returns `None` if their checksum does not match.
pub(super) fn decode_marks(head_bytes: &[u8], payload: &[u8]) -> Option<Vec<DiskMark>> {
    let digest = u32::from_le_bytes(head_bytes.get(24..28)?.try_into().ok()?);
    if crc32c::crc32c(payload) != digest {
        return None;
    }
    let marks = payload.chunks_exact(MARK_BYTES);
    marks
        .map(|mark| {
            let generation = u64::from_le_bytes(mark[..8].try_into().ok()?);
            Some(DiskMark { generation, is_clean: mark[8] == 1 })
        })
        .collect()
}

/// Returns a zero-filled buffer of `bytes` bytes.
pub(super) fn zeroes(bytes: u64) -> Vec<u8> {
    vec![0; bytes as usize]
}
