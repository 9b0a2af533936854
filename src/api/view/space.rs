//! The space that pools and file systems have in use.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What takes the space of a pool on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct PoolSpace {
    /// The bytes that the cluster's copies and snapshots take. Shared blocks count once.
    pub disks: u64,
    /// The bytes that are set aside, because preallocated volumes can still take them.
    pub reserved: u64,
    /// The bytes of all other files or logical volumes, including those of other pools.
    pub other: u64,
}

/// The mounted file system of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct FileSystemView {
    /// The node that has mounted it.
    pub node: String,
    /// The mount point.
    pub directory: String,
    /// Whether the mount refuses writes.
    pub is_read_only: bool,
    /// The bytes in use.
    pub used: u64,
    /// The bytes that a user other than root can still write.
    pub available: u64,
    /// The inodes in use.
    pub used_inodes: u64,
    /// The inodes that new files can take. Both numbers are 0 if the file system has no such limit.
    pub available_inodes: u64,
}

impl FileSystemView {
    /// The used share of the bytes, rounded up like that of `df`.
    #[must_use]
    pub fn used_percent(&self) -> u8 {
        percent(self.used, self.available)
    }

    /// The used share of the inodes.
    #[must_use]
    pub fn used_inodes_percent(&self) -> u8 {
        percent(self.used_inodes, self.available_inodes)
    }
}

fn percent(used: u64, available: u64) -> u8 {
    (u128::from(used) * 100).div_ceil((u128::from(used) + u128::from(available)).max(1)) as u8
}
