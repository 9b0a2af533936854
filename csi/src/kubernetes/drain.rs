//! Keeps `kubectl drain` waiting while the node cannot be stopped.
//!
//! A drain skips DaemonSets, so each member with a copy or a vote gets a guard pod, whose disruption budget allows no eviction.
//! The leader deletes the guard of a cordoned node when the volumes and the quorum can do without that node.
//!
//! Invariant: a guard is deleted only after its node is recorded as released, by compare-and-swap. A released node counts as
//! stopped until it is uncordoned, so two drains cannot each rely on the other's node.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, PodTemplate};
use kube::{Resource, ResourceExt};
use serde_json::json;
use shimai_api::view::{ClusterView, StorageView, VolumeState, VolumeView};

use super::Error;
use super::cache::Objects;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::members::is_online;
use super::objects::{annotation, create, delete, has_ended, is_component, node_of, update};

/// The PodTemplate of the guards. It owns them, so they go when the chart removes it.
pub(super) const TEMPLATE: &str = "shimai-guard";
/// The annotation of the template that lists the released nodes.
const RELEASED: &str = "csi.shimai/released";
/// With the value `allow` on a Node, the node is released whatever stops with it.
const OVERRIDE: &str = "csi.shimai/drain";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error(
        "the volume {0} would have fewer current copies than its minimum; uncordon the other nodes and let them resync"
    )]
    Minimum(String),
    /// Moving the copy would not help, because the node affinity of a PersistentVolume cannot change.
    #[error("it has the only copy of the volume {0}; replace its claim with a clone on another node")]
    OnlyCopy(String),
    #[error("the shimai cluster would lose its quorum; uncordon or start the other nodes")]
    Quorum,
}

#[derive(Debug, Default)]
struct Plan<'a> {
    released: BTreeSet<&'a str>,
    guarded: BTreeSet<&'a str>,
    blocked: Vec<(&'a str, Obstacle)>,
}

fn has_copy(volume: &VolumeView, node: &str) -> bool {
    !matches!(volume.state, VolumeState::Deleting | VolumeState::SnapshotsOnly)
        && volume.copies.iter().any(|copy| copy.node == node && !copy.is_asynchronous)
}

/// What prevents `node` from stopping together with the released nodes.
fn obstacle(cluster: &ClusterView, storage: &StorageView, released: &BTreeSet<&str>, node: &str) -> Option<Obstacle> {
    let stays = |name: &str| name != node && !released.contains(name) && is_online(cluster, name);
    let short = storage.volumes.iter().filter(|volume| has_copy(volume, node)).find(|volume| {
        let left = volume.copies.iter().filter(|copy| copy.is_in_sync && !copy.is_asynchronous && stays(&copy.node));
        left.count() < volume.minimum.unwrap_or(1)
    });
    let voters: Vec<_> = cluster.members.iter().filter(|it| it.is_voter).map(|it| it.name.as_str()).collect();
    let loses_quorum = voters.contains(&node) && 2 * voters.iter().filter(|name| stays(name)).count() <= voters.len();
    match short {
        Some(volume) if volume.copies.len() == 1 => Some(Obstacle::OnlyCopy(volume.name.clone())),
        Some(volume) => Some(Obstacle::Minimum(volume.name.clone())),
        None => loses_quorum.then_some(Obstacle::Quorum),
    }
}

fn plan<'a>(cluster: &'a ClusterView, storage: &StorageView, nodes: &Objects<Node>, recorded: &'a str) -> Plan<'a> {
    let is_cordoned = |name: &str| nodes.get(name).and_then(|node| node.spec.as_ref()?.unschedulable) == Some(true);
    // A drained Node is often deleted before its machine stops.
    let is_leaving = |name: &str| !nodes.contains_key(name) && is_online(cluster, name);
    let released = recorded.split(',').filter(|name| is_cordoned(name) || is_leaving(name)).collect();
    let mut plan = Plan { released, ..Plan::default() };
    for member in &cluster.members {
        let name = member.name.as_str();
        let Some(node) = nodes.get(name) else { continue };
        if is_cordoned(name) {
            let is_overridden = annotation(node, OVERRIDE) == Some("allow");
            if let Some(obstacle) = obstacle(cluster, storage, &plan.released, name).filter(|_| !is_overridden) {
                plan.guarded.insert(name);
                plan.blocked.push((name, obstacle));
            } else {
                plan.released.insert(name);
            }
        } else if member.is_voter || storage.volumes.iter().any(|volume| has_copy(volume, name)) {
            plan.guarded.insert(name);
        }
    }
    plan
}

fn released_list(plan: &Plan) -> String {
    Vec::from_iter(plan.released.iter().copied()).join(",")
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let (cluster, storage, nodes) = (caches.cluster.get()?, caches.storage.get()?, caches.nodes.get()?);
    let (pods, templates) = (caches.pods.get()?, caches.guard_template.get()?);
    let template = templates.values().next()?;
    let recorded = annotation(template, RELEASED).unwrap_or_default();
    let mut plan = plan(&cluster, &storage, &nodes, recorded);
    if released_list(&plan) != recorded {
        let work = record_released(Arc::clone(context), template.clone(), nodes);
        return Some(vec![Job::new(caches.record.clone(), "DrainGuardFailed", work).depends_on(recorded)]);
    }
    let mut jobs = Vec::new();
    for pod in pods.values().filter(|pod| is_component(pod, "guard")) {
        if !plan.guarded.remove(node_of(pod).unwrap_or_default()) || has_ended(pod) {
            let (context, guard) = (Arc::clone(context), pod.clone());
            let work = async move { delete(&context.within(None), &guard, Some(0)).await };
            jobs.push(Job::new(pod.object_ref(&()), "DrainGuardFailed", work));
        }
    }
    for name in plan.guarded {
        let work = create_guard(Arc::clone(context), template.clone(), name.into());
        jobs.push(Job::new(nodes[name].object_ref(&()), "DrainGuardFailed", work));
    }
    for (name, obstacle) in plan.blocked {
        let message = format!(
            "{name} cannot be drained yet, because {obstacle}, or accept an outage with \
             `kubectl annotate node {name} {OVERRIDE}=allow`"
        );
        jobs.push(Job::warning(context, nodes[name].object_ref(&()), "DrainBlocked", message));
    }
    Some(jobs)
}

async fn record_released(context: Arc<Context>, template: PodTemplate, nodes: Arc<Objects<Node>>) -> Result<(), Error> {
    let (cluster, storage) = (context.driver.daemon().cluster().await?, context.driver.daemon().storage().await?);
    let released =
        released_list(&plan(&cluster, &storage, &nodes, annotation(&template, RELEASED).unwrap_or_default()));
    update(&context.within(None), &template, json!({ "metadata": { "annotations": { RELEASED: released } } }))
        .await
        .map(drop)
}

async fn create_guard(context: Arc<Context>, template: PodTemplate, node: String) -> Result<(), Error> {
    let mut pod = json!(template.template);
    pod["metadata"]["name"] = json!(format!("{TEMPLATE}-{node}"));
    // A drain refuses a pod without a controller instead of waiting for it.
    pod["metadata"]["ownerReferences"] = json!([{ "apiVersion": "v1", "kind": "PodTemplate", "name": TEMPLATE, "uid": template.uid(), "controller": true }]);
    pod["spec"]["nodeName"] = json!(node);
    create(&context.within::<Pod>(None), pod).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    fn nodes(cordoned: &str) -> Objects<Node> {
        objects(["a", "b", "c", "d", "e"].map(|it| with(node(it), "/spec/unschedulable", json!(cordoned.contains(it)))))
    }

    #[test]
    fn node_is_released_only_if_minimum_and_quorum_hold_without_all_released_nodes() {
        // Members, copies, minimum, cordoned, recorded; then released and guarded.
        for (members, copies, minimum, cordoned, recorded, expected) in [
            ("abc", "abc", 2, "", "a", ("", "abc")),
            ("abc", "abc", 2, "a", "", ("a", "bc")),
            ("abc", "abc", 2, "ab", "", ("a", "bc")),
            ("abc", "abc", 2, "ab", "b", ("b", "ac")),
            ("abc", "aBc", 2, "a", "", ("", "abc")),
            ("abC", "abc", 2, "a", "a", ("a", "abc")),
            ("abC", "abc", 2, "c", "", ("c", "ab")),
            ("abc", "a", 1, "a", "", ("", "abc")),
            ("abc", "c", 1, "ab", "", ("a", "bc")),
            ("ab", "ab", 1, "a", "", ("", "ab")),
            ("abcde", "ab", 1, "abc", "", ("a,c", "bde")),
        ] {
            let cluster = cluster(members);
            let plan = plan(&cluster, &storage(copies, minimum), &nodes(cordoned), recorded);
            let (released, guarded) = (released_list(&plan), String::from_iter(plan.guarded));
            assert_eq!((released.as_str(), guarded.as_str()), expected, "{members} {copies} {cordoned} {recorded}");
        }
    }

    #[test]
    fn released_node_counts_as_stopped_after_its_deletion_unless_the_operator_overrides() {
        let (cluster, storage, mut nodes) = (cluster("abc"), storage("abc", 2), nodes("b"));
        nodes.remove("a");
        assert_eq!(plan(&cluster, &storage, &nodes, "a").blocked, [("b", Obstacle::Minimum("pvc-c1".into()))]);
        nodes.insert("b".into(), annotated(nodes["b"].clone(), OVERRIDE, "allow"));
        assert_eq!(released_list(&plan(&cluster, &storage, &nodes, "a")), "a,b");
    }
}
