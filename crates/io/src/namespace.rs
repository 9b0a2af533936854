//! Networks of their own for groups of processes.
//!
//! A thread is in one namespace, and what it begins, threads and processes, is in the same. A namespace lasts as long as somebody is in
//! it or has it open; so nothing is left behind, however its users end.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};

use super::descriptor::checked;

/// A network namespace.
#[derive(Debug)]
pub struct Namespace(File);

impl Namespace {
    /// The one that the calling thread is in.
    ///
    /// # Errors
    /// There is no `/proc`.
    pub fn current() -> io::Result<Self> {
        File::open("/proc/thread-self/ns/net").map(Self)
    }

    /// A new one, with nothing but a loopback that is off. The calling thread is in it from now on.
    ///
    /// # Errors
    /// No right to do it.
    pub fn begin() -> io::Result<Self> {
        // SAFETY: the call has no pointers, and changes nothing but where this thread's new sockets are.
        checked(unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
        Self::current()
    }

    /// Moves the calling thread into it. Sockets that it has stay where they are.
    ///
    /// # Errors
    /// No right to do it.
    pub fn enter(&self) -> io::Result<()> {
        // SAFETY: the descriptor is open during the call, and the kernel refuses one that is no network namespace.
        checked(unsafe { libc::setns(self.0.as_raw_fd(), libc::CLONE_NEWNET) }).map(drop)
    }
}

impl AsRawFd for Namespace {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}
