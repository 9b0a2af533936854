//! The catalog: the pools, volumes, snapshots and schedules that the cluster log defines.
//!
//! The catalog holds the desired state, and each node reconciles its disks towards it.
//!
//! ```text
//! command ─▶ plan (`create`, `change`, `change_copies`) ─▶ Operation ─▶ due_steps on each node ─▶ record_step ─▶ advance: commit or undo
//! ```
//!
//! Every decision is a pure function on an [`Edit`], which becomes one log entry (`transaction`).
//!
//! Invariants: the catalog names a disk before it exists. A finished disk is written only by its replica. A disk is deleted only
//! because of a tombstone. Every disk id is in exactly one place. Each operation has one commit point.
//!
//! Not here: disks and processes (`daemon`), and proposing entries (`manager`). `docs/dev/volumes.md` has the protocol.

mod advance;
mod advance_copies;
mod change;
mod change_copies;
mod command;
mod copy_health;
mod copy_set;
mod create;
mod edit;
mod error;
mod interval;
mod moves;
pub(crate) mod placement;
mod pools;
mod resources;
mod resync_snapshots;
mod schedules;
mod size;
mod snapshot_parts;
mod snapshot_retention;
mod snapshots;
mod steps;
#[cfg(test)]
mod tests;
pub(crate) mod transaction;
mod types;
mod users;

pub use advance::advance;
pub use advance_copies::{advance_copies, has_due_copy_changes};
pub use change::{plan_delete, plan_grow, plan_replace, plan_rollback, record_adoption};
pub use change_copies::{
    check_site_is_known, choose_replacement, copy_pool, plan_add_copy, plan_convert, plan_move_site, plan_remove_copy,
};
pub use command::{
    NewCopy, NewVolume, PoolCommand, STORAGE_COMMAND, ScheduleCommand, SnapshotCommand, StorageCommand, VolumeCommand,
};
pub use copy_health::has_lost_disk;
pub use copy_set::{
    QUORUM_OPTIONS, check_quorum_options, copy_set, is_asynchronous, is_filled, is_leaving, is_multi_copy_option,
    serving_site, site_sizes,
};
pub use create::{NodeOffer, NodeOffers, Origin, check_new_volume, plan_create};
pub use edit::Edit;
pub use error::{CatalogError, check_name};
pub use interval::{format_interval, parse_interval};
pub use moves::move_objection;
pub use placement::check_site_is_allowed;
pub use pools::{PoolPlan, create_pool, delete_pool, plan_pool, pool_nodes};
pub use resources::{address_service, check_volumes_are_kept, mount_service, volume_service};
pub use resync_snapshots::{begin_resync_snapshot, due_resync_snapshot, finish_resync, has_resync_to_finish};
pub use schedules::{
    changed_schedule, claim_job, claimed_by, delete_schedule, finish_job, job_name, job_runner, new_schedule, next_job,
    set_schedule,
};
pub use size::{format_size, parse_size};
pub use snapshot_parts::{
    PartChange, PartPresence, change_parts, due_part_changes, nodes_moving_snapshots, record_transfer,
    snapshots_only_on,
};
pub use snapshot_retention::{PoolChange, SnapshotRetention, cancel_scheduled_snapshot, expired_snapshots};
pub use snapshots::{
    Capture, advance_snapshots, begin_snapshot, delete_snapshot, has_stalled_snapshots, record_capture, record_part,
    request_snapshot,
};
pub use steps::{Step, StepResult, begin_format, due_steps, record_step, volumes_of};
pub use transaction::{CATALOG_ATTRIBUTE, CATALOG_LEVEL, COPIES_LEVEL, GrantChange, SAFETY_LEVEL, can_apply};
pub use types::{
    Catalog, DEFAULT_POOL, Disk, DiskId, Failure, JobKind, Mount, MountState, Operation, OperationKind, Pool, PoolKind,
    PoolUsage, Progress, SNAPSHOTS_MAX, Schedule, Snapshot, SnapshotPart, SnapshotState, Source, Stage, StoppedDisk,
    Tombstone, VOLUMES_MAX, Volume, VolumeCopy,
};
pub use users::{
    VolumeClient, VolumeMounts, active_services, begin_restore, check_no_failed_stop, contents_id, updated_clients,
};

use crate::state::ClusterState;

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

/// Whether the copy of a volume on a node has every acknowledged write.
#[must_use]
pub fn is_in_sync(state: &ClusterState, volume: &str, node: &str) -> bool {
    state.grants.record(volume).is_some_and(|record| record.counted.contains_key(node))
}
