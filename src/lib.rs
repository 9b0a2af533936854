//! shimai replicates a block volume between machines and exports it over NBD.
//!
//! It uses DRBD's wire protocol, metadata and rules. Decisions are made by state machines without I/O (`replica`, `nbd`,
//! `activity_log`, `bitmap`, `generation`, `cluster`); `engine` and `manager` perform the actions that they return.
//! `model`, `io`, `api`, `cluster` and `manager` are crates of their own, so that an edit here does not recompile them.
//! `tests/tidy` holds the table of allowed imports. Start reading at `ARCHITECTURE.md`.

pub mod activity_log;
mod backup;
pub mod bitmap;
#[doc(hidden)]
pub mod checksums;
pub mod cli;
mod client;
pub mod config;
pub mod control;
pub mod daemon;
pub mod engine;
pub mod generation;
pub mod metadata;
pub mod nbd;
mod pool_disks;
mod released;
pub mod replica;
pub mod watch;
pub mod wire;

pub use shimai_api as api;
pub use shimai_cluster as cluster;
pub use shimai_io as io;
pub use shimai_manager as manager;
pub use shimai_model as model;
