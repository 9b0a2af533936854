//! The one way into the log for a change of the catalog, the configuration or the members. Each change is committed exactly once.
//!
//! ```text
//! state ─▶ change on an Edit ─▶ entry ─▶ review ─▶ propose ─▶ applied
//!   ▲                                                 │
//!   └───────────────── another change came first ◀────┘
//! ```
//!
//! Not here: the decisions, the review and the format of the entries (`cluster::catalog`).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Manager;
use super::admin::concurrent_changes;
use super::consensus::ProposeError;
use super::panics::contain;
use super::status::now;
use crate::Boxed;
use shimai_cluster::catalog::promises::{self, ReviewOptions, Verdict};
use shimai_cluster::catalog::{Edit, MINIMUM_LEVEL, can_apply};
use shimai_cluster::state::{ClusterState, Entry};
use shimai_io::random::random_u64;
use shimai_io::watched::Watched;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// No new attempt begins after this time. It covers a few elections.
const UPDATE_WINDOW: Duration = Duration::from_secs(35);

/// How long a change waits for quorum, which is absent for a moment during an election and after a start.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// How long this member may take to apply an entry that the leader has applied.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a change waits for a [transient](Error::is_transient) obstacle, which normally lasts less than a second.
const TRANSIENT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);

pub(super) type Change<'a> = &'a mut (dyn FnMut(&mut Edit<'_>) -> Result<(), Error> + Send);

/// What a change is about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// Pools and volumes.
    Catalog,
    /// The configuration or the members.
    Cluster,
}

impl Manager {
    /// Commits a change that an operator or a controller asks for, unless the review refuses it or it is a dry run.
    ///
    /// It runs `change` on the latest state. After a conflict with another change, it runs `change` and the review again on the
    /// newer state. It does that for a limited time after a [transient](Error::is_transient) error too. Returns when this
    /// member has applied the result.
    ///
    /// # Errors
    /// `change` has failed or would break a promise, there is no quorum, or a member does not support the catalog. The message says
    /// so if the outcome is unknown.
    pub async fn commit<T: Send>(
        &self,
        options: &ReviewOptions,
        change: impl FnMut(&mut Edit<'_>) -> Result<T, Error> + Send,
    ) -> Result<(T, Verdict), Error> {
        self.commit_with_value(Some(options), change).await
    }

    /// Like [`commit`](Self::commit), without a review. It is for what a node reports, and for the steps of an operation that
    /// was reviewed when it began.
    ///
    /// # Errors
    /// `change` has failed, there is no quorum, or a member does not support the catalog. The message says so if the outcome is unknown.
    pub async fn update_catalog<T: Send>(
        &self,
        change: impl FnMut(&mut Edit<'_>) -> Result<T, Error> + Send,
    ) -> Result<T, Error> {
        self.commit_with_value(None, change).await.map(|(value, _)| value)
    }

    async fn commit_with_value<T: Send>(
        &self,
        options: Option<&ReviewOptions>,
        mut change: impl FnMut(&mut Edit<'_>) -> Result<T, Error> + Send,
    ) -> Result<(T, Verdict), Error> {
        let mut value = None;
        let mut run = |edit: &mut Edit<'_>| change(edit).map(|result| value = Some(result));
        let since = Instant::now();
        let verdict = loop {
            match self.commit_change(Subject::Catalog, options, &mut run).await {
                Ok(verdict) => break verdict,
                Err(error) if options.is_some_and(|it| it.gives_up_after(since.elapsed())) => return Err(error),
                // The turn is free meanwhile, because this member may have to record the end of the obstacle.
                Err(error) => Self::wait_if_transient(error, since).await?,
            }
        };
        Ok((value.expect("the change has succeeded"), verdict))
    }

    /// Pauses before the next attempt of a change that was first tried at `since`.
    ///
    /// # Errors
    /// Returns `error` if it is not [transient](Error::is_transient), or has lasted too long.
    pub async fn wait_if_transient(error: Error, since: Instant) -> Result<(), Error> {
        if !error.is_transient || since.elapsed() >= TRANSIENT_TIMEOUT {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
        Ok(())
    }

    /// Commits a change, which is reviewed if it has `options`.
    pub(super) fn commit_change<'a>(
        &'a self,
        subject: Subject,
        options: Option<&'a ReviewOptions>,
        change: Change<'a>,
    ) -> Boxed<'a, Result<Verdict, Error>> {
        Box::pin(async move {
            let _turn = self.catalog_turn.lock().await;
            let deadline = Instant::now() + UPDATE_WINDOW;
            while Instant::now() < deadline {
                if let Some(verdict) = self.attempt(subject, options, change, deadline).await? {
                    return Ok(verdict);
                }
            }
            Err(match subject {
                Subject::Catalog => Error::of(
                    ErrorKind::Busy,
                    "other changes of pools and volumes kept conflicting with this one; try again",
                ),
                Subject::Cluster => concurrent_changes(),
            })
        })
    }

    /// Returns `None` after a conflict.
    async fn attempt(
        &self,
        subject: Subject,
        options: Option<&ReviewOptions>,
        change: Change<'_>,
        deadline: Instant,
    ) -> Result<Option<Verdict>, Error> {
        let random = || random_u64().map_err(|error| Error::new(format!("cannot get random bytes: {error}")));
        let state = match subject {
            Subject::Catalog => self.wait_for_current_state().await?,
            // The proposal waits for an election by itself.
            Subject::Cluster => self.consensus.latest(),
        };
        let is_dry_run = options.is_some_and(|it| it.is_dry_run);
        // Storage work waits for the minimum level. A change of the configuration or the members raises the level in its own entry.
        if subject == Subject::Catalog && state.required_level() < MINIMUM_LEVEL && !is_dry_run {
            self.check_no_older_member_is_online(&state)?;
            let id = random()?;
            let mut raise = Edit::new(&state, now(), id);
            raise.raise_level();
            let entry = raise.into_entry(id, self.consensus.node()).expect("the higher level is a change");
            self.propose_transaction(subject, &entry, id, deadline).await?;
            return Ok(None);
        }
        let mut edit = Edit::new(&state, now(), random()?);
        contain(|| change(&mut edit)).map_err(|panic| Error::of(ErrorKind::Failed, panic.to_string()))??;
        let level = edit.level();
        let id = random()?;
        let entry = match options {
            Some(_) => edit.into_reviewed_entry(id, self.consensus.node()),
            None => edit.into_entry(id, self.consensus.node()),
        };
        let Some(entry) = entry else {
            // The health reports a scheduler that fails.
            let verdict = options.and_then(|it| contain(|| promises::review_unchanged(&state, it, now())).ok());
            return Ok(Some(verdict.unwrap_or_default()));
        };
        let verdict = options.map(|options| self.review(&state, &entry, options)).transpose()?.unwrap_or_default();
        self.check_members_support_catalog(&state, level).await?;
        let is_done = is_dry_run
            || !verdict.displaced.is_empty()
            || self.propose_transaction(subject, &entry, id, deadline).await?;
        Ok(is_done.then_some(verdict))
    }

    fn review(&self, state: &ClusterState, entry: &Entry, options: &ReviewOptions) -> Result<Verdict, Error> {
        match contain(|| promises::review(state, entry, options, now())) {
            Ok(verdict) => verdict,
            // The review also plans the current configuration, which an operator must be able to leave. Attachments stay pinned.
            Err(_) if contain(|| self.plan()).is_err() => Ok(Verdict::default()),
            Err(panic) => Err(Error::of(ErrorKind::Failed, panic.to_string())),
        }
    }

    /// Proposes an entry until the local state shows that it was applied or never will be. Returns whether it was.
    async fn propose_transaction(
        &self,
        subject: Subject,
        entry: &Entry,
        id: u64,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let mut may_be_written = false;
        loop {
            let proposed = match subject {
                Subject::Catalog => self.consensus.propose(entry.clone()).await,
                Subject::Cluster => self.propose_through_elections(entry).await,
            };
            // A member that removes itself may never apply that entry.
            let is_confirmed = subject == Subject::Cluster && proposed == Ok(Ok(()));
            match proposed {
                Err(error @ ProposeError::Unknown(_)) if subject == Subject::Cluster => {
                    return Err(error.into());
                }
                Ok(_) | Err(ProposeError::Unknown(_)) => may_be_written = true,
                Err(_) if !may_be_written && subject == Subject::Catalog => return Err(no_quorum()),
                Err(error) if !may_be_written => return Err(error.into()),
                Err(_) => {}
            }
            let limit = if is_confirmed { super::proposals::CATCH_UP_TIMEOUT } else { CATCH_UP_TIMEOUT };
            let mut states = self.consensus.state();
            let _ = timeout(limit, async { states.wait_for(|state| !can_apply(state, entry)).await.is_ok() }).await;
            let state = self.consensus.latest();
            if is_confirmed || !can_apply(&state, entry) {
                return Ok(is_confirmed || state.catalog.has_applied(id));
            }
            if self.should_give_up(deadline) {
                return Err(ProposeError::Unknown("this node has lost its leader".into()).into());
            }
        }
    }

    /// The cluster state, if this member has quorum and has applied the start of its own daemon. Otherwise the state may be an old one
    /// that was replayed from the local log.
    #[must_use]
    pub fn current_state(&self) -> Option<Arc<ClusterState>> {
        let state = self.consensus.latest();
        let has_quorum = self.consensus.has_quorum().current();
        (has_quorum && state.start_of(self.consensus.node()) == Some(self.consensus.incarnation())).then_some(state)
    }

    /// A stopped manager gets no further state, and a caller that waited would keep its tasks running beside the next manager's.
    fn should_give_up(&self, deadline: Instant) -> bool {
        self.is_stopped.current() || Instant::now() >= deadline
    }

    pub(super) async fn wait_for_current_state(&self) -> Result<Arc<ClusterState>, Error> {
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        loop {
            match self.current_state() {
                Some(state) => return Ok(state),
                None if self.should_give_up(deadline) => return Err(no_quorum()),
                None => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Returns the current state if the catalog can be changed. A command calls this before it asks other nodes about their disks.
    ///
    /// # Errors
    /// There is no quorum.
    pub fn writable_state(&self) -> Boxed<'_, Result<Arc<ClusterState>, Error>> {
        Box::pin(async move {
            let state = self.wait_for_current_state().await?;
            let catalog = &state.catalog;
            let is_unused = catalog.next_slot == 0 && catalog.volumes.is_empty() && catalog.pools.is_empty();
            if is_unused { self.wait_for_joined_nodes().await } else { Ok(state) }
        })
    }

    /// Like [`writable_state`](Self::writable_state), but first catches up with the leader. A command that finds nothing to
    /// change commits no transaction, so it would not notice that this member lags.
    ///
    /// # Errors
    /// There is no quorum.
    pub fn caught_up_state(&self) -> Boxed<'_, Result<Arc<ClusterState>, Error>> {
        Box::pin(async move {
            self.writable_state().await?;
            self.catch_up_with_leader().await
        })
    }

    /// Returns the state after this member has caught up with the leader. It does not wait for absent members.
    ///
    /// # Errors
    /// There is no quorum.
    pub fn catch_up_with_leader(&self) -> Boxed<'_, Result<Arc<ClusterState>, Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + UPDATE_WINDOW;
            loop {
                self.wait_for_current_state().await?;
                match self.consensus.propose(Edit::barrier(self.consensus.node())).await {
                    Ok(_) => break,
                    Err(ProposeError::Unknown(_)) if !self.should_give_up(deadline) => sleep(RETRY_DELAY).await,
                    Err(_) => return Err(no_quorum()),
                }
            }
            Ok(self.consensus.latest())
        })
    }
}

pub(super) fn no_quorum() -> Error {
    Error::of(ErrorKind::NoQuorum, "this partition has no quorum, so it cannot make changes").next("quorum status")
}
