//! Measures time and allocations per request in the replication state machine alone. No kernel is involved: disks and
//! links complete immediately.
//!
//! The requests of one pass are submitted together, as if from one receive. All resulting events are then handled in
//! order.

mod support;

use std::alloc::System;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use shimai::metadata::activity_record::initialised_block;
use shimai::metadata::layout::{Format, Layout, Placement, Striping};
use shimai::metadata::superblock::Superblock;
use shimai::model::ids::{CommandId, RequestId, SocketId};
use shimai::model::state::DiskState;
use shimai::model::time::Instant;
use shimai::model::units::Sector;
use shimai::replica::Resource;
use shimai::replica::action::{Action, DiskOperation};
use shimai::replica::event::{Command, DeviceFacts, Event, Request, RequestKind};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Size of each node's disk.
const DISK_BYTES: usize = 16 << 20;
/// The number of blocks that requests are spread over. They span two extents.
const BLOCKS: u64 = 2048;
/// Requests of one pass.
const DEPTH: u64 = 32;
/// Passes over which allocations are counted.
const PASSES: u64 = 1000;

/// One node with its disk.
struct Node {
    resource: Resource,
    disk: BytesMut,
    bytes_sent: [u64; 3],
}

/// One or two in-memory nodes. Socket n of one node is connected to socket n of the other.
struct Simulation {
    nodes: Vec<Node>,
    events: VecDeque<(usize, Event)>,
    actions: Vec<Action>,
    now: Instant,
    next_socket: u64,
    replies: u64,
    /// The number of events that the state machines have handled.
    handled: u64,
    payload: Bytes,
    position: u64,
}

impl Simulation {
    /// Creates `nodes` nodes with the first as Primary, and waits until all disks are UpToDate.
    fn new(nodes: u8) -> Self {
        let mut simulation = Self {
            nodes: (0..nodes).map(Node::new).collect(),
            events: VecDeque::new(),
            actions: Vec::new(),
            now: Instant::from_nanos(1_000_000_000),
            next_socket: 1,
            replies: 0,
            handled: 0,
            payload: Bytes::from(vec![5; 4096]),
            position: 0,
        };
        let bytes = DISK_BYTES as u64;
        let facts = DeviceFacts {
            data_bytes: bytes,
            metadata_bytes: bytes,
            max_io_bytes: 1 << 20,
            discard_zeroes: true,
            remembered: None,
        };
        // Start the second node first: it must be listening when the first one connects.
        for node in (0..simulation.nodes.len()).rev() {
            simulation.command(node, Command::Attach { volume: 0, facts });
            simulation.command(node, Command::Connect { discard_my_data: false, without_undo: false });
        }
        simulation.command(0, Command::Primary { force: true });
        while simulation.nodes.iter().any(|node| node.resource.volume_facts(0).disk != DiskState::UpToDate) {
            simulation.wait();
        }
        simulation
    }

    fn command(&mut self, node: usize, command: Command) {
        self.events.push_back((node, Event::Command { id: CommandId(0), command }));
        self.settle();
    }

    fn wait(&mut self) {
        self.now = self.now + Duration::from_millis(100);
        (0..self.nodes.len()).for_each(|node| self.events.push_back((node, Event::Timer)));
        self.settle();
    }

    /// Runs one pass of writes to completion.
    fn write(&mut self) {
        self.pass(|simulation, start| RequestKind::Write { start, payload: simulation.payload.clone(), fua: false });
    }

    /// One pass of reads.
    fn read(&mut self) {
        self.pass(|_, start| RequestKind::Read(shimai::model::units::SectorRange { start, sectors: 8 }));
    }

    fn pass(&mut self, kind: impl Fn(&Self, Sector) -> RequestKind) {
        let before = self.replies;
        for number in 0..DEPTH {
            self.position = (self.position + 389) % BLOCKS;
            let kind = kind(self, Sector(self.position * 8));
            self.events.push_back((0, Event::Request(Request { id: RequestId(number), volume: 0, kind })));
        }
        self.settle();
        assert_eq!(self.replies - before, DEPTH, "everything is answered");
    }

    fn settle(&mut self) {
        while let Some((node, event)) = self.events.pop_front() {
            self.handled += 1;
            let mut actions = std::mem::take(&mut self.actions);
            self.nodes[node].resource.handle(self.now, event, &mut actions);
            for action in actions.drain(..) {
                self.perform(node, action);
            }
            self.actions = actions;
        }
    }

    fn perform(&mut self, node: usize, action: Action) {
        match action {
            Action::Disk { ticket, operation, .. } => {
                let result = Ok(self.nodes[node].run_disk_operation(operation));
                self.events.push_back((node, Event::Disk { ticket, result }));
            }
            Action::Remember { ticket, .. } => {
                self.events.push_back((node, Event::Disk { ticket, result: Ok(Bytes::new()) }));
            }
            Action::Dial { peer } => self.connect(node, peer),
            Action::Send { socket, head, payload } => self.send(node, socket, head, payload),
            Action::Reply { result, .. } => {
                result.expect("the simulated disk does not fail");
                self.replies += 1;
            }
            _ => {}
        }
    }

    /// Handles a connection attempt. Only the first node's first two attempts succeed; the second node only listens.
    fn connect(&mut self, node: usize, peer: usize) {
        if node == 0 && self.nodes.len() == 2 && self.next_socket < 3 {
            let socket = SocketId(self.next_socket);
            self.next_socket += 1;
            self.events.push_back((0, Event::Dialled { peer, socket }));
            self.events.push_back((1, Event::Accepted { peer: 0, socket }));
        } else {
            self.events.push_back((node, Event::DialFailed { peer, reason: "nobody is there".to_owned() }));
        }
    }

    fn send(&mut self, node: usize, socket: SocketId, head: Bytes, payload: Option<Bytes>) {
        let sent = &mut self.nodes[node].bytes_sent[socket.0 as usize];
        *sent += (head.len() + payload.as_ref().map_or(0, Bytes::len)) as u64;
        self.events.push_back((node, Event::Sent { socket, total: *sent }));
        for bytes in [Some(head), payload].into_iter().flatten() {
            self.events.push_back((1 - node, Event::Received { socket, bytes }));
        }
    }
}

impl Node {
    fn new(number: u8) -> Self {
        let layout = Layout::compute(Format::V08, Placement::Internal, DISK_BYTES as u64, 1, Striping::default())
            .expect("the disk is large enough");
        let mut disk = BytesMut::zeroed(DISK_BYTES);
        let mut put = |offset: u64, bytes: &[u8]| disk[offset as usize..][..bytes.len()].copy_from_slice(bytes);
        put(layout.superblock, &Superblock::fresh(&layout).encode());
        for number in 0..layout.striping.ring_blocks() {
            put(layout.activity_log_block_offset(number), &initialised_block());
        }
        Self { resource: Resource::new(support::settings(number)), disk, bytes_sent: [0; 3] }
    }

    fn run_disk_operation(&mut self, operation: DiskOperation) -> Bytes {
        match operation {
            DiskOperation::Read { offset, bytes, .. } => {
                return Bytes::copy_from_slice(&self.disk[offset as usize..][..bytes as usize]);
            }
            DiskOperation::Write { offset, payload, .. } => {
                self.disk[offset as usize..][..payload.len()].copy_from_slice(&payload);
            }
            DiskOperation::Zero { offset, bytes, .. } => self.disk[offset as usize..][..bytes as usize].fill(0),
            DiskOperation::Flush { .. } => {}
        }
        Bytes::new()
    }
}

fn requests(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("machine");
    type Pass = fn(&mut Simulation);
    let cases: [(&str, u8, Pass); 3] = [
        ("write, alone", 1, Simulation::write),
        ("read, alone", 1, Simulation::read),
        ("write, replicated", 2, Simulation::write),
    ];
    for (name, nodes, pass) in cases {
        let mut simulation = Simulation::new(nodes);
        (0..PASSES).for_each(|_| pass(&mut simulation));
        let region = Region::new(ALLOCATOR);
        let before = simulation.handled;
        (0..PASSES).for_each(|_| pass(&mut simulation));
        let change = region.change();
        let events = (simulation.handled - before) / PASSES;
        let count = (change.allocations + change.reallocations) as f64 / (PASSES * DEPTH) as f64;
        let per_request = events as f64 / DEPTH as f64;
        println!("{name}: {count:.2} allocations per request, {per_request:.2} events per request on all nodes");
        // Throughput is counted in events handled by the state machines.
        group.throughput(Throughput::Elements(events));
        group.bench_function(name, |bencher| bencher.iter(|| pass(&mut simulation)));
    }
    group.finish();
}

criterion_group! {
    name = machine;
    config = Criterion::default().measurement_time(Duration::from_secs(2)).warm_up_time(Duration::from_millis(500));
    targets = requests
}
criterion_main!(machine);
