//! Removes from a plan the actions that must wait for an operation of an earlier plan.
//!
//! The scheduler does not know the result of an operation in flight, so its decisions are void for every resource that a
//! group or a constraint connects to that operation's. The other actions can run, and so can those that bring a
//! copy of a volume up (`copy_starts`).

use std::collections::BTreeSet;

use super::{OperationKey, copy_starts};
use crate::configuration::dependencies::ResourceIndex;
use crate::configuration::relations::Relations;
use crate::configuration::{Configuration, PlacementStrategy};
use crate::scheduler::effective;
use crate::state::ClusterState;
use crate::status::plan::{Action, Plan, Task};

/// Reduces `plan` to what may run beside `in_flight`, which has the node of each operation. `configuration` is the plan's;
/// the operations are subtracted from its action limits.
pub(crate) fn defer_related(
    plan: &mut Plan,
    configuration: &mut Configuration,
    state: &ClusterState,
    in_flight: &[(String, OperationKey)],
) {
    if in_flight.is_empty() {
        return;
    }
    // With a placement strategy, every resource competes for the capacity that a start takes or a stop frees.
    let must_wait =
        if reduce_limits(configuration, in_flight) && configuration.options.balance == PlacementStrategy::Number {
            related_actions(plan, configuration, state, in_flight)
        } else {
            plan.actions.iter().filter(|action| action.task != Task::Fence).cloned().collect()
        };
    let mut deferred = with_followers(plan, must_wait);
    copy_starts::exempt(&mut deferred, plan, configuration, in_flight);
    plan.retain(|action| !deferred.contains(action));
}

/// The actions whose resources are connected to an operation in flight. Removes those that a hung Secondary makes pointless.
fn related_actions(
    plan: &mut Plan,
    configuration: &Configuration,
    state: &ClusterState,
    in_flight: &[(String, OperationKey)],
) -> BTreeSet<Action> {
    let services = plan.actions.iter().map(|it| &it.service).chain(in_flight.iter().map(|(_, key)| &key.service));
    let relations = relations_of(services.collect(), configuration, state);
    let volumes = effective::granted_volumes(configuration);
    let mut deferred: BTreeSet<Action> = BTreeSet::new();
    for (node, OperationKey { service, operation, .. }) in in_flight {
        let is_own = |action: &Action| action.service == *service && action.node == *node;
        // Grants keep a volume safe whatever a Secondary does, so one that hangs must not delay a failover.
        let is_secondary = volumes.contains_key(service)
            && matches!(operation.as_str(), "start" | "stop")
            && !plan.actions.iter().any(|it| is_own(it) && matches!(it.task, Task::Promote | Task::Demote));
        if is_secondary {
            skip(plan, is_own);
        }
        let related = relations.related_to(service);
        let must_wait = |action: &&Action| match action.task {
            Task::Fence => false,
            Task::Shutdown => action.node == *node,
            _ => related.contains(&action.service) && (!is_secondary || action.node == *node),
        };
        deferred.extend(plan.actions.iter().filter(must_wait).cloned());
    }
    deferred
}

/// Removes actions, together with those that must follow them.
pub(crate) fn defer(plan: &mut Plan, deferred: BTreeSet<Action>) {
    let deferred = with_followers(plan, deferred);
    plan.retain(|action| !deferred.contains(action));
}

/// Adds the actions that must follow one of `deferred`.
fn with_followers(plan: &mut Plan, mut deferred: BTreeSet<Action>) -> BTreeSet<Action> {
    // The actions are in a valid order, so one pass finds all that follow a deferred one.
    plan.order.sort_unstable();
    for (first, then) in &plan.order {
        if deferred.contains(&plan.actions[*first]) && plan.actions[*then].task != Task::Fence {
            deferred.insert(plan.actions[*then].clone());
        }
    }
    deferred
}

/// Subtracts the operations from `batch-limit` and `node-action-limit`. Returns false if they exhaust either.
fn reduce_limits(configuration: &mut Configuration, in_flight: &[(String, OperationKey)]) -> bool {
    let by_node = in_flight.iter().map(|(node, _)| in_flight.iter().filter(|(other, _)| other == node).count());
    let limits = &mut configuration.pace;
    let used = [(&mut limits.actions_max, in_flight.len()), (&mut limits.node_actions_max, by_node.max().unwrap_or(0))];
    used.into_iter().filter(|(limit, _)| **limit > 0).all(|(limit, used)| {
        *limit = limit.saturating_sub(used);
        *limit > 0
    })
}

/// The relations in `configuration`, and for each deleted one of `services` those in the last revision that had it.
fn relations_of(mut services: BTreeSet<&String>, configuration: &Configuration, state: &ClusterState) -> Relations {
    let mut relations = Relations::default().with_all_constraints(configuration);
    for (age, revision) in state.revisions.iter().rev().enumerate() {
        let known = ResourceIndex::of(&revision.configuration);
        let before = services.len();
        services.retain(|id| known.root(id).is_none());
        if age > 0 && services.len() < before {
            relations = relations.with_all_constraints(&effective::compiled(&revision.configuration));
        }
        if services.is_empty() {
            break;
        }
    }
    relations
}

/// Removes actions, and keeps the order between those before and after them.
pub(crate) fn skip(plan: &mut Plan, is_skipped: impl Fn(&Action) -> bool) {
    let skipped: Vec<usize> = (0..plan.actions.len()).filter(|index| is_skipped(&plan.actions[*index])).collect();
    for index in skipped {
        let firsts: Vec<usize> = plan.order.iter().filter(|edge| edge.1 == index).map(|edge| edge.0).collect();
        let thens: Vec<usize> = plan.order.iter().filter(|edge| edge.0 == index).map(|edge| edge.1).collect();
        for first in firsts {
            plan.order.extend(thens.iter().map(|then| (first, *then)));
        }
    }
    plan.retain(|action| !is_skipped(action));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SERVICES: &str = "resource create data volume promotable\nresource create web Dummy\n";
    const MOUNT: &str = "resource create files mount volume=data directory=/srv\n";

    /// What is left of a plan that promotes `data` on b, while one operation is in flight.
    fn left(state: &ClusterState, [operation, service, node]: [&str; 3]) -> Vec<String> {
        let actions = [
            (Task::Stop, "data", "a"),
            (Task::Promote, "data", "b"),
            (Task::Start, "web", "b"),
            (Task::Shutdown, "", "a"),
        ];
        let actions = actions.map(|(task, service, node)| Action { service: service.into(), task, node: node.into() });
        let mut plan = Plan { actions: actions.into(), order: vec![(0, 1), (0, 3)], ..Plan::default() };
        let key = OperationKey { service: service.into(), operation: operation.into(), interval: Duration::ZERO };
        defer_related(&mut plan, &mut effective::configuration(state), state, &[(node.into(), key)]);
        plan.actions.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_related_resources_wait_even_if_the_busy_one_was_deleted() {
        let mut state = effective::tests::state(&format!("{SERVICES}{MOUNT}"));
        assert_eq!(left(&state, ["start", "web", "a"]), ["stop data on a", "promote data on b"]);
        assert_eq!(left(&state, ["stop", "files", "b"]), ["start web on b"]);
        state.revisions.extend(effective::tests::state(SERVICES).revisions);
        assert_eq!(left(&state, ["stop", "files", "b"]), ["start web on b"]);
    }

    #[test]
    fn hung_secondary_delays_only_its_own_promotion() {
        let state = effective::tests::state(SERVICES);
        assert_eq!(left(&state, ["stop", "data", "a"]), ["promote data on b", "start web on b"]);
        assert_eq!(left(&state, ["start", "data", "b"]), ["start web on b"]);
        assert_eq!(left(&state, ["demote", "data", "a"]), ["start web on b"]);
    }

    #[test]
    fn everything_waits_for_capacity_or_an_exhausted_action_limit() {
        for (property, count) in [("batch-limit=2", 2), ("batch-limit=1", 0), ("placement-strategy=balanced", 0)] {
            let state = effective::tests::state(&format!("{SERVICES}property set {property}"));
            assert_eq!(left(&state, ["start", "web", "a"]).len(), count, "{property}");
        }
    }
}
