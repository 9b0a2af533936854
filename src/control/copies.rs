//! The status of a multi-copy resource on one node: its copies, what keeps writes waiting, and the results of a verify.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shimai_model::copies::CopyFault;

/// What one node knows about the copies of a resource. Only the Primary knows the state of the other copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct CopyStatus {
    /// The node whose knowledge this is.
    pub node: String,
    /// True if this node was promoted outside the cluster.
    pub is_alone: bool,
    /// The node that holds the grant.
    pub primary: Option<String>,
    /// The node whose copy the Primary reads.
    pub source: Option<String>,
    /// The smallest in-sync set with which writes are acknowledged.
    pub minimum: usize,
    /// True if too few copies are reachable, so that `on-no-quorum` applies.
    pub lacks_quorum: bool,
    /// The required copies that are not synchronized. Replies wait for them.
    pub awaited: Vec<String>,
    /// True if a local disk has fewer bitmap slots than there are other copies. A resync after a restart may then copy more.
    pub has_shared_slot: bool,
    /// Why this node cannot take part, such as a node id that differs from the cluster's.
    pub problem: Option<String>,
    /// Every host of the resource, this one included.
    pub copies: Vec<CopyDetail>,
    /// The running or last verify of each volume that has had one since this node became Primary.
    pub verify: Vec<VerifyStatus>,
}

impl CopyStatus {
    /// The hosts that have a disk.
    pub fn disks(&self) -> impl Iterator<Item = &CopyDetail> {
        self.copies.iter().filter(|copy| !copy.is_diskless)
    }

    /// The size of the in-sync set.
    pub fn in_sync_count(&self) -> usize {
        self.disks().filter(|copy| copy.is_in_sync_set).count()
    }
}

/// One host of a multi-copy resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct CopyDetail {
    /// The host's name.
    pub node: String,
    /// The host's site.
    pub site: u8,
    /// True if the host has no copy.
    pub is_diskless: bool,
    /// True if the host is not an active member of the cluster.
    pub is_offline: bool,
    /// True if this node knows that a resync of the copy has begun.
    pub is_resyncing: bool,
    /// True if the copy is outside the Primary's site, and writes do not wait for it.
    pub is_asynchronous: bool,
    /// True if the grant record lists the copy as having every acknowledged write.
    pub is_in_sync_set: bool,
    /// True if the copy gets every write and needs no resync. `None` if this node does not know.
    pub is_synchronized: Option<bool>,
    /// The amount of data that this node has marked as out of sync with the copy.
    pub marked_kib: u64,
    /// The age of the oldest write that the copy may lack. `None` if this node does not know.
    pub lag_ms: Option<u64>,
    /// The fault for which this Primary keeps the copy disconnected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<CopyFault>,
    /// Why the copy is not synchronized.
    pub reason: Option<String>,
}

/// The progress and the findings of a verify.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct VerifyStatus {
    /// The volume number.
    pub volume: u16,
    /// True until the verify has ended.
    pub is_running: bool,
    /// The part of the requested range that has been compared.
    pub done_percent: u8,
    /// The nodes whose copies are compared.
    pub compared: Vec<String>,
    /// By node, the amount of data in which its copy differs from the majority.
    pub outvoted_kib: BTreeMap<String, u64>,
    /// The amount of data in which the copies differ without a majority.
    pub undecided_kib: u64,
    /// Why the verify ended early, or why its findings were dropped.
    pub error: Option<String>,
    /// True while the Primary compares earlier findings again, as it does after a move, a resync or a repair.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_rechecking: bool,
    /// The nodes whose copies have earlier findings that the Primary could not compare again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unchecked: Vec<String>,
}

impl VerifyStatus {
    /// The amount of data that differs. A block counts once for each copy that is outvoted there.
    pub fn differing_kib(&self) -> u64 {
        self.outvoted_kib.values().sum::<u64>() + self.undecided_kib
    }
}
