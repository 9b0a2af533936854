//! What all members agree on: the state that the replicated log builds, entry by entry.
//!
//! Every member applies the same entries in the same order and comes to the same state; whether an entry still holds is judged
//! here and nowhere else, since much may have happened between proposing and committing it. Times in entries are what a member's
//! calendar said, for people and for forgetting failures; nothing that guards data looks at them.
//!
//! Not here: agreeing on the order (`manager::consensus`), what should follow from the state (`schedule`).

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::configuration::Configuration;
use super::grants;
use super::history::{self, Report};
use super::status::{Moment, NodeStatus, Status};
use super::timeline::{Fencing, Timeline};
pub use shimai_model::member::{Charter, Incarnation};

/// Revisions of the configuration that are kept.
const REVISIONS_MAX: usize = 100;

/// Votes of one member at most: each costs a message whenever the leader speaks.
pub const VOTES_MAX: usize = 8;

/// The leader that has written an entry: an entry whose writer has lost the lead meanwhile may have to be void.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaderId {
    /// Its term.
    pub term: u64,
    /// Its number.
    pub member: u64,
}

/// What a member is there for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberKind {
    /// Runs services.
    Node,
    /// Votes and remembers.
    Arbiter,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its number in the log; never given to another.
    pub number: u64,
    /// What it is there for.
    pub kind: MemberKind,
    /// Where it is reached, the best way first.
    pub addresses: Vec<SocketAddr>,
    /// SHA-256 of its certificate, in hexadecimal.
    pub fingerprint: String,
    /// Its latest start that is known.
    pub incarnation: Option<Incarnation>,
}

/// A change of the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// Its number.
    pub number: u64,
    /// When.
    pub at: Moment,
    /// Who, and on which node.
    pub by: String,
    /// What was typed.
    pub sentence: String,
    /// What holds since.
    pub configuration: Configuration,
}

/// Everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    /// The cluster's name.
    pub name: String,
    /// The history of the voter set.
    pub charter: Charter,
    /// Members by name.
    pub members: BTreeMap<String, Member>,
    /// Members that are about to leave: they have a vote until the others have agreed to do without it.
    pub leaving: BTreeSet<String>,
    /// How many votes those members are to have that have more than one.
    #[serde(default)]
    pub votes: BTreeMap<String, usize>,
    /// The highest number that a member ever had.
    pub last_number: u64,
    /// The configuration and what it was before, the latest last. A state is copied for everybody who looks at it while it goes on;
    /// these are the bulk of it, and never change.
    #[serde(with = "super::shared")]
    pub revisions: Vec<Arc<Revision>>,
    /// What became of every operation.
    pub status: Status,
    /// Who may write.
    pub grants: grants::Ledger,
    /// Of two voters without a third: the start of each daemon in which both have agreed that one may go on without the other. Every
    /// later start ends that.
    pub armed: BTreeMap<String, Incarnation>,
    /// What has happened, for people.
    #[serde(default)]
    pub timeline: Timeline,
}

/// A change, as it stands in the log.
#[expect(clippy::large_enum_variant, reason = "a few thousand are in memory at most")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// The first entry of all.
    Found {
        /// The cluster's name.
        name: String,
        /// The history that begins.
        charter: Charter,
    },
    /// A member is taken in, or has another address or certificate.
    Admit {
        /// Its name.
        node: String,
        /// What it is.
        member: Member,
    },
    /// A member is to leave for good. Whoever leads takes its vote away, and then dismisses it.
    Leave {
        /// Its name.
        node: String,
    },
    /// A member that was to leave has no vote any more, and is forgotten.
    Dismiss {
        /// Its name.
        node: String,
    },
    /// A member is to have so many votes. Whoever leads sees to it.
    Votes {
        /// Its name.
        node: String,
        /// From 1 to [`VOTES_MAX`].
        votes: usize,
    },
    /// A daemon has started.
    Start {
        /// Where.
        node: String,
        /// Which start.
        incarnation: Incarnation,
    },
    /// There is a new configuration.
    Configure {
        /// The revision that it was made from.
        from: u64,
        /// What holds from now on; its number is given here.
        revision: Revision,
    },
    /// Something happened to a node or a service.
    Report(Report),
    /// Somebody cuts a node off. Only people care, until it is [`Report::Fenced`].
    Fencing(Fencing),
    /// Two voters agree that one may go on alone once the other's run has been ended.
    Arm {
        /// The latest start of each one's daemon.
        starts: BTreeMap<String, Incarnation>,
    },
    /// A voter goes on alone: the history of the voter set begins anew.
    Rewrite {
        /// The new one.
        charter: Charter,
        /// The other one, if its run was ended for that. Else it may live, and is lost like any other node.
        #[serde(default, alias = "lost")]
        dead: Option<String>,
    },
    /// Who may write.
    Grant {
        /// To which resource.
        resource: String,
        /// What changes.
        entry: grants::Entry,
    },
}

/// Why an entry has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// The log has begun.
    #[error("this cluster is already named {0:?}")]
    Founded(String),
    /// Nobody has that name.
    #[error("there is no member {0:?}")]
    Unknown(String),
    /// Nobody would be left.
    #[error("{0} is the last remaining member; use `shimai cluster destroy` instead")]
    Last(String),
    /// It may still have a vote.
    #[error("{0} has not been asked to leave")]
    Staying(String),
    /// The number was another member's.
    #[error("the member number {0} has already been used")]
    Number(u64),
    /// A later start is known.
    #[error("{node} has restarted: its incarnation is {latest} instead of {found}")]
    OldStart {
        /// Which node.
        node: String,
        /// The latest start.
        latest: Incarnation,
        /// The one that spoke.
        found: Incarnation,
    },
    /// Somebody else has changed the configuration meanwhile.
    #[error(
        "the configuration changed in the meantime: this change is based on revision {from}, but the latest is \
         {latest}"
    )]
    Revision {
        /// What the change was made from.
        from: u64,
        /// What there is.
        latest: u64,
    },
    /// The voter set was rewritten meanwhile.
    #[error("the membership epoch is {latest}, so {found} is not the next one")]
    Charter {
        /// The number that holds.
        latest: u64,
        /// The number that was to follow.
        found: u64,
    },
    /// A result from a node that was fenced or has left: what it ran does not run any more.
    #[error("{0} is not an active member")]
    Absent(String),
    /// The same result was reported before: it may have been proposed to two leaders.
    #[error("the entry was already applied")]
    Known,
    /// Who may write is another matter.
    #[error(transparent)]
    Grant(#[from] grants::Refusal),
}

impl ClusterState {
    /// The configuration that holds.
    #[must_use]
    pub fn configuration(&self) -> Option<&Configuration> {
        self.revisions.last().map(|revision| &revision.configuration)
    }

    /// The number of the configuration that holds; 0 before the first.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revisions.last().map_or(0, |revision| revision.number)
    }

    /// How many votes a member is to have.
    #[must_use]
    pub fn votes_of(&self, node: &str) -> usize {
        self.votes.get(node).copied().unwrap_or(1)
    }

    /// The latest start of a member's daemon that is known.
    #[must_use]
    pub fn start_of(&self, node: &str) -> Option<Incarnation> {
        self.members.get(node)?.incarnation
    }

    /// How often a node has joined, if this start of its daemon takes part.
    #[must_use]
    pub fn joins_of(&self, node: &str, start: Incarnation) -> Option<u64> {
        let status = self.status.nodes.get(node)?;
        (status.is_member && status.daemon == Some(start)).then_some(status.joins)
    }

    /// What is said about a node until it leaves.
    #[must_use]
    pub fn attribute(&self, node: &str, name: &str) -> Option<&str> {
        self.status.nodes.get(node)?.attributes.get(name).map(String::as_str)
    }

    /// Follows an entry of the log; `by` is the leader that wrote it.
    ///
    /// # Errors
    /// If it does not fit what holds now; then nothing has changed.
    pub fn apply(&mut self, by: LeaderId, entry: &Entry) -> Result<(), Refusal> {
        match entry {
            Entry::Found { name, charter } => self.found(name, *charter),
            Entry::Admit { node, member } => self.admit(node, member),
            Entry::Leave { node } => self.leave(node),
            Entry::Dismiss { node } => self.dismiss(node),
            Entry::Votes { node, votes } => self.weigh(node, *votes),
            Entry::Start { node, incarnation } => self.start(node, *incarnation),
            Entry::Configure { from, revision } => self.configure(*from, revision),
            Entry::Report(report) => {
                self.judge(report)?;
                self.timeline.on_report(&self.status, report);
                let configuration = self.revisions.last().map(|revision| &revision.configuration);
                history::apply(&mut self.status, configuration, report);
                Ok(())
            }
            Entry::Fencing(fencing) => {
                self.timeline.on_fencing(fencing);
                Ok(())
            }
            Entry::Arm { starts } => self.arm(starts),
            Entry::Rewrite { charter, dead } => self.rewrite(*charter, dead.as_deref()),
            Entry::Grant { resource, entry } => {
                let latest = |node: &str| self.members.get(node)?.incarnation;
                Ok(self.grants.apply(by, resource, entry, latest)?)
            }
        }
    }

    fn found(&mut self, name: &str, charter: Charter) -> Result<(), Refusal> {
        if self.charter != Charter::default() {
            return Err(Refusal::Founded(self.name.clone()));
        }
        (self.name, self.charter) = (name.to_owned(), charter);
        Ok(())
    }

    fn admit(&mut self, node: &str, member: &Member) -> Result<(), Refusal> {
        let known = self.members.get(node).filter(|known| known.number == member.number);
        if known.is_none() && member.number <= self.last_number {
            return Err(Refusal::Number(member.number));
        }
        // Whoever only moves has not started anew; what the entry says of that may be old.
        let incarnation = known.map_or(member.incarnation, |known| known.incarnation);
        if known.is_none() {
            self.leaving.remove(node);
        }
        self.last_number = self.last_number.max(member.number);
        self.members.insert(node.to_owned(), Member { incarnation, ..member.clone() });
        Ok(())
    }

    fn leave(&mut self, node: &str) -> Result<(), Refusal> {
        if !self.members.contains_key(node) {
            return Err(Refusal::Unknown(node.to_owned()));
        }
        if self.members.keys().all(|name| name == node || self.leaving.contains(name)) {
            return Err(Refusal::Last(node.to_owned()));
        }
        self.leaving.insert(node.to_owned());
        Ok(())
    }

    fn dismiss(&mut self, node: &str) -> Result<(), Refusal> {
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

    fn weigh(&mut self, node: &str, votes: usize) -> Result<(), Refusal> {
        if !self.members.contains_key(node) {
            return Err(Refusal::Unknown(node.to_owned()));
        }
        self.votes.insert(node.to_owned(), votes.clamp(1, VOTES_MAX));
        Ok(())
    }

    fn start(&mut self, node: &str, incarnation: Incarnation) -> Result<(), Refusal> {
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

    fn arm(&mut self, starts: &BTreeMap<String, Incarnation>) -> Result<(), Refusal> {
        for (node, found) in starts {
            let member = self.members.get(node).ok_or_else(|| Refusal::Unknown(node.clone()))?;
            let latest = member.incarnation.unwrap_or_default();
            if latest != *found {
                return Err(Refusal::OldStart { node: node.clone(), latest, found: *found });
            }
        }
        self.armed.clone_from(starts);
        Ok(())
    }

    fn rewrite(&mut self, charter: Charter, dead: Option<&str>) -> Result<(), Refusal> {
        let latest = self.charter.number;
        if charter.number != latest + 1 {
            return Err(Refusal::Charter { latest, found: charter.number });
        }
        self.charter = charter;
        self.armed.clear();
        // Whoever plans next knows at once that it need not be fenced any more.
        self.status.nodes.extend(dead.map(|node| (node.to_owned(), NodeStatus::default())));
        Ok(())
    }

    /// Results count once, and those of a daemon that has been started anew not at all. Nor does its end say anything about the next.
    fn judge(&self, report: &Report) -> Result<(), Refusal> {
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
        if history::is_known(&self.status, report) { Err(Refusal::Known) } else { Ok(()) }
    }

    fn configure(&mut self, from: u64, revision: &Revision) -> Result<(), Refusal> {
        let latest = self.revision();
        if from != latest {
            return Err(Refusal::Revision { from, latest });
        }
        self.revisions.push(Arc::new(Revision { number: latest + 1, ..revision.clone() }));
        self.timeline.on_revision(revision);
        let surplus = self.revisions.len().saturating_sub(REVISIONS_MAX);
        self.revisions.drain(..surplus);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::status::Record;

    fn member(number: u64) -> Member {
        Member { number, kind: MemberKind::Node, addresses: Vec::new(), fingerprint: String::new(), incarnation: None }
    }

    fn follow(state: &mut ClusterState, entry: Entry) -> Result<(), Refusal> {
        let before = state.clone();
        let result = state.apply(LeaderId::default(), &entry);
        assert!(result.is_ok() || *state == before, "a refused entry has changed something: {entry:?}");
        result
    }

    #[test]
    fn a_number_belongs_to_one_member_for_ever() {
        let mut state = ClusterState::default();
        let admit = |node: &str, number| Entry::Admit { node: node.into(), member: member(number) };
        follow(&mut state, admit("a", 1)).unwrap();
        follow(&mut state, admit("a", 1)).unwrap();
        assert_eq!(follow(&mut state, admit("b", 1)), Err(Refusal::Number(1)));
        follow(&mut state, admit("b", 2)).unwrap();
        follow(&mut state, Entry::Leave { node: "a".into() }).unwrap();
        follow(&mut state, Entry::Dismiss { node: "a".into() }).unwrap();
        assert_eq!(follow(&mut state, admit("a", 1)), Err(Refusal::Number(1)));
        follow(&mut state, admit("a", 3)).unwrap();
    }

    #[test]
    fn a_member_is_forgotten_only_after_it_was_to_leave_and_never_the_last() {
        let mut state = ClusterState::default();
        for (node, number) in [("a", 1), ("b", 2)] {
            follow(&mut state, Entry::Admit { node: node.into(), member: member(number) }).unwrap();
        }
        let (leave, dismiss) = (|node: &str| Entry::Leave { node: node.into() }, Entry::Dismiss { node: "a".into() });
        assert_eq!(follow(&mut state, dismiss.clone()), Err(Refusal::Staying("a".into())));
        assert_eq!(follow(&mut state, leave("c")), Err(Refusal::Unknown("c".into())));
        follow(&mut state, leave("a")).unwrap();
        assert_eq!(follow(&mut state, leave("b")), Err(Refusal::Last("b".into())));
        follow(&mut state, dismiss).unwrap();
        assert_eq!((state.members.len(), state.leaving.len()), (1, 0));
    }

    #[test]
    fn a_history_follows_the_one_before_it() {
        let mut state = ClusterState::default();
        follow(&mut state, Entry::Found { name: "c".into(), charter: Charter { number: 1, random: 5 } }).unwrap();
        let rewrite = |number| Entry::Rewrite { charter: Charter { number, random: 6 }, dead: None };
        follow(&mut state, rewrite(2)).unwrap();
        assert_eq!(follow(&mut state, rewrite(2)), Err(Refusal::Charter { latest: 2, found: 2 }));
    }

    #[test]
    fn an_older_start_is_not_taken_for_the_latest() {
        let mut state = ClusterState::default();
        follow(&mut state, Entry::Admit { node: "a".into(), member: member(1) }).unwrap();
        let start = |counter, random| Entry::Start { node: "a".into(), incarnation: Incarnation { counter, random } };
        follow(&mut state, start(2, 7)).unwrap();
        follow(&mut state, start(2, 7)).unwrap();
        assert!(matches!(follow(&mut state, start(2, 8)), Err(Refusal::OldStart { .. })), "a copy of the machine");
        assert!(matches!(follow(&mut state, start(1, 7)), Err(Refusal::OldStart { .. })));
        follow(&mut state, start(3, 1)).unwrap();
        follow(&mut state, Entry::Admit { node: "a".into(), member: member(1) }).unwrap();
        assert!(matches!(follow(&mut state, start(2, 7)), Err(Refusal::OldStart { .. })), "it has only moved");
        follow(&mut state, Entry::Admit { node: "a".into(), member: member(2) }).unwrap();
        follow(&mut state, start(1, 1)).unwrap();
    }

    #[test]
    fn a_result_counts_once_and_only_from_the_latest_start() {
        let mut state = ClusterState::default();
        follow(&mut state, Entry::Admit { node: "a".into(), member: member(1) }).unwrap();
        let start = |counter| Incarnation { counter, random: 7 };
        follow(&mut state, Entry::Start { node: "a".into(), incarnation: start(2) }).unwrap();
        let result = |counter, call| {
            let record = Record {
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
            let (node, service, incarnation) = ("a".into(), "web".into(), start(counter));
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
        assert_eq!(follow(&mut state, result(2, 5)), Err(Refusal::Absent("a".into())));
        follow(&mut state, Entry::Report(Report::Joined { node: "a".into(), daemon: None, at: None })).unwrap();
        follow(&mut state, result(2, 5)).unwrap();
        assert_eq!(follow(&mut state, result(2, 5)), Err(Refusal::Known));
        assert!(matches!(follow(&mut state, result(1, 9)), Err(Refusal::OldStart { .. })));
        follow(&mut state, result(2, 6)).unwrap();
        assert_eq!(state.status.nodes["a"].failures[0].count, "2".parse().unwrap());
        follow(&mut state, Entry::Report(Report::Fenced { node: "a".into(), daemon: None, at: Moment(1) })).unwrap();
        assert_eq!(follow(&mut state, result(2, 7)), Err(Refusal::Absent("a".into())));
    }

    #[test]
    fn a_late_word_of_fencing_does_not_erase_who_has_joined_since() {
        let mut state = ClusterState::default();
        follow(&mut state, Entry::Admit { node: "a".into(), member: member(1) }).unwrap();
        let start = |counter| Incarnation { counter, random: 7 };
        follow(&mut state, Entry::Start { node: "a".into(), incarnation: start(2) }).unwrap();
        follow(&mut state, Entry::Report(Report::Joined { node: "a".into(), daemon: Some(start(2)), at: None }))
            .unwrap();
        let fenced =
            |counter| Entry::Report(Report::Fenced { node: "a".into(), daemon: Some(start(counter)), at: Moment(1) });
        assert!(matches!(follow(&mut state, fenced(1)), Err(Refusal::OldStart { .. })));
        follow(&mut state, fenced(2)).unwrap();
    }

    #[test]
    fn a_change_that_was_made_from_an_old_configuration_is_refused() {
        let mut state = ClusterState::default();
        let change = |from| {
            let configuration = Configuration::default();
            let (by, sentence) = ("root".into(), "property set".into());
            Entry::Configure { from, revision: Revision { number: 0, at: Moment(0), by, sentence, configuration } }
        };
        follow(&mut state, change(0)).unwrap();
        assert_eq!(follow(&mut state, change(0)), Err(Refusal::Revision { from: 0, latest: 1 }));
        for from in 1..=REVISIONS_MAX as u64 {
            follow(&mut state, change(from)).unwrap();
        }
        assert_eq!((state.revisions.len(), state.revision()), (REVISIONS_MAX, REVISIONS_MAX as u64 + 1));
    }
}
