//! Checks changes of volumes against the location constraints.

use std::collections::BTreeSet;

use super::{copy_set, volume_service};
use crate::configuration::Location;
use crate::configuration::score::Score;
use crate::scheduler::storage_in_use::StopObstacle;
use crate::scheduler::{Scheduler, effective};
use crate::state::ClusterState;
use crate::status::{Status, Timestamp};
use shimai_model::Error;
use shimai_model::advice::Advice;

/// Refuses to change the site of a multi-copy volume to that of `node`, if location constraints ban its promotion on every host there.
///
/// # Errors
/// The message names the constraint on `node`.
pub fn check_site_is_allowed(state: &ClusterState, name: &str, node: &str, now: Timestamp) -> Result<(), Error> {
    let Some(set) = copy_set(state, name).filter(|set| set.site_of(node) != Some(set.site)) else { return Ok(()) };
    let Some(id) = promotion_ban(state, name, node, now) else { return Ok(()) };
    let mut hosts = set.hosts.keys().filter(|host| set.site_of(host) == set.site_of(node));
    if hosts.any(|host| promotion_ban(state, name, host, now).is_none()) {
        return Ok(());
    }
    let message = format!("cannot move {name} to the site of {node}: the constraint {id} forbids its promotion there");
    Err(Error::new(message).advise(Advice::cluster(&["constraint", "remove", &id])))
}

/// The id of an operator's constraint that forbids the promotion of a volume on a node.
pub(super) fn promotion_ban(state: &ClusterState, name: &str, node: &str, now: Timestamp) -> Option<String> {
    let configuration = effective::compiled(&effective::written(state));
    let status = scheduler_status(state);
    let service = volume_service(&configuration, name)?;
    Scheduler::new(&configuration, &[], &status, now).promotion_ban(&service, node).map(str::to_owned)
}

/// Refuses a copy on a node where a location constraint keeps the volume from running, so that no resync could fill it.
pub(super) fn check_not_banned(state: &ClusterState, name: &str, node: &str) -> Result<(), Error> {
    let Some(configuration) = state.configuration() else { return Ok(()) };
    let is_ban = |it: &&Location| {
        it.node == node
            && it.score == Score::NEVER
            && !it.is_for_promoted
            && volume_service(configuration, name)
                .is_some_and(|own| effective::primitives(configuration, &it.service).contains(&own))
    };
    let Some(Location { id, .. }) = configuration.locations.iter().find(is_ban) else { return Ok(()) };
    Err(Error::new(format!("the constraint {id} bans {name} from {node}")).advise(Advice::cluster(&[
        "constraint",
        "remove",
        id,
    ])))
}

/// Like [`check_not_banned`], and also refuses a node that a location rule bans at the time `now`.
pub(super) fn check_new_copy_may_run(
    state: &ClusterState,
    name: &str,
    node: &str,
    now: Timestamp,
) -> Result<(), Error> {
    check_not_banned(state, name, node)?;
    let Some(stored) = state.configuration().filter(|it| !it.location_rules.is_empty()) else { return Ok(()) };
    let configuration = effective::compiled(&effective::written(state));
    let status = scheduler_status(state);
    let Some(service) = volume_service(&configuration, name) else { return Ok(()) };
    let scheduler = Scheduler::new(&configuration, &[], &status, now);
    let bans = scheduler.placement_bans(&service, node);
    let Some(rule) = stored.location_rules.iter().find(|it| bans.contains(&it.id.as_str())) else { return Ok(()) };
    let id = &rule.id;
    let message =
        format!("the rule {id} bans {name} from {node}; change the attributes of that node, or remove the rule");
    Err(Error::new(message).advise(Advice::cluster(&["constraint", "remove", id])))
}

/// Refuses to stop or move a volume that the scheduler keeps on its node for an obstacle that `counts`.
pub(super) fn check_no_obstacle(
    state: &ClusterState,
    name: &str,
    now: Timestamp,
    counts: fn(&StopObstacle) -> bool,
) -> Result<(), Error> {
    let configuration = effective::configuration(state);
    let Some(service) = volume_service(&configuration, name) else { return Ok(()) };
    let mut obstacles = StopObstacle::all(&configuration, &scheduler_status(state), now).into_iter().filter(counts);
    let obstacle = obstacles.find(|it| it.storage.contains(&service));
    obstacle.map_or(Ok(()), |it| Err(it.refusal()))
}

/// What the constraints demand of a node that is to serve a volume.
pub(super) struct Demands {
    /// The nodes on which the volume, or a service that needs it, must not run or be promoted.
    pub(super) banned: BTreeSet<String>,
    /// The nodes that a location constraint prefers for one of those.
    pub(super) preferred: BTreeSet<String>,
    /// The other volumes that must be served on the same node.
    pub(super) colocated: Vec<String>,
}

pub(super) fn demands(state: &ClusterState, name: &str, now: Timestamp) -> Demands {
    let configuration = effective::compiled(&effective::written(state));
    let status = scheduler_status(state);
    let mut bound = effective::dependents(&configuration);
    for (service, volume) in effective::granted_volumes(&configuration) {
        bound.entry(volume).or_default().push(service);
    }
    let own = bound.remove(name).unwrap_or_default();
    bound.retain(|_, services| services.iter().any(|it| own.contains(it)));
    let scheduler = Scheduler::new(&configuration, &[], &status, now);
    let is_banned = |node: &&String| own.iter().any(|service| scheduler.promotion_ban(service, node).is_some());
    let is_own = |id: &str| effective::primitives(&configuration, id).iter().any(|it| own.contains(it));
    let preferences = configuration.locations.iter().filter(|it| it.score > Score::ZERO && is_own(&it.service));
    Demands {
        preferred: preferences.map(|it| it.node.clone()).collect(),
        banned: state.members.keys().filter(is_banned).cloned().collect(),
        colocated: bound.into_keys().collect(),
    }
}

/// The status with which a leader that has quorum would plan.
pub(super) fn scheduler_status(state: &ClusterState) -> Status {
    let mut status = effective::status(state, true);
    effective::add_cluster_attributes(&mut status, &state.name, None);
    status
}
