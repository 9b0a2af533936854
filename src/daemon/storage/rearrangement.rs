//! The leader begins each step of `volume move-pool` and of `volume rebalance`.
//!
//! A step that is refused for good, or undone, fails its request. The command continues from there when it is repeated.
//! Not here: what is due (`catalog::pool_moves`, `catalog::balance`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::promises::{Consent, ReviewOptions};
use shimai_cluster::catalog::{self, Balance, Edit, Goal, HostMove, NewCopy, NodeOffers, RequestRecord};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_io::clock;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use tokio::time::Instant;

use super::probe;
use super::relocation::{TRANSIENT_TIMEOUT, offers_for_move, without_wait};
use super::users::departures;
use super::volumes::definition;

/// The pause after a step that has to wait. Each attempt asks the nodes.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The requests that wait for an obstacle, by id.
#[derive(Default)]
pub(super) struct Rearranger(BTreeMap<u64, Delay>);

#[derive(Clone, Copy)]
struct Delay {
    since: Instant,
    tried_at: Instant,
}

/// The running requests that the leader has to continue.
pub(super) fn requests(state: &ClusterState) -> impl Iterator<Item = &RequestRecord> {
    state.catalog.requests.iter().filter(|it| it.ended.is_none() && matches!(it.goal, Goal::InPool | Goal::Balanced))
}

impl Rearranger {
    pub(super) async fn run_pass(&mut self, manager: &Arc<Manager>, state: &ClusterState) {
        let known = std::mem::take(&mut self.0);
        for record in requests(state) {
            let delay = known.get(&record.id).copied();
            if let Some(delay) = delay.filter(|it| it.tried_at.elapsed() < RETRY_DELAY) {
                self.0.insert(record.id, delay);
                continue;
            }
            let since = delay.map_or_else(Instant::now, |it| it.since);
            let has_lasted = since.elapsed() >= TRANSIENT_TIMEOUT;
            let obstacle = continue_request(manager, state, record, has_lasted).await.err();
            self.0.extend(obstacle.is_some().then(|| (record.id, Delay { since, tried_at: Instant::now() })));
            let obstacle = obstacle.filter(|it| has_lasted || !can_pass(it)).map(|it| it.message);
            if obstacle != record.obstacle {
                update_record(manager, record.id, |it| it.obstacle.clone_from(&obstacle)).await;
            }
        }
    }
}

/// Whether an error usually ends without an operator.
fn can_pass(error: &Error) -> bool {
    error.is_transient
        || matches!(
            error.kind,
            ErrorKind::Busy | ErrorKind::Unavailable | ErrorKind::NoQuorum | ErrorKind::OutcomeUnknown
        )
}

/// Begins the next step if it is due. The error is what the request waits for.
async fn continue_request(
    manager: &Arc<Manager>,
    state: &ClusterState,
    record: &RequestRecord,
    has_waited: bool,
) -> Result<(), Error> {
    let result = match catalog::next_rearrangement(state, record) {
        Some(HostMove::Blocked(obstacle)) => return Err(obstacle),
        Some(HostMove::Running(_)) | None => return Ok(()),
        Some(HostMove::Due) if record.goal == Goal::InPool => move_one_copy(manager, state, record).await,
        Some(HostMove::Due) => balance_once(manager, state, record, has_waited).await,
    };
    match result {
        // A copy that has just started, or a failover, can look like a lasting obstacle.
        Err(error) if can_pass(&error) || !has_waited && error.kind == ErrorKind::Refused => Err(error.transient()),
        Err(error) => end(manager, record.id, Err(error)).await,
        Ok(()) => Ok(()),
    }
}

async fn move_one_copy(manager: &Arc<Manager>, state: &ClusterState, record: &RequestRecord) -> Result<(), Error> {
    let name = record.volume.as_deref().unwrap_or_default();
    let pool = record.object.as_deref().unwrap_or_default();
    let offers = offers_for_pool(manager, state, name, pool).await;
    if let Some(node) = catalog::copies_outside(state, name, pool).first() {
        departures::check_step(manager, record, name, node).await?;
    }
    begin_step(manager, record, |edit| catalog::plan_pool_step(edit, name, pool, &offers)).await
}

async fn balance_once(
    manager: &Arc<Manager>,
    state: &ClusterState,
    record: &RequestRecord,
    has_waited: bool,
) -> Result<(), Error> {
    let found = match find_move(manager, state, &Balance::of(state), &BTreeSet::new()).await {
        Ok(found) => found,
        Err(objections) => {
            let has_moved = record.object.is_some();
            return match objections.iter().find(|it| !has_waited && (can_pass(it) || !has_moved)) {
                Some(objection) => Err(objection.clone().transient()),
                None => end(manager, record.id, refusal(&objections).filter(|_| !has_moved).map_or(Ok(()), Err)).await,
            };
        }
    };
    departures::check_step(manager, record, &found.volume, &found.old).await?;
    let plan = |edit: &mut Edit<'_>| {
        found.plan(edit, &mut Balance::of(edit.state))?;
        let own = edit.catalog.requests.iter_mut().filter(|it| it.id == record.id);
        own.for_each(|it| it.object = Some(found.volume.clone()));
        Ok(edit.volume(&found.volume)?.operation.as_ref().map(|operation| operation.id))
    };
    begin_step(manager, record, plan).await
}

/// Commits a step if it is still due. `plan` returns the id of its operation, whose undo then fails the request.
async fn begin_step(
    manager: &Manager,
    record: &RequestRecord,
    plan: impl Fn(&mut Edit<'_>) -> Result<Option<u64>, Error> + Send + Sync,
) -> Result<(), Error> {
    let step = |edit: &mut Edit<'_>| {
        let current = edit.state.catalog.request(record.id).filter(|it| it.ended.is_none());
        if !matches!(current.and_then(|it| catalog::next_rearrangement(edit.state, it)), Some(HostMove::Due)) {
            return Ok(());
        }
        let work = plan(edit).map_err(without_wait)?;
        edit.catalog.requests.iter_mut().filter(|it| it.id == record.id).for_each(|it| it.work = work);
        Ok(())
    };
    manager.commit(&ReviewOptions::default(), step).await.map(drop)
}

async fn end(manager: &Manager, id: u64, result: Result<(), Error>) -> Result<(), Error> {
    let record = |edit: &mut Edit<'_>| {
        catalog::end_request(edit, id, result.clone());
        Ok(())
    };
    manager.update_catalog(record).await
}

async fn update_record(manager: &Manager, id: u64, change: impl Fn(&mut RequestRecord) + Send + Sync) {
    let record = |edit: &mut Edit<'_>| {
        edit.catalog.requests.iter_mut().filter(|it| it.id == id && it.ended.is_none()).for_each(&change);
        Ok(())
    };
    // The next pass stores it again.
    let _ = manager.update_catalog(record).await;
}

/// Asks the nodes whose copies are outside `pool` for their room in it.
pub(crate) async fn offers_for_pool(
    manager: &Arc<Manager>,
    state: &ClusterState,
    name: &str,
    pool: &str,
) -> NodeOffers {
    let nodes = catalog::copies_outside(state, name, pool);
    probe::offers(manager, state, None, |node| nodes.contains(&node).then(|| pool.to_owned())).await
}

/// The move of a copy that improves the balance, and that has passed the review.
pub(crate) struct BalancingMove {
    pub(crate) volume: String,
    pub(crate) old: String,
    offers: NodeOffers,
}

impl BalancingMove {
    pub(crate) fn plan(&self, edit: &mut Edit<'_>, balance: &mut Balance) -> Result<NewCopy, Error> {
        let new = balance.plan_move(edit, (&self.volume, &self.old), &self.offers)?;
        definition::check_new_host(edit, &self.volume, &new).map(|()| new)
    }
}

/// Finds the next move among the volumes other than `skipped`. The error has the objection to each surplus copy.
pub(crate) async fn find_move(
    manager: &Arc<Manager>,
    state: &ClusterState,
    balance: &Balance,
    skipped: &BTreeSet<String>,
) -> Result<BalancingMove, Vec<Error>> {
    let mut objections = Vec::new();
    for (name, old) in balance.surplus_copies(state).into_iter().filter(|(name, _)| !skipped.contains(*name)) {
        let tried = offers_for_move(manager, state, name, old).await.and_then(|offers| {
            let found = BalancingMove { volume: name.into(), old: old.into(), offers };
            let mut trial = Edit::new(state, Timestamp(clock::time_of_day().as_secs()), 0);
            found.plan(&mut trial, &mut balance.clone())?;
            trial.review(Consent::Plain).map(|_| found)
        });
        match tried {
            Ok(found) => return Ok(found),
            Err(objection) => objections.push(objection),
        }
    }
    Err(objections)
}

/// The most objections in a reply. They usually have one cause.
const OBJECTIONS_MAX: usize = 5;

/// The different messages among the objections of [`find_move`], each in one line.
pub(crate) fn reasons(objections: &[Error]) -> impl Iterator<Item = String> + use<> {
    BTreeSet::from_iter(objections.iter().map(|it| it.message.replace('\n', "; "))).into_iter().take(OBJECTIONS_MAX)
}

/// The error of a request that moves no copy because of these objections. Without any, the copies are even.
pub(crate) fn refusal(objections: &[Error]) -> Option<Error> {
    let advice = objections.first()?.advice.as_deref().cloned().unwrap_or_else(|| "shimai volume list".into());
    let lines = std::iter::once("no copy can move to a node with fewer".to_owned()).chain(reasons(objections));
    Some(Error::new(Vec::from_iter(lines).join("\n")).advise(advice))
}
