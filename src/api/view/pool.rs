//! Pools.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One pool on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct PoolView {
    /// The pool's name.
    pub name: String,
    /// The kind of storage and its location.
    pub kind: PoolKind,
    /// The node.
    pub node: String,
    /// The number of copies and snapshots that the node has in the pool.
    pub disks: usize,
    /// What the node has measured.
    pub usage: Option<PoolUsage>,
    /// What takes the space. Only a list of pools asks for that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<super::PoolSpace>,
    /// Why the usage is unknown.
    pub error: Option<String>,
    /// The paths of up to 50 disks in the pool that belong to no volume. It is absent if the node has reported none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unlisted_disks: Vec<String>,
}

/// The kind of storage in a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PoolKind {
    /// Preallocated files under the state directory.
    #[default]
    Default,
    /// Preallocated files in a directory.
    Directory {
        /// The absolute path of the directory.
        path: String,
    },
    /// Sparse files in a directory.
    ThinDirectory {
        /// The absolute path of the directory.
        path: String,
    },
    /// LVM logical volumes.
    Lvm {
        /// The volume group.
        group: String,
    },
    /// Thin LVM logical volumes.
    LvmThin {
        /// The volume group.
        group: String,
        /// The thin pool in that group.
        pool: String,
    },
}

/// The space in a pool on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct PoolUsage {
    /// The capacity.
    pub total: u64,
    /// The bytes that a new disk may take, after the reserve.
    pub free: u64,
    /// Whether the pool allocates on write, so that it may be overcommitted.
    pub is_thin: bool,
    /// The used share. For an LVM thin pool, the larger of data and metadata.
    pub used_percent: u8,
    /// Whether a new disk reads as zeroes.
    pub reads_zeroes: bool,
    /// Whether the pool takes a snapshot without copying.
    pub has_fast_snapshots: bool,
}
