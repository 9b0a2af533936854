//! The model's long outages, and the invariants of operations that go ahead without a host.
//!
//! - A1: a disk in the in-sync set has room for the volume, and its host is prepared.
//! - A2: a disk is never in the in-sync set both before and after a rollback.
//! - A3: the grant record does not start again while an offline node holds the grant.

use super::*;

/// What the model has observed about the disks and the grants.
#[derive(Default)]
pub(super) struct History {
    /// The size of the volume for which each disk has room.
    sizes: BTreeMap<DiskId, u64>,
    /// The contents id with which each disk was first in the in-sync set.
    contents: BTreeMap<DiskId, Option<u64>>,
    /// By volume id, the epoch of a grant whose holder is offline and has not confirmed a stop.
    lost_grants: BTreeMap<u64, u64>,
    steps: BTreeSet<&'static str>,
}

impl History {
    pub(super) fn on_step(&mut self, step: &Step) {
        let (label, disk, size, is_extended) = match step {
            Step::BuildDisk { disk, size, .. } => ("build", disk, *size, false),
            Step::ExtendDisk { disk, size, .. } => ("extend", disk, *size, true),
            Step::PrepareHost { disk: Some(disk), size } if disk.is_unbuilt() => ("late build", disk, *size, false),
            Step::PrepareHost { disk: Some(disk), size } => ("late extend", disk, *size, true),
            Step::DiscardOldDisk { disk } => ("discard", disk, 0, false),
            Step::InvalidateCopy { disk } => ("invalidate", disk, 0, false),
            _ => return,
        };
        // A build leaves a finished disk unchanged.
        let known = self.sizes.entry(disk.id).or_insert(size);
        *known = if is_extended { size.max(*known) } else { *known };
        self.steps.insert(label);
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &'static str> {
        self.steps.iter().copied()
    }

    pub(super) fn check(&mut self, state: &ClusterState) {
        for (name, volume) in &state.catalog.volumes {
            for (node, copy) in volume.copies.iter().filter(|(node, _)| is_in_sync(state, name, node)) {
                let has_room = self.sizes.get(&copy.disk.id).is_some_and(|size| *size >= volume.size);
                assert!(has_room && !volume.is_unprepared(node), "A1: {name} is in sync on {node}: {copy:?}");
                let contents = *self.contents.entry(copy.disk.id).or_insert(volume.contents_id);
                assert!(contents == volume.contents_id, "A2: {name} is in sync on {node} with old data");
            }
        }
        self.check_grants(state);
    }

    fn check_grants(&mut self, state: &ClusterState) {
        for (name, volume) in &state.catalog.volumes {
            let Some(record) = state.grants.record(name) else { continue };
            let has_restarted = |epoch| epoch < record.epoch && record.holder.is_none();
            assert!(!self.lost_grants.remove(&volume.id).is_some_and(has_restarted), "A3: {name} has lost its holder");
            let takes_part = |node: &str| volume.operation.as_ref().is_some_and(|it| it.nodes.contains_key(node));
            if record.holder.as_ref().is_some_and(|it| !is_online(state, &it.node) && !takes_part(&it.node)) {
                self.lost_grants.insert(volume.id, record.epoch);
            }
        }
    }
}

impl Model {
    /// Lets an operator, the leader or the holder act while `node` is offline.
    pub(super) fn continue_without(&mut self, node: &'static str, name: &'static str) {
        let other = NODES[self.below(3)];
        let replica = self.cluster.grantee(node);
        let is_holder = holder(&self.cluster.state, name) == Some(node);
        match self.below(5) {
            0 if is_holder && self.running.contains_key(&(other, name)) => _ = self.cluster.grant(name, other),
            0 | 1 if !is_holder => {
                let drop = |claim| GrantEntry::Drop { claim, node: node.into(), generations: [(0, 0x2000)].into() };
                self.cluster.as_holder(name, drop);
            }
            // The node may only be cut off from the cluster, and still replicate.
            2 if self.cluster.state.catalog.volumes.get(name).is_some_and(|it| it.is_unprepared(node)) => {
                self.cluster.as_holder(name, |claim| GrantEntry::AddInSync { claim, replica });
            }
            4 => self.restart_record_during_outage(name),
            _ => self.command(other, name),
        }
    }

    /// Runs a rollback or a conversion to its end on the online nodes. Single random events rarely finish one before a node returns.
    fn restart_record_during_outage(&mut self, name: &'static str) {
        self.snapshot(name);
        let converts = self.below(2) == 0;
        let plan = |edit: &mut Edit<'_>, offers: &NodeOffers| match converts {
            true => plan_convert_to_multi_copy(edit, name).map(drop),
            false => plan_rollback(edit, name, "s", offers).map(drop),
        };
        let Ok(((), entry)) = self.cluster.propose(plan) else { return };
        self.submit(entry, true);
        for node in NODES.repeat(5) {
            if is_online(&self.cluster.state, node) {
                self.schedule(node, name);
                self.work(node, name, true);
                self.check();
            }
            self.cluster.advance();
            self.check();
        }
    }
}

#[test]
fn absent_hosts_catch_up_and_are_never_in_sync_with_old_data() {
    let seen = &run_seeds(false, true) | &run_seeds(true, true);
    assert!(["late build", "late extend", "discard", "invalidate"].iter().all(|it| seen.contains(it)), "{seen:?}");
}

/// The random events nearly always fail over before a rollback ends.
#[test]
fn absent_hosts_keep_their_grants_through_a_rollback() {
    let mut cluster = Cluster::with_copies(2);
    let mut history = History::default();
    cluster.add_snapshot("data", "s", &NODES[..2]);
    cluster.lose("a");
    let planned = cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers));
    for _ in 0..10 {
        history.check_grants(&cluster.state);
        cluster.step("data");
    }
    assert!(planned.is_err());
}

#[cfg_attr(feature = "mutants", test)]
#[cfg_attr(not(feature = "mutants"), expect(dead_code, reason = "it needs the mutants"))]
fn model_finds_every_mutant() {
    use shimai_model::mutants::Mutant;
    for (mutant, invariant) in [
        (Mutant::CountUnpreparedCopy, "A1: "),
        (Mutant::GrowWithAbsentCopyInSync, "A1: "),
        (Mutant::AbsentCopyKeepsOldData, "A2: "),
        (Mutant::IgnoreAbsentHolder, "A3: "),
    ] {
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        test.args(["outages::absent_hosts", "--nocapture"]).env("MUTANT", (mutant as u32).to_string());
        let errors = String::from_utf8(test.output().unwrap().stderr).unwrap();
        assert!(errors.contains(invariant), "{mutant:?} was not found: {errors}");
    }
}
