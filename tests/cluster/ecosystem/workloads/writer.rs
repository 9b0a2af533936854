//! Runs `write_records.py` in a guest, and checks the records that it wrote.
//!
//! The program prints to the serial console, so the host knows the acknowledged writes of a guest that has died.

use super::TOOLS;
use super::guest::{Guest, TIMEOUT};
use crate::harness::wait::until;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

pub(super) struct Writer {
    console: PathBuf,
}

impl Writer {
    /// Starts the program, and waits for its first writes. `mode` is `fsync` or `direct`.
    pub(super) fn start(guest: &Guest, mode: &str, path: &str) -> Self {
        guest
            .sh(&format!("python3 {TOOLS}/write_records.py {mode} {path} >/dev/ttyS0 2>&1 & echo $! >/run/writer.pid"));
        let writer = Self { console: guest.dir.join("console") };
        writer.wait_for_progress();
        writer
    }

    /// The number of the last acknowledged record. Panics if the program has had an error.
    pub(super) fn acknowledged(&self) -> usize {
        let console = String::from_utf8_lossy(&fs::read(&self.console).unwrap()).into_owned();
        assert!(!console.contains("Traceback"), "the writer has failed:\n{console}");
        console.lines().filter_map(|line| line.strip_prefix("acknowledged ")?.trim().parse().ok()).max().unwrap_or(0)
    }

    pub(super) fn wait_for_progress(&self) {
        let goal = self.acknowledged() + 5;
        until(&format!("record {goal} is acknowledged"), TIMEOUT, || {
            crate::pause(Duration::from_millis(250));
            let last = self.acknowledged();
            if last >= goal { Ok(()) } else { Err(format!("record {last}")) }
        });
    }

    /// Stops the program, and returns the number of the last acknowledged record.
    pub(super) fn stop(self, guest: &Guest) -> usize {
        guest.sh("kill $(cat /run/writer.pid)");
        guest.wait("! kill -0 $(cat /run/writer.pid)");
        self.acknowledged()
    }
}

/// A command that succeeds if `path` starts with the records 1 to `count`.
pub(super) fn has_records(path: &str, count: usize) -> String {
    format!("seq {count} >/run/expected && head -c {} {path} | tr -d '\\0' | diff /run/expected -", count * 4096)
}
