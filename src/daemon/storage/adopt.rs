//! `volume adopt`: takes a resource from `.res` files into the catalog, without touching the data on its disks.
//!
//! A resource that the cluster runs already keeps running. Any other becomes a cluster resource in the same transaction, which also makes
//! both copies the in-sync set. A multi-copy resource always runs in the cluster, and its grant record says which hosts it has.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use shimai_api::ErrorKind;
use shimai_cluster::catalog::{
    self, CHECKSUM_DISK_OPTION, DEFAULT_POOL, Edit, GrantChange, QUORUM_OPTIONS, Volume, VolumeCopy,
};
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_config::syntax::Options;
use shimai_config::{Config, MetaDisk, ResolveError, Resource};
use shimai_manager::{Manager, SupportedLevel};
use shimai_model::Error;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::copies::CopySet;
use shimai_model::names::AUTOMATIC_CHECKSUM_DISK;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::units::SECTOR_BYTES;

use super::node::Node;
use super::probe::CALL_TIMEOUT;
use super::probe::node_list;
use crate::host::error::RequestError;
use crate::host::member_calls;
use crate::resources::generation_ids;
use crate::storage::volumes::definition;

/// Asks a node for its copy of the named resource.
#[derive(Serialize, Deserialize)]
pub(crate) struct AdoptCall(pub(crate) String);

impl member_calls::Call for AdoptCall {
    const TOPIC: &'static str = "volume-adopt";
    type Reply = Option<ExistingCopy>;
}

/// A running resource from the `.res` files of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ExistingCopy {
    copy: VolumeCopy,
    /// The address at which this node expects its peer.
    peer_address: Option<SocketAddr>,
    /// The addresses at which this node expects the peers of a multi-copy resource. Empty for a pair.
    peer_addresses: BTreeMap<String, SocketAddr>,
    /// The options by `SECTION.NAME`, inherited ones included.
    options: BTreeMap<String, String>,
    size: u64,
    /// The current UUID on the disk of a pair, without the Primary flag.
    generation: u64,
    is_primary: bool,
    /// Whether the node is connected, and both disks are UpToDate.
    is_in_sync: bool,
}

/// A resource whose hosts agree, and that can be recorded as a volume.
pub(crate) struct Adoption {
    volume: Volume,
    hosts: BTreeMap<String, ExistingCopy>,
    level: SupportedLevel,
}

impl Adoption {
    /// Adds the volume to the catalog, and returns its hosts.
    pub(crate) fn record(&self, edit: &mut Edit<'_>, name: &str) -> Result<Vec<String>, Error> {
        let mut volume = self.volume.clone();
        self.level.require(edit);
        if volume.has_default_checksums() && edit.has_safe_defaults_level() {
            volume.switch_checksums(true);
        }
        catalog::record_adoption(edit, name, volume)?;
        if !self.volume.is_multi_copy {
            put_under_cluster_control(edit, name, &self.hosts)?;
        }
        Ok(self.hosts.keys().cloned().collect())
    }

    /// Whether the files say nothing about checksums, so that the volume gets them if every member can allocate their file.
    pub(crate) fn wants_checksums(&self) -> bool {
        self.volume.has_default_checksums()
    }
}

/// Asks the nodes for their definitions of a resource, and compares them.
pub(crate) async fn inspect(
    manager: &Manager,
    state: &ClusterState,
    name: &str,
    pool: Option<&str>,
) -> Result<Adoption, Error> {
    catalog::check_name("volume", name)?;
    if state.catalog.volumes.contains_key(name) {
        return Err(Error::of(ErrorKind::Exists, format!("the volume {name} exists already"))
            .next(format!("volume show {name}")));
    }
    let set = catalog::copy_set(state, name);
    let mut hosts = BTreeMap::<String, ExistingCopy>::new();
    for (node, _) in
        state.members.iter().filter(|(node, it)| it.kind == MemberKind::Node && catalog::is_online(state, node))
    {
        let reply = member_calls::ask(manager, node, &AdoptCall(name.into()), CALL_TIMEOUT).await;
        let is_foreign = set.is_some_and(|set| !set.hosts.contains_key(node));
        if is_foreign && !reply.as_ref().is_ok_and(|copy| copy.as_ref().is_some_and(|it| it.peer_addresses.is_empty()))
        {
            continue;
        }
        let copy = reply.map_err(|why| Error::new(format!("cannot adopt {name} on {node}: {why}")))?;
        hosts.extend(copy.map(|copy| (node.clone(), copy)));
    }
    share_automatic_checksum_disk(&mut hosts);
    let is_multi_copy = hosts.values().any(|host| !host.peer_addresses.is_empty());
    let mut volume = if is_multi_copy { merged_multi_copy(name, set, &hosts)? } else { merged(name, &hosts)? };
    // These had no effect on a pair.
    volume.options.retain(|key, _| is_multi_copy || !catalog::is_multi_copy_option(key));
    volume.pool = pool.unwrap_or(DEFAULT_POOL).into();
    definition::check(name, &volume)?;
    Ok(Adoption { volume, hosts, level: manager.supported_level().await })
}

/// Gives `checksum-disk auto` to the hosts without that option, if one host has it. The `dump` of a volume has it only for the
/// adopted disks, and all disks are adopted now.
fn share_automatic_checksum_disk(hosts: &mut BTreeMap<String, ExistingCopy>) {
    let is_automatic = |value: &String| value == AUTOMATIC_CHECKSUM_DISK;
    if hosts.values().filter_map(|host| host.options.get(CHECKSUM_DISK_OPTION)).any(is_automatic) {
        for host in hosts.values_mut() {
            host.options.entry(CHECKSUM_DISK_OPTION.into()).or_insert_with(|| AUTOMATIC_CHECKSUM_DISK.into());
        }
    }
}

/// The record of the volume, if the hosts describe the same resource.
fn merged(name: &str, hosts: &BTreeMap<String, ExistingCopy>) -> Result<Volume, Error> {
    let nodes = node_list(hosts.keys());
    let [one, other] = hosts.values().collect::<Vec<_>>()[..] else {
        return Err(match hosts.is_empty() {
            true => Error::of(ErrorKind::NotFound, format!("no online node defines {name} in its .res files")),
            false => Error::new(format!(
                "cannot adopt {name}: it must be on two online nodes of this cluster, but is on {nodes}"
            )),
        }
        .next("node list"));
    };
    let differing =
        one.options.keys().chain(other.options.keys()).find(|key| one.options.get(*key) != other.options.get(*key));
    let are_paired = one.peer_address == other.copy.address && other.peer_address == one.copy.address;
    if let Some(what) = differing
        .map(String::as_str)
        .or((!are_paired).then_some("address"))
        .or((one.size != other.size).then_some("size"))
    {
        return Err(definitions_differ(name, &nodes, what));
    }
    let mut volume = Volume::default();
    (volume.size, volume.options) = (one.size, one.options.clone());
    volume.port = one.copy.address.map_or(0, |address| address.port());
    volume.copies = hosts.iter().map(|(node, host)| (node.clone(), host.copy.clone())).collect();
    Ok(volume)
}

fn definitions_differ(name: &str, nodes: &str, what: &str) -> Error {
    Error::new(format!("cannot adopt {name}: its definitions on {nodes} differ in {what}; make the files equal first"))
}

/// The record of a multi-copy volume, if each host of its copy set describes the same resource.
fn merged_multi_copy(
    name: &str,
    set: Option<&CopySet>,
    hosts: &BTreeMap<String, ExistingCopy>,
) -> Result<Volume, Error> {
    let no_primary =
        || Error::new(format!("cannot adopt {name}: it has never had a Primary")).next(format!("why {name}"));
    let set = set.ok_or_else(no_primary)?;
    if let Some(node) = set.hosts.keys().find(|node| !hosts.contains_key(*node)) {
        let message = format!("cannot adopt {name}: its host {node} is offline, or does not define it");
        return Err(Error::new(message).next("node list"));
    }
    let serving = set.copies().find(|(_, host)| host.site == set.site).and_then(|(node, _)| hosts.get(node));
    let serving = serving.ok_or_else(no_primary)?;
    // The sites decide the protocols, and the quorum can differ between them.
    let is_per_site = |key: &str| ["net.protocol", "net.on-congestion"].contains(&key) || QUORUM_OPTIONS.contains(&key);
    let mut volume = Volume::default();
    for ((node, host), recorded) in hosts.iter().filter_map(|it| Some((it, set.hosts.get(it.0)?))) {
        let mut keys = host.options.keys().chain(serving.options.keys()).map(String::as_str);
        let option = keys.find(|key| !is_per_site(key) && host.options.get(*key) != serving.options.get(*key));
        let is_reached =
            hosts.values().all(|it| it.peer_addresses.get(node).is_none_or(|at| Some(*at) == host.copy.address));
        let checks = [
            (is_reached, "address"),
            (host.copy.node_id == recorded.node_id, "node-id"),
            (host.copy.disk.path.is_empty() == recorded.is_diskless, "disk"),
            (recorded.is_diskless || host.size == serving.size, "size"),
        ];
        if let Some(what) = option.or(checks.iter().find(|(holds, _)| !holds).map(|(_, what)| *what)) {
            return Err(definitions_differ(name, &node_list(hosts.keys()), what));
        }
        let records = if recorded.is_diskless { &mut volume.diskless_hosts } else { &mut volume.copies };
        records.insert(node.clone(), host.copy.clone());
    }
    (volume.is_multi_copy, volume.size, volume.options) = (true, serving.size, serving.options.clone());
    volume.options.retain(|key, _| !is_per_site(key) || QUORUM_OPTIONS.contains(&key.as_str()));
    // Without the option, a file means no quorum, and the catalog a majority.
    volume.options.entry(QUORUM_OPTIONS[0].into()).or_insert_with(|| "off".into());
    volume.port = serving.copy.address.map_or(0, |address| address.port());
    Ok(volume)
}

/// Adds what is missing for the cluster to promote the volume: its cluster resource, and an in-sync set.
fn put_under_cluster_control(
    edit: &mut Edit<'_>,
    name: &str,
    hosts: &BTreeMap<String, ExistingCopy>,
) -> Result<(), Error> {
    let configuration = edit.configuration();
    if effective::unprotected_volumes(&configuration).values().any(|resource| resource == name) {
        return Err(Error::new(format!("cannot adopt {name}: its peer runs kernel DRBD")));
    }
    let is_resource = catalog::volume_service(&configuration, name).is_some();
    let has_pair_record = catalog::copy_set(edit.state, name).is_none();
    if is_resource && has_pair_record && hosts.keys().any(|node| catalog::is_in_sync(edit.state, name, node)) {
        return Ok(());
    }
    if let Some((node, _)) = hosts.iter().find(|(_, host)| host.is_primary) {
        let message = format!("cannot adopt {name}: the cluster must restart it, but it is Primary on {node}");
        return Err(Error::new(message).advise(Advice::verb(ReplicaVerb::Secondary, name).on(node)));
    }
    let generation = hosts.values().map(|host| host.generation).max().unwrap_or_default();
    if !hosts.values().all(|host| host.is_in_sync && host.generation == generation) {
        let message = format!("cannot adopt {name}: its copies must be connected and UpToDate");
        return Err(Error::new(message).next(format!("why {name}")));
    }
    if !is_resource {
        edit.configure(
            &format!("resource create {name} volume promotable clone-max={}", hosts.len()),
            &format!("volume adopt {name}"),
        )?;
    }
    edit.change_grant(name, GrantChange::Seed { nodes: hosts.keys().cloned().collect(), generation });
    Ok(())
}

/// Why this node's copy of a resource cannot be adopted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdoptError {
    #[error(transparent)]
    Resource(#[from] RequestError),
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    #[error("only a resource with one volume and a peer can be adopted")]
    NotOneVolume,
    #[error("only a resource with a local disk as volume 0 and one network path can be adopted")]
    UnsupportedLayout,
    #[error("the files differ from the running resource in {what}")]
    FilesDiffer { what: &'static str },
    #[error("the disk is not attached")]
    Detached,
    #[error("{} is not a plain IP address", .host)]
    NotAnAddress { host: String },
}

impl From<AdoptError> for Error {
    fn from(error: AdoptError) -> Self {
        Self::new(error.to_string())
    }
}

/// Describes the resource on this node. `None` if its files do not define it for this node.
pub(crate) async fn local_copy(node: &Node, name: &str) -> Result<Option<ExistingCopy>, AdoptError> {
    let running = node.find(name);
    let config = match node.config(None) {
        Ok(config) => config,
        Err(_) if running.is_none() => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let resource = match config.resolve(name, node.name()) {
        Ok(resource) => resource,
        Err(ResolveError::UnknownResource { .. } | ResolveError::NotForThisNode { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let running = running.ok_or_else(|| RequestError::NotUp { name: name.to_owned() })?;
    let ([volume], [peer, ..]) = (&resource.volumes[..], &resource.peers[..]) else {
        return Err(AdoptError::NotOneVolume);
    };
    let has_one_path = resource.peers.iter().all(|it| it.more_paths.is_empty() && it.my_address == peer.my_address);
    let path = volume.disk.clone().or_else(|| resource.is_multi_copy().then(String::new));
    let path = path.filter(|_| volume.number.0 == 0 && has_one_path);
    let path = path.ok_or(AdoptError::UnsupportedLayout)?;
    if let Some(what) = crate::resources::adjust::needs_restart(&running.resource(), &node.resolve(&config, name)?) {
        return Err(AdoptError::FilesDiffer { what });
    }
    let status = running.status().await?;
    let local = status.volumes.first().filter(|it| it.disk > DiskState::Negotiating || path.is_empty());
    let local = local.ok_or(AdoptError::Detached)?;
    let link = status.peers.first().and_then(|peer| peer.volumes.first());
    let socket = |address: &shimai_config::Address| {
        address
            .ip()
            .map(|ip| SocketAddr::new(ip, address.port))
            .ok_or_else(|| AdoptError::NotAnAddress { host: address.host.clone() })
    };
    let mut copy = VolumeCopy::default();
    (copy.node_id, copy.minor, copy.address) = (status.node_id, volume.minor, Some(socket(&peer.my_address)?));
    (copy.disk.path, copy.disk.meta_disk) = (path, meta_disk(&volume.meta));
    let peers = resource.peers.iter().filter(|_| resource.is_multi_copy());
    let peer_addresses =
        peers.map(|it| Ok((it.name.clone(), socket(&it.address)?))).collect::<Result<_, AdoptError>>()?;
    let generation = match resource.is_multi_copy() {
        true => 0,
        false => generation_ids::read(volume).await.map_err(RequestError::from)?.generations.current.masked(),
    };
    Ok(Some(ExistingCopy {
        copy,
        peer_addresses,
        peer_address: Some(socket(&peer.address)?),
        options: options(&config, &resource),
        size: local.size_sectors * SECTOR_BYTES,
        generation,
        is_primary: status.role == Role::Primary,
        is_in_sync: local.disk == DiskState::UpToDate
            && link
                .is_some_and(|it| it.replication == ConnectionState::Connected && it.peer_disk == DiskState::UpToDate),
    }))
}

fn meta_disk(meta: &MetaDisk) -> Option<String> {
    let quoted = |path: &str| format!("\"{}\"", path.replace('\\', "\\\\").replace('"', "\\\""));
    match meta {
        MetaDisk::Internal => None,
        MetaDisk::Flexible(path) => Some(quoted(path)),
        MetaDisk::Indexed(path, index) => Some(format!("{} [{index}]", quoted(path))),
    }
}

/// The options that are written for a resource with one volume, from the most general scope to the most specific.
fn options(config: &Config, resource: &Resource) -> BTreeMap<String, String> {
    let Some(written) = config.lookup(&resource.name) else { return BTreeMap::new() };
    let common = written.template.as_ref().map(|(_, template)| &**template).or(config.document().common.as_ref());
    let host = written.hosts.iter().find(|host| host.name() == resource.me.name);
    let mut scopes: Vec<&Options> = Vec::new();
    for sections in common.into_iter().chain([&written.sections]) {
        scopes.extend([&sections.options, &sections.net, &sections.disk, &sections.handlers]);
    }
    scopes.extend(host.map(|host| &host.options));
    scopes.extend(
        written
            .volumes
            .iter()
            .chain(host.into_iter().flat_map(|host| &host.volumes))
            .map(|volume| &volume.disk_options),
    );
    scopes.extend(written.meshes.iter().map(|mesh| &mesh.net));
    for connection in &written.connections {
        scopes.extend(
            [&connection.net, &connection.disk]
                .into_iter()
                .chain(connection.volumes.iter().map(|(_, options)| options)),
        );
    }
    // The record has the size itself.
    let lines =
        scopes.into_iter().flat_map(|options| &options.0).filter(|line| line.spec.effect && line.spec.name != "size");
    lines.map(|line| (format!("{}.{}", line.spec.section.keyword(), line.spec.name), line.value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use shimai_config::MemoryFiles;

    use super::*;

    #[test]
    fn adopted_options_include_inherited_ones_and_the_most_specific_wins() {
        let text = "common { net { protocol A; ping-int 7; } disk { resync-rate 5M; } }
            resource data { net { protocol B; } disk { size 9M; } device minor 1; disk /d; meta-disk internal;
            on a { address 192.0.2.1:7788; } on b { address 192.0.2.2:7788; } }";
        let config = Config::load("t.res", &MemoryFiles::single("t.res", text.to_owned())).unwrap();
        let found = options(&config, &config.resolve("data", "a").unwrap());
        let found: Vec<_> = found.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(found, [("disk.resync-rate", "5M"), ("net.ping-int", "7"), ("net.protocol", "B")]);
    }
}
