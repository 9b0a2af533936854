//! Takes and deletes the snapshots of VolumeSnapshotContent objects.
//!
//! The cluster's snapshot controller creates those objects, binds them to VolumeSnapshots, and adds their finalizer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::{Value, json};
use shimai_api::view::SnapshotView;

use super::Error;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::objects::{
    annotation, has_finalizer, is_deleted, merge, read_again, remove_finalizer, update, update_status,
};
use super::origin::Origin;
use crate::backup_handle::{BackupHandle, staging_name};
use crate::names::{DRIVER, catalog_name, snapshot_handle};
use crate::proto::csi::{CreateSnapshotRequest, Snapshot};

pub(super) const GROUP: &str = "snapshot.storage.k8s.io";
const FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
const BEING_CREATED: &str = "snapshot.storage.kubernetes.io/volumesnapshot-being-created";
const BEING_DELETED: &str = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted";
const ALLOW_MODE_CHANGE: &str = "snapshot.storage.kubernetes.io/allow-volume-mode-change";
/// The label of a snapshot that names its VolumeSnapshotContent.
const CONTENT_LABEL: &str = "kubernetes/content";
const ORPHAN_INTERVAL: Duration = Duration::from_secs(1800);
const ORPHAN_UPLOAD_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    /// Takes the snapshot unless the object names an existing one, and writes the status.
    Complete,
    Delete,
    Retain,
}

fn resource(kind: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(GROUP, "v1", kind))
}

pub(super) fn contents(client: &Client) -> Api<DynamicObject> {
    Api::all_with(client.clone(), &resource("VolumeSnapshotContent"))
}

fn text<'a>(object: &'a DynamicObject, path: &str) -> Option<&'a str> {
    object.data.pointer(path)?.as_str().filter(|text| !text.is_empty())
}

fn is_ready(content: &DynamicObject) -> bool {
    content.data["status"]["readyToUse"] == true
}

fn recorded_handle(content: &DynamicObject) -> Option<&str> {
    text(content, "/spec/source/snapshotHandle").or_else(|| text(content, "/status/snapshotHandle"))
}

fn snapshot_name(content: &DynamicObject) -> Option<String> {
    Some(format!("snapshot-{}", text(content, "/spec/volumeSnapshotRef/uid")?))
}

/// The snapshot's handle. If a driver has stopped before it could record that, those of the local snapshots that it may have taken.
fn handles(content: &DynamicObject) -> Vec<String> {
    match (recorded_handle(content), text(content, "/spec/source/volumeHandle").zip(snapshot_name(content))) {
        (None, Some((volume, name))) => [catalog_name(&name), staging_name(&name)]
            .map(|name| snapshot_handle(&shimai_api::build!(SnapshotView { volume: volume.into(), name })))
            .into(),
        (recorded, _) => Vec::from_iter(recorded.map(str::to_owned)),
    }
}

fn step(content: &DynamicObject) -> Option<Step> {
    text(content, "/spec/driver").filter(|driver| *driver == DRIVER)?;
    // An object whose VolumeSnapshot still exists keeps its snapshot.
    let is_unused = annotation(content, BEING_DELETED).is_some() || snapshot_name(content).is_none();
    if is_deleted(content) && is_unused {
        let step = if text(content, "/spec/deletionPolicy") == Some("Delete") { Step::Delete } else { Step::Retain };
        return has_finalizer(content, FINALIZER).then_some(step);
    }
    (!is_ready(content) || annotation(content, BEING_CREATED).is_some()).then_some(Step::Complete)
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let contents = caches.snapshot_contents.get()?;
    let storage = caches.storage.get()?;
    let job = |content: &DynamicObject| {
        let step = step(content)?;
        let object = content.object_ref(&resource("VolumeSnapshotContent"));
        Some(Job::new(object, "SnapshotFailed", reconcile(Arc::clone(context), content.clone())).depends_on(step))
    };
    let mut jobs: Vec<_> = contents.values().filter_map(job).collect();
    let known: BTreeSet<_> = contents.values().flat_map(handles).collect();
    let ours =
        storage.volumes.iter().flat_map(|volume| &volume.snapshots).filter(|it| it.labels.contains_key(CONTENT_LABEL));
    for snapshot in ours.filter(|it| !known.contains(&snapshot_handle(it))) {
        // The upload of a retained backup continues without its object.
        let (handle, interval) = match BackupHandle::of_snapshot(snapshot).map(|it| it.to_string()) {
            Some(backup) if known.contains(&backup) => continue,
            Some(backup) => (backup, ORPHAN_UPLOAD_INTERVAL),
            None => (snapshot_handle(snapshot), ORPHAN_INTERVAL),
        };
        let work = report_orphan(Arc::clone(context), caches.record.clone(), handle.clone());
        jobs.push(Job::new(caches.record.clone(), "SnapshotFailed", work).about(&handle).every(interval));
    }
    Some(jobs)
}

async fn report_orphan(context: Arc<Context>, record: ObjectReference, handle: String) -> Result<(), Error> {
    if context.driver.advance_snapshot(&handle).await?.is_some() {
        let message = format!(
            "the snapshot {handle} is kept without a VolumeSnapshotContent, and a backup tool such as Velero may still need it; to \
             use it, create a VolumeSnapshotContent with this snapshotHandle"
        );
        context.inform(&record, "SnapshotUnreferenced", &message).await;
    }
    Ok(())
}

async fn reconcile(context: Arc<Context>, content: DynamicObject) -> Result<(), Error> {
    let api = contents(&context.client);
    let Some(content) = read_again(&api, &content).await? else { return Ok(()) };
    match step(&content) {
        None => Ok(()),
        Some(Step::Complete) => complete(&context, &api, content).await,
        Some(step) => {
            for handle in handles(&content).into_iter().filter(|_| step == Step::Delete) {
                context.driver.delete_snapshot(&handle).await?;
            }
            remove_finalizer(&api, &content, FINALIZER).await
        }
    }
}

async fn complete(context: &Context, api: &Api<DynamicObject>, content: DynamicObject) -> Result<(), Error> {
    let mark = |value: Option<&str>| json!({ "metadata": { "annotations": { BEING_CREATED: value } } });
    if recorded_handle(&content).is_none() {
        update(api, &content, mark(Some("yes"))).await?;
    }
    let taken = take(context, &content).await;
    let status = match &taken {
        Ok(snapshot) => json!({
            "snapshotHandle": snapshot.snapshot_id,
            "creationTime": snapshot.creation_time.map(|it| it.seconds.saturating_mul(1_000_000_000)),
            "restoreSize": snapshot.size_bytes,
            "readyToUse": snapshot.ready_to_use,
            "error": null,
        }),
        Err(error) if error.is_unfinished() => {
            report_delay(context, &content, error).await;
            return taken.map(drop);
        }
        // The snapshot controller copies the error to the VolumeSnapshot, where its author can read it.
        Err(error) => failed_status(&content, &error.to_string()),
    };
    if let Some(content) = read_again(api, &content).await? {
        update_status(api, &content, status).await?;
        merge(api, &content.name_any(), mark(None)).await?;
    }
    taken.map(drop)
}

/// The snapshot controller copies an error only when its time has changed.
fn failed_status(content: &DynamicObject, message: &str) -> Value {
    let earlier =
        text(content, "/status/error/time").filter(|_| text(content, "/status/error/message") == Some(message));
    let time = earlier.map_or_else(|| json!(Time(Timestamp::now())), Value::from);
    json!({ "readyToUse": false, "error": { "message": message, "time": time } })
}

/// An upload starts only once its handle is recorded, so that a deletion finds the target without the class.
async fn take(context: &Context, content: &DynamicObject) -> Result<Snapshot, Error> {
    if let Some(handle) = recorded_handle(content) {
        return context.driver.advance_snapshot(handle).await?.ok_or_else(|| Error::NoSnapshot(handle.into()));
    }
    let source = text(content, "/spec/source/volumeHandle").zip(snapshot_name(content));
    let (volume, name) = source.ok_or_else(|| Error::Missing("source of", content.name_any()))?;
    let mut request =
        CreateSnapshotRequest { source_volume_id: volume.into(), name, ..CreateSnapshotRequest::default() };
    if let Some(name) = text(content, "/spec/volumeSnapshotClassName") {
        let classes = Api::<DynamicObject>::all_with(context.client.clone(), &resource("VolumeSnapshotClass"));
        let class = classes.get_opt(name).await?.ok_or_else(|| Error::Missing("VolumeSnapshotClass", name.into()))?;
        request.parameters = serde_json::from_value::<Option<_>>(class.data["parameters"].clone())?.unwrap_or_default();
    }
    Ok(context.driver.capture(request, [(CONTENT_LABEL.into(), content.name_any())].into()).await?)
}

/// Tells the author of the VolumeSnapshot about a temporary error. In the status, it could make a backup tool give up.
async fn report_delay(context: &Context, content: &DynamicObject, error: &Error) {
    let field = |name| text(content, &format!("/spec/volumeSnapshotRef/{name}")).map(str::to_owned);
    let snapshot = ObjectReference {
        api_version: Some(format!("{GROUP}/v1")),
        kind: Some("VolumeSnapshot".into()),
        namespace: field("namespace"),
        name: field("name"),
        uid: field("uid"),
        ..ObjectReference::default()
    };
    context.warn(&snapshot, "SnapshotDelayed", &error.to_string()).await;
}

/// The handle of the VolumeSnapshot from which a claim is to be filled.
pub(super) async fn source(context: &Context, claim: &Origin, name: &str) -> Result<String, Error> {
    let snapshots = Api::namespaced_with(context.client.clone(), &claim.namespace, &resource("VolumeSnapshot"));
    let snapshot = snapshots.get_opt(name).await?.ok_or_else(|| Error::NoSource("VolumeSnapshot", name.into()))?;
    let bound = text(&snapshot, "/status/boundVolumeSnapshotContentName");
    let content =
        contents(&context.client).get(bound.ok_or_else(|| Error::NotReady("VolumeSnapshot", name.into()))?).await?;
    check_source(claim, &snapshot, &content).map(str::to_owned)
}

fn check_source<'a>(claim: &Origin, snapshot: &DynamicObject, content: &'a DynamicObject) -> Result<&'a str, Error> {
    if text(content, "/spec/driver") != Some(DRIVER) {
        return Err(Error::OtherDriver("VolumeSnapshot", snapshot.name_any()));
    }
    // The kernel would otherwise mount whatever a user has written to a raw device.
    let other_mode = text(content, "/spec/sourceVolumeMode").filter(|mode| *mode != claim.volume_mode);
    if let Some(mode) = other_mode.filter(|_| annotation(content, ALLOW_MODE_CHANGE) != Some("true")) {
        return Err(Error::VolumeMode(mode.into()));
    }
    let is_bound = text(content, "/spec/volumeSnapshotRef/uid") == snapshot.metadata.uid.as_deref();
    let usable = recorded_handle(content).filter(|_| is_bound && is_ready(content));
    usable.ok_or_else(|| Error::NotReady("VolumeSnapshot", snapshot.name_any()))
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    fn new() -> DynamicObject {
        parse(json!({
            "metadata": { "name": "content", "finalizers": [FINALIZER] },
            "spec": {
                "driver": DRIVER, "deletionPolicy": "Delete",
                "source": { "volumeHandle": "pvc-c1" }, "volumeSnapshotRef": { "uid": "s1" },
            },
        }))
    }

    fn ready() -> DynamicObject {
        with(new(), "/status", json!({ "readyToUse": true, "snapshotHandle": "pvc-c1@snapshot-s1" }))
    }

    #[test]
    fn snapshot_is_deleted_only_with_its_volume_snapshot_and_the_policy_delete() {
        let unused = |content| deleted(annotated(content, BEING_DELETED, "yes"));
        for (content, expected) in [
            (new(), Some(Step::Complete)),
            (with(new(), "/spec/driver", json!("other")), None),
            (annotated(ready(), BEING_CREATED, "yes"), Some(Step::Complete)),
            (ready(), None),
            (deleted(ready()), None),
            (unused(new()), Some(Step::Delete)),
            (unused(ready()), Some(Step::Delete)),
            (unused(with(ready(), "/spec/deletionPolicy", json!("Retain"))), Some(Step::Retain)),
        ] {
            assert_eq!(step(&content), expected, "{content:?}");
        }
        assert_eq!(handles(&new())[..1], handles(&ready()));
    }

    #[test]
    fn error_gets_a_new_time_only_with_a_new_message() {
        let failed = with(new(), "/status", json!({ "error": { "message": "full", "time": "2020-01-01T00:00:00Z" } }));
        let is_old = |message| failed_status(&failed, message)["error"]["time"].as_str().unwrap().starts_with("2020");
        assert_eq!(["full", "offline"].map(is_old), [true, false]);
    }

    #[test]
    fn source_must_be_ready_bound_to_the_volume_snapshot_and_of_the_same_mode() {
        let snapshot = parse(json!({ "metadata": { "name": "snapshot", "uid": "s1" } }));
        let is_accepted = |content| check_source(&Origin::of_claim(&claim()), &snapshot, &content).is_ok();
        let raw = with(ready(), "/spec/sourceVolumeMode", json!("Block"));
        assert_eq!([ready(), annotated(raw.clone(), ALLOW_MODE_CHANGE, "true")].map(is_accepted), [true; 2]);
        assert_eq!(
            [new(), raw, with(ready(), "/spec/volumeSnapshotRef/uid", json!("s2"))].map(is_accepted),
            [false; 3]
        );
    }
}
