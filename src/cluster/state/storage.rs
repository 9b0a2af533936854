//! What nodes report about their replicated resources: current problems, and events for the timeline.
//!
//! A report is JSON in a transient node attribute. Every release stores such an attribute without interpreting it, so
//! members that do not know this format stay in the cluster.

use serde::{Deserialize, Serialize};

use super::timeline::EventKind;
use crate::status::{Status, Timestamp};

const PREFIX: &str = "#storage-";

/// The name of the node attribute for a resource.
#[must_use]
pub fn attribute(resource: &str) -> String {
    format!("{PREFIX}{resource}")
}

/// The resource that an attribute is about, if it holds a storage report.
#[must_use]
pub fn resource_of(attribute: &str) -> Option<&str> {
    attribute.strip_prefix(PREFIX)
}

/// A condition of a resource on the reporting node that reduces redundancy or stops I/O.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "problem", rename_all = "kebab-case")]
pub enum StorageProblem {
    /// The disk has failed, or is not attached.
    NoDisk {
        /// The volume number.
        volume: u16,
        /// The error, or what else removed the disk.
        reason: Option<String>,
    },
    /// The disk is attached but not UpToDate, and no resync runs.
    NotUpToDate {
        /// The volume number.
        volume: u16,
        /// The disk state.
        disk: String,
    },
    /// The disk is the target of a resync.
    Resync {
        /// The volume number.
        volume: u16,
    },
    /// The replication link is down.
    Disconnected,
    /// The link is down because of an unresolved split brain.
    SplitBrain,
    /// An operator has suspended I/O.
    Suspended,
    /// The reporting Primary keeps a hung or slow copy disconnected.
    LeftBehind {
        /// The node with that copy.
        peer: String,
        /// What is wrong with its disk or link.
        reason: String,
    },
    /// A backing file was removed or replaced while it is open, so the copy ends with its next stop.
    FileLost {
        /// What has happened to which file.
        reason: String,
    },
    /// A problem that a later release reports.
    #[serde(other)]
    Unknown,
}

/// The current state of a resource on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageCondition {
    /// Whether the resource is up.
    pub is_up: bool,
    /// The node with the other copy.
    pub peer: Option<String>,
    /// Empty if the resource is healthy.
    pub problems: Vec<StorageProblem>,
}

impl StorageCondition {
    /// The condition of a resource that is up.
    #[must_use]
    pub const fn up(peer: Option<String>, problems: Vec<StorageProblem>) -> Self {
        Self { is_up: true, peer, problems }
    }
}

/// A storage event on its way to the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageEvent {
    /// The kind. The timeline ignores one that is not about storage.
    pub kind: EventKind,
    /// When the event occurred.
    pub at: Timestamp,
    /// The resource, or `RESOURCE/VOLUME`.
    pub subject: String,
    /// Where; for a resync, the source.
    pub node: String,
    /// The reason, the peer or the size, as the phrase of the kind needs it.
    pub detail: String,
}

impl StorageEvent {
    /// An event on `node`.
    #[must_use]
    pub fn new(kind: EventKind, at: Timestamp, subject: &str, node: &str, detail: &str) -> Self {
        Self { kind, at, subject: subject.into(), node: node.into(), detail: detail.replace(char::is_control, " ") }
    }
}

/// The value of the attribute.
///
/// A daemon numbers its events from 0, because a report can be committed twice: the sender repeats a proposal whose
/// outcome it does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageReport {
    /// The state after the events.
    pub condition: StorageCondition,
    /// Identifies the daemon process that numbered the events.
    pub run: u64,
    /// The number of the first event.
    pub first: u64,
    /// The events since the last committed report, oldest first.
    pub events: Vec<StorageEvent>,
}

impl StorageReport {
    /// A report whose events are numbered from `first`.
    #[must_use]
    pub const fn new(condition: StorageCondition, run: u64, first: u64, events: Vec<StorageEvent>) -> Self {
        Self { condition, run, first, events }
    }

    /// The latest report of a node about a resource.
    #[must_use]
    pub fn stored(status: &Status, node: &str, resource: &str) -> Option<Self> {
        Self::parse(status.nodes.get(node)?.attributes.get(&attribute(resource))?)
    }

    /// Encodes the report as the value of a node attribute.
    #[must_use]
    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("its keys are strings")
    }

    pub(crate) fn parse(value: &str) -> Option<Self> {
        serde_json::from_str(value).ok()
    }

    /// The events that `previous` did not carry.
    pub(crate) fn events_after(&self, previous: Option<&Self>) -> impl Iterator<Item = &StorageEvent> {
        let same_run = previous.filter(|previous| previous.run == self.run);
        let next = same_run.map_or(0, |previous| previous.first.saturating_add(previous.events.len() as u64));
        self.events.iter().skip(usize::try_from(next.saturating_sub(self.first)).unwrap_or(usize::MAX))
    }
}

/// The resource, node and condition of everything that is up on an active node.
pub(crate) fn conditions(status: &Status) -> impl Iterator<Item = (&str, &str, StorageCondition)> {
    status.nodes.iter().filter(|(_, known)| known.is_member).flat_map(|(node, known)| {
        known.attributes.iter().filter_map(move |(name, value)| {
            let resource = resource_of(name)?;
            let condition = StorageReport::parse(value)?.condition;
            condition.is_up.then_some((resource, node.as_str(), condition))
        })
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn report_of_a_later_release_is_read_without_what_is_unknown() {
        let text = r#"{"condition":{"is_up":true,"problems":[{"problem":"on-fire","degrees":9},{"problem":"suspended"}]},
            "events":[{"kind":"ignited","at":1,"subject":"r","node":"a","detail":""}],"more":1}"#;
        let report = StorageReport::parse(text).unwrap();
        assert_eq!(report.condition.problems, [StorageProblem::Unknown, StorageProblem::Suspended]);
        assert_eq!(report.events[0].kind, EventKind::Unknown);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn report_round_trips_and_a_repeated_one_has_no_new_events(
            text in ".*", run: u64, first in 0..u64::MAX - 1, cut: prop::sample::Index,
        ) {
            let event = StorageEvent::new(EventKind::DiskFailed, Timestamp(run), &text, &text, &text);
            let problems = vec![StorageProblem::NoDisk { volume: 0, reason: Some(text.clone()) }];
            let report = StorageReport::new(StorageCondition::up(Some(text), problems), run, first, vec![event]);
            let encoded = report.encode();
            prop_assert_eq!(StorageReport::parse(&encoded), Some(report.clone()));
            prop_assert_eq!(report.events_after(Some(&report)).count(), 0);
            prop_assert_eq!(report.events_after(None).count(), 1);
            let truncated = String::from_utf8_lossy(&encoded.as_bytes()[..cut.index(encoded.len())]);
            prop_assert_eq!(StorageReport::parse(&truncated), None);
        }
    }
}
