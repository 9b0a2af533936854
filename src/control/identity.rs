//! The request with which `backup` asks whose data it is about to copy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The first argument of a cluster request whose second argument is a resource. The reply is a [`DataIdentity`] in JSON.
pub(crate) const COMMAND: &str = "data-identity";

/// What distinguishes a resource from others of the same name. A part that the daemon does not know is empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct DataIdentity {
    /// The name of the node's cluster.
    pub(crate) cluster: Option<String>,
    /// The volume's id in the catalog. A resource in a `.res` file has none.
    pub(crate) volume_id: Option<u64>,
    /// The generation identifiers of the first volume's disk without the Primary flag, beginning with the current one.
    pub(crate) generations: Vec<u64>,
    /// Whether the resource follows the multi-copy rules.
    pub(crate) is_multi_copy: Option<bool>,
    pub(crate) description: Description,
    /// For each snapshot that this node has, a checkpoint id with its date.
    pub(crate) snapshots: BTreeMap<String, u64>,
    /// Whether a restore has begun and not finished.
    pub(crate) is_being_restored: bool,
}

/// What a backup says about its volume, so that another cluster can create it again. It has no secret and no program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Description {
    pub(crate) name: String,
    /// The snapshot that the backup was taken from.
    pub(crate) snapshot: Option<String>,
    pub(crate) pool: Option<String>,
    /// The number of copies in the serving site.
    pub(crate) copies: Option<usize>,
    pub(crate) is_multi_copy: bool,
    pub(crate) mount: Option<String>,
    pub(crate) fs: Option<String>,
    pub(crate) vip: Option<String>,
    /// The options, as `volume create` takes them.
    pub(crate) options: BTreeMap<String, String>,
    pub(crate) labels: BTreeMap<String, String>,
}
