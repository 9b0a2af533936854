//! The records of schedules.

use serde::{Deserialize, Serialize};

use crate::state::Incarnation;
use crate::status::Timestamp;

/// The kind of a recurring job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum JobKind {
    /// Takes a snapshot.
    #[default]
    Snapshot,
    /// Writes a backup.
    Backup,
    /// Compares the copies.
    Verify,
}

/// A recurring job of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Schedule {
    /// The interval between two starts.
    pub every_seconds: u64,
    /// How many snapshots or backups to keep.
    pub keep: Option<u32>,
    /// The directory for backups, on the node that runs the job.
    pub directory: Option<String>,
    /// When the schedule was created.
    pub created: Timestamp,
    /// When the last run began.
    pub last_start: Option<Timestamp>,
    /// The node and the incarnation of the daemon that has claimed the current run.
    pub running_on: Option<(String, Incarnation)>,
    /// When a run last succeeded.
    pub last_success: Option<Timestamp>,
    /// Why the last run failed, if it did.
    pub last_error: Option<String>,
}
