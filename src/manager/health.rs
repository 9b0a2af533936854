//! The manager's side of health reports: the verdict, the view without quorum, and advice that the cluster accepts.
//!
//! Not here: computing any of them (`cluster::{health, isolation, advice}`).

use std::cell::Cell;
use std::sync::Arc;

use serde::Serialize;
use tokio::sync::oneshot;

use super::address::AddressConflict;
use super::member::MemberRequest;
use super::panics::{Panicked, contain, or_empty};
use super::status::{has_recent_contact, now};
use super::{Boxed, Manager};
use shimai_cluster::agents::AgentName;
use shimai_cluster::report::advice;
use shimai_cluster::report::health;
use shimai_cluster::report::health::{Health, ReplicaAdvice};
use shimai_cluster::report::isolation::Isolation;
use shimai_cluster::report::overview::Overview;
use shimai_cluster::report::status_text;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::ClusterState;
use shimai_io::clock;
use shimai_io::watched::Watched;
use shimai_model::advice::Advice;
use shimai_model::finding::{Code, Finding};

/// The number of warnings in one report for which the command that starts a copy is searched.
const ADVICE_SEARCHES_MAX: usize = 4;

/// Predicting the loss of each member takes members squared times volumes steps. Beyond this many, only `quorum explain` does it.
const LOSS_PREDICTION_WORK_MAX: usize = 100_000;

impl Manager {
    /// What this member knows, if it has no quorum.
    ///
    /// An election interrupts quorum briefly. For the length of a lease no other node can have taken anything over, so the
    /// replicated state still counts as current.
    pub(super) fn isolation(&self) -> Option<Isolation> {
        let consensus = self.consensus();
        if consensus.has_quorum().current() {
            return None;
        }
        let age = consensus.majority_heard().map(|at| clock::now().since(at));
        let is_stale = age.is_none_or(|age| age >= self.lease_timing().unextended().lease());
        is_stale.then(|| Isolation::new(consensus.node().to_owned(), self.local_results.current(), age))
    }

    /// The health of the cluster, as far as the log shows it. Members that can reach each other compute the same.
    #[must_use]
    pub fn health(&self) -> Health {
        self.health_with(Vec::new(), None)
    }

    /// As [`health`](Self::health), with the warnings that the members have `reported`. It runs the scheduler several
    /// times. So only the first few copies get exact advice, or only those of the resource `focus`.
    #[must_use]
    pub fn health_with(&self, reported: Vec<Finding>, focus: Option<&str>) -> Health {
        contain(|| self.computed_health(reported.clone(), focus)).unwrap_or_else(|Panicked(why)| {
            let failure = Code::SchedulerFailed.finding(
"cluster",
format!("the scheduler has failed: {why}"),
"resources keep running, but none starts, stops or fails over; report this bug, and undo the last change",
"shimai config history",
);
            Health::new(&ClusterState::default(), &self.glance(), [vec![failure], reported].concat())
        })
    }

    fn computed_health(&self, reported: Vec<Finding>, focus: Option<&str>) -> Health {
        let searches = Cell::new(0);
        let advice = |resource: &str, node: &str| {
            let is_wanted =
                focus.map_or(searches.replace(searches.get() + 1) < ADVICE_SEARCHES_MAX, |it| it == resource);
            if is_wanted { self.advice_to_start(resource, node) } else { Some(Advice::command(&["why", resource])) }
        };
        let mut warnings = self.storage_findings(&advice);
        warnings.extend(reported);
        warnings.extend(self.member_warnings());
        let mut overview = self.glance();
        if self.isolation().is_none() {
            let (state, planned) = self.planned();
            overview = overview.without_past_failures(&planned.configuration, &planned.status, now());
            let work = state.members.len().pow(2) * state.catalog.volumes.len();
            let risks = if work <= LOSS_PREDICTION_WORK_MAX { self.loss_risks(&state) } else { Vec::new() };
            warnings.extend(health::of_failover(&state, &planned.configuration, &risks));
            warnings.extend_from_slice(planned.broken_promises.get_or_init(|| health::of_promises(&state, now())));
            warnings.extend(health::of_evacuations(&state));
            warnings.extend(health::of_restores(&state));
            warnings.extend(health::of_schedules(&state, now()));
        }
        let health = Health::new(&self.consensus().latest(), &overview, warnings)
            .with_reviewed_advice(|findings| self.review_findings(findings, focus));
        match self.lost_peer() {
            Some(peer) => health.with_lost_peer(&peer),
            None => health,
        }
    }

    /// The silent member without which this one has no quorum, if `stonith confirm` would let this one continue.
    pub(super) fn lost_peer(&self) -> Option<String> {
        let consensus = self.consensus();
        let is_silent =
            |peer: &String| consensus.members().get(peer).is_some_and(|it| !has_recent_contact(clock::now(), it));
        consensus.other_half().filter(|peer| !consensus.has_quorum().current() && is_silent(peer))
    }

    /// Warnings about replicated resources; none without quorum, because the reports are out of date then.
    #[must_use]
    pub fn storage_findings(&self, advice: ReplicaAdvice<'_>) -> Vec<Finding> {
        if self.isolation().is_some() {
            return Vec::new();
        }
        let (state, configuration, _) = self.plan();
        health::of_storage(&state, &configuration, advice)
    }

    /// Whether the script, plugin or unit of an agent is known to be missing on this node.
    pub fn lacks_agent(&self, agent: AgentName) -> Boxed<'static, bool> {
        let host = Arc::clone(&self.host);
        Box::pin(async move { host.lacks(&agent).await })
    }

    /// The warnings about this node's virtual IPs that another host uses too.
    pub fn address_conflicts(&self) -> Boxed<'static, Vec<Finding>> {
        let node = self.consensus.node().to_owned();
        let (reply, conflicts) = oneshot::channel();
        let _ = self.requests.send(MemberRequest::AddressConflicts { reply });
        let warning = move |AddressConflict { service, address, by }| {
            Code::AddressConflict.finding(
                &service,
                format!("{address} is assigned on {node}, and the host with the MAC address {by} uses it too"),
                "clients may reach that host instead, and no other node can take the address at a failover",
                format!("shimai status    (after removing {address} from that host)"),
            )
        };
        Box::pin(async move { conflicts.await.unwrap_or_default().into_iter().map(warning).collect() })
    }

    /// The warnings about the agent calls on this node that take long.
    pub fn slow_actions(&self) -> Boxed<'static, Vec<Finding>> {
        let (reply, found) = oneshot::channel();
        let _ = self.requests.send(MemberRequest::SlowActions { reply });
        Box::pin(async move { found.await.unwrap_or_default() })
    }

    /// The command that starts a replicated resource on a node; `None` if it runs there or the cluster does not manage it.
    #[must_use]
    pub fn advice_to_start(&self, resource: &str, node: &str) -> Option<Advice> {
        let (state, planned) = self.planned();
        if let Some(command) = health::gone_command(&state, node) {
            return Some(command);
        }
        let configurations = (&effective::written(&state), &*planned.configuration);
        let has_copy = state.catalog.volumes.get(resource).is_some_and(|volume| volume.copies.contains_key(node));
        or_empty(|| {
            advice::start_command(configurations, &planned.status, now(), &planned.plan, (resource, node), has_copy)
        })
    }

    /// The text of `shimai status`: the health, then [`status`](Self::status). With `is_full`, also node attributes, fail
    /// counts, the members with their network paths, and the leader's current actions.
    pub async fn status_report(&self, is_full: bool, health: &Health) -> String {
        let mut sections = vec![health.to_string(), self.status(&[])];
        if is_full {
            if self.isolation().is_none() {
                let state = self.consensus().latest();
                sections.push(status_text::details(&effective::written(&state), &state.status));
            }
            sections.push(self.overview().await.members_and_work());
        }
        sections.join("\n\n")
    }

    /// The output of `cluster status --json`: the overview, the health, and whether the state is current.
    pub async fn status_json(&self, health: Health) -> String {
        #[derive(Serialize)]
        struct Output {
            health: Health,
            is_stale: bool,
            stale_for_s: Option<f64>,
            #[serde(flatten)]
            overview: Overview,
        }
        // First, because it waits for the leader.
        let overview = self.overview().await;
        let isolation = self.isolation();
        let stale_for_s = isolation.as_ref().and_then(Isolation::age).map(|age| age.as_secs_f64());
        let output = Output { health, is_stale: isolation.is_some(), stale_for_s, overview };
        serde_json::to_string_pretty(&output).expect("its keys are strings")
    }
}
