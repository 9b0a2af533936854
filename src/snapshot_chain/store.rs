//! The interface to the files of a pool. The tests replace them with files that lose unflushed writes.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use shimai_model::destruction::Permit;

/// The most zeroes that are written at once.
const ZEROES_BYTES_MAX: u64 = 1 << 20;

/// What a file holds. Of the files of one snapshot, the first in this order counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    Image,
    /// A layer that has yet to take the place of the snapshot's older layer.
    Merged,
    Layer,
    /// The image of a deleted snapshot that has some blocks of its child. It can only be read through that child.
    Folding,
    /// An unfinished file.
    Partial,
}

impl Form {
    pub const ALL: [Self; 5] = [Self::Image, Self::Merged, Self::Layer, Self::Folding, Self::Partial];

    pub const fn is_layer(self) -> bool {
        matches!(self, Self::Merged | Self::Layer)
    }

    pub const fn of(self, id: u64) -> Name {
        Name { id, form: self }
    }
}

/// The name of a file. `id` is that of the snapshot's disk in the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub id: u64,
    pub form: Form,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// An open file or logical volume.
pub trait Disk: Send {
    fn size(&mut self) -> io::Result<u64>;

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    fn flush(&mut self) -> io::Result<()>;

    /// Reads a range within one block, so that no bad sector beside it can fail the read.
    fn read_alone(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read(offset, bytes)
    }

    /// Makes a range read as zeroes.
    fn zero(&mut self, range: Range<u64>) -> io::Result<()> {
        write_zeroes(self, range)
    }

    /// The first hole from `offset` on. The search passes each extent before it, so callers remember the result.
    fn next_hole(&mut self, _offset: u64) -> Option<Range<u64>> {
        None
    }

    /// The first offset from `offset` on that is not in a hole, or at least the size if there is none.
    fn next_data(&mut self, offset: u64) -> u64 {
        offset
    }

    /// Has the next read of a range go to the disk.
    fn drop_cache(&mut self, _range: Range<u64>) -> io::Result<()> {
        Ok(())
    }

    /// Reads only what is asked for from now on.
    fn avoid_readahead(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Finds the holes of one disk.
#[derive(Default)]
pub(crate) struct HoleSearch {
    /// A range that had no hole. Counting a later one as data does no harm.
    data: Range<u64>,
}

impl HoleSearch {
    /// The first holes in a range.
    pub(crate) fn find(&mut self, disk: &mut dyn Disk, mut range: Range<u64>, holes_max: usize) -> Vec<Range<u64>> {
        let mut holes = Vec::new();
        while !range.is_empty() && holes.len() < holes_max {
            if self.data.contains(&range.start) {
                range.start = self.data.end;
                continue;
            }
            let hole = disk.next_hole(range.start).unwrap_or(u64::MAX..u64::MAX);
            self.data = range.start..hole.start;
            holes.extend((hole.start < range.end).then_some(hole.start..hole.end.min(range.end)));
            range.start = hole.end;
        }
        holes
    }
}

pub(crate) fn write_zeroes(disk: &mut (impl Disk + ?Sized), range: Range<u64>) -> io::Result<()> {
    let zeroes = vec![0; ZEROES_BYTES_MAX.min(range.end - range.start) as usize];
    let mut offsets = range.clone().step_by(ZEROES_BYTES_MAX as usize);
    offsets.try_for_each(|offset| disk.write(offset, &zeroes[..ZEROES_BYTES_MAX.min(range.end - offset) as usize]))
}

/// The files of one volume in one pool. A change of names is durable when its method returns.
pub trait Store: Send + Sync {
    /// The file's path, for messages.
    fn path(&self, name: Name) -> PathBuf;

    /// Lists the files. It fails if the pool is unreachable.
    fn names(&self) -> io::Result<Vec<Name>>;

    /// Opens a file. `None` if it is absent, or an inactive logical volume.
    fn open(&self, name: Name, access: Access) -> io::Result<Option<Box<dyn Disk>>>;

    /// Activates the logical volumes with this id.
    fn activate(&self, id: u64) -> io::Result<()>;

    /// Creates the partial file of an image, with at least `bytes` of undefined contents.
    fn create_image(&self, id: u64, bytes: u64) -> io::Result<Box<dyn Disk>>;

    /// Creates the partial file of a layer. It grows with its writes, which are whole blocks.
    fn create_layer(&self, id: u64) -> io::Result<Box<dyn Disk>>;

    /// Fails unless the pool has room to write so many bytes to holes or new files, and so many over existing data.
    fn check_room(&self, new_bytes: u64, overwritten_bytes: u64) -> io::Result<()>;

    /// Renames a file. It replaces no other file.
    fn rename(&self, from: Name, to: Name) -> io::Result<()>;

    fn remove(&self, permit: &Permit<Name>) -> io::Result<()>;
}
