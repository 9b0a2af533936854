//! Finds the users that a move of a volume's Primary would end or cut off.

use std::net::IpAddr;

use shimai_api::view::{UserKind, UserView};
use shimai_api::{ErrorKind, Warning, build};
use shimai_cluster::catalog::{self, RequestRecord};
use shimai_io::task::boxed;
use shimai_manager::Manager;
use shimai_model::Error;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{DISCONNECT_TIMEOUT, LocalUsers, POLL_INTERVAL, UsersCall, clauses};
use crate::host::member_calls;
use crate::storage::node::Node;
use crate::storage::probe::CALL_TIMEOUT;

/// The cluster resources on the Primary that need a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Services {
    None,
    /// Only the volume's own mount.
    OwnMount,
    /// One of them may be the address through which the clients reconnect.
    Others,
}

/// Warns of each user that the volume would leave behind. A Primary that does not reply has none, so that a volume can leave a node
/// that hangs.
pub(crate) async fn left_behind(manager: &Manager, name: &str) -> Vec<Warning> {
    let deadline = Instant::now() + DISCONNECT_TIMEOUT;
    loop {
        let is_last = Instant::now() >= deadline;
        let state = manager.consensus().latest();
        let Some(primary) = catalog::holder(&state, name) else { return Vec::new() };
        let Ok(mut local) = member_calls::ask(manager, primary, &UsersCall(name.into()), CALL_TIMEOUT).await else {
            return Vec::new();
        };
        let mut active = catalog::active_services(&state, name);
        active.retain(|(host, _)| host == primary);
        if active.iter().any(|(_, service)| catalog::may_own_processes(&state, service)) {
            local.processes = std::mem::take(&mut local.login_processes);
        }
        let services = match &active[..] {
            [] => Services::None,
            [(_, only)] if *only == catalog::mount_service(name) => Services::OwnMount,
            _ => Services::Others,
        };
        let warnings = judge(name, state.catalog.volumes.get(name), primary, services, local);
        if warnings.is_empty() || is_last {
            return warnings;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Refuses a step of `request` that removes the copy on `node`, if the Primary would then leave users behind. They can have
/// started after the request.
pub(crate) async fn check_step(
    manager: &Manager,
    request: &RequestRecord,
    name: &str,
    node: &str,
) -> Result<(), Error> {
    if !request.spares_users || catalog::holder(&manager.consensus().latest(), name) != Some(node) {
        return Ok(());
    }
    let mut lines = Vec::from_iter(left_behind(manager, name).await.iter().map(ToString::to_string));
    if lines.is_empty() {
        return Ok(());
    }
    lines.insert(0, format!("{name} is in use on {node}; stop these users, or repeat the command with --force"));
    Err(Error::of(ErrorKind::InUse, lines.join("\n")))
}

/// The warnings for several volumes, as a cluster command prints them.
pub(crate) async fn sentences(node: &Node, names: Vec<String>) -> Vec<String> {
    let Some(manager) = node.try_manager() else { return Vec::new() };
    let mut calls = JoinSet::new();
    for name in names {
        let manager = manager.clone();
        calls.spawn(boxed(async move { left_behind(&manager, &name).await }));
    }
    let mut sentences = Vec::from_iter(calls.join_all().await.iter().flatten().map(ToString::to_string));
    sentences.sort();
    sentences
}

/// `local` is the reply of the Primary, without the processes that a service may own.
fn judge(
    name: &str,
    volume: Option<&catalog::Volume>,
    primary: &str,
    services: Services,
    local: LocalUsers,
) -> Vec<Warning> {
    let user = |kind, description| build!(UserView { kind, node: Some(primary.into()), description });
    let processes = local.processes.into_iter().map(|process| user(UserKind::Local, process));
    let mut ended = Vec::new();
    let mut cut_off = Vec::new();
    if services != Services::None {
        ended.extend(processes);
    } else if local.has_device && volume.is_none_or(|volume| volume.attachment.is_none()) {
        cut_off.extend(processes);
    }
    // The cluster does not know how clients find the Primary of a resource from `.res` files.
    if let Some(volume) = volume {
        for (description, client) in local.clients {
            let export = client.name.as_ref().and_then(|client| volume.exports.get(client));
            let has_address =
                volume.vip.is_some() || services == Services::Others || export.is_some_and(|it| it.address.is_some());
            // A unix socket and a vsock port stay on their node.
            if !has_address || client.host.parse::<IpAddr>().is_err() {
                cut_off.push(user(UserKind::Client, description));
            }
        }
    }
    let ended = clauses(name, &ended).into_iter().map(|user| Warning::ProgramEnded { user });
    ended.chain(clauses(name, &cut_off).into_iter().map(|user| Warning::UserCutOff { user })).collect()
}

#[cfg(test)]
mod tests {
    use shimai_cluster::catalog::VolumeClient;

    use super::*;

    #[test]
    fn move_leaves_behind_programs_and_clients_without_an_address() {
        for (services, vip, client_host, expected) in [
            (Services::OwnMount, Some(true), "10.0.0.9", (1, 0)),
            (Services::OwnMount, Some(false), "10.0.0.9", (1, 1)),
            (Services::OwnMount, Some(true), "a", (1, 1)),
            (Services::Others, Some(false), "10.0.0.9", (1, 0)),
            (Services::Others, None, "a", (1, 0)),
            (Services::None, Some(true), "10.0.0.9", (0, 1)),
        ] {
            let volume = vip.map(|vip| {
                let mut volume = catalog::Volume::default();
                volume.vip = vip.then(|| "10.0.0.100/24".into());
                volume
            });
            let clients = vec![("client".into(), VolumeClient { host: client_host.into(), ..VolumeClient::default() })];
            let local = LocalUsers { processes: vec!["sh".into()], has_device: true, clients, ..LocalUsers::default() };
            let found = judge("data", volume.as_ref(), "a", services, local);
            let ended = found.iter().filter(|it| matches!(it, Warning::ProgramEnded { .. })).count();
            assert_eq!((ended, found.len() - ended), expected, "{found:?}");
        }
    }
}
