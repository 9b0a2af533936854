//! What a cluster manager allows this node to do: when it may reply, and which replicas must have every write.
//!
//! ```text
//! granted ─▶ promotion ─▶ replies while the lease is live ─┬─▶ replica lost: freeze ─▶ manager ─▶ generation ─▶ out of the set ─▶ resume
//!                                                          ├─▶ the lease expires: replies wait ─▶ renewed ─▶ resume
//!                                                          └─▶ the tenure ends ─▶ pending requests fail ─▶ Secondary
//! ```
//!
//! Every acknowledged write must be on every replica in the in-sync set. A replica that misses a write leaves the set
//! before that write is acknowledged: first the cluster log records it, then the new generation becomes durable, then
//! replies are sent. A peer that is being removed cannot reconnect until that is done. Unacknowledged writes are
//! resynced when it returns.
//!
//! Invariants: a loss is reported once, and stays reported until the replica has left the in-sync set, the peer has
//! caught up, or the tenure has ended. Successful replies are held only while the lease is expired, while a
//! multi-copy Primary lacks copies, or until the grant is confirmed for a read (`read_confirmation`).
//!
//! `state` holds the state, and `reply_gate` decides whether a reply may be sent. `tenure` applies grants and holds
//! replies, `in_sync_set` reports losses and restricts the direction of a resync, and `cluster_handshake` checks the
//! peer's identity and grant. Every method borrows only `Output`.
//!
//! See also `state::tenure` (the role and disk state changes), `rules::pair::kept_writes` (a peer that returns before its
//! removal) and `cluster::grants` (the log's record and the lease).

pub(super) mod cluster_handshake;
pub(super) mod in_sync_set;
mod read_confirmation;
pub(super) mod reply_gate;
pub(super) mod state;
pub(super) mod tenure;
