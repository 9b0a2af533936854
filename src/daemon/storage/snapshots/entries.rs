//! The form in which the checksums of a range of a snapshot travel between nodes.
//!
//! ```text
//! | state: 1 | checksum: 4 | … | first block: 8 | CRC-32C of all before: 4 |
//! ```
//!
//! Numbers are big-endian. One entry stands for a range whose entries are all equal, and none for a part without a table.

use std::ops::Range;

use crate::checksums::Entry;

/// The most entries that one question may ask for.
pub(super) const ENTRIES_MAX: u64 = 1 << 16;

pub(super) fn encode(first: u64, entries: &[Entry]) -> Vec<u8> {
    let count = if entries.iter().all(|entry| *entry == entries[0]) { 1 } else { entries.len() };
    let mut bytes = Vec::new();
    for entry in entries.iter().take(count) {
        let (state, crc) = match *entry {
            Entry::Unknown => (0, 0),
            Entry::Hint(crc) => (1, crc),
            Entry::Sure(crc) => (2, crc),
            Entry::Bad(crc) => (3, crc),
        };
        bytes.push(state);
        bytes.extend(u32::to_be_bytes(crc));
    }
    bytes.extend(first.to_be_bytes());
    bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
    bytes
}

/// Returns `None` unless `bytes` are an intact reply for `blocks`.
pub(super) fn decode(bytes: &[u8], blocks: &Range<u64>) -> Option<Vec<Entry>> {
    let (checked, checksum) = bytes.split_last_chunk()?;
    let (encoded, first) = checked.split_last_chunk()?;
    let (encoded, []) = encoded.as_chunks::<5>() else { return None };
    if crc32c::crc32c(checked) != u32::from_be_bytes(*checksum) || u64::from_be_bytes(*first) != blocks.start {
        return None;
    }
    let entry = |&[state, crc @ ..]: &[u8; 5]| {
        let crc = u32::from_be_bytes(crc);
        [Entry::Unknown, Entry::Hint(crc), Entry::Sure(crc), Entry::Bad(crc)].get(usize::from(state)).copied()
    };
    let (entries, count) =
        (encoded.iter().map(entry).collect::<Option<Vec<_>>>()?, (blocks.end - blocks.start) as usize);
    if entries.len() <= 1 { Some(entries.repeat(count)) } else { (entries.len() == count).then_some(entries) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_arrive_unchanged_or_are_refused() {
        let mixed = [Entry::Unknown, Entry::Hint(1), Entry::Sure(2), Entry::Bad(3)];
        assert_eq!(encode(5, &mixed)[10..28], [2, 0, 0, 0, 2, 3, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 5]);
        assert_eq!(decode(&encode(5, &mixed), &(5..8)), None);
        for (entries, length) in [(&mixed[..], 32), (&[Entry::Sure(9); 4], 17), (&[], 12)] {
            let bytes = encode(5, entries);
            assert_eq!((decode(&bytes, &(5..9)).as_deref(), bytes.len()), (Some(entries), length));
            assert_eq!(decode(&bytes, &(6..10)), None);
            for index in 0..length {
                let mut damaged = bytes.clone();
                damaged[index] ^= 1;
                assert_eq!((decode(&damaged, &(5..9)), decode(&bytes[..index], &(5..9))), (None, None));
            }
        }
    }
}
