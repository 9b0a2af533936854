//! Derives the copy set of a multi-copy resource from its configuration: the hosts, their sites, and each site's minimum.
//!
//! A *site* is a group of hosts that protocol C connects. Between sites the protocol is A. A configuration that the
//! multi-copy rules cannot run is refused here, with the way forward.

mod error;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use shimai_model::copies::{CopyHost, CopySet, HOSTS_MAX};

pub use self::error::CopySetError;
use super::resolve;
use super::syntax::{Document, HostKind};
use super::value::{Address, Fencing, Quorum, ReplicationProtocol, Resource};

/// The most peers that a host of a multi-copy resource can have.
pub const MULTI_COPY_PEERS_MAX: usize = HOSTS_MAX - 1;

/// The replication rules of a resource. Code that has a variant for each matches on this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rules {
    Pair,
    MultiCopy,
}

impl Resource {
    /// Whether the resource follows the multi-copy rules: it has several peers, one peer and a `quorum`, or a single copy.
    pub fn is_multi_copy(&self) -> bool {
        match self.peers.len() {
            0 => self.allows_single_copy(),
            1 => self.options.quorum != Quorum::Off,
            _ => true,
        }
    }

    /// Whether the options ask for exactly one copy. A `quorum` alone does not, because a resource with one host may
    /// inherit that from `common`.
    fn allows_single_copy(&self) -> bool {
        matches!(self.options.quorum, Quorum::Count(count) if usize::from(count) == self.peers.len() + 1)
            && self.options.quorum_minimum_redundancy == Quorum::Count(1)
    }

    pub fn rules(&self) -> Rules {
        if self.is_multi_copy() { Rules::MultiCopy } else { Rules::Pair }
    }

    /// Refuses the settings of this host that the multi-copy rules do not support.
    pub fn check_multi_copy(&self) -> Result<(), CopySetError> {
        let name = &self.name;
        let host = &self.me.name;
        if self.peers.len() > MULTI_COPY_PEERS_MAX {
            let count = self.peers.len() + 1;
            return Err(CopySetError::TooManyHosts { name: name.into(), count });
        }
        let disks = self.volumes.iter().filter(|volume| volume.disk.is_some()).count();
        if disks != 0 && disks != self.volumes.len() {
            return Err(CopySetError::PartlyDiskless { name: name.into(), host: host.into() });
        }
        for (index, peer) in self.peers.iter().enumerate() {
            let other = &peer.name;
            if peer.net.protocol == ReplicationProtocol::B {
                return Err(CopySetError::ProtocolB { name: name.into(), host: host.into(), other: other.into() });
            }
            if peer.net.allow_two_primaries {
                return Err(CopySetError::TwoPrimaries { name: name.into() });
            }
            if peer.net.fencing != Fencing::DontCare {
                return Err(CopySetError::Fencing { name: name.into() });
            }
            let mut earlier = self.peers[..index].iter();
            if let Some(twin) =
                earlier.find(|it| it.my_address == peer.my_address && is_same_ip(&it.address, &peer.address))
            {
                let twin = &twin.name;
                return Err(CopySetError::SameAddress {
                    name: name.into(),
                    host: host.into(),
                    twin: twin.into(),
                    other: other.into(),
                });
            }
        }
        Ok(())
    }

    fn is_diskless(&self) -> bool {
        self.volumes.iter().all(|volume| volume.disk.is_none())
    }

    fn protocol_to(&self, other: &Self) -> Option<ReplicationProtocol> {
        self.peers.iter().find(|peer| peer.node_id == other.me.node_id).map(|peer| peer.net.protocol)
    }
}

fn is_same_ip(one: &Address, other: &Address) -> bool {
    match one.ip().zip(other.ip()) {
        Some((one, other)) => one.to_canonical() == other.to_canonical(),
        None => one.host == other.host,
    }
}

/// Returns the copy set of resource `name`. The site that serves is the first one.
pub(super) fn copy_set(document: &Document, name: &str) -> Result<CopySet, CopySetError> {
    let hosts = resolve_hosts(document, name)?;
    check_mesh(name, &hosts)?;
    let mut set = CopySet::default();
    let mut shortfalls = Vec::new();
    for (site, members) in (0..).zip(sites(name, &hosts)?) {
        for member in &members {
            let host = CopyHost {
                node_id: member.me.node_id.number(),
                is_diskless: member.is_diskless(),
                site,
                ..CopyHost::default()
            };
            set.hosts.insert(member.me.name.clone(), host);
        }
        let wanted = minimum(&members);
        let copies = members.iter().filter(|host| !host.is_diskless()).count();
        shortfalls.push((wanted > copies).then_some(wanted));
        // A number that suits the main site must not keep a smaller site from serving.
        set.minimums.insert(site, u8::try_from(wanted.min(copies)).unwrap_or(u8::MAX));
    }
    if let Some(wanted) = shortfalls.into_iter().min().flatten() {
        return Err(CopySetError::TooFewCopies { name: name.into(), wanted });
    }
    if set.copies().count() < 2 && !hosts.iter().any(Resource::allows_single_copy) {
        return Err(CopySetError::TooFewDisks { name: name.into() });
    }
    set.check().map_err(|why| CopySetError::Invalid { name: name.to_owned(), why })?;
    Ok(set)
}

/// Resolves the resource for each of its hosts, in the order of their node ids.
fn resolve_hosts(document: &Document, name: &str) -> Result<Vec<Resource>, CopySetError> {
    let written = document.resources.iter().find(|resource| resource.name == name);
    let mut hosts = Vec::new();
    for host in written.iter().flat_map(|resource| &resource.hosts) {
        let node = match &host.kind {
            HostKind::On(names) if names.len() == 1 => &names[0],
            _ => {
                return Err(CopySetError::NotOneMember { name: name.into() });
            }
        };
        let resource = resolve::resource(document, name, node, &[])?;
        resource.check_multi_copy()?;
        hosts.push(resource);
    }
    hosts.sort_by_key(|host| host.me.node_id);
    Ok(hosts)
}

/// Checks that all hosts have the same volumes, and that every copy has a connection to every other host.
fn check_mesh(name: &str, hosts: &[Resource]) -> Result<(), CopySetError> {
    let numbers = |host: &Resource| host.volumes.iter().map(|volume| volume.number).collect::<BTreeSet<_>>();
    for (index, host) in hosts.iter().enumerate() {
        for other in &hosts[index + 1..] {
            let first = &host.me.name;
            let second = &other.me.name;
            if numbers(host) != numbers(other) {
                return Err(CopySetError::DifferentVolumes {
                    name: name.into(),
                    first: first.into(),
                    second: second.into(),
                });
            }
            if host.protocol_to(other).is_none() && !(host.is_diskless() && other.is_diskless()) {
                return Err(CopySetError::NoConnection {
                    name: name.into(),
                    first: first.into(),
                    second: second.into(),
                });
            }
        }
    }
    Ok(())
}

/// Groups the hosts into sites, in the order of each site's first copy.
fn sites<'a>(name: &str, hosts: &'a [Resource]) -> Result<Vec<Vec<&'a Resource>>, CopySetError> {
    let is_synchronous = |host: &Resource, other: &Resource| host.protocol_to(other) == Some(ReplicationProtocol::C);
    let (diskless, copies): (Vec<&Resource>, Vec<&Resource>) = hosts.iter().partition(|host| host.is_diskless());
    let mut sites: Vec<Vec<&Resource>> = Vec::new();
    let mut site_of = BTreeMap::new();
    for host in copies.iter().copied().chain(diskless) {
        let found = sites.iter().position(|site| is_synchronous(host, site[0]));
        if found.is_none() && host.is_diskless() {
            let node = &host.me.name;
            return Err(CopySetError::NoSite { name: name.into(), node: node.into() });
        }
        let site = found.unwrap_or(sites.len());
        for other in &copies {
            let Some(other_site) = site_of.get(&other.me.node_id) else { continue };
            if is_synchronous(host, other) != (*other_site == site) {
                let first = &other.me.name;
                let second = &host.me.name;
                return Err(CopySetError::MixedProtocols {
                    name: name.into(),
                    first: first.into(),
                    second: second.into(),
                });
            }
        }
        site_of.insert(host.me.node_id, site);
        match sites.get_mut(site) {
            Some(members) => members.push(host),
            None => sites.push(vec![host]),
        }
    }
    Ok(sites)
}

/// The number of copies that the options of a site's hosts require for a write.
fn minimum(members: &[&Resource]) -> usize {
    let diskless = members.iter().filter(|host| host.is_diskless()).count();
    let count = |quorum, of: usize| match quorum {
        Quorum::Off => 0,
        Quorum::Majority => of / 2 + 1,
        Quorum::All => of,
        Quorum::Count(count) => usize::from(count),
    };
    let of_host = |host: &&Resource| match host.options.quorum {
        Quorum::Off => 1,
        quorum => {
            let redundancy = count(host.options.quorum_minimum_redundancy, members.len() - diskless);
            count(quorum, members.len()).saturating_sub(diskless).max(redundancy)
        }
    };
    members.iter().map(of_host).fold(1, usize::max)
}
