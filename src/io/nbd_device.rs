//! Configures a kernel NBD device over generic netlink. The constants are from `linux/nbd-netlink.h`.
//!
//! The driver takes a socket on which negotiation has finished. It never reconnects by itself, but holds requests until
//! it gets a new socket.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use netlink_packet_core::{
    DefaultNla, Emitable, NLA_F_NESTED, NLM_F_ACK, NetlinkDeserializable, NetlinkHeader, NetlinkSerializable,
    NlasIterator,
};
use netlink_sys::protocols::NETLINK_GENERIC;

use super::netlink::Netlink;
use crate::files::{self, ReadError};

const CONNECT: u8 = 1;
const DISCONNECT: u8 = 2;
const RECONFIGURE: u8 = 3;

const INDEX: u16 = 1;
const SIZE_BYTES: u16 = 2;
const BLOCK_SIZE_BYTES: u16 = 3;
const TIMEOUT: u16 = 4;
const SERVER_FLAGS: u16 = 5;
const SOCKETS: u16 = 7 | NLA_F_NESTED;
const DEAD_CONN_TIMEOUT: u16 = 8;
const BACKEND_IDENTIFIER: u16 = 10;
const SOCK_ITEM: u16 = 1 | NLA_F_NESTED;
const SOCK_FD: u16 = 1;

/// The device's block size, and the unit of its size in sysfs.
const SECTOR_BYTES: u64 = 512;
/// The generic netlink header: command, version and two reserved bytes.
const HEADER_BYTES: usize = 4;

/// An NBD connection that has finished negotiation and uses simple replies.
#[derive(Debug)]
pub struct NbdConnection {
    /// The socket, on which no request has been sent yet.
    pub socket: OwnedFd,
    /// Size of the export.
    pub bytes: u64,
    /// The export's transmission flags.
    pub flags: u16,
}

/// The desired configuration of `/dev/nbdN`.
#[derive(Debug)]
pub struct NbdDevice {
    /// The device's number: the N of `/dev/nbdN`.
    pub index: u32,
    /// The backend identifier. Since Linux 5.14 the driver refuses a new socket that is offered with a different one.
    pub backend: String,
    /// The time after which an unanswered request is resent on a new connection, in whole seconds. With zero a slow
    /// request does not end the connection, and `queue/io_timeout` in sysfs sets how soon a new one gets the request.
    pub io_timeout: Duration,
    /// How long a request waits for a new connection before it fails. Whole seconds, at least one.
    pub reconnect_delay: Duration,
}

impl NbdDevice {
    /// The device size in bytes, if the device is configured with this backend identifier.
    pub fn bytes(&self) -> Result<Option<u64>, ReadError> {
        let read = |name| files::read_attribute(format!("/sys/block/nbd{}/{name}", self.index).as_ref());
        if read("backend")?.as_ref() != Some(&self.backend) {
            return Ok(None);
        }
        Ok(read("size")?.and_then(|sectors| sectors.parse::<u64>().ok()).map(|sectors| sectors * SECTOR_BYTES))
    }

    /// Configures the device with the connection.
    ///
    /// # Errors
    /// `NotFound`: the driver is missing. `ResourceBusy`: the device is already configured. `PermissionDenied`:
    /// `CAP_SYS_ADMIN` is needed.
    pub fn connect(&self, opened: &NbdConnection) -> io::Result<()> {
        let settings =
            [(SIZE_BYTES, opened.bytes), (BLOCK_SIZE_BYTES, SECTOR_BYTES), (SERVER_FLAGS, opened.flags.into())];
        self.send_command(CONNECT, opened, &settings)
    }

    /// Offers the driver a replacement connection. The driver takes it only if it knows that its own is dead, and does
    /// not report whether it did.
    ///
    /// # Errors
    /// The device is not configured, or has another backend identifier.
    pub fn offer(&self, opened: &NbdConnection) -> io::Result<()> {
        self.send_command(RECONFIGURE, opened, &[])
    }

    /// Changes the size of the device, also while it is mounted.
    ///
    /// # Errors
    /// As for [`Self::offer`].
    pub fn resize(&self, bytes: u64) -> io::Result<()> {
        send(RECONFIGURE, [self.identity(), attribute(SIZE_BYTES, &bytes.to_ne_bytes())].concat())
    }

    /// Fails all waiting and future requests. The device is free again after its last close.
    ///
    /// # Errors
    /// The driver refused. A device with another backend identifier is left alone, which is no error.
    pub fn disconnect(&self) -> io::Result<()> {
        self.bytes()?.map_or(Ok(()), |_| disconnect(self.index))
    }

    fn identity(&self) -> Vec<u8> {
        let backend = [self.backend.as_bytes(), &[0]].concat();
        [attribute(INDEX, &self.index.to_ne_bytes()), attribute(BACKEND_IDENTIFIER, &backend)].concat()
    }

    fn send_command(&self, command: u8, opened: &NbdConnection, settings: &[(u16, u64)]) -> io::Result<()> {
        let socket = attribute(SOCK_FD, &opened.socket.as_raw_fd().to_ne_bytes());
        let mut attributes = [self.identity(), attribute(SOCKETS, &attribute(SOCK_ITEM, &socket))].concat();
        let times = [(TIMEOUT, self.io_timeout.as_secs()), (DEAD_CONN_TIMEOUT, self.reconnect_delay.as_secs())];
        // The driver's default is no timeout, and a timeout of zero would reset `queue/io_timeout`.
        let numbers = times.iter().filter(|(_, seconds)| *seconds > 0).chain(settings);
        attributes.extend(numbers.flat_map(|(kind, value)| attribute(*kind, &value.to_ne_bytes())));
        send(command, attributes)
    }
}

/// Changes the size of `/dev/nbd{index}`, also while it is mounted.
///
/// # Errors
/// The device was not set up over netlink, or was set up with a backend identifier.
pub fn set_size(index: u32, bytes: u64) -> io::Result<()> {
    send(RECONFIGURE, [attribute(INDEX, &index.to_ne_bytes()), attribute(SIZE_BYTES, &bytes.to_ne_bytes())].concat())
}

/// Disconnects `/dev/nbd{index}`, whatever its backend identifier is.
///
/// # Errors
/// The driver refused.
pub fn disconnect(index: u32) -> io::Result<()> {
    send(DISCONNECT, attribute(INDEX, &index.to_ne_bytes()))
}

fn send(command: u8, attributes: Vec<u8>) -> io::Result<()> {
    let mut netlink = Netlink::open_protocol(NETLINK_GENERIC)?;
    let family = family(&mut netlink)?;
    netlink.request(Message { family, command, attributes }, NLM_F_ACK).map(drop)
}

/// Marks the calling thread as an I/O flusher, so that its allocations do not wait for writeback, which may depend on
/// this thread. Does nothing without `CAP_SYS_RESOURCE`.
pub fn become_io_flusher() {
    let _ = super::io_flusher::set_io_flusher(true);
}

/// Looks up the driver's generic netlink family id. The lookup loads the module.
fn family(netlink: &mut Netlink) -> io::Result<u16> {
    let attributes = attribute(libc::CTRL_ATTR_FAMILY_NAME as u16, c"nbd".to_bytes_with_nul());
    let request = Message { family: libc::GENL_ID_CTRL as u16, command: libc::CTRL_CMD_GETFAMILY as u8, attributes };
    let replies = netlink.request(request, NLM_F_ACK)?;
    let mut reply_attributes = replies.iter().flat_map(|reply| NlasIterator::new(&reply.attributes)).flatten();
    let number = reply_attributes
        .find(|it| it.kind() == libc::CTRL_ATTR_FAMILY_ID as u16)
        .and_then(|it| it.value().try_into().ok());
    number.map(u16::from_ne_bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let attribute = DefaultNla::new(kind, value.into());
    let mut bytes = vec![0; attribute.buffer_len()];
    attribute.emit(&mut bytes);
    bytes
}

/// A generic netlink message of any family, with version 1.
struct Message {
    family: u16,
    command: u8,
    attributes: Vec<u8>,
}

impl NetlinkSerializable for Message {
    fn message_type(&self) -> u16 {
        self.family
    }

    fn buffer_len(&self) -> usize {
        HEADER_BYTES + self.attributes.len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        buffer.copy_from_slice(&[&[self.command, 1, 0, 0], &self.attributes[..]].concat());
    }
}

impl NetlinkDeserializable for Message {
    type Error = io::Error;

    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> io::Result<Self> {
        let ([command, ..], attributes) =
            payload.split_first_chunk::<HEADER_BYTES>().ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { family: header.message_type, command: *command, attributes: attributes.into() })
    }
}
