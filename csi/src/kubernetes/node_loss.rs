//! Moves the pods of a lost member: taints its Node, and deletes the pods without waiting for their kubelet.
//!
//! Invariant: a pod is deleted only when each of its volumes has a Primary on another node and no attachment on the lost one, so
//! that it can no longer write to them. Its processes may still run. The node's own driver removes the taint (`failed_pods`).
//! An ephemeral volume needs no Primary, because it is deleted with its pod.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, PodSpec, Volume};
use kube::{Resource, ResourceExt};
use shimai_api::view::{MemberView, StorageView, VolumeView};

use super::Error;
use super::cache::Objects;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::members::{HAS_NODE, member};
use super::objects::{
    annotation, claim_key, controller_kind, delete, handle, is_gone, is_ready, node_of, pod_phase, volume_name,
};
use super::taints::LOST;
use crate::node::is_lost;

/// With the value `ignore` on a pod or on one of its claims, the pod stays on a lost node.
const OPT_OUT: &str = "csi.shimai/node-loss";
/// How often the pods of a lost node are listed. The scheduler can put new ones there until it sees a taint.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// The pod has no shimai volume, has ended, or has a volume whose failover may be under way.
    Ignore,
    /// No other node serves this volume.
    Wait(String),
    Keep(Obstacle),
    Move,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("it or one of its claims has the annotation {OPT_OUT}")]
    OptOut,
    #[error("no controller would create it on another node")]
    NoController,
    #[error("it could still write to the volume {0}, which does not belong to shimai")]
    OtherVolume(String),
}

/// Leads from a pod to the state of its volumes.
#[derive(Clone)]
struct Bindings {
    claims: Arc<Objects<PersistentVolumeClaim>>,
    volumes: Arc<Objects<PersistentVolume>>,
    storage: Arc<StorageView>,
}

impl Bindings {
    /// The claim and the name of a shimai volume.
    fn resolve(&self, pod: &Pod, volume: &Volume) -> Option<(&PersistentVolumeClaim, &str)> {
        let claim = self.claims.get(&claim_key(pod, volume)?)?;
        Some((claim, handle(self.volumes.get(volume_name(claim)?)?)?))
    }

    fn view(&self, name: &str) -> Option<&VolumeView> {
        self.storage.volumes.iter().find(|volume| volume.name == name)
    }

    fn is_served_elsewhere(&self, name: &str, node: &str) -> bool {
        self.view(name).and_then(|volume| volume.primary.as_ref()).is_some_and(|primary| primary != node)
    }

    /// Whether the node still has the role or a default attachment. The cluster ends that after 20 s, even without a failover.
    fn is_held_by(&self, name: &str, node: &str) -> bool {
        self.view(name).is_some_and(|volume| {
            volume.primary.as_deref() == Some(node)
                || volume.attachment.as_ref().is_some_and(|it| it.node == node && !it.migratable)
        })
    }

    fn judge(&self, pod: &Pod) -> Verdict {
        let Some((spec, node)) = pod.spec.as_ref().zip(node_of(pod)) else { return Verdict::Ignore };
        let volumes = || spec.volumes.iter().flatten();
        let ours: Vec<_> = volumes().filter_map(|volume| self.resolve(pod, volume)).collect();
        if is_gone(pod) || ours.is_empty() {
            return Verdict::Ignore;
        }
        // The next pod gets new ephemeral volumes.
        let mut lasting = volumes().filter(|it| it.ephemeral.is_none()).filter_map(|it| self.resolve(pod, it));
        if let Some((_, name)) = lasting.find(|(_, name)| !self.is_served_elsewhere(name, node)) {
            return if self.is_held_by(name, node) { Verdict::Ignore } else { Verdict::Wait(name.into()) };
        }
        let mut choices = ours.iter().map(|(claim, _)| annotation(*claim, OPT_OUT)).chain([annotation(pod, OPT_OUT)]);
        if choices.any(|choice| choice == Some("ignore")) {
            return Verdict::Keep(Obstacle::OptOut);
        }
        if matches!(controller_kind(pod), None | Some("DaemonSet" | "Node")) || would_return(pod, spec) {
            return Verdict::Keep(Obstacle::NoController);
        }
        let other =
            volumes().find(|volume| self.resolve(pod, volume).is_none() && is_shared_and_writable(spec, volume));
        other.map_or(Verdict::Move, |volume| Verdict::Keep(Obstacle::OtherVolume(volume.name.clone())))
    }
}

/// Whether the pod has not started, and the taint does not keep it away. Deleting such pods would never end.
fn would_return(pod: &Pod, spec: &PodSpec) -> bool {
    let tolerates = spec.tolerations.iter().flatten().any(|it| {
        it.key.as_deref().is_none_or(|key| ["", LOST.key].contains(&key))
            && it.effect.as_deref().is_none_or(|effect| ["", LOST.effect].contains(&effect))
    });
    // The scheduler adds the first condition. A pod whose template names the node has none.
    let was_scheduled = pod.status.as_ref().is_some_and(|status| status.conditions.is_some());
    pod_phase(pod) == "Pending" && (tolerates || !was_scheduled)
}

/// Whether the pod's replacement could see what the pod writes to the volume. A host path can be a network file system.
fn is_shared_and_writable(spec: &PodSpec, volume: &Volume) -> bool {
    let Volume { config_map, secret, projected, downward_api, empty_dir, image, ephemeral, .. } = volume;
    let is_generated = config_map.is_some() || secret.is_some() || projected.is_some() || downward_api.is_some();
    let is_private = empty_dir.is_some() || image.is_some() || ephemeral.is_some();
    let is_read_only = volume.persistent_volume_claim.as_ref().is_some_and(|it| it.read_only == Some(true))
        || volume.csi.as_ref().is_some_and(|it| it.read_only == Some(true));
    let is_written = spec.containers.iter().chain(spec.init_containers.iter().flatten()).any(|container| {
        container.volume_mounts.iter().flatten().any(|it| it.name == volume.name && it.read_only != Some(true))
            || container.volume_devices.iter().flatten().any(|it| it.name == volume.name)
    });
    is_written && !(is_generated || is_private || is_read_only)
}

/// Whether an offline member is still joining. It gets [`HAS_NODE`] when the leader first sees it online.
fn is_joining(member: &MemberView, node: &Node) -> bool {
    !member.attributes.contains_key(HAS_NODE) && is_ready(node)
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let cluster = caches.cluster.get()?;
    let nodes = caches.nodes.get()?;
    let bindings =
        Bindings { claims: caches.claims.get()?, volumes: caches.volumes.get()?, storage: caches.storage.get()? };
    let lost = cluster.members.iter().filter(|member| is_lost(member) && !context.options.ignore_node_loss);
    let job = |member: &MemberView, node: &Node| {
        let work = move_pods(Arc::clone(context), node.name_any(), is_joining(member, node), bindings.clone());
        Job::new(node.object_ref(&()), "PodMoveFailed", work)
            .depends_on(bindings.storage.version)
            .every(POLL_INTERVAL)
            .without_back_off()
    };
    let mut jobs: Vec<_> = lost.filter_map(|member| nodes.get(&member.name).map(|node| job(member, node))).collect();
    // A removed member has no driver that would end its taint.
    for (name, node) in nodes.iter().filter(|(name, node)| LOST.is_on(node) && member(&cluster, name).is_none()) {
        let context = Arc::clone(context);
        let name = name.clone();
        jobs.push(Job::new(
            node.object_ref(&()),
            "UntaintFailed",
            async move { LOST.set(&context, &name, false).await },
        ));
    }
    Some(jobs)
}

async fn move_pods(context: Arc<Context>, node: String, is_new: bool, bindings: Bindings) -> Result<(), Error> {
    let mut pods = context.pods_on(&node).await?;
    // The scheduler uses a new Node before its member is online, and those pods only wait for their volumes.
    pods.retain(|pod| !is_new || pod_phase(pod) != "Pending");
    let mut movable: Vec<_> = pods.iter().filter(|pod| bindings.judge(pod) == Verdict::Move).collect();
    let mut tainted = Ok(());
    if !movable.is_empty() {
        // The caches of a daemon that hangs stay as they were.
        if !member(&context.driver.daemon().cluster().await?, &node).is_some_and(is_lost) {
            return Ok(());
        }
        tainted = LOST.set(&context, &node, true).await;
        if tainted.as_ref().is_err_and(Error::is_conflict) {
            return tainted;
        }
        if tainted.is_err() {
            let current = context.all::<Node>().get(&node).await?;
            movable.retain(|pod| may_move_without_taint(pod, &current));
        }
        let deletions: Vec<_> = movable.into_iter().map(|pod| move_pod(&context, &bindings, &node, pod)).collect();
        join_all(deletions).await.into_iter().collect::<Result<(), _>>()?;
    }
    for pod in &pods {
        let message = match bindings.judge(pod) {
            Verdict::Keep(obstacle) => format!(
                "{node} is lost, but the pod stays, because {obstacle}; when the node is off, run `kubectl delete pod --force`"
            ),
            Verdict::Wait(volume) => format!(
                "{node} is lost, and the pod stays until another node serves {volume}; start {node}, or run `shimai why {volume}`"
            ),
            Verdict::Ignore | Verdict::Move => continue,
        };
        context.warn(&pod.object_ref(&()), "NodeLost", &message).await;
    }
    tainted
}

/// Whether to delete a pod although a webhook or a policy has refused the taint. While the Node is ready, the scheduler can put
/// each replacement there again. Those never start, so keeping them prevents endless deletions.
fn may_move_without_taint(pod: &Pod, node: &Node) -> bool {
    pod_phase(pod) != "Pending" || !is_ready(node)
}

async fn move_pod(context: &Context, bindings: &Bindings, node: &str, pod: &Pod) -> Result<(), Error> {
    for volume in pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default() {
        if let Some(view) = bindings.resolve(pod, volume).and_then(|(_, name)| bindings.view(name)) {
            context.driver.fence(view, node).await?;
        }
    }
    delete(&context.within(pod.metadata.namespace.as_deref()), pod, Some(0)).await?;
    let message = format!("the pod was deleted, because {node} is lost and can no longer write to its volumes");
    context.warn(&pod.object_ref(&()), "NodeLost", &message).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::*;
    use super::*;

    fn judge(pod: &Pod, claim: PersistentVolumeClaim, primary: Option<&str>) -> Verdict {
        let mut storage = storage("abc", 2);
        storage.volumes[0].primary = primary.map(str::to_owned);
        Bindings { claims: objects([claim]).into(), volumes: objects([volume()]).into(), storage: storage.into() }
            .judge(pod)
    }

    #[test]
    fn pod_moves_only_when_another_node_serves_its_volume() {
        let verdicts = [Some("a"), None, Some("b")].map(|primary| judge(&pod(), claim(), primary));
        assert_eq!(verdicts, [Verdict::Ignore, Verdict::Wait("pvc-c1".into()), Verdict::Move]);
        assert!(!is_lost(&build!(MemberView { is_being_replaced: true })));
    }

    #[test]
    fn pod_stays_if_it_has_opted_out_or_would_not_run_elsewhere() {
        let pending = with(pod(), "/status", json!({ "conditions": [{ "type": "PodScheduled", "status": "True" }] }));
        for (pod, expected) in [
            (annotated(pod(), OPT_OUT, "ignore"), Verdict::Keep(Obstacle::OptOut)),
            (with(pod(), "/metadata/ownerReferences", json!([])), Verdict::Keep(Obstacle::NoController)),
            (with(pod(), "/status", json!({})), Verdict::Keep(Obstacle::NoController)),
            (
                with(pending.clone(), "/spec/tolerations", json!([{ "operator": "Exists" }])),
                Verdict::Keep(Obstacle::NoController),
            ),
            (pending, Verdict::Move),
            (deleted(pod()), Verdict::Move),
            (with(pod(), "/status/phase", json!("Succeeded")), Verdict::Ignore),
            (with(pod(), "/metadata/namespace", json!("other")), Verdict::Ignore),
        ] {
            assert_eq!(judge(&pod, claim(), Some("b")), expected, "{pod:?}");
        }
        assert_eq!(judge(&pod(), annotated(claim(), OPT_OUT, "ignore"), Some("b")), Verdict::Keep(Obstacle::OptOut));
    }

    #[test]
    fn pod_stays_if_it_can_write_to_a_volume_of_another_driver() {
        for (kind, is_read_only, moves) in [
            ("nfs", false, false),
            ("nfs", true, true),
            ("persistentVolumeClaim", false, false),
            ("laterKind", false, false),
            ("emptyDir", false, true),
        ] {
            let mut pod = with(
                pod(),
                "/spec/containers",
                json!([{ "volumeMounts": [{ "name": "x", "readOnly": is_read_only }] }]),
            );
            pod.spec.as_mut().unwrap().volumes.as_mut().unwrap().push(parse(json!({ "name": "x", kind: {} })));
            assert_eq!(judge(&pod, claim(), Some("b")) == Verdict::Move, moves, "{kind}");
        }
    }

    #[test]
    fn member_is_joining_only_until_it_was_online_or_its_node_is_not_ready() {
        let known = with(MemberView::default(), "/attributes", json!({ HAS_NODE: "true" }));
        assert!(is_joining(&MemberView::default(), &node("a")));
        assert!(!is_joining(&known, &node("a")));
        assert!(!is_joining(&MemberView::default(), &with(node("a"), "/status", json!({}))));
    }

    #[test]
    fn refused_taint_keeps_only_a_pending_pod_on_a_ready_node() {
        let pending = with(pod(), "/status", json!({}));
        let unready = with(node("a"), "/status", json!({}));
        assert!(may_move_without_taint(&pod(), &node("a")));
        assert!(may_move_without_taint(&pending, &unready));
        assert!(!may_move_without_taint(&pending, &node("a")));
    }

    #[test]
    fn ephemeral_volume_without_a_primary_does_not_keep_its_pod() {
        let pod = with(pod(), "/spec/volumes", json!([{ "name": "scratch", "ephemeral": {} }]));
        assert_eq!(judge(&pod, with(claim(), "/metadata/name", json!("db-0-scratch")), None), Verdict::Move);
    }
}
