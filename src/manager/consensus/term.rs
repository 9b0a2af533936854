//! Tracks the current leader, and this process's periods as leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::{EmptyNode, RaftMetrics, ServerState};

use super::{Inner, leader_id};
use shimai_cluster::state::LeaderId;
use shimai_io::clock;
use shimai_io::watched::WatchReceiver;
use shimai_model::time::Instant;

/// The current leader, as far as this member knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader's name.
    pub leader: Option<String>,
    /// This member's Raft term.
    pub term: u64,
    /// The current leader term, if this member is the leader.
    pub leader_term: Option<LeaderTerm>,
}

/// One period in which this process is the leader. State from an earlier period is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTerm {
    /// The number of times that this process has become leader, including this one.
    pub number: u64,
    /// The leader id of the entries written in this period.
    pub id: LeaderId,
    /// When this process noticed its leadership, which is never too early. After `go_alone`, when fencing of the other
    /// voter began.
    pub since: Instant,
    /// The index of the last log entry when the period began.
    pub last_log: u64,
}

impl Leadership {
    /// Whether this member is the leader.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        self.leader_term.is_some()
    }
}

/// The term, its leader, and whether that is this member.
fn leadership_in(metrics: &RaftMetrics<u64, EmptyNode>) -> (u64, Option<u64>, bool) {
    let is_ours = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
    (metrics.vote.leader_id().term, metrics.current_leader, is_ours)
}

impl Inner {
    /// Publishes every change of leadership.
    pub(super) async fn track_leadership(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        let mut state = self.state.clone();
        let mut earlier = self.since;
        loop {
            let (seen @ (term, leader, is_ours), last_log) = {
                let metrics = metrics.current_and_update();
                (leadership_in(&metrics), metrics.last_log_index.unwrap_or_default())
            };
            let leader = leader.and_then(|number| {
                let state = state.current_and_update();
                state.members.iter().find(|(_, member)| member.number == number).map(|(name, _)| name.clone())
            });
            let id = leader_id(term, self.number);
            self.channels.leadership.send_if_modified(|known| {
                let leader_term = is_ours.then(|| match known.leader_term {
                    // A term has only one leader, so this is the same period.
                    Some(leader_term) if leader_term.id == id => leader_term,
                    _ => {
                        let number = self.channels.leader_terms.fetch_add(1, Ordering::Relaxed) + 1;
                        LeaderTerm { number, id, since: earlier.take().unwrap_or_else(clock::now), last_log }
                    }
                });
                let new = Leadership { leader, term, leader_term };
                if new.leader != known.leader || new.leader_term != known.leader_term {
                    let leader = new.leader.as_deref().unwrap_or("none");
                    tracing::info!(term, "leader: {leader}");
                }
                let is_new = *known != new;
                *known = new;
                is_new
            });
            tokio::select! {
                changed = metrics.wait_for(|metrics| leadership_in(metrics) != seen) => if changed.is_err() { return },
                _ = state.changed() => {}
            }
        }
    }
}
