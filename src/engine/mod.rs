//! The I/O layer of a resource: waits for completions, feeds them to the state machines, and performs the resulting
//! actions.
//!
//! Each resource has one thread and one ring (`resource`). The thread sleeps in its ring. Completions become events for
//! the `replica` state machine, or bytes for an `nbd` session. The loop performs the replica's actions, and submits all
//! pending I/O in one ring enter.
//!
//! ```text
//!   clients ──► nbd_server ──┐                    ┌──► local_disk ──► files, devices
//!                            ├─► replica::handle ─┤
//!   peers ────► peer_link ───┘   (one clock read) └──► nbd_server, peer_link ──► sockets
//!                 ▲
//!   daemon ──► handle (a mailbox): commands, status, attach, stop
//! ```
//!
//! Invariants: this module makes no decisions about data. A state machine sees events in the order in which they were
//! reaped, with a time read after reaping. The data path takes no locks and never waits for the control path. The
//! memory that a client or peer can tie up is bounded.
//!
//! Elsewhere: the meaning of packets, requests and states (`replica`, `nbd`), system calls (`io`), configuration files
//! and the admin socket (`daemon`).

mod access;
mod alarm;
mod backing;
mod block_status;
mod disk_reasons;
mod exports;
mod framing;
mod generations_file;
pub mod handle;
mod handlers;
mod handshakes;
mod image;
mod inbox;
mod local_disk;
mod meter;
mod nbd_client;
mod nbd_clients;
mod nbd_server;
pub mod offline;
mod outbox;
mod owner_record;
mod peer_link;
mod peer_listener;
mod remembered;
mod resource;
mod resync_order;
pub(crate) mod shared_port;
mod snapshot_store;
pub mod specification;
mod store_watch;
#[cfg(test)]
mod stories;
mod stream;
mod tag;
mod tenure;
mod tunnel;
mod unaligned;

#[doc(hidden)]
pub use self::ManagerEvent as TenureWord;
#[doc(hidden)]
pub use self::ReplyCallback as Answer;
pub use crate::replica::settings::PEERS_MAX;
pub use access::{AllowedClient, AllowedClientError, NbdTls};
pub use handle::{EngineError, ReplyCallback, ResourceHandle};
pub use nbd_server::{errno, request_kind};
pub(crate) use resource::{Observation, ObservedVolume, ObserverCallback, StoreNote};
pub use resync_order::ResyncOrder;
pub use snapshot_store::SnapshotHeader;
pub use specification::{BackingPaths, LinkTls, NbdLimits, NbdListen, PeerAddresses, ResourceSpec, UndoSpec};
pub use tenure::ManagerEvent;
