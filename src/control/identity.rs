//! The request with which `backup` asks whose data it is about to copy.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The [history](Description::history) of a resource before any `cluster rebuild` or forced promotion.
pub const FIRST_HISTORY: &str = "0";

/// What distinguishes a resource from others of the same name. A part that the daemon does not know is empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct DataIdentity {
    /// The name of the node's cluster.
    pub cluster: Option<String>,
    /// The volume's id in the catalog. A resource in a `.res` file has none.
    pub volume_id: Option<u64>,
    /// The generation identifiers of the first volume's disk without the Primary flag, beginning with the current one.
    pub generations: Vec<u64>,
    /// Whether the resource follows the multi-copy rules.
    pub is_multi_copy: Option<bool>,
    pub description: Description,
    /// For each snapshot that this node has, a checkpoint id with its date.
    pub snapshots: BTreeMap<String, u64>,
    /// The snapshots that were taken before the volume got its file system.
    pub unformatted_snapshots: BTreeSet<String>,
    /// Whether a restore has begun and not finished.
    pub is_being_restored: bool,
    pub freshness: Freshness,
    /// The highest checkpoint that a backup has registered in the cluster log, or 0. `None` if the log may be old, or has no such record.
    pub registered_backup: Option<u64>,
    /// The public keys of each backup schedule that encrypts, by its location.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub scheduled_recipients: BTreeMap<String, Vec<String>>,
    /// The id of the volume from whose backup this one was filled, if that volume may still run in another cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unadopted_source: Option<u64>,
    /// The kernel's names of the resource's block devices on this node, such as `ublkb0`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
}

/// Separates the cluster's part of a backup's [history](Description::history) from the part that a backup adds after a revert.
pub const REVERT_SEPARATOR: char = '+';

/// Whether the node's copy has every acknowledged write, according to the cluster log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Freshness {
    /// The copy is in the in-sync set, or no such set applies to it.
    #[default]
    Current,
    /// The copy is outside the in-sync set.
    Behind,
    /// The node cannot reach the leader, so its log may be old. Without such a log, it is a Secondary that cannot reach its peer.
    Unconfirmed,
}

/// What a backup says about its volume, so that another cluster can create it again. It has no secret and no program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Description {
    pub name: String,
    /// The snapshot that the backup was taken from.
    pub snapshot: Option<String>,
    pub pool: Option<String>,
    /// The number of copies in the serving site.
    pub copies: Option<usize>,
    pub is_multi_copy: bool,
    pub mount: Option<String>,
    pub fs: Option<String>,
    pub vip: Option<String>,
    /// The options, as `volume create` takes them.
    pub options: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// An id that changes whenever the cluster may have given up acknowledged writes. Release 0.3.0 did not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<String>,
    /// Whether the cluster log had the backup's checkpoint before the backup was written.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_registered: bool,
    /// Whether the creator of the volume had yet to format it. Only the backup of a snapshot records that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_format: bool,
    /// Whether the backup was forced on a copy that was [`Freshness::Unconfirmed`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unconfirmed: bool,
}
