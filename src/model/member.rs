//! The identity that cluster members exchange: their voter-set epoch and their daemon's incarnation.

use core::net::SocketAddr;
use std::fmt;

use serde::{Deserialize, Serialize};

/// With a loopback address, this port stands for a host of a volume whose member has left or has lost its address.
pub const PLACEHOLDER_PORT: u16 = 1;

/// Whether a peer's address only says that it has none.
#[must_use]
pub fn is_placeholder(address: SocketAddr) -> bool {
    address.port() == PLACEHOLDER_PORT && address.ip().to_canonical().is_loopback()
}

/// Identifies one run of a daemon, from start to exit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation {
    /// The number of daemon starts, including this one.
    pub counter: u64,
    /// Distinguishes this run from one on a clone of the same machine.
    pub random: u64,
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.counter, self.random & 0xffff_ffff)
    }
}

/// The voter-set epoch. A new one starts when one node of a pair continues alone, so that members with the old voter
/// set can be recognized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MembershipEpoch {
    /// The number of times the voter set was rewritten, plus one.
    pub number: u64,
    /// Distinguishes two epochs with the same number, and different clusters.
    pub random: u64,
}

impl fmt::Display for MembershipEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.number, self.random & 0xffff_ffff)
    }
}

/// The cluster handshake that a node sends on a replication connection before any data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// The sender's voter-set epoch.
    pub membership_epoch: MembershipEpoch,
    /// The resource that the connection replicates.
    pub resource: String,
    /// The sender's node name.
    pub node: String,
    /// The incarnation of the sender's daemon.
    pub incarnation: Incarnation,
    /// The epoch of the grant under which the sender sends data; `None` if it has no grant for the resource.
    pub epoch: Option<u64>,
    /// The lowest grant epoch whose data the sender accepts.
    pub floor: u64,
}
