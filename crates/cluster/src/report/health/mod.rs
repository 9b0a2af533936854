//! The health of a cluster: a list of warnings, each with its cause and the next command.
//!
//! The inputs are the replicated state and which members are reachable, so the members of one partition compute the same
//! list. An arbiter, which has no disks, learns about storage from the nodes' [reports](crate::storage).

mod snapshots;

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::overview::Overview;
use crate::catalog::{PoolUsage, is_online};
use crate::commands::draft;
use crate::configuration::{Configuration, Role};
use crate::grants::{CopyRecord, Record};
use crate::plan::Reason;
use crate::state::ClusterState;
use crate::storage;
use crate::storage::{StorageCondition, StorageProblem};
use crate::{differences, effective};

/// The usage from which a thin pool causes a warning. It takes no new disks from 95%.
const THIN_POOL_WARNING_PERCENT: u8 = 80;

/// One warning in the cluster's health report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HealthWarning {
    /// A resource, a service, a member or the cluster.
    pub subject: String,
    /// A description of the problem.
    pub fact: String,
    /// Why it matters, or what causes it.
    pub rule: String,
    /// The command that the operator should run next.
    pub command: String,
}

impl HealthWarning {
    /// Builds a warning from its four texts.
    #[must_use]
    pub fn new(subject: &str, fact: impl Into<String>, rule: &str, command: impl Into<String>) -> Self {
        warning(subject, fact, rule, command)
    }
}

fn warning(subject: &str, fact: impl Into<String>, rule: &str, command: impl Into<String>) -> HealthWarning {
    HealthWarning { subject: subject.into(), fact: fact.into(), rule: rule.into(), command: command.into() }
}

/// The verdict and its warnings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Health {
    /// The cluster's overall health: `OK`, `DEGRADED` or `NO QUORUM`.
    pub status: &'static str,
    /// The most urgent first.
    pub warnings: Vec<HealthWarning>,
}

impl Health {
    /// Combines what the overview shows with the findings of [`of_storage`].
    #[must_use]
    pub fn new(overview: &Overview, storage: Vec<HealthWarning>) -> Self {
        let warnings = [of_overview(overview, &overview.seen_by), storage].concat();
        let status = match (overview.has_quorum, warnings.is_empty()) {
            (false, _) => "NO QUORUM",
            (true, false) => "DEGRADED",
            (true, true) => "OK",
        };
        Self { status, warnings }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Health: {}", self.status)?;
        for HealthWarning { subject, fact, command, .. } in &self.warnings {
            write!(f, "\n  * WARNING: {subject}: {}\n      next: {command}", fact.replace(char::is_control, " "))?;
        }
        Ok(())
    }
}

/// Warnings about members and services, as `node` sees them.
#[must_use]
pub fn of_overview(cluster: &Overview, node: &str) -> Vec<HealthWarning> {
    let mut found = of_members(cluster, node);
    if cluster.has_quorum {
        found.extend(of_services(cluster));
    }
    found
}

fn of_members(cluster: &Overview, node: &str) -> Vec<HealthWarning> {
    let mut found = Vec::new();
    let (explain, status) = ("shimai quorum explain", "shimai cluster status");
    if let Some(failure) = &cluster.failure {
        found.push(warning(node, failure, "no service starts on this node without the manager", status));
    } else if !cluster.has_quorum {
        found.push(warning(
            node,
            "this node has no quorum",
            "only a partition with more than half of the votes runs services",
            explain,
        ));
    } else if !cluster.survives_any_loss {
        let rule = "a failover needs a majority or power fencing";
        found.push(warning(&cluster.cluster, "one more failure can stop the cluster", rule, explain));
    }
    for member in &cluster.members {
        let state = cluster.nodes.iter().find(|it| it.name == member.name).map_or("", |it| &it.state);
        if !member.is_heard {
            let rule = "its vote is missing, and it cannot take over services";
            let fact = if member.is_voter { "it is unreachable, and its vote is missing" } else { "it is unreachable" };
            found.push(warning(&member.name, fact, rule, status));
        } else if state == "offline" || state.starts_with("unclean") {
            let fact = format!("the node sends heartbeats, but is {state}");
            found.push(warning(&member.name, fact, "only an online node can take services over", status));
        }
    }
    found
}

fn of_services(cluster: &Overview) -> Vec<HealthWarning> {
    let mut found = Vec::new();
    let blocked = Reason::Blocked.to_string();
    let intended = [Reason::Disabled, Reason::EnoughInstances].map(|it| it.to_string());
    for line in &cluster.services {
        let Some(reason) = line.reason.as_ref().filter(|it| !intended.contains(it)) else { continue };
        let service = &line.service;
        if line.nodes.is_empty() {
            found.push(warning(service, "it is not running", reason, format!("shimai why {service}")));
        } else if *reason == blocked {
            let nodes = line.nodes.join(", ");
            found.push(warning(
                service,
                format!("it is blocked on {nodes}, and may still run there"),
                "the cluster does not start a service elsewhere while it cannot stop it",
                format!("shimai resource cleanup {service}    (after stopping it by hand, or fixing the cause)"),
            ));
        }
    }
    for failure in &cluster.failures {
        let fact = format!("{} has failed on {}: {}", failure.operation, failure.node, failure.reason);
        found.push(warning(
            &failure.service,
            fact.trim_end_matches([':', ' ']),
            "failures count against a node until they are cleaned up",
            format!("shimai resource cleanup {}", failure.service),
        ));
    }
    found
}

/// The warning about a pool on one node, if it is a thin pool that is filling. Other pools preallocate their disks.
#[must_use]
pub fn of_pool(pool: &str, node: &str, usage: &PoolUsage) -> Option<HealthWarning> {
    let percent = usage.used_percent;
    (usage.is_thin && percent >= THIN_POOL_WARNING_PERCENT).then(|| {
        warning(
            pool,
            format!("the thin pool is {percent}% full on {node}"),
            "a full thin pool fails the writes to all its volumes on that node",
            "shimai pool list    (then extend the pool with lvextend, or delete snapshots)",
        )
    })
}

/// Returns the command that starts a resource on a node, or `None` if it runs there.
pub type ReplicaAdvice<'a> = &'a dyn Fn(&str, &str) -> Option<String>;

/// Warnings about replicated resources. `configuration` is the effective one.
#[must_use]
pub fn of_storage(
    state: &ClusterState,
    configuration: &Configuration,
    advice: ReplicaAdvice<'_>,
) -> Vec<HealthWarning> {
    let mut reports: BTreeMap<&str, BTreeMap<&str, StorageCondition>> = BTreeMap::new();
    for (resource, node, condition) in storage::conditions(&state.status) {
        reports.entry(resource).or_default().insert(node, condition);
    }
    let mut found = Vec::new();
    for (resource, nodes) in &reports {
        found.extend(of_link(state, resource, nodes, advice));
        for (node, condition) in nodes {
            found.extend(condition.problems.iter().filter_map(|problem| of_problem(resource, node, problem)));
        }
        if let Some(kib) =
            differences::reported_differences(&state.status, resource).map(differences::VerifyDifferences::kib).max()
        {
            let command = match state.grants.copies(resource) {
                Some(_) => format!("shimai differences {resource}    (on the Primary)"),
                None => format!("shimai differences {resource}    (on a node that has the volume)"),
            };
            found.push(warning(
                resource,
                format!("{kib} KiB differ between the copies"),
                "a failover would change what applications read",
                command,
            ));
        }
    }
    for (service, resource) in effective::granted_volumes(configuration) {
        if effective::disabled(configuration, &service).is_none() {
            let nodes = reports.remove(resource.as_str()).unwrap_or_default();
            found.extend(of_grant(state, configuration, (&service, &resource), &nodes, advice));
        }
    }
    found.extend(snapshots::warnings(state.catalog()));
    found
}

/// Both nodes report a link that is down; it is one warning.
fn of_link(
    state: &ClusterState,
    resource: &str,
    nodes: &BTreeMap<&str, StorageCondition>,
    advice: ReplicaAdvice<'_>,
) -> Option<HealthWarning> {
    let reporting = |problem: StorageProblem| {
        let (node, condition) = nodes.iter().find(|(_, condition)| condition.problems.contains(&problem))?;
        Some((*node, condition.peer.as_deref()?))
    };
    if let Some((node, peer)) = reporting(StorageProblem::SplitBrain) {
        return Some(warning(
            resource,
            format!("split brain between {node} and {peer}"),
            "both nodes have writes that the other lacks, and do not replicate until one side is discarded",
            format!("shimai split-brain show {resource}    (on {node})"),
        ));
    }
    let (node, peer) = reporting(StorageProblem::Disconnected)?;
    let rule = match state.grants.copies(resource) {
        Some(_) => "a copy that the Primary cannot reach misses new writes",
        None => "new writes are stored on one node only",
    };
    Some(warning(
        resource,
        format!("the replication link between {node} and {peer} is down"),
        rule,
        advice(resource, peer).unwrap_or_else(|| format!("shimai why {resource}    (on {node})")),
    ))
}

fn of_problem(resource: &str, node: &str, problem: &StorageProblem) -> Option<HealthWarning> {
    let why = format!("shimai why {resource}    (on {node})");
    let unusable = "this copy cannot take over";
    Some(match problem {
        StorageProblem::NoDisk { volume, reason } => {
            let fact = format!("volume {volume} has no disk on {node}");
            let fact = [Some(fact), reason.clone()].into_iter().flatten().collect::<Vec<_>>().join(": ");
            warning(resource, fact, unusable, why)
        }
        StorageProblem::NotUpToDate { volume, disk } => {
            warning(resource, format!("the disk of volume {volume} on {node} is {disk}"), unusable, why)
        }
        StorageProblem::Resync { volume } => warning(
            resource,
            format!("volume {volume} on {node} is the target of a resync"),
            unusable,
            format!("shimai wait-sync {resource}/{volume}    (on {node})"),
        ),
        StorageProblem::Suspended => warning(
            resource,
            format!("I/O is suspended on {node}"),
            "suspend-io holds reads and writes until resume-io",
            format!("shimai resume-io {resource}    (on {node})"),
        ),
        StorageProblem::Disconnected | StorageProblem::SplitBrain | StorageProblem::Unknown => return None,
    })
}

/// What the grant record shows. It also covers nodes that are down, and nodes of a release that sends no reports.
fn of_grant(
    state: &ClusterState,
    configuration: &Configuration,
    (service, resource): (&str, &str),
    nodes: &BTreeMap<&str, StorageCondition>,
    advice: ReplicaAdvice<'_>,
) -> Vec<HealthWarning> {
    let why = format!("shimai why {service}");
    let Some(record) = state.grants.record(resource).filter(|record| !record.counted.is_empty()) else {
        let rule = "a new volume is served once an operator has chosen the copy to start from";
        return vec![warning(resource, "no copy is known to be up to date", rule, why)];
    };
    let mut found = Vec::new();
    let is_active = |node: &&String| state.status.nodes.get(*node).is_some_and(|known| known.is_member);
    let outermost = draft::root(&configuration.services, service).map_or(service, |root| &root.id);
    let is_demoted =
        [service, outermost].map(|id| effective::target_role(configuration, id)).contains(&Some(Role::Unpromoted));
    if !is_demoted && record.holder.as_ref().map(|holder| &holder.node).filter(is_active).is_none() {
        found.push(warning(resource, "no node serves the volume", "clients cannot read or write", &why));
    }
    // A copy whose resource was stopped stays in the in-sync set until the next write.
    let is_down = |node: &&String| {
        storage::StorageReport::stored(&state.status, node, resource).is_some_and(|report| !report.condition.is_up)
    };
    let replicas: Vec<&String> = record.counted.keys().filter(is_active).filter(|node| !is_down(node)).collect();
    if let Some(copies) = state.grants.copies(resource) {
        found.extend(of_copies(state, resource, (record, copies), &replicas, advice));
        return found;
    }
    let [only] = replicas[..] else { return found };
    let other = match nodes.get(only.as_str()) {
        Some(condition) => condition.peer.as_ref(),
        None => configuration.nodes.iter().map(|node| &node.name).find(|name| *name != only),
    };
    if let Some(other) = other {
        found.push(warning(
            resource,
            format!("only {only} has an up-to-date copy in use"),
            "the volume is unavailable if that node or its disk fails",
            advice(resource, other).unwrap_or_else(|| format!("shimai why {resource}    (on {other})")),
        ));
    }
    found
}

/// Warnings about the synchronous copies of a multi-copy volume. `in_use` has the members of the in-sync set that run.
fn of_copies(
    state: &ClusterState,
    resource: &str,
    (record, copies): (&Record, &CopyRecord),
    in_use: &[&String],
    advice: ReplicaAdvice<'_>,
) -> Vec<HealthWarning> {
    let site = copies.serving_site(record);
    let is_missing = |node: &&str| !in_use.iter().any(|it| it == node) && !copies.is_leaving(record, node);
    let missing = copies.set.copies().filter(|(_, host)| host.site == site).map(|(node, _)| node).filter(is_missing);
    let mut found = Vec::new();
    let (count, minimum) = (in_use.len(), copies.minimum(site));
    if count < minimum {
        found.push(warning(
            resource,
            format!("writes need {minimum} up-to-date copies, but the volume has {count} in use"),
            "requests wait or fail, as on-no-quorum says, until enough copies are in sync",
            format!("shimai why {resource}"),
        ));
    }
    found.extend(missing.map(|node| {
        let command = match state.members.contains_key(node) {
            true => advice(resource, node).unwrap_or_else(|| format!("shimai why {resource}    (on {node})")),
            false => {
                format!("shimai volume replace-copy {resource} {node} NODE    ({node} is not a member of the cluster)")
            }
        };
        warning(
            resource,
            format!("{node} has no up-to-date copy in use"),
            "the volume survives fewer failures until that copy is in sync",
            command,
        )
    }));
    found
}

/// One sentence for each multi-copy volume that has no more copies in sync than its minimum. The votes do not show that
/// it cannot lose another node.
#[must_use]
pub fn volumes_at_minimum(state: &ClusterState) -> Vec<String> {
    let note = |resource: String| {
        let (record, copies) = state.grants.record(&resource).zip(state.grants.copies(&resource))?;
        let site = copies.serving_site(record);
        let online: Vec<&str> = copies.members_in(record, site).filter(|node| is_online(state, node)).collect();
        let nodes = online.join(", ");
        (online.len() == copies.minimum(site))
            .then(|| format!("{resource} has no more copies in sync than its minimum, so its writes stop without any of these nodes: {nodes}"))
    };
    state
        .configuration()
        .into_iter()
        .flat_map(|it| effective::granted_volumes(it).into_values())
        .filter_map(note)
        .collect()
}

#[cfg(test)]
mod tests;
