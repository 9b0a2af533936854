//! The messages of two nodes that both offer `Features::HEALING`. They travel in the extension packet, and count 4 KiB
//! blocks. Each begins with a CRC-32C of the rest, because a wrong bit in one could overwrite or condemn a good block.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use shimai_checksums::Entry;

/// The most blocks in an `Ask` or a `Fix`: 512 KiB.
pub const ASKED_BLOCKS_MAX: u64 = 128;

/// One message about blocks that do not match their checksums. A reply repeats the `id` of its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealingMessage {
    /// Requests a `Report` of these blocks, as they are after the earlier writes of the stream.
    Ask { id: u64, blocks: Range<u64>, wants_data: bool },
    /// The reply to `Ask`. It has no blocks if they could not be read.
    Report { id: u64, report: Report },
    /// Primary to copy: apply these fixes, which are ascending.
    Fix { id: u64, fixes: Vec<Fix> },
    /// The reply to `Fix`.
    Fixed { id: u64, is_applied: bool },
    /// Copy to Primary: resolve these blocks of my disk.
    Resolve { id: u64, blocks: Range<u64> },
    /// The reply to `Resolve`.
    Resolved { id: u64, is_good: bool, undecided: Vec<u64> },
    /// The reply to the P_DATA_REQUEST with this block id, if the reader must resolve some of its blocks.
    NotGood { id: u64 },
    /// Resync source to target: these blocks of the next resync data are bad. Each has its expected checksum.
    BadBlocks(Vec<(u64, u32)>),
    /// Primary to copy: a verify of the whole volume has ended. A copy that it has not read is to scrub its disk.
    Verified { was_read: bool },
}

/// What one copy has in consecutive blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub has_table: bool,
    pub blocks: Vec<BlockReport>,
    /// Empty unless it was asked for.
    pub data: Bytes,
}

/// What one copy has in one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockReport {
    /// `Sure` exactly if the block is good.
    pub entry: Entry,
    /// The checksum of the data that was read.
    pub crc: u32,
    /// True if replication has given the block the same contents as on the other current copies.
    pub is_current: bool,
}

/// A change of one block, which applies only while the block still has the entry and the data that were reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fix {
    pub block: u64,
    pub entry: Entry,
    pub crc: u32,
    pub remedy: Remedy,
}

/// What a [`Fix`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The data is right, and the entry becomes `sure`.
    Confirm,
    /// A resync sends the unverified data, and the entry becomes `sure`, or *adopted* if a third copy may differ.
    Adopt,
    /// A client gets the unverified data, and the entry becomes `unknown`.
    Serve,
    /// This data replaces the block.
    Heal(Bytes),
}

impl HealingMessage {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let start = out.len();
        out.put_u32(0);
        self.encode_fields(out);
        let crc = crc32c::crc32c(&out[start + 4..]);
        out[start..start + 4].copy_from_slice(&crc.to_be_bytes());
    }

    fn encode_fields(&self, out: &mut BytesMut) {
        let mut begin = |kind: u8, id: u64, flag: bool| {
            out.put_slice(&[kind, u8::from(flag)]);
            out.put_u64(id);
        };
        match self {
            Self::Ask { id, blocks, wants_data } => {
                begin(0, *id, *wants_data);
                put_range(out, blocks);
            }
            Self::Report { id, report } => {
                begin(1, *id, report.has_table);
                out.put_u8(report.blocks.len() as u8);
                for block in &report.blocks {
                    put_entry(out, block.entry);
                    out.put_u32(block.crc);
                    out.put_u8(block.is_current.into());
                }
                out.put_slice(&report.data);
            }
            Self::Fix { id, fixes } => {
                begin(2, *id, false);
                fixes.iter().for_each(|fix| fix.encode(out));
            }
            Self::Fixed { id, is_applied } => begin(3, *id, *is_applied),
            Self::Resolve { id, blocks } => {
                begin(4, *id, false);
                put_range(out, blocks);
            }
            Self::Resolved { id, is_good, undecided } => {
                begin(5, *id, *is_good);
                undecided.iter().for_each(|block| out.put_u64(*block));
            }
            Self::NotGood { id } => begin(6, *id, false),
            Self::BadBlocks(blocks) => {
                begin(7, 0, false);
                for (block, crc) in blocks {
                    out.put_u64(*block);
                    out.put_u32(*crc);
                }
            }
            Self::Verified { was_read } => begin(8, 0, *was_read),
        }
    }

    pub(super) fn decode(body: &mut Bytes) -> Option<Self> {
        if body.try_get_u32().ok()? != crc32c::crc32c(body) {
            return None;
        }
        let kind = body.try_get_u8().ok()?;
        let flag = body.try_get_u8().ok()? != 0;
        let id = body.try_get_u64().ok()?;
        Some(match kind {
            0 => {
                let blocks = get_range(body).filter(|it| it.end - it.start <= ASKED_BLOCKS_MAX)?;
                Self::Ask { id, blocks, wants_data: flag }
            }
            1 => {
                let count = body.try_get_u8().ok()?;
                let blocks = (0..count).map(|_| BlockReport::decode(body)).collect::<Option<_>>()?;
                Self::Report { id, report: Report { has_table: flag, blocks, data: std::mem::take(body) } }
            }
            2 => {
                let fixes = get_list(body, Fix::decode).filter(|it| it.is_sorted_by(|a, b| a.block < b.block))?;
                (fixes.last()?.block - fixes[0].block < ASKED_BLOCKS_MAX).then_some(Self::Fix { id, fixes })?
            }
            3 => Self::Fixed { id, is_applied: flag },
            4 => Self::Resolve { id, blocks: get_range(body)? },
            5 => Self::Resolved { id, is_good: flag, undecided: get_list(body, get_block)? },
            6 => Self::NotGood { id },
            7 => {
                let blocks = get_list(body, |body| get_block(body).zip(body.try_get_u32().ok()))?;
                blocks.is_sorted_by(|a, b| a.0 < b.0).then_some(Self::BadBlocks(blocks))?
            }
            8 => Self::Verified { was_read: flag },
            _ => return None,
        })
    }
}

impl BlockReport {
    fn decode(body: &mut Bytes) -> Option<Self> {
        Some(Self { entry: get_entry(body)?, crc: body.try_get_u32().ok()?, is_current: body.try_get_u8().ok()? != 0 })
    }
}

impl Fix {
    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.block);
        put_entry(out, self.entry);
        out.put_u32(self.crc);
        match &self.remedy {
            Remedy::Confirm => out.put_u8(0),
            Remedy::Adopt => out.put_u8(1),
            Remedy::Serve => out.put_u8(2),
            Remedy::Heal(data) => {
                out.put_u8(3);
                out.put_u16(data.len() as u16);
                out.put_slice(data);
            }
        }
    }

    fn decode(body: &mut Bytes) -> Option<Self> {
        let block = get_block(body)?;
        let entry = get_entry(body)?;
        let crc = body.try_get_u32().ok()?;
        let remedy = match body.try_get_u8().ok()? {
            0 => Remedy::Confirm,
            1 => Remedy::Adopt,
            2 => Remedy::Serve,
            3 => {
                let length = usize::from(body.try_get_u16().ok()?);
                Remedy::Heal((length <= body.len()).then(|| body.split_to(length))?)
            }
            _ => return None,
        };
        Some(Self { block, entry, crc, remedy })
    }
}

fn put_range(out: &mut BytesMut, blocks: &Range<u64>) {
    out.put_u64(blocks.start);
    out.put_u64(blocks.end);
}

fn put_entry(out: &mut BytesMut, entry: Entry) {
    let (state, crc) = match entry {
        Entry::Unknown => (0, 0),
        Entry::Hint(crc) => (1, crc),
        Entry::Sure(crc) => (2, crc),
        Entry::Bad(crc) => (3, crc),
    };
    out.put_u8(state);
    out.put_u32(crc);
}

/// Reads a block number whose byte offset cannot overflow.
fn get_block(body: &mut Bytes) -> Option<u64> {
    body.try_get_u64().ok().filter(|block| *block < 1 << 50)
}

fn get_range(body: &mut Bytes) -> Option<Range<u64>> {
    Some(get_block(body)?..get_block(body)?).filter(|blocks| !blocks.is_empty())
}

fn get_entry(body: &mut Bytes) -> Option<Entry> {
    let state = body.try_get_u8().ok()?;
    let crc = body.try_get_u32().ok()?;
    [Entry::Unknown, Entry::Hint(crc), Entry::Sure(crc), Entry::Bad(crc)].get(usize::from(state)).copied()
}

/// Reads items up to the end of the body.
fn get_list<T>(body: &mut Bytes, get: impl Fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    std::iter::from_fn(|| (!body.is_empty()).then(|| get(body))).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn fix(block: u64, remedy: Remedy) -> Fix {
        Fix { block, entry: Entry::Hint(7), crc: 8, remedy }
    }

    fn examples() -> Vec<HealingMessage> {
        let entries = [Entry::Unknown, Entry::Hint(1), Entry::Sure(2), Entry::Bad(3)];
        let blocks = entries.map(|entry| BlockReport { entry, crc: 2, is_current: true }).to_vec();
        let remedies = [Remedy::Confirm, Remedy::Adopt, Remedy::Heal("data".into()), Remedy::Serve];
        vec![
            HealingMessage::Ask { id: 1, blocks: 2..130, wants_data: true },
            HealingMessage::Report { id: 2, report: Report { has_table: true, blocks, data: "data".into() } },
            HealingMessage::Fix { id: 3, fixes: (0..).zip(remedies).map(|(block, it)| fix(block, it)).collect() },
            HealingMessage::Fixed { id: 4, is_applied: true },
            HealingMessage::Resolve { id: 5, blocks: 0..256 },
            HealingMessage::Resolved { id: 6, is_good: false, undecided: vec![3, 9] },
            HealingMessage::NotGood { id: 7 },
            HealingMessage::BadBlocks(vec![(1, 0), (5, 77)]),
            HealingMessage::Verified { was_read: true },
        ]
    }

    fn encoded(message: &HealingMessage) -> BytesMut {
        let mut out = BytesMut::new();
        message.encode(&mut out);
        out
    }

    #[test]
    fn messages_round_trip_and_any_changed_byte_is_refused() {
        for message in examples() {
            for at in 0..encoded(&message).len() {
                let mut changed = encoded(&message);
                changed[at] ^= 1;
                assert_eq!(HealingMessage::decode(&mut changed.freeze()), None);
            }
            assert_eq!(HealingMessage::decode(&mut encoded(&message).freeze()), Some(message));
        }
    }

    #[test]
    fn empty_unordered_and_oversized_requests_are_refused() {
        let ask = |blocks| HealingMessage::Ask { id: 1, blocks, wants_data: false };
        let fixes = |blocks: &[u64]| HealingMessage::Fix {
            id: 1,
            fixes: blocks.iter().map(|block| fix(*block, Remedy::Confirm)).collect(),
        };
        for message in [ask(3..3), ask(0..129), fixes(&[]), fixes(&[2, 2]), fixes(&[0, 128]), fixes(&[u64::MAX])] {
            assert_eq!(HealingMessage::decode(&mut encoded(&message).freeze()), None, "{message:?}");
        }
    }

    proptest! {
        #[test]
        fn mutated_messages_with_a_valid_checksum_are_refused_or_round_trip(
            message in prop::sample::select(examples()),
            changes in prop::collection::vec((any::<usize>(), any::<u8>()), 0..4),
            length in 0..200_usize,
        ) {
            let mut fields = encoded(&message).split_off(4);
            for (at, byte) in changes {
                let at = at % fields.len();
                fields[at] = byte;
            }
            fields.truncate(length);
            let mut body = Bytes::from([&crc32c::crc32c(&fields).to_be_bytes()[..], &fields[..]].concat());
            if let Some(decoded) = HealingMessage::decode(&mut body) {
                prop_assert_eq!(HealingMessage::decode(&mut encoded(&decoded).freeze()), Some(decoded));
            }
        }
    }
}
