//! Starts, changes and stops the replicated resources of this node.

pub(super) mod adjust;
pub(super) mod attach;
pub(super) mod automatic_options;
pub(super) mod checkpoints;
mod checksums;
pub(super) mod clients;
pub(super) mod differences;
pub(super) mod generation_ids;
pub(super) mod local_devices;
pub(super) mod managed;
pub(super) mod multi_copy;
pub(super) mod nbd_ports;
pub(super) mod node;
pub(super) mod node_ids;
mod only_copy;
pub(super) mod open_ports;
pub(super) mod operate;
pub(super) mod options;
pub(super) mod predecessors;
pub(super) mod resource_locks;
pub(super) mod resync_cycle;
pub(super) mod rollout;
pub(super) mod running;
pub(super) mod split_brain;
pub(super) mod storage_reports;
pub(super) mod thread_watch;
pub(super) mod trial;
