//! The warnings that a volume command prints about the places to which it has put data.

use std::collections::BTreeMap;
use std::sync::Arc;

use shimai_api::view::PoolView;
use shimai_api::{Action, Warning};
use shimai_cluster::catalog::{self, Disk, Volume};
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_manager::Manager;

use super::context::Context;
use crate::storage::pools;
use crate::storage::volumes::definition::ignored_options;

/// A command that gives a volume new disks.
pub(super) struct PlacementCheck<'a> {
    before: &'a ClusterState,
    name: &'a str,
    is_rollback: bool,
}

impl<'a> PlacementCheck<'a> {
    /// Returns `None` for a command that places nothing.
    pub(super) fn of(before: &'a ClusterState, action: &'a Action) -> Option<Self> {
        let is_rollback = matches!(action, Action::Rollback(_));
        let places = matches!(action, Action::CreateVolume(_) | Action::AddCopy(_) | Action::ReplaceDisk(_));
        Some(Self { before, name: action.volume().filter(|_| places || is_rollback)?, is_rollback })
    }

    /// Adds the warnings once the command has succeeded. Shared storage shows only when it has a disk of each node.
    pub(super) async fn warn(self, context: &Context, manager: &Arc<Manager>) {
        let name = self.name;
        let state = manager.consensus().latest();
        let Some(volume) = state.catalog.volumes.get(name) else { return };
        let has_new_disk = |pool: &str, node: &str| {
            let disk = volume.copies.get(node).map(|copy| &copy.disk);
            disk.is_some_and(|disk| disk.pool.as_deref() == Some(pool)) && disk != self.old_disk(node)
        };
        pools::warnings(manager, has_new_disk).await.into_iter().for_each(|warning| context.warn(warning));
        for (node, copy) in volume.hosts() {
            let adopted = self.old_disk(node).filter(|disk| self.is_rollback && disk.pool.is_none());
            if let (Some(Disk { path: old, .. }), Disk { pool: Some(pool), path: new, .. }) =
                (adopted.cloned(), copy.disk.clone())
            {
                context.warn(Warning::AdoptedDiskLeft { volume: name.into(), node: node.clone(), old, new, pool });
            }
        }
    }

    fn old_disk(&self, node: &str) -> Option<&Disk> {
        Some(&self.before.catalog.volumes.get(self.name)?.copies.get(node)?.disk)
    }
}

/// Warns of each option that a command has set without effect, or has deprived of its effect.
pub(super) fn warn_of_ignored_options(context: &Context, before: &ClusterState, after: &ClusterState, name: &str) {
    let [old, Some(new)] = [before, after].map(|state| state.catalog.volumes.get(name)) else { return };
    if old.is_none_or(|old| old.options != new.options || !old.is_multi_copy) {
        for option in ignored_options(new) {
            context.warn(Warning::OptionHasNoEffect { volume: name.into(), option: option.into() });
        }
    }
}

/// Warns of the copies that a command has left out.
pub(super) fn warn_of_absent_copies(context: &Context, state: &ClusterState, name: &str) {
    let Some(volume) = state.catalog.volumes.get(name) else { return };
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
