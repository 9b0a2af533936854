//! A resource's NBD server: listeners, client connections, exports and access control. The protocol itself is in `shimai_nbd`.

pub(super) mod access;
pub(super) mod block_status;
pub(super) mod client;
pub(super) mod clients;
pub(super) mod export_connections;
pub(super) mod exports;
pub(super) mod forwarded;
pub(super) mod listener;
pub(crate) mod network_clients;
pub(super) mod registry;
pub(super) mod server;
pub(super) mod snapshot_reader;
pub(super) mod translation;
pub(super) mod unaligned;
pub(super) mod zeroing;
