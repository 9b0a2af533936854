//! Finds the file system that the agent `mount` has mounted from a replicated volume, and its users.

use std::path::{Path, PathBuf};

use super::AgentHost;
use super::mount_table::mounts;
use super::mount_users::users;

/// Returns the block device and the mount point of a resource's volume 0, if the cluster has mounted it on this node.
/// `run_dir` is the daemon's run directory. It blocks.
#[must_use]
pub fn mounted_at(run_dir: &Path, resource: &str) -> Option<(PathBuf, PathBuf)> {
    let host = AgentHost { run: run_dir.join("agents"), daemon: run_dir.into(), ..AgentHost::default() };
    let device = host.disk(resource, None).ok()?.device()?;
    let mount = mounts().into_iter().find(|mount| Path::new(&mount.source) == device)?;
    Some((device, mount.directory))
}

/// Returns the processes that use what is mounted at or below `directory`, each as `NAME (PID)`. It blocks.
#[must_use]
pub fn mount_users(directory: &Path) -> Vec<String> {
    users(directory).into_iter().map(|user| format!("{} ({})", user.name, user.process)).collect()
}
