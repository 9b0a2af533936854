//! Lists the extents of a file with `FS_IOC_FIEMAP`.

use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};

/// `FIEMAP_FLAG_SYNC`, which writes dirty pages back first.
pub(crate) const FLAG_SYNC: u32 = 0x1;
/// `FIEMAP_EXTENT_LAST`, `FIEMAP_EXTENT_UNWRITTEN` and `FIEMAP_EXTENT_SHARED` of `linux/fiemap.h`.
pub(crate) const EXTENT_LAST: u32 = 0x1;
pub(crate) const EXTENT_UNWRITTEN: u32 = 0x800;
pub(crate) const EXTENT_SHARED: u32 = 0x2000;
/// The number of extents that one `FS_IOC_FIEMAP` call returns at most.
pub(crate) const EXTENTS_PER_CALL: usize = 256;

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(crate) struct Extent {
    pub(crate) logical: u64,
    pub(crate) physical: u64,
    pub(crate) length: u64,
    reserved: [u64; 2],
    pub(crate) flags: u32,
    padding: [u32; 3],
}

/// `struct fiemap`, followed by its array of extents.
#[repr(C)]
pub(crate) struct ExtentMap {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    reserved: u32,
    extents: [Extent; EXTENTS_PER_CALL],
}

const _: () = assert!(size_of::<ExtentMap>() == 32 + 56 * EXTENTS_PER_CALL);

impl ExtentMap {
    pub(crate) fn extents(&self) -> &[Extent] {
        &self.extents[..EXTENTS_PER_CALL.min(self.mapped as usize)]
    }
}

mod calls {
    nix::ioctl_readwrite_bad!(map_extents, nix::request_code_readwrite!(b'f', 11, 32), super::ExtentMap);
}

/// Lists the first extents of a range. They can reach beyond it.
pub(crate) fn map_extents(file: BorrowedFd<'_>, bytes: &Range<u64>, flags: u32) -> io::Result<ExtentMap> {
    let mut map = ExtentMap {
        start: bytes.start,
        length: bytes.end - bytes.start,
        flags,
        mapped: 0,
        capacity: EXTENTS_PER_CALL as u32,
        reserved: 0,
        extents: [Extent::default(); EXTENTS_PER_CALL],
    };
    // SAFETY: the kernel writes the header and at most `capacity` extents, all within `map`, before the call returns.
    unsafe { calls::map_extents(file.as_raw_fd(), &raw mut map) }?;
    Ok(map)
}
