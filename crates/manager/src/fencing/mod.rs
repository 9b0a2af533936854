//! Fencing with real parts: agents are run, slots on a shared disk are read and written, the own watchdog is fed.
//!
//! [`service::Service`] is the way in: it takes events of `cluster::fencing`, runs what its machine asks for, and gives reports back.
//!
//! Not here: which device is used when, and what its answers mean (`cluster::fencing`).

pub mod agents;
pub mod check;
pub mod keeper;
pub mod pill;
pub mod service;
pub(super) mod unfencing;
pub(super) mod watchdog;
pub mod watcher;
