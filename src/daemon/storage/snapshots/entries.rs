//! The form in which the checksums of a range of a snapshot travel between nodes.
//!
//! ```text
//! | state: 1 | checksum: 4 | … | is zeroes: 1 | first block: 8 | CRC-32C of all before: 4 |
//! ```
//!
//! Numbers are big-endian. There are no entries for a range of sure zeroes, and none for a part without a table.

use std::ops::Range;

use shimai_engine::offline::Entries;
use shimai_snapshot_chain::{decode_entry, encode_entry};

/// The most entries that one question may ask for.
pub(super) const ENTRIES_MAX: u64 = 1 << 16;

/// The entries of a part without a table.
pub(super) const NO_TABLE: Entries = Entries::Listed(Vec::new());

pub(super) fn encode(first: u64, entries: &Entries) -> Vec<u8> {
    let list = if let Entries::Listed(list) = entries { &list[..] } else { &[] };
    let mut bytes = Vec::new();
    bytes.extend(list.iter().copied().flat_map(encode_entry));
    bytes.push(u8::from(*entries == Entries::Zeroes));
    bytes.extend(first.to_be_bytes());
    bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
    bytes
}

/// Returns `None` unless `bytes` are an intact reply for `blocks`.
pub(super) fn decode(bytes: &[u8], blocks: &Range<u64>) -> Option<Entries> {
    let (checked, checksum) = bytes.split_last_chunk()?;
    let (encoded, first) = checked.split_last_chunk()?;
    if crc32c::crc32c(checked) != u32::from_be_bytes(*checksum) || u64::from_be_bytes(*first) != blocks.start {
        return None;
    }
    match encoded.as_chunks::<5>() {
        ([], [1]) => Some(Entries::Zeroes),
        (list, [0]) if list.is_empty() || list.len() as u64 == blocks.end - blocks.start => {
            list.iter().copied().map(decode_entry).collect::<Option<_>>().map(Entries::Listed)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use shimai_checksums::Entry;

    use super::*;

    #[test]
    fn entries_arrive_unchanged_or_are_refused() {
        let mixed = Entries::Listed(vec![Entry::Unknown, Entry::Hint(1), Entry::Sure(2), Entry::Bad(3)]);
        assert_eq!(encode(5, &mixed)[10..29], [2, 0, 0, 0, 2, 3, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 0, 5]);
        assert_eq!(decode(&encode(5, &mixed), &(5..8)), None);
        for entries in [mixed, Entries::Zeroes, NO_TABLE] {
            let bytes = encode(5, &entries);
            assert_eq!((decode(&bytes, &(5..9)), decode(&bytes, &(6..10))), (Some(entries), None));
            for index in 0..bytes.len() {
                let mut damaged = bytes.clone();
                damaged[index] ^= 1;
                assert_eq!((decode(&damaged, &(5..9)), decode(&bytes[..index], &(5..9))), (None, None));
            }
        }
    }
}
