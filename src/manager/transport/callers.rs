//! Tracks which members send requests to this one. A firewall can admit the connections to a member and drop those from it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Lane, Peer, Transport};
use shimai_io::clock;
use shimai_model::time::Instant;

/// The time without a request after which a member counts as unable to connect. It pings each connection about every 5 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// The requests of the other members, by name.
#[derive(Debug, Default)]
pub(super) struct Callers {
    last_request: BTreeMap<String, Instant>,
    /// Since when a member's replies have not counted as contact.
    ignored_since: BTreeMap<String, Instant>,
}

impl Callers {
    pub(super) fn on_request(&mut self, node: &str, now: Instant) {
        self.last_request.insert(node.to_owned(), now);
        self.ignored_since.remove(node);
    }

    /// The last contact with a member whose last reply came at `replied_at`.
    pub(super) fn last_contact(&self, node: &str, replied_at: Option<Instant>) -> Option<Instant> {
        replied_at.map(|at| self.ignored_since.get(node).map_or(at, |since| at.min(*since)))
    }

    fn is_overdue(&self, node: &str, expected_since: Instant, now: Instant) -> bool {
        let last = self.last_request.get(node).map_or(expected_since, |at| expected_since.max(*at));
        now.since(last) >= REQUEST_TIMEOUT
    }
}

impl Transport {
    /// The members that this one reaches, but that have long sent no request. The time before `since` does not count.
    pub(crate) fn one_way_peers(&self, since: Instant) -> BTreeSet<String> {
        let now = clock::now();
        let peers = self.peers.lock();
        let is_one_way = |name: &str, peer: &Peer| {
            let links = peer.links.iter().filter(|link| link.lane == Lane::Urgent);
            let up_since = links.filter_map(|link| link.up_since()).min();
            up_since.is_some_and(|up| self.shared.callers.lock().is_overdue(name, since.max(up), now))
        };
        peers.iter().filter(|(name, peer)| is_one_way(name, peer)).map(|(name, _)| name.clone()).collect()
    }

    /// Stops counting the replies of exactly these members as contact, each until its next request.
    pub(crate) fn ignore_replies_of(&self, nodes: BTreeSet<String>) {
        let mut callers = self.shared.callers.lock();
        callers.ignored_since.retain(|node, _| nodes.contains(node));
        for node in nodes {
            callers.ignored_since.entry(node).or_insert_with_key(|node| {
                tracing::warn!(
                    "{node} replies but cannot connect to the leader, so it counts as unreachable; check the firewalls"
                );
                clock::now()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_of_an_ignored_member_count_again_after_its_next_request() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let mut callers = Callers::default();
        callers.on_request("b", at(1));
        assert!(callers.is_overdue("b", at(0), at(9)) && !callers.is_overdue("b", at(2), at(9)));
        callers.ignored_since.insert("b".into(), at(9));
        assert_eq!(callers.last_contact("b", Some(at(20))), Some(at(9)));
        callers.on_request("b", at(21));
        assert_eq!(callers.last_contact("b", Some(at(20))), Some(at(20)));
        assert!(!callers.is_overdue("b", at(0), at(28)));
    }
}
