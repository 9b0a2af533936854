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

use super::{Inner, Leadership, Timing, ballots};
use shimai_io::alarm::Alarm;
use shimai_io::clock;
use shimai_model::time::Instant;

/// The most idle heartbeat intervals for which lease renewals may replace heartbeats.
const BEATS_PUT_OFF_MAX: u32 = 4;

fn noted(last: &Mutex<Option<Instant>>) -> MutexGuard<'_, Option<Instant>> {
    last.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Inner {
    /// Records an accepted message from the leader. A leader without a majority keeps sending, but counts as no leader.
    pub(super) fn hear_leader(&self, node: &str, has_majority: bool, came: Instant) {
        *noted(&self.led) = has_majority.then_some(came);
        if has_majority {
            self.transport.hear_leader(node);
        }
        self.beat();
    }

    /// Triggers Raft's tick and the transport's heartbeat work.
    pub(super) fn beat(&self) {
        self.ticks.beat();
        self.transport.pulse().beat();
    }

    /// Records that a majority confirmed this leader in a round that started at `begun`.
    pub(super) fn hear_majority(&self, begun: Instant) {
        self.note_majority(Some(begun));
        self.has_spoken.notify_waiters();
        // Raft need not repeat the round. But a member that did not reply must be pinged on all paths before it is
        // declared lost.
        self.transport.pulse().beat();
    }

    /// Records a confirmation time, and returns the latest one known.
    fn note_majority(&self, begun: Option<Instant>) -> Option<Instant> {
        let mut confirmed = noted(&self.confirmed);
        *confirmed = confirmed.max(begun);
        *confirmed
    }

    pub(super) fn majority_heard(&self) -> Option<Instant> {
        let led = *noted(&self.led);
        led.max(*noted(&self.confirmed))
    }

    /// Drives the heartbeats while this member leads, since it receives none itself. Lease renewal rounds postpone the
    /// next heartbeat, but only for a while, because they replicate no entries. They reach only voters, so they
    /// postpone nothing while there are learners.
    pub(super) async fn beat_while_leading(self: Arc<Self>, mut alarm: Alarm) {
        let mut leadership = self.ways.leadership.subscribe();
        let pause = self.settings.timing.calm_heartbeat;
        let mut last = clock::now();
        while leadership.wait_for(Leadership::is_ours).await.is_ok() {
            let all_vote = self.raft.metrics().borrow().membership_config.membership().learner_ids().next().is_none();
            let may_wait = all_vote && clock::now().since(last) + pause < pause * BEATS_PUT_OFF_MAX;
            tokio::select! {
                () = alarm.at(clock::now() + pause) => {
                    last = clock::now();
                    self.beat();
                }
                () = self.has_spoken.notified(), if may_wait => {}
            }
        }
    }

    /// Enables and disables elections, and reports to the peers and the manager whether there is a leader.
    pub(super) async fn judge_elections(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        let Timing { silence: patience, heartbeat, .. } = self.settings.timing;
        let (mut told, mut pause) = (clock::now(), heartbeat);
        loop {
            // Raft publishes metrics on every tick, unless it is waiting for its disk.
            tokio::select! {
                changed = metrics.changed() => match changed {
                    Ok(()) => told = clock::now(),
                    Err(_) => break,
                },
                // A confirmation restarts the silence timeout, which saves a timer wakeup.
                () = self.has_spoken.notified() => {}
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
            let heard = match is_leader {
                true if is_alone => self.note_majority(Some(now)),
                true => self.note_majority(acknowledged.map(|ago| told.before(Duration::from_millis(ago)))),
                false => *noted(&self.led),
            };
            let left = heard.and_then(|heard| patience.checked_sub(now.since(heard)));
            let has_leader = left.is_some();
            pause = left.unwrap_or(heartbeat);
            self.tell_leader(has_leader);
            if has_leader || self.is_aside.load(Ordering::Acquire) {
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
        self.tell_leader(false);
    }

    fn tell_leader(&self, has_leader: bool) {
        self.transport.tell_leader(has_leader);
        self.ticks.set_calm(has_leader);
        self.ways.has_quorum.send_if_modified(|known| std::mem::replace(known, has_leader) != has_leader);
    }
}
