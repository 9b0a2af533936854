//! The request with which `backup` asks whose data it is about to copy.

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
}
