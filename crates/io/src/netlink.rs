//! Reads and changes the kernel's addresses and interfaces over netlink.
//!
//! The kernel handles a request during the send call and has the reply ready when it returns, so these calls are
//! synchronous; async would gain nothing.
//!
//! An address can carry a protocol number that identifies its creator (since Linux 5.18), and a lifetime after which
//! the kernel removes it.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, RawFd};

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkDeserializable,
    NetlinkHeader, NetlinkMessage, NetlinkPayload, NetlinkSerializable,
};
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressProtocol, AddressScope, CacheInfo,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// The kernel's value for an infinite address lifetime.
const FOREVER: u32 = u32::MAX;

/// The multicast group for interface changes (`RTMGRP_LINK`).
const LINK_GROUP: u32 = 1;

/// The hardware type of Ethernet and all that looks like it.
const ETHERNET: u16 = 1;

/// A network interface, as netlink reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// The interface name.
    pub name: String,
    /// The interface index.
    pub index: u32,
    /// The interface's hardware address, if it is Ethernet.
    pub hardware: Option<[u8; 6]>,
    /// Whether the interface is administratively up.
    pub is_on: bool,
    /// Whether the interface is up and has a carrier.
    pub is_running: bool,
}

/// An address on an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The IP address.
    pub address: IpAddr,
    /// The length of its prefix.
    pub prefix: u8,
    /// The interface index.
    pub index: u32,
    /// The label that `ip address` shows; IPv4 only.
    pub label: Option<String>,
    /// The broadcast address.
    pub broadcast: Option<Ipv4Addr>,
    /// The protocol number that identifies the address's creator; 0 if unspecified.
    pub owner: u8,
    /// The lifetime in seconds, after which the kernel removes the address; `None` if permanent.
    pub seconds: Option<u32>,
    /// Whether outgoing connections may use it as their source address (it is not deprecated).
    pub is_source: bool,
    /// Whether the kernel adds a route to its network.
    pub has_route: bool,
}

impl Address {
    /// Creates a permanent address without an owner number.
    #[must_use]
    pub const fn lasting(address: IpAddr, prefix: u8, index: u32) -> Self {
        let (label, broadcast, seconds) = (None, None, None);
        Self { address, prefix, index, label, broadcast, owner: 0, seconds, is_source: true, has_route: true }
    }
}

/// The interfaces, in the kernel's order.
///
/// # Errors
/// The kernel does not say.
pub fn interfaces() -> io::Result<Vec<Interface>> {
    let found = getifaddrs()?.filter_map(|entry| {
        let address = entry.address?;
        let link = address.as_link_addr()?;
        Some(Interface {
            index: u32::try_from(link.ifindex()).ok()?,
            hardware: link.addr().filter(|_| link.hatype() == ETHERNET && link.halen() == 6),
            is_on: entry.flags.contains(InterfaceFlags::IFF_UP),
            is_running: entry.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING),
            name: entry.interface_name,
        })
    });
    Ok(found.collect())
}

/// A netlink socket for synchronous requests to the kernel.
pub struct Netlink {
    socket: Socket,
    sequence: u32,
}

impl Netlink {
    /// Opens a routing netlink socket in the calling thread's network namespace.
    ///
    /// # Errors
    /// The kernel refused.
    pub fn open() -> io::Result<Self> {
        Self::open_protocol(NETLINK_ROUTE)
    }

    pub(super) fn open_protocol(protocol: isize) -> io::Result<Self> {
        let mut socket = Socket::new(protocol)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Self { socket, sequence: 0 })
    }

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

    pub(super) fn request<M: NetlinkSerializable + NetlinkDeserializable>(
        &mut self,
        request: M,
        flags: u16,
    ) -> io::Result<Vec<M>> {
        self.sequence = self.sequence.wrapping_add(1);
        let mut message = NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(request));
        message.header.flags = NLM_F_REQUEST | flags;
        message.header.sequence_number = self.sequence;
        message.finalize();
        let mut bytes = vec![0; message.buffer_len()];
        message.serialize(&mut bytes);
        self.socket.send(&bytes, 0)?;
        let mut replies = Vec::new();
        loop {
            let (packet, _) = self.socket.recv_from_full()?;
            if self.read(&packet, &mut replies)? {
                return Ok(replies);
            }
        }
    }

    /// Appends the replies in a packet to `replies`. Returns whether the last reply was among them.
    fn read<M: NetlinkDeserializable>(&self, packet: &[u8], replies: &mut Vec<M>) -> io::Result<bool> {
        let malformed = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let mut rest = packet;
        while !rest.is_empty() {
            let message = NetlinkMessage::<M>::deserialize(rest).map_err(|error| malformed(error.to_string()))?;
            let length = usize::try_from(message.header.length).unwrap_or(usize::MAX).next_multiple_of(4);
            rest = rest.get(length..).unwrap_or_default();
            // Skip leftover replies to an earlier request that failed midway.
            if message.header.sequence_number != self.sequence {
                continue;
            }
            match message.payload {
                NetlinkPayload::Done(_) => return Ok(true),
                NetlinkPayload::Error(error) if error.code.is_none() => return Ok(true),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                NetlinkPayload::InnerMessage(reply) => replies.push(reply),
                _ => {}
            }
        }
        Ok(false)
    }
}

/// A netlink socket that becomes readable whenever an interface changes.
pub struct InterfaceChanges {
    socket: Socket,
}

impl InterfaceChanges {
    /// Begins to listen, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// The kernel refused.
    pub fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind(&SocketAddr::new(0, LINK_GROUP))?;
        socket.set_non_blocking(true)?;
        Ok(Self { socket })
    }

    /// Discards one pending notification. Call [`interfaces`] for the current state.
    ///
    /// # Errors
    /// `WouldBlock` if none is pending.
    pub fn take(&self) -> io::Result<()> {
        match self.socket.recv(&mut Vec::with_capacity(1), 0) {
            // The socket's queue overflowed, which also means that something changed.
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => Ok(()),
            result => result.map(drop),
        }
    }
}

impl AsRawFd for InterfaceChanges {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

fn read(message: &AddressMessage) -> Option<Address> {
    let unknown = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let mut address = Address::lasting(unknown, message.header.prefix_len, message.header.index);
    let (mut local, mut other) = (None, None);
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
