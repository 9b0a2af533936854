//! The health of a cluster: a list of warnings, each with its cause and the next command.
//!
//! `OK` means that every volume is served now, and would still be after the loss of any one member.
//!
//! The inputs are the replicated state and which members are reachable, so the members of one partition compute the same
//! list. An arbiter, which has no disks, learns about storage from the nodes' [reports](crate::state::storage).

mod causes;
mod departures;
mod failover;
mod lost_volumes;
mod paths;
mod pools;
mod promises;
mod restores;
mod schedules;
mod slow_actions;
mod snapshots;
mod takeover;

use std::collections::BTreeMap;
use std::fmt;
use std::slice::from_ref;

use serde::Serialize;

pub use self::causes::{Cause, Consequence, causes, causes_first};
pub use self::departures::{adapt_to_gone_nodes, gone_command, of_evacuations};
pub use self::failover::of_failover;
pub use self::paths::{PathReport, PathReports, is_on_cluster_network, of_paths};
pub use self::promises::of_promises;
pub use self::restores::of_restores;
pub use self::schedules::of_schedules;
pub use self::slow_actions::{SLOW_ACTION_AGE, of_running_call};
pub use self::takeover::{StandbyService, VolumeServices};
use super::overview::{Overview, VolumeLine};
pub use super::remedy::confirm_command;
use super::remedy::start_daemon;
use crate::catalog::{PoolUsage, holder};
use crate::configuration::{Configuration, Role, Service, tree};
use crate::grants::{CopyRecord, Record};
use crate::scheduler::effective;
use crate::state::planned_stop::is_cluster_stopped;
use crate::state::storage::{StorageCondition, StorageProblem};
use crate::state::{ClusterState, differences, storage};
use crate::status::NodeState;
use crate::status::plan::Reason;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::finding::{Code, Finding, why_on};
use shimai_model::shell;

/// The usage from which a thin pool causes a warning. It takes no new disks from 95%.
const THIN_POOL_WARNING_PERCENT: u8 = 80;

/// Any other pool is full from this usage, unless it still has `POOL_ROOM_BYTES`.
const POOL_FULL_PERCENT: u8 = 95;
const POOL_ROOM_BYTES: u64 = 1 << 30;

/// The verdict and its warnings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Health {
    /// The cluster's overall health: `OK`, `DEGRADED` or `NO QUORUM`.
    pub status: &'static str,
    /// Each cause, followed by its consequences.
    pub warnings: Vec<Finding>,
    /// The same warnings, grouped by their cause.
    pub causes: Vec<Cause>,
}

impl Health {
    /// Combines what the overview shows with the findings of [`of_storage`].
    /// The advice respects the states of the nodes.
    #[must_use]
    pub fn new(state: &ClusterState, overview: &Overview, storage: Vec<Finding>) -> Self {
        let mut warnings = [of_overview(overview, &overview.seen_by), of_standby(overview, &storage), storage].concat();
        adapt_to_gone_nodes(state, &mut warnings);
        pools::link_failed_copies(state, overview, &mut warnings);
        let status = match (overview.has_quorum, warnings.is_empty()) {
            (false, _) => "NO QUORUM",
            (true, false) => "DEGRADED",
            (true, true) => "OK",
        };
        Self { status, causes: causes(&warnings), warnings: causes_first(&warnings) }
    }

    /// Lets `review` replace the commands of the warnings.
    #[must_use]
    pub fn with_reviewed_advice(mut self, review: impl FnOnce(&mut [Finding])) -> Self {
        review(&mut self.warnings);
        Self { causes: causes(&self.warnings), ..self }
    }

    /// Advises a node without quorum to confirm that `peer`, which has the other half of the votes, is off.
    #[must_use]
    pub fn with_lost_peer(mut self, peer: &str) -> Self {
        for warning in self.warnings.iter_mut().filter(|it| it.code == Code::NoQuorum) {
            warning.rule =
                "one of two nodes continues alone only when the other is fenced, or confirmed to be off".into();
            warning.advice = confirm_command(peer);
        }
        Self { causes: causes(&self.warnings), ..self }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Health: {}", self.status)?;
        for cause in &self.causes {
            write!(f, "\n  * WARNING: {}", cause.lines().join("\n      "))?;
        }
        Ok(())
    }
}

/// Warnings about members and services, as `node` sees them.
#[must_use]
pub fn of_overview(cluster: &Overview, node: &str) -> Vec<Finding> {
    let mut found = of_members(cluster, node);
    if cluster.has_quorum {
        found.extend(of_services(cluster));
    }
    found
}

fn of_members(cluster: &Overview, node: &str) -> Vec<Finding> {
    let mut found = Vec::new();
    let explain = "shimai quorum explain";
    let status = "shimai cluster status";
    if let Some(failure) = &cluster.failure {
        let rule = "no service starts on this node without the manager";
        found.push(Code::ManagerStopped.finding(node, failure, rule, status));
        // This node's own failure explains the silence of the others, so advice to start them would mislead.
        if !cluster.has_quorum {
            return found;
        }
    } else if !cluster.has_quorum {
        let rule = "only a partition with more than half of the votes runs services";
        let absent = cluster.members.iter().filter(|it| it.is_voter && !it.is_heard).map(|it| it.name.as_str());
        let fact = match Vec::from_iter(absent).join(", ") {
            voters if voters.is_empty() => "this node has no quorum".to_owned(),
            voters => format!("this node has no quorum, and waits for more votes from {voters}"),
        };
        found.push(Code::NoQuorum.finding(node, fact, rule, explain));
    } else if !cluster.survives_any_loss {
        let rule = "a failover needs a majority or power fencing";
        let absent = cluster.members.iter().filter(|it| it.is_voter && !it.is_heard).map(|it| &it.name);
        let fact = "one more failure can stop the cluster";
        found.push(Code::NoSpareVote.finding(&cluster.cluster, fact, rule, explain).on_nodes(absent));
    }
    for member in &cluster.members {
        let name = &member.name;
        let state = cluster.nodes.iter().find(|it| it.name == *name).map_or(NodeState::Unknown, |it| it.state);
        let start = start_daemon(name);
        let only_online = "only an online node can take services over";
        let is_offline = state.is_offline() || state.is_unclean();
        // The leader declares a node lost before it counts as missing here.
        let is_silent = !member.is_heard || is_offline && member.silent_for_s.is_some_and(|seconds| seconds > 0.5);
        let fault = if is_silent && member.is_voter {
            let rule = "its vote is missing, and it cannot take over services";
            Code::NodeUnreachable.finding(name, "it is unreachable, and its vote is missing", rule, start)
        } else if is_silent {
            Code::NodeUnreachable.finding(name, "it is unreachable", only_online, start)
        } else if is_offline {
            Code::NodeOffline.finding(name, format!("the node sends heartbeats, but is {state}"), only_online, status)
        } else if state == NodeState::Maintenance {
            let rule = "the cluster does not start, stop or monitor the services of a node in maintenance";
            Code::NodeMaintenance.finding(
                name,
                "it is in maintenance",
                rule,
                Advice::cluster(&["node", "unmaintenance", name]),
            )
        } else {
            continue;
        };
        found.push(fault);
    }
    found
}

/// Warnings about the nodes in standby that explain one of `others`. Standby alone is no problem.
fn of_standby(cluster: &Overview, others: &[Finding]) -> Vec<Finding> {
    let names = cluster.nodes.iter().filter(|node| node.state == NodeState::Standby).map(|node| &node.name);
    let rule = "a node in standby runs no services, and its copies receive no writes";
    names
        .filter(|name| others.iter().any(|it| it.nodes.contains(name)))
        .map(|name| {
            Code::NodeStandby.finding(name, "it is in standby", rule, Advice::cluster(&["node", "unstandby", name]))
        })
        .collect()
}

fn of_services(cluster: &Overview) -> Vec<Finding> {
    let mut found = Vec::new();
    let blocked = Reason::Blocked.to_string();
    let intended = [Reason::Disabled, Reason::EnoughInstances, Reason::Leftover].map(|it| it.to_string());
    let is_absent = |node: &str| cluster.members.iter().any(|it| it.name == node && !it.is_heard);
    for line in &cluster.services {
        let service = &line.service;
        let is_used = |volume: &&VolumeLine| volume.resource == *service || volume.dependents.contains(service);
        // A retry clears the failure first, so nothing else shows a start that keeps failing.
        if let ([], [node, ..], None) = (&line.nodes[..], &line.next_nodes[..], &line.reason) {
            let fact = format!("it has not started on {node} yet");
            let rule = "a planned start can still fail";
            let starting = Code::ServiceStarting.finding(service, fact, rule, format!("shimai why {service}"));
            found.push(starting.following(cluster.volumes.iter().find(is_used).map_or(service, |it| &it.resource)));
        }
        let Some(reason) = line.reason.as_ref().filter(|it| !intended.contains(it)) else { continue };
        if line.nodes.is_empty() {
            let mut stopped =
                Code::ServiceStopped.finding(service, "it is not running", reason, format!("shimai why {service}"));
            let mut unserved = cluster.volumes.iter().filter(|it| it.granted_to.as_deref().is_none_or(is_absent));
            if let Some(volume) = unserved.find(is_used) {
                stopped = stopped.following(&volume.resource);
            }
            found.push(stopped);
        } else if *reason == blocked {
            let nodes = line.nodes.join(", ");
            found.push(Code::ServiceBlocked.finding(
                service,
                format!("it is blocked on {nodes}, and may still run there"),
                "the cluster does not start a service elsewhere while it cannot stop it",
                format!("shimai resource cleanup {service}    (after stopping it by hand, or fixing the cause)"),
            ));
        }
    }
    for failure in &cluster.failures {
        let fact = format!("{} has failed on {}: {}", failure.operation, failure.node, failure.reason);
        found.push(Code::ServiceFailed.finding(
            &failure.service,
            fact.trim_end_matches([':', ' ']),
            "failures count against a node until they are cleaned up",
            format!("shimai resource cleanup {}", failure.service),
        ));
    }
    found
}

/// The warning about a pool on one node, if it is full, or a thin pool that is filling.
#[must_use]
pub fn of_pool(pool: &str, node: &str, usage: &PoolUsage) -> Option<Finding> {
    if !usage.is_thin && usage.used_percent >= POOL_FULL_PERCENT && usage.free < POOL_ROOM_BYTES {
        return Some(Code::PoolFull.finding(
            pool,
            format!("the pool is full on {node}"),
            "snapshots, rollbacks and new disks fail; on XFS and Btrfs, writes to a volume with snapshots can fail too",
            "shimai pool list    (then make room, or delete snapshots)",
        ));
    }
    let percent = usage.used_percent;
    (usage.is_thin && percent >= THIN_POOL_WARNING_PERCENT).then(|| {
        Code::PoolFull.finding(
            pool,
            format!("the thin pool is {percent}% full on {node}"),
            "a full thin pool fails the writes to all its volumes on that node",
            "shimai pool list    (then extend the pool, or delete snapshots)",
        )
    })
}

/// Returns the command that starts a resource on a node, or `None` if it runs there.
pub type ReplicaAdvice<'a> = &'a dyn Fn(&str, &str) -> Option<Advice>;

/// Warnings about replicated resources. `configuration` is the effective one.
#[must_use]
pub fn of_storage(state: &ClusterState, configuration: &Configuration, advice: ReplicaAdvice<'_>) -> Vec<Finding> {
    let mut reports: BTreeMap<&str, BTreeMap<&str, StorageCondition>> = BTreeMap::new();
    for (resource, node, mut condition) in storage::conditions(&state.status) {
        // A former Primary still gives the reason for which it dropped its peers, although they have continued without it.
        if holder(state, resource).is_some_and(|holder| holder != node) {
            condition.problems.retain(|problem| !matches!(problem, StorageProblem::LeftBehind { .. }));
        }
        reports.entry(resource).or_default().insert(node, condition);
    }
    let mut found = Vec::new();
    for (resource, nodes) in &reports {
        let mut problems = nodes.values().flat_map(|condition| &condition.problems);
        let is_left_behind = problems.any(|problem| matches!(problem, StorageProblem::LeftBehind { .. }));
        let link = of_link(state, resource, nodes, advice);
        found.extend(link.map(|it| if is_left_behind { it.following(resource) } else { it }));
        for (node, condition) in nodes {
            let problems = condition.problems.iter().filter(|problem| !is_reported_by_peer(problem, nodes));
            found.extend(problems.filter_map(|problem| of_problem(state, resource, node, problem)));
        }
        if let Some(kib) =
            differences::reported_differences(&state.status, resource).map(differences::VerifyDifferences::kib).max()
        {
            let command = match state.grants.copies(resource) {
                Some(_) => {
                    format!("shimai differences {resource}    (on the Primary)", resource = shell::quote(resource))
                }
                None => format!(
                    "shimai differences {resource}    (on a node that has the volume)",
                    resource = shell::quote(resource)
                ),
            };
            found.push(Code::CopiesDiffer.finding(
                resource,
                format!("{kib} KiB differ between the copies"),
                "a failover would change what applications read",
                command,
            ));
        }
    }
    let roots = tree::roots(&configuration.services);
    for (service, resource) in effective::granted_volumes(configuration) {
        let roles = target_roles(configuration, roots[service.as_str()], &service);
        if !roles.contains(&Role::Stopped) && configuration.defaults.target_role != Some(Role::Stopped) {
            let nodes = reports.remove(resource.as_str()).unwrap_or_default();
            let is_demoted = roles.contains(&Role::Unpromoted);
            found.extend(of_grant(state, configuration, (&service, &resource), is_demoted, &nodes, advice));
        }
    }
    found.extend(lost_volumes::warnings(&state.status, configuration));
    found.extend(snapshots::warnings(state));
    found
}

/// The target roles of `service` and of the groups and clones around it. Only `root` is searched, so that a report is linear.
fn target_roles(configuration: &Configuration, root: &Service, service: &str) -> Vec<Role> {
    let around = tree::all(from_ref(root)).into_iter().filter(|it| tree::find(from_ref(*it), service).is_some());
    around.filter_map(|it| configuration.meta_of(it).target_role).collect()
}

/// Whether a copy that was left behind has detached its disk since, which is the same fault.
fn is_reported_by_peer(problem: &StorageProblem, nodes: &BTreeMap<&str, StorageCondition>) -> bool {
    let StorageProblem::LeftBehind { peer, .. } = problem else { return false };
    let of_peer = nodes.get(peer.as_str());
    of_peer.is_some_and(|condition| condition.problems.iter().any(|it| matches!(it, StorageProblem::NoDisk { .. })))
}

/// Both nodes report a link that is down; it is one warning.
fn of_link(
    state: &ClusterState,
    resource: &str,
    nodes: &BTreeMap<&str, StorageCondition>,
    advice: ReplicaAdvice<'_>,
) -> Option<Finding> {
    let reporting = |problem: StorageProblem| {
        let (node, condition) = nodes.iter().find(|(_, condition)| condition.problems.contains(&problem))?;
        Some((*node, condition.peer.as_deref()?))
    };
    if let Some((node, peer)) = reporting(StorageProblem::SplitBrain) {
        return Some(Code::SplitBrain.finding(
            resource,
            format!("split brain between {node} and {peer}"),
            "both nodes have writes that the other lacks, and do not replicate until one side is discarded",
            format!("shimai split-brain show {resource}    (on {node})", resource = shell::quote(resource)),
        ));
    }
    let (node, peer) = reporting(StorageProblem::Disconnected)?;
    let rule = match state.grants.copies(resource) {
        Some(_) => "a copy that the Primary cannot reach misses new writes",
        None => "new writes are stored on one node only",
    };
    Some(
        Code::LinkDown
            .finding(
                resource,
                format!("the replication link between {node} and {peer} is down"),
                rule,
                advice(resource, peer).unwrap_or_else(|| why_on(resource, node)),
            )
            .on_node(peer),
    )
}

fn of_problem(state: &ClusterState, resource: &str, node: &str, problem: &StorageProblem) -> Option<Finding> {
    // Users know a volume of the catalog by its name, and one of a `.res` resource by its number.
    let is_in_catalog = state.catalog.volumes.contains_key(resource);
    let label = |number: &dyn fmt::Display| if is_in_catalog { resource.to_owned() } else { number.to_string() };
    let why = why_on(resource, node);
    let unusable = "this copy cannot take over";
    Some(match problem {
        StorageProblem::NoDisk { volume, reason } => {
            let fact = format!("volume {volume} has no disk on {node}", volume = label(volume));
            let fact = [Some(fact), reason.clone()].into_iter().flatten().collect::<Vec<_>>().join(": ");
            Code::NoDisk.finding(resource, fact, unusable, why)
        }
        StorageProblem::NotUpToDate { volume, disk } => {
            let fact = format!("the disk of volume {volume} on {node} is {disk}", volume = label(volume));
            Code::CopyBehind.finding(resource, fact, unusable, why).following(resource)
        }
        StorageProblem::Resync { volume } => Code::Resync.finding(
            resource,
            format!("volume {volume} on {node} is the target of a resync", volume = label(volume)),
            unusable,
            format!("shimai wait-sync {resource}/{volume}    (on {node})", resource = shell::quote(resource)),
        ),
        StorageProblem::LeftBehind { peer, reason } => {
            let rule = "the Primary continues without a hung or slow copy, and takes it back when it has recovered";
            Code::LeftBehind
                .finding(resource, format!("the copy on {peer} is left behind: {reason}"), rule, why)
                .on_node(peer)
        }
        StorageProblem::FileLost { reason } => Code::NoDisk.finding(
            resource,
            format!("the copy on {node} would be lost in a crash: {reason}"),
            "only the daemon's open file has the data; move that file back, or replace the disk, as the cluster does by itself on a Secondary",
            match state.catalog.volumes.get(resource).map(|volume| volume.copies.len()) {
                Some(1) => StorageAction::AddCopy { volume: resource.into(), node: "NODE".into(), is_asynchronous: false }.into(),
                Some(_) => StorageAction::ReplaceDisk { volume: resource.into(), node: node.into() }.into(),
                None => why,
            },
        ),
        StorageProblem::Suspended => Code::Suspended.finding(
            resource,
            format!("I/O is suspended on {node}"),
            "suspend-io holds reads and writes until resume-io",
            format!("shimai resume-io {resource}    (on {node})", resource = shell::quote(resource)),
        ),
        StorageProblem::Disconnected | StorageProblem::SplitBrain | StorageProblem::Unknown => return None,
    })
}

/// What the grant record shows. It also covers nodes that are down, and nodes of a release that sends no reports.
fn of_grant(
    state: &ClusterState,
    configuration: &Configuration,
    (service, resource): (&str, &str),
    is_demoted: bool,
    nodes: &BTreeMap<&str, StorageCondition>,
    advice: ReplicaAdvice<'_>,
) -> Vec<Finding> {
    let why = format!("shimai why {service}");
    let Some(record) = state.grants.record(resource).filter(|record| !record.counted.is_empty()) else {
        let rule = "a new volume is served once an operator has chosen the copy to start from";
        return vec![Code::NotServed.finding(resource, "no copy is known to be up to date", rule, why)];
    };
    let mut found = Vec::new();
    let is_active = |node: &&String| state.status.nodes.get(*node).is_some_and(|known| known.is_member);
    if !is_demoted && record.holder.as_ref().map(|holder| &holder.node).filter(is_active).is_none() {
        // While a copy that is in sync is online, the loss of another one does not explain this.
        let lost = record.counted.keys().filter(|_| !record.counted.keys().any(|node| is_active(&node)));
        let fact = "no node serves the volume";
        let rule = "clients cannot read or write";
        let finding = Code::NotServed.finding(resource, fact, rule, why.as_str()).on_nodes(lost);
        found.push(if is_cluster_stopped(state) { finding.following(resource) } else { finding });
    }
    // A copy whose resource was stopped stays in the in-sync set until the next write.
    let is_down = |node: &&String| {
        storage::StorageReport::stored(&state.status, node, resource).is_some_and(|report| !report.condition.is_up)
    };
    let running = record.counted.keys().filter(is_active).filter(|node| !is_down(node));
    let (doubtful, replicas): (Vec<&String>, Vec<&String>) =
        running.partition(|node| effective::has_doubtful_disk(state, resource, node));
    found.extend(doubtful.into_iter().map(|node| of_doubtful_disk(state, resource, node, &why, !replicas.is_empty())));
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
        found.push(
            Code::CopyMissing
                .finding(
                    resource,
                    format!("only {only} has an up-to-date copy in use"),
                    "the volume is unavailable if that node or its disk fails",
                    advice(resource, other).unwrap_or_else(|| why_on(resource, other)),
                )
                .on_node(other)
                .following(resource),
        );
    }
    found
}

/// The warning about a pair's disk that the cluster does not promote, although the in-sync set lists it.
fn of_doubtful_disk(state: &ClusterState, resource: &str, node: &str, why: &str, has_other_copy: bool) -> Finding {
    let fact = if state.attribute(node, &effective::diskless_attribute(resource)) == Some(effective::REVERTED_DISK) {
        format!("the disk on {node} is an older image of itself, and lacks acknowledged writes")
    } else {
        format!("the disk on {node} was replaced or has lost its record, and may lack acknowledged writes")
    };
    let rule = "the cluster does not promote this copy until the other copy has brought it up to date";
    let command = if has_other_copy {
        why_on(resource, node)
    } else {
        Advice::from(why).note(format!(
"start the node of the other copy; only if that copy is lost for good, run `shimai primary --force {resource}` on {node}", resource = shell::quote(resource)))
    };
    Code::CopyBehind.finding(resource, fact, rule, command)
}

/// Warnings about the synchronous copies of a multi-copy volume. `in_use` has the members of the in-sync set that run.
fn of_copies(
    state: &ClusterState,
    resource: &str,
    (record, copies): (&Record, &CopyRecord),
    in_use: &[&String],
    advice: ReplicaAdvice<'_>,
) -> Vec<Finding> {
    let site = copies.serving_site(record);
    let is_missing = |node: &&str| !in_use.iter().any(|it| it == node) && !copies.is_leaving(record, node);
    let synchronous = copies.set.copies().filter(|(_, host)| host.site == site).map(|(node, _)| node);
    let missing: Vec<&str> = synchronous.filter(is_missing).collect();
    let mut found = Vec::new();
    let count = in_use.len();
    let minimum = copies.minimum(site);
    if count < minimum {
        found.push(
            Code::BelowMinimum
                .finding(
                    resource,
                    format!("writes need {minimum} up-to-date copies, but the volume has {count} in use"),
                    "requests wait or fail, as on-no-quorum says, until enough copies are in sync",
                    format!("shimai why {resource}", resource = shell::quote(resource)),
                )
                .on_nodes(missing.iter().copied()),
        );
    }
    found.extend(missing.into_iter().map(|node| {
        let fact = format!("{node} has no up-to-date copy in use");
        let rule = "the volume survives fewer failures until that copy is in sync";
        if !state.members.contains_key(node) {
            let replace = StorageAction::ReplaceCopy { volume: resource.into(), old: node.into(), node: "NODE".into() };
            let command = Advice::from(replace).note(format!("{node} is not a member of the cluster"));
            return Code::CopyMissing.finding(resource, fact, rule, command);
        }
        let command = advice(resource, node).unwrap_or_else(|| why_on(resource, node));
        Code::CopyMissing.finding(resource, fact, rule, command).on_node(node).following(resource)
    }));
    found
}

#[cfg(test)]
mod tests;
