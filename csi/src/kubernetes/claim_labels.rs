//! Keeps the labels of a volume in line with the claim to which it is bound.
//!
//! An operator or a volume populator can bind a PersistentVolume to another claim. Backups store the labels, and `recovery` gives
//! the data to the claim that they name.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::Resource;
use shimai_api::action::SetVolume;
use shimai_api::view::StorageView;
use shimai_api::{Action, ChangeOptions, build};

use super::cache::Objects;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::objects::{handle, is_bound, volume_name};
use super::origin::{Origin, UID_LABEL};
use crate::daemon::is_deleted;

/// The change for each bound volume with outdated labels, and its claim.
fn changes<'a>(
    storage: &StorageView,
    claims: &'a Objects<PersistentVolumeClaim>,
    volumes: &Objects<PersistentVolume>,
) -> Vec<(&'a PersistentVolumeClaim, SetVolume)> {
    let mut bound = BTreeMap::<_, Vec<_>>::new();
    for claim in claims.values() {
        let volume = volume_name(claim).and_then(|name| volumes.get(name)).filter(|it| is_bound(claim, it));
        if let Some(name) = volume.and_then(handle) {
            bound.entry(name).or_default().push(claim);
        }
    }
    let mut changes = Vec::new();
    for volume in storage.volumes.iter().filter(|it| !is_deleted(it)) {
        // Two PersistentVolumes can name one volume. Neither claim then takes the labels from the other.
        let Some(&[claim]) = bound.get(volume.name.as_str()).map(Vec::as_slice) else { continue };
        let mut labels = Origin::of_claim(claim).labels();
        // The UID is a part of the volume's name. A claim without a class leaves the earlier one, which a restore needs.
        labels.retain(|name, value| name != UID_LABEL && !value.is_empty() && volume.labels.get(name) != Some(&*value));
        if !labels.is_empty() {
            changes.push((claim, build!(SetVolume { volume: volume.name.clone(), labels })));
        }
    }
    changes
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let claims = caches.claims.get()?;
    let volumes = caches.volumes.get()?;
    let storage = caches.storage.get()?;
    let job = |(claim, change): (&PersistentVolumeClaim, SetVolume)| {
        let context = Arc::clone(context);
        let work = async move { context.change(Action::SetVolume(change), ChangeOptions::default()).await };
        Job::new(claim.object_ref(&()), "VolumeLabelFailed", work)
    };
    Some(changes(&storage, &claims, &volumes).into_iter().map(job).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::tests::*;
    use super::*;

    fn new_labels(claims: &[PersistentVolumeClaim], volumes: &[PersistentVolume]) -> Value {
        let claims = objects(claims.iter().cloned());
        let volumes = objects(volumes.iter().cloned());
        changes(&storage("ab", 1), &claims, &volumes).iter().map(|(_, change)| json!(change.labels)).collect()
    }

    #[test]
    fn volume_gets_the_labels_of_its_only_bound_claim() {
        let other = || with(claim(), "/metadata", json!({ "namespace": "old", "name": "archive", "uid": "c2" }));
        let rebound = || with(volume(), "/spec/claimRef/uid", json!("c2"));
        let renamed = json!([{ "kubernetes/namespace": "old", "kubernetes/claim": "archive" }]);
        assert_eq!(new_labels(&[claim(), other()], &[volume()]), json!([]));
        assert_eq!(new_labels(&[claim(), other()], &[rebound()]), renamed);
        assert_eq!(new_labels(&[with(other(), "/spec/storageClassName", json!(""))], &[rebound()]), renamed);

        let claims = [claim(), with(other(), "/spec/volumeName", json!("twin"))];
        assert_eq!(new_labels(&claims, &[volume(), with(rebound(), "/metadata/name", json!("twin"))]), json!([]));
    }
}
