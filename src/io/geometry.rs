//! Queries the kernel for a backing store's size, block size and alignment.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd};

use nix::sys::stat::{fstat, major, minor};

use super::buffer::{ALIGNMENT, BufferPool};
use super::descriptor::{Alignment, Descriptor, DescriptorKind, checked};
use super::thin;
use super::zeroing::Zeroing;

/// `BLKGETSIZE64`: size in bytes.
const BLKGETSIZE64: libc::Ioctl = 0x8008_1272;
/// `BLKSSZGET`: logical block in bytes.
const BLKSSZGET: libc::Ioctl = 0x1268;

/// The default logical block size.
const SECTOR: u32 = 512;

/// The properties of a store. Only the size can change while it is open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Geometry {
    pub(crate) size: u64,
    pub(crate) logical_block: u32,
    /// The alignment that O_DIRECT transfers need.
    pub(crate) alignment: Alignment,
    /// The granularity of `fallocate` ranges.
    pub(crate) space_unit: u32,
    pub(crate) is_rotational: Option<bool>,
    pub(crate) supports_discard: bool,
    /// How to zero a thin volume.
    pub(crate) thin: Option<Zeroing>,
}

pub(crate) fn measure(descriptor: &Descriptor, is_direct: bool, read_only: bool) -> io::Result<Geometry> {
    let size = size_of(descriptor)?;
    let logical_block = logical_block(descriptor)?;
    let alignment = match direct_alignment(descriptor) {
        _ if !is_direct => Alignment::NONE,
        Some(Alignment { memory, offset }) => Alignment { memory, offset: offset.max(logical_block) },
        None => fallback_alignment(descriptor, logical_block),
    };
    // `fallocate` on a file accepts any byte range; the file system zeroes partial blocks.
    let space_unit = if descriptor.kind() == DescriptorKind::BlockDevice { logical_block } else { 1 };
    let logical_block = logical_block.max(alignment.offset);
    let queue = queue_directory(descriptor);
    let is_mapped = descriptor.kind() == DescriptorKind::BlockDevice
        && queue.as_ref().is_some_and(|queue| fs::metadata(format!("{queue}/../dm")).is_ok());
    let thin = if is_mapped && !read_only { thin::zeroing_of(fstat(descriptor)?.st_rdev) } else { None };
    let supports_discard = match descriptor.kind() {
        _ if matches!(thin, Some(Zeroing::Thin { discard_unit: Some(_) })) => true,
        // Deallocating so that the range reads as zeroes needs the write-zeroes command. After a plain discard, the
        // contents are undefined.
        DescriptorKind::BlockDevice => {
            attribute(queue.as_deref(), "write_zeroes_max_bytes").is_some_and(|max_bytes| max_bytes > 0)
        }
        _ => !read_only && can_punch_holes(descriptor, size),
    };
    let is_rotational = attribute(queue.as_deref(), "rotational").map(|value| value != 0);
    Ok(Geometry { size, logical_block, alignment, space_unit, is_rotational, supports_discard, thin })
}

pub(crate) fn size_of(descriptor: &Descriptor) -> io::Result<u64> {
    if descriptor.kind() == DescriptorKind::BlockDevice {
        let mut size: u64 = 0;
        // SAFETY: the ioctl writes one 64-bit number during the call.
        checked(unsafe { libc::ioctl(descriptor.as_raw_fd(), BLKGETSIZE64, &raw mut size) })?;
        return Ok(size);
    }
    let status = fstat(descriptor)?;
    Ok(u64::try_from(status.st_size).unwrap_or(0))
}

pub(crate) fn cached_size(descriptor: &Descriptor) -> Option<u64> {
    cached_status(descriptor, libc::STATX_SIZE).map(|status| status.stx_size)
}

pub(crate) fn cached_link_count(descriptor: &Descriptor) -> Option<u32> {
    cached_status(descriptor, libc::STATX_NLINK).map(|status| status.stx_nlink)
}

/// Returns `None` unless the kernel has the `field`.
fn cached_status(descriptor: &Descriptor, field: u32) -> Option<libc::statx> {
    // SAFETY: all zeroes is a valid `statx`.
    let mut status: libc::statx = unsafe { std::mem::zeroed() };
    let flags = libc::AT_EMPTY_PATH | libc::AT_STATX_DONT_SYNC;
    // SAFETY: an empty path with AT_EMPTY_PATH means the descriptor; the kernel fills `status` during the call.
    let result = unsafe { libc::statx(descriptor.as_raw_fd(), c"".as_ptr(), flags, field, &raw mut status) };
    (result == 0 && status.stx_mask & field != 0).then_some(status)
}

fn logical_block(descriptor: &Descriptor) -> io::Result<u32> {
    if descriptor.kind() != DescriptorKind::BlockDevice {
        return Ok(SECTOR);
    }
    let mut size: libc::c_int = 0;
    // SAFETY: the ioctl writes one int during the call.
    checked(unsafe { libc::ioctl(descriptor.as_raw_fd(), BLKSSZGET, &raw mut size) })?;
    Ok(u32::try_from(size).unwrap_or(SECTOR).max(SECTOR))
}

/// Alignment of memory and of offsets for O_DIRECT, if the kernel (6.1 and later) and the file system say.
fn direct_alignment(descriptor: &Descriptor) -> Option<Alignment> {
    // SAFETY: all zeroes is a valid `statx`.
    let mut status: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: an empty path with AT_EMPTY_PATH means the descriptor; the kernel fills `status` during the call.
    let result = unsafe {
        libc::statx(descriptor.as_raw_fd(), c"".as_ptr(), libc::AT_EMPTY_PATH, libc::STATX_DIOALIGN, &raw mut status)
    };
    let is_known = result == 0 && status.stx_mask & libc::STATX_DIOALIGN != 0 && status.stx_dio_offset_align > 0;
    is_known.then_some(Alignment { memory: status.stx_dio_mem_align.max(1), offset: status.stx_dio_offset_align })
}

/// The O_DIRECT alignment when `statx` does not report it: a device's logical block; for a file, a sector if a test
/// read works, else a page.
fn fallback_alignment(descriptor: &Descriptor, logical_block: u32) -> Alignment {
    let page = u32::try_from(ALIGNMENT).expect("the page size fits in u32");
    let unit = match descriptor.kind() {
        DescriptorKind::BlockDevice => logical_block,
        _ if can_read_direct(descriptor, SECTOR as usize) => SECTOR,
        _ => page,
    };
    Alignment { memory: unit, offset: unit }
}

/// Whether a file opened with O_DIRECT accepts aligned transfers. Some file systems accept the flag but fail the
/// transfers.
pub(crate) fn supports_direct(file: &fs::File) -> bool {
    can_read_direct(file, ALIGNMENT)
}

fn can_read_direct(file: impl AsFd, len: usize) -> bool {
    let mut buffer = BufferPool::with_limit(0).take(len);
    !matches!(nix::sys::uio::pread(file, &mut buffer, 0), Err(nix::errno::Errno::EINVAL))
}

/// Tests for hole punching by punching past the end of the file, which changes nothing.
fn can_punch_holes(descriptor: &Descriptor, size: u64) -> bool {
    let Ok(offset) = libc::off_t::try_from(size.next_multiple_of(ALIGNMENT as u64)) else { return false };
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    // SAFETY: no pointers.
    checked(unsafe { libc::fallocate(descriptor.as_raw_fd(), mode, offset, ALIGNMENT as libc::off_t) }).is_ok()
}

/// The sysfs directory of the queue of the device, or of the device the file lies on.
fn queue_directory(descriptor: &Descriptor) -> Option<String> {
    let status = fstat(descriptor).ok()?;
    let device = if descriptor.kind() == DescriptorKind::BlockDevice { status.st_rdev } else { status.st_dev };
    let directory = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    // A partition has no queue of its own; its disk is one level up.
    [format!("{directory}/queue"), format!("{directory}/../queue")]
        .into_iter()
        .find(|queue| fs::metadata(queue).is_ok_and(|status| status.is_dir()))
}

fn attribute(queue: Option<&str>, name: &str) -> Option<u64> {
    fs::read_to_string(format!("{}/{name}", queue?)).ok()?.trim().parse().ok()
}
