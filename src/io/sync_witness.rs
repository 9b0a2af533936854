//! A process that finds out whether a buffered disk has lost writes, if the daemon dies.
//!
//! Linux reports a failed writeback once to each open file, and not at all to one that is opened after another has received it. A
//! daemon that dies during a sync can receive the error without acting on it, and the next daemon's syncs would then succeed. So a
//! *witness* holds the disk open too. When the daemon is gone, it syncs the disk, and removes its *marker* file only if that succeeds.
//!
//! Invariant: the marker exists before the daemon writes to the disk, so a witness that is killed or hangs counts as a failed sync.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use crate::block_file::{BlockFile, Punted};
use crate::{clock, files, random};

/// The name under which the daemon's program is [`run_sync_witness`].
pub const SYNC_WITNESS: &str = "sync-witness";

/// How long a detach waits for the witness to close the disk. That takes longer only on a hung file system.
const EXIT_TIMEOUT: Duration = Duration::from_millis(250);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The directory with the markers of all resources. It is beside their resume files, and no resource has this name.
pub const MARKERS: &str = "~buffered";

/// The directory with the markers of the resource that has this `resume_file`.
pub fn markers(resume_file: &Path) -> PathBuf {
    resume_file.with_file_name(MARKERS).join(resume_file.file_name().unwrap_or_default())
}

/// True if every witness of a resource has synced its disk, or if there was none.
pub fn have_all_synced(resume_file: &Path) -> bool {
    files::list(&markers(resume_file)).is_ok_and(|markers| markers.is_empty())
}

/// The daemon's side of a witness. Dropping it has the same effect as the daemon's death.
#[derive(Debug)]
pub struct SyncWitness {
    marker: PathBuf,
    /// `None` if the process could not be started. The marker then stays.
    process: Option<Child>,
}

impl SyncWitness {
    /// Starts a witness for a disk, unless that has no writeback because it uses direct I/O or is in memory.
    ///
    /// # Errors
    /// The marker cannot be created.
    pub fn start(disk: &BlockFile, resume_file: &Path) -> io::Result<Option<Self>> {
        if disk.is_direct() || disk.punted() == Punted::All {
            return Ok(None);
        }
        let directory = std::path::absolute(markers(resume_file))?;
        let marker = directory.join(format!("{:016x}", random::random_u64()?));
        fs::create_dir_all(directory)?;
        File::create(&marker)?;
        let process = spawn(disk, &marker).inspect_err(|error| {
            let path = disk.path().display();
            tracing::warn!(
                "cannot start {SYNC_WITNESS} for {path}, so block devices fail if the daemon crashes: {error}"
            );
        });
        Ok(Some(Self { marker, process: process.ok() }))
    }

    /// Ends the witness without a sync, because the daemon has acted on all errors of the disk and closes it.
    pub fn dismiss(self) {
        // A marker that stays only keeps devices from continuing after a crash.
        let _ = fs::remove_file(&self.marker);
        let Some(mut process) = self.process else { return };
        let _ = process.kill();
        let deadline = clock::now() + EXIT_TIMEOUT;
        while matches!(process.try_wait(), Ok(None)) {
            if clock::now() >= deadline {
                let _ = std::thread::Builder::new().name(SYNC_WITNESS.to_owned()).spawn(move || process.wait());
                return;
            }
            clock::pause(EXIT_POLL_INTERVAL);
        }
    }
}

fn spawn(disk: &BlockFile, marker: &Path) -> io::Result<Child> {
    // A duplicate of the descriptor would share the daemon's errors, and its lock.
    let own = File::open(format!("/proc/self/fd/{}", disk.descriptor().as_raw_fd()))?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0(SYNC_WITNESS).arg(marker).current_dir("/");
    // In a process group of its own, it is not killed together with the daemon.
    command.process_group(0).stdin(Stdio::piped()).stdout(own).stderr(Stdio::null()).spawn()
}

/// `MARKER`: the process of a [`SyncWitness`]. Its standard output is the disk, and the daemon holds the other end of its input.
pub fn run_sync_witness(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let marker = arguments.next().unwrap_or_default();
    // The name would be `exe`.
    let _ = nix::sys::prctl::set_name(c"sync-witness");
    sync_after_end(io::stdin(), io::stdout(), marker.as_ref()).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn sync_after_end(mut daemon: impl Read, disk: impl AsFd, marker: &Path) -> io::Result<()> {
    io::copy(&mut daemon, &mut io::sink())?;
    nix::unistd::fdatasync(disk)?;
    fs::remove_file(marker)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_is_removed_only_after_a_successful_sync() {
        let directory = tempfile::tempdir().unwrap();
        let resume_file = directory.path().join("data");
        let marker = markers(&resume_file).join("1");
        assert!(have_all_synced(&resume_file));
        fs::create_dir_all(markers(&resume_file)).unwrap();
        let disk = File::create(&marker).unwrap();
        // A pipe cannot be synced.
        let (failing_disk, _) = io::pipe().unwrap();
        assert!(sync_after_end(io::empty(), failing_disk, &marker).is_err());
        assert!(!have_all_synced(&resume_file) && have_all_synced(&directory.path().join("other")));
        sync_after_end(io::empty(), disk, &marker).unwrap();
        assert!(have_all_synced(&resume_file));
    }
}
