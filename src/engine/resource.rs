//! The event loop of one resource: waits for I/O, passes events to the replica, and performs its actions.
//!
//! ```text
//!   pump (sends, receives) ──► enter and wait ──► completions ──► events ──┐
//!      ▲                                                                   │ each: replica::handle(now), perform
//!      └───────────────────────────────────────────────────────────────────┘ until no event is left
//! ```
//!
//! All I/O that a pass prepares is submitted in the one ring enter that also waits for the next pass. The exception is
//! an extra enter for the peer's packets before the thread copies to the page cache itself. The clock is read after
//! reaping and after those copies.
//!
//! Invariants: each event is handled completely before the next. The replica's `Action`s for one socket, and those for
//! disks, start in order. The thread sleeps only when no event is waiting. Completions are reaped between two pumps of
//! a stream, or else its next send would wait behind a quiet send.

mod attach;
mod checkpoints;
mod checksums;
mod control;
mod copies;
mod differences;
mod faulty_disks;
mod observer;
mod resume;
mod resync_turns;
mod shared_port;
mod shutdown;
mod sizes;
mod stores;
mod undo;
mod volume_snapshots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
pub use observer::{Observation, ObservedVolume, ObserverCallback};
use shimai_io::backend::Backend;
use shimai_io::buffer::BufferPool;
use shimai_io::clock;
use shimai_io::ring::{Completion, Ring};
use shimai_model::ids::{CheckpointId, CommandId, RequestId};
use shimai_model::state::{DiskState, Role};
use shimai_model::time::Instant;
use shimai_replica::action::{Action, Area, DiskOperation, LogLevel};
use shimai_replica::event::{Event, Request, RequestKind};
use shimai_replica::settings::Settings;
use shimai_replica::{ChecksumDriver, Resource, TenureFacts};
use shimai_wire::packet::ReplicationProtocol;

pub(super) use self::checkpoints::Images;
pub use self::checksums::ChecksumSpec;
pub use self::copies::{CopyRequest, MultiCopySpec, PeerSpec};
pub use self::resume::{Predecessor, ReplaceRefusal, ResumeFile, ResumeRequest, ResumeSpec};
use self::resync_turns::ResyncTurns;
use self::shutdown::Shutdown;
pub use self::stores::StoreNote;
pub(super) use self::volume_snapshots::SnapshotMessage;
pub use self::volume_snapshots::{LayerRequest, SnapshotRequest};
use super::alarm::DeadlineTimers;
use super::disk::diskless_reasons::DiskReasons;
use super::disk::generations_file::GenerationsFiles;
use super::disk::local::LocalDisks;
use super::disk::size_record;
use super::disk::snapshot_store::SnapshotStore;
use super::handle::{EngineError, ReplyCallback, ResourceMailbox};
use super::handlers;
use super::meter::RequestMeter;
use super::nbd::client::split_request_id;
use super::nbd::exports::Exports;
use super::nbd::server::NbdServer;
use super::nbd::server::parking::ParkedClients;
use super::peer::link::PeerLinks;
use super::specification::{PeerAddresses, ResourceSpec};
use super::stream::{QUIET_CHECK_INTERVAL, ReceiveEnd, Stream};
use super::tag::Tag;
use super::tls_handshakes::HandshakeThread;

/// The size of the ring's submission queue, enough for a typical pass. Further operations wait in the ring's backlog.
const RING_ENTRIES: u32 = 512;

/// The polling interval for work that gives no completion notification.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(20);

/// How long unused pool memory is kept for the next burst.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct ResourceLoop {
    pub(super) spec: ResourceSpec,
    mailbox: ResourceMailbox,
    pub(super) resource: Resource,
    pub(super) now: Instant,
    events: VecDeque<Event>,
    actions: Vec<Action>,
    callbacks: BTreeMap<CommandId, ReplyCallback>,
    /// The settings of `Adjust` commands that the replica has not accepted yet.
    adjusting: BTreeMap<CommandId, Settings>,
    /// For each volume, the attach whose stores a helper thread is opening. The entry stays until the helper returns,
    /// even if the attach was cancelled, so at most one helper can hang on a disk.
    opening: Vec<Option<CommandId>>,
    /// Why each diskless volume has no disk, for the status.
    reasons: DiskReasons,
    recoveries: Vec<faulty_disks::DiskRecovery>,
    /// The last write of each record of an attach, by file.
    record_writes: BTreeMap<std::path::PathBuf, shimai_io::files::BackgroundWrite>,
    shutdown: Shutdown,
    /// The facts most recently reported to the cluster manager.
    pub(super) reported_facts: Option<TenureFacts>,
    /// The peer whose loss is not reported yet, because its link is moving to another path, and when the report is due.
    pub(super) delayed_loss: Option<(usize, Instant)>,
    resync_turns: ResyncTurns,
    resync_budget: super::resync_budget::BudgetShare,
    /// Whether a poll of the mailbox is in the ring.
    is_polling: bool,
    alarm: DeadlineTimers,
    pool: BufferPool,
    trim_at: Instant,
    disks: LocalDisks,
    checksums: checksums::Checksums,
    pub(super) links: PeerLinks,
    nbd: NbdServer,
    /// The request statistics: index 0 for writes, 1 for reads.
    meters: [RequestMeter; 2],
    handshakes: HandshakeThread,
    images: Option<Images>,
    /// The checkpoint whose images ended last, and why. A client that asks for them is told.
    ended_images: Option<(CheckpointId, String)>,
    /// Whether the last wait was shorter than `busy_poll`.
    is_busy: bool,
    snapshots: SnapshotStore,
    generations: GenerationsFiles,
    /// The time of the next check for expired undo snapshots. `None` if there are no snapshots.
    snapshot_expires_at: Option<Instant>,
    /// The volumes whose undo snapshot is exported.
    exported_undo: BTreeSet<usize>,
    volume_snapshots: volume_snapshots::VolumeSnapshots,
    difference_watcher: Option<differences::DifferenceReporter>,
    size_watcher: Option<sizes::SizeReporter>,
    observer: Option<observer::Observer>,
    resume: Option<ResumeSpec>,
    multi_copy: Option<MultiCopySpec>,
    /// Whether the daemon is being replaced.
    is_paused: bool,
    /// Called when the held clients are ready to be parked.
    on_clients_held: Option<Box<dyn FnOnce(()) + Send>>,
    /// The clients of the previous thread, until it is known whether its promotion continues.
    parked_clients: Option<ParkedClients>,
    registry: std::sync::Arc<super::ClientRegistry>,
    // Dropped last, because dropping it waits for the I/O in flight.
    ring: Ring,
}

impl ResourceLoop {
    pub(super) fn new(mut spec: ResourceSpec, mailbox: ResourceMailbox) -> Result<Self, EngineError> {
        let mut parked_clients = spec.parked_clients.take();
        let pool = parked_clients.as_ref().map_or_else(BufferPool::new, |parked| parked.pool.clone());
        let timeout = spec.settings.peers.iter().map(|peer| peer.connect_interval).collect();
        require_certificates(&spec, &spec.peers)?;
        let mut links =
            PeerLinks::new(&spec.peers, spec.link_tls.clone(), timeout, spec.manager.is_some(), pool.clone())
                .map_err(EngineError::Listen)?;
        let (addresses, passed) = match parked_clients {
            Some(_) => (&[][..], &[][..]),
            None => (&spec.nbd[..], &spec.nbd_passed[..]),
        };
        let mut nbd = NbdServer::new(addresses, passed, spec.nbd_limits, spec.nbd_tls.clone(), pool.clone())?;
        let mut volume_snapshots = volume_snapshots::VolumeSnapshots::default();
        if let Some(parked) = &mut parked_clients {
            nbd.inherit(parked);
            volume_snapshots.exports = std::mem::take(&mut parked.snapshots);
        }
        nbd.share_sockets(mailbox.liveness.clone());
        nbd.shared_port = spec.shared_port;
        nbd.registry.clone_from(&spec.clients);
        nbd.registry.set_waker(mailbox.mailbox.waker().clone());
        links.members = spec.checks_members.then(|| spec.clients.clone());
        links.member_links.clone_from(&spec.member_links);
        links.is_managed = spec.settings.is_managed;
        let mut resource = copies::new_replica(&spec.settings, spec.multi_copy.as_ref());
        resource.set_nbd_port_offset(spec.nbd_port_offset);
        spec.swapped_node_ids.iter().for_each(|&volume| resource.permit_node_id_swap(volume));
        spec.resume.iter().for_each(|resume| resume.apply(&mut resource));
        let generations = GenerationsFiles::restore(&spec, &mut resource)
            .map_err(|error| EngineError::System { action: "start the resource", source: error.into() })?;
        let volumes = spec.settings.volumes.len();
        let no_thread = |source: std::io::Error| {
            shimai_io::shortage::record_error(&source);
            EngineError::System { action: "start a thread", source }
        };
        let (snapshots, found) = SnapshotStore::open(spec.undo.clone(), &spec.settings, &mailbox).map_err(no_thread)?;
        let mut ring = Ring::new(RING_ENTRIES)?;
        ring.start_helper().map_err(no_thread)?;
        spec.resync_order.register(&spec.settings.name, &spec.settings.volumes, &mailbox);
        Ok(Self {
            generations,
            resource,
            now: clock::now(),
            events: found.into(),
            actions: Vec::new(),
            callbacks: BTreeMap::new(),
            adjusting: BTreeMap::new(),
            opening: vec![None; volumes],
            reasons: DiskReasons::new(volumes),
            recoveries: vec![faulty_disks::DiskRecovery::default(); volumes],
            record_writes: BTreeMap::new(),
            shutdown: Shutdown::default(),
            reported_facts: None,
            delayed_loss: None,
            resync_turns: ResyncTurns::new(volumes),
            resync_budget: spec.resync_order.join_budget(&spec.settings.name),
            is_polling: false,
            alarm: DeadlineTimers::default(),
            disks: LocalDisks::new(volumes, pool.clone()),
            checksums: checksums::Checksums::new(std::mem::take(&mut spec.checksums)),
            pool,
            trim_at: clock::now() + TRIM_INTERVAL,
            links,
            nbd,
            meters: mailbox.progress.clone().map(RequestMeter::new),
            handshakes: HandshakeThread::default(),
            images: None,
            ended_images: None,
            is_busy: false,
            snapshots,
            snapshot_expires_at: Some(clock::now()),
            exported_undo: BTreeSet::new(),
            volume_snapshots,
            difference_watcher: None,
            size_watcher: None,
            observer: None,
            resume: spec.resume.take(),
            multi_copy: spec.multi_copy.take(),
            is_paused: false,
            on_clients_held: None,
            parked_clients,
            registry: spec.clients.clone(),
            ring,
            mailbox,
            spec,
        })
    }

    pub(super) fn io_backend(&self) -> Backend {
        self.ring.backend()
    }

    /// Runs the event loop until a stop request has completed.
    pub(super) fn run(&mut self) -> Result<(), EngineError> {
        let mut completions = Vec::new();
        self.unpark_unless_resuming();
        loop {
            self.pump();
            self.report_held_clients();
            self.advance_stop();
            if self.shutdown.has_ended() {
                return Ok(());
            }
            // If a message that arrives during the wait brings this deadline forward, the next pass finds that out.
            let deadline = self.resource.next_deadline();
            let timeout = if self.events.is_empty() { self.wait_timeout(deadline) } else { Some(Duration::ZERO) };
            self.wait(timeout, &mut completions)?;
            if self.mailbox.is_closed.load(Ordering::SeqCst) {
                // The daemon has given up this thread.
                return Ok(());
            }
            self.resync_budget.update(self.now, &mut self.resource);
            if deadline.is_some_and(|deadline| deadline <= self.now) {
                self.events.push_back(Event::Timer);
            }
            if self.snapshot_expires_at.is_some_and(|at| at <= self.now) {
                self.expire_snapshots();
            }
            self.handle_events();
            if self.disks.is_about_to_copy() {
                self.copy_inline(&mut completions)?;
            }
            self.advance_block_status();
            self.service_faulty_disks();
            self.service_images();
            self.service_volume_snapshots();
            self.service_checksums();
            self.report_changes();
            self.report_resume_outcome();
            if self.trim_at <= self.now {
                self.pool.trim();
                self.trim_at = self.now + TRIM_INTERVAL;
            }
        }
    }

    /// Compares the state with what was last reported, unless this pass has only served requests.
    fn report_changes(&mut self) {
        self.report_copies();
        let has_read_mailbox = !self.is_polling;
        let is_due = has_read_mailbox || self.delayed_loss.is_some() || self.is_observer_stale();
        if self.resource.take_possible_change() || is_due {
            self.resync_turns.publish(&self.spec, &self.resource);
            self.report_differences();
            self.report_sizes();
            self.notify_observer();
            self.report_facts();
            self.generations.update(&self.resource);
        }
    }

    /// Performs all page cache copies of a pass in one batch, because interleaving them with the replica's steps would
    /// thrash the CPU caches. The peer's packets are sent first, so that the peer works in parallel.
    fn copy_inline(&mut self, completions: &mut Vec<Completion>) -> Result<(), EngineError> {
        if self.links.has_unsent() {
            self.pump_links();
            self.wait(Some(Duration::ZERO), completions)?;
        }
        self.disks.pump(&mut self.ring, &mut self.events);
        self.now = clock::now();
        self.handle_events();
        Ok(())
    }

    /// Waits up to `timeout` for completions, and turns them into events. Busy-polls instead of sleeping if the last
    /// wait was short.
    fn wait(&mut self, timeout: Option<Duration>, completions: &mut Vec<Completion>) -> Result<(), EngineError> {
        let awake_until = self.now + self.spec.busy_poll;
        loop {
            let polls = self.is_busy && timeout != Some(Duration::ZERO);
            self.ring.submit_and_wait(if polls { Some(Duration::ZERO) } else { timeout })?;
            self.ring.completions(completions);
            self.now = clock::now();
            if timeout != Some(Duration::ZERO) {
                self.is_busy = self.now < awake_until;
            }
            if !polls || !completions.is_empty() || self.ring.has_command_results() {
                self.nbd.receive_from_ublk(&mut self.ring, &mut self.events);
                self.disks.expire_size_checks();
                completions.drain(..).for_each(|completion| self.on_completion(completion));
                return Ok(());
            }
        }
    }

    /// Passes received data to the NBD client or peer socket that `tag` identifies.
    fn on_received(
        &mut self,
        tag: Tag,
        take: impl FnOnce(&mut Stream, &mut HandshakeThread, &mut Vec<Bytes>) -> Result<(), ReceiveEnd>,
    ) {
        let Self { now, ring, events, handshakes, .. } = self;
        let take = |stream: &mut Stream, out: &mut Vec<Bytes>| take(stream, handshakes, out);
        match tag {
            Tag::NbdReceive(client) => self.nbd.on_received(client, take, *now, ring),
            Tag::PeerReceive(socket) => {
                if let Some(ended) = self.links.on_received(socket, take, *now, ring, events) {
                    self.links.on_failed(ended, *now, ring, events);
                }
            }
            _ => unreachable!("no other operation receives"),
        }
    }

    fn on_completion(&mut self, completion: Completion) {
        let Self { now, ring, events, .. } = self;
        match Tag::decode(completion.tag) {
            Tag::Ignored => {}
            Tag::Mailbox => self.on_mailbox_ready(),
            Tag::Alarm(number) => self.alarm.on_fired(number),
            Tag::Disk(job) => {
                self.disks.on_completion(job, completion, ring, events);
                for (volume, error) in self.disks.take_errors() {
                    self.recoveries[volume].on_error(self.now);
                    let disk = self.resource.volume_facts(volume).disk;
                    self.reasons.record_error(volume, !matches!(disk, DiskState::Diskless | DiskState::Failed), &error);
                }
            }
            Tag::PeerAccept(listener) => {
                let resource = &self.resource;
                self.links.on_accepted(listener, completion, |peer| resource.expects(peer), *now, ring, events);
            }
            Tag::PeerDial(socket) => self.links.on_dialled(socket, &completion, *now, ring, events),
            tag @ (Tag::PeerReceive(_) | Tag::NbdReceive(_)) => {
                self.on_received(tag, |stream, handshakes, out| stream.on_received(completion, handshakes, out));
            }
            Tag::Handshakes => {
                for handshake in self.handshakes.take() {
                    self.on_received(handshake.tag, |stream, _, out| stream.on_handshake_result(handshake, out));
                }
            }
            Tag::PeerSend(socket) => {
                if let Some(ended) = self.links.on_sent(socket, &completion, events) {
                    self.links.on_failed(ended, *now, ring, events);
                }
            }
            Tag::Holes => self.nbd.status.on_holes_found(completion),
            Tag::NbdAccept(listener) => self.nbd.on_accepted(listener, completion, *now, ring),
            Tag::NbdSend(client) => self.nbd.on_sent(client, &completion, *now, ring),
        }
    }

    /// Parses client input and handles events, including those that they cause, until none are left.
    fn handle_events(&mut self) {
        loop {
            self.step_clients();
            if self.events.is_empty() {
                return;
            }
            while let Some(event) = self.events.pop_front() {
                match event {
                    Event::Request(first) => self.handle_requests(first),
                    event => self.handle(event),
                }
            }
        }
    }

    fn step_clients(&mut self) {
        if self.nbd.needs_step() {
            self.with_exports(|nbd, exports, events, ring| nbd.step(exports, events, ring));
        }
    }

    fn advance_block_status(&mut self) {
        if self.with_exports(|nbd, exports, _, ring| nbd.advance_block_status(exports, ring)) {
            // The reply may unblock buffered input from that client.
            self.handle_events();
        }
    }

    fn with_exports<T>(
        &mut self,
        act: impl FnOnce(&mut NbdServer, &Exports<'_>, &mut VecDeque<Event>, &mut Ring) -> T,
    ) -> T {
        let exports = Exports {
            settings: &self.spec.settings,
            resource: &self.resource,
            disks: &self.disks,
            registry: &self.registry,
            exported_undo: &self.exported_undo,
            snapshots: &self.volume_snapshots.exports,
            images: self.images.as_ref(),
            ended_images: self.ended_images.as_ref(),
            now: self.now,
        };
        act(&mut self.nbd, &exports, &mut self.events, &mut self.ring)
    }

    /// Passes a request to the replica, together with those that directly follow it in the queue.
    fn handle_requests(&mut self, first: Request) {
        let Self { now, events, meters, resource, actions, .. } = self;
        let count = events.iter().take_while(|event| matches!(event, Event::Request(_))).count();
        let rest = (0..count).map(|_| match events.pop_front() {
            Some(Event::Request(request)) => request,
            _ => unreachable!("the requests were counted"),
        });
        let requests = std::iter::once(first).chain(rest).inspect(|request| {
            let bytes = match &request.kind {
                RequestKind::Read(range) => range.bytes(),
                RequestKind::Write { payload, .. } => payload.len() as u64,
                _ => 0,
            };
            meters[meter_index(request.id)].begin(*now, bytes);
        });
        resource.handle_requests(*now, requests, actions);
        self.perform_actions();
    }

    fn handle(&mut self, event: Event) {
        let ended = match &event {
            Event::Received { socket, .. } | Event::Sent { socket, .. } if !self.links.is_known(*socket) => return,
            Event::Closed { socket, .. } if !self.links.is_known(*socket) => return,
            Event::Closed { socket, .. } => Some(*socket),
            _ => None,
        };
        match (&event, &mut self.images) {
            (Event::UndoRead { id, range, .. }, _) => self.meters[meter_index(*id)].begin(self.now, range.bytes()),
            (Event::Disk { ticket, result: Err(error) }, images) => {
                if error.operation == "read" && self.checksums.are_all_enabled() {
                    // A failed read changes no data, and an image needs such reads to heal an unreadable block.
                    images.iter_mut().flat_map(|it| &mut it.volumes).for_each(|it| it.on_completed(*ticket));
                    self.volume_snapshots.on_completed(*ticket);
                } else {
                    // End the images first, so that a failed sync also fails the writes that they were holding.
                    self.end_images(&error.to_string());
                    self.on_disk_lost_for_snapshots(&error.to_string());
                }
                self.disks.on_failure_reported(*ticket);
                self.fail_damaged_disks();
            }
            (Event::Disk { ticket, .. }, images) => {
                images.iter_mut().flat_map(|it| &mut it.volumes).for_each(|it| it.on_completed(*ticket));
                self.volume_snapshots.on_completed(*ticket);
            }
            _ => {}
        }
        if let Some(peer) = ended.and_then(|socket| self.links.moving_peer(socket, self.now)) {
            self.resource.expect_path_change(self.now, peer);
        }
        self.resource.handle(self.now, event, &mut self.actions);
        if let Some(socket) = ended {
            self.links.suppress_events(socket);
        }
        self.perform_actions();
    }

    fn perform_actions(&mut self) {
        self.store_resume_record();
        if self.actions.is_empty() {
            return;
        }
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            self.perform(action);
        }
        self.actions = actions;
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Disk { volume, ticket, operation: DiskOperation::Read { offset, bytes, .. } }
                if self.resource.is_hole_query(ticket) =>
            {
                self.disks.query_hole((volume, ticket), (offset, bytes), &mut self.ring, &mut self.events);
            }
            Action::Disk { volume, ticket, operation: operation @ DiskOperation::Write { fua: true, .. } }
                if ChecksumDriver::new(&mut self.resource, volume).is_healing(ticket) =>
            {
                self.disks.submit(volume, ticket, operation);
            }
            Action::Disk { volume, ticket, operation } => {
                if matches!(operation, DiskOperation::Write { area: Area::Metadata, .. }) {
                    self.update_store_use(volume);
                }
                let admitted = match &mut self.images {
                    Some(images) => images.volumes[volume].admit(self.now, ticket, operation),
                    None => Some(operation),
                };
                if let Some(operation) = admitted {
                    self.submit_to_disk(volume, ticket, operation);
                }
            }
            Action::Store { volume, ticket, snapshot, operation } => {
                self.perform_store(volume, ticket, snapshot, operation);
            }
            Action::NoteGeneration { volume, generation, began } => {
                self.events.extend(self.snapshots.record_generation_start(
                    &self.spec.settings,
                    volume,
                    generation,
                    began,
                ));
            }
            Action::ReleaseDisk { volume } => {
                self.on_disk_lost_for_snapshots("the disk was detached or shrunk");
                self.save_checkpoints(volume);
                self.events.extend(self.disks.release(volume, &mut self.ring));
            }
            Action::Remember { volume, ticket, sizes } => {
                self.events.extend(size_record::write_in_background(&self.spec, &self.mailbox, volume, ticket, sizes));
            }
            Action::Measure { volume } => self.events.extend(self.disks.measure_sizes(volume)),
            Action::Dial { peer } => {
                self.links.dial(peer, self.mailbox.mailbox.waker(), self.now, &mut self.ring, &mut self.events)
            }
            Action::Send { socket, head, payload } => self.links.send(socket, head, payload),
            Action::Throttle { socket, stop } => self.links.throttle(socket, stop),
            Action::Close { socket, how } => self.links.close(socket, how, self.now, &mut self.ring),
            Action::Reply { id, result } => {
                self.meters[meter_index(id)].complete(self.now, result.is_err());
                self.nbd.on_replica_reply(id, result, &mut self.events);
            }
            Action::Answer { id, result } => self.on_command_result(id, result),
            Action::RunHandler { id, handler, volume, peer } => {
                let status = self.resource.status(self.now);
                self.events.extend(handlers::start_handler(
                    &self.spec,
                    &status,
                    &self.mailbox,
                    self.multi_copy.as_ref().and_then(|spec| spec.resync_hook.as_ref()),
                    id,
                    handler,
                    (volume, peer),
                ));
            }
            Action::TellLoss(lost) => self.report_lost_copy(lost),
            Action::TellReturn { peer } => self.report_peer_return(peer),
            Action::TellOvertaken { floor } => self.report_overtaken(floor),
            Action::MissHandler { handler, volume, peer } => {
                handlers::report_unconfigured(&self.spec, handler, (volume, peer))
            }
            Action::Log { level, sentence: message } => log(&self.spec.settings.name, level, &message),
        }
    }

    /// Queues all I/O that is ready, so that one ring enter submits it.
    fn pump(&mut self) {
        if self.resource.role() != Role::Primary && self.nbd.has_volume_clients() {
            self.nbd.close_volume_clients("the resource is no longer Primary here");
        }
        if self.resource.is_lease_withdrawn() {
            self.nbd.abort_tcp_clients(
                "the lease has expired, and another node may be Primary",
                self.now,
                &mut self.ring,
            );
        }
        self.end_stale_exports();
        let resource = &self.resource;
        self.links.move_if_due(self.now, self.mailbox.mailbox.waker(), |peer| resource.link_facts(peer));
        self.links.retain_queued_dials(|peer| resource.expects(peer));
        self.links.listen(|peer| resource.expects(peer), self.now, &mut self.ring);
        self.pump_links();
        self.nbd.pump(self.now, &mut self.ring, &mut self.events);
        self.close_unused_snapshots();
        self.disks.pump(&mut self.ring, &mut self.events);
        self.handshakes.poll(&mut self.ring);
        self.poll_mailbox();
    }

    fn pump_links(&mut self) {
        // With protocol A, a write is complete once it has been sent. No write waits for an asynchronous third copy.
        let is_awaited = self.multi_copy.is_none()
            && self.spec.settings.peers.iter().any(|peer| peer.protocol == ReplicationProtocol::A);
        if self.multi_copy.is_some() {
            self.links.allow_send_delays(|peer, socket| self.resource.may_delay_sends(peer, socket));
        }
        self.links.pump(self.now, is_awaited, &mut self.ring, &mut self.events);
    }

    /// Returns the timeout for the next wait. `None` means to wait for the next completion.
    fn wait_timeout(&mut self, of_replica: Option<Instant>) -> Option<Duration> {
        let trim = (self.pool.cached_bytes() > 0).then_some(self.trim_at);
        let quiet = self.ring.has_quiet_sends().then(|| self.now + QUIET_CHECK_INTERVAL);
        let own = [quiet, self.snapshot_expires_at, trim, self.images.as_ref().map(Images::deadline)];
        let parts =
            [of_replica, self.links.next_deadline(), self.nbd.next_deadline(), self.delayed_loss.map(|(_, due)| due)];
        let deadlines =
            own.into_iter().chain(parts).chain([self.volume_snapshots.deadline(), self.faulty_disk_deadline()]);
        let timeout = self.alarm.wait_timeout(self.now, deadlines.flatten().min(), &mut self.ring);
        if self.disks.has_released_descriptors() {
            Some(timeout.map_or(HOUSEKEEPING_INTERVAL, |timeout| timeout.min(HOUSEKEEPING_INTERVAL)))
        } else {
            timeout
        }
    }
}

impl Drop for ResourceLoop {
    /// Releases the disks explicitly. The kernel tears down a ring asynchronously, and the disks' locks must not last
    /// that long.
    fn drop(&mut self) {
        self.spec.resync_order.unregister(&self.spec.settings.name);
        self.disks.release_all(&mut self.ring);
    }
}

/// Returns the index in `meters` for a request.
fn meter_index(id: RequestId) -> usize {
    let (_, _, is_read) = split_request_id(id);
    usize::from(is_read)
}

fn require_certificates(spec: &ResourceSpec, peers: &[PeerAddresses]) -> Result<(), EngineError> {
    let lacks = spec.link_tls.is_none() && peers.iter().any(|peer| peer.tls_name.is_some());
    if lacks { Err(EngineError::NoCertificates) } else { Ok(()) }
}

fn log(resource: &str, level: LogLevel, message: &str) {
    match level {
        LogLevel::Debug => tracing::debug!(resource, "{message}"),
        LogLevel::Info => tracing::info!(resource, "{message}"),
        LogLevel::Warn => tracing::warn!(resource, "{message}"),
        LogLevel::Error => tracing::error!(resource, "{message}"),
    }
}
