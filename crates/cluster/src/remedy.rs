//! Suggests the next command for a service that the plan does not start or promote.
//!
//! Invariant: there is a suggestion for every service that will stay stopped, and for every granted volume that no node
//! will serve.
//!
//! `round::account` explains the placement, and `replica::why` explains problems of a replica.

use super::advice::{self, Goal};
use super::configuration::{Configuration, Role};
use super::effective::{self, LACKING};
use super::plan::{Fate, Plan, Reason, Task};
use super::status::{Moment, NodeStatus, Status, code};

const LOSS: &str = "primary --force discards all data that only the other node has";

/// The suggested command for the primitive `service`; `None` if the plan needs no intervention.
pub(super) fn remedy(
    (written, configuration): (&Configuration, &Configuration),
    status: &Status,
    now: Moment,
    plan: &Plan,
    service: &str,
) -> Option<String> {
    let fates: Vec<&Fate> = plan.fates.iter().filter(|fate| fate.service == service).collect();
    let volume = effective::granted_volumes(configuration).remove(service);
    let is_up = |fate: &&Fate| !fate.after.nodes.is_empty() && (volume.is_none() || fate.after.role == Role::Promoted);
    if !status.has_quorum && (volume.is_some() || !fates.iter().any(is_up)) {
        return Some("shimai quorum explain    (lists the missing members, and how to continue without them)".into());
    }
    if Goal::Runs.is_met(configuration, plan, service) {
        let fenced = plan.actions.iter().find(|action| action.task == Task::Fence);
        return fenced.filter(|_| fates.iter().any(|fate| fate.before != fate.after)).map(|it| confirm(&it.node));
    }
    if let Some(commands) = advice::search((written, configuration), status, now, service, Goal::Runs) {
        return Some(match volume.filter(|_| commands.contains("shimai node ") && !commands.ends_with(')')) {
            Some(volume) => with_last_resort(&commands, &volume),
            None => commands,
        });
    }
    // Something besides those commands is needed.
    if let Some(volume) = volume.as_ref().filter(|_| is_new(status, service) && status.has_quorum)
        && fates.iter().all(|fate| fate.after.nodes.is_empty())
    {
        // `primary --force` is refused until the volume runs somewhere.
        let mut nodes = plan.nodes.iter().map(|(name, _)| name);
        let start =
            nodes.find_map(|node| advice::search((written, configuration), status, now, service, Goal::RunsOn(node)));
        if let Some(commands) = start {
            let commands = commands.split("    ").next().unwrap_or_default();
            return Some(format!(
                "{commands}    (then, on the node whose disk is to count: shimai primary --force {volume}; {LOSS})"
            ));
        }
        if let Some(advice) = plan.nodes.iter().find_map(|(node, _)| advice::define(status, volume, node)) {
            return Some(advice);
        }
    }
    let cleanup = || format!("shimai resource cleanup {service}    (after you have fixed the cause of the failure)");
    let mut records = status.nodes.values().filter_map(|node| node.history.get(service)).flatten();
    let has_failed = records.any(|record| matches!(record.code, code::NOT_INSTALLED | code::BAD_ARGUMENTS))
        || status.nodes.values().flat_map(|node| &node.failures).any(|it| it.service == service);
    let otherwise = || match has_failed {
        true => cleanup(),
        false => format!(
            "shimai constraint ref {service}    (to remove the constraints of a move: shimai resource clear \
             {service})"
        ),
    };
    let blocked = fates.iter().filter_map(|fate| fate.reason.as_ref()).find(|reason| **reason == Reason::Blocked);
    Some(match blocked.or_else(|| fates.iter().find_map(|fate| fate.reason.as_ref())) {
        Some(Reason::Disabled) => format!("shimai resource enable {service}"),
        Some(Reason::FailedTooOften | Reason::Blocked | Reason::FailedForGood) => cleanup(),
        Some(Reason::Unmanaged) => format!("shimai resource manage {service}    (or end the maintenance)"),
        Some(Reason::NotWith(other) | Reason::NotBeside(other) | Reason::Waits(other)) => format!("shimai why {other}"),
        Some(Reason::MayRun(node)) => confirm(node),
        Some(Reason::Leftover) => return None,
        _ if configuration.options.is_locked => "shimai service unlock".into(),
        Some(Reason::NoNode | Reason::EnoughInstances | Reason::NoQuorum) | None => match volume {
            Some(volume) => counted_copy(status, plan, service, &volume).unwrap_or_else(otherwise),
            None => {
                let mut absent = plan.nodes.iter().filter(|(_, state)| !["standby", "maintenance"].contains(state));
                absent.find_map(|(name, state)| node_back(name, state)).unwrap_or_else(otherwise)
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
fn counted_copy(status: &Status, plan: &Plan, service: &str, volume: &str) -> Option<String> {
    let key = format!("master-{service}");
    let force = format!("shimai primary --force {volume}");
    if is_new(status, service) {
        return Some(format!("{force}    (once, on the node whose disk is to count; {LOSS})"));
    }
    let is_fit = |node: &NodeStatus| node.attributes.get(&key).is_some_and(|score| score != LACKING);
    let fit = plan.nodes.iter().filter(|(name, _)| status.nodes.get(name).is_some_and(is_fit));
    let ways: Vec<String> = fit.map(|(name, state)| node_back(name, state)).collect::<Option<_>>()?;
    let way = ways.into_iter().next();
    let way =
        way.unwrap_or_else(|| format!("shimai why {volume}    (on the node that `shimai status` lists as up to date)"));
    Some(with_last_resort(&way, volume))
}

/// Adds what to do if the copy that `advice` brings back no longer exists.
fn with_last_resort(advice: &str, volume: &str) -> String {
    format!("{advice}    (only if that copy is lost for good: shimai primary --force {volume}; {LOSS})")
}

/// The command that lets a node in `state` run services again; `None` if it is online.
fn node_back(name: &str, state: &str) -> Option<String> {
    match state {
        "online" => None,
        "standby" => Some(format!("shimai node unstandby {name}")),
        "maintenance" => Some(format!("shimai node unmaintenance {name}")),
        _ => Some(format!("shimai cluster status    ({name} is {state}: start shimaid there)")),
    }
}

fn confirm(node: &str) -> String {
    format!("shimai stonith confirm {node}    (only if you are certain that the node is off)")
}
