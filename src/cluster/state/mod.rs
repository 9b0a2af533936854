//! The replicated cluster state, which is built by applying the entries of the Raft log.
//!
//! Every member applies the same entries in the same order and reaches the same state. An entry's preconditions are
//! checked only here, because much can change between its proposal and its commit. Times in entries come from a
//! member's wall clock. They are used for display and for expiring failures, never for protecting data.
//!
//! `manager::consensus` orders the entries, and `scheduler` decides what to do in a state.

pub(crate) mod catalog;
pub mod changes;
pub mod differences;
pub(crate) mod grants;
pub mod history;
pub mod planned_stop;
mod restart_window;
pub mod storage;
pub mod stored;
pub mod timeline;
pub mod timeouts;
pub mod voting;
pub mod writer;

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::configuration::Configuration;
use super::status::{NodeStatus, Status, Timestamp};
use catalog::Catalog;
use catalog::transaction::{NewRevision, Transaction};
use changes::{ChangeJournal, ChangedKey};
use grants::{CopyEntry, GrantEntry, GrantLedger, GrantRefusal};
use history::Report;
use shimai_model::lookup::Object;
pub use shimai_model::member::{Incarnation, MembershipEpoch};
use shimai_model::mutants::Mutant;
use timeline::{FencingProgress, Timeline};

/// The number of configuration revisions that are kept.
const REVISIONS_MAX: usize = 100;

/// The maximum number of votes of one member. Each vote costs one more message whenever the leader sends.
pub const VOTES_MAX: usize = 8;

/// Identifies the leader that wrote an entry. Some entries are void unless a specific leader wrote them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaderId {
    /// The leader's Raft term.
    pub term: u64,
    /// The leader's member number.
    pub member: u64,
}

/// Whether a member is a node or an arbiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberKind {
    /// A node, which votes and runs services.
    Node,
    /// An arbiter, which only votes and stores the cluster log.
    Arbiter,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's number in the log. It is never reused.
    pub number: u64,
    /// Whether the member is a node or an arbiter.
    pub kind: MemberKind,
    /// The member's addresses, in order of preference.
    pub addresses: Vec<SocketAddr>,
    /// The SHA-256 fingerprint of the member's certificate, in hexadecimal.
    pub fingerprint: String,
    /// The latest known incarnation of the member's daemon.
    pub incarnation: Option<Incarnation>,
}

/// One revision of the configuration, with the change that produced it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// The revision's number.
    pub number: u64,
    /// When the change was made.
    pub at: Timestamp,
    /// The user who made the change, and on which node.
    pub by: String,
    /// The command or a description of the change.
    pub sentence: String,
    /// The complete configuration after the change.
    pub configuration: Configuration,
}

/// The complete replicated state of the cluster, which is the same on every member. [`stored`] serializes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// The cluster's name.
    pub name: String,
    /// The current voter-set epoch.
    pub membership_epoch: MembershipEpoch,
    /// Members by name.
    pub members: BTreeMap<String, Member>,
    /// Members that are about to leave. They keep their vote until the removal is committed.
    pub leaving: BTreeSet<String>,
    /// The votes that an operator has set. [`crate::state::voting`] chooses those of the other members.
    pub votes: BTreeMap<String, usize>,
    /// The highest member number ever assigned.
    pub last_number: u64,
    /// The recent configuration revisions, oldest first. They are large and immutable, so the copies of the state that
    /// readers get share them.
    pub revisions: Vec<Arc<Revision>>,
    /// The status of the nodes, with their operation history.
    pub status: Status,
    /// The grant record of each replicated resource.
    pub grants: GrantLedger,
    /// The pools and volumes. The copies of the state that readers get share it.
    pub catalog: Arc<Catalog>,
    /// The highest catalog level that a transaction has asked for; 0 if none has. See [`required_level`](Self::required_level).
    pub level: u32,
    /// For two-node failover, the incarnations of both voters that agreed that either may continue alone. Cleared when
    /// a daemon restarts.
    pub armed: BTreeMap<String, Incarnation>,
    /// The recent cluster events, for display.
    pub timeline: Timeline,
    /// The keys that the latest entries have changed. They are neither stored nor compared.
    pub changes: ChangeJournal,
}

/// An entry of the cluster log: one change to the cluster state.
///
/// It does not implement `Serialize`: the log has it as a [`stored::StoredEntry`], which also encodes the skipped variants.
#[expect(clippy::large_enum_variant, reason = "a few thousand are in memory at most")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Entry {
    /// Creates the cluster. This is the first entry.
    Found {
        /// The cluster's name.
        name: String,
        /// The first voter-set epoch.
        #[serde(rename = "charter")]
        membership_epoch: MembershipEpoch,
    },
    /// Adds a member, or updates its addresses or certificate.
    Admit {
        /// The member's name.
        node: String,
        /// The member's number, kind, addresses and certificate.
        member: Member,
    },
    /// Starts the permanent removal of a member. The leader removes its vote, and then proposes `Dismiss`.
    Leave {
        /// The member's name.
        node: String,
    },
    /// Completes the removal of a member that no longer has a vote.
    Dismiss {
        /// The member's name.
        node: String,
    },
    /// Sets a member's number of votes. The leader then changes the voter set to match.
    Votes {
        /// The member's name.
        node: String,
        /// The number of votes, from 1 to [`VOTES_MAX`].
        votes: usize,
    },
    /// Records that a member's daemon has started.
    Start {
        /// The member's name.
        node: String,
        /// The daemon's new incarnation.
        incarnation: Incarnation,
    },
    /// Replaces the configuration with a new revision.
    Configure {
        /// The revision that the change is based on.
        from: u64,
        /// The new revision. Its number is assigned when the entry is applied.
        revision: Revision,
    },
    /// Updates the status of a node or a service.
    Report(Report),
    /// Records the progress of fencing for the timeline. Only [`Report::Fenced`] changes the status.
    Fencing(FencingProgress),
    /// Arms two-node failover: both voters agree that either may continue alone after it has fenced the other.
    Arm {
        /// The latest incarnation of each voter.
        starts: BTreeMap<String, Incarnation>,
    },
    /// Records that one voter continues alone, in a new voter-set epoch.
    Rewrite {
        /// The new voter-set epoch.
        #[serde(rename = "charter")]
        membership_epoch: MembershipEpoch,
        /// The other voter, if it was confirmed dead. Otherwise it may be alive, and is treated like any lost node.
        #[serde(default, alias = "lost")]
        dead: Option<String>,
    },
    /// Changes the grant record of a resource.
    Grant {
        /// The resource's name.
        resource: String,
        /// The change to the record.
        entry: GrantEntry,
    },
    /// Changes the catalog, and with a revision the configuration too.
    #[serde(skip)]
    Transaction {
        /// The proposing node. The log does not record it together with a revision, so it is then decoded as empty.
        proposer: String,
        /// The change. It can be large, so the clones of the entry share it.
        transaction: Arc<Transaction>,
        /// The new revision, after the number of the one that it is based on.
        revision: Option<Arc<NewRevision>>,
    },
    /// Changes the copy record of a multi-copy resource.
    #[serde(skip)]
    Copies {
        /// The proposing node.
        proposer: String,
        /// The resource's name.
        resource: String,
        /// The change to the record.
        entry: CopyEntry,
    },
    /// Records that a node holds no lease from before a change of the timeouts.
    #[serde(skip)]
    TimeoutsSettled {
        /// The node's name.
        node: String,
        /// The number of the change.
        number: u64,
    },
}

impl Entry {
    /// Whether the entry would change the cluster's timeouts. Such a transaction has no revision.
    #[must_use]
    pub fn changes_timeouts(&self) -> bool {
        matches!(self, Self::Transaction { transaction, revision: None, .. } if transaction.timeouts.is_some())
    }
}

/// Whether a node attribute has a reserved name, as a storage report or a stall does. Neither the scheduler nor alerts react to it.
#[must_use]
pub fn is_reserved_attribute(name: &str) -> bool {
    stored::is_command_attribute(name) || name == timeline::STALL_ATTRIBUTE || storage::resource_of(name).is_some()
}

/// Why an entry of the cluster log is refused and has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// The cluster was already created.
    #[error("this cluster is already named {0:?}")]
    Founded(String),
    /// There is no member of that name.
    #[error("there is no member {0:?}")]
    Unknown(String),
    /// The last remaining member cannot leave.
    #[error("{0} is the last remaining member; use `shimai cluster destroy` instead")]
    Last(String),
    /// The member was not asked to leave, so it may still have a vote.
    #[error("{0} has not been asked to leave")]
    Staying(String),
    /// The member number was already used.
    #[error("the member number {0} has already been used")]
    Number(u64),
    /// The entry names an incarnation other than the node's latest.
    #[error("{node} has restarted: its incarnation is {latest} instead of {found}")]
    OldStart {
        /// The node's name.
        node: String,
        /// The node's latest incarnation.
        latest: Incarnation,
        /// The incarnation in the entry.
        found: Incarnation,
    },
    /// The configuration has changed since the entry was proposed.
    #[error(
        "the configuration changed in the meantime: this change is based on revision {from}, but the latest is \
         {latest}"
    )]
    Revision {
        /// The revision that the change is based on.
        from: u64,
        /// The current revision.
        latest: u64,
    },
    /// The voter set was rewritten meanwhile.
    #[error("the membership epoch is {latest}, so {found} is not the next one")]
    #[serde(rename = "Charter")]
    MembershipEpoch {
        /// The number of the current voter-set epoch.
        latest: u64,
        /// The number of the voter-set epoch in the entry.
        found: u64,
    },
    /// The result comes from a node that was fenced or has left, so its services no longer run.
    #[error("{0} is not an active member")]
    Absent(String),
    /// The result is a duplicate, for example because it was proposed to two leaders.
    #[error("the entry was already applied")]
    Known,
    /// The grant record refused the entry.
    #[error(transparent)]
    Grant(#[from] GrantRefusal),
}

impl From<Refusal> for shimai_model::Error {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Unknown(node) => Object::Node.unknown(&node, std::iter::empty::<&str>()),
            other => Self::new(other.to_string()),
        }
    }
}

impl ClusterState {
    /// The current configuration; `None` before the first revision.
    #[must_use]
    pub fn configuration(&self) -> Option<&Configuration> {
        self.revisions.last().map(|revision| &revision.configuration)
    }

    /// The number of the current configuration revision; 0 before the first.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revisions.last().map_or(0, |revision| revision.number)
    }

    /// The catalog, which is copied first if another state shares it.
    pub(crate) fn catalog_mut(&mut self) -> &mut Catalog {
        Arc::make_mut(&mut self.catalog)
    }

    /// The catalog level that a member's program needs to apply this cluster's log. It is 0 without a catalog.
    #[must_use]
    pub fn required_level(&self) -> u32 {
        self.level.max(u32::from(self.catalog.version > 0))
    }

    /// The configured number of votes of a member; 1 by default.
    #[must_use]
    pub fn votes_of(&self, node: &str) -> usize {
        self.votes.get(node).copied().unwrap_or(1)
    }

    /// The latest known incarnation of a member's daemon.
    #[must_use]
    pub fn start_of(&self, node: &str) -> Option<Incarnation> {
        self.members.get(node)?.incarnation
    }

    /// How often a node has joined; `None` unless it is currently online with the incarnation `start`.
    #[must_use]
    pub fn joins_of(&self, node: &str, start: Incarnation) -> Option<u64> {
        let status = self.status.nodes.get(node)?;
        (status.is_member && status.daemon == Some(start)).then_some(status.joins)
    }

    /// The value of a transient node attribute.
    #[must_use]
    pub fn attribute(&self, node: &str, name: &str) -> Option<&str> {
        self.status.nodes.get(node)?.attributes.get(name).map(String::as_str)
    }

    /// Validates and applies an entry of the log. `by` is the leader that wrote it.
    ///
    /// # Errors
    /// If a precondition of the entry fails. The state is then unchanged.
    pub fn apply(&mut self, by: LeaderId, entry: &Entry) -> Result<(), Refusal> {
        self.apply_entry(by, entry)?;
        ChangedKey::of(entry).into_iter().for_each(|key| self.changes.record(key));
        Ok(())
    }

    fn apply_transaction(&mut self, transaction: &Transaction, revision: Option<&NewRevision>) -> Result<(), Refusal> {
        if !transaction.fits(self) {
            return Err(Refusal::Known);
        }
        transaction.leaving.iter().try_for_each(|node| self.check_removal(node))?;
        if let Some((from, mut revision)) = revision.cloned() {
            if let Some(kept) = transaction.kept_services {
                let whole =
                    self.configuration().and_then(|it| kept.restore(&it.services, &revision.configuration.services));
                revision.configuration.services = whole.ok_or(Refusal::Revision { from, latest: self.revision() })?;
            }
            self.configure(from, revision)?;
        }
        transaction.apply(self);
        Ok(())
    }

    fn apply_entry(&mut self, by: LeaderId, entry: &Entry) -> Result<(), Refusal> {
        match entry {
            Entry::Found { name, membership_epoch: epoch } => self.create(name, *epoch),
            Entry::Admit { node, member } => self.add_member(node, member),
            Entry::Leave { node } => self.begin_removal(node),
            Entry::Dismiss { node } => self.remove_member(node),
            Entry::Votes { node, votes } => self.set_votes(node, *votes),
            Entry::Start { node, incarnation } => self.record_start(node, *incarnation),
            Entry::Configure { from, revision } => self.configure(*from, revision.clone()),
            Entry::Report(report) => {
                self.validate_report(report)?;
                self.timeline.on_report(&self.status, report);
                let configuration = self.revisions.last().map(|revision| &revision.configuration);
                history::apply(&mut self.status, configuration, report);
                if let Some(configuration) = configuration.filter(|_| self.level >= catalog::MEMBERS_LEVEL) {
                    history::forget_deleted(&mut self.status, configuration, report);
                }
                planned_stop::end_cluster_stop_after_restart(self);
                Ok(())
            }
            Entry::Fencing(fencing) => {
                self.timeline.on_fencing(fencing);
                Ok(())
            }
            Entry::Arm { starts: incarnations } => self.arm(incarnations),
            Entry::Rewrite { membership_epoch: epoch, dead } => self.rewrite_voters(*epoch, dead.as_deref()),
            Entry::Grant { resource, entry } => self.apply_grant(by, resource, entry),
            Entry::Transaction { transaction, revision, .. } => {
                self.apply_transaction(transaction, revision.as_deref())
            }
            Entry::Copies { resource, entry, .. } => Ok(self.grants.apply_copy_entry(resource, entry)?),
            Entry::TimeoutsSettled { node, number } => self.settle_timeouts(node, *number),
        }
    }

    fn apply_grant(&mut self, by: LeaderId, resource: &str, entry: &GrantEntry) -> Result<(), Refusal> {
        // A node that was only cut off may still run the volume, on a disk that is too small or about to be deleted.
        if let GrantEntry::AddInSync { replica: grantee, .. } | GrantEntry::Force { grantee, .. } = entry
            && self.catalog.volumes.get(resource).is_some_and(|volume| volume.is_unprepared(&grantee.node))
            && !Mutant::CountUnpreparedCopy.active()
        {
            return Err(GrantRefusal::Unfit(grantee.node.clone()).into());
        }
        self.grants.apply(by, resource, entry, self.level, |node| self.members.get(node)?.incarnation)?;
        if let GrantEntry::Grant { grantee, .. } | GrantEntry::Force { grantee, .. } = entry {
            catalog::end_at_foreign_grant(self, resource, &grantee.node);
            catalog::end_at_lossy_grant(self, resource, &grantee.node, matches!(entry, GrantEntry::Force { .. }));
        }
        Ok(())
    }

    fn create(&mut self, name: &str, epoch: MembershipEpoch) -> Result<(), Refusal> {
        if self.membership_epoch != MembershipEpoch::default() {
            return Err(Refusal::Founded(self.name.clone()));
        }
        (self.name, self.membership_epoch) = (name.to_owned(), epoch);
        Ok(())
    }

    fn add_member(&mut self, node: &str, member: &Member) -> Result<(), Refusal> {
        let known = self.members.get(node).filter(|known| known.number == member.number);
        if known.is_none() && member.number <= self.last_number {
            return Err(Refusal::Number(member.number));
        }
        // A member that only changes its address has not restarted, and the entry's incarnation may be outdated.
        let incarnation = known.map_or(member.incarnation, |known| known.incarnation);
        if known.is_none() {
            self.leaving.remove(node);
        }
        self.last_number = self.last_number.max(member.number);
        self.members.insert(node.to_owned(), Member { incarnation, ..member.clone() });
        Ok(())
    }

    fn begin_removal(&mut self, node: &str) -> Result<(), Refusal> {
        self.check_removal(node)?;
        self.leaving.insert(node.to_owned());
        Ok(())
    }

    fn check_removal(&self, node: &str) -> Result<(), Refusal> {
        if !self.members.contains_key(node) {
            return Err(Refusal::Unknown(node.to_owned()));
        }
        if self.members.keys().all(|name| name == node || self.leaving.contains(name)) {
            return Err(Refusal::Last(node.to_owned()));
        }
        Ok(())
    }

    fn remove_member(&mut self, node: &str) -> Result<(), Refusal> {
        if !self.members.contains_key(node) {
            return Err(Refusal::Unknown(node.to_owned()));
        }
        if !self.leaving.remove(node) {
            return Err(Refusal::Staying(node.to_owned()));
        }
        self.members.remove(node);
        self.votes.remove(node);
        self.status.nodes.remove(node);
        Ok(())
    }

    fn set_votes(&mut self, node: &str, votes: usize) -> Result<(), Refusal> {
        if !self.members.contains_key(node) {
            return Err(Refusal::Unknown(node.to_owned()));
        }
        self.votes.insert(node.to_owned(), votes.clamp(1, VOTES_MAX));
        Ok(())
    }

    fn record_start(&mut self, node: &str, incarnation: Incarnation) -> Result<(), Refusal> {
        let member = self.members.get_mut(node).ok_or_else(|| Refusal::Unknown(node.to_owned()))?;
        if let Some(latest) = member.incarnation.filter(|latest| latest.counter >= incarnation.counter)
            && latest != incarnation
        {
            return Err(Refusal::OldStart { node: node.to_owned(), latest, found: incarnation });
        }
        if member.incarnation.replace(incarnation) != Some(incarnation) {
            self.armed.clear();
        }
        Ok(())
    }

    fn arm(&mut self, incarnations: &BTreeMap<String, Incarnation>) -> Result<(), Refusal> {
        for (node, found) in incarnations {
            let member = self.members.get(node).ok_or_else(|| Refusal::Unknown(node.clone()))?;
            let latest = member.incarnation.unwrap_or_default();
            if latest != *found {
                return Err(Refusal::OldStart { node: node.clone(), latest, found: *found });
            }
        }
        self.armed.clone_from(incarnations);
        Ok(())
    }

    fn rewrite_voters(&mut self, epoch: MembershipEpoch, dead: Option<&str>) -> Result<(), Refusal> {
        let latest = self.membership_epoch.number;
        if epoch.number != latest + 1 {
            return Err(Refusal::MembershipEpoch { latest, found: epoch.number });
        }
        self.membership_epoch = epoch;
        self.armed.clear();
        // Clear the dead node's status, so that the next plan does not fence it again.
        self.status.nodes.extend(dead.map(|node| (node.to_owned(), NodeStatus::default())));
        Ok(())
    }

    /// Refuses duplicate results, results from an old incarnation or an absent node, and the fencing of an incarnation
    /// whose successor has joined.
    fn validate_report(&self, report: &Report) -> Result<(), Refusal> {
        if let Report::Fenced { node, daemon: Some(found), .. } = report
            && let Some(latest) = self.start_of(node).filter(|latest| latest != found)
            && self.status.nodes.get(node).is_some_and(|known| known.daemon == Some(latest))
        {
            return Err(Refusal::OldStart { node: node.clone(), latest, found: *found });
        }
        let Report::Operation { node, incarnation, .. } = report else { return Ok(()) };
        if let Some(latest) = self.members.get(node).and_then(|member| member.incarnation)
            && latest != *incarnation
        {
            return Err(Refusal::OldStart { node: node.clone(), latest, found: *incarnation });
        }
        if !self.status.nodes.get(node).is_some_and(|node| node.is_member || node.is_expected) {
            return Err(Refusal::Absent(node.clone()));
        }
        if history::is_duplicate_or_stale(&self.status, report) { Err(Refusal::Known) } else { Ok(()) }
    }

    fn configure(&mut self, from: u64, revision: Revision) -> Result<(), Refusal> {
        let latest = self.revision();
        if from != latest {
            return Err(Refusal::Revision { from, latest });
        }
        self.add_revision(Arc::new(Revision { number: latest + 1, ..revision }));
        Ok(())
    }

    fn add_revision(&mut self, revision: Arc<Revision>) {
        self.changes.record(ChangedKey::Configuration);
        self.timeline.on_revision(&revision);
        self.revisions.push(revision);
        let surplus = self.revisions.len().saturating_sub(REVISIONS_MAX);
        self.revisions.drain(..surplus);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::status::OperationRecord;

    fn member(number: u64) -> Member {
        Member { number, kind: MemberKind::Node, addresses: Vec::new(), fingerprint: String::new(), incarnation: None }
    }

    fn apply_entry(state: &mut ClusterState, entry: Entry) -> Result<(), Refusal> {
        let before = state.clone();
        let result = state.apply(LeaderId::default(), &entry);
        assert!(result.is_ok() || *state == before, "a refused entry has changed something: {entry:?}");
        result
    }

    #[test]
    fn a_number_belongs_to_one_member_for_ever() {
        let mut state = ClusterState::default();
        let add_member = |node: &str, number| Entry::Admit { node: node.into(), member: member(number) };
        apply_entry(&mut state, add_member("a", 1)).unwrap();
        apply_entry(&mut state, add_member("a", 1)).unwrap();
        assert_eq!(apply_entry(&mut state, add_member("b", 1)), Err(Refusal::Number(1)));
        apply_entry(&mut state, add_member("b", 2)).unwrap();
        apply_entry(&mut state, Entry::Leave { node: "a".into() }).unwrap();
        apply_entry(&mut state, Entry::Dismiss { node: "a".into() }).unwrap();
        assert_eq!(apply_entry(&mut state, add_member("a", 1)), Err(Refusal::Number(1)));
        apply_entry(&mut state, add_member("a", 3)).unwrap();
    }

    #[test]
    fn member_is_dismissed_only_after_leave_and_the_last_one_cannot_leave() {
        let mut state = ClusterState::default();
        for (node, number) in [("a", 1), ("b", 2)] {
            apply_entry(&mut state, Entry::Admit { node: node.into(), member: member(number) }).unwrap();
        }
        let leave = |node: &str| Entry::Leave { node: node.into() };
        let remove_member = Entry::Dismiss { node: "a".into() };
        assert_eq!(apply_entry(&mut state, remove_member.clone()), Err(Refusal::Staying("a".into())));
        assert_eq!(apply_entry(&mut state, leave("c")), Err(Refusal::Unknown("c".into())));
        apply_entry(&mut state, leave("a")).unwrap();
        assert_eq!(apply_entry(&mut state, leave("b")), Err(Refusal::Last("b".into())));
        apply_entry(&mut state, remove_member).unwrap();
        assert_eq!((state.members.len(), state.leaving.len()), (1, 0));
    }

    #[test]
    fn voter_set_epoch_must_increase_by_one() {
        let mut state = ClusterState::default();
        apply_entry(
            &mut state,
            Entry::Found { name: "c".into(), membership_epoch: MembershipEpoch { number: 1, random: 5 } },
        )
        .unwrap();
        let rewrite = |number| Entry::Rewrite { membership_epoch: MembershipEpoch { number, random: 6 }, dead: None };
        apply_entry(&mut state, rewrite(2)).unwrap();
        assert_eq!(apply_entry(&mut state, rewrite(2)), Err(Refusal::MembershipEpoch { latest: 2, found: 2 }));
    }

    #[test]
    fn start_of_an_older_incarnation_is_refused() {
        let mut state = ClusterState::default();
        apply_entry(&mut state, Entry::Admit { node: "a".into(), member: member(1) }).unwrap();
        let start = |counter, random| Entry::Start { node: "a".into(), incarnation: Incarnation { counter, random } };
        apply_entry(&mut state, start(2, 7)).unwrap();
        apply_entry(&mut state, start(2, 7)).unwrap();
        assert!(
            matches!(apply_entry(&mut state, start(2, 8)), Err(Refusal::OldStart { .. })),
            "a clone of the machine is refused"
        );
        assert!(matches!(apply_entry(&mut state, start(1, 7)), Err(Refusal::OldStart { .. })));
        apply_entry(&mut state, start(3, 1)).unwrap();
        apply_entry(&mut state, Entry::Admit { node: "a".into(), member: member(1) }).unwrap();
        assert!(
            matches!(apply_entry(&mut state, start(2, 7)), Err(Refusal::OldStart { .. })),
            "the same incarnation at another address is refused"
        );
        apply_entry(&mut state, Entry::Admit { node: "a".into(), member: member(2) }).unwrap();
        apply_entry(&mut state, start(1, 1)).unwrap();
    }

    #[test]
    fn result_is_applied_once_and_only_from_the_latest_incarnation() {
        let mut state = ClusterState::default();
        apply_entry(&mut state, Entry::Admit { node: "a".into(), member: member(1) }).unwrap();
        let start = |counter| Incarnation { counter, random: 7 };
        apply_entry(&mut state, Entry::Start { node: "a".into(), incarnation: start(2) }).unwrap();
        let result = |counter, call| {
            let record = OperationRecord {
                call,
                operation: "monitor".into(),
                interval: std::time::Duration::from_secs(10),
                is_answered: true,
                code: 1,
                expected: 0,
                at: None,
                told: None,
                peer: None,
            };
            let node = "a".into();
            let service = "web".into();
            let incarnation = start(counter);
            Entry::Report(Report::Operation {
                node,
                service,
                incarnation,
                joins: None,
                ticket: None,
                record,
                reason: String::new(),
                took: Duration::ZERO,
            })
        };
        assert_eq!(apply_entry(&mut state, result(2, 5)), Err(Refusal::Absent("a".into())));
        apply_entry(&mut state, Entry::Report(Report::Joined { node: "a".into(), daemon: None, at: None })).unwrap();
        apply_entry(&mut state, result(2, 5)).unwrap();
        assert_eq!(apply_entry(&mut state, result(2, 5)), Err(Refusal::Known));
        assert!(matches!(apply_entry(&mut state, result(1, 9)), Err(Refusal::OldStart { .. })));
        apply_entry(&mut state, result(2, 6)).unwrap();
        assert_eq!(state.status.nodes["a"].failures[0].count, "2".parse().unwrap());
        apply_entry(&mut state, Entry::Report(Report::Fenced { node: "a".into(), daemon: None, at: Timestamp(1) }))
            .unwrap();
        assert_eq!(apply_entry(&mut state, result(2, 7)), Err(Refusal::Absent("a".into())));
    }

    #[test]
    fn late_fencing_report_does_not_clear_a_rejoined_node() {
        let mut state = ClusterState::default();
        apply_entry(&mut state, Entry::Admit { node: "a".into(), member: member(1) }).unwrap();
        let start = |counter| Incarnation { counter, random: 7 };
        apply_entry(&mut state, Entry::Start { node: "a".into(), incarnation: start(2) }).unwrap();
        apply_entry(&mut state, Entry::Report(Report::Joined { node: "a".into(), daemon: Some(start(2)), at: None }))
            .unwrap();
        let fenced = |counter| {
            Entry::Report(Report::Fenced { node: "a".into(), daemon: Some(start(counter)), at: Timestamp(1) })
        };
        assert!(matches!(apply_entry(&mut state, fenced(1)), Err(Refusal::OldStart { .. })));
        apply_entry(&mut state, fenced(2)).unwrap();
    }

    #[test]
    fn a_change_that_was_made_from_an_old_configuration_is_refused() {
        let mut state = ClusterState::default();
        let change = |from| {
            let configuration = Configuration::default();
            let by = "root".into();
            let description = "property set".into();
            Entry::Configure {
                from,
                revision: Revision { number: 0, at: Timestamp(0), by, sentence: description, configuration },
            }
        };
        apply_entry(&mut state, change(0)).unwrap();
        assert_eq!(apply_entry(&mut state, change(0)), Err(Refusal::Revision { from: 0, latest: 1 }));
        for from in 1..=REVISIONS_MAX as u64 {
            apply_entry(&mut state, change(from)).unwrap();
        }
        assert_eq!((state.revisions.len(), state.revision()), (REVISIONS_MAX, REVISIONS_MAX as u64 + 1));
    }
}
