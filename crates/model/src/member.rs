//! Members of a cluster as they tell each other about themselves: which history they belong to, which start of a daemon speaks.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One start of a daemon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation {
    /// How many starts there were, this one among them.
    pub counter: u64,
    /// Tells it from the start of a copy of the same machine.
    pub random: u64,
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.counter, self.random & 0xffff_ffff)
    }
}

/// The history of the voter set. A pair that goes on as one begins a new one, and whoever has the old one is told apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Charter {
    /// How often it was rewritten, plus one.
    pub number: u64,
    /// Tells two rewritings of the same number apart, and clusters.
    pub random: u64,
}

impl fmt::Display for Charter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.number, self.random & 0xffff_ffff)
    }
}

/// What a node says of itself on a replication connection, before any data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// The history of the voter set that it belongs to.
    pub charter: Charter,
    /// Whose data this is about.
    pub resource: String,
    /// Who speaks.
    pub node: String,
    /// Which start of its daemon.
    pub incarnation: Incarnation,
    /// The grant under which it sends data; `None` if it does not hold the resource.
    pub epoch: Option<u64>,
    /// The smallest epoch whose data it takes.
    pub floor: u64,
}
