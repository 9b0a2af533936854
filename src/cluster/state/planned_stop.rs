//! Which members are about to stop, and what cannot continue without them.
//!
//! A member announces its stop in the log before it takes its vote or a copy away. Of several members that stop at once, each
//! therefore knows all earlier ones, and the first that is still needed knows that it is.
//!
//! Not here: stopping the affected services (`scheduler::planned_stop`), and waiting for that (`manager::shutdown`).

use std::collections::BTreeSet;

use super::catalog::is_online;
use super::changes::ChangedKey;
use super::history::{Report, SHUTDOWN_ATTRIBUTE};
use super::voting::{self, Votes};
use super::{ClusterState, Incarnation};

/// The attribute with the incarnation of a daemon that is about to stop. No join clears the attributes of an arbiter.
const STOPPING_ATTRIBUTE: &str = "#stopping";

/// The report with which a member announces its stop.
#[must_use]
pub fn announcement(node: &str, daemon: Incarnation) -> Report {
    Report::Attribute { node: node.into(), name: STOPPING_ATTRIBUTE.into(), value: Some(daemon.to_string()) }
}

/// Whether the latest daemon of a member has begun or completed a graceful shutdown.
#[must_use]
pub fn is_stopping(state: &ClusterState, name: &str) -> bool {
    let Some(node) = state.status.nodes.get(name) else { return false };
    let latest = state.start_of(name);
    let is_announced = node.attributes.get(STOPPING_ATTRIBUTE).zip(latest).is_some_and(|(a, b)| *a == b.to_string());

    let is_handing_over = node.daemon == latest && node.attributes.contains_key(SHUTDOWN_ATTRIBUTE);
    is_announced || is_handing_over || node.ended.is_some() && node.ended == latest
}

/// Whether a node may still run services. A lost node may, because it has not reported their stop.
#[must_use]
pub fn is_active(state: &ClusterState, name: &str) -> bool {
    state.status.nodes.get(name).is_some_and(|node| node.is_member || node.is_expected)
}

/// Whether a stopping member runs no services any more, so that it may lose its vote.
#[must_use]
pub fn has_shut_down(state: &ClusterState, name: &str) -> bool {
    is_stopping(state, name) && !is_active(state, name)
}

/// Whether the quorum ends when the `stopping` members exit, even after they have passed on the votes that they can. `staying` has
/// the other members that reply.
#[must_use]
pub fn ends_quorum(
    state: &ClusterState,
    current: &Votes,
    staying: &BTreeSet<String>,
    stopping: &BTreeSet<String>,
) -> bool {
    if stopping.is_empty() || voting::has_majority(current, |name| staying.contains(name)) {
        return false;
    }
    let mut votes = voting::choose(state, current, staying);
    votes.retain(|name, count| *count > 0 && (staying.contains(name) || current.get(name) > Some(&0)));
    if votes.len() <= 2 {
        votes.retain(|name, _| !stopping.contains(name));
    }
    !voting::has_majority(&votes, |name| staying.contains(name))
}

/// Whether `node` should delay the announcement of its stop, because only the return of a missing voter would keep the quorum.
#[must_use]
pub fn awaits_missing_voter(
    state: &ClusterState,
    current: &Votes,
    staying: &BTreeSet<String>,
    stopping: &BTreeSet<String>,
    node: &str,
) -> bool {
    // A node that is still handing over must learn of this stop at once, or its copies leave the in-sync set.
    if state.members.len() <= 1 || stopping.iter().any(|other| is_online(state, other)) {
        return false;
    }
    let mut staying = staying.clone();
    let mut stopping = stopping.clone();
    stopping.extend(staying.take(node));
    ends_quorum(state, current, &staying, &stopping)
}

/// The online nodes with an in-sync copy of a resource, and how many of them a write needs.
fn usable_copies<'a>(state: &'a ClusterState, resource: &str) -> (Vec<&'a str>, usize) {
    let Some(record) = state.grants.record(resource) else { return (Vec::new(), 1) };
    let (mut nodes, minimum): (Vec<&str>, usize) = match state.grants.copies(resource) {
        Some(copies) => {
            let site = copies.serving_site(record);
            (copies.members_in(record, site).collect(), copies.minimum(site))
        }
        None => (record.counted.keys().map(String::as_str).collect(), 1),
    };
    nodes.retain(|node| is_online(state, node));
    (nodes, minimum)
}

/// Whether a resource has its minimum of copies only until the stopping nodes exit. False if it lacks the minimum already: its
/// writes wait then, and a stop of its services would discard them.
#[must_use]
pub fn loses_minimum(state: &ClusterState, resource: &str) -> bool {
    let (nodes, minimum) = usable_copies(state, resource);
    nodes.len() >= minimum && nodes.iter().filter(|node| !is_stopping(state, node)).count() < minimum
}

/// Whether a multi-copy resource needs the copy on `node` only until the copies of the `staying` members are in sync.
#[must_use]
pub fn is_needed_until_resync(state: &ClusterState, resource: &str, node: &str, staying: &BTreeSet<String>) -> bool {
    let Some((record, copies)) = state.grants.record(resource).zip(state.grants.copies(resource)) else { return false };
    let (in_sync, minimum) = usable_copies(state, resource);
    let site = copies.serving_site(record);
    let others = || copies.set.copies().filter(|(name, host)| host.site == site && staying.contains(*name));
    record.holder.is_some()
        && in_sync.contains(&node)
        && others().count() >= minimum
        && others().filter(|(name, _)| in_sync.contains(name)).count() < minimum
}

/// Whether `cluster stop --all` is in force.
#[must_use]
pub fn is_cluster_stopped(state: &ClusterState) -> bool {
    !state.catalog.stopped_daemons.is_empty()
}

/// Ends `cluster stop --all` once every online node has restarted since, so that a cluster needs no command after a power-down.
/// Half of the members must have restarted too, or one reboot and one pulled cable would end it.
pub(super) fn end_cluster_stop_after_restart(state: &mut ClusterState) {
    let stopped = &state.catalog.stopped_daemons;
    let mut online = state.status.nodes.iter().filter(|(_, node)| node.is_member).peekable();
    if !stopped.is_empty()
        && online.peek().is_some()
        && 2 * stopped.iter().filter(|(name, daemon)| state.start_of(name) != Some(**daemon)).count() >= stopped.len()
        && online.all(|(name, node)| stopped.get(name) != node.daemon.as_ref())
    {
        let catalog = state.catalog_mut();
        catalog.stopped_daemons.clear();
        catalog.version += 1;
        catalog.placement_version += 1;
        state.changes.record(ChangedKey::Everything);
    }
}
