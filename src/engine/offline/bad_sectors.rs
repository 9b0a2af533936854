//! Reads around the bad sectors of a disk.
//!
//! The page cache reads in units of up to 2 MiB, and one bad sector can fail a whole unit.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use shimai_model::units::BLOCK_BYTES;

#[repr(align(4096))]
struct AlignedBlock([u8; BLOCK_BYTES as usize]);

/// Reads a byte range within one block, without the page cache if the file system can. It blocks.
#[doc(hidden)]
pub fn read_single_block(path: &Path, range: Range<u64>) -> io::Result<Vec<u8>> {
    let (mut block, start) = (AlignedBlock([0; BLOCK_BYTES as usize]), range.start - range.start % BLOCK_BYTES);
    let mut read = |flags| File::options().read(true).custom_flags(flags).open(path)?.read_at(&mut block.0, start);
    let length = match read(libc::O_DIRECT) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => read(0)?,
        result => result?,
    };
    let data = block.0[..length].get((range.start - start) as usize..(range.end - start) as usize);
    Ok(data.ok_or(ErrorKind::UnexpectedEof)?.to_vec())
}

/// Whether a bad sector can cause this error of a read.
#[doc(hidden)]
pub fn is_medium_error(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::ENODATA | libc::EILSEQ))
}
