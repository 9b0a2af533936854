//! The leader's reaction to members that reply to it but cannot connect to it.
//!
//! Such a node can neither renew a lease nor report a result. The leader treats it as silent, so the node loses quorum and is then
//! declared lost. If no majority can connect, the fault is probably the leader's, which transfers its leadership instead.

use std::sync::Arc;

use super::{Inner, ballots};
use shimai_cluster::state::MemberKind;
use shimai_io::clock;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_model::time::Instant;

impl Inner {
    /// `watched_since` is the time since which this member has led with quorum. An attempt to transfer the leadership resets it.
    pub(super) fn check_one_way_members(self: &Arc<Self>, watched_since: &mut Option<Instant>) {
        let mut one_way = watched_since.map(|since| self.transport.one_way_peers(since)).unwrap_or_default();
        if !one_way.is_empty() {
            let (state, voters) = (self.state.current(), ballots::count(self.membership().voter_ids()));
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
