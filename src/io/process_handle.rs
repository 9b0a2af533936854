//! Signals a process that is not a child, without the risk that another process has taken its id.
//!
//! Source: `pidfd_send_signal(2)`, which accepts the directory of a process in `/proc`.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::ptr;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The process that had an id when the handle was opened. Check after opening that it is the intended one.
#[derive(Debug)]
pub struct ProcessHandle {
    id: Pid,
    directory: File,
}

impl ProcessHandle {
    /// Opens the process that has this id now. `None` if there is none.
    ///
    /// # Errors
    /// Its directory cannot be opened.
    pub fn open(id: Pid) -> io::Result<Option<Self>> {
        match File::open(format!("/proc/{id}")) {
            Ok(directory) => Ok(Some(Self { id, directory })),
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The id that the process had when it was opened.
    #[must_use]
    pub const fn id(&self) -> Pid {
        self.id
    }

    /// Sends a signal. A kernel before 5.1 can only send it by id.
    ///
    /// # Errors
    /// The process has been reaped, or permission is denied.
    pub fn signal(&self, signal: Signal) -> nix::Result<()> {
        let descriptor = self.directory.as_raw_fd();
        let info = ptr::null::<libc::siginfo_t>();
        // SAFETY: the descriptor is open during the call, and the kernel accepts a null pointer for the signal's information.
        let result = unsafe { libc::syscall(libc::SYS_pidfd_send_signal, descriptor, signal as libc::c_int, info, 0) };
        match Errno::result(result) {
            Err(Errno::ENOSYS) => kill(self.id, signal),
            result => result.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn signal_reaches_the_opened_process_and_no_later_owner_of_its_id() {
        let mut child = Command::new("sleep").arg("100").spawn().unwrap();
        let handle = ProcessHandle::open(Pid::from_raw(child.id().cast_signed())).unwrap().unwrap();
        assert_eq!(handle.signal(Signal::SIGTERM), Ok(()));
        assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGTERM));

        let mut successor = Command::new("sleep").arg("100").spawn().unwrap();
        let reused = ProcessHandle { id: Pid::from_raw(successor.id().cast_signed()), ..handle };
        assert_eq!(reused.signal(Signal::SIGTERM), Err(Errno::ESRCH));
        successor.kill().unwrap();
        assert_eq!(successor.wait().unwrap().signal(), Some(libc::SIGKILL));
    }
}
