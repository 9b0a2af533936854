//! Compares an accepted copy of a store with the logs of the other members, before its vote counts.
//!
//! ```text
//! Waiting ── all members have replied ──▶ Behind ── the log has the newest entry ──▶ Done
//!    └── a leader has seen a longer log of this member, or has quorum without it ──▶ superseded: the member rejoins
//! ```
//!
//! An old copy can lack entries that its member has acknowledged, and a majority with it could elect a leader without them. So
//! the member asks all others for their last entry, and votes as if it had the newest one. A committed entry then survives
//! unless every voter that had it was set back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::{LogId, Vote};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{Consensus, Inner};
use crate::store::{UNVERIFIED_FILE, remove};
use crate::transport::{Lane, RequestFailure};
use shimai_io::clock;
use shimai_io::task::spawn_blocking;
use shimai_io::watched::Watched;

/// The topic that asks for a [`LogPosition`].
pub(super) const LOG_POSITION: &str = "log-position";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the members get to connect before any is given up. It is above the longest pause between two attempts.
const CONTACT_TIME: Duration = Duration::from_secs(3);

/// How far this member's store is trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verification {
    /// The member takes no part in Raft until the `missing` members reply, or an operator gives them up.
    Waiting {
        missing: BTreeSet<String>,
        is_forced: bool,
    },
    /// The member starts no election, and supports only candidates and leaders that are not older than this entry.
    Behind(Option<LogId<u64>>),
    Done,
}

/// What a member reports about its log.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LogPosition {
    /// The last entry. A learner reports none, because it could not be elected to pass it on.
    last: Option<LogId<u64>>,
    /// On a leader, the last entry that the caller has acknowledged.
    acknowledged: Option<LogId<u64>>,
    /// The members' numbers. An old copy may not know all members.
    members: BTreeMap<String, u64>,
}

impl Verification {
    pub(super) fn new(is_unverified: bool) -> Self {
        if is_unverified { Self::Waiting { missing: BTreeSet::new(), is_forced: false } } else { Self::Done }
    }

    pub(super) fn check_candidate(&self, last: Option<LogId<u64>>) -> Result<(), RequestFailure> {
        self.check(|newest| last >= newest)
    }

    pub(super) fn check_leader(&self, vote: &Vote<u64>) -> Result<(), RequestFailure> {
        self.check(|newest| newest.is_none_or(|newest| vote.leader_id >= newest.leader_id))
    }

    fn check(&self, is_recent: impl FnOnce(Option<LogId<u64>>) -> bool) -> Result<(), RequestFailure> {
        let is_allowed = match self {
            Self::Waiting { .. } => false,
            Self::Behind(newest) => is_recent(*newest),
            Self::Done => true,
        };
        if is_allowed { Ok(()) } else { Err(RequestFailure::Unverified) }
    }
}

impl Consensus {
    /// Explains what this member waits for, while it has not compared its accepted store with the others.
    #[must_use]
    pub fn pending_verification(&self) -> Option<String> {
        let Verification::Waiting { missing, .. } = self.inner().verification.current() else { return None };
        let missing = Vec::from_iter(missing).join(", ");
        Some(match missing.is_empty() {
            true => RequestFailure::Unverified.to_string(),
            false => format!(
                "this node votes once it has compared its accepted store with {missing}; run `shimai cluster accept-store` there if needed. If they are lost, `shimai cluster accept-store --force` here gives up the changes that only they have"
            ),
        })
    }

    /// Ends the wait for members that do not reply.
    pub fn force_verification(&self) {
        self.inner().verification.send_modify(|verification| {
            if let Verification::Waiting { is_forced, .. } = verification {
                *is_forced = true;
            }
        });
    }
}

impl Inner {
    pub(super) fn is_verified(&self) -> bool {
        self.verification.current() == Verification::Done
    }

    pub(super) fn log_position(&self, caller: &str) -> LogPosition {
        let state = self.state.current();
        let metrics = self.raft.metrics().current();
        let progress = metrics.replication.as_ref().zip(state.members.get(caller));
        // Raft publishes its voters some time after the start.
        let is_learner = metrics.membership_config.membership().learner_ids().any(|it| it == self.number);
        LogPosition {
            last: self.log.last().filter(|_| !is_learner),
            acknowledged: progress.and_then(|(progress, member)| *progress.get(&member.number)?),
            members: state.members.iter().map(|(name, member)| (name.clone(), member.number)).collect(),
        }
    }

    /// Takes an unverified store through the states above.
    pub(super) async fn verify_store(self: Arc<Self>) {
        if self.is_verified() {
            return;
        }
        let Some(positions) = self.collect_positions().await else {
            self.channels.is_superseded.send_replace(true);
            return;
        };
        let newest = positions.values().filter_map(|position| position.last).max();
        self.verification.send_replace(Verification::Behind(newest));
        while self.log.last() < newest {
            sleep(POLL_INTERVAL).await;
        }
        let path = self.settings.folder.join(UNVERIFIED_FILE);
        // After a failure, the next start compares again.
        let _ = spawn_blocking(move || remove(&path)).await;
        self.verification.send_replace(Verification::Done);
        tracing::info!("the accepted store has been compared with the other members, and its vote counts");
    }

    /// The positions of the other members. `None` if this member must rejoin instead.
    async fn collect_positions(&self) -> Option<BTreeMap<String, LogPosition>> {
        let mut positions = BTreeMap::<String, LogPosition>::new();
        let started_at = clock::now();
        let mut leaderless_at = started_at;
        loop {
            let peers = self.transport.peers();
            for node in peers.keys() {
                let reply = self.transport.request(node, Lane::Bulk, LOG_POSITION, Vec::new(), REPLY_TIMEOUT).await;
                let position = reply.ok().and_then(|body| serde_json::from_slice(&body).ok());
                positions.extend(position.map(|position| (node.clone(), position)));
            }
            if !peers.values().any(|peer| peer.has_leader) {
                leaderless_at = clock::now();
            }
            // A Raft leader cannot repair a follower that has lost acknowledged entries.
            let has_lost_entries = positions.values().any(|position| position.acknowledged > self.log.last());
            let is_left_out = clock::now().since(leaderless_at) >= CONTACT_TIME;
            if has_lost_entries || is_left_out || self.channels.is_superseded.current() {
                return None;
            }
            let last_number = self.state.current().last_number;
            let later = positions.values().flat_map(|it| &it.members).filter(|(_, number)| **number > last_number);
            let mut absent: BTreeSet<String> = peers.keys().chain(later.map(|(name, _)| name)).cloned().collect();
            absent.retain(|name| *name != self.node && !positions.contains_key(name));
            let mut is_complete = absent.is_empty();
            self.verification.send_modify(|verification| {
                if let Verification::Waiting { missing, is_forced } = verification {
                    is_complete |= *is_forced && clock::now().since(started_at) >= CONTACT_TIME;
                    *missing = absent;
                }
            });
            if is_complete {
                return Some(positions);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::*;

    #[test]
    fn released_log_position_keeps_every_field() {
        crate::samples::assert_samples_survive::<LogPosition>("members/log-position");
    }

    #[test]
    fn member_that_is_behind_supports_no_older_candidate_or_leader() {
        let entry = |term, index| Some(LogId::new(CommittedLeaderId::new(term, 1), index));
        let behind = Verification::Behind(entry(5, 20));
        let candidates = [entry(4, 30), entry(5, 19), entry(5, 20), entry(6, 18)];
        assert_eq!(candidates.map(|last| behind.check_candidate(last).is_ok()), [false, false, true, true]);
        assert_eq!(
            [4, 5, 6].map(|term| behind.check_leader(&Vote::new_committed(term, 1)).is_ok()),
            [false, true, true]
        );
    }
}
