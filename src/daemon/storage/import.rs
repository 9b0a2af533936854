//! This node's part of `volume import`: finds the disks in its pools, and prepares the one that becomes the volume. It blocks.

use std::collections::BTreeMap;
use std::path::Path;

use shimai_api::ErrorKind;
use shimai_api::action::ImportVolume;
use shimai_cluster::catalog::{Catalog, DEFAULT_POOL, Disk, DiskId, DiskRole, Import, Snapshot, SnapshotState, Volume};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_engine::offline::{MetadataLocation, check_resize, read_found_metadata, reset_for_import};
use shimai_metadata::layout::Placement;
use shimai_model::Error;
use shimai_pool_disks::{Condition, FoundDisk, condition};

use super::node::Node;
use super::pools::PoolStorage;

/// The number of copies for a disk whose description does not have it.
const DEFAULT_COPIES: usize = 2;

/// The disks in this node's pools that the catalog does not have, and a former copy that the request names.
struct UnusedDisks {
    found: Vec<FoundDisk>,
    /// The record that each would have in the catalog.
    records: BTreeMap<DiskId, Disk>,
}

/// Finds what a request asks for. The result lacks the generation, which [`prepare`] returns.
pub(crate) fn find(node: &Node, state: &ClusterState, request: &ImportVolume) -> Result<(Import, Condition), Error> {
    let catalog = &state.catalog;
    let UnusedDisks { found, records } = scan(node, catalog, request)?;
    let mut chosen = choose(&found, node.name(), request)?.clone();
    let disk = records[&chosen.id].clone();
    open(node, catalog, &disk, &mut chosen)?;
    // The description of a former copy is not updated when the volume continues without it.
    let is_behind = is_replaced(catalog, disk.id)
        || chosen.description.as_ref().is_some_and(|it| it.is_behind_deleted_volume(state));
    let best = if is_behind { Condition::Behind } else { Condition::InSync };
    let condition = condition(&chosen, &found).min(best);
    let (mut settings, copies) = match chosen.role() {
        Some(DiskRole::Copy { settings, copies, .. }) => (Volume::clone(settings), *copies),
        _ => {
            let mut settings = Volume::default();
            settings.uses_member_tls = true;
            (settings, DEFAULT_COPIES)
        }
    };
    (settings.size, settings.pool) = (chosen.size().unwrap_or_default(), disk.pool.clone().unwrap_or_default());
    settings.options.remove(shimai_cluster::catalog::CHECKSUM_DISK_OPTION);
    if chosen.metadata.is_some_and(|metadata| metadata.has_checksums) {
        settings.set_checksums(true);
    }
    // Under another name, the services and schedules would compete with those of the original. Mixed data must not be
    // mounted, or replace good snapshots and backups.
    let is_bare = request.bare || chosen.volume() != request.volume || condition == Condition::Inconsistent;
    if is_bare {
        (settings.mount, settings.vip, settings.schedules, settings.named_schedules) = Default::default();
        settings.options.retain(|key, _| !key.starts_with("handlers."));
    }
    let related = found.iter().filter(|other| other.id != chosen.id && other.is_related_to(&chosen));
    let snapshots = related.filter_map(|other| match other.role()? {
        DiskRole::Snapshot { name, record } => {
            let mut record = (**record).clone();
            if is_bare {
                (record.is_scheduled, record.series, record.group) = Default::default();
            }
            Some((name.clone(), (record, records[&other.id].clone())))
        }
        DiskRole::Copy { .. } => None,
    });
    let mut snapshots: BTreeMap<_, _> = snapshots.collect();
    add_ancestors(node, catalog, &records, &mut snapshots)?;
    let nodes = request.nodes.clone();
    Ok((Import { node: node.name().into(), disk, settings, snapshots, nodes, copies, generation: 0 }, condition))
}

/// Adds the disks that the layers among `snapshots` read, and that have lost their descriptions or their names. Outside the
/// catalog, they would look like leftovers that an operator may delete.
fn add_ancestors(
    node: &Node,
    catalog: &Catalog,
    records: &BTreeMap<DiskId, Disk>,
    snapshots: &mut BTreeMap<String, (Snapshot, Disk)>,
) -> Result<(), Error> {
    let mut unvisited = Vec::from_iter(snapshots.values().cloned());
    while let Some((child, disk)) = unvisited.pop() {
        let pool = PoolStorage::open(node.state_dir(), catalog, disk.pool.as_deref().unwrap_or_default())?;
        // A layer whose header cannot be read is imported as a missing part.
        let header = pool.may_have_layers().then(|| pool.family(&disk).ok()?.header(disk.id.0).ok()?).flatten();
        let Some((header, parent)) = header.and_then(|header| Some((header, records.get(&DiskId(header.parent))?)))
        else {
            continue;
        };
        if snapshots.values().all(|(_, known)| known.id != parent.id) {
            let mut record = Snapshot::default();
            record.id = header.parent;
            record.at = Timestamp(child.at.0.saturating_sub(1));
            record.size = header.parent_bytes;
            record.state = SnapshotState::Taken;
            snapshots.insert(format!("recovered-{}", parent.id), (record.clone(), parent.clone()));
            unvisited.push((record, parent.clone()));
        }
    }
    Ok(())
}

fn is_replaced(catalog: &Catalog, disk: DiskId) -> bool {
    catalog.tombstones.get(&disk).is_some_and(|tombstone| tombstone.has_successor())
}

fn scan(node: &Node, catalog: &Catalog, request: &ImportVolume) -> Result<UnusedDisks, Error> {
    let only = request.pool.as_deref();
    let former = request.disk.map(|id| DiskId(id.0)).filter(|id| is_replaced(catalog, *id));
    let all = catalog.pools.keys().map(String::as_str).chain([DEFAULT_POOL]);
    let pools = only.map_or_else(|| all.filter(|it| catalog.has_pool_on(it, node.name())).collect(), |it| vec![it]);
    let mut found = Vec::new();
    let mut records = BTreeMap::new();
    for pool in pools {
        let storage = PoolStorage::open(node.state_dir(), catalog, pool)?;
        for disk in storage.scan()? {
            if former != Some(disk.id) && catalog.disks().any(|(_, known)| known.id == disk.id) {
                continue;
            }
            let path = disk.path.display().to_string();
            let volume = disk.description.as_ref().map_or(disk.label.as_str(), |it| it.disk.file_label()).to_owned();
            let mut record = Disk::default();
            record.id = disk.id;
            record.volume = volume;
            record.pool = Some(pool.into());
            record.path = path.clone();
            if disk.is_layer {
                record.path = storage.image_path(&record)?.display().to_string();
            }
            if let Some(Disk { path: other, .. }) = records.insert(disk.id, record) {
                return Err(Error::new(format!("{path} and {other} have the same id; choose one with --pool")));
            }
            found.push(disk);
        }
    }
    // Of two snapshots with one name, the later one is kept.
    found.sort_by_key(FoundDisk::time);
    Ok(UnusedDisks { found, records })
}

fn choose<'a>(found: &'a [FoundDisk], node: &str, request: &ImportVolume) -> Result<&'a FoundDisk, Error> {
    let name = &request.volume;
    let is_copy = |disk: &FoundDisk| disk.volume() == name && matches!(disk.role(), Some(DiskRole::Copy { .. }));
    // A disk without a description may be the newer one, from a rollback just before the end.
    let has_label = |label: &str| label == name || found.iter().any(|it| is_copy(it) && it.label == label);
    let is_raw_file = |disk: &FoundDisk| disk.modified.is_some() && disk.metadata.is_none();
    let is_candidate = |disk: &&FoundDisk| match request.disk {
        Some(id) => disk.id.0 == id.0,
        None => is_copy(disk) || disk.description.is_none() && has_label(&disk.label) && !is_raw_file(disk),
    };
    let error = match (&found.iter().filter(is_candidate).collect::<Vec<_>>()[..], request.disk) {
        ([only], _) => return Ok(only),
        ([], Some(id)) => Error::of(ErrorKind::NotFound, format!("no pool on {node} has an unused disk {id}")),
        ([], None) => Error::of(
            ErrorKind::NotFound,
            format!(
                "no pool on {node} has an unused copy of {name}; run this on the node with the disk, after `shimai pool create` for its storage"
            ),
        ),
        (several, _) => {
            let ids = several.iter().map(|disk| disk.id.to_string()).collect::<Vec<_>>().join(", ");
            Error::new(format!("several disks may hold {name}; choose one with --disk: {ids}"))
        }
    };
    Err(error.next("pool scan PATH"))
}

/// Activates the chosen disk, and reads its metadata.
fn open(node: &Node, catalog: &Catalog, disk: &Disk, chosen: &mut FoundDisk) -> Result<(), Error> {
    let path = &disk.path;
    let pool = disk.pool.as_deref().unwrap_or_default();
    let storage = PoolStorage::open(node.state_dir(), catalog, pool)?;
    if !storage.exists(disk)? {
        return Err(Error::new(format!(
            "the name of {path} does not fit the pool {pool}; create the pool with --thin if and only if the name has `.thin-`"
        )));
    }
    if !storage.is_directory() {
        storage.activate(disk)?;
    }
    if read_found_metadata(&chosen.path).is_none() && matches!(chosen.role(), Some(DiskRole::Copy { .. })) {
        // After an interrupted grow, the metadata is at the old end. No volume has this minor.
        let location = MetadataLocation { path: chosen.path.clone(), placement: Placement::Internal };
        if let Err(error) = check_resize(&location, node.run_dir(), u32::MAX, false) {
            tracing::warn!("{error}");
        }
    }
    chosen.metadata = read_found_metadata(&chosen.path);
    if chosen.metadata.is_none() || matches!(chosen.role(), Some(DiskRole::Snapshot { .. })) {
        return Err(Error::new(format!(
            "{path} is a snapshot or has no usable metadata; import a copy of its volume, or write its data to a raw image with `shimai pool extract`"
        )));
    }
    Ok(())
}

/// Makes the disk a good copy without peers, and returns its generation. It fails while a replica has the disk attached.
pub(crate) fn prepare(disk: &Disk, size: u64) -> Result<u64, Error> {
    // Two imports of one disk must write the same value, because only one is committed. Small values have special meanings.
    let generation = (disk.id.0 | 0x100) & !1;
    reset_for_import(Path::new(&disk.path), size, generation).map_err(|error| Error::new(error.to_string()))?;
    Ok(generation)
}
