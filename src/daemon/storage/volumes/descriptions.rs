//! Keeps the descriptions of this node's disks current. Each pool has its own task, so one that hangs delays no other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use shimai_cluster::catalog::{self, DiskDescription};
use shimai_cluster::state::ClusterState;
use shimai_io::task::boxed;
use shimai_io::watched::Watched;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::VolumeError;
use super::steps::in_pool;
use crate::storage::node::Node;

/// The shortest time between two passes over a pool, so that the entries of one operation share a write.
const PASS_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The tasks of the pools. They end when this is dropped.
pub(crate) struct Descriptions {
    states: watch::Receiver<Arc<ClusterState>>,
    pools: BTreeMap<Option<String>, Arc<Pending>>,
    tasks: JoinSet<()>,
}

/// The descriptions that the task of a pool has not taken yet, by volume.
#[derive(Default)]
struct Pending {
    volumes: Mutex<BTreeMap<String, Vec<DiskDescription>>>,
    changed: Notify,
}

impl Descriptions {
    pub(crate) fn new(states: watch::Receiver<Arc<ClusterState>>) -> Self {
        Self { states, pools: BTreeMap::new(), tasks: JoinSet::new() }
    }

    /// Has the descriptions of a volume stored, unless this daemon has stored the same before.
    pub(crate) fn refresh(&mut self, node: &Arc<Node>, state: &ClusterState, name: &str) {
        let mut wanted = catalog::volume_descriptions(state, node.name(), name);
        for description in &wanted {
            self.pools.entry(description.disk.pool.clone()).or_insert_with(|| {
                let pending = Arc::default();
                self.tasks.spawn(boxed(describe_pool(Arc::downgrade(node), self.states.clone(), Arc::clone(&pending))));
                pending
            });
        }
        for (pool, pending) in &self.pools {
            pending.volumes.lock().insert(name.to_owned(), wanted.extract_if(.., |it| it.disk.pool == *pool).collect());
            pending.changed.notify_one();
        }
    }
}

async fn describe_pool(node: Weak<Node>, states: watch::Receiver<Arc<ClusterState>>, pending: Arc<Pending>) {
    let mut stored = BTreeMap::<String, Vec<DiskDescription>>::new();
    let mut failed = BTreeSet::new();
    loop {
        let volumes = std::mem::take(&mut *pending.volumes.lock());
        let failed_before = std::mem::take(&mut failed);
        for (name, wanted) in volumes {
            let before = stored.remove(&name).unwrap_or_default();
            for description in &wanted {
                let id = description.disk.id;
                let is_stored = before.iter().any(|known| known.disk.id == id && known.has_same_facts(description));
                let Some(node) = node.upgrade() else { return };
                if !is_stored && let Err(error) = store(&node, &states.current(), description.clone()).await {
                    pending.volumes.lock().entry(name.clone()).or_insert_with(|| wanted.clone());
                    failed.insert(id);
                    if !failed_before.contains(&id) {
                        tracing::warn!(resource = name, "{error}; trying again");
                    }
                }
            }
            let done: Vec<_> = wanted.into_iter().filter(|it| !failed.contains(&it.disk.id)).collect();
            stored.extend((!done.is_empty()).then_some((name, done)));
        }
        sleep(PASS_INTERVAL).await;
        let _ = timeout(if failed.is_empty() { Duration::MAX } else { RETRY_DELAY }, pending.changed.notified()).await;
    }
}

async fn store(node: &Arc<Node>, state: &Arc<ClusterState>, description: DiskDescription) -> Result<(), VolumeError> {
    // The disk's lock keeps a removal from leaving the description behind.
    in_pool(node, state, description.disk.clone(), move |pool, _| Ok(pool.describe(&description)?)).await
}
