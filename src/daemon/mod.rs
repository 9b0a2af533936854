//! `shimaid`, the daemon, of which each node runs one. It reads the configuration, runs each resource on its own
//! thread, and serves the admin socket.
//!
//! ```text
//!   control.sock ──► server ──► verbs ──► running ──► engine (one thread per resource)
//!                               settings: configuration ──► a resource's runtime settings
//! ```
//!
//! A newly started daemon runs no resources, except those that `resume` takes over: `up` starts one, and `--up` starts all.
//! All state that matters is on disk,
//! so the daemon can be stopped, killed and restarted at any time.
//!
//! Invariants: a lock file allows one daemon per run directory. The data path never waits for this module. Every
//! request completes before the client's deadline, or reports what it is waiting for. A hung disk blocks only its own
//! resource.
//!
//! Elsewhere: decisions about data (`replica`), peer and NBD sockets (`engine`), command-line parsing (`cli`).

mod accept_loop;
mod adjust;
mod arguments;
mod attach;
mod automatic_options;
mod certificate_expiry;
mod certificates;
mod checkpoints;
mod cluster;
mod cluster_advice;
mod collector;
mod config_files;
mod crash_point;
mod devices;
mod differences;
mod error;
mod events;
mod generation_ids;
mod health;
mod http;
pub mod indices;
mod io_backend;
mod journald;
mod local_devices;
mod log_fields;
mod log_filter;
mod manager_bridge;
mod member;
mod member_address;
mod member_backup;
mod member_calls;
mod member_recovery;
mod multi_copy;
mod nbd_ports;
mod node;
mod node_ids;
mod open_ports;
mod operate;
mod options;
mod pools;
mod promote_alone;
mod query;
mod replacement;
mod resource_locks;
mod resume;
mod resync_cycle;
mod rollout;
mod running;
mod schedules;
mod server;
pub mod settings;
mod snapshots;
mod split_brain;
mod start;
mod storage_commands;
mod storage_reports;
mod storage_status;
mod telemetry;
#[cfg(test)]
mod tests;
mod trial;
mod verbs;
mod volume_definitions;
mod volumes;

pub use crate::manager::agents::{
    DEVICE_TIMEOUT, GROW_DEVICES, IN_CGROUP, run_as_file_system_helper, run_device_timeout, run_grow_devices,
    run_in_cgroup,
};
pub use arguments::{Arguments, Invocation, TlsMode};
pub use start::{run, run_invocation};

// The names that release 0.1.0 used.
#[doc(hidden)]
pub use self::indices as places;
