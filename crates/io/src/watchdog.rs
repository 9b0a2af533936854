//! Watchdogs: devices that reset the machine when nobody has fed them for a while. And the machine's end without one.
//!
//! Opening a watchdog starts it. It is stopped only by saying so (the magic `V`) before it is closed: a daemon that dies does not
//! say it, and the machine is reset. A named pipe is taken as well, for a machine whose watchdog is a program outside of it.
//!
//! Not here: when it is fed (`manager::fencing::keeper`).

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Ends the watch when it is the last thing written.
const MAGIC: &[u8] = b"V";

/// Any other byte is food.
const FOOD: &[u8] = b"\0";

/// How long the kernel is given to end the machine in one way before the next one is tried.
const PATIENCE: Duration = Duration::from_secs(3);

/// What a driver says about itself: `struct watchdog_info` of the kernel.
#[repr(C)]
#[derive(Default)]
struct Info {
    options: u32,
    firmware: u32,
    identity: [u8; 32],
}

/// The driver ends its watch when it is told to.
const OPTION_MAGIC_CLOSE: u32 = 0x0100;

mod calls {
    nix::ioctl_read!(support, b'W', 0, super::Info);
    nix::ioctl_readwrite!(set_timeout, b'W', 6, libc::c_int);
}

/// Why there is no watch.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    /// A system call failed.
    #[error("{path}: cannot {action}: {source}", path = path.display())]
    System {
        /// Which device.
        path: PathBuf,
        /// What was attempted.
        action: &'static str,
        /// Why not.
        source: io::Error,
    },
    /// It would never reset anything.
    #[error("{path}: neither a watchdog device nor a named pipe", path = path.display())]
    WrongKind {
        /// Which file.
        path: PathBuf,
    },
    /// The time-out makes no sense.
    #[error("{path}: a time-out of {asked:?} is not possible: whole seconds from 1 to 65535", path = path.display())]
    Timeout {
        /// Which device.
        path: PathBuf,
        /// What was asked for.
        asked: Duration,
    },
}

/// A watchdog that is on its guard.
#[derive(Debug)]
pub struct Watchdog {
    path: PathBuf,
    file: File,
    timeout: Duration,
    name: String,
    can_stop: bool,
}

impl Watchdog {
    /// Begins the watch: from now on it wants to be fed.
    ///
    /// # Errors
    /// If it is none, is in use, or does not take the time-out. Then it does not watch, unless its driver can never stop.
    pub fn open(path: &Path, timeout: Duration) -> Result<Self, WatchdogError> {
        let fail = |action| move |source| WatchdogError::System { path: path.to_owned(), action, source };
        let kind = std::fs::metadata(path).map_err(fail("open"))?.file_type();
        if !kind.is_char_device() && !kind.is_fifo() {
            return Err(WatchdogError::WrongKind { path: path.to_owned() });
        }
        let wrong = || WatchdogError::Timeout { path: path.to_owned(), asked: timeout };
        let seconds =
            u16::try_from(timeout.as_secs()).ok().filter(|seconds| *seconds > 0 && timeout.subsec_nanos() == 0);
        let seconds = seconds.ok_or_else(wrong)?;
        // Without waiting: a pipe that nobody reads is an error, not a reason to hang.
        let open = std::fs::OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(path);
        let file = open.map_err(fail("open"))?;
        let mut watchdog = Self { path: path.to_owned(), file, timeout, name: "a named pipe".into(), can_stop: true };
        if kind.is_char_device()
            && let Err(error) = watchdog.set_up(seconds)
        {
            let _ = watchdog.stop();
            return Err(error);
        }
        watchdog.feed()?;
        Ok(watchdog)
    }

    fn set_up(&mut self, seconds: u16) -> Result<(), WatchdogError> {
        let fail = |action, errno: nix::errno::Errno| WatchdogError::System {
            path: self.path.clone(),
            action,
            source: errno.into(),
        };
        let mut info = Info::default();
        // SAFETY: the kernel writes one `Info`, which lives until the call returns.
        unsafe { calls::support(self.file.as_raw_fd(), &raw mut info) }
            .map_err(|errno| fail("ask the watchdog", errno))?;
        let mut found = libc::c_int::from(seconds);
        // SAFETY: the kernel reads and writes one integer, which lives until the call returns.
        unsafe { calls::set_timeout(self.file.as_raw_fd(), &raw mut found) }
            .map_err(|errno| fail("set the time-out", errno))?;
        // A driver takes the nearest time that it can do.
        self.timeout = Duration::from_secs(u64::try_from(found).unwrap_or_default()).max(self.timeout);
        let end = info.identity.iter().position(|byte| *byte == 0).unwrap_or(info.identity.len());
        self.name = String::from_utf8_lossy(&info.identity[..end]).into_owned();
        self.can_stop = info.options & OPTION_MAGIC_CLOSE != 0;
        Ok(())
    }

    /// Puts the machine's end off by the time-out.
    ///
    /// # Errors
    /// If it does not take it. Then the machine ends in time.
    pub fn feed(&mut self) -> Result<(), WatchdogError> {
        self.write(FOOD, "feed the watchdog")
    }

    /// Ends the watch.
    ///
    /// # Errors
    /// If it does not hear. Then the machine ends in time.
    pub fn stop(mut self) -> Result<(), WatchdogError> {
        self.write(MAGIC, "stop the watchdog")
    }

    /// After how long without food it resets the machine.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Its driver.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether it can be stopped; if not, the daemon's orderly end is the machine's end, too.
    #[must_use]
    pub fn can_stop(&self) -> bool {
        self.can_stop
    }

    fn write(&mut self, bytes: &[u8], action: &'static str) -> Result<(), WatchdogError> {
        let result = self.file.write_all(bytes);
        result.map_err(|source| WatchdogError::System { path: self.path.clone(), action, source })
    }
}

/// Ends this machine at once: nothing is stopped, nothing is written any more. Returns only if nothing has helped.
///
/// The kernel's emergency switch comes first, because an orderly reboot asks every driver, and a driver may be why we end.
#[must_use]
pub fn end_machine(starts_again: bool) -> io::Error {
    let (key, command) = if starts_again { ("b", libc::RB_AUTOBOOT) } else { ("o", libc::RB_POWER_OFF) };
    if std::fs::write("/proc/sysrq-trigger", key).is_ok() {
        super::clock::pause(PATIENCE);
    }
    // SAFETY: no pointers.
    unsafe { libc::reboot(command) };
    io::Error::last_os_error()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn it_is_fed_and_stopped_with_the_magic_word() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("watchdog");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert!(Watchdog::open(&path, TIMEOUT).is_err(), "nobody listens");
        let mut reader = std::fs::OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(&path).unwrap();
        let mut watchdog = Watchdog::open(&path, TIMEOUT).unwrap();
        watchdog.feed().unwrap();
        assert_eq!((watchdog.timeout(), watchdog.can_stop()), (TIMEOUT, true));
        watchdog.stop().unwrap();
        let mut said = Vec::new();
        reader.read_to_end(&mut said).unwrap();
        assert_eq!(said, b"\0\0V");
    }

    #[test]
    fn what_would_never_reset_anything_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(matches!(Watchdog::open(file.path(), TIMEOUT), Err(WatchdogError::WrongKind { .. })));
        // A character device, and no watchdog.
        let error = Watchdog::open(Path::new("/dev/null"), TIMEOUT).unwrap_err();
        assert!(error.to_string().contains("cannot ask the watchdog"), "{error}");
        let error = Watchdog::open(Path::new("/dev/null"), Duration::from_millis(1500)).unwrap_err();
        assert!(matches!(error, WatchdogError::Timeout { .. }));
    }
}
