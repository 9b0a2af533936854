//! Grows the volume of a claim that asks for more space. The kubelet then grows the file system, and completes the claim's status.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::Resource;
use serde_json::json;

use super::Error;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::objects::{bytes, handle, is_bound, quantity, requested_size, update, update_status, volume_name};
use crate::proto::csi::{CapacityRange, ControllerExpandVolumeRequest};

const PENDING_CONDITION: &str = "FileSystemResizePending";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    Grow,
    NotifyKubelet,
}

fn step(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<Step> {
    let status = claim.status.as_ref().filter(|_| handle(volume).is_some() && is_bound(claim, volume))?;
    let usable = bytes(status.capacity.as_ref()?.get("storage")).ok()?;
    let allocated = bytes(volume.spec.as_ref()?.capacity.as_ref()?.get("storage")).ok()?;
    if bytes(requested_size(claim)).ok().is_none_or(|requested| requested > allocated) {
        return Some(Step::Grow);
    }
    let is_notified = status.conditions.iter().flatten().any(|it| it.type_ == PENDING_CONDITION)
        || status.allocated_resource_statuses.as_ref().is_some_and(|it| it.contains_key("storage"));
    (usable < allocated && !is_notified).then_some(Step::NotifyKubelet)
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let (claims, volumes) = (caches.claims.get()?, caches.volumes.get()?);
    let job = |claim: &PersistentVolumeClaim| {
        let volume = volumes.get(volume_name(claim)?)?;
        let step = step(claim, volume)?;
        let work = resize(Arc::clone(context), step, claim.clone(), volume.clone());
        Some(Job::new(claim.object_ref(&()), "VolumeResizeFailed", work).depends_on((step, &requested_size(claim)?.0)))
    };
    Some(claims.values().filter_map(job).collect())
}

async fn resize(
    context: Arc<Context>,
    step: Step,
    claim: PersistentVolumeClaim,
    volume: PersistentVolume,
) -> Result<(), Error> {
    if step == Step::NotifyKubelet {
        return notify_kubelet(&context, &claim).await;
    }
    let request = ControllerExpandVolumeRequest {
        volume_id: handle(&volume).unwrap_or_default().into(),
        capacity_range: Some(CapacityRange { required_bytes: bytes(requested_size(&claim))?, limit_bytes: 0 }),
        ..ControllerExpandVolumeRequest::default()
    };
    let size = quantity(context.driver.expand_volume(request).await?.capacity_bytes.unsigned_abs());
    update(&context.all(), &volume, json!({ "spec": { "capacity": { "storage": size } } })).await.map(drop)
}

async fn notify_kubelet(context: &Context, claim: &PersistentVolumeClaim) -> Result<(), Error> {
    let others = claim.status.iter().flat_map(|status| status.conditions.iter().flatten()).map(|it| json!(it));
    let pending = json!({
        "type": PENDING_CONDITION,
        "status": "True",
        "lastTransitionTime": Time(Timestamp::now()),
        "message": "the volume has grown; the kubelet completes the change while a pod uses it",
    });
    let status = json!({
        "conditions": others.chain([pending]).collect::<Vec<_>>(),
        "allocatedResources": { "storage": requested_size(claim) },
        "allocatedResourceStatuses": { "storage": "NodeResizePending" },
    });
    update_status(&context.within(claim.metadata.namespace.as_deref()), claim, status).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    #[test]
    fn volume_grows_and_then_the_kubelet_is_notified_once() {
        let larger = || with(claim(), "/spec/resources/requests/storage", json!("2Gi"));
        let grown = with(volume(), "/spec/capacity/storage", json!("2Gi"));
        assert_eq!(step(&claim(), &volume()), None);
        assert_eq!(step(&larger(), &volume()), Some(Step::Grow));
        assert_eq!(step(&with(larger(), "/metadata/uid", json!("other")), &volume()), None);
        assert_eq!(step(&larger(), &grown), Some(Step::NotifyKubelet));
        assert_eq!(step(&with(larger(), "/status/conditions", json!([{ "type": PENDING_CONDITION }])), &grown), None);
        assert_eq!(step(&with(larger(), "/status/capacity/storage", json!("2Gi")), &grown), None);
    }
}
