//! The stored form of a log entry.
//!
//! The format has no variants for transactions, copy entries and settled timeouts. They are stored as JSON in a reserved node
//! attribute, or after the description of a revision. A member that cannot decode one must stop, because its state would differ
//! from the others'.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::configuration::Configuration;
use crate::state::catalog::transaction::Transaction;
use crate::state::catalog::{CATALOG_LEVEL, REVIEW_LEVEL};
use crate::state::history::Report;
use crate::state::{ClusterState, Entry, LeaderId, Refusal, Revision};

/// The attribute that carries [`Entry::Transaction`] without a revision.
const CATALOG_ATTRIBUTE: &str = "#catalog";

/// The attribute that carries [`Entry::Copies`].
const COPIES_ATTRIBUTE: &str = "#copies";

/// The attribute that carries [`Entry::TimeoutsSettled`].
const SETTLED_ATTRIBUTE: &str = "#timeouts";

/// Separates the description of a revision from a transaction. No command can produce it: descriptions have one line.
const SEPARATOR: &str = "\n#catalog ";

/// The start of every encoded transaction.
const TRANSACTION_START: &str = "{\"id\":";

/// An [`Entry`] as the Raft log stores and sends it.
///
/// It is decoded only when it is applied, because its meaning depends on the catalog level at its place in the log. A member
/// therefore stores and forwards the embedded JSON unchanged, with any keys that this program does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StoredEntry(#[serde(with = "Entry")] Entry);

/// Why this program cannot apply an entry of the cluster log.
#[derive(Debug, Error)]
pub enum UndecodableEntry {
    /// The entry has a reserved form, but its contents are unknown.
    #[error("cannot decode an entry of the cluster log; install the version of shimai that the other members run: {0}")]
    Contents(#[source] serde_json::Error),
    /// The entry needs a higher catalog level, so this program would drop some of its fields.
    #[error("the cluster log needs catalog level {0}; install the version of shimai that the other members run")]
    Level(u32),
}

/// Whether a node attribute of this name would be decoded as another entry. Operators and agents cannot set it.
#[must_use]
pub fn is_command_attribute(name: &str) -> bool {
    [CATALOG_ATTRIBUTE, COPIES_ATTRIBUTE, SETTLED_ATTRIBUTE].contains(&name)
}

impl From<Entry> for StoredEntry {
    fn from(entry: Entry) -> Self {
        let attribute =
            |node, name: &str, json| Entry::Report(Report::Attribute { node, name: name.into(), value: Some(json) });
        Self(match entry {
            Entry::Transaction { proposer, transaction, revision } => {
                let json = serde_json::to_string(&transaction).expect("its keys are strings");
                match revision.map(Arc::unwrap_or_clone) {
                    Some((from, mut revision)) => {
                        revision.sentence = [revision.sentence.as_str(), &json].join(SEPARATOR);
                        Entry::Configure { from, revision }
                    }
                    None => attribute(proposer, CATALOG_ATTRIBUTE, json),
                }
            }
            Entry::Copies { proposer, resource, entry } => {
                let json = serde_json::to_string(&(resource, entry)).expect("it has no maps");
                attribute(proposer, COPIES_ATTRIBUTE, json)
            }
            Entry::TimeoutsSettled { node, number } => attribute(node, SETTLED_ATTRIBUTE, number.to_string()),
            other => other,
        })
    }
}

impl StoredEntry {
    /// Decodes the entry that is to be applied next to `state`.
    ///
    /// # Errors
    /// This program cannot apply the entry. The caller must not apply any later entry.
    pub fn decode(self, state: &ClusterState) -> Result<Entry, UndecodableEntry> {
        Ok(self.embedded(state.required_level())?.unwrap_or(self.0))
    }

    /// Decodes the entry, and passes it to [`ClusterState::apply`].
    ///
    /// # Errors
    /// As for [`decode`](Self::decode). The state is then unchanged.
    pub fn apply_to(&self, state: &mut ClusterState, by: LeaderId) -> Result<Result<(), Refusal>, UndecodableEntry> {
        let embedded = self.embedded(state.required_level())?;
        Ok(state.apply(by, embedded.as_ref().unwrap_or(&self.0)))
    }

    /// Checks an entry before the leader appends it to the log, where it would stop every member.
    ///
    /// # Errors
    /// This program could not apply the entry.
    pub fn check(&self) -> Result<(), UndecodableEntry> {
        self.embedded(CATALOG_LEVEL).map(drop)
    }

    /// The entry without decoding. A transaction, a copy entry or settled timeouts appear as the `Report` or the `Configure`
    /// that carries them, so match only on the other variants.
    #[must_use]
    pub const fn undecoded(&self) -> &Entry {
        &self.0
    }

    /// The configuration that the entry proposes. That of a transaction may leave out the unchanged resources.
    #[must_use]
    pub const fn configuration(&self) -> Option<&Configuration> {
        match &self.0 {
            Entry::Configure { revision, .. } => Some(&revision.configuration),
            _ => None,
        }
    }

    /// Like [`Entry::changes_timeouts`].
    #[must_use]
    pub fn changes_timeouts(&self) -> bool {
        // The leader asks at every poll, so most transactions are not decoded.
        let is_candidate = matches!(
            &self.0,
            Entry::Report(Report::Attribute { name, value: Some(json), .. })
                if name == CATALOG_ATTRIBUTE && json.contains("\"timeouts\":")
        );
        is_candidate && matches!(self.embedded(CATALOG_LEVEL), Ok(Some(entry)) if entry.changes_timeouts())
    }

    /// The entry that this one carries in a cluster that requires the catalog level `level`, if any.
    ///
    /// Release 0.1.0 reserved no names, so at level 0 an operator's text in a reserved place is an ordinary entry.
    fn embedded(&self, level: u32) -> Result<Option<Entry>, UndecodableEntry> {
        match &self.0 {
            Entry::Report(Report::Attribute { node, name, value }) => {
                decode_attribute(node, name, value.as_deref().unwrap_or_default(), level)
            }
            Entry::Configure { from, revision } => {
                let Some((description, json)) = revision.sentence.split_once(SEPARATOR) else { return Ok(None) };
                let Some(transaction) = decode_transaction(json, level)? else { return Ok(None) };
                let revision = Some(Arc::new((*from, Revision { sentence: description.into(), ..revision.clone() })));
                Ok(Some(Entry::Transaction { proposer: String::new(), transaction, revision }))
            }
            _ => Ok(None),
        }
    }
}

fn decode_attribute(node: &str, name: &str, json: &str, level: u32) -> Result<Option<Entry>, UndecodableEntry> {
    match name {
        CATALOG_ATTRIBUTE => {
            let entry = |transaction| Entry::Transaction { proposer: node.into(), transaction, revision: None };
            Ok(decode_transaction(json, level)?.map(entry))
        }
        COPIES_ATTRIBUTE => match parse(json) {
            Ok((resource, entry)) => Ok(Some(Entry::Copies { proposer: node.into(), resource, entry })),
            Err(_) if level == 0 => Ok(None),
            Err(error) => Err(error),
        },
        SETTLED_ATTRIBUTE if level >= REVIEW_LEVEL => {
            Ok(Some(Entry::TimeoutsSettled { node: node.into(), number: parse(json)? }))
        }
        _ => Ok(None),
    }
}

fn decode_transaction(json: &str, level: u32) -> Result<Option<Arc<Transaction>>, UndecodableEntry> {
    match parse::<Transaction>(json) {
        Ok(transaction) if transaction.level > CATALOG_LEVEL => Err(UndecodableEntry::Level(transaction.level)),
        Ok(transaction) => Ok(Some(Arc::new(transaction))),
        Err(_) if level == 0 && !json.starts_with(TRANSACTION_START) => Ok(None),
        Err(error) => Err(error),
    }
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, UndecodableEntry> {
    serde_json::from_str(json).map_err(UndecodableEntry::Contents)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Incarnation;
    use crate::state::grants::{CopyEntry, HolderClaim};
    use crate::state::timeouts::Timeouts;
    use crate::status::Timestamp;
    use shimai_model::text::single_line;

    fn attribute(name: &str, value: &str) -> StoredEntry {
        Entry::Report(Report::Attribute { node: "a".into(), name: name.into(), value: Some(value.into()) }).into()
    }

    fn revision(description: &str) -> Revision {
        let configuration = Configuration::default();
        Revision { number: 0, at: Timestamp(0), by: "a".into(), sentence: description.into(), configuration }
    }

    fn configure(description: &str) -> StoredEntry {
        Entry::Configure { from: 0, revision: revision(description) }.into()
    }

    fn proposal(transaction: Transaction) -> Entry {
        Entry::Transaction { proposer: "a".into(), transaction: Arc::new(transaction), revision: None }
    }

    fn state_at(level: u32) -> ClusterState {
        let mut state = ClusterState::default();
        state.apply(LeaderId::default(), &proposal(Transaction { level, ..Transaction::default() })).unwrap();
        state
    }

    #[test]
    fn entry_without_a_stored_variant_is_embedded_and_decodes_again() {
        let json = serde_json::to_string(&Transaction::default()).unwrap();
        let with_revision = Entry::Transaction {
            proposer: String::new(),
            transaction: Arc::default(),
            revision: Some(Arc::new((0, revision("change")))),
        };
        let claim = HolderClaim { epoch: 2, incarnation: Incarnation { counter: 1, random: 1 }, version: 3 };
        let copies =
            Entry::Copies { proposer: "a".into(), resource: "data".into(), entry: CopyEntry::Advance { claim } };
        let advance =
            r#"["data",{"advance":{"claim":{"epoch":2,"incarnation":{"counter":1,"random":1},"version":3}}}]"#;
        for (entry, stored) in [
            (proposal(Transaction::default()), attribute("#catalog", &json)),
            (with_revision, configure(&format!("change\n#catalog {json}"))),
            (copies, attribute("#copies", advance)),
            (Entry::TimeoutsSettled { node: "a".into(), number: 7 }, attribute("#timeouts", "7")),
        ] {
            assert_eq!(StoredEntry::from(entry.clone()), stored);
            assert_eq!(stored.decode(&state_at(REVIEW_LEVEL)).unwrap(), entry);
        }
    }

    #[test]
    fn entry_of_a_later_release_is_forwarded_unchanged() {
        let sent =
            r##"{"Report":{"Attribute":{"node":"a","name":"#catalog","value":"{\"id\":1,\"new\":2,\"level\":99}"}}}"##;
        let stored: StoredEntry = serde_json::from_str(sent).unwrap();
        assert_eq!(serde_json::to_string(&stored).unwrap(), sent);
    }

    #[test]
    fn reserved_entry_that_does_not_decode_is_neither_proposed_nor_applied() {
        let mut state = state_at(0);
        let before = state.clone();
        for entry in [
            attribute(CATALOG_ATTRIBUTE, "text"),
            attribute(CATALOG_ATTRIBUTE, r#"{"id":1,"base":1,"level":99}"#),
            attribute(COPIES_ATTRIBUTE, r#"["data",{"later":{}}]"#),
            configure("change\n#catalog text"),
        ] {
            assert!(entry.check().is_err(), "{entry:?}");
            assert!(entry.apply_to(&mut state, LeaderId::default()).is_err() && state == before, "{entry:?}");
        }
        assert!(configure(&single_line("change\n#catalog text")).check().is_ok());
    }

    #[test]
    fn log_without_a_catalog_may_have_an_operators_text_under_a_reserved_name() {
        let state = ClusterState::default();
        for entry in [attribute(CATALOG_ATTRIBUTE, "1"), attribute(COPIES_ATTRIBUTE, "2"), configure("a\n#catalog b")] {
            assert_eq!(&entry.clone().decode(&state).unwrap(), entry.undecoded());
        }
        let json = serde_json::to_string(&Transaction::default()).unwrap();
        let later = json.replace(r#""grants":[]"#, r#""grants":[["data",0,"later"]]"#);
        assert!(attribute(CATALOG_ATTRIBUTE, &later).decode(&state).is_err());
    }

    #[test]
    fn timeouts_attribute_is_an_ordinary_one_below_its_level() {
        let decoded = attribute(SETTLED_ATTRIBUTE, "7").decode(&state_at(REVIEW_LEVEL - 1));
        assert!(matches!(decoded, Ok(Entry::Report(_))), "{decoded:?}");
    }

    #[test]
    fn change_of_the_timeouts_is_recognized_before_it_is_applied() {
        for timeouts in [None, Some(Timeouts::Long)] {
            let entry = StoredEntry::from(proposal(Transaction { timeouts, ..Transaction::default() }));
            assert_eq!(entry.changes_timeouts(), timeouts.is_some());
        }
    }
}
