//! Checks a pool on a node, and writes or removes its marker there.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_cluster::catalog::{self, PoolKind};
use shimai_io::device_stack;
use shimai_manager::Manager;
use shimai_model::Error;

use super::risks::Risk;
use super::{Backend, PoolError, PoolStorage};
use crate::host::member_calls;
use crate::storage::node::Node;

/// The timeout of that call.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Its timeout if the reply only adds warnings.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A request to one node about a pool that may not be in the catalog. The reply is a [`SetupState`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SetupRequest {
    pool: String,
    kind: PoolKind,
    action: SetupAction,
}

impl member_calls::Call for SetupRequest {
    const TOPIC: &'static str = "pool-setup";
    type Reply = SetupState;
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum SetupAction {
    Check,
    SetUp,
    /// Removes a directory's marker.
    Release,
    /// Looks for risks.
    Inspect,
}

/// Whether a pool was ready for use on a node before the request, or what an inspection has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SetupState {
    Ready,
    NotSetUp,
    Inspected(Vec<Risk>),
}

impl SetupRequest {
    pub(crate) fn new(pool: &str, kind: PoolKind) -> Self {
        Self { pool: pool.into(), kind, action: SetupAction::Check }
    }

    /// Performs the request on this node. It blocks.
    pub(crate) fn carry_out(self, node: &Node) -> Result<SetupState, PoolError> {
        let state = node.try_manager().ok_or(PoolError::NoManager)?.consensus().latest();
        let storage = PoolStorage::with_kind(node.state_dir(), &state.catalog, &self.pool, self.kind);
        let is_ready = match (storage.backend()?, self.action) {
            (_, SetupAction::Inspect) => return Ok(SetupState::Inspected(storage.risks(&state.catalog, node.name()))),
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

    pub(crate) async fn send(&self, manager: &Manager, node: &str, action: SetupAction) -> Result<SetupState, Error> {
        let reply = member_calls::ask(manager, node, &Self { action, ..self.clone() }, CALL_TIMEOUT).await;
        reply.map_err(|why| {
            Error::new(format!("cannot create pool {} on {node}: {why}", self.pool)).with_kind(why.kind())
        })
    }

    /// Removes the pool's markers where that is possible. One that stays does not prevent a later `pool create`.
    pub(crate) async fn release(&self, manager: &Manager, nodes: &[String]) {
        let state = manager.consensus().latest();
        for node in nodes.iter().filter(|node| catalog::is_online(&state, node)) {
            let _ = self.send(manager, node, SetupAction::Release).await;
        }
    }
}

/// Asks a node for the risks of a pool there.
pub(super) async fn inspect(manager: &Manager, pool: &str, kind: PoolKind, node: &str) -> Vec<Risk> {
    let request = SetupRequest { pool: pool.into(), kind, action: SetupAction::Inspect };
    match member_calls::ask(manager, node, &request, INSPECT_TIMEOUT).await {
        Ok(SetupState::Inspected(risks)) => risks,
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
    let layers = shimai_io::files::nearest_existing(path)?.map(device_stack::below).unwrap_or_default();
    match layers.iter().any(is_replicated) {
        true => Err(PoolError::Replicated(path.to_owned())),
        false => Ok(()),
    }
}
