//! The warnings that a volume command prints about the places to which it has put data.

use std::sync::Arc;

use crate::cluster::catalog::{self, Disk, VolumeCommand};
use crate::cluster::state::{ClusterState, MemberKind};
use crate::daemon::storage::pools;
use crate::daemon::storage::probe;
use crate::manager::Manager;

/// What was found before a command that gives a volume new disks or hosts.
pub(super) struct PlacementCheck<'a> {
    before: &'a ClusterState,
    name: &'a str,
    is_rollback: bool,
    /// The possible new hosts whose mount point has files.
    nodes_with_files: Vec<&'a String>,
}

impl<'a> PlacementCheck<'a> {
    /// Inspects the mount points while they are still visible. Returns `None` for a command that places nothing.
    pub(super) async fn begin(manager: &Manager, before: &'a ClusterState, command: &'a VolumeCommand) -> Option<Self> {
        use VolumeCommand as V;
        let mount_of = |name: &str| Some(&before.catalog().volumes.get(name)?.mount.as_ref()?.directory);
        let (name, directory) = match command {
            V::Create { volume, .. } | V::Clone { volume, .. } => (&volume.name, volume.mount.as_ref()),
            V::AddCopy { name, .. } | V::ReplaceDisk { name, .. } => (name, mount_of(name)),
            V::Rollback { name, .. } => (name, None),
            _ => return None,
        };
        let (volume, mut nodes_with_files) = (before.catalog().volumes.get(name), Vec::new());
        for (node, member) in &before.members {
            let is_candidate = member.kind == MemberKind::Node && volume.is_none_or(|it| it.host(node).is_none());
            if let Some(directory) = directory.filter(|_| is_candidate && catalog::is_online(before, node))
                && probe::has_files_in(manager, node, directory).await
            {
                nodes_with_files.push(node);
            }
        }
        Some(Self { before, name, is_rollback: matches!(command, V::Rollback { .. }), nodes_with_files })
    }

    /// Returns the warnings once the command has succeeded.
    pub(super) async fn warnings(self, manager: &Arc<Manager>) -> Vec<String> {
        let (name, state) = (self.name, manager.consensus().latest());
        let Some(volume) = state.catalog().volumes.get(name) else { return Vec::new() };
        let has_new_disk = |pool: &str, node: &str| {
            let disk = volume.copies.get(node).map(|copy| &copy.disk);
            disk.is_some_and(|disk| disk.pool.as_deref() == Some(pool)) && disk != self.old_disk(node)
        };
        let hazards = pools::hazards(manager, has_new_disk).await;
        let mut lines: Vec<String> = hazards.iter().map(pools::warning_line).collect();
        for (node, copy) in volume.hosts() {
            if let Some(mount) = volume.mount.as_ref().filter(|_| self.nodes_with_files.contains(&node)) {
                let directory = &mount.directory;
                lines.push(format!(
                    "WARNING: {directory} on {node} is not empty, and {name} hides those files while it is mounted there; \
                     they are not replicated, so copy what you need into the volume"
                ));
            }
            let adopted = self.old_disk(node).filter(|disk| self.is_rollback && disk.pool.is_none());
            if let (Some(Disk { path: old, .. }), Disk { pool: Some(pool), path: new, .. }) = (adopted, &copy.disk) {
                lines.push(format!(
                    "WARNING: {name} on {node} has moved from the adopted disk {old} to {new} in pool {pool}; to use \
                     another pool, run `shimai volume replace-disk {name} {node} --pool POOL`"
                ));
            }
        }
        lines
    }

    fn old_disk(&self, node: &str) -> Option<&Disk> {
        Some(&self.before.catalog().volumes.get(self.name)?.copies.get(node)?.disk)
    }
}
