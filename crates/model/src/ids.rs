//! Identifiers: small numbers with types.

use std::fmt;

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

    /// `None` above 31.
    #[must_use]
    pub const fn new(number: u8) -> Option<Self> {
        if number <= Self::MAX { Some(Self(number)) } else { None }
    }

    /// The number.
    #[must_use]
    pub const fn number(self) -> u8 {
        self.0
    }

    /// The number, to index a table of 32.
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

/// A checkpoint: about the second since 1970 in which it was made in the upper half, chance in the lower. Written as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CheckpointId(pub u64);

impl CheckpointId {
    /// A name that is further ahead of the clock comes of a wrong one, and must not hand its date on.
    const AHEAD_SECONDS_MAX: u64 = 600;

    /// A new one, which sorts behind those that are `known`: also within one second, and if the peer's clock is a little ahead.
    #[must_use]
    pub fn after(known: impl IntoIterator<Item = Self>, now_s: u64, chance: u32) -> Self {
        let credible = known.into_iter().filter(|it| it.made() <= now_s + Self::AHEAD_SECONDS_MAX);
        Self(credible.map(|it| it.0 + 1).fold(now_s << 32, u64::max) + u64::from(chance))
    }

    /// `None` if it is not written so.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self).filter(|id| id.to_string() == text)
    }

    /// When it was made, seconds since 1970.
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

/// Ties an action to its completion. Given by the machine, returned untouched by whoever performs the action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// One run of a handler, named by the machine; returned when the handler has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HandlerId(pub u64);

/// One socket, named by whoever opened it (the engine or the simulator); never used again after its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SocketId(pub u64);

/// One request of an application, named by whoever asked; returned in the reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// One command of an operator, named by whoever asked; returned in the answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub u64);

impl CommandId {
    /// What the machine asks of itself. Askers count from 1 and never come so far.
    pub const OF_THE_MACHINE: Self = Self(u64::MAX);
    /// What the loop around the machine asks of it.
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
