//! Zeroing of preallocated files and thin volumes.

use std::os::unix::fs::MetadataExt;

use super::*;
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
        let (before, descriptor) = (allocated(), file.descriptor().clone());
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
