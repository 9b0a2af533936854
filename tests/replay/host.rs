//! A test host for one resource: in-memory disks that complete immediately, sockets that never block, and a simulated
//! clock.
//!
//! The resource's invariants are checked after each event. The host does not model the peer: the resource's output
//! waits in [`Host::sent`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use shimai::model::ids::{CommandId, NodeId, RequestId, SocketId, VolumeNumber};
use shimai::model::time::Instant;
use shimai::model::units::{Sector, SectorRange};
use shimai::replica::action::{Action, Closing, DiskOperation, LogLevel, RequestError};
use shimai::replica::event::{Command, DeviceFacts, Event, Request, RequestKind};
use shimai::replica::settings::{PeerSettings, ResyncSettings, Settings, VolumeSettings};
use shimai::replica::{MultiCopyOptions, Resource};

use super::disk::Disk;

/// The most events that one event may cause. More indicate an endless loop.
const FOLLOW_UP_EVENTS_MAX: usize = 100_000;

/// A resource with its simulated disks, sockets and clock.
pub struct Host {
    /// The state machine under test.
    pub resource: Resource,
    /// The disk of each volume.
    pub disks: Vec<Disk>,
    /// The simulated time.
    pub now: Instant,
    /// The bytes that the resource has sent, in order, with their sockets. The caller drains it.
    pub sent: VecDeque<(SocketId, Bytes)>,
    /// Sockets that the resource has closed, and how.
    pub closed: VecDeque<(SocketId, Closing)>,
    /// If true, the resource's connection attempts wait in `pending_connects` for [`Host::complete_connect`]. Otherwise they fail.
    pub is_reachable: bool,
    /// The peer of each pending connection attempt.
    pub pending_connects: VecDeque<usize>,
    /// The submitted I/O requests, in order. The caller drains it.
    pub submitted: Vec<Request>,
    /// The I/O requests that have no reply yet, by id.
    pub waiting: BTreeMap<u64, Request>,
    /// The completed I/O requests with their results, in order.
    pub replies: Vec<(Request, Result<Vec<Bytes>, RequestError>)>,
    /// The results of admin commands, by id.
    pub command_results: BTreeMap<u64, Result<(), String>>,
    /// The resource's log messages. The caller drains it.
    pub log: Vec<(LogLevel, String)>,
    /// If `Some`, records all disk operations in order.
    pub journal: Option<Vec<DiskOperation>>,
    settings: Settings,
    events: VecDeque<Event>,
    actions: Vec<Action>,
    sockets: BTreeMap<SocketId, Socket>,
    next_socket: u64,
    next_id: u64,
}

#[derive(Default)]
struct Socket {
    /// Bytes that the resource has sent.
    sent: u64,
    /// Received bytes that are queued while the resource throttles this socket. `None` if it does not.
    held_back: Option<VecDeque<Bytes>>,
}

impl Host {
    /// Creates a resource with `disks` attached, which starts trying to connect. With several peers it has multi-copy
    /// rules.
    pub fn new(settings: Settings, disks: Vec<Disk>) -> Self {
        let mut host = Self {
            resource: new_resource(&settings),
            disks,
            now: Instant::from_nanos(1_000_000_000),
            sent: VecDeque::new(),
            closed: VecDeque::new(),
            is_reachable: false,
            pending_connects: VecDeque::new(),
            submitted: Vec::new(),
            waiting: BTreeMap::new(),
            replies: Vec::new(),
            command_results: BTreeMap::new(),
            log: Vec::new(),
            journal: None,
            settings,
            events: VecDeque::new(),
            actions: Vec::new(),
            sockets: BTreeMap::new(),
            next_socket: 0,
            next_id: 0,
        };
        host.begin();
        host
    }

    /// Simulates a process crash and a restart with the same disks.
    pub fn restart(&mut self) {
        self.resource = new_resource(&self.settings);
        self.sockets.clear();
        self.waiting.clear();
        self.sent.clear();
        self.pending_connects.clear();
        self.begin();
    }

    fn begin(&mut self) {
        for volume in 0..self.disks.len() {
            self.attach(volume);
        }
        self.command(Command::Connect { discard_my_data: false, without_undo: false });
    }

    /// Returns the settings that the resource was created with.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Runs `adjust` with the original settings, undoing any option changes made by the peer.
    pub fn adjust(&mut self) {
        let Settings { peers, volumes, handlers, suspend_without_data, .. } = self.settings.clone();
        self.command(Command::Adjust { peers, volumes, handlers, suspend_without_data });
    }

    /// Attaches a volume's disk and returns the command's id.
    pub fn attach(&mut self, volume: usize) -> u64 {
        let bytes = self.disks[volume].bytes();
        let facts = DeviceFacts {
            data_bytes: bytes,
            metadata_bytes: bytes,
            max_io_bytes: 1 << 20,
            discard_zeroes: true,
            remembered: None,
        };
        self.command(Command::Attach { volume, facts })
    }

    /// Accepts a connection from the peer and returns its socket id.
    pub fn accept(&mut self) -> SocketId {
        self.accept_from(0)
    }

    /// Like [`Host::accept`], for the peer with this index.
    pub fn accept_from(&mut self, peer: usize) -> SocketId {
        let socket = self.open();
        self.handle(Event::Accepted { peer, socket });
        socket
    }

    /// Completes a pending connection attempt and returns its socket id.
    pub fn complete_connect(&mut self) -> SocketId {
        let peer = self.pending_connects.pop_front().expect("an attempt is pending");
        let socket = self.open();
        self.handle(Event::Dialled { peer, socket });
        socket
    }

    fn open(&mut self) -> SocketId {
        self.next_socket += 1;
        let socket = SocketId(self.next_socket);
        self.sockets.insert(socket, Socket::default());
        socket
    }

    /// Whether both ends of the socket are open.
    pub fn is_open(&self, socket: SocketId) -> bool {
        self.sockets.contains_key(&socket)
    }

    /// Delivers bytes from the peer. They are ignored if the socket is closed.
    pub fn receive(&mut self, socket: SocketId, bytes: Bytes) {
        match self.sockets.get_mut(&socket) {
            Some(Socket { held_back: Some(waiting), .. }) => waiting.push_back(bytes),
            Some(_) if !bytes.is_empty() => self.handle(Event::Received { socket, bytes }),
            _ => {}
        }
    }

    /// Closes a socket from the peer's side.
    pub fn close(&mut self, socket: SocketId) {
        if self.sockets.remove(&socket).is_some() {
            self.handle(Event::Closed { socket, reason: "the other end closed the connection".to_owned() });
        }
    }

    /// Advances the clock in one step, and fires the timer if it is due.
    pub fn wait(&mut self, duration: Duration) {
        self.now = self.now + duration;
        if self.resource.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.handle(Event::Timer);
        }
    }

    /// Submits an admin command and returns its id.
    pub fn command(&mut self, command: Command) -> u64 {
        self.next_id += 1;
        self.handle(Event::Command { id: CommandId(self.next_id), command });
        self.next_id
    }

    /// Submits an I/O request for `block`, unless it is beyond the device. `what` selects the kind and FUA. Every write
    /// has unique data.
    pub fn request(&mut self, block: u64, what: u8) {
        let range = SectorRange { start: Sector(block * 8), sectors: 8 };
        let start = range.start;
        let fua = what & 8 != 0;
        self.next_id += 1;
        let kind = match what % 8 {
            0 => RequestKind::Read(range),
            1 => RequestKind::Flush,
            2 => RequestKind::Trim { range, fua },
            3 => RequestKind::WriteZeroes { range, may_unmap: fua, fua },
            _ => RequestKind::Write { start, payload: Bytes::from(self.next_id.to_be_bytes().repeat(512)), fua },
        };
        if range.end().0 <= self.resource.device_sectors(0) {
            let request = Request { id: RequestId(self.next_id), volume: 0, kind };
            self.waiting.insert(self.next_id, request.clone());
            self.submitted.push(request.clone());
            self.handle(Event::Request(request));
        }
    }

    /// Handles an event and all events that it causes.
    pub fn handle(&mut self, event: Event) {
        self.events.push_back(event);
        self.handle_queued_events();
    }

    /// Like [`Host::handle`], for an input that has a method of its own.
    pub fn call(&mut self, call: impl FnOnce(&mut Resource, Instant, &mut Vec<Action>)) {
        self.call_once(call);
        self.handle_queued_events();
    }

    fn handle_queued_events(&mut self) {
        let mut follow_ups = 0;
        while let Some(event) = self.events.pop_front() {
            follow_ups += 1;
            assert!(follow_ups < FOLLOW_UP_EVENTS_MAX, "the resource never becomes idle");
            if !self.is_stale(&event) {
                self.call_once(|resource, now, actions| resource.handle(now, event, actions));
            }
        }
    }

    fn call_once(&mut self, call: impl FnOnce(&mut Resource, Instant, &mut Vec<Action>)) {
        let mut actions = std::mem::take(&mut self.actions);
        call(&mut self.resource, self.now, &mut actions);
        self.resource.check();
        actions.drain(..).for_each(|action| self.perform(action));
        self.actions = actions;
    }

    /// True if the event is for a socket that has since been closed.
    fn is_stale(&self, event: &Event) -> bool {
        match event {
            Event::Received { socket, .. } | Event::Sent { socket, .. } => !self.sockets.contains_key(socket),
            _ => false,
        }
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Disk { volume, ticket, operation } => {
                let result = Ok(self.disks[volume].operate(&operation));
                self.journal.iter_mut().for_each(|journal| journal.push(operation.clone()));
                self.events.push_back(Event::Disk { ticket, result });
            }
            Action::Dial { peer } if self.is_reachable => self.pending_connects.push_back(peer),
            Action::Dial { peer } => {
                self.events.push_back(Event::DialFailed { peer, reason: "nobody is there".to_owned() });
            }
            Action::Send { socket, head, payload } => {
                if let Some(state) = self.sockets.get_mut(&socket) {
                    for bytes in [Some(head), payload].into_iter().flatten() {
                        state.sent += bytes.len() as u64;
                        self.sent.push_back((socket, bytes));
                    }
                    self.events.push_back(Event::Sent { socket, total: state.sent });
                }
            }
            Action::Throttle { socket, stop } => self.throttle(socket, stop),
            Action::Close { socket, how } => {
                if self.sockets.remove(&socket).is_some() {
                    self.closed.push_back((socket, how));
                }
            }
            Action::MissHandler { .. } => {}
            Action::RunHandler { id, .. } => self.events.push_back(Event::HandlerEnded { id, exit: Some(0) }),
            Action::Reply { id, result } => {
                let request = self.waiting.remove(&id.0).expect("a request is answered once");
                self.replies.push((request, result));
            }
            Action::Answer { id, result } => {
                self.command_results.insert(id.0, result.map_err(|refusal| format!("{refusal:?}")));
            }
            Action::Log { level, sentence: message } => self.log.push((level, message)),
            Action::Remember { ticket, .. } => self.events.push_back(Event::Disk { ticket, result: Ok(Bytes::new()) }),
            Action::Measure { volume } => {
                let bytes = self.disks[volume].bytes();
                self.events.push_back(Event::Measured { volume, data_bytes: bytes, metadata_bytes: bytes });
            }
            // No undo snapshot is exported here, so stored data is never read back.
            Action::Store { ticket, .. } => self.events.push_back(Event::Stored { ticket, result: Ok(Bytes::new()) }),
            Action::ReleaseDisk { .. }
            | Action::NoteGeneration { .. }
            | Action::TellLoss(_)
            | Action::TellReturn { .. }
            | Action::TellOvertaken { .. } => {}
        }
    }

    fn throttle(&mut self, socket: SocketId, stop: bool) {
        let Some(state) = self.sockets.get_mut(&socket) else { return };
        if stop {
            state.held_back.get_or_insert_default();
        } else if let Some(waiting) = state.held_back.take() {
            self.events.extend(waiting.into_iter().map(|bytes| Event::Received { socket, bytes }));
        }
    }
}

fn new_resource(settings: &Settings) -> Resource {
    match settings.peers.len() {
        0 | 1 => Resource::new(settings.clone()),
        _ => Resource::new_multi_copy(settings.clone(), MultiCopyOptions::default()),
    }
}

/// Returns settings for `node` with `volumes` volumes, fast resync and quick reconnects.
///
/// # Panics
/// If `node` is not 0 or 1.
pub fn settings(node: u8, volumes: u16) -> Settings {
    let name = |node: u8| ["alice", "bob"][usize::from(node)].to_owned();
    let id = |node| NodeId::new(node).expect("a node id");
    let resync =
        ResyncSettings { rate_kib: 250_000, max_rate_kib: 1_000_000, min_rate_kib: 250_000, ..ResyncSettings::DEFAULT };
    let volume =
        |number| VolumeSettings { al_extents: 67, resync, ..VolumeSettings::with_defaults(VolumeNumber(number)) };
    let peer = PeerSettings {
        address_is_lower: node == 0,
        connect_interval: Duration::from_millis(200),
        ..PeerSettings::with_defaults(&name(1 - node), id(1 - node))
    };
    Settings {
        name: "data".to_owned(),
        node_name: name(node),
        node_id: id(node),
        volumes: (0..volumes).map(volume).collect(),
        peers: vec![peer],
        suspend_without_data: false,
        is_managed: false,
        handlers: BTreeMap::new(),
        seed: [7 + node; 32],
    }
}
