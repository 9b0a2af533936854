//! The command lines of `schedule`.

use clap::{Subcommand, ValueEnum, ValueHint};
use shimai_cluster::catalog::parse_interval;

use super::Format;
use crate::storage::flags::VolumeFlags;

/// The job that a schedule runs.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Job {
    Snapshot,
    Backup,
    Verify,
}

/// The subcommands of `schedule`.
#[derive(Clone, Debug, Subcommand)]
pub enum ScheduleArguments {
    /// Run a job at an interval, or change the given settings of its schedule
    Create {
        /// Name of the volume
        volume: String,
        /// The job to run
        job: Job,
        /// A name such as daily, for one of several schedules of this job
        #[arg(long)]
        name: Option<String>,
        /// The time of day in UTC; the interval is then 1d by default
        #[arg(long, value_name = "HH:MM")]
        at: Option<String>,
        /// The interval with its unit, such as 15m, 1h or 7d
        #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
        every: Option<u64>,
        /// How many snapshots or backups to keep
        #[arg(long, value_name = "N")]
        keep: Option<u32>,
        /// The directory or s3://BUCKET/PREFIX for backups
        #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
        to: Option<String>,
        /// Take each snapshot of these volumes too, at the same instant
        #[arg(long, value_delimiter = ',', value_name = "VOLUMES")]
        with: Vec<String>,
        /// Encrypt backups for a public age key, or for those in a file; this option can be repeated
        #[arg(long = "encrypt-to", value_name = "KEY|FILE")]
        recipients: Vec<String>,
        /// Back up the newest snapshot of the snapshot schedule with this name, or of the one without a name
        #[arg(long, value_name = "SCHEDULE", num_args = 0..=1, default_missing_value = "default")]
        from_snapshot: Option<String>,
        /// Fail a backup that makes no progress for this long; the default is 5m
        #[arg(long = "stall-timeout", value_name = "INTERVAL", value_parser = parse_interval)]
        stall_seconds: Option<u64>,
        /// At this interval, read the new backup whole after a run, and check it
        #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
        check_every: Option<u64>,
        /// Succeed without a change if it exists already
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// List the schedules of one volume, or of all, with their last results
    List {
        /// Name of the volume
        volume: Option<String>,
        #[command(flatten)]
        format: Format,
    },
    /// Stop running a job
    Delete {
        /// Name of the volume
        volume: String,
        /// The job to stop running
        job: Job,
        /// The name of the schedule, if it has one
        #[arg(long)]
        name: Option<String>,
        /// Succeed without a change if it does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
}
