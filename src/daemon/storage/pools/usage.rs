//! Measures the free space of pools, on this node and on other members.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use shimai_cluster::catalog::{Catalog, DEFAULT_POOL, PoolUsage};
use shimai_io::clock;
use shimai_io::task::spawn_blocking;
use shimai_manager::Manager;
use shimai_model::time::Instant;
use tokio::sync::watch;

use super::{HungPool, PoolError, PoolStorage};
use crate::host::member_calls;
use crate::host::member_calls::AskError;
use crate::storage::node::Node;

/// The topic of the member call that asks for a pool's usage.
pub(crate) const TOPIC: &str = "pool-usage";
/// The timeout of that call. LVM waits for its lock while another command runs.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long [`local_usage`] reuses a measurement.
const CACHE_AGE_MAX: Duration = Duration::from_secs(10);
/// How long [`local_usage`] waits for measurements. Status reports must not hang on a pool that does.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a measurement, or `None` while it runs.
type Measurement = watch::Receiver<Option<Result<PoolUsage, Arc<PoolError>>>>;

/// The latest measurement of each local pool, with its start time.
#[derive(Debug, Default)]
pub(crate) struct UsageCache(Mutex<BTreeMap<String, (Instant, Measurement)>>);

impl UsageCache {
    /// Returns a measurement of each pool. A new one starts only if the last one has ended and is too old.
    fn refresh(&self, state_dir: &Path, catalog: &Catalog, pools: &[&str]) -> Vec<(String, Measurement)> {
        let (mut cache, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), clock::now());
        cache.retain(|pool, (started, measurement)| {
            let is_running = measurement.has_changed().is_ok();
            pools.contains(&pool.as_str()) && (is_running || now < *started + CACHE_AGE_MAX)
        });
        for pool in pools {
            cache.entry((*pool).to_owned()).or_insert_with(|| {
                let ((sender, measurement), storage) =
                    (watch::channel(None), PoolStorage::open(state_dir, catalog, pool));
                spawn_blocking(move || {
                    sender.send(Some(storage.and_then(|it| it.passive_usage()).map_err(Arc::new))).is_ok()
                });
                (now, measurement)
            });
        }
        cache.iter().map(|(pool, (_, measurement))| (pool.clone(), measurement.clone())).collect()
    }
}

/// Asks a member, which may be this one, for the current usage of a pool there.
pub(crate) async fn usage_on(manager: &Manager, node: &str, pool: &str) -> Result<PoolUsage, AskError> {
    member_calls::ask(manager, node, TOPIC, &pool, CALL_TIMEOUT).await
}

/// Measures a pool on this node. It blocks.
pub(crate) fn measure(node: &Node, pool: &str) -> Result<PoolUsage, PoolError> {
    let manager = node.try_manager().ok_or(PoolError::NoManager)?;
    let storage = PoolStorage::open(node.state_dir(), manager.consensus().latest().catalog(), pool)?;
    drop(manager);
    node.volumes.pool_calls.run(pool, clock::now(), || storage.usage())?
}

/// Returns the usage of this node's pools, at most ten seconds old. It is empty on an arbiter and outside a cluster.
pub(crate) async fn local_usage(node: &Node) -> BTreeMap<String, Result<PoolUsage, Arc<PoolError>>> {
    let mut all = BTreeMap::new();
    let Some(manager) = node.try_manager().filter(|_| !node.arguments().arbiter) else { return all };
    let (state, name) = (manager.consensus().latest(), manager.consensus().node());
    let pools = state.catalog().pools.keys().map(String::as_str).chain([DEFAULT_POOL]);
    let pools: Vec<&str> = pools.filter(|pool| state.catalog().has_pool_on(pool, name)).collect();
    let deadline = tokio::time::Instant::now() + MEASURE_TIMEOUT;
    for (pool, mut measurement) in node.pool_usage.refresh(node.state_dir(), state.catalog(), &pools) {
        let measured = tokio::time::timeout_at(deadline, measurement.wait_for(Option::is_some)).await;
        let usage = measured.ok().and_then(|it| it.ok()?.clone());
        all.insert(pool.clone(), usage.unwrap_or_else(|| Err(Arc::new(HungPool { pool }.into()))));
    }
    all
}
