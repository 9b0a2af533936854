//! The objects from which the controllers' unit tests begin: a pod on the node `a`, its claim, and the claim's volume.

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
pub(super) use serde_json::json;
pub(super) use shimai_api::build;
use shimai_api::view::{ClusterView, StorageView};

use super::cache::Objects;
use super::objects::{Object, key};
use super::origin::Origin;
use crate::names::DRIVER;

pub(super) fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Sets the field at a path such as `/spec/nodeName`.
pub(super) fn with<T: Serialize + DeserializeOwned>(object: T, path: &str, value: Value) -> T {
    let mut object = json!(object);
    *path.split('/').skip(1).fold(&mut object, |parent, name| &mut parent[name]) = value;
    parse(object)
}

pub(super) fn annotated<K: Object>(mut object: K, name: &str, value: &str) -> K {
    object.annotations_mut().insert(name.into(), value.into());
    object
}

pub(super) fn deleted<K: Object>(object: K) -> K {
    with(object, "/metadata/deletionTimestamp", json!("2027-01-01T00:00:00Z"))
}

pub(super) fn objects<K: Object>(items: impl IntoIterator<Item = K>) -> Objects<K> {
    items.into_iter().map(|object| (key(&object), object)).collect()
}

/// A voter for each letter. One with a capital letter is offline.
pub(super) fn cluster(members: &str) -> ClusterView {
    let member = |it: char| json!({ "name": it.to_ascii_lowercase(), "is-online": it.is_lowercase(), "is-voter": true, "addresses": ["10.0.0.1:7000"] });
    let members: Vec<_> = members.chars().map(member).collect();
    parse(json!({ "node": "a", "is-member": true, "has-quorum": true, "identity": "ours", "members": members }))
}

/// The claim's volume, with a copy for each letter. One with a capital letter is out of sync.
pub(super) fn storage(copies: &str, minimum: usize) -> StorageView {
    let copies: Vec<_> =
        copies.chars().map(|it| json!({ "node": it.to_ascii_lowercase(), "is-in-sync": it.is_lowercase() })).collect();
    parse(json!({ "volumes": [{
        "name": "pvc-c1", "state": "ready", "size": 1 << 30, "copies": copies, "minimum": minimum,
        "labels": Origin::of_claim(&claim()).labels(),
    }] }))
}

pub(super) fn node(name: &str) -> Node {
    parse(json!({
        "metadata": { "name": name },
        "status": {
            "conditions": [{ "type": "Ready", "status": "True" }],
            "addresses": [{ "type": "Hostname", "address": name }, { "type": "InternalIP", "address": "10.0.0.1" }],
        },
    }))
}

pub(super) fn chart_pod(component: &str, node: &str) -> Pod {
    parse(json!({
        "metadata": { "name": format!("{component}-{node}"), "labels": { "app.kubernetes.io/component": component } },
        "spec": { "nodeName": node },
        "status": { "phase": "Running" },
    }))
}

pub(super) fn pod() -> Pod {
    let owner = json!({ "kind": "StatefulSet", "controller": true });
    parse(json!({
        "metadata": { "namespace": "app", "name": "db-0", "uid": "p1", "ownerReferences": [owner] },
        "spec": { "nodeName": "a", "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }] },
        "status": { "phase": "Running" },
    }))
}

pub(super) fn class() -> StorageClass {
    parse(json!({ "metadata": { "name": "shimai" }, "provisioner": DRIVER, "reclaimPolicy": "Delete" }))
}

pub(super) fn claim() -> PersistentVolumeClaim {
    parse(json!({
        "metadata": { "namespace": "app", "name": "data", "uid": "c1" },
        "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } },
            "storageClassName": "shimai", "volumeName": "pvc-c1",
        },
        "status": { "phase": "Bound", "capacity": { "storage": "1Gi" } },
    }))
}

pub(super) fn volume() -> PersistentVolume {
    let object = Origin::of_claim(&claim()).persistent_volume(&storage("abc", 2).volumes[0], Some(&class()));
    with(parse(object), "/status/phase", json!("Bound"))
}
