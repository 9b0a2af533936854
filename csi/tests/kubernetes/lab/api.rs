//! Reads and writes Kubernetes objects. The scenarios use the namespace `default`.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use serde_json::{Value, json};

use super::machines::{cluster, directory, try_cluster};
use super::{TIMEOUT, wait_for, wait_until};

pub(crate) const NODES: &str = "/api/v1/nodes";
pub(crate) const VOLUMES: &str = "/api/v1/persistentvolumes";
pub(crate) const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
pub(crate) const PODS: &str = "/api/v1/namespaces/default/pods";
pub(crate) const EVENTS: &str = "/api/v1/namespaces/default/events";

#[track_caller]
pub(crate) fn kubectl(arguments: &str) -> String {
    cluster(&format!("on control timeout {} kubectl {arguments}", TIMEOUT.as_secs()))
}

#[track_caller]
pub(crate) fn helm(arguments: &str) -> String {
    cluster(&format!("helm --namespace=shimai {arguments}"))
}

#[track_caller]
pub(crate) fn apply_text(manifests: &str) {
    try_cluster(&["kubectl", "apply", "--validate=false", "--filename=-"], manifests).unwrap();
}

#[track_caller]
pub(crate) fn apply(objects: &[Value]) {
    apply_text(&json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string());
}

/// Sets the field at a JSON pointer in the object `KIND/NAME`.
#[track_caller]
pub(crate) fn patch(object: &str, pointer: &str, value: impl Into<Value>) {
    kubectl(&format!("patch {object} --type=merge --patch={}", with(Value::Null, pointer, value)));
}

/// Runs a shell script in a pod, once the pod runs.
#[track_caller]
pub(crate) fn exec(name: &str, script: &str) -> String {
    wait_until_running(name);
    try_cluster(&["kubectl", "exec", name, "--", "sh", "-ec", script], "").unwrap()
}

/// Sends a request with further header lines, and with a body unless that is null. Returns the reply's status and body.
#[track_caller]
pub(crate) fn request(method: &str, path: &str, headers: &str, body: &Value) -> (u16, String) {
    let mut stream = UnixStream::connect(directory().join("api.sock")).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let kind = if method == "PATCH" { "merge-patch+json" } else { "json" };
    let headers = format!("{headers}Content-Type: application/{kind}\r\nContent-Length: {}\r\n", body.len());
    stream.write_all(format!("{method} {path} HTTP/1.0\r\nHost: localhost\r\n{headers}\r\n{body}").as_bytes()).unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    let (head, body) = reply.split_once("\r\n\r\n").expect("the reply is complete");
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.into())
}

/// The object at a path of the API, or null if there is none.
#[track_caller]
pub(crate) fn get(path: &str) -> Value {
    match request("GET", path, "", &Value::Null) {
        (200, body) => serde_json::from_str(&body).unwrap(),
        (404, _) => Value::Null,
        (status, body) => panic!("GET {path}: {status} {body}"),
    }
}

#[track_caller]
pub(crate) fn list(path: &str) -> Vec<Value> {
    serde_json::from_value(get(path)["items"].take()).unwrap()
}

pub(crate) fn pod(name: &str) -> Value {
    get(&format!("{PODS}/{name}"))
}

pub(crate) fn claim(name: &str) -> Value {
    get(&format!("{CLAIMS}/{name}"))
}

pub(crate) fn taints(node: &str) -> Vec<String> {
    let node = get(&format!("{NODES}/{node}"));
    node["spec"]["taints"].as_array().into_iter().flatten().map(|taint| text(&taint["key"])).collect()
}

#[track_caller]
pub(crate) fn text(value: &Value) -> String {
    value.as_str().expect("the field is a string").into()
}

#[track_caller]
pub(crate) fn wait_until_running(name: &str) {
    wait_until(&format!("{name} runs"), || pod(name)["status"]["phase"] == "Running");
}

/// Waits until a claim is bound, and returns the name of its volume.
#[track_caller]
pub(crate) fn bound_volume(name: &str) -> String {
    let bound =
        wait_for(&format!("{name} is bound"), || Some(claim(name)).filter(|it| it["status"]["phase"] == "Bound"));
    text(&bound["spec"]["volumeName"])
}

/// Waits for an event about an object whose message contains `cause`.
#[track_caller]
pub(crate) fn wait_for_event(object: &str, reason: &str, cause: &str) {
    let path = format!("/api/v1/events?fieldSelector=involvedObject.name={object},reason={reason}");
    wait_until(&format!("the event {reason} on {object} with {cause:?}"), || {
        list(&path).iter().any(|event| text(&event["message"]).contains(cause))
    });
}

/// Returns the object with the field at a JSON pointer set. Missing parents are added.
pub(crate) fn with(mut object: Value, pointer: &str, value: impl Into<Value>) -> Value {
    *pointer.split('/').skip(1).fold(&mut object, |parent, key| &mut parent[key]) = value.into();
    object
}

/// A StorageClass that creates its volumes without waiting for a pod.
pub(crate) fn new_class(name: &str, parameters: Value) -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": { "name": name },
        "provisioner": "csi.shimai", "allowVolumeExpansion": true, "parameters": parameters,
    })
}

/// Creates the StorageClass `xfs`. Tests grow XFS, because growing ext4 needs `CAP_SYS_RESOURCE`, which a container may lack.
pub(crate) fn create_xfs_class() {
    apply(&[new_class("xfs", json!({ "csi.storage.k8s.io/fstype": "xfs" }))]);
}

/// The pointer to the requested size of a claim.
pub(crate) const SIZE: &str = "/spec/resources/requests/storage";

/// A claim for 32 MiB. The chart's class is `shimai`.
pub(crate) fn new_claim(name: &str, class: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": name },
        "spec": { "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "32Mi" } } },
    })
}

/// An idle pod on a node, with a claim mounted on `/data`.
pub(crate) fn new_pod(name: &str, claim: &str, node: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name },
        "spec": {
            "nodeSelector": { "kubernetes.io/hostname": node },
            "terminationGracePeriodSeconds": 1,
            "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": claim } }],
            "containers": [{ "name": "main", "image": "localhost/busybox:test", "volumeMounts": [{ "name": "data", "mountPath": "/data" }] }],
        },
    })
}
