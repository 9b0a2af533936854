//! Bans each volume of the catalog from the nodes where it must not run.
//!
//! The bans are derived for each plan and never stored. So the scheduler stops a volume and its dependents in order when an
//! operation needs that, and starts them again when the operation has ended.

use std::collections::BTreeMap;

use super::{effective, volume_users};
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Location, tree};
use crate::state::ClusterState;
use crate::state::catalog::{OperationKind, Volume};
use crate::status::is_active;

/// Adds the bans to a compiled configuration. `shimai why` prints their ids.
pub(crate) fn add_bans(configuration: &mut Configuration, state: &ClusterState) {
    let volumes = &state.catalog().volumes;
    if volumes.is_empty() {
        return;
    }
    if volumes.values().any(|volume| volume.restore.is_some()) {
        ban_users_during_restores(configuration, volumes);
    }
    let roots = tree::roots(&configuration.services);
    for (service, resource) in effective::volumes(configuration) {
        let Some((volume, root)) = volumes.get(&resource).zip(roots.get(service.as_str())) else {
            continue;
        };
        for node in configuration.nodes.iter().map(|node| &node.name) {
            if let Some(reason) = ban_reason(state, &service, volume, node) {
                configuration.locations.push(Location::new(
                    format!("{resource}-{reason}-on-{node}"),
                    &root.id,
                    node,
                    Score::NEVER,
                ));
            }
        }
    }
}

/// A mount that is enabled during a restore waits for its end. Its start would fail, and that failure would move the Primary.
fn ban_users_during_restores(configuration: &mut Configuration, volumes: &BTreeMap<String, Volume>) {
    for volume_users::VolumeUse { user, resource, .. } in volume_users::uses(configuration) {
        if volumes.get(&resource).is_some_and(|volume| volume.restore.is_some()) {
            let ban = |node: &String| {
                Location::new(format!("{user}-awaits-the-restore-of-{resource}-on-{node}"), &user, node, Score::NEVER)
            };
            configuration.locations.extend(configuration.nodes.iter().map(|node| ban(&node.name)));
        }
    }
}

fn ban_reason(state: &ClusterState, service: &str, volume: &Volume, node: &str) -> Option<&'static str> {
    if volume.host(node).is_none() {
        return Some("has-no-copy");
    }
    let is_running =
        || state.status.nodes.get(node).and_then(|it| it.history.get(service)).is_some_and(|it| is_active(it));
    let stopping = volume.operation.as_ref().filter(|it| it.stops_on(node) && !(it.is_in_place && is_running()));
    match stopping.map(|operation| &operation.kind) {
        Some(OperationKind::Rollback { .. }) => Some("is-being-rolled-back"),
        Some(OperationKind::Delete { .. } | OperationKind::DeleteData) => Some("is-being-deleted"),
        Some(OperationKind::AddCopy | OperationKind::ReplaceCopy) => Some("restarts-for-a-new-copy"),
        Some(OperationKind::RemoveCopy) => Some("is-being-removed"),
        Some(OperationKind::Convert) => Some("is-being-converted"),
        Some(_) => Some("gets-a-new-disk"),
        None if volume.is_unprepared(node) => Some("has-an-unprepared-disk"),
        // A start without the disk would fail, and that failure would outlast the replacement of the disk.
        None => (state.members.get(node)?.number != volume.copies.get(node)?.member).then_some("has-an-unchecked-disk"),
    }
}

/// Whether a change of a volume's record can change its bans or its pin.
pub(crate) fn differs(before: Option<&Volume>, after: Option<&Volume>) -> bool {
    fn allowed(volume: Option<&Volume>) -> BTreeMap<&String, u64> {
        let copies = volume.into_iter().flat_map(|volume| volume.hosts().filter(|(node, _)| volume.may_run_on(node)));
        copies.map(|(node, copy)| (node, copy.member)).collect()
    }
    let [old, new] = [before, after].map(|volume| Some(volume?.attachment.as_ref()?.id));
    let is_in_place =
        |volume: Option<&Volume>| volume.and_then(|it| it.operation.as_ref()).is_some_and(|it| it.is_in_place);
    let [was_restoring, is_restoring] = [before, after].map(|volume| volume.is_some_and(|it| it.restore.is_some()));
    old != new
        || was_restoring != is_restoring
        || is_in_place(before) != is_in_place(after)
        || allowed(before) != allowed(after)
}
