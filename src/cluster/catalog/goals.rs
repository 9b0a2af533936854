//! Decides when a recorded request has ended, from the cluster state alone.
//!
//! The client and the member that took the request may both be gone. Every transaction records the ends that its base
//! state shows, and the leader commits one for that purpose if no other comes.

use super::create::is_finished;
use super::moves::is_moving;
use super::{
    Activity, Edit, Goal, HostMove, Operation, OperationKind, RequestRecord, Volume, address_service, holder,
    is_asynchronous, is_filled, is_in_sync, is_running, mount_service, volume_service,
};
use crate::scheduler::effective;
use crate::state::ClusterState;
use crate::state::planned_stop::is_cluster_stopped;
use crate::status::{code, last_action};
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The result of a request, or `None` while it runs.
#[must_use]
pub fn request_outcome(state: &ClusterState, record: &RequestRecord) -> Option<Result<(), Error>> {
    if record.ended.is_some() {
        return Some(record.error.clone().map_or(Ok(()), Err));
    }
    if let Goal::Evacuated { .. } = record.goal {
        return super::is_evacuated(state, record.object.as_deref()?).then_some(Ok(()));
    }
    let name = record.volume.as_deref()?;
    let node = record.object.as_deref().unwrap_or_default();
    let Some(volume) = state.catalog.volumes.get(name) else {
        return match record.goal {
            Goal::Committed => Some(Ok(())),
            _ => Some(Err(deleted(name))),
        };
    };
    if volume.operation.as_ref().is_some_and(|operation| Some(operation.id) == record.work) {
        return None;
    }
    let is_reached = match &record.goal {
        Goal::Saved | Goal::Committed => true,
        Goal::Served => is_served(state, name, volume),
        Goal::SnapshotReady => return snapshot_outcome(state, name, volume, record),
        Goal::HostReady { .. } if volume.host(node).is_none() => {
            return failed(format!("the copy of {name} on {node} was removed in the meantime"));
        }
        Goal::HostReady { .. } if !volume.copies.contains_key(node) => is_connected(state, name, volume, node),
        Goal::HostReady { replaces } => {
            let is_ready = if is_asynchronous(state, name, node) { is_filled } else { is_in_sync };
            is_ready(state, name, node) && replaces.as_ref().is_none_or(|old| volume.host(old).is_none())
        }
        Goal::HostRemoved => volume.host(node).is_none(),
        Goal::SiteServes if is_asynchronous(state, name, node) => {
            return failed(format!("{name} was moved to another site in the meantime"));
        }
        Goal::SiteServes => {
            holder(state, name).is_some_and(|primary| !is_asynchronous(state, name, primary))
                && !volume.copies.keys().any(|it| is_asynchronous(state, name, it) && is_in_sync(state, name, it))
                && is_served(state, name, volume)
        }
        Goal::NodeServes if is_moving(state, name) => false,
        Goal::NodeServes if holder(state, name) != Some(node) => {
            if let Err(error) = super::users::check_no_failed_stop(state, name, volume) {
                return Some(Err(error.with_kind(ErrorKind::Failed)));
            }
            let message = format!("the scheduler has not made {node} the Primary of {name}, or has not kept it there");
            return Some(Err(Error::of(ErrorKind::Failed, message).next(format!("why {name}"))));
        }
        Goal::NodeServes => is_served(state, name, volume),
        Goal::Attached | Goal::ForwarderAttached { .. } => return attach_outcome(name, volume, record),
        Goal::Detached | Goal::ForwarderDetached { .. } => return detach_outcome(name, volume, record),
        Goal::ServicesChanged => return services_outcome(state, name, volume, record),
        Goal::InPool => next_rearrangement(state, record).is_none(),
        Goal::Evacuated { .. } | Goal::Balanced => false,
    };
    is_reached.then_some(Ok(()))
}

/// How far a running request with the goal [`Goal::InPool`] or [`Goal::Balanced`] is. `None` if nothing is left to do.
#[must_use]
pub fn next_rearrangement(state: &ClusterState, record: &RequestRecord) -> Option<HostMove> {
    if record.goal == Goal::Balanced {
        // Only the leader learns that no node can take another copy.
        return Some(super::balance::balancing_move(state, record).unwrap_or(HostMove::Due));
    }
    let (name, volume) = state.catalog.volumes.get_key_value(record.volume.as_ref()?)?;
    super::pool_moves::pool_move(state, name, volume, record.object.as_deref()?)
}

/// The id of what a request that has just been planned waits for.
pub(super) fn awaited_work(goal: &Goal, volume: &Volume) -> Option<u64> {
    match goal {
        Goal::Committed | Goal::Served | Goal::InPool => Some(volume.operation.as_ref()?.id),
        // A request that joins a replacement can meet the operation of another command.
        Goal::HostReady { .. } => {
            let adds_host = |it: &&Operation| it.nodes.keys().any(|node| volume.host(node).is_none());
            Some(volume.operation.as_ref().filter(adds_host)?.id)
        }
        Goal::Attached => Some(volume.attachment.as_ref()?.id),
        Goal::Detached => Some(volume.attachment.as_ref()?.detach?.id),
        Goal::ForwarderAttached { node, snapshot } => {
            Some(volume.attachments().find(|it| it.node == *node && it.snapshot() == snapshot.as_deref())?.id)
        }
        Goal::ForwarderDetached { id } => Some(volume.attachments().find(|it| it.id == *id)?.detach?.id),
        Goal::ServicesChanged => Some(volume.mount.as_ref()?.check?.id),
        _ => None,
    }
}

/// Why the work of a request has failed, if the volume has recorded that.
fn failure_of<'a>(volume: &'a Volume, record: &RequestRecord) -> Option<&'a str> {
    Some(&volume.failure.as_ref().filter(|it| Some(it.operation) == record.work)?.reason)
}

fn attach_outcome(name: &str, volume: &Volume, record: &RequestRecord) -> Option<Result<(), Error>> {
    if let Some(attachment) = volume.attachments().find(|it| Some(it.id) == record.work) {
        return attachment.device.is_some().then_some(Ok(()));
    }
    let reason = failure_of(volume, record).unwrap_or("the attachment has ended in the meantime");
    Some(Err(Error::of(ErrorKind::Failed, format!("cannot attach {name}: {reason}")).next(format!("why {name}"))))
}

fn detach_outcome(name: &str, volume: &Volume, record: &RequestRecord) -> Option<Result<(), Error>> {
    if let Some(reason) = failure_of(volume, record) {
        let message =
            format!("cannot detach {name}: {reason}; unmount and close the device, or add --force to fail it");
        return Some(Err(Error::of(ErrorKind::InUse, message)));
    }
    (record.work.is_none() || awaited_work(&record.goal, volume) != record.work).then_some(Ok(()))
}

fn services_outcome(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    record: &RequestRecord,
) -> Option<Result<(), Error>> {
    if let Some(reason) = failure_of(volume, record) {
        return Some(Err(Error::new(reason)));
    }
    let is_deleted = |id: &str| state.configuration().is_some_and(|it| effective::primitives(it, id).is_empty());
    let is_stopping =
        [mount_service(name), address_service(name)].iter().any(|id| is_deleted(id) && is_running(state, id));
    (!is_stopping && is_served(state, name, volume)).then_some(Ok(()))
}

pub(super) fn deleted(name: &str) -> Error {
    Error::of(ErrorKind::Failed, format!("the volume {name} was deleted in the meantime"))
}

fn failed(message: String) -> Option<Result<(), Error>> {
    Some(Err(Error::of(ErrorKind::Failed, message)))
}

fn snapshot_outcome(
    state: &ClusterState,
    volume: &str,
    stored: &Volume,
    record: &RequestRecord,
) -> Option<Result<(), Error>> {
    if let Some(snapshot) = stored.snapshots.values().find(|it| Some(it.id) == record.work) {
        let group = super::group_members(&state.catalog, snapshot);
        return (is_finished(snapshot) && group.iter().all(|(_, it)| is_finished(it))).then_some(Ok(()));
    }
    let name = record.object.as_deref().unwrap_or_default();
    let error = match stored.failure.as_ref().filter(|it| Some(it.operation) == record.work) {
        Some(failure) => Error::of(failure.kind.unwrap_or(ErrorKind::Failed), &failure.reason),
        None => {
            Error::of(ErrorKind::Failed, format!("the snapshot {volume}@{name} was removed before it was finished"))
        }
    };
    Some(Err(error.next(format!("volume show {volume}"))))
}

/// A volume that an operator has disabled needs nothing more.
fn is_served(state: &ClusterState, name: &str, volume: &Volume) -> bool {
    Activity::of_start(state, name, volume, true).is_none()
}

/// Whether a diskless host has reached a copy, so that it can be promoted, or is not expected to.
fn is_connected(state: &ClusterState, name: &str, volume: &Volume, node: &str) -> bool {
    // The host proposes the attribute before it reports its start.
    let is_barred = state.attribute(node, &effective::diskless_attribute(name)).is_some();
    let runs = |own: &String| ["start", "promote", "demote"].iter().any(|it| has_reached(state, node, own, it));
    is_asynchronous(state, name, node)
        || enabled_services(state, name, volume).first().is_none_or(|own| runs(own) && !is_barred)
}

/// Whether [`end_requests`] has anything to do.
#[must_use]
pub fn has_requests_to_end(state: &ClusterState) -> bool {
    state.catalog.requests.iter().any(|record| record.ended.is_none() && request_outcome(state, record).is_some())
}

/// Records the end of each request whose result the base state of the edit shows.
pub fn end_requests(edit: &mut Edit<'_>) {
    let state = edit.state;
    for record in state.catalog.requests.iter().filter(|record| record.ended.is_none()) {
        if let Some(result) = request_outcome(state, record) {
            end_request(edit, record.id, result);
        }
    }
}

/// Records the result of a request, unless it has one.
pub fn end_request(edit: &mut Edit<'_>, id: u64, result: Result<(), Error>) {
    if let Some(record) = edit.catalog.requests.iter_mut().find(|it| it.id == id && it.ended.is_none()) {
        (record.ended, record.obstacle, record.error) = (Some(edit.now), None, result.err().map(Error::into_recorded));
    }
}

/// The error of a command whose operation on the volume `name` was undone.
#[must_use]
pub fn undone(name: &str, kind: &OperationKind, reason: &str) -> Error {
    if *kind == OperationKind::Create {
        return Error::of(ErrorKind::Failed, format!("cannot create {name}: {reason}")).next("timeline");
    }
    let message = format!("`shimai {}` was undone, and {name} is unchanged: {reason}", kind.command());
    Error::of(ErrorKind::Failed, message).next(format!("volume show {name}"))
}

/// Fails the requests that wait for an operation which is being undone. The later state does not always show that.
pub(super) fn record_undo(edit: &mut Edit<'_>, name: &str, operation: &Operation, reason: &str) {
    for record in edit.catalog.requests.iter_mut().filter(|it| it.work == Some(operation.id) && it.ended.is_none()) {
        (record.ended, record.error) = (Some(edit.now), Some(undone(name, &operation.kind, reason)));
    }
}

/// The volume's own primitives that are meant to run, starting with the volume itself. Empty if the volume is disabled.
#[must_use]
pub fn enabled_services(state: &ClusterState, name: &str, volume: &Volume) -> Vec<String> {
    let Some(configuration) = state.configuration().filter(|it| !it.options.stops_all && !is_cluster_stopped(state))
    else {
        return Vec::new();
    };
    let is_enabled = |id: &String| {
        !effective::primitives(configuration, id).is_empty() && effective::disabled(configuration, id).is_none()
    };
    let Some(own) = volume_service(configuration, name).filter(is_enabled) else { return Vec::new() };
    let mount = volume.mount.as_ref().map(|_| mount_service(name));
    let address = volume.vip.as_ref().map(|_| address_service(name));
    [own].into_iter().chain(mount.into_iter().chain(address).filter(is_enabled)).collect()
}

/// Whether the last action on a service on a node was a successful `operation`, or a probe that found its result.
#[must_use]
pub fn has_reached(state: &ClusterState, node: &str, service: &str, operation: &str) -> bool {
    let history = state.status.nodes.get(node).filter(|it| it.is_member).and_then(|status| status.history.get(service));
    let last = history.and_then(|records| last_action(records));
    let found = if operation == "promote" { code::PROMOTED } else { code::OK };
    last.is_some_and(|last| {
        last.is_answered && [(operation, code::OK), ("monitor", found)].contains(&(last.operation.as_str(), last.code))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::status::{OperationRecord, is_active};

    #[test]
    fn monitor_result_after_a_cleanup_shows_the_role() {
        let mut state = effective::tests::state("resource create data volume promotable");
        for (code, runs) in [(code::PROMOTED, true), (code::NOT_RUNNING, false)] {
            let history = vec![OperationRecord {
                call: 5,
                operation: "monitor".into(),
                interval: Duration::from_secs(9),
                is_answered: true,
                code,
                expected: code::PROMOTED,
                at: None,
                told: None,
                peer: None,
            }];
            assert_eq!(is_active(&history), runs);
            state.status.nodes.get_mut("a").unwrap().history.insert("data".into(), history);
            assert_eq!(has_reached(&state, "a", "data", "promote"), runs);
            assert_eq!(crate::catalog::users::is_running(&state, "data"), runs);
        }
    }
}
