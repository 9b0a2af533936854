//! Named points at which a test can make the daemon die.
//!
//! They do nothing unless the environment variable `SHIMAI_CRASH_POINT` is set. With the value `trace`, each point that is passed adds its
//! name to the file `crash-points` in the run directory, and the daemon kills itself at the point that the file `crash-at` there
//! names. With the name of a point, the daemon kills itself there.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The value of the environment variable, and the file for a trace.
static SETTING: OnceLock<(String, PathBuf)> = OnceLock::new();

/// Reads the environment variable.
pub(crate) fn init(run_dir: &Path) {
    if let Ok(value) = std::env::var("SHIMAI_CRASH_POINT") {
        SETTING.get_or_init(|| (value, run_dir.join("crash-points")));
    }
}

/// Marks a point between two steps of an operation.
pub(crate) fn crash_point(name: &str) {
    let Some((value, trace)) = SETTING.get() else { return };
    if value == "trace" {
        let file = OpenOptions::new().create(true).append(true).open(trace);
        if let Err(error) = file.and_then(|mut file| file.write_all([name, "\n"].concat().as_bytes())) {
            tracing::warn!("cannot write {}: {error}", trace.display());
        }
    }
    let trigger = trace.with_file_name("crash-at");
    let is_triggered =
        || std::fs::read(&trigger).is_ok_and(|it| it == name.as_bytes()) && std::fs::remove_file(&trigger).is_ok();
    if value == name || value == "trace" && is_triggered() {
        let _ = kill(Pid::this(), Signal::SIGKILL);
    }
}
