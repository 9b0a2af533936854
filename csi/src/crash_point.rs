//! Named points at which a test can make the driver die.

use nix::sys::signal::{Signal, raise};

/// Kills the process if the environment variable `SHIMAI_CSI_CRASH_POINT` has this name.
pub(crate) fn crash_point(name: &str) {
    if std::env::var_os("SHIMAI_CSI_CRASH_POINT").is_some_and(|it| it == name) {
        let _ = raise(Signal::SIGKILL);
    }
}
