//! shimai replicates a block volume between machines and exports it over NBD.
//!
//! It uses DRBD's wire protocol, metadata and rules. Decisions are made by state machines without I/O (`replica`, `nbd`,
//! `activity_log`, `bitmap`, `generation`, `cluster`); `engine` and `manager` perform the actions that they return.
//! Each module is a package of its own, whose `Cargo.toml` lists the modules that it may use. This crate only re-exports
//! them. Start reading at `ARCHITECTURE.md`.

pub use shimai_activity_log as activity_log;
pub use shimai_api as api;
pub use shimai_bitmap as bitmap;
pub use shimai_checksums as checksums;
pub use shimai_cli as cli;
pub use shimai_cluster as cluster;
pub use shimai_config as config;
pub use shimai_control as control;
pub use shimai_daemon as daemon;
pub use shimai_engine as engine;
pub use shimai_generation as generation;
pub use shimai_io as io;
pub use shimai_manager as manager;
pub use shimai_metadata as metadata;
pub use shimai_model as model;
pub use shimai_nbd as nbd;
pub use shimai_pacemaker as pacemaker;
pub use shimai_replica as replica;
pub use shimai_watch as watch;
pub use shimai_wire as wire;
