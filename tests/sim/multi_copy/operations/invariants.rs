//! The invariants of operations. They see every committed state and every disk, unlike any daemon.
//!
//! - O1: a reply says what has happened.
//! - O2: every operation ends once the faults have, also beside a node in standby. Without that, every request ends.
//! - O3: in the end, the replicas, the disks and the replicated state have what the catalog lists, and nothing else.
//! - O4: data goes only on request, or when other disks have it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shimai_cluster::catalog::{
    self, Backlog, Disk, DiskId, Goal, Operation, OperationKind, Snapshot, SnapshotState, Source, Successor, Volume,
};
use shimai_cluster::state::ClusterState;
use shimai_model::state::Role;

use super::commands::{Command, WaitingCommand};
use super::members::Departure;
use crate::contents::SECTOR;
use crate::multi_copy::ledger::{Cell, Stamp};
use crate::multi_copy::simulation::{HostId, NAMES, Simulation, host_of};

/// What has really happened.
#[derive(Default)]
pub(in crate::multi_copy) struct History {
    /// Whether each ended operation has changed the volume, by id.
    effects: BTreeMap<u64, bool>,
    /// The contents of each snapshot and each new clone, by id.
    pub(super) images: BTreeMap<u64, Vec<Stamp>>,
    /// The ids of the requests that an operator has tried to cancel.
    cancelled: BTreeSet<u64>,
    pub(super) departure: Option<Departure>,
}

impl History {
    /// Notes what a command asks for, whether or not its transaction will be committed.
    pub(super) fn on_planned(
        &mut self,
        state: &ClusterState,
        WaitingCommand { invocation, request, .. }: &WaitingCommand,
    ) {
        let cancelled = invocation.cancelled(state);
        // The requests for the evacuation of a node end together.
        let is_ended = |node: &Option<String>| match invocation.command {
            Command::Storing => true,
            Command::AttachOnly => node.as_deref() == Some(invocation.node),
            _ => cancelled.is_some_and(|it| it.volume.is_none() && it.object == *node),
        };
        let evacuations = state.catalog.requests.iter().filter(|it| it.volume.is_none() && is_ended(&it.object));
        self.cancelled.extend(evacuations.chain(cancelled).map(|it| it.id));
        if let (Command::CloneSnapshot, Some(operation)) = (invocation.command, request.operation()) {
            let source = &state.catalog.volumes[invocation.source].snapshots[&invocation.snapshot];
            self.images.insert(operation.id, self.images[&source.id].clone());
        }
    }
}

pub(super) fn is_finished(snapshot: &Snapshot) -> bool {
    snapshot.state == SnapshotState::Taken && snapshot.parts.values().all(|part| part.is_ready)
}

/// What operations change. `None` before the creation and after the deletion.
fn shape(volume: Option<&Volume>) -> Option<(u64, bool, Vec<DiskId>)> {
    let volume = volume.filter(|it| !it.copies.is_empty())?;
    Some((volume.size, volume.is_multi_copy, volume.hosts().map(|(_, it)| it.disk.id).collect()))
}

impl Simulation {
    /// Whether a host's replica belongs to a volume that has been deleted. Its clients are promised nothing.
    pub(in crate::multi_copy) fn runs_deleted_volume(&self, host: HostId) -> bool {
        self.profile.has_operations() && self.hosts[host].pool.volume != self.volume().map(|it| it.id)
    }

    /// Follows a committed transaction.
    pub(in crate::multi_copy) fn on_catalog_changed(&mut self, before: &ClusterState) {
        let state = Arc::clone(self.log.state());
        let old = self.volume_in(before);
        let new = self.volume_in(&state);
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
        // R4: a slot merge passes the marks for a blank disk on to the other copies.
        let is_blank = |Backlog { old_data, is_late, .. }: &Backlog| old_data.is_some() || *is_late;
        self.ledger.may_resync_all |= new.is_some_and(|it| it.copies.values().any(|copy| is_blank(&copy.backlog)));
        if self.resource != self.resources()[0]
            && state.catalog.volumes.values().filter(|it| it.operation.is_some()).count() > 1
        {
            self.count("transactions during two operations");
        }
        self.check_attachment();
        self.check_data_stays(before, &state);
        self.maybe_trigger_fault(60);
    }

    /// Starts the write ledger again for new contents. R1 then checks that the copies have exactly those.
    fn on_commit(&mut self, operation: &Operation, volume: &Volume) {
        if volume.attachment.as_ref().is_some_and(|it| it.device.is_some()) {
            self.count("operations on an attached volume");
        }
        let has_blank_disk = operation.nodes.values().any(|it| it.new_disk.is_some() && it.source == Source::Peer);
        self.ledger.may_resync_all |= has_blank_disk;
        let stamps = match &operation.kind {
            OperationKind::Create => {
                self.count(if volume.is_multi_copy { "multi-copy volumes created" } else { "pairs created" });
                self.history.images.get(&operation.id).cloned().unwrap_or_else(|| vec![0; self.ledger.cells[0].len()])
            }
            OperationKind::Rollback { snapshot, saved_as } => {
                self.check_replaced_data_is_saved(volume.snapshots.get(saved_as));
                self.history.images[&volume.snapshots[snapshot].id].clone()
            }
            _ => return,
        };
        let cell = |stamp| Cell { submitted: stamp, zeroed: 0, answered: stamp, flushed: stamp };
        self.ledger.cells[0] = stamps.into_iter().map(cell).collect();
        (self.ledger.may_resync_all, self.ledger.may_resync_extents) = (has_blank_disk, false);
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
        let Some(old) = self.volume_in(before).filter(|it| !it.copies.is_empty()) else { return };
        let name = self.resource;
        let is_requested = |command: Command| {
            let mut requests = state
                .catalog
                .requests
                .iter()
                .filter(|it| it.command == command.name() && it.volume.as_deref() == Some(name));
            requests.any(|it| before.catalog.request(it.id).is_none_or(|it| it.ended.is_none()))
        };
        let Some(new) = self.volume_in(state) else {
            if !is_requested(Command::Delete) {
                self.fail("O4", "the volume is gone without a request");
            }
            return;
        };
        if !new.copies.iter().any(|(node, it)| {
            catalog::is_in_sync(state, self.resource, node) && self.has_flushed_writes(node, &it.disk)
        }) {
            self.fail("O4", "no copy is in sync and has the flushed writes");
        }
        for (name, snapshot) in old.snapshots.iter().filter(|(_, it)| is_finished(it)) {
            let image = self.history.images.get(&snapshot.id);
            let has_image =
                |node: &str, disk: &Disk| self.disk(host_of(node), disk.id).map(|it| &it.stamps[0]) == image;
            let is_right = match new.snapshots.get(name) {
                Some(it) => !it.parts.is_empty() && it.parts.iter().all(|(node, part)| has_image(node, &part.disk)),
                None => snapshot.for_clone.is_some() || is_requested(Command::DeleteSnapshot),
            };
            if !is_right {
                self.fail("O4", format_args!("the snapshot {name} is lost, or a part has other data"));
            }
        }
    }

    /// O4: a node deletes only a disk with a tombstone, and a former copy only while another has the data.
    pub(super) fn check_removal(&mut self, host: HostId, disk: &Disk) {
        let state = Arc::clone(self.log.state());
        if self.disk(host, disk.id).is_some() && !state.catalog.tombstones.contains_key(&disk.id) {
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
        let since = || self.log.states().filter(|state| state.catalog.version > *base);
        let mut lifetime = since().map_while(|state| Some((state, self.volume_in(state)?)));
        let is_deleted = since().any(|state| self.volume_in(state).is_none());
        let node = invocation.node;
        let snapshot = &invocation.snapshot;
        let has_reached_aim = |(state, volume): (&ClusterState, &Volume)| match invocation.command {
            Command::AddDiskless => volume.diskless_hosts.contains_key(node),
            Command::Attach => volume.attachment.as_ref().is_some_and(|it| it.node == node && it.device.is_some()),
            Command::Detach => volume.attachment.is_none(),
            Command::Create | Command::CloneSnapshot => catalog::holder(state, self.resource).is_some(),
            Command::Delete => is_deleted,
            // A rollback can follow the commit, and then cancels the resize.
            Command::Grow => {
                !volume.needs_resize && volume.operation.as_ref().is_none_or(|it| Some(it.id) != request.record.work)
            }
            Command::Snapshot => volume.snapshots.get(snapshot).is_some_and(is_finished),
            Command::DeleteSnapshot => !volume.snapshots.contains_key(snapshot),
            Command::AddCopy => catalog::is_in_sync(state, self.resource, node),
            Command::ReplaceCopy => {
                catalog::is_in_sync(state, self.resource, node) && volume.host(invocation.old).is_none()
            }
            Command::RemoveCopy => volume.host(node).is_none(),
            Command::Convert => volume.is_multi_copy == invocation.is_multi_copy,
            Command::Move => catalog::holder(state, self.resource) == Some(node),
            // The other commands are judged by the effect of their operations.
            _ => true,
        };
        let is_cancelled = request.id.is_some_and(|id| self.history.cancelled.contains(&id));
        let is_right = match (invocation.command, has_succeeded, effect) {
            (_, _, Some(None)) => false,
            (_, _, Some(Some(false))) => !has_succeeded,
            (Command::Delete, ..) => has_succeeded && is_deleted,
            (Command::Evacuate, true, _) => {
                since().any(|it| it.catalog.volumes.values().all(|volume| volume.host(node).is_none()))
            }
            (Command::Evacuate, false, _) => is_cancelled,
            (command, ..) if command != Command::DeleteSnapshot && request.record.goal == Goal::Saved => has_succeeded,
            (_, true, _) => lifetime.any(has_reached_aim),
            (Command::Snapshot, false, _) => !lifetime.any(has_reached_aim),
            (Command::AddCopy | Command::AddDiskless | Command::ReplaceCopy, false, _) if is_cancelled => true,
            (Command::Move | Command::Attach | Command::Detach, false, _) => {
                is_deleted || !lifetime.all(has_reached_aim)
            }
            (Command::AddCopy | Command::AddDiskless | Command::ReplaceCopy, false, _) => {
                is_deleted
                    || lifetime
                        .by_ref()
                        .skip_while(|(_, it)| it.host(node).is_none())
                        .any(|(_, it)| it.host(node).is_none())
            }
            (_, false, _) => is_deleted,
        };
        drop(lifetime);
        if is_cancelled && !has_succeeded {
            self.count(if effect == Some(Some(false)) {
                "operations cancelled"
            } else {
                "requests cancelled outside an operation"
            });
        }
        if effect == Some(Some(false)) && self.volume_in(seen).is_some_and(|volume| volume.failure.is_none()) {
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
        let operation = self.log.state().catalog.volumes.values().find_map(|volume| volume.operation.as_ref());
        let has_proposals = self.hosts.iter().any(|host| !host.tasks.proposals.is_empty());
        let unfinished = operation.map(|it| format!("the operation of {} does not end", it.kind.command()));
        unfinished.or_else(|| has_proposals.then(|| "the transactions do not end".into()))
    }

    /// O2: describes a request that has not ended.
    pub(super) fn unfinished_request(&self) -> Option<String> {
        let running = self.log.state().catalog.requests.iter().find(|it| it.ended.is_none());
        let waiting = self.hosts.iter().find_map(|host| host.tasks.waiting.first());
        let command = running.map(|it| it.command.as_str()).or(waiting.map(|it| it.invocation.command.name()));
        command.map(|command| format!("{command} does not end")).or_else(|| self.unfinished_operation())
    }

    /// O3: describes a difference between the catalog and the nodes.
    pub(super) fn difference_from_catalog(&self) -> Option<String> {
        let state = self.log.state();
        let volume = self.volume_in(state);
        for (host, node) in self.hosts.iter().zip(NAMES).filter(|(_, node)| state.members.contains_key(*node)) {
            let hosted = volume.filter(|it| it.host(node).is_some());
            let wanted = hosted.map(|it| (it.copies.get(node).map(|copy| copy.disk.id), it.size, it.is_multi_copy));
            let resource = host.replica.as_ref().map(|replica| &replica.resource);
            let found = resource.map(|it| (host.pool.selected, it.device_sectors(0) * SECTOR, it.is_multi_copy()));
            // A diskless host gets its size when it is promoted.
            let is_secondary = resource.is_some_and(|it| it.role() != Role::Primary);
            let [found, wanted] = [found, wanted].map(|it| {
                it.map(|(disk, size, rules)| (disk, if disk.is_none() && is_secondary { 0 } else { size }, rules))
            });
            if found != wanted {
                return Some(format!("{node} runs {found:x?} instead of {wanted:x?}"));
            }
            if host.tasks.volume.dead_thread.is_some() {
                return Some(format!("{node} keeps a dead thread"));
            }
            let listed = BTreeSet::from_iter(
                state.catalog.disks().filter(|it| it.0 == node && it.1.volume == self.resource).map(|it| it.1.id),
            );
            if listed != host.pool.others.keys().copied().chain(host.pool.selected).collect() {
                return Some(format!("{node} has other disks than the catalog lists"));
            }
        }
        match volume {
            _ if !state.catalog.tombstones.is_empty() => Some("a tombstone stays".into()),
            Some(it) if it.attachment.is_none() && !it.temporary_hosts.is_empty() => {
                Some("the host of an attachment stays".into())
            }
            Some(_) => self.recovery_blocker().map(str::to_owned),
            None if !state.catalog.volumes.is_empty() => None,
            None => remains(state, self.resource).map(|what| format!("the deleted volume leaves {what}")),
        }
    }
}

/// What a state without a volume still has of one, apart from each node's last call number.
fn remains<'a>(state: &'a ClusterState, volume: &str) -> Option<&'a str> {
    let of_nodes = state.status.nodes.values().find_map(|node| {
        let has_history = !(node.history.is_empty() && node.failures.is_empty() && node.reasons.is_empty());
        let attribute = node.attributes.keys().find(|name| name.contains(volume));
        attribute.map(String::as_str).or(has_history.then_some("its history"))
    });
    let is_configured = state.configuration().is_some_and(|it| !it.services.is_empty() || !it.locations.is_empty());
    of_nodes
        .or(state.grants.record(volume).map(|_| "its grant record"))
        .or(is_configured.then_some("its configuration"))
}
