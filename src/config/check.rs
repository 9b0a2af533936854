//! Validates a whole configuration: uniqueness, references, and agreement between hosts.

use std::collections::{BTreeMap, BTreeSet};

use shimai_model::names::AUTOMATIC_CHECKSUM_DISK;

use super::checksums::disk_options;
use super::error::{ConfigError, ConfigErrorKind, Place};
use super::legacy::PLACEHOLDER_DISK;
use super::syntax::{
    ConnectionConfig, Document, HostConfig, HostKind, Located, MetaConfig, ResourceConfig, Sections, VolumeConfig,
};
use super::value::Address;

/// The limit on host names per resource: two for each of DRBD's 32 nodes. The checks compare all pairs, for every
/// volume.
const HOST_NAMES_MAX: usize = 64;

/// Returns all errors of a document whose individual values are already valid.
pub(super) fn document(document: &Document) -> Vec<ConfigError> {
    let resources = document.resources.iter().map(|resource| resource.name.as_str()).collect();
    let common = document.common.as_ref();
    let mut checker =
        Checker { errors: Vec::new(), used: BTreeMap::new(), addresses: BTreeMap::new(), resources, common };
    let mut names: BTreeMap<&str, &Place> = BTreeMap::new();
    for resource in &document.resources {
        match names.insert(&resource.name, &resource.place) {
            Some(first) => checker.report_duplicate(&resource.place, format!("resource {:?}", resource.name), first),
            None => checker.resource(resource),
        }
    }
    checker.errors
}

/// Returns a host's volumes in number order, with its own settings overriding the resource's shared ones.
pub(super) fn volumes_of(resource: &ResourceConfig, host: &HostConfig) -> Vec<VolumeConfig> {
    let mut volumes: BTreeMap<u16, VolumeConfig> = BTreeMap::new();
    for shared in &resource.volumes {
        volumes.insert(shared.number, shared.clone());
    }
    for own in &host.volumes {
        let Some(volume) = volumes.get_mut(&own.number) else {
            volumes.insert(own.number, own.clone());
            continue;
        };
        volume.place = own.place.clone();
        volume.implicit = own.implicit;
        volume.device = own.device.clone().or(volume.device.take());
        volume.disk = own.disk.clone().or(volume.disk.take());
        volume.meta = own.meta.clone().or(volume.meta.take());
        volume.disk_options.0.extend(own.disk_options.0.iter().cloned());
    }
    volumes.into_values().collect()
}

/// The resource and host that use an address, and where it is written.
#[derive(Clone, Copy)]
struct AddressUse<'a> {
    resource: &'a ResourceConfig,
    host: &'a HostConfig,
    place: &'a Place,
    /// True if only the host's local proxy connects to this address.
    is_proxied: bool,
}

struct Checker<'a> {
    errors: Vec<ConfigError>,
    /// Maps a host and a device, disk or minor to its first user and that user's position.
    used: BTreeMap<(String, String), (String, Place)>,
    addresses: BTreeMap<Address, Vec<AddressUse<'a>>>,
    /// The names of all resources.
    resources: BTreeSet<&'a str>,
    common: Option<&'a Sections>,
}

impl<'a> Checker<'a> {
    fn report(&mut self, place: &Place, kind: ConfigErrorKind) {
        self.errors.push(ConfigError::new(place, kind));
    }

    fn report_duplicate(&mut self, place: &Place, what: String, first: &Place) {
        self.report(place, ConfigErrorKind::Twice { what, first: first.clone() });
    }

    fn resource(&mut self, resource: &'a ResourceConfig) {
        let count = |host: &HostConfig| if let HostKind::On(names) = &host.kind { names.len() } else { 1 };
        if resource.hosts.iter().map(count).sum::<usize>() > HOST_NAMES_MAX {
            return self.report(&resource.place, ConfigErrorKind::Rule("a resource names at most 64 hosts"));
        }
        let mut names: BTreeMap<&str, &Place> = BTreeMap::new();
        let mut node_ids: BTreeMap<u8, &Place> = BTreeMap::new();
        for host in &resource.hosts {
            if let HostKind::On(own) = &host.kind {
                for name in own {
                    if let Some(first) = names.insert(name, &host.place) {
                        self.report_duplicate(&host.place, format!("host {name} of resource {}", resource.name), first);
                    }
                }
            }
            if let Some(Located { value, place }) = &host.node_id
                && let Some(first) = node_ids.insert(*value, place)
            {
                self.report_duplicate(place, format!("node-id {value} of resource {}", resource.name), first);
            }
            if let HostKind::Stacked(lower) = &host.kind
                && !self.resources.contains(lower.as_str())
            {
                let owner = format!("resource {}", resource.name);
                let name = lower.clone();
                self.report(&host.place, ConfigErrorKind::Dangling { owner, name, what: "resource to be stacked on" });
            }
            self.check_required(resource, host);
            if let Some(Located { value, place }) = &host.address {
                self.address(value, AddressUse { resource, host, place, is_proxied: host.proxy.is_some() });
            }
            self.volumes(resource, host);
        }
        self.check_same_volumes(resource);
        self.connections(resource);
    }

    /// Checks that a host has a node ID if other hosts do, and an address if a connection needs it.
    fn check_required(&mut self, resource: &ResourceConfig, host: &HostConfig) {
        let owner = || format!("host {} of resource {}", host.name(), resource.name);
        let is_numbered = resource.hosts.iter().any(|other| other.node_id.is_some());
        if is_numbered && host.node_id.is_none() {
            let kind = ConfigErrorKind::Missing { owner: owner(), what: "node-id, which other hosts have".to_owned() };
            self.report(&host.place, kind);
        }
        let is_unwritten = resource.connections.is_empty() && resource.meshes.is_empty();
        let is_meshed = resource.meshes.iter().flat_map(|mesh| &mesh.hosts).any(|name| host.is_named(&name.value));
        let is_reached = is_meshed || is_unwritten && resource.hosts.len() > 1;
        if is_reached && host.address.is_none() {
            self.report(&host.place, ConfigErrorKind::Missing { owner: owner(), what: "address".to_owned() });
        }
    }

    /// Checks that an address belongs to one resource and one host. Hosts behind proxies may share an address.
    fn address(&mut self, address: &Address, new: AddressUse<'a>) {
        let is_loopback = address.ip().is_some_and(|ip| ip.is_loopback());
        let users = self.addresses.entry(address.clone()).or_default();
        let conflict = users.iter().copied().find(|old| {
            let is_same_host = old.host.kind == new.host.kind;
            let is_shared = old.is_proxied && new.is_proxied;
            match std::ptr::eq(old.resource, new.resource) {
                // A host may have several connections from one address.
                true => !(is_same_host || is_shared),
                // Every host has loopback addresses of its own.
                false => is_same_host || !(is_shared || is_loopback),
            }
        });
        users.push(new);
        if let Some(old) = conflict {
            let kind = ConfigErrorKind::InUse {
                what: format!("address {address}"),
                user: format!("host {} of resource {}", new.host.name(), new.resource.name),
                other: format!("host {} of resource {}", old.host.name(), old.resource.name),
                first: old.place.clone(),
            };
            self.report(new.place, kind);
        }
    }

    fn volumes(&mut self, resource: &ResourceConfig, host: &HostConfig) {
        let volumes = volumes_of(resource, host);
        let owner = |volume: &VolumeConfig| {
            format!("volume {} of host {} of resource {}", volume.number, host.name(), resource.name)
        };
        if volumes.iter().any(|volume| volume.implicit) && volumes.iter().any(|volume| !volume.implicit) {
            self.report(
                &host.place,
                ConfigErrorKind::Rule("a host has either volume blocks or a volume without block"),
            );
        }
        for volume in &volumes {
            let is_stacked = matches!(host.kind, HostKind::Stacked(_));
            for (what, is_present) in
                [("device", volume.device.is_some()), ("disk", volume.disk.is_some() || is_stacked)]
            {
                if !is_present {
                    let kind = ConfigErrorKind::Missing { owner: owner(volume), what: what.to_owned() };
                    self.report(&volume.place, kind);
                }
            }
            let names = match &host.kind {
                HostKind::On(names) => names.clone(),
                HostKind::Floating => vec![host.name()],
                HostKind::Stacked(_) => Vec::new(),
            };
            let table = disk_options(self.common, resource, Some(volume)).line("checksum-disk");
            for name in names {
                self.record_volume_uses(&name, volume, &owner(volume));
                if let Some(table) = table.filter(|line| !["", AUTOMATIC_CHECKSUM_DISK].contains(&line.value.as_str()))
                {
                    self.record_use(&name, format!("disk {}", table.value), &owner(volume), &table.place);
                }
            }
        }
    }

    /// Records the minor, device and disks that a volume uses on a host, and reports conflicts.
    fn record_volume_uses(&mut self, host: &str, volume: &VolumeConfig, user: &str) {
        if let Some(device) = &volume.device {
            self.record_use(host, format!("minor {}", device.minor), user, &device.place);
            // The name `/dev/drbdMINOR` is already covered by the minor check.
            if let Some(name) = device.name.as_ref().filter(|name| **name != format!("/dev/drbd{}", device.minor)) {
                self.record_use(host, format!("device {name}"), user, &device.place);
            }
        }
        if let Some(disk) = volume.disk.as_ref().filter(|disk| disk.value != "none" && disk.value != PLACEHOLDER_DISK) {
            self.record_use(host, format!("disk {}", disk.value), user, &disk.place);
        }
        match &volume.meta {
            Some(Located { value: MetaConfig::Device(path), place }) => {
                self.record_use(host, format!("disk {path}"), user, place);
            }
            Some(Located { value: MetaConfig::Slot(path, slot), place }) => {
                self.record_use(host, format!("metadata slot {path}[{slot}]"), user, place);
            }
            _ => {}
        }
    }

    fn record_use(&mut self, host: &str, what: String, user: &str, place: &Place) {
        match self.used.get(&(host.to_owned(), what.clone())) {
            Some((other, first)) => {
                let other = other.clone();
                let first = first.clone();
                self.report(place, ConfigErrorKind::InUse { what, user: user.to_owned(), other, first });
            }
            None => {
                self.used.insert((host.to_owned(), what), (user.to_owned(), place.clone()));
            }
        }
    }

    /// Checks that all hosts have the same volumes.
    fn check_same_volumes(&mut self, resource: &ResourceConfig) {
        let Some((first, others)) = resource.hosts.split_first() else { return };
        let expected = volumes_of(resource, first);
        for host in others {
            let volumes = volumes_of(resource, host);
            self.missing_volumes(resource, (first, &expected), (host, &volumes));
            self.missing_volumes(resource, (host, &volumes), (first, &expected));
            let differs = |volume: &VolumeConfig| {
                expected.iter().any(|other| other.number == volume.number && other.implicit != volume.implicit)
            };
            if let Some(volume) = volumes.iter().find(|volume| differs(volume)) {
                let rule = "a volume has a block on all hosts or on none";
                self.report(&volume.place, ConfigErrorKind::Rule(rule));
            }
        }
    }

    fn missing_volumes(
        &mut self,
        resource: &ResourceConfig,
        (owner, owned): (&HostConfig, &[VolumeConfig]),
        (host, volumes): (&HostConfig, &[VolumeConfig]),
    ) {
        for volume in owned {
            if !volumes.iter().any(|other| other.number == volume.number) {
                let kind = ConfigErrorKind::VolumeMissing {
                    resource: resource.name.clone(),
                    host: host.name(),
                    volume: volume.number,
                    other: owner.name(),
                };
                self.report(&volume.place, kind);
            }
        }
    }

    fn connections(&mut self, resource: &'a ResourceConfig) {
        let is_host = |name: &str| resource.hosts.iter().any(|host| host.is_named(name));
        let volumes = resource.hosts.iter().flat_map(|host| volumes_of(resource, host)).map(|it| it.number).collect();
        for connection in &resource.connections {
            self.connection(resource, connection, &is_host, &volumes);
        }
        for host in resource.meshes.iter().flat_map(|mesh| &mesh.hosts) {
            if !is_host(&host.value) {
                let owner = "connection-mesh".to_owned();
                let name = host.value.clone();
                self.report(&host.place, ConfigErrorKind::Dangling { owner, name, what: "host of the resource" });
            }
        }
    }

    fn connection(
        &mut self,
        resource: &'a ResourceConfig,
        connection: &'a ConnectionConfig,
        is_host: &impl Fn(&str) -> bool,
        volumes: &BTreeSet<u16>,
    ) {
        for path in &connection.paths {
            for end in &path.ends {
                if !is_host(&end.host) {
                    let owner = "connection".to_owned();
                    let name = end.host.clone();
                    self.report(&end.place, ConfigErrorKind::Dangling { owner, name, what: "host of the resource" });
                }
                let host = resource.hosts.iter().find(|host| host.is_named(&end.host));
                let Some(host) = host else { continue };
                if let Some(value) = end.own_address(host) {
                    let is_proxied = end.proxy.is_some() || host.proxy.is_some();
                    self.address(&value, AddressUse { resource, host, place: &end.place, is_proxied });
                }
            }
            if let [one, other] = path.ends.as_slice()
                && one.host == other.host
            {
                self.report(&other.place, ConfigErrorKind::Rule("both ends of the connection are the same host"));
            }
        }
        for (number, _) in &connection.volumes {
            if !volumes.contains(number) {
                let owner = "connection".to_owned();
                let name = format!("volume {number}");
                self.report(
                    &connection.place,
                    ConfigErrorKind::Dangling { owner, name, what: "volume of the resource" },
                );
            }
        }
    }
}
