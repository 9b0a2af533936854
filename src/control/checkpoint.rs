//! What `checkpoint list` tells.

use serde::{Deserialize, Serialize};

/// A checkpoint that all volumes of a resource have on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct CheckpointStatus {
    /// The NAME of `qemu:dirty-bitmap:NAME`.
    pub name: String,
    /// Seconds since 1970.
    pub made: u64,
    /// What may have changed since, on all volumes.
    pub changed_bytes: u64,
    /// Whether the peer is in sync and has it too.
    pub is_on_peer: bool,
    /// Where each volume can be read as it was then, as long as that is kept.
    pub images: Vec<String>,
}
