//! Facts about the daemon's process that `status --json` shows beside the state of the resources.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::copies::CopyStatus;

/// The reply to `version` with the option `json`. A daemon that lacks the option refuses it, and the facts stay unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct DaemonInfo {
    pub version: String,
    /// `uring` or `threads` for each resource that is up. They can differ, because the kernel may refuse a single ring.
    pub io_backends: BTreeMap<String, String>,
    /// Whether the node is a cluster member without quorum.
    pub lacks_quorum: bool,
    /// Findings about the daemon's options, for `lint`.
    pub warnings: Vec<String>,
    /// The resources that are up, and that the cluster promotes by its grants.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub granted_resources: Vec<String>,
    /// For each resource that is up, the volumes whose data or metadata goes through the page cache.
    pub buffered_volumes: BTreeMap<String, Vec<u16>>,
    /// The local block devices, by `RESOURCE/VOLUME`.
    pub block_devices: BTreeMap<String, Vec<BlockDevice>>,
    /// The copies of each multi-copy resource that is up.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub copies: BTreeMap<String, CopyStatus>,
}

/// A local block device of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct BlockDevice {
    pub path: String,
    /// `ublk`, `nbd` or `fuse`.
    pub front_end: String,
}
