//! Publishes CSIStorageCapacity objects, so that the scheduler selects a node that can store a single copy.
//!
//! A class with several copies has no limit on any node. Its volumes work everywhere, and the event of a failed creation explains
//! more than the scheduler's would.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use kube::api::ListParams;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};
use shimai_api::view::{ClusterView, NodeState, PoolUsage, PoolView};

use super::context::Context;
use super::jobs::{self, Job};
use super::leader::Caches;
use super::members::member;
use super::objects::{bytes, create, delete, quantity, update};
use super::{Error, cache};
use crate::controller::without_overhead;
use crate::names::{DRIVER, NODE_TOPOLOGY_KEY, fingerprint};
use crate::request::{BYTES_MAX, Parameters, signed};

/// The label with the UID of an object's StorageClass.
const CLASS_LABEL: &str = "csi.shimai/class";
/// How often the pools are measured while no disk is added or removed.
const INTERVAL: Duration = Duration::from_secs(30);
/// The usage from which the daemon puts no new disk into a thin pool.
const THIN_PERCENT_MAX: u8 = 95;

/// The size of the largest new volume by node. The key `None` stands for all nodes.
type Limits = BTreeMap<Option<String>, u64>;

/// The pool of a class with one copy. `None` also for an invalid class, whose claims get the error.
pub(super) fn single_copy_pool(class: &StorageClass, pools: &[PoolView]) -> Option<String> {
    let parameters = Parameters::parse(class.parameters.as_ref()?).ok().filter(|it| it.copies() == 1)?;
    pools.iter().map(|pool| &pool.name).find(|name| *name == parameters.pool()).cloned()
}

/// Whether the node of a pool accepts new copies.
pub(super) fn accepts_copies(cluster: &ClusterView, pool: &PoolView) -> bool {
    member(cluster, &pool.node)
        .is_some_and(|it| it.is_online && matches!(it.storage, None | Some(NodeState::Storing | NodeState::Restarting)))
}

fn largest_volume(usage: &PoolUsage) -> u64 {
    match usage.is_thin {
        true if usage.used_percent < THIN_PERCENT_MAX => BYTES_MAX,
        true => 0,
        false => {
            // Eight significant bits keep other users of the file system from causing an update each time.
            let bytes = without_overhead(usage.free);
            let shift = bytes.max(1).ilog2().saturating_sub(7);
            bytes >> shift << shift
        }
    }
}

fn limits(cluster: &ClusterView, pools: &[PoolView], name: &str) -> Limits {
    let usable = pools.iter().filter(|pool| pool.name == name && accepts_copies(cluster, pool));
    usable.filter_map(|pool| Some((Some(pool.node.clone()), largest_volume(pool.usage.as_ref()?)))).collect()
}

fn object(class: &StorageClass, name: &str, node: Option<&str>, limit: u64) -> Value {
    json!({
        "metadata": { "name": name, "labels": { CLASS_LABEL: class.uid() }, "ownerReferences": [class.owner_ref(&())] },
        "storageClassName": class.name_any(),
        "nodeTopology": node.map_or_else(|| json!({}), |node| json!({ "matchLabels": { NODE_TOPOLOGY_KEY: node } })),
        "maximumVolumeSize": quantity(limit),
    })
}

pub(super) async fn run(context: &Arc<Context>, caches: &Caches<'_>) {
    let classes = cache::all::<StorageClass>(context);
    let plan = || {
        let classes = classes.get()?;
        let cluster = caches.cluster.get()?;
        let storage = caches.storage.get()?;
        let job = |class: &StorageClass| {
            let pool = single_copy_pool(class, &storage.pools);
            let usable =
                storage.pools.iter().filter(|it| pool.as_ref() == Some(&it.name) && accepts_copies(&cluster, it));
            let inputs: Vec<_> = usable.map(|it| (&it.node, it.disks)).collect();
            let work = publish(Arc::clone(context), class.clone(), pool);
            Job::new(class.object_ref(&()), "CapacityUpdateFailed", work)
                .depends_on((inputs, storage.pending_removals))
                .every(INTERVAL)
        };
        let is_scheduled = |it: &&StorageClass| it.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer");
        Some(classes.values().filter(|it| it.provisioner == DRIVER).filter(is_scheduled).map(job).collect())
    };
    jobs::run(context, plan).await;
}

async fn publish(context: Arc<Context>, class: StorageClass, pool: Option<String>) -> Result<(), Error> {
    let daemon = context.driver.daemon();
    let uid = class.uid().unwrap_or_default();
    let limits = match pool {
        Some(pool) => limits(&daemon.cluster().await?, &daemon.pools().await?, &pool),
        None => [(None, BYTES_MAX)].into(),
    };
    let api = context.within::<CSIStorageCapacity>(None);
    let listed = api.list(&ListParams::default().labels(&format!("{CLASS_LABEL}={uid}"))).await?;
    let mut existing: BTreeMap<_, _> = listed.into_iter().map(|it| (it.name_any(), it)).collect();
    for (node, limit) in limits {
        let name = format!("shimai-{}", fingerprint(&format!("{uid} {}", node.as_deref().unwrap_or_default())));
        match existing.remove(&name) {
            Some(old) if bytes(old.maximum_volume_size.as_ref()).ok() == Some(signed(limit)) => {}
            Some(old) => drop(update(&api, &old, json!({ "maximumVolumeSize": quantity(limit) })).await?),
            None => drop(create(&api, object(&class, &name, node.as_deref(), limit)).await?),
        }
    }
    for obsolete in existing.values() {
        delete(&api, obsolete, None).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    fn pool(node: &str, usage: Value) -> PoolView {
        parse(json!({ "name": "default", "node": node, "usage": usage }))
    }

    #[test]
    fn only_a_valid_class_with_one_copy_is_limited() {
        for (parameters, expected) in [
            (json!({ "copies": "1", "csi.storage.k8s.io/fstype": "xfs" }), Some("default")),
            (json!({ "copies": "1", "pool": "absent" }), None),
            (json!({ "copies": "1", "misspelt": "1" }), None),
            (json!({}), None),
        ] {
            let class = with(class(), "/parameters", parameters);
            assert_eq!(single_copy_pool(&class, &[pool("a", json!(null))]).as_deref(), expected);
        }
    }

    #[test]
    fn node_has_capacity_if_it_stores_and_its_pool_has_room() {
        let mut cluster = cluster("abcdEf");
        let thick = || json!({ "free": 1 << 30 });
        cluster.members[3].storage = Some(NodeState::AttachOnly);
        let thin = |percent: u8| json!({ "is-thin": true, "used-percent": percent });
        let pools = [
            pool("a", thick()),
            pool("b", thin(50)),
            pool("c", thin(95)),
            pool("d", thick()),
            pool("e", thick()),
            pool("f", json!(null)),
        ];
        let expected = [("a", 1016 << 20), ("b", BYTES_MAX), ("c", 0)].map(|(node, limit)| (Some(node.into()), limit));
        assert_eq!(limits(&cluster, &pools, "default"), expected.into());
    }
}
