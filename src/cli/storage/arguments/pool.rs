//! The command lines of `pool`.

use clap::{ArgGroup, Subcommand, ValueHint};

use super::{Format, split_names};
use crate::storage::flags::ChangeFlags;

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
        /// Use sparse files in --dir, which take space only when they are written
        #[arg(long, conflicts_with_all = ["lvm", "lvm_thin"])]
        thin: bool,
        /// Succeed without a change if it exists already
        #[arg(long)]
        if_not_exists: bool,
        /// Continue although the storage is in memory or shared between nodes
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: ChangeFlags,
    },
    /// List the pools with their free space on each node
    List(Format),
    /// List the volumes and snapshots on a pool's storage, without a daemon
    Scan {
        /// A pool's directory, or /dev/VG; with several, their copies are compared
        #[arg(required = true, value_name = "PATH", value_hint = ValueHint::DirPath)]
        paths: Vec<std::path::PathBuf>,
        #[command(flatten)]
        format: Format,
    },
    /// Write a snapshot or a copy on a pool's storage to a raw image, without a daemon
    Extract {
        /// The disk, as `pool scan` shows it
        #[arg(value_name = "PATH", value_hint = ValueHint::FilePath)]
        path: std::path::PathBuf,
        /// The file to create
        #[arg(value_name = "IMAGE", value_hint = ValueHint::FilePath)]
        image: std::path::PathBuf,
        /// Copy the blocks whose checksums are lost, without a check
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Remove the definition of an empty pool
    Delete {
        /// Name of the pool
        name: String,
        /// Succeed without a change if it does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        flags: ChangeFlags,
    },
}

pub(super) fn parse_thin_pool(text: &str) -> Result<(String, String), &'static str> {
    split_names(text, '/').ok_or("expected a volume group and its thin pool, such as vg0/thin")
}
