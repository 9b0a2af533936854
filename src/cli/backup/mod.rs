//! The commands `backup`, `restore` and `checkpoint`. They are ordinary clients of the daemon and its NBD exports
//! (`docs/guide/backup.md`).

pub(super) mod continuation;
mod primary;
mod restore;
mod room;
mod take;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::Ordering;

use anyhow::Result;
use clap::{Args, Subcommand};
use shimai_backup::Daemon;
pub use shimai_backup::fuzzing::{fuzz_imported_image, fuzz_parsers};
pub use shimai_backup::qcow2;
use shimai_control::status::ResourceStatus;
use shimai_control::{Request, Response, Verb};
use shimai_model::interval::parse_interval;

use super::arguments::Common;

/// The commands about backups.
#[derive(Clone, Debug, Subcommand)]
pub enum BackupCommand {
    /// Take a full or incremental backup of a volume, preferably on the Secondary
    Backup(Backup),
    /// Overwrite a volume with a backup
    Restore(Restore),
    /// Manage checkpoints for incremental backups with other programs
    #[command(subcommand)]
    Checkpoint(CheckpointCommand),
}

/// Options of `backup`.
#[derive(Args, Clone, Debug)]
pub struct Backup {
    /// Name of the resource, or VOLUME@SNAPSHOT
    pub resource: String,
    /// The backup is written to DIRECTORY/RESOURCE/NUMBER; DIRECTORY can be `s3://BUCKET/PREFIX`
    pub folder: PathBuf,
    /// Take a full backup, which does not depend on earlier ones
    #[arg(long)]
    pub full: bool,
    /// Do nothing if the peer is the preferred node for backups; use it to run the same timer on both nodes
    #[arg(long)]
    pub if_preferred: bool,
    /// Write clear text although the schedule or the last backup of this location is encrypted
    #[arg(long, conflicts_with = "encrypt_to")]
    pub no_encryption: bool,
    /// Take the backup although this node is cut off and may lack the latest writes; a restore then needs its path
    #[arg(long)]
    pub force: bool,
    /// State that the volume from whose backup this one was restored runs in no cluster, so that --keep may delete its backups
    #[arg(long)]
    pub adopt_backups: bool,
    /// Keep at least the newest N backups: start a new chain after N, and delete older chains
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Encrypt the backup to this public age key, or to the keys in this file; this option can be repeated
    #[arg(long, value_name = "KEY|FILE")]
    pub encrypt_to: Vec<String>,
    /// Fail a backup that makes no progress for this long; the default is 5m
    #[arg(long = "stall-timeout", value_name = "INTERVAL", value_parser = parse_stall_timeout)]
    pub stall_seconds: Option<u64>,
}

fn parse_stall_timeout(text: &str) -> Result<u64, &'static str> {
    Some(parse_interval(text)?).filter(|seconds| *seconds >= 3).ok_or("expected at least 3 seconds")
}

/// Options of `restore`.
#[derive(Args, Clone, Debug)]
pub struct Restore {
    /// The resource to overwrite
    pub resource: String,
    /// DIRECTORY or DIRECTORY/RESOURCE for the latest backup, or DIRECTORY/RESOURCE/NUMBER
    #[arg(required_unless_present = "abandon")]
    pub backup: Option<PathBuf>,
    /// Give up the interrupted restore of a .res resource, and serve its mix of old and restored data
    #[arg(long, conflicts_with_all = ["backup", "dry_run"])]
    pub abandon: bool,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub yes: bool,
    /// Only read and verify the backup; this needs no daemon
    #[arg(long, short = 'd')]
    pub dry_run: bool,
    /// Continue although NBD clients are connected or may reconnect, and disconnect them
    #[arg(long)]
    pub force: bool,
    /// The file with the secret age key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    pub identity: Option<PathBuf>,
    /// Do not keep the replaced data in a snapshot
    #[arg(long)]
    pub no_snapshot: bool,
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

pub(super) use restore::{Restoration, restore};
pub(super) use room::check_backup_fits;
pub(super) use take::backup;

/// Runs a command that restores a backup as a child of the daemon. `arguments` do not include the program's name.
pub fn run_restore_for_daemon(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    take::REPORTS_TO_DAEMON.store(true, Ordering::Relaxed);
    let command_line = std::iter::once("shimai".into()).chain(arguments);
    crate::parse_arguments(command_line).map_or_else(|exit| exit, |arguments| crate::run(&arguments))
}

pub(super) fn daemon(common: &Common) -> Daemon {
    Daemon { socket: common.socket(), timeout: common.deadline(false).expect("these commands always have a deadline") }
}

pub(crate) fn send_request(common: &Common, request: Request) -> Result<Vec<Response>> {
    daemon(common).send(request)
}

/// Whether a resource is Primary on this node.
pub(crate) fn is_primary(common: &Common, resource: &str) -> bool {
    status(common, resource).is_ok_and(|status| status.role == shimai_model::state::Role::Primary)
}

fn status(common: &Common, resource: &str) -> Result<ResourceStatus> {
    daemon(common).status(resource)
}
