//! Tests of checked reads, on tables that `NewTable` has written.

use std::os::unix::fs::FileExt;

use nix::fcntl::{FallocateFlags, fallocate};
use shimai_checksums::Anchor;
use shimai_metadata::layout::Placement;
use tempfile::{NamedTempFile, TempPath};

use super::*;
use crate::offline::{MetadataLocation, NewTable, check_resize, create_initial_md, erase_stale_anchor};

/// The first block of the second region.
const BORDER: u64 = 57_344;

/// The data ends inside a block.
const BYTES: u64 = (BORDER + 1) * BLOCK_BYTES + 512;

/// The blocks that are filled with the byte 7. The others are holes.
const WRITTEN: [(u64, usize); 3] = [(BORDER - 1, 4096), (BORDER, 4096), (BORDER + 1, 512)];

/// The file must be closed between the steps, or it would count as in use.
fn open(disk: &TempPath) -> std::fs::File {
    std::fs::File::options().write(true).open(disk).unwrap()
}

fn disk(entry: fn(u32) -> Entry) -> TempPath {
    let disk = NamedTempFile::new().unwrap().into_temp_path();
    open(&disk).set_len(228 << 20).unwrap();
    let mut entries = vec![Entry::Sure(ZERO_CRC); 2 * BORDER as usize];
    for (block, bytes) in WRITTEN {
        open(&disk).write_all_at(&vec![7; bytes], block * BLOCK_BYTES).unwrap();
        entries[block as usize] = entry(block_crc(&vec![7; bytes]));
    }
    let metadata = create_initial_md(&disk, BYTES, Some(0x100), 1).unwrap();
    let table = NewTable::plan(&disk, BYTES, Some(metadata)).unwrap();
    table
        .write_entries(&mut |blocks| Ok(Entries::Listed(entries[blocks.start as usize..blocks.end as usize].to_vec())))
        .unwrap();
    disk
}

fn damaged(disk: &TempPath) -> Vec<u64> {
    let mut image = DiskImage::open(disk, BYTES).unwrap();
    image.check(0..image.blocks()).unwrap().iter().map(|it| it.block).collect()
}

#[test]
fn damaged_block_fails_its_reads_until_it_is_repaired_with_matching_data() {
    for entry in [Entry::Sure, Entry::Bad] {
        let disk = disk(entry);
        let range = BYTES - 5000..BYTES - 3;
        open(&disk).write_all_at(&[8], BYTES - 1).unwrap();
        assert_eq!(damaged(&disk), [BORDER + 1]);
        let mut image = DiskImage::open(&disk, BYTES).unwrap();
        assert_eq!(image.read(range.start..range.start + 999).unwrap(), Ok(vec![7; 999]));
        let found = image.read(range.clone()).unwrap().unwrap_err();
        assert_eq!(image.repair(&found, &mut |_, _| Some(vec![6; 512])).unwrap(), found);
        assert!(image.repair(&found, &mut |_, _| Some(vec![7; 512])).unwrap().is_empty());
        assert_eq!(image.read(range).unwrap(), Ok(vec![7; 4997]));
    }
}

#[test]
fn hole_in_place_of_data_is_damage_and_is_not_reported_as_a_hole() {
    let disk = disk(Entry::Sure);
    let start = (BORDER - 1) * BLOCK_BYTES;
    let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    fallocate(open(&disk), punch, start.cast_signed(), 4096).unwrap();
    assert_eq!(damaged(&disk), [BORDER - 1]);
    let holes = DiskImage::open(&disk, BYTES).unwrap().holes(0..BYTES, 9).unwrap();
    assert_eq!((holes.len(), holes[0].clone()), (1, 0..start));
}

#[test]
fn mismatch_is_no_damage_with_a_hint_or_without_an_anchor() {
    let [hinted, erased] = [Entry::Hint, Entry::Sure].map(disk);
    erase_stale_anchor(&erased, BYTES).unwrap();
    for disk in [hinted, erased] {
        open(&disk).write_all_at(&[8], BYTES - 1).unwrap();
        assert!(damaged(&disk).is_empty());
    }
}

#[test]
fn anchor_inside_the_data_is_ignored_and_kept() {
    let disk = disk(Entry::Sure);
    erase_stale_anchor(&disk, 228 << 20).unwrap();
    assert_eq!([228 << 20, BYTES].map(|bytes| DiskImage::open(&disk, bytes).unwrap().has_table()), [false, true]);
}

#[test]
fn table_survives_a_move_of_the_metadata_but_not_new_metadata() {
    let disk = disk(Entry::Sure);
    let state = tempfile::tempdir().unwrap();
    let location = MetadataLocation { path: disk.to_path_buf(), placement: Placement::Internal };
    check_resize(&location, state.path(), 0, false).unwrap();
    open(&disk).set_len(240 << 20).unwrap();
    check_resize(&location, state.path(), 0, false).unwrap();
    open(&disk).write_all_at(&[8], 0).unwrap();
    assert_eq!(damaged(&disk), [0]);
    create_initial_md(&disk, BYTES, None, 1).unwrap();
    assert!(!DiskImage::open(&disk, BYTES).unwrap().has_table());
}

#[test]
fn blank_regions_need_no_list_and_data_in_them_is_damage() {
    let disk = NamedTempFile::new().unwrap().into_temp_path();
    open(&disk).set_len(228 << 20).unwrap();
    NewTable::plan(&disk, BYTES, None).unwrap().write_blank((BORDER + 1) * BLOCK_BYTES).unwrap();
    let mut image = DiskImage::open(&disk, BYTES).unwrap();
    assert_eq!(image.entries(5..BORDER + 1).unwrap(), Entries::Zeroes);
    assert_eq!(image.entries(BORDER..BORDER + 2).unwrap().to_list(2), [Entry::Sure(ZERO_CRC), Entry::Unknown]);
    assert!(image.check(0..BORDER).unwrap().is_empty());
    open(&disk).write_all_at(&[8], 9 * BLOCK_BYTES).unwrap();
    assert_eq!(image.check(0..BORDER).unwrap(), [DamagedBlock { block: 9, expected: Some(ZERO_CRC) }]);
}

/// Another copy, which has entries for the blocks below the given one.
struct OtherDisk(TempPath, u64);

impl OtherCopies for OtherDisk {
    fn complete(&self, blocks: Range<u64>, entries: &mut [Entry], _: bool) {
        if blocks.start < self.1 {
            DiskImage::open(&self.0, BYTES).unwrap().entries(blocks).unwrap().merge_into(entries);
        }
    }

    fn has_had_table(&self) -> bool {
        true
    }
}

fn with_other(own: &TempPath, known_blocks: u64) -> DiskImage {
    DiskImage::open(own, BYTES).unwrap().with_other_copies(Box::new(OtherDisk(disk(Entry::Sure), known_blocks)))
}

#[test]
fn lost_anchor_map_or_entries_are_supplied_and_recovered_by_another_copy() {
    use RegionRecovery::{Intact, Lost, Recovered};
    let anchor =
        Anchor::decode(&crate::offline::read_single_block(&disk(Entry::Sure), (228 << 20) - 4096..228 << 20).unwrap())
            .unwrap();
    for (offset, first_region) in
        [((228 << 20) - 512, Recovered), (anchor.offset, Recovered), (anchor.region_bytes(1).start, Intact)]
    {
        let own = disk(Entry::Sure);
        open(&own).write_all_at(&[0; 512], offset).unwrap();
        let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let block = BORDER * BLOCK_BYTES..(BORDER + 1) * BLOCK_BYTES;
        fallocate(open(&own), punch, block.start.cast_signed(), 4096).unwrap();
        let mut image = with_other(&own, u64::MAX);
        assert!(image.read(block.clone()).unwrap().is_err() && image.holes(block, 9).unwrap().is_empty());
        for (known_blocks, expected) in
            [(BORDER, [first_region, Lost]), (u64::MAX, [Intact, Recovered]), (0, [Intact, Intact])]
        {
            let mut image = with_other(&own, known_blocks);
            assert_eq!([0, 1].map(|region| image.recover_region(region).unwrap()), expected, "at {offset}");
        }
        assert_eq!(damaged(&own), [BORDER]);
    }
}

#[test]
fn block_whose_entry_is_lost_is_neither_read_nor_a_hole_until_another_copy_has_the_entry() {
    let own = disk(Entry::Sure);
    erase_stale_anchor(&own, BYTES).unwrap();
    let block = BORDER * BLOCK_BYTES..(BORDER + 1) * BLOCK_BYTES;
    let mut alone = with_other(&own, 0);
    assert!(alone.read(block.clone()).unwrap().is_err() && alone.holes(0..BYTES, 9).unwrap().is_empty());
    assert!(alone.has_lost_entries(0..1).unwrap() && alone.check(0..BORDER).unwrap().is_empty());
    assert_eq!(alone.read(block.end..BYTES).unwrap(), Ok(vec![7; 512]), "a short block never had an entry");
    assert_eq!(with_other(&own, u64::MAX).read(block.clone()).unwrap(), Ok(vec![7; 4096]));
    let never_checked = disk(|_| Entry::Unknown);
    assert_eq!(with_other(&never_checked, 0).read(block).unwrap(), Ok(vec![7; 4096]));
}

#[test]
fn unverified_block_is_checked_by_another_copy_and_its_table_is_not_lost() {
    for own in [disk(Entry::Hint), disk(|_| Entry::Unknown)] {
        open(&own).write_all_at(&[8], BORDER * BLOCK_BYTES).unwrap();
        let mut image = with_other(&own, u64::MAX);
        assert_eq!(image.check(BORDER - 1..BORDER + 1).unwrap().len(), 1);
        assert_eq!(image.recover_region(1).unwrap(), RegionRecovery::Intact);
    }
}
