//! Tests of the state machine against a scripted peer, packet by packet.
//!
//! The simulator runs two real state machines, so it rarely hits cases that need one specific order of packets on two
//! streams. These tests script that order. The disk is in memory and completes operations at once, unless the test
//! holds them back. A power loss is the worst case: metadata keeps everything written, data only what was flushed.
//!
//! `tests/sim` covers the interaction of two real state machines.

mod congestion;
mod divergence;
mod fencing;
mod flushes;
mod hand_over;
mod handlers;
mod handshake;
mod healing;
mod malicious_peer;
mod options;
mod packet_validation;
mod reads;
mod resize;
mod resolution;
mod resync;
mod snapshot;
mod state_changes;
mod store;
mod tenure;
mod timeouts;
mod two_primaries;
mod unordered_writes;
mod verify;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use shimai_bitmap::Bitmap;
use shimai_metadata::activity_record::initialised_block;
use shimai_metadata::flags::DeviceFlags;
use shimai_metadata::layout::{Format, Layout, Placement, Striping};
use shimai_metadata::superblock::Superblock;
use shimai_model::generation_id::{GenerationId, GenerationSet};
use shimai_model::ids::{CommandId, HandlerId, NodeId, RequestId, SocketId, Ticket, VolumeNumber};
use shimai_model::member::{Incarnation, Introduction, MembershipEpoch};
use shimai_model::state::{ConnectionState, DiskState, Role, StateWord};
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_SECTORS, BlockIndex, Sector, SectorRange};
use shimai_wire::bitmap_rle::BitSource;
use shimai_wire::bitmap_transfer::{BitmapSender, WordSource};
use shimai_wire::extension::Extension;
use shimai_wire::framing::{Features, PacketReader, Stream};
use shimai_wire::packet::{
    AfterSplitBrain, BarrierId, BlockAck, BlockId, BlockRequest, ConnectionFeatures, Data, DataFlags, Packet, Protocol,
    ReadReply, ReplicationProtocol, Sizes, SyncParam, UuidFlags, Uuids,
};

use super::Resource;
use super::action::{Action, Area, DiskOperation};
use super::admin::handler::Handler;
use super::admin::refusal::Refusal;
use super::event::{Command, DeviceFacts, DiskError, Event, RememberedSizes, Request, RequestKind};
use super::lease::cluster_handshake::{Expectation, Precedence};
use super::lease::in_sync_set::LostCopy;
use super::settings::{PeerSettings, ResyncSettings, Settings, VolumeSettings};
use super::state::View;
use super::undo::snapshot::StoreOperation;
use crate::index::{PeerIndex, VolumeIndex};

const DEVICE_BYTES: usize = 4 << 20;
const VERSION: u32 = 101;
/// The generation that both nodes share at the start of a test.
const COMMON: GenerationId = GenerationId(0x1000);
/// The generation of a peer that continued alone.
const PEER_GENERATION: GenerationId = GenerationId(0x2000);
/// The start time recorded for every local generation, in seconds since 1970.
const START_TIME: u64 = 1_700_000_000;

fn cluster_handshake(node: &str, epoch: Option<u64>, floor: u64) -> Introduction {
    let membership_epoch = MembershipEpoch { number: 1, random: 5 };
    let incarnation = Incarnation { counter: 1, random: 7 };
    Introduction { membership_epoch, resource: "data".into(), node: node.into(), incarnation, epoch, floor }
}

/// The `Expectation` of a manager that has applied the log up to this node's grant.
fn expectation(epoch: Option<u64>, floor: u64) -> Expectation {
    let own = cluster_handshake("alice", epoch, floor);
    Expectation { own, peer: "bob".into(), latest: None, epoch: floor, precedence: Precedence::Generations }
}

fn settings() -> Settings {
    let resync = ResyncSettings {
        rate_kib: 10_000,
        plan_ahead: 0,
        max_rate_kib: 100_000,
        min_rate_kib: 0,
        ..ResyncSettings::DEFAULT
    };
    let volume = VolumeSettings {
        al_extents: 67,
        resync,
        discard_granularity: 0,
        ..VolumeSettings::with_defaults(VolumeNumber(0))
    };
    let timeout = Duration::from_secs(1000);
    let peer = PeerSettings {
        use_rle: false,
        timeout,
        ko_count: 0,
        ping_interval: timeout,
        ping_timeout: timeout,
        connect_interval: timeout,
        barrier_delay: Duration::ZERO,
        ..PeerSettings::with_defaults("bob", NodeId::new(1).expect("a node id"))
    };
    Settings {
        name: "data".into(),
        node_name: "alice".into(),
        node_id: NodeId::new(0).expect("a node id"),
        volumes: vec![volume],
        peers: vec![peer],
        suspend_without_data: false,
        is_managed: false,
        handlers: BTreeMap::new(),
        seed: [7; 32],
    }
}

/// The values that the scripted peer sends in a handshake.
struct PeerHandshake {
    current: GenerationId,
    bitmap: GenerationId,
    changed_blocks: u64,
    request_bytes_max: u32,
    dry_run: bool,
}

/// A peer that still has the common generation and no changes.
const EQUAL: PeerHandshake = PeerHandshake {
    current: COMMON,
    bitmap: GenerationId::NONE,
    changed_blocks: 0,
    request_bytes_max: 1 << 20,
    dry_run: false,
};
/// A peer that continued alone under a new generation.
const NEWER: PeerHandshake = PeerHandshake { current: PEER_GENERATION, bitmap: COMMON, changed_blocks: 1, ..EQUAL };

/// Decodes and counts the bytes that the node sends on one socket.
struct SocketOutput {
    reader: PacketReader,
    bytes: u64,
}

struct Fixture {
    settings: Settings,
    resource: Resource,
    now: Instant,
    view: Vec<u8>,
    stable: Vec<u8>,
    /// Selects the disk operations that stay pending until the test releases them.
    hold_filter: fn(&DiskOperation) -> bool,
    held_operations: Vec<(Ticket, DiskOperation)>,
    outputs: BTreeMap<SocketId, SocketOutput>,
    /// The sockets of the last link: data, meta.
    link: [SocketId; 2],
    dialled: u64,
    /// True while the node has paused reading the data stream.
    is_throttled: bool,
    sent: Vec<Packet>,
    sent_extensions: Vec<Extension>,
    command_results: BTreeMap<u64, bool>,
    replies: BTreeMap<u64, bool>,
    last_id: u64,
    /// The handlers that were started and have not ended.
    handlers: Vec<(HandlerId, Handler)>,
    /// All snapshot store operations requested so far.
    stored: Vec<StoreOperation>,
    /// True if store operations stay pending until the test releases them.
    holds_stores: bool,
    held_stores: Vec<(Ticket, Result<Bytes, String>)>,
    /// The snapshot store's contents by block. `None` simulates a full store.
    kept: Option<BTreeMap<u64, Bytes>>,
    /// The data of the last reply.
    data: Vec<u8>,
    /// The replicas reported to the manager as lost.
    lost: Vec<LostCopy>,
    /// The incarnation that the scripted peer sends.
    peer_start: Incarnation,
    /// The lowest accepted grant epochs from each `TellOvertaken`.
    overtaken: Vec<u64>,
    remembered: Option<RememberedSizes>,
    refusals: BTreeMap<u64, Refusal>,
    /// The number of disk operations that will still complete. `None` means unlimited.
    operations_left: Option<u64>,
    /// True if a power loss also drops unflushed metadata.
    forgets_metadata: bool,
    /// The features that the scripted peer offers beyond the default ones.
    extra_features: Features,
}

impl Fixture {
    fn is_drained(&self) -> bool {
        self.resource.receiver.is_drained(&self.resource.peers[PeerIndex(0)], PeerIndex(0))
    }

    /// A disconnected node with an attached disk that was in sync with the peer's.
    fn new() -> Self {
        Self::with_settings(settings())
    }

    fn with_settings(settings: Settings) -> Self {
        let layout = Layout::compute(Format::V08, Placement::Internal, DEVICE_BYTES as u64, 1, Striping::default())
            .expect("room");
        let disk = formatted_disk(&layout);
        let mut fixture = Self {
            resource: Resource::new(settings.clone()),
            settings,
            now: Instant::from_nanos(1_000_000_000),
            view: disk.clone(),
            stable: disk,
            hold_filter: |_| false,
            held_operations: Vec::new(),
            outputs: BTreeMap::new(),
            link: [SocketId(0); 2],
            dialled: 0,
            is_throttled: false,
            sent: Vec::new(),
            sent_extensions: Vec::new(),
            command_results: BTreeMap::new(),
            replies: BTreeMap::new(),
            last_id: 0,
            handlers: Vec::new(),
            lost: Vec::new(),
            peer_start: cluster_handshake("bob", None, 1).incarnation,
            overtaken: Vec::new(),
            stored: Vec::new(),
            holds_stores: false,
            held_stores: Vec::new(),
            kept: Some(BTreeMap::new()),
            data: Vec::new(),
            remembered: None,
            refusals: BTreeMap::new(),
            operations_left: None,
            forgets_metadata: false,
            extra_features: Features::NONE,
        };
        fixture.attach();
        fixture
    }

    fn event(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut actions = Vec::new();
            self.resource.handle(self.now, event, &mut actions);
            self.resource.check();
            events.extend(actions.into_iter().filter_map(|action| self.perform(action)));
        }
    }

    fn perform(&mut self, action: Action) -> Option<Event> {
        match action {
            Action::Disk { .. } | Action::Remember { .. } if self.is_exhausted() => None,
            Action::Disk { ticket, operation, .. } if (self.hold_filter)(&operation) => {
                self.held_operations.push((ticket, operation));
                None
            }
            Action::Disk { ticket, operation, .. } => Some(self.complete_operation(ticket, &operation)),
            Action::Remember { ticket, sizes, .. } => {
                self.remembered = Some(sizes);
                Some(Event::Disk { ticket, result: Ok(Bytes::new()) })
            }
            Action::Measure { volume } => {
                let bytes = self.view.len() as u64;
                Some(Event::Measured { volume, data_bytes: bytes, metadata_bytes: bytes })
            }
            Action::Dial { peer } => {
                self.dialled += 1;
                let socket = SocketId(self.dialled);
                let stream = if self.dialled % 2 == 1 { Stream::Data } else { Stream::Meta };
                self.link[usize::from(stream == Stream::Meta)] = socket;
                self.outputs.insert(socket, SocketOutput { reader: PacketReader::new(stream), bytes: 0 });
                Some(Event::Dialled { peer, socket })
            }
            Action::Send { socket, head, payload } => {
                let output = self.outputs.get_mut(&socket)?;
                for bytes in [Some(head), payload].into_iter().flatten() {
                    output.bytes += bytes.len() as u64;
                    output.reader.push(bytes);
                }
                while let Some((_, packet)) = output.reader.next().expect("what we say can be understood") {
                    self.sent.push(packet);
                    self.sent_extensions.extend(output.reader.take_extension().and_then(Extension::decode));
                }
                Some(Event::Sent { socket, total: output.bytes })
            }
            Action::Close { socket, .. } => {
                self.outputs.remove(&socket);
                None
            }
            Action::Reply { id, result } => {
                self.replies.insert(id.0, result.is_ok());
                self.data = result.unwrap_or_default().concat();
                None
            }
            Action::Answer { id, result } => {
                result.as_ref().err().map(|refusal| self.refusals.insert(id.0, refusal.clone()));
                self.command_results.insert(id.0, result.is_ok());
                None
            }
            Action::RunHandler { id, handler, .. } => {
                self.handlers.push((id, handler));
                None
            }
            Action::TellLoss(lost) => {
                self.lost.push(lost);
                None
            }
            Action::TellReturn { peer } => {
                self.lost.retain(|lost| *lost != LostCopy::Peer(peer));
                None
            }
            Action::TellOvertaken { floor } => {
                self.overtaken.push(floor);
                None
            }
            Action::Store { ticket, snapshot, operation, .. } => {
                let result = self.store(snapshot, &operation);
                self.stored.push(operation);
                match self.holds_stores {
                    true => {
                        self.held_stores.push((ticket, result));
                        None
                    }
                    false => Some(Event::Stored { ticket, result }),
                }
            }
            Action::NoteGeneration { volume, generation, began } => {
                Some(Event::GenerationsNoted { volume, began: vec![(generation, began.unwrap_or(START_TIME))] })
            }
            Action::Throttle { stop, .. } => {
                self.is_throttled = stop;
                None
            }
            Action::Log { .. } | Action::MissHandler { .. } | Action::ReleaseDisk { .. } => None,
        }
    }

    fn store(&mut self, _snapshot: u64, operation: &StoreOperation) -> Result<Bytes, String> {
        let Some(kept) = self.kept.as_mut() else { return Err("no room".to_owned()) };
        match operation {
            StoreOperation::Save { first, payload } => {
                for (block, bytes) in (first.0..).zip(payload.chunks(4096)) {
                    kept.insert(block, Bytes::copy_from_slice(bytes));
                }
            }
            StoreOperation::Read { start, bytes } => {
                let blocks = start.0 / 8..(start.0 * 512 + bytes).div_ceil(4096);
                return Ok(blocks.flat_map(|block| kept[&block].to_vec()).collect());
            }
            _ => {}
        }
        Ok(Bytes::new())
    }

    /// Completes the held store operations and stops holding new ones.
    fn release_store_operations(&mut self) {
        self.holds_stores = false;
        for (ticket, result) in std::mem::take(&mut self.held_stores) {
            self.event(Event::Stored { ticket, result });
        }
    }

    /// Counts one disk operation against `operations_left`. Returns true if the disk has stopped.
    fn is_exhausted(&mut self) -> bool {
        match self.operations_left.as_mut() {
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
            None => false,
        }
    }

    /// Performs a disk operation and returns its completion event.
    fn complete_operation(&mut self, ticket: Ticket, operation: &DiskOperation) -> Event {
        let span = |offset: u64, bytes: u64| offset as usize..(offset + bytes) as usize;
        let mut result = Bytes::new();
        match operation {
            DiskOperation::Read { offset, bytes, .. } => {
                result = Bytes::copy_from_slice(&self.view[span(*offset, *bytes)]);
            }
            DiskOperation::Write { area, offset, payload, preflush, fua } => {
                if *preflush {
                    self.stable.clone_from(&self.view);
                }
                let span = span(*offset, payload.len() as u64);
                self.view[span.clone()].copy_from_slice(payload);
                if *fua || (*area == Area::Metadata && !self.forgets_metadata) {
                    self.stable[span].copy_from_slice(payload);
                }
            }
            DiskOperation::Zero { offset, bytes, .. } => self.view[span(*offset, *bytes)].fill(0),
            DiskOperation::Flush { .. } => self.stable.clone_from(&self.view),
        }
        Event::Disk { ticket, result: Ok(result) }
    }

    /// Completes all held disk operations and stops holding new ones.
    fn release_disk_operations(&mut self) {
        self.hold_filter = |_| false;
        for (ticket, operation) in std::mem::take(&mut self.held_operations) {
            let event = self.complete_operation(ticket, &operation);
            self.event(event);
        }
    }

    /// Fails all held disk operations and stops holding new ones.
    fn fail_held(&mut self) {
        self.hold_filter = |_| false;
        for (ticket, _) in std::mem::take(&mut self.held_operations) {
            let error = DiskError { operation: "write", offset: 0, bytes: 0, reason: "Input/output error".into() };
            self.event(Event::Disk { ticket, result: Err(error) });
        }
    }

    /// Simulates a power loss: a new state machine attaches the disk with only its durable contents.
    fn lose_power(&mut self) {
        self.view.clone_from(&self.stable);
        self.hold_filter = |_| false;
        self.held_operations.clear();
        self.operations_left = None;
        self.outputs.clear();
        self.dialled = self.dialled.next_multiple_of(2);
        self.resource = Resource::new(self.settings.clone());
        self.attach();
    }

    fn advance_time(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(deadline) = self.resource.next_deadline().filter(|deadline| *deadline <= until) {
            self.now = self.now.max(deadline);
            self.event(Event::Timer);
        }
        self.now = until;
    }

    fn command(&mut self, command: Command) -> u64 {
        self.last_id += 1;
        self.event(Event::Command { id: CommandId(self.last_id), command });
        self.last_id
    }

    /// Runs a command and asserts that it succeeds at once.
    fn run_command(&mut self, command: Command) {
        let text = format!("{command:?}");
        let id = self.command(command);
        assert_eq!(self.command_results.get(&id), Some(&true), "{text}");
    }

    fn attach(&mut self) {
        let facts = self.device();
        self.run_command(Command::Attach { volume: 0, facts });
    }

    fn device(&self) -> DeviceFacts {
        let bytes = self.view.len() as u64;
        DeviceFacts {
            data_bytes: bytes,
            metadata_bytes: bytes,
            max_io_bytes: 1 << 20,
            discard_zeroes: false,
            remembered: self.remembered,
        }
    }

    fn write(&mut self, block: u64, blocks: u64) -> u64 {
        self.last_id += 1;
        let payload = Bytes::from(vec![self.last_id as u8; (blocks * 4096) as usize]);
        let kind = RequestKind::Write { start: BlockIndex(block).sector(), payload, fua: false };
        self.event(Event::Request(Request { id: RequestId(self.last_id), volume: 0, kind }));
        self.last_id
    }

    fn read(&mut self, block: u64, blocks: u64) -> u64 {
        self.last_id += 1;
        let kind =
            RequestKind::Read(SectorRange { start: BlockIndex(block).sector(), sectors: blocks * BLOCK_SECTORS });
        self.event(Event::Request(Request { id: RequestId(self.last_id), volume: 0, kind }));
        self.last_id
    }

    fn flush(&mut self) -> u64 {
        self.last_id += 1;
        self.event(Event::Request(Request { id: RequestId(self.last_id), volume: 0, kind: RequestKind::Flush }));
        self.last_id
    }

    /// Sends the peer's WriteAck for the last write.
    fn acknowledge(&mut self) {
        let data = self.last_sent(data_of);
        self.acknowledge_one(&data);
    }

    fn acknowledge_one(&mut self, data: &Data) {
        let sector = data.sector;
        let block_id = data.block_id;
        let sequence = data.sequence;
        let bytes = data.payload.len() as u32;
        self.peer_sends(Stream::Meta, &Packet::WriteAck(BlockAck { sector, block_id, bytes, sequence }));
    }

    /// Sends the peer's BarrierAck for the last closed epoch, with this write count.
    fn confirm(&mut self, writes: u32) {
        let barrier = self.last_sent(barrier_of);
        self.peer_sends(Stream::Meta, &Packet::BarrierAck { barrier, writes });
    }

    /// The features that the scripted peer offers.
    fn features(&self) -> Features {
        match self.settings.is_managed {
            true => Features::OURS.with(Features::GRANTS).with(self.extra_features),
            false => Features::OURS.with(self.extra_features),
        }
    }

    fn peer_sends(&mut self, stream: Stream, packet: &Packet) {
        let mut bytes = BytesMut::new();
        let payload = packet.encode(VERSION, self.features(), VolumeNumber(0), &mut bytes);
        bytes.extend_from_slice(payload.as_deref().unwrap_or_default());
        let socket = self.link[usize::from(stream == Stream::Meta)];
        self.event(Event::Received { socket, bytes: bytes.freeze() });
    }

    fn peer_sends_state(&mut self, conn: ConnectionState, disk: DiskState, pdsk: DiskState) {
        let word = StateWord::default()
            .with_role(Role::Secondary.number())
            .with_peer(self.resource.role().number())
            .with_conn(conn.number())
            .with_disk(disk.number())
            .with_pdsk(pdsk.number());
        self.peer_sends(Stream::Data, &Packet::State(word));
    }

    fn peer_sends_uuids(&mut self, theirs: &PeerHandshake) {
        let uuids = Uuids {
            current: theirs.current,
            bitmap: theirs.bitmap,
            history: [GenerationId::NONE; 2],
            dirty_bits: theirs.changed_blocks,
            flags: UuidFlags::default(),
        };
        self.peer_sends(Stream::Data, &Packet::Uuids(uuids));
    }

    /// Sends the peer's complete bitmap, with these blocks set.
    fn peer_sends_bitmap(&mut self, blocks: &[u64]) {
        let mut bitmap = Bitmap::new(self.resource.device_sectors(0).div_ceil(BLOCK_SECTORS), 1);
        for block in blocks {
            bitmap.set_range(0, BlockIndex(*block), BlockIndex(block + 1));
        }
        let theirs = Bits(bitmap);
        let mut sender = BitmapSender::new(theirs.bits(), VERSION, false);
        while let Some(packet) = sender.next(&theirs) {
            self.peer_sends(Stream::Data, &packet);
        }
    }

    /// Connects and sends the peer's whole handshake except its state.
    fn begin_handshake(&mut self, theirs: &PeerHandshake) {
        self.open_streams(theirs);
        self.peer_sends_uuids(theirs);
    }

    /// Connects and runs the handshake through the sizes, without the peer's UUIDs and state.
    fn open_streams(&mut self, theirs: &PeerHandshake) {
        self.exchange_options(theirs);
        let sizes = Sizes { max_bio_size: theirs.request_bytes_max, ..self.last_sent(sizes_of) };
        self.peer_sends(Stream::Data, &Packet::Sizes(sizes));
    }

    /// Runs the handshake up to, but not including, the sizes. The peer echoes the options that must match.
    fn exchange_options(&mut self, theirs: &PeerHandshake) {
        self.sent.clear();
        if self.settings.is_managed {
            self.event(Event::Expectations(vec![expectation(Some(1), 1)]));
        }
        self.run_command(Command::Connect { discard_my_data: false, without_undo: false });
        let features = self.features();
        for socket in self.link {
            self.outputs.get_mut(&socket).expect("dialled").reader.agree(VERSION, features);
        }
        self.peer_sends(
            Stream::Data,
            &Packet::ConnectionFeatures(ConnectionFeatures { features, ..ConnectionFeatures::OURS }),
        );
        let protocol = Protocol { dry_run: theirs.dry_run, ..self.last_sent(protocol_of) };
        let parameters = self.last_sent(parameters_of);
        self.peer_sends(Stream::Data, &Packet::Protocol(protocol));
        if self.settings.is_managed {
            let theirs = Introduction { incarnation: self.peer_start, ..cluster_handshake("bob", None, 1) };
            self.peer_sends(Stream::Data, &Packet::Introduction(theirs));
        }
        self.peer_sends(Stream::Data, &Packet::SyncParam(parameters));
    }

    fn complete_handshake(&mut self, theirs: &PeerHandshake) {
        self.begin_handshake(theirs);
        self.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    }

    /// Closes the connection from the peer's side and leaves the node StandAlone.
    fn close_from_peer(&mut self) {
        self.event(Event::Closed { socket: self.link[0], reason: "cut".into() });
        self.force_disconnect();
    }

    /// Forces a disconnect, so that the next handshake starts from scratch.
    fn force_disconnect(&mut self) {
        self.run_command(Command::Disconnect { force: true });
        self.dialled = self.dialled.next_multiple_of(2);
    }

    /// Force-detaches the local disk, and lets the peer report its new generation.
    fn lose_disk(&mut self) {
        self.run_command(Command::Detach { volume: 0, force: true });
        self.peer_sends_uuids(&NEWER);
    }

    /// Sends the peer's request to become Primary.
    fn peer_requests_promotion(&mut self) {
        let [mask, value] = [3, Role::Primary.number()].map(|role| StateWord::default().with_role(role));
        self.peer_sends(Stream::Data, &Packet::StateChangeRequest(shimai_wire::packet::StateChange { mask, value }));
    }

    /// Sends a one-block write from the peer as Primary.
    fn receive_write(&mut self, block: u64) {
        let sector = BlockIndex(block).sector();
        let block_id = BlockId::from_u64(block);
        let flags = DataFlags::SEND_WRITE_ACK;
        let data = Data { sector, block_id, sequence: 1, flags, digest: Bytes::new(), payload: vec![7; 4096].into() };
        self.peer_sends(Stream::Data, &Packet::Data(data));
    }

    /// Promotes the node, with the agreement of the peer if it is connected.
    fn promote(&mut self) {
        let id = self.command(Command::Primary { force: false });
        if self.state().conn >= ConnectionState::Connected {
            self.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
        }
        assert_eq!(self.command_results.get(&id), Some(&true), "{:?}", self.refusals.get(&id));
    }

    /// Makes the node a Primary that wrote these blocks alone and is now resync source.
    fn become_source(&mut self, blocks: &[u64]) {
        self.promote();
        for block in blocks {
            self.write(*block, 1);
        }
        self.complete_handshake(&EQUAL);
        assert_eq!(self.state().conn, ConnectionState::WfBitMapS);
        self.peer_sends_bitmap(&[]);
    }

    /// Makes the node the target of a peer that wrote these blocks alone, waiting for the resync UUID.
    fn become_target(&mut self, blocks: &[u64]) {
        self.complete_handshake(&NEWER);
        assert_eq!(self.state().conn, ConnectionState::WfBitMapT);
        self.peer_sends_bitmap(blocks);
        assert_eq!(self.state().conn, ConnectionState::WfSyncUuid);
    }

    /// The oldest handler that is still running.
    fn handler(&self) -> Option<Handler> {
        self.handlers.first().map(|(_, handler)| *handler)
    }

    fn end_handler(&mut self, handler: Handler, exit: Option<u8>) {
        assert_eq!(self.handler(), Some(handler));
        let (id, _) = self.handlers.remove(0);
        self.event(Event::HandlerEnded { id, exit });
    }

    fn state(&self) -> View {
        self.resource.view(VolumeIndex(0), PeerIndex(0))
    }

    fn generations(&self) -> GenerationSet {
        self.resource.volume_facts(0).generations.expect("a disk").clone()
    }

    /// The blocks marked out of sync.
    fn bits(&self) -> Vec<u64> {
        let bitmap = self.resource.volume_facts(0).bitmap.expect("a disk");
        (0..bitmap.blocks()).filter(|block| bitmap.is_set(0, BlockIndex(*block))).collect()
    }

    /// The last packet of a kind that the node sent.
    fn last_sent<T>(&self, kind: fn(&Packet) -> Option<T>) -> T {
        self.sent.iter().rev().find_map(kind).expect("it was said")
    }

    fn all_sent<T>(&self, kind: fn(&Packet) -> Option<T>) -> Vec<T> {
        self.sent.iter().filter_map(kind).collect()
    }

    fn block_on_disk(&self, block: u64) -> u8 {
        self.view[(block * 4096) as usize]
    }
}

fn formatted_disk(layout: &Layout) -> Vec<u8> {
    let mut disk = vec![0; DEVICE_BYTES];
    let mut superblock = Superblock::fresh(layout);
    superblock.generations.current = COMMON;
    superblock.flags = DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE | DeviceFlags::AL_CLEAN;
    superblock.effective_size_sectors = layout.usable_sectors;
    let mut put = |offset: u64, bytes: &[u8]| disk[offset as usize..][..bytes.len()].copy_from_slice(bytes);
    put(layout.superblock, &superblock.encode());
    for number in 0..layout.striping.ring_blocks() {
        put(layout.activity_log_block_offset(number), &initialised_block());
    }
    disk
}

/// The peer's bitmap.
struct Bits(Bitmap);

impl BitSource for Bits {
    fn bits(&self) -> u64 {
        self.0.blocks()
    }

    fn next_set(&self, from: u64) -> Option<u64> {
        self.0.next_set(0, BlockIndex(from)).map(|block| block.0)
    }

    fn next_clear(&self, from: u64) -> Option<u64> {
        self.0.next_clear(0, BlockIndex(from)).map(|block| block.0)
    }
}

impl WordSource for Bits {
    fn word(&self, index: u64) -> u64 {
        self.0.word(0, index as usize)
    }
}

fn ack(block: u64, blocks: u64) -> BlockAck {
    BlockAck {
        sector: BlockIndex(block).sector(),
        block_id: BlockId::RESYNC,
        bytes: (blocks * 4096) as u32,
        sequence: 0,
    }
}

fn is_data_write(operation: &DiskOperation) -> bool {
    matches!(operation, DiskOperation::Write { area: Area::Data, .. })
}

fn is_data_flush(operation: &DiskOperation) -> bool {
    matches!(operation, DiskOperation::Flush { area: Area::Data })
}

fn protocol_of(packet: &Packet) -> Option<Protocol> {
    if let Packet::Protocol(protocol) = packet { Some(protocol.clone()) } else { None }
}

fn parameters_of(packet: &Packet) -> Option<SyncParam> {
    if let Packet::SyncParam(parameters) = packet { Some(parameters.clone()) } else { None }
}

fn sizes_of(packet: &Packet) -> Option<Sizes> {
    if let Packet::Sizes(sizes) = packet { Some(sizes.clone()) } else { None }
}

fn data_of(packet: &Packet) -> Option<Data> {
    if let Packet::Data(data) = packet { Some(data.clone()) } else { None }
}

fn barrier_of(packet: &Packet) -> Option<BarrierId> {
    if let Packet::Barrier(barrier) = packet { Some(*barrier) } else { None }
}

fn bitmap_of(packet: &Packet) -> Option<()> {
    matches!(packet, Packet::Bitmap(_) | Packet::CompressedBitmap(_)).then_some(())
}

fn ping_of(packet: &Packet) -> Option<()> {
    matches!(packet, Packet::Ping).then_some(())
}

fn sync_uuid_of(packet: &Packet) -> Option<GenerationId> {
    if let Packet::SyncUuid(id) = packet { Some(*id) } else { None }
}

/// The first sector of a resync request, with or without a checksum.
fn requested_sector_of(packet: &Packet) -> Option<Sector> {
    match packet {
        Packet::ResyncDataRequest(request) | Packet::ChecksumResyncRequest { request, .. } => Some(request.sector),
        _ => None,
    }
}
