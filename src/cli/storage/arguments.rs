//! The command lines of `pool`, `volume`, `snapshot`, `schedule` and `operation`, and the parsers that they share.

mod operation;
mod pool;
mod schedule;
mod snapshot;
mod volume;

use clap::{Args, Subcommand};

pub(super) use self::operation::{OperationArguments, OperationId};
pub(super) use self::pool::PoolArguments;
pub(super) use self::schedule::{Job, ScheduleArguments};
pub(super) use self::snapshot::SnapshotArguments;
pub(super) use self::volume::{NewCopyArguments, NewVolumeArguments, ServiceArguments, VolumeArguments};
pub(super) use super::snapshot_name::SnapshotName;

/// Commands on the storage that the cluster's log defines.
#[derive(Clone, Debug, Subcommand)]
pub enum StorageArguments {
    /// Create and manage replicated volumes on a cluster
    #[command(subcommand)]
    Volume(VolumeArguments),
    /// Take, list and delete snapshots of a volume, or return to one
    #[command(subcommand)]
    Snapshot(SnapshotArguments),
    /// Manage the directories and LVM pools that hold the disks of volumes
    #[command(subcommand)]
    Pool(PoolArguments),
    /// Run snapshots, backups or a verify at an interval
    #[command(subcommand)]
    Schedule(ScheduleArguments),
    /// List the running and recent changes, or wait for one
    #[command(subcommand)]
    Operation(OperationArguments),
    /// Read-only mounts of snapshots and backups
    #[command(flatten)]
    Mounts(super::mount::MountCommand),
    /// List the backups at a location; this needs no daemon
    Backups {
        /// A directory or `s3://BUCKET/PREFIX`
        location: std::path::PathBuf,
        /// Read the latest backup of each volume whole, and fail unless it is intact; this needs no secret key
        #[arg(long)]
        check: bool,
        #[command(flatten)]
        format: Format,
    },
}

/// The output format of a list.
#[derive(Clone, Copy, Debug, Args)]
pub struct Format {
    /// Print JSON
    #[arg(long, short = 'j')]
    pub(super) json: bool,
}

fn parse_label(text: &str) -> Result<(String, String), &'static str> {
    parse_option(text).map_err(|_| "expected NAME=VALUE")
}

fn parse_option(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected OPTION=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub(super) fn parse_snapshot(text: &str) -> Result<(String, String), &'static str> {
    split_names(text, '@').ok_or("expected VOLUME@SNAPSHOT, such as data@before-upgrade")
}

fn split_names(text: &str, separator: char) -> Option<(String, String)> {
    let (first, second) = text.split_once(separator)?;
    let is_valid = !first.is_empty() && !second.is_empty() && !second.contains(separator);
    is_valid.then(|| (first.to_owned(), second.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_and_thin_pool_need_exactly_two_names() {
        assert_eq!(parse_snapshot("data@old"), Ok(("data".into(), "old".into())));
        assert!(["data", "data@", "@old", "a@b@c"].iter().all(|text| parse_snapshot(text).is_err()));
        assert!(pool::parse_thin_pool("/dev/vg0/thin").is_err());
    }
}
