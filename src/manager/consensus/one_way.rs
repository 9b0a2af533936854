//! The leader's reaction to members with which connections succeed in only one direction.
//!
//! A node that cannot connect can neither renew a lease nor report a result. The leader treats it as silent, so the node loses
//! quorum and is then declared lost. If no majority can connect, the fault is probably the leader's, which transfers its leadership.
//!
//! A node that accepts no connection loses quorum and stops its services, but its requests still arrive. The leader ignores those
//! that would prevent the failover.

use std::sync::Arc;

use super::{Consensus, Inner, ballots};
use shimai_cluster::catalog::{holder, is_online};
use shimai_cluster::grants::{GrantEntry, Renewal};
use shimai_cluster::state::{Entry, MemberKind};
use shimai_io::clock;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_model::time::Instant;

impl Consensus {
    /// Whether a renewal would keep a volume on a lost node, although an online node has an in-sync copy.
    pub(crate) fn renewal_blocks_failover(&self, renewal: &Renewal) -> bool {
        let inner = self.inner();
        let node = renewal.node.as_str();
        let state = inner.state.current();
        let can_fail_over = |resource: &String| {
            let mut in_sync = state.grants.record(resource).into_iter().flat_map(|record| record.counted.keys());
            holder(&state, resource) == Some(node) && in_sync.any(|other| is_online(&state, other))
        };
        !is_online(&state, node) && inner.is_silent(node) && renewal.grants.keys().any(can_fail_over)
    }
}

impl Inner {
    /// Whether a node that does not reply proposes to remove another node's copy from the in-sync set.
    pub(super) fn proposal_blocks_failover(&self, proposer: &str, entry: &Entry) -> bool {
        matches!(entry, Entry::Grant { entry: GrantEntry::Drop { node, .. }, .. } if node != proposer)
            && self.is_silent(proposer)
    }

    fn is_silent(&self, node: &str) -> bool {
        self.transport.last_contact(node).is_none_or(|at| clock::now().since(at) >= self.timing().silence)
    }

    /// `watched_since` is the time since which this member has led with quorum. An attempt to transfer the leadership resets it.
    pub(super) fn check_one_way_members(self: &Arc<Self>, watched_since: &mut Option<Instant>) {
        let mut one_way = watched_since.map(|since| self.transport.one_way_peers(since)).unwrap_or_default();
        if !one_way.is_empty() {
            let state = self.state.current();
            let voters = ballots::count(self.membership().voter_ids());
            let votes: usize = one_way.iter().filter_map(|name| voters.get(&state.members.get(name)?.number)).sum();
            if 2 * votes >= voters.values().sum::<usize>() {
                one_way.clear();
                *watched_since = Some(clock::now());
                let inner = Arc::clone(self);
                spawn(async move { inner.resign().await });
            }
            // An arbiter only has to reply.
            one_way.retain(|name| state.members.get(name).is_some_and(|member| member.kind == MemberKind::Node));
        }
        self.transport.ignore_replies_of(one_way);
    }
}
