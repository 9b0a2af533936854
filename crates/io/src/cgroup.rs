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

/// Where the hierarchy is mounted: alone, or beside those of version 1.
const ROOTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];

const PROCESSES: &str = "cgroup.procs";

/// A group directly below that of this process. It need not exist.
#[derive(Clone, Debug)]
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// One of the groups of whoever has that folder; several owners may run in one group. `None` where no hierarchy is mounted.
    #[must_use]
    pub fn of(owner: &Path, name: &str) -> Option<Self> {
        Some(Self(own_folder()?.join(prefix(owner) + &name.replace('/', "_"))))
    }

    /// Kills all that is in the groups of an owner that has ended, and removes them. It waits a second for each, at most.
    #[expect(clippy::disallowed_methods, reason = "others' children cannot be waited for")]
    pub fn clear_all_of(owner: &Path) {
        let entries = own_folder().and_then(|folder| fs::read_dir(folder).ok()).into_iter().flatten().flatten();
        let prefix = prefix(owner);
        for entry in entries.filter(|entry| entry.file_name().as_bytes().starts_with(prefix.as_bytes())) {
            let group = Self(entry.path());
            for _ in (0..100).take_while(|_| group.0.exists()) {
                group.kill();
                std::thread::sleep(Duration::from_millis(10));
                group.remove_if_empty();
            }
        }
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

    /// Kills who is in it now.
    pub fn kill(&self) {
        self.processes().into_iter().for_each(|process| _ = kill(process, Signal::SIGKILL));
    }

    /// Removes it, unless somebody is in it.
    pub fn remove_if_empty(&self) {
        let _ = fs::remove_dir(&self.0);
    }
}

fn own_folder() -> Option<PathBuf> {
    let lines = fs::read_to_string("/proc/self/cgroup").ok()?;
    let own = lines.lines().find_map(|line| line.strip_prefix("0::/"))?;
    ROOTS.iter().map(|root| Path::new(root).join(own)).find(|folder| folder.join("cgroup.controllers").exists())
}

fn prefix(owner: &Path) -> String {
    let owner = fs::canonicalize(owner).unwrap_or_else(|_| owner.to_owned());
    format!("shimai-{:08x}-", crc32c::crc32c(owner.as_os_str().as_bytes()))
}
