//! The requests that list, add and remove IP addresses.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressProtocol, AddressScope, CacheInfo,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::{Address, Netlink};

/// The kernel's value for an infinite address lifetime.
const FOREVER: u32 = u32::MAX;

impl Netlink {
    /// All addresses of this host.
    ///
    /// # Errors
    /// The kernel does not say.
    pub fn addresses(&mut self) -> io::Result<Vec<Address>> {
        let request = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let replies = self.request(request, NLM_F_DUMP)?;
        let addresses = replies.into_iter().filter_map(|reply| match reply {
            RouteNetlinkMessage::NewAddress(message) => read(&message),
            _ => None,
        });
        Ok(addresses.collect())
    }

    /// Adds or replaces an address. With `is_new`, fails if the interface already has it.
    ///
    /// # Errors
    /// The address exists, the interface does not, or permission is denied.
    pub fn put(&mut self, address: &Address, is_new: bool) -> io::Result<()> {
        let how = if is_new { NLM_F_CREATE | NLM_F_EXCL } else { NLM_F_CREATE | NLM_F_REPLACE };
        self.request(RouteNetlinkMessage::NewAddress(write(address)), NLM_F_ACK | how).map(drop)
    }

    /// Removes an address. A missing address or interface is not an error.
    ///
    /// # Errors
    /// The kernel refused.
    pub fn remove(&mut self, address: &Address) -> io::Result<()> {
        match self.request(RouteNetlinkMessage::DelAddress(write(address)), NLM_F_ACK) {
            Err(error) if [Some(libc::EADDRNOTAVAIL), Some(libc::ENODEV)].contains(&error.raw_os_error()) => Ok(()),
            result => result.map(drop),
        }
    }
}

fn read(message: &AddressMessage) -> Option<Address> {
    let unknown = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let mut address = Address::lasting(unknown, message.header.prefix_len, message.header.index);
    let mut local = None;
    let mut other = None;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(ip) => local = Some(*ip),
            // On a point-to-point link this is the remote address.
            AddressAttribute::Address(ip) => other = Some(*ip),
            AddressAttribute::Label(label) => address.label = Some(label.clone()),
            AddressAttribute::Broadcast(ip) => address.broadcast = Some(*ip),
            AddressAttribute::Protocol(owner) => address.owner = (*owner).into(),
            AddressAttribute::Flags(flags) => address.has_route = !flags.contains(AddressFlags::Noprefixroute),
            AddressAttribute::CacheInfo(times) => {
                address.seconds = Some(times.ifa_valid).filter(|seconds| *seconds != FOREVER);
                address.is_source = times.ifa_preferred != 0;
            }
            _ => {}
        }
    }
    address.address = local.or(other)?;
    Some(address)
}

fn write(address: &Address) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = if address.address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.prefix_len = address.prefix;
    message.header.index = address.index;
    message.header.scope = scope(address.address);
    // The kernel's duplicate address detection takes a second and does not report the other host.
    message.header.flags =
        if address.address.is_ipv6() { AddressHeaderFlags::Nodad } else { AddressHeaderFlags::empty() };
    let mut flags = AddressFlags::from_bits_retain(message.header.flags.bits().into());
    flags.set(AddressFlags::Noprefixroute, !address.has_route);
    let mut times = CacheInfo::default();
    times.ifa_valid = address.seconds.unwrap_or(FOREVER);
    times.ifa_preferred = if address.is_source { times.ifa_valid } else { 0 };
    message.attributes = vec![
        AddressAttribute::Local(address.address),
        AddressAttribute::Address(address.address),
        AddressAttribute::Flags(flags),
        AddressAttribute::CacheInfo(times),
        AddressAttribute::Protocol(AddressProtocol::from(address.owner)),
    ];
    message.attributes.extend(address.label.clone().map(AddressAttribute::Label));
    message.attributes.extend(address.broadcast.map(AddressAttribute::Broadcast));
    message
}

fn scope(address: IpAddr) -> AddressScope {
    match address {
        IpAddr::V4(ipv4) if ipv4.is_loopback() => AddressScope::Host,
        IpAddr::V6(ipv6) if ipv6.is_unicast_link_local() => AddressScope::Link,
        _ => AddressScope::Universe,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::interfaces;

    #[test]
    fn loopback_is_there_with_its_address() {
        let interfaces = interfaces().unwrap();
        let loopback = interfaces.iter().find(|interface| interface.name == "lo").unwrap();
        assert_eq!((loopback.index, loopback.hardware), (1, None));
        let mut netlink = Netlink::open().unwrap();
        for _ in 0..2 {
            let addresses = netlink.addresses().unwrap();
            let own = addresses.iter().find(|address| address.address == IpAddr::from([127, 0, 0, 1])).unwrap();
            assert_eq!((own.prefix, own.index, own.seconds, own.label.as_deref()), (8, 1, None, Some("lo")));
        }
    }

    #[test]
    fn a_refusal_has_the_kernels_reason() {
        let mut netlink = Netlink::open().unwrap();
        let known = netlink.addresses().unwrap().remove(0);
        // Without privileges the error is EPERM. Nothing is changed in either case.
        let error = netlink.put(&Address { index: 1 << 30, ..known }, true).unwrap_err();
        assert!([Some(libc::ENODEV), Some(libc::EPERM)].contains(&error.raw_os_error()), "{error}");
        assert!(!netlink.addresses().unwrap().is_empty(), "the next request gets a reply");
    }

    #[test]
    fn address_round_trips_through_a_netlink_message() {
        for text in ["192.0.2.10", "2001:db8::10", "fe80::10"] {
            let address = Address {
                address: text.parse().unwrap(),
                prefix: 24,
                index: 7,
                label: Some("eth0:web".into()),
                broadcast: Some(Ipv4Addr::new(192, 0, 2, 255)),
                owner: 83,
                seconds: Some(1),
                is_source: false,
                has_route: false,
            };
            assert_eq!(read(&write(&address)), Some(address));
        }
    }
}
