//! The driver of shimai for the Container Storage Interface (CSI).
//!
//! ```text
//! grpc ─┬─▶ controller ─▶ daemon (the admin socket of this node's shimaid)
//!       └─▶ node ───────▶ daemon, mounts, file systems
//! ```
//!
//! The cluster's catalog is the only database, so any node's driver can serve the Controller calls. Every call can be
//! repeated after the driver has died at any step.

mod backup_handle;
mod controller;
mod crash_point;
mod daemon;
mod driver;
mod exclusion;
pub mod grpc;
pub mod kubernetes;
pub mod names;
mod node;
pub mod proto;
mod request;

pub use daemon::Daemon;
pub use driver::{Driver, DriverOptions};
