//! Selects how this process performs I/O: with io_uring, or with epoll and disk threads.
//!
//! The kernel is probed once, on first use. With [`Preference::Threads`] no io_uring system call is made at all, which
//! matters under a seccomp filter that kills the process instead of returning an error.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::sync::{Once, OnceLock};

use super::ring::uring::Features;

/// The environment variable that gives the preference unless [`prefer`] is called.
pub const ENV_VAR: &str = "SHIMAI_IO_BACKEND";

static PREFERENCE: OnceLock<Result<Preference, InvalidPreference>> = OnceLock::new();
static PROBED: OnceLock<Result<Features, Unavailable>> = OnceLock::new();

/// A way to perform I/O. Both give the same ordering and durability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// io_uring, from Linux 5.15 on.
    Uring,
    /// epoll for sockets, and threads for disks.
    Threads,
}

impl Backend {
    /// The name that `--io-backend` and `status --json` use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uring => "uring",
            Self::Threads => "threads",
        }
    }
}

/// The back end that the operator asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Preference {
    /// io_uring where it is available, else threads.
    #[default]
    Auto,
    /// io_uring, or an error.
    Uring,
    /// Threads, even where io_uring is available.
    Threads,
}

impl Preference {
    /// The values of `--io-backend`.
    pub const NAMES: [&'static str; 3] = [Self::Auto.name(), Self::Uring.name(), Self::Threads.name()];

    /// The value of `--io-backend` that selects it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Uring => Backend::Uring.name(),
            Self::Threads => Backend::Threads.name(),
        }
    }
}

impl FromStr for Preference {
    type Err = InvalidPreference;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = [Self::Auto, Self::Uring, Self::Threads].into_iter().find(|it| it.name() == text);
        found.ok_or_else(|| InvalidPreference(text.to_owned()))
    }
}

/// A name that is not one of [`Preference::NAMES`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an I/O back end; set SHIMAI_IO_BACKEND to auto, uring or threads")]
pub struct InvalidPreference(String);

/// Why the kernel refuses io_uring. Its text names the cause and the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unavailable {
    errno: i32,
    /// The value of the sysctl `kernel.io_uring_disabled`, or 0 if the kernel has none.
    disabled: u8,
}

impl Unavailable {
    fn diagnose(error: &io::Error) -> Self {
        let sysctl = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
        Self { errno: error.raw_os_error().unwrap_or(libc::EIO), disabled: sysctl.trim().parse().unwrap_or(0) }
    }
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.errno, self.disabled) {
            (libc::EPERM, 1) => {
                "the sysctl kernel.io_uring_disabled is 1; set it to 0, or join the group in kernel.io_uring_group \
                 and check the seccomp profile"
            }
            (libc::EPERM, 2..) => "the sysctl kernel.io_uring_disabled is 2; set it to 0",
            (libc::EPERM, _) => {
                "a seccomp profile denies it; allow io_uring_setup, io_uring_enter and io_uring_register in the \
                 container's profile or the unit's SystemCallFilter"
            }
            (libc::ENOSYS, _) => {
                "a seccomp profile hides it or the kernel lacks it; allow io_uring_setup, io_uring_enter and \
                 io_uring_register in the profile, or use a kernel with CONFIG_IO_URING"
            }
            (libc::EACCES, _) => "SELinux, AppArmor or a seccomp profile denies it; allow io_uring in that policy",
            (libc::ENOMEM, _) => {
                "the locked-memory limit (memlock) is too low or memory is exhausted; raise the limit with ulimit -l \
                 or LimitMEMLOCK"
            }
            (libc::EINVAL, _) => "this kernel's io_uring lacks required features; upgrade to Linux 5.15 or later",
            (errno, _) => return io::Error::from_raw_os_error(errno).fmt(f),
        })
    }
}

impl std::error::Error for Unavailable {}

/// The outcome of the selection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Selection {
    /// What rings and bulk work use. A single ring still falls back to threads if the kernel refuses it later.
    pub backend: Backend,
    /// Why threads are used although they were not asked for.
    pub fallback_reason: Option<Unavailable>,
}

/// Sets the preference of this process. It has no effect after the first call, or after the first use of a back end.
pub fn prefer(preference: Preference) {
    let _ = PREFERENCE.set(Ok(preference));
}

/// The preference of this process: what [`prefer`] has set, else the value of [`ENV_VAR`], else `Auto`.
///
/// # Errors
/// The variable has an invalid value.
pub fn preference() -> Result<Preference, InvalidPreference> {
    let from_environment = || std::env::var_os(ENV_VAR).map_or(Ok(Preference::Auto), |it| it.to_string_lossy().parse());
    PREFERENCE.get_or_init(from_environment).clone()
}

/// Selects the back end, probing the kernel if that has not been done. Logs one warning if it has to fall back.
///
/// # Errors
/// io_uring is forced and unavailable, or the preference is invalid.
pub fn select() -> io::Result<Selection> {
    let backend = try_uring(|_| Ok(Backend::Uring))?.unwrap_or(Backend::Threads);
    Ok(Selection { backend, fallback_reason: PROBED.get().and_then(|probed| probed.err()) })
}

/// Calls `set_up` if io_uring is to be used. `None` tells the caller to use threads.
pub(super) fn try_uring<T>(set_up: impl FnOnce(Features) -> io::Result<T>) -> io::Result<Option<T>> {
    let probe = || *PROBED.get_or_init(|| Features::probe().map_err(|error| Unavailable::diagnose(&error)));
    decide(preference().map_err(io::Error::other)?, probe, set_up)
}

fn decide<T>(
    preference: Preference,
    probe: impl FnOnce() -> Result<Features, Unavailable>,
    set_up: impl FnOnce(Features) -> io::Result<T>,
) -> io::Result<Option<T>> {
    static WARNING: Once = Once::new();
    if preference == Preference::Threads {
        return Ok(None);
    }
    let reason = match probe().map(set_up) {
        Ok(Ok(ring)) => return Ok(Some(ring)),
        // Threads need descriptors too.
        Ok(Err(error)) if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => return Err(error),
        // Each ring counts against the locked-memory limit, so one can be refused after the probe has succeeded.
        Ok(Err(error)) => Unavailable::diagnose(&error),
        Err(reason) => reason,
    };
    if preference == Preference::Uring {
        return Err(io::Error::other(format!("{reason}. To run without io_uring, use --io-backend auto")));
    }
    WARNING.call_once(|| tracing::warn!("io_uring is unavailable, using epoll and disk threads instead: {reason}"));
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DENIED: Unavailable = Unavailable { errno: libc::EPERM, disabled: 2 };

    fn failing(errno: i32) -> impl FnOnce(Features) -> io::Result<()> {
        move |_| Err(io::Error::from_raw_os_error(errno))
    }

    #[test]
    fn auto_uses_io_uring_only_if_the_probe_and_the_ring_succeed() {
        let works = || Ok(Features::OLDEST);
        assert_eq!(decide(Preference::Auto, works, Ok).unwrap(), Some(Features::OLDEST));
        assert_eq!(decide(Preference::Auto, || Err(DENIED), Ok).unwrap(), None);
        assert_eq!(decide(Preference::Auto, works, failing(libc::ENOMEM)).unwrap(), None);
        let error = decide(Preference::Auto, works, failing(libc::EMFILE)).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EMFILE));
    }

    #[test]
    fn forced_threads_do_not_probe() {
        assert_eq!(decide(Preference::Threads, || panic!("the kernel was probed"), Ok).unwrap(), None);
    }

    #[test]
    fn forced_io_uring_fails_with_the_cause_and_the_alternative() {
        let error = decide(Preference::Uring, || Err(DENIED), Ok).unwrap_err().to_string();
        assert!(error.contains("kernel.io_uring_disabled is 2") && error.contains("--io-backend auto"), "{error}");
        let error = decide(Preference::Uring, || Ok(Features::OLDEST), failing(libc::ENOMEM)).unwrap_err().to_string();
        assert!(error.contains("memlock"), "{error}");
    }

    #[test]
    fn each_refusal_names_its_remedy() {
        for (errno, disabled, remedy) in [
            (libc::EPERM, 0, "seccomp profile denies"),
            (libc::EPERM, 1, "kernel.io_uring_group"),
            (libc::EPERM, 2, "kernel.io_uring_disabled is 2; set it to 0"),
            (libc::ENOSYS, 0, "CONFIG_IO_URING"),
            (libc::EACCES, 0, "SELinux"),
            (libc::ENOMEM, 1, "LimitMEMLOCK"),
            (libc::EINVAL, 0, "Linux 5.15"),
            (libc::ETIMEDOUT, 0, "timed out"),
        ] {
            let text = Unavailable { errno, disabled }.to_string();
            assert!(text.contains(remedy), "{text}");
        }
    }

    #[test]
    fn only_the_listed_names_are_preferences() {
        assert_eq!(Preference::NAMES.map(|name| name.parse::<Preference>().unwrap().name()), Preference::NAMES);
        for name in ["", "Auto", "io_uring", "threads "] {
            assert!(name.parse::<Preference>().unwrap_err().to_string().contains("auto, uring or threads"));
        }
    }
}
