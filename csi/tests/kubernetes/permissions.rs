//! What the chart's admission policies refuse. The other scenarios show that they allow the controllers' work.

use serde_json::{Value, json};

use crate::lab::api::{
    apply, get, helm, kubectl, list, new_claim, new_pod, patch, request, text, wait_for_event, with,
};
use crate::lab::machines::try_cluster;
use crate::lab::{scenario, wait_until};

const DRIVER: &str = "system:serviceaccount:shimai:shimai-csi";
const OURS: &str = "/api/v1/namespaces/shimai";

/// Sends a dry run with the driver's permissions. `refusal` is a part of the expected message, or empty for a success.
#[track_caller]
fn check(method: &str, path: &str, body: &Value, refusal: &str) {
    let headers = format!("Impersonate-User: {DRIVER}\r\n");
    let (status, reply) = request(method, &format!("{path}?dryRun=All"), &headers, body);
    let is_expected = if refusal.is_empty() { status < 300 } else { status >= 400 && reply.contains(refusal) };
    assert!(is_expected, "{method} {path} {body}: {status} {reply}");
}

fn field(pointer: &str, value: Value) -> Value {
    with(Value::Null, pointer, value)
}

fn check_nodes() {
    let taint = |key, effect| field("/spec/taints", json!([{ "key": key, "effect": effect }]));
    let owner = json!([{ "apiVersion": "v1", "kind": "Node", "name": "absent", "uid": "1" }]);
    for (change, refusal) in [
        (taint("csi.shimai/lost", "NoSchedule"), ""),
        (taint("csi.shimai/lost", "NoExecute"), "its own taints"),
        (taint("other", "NoSchedule"), "its own taints"),
        (field("/spec/unschedulable", json!(true)), "its own taints"),
        (field("/metadata/labels/other", json!("x")), "its own labels"),
        (field("/metadata/labels", Value::Null), "its own labels"),
        (field("/metadata/annotations", json!({ "csi.shimai/drain": "allow" })), ""),
        (field("/metadata/annotations/other", json!("x")), "its own annotations"),
        (field("/metadata/finalizers", json!(["example.com/other"])), "its own finalizers"),
        (field("/metadata/ownerReferences", owner), "owners"),
    ] {
        check("PATCH", "/api/v1/nodes/alpha", &change, refusal);
    }
}

fn check_pods() {
    let pods = format!("{OURS}/pods");
    let template = format!("{OURS}/podtemplates/shimai-guard");
    let guard = with(get(&template)["template"].take(), "/metadata/name", "shimai-guard-new");
    let guard = with(guard, "/spec/nodeName", "new");
    let containers = |pointer, value| json!([with(guard["spec"]["containers"][0].clone(), pointer, value)]);
    check("POST", &pods, &guard, "");
    for (pointer, value) in [
        ("/metadata/name", json!("other")),
        ("/spec/hostPID", json!(true)),
        ("/spec/serviceAccountName", json!("shimai-daemon")),
        ("/spec/volumes", json!([{ "name": "host", "hostPath": { "path": "/srv" } }])),
        ("/spec/containers", containers("/image", json!("other"))),
        ("/spec/containers", containers("/command", json!(["true"]))),
        ("/spec/containers", containers("/livenessProbe/exec/command", json!(["true"]))),
        ("/spec/containers", containers("/securityContext", json!({ "runAsUser": 1, "privileged": true }))),
    ] {
        check("POST", &pods, &with(guard.clone(), pointer, value), "only drain guards");
    }
    check("PATCH", &template, &field("/template/spec/hostPID", json!(true)), "specification");

    let mut daemon = list(&format!("{pods}?labelSelector=app.kubernetes.io/component=daemon")).remove(0);
    let path = format!("{pods}/{}", text(&daemon["metadata"]["name"]));
    daemon["spec"]["containers"][0]["image"] = json!("other");
    check("PATCH", &path, &field("/spec", daemon["spec"].take()), "specification");
    check("DELETE", &path, &Value::Null, "pods with a claim");
    check("DELETE", "/api/v1/namespaces/default/pods/user", &Value::Null, "");
}

fn check_volumes() {
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "other" },
        "spec": { "capacity": { "storage": "1Mi" }, "accessModes": ["ReadWriteOnce"] },
    });
    let ours = with(volume.clone(), "/spec/csi", json!({ "driver": "csi.shimai", "volumeHandle": "other" }));
    let foreign = with(volume, "/spec/hostPath/path", "/srv");
    let path = "/api/v1/persistentvolumes";
    let secret = json!({ "namespace": "default", "name": "other" });
    check("POST", path, &ours, "");
    check("POST", path, &with(ours, "/spec/csi/nodePublishSecretRef", secret), "name a Secret");
    check("POST", path, &foreign, "its own driver");
    apply(&[foreign]);
    check("DELETE", &format!("{path}/other"), &Value::Null, "its own driver");
    kubectl("delete pv other");

    let claim = "/api/v1/namespaces/default/persistentvolumeclaims/data";
    check("PATCH", claim, &field("/spec/volumeName", json!("other")), "specification");
    check("PATCH", &format!("{claim}/status"), &field("/metadata/labels/other", json!("x")), "its own labels");

    for (driver, refusal) in [("csi.shimai", ""), ("other", "its own driver")] {
        apply(&[json!({
            "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshotContent",
            "metadata": { "name": driver }, "spec": { "driver": driver },
        })]);
        let status = format!("/apis/snapshot.storage.k8s.io/v1/volumesnapshotcontents/{driver}/status");
        check("PATCH", &status, &field("/status/readyToUse", json!(true)), refusal);
    }
}

#[test]
fn drivers_token_changes_only_what_the_controllers_write() {
    scenario(|| {
        apply(&[new_claim("data", "shimai"), new_pod("user", "data", "absent")]);
        check_nodes();
        check_pods();
        check_volumes();
        check("POST", &format!("{OURS}/configmaps"), &field("/metadata/name", json!("other")), "may create only");

        let policies = || list("/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies");
        wait_until("the policies' types are checked", || {
            policies().iter().all(|it| it["status"]["observedGeneration"] == it["metadata"]["generation"])
        });
        policies().iter().for_each(|it| assert_eq!(it["status"]["typeChecking"]["expressionWarnings"], Value::Null));
    });
}

#[test]
fn outdated_guard_stays_while_its_successor_would_be_refused() {
    scenario(|| {
        let uid = || get(&format!("{OURS}/pods/shimai-guard-alpha"))["metadata"]["uid"].clone();
        let set_host_pid =
            |value: bool| patch("--namespace=shimai podtemplate/shimai-guard", "/template/spec/hostPID", value);
        wait_until("alpha has a guard", || !uid().is_null());
        let old = uid();
        set_host_pid(true);
        kubectl("--namespace=shimai annotate pod/shimai-guard-alpha csi.shimai/guard-version-");
        wait_for_event("shimai-guard-alpha", "DrainGuardFailed", "only drain guards");
        assert_eq!(uid(), old);
        set_host_pid(false);
        wait_until("the guard is replaced", || ![&old, &Value::Null].contains(&&uid()));
    });
}

#[test]
fn rendered_chart_cannot_hide_the_state_directory() {
    scenario(|| {
        let rendered = helm(
            "template target/dist/shimai-chart.tgz --show-only=templates/daemon.yaml --set=stateDir=/var/lib/other",
        );
        let refusal = try_cluster(&["kubectl", "apply", "--dry-run=server", "--filename=-"], &rendered).unwrap_err();
        assert!(refusal.to_string().contains("would lose their state"), "{refusal}");
    });
}
