//! The operators, who give random commands to random members and receive the replies.

use shimai_cluster::catalog::{self, NodeOffer, NodeOffers, PoolUsage};
use shimai_cluster::state::ClusterState;
use shimai_model::Error;

use super::commands::{Command, Invocation};
use crate::multi_copy::profile::{Fault, GROWTH_BYTES, Step};
use crate::multi_copy::simulation::{HostId, NAMES, Scheduled, Simulation, host_of};
use crate::profile::{MILLISECOND, SECOND};

impl Simulation {
    /// Gives a random command to a random member, and schedules the next, which often overlaps with it.
    pub(in crate::multi_copy) fn on_command_due(&mut self) {
        if !self.faults.is_active {
            return;
        }
        let gap = if self.rng.chance(350) { self.rng.below(40 * MILLISECOND) } else { self.rng.below(3 * SECOND / 2) };
        self.after(gap, Scheduled::Command);
        let command = *self.rng.pick(&self.profile.operations.commands);
        let resource = if self.unselected.is_some() { self.rng.pick(self.resources()) } else { self.resource };
        self.with_resource(resource, |sim| {
            let command = sim.fitting_command(command);
            sim.give_command(command);
        });
    }

    /// Replaces a command that has no object with one that creates it.
    fn fitting_command(&mut self, command: Command) -> Command {
        use Command as C;
        let volumes = &self.log.state().catalog.volumes;
        match (command, volumes.get(self.resource), volumes.get(self.other_volume())) {
            (_, None, Some(source)) if self.rng.chance(700) => {
                if source.snapshots.is_empty() {
                    C::CloneVolume
                } else {
                    C::CloneSnapshot
                }
            }
            (_, None, _) => C::Create,
            (C::Rollback | C::DeleteSnapshot, Some(it), _) if it.snapshots.is_empty() => C::Snapshot,
            (C::Detach, Some(it), _) if it.attachment.is_none() => C::Attach,
            _ => command,
        }
    }

    fn other_volume(&self) -> &'static str {
        self.unselected.as_ref().map_or(self.resource, |other| other.resource)
    }

    pub(super) fn give_command(&mut self, command: Command) {
        let host = self.any_host();
        if self.current_state(host).is_none() {
            return;
        }
        let mut invocation = self.draw_arguments(command);
        match (command, self.lost_host()) {
            (Command::Leave, _) => return self.begin_departure(host_of(invocation.node)),
            (Command::CloneVolume, _) => invocation.node = NAMES[host],
            (Command::ReplaceDisk, Some(_)) => invocation.node = self.draw_arguments(Command::AddCopy).node,
            (Command::Attach, _) if self.rng.coin() => invocation.node = NAMES[self.any_host()],
            (Command::ReplaceCopy, Some(lost)) => invocation.old = lost,
            // A diskless host may be the only node that could take the copy.
            (Command::RemoveCopy, Some(lost)) if self.rng.coin() => {
                let diskless = self.volume().and_then(|it| it.diskless_hosts.keys().next());
                invocation.node = diskless.map_or(lost, |node| NAMES[host_of(node)]);
            }
            (Command::RemoveCopy | Command::Evacuate | Command::Depart, Some(lost)) => invocation.node = lost,
            _ => {}
        }
        self.submit_command(host, invocation);
        let may_cancel = self.faults.is_active && self.profile.operations.commands.contains(&Command::Cancel);
        if may_cancel && self.rng.chance(400) {
            // Most requests end before the next command.
            let delay = self.rng.spread(30 * MILLISECOND, SECOND);
            self.after(delay, Scheduled::Cancellation);
        }
    }

    pub(in crate::multi_copy) fn on_cancellation_due(&mut self) {
        if self.faults.is_active {
            self.give_command(Command::Cancel);
        }
    }

    /// The node that has died for good, while it is a host of the volume.
    pub(super) fn lost_host(&self) -> Option<&'static str> {
        let node = NAMES[self.history.departure?.host];
        self.volume()?.host(node).map(|_| node)
    }

    pub(super) fn submit_command(&mut self, host: HostId, invocation: Invocation) {
        let offers = self.offers();
        self.note(|| format!("{}: COMMAND {invocation:?}", NAMES[host]));
        if self.hosts.iter().any(|it| !it.tasks.waiting.is_empty()) {
            self.count("commands during another command");
        }
        self.queue_change(host, Box::new(move |edit| invocation.submit(edit, &offers).map(Some)));
        if self.faults.is_active && self.now >= self.faults.busy_until && self.rng.chance(100) {
            // The member then misses the end of its command.
            let at = self.rng.below(200 * MILLISECOND);
            let duration = self.rng.within(SECOND, 4 * SECOND);
            let fault = *self.rng.pick(&[Fault::Isolate, Fault::Exclude]);
            let step = Step { at, fault, hosts: [host; 2], duration, requests: 1 };
            self.after(at, Scheduled::Step(step));
        }
    }

    /// Draws arguments that usually fit the volume.
    pub(super) fn draw_arguments(&mut self, command: Command) -> Invocation {
        let source = self.other_volume();
        let volumes = &self.log.state().catalog.volumes;
        let rng = &mut self.rng;
        let volume = volumes.get(self.resource);
        let all = &NAMES[..self.hosts.len()];
        let [node, old] = [!matches!(command, Command::AddCopy | Command::AddDiskless | Command::ReplaceCopy), true]
            .map(|needs_copy| {
                let fits = |node: &&str| volume.is_some_and(|it| it.host(node).is_some()) == needs_copy;
                let fitting = Vec::from_iter(all.iter().copied().filter(fits));
                if fitting.is_empty() || rng.chance(50) { *rng.pick(all) } else { *rng.pick(&fitting) }
            });
        let owner = if command == Command::CloneSnapshot { volumes.get(source) } else { volume };
        let snapshots = Vec::from_iter(owner.iter().flat_map(|it| it.snapshots.keys().cloned()));
        let is_new = command == Command::Snapshot || snapshots.is_empty();
        Invocation {
            command,
            volume: self.resource,
            source,
            node,
            old,
            snapshot: if is_new { format!("s{}", self.events) } else { rng.pick(&snapshots).clone() },
            size: volume
                .filter(|_| command == Command::Grow)
                .map_or(self.profile.data_bytes, |it| it.size + GROWTH_BYTES),
            copies: *rng.pick(&[1, 2, 2, 2, 2, 3, 3, 3, 3]),
            is_multi_copy: volume.map_or_else(|| rng.chance(300), |it| !it.is_multi_copy),
        }
    }

    /// Every online node has room. One that still runs a copy which it has lost objects, because its port is taken.
    pub(super) fn offers(&self) -> NodeOffers {
        let state = self.log.state();
        let offer = |node: &String| {
            let is_stray = self.hosts[host_of(node)].replica.is_some()
                && self.volume_in(state).is_none_or(|it| it.host(node).is_none());
            let usage = PoolUsage { free: 1 << 40, reads_zeroes: true, ..PoolUsage::default() };
            (
                node.clone(),
                NodeOffer {
                    usage,
                    objection: is_stray.then(|| Error::new("the port is taken")),
                    ..NodeOffer::default()
                },
            )
        };
        state.members.keys().filter(|node| catalog::is_online(state, node)).map(offer).collect()
    }

    /// Replies to the commands whose results a member's state shows.
    pub(super) fn send_replies(&mut self, host: HostId, state: &ClusterState) {
        for command in std::mem::take(&mut self.hosts[host].tasks.waiting) {
            let Some(result) = command.request.outcome(state) else {
                self.hosts[host].tasks.waiting.push(command);
                continue;
            };
            self.note(|| format!("{}: REPLY to {:?}: {result:?}", NAMES[host], command.invocation));
            let name = command.invocation.command.name();
            self.count(if result.is_ok() { name.to_owned() } else { format!("failed: {name}") });
            self.with_resource(command.invocation.volume, |sim| sim.check_reply(&command, state, result.is_ok()));
        }
    }
}
