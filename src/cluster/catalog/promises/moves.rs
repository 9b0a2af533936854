//! Compares the plan with what a command is for.
//!
//! Every kind of move states its goal as temporary constraints, which the leader removes when it has nothing left to do. A move
//! that the next plan does not carry out therefore never happens.

use std::collections::{BTreeMap, BTreeSet};

use shimai_model::advice::{Advice, StorageAction};
use shimai_model::warning;

use super::breach::Breach;
use super::planned_state::PlannedState;
use crate::catalog::resources::has_flag;
use crate::catalog::{OperationKind, holder, is_asynchronous, is_in_sync, is_online};
use crate::commands::{WaitGoal, safety};
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Location, Role, tree};
use crate::scheduler::effective;
use crate::scheduler::volume_users::VolumeUse;
use crate::state::ClusterState;
use crate::state::differences::{VerifyDifferences, reported_differences};
use crate::status::NodeState;
use crate::status::plan::{Assignment, Placement, Plan, Task};

/// The breaches of the moves that a new configuration asks for or causes.
pub(super) fn breaches(before: &PlannedState<'_>, after: &PlannedState<'_>) -> Vec<Breach> {
    let mut moves = BTreeMap::<&str, Vec<&Location>>::new();
    for location in new_moves(before.state, after.stored()) {
        moves.entry(&location.service).or_default().push(location);
    }
    let unfinished = moves.into_iter().filter_map(|(service, locations)| {
        let target = locations.iter().find(|it| it.score == Score::ALWAYS);
        let unreached = |reason| Breach::CannotFinish { service: service.into(), reason, remedy: None };
        target
            .and_then(|target| other_site(after.state, after.stored(), target))
            .or_else(|| obstacle(after, service, &locations).map(unreached))
            .or_else(|| undone_move(after, service))
    });
    unfinished
        .chain(promotions_of_differing_copies(before, after))
        .chain(starts_without_storage(before, after))
        .chain(mounts_without_primary(before, after))
        .collect()
}

/// The volumes whose Primary a new configuration moves or stops. A standby is left out, because it must never wait for consent, and so
/// is a volume that the configuration disables or deletes, because the command asks for that stop.
pub(super) fn displaced_primaries(before: &PlannedState<'_>, after: &PlannedState<'_>) -> Vec<String> {
    let mut served = Vec::from_iter(after.state.grants.records().filter_map(|(volume, _)| {
        let node = holder(after.state, volume).filter(|node| !has_flag(after.stored(), node, "standby"))?;
        Some((volume, (after.volume_service(volume)?, node)))
    }));
    for (planned, keeps_role) in [(after, false), (before, true)] {
        if !served.is_empty() {
            let promoted = promotions(planned.plan());
            served.retain(|(_, primary)| promoted.contains(primary) == keeps_role);
        }
    }
    served.retain(|(_, (service, _))| after.is_enabled(service));
    served.into_iter().map(|(volume, _)| volume.to_owned()).collect()
}

/// Each primitive that is promoted at the end of a plan, with its node.
fn promotions(plan: &Plan) -> BTreeSet<(&str, &str)> {
    let mut found = BTreeSet::new();
    for placement in plan.placements.iter().filter(|it| it.after.role == Role::Promoted) {
        let primitive = placement.service.split(':').next().unwrap_or_default();
        found.extend(placement.after.nodes.iter().map(|node| (primitive, node.as_str())));
    }
    found
}

/// The constraints alone do not keep a service with its storage: the scheduler ignores one that others contradict.
fn starts_without_storage(before: &PlannedState<'_>, after: &PlannedState<'_>) -> Vec<Breach> {
    let mut found = Vec::new();
    for (user, storage) in safety::colocated_users(after.stored(), after.uses()) {
        let nodes = |planned: &PlannedState<'_>| {
            let starts = planned.plan().actions.iter().filter(|it| it.task == Task::Start && it.service == user);
            let has_storage = |node: &String| planned.assignments(&storage).any(|it| it.nodes.contains(node));
            Vec::from_iter(starts.map(|it| it.node.clone()).filter(|node| !has_storage(node)))
        };
        found.extend(nodes(after).into_iter().find(|node| !nodes(before).contains(node)).map(|node| {
            Breach::ServiceWithoutStorage(format!(
                "{user} would start on {node} without {storage}, and write to the node's own disk; if it needs the volume, see `shimai constraint ref {storage}`"
            ))
        }));
    }
    found
}

/// The mounts and disks that the new plan leaves on a node which is not the Primary of their volume.
fn mounts_without_primary(before: &PlannedState<'_>, after: &PlannedState<'_>) -> Vec<Breach> {
    let mut found = misplaced_mounts(after);
    if !found.is_empty() {
        found = &found - &misplaced_mounts(before);
    }
    let breach = |(VolumeUse { user, resource, .. }, node): (&VolumeUse, &str)| {
        Breach::ServiceWithoutStorage(format!(
            "{user} would run on {node}, which would not be the Primary of {resource}; if it needs the volume, see `shimai constraint ref {user}`"
        ))
    };
    found.into_iter().map(breach).collect()
}

fn misplaced_mounts<'a>(planned: &'a PlannedState<'_>) -> BTreeSet<(&'a VolumeUse, &'a str)> {
    let mut found = BTreeSet::new();
    if planned.uses().is_empty() {
        return found;
    }
    let mut assignments = BTreeMap::<&str, Vec<&Assignment>>::new();
    for placement in &planned.plan().placements {
        assignments.entry(placement.service.split(':').next().unwrap_or_default()).or_default().push(&placement.after);
    }
    let of = |service: &str| assignments.get(service).into_iter().flatten();
    for used in planned.uses() {
        let Some(volume) = planned.volume_service(&used.resource) else { continue };
        let is_primary = |node: &String| of(volume).any(|it| it.role == Role::Promoted && it.nodes.contains(node));
        let nodes = of(&used.user).flat_map(|it| &it.nodes).filter(|node| !is_primary(node));
        found.extend(nodes.map(|node| (used, node.as_str())));
    }
    found
}

/// The replacements of a Primary's disk that a change begins, and after which no other node may be promoted. Only a Primary fills
/// the new disk, so the volume would stay without one.
pub(super) fn replacements_without_primary(before: &PlannedState<'_>, after: &ClusterState) -> Vec<Breach> {
    let mut found = Vec::new();
    for (name, volume) in &after.catalog.volumes {
        let is_idle = || before.state.catalog.volumes.get(name).is_some_and(|it| it.operation.is_none());
        if let Some(operation) = volume.operation.as_ref().filter(|it| it.kind == OperationKind::Replace && is_idle())
            && let Some(node) = holder(after, name)
            && operation.nodes.get(node).is_some_and(|it| it.new_disk.is_some())
            && !before.has_primary_without(name, node)
            && before.has_primary(name)
        {
            let reason =
                format!("cannot replace the disk of {name} on {node}: no other node may become Primary and fill it");
            found.push(Breach::CannotFinish { service: name.clone(), reason, remedy: None });
        }
    }
    found
}

/// The operations that a change begins, and that would stop a copy which `service lock` then keeps from starting again.
pub(super) fn locked_operations(before: &ClusterState, after: &ClusterState) -> Vec<Breach> {
    let is_locked = after.configuration().is_some_and(|it| it.options.is_locked);
    let mut found = Vec::new();
    for (name, volume) in after.catalog.volumes.iter().filter(|_| is_locked) {
        let earlier = before.catalog.volumes.get(name).map(|it| it.operation.as_ref().map(|it| it.id));
        if let Some(operation) = volume.operation.as_ref().filter(|it| earlier.is_some_and(|id| id != Some(it.id)))
            && !matches!(operation.kind, OperationKind::Delete { .. } | OperationKind::Grow)
            && volume.hosts().any(|(node, _)| operation.nodes.contains_key(node))
        {
            let reason = format!("{name} would stop and not start again, because services are locked");
            let remedy = Some(Advice::cluster(&["service", "unlock"]));
            found.push(Breach::CannotFinish { service: name.clone(), reason, remedy });
        }
    }
    found
}

fn new_moves<'a>(before: &ClusterState, after: &'a Configuration) -> Vec<&'a Location> {
    let is_known = |location: &Location| before.configuration().is_some_and(|it| it.locations.contains(location));
    after.locations.iter().filter(|it| it.is_temporary && !is_known(it)).collect()
}

/// Why the plan does not move a service as its constraints say. `None` if it does.
fn obstacle(after: &PlannedState<'_>, service: &str, locations: &[&Location]) -> Option<String> {
    let target = locations.iter().find(|it| it.score == Score::ALWAYS);

    let is_role = moves_role(after, service);
    let placements = placements_of(after, after.plan(), service);
    let nodes = nodes_of(placements.iter().map(|it| &it.after), is_role);
    let is_banned = |node: &&String| locations.iter().any(|it| it.score == Score::NEVER && it.node == **node);
    let is_reached = match target {
        Some(target) => nodes.contains(&&target.node),
        None => !nodes.is_empty() && !nodes.iter().any(is_banned),
    };
    if is_reached {
        let is_stopped = |it: &&&Placement| !it.before.nodes.is_empty() && it.after.nodes.is_empty();
        let stopped = placements.iter().filter(|_| !is_role).find(is_stopped)?;
        return Some(format!("cannot move {service}: {} would stop, and run nowhere", stopped.service));
    }
    let reason = placements.iter().find_map(|it| it.reason.as_ref());
    let target = target.map(|it| &it.node);
    if let Some((target, state)) =
        after.plan().nodes.iter().find(|(node, it)| Some(node) == target && *it != NodeState::Online)
        && is_online(after.state, target)
    {
        return Some(format!("cannot move {service} to {target}, whose state is {state}"));
    }
    Some(match (target, nodes.first(), reason) {
        (Some(target), ..) if !is_online(after.state, target) => {
            format!("cannot move {service} to {target}, which is offline")
        }
        (Some(target), Some(node), _) => format!("cannot move {service} to {target}: it would run on {node}"),
        (Some(target), None, Some(reason)) => format!("cannot move {service} to {target}: {reason}"),
        (Some(target), None, None) => format!("cannot move {service} to {target}: it would run nowhere"),
        (None, Some(node), _) => format!("cannot move {service}: it would stay on {node}"),
        (None, None, _) => format!("cannot move {service}: no other node can run it"),
    })
}

/// The breach of a move that the plan carries out, if the service leaves its new node when the temporary constraints are gone.
fn undone_move(after: &PlannedState<'_>, service: &str) -> Option<Breach> {
    let is_role = moves_role(after, service);
    let placements = placements_of(after, after.plan(), service);
    let nodes = nodes_of(placements.iter().map(|it| &it.after), is_role);
    let earlier = nodes_of(placements.iter().map(|it| &it.before), is_role);
    let next = earlier.iter().any(|node| !nodes.contains(node)).then(|| after.plan_after_moves())?;
    let later = nodes_of(placements_of(after, &next, service).into_iter().map(|it| &it.after), is_role);
    let preferred = later.into_iter().find(|node| !nodes.contains(node))?.clone();
    Some(Breach::MoveUndone { service: service.into(), is_role, node: (*nodes.first()?).clone(), preferred })
}

/// Only the role of a promotable clone can move, because its instances run on every node anyway.
fn moves_role(planned: &PlannedState<'_>, service: &str) -> bool {
    tree::find(&planned.stored().services, service).is_some_and(|it| it.meta.is_promotable == Some(true))
}

fn placements_of<'a>(planned: &PlannedState<'_>, plan: &'a Plan, service: &str) -> Vec<&'a Placement> {
    let primitives = effective::primitives(planned.stored(), service);
    plan.placements.iter().filter(|it| primitives.iter().any(|id| is_of(it, id))).collect()
}

fn nodes_of<'a>(assignments: impl Iterator<Item = &'a Assignment>, is_role: bool) -> Vec<&'a String> {
    assignments.filter(|it| !is_role || it.role == Role::Promoted).flat_map(|it| &it.nodes).collect()
}

fn is_of(placement: &Placement, primitive: &str) -> bool {
    placement.service.split(':').next() == Some(primitive)
}

/// The breach of a move that would promote a host outside the serving site.
fn other_site(state: &ClusterState, after: &Configuration, target: &Location) -> Option<Breach> {
    let is_moved = |service: &str| tree::root(&after.services, service).is_some_and(|root| root.id == target.service);
    let (_, name) = effective::granted_volumes(after).into_iter().find(|(service, _)| is_moved(service))?;
    let node = &target.node;
    (is_asynchronous(state, &name, node) && !is_in_sync(state, &name, node)).then(|| Breach::CannotFinish {
        service: target.service.clone(),
        reason: format!("cannot move {name} to {node}, which is outside the serving site"),
        remedy: Some(StorageAction::MoveSite { volume: name, node: node.clone() }.into()),
    })
}

fn promotions_of_differing_copies(before: &PlannedState<'_>, after: &PlannedState<'_>) -> Vec<Breach> {
    let mut found = Vec::new();
    for (service, resource) in effective::volumes(after.stored()) {
        let Some(kib) = reported_differences(&after.state.status, &resource).map(VerifyDifferences::kib).max() else {
            continue;
        };
        let promoted = |planned: &PlannedState<'_>, side: fn(&Placement) -> &Assignment| {
            let mut assignments = planned.plan().placements.iter().filter(|it| is_of(it, &service)).map(side);
            assignments.find(|it| it.role == Role::Promoted).and_then(|it| it.nodes.first().cloned())
        };
        let from = promoted(after, |it| &it.before).or_else(|| holder(after.state, &resource).map(str::to_owned));
        let Some((from, to)) = from.zip(promoted(after, |it| &it.after)) else { continue };
        // A failover that is under way is not the change's doing.
        if from != to && promoted(before, |it| &it.after).as_ref() != Some(&to) {
            found.push(Breach::DifferingCopyPromoted(format!(
                "this would move {resource} from {from} to {to}, whose copy differs in {kib} KiB. See `shimai differences {resource}` and repair it first, or repeat with --force"
            )));
        }
    }
    found
}

/// Why the plan does not start or stop what a command has switched on or off. The setting stays, so it takes effect when that
/// reason is gone, and the command is not refused. Returns the resource and the warning.
pub(super) fn unreached_goal(goal: &WaitGoal, after: &PlannedState<'_>) -> Option<(String, String)> {
    let unmet = goal.outcome_of_plan(after.written(), after.status(), after.plan()).err()?;
    Some((unmet.service.clone(), warning!(NoEffect, "WARNING: the change has no effect yet: {unmet}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::sample::Sample;

    #[test]
    fn move_to_an_asynchronous_copy_names_move_site() {
        let sample = Sample::with_copies("a b | far", 1, "a b");
        let objection = |node: &str| {
            let arguments = ["resource", "move", "data", node].map(str::to_owned);
            let after = commands::edit(&effective::written(&sample.state), &arguments).unwrap().configuration;
            let target = new_moves(&sample.state, &after).into_iter().find(|it| it.score == Score::ALWAYS)?;
            other_site(&sample.state, &after, target)
        };
        assert_eq!(objection("b"), None);
        let Some(Breach::CannotFinish { remedy, .. }) = objection("far") else { panic!("the move is accepted") };
        assert_eq!(remedy.unwrap().to_string(), "shimai volume move-site data far");
    }
}
