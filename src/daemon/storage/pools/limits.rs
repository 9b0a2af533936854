//! What the daemon's options forbid the directory pools of this node, to protect the machine's other programs.

use std::path::Path;
use std::sync::OnceLock;

use shimai_io::file_system_kind::FileSystemId;

use super::PoolError;
use crate::host::arguments::{Arguments, KeepFree};

/// The system's root directory. In a container that shares the host's processes, only the second path leads there.
const SYSTEM_ROOTS: [&str; 2] = ["/", "/proc/1/root"];

static OF_DAEMON: OnceLock<PoolLimits> = OnceLock::new();

#[derive(Clone, Debug, Default)]
pub(crate) struct PoolLimits {
    keep_free: Vec<KeepFree>,
    dedicated: Vec<String>,
    allows_unsafe: bool,
}

impl PoolLimits {
    pub(crate) fn new(options: &Arguments) -> Self {
        Self {
            keep_free: options.keep_free.clone(),
            dedicated: options.dedicated_pool.clone(),
            allows_unsafe: options.allow_unsafe_pools,
        }
    }

    /// Makes these the limits of all pools of this process.
    pub(crate) fn install(self) {
        for absent in self.keep_free.iter().filter(|it| matches!(shimai_io::files::is_dir(&it.directory), Ok(false))) {
            tracing::warn!("--keep-free has no effect until the directory {} exists", absent.directory.display());
        }
        OF_DAEMON.get_or_init(|| self);
    }

    pub(super) fn installed() -> Self {
        OF_DAEMON.get().cloned().unwrap_or_default()
    }

    /// Whether this daemon has `--allow-unsafe-pools`.
    pub(crate) fn allow_unsafe_pools() -> bool {
        OF_DAEMON.get().is_some_and(|limits| limits.allows_unsafe)
    }

    /// The bytes that must stay free on the file system of `path`, which has `total` bytes.
    pub(super) fn reserve(&self, path: &Path, total: u64) -> u64 {
        let applicable = self.keep_free.iter().filter(|it| share_file_system(&it.directory, path));
        applicable.map(|it| total / 100 * u64::from(it.percent)).max().unwrap_or(0)
    }

    /// Refuses to set up a dedicated pool in the empty mount point of its disk.
    pub(super) fn check_disk(&self, pool: &str, path: &Path) -> Result<(), PoolError> {
        let is_dedicated = self.dedicated.iter().any(|it| it == pool);
        // On an image-based system, `/mnt` is a link into `/var`.
        let mut system = SYSTEM_ROOTS.iter().flat_map(|root| ["", "var"].map(|it| Path::new(root).join(it)));
        if is_dedicated && system.any(|it| share_file_system(&it, path)) {
            return Err(PoolError::OnSystemDisk { pool: pool.to_owned(), path: path.to_owned() });
        }
        Ok(())
    }
}

fn share_file_system(one: &Path, other: &Path) -> bool {
    FileSystemId::of(one).is_some_and(|id| Some(id) == FileSystemId::of(other))
}
