//! Grows the volume of a claim that asks for more space. The kubelet then grows the file system, and completes the claim's status.
//!
//! ```text
//! charge the quota ─▶ grow the volume and its PersistentVolume ─▶ notify the kubelet
//! ```
//!
//! A quota counts the larger of a claim's request and its `allocatedResources`, and a user can lower the request at any time.
//! Invariant: a volume grows only to a size that `allocatedResources` has already.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::Resource;
use serde_json::{Value, json};
use shimai_api::view::VolumeState;

use super::Error;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::objects::{bytes, handle, is_bound, quantity, requested_size, update, update_status, volume_name};
use crate::proto::csi::{CapacityRange, ControllerExpandVolumeRequest};
use crate::request::{BLOCK_BYTES, signed};

const PENDING_CONDITION: &str = "FileSystemResizePending";
const ERROR_CONDITION: &str = "NodeResizeError";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    /// Also settles the charge for a growth that the user has withdrawn.
    Grow,
    NotifyKubelet,
}

fn charged(claim: &PersistentVolumeClaim) -> Option<i64> {
    bytes(claim.status.as_ref()?.allocated_resources.as_ref()?.get("storage")).ok()
}

fn capacity(volume: &PersistentVolume) -> Result<i64, Error> {
    bytes(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get("storage")))
}

fn resize_status(claim: &PersistentVolumeClaim) -> Option<&str> {
    Some(claim.status.as_ref()?.allocated_resource_statuses.as_ref()?.get("storage")?)
}

/// Whether a request for `bytes` gives a volume of this size.
fn rounds_to(bytes: i64, size: i64) -> bool {
    (0..signed(BLOCK_BYTES)).contains(&(size - bytes))
}

/// The `allocatedResources` for a volume of this size. They leave out the rounding, which a full quota would refuse.
fn charge_for(claim: &PersistentVolumeClaim, size: i64) -> Value {
    let exact =
        [bytes(requested_size(claim)).ok(), charged(claim)].into_iter().flatten().find(|it| rounds_to(*it, size));
    json!({ "storage": quantity(exact.unwrap_or(size).unsigned_abs()) })
}

fn step(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<Step> {
    let status = claim.status.as_ref().filter(|_| handle(volume).is_some() && is_bound(claim, volume))?;
    let usable = bytes(status.capacity.as_ref()?.get("storage")).ok()?;
    let size = capacity(volume).ok()?;
    if bytes(requested_size(claim)).ok().is_none_or(|requested| requested > size) || charged(claim) > Some(size) {
        return Some(Step::Grow);
    }
    let is_notified =
        status.conditions.iter().flatten().any(|it| it.type_ == PENDING_CONDITION) || resize_status(claim).is_some();
    let is_charged = charged(claim).is_none_or(|charged| rounds_to(charged, size));
    (usable < size && !(is_notified && is_charged)).then_some(Step::NotifyKubelet)
}

/// The claim's conditions without those of an earlier growth.
fn other_conditions(claim: &PersistentVolumeClaim) -> Vec<Value> {
    let all = claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    all.filter(|it| ![PENDING_CONDITION, ERROR_CONDITION].contains(&it.type_.as_str())).map(|it| json!(it)).collect()
}

/// The change of the status before a growth. The kubelet gets another attempt if it has given up the previous one.
fn status_before_growth(claim: &PersistentVolumeClaim) -> Value {
    let mut status = json!({ "allocatedResources": { "storage": requested_size(claim) } });
    if resize_status(claim) == Some("NodeResizeInfeasible") {
        status["allocatedResourceStatuses"] = json!({ "storage": null });
        status["conditions"] = other_conditions(claim).into();
    }
    status
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let claims = caches.claims.get()?;
    let volumes = caches.volumes.get()?;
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
    match step {
        Step::Grow => grow(&context, claim, &volume).await,
        Step::NotifyKubelet => notify_kubelet(&context, &claim, capacity(&volume)?).await,
    }
}

async fn grow(context: &Context, mut claim: PersistentVolumeClaim, volume: &PersistentVolume) -> Result<(), Error> {
    let claims = context.within(claim.metadata.namespace.as_deref());
    let name = handle(volume).unwrap_or_default();
    let required_bytes = bytes(requested_size(&claim))?;
    if charged(&claim) < Some(required_bytes) {
        claim = update_status(&claims, &claim, status_before_growth(&claim)).await?;
    }
    let request = ControllerExpandVolumeRequest {
        volume_id: name.into(),
        capacity_range: Some(CapacityRange { required_bytes, limit_bytes: 0 }),
        ..ControllerExpandVolumeRequest::default()
    };
    let size = context.driver.expand_volume(request).await?.capacity_bytes;
    update(&context.all(), volume, json!({ "spec": { "capacity": { "storage": quantity(size.unsigned_abs()) } } }))
        .await?;
    if charged(&claim) > Some(size) {
        // The daemon may still be working on the larger request.
        let view = context.driver.daemon().volume(name).await?;
        if view.state != VolumeState::Growing && signed(view.size) == size {
            update_status(&claims, &claim, json!({ "allocatedResources": charge_for(&claim, size) })).await?;
        }
    }
    Ok(())
}

async fn notify_kubelet(context: &Context, claim: &PersistentVolumeClaim, size: i64) -> Result<(), Error> {
    let pending = json!({
        "type": PENDING_CONDITION,
        "status": "True",
        "lastTransitionTime": Time(Timestamp::now()),
        "message": "the volume has grown; the kubelet completes the change while a pod uses it",
    });
    let status = json!({
        "conditions": other_conditions(claim).into_iter().chain([pending]).collect::<Vec<_>>(),
        "allocatedResources": charge_for(claim, size),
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

    fn growing(requested: &str, charged: &str, status: &str) -> PersistentVolumeClaim {
        let claim = with(claim(), "/spec/resources/requests/storage", json!(requested));
        let claim = with(claim, "/status/allocatedResources/storage", json!(charged));
        with(claim, "/status/allocatedResourceStatuses/storage", json!(status))
    }

    #[test]
    fn quota_is_charged_the_size_of_the_volume_after_the_request_is_lowered() {
        for (requested, charged, size, expected, charge) in [
            ("2Gi", "4Gi", "4Gi", None, "4Gi"),
            ("2Gi", "2Gi", "4Gi", Some(Step::NotifyKubelet), "4Gi"),
            ("2Gi", "15Ti", "2Gi", Some(Step::Grow), "2Gi"),
            ("2147483647", "2147483647", "2Gi", None, "2147483647"),
        ] {
            let claim = growing(requested, charged, "NodeResizePending");
            let volume = with(volume(), "/spec/capacity/storage", json!(size));
            assert_eq!(step(&claim, &volume), expected, "{charged} {size}");
            assert_eq!(charge_for(&claim, capacity(&volume).unwrap())["storage"], charge);
        }
    }

    #[test]
    fn second_growth_is_charged_and_clears_only_a_status_that_has_failed() {
        let mut expected = json!({ "allocatedResources": { "storage": "3Gi" } });
        assert_eq!(status_before_growth(&growing("3Gi", "2Gi", "NodeResizePending")), expected);
        (expected["allocatedResourceStatuses"], expected["conditions"]) = (json!({ "storage": null }), json!([]));
        let failed = with(
            growing("3Gi", "2Gi", "NodeResizeInfeasible"),
            "/status/conditions",
            json!([{ "type": ERROR_CONDITION }]),
        );
        assert_eq!(status_before_growth(&failed), expected);
    }
}
