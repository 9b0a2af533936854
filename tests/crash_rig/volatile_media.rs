//! The contents of a volatile disk, and their possible states after a power loss.

use super::SECTOR;
use crate::harness::load::Rng;
use std::collections::BTreeMap;

pub(super) struct VolatileMedia {
    /// The current contents, as reads return them.
    pub(super) bytes: Vec<u8>,
    /// For each sector, its overwritten versions since the last flush, oldest first.
    old_versions: BTreeMap<usize, Vec<Vec<u8>>>,
}

impl VolatileMedia {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self { bytes, old_versions: BTreeMap::new() }
    }

    pub(super) fn write(&mut self, offset: usize, data: &[u8]) {
        // This adds no version, and is nearly all of the first resync.
        if self.bytes[offset..][..data.len()] == *data {
            return;
        }
        for sector in offset / SECTOR..(offset + data.len()).div_ceil(SECTOR) {
            self.old_versions.entry(sector).or_default().push(self.bytes[sector * SECTOR..][..SECTOR].to_vec());
        }
        self.bytes[offset..][..data.len()].copy_from_slice(data);
    }

    pub(super) fn flush(&mut self) {
        self.old_versions.clear();
    }

    /// Simulates cache loss: all unflushed writes are lost, or none, or each sector gets a random version. Returns the
    /// number of reverted sectors.
    pub(super) fn lose_cache(&mut self, rng: &mut Rng) -> u64 {
        let mode = rng.below(4);
        let mut count = 0;
        for (sector, versions) in std::mem::take(&mut self.old_versions) {
            let version = match mode {
                0 => versions.first(),
                1 => None,
                _ => versions.get(rng.below(versions.len() as u64 + 1) as usize),
            };
            if let Some(version) = version {
                self.bytes[sector * SECTOR..][..SECTOR].copy_from_slice(version);
                count += 1;
            }
        }
        count
    }
}

#[test]
fn each_sector_may_hold_any_write_since_the_last_flush_and_no_older_one() {
    let outcome = |seed| {
        let mut media = VolatileMedia::new(vec![0; 2 * SECTOR]);
        media.write(0, &[1; 2 * SECTOR]);
        media.flush();
        media.write(0, &[2; 2 * SECTOR]);
        media.write(0, &[3; SECTOR]);
        media.lose_cache(&mut Rng::new(seed));
        (media.bytes[0], media.bytes[SECTOR])
    };
    let all: std::collections::BTreeSet<_> = (0..200).map(outcome).collect();
    assert_eq!(all, [(1, 1), (1, 2), (2, 1), (2, 2), (3, 1), (3, 2)].into());
}
