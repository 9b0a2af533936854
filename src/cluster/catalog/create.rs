//! Plans `volume create` and `volume clone`: checks the request, and chooses the minor number and the port.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use super::member_states::check_stays;
use super::node_choice::{choose_nodes, may_get_late_copy};
use super::size::checked_size;
use super::{
    Catalog, DEFAULT_POOL, Edit, Mount, MountState, NewVolume, Operation, OperationKind, PoolUsage, Progress, Snapshot,
    SnapshotState, Source, Stage, VOLUMES_MAX, Volume, check_name, format_size, is_multi_copy_option, is_online,
    resources,
};
use crate::address::parameters::VipParameters;
use crate::configuration::Configuration;
use crate::scheduler::volume_users;
use crate::state::{ClusterState, MemberKind};
use shimai_model::Error;
use shimai_model::copies::COPIES_MAX;
use shimai_model::error_kind::ErrorKind;
use shimai_model::lookup::Object;

/// The number of copies of a volume without `--copies`.
pub(super) const PAIR: usize = 2;

/// A volume in slot N has the minor number `MINOR_BASE + N` and the port `PORT_BASE + N`.
const SLOTS: u16 = 1000;
const MINOR_BASE: u32 = 10_000;
const PORT_BASE: u16 = 17_000;

/// The usage from which a thin pool takes no new disks.
const THIN_PERCENT_MAX: u8 = 95;

/// The smallest file system that `mkfs.xfs` creates.
const XFS_BYTES_MIN: u64 = 300 << 20;

/// The smallest volume that gets a new file system.
const FILE_SYSTEM_BYTES_MIN: u64 = 1 << 20;

/// A node stops working if an empty file system hides one of these.
const SYSTEM_DIRECTORIES: [&str; 15] = [
    "/", "/bin", "/boot", "/dev", "/etc", "/lib", "/lib64", "/proc", "/run", "/sbin", "/sys", "/tmp", "/usr", "/var",
    "/var/lib",
];

/// What a node has replied when it was asked whether it can take a disk of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeOffer {
    /// The state of the pool there.
    pub usage: PoolUsage,
    /// Why the node cannot take the disk at all.
    pub objection: Option<Error>,
    /// Why the node could not run a copy, even if the pool has room for it.
    pub lack_of_memory: Option<Error>,
    /// Whether the node's `.res` files define a resource with the volume's name.
    pub is_in_files: bool,
    /// Whether the node has confirmed that a pair which runs there can take another peer.
    pub can_change_peer: bool,
    /// The minor numbers that are taken there.
    pub minors: Vec<u32>,
    /// The TCP ports that are taken there.
    pub ports: Vec<u16>,
}

/// The offers of the online nodes, by node.
pub type NodeOffers = BTreeMap<String, NodeOffer>;

/// Where the data of a new volume comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin<'a> {
    /// The volume is empty.
    Blank {
        /// The size of the blank volume in bytes.
        size: u64,
    },
    /// The volume is a clone.
    Snapshot {
        /// The volume that has the snapshot.
        volume: &'a str,
        /// The snapshot's name.
        snapshot: &'a str,
    },
}

/// Checks what can be checked without asking the nodes, and returns the record of the new volume without its disks.
///
/// # Errors
/// The request is invalid, or conflicts with an existing volume or cluster resource.
pub fn check_new_volume(edit: &Edit<'_>, request: &NewVolume, origin: Origin<'_>) -> Result<Volume, Error> {
    let catalog = &edit.catalog;
    let name = &request.name;
    check_unused_name(catalog, name)?;
    let (mut volume, source) = match origin {
        Origin::Blank { size } => (
            Volume { size: checked_size(size)?, pool: DEFAULT_POOL.into(), uses_member_tls: true, ..Volume::default() },
            None,
        ),
        Origin::Snapshot { volume, snapshot } => {
            let size = clone_size(request, finished_snapshot(catalog, volume, snapshot)?)?;
            let source = catalog.volume(volume)?;
            // The options of an adopted volume may configure its own TLS, and the quorum options fit its own copies.
            let options = source.options.iter().filter(|(name, _)| *name != "net.tls" && !is_multi_copy_option(name));
            let options = options.filter(|(name, _)| *name != super::CHECKSUM_DISK_OPTION);
            let options = options.map(|(name, value)| (name.clone(), value.clone())).collect();
            (
                Volume { size, pool: source.pool.clone(), options, uses_member_tls: true, ..Volume::default() },
                Some(source),
            )
        }
    };
    volume.pool = request.pool.clone().unwrap_or(volume.pool);
    check_pool(catalog, &volume.pool)?;
    (volume.mount, volume.vip) = (new_mount(request, volume.size, source)?, request.vip.clone());
    let copies = copy_count(request)?;
    volume.is_multi_copy = request.is_multi_copy || copies != PAIR;
    check_named_nodes(edit, request, &volume.pool)?;
    check_resources(edit, name, &volume, copies)?;
    Ok(volume)
}

/// Adds a volume with the operation that builds it, and returns the operation's id. `volume` comes from [`check_new_volume`] for the same
/// edit.
///
/// # Errors
/// Too few nodes can take a copy.
pub fn plan_create(
    edit: &mut Edit<'_>,
    request: &NewVolume,
    origin: Origin<'_>,
    mut volume: Volume,
    offers: &NodeOffers,
) -> Result<u64, Error> {
    let name = &request.name;
    check_not_in_files(name, offers)?;
    let snapshot = match origin {
        Origin::Blank { .. } => None,
        Origin::Snapshot { volume, snapshot } => Some(finished_snapshot(&edit.catalog, volume, snapshot)?.clone()),
    };
    let nodes = choose_nodes(edit, request, &volume, snapshot.as_ref(), offers)?;
    volume.awaits_format =
        volume.mount.is_none() && snapshot.as_ref().map_or(request.awaits_format, |it| it.awaits_format);
    let slot = free_slot(&edit.catalog, offers)?;
    let online = || nodes.iter().filter(|node| is_online(edit.state, node));
    let are_equal = online().all(|node| offers.get(node).is_some_and(|offer| offer.usage.reads_zeroes));
    let is_remote = |snapshot: &&Snapshot| !online().any(|node| snapshot.parts.contains_key(node));
    let remote = snapshot.as_ref().filter(is_remote).map(|it| remote_source(edit.state, it)).transpose()?;
    let is_larger = snapshot.as_ref().is_some_and(|snapshot| snapshot.size < volume.size);
    if let Some(mount) = volume.mount.as_mut().filter(|_| is_larger) {
        mount.state = MountState::NeedsGrow;
    }
    let mut operation = new_operation(edit, OperationKind::Create, volume.size);
    for (node_id, node) in (0..).zip(nodes) {
        let progress = Progress { node_id, minor: MINOR_BASE + u32::from(slot), ..Progress::default() };
        if !is_online(edit.state, &node) {
            operation.late_nodes.insert(node, progress);
            continue;
        }
        let source = match &snapshot {
            Some(snapshot) => remote.clone().unwrap_or_else(|| source_on(snapshot, &node)),
            None if are_equal || operation.nodes.is_empty() => Source::Blank,
            None => Source::Peer,
        };
        let new_disk = Some(edit.new_disk(name, &volume.pool));
        operation.nodes.insert(node, Progress { new_disk, source, ..progress });
    }
    let id = operation.id;
    (volume.id, volume.port, volume.created, volume.operation) = (id, PORT_BASE + slot, edit.now, Some(operation));
    edit.catalog.next_slot = (slot + 1) % SLOTS;
    edit.catalog.volumes.insert(name.clone(), volume);
    Ok(id)
}

fn clone_size(request: &NewVolume, snapshot: &Snapshot) -> Result<u64, Error> {
    let size = request.clone_size.map_or(Ok(snapshot.size), checked_size)?;
    if size < snapshot.size {
        let least = format_size(snapshot.size);
        return Err(Error::usage(format!("the snapshot has {least}, and its clone cannot be smaller")));
    }
    Ok(size)
}

/// The source for a clone none of whose nodes has the snapshot.
fn remote_source(state: &ClusterState, snapshot: &Snapshot) -> Result<Source, Error> {
    let Some((_, part)) = snapshot.parts.iter().find(|(node, _)| is_online(state, node)) else {
        return Err(Error::of(ErrorKind::Unavailable, "no node that has the snapshot is online").next("snapshot list"));
    };
    Ok(Source::RemoteSnapshot { disk: part.disk.clone(), bytes: snapshot.size })
}

pub(super) fn new_operation(edit: &mut Edit<'_>, kind: OperationKind, size: u64) -> Operation {
    // Bit 0 is DRBD's Primary flag, and small values have special meanings.
    let generation = (edit.random() | 0x100) & !1;
    Operation { id: edit.random(), kind, size, generation, ..Operation::default() }
}

/// Checks that the catalog can take a volume of this name.
///
/// # Errors
/// The name is invalid or taken, or there are too many volumes.
pub fn check_unused_name(catalog: &Catalog, name: &str) -> Result<(), Error> {
    check_name_is_free(catalog, name)?;
    if catalog.volumes.len() >= VOLUMES_MAX {
        let message = format!("cannot add {name}: the cluster has {VOLUMES_MAX} volumes, which is the limit");
        return Err(Error::of(ErrorKind::NoSpace, message).next("volume list"));
    }
    Ok(())
}

pub(super) fn check_name_is_free(catalog: &Catalog, name: &str) -> Result<(), Error> {
    check_name("volume", name)?;
    super::kept_snapshots::check_has_data(catalog, name).map_err(|error| error.with_kind(ErrorKind::Conflict))?;
    if catalog.volumes.contains_key(name) {
        return Err(Error::of(ErrorKind::Exists, format!("the volume {name} exists already"))
            .next(format!("volume show {name}")));
    }
    Ok(())
}

pub(super) fn check_not_in_files(name: &str, offers: &NodeOffers) -> Result<(), Error> {
    let Some((node, _)) = offers.iter().find(|(_, offer)| offer.is_in_files) else { return Ok(()) };
    let message = format!("a .res file on {node} defines {name} already; choose another name, or adopt that resource");
    Err(Error::new(message).with_kind(ErrorKind::Conflict).next(format!("volume adopt {name}")))
}

pub(super) fn check_pool(catalog: &Catalog, pool: &str) -> Result<(), Error> {
    if catalog.pool_kind(pool).is_some() {
        return Ok(());
    }
    Err(Object::Pool.unknown(pool, catalog.pools.keys().map(String::as_str).chain([DEFAULT_POOL])))
}

/// Checks that a name belongs to a member that can have disks, and that this node is online.
pub(super) fn check_node(state: &ClusterState, node: &str) -> Result<(), Error> {
    let error = match Object::Node.find(&state.members, node)?.kind {
        MemberKind::Arbiter => Error::usage(format!("{node} is an arbiter, which has no disks")),
        _ if !is_online(state, node) => Error::of(ErrorKind::Unavailable, format!("{node} is offline")),
        _ => return Ok(()),
    };
    Err(error.next("node list"))
}

pub(super) fn check_pool_on(catalog: &Catalog, pool: &str, node: &str) -> Result<(), Error> {
    match catalog.has_pool_on(pool, node) {
        true => Ok(()),
        false => Err(Error::usage(format!("the pool {pool} does not include {node}")).next("pool list")),
    }
}

pub(super) fn finished_snapshot<'a>(catalog: &'a Catalog, volume: &str, name: &str) -> Result<&'a Snapshot, Error> {
    let record = catalog.volume(volume)?;
    let error = match record.snapshots.get(name) {
        None => return Err(Object::Snapshot(volume).unknown(name, record.snapshots.keys())),
        Some(_) if record.operation.as_ref().is_some_and(|it| matches!(it.kind, OperationKind::Delete { .. })) => {
            Error::of(ErrorKind::Busy, format!("the volume {volume} is being deleted"))
        }
        Some(snapshot) if snapshot.is_lost() => {
            Error::new(format!("the snapshot {volume}@{name} is lost: no member has its disk"))
        }
        Some(snapshot) if is_finished(snapshot) => return Ok(snapshot),
        Some(_) => {
            Error::of(ErrorKind::Busy, format!("the snapshot {volume}@{name} is not finished; try again when it is"))
        }
    };
    Err(error.next(format!("snapshot list {volume}")))
}

pub(super) fn is_finished(snapshot: &Snapshot) -> bool {
    snapshot.state == SnapshotState::Taken && snapshot.parts.values().all(|part| part.is_ready)
}

/// A node without a part of the snapshot gets the data from its peer.
pub(super) fn source_on(snapshot: &Snapshot, node: &str) -> Source {
    snapshot
        .parts
        .get(node)
        .map_or(Source::Peer, |part| Source::Snapshot { disk: part.disk.clone(), bytes: snapshot.size })
}

pub(super) fn check_has_source(operation: &Operation, snapshot: &Snapshot) -> Result<(), Error> {
    if operation.nodes.values().any(|progress| matches!(progress.source, Source::Snapshot { .. })) {
        return Ok(());
    }
    let nodes = snapshot.parts.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    if operation.nodes.keys().any(|node| snapshot.incoming.contains_key(node)) {
        let message = format!("the snapshot has yet to be copied from {nodes}; try again when that has finished");
        return Err(Error::of(ErrorKind::Busy, message).next("status"));
    }
    Err(Error::new(format!("the snapshot is only on {nodes}, and none of those nodes can get a copy of the volume"))
        .next("node list"))
}

/// Checks that a pool on a node can take `bytes` more, and that the node has the memory. Returns the pool's free space after the
/// disks that are still to be built.
pub(super) fn check_room(
    catalog: &Catalog,
    offers: &NodeOffers,
    (pool, node): (&str, &str),
    bytes: u64,
) -> Result<u64, Error> {
    let offer = offers
        .get(node)
        .ok_or_else(|| Error::of(ErrorKind::Unavailable, format!("{node} is offline")).next("node list"))?;
    if let Some(objection) = &offer.objection {
        return Err(objection.clone());
    }
    // Only the nodes that needed a disk when the command began have measured their pools.
    if offer.usage == PoolUsage::default() {
        let message = format!("another command has changed the copy on {node} in the meantime; repeat this command");
        return Err(Error::of(ErrorKind::Busy, message));
    }
    let is_unbuilt = |progress: &Progress| {
        progress.stage == Stage::Planned
            && progress.new_disk.as_ref().is_some_and(|disk| disk.pool.as_deref() == Some(pool))
    };
    let operations = catalog.volumes.values().filter_map(|volume| Some((volume, volume.operation.as_ref()?)));
    let unbuilt = operations.filter(|(_, it)| it.nodes.get(node).is_some_and(is_unbuilt));
    let promised: u64 = unbuilt.map(|(volume, it)| volume.stored_bytes(it.size)).sum();
    let free = offer.usage.free.saturating_sub(promised);
    let percent = offer.usage.used_percent;
    let needed = room_for_disk(bytes);
    let message = match offer.usage.is_thin {
        true if percent >= THIN_PERCENT_MAX => format!("the thin pool {pool} on {node} is {percent}% full"),
        false if free < needed => {
            format!("the pool {pool} on {node} has {} free, but {} are needed", format_size(free), format_size(needed))
        }
        true if offer.usage.free < metadata_bytes(promised + bytes) => {
            let free = format_size(offer.usage.free);
            let needed = format_size(metadata_bytes(promised + bytes));
            format!("the thin pool {pool} on {node} has {free} free, but the metadata alone needs {needed}")
        }
        _ => return offer.lack_of_memory.clone().map_or(Ok(free), Err),
    };
    Err(Error::of(ErrorKind::NoSpace, message).next("pool list"))
}

/// The free space that a disk for `bytes` of data needs.
pub(super) fn room_for_disk(bytes: u64) -> u64 {
    // The disk is rounded up.
    bytes + metadata_bytes(bytes) + (1 << 20)
}

/// The metadata takes one bit per 4 KiB for each of four peers. It is written at once, so a thin pool must have that space.
fn metadata_bytes(bytes: u64) -> u64 {
    bytes / 8192
}

pub(super) fn new_mount(request: &NewVolume, size: u64, source: Option<&Volume>) -> Result<Option<Mount>, Error> {
    let Some(directory) = &request.mount else {
        return if request.fs.is_some() { Err(Error::usage("--fs needs --mount DIR")) } else { Ok(None) };
    };
    let directory = mount_point(directory)?;
    let inherited = source.and_then(|source| source.mount.as_ref()).map(|mount| mount.fs.as_str());
    let fs = match (request.fs.as_deref(), inherited) {
        (Some(fs), Some(inherited)) if fs != inherited => {
            return Err(Error::usage(format!("the snapshot has the file system {inherited}; omit --fs")));
        }
        (Some(fs), _) | (None, Some(fs)) => fs,
        (None, None) if source.is_some() => {
            return Err(Error::usage("the file system in the snapshot is unknown; add --fs ext4 or --fs xfs"));
        }
        (None, None) => "ext4",
    };
    if !["ext4", "xfs"].contains(&fs) {
        return Err(Error::usage(format!("unsupported file system {fs:?}: use ext4 or xfs")));
    }
    if fs == "xfs" && source.is_none() && size < XFS_BYTES_MIN {
        return Err(Error::usage("XFS needs a volume of at least 300 MiB; choose a larger size, or ext4"));
    }
    if source.is_none() && size < FILE_SYSTEM_BYTES_MIN {
        return Err(Error::usage("a file system needs a volume of at least 1 MiB; choose a larger size"));
    }
    // XFS refuses to mount a clone on the node that has its source mounted, because both have the same UUID.
    let options = (fs == "xfs" && source.is_some()).then(|| "nouuid".to_owned());
    let state = if source.is_some() { MountState::Ready } else { MountState::Unformatted };
    Ok(Some(Mount { directory, fs: fs.into(), options, state, ..Mount::default() }))
}

/// Checks a mount point, and removes repeated and trailing slashes.
pub(super) fn mount_point(text: &str) -> Result<String, Error> {
    let parts: Vec<&str> = text.split('/').filter(|part| !part.is_empty()).collect();
    let has_bad_part = parts.iter().any(|part| matches!(*part, "." | "..") || part.len() > 255);
    if !text.starts_with('/') || text.len() > 1024 || text.contains(char::is_control) || has_bad_part {
        return Err(Error::usage(format!("invalid mount point {text:?}: expected an absolute path such as /srv/data")));
    }
    let directory = format!("/{}", parts.join("/"));
    if SYSTEM_DIRECTORIES.contains(&directory.as_str()) || matches!(parts.first(), Some(&("dev" | "proc" | "sys"))) {
        return Err(Error::usage(format!("cannot mount a volume on {directory}: the system needs that directory")));
    }
    Ok(directory)
}

/// The number of copies that a request asks for.
///
/// # Errors
/// The number is out of range, or does not fit the named nodes.
pub fn copy_count(request: &NewVolume) -> Result<usize, Error> {
    let named = request.nodes.len();
    let different = BTreeSet::from_iter(&request.nodes).len();
    // One node in `--nodes` may be a mistake, so a single copy needs a second option.
    let copies = request.copies.unwrap_or(if request.is_multi_copy && named == 1 { 1 } else { different.max(PAIR) });
    if !(1..=COPIES_MAX).contains(&copies) {
        return Err(Error::usage(format!("a volume has 1 to {COPIES_MAX} copies, not {copies}")));
    }
    match copies {
        _ if named == 0 || named == copies && different == copies => Ok(copies),
        1 => Err(Error::usage("a volume with one copy needs exactly one node in --nodes")),
        PAIR if request.copies.is_none() && named > PAIR => {
            Err(Error::usage("--nodes names a node twice; each copy needs a node of its own"))
        }
        PAIR => Err(Error::usage("a volume has two copies, so --nodes needs two different nodes")),
        _ => Err(Error::usage(format!("--nodes needs {copies} different nodes, one for each copy"))),
    }
}

fn check_named_nodes(edit: &Edit<'_>, request: &NewVolume, pool: &str) -> Result<(), Error> {
    for node in &request.nodes {
        if !may_get_late_copy(edit, node) {
            check_node(edit.state, node)?;
        }
        check_pool_on(&edit.catalog, pool, node)?;
    }
    Ok(())
}

/// The IP address in the text of a virtual IP, which may end with a prefix length.
fn ip_of(vip: &str) -> Option<IpAddr> {
    vip.split('/').next()?.parse().ok()
}

pub(super) fn check_address(edit: &Edit<'_>, configuration: &Configuration, vip: &str) -> Result<(), Error> {
    let parameters = BTreeMap::from([("address".to_owned(), vip.to_owned())]);
    VipParameters::parse(&parameters).map_err(|error| Error::usage(format!("--vip: {error}")))?;
    let ip = ip_of(vip);
    let is_same = |other: &str| ip_of(other) == ip;
    let volume = edit
        .catalog
        .volumes
        .iter()
        .find(|(_, it)| it.vip.as_deref().is_some_and(is_same))
        .map(|(name, _)| name.clone());
    let member = edit.state.members.iter().find(|(_, it)| it.addresses.iter().any(|address| Some(address.ip()) == ip));
    let service =
        ["address", "ip"].iter().find_map(|parameter| resources::service_with(configuration, parameter, is_same));
    match volume.or(service).or(member.map(|(name, _)| name.clone())) {
        Some(owner) => Err(Error::usage(format!("the address {vip} belongs to {owner} already"))),
        None => Ok(()),
    }
}

pub(super) fn check_mount_point_is_free(
    edit: &Edit<'_>,
    configuration: &Configuration,
    mount: &Mount,
) -> Result<(), Error> {
    let is_same = |other: &str| other.trim_end_matches('/') == mount.directory;
    let is_unmounted_rival = |it: &Volume| it.mount.as_ref().is_some_and(|it| is_same(&it.directory));
    let pending = || edit.catalog.volumes.iter().find(|(_, it)| is_unmounted_rival(it)).map(|(name, _)| name.clone());
    if let Some(owner) = pending().or_else(|| resources::service_with(configuration, "directory", is_same)) {
        return Err(Error::usage(format!("{} is the mount point of {owner} already", mount.directory)));
    }
    Ok(())
}

/// Checks that the cluster resources of a new volume can be created.
fn check_resources(edit: &Edit<'_>, name: &str, volume: &Volume, copies: usize) -> Result<(), Error> {
    let configuration = edit.configuration();
    let provider = volume_users::providers(&configuration).get(name).map(|it| (*it).to_owned());
    let user = || volume_users::uses(&configuration).into_iter().find(|it| it.resource == name).map(|it| it.user);
    if let Some(service) = provider.or_else(user) {
        let message = format!(
            "the cluster resource {service} refers to a volume {name} already; choose another name, or adopt that volume"
        );
        return Err(Error::usage(message).next(format!("volume adopt {name}")));
    }
    if let Some(vip) = &volume.vip {
        check_address(edit, &configuration, vip)?;
    }
    let mut commands = vec![resources::create_commands(name, volume, copies)];
    if let Some(mount) = &volume.mount {
        check_mount_point_is_free(edit, &configuration, mount)?;
        commands.push(resources::mount_command(name, mount));
    }
    let mut trial = Edit::new(edit.state, edit.now, 0);
    trial.configure(&commands.join("\n"), "").map_err(|error| {
        Error::usage(format!("cannot create the cluster resources of {name}: {error}")).next("resource list")
    })
}

/// Checks that the scheduler may start a volume on a node.
pub(super) fn check_schedulable(state: &ClusterState, configuration: &Configuration, node: &str) -> Result<(), Error> {
    check_stays(state, node)?;
    if resources::has_flag(configuration, node, "standby") {
        return Err(Error::new(format!("{node} is in standby")).next("node list"));
    }
    if configuration.options.is_maintained || resources::has_flag(configuration, node, "maintenance") {
        return Err(
            Error::new(format!("{node} is in maintenance, so the cluster starts nothing there")).next("node list")
        );
    }
    Ok(())
}

/// The next slot whose minor number and port are free on all nodes that replied. The search goes round, so that a new volume does not get
/// the port of one that a node which is down has not stopped yet.
fn free_slot(catalog: &Catalog, offers: &NodeOffers) -> Result<u16, Error> {
    let mut ports: BTreeSet<u16> = offers.values().flat_map(|offer| &offer.ports).copied().collect();
    let mut minors: BTreeSet<u32> = offers.values().flat_map(|offer| &offer.minors).copied().collect();
    for volume in catalog.volumes.values() {
        ports.extend(volume.hosts().filter_map(|(_, copy)| Some(copy.address?.port())).chain([volume.port]));
        minors.extend(volume.hosts().map(|(_, copy)| copy.minor));
    }
    let is_free =
        |slot: &u16| !ports.contains(&(PORT_BASE + slot)) && !minors.contains(&(MINOR_BASE + u32::from(*slot)));
    let slot = (0..SLOTS).map(|step| (catalog.next_slot % SLOTS + step) % SLOTS).find(is_free);
    slot.ok_or_else(|| Error::of(ErrorKind::NoSpace, "no port from 17000 to 17999 is free on all nodes"))
}
