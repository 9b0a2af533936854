//! Proposals for an operator's command, repeated if the leader changes before their outcome is known.
//!
//! `Consensus::propose` waits for a leader, but gives up once an entry may have been written. Proposing it again is safe
//! for two kinds of entries: a new configuration, which is refused unless it follows the revision that it was made from,
//! and an entry that has the same effect when it is applied twice.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Manager;
use super::consensus::ProposeError;
use shimai_cluster::state::{Entry, Refusal, Revision};
use shimai_model::Error;

/// No new attempt begins after this time. It exceeds the 10 s that an attempt may wait for a leader that has died.
const RETRY_WINDOW: Duration = Duration::from_secs(12);

/// How long new attempts at a proposal begin while a majority of the members is reachable, so that an election can
/// succeed. With the last attempt, it stays below the 60 s after which `shimai` gives up.
const ELECTION_WINDOW: Duration = Duration::from_secs(35);

/// The pause before another attempt.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long this member may take to apply a revision that the leader has.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

async fn repeat<F>(
    mut propose: impl FnMut() -> F,
    has_majority: impl Fn() -> bool,
) -> Result<Result<(), Refusal>, ProposeError>
where
    F: Future<Output = Result<Result<(), Refusal>, ProposeError>>,
{
    let started_at = Instant::now();
    let mut unknown = None;
    let may_elect = || started_at.elapsed() < ELECTION_WINDOW && has_majority();
    loop {
        match propose().await {
            Ok(result) => return Ok(result),
            Err(error @ ProposeError::Unknown(_)) if started_at.elapsed() < RETRY_WINDOW || may_elect() => {
                unknown = Some(error)
            }
            Err(ProposeError::NoLeader) if may_elect() => {}
            // "No leader" would claim that nothing was written.
            Err(error) => return Err(unknown.unwrap_or(error)),
        }
        sleep(RETRY_DELAY).await;
    }
}

impl Manager {
    /// Proposes an entry whose outcome the state shows, such as a transaction of the catalog.
    pub(super) async fn propose_through_elections(&self, entry: &Entry) -> Result<Result<(), Refusal>, ProposeError> {
        let has_majority = || self.electorate(&self.consensus.latest()).has_majority();
        repeat(|| self.consensus.propose(entry.clone()), has_majority).await
    }

    /// Commits an entry that does no harm if it is applied twice.
    pub(super) async fn commit_entry(&self, entry: Entry) -> Result<(), Error> {
        Ok(self.propose_through_elections(&entry).await??)
    }

    /// Asks a majority whether `from` is the latest revision.
    ///
    /// This member's state may lag, so it cannot report alone that a command changes nothing. It proposes a change of a revision
    /// that cannot exist, which members of every release refuse with the number of the latest one.
    pub(super) async fn confirm_revision(&self, from: u64) -> Result<bool, Error> {
        let (by, sentence, configuration) = Default::default();
        let revision = Revision { number: 0, at: super::status::now(), by, sentence, configuration };
        match self.propose_through_elections(&Entry::Configure { from: u64::MAX, revision }).await? {
            Err(Refusal::Revision { latest, .. }) if latest == from => Ok(true),
            Ok(()) | Err(Refusal::Revision { .. }) => {
                self.catch_up(from).await;
                Ok(false)
            }
            Err(refusal) => Err(refusal.into()),
        }
    }

    /// Waits for a limited time until this member has the leader's configuration. Without quorum, it returns at once.
    pub fn catch_up_with_configuration(&self) -> crate::Boxed<'_, ()> {
        Box::pin(async move {
            if let Some(state) = self.current_state() {
                let _ = timeout(CATCH_UP_TIMEOUT, self.confirm_revision(state.revision())).await;
            }
        })
    }

    /// Waits for a limited time until this member has applied a revision after `from`.
    async fn catch_up(&self, from: u64) {
        let mut states = self.consensus.state();
        let _ =
            timeout(CATCH_UP_TIMEOUT, async { states.wait_for(|state| state.revision() > from).await.is_ok() }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn proposal_is_repeated_while_its_outcome_is_unknown_or_an_election_can_succeed() {
        let unknown = || ProposeError::Unknown("lost".into());
        for (has_majority, replies, expected) in [
            (true, vec![Ok(Ok(()))], Ok(Ok(()))),
            (true, vec![Err(ProposeError::NoLeader), Ok(Ok(()))], Ok(Ok(()))),
            (true, vec![Err(unknown()), Err(unknown()), Ok(Ok(()))], Ok(Ok(()))),
            (false, vec![Err(ProposeError::NoLeader)], Err(ProposeError::NoLeader)),
            (false, vec![Err(unknown()), Err(ProposeError::NoLeader)], Err(unknown())),
        ] {
            let mut replies = replies.into_iter();
            let propose = || std::future::ready(replies.next().expect("no further attempt"));
            assert_eq!(repeat(propose, || has_majority).await, expected);
            assert_eq!(replies.len(), 0);
        }
    }
}
