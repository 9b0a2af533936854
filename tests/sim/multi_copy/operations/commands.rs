//! The operators' commands. Each enters at any member, which plans it with the catalog's planner and waits for its result.

use shimai_cluster::catalog::{
    self, AwaitedRequest, CatalogError, DEFAULT_POOL, Edit, Goal, NewCopy, NewVolume, NodeOffer, NodeOffers, Origin,
    PoolUsage, RequestRecord, Submission, Target,
};
use shimai_cluster::state::ClusterState;
use shimai_model::build;

use super::volume_in;
use crate::multi_copy::profile::{Fault, GROWTH_BYTES, Step};
use crate::multi_copy::simulation::{HostId, NAMES, RESOURCE, Scheduled, Simulation, host_of};
use crate::profile::{MILLISECOND, SECOND};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Create,
    Delete,
    Grow,
    Snapshot,
    DeleteSnapshot,
    Rollback,
    ReplaceDisk,
    AddCopy,
    ReplaceCopy,
    RemoveCopy,
    Convert,
    Move,
    /// Puts one node into standby, and the others online.
    Standby,
    Online,
}

/// A command with its arguments, of which it may use only some.
#[derive(Clone, Debug)]
pub(super) struct Invocation {
    pub(super) command: Command,
    pub(super) node: &'static str,
    /// The node whose copy is replaced.
    pub(super) old: &'static str,
    pub(super) snapshot: String,
    pub(super) size: u64,
    pub(super) copies: usize,
    pub(super) is_multi_copy: bool,
}

/// A command that is planned and has no reply yet.
pub(super) struct WaitingCommand {
    pub(super) invocation: Invocation,
    pub(super) request: AwaitedRequest,
    /// The version of the catalog before the plan.
    pub(super) base: u64,
}

impl Command {
    pub(super) const ALL: [Self; 14] = [
        Self::Create,
        Self::Delete,
        Self::Grow,
        Self::Snapshot,
        Self::DeleteSnapshot,
        Self::Rollback,
        Self::ReplaceDisk,
        Self::AddCopy,
        Self::ReplaceCopy,
        Self::RemoveCopy,
        Self::Convert,
        Self::Move,
        Self::Standby,
        Self::Online,
    ];

    /// The name on the command line, under which successes are counted.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Create => "volume create",
            Self::Delete => "volume delete",
            Self::Grow => "volume grow",
            Self::Snapshot => "snapshot create",
            Self::DeleteSnapshot => "snapshot delete",
            Self::Rollback => "snapshot rollback",
            Self::ReplaceDisk => "volume replace-disk",
            Self::AddCopy => "volume add-copy",
            Self::ReplaceCopy => "volume replace-copy",
            Self::RemoveCopy => "volume remove-copy",
            Self::Convert => "volume convert",
            Self::Move => "volume move",
            Self::Standby => "node standby",
            Self::Online => "node unstandby",
        }
    }
}

impl Invocation {
    fn goal(&self, state: &ClusterState) -> Goal {
        use Command as C;
        match self.command {
            C::Create | C::Grow => Goal::Served,
            C::Rollback | C::Convert if catalog::holder(state, RESOURCE).is_some() => Goal::Served,
            C::Rollback | C::Convert | C::Delete | C::ReplaceDisk => Goal::Committed,
            C::Snapshot => Goal::SnapshotReady,
            C::AddCopy | C::ReplaceCopy => Goal::HostReady { replaces: self.replaces() },
            C::RemoveCopy => Goal::HostRemoved,
            C::Move => Goal::NodeServes,
            C::DeleteSnapshot | C::Standby | C::Online => Goal::Saved,
        }
    }

    fn replaces(&self) -> Option<String> {
        (self.command == Command::ReplaceCopy).then(|| self.old.into())
    }

    fn plan(&self, edit: &mut Edit<'_>, offers: &NodeOffers) -> Result<(), CatalogError> {
        let Self { command, node, size, copies, is_multi_copy, ref snapshot, .. } = *self;
        match command {
            Command::Create => {
                let request = build!(NewVolume { name: RESOURCE.into(), copies: Some(copies), is_multi_copy });
                let volume = catalog::check_new_volume(edit, &request, Origin::Blank { size })?;
                catalog::plan_create(edit, &request, Origin::Blank { size }, volume, offers).map(drop)
            }
            Command::Delete => catalog::plan_delete(edit, RESOURCE, false).map(drop),
            Command::Grow => catalog::plan_grow(edit, RESOURCE, size, offers).map(drop),
            Command::Snapshot => catalog::request_snapshot(edit, RESOURCE, snapshot, false).map(drop),
            Command::DeleteSnapshot => catalog::delete_snapshot(edit, RESOURCE, snapshot).map(drop),
            Command::Rollback => catalog::plan_rollback(edit, RESOURCE, snapshot, offers).map(drop),
            Command::ReplaceDisk => catalog::plan_replace(edit, RESOURCE, node, DEFAULT_POOL, offers).map(drop),
            Command::AddCopy | Command::ReplaceCopy => {
                let request = build!(NewCopy { node: node.into(), replaces: self.replaces() });
                catalog::plan_add_copy(edit, RESOURCE, &request, offers).map(drop)
            }
            Command::RemoveCopy => catalog::plan_remove_copy(edit, RESOURCE, node),
            Command::Convert if is_multi_copy => catalog::plan_convert_to_multi_copy(edit, RESOURCE).map(drop),
            Command::Convert => catalog::plan_convert(edit, RESOURCE).map(drop),
            Command::Move => catalog::plan_move(edit, RESOURCE, node, false),
            Command::Standby | Command::Online => {
                let mut lines = Vec::from_iter(standby_nodes(edit.state).map(|it| format!("node unstandby {it}")));
                lines.extend((command == Command::Standby).then(|| format!("node standby {node}")));
                lines.iter().try_for_each(|line| edit.configure(line, line))
            }
        }
    }

    fn submit(&self, edit: &mut Edit<'_>, offers: &NodeOffers) -> Result<WaitingCommand, CatalogError> {
        let (target, object) = match self.command {
            Command::Create => (Target::NewVolume, self.node),
            Command::Snapshot => (Target::NewSnapshot, self.snapshot.as_str()),
            Command::DeleteSnapshot | Command::Rollback => (Target::Other, self.snapshot.as_str()),
            _ => (Target::Other, self.node),
        };
        let (command, goal) = (self.command.name().into(), self.goal(edit.state));
        let record = build!(RequestRecord { command, volume: Some(RESOURCE.into()), object: Some(object.into()) });
        let id = build!(Submission { record, target }).plan(edit, &goal, |edit| self.plan(edit, offers))?.record;
        let mut request = AwaitedRequest::new(edit, RESOURCE, Some(self.node), &goal);
        request.id = id;
        Ok(WaitingCommand { invocation: self.clone(), request, base: edit.state.catalog().version })
    }
}

pub(super) fn standby_nodes(state: &ClusterState) -> impl Iterator<Item = &str> {
    let nodes = state.configuration().into_iter().flat_map(|configuration| &configuration.nodes);
    let is_on = |value: &String| value == "on";
    nodes.filter(move |node| node.attributes.get("standby").is_some_and(is_on)).map(|node| node.name.as_str())
}

impl Simulation {
    /// Gives a random command to a random member, and schedules the next, which often overlaps with it.
    pub(in crate::multi_copy) fn on_command_due(&mut self) {
        if !self.faults.is_active {
            return;
        }
        let gap = if self.rng.chance(350) { self.rng.below(40 * MILLISECOND) } else { self.rng.below(3 * SECOND / 2) };
        self.after(gap, Scheduled::Command);
        let command = match (*self.rng.pick(&self.profile.commands), volume_in(self.log.state())) {
            (_, None) => Command::Create,
            (Command::Rollback | Command::DeleteSnapshot, Some(it)) if it.snapshots.is_empty() => Command::Snapshot,
            (command, _) => command,
        };
        self.give_command(command);
    }

    pub(super) fn give_command(&mut self, command: Command) {
        let host = self.any_host();
        if self.current_state(host).is_none() {
            return;
        }
        let (invocation, offers) = (self.draw_arguments(command), self.offers());
        self.note(|| format!("{}: COMMAND {invocation:?}", NAMES[host]));
        if self.hosts.iter().any(|it| !it.tasks.waiting.is_empty()) {
            self.count("commands during another command");
        }
        self.queue_change(host, Box::new(move |edit| invocation.submit(edit, &offers).map(Some)));
        if self.faults.is_active && self.now >= self.faults.busy_until && self.rng.chance(100) {
            // The member then misses the end of its command.
            let (at, duration) = (self.rng.below(200 * MILLISECOND), self.rng.within(SECOND, 4 * SECOND));
            let fault = *self.rng.pick(&[Fault::Isolate, Fault::Exclude]);
            let step = Step { at, fault, hosts: [host; 2], duration, requests: 1 };
            self.after(at, Scheduled::Step(step));
        }
    }

    /// Draws arguments that usually fit the volume.
    fn draw_arguments(&mut self, command: Command) -> Invocation {
        let (rng, volume, all) = (&mut self.rng, volume_in(self.log.state()), &NAMES[..self.hosts.len()]);
        let [node, old] = [!matches!(command, Command::AddCopy | Command::ReplaceCopy), true].map(|needs_copy| {
            let fits = |node: &&str| volume.is_some_and(|it| it.copies.contains_key(*node)) == needs_copy;
            let fitting = Vec::from_iter(all.iter().copied().filter(fits));
            if fitting.is_empty() || rng.chance(50) { *rng.pick(all) } else { *rng.pick(&fitting) }
        });
        let snapshots = Vec::from_iter(volume.iter().flat_map(|it| it.snapshots.keys().cloned()));
        let is_new = command == Command::Snapshot || snapshots.is_empty();
        Invocation {
            command,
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
    fn offers(&self) -> NodeOffers {
        let state = self.log.state();
        let offer = |node: &String| {
            let is_stray = self.hosts[host_of(node)].replica.is_some()
                && volume_in(state).is_none_or(|it| it.host(node).is_none());
            let usage = build!(PoolUsage { free: 1 << 40, reads_zeroes: true });
            (
                node.clone(),
                build!(NodeOffer { usage, objection: is_stray.then(|| CatalogError::new("the port is taken")) }),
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
            self.count(if result.is_ok() { command.invocation.command.name() } else { "commands failed" });
            self.check_reply(&command, state, result.is_ok());
        }
    }
}
