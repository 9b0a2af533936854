//! Chooses the part on which a new one is stored as a layer, and decides which parts a removal must keep readable.
//!
//! Invariant: a parent is pinned before the catalog is read, and until its child has its final name. So a tombstone is either
//! seen here, or waits.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use shimai_cluster::catalog::{self, Disk, DiskId};
use shimai_cluster::state::ClusterState;
use shimai_engine::offline::read_found_metadata;
use shimai_snapshot_chain::{Chain, Need};

use super::exports::ready_parts;
use super::scrub_records;
use super::transfer::snapshots_of;
use crate::storage::node::Node;
use crate::storage::pools::PoolStorage;

/// Keeps a part from being removed, or merged into another.
pub(super) struct Pin(Arc<Node>, DiskId);

impl Pin {
    fn set(node: &Arc<Node>, disk: DiskId) -> Self {
        *node.snapshots.parents.lock().entry(disk).or_default() += 1;
        Self(Arc::clone(node), disk)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut parents = self.0.snapshots.parents.lock();
        parents.entry(self.1).and_modify(|count| *count -= 1);
        parents.retain(|_, count| *count > 0);
    }
}

/// The part on which a layer is built.
pub(super) struct Parent {
    pub(super) chain: Chain,
    /// The name of its snapshot.
    pub(super) name: String,
    /// Whether it has damage that a layer should not inherit.
    pub(super) is_damaged: bool,
    /// When its oldest block was last checked, in seconds since 1970.
    pub(super) checked_at: u64,
    pub(super) pin: Pin,
}

/// Finds the newest part at the end of a chain that suits the new part `disk`. `None` if that must be a full copy. It blocks.
///
/// A part that cannot be opened is passed over, so a damaged chain never prevents a snapshot.
pub(super) fn choose(node: &Arc<Node>, pool: &PoolStorage, disk: &Disk, has_checksums: bool) -> Option<Parent> {
    let latest = || node.try_manager().map(|manager| manager.consensus().latest());
    let state = latest()?;
    let mut parts = Vec::from_iter(ready_parts(&state, &disk.volume, node.name()));
    parts.retain(|(.., part)| part.pool == disk.pool && part.file_label() == disk.file_label());
    parts.sort_by_key(|(_, snapshot, _)| std::cmp::Reverse(snapshot.order()));
    let family = pool.family(disk).ok().filter(|_| !parts.is_empty())?;
    let ancestors = ancestors_of(&family.parents().ok()?, parts.iter().map(|(.., part)| part.id.0));
    let mut known = BTreeMap::new();
    parts.into_iter().filter(|(.., part)| !ancestors.contains(&part.id.0)).find_map(|(name, snapshot, part)| {
        let pin = Pin::set(node, part.id);
        let is_listed = ready_parts(&*latest()?, &disk.volume, node.name()).any(|(.., it)| it.id == part.id);
        // The disk that a rollback has left has all its space allocated, and metadata that an import could take for a copy's.
        let is_former_copy = read_found_metadata(Path::new(&part.path)).is_some();
        if !is_listed || is_former_copy || !family.is_whole(part.id.0, snapshot.size, &mut known).ok()? {
            return None;
        }
        let chain = family.open(part.id.0, snapshot.size).ok().filter(|it| it.has_checksums() == has_checksums)?;
        scrub_records::load(node).ok()?;
        let record = scrub_records::of(node, part.id);
        let checked_at = record.checked_at(snapshot.at.0);
        Some(Parent { chain, name: name.clone(), is_damaged: record.is_damaged(), checked_at, pin })
    })
}

fn ancestors_of(parents: &BTreeMap<u64, u64>, ids: impl Iterator<Item = u64>) -> BTreeSet<u64> {
    let mut found = BTreeSet::new();
    for mut id in ids {
        while let Some(parent) = parents.get(&id).filter(|parent| found.insert(**parent)) {
            id = *parent;
        }
    }
    found
}

/// The parts on which layers are being built.
pub(crate) fn pinned_parts(node: &Node) -> BTreeSet<DiskId> {
    node.snapshots.parents.lock().keys().copied().collect()
}

/// Whether the part `id` must stay readable while the disk `removed`, which has a tombstone, goes.
pub(crate) fn need_of(state: &ClusterState, removed: &Disk, id: DiskId) -> Need {
    let is_replaced = |disk: &Disk| catalog::successor_of(state, disk).is_some();
    if let Some(tombstone) = state.catalog.tombstones.get(&id) {
        return if is_replaced(&tombstone.disk) { Need::Pending } else { Need::Discarded };
    }
    // A part that the catalog does not have may be the only copy of its data.
    let snapshot = snapshots_of(state, &removed.volume).find(|it| it.disks().any(|(_, disk)| disk.id == id));
    let moving = snapshot.filter(|snapshot| !snapshot.incoming.is_empty());
    let is_pending = moving.is_some_and(|it| is_replaced(removed) || it.missing.values().any(|disk| disk.id == id));
    if is_pending { Need::Pending } else { Need::Wanted }
}
