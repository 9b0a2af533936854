//! The temporary snapshot through which a volume is cloned.
//!
//! The daemon that creates the clone deletes the snapshot afterwards. The leader does so if that daemon is gone.

use super::{Catalog, Edit, PendingClone, Snapshot, check_unused_name, delete_snapshot, is_online, request_snapshot};
use crate::state::{ClusterState, MemberKind};
use shimai_model::Error;

/// Requests the snapshot of `source` from which `node` creates the volume `clone`. Returns its name and its id.
///
/// # Errors
/// The clone exists or is being created, or the source cannot take a snapshot.
pub fn request_clone_snapshot(
    edit: &mut Edit<'_>,
    source: &str,
    clone: &str,
    node: &str,
) -> Result<(String, u64), Error> {
    check_unused_name(&edit.catalog, clone)?;
    if clone_snapshots(&edit.catalog).any(|(.., pending)| pending.name == clone) {
        return Err(Error::busy(source, "volume clone").transient());
    }
    let name = format!("clone-{:016x}", edit.random());
    let id = request_snapshot(edit, source, &name, false)?;
    let pending = PendingClone { name: clone.into(), node: node.into(), incarnation: edit.state.start_of(node) };
    edit.volume(source)?.snapshots.entry(name.clone()).and_modify(|it| it.for_clone = Some(pending));
    Ok((name, id))
}

/// Each temporary snapshot, after the name of its volume and its own.
fn clone_snapshots(catalog: &Catalog) -> impl Iterator<Item = ((&String, &String), &Snapshot, &PendingClone)> {
    catalog.volumes.iter().flat_map(|(volume, record)| {
        record.snapshots.iter().filter_map(move |(name, it)| Some(((volume, name), it, it.for_clone.as_ref()?)))
    })
}

/// The volume and the name of each temporary snapshot whose clone is built, or will never begin.
pub fn spent_clone_snapshots(state: &ClusterState) -> impl Iterator<Item = (&String, &String)> {
    let spent = clone_snapshots(&state.catalog).filter(move |(_, snapshot, pending)| {
        let is_running = state.members.get(&pending.node).is_some_and(|member| {
            member.incarnation == pending.incarnation
                && (member.kind == MemberKind::Arbiter || is_online(state, &pending.node))
        });
        (!is_running || state.catalog.volumes.contains_key(&pending.name))
            && state.catalog.reader_of(snapshot).is_none()
    });
    spent.map(|(names, ..)| names)
}

/// Deletes the [`spent_clone_snapshots`]. The leader calls it.
pub fn delete_spent_clone_snapshots(edit: &mut Edit<'_>) {
    for (volume, name) in spent_clone_snapshots(edit.state) {
        // The same edit may have deleted the volume.
        let _ = delete_snapshot(edit, volume, name);
    }
}
