//! Finds and resets this host's TCP connections through `sock_diag(7)`.
//!
//! Used before an address is removed: a reset notifies the remote end at once, whereas otherwise it waits for its own
//! timeout. Also used to end a connection whose remote host has restarted.

use std::io;
use std::net::{self, IpAddr, Ipv6Addr};

use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_SOCK_DIAG};

/// Message types: `SOCK_DIAG_BY_FAMILY` for socket queries and their replies, then `SOCK_DESTROY`.
const BY_FAMILY: u16 = 20;
const DESTROY: u16 = 21;
const ERROR: u16 = 2;
const DONE: u16 = 3;

const REQUEST: u16 = 1;
const ACK: u16 = 4;
const DUMP: u16 = 0x300;

/// The mask of TCP states in which a connection may still carry data. Excludes listening and closed sockets.
const LIVE_STATES: u32 = 1 << 1 | 1 << 2 | 1 << 3 | 1 << 4 | 1 << 5 | 1 << 8 | 1 << 9 | 1 << 11;

/// Bytes of a message's header.
const HEADER: usize = 16;
/// The size of `inet_diag_sockid`: ports, addresses, interface and a unique cookie.
const IDENTITY: usize = 48;

/// The value of `idiag_timer` while a socket has nothing to send, and waits for its next keepalive probe.
const KEEPALIVE_TIMER: u8 = 2;
/// The number of unanswered keepalive probes that shows a dead connection. The last one may have just been sent.
const UNANSWERED_KEEPALIVES: u8 = 2;
/// The same for retransmissions and window probes. Their pauses double from 200 ms, so these take at least 6 s.
const UNANSWERED_RETRANSMISSIONS: u8 = 5;

/// A socket, as the kernel names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SocketId {
    family: u8,
    identity: [u8; IDENTITY],
}

impl SocketId {
    /// The address of this host's end.
    fn local_address(&self) -> IpAddr {
        self.address_at(4)
    }

    fn has_ends(&self, local: net::SocketAddr, remote: net::SocketAddr) -> bool {
        self.identity[..4] == ports(local, remote)
            && self.local_address() == local.ip()
            && self.address_at(20) == remote.ip()
    }

    fn address_at(&self, offset: usize) -> IpAddr {
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&self.identity[offset..offset + 16]);
        if i32::from(self.family) == libc::AF_INET {
            return IpAddr::from([bytes[0], bytes[1], bytes[2], bytes[3]]);
        }
        // A dual-stack wildcard listener reports IPv4 connections with mapped addresses.
        Ipv6Addr::from(bytes).to_canonical()
    }
}

/// A socket in the kernel's reply.
#[derive(Clone, Copy, Debug)]
struct Listed {
    id: SocketId,
    /// Which of the socket's timers is running.
    timer: u8,
    /// How many segments that timer has sent without a reply.
    unanswered: u8,
}

impl Listed {
    fn is_unanswered(&self) -> bool {
        self.unanswered
            >= if self.timer == KEEPALIVE_TIMER { UNANSWERED_KEEPALIVES } else { UNANSWERED_RETRANSMISSIONS }
    }
}

/// The first bytes of a connection's identity.
fn ports(local: net::SocketAddr, remote: net::SocketAddr) -> [u8; 4] {
    (u32::from(local.port()) << 16 | u32::from(remote.port())).to_be_bytes()
}

/// Resets all TCP connections with the local address `address`, in the calling thread's network namespace, and returns
/// their number. The remote ends receive the reset only while the address is still configured.
///
/// # Errors
/// The query fails, permission is denied, or the kernel lacks `CONFIG_INET_DIAG_DESTROY`.
pub fn reset(address: IpAddr) -> io::Result<usize> {
    reset_selected([0; IDENTITY], &|found| found.id.local_address() == address)
}

/// Resets one TCP connection if its remote end has acknowledged none of several retransmissions or probes. Returns whether it has
/// done so.
///
/// # Errors
/// As for [`reset`].
pub fn reset_if_unanswered(local: net::SocketAddr, remote: net::SocketAddr) -> io::Result<bool> {
    let mut identity = [0; IDENTITY];
    identity[..4].copy_from_slice(&ports(local, remote));
    Ok(reset_selected(identity, &|found| found.id.has_ends(local, remote) && found.is_unanswered())? > 0)
}

/// The kernel lists only the connections that have the ports in `identity`, unless those are 0.
fn reset_selected(identity: [u8; IDENTITY], is_selected: &dyn Fn(&Listed) -> bool) -> io::Result<usize> {
    let mut socket = Socket::new(NETLINK_SOCK_DIAG)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    let mut count = 0;
    for family in [libc::AF_INET, libc::AF_INET6] {
        let family = u8::try_from(family).expect("address families fit in u8");
        for found in send_request(&socket, BY_FAMILY, DUMP, &SocketId { family, identity })? {
            if !is_selected(&found) {
                continue;
            }
            match send_request(&socket, DESTROY, ACK, &found.id) {
                Ok(_) => count += 1,
                // It has ended by itself meanwhile.
                Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(count)
}

fn send_request(socket: &Socket, kind: u16, flags: u16, socket_id: &SocketId) -> io::Result<Vec<Listed>> {
    socket.send(&encode_request(kind, flags, socket_id), 0)?;
    let mut found = Vec::new();
    loop {
        let (packet, _) = socket.recv_from_full()?;
        if read(&packet, &mut found)? {
            return Ok(found);
        }
    }
}

fn encode_request(kind: u16, flags: u16, socket_id: &SocketId) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    bytes.extend(kind.to_ne_bytes());
    bytes.extend((REQUEST | flags).to_ne_bytes());
    bytes.extend([0; 8]);
    bytes.extend([socket_id.family, libc::IPPROTO_TCP as u8, 0, 0]);
    bytes.extend(LIVE_STATES.to_ne_bytes());
    bytes.extend(socket_id.identity);
    let length = u32::try_from(bytes.len()).expect("the message is short");
    bytes[..4].copy_from_slice(&length.to_ne_bytes());
    bytes
}

/// Appends the sockets in a netlink packet to `found`. Returns whether the reply is complete.
fn read(packet: &[u8], found: &mut Vec<Listed>) -> io::Result<bool> {
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "the kernel's socket list is truncated");
    let mut rest = packet;
    while !rest.is_empty() {
        let header = rest.first_chunk::<HEADER>().ok_or_else(malformed)?;
        let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let body = rest.get(HEADER..length).ok_or_else(malformed)?;
        match u16::from_ne_bytes([header[4], header[5]]) {
            DONE => return Ok(true),
            ERROR => {
                let code = i32::from_ne_bytes(*body.first_chunk().ok_or_else(malformed)?);
                return if code == 0 { Ok(true) } else { Err(io::Error::from_raw_os_error(-code)) };
            }
            BY_FAMILY => {
                let identity = body.get(4..).and_then(|rest| rest.first_chunk()).ok_or_else(malformed)?;
                let id = SocketId { family: body[0], identity: *identity };
                found.push(Listed { id, timer: body[2], unanswered: body[3] });
            }
            _ => {}
        }
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    /// No other test uses this address.
    const LOCAL_ADDRESS: &str = "127.83.0.7";

    #[test]
    fn connections_of_an_address_are_reset_and_others_stay() {
        // The connections of a dual-stack wildcard listener are listed under IPv6.
        for listening in [LOCAL_ADDRESS, "[::]"] {
            let listener = TcpListener::bind(format!("{listening}:0")).unwrap();
            let port = listener.local_addr().unwrap().port();
            let pair = |address: &str| {
                let ours = TcpStream::connect((address, port)).unwrap();
                (ours, listener.accept().unwrap().0)
            };
            let (mut lost, _theirs) = pair(LOCAL_ADDRESS);
            match reset(LOCAL_ADDRESS.parse().unwrap()) {
                Ok(count) => assert!(count > 0),
                Err(error) => return assert_eq!(error.raw_os_error(), Some(libc::EPERM), "{error}"),
            }
            let error = io::Read::read(&mut lost, &mut [0]).unwrap_err();
            assert!(
                [io::ErrorKind::ConnectionReset, io::ErrorKind::ConnectionAborted].contains(&error.kind()),
                "{error}"
            );
            let (mut next, mut theirs) = pair(LOCAL_ADDRESS);
            assert_eq!(reset("127.83.0.8".parse().unwrap()).unwrap(), 0);
            io::Write::write_all(&mut theirs, &[1]).unwrap();
            io::Read::read_exact(&mut next, &mut [0]).expect("the listener and other connections are unaffected");
        }
    }

    #[test]
    fn connection_that_is_acknowledged_is_not_reset_as_unanswered() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut theirs = listener.accept().unwrap().0;
        assert!(!reset_if_unanswered(ours.local_addr().unwrap(), ours.peer_addr().unwrap()).unwrap());
        io::Write::write_all(&mut theirs, &[1]).unwrap();
        io::Read::read_exact(&mut ours, &mut [0]).unwrap();
    }

    #[test]
    fn an_answer_that_is_cut_short_is_refused() {
        let socket_id = SocketId { family: 2, identity: [1; IDENTITY] };
        let reply = encode_request(BY_FAMILY, 0, &socket_id);
        for length in 1..reply.len() {
            assert!(read(&reply[..length], &mut Vec::new()).is_err(), "{length}");
        }
        assert!(!read(&reply, &mut Vec::new()).unwrap());
    }
}
