//! Gives daemons their own wall clock with libfaketime.

use crate::harness::tools::{run, tool};
use std::fs;
use std::path::Path;

/// Returns the value for `LD_PRELOAD`.
pub(crate) fn library() -> String {
    remove_stale_memory();
    run(tool("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]))
}

/// Removes the libfaketime shared memory of killed processes. It is named by PID, and would keep a new process with
/// that PID from starting.
pub(crate) fn remove_stale_memory() {
    for entry in fs::read_dir("/dev/shm").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let process = ["faketime_shm_", "sem.faketime_sem_"].iter().find_map(|prefix| name.strip_prefix(prefix));
        if process.is_some_and(|process| !Path::new("/proc").join(process).exists()) {
            // Another test may have removed it first.
            let _ = fs::remove_file(entry.path());
        }
    }
}
