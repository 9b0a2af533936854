//! Claims: file systems, raw devices, growth, statistics, reclaim policies and refusals.

use serde_json::{Value, json};

use crate::lab::api::{
    self, SIZE, apply, bound_volume, exec, kubectl, new_claim, new_class, new_pod, patch, wait_for_event, with,
};
use crate::lab::writer::Writer;
use crate::lab::{daemons, scenario, wait_for, wait_until};

fn grow(claim: &str, size: &str) {
    patch(&format!("pvc/{claim}"), SIZE, size);
    wait_until("the volume has grown", || {
        api::get(&format!("{}/{}", api::VOLUMES, bound_volume(claim)))["spec"]["capacity"]["storage"] == size
    });
    // The kubelet looks for grown volumes once a minute, and when a pod changes.
    kubectl(&format!("annotate pods --all size={size}"));
    wait_until("the claim has grown", || api::claim(claim)["status"]["capacity"]["storage"] == size);
}

/// Waits until the kubelet of alpha reports this size of a claim.
fn wait_for_statistics(claim: &str, size: u64) {
    wait_for("the volume's statistics", || {
        let summary = api::get("/api/v1/nodes/alpha/proxy/stats/summary");
        let mut volumes = summary["pods"].as_array()?.iter().filter_map(|pod| pod["volume"].as_array()).flatten();
        volumes.any(|it| it["pvcRef"]["name"] == claim && it["capacityBytes"] == size).then_some(())
    });
}

#[test]
fn file_system_follows_its_pod_with_any_number_of_copies() {
    scenario(|| {
        for (name, copies) in [("one", 1), ("two", 2), ("three", 3)] {
            apply(&[new_class(name, json!({ "copies": copies.to_string() })), new_claim(name, name)]);
            let nodes: Vec<_> = daemons::volume(&bound_volume(name)).copies.into_iter().map(|copy| copy.node).collect();
            assert_eq!(nodes.len(), copies);
            apply(&[new_pod(name, name, &nodes[0])]);
            exec(name, "echo kept >/data/file");
            kubectl(&format!("delete pod {name}"));
            apply(&[new_pod(name, name, &nodes[copies - 1])]);
            assert_eq!(exec(name, "cat /data/file"), "kept\n");
        }
    });
}

#[test]
fn raw_device_grows_in_use_and_follows_its_pod() {
    scenario(|| {
        let pod = |node| {
            let mut pod = new_pod("raw", "raw", node);
            pod["spec"]["containers"][0]["volumeMounts"] = Value::Null;
            pod["spec"]["containers"][0]["volumeDevices"] = json!([{ "name": "data", "devicePath": "/dev/data" }]);
            pod
        };
        apply(&[with(new_claim("raw", "shimai"), "/spec/volumeMode", "Block"), pod("alpha")]);
        assert_eq!(exec("raw", "blockdev --getsize64 /dev/data").trim().parse(), Ok(32 << 20));
        wait_for_statistics("raw", 32 << 20);
        grow("raw", "64Mi");
        exec("raw", "echo kept | dd of=/dev/data bs=1M seek=63 conv=fsync");
        kubectl("delete pod raw");
        apply(&[pod("bravo")]);
        assert_eq!(exec("raw", "dd if=/dev/data bs=1M skip=63 | head -n 1"), "kept\n");
    });
}

#[test]
fn xfs_grows_in_use_and_the_kubelet_reports_its_size() {
    scenario(|| {
        api::create_xfs_class();
        apply(&[with(new_claim("data", "xfs"), SIZE, "320Mi"), new_pod("user", "data", "alpha")]);
        exec("user", "grep ' /data xfs ' /proc/mounts; echo kept >/data/file");
        grow("data", "512Mi");
        let size: u64 = exec("user", "echo $(($(stat -f -c '%b * %S' /data)))").trim().parse().unwrap();
        assert!(size > 400 << 20, "{size}");
        assert_eq!(exec("user", "cat /data/file"), "kept\n");
        wait_for_statistics("data", size);
    });
}

#[test]
fn second_node_gets_an_attached_volume_only_after_its_release() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "alpha");
        apply(&[new_pod("second", "data", "bravo")]);
        wait_for_event("second", "FailedMount", "alpha");
        writer.assert_undisturbed();
        assert_eq!(api::pod("second")["status"]["phase"], "Pending");
        let records = exec(&writer.pod, "cat /data/records");
        kubectl("delete statefulset data");
        assert!(exec("second", "cat /data/records").starts_with(&records));
    });
}

#[test]
fn retained_volume_can_be_bound_again() {
    scenario(|| {
        let class = with(new_class("retain", Value::Null), "/reclaimPolicy", "Retain");
        apply(&[class, new_claim("first", "retain"), new_pod("first", "first", "alpha")]);
        exec("first", "echo kept >/data/file");
        let volume = bound_volume("first");
        kubectl("delete pod/first pvc/first");
        kubectl(&format!("wait pv/{volume} --for=jsonpath={{.status.phase}}=Released"));
        patch(&format!("pv/{volume}"), "/spec/claimRef", Value::Null);
        apply(&[
            with(new_claim("second", "retain"), "/spec/volumeName", &*volume),
            new_pod("second", "second", "bravo"),
        ]);
        assert_eq!(exec("second", "cat /data/file"), "kept\n");
        wait_until("the labels name the new claim", || daemons::volume(&volume).labels["kubernetes/claim"] == "second");
        patch(&format!("pv/{volume}"), "/spec/persistentVolumeReclaimPolicy", "Delete");
    });
}

#[test]
fn refused_claim_gets_an_event_with_the_cause() {
    scenario(|| {
        apply(&[
            new_class("misspelt", json!({ "replicas": "3" })),
            new_class("no-pool", json!({ "pool": "absent" })),
            new_class("five", json!({ "copies": "5" })),
            new_class("plain", Value::Null),
            new_claim("misspelt", "misspelt"),
            new_claim("no-pool", "no-pool"),
            new_claim("five", "five"),
            with(new_claim("shared", "plain"), "/spec/accessModes", json!(["ReadWriteMany"])),
            with(new_claim("huge", "plain"), SIZE, "15Ti"),
        ]);
        for (claim, cause) in [
            ("misspelt", "replicas"),
            ("no-pool", "absent"),
            ("five", "5"),
            ("shared", "ReadWriteMany"),
            ("huge", "free"),
        ] {
            wait_for_event(claim, "ProvisioningFailed", cause);
        }
        assert!(api::list(api::VOLUMES).is_empty());

        apply(&[new_claim("small", "plain")]);
        let volume = bound_volume("small");
        patch("pvc/small", SIZE, "15Ti");
        wait_for_event("small", "VolumeResizeFailed", "free");
        assert_eq!(daemons::volume(&volume).size, 32 << 20);
    });
}
