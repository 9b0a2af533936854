//! The data that `checkpoint list` reports.

use serde::{Deserialize, Serialize};

/// A checkpoint that all volumes of a resource have on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct CheckpointStatus {
    /// The NAME of `qemu:dirty-bitmap:NAME`.
    pub name: String,
    /// The creation time, in seconds since 1970.
    pub made: u64,
    /// The bytes that may have changed since the checkpoint, summed over all volumes.
    pub changed_bytes: u64,
    /// Whether the peer is in sync and also has this checkpoint.
    pub is_on_peer: bool,
    /// The exports that serve each volume as it was at the checkpoint, while those images are kept.
    pub images: Vec<String>,
}
