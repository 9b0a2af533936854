//! Finds the disks of a pool that the catalog does not have, such as those that a node kept while it was no member.
//!
//! They may have the only copy of some data, so the cluster never deletes them. It only reports them.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_cluster::catalog::DiskId;
use shimai_io::{clock, files};
use shimai_manager::Manager;

use super::{Backend, PoolError, PoolStorage, failed};
use crate::host::member_calls::{self, AskError};
use crate::storage::node::Node;

/// The most paths in a reply, which must stay short.
const PATHS_MAX: usize = 50;

/// Asks a node for the paths of the unlisted disks in the named pool.
#[derive(Serialize, Deserialize)]
pub(crate) struct UnlistedDisksCall(pub(crate) String);

impl member_calls::Call for UnlistedDisksCall {
    const TOPIC: &'static str = "pool-unlisted-disks";
    type Reply = Vec<String>;
}

/// Asks a member, which may be this one, for the paths of the unlisted disks in a pool there.
pub(crate) async fn ask(manager: &Manager, node: &str, pool: &str, limit: Duration) -> Result<Vec<String>, AskError> {
    member_calls::ask(manager, node, &UnlistedDisksCall(pool.into()), limit).await
}

/// This node's reply to [`UnlistedDisksCall`]. It blocks.
pub(crate) fn find(node: &Node, pool: &str) -> Result<Vec<String>, PoolError> {
    let latest = || node.try_manager().map(|manager| manager.consensus().latest()).ok_or(PoolError::NoManager);
    let before = latest()?;
    let storage = PoolStorage::open(node.state_dir(), &before.catalog, pool)?;
    let found = node.volumes.pool_calls.run(pool, clock::now(), || storage.list())??;
    // A disk may have been created or deleted meanwhile.
    let after = latest()?;
    let known: BTreeSet<DiskId> = before.catalog.disks().chain(after.catalog.disks()).map(|(_, it)| it.id).collect();
    let unlisted = found.into_iter().filter(|(id, _)| !known.contains(id));
    let paths: BTreeSet<String> = unlisted.map(|(_, path)| path.display().to_string()).collect();
    Ok(paths.into_iter().take(PATHS_MAX).collect())
}

impl PoolStorage {
    fn list(&self) -> Result<Vec<(DiskId, PathBuf)>, PoolError> {
        match self.backend()? {
            Backend::Directory(pool) if !files::exists(&pool.path)? => Ok(Vec::new()),
            Backend::Directory(pool) => {
                shimai_pool_disks::directory::list(&pool.path).map_err(failed("read", &pool.path))
            }
            Backend::Lvm(pool) => {
                Ok(shimai_pool_disks::lvm::list(pool.group, Some(pool.thin_pool.unwrap_or_default()))?)
            }
        }
    }
}
