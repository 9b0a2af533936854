//! Pauses the resyncs to this node that would fill a thin pool, until the pool has room again.
//!
//! Each thin pool has its own task, because a measurement can hang. A pool is measured only during a resync to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::{self, PoolUsage};
use shimai_cluster::state::ClusterState;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use shimai_model::state::ConnectionState;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::room::measure_interval;
use crate::storage::node::Node;

/// How often a copy that is not in sync is asked whether its resync has begun.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How often a pool without room is measured.
const PAUSED_INTERVAL: Duration = Duration::from_secs(1);

/// How long the other volumes wait for the status of one.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the resync of a volume to this node is paused, if its pool is the cause.
pub(crate) fn resync_problem(node: &Node, volume: &str) -> Option<String> {
    node.resync_order.lacks_room(volume).then(|| {
        format!("the resync of {volume} is paused, because it would fill the thin pool; extend the pool, or delete snapshots")
    })
}

/// Runs until the manager ends.
pub(crate) async fn limit_resyncs(node: Weak<Node>, manager: Weak<Manager>) {
    let Some(mut states) = manager.upgrade().map(|manager| manager.consensus().state()) else { return };
    let mut tasks = BTreeMap::<String, JoinHandle<()>>::new();
    loop {
        let state = states.current_and_update();
        tasks.retain(|_, task| !task.is_finished());
        for (pool, _) in state.catalog.pools.iter().filter(|(_, pool)| pool.kind.is_thin()) {
            tasks.entry(pool.clone()).or_insert_with(|| spawn(watch_pool(node.clone(), states.clone(), pool.clone())));
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// Runs until the pool is deleted or the manager ends.
async fn watch_pool(node: Weak<Node>, mut states: watch::Receiver<Arc<ClusterState>>, pool: String) {
    let mut paused = BTreeSet::<String>::new();
    while let Some(node) = node.upgrade() {
        let state = states.current_and_update();
        let has_ended = states.has_changed().is_err() || !state.catalog.pools.contains_key(&pool);
        let behind = if has_ended { Vec::new() } else { copies_behind(&state, node.name(), &pool) };
        paused
            .iter()
            .filter(|name| !behind.contains(name))
            .for_each(|name| node.resync_order.set_lacks_room(name, false));
        paused.retain(|name| behind.contains(name));
        if has_ended {
            return;
        }
        let delay = apply_limit(&node, &pool, &behind, &mut paused).await;
        drop((node, state));
        sleep(delay).await;
        if behind.is_empty() {
            // The next pass notices the end of the manager.
            let _ = states.changed().await;
        }
    }
}

/// The volumes whose copy on `node` is in the pool, and is not in sync.
fn copies_behind(state: &ClusterState, node: &str, pool: &str) -> Vec<String> {
    let volumes = state.catalog.volumes.iter();
    let own = volumes.filter(|(_, it)| it.copies.get(node).is_some_and(|copy| copy.disk.pool.as_deref() == Some(pool)));
    own.map(|(name, _)| name).filter(|name| !catalog::is_in_sync(state, name, node)).cloned().collect()
}

/// Pauses or continues the resyncs of these volumes. Returns the time until the next call.
async fn apply_limit(node: &Arc<Node>, pool: &str, volumes: &[String], paused: &mut BTreeSet<String>) -> Duration {
    let mut resyncs = Vec::new();
    for name in volumes {
        // A paused resync that has lost its connection stays paused until there is room.
        let bytes = bytes_to_receive(node, name).await.or(paused.contains(name).then_some(u64::MAX));
        resyncs.extend(bytes.map(|bytes| (bytes, name.as_str())));
    }
    if resyncs.is_empty() {
        return POLL_INTERVAL;
    }
    let shared = Arc::clone(node);
    let pool = pool.to_owned();
    let began = Instant::now();
    // The health reports a pool that cannot be measured.
    let Ok(Ok(usage)) = spawn_blocking(move || super::measure(&shared, &pool)).await else { return PAUSED_INTERVAL };
    let before = std::mem::replace(paused, resyncs_to_pause(&usage, resyncs));
    before.union(paused).for_each(|name| node.resync_order.set_lacks_room(name, paused.contains(name)));
    // Other LVM commands need the lock too.
    usage.bulk_room().filter(|room| *room > 0).map_or(PAUSED_INTERVAL, measure_interval).max(began.elapsed())
}

/// What is left of a running or paused resync to this node.
async fn bytes_to_receive(node: &Node, volume: &str) -> Option<u64> {
    let status = timeout(STATUS_TIMEOUT, node.find(volume)?.status()).await.ok()?.ok()?;
    let links = status.peers.iter().flat_map(|peer| &peer.volumes);
    let incoming =
        links.filter(|it| matches!(it.replication, ConnectionState::SyncTarget | ConnectionState::PausedSyncT));
    incoming.map(|it| it.out_of_sync_kib.saturating_mul(1024)).max()
}

/// Chooses among the resyncs, each with its remaining bytes. Beyond the limit, the shortest ones may take half of what is
/// certainly free, so that a restart of a node does not cost the volumes in a nearly full pool their copies.
fn resyncs_to_pause(usage: &PoolUsage, mut resyncs: Vec<(u64, &str)>) -> BTreeSet<String> {
    if usage.bulk_room() != Some(0) {
        return BTreeSet::new();
    }
    let spare = usage.total / 200 * u64::from(99_u8.saturating_sub(usage.used_percent));
    let mut needed = 0_u64;
    resyncs.sort_unstable();
    resyncs.retain(|(bytes, _)| {
        needed = needed.saturating_add(*bytes);
        needed > spare
    });
    resyncs.into_iter().map(|(_, name)| name.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_resyncs_continue_in_a_nearly_full_pool() {
        for (used_percent, free, expected) in [(90, 100, ""), (95, 0, "ab"), (99, 0, "abc")] {
            let usage = PoolUsage { total: 1000, free, is_thin: true, used_percent, ..PoolUsage::default() };
            let paused = resyncs_to_pause(&usage, vec![(u64::MAX, "a"), (15, "b"), (10, "c")]);
            assert_eq!(String::from_iter(paused), expected);
        }
    }
}
