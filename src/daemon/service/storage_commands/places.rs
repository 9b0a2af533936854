//! Finds the pools and mount points that a change newly uses, and asks their nodes whether that does harm.
//!
//! Only a plan knows which nodes it chooses, so the places come from its result and not from the request.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use shimai_api::Warning;
use shimai_cluster::catalog::{self, Catalog, Disk, Edit, Volume};
use shimai_io::task::spawn_blocking;
use shimai_manager::Manager;

use crate::storage::{pools, probe};

/// Something on one node that a volume has not used before.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    Pool {
        pool: String,
        node: String,
    },
    MountPoint {
        volume: String,
        directory: String,
        node: String,
        /// The path on this node from which `volume create --from` fills the volume.
        source: Option<String>,
    },
}

/// The places that `edit` adds to the volumes.
pub(super) fn added_by(edit: &Edit<'_>) -> BTreeSet<Place> {
    let before: &Catalog = &edit.state.catalog;
    let mut added = BTreeSet::new();
    for (name, volume) in &edit.catalog.volumes {
        let old = before.volumes.get(name);
        if old != Some(volume) {
            added.extend(added_to(name, old, volume));
        }
    }
    added
}

fn added_to(name: &str, old: Option<&Volume>, new: &Volume) -> Vec<Place> {
    let known = old.map(hosts).unwrap_or_default();
    let intent = catalog::restore_intent(new);
    let mount_point = new.mount.as_ref().map(|mount| &mount.directory).or_else(|| intent?.mount.as_ref());
    let mut added = Vec::new();
    for (node, pool) in hosts(new).into_iter().filter(|host| !known.contains(host)) {
        added.extend(pool.map(|pool| Place::Pool { pool: pool.clone(), node: node.clone() }));
        // The node of an adopted disk has hosted the resource before.
        let is_adopted = pool.is_none() && new.copies.contains_key(node);
        let is_new_host = !is_adopted && known.iter().all(|(other, _)| *other != node);
        if let Some(directory) = mount_point.filter(|_| is_new_host) {
            let source = intent.filter(|it| it.import.is_some() && it.node == *node).map(|it| it.backup.clone());
            let directory = directory.clone();
            added.push(Place::MountPoint { volume: name.into(), directory, node: node.clone(), source });
        }
    }
    added
}

/// The present and the planned hosts of a volume, each with the pool of its disk.
fn hosts(volume: &Volume) -> BTreeSet<(&String, Option<&String>)> {
    let present = volume.hosts().map(|(node, host)| (node, Some(&host.disk)));
    let planned = volume.operation.iter().flat_map(|operation| operation.nodes.iter().chain(&operation.late_nodes));
    let planned = planned.map(|(node, progress)| (node, progress.new_disk.as_ref()));
    present
        .chain(planned)
        .map(|(node, disk): (_, Option<&Disk>)| (node, disk.and_then(|it| it.pool.as_ref())))
        .collect()
}

/// The harms of the places whose nodes were asked.
#[derive(Debug, Default)]
pub(super) struct Inspections(BTreeMap<Place, Vec<Warning>>);

impl Inspections {
    /// Returns `None` unless all these places were inspected.
    pub(super) fn harms(&self, places: &BTreeSet<Place>) -> Option<Vec<Warning>> {
        places.iter().map(|place| self.0.get(place).cloned()).collect::<Option<Vec<_>>>().map(|all| all.concat())
    }

    pub(super) async fn inspect(&mut self, manager: &Arc<Manager>, places: &BTreeSet<Place>) {
        for place in places {
            if !self.0.contains_key(place) {
                self.0.insert(place.clone(), place.harms(manager).await);
            }
        }
    }
}

impl Place {
    /// A node that is offline adds none.
    async fn harms(&self, manager: &Arc<Manager>) -> Vec<Warning> {
        let state = manager.consensus().latest();
        match self.clone() {
            Self::Pool { node, .. } | Self::MountPoint { node, .. } if !catalog::is_online(&state, &node) => Vec::new(),
            Self::Pool { pool, node } => {
                let Some(kind) = state.catalog.pool_kind(&pool) else { return Vec::new() };
                pools::harms(manager, &pool, kind, &node).await
            }
            Self::MountPoint { volume, directory, node, source } => {
                let hides_files =
                    probe::has_files_in(manager, &node, &directory).await && !is_source(&directory, source).await;
                Vec::from_iter(hides_files.then_some(Warning::FilesHidden { directory, node, volume }))
            }
        }
    }
}

/// Whether the files in a mount point are those that the volume gets. An import runs on the node that has received its request.
async fn is_source(directory: &str, source: Option<String>) -> bool {
    let Some(source) = source else { return false };
    let directory = directory.to_owned();
    let real = |path: &str| Path::new(path).canonicalize().ok();
    spawn_blocking(move || real(&source).is_some_and(|source| Some(source) == real(&directory))).await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use shimai_cluster::catalog::Mount;

    use super::*;

    fn mounted_volume(copies: &[(&str, Option<&str>)]) -> Volume {
        let mut volume = Volume::default();
        volume.mount = Some(Mount { directory: "/srv".into(), ..Mount::default() });
        for (node, pool) in copies {
            volume.copies.entry((*node).into()).or_default().disk.pool = pool.map(str::to_owned);
        }
        volume
    }

    #[test]
    fn only_a_new_host_or_a_new_pool_is_a_place() {
        let old = mounted_volume(&[("a", Some("one")), ("b", Some("one"))]);
        let new = mounted_volume(&[("a", Some("one")), ("b", Some("two")), ("c", Some("one")), ("adopted", None)]);
        let expected = [
            Place::Pool { pool: "two".into(), node: "b".into() },
            Place::Pool { pool: "one".into(), node: "c".into() },
            Place::MountPoint { volume: "data".into(), directory: "/srv".into(), node: "c".into(), source: None },
        ];
        assert_eq!(added_to("data", Some(&old), &new), expected);
    }
}
