//! The I/O layer of a resource: waits for completions, feeds them to the state machines, and performs the resulting
//! actions.
//!
//! Each resource has one thread and one ring (`resource`). The thread sleeps in its ring. Completions become events for
//! the `replica` state machine, or bytes for a `crate::nbd` session. The loop performs the replica's actions, and submits all
//! pending I/O in one ring enter.
//!
//! ```text
//!   clients ──► nbd/server ──┐                    ┌──► disk/local ──► files, devices
//!                            ├─► replica::handle ─┤
//!   peers ────► peer/link ───┘   (one clock read) └──► nbd/server, peer/link ──► sockets
//!                 ▲
//!   daemon ──► handle (a mailbox): commands, status, attach, stop
//! ```
//!
//! Invariants: this module makes no decisions about data. A state machine sees events in the order in which they were
//! reaped, with a time read after reaping. The data path takes no locks and never waits for the control path. The
//! memory that a client or peer can tie up is bounded.
//!
//! Elsewhere: the meaning of packets, requests and states (`replica`, `crate::nbd`), system calls (`io`), configuration files
//! and the admin socket (`daemon`).

mod alarm;
mod checksum_cache;
mod disk;
mod framing;
pub mod handle;
mod handlers;
mod inbox;
mod manager_events;
mod meter;
mod nbd;
pub mod offline;
mod outbox;
mod peer;
mod resource;
mod resync_budget;
mod resync_hook;
mod resync_order;
mod send_delay;
pub(crate) mod shared_port;
pub mod specification;
mod stream;
mod tag;
#[cfg(test)]
mod tests;
mod tls_handshakes;
mod tls_session;
mod ublk;

pub use crate::replica::settings::PEERS_MAX;
pub(crate) use checksum_cache::set_checksum_cache_bytes;
pub(crate) use disk::abandoned::has_abandoned_requests;
pub(crate) use disk::pool_file;
pub(crate) use disk::snapshot_copy::CopyTarget;
pub use disk::snapshot_store::SnapshotHeader;
pub(crate) use handle::Inspection;
pub use handle::{EngineError, ReplyCallback, ResourceHandle};
pub use manager_events::ManagerEvent;
pub use nbd::access::{AllowedClient, AllowedClientError, NbdTls};
pub(crate) use nbd::export_connections::{AccessList, ClientAccess};
pub(crate) use nbd::registry::{ClientChange, ClientIdentity, ClientRegistry, ExportRules};
pub use nbd::server::{errno, request_kind};
pub(crate) use nbd::snapshot_reader::{SnapshotExport, SnapshotHealer};
pub(crate) use resource::{ChecksumSpec, CopyRequest, MultiCopySpec, PeerSpec};
pub(crate) use resource::{Observation, ObservedVolume, ObserverCallback, SnapshotRequest, StoreNote};
pub(crate) use resource::{Predecessor, ReplaceRefusal, ResumeFile, ResumeRequest, ResumeSpec};
pub(crate) use resync_hook::{PoolImage, ResyncEvent, ResyncHook};
pub use resync_order::ResyncOrder;
pub use specification::{BackingPaths, LinkTls, NbdLimits, NbdListen, PeerAddresses, ResourceSpec, UndoSpec};
pub(crate) use tls_session::fingerprint;
pub(crate) use ublk::{UblkAttachment, UblkMessage};

// The names that release 0.1.0 used.
#[doc(hidden)]
pub use self::{ManagerEvent as TenureWord, ReplyCallback as Answer};
