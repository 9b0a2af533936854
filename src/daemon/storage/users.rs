//! Finds the users of a volume, for `volume show` and for the check that delete, rollback, rename and restore share.
//!
//! Each host reports its processes, block devices and NBD connections. The log adds the cluster resources, and the clients that have
//! lost their connection.

pub(crate) mod departures;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_api::view::{UserKind, UserView};
use shimai_api::{ErrorKind, Warning, build};
use shimai_cluster::catalog::{self, MountState, VolumeClient};
use shimai_engine::ClientIdentity;
use shimai_io::task::{boxed, spawn};
use shimai_manager::agents::volume_users;
use shimai_manager::{Device, Manager};
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::shell;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::node::Node;
use super::probe::CALL_TIMEOUT;
use crate::host::member_calls;
use crate::resources::clients;

/// How long the check waits for a client that has just disconnected to be gone.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a node waits for the log to have the latest arrivals and departures of clients.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The largest number of users that a message names.
const NAMED_MAX: usize = 8;

/// Asks a host for its users of the named volume.
#[derive(Serialize, Deserialize)]
pub(crate) struct UsersCall(pub(crate) String);

impl member_calls::Call for UsersCall {
    const TOPIC: &'static str = "volume-users";
    type Reply = LocalUsers;
}

/// A command that can harm the users of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Delete,
    Rollback,
    Restore,
    Rename,
    /// An attachment or a new mount, which takes the volume from its other writers.
    NewWriter,
    /// The removal of the mount.
    Unmount,
}

/// What uses a volume on one node, apart from the cluster's own mount.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LocalUsers {
    /// The processes, mounts and other devices on the volume's block devices.
    processes: Vec<String>,
    /// Those of the processes that no service can own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    login_processes: Vec<String>,
    /// Whether the volume has a device from `attach-device`.
    has_device: bool,
    has_client: bool,
    /// The description of each connected NBD client, and its record.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    clients: Vec<(String, VolumeClient)>,
    /// The version of the catalog that has the node's latest client records.
    #[serde(skip_serializing_if = "Option::is_none")]
    catalog_version: Option<u64>,
}

/// Finds the users on this node.
pub(crate) async fn local(node: &Arc<Node>, name: &str) -> Result<LocalUsers, Error> {
    let connected = clients::registry(node, name).map(|registry| registry.connected()).unwrap_or_default();
    let mut users = LocalUsers { has_client: !connected.is_empty(), ..LocalUsers::default() };
    users.clients = connected.iter().map(|it| (describe(node, it), clients::record_of(node, it))).collect();
    let mut is_device_expected = false;
    if let Some(manager) = node.try_manager() {
        let own = Arc::clone(node);
        let recorder = Arc::clone(&manager);
        // After a failure, a client that has left is still listed.
        let _ = timeout(LOG_TIMEOUT, spawn(async move { clients::record(&own, &recorder).await })).await;
        let state = manager.consensus().latest();
        users.catalog_version = Some(state.catalog.version);
        // The device for mkfs is the cluster's own.
        let mount = state.catalog.volumes.get(name).and_then(|volume| volume.mount.as_ref());
        if mount.is_some_and(|mount| mount.state == MountState::Unformatted) {
            return Ok(users);
        }
        is_device_expected =
            mount.is_some() || catalog::active_services(&state, name).iter().any(|(on, _)| on == node.name());
    }
    let run_dir = std::path::absolute(node.run_dir()).unwrap_or_else(|_| node.run_dir().to_owned());
    let found = volume_users(&run_dir, name).await.map_err(|error| Error::new(error.to_string()))?;
    users.processes = found.iter().map(ToString::to_string).collect();
    for user in &found {
        if user.belongs_to_login().map_err(|error| Error::new(error.to_string()))? {
            users.login_processes.push(user.to_string());
        }
    }
    users.has_device = node.find(name).is_some()
        && !Device::volumes(&run_dir, name).map_err(|error| Error::new(error.to_string()))?.is_empty();
    // Another program can open the export names that are meant for block devices.
    users.has_client |= serves_device(node, name) && !is_device_expected && !users.has_device;
    Ok(users)
}

fn serves_device(node: &Node, name: &str) -> bool {
    clients::registry(node, name).is_some_and(|registry| registry.has_device())
}

fn describe(node: &Node, client: &ClientIdentity) -> String {
    let Some(pid) = client.process.filter(|_| !client.is_recorded()) else {
        return clients::record_of(node, client).to_string();
    };
    let program = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    format!("{}[{pid}]", program.trim())
}

/// Lists the users of a volume on all its online hosts. For a resource from `.res` files, only this node is searched.
pub(crate) async fn find(node: &Arc<Node>, name: &str) -> Vec<UserView> {
    let manager = node.try_manager();
    let replies = match manager.as_ref().filter(|it| it.consensus().latest().catalog.volumes.contains_key(name)) {
        Some(manager) => ask_hosts(manager, name).await,
        None => vec![(node.name().to_owned(), local(node, name).await)],
    };
    let mut users = Vec::new();
    let mut connected = Vec::new();
    for (host, reply) in replies {
        let user = |kind, description| build!(UserView { kind, node: Some(host.clone()), description });
        let Ok(local) = reply.map_err(|error| users.push(user(UserKind::Unknown, error.message))) else { continue };
        users.extend(local.processes.into_iter().map(|process| user(UserKind::Local, process)));
        users.extend(local.has_device.then(|| user(UserKind::Device, "attach-device".into())));
        users.extend((local.has_client && local.clients.is_empty()).then(|| user(UserKind::Client, "unknown".into())));
        for (description, record) in local.clients {
            users.push(user(UserKind::Client, description));
            connected.push(record);
        }
    }
    let Some(state) = manager.map(|manager| manager.consensus().latest()) else { return users };
    let attached = catalog::attachment(&state, name).map(|attachment| &attachment.node);
    for user in users.iter_mut().filter(|user| user.kind == UserKind::Device && user.node.as_ref() == attached) {
        user.description = "volume attach".into();
    }
    for client in state.catalog.volumes.get(name).into_iter().flat_map(|volume| &volume.clients) {
        if !connected.iter().any(|it| it.is_same(client)) {
            users.push(build!(UserView {
                kind: UserKind::DisconnectedClient,
                node: None,
                description: client.to_string()
            }));
        }
    }
    for (host, service) in catalog::active_services(&state, name) {
        users.push(build!(UserView { kind: UserKind::Resource, node: Some(host), description: service }));
    }
    users.sort();
    users
}

/// Asks all online hosts at once, and waits until this member has applied their client records.
async fn ask_hosts(manager: &Arc<Manager>, name: &str) -> Vec<(String, Result<LocalUsers, Error>)> {
    let state = manager.consensus().latest();
    let mut calls = JoinSet::new();
    let Some(volume) = state.catalog.volumes.get(name) else { return Vec::new() };
    for (host, _) in volume.hosts().filter(|(host, _)| catalog::is_online(&state, host)) {
        let manager = Arc::clone(manager);
        let host = host.clone();
        let name = name.to_owned();
        calls.spawn(boxed(async move {
            let reply = member_calls::ask(&manager, &host, &UsersCall(name), CALL_TIMEOUT).await;
            (host, reply.map_err(|error| Error::new(error.to_string())))
        }));
    }
    let replies = calls.join_all().await;
    let version = replies.iter().filter_map(|(_, reply)| reply.as_ref().ok()?.catalog_version).max().unwrap_or(0);
    let mut states = manager.consensus().state();
    let _ = timeout(LOG_TIMEOUT, async { states.wait_for(|it| it.catalog.version >= version).await.is_ok() }).await;
    replies
}

/// Refuses `action` while the volume has users. If it `is_forced`, returns a warning about each of them instead.
pub(crate) async fn check(
    node: &Arc<Node>,
    name: &str,
    action: Action,
    is_forced: bool,
) -> Result<Vec<Warning>, Error> {
    if let Some(manager) = node.try_manager().filter(|_| action != Action::Unmount) {
        catalog::check_not_attached(&manager.consensus().latest(), name, |_| true)?;
    }
    let deadline = Instant::now() + DISCONNECT_TIMEOUT;
    loop {
        let is_last = Instant::now() >= deadline;
        let mut users = find(node, name).await;
        users.retain(|user| action != Action::NewWriter || !is_export_client(node, name, user));
        if action == Action::NewWriter && users.iter().any(|user| user.kind == UserKind::Unknown) {
            let replaced = replaced_secondaries(node, name).await;
            users.retain(|it| {
                it.kind != UserKind::Unknown || it.node.as_ref().is_none_or(|host| !replaced.contains(host))
            });
        }
        // A restore stops nothing, so it would write below the device's page cache.
        let has_device = action == Action::Restore
            && (serves_device(node, name) || users.iter().any(|user| user.kind == UserKind::Device));
        let result = if has_device { Err(device_refusal(name, &users)) } else { judge(name, users, action, is_forced) };
        if result.is_ok() || is_last {
            return result;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The nodes whose daemons are being replaced while another node serves the volume. They cannot reply, and have no writer.
async fn replaced_secondaries(node: &Node, name: &str) -> Vec<String> {
    let Some(manager) = node.try_manager() else { return Vec::new() };
    let mut nodes = manager.awaited_nodes().await;
    let state = manager.consensus().latest();
    nodes.retain(|host| catalog::holder(&state, name).is_some_and(|holder| holder != host));
    nodes
}

/// Refuses the first writable export of a volume while a block device, or a client without an export, has it open.
pub(crate) async fn check_only_export_clients(
    node: &Arc<Node>,
    name: &str,
    volume: &catalog::Volume,
) -> Result<(), Error> {
    let deadline = Instant::now() + DISCONNECT_TIMEOUT;
    loop {
        let is_last = Instant::now() >= deadline;
        let mut users = find(node, name).await;
        users.retain(|user| match user.kind {
            UserKind::Client => {
                user.description.rsplit_once('@').is_none_or(|(client, _)| !volume.exports.contains_key(client))
            }
            kind => kind == UserKind::Device,
        });
        if users.is_empty() {
            return Ok(());
        }
        if is_last {
            let clauses = [clauses(name, &users).join("; "), "stop these users first, or add --read-only".to_owned()];
            return Err(Error::of(ErrorKind::InUse, clauses.join("; ")));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Refuses a volume's first export while it has clients on the general NBD ports, which would lose their connections.
pub(crate) async fn check_no_network_clients(
    node: &Arc<Node>,
    state: &shimai_cluster::state::ClusterState,
    name: &str,
) -> Result<(), Error> {
    // The record of a client on the unix socket has its node's name in place of an address.
    let records = state.catalog.volume(name)?.clients.iter().filter(|it| !state.members.contains_key(&it.host));
    let on_network: Vec<String> = records.map(ToString::to_string).collect();
    if on_network.is_empty() {
        return Ok(());
    }
    let mut users = find(node, name).await;
    users.retain(|user| user.kind == UserKind::Client && on_network.contains(&user.description));
    if users.is_empty() {
        return Ok(());
    }
    let remedy = format!(
        "an export would close the general NBD ports to them; stop these users first, or run `shimai volume set {name} allow-network-writes=yes`"
    );
    Err(Error::of(ErrorKind::InUse, [clauses(name, &users).join("; "), remedy].join("; ")))
}

/// Whether a user is the client of an export. The catalog decides whether that goes with a new writer.
fn is_export_client(node: &Node, name: &str, user: &UserView) -> bool {
    let state = node.try_manager().map(|manager| manager.consensus().latest());
    let volume = state.as_ref().and_then(|state| state.catalog.volumes.get(name));
    volume
        .zip(user.description.split_once('@'))
        .is_some_and(|(volume, (client, _))| volume.exports.contains_key(client))
}

/// One clause of a message for each program that a restart of the volume's mount would end, and that no service starts again.
pub(crate) async fn ended_by_restart(node: &Arc<Node>, name: &str) -> Vec<String> {
    let mut users = find(node, name).await;
    let has_mount = users.iter().any(|user| user.kind == UserKind::Resource);
    let restarted = nodes_with_services(name, &users);
    users.retain(|user| has_mount && user.kind == UserKind::Local && !restarted.contains(&user.node));
    clauses(name, &users)
}

/// The nodes that run a service which needs the volume. Its processes cannot be distinguished from others on that node.
fn nodes_with_services(name: &str, users: &[UserView]) -> Vec<Option<String>> {
    let is_service = |it: &&UserView| it.kind == UserKind::Resource && it.description != catalog::mount_service(name);
    users.iter().filter(is_service).map(|user| user.node.clone()).collect()
}

fn judge(name: &str, mut users: Vec<UserView>, action: Action, is_forced: bool) -> Result<Vec<Warning>, Error> {
    let restarted = nodes_with_services(name, &users);
    users.retain(|user| match user.kind {
        UserKind::Resource => false,
        // A device that still works is a user by itself.
        UserKind::Local if action == Action::NewWriter => false,
        UserKind::Client | UserKind::DisconnectedClient if action == Action::Unmount => false,
        UserKind::Local => action != Action::Rollback || !restarted.contains(&user.node),
        _ => true,
    });
    let clauses = clauses(name, &users);
    if is_forced || clauses.is_empty() {
        return Ok(clauses.into_iter().map(|user| Warning::UserOverridden { user }).collect());
    }
    let (kind, remedy) = match users.iter().all(|user| user.kind == UserKind::Unknown) {
        true => (ErrorKind::Unavailable, "repeat the command, or add --force"),
        false => (ErrorKind::InUse, "stop these users first, or add --force"),
    };
    Err(Error::of(kind, [clauses.join("; ").as_str(), remedy].join("; ")))
}

fn device_refusal(name: &str, users: &[UserView]) -> Error {
    let mut clauses = clauses(name, users);
    clauses.push(format!("{name} cannot be restored while it is in use as a block device, even with --force"));
    let services: Vec<&str> =
        users.iter().filter(|user| user.kind == UserKind::Resource).map(|user| user.description.as_str()).collect();
    let advice = match services.is_empty() {
        true => Advice::command(&["detach-device", name]),
        false => Advice::cluster(&[vec!["resource", "disable"], services, vec!["--wait"]].concat()),
    };
    Error::of(ErrorKind::InUse, clauses.join("; ")).advise(advice)
}

/// One clause of a message for each user.
fn clauses(name: &str, users: &[UserView]) -> Vec<String> {
    let clause = |UserView { kind, node, description: user, .. }: &UserView| {
        let node = node.as_deref().unwrap_or_default();
        match kind {
            UserKind::Resource => format!("{name} is in use on {node} by the cluster resource {user}"),
            UserKind::Local => format!("{name} is in use on {node} by {user}"),
            UserKind::Device => {
                format!(
                    "{name} is in use on {node} as a block device; run `shimai detach-device {name}` there first",
                    name = shell::quote(name)
                )
            }
            UserKind::Client => format!("{name} is in use on {node} by an NBD client ({user})"),
            UserKind::DisconnectedClient => {
                format!("{name} is in use by an NBD client ({user}) that has lost its connection and may reconnect")
            }
            _ => format!("cannot ask {node} whether {name} is in use: {user}"),
        }
    };
    let count = users.len();
    let total = (count > NAMED_MAX).then(|| format!("{name} has {count} users in all"));
    users.iter().take(NAMED_MAX).map(clause).chain(total).collect()
}

/// Runs the check of `restore`, which then writes as an NBD client.
pub(crate) async fn prepare_restore(node: &Arc<Node>, name: &str, is_forced: bool) -> Result<Vec<Warning>, Error> {
    let warnings = check(node, name, Action::Restore, is_forced).await?;
    let Some(manager) = node.try_manager() else { return Ok(warnings) };
    let state = manager.consensus().latest();
    let volume = state.catalog.volumes.get(name);
    catalog::check_no_failed_stop(&state, name, &volume.cloned().unwrap_or_default())?;
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(kind: UserKind, node: &str, description: &str) -> UserView {
        build!(UserView { kind, node: Some(node.into()), description: description.into() })
    }

    #[test]
    fn rollback_accepts_processes_only_beside_a_service_that_it_restarts() {
        for (kind, node, service, action, is_accepted) in [
            (UserKind::Local, "a", "server", Action::Rollback, true),
            (UserKind::Local, "b", "server", Action::Rollback, false),
            (UserKind::Local, "a", "data-mount", Action::Rollback, false),
            (UserKind::Local, "a", "server", Action::Restore, false),
            (UserKind::Client, "a", "server", Action::Rollback, false),
            (UserKind::Unknown, "a", "server", Action::Rollback, false),
        ] {
            let users = vec![user(kind, node, "x"), user(UserKind::Resource, "a", service)];
            assert_eq!(judge("data", users.clone(), action, false).is_ok(), is_accepted, "{users:?}");
            assert_eq!(judge("data", users, action, true).unwrap().is_empty(), is_accepted);
        }
    }

    #[test]
    fn node_that_cannot_be_asked_is_unavailable_and_no_user() {
        let kind = |users| judge("data", users, Action::Restore, false).unwrap_err().kind;
        let unknown = user(UserKind::Unknown, "a", "timeout");
        assert_eq!(kind(vec![unknown.clone()]), ErrorKind::Unavailable);
        assert_eq!(kind(vec![unknown, user(UserKind::Local, "b", "sh")]), ErrorKind::InUse);
    }

    #[test]
    fn reply_of_release_0_2_is_decoded() {
        let json = r#"{"processes":["sh (7)"],"has_device":false,"has_client":true}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<LocalUsers>(json).unwrap()).unwrap(), json);
    }
}
