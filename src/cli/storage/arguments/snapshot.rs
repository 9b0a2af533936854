//! The command lines of `snapshot`.

use clap::Subcommand;

use super::{Format, parse_label};
use crate::storage::flags::{SnapshotFlags, VolumeFlags};
use crate::storage::snapshot_name::SnapshotName;

/// The subcommands of `snapshot`.
#[derive(Clone, Debug, Subcommand)]
pub enum SnapshotArguments {
    /// Take a snapshot on every copy at the same instant
    Create {
        #[command(flatten)]
        snapshot: SnapshotName,
        /// Take it of these volumes too, at the same instant
        #[arg(long, value_delimiter = ',', value_name = "VOLUMES")]
        with: Vec<String>,
        /// Set a label; this option can be repeated
        #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
        labels: Vec<(String, String)>,
        /// Succeed without a change if it exists already
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// List the snapshots of one volume or of all, and the space that they use
    List {
        /// Name of the volume
        volume: Option<String>,
        #[command(flatten)]
        format: Format,
        /// List only those with this label
        #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
        labels: Vec<(String, String)>,
    },
    /// Delete a snapshot
    Delete {
        #[command(flatten)]
        snapshot: SnapshotName,
        /// Succeed without a change if it does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        flags: SnapshotFlags,
    },
    /// Return a volume to a snapshot, keeping its current data as a new snapshot
    Rollback {
        #[command(flatten)]
        snapshot: SnapshotName,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        #[command(flatten)]
        flags: SnapshotFlags,
        /// Continue although the volume is in use: end its processes and disconnect its clients
        #[arg(long)]
        force: bool,
    },
}
