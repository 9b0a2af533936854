//! One block of memory: from the allocator, or mapped if it is large.
//!
//! Invariants: the block is zero-initialised, aligned to [`ALIGNMENT`], and freed by the method that allocated it,
//! which its capacity determines.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;

use super::ALIGNMENT;

/// Blocks of this size or more are mapped. The allocator would keep their pages after a pool has freed them.
const MAPPED_BYTES_MIN: usize = 256 << 10;

/// An owned heap allocation or, if large, an anonymous mapping.
pub(super) struct Memory {
    pub(super) start: NonNull<u8>,
    pub(super) capacity: usize,
}

// SAFETY: `Memory` is plain bytes with one owner; nothing in it belongs to a thread.
unsafe impl Send for Memory {}
// SAFETY: a shared `Memory` exposes only its address; code that builds slices from it must justify that they do not
// alias.
unsafe impl Sync for Memory {}

impl Memory {
    pub(super) fn new(capacity: usize) -> Self {
        let layout = Self::layout(capacity.max(ALIGNMENT));
        let start = if layout.size() >= MAPPED_BYTES_MIN { Self::map(layout.size()) } else { Self::allocate(layout) };
        let Some(start) = start else { handle_alloc_error(layout) };
        Self { start, capacity: layout.size() }
    }

    /// Zeroed memory. (The allocator's own zeroing does the same for this alignment.)
    fn allocate(layout: Layout) -> Option<NonNull<u8>> {
        // SAFETY: the layout's size is not zero.
        let start = NonNull::new(unsafe { alloc(layout) })?;
        // SAFETY: the allocation has this size and is not shared yet.
        unsafe { start.as_ptr().write_bytes(0, layout.size()) };
        Some(start)
    }

    /// Zero pages, made by the kernel when they are touched; a page is aligned to itself.
    fn map(capacity: usize) -> Option<NonNull<u8>> {
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: no file and no address are named; a new mapping overlaps nothing.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), capacity, protection, kind, -1, 0) };
        if start == libc::MAP_FAILED { None } else { NonNull::new(start.cast()) }
    }

    fn is_mapped(&self) -> bool {
        self.capacity >= MAPPED_BYTES_MIN
    }

    fn layout(capacity: usize) -> Layout {
        Layout::from_size_align(capacity, ALIGNMENT).expect("a capacity is far below the address space")
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        if self.is_mapped() {
            // SAFETY: `start` came from `mmap` with this length and the owner is going away.
            let result = unsafe { libc::munmap(self.start.as_ptr().cast(), self.capacity) };
            assert_eq!(result, 0, "munmap of our own mapping succeeds");
        } else {
            // SAFETY: `start` came from `alloc` with this layout and the owner is going away.
            unsafe { dealloc(self.start.as_ptr(), Self::layout(self.capacity)) }
        }
    }
}
