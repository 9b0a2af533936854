//! `shimaid`: one process a node. It reads the configuration, runs each resource on a thread of its own and does what the
//! admin socket asks for.
//!
//! ```text
//!   control.sock ──► server ──► verbs ──► running ──► engine (one thread a resource)
//!                               settings: configuration ──► what a resource runs with
//! ```
//!
//! A daemon that has just started runs no resource: `up` starts one, `--up` starts all. It holds nothing that the disks
//! do not hold, so it may be stopped, killed and started again in any state.
//!
//! Invariants: one daemon in a run directory (a lock file); the data path never waits for anything here; every answer
//! comes before the asker's deadline or says for what it waits; a disk that does not answer holds up its own resource only.
//!
//! Not here: decisions about data (`replica`), sockets of peers and NBD clients (`engine`), what is typed (`cli`).

mod adjust;
mod alone;
mod arguments;
mod attach;
mod callers;
mod certificates;
mod checkpoints;
mod cluster;
mod cluster_advice;
mod differences;
mod events;
mod files;
mod http;
mod identifiers;
mod io_backend;
mod journal;
mod life;
mod local_devices;
mod log_fields;
mod log_filter;
mod lookout;
mod member;
mod member_backup;
mod member_recovery;
mod nbd_ports;
mod node;
mod node_ids;
mod open_ports;
mod operate;
mod options;
pub mod places;
mod problem;
mod query;
mod resync_circle;
mod rollout;
mod running;
mod server;
pub mod settings;
mod split_brain;
mod start;
mod storage_reports;
mod telemetry;
mod tenure;
#[cfg(test)]
mod tests;
mod trial;
mod verbs;
mod volume_definitions;

pub use crate::manager::agents::{GROW_DEVICES, IN_CGROUP, run_grow_devices, run_in_cgroup};
pub use arguments::{Arguments, Invocation, TlsMode};
pub use start::{run, run_invocation};
