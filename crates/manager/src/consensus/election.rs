//! Decides when this member may start an election.
//!
//! A partitioned member would return with a higher term and depose a healthy leader. So a member campaigns only if a
//! majority of voters is reachable and also has no leader, which members report to each other continuously. This cannot
//! affect safety; it only delays elections.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::ServerState;
use tokio::time::sleep;

use super::{Inner, Leadership, RaftTiming, ballots};
use shimai_io::alarm::Alarm;
use shimai_io::clock;
use shimai_model::time::Instant;

/// The most idle heartbeat intervals for which lease renewals may replace heartbeats.
const SKIPPED_HEARTBEATS_MAX: u32 = 4;

fn lock_time(last: &Mutex<Option<Instant>>) -> MutexGuard<'_, Option<Instant>> {
    last.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Inner {
    /// Records an accepted message from the leader. A leader without a majority keeps sending, but counts as no leader.
    pub(super) fn on_leader_message(&self, node: &str, has_majority: bool, received_at: Instant) {
        *lock_time(&self.leader_contact) = has_majority.then_some(received_at);
        if has_majority {
            self.transport.on_leader_message(node);
        }
        self.tick();
    }

    /// Triggers Raft's tick and the transport's heartbeat work.
    pub(super) fn tick(&self) {
        self.ticks.beat();
        self.transport.heartbeat_signal().beat();
    }

    /// Records that a majority confirmed this leader in a round that started at `started_at`.
    pub(super) fn on_majority_confirmed(&self, started_at: Instant) {
        self.record_majority_contact(Some(started_at));
        self.round_confirmed.notify_waiters();
        // Raft need not repeat the round. But a member that did not reply must be pinged on all paths before it is
        // declared lost.
        self.transport.heartbeat_signal().beat();
    }

    /// Records a confirmation time, and returns the latest one known.
    fn record_majority_contact(&self, started_at: Option<Instant>) -> Option<Instant> {
        let mut confirmed = lock_time(&self.confirmed);
        *confirmed = confirmed.max(started_at);
        *confirmed
    }

    pub(super) fn last_majority_contact(&self) -> Option<Instant> {
        let leader_contact = *lock_time(&self.leader_contact);
        leader_contact.max(*lock_time(&self.confirmed))
    }

    /// Drives the heartbeats while this member leads, since it receives none itself. Lease renewal rounds postpone the
    /// next heartbeat, but only for a while, because they replicate no entries. They reach only voters, so they
    /// postpone nothing while there are learners.
    pub(super) async fn send_heartbeats(self: Arc<Self>, mut alarm: Alarm) {
        let mut leadership = self.channels.leadership.subscribe();
        let pause = self.settings.timing.calm_heartbeat;
        let mut last = clock::now();
        while leadership.wait_for(Leadership::is_ours).await.is_ok() {
            let all_vote = self.raft.metrics().borrow().membership_config.membership().learner_ids().next().is_none();
            let may_wait = all_vote && clock::now().since(last) + pause < pause * SKIPPED_HEARTBEATS_MAX;
            tokio::select! {
                () = alarm.at(clock::now() + pause) => {
                    last = clock::now();
                    self.tick();
                }
                () = self.round_confirmed.notified(), if may_wait => {}
            }
        }
    }

    /// Enables and disables elections, and reports to the peers and the manager whether there is a leader.
    pub(super) async fn control_elections(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        let RaftTiming { silence: leader_timeout, heartbeat, .. } = self.settings.timing;
        let (mut published_at, mut pause) = (clock::now(), heartbeat);
        loop {
            // Raft publishes metrics on every tick, unless it is waiting for its disk.
            tokio::select! {
                changed = metrics.changed() => match changed {
                    Ok(()) => published_at = clock::now(),
                    Err(_) => break,
                },
                // A confirmation restarts the silence timeout, which saves a timer wakeup.
                () = self.round_confirmed.notified() => {}
                () = sleep(pause) => {}
            }
            let (is_leader, acknowledged, membership) = {
                let metrics = metrics.borrow();
                if metrics.running_state.is_err() {
                    break;
                }
                let acknowledged = metrics.millis_since_quorum_ack;
                (metrics.state == ServerState::Leader, acknowledged, Arc::clone(&metrics.membership_config))
            };
            let configurations = membership.membership().get_joint_config();
            let is_alone = configurations.iter().all(|voters| voters.iter().eq([&self.number]));
            let now = clock::now();
            let last_contact = match is_leader {
                true if is_alone => self.record_majority_contact(Some(now)),
                true => self
                    .record_majority_contact(acknowledged.map(|ago| published_at.before(Duration::from_millis(ago)))),
                false => *lock_time(&self.leader_contact),
            };
            let left = last_contact.and_then(|last_contact| leader_timeout.checked_sub(now.since(last_contact)));
            let has_leader = left.is_some();
            pause = left.unwrap_or(heartbeat);
            self.publish_has_leader(has_leader);
            if has_leader || self.is_suspended.load(Ordering::Acquire) {
                self.raft.runtime_config().elect(false);
                continue;
            }
            let peers = self.transport.peers();
            let state = self.state.borrow();
            let misses_leader = |ballot: &u64| {
                let number = ballots::member(*ballot);
                let name = state.members.iter().find(|(_, member)| member.number == number).map(|(name, _)| name);
                let peer = name.and_then(|name| peers.get(name));
                number == self.number || peer.is_some_and(|peer| peer.is_up() && !peer.has_leader)
            };
            let is_majority = |voters: &BTreeSet<u64>| {
                voters.iter().filter(|ballot| misses_leader(ballot)).count() > voters.len() / 2
            };
            self.raft.runtime_config().elect(configurations.iter().all(is_majority));
        }
        // Raft has stopped, so its last metrics are stale.
        self.publish_has_leader(false);
    }

    fn publish_has_leader(&self, has_leader: bool) {
        self.transport.set_has_leader(has_leader);
        self.ticks.set_idle(has_leader);
        self.channels.has_quorum.send_if_modified(|known| std::mem::replace(known, has_leader) != has_leader);
    }
}
