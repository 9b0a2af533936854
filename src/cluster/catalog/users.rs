//! What the cluster log knows about the users of a volume: its NBD clients, and the cluster resources that need it.
//!
//! A client whose connection is lost keeps its cache, and may reconnect days later. Its record therefore stays until it disconnects
//! by itself, or until a forced command replaces the data.
//!
//! Not here: processes and open connections, which only their nodes know.

use super::{Edit, MountState, Operation, Stage, Volume, VolumeClient, holder, mount_service, resources};
use crate::agents::{AgentClass, AgentName, Native};
use crate::configuration::{ServiceKind, tree};
use crate::scheduler::{effective, volume_users};
use crate::state::ClusterState;
use crate::status::{NodeStatus, code, last_action};
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::error_kind::ErrorKind;

/// The largest number of client records of one volume. One record is enough to refuse a command.
const CLIENTS_MAX: usize = 32;

/// The bits of a contents id that a rollback and a restore keep, so that a change of them shows a `cluster rebuild`.
const REBUILD_BITS: u64 = u64::MAX << 32;

/// Returns the client records after `changes`, each of which says whether the client has left. A `connected` client keeps or gets a
/// record, if necessary in place of the oldest other one.
#[must_use]
pub fn updated_clients(
    records: &[VolumeClient],
    changes: &[(VolumeClient, bool)],
    connected: &[VolumeClient],
) -> Vec<VolumeClient> {
    let mut records = records.to_vec();
    let is_connected = |client: &VolumeClient| connected.iter().any(|it| it.is_same(client));
    let changes = changes.iter().map(|(client, has_left)| (client, *has_left && !is_connected(client)));
    for (client, has_left) in changes.chain(connected.iter().map(|client| (client, false))) {
        if has_left {
            records.retain(|it| !it.is_same(client));
        } else if !records.iter().any(|it| it.is_same(client)) {
            records.push(client.clone());
        }
    }
    while records.len() > CLIENTS_MAX {
        records.remove(records.iter().position(|it| !is_connected(it)).unwrap_or(CLIENTS_MAX));
    }
    records
}

/// The id of a volume's contents, which changes with each rollback and restore.
#[must_use]
pub fn contents_id(volume: &Volume) -> u64 {
    volume.contents_id.unwrap_or(volume.id)
}

/// An id that changes with each `cluster rebuild` and forced grant, which can give up acknowledged writes. It starts as 0.
#[must_use]
pub fn history_id(state: &ClusterState, resource: &str) -> u64 {
    let changed = state.catalog.volumes.get(resource).and_then(|volume| Some(volume.contents_id? ^ volume.id));
    (changed.unwrap_or(0) & REBUILD_BITS) ^ super::copy_set::last_forced_epoch(state, resource)
}

/// Gives a volume a new contents id, and forgets the clients of the old contents.
pub(super) fn replace_contents(edit: &mut Edit<'_>, volume: &mut Volume) {
    let id = contents_id(volume) ^ (edit.random() & !REBUILD_BITS).max(1);
    (volume.contents_id, volume.clients) = (Some(id), Vec::new());
    volume.exports.values_mut().for_each(|export| export.sessions.clear());
}

/// The cluster resources that need a volume and may be running, each after its node. The volume's virtual IP is left out.
#[must_use]
pub fn active_services(state: &ClusterState, name: &str) -> Vec<(String, String)> {
    let volume = state.catalog.volumes.get(name).cloned().unwrap_or_default();
    let configuration = effective::written(state);
    let mut services = resources::own_services(&configuration, name, &volume);
    services.retain(|service| *service == mount_service(name));
    services.extend(resources::foreign_users(&configuration, name, &volume));
    let mut active = Vec::new();
    for (node, status) in online_nodes(state) {
        active.extend(services.iter().filter(|it| may_run(status, it)).map(|it| (node.clone(), it.clone())));
    }
    active
}

/// Whether a cluster resource may have started a process that uses a mount or a device. Those that provide one, and addresses, start none.
#[must_use]
pub fn may_own_processes(state: &ClusterState, service: &str) -> bool {
    let found = state.configuration().and_then(|it| tree::find(&it.services, service));
    let Some(ServiceKind::Primitive(primitive)) = found.map(|it| &it.kind) else { return true };
    let is_address = primitive.agent.parse().is_ok_and(|it: AgentName| it.class == AgentClass::Native(Native::Vip));
    !is_address && !volume_users::may_be_storage(&primitive.agent)
}

/// Refuses to replace or delete the data while the volume, or a cluster resource that needs it, has failed to stop.
///
/// # Errors
/// The message names the cluster resource.
pub fn check_no_failed_stop(state: &ClusterState, name: &str, volume: &Volume) -> Result<(), Error> {
    check_stops_on(state, name, volume, |_| true)
}

/// Refuses a change that stops or demotes the Primary while the scheduler keeps it for a failed stop.
pub(super) fn check_primary_can_stop(state: &ClusterState, name: &str, volume: &Volume) -> Result<(), Error> {
    check_stops_on(state, name, volume, |node| holder(state, name) == Some(node))
}

fn check_stops_on(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    is_affected: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let Some((_, service, reason)) = failed_stop(state, name, volume, is_affected) else { return Ok(()) };
    Err(Error::of(ErrorKind::InUse, format!("{name} may still be in use: {reason}"))
        .next(format!("resource cleanup {service}")))
}

/// Why the users of a volume make it necessary to undo an operation, after the node that is the cause.
pub(super) fn objection(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    operation: &Operation,
) -> Option<(String, String)> {
    if !operation.has_reached(Stage::Prepared) {
        return None;
    }
    if !operation.kind.ends_clients() {
        // The other copy of a pair stops for such an operation, and would stay stopped while the Primary serves alone.
        let is_awaited =
            |node: &str| !operation.is_in_place && holder(state, name) == Some(node) && operation.stops_on(node);
        return failed_stop(state, name, volume, is_awaited).map(|(node, _, reason)| (node, reason));
    }
    if let Some(client) = volume.clients.first().filter(|_| operation.needs_no_clients) {
        let reason = format!("an NBD client ({client}) has opened {name} in the meantime");
        return Some((super::advance::node_list(volume), reason));
    }
    failed_stop(state, name, volume, |_| true).map(|(node, _, reason)| (node, reason))
}

/// The node, the cluster resource and the description of a failed stop on an affected node.
fn failed_stop(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    is_affected: impl Fn(&str) -> bool,
) -> Option<(String, String, String)> {
    let nodes = online_nodes(state).filter(|(node, _)| is_affected(node));
    let failures = nodes.flat_map(|node| node.1.failures.iter().map(move |failure| (node, failure)));
    let mut stops = failures.filter(|(_, failure)| failure.operation == "stop").peekable();
    stops.peek()?;
    let configuration = effective::written(state);
    let mut services = resources::own_services(&configuration, name, volume);
    services.extend(resources::foreign_users(&configuration, name, volume));
    let ((node, status), failure) = stops.find(|(_, failure)| services.contains(&failure.service))?;
    let service = &failure.service;
    let reason = match status.reasons.get(service) {
        Some(why) => format!("the stop of {service} failed on {node}: {why}"),
        None => format!("the stop of {service} failed on {node}"),
    };
    Some((node.clone(), service.clone(), reason))
}

/// The cluster resources that mount volumes, in one revision of the configuration.
#[derive(Debug, Default)]
pub struct VolumeMounts {
    /// Each mount, and whether it is enabled.
    mounts: Vec<(volume_users::VolumeUse, bool)>,
}

impl VolumeMounts {
    /// Finds the mounts in the current configuration.
    #[must_use]
    pub fn of(state: &ClusterState) -> Self {
        let Some(configuration) = state.configuration() else { return Self::default() };
        let is_mount = |id: &str| match tree::find(&configuration.services, id).map(|service| &service.kind) {
            Some(ServiceKind::Primitive(primitive)) => {
                primitive.agent.parse().is_ok_and(|it: AgentName| matches!(it.class, AgentClass::Native(Native::Mount)))
            }
            _ => false,
        };
        let mounts = volume_users::uses(configuration).into_iter().filter(|it| is_mount(&it.user)).map(|mount| {
            let is_enabled = effective::disabled(configuration, &mount.user).is_none();
            (mount, is_enabled)
        });
        Self { mounts: mounts.collect() }
    }

    /// Each mount's name, with the replicated resource that it mounts.
    pub(crate) fn resources(&self) -> impl Iterator<Item = (&String, &String)> {
        self.mounts.iter().map(|(it, _)| (&it.user, &it.resource))
    }

    /// The numbers of a resource's volumes to which network clients must not write. An enabled mount counts while it is stopped too,
    /// so that a move opens no gap.
    #[must_use]
    pub fn protected_volumes(&self, state: &ClusterState, resource: &str) -> Vec<u16> {
        let volume = state.catalog.volumes.get(resource);
        if volume.is_some_and(|volume| volume.allows_network_writes) {
            return Vec::new();
        }
        let mounts = self
            .mounts
            .iter()
            .filter(|(it, is_enabled)| it.resource == resource && (*is_enabled || is_running(state, &it.user)));
        let numbers = mounts.filter_map(|(it, _)| it.number.as_deref().map_or(Some(0), |number| number.parse().ok()));
        let is_formatting =
            volume.and_then(|it| it.mount.as_ref()).is_some_and(|it| it.state == MountState::Unformatted);
        numbers.chain(is_formatting.then_some(0)).collect()
    }
}

/// Whether a cluster resource may be running on an online node.
#[must_use]
pub fn is_running(state: &ClusterState, service: &str) -> bool {
    online_nodes(state).any(|(_, status)| may_run(status, service))
}

/// Refuses the removal of an online node on which a cluster resource may be running.
pub(super) fn check_runs_nothing(state: &ClusterState, node: &str) -> Result<(), Error> {
    let Some((_, status)) = online_nodes(state).find(|(name, _)| *name == node) else { return Ok(()) };
    let running = Vec::from_iter(status.history.keys().map(String::as_str).filter(|it| may_run(status, it)));
    if running.is_empty() {
        return Ok(());
    }
    let message = format!("{} is running on {node}; move it away first", running.join(", "));
    Err(Error::new(message).advise(Advice::cluster(&["node", "standby", node])))
}

fn online_nodes(state: &ClusterState) -> impl Iterator<Item = (&String, &NodeStatus)> {
    state.status.nodes.iter().filter(|(_, status)| status.is_member)
}

/// Whether the last action on a service was neither a successful stop, nor a probe that did not find it running.
pub(super) fn may_run(status: &NodeStatus, service: &str) -> bool {
    let last = status.history.get(service).and_then(|records| last_action(records));
    last.is_some_and(|last| match last.operation.as_str() {
        "stop" => !last.is_answered || last.code != code::OK,
        "monitor" => [code::OK, code::PROMOTED].contains(&last.code),
        _ => true,
    })
}
