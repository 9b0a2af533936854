//! Predicts what the loss of a node, or an operator's command, would stop.
//!
//! Predictions are made on request, by the caller's thread. The threads that renew leases never make one.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::Manager;
use super::panics::{contain, or_empty};
use super::status::now;
use parking_lot::Mutex;
use shimai_cluster::catalog::promises::Verdict;
use shimai_cluster::commands::service_control;
use shimai_cluster::commands::{AdminOperation, ClusterCommand, ConfigurationChange, ParsedCommand};
use shimai_cluster::grants::quorum::VoterSet;
use shimai_cluster::report::forecast::{self, LossRisk, PlannedChange};
use shimai_cluster::scheduler::effective;
use shimai_cluster::scheduler::storage_in_use::StopObstacle;
use shimai_cluster::state::ClusterState;
use shimai_io::clock;
use shimai_model::time::Instant;
use shimai_model::warning;
use shimai_pacemaker::foreign;

/// How long the risks of an unchanged state are reused. Rules and failure timeouts depend on the time.
const REUSE_TIME: Duration = Duration::from_secs(30);

/// The latest result of [`forecast::loss_risks`].
#[derive(Debug, Default)]
pub(super) struct RiskCache(Mutex<Option<CachedRisks>>);

#[derive(Debug)]
struct CachedRisks {
    state: Weak<ClusterState>,
    voting: VoterSet,
    at: Instant,
    risks: Vec<LossRisk>,
}

impl Manager {
    /// What the loss of each node would stop. Only one caller computes at a time.
    pub(super) fn loss_risks(&self, state: &Arc<ClusterState>) -> Vec<LossRisk> {
        let voting = self.electorate(state);
        let key = Arc::downgrade(state);
        let mut cache = self.risk_cache.0.lock();
        let at = clock::now();
        cache.take_if(|it| !it.state.ptr_eq(&key) || it.voting != voting || at.since(it.at) > REUSE_TIME);
        let compute =
            || CachedRisks { risks: or_empty(|| forecast::loss_risks(state, &voting, now())), state: key, voting, at };
        cache.get_or_insert_with(compute).risks.clone()
    }

    /// One warning for each group of volumes that a change would stop as a side effect.
    #[must_use]
    pub fn stop_warnings(&self, change: PlannedChange<'_>) -> Vec<String> {
        let state = self.consensus().latest();
        // The change may be the one that lets the scheduler work again.
        contain(|| forecast::stop_warnings(&state, &self.electorate(&state), change, now())).unwrap_or_default()
    }

    /// The [`stop_warnings`](Self::stop_warnings) of an admin command, which is not executed.
    #[must_use]
    pub fn preview(&self, command: &ClusterCommand) -> Vec<String> {
        let state = self.consensus().latest();
        let written = effective::written(&state);
        let changed = match foreign::interpret_typed(&written, &Default::default(), command).map(|it| it.0) {
            Ok(ParsedCommand::Edit(change)) => Some(change.configuration),
            Ok(ParsedCommand::Admin(AdminOperation::Rollback { to })) => {
                state.revisions.iter().find(|it| it.number == to).map(|it| it.configuration.clone())
            }
            Ok(ParsedCommand::Admin(AdminOperation::MoveAway { service, is_lasting, is_for_promoted })) => {
                let status = effective::status(&state, true);
                let ban = (service.as_str(), is_lasting, is_for_promoted);
                service_control::ban_from_current_nodes(&written, &status, now(), ban)
                    .ok()
                    .map(|change| change.configuration)
            }
            _ => None,
        };
        let Some(configuration) = changed else { return Vec::new() };
        let mut change = ConfigurationChange { configuration, ..ConfigurationChange::default() };
        shimai_cluster::catalog::keep_hosts_running(&state.catalog, &mut change);
        self.stop_warnings(PlannedChange::Configure(&change.configuration))
    }

    /// The line with the command that `why` advises for a service that a committed change was to start, and does not.
    pub(super) fn remedy_for_unreached_goal(&self, verdict: &Verdict) -> Option<String> {
        let service = verdict.unstarted_service.as_ref()?;
        let placement = contain(|| self.placement(service)).ok()??;
        Some(format!("next: {}", placement.json["next"].as_str()?))
    }

    /// Begins the output of a change from `before` with the volumes that it stops, and ends it with what it cannot stop or move.
    pub(super) fn announce_stops(&self, before: &ClusterState, change: &mut ConfigurationChange, verdict: &Verdict) {
        let planned = PlannedChange::Configure(&change.configuration);
        let warnings = contain(|| forecast::stop_warnings(before, &self.electorate(before), planned, now()));
        let mut lines = warnings.unwrap_or_default();
        lines.push(std::mem::take(&mut change.sentence));
        change.sentence = lines.join("\n");
        let obstacles = contain(|| {
            let configuration = effective::compiled(&change.configuration);
            let status = self.scheduler_status(before, &configuration);
            StopObstacle::all(&configuration, &status, now())
        });
        let delaying = obstacles.unwrap_or_default().into_iter().filter(|it| it.delays_change);
        let delays = Vec::from_iter(
            delaying.map(|obstacle| warning!(NoEffect, "WARNING: a stop or move cannot proceed: {obstacle}")),
        );
        // An obstacle is the more exact reason.
        change.hints.extend(verdict.unreached_goal.clone().filter(|_| delays.is_empty()));
        change.hints.extend(delays);
    }
}
