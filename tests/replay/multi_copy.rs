//! Three live multi-copy replicas, whose streams a script delays, corrupts and adds to. This is the body of the fuzz target
//! `multi_copy_stream`.
//!
//! The replicas produce the handshakes and the sessions, so a short script reaches every stage. No replica may panic, loop,
//! fail its own checks, or use its disk beyond the end. A peer can forge data, so the contents are not checked.
//!
//! The first byte of the input has the options: 1 makes node 0 diskless, 2 puts node 2 into another site, and 4 gives node 2 a
//! blank disk. Steps follow, in the format of `script`:
//!
//! | Step | Bytes | Effect |
//! |---|---|---|
//! | 0 | count | Delivers so many pieces. A piece is the head or the payload of a packet. |
//! | 1 | time | Advances the clocks by so many times 50 ms |
//! | 2 | block, kind, ... | Sends requests to the Primary |
//! | 3 | node, number | Runs an admin command |
//! | 4 | node | Grants the resource to the node |
//! | 5 | node | Restarts the node |
//! | 6 | link | Closes the stream |
//! | 7 | offset, ... | Overwrites a part of the next piece |
//! | 8 | flag | Drops the next piece, or with an odd flag duplicates it |
//! | 9 | link, ... | Sends a multi-copy message with this body |
//! | 10 | link, age, offset, ... | Sends an earlier piece again, with a part overwritten |
//! | 11 | link, ... | Sends these bytes |
//! | 12 | node | Turns checksums on until the node restarts, and offers healing on new connections |
//! | 13 | node, block, byte | Damages a block on the disk |
//! | 14 | link, ... | Sends a healing message with this body and a valid checksum |
//!
//! A link is the sender plus 3 for its second peer, plus 6 for the meta stream.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use shimai::checksums::{ChecksumOptions, Geometry};
use shimai::metadata::flags::DeviceFlags;
use shimai::model::copies::{CopyHost, GrantView};
use shimai::model::generation_id::GenerationId;
use shimai::model::ids::{CommandId, NodeId, SocketId};
use shimai::model::units::BLOCK_SECTORS;
use shimai::replica::event::{Command, Event};
use shimai::replica::settings::{PeerSettings, Settings};
use shimai::replica::{DifferenceRequest, Grant};
use shimai::wire::packet::ReplicationProtocol;

use super::disk::Disk;
use super::host::{Host, settings};
use super::script::{Step, steps};

const NAMES: [&str; 3] = ["alice", "bob", "carol"];
/// The blocks of the volume. The disks have room for more, so that it can grow.
const BLOCKS: u64 = 64;
const DISK_BYTES: u64 = 512 << 10;
const BASE_GENERATION: u64 = 0x7777_0000_0000;
/// The start of an extension packet for volume 0, and the first byte of its body that selects the multi-copy messages.
const EXTENSION_HEADER: [u8; 8] = [0x86, 0x20, 0xec, 0x20, 0, 0, 0x53, 0x4d];
const MULTI_COPY_MESSAGE: u8 = 16;
const HEALING_MESSAGE: u8 = 9;

/// One end of a connection: a node and its socket.
type End = (usize, SocketId);

/// The replicas, their connections, and a scripted cluster manager.
pub struct Trio {
    /// The nodes. Node `n` has the peers `n + 1` and `n + 2`, modulo 3.
    pub hosts: Vec<Host>,
    view: GrantView,
    holder: usize,
    other_ends: BTreeMap<End, End>,
    /// By sender and receiver, the receiver's socket of the latest data stream.
    data_sockets: BTreeMap<(usize, usize), SocketId>,
    /// The pieces in transit, each with its receiver. An empty piece closes the connection.
    in_transit: VecDeque<(End, Bytes)>,
    /// Every piece that a replica has sent.
    history: Vec<Bytes>,
}

/// Runs an input, and returns the nodes as it leaves them.
pub fn play(input: &[u8]) -> Trio {
    let (options, script) = input.split_first().unwrap_or((&0, &[]));
    let mut trio = Trio::new(*options);
    steps(script).for_each(|step| trio.run_step(&step));
    trio
}

fn peer_of(node: usize, index: usize) -> usize {
    (node + 1 + index) % NAMES.len()
}

fn start_host(view: &GrantView, node: usize, is_blank: bool) -> Host {
    let pair = settings(0, 1);
    let id = |node: usize| NodeId::new(node as u8).expect("the node id is small");
    let peer = |peer: usize| {
        let is_local = view.set.site_of(NAMES[node]) == view.set.site_of(NAMES[peer]);
        PeerSettings {
            name: NAMES[peer].into(),
            node_id: id(peer),
            address_is_lower: node < peer,
            protocol: if is_local { ReplicationProtocol::C } else { ReplicationProtocol::A },
            ..pair.peers[0].clone()
        }
    };
    let peers = (0..2).map(|index| peer(peer_of(node, index))).collect();
    let settings = Settings { node_name: NAMES[node].into(), node_id: id(node), peers, seed: [node as u8; 32], ..pair };
    let disk = Disk::formatted(DISK_BYTES, |superblock, _| {
        if !is_blank {
            superblock.generations.current = GenerationId(BASE_GENERATION);
            superblock.effective_size_sectors = BLOCKS * BLOCK_SECTORS;
            superblock.flags = DeviceFlags::AL_CLEAN | DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE;
        }
    });
    let mut host = Host::new(settings, view.set.has_copy(NAMES[node]).then_some(disk).into_iter().collect());
    host.is_reachable = true;
    host
}

impl Trio {
    fn new(options: u8) -> Self {
        let [has_diskless, has_remote, has_blank] = [1, 2, 4].map(|bit| options & bit != 0);
        let mut view = GrantView::default();
        (view.generations.base, view.has_minimum) = (BTreeMap::from([(0, BASE_GENERATION)]), true);
        let is_in_sync = [!has_diskless, true, !has_remote && !has_blank];
        for (node, name) in NAMES.into_iter().enumerate() {
            let host = CopyHost {
                node_id: node as u8,
                is_diskless: node == 0 && has_diskless,
                site: u8::from(node == 2 && has_remote),
                ..CopyHost::default()
            };
            view.set.hosts.insert(name.into(), host);
            view.counted.extend(is_in_sync[node].then(|| name.to_owned()));
        }
        (view.required, view.sources) = (view.counted.clone(), view.counted.iter().cloned().collect());
        let mut trio = Self {
            hosts: (0..NAMES.len()).map(|node| start_host(&view, node, node == 2 && has_blank)).collect(),
            view,
            holder: 0,
            other_ends: BTreeMap::new(),
            data_sockets: BTreeMap::new(),
            in_transit: VecDeque::new(),
            history: Vec::new(),
        };
        trio.grant(0);
        trio
    }

    fn run_step(&mut self, Step { which, bytes }: &Step) {
        let number = |at: usize| usize::from(bytes.get(at).copied().unwrap_or(0));
        let first = number(0);
        let rest = |from: usize| bytes.slice(from.min(bytes.len())..);
        let node = first % NAMES.len();
        match which {
            0 => (0..first).for_each(|_| self.deliver()),
            1 => self.hosts.iter_mut().for_each(|host| host.wait(Duration::from_millis(50 * first as u64))),
            2 => bytes.chunks_exact(2).for_each(|it| self.hosts[self.holder].request(u64::from(it[0]) % BLOCKS, it[1])),
            3 => self.command(node, number(1)),
            4 => self.grant(node),
            5 => self.restart(node),
            6 => self.inject(first, Bytes::new()),
            7 => self.in_transit.iter_mut().take(1).for_each(|(_, piece)| *piece = overwritten(piece, first, &rest(1))),
            8 => {
                if let Some(next) = self.in_transit.pop_front().filter(|_| first % 2 == 1) {
                    self.in_transit.push_front(next.clone());
                    self.in_transit.push_front(next);
                }
            }
            9 => self.inject(first, extension_packet(MULTI_COPY_MESSAGE, &rest(1))),
            10 => {
                if let Some(piece) = self.history.iter().rev().nth(number(1)) {
                    self.inject(first, overwritten(piece, number(2), &rest(3)));
                }
            }
            11 => self.inject(first, rest(1)),
            12 => self.hosts[node].call(|resource, now, actions| {
                let mut options = ChecksumOptions { is_enabled: true, ..ChecksumOptions::default() };
                // The disks are too small for a table of the default shape.
                options.geometry = Geometry::new(4, 1).expect("the geometry is valid");
                resource.offer_healing();
                resource.set_checksum_options(now, 0, options, actions);
            }),
            13 => {
                let offset = number(1) as u64 % BLOCKS * 4096;
                self.hosts[node].disks.iter_mut().for_each(|disk| disk.put(offset, &[number(2) as u8]));
            }
            14 => {
                let body = [&crc32c::crc32c(&rest(1)).to_be_bytes()[..], &rest(1)[..]].concat();
                self.inject(first, extension_packet(HEALING_MESSAGE, &body));
            }
            _ => {}
        }
        (0..NAMES.len()).for_each(|node| self.collect_output(node));
    }

    fn command(&mut self, node: usize, number: usize) {
        let host = &mut self.hosts[node];
        let volume = 0;
        let command = match number % 10 {
            0 => Command::Verify { volume, start: None, stop: None },
            1 => {
                let request = DifferenceRequest::RepairCopies { from: None, keeps_undo: true };
                return host.call(|resource, now, actions| {
                    resource.handle_difference_request(now, CommandId(0), volume, request, actions)
                });
            }
            2 => Command::Resize {
                volume,
                sectors: None,
                assume_peer_has_space: false,
                assume_clean: false,
                force: false,
            },
            3 => Command::Invalidate { volume },
            4 => Command::PauseSync { volume },
            5 => Command::ResumeSync { volume },
            6 => Command::Detach { volume, force: false },
            7 => Command::Secondary,
            8 => Command::Disconnect { force: false },
            _ => Command::Connect { discard_my_data: false, without_undo: false },
        };
        host.command(command);
    }

    fn grant(&mut self, node: usize) {
        self.hosts[self.holder].command(Command::RevokeTenure);
        (self.holder, self.view.holder) = (node, Some(NAMES[node].into()));
        self.view.number += 1;
        self.view.epoch += 1;
        self.view.generations.number += 1;
        (0..NAMES.len()).for_each(|node| self.send_view(node));
        let host = &mut self.hosts[node];
        host.command(Command::Primary { force: false });
        let tenure = self.view.epoch;
        let lease_end = host.now + Duration::from_secs(3600);
        host.handle(Event::Permitted(Some(Grant { tenure, lease_end, counts_own: true, counted_peers: 0 })));
    }

    fn send_view(&mut self, node: usize) {
        let mut view = self.view.clone();
        (view.handshake.resource, view.handshake.node) = ("data".into(), NAMES[node].into());
        (view.handshake.epoch, view.handshake.floor) = ((node == self.holder).then_some(view.epoch), view.epoch);
        self.hosts[node].call(|resource, now, actions| resource.handle_view(now, view, actions));
    }

    fn restart(&mut self, node: usize) {
        let open = self.other_ends.iter().filter(|((of, socket), _)| *of == node && self.hosts[node].is_open(*socket));
        self.in_transit.extend(open.map(|(_, other)| (*other, Bytes::new())));
        self.hosts[node].restart();
        self.send_view(node);
    }

    /// Sends a piece on a link, if that has the stream.
    fn inject(&mut self, link: usize, piece: Bytes) {
        let from = link % 3;
        let is_meta = link / 6 % 2 == 1;
        let to = peer_of(from, link / 3 % 2);
        let Some(data) = self.data_sockets.get(&(from, to)) else { return };
        let is_stream = |(end, other): &(&End, &End)| {
            (other.0, end.0) == (from, to) && self.hosts[to].is_open(end.1) && (end.1 != *data) == is_meta
        };
        self.in_transit.extend(self.other_ends.iter().rfind(is_stream).map(|(end, _)| (*end, piece)));
    }

    fn deliver(&mut self) {
        let Some(((node, socket), piece)) = self.in_transit.pop_front() else { return };
        if piece.is_empty() {
            self.hosts[node].close(socket);
        } else {
            self.hosts[node].receive(socket, piece);
        }
        self.collect_output(node);
    }

    /// Completes a node's connection attempts, puts what it has sent in transit, and reads its report and status.
    fn collect_output(&mut self, node: usize) {
        while let Some(index) = self.hosts[node].pending_connects.front().copied() {
            let peer = peer_of(node, index);
            if peer < node {
                // The clocks advance in lockstep, so attempts from both ends would cross again and again.
                self.hosts[node].pending_connects.pop_front();
                self.hosts[node].handle(Event::DialFailed { peer: index, reason: "connection refused".into() });
                continue;
            }
            let ends = ((node, self.hosts[node].complete_connect()), (peer, self.hosts[peer].accept_from(1 - index)));
            self.other_ends.extend([ends, (ends.1, ends.0)]);
        }
        let host = &mut self.hosts[node];
        for (socket, piece) in host.sent.drain(..).filter(|(_, piece)| !piece.is_empty()) {
            let other = self.other_ends[&(node, socket)];
            if piece.starts_with(&EXTENSION_HEADER) {
                self.data_sockets.insert((node, other.0), other.1);
            }
            self.history.push(piece.clone());
            self.in_transit.push_back((other, piece));
        }
        let closed = host.closed.drain(..).map(|(socket, _)| self.other_ends[&(node, socket)]);
        self.in_transit.extend(closed.map(|other| (other, Bytes::new())));
        if host.resource.take_copy_report().is_some() {
            assert!(host.resource.copy_status(host.now).is_some(), "a multi-copy resource has a status of its copies");
        }
    }
}

fn extension_packet(message: u8, body: &[u8]) -> Bytes {
    let length = (1 + body.len() as u32).to_be_bytes();
    [&EXTENSION_HEADER[..], &length, &[0; 4], &[message], body].concat().into()
}

fn overwritten(piece: &[u8], offset: usize, part: &[u8]) -> Bytes {
    let mut piece = piece.to_vec();
    let offset = offset % piece.len().max(1);
    piece[offset..].iter_mut().zip(part).for_each(|(old, new)| *old = *new);
    piece.into()
}
