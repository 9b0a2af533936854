//! Bans each volume of the catalog from the nodes where it must not run.
//!
//! The bans are derived for each plan and never stored. So the scheduler stops a volume and its dependents in order when an
//! operation needs that, and starts them again when the operation has ended.

use std::collections::BTreeMap;

use super::{CatalogError, OperationKind, Volume, copy_set, volume_service};
use crate::commands::draft;
use crate::configuration::{Configuration, Location};
use crate::effective;
use crate::scheduler::Scheduler;
use crate::score::Score;
use crate::state::ClusterState;
use crate::status::Timestamp;

/// Adds the bans to a compiled configuration. `shimai why` prints their ids.
pub(crate) fn add_bans(configuration: &mut Configuration, state: &ClusterState) {
    let volumes = &state.catalog().volumes;
    if volumes.is_empty() {
        return;
    }
    for (service, resource) in effective::volumes(configuration) {
        let Some((volume, root)) = volumes.get(&resource).zip(draft::root(&configuration.services, &service)) else {
            continue;
        };
        for node in configuration.nodes.iter().map(|node| &node.name) {
            if let Some(reason) = ban_reason(state, volume, node) {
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

fn ban_reason(state: &ClusterState, volume: &Volume, node: &str) -> Option<&'static str> {
    if volume.host(node).is_none() {
        return Some("has-no-copy");
    }
    match volume.operation.as_ref().filter(|operation| operation.stops_on(node)).map(|operation| &operation.kind) {
        Some(OperationKind::Rollback { .. }) => Some("is-being-rolled-back"),
        Some(OperationKind::Delete { .. }) => Some("is-being-deleted"),
        Some(OperationKind::AddCopy | OperationKind::ReplaceCopy) => Some("restarts-for-a-new-copy"),
        Some(OperationKind::RemoveCopy) => Some("is-being-removed"),
        Some(OperationKind::Convert) => Some("is-being-converted"),
        Some(_) => Some("gets-a-new-disk"),
        // A start without the disk would fail, and that failure would outlast the replacement of the disk.
        None => (state.members.get(node)?.number != volume.copies.get(node)?.member).then_some("has-an-unchecked-disk"),
    }
}

/// Refuses to change the site of a multi-copy volume to that of `node`, if location constraints ban its promotion on every host there.
///
/// # Errors
/// The message names the constraint on `node`.
pub fn check_site_is_allowed(state: &ClusterState, name: &str, node: &str, now: Timestamp) -> Result<(), CatalogError> {
    let Some(set) = copy_set(state, name).filter(|set| set.site_of(node) != Some(set.site)) else { return Ok(()) };
    let configuration = effective::compiled(&effective::written(state));
    let Some(service) = volume_service(&configuration, name) else { return Ok(()) };
    let mut status = effective::status(state, true);
    effective::add_cluster_attributes(&mut status, &state.name, None);
    let scheduler = Scheduler::new(&configuration, &[], &status, now);
    let mut hosts = set.hosts.keys().filter(|host| set.site_of(host) == set.site_of(node));
    let are_all_banned = hosts.all(|host| scheduler.promotion_ban(&service, host).is_some());
    let Some(id) = scheduler.promotion_ban(&service, node).filter(|_| are_all_banned) else { return Ok(()) };
    let message = format!("cannot move {name} to the site of {node}: the constraint {id} forbids its promotion there");
    Err(CatalogError::new(message).next(format!("constraint remove {id}")))
}

/// Whether a change of a volume's record can change its bans.
pub(super) fn differs(before: Option<&Volume>, after: Option<&Volume>) -> bool {
    fn allowed(volume: Option<&Volume>) -> BTreeMap<&String, u64> {
        let copies = volume.into_iter().flat_map(|volume| volume.hosts().filter(|(node, _)| volume.may_run_on(node)));
        copies.map(|(node, copy)| (node, copy.member)).collect()
    }
    allowed(before) != allowed(after)
}
