//! Chooses the members to which this one stays connected.
//!
//! With a limit on the voters, two learners connect only for a request, and otherwise rely on the leader to check each other's
//! heartbeats. The number of connections then grows with the number of members, and not with its square.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{Inner, ballots};
use shimai_cluster::catalog::is_online;
use shimai_cluster::state::ClusterState;
use shimai_io::clock;
use shimai_io::watched::{WatchReceiver, Watched};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time without quorum after which a learner connects to all members, because its log no longer shows which are online. An
/// election takes less.
const LEADERLESS_TIME_MAX: Duration = Duration::from_secs(2);

impl Inner {
    /// Closes the connections that this member does not need, and opens those that it needs again.
    pub(super) async fn prune_connections(self: Arc<Self>) {
        let mut states = self.state.clone();
        let mut roles = self.raft.server_metrics();
        let mut optional = BTreeSet::new();
        while !optional.is_empty() || states.wait_for(|state| state.catalog.voters_max.is_some()).await.is_ok() {
            let core: BTreeSet<u64> = {
                let roles = roles.current_and_update();
                roles.membership_config.voter_ids().chain(roles.current_leader).map(ballots::member).collect()
            };
            let is_led = self.last_majority_contact().is_some_and(|at| clock::now().since(at) < LEADERLESS_TIME_MAX);
            optional = if is_led { optional_peers(&states.current(), &core, self.number) } else { BTreeSet::new() };
            self.transport.connect_on_demand(&optional);
            if let Ok(Err(_)) = timeout(CHECK_INTERVAL, roles.changed()).await {
                return;
            }
        }
    }
}

/// The members to which member `own` needs no lasting connection. `core` has the numbers of the voters and of the leader.
///
/// A member that is not online is never among them, so a command such as `stonith confirm` sees for itself whether it is dead.
/// Neither is a replication peer with several addresses, because the pings choose the path to it.
fn optional_peers(state: &ClusterState, core: &BTreeSet<u64>, own: u64) -> BTreeSet<String> {
    if state.catalog.voters_max.is_none() || core.contains(&own) {
        return BTreeSet::new();
    }
    let learners = state.members.iter().filter(|(_, member)| member.number != own && !core.contains(&member.number));
    let own = state.members.iter().find(|(_, member)| member.number == own).map_or("", |(name, _)| name);
    let is_peer = |name: &str| state.catalog.volumes.values().any(|it| it.host(own).and(it.host(name)).is_some());
    let learners = learners.filter(|(name, member)| member.addresses.len() < 2 || !is_peer(name));
    learners.map(|(name, _)| name).filter(|name| is_online(state, name)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shimai_cluster::state::voting::VotingChange;
    use shimai_cluster::state::{Member, MemberKind};
    use shimai_cluster::status::NodeStatus;

    #[test]
    fn only_online_learners_under_a_limit_need_no_connection_to_each_other() {
        let mut state = ClusterState::default();
        let core = BTreeSet::from([1, 2, 3]);
        for (number, name) in (1..=6).zip('a'..) {
            let kind = MemberKind::Node;
            let addresses = Vec::new();
            let fingerprint = String::new();
            state.members.insert(name.into(), Member { number, kind, addresses, fingerprint, incarnation: None });
            state.status.nodes.insert(name.into(), NodeStatus { is_member: name != 'f', ..NodeStatus::default() });
        }
        assert!(optional_peers(&state, &core, 4).is_empty());
        VotingChange::Limit(Some(3)).apply(&mut state);
        assert_eq!([1, 4, 6].map(|own| String::from_iter(optional_peers(&state, &core, own))), ["", "e", "de"]);
    }
}
