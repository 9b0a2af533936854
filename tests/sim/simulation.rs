//! One simulation run: two hosts, the network between them and their applications, driven by a time-ordered event
//! queue.
//!
//! The simulator replaces the engine: it performs the state machine's actions in order and delivers its events. All
//! randomness comes from the seed; nothing depends on addresses, hashes or the wall clock.
//!
//! The invariants are in `invariants`, the actors in `operator` and `client`, and fault injection in `faults`.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use shimai_metadata::layout::Layout;
use shimai_model::ids::{CommandId, HandlerId, Ticket};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;
use shimai_replica::Resource;
use shimai_replica::action::Action;
use shimai_replica::event::{Command, Event, RememberedSizes};
use shimai_replica::handler::Handler;

use crate::checkpoints::Checkpoints;
use crate::checksums::watch::{WATCHED, Watch};
use crate::client::Client;
use crate::history::History;
use crate::host::{Node, Process};
use crate::inspect::{VolumeState, facts};
use crate::invariants::InvariantState;
use crate::invariants::stale::Knowledge;
use crate::network::Network;
use crate::operator::Operator;
use crate::oracle::Oracle;
use crate::packet_filter::PacketFilter;
use crate::profile::{Fault, MICROSECOND, Profile, SECOND, name};
use crate::rng::{Rng, mix};

/// Lines of the timeline that are kept.
const TIMELINE_MAX: usize = 2_000_000;
/// The number of events at one instant that indicates a livelock.
const SPIN_MAX: u32 = 20_000;

/// The names of the event categories, for statistics.
pub(crate) const KINDS: [&str; 11] =
    ["disk ends", "arrival", "taken", "opened", "notice", "dial", "timer", "burst", "manage", "check", "fault"];

/// A scheduled simulation event.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ScheduledEvent {
    DiskEnds {
        node: usize,
        device: usize,
        number: u64,
    },
    Arrival {
        link: u64,
        side: usize,
    },
    LateBytes {
        node: usize,
    },
    /// An end that lingered is closed.
    LingerTimeout {
        link: u64,
        side: usize,
    },
    Taken {
        link: u64,
        side: usize,
    },
    /// The process learns of its new socket.
    Opened {
        link: u64,
        side: usize,
    },
    /// An end learns that its link is dead.
    LinkLossDetected {
        link: u64,
        side: usize,
    },
    Connect {
        node: usize,
        incarnation: u32,
        peer: usize,
    },
    ConnectFailed {
        node: usize,
        incarnation: u32,
        peer: usize,
    },
    StoreEnds {
        node: usize,
        number: u64,
    },
    Measured {
        node: usize,
        incarnation: u32,
        volume: usize,
    },
    SizesRecorded {
        node: usize,
        incarnation: u32,
        volume: usize,
        ticket: Ticket,
        sizes: RememberedSizes,
    },
    HandlerEnds {
        node: usize,
        incarnation: u32,
        id: HandlerId,
        exit: Option<u8>,
    },
    Timer {
        node: usize,
        incarnation: u32,
    },
    Burst {
        volume: usize,
    },
    /// An extra burst of requests, outside the regular schedule.
    ExtraBurst {
        volume: usize,
    },
    Operator,
    Fault(Fault),
    /// An extra fault, just after a state change.
    TriggeredFault(Fault),
    PartitionEnds,
    PauseEnds {
        node: usize,
    },
    SuspensionEnds {
        node: usize,
    },
    DiskRepaired {
        node: usize,
    },
    Resume {
        node: usize,
        volume: usize,
    },
    Restart {
        node: usize,
    },
    Check,
    Fork,
}

impl ScheduledEvent {
    /// Returns the event's index in [`KINDS`].
    fn kind(&self) -> usize {
        match self {
            Self::DiskEnds { .. } | Self::StoreEnds { .. } => 0,
            Self::Arrival { .. } => 1,
            Self::Taken { .. } => 2,
            Self::Opened { .. } => 3,
            Self::LinkLossDetected { .. } => 4,
            Self::Connect { .. } | Self::ConnectFailed { .. } => 5,
            Self::Timer { .. } => 6,
            Self::Burst { .. } | Self::ExtraBurst { .. } => 7,
            Self::Operator => 8,
            Self::Check | Self::Fork => 9,
            _ => 10,
        }
    }
}

/// An event's position in the queue: its time, and a sequence number that breaks ties.
pub(crate) type QueuePosition = (u64, u64);

/// A queue entry, ordered only by its `position`.
#[derive(Debug)]
struct QueueEntry {
    position: QueuePosition,
    scheduled: ScheduledEvent,
}

impl PartialEq for QueueEntry {
    fn eq(&self, other: &Self) -> bool {
        self.position == other.position
    }
}

impl Eq for QueueEntry {}

impl PartialOrd for QueueEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for QueueEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.position.cmp(&other.position)
    }
}

/// An invariant violation: the invariant's name and a description.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) invariant: &'static str,
    pub(crate) what: String,
}

/// Separate random streams, so that one component's draws do not affect another's.
pub(crate) struct RngStreams {
    pub(crate) disk: Rng,
    pub(crate) wire: Rng,
    pub(crate) client: Rng,
    pub(crate) operator: Rng,
    pub(crate) fault: Rng,
    pub(crate) fork: Rng,
    pub(crate) nbd: Rng,
}

/// The complete state of one simulation run.
pub(crate) struct Simulation {
    pub(crate) profile: Profile,
    pub(crate) layouts: Vec<Layout>,
    pub(crate) now: u64,
    /// All scheduled events except the timers of running processes, which are reset too often to queue.
    queue: BinaryHeap<Reverse<QueueEntry>>,
    sequence: u64,
    pub(crate) rng: RngStreams,
    pub(crate) nodes: [Node; 2],
    pub(crate) network: Network,
    pub(crate) filter: PacketFilter,
    pub(crate) client: Client,
    pub(crate) devices: [crate::device::DeviceHost; 2],
    pub(crate) operator: Operator,
    pub(crate) oracle: Oracle,
    pub(crate) watch: Watch,
    /// The read history of each volume.
    pub(crate) histories: Vec<History>,
    pub(crate) invariants: InvariantState,
    pub(crate) knowledge: Knowledge,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) is_recovering: bool,
    pub(crate) triggered_faults: u64,
    pub(crate) failure: Option<Failure>,
    pub(crate) events: u64,
    pub(crate) counts: BTreeMap<String, u64>,
    pub(crate) hash: u64,
    pub(crate) verbose: bool,
    pub(crate) timeline: VecDeque<String>,
    /// How often each of [`KINDS`] happened.
    pub(crate) kinds: [u64; KINDS.len()],
    /// The data that a scenario has read from an undo image, by request.
    pub(crate) undo_replies: BTreeMap<u64, Vec<u8>>,
    pub(crate) next_command: u64,
    /// Replica actions that the cluster simulation has not yet forwarded to the managers.
    pub(crate) pending_actions: Vec<(usize, Action)>,
    spins: u32,
    actions: Vec<Action>,
}

/// True if `action` is the log line of a diskless Primary that refuses its peer's generation.
fn is_refusal_of_generation(action: &Action) -> bool {
    matches!(action, Action::Log { sentence, .. } if sentence.contains("Can only connect to data"))
}

/// True if `action` is the log line of a state change.
fn is_change(action: &Action) -> bool {
    matches!(action, Action::Log { sentence: message, .. } if message.contains(" -> "))
}

impl Simulation {
    pub(crate) fn new(profile: Profile, verbose: bool) -> Self {
        let base = Rng::new(mix(profile.seed ^ 0x5717_a015));
        let volumes = profile.device_bytes.len();
        let layouts: Vec<Layout> = (0..volumes).map(|volume| profile.layout(volume)).collect();
        let nodes = [0, 1].map(|node| Node::new(&profile, node));
        let mut oracle = Oracle::new(volumes);
        if profile.checksums.is_some_and(|it| it.mode.has_damage()) {
            oracle.corrupted[0].extend(WATCHED);
        }
        Self {
            network: Network::new(profile.wire.clone()),
            filter: PacketFilter::new(profile.features),
            client: Client::new(volumes),
            devices: Default::default(),
            operator: Operator::new(&profile),
            oracle,
            watch: Watch::new(profile.checksums, volumes),
            histories: vec![History::default(); volumes],
            checkpoints: Checkpoints::default(),
            invariants: InvariantState::new(volumes, profile.starts_in_sync),
            knowledge: Knowledge::new(volumes),
            layouts,
            now: 0,
            queue: BinaryHeap::new(),
            sequence: 0,
            rng: RngStreams {
                disk: base.fork(1),
                wire: base.fork(2),
                client: base.fork(3),
                operator: base.fork(4),
                fault: base.fork(5),
                fork: base.fork(6),
                nbd: base.fork(7),
            },
            nodes,
            is_recovering: false,
            triggered_faults: 0,
            failure: None,
            events: 0,
            counts: BTreeMap::new(),
            hash: profile.seed,
            verbose,
            timeline: VecDeque::new(),
            kinds: [0; KINDS.len()],
            undo_replies: BTreeMap::new(),
            next_command: 1,
            pending_actions: Vec::new(),
            spins: 0,
            actions: Vec::new(),
            profile,
        }
    }

    pub(crate) fn volumes(&self) -> usize {
        self.layouts.len()
    }

    /// Allocates the queue position for an event at `time`.
    fn position(&mut self, time: u64) -> QueuePosition {
        self.sequence += 1;
        (time.max(self.now), self.sequence)
    }

    pub(crate) fn at(&mut self, time: u64, scheduled: ScheduledEvent) {
        let position = self.position(time);
        self.queue.push(Reverse(QueueEntry { position, scheduled }));
    }

    pub(crate) fn after(&mut self, delay: u64, scheduled: ScheduledEvent) {
        self.at(self.now + delay, scheduled);
    }

    pub(crate) fn fail(&mut self, invariant: &'static str, what: impl Into<String>) {
        let what = what.into();
        if self.failure.is_none() {
            self.note(|| format!("BROKEN {invariant}: {what}"));
            self.failure = Some(Failure { invariant, what });
        }
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        if self.verbose {
            if self.timeline.len() == TIMELINE_MAX {
                self.timeline.pop_front();
            }
            let time = self.now;
            self.timeline.push_back(format!("{:>6}.{:06} {}", time / SECOND, time % SECOND / 1000, line()));
        }
    }

    pub(crate) fn count(&mut self, what: &str) {
        self.count_many(what, 1);
    }

    pub(crate) fn count_many(&mut self, what: &str, times: u64) {
        match self.counts.get_mut(what) {
            Some(count) => *count += times,
            None => {
                self.counts.insert(what.to_owned(), times);
            }
        }
    }

    pub(crate) fn is_up(&self, node: usize) -> bool {
        self.nodes[node].process.is_some()
    }

    pub(crate) fn is_paused(&self, node: usize) -> bool {
        self.nodes[node].process.as_ref().is_some_and(|process| process.paused.is_some())
    }

    pub(crate) fn facts(&self, node: usize, volume: usize) -> Option<VolumeState> {
        self.nodes[node].process.as_ref().map(|process| process.facts[volume])
    }

    /// Runs the next event. Returns false if there is none before `until`, or an invariant has been violated.
    pub(crate) fn step(&mut self, until: u64) -> bool {
        if self.failure.is_some() {
            return false;
        }
        let timers = [0, 1].map(|node| self.nodes[node].process.as_ref().and_then(|process| process.timer));
        let first = self.queue.peek().map(|Reverse(due)| due.position);
        let Some(position) = first.into_iter().chain(timers.into_iter().flatten()).min() else { return false };
        let time = position.0;
        if time > until {
            self.now = until;
            return false;
        }
        let scheduled = match timers.iter().position(|&timer| timer == Some(position)) {
            Some(node) => ScheduledEvent::Timer { node, incarnation: self.nodes[node].incarnation },
            None => match self.queue.pop() {
                Some(Reverse(due)) => due.scheduled,
                None => return false,
            },
        };
        self.spins = if time > self.now { 0 } else { self.spins + 1 };
        if self.spins > SPIN_MAX {
            self.fail("L2", format!("{SPIN_MAX} events without time passing; the last is {scheduled:?}"));
        }
        self.now = time;
        self.hash = mix(self.hash ^ time);
        self.kinds[scheduled.kind()] += 1;
        self.dispatch(scheduled);
        true
    }

    fn dispatch(&mut self, scheduled: ScheduledEvent) {
        match scheduled {
            ScheduledEvent::DiskEnds { node, device, number } => self.on_disk_end(node, device, number),
            ScheduledEvent::StoreEnds { node, number } => self.on_store_end(node, number),
            ScheduledEvent::Arrival { link, side } => self.on_arrival(link, side),
            ScheduledEvent::LateBytes { node } => self.on_late_bytes(node),
            ScheduledEvent::LingerTimeout { link, side } => self.on_linger_timeout(link, side),
            ScheduledEvent::Taken { link, side } => self.on_taken(link, side),
            ScheduledEvent::Opened { link, side } => self.on_opened(link, side),
            ScheduledEvent::LinkLossDetected { link, side } => self.on_link_loss_detected(link, side),
            ScheduledEvent::Connect { node, incarnation, peer } => self.on_connect(node, incarnation, peer),
            ScheduledEvent::Measured { node, incarnation, volume } => self.on_measure(node, incarnation, volume),
            ScheduledEvent::SizesRecorded { node, incarnation, volume, ticket, sizes } => {
                self.on_sizes_recorded(node, incarnation, volume, ticket, sizes);
            }
            ScheduledEvent::HandlerEnds { node, incarnation, id, exit } => {
                self.on_handler_end(node, incarnation, id, exit)
            }
            ScheduledEvent::ConnectFailed { node, incarnation, peer } => {
                self.on_connect_failed(node, incarnation, peer)
            }
            ScheduledEvent::Timer { node, incarnation } => self.on_timer(node, incarnation),
            ScheduledEvent::Burst { volume } => self.on_burst(volume),
            ScheduledEvent::ExtraBurst { volume } => self.send_burst(volume),
            ScheduledEvent::TriggeredFault(fault) => self.on_triggered_fault(fault),
            ScheduledEvent::Operator => self.on_manage(),
            ScheduledEvent::Fault(fault) => self.on_fault(fault),
            ScheduledEvent::PartitionEnds => self.network.blocked = [false; 2],
            ScheduledEvent::PauseEnds { node } => self.resume(node),
            ScheduledEvent::SuspensionEnds { node } => _ = self.command(node, Command::ResumeIo),
            ScheduledEvent::DiskRepaired { node } => {
                self.nodes[node].disks.iter_mut().for_each(|disk| disk.dead = false)
            }
            ScheduledEvent::Resume { node, volume } => {
                self.command(node, Command::ResumeSync { volume });
            }
            ScheduledEvent::Restart { node } => self.start(node),
            ScheduledEvent::Check => self.on_check(),
            ScheduledEvent::Fork => self.on_fork(),
        }
    }

    /// Starts a new process on a host, unless one is running.
    pub(crate) fn start(&mut self, node: usize) {
        if self.is_up(node) {
            return;
        }
        self.note(|| format!("{}: starts", name(node)));
        let volumes = self.volumes();
        let host = &mut self.nodes[node];
        host.incarnation += 1;
        let mut resource = Resource::new(self.profile.settings(node, host.incarnation));
        let automatic = crate::automatic_resync::options(Default::default(), self.profile.has_automatic_resync);
        resource.set_automatic_options(automatic);
        resource.scale_activity_logs(self.profile.log_scale);
        self.watch.on_start(node, &mut resource, host.clock.read(self.now));
        host.process = Some(Process {
            facts: (0..volumes).map(|volume| facts(&resource, volume)).collect(),
            resource,
            timer: None,
            holds: vec![false; volumes],
            connecting: false,
            refused: false,
            late: Vec::new(),
            paused: None,
            connections: BTreeMap::new(),
        });
        self.offer_resume_record(node);
        self.restore_known_generations(node);
        self.invariants.forget(node);
        self.operator.started(node);
        self.find_snapshots(node);
        self.arm_timer(node);
    }

    /// Delivers an event to a node's state machine and performs its actions.
    pub(crate) fn deliver(&mut self, node: usize, event: Event) {
        self.deliver_at(node, self.nodes[node].clock.read(self.now), event);
    }

    /// Pauses a node's process. Its kernel keeps running.
    pub(crate) fn pause(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        if let Some(process) = &mut host.process {
            process.paused.get_or_insert((host.clock.read(self.now), Vec::new()));
        }
    }

    pub(crate) fn resume(&mut self, node: usize) {
        let Some((since, events)) = self.nodes[node].process.as_mut().and_then(|it| it.paused.take()) else { return };
        let clock =
            if Mutant::ReadClockBeforeCompletions.active() { since } else { self.nodes[node].clock.read(self.now) };
        events.into_iter().for_each(|event| self.deliver_at(node, clock, event));
    }

    fn deliver_at(&mut self, node: usize, clock: Instant, event: Event) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        if let Some((_, events)) = &mut process.paused {
            return events.push(event);
        }
        let may_be_several = self.profile.wire.segment_max > 0 && matches!(event, Event::Received { .. });
        match (event, &mut self.client.batch) {
            (Event::Request(request), Some(batch)) => batch.push(request),
            (event, _) => self.call_replica(node, may_be_several, |it, actions| it.handle(clock, event, actions)),
        }
    }

    /// Calls a node's state machine and performs its actions.
    pub(crate) fn call_replica(
        &mut self,
        node: usize,
        may_be_several: bool,
        call: impl FnOnce(&mut Resource, &mut Vec<Action>),
    ) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        self.events += 1;
        let mut actions = std::mem::take(&mut self.actions);
        call(&mut process.resource, &mut actions);
        process.resource.check();
        if let Err(Failure { invariant, what }) = self.watch.observe(node, &process.resource, &mut actions) {
            self.fail(invariant, what);
        }
        self.hash = mix(self.hash ^ (actions.len() as u64) << 8 ^ node as u64);
        // Do not check one packet's actions against the state that a later packet of the same read produces.
        let before_change = if may_be_several { actions.iter().position(is_change).unwrap_or(0) } else { 0 };
        let mut left = actions.drain(..);
        left.by_ref().take(before_change).for_each(|action| self.perform(node, action));
        if let Some(process) = &mut self.nodes[node].process {
            process.facts.iter_mut().enumerate().for_each(|(volume, it)| *it = facts(&process.resource, volume));
        }
        left.for_each(|action| self.perform(node, action));
        self.actions = actions;
        self.observe(node);
        self.arm_timer(node);
        self.update_device(node);
    }

    /// Sends an admin command to a node and returns its ID, or `None` if the node is down. The reply comes later, or
    /// never.
    pub(crate) fn command(&mut self, node: usize, command: Command) -> Option<CommandId> {
        if !self.is_up(node) {
            return None;
        }
        self.note(|| format!("{}: {command:?}", name(node)));
        let id = CommandId(self.next_command);
        self.next_command += 1;
        self.operator.record_command(id, node, &command);
        if let Command::Resize { volume, .. } = command {
            self.invariants.grows[volume] = true;
        }
        self.deliver(node, Event::Command { id, command });
        Some(id)
    }

    /// Gives a running node a request about the first volume's differences. The operator waits for it as for a verify.
    pub(crate) fn request_difference(
        &mut self,
        node: usize,
        volume: usize,
        request: shimai_replica::DifferenceRequest,
    ) {
        self.note(|| format!("{}: {request:?}", name(node)));
        let id = CommandId(self.next_command);
        self.next_command += 1;
        self.operator.record_command(id, node, &Command::Verify { volume, start: None, stop: None });
        let clock = self.nodes[node].clock.read(self.now);
        let mut actions = Vec::new();
        let process = self.nodes[node].process.as_mut().expect("it is up");
        process.resource.handle_difference_request(clock, id, volume, request, &mut actions);
        actions.into_iter().for_each(|action| self.perform(node, action));
        self.deliver(node, Event::Timer);
    }

    fn perform(&mut self, node: usize, action: Action) {
        let is_forwarded = matches!(
            action,
            Action::TellLoss(_)
                | Action::TellReturn { .. }
                | Action::TellOvertaken { .. }
                | Action::Answer { .. }
                | Action::Reply { .. }
        );
        if self.profile.is_managed && (is_forwarded || is_refusal_of_generation(&action)) {
            self.pending_actions.push((node, action.clone()));
        }
        match action {
            Action::Disk { volume, ticket, operation } => self.begin_disk(node, volume, ticket, operation),
            Action::Store { volume, ticket, snapshot, operation } => {
                self.begin_store(node, volume, ticket, snapshot, operation);
            }
            Action::NoteGeneration { .. }
            | Action::TellLoss(_)
            | Action::TellReturn { .. }
            | Action::TellOvertaken { .. } => {}
            Action::ReleaseDisk { volume } => self.release_disk(node, volume),
            Action::Measure { volume } => {
                let incarnation = self.nodes[node].incarnation;
                self.after(0, ScheduledEvent::Measured { node, incarnation, volume });
            }
            Action::Remember { volume, ticket, sizes } => {
                let incarnation = self.nodes[node].incarnation;
                let delay = self.rng.disk.spread(100 * MICROSECOND, 10_000 * MICROSECOND);
                if self.rng.disk.coin() {
                    // Record the sizes before the completion. Otherwise, they are lost if the process dies first.
                    self.nodes[node].recorded_sizes[volume] = Some(sizes);
                }
                self.after(delay, ScheduledEvent::SizesRecorded { node, incarnation, volume, ticket, sizes });
            }
            Action::Dial { peer } => {
                let incarnation = self.nodes[node].incarnation;
                let delay = self.rng.wire.spread(50 * MICROSECOND, 3 * self.profile.wire.latency_max);
                self.after(delay, ScheduledEvent::Connect { node, incarnation, peer });
            }
            Action::Send { socket, head, payload } => self.send(socket, head, payload),
            Action::Throttle { socket, stop } => self.throttle(socket, stop),
            Action::Close { socket, how } => self.close(socket, how),
            Action::Reply { id, result } if id.0 > u64::MAX / 2 => {
                // A scenario is reading an undo image.
                self.undo_replies.insert(id.0, result.unwrap_or_default().concat());
            }
            Action::Reply { id, result } => self.on_reply(node, id, result),
            Action::Answer { id, result } => {
                self.note(|| format!("{}: replies {result:?}", name(node)));
                if let Err(text) = self.operator.record_result(id, result.is_ok()) {
                    self.fail("R1", text);
                }
            }
            Action::MissHandler { .. } => {}
            Action::RunHandler { id, handler, .. } => {
                self.note(|| format!("{}: runs {}", name(node), handler.name()));
                let exit = if handler == Handler::FencePeer { self.profile.fence_exit } else { Some(0) };
                let incarnation = self.nodes[node].incarnation;
                let delay = self.rng.wire.spread(1000 * MICROSECOND, 1_000_000 * MICROSECOND);
                let delay = self.profile.handler_time.unwrap_or(delay);
                self.after(delay, ScheduledEvent::HandlerEnds { node, incarnation, id, exit });
            }
            Action::Log { level, sentence: message } => {
                self.invariants.has_warned[node] |= message.ends_with("an acknowledged write may be lost");
                if self.excuse_lost_marks(node, &message) {
                    self.invariants.full_sync_was_due.fill(true);
                }
                self.note(|| format!("{}: [{level:?}] {message}", name(node)));
            }
        }
    }

    fn arm_timer(&mut self, node: usize) {
        let now = self.now;
        let host = &self.nodes[node];
        let due = host.process.as_ref().and_then(|process| process.resource.next_deadline());
        let due = due.map(|instant| host.clock.when(instant).max(now));
        let Some(process) = host.process.as_ref() else { return };
        if process.timer.is_some() && process.timer.map(|position| position.0) == due {
            return;
        }
        let timer = due.map(|due| self.position(due));
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.timer = timer;
        }
    }

    /// Moves a dead process's timer into the queue, where it fires without effect.
    pub(crate) fn orphan_timer(&mut self, node: usize, timer: Option<QueuePosition>) {
        let scheduled = ScheduledEvent::Timer { node, incarnation: self.nodes[node].incarnation };
        self.queue.extend(timer.map(|position| Reverse(QueueEntry { position, scheduled })));
    }

    fn on_timer(&mut self, node: usize, incarnation: u32) {
        if self.nodes[node].incarnation == incarnation {
            if let Some(process) = self.nodes[node].process.as_mut() {
                process.timer = None;
            }
            self.deliver(node, Event::Timer);
        }
    }
}
