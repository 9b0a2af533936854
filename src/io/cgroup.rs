//! Control groups of version 2: processes that stay together however they fork, leave their session or wipe their environment.
//!
//! Source: the kernel's `Documentation/admin-guide/cgroup-v2.rst`.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::files;

/// Where the hierarchy is mounted: alone, or beside those of version 1.
const ROOTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];

const PROCESSES: &str = "cgroup.procs";

/// A child cgroup of this process's cgroup. It need not exist.
#[derive(Clone, Debug)]
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// The cgroup `name` of the owner identified by the directory `owner`; several owners may share a parent cgroup.
    /// `None` if no v2 hierarchy is mounted.
    #[must_use]
    pub fn of(owner: &Path, name: &str) -> Option<Self> {
        Some(Self(own_directory()?.join(prefix(owner) + &name.replace('/', "_"))))
    }

    /// Kills all processes in the cgroups of an owner that has exited, and removes the cgroups. Waits at most a second
    /// for each.
    #[expect(clippy::disallowed_methods, reason = "processes that are not our children cannot be waited for")]
    pub fn clear_all_of(owner: &Path) {
        let entries = own_directory().and_then(|dir| fs::read_dir(dir).ok()).into_iter().flatten().flatten();
        let prefix = prefix(owner);
        for entry in entries.filter(|entry| entry.file_name().as_bytes().starts_with(prefix.as_bytes())) {
            let group = Self(entry.path());
            for _ in (0..100).take_while(|_| files::may_exist(&group.0)) {
                group.kill();
                std::thread::sleep(Duration::from_millis(10));
                group.remove_if_empty();
            }
        }
    }

    /// Creates the cgroup and moves this process, and so its future children, into it.
    ///
    /// # Errors
    /// The hierarchy is not writable.
    pub fn enter(&self) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        fs::write(self.0.join(PROCESSES), "0")
    }

    /// The processes in the cgroup that are visible in this PID namespace.
    pub fn processes(&self) -> Result<Vec<Pid>, files::ReadError> {
        let lines = files::read_attribute(&self.0.join(PROCESSES))?.unwrap_or_default();
        Ok(lines.lines().filter_map(|line| line.parse().ok()).filter(|number| *number > 0).map(Pid::from_raw).collect())
    }

    /// Sends SIGKILL to every process currently in the cgroup, if their list can be read.
    pub fn kill(&self) {
        self.processes().into_iter().flatten().for_each(|process| _ = kill(process, Signal::SIGKILL));
    }

    /// Removes the cgroup unless it contains processes.
    pub fn remove_if_empty(&self) {
        let _ = fs::remove_dir(&self.0);
    }
}

fn own_directory() -> Option<PathBuf> {
    let lines = fs::read_to_string("/proc/self/cgroup").ok()?;
    let own = lines.lines().find_map(|line| line.strip_prefix("0::/"))?;
    ROOTS.iter().map(|root| Path::new(root).join(own)).find(|dir| files::may_exist(&dir.join("cgroup.controllers")))
}

fn prefix(owner: &Path) -> String {
    let owner = fs::canonicalize(owner).unwrap_or_else(|_| owner.to_owned());
    format!("shimai-{:08x}-", crc32c::crc32c(owner.as_os_str().as_bytes()))
}
