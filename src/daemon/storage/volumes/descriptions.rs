//! Keeps the descriptions of this node's disks current. Each pool has its own task, so one that hangs delays no other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::{self, DiskDescription, DiskId};
use shimai_cluster::state::ClusterState;
use shimai_io::task::boxed;
use shimai_io::watched::{WatchReceiver, Watched};
use shimai_manager::Manager;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::steps::in_pool;
use crate::storage::node::Node;

/// The shortest time between two passes over the catalog.
const PASS_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The descriptions that the disks of one pool should have.
type Wanted = Arc<Vec<DiskDescription>>;

/// Runs until the manager ends. The first pass also describes the disks that an earlier release has built.
pub(crate) async fn keep_descriptions(node: Weak<Node>, manager: Weak<Manager>) {
    let Some(consensus) = manager.upgrade().map(|manager| manager.consensus().clone()) else { return };
    let (name, incarnation, mut states) = (consensus.node().to_owned(), consensus.incarnation(), consensus.state());
    drop(consensus);
    let (mut pools, mut tasks, mut seen) = (BTreeMap::new(), JoinSet::new(), 0);
    loop {
        // Until the log has this daemon's start, it may list a disk as a copy that has become a snapshot.
        let is_due = |state: &Arc<ClusterState>| state.start_of(&name) == Some(incarnation) && version(state) != seen;
        let Ok(state) = states.wait_for(is_due).await.map(|state| Arc::clone(&state)) else { return };
        let mut wanted: BTreeMap<Option<String>, Vec<DiskDescription>> = BTreeMap::new();
        for description in catalog::disk_descriptions(&state, &name) {
            wanted.entry(description.disk.pool.clone()).or_default().push(description);
        }
        seen = version(&state);
        drop(state);
        for pool in wanted.keys() {
            pools.entry(pool.clone()).or_insert_with(|| {
                let (sender, receiver) = watch::channel(Wanted::default());
                tasks.spawn(boxed(describe_pool(node.clone(), states.clone(), receiver)));
                sender
            });
        }
        for (pool, sender) in &pools {
            sender.send_replace(Arc::new(wanted.remove(pool).unwrap_or_default()));
        }
        sleep(PASS_INTERVAL).await;
    }
}

/// A number that grows whenever a description can have changed.
fn version(state: &ClusterState) -> u64 {
    state.catalog().version + state.grants.version()
}

async fn describe_pool(
    node: Weak<Node>,
    states: watch::Receiver<Arc<ClusterState>>,
    mut wanted: watch::Receiver<Wanted>,
) {
    let (mut stored, mut failed) = (BTreeMap::<DiskId, DiskDescription>::new(), BTreeSet::new());
    loop {
        let all = wanted.current_and_update();
        let (mut before, failed_before) = (std::mem::take(&mut stored), std::mem::take(&mut failed));
        for description in all.iter() {
            let (disk, id) = (&description.disk, description.disk.id);
            if let Some(known) = before.remove(&id).filter(|known| known.has_same_facts(description)) {
                stored.insert(id, known);
                continue;
            }
            let Some(node) = node.upgrade() else { return };
            let (state, own) = (states.current(), description.clone());
            // The disk's lock keeps a removal from leaving the description behind.
            match in_pool(&node, &state, disk.clone(), move |pool, _| Ok(pool.describe(&own)?)).await {
                Ok(()) => _ = stored.insert(id, description.clone()),
                Err(error) => {
                    failed.insert(id);
                    if !failed_before.contains(&id) {
                        tracing::warn!(resource = description.volume, "{error}; trying again");
                    }
                }
            }
        }
        if let Ok(Err(_)) = timeout(if failed.is_empty() { Duration::MAX } else { RETRY_DELAY }, wanted.changed()).await
        {
            return;
        }
    }
}
