//! The operators' commands. Each enters at any member, which plans it with the catalog's planner and waits for its result.

use shimai_cluster::catalog::{
    self, AwaitedRequest, DEFAULT_POOL, Edit, Goal, NewCopy, NewVolume, NodeOffers, Origin, RequestRecord, Submission,
    Target,
};
use shimai_cluster::state::{ClusterState, Incarnation};
use shimai_model::Error;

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
    AddDiskless,
    Attach,
    Detach,
    /// Creates the volume from a snapshot of the other one.
    CloneSnapshot,
    /// Requests the temporary snapshot, which the daemon then clones.
    CloneVolume,
    Cancel,
    Evacuate,
    AttachOnly,
    /// Declares a node as leaving, or as gone if it is offline.
    Depart,
    /// Makes every node store copies again.
    Storing,
    /// Removes a node that has died.
    Leave,
}

/// A command with its arguments, of which it may use only some.
#[derive(Clone, Debug)]
pub(super) struct Invocation {
    pub(super) command: Command,
    pub(super) volume: &'static str,
    /// The volume that is cloned.
    pub(super) source: &'static str,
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
    pub(super) const ALL: [Self; 25] = [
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
        Self::AddDiskless,
        Self::Attach,
        Self::Detach,
        Self::CloneSnapshot,
        Self::CloneVolume,
        Self::Cancel,
        Self::Evacuate,
        Self::AttachOnly,
        Self::Depart,
        Self::Storing,
        Self::Leave,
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
            Self::AddDiskless => "volume add-copy --diskless",
            Self::Attach => "volume attach",
            Self::Detach => "volume detach",
            Self::CloneSnapshot => "snapshot clone",
            Self::CloneVolume => "volume clone",
            Self::Cancel => "operation cancel",
            Self::Evacuate => "node evacuate",
            Self::AttachOnly => "node state attach-only",
            Self::Depart => "node state leaving",
            Self::Storing => "node state storing",
            Self::Leave => "cluster leave",
        }
    }
}

impl Invocation {
    fn goal(&self, state: &ClusterState) -> Goal {
        use Command as C;
        match self.command {
            C::Create | C::CloneSnapshot | C::Grow => Goal::Served,
            C::Rollback | C::Convert if catalog::holder(state, self.volume).is_some() => Goal::Served,
            C::Rollback | C::Convert | C::Delete | C::ReplaceDisk => Goal::Committed,
            C::Snapshot => Goal::SnapshotReady,
            C::AddCopy | C::AddDiskless | C::ReplaceCopy => Goal::HostReady { replaces: self.replaces() },
            C::RemoveCopy => Goal::HostRemoved,
            C::Move => Goal::NodeServes,
            C::Attach => Goal::Attached,
            C::Detach => Goal::Detached,
            C::Evacuate => Goal::Evacuated { runner: String::new(), incarnation: Incarnation::default() },
            C::DeleteSnapshot | C::CloneVolume | C::Cancel => Goal::Saved,
            C::Standby | C::Online | C::AttachOnly | C::Depart | C::Storing | C::Leave => Goal::Saved,
        }
    }

    /// The request that `operation cancel` names: the latest that runs.
    pub(super) fn cancelled<'a>(&self, state: &'a ClusterState) -> Option<&'a RequestRecord> {
        state.catalog.requests.iter().rfind(|it| self.command == Command::Cancel && it.ended.is_none())
    }

    fn replaces(&self) -> Option<String> {
        (self.command == Command::ReplaceCopy).then(|| self.old.into())
    }

    fn plan(&self, edit: &mut Edit<'_>, offers: &NodeOffers) -> Result<(), Error> {
        let Self { command, node, size, copies, is_multi_copy, ref snapshot, .. } = *self;
        match command {
            Command::Create | Command::CloneSnapshot => {
                let origin = match command {
                    Command::Create => Origin::Blank { size },
                    _ => Origin::Snapshot { volume: self.source, snapshot },
                };
                let request =
                    NewVolume { name: self.volume.into(), copies: Some(copies), is_multi_copy, ..NewVolume::default() };
                let volume = catalog::check_new_volume(edit, &request, origin)?;
                catalog::plan_create(edit, &request, origin, volume, offers).map(drop)
            }
            Command::Delete => catalog::plan_delete(edit, self.volume, false).map(drop),
            Command::Grow => catalog::plan_grow(edit, self.volume, size, offers).map(drop),
            Command::Snapshot => catalog::request_snapshot(edit, self.volume, snapshot, false).map(drop),
            Command::DeleteSnapshot => catalog::delete_snapshot(edit, self.volume, snapshot).map(drop),
            Command::Rollback => catalog::plan_rollback(edit, self.volume, snapshot, offers).map(drop),
            Command::ReplaceDisk => catalog::plan_replace(edit, self.volume, node, DEFAULT_POOL, offers).map(drop),
            Command::AddCopy | Command::AddDiskless | Command::ReplaceCopy => {
                let is_diskless = command == Command::AddDiskless;
                let request =
                    NewCopy { node: node.into(), replaces: self.replaces(), is_diskless, ..NewCopy::default() };
                catalog::plan_add_copy(edit, self.volume, &request, offers).map(drop)
            }
            Command::RemoveCopy => catalog::plan_remove_copy(edit, self.volume, node),
            Command::Convert if is_multi_copy => catalog::plan_convert_to_multi_copy(edit, self.volume).map(drop),
            Command::Convert => catalog::plan_convert(edit, self.volume).map(drop),
            Command::Move => catalog::plan_move(edit, self.volume, node, false),
            Command::Attach => catalog::plan_attach(edit, self.volume, (node, None), offers).map(drop),
            Command::Detach => catalog::plan_detach(edit, self.volume, (None, None), false).map(drop),
            Command::CloneVolume => catalog::request_clone_snapshot(edit, self.source, self.volume, node).map(drop),
            Command::Cancel | Command::Evacuate | Command::AttachOnly | Command::Depart | Command::Storing => {
                self.plan_for_members(edit, offers)
            }
            Command::Leave => unreachable!("it is no transaction"),
            Command::Standby | Command::Online => {
                let mut lines = Vec::from_iter(standby_nodes(edit.state).map(|it| format!("node unstandby {it}")));
                lines.extend((command == Command::Standby).then(|| format!("node standby {node}")));
                lines.iter().try_for_each(|line| edit.configure(line, line))
            }
        }
    }

    pub(super) fn submit(&self, edit: &mut Edit<'_>, offers: &NodeOffers) -> Result<WaitingCommand, Error> {
        let (target, object) = match self.command {
            Command::Create | Command::CloneSnapshot => (Target::NewVolume, self.node),
            Command::Snapshot => (Target::NewSnapshot, self.snapshot.as_str()),
            Command::DeleteSnapshot | Command::Rollback => (Target::Other, self.snapshot.as_str()),
            _ => (Target::Other, self.node),
        };
        let command = self.command.name().into();
        let goal = self.goal(edit.state);
        let volume = (self.command != Command::Evacuate).then(|| self.volume.into());
        let record = RequestRecord { command, volume, object: Some(object.into()), ..RequestRecord::default() };
        let id = Submission { record, target, ..Submission::default() }
            .plan(edit, &goal, |edit| self.plan(edit, offers))?
            .record;
        let mut request = AwaitedRequest::new(edit, self.volume, Some(self.node), &goal);
        request.id = id;
        Ok(WaitingCommand { invocation: self.clone(), request, base: edit.state.catalog.version })
    }
}

pub(super) fn standby_nodes(state: &ClusterState) -> impl Iterator<Item = &str> {
    let nodes = state.configuration().into_iter().flat_map(|configuration| &configuration.nodes);
    let nodes = nodes.filter(|node| state.members.contains_key(&node.name));
    let is_on = |value: &String| value == "on";
    nodes.filter(move |node| node.attributes.get("standby").is_some_and(is_on)).map(|node| node.name.as_str())
}
