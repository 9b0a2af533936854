//! Batches buffered reads and writes, so that one system call copies many buffers to or from the page cache.
//!
//! io_uring hands each of them to a worker thread, and a separate `pwrite` spends a quarter of its time entering and
//! leaving the kernel. The older `io_submit(2)` performs buffered I/O synchronously, which is what is needed here.
//!
//! Invariant: when [`Copier::copy`] returns, the kernel holds none of the buffers.

use std::os::fd::AsRawFd;

use bytes::Bytes;
use nix::errno::Errno;
use nix::sys::uio::{pread, pwrite};

use super::buffer::AlignedBuffer;
use super::descriptor::Descriptor;

/// The maximum number of transfers in one batch.
const BATCH_MAX: usize = 64;
/// The minimum batch size. Fewer transfers are cheaper one by one, because a batch takes two system calls.
const BATCH_MIN: usize = 4;

/// `IOCB_CMD_PREAD` and `IOCB_CMD_PWRITE` of linux/aio_abi.h.
const READ: u16 = 0;
const WRITE: u16 = 1;

/// `struct iocb` of linux/aio_abi.h. The two fields whose order depends on endianness are 0.
#[repr(C)]
#[derive(Default)]
struct ControlBlock {
    data: u64,
    key_and_flags: u64,
    opcode: u16,
    priority: i16,
    descriptor: i32,
    buffer: u64,
    bytes: u64,
    offset: u64,
    unused: [u64; 2],
}

/// `struct io_event`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct IoEvent {
    data: u64,
    block: u64,
    result: i64,
    unused: i64,
}

/// The direction of a transfer, with its buffer.
#[derive(Debug)]
pub enum Direction {
    /// Read from the file to fill this buffer.
    Read(AlignedBuffer),
    /// Write these bytes to the file.
    Write(Bytes),
}

/// One buffered read or write.
#[derive(Debug)]
pub struct Transfer {
    /// The file, which must not be opened with O_DIRECT.
    pub file: Descriptor,
    /// First byte in the file.
    pub offset: u64,
    /// The direction, and the buffer that determines the length.
    pub direction: Direction,
    /// Whether all bytes were copied. If false, some may have been; retry by other means to learn the error.
    pub is_done: bool,
}

impl Transfer {
    fn copy_unbatched(&mut self) {
        let file = &self.file;
        let offset = self.offset.cast_signed();
        self.is_done = match &mut self.direction {
            Direction::Read(buffer) => pread(file, buffer, offset) == Ok(buffer.len()),
            Direction::Write(payload) => pwrite(file, payload, offset) == Ok(payload.len()),
        };
    }

    fn block(&mut self, data: u64) -> ControlBlock {
        let (opcode, buffer, bytes) = match &mut self.direction {
            Direction::Read(buffer) => (READ, buffer.as_mut_ptr() as u64, buffer.len() as u64),
            Direction::Write(payload) => (WRITE, payload.as_ptr() as u64, payload.len() as u64),
        };
        let descriptor = self.file.as_raw_fd();
        let offset = self.offset;
        ControlBlock { data, opcode, descriptor, buffer, bytes, offset, ..ControlBlock::default() }
    }
}

/// Performs batches of buffered transfers. Creates its AIO context with the first batch.
#[derive(Debug, Default)]
pub struct Copier {
    context: Option<nix::Result<Context>>,
}

impl Copier {
    /// Performs the transfers in order. Falls back to one call each if the kernel has no `io_submit` or `fs.aio-max-nr`
    /// is exhausted.
    pub fn copy(&mut self, transfers: &mut [Transfer]) {
        for batch in transfers.chunks_mut(BATCH_MAX) {
            let mut tried = 0;
            if batch.len() >= BATCH_MIN
                && let Ok(context) = self.context.get_or_insert_with(Context::new)
            {
                tried = context.copy(batch);
            }
            batch[tried..].iter_mut().for_each(Transfer::copy_unbatched);
        }
    }
}

#[derive(Debug)]
struct Context(libc::c_ulong);

impl Context {
    fn new() -> nix::Result<Self> {
        let mut id: libc::c_ulong = 0;
        // SAFETY: the kernel writes one number to a place that outlives the call.
        Errno::result(unsafe { libc::syscall(libc::SYS_io_setup, BATCH_MAX, &raw mut id) }).map(|_| Self(id))
    }

    /// Submits a batch and waits for it. Returns how many leading transfers the kernel accepted.
    fn copy(&mut self, batch: &mut [Transfer]) -> usize {
        let mut blocks: Vec<_> = batch.iter_mut().zip(0..).map(|(transfer, index)| transfer.block(index)).collect();
        let pointers: Vec<_> = blocks.iter_mut().map(std::ptr::from_mut).collect();
        // SAFETY: the blocks name memory of the transfers, which stay borrowed until all that were taken have ended, below.
        let submitted = unsafe { libc::syscall(libc::SYS_io_submit, self.0, pointers.len(), pointers.as_ptr()) };
        let mut events = vec![IoEvent::default(); usize::try_from(submitted).unwrap_or(0)];
        let mut rest = &mut events[..];
        while !rest.is_empty() {
            let wanted = rest.len();
            let no_limit = std::ptr::null::<libc::timespec>();
            // SAFETY: there is room for as many as are asked for.
            let count =
                unsafe { libc::syscall(libc::SYS_io_getevents, self.0, wanted, wanted, rest.as_mut_ptr(), no_limit) };
            match usize::try_from(count) {
                Ok(count) => rest = &mut rest[count..],
                Err(_) => assert_eq!(Errno::last(), Errno::EINTR, "the context and the event buffer are valid"),
            }
        }
        for IoEvent { data, result, .. } in &events {
            batch[*data as usize].is_done = u64::try_from(*result) == Ok(blocks[*data as usize].bytes);
        }
        events.len()
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: it is ours, and nothing is in flight.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.0) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::BufferPool;

    #[test]
    fn each_copy_has_its_own_result_in_a_batch_and_without() {
        for context in [None, Some(Err(Errno::ENOSYS))] {
            let file = Descriptor::from(tempfile::tempfile().unwrap());
            let at = |offset, direction| Transfer { file: file.clone(), offset, direction, is_done: false };
            let write = |number: u8| at(u64::from(number) * 10, Direction::Write(vec![number; 10].into()));
            let read = |offset| at(offset, Direction::Read(BufferPool::new().take(4)));
            let mut all: Vec<_> = (0..100).map(write).chain([read(998), read(58), read(8)]).collect();
            // `io_submit` stops at this transfer.
            all[5].file = std::fs::File::open("/dev/null").unwrap().into();
            Copier { context }.copy(&mut all);
            assert_eq!((0..all.len()).filter(|index| !all[*index].is_done).collect::<Vec<_>>(), [5, 100]);
            for (transfer, expected) in all[101..].iter().zip([[0, 0, 6, 6], [0, 0, 1, 1]]) {
                assert!(matches!(&transfer.direction, Direction::Read(buffer) if buffer[..] == expected));
            }
        }
    }
}
