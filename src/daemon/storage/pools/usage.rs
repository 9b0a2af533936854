//! Measures the free space of pools, on this node and on other members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_cluster::catalog::{Catalog, DEFAULT_POOL, PoolUsage};
use shimai_io::clock;
use shimai_manager::Manager;

use super::{HungPool, PoolError, PoolStorage};
use crate::host::member_calls;
use crate::host::member_calls::AskError;
use crate::storage::measurements::{Measured, Measurements};
use crate::storage::node::Node;

/// The timeout of that call. LVM waits for its lock while another command runs.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long [`local_usage`] reuses a measurement.
const CACHE_AGE_MAX: Duration = Duration::from_secs(10);
/// How long [`local_usage`] waits for measurements. Status reports must not hang on a pool that does.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a node for the usage of the named pool.
#[derive(Serialize, Deserialize)]
pub(crate) struct UsageCall(pub(crate) String);

impl member_calls::Call for UsageCall {
    const TOPIC: &'static str = "pool-usage";
    type Reply = PoolUsage;
}

/// The latest measurement of each local pool.
#[derive(Debug)]
pub(crate) struct UsageCache(Measurements<Result<PoolUsage, Arc<PoolError>>>);

impl Default for UsageCache {
    fn default() -> Self {
        Self(Measurements::new(CACHE_AGE_MAX, MEASURE_TIMEOUT))
    }
}

/// Asks a member, which may be this one, for the current usage of a pool there.
pub(crate) async fn usage_on(manager: &Manager, node: &str, pool: &str) -> Result<PoolUsage, AskError> {
    member_calls::ask(manager, node, &UsageCall(pool.into()), CALL_TIMEOUT).await
}

/// Measures a pool on this node. It blocks.
pub(crate) fn measure(node: &Node, pool: &str) -> Result<PoolUsage, PoolError> {
    let manager = node.try_manager().ok_or(PoolError::NoManager)?;
    let storage = PoolStorage::open(node.state_dir(), &manager.consensus().latest().catalog, pool)?;
    drop(manager);
    node.volumes.pool_calls.run(pool, clock::now(), || storage.usage().map(as_reported))?
}

/// The usage as other nodes and clients get it. They see only finished disks, and a build zeroes what the pool does not.
fn as_reported(mut usage: PoolUsage) -> PoolUsage {
    usage.reads_zeroes = true;
    usage
}

/// The names of this node's pools. An arbiter has none.
pub(crate) fn local_pools<'a>(node: &Node, catalog: &'a Catalog) -> Vec<&'a str> {
    let pools = catalog.pools.keys().map(String::as_str).chain([DEFAULT_POOL]);
    pools.filter(|pool| !node.arguments().arbiter && catalog.has_pool_on(pool, node.name())).collect()
}

/// Returns the usage of this node's pools, at most ten seconds old. It is empty on an arbiter and outside a cluster.
pub(crate) async fn local_usage(node: &Node) -> BTreeMap<String, Result<PoolUsage, Arc<PoolError>>> {
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return BTreeMap::new() };
    let prepare = |pool: &str| {
        let storage = PoolStorage::open(node.state_dir(), &state.catalog, pool);
        move || storage.and_then(|it| it.passive_usage()).map(as_reported).map_err(Arc::new)
    };
    let measured = node.pool_usage.0.get(&local_pools(node, &state.catalog), prepare).await;
    let usage = |(pool, measured): (String, _)| match measured {
        Measured::Current(usage) => (pool, usage),
        Measured::Overdue(_) => (pool.clone(), Err(Arc::new(HungPool { pool }.into()))),
    };
    measured.into_iter().map(usage).collect()
}
