//! `cluster promote --alone`: lets an operator serve a volume on this node when no majority can grant it. This is the
//! only way to bypass the cluster log.
//!
//! The local manager stops, and stays stopped across restarts until the operator runs `cluster resume`. The volume
//! follows DRBD's own rules, with a generation that the cluster has not recorded. If another node has also served it,
//! the two detect a split brain, which an operator must resolve.

use std::sync::Arc;

use super::error::RequestError;
use super::member::{self, MemberFile, cluster_error};
use super::node::Node;
use super::operate;
use super::server::ReplySink;
use crate::manager::Manager;
use crate::replica::event::Command;

/// Returns the warning that heads every status while a resource is promoted outside the cluster.
pub(super) fn warning(node: &Node) -> Option<String> {
    let alone = MemberFile::read(node).ok().map(|member_file| member_file.alone).filter(|alone| !alone.is_empty())?;
    Some(format!(
        "WARNING: {} was promoted on this node outside the cluster: another node could serve it too, and no \
         service is managed. Run `shimai cluster resume` to rejoin",
        alone.join(", ")
    ))
}

/// Stops the manager and force-promotes `resource` outside the cluster. `lost` lists the members that the operator
/// confirms are off.
pub(super) async fn promote(node: &Arc<Node>, resource: &str, lost: &[String]) -> Result<String, RequestError> {
    let (config, out) = (node.config_for(resource)?, ReplySink::discarding());
    node.resolve(&config, resource)?;
    let manager = node.manager.read().await.clone();
    let empty = match manager {
        Some(manager) => {
            check_allowed(&manager, resource, lost)?;
            let is_empty = manager.retire().await;
            check_allowed(&manager, resource, lost)?;
            is_empty.then_some(manager)
        }
        None if warning(node).is_some() => None,
        None => {
            return Err(cluster_error(
                "the manager is not running on this node, so use `shimai up` and `shimai primary` directly".into(),
            ));
        }
    };
    let mut member_file = MemberFile::read(node)?;
    member_file.alone.retain(|known| known != resource);
    member_file.alone.push(resource.to_owned());
    member_file.write(node)?;
    if let Some(manager) = empty {
        manager.stand_down().await;
    }
    member::stop_permanently(node).await?;
    tracing::warn!(
        resource,
        "promoted outside the cluster: the operator confirmed that these members are off: {}",
        lost.join(", ")
    );
    operate::bring_up(node, &config, resource, None, &out).await?;
    let running = node.require(resource)?;
    if !running.is_multi_copy() {
        running.command(Command::Disconnect { force: true }).await?;
    }
    running.command(Command::Primary { force: true }).await?;
    Ok(warning(node).unwrap_or_default())
}

fn check_allowed(manager: &Manager, resource: &str, lost: &[String]) -> Result<(), RequestError> {
    let refuse =
        |message: String, next: String| Err(RequestError::Cluster { message, is_usage: false, next: Some(next) });
    let missing = manager.missing();
    if *manager.consensus().has_quorum().borrow() || missing.is_empty() {
        return refuse("the cluster has quorum and can grant it".into(), format!("why {resource}"));
    }
    if missing.iter().all(|name| lost.contains(name)) {
        return Ok(());
    }
    let message = format!(
        "{} may continue without this node: make sure that they are off, and name them all",
        missing.join(" and ")
    );
    refuse(message, format!("cluster promote {resource} --alone {}", missing.join(" ")))
}

/// Brings down the resources that were promoted outside the cluster, and restarts the manager, which then controls all
/// volumes again.
pub(super) async fn resume(node: &Arc<Node>) -> Result<String, RequestError> {
    if warning(node).is_none() {
        return Err(cluster_error("no volume was promoted outside the cluster on this node".into()));
    }
    let mut member_file = MemberFile::read(node)?;
    for resource in std::mem::take(&mut member_file.alone) {
        operate::bring_down(node, &resource, &ReplySink::discarding()).await?;
    }
    member_file.write(node)?;
    member::start_supervised(node).await?;
    Ok("this node has rejoined the cluster, which does not know about the writes made alone; run `shimai primary \
         --force` here to keep them"
        .into())
}
