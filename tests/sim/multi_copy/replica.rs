//! The production replica of one host, with a simulated engine. It runs in a thread of its own, so it and the manager
//! may each act on stale information.

use std::collections::BTreeMap;

use shimai_cluster::catalog;
use shimai_cluster::controller::Event as ManagerEvent;
use shimai_cluster::controller::volumes::Order;
use shimai_cluster::grants::Permit;
use shimai_model::copies::{CopyReport, CopySet, GrantView};
use shimai_model::ids::{CommandId, NodeId, Ticket, VolumeNumber};
use shimai_model::replica_event::ReplicaEvent;
use shimai_model::state::{DiskState, Role};
use shimai_model::time::Instant;
use shimai_orders::{Indices, VolumeAction};
use shimai_replica::action::Action;
use shimai_replica::event::{Command, DeviceFacts, Event};
use shimai_replica::handler::Handler;
use shimai_replica::settings::{PeerSettings, Settings, VolumeSettings};
use shimai_replica::{LostCopy, MultiCopyOptions, Resource, TenureFacts};
use shimai_wire::packet::ReplicationProtocol;

use super::daemon::{DaemonInput, Queue, queue_delay};
use super::simulation::{HostId, Input, NAMES, Simulation, host_of};
use crate::cluster::faulty_disks::automatic_timeouts;
use crate::contents::SECTOR;
use crate::profile::MILLISECOND;
use crate::rng::mix;

/// `Resource::check` and R3 run after every so many events of a replica.
const CHECK_INTERVAL: u64 = 8;

/// An input to the replica's thread. `run` names the start of the resource that it belongs to.
#[derive(Debug)]
pub(super) enum ReplicaInput {
    Order { ticket: Option<Ticket>, order: Box<Order> },
    View { run: u32, view: Box<GrantView> },
    Event { run: u32, event: Event },
    Timer { run: u32 },
    ContinueStart,
}

/// What follows the reply to a command.
#[derive(Clone, Copy, Debug)]
pub(super) enum AfterReply {
    Nothing,
    /// Complete the manager's order.
    Complete(Option<Ticket>),
    /// End the replica, then complete the manager's order.
    End(Option<Ticket>),
    /// The command must succeed.
    Require,
}

/// One start of the resource on a host.
pub(super) struct Replica {
    /// A number that no other start in this simulation has.
    pub(super) run: u32,
    pub(super) resource: Resource,
    /// True if the resource runs without the cluster.
    pub(super) is_alone: bool,
    indices: Indices,
    /// The settings of each peer, by index.
    pub(super) peers: Vec<PeerSettings>,
    /// The start order that waits for the disks.
    starting: Option<Option<Ticket>>,
    pub(super) commands: BTreeMap<CommandId, AfterReply>,
    next_command: u64,
    /// For each volume, whether the engine holds its devices open.
    pub(super) holds: Vec<bool>,
    timer_at: Option<u64>,
    facts: Option<TenureFacts>,
    pub(super) report: CopyReport,
    /// The epoch of its last period as Primary, if its own copy was behind at the end.
    pub(super) behind_in: Option<u64>,
    /// True once the current period as Primary has had a source.
    pub(super) has_had_source: bool,
    pub(super) view: Option<GrantView>,
    pub(super) permit: Option<Permit>,
    events: u64,
    actions: Vec<Action>,
}

impl Replica {
    pub(super) fn is_starting(&self) -> bool {
        self.starting.is_some()
    }

    /// True if the resource has started and is not being stopped.
    pub(super) fn is_up(&self) -> bool {
        !self.is_starting() && !self.is_stopping()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.commands.values().any(|next| matches!(next, AfterReply::End(_)))
    }

    pub(super) fn disk(&self, volume: usize) -> DiskState {
        self.resource.volume_facts(volume).disk
    }

    /// The index of the peer on `host`.
    pub(super) fn peer_index(&self, host: HostId) -> Option<usize> {
        self.peers.iter().position(|peer| peer.name == NAMES[host])
    }
}

fn node_id(set: &CopySet, node: &str) -> NodeId {
    NodeId::new(set.hosts[node].node_id).expect("the node id is small")
}

impl Simulation {
    /// The replica of a host that is not paused.
    pub(super) fn running(&self, host: HostId) -> Option<&Replica> {
        self.hosts[host].replica.as_deref().filter(|_| !self.is_paused(host))
    }

    pub(super) fn on_replica_input(&mut self, host: HostId, input: ReplicaInput) {
        let current = self.hosts[host].replica.as_ref().map(|replica| replica.run);
        match input {
            ReplicaInput::Order { .. } if self.hosts[host].daemon.is_none() => {}
            ReplicaInput::Order { ticket, order } => self.execute(host, ticket, *order),
            ReplicaInput::View { run, view } if current == Some(run) => {
                let latest = self.hosts[host].view.as_ref();
                let is_skipped = latest.is_some_and(|latest| latest.number > view.number) && self.rng.coin();
                if !is_skipped && self.running(host).is_some_and(|replica| !replica.is_starting()) {
                    self.give_view(host, *view);
                }
            }
            ReplicaInput::Event { run, event } if current == Some(run) => self.handle(host, event),
            ReplicaInput::Timer { run } if current == Some(run) => self.on_timer(host),
            ReplicaInput::ContinueStart => self.continue_start(host),
            ReplicaInput::View { .. } | ReplicaInput::Event { .. } | ReplicaInput::Timer { .. } => {}
        }
    }

    /// Delivers an event from the kernel to one start of a replica.
    pub(super) fn deliver_event(&mut self, host: HostId, run: u32, event: Event) {
        self.deliver(host, Input::Replica(ReplicaInput::Event { run, event }));
    }

    fn give_view(&mut self, host: HostId, view: GrantView) {
        let Some(replica) = &mut self.hosts[host].replica else { return };
        if replica.resource.is_multi_copy() && replica.view.as_ref().is_none_or(|old| old.number < view.number) {
            replica.view = Some(view.clone());
            self.note(|| format!("{}: {}", NAMES[host], describe_view(&view)));
            self.call(host, |resource, now, actions| resource.handle_view(now, view, actions));
        }
    }

    pub(super) fn handle(&mut self, host: HostId, event: Event) {
        self.call(host, |resource, now, actions| resource.handle(now, event, actions));
    }

    /// Calls the replica, performs its actions, and reports its new state to the manager.
    pub(super) fn call(&mut self, host: HostId, work: impl FnOnce(&mut Resource, Instant, &mut Vec<Action>)) {
        let clock = self.clock(host);
        let Some(replica) = &mut self.hosts[host].replica else { return };
        let mut actions = std::mem::take(&mut replica.actions);
        let run = replica.run;
        work(&mut replica.resource, clock, &mut actions);
        replica.events += 1;
        let observed = self.watch.observe(host, &replica.resource, &mut actions);
        let is_check_due = replica.events.is_multiple_of(CHECK_INTERVAL);
        if is_check_due {
            replica.resource.check();
        }
        let report = replica.resource.take_copy_report();
        let may_have_new_facts = report.is_some()
            || !replica.resource.is_multi_copy()
            || actions.iter().any(|action| matches!(action, Action::Answer { .. } | Action::Log { .. }));
        self.hash = mix(self.hash ^ (actions.len() as u64) << 8 ^ host as u64);
        if let Err(failure) = observed {
            self.fail(failure.invariant, failure.what);
        }
        self.update_device(host);
        if let Some(report) = &report {
            self.note(|| format!("{}: {}", NAMES[host], describe_report(report)));
            self.on_report(host, report);
        }
        actions.drain(..).for_each(|action| self.perform(host, run, action));
        self.flush_sockets();
        let Some(replica) = &mut self.hosts[host].replica else { return };
        replica.actions = actions;
        if may_have_new_facts {
            self.report_facts(host);
        }
        if is_check_due || report.is_some() {
            self.check_marks(host);
        }
        if let Some(report) = report {
            self.send_to_manager(host, DaemonInput::Report(Box::new(report)));
        }
        self.arm_timer(host);
    }

    fn report_facts(&mut self, host: HostId) {
        let Some(replica) = &mut self.hosts[host].replica else { return };
        let facts = replica.resource.tenure_facts();
        if replica.facts.as_ref() != Some(&facts) {
            let event = ReplicaEvent::Facts { resource: self.resource.into(), facts: replica.indices.facts(&facts) };
            replica.facts = Some(facts);
            self.notify_manager(host, ManagerEvent::Replica(event));
        }
    }

    fn arm_timer(&mut self, host: HostId) {
        let state = &mut self.hosts[host];
        let Some(replica) = &mut state.replica else { return };
        let Some(at) = replica.resource.next_deadline().map(|at| state.clock.when(at).max(self.now)) else { return };
        if replica.timer_at.is_none_or(|earlier| at < earlier) {
            replica.timer_at = Some(at);
            let input = Input::Replica(ReplicaInput::Timer { run: replica.run });
            self.send_input(host, at - self.now, input);
        }
    }

    fn on_timer(&mut self, host: HostId) {
        let clock = self.clock(host);
        let Some(replica) = &mut self.hosts[host].replica else { return };
        if replica.timer_at.take_if(|at| *at <= self.now).is_some() {
            match replica.resource.next_deadline() {
                Some(deadline) if deadline <= clock => self.handle(host, Event::Timer),
                _ => self.arm_timer(host),
            }
        }
    }

    fn perform(&mut self, host: HostId, run: u32, action: Action) {
        let name = self.resource;
        let resource = || name.to_owned();
        match action {
            Action::Disk { volume, ticket, operation } => self.begin_disk(host, volume, ticket, operation),
            Action::ReleaseDisk { volume } => self.release_disk(host, volume),
            Action::Remember { volume, ticket, sizes } => {
                self.hosts[host].storage.remembered[volume] = Some(sizes);
                self.send_event(host, run, MILLISECOND, Event::Disk { ticket, result: Ok(bytes::Bytes::new()) });
            }
            Action::Measure { volume } => {
                let DeviceFacts { data_bytes, metadata_bytes, .. } = self.hosts[host].storage.facts(volume);
                self.send_event(host, run, 0, Event::Measured { volume, data_bytes, metadata_bytes });
            }
            Action::Dial { peer } => {
                let name = self.hosts[host].replica.as_ref().map(|replica| &replica.peers[peer].name);
                if let Some(to) = name.map(|name| host_of(name)) {
                    self.dial(host, run, peer, to);
                }
            }
            Action::Send { socket, head, payload } => self.send(socket, head, payload),
            Action::Throttle { socket, stop } => self.throttle(socket, stop),
            Action::Close { socket, how } => self.close(socket, how),
            Action::Reply { id, result } => self.on_reply(host, id, result),
            // `Down` demotes a Primary with a command of its own.
            Action::Answer { id: CommandId::OF_THE_MACHINE, .. } => {}
            Action::Answer { id, result } => self.on_command_reply(host, id, result.map_err(|it| it.to_string())),
            Action::RunHandler { id, handler, .. } => {
                self.note(|| format!("{}: runs {}", NAMES[host], handler.name()));
                let delay = self.rng.spread(MILLISECOND, 300 * MILLISECOND);
                let has_failed = self.faults.is_active && self.profile.has_delays && self.rng.chance(100);
                let has_failed = if self.profile.has_operations() { self.does_handler_fail(host) } else { has_failed };
                self.send_event(host, run, delay, Event::HandlerEnded { id, exit: Some(u8::from(has_failed)) });
            }
            Action::TellLoss(lost) => {
                let Some(peer) = self.peer_of_pair(host) else { return };
                let node = if lost == LostCopy::Own { NAMES[host].to_owned() } else { peer };
                self.notify_manager(host, ManagerEvent::Replica(ReplicaEvent::Lost { resource: resource(), node }));
            }
            Action::TellOvertaken { floor } => {
                self.notify_manager(
                    host,
                    ManagerEvent::Replica(ReplicaEvent::Overtaken { resource: resource(), floor }),
                );
            }
            Action::Log { level, sentence } => self.on_log_line(host, level, &sentence),
            Action::MissHandler { .. } | Action::NoteGeneration { .. } => {}
            Action::TellReturn { .. } => {
                let Some(node) = self.peer_of_pair(host) else { return };
                self.notify_manager(host, ManagerEvent::Replica(ReplicaEvent::Back { resource: resource(), node }));
            }
            Action::Store { volume, ticket, snapshot, operation } => {
                self.perform_store((host, run), ticket, (volume, snapshot), &operation)
            }
        }
    }

    fn peer_of_pair(&self, host: HostId) -> Option<String> {
        let replica = self.hosts[host].replica.as_ref()?;
        assert!(!replica.resource.is_multi_copy(), "a multi-copy resource reports no losses");
        Some(replica.peers[0].name.clone())
    }

    /// Sends an event to one start of a replica.
    pub(super) fn send_event(&mut self, host: HostId, run: u32, delay: u64, event: Event) {
        self.send_input(host, delay, Input::Replica(ReplicaInput::Event { run, event }));
    }

    fn notify_manager(&mut self, host: HostId, event: ManagerEvent<'static>) {
        self.send_to_manager(host, DaemonInput::Event(Box::new(event)));
    }

    fn send_to_manager(&mut self, host: HostId, input: DaemonInput) {
        let Some(mut daemon) = self.hosts[host].daemon.take() else { return };
        let delay = queue_delay(self, &mut daemon.local.arrivals[Queue::Events as usize]);
        self.hosts[host].daemon = Some(daemon);
        self.send_input(host, delay, Input::Daemon(input));
    }

    /// Carries out an order from the manager.
    fn execute(&mut self, host: HostId, ticket: Option<Ticket>, order: Order) {
        if !matches!(order, Order::Permit(_)) {
            self.note(|| format!("{}: order {order:X?}", NAMES[host]));
        }
        let Some(replica) = &mut self.hosts[host].replica else {
            return match Indices::default().action_for(order) {
                VolumeAction::Up { .. } if self.profile.has_operations() => self.begin_gated_start(host, ticket),
                VolumeAction::Up { .. } => self.start_replica(host, ticket),
                VolumeAction::Down => {
                    self.hosts[host].tasks.volume.dead_thread = None;
                    self.complete_order(host, ticket, Ok(()));
                }
                action if action.holds_when_down() => self.complete_order(host, ticket, Ok(())),
                _ => self.complete_order(host, ticket, Err("the resource is down".into())),
            };
        };
        if let Order::Permit(permit) = &order {
            replica.permit = Some(permit.clone());
        }
        match replica.indices.action_for(order) {
            VolumeAction::Up { .. } => {
                replica.starting = Some(ticket);
                self.continue_start(host);
            }
            VolumeAction::Down => self.stop_replica(host, ticket),
            VolumeAction::Tell(event) => self.handle(host, event),
            VolumeAction::Command(command) => self.command(host, command, AfterReply::Complete(ticket)),
        }
    }

    pub(super) fn complete_order(&mut self, host: HostId, ticket: Option<Ticket>, result: Result<(), String>) {
        if let Some(ticket) = ticket {
            self.notify_manager(host, ManagerEvent::Done { ticket, result });
        }
    }

    /// Allocates the id of a command, and notes what follows its reply.
    pub(super) fn command_id(&mut self, host: HostId, after_reply: AfterReply) -> Option<CommandId> {
        let replica = self.hosts[host].replica.as_mut()?;
        replica.next_command += 1;
        let id = CommandId(replica.next_command);
        replica.commands.insert(id, after_reply);
        Some(id)
    }

    pub(super) fn command(&mut self, host: HostId, command: Command, after_reply: AfterReply) {
        if let Some(id) = self.command_id(host, after_reply) {
            self.note(|| format!("{}: command {} {command:?}", NAMES[host], id.0));
            self.handle(host, Event::Command { id, command });
        }
    }

    fn on_command_reply(&mut self, host: HostId, id: CommandId, result: Result<(), String>) {
        self.note(|| format!("{}: reply to command {}: {result:?}", NAMES[host], id.0));
        let Some(replica) = &mut self.hosts[host].replica else { return };
        match (replica.commands.remove(&id), result) {
            (None, _) => self.fail("commands", format_args!("{} replies twice to a command", NAMES[host])),
            (Some(AfterReply::End(ticket)), Ok(())) => {
                self.end_thread(host);
                self.complete_order(host, ticket, Ok(()));
            }
            (Some(AfterReply::Complete(ticket) | AfterReply::End(ticket)), result) => {
                self.complete_order(host, ticket, result);
            }
            (Some(AfterReply::Require), Err(why)) => self.fail("commands", format_args!("refused: {why}")),
            (Some(AfterReply::Nothing | AfterReply::Require), _) => {}
        }
    }

    pub(super) fn stop_replica(&mut self, host: HostId, ticket: Option<Ticket>) {
        self.hosts[host].replica.iter_mut().for_each(|replica| replica.starting = None);
        self.command(host, Command::Down, AfterReply::End(ticket));
    }

    pub(super) fn start_replica(&mut self, host: HostId, ticket: Option<Ticket>) {
        self.update_definition(host);
        let state = self.hosts[host].daemon.as_ref().map(|daemon| &daemon.state);
        let is_alone = self.hosts[host].alone.is_active;
        let is_multi_copy = is_alone || state.is_some_and(|state| state.grants.copies(self.resource).is_some());
        let settings = self.settings(host);
        let peers = settings.peers.clone();
        let indices = Indices {
            node: NAMES[host].into(),
            peers: peers.iter().map(|peer| peer.name.clone()).collect(),
            volumes: (0..self.profile.volumes as u16).collect(),
        };
        let options = MultiCopyOptions { fails_without_quorum: self.profile.fails_without_quorum, is_alone };
        let mut resource =
            if is_multi_copy { Resource::new_multi_copy(settings, options) } else { Resource::new(settings) };
        let now = self.clock(host);
        let timeouts = if self.profile.has_automatic_timeouts { automatic_timeouts() } else { Default::default() };
        let automatic = crate::automatic_resync::options(timeouts, self.profile.has_automatic_resync);
        resource.set_automatic_options(automatic);
        resource.scale_activity_logs(self.profile.log_scale);
        self.watch.on_start(host, &mut resource, now);
        self.hosts[host].device.offer_record(&mut resource, now);
        self.operator.runs += 1;
        self.hosts[host].replica = Some(Box::new(Replica {
            run: self.operator.runs,
            resource,
            is_alone,
            indices,
            peers,
            starting: Some(ticket),
            commands: BTreeMap::new(),
            next_command: 0,
            holds: vec![false; self.profile.volumes],
            timer_at: None,
            facts: None,
            report: CopyReport::default(),
            behind_in: None,
            has_had_source: false,
            view: None,
            permit: None,
            events: 0,
            actions: Vec::new(),
        }));
        self.find_undo_snapshots(host);
        self.continue_start(host);
    }

    /// Continues a start: attaches the disks, and then connects and completes the order.
    pub(super) fn continue_start(&mut self, host: HostId) {
        if self.running(host).is_none_or(|replica| !replica.is_starting()) {
            return;
        }
        self.attach_disks(host);
        let has_copy = self.hosts[host].definition.has_copy(NAMES[host]);
        let Some(replica) = &mut self.hosts[host].replica else { return };
        if has_copy && (0..self.profile.volumes).any(|volume| replica.disk(volume) < DiskState::Inconsistent) {
            return;
        }
        let ticket = replica.starting.take().flatten();
        self.command(host, Command::Connect { discard_my_data: false, without_undo: false }, AfterReply::Nothing);
        if let Some(view) = self.hosts[host].view.clone() {
            self.give_view(host, view);
        }
        self.complete_order(host, ticket, Ok(()));
    }

    /// Attaches each disk that works and has no I/O of an earlier process in flight.
    pub(super) fn attach_disks(&mut self, host: HostId) {
        // The Primary of a pair keeps its role without a disk only while it is attached.
        let is_pinned = self.log.copies().is_none()
            && !self.log.members.contains(&host)
            && catalog::pinned_node(self.log.state(), self.resource).is_some();
        for volume in 0..self.profile.volumes {
            let state = &mut self.hosts[host];
            let Some(replica) = state.replica.as_mut().filter(|it| !it.holds[volume]) else { continue };
            let is_bare = replica.disk(volume) == DiskState::Diskless
                && (replica.resource.role() != Role::Primary || replica.report.is_own_copy_behind || is_pinned);
            // The engine tests the speed of a disk before it attaches it again.
            let is_fast = self.now >= state.storage.slow_until;
            if is_bare && is_fast && state.definition.has_copy(NAMES[host]) && state.storage.is_available(volume) {
                replica.holds[volume] = true;
                let facts = state.storage.facts(volume);
                self.command(host, Command::Attach { volume, facts }, AfterReply::Nothing);
            }
        }
    }

    /// Ends a replica while its daemon runs on, and fails the orders that wait for it.
    pub(super) fn end_thread(&mut self, host: HostId) {
        let Some(replica) = &mut self.hosts[host].replica else { return };
        for next in std::mem::take(&mut replica.commands).into_values() {
            if let AfterReply::Complete(ticket) | AfterReply::End(ticket) = next {
                self.complete_order(host, ticket, Err("the resource is down".into()));
            }
        }
        self.end_replica(host, false);
    }

    /// Removes a host's replica, and closes its sockets.
    pub(super) fn end_replica(&mut self, host: HostId, is_power_lost: bool) {
        if self.hosts[host].replica.take().is_some() {
            self.drop_sockets(host, is_power_lost);
            self.clients.forget(host);
        }
    }

    /// Takes the definition of the resource from the host's applied log, if that lists the host.
    fn update_definition(&mut self, host: HostId) {
        let state = &mut self.hosts[host];
        let copies = state.daemon.as_ref().and_then(|daemon| daemon.state.grants.copies(self.resource));
        if let Some(copies) = copies.filter(|it| it.set.hosts.contains_key(NAMES[host]) && it.set != state.definition) {
            state.definition = copies.set.clone();
        }
    }

    /// Gives a running replica the peers of its definition, and chooses their indices as the engine does.
    pub(super) fn adjust_peers(&mut self, host: HostId) {
        self.update_definition(host);
        let set = &self.hosts[host].definition;
        let Some(replica) = self.running(host).filter(|it| it.is_up() && it.resource.is_multi_copy()) else { return };
        let is_known = |node: &str| {
            let protocol = protocol_between(set, NAMES[host], node);
            replica
                .peers
                .iter()
                .any(|it| it.name == node && it.node_id == node_id(set, node) && it.protocol == protocol)
        };
        let Some(node) = set.hosts.keys().find(|node| *node != NAMES[host] && !is_known(node)) else { return };
        let settings = self.peer_settings(host, node);
        let is_free = |index: &usize| {
            replica.resource.is_peer_unused(*index) && !set.hosts.contains_key(&replica.peers[*index].name)
        };
        let mut free = (0..replica.peers.len()).filter(is_free);
        let index = replica.peer_index(host_of(node));
        let index = index.or_else(|| free.clone().find(|index| replica.peers[*index].node_id == settings.node_id));
        let index = index.or_else(|| free.next()).unwrap_or(replica.peers.len());
        // The replica may dial the peer at once, so the engine must know it first.
        let Some(replica) = &mut self.hosts[host].replica else { return };
        let before = replica.peers.clone();
        match replica.peers.get_mut(index) {
            Some(peer) => *peer = settings.clone(),
            None => replica.peers.push(settings.clone()),
        }
        let mut result = Ok(());
        let name = settings.name.clone();
        self.call(host, |resource, now, actions| result = resource.set_peer(now, index, settings, actions));
        self.note(|| format!("{}: peer {index} is {name}: {result:?}", NAMES[host]));
        if let (Err(_), Some(replica)) = (result, &mut self.hosts[host].replica) {
            replica.peers = before;
        }
    }

    fn peer_settings(&self, host: HostId, node: &str) -> PeerSettings {
        let set = &self.hosts[host].definition;
        PeerSettings {
            name: node.to_owned(),
            node_id: node_id(set, node),
            address_is_lower: host < host_of(node),
            protocol: protocol_between(set, NAMES[host], node),
            ..self.profile.peer.clone()
        }
    }

    pub(super) fn settings(&mut self, host: HostId) -> Settings {
        let mut seed = [0; 32];
        seed.chunks_mut(8).for_each(|chunk| chunk.copy_from_slice(&self.rng.next().to_be_bytes()));
        let set = &self.hosts[host].definition;
        let volume = |volume: usize| VolumeSettings {
            number: VolumeNumber(volume as u16),
            minor: volume as u32,
            size_sectors: match self.hosts[host].pool.size {
                0 => self.profile.volume.size_sectors,
                bytes => bytes / SECTOR,
            },
            backing_device: set.has_copy(NAMES[host]).then(|| format!("/dev/disk{volume}")),
            ..self.profile.volume.clone()
        };
        let handlers = [Handler::BeforeResyncTarget, Handler::AfterResyncTarget].map(|it| (it, "true".to_owned()));
        Settings {
            name: self.resource.into(),
            node_name: NAMES[host].into(),
            node_id: node_id(set, NAMES[host]),
            volumes: (0..self.profile.volumes).map(volume).collect(),
            peers: set.hosts.keys().filter(|it| *it != NAMES[host]).map(|it| self.peer_settings(host, it)).collect(),
            suspend_without_data: self.profile.seed.is_multiple_of(3),
            is_managed: true,
            handlers: handlers.into_iter().filter(|_| self.profile.has_handlers).collect(),
            seed,
        }
    }
}

fn protocol_between(set: &CopySet, one: &str, other: &str) -> ReplicationProtocol {
    if set.site_of(one) == set.site_of(other) { ReplicationProtocol::C } else { ReplicationProtocol::A }
}

fn describe_view(view: &GrantView) -> String {
    format!(
        "view {} epoch {} holder {:?} own {:?} number {} merge {} counted {:?} required {:?} offline {:?} minimum {}",
        view.number,
        view.epoch,
        view.holder,
        view.handshake.epoch,
        view.generations.number,
        view.generations.merge_number,
        view.counted,
        view.required,
        view.offline,
        view.has_minimum,
    )
}

pub(super) fn describe_report(report: &CopyReport) -> String {
    let peers = report.peers.iter().map(|(node, peer)| {
        format!(" {node} {:?}{} {:?}", peer.state, if peer.is_confirmed { "+" } else { "" }, peer.stored_number)
    });
    let primary = report.primary_epoch.map(|epoch| {
        let source = report.has_source;
        let lost = report.has_lost_source;
        let gate = report.is_gate_open;
        format!(" Primary {epoch} source {source} lost {lost} gate {gate}:{}", peers.collect::<String>())
    });
    format!("report {} {:?} {:?}{}", report.view_number, report.disk, report.stored_number, primary.unwrap_or_default())
}
