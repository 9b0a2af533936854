//! Chooses the interface for a virtual IP.
//!
//! It is the configured interface, or the one whose network contains the address. As in routing, the longest prefix
//! wins.

use core::net::{IpAddr, Ipv4Addr};

use thiserror::Error;

use super::parameters::VipParameters;
use super::{LinkState, MacAddress};

/// The kernel's limit on the length of a label, including the interface name and the colon.
const LABEL_MAX: usize = 15;

/// An interface of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// The interface name.
    pub name: String,
    /// The kernel's interface index.
    pub index: u32,
    /// The MAC address, if the interface is on a segment that uses MAC addresses.
    pub hardware: Option<MacAddress>,
    /// The current link state.
    pub link: LinkState,
    /// The interface's addresses, with their prefix lengths.
    pub networks: Vec<(IpAddr, u8)>,
}

/// A virtual IP with its chosen interface and all attributes needed to add it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VirtualIp {
    /// The virtual IP address.
    pub address: IpAddr,
    /// The length of its prefix.
    pub prefix: u8,
    /// The interface's name.
    pub interface: String,
    /// The kernel's interface index.
    pub index: u32,
    /// The full label, such as `eth0:web`.
    pub label: Option<String>,
    /// The broadcast address.
    pub broadcast: Option<Ipv4Addr>,
    /// Whether to probe for a duplicate before adding the address.
    pub checks_duplicates: bool,
    /// Whether outgoing connections may use the address as their source.
    pub is_source: bool,
    /// Whether the kernel adds a route to the address's network.
    pub has_route: bool,
}

/// Why an address cannot be assigned on this host.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AssignError {
    /// The named interface does not exist.
    #[error("this node has no interface {name}; its interfaces are {present}")]
    NoInterface {
        /// The configured interface name.
        name: String,
        /// The names of the existing interfaces.
        present: String,
    },
    /// No interface was named, and none has a network for the address.
    #[error("no interface of this node is on the network of {address}; name one with `interface`")]
    NoNetwork {
        /// The virtual IP address for which no network was found.
        address: IpAddr,
    },
    /// The address is the network address or the broadcast address.
    #[error("`address` cannot be {address}/{prefix}: that is the network address or the broadcast address")]
    NoHost {
        /// The address.
        address: IpAddr,
        /// The length of its prefix.
        prefix: u8,
    },
    /// The label is too long.
    #[error("`label` is too long: {label} has more than {LABEL_MAX} characters")]
    Label {
        /// The rejected address label, including the interface's name.
        label: String,
    },
}

impl VipParameters {
    /// Chooses the interface and attributes for each address.
    ///
    /// # Errors
    /// If an address cannot be assigned on this host.
    pub fn places(&self, interfaces: &[Interface]) -> Result<Vec<VirtualIp>, AssignError> {
        self.addresses.iter().map(|(address, prefix)| self.assign(*address, *prefix, interfaces)).collect()
    }

    /// Where a held address belongs now. That changes only if its network has moved to another interface, such as a new bridge.
    #[must_use]
    pub fn current_place(&self, held: &VirtualIp, interfaces: &[Interface]) -> VirtualIp {
        let is_its_network =
            |(own, length): &(IpAddr, u8)| *own != held.address && is_in_network(held.address, *own, *length);
        let has_lost_network = |it: &Interface| {
            it.index == held.index && it.link == LinkState::Up && !it.networks.iter().any(is_its_network)
        };
        match self.assign(held.address, Some(held.prefix), interfaces) {
            Ok(place) if interfaces.iter().any(has_lost_network) => place,
            _ => held.clone(),
        }
    }

    fn assign(&self, address: IpAddr, prefix: Option<u8>, interfaces: &[Interface]) -> Result<VirtualIp, AssignError> {
        let candidates =
            interfaces.iter().filter(|interface| self.interface.as_ref().is_none_or(|name| *name == interface.name));
        let narrowest = candidates
            .clone()
            .flat_map(|interface| interface.networks.iter().map(move |(own, length)| (*length, *own, interface)))
            .filter(|(length, own, _)| *own != address && is_in_network(address, *own, *length))
            .max_by_key(|(length, ..)| *length);
        let (interface, found) = match (narrowest, &self.interface) {
            (Some((length, _, interface)), _) => (interface, Some(length)),
            (None, None) => return Err(AssignError::NoNetwork { address }),
            (None, Some(name)) => {
                let present =
                    || interfaces.iter().map(|interface| interface.name.as_str()).collect::<Vec<_>>().join(", ");
                let missing = || AssignError::NoInterface { name: name.clone(), present: present() };
                (candidates.clone().next().ok_or_else(missing)?, None)
            }
        };
        let whole = if address.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.or(found).unwrap_or(whole);
        let label =
            self.label.as_ref().filter(|_| address.is_ipv4()).map(|label| format!("{}:{label}", interface.name));
        if let Some(label) = label.clone().filter(|label| label.len() > LABEL_MAX) {
            return Err(AssignError::Label { label });
        }
        let last = broadcast_address(address, prefix);
        if last.is_some_and(|last| IpAddr::V4(last) == address || is_network_address(address, prefix)) {
            return Err(AssignError::NoHost { address, prefix });
        }
        // IPv6 addresses of one network share its route. If that route has a lifetime, as it has after a router
        // advertisement, the kernel would shorten it to that of the virtual IP.
        let is_same_network =
            |(own, length): &(IpAddr, u8)| *own != address && *length == prefix && is_in_network(address, *own, prefix);
        let shares_route = address.is_ipv6() && interface.networks.iter().any(is_same_network);
        Ok(VirtualIp {
            address,
            prefix,
            interface: interface.name.clone(),
            index: interface.index,
            label,
            broadcast: last.map(|last| self.broadcast.unwrap_or(last)),
            checks_duplicates: self.checks_duplicates,
            is_source: self.is_source,
            has_route: self.has_route && !shares_route,
        })
    }
}

/// Whether `address` is in the network `other`/`length`.
pub(crate) fn is_in_network(address: IpAddr, other: IpAddr, length: u8) -> bool {
    let shares =
        |difference: u128, bits: u32| difference.checked_shr(bits - u32::from(length).min(bits)).unwrap_or(0) == 0;
    match (address, other) {
        (IpAddr::V4(one), IpAddr::V4(two)) => shares(u128::from(one.to_bits() ^ two.to_bits()), 32),
        (IpAddr::V6(one), IpAddr::V6(two)) => shares(one.to_bits() ^ two.to_bits(), 128),
        _ => false,
    }
}

/// The broadcast address; networks of one or two hosts have none, and neither has IPv6.
fn broadcast_address(address: IpAddr, prefix: u8) -> Option<Ipv4Addr> {
    let IpAddr::V4(four) = address else { return None };
    (prefix <= 30).then(|| Ipv4Addr::from_bits(four.to_bits() | (u32::MAX >> prefix)))
}

fn is_network_address(address: IpAddr, prefix: u8) -> bool {
    matches!(address, IpAddr::V4(four) if four.to_bits() & (u32::MAX >> prefix) == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interface(name: &str, index: u32, networks: &[&str]) -> Interface {
        let network = |text: &&str| {
            let (address, length) = text.split_once('/').unwrap();
            (address.parse().unwrap(), length.parse().unwrap())
        };
        let networks = networks.iter().map(network).collect();
        Interface { name: name.into(), index, hardware: None, link: LinkState::Up, networks }
    }

    fn place(given: &[(&str, &str)]) -> Result<String, String> {
        let interfaces = [
            interface("lo", 1, &["127.0.0.1/8", "::1/128"]),
            interface("eth0", 2, &["10.0.0.1/8", "2001:db8::1/64", "fe80::1/64"]),
            interface("eth1", 3, &["10.1.2.1/24", "192.0.2.10/24"]),
            interface("long-name0", 4, &[]),
        ];
        let given = given.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let vips = VipParameters::parse(&given).unwrap().places(&interfaces).map_err(|error| error.to_string())?;
        let describe = |vip: &VirtualIp| {
            let broadcast = vip.broadcast.map_or_else(String::new, |last| format!(" brd {last}"));
            let label = vip.label.as_ref().map_or_else(String::new, |label| format!(" {label}"));
            format!("{}/{}{broadcast} dev {}{label}", vip.address, vip.prefix, vip.interface)
        };
        Ok(vips.iter().map(describe).collect::<Vec<_>>().join(", "))
    }

    #[test]
    fn an_address_goes_where_its_narrowest_network_is() {
        let check =
            |given: &[(&str, &str)], expected: &str| assert_eq!(place(given).as_deref(), Ok(expected), "{given:?}");
        check(&[("ip", "10.1.2.100")], "10.1.2.100/24 brd 10.1.2.255 dev eth1");
        check(&[("ip", "10.1.3.100")], "10.1.3.100/8 brd 10.255.255.255 dev eth0");
        check(&[("ip", "10.1.2.100"), ("nic", "eth0")], "10.1.2.100/8 brd 10.255.255.255 dev eth0");
        check(&[("ip", "10.1.2.100/32"), ("iflabel", "web")], "10.1.2.100/32 dev eth1 eth1:web");
        check(&[("ip", "10.1.2.9/30"), ("broadcast", "10.1.2.12")], "10.1.2.9/30 brd 10.1.2.12 dev eth1");
        check(
            &[("ip", "172.16.0.1 2001:db8:1::1"), ("nic", "eth1")],
            "172.16.0.1/32 dev eth1, 2001:db8:1::1/128 dev eth1",
        );
        check(&[("ip", "2001:db8::5"), ("iflabel", "web")], "2001:db8::5/64 dev eth0");
        check(&[("ip", "fe80::5"), ("nic", "eth0")], "fe80::5/64 dev eth0");
    }

    #[test]
    fn held_address_changes_its_interface_only_if_its_network_has_moved() {
        let parameters = VipParameters::parse(&[("ip".to_owned(), "10.1.2.100".to_owned())].into()).unwrap();
        let network = ["10.1.2.1/24"];
        let held = parameters.places(&[interface("eth0", 2, &network)]).unwrap().remove(0);
        let current = |card: &[&str], bridge: &[&str]| {
            parameters.current_place(&held, &[interface("eth0", 2, card), interface("br0", 3, bridge)]).interface
        };
        assert_eq!(current(&[], &network), "br0");
        assert_eq!(current(&network, &network), "eth0");
        assert_eq!(current(&[], &[]), "eth0");
    }

    #[test]
    fn ipv6_address_adds_no_route_to_a_network_of_its_interface() {
        let interfaces = [interface("eth0", 2, &["10.1.2.1/24", "2001:db8::1/64"])];
        let has_route = |address: &str| {
            let given = [("ip", address), ("nic", "eth0")].map(|(name, value)| (name.to_owned(), value.to_owned()));
            VipParameters::parse(&given.into()).unwrap().places(&interfaces).unwrap()[0].has_route
        };
        assert!(!has_route("2001:db8::5") && !has_route("2001:db8::5/64"));
        assert!(has_route("2001:db8:1::5/64") && has_route("2001:db8::5/48") && has_route("10.1.2.100"));
    }

    #[test]
    fn unassignable_address_gives_an_error_with_the_reason() {
        let check = |given: &[(&str, &str)], describe: &str| {
            let error = place(given).unwrap_err();
            assert!(error.contains(describe), "{given:?}: {error}");
        };
        check(&[("ip", "172.16.0.1")], "172.16.0.1; name one with `interface`");
        // A leftover of the address itself from an earlier run does not identify its network.
        check(&[("ip", "192.0.2.10")], "no interface of this node");
        check(&[("ip", "10.1.2.1"), ("nic", "eth7")], "no interface eth7; its interfaces are lo, eth0, eth1");
        check(&[("ip", "10.1.2.0")], "10.1.2.0/24: that is the network address");
        check(&[("ip", "10.1.2.255")], "10.1.2.255/24");
        check(
            &[("ip", "10.9.9.9/24"), ("nic", "long-name0"), ("iflabel", "webserver")],
            "long-name0:webserver has more than 15",
        );
    }
}
