//! Handles `cluster rebuild`, `readdress` and `accept-store`.

use std::net::SocketAddr;
use std::sync::Arc;

use shimai_io::task::spawn;
use shimai_manager::AdminReply;
use shimai_manager::consensus::NewAddresses;
use shimai_model::Error;

use crate::host::bind_addresses::BindAddresses;
use crate::host::error::RequestError;
use crate::host::membership::{cluster_error, is_member};
use crate::member::{member_address, readdress, rebuild};
use crate::node::Node;

/// Without a `name`, only shows what a rebuild would do.
pub(super) async fn rebuild(
    node: &Arc<Node>,
    name: Option<String>,
    texts: Vec<String>,
) -> Result<AdminReply, RequestError> {
    let node = Arc::clone(node);
    run_to_end(async move {
        let _turn = lock_member(&node).await?;
        let Some(name) = name else { return Ok((rebuild::preview(&node).await?, false)) };
        let mut bind = BindAddresses::default();
        let mut addresses = Vec::new();
        texts.iter().try_for_each(|text| add_address(&mut addresses, text, &mut bind))?;
        Ok((rebuild::rebuild(&node, &name, addresses, bind).await?, true))
    })
    .await
}

pub(super) async fn readdress(node: &Arc<Node>, moves: Vec<(String, String)>) -> Result<AdminReply, RequestError> {
    let node = Arc::clone(node);
    run_to_end(async move {
        let _turn = lock_member(&node).await?;
        let mut bind = BindAddresses::default();
        let mut new = NewAddresses::default();
        for (member, text) in moves {
            let bind = if member == node.name() { &mut bind } else { &mut BindAddresses::default() };
            add_address(new.0.entry(member).or_default(), &text, bind)?;
        }
        readdress::readdress(&node, new, &bind).await
    })
    .await
}

/// Runs a command to its end, even if the client disconnects. It returns its output, and whether anything has changed.
async fn run_to_end(
    command: impl Future<Output = Result<(String, bool), RequestError>> + Send + 'static,
) -> Result<AdminReply, RequestError> {
    let (text, is_changed) = spawn(command).await.map_err(|_| RequestError::Interrupted)??;
    Ok(AdminReply::new(text, is_changed))
}

pub(super) async fn accept_store(node: &Node, is_dry_run: bool, is_forced: bool) -> Result<AdminReply, RequestError> {
    let turn = lock_member(node).await?;
    let (text, is_changed) = crate::member::accept_store::accept_store(node, is_dry_run, is_forced, turn).await?;
    Ok(AdminReply::new(text, is_changed))
}

/// Waits for other recovery commands, and fails if this node is no member.
async fn lock_member(node: &Node) -> Result<tokio::sync::MutexGuard<'_, ()>, RequestError> {
    let turn = node.recovery.commands.lock().await;
    if is_member(node) { Ok(turn) } else { Err(cluster_error("this node is not in a cluster".into())) }
}

fn add_address(addresses: &mut Vec<SocketAddr>, text: &str, bind: &mut BindAddresses) -> Result<(), RequestError> {
    let address = member_address::parse(text, bind)?;
    if address.ip().is_unspecified() || address.ip().is_multicast() || address.port() == 0 {
        return Err(Error::usage(format!("other members cannot connect to {address}")).into());
    }
    if !addresses.contains(&address) {
        addresses.push(address);
    }
    Ok(())
}
