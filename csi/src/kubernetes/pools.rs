//! Creates the chart's pools, and extends them to new members.
//!
//! A pool is set up on a node only once. A second setup would take the empty mount point of an absent disk for the pool.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use shimai_api::action::CreatePool;
use shimai_api::view::{ClusterView, NodeState, PoolKind, StorageView};
use shimai_api::{Action, ChangeOptions, build};

use super::cache::Objects;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::objects::{is_component, is_deleted, node_of, pod_phase};

/// Whether the daemon's pod on a node has the host's directory. During an upgrade an older pod does not, and would put the disks
/// into its container's file system, which is deleted with the pod.
fn is_mounted(pods: &Objects<Pod>, node: &str, kind: &PoolKind) -> bool {
    let (PoolKind::Directory { path } | PoolKind::ThinDirectory { path }) = kind else { return true };
    pods.values().filter(|pod| is_component(pod, "daemon") && node_of(pod) == Some(node)).any(|pod| {
        let mut mounts = pod.spec.iter().flat_map(|it| &it.containers).flat_map(|it| it.volume_mounts.iter().flatten());
        pod_phase(pod) == "Running" && !is_deleted(pod) && mounts.any(|mount| mount.mount_path == *path)
    })
}

/// The online nodes that should have a pool, and do not. A node that gets no copies need not have the disk.
fn missing_nodes<'a>(pool: &CreatePool, cluster: &'a ClusterView, storage: &StorageView) -> Vec<&'a String> {
    let has_pool =
        |node: &String| storage.pools.iter().any(|it| (&it.name, &it.kind, &it.node) == (&pool.name, &pool.kind, node));
    let online = cluster.members.iter().filter(|it| it.is_online && !it.is_being_replaced && !it.is_arbiter);
    online
        .filter(|it| !matches!(it.storage, Some(NodeState::AttachOnly | NodeState::Leaving)))
        .map(|it| &it.name)
        .filter(|node| (pool.nodes.is_empty() || pool.nodes.contains(node)) && !has_pool(node))
        .collect()
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let cluster = caches.cluster.get()?;
    let storage = caches.storage.get()?;
    let pods = caches.pods.get()?;
    let mut jobs = Vec::new();
    for pool in &context.options.pools {
        let is_usable = |node: &&String| context.options.host_daemon || is_mounted(&pods, node, &pool.kind);
        for node in missing_nodes(pool, &cluster, &storage).into_iter().filter(is_usable) {
            let context = Arc::clone(context);
            let mut request = pool.clone();
            request.nodes = vec![node.clone()];
            let options = build!(ChangeOptions { if_not_exists: true });
            let work = async move { context.change(Action::CreatePool(request), options).await };
            jobs.push(Job::new(caches.record.clone(), "PoolFailed", work).about(&pool.name).about(node));
        }
    }
    Some(jobs)
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    fn pool() -> CreatePool {
        build!(CreatePool { name: "fast".into(), kind: PoolKind::Directory { path: "/fast".into() } })
    }

    #[test]
    fn pool_is_set_up_once_on_each_of_its_online_nodes() {
        let storage = parse(json!({ "pools": [{ "name": "fast", "kind": pool().kind, "node": "a" }] }));
        assert_eq!(missing_nodes(&pool(), &cluster("abCd"), &storage), ["b", "d"]);
        assert_eq!(missing_nodes(&with(pool(), "/nodes", json!(["a", "d", "e"])), &cluster("abCd"), &storage), ["d"]);
        let mut with_worker = cluster("abCd");
        with_worker.members[1].storage = Some(NodeState::AttachOnly);
        assert_eq!(missing_nodes(&pool(), &with_worker, &storage), ["d"]);
    }

    #[test]
    fn pool_waits_for_a_running_daemon_that_mounts_its_directory() {
        let new =
            with(chart_pod("daemon", "a"), "/spec/containers", json!([{ "volumeMounts": [{ "mountPath": "/fast" }] }]));
        let pods = [chart_pod("daemon", "a"), with(new.clone(), "/status", json!({})), deleted(new.clone()), new];
        assert_eq!(pods.map(|pod| is_mounted(&objects([pod]), "a", &pool().kind)), [false, false, false, true]);
    }
}
