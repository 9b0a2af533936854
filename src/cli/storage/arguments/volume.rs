//! The command lines of `volume`.

use std::net::{IpAddr, SocketAddr};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueHint};
use shimai_api::Id;
use shimai_cluster::catalog::parse_size;

use super::{Format, parse_label, parse_option, parse_snapshot};
use crate::storage::export::ExportArguments;
use crate::storage::flags::{ChangeFlags, SnapshotFlags, VolumeFlags};
use crate::storage::from_backup::BackupSource;
use crate::storage::from_source::ImportSource;

/// The options that `volume create` and `volume clone` share.
#[derive(Clone, Debug, Args)]
pub struct NewVolumeArguments {
    /// The pool for the disks
    #[arg(long)]
    pub(crate) pool: Option<String>,
    /// The number of copies, from 1 to 5; by default 2, or one on each of --nodes
    #[arg(long, value_name = "N")]
    pub(crate) copies: Option<usize>,
    /// The nodes for the copies; by default those in different zones with the most free space
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    pub(crate) nodes: Vec<String>,
    /// Keep a file system on the volume mounted at this directory on the Primary
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) mount: Option<String>,
    /// The file system for --mount; by default ext4, or XFS if a node cannot grow a mounted ext4
    #[arg(long, value_parser = ["ext4", "xfs"], requires = "mount")]
    pub(crate) fs: Option<String>,
    /// A virtual IP that follows the Primary
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) vip: Option<String>,
    /// Follow the multi-copy rules even with two copies
    #[arg(long)]
    pub(crate) multi_copy: bool,
    /// Set a label; this option can be repeated
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
    pub(crate) labels: Vec<(String, String)>,
}

/// The options that `volume add-copy` and `volume replace-copy` share.
#[derive(Clone, Debug, Args)]
pub struct NewCopyArguments {
    /// The pool for the new disk; by default that of the replaced copy, or of the volume
    #[arg(long)]
    pub(crate) pool: Option<String>,
    /// The replication address of the new host; by default the member's address with the volume's port
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_address)]
    pub(crate) address: Option<SocketAddr>,
}

/// The options of `volume set` for the mount and the virtual IP.
#[derive(Clone, Debug, Args)]
pub struct ServiceArguments {
    /// Keep a file system on the volume mounted at this directory on the Primary
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) mount: Option<String>,
    /// The file system for --mount; by default what the volume has, or ext4 for --mkfs
    #[arg(long, value_parser = ["ext4", "xfs"], requires = "mount")]
    pub(crate) fs: Option<String>,
    /// Create the file system for --mount if the volume is blank
    #[arg(long, requires = "mount")]
    pub(crate) mkfs: bool,
    /// Stop mounting the volume; its file system stays
    #[arg(long, conflicts_with = "mount")]
    pub(crate) no_mount: bool,
    /// A virtual IP that follows the Primary
    #[arg(long, value_name = "ADDRESS", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) vip: Option<String>,
    /// Remove the virtual IP
    #[arg(long, conflicts_with = "vip")]
    pub(crate) no_vip: bool,
    /// Add or remove the mount although the volume is in use, or the mount hides files
    #[arg(long)]
    pub(crate) force: bool,
}

/// The subcommands of `volume`.
#[derive(Clone, Debug, Subcommand)]
pub enum VolumeArguments {
    /// Allocate, replicate and serve a new volume
    Create {
        /// Name of the volume
        name: String,
        /// The size with its unit, such as 10G
        #[arg(long, value_parser = parse_size, required_unless_present_any = ["from", "from_backup"])]
        size: Option<u64>,
        #[command(flatten)]
        source: ImportSource,
        #[command(flatten)]
        backup: BackupSource,
        #[command(flatten)]
        new: NewVolumeArguments,
        /// Options of a .res file, such as protocol=A, or tls=no
        #[arg(value_name = "OPTION=VALUE", value_parser = parse_option)]
        options: Vec<(String, String)>,
        /// Succeed without a change if it exists already
        #[arg(long)]
        if_not_exists: bool,
        /// Continue although the mount hides files, or the pool is unsafe
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: ChangeFlags,
    },
    /// List the volumes, the space that they use, and how full their file systems are
    List {
        /// List only those with this label
        #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
        labels: Vec<(String, String)>,
        #[command(flatten)]
        format: Format,
    },
    /// Show one volume with its copies, snapshots and schedules
    Show {
        /// Name of the volume
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Change options of a volume, or add or remove its mount or virtual IP
    Set {
        /// Name of the volume
        name: String,
        /// Options of a .res file, such as c-max-rate=500M; an empty value restores the default
        #[arg(value_name = "OPTION=VALUE", value_parser = parse_option)]
        #[arg(required_unless_present_any = ["labels", "mount", "no_mount", "vip", "no_vip"])]
        options: Vec<(String, String)>,
        /// Set a label, or remove it with an empty value
        #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_label)]
        labels: Vec<(String, String)>,
        #[command(flatten)]
        services: ServiceArguments,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// Give one node a block device of a volume, and print its path
    Attach {
        /// Name of the volume
        name: String,
        /// The node that gets the device; by default this one
        #[arg(long)]
        node: Option<String>,
        /// A name for the user of the device, which refusals and `volume show` print
        #[arg(long, value_name = "TEXT")]
        owner: Option<String>,
        /// Forward requests to the Primary, so that the device waits through failovers and allows live migration
        #[arg(long)]
        migratable: bool,
        /// Attach on the target of a live migration; its first write ends the attachment of the source
        #[arg(long)]
        incoming: bool,
        /// Attach this snapshot of the volume, read-only
        #[arg(long, value_name = "NAME", conflicts_with_all = ["migratable", "incoming"])]
        snapshot: Option<String>,
        /// Continue although the volume has NBD clients, or its copies differ
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// Remove the block device of an attached volume
    Detach {
        /// Name of the volume
        name: String,
        /// Change nothing unless the volume is attached on this node
        #[arg(long, value_name = "NODE")]
        from: Option<String>,
        /// Change nothing unless the volume is attached for this owner
        #[arg(long, value_name = "TEXT")]
        owner: Option<String>,
        /// Detach this snapshot of the volume
        #[arg(long, value_name = "NAME")]
        snapshot: Option<String>,
        /// Fail the device if it is in use
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// Make another host the Primary of a volume, and move its services there
    Move {
        /// Name of the volume
        name: String,
        /// The new Primary
        node: String,
        /// Continue although the move ends programs or cuts off NBD clients, or a verify has found that the copies differ
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// Enlarge a volume and its file system while they are in use
    #[command(visible_alias = "resize")]
    Grow {
        /// Name of the volume
        name: String,
        /// The new size with its unit, such as 20G
        #[arg(long, value_parser = parse_size)]
        size: u64,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// Let one client, such as a virtual machine, open a volume over NBD with TLS
    Export(ExportArguments),
    /// Remove an export, and disconnect its client
    Unexport {
        /// Name of the volume
        name: String,
        /// Name of the client; by default all clients
        #[arg(long, value_name = "NAME")]
        client: Option<String>,
        /// Succeed without a change if it does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// Forget the certificate of a client that has no export
    ForgetClient {
        /// Name of the client
        client: String,
        /// Succeed without a change if it does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// Delete a volume with its data and snapshots
    Delete {
        /// Name of the volume
        name: String,
        /// Leave the disks of the copies on their nodes
        #[arg(long)]
        keep_disks: bool,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        /// Succeed without a change if it does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        flags: VolumeFlags,
        /// Continue although the volume is in use: end its processes and disconnect its clients
        #[arg(long)]
        force: bool,
    },
    /// Rename a volume that nothing uses; its snapshots, schedules and backups follow
    Rename {
        /// Name of the volume
        name: String,
        /// Its new name
        new_name: String,
        #[command(flatten)]
        flags: VolumeFlags,
        /// Continue although the volume is in use: end its processes and disconnect its clients
        #[arg(long)]
        force: bool,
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
        /// The size with its unit; by default that of the snapshot
        #[arg(long, value_parser = parse_size)]
        size: Option<u64>,
        /// Succeed without a change if it exists already
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        flags: SnapshotFlags,
        /// Continue although an absent node may have blocks that are damaged in the snapshot, and leave those unreadable
        #[arg(long)]
        force: bool,
    },
    /// Take over a resource of the .res files without copying its data
    Adopt {
        /// Name of the resource
        name: String,
        /// The pool for its snapshots and later disks
        #[arg(long)]
        pool: Option<String>,
        /// Succeed without a change if it exists already
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        flags: ChangeFlags,
    },
    /// Take a volume and its snapshots from this node's pools into the cluster, without copying them
    Import {
        /// Name of the volume; with --disk, any free name
        name: String,
        /// The pool to search; by default all
        #[arg(long)]
        pool: Option<String>,
        /// The disk with the data, as `pool scan` lists it
        #[arg(long, value_name = "ID")]
        disk: Option<Id>,
        /// The nodes for the copies, besides this one; by default the cluster chooses
        #[arg(long, value_delimiter = ',', value_name = "A,B")]
        nodes: Vec<String>,
        /// Leave out the mount, virtual IP, handlers and schedules, as under a new name
        #[arg(long)]
        bare: bool,
        /// Continue although the disk is not known to have been in sync
        #[arg(long)]
        force: bool,
        /// Succeed without a change if it exists already
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        flags: ChangeFlags,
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
        /// Take the old disk back, if no copy is left to fill the new one
        #[arg(long, conflicts_with = "pool")]
        undo: bool,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        /// Continue although that ends programs, hides files below the mount point, or uses an unsafe pool
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: VolumeFlags,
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
        /// Succeed without a change if it exists already
        #[arg(long)]
        if_not_exists: bool,
        /// Continue although that ends programs, hides files below the mount point, or uses an unsafe pool
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// Remove a copy with its disk, or a diskless host
    RemoveCopy {
        /// Name of the volume
        name: String,
        /// The host to remove
        node: String,
        /// Succeed without a change if it does not exist
        #[arg(long)]
        if_exists: bool,
        /// Continue although that ends programs, or cuts off NBD clients that cannot follow the Primary
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: VolumeFlags,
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
        /// Succeed without a change if it exists already
        #[arg(long)]
        if_not_exists: bool,
        /// Continue although that ends programs, hides files below the mount point, or uses an unsafe pool
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// Serve a volume from the site of an asynchronous copy, without losing a write
    MoveSite {
        /// Name of the volume
        name: String,
        /// A host of the site that is to serve
        node: String,
        /// Continue although that ends programs, or cuts off NBD clients that cannot follow the Primary
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
    /// Move a volume and its snapshots to another pool, one disk at a time; the Primary moves once
    MovePool {
        /// Name of the volume
        name: String,
        /// The new pool
        pool: String,
        #[command(flatten)]
        flags: VolumeFlags,
        /// Continue although that restarts a mount, and ends programs that are no services of the cluster
        #[arg(long)]
        force: bool,
    },
    /// Even out the copies after a node was added, one at a time and without a loss of redundancy
    Rebalance {
        #[command(flatten)]
        flags: ChangeFlags,
        /// Continue although that restarts a mount, and ends programs that are no services of the cluster
        #[arg(long)]
        force: bool,
    },
    /// Change the replication rules of a volume with two copies; its I/O pauses meanwhile
    Convert {
        /// Name of the volume
        name: String,
        /// Convert to the two-copy rules
        #[arg(long, required_unless_present = "multi_copy")]
        two_copy: bool,
        /// Convert to the multi-copy rules
        #[arg(long, conflicts_with = "two_copy")]
        multi_copy: bool,
        /// Continue although that restarts a mount, and ends programs that are no services of the cluster
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: VolumeFlags,
    },
}

/// Without a port, the result has port 0.
fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse().or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 0)));
    address
        .ok()
        .filter(|it| !it.ip().is_unspecified())
        .ok_or("expected an IP address of the node, with or without a port")
}
