//! The committed log, and the checks of its entries: C1, C8 and C11 of `docs/dev/grants.md`, M1 and M2.

use std::ops::Deref;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use shimai_cluster::catalog::{Edit, GrantChange};
use shimai_cluster::grants::{CopyRecord, GrantEntry, Record};
use shimai_cluster::state::{ClusterState, Entry};
use shimai_cluster::status::Timestamp;
use shimai_model::copies::CopyGenerations;

use super::disks::base_generation;
use super::operator::Desired;
use super::profile::{Origin, Profile};
use super::simulation::{HostId, NAMES, RESOURCE, Simulation, host_of};
use crate::member::log::{CommittedLog, describe_entry};
use crate::member::raft::{Payload, Raft};

#[derive(Default)]
pub(super) struct Log {
    committed: CommittedLog,
    /// The resource that the other fields are about.
    pub(super) resource: &'static str,
    /// The in-sync set in the last state.
    pub(super) members: Vec<HostId>,
    /// The generations in the last state, once the resource follows the multi-copy rules.
    pub(super) generations: Option<CopyGenerations>,
    /// The host of the latest grant, also after its release.
    last_holder: Option<HostId>,
}

/// The entry that applies `changes` to the resource's grant record, as the catalog would.
pub(super) fn grant_changes(state: &ClusterState, changes: impl IntoIterator<Item = GrantChange>) -> Entry {
    let mut edit = Edit::new(state, Timestamp(0), 1);
    changes.into_iter().for_each(|change| edit.change_grant(RESOURCE, change));
    edit.into_entry(state.catalog.version + 1, NAMES[0]).expect("the edit changes a grant record")
}

impl Deref for Log {
    type Target = CommittedLog;

    fn deref(&self) -> &CommittedLog {
        &self.committed
    }
}

impl Log {
    /// Creates the log of a founded and configured cluster.
    pub(super) fn new(profile: &Profile, desired: Desired) -> Self {
        let has_arbiter = profile.set.hosts.len() == 2 && !desired.has_spare && !profile.has_operations();
        let committed = CommittedLog::new(&NAMES[..profile.hosts], profile.hosts, has_arbiter.then_some(2));
        let mut log = Self { committed, resource: RESOURCE, ..Self::default() };
        if profile.has_operations() {
            log.committed.append(super::operations::first_transaction(log.committed.state()));
            return log;
        }
        let nodes = profile.set.copies().filter(|(_, it)| it.site == 0).map(|(node, _)| node.to_owned()).collect();
        let seed = GrantChange::Seed { nodes, generation: base_generation(profile) };
        let set_copies = GrantChange::SetCopies { set: profile.set.clone() };
        let changes = match profile.origin {
            Origin::Seeded => vec![seed, set_copies],
            Origin::Blank => vec![GrantChange::Clear, set_copies],
            Origin::Pair => vec![seed],
        };
        log.committed.append(grant_changes(log.committed.state(), changes));
        log.committed.append(desired.entry(log.committed.state()));
        log.refresh();
        log
    }

    pub(super) fn swap_resource(&mut self, other: &mut Self) {
        std::mem::swap(self, other);
        std::mem::swap(&mut self.committed, &mut other.committed);
    }

    fn refresh(&mut self) {
        self.members = self.record().counted.keys().map(|node| host_of(node)).collect();
        self.generations = self.copies().map(|copies| copies.generations(self.record()));
    }

    pub(super) fn record(&self) -> &Record {
        record_in(self.state(), self.resource)
    }

    pub(super) fn copies(&self) -> Option<&CopyRecord> {
        self.state().grants.copies(self.resource)
    }

    pub(super) fn holder(&self) -> Option<HostId> {
        self.record().holder.as_ref().map(|holder| host_of(&holder.node))
    }
}

fn record_in<'a>(state: &'a ClusterState, resource: &str) -> &'a Record {
    static NO_VOLUME: LazyLock<Record> = LazyLock::new(Record::default);
    state.grants.record(resource).unwrap_or(&NO_VOLUME)
}

impl Simulation {
    /// Extends the log with a member's newly committed entries, and checks them.
    pub(super) fn on_committed(&mut self, raft: &Raft) {
        if self.log.differs_from(raft) {
            self.fail("C11", "two members have committed different entries");
        }
        while self.log.len() < raft.committed {
            let slot = &raft.store.log[self.log.len()];
            let before = Arc::clone(self.log.state());
            let (true, Payload::Command(entry)) = (self.log.committed.apply(Rc::clone(slot)), &slot.payload) else {
                continue;
            };
            self.note(|| format!("LOG {}", describe_entry(entry)));
            self.for_each_resource(|sim| {
                if sim.profile.has_operations() && before.catalog.version != sim.log.state().catalog.version {
                    sim.on_catalog_changed(&before);
                }
                if record_in(&before, sim.resource).version != sim.log.record().version {
                    sim.log.refresh();
                    sim.on_record_changed(&before, entry);
                }
            });
        }
    }

    fn on_record_changed(&mut self, before: &ClusterState, entry: &Entry) {
        let state = Arc::clone(self.log.state());
        let old = record_in(before, self.resource);
        let new = record_in(&state, self.resource);
        let number = self.log.copies().map(|copies| copies.number);
        self.note(|| format!("RECORD epoch {} number {number:?} in sync {:?}", new.epoch, new.counted.keys()));
        match entry {
            Entry::Grant { entry: GrantEntry::Grant { grantee, .. }, .. } => self.check_grant(old, &grantee.node),
            Entry::Grant { entry: GrantEntry::Force { grantee, lost, .. }, .. } => {
                self.note_discarded(lost);
                self.check_lease_has_expired(old);
                self.on_forced(host_of(&grantee.node));
            }
            Entry::Grant { entry: GrantEntry::Drop { node, .. }, .. } if old.counted.contains_key(node) => {
                self.check_drop(before, node);
            }
            Entry::Grant { entry: GrantEntry::AddInSync { replica, .. }, .. } => {
                self.count("copies added to the in-sync set");
                self.hosts[host_of(&replica.node)].excuses.on_counted(replica.incarnation.counter);
            }
            _ => {}
        }
        let merge_epoch = |state: &ClusterState| state.grants.copies(self.resource).map_or(0, |it| it.merge_epoch);
        if merge_epoch(&state) > merge_epoch(before) {
            self.count("slot merges");
        }
        self.log.last_holder = self.log.holder().or(self.log.last_holder);
        self.note_members();
        self.check_members();
        self.check_attachment();
        self.maybe_trigger_fault(150);
    }

    /// C8: only a member of the in-sync set, a diskless host or the previous holder gets a grant, and epochs grow by one.
    fn check_grant(&mut self, before: &Record, node: &str) {
        self.count(if before.holder.is_some() { "failovers" } else { "grants after a release" });
        self.check_lease_has_expired(before);
        if self.profile.has_operations() && self.log.copies().is_none() {
            // The replica of a pair does not report its source.
            self.give_up_lost_writes(host_of(node));
        }
        let is_diskless = self.log.copies().and_then(|it| it.set.hosts.get(node)).is_some_and(|it| it.is_diskless);
        if !before.counted.contains_key(node) && !is_diskless {
            self.count(super::restarts::GRANTS_BEHIND);
            if self.log.last_holder != Some(host_of(node)) {
                self.fail("C8", format_args!("{node} is granted the resource outside the in-sync set"));
            }
        }
        if self.log.record().epoch != before.epoch + 1 {
            self.fail("C8", format_args!("a grant does not directly follow grant {}", before.epoch));
        }
    }

    /// C1: no grant is committed while the previous holder's lease is valid.
    fn check_lease_has_expired(&mut self, before: &Record) {
        let Some(host) = before.holder.as_ref().map(|holder| host_of(&holder.node)) else { return };
        let permit = self.hosts[host].replica.as_ref().and_then(|replica| replica.permit.as_ref());
        let is_valid = permit.is_some_and(|it| it.epoch == before.epoch && self.clock(host) < it.ends);
        if is_valid && self.log.holder() != Some(host) {
            self.fail("C1", format_args!("{} is replaced while its lease is valid", NAMES[host]));
        }
    }

    /// M1: no `Drop` goes below the minimum, unless that copy has lost its data. M2: while nothing fails, a copy is
    /// dropped only if it leaves and its replacement is in the in-sync set.
    fn check_drop(&mut self, before: &ClusterState, node: &str) {
        let (Some(copies), Some(holder)) = (before.grants.copies(self.resource), self.log.holder()) else { return };
        self.count("copies dropped from the in-sync set");
        let site = copies.set.site_of(NAMES[holder]).expect("the holder is a host of the resource");
        let minimum = if copies.is_minimum_waived { 1 } else { copies.set.minimum(site) };
        if self.log.members.len() < minimum && !self.hosts[host_of(node)].excuses.has_lost_disk {
            self.fail("M1", format_args!("dropping {node} leaves fewer than {minimum} copies"));
        }
        let entry = &copies.set.hosts[node];
        let is_replaced =
            entry.replaced_by.as_ref().is_some_and(|new| record_in(before, self.resource).counted.contains_key(new));
        // A node that joins the cluster late at the first start is dropped like a failed one.
        let has_begun = self.faults.injected > 0;
        if has_begun && self.profile.is_fault_free() && !entry.is_leaving && !is_replaced {
            self.fail("M2", format_args!("{node} is dropped although it is healthy and has no replacement"));
        }
    }
}
