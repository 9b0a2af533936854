//! The sliding window for `max-restarts=3 per=5min`: each failure counts for exactly that time.
//!
//! The scheduler has only a fail count and a threshold, and expires all failures together. So when such a service
//! fails, its count is set to the number of failures in the window that ends then. The members of a group share one
//! window, and an independently recovering branch has its own.

use super::history::is_failure;
use crate::configuration::Configuration;
use crate::configuration::domain::{FailurePolicy, Policy, RecoveryPolicy, RestartLimit};
use crate::configuration::score::Score;
use crate::configuration::tree::{primitives, root};
use crate::status::{NodeStatus, OperationRecord};

/// Sets the fail count from the restart window after a failed monitor. `record` must already be counted, but not yet be
/// in the node's history.
pub(crate) fn update_fail_count(
    configuration: &Configuration,
    node: &mut NodeStatus,
    service: &str,
    record: &OperationRecord,
) {
    let Some(now) = record.at.filter(|_| is_failure(record) && !record.interval.is_zero()) else { return };
    let Some(root) = root(&configuration.services, service) else { return };
    let Some(policy) = configuration.policies.get(&root.id) else { return };
    let Some(RecoveryPolicy::Restart(Some(RestartLimit { per: window, .. }))) = policy.recovery else { return };
    let mut members = primitives(root);
    members.retain(|member| branch(policy, member) == branch(policy, service));
    // Simultaneous failures of several monitors need only one restart, so they count once.
    if !members.iter().filter_map(|member| node.history.get(*member)).any(|records| awaits_recovery(records)) {
        node.restarts.entry(service.to_owned()).or_default().push(now);
    }
    let mut count = Score::ZERO;
    for (_, times) in node.restarts.iter_mut().filter(|(name, _)| members.contains(name.as_str())) {
        times.retain(|at| now.0.saturating_sub(at.0) < window.as_secs());
        count = times.iter().fold(count, |count, _| count + Score::LEAST);
    }
    node.failures.retain(|it| it.service != service || it.interval.is_zero() || it.interval == record.interval);
    for failure in node.failures.iter_mut().filter(|it| it.service == service && it.interval == record.interval) {
        failure.count = count.max(Score::LEAST);
    }
}

fn awaits_recovery(records: &[OperationRecord]) -> bool {
    records.iter().rev().take_while(|record| !record.interval.is_zero()).any(is_failure)
}

/// The root of the independently recovering branch that contains `member`; `None` for the main group.
fn branch<'a>(policy: &'a Policy, member: &'a str) -> Option<&'a str> {
    let mut ancestors = std::iter::successors(Some(member), |member| policy.branches.get(*member)?.parent.as_deref());
    ancestors
        .find(|member| policy.branches.get(*member).is_some_and(|branch| branch.failure_policy != FailurePolicy::Whole))
}
