//! Creates a volume and a PersistentVolume for each claim that asks for this driver.
//!
//! ```text
//! add a finalizer to the claim ─▶ create the volume ─▶ create the PersistentVolume ─▶ remove the finalizer
//! ```
//!
//! A claim that is deleted on the way still gets the PersistentVolume, if its volume exists. Only `reclaim` deletes complete volumes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::{Resource, ResourceExt};
use serde_json::json;
use shimai_api::view::{StorageView, VolumeState, VolumeView};
use tonic::Code;

use super::cache::Objects;
use super::capacity::{accepts_copies, single_copy_pool};
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::objects::{
    annotation, bytes, create, handle, has_finalizer, is_bound, is_deleted, read_again, remove_finalizer,
    requested_size, update, volume_name,
};
use super::origin::Origin;
use super::{Error, snapshots};
use crate::names::{DRIVER, NODE_TOPOLOGY_KEY};
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use crate::proto::csi::volume_content_source::{SnapshotSource, Type, VolumeSource};
use crate::proto::csi::{
    CapacityRange, CreateVolumeRequest, Topology, TopologyRequirement, VolumeCapability, VolumeContentSource,
};
use crate::request::{BLOCK_BYTES, Capability, signed};

const FINALIZER: &str = "csi.shimai/provisioning";
/// Kubernetes sets this annotation when the volume is due: with `WaitForFirstConsumer`, after the scheduler has selected a node.
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const BETA_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const FS_PARAMETER: &str = "csi.storage.k8s.io/fstype";

#[derive(Debug, PartialEq, Eq)]
enum Source<'a> {
    Blank,
    Claim(&'a str),
    Snapshot(&'a str),
    /// A volume populator fills another claim, and then moves its volume to this one.
    Populator,
}

fn source(claim: &PersistentVolumeClaim) -> Source<'_> {
    // The API server copies `dataSource` to this field.
    let Some(source) = claim.spec.as_ref().and_then(|spec| spec.data_source_ref.as_ref()) else { return Source::Blank };
    match (source.api_group.as_deref().unwrap_or_default(), source.kind.as_str()) {
        ("", "PersistentVolumeClaim") => Source::Claim(&source.name),
        (snapshots::GROUP, "VolumeSnapshot") => Source::Snapshot(&source.name),
        _ => Source::Populator,
    }
}

fn wants_volume(claim: &PersistentVolumeClaim) -> bool {
    let is_ours = annotation(claim, PROVISIONER) == Some(DRIVER) && source(claim) != Source::Populator;
    is_ours && volume_name(claim).is_none() && !is_deleted(claim)
}

/// Whether this controller has yet to finish with a claim.
pub(super) fn is_due(claim: &PersistentVolumeClaim, volumes: &Objects<PersistentVolume>) -> bool {
    has_finalizer(claim, FINALIZER)
        || wants_volume(claim) && !volumes.contains_key(&Origin::of_claim(claim).volume_name())
}

/// Whether the daemon is still creating a volume. The clone of a volume begins as a snapshot of its source.
fn is_being_created(storage: &StorageView, name: &str) -> bool {
    storage.volumes.iter().any(|volume| {
        volume.name == name && volume.state == VolumeState::Creating
            || volume.snapshots.iter().any(|snapshot| snapshot.for_clone.as_deref() == Some(name))
    })
}

fn has_complete_volume(storage: &StorageView, claim: &PersistentVolumeClaim) -> bool {
    let name = Origin::of_claim(claim).volume_name();
    storage.volumes.iter().any(|it| it.name == name && Origin::of_volume(it).is_some())
}

/// The request without its source, and the labels for it.
fn request(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<(CreateVolumeRequest, Origin), Error> {
    check_supported(claim, class)?;
    let mut origin = Origin::of_claim(claim);
    let mut parameters = class.parameters.clone().unwrap_or_default();
    let fs_type = parameters.remove(FS_PARAMETER).unwrap_or_default();
    let access_type = if origin.volume_mode == "Block" {
        AccessType::Block(BlockVolume {})
    } else {
        origin.fs.clone_from(&fs_type);
        let mount_flags = class.mount_options.clone().unwrap_or_default();
        AccessType::Mount(MountVolume { fs_type, mount_flags })
    };
    let capability = |mode| {
        let mode = match mode {
            "ReadWriteOnce" | "ReadWriteOncePod" => Mode::SingleNodeWriter,
            "ReadOnlyMany" => Mode::MultiNodeReaderOnly,
            _ => Mode::MultiNodeMultiWriter,
        };
        VolumeCapability { access_mode: Some(AccessMode { mode: mode.into() }), access_type: Some(access_type.clone()) }
    };
    // The driver binds only a single copy to a requisite node.
    let selected = annotation(claim, SELECTED_NODE)
        .map(|node| Topology { segments: [(NODE_TOPOLOGY_KEY.into(), node.into())].into() });
    let volume_capabilities: Vec<_> = origin.access_modes.split(',').map(capability).collect();
    let request = CreateVolumeRequest {
        name: origin.volume_name(),
        capacity_range: Some(size_range(claim, &volume_capabilities)?),
        volume_capabilities,
        parameters,
        accessibility_requirements: selected
            .map(|it| TopologyRequirement { requisite: vec![it.clone()], preferred: vec![it] }),
        ..CreateVolumeRequest::default()
    };
    Ok((request, origin))
}

/// A quota counts the request, so a clone may be no larger than a blank volume for the same claim.
fn size_range(claim: &PersistentVolumeClaim, capabilities: &[VolumeCapability]) -> Result<CapacityRange, Error> {
    let required_bytes = bytes(requested_size(claim))?;
    let capabilities = Capability::parse_all(capabilities).map_err(tonic::Status::from)?;
    let blank = capabilities.iter().map(Capability::least_bytes).fold(required_bytes.unsigned_abs(), u64::max);
    Ok(CapacityRange { required_bytes, limit_bytes: signed(blank.next_multiple_of(BLOCK_BYTES)) })
}

fn check_supported(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<(), Error> {
    // The claim's author can write the provisioner's annotation.
    if class.provisioner != DRIVER {
        return Err(Error::OtherDriver("StorageClass", class.name_any()));
    }
    if class.allowed_topologies.as_ref().is_some_and(|it| !it.is_empty()) {
        return Err(Error::AllowedTopologies);
    }
    let spec = claim.spec.clone().unwrap_or_default();
    let source_namespace = spec.data_source_ref.and_then(|source| source.namespace);
    let features = [
        (spec.selector.is_some(), "a selector"),
        (spec.volume_attributes_class_name.is_some_and(|name| !name.is_empty()), "a VolumeAttributesClass"),
        (source_namespace.is_some() && source_namespace != claim.namespace(), "a source in another namespace"),
    ];
    features.into_iter().find(|(is_used, _)| *is_used).map_or(Ok(()), |(_, name)| Err(Error::Unsupported(name)))
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let claims = caches.claims.get()?;
    let volumes = caches.volumes.get()?;
    let online = caches.cluster.get()?.members.iter().filter(|member| member.is_online).count();
    let storage = caches.storage.get();
    let job = |claim: &PersistentVolumeClaim| {
        // A restore continues, and can end, during the pause after a failed attempt.
        let is_complete = storage.as_ref().is_some_and(|it| has_complete_volume(it, claim));
        Job::new(claim.object_ref(&()), "ProvisioningFailed", provision(Arc::clone(context), claim.clone()))
            .depends_on((wants_volume(claim), online, is_complete))
    };
    Some(claims.values().filter(|claim| is_due(claim, &volumes)).map(job).collect())
}

async fn provision(context: Arc<Context>, claim: PersistentVolumeClaim) -> Result<(), Error> {
    let claims = context.within(claim.metadata.namespace.as_deref());
    let Some(claim) = read_again(&claims, &claim).await? else { return Ok(()) };
    let origin = Origin::of_claim(&claim);
    let volumes = context.all::<PersistentVolume>();
    let name = origin.volume_name();
    let class =
        if origin.class.is_empty() { None } else { context.all::<StorageClass>().get_opt(&origin.class).await? };
    let created = match &class {
        _ if !wants_volume(&claim) => Ok(()),
        Some(class) => create_volume(&context, &claim, class).await,
        None => Err(Error::Missing("StorageClass", origin.class)),
    };
    if created.as_ref().is_err_and(Error::is_unfinished) {
        return created;
    }
    // An earlier attempt can have made the volume, although its class or its source has changed since.
    let storage = context.driver.daemon().storage().await?;
    let volume = storage.volumes.iter().find(|volume| volume.name == name);
    if let Some((volume, origin)) = volume.zip(volume.and_then(Origin::of_volume)) {
        if create(&volumes, origin.persistent_volume(volume, class.as_ref())).await?.is_some() {
            let nodes = Vec::from_iter(volume.copies.iter().map(|copy| copy.node.as_str())).join(", ");
            let message = format!("created {name} on {nodes}");
            context.inform(&claim.object_ref(&()), "ProvisioningSucceeded", &message).await;
        }
    } else if wants_volume(&claim) || is_being_created(&storage, &name) {
        let is_single = class.is_some_and(|class| single_copy_pool(&class, &storage.pools).is_some());
        let is_placed = volume.is_some() || is_being_created(&storage, &name);
        if is_single && !is_placed && created.as_ref().is_err_and(may_succeed_elsewhere) {
            reschedule(&context, &claim).await?;
        }
        return created.and(Err(Error::NotReady("volume", name)));
    } else if volume.is_some_and(|it| it.awaits_restore) {
        context.driver.delete_volume(&name).await?;
    }
    remove_finalizer(&claims, &claim, FINALIZER).await
}

fn may_succeed_elsewhere(error: &Error) -> bool {
    match error {
        Error::Driver(status) => matches!(status.code(), Code::ResourceExhausted | Code::FailedPrecondition),
        _ => matches!(error, Error::CannotStore { .. }),
    }
}

/// Lets the scheduler select another node. The claim is not due until Kubernetes then names its provisioner again.
async fn reschedule(context: &Context, claim: &PersistentVolumeClaim) -> Result<(), Error> {
    let claims = context.within(claim.metadata.namespace.as_deref());
    let failed = annotation(claim, SELECTED_NODE);
    if failed.is_some()
        && let Some(claim) = read_again(&claims, claim).await?.filter(|it| annotation(it, SELECTED_NODE) == failed)
    {
        let annotations = json!({ SELECTED_NODE: null, PROVISIONER: null, BETA_PROVISIONER: null });
        update(&claims, &claim, json!({ "metadata": { "annotations": annotations } })).await?;
    }
    Ok(())
}

/// The daemon's errors for such a node have the same codes as those for an invalid class or an unfinished request.
async fn check_selected_node(
    context: &Context,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
) -> Result<(), Error> {
    let Some(node) = annotation(claim, SELECTED_NODE) else { return Ok(()) };
    let pools = context.driver.daemon().storage().await?.pools;
    let Some(pool) = single_copy_pool(class, &pools) else { return Ok(()) };
    let cluster = context.driver.daemon().cluster().await?;
    let can_store = pools.iter().any(|it| it.name == pool && it.node == node && accepts_copies(&cluster, it));
    if can_store { Ok(()) } else { Err(Error::CannotStore { node: node.into(), pool }) }
}

/// Whether a volume awaits its backup on nodes where the restore cannot finish, or where its pod cannot use it.
fn is_stranded_restore(volume: &VolumeView, is_node_unfit: bool) -> bool {
    // A volume that is still being created may list no copies.
    let is_offline = !volume.copies.is_empty() && volume.copies.iter().all(|copy| !copy.is_online);
    volume.awaits_restore && (is_node_unfit || is_offline)
}

/// Lets such a restore begin again on other nodes. No client has used the volume, and the backup has its data.
async fn delete_stranded_restore(context: &Context, name: &str, is_node_unfit: bool) -> Result<(), Error> {
    let storage = context.driver.daemon().storage().await?;
    let is_stranded = storage.volumes.iter().any(|it| it.name == name && is_stranded_restore(it, is_node_unfit));
    // This node's log may lag behind an earlier leader that has finished the restore.
    if is_stranded && context.all::<PersistentVolume>().get_opt(name).await?.is_none() {
        context.driver.delete_volume(name).await?;
        tracing::info!("deleted the unfinished restore {name}, because its nodes are offline or get no copies");
    }
    Ok(())
}

async fn create_volume(context: &Context, claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<(), Error> {
    let (mut request, origin) = request(claim, class)?;
    let selection = check_selected_node(context, claim, class).await;
    if has_finalizer(claim, FINALIZER) {
        let is_node_unfit = matches!(selection, Err(Error::CannotStore { .. }));
        delete_stranded_restore(context, &origin.volume_name(), is_node_unfit).await?;
    }
    selection?;
    let source = match source(claim) {
        Source::Blank | Source::Populator => None,
        Source::Claim(name) => {
            Some(Type::Volume(VolumeSource { volume_id: source_volume(context, &origin, name).await? }))
        }
        Source::Snapshot(name) => {
            Some(Type::Snapshot(SnapshotSource { snapshot_id: snapshots::source(context, &origin, name).await? }))
        }
    };
    request.volume_content_source = source.map(|source| VolumeContentSource { r#type: Some(source) });
    if !has_finalizer(claim, FINALIZER) {
        let finalizers = [claim.finalizers(), &[FINALIZER.into()]].concat();
        update(&context.within(Some(&origin.namespace)), claim, json!({ "metadata": { "finalizers": finalizers } }))
            .await?;
    }
    let has_source = request.volume_content_source.is_some();
    context.driver.create_volume(request, origin.labels()).await.map(drop).map_err(|error| match error.code() {
        Code::OutOfRange if has_source => Error::SmallerThanSource(error.message().into()),
        _ => error.into(),
    })
}

async fn source_volume(context: &Context, clone: &Origin, name: &str) -> Result<String, Error> {
    let claim = context.within(Some(&clone.namespace)).get_opt(name).await?;
    let claim = claim.ok_or_else(|| Error::NoSource("claim", name.into()))?;
    let volume = context.all().get(volume_name(&claim).ok_or_else(|| Error::NotReady("claim", name.into()))?).await?;
    check_source(clone, &claim, &volume).map(str::to_owned)
}

fn check_source<'a>(
    clone: &Origin,
    claim: &PersistentVolumeClaim,
    volume: &'a PersistentVolume,
) -> Result<&'a str, Error> {
    let source = Origin::of_claim(claim);
    if !is_bound(claim, volume) || is_deleted(claim) {
        return Err(Error::NotReady("claim", source.claim));
    }
    if source.volume_mode != clone.volume_mode {
        return Err(Error::VolumeMode(source.volume_mode));
    }
    handle(volume).ok_or(Error::OtherDriver("claim", source.claim))
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    fn pending() -> PersistentVolumeClaim {
        annotated(with(claim(), "/spec/volumeName", json!(null)), PROVISIONER, DRIVER)
    }

    #[test]
    fn claim_is_due_from_its_annotation_until_its_finalizer_is_gone() {
        let started = |claim| with(claim, "/metadata/finalizers", json!([FINALIZER]));
        for (claim, expected) in [
            (pending(), (true, true)),
            (annotated(pending(), PROVISIONER, "other"), (false, false)),
            (with(pending(), "/spec/dataSourceRef", json!({ "apiGroup": "other", "kind": "Image" })), (false, false)),
            (deleted(pending()), (false, false)),
            (deleted(started(pending())), (true, false)),
            (started(claim()), (true, false)),
        ] {
            assert_eq!((is_due(&claim, &Objects::new()), wants_volume(&claim)), expected, "{claim:?}");
        }
        assert!(!is_due(&pending(), &objects([volume()])));
    }

    #[test]
    fn unfinished_volume_or_clone_is_waited_for() {
        let volumes = json!([{ "name": "new", "state": "creating" }, { "name": "source", "snapshots": [{ "for-clone": "clone" }] }]);
        let storage = with(StorageView::default(), "/volumes", volumes);
        assert_eq!(["new", "clone", "source"].map(|name| is_being_created(&storage, name)), [true, true, false]);
    }

    #[test]
    fn volume_of_a_claim_is_complete_when_its_restore_has_ended() {
        let mut storage = storage("ab", 1);
        assert!(has_complete_volume(&storage, &pending()));
        storage.volumes[0].awaits_restore = true;
        assert!(!has_complete_volume(&storage, &pending()));
    }

    #[test]
    fn only_an_unfinished_restore_without_a_usable_node_begins_again() {
        for (awaits_restore, is_online, is_node_unfit, expected) in [
            (true, false, false, true),
            (true, true, true, true),
            (true, true, false, false),
            (false, false, true, false),
        ] {
            let mut volume = storage("ab", 1).volumes.remove(0);
            (volume.awaits_restore, volume.copies[0].is_online) = (awaits_restore, is_online);
            assert_eq!(is_stranded_restore(&volume, is_node_unfit), expected, "{volume:?}");
        }
        assert!(!is_stranded_restore(&build!(VolumeView { awaits_restore: true }), false));
    }

    #[test]
    fn request_has_the_class_and_the_selected_node() {
        let class = with(class(), "/parameters", json!({ FS_PARAMETER: "xfs", "unknown": "1" }));
        let (made, origin) = request(&annotated(pending(), SELECTED_NODE, "b"), &class).unwrap();
        assert_eq!((made.name.as_str(), origin.fs.as_str()), ("pvc-c1", "xfs"));
        assert_eq!(json!(made.parameters), json!({ "unknown": "1" }));
        let topology = made.accessibility_requirements.unwrap();
        assert_eq!((topology.requisite.len(), topology.preferred[0].segments[NODE_TOPOLOGY_KEY].as_str()), (1, "b"));
        for (path, value) in [("/spec/selector", json!({})), ("/spec/dataSourceRef/namespace", json!("other"))] {
            assert!(matches!(request(&with(pending(), path, value), &class), Err(Error::Unsupported(_))), "{path}");
        }
    }

    #[test]
    fn clone_needs_a_source_that_owns_its_volume_and_has_the_same_mode() {
        let clone = Origin::of_claim(&pending());
        let volume = volume();
        let check = |path, value| check_source(&clone, &with(claim(), path, json!(value)), &volume);
        assert_eq!(check("/spec/volumeMode", "Filesystem").unwrap(), "pvc-c1");
        assert!(matches!(check("/spec/volumeMode", "Block"), Err(Error::VolumeMode(_))));
        assert!(matches!(check("/metadata/uid", "other"), Err(Error::NotReady(..))));
    }

    #[test]
    fn volume_exceeds_the_request_only_by_rounding_and_the_least_size() {
        for (size, limit) in [("1Gi", 1 << 30), ("1G", 1_000_001_536), ("1Mi", 16 << 20)] {
            let claim = with(pending(), "/spec/resources/requests/storage", json!(size));
            assert_eq!(request(&claim, &class()).unwrap().0.capacity_range.unwrap().limit_bytes, limit);
        }
    }
}
