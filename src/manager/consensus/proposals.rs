//! The operations that need a majority: committing an entry through the leader, and confirming leadership.

use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::error::{CheckIsLeaderError, ClientWriteError, RaftError};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::task::JoinSet;
use tokio::time::{Instant as Deadline, timeout, timeout_at};

use super::{CallError, Inner, StateMachine, Types, lane_for};
use crate::panics::Panicked;
use shimai_cluster::state::stored::StoredEntry;
use shimai_cluster::state::{Entry, LeaderId, Refusal};
use shimai_io::clock;
use shimai_io::task::boxed;
use shimai_io::watched::{WatchReceiver, Watched};
use shimai_model::error_kind::ErrorKind;

/// The timeout for a proposal, after which its outcome is reported as unknown.
pub(super) const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest that a member waits to apply its own committed proposal.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why a proposal was not committed, or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum ProposeError {
    /// The entry was not written, because there is no leader.
    #[error("there is no leader: a majority of the members has not elected one")]
    NoLeader,
    /// The entry was not written, because this member is not the leader.
    #[error("this member is not the leader")]
    NotLeader,
    /// The entry may be committed now, much later, or never.
    #[error("outcome unknown, the change may still be committed: {0}")]
    Unknown(String),
}

impl From<ProposeError> for shimai_model::Error {
    fn from(error: ProposeError) -> Self {
        let kind = match error {
            ProposeError::NoLeader | ProposeError::NotLeader => ErrorKind::NoQuorum,
            ProposeError::Unknown(_) => ErrorKind::OutcomeUnknown,
        };
        Self::of(kind, error.to_string()).next("quorum status")
    }
}

/// The reason why this member cannot confirm its leadership.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfirmError {
    /// This member is not the leader.
    #[error("this member is not the leader")]
    NotLeader,
    /// No majority replied in time.
    #[error("a majority has not confirmed this member as the leader")]
    NoMajority,
}

impl Inner {
    pub(super) async fn confirm(self: Arc<Self>, limit: Duration) -> Result<(), ConfirmError> {
        let deadline = Deadline::now() + limit;
        // A round may be stuck on a failed path. Another is equally valid, since it also starts after the call.
        let mut rounds = JoinSet::new();
        let interval = self.settings.timing.heartbeat * 5 / 4;
        loop {
            let raft = self.raft.clone();
            let started_at = clock::now();
            rounds.spawn(boxed(async move { raft.ensure_linearizable().await.map(|_| started_at) }));
            let outcome = async {
                while let Some(round) = rounds.join_next().await {
                    match round {
                        Ok(Ok(started_at)) => return Some(started_at),
                        Ok(Err(RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_)))) => {}
                        _ => return None,
                    }
                }
                std::future::pending().await
            };
            match timeout_at(deadline.min(Deadline::now() + interval), outcome).await {
                Ok(Some(started_at)) => {
                    self.on_majority_confirmed(started_at);
                    return self.catch_up(deadline).await;
                }
                Ok(None) => return Err(ConfirmError::NotLeader),
                Err(_) if Deadline::now() >= deadline => return Err(ConfirmError::NoMajority),
                Err(_) => {}
            }
        }
    }

    /// Waits until the entries from the start of this leadership are applied. A leader that restarts and resumes in the
    /// same term may have an uncommitted entry, and openraft does not wait for that.
    async fn catch_up(&self, deadline: Deadline) -> Result<(), ConfirmError> {
        let last_log = self.channels.leadership.current().leader_term.map(|leader_term| leader_term.last_log);
        let rest = deadline.saturating_duration_since(Deadline::now());
        let wait = self.raft.wait(Some(rest));
        let applied = wait.applied_index_at_least(last_log, "the log entries from before this leader's term").await;
        applied.map(|_| ()).map_err(|_| ConfirmError::NoMajority)
    }

    pub(crate) async fn propose(&self, entry: Entry) -> Result<Result<(), Refusal>, ProposeError> {
        let entry = StoredEntry::from(entry);
        let deadline = Deadline::now() + PROPOSAL_TIMEOUT;
        let mut leadership = self.channels.leadership.subscribe();
        loop {
            let leader = leadership.current_and_update();
            let response = match &leader.leader {
                _ if leader.leader_term.is_some() => self.propose_here(entry.clone()).await,
                Some(node) => self.propose_to(node, &entry).await,
                None => Err(ProposeError::NoLeader),
            };
            match response {
                Ok((index, response)) => {
                    let mut applied = self.index.clone();
                    let _ = timeout(APPLY_TIMEOUT, applied.wait_for(|applied| *applied >= Some(index))).await;
                    return Ok(response);
                }
                Err(error @ ProposeError::Unknown(_)) => return Err(error),
                // The entry was not written, so a retry is safe. If this Raft instance has stopped, the caller must
                // retry.
                Err(_) if Deadline::now() >= deadline || self.has_ended() => return Err(ProposeError::NoLeader),
                Err(_) => {}
            }
            let _ = timeout(self.settings.timing.heartbeat, leadership.changed()).await;
        }
    }

    pub(super) async fn propose_to(
        &self,
        node: &str,
        entry: &StoredEntry,
    ) -> Result<(u64, Result<(), Refusal>), ProposeError> {
        let unknown = |error: &dyn std::fmt::Display| ProposeError::Unknown(error.to_string());
        let body = serde_json::to_vec(entry).map_err(|error| unknown(&error))?;
        match self.transport.request(node, lane_for(&body), "propose", body, PROPOSAL_TIMEOUT).await {
            Ok(response) => serde_json::from_slice(&response).unwrap_or_else(|error| Err(unknown(&error))),
            Err(CallError::Unreachable { .. }) => Err(ProposeError::NoLeader),
            Err(error) => Err(unknown(&error)),
        }
    }

    /// Commits an entry as the leader, with a timeout. Also returns its log index.
    pub(super) async fn propose_here(&self, entry: StoredEntry) -> Result<(u64, Result<(), Refusal>), ProposeError> {
        let late = |_| ProposeError::Unknown(format!("a majority did not commit it within {PROPOSAL_TIMEOUT:?}"));
        timeout(PROPOSAL_TIMEOUT, self.write_checked(entry)).await.map_err(late)?
    }

    pub(super) async fn write(&self, entry: StoredEntry) -> Result<(u64, Result<(), Refusal>), ProposeError> {
        // Members of earlier releases decode no other error that has a text.
        entry.check().map_err(|error| ProposeError::Unknown(error.to_string()))?;
        // The trial takes a lock that Raft needs, so a thread of lower priority must not run it. The set cancels the task with this call.
        let mut task = JoinSet::new();
        task.spawn_on(boxed(try_and_append(self.raft.clone(), self.machine.clone(), entry)), &self.runtime);
        let ended = task.join_next().await.expect("the set has a task");
        ended.unwrap_or_else(|error| Err(ProposeError::Unknown(error.to_string())))
    }

    fn has_ended(&self) -> bool {
        self.raft.metrics().with_current(|metrics| metrics.running_state.is_err())
    }
}

async fn try_and_append(
    raft: Raft<Types>,
    machine: StateMachine,
    entry: StoredEntry,
) -> Result<(u64, Result<(), Refusal>), ProposeError> {
    // Raft returns the same error to a non-leader and to a leader deposed after writing. Only the first has a known
    // outcome.
    let leader = raft.with_raft_state(|state| {
        (state.server_state == openraft::ServerState::Leader).then(|| state.vote_ref().leader_id)
    });
    let leader = leader.await.ok().flatten().ok_or(ProposeError::NotLeader)?;
    let leader = LeaderId { term: leader.term, member: leader.node_id };
    if let Err(Panicked(why)) = machine.try_entry(leader, &entry) {
        let message = format!("the leader has kept an entry out of the log, because it fails: {why}; report this bug");
        tracing::error!("{message}");
        return Err(ProposeError::Unknown(message));
    }
    match raft.client_write(entry).await {
        Ok(written) => Ok((written.log_id.index, written.data)),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
            Err(ProposeError::Unknown("this member is no longer the leader".into()))
        }
        Err(error) => Err(ProposeError::Unknown(error.to_string())),
    }
}
