//! What the data and the users of the volumes need from the cluster.
//!
//! A review takes the needs from the state before a change, and judges both states by them. So a change cannot meet a need by
//! removing what states it, such as an address. A need ends only with its subject: the volume, snapshot, attachment or export.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use super::breach::{AddressLoss, Breach, DataLoss, Onset, SnapshotLoss, Stall};
use super::constraints;
use super::planned_state::PlannedState;
use crate::catalog::create::is_finished;
use crate::catalog::holding::{Holding, Survival};
use crate::catalog::resync_snapshots::{RESYNC_PREFIX, is_resync_snapshot};
use crate::catalog::{
    Attachment, MountState, OperationKind, Volume, address_service, copy_set, holder, is_online, mount_service,
};
use crate::configuration::score::Score;
use crate::configuration::tree;
use crate::state::ClusterState;
use crate::state::planned_stop::is_cluster_stopped;
use crate::status::Timestamp;
use crate::status::plan::Task;
use shimai_model::mutants::Mutant;

/// One thing that must stay true for a volume.
#[derive(Debug)]
pub(super) struct Need {
    volume: String,
    kind: NeedKind,
}

#[derive(Debug)]
enum NeedKind {
    /// Its acknowledged writes survive.
    Data,
    /// It has its cluster resources, and they stay with it.
    Resources,
    Snapshot(String),
    /// The attachment with this id can read, and write if it is the writer.
    Device {
        id: u64,
        node: String,
    },
    /// A client reaches it by the virtual IP of `owner`. `address` is `None` if the client is to use whichever that is.
    Address {
        client: String,
        owner: String,
        address: Option<IpAddr>,
    },
}

impl Need {
    /// The needs that concern `volumes`.
    pub(super) fn all(planned: &PlannedState<'_>, volumes: &BTreeSet<&str>) -> Vec<Self> {
        let catalog = &planned.state.catalog;
        let owners: BTreeMap<IpAddr, &String> =
            catalog.volumes.iter().filter_map(|(name, it)| Some((it.virtual_ip()?, name))).collect();
        let mut needs = Vec::new();
        for (name, volume) in catalog.volumes.iter().filter(|(_, volume)| !volume.copies.is_empty()) {
            let mut add = |kind| needs.push(Self { volume: name.clone(), kind });
            for (client, export) in &volume.exports {
                let address = export.address.as_ref().and_then(|address| address.parse().ok());
                let owner = match export.address {
                    Some(_) => address.and_then(|address| owners.get(&address).copied()),
                    None => volume.vip.is_some().then_some(name),
                };
                if let Some(owner) = owner.filter(|it| volumes.contains(it.as_str()) || volumes.contains(name.as_str()))
                {
                    add(NeedKind::Address { client: client.clone(), owner: owner.clone(), address });
                }
            }
            if !volumes.contains(name.as_str()) {
                continue;
            }
            add(NeedKind::Data);
            add(NeedKind::Resources);
            volume
                .attachments()
                .for_each(|attachment| add(NeedKind::Device { id: attachment.id, node: attachment.node.clone() }));
            let snapshots = volume.snapshots.iter().filter(|(it, _)| !is_resync_snapshot(volume, it));
            snapshots.for_each(|(snapshot, _)| add(NeedKind::Snapshot(snapshot.clone())));
        }
        needs
    }

    /// How a state fails to meet the need.
    pub(super) fn breaches(&self, planned: &PlannedState<'_>) -> Vec<Breach> {
        let name = &self.volume;
        let Some(volume) = staying_volume(planned.state, name) else { return Vec::new() };
        match &self.kind {
            NeedKind::Data => {
                let causes = data_losses(planned, name, volume).into_iter();
                causes.map(|cause| Breach::DataLost { volume: name.clone(), cause }).collect()
            }
            NeedKind::Resources => resource_breaches(planned, name, volume),
            NeedKind::Snapshot(snapshot) => {
                let causes = snapshot_losses(planned.state, name, volume, snapshot).into_iter();
                causes
                    .map(|cause| Breach::SnapshotLost { volume: name.clone(), snapshot: snapshot.clone(), cause })
                    .collect()
            }
            // The entry that removes a member may end the attachment itself.
            NeedKind::Device { id, node } if planned.state.leaving.contains(node) => {
                vec![Breach::DeviceStalled { volume: name.clone(), attachment: *id, cause: Stall::NodeLeaves }]
            }
            &NeedKind::Device { id, .. } => {
                let attachment = volume.attachments().find(|it| it.id == id);
                let causes = attachment.into_iter().flat_map(|it| stalls(planned, name, volume, it));
                causes.map(|cause| Breach::DeviceStalled { volume: name.clone(), attachment: id, cause }).collect()
            }
            NeedKind::Address { client, owner, address } => {
                let causes = address_losses(planned, (name, volume), client, owner, *address);
                let breach = |cause| Breach::AddressLost {
                    owner: owner.clone(),
                    volume: name.clone(),
                    client: client.clone(),
                    cause,
                };
                causes.into_iter().map(breach).collect()
            }
        }
    }
}

/// A volume's acknowledged writes, or one of its snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostData {
    /// The volume's name.
    pub volume: String,
    /// `None` for the volume itself.
    pub snapshot: Option<String>,
}

/// The data that the cluster would lose with `node`, if it could not count on the `absent` nodes either.
#[must_use]
pub fn lost_with(state: &ClusterState, node: &str, absent: &[String]) -> Vec<LostData> {
    let is_lost = |holding: Holding<'_, '_>| {
        let present = holding.without(|it| it != node && absent.iter().any(|other| other == it));
        present.without(|it| it == node).survival() < present.survival()
    };
    let volumes = state.catalog.volumes.keys().map(String::as_str).collect();
    let loss = |Need { volume: name, kind }| {
        let volume = staying_volume(state, &name)?;
        let snapshot = match kind {
            NeedKind::Data if !volume.has_only_snapshots => None,
            NeedKind::Snapshot(snapshot) if is_finished(&volume.snapshots[&snapshot]) => Some(snapshot),
            _ => return None,
        };
        let holding = match &snapshot {
            Some(snapshot) => Holding::of_snapshot(state, &name, volume, &volume.snapshots[snapshot]),
            None => Holding::of_volume(state, &name, volume),
        };
        is_lost(holding).then_some(LostData { volume: name, snapshot })
    };
    Need::all(&PlannedState::new(state, Timestamp::default()), &volumes).into_iter().filter_map(loss).collect()
}

/// The record of a volume that exists, and that no operator has asked to delete.
fn staying_volume<'a>(state: &'a ClusterState, name: &str) -> Option<&'a Volume> {
    let is_deleted =
        |volume: &Volume| matches!(volume.operation.as_ref().map(|it| &it.kind), Some(OperationKind::Delete { .. }));
    state.catalog.volumes.get(name).filter(|volume| !is_deleted(volume))
}

/// The losses are steps, so that a volume which has one can still be protected from the next.
fn data_losses(planned: &PlannedState<'_>, name: &str, volume: &Volume) -> Vec<DataLoss> {
    let holding = Holding::of_volume(planned.state, name, volume).without(|node| planned.discards_copy(name, node));
    let survival = holding.survival();
    let mut losses = Vec::new();
    losses.extend((survival == Survival::Lost).then_some(DataLoss::Lost));
    losses.extend((survival < Survival::Survives).then_some(DataLoss::NotOnStayingNode));
    losses.extend((holding.survival_of_any_copy() < Survival::Survives).then_some(DataLoss::NoCopy));
    let open = holding.last_open_files();
    let closed = open.iter().filter(|node| planned.closes_copy(name, node));
    losses.extend(closed.map(|node| DataLoss::OpenFileCloses((*node).to_owned())));
    // An operation may stop some of these copies, because the others can fill its new disk.
    let stopping = volume.operation.as_ref().filter(|it| it.kind != OperationKind::Grow && !it.kind.replaces_data());
    if stopping.is_some_and(|it| !it.is_in_place && open.iter().all(|node| it.nodes.contains_key(*node))) {
        losses.extend(open.first().map(|node| DataLoss::OperationClosesFiles((*node).to_owned())));
    }
    if is_cluster_stopped(planned.state) {
        losses.extend(open.first().map(|node| DataLoss::ShutdownClosesFiles((*node).to_owned())));
    }
    losses
}

fn snapshot_losses(state: &ClusterState, name: &str, volume: &Volume, snapshot: &str) -> Vec<SnapshotLoss> {
    let Some(record) = volume.snapshots.get(snapshot) else { return Vec::new() };
    let holding = Holding::of_snapshot(state, name, volume, record);
    let mut losses = Vec::new();
    if is_finished(record) {
        let survival = holding.survival();
        losses.extend((survival == Survival::Lost).then_some(SnapshotLoss::Lost));
        losses.extend((survival < Survival::Survives).then_some(SnapshotLoss::NotOnStayingNode));
    }
    // An offline node keeps its parts until it returns. A replaced copy transfers its parts.
    let drops_part = |node: &str| {
        let is_removed = copy_set(state, name).and_then(|set| set.hosts.get(node)).is_some_and(|host| host.is_leaving);
        is_online(state, node) && is_removed
    };
    let nodes = holding.current_nodes();
    if !snapshot.starts_with(RESYNC_PREFIX) && !nodes.is_empty() && nodes.into_iter().all(drops_part) {
        losses.push(SnapshotLoss::CopyRemoved);
    }
    losses
}

fn stalls(planned: &PlannedState<'_>, name: &str, volume: &Volume, attachment: &Attachment) -> Vec<Stall> {
    let state = planned.state;
    if !is_online(state, &attachment.node) {
        return Vec::new();
    }
    let is_stopped = |node: &str| planned.asks_for(Task::Stop, name, node);
    if let Some(snapshot) = attachment.snapshot() {
        let holding = volume.snapshots.get(snapshot).map(|record| Holding::of_snapshot(state, name, volume, record));
        let has_source = holding.is_some_and(|it| !it.without(is_stopped).readable_nodes().is_empty());
        return Vec::from_iter((!has_source).then_some(Stall::NoSource(Onset::WithPlan)));
    }
    let mut stalls = Vec::new();
    if attachment.forwarding.is_none() && planned.asks_for(Task::Demote, name, &attachment.node) {
        stalls.push(Stall::Demoted);
    }
    if attachment.attracts_primary() {
        let moves = planned.stored().locations.iter().filter(|it| it.is_temporary && it.score == Score::ALWAYS);
        let moves = moves.filter(|it| it.node != attachment.node && planned.follows_volume(&it.service, name));
        stalls.extend(moves.map(|it| Stall::MovedTo(it.node.clone())));
    }
    let all = Holding::of_volume(state, name, volume);
    let running = all.as_running().without(|node| planned.stops_copy_now(name, node));
    let staying = all.without(|node| planned.loses_copy(name, node));
    for (onset, holding) in [(Onset::WithPlan, running), (Onset::WithStandby, staying)] {
        if holding.readable_nodes().is_empty() {
            stalls.push(Stall::NoSource(onset));
        }
        if copy_set(state, name).is_some() && !holding.can_acknowledge_writes() {
            stalls.push(Stall::BelowMinimum(onset));
        }
    }
    // A migratable attachment lets the role move, but not end.
    let is_served = holder(state, name).is_some_and(|node| is_online(state, node));
    if stalls.is_empty() && attachment.forwarding.is_some() && is_served && !planned.has_primary(name) {
        stalls.push(Stall::Demoted);
    }
    stalls
}

/// The losses are steps, so that an address whose owner cannot be served is still protected while it runs.
fn address_losses(
    planned: &PlannedState<'_>,
    (name, volume): (&str, &Volume),
    client: &str,
    owner: &str,
    address: Option<IpAddr>,
) -> Vec<AddressLoss> {
    let Some(export) = volume.exports.get(client) else { return Vec::new() };
    let has_other_address = export.address.as_ref().map(|it| it.parse().ok()) != address.map(Some);
    if has_other_address {
        return Vec::new();
    }
    let virtual_ip = staying_volume(planned.state, owner).and_then(Volume::virtual_ip);
    if virtual_ip.is_none() || address.is_some_and(|address| virtual_ip != Some(address)) {
        return vec![AddressLoss::Removed];
    }
    // An operator who stops a volume also means its own address, and the clients of a stopped volume need none.
    let has_client = owner != name && !export.sessions.is_empty() && !is_cluster_stopped(planned.state);
    let is_served = || can_be_served(planned, name, |node| planned.stops_copy_now(name, node));
    if !has_client || !is_served() || Mutant::SharedAddressStops.active() {
        return Vec::new();
    }
    let service = address_service(owner);
    let mut losses = Vec::new();
    if !planned.is_enabled(&service) || planned.assignments(&service).next().is_none() {
        losses.push(AddressLoss::Stopped);
    }
    let is_enabled = planned.volume_service(owner).is_some_and(|it| planned.is_enabled(it));
    if !is_enabled || !can_be_served(planned, owner, |node| planned.asks_for(Task::Stop, owner, node)) {
        losses.push(AddressLoss::OwnerUnserved);
    }
    losses
}

/// Whether the plan leaves a volume a Primary, and as many in-sync copies as a write needs.
fn can_be_served(planned: &PlannedState<'_>, name: &str, stops: impl Fn(&str) -> bool) -> bool {
    planned.state.catalog.volumes.get(name).filter(|_| planned.has_primary(name)).is_some_and(|volume| {
        let holding = Holding::of_volume(planned.state, name, volume).as_running();
        holding.without(stops).can_acknowledge_writes()
    })
}

fn resource_breaches(planned: &PlannedState<'_>, name: &str, record: &Volume) -> Vec<Breach> {
    let volume = || name.to_owned();
    let Some(service) = planned.volume_service(name) else { return vec![Breach::ResourceMissing { volume: volume() }] };
    let services = &planned.stored().services;
    let mut found = Vec::new();
    if tree::root(services, service).is_none_or(|root| root.meta.is_promotable != Some(true)) {
        found.push(Breach::NotPromotable { volume: volume() });
    }
    if let Some(root) = tree::root(services, service).filter(|root| root.meta.promoted_max.is_some_and(|it| it > 1)) {
        found.push(Breach::SeveralPrimaries { volume: volume(), clone: root.id.clone() });
    }
    found.extend(constraints::breaches(planned, name, service));
    // The resource of a mount is created when the file system is there.
    let has_mount = record.mount.as_ref().is_some_and(|it| it.state != MountState::Unformatted && it.check.is_none());
    let mount = (has_mount && record.restore.is_none()).then(|| mount_service(name));
    let address = record.vip.is_some().then(|| address_service(name));
    for service in mount.iter().chain(&address) {
        if tree::find(services, service).is_none() {
            found.push(Breach::DerivedResourceMissing { volume: volume(), service: service.clone() });
        } else if Some(service) == address.as_ref() && !planned.follows_volume(service, name) {
            found.push(Breach::AddressLeavesVolume { volume: volume() });
        }
    }
    found
}
