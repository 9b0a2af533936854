//! Virtual IP addresses: the built-in `vip` agent.
//!
//! Clients use one address, which the node that runs the service holds. A node probes the network segment before it
//! adds the address, and afterwards announces its own MAC address several times.
//!
//! The kernel gets the address with a lifetime of one second, renewed every 250 ms while the manager's lease lasts. If
//! the daemon is suspended, killed or cut off, the kernel therefore removes the address before a successor may take it.
//!
//! Invariants: addresses added by other programs are never changed or removed. An address is never renewed past its
//! lease. A node that has reported a service as stopped does not restore its address.
//!
//! Sockets and the kernel's tables are handled in `manager::address`.

pub mod frames;
pub mod holder;
pub mod interface;
pub mod monitor;
pub mod parameters;

use core::fmt;

use shimai_model::time::Instant;

/// For how long an address may be held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lease {
    /// Until the service is stopped. For a manager without leases: a hung host keeps the address until it is fenced.
    Permanent,
    /// Until this time, unless the lease is extended.
    Until(Instant),
}

/// A MAC address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MacAddress(pub [u8; 6]);

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, rest @ ..] = self.0;
        write!(f, "{first:02x}")?;
        rest.iter().try_for_each(|byte| write!(f, ":{byte:02x}"))
    }
}

/// The link state of an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// The interface is administratively down, which makes the kernel remove its IPv6 addresses.
    Down,
    /// The interface is up but has no carrier.
    NoCarrier,
    /// The interface is up and has a carrier.
    Up,
}

#[cfg(test)]
mod tests;
