//! Facts about the daemon's process that `status --json` shows beside the state of the resources.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::control::copies::CopyStatus;

/// The reply to `version` with the option `json`. A daemon that lacks the option refuses it, and the facts stay unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct DaemonInfo {
    pub(crate) version: String,
    /// `uring` or `threads` for each resource that is up. They can differ, because the kernel may refuse a single ring.
    pub(crate) io_backends: BTreeMap<String, String>,
    /// Whether the node is a cluster member without quorum.
    pub(crate) lacks_quorum: bool,
    /// Findings about the daemon's options, for `lint`.
    pub(crate) warnings: Vec<String>,
    /// For each resource that is up, the volumes whose data or metadata goes through the page cache.
    pub(crate) buffered_volumes: BTreeMap<String, Vec<u16>>,
    /// The local block devices, by `RESOURCE/VOLUME`.
    pub(crate) block_devices: BTreeMap<String, Vec<BlockDevice>>,
    /// The copies of each multi-copy resource that is up.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) copies: BTreeMap<String, CopyStatus>,
}

/// A local block device of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct BlockDevice {
    pub(crate) path: String,
    /// `ublk`, `nbd` or `fuse`.
    pub(crate) front_end: String,
}
