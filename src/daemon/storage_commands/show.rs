//! Builds the view of pools and volumes, from the log and from what only the nodes know.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::probe::probe;
use crate::cluster::catalog;
use crate::daemon::pools;
use crate::manager::Manager;
use crate::watch::storage_view::{PoolView, StorageView, VolumeView};

/// Returns the view. With `asks_nodes`, it has the usage of pools, the URIs and the errors of steps that are being retried.
pub(in crate::daemon) async fn view(manager: &Arc<Manager>, asks_nodes: bool) -> StorageView {
    let state = manager.consensus().latest();
    let mut view = StorageView::of(&state);
    if !asks_nodes {
        return view;
    }
    let (mut pools, mut volumes) = (JoinSet::new(), JoinSet::new());
    for pool in view.pools.drain(..) {
        let is_online = catalog::is_online(&state, &pool.node);
        pools.spawn(with_usage(Arc::clone(manager), pool, is_online));
    }
    for volume in view.volumes.drain(..) {
        volumes.spawn(with_status(Arc::clone(manager), volume));
    }
    (view.pools, view.volumes) = (pools.join_all().await, volumes.join_all().await);
    view.pools.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
    view.volumes.sort_by(|a, b| a.name.cmp(&b.name));
    view
}

async fn with_usage(manager: Arc<Manager>, mut pool: PoolView, is_online: bool) -> PoolView {
    let usage = match is_online {
        true => pools::usage_on(&manager, &pool.node, &pool.name).await,
        false => Err("the node is offline".to_owned()),
    };
    (pool.usage, pool.error) = (usage.as_ref().ok().cloned(), usage.err());
    pool
}

async fn with_status(manager: Arc<Manager>, mut volume: VolumeView) -> VolumeView {
    for copy in volume.copies.iter().filter(|copy| copy.is_online) {
        let Ok(status) = probe(&manager, &copy.node, &volume.name).await else { continue };
        if status.is_serving {
            volume.uri = status.uris.into_iter().next();
        }
        if let Some(problem) = status.problem {
            volume.problem = Some(format!("{}: {problem}", copy.node));
        }
    }
    volume
}
