//! Handles the API's changes of the members, with the code of the cluster commands.

use std::sync::Arc;

use shimai_api::membership::{InitCluster, JoinCluster, RemoveNode, SetAttributes};
use shimai_api::{Change, ErrorKind, Membership, build};
use shimai_cluster::commands::{ClusterCommand, Flags, MembershipCommand};
use shimai_cluster::state::timeouts::Timeouts;
use shimai_io::task::spawn;
use shimai_model::Error;

use super::cluster::{change_members, execute_as};
use super::{Caller, cluster_recovery, dry_runs};
use crate::host::error::RequestError;
use crate::host::membership::manager;
use crate::host::reply_sink::ReplySink;
use crate::node::Node;

/// Performs the change to its end, even if the client disconnects.
pub(super) async fn perform(node: &Arc<Node>, caller: &Caller, request: Membership) -> Result<Change, Error> {
    if let Membership::Remove(removal @ RemoveNode { dry_run: true, .. }) = &request {
        return review_removal(node, removal).await;
    }
    let node = Arc::clone(node);
    let caller = caller.clone();
    let task = spawn(async move { change(&node, &caller, request).await });
    let result = task.await.unwrap_or_else(|_| Err(RequestError::Interrupted.into()));
    result.map(|changed| build!(Change { changed }))
}

async fn review_removal(node: &Arc<Node>, removal: &RemoveNode) -> Result<Change, Error> {
    let wanted = MembershipCommand::Leave { node: removal.node.clone(), is_forced: removal.force };
    let flags = Flags { is_conditional: true, is_dry_run: true, ..Flags::default() };
    let reply = change_members(node, wanted, flags).await?;
    dry_runs::removal_reply(node, &reply, &removal.node, &removal.absent).await
}

/// Creates a token for the node `name`.
pub(super) async fn join_token(node: &Node, name: String) -> Result<String, Error> {
    let manager = manager(node).await?;
    manager.invite(Some(name))
}

/// Returns whether anything has changed.
async fn change(node: &Arc<Node>, caller: &Caller, request: Membership) -> Result<bool, Error> {
    match request {
        Membership::Init(InitCluster { name, addresses, .. }) => {
            check_word(&name)?;
            let wanted = MembershipCommand::Init { name, addresses, timeouts: Timeouts::Default };
            let is_changed = change_once(node, wanted).await?;
            // The state of a member that is still catching up can lack revisions too.
            let state = node.try_manager().and_then(|manager| manager.current_state());
            let is_alone = state.is_some_and(|state| state.members.len() == 1);
            Ok(is_changed || is_alone && super::cluster::finish_creation(node).await?)
        }
        Membership::Join(JoinCluster { token, addresses, .. }) => {
            change_once(node, MembershipCommand::Join { token: Some(token), is_arbiter: false, addresses }).await
        }
        Membership::Remove(RemoveNode { node: name, force, .. }) => {
            change_once(node, MembershipCommand::Leave { node: name, is_forced: force }).await
        }
        Membership::Readdress(request) => {
            let moves =
                request.addresses.iter().flat_map(|(name, all)| all.iter().map(|it| (name.clone(), it.clone())));
            Ok(cluster_recovery::readdress(node, moves.collect()).await?.is_changed)
        }
        Membership::SetAttributes(SetAttributes { node: name, attributes, .. }) => {
            attributes.keys().chain([&name]).try_for_each(|word| check_word(word))?;
            let mut arguments = vec!["node".into(), "attribute".into(), name];
            arguments.extend(attributes.iter().map(|(name, value)| format!("{name}={value}")));
            run_command(node, caller, &arguments).await
        }
        Membership::SetVoters(count) => {
            let count = count.map_or_else(|| "all".to_owned(), |count| count.to_string());
            run_command(node, caller, &["quorum".into(), "voters".into(), count]).await
        }
        _ => Err(unsupported()),
    }
}

/// Changes the members unless they are as wanted. A repetition waits for the first request.
async fn change_once(node: &Arc<Node>, wanted: MembershipCommand) -> Result<bool, Error> {
    let _turn = node.recovery.commands.lock().await;
    Ok(change_members(node, wanted, Flags { is_conditional: true, ..Flags::default() }).await?.is_changed)
}

async fn run_command(node: &Node, caller: &Caller, arguments: &[String]) -> Result<bool, Error> {
    let command = ClusterCommand::parse(arguments);
    Ok(execute_as(node, caller, &command, &Arc::new(ReplySink::discarding())).await?.is_changed)
}

/// Refuses a name that the command language would read as an option or as a pair.
fn check_word(name: &str) -> Result<(), Error> {
    if name.is_empty() || name.starts_with('-') || name.contains('=') {
        let message = format!("invalid name {name:?}: it must not be empty, start with - or contain =");
        return Err(Error::usage(message));
    }
    Ok(())
}

fn unsupported() -> Error {
    Error::of(ErrorKind::Unsupported, "this version does not support the request")
}
