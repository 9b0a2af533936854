//! Ends the attachments that a dead kubelet cannot unstage. Kubernetes does that only for drivers with VolumeAttachments.
//!
//! Invariant: an attachment is ended only if its Node is absent or not ready, and no pod there has its claim. Such a Node loses
//! its pods by a forced deletion or the taint `out-of-service`. Their processes may still run, and then get I/O errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use kube::Resource;
use kube::api::ListParams;
use shimai_api::view::{ClusterView, StorageView};

use super::Error;
use super::cache::Objects;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::members::is_online;
use super::objects::{claim_key, handle, is_gone, is_ready};
use crate::node::driver_attachments;

/// How often the pods of such a node are listed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The attached volumes of each node without a working kubelet. A default attachment of an offline member ends by itself.
fn stranded(cluster: &ClusterView, storage: &StorageView, nodes: &Objects<Node>) -> BTreeMap<String, Vec<String>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for volume in &storage.volumes {
        for attachment in driver_attachments(volume).filter(|it| !nodes.get(&it.node).is_some_and(is_ready)) {
            if attachment.migratable || is_online(cluster, &attachment.node) {
                found.entry(attachment.node.clone()).or_default().push(volume.name.clone());
            }
        }
    }
    found
}

/// The pods that have the claim of the volume `name`.
pub(super) fn users<'a>(pods: &'a [Pod], volumes: &Objects<PersistentVolume>, name: &str) -> Vec<&'a Pod> {
    let references =
        volumes.values().filter(|it| handle(it) == Some(name)).filter_map(|it| it.spec.as_ref()?.claim_ref.as_ref());
    let claims: Vec<_> =
        references.filter_map(|it| Some(format!("{}/{}", it.namespace.as_ref()?, it.name.as_ref()?))).collect();
    let has_claim = |pod: &&Pod| {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes.filter_map(|volume| claim_key(pod, volume)).any(|key| claims.contains(&key))
    };
    pods.iter().filter(|pod| !is_gone(pod)).filter(has_claim).collect()
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let cluster = caches.cluster.get()?;
    let storage = caches.storage.get()?;
    let nodes = caches.nodes.get()?;
    let volumes = caches.volumes.get()?;
    let job = |(node, names): (String, Vec<String>)| {
        let object = nodes.get(&node).map_or_else(|| caches.record.clone(), |it| it.object_ref(&()));
        let work = release(Arc::clone(context), node.clone(), names, Arc::clone(&volumes));
        Job::new(object, "ForcedDetachFailed", work).about(&node).every(POLL_INTERVAL).without_back_off()
    };
    Some(stranded(&cluster, &storage, &nodes).into_iter().map(job).collect())
}

async fn release(
    context: Arc<Context>,
    node: String,
    names: Vec<String>,
    volumes: Arc<Objects<PersistentVolume>>,
) -> Result<(), Error> {
    let pods = context.pods_on(&node).await?;
    let releases: Vec<_> = names.iter().map(|name| release_volume(&context, &node, name, &pods, &volumes)).collect();
    futures_util::future::join_all(releases).await.into_iter().collect()
}

async fn release_volume(
    context: &Context,
    node: &str,
    name: &str,
    pods: &[Pod],
    volumes: &Objects<PersistentVolume>,
) -> Result<(), Error> {
    // Another orchestrator may use a volume without a PersistentVolume.
    let Some(volume) = volumes.values().find(|it| handle(it) == Some(name)) else { return Ok(()) };
    let remaining = users(pods, volumes, name);
    for pod in &remaining {
        let message = format!(
            "{node} is not ready, and keeps {name} attached while this pod exists; repair its kubelet, or run `kubectl delete pod --force` to free the volume"
        );
        context.warn(&pod.object_ref(&()), "VolumeStranded", &message).await;
    }
    if !remaining.is_empty() {
        return Ok(());
    }
    // The pods and the Node came from caches.
    let pods = context.all().list(&ListParams::default().fields(&format!("spec.nodeName={node}"))).await?.items;
    if users(&pods, volumes, name).is_empty() && !context.all().get_opt(node).await?.as_ref().is_some_and(is_ready) {
        context.driver.detach_from(name, node, true).await?;
        let message =
            format!("{name} was detached from {node}, because that Node is not ready and has no pod with the claim");
        context.warn(&volume.object_ref(&()), "ForcedDetach", &message).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    #[test]
    fn attachment_is_stranded_if_neither_its_kubelet_nor_the_cluster_ends_it() {
        let dead = || Some(with(node("a"), "/status/conditions", json!([{ "type": "Ready", "status": "Unknown" }])));
        for (members, node, owner, migratable, expected) in [
            ("ab", Some(node("a")), "csi", false, 0),
            ("ab", dead(), "csi", false, 1),
            ("ab", None, "csi", false, 1),
            ("ab", dead(), "operator", false, 0),
            ("Ab", dead(), "csi", false, 0),
            ("Ab", dead(), "csi", true, 1),
        ] {
            let mut storage = storage("ab", 1);
            storage.volumes[0].attachment = parse(json!({ "node": "a", "owner": owner, "migratable": migratable }));
            assert_eq!(stranded(&cluster(members), &storage, &objects(node)).len(), expected, "{members} {owner}");
        }
    }

    #[test]
    fn pod_keeps_its_volume_until_it_has_ended_or_is_deleted_by_force() {
        for (pod, expected) in [
            (pod(), 1),
            (deleted(pod()), 1),
            (with(deleted(pod()), "/metadata/deletionGracePeriodSeconds", json!(0)), 0),
            (with(pod(), "/status/phase", json!("Failed")), 0),
            (with(pod(), "/metadata/namespace", json!("other")), 0),
        ] {
            assert_eq!(users(&[pod], &objects([volume()]), "pvc-c1").len(), expected);
        }
    }
}
