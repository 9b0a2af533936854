//! The warnings about what would not survive the loss of one node.

use super::{Code, Finding};
use crate::catalog::is_online;
use crate::configuration::Configuration;
use crate::fencing::built_in::WATCHDOG_ERROR_ATTRIBUTE;
use crate::fencing::coverage::has_device_for;
use crate::report::forecast::LossRisk;
use crate::scheduler::effective;
use crate::state::ClusterState;
use crate::state::planned_stop::is_cluster_stopped;
use shimai_model::advice::Advice;

/// Warnings about settings that turn failover off, and about the volumes and their services that `risks` endanger.
///
/// Other services can be bound to one node on purpose, so only `quorum explain` lists them.
#[must_use]
pub fn of_failover(state: &ClusterState, configuration: &Configuration, risks: &[LossRisk]) -> Vec<Finding> {
    let mut found = of_settings(state, configuration, risks);
    found.extend(of_watchdogs(state));
    if risks.is_empty() {
        return found;
    }
    let dependents = effective::dependents(configuration);
    for LossRisk { node, volumes, services, .. } in risks {
        let stops = |subject: &str, rule: &str| {
            Code::NoFailover.finding(
                subject,
                format!("it would stop if {node} were lost"),
                rule,
                format!("shimai simulate --fail {node}"),
            )
        };
        // The last copy of a pair has its own warning, unless the resource has no peer at all.
        let is_last_copy = |volume: &str| {
            state.grants.copies(volume).is_none() && state.grants.record(volume).is_some_and(|it| it.counted.len() < 2)
        };
        for (volume, reason) in volumes.iter().filter(|(volume, _)| !is_last_copy(volume)) {
            found.push(stops(volume, reason).following(volume));
        }
        for (volume, users) in dependents.iter().filter(|(volume, _)| !volumes.contains_key(*volume)) {
            let stopped = users.iter().filter(|user| services.contains(user));
            found.extend(stopped.map(|user| stops(user, "no other node would start it").following(volume)));
        }
    }
    found
}

fn of_watchdogs(state: &ClusterState) -> impl Iterator<Item = Finding> {
    state.members.keys().filter(|node| is_online(state, node)).filter_map(|node| {
        let why = state.attribute(node, WATCHDOG_ERROR_ATTRIBUTE)?;
        Some(Code::WatchdogUnusable.finding(
            node,
            format!("its watchdog cannot be used: {why}"),
            "a fencing level that needs the watchdog fails, so the services of this node may not fail over",
            "shimai stonith check    (after repairing the watchdog, or removing the node from pcmk_host_list)",
        ))
    })
}

fn of_settings(state: &ClusterState, configuration: &Configuration, risks: &[LossRisk]) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut warn =
        |code: Code, fact: &str, rule, advice: Advice| found.push(code.finding(&state.name, fact, rule, advice));
    if is_cluster_stopped(state) {
        let rule = "no service runs until the cluster is started, or all nodes have restarted";
        warn(Code::ClusterStopped, "the cluster is stopped", rule, "shimai cluster start --all".into());
    }
    if configuration.options.is_maintained {
        warn(
            Code::FailoverOff,
            "the cluster is in maintenance mode",
            "no service is monitored, restarted or failed over",
            Advice::cluster(&["property", "unset", "maintenance-mode"]).condition("when the maintenance is over"),
        );
    }
    if configuration.options.is_locked {
        warn(
            Code::FailoverOff,
            "the services are locked",
            "no service starts or fails over",
            Advice::cluster(&["service", "unlock"]),
        );
    }
    let mut nodes: Vec<&str> = risks.iter().filter(|risk| risk.is_unfenceable).map(|risk| risk.node.as_str()).collect();
    let members: Vec<String> = state.members.keys().cloned().collect();
    for (node, _) in state.status.nodes.iter().filter(|(_, known)| known.is_expected && !known.is_member) {
        if configuration.options.fences
            && !has_device_for(configuration, node, &members)
            && !nodes.contains(&node.as_str())
        {
            nodes.push(node);
        }
    }
    if !nodes.is_empty() {
        warn(
            Code::NoFenceDevice,
            &format!("fencing is enabled, but no device can fence {}", nodes.join(", ")),
            "the services of a lost node start elsewhere only after it has been fenced",
            "shimai stonith list    (then create a device; or, to fail over without fencing: shimai property set stonith-enabled=false)".into(),
        );
    }
    found
}
