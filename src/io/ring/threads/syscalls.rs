//! Performs calls as ordinary system calls, with results as io_uring gives them: the value, or the negated error number.

use std::io;
use std::os::fd::RawFd;
use std::ptr::null_mut;

use crate::ring::calls::{DiskCall, SocketCall};
use crate::zeroing::BLKDISCARD;

/// Performs a disk call, which may block.
///
/// # Safety
/// The descriptor must be open. The memory that the call names must be valid, and not in use by another thread.
pub(super) unsafe fn disk_call(fd: RawFd, call: DiskCall) -> i32 {
    // SAFETY: the caller guarantees the call's pointers; `vector` and `range` outlive the calls that read them.
    unsafe {
        match call {
            DiskCall::Read { start, len, offset } => count(libc::pread(fd, start.cast(), len, offset.cast_signed())),
            DiskCall::Write { start, len, offset, flags: 0 } => {
                count(libc::pwrite(fd, start.cast(), len, offset.cast_signed()))
            }
            DiskCall::WriteVectors { vectors, count: len, offset, flags: 0 } => {
                let len = i32::try_from(len).expect("vectors are cut to VECTORS_MAX");
                count(libc::pwritev(fd, vectors, len, offset.cast_signed()))
            }
            DiskCall::Write { start, len, offset, flags } => {
                let vector = libc::iovec { iov_base: start.cast_mut().cast(), iov_len: len };
                write_with_flags(fd, &raw const vector, 1, offset, flags)
            }
            DiskCall::WriteVectors { vectors, count, offset, flags } => {
                write_with_flags(fd, vectors, count, offset, flags)
            }
            DiskCall::Sync { data_only: true } => status(libc::fdatasync(fd)),
            DiskCall::Sync { data_only: false } => status(libc::fsync(fd)),
            DiskCall::WriteBack => status(libc::sync_file_range(fd, 0, 0, libc::SYNC_FILE_RANGE_WRITE)),
            // This one returns the error number instead of setting `errno`.
            DiskCall::ReadAhead { offset, len } => {
                -libc::posix_fadvise(fd, offset.cast_signed(), len.into(), libc::POSIX_FADV_WILLNEED)
            }
            DiskCall::Fallocate { offset, len, mode } => {
                status(libc::fallocate(fd, mode.flags(), offset.cast_signed(), len.cast_signed()))
            }
            DiskCall::DiscardBlocks { offset, len } => {
                let range = [offset, len];
                status(libc::ioctl(fd, BLKDISCARD, range.as_ptr()))
            }
        }
    }
}

/// Calls `pwritev2`, in the way that [`read_cached`] calls `preadv2`.
///
/// # Safety
/// As for [`disk_call`].
unsafe fn write_with_flags(fd: RawFd, vectors: *const libc::iovec, len: usize, offset: u64, flags: i32) -> i32 {
    let fd = libc::c_long::from(fd);
    let flags = libc::c_long::from(flags);
    // SAFETY: the caller guarantees the vectors and their memory.
    let result = unsafe { libc::syscall(libc::SYS_pwritev2, fd, vectors, len, offset, 0_usize, flags) };
    count(isize::try_from(result).unwrap_or(-1))
}

/// Reads what the page cache holds from `offset` on. With `O_DIRECT` this would still wait for the disk.
///
/// # Safety
/// As for [`disk_call`].
pub(super) unsafe fn read_cached(fd: RawFd, start: *mut u8, len: usize, offset: u64) -> i32 {
    let vector = libc::iovec { iov_base: start.cast(), iov_len: len };
    let fd = libc::c_long::from(fd);
    let flags = libc::c_long::from(libc::RWF_NOWAIT);
    // SAFETY: the caller guarantees the buffer, and the vector outlives the call. Not every libc wraps `preadv2`, whose
    // offset is two words, of which a 64-bit kernel uses the first.
    let result = unsafe { libc::syscall(libc::SYS_preadv2, fd, &raw const vector, 1_usize, offset, 0_usize, flags) };
    count(isize::try_from(result).unwrap_or(-1))
}

/// Performs a socket call without blocking: `EAGAIN` if the descriptor is not ready. Of a connect it fetches the outcome.
///
/// # Safety
/// As for [`disk_call`].
pub(super) unsafe fn socket_call(fd: RawFd, call: SocketCall) -> i32 {
    let without_waiting = |flags: i32| flags & !libc::MSG_WAITALL | libc::MSG_DONTWAIT;
    // SAFETY: the caller guarantees the call's pointers; `accept4` is not asked for the address.
    unsafe {
        match call {
            SocketCall::Recv { start, len } => count(libc::recv(fd, start.cast(), len, libc::MSG_DONTWAIT)),
            SocketCall::RecvMsg { header, .. } => count(libc::recvmsg(fd, header, libc::MSG_DONTWAIT)),
            SocketCall::Send { start, len, flags } => count(libc::send(fd, start.cast(), len, without_waiting(flags))),
            SocketCall::SendMsg { header, flags } => count(libc::sendmsg(fd, header, without_waiting(flags))),
            // `accept4` has no flag for not waiting. Accepted sockets do not inherit the listener's mode.
            SocketCall::Accept => match set_nonblocking(fd, true) {
                0 => status(libc::accept4(fd, null_mut(), null_mut(), libc::SOCK_CLOEXEC)),
                error => error,
            },
            SocketCall::Connect { .. } => match poll(fd, libc::POLLOUT) {
                error if error < 0 => error,
                _ => take_error(fd),
            },
            SocketCall::Poll { events } => poll(fd, events as libc::c_short),
        }
    }
}

/// Starts to connect without blocking, and leaves the socket in blocking mode. `None` while the handshake is under way.
///
/// # Safety
/// As for [`disk_call`].
pub(super) unsafe fn start_connect(fd: RawFd, address: *const libc::sockaddr, len: libc::socklen_t) -> Option<i32> {
    let result = match set_nonblocking(fd, true) {
        // SAFETY: the caller guarantees the address.
        0 => status(unsafe { libc::connect(fd, address, len) }),
        error => return Some(error),
    };
    set_nonblocking(fd, false);
    (result != -libc::EINPROGRESS).then_some(result)
}

pub(super) fn shutdown(fd: RawFd, how: i32) -> i32 {
    // SAFETY: no pointers.
    status(unsafe { libc::shutdown(fd, how) })
}

/// Closes a file descriptor with close(2).
///
/// # Safety
/// The caller must own the descriptor, and must not use it again.
pub(super) unsafe fn close(fd: RawFd) -> i32 {
    // SAFETY: the caller guarantees it.
    status(unsafe { libc::close(fd) })
}

pub(super) fn negated(error: &io::Error) -> i32 {
    -error.raw_os_error().unwrap_or(libc::EIO)
}

/// The events that hold, or `EAGAIN` if none does.
fn poll(fd: RawFd, events: libc::c_short) -> i32 {
    let mut watched = libc::pollfd { fd, events, revents: 0 };
    // SAFETY: the kernel uses one `pollfd` during the call.
    match status(unsafe { libc::poll(&raw mut watched, 1, 0) }) {
        1 => watched.revents.cast_unsigned().into(),
        // A pending signal interrupts the call only if no event holds.
        result if result == 0 || result == -libc::EINTR => -libc::EAGAIN,
        error => error,
    }
}

/// Fetches and clears the socket's pending error.
fn take_error(fd: RawFd) -> i32 {
    let mut errno = 0_i32;
    let mut len = size_of::<i32>() as libc::socklen_t;
    // SAFETY: the kernel writes one int and its length during the call.
    let result =
        unsafe { libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_ERROR, (&raw mut errno).cast(), &raw mut len) };
    if result < 0 { status(result) } else { -errno }
}

fn set_nonblocking(fd: RawFd, nonblocking: bool) -> i32 {
    let value = libc::c_int::from(nonblocking);
    // SAFETY: the ioctl reads one int during the call.
    status(unsafe { libc::ioctl(fd, libc::FIONBIO, &raw const value) })
}

fn count(result: isize) -> i32 {
    status(i32::try_from(result).expect("the kernel transfers less than 2 GiB in one call"))
}

fn status(result: i32) -> i32 {
    if result < 0 { negated(&io::Error::last_os_error()) } else { result }
}
