//! Watchdog devices, which reset the machine unless they are fed in time, and immediate reboot or power-off without
//! one.
//!
//! Opening a watchdog starts it. It stops only if the magic `V` is written before the close, so a daemon crash resets
//! the machine. A named pipe is also accepted, for a machine whose watchdog is an external program.
//!
//! A pretimeout raises an interrupt some seconds before the timeout, on which many drivers panic. It is turned off.
//!
//! `manager::fencing::watchdog_feeder` decides when to feed it.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::stat::{major, minor};

/// The magic close character: stops the timer if it is the last byte written.
const MAGIC: &[u8] = b"V";

/// The keepalive byte. Any byte but `V` works.
const KEEPALIVE: &[u8] = b"\0";

/// How long to wait for SysRq to take effect before falling back to `reboot(2)`.
const SYSRQ_TIMEOUT: Duration = Duration::from_secs(3);

/// The kernel's `struct watchdog_info`: the driver's name and capabilities.
#[repr(C)]
#[derive(Default)]
struct Info {
    options: u32,
    firmware: u32,
    identity: [u8; 32],
}

/// `WDIOF_MAGICCLOSE`: closing the device stops the timer only after a `V`. Without this option, every close stops it,
/// also the one that the kernel does for a daemon that has crashed.
const OPTION_MAGIC_CLOSE: u32 = 0x0100;

/// `WDIOF_ALARMONLY`: the timeout raises an alarm and does not reset the machine.
const OPTION_ALARM_ONLY: u32 = 0x0400;

/// The device number of `/dev/watchdog`, which is another name for `watchdog0`.
const LEGACY_DEVICE: (u64, u64) = (10, 130);

/// The identity of the driver `ipmi_watchdog`. It has its settings in module parameters, and it has the magic close without
/// announcing any option.
const IPMI: &str = "IPMI";
const IPMI_PARAMETERS: &str = "/sys/module/ipmi_watchdog/parameters";

/// The properties of a driver that decide whether a crash of the daemon resets the machine.
#[derive(Clone, Copy, Debug)]
struct Driver {
    options: u32,
    /// The kernel's `nowayout`: once started, the timer cannot be stopped.
    is_nowayout: bool,
    /// The watchdog driver is configured to do nothing at the timeout.
    has_no_action: bool,
}

impl Driver {
    /// Reads the settings from sysfs. One that is not there counts as off.
    fn read(device: u64, name: &str, options: u32) -> Self {
        let dir = match (major(device), minor(device)) {
            _ if name == IPMI => IPMI_PARAMETERS.to_owned(),
            LEGACY_DEVICE => "/sys/class/watchdog/watchdog0".to_owned(),
            (major, minor) => format!("/sys/dev/char/{major}:{minor}"),
        };
        let setting = |name: &str| std::fs::read_to_string(Path::new(&dir).join(name)).unwrap_or_default();
        Self {
            options: if name == IPMI { options | OPTION_MAGIC_CLOSE } else { options },
            is_nowayout: matches!(setting("nowayout").trim(), "1" | "Y"),
            has_no_action: setting("action").trim() == "none",
        }
    }

    /// Why the machine would keep running after a crash of the daemon, if it would.
    fn defect(self) -> Option<&'static str> {
        if self.options & OPTION_ALARM_ONLY != 0 {
            Some(
                "its driver only raises an alarm and does not reset the machine; choose another device with --watchdog",
            )
        } else if self.has_no_action {
            Some("its driver does nothing at the timeout; load the driver with action=reset")
        } else if self.options & OPTION_MAGIC_CLOSE == 0 && !self.is_nowayout {
            Some(
                "its driver stops the timer when the daemon crashes; load the driver with nowayout=1, or choose another device with --watchdog",
            )
        } else {
            None
        }
    }
}

/// Whether a pretimeout comes late enough after a feed for a healthy node, whose feeds may be late or pause for an election.
fn is_pretimeout_harmless(timeout: Duration, pretimeout: Duration) -> bool {
    pretimeout <= timeout / 2
}

mod calls {
    nix::ioctl_read!(support, b'W', 0, super::Info);
    nix::ioctl_readwrite!(set_timeout, b'W', 6, libc::c_int);
    nix::ioctl_readwrite!(set_pretimeout, b'W', 8, libc::c_int);
    nix::ioctl_read!(pretimeout, b'W', 9, libc::c_int);
}

/// An error from opening, feeding or stopping a watchdog.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    /// A system call failed.
    #[error("{path}: cannot {action}: {source}", path = path.display())]
    System {
        /// The path of the device.
        path: PathBuf,
        /// The action that failed, for the error message.
        action: &'static str,
        /// The OS error.
        source: io::Error,
    },
    /// The path is neither a character device nor a named pipe, so it cannot reset the machine.
    #[error("{path}: neither a watchdog device nor a named pipe", path = path.display())]
    WrongKind {
        /// The path that was given.
        path: PathBuf,
    },
    /// The timeout is not a whole number of seconds from 1 to 65535.
    #[error("{path}: invalid timeout {asked:?}: expected whole seconds from 1 to 65535", path = path.display())]
    Timeout {
        /// The path of the device.
        path: PathBuf,
        /// The requested timeout.
        asked: Duration,
    },
}

/// An armed watchdog.
#[derive(Debug)]
pub struct Watchdog {
    path: PathBuf,
    file: File,
    timeout: Duration,
    name: String,
    can_stop: bool,
}

impl Watchdog {
    /// Opens and arms the watchdog. From now on it must be fed within `timeout`.
    ///
    /// # Errors
    /// The file is not a watchdog, is in use, rejects the timeout, keeps an early pretimeout, or would not reset the machine
    /// after a crash of this process. The timer is then stopped again, unless the driver has `nowayout`.
    pub fn open(path: &Path, timeout: Duration) -> Result<Self, WatchdogError> {
        let fail = |action| move |source| WatchdogError::System { path: path.to_owned(), action, source };
        let metadata = std::fs::metadata(path).map_err(fail("open"))?;
        let kind = metadata.file_type();
        if !kind.is_char_device() && !kind.is_fifo() {
            return Err(WatchdogError::WrongKind { path: path.to_owned() });
        }
        let wrong = || WatchdogError::Timeout { path: path.to_owned(), asked: timeout };
        let seconds =
            u16::try_from(timeout.as_secs()).ok().filter(|seconds| *seconds > 0 && timeout.subsec_nanos() == 0);
        let seconds = seconds.ok_or_else(wrong)?;
        // Open non-blocking, so that a pipe without a reader fails instead of hanging.
        let open = std::fs::OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(path);
        let file = open.map_err(fail("open"))?;
        let mut watchdog = Self { path: path.to_owned(), file, timeout, name: "a named pipe".into(), can_stop: true };
        if kind.is_char_device()
            && let Err(error) = watchdog.set_up(metadata.rdev(), seconds)
        {
            let _ = watchdog.stop();
            return Err(error);
        }
        watchdog.feed()?;
        Ok(watchdog)
    }

    fn set_up(&mut self, device: u64, seconds: u16) -> Result<(), WatchdogError> {
        let fail = |action, errno: nix::errno::Errno| WatchdogError::System {
            path: self.path.clone(),
            action,
            source: errno.into(),
        };
        let mut info = Info::default();
        // SAFETY: the kernel writes one `Info`, which lives until the call returns.
        unsafe { calls::support(self.file.as_raw_fd(), &raw mut info) }
            .map_err(|errno| fail("query the watchdog", errno))?;
        let end = info.identity.iter().position(|byte| *byte == 0).unwrap_or(info.identity.len());
        self.name = String::from_utf8_lossy(&info.identity[..end]).into_owned();
        let driver = Driver::read(device, &self.name, info.options);
        self.can_stop = !driver.is_nowayout;
        if let Some(defect) = driver.defect() {
            return Err(self.unusable(defect));
        }
        // First, because a shorter timeout could make the pretimeout due at once.
        self.clear_pretimeout();
        let mut found = libc::c_int::from(seconds);
        // SAFETY: the kernel reads and writes one integer, which lives until the call returns.
        unsafe { calls::set_timeout(self.file.as_raw_fd(), &raw mut found) }
            .map_err(|errno| fail("set the timeout", errno))?;
        // The driver rounds to the nearest timeout that it supports.
        self.timeout = Duration::from_secs(u64::try_from(found).unwrap_or_default()).max(self.timeout);
        if !is_pretimeout_harmless(self.timeout, self.pretimeout()) {
            return Err(self.unusable(
                "its driver keeps a pretimeout that could crash a healthy node; load the driver without it, or set a timeout of at least twice the pretimeout",
            ));
        }
        Ok(())
    }

    /// The time before the timeout at which the driver raises an interrupt. Zero if it does not.
    fn pretimeout(&self) -> Duration {
        let mut seconds = 0;
        // SAFETY: the kernel writes one integer, which lives until the call returns.
        let read = unsafe { calls::pretimeout(self.file.as_raw_fd(), &raw mut seconds) };
        read.map_or(Duration::ZERO, |_| Duration::from_secs(u64::try_from(seconds).unwrap_or_default()))
    }

    /// Turns the pretimeout off, if the driver has one and allows that.
    fn clear_pretimeout(&self) {
        let mut seconds = 0;
        if !self.pretimeout().is_zero() {
            // SAFETY: the kernel reads and writes one integer, which lives until the call returns.
            let _ = unsafe { calls::set_pretimeout(self.file.as_raw_fd(), &raw mut seconds) };
        }
    }

    fn unusable(&self, why: &'static str) -> WatchdogError {
        let source = io::Error::new(io::ErrorKind::Unsupported, why);
        WatchdogError::System { path: self.path.clone(), action: "use it for fencing", source }
    }

    /// Restarts the timer, postponing the reset by the timeout.
    ///
    /// # Errors
    /// The write fails. The machine then resets when the timer expires.
    pub fn feed(&mut self) -> Result<(), WatchdogError> {
        self.write(KEEPALIVE, "feed the watchdog")
    }

    /// Disarms the watchdog with a magic close.
    ///
    /// # Errors
    /// The write fails. The machine then resets when the timer expires.
    pub fn stop(mut self) -> Result<(), WatchdogError> {
        self.write(MAGIC, "stop the watchdog")
    }

    /// The time after the last feed at which the machine is reset.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The name of the driver.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// False if the driver has `nowayout`: a graceful shutdown of the daemon then resets the machine too.
    #[must_use]
    pub fn can_stop(&self) -> bool {
        self.can_stop
    }

    fn write(&mut self, bytes: &[u8], action: &'static str) -> Result<(), WatchdogError> {
        let result = self.file.write_all(bytes);
        result.map_err(|source| WatchdogError::System { path: self.path.clone(), action, source })
    }
}

/// Reboots (`should_reboot`) or powers off this machine immediately, without stopping or syncing anything. Returns only
/// on failure.
///
/// Tries SysRq first, because `reboot(2)` shuts down every driver, and a driver may be the cause of the failure.
#[must_use]
pub fn reboot_or_power_off(should_reboot: bool) -> io::Error {
    let (key, command) = if should_reboot { ("b", libc::RB_AUTOBOOT) } else { ("o", libc::RB_POWER_OFF) };
    if std::fs::write("/proc/sysrq-trigger", key).is_ok() {
        super::clock::pause(SYSRQ_TIMEOUT);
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
    fn watchdog_writes_keepalives_and_the_magic_close_character() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("watchdog");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert!(Watchdog::open(&path, TIMEOUT).is_err(), "no process listens on the socket");
        let mut reader = std::fs::OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(&path).unwrap();
        let mut watchdog = Watchdog::open(&path, TIMEOUT).unwrap();
        watchdog.feed().unwrap();
        assert_eq!((watchdog.timeout(), watchdog.can_stop()), (TIMEOUT, true));
        watchdog.stop().unwrap();
        let mut written = Vec::new();
        reader.read_to_end(&mut written).unwrap();
        assert_eq!(written, b"\0\0V");
    }

    #[test]
    fn driver_is_accepted_only_if_a_crash_resets_the_machine() {
        let defect = |options, is_nowayout, has_no_action| Driver { options, is_nowayout, has_no_action }.defect();
        // The options of softdog, and the same without WDIOF_MAGICCLOSE and with WDIOF_ALARMONLY.
        assert_eq!(defect(0x8180, false, false), None);
        assert_eq!(defect(0x8080, true, false), None);
        assert!(defect(0x8080, false, false).unwrap().contains("nowayout=1"));
        assert!(defect(0x8580, true, false).unwrap().contains("only raises an alarm"));
        assert!(defect(0x8180, true, true).unwrap().contains("action=reset"));
    }

    #[test]
    fn pretimeout_that_stays_may_take_half_of_the_timeout() {
        // The pretimeout of hpwdt is 9 s.
        for (timeout, pretimeout, expected) in [(10, 0, true), (10, 9, false), (17, 9, false), (18, 9, true)] {
            let [timeout, pretimeout] = [timeout, pretimeout].map(Duration::from_secs);
            assert_eq!(is_pretimeout_harmless(timeout, pretimeout), expected, "{timeout:?} {pretimeout:?}");
        }
    }

    #[test]
    fn open_refuses_non_watchdog_files_and_fractional_timeouts() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(matches!(Watchdog::open(file.path(), TIMEOUT), Err(WatchdogError::WrongKind { .. })));
        // A character device that is not a watchdog.
        let error = Watchdog::open(Path::new("/dev/null"), TIMEOUT).unwrap_err();
        assert!(error.to_string().contains("cannot query the watchdog"), "{error}");
        let error = Watchdog::open(Path::new("/dev/null"), Duration::from_millis(1500)).unwrap_err();
        assert!(matches!(error, WatchdogError::Timeout { .. }));
    }
}
