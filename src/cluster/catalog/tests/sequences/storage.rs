//! What the machines and the leader do with volumes: steps, replication, snapshots, devices and sessions.
//!
//! A Primary writes all the time, so a copy is behind as soon as a write can be acknowledged without it.

use super::machines::{Contents, Kind};
use super::*;
use crate::catalog::forwarded_attachments as forwarded;
use crate::catalog::forwarding_gate::Access;
use crate::grants::CopyEntry;

const COMPLETE: Contents = Contents { is_current: true, is_blank: false, is_unlinked: false };

const BLANK: Contents = Contents { is_current: false, is_blank: true, is_unlinked: false };

impl Model {
    /// Does the work that is due. Returns whether anything has changed.
    pub(super) fn work_on_storage(&mut self) -> bool {
        let mut has_changed = needs_leader_pass(&self.cluster.state) && self.commit_step(run_leader_pass);
        has_changed |= has_due_copy_changes(&self.cluster.state) && self.commit_step(advance_copies);
        let nodes = Vec::from_iter(self.machines.keys().filter(|node| self.is_up(node)).cloned());
        for node in &nodes {
            for name in volumes_of(&self.cluster.state, node) {
                has_changed |= self.perform_step(&name, node);
                has_changed |= self.check_parts(&name, node);
            }
        }
        for name in Vec::from_iter(self.cluster.state.catalog.volumes.keys().cloned()) {
            has_changed |= self.replicate(&name);
            has_changed |= self.serve_requests(&name);
            has_changed |= self.serve_devices(&name);
        }
        has_changed
    }

    /// Begins the next move of an evacuation, through the review. The leader repeats a failed one only after a delay.
    pub(super) fn move_a_host(&mut self, started: &mut BTreeSet<(String, String)>) -> bool {
        let state = &self.cluster.state;
        self.evacuated.retain(|node| !is_evacuated(state, node));
        let nodes = evacuated_nodes(state).into_iter().chain(self.evacuated.iter().map(String::as_str));
        let due = nodes.flat_map(|node| {
            let due = host_moves(state, node).filter(|(_, found)| matches!(found, HostMove::Due));
            due.map(move |(name, _)| (name.to_owned(), node.to_owned()))
        });
        Vec::from_iter(due).into_iter().any(|(name, node)| {
            started.insert((name.clone(), node.clone()))
                && self.cluster.edit(|edit, offers| plan_host_move(edit, &name, &node, offers)).is_ok()
        })
    }

    /// Puts the disks of an adopted or imported volume on their machines.
    pub(super) fn add_found_disks(&mut self, name: &str) {
        for (node, copy) in self.cluster.volume(name).copies.iter().filter(|(_, it)| !it.disk.is_unbuilt()) {
            self.machines.get_mut(node).unwrap().disks.insert(copy.disk.id, COMPLETE);
        }
    }

    /// The disk of a copy whose replica runs.
    pub(super) fn open_disk(&self, name: &str, node: &str) -> Option<DiskId> {
        let id = self.cluster.state.catalog.volumes.get(name)?.copies.get(node)?.disk.id;
        self.machines.get(node).filter(|it| it.replica(name).is_some() && it.disks.contains_key(&id)).map(|_| id)
    }

    fn perform_step(&mut self, name: &str, node: &str) -> bool {
        let state = &self.cluster.state;
        let Some(step) = due_steps(state, node, name).into_iter().next() else { return false };
        let mut result = success(state, name, &step);
        let is_running = self.machines[node].replica(name).is_some();
        let disks = &mut self.machines.get_mut(node).unwrap().disks;
        match &step {
            Step::RemoveDisk { disk } => _ = disks.remove(&disk.id),
            Step::BuildDisk { disk, source, .. } => {
                disks.insert(disk.id, if *source == Source::Peer { BLANK } else { COMPLETE });
            }
            Step::CheckDisk { disk } if !disks.contains_key(&disk.id) => result = StepResult::DiskMissing,
            Step::ConfirmStopped { .. } | Step::InspectStoppedDisk { .. } if is_running => {
                if !may_stop_in_place(state, name, node) {
                    return false;
                }
                self.release(name, node);
            }
            Step::PrepareHost { .. } | Step::DiscardOldDisk { .. } if is_running => return false,
            Step::PrepareHost { disk: Some(disk), .. } if disk.is_unbuilt() => {
                disks.insert(disk.id, BLANK);
            }
            Step::Format { .. } if !self.commit_step(|edit| _ = begin_format(edit, node, name)) => return false,
            _ => {}
        }
        self.commit_step(|edit| record_step(edit, node, name, &step, &result))
    }

    fn check_parts(&mut self, name: &str, node: &str) -> bool {
        let state = &self.cluster.state;
        let Some(volume) = state.catalog.volumes.get(name).filter(|_| is_online(state, node)) else { return false };
        let own = volume.snapshots.values().flat_map(Snapshot::disks).filter(|(it, _)| *it == node);
        let presence = own.map(|(_, disk)| (disk.id, self.machines[node].disks.contains_key(&disk.id))).collect();
        !due_part_changes(state, name, node, &presence).is_empty()
            && self.commit_step(|edit| change_parts(edit, name, node, &presence))
    }

    /// The nodes whose machines have a part of a snapshot.
    pub(super) fn nodes_with_part<'a>(&'a self, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a str> {
        let exists =
            |(node, disk): &(&str, &Disk)| self.machines.get(*node).is_some_and(|it| it.disks.contains_key(&disk.id));
        snapshot.disks().filter(exists).map(|(node, _)| node)
    }

    pub(super) fn transfer_snapshots(&mut self) -> bool {
        let mut transfers = Vec::new();
        for (name, volume) in &self.cluster.state.catalog.volumes {
            for snapshot in volume.snapshots.values().filter(|it| self.nodes_with_part(it).any(|it| self.is_up(it))) {
                let incoming = snapshot.incoming.iter().filter(|(node, _)| is_online(&self.cluster.state, node));
                transfers.extend(incoming.map(|(node, disk)| (name.clone(), node.clone(), disk.id)));
            }
        }
        let mut has_changed = false;
        for (name, node, disk) in transfers {
            self.machine(&node).disks.insert(disk, COMPLETE);
            has_changed |= self.commit_step(|edit| record_transfer(edit, &name, &node, disk, "/pool/part"));
        }
        has_changed
    }

    pub(super) fn primary(&self, name: &str) -> Option<&str> {
        self.machines.iter().find(|(_, machine)| machine.is_primary(name)).map(|(node, _)| node.as_str())
    }

    /// The running copies that have every acknowledged write.
    pub(super) fn current_copies(&self, name: &str) -> Vec<String> {
        let is_current =
            |node: &&String| self.open_disk(name, node).is_some_and(|id| self.machines[*node].disks[&id].is_current);
        self.machines.keys().filter(is_current).cloned().collect()
    }

    fn minimum(&self, name: &str) -> usize {
        let grants = &self.cluster.state.grants;
        grants.copies(name).zip(grants.record(name)).map_or(1, |(it, record)| it.minimum(it.serving_site(record)))
    }

    /// Whether a volume has a Primary that can acknowledge writes.
    pub(super) fn is_served(&self, name: &str) -> bool {
        self.primary(name).is_some() && self.current_copies(name).len() >= self.minimum(name)
    }

    /// Does what the Primary does with the grant record. Returns whether that has changed.
    fn replicate(&mut self, name: &str) -> bool {
        let Some(primary) = self.primary(name).map(str::to_owned) else { return false };
        let version = |model: &Self| model.cluster.state.grants.record(name).map(|it| it.version);
        let before = version(self);
        if holder(&self.cluster.state, name).is_none() {
            // The replica has stopped in place, and resumes after the operation.
            return in_place_operation(&self.cluster.state, name).is_none() && self.cluster.grant(name, &primary);
        }
        if self.current_copies(name).is_empty() {
            return false;
        }
        let copies =
            Vec::from_iter(self.cluster.volume(name).copies.iter().map(|(node, it)| (node.clone(), it.disk.id)));
        let mut wanted = Vec::new();
        for (node, id) in &copies {
            let state = &self.cluster.state;
            let is_in_site = |set: &shimai_model::copies::CopySet| {
                [Some(set.site), set.site_of(&primary)].contains(&set.site_of(node))
            };
            if self.open_disk(name, node).is_none() || *node != primary && is_leaving(state, name, node) {
                continue;
            }
            if copy_set(state, name).is_none_or(is_in_site) {
                wanted.push(node.clone());
            } else {
                self.fill_asynchronous_copy(name, node);
            }
            if std::mem::take(&mut self.machine(node).disks.get_mut(id).unwrap().is_blank) {
                self.report_disk(name, node);
            }
        }
        for node in &wanted {
            let replica = self.cluster.grantee(node);
            if self.cluster.state.grants.record(name).unwrap().counted.get(node) != Some(&replica.incarnation) {
                self.cluster.as_holder(name, |claim| GrantEntry::AddInSync { claim, replica });
            }
        }
        // Below its minimum, the Primary keeps the absent copies in the in-sync set.
        let can_write = wanted.len() >= self.minimum(name);
        for (node, id) in &copies {
            let is_wanted = wanted.contains(node);
            if can_write && !is_wanted && is_in_sync(&self.cluster.state, name, node) {
                let generations = [(0, 0x2000 + 2 * before.unwrap_or(0))].into();
                self.cluster.as_holder(name, |claim| GrantEntry::Drop { claim, node: node.clone(), generations });
            }
            if let Some(disk) = self.machines.get_mut(node).and_then(|it| it.disks.get_mut(id)) {
                disk.is_current = is_wanted || disk.is_current && !can_write;
            }
        }
        version(self) != before
    }

    fn fill_asynchronous_copy(&mut self, name: &str, node: &str) {
        let grants = &self.cluster.state.grants;
        let record = grants.record(name).unwrap();
        let Some(copies) = grants.copies(name).filter(|it| it.unsynced.contains(node)) else { return };
        let incarnation = record.holder.as_ref().unwrap().incarnation;
        let claim = HolderClaim { epoch: record.epoch, incarnation, version: record.version };
        let entry = CopyEntry::GenerationStored { claim, number: copies.number, nodes: [node.to_owned()].into() };
        self.cluster.apply(&Entry::Copies { proposer: "a".into(), resource: name.into(), entry });
    }

    /// Checks the contents for a new mount, takes the requested snapshots, and lets the clients of exports connect.
    fn serve_requests(&mut self, name: &str) -> bool {
        if !self.is_served(name) {
            return false;
        }
        let volume = self.cluster.volume(name);
        if let Some(check) = volume.mount.as_ref().and_then(|it| it.check) {
            let contents = VolumeContents::Signature("ext4".into());
            return self.commit_step(|edit| record_contents(edit, name, check.id, &contents));
        }
        if let Some((snapshot, _)) = volume.snapshots.iter().find(|(_, it)| it.state != SnapshotState::Taken) {
            self.take_snapshot(name, &snapshot.clone(), &self.current_copies(name));
            return true;
        }
        let can_connect = |it: &VolumeExport| it.address.as_ref().is_none_or(|address| self.has_address(address));
        let Some(export) = volume.exports.values().find(|it| it.sessions.is_empty() && can_connect(it)) else {
            return false;
        };
        let record = ExportSession {
            id: self.cluster.edits,
            client: ([198, 51, 100, 1], 40_000).into(),
            server: ([192, 0, 2, 1], EXPORT_PORT).into(),
            name: None,
            is_writer: !export.is_read_only,
        };
        let session = NewSession { fingerprint: export.fingerprint.clone(), serial: volume.export_serial(), record };
        self.commit_step(|edit| _ = begin_session(name, edit.volume(name).unwrap(), &session, &[]))
    }

    pub(super) fn take_snapshot(&mut self, name: &str, snapshot: &str, nodes: &[String]) {
        self.commit_step(|edit| {
            let part = |node: &String| {
                let disk = edit.new_disk(name, DEFAULT_POOL);
                (node.clone(), SnapshotPart { disk, is_ready: true, ..SnapshotPart::default() })
            };
            let parts = nodes.iter().map(part).collect();
            let id = edit.random();
            let volume = edit.volume(name).unwrap();
            let record = Snapshot { id, size: volume.size, state: SnapshotState::Taken, parts, ..Snapshot::default() };
            volume.snapshots.insert(snapshot.into(), record);
        });
        for (node, part) in &self.cluster.volume(name).snapshots[snapshot].parts {
            self.machines.get_mut(node).unwrap().disks.insert(part.disk.id, COMPLETE);
        }
    }

    pub(super) fn has_address(&self, address: &str) -> bool {
        let mut instances = self.machines.values().flat_map(|it| it.running.values());
        instances.any(|it| matches!(&it.kind, Kind::Address(own) if own == address))
    }

    /// Creates, grows and removes the devices of attachments.
    fn serve_devices(&mut self, name: &str) -> bool {
        let attachments = self.cluster.volume(name).attachments().filter(|it| self.is_up(&it.node));
        Vec::from_iter(attachments.cloned()).iter().any(|attachment| self.serve_device(name, attachment))
    }

    fn serve_device(
        &mut self,
        name: &str,
        Attachment { id, node, device, detach, forwarding, .. }: &Attachment,
    ) -> bool {
        const PATH: &str = "/dev/shimai/device";
        let state = &self.cluster.state;
        if detach.is_some() {
            self.commit_step(|edit| end_attachment(edit, name, *id, None))
        } else if let Some(forwarding) = forwarding {
            let Some(size) = Access::of(state, name, *id).filter(|it| it.request.is_some()).map(|it| it.size) else {
                return false;
            };
            (device.is_none() || forwarding.size != size)
                && self.commit_step(|edit| forwarded::record_device(edit, name, *id, PATH, size))
        } else if device.is_none() {
            attachable_epoch(state, name)
                .is_some_and(|epoch| self.commit_step(|edit| record_device(edit, name, *id, epoch, PATH)))
        } else {
            !self.machines[node].is_primary(name)
                && self.commit_step(|edit| end_attachment(edit, name, *id, Some("the node was demoted")))
        }
    }
}
