//! Restarts the pods on this node whose devices have failed, and removes the node's taint after it was lost.
//!
//! A restarted container would get the same dead mount, so the pod is deleted. That is not an eviction: a disruption budget would
//! count the pod as healthy, and keep it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::Resource;

use super::context::Context;
use super::jobs::Job;
use super::members::is_online;
use super::objects::{controller_kind, delete, has_ended, is_deleted};
use super::taints::LOST;
use super::{Error, Local};

/// The interval between checks while the daemon reports no change.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const TAINTED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq)]
enum Remedy<'a> {
    Restart(&'a Pod),
    /// Nothing would create the pod again.
    Report(&'a Pod),
    /// The kubelet is about to remove the mount.
    Wait,
}

/// The kubelet puts the pod's UID into the target path, for file systems and for raw devices.
fn remedy<'a>(pods: &'a [Pod], target: &Path) -> Remedy<'a> {
    let pod = pods.iter().find(|pod| target.iter().any(|part| part.to_str() == pod.metadata.uid.as_deref()));
    match pod.filter(|pod| !is_deleted(*pod) && !has_ended(pod)) {
        Some(pod) if controller_kind(pod).is_some() => Remedy::Restart(pod),
        Some(pod) => Remedy::Report(pod),
        None => Remedy::Wait,
    }
}

pub(super) fn jobs(context: &Arc<Context>, local: &Local) -> Option<Vec<Job>> {
    let (cluster, nodes) = (local.cluster.get().filter(|it| is_online(it, &it.node))?, local.node.get()?);
    let node = nodes.values().next()?;
    let is_tainted = LOST.is_on(node);
    let attachments: Vec<_> =
        cluster.attachments.values().filter(|it| it.node == cluster.node).map(|it| it.id.0).collect();
    let job = Job::new(node.object_ref(&()), "PodRestartFailed", check(Arc::clone(context), is_tainted));
    let interval = if is_tainted { TAINTED_CHECK_INTERVAL } else { CHECK_INTERVAL };
    Some(vec![job.depends_on((attachments, is_tainted)).every(interval)])
}

async fn check(context: Arc<Context>, is_tainted: bool) -> Result<(), Error> {
    let failed = context.driver.failed_targets().await?;
    let is_settled = failed.is_empty() || restart_pods(&context, &failed).await?;
    if is_tainted && is_settled {
        LOST.set(&context, context.driver.node(), false).await?;
    }
    Ok(())
}

/// Returns whether the only failed mounts are those that wait for an operator.
async fn restart_pods(context: &Context, failed: &[(String, PathBuf)]) -> Result<bool, Error> {
    let pods = context.pods_on(context.driver.node()).await?;
    for (volume, target) in failed {
        let (pod, message) = match remedy(&pods, target) {
            Remedy::Restart(pod) => {
                delete(&context.within(pod.metadata.namespace.as_deref()), pod, None).await?;
                (pod, format!("the pod was deleted, because the device of {volume} has failed"))
            }
            Remedy::Report(pod) => {
                (pod, format!("the device of {volume} has failed; delete the pod and create it again"))
            }
            Remedy::Wait => continue,
        };
        context.warn(&pod.object_ref(&()), "DeviceFailed", &message).await;
    }
    Ok(failed.iter().all(|(_, target)| matches!(remedy(&pods, target), Remedy::Report(_))))
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    #[test]
    fn only_the_pod_of_the_failed_mount_is_restarted() {
        let target = Path::new("/kubelet/pods/p1/volumes/kubernetes.io~csi/pvc-c1/mount");
        assert_eq!(remedy(&[pod()], target), Remedy::Restart(&pod()));
        assert_eq!(remedy(&[pod()], Path::new("/kubelet/volumeDevices/publish/pvc-c1/p1")), Remedy::Restart(&pod()));
        assert_eq!(remedy(&[with(pod(), "/metadata/uid", json!("p"))], target), Remedy::Wait);
        assert_eq!(remedy(&[deleted(pod())], target), Remedy::Wait);
        let bare = [with(pod(), "/metadata/ownerReferences", json!([]))];
        assert_eq!(remedy(&bare, target), Remedy::Report(&bare[0]));
    }
}
