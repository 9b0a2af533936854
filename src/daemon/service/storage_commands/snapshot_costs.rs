//! Tells the operator how much a snapshot stores, and raises the catalog level if that lets later ones store less.

use std::collections::BTreeMap;
use std::sync::Arc;

use shimai_api::view::PoolView;
use shimai_api::{Note, Warning};
use shimai_cluster::catalog::{self, DiskId, Snapshot, Volume};
use shimai_io::task::boxed;
use shimai_manager::Manager;
use shimai_watch::storage_view;
use tokio::task::JoinSet;

use super::context::Context;
use crate::service::views::add_usage;
use crate::storage::snapshots::{Cost, Shortage};

/// What the next snapshots of some volumes will store.
#[derive(Default)]
pub(super) struct Forecast {
    notes: Vec<Note>,
    warnings: Vec<Warning>,
    /// The pools, with their usage.
    pub(super) pools: Vec<PoolView>,
    /// By volume, the nodes that will store no layers, as far as they have replied.
    pub(super) copying: BTreeMap<String, Vec<String>>,
}

impl Forecast {
    pub(super) async fn of(manager: &Arc<Manager>, volumes: impl Iterator<Item = &String>) -> Self {
        let state = manager.consensus().latest();
        let mut forecast = Self { pools: storage_view::of(&state).pools, ..Self::default() };
        add_usage(manager, &mut forecast.pools).await;
        for (name, volume) in volumes.filter_map(|name| state.catalog.volumes.get_key_value(name)) {
            let mut copying = Vec::from_iter(volume.copies.keys().cloned());
            let asked = copying.iter().filter(|node| catalog::is_online(&state, node));
            let mut costs = ask(manager, name, asked.map(|node| (node, None))).await;
            copying.retain(|node| matches!(costs.get(node), Some(Cost::Copy { begins_chain: false, .. })));
            let shortages =
                costs.iter().filter_map(|(node, cost)| may_not_fit(&forecast.pools, (name, volume), node, cost));
            forecast.warnings.extend(shortages);
            costs.retain(|node, _| !copying.contains(node));
            for (since, (nodes, bytes)) in group(costs) {
                let volume = name.clone();
                forecast.notes.push(match since {
                    Some(since) => Note::NextSnapshotIsLayer { volume, nodes, since, bytes },
                    None => Note::NextSnapshotIsCopy { volume, nodes, bytes },
                });
            }
            forecast.copying.insert(name.clone(), copying);
        }
        forecast
    }

    pub(super) fn tell(&self, context: &Context) {
        self.notes.iter().for_each(|note| context.note(note.clone()));
        self.warnings.iter().for_each(|warning| context.warn(warning.clone()));
    }
}

/// The warning for a node whose pool has less room than the most that its next snapshot can take.
fn may_not_fit(pools: &[PoolView], (name, volume): (&str, &Volume), node: &str, cost: &Cost) -> Option<Warning> {
    let (Cost::Copy { bytes, .. } | Cost::Changes { bytes, .. }) = cost else { return None };
    let pool = volume.copies.get(node)?.disk.pool.as_ref().unwrap_or(&volume.pool);
    let free = pools.iter().find(|it| it.name == *pool && it.node == node)?.usage.as_ref()?.free;
    (*bytes > free).then(|| Warning::SnapshotMayNotFit {
        volume: name.into(),
        node: node.into(),
        pool: pool.clone(),
        free,
    })
}

/// Warns of each node that cannot free a snapshot's space after its deletion, because the merge has no room.
pub(super) async fn warn_of_kept_space(context: &Context, manager: &Arc<Manager>, volume: &str, name: &str) {
    let state = manager.consensus().latest();
    let snapshot = state.catalog.volumes.get(volume).and_then(|volume| volume.snapshots.get(name));
    let Some(snapshot) = snapshot else { return };
    let mut calls = JoinSet::new();
    for (node, part) in snapshot.parts.iter().filter(|(node, _)| catalog::is_online(&state, node)) {
        let manager = Arc::clone(manager);
        let node = node.clone();
        let disk = part.disk.clone();
        calls.spawn(boxed(async move { Shortage::ask(&manager, &node, disk).await.map(|it| (node, it)) }));
    }
    for (node, Shortage { pool, free, needed }) in BTreeMap::from_iter(calls.join_all().await.into_iter().flatten()) {
        context.warn(Warning::SnapshotKeepsSpace { node, pool, free, needed });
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
        let manager = Arc::clone(manager);
        let node = node.clone();
        let volume = volume.to_owned();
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
