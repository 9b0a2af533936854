//! Proposals for an operator's command, repeated if the leader changes before their outcome is known.
//!
//! `Consensus::propose` waits for a leader, but gives up once an entry may have been written. Proposing it again is safe
//! for two kinds of entries: a new configuration, which is refused unless it follows the revision that it was made from,
//! and an entry that has the same effect when it is applied twice.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Manager;
use super::consensus::ProposeError;
use super::desk::DeskError;
use shimai_cluster::state::{Entry, Refusal, Revision};

/// No new attempt begins after this time. It exceeds the 10 s that an attempt may wait for a leader that has died.
const RETRY_WINDOW: Duration = Duration::from_secs(12);

/// The pause before another attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long this member may take to apply a revision that the leader has.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);

/// The result of the last attempt.
#[derive(Debug, PartialEq, Eq)]
struct Attempts {
    result: Result<(), Refusal>,
    /// Whether an earlier attempt may have been committed.
    is_repeated: bool,
}

async fn repeat<F>(mut propose: impl FnMut() -> F) -> Result<Attempts, ProposeError>
where
    F: Future<Output = Result<Result<(), Refusal>, ProposeError>>,
{
    let (deadline, mut unknown) = (Instant::now() + RETRY_WINDOW, None);
    loop {
        match propose().await {
            Ok(result) => return Ok(Attempts { result, is_repeated: unknown.is_some() }),
            Err(error @ ProposeError::Unknown(_)) if Instant::now() < deadline => unknown = Some(error),
            // "No leader" would claim that nothing was written.
            Err(error) => return Err(unknown.unwrap_or(error)),
        }
        sleep(RETRY_PAUSE).await;
    }
}

impl Manager {
    /// Commits an entry that does no harm if it is applied twice.
    pub(super) async fn commit(&self, entry: Entry) -> Result<(), DeskError> {
        Ok(repeat(|| self.consensus.propose(entry.clone())).await?.result?)
    }

    /// Commits a configuration, exactly once, as the revision after `from`.
    ///
    /// Fails with [`Refusal::Revision`] only if it is certain that another change took that place.
    pub(super) async fn commit_revision(&self, from: u64, revision: Revision) -> Result<(), DeskError> {
        let own = Revision { number: from + 1, ..revision.clone() };
        let entry = Entry::Configure { from, revision };
        let Attempts { result, is_repeated } = repeat(|| self.consensus.propose(entry.clone())).await?;
        if !matches!(result, Ok(()) | Err(Refusal::Revision { .. })) {
            return Ok(result?);
        }
        let mut states = self.consensus.state();
        let _ = timeout(CATCH_UP_MAX, async { states.wait_for(|state| state.revision() > from).await.is_ok() }).await;
        if result.is_ok() || !is_repeated {
            return Ok(result?);
        }
        match self.consensus.latest().revisions.iter().find(|it| it.number == own.number) {
            Some(next) if **next == own => Ok(()),
            Some(_) => Ok(result?),
            None => Err(ProposeError::Unknown("the leader changed; see `shimai config history`".into()).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn proposal_is_repeated_only_while_its_outcome_is_unknown() {
        let unknown = || ProposeError::Unknown("lost".into());
        let done = |is_repeated| Ok(Attempts { result: Ok(()), is_repeated });
        for (replies, expected) in [
            (vec![Ok(Ok(()))], done(false)),
            (vec![Err(unknown()), Err(unknown()), Ok(Ok(()))], done(true)),
            (vec![Err(ProposeError::NoLeader)], Err(ProposeError::NoLeader)),
            (vec![Err(unknown()), Err(ProposeError::NoLeader)], Err(unknown())),
        ] {
            let mut replies = replies.into_iter();
            assert_eq!(repeat(|| std::future::ready(replies.next().expect("no further attempt"))).await, expected);
            assert_eq!(replies.len(), 0);
        }
    }
}
