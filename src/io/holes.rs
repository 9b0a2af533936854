//! Finds the holes of a sparse file, which read as zeroes. A file system without hole support reports everything as
//! data.

use std::io;
use std::ops::Range;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::descriptor::Descriptor;

/// The first `holes_max` holes in a byte range, in order, up to the end of the file. May block as long as a read.
///
/// # Errors
/// `lseek` fails.
pub fn find(file: &Descriptor, range: Range<u64>, holes_max: usize) -> io::Result<Vec<Range<u64>>> {
    let end = range.end.min(seek(file, 0, Whence::SeekEnd)?.unwrap_or(0));
    let mut holes = Vec::new();
    let mut at = range.start;
    for _ in 0..holes_max {
        let Some(start) = seek(file, at, Whence::SeekHole)?.filter(|start| *start < end) else { break };
        at = seek(file, start, Whence::SeekData)?.map_or(end, |data| data.min(end));
        // The hole may have been filled between the two seeks.
        holes.extend((start < at).then_some(start..at));
        if at == end {
            break;
        }
    }
    Ok(holes)
}

/// Calls `lseek`; `None` on `ENXIO`. Moving the file position is harmless, because all transfers use explicit offsets.
pub(super) fn seek(file: &Descriptor, offset: u64, whence: Whence) -> io::Result<Option<u64>> {
    match lseek(file, offset.cast_signed(), whence) {
        Ok(at) => Ok(Some(at.cast_unsigned())),
        Err(Errno::ENXIO) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn holes_end_with_the_range_and_with_the_file() {
        const UNIT: u64 = 2 << 20;
        let file = tempfile::tempfile().unwrap();
        file.set_len(6 * UNIT).unwrap();
        file.write_all_at(&vec![1; UNIT as usize], 2 * UNIT).unwrap();
        let file = Descriptor::from(file);
        let holes = |start: u64, end: u64, holes_limit| {
            let found = find(&file, start * UNIT..end * UNIT, holes_limit).unwrap();
            found.iter().map(|hole| (hole.start / UNIT, hole.end / UNIT)).collect::<Vec<_>>()
        };
        assert_eq!(holes(0, 9, 9), [(0, 2), (3, 6)]);
        assert_eq!(holes(1, 4, 9), [(1, 2), (3, 4)]);
        assert_eq!(holes(0, 9, 1), [(0, 2)]);
        assert_eq!((holes(2, 3, 9), holes(7, 9, 9)), (vec![], vec![]));
    }
}
