//! The things that only one user can have: a volume's device, a mount point and an address.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use super::breach::Breach;
use super::planned_state::{LocalEffect, PlannedState};
use crate::catalog::users::is_running;
use crate::catalog::writers::WriterId;
use crate::catalog::{MountState, Volume, address_service, mount_service};
use crate::commands::ADDRESS_AGENTS;
use crate::configuration::{Configuration, ServiceKind, tree};
use crate::scheduler::volume_users::is_mount_or_disk;

/// The conflicts in which one of `volumes` takes part.
pub(super) fn of_volumes(planned: &PlannedState<'_>, volumes: &BTreeSet<&str>) -> Vec<Breach> {
    let all = &planned.state.catalog.volumes;
    let affected = Vec::from_iter(all.iter().filter(|(name, _)| volumes.contains(name.as_str())));
    let mut found: Vec<Breach> = affected.iter().flat_map(|(name, volume)| of_writers(planned, name, volume)).collect();
    if affected.iter().any(|(_, volume)| volume.mount.is_some()) {
        found.extend(of_mount_points(planned));
    }
    if affected.iter().any(|(_, volume)| volume.vip.is_some()) {
        found.extend(of_volume_addresses(planned));
    }
    found
}

/// Readers are not limited, and the exports of a volume have their own rule about sharing.
pub(super) fn of_writers(planned: &PlannedState<'_>, name: &str, volume: &Volume) -> Vec<Breach> {
    let uses = planned.uses().iter().filter(|it| it.resource == name);
    let mut writers: BTreeSet<WriterId> = uses.map(|it| WriterId::Service(it.user.clone())).collect();
    let is_pending = volume.mount.as_ref().is_some_and(|it| it.state == MountState::Unformatted || it.check.is_some());
    let pending_mount = is_pending.then(|| mount_service(name));
    writers.extend(pending_mount.clone().map(WriterId::Service));
    writers.extend(volume.attachment.as_ref().map(|_| WriterId::Attachment));
    writers.extend(volume.writable_exports().map(|(client, _)| WriterId::Export(client.clone())));
    writers.extend(match planned.local_effect(name) {
        Some(&LocalEffect::WriteLoad(number)) => Some(WriterId::Load(number)),
        Some(LocalEffect::Device) => Some(WriterId::Device),
        _ => None,
    });
    if writers.len() < 2 {
        return Vec::new();
    }
    writers.retain(|writer| match writer {
        WriterId::Service(id) => {
            pending_mount.as_ref() == Some(id) || planned.is_enabled(id) || is_running(planned.state, id)
        }
        WriterId::Attachment | WriterId::Device | WriterId::Export(_) | WriterId::Load(_) => true,
    });
    // The built-in agents share one device for each volume number, so the stop of one would take it from the other.
    let device_of = |id: &String| {
        if pending_mount.as_ref() == Some(id) {
            return Some("0");
        }
        let ServiceKind::Primitive(primitive) = &tree::find(&planned.stored().services, id)?.kind else { return None };
        let found = planned.uses().iter().find(|it| it.user == *id && it.resource == name)?;
        is_mount_or_disk(&primitive.agent).then(|| found.number.as_deref().unwrap_or("0"))
    };
    let conflicts = |one: &WriterId, other: &WriterId| match (one, other) {
        (WriterId::Service(one), WriterId::Service(other)) => {
            device_of(one).is_some_and(|it| device_of(other) == Some(it))
        }
        (WriterId::Service(id), WriterId::Load(number)) => device_of(id).is_none_or(|it| it.parse() == Ok(*number)),
        // The node keeps this device and that of a service apart. A service may create it, or have failed and need its repair.
        (WriterId::Service(_), WriterId::Device) => false,
        (WriterId::Export(_), WriterId::Export(_)) => false,
        _ => true,
    };
    let mut found = Vec::new();
    for one in &writers {
        for other in writers.iter().filter(|other| *other > one && conflicts(one, other)) {
            found.push(Breach::TwoWriters { volume: name.into(), writers: [one.clone(), other.clone()] });
        }
    }
    found
}

fn of_mount_points(planned: &PlannedState<'_>) -> Vec<Breach> {
    let services = tree::all(&planned.stored().services);
    let kinds: BTreeMap<&str, &ServiceKind> = services.into_iter().map(|it| (it.id.as_str(), &it.kind)).collect();
    let mut mounts = Vec::new();
    for (name, volume) in &planned.state.catalog.volumes {
        let Some(mount) = &volume.mount else { continue };
        let directory = match kinds.get(mount_service(name).as_str()) {
            Some(ServiceKind::Primitive(primitive)) => {
                primitive.parameters.get("directory").unwrap_or(&mount.directory)
            }
            _ => &mount.directory,
        };
        let parts = Vec::from_iter(directory.split('/').filter(|part| !matches!(*part, "" | ".")));
        mounts.push((parts, name, directory));
    }
    // In this order, the directories inside another one follow it directly.
    mounts.sort();
    let mut found = Vec::new();
    for (index, (outer, name, directory)) in mounts.iter().enumerate() {
        for (_, inner_name, inner) in mounts[index + 1..].iter().take_while(|(parts, ..)| parts.starts_with(outer)) {
            let mounts = [(inner_name, inner), (name, directory)].map(|(name, it)| ((*name).clone(), (*it).clone()));
            found.push(Breach::MountPointsOverlap { mounts });
        }
    }
    found
}

fn of_volume_addresses(planned: &PlannedState<'_>) -> Vec<Breach> {
    let volumes = planned.state.catalog.volumes.iter();
    let owners: BTreeMap<IpAddr, &String> = volumes.filter_map(|(name, it)| Some((it.virtual_ip()?, name))).collect();
    let mut found = Vec::new();
    for (address, service) in virtual_ips(planned.stored()) {
        if let Some(&volume) = owners.get(&address)
            && address_service(volume) != service
            && planned.is_enabled(service)
            && planned.is_enabled(&address_service(volume))
        {
            found.push(Breach::AddressTwice { volume: volume.clone(), address, service: service.into() });
        }
    }
    found
}

pub(super) fn of_member_addresses(planned: &PlannedState<'_>) -> Vec<Breach> {
    let wanted: BTreeSet<IpAddr> = virtual_ips(planned.stored()).into_iter().map(|(address, _)| address).collect();
    let mut found = Vec::new();
    for (name, member) in &planned.state.members {
        let taken = member.addresses.iter().map(|address| address.ip()).filter(|address| wanted.contains(address));
        found.extend(taken.map(|address| Breach::AddressOfMember { address, member: name.clone() }));
    }
    found
}

/// Each address that a cluster resource holds, with that resource.
fn virtual_ips(configuration: &Configuration) -> Vec<(IpAddr, &str)> {
    let mut found = Vec::new();
    for service in tree::all(&configuration.services) {
        let ServiceKind::Primitive(primitive) = &service.kind else { continue };
        if !primitive.agent.rsplit(':').next().is_some_and(|kind| ADDRESS_AGENTS.contains(&kind)) {
            continue;
        }
        let parameters = configuration.whole(primitive).parameters;
        let lists = ["address", "ip", "ipv6addr"].into_iter().filter_map(|name| parameters.get(name));
        let addresses =
            lists.flat_map(|list| list.split([',', ' '])).filter_map(|it| it.split('/').next()?.parse().ok());
        found.extend(addresses.map(|address| (address, service.id.as_str())));
    }
    found
}
