//! The warnings that a volume command prints about the places to which it has put data.

use std::collections::BTreeMap;
use std::sync::Arc;

use shimai_api::view::PoolView;
use shimai_api::{Action, Warning};
use shimai_cluster::catalog::{self, Disk, Volume};
use shimai_cluster::commands::Hazard;
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_manager::Manager;

use super::context::Context;
use crate::storage::pools;
use crate::storage::probe;
use crate::storage::volumes::definition::ignored_options;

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
    pub(super) async fn begin(manager: &Manager, before: &'a ClusterState, action: &'a Action) -> Option<Self> {
        let mount_of = |name: &str| Some(&before.catalog().volumes.get(name)?.mount.as_ref()?.directory);
        let name = action.volume()?;
        let directory = match action {
            Action::CreateVolume(request) => request.mount.as_ref(),
            Action::AddCopy(_) | Action::ReplaceDisk(_) => mount_of(name),
            Action::Rollback(_) => None,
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
        Some(Self { before, name, is_rollback: matches!(action, Action::Rollback(_)), nodes_with_files })
    }

    /// Adds the warnings once the command has succeeded.
    pub(super) async fn warn(self, context: &Context, manager: &Arc<Manager>) {
        let (name, state) = (self.name, manager.consensus().latest());
        let Some(volume) = state.catalog().volumes.get(name) else { return };
        let has_new_disk = |pool: &str, node: &str| {
            let disk = volume.copies.get(node).map(|copy| &copy.disk);
            disk.is_some_and(|disk| disk.pool.as_deref() == Some(pool)) && disk != self.old_disk(node)
        };
        warn_of_hazards(context, pools::hazards(manager, has_new_disk).await);
        for (node, copy) in volume.hosts() {
            if let Some(mount) = volume.mount.as_ref().filter(|_| self.nodes_with_files.contains(&node)) {
                let directory = mount.directory.clone();
                context.warn(Warning::FilesHidden { directory, node: node.clone(), volume: name.into() });
            }
            let adopted = self.old_disk(node).filter(|disk| self.is_rollback && disk.pool.is_none());
            if let (Some(Disk { path: old, .. }), Disk { pool: Some(pool), path: new, .. }) =
                (adopted.cloned(), copy.disk.clone())
            {
                context.warn(Warning::AdoptedDiskLeft { volume: name.into(), node: node.clone(), old, new, pool });
            }
        }
    }

    fn old_disk(&self, node: &str) -> Option<&Disk> {
        Some(&self.before.catalog().volumes.get(self.name)?.copies.get(node)?.disk)
    }
}

pub(super) fn warn_of_hazards(context: &Context, hazards: Vec<Hazard>) {
    for hazard in hazards {
        context.warn(Warning::PoolHazard { hazard: hazard.id.into(), description: hazard.sentence });
    }
}

/// Warns of each option that a command has set without effect, or has deprived of its effect.
pub(super) fn warn_of_ignored_options(context: &Context, before: &ClusterState, after: &ClusterState, name: &str) {
    let [old, Some(new)] = [before, after].map(|state| state.catalog().volumes.get(name)) else { return };
    if old.is_none_or(|old| old.options != new.options || !old.is_multi_copy) {
        for option in ignored_options(new) {
            context.warn(Warning::OptionHasNoEffect { volume: name.into(), option: option.into() });
        }
    }
}

/// Warns of the copies that a command has left out.
pub(super) fn warn_of_absent_copies(context: &Context, state: &ClusterState, name: &str) {
    let Some(volume) = state.catalog().volumes.get(name) else { return };
    for node in volume.copies.keys().filter(|node| volume.is_unprepared(node)) {
        let is_arbiter = state.members.get(node).is_some_and(|member| member.kind == MemberKind::Arbiter);
        context.warn(match is_arbiter {
            true => Warning::CopyOnArbiter { volume: name.into(), node: node.clone() },
            false => Warning::CopyAbsent { volume: name.into(), node: node.clone() },
        });
    }
}

/// Warns if the copies of a volume could be spread over more zones.
pub(super) fn warn_of_shared_zone(context: &Context, state: &ClusterState, name: &str) {
    if let Some((zone, nodes)) = catalog::crowded_zone(state, name) {
        context.warn(Warning::ZoneShared { volume: name.into(), zone, nodes });
    }
}

/// The warnings about the nodes that copy all of a volume for each snapshot. A pool without a measured usage causes none.
pub(super) fn of_snapshot_cost(name: &str, volume: &Volume, pools: &[PoolView]) -> Vec<Warning> {
    let mut by_alternatives = BTreeMap::<Vec<String>, Vec<String>>::new();
    for (node, copy) in &volume.copies {
        let names = |is_fast: bool| {
            let own = pools.iter().filter(|pool| pool.node == *node);
            let found = own.filter(|pool| pool.usage.as_ref().is_some_and(|it| it.has_fast_snapshots == is_fast));
            Vec::from_iter(found.map(|pool| pool.name.clone()))
        };
        // An adopted disk shares its blocks with no pool.
        if copy.disk.pool.as_ref().is_none_or(|pool| names(false).contains(pool)) {
            by_alternatives.entry(names(true)).or_default().push(node.clone());
        }
    }
    let warnings = by_alternatives.into_iter().map(|(pools, nodes)| match pools.is_empty() {
        true => Warning::SnapshotsAreCopies { volume: name.into(), nodes },
        false => Warning::SnapshotsAreAvoidableCopies { volume: name.into(), nodes, pools },
    });
    warnings.collect()
}

#[cfg(test)]
mod tests {
    use shimai_api::build;
    use shimai_api::view::PoolUsage;

    use super::*;

    #[test]
    fn node_without_fast_snapshots_is_named_with_its_own_fast_pools() {
        let mut volume = Volume::default();
        for node in ["a", "b", "c", "offline"] {
            volume.copies.entry(node.into()).or_default().disk.pool = Some("default".into());
        }
        let pools = [("a", "default", false), ("b", "default", false), ("b", "thin", true), ("c", "default", true)];
        let pools = pools.map(|(node, name, has_fast_snapshots)| {
            let usage = Some(build!(PoolUsage { has_fast_snapshots }));
            build!(PoolView { node: node.into(), name: name.into(), usage })
        });
        let one = |name: &str| vec![name.to_owned()];
        let expected = [
            Warning::SnapshotsAreCopies { volume: "data".into(), nodes: one("a") },
            Warning::SnapshotsAreAvoidableCopies { volume: "data".into(), nodes: one("b"), pools: one("thin") },
        ];
        assert_eq!(of_snapshot_cost("data", &volume, &pools), expected);
    }
}
