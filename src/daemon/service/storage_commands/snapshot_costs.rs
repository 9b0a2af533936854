//! Tells the operator how much a snapshot stores, and raises the catalog level if that lets later ones store less.

use std::collections::BTreeMap;
use std::sync::Arc;

use shimai_api::Note;
use shimai_cluster::catalog::{self, DiskId, Snapshot};
use shimai_io::task::boxed;
use shimai_manager::{Manager, SupportedLevel};
use tokio::task::JoinSet;

use super::context::Context;
use crate::storage::snapshots::Cost;

/// What the next snapshots of some volumes will store.
#[derive(Default)]
pub(super) struct Forecast {
    /// The level that the change must require.
    pub(super) level: SupportedLevel,
    pub(super) notes: Vec<Note>,
    /// By volume, the nodes that will store no layers, as far as they have replied.
    pub(super) copying: BTreeMap<String, Vec<String>>,
}

impl Forecast {
    pub(super) async fn of(manager: &Arc<Manager>, volumes: impl Iterator<Item = &String>) -> Self {
        let state = manager.consensus().latest();
        let level = manager.supported_level().await;
        let mut forecast = Self::default();
        for (name, volume) in volumes.filter_map(|name| state.catalog().volumes.get_key_value(name)) {
            let mut copying = Vec::from_iter(volume.copies.keys().cloned());
            let asked = copying.iter().filter(|node| level.has_layers() && catalog::is_online(&state, node));
            let mut costs = ask(manager, name, asked.map(|node| (node, None))).await;
            copying.retain(|node| match costs.get(node) {
                Some(cost) => matches!(cost, Cost::Copy { begins_chain: false, .. }),
                None => !level.has_layers(),
            });
            costs.retain(|node, _| !copying.contains(node));
            for (since, (nodes, bytes)) in group(costs) {
                let volume = name.clone();
                forecast.level = level;
                forecast.notes.push(match since {
                    Some(since) => Note::NextSnapshotIsLayer { volume, nodes, since, bytes },
                    None => Note::NextSnapshotIsCopy { volume, nodes, bytes },
                });
            }
            forecast.copying.insert(name.clone(), copying);
        }
        forecast
    }
}

/// Adds the notes about what a finished snapshot takes.
pub(super) async fn note_stored(context: &Context, manager: &Arc<Manager>, volume: &str, snapshot: &Snapshot) {
    let parts = snapshot.parts.iter().map(|(node, part)| (node, Some(part.disk.id)));
    for (since, (nodes, bytes)) in group(ask(manager, volume, parts).await) {
        context.note(match since {
            Some(since) => Note::SnapshotIsLayer { nodes, since, bytes },
            None => Note::SnapshotIsCopy { nodes, bytes },
        });
    }
}

/// Asks the nodes at once, and returns the replies by node.
async fn ask(
    manager: &Arc<Manager>,
    volume: &str,
    parts: impl Iterator<Item = (&String, Option<DiskId>)>,
) -> BTreeMap<String, Cost> {
    let mut calls = JoinSet::new();
    for (node, part) in parts {
        let (manager, node, volume) = (Arc::clone(manager), node.clone(), volume.to_owned());
        calls.spawn(boxed(async move { Cost::ask(&manager, &node, &volume, part).await.map(|cost| (node, cost)) }));
    }
    calls.join_all().await.into_iter().flatten().collect()
}

/// By the parent's name, the nodes that store data and the most that one of them takes.
fn group(costs: BTreeMap<String, Cost>) -> BTreeMap<Option<String>, (Vec<String>, u64)> {
    let mut groups = BTreeMap::<_, (Vec<String>, u64)>::new();
    for (node, cost) in costs {
        let (since, bytes) = match cost {
            Cost::Shared => continue,
            Cost::Copy { bytes, .. } => (None, bytes),
            Cost::Changes { since, bytes } => (Some(since), bytes),
        };
        let (nodes, most) = groups.entry(since).or_default();
        nodes.push(node);
        *most = bytes.max(*most);
    }
    groups
}
