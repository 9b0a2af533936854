//! How far this member is from the voters, and the transfer of leadership to a member that is nearer to them.
//!
//! A member's *distance* is the round-trip time within which it reaches a majority of the votes. Every commit and lease renewal of
//! a leader takes that long. Members report their distances to each other in ping replies. None of this affects safety.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ServerState;
use tokio::time::timeout;

use super::{Consensus, Inner, ballots};
use crate::transport::Lane;
use shimai_io::watched::Watched;

/// The topic with which a leader asks a voter to start an election at once.
pub(super) const CAMPAIGN: &str = "campaign";

/// How long a leader waits for the outcome of that request.
const CAMPAIGN_TIMEOUT: Duration = Duration::from_secs(2);

/// The round-trip time within which the member `own` reaches a majority of every voter set. `None` if the members in `round_trips`
/// are not enough for that.
pub(super) fn to_majority(sets: &[BTreeSet<u64>], own: u64, round_trips: &BTreeMap<u64, Duration>) -> Option<Duration> {
    let round_trip = |ballot: &u64| match ballots::member(*ballot) {
        member if member == own => Some(Duration::ZERO),
        member => round_trips.get(&member).copied(),
    };
    sets.iter().try_fold(Duration::ZERO, |longest, voters| {
        let mut times: Vec<Duration> = voters.iter().filter_map(round_trip).collect();
        times.sort_unstable();
        Some(longest.max(*times.get(voters.len() / 2)?))
    })
}

impl Inner {
    /// This member's distance. Voters that are down count with their last round-trip time, so that the survivor of a site stays
    /// nearer than a remote arbiter.
    pub(super) fn distance(&self) -> Option<Duration> {
        let round_trips = self.transport.round_trips();
        to_majority(self.membership().membership().get_joint_config(), self.number, &round_trips)
    }

    /// The round-trip time to the farthest voter, if that is long enough to matter, and otherwise zero.
    pub(super) fn farthest_voter(&self) -> Duration {
        let voters = ballots::count(self.membership().voter_ids());
        let round_trips = self.transport.round_trips();
        let farthest = voters.keys().filter_map(|member| round_trips.get(member).copied()).max();
        farthest.filter(|round_trip| *round_trip > self.settings.timing.heartbeat / 2).unwrap_or_default()
    }

    /// Whether a member with the distance `other` would be a much better leader than this one.
    pub(super) fn is_much_nearer(&self, other: Duration) -> bool {
        self.distance().is_some_and(|own| own > self.settings.timing.heartbeat.max(2 * other))
    }

    /// Asks a voter that has the whole log to become the leader.
    pub(super) async fn transfer_leadership(&self, node: &str) {
        tracing::info!("transferring the leadership to {node}");
        if let Err(error) = self.transport.request(node, Lane::Urgent, CAMPAIGN, Vec::new(), CAMPAIGN_TIMEOUT).await {
            tracing::warn!("cannot transfer the leadership: {error}");
        }
    }

    /// Starts an election, if `caller` is still the leader. The leader grants its vote at once. The other voters refuse theirs until
    /// the leader has been silent for an election timeout, so a larger cluster needs a second attempt.
    pub(super) async fn campaign(&self, caller: &str) {
        if self.channels.leadership.current().leader.as_deref() != Some(caller) || !self.is_verified() {
            return;
        }
        let mut leadership = self.channels.leadership.subscribe();
        let timing = self.settings.timing;
        let _ = self.raft.trigger().elect().await;
        let limit = self.farthest_voter() + timing.election.1 + timing.heartbeat;
        let _ = timeout(limit, async { leadership.wait_for(|it| it.is_ours()).await.is_ok() }).await;
        let is_undecided = self.raft.metrics().current().state == ServerState::Candidate;
        if is_undecided {
            let _ = self.raft.trigger().elect().await;
        }
    }
}

impl Consensus {
    /// The distance of this member and of each connected member that reports one, by name.
    pub(crate) fn distances(&self) -> BTreeMap<String, Duration> {
        let inner = self.inner();
        let others = inner.transport.peers().into_iter().filter_map(|(name, peer)| Some((name, peer.distance?)));
        others.chain(inner.distance().map(|own| (inner.node.clone(), own))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_is_the_round_trip_to_the_last_vote_that_a_majority_needs() {
        let round_trips = BTreeMap::from([(2, Duration::from_millis(1)), (3, Duration::from_millis(250))]);
        // Each voter set lists the votes of members 1, 2 and so on.
        let distance = |sets: &[&[usize]]| {
            let set =
                |votes: &&[usize]| (1..).zip(*votes).flat_map(|(member, votes)| ballots::of(member, *votes)).collect();
            to_majority(&sets.iter().map(set).collect::<Vec<_>>(), 1, &round_trips).map(|it| it.as_millis())
        };
        assert_eq!(distance(&[&[1]]), Some(0));
        assert_eq!(distance(&[&[1, 1, 1]]), Some(1));
        assert_eq!(distance(&[&[1, 1, 2]]), Some(250));
        assert_eq!(distance(&[&[1, 1, 1], &[1, 0, 1]]), Some(250));
        assert_eq!(distance(&[&[1, 0, 0, 1]]), None);
    }
}
