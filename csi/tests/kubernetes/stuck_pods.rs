//! Pods that need the driver's help to start: behind a dead kubelet or an aborted file system, or with a single copy.

use serde_json::json;

use crate::lab::api::{apply, bound_volume, exec, kubectl, list, new_claim, new_class, new_pod, wait_for_event, with};
use crate::lab::machines::{cluster, try_cluster};
use crate::lab::writer::Writer;
use crate::lab::{daemons, scenario, wait_until};

#[test]
fn dead_kubelet_loses_its_volume_when_its_pod_is_deleted_by_force() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "bravo");
        let last = writer.next_write();
        cluster("stop bravo kubelet");
        wait_for_event(&writer.pod, "VolumeStranded", "bravo");
        writer.next_write();
        kubectl("cordon bravo");
        kubectl("delete pod data-0 --force");
        wait_for_event(&bound_volume("data"), "ForcedDetach", "bravo");
        assert_ne!(writer.write_after_restart(&last).node, "bravo");
        writer.assert_nothing_lost();
        // The next scenario boots the node, with its kubelet.
        cluster("off bravo");
    });
}

#[test]
fn volume_is_released_after_a_kubelet_restart_has_interrupted_its_unstaging() {
    scenario(|| {
        apply(&[new_claim("data", "shimai"), new_pod("first", "data", "bravo")]);
        exec("first", "echo kept >/data/file");
        // The working directory of this process makes the unmount fail.
        let hold = "cd $(findmnt -rno TARGET | grep /globalmount$) && touch held && exec sleep infinity";
        try_cluster(&["start", "bravo", "sh", "-c", hold], "").unwrap();
        wait_until("the mount is busy", || exec("first", "ls /data").contains("held"));
        kubectl("delete pod first");
        cluster("restart_kubelets");
        wait_for_event("bravo", "VolumeReleaseFailed", "busy");
        cluster("stop bravo sh");
        apply(&[new_pod("second", "data", "alpha")]);
        assert_eq!(exec("second", "cat /data/file"), "kept\n");
    });
}

#[test]
fn pod_with_a_single_copy_restarts_on_its_node_after_ext4_aborts() {
    scenario(|| {
        apply(&[with(new_class("local-one", json!({ "copies": "1" })), "/volumeBindingMode", "WaitForFirstConsumer")]);
        // The scheduler could otherwise decide when only one node has its capacity.
        wait_until("each node has a capacity", || {
            let all = list("/apis/storage.k8s.io/v1/csistoragecapacities");
            all.iter().filter(|it| it["storageClassName"] == "local-one").count() == 3
        });
        let writer = Writer::start("data", "local-one", "bravo");
        let last = writer.next_write();
        let volume = bound_volume("data");
        assert_eq!(daemons::volume(&volume).copies[0].node, "bravo");
        let abort = "findmnt -rno TARGET | grep /globalmount$ | xargs mount -o remount,abort || :";
        try_cluster(&["on", "bravo", "sh", "-c", abort], "").unwrap();
        wait_for_event(&writer.pod, "FileSystemAborted", &volume);
        writer.write_after_restart(&last);
        writer.assert_nothing_lost();
    });
}
