//! Stops services in order before a planned stop takes away the quorum or the copies that they need.
//!
//! Volumes are only demoted. Their replicas keep running, so all copies stay in the in-sync set, and a Primary that cannot be
//! demoted can still flush.

use std::collections::BTreeSet;
use std::slice::from_ref;

use super::effective::{self, NEVER_PROMOTED, promotion_limit_attribute};
use super::pins::PINNED;
use super::volume_users;
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Location, NoQuorum, Service, ServiceKind, tree};
use crate::status::Status;
use crate::status::plan::{Action, Plan, Task};

/// The id of the derived bans, which `shimai why` prints.
const BAN_ID: &str = "cluster-stop";

/// The derived node attribute that shows `cluster stop --all` to the reports.
pub(crate) const STOPPED_ATTRIBUTE: &str = "#cluster-stopped";

/// Changes the scheduler's input for a cluster whose quorum is about to end.
pub(crate) fn prepare_for_quorum_loss(configuration: &mut Configuration, status: &mut Status) {
    // No policy lets a volume write without quorum.
    effective::granted_volumes(configuration).keys().for_each(|service| forbid_promotion(status, service));
    if !matches!(configuration.options.no_quorum, NoQuorum::Ignore | NoQuorum::Freeze) {
        ban_services(configuration);
    }
}

/// Keeps a volume from being Primary, unless it is attached.
pub(super) fn forbid_promotion(status: &mut Status, service: &str) {
    for node in status.nodes.values_mut() {
        let limit = node.attributes.entry(promotion_limit_attribute(service)).or_default();
        if limit != PINNED {
            *limit = NEVER_PROMOTED.into();
        }
    }
}

/// A status that pins each volume which `plan` would demote for a planned stop although its mount or disk stays. Pacemaker's rules do that
/// if the mount is unmanaged, or a service on it has failed to stop, and it would discard the cache. `None` if there is no such volume.
pub(super) fn pin_volumes_in_use(configuration: &Configuration, status: &Status, plan: &Plan) -> Option<Status> {
    let is_forbidden = |action: &&Action| {
        let limit = promotion_limit_attribute(&action.service);
        status
            .nodes
            .get(&action.node)
            .and_then(|node| node.attributes.get(&limit))
            .is_some_and(|it| it == NEVER_PROMOTED)
    };
    let mut demotions = plan.actions.iter().filter(|it| it.task == Task::Demote).filter(is_forbidden).peekable();
    demotions.peek()?;
    let mut staying: BTreeSet<(&String, &String)> =
        plan.fates.iter().flat_map(|it| it.before.nodes.iter().map(move |node| (&it.service, node))).collect();
    for stop in plan.actions.iter().filter(|it| it.task == Task::Stop) {
        staying.remove(&(&stop.service, &stop.node));
    }
    let (volumes, uses) = (effective::volumes(configuration), volume_users::uses(configuration));
    let mut pinned = None;
    for Action { service, node, .. } in demotions {
        let resource = volumes.get(service);
        if uses.iter().any(|it| Some(&it.resource) == resource && staying.contains(&(&it.user, node))) {
            let node = pinned.get_or_insert_with(|| status.clone()).nodes.get_mut(node)?;
            node.attributes.insert(promotion_limit_attribute(service), PINNED.into());
        }
    }
    pinned
}

/// Bans the [`stoppable_services`] from every node.
pub(super) fn ban_services(configuration: &mut Configuration) {
    let mut bans = Vec::new();
    for service in stoppable_services(configuration) {
        let nodes = configuration.nodes.iter();
        bans.extend(nodes.map(|node| Location::new(BAN_ID, &service.id, &node.name, Score::NEVER)));
    }
    configuration.locations.extend(bans);
}

/// The outermost resources that contain neither a volume nor a fence device.
pub(crate) fn stoppable_services(configuration: &Configuration) -> impl Iterator<Item = &Service> {
    let stays = |service: &Service| match &service.kind {
        ServiceKind::Primitive(it) => effective::is_volume(it) || it.agent.starts_with("stonith:"),
        ServiceKind::Group(_) | ServiceKind::Clone(_) => false,
    };
    configuration.services.iter().filter(move |root| !tree::all(from_ref(*root)).into_iter().any(stays))
}

#[cfg(test)]
mod tests;
