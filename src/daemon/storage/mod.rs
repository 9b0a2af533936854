//! This node's part of the cluster's catalog: pools, volumes, snapshots and schedules.

pub(super) mod pools;
pub(super) mod schedules;
pub(super) mod snapshots;
pub(super) mod volumes;
