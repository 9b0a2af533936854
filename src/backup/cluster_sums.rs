//! The checksums of the data clusters of one L2 table, which follow that table. `docs/dev/disk-formats.md` has the layout.

use crc32c::crc32c_append;

const MAGIC: &[u8; 4] = b"shmc";

/// The encoded size of `count` checksums.
pub(super) const fn encoded_bytes(count: usize) -> u64 {
    8 + 4 * count as u64
}

/// `seed` identifies the image and the table. In an image of an earlier release, the volume's data is in this place, and may
/// contain other backups.
pub(super) fn encode(seed: u32, sums: &[u32]) -> Vec<u8> {
    let list = Vec::from_iter(sums.iter().flat_map(|sum| sum.to_be_bytes()));
    [MAGIC, &crc32c_append(seed, &list).to_be_bytes(), &list[..]].concat()
}

/// Returns `None` if the checksums are absent or damaged.
pub(super) fn decode(seed: u32, bytes: &[u8]) -> Option<Vec<u32>> {
    let (sum, list) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    let sums = list.as_chunks().0.iter().copied().map(u32::from_be_bytes);
    (crc32c_append(seed, list).to_be_bytes() == *sum).then(|| sums.collect())
}
