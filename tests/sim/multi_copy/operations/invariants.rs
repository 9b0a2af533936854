//! The invariants of operations. They see every committed state and every disk, unlike any daemon.
//!
//! - O1: a reply says what has happened.
//! - O2: every operation ends once the faults have, also beside a node in standby. Without that, every request ends.
//! - O3: in the end, the replicas, the disks and the replicated state have what the catalog lists, and nothing else.
//! - O4: data goes only on request, or when other disks have it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shimai_cluster::catalog::{
    self, Disk, DiskId, Operation, OperationKind, Snapshot, SnapshotState, Successor, Volume,
};
use shimai_cluster::state::ClusterState;

use super::commands::{Command, WaitingCommand};
use super::volume_in;
use crate::contents::SECTOR;
use crate::multi_copy::ledger::{Cell, Stamp};
use crate::multi_copy::simulation::{HostId, NAMES, RESOURCE, Simulation, host_of};

/// What has really happened.
#[derive(Default)]
pub(in crate::multi_copy) struct History {
    /// Whether each ended operation has changed the volume, by id.
    effects: BTreeMap<u64, bool>,
    /// The contents of each snapshot, by id.
    pub(super) images: BTreeMap<u64, Vec<Stamp>>,
}

fn is_finished(snapshot: &Snapshot) -> bool {
    snapshot.state == SnapshotState::Taken && snapshot.parts.values().all(|part| part.is_ready)
}

/// What operations change. `None` before the creation and after the deletion.
fn shape(volume: Option<&Volume>) -> Option<(u64, bool, Vec<DiskId>)> {
    let volume = volume.filter(|it| !it.copies.is_empty())?;
    Some((volume.size, volume.is_multi_copy, volume.copies.values().map(|copy| copy.disk.id).collect()))
}

impl Simulation {
    /// Whether a host's replica belongs to a volume that has been deleted. Its clients are promised nothing.
    pub(in crate::multi_copy) fn runs_deleted_volume(&self, host: HostId) -> bool {
        self.profile.has_operations() && self.hosts[host].pool.volume != volume_in(self.log.state()).map(|it| it.id)
    }

    /// Follows a committed transaction.
    pub(in crate::multi_copy) fn on_catalog_changed(&mut self, before: &ClusterState) {
        let state = Arc::clone(self.log.state());
        let (old, new) = (volume_in(before), volume_in(&state));
        let [ended, running] = [old, new].map(|volume| volume?.operation.as_ref());
        self.note(|| format!("CATALOG {:x?} {:?}", shape(new), running.map(|it| (&it.kind, it.nodes.keys()))));
        if let Some(operation) = ended.filter(|it| running.is_none_or(|running| running.id != it.id)) {
            let is_delete = matches!(operation.kind, OperationKind::Delete { .. });
            let has_effect = shape(old) != shape(new) && new.is_none() == is_delete;
            self.history.effects.insert(operation.id, has_effect);
            match new {
                _ if !has_effect => self.count("operations undone"),
                Some(volume) => self.on_commit(operation, volume),
                None => {}
            }
        }
        if shape(old).is_some() && new.is_none() && self.hosts.iter().any(|host| host.replica.is_some()) {
            self.count("volumes deleted while a replica runs");
        }
        new.into_iter().for_each(|volume| (0..self.hosts.len()).for_each(|host| self.select_disk(host, volume)));
        self.check_data_stays(before, &state);
        self.maybe_trigger_fault(60);
    }

    /// Starts the write ledger again for new contents. R1 then checks that the copies have exactly those.
    fn on_commit(&mut self, operation: &Operation, volume: &Volume) {
        let stamps = match &operation.kind {
            OperationKind::Create => {
                self.count(if volume.is_multi_copy { "multi-copy volumes created" } else { "pairs created" });
                vec![0; self.ledger.cells[0].len()]
            }
            OperationKind::Rollback { snapshot, saved_as } => {
                self.check_replaced_data_is_saved(volume.snapshots.get(saved_as));
                self.history.images[&volume.snapshots[snapshot].id].clone()
            }
            _ => return,
        };
        let cell = |stamp| Cell { submitted: stamp, zeroed: 0, answered: stamp, flushed: stamp };
        self.ledger.cells[0] = stamps.into_iter().map(cell).collect();
    }

    fn has_flushed_writes(&self, node: &str, disk: &Disk) -> bool {
        self.disk(host_of(node), disk.id).is_some_and(|disk| {
            self.ledger.cells[0]
                .iter()
                .zip(&disk.stamps[0])
                .all(|(known, found)| known.latest_for(*found) >= known.flushed)
        })
    }

    /// O4: a rollback keeps every flushed write in a snapshot.
    fn check_replaced_data_is_saved(&mut self, saved: Option<&Snapshot>) {
        let Some(saved) = saved.filter(|it| it.disks().all(|(node, disk)| self.has_flushed_writes(node, disk))) else {
            return self.fail("O4", "a rollback has not saved the data that it replaces");
        };
        let image = saved.disks().find_map(|(node, disk)| Some(self.disk(host_of(node), disk.id)?.stamps[0].clone()));
        self.history.images.extend(image.map(|image| (saved.id, image)));
    }

    /// O4: a volume or a snapshot goes only on request, and until then a disk has its data.
    fn check_data_stays(&mut self, before: &ClusterState, state: &ClusterState) {
        let Some(old) = volume_in(before).filter(|it| !it.copies.is_empty()) else { return };
        let is_requested = |command: Command| {
            let mut requests = state.catalog().requests.iter().filter(|it| it.command == command.name());
            requests.any(|it| before.catalog().request(it.id).is_none_or(|it| it.ended.is_none()))
        };
        let Some(new) = volume_in(state) else {
            if !is_requested(Command::Delete) {
                self.fail("O4", "the volume is gone without a request");
            }
            return;
        };
        if !new
            .copies
            .iter()
            .any(|(node, it)| catalog::is_in_sync(state, RESOURCE, node) && self.has_flushed_writes(node, &it.disk))
        {
            self.fail("O4", "no copy is in sync and has the flushed writes");
        }
        for (name, snapshot) in old.snapshots.iter().filter(|(_, it)| is_finished(it)) {
            let image = self.history.images.get(&snapshot.id);
            let has_image =
                |node: &str, disk: &Disk| self.disk(host_of(node), disk.id).map(|it| &it.stamps[0]) == image;
            let is_right = match new.snapshots.get(name) {
                Some(it) => !it.parts.is_empty() && it.parts.iter().all(|(node, part)| has_image(node, &part.disk)),
                None => is_requested(Command::DeleteSnapshot),
            };
            if !is_right {
                self.fail("O4", format_args!("the snapshot {name} is lost, or a part has other data"));
            }
        }
    }

    /// O4: a node deletes only a disk with a tombstone, and a former copy only while another has the data.
    pub(super) fn check_removal(&mut self, host: HostId, disk: &Disk) {
        let state = Arc::clone(self.log.state());
        if self.disk(host, disk.id).is_some() && !state.catalog().tombstones.contains_key(&disk.id) {
            self.fail("O4", format_args!("{} deletes the disk {}, which has no tombstone", NAMES[host], disk.id));
        }
        if let Some(Successor::Copies { volume, .. }) = catalog::successor_of(&state, disk) {
            self.count("former copies deleted");
            if !volume.copies.iter().any(|(node, copy)| self.has_flushed_writes(node, &copy.disk)) {
                self.fail("O4", format_args!("{} deletes a former copy that has no successor", NAMES[host]));
            }
        }
    }

    /// O1: a command succeeds only if its operation was committed and its aim was reached. After the commit it fails only
    /// because another command has removed its object.
    pub(super) fn check_reply(&mut self, command: &WaitingCommand, seen: &ClusterState, has_succeeded: bool) {
        let WaitingCommand { invocation, request, base } = command;
        let effect = request.operation().map(|operation| self.history.effects.get(&operation.id).copied());
        let since = || self.log.states().filter(|state| state.catalog().version > *base);
        let mut lifetime = since().map_while(|state| Some((state, volume_in(state)?)));
        let is_deleted = since().any(|state| volume_in(state).is_none());
        let (node, snapshot) = (invocation.node, &invocation.snapshot);
        let has_reached_aim = |(state, volume): (&ClusterState, &Volume)| match invocation.command {
            Command::Create => catalog::holder(state, RESOURCE).is_some(),
            Command::Delete => is_deleted,
            // A rollback can follow the commit, and then cancels the resize.
            Command::Grow => {
                !volume.needs_resize && volume.operation.as_ref().is_none_or(|it| Some(it.id) != request.record.work)
            }
            Command::Snapshot => volume.snapshots.get(snapshot).is_some_and(is_finished),
            Command::DeleteSnapshot => !volume.snapshots.contains_key(snapshot),
            Command::AddCopy => catalog::is_in_sync(state, RESOURCE, node),
            Command::ReplaceCopy => catalog::is_in_sync(state, RESOURCE, node) && volume.host(invocation.old).is_none(),
            Command::RemoveCopy => volume.host(node).is_none(),
            Command::Convert => volume.is_multi_copy == invocation.is_multi_copy,
            Command::Move => catalog::holder(state, RESOURCE) == Some(node),
            Command::Rollback | Command::ReplaceDisk | Command::Standby | Command::Online => true,
        };
        let is_right = match (invocation.command, has_succeeded, effect) {
            (_, _, Some(None)) => false,
            (_, _, Some(Some(false))) => !has_succeeded,
            (Command::Delete, ..) => has_succeeded && is_deleted,
            (Command::Standby | Command::Online, ..) => has_succeeded,
            (_, true, _) => lifetime.any(has_reached_aim),
            (Command::Snapshot, false, _) => !lifetime.any(has_reached_aim),
            (Command::Move, false, _) => is_deleted || !lifetime.all(has_reached_aim),
            (Command::AddCopy | Command::ReplaceCopy, false, _) => {
                is_deleted
                    || lifetime
                        .by_ref()
                        .skip_while(|(_, it)| it.host(node).is_none())
                        .any(|(_, it)| it.host(node).is_none())
            }
            (_, false, _) => is_deleted,
        };
        drop(lifetime);
        if effect == Some(Some(false)) && volume_in(seen).is_some_and(|volume| volume.failure.is_none()) {
            self.count("replies after a later command has cleared the failure");
        }
        if !is_right {
            let reply = if has_succeeded { "succeeds" } else { "fails" };
            self.fail(
                "O1",
                format_args!("{} {reply}, and its operation's effect is {effect:?}", invocation.command.name()),
            );
        }
    }

    /// O2: describes the operation that has not ended.
    pub(super) fn unfinished_operation(&self) -> Option<String> {
        let operation = volume_in(self.log.state()).and_then(|volume| volume.operation.as_ref());
        let has_proposals = self.hosts.iter().any(|host| !host.tasks.proposals.is_empty());
        let unfinished = operation.map(|it| format!("the operation of {} does not end", it.kind.command()));
        unfinished.or_else(|| has_proposals.then(|| "the transactions do not end".into()))
    }

    /// O2: describes a request that has not ended.
    pub(super) fn unfinished_request(&self) -> Option<String> {
        let running = self.log.state().catalog().requests.iter().find(|it| it.ended.is_none());
        let waiting = self.hosts.iter().find_map(|host| host.tasks.waiting.first());
        let command = running.map(|it| it.command.as_str()).or(waiting.map(|it| it.invocation.command.name()));
        command.map(|command| format!("{command} does not end")).or_else(|| self.unfinished_operation())
    }

    /// O3: describes a difference between the catalog and the nodes.
    pub(super) fn difference_from_catalog(&self) -> Option<String> {
        let state = self.log.state();
        let volume = volume_in(state);
        for (host, node) in self.hosts.iter().zip(NAMES) {
            let wanted = volume.and_then(|it| Some((Some(it.copies.get(node)?.disk.id), it.size, it.is_multi_copy)));
            let resource = host.replica.as_ref().map(|replica| &replica.resource);
            let found = resource.map(|it| (host.pool.selected, it.device_sectors(0) * SECTOR, it.is_multi_copy()));
            if found != wanted {
                return Some(format!("{node} runs {found:x?} instead of {wanted:x?}"));
            }
            let listed = BTreeSet::from_iter(state.catalog().disks().filter(|it| it.0 == node).map(|it| it.1.id));
            if listed != host.pool.others.keys().copied().chain(host.pool.selected).collect() {
                return Some(format!("{node} has other disks than the catalog lists"));
            }
        }
        match volume {
            _ if !state.catalog().tombstones.is_empty() => Some("a tombstone stays".into()),
            Some(_) => self.recovery_blocker().map(str::to_owned),
            None => remains(state).map(|what| format!("the deleted volume leaves {what}")),
        }
    }
}

/// What a state without a volume still has of one, apart from each node's last call number.
fn remains(state: &ClusterState) -> Option<&str> {
    let of_nodes = state.status.nodes.values().find_map(|node| {
        let has_history = !(node.history.is_empty() && node.failures.is_empty() && node.reasons.is_empty());
        let attribute = node.attributes.keys().find(|name| name.contains(RESOURCE));
        attribute.map(String::as_str).or(has_history.then_some("its history"))
    });
    let is_configured = state.configuration().is_some_and(|it| !it.services.is_empty() || !it.locations.is_empty());
    of_nodes
        .or(state.grants.record(RESOURCE).map(|_| "its grant record"))
        .or(is_configured.then_some("its configuration"))
}
