//! The checksums of the data clusters of one L2 table, which follow that table. `docs/dev/disk-formats.md` has the layout.

use std::sync::LazyLock;

use crc32c::{crc32c_append, crc32c_combine};

use super::qcow2::CLUSTER_BYTES;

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

/// The checksum of some bytes with the checksum `before`, followed by a cluster of `bytes` with the checksum `sum`.
pub(super) fn combine(before: u32, sum: u32, bytes: u64) -> u32 {
    // `crc32c_combine` computes this matrix in each call, which would take minutes for each TiB.
    static SHIFTED_BITS: LazyLock<[u32; 32]> =
        LazyLock::new(|| std::array::from_fn(|bit| crc32c_combine(1 << bit, 0, CLUSTER_BYTES as usize)));
    if bytes != CLUSTER_BYTES {
        return crc32c_combine(before, sum, bytes as usize);
    }
    SHIFTED_BITS.iter().enumerate().fold(sum, |all, (bit, shifted)| all ^ (shifted * ((before >> bit) & 1)))
}
