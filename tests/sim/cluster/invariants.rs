//! The cluster's invariants, checked in addition to those of the pair. Their numbers come from `docs/dev/grants.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_cluster::grants::{self, Record};
use shimai_cluster::state::Entry;
use shimai_cluster::state::voting::VotingChange;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::faults::Fault;
use super::learners;
use super::operator::DesiredSettings;
use super::replica::RESOURCE;
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES, TRIO, host_of};
use crate::contents::CLIENT_BLOCKS;
use crate::member::log::{CommittedLog, describe_entry};
use crate::member::raft::{Payload, Raft};
use crate::profile::SECOND;

#[derive(Default)]
pub(crate) struct Invariants {
    /// For each grant epoch, the host and incarnation that replied to clients under it.
    served: BTreeMap<u64, (HostId, u64)>,
    /// Whether each replica has been Primary since it was last granted the volume.
    pub(crate) has_served: [bool; DATA],
    /// The log's length when `why` was last checked.
    pub(crate) explained: usize,
    pub(super) timeouts: super::timeouts::TimeoutHistory,
}

/// Creates the log of a founded and configured cluster.
pub(super) fn initial_log(hosts: usize, desired: DesiredSettings) -> CommittedLog {
    let mut log = CommittedLog::new(&NAMES[..hosts], hosts.min(TRIO), (hosts == TRIO).then_some(DATA));
    log.append(desired.entry(log.state()));
    if hosts > TRIO {
        let limit = VotingChange::Limit(Some(if hosts < 9 { 3 } else { 5 }));
        log.append(learners::voting_entry(log.state(), limit));
    }
    log
}

impl ClusterSimulation {
    pub(crate) fn record(&self) -> Option<&Record> {
        self.log.state().grants.record(RESOURCE)
    }

    pub(crate) fn is_in_sync_set(&self, host: HostId) -> bool {
        self.record().is_some_and(|record| record.counted.contains_key(NAMES[host]))
    }

    /// Extends the reference log with a member's newly committed entries, and checks them.
    pub(crate) fn on_committed(&mut self, raft: &Raft) {
        let known = self.log.len();
        let committed = raft.committed;
        if self.log.differs_from(raft) {
            self.fail("C11", format_args!("the logs diverge at entry {committed}"));
        }
        for slot in raft.store.log.iter().take(committed).skip(known) {
            if let Payload::Voters(voters) = &slot.payload {
                self.note(|| format!("LOG the voters are {voters:?}"));
                self.pair.count(learners::VOTER_CHANGES);
            }
            let before = self.record().cloned().unwrap_or_default();
            let (true, Payload::Command(entry)) = (self.log.apply(slot.clone()), &slot.payload) else {
                continue;
            };
            self.note(|| format!("LOG {}", describe_entry(entry)));
            self.check_timeouts();
            match entry {
                Entry::Arm { .. } if self.log.voters().len() != 2 => {
                    self.fail("C11", "a node without a vote may continue alone")
                }
                Entry::Grant { entry: grants::GrantEntry::Grant { expiry_checked_by: checked, .. }, .. }
                    if before.holder.is_some() && *checked != Some(slot.by) =>
                {
                    self.fail("C1", "a takeover relies on the clock of a leader that has not seen later renewals");
                }
                Entry::Grant { .. } => {
                    self.check_record(&before);
                    super::faults::maybe_trigger_fault(self);
                }
                _ => {}
            }
        }
    }

    /// Checks a change of the grant record. C8: only nodes in the in-sync set get a grant, and epochs grow by one. C1:
    /// no grant before the previous lease has expired.
    fn check_record(&mut self, before: &Record) {
        let after = self.record().cloned().unwrap_or_default();
        if let Some(holder) = after.holder.as_ref().filter(|_| after.epoch != before.epoch) {
            self.pair.count("grants");
            let other = 1 - host_of(&holder.node);
            self.invariants.has_served[1 - other] =
                self.pair.facts(1 - other, 0).is_some_and(|it| it.role == Role::Primary);
            if after.forced.len() > before.forced.len() {
                self.history.forced.push(self.order);
                self.pair.oracle.copies.iter_mut().for_each(|copies| copies[other].is_discarded = before.epoch > 0);
            } else if !before.counted.contains_key(&holder.node) {
                self.fail("C8", format_args!("{} was granted and did not count", holder.node));
            }
            if after.epoch != before.epoch + 1 {
                self.fail("C8", format_args!("grant {} follows {}", after.epoch, before.epoch));
            }
            let permit = self.hosts[other].replica.permit.as_ref().filter(|permit| permit.epoch == before.epoch);
            let left = permit.map_or(Duration::ZERO, |it| it.ends.since(self.clock(other)));
            if before.holder.is_some() && !left.is_zero() && self.is_reliable(other) {
                self.fail(
                    "C1",
                    format_args!("{} is replaced while its lease is valid for another {left:?}", NAMES[other]),
                );
            }
        }
        let counts = |record: &Record| after.holder.as_ref().is_some_and(|it| record.counted.contains_key(&it.node));
        if after.epoch == before.epoch && counts(&after) && !counts(before) {
            self.pair.count("own disks returned to the in-sync set");
        }
        self.check_in_sync_set();
    }

    /// C1: a replica that knows of a grant refuses connections from the holder of an earlier one.
    pub(crate) fn check_seal(&mut self) {
        let states =
            [0, 1].map(|host| self.pair.facts(host, 0).map_or(ConnectionState::StandAlone, |it| it.connection));
        for (host, state) in states.into_iter().enumerate() {
            let [now, then] = self.hosts[host].replica.epochs;
            let (_, floor) = self.hosts[1 - host].replica.epochs[1];
            if state < ConnectionState::WfReportParams {
                self.hosts[host].replica.epochs[1] = now;
            } else if states.iter().all(|it| it.is_connected()) && now == then && now.0.is_some_and(|held| held < floor)
            {
                self.fail("C1", format_args!("{} is admitted with a grant older than {floor}", NAMES[host]));
            }
        }
    }

    /// C9: a comparison of generations never makes the only copy in the in-sync set a resync target.
    ///
    /// The resync of space that a resize adds is not decided by generations, and overwrites no earlier data.
    pub(crate) fn check_source(&mut self) {
        let Some(host) = (0..DATA).find(|host| self.is_in_sync_set(*host) && !self.is_in_sync_set(1 - host)) else {
            return;
        };
        let is_target = |volume| {
            self.pair.facts(host, volume).is_some_and(|it| it.connection == ConnectionState::SyncTarget)
                && !self.pair.invariants.receives_added_space[volume][host]
        };
        if (0..self.pair.volumes()).any(is_target) {
            self.fail(
                "C9",
                format_args!("{} is in the in-sync set but is resynced from a copy that is not", NAMES[host]),
            );
        }
    }

    /// G8: the host has just refused its peer's generation. The holder must accept a copy of the in-sync set.
    pub(crate) fn check_refusal(&mut self, host: HostId) {
        let epoch = self.record().map(|record| record.epoch);
        let permit = self.hosts[host].replica.permit.as_ref().filter(|permit| Some(permit.epoch) == epoch);
        // The replica learns late that its peer has joined the set.
        let knows_peer = permit.is_some_and(|permit| permit.counted.contains(NAMES[1 - host]));
        let is_serving = self.pair.nodes[host].process.as_ref().is_some_and(|it| it.resource.tenure().is_some());
        let is_good = |volume| self.pair.facts(1 - host, volume).is_some_and(|it| it.disk >= DiskState::Outdated);
        // `primary --force` begins an unrelated generation before its grant.
        let may_be_forced = self.profile.faults.iter().any(|(fault, _)| *fault == Fault::Force);
        let is_usable = self.is_in_sync_set(1 - host) && (0..self.pair.volumes()).all(is_good) && !may_be_forced;
        if knows_peer && is_serving && is_usable {
            self.fail("G8", format_args!("{} refuses a peer that is in the in-sync set", NAMES[host]));
        }
    }

    /// C7: every copy in the in-sync set has all acknowledged writes.
    fn check_in_sync_set(&mut self) {
        let counts = |host: &HostId| self.is_in_sync_set(*host);
        let lacks = |(host, volume): (HostId, usize)| {
            let views = [0, 1].map(|on| &self.pair.nodes[on].disks[volume].view);
            let is_discarded = self.pair.oracle.copies[volume][1 - host].is_discarded;
            Some((host, *self.pair.oracle.exclusive(volume, 1 - host, views).first().filter(|_| !is_discarded)?))
        };
        let mut copies = (0..DATA).filter(counts).flat_map(|host| (0..self.pair.volumes()).map(move |it| (host, it)));
        if let Some((host, (sector, id))) = copies.find_map(lacks) {
            self.fail("C7", format_args!("{} is in the in-sync set but lacks w{id} in sector {sector}", NAMES[host]));
        }
    }

    /// Checks a successful reply, and returns the replica's tenure. C1: the replica has a valid lease for the latest
    /// grant. C8: no other process has served under that grant.
    pub(crate) fn check_reply(&mut self, host: HostId) -> u64 {
        self.pair.count("requests answered");
        let name = NAMES[host];
        let by = (host, self.hosts[host].starts);
        let permit = self.hosts[host].replica.permit.as_ref().filter(|permit| self.clock(host) < permit.ends);
        let Some((epoch, tenure)) = permit.map(|permit| (permit.epoch, permit.tenure)) else {
            self.fail("C1", format_args!("{name} replies without a lease"));
            return 0;
        };
        if *self.invariants.served.entry(epoch).or_insert(by) != by {
            self.fail("C8", format_args!("{name} serves under another node's grant {epoch}"));
        }
        if self.record().is_some_and(|record| record.epoch > epoch) && self.is_reliable(host) {
            self.fail("C1", format_args!("{name} replies under superseded grant {epoch}"));
        }
        self.check_in_sync_set();
        tenure
    }

    /// C12: returns the reason why the cluster has not recovered yet. Recovered means that one node serves and has the
    /// virtual IP, both are in the in-sync set, and all clients get replies.
    pub(crate) fn recovery_blocker(&self) -> Option<&'static str> {
        let Some(record) = self.record() else { return Some("no grant was ever issued") };
        let Some(holder) = record.holder.as_ref().map(|it| host_of(&it.node)) else {
            return Some("no node holds the grant");
        };
        let serves = |host| self.pair.facts(host, 0).is_some_and(|facts| facts.role == Role::Primary);
        let has_address = |host: HostId| self.hosts[host].address_until > self.now;
        let is_in_sync = |volume| self.pair.facts(holder, volume).is_some_and(|facts| facts.is_in_sync());
        // In a cluster with learners, C19 checks the members that run.
        let is_idle = |host: &super::simulation::Host| {
            host.process.as_ref().map_or(self.profile.members.is_some(), |it| it.controller.work().doing.is_empty())
        };
        let invariants = [
            (serves(holder), "the holder does not serve"),
            (!serves(1 - holder), "both are Primary"),
            (self.clients.iter().all(|it| self.now < it.replied_at + 2 * SECOND), "clients wait"),
            ((0..self.pair.volumes()).all(is_in_sync), "the copies are not in sync"),
            (self.pair.operator.to_grow.is_empty(), "a volume does not grow"),
            (record.counted.len() == DATA, "not everybody counts"),
            (has_address(holder) && !has_address(1 - holder), "the address is not where it belongs"),
            (self.desired.is_applied(self.log.state()) && self.hosts.iter().all(is_idle), "plans do not end"),
        ];
        invariants.into_iter().find(|(holds, _)| !holds).map(|(_, what)| what)
    }

    pub(crate) fn check_history(&mut self) {
        if let Err(what) = (0..CLIENT_BLOCKS).try_for_each(|block| self.history.judge(block)) {
            self.fail("linearizability", what);
        }
    }
}
