//! One node with one volume, which takes and deletes snapshots as the daemon does.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use fastrand::Rng;
use shimai_bitmap::changes::GRANULE_BYTES;
use shimai_checksums::{Entry, Geometry, TableWriter, block_crc};
use shimai_model::units::BLOCK_BYTES;

use super::memory::MemoryStore;
use crate::format::BLOCK;
use crate::image::write_new_anchor;
use crate::{Chain, ChangeTracker, Family, Form, LayerBuilder, Need, Release, Store};

/// The number of different blocks. The first has zeroes.
pub(super) const VALUES: u8 = 12;

/// A region of the table has 8 blocks, so that a small volume has several, which do not match its pages.
pub(super) const PAGE_BLOCKS: u16 = 6;

/// What a block begins with after rot.
pub(super) const ROT: &[u8] = b"rot";

/// Each block with its checksum. An even value has the same checksum as the one before it.
static BLOCKS: LazyLock<Vec<(Vec<u8>, u32)>> = LazyLock::new(|| {
    let block = |value: u8| {
        let mut block = vec![value.div_ceil(2); BLOCK];
        if value > 0 && value.is_multiple_of(2) {
            // The polynomial of CRC-32C.
            block[8..].iter_mut().zip([0xF1, 0x76, 0xEC, 0x05, 0x01]).for_each(|(byte, bits)| *byte ^= bits);
        }
        let crc = block_crc(&block);
        (block, crc)
    };
    (0..VALUES).map(block).collect()
});

/// The data of a volume or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) values: Vec<u8>,
    /// The bytes that the last block lacks.
    pub(super) cut: u64,
    pub(super) has_checksums: bool,
}

impl Contents {
    pub(super) fn bytes(&self) -> u64 {
        self.values.len() as u64 * BLOCK_BYTES - self.cut
    }

    pub(super) fn block(&self, block: u64) -> &'static [u8] {
        &BLOCKS[usize::from(self.values[block as usize])].0
            [..BLOCK_BYTES.min(self.bytes() - block * BLOCK_BYTES) as usize]
    }

    pub(super) fn entry(&self, block: u64) -> Entry {
        match self.has_checksums && self.block(block).len() == BLOCK {
            true => Entry::Sure(BLOCKS[usize::from(self.values[block as usize])].1),
            false => Entry::Unknown,
        }
    }

    fn data(&self, blocks: Range<u64>) -> Vec<u8> {
        blocks.map(|block| self.block(block)).collect::<Vec<_>>().concat()
    }

    fn entries(&self, blocks: Range<u64>) -> Vec<Entry> {
        blocks.map(|block| self.entry(block)).collect()
    }
}

pub(super) struct Node {
    pub(super) random: Rng,
    pub(super) store: MemoryStore,
    pub(super) family: Family,
    pub(super) volume: Contents,
    pub(super) tracker: ChangeTracker,
    pub(super) listed: BTreeMap<u64, Contents>,
    pub(super) tombstones: BTreeSet<u64>,
    last_id: u64,
}

impl Node {
    pub(super) fn new(seed: u64, values: Vec<u8>, has_checksums: bool) -> Self {
        let store = MemoryStore::default();
        Self {
            random: Rng::with_seed(seed),
            family: Family::new(Arc::new(store.clone()), Arc::default()),
            store,
            volume: Contents { values, cut: 0, has_checksums },
            tracker: ChangeTracker::default(),
            listed: BTreeMap::new(),
            tombstones: BTreeSet::new(),
            last_id: 0,
        }
    }

    pub(super) fn write(&mut self, block: u64, value: u8) {
        self.volume.values[block as usize] = value;
        self.tracker.mark(&(block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES));
    }

    pub(super) fn open(&self, id: u64) -> io::Result<Chain> {
        self.family.open(id, self.listed[&id].bytes())
    }

    /// Takes a snapshot on the newest one.
    pub(super) fn take(&mut self) -> io::Result<u64> {
        self.take_on(self.listed.keys().next_back().copied())
    }

    /// Takes a snapshot. One that fails gets a tombstone.
    pub(super) fn take_on(&mut self, parent: Option<u64>) -> io::Result<u64> {
        self.last_id += 1;
        let id = self.last_id;
        self.tombstones.insert(id);
        let parent = parent.map(|parent| self.open(parent)).transpose()?;
        let form = match parent.filter(|parent| parent.has_checksums() == self.volume.has_checksums) {
            Some(parent) => self.write_layer(id, parent).map(|()| Form::Layer)?,
            None => self.write_image(id).map(|()| Form::Image)?,
        };
        self.store.rename(Form::Partial.of(id), form.of(id))?;
        self.tombstones.remove(&id);
        self.listed.insert(id, self.volume.clone());
        Ok(id)
    }

    fn write_image(&mut self, id: u64) -> io::Result<()> {
        let bytes = self.volume.bytes();
        let blocks = self.volume.values.len() as u64;
        self.tracker.begin(id, bytes, None);
        let geometry = Geometry::new(1, 1).unwrap();
        let mut disk = self.store.create_image(id, geometry.usable_bytes_for(bytes) + BLOCK_BYTES)?;
        disk.write(0, &self.volume.data(0..blocks))?;
        if self.volume.has_checksums {
            let anchor = write_new_anchor(&mut *disk, bytes, geometry)?;
            let mut table = TableWriter::new(anchor);
            for region in 0..anchor.regions() {
                let Range { start, end } = anchor.blocks_of_region(region);
                let write = table.region(region, &self.volume.entries(start..end.min(blocks)));
                write.into_iter().try_for_each(|(offset, bytes)| disk.write(offset, &bytes))?;
            }
            let (offset, map) = table.finish();
            disk.write(offset, &map)?;
        }
        disk.flush()
    }

    /// Adds the changed granules in a random order, as held writes would.
    fn write_layer(&mut self, id: u64, parent: Chain) -> io::Result<()> {
        let bytes = self.volume.bytes();
        let changes = self.tracker.since(parent.id()).cloned();
        self.tracker.begin(id, bytes, Some(parent.id()));
        let granules = (0..bytes).step_by(GRANULE_BYTES as usize).map(|start| start..bytes.min(start + GRANULE_BYTES));
        let is_needed =
            |granule: &Range<u64>| changes.as_ref().is_none_or(|it| it.within(granule.clone()).next().is_some());
        let mut pieces = Vec::new();
        for granule in granules.filter(is_needed) {
            let blocks = shimai_checksums::blocks_of(&granule);
            let middle = self.random.u64(blocks.clone());
            pieces.extend([blocks.start..middle, middle..blocks.end].into_iter().filter(|it| !it.is_empty()));
        }
        self.random.shuffle(&mut pieces);
        let mut builder = LayerBuilder::with_page_blocks(parent, self.store.create_layer(id)?, id, bytes, PAGE_BLOCKS);
        while let Some(blocks) = pieces.pop() {
            let data = self.volume.data(blocks.clone());
            let entries = self.volume.entries(blocks.clone());
            let range = blocks.start * BLOCK_BYTES..blocks.start * BLOCK_BYTES + data.len() as u64;
            if !shimai_model::zeroes::is_zero(&data) || self.random.bool() {
                builder.add(range.start, &data, &entries)?;
            } else {
                builder.add_zeroes(range, &entries)?;
            }
            builder.complete_below(pieces.iter().map(|it| it.start * BLOCK_BYTES).min().unwrap_or(bytes))?;
        }
        builder.finish()
    }

    pub(super) fn delete(&mut self, id: u64) {
        self.listed.remove(&id);
        self.tombstones.insert(id);
    }

    pub(super) fn need(&self, id: u64) -> Need {
        if self.tombstones.contains(&id) { Need::Discarded } else { Need::Wanted }
    }

    /// Removes the files of a deleted snapshot, unless that has to wait. `meanwhile` runs between the steps of a merge.
    pub(super) fn remove_with(&mut self, id: u64, meanwhile: &dyn Fn(&Self)) -> io::Result<Release> {
        let need = |id| {
            meanwhile(self);
            self.need(id)
        };
        let release = self.family.release(id, &need)?;
        if release == Release::Free {
            for form in Form::ALL {
                let proof = shimai_model::destruction::Proof::Unwanted;
                self.store.remove(&shimai_model::destruction::permit(form.of(id), proof).unwrap())?;
            }
            self.tombstones.remove(&id);
        }
        Ok(release)
    }

    pub(super) fn delete_and_remove(&mut self, id: u64) -> io::Result<Release> {
        self.delete(id);
        self.remove_with(id, &|_| {})
    }

    pub(super) fn restart(&mut self) {
        self.store.pool().restart(&mut self.random);
        self.family = Family::new(Arc::new(self.store.clone()), Arc::default());
        self.tracker.lose();
    }

    pub(super) fn forms(&self) -> Vec<(u64, Form)> {
        self.store.pool().names.keys().map(|name| (name.id, name.form)).collect()
    }

    /// Asserts that each listed snapshot reads as it was taken, without any damage.
    pub(super) fn assert_intact(&self) {
        for (id, contents) in &self.listed {
            assert_eq!(compare(&self.open(*id).unwrap(), contents).unwrap(), Damage::default(), "snapshot {id}");
        }
    }
}

/// What rot has done to a snapshot.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Damage {
    pub(super) blocks: Vec<u64>,
    pub(super) lost_regions: Vec<u64>,
}

/// Asserts that a snapshot differs from `contents` only by rot, and that its entries show that rot or are known to be lost.
pub(super) fn compare(chain: &Chain, contents: &Contents) -> io::Result<Damage> {
    let id = chain.id();
    let mut damage = Damage::default();
    let data = chain.read(0..contents.bytes())?;
    for (block, found) in (0..).zip(data.chunks(BLOCK)) {
        if found != contents.block(block) {
            assert!(found.starts_with(ROT), "block {block} of snapshot {id} has wrong data");
            damage.blocks.push(block);
        }
    }
    for hole in chain.holes(0..contents.bytes(), usize::MAX)? {
        assert!(shimai_model::zeroes::is_zero(&data[hole.start as usize..hole.end as usize]), "snapshot {id}");
    }
    let next = chain.next_data(0)? as usize;
    assert!(shimai_model::zeroes::is_zero(&data[..next]), "snapshot {id}");
    let length = chain.region_blocks();
    for region in (0..chain.blocks().div_ceil(length)).filter(|_| contents.has_checksums) {
        let blocks = region * length..chain.blocks().min((region + 1) * length);
        let (entries, are_lost) = chain.entries(blocks.clone())?;
        for (block, entry) in blocks.zip(entries).filter(|(block, _)| contents.block(*block).len() == BLOCK) {
            let is_right = entry == contents.entry(block)
                || are_lost && matches!(entry, Entry::Unknown | Entry::Hint(_))
                // A short last block has no checksum, and keeps none when zeroes follow it.
                || entry == Entry::Unknown && contents.values[block as usize] == 0;
            assert!(is_right, "block {block} of snapshot {id} has the entry {entry:?}");
        }
        damage.lost_regions.extend(are_lost.then_some(region));
    }
    Ok(damage)
}
