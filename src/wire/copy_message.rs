//! The messages between the nodes of a multi-copy resource. They travel in the extension packet, on the data stream.
//!
//! The first byte selects the message, and all numbers are big-endian. A set of nodes is a mask with one bit per node id.
//! `docs/dev/protocols.md` lists the fields, and `replica::rules::multi_copy` interprets the messages.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::NodeId;
use shimai_model::state::DiskState;

/// The most ranges in one `ClearBits` or `Findings`, which makes a packet of 64 KiB.
pub const CLEAR_RANGES_MAX: usize = 4096;

/// The value of `lag_ms` on the wire if the lag is unknown.
const UNKNOWN_LAG: u64 = u64::MAX;

/// One message about a volume of a multi-copy resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyMessage {
    /// Any node to any other: the sender's role and disk.
    Status(NodeStatus),
    /// Primary to copy: begin a session.
    BeginSession(SessionTerms),
    /// Copy to Primary: the session's generation is durable.
    Accepted,
    /// Copy to Primary: the resync is over, and the disk is consistent.
    Synced,
    /// Primary to copy, with `Features::END_SESSION`: the sessions of all volumes end, and the connection stays open.
    EndSession,
    /// Primary to copy: the `count` oldest pending writes are retired, and the copies in `lacking` do not have them.
    Retire { count: u32, lacking: u32 },
    /// Primary to copy, with `Features::LOG_EXTENTS`: a write to these activity log extents follows.
    LogExtents { extents: Range<u32> },
    /// Primary to copy: these blocks are equal on the receiver and on `node`.
    ClearBits { node: NodeId, ranges: Vec<Range<u64>> },
    /// Primary to copy: store this generation, and keep bitmap slots for these copies.
    Generation { generation: GenerationId, copies: u32 },
    /// Diskless Primary to its source copy: send the first `blocks` bits of the slot for `node`.
    RequestBitmap { node: NodeId, blocks: u64 },
    /// Primary to copy: take this size. With 0, only measure the backing device.
    Grow { sectors: u64 },
    /// The reply to `Grow`: the durable size, and the largest that the disk can hold, in sectors.
    Grown { sectors: u64, capacity: u64 },
    /// Primary to copy: send a digest of each of these blocks.
    DigestRequest { id: u64, blocks: Range<u64> },
    /// The reply to `DigestRequest`. It is empty if the read failed.
    Digests { id: u64, digests: Bytes },
    /// Either way, with `Features::COPY_RECOVERY`: a verify of these copies has found differences within these blocks.
    Findings { copies: u32, ranges: Vec<Range<u64>> },
    /// Primary to copy, with the same feature: save these blocks in the undo snapshot, because a repair will overwrite them.
    SaveBlocks { id: u64, blocks: Range<u64> },
    /// The reply to `SaveBlocks`.
    BlocksSaved { id: u64, is_ok: bool },
}

/// A node's role and the durable state of one of its disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    pub is_primary: bool,
    /// True if the sender's operator or its `resync-after` has paused the resync.
    pub is_paused: bool,
    /// True while an `invalidate` waits on the sender.
    pub wants_full_resync: bool,
    pub disk: DiskState,
    /// The current generation, without the Primary flag.
    pub generation: GenerationId,
    pub sectors: u64,
    /// The largest size that the disk can hold, in sectors.
    pub capacity: u64,
    /// The number of slots in the activity log.
    pub log_slots: u16,
    /// The latest grant epoch that the sender knows. It accepts no session of an earlier one.
    pub epoch: u64,
    /// From a Primary, the lag of the receiver's copy. From any other node, its own.
    pub lag_ms: Option<u64>,
}

/// The Primary's decisions about a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionTerms {
    /// The epoch of the Primary's grant.
    pub epoch: u64,
    /// The generation that the copy has reported, on which the decisions rest.
    pub expected_generation: GenerationId,
    /// The generation that the copy takes.
    pub generation: GenerationId,
    pub sectors: u64,
    /// The copy that the Primary reads.
    pub source: NodeId,
    pub copies: u32,
    /// True if the copy is in the in-sync set or joins it, so that it stays consistent during the resync.
    pub is_required: bool,
    /// True if every block is resynced.
    pub is_full: bool,
    /// True if the copy must first give each bitmap slot the union of all.
    pub must_merge: bool,
    /// True if the Primary knows every block in which the copy differs, and does not need its bitmap.
    pub is_compared: bool,
}

impl CopyMessage {
    /// The message's name, for logs.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Status(_) => "Status",
            Self::BeginSession(_) => "BeginSession",
            Self::Accepted => "Accepted",
            Self::Synced => "Synced",
            Self::EndSession => "EndSession",
            Self::Retire { .. } => "Retire",
            Self::LogExtents { .. } => "LogExtents",
            Self::ClearBits { .. } => "ClearBits",
            Self::Generation { .. } => "Generation",
            Self::RequestBitmap { .. } => "RequestBitmap",
            Self::Grow { .. } => "Grow",
            Self::Grown { .. } => "Grown",
            Self::DigestRequest { .. } => "DigestRequest",
            Self::Digests { .. } => "Digests",
            Self::Findings { .. } => "Findings",
            Self::SaveBlocks { .. } => "SaveBlocks",
            Self::BlocksSaved { .. } => "BlocksSaved",
        }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Status(status) => {
                out.put_u8(0);
                status.encode(out);
            }
            Self::BeginSession(terms) => {
                out.put_u8(1);
                terms.encode(out);
            }
            Self::Accepted => out.put_u8(2),
            Self::Synced => out.put_u8(3),
            Self::EndSession => out.put_u8(12),
            Self::Retire { count, lacking } => {
                out.put_u8(4);
                out.put_u32(*count);
                out.put_u32(*lacking);
            }
            Self::LogExtents { extents } => {
                out.put_u8(16);
                out.put_u32(extents.start);
                out.put_u32(extents.end);
            }
            Self::ClearBits { node, ranges } => {
                out.put_slice(&[5, node.number()]);
                ranges.iter().for_each(|range| put_numbers(out, [range.start, range.end]));
            }
            Self::Generation { generation, copies } => {
                out.put_u8(6);
                out.put_u64(generation.0);
                out.put_u32(*copies);
            }
            Self::RequestBitmap { node, blocks } => {
                out.put_slice(&[7, node.number()]);
                out.put_u64(*blocks);
            }
            Self::Grow { sectors } => {
                out.put_u8(8);
                out.put_u64(*sectors);
            }
            Self::Grown { sectors, capacity } => {
                out.put_u8(9);
                put_numbers(out, [*sectors, *capacity]);
            }
            Self::DigestRequest { id, blocks } => {
                out.put_u8(10);
                put_numbers(out, [*id, blocks.start, blocks.end]);
            }
            Self::Digests { id, digests } => {
                out.put_u8(11);
                out.put_u64(*id);
                out.put_slice(digests);
            }
            Self::Findings { copies, ranges } => {
                out.put_u8(24);
                out.put_u32(*copies);
                ranges.iter().for_each(|range| put_numbers(out, [range.start, range.end]));
            }
            Self::SaveBlocks { id, blocks } => {
                out.put_u8(25);
                put_numbers(out, [*id, blocks.start, blocks.end]);
            }
            Self::BlocksSaved { id, is_ok } => {
                out.put_u8(26);
                out.put_u64(*id);
                put_flags(out, [*is_ok]);
            }
        }
    }

    /// Decodes a message from the front of `body`. `None` if it is truncated, or has an unknown or invalid value.
    pub(super) fn decode(body: &mut Bytes) -> Option<Self> {
        Some(match body.try_get_u8().ok()? {
            0 => Self::Status(NodeStatus::decode(body)?),
            1 => Self::BeginSession(SessionTerms::decode(body)?),
            2 => Self::Accepted,
            3 => Self::Synced,
            4 => Self::Retire { count: body.try_get_u32().ok()?, lacking: body.try_get_u32().ok()? },
            5 => Self::ClearBits { node: node_id(body)?, ranges: ranges(body)? },
            6 => Self::Generation { generation: GenerationId(number(body)?), copies: body.try_get_u32().ok()? },
            7 => Self::RequestBitmap { node: node_id(body)?, blocks: number(body)? },
            8 => Self::Grow { sectors: number(body)? },
            9 => Self::Grown { sectors: number(body)?, capacity: number(body)? },
            10 => Self::DigestRequest { id: number(body)?, blocks: range(body)? },
            11 => Self::Digests { id: number(body)?, digests: std::mem::take(body) },
            12 => Self::EndSession,
            16 => Self::LogExtents { extents: body.try_get_u32().ok()?..body.try_get_u32().ok()? },
            24 => Self::Findings { copies: body.try_get_u32().ok()?, ranges: ranges(body)? },
            25 => Self::SaveBlocks { id: number(body)?, blocks: range(body)? },
            26 => Self::BlocksSaved { id: number(body)?, is_ok: flags::<1>(body)?[0] },
            _ => return None,
        })
    }
}

impl NodeStatus {
    fn encode(&self, out: &mut BytesMut) {
        put_flags(out, [self.is_primary, self.is_paused, self.wants_full_resync]);
        out.put_u8(self.disk.number());
        out.put_u16(self.log_slots);
        let lag = self.lag_ms.unwrap_or(UNKNOWN_LAG);
        put_numbers(out, [self.generation.0, self.sectors, self.capacity, self.epoch, lag]);
    }

    fn decode(body: &mut Bytes) -> Option<Self> {
        let [is_primary, is_paused, wants_full_resync] = flags(body)?;
        Some(Self {
            is_primary,
            is_paused,
            wants_full_resync,
            disk: DiskState::from_number(body.try_get_u8().ok()?)?,
            log_slots: body.try_get_u16().ok()?,
            generation: GenerationId(number(body)?),
            sectors: number(body)?,
            capacity: number(body)?,
            epoch: number(body)?,
            lag_ms: Some(number(body)?).filter(|lag| *lag != UNKNOWN_LAG),
        })
    }
}

impl SessionTerms {
    fn encode(&self, out: &mut BytesMut) {
        put_flags(out, [self.is_required, self.is_full, self.must_merge, self.is_compared]);
        out.put_u8(self.source.number());
        out.put_u32(self.copies);
        put_numbers(out, [self.epoch, self.expected_generation.0, self.generation.0, self.sectors]);
    }

    fn decode(body: &mut Bytes) -> Option<Self> {
        let [is_required, is_full, must_merge, is_compared] = flags(body)?;
        Some(Self {
            is_required,
            is_full,
            must_merge,
            is_compared,
            source: node_id(body)?,
            copies: body.try_get_u32().ok()?,
            epoch: number(body)?,
            expected_generation: GenerationId(number(body)?),
            generation: GenerationId(number(body)?),
            sectors: number(body)?,
        })
    }
}

fn put_numbers<const N: usize>(out: &mut BytesMut, numbers: [u64; N]) {
    numbers.into_iter().for_each(|number| out.put_u64(number));
}

/// Appends one byte, with the first flag in its lowest bit.
fn put_flags<const N: usize>(out: &mut BytesMut, flags: [bool; N]) {
    out.put_u8(flags.into_iter().rev().fold(0, |byte, flag| byte << 1 | u8::from(flag)));
}

/// Reads a byte of flags. An unknown flag is an error, because it may change the meaning of the message.
fn flags<const N: usize>(body: &mut Bytes) -> Option<[bool; N]> {
    let byte = body.try_get_u8().ok().filter(|byte| byte >> N == 0)?;
    Some(std::array::from_fn(|bit| byte >> bit & 1 == 1))
}

fn number(body: &mut Bytes) -> Option<u64> {
    body.try_get_u64().ok()
}

fn node_id(body: &mut Bytes) -> Option<NodeId> {
    NodeId::new(body.try_get_u8().ok()?)
}

fn range(body: &mut Bytes) -> Option<Range<u64>> {
    Some(number(body)?..number(body)?).filter(|range| !range.is_empty())
}

fn ranges(body: &mut Bytes) -> Option<Vec<Range<u64>>> {
    let mut ranges = Vec::new();
    while !body.is_empty() && ranges.len() < CLEAR_RANGES_MAX {
        ranges.push(range(body)?);
    }
    Some(ranges)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn any_node() -> impl Strategy<Value = NodeId> {
        (0..=NodeId::MAX).prop_map(|number| NodeId::new(number).unwrap())
    }

    fn any_range() -> impl Strategy<Value = Range<u64>> {
        (0..u64::MAX / 2, 1..u64::MAX / 2).prop_map(|(start, length)| start..start + length)
    }

    fn any_status() -> impl Strategy<Value = CopyMessage> {
        let disk = proptest::sample::select(DiskState::ALL);
        let lag = proptest::option::of(0..UNKNOWN_LAG);
        (any::<([bool; 3], [u64; 4], u16)>(), disk, lag).prop_map(|((flags, numbers, log_slots), disk, lag_ms)| {
            let [is_primary, is_paused, wants_full_resync] = flags;
            let [generation, sectors, capacity, epoch] = numbers;
            let generation = GenerationId(generation);
            let status = NodeStatus {
                is_primary,
                is_paused,
                wants_full_resync,
                disk,
                generation,
                sectors,
                capacity,
                log_slots,
                epoch,
                lag_ms,
            };
            CopyMessage::Status(status)
        })
    }

    fn any_begin_session() -> impl Strategy<Value = CopyMessage> {
        (any::<([bool; 4], [u64; 4], u32)>(), any_node()).prop_map(|((flags, numbers, copies), source)| {
            let [is_required, is_full, must_merge, is_compared] = flags;
            let [epoch, expected, generation, sectors] = numbers;
            let expected_generation = GenerationId(expected);
            let generation = GenerationId(generation);
            CopyMessage::BeginSession(SessionTerms {
                epoch,
                expected_generation,
                generation,
                sectors,
                source,
                copies,
                is_required,
                is_full,
                must_merge,
                is_compared,
            })
        })
    }

    fn any_message() -> impl Strategy<Value = CopyMessage> {
        use CopyMessage as M;
        prop_oneof![
            any_status(),
            any_begin_session(),
            proptest::sample::select(vec![M::Accepted, M::Synced, M::EndSession]),
            any::<(u32, u32)>().prop_map(|(count, lacking)| M::Retire { count, lacking }),
            any::<(u32, u32)>().prop_map(|(start, end)| M::LogExtents { extents: start..end }),
            (any_node(), vec(any_range(), 0..5)).prop_map(|(node, ranges)| M::ClearBits { node, ranges }),
            any::<(u64, u32)>().prop_map(|(id, copies)| M::Generation { generation: GenerationId(id), copies }),
            (any_node(), any::<u64>()).prop_map(|(node, blocks)| M::RequestBitmap { node, blocks }),
            any::<u64>().prop_map(|sectors| M::Grow { sectors }),
            any::<(u64, u64)>().prop_map(|(sectors, capacity)| M::Grown { sectors, capacity }),
            (any::<u64>(), any_range()).prop_map(|(id, blocks)| M::DigestRequest { id, blocks }),
            any::<(u64, Vec<u8>)>().prop_map(|(id, digests)| M::Digests { id, digests: digests.into() }),
            (any::<u32>(), vec(any_range(), 0..5)).prop_map(|(copies, ranges)| M::Findings { copies, ranges }),
            (any::<u64>(), any_range()).prop_map(|(id, blocks)| M::SaveBlocks { id, blocks }),
            any::<(u64, bool)>().prop_map(|(id, is_ok)| M::BlocksSaved { id, is_ok }),
        ]
    }

    fn encoded(message: &CopyMessage) -> Bytes {
        let mut out = BytesMut::new();
        message.encode(&mut out);
        out.freeze()
    }

    /// Decodes as the extension packet does, which allows no bytes after the message.
    fn decoded(mut body: Bytes) -> Option<CopyMessage> {
        CopyMessage::decode(&mut body).filter(|_| body.is_empty())
    }

    proptest! {
        #[test]
        fn message_decodes_to_itself(message in any_message()) {
            prop_assert_eq!(decoded(encoded(&message)), Some(message));
        }

        #[test]
        fn damaged_message_is_refused_or_encodes_to_the_same_bytes(
            message in any_message(),
            (place, byte, end) in any::<(prop::sample::Index, u8, prop::sample::Index)>(),
            is_cut in any::<bool>(),
        ) {
            let mut bytes = encoded(&message).to_vec();
            *place.get_mut(&mut bytes) = byte;
            if is_cut {
                bytes.truncate(end.index(bytes.len()));
            }
            if let Some(message) = decoded(bytes.clone().into()) {
                prop_assert_eq!(encoded(&message).to_vec(), bytes);
            }
        }
    }

    #[test]
    fn retire_has_the_documented_bytes() {
        assert_eq!(encoded(&CopyMessage::Retire { count: 258, lacking: 5 })[..], [4, 0, 0, 1, 2, 0, 0, 0, 5]);
    }

    #[test]
    fn clear_bits_with_too_many_ranges_is_refused() {
        let with_ranges =
            |count| CopyMessage::ClearBits { node: NodeId::default(), ranges: vec![Range { start: 0, end: 1 }; count] };
        assert!(decoded(encoded(&with_ranges(CLEAR_RANGES_MAX))).is_some());
        assert_eq!(decoded(encoded(&with_ranges(CLEAR_RANGES_MAX + 1))), None);
    }
}
