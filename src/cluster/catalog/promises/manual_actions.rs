//! What an agent's action breaks when an operator runs it without the scheduler.
//!
//! The log does not record such an action, so it is judged by the results that the cluster has of its own actions.

use std::collections::BTreeSet;

use super::breach::Breach;
use super::local::{decide, introduced};
use super::planned_state::{LocalEffect, PlannedState};
use super::results::record_success;
use super::{Consent, Verdict};
use crate::catalog::holder;
use crate::catalog::users::may_run;
use crate::commands::safety::storage_users::{LinkKind, is_address, links};
use crate::configuration::{ServiceKind, tree};
use crate::scheduler::volume_users;
use crate::state::ClusterState;
use crate::state::history::is_failure;
use crate::status::{NodeStatus, code, last_action};
use shimai_model::Error;

pub(super) fn review(
    before: &PlannedState<'_>,
    node: &str,
    service: &str,
    action: &str,
    consent: Consent,
) -> Result<Verdict, Error> {
    match action {
        "start" | "promote" => review_activation(before, node, service, action, consent),
        "stop" | "demote" => review_deactivation(before, node, service, action, consent),
        _ => Ok(Verdict::default()),
    }
}

fn review_activation(
    before: &PlannedState<'_>,
    node: &str,
    service: &str,
    action: &str,
    consent: Consent,
) -> Result<Verdict, Error> {
    let started = with_result(before.state, node, service, action);
    let after = PlannedState::new(&started, before.now);
    let mut found = Vec::from_iter(surplus_instance(before, node, service, action));
    if !is_address(before.stored(), service) {
        let status = before.state.status.nodes.get(node);
        let storage = volume_users::storage(before.compiled());
        for link in links(before.written(), &storage) {
            let is_needed = link.user == service && link.storage != service && link.kind == LinkKind::Colocation;
            if is_needed && !status.is_some_and(|it| works(it, &link.storage)) {
                found.push(Breach::StorageMissing { service: link.user, storage: link.storage, node: node.into() });
            }
        }
    }
    for used in before.uses().iter().filter(|it| it.user == service) {
        found.extend(introduced(before, &after, &used.resource));
    }
    decide(before, &after, found, consent)
}

fn review_deactivation(
    before: &PlannedState<'_>,
    node: &str,
    service: &str,
    action: &str,
    consent: Consent,
) -> Result<Verdict, Error> {
    let Some(status) = before.state.status.nodes.get(node) else { return Ok(Verdict::default()) };
    let is_stop = action == "stop";
    let providers = volume_users::providers(before.stored());
    let Some((volume, _)) = providers.iter().find(|(_, provider)| **provider == service) else {
        let takes_storage = is_stop && volume_users::storage(before.compiled()).contains(service);
        let found = if takes_storage { running_users(before, node, status, service) } else { Vec::new() };
        return decide(before, before, found, consent);
    };
    if !is_stop && !is_promoted(status, service) && holder(before.state, volume) != Some(node) {
        return Ok(Verdict::default());
    }
    let effect = if is_stop { LocalEffect::ReplicaStopped(node.into()) } else { LocalEffect::Demoted(node.into()) };
    let after = before.with(volume, effect);
    let mut found = introduced(before, &after, volume);
    found.extend(running_users(before, node, status, service));
    decide(before, &after, found, consent)
}

/// The breach if other nodes already have as many running or promoted instances as the configuration allows.
fn surplus_instance(planned: &PlannedState<'_>, node: &str, service: &str, action: &str) -> Option<Breach> {
    let is_promotion = action == "promote";
    let root = tree::root(&planned.stored().services, service)?;
    let limit = match root.kind {
        ServiceKind::Clone(_) if is_promotion => root.meta.promoted_max.unwrap_or(1),
        ServiceKind::Clone(_) => root.meta.clone_max?,
        _ => 1,
    };
    // A lost node runs its services until it is fenced.
    let is_unclean = |other: &str| {
        let mut nodes = planned.plan().nodes.iter();
        nodes.any(|(name, state)| name == other && state.is_unclean())
    };
    let mut others = Vec::new();
    for (other, status) in planned.state.status.nodes.iter().filter(|(other, _)| *other != node) {
        let has_instance = if is_promotion { is_promoted(status, service) } else { may_run(status, service) };
        if has_instance && (status.is_member || is_unclean(other)) {
            others.push(other);
        }
    }
    let other = others.first().filter(|_| others.len() >= limit)?;
    Some(Breach::RunsTwice { service: service.into(), node: (*other).clone() })
}

/// A breach for each resource that runs on the node and depends on `storage`.
fn running_users(planned: &PlannedState<'_>, node: &str, status: &NodeStatus, storage: &str) -> Vec<Breach> {
    let users = links(planned.compiled(), &BTreeSet::from([storage])).into_iter().map(|link| link.user);
    users
        .filter(|user| user != storage && may_run(status, user) && !is_address(planned.stored(), user))
        .map(|service| Breach::StorageMissing { service, storage: storage.into(), node: node.into() })
        .collect()
}

/// Whether a resource runs, and its last result is no failure.
fn works(status: &NodeStatus, service: &str) -> bool {
    may_run(status, service) && !status.history.get(service).and_then(|it| it.last()).is_some_and(is_failure)
}

fn is_promoted(status: &NodeStatus, service: &str) -> bool {
    let last = status.history.get(service).and_then(|records| last_action(records));
    last.is_some_and(|it| it.operation == "promote" || [code::PROMOTED, code::FAILED_PROMOTED].contains(&it.code))
}

/// The state in which the cluster has run the action itself.
fn with_result(state: &ClusterState, node: &str, service: &str, action: &str) -> ClusterState {
    let mut changed = state.clone();
    record_success(&mut changed.status, node, service, action);
    changed
}
