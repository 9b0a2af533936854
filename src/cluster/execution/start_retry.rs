//! Retries the failed start of a volume, or of its `mount`, `disk` or `vip`, by clearing the failure after a growing delay.
//!
//! Pacemaker bans a resource from the node until an operator cleans up. For storage the cause is often gone by itself: a
//! pool was mounted late, or a port was still in use. Nothing is stored, so this applies to the volumes of every release.
//!
//! A failed stop of the `mount`, `disk` or `vip` is cleared in the same way. That leaves no history on the node, so the service
//! is probed there, and stopped again if it still runs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::management_modes;
use crate::address::parameters::VipParameters;
use crate::agents::{AgentClass, AgentName, Native};
use crate::catalog;
use crate::configuration::relations::Relations;
use crate::configuration::{Configuration, Meta, Primitive, Role, ServiceKind, tree};
use crate::scheduler::{effective, schedule, volume_users};
use crate::state::ClusterState;
use crate::state::history::{self, Report};
use crate::status::plan::{Action, Plan, Task};
use crate::status::{OperationRecord, Status, Timestamp, code};
use shimai_model::backoff::Backoff;
use shimai_model::time::Instant;

/// The delay before the first retry.
const DELAY_MIN: Duration = Duration::from_secs(5);

/// The delays grow to minutes, because each failed attempt adds timeline events and sends alerts.
const DELAYS: Backoff = Backoff::new(DELAY_MIN, Duration::from_secs(120));

/// A service whose start or stop has failed on a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FailedService {
    pub(crate) service: String,
    pub(crate) node: String,
}

impl FailedService {
    /// The report that lets the scheduler start or stop the service on that node again.
    pub(crate) fn clearance(&self) -> Report {
        Report::Forgiven { node: self.node.clone(), service: self.service.clone() }
    }
}

/// The leader's timers for failed starts and stops.
#[derive(Debug, Default)]
pub(crate) struct RetryTimers {
    /// Since when each recorded failure has waited.
    waiting_since: BTreeMap<FailedService, Instant>,
    /// The delays that have grown. They outlast the cleared failure.
    delays: BTreeMap<FailedService, Backoff>,
    /// The revision and the catalog's placement version for which the delays have grown.
    versions: (u64, u64),
}

impl RetryTimers {
    /// Starts the timers of new failures, and returns the failures whose delay is over.
    pub(crate) fn due(&mut self, now: Instant, state: &ClusterState) -> Vec<FailedService> {
        let versions = (state.revision(), state.catalog.placement_version);
        if std::mem::replace(&mut self.versions, versions) != versions {
            // A rollback or another change may have removed the cause.
            self.delays.clear();
        }
        let before = std::mem::take(&mut self.waiting_since);
        for (node, status) in state.status.nodes.iter().filter(|(_, status)| status.is_member) {
            for failure in status.failures.iter().filter(|it| matches!(it.operation.as_str(), "start" | "stop")) {
                let failed = FailedService { service: failure.service.clone(), node: node.clone() };
                let since = before.get(&failed).copied().unwrap_or(now);
                self.waiting_since.insert(failed, since);
            }
        }
        let due = self.waiting_since.iter().filter(|(failed, since)| now.since(**since) >= self.delay(failed));
        due.map(|(failed, _)| failed.clone()).collect()
    }

    fn delay(&self, failed: &FailedService) -> Duration {
        self.delays.get(failed).map_or(DELAY_MIN, Backoff::delay)
    }

    /// Begins the next, longer delay of a failure that was due.
    pub(crate) fn back_off(&mut self, failed: &FailedService) {
        self.waiting_since.remove(failed);
        self.delays.entry(failed.clone()).or_insert(DELAYS).advance();
    }

    /// Resets the delays when a service has started on any node, or when a promotion may have made a retry possible.
    pub(crate) fn on_result(&mut self, service: &str, record: &OperationRecord) {
        match record.operation.as_str() {
            _ if history::is_failure(record) => {}
            "start" => self.delays.retain(|failed, _| failed.service != service),
            "promote" => self.delays.clear(),
            _ => {}
        }
    }
}

/// Whether failed starts of this service are retried. `configuration` is compiled.
pub(crate) fn is_retried(configuration: &Configuration, service: &str) -> bool {
    let is_storage = effective::granted_volumes(configuration).contains_key(service)
        || used_volume(configuration, service).is_some();
    is_storage && !has_failure_policy(configuration, service)
}

/// The resource of the volume with grants that this service mounts or attaches, or whose virtual IP it is.
fn used_volume(configuration: &Configuration, service: &str) -> Option<String> {
    let mut volumes = effective::granted_volumes(configuration).into_values();
    if virtual_ip(configuration, service).is_some() {
        let dependents = effective::dependents(configuration);
        return volumes.find(|resource| dependents.get(resource).is_some_and(|all| all.iter().any(|it| it == service)));
    }
    let used = volume_users::uses(configuration).into_iter().find(|it| it.user == service)?;
    volumes.find(|resource| *resource == used.resource)
}

fn virtual_ip<'a>(configuration: &'a Configuration, service: &str) -> Option<&'a Primitive> {
    let ServiceKind::Primitive(primitive) = &tree::find(&configuration.services, service)?.kind else { return None };
    (primitive.agent.parse::<AgentName>().ok()?.class == AgentClass::Native(Native::Vip)).then_some(primitive)
}

/// The virtual IPs whose start has failed on a node, by service.
#[must_use]
pub fn failed_addresses(state: &ClusterState, node: &str, date: Timestamp) -> BTreeMap<String, VipParameters> {
    let failures = state.status.nodes.get(node).into_iter().flat_map(|status| &status.failures);
    let address = |service: &String| {
        let configuration = state.configuration()?;
        let primitive = configuration.whole(virtual_ip(configuration, service)?);
        let parameters = configuration.parameters(service, &primitive, &effective::node_attributes(state, node), date);
        Some((service.clone(), VipParameters::parse(&parameters).ok()?))
    };
    failures.filter(|it| it.operation == "start").filter_map(|it| address(&it.service)).collect()
}

/// The report that retries a virtual IP on a node whose link has been back for `link_age`, if that is due.
///
/// Unlike a timed retry it may move the volume, because the cause is known to be gone. The Primary's link gets
/// a few seconds to return too.
#[must_use]
pub fn retry_after_link_return(
    state: &ClusterState,
    (service, node): (&str, &str),
    link_age: Duration,
    date: Timestamp,
) -> Option<Report> {
    let configuration = &effective::configuration(state);
    let status = &effective::status(state, true);
    let check = RetryCheck { state, configuration, status, plan: &schedule(configuration, status, date), date };
    let failed = FailedService { service: service.into(), node: node.into() };
    let is_due = match check.would_move_role(service, node) {
        true => link_age >= DELAY_MIN && check.may_retry(&failed),
        false => !check.select_starts(std::slice::from_ref(&failed)).is_empty(),
    };
    is_due.then(|| failed.clearance())
}

/// Whether the operator has configured what follows a failed start of this service.
fn has_failure_policy(configuration: &Configuration, service: &str) -> bool {
    let services = &configuration.services;
    let sets_policy = |meta: &Meta| meta.failure_timeout.is_some() || meta.migration_threshold.is_some();
    let has_rule = |id: Option<&str>| {
        configuration.meta_rules.iter().any(|rule| rule.service.as_deref() == id && sets_policy(&rule.meta))
    };
    let mut enclosing = std::iter::successors(tree::find(services, service), |it| tree::parent(services, &it.id));
    let has_own = enclosing.any(|it| {
        let has_on_fail = matches!(&it.kind, ServiceKind::Primitive(primitive)
            if primitive.operations.iter().any(|it| it.name == "start" && it.on_fail.is_some()));
        has_on_fail || sets_policy(&configuration.meta_of(it)) || has_rule(Some(it.id.as_str()))
    });
    has_own
        || sets_policy(&configuration.defaults)
        || has_rule(None)
        || configuration.operation_defaults.on_fail.is_some()
        || !configuration.options.is_start_failure_fatal
}

/// The input and the result of a scheduler run, from which the retries are chosen.
pub(crate) struct RetryCheck<'a> {
    pub(crate) state: &'a ClusterState,
    pub(crate) configuration: &'a Configuration,
    pub(crate) status: &'a Status,
    pub(crate) plan: &'a Plan,
    pub(crate) date: Timestamp,
}

impl RetryCheck<'_> {
    /// Returns those of the `due` failures that can be cleared.
    pub(crate) fn select(&self, due: &[FailedService]) -> Vec<FailedService> {
        let mut selected = self.select_starts(due);
        selected.extend(due.iter().filter(|failed| self.may_retry_stop(failed)).cloned());
        selected
    }

    /// Returns the failed starts that can be cleared. The retry of a mount must not stop or demote a related resource.
    /// A copy is retried in any case, because the volume needs it.
    fn select_starts(&self, due: &[FailedService]) -> Vec<FailedService> {
        let mut selected: Vec<FailedService> = due.iter().filter(|failed| self.may_retry(failed)).cloned().collect();
        selected.retain(|failed| !self.would_move_role(&failed.service, &failed.node));
        let is_copy = |failed: &FailedService| used_volume(self.configuration, &failed.service).is_none();
        if selected.iter().all(is_copy) {
            return selected;
        }
        let mut status = self.status.clone();
        for failed in &selected {
            history::apply(&mut status, None, &failed.clearance());
        }
        let mut interruptions = schedule(self.configuration, &status, self.date).actions;
        interruptions.retain(|action| matches!(action.task, Task::Stop | Task::Demote));
        let relations = Relations::default().with_all_constraints(self.configuration);
        selected.retain(|failed| {
            let related = relations.related_to(&failed.service);
            is_copy(failed) || !interruptions.iter().any(|action| related.contains(&action.service))
        });
        selected
    }

    fn may_retry(&self, failed: &FailedService) -> bool {
        self.last_stop(failed).is_some_and(|stop| !history::is_failure(stop))
            && effective::disabled(self.configuration, &failed.service).is_none()
            && self.allows_retries(failed)
    }

    /// A refused stop is not retried, because the services on the mount run again and would be stopped for each attempt.
    fn may_retry_stop(&self, failed: &FailedService) -> bool {
        let is_fencing = |action: &Action| action.task == Task::Fence && action.node == failed.node;
        let has_on_fail = tree::find(&self.configuration.services, &failed.service).is_some_and(|service| {
            matches!(&service.kind, ServiceKind::Primitive(primitive)
                if primitive.operations.iter().any(|it| it.name == "stop" && it.on_fail.is_some()))
        });
        self.last_stop(failed).is_some_and(|stop| history::is_failure(stop) && stop.code != code::BUSY)
            && used_volume(self.configuration, &failed.service).is_some()
            && !has_on_fail
            && !self.plan.actions.iter().any(is_fencing)
            && self.allows_retries(failed)
    }

    fn history(&self, FailedService { service, node }: &FailedService) -> &[OperationRecord] {
        self.status.nodes.get(node).and_then(|status| status.history.get(service)).map_or(&[], Vec::as_slice)
    }

    /// The service's last operation on the node that does not recur, if that is a stop.
    fn last_stop(&self, failed: &FailedService) -> Option<&OperationRecord> {
        self.history(failed).iter().rfind(|it| it.interval.is_zero()).filter(|it| it.operation == "stop")
    }

    fn allows_retries(&self, failed: &FailedService) -> bool {
        let FailedService { service, node } = failed;
        self.history(failed).iter().all(|it| it.code != code::NOT_CONFIGURED)
            && is_retried(self.configuration, service)
            && !management_modes(self.configuration, self.status, node).contains_key(service)
    }

    /// A mount or an address that fails on every node is retried only on the Primary, or each attempt would move that role.
    fn would_move_role(&self, service: &str, node: &str) -> bool {
        let is_running = self.plan.placements.iter().any(|it| it.service == service && it.before.role != Role::Stopped);
        let primary = used_volume(self.configuration, service).and_then(|volume| catalog::holder(self.state, &volume));
        !is_running && primary.is_some_and(|primary| primary != node)
    }
}

#[cfg(test)]
mod tests;
