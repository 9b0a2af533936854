//! Applies the reclaim policy of PersistentVolumes, and writes those again that etcd has lost.
//!
//! Invariant: a complete volume is deleted only for a PersistentVolume that exists, is `Released` and has the policy `Delete`.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::{Resource, ResourceExt};
use shimai_api::action::SetVolume;
use shimai_api::view::StorageView;
use shimai_api::{Action, ChangeOptions, ErrorKind, build};

use super::cache::Objects;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::objects::{
    annotation, create, delete, handle, has_finalizer, is_deleted, read_again, remove_finalizer, volume_name,
};
use super::origin::{Origin, PROVISIONED_BY, UID_LABEL, VOLUME_FINALIZER};
use super::{Error, provision};
use crate::names::{DRIVER, OWNER};

#[derive(Debug, PartialEq, Eq, Hash)]
enum Step<'a> {
    Delete(&'a str),
    /// The operator has deleted only the PersistentVolume, so the volume stays and gets no new one.
    Retain(&'a str),
}

fn step(volume: &PersistentVolume) -> Option<Step<'_>> {
    let name = handle(volume)?;
    let phase = volume.status.as_ref()?.phase.as_deref()?;
    let policy = volume.spec.as_ref()?.persistent_volume_reclaim_policy.as_deref();
    match phase {
        _ if is_deleted(volume) && !has_finalizer(volume, VOLUME_FINALIZER) => None,
        "Bound" | "Pending" => None,
        "Released" if policy == Some("Delete") && annotation(volume, PROVISIONED_BY) == Some(DRIVER) => {
            Some(Step::Delete(name))
        }
        _ => is_deleted(volume).then_some(Step::Retain(name)),
    }
}

/// Refuses the deletion of a volume that another object names, such as a claim that was restored with a new UID.
///
/// Another PersistentVolume does not count if it asks for the deletion too and no new claim names it. Each would otherwise wait
/// for the other.
fn check_unreferenced(
    volume: &PersistentVolume,
    claims: &Objects<PersistentVolumeClaim>,
    volumes: &Objects<PersistentVolume>,
) -> Result<(), Error> {
    let name = volume.name_any();
    let is_unwanted =
        |it: &PersistentVolume| matches!(step(it), Some(Step::Delete(_))) && new_claim(it, claims).is_none();
    let twin = volumes.iter().find(|(other, it)| **other != name && handle(it) == handle(volume) && !is_unwanted(it));
    let user = new_claim(volume, claims).map(|key| ("claim", key)).or(twin.map(|(key, _)| ("PersistentVolume", key)));
    user.map_or(Ok(()), |(kind, key)| Err(Error::Referenced(kind, key.clone())))
}

/// The key of a claim that names a PersistentVolume, and is not the claim to which that was bound.
fn new_claim<'a>(volume: &PersistentVolume, claims: &'a Objects<PersistentVolumeClaim>) -> Option<&'a String> {
    let name = volume.name_any();
    let former = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref());
    let claim = claims.iter().find(|(_, it)| volume_name(it) == Some(&name) && it.metadata.uid.as_ref() != former);
    claim.map(|(key, _)| key)
}

fn is_provisioning(origin: &Origin, claim: Option<&PersistentVolumeClaim>) -> bool {
    claim.is_some_and(|it| it.metadata.uid.as_ref() == Some(&origin.uid) && provision::is_due(it, &Objects::new()))
}

/// The volumes of claims that have no PersistentVolume, and will get none from `provision`.
fn orphans(
    storage: &StorageView,
    claims: &Objects<PersistentVolumeClaim>,
    volumes: &Objects<PersistentVolume>,
) -> Vec<Origin> {
    let known: BTreeSet<_> = volumes.values().filter_map(handle).collect();
    let unknown =
        storage.volumes.iter().filter(|volume| !known.contains(volume.name.as_str())).filter_map(Origin::of_volume);
    unknown.filter(|it| !is_provisioning(it, claims.get(&format!("{}/{}", it.namespace, it.claim)))).collect()
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let claims = caches.claims.get()?;
    let volumes = caches.volumes.get()?;
    let storage = caches.storage.get()?;
    let cluster = caches.cluster.get()?;
    let mut jobs = Vec::new();
    for volume in volumes.values() {
        let Some(step @ (Step::Delete(name) | Step::Retain(name))) = &step(volume) else { continue };
        let work = reclaim(Arc::clone(context), volume.clone(), Arc::clone(&claims), Arc::clone(&volumes));
        let is_attached = cluster.attachments.contains_key(*name);
        jobs.push(Job::new(volume.object_ref(&()), "VolumeFailedDelete", work).depends_on((step, is_attached)));
    }
    for origin in orphans(&storage, &claims, &volumes) {
        let work = recover(Arc::clone(context), origin.clone());
        jobs.push(Job::new(caches.record.clone(), "VolumeRecoveryFailed", work).about(&origin.uid));
    }
    Some(jobs)
}

async fn reclaim(
    context: Arc<Context>,
    volume: PersistentVolume,
    claims: Arc<Objects<PersistentVolumeClaim>>,
    volumes: Arc<Objects<PersistentVolume>>,
) -> Result<(), Error> {
    let api = context.all();
    let Some(volume) = read_again(&api, &volume).await? else { return Ok(()) };
    match step(&volume) {
        None => return Ok(()),
        Some(Step::Delete(name)) => {
            check_unreferenced(&volume, &claims, &volumes)?;
            if let Some(attachment) = context
                .driver
                .daemon()
                .cluster()
                .await?
                .attachments
                .remove(name)
                .filter(|it| it.owner.as_deref() == Some(OWNER))
            {
                return Err(Error::StillMounted(attachment.node));
            }
            context.driver.delete_volume(name).await?;
            tracing::info!("deleted {name}, because its PersistentVolume was released");
            delete(&api, &volume, None).await?;
        }
        Some(Step::Retain(name)) => {
            let unlabel = build!(SetVolume { volume: name.into(), labels: [(UID_LABEL.into(), String::new())].into() });
            match context.change(Action::SetVolume(unlabel), ChangeOptions::default()).await {
                Err(Error::Daemon(error)) if error.kind == ErrorKind::NotFound => {}
                result => result?,
            }
        }
    }
    remove_finalizer(&api, &volume, VOLUME_FINALIZER).await
}

/// The reads are in the reverse order of the writes of `provision` and `reclaim`, so their work is not taken for a loss.
async fn recover(context: Arc<Context>, origin: Origin) -> Result<(), Error> {
    let api = context.all::<PersistentVolume>();
    let name = origin.volume_name();
    let claim = context.within(Some(&origin.namespace)).get_opt(&origin.claim).await?;
    if is_provisioning(&origin, claim.as_ref()) || api.get_opt(&name).await?.is_some() {
        return Ok(());
    }
    let storage = context.driver.daemon().storage().await?;
    let Some(volume) = storage.volumes.iter().find(|it| it.name == name && Origin::of_volume(it).is_some()) else {
        return Ok(());
    };
    // The class supplies the mount options. The policy is always `Retain`, because the claim may be gone.
    let class =
        if origin.class.is_empty() { None } else { context.all::<StorageClass>().get_opt(&origin.class).await? };
    let class = class.filter(|it| it.provisioner == DRIVER).map(|it| StorageClass { reclaim_policy: None, ..it });
    if let Some(created) = create(&api, origin.persistent_volume(volume, class.as_ref())).await? {
        let message = format!(
            "the volume of the claim {}/{} had no PersistentVolume; remove spec.claimRef.uid to bind a new claim of that name, or \
             set the reclaim policy to Delete to free the space; to write your own PersistentVolume, first run \
             `shimai volume set {name} --label {UID_LABEL}=`",
            origin.namespace, origin.claim
        );
        context.warn(&created.object_ref(&()), "VolumeRecovered", &message).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    #[test]
    fn only_a_released_volume_with_the_policy_delete_is_deleted() {
        let released = || with(volume(), "/status/phase", json!("Released"));
        let retained = || with(released(), "/spec/persistentVolumeReclaimPolicy", json!("Retain"));
        for (volume, expected) in [
            (volume(), None),
            (deleted(volume()), None),
            (released(), Some(Step::Delete("pvc-c1"))),
            (deleted(released()), Some(Step::Delete("pvc-c1"))),
            (retained(), None),
            (deleted(retained()), Some(Step::Retain("pvc-c1"))),
            (deleted(with(volume(), "/status/phase", json!("Available"))), Some(Step::Retain("pvc-c1"))),
            (with(released(), "/metadata/annotations", json!({})), None),
            (with(released(), "/spec/csi/driver", json!("other")), None),
        ] {
            assert_eq!(step(&volume), expected, "{volume:?}");
        }
    }

    #[test]
    fn volume_that_another_object_names_is_kept() {
        assert!(check_unreferenced(&volume(), &objects([claim()]), &objects([volume()])).is_ok());
        let restored = with(claim(), "/metadata/uid", json!("c2"));
        let twin = with(volume(), "/metadata/name", json!("twin"));
        assert!(check_unreferenced(&volume(), &objects([restored]), &objects([])).is_err());
        assert!(check_unreferenced(&volume(), &objects([]), &objects([twin])).is_err());
    }

    #[test]
    fn volume_with_two_persistent_volumes_is_deleted_only_when_both_ask_for_it() {
        let released = with(volume(), "/status/phase", json!("Released"));
        let twin = with(released.clone(), "/metadata/name", json!("twin"));
        let retained = with(twin.clone(), "/spec/persistentVolumeReclaimPolicy", json!("Retain"));
        let restored = with(with(claim(), "/metadata/uid", json!("c2")), "/spec/volumeName", json!("twin"));
        for (twin, claim, expected) in [
            (twin.clone(), None, true),
            (deleted(twin.clone()), None, true),
            (retained, None, false),
            (twin, Some(restored), false),
        ] {
            let volumes = objects([released.clone(), twin]);
            assert_eq!(check_unreferenced(&released, &objects(claim), &volumes).is_ok(), expected, "{volumes:?}");
        }
    }

    #[test]
    fn volume_is_an_orphan_unless_it_has_or_is_getting_a_persistent_volume() {
        let count = |claims, volumes| orphans(&storage("ab", 1), &claims, &volumes).len();
        let started = with(claim(), "/metadata/finalizers", json!(["csi.shimai/provisioning"]));
        assert_eq!(count(objects([]), objects([])), 1);
        assert_eq!(count(objects([claim()]), objects([])), 1);
        assert_eq!(count(objects([with(started.clone(), "/metadata/uid", json!("c2"))]), objects([])), 1);
        assert_eq!(count(objects([started]), objects([])), 0);
        assert_eq!(count(objects([]), objects([with(volume(), "/metadata/name", json!("renamed"))])), 0);
    }
}
