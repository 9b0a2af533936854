//! Tests of the catalog's transactions and operations, on a cluster state without daemons.

mod absent_hosts;
mod advice;
mod attachments;
mod configuration_changes;
mod copies;
mod damaged_copies;
mod deleted_records;
mod exports;
mod file_systems;
mod forwarded_attachments;
mod growth;
mod local_review;
mod member_numbers;
mod member_states;
mod model;
mod node_choice;
mod operations;
mod renames;
mod requests;
mod restores;
mod review;
#[path = "../../../../tests/compat/samples.rs"]
mod samples;
mod scale;
mod sequences;
mod snapshot_parts;
mod spreading;
mod survivor;
mod tombstones;
mod transactions;
mod users;

use super::*;
use crate::grants::{GrantEntry, Grantee, HolderClaim};
use crate::state::ClusterState;
use crate::state::history::Report;
use crate::state::stored::StoredEntry;
use crate::state::{Entry, Incarnation, LeaderId, Member, MemberKind};
use crate::status::Timestamp;
use shimai_model::Error;

const NODES: [&str; 3] = ["a", "b", "c"];
const MIB: u64 = 1 << 20;

/// Three online nodes, each with a pool that has 1 GiB free.
#[derive(Clone)]
struct Cluster {
    state: ClusterState,
    offers: NodeOffers,
    edits: u64,
}

fn request(name: &str) -> NewVolume {
    NewVolume { name: name.into(), ..NewVolume::default() }
}

/// The result of a step that succeeds.
fn success(state: &ClusterState, volume: &str, step: &Step) -> StepResult {
    match step {
        Step::BuildDisk { disk, .. } => StepResult::Built { path: format!("/pool/{}", disk.id) },
        Step::PrepareHost { disk: Some(disk), .. } if disk.is_unbuilt() => {
            StepResult::Built { path: format!("/pool/{}", disk.id) }
        }
        Step::InspectStoppedDisk { .. } => {
            // The generation of a pair's only copy must fit the record.
            let recorded = state.grants.record(volume).and_then(|record| record.current().remove(&0));
            let is_degraded = state.catalog.volumes[volume].copies.keys().any(|node| !is_online(state, node));
            let current = super::advance_copies::current_generation(state, volume);
            let generation = current.or(recorded.filter(|_| is_degraded)).unwrap_or(0x7700);
            StepResult::Inspected { disk: StoppedDisk { generation, is_clean: true } }
        }
        _ => StepResult::Done,
    }
}

impl Cluster {
    fn new() -> Self {
        Self::of(&NODES)
    }

    fn of(nodes: &[&str]) -> Self {
        let offer = NodeOffer {
            usage: PoolUsage { free: 1 << 30, reads_zeroes: true, ..PoolUsage::default() },
            ..NodeOffer::default()
        };
        let offers = nodes.iter().map(|node| ((*node).to_owned(), offer.clone())).collect();
        let mut cluster = Self { state: ClusterState::default(), offers, edits: 0 };
        nodes.iter().for_each(|node| cluster.admit(node));
        cluster.configure("property set stonith-enabled=false");
        cluster
    }

    /// Applies an entry as a member does, from its stored form.
    fn apply(&mut self, entry: &Entry) -> bool {
        StoredEntry::from(entry.clone()).apply_to(&mut self.state, LeaderId::default()).unwrap().is_ok()
    }

    /// Adds a node, or replaces it with a new machine.
    fn admit(&mut self, node: &str) {
        let number = self.state.last_number + 1;
        let addresses = Vec::new();
        let fingerprint = String::new();
        let member = Member { number, kind: MemberKind::Node, addresses, fingerprint, incarnation: None };
        assert!(self.apply(&Entry::Admit { node: node.into(), member }));
        self.start(node);
    }

    fn start(&mut self, node: &str) {
        let counter = self.state.start_of(node).map_or(1, |start| start.counter + 1);
        let incarnation = Incarnation { counter, random: self.state.members[node].number };
        assert!(self.apply(&Entry::Start { node: node.into(), incarnation }));
        assert!(self.apply(&Entry::Report(Report::Joined { node: node.into(), daemon: Some(incarnation), at: None })));
    }

    fn lose(&mut self, node: &str) {
        assert!(self.apply(&Entry::Report(Report::Lost { node: node.into(), at: None })));
    }

    /// Prepares a change without committing it.
    fn propose<T>(
        &mut self,
        change: impl FnOnce(&mut Edit<'_>, &NodeOffers) -> Result<T, Error>,
    ) -> Result<(T, Option<Entry>), Error> {
        self.edits += 1;
        let mut edit = Edit::new(&self.state, Timestamp(1), self.edits << 32);
        let value = change(&mut edit, &self.offers)?;
        let entry = edit.into_reviewed_entry(self.edits, "a");
        let options = promises::ReviewOptions::default();
        entry.iter().try_for_each(|entry| promises::review(&self.state, entry, &options, Timestamp(1)).map(drop))?;
        Ok((value, entry))
    }

    /// Like `propose`, for a step of the cluster itself, which is not reviewed.
    fn propose_step(&mut self, change: impl FnOnce(&mut Edit<'_>)) -> Option<Entry> {
        self.edits += 1;
        let mut edit = Edit::new(&self.state, Timestamp(1), self.edits << 32);
        change(&mut edit);
        edit.into_entry(self.edits, "a")
    }

    fn commit_edit(&mut self, change: impl FnOnce(&mut Edit<'_>)) {
        let entry = self.propose_step(change);
        assert!(entry.is_none_or(|entry| self.apply(&entry)));
    }

    fn edit<T>(&mut self, change: impl FnOnce(&mut Edit<'_>, &NodeOffers) -> Result<T, Error>) -> Result<T, Error> {
        let (value, entry) = self.propose(change)?;
        assert!(entry.is_none_or(|entry| self.apply(&entry)));
        Ok(value)
    }

    fn configure(&mut self, commands: &str) {
        self.commit_edit(|edit| edit.configure(commands, "test").unwrap());
    }

    fn advance(&mut self) {
        self.commit_edit(advance);
        self.commit_edit(advance_copies);
    }

    fn plan(&mut self, request: &NewVolume, origin: Origin<'_>) -> Result<u64, Error> {
        self.edit(|edit, offers| {
            let volume = check_new_volume(edit, request, origin)?;
            plan_create(edit, request, origin, volume, offers)
        })
    }

    fn record(&mut self, node: &str, name: &str, step: &Step, result: &StepResult) {
        self.commit_edit(|edit| record_step(edit, node, name, step, result));
    }

    /// Lets the first due step of an online node succeed. Returns false if there is none.
    fn step(&mut self, name: &str) -> bool {
        let due = |node: &String| Some((node.clone(), due_steps(&self.state, node, name).into_iter().next()?));
        let Some((node, step)) = self.state.members.keys().filter(|node| is_online(&self.state, node)).find_map(due)
        else {
            return false;
        };
        let node = node.as_str();
        if matches!(step, Step::Format { .. }) {
            self.edit(|edit, _| begin_format(edit, node, name)).unwrap();
        }
        self.record(node, name, &step, &success(&self.state, name, &step));
        true
    }

    fn settle(&mut self, name: &str) {
        assert!((0..50).any(|_| !self.step(name)), "the steps of {name} do not end");
    }

    /// A cluster with the volume `data` on a and b.
    fn with_volume(request: NewVolume) -> Self {
        let mut cluster = Self::new();
        cluster.plan(&NewVolume { name: "data".into(), ..request }, Origin::Blank { size: 8 * MIB }).unwrap();
        cluster.settle("data");
        cluster
    }

    fn volume(&self, name: &str) -> &Volume {
        self.state.catalog.volume(name).unwrap()
    }

    fn grantee(&self, node: &str) -> Grantee {
        Grantee { node: node.into(), incarnation: self.state.start_of(node).unwrap() }
    }

    fn grant(&mut self, name: &str, node: &str) -> bool {
        let after = self.state.grants.record(name).map_or(0, |record| record.epoch);
        let generations = [(0, 0x1000 + 2 * after)].into();
        let entry = GrantEntry::Grant {
            grantee: self.grantee(node),
            after,
            generations,
            expiry_checked_by: Some(LeaderId::default()),
        };
        self.apply(&Entry::Grant { resource: name.into(), entry })
    }

    /// Runs `primary --force data` on a node.
    fn force_grant(&mut self, node: &str) {
        let record = self.state.grants.record("data").unwrap();
        let entry = GrantEntry::Force {
            grantee: self.grantee(node),
            lost: record.counted.keys().filter(|it| *it != node).cloned().collect(),
            version: record.version,
            found: [(0, 0x3000)].into(),
            generations: [(0, 0x3002)].into(),
            expiry_checked_by: Some(LeaderId::default()),
        };
        assert!(self.apply(&Entry::Grant { resource: "data".into(), entry }));
    }

    /// Applies an entry of the current holder, if there is one.
    fn as_holder(&mut self, name: &str, entry: impl FnOnce(HolderClaim) -> GrantEntry) {
        let Some(record) = self.state.grants.record(name) else { return };
        let Some(holder) = &record.holder else { return };
        let claim = HolderClaim { epoch: record.epoch, incarnation: holder.incarnation, version: record.version };
        self.apply(&Entry::Grant { resource: name.into(), entry: entry(claim) });
    }

    fn in_sync(&self, name: &str) -> Vec<&str> {
        self.state.members.keys().map(String::as_str).filter(|node| is_in_sync(&self.state, name, node)).collect()
    }

    /// Adds a finished snapshot with a part on each of `nodes`.
    fn add_snapshot(&mut self, name: &str, snapshot: &str, nodes: &[&str]) {
        let add = |edit: &mut Edit<'_>, _: &NodeOffers| {
            let part = |node: &&str| {
                (
                    (*node).to_owned(),
                    SnapshotPart { disk: edit.new_disk(name, DEFAULT_POOL), is_ready: true, ..SnapshotPart::default() },
                )
            };
            let parts = nodes.iter().map(part).collect();
            let volume = edit.volume(name)?;
            let record = Snapshot { size: volume.size, state: SnapshotState::Taken, parts, ..Snapshot::default() };
            volume.snapshots.insert(snapshot.into(), record);
            Ok(())
        };
        self.edit(add).unwrap();
    }

    /// The ids of the bans that the scheduler gets.
    fn bans(&self) -> Vec<String> {
        crate::scheduler::effective::configuration(&self.state)
            .locations
            .into_iter()
            .map(|location| location.id)
            .collect()
    }
}
