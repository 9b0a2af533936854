//! This node's part of the cluster's catalog: pools, volumes, snapshots and schedules.

pub(super) mod adopt;
pub(super) mod attachments;
pub(crate) mod backup_requests;
pub(super) mod backup_targets;
pub(super) mod backups;
pub(super) mod export_port;
pub(super) mod forward;
pub(super) mod forwarded_attachments;
pub(super) mod import;
mod measurements;
mod memory;
pub(super) mod mount_points;
pub(super) mod node;
pub(super) mod operations;
pub(super) mod pools;
pub(super) mod probe;
pub(super) mod reconciler;
pub(super) mod relocation;
pub(super) mod requirements;
pub(super) mod restores;
pub(super) mod schedules;
pub(super) mod snapshots;
pub(super) mod space;
mod turns;
pub(super) mod users;
pub(super) mod verify;
pub(super) mod volumes;
