//! A file descriptor that operations can share, and what kind of thing it names.
//!
//! An operation in flight holds a clone, so the number cannot be closed and reused for something else under it.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use super::zeroing::Zeroing;

/// The file type behind a descriptor, as far as it affects operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DescriptorKind {
    /// A regular file.
    File,
    /// A block device.
    BlockDevice,
    /// A socket, an eventfd, anything else.
    Other,
}

/// The alignment that O_DIRECT transfers need. The ring refuses unaligned ones, because some file systems would
/// silently use the page cache for them, and direct and buffered I/O must not be mixed on one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alignment {
    /// The alignment of memory addresses.
    pub memory: u32,
    /// The alignment of offsets and of each segment's length.
    pub offset: u32,
}

impl Alignment {
    /// No alignment requirement.
    pub const NONE: Self = Self { memory: 1, offset: 1 };

    /// Whether memory at this address with this length may be transferred.
    #[must_use]
    pub fn allows_memory(self, bytes: &[u8]) -> bool {
        (bytes.as_ptr() as usize).is_multiple_of(self.memory as usize)
            && bytes.len().is_multiple_of(self.offset as usize)
    }

    /// Whether a position or length may be used.
    #[must_use]
    pub fn allows_offset(self, offset: u64) -> bool {
        offset.is_multiple_of(u64::from(self.offset))
    }
}

/// A shared, open descriptor; closed when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Descriptor(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    fd: OwnedFd,
    kind: DescriptorKind,
    alignment: Alignment,
    space_unit: u32,
    zeroing: OnceLock<Zeroing>,
    writes_need_worker: AtomicBool,
    uses_dsync: AtomicBool,
}

impl Descriptor {
    /// Wraps a backing store's descriptor with its transfer alignment and its `fallocate` granularity.
    #[must_use]
    pub fn store(fd: OwnedFd, alignment: Alignment, space_unit: u32) -> Self {
        let kind = kind_of(fd.as_fd());
        let (zeroing, writes_need_worker, uses_dsync) = Default::default();
        let space_unit = space_unit.max(1);
        Self(Arc::new(Inner { fd, kind, alignment, space_unit, zeroing, writes_need_worker, uses_dsync }))
    }

    /// The alignment that transfers need.
    #[must_use]
    pub fn alignment(&self) -> Alignment {
        self.0.alignment
    }

    /// What ranges of `fallocate` must be multiples of: a block device's logical block, also where transfers go through the
    /// page cache and may be smaller.
    #[must_use]
    pub fn space_unit(&self) -> u32 {
        self.0.space_unit
    }

    /// The file type.
    #[must_use]
    pub fn kind(&self) -> DescriptorKind {
        self.0.kind
    }

    /// Unwraps the descriptor if this is the only clone.
    ///
    /// # Errors
    /// Returns `self` if other clones exist.
    pub fn try_into_owned(self) -> Result<OwnedFd, Self> {
        Arc::try_unwrap(self.0).map(|inner| inner.fd).map_err(Self)
    }

    /// Whether both are clones of one descriptor.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn zeroing(&self) -> Option<Zeroing> {
        self.0.zeroing.get().copied()
    }

    /// Chooses how the store is zeroed. The first choice stays.
    pub(crate) fn set_zeroing(&self, zeroing: Zeroing) {
        let _ = self.0.zeroing.set(zeroing);
    }

    pub(crate) fn writes_need_worker(&self) -> bool {
        self.0.writes_need_worker.load(Ordering::Relaxed)
    }

    /// Has io_uring start each write on a worker thread, and not on the thread that submits it.
    pub(crate) fn send_writes_to_workers(&self) {
        self.0.writes_need_worker.store(true, Ordering::Relaxed);
    }

    pub(crate) fn uses_dsync(&self) -> bool {
        self.0.uses_dsync.load(Ordering::Relaxed)
    }

    /// Has a ring perform each durable write with `RWF_DSYNC`, instead of following it with a sync.
    pub(crate) fn use_dsync(&self) {
        self.0.uses_dsync.store(true, Ordering::Relaxed);
    }

    #[must_use]
    pub fn identity(&self) -> Identity {
        Identity(Arc::downgrade(&self.0))
    }
}

/// Recognizes a [`Descriptor`] without keeping it open. Its number is not enough, because the kernel reuses numbers.
#[derive(Debug)]
pub struct Identity(Weak<Inner>);

impl Identity {
    /// The descriptor, if it is still open.
    #[must_use]
    pub fn upgrade(&self) -> Option<Descriptor> {
        self.0.upgrade().map(Descriptor)
    }

    pub(crate) fn is(&self, descriptor: &Descriptor) -> bool {
        std::ptr::eq(self.0.as_ptr(), Arc::as_ptr(&descriptor.0))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.strong_count() == 0
    }
}

impl From<OwnedFd> for Descriptor {
    fn from(fd: OwnedFd) -> Self {
        Self::store(fd, Alignment::NONE, 1)
    }
}

impl From<std::fs::File> for Descriptor {
    fn from(file: std::fs::File) -> Self {
        OwnedFd::from(file).into()
    }
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.fd.as_fd()
    }
}

impl AsRawFd for Descriptor {
    fn as_raw_fd(&self) -> RawFd {
        self.0.fd.as_raw_fd()
    }
}

fn kind_of(fd: BorrowedFd<'_>) -> DescriptorKind {
    let Ok(status) = nix::sys::stat::fstat(fd) else { return DescriptorKind::Other };
    match status.st_mode & libc::S_IFMT {
        libc::S_IFREG => DescriptorKind::File,
        libc::S_IFBLK => DescriptorKind::BlockDevice,
        _ => DescriptorKind::Other,
    }
}

/// Takes over a descriptor that a system call has just returned, or the error it left in `errno`.
pub(crate) fn owned(result: libc::c_int) -> std::io::Result<OwnedFd> {
    if result < 0 {
        return Err(std::io::Error::last_os_error());
    }
    // SAFETY: the caller passes a descriptor that a system call just created, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(result) })
}

/// A system call's result as a `Result`.
pub(crate) fn checked(result: libc::c_int) -> std::io::Result<libc::c_int> {
    if result < 0 { Err(std::io::Error::last_os_error()) } else { Ok(result) }
}
