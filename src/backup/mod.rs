//! Takes, lists and restores backups. A backup is an ordinary client of the daemon and of its NBD exports.
//!
//! ```text
//!   LOCATION/RESOURCE/000001/volume-0.qcow2  ◄── backing file ──  000002/volume-0.qcow2  ◄── …
//! ```
//!
//! Invariants: a backup gets its number only when all its volumes are durable, and only then is the previous backup's
//! checkpoint deleted. A restore overwrites nothing until it has read and verified every file that it needs.

pub(crate) mod activity;
mod create;
mod directory;
pub(crate) mod encryption;
mod flush;
pub(crate) mod fuzzing;
mod header;
mod image;
mod inventory;
mod key_file;
pub(crate) mod listing;
mod location;
mod mount_check;
mod origin;
mod pipeline;
pub mod qcow2;
pub(crate) mod restore;
mod retention;
mod s3;
mod store;
mod watchdog;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use serde::{Deserialize, Serialize};

pub(crate) use self::location::Location;
pub(crate) use self::s3::settings::environment;
pub(crate) use self::watchdog::take;
use crate::client::admin::{collect_responses, run_manager_command};
use crate::control::backup_record::{self, Step, StepReply};
use crate::control::status::ResourceStatus;
use crate::control::{Request, Response, Verb};

/// Which backup to take.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Job {
    pub(crate) resource: String,
    /// The text of a [`Location`].
    pub(crate) directory: PathBuf,
    pub(crate) is_full: bool,
    /// Whether to do nothing if another node should take the backups.
    pub(crate) if_preferred: bool,
    /// The number of backups to keep. `None` keeps all.
    pub(crate) keep: Option<u32>,
    /// The public keys to encrypt to. Without any, the backup is not encrypted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) recipients: Vec<String>,
    /// The snapshot to read instead of the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) snapshot: Option<String>,
    /// How long the backup may make no progress. `None` means the default.
    pub(crate) stall_seconds: Option<u64>,
    /// Whether to wait for another backup of the resource instead of failing.
    pub(crate) waits: bool,
    /// Whether to check only that this node can reach the location.
    pub(crate) is_trial: bool,
}

/// What a backup reports while it runs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Output {
    /// A line of the summary.
    Summary(String),
    /// A remark that is not part of the summary.
    Note(String),
    /// How much of the current volume is done.
    Percent(f64),
}

/// The daemon that runs the resource.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Daemon {
    pub(crate) socket: PathBuf,
    /// The timeout of each request.
    pub(crate) timeout: Duration,
}

impl Daemon {
    pub(crate) fn send(&self, request: Request) -> Result<Vec<Response>> {
        collect_responses(&self.socket, request, self.timeout)
    }

    pub(crate) fn step(&self, resource: &str, step: &Step) -> Result<StepReply> {
        // A snapshot takes as long as there is data to copy.
        let timeout = Some(self.timeout).filter(|_| !matches!(step, Step::Save { .. }));
        match run_manager_command(
            &self.socket,
            [backup_record::COMMAND, resource, &serde_json::to_string(step)?],
            timeout,
        )? {
            Ok(json) => serde_json::from_str(&json).context("cannot decode shimaid's reply"),
            Err(refusal) => Err(anyhow!("{}", refusal.complaint().unwrap_or_default())),
        }
    }

    pub(crate) fn status(&self, resource: &str) -> Result<ResourceStatus> {
        let lines = self.send(Request::new(Verb::Status, Some(resource)))?.into_iter();
        let mut all =
            lines.filter_map(|line| if let Response::Status(all) = line { Some(all) } else { None }).flatten();
        all.next().with_context(|| format!("{resource} is not up"))
    }
}
