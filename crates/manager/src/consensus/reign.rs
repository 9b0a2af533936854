//! Who leads, and since when this process does.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::{EmptyNode, RaftMetrics, ServerState};

use super::{Inner, leader_id};
use shimai_cluster::state::LeaderId;
use shimai_io::clock;
use shimai_model::time::Instant;

/// Who leads, as far as this member knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// Its name.
    pub leader: Option<String>,
    /// The term that this member is in.
    pub term: u64,
    /// If this member leads: its reign.
    pub reign: Option<Reign>,
}

/// One time of this process as leader. What it remembers of an earlier one is worth nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reign {
    /// How many this process has had, this one among them.
    pub number: u64,
    /// What entries are written by, as long as it lasts.
    pub id: LeaderId,
    /// When it was noticed here, which is never too early; or when the other voter was shot at, if this one went on alone.
    pub since: Instant,
    /// The end of the log at that time.
    pub last_log: u64,
}

impl Leadership {
    /// Whether this member leads.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        self.reign.is_some()
    }
}

/// The term, its leader, and whether that is this member.
fn lead_in(metrics: &RaftMetrics<u64, EmptyNode>) -> (u64, Option<u64>, bool) {
    let is_ours = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
    (metrics.vote.leader_id().term, metrics.current_leader, is_ours)
}

impl Inner {
    /// Tells who leads whenever that changes.
    pub(super) async fn follow_leadership(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        let mut state = self.state.clone();
        let mut earlier = self.since;
        loop {
            let (seen @ (term, leader, is_ours), last_log) = {
                let metrics = metrics.borrow_and_update();
                (lead_in(&metrics), metrics.last_log_index.unwrap_or_default())
            };
            let leader = leader.and_then(|number| {
                let state = state.borrow_and_update();
                state.members.iter().find(|(_, member)| member.number == number).map(|(name, _)| name.clone())
            });
            let id = leader_id(term, self.number);
            self.ways.leadership.send_if_modified(|known| {
                let reign = is_ours.then(|| match known.reign {
                    // Nobody leads twice in a term, so this is still the same one.
                    Some(reign) if reign.id == id => reign,
                    _ => {
                        let number = self.ways.reigns.fetch_add(1, Ordering::Relaxed) + 1;
                        Reign { number, id, since: earlier.take().unwrap_or_else(clock::now), last_log }
                    }
                });
                let new = Leadership { leader, term, reign };
                if new.leader != known.leader || new.reign != known.reign {
                    let leader = new.leader.as_deref().unwrap_or("none");
                    tracing::info!(term, "leader: {leader}");
                }
                let is_new = *known != new;
                *known = new;
                is_new
            });
            tokio::select! {
                changed = metrics.wait_for(|metrics| lead_in(metrics) != seen) => if changed.is_err() { return },
                _ = state.changed() => {}
            }
        }
    }
}
