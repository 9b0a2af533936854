//! Identifiers: small numbers with types.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Identifies one disk of a pair at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskVersion {
    /// Random, chosen when the disk gets its record. Never 0. A clone of the disk has the same id.
    pub id: u64,
    /// Grows every few seconds while replicated data is written.
    pub counter: u64,
}

/// A volume within a resource (`volume N`), as on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VolumeNumber(pub u16);

impl fmt::Display for VolumeNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A node of a resource, 0..=31, as `node-id` in the configuration and in v09 metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(u8);

impl NodeId {
    /// The largest node id.
    pub const MAX: u8 = 31;

    /// Creates a node id; `None` above 31.
    #[must_use]
    pub const fn new(number: u8) -> Option<Self> {
        if number <= Self::MAX { Some(Self(number)) } else { None }
    }

    /// The node id as a number.
    #[must_use]
    pub const fn number(self) -> u8 {
        self.0
    }

    /// The node id as an index into a table of 32 nodes.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A checkpoint identifier: approximately its Unix creation time in the upper 32 bits, random bits in the lower.
/// Displayed as 16 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CheckpointId(pub u64);

impl CheckpointId {
    /// Identifiers dated further in the future than this come from a wrong clock. New ones must not inherit their date.
    const AHEAD_SECONDS_MAX: u64 = 600;

    /// Creates an identifier that sorts after all `known` ones, even within the same second or if the peer's clock is
    /// slightly ahead. `chance` supplies the random bits.
    #[must_use]
    pub fn after(known: impl IntoIterator<Item = Self>, now_s: u64, chance: u32) -> Self {
        let credible = known.into_iter().filter(|it| it.made() <= now_s + Self::AHEAD_SECONDS_MAX);
        Self(credible.map(|it| it.0 + 1).fold(now_s << 32, u64::max) + u64::from(chance))
    }

    /// Parses exactly 16 lowercase hex digits; otherwise `None`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self).filter(|id| id.to_string() == text)
    }

    /// The creation time in Unix seconds.
    #[must_use]
    pub const fn made(self) -> u64 {
        self.0 >> 32
    }
}

impl fmt::Display for CheckpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Matches an action with its completion. The state machine assigns it, and the I/O layer returns it unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Identifies one run of a handler. The state machine assigns it, and gets it back when the handler exits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HandlerId(pub u64);

/// Identifies a socket. The engine or simulator assigns it on opening, and never reuses it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SocketId(pub u64);

/// Identifies an application I/O request. The submitter assigns it, and the reply carries it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Identifies an operator command. The submitter assigns it, and the reply carries it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub u64);

impl CommandId {
    /// The id of commands that the state machine issues to itself. Other submitters count from 1 and never reach it.
    pub const OF_THE_MACHINE: Self = Self(u64::MAX);
    /// The id of commands that the event loop issues to the state machine.
    pub const OF_THE_LOOP: Self = Self(u64::MAX - 1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_sorts_behind_earlier_ones_but_does_not_inherit_a_wrong_date() {
        let first = CheckpointId::after([], 1000, u32::MAX);
        assert_eq!(first.made(), 1000);
        assert!([990, 1000, 1001].iter().all(|now| CheckpointId::after([first], *now, 0) > first));
        assert_ne!(CheckpointId::after([first], 1000, 1), CheckpointId::after([first], 1000, 2));
        assert_eq!(CheckpointId::after([first, CheckpointId(u64::MAX)], 2000, 7).made(), 2000);
    }
}
