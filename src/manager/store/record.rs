//! The record format of the store's files. Each record is written at once, and made durable before the next.
//!
//! ```text
//! 0        4        8                12                  16
//! | "smRC" | length | sum of payload | sum of bytes 0-11 | payload … | zeros up to a multiple of 16 |
//! ```
//!
//! Numbers are little-endian, and sums are CRC-32C. A payload is JSON and has no zero byte, which distinguishes a torn
//! write from later damage. A torn record is the last one, and lacks either its end or a sector, which reads as zeros.
//! It was never acknowledged, so it may be dropped. A damaged record may have been acknowledged, so the store must not
//! be used.

use std::io;

use thiserror::Error;

const MAGIC: u32 = u32::from_le_bytes(*b"smRC");

/// The size of a record's header. Records are aligned to it, so that a header never spans two sectors.
const HEADER_SIZE: usize = 16;

/// The unit that disks write atomically.
pub(super) const SECTOR_SIZE: usize = 512;

/// A record that was completely written, and has been corrupted since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the record at byte {offset} is damaged")]
pub(super) struct CorruptRecord {
    /// The record's offset in the file.
    pub(super) offset: usize,
}

/// The decoded records of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Records<'a> {
    /// The payloads, in order.
    pub(super) payloads: Vec<&'a [u8]>,
    /// The offset for the next record. Any bytes after it are a torn record.
    pub(super) end: usize,
}

/// Encodes a payload as a record.
pub(super) fn encode(payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity((HEADER_SIZE + payload.len()).next_multiple_of(HEADER_SIZE));
    write(&mut bytes, payload).expect("writing to memory cannot fail");
    bytes
}

/// Writes a payload as a record, without copying it.
pub(super) fn write(to: &mut impl io::Write, payload: &[u8]) -> io::Result<()> {
    debug_assert!(!payload.contains(&0), "payloads are text");
    let length = u32::try_from(payload.len()).expect("messages of more than 64 MiB are refused long before this");
    let fields = [MAGIC, length, crc32c::crc32c(payload)].map(u32::to_le_bytes).concat();
    let padding = &[0; HEADER_SIZE][..payload.len().next_multiple_of(HEADER_SIZE) - payload.len()];
    [&fields[..], &crc32c::crc32c(&fields).to_le_bytes(), payload, padding]
        .iter()
        .try_for_each(|part| to.write_all(part))
}

/// Splits a file into records. Drops a torn last record, and fails on any other damage.
pub(super) fn decode(bytes: &[u8]) -> Result<Records<'_>, CorruptRecord> {
    let mut payloads = Vec::new();
    let mut end = 0;
    while end < bytes.len() {
        let Some(payload) = intact_payload(&bytes[end..]) else {
            let is_last = !(end..bytes.len()).step_by(HEADER_SIZE).any(|at| intact_payload(&bytes[at..]).is_some());
            let is_torn = is_last && is_torn(&bytes[end..], end);
            return if is_torn { Ok(Records { payloads, end }) } else { Err(CorruptRecord { offset: end }) };
        };
        payloads.push(payload);
        end += (HEADER_SIZE + payload.len()).next_multiple_of(HEADER_SIZE);
    }
    Ok(Records { payloads, end })
}

/// The payload of the record at the start of `bytes`, if it is intact.
fn intact_payload(bytes: &[u8]) -> Option<&[u8]> {
    let (length, checksum) = header(bytes)?;
    let payload = bytes.get(HEADER_SIZE..HEADER_SIZE.checked_add(length)?)?;
    (crc32c::crc32c(payload) == checksum).then_some(payload)
}

/// The payload's length and checksum from a header, if the header is intact.
fn header(bytes: &[u8]) -> Option<(usize, u32)> {
    let number = |at: usize| Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?));
    let is_intact = number(0)? == MAGIC && number(12)? == crc32c::crc32c(&bytes[..12]);
    is_intact.then_some((usize::try_from(number(4)?).ok()?, number(8)?))
}

/// Whether part of the record at the start of `bytes`, at `offset` in its file, never reached the disk.
fn is_torn(bytes: &[u8], offset: usize) -> bool {
    let Some(first) = bytes.get(..HEADER_SIZE) else { return true };
    let Some((length, _)) = header(bytes) else { return first.iter().all(|byte| *byte == 0) };
    let Some(payload) = bytes.get(HEADER_SIZE..HEADER_SIZE + length) else { return true };
    let to_sector = (SECTOR_SIZE - (offset + HEADER_SIZE) % SECTOR_SIZE).min(payload.len());
    let (head, rest) = payload.split_at(to_sector);
    std::iter::once(head).chain(rest.chunks(SECTOR_SIZE)).any(|piece| piece.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(payloads: &[&str]) -> Vec<u8> {
        payloads.iter().flat_map(|payload| encode(payload.as_bytes())).collect()
    }

    fn texts(bytes: &[u8]) -> Result<Vec<String>, CorruptRecord> {
        Ok(decode(bytes)?.payloads.iter().map(|payload| String::from_utf8(payload.to_vec()).unwrap()).collect())
    }

    #[test]
    fn a_tail_that_was_cut_anywhere_is_left_out() {
        let long = "y".repeat(1200);
        let whole = file(&["one", "two", &long]);
        let before = file(&["one", "two"]).len();
        for cut in before..before + HEADER_SIZE + long.len() {
            assert_eq!(decode(&whole[..cut]).unwrap().end, before, "{cut}");
        }
        // The padding after a payload is not needed.
        assert_eq!(decode(&whole[..before + HEADER_SIZE + long.len()]).unwrap().payloads.len(), 3);
    }

    #[test]
    fn zeroed_sector_is_a_torn_tail_only_in_the_last_record() {
        let long = "y".repeat(2000);
        let whole = file(&["one", &long]);
        for sector in 0..whole.len().div_ceil(SECTOR_SIZE) {
            let mut torn = whole.clone();
            let from = (sector * SECTOR_SIZE).max(file(&["one"]).len());
            let to = ((sector + 1) * SECTOR_SIZE).min(whole.len());
            torn[from..to].fill(0);
            assert_eq!(texts(&torn), Ok(vec!["one".to_owned()]), "{sector}");
            torn.extend(encode(b"three"));
            assert_eq!(texts(&torn), Err(CorruptRecord { offset: file(&["one"]).len() }), "{sector}");
        }
    }

    #[test]
    fn a_flipped_bit_is_never_taken_for_a_torn_tail() {
        let whole = file(&["one", "{\"a\":\"somewhat longer\"}", "3"]);
        let expected = texts(&whole).unwrap();
        for (at, bit) in (0..whole.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            let found = texts(&damaged);
            assert!(found.is_err() || found.as_ref() == Ok(&expected), "byte {at}, bit {bit}: {found:?}");
        }
    }
}
