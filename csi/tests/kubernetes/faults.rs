//! Faults of the driver and of the control plane. `scenario` checks that none of them leaks a volume or a disk.

use serde_json::Value;

use crate::lab::api::{self, SIZE, apply, bound_volume, exec, kubectl, new_claim, new_class, new_pod, patch, with};
use crate::lab::machines::{NODES, cluster, kill_in_pods};
use crate::lab::writer::Writer;
use crate::lab::{self, daemons, scenario, wait_until};

fn kill_drivers() {
    kill_in_pods(&NODES, "shimai-csi --endpoint");
}

/// The gRPC tests kill the driver at exact points. This one adds the controllers and the kubelet's retries.
#[test]
fn driver_that_is_killed_at_each_step_leaks_and_deletes_nothing() {
    scenario(|| {
        let bystander = Writer::start("bystander", "shimai", "alpha");
        let kill_when = |step: &str, is_reached: &dyn Fn() -> bool| {
            wait_until(step, is_reached);
            kill_drivers();
        };
        api::create_xfs_class();
        apply(&[new_claim("data", "xfs"), new_pod("user", "data", "bravo")]);
        kill_when("the volume is in the catalog", &|| daemons::volumes().len() == 2);
        kill_when("the PersistentVolume exists", &|| api::list(api::VOLUMES).len() == 2);
        let volume = bound_volume("data");
        kill_when("the volume is attached", &|| daemons::volume(&volume).attachment.is_some());
        exec("user", "echo kept >/data/file");
        kubectl("delete pod user --wait=false");
        kill_when("the pod has stopped", &|| api::pod("user")["status"]["phase"] != "Running");
        kill_when("the volume is detached", &|| daemons::volume(&volume).attachment.is_none());
        patch("pvc/data", SIZE, "400Mi");
        kill_when("the volume has grown", &|| daemons::volume(&volume).size == 400 << 20);
        kubectl("wait pvc/data --for=condition=FileSystemResizePending --timeout=3m");
        apply(&[new_pod("reader", "data", "charlie")]);
        assert_eq!(exec("reader", "cat /data/file"), "kept\n");
        kubectl("delete pod/reader pvc/data --wait=false");
        kill_when("the claim is deleted", &|| api::claim("data").is_null());
        kill_when("the volume is deleted", &|| daemons::volumes().len() == 1);
        bystander.assert_undisturbed();
    });
}

#[test]
fn claims_that_are_deleted_during_creation_leave_nothing() {
    scenario(|| {
        apply(&[new_class("plain", Value::Null)]);
        for kills_drivers in [false, true] {
            apply(&Vec::from_iter((0..6).map(|index| new_claim(&format!("brief-{index}"), "plain"))));
            wait_until("the first volume is in the catalog", || !daemons::volumes().is_empty());
            if kills_drivers {
                kill_drivers();
            }
            kubectl("delete pvc --all");
            wait_until("the catalog is empty", || daemons::volumes().is_empty());
        }
    });
}

#[test]
fn writes_continue_without_the_api_server_also_when_a_copy_is_lost() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "alpha");
        cluster("stop_api");
        cluster("off charlie");
        for _ in 0..50 {
            writer.next_write();
        }
        cluster("start_api");
        cluster("boot charlie");
        lab::wait_until_healthy();
        writer.assert_undisturbed();
    });
}

#[test]
fn restored_etcd_gets_back_the_volumes_that_it_does_not_know() {
    scenario(|| {
        let writer = Writer::start("old", "shimai", "alpha");
        let class = with(new_class("noexec", Value::Null), "/mountOptions", vec!["noexec"]);
        apply(&[class, new_claim("deleted", "noexec")]);
        bound_volume("deleted");
        cluster("save_etcd");
        kubectl("delete pvc deleted");
        apply(&[new_claim("new", "noexec"), new_pod("new", "new", "bravo")]);
        exec("new", "echo kept >/data/file");
        let volume = bound_volume("new");

        cluster("restore_etcd");
        assert!(api::claim("new").is_null());
        api::wait_for_event(&volume, "VolumeRecovered", "default/new");
        let recovered = api::get(&format!("{}/{volume}", api::VOLUMES));
        assert_eq!(recovered["spec"]["persistentVolumeReclaimPolicy"], "Retain");
        patch(&format!("pv/{volume}"), "/spec/claimRef/uid", Value::Null);
        apply(&[with(new_claim("new", "noexec"), "/spec/volumeName", &*volume), new_pod("reader", "new", "charlie")]);
        assert_eq!(exec("reader", "cat /data/file"), "kept\n");
        let mount = exec("reader", "grep ' /data ' /proc/mounts");
        assert!(mount.contains(",noexec"), "{mount}");
        writer.assert_undisturbed();
        patch(&format!("pv/{volume}"), "/spec/persistentVolumeReclaimPolicy", "Delete");
    });
}
