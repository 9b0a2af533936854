//! A disk that fails or hangs on demand: a file served by nbdkit with its error filter, and exposed by nbdfuse.
//!
//! ```text
//!   shimaid ──► volume (FUSE) ──► nbdfuse ──► nbdkit --filter=error ──► disk.img, which the tests read
//!                                                    ▲ "fail", while it exists
//! ```

use super::tools::{kill, output, run, spawn, tool};
use super::wait::{SHORT, until};
use nix::sys::signal::{Signal, kill as signal};
use nix::unistd::Pid;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;
use tempfile::TempDir;

/// A disk that fails or hangs on demand. Create it before the cluster that uses it, so that it is dropped later.
pub(crate) struct FailingDisk {
    server: Child,
    fuse: Child,
    dir: TempDir,
}

impl FailingDisk {
    /// Creates a healthy disk of `bytes` bytes.
    pub(crate) fn new(bytes: u64) -> Self {
        let dir = TempDir::new().expect("a temporary directory can be created");
        let [file, socket, volume, log] =
            ["disk.img", "nbdkit.sock", "volume", "log"].map(|name| dir.path().join(name));
        super::disks::make_sparse(&file, bytes);
        fs::write(&volume, "").expect("the directory is writable");
        let mut nbdkit = tool("nbdkit");
        nbdkit.args(["--foreground", "--filter=error", "--unix"]).arg(&socket).arg("file").arg(&file);
        nbdkit.args(["error=EIO", "error-rate=100%"]).arg(format!("error-file={}", trigger_file(dir.path()).display()));
        let server = spawn(&mut nbdkit, &log);
        until("nbdkit listens", SHORT, || if socket.exists() { Ok(()) } else { Err("no socket") });
        let fuse = start_nbdfuse(dir.path(), bytes);
        Self { server, fuse, dir }
    }

    /// Returns the path that a node uses as its disk.
    pub(crate) fn volume(&self) -> PathBuf {
        self.dir.path().join("volume")
    }

    /// Returns the underlying file, which stays readable while the disk fails.
    pub(crate) fn contents(&self) -> PathBuf {
        self.dir.path().join("disk.img")
    }

    /// Makes every read and write fail until `repair`.
    pub(crate) fn fail(&self) {
        fs::write(trigger_file(self.dir.path()), "").expect("the directory is writable");
    }

    /// Makes every operation hang until `resume`, including open.
    pub(crate) fn hang(&self) {
        self.signal_fuse(Signal::SIGSTOP);
        let tasks = format!("/proc/{}/task", self.fuse.id());
        // Each thread keeps running until the signal reaches it.
        until("nbdfuse has stopped", SHORT, || {
            let tasks = fs::read_dir(&tasks).expect("it runs").flatten();
            let states = tasks.map(|task| fs::read_to_string(task.path().join("stat")).unwrap_or_default());
            states.into_iter().find(|stat| !stat.contains(") T ")).map_or(Ok(()), Err)
        });
    }

    /// Ends a `hang`.
    pub(crate) fn resume(&self) {
        self.signal_fuse(Signal::SIGCONT);
    }

    /// Simulates a power loss: drops pending requests and the kernel's cache, then makes the disk work again.
    pub(crate) fn lose_power(&mut self) {
        kill(&mut self.fuse);
        run(tool("fusermount3").args(["-u", "-z"]).arg(self.volume()));
        let bytes = fs::metadata(self.contents()).expect("the directory is writable").len();
        self.fuse = start_nbdfuse(self.dir.path(), bytes);
    }

    fn signal_fuse(&self, which: Signal) {
        let process = i32::try_from(self.fuse.id()).expect("process ids are small");
        signal(Pid::from_raw(process), which).expect("nbdfuse is our child");
    }

    /// Ends the errors started by `fail`.
    pub(crate) fn repair(&self) {
        fs::remove_file(trigger_file(self.dir.path())).expect("the trigger file exists");
    }
}

impl Drop for FailingDisk {
    fn drop(&mut self) {
        // Each process may already have exited.
        let _ = output(tool("fusermount3").args(["-u", "-z"]).arg(self.volume()));
        kill(&mut self.fuse);
        kill(&mut self.server);
    }
}

/// Starts nbdfuse on nbdkit's socket, and waits until the file appears.
fn start_nbdfuse(dir: &Path, bytes: u64) -> Child {
    let [socket, volume, log] = ["nbdkit.sock", "volume", "log"].map(|name| dir.join(name));
    let fuse = spawn(tool("nbdfuse").arg(&volume).arg("--unix").arg(&socket), &log);
    until("nbdfuse shows the disk", SHORT, || match fs::metadata(&volume) {
        Ok(metadata) if metadata.len() == bytes => Ok(()),
        other => Err(format!("{other:?}: {}", fs::read_to_string(&log).unwrap_or_default())),
    });
    fuse
}

fn trigger_file(dir: &Path) -> PathBuf {
    dir.join("fail")
}
