//! Connects a daemon's controller to its replica. They model two threads with a queue in each direction, so either may
//! act on stale information.

use std::collections::BTreeMap;

use shimai_cluster::controller::Event;
use shimai_cluster::controller::volumes::{Order, ReplicaStatus};
use shimai_cluster::grants::Permit;
use shimai_model::ids::{CommandId, Ticket};
use shimai_model::replica_event::ReplicaEvent;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_orders::{Indices, VolumeAction};
use shimai_replica::action::Action;
use shimai_replica::event::Command;
use shimai_replica::{LostCopy, TenureFacts};

use super::process::{Input, Process};
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES};
use crate::profile::{MICROSECOND, MILLISECOND};

pub(crate) const RESOURCE: &str = "data";

#[derive(Debug)]
pub(crate) struct VolumeRequest {
    pub(crate) operation_id: Option<Ticket>,
    pub(crate) order: Order,
}

/// The step that follows the replica's reply to a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NextStep {
    Done(Option<Ticket>),
    /// Stop the resource's thread, then report completion.
    End(Option<Ticket>),
    /// Ask the cluster manager for the forced grant.
    Force,
}

/// What one daemon knows of its replica.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    /// The start operation that is waiting for the disks to attach.
    starting: Option<Ticket>,
    commands: BTreeMap<CommandId, NextStep>,
    last_reported: Option<TenureFacts>,
    /// The last permit that the replica received.
    pub(crate) permit: Option<Permit>,
    /// The epochs of the replica's own grant and of the latest known grant: first as last received, then as of before
    /// the current connection.
    pub(crate) epochs: [(Option<u64>, u64); 2],
    /// The arrival time of the last queued message in each direction: to the controller, and to the replica.
    arrivals: [u64; 2],
}

impl Replica {
    pub(crate) fn is_stopping(&self) -> bool {
        self.commands.values().any(|next_step| matches!(next_step, NextStep::End(_)))
    }
}

impl Process {
    pub(crate) fn order(&self, sim: &mut ClusterSimulation, request: VolumeRequest) {
        if matches!(&request.order, Order::Permit(permit) if permit.ends > self.local.leased_until) {
            sim.fail("C1", format_args!("{} holds a lease longer than the lease duration", NAMES[self.host]));
        }
        sim.send_to_controller(self.host, Input::VolumeRequest(request));
    }
}

impl ClusterSimulation {
    fn send_to_controller(&mut self, host: HostId, input: Input) {
        let delay = self.rng.spread(10 * MICROSECOND, MILLISECOND) + self.random_delay(40, 100 * MILLISECOND);
        let last = &mut self.hosts[host].replica.arrivals[usize::from(matches!(input, Input::VolumeRequest(_)))];
        *last = (self.now + delay).max(*last);
        let delay = *last - self.now;
        self.send_input(host, delay, input);
    }

    fn indices(&self, host: HostId) -> Indices {
        let volumes = (0..self.pair.volumes() as u16).collect();
        Indices { node: NAMES[host].into(), peers: vec![NAMES[1 - host].into()], volumes }
    }

    pub(crate) fn execute(&mut self, host: HostId, VolumeRequest { operation_id, order }: VolumeRequest) {
        match &order {
            Order::Permit(permit) => {
                let former = self.hosts[host].replica.permit.replace(permit.clone());
                if former.is_none_or(|former| (former.epoch, &former.counted) != (permit.epoch, &permit.counted)) {
                    self.note(|| format!("{}: {order:?}", NAMES[host]));
                    self.check_tenure(host, permit);
                }
            }
            Order::SetHandshake(known) => self.hosts[host].replica.epochs[0] = (known.own.epoch, known.epoch),
            _ => self.note(|| format!("{}: order {order:X?}", NAMES[host])),
        }
        if matches!(order, Order::Advance(_)) {
            (0..self.pair.volumes()).for_each(|volume| self.pair.begin_alone(volume, host));
        }
        match (self.indices(host).action_for(order), self.pair.is_up(host)) {
            (VolumeAction::Up { .. }, _) => {
                self.pair.start(host);
                if let Some(process) = self.pair.nodes[host].process.as_mut().filter(|_| self.profile.has_faulty_disks)
                {
                    let timeouts = super::faulty_disks::automatic_timeouts();
                    let is_on = self.pair.profile.has_automatic_resync;
                    process.resource.set_automatic_options(crate::automatic_resync::options(timeouts, is_on));
                }
                self.hosts[host].replica.starting = operation_id;
                self.continue_start(host);
            }
            (VolumeAction::Down, true) => {
                self.hosts[host].replica.starting = None;
                self.pair.operator.disconnected(host, 0);
                self.command(host, Command::Down, NextStep::End(operation_id));
            }
            (VolumeAction::Tell(event), true) => self.pair.deliver(host, event),
            (VolumeAction::Command(command), true) => self.command(host, command, NextStep::Done(operation_id)),
            (VolumeAction::Down, false) => self.complete_request(host, operation_id, Ok(())),
            (volume_action, false) => self.complete_request(
                host,
                operation_id,
                volume_action.holds_when_down().then_some(()).ok_or("it is down".into()),
            ),
        }
    }

    pub(crate) fn command(&mut self, host: HostId, command: Command, next_step: NextStep) {
        let id = self.pair.command(host, command);
        self.hosts[host].replica.commands.extend(id.map(|id| (id, next_step)));
    }

    /// Continues a start: attaches the disks once no I/O of an earlier process is in flight, then connects to the peer.
    pub(crate) fn continue_start(&mut self, host: HostId) {
        let Some(operation_id) = self.hosts[host].replica.starting else { return };
        let mut volumes = 0..self.pair.volumes();
        volumes.clone().for_each(|volume| self.pair.attach(host, volume));
        if volumes.all(|volume| self.pair.facts(host, volume).is_some_and(|it| it.disk >= DiskState::Inconsistent)) {
            if self.pair.facts(host, 0).is_some_and(|facts| facts.connection == ConnectionState::StandAlone) {
                self.pair.command(host, Command::Connect { discard_my_data: false, without_undo: false });
            }
            self.hosts[host].replica.starting = None;
            self.complete_request(host, Some(operation_id), Ok(()));
        }
    }

    fn complete_request(&mut self, host: HostId, operation_id: Option<Ticket>, result: Result<(), String>) {
        if let Some(operation_id) = operation_id {
            self.send_to_controller(host, Input::Event(Event::Done { ticket: operation_id, result }));
        }
    }

    /// Forwards the replicas' latest actions and state changes to their controllers.
    pub(crate) fn forward_replica_events(&mut self) {
        if std::mem::replace(&mut self.collected_events, self.pair.events) == self.pair.events {
            return;
        }
        for (host, action) in std::mem::take(&mut self.pair.pending_actions) {
            let resource = || RESOURCE.to_owned();
            match action {
                Action::TellLoss(lost) => {
                    let node = NAMES[if lost == LostCopy::Own { host } else { 1 - host }].to_owned();
                    self.note(|| format!("{}: has lost the copy of {node}", NAMES[host]));
                    self.report_event(host, ReplicaEvent::Lost { resource: resource(), node });
                }
                Action::TellReturn { .. } => {
                    self.pair.count("peers that reverted to older data");
                    self.report_event(
                        host,
                        ReplicaEvent::Back { resource: resource(), node: NAMES[1 - host].to_owned() },
                    );
                }
                Action::TellOvertaken { floor } => {
                    self.report_event(host, ReplicaEvent::Overtaken { resource: resource(), floor })
                }
                Action::Log { .. } => self.check_refusal(host),
                Action::Answer { id, result } => self.on_command_reply(host, id, result.map_err(|it| it.to_string())),
                Action::Reply { id, result } => super::clients::on_reply(self, host, id, result.ok()),
                _ => {}
            }
        }
        self.check_seal();
        self.check_source();
        for host in 0..DATA {
            let Some(process) = &self.pair.nodes[host].process else { continue };
            let facts = process.resource.tenure_facts();
            if self.hosts[host].replica.last_reported.as_ref() != Some(&facts) {
                self.invariants.has_served[host] |= facts.is_primary;
                self.report_event(
                    host,
                    ReplicaEvent::Facts { resource: RESOURCE.into(), facts: self.indices(host).facts(&facts) },
                );
                self.hosts[host].replica.last_reported = Some(facts);
                super::faults::maybe_trigger_fault(self);
            }
        }
    }

    fn report_event(&mut self, host: HostId, replica_event: ReplicaEvent<ReplicaStatus>) {
        self.send_to_controller(host, Input::Event(Event::Replica(replica_event)));
    }

    fn on_command_reply(&mut self, host: HostId, id: CommandId, result: Result<(), String>) {
        match self.hosts[host].replica.commands.remove(&id) {
            Some(NextStep::End(operation_id)) if result.is_ok() => {
                self.pair.kill(host, None);
                self.hosts[host].replica.last_reported = None;
                for next_step in std::mem::take(&mut self.hosts[host].replica.commands).into_values() {
                    if let NextStep::Done(operation_id) | NextStep::End(operation_id) = next_step {
                        self.complete_request(host, operation_id, Err("it is down".into()));
                    }
                }
                self.complete_request(host, operation_id, result);
            }
            Some(NextStep::Done(operation_id) | NextStep::End(operation_id)) => {
                self.complete_request(host, operation_id, result)
            }
            Some(NextStep::Force) if result.is_ok() => self.send_input(host, 5 * MILLISECOND, Input::Force),
            Some(NextStep::Force) | None => {}
        }
    }
}
