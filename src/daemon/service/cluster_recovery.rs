//! Handles `cluster rebuild`, `readdress` and `accept-store`.

use std::net::SocketAddr;
use std::sync::Arc;

use shimai_cluster::catalog::CatalogError;
use shimai_cluster::commands::{AcceptStore, RecoveryCommand};
use shimai_io::task::spawn;
use shimai_manager::AdminReply;
use shimai_manager::consensus::NewAddresses;

use crate::host::bind_addresses::BindAddresses;
use crate::host::error::RequestError;
use crate::host::membership::{cluster_error, is_member};
use crate::member::{member_address, readdress, rebuild};
use crate::node::Node;

/// Runs the command to its end, even if the client disconnects.
pub(super) async fn perform(node: &Arc<Node>, command: RecoveryCommand) -> Result<AdminReply, RequestError> {
    let (text, is_changed) = spawn(run(Arc::clone(node), command)).await.map_err(|_| RequestError::Interrupted)??;
    Ok(AdminReply::new(text, is_changed))
}

pub(super) async fn accept_store(node: &Node, options: AcceptStore) -> Result<AdminReply, RequestError> {
    let turn = lock_member(node).await?;
    let (text, is_changed) = crate::member::accept_store::accept_store(node, options, turn).await?;
    Ok(AdminReply::new(text, is_changed))
}

/// Waits for other recovery commands, and fails if this node is no member.
async fn lock_member(node: &Node) -> Result<tokio::sync::MutexGuard<'_, ()>, RequestError> {
    let turn = node.recovery.commands.lock().await;
    if is_member(node) { Ok(turn) } else { Err(cluster_error("this node is not in a cluster".into())) }
}

async fn run(node: Arc<Node>, command: RecoveryCommand) -> Result<(String, bool), RequestError> {
    let _turn = lock_member(&node).await?;
    let mut bind = BindAddresses::default();
    match command {
        RecoveryCommand::Rebuild { name: None, .. } => Ok((rebuild::preview(&node).await?, false)),
        RecoveryCommand::Rebuild { name: Some(name), addresses: texts } => {
            let mut addresses = Vec::new();
            texts.iter().try_for_each(|text| add_address(&mut addresses, text, &mut bind))?;
            Ok((rebuild::rebuild(&node, &name, addresses, bind).await?, true))
        }
        RecoveryCommand::Readdress(moves) => {
            let mut new = NewAddresses::default();
            for (member, text) in moves {
                let bind = if member == node.name() { &mut bind } else { &mut BindAddresses::default() };
                add_address(new.0.entry(member).or_default(), &text, bind)?;
            }
            readdress::readdress(&node, new, &bind).await
        }
    }
}

fn add_address(addresses: &mut Vec<SocketAddr>, text: &str, bind: &mut BindAddresses) -> Result<(), RequestError> {
    let address = member_address::parse(text, bind)?;
    if address.ip().is_unspecified() || address.ip().is_multicast() || address.port() == 0 {
        return Err(CatalogError::usage(format!("other members cannot connect to {address}")).into());
    }
    if !addresses.contains(&address) {
        addresses.push(address);
    }
    Ok(())
}
