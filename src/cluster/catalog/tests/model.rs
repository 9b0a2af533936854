//! Runs random commands against model disks, with killed daemons, outdated views, failing steps, and entries that commit late or twice.

mod outages;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::*;

const VOLUMES: [&str; 2] = ["x", "y"];

struct Model {
    cluster: Cluster,
    random: u64,
    /// The disks that exist, each with whether it is finished.
    disks: BTreeMap<(String, DiskId), bool>,
    /// The state that each daemon has last read.
    views: BTreeMap<&'static str, Arc<ClusterState>>,
    /// The disk with which a volume is up on a node.
    running: BTreeMap<(&'static str, &'static str), DiskId>,
    /// Entries that may still commit.
    in_flight: Vec<Entry>,
    /// Whether the commands also add and remove hosts.
    changes_hosts: bool,
    /// The snapshots that have existed, by the id of their volume. Only the deletion of that volume may remove one.
    snapshots: BTreeSet<(u64, String)>,
    /// The parts that a fault has removed from their pools.
    vanished: BTreeSet<DiskId>,
    /// Whether nodes stay away for long, so that operations go ahead without them.
    has_outages: bool,
    history: outages::History,
}

impl Model {
    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % limit
    }

    /// Commits an entry at once, or leaves it in flight. Either way it may commit again later.
    fn submit(&mut self, entry: Option<Entry>, is_calm: bool) {
        let Some(entry) = entry else { return };
        if is_calm || self.below(4) > 0 {
            self.cluster.apply(&entry);
        }
        self.in_flight.push(entry);
    }

    fn command(&mut self, node: &'static str, name: &'static str) {
        let choices = if self.changes_hosts { 22 } else { 10 };
        let old = if self.changes_hosts { NODES[self.below(3)] } else { node };
        let new = NewCopy { node: node.into(), ..NewCopy::default() };
        let choice = self.below(choices);
        let other = if name == VOLUMES[0] { VOLUMES[1] } else { VOLUMES[0] };
        let copies = self.has_outages.then(|| 1 + self.below(4).div_ceil(2));
        let request = NewVolume { copies, ..request(name) };
        let plan = |edit: &mut Edit<'_>, offers: &NodeOffers| match choice {
            0..=2 => {
                let origin = if choice == 0 {
                    Origin::Snapshot { volume: other, snapshot: "s" }
                } else {
                    Origin::Blank { size: MIB }
                };
                let volume = check_new_volume(edit, &request, origin)?;
                plan_create(edit, &request, origin, volume, offers).map(drop)
            }
            3 | 4 => {
                let size = edit.volume(name)?.size + MIB;
                plan_grow(edit, name, size, offers).map(drop)
            }
            5 | 6 => plan_rollback(edit, name, "s", offers).map(drop),
            7 | 8 => plan_replace(edit, name, node, DEFAULT_POOL, offers).map(drop),
            9 => plan_delete(edit, name, false).map(drop),
            10..=11 => plan_add_copy(edit, name, &new, offers).map(drop),
            12 => plan_add_copy(edit, name, &NewCopy { is_diskless: true, ..new }, offers).map(drop),
            13..=15 => plan_add_copy(edit, name, &NewCopy { replaces: Some(old.into()), ..new }, offers).map(drop),
            16..=19 => plan_remove_copy(edit, name, node),
            20 if copies.is_some() => plan_convert_to_multi_copy(edit, name).map(drop),
            _ => plan_convert(edit, name).map(drop),
        };
        let entry = self.cluster.propose(plan).ok().and_then(|((), entry)| entry);
        self.submit(entry, false);
    }

    fn snapshot(&mut self, name: &str) {
        let volume = self.cluster.state.catalog.volumes.get(name);
        if volume.is_some_and(|it| it.operation.is_none() && it.snapshots.is_empty()) {
            let nodes: Vec<&'static str> =
                NODES.into_iter().filter(|node| is_in_sync(&self.cluster.state, name, node)).collect();
            self.cluster.add_snapshot(name, "s", &nodes);
            let parts = &self.cluster.volume(name).snapshots["s"].parts;
            self.disks.extend(parts.iter().map(|(node, part)| ((node.clone(), part.disk.id), true)));
        }
    }

    fn exists(&self, node: &str, disk: &Disk) -> bool {
        self.disks.get(&(node.to_owned(), disk.id)) == Some(&true)
    }

    /// Removes a node's part of each snapshot that also exists on another node, without changing the catalog.
    fn lose_parts(&mut self, node: &'static str, name: &str) {
        // No protocol can save a snapshot whose part vanishes between its check and the commit that relies on that check.
        self.in_flight.clear();
        let Some(volume) = self.cluster.state.catalog.volumes.get(name).cloned() else { return };
        for snapshot in volume.snapshots.values() {
            let has_other = snapshot.parts.iter().any(|(other, part)| other != node && self.exists(other, &part.disk));
            if let Some(part) = snapshot.parts.get(node).filter(|_| has_other) {
                self.disks.remove(&(node.to_owned(), part.disk.id));
                self.vanished.insert(part.disk.id);
            }
        }
    }

    /// Checks the parts in the daemon's view, and commits the due changes or else transfers a snapshot.
    fn work_on_parts(&mut self, node: &'static str, name: &'static str, is_calm: bool) {
        let view = Arc::clone(&self.views[node]);
        let Some(volume) = view.catalog.volumes.get(name) else { return };
        let own = volume
            .snapshots
            .values()
            .filter_map(|it| it.parts.get(node).map(|part| &part.disk).or(it.missing.get(node)));
        let presence: PartPresence = own.map(|disk| (disk.id, self.exists(node, disk))).collect();
        let has_source = |snapshot: &&Snapshot| {
            snapshot.parts.iter().any(|(it, part)| is_online(&self.cluster.state, it) && self.exists(it, &part.disk))
        };
        let incoming = volume.snapshots.values().filter(has_source).find_map(|it| it.incoming.get(node));
        // A daemon waits for the outcome of its transfer, so it does not build a disk again that has become a part.
        let is_new = |disk: &&Disk| !self.vanished.contains(&disk.id);
        let incoming = incoming.filter(is_new).filter(|_| due_part_changes(&view, name, node, &presence).is_empty());
        if let Some(disk) = incoming {
            let fate = if is_calm { 2 } else { self.below(8) };
            *self.disks.entry((node.to_owned(), disk.id)).or_default() |= fate > 0;
            if fate < 2 {
                return self.restart(node);
            }
        }
        let record = |edit: &mut Edit<'_>| match incoming {
            Some(disk) => record_transfer(edit, name, node, disk.id, "/pool/part"),
            None => change_parts(edit, name, node, &presence),
        };
        let entry = self.cluster.propose_step(record);
        self.submit(entry, is_calm);
    }

    /// Checks that every snapshot of a volume that still exists has a listed part that exists.
    fn check_snapshots(&mut self) {
        for (name, volume) in &self.cluster.state.catalog.volumes {
            self.snapshots.extend(volume.snapshots.keys().map(|snapshot| (volume.id, snapshot.clone())));
            for (_, snapshot) in self.snapshots.iter().filter(|(id, _)| *id == volume.id) {
                let mut parts = volume.snapshots.get(snapshot).into_iter().flat_map(|it| &it.parts);
                assert!(parts.any(|(node, part)| self.exists(node, &part.disk)), "{name}@{snapshot} is lost");
            }
        }
    }

    /// Performs a step from the daemon's view, and reports it on the latest state.
    fn work(&mut self, node: &'static str, name: &'static str, is_calm: bool) {
        if is_calm || self.below(3) > 0 {
            self.views.insert(node, Arc::new(self.cluster.state.clone()));
        }
        let Some(step) = due_steps(&self.views[node], node, name).into_iter().next() else { return };
        let fate = if is_calm { 2 } else { self.below(25) };
        let mut result = success(&self.views[node], name, &step);
        match &step {
            Step::RemoveDisk { disk } if self.running.get(&(node, name)) == Some(&disk.id) => return,
            Step::RemoveDisk { disk } => _ = self.disks.remove(&(node.to_owned(), disk.id)),
            Step::BuildDisk { disk, .. } => {
                *self.disks.entry((node.to_owned(), disk.id)).or_default() |= fate > 1;
                if fate == 1 {
                    result = StepResult::Failed { reason: "no room".into() };
                }
            }
            Step::ConfirmStopped { .. }
            | Step::InspectStoppedDisk { .. }
            | Step::PrepareHost { .. }
            | Step::DiscardOldDisk { .. }
                if self.running.contains_key(&(node, name)) =>
            {
                return;
            }
            Step::PrepareHost { disk: Some(disk), .. } if disk.is_unbuilt() => {
                *self.disks.entry((node.to_owned(), disk.id)).or_default() |= fate > 0;
            }
            _ => {}
        }
        self.history.on_step(&step);
        if fate == 0 {
            return self.restart(node);
        }
        let record = |edit: &mut Edit<'_>| {
            record_step(edit, node, name, &step, &result);
        };
        let entry = self.cluster.propose_step(record);
        self.submit(entry, is_calm);
    }

    /// Does what the scheduler and the grant protocol would do for a volume on a node.
    fn schedule(&mut self, node: &'static str, name: &'static str) {
        let volume = self.cluster.state.catalog.volumes.get(name).filter(|volume| volume.may_run_on(node));
        let is_holder = holder(&self.cluster.state, name) == Some(node);
        let disk = volume.and_then(|volume| volume.host(node)).map(|host| host.disk.id);
        match disk {
            Some(disk) => _ = self.running.entry((node, name)).or_insert(disk),
            None => _ = self.running.remove(&(node, name)),
        }
        if disk.is_none() || is_leaving(&self.cluster.state, name, node) {
            let drop = |claim| GrantEntry::Drop { claim, node: node.into(), generations: [(0, 0x2000)].into() };
            return match is_holder {
                true => self.cluster.as_holder(name, |claim| GrantEntry::Release { claim, is_unfit: false }),
                false if is_in_sync(&self.cluster.state, name, node) => self.cluster.as_holder(name, drop),
                false => {}
            };
        }
        if holder(&self.cluster.state, name).is_none() {
            self.cluster.grant(name, node);
        } else if !is_in_sync(&self.cluster.state, name, node) {
            let replica = self.cluster.grantee(node);
            self.cluster.as_holder(name, |claim| GrantEntry::AddInSync { claim, replica });
        }
    }

    fn restart(&mut self, node: &'static str) {
        self.running.retain(|(host, _), _| *host != node);
        self.cluster.start(node);
        self.views.insert(node, Arc::new(self.cluster.state.clone()));
    }

    fn check(&mut self) {
        self.check_snapshots();
        self.history.check(&self.cluster.state);
        let catalog = &self.cluster.state.catalog;
        let named: BTreeSet<_> = catalog.disk_ids().into_iter().collect();
        assert_eq!(named.len(), catalog.disks().count(), "a disk is in two places");
        assert!(self.disks.keys().all(|disk| named.contains(disk)), "a disk has leaked");
        for (name, volume) in &catalog.volumes {
            let parts = volume.snapshots.values().flat_map(|it| &it.parts).map(|(node, part)| (node, &part.disk));
            let parts = parts.filter(|(_, disk)| !self.vanished.contains(&disk.id));
            let built = volume.copies.iter().filter(|(node, it)| !(it.disk.is_unbuilt() && volume.is_unprepared(node)));
            for (node, disk) in built.map(|(node, copy)| (node, &copy.disk)).chain(parts) {
                assert_eq!(self.disks.get(&(node.clone(), disk.id)), Some(&true), "{name} has lost a disk on {node}");
            }
            let in_sync = self.cluster.in_sync(name);
            assert!(volume.copies.is_empty() || !in_sync.is_empty(), "{name} has no copy in sync");
            assert!(in_sync.iter().all(|node| volume.copies.contains_key(*node)));
            let set = copy_set(&self.cluster.state, name);
            let is_created = !volume.copies.is_empty();
            assert_eq!(
                set.is_some(),
                volume.is_multi_copy && is_created,
                "the catalog and the record disagree on the rules"
            );
            if let Some(set) = set {
                assert!(set.copies().map(|(node, _)| node).eq(volume.copies.keys()));
                assert_eq!((set.hosts.len(), set.check()), (volume.hosts().count(), Ok(())));
            }
        }
        for ((node, name), disk) in &self.running {
            let copy = catalog.volumes.get(*name).and_then(|volume| volume.host(node));
            assert_eq!(
                copy.map(|copy| copy.disk.id),
                Some(*disk),
                "{name} runs on {node} with a disk that is not its copy"
            );
        }
    }

    fn random_event(&mut self) {
        let node = NODES[self.below(3)];
        let name = VOLUMES[self.below(2)];
        let is_up = is_online(&self.cluster.state, node);
        match self.below(100) {
            0 if is_up => {
                self.running.retain(|(host, _), _| *host != node);
                self.cluster.lose(node);
            }
            0..=6 => self.command(node, name),
            7..=9 => self.snapshot(name),
            10..=14 => self.cluster.advance(),
            15..=24 if !self.in_flight.is_empty() => {
                let age = self.below(self.in_flight.len().min(4));
                self.cluster.apply(&self.in_flight[self.in_flight.len() - 1 - age]);
            }
            27..=50 if !is_up && self.has_outages => self.continue_without(node, name),
            25..=40 if !is_up => self.restart(node),
            _ if !is_up => {}
            25..=50 => self.schedule(node, name),
            51 => self.lose_parts(node, name),
            52..=59 => self.work_on_parts(node, name, false),
            _ => self.work(node, name, false),
        }
    }

    /// Starts all nodes, and lets everything finish.
    fn calm_down(&mut self) {
        NODES.into_iter().for_each(|node| self.restart(node));
        for _ in 0..20 {
            for (node, name) in NODES.into_iter().flat_map(|node| VOLUMES.map(|name| (node, name))) {
                self.schedule(node, name);
                self.work(node, name, true);
                self.work_on_parts(node, name, true);
                self.check();
            }
            self.cluster.advance();
        }
    }
}

#[test]
fn no_disk_is_leaked_or_lost_and_every_operation_ends() {
    let seen = run_seeds(false, false);
    assert!(
        seen.iter().eq(&[
            "disk-replaced",
            "operation-undone",
            "rolled-back",
            "snapshot-lost",
            "snapshot-stored",
            "volume-created",
            "volume-deleted"
        ]),
        "{seen:?}"
    );
}

#[test]
fn no_disk_is_leaked_or_lost_while_hosts_are_added_and_removed() {
    let seen = run_seeds(true, false);
    assert!(seen.contains("host-added") && seen.contains("host-removed"), "{seen:?}");
}

/// Returns the names of the storage events and backlog steps that have occurred.
fn run_seeds(changes_hosts: bool, has_outages: bool) -> BTreeSet<&'static str> {
    let mut seen = BTreeSet::new();
    for seed in 0..25 {
        let cluster = Cluster::new();
        let views = NODES.map(|node| (node, Arc::new(cluster.state.clone()))).into();
        let mut model = Model {
            cluster,
            random: seed,
            disks: BTreeMap::new(),
            views,
            running: BTreeMap::new(),
            in_flight: Vec::new(),
            changes_hosts,
            snapshots: BTreeSet::new(),
            vanished: BTreeSet::new(),
            has_outages,
            history: outages::History::default(),
        };
        println!("seed {seed}");
        for _ in 0..1000 {
            model.random_event();
            model.check();
        }
        model.calm_down();
        let state = &model.cluster.state;
        assert!(
            state.catalog.tombstones.is_empty() && state.catalog.volumes.values().all(|it| it.operation.is_none()),
            "{:#?}",
            &state.catalog
        );
        assert_eq!(model.disks.len(), state.catalog.disks().count());
        for volume in state.catalog.volumes.values() {
            let has_backlog = |it: &VolumeCopy| it.backlog.needs_preparation || it.backlog.old_data.is_some();
            assert!(!volume.hosts().any(|(_, host)| has_backlog(host)), "a host has not caught up: {volume:#?}");
            let mut disks = volume.snapshots.values().flat_map(Snapshot::disks);
            assert!(disks.all(|(node, _)| volume.copies.contains_key(node)), "a snapshot has not followed its copy");
        }
        seen.extend(model.history.steps().filter(|_| has_outages));
        seen.extend(state.timeline.after(0).filter(|it| it.kind.is_storage()).map(|it| it.kind.name()));
    }
    seen
}
