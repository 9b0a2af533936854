//! One request for a change while its handler runs: commits it, and collects the reply.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use shimai_api::{Action, Change, ChangeOptions, ErrorKind, Id, Note, Warning};
use shimai_cluster::catalog::promises::{ReviewOptions, Verdict};
use shimai_cluster::catalog::{CATALOG_LEVEL, Edit, Goal, Submission, request_outcome};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_manager::{Manager, SupportedLevel, export_tls};
use shimai_model::Error;
use shimai_watch::storage_view::{self, operation_view, volume_view};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::consent::{self, Agreement};
use super::places::{self, Inspections};
use crate::host::membership;
use crate::host::reply_sink::ReplySink;
use crate::node::Node;
use crate::service::FailedRequest;
use crate::service::dry_runs::effect_views;

/// What every handler of a change gets.
pub(super) struct Context {
    pub(super) node: Arc<Node>,
    /// The sink for progress reports.
    pub(super) out: Arc<ReplySink>,
    pub(super) submission: Submission,
    pub(super) options: ChangeOptions,
    agreement: Agreement,
    review: ReviewOptions,
    result: Mutex<Collected>,
    detached: Notify,
}

#[derive(Default)]
struct Collected {
    change: Change,
    /// The warnings so far that the request's agreement does not cover.
    harms: Vec<Warning>,
    /// Whether the request was refused for `harms`.
    lacks_consent: bool,
    is_admitted: bool,
    /// The id of the request's record in the catalog.
    record: Option<u64>,
    /// The result of a dry run's review.
    verdict: Verdict,
}

impl Context {
    pub(super) fn new(
        node: &Arc<Node>,
        out: &Arc<ReplySink>,
        submission: Submission,
        options: ChangeOptions,
        agreement: Agreement,
    ) -> Arc<Self> {
        let node = Arc::clone(node);
        let out = Arc::clone(out);
        let mut review = ReviewOptions::with(agreement.breaches);
        review.is_dry_run = options.dry_run;
        Arc::new(Self {
            node,
            out,
            submission,
            options,
            agreement,
            review,
            result: Mutex::default(),
            detached: Notify::new(),
        })
    }

    pub(super) async fn manager(&self) -> Result<Arc<Manager>, Error> {
        membership::manager(&self.node).await
    }

    /// Runs `plan` and its review without committing anything, so that a refusal comes before any node is asked or changed.
    pub(super) fn rehearse<T>(
        &self,
        state: &ClusterState,
        plan: impl FnOnce(&mut Edit<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut edit = Edit::new(state, Timestamp(shimai_io::clock::time_of_day().as_secs()), 0);
        let value = plan(&mut edit)?;
        edit.review(self.review.consent).map(|_| value)
    }

    /// Pauses before the next attempt of a check that was first tried at `since`, if its error can pass.
    pub(super) async fn wait_if_transient(&self, error: Error, since: Instant) -> Result<(), Error> {
        match self.review.gives_up_after(since.elapsed()) {
            true => Err(error),
            false => Manager::wait_if_transient(error, since).await,
        }
    }

    /// Commits what `plan` changes. The first commit of a request also checks its key, its ids and its consent, and records it as an
    /// operation that ends at `goal`. A caller that does not wait gets its reply then, and the handler is dropped.
    ///
    /// In a dry run, it never returns success: the handler is dropped after the review. A handler therefore has to skip only what it
    /// changes before its first commit.
    pub(super) async fn commit<T: Send>(
        &self,
        goal: Goal,
        mut plan: impl FnMut(&mut Edit<'_>) -> Result<T, Error> + Send,
    ) -> Result<T, Error> {
        let mut value = None;
        self.commit_any(goal, &mut |edit: &mut Edit<'_>| plan(edit).map(|result| value = Some(result))).await?;
        Ok(value.expect("the plan has succeeded"))
    }

    async fn commit_any(&self, goal: Goal, plan: Plan<'_>) -> Result<(), Error> {
        let manager = self.manager().await?;
        let is_admitted = self.is_admitted();
        // The level cannot be raised while a member is down, so each command raises it as far as possible.
        let is_raisable = manager.consensus().latest().required_level() < CATALOG_LEVEL;
        let level = match is_raisable && manager.missing().is_empty() {
            true => manager.supported_level().await,
            false => SupportedLevel::default(),
        };
        let mut plan = |edit: &mut Edit<'_>| {
            level.require(edit);
            plan(edit)
        };
        let ((has_changes, record), verdict) = match is_admitted {
            true => {
                let change = |edit: &mut Edit<'_>| plan(edit).map(|()| (edit.has_changes(), None));
                manager.commit(&self.review, change).await?
            }
            false => self.admit(&manager, &goal, &mut plan).await?,
        };
        verdict.warnings.iter().for_each(|breach| self.report(Warning::BrokenPromise { breach: breach.clone() }));
        self.result.lock().change.changed |= has_changes;
        if self.options.dry_run {
            self.result.lock().verdict = verdict;
            self.detached.notify_one();
            return std::future::pending().await;
        }
        let mut result = self.result.lock();
        (result.is_admitted, result.record) = (true, result.record.or(record));
        if record.is_some() && goal != Goal::Saved && self.options.no_wait {
            self.detached.notify_one();
        }
        Ok(())
    }

    /// Makes the first commit of a request, unless that would do harm without consent. Returns whether it has changed anything, and
    /// the id of the request's record.
    async fn admit(
        &self,
        manager: &Arc<Manager>,
        goal: &Goal,
        mut plan: Plan<'_>,
    ) -> Result<((bool, Option<u64>), Verdict), Error> {
        let mut inspections = Inspections::default();
        loop {
            // The places of a plan that was held back.
            let mut held_back = None;
            let mut accepted = Vec::new();
            let change = |edit: &mut Edit<'_>| {
                let planned = self.submission.plan(edit, goal, &mut plan)?;
                let places = places::added_by(edit);
                let is_covered = |harms: &Vec<Warning>| harms.iter().all(|it| self.agreement.covers(it));
                let harms =
                    inspections.harms(&places).filter(|harms| is_covered(harms) && self.result.lock().harms.is_empty());
                let Some(harms) = harms else {
                    held_back = Some(places);
                    // The loop replaces this error.
                    return Err(consent::refusal(&[]));
                };
                accepted = harms;
                Ok((planned.has_changes, planned.record))
            };
            let result = manager.commit(&self.review, change).await;
            let Some(places) = held_back else {
                accepted.into_iter().for_each(|warning| self.warn(warning));
                return result;
            };
            let Some(harms) = inspections.harms(&places) else {
                // The next plan may choose other nodes, so the loop ends when it has inspected those that a plan chooses.
                inspections.inspect(manager, &places).await;
                continue;
            };
            harms.into_iter().for_each(|warning| self.warn(warning));
            // A refusal of the review comes first. `--force` would not lift it, or would lift it without the operator's knowledge.
            let review = self.rehearse(&manager.consensus().latest(), &mut plan);
            review.err().filter(|error| !error.is_transient).map_or(Ok(()), Err)?;
            self.check_consent()?;
        }
    }

    /// Warns of the harms in places that the leader will use later for this request. They come from a plan on trial.
    pub(super) async fn inspect_places(&self, places: &BTreeSet<places::Place>) -> Result<(), Error> {
        let mut inspections = Inspections::default();
        inspections.inspect(&self.manager().await?, places).await;
        inspections.harms(places).into_iter().flatten().for_each(|warning| self.warn(warning));
        Ok(())
    }

    /// Refuses the request for the warnings so far that it does not cover. The first commit does that, so a handler calls this only
    /// before it changes something outside the catalog.
    pub(super) fn check_consent(&self) -> Result<(), Error> {
        let mut result = self.result.lock();
        result.lacks_consent = !result.harms.is_empty();
        if result.lacks_consent { Err(consent::refusal(&result.harms)) } else { Ok(()) }
    }

    /// Makes this request a part of an operation that has a record already.
    pub(super) fn join(&self, record: u64) {
        let mut result = self.result.lock();
        (result.is_admitted, result.record) = (true, Some(record));
    }

    /// Whether the request has passed its first commit, or has joined another.
    pub(super) fn is_admitted(&self) -> bool {
        self.result.lock().is_admitted
    }

    pub(super) fn record(&self) -> Option<u64> {
        self.result.lock().record
    }

    /// Corrects the result of a handler that has seen only a later state than the one in which its request ended.
    pub(super) fn recorded_result(&self, result: Result<(), Error>) -> Result<(), Error> {
        let Some(state) = self.node.try_manager().map(|manager| manager.consensus().latest()) else { return result };
        let record = self.record().and_then(|id| state.catalog.request(id));
        // The handler of a saved request may do more than its record covers.
        let Some(record) = record.filter(|it| it.goal != Goal::Saved) else { return result };
        let is_deleted = record.volume.as_ref().is_some_and(|name| !state.catalog.volumes.contains_key(name));
        match request_outcome(&state, record) {
            Some(Err(recorded)) => Err(recorded),
            Some(Ok(())) if is_deleted || record.goal == Goal::SnapshotReady => Ok(()),
            // An error is about what follows the change, such as a start, or the request is still running.
            _ => result,
        }
    }

    /// Completes when a dry run or a caller that does not wait can get its reply. The latter gets the id of its operation.
    pub(super) async fn until_detached(&self) -> Option<u64> {
        self.detached.notified().await;
        self.record()
    }

    pub(super) fn has_changed(&self) -> bool {
        self.result.lock().change.changed
    }

    /// Overrides what the commits have shown, for a change outside the catalog or a commit that only repeats a check.
    pub(super) fn set_changed(&self, changed: bool) {
        self.result.lock().change.changed = changed;
    }

    pub(super) fn is_forced(&self) -> bool {
        self.agreement.is_forced
    }

    pub(super) fn note(&self, note: Note) {
        self.result.lock().change.notes.push(note.into());
    }

    /// Adds a warning to the reply. One with a harm refuses the request's first commit, unless the request agrees to it.
    pub(super) fn warn(&self, warning: Warning) {
        if !self.agreement.covers(&warning) && !self.result.lock().harms.contains(&warning) {
            self.result.lock().harms.push(warning.clone());
        }
        self.report(warning);
    }

    /// Adds a warning whose harm the review or an earlier request has accepted.
    pub(super) fn report(&self, warning: Warning) {
        let warnings = &mut self.result.lock().change.warnings;
        if warnings.iter().all(|earlier| earlier.fact != warning) {
            warnings.push(warning.into());
        }
    }

    /// Completes the reply with the views of the objects that `action` concerns.
    pub(super) fn reply(&self, action: &Action, result: Result<(), Error>) -> Result<Change, FailedRequest> {
        let record = self.record();
        if let Err(error) = result {
            let collected = self.result.lock();
            let harms = if collected.lacks_consent { collected.harms.clone() } else { Vec::new() };
            return Err(FailedRequest { error, operation: record.map(Id), harms });
        }
        let mut change = self.result.lock().change.clone();
        if self.options.dry_run {
            let verdict = &self.result.lock().verdict;
            let mut lines = verdict.dry_run_lines(change.changed);
            let is_restart =
                |note: &Note| matches!(note, Note::PrimaryWillMove { .. } | Note::ServicesWillRestart { .. });
            if verdict.effects.is_empty() && change.notes.iter().any(|note| is_restart(&note.fact)) {
                // The review knows only the cluster log, and has found no effect.
                lines.retain(|line| !verdict.effect_lines().contains(line));
            }
            let is_forecast = |note: &Note| {
                use Note as N;
                is_restart(note)
                    || matches!(
                        note,
                        N::NextSnapshotIsCopy { .. } | N::NextSnapshotIsLayer { .. } | N::CopyWillMove { .. }
                    )
            };
            change.notes.retain(|note| is_forecast(&note.fact));
            change.notes.extend(lines.into_iter().map(|line| Note::DryRun { line }.into()));
            change.effects = effect_views(&verdict.effects);
            change.dry_run = true;
            return Ok(change);
        }
        if let Some(state) = self.node.try_manager().map(|manager| manager.consensus().latest()) {
            change.operation = record.and_then(|id| state.catalog.request(id)).map(|it| operation_view(&state, it));
            add_views(&mut change, &state, action);
        }
        if change.export.is_some() {
            let authority = export_tls::read_authority_certificate(&membership::directory(&self.node));
            change.authority = Some(authority.map_err(|error| Error::of(ErrorKind::Failed, error.to_string()))?);
        }
        Ok(change)
    }
}

/// A planning function without its type, so that the commit is compiled once.
type Plan<'a> = &'a mut (dyn FnMut(&mut Edit<'_>) -> Result<(), Error> + Send);

fn add_views(change: &mut Change, state: &ClusterState, action: &Action) {
    if let Action::CreatePool(pool) = action {
        change.pools = storage_view::of(state).pools.into_iter().filter(|it| it.name == pool.name).collect();
    }
    let find = |name: &str| state.catalog.volumes.get_key_value(name);
    let renamed = if let Action::RenameVolume(request) = action { find(&request.new_name) } else { None };
    let Some((name, stored)) = renamed.or_else(|| find(action.volume()?)) else { return };
    let volume = change.volume.insert(volume_view(state, name, stored));
    match action {
        Action::CreateSnapshot(own) => {
            change.snapshot = volume.snapshots.iter().find(|it| it.name == own.snapshot).cloned()
        }
        Action::ExportVolume(own) => change.export = volume.exports.iter().find(|it| it.client == own.client).cloned(),
        Action::SetSchedule(own) => {
            let label = super::schedule::id(own.job, own.name.as_deref()).to_string();
            change.schedule = volume.schedules.iter().find(|it| it.label() == label).cloned();
        }
        _ => {}
    }
}
