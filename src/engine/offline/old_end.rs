//! Finds internal metadata that is no longer at the end of its disk, because the disk has grown.
//!
//! The state directory normally says where the end was. This search is for when it does not: the disk has another path
//! or another host, or the state directory is gone.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::unistd::{Whence, lseek};
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::layout::{Placement, superblock_offset};
use shimai_metadata::superblock::UnverifiedSuperblock;

use crate::disk::size_record;

/// How many evenly spaced sizes are tried. Each costs one read, so a rotating disk needs some seconds for all.
const ROUND_SIZES_MAX: u64 = 1024;
/// The smallest distance in bytes between two of the device sizes that are tried.
const STEP_BYTES_MIN: u64 = 1 << 20;

/// The size that the disk had when its internal metadata was written, if that is found before the present end.
///
/// Tried are the sizes recorded for this minor under any path, the end of a sparse file's data, and round sizes. It blocks.
pub fn find_old_end(disk: &Path, state_dir: &Path, minor: u32) -> Option<u64> {
    let mut file = File::open(disk).ok()?;
    let size = file.seek(SeekFrom::End(0)).ok()?;
    let step = (size / ROUND_SIZES_MAX).next_power_of_two().max(STEP_BYTES_MIN);
    let round = (1..=size / step).rev().map(|steps| steps * step);
    let recorded = size_record::sizes_of_any_disk(&size_record::file(state_dir, minor));
    let mut candidates = recorded.into_iter().chain(end_of_data(&file, size)).chain(round);
    candidates.find(|&bytes| bytes < size && has_metadata(&file, bytes))
}

/// Where the last data of a sparse file ends, found by bisection.
fn end_of_data(file: &File, size: u64) -> Option<u64> {
    let mut low = 0;
    let mut high = size;
    while low < high {
        let middle = low.midpoint(high);
        match lseek(file, middle.try_into().ok()?, Whence::SeekData) {
            Ok(_) => low = middle + 1,
            Err(_) => high = middle,
        }
    }
    Some(low)
}

/// Whether there is a superblock that is valid for a disk of so many bytes.
fn has_metadata(file: &File, bytes: u64) -> bool {
    let mut block = [0; METADATA_BLOCK_BYTES];
    superblock_offset(Placement::Internal, bytes).is_some_and(|at| file.read_exact_at(&mut block, at).is_ok())
        && UnverifiedSuperblock::decode(&block).and_then(|found| found.judge(Placement::Internal, bytes)).is_ok()
}
