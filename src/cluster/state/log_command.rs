//! The commands of the cluster log, and their only conversion to and from [`Entry`].
//!
//! The released [`Entry`] cannot gain variants, so later commands travel as JSON in a reserved node attribute, or after the
//! description of a revision. A member that cannot decode one must stop, because its state would differ from the others'.
//!
//! A [storage report](super::storage) has a reserved name too, but every release stores it as an ordinary attribute.

use serde::de::DeserializeOwned;
use thiserror::Error;

use super::catalog::transaction::{NewRevision, Transaction};
use super::catalog::{CATALOG_ATTRIBUTE, CATALOG_LEVEL, REVIEW_LEVEL};
use super::grants::{COPIES_ATTRIBUTE, CopyEntry};
use super::history::Report;
use super::storage;
use super::timeline::STALL_ATTRIBUTE;
use super::timeouts::SETTLED_ATTRIBUTE;
use crate::state::{Entry, Revision};

/// Separates the description of a revision from a transaction. No command can produce it: descriptions have one line.
const SEPARATOR: &str = "\n#catalog ";

/// The start of every encoded transaction.
const TRANSACTION_START: &str = "{\"id\":";

/// What a log entry asks the cluster state to do.
#[derive(Debug)]
pub(crate) enum LogCommand<'a> {
    /// Changes the catalog, and with a revision the configuration too.
    Catalog { transaction: Box<Transaction>, revision: Option<Box<NewRevision>> },
    /// Changes the record of a multi-copy resource.
    Copies { resource: String, entry: CopyEntry },
    /// Records that a node holds no lease from before the change of the timeouts with this number.
    TimeoutsSettled { node: String, number: u64 },
    /// An entry that carries no other command.
    Ordinary(&'a Entry),
}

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

/// Whether a node attribute carries a command. Operators and agents cannot set it.
#[must_use]
pub fn is_command_attribute(name: &str) -> bool {
    [CATALOG_ATTRIBUTE, COPIES_ATTRIBUTE, SETTLED_ATTRIBUTE].contains(&name)
}

/// Whether a node attribute carries a command, a storage report or a stall. Neither the scheduler nor alerts react to it.
#[must_use]
pub fn is_reserved_attribute(name: &str) -> bool {
    is_command_attribute(name) || name == STALL_ATTRIBUTE || storage::resource_of(name).is_some()
}

/// Whether an entry would change the cluster's timeouts.
#[must_use]
pub fn changes_timeouts(entry: &Entry) -> bool {
    // The leader asks at every poll, so most transactions are not decoded.
    let is_candidate = matches!(
        entry,
        Entry::Report(Report::Attribute { name, value: Some(json), .. })
            if name == CATALOG_ATTRIBUTE && json.contains("\"timeouts\":")
    );
    is_candidate
        && matches!(
            LogCommand::decode(entry, CATALOG_LEVEL),
            Ok(LogCommand::Catalog { transaction, .. }) if transaction.timeouts.is_some()
        )
}

/// Checks an entry before the leader appends it to the log, where it would stop every member.
///
/// # Errors
/// This program could not apply the entry.
pub fn check_proposal(entry: &Entry) -> Result<(), UndecodableEntry> {
    LogCommand::decode(entry, CATALOG_LEVEL).map(drop)
}

impl<'a> LogCommand<'a> {
    /// Decodes an entry of a cluster that requires the catalog level `level`.
    ///
    /// Release 0.1.0 reserved no names, so at level 0 an operator's text in a reserved place is an ordinary entry.
    pub(crate) fn decode(entry: &'a Entry, level: u32) -> Result<Self, UndecodableEntry> {
        let (json, revision) = match entry {
            Entry::Report(Report::Attribute { name, value, .. }) if name == COPIES_ATTRIBUTE => {
                return match parse(value.as_deref().unwrap_or_default()) {
                    Ok((resource, entry)) => Ok(Self::Copies { resource, entry }),
                    Err(_) if level == 0 => Ok(Self::Ordinary(entry)),
                    Err(error) => Err(error),
                };
            }
            Entry::Report(Report::Attribute { node, name, value })
                if name == SETTLED_ATTRIBUTE && level >= REVIEW_LEVEL =>
            {
                let number = parse(value.as_deref().unwrap_or_default())?;
                return Ok(Self::TimeoutsSettled { node: node.clone(), number });
            }
            Entry::Report(Report::Attribute { name, value, .. }) if name == CATALOG_ATTRIBUTE => {
                (value.as_deref().unwrap_or_default(), None)
            }
            Entry::Configure { from, revision } => match revision.sentence.split_once(SEPARATOR) {
                Some((description, json)) => {
                    (json, Some(Box::new((*from, Revision { sentence: description.into(), ..revision.clone() }))))
                }
                None => return Ok(Self::Ordinary(entry)),
            },
            _ => return Ok(Self::Ordinary(entry)),
        };
        match parse::<Box<Transaction>>(json) {
            Ok(transaction) if transaction.level > CATALOG_LEVEL => Err(UndecodableEntry::Level(transaction.level)),
            Ok(transaction) => Ok(Self::Catalog { transaction, revision }),
            Err(_) if level == 0 && !json.starts_with(TRANSACTION_START) => Ok(Self::Ordinary(entry)),
            Err(error) => Err(error),
        }
    }

    /// The entry that carries this command, proposed by `node`.
    pub(crate) fn encode(self, node: &str) -> Entry {
        let attribute = |name: &str, json| {
            Entry::Report(Report::Attribute { node: node.into(), name: name.into(), value: Some(json) })
        };
        match self {
            Self::Catalog { transaction, revision } => {
                let json = serde_json::to_string(&transaction).expect("its keys are strings");
                let Some((from, mut revision)) = revision.map(|it| *it) else {
                    return attribute(CATALOG_ATTRIBUTE, json);
                };
                revision.sentence = [revision.sentence.as_str(), &json].join(SEPARATOR);
                Entry::Configure { from, revision }
            }
            Self::Copies { resource, entry } => {
                attribute(COPIES_ATTRIBUTE, serde_json::to_string(&(resource, entry)).expect("it has no maps"))
            }
            Self::TimeoutsSettled { node, number } => Entry::Report(Report::Attribute {
                node,
                name: SETTLED_ATTRIBUTE.into(),
                value: Some(number.to_string()),
            }),
            Self::Ordinary(entry) => entry.clone(),
        }
    }
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, UndecodableEntry> {
    serde_json::from_str(json).map_err(UndecodableEntry::Contents)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::Configuration;
    use crate::state::{ClusterState, LeaderId};
    use crate::status::Timestamp;
    use shimai_model::text::single_line;

    fn attribute(name: &str, value: &str) -> Entry {
        Entry::Report(Report::Attribute { node: "a".into(), name: name.into(), value: Some(value.into()) })
    }

    fn revision(description: &str) -> Entry {
        let (by, sentence, configuration) = ("a".into(), description.into(), Configuration::default());
        Entry::Configure { from: 0, revision: Revision { number: 0, at: Timestamp(0), by, sentence, configuration } }
    }

    #[test]
    fn reserved_entry_that_does_not_decode_is_neither_proposed_nor_applied() {
        let mut state = ClusterState::default();
        let first = LogCommand::Catalog { transaction: Box::default(), revision: None }.encode("a");
        state.apply(LeaderId::default(), &first).unwrap();
        let before = state.clone();
        for entry in [
            attribute(CATALOG_ATTRIBUTE, "text"),
            attribute(CATALOG_ATTRIBUTE, r#"{"id":1,"base":1,"level":99}"#),
            attribute(COPIES_ATTRIBUTE, r#"["data",{"later":{}}]"#),
            revision("change\n#catalog text"),
        ] {
            assert!(check_proposal(&entry).is_err() && state.try_apply(LeaderId::default(), &entry).is_err());
            assert!(state.apply(LeaderId::default(), &entry).is_err() && state == before, "{entry:?}");
        }
        assert!(check_proposal(&revision(&single_line("change\n#catalog text"))).is_ok());
    }

    #[test]
    fn log_without_a_catalog_may_have_an_operators_text_under_a_reserved_name() {
        for entry in [attribute(CATALOG_ATTRIBUTE, "1"), attribute(COPIES_ATTRIBUTE, "2"), revision("a\n#catalog b")] {
            assert!(matches!(LogCommand::decode(&entry, 0), Ok(LogCommand::Ordinary(_))), "{entry:?}");
        }
        let json = serde_json::to_string(&Transaction::default()).unwrap();
        let later = json.replace(r#""grants":[]"#, r#""grants":[["data",0,"later"]]"#);
        assert!(LogCommand::decode(&attribute(CATALOG_ATTRIBUTE, &later), 0).is_err());
    }
}
