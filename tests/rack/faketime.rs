//! Daemons with a calendar of their own, by libfaketime.

use crate::harness::tools::{run, tool};
use std::fs;
use std::path::Path;

/// What `LD_PRELOAD` has to name.
pub(crate) fn library() -> String {
    sweep();
    run(tool("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]))
}

/// A process that is killed leaves the library's shared memory behind, under its id; the next one with that id would not start.
pub(crate) fn sweep() {
    for entry in fs::read_dir("/dev/shm").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let process = ["faketime_shm_", "sem.faketime_sem_"].iter().find_map(|prefix| name.strip_prefix(prefix));
        if process.is_some_and(|process| !Path::new("/proc").join(process).exists()) {
            // Another story may have been faster.
            let _ = fs::remove_file(entry.path());
        }
    }
}
