//! `cluster readdress`: gives this node the new addresses of members, its own among them.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::{self, Edit};
use shimai_cluster::state::ClusterState;
use shimai_io::clock;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_manager::Manager;
use shimai_manager::consensus::NewAddresses;
use shimai_manager::joining::StoppedMember;
use shimai_model::Error;
use shimai_model::lookup::Object;
use tokio::time::{sleep, timeout};

use super::member_address::check_can_listen;
use super::member_recovery::edit_member_file;
use super::node::Node;
use crate::host::bind_addresses::BindAddresses;
use crate::host::error::RequestError;
use crate::host::membership::{MemberFile, alone_warning, cluster_error, directory};

/// How long the command waits for the log to record this node's addresses. It covers a few elections.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member must be silent before another one may take its address.
const SILENT_AFTER: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Stores the addresses, and starts the manager if it could not listen. Returns the output, and whether anything has changed.
pub(crate) async fn readdress(
    node: &Arc<Node>,
    new: NewAddresses,
    bind: &BindAddresses,
) -> Result<(String, bool), RequestError> {
    let dir = directory(node);
    let name = node.name();
    let manager = node.manager.read().await.clone();
    // A member with a damaged log needs the addresses in order to rejoin.
    let state = match &manager {
        Some(manager) => Some(manager.consensus().latest()),
        None => StoppedMember::open(&dir).ok().map(|member| Arc::new(member.state().clone())),
    };
    if let Some(state) = state.as_ref().filter(|state| state.members.contains_key(name)) {
        let members = manager.as_ref().map(|it| it.consensus().members()).unwrap_or_default();
        let now = clock::now();
        let last_contact = |member: &str| members.get(member).and_then(|it| it.last_contact);
        check_members(state, &new, |it| it == name || last_contact(it).is_some_and(|at| now.since(at) < SILENT_AFTER))?;
    }
    let mut stored = NewAddresses::read(&dir);
    let known =
        |member: &String| stored.0.get(member).or_else(|| Some(&state.as_ref()?.members.get(member)?.addresses));
    let is_changed = new.0.iter().any(|(member, addresses)| known(member) != Some(addresses));
    let local_with = |bind: &BindAddresses| new.0.get(name).map(|own| bind.all_local(own)).unwrap_or_default();
    let local = local_with(bind);
    let is_rebound = local != local_with(&BindAddresses::of(node));
    if let Some(own) = new.0.get(name) {
        check_can_listen(&local, &manager.as_ref().map(|it| it.consensus().listening()).unwrap_or_default())?;
        edit_member_file(node, |file| file.move_to(own, bind))?;
    }
    if let Some(manager) = manager {
        let consensus = manager.consensus().clone();
        let new = new.clone();
        let used = spawn_blocking(move || consensus.use_addresses(new, local)).await;
        used.map_err(|_| RequestError::Interrupted)?.map_err(|error| cluster_error(error.to_string()))?;
        spawn(move_replication_addresses(Arc::downgrade(node), Arc::downgrade(&manager)));
        if is_rebound {
            let node = Arc::clone(node);
            spawn(async move { crate::storage::volumes::rebind_all(&node).await });
        }
    } else {
        stored.0.extend(new.0.clone());
        stored.write(&dir).map_err(|error| cluster_error(error.to_string()))?;
        if alone_warning(node).is_none() {
            super::start_supervised(node).await?;
        }
    }
    Ok((report(node, &new).await, is_changed || is_rebound))
}

/// An unreachable member does not keep its address, because DHCP can give that to a member which the quorum needs.
fn check_members(state: &ClusterState, new: &NewAddresses, is_reachable: impl Fn(&str) -> bool) -> Result<(), Error> {
    for (node, addresses) in &new.0 {
        Object::Node.find(&state.members, node)?;
        for (owner, member) in state.members.iter().filter(|(other, _)| *other != node) {
            let kept = new.0.get(owner).or_else(|| is_reachable(owner).then_some(&member.addresses));
            if let Some(address) = kept.into_iter().flatten().find(|it| addresses.contains(it)) {
                return Err(Error::usage(format!("the address {address} belongs to {owner} already")));
            }
        }
    }
    Ok(())
}

async fn report(node: &Node, new: &NewAddresses) -> String {
    let is_recorded =
        |state: &ClusterState, name: &str| state.members.get(name).map(|it| &it.addresses) == new.0.get(name);
    let mut state = Arc::default();
    if let Some(manager) = node.try_manager() {
        let mut states = manager.consensus().state();
        if new.0.contains_key(node.name()) {
            let _ = timeout(RECORD_TIMEOUT, states.wait_for(|state| is_recorded(state, node.name()))).await;
        }
        state = manager.consensus().latest();
    }
    let line = |(name, addresses): (&String, &Vec<SocketAddr>)| {
        let addresses = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        match (is_recorded(&state, name), name == node.name()) {
            (true, _) => format!("{name} is reached at {addresses}"),
            (false, true) => format!(
                "{name} moves to {addresses} when the cluster has quorum; run the same command on the other members"
            ),
            (false, false) => format!("{name} moves to {addresses} when the same command has run there"),
        }
    };
    new.0.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Updates the volumes that have stored a former IP address of this member, such as adopted ones.
pub(super) async fn move_replication_addresses(node: Weak<Node>, manager: Weak<Manager>) {
    while let Some((node, manager)) = node.upgrade().zip(manager.upgrade()) {
        let Ok(MemberFile { moved: moves, .. }) = MemberFile::read(&node) else {
            drop((node, manager));
            sleep(RETRY_DELAY).await;
            continue;
        };
        if moves.is_empty() {
            return;
        }
        let update = |edit: &mut Edit<'_>| {
            catalog::move_replication_addresses(edit, node.name(), &moves);
            Ok(())
        };
        if manager.current_state().is_some() && manager.update_catalog(update).await.is_ok() {
            // After a failure, the next pass tries again.
            let _ = edit_member_file(&node, |file| file.moved.retain(|old, new| moves.get(old) != Some(new)));
        }
        drop((node, manager));
        sleep(RETRY_DELAY).await;
    }
}
