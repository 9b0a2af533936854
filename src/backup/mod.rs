//! Takes, lists and restores backups. A backup is an ordinary client of the daemon and of its NBD exports.
//!
//! ```text
//!   LOCATION/RESOURCE/000001/volume-0.qcow2  ◄── backing file ──  000002/volume-0.qcow2  ◄── …
//! ```
//!
//! Invariants: a backup exists only when all its volumes are durable, and only then is the previous backup's
//! checkpoint deleted. A restore overwrites nothing until it has read and verified every file that it needs.

pub(crate) mod activity;
pub mod block_reader;
mod chain;
pub mod check;
mod cluster_sums;
mod create;
mod directory;
#[cfg_attr(not(feature = "full"), path = "demo_build/encryption.rs")]
pub mod encryption;
mod failure;
mod flush;
pub mod former_names;
pub mod fuzzing;
mod header;
mod image;
pub mod import;
mod inventory;
pub mod key_file;
pub mod listing;
mod location;
mod manifest;
mod mount_check;
pub mod mount_table;
pub mod named;
mod names;
mod next_backup;
mod origin;
mod own_volume;
mod owner;
mod pipeline;
pub mod qcow2;
mod recipients;
pub mod requests;
pub mod restore;
mod restore_lease;
mod retention;
pub mod room;
#[cfg_attr(not(feature = "full"), path = "demo_build/s3.rs")]
mod s3;
mod snapshot_changes;
mod store;
mod trial;
mod watchdog;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use shimai_client::admin::collect_responses;
use shimai_control::status::ResourceStatus;
use shimai_control::{Request, Response, Verb};

pub use self::location::Location;
pub use self::s3::environment;
pub use self::watchdog::take;

/// Which backup to take.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    pub resource: String,
    /// The text of a [`Location`].
    pub directory: PathBuf,
    pub is_full: bool,
    /// Whether to do nothing if another node should take the backups.
    pub if_preferred: bool,
    /// The number of backups to keep. `None` keeps all.
    pub keep: Option<u32>,
    /// The public keys to encrypt to. Without any, the backup has those of the location's schedule or last backup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// Whether to write clear text although that schedule or backup has keys.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ends_encryption: bool,
    /// Whether to back up a copy that cannot confirm that it has the latest writes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accepts_old_data: bool,
    /// The snapshot to read instead of the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// How long the backup may make no progress. `None` means the default.
    pub stall_seconds: Option<u64>,
    /// Whether to wait for another backup of the resource instead of failing.
    pub waits: bool,
    /// The interval of the schedule. It limits the wait for the lock of the directory, whose holder may be a failed node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interval_seconds: Option<u64>,
    /// Whether `keep` is that of a schedule, which an operator can change or delete while the backup runs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_scheduled: bool,
    /// Whether to check only that this node can write to the location and read from it.
    pub is_trial: bool,
    /// For a trial, the mount points that other nodes have above the directory.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expected_mounts: Vec<PathBuf>,
    /// For a trial, whether the schedule has `--check-every`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_checks: bool,
    /// Whether to check the latest backup instead of taking one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_check: bool,
    /// What to do with the backup that has the name of `snapshot`, instead of taking a numbered one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<named::Task>,
    /// The only file of S3 settings that the daemon gives its child. It can name a program, so no other member can set it.
    #[serde(skip)]
    pub credentials: Option<PathBuf>,
}

/// The error of a backup on a node whose copy may lack acknowledged writes. No backup was written.
#[derive(Debug, thiserror::Error)]
#[error(
    "the copy of {name} on this node is not in sync; run the backup on a node that `shimai status` lists as up to date"
)]
pub struct CopyIsBehind {
    name: String,
}

/// What a backup reports while it runs.
#[derive(Debug, Serialize, Deserialize)]
pub enum Output {
    /// A line of the summary.
    Summary(String),
    /// A remark that is not part of the summary.
    Note(String),
    /// How much of the current volume is done.
    Percent(f64),
    /// The mount point of the directory of a trial.
    MountPoint(String),
    /// The backup is durable. A later error is one of `--keep`.
    Complete,
    /// A backup that a [`named::Task`] has found.
    Found(Box<listing::Entry>),
}

/// The daemon that runs the resource.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Daemon {
    pub socket: PathBuf,
    /// The timeout of each request.
    pub timeout: Duration,
}

impl Daemon {
    pub fn send(&self, request: Request) -> Result<Vec<Response>> {
        collect_responses(&self.socket, request, self.timeout)
    }

    pub fn status(&self, resource: &str) -> Result<ResourceStatus> {
        let lines = self.send(Request::new(Verb::Status, Some(resource)))?.into_iter();
        let mut all =
            lines.filter_map(|line| if let Response::Status(all) = line { Some(all) } else { None }).flatten();
        all.next().with_context(|| format!("{resource} is not up"))
    }
}
