//! The lease: a stretch of time in which no successor can exist, counted by the holder from its own sending.
//!
//! Not here: who grants it (`leader`), who asks for it (`holder`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::state::Incarnation;
use shimai_model::time::Instant;

/// By how many percent a successor waits longer than the lease lasts. Clocks may run at 0.9 to 1.1 times the true rate: chrony alone
/// may slew them by 8 %.
const MARGIN_PERCENT: u32 = 25;

/// The kernel counts in seconds how long it keeps an address that nobody prolongs. Where leases are shorter the address goes after them.
const LENT_LEAST: Duration = Duration::from_millis(1125);

/// Times that the members of a cluster agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    lease: Duration,
}

/// Why times do not go together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TimingError {
    /// Every loss of a leader would stop the holder.
    #[error(
        "a lease of {lease:?} is too short for elections of up to {election_max:?} each; it must be at least \
         {least:?}"
    )]
    TooShort {
        /// What was asked for.
        lease: Duration,
        /// The longest time until a member stands for election.
        election_max: Duration,
        /// What is needed.
        least: Duration,
    },
}

impl Timing {
    /// For elections of 150 to 300 ms.
    pub const ORDINARY: Self = Self { lease: Duration::from_millis(1500) };

    /// For elections of 50 to 100 ms, on machines and networks where nothing is ever late.
    pub const TIGHT: Self = Self { lease: Duration::from_millis(500) };

    /// A lease that survives three elections in a row.
    ///
    /// # Errors
    /// If it does not.
    pub fn new(lease: Duration, election_max: Duration) -> Result<Self, TimingError> {
        let least = election_max * 4;
        // Of the lease, a quarter may have gone by when the leader is lost.
        if lease < lease / 4 + election_max * 3 {
            return Err(TimingError::TooShort { lease, election_max, least });
        }
        Ok(Self { lease })
    }

    /// How long a lease lasts.
    #[must_use]
    pub const fn lease(&self) -> Duration {
        self.lease
    }

    /// How often a holder renews.
    #[must_use]
    pub fn renewal(&self) -> Duration {
        self.lease / 4
    }

    /// How long a successor waits.
    #[must_use]
    pub fn wait(&self) -> Duration {
        self.lease * (100 + MARGIN_PERCENT) / 100
    }

    /// How long a node may go on hearing its leader after that has heard it last, where messages are lost in one direction.
    #[must_use]
    pub fn unheard(&self) -> Duration {
        self.lease / 2
    }

    /// Until when a node may keep addresses and feed its watchdog, having `heard` a majority then: no longer than a lease from that.
    #[must_use]
    pub fn lent_until(&self, now: Instant, heard: Instant) -> Instant {
        now.min(heard + self.renewal()) + (self.lease - self.renewal()).max(LENT_LEAST)
    }
}

/// A holder asks for its leases, all at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// Who.
    pub node: String,
    /// Which start of its daemon.
    pub incarnation: Incarnation,
    /// Tells this renewal from others of the same process; it grows.
    pub nonce: u64,
    /// The last renewal whose answer has arrived: if none does, the leader must stop answering.
    pub heard: Option<u64>,
    /// The epoch of each resource.
    pub grants: BTreeMap<String, u64>,
}

/// The leader's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// Which renewal.
    pub nonce: u64,
    /// What of it stands.
    pub grants: BTreeMap<String, u64>,
}

/// What the data path asks before each reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permit {
    /// The grant.
    pub epoch: u64,
    /// The first of the grants that this process had in a row. A client's session belongs to it and ends with it.
    pub tenure: u64,
    /// Until when replies may leave.
    pub ends: Instant,
    /// Nodes that must have a write before it is answered; this one too, unless its disk has failed.
    pub counted: BTreeSet<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_lent_for_longer_than_a_lease_after_a_majority_was_heard() {
        let at = |milliseconds| Instant::default() + Duration::from_millis(milliseconds);
        for (now, until) in [(0, 1125), (300, 1425), (375, 1500), (570, 1500)] {
            assert_eq!(Timing::ORDINARY.lent_until(at(now), at(0)), at(until));
        }
    }

    #[test]
    fn a_lease_survives_three_elections() {
        let milliseconds = Duration::from_millis;
        assert_eq!(Timing::new(milliseconds(1500), milliseconds(300)), Ok(Timing::ORDINARY));
        assert_eq!(Timing::new(milliseconds(500), milliseconds(100)), Ok(Timing::TIGHT));
        let error = Timing::new(milliseconds(1000), milliseconds(300)).unwrap_err();
        assert_eq!(
            error,
            TimingError::TooShort {
                lease: milliseconds(1000),
                election_max: milliseconds(300),
                least: milliseconds(1200),
            }
        );
        assert!(Timing::new(milliseconds(1200), milliseconds(300)).is_ok(), "what the message names is enough");
    }

    #[test]
    fn a_successor_waits_longer_than_any_clock_is_wrong() {
        let wait = Timing::ORDINARY.wait().as_secs_f64();
        assert!(wait / 1.1 > Timing::ORDINARY.lease().as_secs_f64() / 0.9);
    }
}
