//! Measures the thin pools that a restore writes to.

use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog;
use shimai_control::backup_record::PoolRoom;
use shimai_io::task::boxed;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::storage::node::Node;
use crate::storage::pools;

/// How long a restore waits for a measurement. A hung pool must not stop it.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(4);

/// The usage at which even a restore that only overwrites stops. A clone may share the blocks of its volume.
const OVERWRITE_PERCENT_MAX: u8 = 98;

/// The room for the online copies of a volume, or in `pool` on this node if the volume does not exist yet.
pub(super) async fn measure(node: &Node, name: &str, pool: Option<String>) -> Vec<PoolRoom> {
    let Some(manager) = node.try_manager() else { return Vec::new() };
    let state = manager.consensus().latest();
    let mut calls = JoinSet::new();
    let places: Vec<(String, String)> = match state.catalog.volumes.get(name) {
        Some(volume) => {
            volume.copies.iter().filter_map(|(host, it)| Some((host.clone(), it.disk.pool.clone()?))).collect()
        }
        None => Vec::from_iter(pool.map(|pool| (node.name().to_owned(), pool))),
    };
    let has_snapshots = state.catalog.volumes.get(name).is_some_and(|it| !it.snapshots.is_empty());
    for (node, pool) in places {
        if catalog::is_online(&state, &node) && state.catalog.pool_kind(&pool).is_some_and(|kind| kind.is_thin()) {
            let manager = Arc::clone(&manager);
            calls.spawn(boxed(async move {
                let usage = timeout(MEASURE_TIMEOUT, pools::usage_on(&manager, &node, &pool)).await.ok()?.ok()?;
                let allows_overwrite =
                    usage.used_percent < OVERWRITE_PERCENT_MAX && !(has_snapshots && usage.has_fast_snapshots);
                Some(PoolRoom {
                    pool,
                    node,
                    bytes: usage.bulk_room()?,
                    step_bytes: usage.bulk_step(),
                    allows_overwrite,
                })
            }));
        }
    }
    calls.join_all().await.into_iter().flatten().collect()
}
