//! Service states as `clustat` shows them, and the `clusvcadm` operations that each allows.
//!
//! ```text
//!            enable  disable  stop  relocate  freeze        unfreeze
//! disabled     x                               x
//! stopped      x       x                       x
//! started              x       x      x        x            (also starting and stopping)
//! recovering           x
//! failed               x
//! frozen                                                      x
//! ```

use std::collections::BTreeSet;
use std::fmt;

use super::{ServiceOperation, plan};
use crate::configuration::domain::{Policy, RecoveryPolicy};
use crate::configuration::tree::primitives;
use crate::configuration::{Configuration, Role, Service};
use crate::status::plan::{Placement, Plan, Task};
use crate::status::{OperationRecord, Status, Timestamp};

/// The state of a service, in rgmanager's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    /// The service stays stopped until an operator enables it.
    Disabled,
    /// The service is not running, but may start when the cluster changes.
    Stopped,
    /// The service is starting.
    Starting,
    /// The service is running.
    Started,
    /// The service is stopping.
    Stopping,
    /// The service has failed and is being restarted, on the same node or another.
    Recovering,
    /// The service failed to stop. An operator must check what it still uses.
    Failed,
    /// The service is unmanaged, whether it runs or not.
    Frozen,
}

impl fmt::Display for ServiceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disabled => "disabled",
            Self::Stopped => "stopped",
            Self::Starting => "starting",
            Self::Started => "started",
            Self::Stopping => "stopping",
            Self::Recovering => "recovering",
            Self::Failed => "failed",
            Self::Frozen => "frozen",
        })
    }
}

impl ServiceState {
    /// Whether `operation` is allowed in this state.
    #[must_use]
    pub const fn allows(self, operation: ServiceOperation) -> bool {
        use ServiceOperation::{Disable, Enable, Freeze, Relocate, Stop, Unfreeze};
        match self {
            Self::Disabled => matches!(operation, Enable | Freeze),
            Self::Stopped => matches!(operation, Enable | Disable | Freeze),
            Self::Started | Self::Starting | Self::Stopping => {
                matches!(operation, Disable | Stop | Relocate | Freeze)
            }
            Self::Recovering | Self::Failed => matches!(operation, Disable),
            Self::Frozen => matches!(operation, Unfreeze),
        }
    }
}

/// Computes the rgmanager-style state of a top-level service.
#[must_use]
pub fn state(configuration: &Configuration, status: &Status, now: Timestamp, service: &Service) -> ServiceState {
    let policy = configuration.policies.get(&service.id).cloned().unwrap_or_default();
    let names = primitives(service);
    let is_up = |node: &String| status.nodes.get(node).is_some_and(|node| node.is_member);
    if policy.frozen_on.is_some() {
        return ServiceState::Frozen;
    }
    if records(status, &names).any(|(node, record)| record.operation == "stop" && has_failed(record) && is_up(node)) {
        return ServiceState::Failed;
    }
    let plan = plan(configuration, status, now);
    let placements: Vec<&Placement> =
        plan.placements.iter().filter(|placement| names.contains(placement.service.as_str())).collect();
    let is_running = placements.iter().any(|placement| !placement.before.nodes.is_empty());
    let stops = is_planned(&plan, &names, Task::Stop);
    let starts = is_planned(&plan, &names, Task::Start);
    let has_failure = records(status, &names).any(|(_, record)| has_failed(record));
    let ends = placements.iter().all(|placement| placement.after.nodes.is_empty());
    if is_disabled(configuration, service, &policy) || (ends && has_failure && disables_on_failure(&policy)) {
        return match is_running {
            true => ServiceState::Stopping,
            false if policy.is_paused => ServiceState::Stopped,
            false => ServiceState::Disabled,
        };
    }
    match (stops, starts) {
        (true, true) if has_failure => ServiceState::Recovering,
        (true, false) => ServiceState::Stopping,
        (_, true) => ServiceState::Starting,
        (false, false) if is_running => ServiceState::Started,
        (false, false) => ServiceState::Stopped,
    }
}

fn records<'a>(
    status: &'a Status,
    names: &'a BTreeSet<&str>,
) -> impl Iterator<Item = (&'a String, &'a OperationRecord)> {
    status.nodes.iter().flat_map(move |(node, known)| {
        let own = known.history.iter().filter(|(service, _)| names.contains(service.as_str()));
        own.flat_map(move |(_, records)| records.iter().map(move |record| (node, record)))
    })
}

/// Whether the record is a failure. A probe result never is.
fn has_failed(record: &OperationRecord) -> bool {
    let is_probe = record.operation == "monitor" && record.interval.is_zero();
    !is_probe && (!record.is_answered || record.code != record.expected)
}

fn is_planned(plan: &Plan, names: &BTreeSet<&str>, task: Task) -> bool {
    plan.actions.iter().any(|action| action.task == task && names.contains(action.service.as_str()))
}

/// Whether the recovery policy can disable the service after a failure.
const fn disables_on_failure(policy: &Policy) -> bool {
    matches!(policy.recovery, Some(RecoveryPolicy::Disable | RecoveryPolicy::RestartDisable))
}

fn is_disabled(configuration: &Configuration, service: &Service, policy: &Policy) -> bool {
    let target_role = configuration.meta_of(service).target_role;
    let role = target_role.or(configuration.defaults.target_role);
    let is_autostart_off = policy.starts_itself == Some(false) && target_role.is_none();
    role == Some(Role::Stopped) || policy.is_paused || is_autostart_off
}
