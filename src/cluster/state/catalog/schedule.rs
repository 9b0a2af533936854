//! The records of schedules, and of the series and groups that snapshots belong to.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Volume;
use crate::state::Incarnation;
use crate::status::Timestamp;

/// The name that stands for the schedule without a name.
const DEFAULT_NAME: &str = "default";

/// The kind of a recurring job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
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
pub struct Schedule {
    /// The interval between two starts.
    pub every_seconds: u64,
    /// How many snapshots or backups to keep.
    pub keep: Option<u32>,
    /// The location for backups: a directory on the node that runs the job, or a URL.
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
    /// The time of day of a run, in seconds after midnight UTC. `None` counts the intervals from the creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_seconds: Option<u32>,
    /// The other volumes that each snapshot covers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<String>,
    /// The public keys for which backups are encrypted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// How long a backup may make no progress. `None` means the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall_seconds: Option<u64>,
    /// The snapshot schedule whose newest snapshot a backup reads instead of the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_snapshot: Option<String>,
    /// The id of the snapshot that the claimed run reads, or else that the last run has backed up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_id: Option<u64>,
    /// The interval at which a run also reads its backup with the whole chain, and checks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_every_seconds: Option<u64>,
    /// When the last run began whose backup has passed the check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_check: Option<Timestamp>,
    /// Whether a check has found the newest chain damaged, and none has passed since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_damaged_chain: bool,
}

/// Identifies a schedule among those of its volume. It is displayed as `snapshot` or `snapshot:daily`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScheduleId {
    /// The job that the schedule runs.
    pub job: JobKind,
    /// The schedule's name. One schedule of each job can have none.
    pub name: Option<String>,
}

/// The schedule that has taken a snapshot. Each schedule counts and deletes only its own series.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotSeries {
    /// The volume that has the schedule, if that is not the snapshot's volume.
    pub volume: Option<String>,
    /// The schedule's name.
    pub name: Option<String>,
}

/// The snapshots of several volumes that show the same instant. All have the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotGroup {
    /// The group's random id.
    pub id: u64,
    /// The names of all its volumes.
    pub volumes: Vec<String>,
    /// The node at which the Primaries wait for each other.
    pub barrier_node: String,
}

impl JobKind {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot",
            Self::Backup => "backup",
            Self::Verify => "verify",
        }
    }
}

impl ScheduleId {
    /// The schedule of a job with this name. `default` is the same as no name.
    #[must_use]
    pub fn new(job: JobKind, name: Option<&str>) -> Self {
        Self { job, name: name.filter(|name| *name != DEFAULT_NAME).map(str::to_owned) }
    }

    /// The series of the snapshots that this schedule of the volume `owner` takes of `volume`.
    #[must_use]
    pub fn series(&self, owner: &str, volume: &str) -> SnapshotSeries {
        SnapshotSeries { volume: (owner != volume).then(|| owner.to_owned()), name: self.name.clone() }
    }
}

impl From<JobKind> for ScheduleId {
    fn from(job: JobKind) -> Self {
        Self { job, name: None }
    }
}

impl fmt::Display for ScheduleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.job.name())?;
        self.name.iter().try_for_each(|name| write!(f, ":{name}"))
    }
}

impl SnapshotSeries {
    /// The volume and the schedule that take this series of `volume`.
    #[must_use]
    pub fn owner<'a>(&'a self, volume: &'a str) -> (&'a str, ScheduleId) {
        (self.volume.as_deref().unwrap_or(volume), ScheduleId::new(JobKind::Snapshot, self.name.as_deref()))
    }
}

impl Volume {
    /// The schedules without a name, and then the named ones.
    pub fn all_schedules(&self) -> impl Iterator<Item = (ScheduleId, &Schedule)> {
        let named = self.named_schedules.iter().flat_map(|(job, all)| {
            all.iter().map(move |(name, schedule)| (ScheduleId::new(*job, Some(name)), schedule))
        });
        self.schedules.iter().map(|(job, schedule)| (ScheduleId::from(*job), schedule)).chain(named)
    }

    /// The schedule with this id.
    #[must_use]
    pub fn schedule(&self, id: &ScheduleId) -> Option<&Schedule> {
        match &id.name {
            Some(name) => self.named_schedules.get(&id.job)?.get(name),
            None => self.schedules.get(&id.job),
        }
    }

    pub(crate) fn schedule_mut(&mut self, id: &ScheduleId) -> Option<&mut Schedule> {
        match &id.name {
            Some(name) => self.named_schedules.get_mut(&id.job)?.get_mut(name),
            None => self.schedules.get_mut(&id.job),
        }
    }

    pub(crate) fn insert_schedule(&mut self, id: &ScheduleId, schedule: Schedule) -> Option<Schedule> {
        match &id.name {
            Some(name) => self.named_schedules.entry(id.job).or_default().insert(name.clone(), schedule),
            None => self.schedules.insert(id.job, schedule),
        }
    }

    pub(crate) fn remove_schedule(&mut self, id: &ScheduleId) -> Option<Schedule> {
        let Some(name) = &id.name else { return self.schedules.remove(&id.job) };
        let removed = self.named_schedules.get_mut(&id.job)?.remove(name);
        self.named_schedules.retain(|_, all| !all.is_empty());
        removed
    }
}
