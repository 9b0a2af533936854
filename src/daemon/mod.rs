//! `shimaid`, the daemon, of which each node runs one. It reads the configuration, runs each resource on its own
//! thread, and serves the admin socket.
//!
//! ```text
//!   transport ──► service ──► member ──► monitoring ──► storage ──► devices ──► resources ──► host ──► settings
//! ```
//!
//! A module imports only from those to its right. `resources` starts one `engine` thread for each resource.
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

mod devices;
mod host;

mod member;
mod monitoring;
mod node;
mod resources;
mod service;
pub mod settings;
mod start;
mod storage;
#[cfg(test)]
mod tests;
mod transport;

pub use host::arguments::{Arguments, TlsMode};
pub use shimai_manager::agents::{
    DEVICE_TIMEOUT, GROW_DEVICES, IN_CGROUP, run_as_file_system_helper, run_device_timeout, run_grow_devices,
    run_in_cgroup,
};
pub use start::run;
pub use storage::backup_jobs::RESTORE_WORKER;
pub use storage::backups::run_as_backup_worker;
