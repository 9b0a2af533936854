//! Takes backups, and reads their directories. A backup is an ordinary client of the daemon and of its NBD exports.
//!
//! ```text
//!   DIRECTORY/RESOURCE/000001/volume-0.qcow2  ◄── backing file ──  000002/volume-0.qcow2  ◄── …
//! ```
//!
//! Invariants: a backup gets its number only when all its volumes are durable, and only then is the previous backup's
//! checkpoint deleted. A restore writes nothing until it has read and verified every file that it needs.

mod create;
pub(crate) mod inventory;
mod origin;
pub(crate) mod pipeline;
pub mod qcow2;
mod retention;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

pub(crate) use self::create::take;
use self::qcow2::Reader;
use crate::client::admin::collect_responses;
use crate::control::status::ResourceStatus;
use crate::control::{Request, Response, Verb};

/// Which backup to take.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) resource: String,
    pub(crate) directory: PathBuf,
    pub(crate) is_full: bool,
    /// Whether to do nothing if another node should take the backups.
    pub(crate) if_preferred: bool,
    /// The number of backups to keep. `None` keeps all.
    pub(crate) keep: Option<u32>,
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
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Daemon {
    pub(crate) socket: PathBuf,
    /// The timeout of each request.
    pub(crate) timeout: Duration,
}

impl Daemon {
    pub(crate) fn send(&self, request: Request) -> Result<Vec<Response>> {
        collect_responses(&self.socket, request, self.timeout)
    }

    pub(crate) fn status(&self, resource: &str) -> Result<ResourceStatus> {
        let lines = self.send(Request::new(Verb::Status, Some(resource)))?.into_iter();
        let mut all =
            lines.filter_map(|line| if let Response::Status(all) = line { Some(all) } else { None }).flatten();
        all.next().with_context(|| format!("{resource} is not up"))
    }
}

/// The directory that holds the backups of one resource.
pub(crate) struct BackupDirectory(pub(crate) PathBuf);

/// The qcow2 backing chain of one volume in one backup, newest file first.
pub(crate) type Chain = Vec<(PathBuf, Reader<File>)>;

impl BackupDirectory {
    /// Returns the number of the latest backup, or 0 if there is none.
    pub(crate) fn last_number(&self) -> Result<u32> {
        Ok(numbers(&self.0, |name| name.parse().ok())?.pop().unwrap_or(0))
    }

    pub(crate) fn backup_dir(&self, number: u32) -> PathBuf {
        self.0.join(format!("{number:06}"))
    }

    /// The directory of the backup that is being written or deleted.
    fn partial_dir(&self) -> PathBuf {
        self.0.join("partial")
    }

    /// Returns the numbers of the volumes that have an image in backup `number`.
    fn volumes(&self, number: u32) -> Result<Vec<u16>> {
        numbers(&self.backup_dir(number), volume_number)
    }

    /// Opens the backing chain of each volume in backup `number`, paired with the volume number.
    pub(crate) fn chains(&self, number: u32) -> Result<Vec<(u16, Chain)>> {
        // If the limit stays too low, opening a file reports the error.
        let _ = crate::io::descriptor_limit::raise();
        let dir = self.backup_dir(number);
        let volumes = self.volumes(number)?;
        ensure!(!volumes.is_empty(), "{} has no volume", dir.display());
        let chains =
            volumes.into_iter().map(|volume| Ok((volume, self.chain(number, volume)?))).collect::<Result<Vec<_>>>()?;
        let all = chains[0].1[0].1.label.volumes;
        ensure!(chains.len() as u64 == all, "{} has {} of {all} volumes", dir.display(), chains.len());
        Ok(chains)
    }

    fn chain(&self, number: u32, volume: u16) -> Result<Chain> {
        let mut chain = Chain::new();
        for number in (1..=number).rev() {
            let path = self.backup_dir(number).join(file_name(volume));
            let reader = File::open(&path).and_then(Reader::new).with_context(|| path.display().to_string())?;
            let is_next = chain.last().is_none_or(|(_, child)| child.label.parent == Some(reader.label.checkpoint));
            ensure!(is_next, "{} is not the backup that the next one is based on", path.display());
            let is_full = reader.label.parent.is_none();
            chain.push((path, reader));
            if is_full {
                return Ok(chain);
            }
        }
        bail!("{} has no full backup", self.0.display())
    }
}

fn file_name(volume: u16) -> String {
    format!("volume-{volume}.qcow2")
}

/// The inverse of [`file_name`].
fn volume_number(name: &str) -> Option<u16> {
    name.strip_prefix("volume-")?.strip_suffix(".qcow2")?.parse().ok().filter(|volume| name == file_name(*volume))
}

/// Parses the names in a directory with `number`, and returns the results sorted. Skips names that do not parse.
fn numbers<T: Ord>(dir: &Path, number: impl Fn(&str) -> Option<T>) -> Result<Vec<T>> {
    let entries: Vec<_> =
        std::fs::read_dir(dir).and_then(Iterator::collect).with_context(|| dir.display().to_string())?;
    let mut numbers: Vec<T> = entries.iter().filter_map(|entry| number(entry.file_name().to_str()?)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}
