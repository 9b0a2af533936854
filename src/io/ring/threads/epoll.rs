//! An edge-triggered epoll instance whose events carry the number of their descriptor.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::Duration;

use crate::descriptor::{checked, owned};

pub(super) const IN: u32 = libc::EPOLLIN.cast_unsigned();
pub(super) const OUT: u32 = libc::EPOLLOUT.cast_unsigned();

/// Events taken in one call. The kernel keeps any others for the next.
const EVENTS_MAX: u16 = 1024;

pub(super) struct Epoll(OwnedFd);

impl Epoll {
    pub(super) fn new() -> io::Result<Self> {
        // SAFETY: no pointers; the result is checked and owned.
        owned(unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) }).map(Self)
    }

    /// Starts to watch a descriptor until it is closed. If it is ready already, the next wait reports that.
    pub(super) fn add(&self, fd: RawFd, events: u32) -> io::Result<()> {
        match self.control(libc::EPOLL_CTL_ADD, fd, events) {
            // The same open file was watched as another `Descriptor`.
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => self.modify(fd, events),
            result => result,
        }
    }

    /// Replaces the events to watch for. If one of them holds already, the next wait reports that.
    pub(super) fn modify(&self, fd: RawFd, events: u32) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_MOD, fd, events)
    }

    fn control(&self, operation: i32, fd: RawFd, events: u32) -> io::Result<()> {
        let events = events | libc::EPOLLET.cast_unsigned();
        let number = u64::from(fd.cast_unsigned());
        let mut event = libc::epoll_event { events, u64: number };
        // SAFETY: the kernel reads one event during the call.
        checked(unsafe { libc::epoll_ctl(self.0.as_raw_fd(), operation, fd, &raw mut event) }).map(drop)
    }

    /// Replaces `events` by what is ready. The timeout is rounded up to milliseconds; a signal ends the wait early.
    pub(super) fn wait(&self, events: &mut Vec<libc::epoll_event>, timeout: Option<Duration>) -> io::Result<()> {
        let milliseconds =
            |timeout: Duration| i32::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(i32::MAX);
        let mut timeout = timeout.map_or(-1, milliseconds);
        events.clear();
        events.reserve(EVENTS_MAX.into());
        loop {
            // SAFETY: the vector has room for `EVENTS_MAX` events.
            let count =
                unsafe { libc::epoll_wait(self.0.as_raw_fd(), events.as_mut_ptr(), EVENTS_MAX.into(), timeout) };
            match checked(count) {
                Ok(count) => {
                    // SAFETY: the kernel has initialised that many.
                    unsafe { events.set_len(count.cast_unsigned() as usize) };
                    return Ok(());
                }
                // Also after SIGCONT. Fetch what arrived while the process was stopped, before the caller checks its deadlines.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => timeout = 0,
                Err(error) => return Err(error),
            }
        }
    }
}

pub(super) fn fd_of(event: libc::epoll_event) -> RawFd {
    RawFd::try_from(event.u64).expect("`control` stored a descriptor's number")
}
