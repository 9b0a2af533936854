//! The log up to the highest entry that any member has committed, which may be more than a given member knows.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use shimai_cluster::state::history::Report;
use shimai_cluster::state::stored::StoredEntry;
use shimai_cluster::state::{ClusterState, Entry, LeaderId, Member, MemberKind, MembershipEpoch};

use super::HostId;
use super::raft::{self, LogEntry, Payload, Raft, Store};

#[derive(Default)]
pub(crate) struct CommittedLog {
    entries: Vec<Rc<LogEntry>>,
    /// The state after each entry, and whether the entry changed it. Members share these states, because applying
    /// depends only on the log.
    states: Vec<(Arc<ClusterState>, bool)>,
}

impl CommittedLog {
    /// Creates the log of a founded cluster, in which the first `voters` members vote.
    pub(crate) fn new(names: &[&str], voters: usize, arbiter: Option<HostId>) -> Self {
        let mut log = Self::default();
        log.apply(Rc::new(LogEntry { by: LeaderId::default(), payload: Payload::Voters((0..voters).collect()) }));
        log.append(Entry::Found { name: "demo".into(), membership_epoch: MembershipEpoch { number: 1, random: 1 } });
        for (host, node) in names.iter().enumerate() {
            let kind = if arbiter == Some(host) { MemberKind::Arbiter } else { MemberKind::Node };
            let addresses = Vec::new();
            let fingerprint = String::new();
            let member = Member { number: host as u64 + 1, kind, addresses, fingerprint, incarnation: None };
            log.append(Entry::Admit { node: (*node).into(), member });
        }
        log
    }

    /// Adds an entry before the members start.
    pub(crate) fn append(&mut self, entry: Entry) {
        self.apply(Rc::new(LogEntry { by: LeaderId::default(), payload: Payload::Command(entry) }));
    }

    /// Adds an entry, and returns whether the state has accepted it.
    pub(crate) fn apply(&mut self, slot: Rc<LogEntry>) -> bool {
        let mut state = self.states.last().map(|(state, _)| Arc::clone(state)).unwrap_or_default();
        let is_change = match &slot.payload {
            Payload::Command(entry) => {
                let applied = StoredEntry::from(entry.clone()).apply_to(Arc::make_mut(&mut state), slot.by);
                applied.expect("the entry decodes").is_ok()
            }
            Payload::Blank | Payload::Voters(_) => false,
        };
        self.entries.push(slot);
        self.states.push((state, is_change));
        is_change
    }

    /// C11: whether a member has committed other entries than these.
    pub(crate) fn differs_from(&self, raft: &Raft) -> bool {
        let shared = raft.committed.min(self.len()).checked_sub(1);
        shared.is_some_and(|last| !Rc::ptr_eq(&raft.store.log[last], &self.entries[last]))
    }

    pub(crate) fn is_contained_in(&self, store: &Store) -> bool {
        store.log.len() >= self.len() && self.entries.iter().zip(&store.log).all(|(one, other)| Rc::ptr_eq(one, other))
    }

    /// The leader that wrote the last entry.
    pub(crate) fn last_leader(&self) -> LeaderId {
        self.entries.last().expect("the log has initial entries").by
    }

    /// The store of a member that has the whole log.
    pub(crate) fn store(&self) -> Store {
        Store {
            log: self.entries.clone(),
            committed: self.len(),
            epoch: self.state().membership_epoch,
            ..Store::default()
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn voters(&self) -> BTreeSet<HostId> {
        raft::voters(&self.entries)
    }

    pub(crate) fn state(&self) -> &Arc<ClusterState> {
        &self.states.last().expect("the log has an initial state").0
    }

    /// The state after each entry.
    pub(crate) fn states(&self) -> impl Iterator<Item = &ClusterState> {
        self.states.iter().map(|(state, _)| &**state)
    }

    pub(crate) fn after(&self, index: usize) -> (Arc<ClusterState>, bool) {
        self.states[index].clone()
    }
}

/// Describes an entry as the log stores it.
pub(crate) fn describe_entry(entry: &Entry) -> String {
    let stored = StoredEntry::from(entry.clone());
    match stored.undecoded() {
        Entry::Configure { revision, .. } => revision.sentence.clone(),
        Entry::Report(Report::Operation { node, service, record, .. }) => {
            format!(
                "{} {:?} of {service} on {node}: {} for {}",
                record.operation, record.interval, record.code, record.expected
            )
        }
        Entry::Grant { entry, .. } => format!("{entry:X?}"),
        other => format!("{other:?}"),
    }
}
