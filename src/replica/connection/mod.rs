//! The connection to a peer: its two sockets, the handshake, flow control and timeouts.
//!
//! ```text
//! Off ─ connect ─▶ Establishing ─ both sockets, old I/O drained ─▶ Linked ─ handshake ─▶ replication packets
//!  ▲                     │                                            │
//!  └────── close ────────┴────────────────────────────────────────────┘
//! ```
//!
//! Invariants: a peer has at most one link. Every byte on its sockets is queued through the link, which counts it. No
//! replication packet of the data stream is handled before the handshake is complete. Nothing here changes the DRBD
//! connection state: a method returns a [`Failure`], and `state::connection` ends the link.
//!
//! `state` holds the state, and `sockets` its life cycle. `establish` pairs two sockets into a `link`. `handshake`,
//! `sizes`, `sync_parameters` and `nbd_port` exchange the parameters, and `digests` holds the hash functions. `sender`
//! queues packets, `reader` decodes and throttles them, and `keepalive` has the timeouts. `rejoin` tracks a deliberate
//! reconnect. `traffic` counts what arrives, for the progress checks. `reason` says why a connection ends.

pub mod digests;
pub(super) mod establish;
pub(super) mod handshake;
mod keepalive;
pub(super) mod link;
mod nbd_port;
pub(super) mod reader;
pub(super) mod reason;
mod rejoin;
pub(super) mod sender;
pub(super) mod sizes;
mod sockets;
pub(super) mod state;
pub(super) mod sync_parameters;
mod traffic;

use std::time::Duration;

use shimai_model::state::ConnectionState;

use crate::connection::reason::DisconnectReason;

/// Pause before the first attempt after a connection was lost, so that the peer has noticed too.
pub(super) const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Why the resource must end the link, and what follows.
#[derive(Debug)]
pub(super) enum Failure {
    /// The failure may be transient: pass through this state, and reconnect.
    Transient(ConnectionState, DisconnectReason),
    /// The remote end is refused: go StandAlone, unless it has yet to authenticate.
    Refused(DisconnectReason),
    /// An option that must be equal differs: go StandAlone, unless the options have just changed.
    OptionMismatch(DisconnectReason),
    /// Disconnect for this reason, and stay StandAlone.
    Fatal(DisconnectReason),
}

impl Failure {
    fn protocol_error(reason: impl Into<DisconnectReason>) -> Self {
        Self::Transient(ConnectionState::ProtocolError, reason.into())
    }
}
