//! What has happened to the cluster, as people tell it: one story of all nodes, in one order.
//!
//! It is told from the entries of the replicated log, so every member has the same story, and none is missing because the node that
//! saw it is gone. Of each entry the state before it is known here, so what only repeats what was known is not told.
//!
//! ```text
//! Lost alpha ─▶ "Node alpha is lost", and what ran only there: "Start to fail-over" ─▶ (all of it runs again) ─▶ "Fail-over succeeded"
//! ```
//!
//! Not here: words (`phrases`), programs that are told (`alert`).

mod cause;
mod phrases;
mod storage;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::agent::answer;
use super::differences::{self, Notice};
use super::history::{self, Report};
use super::state::Revision;
use super::status::{Moment, Record, Status, code};
pub use phrases::{Language, Wording, tell, tell_with_causes, words};
pub use storage::StorageKind;

/// Happenings that are kept: weeks of a calm cluster, and days of one that fails all the time. A state is copied for everybody who
/// looks at it while it goes on, and these with it.
const HAPPENINGS_MAX: usize = 300;

/// Characters that are kept of a command. A longer one ends with `…`; `config history` has all of it.
const SENTENCE_MAX: usize = 2000;

/// What kind of thing has happened. `phrases` says it in words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A node takes part.
    NodeJoined,
    /// Nothing is heard of a node any more.
    NodeLost,
    /// A node has ended all that it ran.
    NodeLeft,
    /// Somebody cuts a node off.
    FencingBegun,
    /// A node does nothing any more.
    FencingSucceeded,
    /// Nothing has helped.
    FencingFailed,
    /// What ran on a lost node only is about to be started elsewhere.
    FailoverBegun,
    /// All of that runs again.
    FailoverSucceeded,
    /// A service was started.
    Started,
    /// A service was stopped.
    Stopped,
    /// A service has the leading role.
    Promoted,
    /// A service has it no more.
    Demoted,
    /// A service has moved while it ran.
    Moved,
    /// An operation on a service has failed.
    Failed,
    /// Somebody has changed the configuration.
    Configured,
}

/// Something that has happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Happening {
    /// Its number; later ones have higher numbers.
    pub number: u64,
    /// The number of what has led to it, where the story shows that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<u64>,
    /// When, as the calendar of whoever saw it said.
    pub at: Moment,
    /// What.
    pub kind: Kind,
    /// Where, or to which node; who, if the configuration was changed.
    pub node: String,
    /// To which services; none if it is about a node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// Who did it, from where or why, as the phrase has it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// A node is being cut off: what others should hear of that besides its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fencing {
    /// Which node.
    pub node: String,
    /// Who does it.
    pub by: String,
    /// When.
    pub at: Moment,
    /// How far it is.
    pub stage: Stage,
}

/// How far the fencing of a node is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// It begins.
    Begun,
    /// The node does nothing any more, as somebody says.
    Succeeded(String),
    /// Nothing has helped, and why.
    Failed(String),
}

/// The story, as far back as it is kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    last: u64,
    #[serde(with = "super::shared")]
    happenings: Vec<Arc<Happening>>,
    /// Fail-overs that have not ended, by the node that was lost.
    failovers: BTreeMap<String, Failover>,
}

/// What ran on a lost node, and nowhere else.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Failover {
    services: Vec<String>,
    /// What does not run again yet, and as what it ran.
    awaited: BTreeMap<String, Standing>,
}

/// As what a service runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Standing {
    Started,
    Promoted,
}

impl Timeline {
    /// The number of what has happened last; 0 if nothing has.
    #[must_use]
    pub const fn last(&self) -> u64 {
        self.last
    }

    /// What has happened after the one with this number, as far as it is kept.
    pub fn after(&self, number: u64) -> impl DoubleEndedIterator<Item = &Happening> {
        self.happenings.iter().map(Arc::as_ref).filter(move |happening| happening.number > number)
    }

    /// Follows a report; `status` is what was known before it.
    pub(super) fn on_report(&mut self, status: &Status, report: &Report) {
        match report {
            Report::Joined { node, daemon, at } => {
                let known = status.nodes.get(node);
                if known.is_none_or(|known| !known.is_member || known.daemon != *daemon) {
                    self.add(*at, Kind::NodeJoined, node, [], "");
                }
            }
            Report::Lost { node, at } => self.lose(status, node, *at),
            Report::Left { node, at } if is_member(status, node) => self.add(*at, Kind::NodeLeft, node, [], ""),
            // A node may be cut off before anybody misses it.
            Report::Fenced { node, at, .. } => self.lose(status, node, Some(*at)),
            Report::Attribute { node, name, value: Some(value) } => {
                self.on_differences(status, node, name, value);
                self.on_storage(status, node, name, value);
            }
            Report::Operation { node, service, record, reason, .. } if record.operation != "notify" => {
                self.on_result(status, node, service, record, reason);
            }
            _ => {}
        }
    }

    /// Adds what a verify has found, if the attribute is about that. Both nodes report the same finding.
    fn on_differences(&mut self, status: &Status, node: &str, attribute: &str, value: &str) {
        let Some((resource, notice)) = differences::resource_of(attribute).zip(Notice::parse(value)) else { return };
        let kib = notice.kib();
        if differences::notices(status, resource).all(|known| known.kib() != kib) {
            let detail = format!("{kib} KiB differ between the copies");
            self.add(Some(notice.at()), Kind::Failed, node, [&format!("verify of {resource}")], &detail);
        }
    }

    /// Follows what is said about the fencing of a node. It may be said twice.
    pub(super) fn on_fencing(&mut self, fencing: &Fencing) {
        let Fencing { node, by, at, stage } = fencing;
        let (kind, detail) = match stage {
            Stage::Begun => (Kind::FencingBegun, by.clone()),
            Stage::Succeeded(proof) => (Kind::FencingSucceeded, proof.clone()),
            Stage::Failed(why) => (Kind::FencingFailed, why.clone()),
        };
        let is_fencing = |kind: Kind| matches!(kind, Kind::FencingBegun | Kind::FencingSucceeded | Kind::FencingFailed);
        let last = self.after(0).rfind(|told| told.node == *node && is_fencing(told.kind));
        // Plans are made anew while a node is being fenced, and each of them wants it.
        if last.is_none_or(|last| last.kind != kind || (kind != Kind::FencingBegun && last.at != *at)) {
            self.add(Some(*at), kind, node, [], &detail);
        }
    }

    /// Follows a change of the configuration.
    pub(super) fn on_revision(&mut self, revision: &Revision) {
        let mut sentence: String = revision.sentence.chars().take(SENTENCE_MAX).collect();
        sentence.extend((sentence.len() < revision.sentence.len()).then_some('…'));
        self.add(Some(revision.at), Kind::Configured, &revision.by, [], &sentence);
    }

    fn add<'a>(
        &mut self,
        at: Option<Moment>,
        kind: Kind,
        node: &str,
        services: impl IntoIterator<Item = &'a String>,
        detail: &str,
    ) {
        self.last += 1;
        // An entry of an older version may not say when; it was hardly before the one in front of it.
        let at = at.or_else(|| Some(self.happenings.last()?.at)).unwrap_or_default();
        let (node, services, detail) = (node.to_owned(), services.into_iter().cloned().collect(), detail.to_owned());
        let happening = Happening { number: self.last, cause: None, at, kind, node, services, detail };
        self.happenings.push(Arc::new(Happening { cause: self.cause(&happening), ..happening }));
        let surplus = self.happenings.len().saturating_sub(HAPPENINGS_MAX);
        self.happenings.drain(..surplus);
    }

    fn lose(&mut self, status: &Status, node: &str, at: Option<Moment>) {
        if !is_member(status, node) {
            return;
        }
        self.add(at, Kind::NodeLost, node, [], "");
        let history = status.nodes.get(node).into_iter().flat_map(|known| &known.history);
        let standing = history.filter_map(|(service, records)| Some((service, standing(records)?)));
        let awaited: BTreeMap<String, Standing> = standing
            .filter(|(service, standing)| !runs_elsewhere(status, node, service, *standing))
            .map(|(service, standing)| (service.clone(), standing))
            .collect();
        if !awaited.is_empty() {
            let services: Vec<String> = awaited.keys().cloned().collect();
            self.add(at, Kind::FailoverBegun, node, &services, "");
            self.failovers.insert(node.to_owned(), Failover { services, awaited });
        }
    }

    fn on_result(&mut self, status: &Status, node: &str, service: &String, record: &Record, reason: &str) {
        if history::is_failure(record) {
            let found = match record.is_answered {
                _ if !reason.is_empty() => reason,
                true => answer::words(record.code),
                false => "no answer",
            };
            let detail = format!("{}: {found}", record.operation);
            return self.add(record.at, Kind::Failed, node, [service], &detail);
        }
        let records = status.nodes.get(node).and_then(|known| known.history.get(service));
        let before = records.and_then(|records| standing(records));
        let after = follow(before, record);
        let (kind, detail) = match record.operation.as_str() {
            "migrate_from" => (Some(Kind::Moved), record.peer.as_deref().unwrap_or_default()),
            "start" if before.is_none() => (Some(Kind::Started), ""),
            "stop" if before.is_some() => (Some(Kind::Stopped), ""),
            "promote" if before != after => (Some(Kind::Promoted), ""),
            "demote" if before != after => (Some(Kind::Demoted), ""),
            _ => (None, ""),
        };
        if let Some(kind) = kind {
            self.add(record.at, kind, node, [service], detail);
        }
        if let Some(after) = after {
            self.settle(service, after, record.at);
        }
    }

    /// A service runs: that may have been the last one of a fail-over.
    fn settle(&mut self, service: &str, standing: Standing, at: Option<Moment>) {
        for failover in self.failovers.values_mut() {
            failover.awaited.retain(|awaited, wanted| awaited != service || *wanted > standing);
        }
        let (ended, left) =
            std::mem::take(&mut self.failovers).into_iter().partition(|(_, failover)| failover.awaited.is_empty());
        self.failovers = left;
        for (node, Failover { services, .. }) in ended {
            self.add(at, Kind::FailoverSucceeded, &node, &services, "");
        }
    }
}

fn is_member(status: &Status, node: &str) -> bool {
    status.nodes.get(node).is_some_and(|known| known.is_member)
}

/// Whether another node does as much for a service as the one that is lost.
fn runs_elsewhere(status: &Status, lost: &str, service: &str, wanted: Standing) -> bool {
    let others = status.nodes.iter().filter(|(name, known)| *name != lost && known.is_member);
    let mut found = others.filter_map(|(_, known)| standing(known.history.get(service)?));
    found.any(|standing| standing >= wanted)
}

/// As what a service runs, by what is remembered of it; `None`: it does not.
fn standing(records: &[Record]) -> Option<Standing> {
    records.iter().fold(None, follow)
}

/// The same after one more result. A failure leaves open what has become of it, so it counts as it was.
fn follow(before: Option<Standing>, record: &Record) -> Option<Standing> {
    if history::is_failure(record) {
        // A stop that has failed takes the place of the start in what is remembered.
        return before.or((record.operation == "stop").then_some(Standing::Started));
    }
    match (record.operation.as_str(), record.code) {
        ("start" | "migrate_from", _) | ("monitor", code::OK | code::DEGRADED) => before.max(Some(Standing::Started)),
        ("demote", _) => Some(Standing::Started),
        ("promote", _) | ("monitor", code::PROMOTED | code::DEGRADED_PROMOTED) => Some(Standing::Promoted),
        ("stop" | "migrate_to", _) | ("monitor", code::NOT_RUNNING) => None,
        _ => before,
    }
}

#[cfg(test)]
mod tests;
