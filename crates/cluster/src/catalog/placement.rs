//! Checks the site of a volume against the location constraints.

use super::{CatalogError, copy_set, volume_service};
use crate::scheduler::{Scheduler, effective};
use crate::state::ClusterState;
use crate::status::Timestamp;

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
