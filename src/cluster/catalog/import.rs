//! Records `volume import`: a disk that a node has found in its pool becomes the only in-sync copy of a new volume.
//!
//! The import is one transaction and no operation, so nothing can undo it and give the disk a tombstone. The other nodes
//! build empty disks afterwards, like nodes that have missed a `volume create`.

use std::collections::BTreeMap;

use super::advance::{new_copy, node_list};
use super::copy_set::{seed, single_site};
use super::create::PAIR;
use super::description::schedules_mut;
use super::node_choice::best_replacement;
use super::resync_snapshots::RESYNC_PREFIX;
use super::{
    Disk, Edit, NewVolume, NodeOffers, Origin, Snapshot, SnapshotPart, Volume, VolumeCopy, check_new_volume,
    check_quorum_options, is_multi_copy_option, plan_create, resources,
};
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The disks of one volume that a node has found, and where the operator wants its other copies.
#[derive(Clone, Debug, Default)]
pub struct Import {
    /// The node with the disks.
    pub node: String,
    /// The disk with the volume's data.
    pub disk: Disk,
    /// The current UUID on that disk.
    pub generation: u64,
    /// The volume's size, pool, options, services and schedules.
    pub settings: Volume,
    /// The snapshots by name, each with its disk.
    pub snapshots: BTreeMap<String, (Snapshot, Disk)>,
    /// The nodes for the copies. If it is empty, the cluster chooses them.
    pub nodes: Vec<String>,
    /// The most copies that the cluster chooses nodes for.
    pub copies: usize,
}

/// Adds the volume `name` with its cluster resources.
///
/// # Errors
/// A name, a mount point or an address is taken, a disk is in use, or a named node cannot take a copy.
pub fn record_import(edit: &mut Edit<'_>, name: &str, import: &Import, offers: &NodeOffers) -> Result<(), Error> {
    let mut volume = place_copies(edit, name, import, offers)?;
    edit.catalog.tombstones.retain(|id, it| *id != import.disk.id || it.node != import.node || !it.has_successor());
    check_disks_are_unused(edit, import)?;
    schedules_mut(&mut volume).for_each(|schedule| schedule.created = edit.now);
    for (snapshot, (record, disk)) in &import.snapshots {
        let part = SnapshotPart { disk: disk.clone(), is_ready: true, ..SnapshotPart::default() };
        let others = volume.copies.keys().filter(|node| **node != import.node);
        let incoming = others.map(|node| (node.clone(), edit.new_disk(name, &volume.pool))).collect();
        let record = Snapshot { parts: [(import.node.clone(), part)].into(), incoming, ..record.clone() };
        // This may be the only consistent image, and the end of a resync would delete it under its old name.
        let renamed = snapshot.strip_prefix(RESYNC_PREFIX).map(|node| format!("before-import-{node}"));
        volume.snapshots.insert(renamed.unwrap_or_else(|| snapshot.clone()), record);
    }
    super::rename::disks_mut(&mut volume).for_each(|disk| disk.assign_to(name));
    let mut commands = vec![resources::create_commands(name, &volume, volume.copies.len())];
    commands.extend(volume.mount.as_ref().map(|mount| resources::mount_command(name, mount)));
    edit.configure(&commands.join("\n"), &format!("volume import {name}"))?;
    let set = volume.is_multi_copy.then(|| single_site(&volume.copies));
    seed(edit, name, &volume, ([import.node.clone()].into(), import.generation), set);
    edit.event(EventKind::VolumeImported, name, &node_list(&volume), &import.disk.path);
    edit.catalog.volumes.insert(name.into(), volume);
    Ok(())
}

fn check_disks_are_unused(edit: &Edit<'_>, import: &Import) -> Result<(), Error> {
    for own in import.snapshots.values().map(|(_, disk)| disk).chain([&import.disk]) {
        let is_same = |(node, disk): &(&str, &Disk)| disk.id == own.id || *node == import.node && disk.path == own.path;
        if let Some((_, Disk { volume: owner, .. })) = edit.catalog.disks().find(is_same) {
            let message = format!("cannot import {}: it belongs to the volume {owner}", own.path);
            return Err(Error::of(ErrorKind::InUse, message).next("volume list"));
        }
    }
    Ok(())
}

/// Returns the volume with the checks, the port and the nodes of `volume create`, and with the found disk as one copy.
fn place_copies(edit: &mut Edit<'_>, name: &str, import: &Import, offers: &NodeOffers) -> Result<Volume, Error> {
    let mut settings = import.settings.clone();
    let mut offers = offers.clone();
    if let Some(own) = offers.get_mut(&import.node) {
        // This node needs no room.
        (own.usage.free, own.usage.used_percent) = (u64::MAX, 0);
    }
    let nodes = choose_nodes(edit, name, import, &offers);
    settings.is_multi_copy |= nodes.len() != PAIR;
    if settings.is_multi_copy {
        settings.options.remove("net.protocol");
    }
    if check_quorum_options(name, &settings, &[(nodes.len(), 0)]).is_err() {
        settings.options.retain(|key, _| !is_multi_copy_option(key));
    }
    let request = NewVolume {
        name: name.into(),
        pool: Some(settings.pool.clone()),
        copies: Some(nodes.len()),
        nodes,
        mount: settings.mount.as_ref().map(|mount| mount.directory.clone()),
        vip: settings.vip.clone(),
        ..NewVolume::default()
    };
    let origin = Origin::Blank { size: settings.size };
    check_new_volume(edit, &request, origin)?;
    plan_create(edit, &request, origin, settings.clone(), &offers)?;
    let planned = edit.catalog.volumes.remove(name).unwrap_or_default();
    let mut volume = Volume { id: planned.id, port: planned.port, created: planned.created, ..settings };
    for (node, progress) in planned.operation.iter().flat_map(|it| it.nodes.iter().chain(&it.late_nodes)) {
        let mut copy = new_copy(edit.state, name, &volume, node, progress);
        copy.backlog.needs_preparation = *node != import.node;
        copy.disk = if *node == import.node { import.disk.clone() } else { edit.new_disk(name, &volume.pool) };
        volume.copies.insert(node.clone(), copy);
    }
    Ok(volume)
}

/// The node with the disk, and the named nodes or else as many as can take a copy.
fn choose_nodes(edit: &Edit<'_>, name: &str, import: &Import, offers: &NodeOffers) -> Vec<String> {
    let mut volume = import.settings.clone();
    volume.copies = import.nodes.iter().chain([&import.node]).map(|it| (it.clone(), VolumeCopy::default())).collect();
    while import.nodes.is_empty()
        && volume.copies.len() < import.copies.min(shimai_model::copies::COPIES_MAX)
        && let (Some(node), _) = best_replacement(edit, name, &volume, "", offers)
    {
        volume.copies.insert(node, VolumeCopy::default());
    }
    volume.copies.into_keys().collect()
}
