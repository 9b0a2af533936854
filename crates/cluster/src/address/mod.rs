//! Addresses that move with a service from node to node: the native kind `vip`.
//!
//! Clients know one address; the node that runs the service has it. Before a node takes it, it asks the segment whether somebody
//! answers for it; afterwards it tells the segment, several times, whose hardware it belongs to now.
//!
//! Such an address is on loan. The kernel is told that it is valid for one second, and is told so again every quarter of a second
//! for as long as the manager's lease lasts. A daemon that is stopped, killed or cut off tells nobody anything, and the address
//! leaves its host all the same, before a successor may take it.
//!
//! Invariants: nothing that another program has set up is changed or removed; an address is never prolonged past its lease;
//! who has reported that a service does not run does not bring its address back.
//!
//! Not here: sockets and the kernel's tables (`manager::address`).

pub mod finding;
pub mod frames;
pub mod holder;
pub mod parameters;
pub mod place;

use core::fmt;

use shimai_model::time::Instant;

/// For how long an address may be held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lease {
    /// Until it is stopped. For a manager without leases: a host that hangs keeps the address until it is fenced.
    Permanent,
    /// Until then, unless it is prolonged.
    Until(Instant),
}

/// The address of a network card.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hardware(pub [u8; 6]);

impl fmt::Display for Hardware {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, rest @ ..] = self.0;
        write!(f, "{first:02x}")?;
        rest.iter().try_for_each(|byte| write!(f, ":{byte:02x}"))
    }
}

/// What an interface can do at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// An operator has switched it off; the kernel removes its IPv6 addresses then.
    Down,
    /// It is on, and nobody is at the other end.
    NoCarrier,
    /// Packets pass.
    Up,
}

#[cfg(test)]
mod tests;
