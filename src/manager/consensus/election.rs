//! Who may elect.
//!
//! A member that was cut off would come back with a higher term and depose a leader that is well. So it stands for election only if a
//! majority of the voters is there and misses a leader, too; members tell each other all the time whether they do. That costs
//! nothing but time: whom nobody elects does no harm.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::ServerState;
use tokio::time::sleep;

use super::{Inner, Leadership, Timing, ballots};
use crate::io::alarm::Alarm;
use crate::io::clock;
use crate::model::time::Instant;

fn ago(last: &Mutex<Option<Instant>>) -> Option<Duration> {
    last.lock().unwrap_or_else(PoisonError::into_inner).map(|last| clock::now().since(last))
}

impl Inner {
    /// A leader has been heard, and followed. One that a majority does not answer goes on speaking, and is none for us either.
    pub(super) fn hear_leader(&self, node: &str, has_majority: bool) {
        *self.led.lock().unwrap_or_else(PoisonError::into_inner) = has_majority.then(clock::now);
        if has_majority {
            self.transport.hear_leader(node);
        }
        self.transport.pulse().beat();
    }

    /// A majority has answered this leader in a round that began then.
    pub(super) fn hear_majority(&self, begun: Instant) {
        *self.confirmed.lock().unwrap_or_else(PoisonError::into_inner) = Some(begun);
        self.has_spoken.notify_waiters();
    }

    /// A leader has nobody to hear its beats from. One round that renews a lease puts the next beat off, and no more than one: it
    /// brings nobody up to date. It reaches only voters, and so puts nothing off while there are others.
    pub(super) async fn beat_while_leading(self: Arc<Self>, mut alarm: Alarm) {
        let mut leadership = self.ways.leadership.subscribe();
        while leadership.wait_for(Leadership::is_ours).await.is_ok() {
            let pause = self.settings.timing.calm_heartbeat;
            let all_vote = self.raft.metrics().borrow().membership_config.membership().learner_ids().next().is_none();
            tokio::select! {
                () = alarm.at(clock::now() + pause) => {}
                () = self.has_spoken.notified(), if all_vote => alarm.at(clock::now() + pause).await,
            }
            self.transport.pulse().beat();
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
            let silence = match is_leader {
                true if is_alone => Some(Duration::ZERO),
                true => {
                    let beat = acknowledged.map(|ago| Duration::from_millis(ago) + clock::now().since(told));
                    beat.into_iter().chain(ago(&self.confirmed)).min()
                }
                false => ago(&self.led),
            };
            let left = silence.and_then(|silence| patience.checked_sub(silence));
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
        self.ways.has_quorum.send_if_modified(|known| std::mem::replace(known, has_leader) != has_leader);
    }
}
