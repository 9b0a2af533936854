//! Decides when this member may start an election.
//!
//! A partitioned member would return with a higher term and depose a healthy leader. So a member campaigns only if a
//! majority of voters is reachable and also has no leader, which members report to each other continuously. This cannot
//! affect safety; it only delays elections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use tokio::time::{sleep, timeout};

use super::backoff::ElectionBackoff;
use super::network::REPLY_TIMEOUT;
use super::{Inner, Leadership, RaftTiming, ballots, distance};
use shimai_io::alarm::Alarm;
use shimai_io::clock;
use shimai_io::random::random_u64;
use shimai_io::task::spawn;
use shimai_io::watched::{WatchReceiver, Watched};
use shimai_model::time::Instant;

/// The most idle heartbeat intervals for which lease renewals may replace heartbeats.
const SKIPPED_HEARTBEATS_MAX: u32 = 4;

impl Inner {
    /// Records an accepted message from the leader. A leader without a majority keeps sending, but counts as no leader.
    pub(super) fn on_leader_message(&self, node: &str, has_majority: bool, received_at: Instant) {
        *self.leader_contact.lock() = has_majority.then_some(received_at);
        if has_majority {
            self.record_majority_contact(Some(received_at));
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
        let mut confirmed = self.confirmed.lock();
        *confirmed = confirmed.max(started_at);
        *confirmed
    }

    pub(super) fn last_majority_contact(&self) -> Option<Instant> {
        *self.confirmed.lock()
    }

    /// Drives the heartbeats while this member leads, since it receives none itself. Lease renewal rounds postpone the
    /// next heartbeat, but only for a while, because they replicate no entries. They reach only voters, so they
    /// postpone nothing while there are learners.
    ///
    /// The reply of a distant voter is already one round trip old when it arrives, so the interval is that much shorter.
    pub(super) async fn send_heartbeats(self: Arc<Self>, mut alarm: Alarm) {
        let mut leadership = self.channels.leadership.subscribe();
        let mut states = self.state.clone();
        let mut last = clock::now();
        while leadership.wait_for(Leadership::is_ours).await.is_ok() {
            let timing @ RaftTiming { calm_heartbeat, heartbeat, .. } = self.timing();
            let all_vote = self.membership().membership().learner_ids().next().is_none();
            let farthest = self.farthest_voter();
            let pause = calm_heartbeat.saturating_sub(farthest).max(heartbeat);
            let may_wait =
                all_vote && farthest.is_zero() && clock::now().since(last) + pause < pause * SKIPPED_HEARTBEATS_MAX;
            let is_changed =
                async { states.wait_for(|state| self.settings.timing.in_force(state) != timing).await.is_ok() };
            tokio::select! {
                () = alarm.at(clock::now() + pause) => {
                    last = clock::now();
                    self.tick();
                    if !farthest.is_zero() || !self.channels.has_quorum.current() {
                        spawn(Arc::clone(&self).check_quorum());
                    }
                }
                () = self.round_confirmed.notified(), if may_wait => {}
                // The followers are about to expect more frequent heartbeats.
                true = is_changed => self.tick(),
            }
        }
    }

    /// Sends a heartbeat whose replies count even if they take longer than Raft's own heartbeats wait.
    async fn check_quorum(self: Arc<Self>) {
        let started_at = clock::now();
        if let Ok(Ok(_)) = timeout(REPLY_TIMEOUT, self.raft.get_read_log_id()).await {
            self.on_majority_confirmed(started_at);
        }
    }

    /// Enables and disables elections, and reports to the peers and the manager whether there is a leader.
    pub(super) async fn control_elections(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        let RaftTiming { heartbeat, election, .. } = self.settings.timing;
        let mut published_at = clock::now();
        let mut pause = heartbeat;
        let mut leadership = self.channels.leadership.subscribe();
        let mut vote = metrics.current().vote;
        let mut voted_at = None;
        let mut leaderless_since = None;
        let mut backoff = ElectionBackoff::default();
        let mut leading_since = None;
        loop {
            // Raft publishes metrics on every tick, unless it is waiting for its disk.
            tokio::select! {
                changed = metrics.changed() => match changed {
                    Ok(()) => published_at = clock::now(),
                    Err(_) => break,
                },
                // A confirmation restarts the silence timeout, which saves a timer wakeup.
                () = self.round_confirmed.notified() => {}
                _ = leadership.changed() => {}
                () = sleep(pause) => {}
            }
            let (is_leader, acknowledged, membership) = {
                let metrics = metrics.current();
                if metrics.running_state.is_err() {
                    break;
                }
                if std::mem::replace(&mut vote, metrics.vote) != vote {
                    voted_at = (!vote.is_committed()).then(clock::now);
                    let [jitter, ..] = random_u64().unwrap_or_default().to_le_bytes();
                    backoff.on_vote(clock::now(), vote, election.1, jitter);
                }
                let acknowledged = metrics.millis_since_quorum_ack;
                (metrics.state == ServerState::Leader, acknowledged, Arc::clone(&metrics.membership_config))
            };
            let configurations = membership.membership().get_joint_config();
            let is_alone = configurations.iter().all(|voters| voters.iter().eq([&self.number]));
            let now = clock::now();
            self.transport.set_distance(self.distance());
            let leader_term = leadership.current_and_update().leader_term;
            self.record_majority_contact(leader_term.and_then(|it| self.candidacy.started_at(it.id.term)));
            let last_contact = match is_leader {
                true if is_alone => self.record_majority_contact(Some(now)),
                true => self
                    .record_majority_contact(acknowledged.map(|ago| published_at.before(Duration::from_millis(ago)))),
                false => *self.leader_contact.lock(),
            };
            let leader_timeout = self.timing().silence;
            let left = last_contact.and_then(|last_contact| leader_timeout.checked_sub(now.since(last_contact)));
            let has_leader = left.is_some();
            pause = left.unwrap_or(heartbeat);
            self.publish_has_leader(has_leader);
            leading_since = leading_since.or(Some(now)).filter(|_| is_leader && has_leader);
            self.check_one_way_members(&mut leading_since);
            leaderless_since = leaderless_since.or(Some(now)).filter(|_| !has_leader);
            let may_campaign = leaderless_since.is_some_and(|since| self.may_campaign(configurations, since, voted_at));
            if has_leader {
                backoff = ElectionBackoff::default();
            }
            // A rival with an older log may be unable to win, and would raise its term again during every pause.
            let is_due = backoff.is_over(now) || self.candidacy.is_outdated_rival(vote);
            // Raft's timeout also runs during the write, so a slow disk would start the next election before any reply.
            self.raft.runtime_config().elect(may_campaign && is_due && !self.log.is_saving_vote());
        }
        // Raft has stopped, so its last metrics are stale.
        self.publish_has_leader(false);
    }

    /// Whether this member may start an election now. `voted_at` is when it voted in an election that is still open.
    fn may_campaign(&self, sets: &[BTreeSet<u64>], leaderless_since: Instant, voted_at: Option<Instant>) -> bool {
        let now = clock::now();
        let peers = self.transport.peers();
        let round_trips = self.transport.round_trips();
        let state = self.state.current();
        let voters = ballots::count(sets.iter().flatten().copied());
        let mut leaderless = BTreeMap::new();
        let mut has_nearer_peer = false;
        for (name, member) in state.members.iter().filter(|(_, member)| voters.contains_key(&member.number)) {
            if let Some(peer) = peers.get(name).filter(|peer| peer.is_leaderless()) {
                leaderless.insert(member.number, round_trips.get(&member.number).copied().unwrap_or_default());
                has_nearer_peer |= peer.distance.is_some_and(|distance| self.is_much_nearer(distance));
            }
        }
        let Some(round_trip) = distance::to_majority(sets, self.number, &leaderless) else { return false };
        // Raft's election timeout can be shorter than the way of the votes, and a new election would void them.
        let awaits_votes = voted_at.is_some_and(|at| now.since(at) < 2 * round_trip);
        let yields = has_nearer_peer && now.since(leaderless_since) < 2 * round_trip + self.settings.timing.election.1;
        !awaits_votes && !yields && self.is_verified() && !self.is_suspended.load(Ordering::Acquire)
    }

    fn publish_has_leader(&self, has_leader: bool) {
        self.transport.set_has_leader(has_leader);
        self.ticks.set_idle(has_leader);
        self.channels.has_quorum.send_if_modified(|known| std::mem::replace(known, has_leader) != has_leader);
    }
}
