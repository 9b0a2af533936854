//! `cluster stop --all` and `cluster start --all`, and what still runs after a stop of all services.
//!
//! Not here: the end of the stop after a restart (`state::planned_stop`), and its plans (`scheduler::planned_stop`).

use std::collections::BTreeSet;
use std::slice::from_ref;

use super::forwarded_attachments::check_no_reader;
use super::resources::has_flag;
use super::{Edit, check_not_attached, holder, is_online};
use crate::configuration::{Configuration, Role, ServiceKind, tree};
use crate::scheduler::effective;
use crate::scheduler::planned_stop::stoppable_services;
use crate::state::planned_stop::is_cluster_stopped;
use crate::state::{ClusterState, MemberKind};
use crate::status::is_active;
use crate::status::plan::Plan;
use shimai_model::Error;

/// Begins or ends the stop of all services, and returns whether that is a change.
///
/// # Errors
/// A volume is attached, so the cluster cannot stop its users.
pub fn set_cluster_stopped(edit: &mut Edit<'_>, is_stopped: bool) -> Result<bool, Error> {
    let state = edit.state;
    edit.catalog.stopped_daemons.clear();
    if is_stopped {
        for (name, volume) in &state.catalog.volumes {
            check_not_attached(state, name, |_| true)?;
            check_no_reader(name, volume, |_| true)?;
        }
        let online = state.status.nodes.iter().filter(|(_, node)| node.is_member);
        edit.catalog.stopped_daemons.extend(online.filter_map(|(name, node)| Some((name.clone(), node.daemon?))));
        let arbiters = state.members.iter().filter(|(_, member)| member.kind == MemberKind::Arbiter);
        edit.catalog.stopped_daemons.extend(arbiters.filter_map(|(name, it)| Some((name.clone(), it.incarnation?))));
    }
    Ok(edit.catalog.stopped_daemons != state.catalog.stopped_daemons)
}

/// Refuses a change that needs a Primary while the cluster is stopped.
pub(super) fn check_not_stopped(state: &ClusterState) -> Result<(), Error> {
    if is_cluster_stopped(state) {
        return Err(Error::new("the cluster is stopped").next("cluster start --all"));
    }
    Ok(())
}

/// The services that still run, and the volumes that still have a Primary.
#[must_use]
pub fn unstopped_services<'a>(configuration: &Configuration, plan: &'a Plan) -> BTreeSet<&'a str> {
    let services = stoppable_services(configuration).flat_map(|root| tree::all(from_ref(root)));
    let services: BTreeSet<&str> = services.map(|service| service.id.as_str()).collect();
    let volumes = effective::granted_volumes(configuration);
    let running = plan.placements.iter().filter(|it| !it.before.nodes.is_empty()).filter(|it| {
        // The name of a unique clone's instance ends with its number.
        let id = it.service.split_once(':').map_or(it.service.as_str(), |(id, _)| id);
        services.contains(id) || it.before.role == Role::Promoted && volumes.contains_key(id)
    });
    running.map(|placement| placement.service.as_str()).collect()
}

/// The online nodes that would be fenced if they were switched off, although they run only Secondaries and fence devices.
/// Empty while a volume has a Primary, which needs its copies.
#[must_use]
pub fn idle_nodes(state: &ClusterState) -> BTreeSet<String> {
    let Some(configuration) = state.configuration() else { return BTreeSet::new() };
    let has_primary =
        state.grants.records().any(|(name, _)| holder(state, name).is_some_and(|it| is_online(state, it)));
    if !configuration.options.fences || configuration.options.is_maintained || has_primary {
        return BTreeSet::new();
    }
    let volumes = effective::granted_volumes(configuration);
    let is_fence_device = |id: &str| {
        let kind = tree::find(&configuration.services, id).map(|service| &service.kind);
        matches!(kind, Some(ServiceKind::Primitive(it)) if it.agent.starts_with("stonith:"))
    };
    let idle = state.status.nodes.iter().filter(|(name, node)| {
        let mut active = node.history.iter().filter(|(_, records)| is_active(records));
        node.is_member
            && !has_flag(configuration, name, "maintenance")
            && active.all(|(id, _)| volumes.contains_key(id) || is_fence_device(id))
    });
    idle.map(|(name, _)| name.clone()).collect()
}
