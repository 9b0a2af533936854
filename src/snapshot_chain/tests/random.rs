//! Takes, deletes and rolls back snapshots in a random order, with power cuts, failed calls, a full pool, rot and grows.
//!
//! After each step, and during each merge, every listed snapshot must read as it was taken.

use std::cell::RefCell;
use std::collections::BTreeMap;

use fastrand::Rng;

use super::node::{Contents, Node, ROT, VALUES, compare};
use crate::format::BLOCK;
use crate::{Chain, Form, Release};

const SEEDS: u64 = 250;
const SNAPSHOTS_PER_SEED: u32 = 40;
const LISTED_MAX: usize = 5;
const BLOCKS_MAX: usize = 44;

struct Run {
    node: Node,
    /// Readers that stay open through merges and deletions, each with what it must read.
    readers: BTreeMap<u64, (Chain, Contents)>,
    /// Whether rot has hit a checksum table. No other step may lose a checksum.
    may_lose_checksums: bool,
    taken: u32,
    /// The number of folds, unions and flattened images.
    merges: [u32; 3],
}

#[test]
fn every_listed_snapshot_reads_as_it_was_taken() {
    let first = std::env::var("SHIMAI_CHAIN_SEED").map_or(0, |seed| seed.parse().unwrap());
    let mut merges = [0; 3];
    for seed in first..first + SEEDS {
        println!("seed {seed}");
        let mut run = Run::new(seed);
        while run.taken < SNAPSHOTS_PER_SEED {
            run.step();
        }
        run.delete_all();
        merges.iter_mut().zip(run.merges).for_each(|(sum, count)| *sum += count);
    }
    println!("folds, unions and flattened images: {merges:?}");
    assert!(merges.iter().all(|count| *count > 300), "{merges:?}");
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut node = Node::new(seed, vec![0; 20], !seed.is_multiple_of(4));
        node.store.pool().is_lvm = seed.is_multiple_of(3);
        node.volume.cut = if seed.is_multiple_of(5) { 512 } else { 0 };
        Self { node, readers: BTreeMap::new(), may_lose_checksums: false, taken: 0, merges: [0; 3] }
    }

    fn step(&mut self) {
        let choice = self.node.random.u32(0..100);
        self.arm_fault();
        match choice {
            0..70 if self.node.tombstones.len() > 2 || !self.node.tombstones.is_empty() && choice < 30 => self.remove(),
            0..70 => self.take(),
            70..86 => self.delete(),
            86..89 => self.roll_back(),
            89..91 => self.grow(),
            91 => self.detach(),
            _ => self.rot(),
        }
        let is_off = self.node.store.pool().is_off;
        let mut pool = self.node.store.pool();
        (pool.cut_after, pool.fail_after, pool.is_full) = (None, None, false);
        drop(pool);
        // The power may also fail between two steps.
        if is_off || self.node.random.u32(0..20) == 0 {
            self.readers.clear();
            self.node.restart();
        }
        self.check();
    }

    fn arm_fault(&mut self) {
        let Node { random, store, .. } = &mut self.node;
        let mut pool = store.pool();
        match random.u32(0..20) {
            0..5 => pool.cut_after = Some(random.u32(0..24)),
            5 => pool.fail_after = Some(random.u32(0..120)),
            6 => pool.is_full = true,
            _ => {}
        }
    }

    fn any_listed(&mut self) -> Option<u64> {
        self.node.random.choice(self.node.listed.keys()).copied()
    }

    fn take(&mut self) {
        if self.node.listed.len() >= LISTED_MAX {
            self.delete();
        }
        let blocks = self.node.volume.values.len() as u64;
        for _ in 0..self.node.random.u32(0..4) {
            let first = self.node.random.u64(0..blocks);
            let value = self.node.random.u8(0..VALUES + 3).saturating_sub(3);
            (first..blocks.min(first + self.node.random.u64(1..5))).for_each(|block| self.node.write(block, value));
        }
        // A part that was missing for a while leaves its parent with two children.
        let parent = if self.node.random.u32(0..12) == 0 {
            self.any_listed()
        } else {
            self.node.listed.keys().next_back().copied()
        };
        self.taken += u32::from(self.node.take_on(parent).is_ok());
    }

    fn delete(&mut self) {
        let oldest = self.node.listed.keys().next().copied().filter(|_| self.node.random.bool());
        if let Some(id) = oldest.or_else(|| self.any_listed()) {
            self.node.delete(id);
        }
    }

    fn remove(&mut self) {
        let id = *self.node.random.choice(&self.node.tombstones).unwrap();
        let before = self.node.store.pool().names.clone();
        let random = RefCell::new(self.node.random.fork());
        let result =
            self.node.remove_with(id, &|node| read_during_merge(node, &self.readers, &mut random.borrow_mut()));
        if result.is_ok_and(|release| release == Release::Free) {
            let after = self.node.store.pool().names.clone();
            for (name, inode) in after.iter().filter(|(name, inode)| before.get(name) != Some(inode)) {
                let is_old_file = before.values().any(|old| old == inode);
                self.merges[if name.form == Form::Layer { 1 } else { 2 * usize::from(!is_old_file) }] += 1;
            }
        }
    }

    /// A rollback gives the volume a new disk.
    fn roll_back(&mut self) {
        if let Some(id) = self.any_listed() {
            self.node.volume = self.node.listed[&id].clone();
            self.node.tracker.lose();
        }
    }

    fn grow(&mut self) {
        let Node { random, volume, .. } = &mut self.node;
        let last = volume.values.len() - 1;
        volume.values.resize(BLOCKS_MAX.min(last + random.usize(2..12)), 0);
        self.node.write(last as u64, 0);
    }

    /// Another program writes the disk while it is detached, and checksums may be switched.
    fn detach(&mut self) {
        self.node.volume.values[0] = self.node.random.u8(0..VALUES);
        self.node.volume.has_checksums ^= self.node.random.u32(0..3) == 0;
        self.node.tracker.lose();
    }

    fn rot(&mut self) {
        let mut pool = self.node.store.pool();
        (pool.cut_after, pool.fail_after) = (None, None);
        drop(pool);
        let Some(id) = self.any_listed() else { return };
        let chain = self.node.open(id).unwrap();
        // Only the loss of both copies of an index costs a snapshot.
        chain.mend_index().unwrap();
        let Node { random, store, listed, .. } = &mut self.node;
        let block = random.u64(0..listed[&id].bytes() / BLOCK as u64);
        let place = chain.with_view(|view| {
            let span = view.spans(block..block + 1)?.remove(0);
            let own = view.name_at(0);
            let size = store.pool().file(view.name_at(0)).bytes.len() as u64;
            let table = view.image.table.as_ref().map(|(anchor, _)| *anchor);
            Ok(match (random.u32(0..8), view.layers.first(), table) {
                (0, Some(_), _) => Some((own, if random.bool() { 0 } else { size - BLOCK as u64 })),
                (1..4, Some(layer), _) => {
                    let twins =
                        layer.directory().unwrap().iter().map(|(_, twin)| *twin).chain([layer.header.directory]);
                    let twin = random.choice(Vec::from_iter(twins.filter(|twin| twin.bytes > 0)));
                    twin.map(|twin| (own, twin.offsets[random.usize(0..2)]))
                }
                (4, _, Some(anchor)) => {
                    self.may_lose_checksums = true;
                    let sectors = anchor.offset / 512..anchor.table_bytes().end / 512;
                    Some((view.image.name, random.u64(sectors) * 512))
                }
                _ if view.has_checksums() => span.run.offset.map(|offset| (view.name_at(span.depth), offset)),
                _ => None,
            })
        });
        if let Some((name, offset)) = place.unwrap() {
            store.pool().file(name).bytes[offset as usize..][..ROT.len()].copy_from_slice(ROT);
        }
    }

    /// Reads every listed snapshot, and now and then heals one as if from another node.
    fn check(&mut self) {
        let Node { random, family, listed, tombstones, store, .. } = &mut self.node;
        self.readers.retain(|id, _| listed.contains_key(id) || tombstones.contains(id));
        let files = Vec::from_iter(store.pool().names.keys().copied());
        let has_one_file_each = files.iter().map(|name| name.id).eq(listed.keys().copied());
        assert!(has_one_file_each || !tombstones.is_empty(), "no removal is left to delete one of {files:?}");
        let mut known = BTreeMap::new();
        for (id, contents) in listed {
            let open = || (family.open(*id, contents.bytes()).unwrap(), contents.clone());
            let (chain, _) = self.readers.entry(*id).or_insert_with(open);
            let damage = compare(chain, contents).unwrap();
            assert!(self.may_lose_checksums || damage.lost_regions.is_empty(), "snapshot {id} has lost checksums");
            if random.u32(0..4) > 0 {
                continue;
            }
            assert!(family.is_whole(*id, contents.bytes(), &mut known).unwrap(), "snapshot {id}");
            let length = chain.region_blocks();
            for region in damage.lost_regions {
                let blocks = region * length..chain.blocks().min((region + 1) * length);
                chain.rewrite_region(region, &Vec::from_iter(blocks.map(|block| contents.entry(block)))).unwrap();
            }
            let right =
                |block| (block, contents.block(block).to_vec(), shimai_checksums::block_crc(contents.block(block)));
            if !damage.blocks.is_empty() {
                let left = chain.overwrite(&Vec::from_iter(damage.blocks.into_iter().map(right))).unwrap();
                assert_eq!(compare(chain, contents).unwrap().blocks, left);
                assert!(self.may_lose_checksums || left.is_empty(), "snapshot {id} cannot be healed");
            }
        }
    }

    /// Deleting everything needs no room, and leaves no file.
    fn delete_all(&mut self) {
        self.node.store.pool().is_full = true;
        Vec::from_iter(self.node.listed.keys().copied()).into_iter().for_each(|id| self.node.delete(id));
        while let Some(id) = self.node.random.choice(&self.node.tombstones).copied() {
            assert_eq!(self.node.remove_with(id, &|_| {}).unwrap(), Release::Free);
        }
        assert_eq!(self.node.forms(), []);
    }
}

/// A reader of a deleted snapshot may fail, but never gets other data.
fn read_during_merge(node: &Node, readers: &BTreeMap<u64, (Chain, Contents)>, random: &mut Rng) {
    let mut pool = node.store.pool();
    if pool.is_off || random.u32(0..12) > 0 {
        return;
    }
    let fault = pool.fail_after.take();
    drop(pool);
    if let Some((id, (chain, contents))) = random.choice(readers) {
        let result = compare(chain, contents);
        assert!(result.is_ok() || !node.listed.contains_key(id), "snapshot {id}: {result:?}");
    }
    node.store.pool().fail_after = fault;
}
