//! Reads and changes the kernel's addresses and interfaces over netlink.
//!
//! The kernel handles a request during the send call and has the reply ready when it returns, so these calls are
//! synchronous; async would gain nothing.
//!
//! An address can carry a protocol number that identifies its creator (since Linux 5.18), and a lifetime after which
//! the kernel removes it.

#[cfg(feature = "full")]
mod addresses;
#[cfg(not(feature = "full"))]
mod demo_build;
#[cfg(feature = "full")]
mod links;
mod socket_files;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, RawFd};

use netlink_packet_core::{
    NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload, NetlinkSerializable,
};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

pub use socket_files::socket_file_devices;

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
        let label = None;
        let broadcast = None;
        let seconds = None;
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
