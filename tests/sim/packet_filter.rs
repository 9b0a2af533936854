//! A packet filter on the replication link, which simulates differences in a peer's behaviour rather than network
//! faults.
//!
//! Kernel DRBD sends some packets in another order than shimai, and some that shimai never sends. Another shimai
//! version may offer fewer features. A state machine sends one packet at a time, so the filter can hold back, rewrite
//! or inject whole packets.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use shimai_model::ids::{SocketId, VolumeNumber};
use shimai_wire::command::{Command, Streams};
use shimai_wire::framing::Features;
use shimai_wire::packet::Packet;

use crate::simulation::Simulation;

/// The magic bytes of each header format, with the offset of the command field.
const MAGICS: [(&[u8], usize); 3] =
    [(&[0x83, 0x74, 0x02, 0x67], 4), (&[0x83, 0x5a], 2), (&[0x86, 0x20, 0xec, 0x20], 6)];
/// The offset of the feature flags in P_CONNECTION_FEATURES, after the oldest header format and the minimum version.
const FEATURES_AT: usize = 8 + 4;
/// The offset of the flags in P_PROTOCOL, relative to the end of the header.
const PROTOCOL_FLAGS_AT: usize = 16;
const DRY_RUN: u8 = 2;

/// A head and the payload that follows it.
type Parts = (Bytes, Option<Bytes>);

/// The packet filter's rules, held packets and counters.
#[derive(Debug)]
pub(crate) struct PacketFilter {
    /// A mask applied to the features that both nodes offer.
    features: u32,
    /// The senders and packet types to hold back until `release_held`.
    pub(crate) hold_rules: Vec<(usize, Command)>,
    /// Rewrite rules: the sender, a packet type, and its replacement, which has the same body.
    pub(crate) rewrites: Vec<(usize, Command, Command)>,
    /// True to set the dry-run flag in both nodes' handshakes.
    pub(crate) dry_run: bool,
    held: Vec<(SocketId, Parts)>,
    sent: BTreeMap<(usize, u16), u64>,
}

impl PacketFilter {
    pub(crate) fn new(features: u32) -> Self {
        Self {
            features,
            hold_rules: Vec::new(),
            rewrites: Vec::new(),
            dry_run: false,
            held: Vec::new(),
            sent: BTreeMap::new(),
        }
    }

    /// Filters an outgoing packet. Returns the packet to send, or `None` if it is held back.
    pub(crate) fn filter(&mut self, node: usize, socket: SocketId, parts: Parts) -> Option<Parts> {
        let (mut head, payload) = parts;
        let Some(at) = MAGICS.iter().find(|(magic, _)| head.starts_with(magic)).map(|(_, at)| *at) else {
            return Some((head, payload));
        };
        let command = u16::from_be_bytes([head[at], head[at + 1]]);
        *self.sent.entry((node, command)).or_default() += 1;
        if command == Command::ConnectionFeatures.number() && self.features != u32::MAX {
            head = changed(&head, |bytes| {
                for (byte, mask) in bytes[FEATURES_AT..FEATURES_AT + 4].iter_mut().zip(self.features.to_be_bytes()) {
                    *byte &= mask;
                }
            });
        }
        if command == Command::Protocol.number() && self.dry_run {
            let flags_at = if at == 6 { 16 } else { 8 } + PROTOCOL_FLAGS_AT;
            head = changed(&head, |bytes| bytes[flags_at + 3] |= DRY_RUN);
        }
        if let Some((.., new)) = self.rewrites.iter().find(|(by, old, _)| (*by, old.number()) == (node, command)) {
            let number = new.number().to_be_bytes();
            head = changed(&head, |bytes| bytes[at..at + 2].copy_from_slice(&number));
        }
        if self.hold_rules.iter().any(|(by, it)| (*by, it.number()) == (node, command)) {
            self.held.push((socket, (head, payload)));
            return None;
        }
        Some((head, payload))
    }

    /// Returns the number of packets of type `command` that `node` has sent.
    pub(crate) fn sent(&self, node: usize, command: Command) -> u64 {
        self.sent.get(&(node, command.number())).copied().unwrap_or(0)
    }

    /// Returns the number of held packets.
    pub(crate) fn held(&self) -> usize {
        self.held.len()
    }
}

fn changed(head: &Bytes, change: impl FnOnce(&mut [u8])) -> Bytes {
    let mut bytes = BytesMut::from(&head[..]);
    change(&mut bytes);
    bytes.freeze()
}

impl Simulation {
    /// Sends the held packets, and stops holding packets back.
    pub(crate) fn release_held(&mut self) {
        self.filter.hold_rules.clear();
        for (socket, parts) in std::mem::take(&mut self.filter.held) {
            self.send_unfiltered(socket, parts);
        }
    }

    /// Drops the first held packet.
    pub(crate) fn drop_first_held(&mut self) {
        self.filter.held.remove(0);
    }

    /// Drops all held packets, and stops holding packets back.
    pub(crate) fn drop_held(&mut self) {
        self.filter.hold_rules.clear();
        self.filter.held.clear();
    }

    /// Injects a packet into a node's outgoing stream, without its state machine knowing.
    pub(crate) fn inject_packet(&mut self, node: usize, packet: &Packet) {
        let version = self.profile.peer.version_max;
        let is_meta = packet.command(version).is_some_and(|command| command.streams() == Streams::Meta);
        let Some((number, side)) = self.network.link_of(node, is_meta) else { return };
        let mut head = BytesMut::new();
        let payload = packet.encode(version, Features::NONE, VolumeNumber(0), &mut head);
        self.note(|| format!("{}: {packet:?} is injected", crate::profile::name(node)));
        if let Some(link) = self.network.links.get_mut(&number) {
            let end = &mut link.ends[side];
            end.injected_bytes += (head.len() + payload.as_ref().map_or(0, Bytes::len)) as u64;
            let socket = end.socket;
            self.send_unfiltered(socket, (head.freeze(), payload));
        }
    }

    /// Sends a packet to the network, bypassing the filter.
    pub(crate) fn send_unfiltered(&mut self, socket: SocketId, (head, payload): Parts) {
        let Some((link, side)) = self.network.find(socket) else { return };
        self.network.send(link, side, [Some(head), payload]);
        self.pump(link, side);
    }
}
