//! Several real state machines with disks in memory, connected sockets and a scripted cluster manager.
//!
//! Each socket delivers its events in order, and the seed chooses among the sockets and the disk operations. A restart loses
//! everything but the disk, which has no cache. `tests/sim` adds volatile caches and the real manager.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use shimai_checksums::ChecksumOptions;
use shimai_control::copies::CopyStatus;
use shimai_metadata::activity_record::initialised_block;
use shimai_metadata::flags::DeviceFlags;
use shimai_metadata::layout::{Format, Layout, Placement, Striping};
use shimai_metadata::superblock::Superblock;
use shimai_model::copies::{CopyHost, CopyReport, CopyState, GrantView};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::{CommandId, NodeId, RequestId, SocketId, Ticket, VolumeNumber};
use shimai_model::state::Role;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_SECTORS, BlockIndex, SectorRange};
use shimai_wire::packet::ReplicationProtocol;

use crate::action::{Action, Area, DiskOperation, RequestError};
use crate::event::{Command, DeviceFacts, DiskError, Event, RememberedSizes, Request, RequestKind};
use crate::random::Random;
use crate::refusal::Refusal;
use crate::settings::{PeerSettings, ResyncSettings, Settings, VolumeSettings};
use crate::{DifferenceRequest, Grant, MultiCopyOptions, Resource};

/// The size of each backing device, and the blocks of the volume on it.
const DEVICE_BYTES: usize = 1 << 20;
pub(super) const BLOCKS: u64 = 128;
const BLOCK: usize = 4096;
const BASE: u64 = 0x7777_0000_0000;

/// The name of the node with this index, which is also its node id.
pub(super) fn name(node: usize) -> String {
    char::from(b'a' + node as u8).to_string()
}

pub(super) struct Node {
    pub(super) resource: Resource,
    pub(super) disk: Vec<u8>,
    pub(super) report: CopyReport,
    /// The nodes that this one has as peers, by peer index.
    peers: Vec<usize>,
    remembered: Option<RememberedSizes>,
    pub(super) fails_writes: bool,
    pub(super) fails_flushes: bool,
    /// The block whose reads fail until it is written.
    pub(super) unreadable_block: Option<u64>,
    /// The blocks that have been written to the volume's part of the disk.
    pub(super) written: BTreeSet<u64>,
    /// The bytes that have been read from that part.
    pub(super) read_bytes: u64,
}

struct Socket {
    node: usize,
    remote: usize,
    sent: u64,
    events: VecDeque<Event>,
}

pub(super) struct Lab {
    pub(super) nodes: Vec<Node>,
    /// The grant record, as the holder sees it. `publish` sends it to all nodes.
    pub(super) view: GrantView,
    pub(super) options: MultiCopyOptions,
    /// The nodes that cannot connect.
    isolated: BTreeSet<usize>,
    /// The nodes whose sockets deliver nothing.
    pub(super) stalled: BTreeSet<usize>,
    pub(super) replies: BTreeMap<u64, Result<Vec<u8>, RequestError>>,
    answers: BTreeMap<u64, Result<(), Refusal>>,
    /// The open sockets. The two ends of a connection differ in the lowest bit of their ids.
    sockets: BTreeMap<u64, Socket>,
    operations: Vec<(usize, Ticket, DiskOperation)>,
    events: VecDeque<(usize, Event)>,
    log: Vec<String>,
    random: Random,
    now: Instant,
    last_id: u64,
    has_checksums: bool,
}

/// A backing device with new metadata, which has the base generation if `is_seeded`.
pub(super) fn formatted_disk(format: Format, slots: u32, is_seeded: bool) -> Vec<u8> {
    let mut disk = disk_with(format, slots, |superblock| {
        if is_seeded {
            superblock.generations.current = GenerationId(BASE);
            superblock.flags = DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE | DeviceFlags::AL_CLEAN;
            superblock.effective_size_sectors = BLOCKS * BLOCK_SECTORS;
        }
    });
    if !is_seeded {
        disk[..BLOCKS as usize * BLOCK].fill(0xee);
    }
    disk
}

/// An Inconsistent disk of the base generation that was last attached with room for only half of the volume.
pub(super) fn truncated_disk() -> Vec<u8> {
    disk_with(Format::V09, 4, |superblock| {
        superblock.generations.current = GenerationId(BASE);
        superblock.flags = DeviceFlags::AL_CLEAN;
        superblock.effective_size_sectors = BLOCKS / 2 * BLOCK_SECTORS;
    })
}

fn disk_with(format: Format, slots: u32, edit: impl FnOnce(&mut Superblock)) -> Vec<u8> {
    let layout = Layout::compute(format, Placement::Internal, DEVICE_BYTES as u64, slots, Striping::default()).unwrap();
    let mut disk = vec![0; DEVICE_BYTES];
    let mut superblock = Superblock::fresh(&layout);
    edit(&mut superblock);
    let mut put = |offset: u64, bytes: &[u8]| disk[offset as usize..][..bytes.len()].copy_from_slice(bytes);
    put(layout.superblock, &superblock.encode());
    (0..layout.striping.ring_blocks())
        .for_each(|number| put(layout.activity_log_block_offset(number), &initialised_block()));
    disk
}

/// Setting up, and the manager's part.
impl Lab {
    /// Starts one node per letter: `c` is a copy, `r` a copy in another site, and `d` a diskless host. The local copies are
    /// the in-sync set, and node 0 is Primary. The disks have v09 metadata with four slots, or v08 with an odd seed.
    pub(super) fn new(hosts: &str, seed: u8) -> Self {
        Self::with_checksums(hosts, seed, false)
    }

    pub(super) fn with_checksums(hosts: &str, seed: u8, has_checksums: bool) -> Self {
        let mut lab = Self {
            nodes: Vec::new(),
            view: GrantView::default(),
            options: MultiCopyOptions::default(),
            isolated: BTreeSet::new(),
            stalled: BTreeSet::new(),
            replies: BTreeMap::new(),
            answers: BTreeMap::new(),
            sockets: BTreeMap::new(),
            operations: Vec::new(),
            events: VecDeque::new(),
            log: Vec::new(),
            random: Random::new([seed; 32]),
            now: Instant::from_nanos(1_000_000_000),
            last_id: 0,
            has_checksums,
        };
        (lab.view.generations.base, lab.view.has_minimum) = (BTreeMap::from([(0, BASE)]), true);
        for (node, kind) in hosts.chars().enumerate() {
            let host = CopyHost {
                node_id: node as u8,
                is_diskless: kind == 'd',
                site: u8::from(kind == 'r'),
                ..CopyHost::default()
            };
            lab.view.set.hosts.insert(name(node), host);
            lab.view.counted.extend((kind == 'c').then(|| name(node)));
        }
        let (format, slots) = if seed.is_multiple_of(2) { (Format::V09, 4) } else { (Format::V08, 1) };
        hosts.chars().for_each(|_| lab.start_node(formatted_disk(format, slots, true)));
        lab.promote(0);
        lab.await_synchronized();
        lab
    }

    fn peer_settings(&self, node: usize, peer: usize) -> PeerSettings {
        let is_local = self.view.set.site_of(&name(node)) == self.view.set.site_of(&name(peer));
        PeerSettings {
            address_is_lower: node < peer,
            protocol: if is_local { ReplicationProtocol::C } else { ReplicationProtocol::A },
            connect_interval: Duration::from_millis(500),
            ..PeerSettings::with_defaults(&name(peer), NodeId::new(peer as u8).unwrap())
        }
    }

    fn new_node(&self, node: usize, disk: Vec<u8>) -> Node {
        let peers: Vec<_> = (0..self.view.set.hosts.len()).filter(|peer| *peer != node).collect();
        let resync = ResyncSettings { rate_kib: 10_000, min_rate_kib: 0, ..ResyncSettings::DEFAULT };
        // As in a pool, the size leaves room for the table.
        let size_sectors = if self.has_checksums { BLOCKS * BLOCK_SECTORS } else { 0 };
        let settings = Settings {
            name: "data".into(),
            node_name: name(node),
            node_id: NodeId::new(node as u8).unwrap(),
            volumes: vec![VolumeSettings { resync, size_sectors, ..VolumeSettings::with_defaults(VolumeNumber(0)) }],
            peers: peers.iter().map(|peer| self.peer_settings(node, *peer)).collect(),
            suspend_without_data: false,
            is_managed: true,
            handlers: BTreeMap::new(),
            seed: [node as u8; 32],
        };
        let resource = Resource::new_multi_copy(settings, self.options.clone());
        Node {
            resource,
            disk,
            report: CopyReport::default(),
            peers,
            remembered: None,
            fails_writes: false,
            fails_flushes: false,
            unreadable_block: None,
            written: BTreeSet::new(),
            read_bytes: 0,
        }
    }

    fn start_node(&mut self, disk: Vec<u8>) {
        let node = self.new_node(self.nodes.len(), disk);
        self.nodes.push(node);
        self.bring_up(self.nodes.len() - 1);
    }

    /// Ends a node's daemon at once, and starts it again on the same disk.
    pub(super) fn restart(&mut self, node: usize) {
        self.cut_sockets(node);
        self.sockets.retain(|_, socket| socket.node != node);
        self.operations.retain(|(of, ..)| *of != node);
        self.events.retain(|(of, _)| *of != node);
        let disk = std::mem::take(&mut self.nodes[node].disk);
        self.nodes[node] = self.new_node(node, disk);
        self.bring_up(node);
    }

    fn bring_up(&mut self, node: usize) {
        if self.has_checksums {
            let options = ChecksumOptions { is_enabled: true, ..ChecksumOptions::default() };
            self.nodes[node].resource.offer_healing();
            self.call(node, |resource, now, actions| resource.set_checksum_options(now, 0, options, actions));
        }
        if self.view.set.has_copy(&name(node)) {
            self.attach(node);
        }
        self.send_view(node);
        if !self.nodes[node].peers.is_empty() {
            self.command(node, Command::Connect { discard_my_data: false, without_undo: false }).unwrap();
        }
    }

    pub(super) fn attach(&mut self, node: usize) {
        let Node { ref disk, remembered, .. } = self.nodes[node];
        let bytes = disk.len() as u64;
        let facts = DeviceFacts {
            data_bytes: bytes,
            metadata_bytes: bytes,
            max_io_bytes: 1 << 20,
            discard_zeroes: true,
            remembered,
        };
        self.command(node, Command::Attach { volume: 0, facts }).unwrap();
    }

    /// Adds a local copy with a blank disk, and gives it to the running nodes as a peer.
    pub(super) fn add_copy(&mut self) {
        let new = self.nodes.len();
        let host = CopyHost { node_id: new as u8, ..CopyHost::default() };
        self.view.set.hosts.insert(name(new), host);
        self.view.generations.number += 1;
        self.view.generations.oldest.insert(name(new), self.view.generations.number);
        self.publish();
        self.start_node(formatted_disk(Format::V09, 4, false));
        for node in 0..new {
            let index = self.nodes[node].peers.len();
            let settings = self.peer_settings(node, new);
            self.nodes[node].peers.push(new);
            self.call(node, |resource, now, actions| resource.set_peer(now, index, settings, actions).unwrap());
        }
    }

    /// Gives a node the options for its peers that follow from the current sites.
    pub(super) fn apply_peer_settings(&mut self, node: usize) {
        for (index, peer) in self.nodes[node].peers.clone().into_iter().enumerate() {
            let settings = self.peer_settings(node, peer);
            self.call(node, |resource, now, actions| resource.set_peer(now, index, settings, actions).unwrap());
        }
    }

    /// Sends the current record to every node.
    pub(super) fn publish(&mut self) {
        self.view.number += 1;
        (0..self.nodes.len()).for_each(|node| self.send_view(node));
    }

    fn send_view(&mut self, node: usize) {
        let mut view = self.view.clone();
        view.required.extend(view.counted.clone());
        view.sources = view.counted.iter().cloned().collect();
        view.handshake.epoch = (view.holder == Some(name(node))).then_some(view.epoch);
        (view.handshake.resource, view.handshake.node, view.handshake.floor) = ("data".into(), name(node), view.epoch);
        self.call(node, |resource, now, actions| resource.handle_view(now, view, actions));
    }

    /// Grants the resource to a node, and promotes it. The former holder is made to give up its role.
    pub(super) fn promote(&mut self, node: usize) {
        let former = (0..self.nodes.len()).find(|it| self.nodes[*it].resource.role() == Role::Primary);
        (self.view.holder, self.view.may_clear_uncompared) = (Some(name(node)), false);
        self.view.epoch += 1;
        self.view.generations.number += 1;
        self.publish();
        if let Some(former) = former {
            self.begin_command(former, Command::RevokeTenure);
        }
        self.command(node, Command::ClosePreviousHolder { keeps_secondary: true }).unwrap();
        self.command(node, Command::Primary { force: false }).unwrap();
        let lease_end = self.now + Duration::from_secs(3600);
        self.handle(
            node,
            Event::Permitted(Some(Grant { tenure: self.view.epoch, lease_end, counts_own: true, counted_peers: 0 })),
        );
    }

    /// Like `promote`, with a forced grant: the node's copy becomes the whole in-sync set, and a slot merge is due.
    pub(super) fn force(&mut self, node: usize) {
        (self.view.counted, self.view.is_forced) = (BTreeSet::from([name(node)]), true);
        self.view.generations.merge_number = self.view.generations.number + 1;
        self.promote(node);
    }

    pub(super) fn holder(&self) -> usize {
        (0..self.nodes.len()).find(|node| self.view.holder == Some(name(*node))).unwrap()
    }

    pub(super) fn drop_copy(&mut self, node: usize) {
        self.view.counted.remove(&name(node));
        self.view.generations.number += 1;
        self.publish();
    }

    /// Adds a copy to the in-sync set by the manager's steps.
    pub(super) fn count_copy(&mut self, node: usize) {
        self.run_until("the copy is synchronized", |lab| lab.state_of(node) == CopyState::Synchronized);
        self.view.required.insert(name(node));
        self.publish();
        self.run_until("the copy is confirmed", |lab| lab.nodes[lab.holder()].report.peers[&name(node)].is_confirmed);
        self.view.required.clear();
        self.view.counted.insert(name(node));
        self.publish();
    }

    /// The state of a copy in the Primary's report.
    pub(super) fn state_of(&self, node: usize) -> CopyState {
        self.nodes[self.holder()].report.peers[&name(node)].state
    }
}

/// Clients, operators and faults.
impl Lab {
    fn next_id(&mut self) -> u64 {
        self.last_id += 2;
        self.last_id
    }

    pub(super) fn random_below(&mut self, end: usize) -> usize {
        (self.random.next_u64() % end as u64) as usize
    }

    fn begin_command(&mut self, node: usize, command: Command) -> u64 {
        let id = self.next_id();
        self.handle(node, Event::Command { id: CommandId(id), command });
        id
    }

    pub(super) fn command(&mut self, node: usize, command: Command) -> Result<(), Refusal> {
        let id = self.begin_command(node, command);
        self.await_answer(id)
    }

    pub(super) fn repair(&mut self) -> Result<(), Refusal> {
        let id = self.next_id();
        let request = DifferenceRequest::RepairCopies { from: None, keeps_undo: true };
        self.call(self.holder(), |resource, now, actions| {
            resource.handle_difference_request(now, CommandId(id), 0, request, actions)
        });
        self.await_answer(id)
    }

    pub(super) fn ask(&mut self, node: usize, request: DifferenceRequest) -> Result<(), Refusal> {
        let id = self.next_id();
        self.call(node, |it, now, actions| it.handle_difference_request(now, CommandId(id), 0, request, actions));
        self.await_answer(id)
    }

    fn await_answer(&mut self, id: u64) -> Result<(), Refusal> {
        self.run_until("the command has a reply", |lab| lab.answers.contains_key(&id));
        self.answers.remove(&id).unwrap()
    }

    /// Sends a request to the Primary, and returns its id.
    pub(super) fn request(&mut self, kind: RequestKind) -> u64 {
        let id = self.next_id();
        self.handle(self.holder(), Event::Request(Request { id: RequestId(id), volume: 0, kind }));
        id
    }

    pub(super) fn begin_write(&mut self, block: u64, byte: u8) -> u64 {
        self.request(RequestKind::Write {
            start: BlockIndex(block).sector(),
            payload: vec![byte; BLOCK].into(),
            fua: false,
        })
    }

    pub(super) fn await_reply(&mut self, id: u64) -> Result<Vec<u8>, RequestError> {
        self.run_until("the request has a reply", |lab| lab.replies.contains_key(&id));
        self.replies[&id].clone()
    }

    pub(super) fn write(&mut self, block: u64, byte: u8) {
        let id = self.begin_write(block, byte);
        self.await_reply(id).unwrap();
    }

    pub(super) fn read_undo_snapshot(&mut self, node: usize, block: u64) -> Result<Vec<u8>, RequestError> {
        let id = self.next_id();
        let range = SectorRange { start: BlockIndex(block).sector(), sectors: BLOCK_SECTORS };
        self.handle(node, Event::UndoRead { id: RequestId(id), volume: 0, range });
        self.await_reply(id)
    }

    pub(super) fn begin_read(&mut self, block: u64) -> u64 {
        self.request(RequestKind::Read(SectorRange { start: BlockIndex(block).sector(), sectors: BLOCK_SECTORS }))
    }

    /// Begins a read that needs a confirmation of the grant.
    pub(super) fn begin_remote_read(&mut self, block: u64) -> u64 {
        self.handle(self.holder(), Event::ConfirmReads(vec![RequestId(self.last_id + 2)]));
        self.begin_read(block)
    }

    /// The first byte of a block, as a client reads it.
    pub(super) fn read(&mut self, block: u64) -> u8 {
        let id = self.begin_read(block);
        self.await_reply(id).unwrap()[0]
    }

    /// The first byte of a block on a node's disk.
    pub(super) fn stored(&mut self, node: usize, block: u64) -> &mut u8 {
        &mut self.nodes[node].disk[block as usize * BLOCK]
    }

    /// Resets a node's connections. Data in flight is lost.
    pub(super) fn cut_sockets(&mut self, node: usize) {
        for (id, socket) in self.sockets.iter_mut().filter(|(_, it)| it.node == node || it.remote == node) {
            socket.events.retain(|event| matches!(event, Event::Dialled { .. } | Event::Accepted { .. }));
            socket.events.push_back(Event::Closed { socket: SocketId(*id), reason: "reset".into() });
        }
    }

    pub(super) fn isolate(&mut self, node: usize) {
        self.isolated.insert(node);
        self.cut_sockets(node);
    }

    pub(super) fn rejoin(&mut self, node: usize) {
        self.isolated.remove(&node);
    }

    pub(super) fn copy_status(&self, node: usize) -> CopyStatus {
        self.nodes[node].resource.copy_status(self.now).unwrap()
    }

    /// Waits until every copy is synchronized and no bit is left, and checks that the copies are equal (R5).
    pub(super) fn await_synchronized(&mut self) {
        self.run_until("all copies are synchronized, and all bits are cleared", |lab| {
            let report = &lab.nodes[lab.holder()].report;
            report.is_gate_open
                && report.peers.values().all(|peer| peer.state == CopyState::Synchronized)
                && lab.nodes.iter().all(|node| node.resource.unfinished_blocks(0) == 0)
        });
        let bytes = self.nodes[self.holder()].resource.device_sectors(0) as usize * 512;
        let copies: Vec<_> =
            self.view.set.copies().map(|(_, host)| &self.nodes[usize::from(host.node_id)].disk[..bytes]).collect();
        assert!(copies.iter().all(|copy| *copy == copies[0]), "the copies differ\n{}", self.log.join("\n"));
    }

    /// Checks that each of the first blocks is equal on any two attached disks, unless one has it marked for the other (R3).
    pub(super) fn assert_differences_are_marked(&self, blocks: u64) {
        for block in 0..blocks {
            let at = block as usize * BLOCK;
            let disks = self
                .nodes
                .iter()
                .enumerate()
                .filter_map(|(id, node)| Some((id, node.resource.block_marks(0, block)?, node.disk[at])));
            for (one, other) in disks.clone().flat_map(|one| disks.clone().map(move |other| (one, other))) {
                let is_marked = one.1 >> other.0 & 1 == 1 || other.1 >> one.0 & 1 == 1;
                assert!(
                    is_marked || one.2 == other.2,
                    "block {block} differs unmarked: {one:?} {other:?}\n{}",
                    self.log.join("\n")
                );
            }
        }
    }
}

/// The event loop.
impl Lab {
    pub(super) fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.now + Duration::from_secs(60);
        for _ in 0..1_000_000 {
            if is_done(self) {
                return;
            }
            if self.now > deadline {
                break;
            }
            self.step();
        }
        panic!("timed out waiting until {what}\n{}", self.log.join("\n"));
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        self.run_until("the time has passed", |lab| lab.now >= end);
    }

    /// Delivers all events that need no timer.
    pub(super) fn run_until_idle(&mut self) {
        self.run_until("no event is pending", |lab| {
            lab.events.is_empty() && lab.operations.is_empty() && lab.sockets.values().all(|it| it.events.is_empty())
        });
    }

    /// Delivers one event, or advances the time to the next timer if there is none.
    pub(super) fn step(&mut self) {
        if let Some((node, event)) = self.events.pop_front() {
            return self.handle(node, event);
        }
        let is_ready = |it: &Socket| !it.events.is_empty() && !self.stalled.contains(&it.node);
        let ready: Vec<u64> = self.sockets.iter().filter(|(_, socket)| is_ready(socket)).map(|(id, _)| *id).collect();
        if ready.is_empty() && self.operations.is_empty() {
            let deadlines =
                self.nodes.iter().enumerate().filter_map(|(index, node)| Some((node.resource.next_deadline()?, index)));
            let (at, node) = deadlines.min().unwrap();
            self.now = self.now.max(at);
            return self.handle(node, Event::Timer);
        }
        let choice = self.random_below(ready.len() + self.operations.len());
        let Some(id) = ready.get(choice) else {
            let (node, ticket, operation) = self.operations.remove(choice - ready.len());
            let result = self.nodes[node].perform(&operation);
            return self.handle(node, Event::Disk { ticket, result });
        };
        let socket = self.sockets.get_mut(id).unwrap();
        let node = socket.node;
        let event = socket.events.pop_front().unwrap();
        if matches!(event, Event::Closed { .. }) {
            self.sockets.remove(id);
        }
        self.handle(node, event);
    }

    fn handle(&mut self, node: usize, event: Event) {
        self.call(node, |resource, now, actions| resource.handle(now, event, actions));
    }

    pub(super) fn call(&mut self, node: usize, call: impl FnOnce(&mut Resource, Instant, &mut Vec<Action>)) {
        let state = &mut self.nodes[node];
        let mut actions = Vec::new();
        call(&mut state.resource, self.now, &mut actions);
        state.resource.check();
        if let Some(report) = state.resource.take_copy_report() {
            state.report = report;
        }
        actions.into_iter().for_each(|action| self.perform(node, action));
    }

    fn perform(&mut self, node: usize, action: Action) {
        match action {
            Action::Disk { ticket, operation, .. } => self.operations.push((node, ticket, operation)),
            Action::Remember { ticket, sizes, .. } => {
                self.nodes[node].remembered = Some(sizes);
                self.events.push_back((node, Event::Disk { ticket, result: Ok(Bytes::new()) }));
            }
            Action::Measure { volume } => {
                let bytes = self.nodes[node].disk.len() as u64;
                self.events.push_back((node, Event::Measured { volume, data_bytes: bytes, metadata_bytes: bytes }));
            }
            Action::Store { ticket, .. } => {
                self.events.push_back((node, Event::Stored { ticket, result: Ok(Bytes::new()) }))
            }
            Action::Dial { peer } => self.dial(node, peer),
            Action::Send { socket, head, payload } => {
                [head].into_iter().chain(payload).for_each(|bytes| self.send(socket, bytes))
            }
            Action::Close { socket, .. } => {
                self.sockets.remove(&socket.0);
                if let Some(other) = self.sockets.get_mut(&(socket.0 ^ 1)) {
                    other.events.push_back(Event::Closed { socket: SocketId(socket.0 ^ 1), reason: "closed".into() });
                }
            }
            Action::Reply { id, result } => {
                assert_eq!(self.replies.insert(id.0, result.map(|parts| parts.concat())), None)
            }
            Action::Answer { id, result } => assert_eq!(self.answers.insert(id.0, result), None),
            Action::Log { sentence, .. } => {
                assert!(!sentence.contains("unexpected"), "{}: {sentence}\n{}", name(node), self.log.join("\n"));
                self.log.push(format!("{} ms {}: {sentence}", self.now.as_nanos() / 1_000_000, name(node)));
            }
            Action::TellLoss(_) | Action::TellReturn { .. } => panic!("only a pair reports {action:?}"),
            _ => {}
        }
    }

    fn dial(&mut self, node: usize, peer: usize) {
        let remote = self.nodes[node].peers[peer];
        let is_reachable = !self.isolated.contains(&node) && !self.isolated.contains(&remote);
        let back = self.nodes.get(remote).and_then(|other| other.peers.iter().position(|it| *it == node));
        let Some(back) = back.filter(|_| is_reachable) else {
            return self.events.push_back((node, Event::DialFailed { peer, reason: "unreachable".into() }));
        };
        let id = self.next_id();
        let end = |node, remote, event| Socket { node, remote, sent: 0, events: VecDeque::from([event]) };
        self.sockets.insert(id, end(node, remote, Event::Dialled { peer, socket: SocketId(id) }));
        self.sockets.insert(id ^ 1, end(remote, node, Event::Accepted { peer: back, socket: SocketId(id ^ 1) }));
    }

    fn send(&mut self, socket: SocketId, bytes: Bytes) {
        let Some(own) = self.sockets.get_mut(&socket.0) else { return };
        own.sent += bytes.len() as u64;
        own.events.push_back(Event::Sent { socket, total: own.sent });
        if let Some(other) = self.sockets.get_mut(&(socket.0 ^ 1)) {
            other.events.push_back(Event::Received { socket: SocketId(socket.0 ^ 1), bytes });
        }
    }
}

impl Node {
    fn perform(&mut self, operation: &DiskOperation) -> Result<Bytes, DiskError> {
        if let Some(bytes) = operation.changed_data() {
            if self.fails_writes {
                return Err(DiskError { operation: "write", offset: bytes.start, bytes: 0, reason: "injected".into() });
            }
            self.written.extend(bytes.start / BLOCK as u64..bytes.end.div_ceil(BLOCK as u64));
            self.unreadable_block.take_if(|block| bytes.contains(&(*block * BLOCK as u64)));
        }
        match *operation {
            DiskOperation::Read { area, offset, bytes } => {
                self.read_bytes += if area == Area::Data { bytes } else { 0 };
                let range = offset..offset + bytes;
                if self.unreadable_block.is_some_and(|block| range.contains(&(block * BLOCK as u64))) {
                    return Err(DiskError { operation: "read", offset, bytes, reason: "injected".into() });
                }
                return Ok(Bytes::copy_from_slice(&self.disk[offset as usize..][..bytes as usize]));
            }
            DiskOperation::Write { offset, ref payload, .. } => {
                self.disk[offset as usize..][..payload.len()].copy_from_slice(payload)
            }
            DiskOperation::Zero { offset, bytes, .. } => self.disk[offset as usize..][..bytes as usize].fill(0),
            DiskOperation::Flush { .. } if self.fails_flushes => {
                return Err(DiskError { operation: "flush", offset: 0, bytes: 0, reason: "injected".into() });
            }
            DiskOperation::Flush { .. } => {}
        }
        Ok(Bytes::new())
    }
}
