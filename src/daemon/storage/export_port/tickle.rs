//! Ends the stranded connections of exports with tickle ACKs, as CTDB and Pacemaker's `portblock` do.
//!
//! A client that waits for a reply sends nothing, so it does not notice that its connection has ended with a node. The node that has
//! the address now sends it a segment outside its window. The client acknowledges that, and this node's kernel answers with a reset.
//! A connection that still works ignores the segment.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Weak};
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, bind, sendto, socket,
};
use shimai_cluster::catalog::ExportSession;
use shimai_cluster::state::ClusterState;
use shimai_io::interfaces;
use shimai_io::watched::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::resources::clients;
use crate::storage::node::Node;

/// How often the node looks for an address that has arrived without a log entry. Linux acknowledges two such segments a second.
const INTERVAL: Duration = Duration::from_millis(600);

/// The longest pause between two tickles of one connection. They continue, because the client may be cut off for any time.
const PAUSE_MAX: Duration = Duration::from_secs(10);

const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
const HEADER_BYTES: usize = 20;
const PROTOCOL_TCP: u8 = 6;

/// Tickles the sessions that have an address of this node and no connection to it, until the manager ends.
pub(super) async fn run(node: Weak<Node>, mut states: watch::Receiver<Arc<ClusterState>>) {
    // By session, the times of its first and of its next tickle.
    let mut schedule: BTreeMap<u64, (Instant, Instant)> = BTreeMap::new();
    let mut has_warned = false;
    while let Some(node) = node.upgrade() {
        let state = states.current_and_update();
        let exports = state.catalog.volumes.values().flat_map(|volume| volume.exports.values());
        let sessions: Vec<&ExportSession> = exports.flat_map(|export| &export.sessions).collect();
        let has_sessions = !sessions.is_empty();
        let earlier = std::mem::take(&mut schedule);
        let now = Instant::now();
        for session in stranded(&node, sessions).await {
            let (first, mut next) = earlier.get(&session.id).copied().unwrap_or((now, now));
            if next <= now {
                next = now + ((now - first) / 4).clamp(INTERVAL, PAUSE_MAX);
                if let Err(error) = tickle(session.server, session.client)
                    && !std::mem::replace(&mut has_warned, true)
                {
                    tracing::warn!(client = %session.client, %error, "cannot reset the lost connection of an export's client");
                }
            }
            schedule.insert(session.id, (first, next));
        }
        drop((node, state));
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            () = sleep(INTERVAL), if has_sessions => {}
        }
    }
}

async fn stranded<'a>(node: &Node, mut sessions: Vec<&'a ExportSession>) -> Vec<&'a ExportSession> {
    if !sessions.is_empty() {
        let addresses = interfaces::addresses().unwrap_or_default();
        let direct = clients::direct_sessions(node);
        let forwarded = node.export_ports.forwarded.lock().await;
        sessions.retain(|it| {
            addresses.contains(&it.server.ip()) && !direct.contains(&it.id) && !forwarded.contains(&it.id)
        });
    }
    sessions
}

/// Sends a bare ACK, and a SYN-ACK. A firewall with Linux's connection tracking drops the first as invalid, and passes the second.
fn tickle(server: SocketAddr, client: SocketAddr) -> io::Result<()> {
    let family = if server.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let raw = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, SockProtocol::Tcp)?;
    let [from, to] = [server, client].map(|address| SockaddrStorage::from(SocketAddr::new(address.ip(), 0)));
    bind(raw.as_raw_fd(), &from)?;
    let [bare, with_syn] =
        [ACK, SYN | ACK].map(|flags| sendto(raw.as_raw_fd(), &segment(server, client, flags), &to, MsgFlags::empty()));
    Ok(bare.or(with_syn).map(drop)?)
}

/// A TCP header with the sequence and acknowledgement numbers 0.
fn segment(from: SocketAddr, to: SocketAddr, flags: u8) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..2].copy_from_slice(&from.port().to_be_bytes());
    header[2..4].copy_from_slice(&to.port().to_be_bytes());
    // The header's length in words, the flags, and a window that is not closed.
    header[12..16].copy_from_slice(&[5 << 4, flags, 4, 0]);
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    // The pseudo-header of IPv6 has another layout, but the same sum.
    let summed = [&octets(from)[..], &octets(to), &[0, PROTOCOL_TCP, 0, HEADER_BYTES as u8], &header].concat();
    let sum = summed.chunks(2).fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes([word[0], word[1]]));
        sum + u16::from(carry)
    });
    header[16..18].copy_from_slice(&(!sum).to_be_bytes());
    header
}
