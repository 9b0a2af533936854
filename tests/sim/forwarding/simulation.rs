//! The nodes, devices and connections of one run. Their steps follow `daemon::storage::forwarded_attachments`.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shimai_cluster::catalog::forwarded_attachments::{Purpose, hand_over, plan_attach};
use shimai_cluster::catalog::forwarding_gate::{Access, Gate, OpenRequest, Verdict};
use shimai_cluster::catalog::{Edit, end_attachment, holder, route};
use shimai_cluster::state::Entry;
use shimai_cluster::status::Timestamp;
use shimai_nbd::forwarder::{Action, ForwardError, Forwarder};
use shimai_nbd::{CommandKind, NbdErrno};

use super::guest::{Disk, Guest};
use super::log::Log;
use super::{COPIES, Check, NODES, VOLUME, ensure};
use crate::rng::Rng;

const FAULT_STEPS: u32 = 1200;
const RECOVERY_STEPS_MAX: u32 = 20_000;

#[derive(Default)]
struct Node {
    /// The index of its state in the log.
    applied: usize,
    gate: Gate,
    /// The step before which it applies no entry.
    lags_until: u32,
}

#[derive(Default)]
struct Device {
    id: u64,
    node: usize,
    /// The index of the first state with the attachment.
    created: usize,
    has_ended: bool,
    /// The step at which the guest begins to write, as at the end of a migration.
    writes_from: u32,
    guest: Guest,
    forwarder: Forwarder,
    request: Option<OpenRequest>,
}

enum Message {
    Ready,
    Reply(u64, Result<Bytes, (u32, String)>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServerEnd {
    Requested,
    /// It has this key in the gate.
    Admitted(u64),
    Open(u64),
    Closed,
}

struct Connection {
    device: usize,
    server: usize,
    request: OpenRequest,
    end: ServerEnd,
    /// Whether the client has given it up. The server does not learn that.
    is_abandoned: bool,
    /// The step before which the server does nothing with it.
    stalls_until: u32,
    to_server: VecDeque<(u64, CommandKind)>,
    running: Vec<(u64, CommandKind)>,
    to_client: VecDeque<Message>,
}

pub(super) struct Simulation {
    pub(super) rng: Rng,
    pub(super) step: u32,
    pub(super) counts: BTreeMap<&'static str, u64>,
    log: Log,
    proposals: Vec<Entry>,
    nodes: [Node; NODES.len()],
    /// In the order of their attachments.
    devices: Vec<Device>,
    connections: Vec<Connection>,
    disk: Disk,
}

impl Simulation {
    pub(super) fn new(seed: u64) -> Self {
        let (counts, proposals, nodes, devices, connections, disk) = Default::default();
        Self { rng: Rng::new(seed), step: 0, counts, log: Log::new(), proposals, nodes, devices, connections, disk }
    }

    pub(super) fn run(&mut self) -> Check {
        let fault_rate = self.rng.within(10, 50);
        while self.step < FAULT_STEPS {
            if self.rng.chance(fault_rate) || self.devices.is_empty() {
                self.disturb()?;
            }
            self.advance(true)?;
        }
        self.settle()?;
        for index in self.working_devices() {
            let command = self.devices[index].guest.read_all(self.step);
            self.submit(index, self.step, command)?;
        }
        self.settle()
    }

    fn settle(&mut self) -> Check {
        while self.devices.iter().any(|it| !it.has_ended && !it.guest.pending.is_empty()) {
            ensure(self.step < RECOVERY_STEPS_MAX, "FW4", "a request is still unanswered long after the last fault")?;
            self.advance(false)?;
        }
        Ok(())
    }

    fn count(&mut self, what: &'static str, has_happened: bool) {
        *self.counts.entry(what).or_default() += u64::from(has_happened);
    }

    fn pick(&mut self, count: usize) -> Option<usize> {
        (count > 0).then(|| self.rng.below(count as u64) as usize)
    }

    fn working_devices(&self) -> Vec<usize> {
        let works = |it: &Device| !it.has_ended && self.nodes[it.node].applied >= it.created;
        (0..self.devices.len()).filter(|index| works(&self.devices[*index])).collect()
    }

    /// Injects a fault, or gives an operator's command.
    fn disturb(&mut self) -> Check {
        let node = self.rng.below(NODES.len() as u64) as usize;
        let until = self.step + self.rng.spread(20, 400) as u32;
        match (self.rng.below(20), self.pick(self.connections.len())) {
            (0..7, _) => {
                let purpose = if self.rng.chance(700) { Purpose::Incoming } else { Purpose::Writer };
                self.propose(node, |edit| plan_attach(edit, VOLUME, (NODES[node], None), purpose).is_ok());
            }
            (7, _) => self.pick(self.devices.len()).into_iter().for_each(|index| self.propose_end(node, index)),
            (8, _) => self.log.set_online(node, self.rng.coin()),
            (9 | 10, _) => self.nodes[node].lags_until = until,
            (11 | 12, _) => self.fail_over(node % COPIES),
            (13, _) => self.restart(node, false)?,
            (14, _) => {
                let has_lost = self.disk.lose_power(&mut self.rng);
                self.count("power cuts that lost writes", has_lost);
                (0..COPIES).try_for_each(|node| self.restart(node, true))?;
            }
            (_, Some(index)) => {
                self.connections[index].stalls_until = until;
                if self.rng.coin() {
                    self.disconnect(self.connections[index].device);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn fail_over(&mut self, node: usize) {
        let is_other = holder(self.log.latest(), VOLUME).is_some_and(|it| it != NODES[node]);
        self.log.add_in_sync(node);
        let is_granted = self.log.grant(node);
        self.count("failovers", is_granted && is_other);
    }

    /// Restarts a daemon. Unless the machine has lost power, the kernel sends the unanswered commands to the new forwarder.
    fn restart(&mut self, node: usize, has_lost_power: bool) -> Check {
        self.log.restart(node);
        self.connections.iter_mut().filter(|it| it.server == node).for_each(|it| it.end = ServerEnd::Closed);
        self.nodes[node] = Node { applied: self.log.states.len() - 1, ..Node::default() };
        for index in self.working_devices() {
            if self.devices[index].node != node {
                continue;
            }
            self.disconnect(index);
            let device = &mut self.devices[index];
            device.forwarder = Forwarder::new(device.forwarder.unflushed_stamp());
            for (number, command) in device.guest.pending.clone() {
                self.submit(index, number, command)?;
            }
            if has_lost_power {
                self.devices[index].has_ended = true;
                self.propose_end(node, index);
            }
        }
        self.apply_state(node);
        Ok(())
    }

    /// Proposes a change on the state that a node has, if `change` returns true.
    fn propose(&mut self, node: usize, change: impl FnOnce(&mut Edit<'_>) -> bool) {
        let mut edit = Edit::new(&self.log.states[self.nodes[node].applied], Timestamp(1), self.rng.next());
        if change(&mut edit) {
            self.proposals.extend(edit.into_entry(self.rng.next(), NODES[node]));
        }
    }

    fn propose_end(&mut self, node: usize, device: usize) {
        let id = self.devices[device].id;
        self.propose(node, |edit| {
            end_attachment(edit, VOLUME, id, None);
            true
        });
    }

    /// Lets the log, a node, a device and a connection each take a step, or not.
    fn advance(&mut self, has_load: bool) -> Check {
        self.step += 1;
        let node = self.rng.below(NODES.len() as u64) as usize;
        if self.rng.chance(200) {
            self.advance_log(node % COPIES);
        }
        if self.nodes[node].lags_until <= self.step && self.nodes[node].applied + 1 < self.log.states.len() {
            self.nodes[node].applied += 1;
            self.apply_state(node);
        }
        let working = self.working_devices();
        if let Some(index) = self.pick(working.len()) {
            self.advance_device(working[index], has_load)?;
        }
        self.connections.retain(|it| !it.is_abandoned || it.end != ServerEnd::Closed);
        let Some(index) = self.pick(self.connections.len()) else { return Ok(()) };
        if self.rng.chance(600) { self.advance_server(index) } else { self.advance_client(index) }
    }

    fn advance_log(&mut self, candidate: usize) {
        if holder(self.log.latest(), VOLUME).is_none() {
            self.fail_over(candidate);
        }
        let Some(index) = self.pick(self.proposals.len()) else { return };
        self.log.commit(&self.proposals.swap_remove(index));
        for attachment in self.log.latest().catalog.volumes[VOLUME].attachments() {
            if self.devices.iter().all(|it| it.id != attachment.id) {
                let id = attachment.id;
                let node = index_of(&attachment.node);
                let created = self.log.states.len() - 1;
                let writes_from = self.step + self.rng.spread(1, 200) as u32;
                self.devices.push(Device { id, node, created, writes_from, ..Device::default() });
            }
        }
    }

    fn apply_state(&mut self, node: usize) {
        let applied = self.nodes[node].applied;
        self.nodes[node].gate.observe(&self.log.states[applied]);
        for index in self.working_devices() {
            let Some(device) = Some(&mut self.devices[index]).filter(|it| it.node == node) else { continue };
            let access = Access::of(&self.log.states[applied], VOLUME, device.id);
            device.has_ended = access.is_none();
            let request = access.inspect(|it| device.forwarder.set_stamp(it.stamp)).and_then(|it| it.request);
            if std::mem::replace(&mut device.request, request) != device.request {
                self.disconnect(index);
            }
        }
    }

    fn connection_of(&mut self, device: usize) -> Option<&mut Connection> {
        self.connections.iter_mut().find(|it| it.device == device && !it.is_abandoned)
    }

    fn disconnect(&mut self, device: usize) {
        self.connection_of(device).into_iter().for_each(|it| it.is_abandoned = true);
        self.devices[device].forwarder.on_disconnected();
    }

    fn advance_device(&mut self, index: usize, has_load: bool) -> Check {
        if self.connection_of(index).is_none()
            && let Some(request) = self.devices[index].request.clone()
        {
            let (is_abandoned, stalls_until, to_server, running, to_client) = Default::default();
            let device = index;
            let server = index_of(&request.route.node);
            let end = ServerEnd::Requested;
            self.connections.push(Connection {
                device,
                server,
                request,
                end,
                is_abandoned,
                stalls_until,
                to_server,
                running,
                to_client,
            });
        }
        let Device { id, node, writes_from, .. } = self.devices[index];
        if self.devices[index].forwarder.needs_write_access() && self.proposals.is_empty() && self.rng.chance(100) {
            self.propose(node, |edit| {
                hand_over(edit, VOLUME, id);
                true
            });
        }
        if self.rng.chance(10) {
            let mut actions = Vec::new();
            self.devices[index].forwarder.on_tick(&mut actions);
            self.perform(index, actions)?;
        }
        if has_load
            && self.rng.chance(400)
            && let Some(command) = self.devices[index].guest.draw(&mut self.rng, self.step, writes_from <= self.step)
        {
            self.submit(index, self.step, command)?;
        }
        Ok(())
    }

    fn submit(&mut self, device: usize, number: u32, command: CommandKind) -> Check {
        let mut actions = Vec::new();
        self.devices[device].forwarder.submit(number, command, &mut actions);
        self.perform(device, actions)
    }

    fn perform(&mut self, device: usize, actions: Vec<Action>) -> Check {
        for action in actions {
            match action {
                Action::Send(cookie, command) => {
                    self.connection_of(device).expect("it is connected").to_server.push_back((cookie, command))
                }
                Action::Reply(number, reply) => self.devices[device].guest.on_reply(number, reply)?,
            }
        }
        Ok(())
    }

    fn advance_client(&mut self, index: usize) -> Check {
        let Some(connection) = Some(&mut self.connections[index]).filter(|it| !it.is_abandoned) else { return Ok(()) };
        let device = connection.device;
        let mut actions = Vec::new();
        let forwarder = &mut self.devices[device].forwarder;
        let result = match connection.to_client.pop_front() {
            Some(Message::Ready) => forwarder.on_connected(connection.request.may_write, true, &mut actions),
            Some(Message::Reply(cookie, result)) => forwarder.on_reply(cookie, result, &mut actions),
            None if connection.end == ServerEnd::Closed => Err(ForwardError::Unavailable(String::new())),
            None => Ok(()),
        };
        let Err(error) = result else { return self.perform(device, actions) };
        self.disconnect(device);
        if error == ForwardError::WritesMayBeLost {
            self.count("devices that failed after a crash of their daemon and of another host", true);
            self.devices[device].has_ended = true;
            self.propose_end(self.devices[device].node, device);
        }
        Ok(())
    }

    fn advance_server(&mut self, index: usize) -> Check {
        let Some(connection) = Some(&mut self.connections[index]).filter(|it| it.stalls_until <= self.step) else {
            return Ok(());
        };
        let Node { applied, gate, .. } = &mut self.nodes[connection.server];
        match connection.end {
            ServerEnd::Closed => {}
            ServerEnd::Requested => {
                let own = (NODES[connection.server], self.log.incarnation(connection.server));
                let from = NODES[self.devices[connection.device].node];
                let key = gate.admit(&self.log.states[*applied], own, from, connection.request.clone());
                connection.end = key.map_or(ServerEnd::Closed, ServerEnd::Admitted);
                self.count("connections that the gate refused", key.is_none());
            }
            ServerEnd::Admitted(key) | ServerEnd::Open(key) => match gate.verdict(key) {
                Verdict::Waiting => {}
                Verdict::Open if connection.end == ServerEnd::Admitted(key) => {
                    connection.end = ServerEnd::Open(key);
                    connection.to_client.push_back(Message::Ready);
                }
                Verdict::Open if self.rng.chance(400) => connection.running.extend(connection.to_server.drain(..)),
                Verdict::Revoked if connection.running.is_empty() => {
                    gate.remove(key);
                    connection.end = ServerEnd::Closed;
                }
                _ => return self.complete_request(index),
            },
        }
        Ok(())
    }

    fn complete_request(&mut self, index: usize) -> Check {
        let Some(request) = self.pick(self.connections[index].running.len()) else { return Ok(()) };
        let connection = &mut self.connections[index];
        let writer = self.disk.newest_writer;
        let (cookie, command) = connection.running.swap_remove(request);
        let has_lease = route(self.log.latest(), VOLUME).as_ref() == Some(&connection.request.route);
        let result = match has_lease {
            true => Ok(self.disk.run(connection.device, &self.devices[connection.device].guest, &command)?),
            false => Err((NbdErrno::EPERM.0, String::new())),
        };
        connection.to_client.push_back(Message::Reply(cookie, result));
        self.count("requests", has_lease);
        self.count("changes of the writer", writer != self.disk.newest_writer);
        Ok(())
    }
}

fn index_of(node: &str) -> usize {
    NODES.iter().position(|it| *it == node).unwrap()
}
