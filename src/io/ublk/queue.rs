//! The queue of a ublk device, served in a [`Ring`].
//!
//! Each tag has one command in the ring, whose result 0 announces a request. The server copies the payload with `pread` and
//! `pwrite`, so no command names memory, and an idle device needs no buffers.

use std::fs::File;
use std::io;

use memmap2::{Advice, MmapOptions, MmapRaw};
use nix::request_code_readwrite;
use nix::sys::uio::{pread, pwrite};

use super::{QUEUE_DEPTH, SECTOR_SHIFT, UblkDevice};
use crate::capabilities::without_sys_admin;
use crate::descriptor::Descriptor;
use crate::ring::Ring;

/// The size of `struct ublksrv_io_cmd`.
const COMMAND_BYTES: usize = 16;
const FETCH_REQ: u32 = request_code_readwrite!(b'u', 0x20, COMMAND_BYTES) as u32;
const COMMIT_AND_FETCH_REQ: u32 = request_code_readwrite!(b'u', 0x21, COMMAND_BYTES) as u32;

const FLAG_FUA: u32 = 1 << 13;
const FLAG_NOUNMAP: u32 = 1 << 15;

/// Where the character device has the payload of tag 0, and the distance to the next one.
const PAYLOAD_OFFSET: i64 = 1 << 31;
const PAYLOAD_STRIDE: i64 = 1 << 25;

/// `struct ublksrv_io_desc`.
#[repr(C)]
#[derive(Clone, Copy)]
struct RequestDescriptor {
    operation_and_flags: u32,
    sectors: u32,
    start_sector: u64,
    _address: u64,
}

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UblkOperation {
    /// Read the range.
    Read,
    /// Write the payload to the range.
    Write,
    /// Make all completed writes durable. The range has no meaning.
    Flush,
    /// Discard the range.
    Discard,
    /// Write zeroes to the range.
    WriteZeroes {
        /// Whether the range may be deallocated.
        may_unmap: bool,
    },
    /// An operation that the device has not announced.
    Unknown,
}

/// A request of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UblkRequest {
    /// What to do.
    pub operation: UblkOperation,
    /// The start of the range.
    pub start_sector: u64,
    /// The length of the range.
    pub bytes: u64,
    /// Whether the change must be durable before the reply.
    pub fua: bool,
}

impl From<RequestDescriptor> for UblkRequest {
    fn from(descriptor: RequestDescriptor) -> Self {
        let RequestDescriptor { operation_and_flags: bits, sectors, start_sector, .. } = descriptor;
        let operation = match bits & 0xff {
            0 => UblkOperation::Read,
            1 => UblkOperation::Write,
            2 => UblkOperation::Flush,
            3 => UblkOperation::Discard,
            5 => UblkOperation::WriteZeroes { may_unmap: bits & FLAG_NOUNMAP == 0 },
            _ => UblkOperation::Unknown,
        };
        Self { operation, start_sector, bytes: u64::from(sectors) << SECTOR_SHIFT, fua: bits & FLAG_FUA != 0 }
    }
}

/// The open character device of a ublk device. Only one process can have it open.
#[derive(Debug)]
pub struct UblkQueue {
    file: Descriptor,
    /// One [`RequestDescriptor`] for each tag, which the kernel writes.
    requests: MmapRaw,
}

impl UblkQueue {
    /// Opens the queue of a device that is new, or whose recovery has begun.
    ///
    /// # Errors
    /// `ResourceBusy`: the previous server still has it open.
    pub fn open(device: UblkDevice) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(device.character_device())?;
        let bytes = usize::from(QUEUE_DEPTH) * size_of::<RequestDescriptor>();
        let requests = MmapOptions::new().len(bytes).populate().map_raw_read_only(&file)?;
        // A mapping in a child process would keep the device open after this one has died.
        requests.advise(Advice::DontFork)?;
        Ok(Self { file: file.into(), requests })
    }

    /// Submits the first command of every tag. Its result arrives in `ring` with `first_ring_tag` plus the tag. The ring
    /// must have more entries than the queue has tags.
    ///
    /// # Errors
    /// The ring takes no more entries at the moment, or the kernel refused.
    pub fn fetch_all(&self, ring: &mut Ring, first_ring_tag: u64) -> io::Result<()> {
        // One system call submits all commands: the driver cannot recover from a death between two of them.
        ring.submit_all()?;
        // With the capability, starting the device would wait for a partition scan, and a process that is killed
        // meanwhile would never exit.
        without_sys_admin(|| {
            if (0..QUEUE_DEPTH).all(|tag| self.push(ring, FETCH_REQ, tag, 0, first_ring_tag)) {
                ring.submit_all()
            } else {
                Err(io::ErrorKind::WouldBlock.into())
            }
        })?
    }

    /// Returns the request that the tag's last command has announced.
    #[must_use]
    pub fn request(&self, tag: u16) -> UblkRequest {
        assert!(tag < QUEUE_DEPTH, "the queue has no tag {tag}");
        let descriptors = self.requests.as_ptr().cast::<RequestDescriptor>();
        // SAFETY: the mapping is aligned to a page and has a descriptor for each tag, for which any bytes are valid.
        unsafe { descriptors.add(tag.into()).read_volatile() }.into()
    }

    /// Fills `buffer` with the payload of a write.
    ///
    /// # Errors
    /// The tag has no write of that size.
    pub fn read_payload(&self, tag: u16, buffer: &mut [u8]) -> io::Result<()> {
        let copied = pread(&self.file, buffer, payload_offset(tag))?;
        if copied == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Copies the data for a read to the kernel, and returns its length.
    ///
    /// # Errors
    /// The tag has no read of that size.
    pub fn write_payload<'a>(&self, tag: u16, pieces: impl IntoIterator<Item = &'a [u8]>) -> io::Result<usize> {
        pieces.into_iter().try_fold(0, |done, piece| {
            let copied = pwrite(&self.file, piece, payload_offset(tag) + done as i64)?;
            if copied == piece.len() { Ok(done + copied) } else { Err(io::ErrorKind::WriteZero.into()) }
        })
    }

    /// Queues the reply to the tag's request, which also fetches the next one. `result` is a negated error number, or the
    /// length of a read or write. False if the ring is full.
    pub fn commit(&self, ring: &mut Ring, tag: u16, result: i32, first_ring_tag: u64) -> bool {
        self.push(ring, COMMIT_AND_FETCH_REQ, tag, result, first_ring_tag)
    }

    fn push(&self, ring: &mut Ring, opcode: u32, tag: u16, result: i32, first_ring_tag: u64) -> bool {
        let mut command = [0; COMMAND_BYTES];
        command[2..4].copy_from_slice(&tag.to_ne_bytes());
        command[4..8].copy_from_slice(&result.to_ne_bytes());
        // SAFETY: the command's address field is 0, as the driver requires with `F_USER_COPY`.
        unsafe { ring.push_command(&self.file, opcode, command, first_ring_tag + u64::from(tag)) }
    }
}

fn payload_offset(tag: u16) -> i64 {
    PAYLOAD_OFFSET + i64::from(tag) * PAYLOAD_STRIDE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_and_flags_are_decoded() {
        for (bits, operation, fua) in [
            (0, UblkOperation::Read, false),
            (0x2001, UblkOperation::Write, true),
            (0x0702, UblkOperation::Flush, false),
            (3, UblkOperation::Discard, false),
            (4, UblkOperation::Unknown, false),
            (5, UblkOperation::WriteZeroes { may_unmap: true }, false),
            (0x8005, UblkOperation::WriteZeroes { may_unmap: false }, false),
        ] {
            let descriptor = RequestDescriptor { operation_and_flags: bits, sectors: 8, start_sector: 3, _address: 0 };
            assert_eq!(UblkRequest::from(descriptor), UblkRequest { operation, start_sector: 3, bytes: 4096, fua });
        }
    }
}
