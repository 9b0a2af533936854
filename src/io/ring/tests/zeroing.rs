//! Zeroing of preallocated files and thin volumes.

use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt};

use super::*;
use crate::extents::{EXTENT_UNWRITTEN, map_extents};
use crate::zeroing::Zeroing;

const MIB: usize = 1 << 20;

/// Zeroes several ranges of a file with data in its second and fifth MiB. Asserts its contents after each, and that it
/// neither gains nor loses space.
fn assert_zeroes_in_place(fixture: &mut Fixture, parent: &Path, zeroing: Zeroing, direct: bool) {
    let directory = tempfile::tempdir_in(parent).unwrap();
    let mode = Mode { direct, create: Create::New { bytes: 8 * MIB as u64 }, ..Mode::default() };
    let file = BlockFile::open(directory.path().join("disk"), mode).unwrap();
    file.descriptor().set_zeroing(zeroing);
    if zeroing == Zeroing::Preallocated {
        nix::fcntl::fallocate(file.descriptor(), nix::fcntl::FallocateFlags::empty(), 0, 8 << 20).unwrap();
    }
    let allocated = || std::fs::metadata(file.path()).unwrap().blocks() * 512;
    for (offset, len) in [(MIB + 4096, 4096), (MIB - 4096, 73_728), (2 * MIB - 8192, 3 * MIB), (4096, 7 * MIB)] {
        let mut expected = vec![0; 8 * MIB];
        for at in [MIB, 4 * MIB] {
            let bytes = fixture.pattern(MIB, 5);
            expected[at..at + MIB].copy_from_slice(&bytes);
            fixture.write(&file, at as u64, bytes, true).result.unwrap();
        }
        let before = allocated();
        let descriptor = file.descriptor().clone();
        let zero = Operation::WriteZeroes { file: descriptor, offset: offset as u64, len: len as u64, may_unmap: true };
        fixture.perform(zero).result.unwrap();
        expected[offset..offset + len].fill(0);
        assert!(fixture.read(&file, 0, 8 * MIB).unwrap()[..] == expected, "{zeroing:?}: {len} bytes at {offset}");
        // The extent tree can gain or lose a block.
        assert!(allocated().abs_diff(before) <= 4096, "{zeroing:?}: {len} bytes at {offset}");
    }
}

#[test]
fn preallocated_file_keeps_its_space_with_or_without_zero_range() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        assert_zeroes_in_place(&mut fixture, &std::env::temp_dir(), Zeroing::Preallocated, true);
        assert_zeroes_in_place(&mut fixture, Path::new("/dev/shm"), Zeroing::Preallocated, false);
    });
}

/// A file stands for the thin volume. It rejects every discard.
#[test]
fn data_that_a_discard_leaves_is_overwritten_and_nothing_else_is_allocated() {
    on_each_backend(|backend| {
        for direct in [false, true] {
            let zeroing = Zeroing::Thin { discard_unit: Some(192 << 10) };
            assert_zeroes_in_place(&mut Fixture::new(backend), &std::env::temp_dir(), zeroing, direct);
        }
    });
}

#[test]
fn filling_unwritten_extents_keeps_data_dirty_pages_holes_and_the_size() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        let directory = tempfile::tempdir().unwrap();
        let file = store(&directory, true);
        let block = fixture.pattern(4096, 5);
        let mut expected = vec![0; 8 * MIB];
        // The fourth MiB is a hole, and the ninth is beyond the end.
        for (start, len) in [(0, 3 << 20), (4 << 20, 5 << 20)] {
            nix::fcntl::fallocate(file.descriptor(), nix::fcntl::FallocateFlags::FALLOC_FL_KEEP_SIZE, start, len)
                .unwrap();
        }
        file.write_at(&block, 2 << 20).unwrap();
        std::fs::File::options().write(true).open(file.path()).unwrap().write_all_at(&block, 5 << 20).unwrap();
        for at in [2 * MIB, 5 * MIB] {
            expected[at..at + 4096].copy_from_slice(&block);
        }
        fixture.ring.fill_unwritten(file.descriptor().clone(), 1 << 20..9 << 20, 0).unwrap();
        let result = fixture.wait(1).remove(0).result;
        assert!(std::fs::read(file.path()).unwrap() == expected);
        if crate::file_system_kind::honours_dsync(file.descriptor()) {
            result.unwrap();
            let map = map_extents(file.descriptor().as_fd(), &(0..9 << 20), 0).unwrap();
            let bytes = |flag| {
                map.extents().iter().filter(|it| it.flags & EXTENT_UNWRITTEN == flag).map(|it| it.length).sum::<u64>()
            };
            assert_eq!((bytes(0), bytes(EXTENT_UNWRITTEN)), (6 << 20, 2 << 20));
        }
    });
}

#[test]
fn filling_unwritten_extents_has_no_fallback() {
    let file = Descriptor::from(tempfile::tempfile().unwrap());
    let mut flight = InFlight::new(Operation::WriteZeroes { file, offset: 0, len: 4096, may_unmap: false }, 0, 0);
    flight.zero_method = ZeroMethod::FillUnwritten;
    flight.prepare(0, &mut FreeList::default());
    assert!(matches!(flight.on_result(false, -libc::EINVAL), Step::Finished(Err(_))));
}
