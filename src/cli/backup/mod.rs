//! The commands `backup`, `restore` and `checkpoint`. They are ordinary clients of the daemon and its NBD exports
//! (`docs/guide/backup.md`).
//!
//! ```text
//!   DIRECTORY/RESOURCE/000001/volume-0.qcow2  ◄── backing file ──  000002/volume-0.qcow2  ◄── …
//! ```
//!
//! Invariants: a backup gets its number only when all its volumes are durable, and only then is the previous backup's
//! checkpoint deleted. A restore writes nothing until it has read and verified every file that it needs.

mod create;
mod inventory;
mod origin;
mod pipeline;
pub mod qcow2;
mod restore;
mod retention;

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};

use self::qcow2::Reader;
use super::arguments::Common;
use super::client;
use crate::control::status::ResourceStatus;
use crate::control::{Request, Response, Verb};

// The names that release 0.1.0 used.
#[doc(hidden)]
pub use self::{BackupCommand as Backups, CheckpointCommand as Checkpoint, CheckpointName as Named};

/// The commands about backups.
#[derive(Clone, Debug, Subcommand)]
pub enum BackupCommand {
    /// Take a full or incremental backup of all volumes, preferably on the Secondary
    #[command(arg = super::added_options::keep_backups())]
    Backup(Backup),
    /// Overwrite the volumes with a backup; run it on the Primary
    #[command(arg = super::added_options::force_restore())]
    Restore(Restore),
    /// Manage checkpoints for incremental backups with other programs
    #[command(subcommand)]
    Checkpoint(CheckpointCommand),
}

/// Options of `backup`.
#[derive(Args, Clone, Debug)]
pub struct Backup {
    /// Name of the resource
    pub resource: String,
    /// The backup is written to DIRECTORY/RESOURCE/NUMBER
    pub folder: PathBuf,
    /// Take a full backup, which does not depend on earlier ones
    #[arg(long)]
    pub full: bool,
    /// Do nothing if the peer is the preferred node for backups; use it to run the same timer on both nodes
    #[arg(long)]
    pub if_preferred: bool,
}

/// Options of `restore`.
#[derive(Args, Clone, Debug)]
pub struct Restore {
    /// The resource to overwrite
    pub resource: String,
    /// DIRECTORY or DIRECTORY/RESOURCE for the latest backup, or DIRECTORY/RESOURCE/NUMBER
    pub backup: PathBuf,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub yes: bool,
    /// Only read and verify the backup; this needs no daemon
    #[arg(long, short = 'd')]
    pub dry_run: bool,
}

/// What there is to do about checkpoints.
#[derive(Clone, Debug, Subcommand)]
pub enum CheckpointCommand {
    /// Start tracking changes, and export a read-only image of the volumes
    Create {
        /// Name of the resource
        resource: String,
        /// Export only the changes since this checkpoint, so that other writes need no copy-on-write
        #[arg(long, value_name = "NAME")]
        since: Option<String>,
        /// Print JSON
        #[arg(long, short = 'j')]
        json: bool,
    },
    /// List the checkpoints, oldest first
    List {
        /// Name of the resource
        resource: String,
        /// Print JSON
        #[arg(long, short = 'j')]
        json: bool,
    },
    /// Stop the exports of a checkpoint; they also stop after a minute without clients
    Release(CheckpointName),
    /// Delete a checkpoint on both nodes
    Forget(CheckpointName),
}

/// One checkpoint.
#[derive(Args, Clone, Debug)]
pub struct CheckpointName {
    /// Name of the resource
    pub resource: String,
    /// Name of the checkpoint, from `checkpoint list`
    pub name: String,
}

impl CheckpointCommand {
    pub(super) fn request(&self) -> Request {
        let (verb, resource, name, json) = match self {
            Self::Create { resource, since, json } => (Verb::CheckpointCreate, resource, since.as_ref(), *json),
            Self::List { resource, json } => (Verb::CheckpointList, resource, None, *json),
            Self::Release(CheckpointName { resource, name }) => (Verb::CheckpointRelease, resource, Some(name), false),
            Self::Forget(CheckpointName { resource, name }) => (Verb::CheckpointForget, resource, Some(name), false),
        };
        let mut request = Request::new(verb, Some(resource));
        (request.options.checkpoint, request.options.json) = (name.cloned(), json);
        request
    }
}

pub(super) use create::backup;
pub(super) use restore::restore;

fn send_request(common: &Common, request: Request) -> Result<Vec<Response>> {
    client::collect_responses(
        &common.socket(),
        request,
        common.deadline(false).expect("these commands always have a deadline"),
    )
}

fn status(common: &Common, resource: &str) -> Result<ResourceStatus> {
    let lines = send_request(common, Request::new(Verb::Status, Some(resource)))?.into_iter();
    let mut all = lines.filter_map(|line| if let Response::Status(all) = line { Some(all) } else { None }).flatten();
    all.next().with_context(|| format!("{resource} is not up"))
}

/// The directory that holds the backups of one resource.
struct BackupDirectory(PathBuf);

/// The qcow2 backing chain of one volume in one backup, newest file first.
type Chain = Vec<(PathBuf, Reader<File>)>;

impl BackupDirectory {
    /// Returns the number of the latest backup, or 0 if there is none.
    fn last_number(&self) -> Result<u32> {
        Ok(numbers(&self.0, |name| name.parse().ok())?.pop().unwrap_or(0))
    }

    fn backup_dir(&self, number: u32) -> PathBuf {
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
    fn chains(&self, number: u32) -> Result<Vec<(u16, Chain)>> {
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
