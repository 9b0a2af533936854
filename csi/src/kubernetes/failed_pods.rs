//! Restarts the pods on this node whose devices or file systems have failed, and removes the node's taint after it was lost.
//!
//! A restarted container would get the same dead mount, so the pod is deleted. That is not an eviction: a disruption budget would
//! count the pod as healthy, and keep it.

use std::path::Path;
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
use crate::node::{Fault, FaultyTarget};

/// The interval between checks while the daemon reports no change.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const TAINTED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq)]
enum Remedy<'a> {
    Restart(&'a Pod),
    /// Nothing would create the pod again.
    Report(&'a Pod),
    /// The pod may be the source of a live migration, which its deletion could fail.
    Inform(&'a Pod),
    /// The kubelet is about to remove the mount.
    Wait,
}

/// The kubelet puts the pod's UID into the target path, for file systems and for raw devices.
fn remedy<'a>(pods: &'a [Pod], target: &Path, fault: &Fault) -> Remedy<'a> {
    let pod = pods.iter().find(|pod| target.iter().any(|part| part.to_str() == pod.metadata.uid.as_deref()));
    match pod.filter(|pod| !is_deleted(*pod) && !has_ended(pod)) {
        Some(pod) if matches!(fault, Fault::HandedOver(_)) => Remedy::Inform(pod),
        Some(pod) if controller_kind(pod).is_some() => Remedy::Restart(pod),
        Some(pod) => Remedy::Report(pod),
        None => Remedy::Wait,
    }
}

pub(super) fn jobs(context: &Arc<Context>, local: &Local) -> Option<Vec<Job>> {
    let cluster = local.cluster.get().filter(|it| is_online(it, &it.node))?;
    let nodes = local.node.get()?;
    let node = nodes.values().next()?;
    let is_tainted = LOST.is_on(node);
    let attachments: Vec<_> =
        cluster.attachments.values().filter(|it| it.node == cluster.node).map(|it| it.id.0).collect();
    let job = Job::new(node.object_ref(&()), "PodRestartFailed", check(Arc::clone(context), is_tainted));
    let interval = if is_tainted { TAINTED_CHECK_INTERVAL } else { CHECK_INTERVAL };
    Some(vec![job.depends_on((attachments, is_tainted)).every(interval)])
}

async fn check(context: Arc<Context>, is_tainted: bool) -> Result<(), Error> {
    let failed = context.driver.faulty_targets().await?;
    let is_settled = failed.is_empty() || restart_pods(&context, &failed).await?;
    if is_tainted && is_settled {
        LOST.set(&context, context.driver.node(), false).await?;
    }
    Ok(())
}

/// Returns whether the only failed mounts are those that wait for an operator.
async fn restart_pods(context: &Context, failed: &[FaultyTarget]) -> Result<bool, Error> {
    let pods = context.pods_on(context.driver.node()).await?;
    for FaultyTarget { volume, path, fault } in failed {
        let (reason, cause) = match fault {
            Fault::DeviceFailed => ("DeviceFailed", format!("the device of {volume} has failed")),
            Fault::FileSystemAborted => {
                ("FileSystemAborted", format!("the kernel has stopped the file system of {volume} after an error"))
            }
            Fault::HandedOver(_) => ("VolumeHandedOver", fault.message(volume)),
        };
        match remedy(&pods, path, fault) {
            Remedy::Restart(pod) => {
                delete(&context.within(pod.metadata.namespace.as_deref()), pod, None).await?;
                context.warn(&pod.object_ref(&()), reason, &format!("the pod was deleted, because {cause}")).await;
            }
            Remedy::Report(pod) => {
                context
                    .warn(&pod.object_ref(&()), reason, &format!("{cause}; delete the pod and create it again"))
                    .await;
            }
            Remedy::Inform(pod) => context.inform(&pod.object_ref(&()), reason, &cause).await,
            Remedy::Wait => {}
        }
    }
    Ok(failed.iter().all(|it| matches!(remedy(&pods, &it.path, &it.fault), Remedy::Report(_) | Remedy::Inform(_))))
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    fn remedy<'a>(pods: &'a [Pod], target: &Path) -> Remedy<'a> {
        super::remedy(pods, target, &Fault::DeviceFailed)
    }

    #[test]
    fn aborted_file_system_restarts_its_pod_and_a_migration_does_not() {
        let pods = [pod()];
        let target = Path::new("/p1");
        assert_eq!(super::remedy(&pods, target, &Fault::FileSystemAborted), Remedy::Restart(&pod()));
        assert_eq!(super::remedy(&pods, target, &Fault::HandedOver("b".into())), Remedy::Inform(&pod()));
    }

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
