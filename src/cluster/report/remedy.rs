//! Suggests the next command for a service that the plan does not start or promote.
//!
//! Invariant: there is a suggestion for every service that will stay stopped, and for every granted volume that no node
//! will serve.
//!
//! `scheduler::explain` explains the placement, and `replica::admin::why` explains problems of a replica.

use super::advice;
use super::advice::AdviceGoal;
use crate::configuration::{Configuration, Role};
use crate::scheduler::effective;
use crate::scheduler::effective::OUT_OF_SYNC_SCORE;
use crate::scheduler::effective::copies::{NO_HOST_NOTE, TOO_FEW_COPIES_NOTE, note_attribute};
use crate::scheduler::planned_stop::STOPPED_ATTRIBUTE;
use crate::status::plan::{Placement, Plan, Reason, Task};
use crate::status::{NodeState, NodeStatus, Status, Timestamp, code};
use shimai_model::advice::Advice;
use shimai_model::shell;

const DATA_LOSS_WARNING: &str = "primary --force discards all data that only other nodes have";

/// The suggested command for the primitive `service`; `None` if the plan needs no intervention.
pub(crate) fn remedy(
    (written, configuration): (&Configuration, &Configuration),
    status: &Status,
    now: Timestamp,
    plan: &Plan,
    service: &str,
) -> Option<Advice> {
    let placements: Vec<&Placement> = plan.placements.iter().filter(|placement| placement.service == service).collect();
    let volume = effective::granted_volumes(configuration).remove(service);
    let is_up = |placement: &&Placement| {
        !placement.after.nodes.is_empty() && (volume.is_none() || placement.after.role == Role::Promoted)
    };
    if !status.has_quorum && (volume.is_some() || !placements.iter().any(is_up)) {
        return Some("shimai quorum explain    (lists the missing members, and how to continue without them)".into());
    }
    if AdviceGoal::Runs.is_met(configuration, plan, service) {
        let fenced = plan.actions.iter().find(|action| action.task == Task::Fence);
        return fenced
            .filter(|_| placements.iter().any(|placement| placement.before != placement.after))
            .map(|it| confirm_command(&it.node));
    }
    if status.nodes.values().any(|node| node.attributes.contains_key(STOPPED_ATTRIBUTE)) {
        return Some("shimai cluster start --all".into());
    }
    if let Some(commands) = advice::search((written, configuration), status, now, service, AdviceGoal::Runs) {
        return Some(match volume.filter(|_| commands.has_group("node") && !commands.clears_failures()) {
            Some(volume) => with_last_resort(commands.bare(), &volume),
            None => commands.advice(None),
        });
    }
    // Something besides those commands is needed.
    if let Some(volume) = volume.as_ref().filter(|_| is_new(status, service) && status.has_quorum)
        && placements.iter().all(|placement| placement.after.nodes.is_empty())
    {
        // `primary --force` is refused until the volume runs somewhere.
        let mut nodes = plan.nodes.iter().map(|(name, _)| name);
        let start = nodes
            .find_map(|node| advice::search((written, configuration), status, now, service, AdviceGoal::RunsOn(node)));
        if let Some(commands) = start {
            let force = format!(
                "then, on the node whose disk is to count: shimai primary --force {volume}",
                volume = shell::quote(volume)
            );
            return Some(commands.bare().note(force).note(DATA_LOSS_WARNING));
        }
        if let Some(advice) = plan.nodes.iter().find_map(|(node, _)| advice::definition_advice(status, volume, node)) {
            return Some(advice);
        }
    }
    let cleanup = || {
        Advice::command(&["resource", "cleanup", service]).condition("after you have fixed the cause of the failure")
    };
    let mut records = status.nodes.values().filter_map(|node| node.history.get(service)).flatten();
    let has_failed = records.any(|record| matches!(record.code, code::NOT_INSTALLED | code::BAD_ARGUMENTS))
        || status.nodes.values().flat_map(|node| &node.failures).any(|it| it.service == service);
    let otherwise = || match has_failed {
        true => cleanup(),
        false => Advice::command(&["constraint", "ref", service])
            .note(format!("to remove the constraints of a move: shimai resource clear {service}")),
    };
    let blocked =
        placements.iter().filter_map(|placement| placement.reason.as_ref()).find(|reason| **reason == Reason::Blocked);
    Some(match blocked.or_else(|| placements.iter().find_map(|placement| placement.reason.as_ref())) {
        Some(Reason::Disabled) => Advice::cluster(&["resource", "enable", service]),
        Some(Reason::FailedTooOften | Reason::Blocked | Reason::FailedForGood) => cleanup(),
        Some(Reason::Unmanaged) => Advice::cluster(&["resource", "manage", service]).note("or end the maintenance"),
        Some(Reason::NotWith(other) | Reason::NotBeside(other) | Reason::Waits(other)) => {
            Advice::command(&["why", other])
        }
        Some(Reason::MayRun(node)) => confirm_command(node),
        Some(Reason::Leftover) => return None,
        _ if configuration.options.is_locked => Advice::cluster(&["service", "unlock"]),
        Some(Reason::NoNode | Reason::EnoughInstances | Reason::NoQuorum) | None => match volume {
            Some(volume) => in_sync_replica_command(status, plan, service, &volume).unwrap_or_else(otherwise),
            None => {
                let present = [NodeState::Standby, NodeState::Maintenance];
                let mut absent =
                    plan.nodes.iter().filter(|(name, state)| !present.contains(state) && !is_gone(status, name));
                absent.find_map(|(name, state)| node_online_command(name, *state)).unwrap_or_else(otherwise)
            }
        },
    })
}

/// Whether no copy of a volume has been declared up to date yet.
fn is_new(status: &Status, service: &str) -> bool {
    let key = format!("master-{service}");
    !status.nodes.values().any(|node| node.attributes.contains_key(&key))
}

/// The command that brings an in-sync copy back into use; `None` if an online node has one.
fn in_sync_replica_command(status: &Status, plan: &Plan, service: &str, volume: &str) -> Option<Advice> {
    let key = format!("master-{service}");

    if is_new(status, service) {
        return Some(
            Advice::force_primary(volume).note("once, on the node whose disk is to count").note(DATA_LOSS_WARNING),
        );
    }
    if let Some(command) = missing_copy_command(status, plan, service) {
        return Some(with_last_resort(command, volume));
    }
    let is_fit = |node: &NodeStatus| node.attributes.get(&key).is_some_and(|score| score != OUT_OF_SYNC_SCORE);
    let fit = plan.nodes.iter().filter(|(name, _)| status.nodes.get(name).is_some_and(is_fit));
    let (gone, fit): (Vec<_>, Vec<_>) = fit.partition(|(name, _)| is_gone(status, name));
    if fit.is_empty() && !gone.is_empty() {
        return Some(with_last_resort("shimai node list".into(), volume));
    }
    let options: Vec<Advice> =
        fit.into_iter().map(|(name, state)| node_online_command(name, *state)).collect::<Option<_>>()?;
    let option = options.into_iter().next();
    let option = option.unwrap_or_else(|| {
        Advice::command(&["why", volume]).at("on the node that `shimai status` lists as up to date")
    });
    Some(with_last_resort(option, volume))
}

/// The command that brings a host back, if a multi-copy volume is not promoted because too few copies are online.
fn missing_copy_command(status: &Status, plan: &Plan, service: &str) -> Option<Advice> {
    let key = note_attribute(service);
    let has_note = |node: &NodeStatus, note: &str| node.attributes.get(&key).is_some_and(|found| found == note);
    if !status.nodes.values().any(|node| node.is_member && has_note(node, TOO_FEW_COPIES_NOTE)) {
        return None;
    }
    let is_offline_host = |node: &NodeStatus| !node.is_member && !has_note(node, NO_HOST_NOTE);
    let mut hosts = plan
        .nodes
        .iter()
        .filter(|(name, _)| status.nodes.get(name).is_some_and(is_offline_host) && !is_gone(status, name));
    hosts.find_map(|(name, state)| node_online_command(name, *state))
}

fn is_gone(status: &Status, node: &str) -> bool {
    status.nodes.get(node).is_some_and(|node| node.attributes.contains_key(effective::GONE_ATTRIBUTE))
}

/// Adds what to do if no copy that `advice` could bring back exists any more.
fn with_last_resort(advice: Advice, volume: &str) -> Advice {
    let force = format!(
        "only if every up-to-date copy is lost for good: shimai primary --force {volume}",
        volume = shell::quote(volume)
    );
    advice.note(force).note(DATA_LOSS_WARNING)
}

/// The command that lets a node in `state` run services again; `None` if it is online.
fn node_online_command(name: &str, state: NodeState) -> Option<Advice> {
    match state {
        NodeState::Online => None,
        NodeState::Standby => Some(Advice::cluster(&["node", "unstandby", name])),
        NodeState::Maintenance => Some(Advice::cluster(&["node", "unmaintenance", name])),
        _ => Some(Advice::from("shimai cluster status").note(format!("{name} is {state}: start shimaid there"))),
    }
}

/// The command that confirms that a node is off, with its condition.
#[must_use]
pub fn confirm_command(node: &str) -> Advice {
    Advice::command(&["stonith", "confirm", node]).condition("only if you are certain that the node is off")
}

/// The advice for a node that does not reply.
pub(super) fn start_daemon(node: &str) -> Advice {
    Advice::from("systemctl start shimaid").on(node).note("if it runs there, check the network")
}
