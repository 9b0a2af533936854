//! The I/O layer of a resource: waits for completions, feeds them to the state machines, and performs the resulting
//! actions.
//!
//! Each resource has one thread and one ring (`resource`). The thread sleeps in its ring. Completions become events for
//! the `replica` state machine, or bytes for a `shimai_nbd` session. The loop performs the replica's actions, and submits all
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
//! Elsewhere: the meaning of packets, requests and states (`replica`, `shimai_nbd`), system calls (`io`), configuration files
//! and the admin socket (`daemon`).

mod alarm;
mod checksum_cache;
mod disk;
mod framing;
pub mod handle;
mod handlers;
mod inbox;
mod liveness;
mod manager_events;
pub mod memory;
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
pub mod shared_port;
pub mod specification;
mod stream;
mod tag;
#[cfg(test)]
mod tests;
mod tls_handshakes;
mod tls_session;
mod ublk;
mod ublk_client;

pub use checksum_cache::set_checksum_cache_bytes;
pub use disk::abandoned::has_abandoned_requests;
pub use disk::node_id_record::recorded_node_id;
pub use disk::pool_file;
pub use disk::snapshot_copy::CopyTarget;
pub use disk::snapshot_layer::LayerTarget;
pub use disk::snapshot_store::SnapshotHeader;
pub use handle::{EngineError, ReplyCallback, ResourceHandle};
pub use liveness::is_resource_thread;
pub use nbd::access::{AllowedClient, AllowedClientError, NbdTls};
pub use nbd::export_connections::{AccessList, ClientAccess, ExportConnection, ExportPeer};
pub use nbd::forwarded::{Admission, ForwardedClient};
pub use nbd::registry::{ClientChange, ClientIdentity, ClientRegistry, ExportRules, SessionEnd, SessionGuard};
pub use nbd::server::parking::ParkedClients;
pub use nbd::snapshot_reader::{SnapshotExport, SnapshotHealer};
pub use nbd::translation::{errno, request_kind};
pub use peer::avoided_paths::avoided_paths;
pub use peer::link::encryption::{MemberLink, MemberLinks};
pub use peer::paths::{NetworkPath, NetworkPaths, PathCondition};
pub use resource::{ChecksumSpec, CopyRequest, MultiCopySpec, PeerSpec};
pub use resource::{LayerRequest, Observation, ObservedVolume, ObserverCallback, SnapshotRequest, StoreNote};
pub use resource::{Predecessor, ReplaceRefusal, ResumeFile, ResumeRequest, ResumeSpec};
pub use resync_hook::{PoolImage, ResyncEvent, ResyncHook};
pub use resync_order::ResyncOrder;
pub use specification::{BackingPaths, LinkTls, NbdLimits, NbdListen, PeerAddresses, ResourceSpec, UndoSpec};
pub use tls_session::fingerprint;
pub use ublk::{UblkAttachment, UblkMessage};
pub use ublk_client::serve_ublk_from_socket;
