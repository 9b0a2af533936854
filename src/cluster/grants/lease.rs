//! The lease: a period in which no successor can be granted, measured by the holder from when it sent its renewal.
//!
//! `leader` renews leases, and `holder` requests them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::state::timeouts::Timeouts;
use crate::state::{ClusterState, Incarnation};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// By how many percent a successor waits longer than the lease lasts. Clocks may run at 0.9 to 1.1 times the true rate: chrony alone
/// may slew them by 8 %.
const MARGIN_PERCENT: u32 = 25;

/// The minimum time for which an address is allowed to stay, because the kernel counts address lifetimes in seconds.
/// With shorter leases, the address outlasts the lease.
const ADDRESS_LEASE_MIN: Duration = Duration::from_millis(1125);

/// The lease duration and the times derived from it, which are the same on all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTiming {
    lease: Duration,
    /// The part of the lease that allows for a pause.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    extension: Duration,
}

/// Why a lease duration is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TimingError {
    /// The lease is too short to survive an election, so every loss of the leader would stop the holder.
    #[error(
        "a lease of {lease:?} is too short for elections of up to {election_max:?} each; it must be at least \
         {least:?}"
    )]
    TooShort {
        /// The requested lease duration.
        lease: Duration,
        /// The longest election timeout.
        election_max: Duration,
        /// The shortest valid lease.
        least: Duration,
    },
}

impl LeaseTiming {
    /// The default 1.5 s lease, for election timeouts of 150 to 300 ms.
    pub const ORDINARY: Self = Self { lease: Duration::from_millis(1500), extension: Duration::ZERO };

    /// A 0.5 s lease, for election timeouts of 50 to 100 ms on machines and networks without delays.
    pub const TIGHT: Self = Self { lease: Duration::from_millis(500), extension: Duration::ZERO };

    /// An 18 s lease. A node is declared lost after two thirds of it, which leaves 2 s to reconnect after a pause of 10 s.
    pub const LONG: Self = Self { lease: Duration::from_secs(18), extension: Duration::from_millis(16_500) };

    /// The timing for a value of the timeouts setting.
    #[must_use]
    pub const fn of(timeouts: Timeouts) -> Self {
        match timeouts {
            Timeouts::Short => Self::TIGHT,
            Timeouts::Default => Self::ORDINARY,
            Timeouts::Long => Self::LONG,
        }
    }

    /// The value of the timeouts setting that has this timing. Any other timing counts as the default.
    #[must_use]
    pub fn timeouts(self) -> Timeouts {
        Timeouts::ALL.into_iter().find(|it| Self::of(*it) == self).unwrap_or(Timeouts::Default)
    }

    /// The timing of new leases, in a cluster that was created with this one.
    #[must_use]
    pub fn in_force(self, state: &ClusterState) -> Self {
        state.timeouts().map_or(self, |setting| Self::of(setting.value))
    }

    /// The time that is added to each timeout that a pause could trip. It is zero except for [`LONG`](Self::LONG).
    #[must_use]
    pub const fn extension(&self) -> Duration {
        self.extension
    }

    /// The timing without its extension, for intervals and for limits that a pause does not trip.
    #[must_use]
    pub fn unextended(&self) -> Self {
        Self { lease: self.lease.saturating_sub(self.extension), extension: Duration::ZERO }
    }

    /// The part of a successor's wait that is due to the extension. Each timeout that includes that wait needs it too.
    #[must_use]
    pub fn extra_wait(&self) -> Duration {
        self.wait() - self.unextended().wait()
    }

    /// Creates the timing for a lease, which must survive three elections in a row.
    ///
    /// # Errors
    /// If the lease is too short for that.
    pub fn new(lease: Duration, election_max: Duration) -> Result<Self, TimingError> {
        let minimum = election_max * 4;
        // Of the lease, a quarter may have gone by when the leader is lost.
        if lease < lease / 4 + election_max * 3 {
            return Err(TimingError::TooShort { lease, election_max, least: minimum });
        }
        Ok(Self { lease, extension: Duration::ZERO })
    }

    /// How long a lease lasts.
    #[must_use]
    pub const fn lease(&self) -> Duration {
        self.lease
    }

    /// How often a holder renews.
    #[must_use]
    pub fn renewal(&self) -> Duration {
        self.unextended().lease / 4
    }

    /// How long the leader waits after the last renewal before it grants to a successor: the lease plus a margin for
    /// clock drift.
    #[must_use]
    pub fn wait(&self) -> Duration {
        self.lease * (100 + MARGIN_PERCENT) / 100
    }

    /// How long a node may still be receiving from the leader after the leader last received from it, if a link fails
    /// in one direction.
    #[must_use]
    pub fn unheard(&self) -> Duration {
        self.unextended().lease / 2
    }

    /// Until when a node may keep its virtual IPs and feed its watchdog, if its last contact with a majority was at
    /// `last_contact`. This is at most one lease after that contact.
    #[must_use]
    pub fn lent_until(&self, now: Instant, last_contact: Instant) -> Instant {
        now.min(last_contact + self.renewal()) + (self.lease - self.renewal()).max(ADDRESS_LEASE_MIN)
    }
}

/// The timings of the longest leases that the nodes may hold, as far as one member knows. Every wait for a lease uses these.
#[derive(Clone, Copy, Debug)]
pub struct LeaseBounds {
    /// The timing with which the cluster was created.
    pub(crate) initial: LeaseTiming,
    /// Whether this member's log has a change of the timeouts that it has not applied. Another node may have.
    pub(crate) has_unapplied_change: bool,
}

impl LeaseBounds {
    /// The bounds for a member that has applied its whole log, in a cluster that was created with the timing `initial`.
    #[must_use]
    pub const fn new(initial: LeaseTiming) -> Self {
        Self { initial, has_unapplied_change: false }
    }

    /// The timing of the longest lease that `node` may hold.
    #[must_use]
    pub fn of(self, state: &ClusterState, node: &str) -> LeaseTiming {
        match state.timeouts() {
            _ if self.has_unapplied_change => LeaseTiming::LONG,
            Some(setting) if !Mutant::ShortenWaitAtOnce.active() => LeaseTiming::of(setting.longest_on(node)),
            _ => self.initial.in_force(state),
        }
    }

    /// The timing of the longest lease that any node may hold.
    #[must_use]
    pub fn of_any_node(self, state: &ClusterState) -> LeaseTiming {
        let unsettled = state.timeouts().into_iter().flat_map(|setting| setting.unsettled.keys());
        let timings = unsettled.chain(state.members.keys()).map(|node| self.of(state, node));
        timings.max_by_key(LeaseTiming::lease).unwrap_or(self.initial)
    }
}

/// A holder's request to renew all its leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The holder's node.
    pub node: String,
    /// The holder's incarnation.
    pub incarnation: Incarnation,
    /// The renewal's number, which increases within one process.
    pub nonce: u64,
    /// The number of the last renewal whose reply arrived. If replies stop arriving, the leader must stop renewing.
    #[serde(rename = "heard")]
    pub last_reply: Option<u64>,
    /// The epoch of each resource.
    pub grants: BTreeMap<String, u64>,
}

/// The leader's reply to a lease renewal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewalReply {
    /// The number of the renewal.
    pub nonce: u64,
    /// The renewed grants: the epoch of each resource.
    pub grants: BTreeMap<String, u64>,
}

/// The conditions that the data path checks before each reply to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permit {
    /// The epoch of the grant.
    pub epoch: u64,
    /// The first epoch of this process's unbroken run of grants. A client session belongs to one tenure and ends with
    /// it.
    pub tenure: u64,
    /// When the lease expires. No reply may be sent after that. The clock's origin withdraws a lease that expired a
    /// lease period ago: another node may be serving, so clients that can reach it are disconnected.
    pub ends: Instant,
    /// The nodes that must have a write before it is acknowledged. Includes this node unless its disk has failed.
    pub counted: BTreeSet<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_stay_at_most_one_lease_after_the_last_majority_contact() {
        let at = |milliseconds| Instant::default() + Duration::from_millis(milliseconds);
        for (now, until) in [(0, 1125), (300, 1425), (375, 1500), (570, 1500)] {
            assert_eq!(LeaseTiming::ORDINARY.lent_until(at(now), at(0)), at(until));
        }
    }

    #[test]
    fn a_lease_survives_three_elections() {
        let milliseconds = Duration::from_millis;
        assert_eq!(LeaseTiming::new(milliseconds(1500), milliseconds(300)), Ok(LeaseTiming::ORDINARY));
        assert_eq!(LeaseTiming::new(milliseconds(500), milliseconds(100)), Ok(LeaseTiming::TIGHT));
        let error = LeaseTiming::new(milliseconds(1000), milliseconds(300)).unwrap_err();
        assert_eq!(
            error,
            TimingError::TooShort {
                lease: milliseconds(1000),
                election_max: milliseconds(300),
                least: milliseconds(1200),
            }
        );
        assert!(
            LeaseTiming::new(milliseconds(1200), milliseconds(300)).is_ok(),
            "the value that the error suggests is accepted"
        );
    }

    #[test]
    fn successor_wait_covers_the_worst_clock_drift() {
        for timing in Timeouts::ALL.map(LeaseTiming::of) {
            assert!(timing.wait().as_secs_f64() / 1.1 > timing.lease().as_secs_f64() / 0.9);
        }
    }

    #[test]
    fn member_with_an_unapplied_change_assumes_the_longest_lease() {
        let state = ClusterState::default();
        let bounds = LeaseBounds::new(LeaseTiming::TIGHT);
        assert_eq!(bounds.of(&state, "a"), LeaseTiming::TIGHT);
        assert_eq!(LeaseBounds { has_unapplied_change: true, ..bounds }.of(&state, "a"), LeaseTiming::LONG);
    }

    #[test]
    fn long_timing_is_the_default_one_with_an_extension() {
        assert_eq!(LeaseTiming::LONG.unextended(), LeaseTiming::ORDINARY);
        assert_eq!(LeaseTiming::LONG.renewal(), LeaseTiming::ORDINARY.renewal());
    }
}
