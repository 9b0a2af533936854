//! The catalog's records in the cluster log, and how every member applies a change. [`crate::catalog`] decides the changes.

mod attachment;
mod checksums;
mod export;
mod identity;
pub(crate) mod kept_services;
pub(crate) mod members;
mod name;
mod operation;
pub(crate) mod reported;
mod requests;
mod restore;
mod schedule;
mod snapshot;
pub(crate) mod transaction;
mod types;

pub use attachment::{
    Attachment, DetachRequest, Forwarding, LostAttachment, attachment, pinned_node, pinning_attachment,
};
pub(super) use attachment::{end_at_foreign_grant, end_at_lossy_grant};
pub use checksums::CHECKSUM_DISK_OPTION;
pub use export::{EXPORT_PORT, ExportSession, VolumeExport};
pub(crate) use identity::{Identity, is_node};
pub use members::{MemberState, has_lost_address, is_being_evacuated, member_state, running_evacuations};
pub use name::check_name;
pub use operation::{Failure, Operation, OperationKind, Progress, Source, Stage, StoppedDisk};
pub use requests::{Goal, RequestKey, RequestRecord};
pub use restore::{BackupSeries, ImportIntent, NewestBackup, Restore, RestoreIntent, RestoreStage, SourceBackup};
pub use schedule::{JobKind, Schedule, ScheduleId, SnapshotGroup, SnapshotSeries};
pub(crate) use snapshot::SnapshotHold;
pub use snapshot::{PendingClone, Snapshot, SnapshotPart, SnapshotState};
pub use transaction::{
    CATALOG_LEVEL, GrantChange, MEMBERS_LEVEL, MINIMUM_LEVEL, REVIEW_LEVEL, SAFE_DEFAULTS_LEVEL, SAFETY_LEVEL,
    can_apply,
};
pub use types::{
    Backlog, Catalog, ContentsCheck, DEFAULT_POOL, Disk, DiskId, Mount, MountState, OldData, Pool, PoolKind, PoolUsage,
    SNAPSHOTS_MAX, Tombstone, VOLUMES_MAX, Volume, VolumeClient, VolumeCopy,
};

use super::ClusterState;
use shimai_model::copies::CopySet;

/// Whether a node is an active member of the cluster.
#[must_use]
pub fn is_online(state: &ClusterState, node: &str) -> bool {
    state.status.nodes.get(node).is_some_and(|status| status.is_member)
}

/// The node that holds the grant of a volume, unless its daemon has restarted since it got the grant.
#[must_use]
pub fn holder<'a>(state: &'a ClusterState, volume: &str) -> Option<&'a str> {
    let holder = state.grants.record(volume)?.holder.as_ref()?;
    (state.start_of(&holder.node) == Some(holder.incarnation)).then_some(holder.node.as_str())
}

/// The daemon to which other nodes forward requests. They connect again when any field changes.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Route {
    pub node: String,
    pub incarnation: super::Incarnation,
    /// The number of the node's grant. `None` for a snapshot, which needs no grant.
    pub epoch: Option<u64>,
}

/// The route to the Primary of a volume.
#[must_use]
pub fn route(state: &ClusterState, volume: &str) -> Option<Route> {
    let node = holder(state, volume)?;
    let epoch = state.grants.record(volume)?.epoch;
    Some(Route { node: node.to_owned(), incarnation: state.start_of(node)?, epoch: Some(epoch) })
}

/// Whether the copy of a volume on a node has every acknowledged write.
#[must_use]
pub fn is_in_sync(state: &ClusterState, volume: &str, node: &str) -> bool {
    state.grants.record(volume).is_some_and(|record| record.counted.contains_key(node))
}

/// The copy set of a multi-copy volume. `None` for a two-copy volume.
#[must_use]
pub fn copy_set<'a>(state: &'a ClusterState, volume: &str) -> Option<&'a CopySet> {
    state.grants.copies(volume).map(|copies| &copies.set)
}

/// Whether a host of a multi-copy volume is outside the site that should serve.
#[must_use]
pub fn is_asynchronous(state: &ClusterState, volume: &str, node: &str) -> bool {
    copy_set(state, volume).is_some_and(|set| set.site_of(node).is_some_and(|site| site != set.site))
}
