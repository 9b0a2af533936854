//! The I/O layer of fencing: fence agents, slots on a shared disk, and this node's watchdog.
//!
//! [`service::FencingService`] is the entry point. It feeds events to `cluster::fencing`, performs the resulting actions, and
//! returns reports.
//!
//! Not here: choosing devices and interpreting their results (`cluster::fencing`).

pub mod agents;
pub mod check;
pub mod pill;
pub mod service;
pub mod slot_watcher;
pub(super) mod unfencing;
pub(super) mod watchdog;
pub mod watchdog_feeder;
