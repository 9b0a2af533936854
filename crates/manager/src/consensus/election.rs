//! Who may elect.
//!
//! A member that was cut off would come back with a higher term and depose a leader that is well. So it stands for election only if a
//! majority of the voters is there and misses a leader, too; members tell each other all the time whether they do. That costs
//! nothing but time: whom nobody elects does no harm.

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

/// For so many calm heartbeats the renewals of leases may stand in.
const BEATS_PUT_OFF_MAX: u32 = 4;

fn noted(last: &Mutex<Option<Instant>>) -> MutexGuard<'_, Option<Instant>> {
    last.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Inner {
    /// A leader has been heard, and followed. One that a majority does not answer goes on speaking, and is none for us either.
    pub(super) fn hear_leader(&self, node: &str, has_majority: bool, came: Instant) {
        *noted(&self.led) = has_majority.then_some(came);
        if has_majority {
            self.transport.hear_leader(node);
        }
        self.beat();
    }

    /// Whatever is due is done.
    pub(super) fn beat(&self) {
        self.ticks.beat();
        self.transport.pulse().beat();
    }

    /// A majority has answered this leader in a round that began then.
    pub(super) fn hear_majority(&self, begun: Instant) {
        self.note_majority(Some(begun));
        self.has_spoken.notify_waiters();
        // Raft need not repeat it. But a member that has not answered is to be asked, on all paths, before it is given up.
        self.transport.pulse().beat();
    }

    /// Returns the latest that is known.
    fn note_majority(&self, begun: Option<Instant>) -> Option<Instant> {
        let mut confirmed = noted(&self.confirmed);
        *confirmed = confirmed.max(begun);
        *confirmed
    }

    pub(super) fn majority_heard(&self) -> Option<Instant> {
        let led = *noted(&self.led);
        led.max(*noted(&self.confirmed))
    }

    /// A leader has nobody to hear its beats from. Rounds that renew a lease put the next beat off, but not for ever: they bring nobody
    /// up to date. They reach only voters, and so put nothing off while there are others.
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

    /// Allows and forbids elections, and tells others and the manager whether there is a leader.
    pub(super) async fn judge_elections(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        let Timing { silence: patience, heartbeat, .. } = self.settings.timing;
        let (mut told, mut pause) = (clock::now(), heartbeat);
        loop {
            // Raft says how it does at each of its ticks, unless it waits for its disk.
            tokio::select! {
                changed = metrics.changed() => match changed {
                    Ok(()) => told = clock::now(),
                    Err(_) => break,
                },
                // Its time begins anew, and no timer has to find that out.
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
        // Raft has ended here, and what it has said last does not count.
        self.tell_leader(false);
    }

    fn tell_leader(&self, has_leader: bool) {
        self.transport.tell_leader(has_leader);
        self.ticks.set_calm(has_leader);
        self.ways.has_quorum.send_if_modified(|known| std::mem::replace(known, has_leader) != has_leader);
    }
}
