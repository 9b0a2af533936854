//! Control groups of version 2: processes that stay together however they fork, leave their session or wipe their environment.
//!
//! Source: the kernel's `Documentation/admin-guide/cgroup-v2.rst`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

/// Where the hierarchy is mounted: alone, or beside those of version 1.
const ROOTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];

const PROCESSES: &str = "cgroup.procs";

/// A group directly below that of this process. It need not exist.
#[derive(Clone, Debug)]
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// `None` where no hierarchy is mounted. The name has no slash.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let lines = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = lines.lines().find_map(|line| line.strip_prefix("0::/"))?;
        let mut folders = ROOTS.iter().map(|root| Path::new(root).join(own));
        folders.find(|folder| folder.join("cgroup.controllers").exists()).map(|folder| Self(folder.join(name)))
    }

    /// Where it is, or would be.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Moves this process into it, and so all that it starts from now on.
    ///
    /// # Errors
    /// The hierarchy is not ours to change.
    pub fn enter(&self) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        fs::write(self.0.join(PROCESSES), "0")
    }

    /// Who is in it, and can be seen from our namespace.
    #[must_use]
    pub fn processes(&self) -> Vec<Pid> {
        let lines = fs::read_to_string(self.0.join(PROCESSES)).unwrap_or_default();
        lines.lines().filter_map(|line| line.parse().ok()).filter(|number| *number > 0).map(Pid::from_raw).collect()
    }

    /// Removes it, unless somebody is in it.
    pub fn remove_if_empty(&self) {
        let _ = fs::remove_dir(&self.0);
    }
}
