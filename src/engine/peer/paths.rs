//! Chooses the network path to one peer.
//!
//! The cluster manager says which paths work. A link leaves a failed path at once, unless it still receives data there. It
//! returns to a better path that has worked for some time, and that time doubles with each attempt.
//!
//! Not here: the sockets (`link`).

use std::net::IpAddr;
use std::time::Duration;

use shimai_model::time::Instant;
use shimai_replica::LinkFacts;

/// How long a link must have received nothing before it leaves a failed path. On a saturated network, only the pings fail.
const SILENCE_MIN: Duration = Duration::from_millis(250);
/// How long one end leaves a failed path to the end that chooses, so that their dials do not cross.
const HEAD_START: Duration = Duration::from_millis(700);
/// The pause before a move that has failed or was not allowed is considered again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a better path must work before the first return to it, and how often that time doubles.
const RETURN_DELAY: Duration = Duration::from_secs(10);
const DOUBLINGS_MAX: u32 = 5;
/// The time without a return after which the next one counts as the first.
const RELAPSE_PERIOD: Duration = Duration::from_secs(900);
/// How long a path that has dropped large packets is avoided. No ping shows that it is repaired.
const STALL_PENALTY: Duration = Duration::from_secs(3600);

/// The paths that a resource may use besides those between its configured addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkPaths {
    /// This node's addresses.
    pub own: Vec<IpAddr>,
    /// For each peer, one path to each of its addresses, best first. The configured address identifies the peer.
    pub peers: Vec<Vec<NetworkPath>>,
}

/// The path to one address of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkPath {
    /// The address from which this node dials.
    pub own: IpAddr,
    /// The peer's address.
    pub peer: IpAddr,
    /// What the cluster manager's pings show.
    pub condition: PathCondition,
}

/// Whether a path works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathCondition {
    /// The path is not measured, or the peer replies on no path.
    Unknown,
    /// The peer has replied since this time.
    Working(Instant),
    /// Since this time, the peer replies only on other paths.
    Failed(Instant),
}

/// An established link.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkUse {
    pub(super) peer: IpAddr,
    pub(super) opened_at: Instant,
    pub(super) received_at: Instant,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Stay,
    DecideAt(Instant),
    /// Dial these paths in turn, and move to the first that answers.
    Try(Vec<NetworkPath>),
}

/// The paths to one peer, and what its link has found out about them.
#[derive(Debug, Default)]
pub(super) struct PathChoice {
    pub(super) paths: Vec<NetworkPath>,
    /// The peer's address on the most recent link.
    last_used: Option<IpAddr>,
    was_stalled: bool,
    /// The path that has dropped large packets, and until when it is avoided.
    stalled: Option<(IpAddr, Instant)>,
    /// The earliest time for the next attempt to leave a bad path.
    retry_at: Instant,
    /// The recent attempts to return, and the time of the last one.
    returns: u32,
    returned_at: Instant,
    /// The time that the daemon has assigned to the next return.
    turn_at: Option<Instant>,
}

impl PathChoice {
    /// The paths in the order in which to dial them.
    pub(super) fn ranked(&self, now: Instant) -> Vec<NetworkPath> {
        let mut paths = self.paths.clone();
        paths.sort_by_key(|path| self.rank(path.peer, now));
        paths
    }

    /// A key that is lower for a better path.
    pub(super) fn rank(&self, peer: IpAddr, now: Instant) -> (bool, bool, Option<usize>) {
        (self.failed_at(peer).is_some(), self.is_avoided(peer, now), self.paths.iter().position(|it| it.peer == peer))
    }

    pub(super) fn failed_at(&self, peer: IpAddr) -> Option<Instant> {
        let path = self.paths.iter().find(|path| path.peer == peer)?;
        if let PathCondition::Failed(at) = path.condition { Some(at) } else { None }
    }

    fn is_avoided(&self, peer: IpAddr, now: Instant) -> bool {
        self.stalled.is_some_and(|(stalled, until)| stalled == peer && now < until)
    }

    /// Decides whether the link moves. `take_turn` reserves the time for a return.
    pub(super) fn decide(
        &mut self,
        now: Instant,
        link: Option<LinkUse>,
        facts: LinkFacts,
        take_turn: impl FnOnce(Instant) -> Instant,
    ) -> Decision {
        if !std::mem::replace(&mut self.was_stalled, facts.is_stalled) && facts.is_stalled {
            self.stalled = self.last_used.map(|peer| (peer, now + STALL_PENALTY));
            if let Some((peer, until)) = self.stalled.filter(|_| self.paths.len() > 1) {
                super::avoided_paths::record(peer, until);
            }
        }
        self.stalled.take_if(|(_, until)| *until <= now);
        let turn_at = self.turn_at.take();
        let Some(link) = link else { return Decision::Stay };
        self.last_used = Some(link.peer);
        let mut better = self.ranked(now);
        better.retain(|it| self.rank(it.peer, now) < self.rank(link.peer, now) && self.failed_at(it.peer).is_none());
        if better.is_empty() {
            let end_of_stall = facts.is_stalled.then(|| now + RETRY_INTERVAL);
            return end_of_stall.or(self.stalled.map(|(_, until)| until)).map_or(Decision::Stay, Decision::DecideAt);
        }
        match self.failed_at(link.peer) {
            Some(at) => {
                let at = if facts.chooses_path { at } else { at + HEAD_START };
                self.leave(now, at.max(link.received_at + SILENCE_MIN), better)
            }
            None if self.is_avoided(link.peer, now) => self.leave(now, now, better),
            None if !(facts.chooses_path && facts.may_reconnect) => Decision::DecideAt(now + RETRY_INTERVAL),
            None => self.return_to(now, link, better, || turn_at.unwrap_or_else(|| take_turn(now))),
        }
    }

    fn leave(&mut self, now: Instant, due: Instant, better: Vec<NetworkPath>) -> Decision {
        let due = due.max(self.retry_at);
        if now < due {
            return Decision::DecideAt(due);
        }
        self.retry_at = now + RETRY_INTERVAL;
        Decision::Try(better)
    }

    fn return_to(
        &mut self,
        now: Instant,
        link: LinkUse,
        mut better: Vec<NetworkPath>,
        turn: impl FnOnce() -> Instant,
    ) -> Decision {
        let returns = if now.since(self.returned_at) < RELAPSE_PERIOD { self.returns } else { 0 };
        let delay = RETURN_DELAY * (1 << returns.min(DOUBLINGS_MAX));
        let start = link.opened_at.max(self.returned_at);
        let due = |path: &NetworkPath| match path.condition {
            PathCondition::Working(since) => Some(since.max(start) + delay),
            PathCondition::Unknown | PathCondition::Failed(_) => None,
        };
        let Some(first) = better.iter().filter_map(due).min() else { return Decision::Stay };
        if now < first {
            return Decision::DecideAt(first);
        }
        self.turn_at = Some(turn()).filter(|at| now < *at);
        if let Some(at) = self.turn_at {
            return Decision::DecideAt(at);
        }
        better.retain(|path| due(path).is_some_and(|at| at <= now));
        (self.returns, self.returned_at) = (returns + 1, now);
        Decision::Try(better)
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{DecideAt, Stay, Try};
    use super::PathCondition::{Failed, Unknown, Working};
    use super::*;

    const PRIMARY: LinkFacts = LinkFacts { chooses_path: true, may_reconnect: true, is_stalled: false };

    fn at(milliseconds: u64) -> Instant {
        Instant::default() + Duration::from_millis(milliseconds)
    }

    fn choice(conditions: [PathCondition; 2]) -> PathChoice {
        let path =
            |(net, condition)| NetworkPath { own: [10, net, 0, 1].into(), peer: [10, net, 0, 2].into(), condition };
        PathChoice { paths: (0..).zip(conditions).map(path).collect(), ..PathChoice::default() }
    }

    /// Decides about a link in network `net` that last received data after one second.
    fn decide(choice: &mut PathChoice, now: u64, net: usize, facts: LinkFacts) -> Decision {
        let link = LinkUse { peer: choice.paths[net].peer, opened_at: at(0), received_at: at(1000) };
        choice.decide(at(now), Some(link), facts, |now| now)
    }

    #[test]
    fn link_leaves_a_path_only_if_it_has_failed_and_is_silent() {
        assert_eq!(decide(&mut choice([Unknown, Working(at(0))]), 60_000, 0, PRIMARY), Stay);
        assert_eq!(decide(&mut choice([Failed(at(0)); 2]), 60_000, 1, PRIMARY), Stay);
        let mut choice = choice([Failed(at(1100)), Working(at(0))]);
        assert_eq!(decide(&mut choice, 1100, 0, PRIMARY), DecideAt(at(1250)));
        assert_eq!(decide(&mut choice, 1250, 0, LinkFacts::default()), DecideAt(at(1800)));
        assert_eq!(decide(&mut choice, 1250, 0, PRIMARY), Try(vec![choice.paths[1]]));
        assert_eq!(decide(&mut choice, 1300, 0, PRIMARY), DecideAt(at(2250)));
        assert_eq!(decide(&mut choice, 1300, 1, PRIMARY), Stay);
    }

    #[test]
    fn each_return_waits_twice_as_long_until_the_path_has_been_stable() {
        let mut choice = choice([Unknown; 2]);
        let mut now = 0;
        for (stable, delay) in [(0, 10), (5, 20), (5, 40), (5, 80), (5, 160), (5, 320), (5, 320), (900, 10)] {
            now += stable * 1000;
            choice.paths[0].condition = Working(at(now));
            assert_eq!(decide(&mut choice, now, 1, PRIMARY), DecideAt(at(now + delay * 1000)));
            now += delay * 1000;
            for facts in [LinkFacts { chooses_path: false, ..PRIMARY }, LinkFacts { may_reconnect: false, ..PRIMARY }] {
                assert_eq!(decide(&mut choice, now, 1, facts), DecideAt(at(now + 1000)));
            }
            assert_eq!(decide(&mut choice, now, 1, PRIMARY), Try(vec![choice.paths[0]]));
        }
    }

    #[test]
    fn path_that_drops_large_packets_is_avoided_for_an_hour() {
        let mut choice = choice([Working(at(0)); 2]);
        let stalled = LinkFacts { is_stalled: true, ..PRIMARY };
        assert_eq!(decide(&mut choice, 0, 0, PRIMARY), Stay);
        assert_eq!(decide(&mut choice, 0, 0, stalled), Try(vec![choice.paths[1]]));
        assert_eq!(decide(&mut choice, 100, 1, stalled), DecideAt(at(1100)));
        assert_eq!(decide(&mut choice, 1100, 1, PRIMARY), DecideAt(at(3_600_000)));
        assert_eq!(decide(&mut choice, 3_600_000, 1, PRIMARY), Try(vec![choice.paths[0]]));
    }
}
