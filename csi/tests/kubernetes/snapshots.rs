//! Snapshots and clones. Kubernetes' snapshot controller has no package, so the tests write its objects.

use serde_json::json;

use crate::lab::api::{self, SIZE, apply, bound_volume, exec, kubectl, new_claim, new_pod, patch, with};
use crate::lab::{scenario, wait_until};

const VERSION: &str = "snapshot.storage.k8s.io/v1";

/// Creates a VolumeSnapshot and its content, and waits until the driver has taken the snapshot.
fn take_snapshot(name: &str, claim: &str) {
    apply(&[json!({
        "apiVersion": VERSION, "kind": "VolumeSnapshot", "metadata": { "name": name },
        "spec": { "volumeSnapshotClassName": "shimai", "source": { "persistentVolumeClaimName": claim } },
    })]);
    let snapshot = api::get(&format!("/apis/{VERSION}/namespaces/default/volumesnapshots/{name}"));
    apply(&[json!({
        "apiVersion": VERSION, "kind": "VolumeSnapshotContent",
        "metadata": { "name": name, "finalizers": ["snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection"] },
        "spec": {
            "driver": "csi.shimai", "deletionPolicy": "Delete", "volumeSnapshotClassName": "shimai",
            "source": { "volumeHandle": bound_volume(claim) },
            "volumeSnapshotRef": { "name": name, "namespace": "default", "uid": snapshot["metadata"]["uid"] },
        },
    })]);
    wait_until("the snapshot is ready", || {
        api::get(&format!("/apis/{VERSION}/volumesnapshotcontents/{name}"))["status"]["readyToUse"] == true
    });
    let status = json!({ "boundVolumeSnapshotContentName": name, "readyToUse": true });
    patch(&format!("volumesnapshot/{name} --subresource=status"), "/status", status);
}

#[test]
fn snapshot_has_unsynced_files_and_outlives_its_claim() {
    scenario(|| {
        apply(&[new_claim("source", "shimai"), new_pod("source", "source", "alpha")]);
        exec("source", "echo before >/data/file");
        take_snapshot("monday", "source");
        exec("source", "echo after >/data/file");
        kubectl("delete pod/source pvc/source");
        wait_until("the PersistentVolume is deleted", || api::list(api::VOLUMES).is_empty());

        let source = json!({ "apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "monday" });
        apply(&[
            with(new_claim("restored", "shimai"), "/spec/dataSource", source),
            new_pod("restored", "restored", "bravo"),
        ]);
        assert_eq!(exec("restored", "cat /data/file"), "before\n");
        kubectl(
            "annotate volumesnapshotcontent/monday snapshot.storage.kubernetes.io/volumesnapshot-being-deleted=yes",
        );
        kubectl("delete volumesnapshotcontent/monday");
    });
}

#[test]
fn larger_clone_of_a_mounted_claim_is_independent() {
    scenario(|| {
        api::create_xfs_class();
        apply(&[new_claim("source", "xfs"), new_pod("source", "source", "alpha")]);
        exec("source", "echo source >/data/file");
        let source = json!({ "kind": "PersistentVolumeClaim", "name": "source" });
        let clone = with(new_claim("clone", "xfs"), "/spec/dataSource", source);
        apply(&[with(clone, SIZE, "512Mi"), new_pod("clone", "clone", "alpha")]);
        assert_eq!(
            exec("clone", "echo clone >>/data/file; fallocate -l 350000000 /data/large; cat /data/file"),
            "source\nclone\n"
        );
        assert_eq!(exec("source", "cat /data/file"), "source\n");
    });
}
