//! The actions that bring a copy of a volume up, which never wait for an operation in flight on another instance or resource.
//!
//! A Secondary serves no client, so no result of a service can make its start wrong. Until it has started, the volume lacks a
//! copy. Promotions, demotions and lasting stops wait like any other action.
//!
//! The exception is a volume whose copies the operator has made depend on another resource, such as an encrypted disk.

use std::collections::BTreeSet;

use super::OperationKey;
use crate::configuration::dependencies::ResourceIndex;
use crate::configuration::score::Score;
use crate::configuration::{Configuration, OrderedAction, Role, ServiceKind, tree};
use crate::scheduler::effective;
use crate::status::plan::{Action, Plan, Task};

/// Takes the actions that probe, start, recover or monitor a Secondary out of `deferred`.
pub(super) fn exempt(
    deferred: &mut BTreeSet<Action>,
    plan: &Plan,
    configuration: &Configuration,
    in_flight: &[(String, OperationKey)],
) {
    let volumes = independent_volumes(configuration);
    // The later actions of these copies keep waiting, so each copy's own order holds.
    let mut waiting: BTreeSet<(&str, &str)> =
        in_flight.iter().map(|(node, key)| (key.service.as_str(), node.as_str())).collect();
    let planned: BTreeSet<(&str, &str, Task)> =
        plan.actions.iter().map(|it| (it.service.as_str(), it.node.as_str(), it.task)).collect();
    for (index, action) in plan.actions.iter().enumerate() {
        let service = action.service.as_str();
        let node = action.node.as_str();
        if !volumes.contains(service) || !deferred.contains(action) || waiting.contains(&(service, node)) {
            continue;
        }
        let is_planned = |task| planned.contains(&(service, node, task));
        let is_exempt = match action.task {
            Task::Forgive | Task::Probe | Task::Start => true,
            Task::Monitor(_) => !is_planned(Task::Promote) && !is_planned(Task::Demote),
            // The restart of a failed Secondary. That of a whole volume follows the demotion of its Primary.
            Task::Stop if is_planned(Task::Start) => {
                let firsts = plan.order.iter().filter(|(_, then)| *then == index);
                firsts
                    .map(|(first, _)| &plan.actions[*first])
                    .all(|it| it.task == Task::Probe || !deferred.contains(it))
            }
            _ => false,
        };
        if is_exempt {
            deferred.remove(action);
        } else {
            waiting.insert((service, node));
        }
    }
}

/// The volume services whose unpromoted copies depend on no other resource, by a group, a constraint or their utilization.
fn independent_volumes(configuration: &Configuration) -> BTreeSet<&str> {
    let resources = ResourceIndex::of(configuration);
    let constrained = constrained_resources(configuration).into_iter().filter_map(|id| resources.root(id));
    let constrained: BTreeSet<&str> = constrained.map(|root| root.id.as_str()).collect();
    let clones = configuration.services.iter().filter(|it| effective::is_volume_clone(it));
    let volumes = clones.filter(|it| !constrained.contains(it.id.as_str())).flat_map(tree::children);
    let needs_capacity = |kind: &ServiceKind| matches!(kind, ServiceKind::Primitive(it) if !it.needs.is_empty());
    volumes.filter(|it| !needs_capacity(&it.kind)).map(|it| it.id.as_str()).collect()
}

/// The resources whose start a constraint may tie to another resource. A constraint on the promoted role does not count.
fn constrained_resources(configuration: &Configuration) -> Vec<&String> {
    let mut found = Vec::new();
    for order in &configuration.orders {
        found.extend((order.then_action == OrderedAction::Start).then_some(&order.then));
        found.extend((order.first_action == OrderedAction::Stop && order.is_symmetric).then_some(&order.first));
    }
    for order in &configuration.order_sets {
        let members = order.sets.iter().flat_map(|it| it.set.services.iter().map(move |id| (id, it.action)));
        for (position, (id, action)) in members.enumerate() {
            let follows_another = action == OrderedAction::Stop || action == OrderedAction::Start && position > 0;
            found.extend(follows_another.then_some(id));
        }
    }
    let is_for_copies = |role: Option<Role>| role != Some(Role::Promoted);
    for it in &configuration.colocations {
        found.extend(is_for_copies(it.dependent_role).then_some(&it.dependent));
        found.extend((is_for_copies(it.primary_role) && it.score == Score::NEVER).then_some(&it.primary));
    }
    let sets = configuration.colocation_sets.iter().flat_map(|it| &it.sets);
    found.extend(sets.filter(|(_, role)| is_for_copies(*role)).flat_map(|(set, _)| &set.services));
    found
}
