//! Collects what `status`, `why` and the monitoring interfaces report about pools and catalog volumes.
//!
//! `status` and `why` measure the pools of all nodes, and the monitoring interfaces use cached measurements.
//! `watch::storage_text` has the wording.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shimai_api::view::{PoolSpace, PoolView, StorageView};
use shimai_cluster::catalog::{self, Catalog};
use shimai_io::task::boxed;
use shimai_manager::Manager;
use shimai_model::finding::Finding;
use shimai_watch::{storage_text, storage_view};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::node::Node;
use super::{health, volume_probes};
use crate::host::member_calls;
use crate::storage::pools;
use crate::storage::space::{self, LocalSpace};

/// How long `status` and `why` wait for the usage of a pool. A node that has just failed still counts as online.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node may take to list the names of a pool's disks. It exceeds the limit of calls that share the lane of the heartbeats.
const LIST_TIMEOUT: Duration = Duration::from_millis(2500);

pub(crate) fn is_in_use(catalog: &Catalog) -> bool {
    !catalog.volumes.is_empty() || !catalog.pools.is_empty()
}

/// The cluster's part of `status`, with the sections about volumes and pools if the catalog has any.
pub(crate) async fn status_text(manager: &Arc<Manager>, is_full: bool) -> String {
    let mut view = StorageView::default();
    let pools = async {
        view = measured_view(manager).await;
        online_pool_warnings(manager, &view)
    };
    let health = health::with_pools(manager, pools, None).await;
    add_unlisted_disks(manager, &mut view.pools).await;
    let mut sections = vec![manager.status_report(is_full, &health).await];
    sections.extend(storage_text::status_sections(&view, &manager.consensus().latest().catalog));
    sections.join("\n\n")
}

/// The warnings about the pools of all nodes.
pub(crate) async fn pool_warnings(manager: &Arc<Manager>) -> Vec<Finding> {
    online_pool_warnings(manager, &measured_view(manager).await)
}

/// An offline node has its own warning.
fn online_pool_warnings(manager: &Manager, view: &StorageView) -> Vec<Finding> {
    let state = manager.consensus().latest();
    let pools: Vec<_> = view.pools.iter().filter(|pool| catalog::is_online(&state, &pool.node)).cloned().collect();
    storage_view::pool_warnings(&pools)
}

/// The volumes, and the pools with their current usage. It is empty while the catalog is.
async fn measured_view(manager: &Arc<Manager>) -> StorageView {
    if !is_in_use(&manager.consensus().latest().catalog) {
        return StorageView::default();
    }
    let mut view = from_log(manager);
    view.pools = if view.is_stale { Vec::new() } else { measure_pools(manager, view.pools, STATUS_TIMEOUT).await };
    view
}

/// Explains the state of one volume or pool of the catalog, or of all. Returns nothing without quorum.
pub(crate) async fn explain(node: &Node, name: Option<&str>) -> Vec<Finding> {
    let Some(manager) = node.try_manager() else { return Vec::new() };
    let Some(state) = manager.current_state().filter(|state| state.catalog.uses_pools()) else { return Vec::new() };
    let catalog = &state.catalog;
    let is_selected = |candidate: &str| name.is_none_or(|name| name == candidate);
    let mut found = Vec::new();
    let mut asked = BTreeMap::new();
    for (host, _) in state.members.iter().filter(|(host, _)| catalog::is_online(&state, host)) {
        let own = catalog::volumes_of(&state, host).into_iter().filter(|volume| is_selected(volume));
        asked.insert(host.clone(), own.collect());
    }
    let discarded = catalog.tombstones.values().map(|tombstone| &tombstone.disk.volume);
    for volume in BTreeSet::from_iter(catalog.volumes.keys().chain(discarded)) {
        if is_selected(volume) {
            found.extend(storage_text::explain_replaced_disks(&state, volume));
            found.extend(storage_text::explain(catalog, volume));
        }
    }
    found.extend(name.and_then(|name| storage_text::last_undone(catalog, name)));
    // A volume also depends on the pools of its disks.
    let copies = name.and_then(|name| catalog.volumes.get(name)).into_iter().flat_map(|volume| &volume.copies);
    let used: Vec<_> = copies.filter_map(|(host, copy)| Some((copy.disk.pool.as_ref()?, host))).collect();
    let mut view = from_log(&manager);
    found.extend(view.volumes.iter().filter(|volume| is_selected(&volume.name)).flat_map(storage_text::explain_hosts));
    view.pools.retain(|pool| is_selected(&pool.name) || used.contains(&(&pool.name, &pool.node)));
    view.pools.retain(|pool| catalog::is_online(&state, &pool.node));
    let (pools, probes) =
        tokio::join!(measure_pools(&manager, view.pools, STATUS_TIMEOUT), volume_probes::ask(&manager, asked));
    found.extend(storage_view::pool_warnings(&pools));
    found.extend(pools.iter().filter(|pool| pool.disks == 0).filter_map(storage_text::unusable_pool));
    for ((volume, host), probe) in probes {
        found
            .extend(probe.problem.or(probe.transfer_problem).map(|it| storage_text::failing_step(&volume, &host, &it)));
    }
    found
}

/// The volumes of the cluster and this node's pools. Options are left out, because a handler can contain a password.
pub(crate) async fn local_view(node: &Node) -> StorageView {
    let Some(manager) = node.try_manager() else { return StorageView::default() };
    let mut view = from_log(&manager);
    drop(manager);
    view.pools.retain(|pool| pool.node == node.name());
    if !view.pools.is_empty() {
        let mut usage = pools::local_usage(node).await;
        view.pools
            .retain_mut(|pool| usage.remove(&pool.name).map(|usage| storage_view::set_usage(pool, usage)).is_some());
    }
    view.volumes.iter_mut().for_each(|volume| volume.options.clear());
    view
}

/// Like [`local_view`], with the space that each disk and file system has in use on this node.
pub(crate) async fn local_view_with_space(node: &Node) -> StorageView {
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else {
        return StorageView::default();
    };
    let (mut view, measured) = tokio::join!(local_view(node), LocalSpace::measure(node, &state.catalog));
    view.pools.iter_mut().for_each(|pool| pool.space = measured.of_pool(&pool.name));
    for volume in &mut view.volumes {
        if let Some(record) = state.catalog.volumes.get(&volume.name) {
            measured.of_volume(node.name(), &volume.name, record).add_to(volume, node.name());
        }
    }
    view
}

/// Returns the view without asking any node.
pub(crate) fn from_log(manager: &Manager) -> StorageView {
    let mut view = storage_view::of(&manager.consensus().latest());
    if manager.current_state().is_none() {
        view.mark_stale();
    }
    view
}

/// Asks the nodes of `pools` for their usage, all at once. Returns the pools by name and node.
pub(crate) async fn measure_pools(manager: &Arc<Manager>, pools: Vec<PoolView>, limit: Duration) -> Vec<PoolView> {
    let calls = pools.into_iter().map(|pool| with_usage(Arc::clone(manager), pool, limit));
    let mut pools = JoinSet::from_iter(calls).join_all().await;
    pools.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
    pools
}

/// Asks the nodes of the measured `pools` for the disks that belong to no volume, all at once.
pub(crate) async fn add_unlisted_disks(manager: &Arc<Manager>, pools: &mut [PoolView]) {
    let mut calls = JoinSet::new();
    for (index, pool) in pools.iter().enumerate().filter(|(_, pool)| pool.usage.is_some()) {
        let manager = Arc::clone(manager);
        let node = pool.node.clone();
        let name = pool.name.clone();
        calls.spawn(boxed(async move { (index, pools::unlisted::ask(&manager, &node, &name, LIST_TIMEOUT).await) }));
    }
    for (index, reply) in calls.join_all().await {
        // No decision depends on the list.
        pools[index].unlisted_disks = reply.unwrap_or_default();
    }
}

/// Asks the nodes of the measured `pools` what takes their space, all at once.
pub(crate) async fn add_space(manager: &Arc<Manager>, pools: &mut [PoolView]) {
    let nodes = BTreeSet::from_iter(pools.iter().filter(|pool| pool.usage.is_some()).map(|pool| pool.node.clone()));
    let calls = nodes.into_iter().map(|node| {
        let manager = Arc::clone(manager);
        boxed(async move {
            let reply = member_calls::ask(&manager, &node, &space::SpaceCall, LIST_TIMEOUT).await;
            (node, reply.unwrap_or_default())
        })
    });
    let replies: BTreeMap<String, BTreeMap<String, PoolSpace>> =
        JoinSet::from_iter(calls).join_all().await.into_iter().collect();
    pools.iter_mut().for_each(|pool| pool.space = replies.get(&pool.node).and_then(|it| it.get(&pool.name)).copied());
}

async fn with_usage(manager: Arc<Manager>, mut pool: PoolView, limit: Duration) -> PoolView {
    let usage = if catalog::is_online(&manager.consensus().latest(), &pool.node) {
        let reply = timeout(limit, pools::usage_on(&manager, &pool.node, &pool.name)).await;
        reply.map_or_else(|_| Err("the node did not reply in time".to_owned()), |it| it.map_err(|why| why.to_string()))
    } else {
        Err("the node is offline".to_owned())
    };
    storage_view::set_usage(&mut pool, usage);
    pool
}
