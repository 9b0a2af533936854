//! Reads fields of Kubernetes objects, and changes objects with preconditions.

use std::fmt::Debug;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Error;
use super::error::http_status;
use crate::names::DRIVER;

/// Selects the pods of the chart.
pub(super) const CHART_LABEL: &str = "app.kubernetes.io/name=shimai";

const BINARY_UNITS: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
const DECIMAL_UNITS: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];

/// The bounds that kube's client puts on an object.
pub(super) trait Object:
    Resource + Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static
{
}
impl<K: Resource + Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static> Object for K {}

/// The object's key in a cache.
pub(super) fn key(object: &impl Resource) -> String {
    object.namespace().map_or_else(|| object.name_any(), |namespace| format!("{namespace}/{}", object.name_any()))
}

pub(super) fn annotation<'a>(object: &'a impl Resource, name: &str) -> Option<&'a str> {
    object.annotations().get(name).map(String::as_str)
}

pub(super) fn is_deleted(object: &impl Resource) -> bool {
    object.meta().deletion_timestamp.is_some()
}

pub(super) fn has_finalizer(object: &impl Resource, name: &str) -> bool {
    object.finalizers().iter().any(|it| it == name)
}

/// Whether a pod of the chart is a `driver`, a `guard` and so on.
pub(super) fn is_component(pod: &Pod, component: &str) -> bool {
    pod.labels().get("app.kubernetes.io/component").is_some_and(|it| it == component)
}

pub(super) fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

pub(super) fn pod_phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
}

pub(super) fn has_ended(pod: &Pod) -> bool {
    matches!(pod_phase(pod), "Succeeded" | "Failed")
}

/// Whether a pod has ended, or was deleted without a grace period and only waits for a finalizer.
pub(super) fn is_gone(pod: &Pod) -> bool {
    has_ended(pod) || pod.metadata.deletion_grace_period_seconds == Some(0)
}

/// The cache key of the claim behind one of a pod's volumes.
pub(super) fn claim_key(pod: &Pod, volume: &Volume) -> Option<String> {
    let ephemeral = volume.ephemeral.as_ref().map(|_| format!("{}-{}", pod.name_any(), volume.name));
    let name = volume.persistent_volume_claim.as_ref().map(|it| &it.claim_name).or(ephemeral.as_ref())?;
    Some(format!("{}/{name}", pod.namespace()?))
}

pub(super) fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|it| it.type_ == "Ready" && it.status == "True")
}

/// The kind of the controller that would replace the pod.
pub(super) fn controller_kind(pod: &Pod) -> Option<&str> {
    pod.owner_references().iter().find(|owner| owner.controller == Some(true)).map(|owner| owner.kind.as_str())
}

/// The driver pods that can run, because their Nodes are ready.
pub(super) fn live_drivers<'a>(pods: &'a [Pod], nodes: &'a [Node]) -> impl Iterator<Item = &'a Pod> {
    pods.iter().filter(|pod| {
        let node = nodes.iter().find(|node| node.metadata.name.as_deref() == node_of(pod));
        is_component(pod, "driver") && node.is_some_and(is_ready)
    })
}

/// The name of the shimai volume. `None` for a PersistentVolume of another driver.
pub(super) fn handle(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.csi.as_ref().filter(|csi| csi.driver == DRIVER).map(|csi| csi.volume_handle.as_str())
}

/// The PersistentVolume that a claim names. The claim's author can set it, so check [`is_bound`] before trusting it.
pub(super) fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

pub(super) fn is_bound(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()).is_some_and(|it| it.uid == claim.metadata.uid)
}

pub(super) fn requested_size(claim: &PersistentVolumeClaim) -> Option<&Quantity> {
    claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")
}

/// A size in bytes, rounded up.
pub(super) fn bytes(size: Option<&Quantity>) -> Result<i64, Error> {
    let text = size.map_or("", |size| &size.0);
    parse_quantity(text.trim_start_matches('+')).ok_or_else(|| Error::Size(text.into()))
}

fn parse_quantity(text: &str) -> Option<i64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let position = |units: &[&str]| (0..).zip(units).find_map(|(index, it)| (*it == unit).then_some(index));
    let (shift, exponent): (i32, i32) = match (position(&BINARY_UNITS), position(&DECIMAL_UNITS)) {
        (Some(index), _) => (10 * index, 0),
        (_, Some(index)) => (0, 3 * index - 9),
        _ => (0, unit.strip_prefix(['e', 'E'])?.parse().ok()?),
    };
    let digits = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(1 << shift)?;
    let exponent = exponent.checked_sub(fraction.len().try_into().ok()?)?;
    let power = 10_u128.checked_pow(exponent.unsigned_abs())?;
    if exponent < 0 { digits.div_ceil(power) } else { digits.checked_mul(power)? }.try_into().ok()
}

/// A size in the largest unit that divides it.
pub(super) fn quantity(bytes: u64) -> String {
    let index = bytes.trailing_zeros() as usize / 10;
    format!("{}{}", bytes >> (10 * index), BINARY_UNITS[index])
}

/// Creates an object unless one of its name exists. Returns it if it is new.
pub(super) async fn create<K: Object>(api: &Api<K>, object: Value) -> Result<Option<K>, Error> {
    match api.create(&PostParams::default(), &serde_json::from_value(object)?).await {
        Err(error) if http_status(&error) == Some(409) => Ok(None),
        result => Ok(Some(result?)),
    }
}

/// Merges fields into whichever version of the object is current.
pub(super) async fn merge<K: Object>(api: &Api<K>, name: &str, fields: Value) -> Result<K, Error> {
    Ok(api.patch(name, &PatchParams::default(), &Patch::Merge(fields)).await?)
}

/// Merges fields into an object, and fails with a conflict if it has changed since it was read.
pub(super) async fn update<K: Object>(api: &Api<K>, object: &K, mut fields: Value) -> Result<K, Error> {
    fields["metadata"]["resourceVersion"] = json!(object.resource_version());
    merge(api, &object.name_any(), fields).await
}

/// Like [`update`], for the status.
pub(super) async fn update_status<K: Object>(api: &Api<K>, object: &K, status: Value) -> Result<K, Error> {
    let fields = json!({ "metadata": { "resourceVersion": object.resource_version() }, "status": status });
    Ok(api.patch_status(&object.name_any(), &PatchParams::default(), &Patch::Merge(fields)).await?)
}

/// The current version of an object. `None` if it is gone, or if another object has taken its name.
pub(super) async fn read_again<K: Object>(api: &Api<K>, object: &K) -> Result<Option<K>, Error> {
    Ok(api.get_opt(&object.name_any()).await?.filter(|current| current.uid() == object.uid()))
}

pub(super) async fn remove_finalizer<K: Object>(api: &Api<K>, object: &K, name: &str) -> Result<(), Error> {
    if let Some(object) = read_again(api, object).await?.filter(|object| has_finalizer(object, name)) {
        let others: Vec<_> = object.finalizers().iter().filter(|it| *it != name).collect();
        update(api, &object, json!({ "metadata": { "finalizers": others } })).await?;
    }
    Ok(())
}

/// Deletes this object, and never a later one of the same name.
pub(super) async fn delete<K: Object>(
    api: &Api<K>,
    object: &K,
    grace_period_seconds: Option<u32>,
) -> Result<(), Error> {
    let preconditions = Some(Preconditions { uid: object.uid(), resource_version: None });
    let options = DeleteParams { grace_period_seconds, preconditions, ..DeleteParams::default() };
    match api.delete(&object.name_any(), &options).await {
        Err(error) if !matches!(http_status(&error), Some(404 | 409)) => Err(error.into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_quantity_is_rounded_up_to_bytes() {
        let valid = [
            ("1", 1),
            ("1.5Gi", 3 << 29),
            ("2G", 2_000_000_000),
            ("1001m", 2),
            ("12e3", 12_000),
            ("1E3", 1000),
            (".5Ki", 512),
        ];
        for (text, expected) in valid {
            assert_eq!(parse_quantity(text), Some(expected), "{text}");
        }
        for text in ["", "Gi", "-1", "8Ei", "10E", "1e99", "1.2.3", "1GB"] {
            assert_eq!(parse_quantity(text), None, "{text}");
        }
        assert_eq!([1000, 4096, 3 << 29, 1 << 60].map(quantity), ["1000", "4Ki", "1536Mi", "1Ei"]);
    }
}
