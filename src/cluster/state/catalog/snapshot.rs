//! The record of a volume's snapshot. It is stored in the cluster log, so new fields need defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::requests::RequestKey;
use super::schedule::{SnapshotGroup, SnapshotSeries};
use super::types::{Disk, is_default};
use crate::state::Incarnation;
use crate::status::Timestamp;

/// A read-only image of a volume at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    /// The snapshot's random id.
    pub id: u64,
    /// When the snapshot was taken.
    pub at: Timestamp,
    /// The size of the volume at that time.
    pub size: u64,
    /// Whether the instant has been captured.
    pub state: SnapshotState,
    /// The snapshot's disks by node.
    pub parts: BTreeMap<String, SnapshotPart>,
    /// The disks that nodes are filling from another part, by node. They become parts when they are complete.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub incoming: BTreeMap<String, Disk>,
    /// The former parts that their nodes do not find, or whose nodes have left the cluster. They count again if they reappear.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub missing: BTreeMap<String, Disk>,
    /// Whether a schedule took the snapshot, and may therefore delete it.
    pub is_scheduled: bool,
    /// Which schedule that was.
    #[serde(skip_serializing_if = "is_default")]
    pub series: SnapshotSeries,
    /// The volumes that were captured together with this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<SnapshotGroup>,
    /// The order in which snapshots were taken, whatever the clock showed. 0 below catalog level 3, and up to 0.4.0 without a schedule.
    #[serde(skip_serializing_if = "is_default")]
    pub sequence: u64,
    /// Whether a mounted file system was frozen for the snapshot.
    pub was_frozen: bool,
    /// The value of [`Volume::awaits_format`](super::Volume::awaits_format) after the capture.
    #[serde(skip_serializing_if = "is_default")]
    pub awaits_format: bool,
    /// The clone that the snapshot was taken for. The cluster deletes the snapshot afterwards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_clone: Option<PendingClone>,
    /// Whether the snapshot was taken to be uploaded to a backup target.
    #[serde(skip_serializing_if = "is_default")]
    pub is_for_backup: bool,
    /// Whether a checkpoint with the date `at` was created while writes were paused.
    #[serde(skip_serializing_if = "is_default")]
    pub has_checkpoint: bool,
    /// The backups for which its schedule must keep the snapshot.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) holds: Vec<SnapshotHold>,
    /// How long writes were paused, in microseconds.
    pub pause_micros: u64,
    /// The labels that callers have set.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The idempotency key of the request that created it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<RequestKey>,
}

/// A backup that reads a snapshot, and the daemon that serves it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotHold {
    pub(crate) id: u64,
    pub(crate) node: String,
    pub(crate) incarnation: Incarnation,
}

/// A clone of a volume, and the daemon that is creating it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingClone {
    /// The clone's name.
    pub name: String,
    /// The member that has received the request.
    pub node: String,
    /// The incarnation of its daemon.
    pub incarnation: Option<Incarnation>,
}

/// Whether the instant of a [`Snapshot`] has been captured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotState {
    /// The Primary has not begun.
    #[default]
    Requested,
    /// The Primary is capturing the instant.
    Taking {
        /// The node that is Primary while the snapshot is taken.
        node: String,
        /// The incarnation of its daemon.
        incarnation: Incarnation,
    },
    /// The instant is captured. Nodes may still be copying their parts.
    Taken,
}

/// The disk of a [`Snapshot`] on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotPart {
    /// The disk with the data.
    pub disk: Disk,
    /// The incarnation of the daemon that copies the data.
    pub incarnation: Option<Incarnation>,
    /// Whether the disk is complete.
    pub is_ready: bool,
    /// The node's member number when the disk was last seen. It is stored from catalog level 5 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) member: Option<u64>,
}

impl Snapshot {
    /// The key that sorts snapshots from the oldest to the newest, also within one second.
    #[must_use]
    pub fn order(&self) -> (Timestamp, u64) {
        (self.at, self.sequence)
    }

    /// Every disk with its node: the parts, and the incoming and missing ones.
    pub fn disks(&self) -> impl Iterator<Item = (&str, &Disk)> {
        let parts = self.parts.iter().map(|(node, part)| (node, &part.disk));
        parts.chain(&self.incoming).chain(&self.missing).map(|(node, disk)| (node.as_str(), disk))
    }

    /// Whether all parts are missing.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.parts.is_empty() && !self.missing.is_empty()
    }
}
