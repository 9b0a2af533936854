//! The command lines of `pool`, `volume`, `snapshot` and `schedule`.

use std::net::{IpAddr, SocketAddr};

use clap::{ArgGroup, Args, Subcommand, ValueEnum, ValueHint};

use crate::cluster::catalog::{parse_interval, parse_size};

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
}

/// The output format of a list.
#[derive(Clone, Copy, Debug, Args)]
pub struct Format {
    /// Print JSON
    #[arg(long, short = 'j')]
    pub(super) json: bool,
}

/// The options that `volume create` and `volume clone` share.
#[derive(Clone, Debug, Args)]
pub struct NewVolumeArguments {
    /// The pool for the disks
    #[arg(long)]
    pub(super) pool: Option<String>,
    /// The number of copies, from 2 to 5; by default 2, or one on each of --nodes
    #[arg(long, value_name = "N")]
    pub(super) copies: Option<usize>,
    /// The nodes for the copies; by default those with the most free space
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    pub(super) nodes: Vec<String>,
    /// Keep a file system on the volume mounted at this directory on the Primary
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(super) mount: Option<String>,
    /// The file system for --mount; by default ext4, or XFS if a node cannot grow a mounted ext4
    #[arg(long, value_parser = ["ext4", "xfs"], requires = "mount")]
    pub(super) fs: Option<String>,
    /// A virtual IP that follows the Primary
    #[arg(long, value_name = "ADDRESS")]
    pub(super) vip: Option<String>,
}

/// The options that `volume add-copy` and `volume replace-copy` share.
#[derive(Clone, Debug, Args)]
pub struct NewCopyArguments {
    /// The pool for the new disk; by default that of the replaced copy, or of the volume
    #[arg(long)]
    pub(super) pool: Option<String>,
    /// The replication address of the new host; by default the member's address with the volume's port
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_address)]
    pub(super) address: Option<SocketAddr>,
}

/// The subcommands of `volume`.
#[derive(Clone, Debug, Subcommand)]
pub enum VolumeArguments {
    /// Allocate, replicate and serve a new volume
    Create {
        /// Name of the volume
        name: String,
        /// The size with its unit, such as 10G
        #[arg(long, value_parser = parse_size)]
        size: u64,
        #[command(flatten)]
        new: NewVolumeArguments,
        /// Options of a .res file, such as protocol=A, or tls=no
        #[arg(value_name = "OPTION=VALUE", value_parser = parse_option)]
        options: Vec<(String, String)>,
    },
    /// List the volumes
    List(Format),
    /// Show one volume with its copies, snapshots and schedules
    Show {
        /// Name of the volume
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Change options of a volume; an empty value restores the default
    Set {
        /// Name of the volume
        name: String,
        /// Options of a .res file, such as c-max-rate=500M
        #[arg(value_name = "OPTION=VALUE", value_parser = parse_option, required = true)]
        options: Vec<(String, String)>,
    },
    /// Enlarge a volume and its file system while they are in use
    Grow {
        /// Name of the volume
        name: String,
        /// The new size with its unit, such as 20G
        #[arg(long, value_parser = parse_size)]
        size: u64,
    },
    /// Delete a volume with its data and snapshots
    #[command(arg = crate::cli::added_options::force_despite_users())]
    Delete {
        /// Name of the volume
        name: String,
        /// Leave the disks of the copies on their nodes
        #[arg(long)]
        keep_disks: bool,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Create a volume from a snapshot
    Clone {
        /// The snapshot to copy
        #[arg(value_name = "VOLUME@SNAPSHOT", value_parser = parse_snapshot)]
        source: (String, String),
        /// Name of the new volume
        name: String,
        #[command(flatten)]
        new: NewVolumeArguments,
        /// Options of a .res file, such as protocol=A, or tls=no
        #[arg(value_name = "OPTION=VALUE", value_parser = parse_option)]
        options: Vec<(String, String)>,
    },
    /// Take over a resource of the .res files without copying its data
    Adopt {
        /// Name of the resource
        name: String,
        /// The pool for its snapshots and later disks
        #[arg(long)]
        pool: Option<String>,
    },
    /// Give a node a new disk for a volume, and fill it from another copy
    ReplaceDisk {
        /// Name of the volume
        name: String,
        /// The node that gets the new disk
        node: String,
        /// The pool for the new disk; by default that of the old one
        #[arg(long)]
        pool: Option<String>,
    },
    /// Add a copy or a diskless host to a volume that is in use
    AddCopy {
        /// Name of the volume
        name: String,
        /// The node that gets the new disk
        node: String,
        /// Begin a new site with a copy that no write waits for
        #[arg(long = "async", conflicts_with_all = ["diskless", "site_of"])]
        is_asynchronous: bool,
        /// Give the node no disk; it serves the volume from the copies of its site
        #[arg(long, conflicts_with = "pool")]
        diskless: bool,
        /// Join the site of this host; by default the serving site
        #[arg(long, value_name = "NODE")]
        site_of: Option<String>,
        #[command(flatten)]
        new: NewCopyArguments,
    },
    /// Remove a copy with its disk, or a diskless host
    RemoveCopy {
        /// Name of the volume
        name: String,
        /// The host to remove
        node: String,
    },
    /// Move a copy to another node: fill a new copy, and only then remove the old one
    ReplaceCopy {
        /// Name of the volume
        name: String,
        /// The node that has the copy
        old: String,
        /// The node that gets the new disk
        #[arg(value_name = "NEW")]
        node: String,
        #[command(flatten)]
        new: NewCopyArguments,
    },
    /// Serve a volume from the site of an asynchronous copy, without losing a write
    MoveSite {
        /// Name of the volume
        name: String,
        /// A host of the site that is to serve
        node: String,
    },
    /// Return a volume with two copies to DRBD's two-copy protocol; this restarts its services
    Convert {
        /// Name of the volume
        name: String,
        /// Convert to the two-copy rules
        #[arg(long, required = true)]
        two_copy: bool,
    },
    /// The resync handlers of a multi-copy volume
    #[command(hide = true)]
    ResyncSnapshot {
        /// Whether the resync begins or has ended
        #[arg(value_parser = ["begin", "end"])]
        event: String,
        /// Name of the volume
        name: String,
    },
}

/// The name of a snapshot and of its volume.
#[derive(Clone, Debug, Args)]
pub struct SnapshotName {
    /// Name of the volume
    pub(super) volume: String,
    /// Name of the snapshot
    pub(super) name: String,
}

/// The subcommands of `snapshot`.
#[derive(Clone, Debug, Subcommand)]
pub enum SnapshotArguments {
    /// Take a snapshot on every copy at the same instant
    Create(SnapshotName),
    /// List the snapshots of one volume, or of all
    List {
        /// Name of the volume
        volume: Option<String>,
        #[command(flatten)]
        format: Format,
    },
    /// Delete a snapshot
    Delete(SnapshotName),
    /// Return a volume to a snapshot, keeping its current data as a new snapshot
    #[command(arg = crate::cli::added_options::force_despite_users())]
    Rollback {
        #[command(flatten)]
        snapshot: SnapshotName,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

/// The subcommands of `pool`.
#[derive(Clone, Debug, Subcommand)]
pub enum PoolArguments {
    /// Define a pool on existing storage
    #[command(group(ArgGroup::new("storage").required(true)))]
    Create {
        /// Name of the pool
        name: String,
        /// A directory for preallocated files
        #[arg(long, value_name = "PATH", value_hint = ValueHint::DirPath, group = "storage")]
        dir: Option<String>,
        /// An LVM volume group
        #[arg(long, value_name = "VG", group = "storage")]
        lvm: Option<String>,
        /// An LVM thin pool
        #[arg(long, value_name = "VG/POOL", group = "storage", value_parser = parse_thin_pool)]
        lvm_thin: Option<(String, String)>,
        /// The nodes that have this storage; by default all
        #[arg(long, value_delimiter = ',', value_name = "A,B")]
        nodes: Vec<String>,
    },
    /// List the pools with their free space on each node
    List(Format),
    /// Remove the definition of an empty pool
    Delete {
        /// Name of the pool
        name: String,
    },
}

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
        /// The interval with its unit, such as 15m, 1h or 7d
        #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
        every: Option<u64>,
        /// How many snapshots or backups to keep
        #[arg(long, value_name = "N")]
        keep: Option<u32>,
        /// The directory for backups
        #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
        to: Option<String>,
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
    },
}

fn parse_option(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected OPTION=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Without a port, the result has port 0.
fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse().or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 0)));
    address
        .ok()
        .filter(|it| !it.ip().is_unspecified())
        .ok_or("expected an IP address of the node, with or without a port")
}

fn parse_snapshot(text: &str) -> Result<(String, String), &'static str> {
    split_names(text, '@').ok_or("expected VOLUME@SNAPSHOT, such as data@before-upgrade")
}

fn parse_thin_pool(text: &str) -> Result<(String, String), &'static str> {
    split_names(text, '/').ok_or("expected a volume group and its thin pool, such as vg0/thin")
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
        assert!(parse_thin_pool("/dev/vg0/thin").is_err());
    }
}
