//! Translates the next stage of an operation into a system call that either back end can perform.
//!
//! Every pointer in a [`Call`] points into memory that the flight owns (a buffer, `Bytes`, [`Pinned`]) or that is never
//! freed, at an address that does not change when the flight is moved. The flight is dropped, and its buffers handed
//! back, only after all results of the call have been reaped. That is what makes `Driver::push` sound.

use std::net::Shutdown;
use std::os::fd::{IntoRawFd, RawFd};
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use io_uring::types::Timespec;

use super::in_flight::{InFlight, ZeroMethod};
use super::operation::{FallocateMode, OpKey, Operation, Pieces, Span};
use super::pinned::{FreeList, Pinned, VECTORS_MAX};
use crate::buffer::{BufferPool, Chunk};
use crate::descriptor::{Descriptor, DescriptorKind};

/// The most bytes in one call: below the kernel's own limit for a transfer, and aligned.
const TRANSFER_BYTES_MAX: usize = 1 << 30;

/// How many chunks one receive may scatter over: payload, headers and some to spare.
pub(super) const CHUNKS_MAX: usize = 16;

/// How many zeroes are written at once where a file has no better way.
const ZEROES_BYTES: usize = 1 << 20;

/// One system call without its descriptor. Its result is the call's return value, or the negated error number.
#[derive(Clone, Copy)]
pub(super) enum Call {
    Disk(DiskCall),
    Socket(SocketCall),
    /// Waits for the delay, and then completes with `ETIME`.
    Timeout(Delay),
    /// Ends with 0 if the call with this user data was found and cancelled, else with `ENOENT` or `EALREADY`.
    Cancel(u64),
    /// Cancels every call that can be cancelled. Only for a driver that `can_cancel_all`.
    CancelAll,
    Shutdown(i32),
    /// Owns the descriptor that it closes.
    Close(RawFd),
    /// A command for the descriptor's driver. Only io_uring can give one.
    Command {
        opcode: u32,
        data: [u8; 16],
    },
    Nop,
}

/// A call that may wait for a disk.
#[derive(Clone, Copy)]
pub(super) enum DiskCall {
    Read { start: *mut u8, len: usize, offset: u64 },
    Write { start: *const u8, len: usize, offset: u64, flags: i32 },
    WriteVectors { vectors: *const libc::iovec, count: usize, offset: u64, flags: i32 },
    Sync { data_only: bool },
    WriteBack,
    ReadAhead { offset: u64, len: u32 },
    Fallocate { offset: u64, len: u64, mode: FallocateMode },
    DiscardBlocks { offset: u64, len: u64 },
}

/// A call that waits until its descriptor is ready, unless its flags have `MSG_DONTWAIT`.
#[derive(Clone, Copy)]
pub(super) enum SocketCall {
    Recv { start: *mut u8, len: usize },
    RecvMsg { header: *mut libc::msghdr, len: usize },
    Send { start: *const u8, len: usize, flags: i32 },
    SendMsg { header: *const libc::msghdr, flags: i32 },
    Accept,
    Connect { address: *const libc::sockaddr, len: libc::socklen_t },
    Poll { events: u32 },
}

/// A duration on `CLOCK_BOOTTIME`, and the same in the form that io_uring reads.
#[derive(Clone, Copy)]
pub(super) struct Delay {
    pub(super) after: Duration,
    pub(super) timespec: *const Timespec,
}

/// A second call that is tied to the first. It has a result of its own, with the `LINKED` bit in its user data.
#[derive(Clone, Copy)]
pub(super) enum Linked {
    /// A data sync after a write that succeeded.
    Sync,
    /// A time limit that cancels a connect.
    Timeout(Delay),
}

/// What a driver is given for one stage of an operation.
pub(super) struct Submission<'a> {
    pub(super) user_data: u64,
    /// Present for disk and socket calls and for a shutdown.
    pub(super) descriptor: Option<&'a Descriptor>,
    pub(super) call: Call,
    pub(super) linked: Option<Linked>,
    /// An earlier attempt failed with `EAGAIN`, so only a thread that may block can do it.
    pub(super) needs_worker: bool,
}

impl Submission<'_> {
    /// A call that has no descriptor and no linked call.
    pub(super) fn bare(user_data: u64, call: Call) -> Self {
        Self { user_data, descriptor: None, call, linked: None, needs_worker: false }
    }
}

impl OpKey {
    pub(super) fn user_data(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.index)
    }
}

impl InFlight {
    /// The calls that perform what is left of the operation.
    pub(super) fn main_calls(&mut self, free: &mut FreeList) -> (Call, Option<Linked>) {
        let done = self.done;
        let pinned = &mut self.pinned;
        let call = match &mut self.operation {
            Operation::WriteAt { .. } => return self.write_calls(free),
            Operation::WriteZeroes { offset, .. } => {
                let position = *offset + done as u64;
                zero(position, self.zero_part())
            }
            Operation::ReadAt { offset, buffer, .. } => {
                let len = (buffer.len() - done).min(TRANSFER_BYTES_MAX);
                // SAFETY: `done` bytes of the buffer have been read, so the address is within it.
                let start = unsafe { buffer.start().add(done) };
                Call::Disk(DiskCall::Read { start, len, offset: *offset + done as u64 })
            }
            &mut Operation::Fsync { data_only, .. } => Call::Disk(DiskCall::Sync { data_only }),
            Operation::WriteBack { .. } => Call::Disk(DiskCall::WriteBack),
            &mut Operation::ReadAhead { offset, len, .. } => Call::Disk(DiskCall::ReadAhead { offset, len }),
            &mut Operation::Fallocate { offset, len, mode, .. } => {
                Call::Disk(DiskCall::Fallocate { offset, len, mode })
            }
            Operation::Discard { file, offset, len } => Call::Disk(discard(file, *offset, *len)),
            // io_uring cannot seek. The no-op keeps the operation's place in the queue, then the helper thread does the
            // work.
            Operation::FindHoles { .. } => Call::Nop,
            Operation::Recv { chunk, len, .. } => {
                let len = chunk.remaining().min(*len).min(TRANSFER_BYTES_MAX);
                Call::Socket(SocketCall::Recv { start: chunk.tail(), len })
            }
            Operation::RecvMsg { chunks, layout, .. } => {
                let pinned = pinned.get_or_insert_with(|| free.take());
                let mut len = 0;
                pinned.set_vectors(scatter(chunks, layout).inspect(|vector| len += vector.iov_len));
                Call::Socket(SocketCall::RecvMsg { header: pinned.header(), len })
            }
            Operation::SendMsg { pieces, .. } => {
                // Report a closed peer as an error instead of SIGPIPE. Unless the send is quiet, the kernel continues
                // after a short send.
                let flags = libc::MSG_NOSIGNAL | if self.is_quiet { libc::MSG_DONTWAIT } else { libc::MSG_WAITALL };
                Call::Socket(match pieces {
                    Pieces::One(bytes) => {
                        let rest = rest(bytes, done);
                        SocketCall::Send { start: rest.as_ptr(), len: rest.len(), flags }
                    }
                    Pieces::Many(pieces) => {
                        let pinned = pinned.get_or_insert_with(|| free.take());
                        pinned.set_vectors(gather(pieces, done));
                        SocketCall::SendMsg { header: pinned.header(), flags }
                    }
                })
            }
            Operation::Accept { .. } => Call::Socket(SocketCall::Accept),
            Operation::Connect { address, timeout, .. } => {
                let pinned = pinned.get_or_insert_with(|| free.take());
                let (address, len) = pinned.set_address(*address);
                let limit = timeout.map(|after| Linked::Timeout(delay(pinned, after)));
                return (Call::Socket(SocketCall::Connect { address, len }), limit);
            }
            &mut Operation::PollAdd { events, .. } => Call::Socket(SocketCall::Poll { events }),
            Operation::Timeout { after } => Call::Timeout(delay(pinned.get_or_insert_with(|| free.take()), *after)),
            Operation::Cancel { key } => Call::Cancel(key.user_data()),
            Operation::Shutdown { how, .. } => Call::Shutdown(match how {
                Shutdown::Read => libc::SHUT_RD,
                Shutdown::Write => libc::SHUT_WR,
                Shutdown::Both => libc::SHUT_RDWR,
            }),
            // -1 (nothing left to close) ends in EBADF, as it should.
            Operation::Close { descriptor } => Call::Close(descriptor.take().map_or(-1, IntoRawFd::into_raw_fd)),
        };
        (call, None)
    }

    fn write_calls(&mut self, free: &mut FreeList) -> (Call, Option<Linked>) {
        let Operation::WriteAt { offset, pieces, durable, .. } = &self.operation else {
            unreachable!("called for writes only");
        };
        let offset = *offset + self.done as u64;
        let flags = if self.is_dsync_write() { libc::RWF_DSYNC } else { 0 };
        let (call, requested) = match pieces {
            Pieces::One(bytes) => {
                let rest = rest(bytes, self.done);
                (DiskCall::Write { start: rest.as_ptr(), len: rest.len(), offset, flags }, rest.len())
            }
            Pieces::Many(pieces) => {
                let pinned = self.pinned.get_or_insert_with(|| free.take());
                let mut requested = 0;
                let count = pinned.set_vectors(gather(pieces, self.done).inspect(|vector| requested += vector.iov_len));
                (DiskCall::WriteVectors { vectors: pinned.vectors(), count, offset, flags }, requested)
            }
        };
        (Call::Disk(call), (*durable && flags == 0 && self.done + requested == pieces.len()).then_some(Linked::Sync))
    }

    /// The poll that waits until the operation's socket is ready.
    pub(super) fn ready_call(&self) -> Call {
        let events = match self.operation {
            Operation::SendMsg { .. } => libc::POLLOUT,
            _ => libc::POLLIN,
        };
        Call::Socket(SocketCall::Poll { events: u32::from(events.cast_unsigned()) })
    }
}

fn zero(offset: u64, (method, len): (ZeroMethod, u64)) -> Call {
    Call::Disk(match method {
        // The helper thread does the work after the no-op.
        ZeroMethod::OverwriteData | ZeroMethod::FillUnwritten => return Call::Nop,
        ZeroMethod::Punch => DiskCall::Fallocate { offset, len, mode: FallocateMode::PunchHole },
        ZeroMethod::Zero => DiskCall::Fallocate { offset, len, mode: FallocateMode::ZeroRange },
        ZeroMethod::Write => {
            let zeroes = zeroes();
            let len = usize::try_from(len).unwrap_or(usize::MAX).min(zeroes.len());
            DiskCall::Write { start: zeroes.as_ptr(), len, offset, flags: 0 }
        }
    })
}

fn discard(file: &Descriptor, offset: u64, len: u64) -> DiskCall {
    match file.kind() {
        DescriptorKind::BlockDevice => DiskCall::DiscardBlocks { offset, len },
        _ => DiskCall::Fallocate { offset, len, mode: FallocateMode::PunchHole },
    }
}

fn delay(pinned: &mut Pinned, after: Duration) -> Delay {
    Delay { after, timespec: pinned.set_time(after) }
}

/// What is left of one run of bytes, as much as one call takes.
fn rest(bytes: &Bytes, done: usize) -> &[u8] {
    let rest = bytes.get(done..).unwrap_or_default();
    &rest[..rest.len().min(TRANSFER_BYTES_MAX)]
}

/// Vectors over what is left of several runs of bytes, as much as one call takes.
fn gather(pieces: &[Bytes], done: usize) -> impl Iterator<Item = libc::iovec> {
    let mut skip = done;
    let mut bytes_left = TRANSFER_BYTES_MAX;
    let rests = pieces.iter().map(move |piece| {
        let skipped = skip.min(piece.len());
        skip -= skipped;
        let rest = &piece[skipped..];
        let rest = &rest[..rest.len().min(bytes_left)];
        bytes_left -= rest.len();
        libc::iovec { iov_base: rest.as_ptr().cast_mut().cast(), iov_len: rest.len() }
    });
    rests.filter(|vector| vector.iov_len > 0).take(VECTORS_MAX)
}

/// Vectors over the tails of the chunks, in the order of the layout. The ring has checked that they fit.
pub(super) fn scatter(chunks: &[Chunk], layout: &[Span]) -> impl Iterator<Item = libc::iovec> {
    let mut cursors = [0; CHUNKS_MAX];
    layout.iter().map(move |span| {
        let cursor = &mut cursors[span.chunk];
        // SAFETY: the spans of a chunk together are not longer than what remains of it, so the address is within it.
        let start = unsafe { chunks[span.chunk].tail().add(*cursor) };
        *cursor += span.len;
        libc::iovec { iov_base: start.cast(), iov_len: span.len }
    })
}

/// Aligned zeroes for files that cannot zero a range, and for unwritten extents.
pub(super) fn zeroes() -> &'static Bytes {
    static ZEROES: OnceLock<Bytes> = OnceLock::new();
    ZEROES.get_or_init(|| BufferPool::with_limit(0).take_zeroed(ZEROES_BYTES).freeze())
}
