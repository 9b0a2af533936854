//! The commands `pool create` and `pool delete`.
//!
//! `pool create` checks the pool on every node before it sets up any, and removes the markers again if one node fails.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::risks::{Risk, hazards, warning_line};
use super::{Backend, PoolError, PoolStorage};
use crate::cluster::catalog::{self, CatalogError, PoolCommand, PoolKind};
use crate::cluster::commands::Hazard;
use crate::control::Response;
use crate::daemon::host::error::RequestError;
use crate::daemon::host::reply_sink::ReplySink;
use crate::daemon::host::{member_calls, membership};
use crate::daemon::storage::node::Node;
use crate::io::device_stack;
use crate::io::task::spawn;
use crate::manager::Manager;

/// The topic of the member call that carries a [`SetupRequest`].
pub(in crate::daemon) const TOPIC: &str = "pool-setup";
/// The timeout of that call.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Its timeout if the reply only adds warnings.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A request to one node about a pool that may not be in the catalog. The reply is a [`SetupState`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::daemon) struct SetupRequest {
    pool: String,
    kind: PoolKind,
    action: SetupAction,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum SetupAction {
    Check,
    SetUp,
    /// Removes a directory's marker.
    Release,
    /// Looks for risks. Release 0.2.0 refuses it.
    Inspect,
}

/// Whether a pool was ready for use on a node before the request, or what an inspection has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::daemon) enum SetupState {
    Ready,
    NotSetUp,
    Inspected(Vec<Risk>),
}

impl SetupRequest {
    /// Performs the request on this node. It blocks.
    pub(in crate::daemon) fn carry_out(self, node: &Node) -> Result<SetupState, PoolError> {
        let state = node.try_manager().ok_or(PoolError::NoManager)?.consensus().latest();
        let storage = PoolStorage::with_kind(node.state_dir(), state.catalog(), &self.pool, self.kind);
        let is_ready = match (storage.backend()?, self.action) {
            (_, SetupAction::Inspect) => return Ok(SetupState::Inspected(storage.risks(state.catalog(), node.name()))),
            (Backend::Directory(pool), SetupAction::Release) => pool.unmark().map(|()| true)?,
            (Backend::Lvm(_), SetupAction::Release) => true,
            (Backend::Directory(pool), _) => refuse_replicated(node, &pool.path).and_then(|()| pool.check())?,
            (Backend::Lvm(pool), _) => pool.usage().map(|_| true)?,
        };
        if matches!(self.action, SetupAction::SetUp) {
            storage.set_up()?;
        }
        Ok(if is_ready { SetupState::Ready } else { SetupState::NotSetUp })
    }

    async fn send(&self, manager: &Manager, node: &str, action: SetupAction) -> Result<SetupState, CatalogError> {
        let reply = member_calls::ask(manager, node, TOPIC, &Self { action, ..self.clone() }, CALL_TIMEOUT).await;
        reply.map_err(|why| CatalogError::new(format!("cannot create pool {} on {node}: {why}", self.pool)))
    }

    /// Removes the pool's markers where that is possible. One that stays does not prevent a later `pool create`.
    async fn release(&self, manager: &Manager, nodes: &[String]) {
        let state = manager.consensus().latest();
        for node in nodes.iter().filter(|node| catalog::is_online(&state, node)) {
            let _ = self.send(manager, node, SetupAction::Release).await;
        }
    }
}

/// Asks a node for the hazards of a pool there.
pub(super) async fn inspect(manager: Arc<Manager>, pool: String, kind: PoolKind, node: String) -> Vec<Hazard> {
    let request = SetupRequest { pool, kind, action: SetupAction::Inspect };
    match member_calls::ask(&manager, &node, TOPIC, &request, INSPECT_TIMEOUT).await {
        Ok(SetupState::Inspected(risks)) => risks.iter().map(|risk| risk.hazard(&request.pool, &node)).collect(),
        _ => Vec::new(),
    }
}

/// Fails if a directory is on a replicated volume, which is mounted on only one node at a time.
fn refuse_replicated(node: &Node, path: &Path) -> Result<(), PoolError> {
    let run_dir = std::fs::canonicalize(node.run_dir()).unwrap_or_else(|_| node.run_dir().to_owned());
    let is_replicated = |layer: &device_stack::Layer| {
        ["nbd", "drbd"].iter().any(|kind| layer.name.starts_with(kind))
            || layer.file.as_ref().is_some_and(|file| file.starts_with(&run_dir))
    };
    let layers = path.ancestors().find(|it| it.exists()).map(device_stack::below).unwrap_or_default();
    match layers.iter().any(is_replicated) {
        true => Err(PoolError::Replicated(path.to_owned())),
        false => Ok(()),
    }
}

/// Runs a `pool` command.
pub(in crate::daemon) async fn perform(
    node: &Arc<Node>,
    command: PoolCommand,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let manager = membership::manager(node).await?;
    // The task continues if the client disconnects, so that no pool is left half set up.
    let task = spawn(async move {
        match command {
            PoolCommand::Create { name, kind, nodes } => create(&manager, &name, kind, &nodes).await,
            PoolCommand::Delete { name } => delete(&manager, &name).await,
            _ => Err(CatalogError::new("this daemon does not know that pool command; upgrade it")),
        }
    });
    out.send(Response::Text(task.await.map_err(|_| RequestError::Interrupted)??)).await;
    Ok(())
}

async fn create(manager: &Arc<Manager>, name: &str, kind: PoolKind, nodes: &[String]) -> Result<String, CatalogError> {
    let state = manager.writable_state().await?;
    let plan = catalog::plan_pool(&state, name, &kind, nodes)?;
    let request = SetupRequest { pool: name.to_owned(), kind: plan.kind.clone(), action: SetupAction::Check };
    let mut unprepared = Vec::new();
    for node in &plan.nodes {
        if request.send(manager, node, SetupAction::Check).await? == SetupState::NotSetUp {
            unprepared.push(node.clone());
        }
    }
    if unprepared.is_empty() && !plan.changes_catalog {
        return Err(CatalogError::new(format!("pool {name} already exists")).next("pool list"));
    }
    let mut lines = vec![format!("pool {name} is ready on {}", plan.nodes.join(", "))];
    for node in &unprepared {
        match request.send(manager, node, SetupAction::SetUp).await {
            // The marker has appeared since the check, so another node has written it.
            Ok(SetupState::Ready) => lines.push(format!(
                "WARNING: {node} shares the directory of pool {name} with another node, so one failure can destroy both \
                 copies; give each node its own disk"
            )),
            Ok(_) => {}
            Err(error) => {
                request.release(manager, &unprepared).await;
                return Err(error);
            }
        }
    }
    // If the outcome is unknown, the markers must stay, because the pool may exist.
    manager.update_catalog(|edit| catalog::create_pool(edit, name, &kind, nodes)).await?;
    let found = hazards(manager, |pool, _| pool == name).await;
    lines.extend(found.iter().map(warning_line));
    Ok(lines.join("\n"))
}

async fn delete(manager: &Manager, name: &str) -> Result<String, CatalogError> {
    let pool = manager.update_catalog(|edit| catalog::delete_pool(edit, name)).await?;
    let nodes = catalog::pool_nodes(&manager.consensus().latest(), &pool);
    SetupRequest { pool: name.to_owned(), kind: pool.kind, action: SetupAction::Release }
        .release(manager, &nodes)
        .await;
    Ok(format!("deleted pool {name}; its directory or volume group is unchanged"))
}
