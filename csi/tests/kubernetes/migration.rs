//! A raw claim with ReadWriteMany, used by two pods as KubeVirt does in a live migration.

use serde_json::{Value, json};

use crate::lab::api::{apply, exec, kubectl, new_claim, new_class, new_pod, wait_for_event, with};
use crate::lab::scenario;

fn launcher(node: &str) -> Value {
    let mut pod = new_pod(node, "vm", node);
    pod["spec"]["containers"][0]["volumeMounts"] = Value::Null;
    pod["spec"]["containers"][0]["volumeDevices"] = json!([{ "name": "data", "devicePath": "/dev/data" }]);
    pod
}

#[test]
fn second_pod_takes_over_a_raw_claim_with_its_first_write() {
    scenario(|| {
        let claim = with(new_claim("vm", "migratable"), "/spec/volumeMode", "Block");
        let claim = with(claim, "/spec/accessModes", json!(["ReadWriteOnce", "ReadWriteMany"]));
        apply(&[new_class("migratable", json!({ "migratable": "true" })), claim, launcher("alpha")]);
        exec("alpha", "echo one | dd of=/dev/data conv=fsync");
        apply(&[launcher("bravo")]);
        assert_eq!(exec("bravo", "head -n 1 /dev/data"), "one\n");
        exec("bravo", "echo two | dd of=/dev/data conv=fsync");
        exec("alpha", "! echo late | dd of=/dev/data conv=fsync");
        wait_for_event("alpha", "VolumeHandedOver", "bravo");
        kubectl("delete pod alpha");
        apply(&[launcher("charlie")]);
        assert_eq!(exec("charlie", "head -n 1 /dev/data"), "two\n");
    });
}
