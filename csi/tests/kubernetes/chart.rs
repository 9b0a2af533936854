//! The chart: permissions, reinstallation, and nodes that come and go.

use serde_json::json;

use crate::lab::api::{apply, bound_volume, exec, helm, kubectl, list, new_claim, new_class, new_pod};
use crate::lab::machines::{SPARE_NODE, cluster, directory, disks, running_nodes, try_cluster};
use crate::lab::writer::Writer;
use crate::lab::{self, daemons, scenario, wait_until};

#[test]
fn driver_has_few_permissions_and_no_machine_has_a_route_out() {
    scenario(|| {
        for (request, is_allowed) in [
            ("get secret/shimai-join --namespace=shimai", true),
            ("list secrets --namespace=shimai", false),
            ("get secrets", false),
            ("create pods", false),
            ("create pods --subresource=exec --namespace=shimai", false),
            ("delete persistentvolumeclaims", false),
            ("delete nodes", false),
            ("create clusterrolebindings", false),
        ] {
            let command = format!("kubectl auth can-i --as=system:serviceaccount:shimai:shimai-csi {request}");
            match try_cluster(&Vec::from_iter(command.split(' ')), "") {
                Ok(_) => assert!(is_allowed, "the driver may {request}"),
                Err(error) => assert!(!is_allowed && error.to_string().contains(": no\n"), "{error}"),
            }
        }
        for machine in running_nodes().into_iter().chain(["control"]) {
            assert!(!cluster(&format!("on {machine} ip route show table all")).contains("default"), "{machine}");
        }
    });
}

#[test]
fn upgrade_that_changes_the_storage_class_is_refused_with_the_next_command() {
    scenario(|| {
        for value in ["copies=2", "reclaimPolicy=Retain", "parameters.rebuild-after=1h"] {
            let command = format!(
                "helm --namespace=shimai upgrade shimai target/dist/shimai-chart.tgz --set storageClass.{value}"
            );
            let error = try_cluster(&Vec::from_iter(command.split(' ')), "").unwrap_err();
            assert!(error.to_string().contains("kubectl delete storageclass shimai"), "{error}");
        }
    });
}

#[test]
fn reinstallation_finds_the_data_even_without_the_namespace() {
    scenario(|| {
        apply(&[new_claim("data", "shimai"), new_pod("first", "data", "alpha")]);
        exec("first", "echo kept >/data/file");
        kubectl("delete pod first");
        let identity = daemons::leader().identity;
        let before = disks();
        for deletes_namespace in [false, true] {
            wait_until("the volume is detached", || daemons::leader().attachments.is_empty());
            helm("uninstall shimai");
            wait_until("the chart's pods are gone", || list("/api/v1/namespaces/shimai/pods").is_empty());
            if deletes_namespace {
                kubectl("delete namespace shimai");
            }
            assert_eq!(disks(), before);
            lab::install();
            assert_eq!(daemons::leader().identity, identity);
            apply(&[new_pod("second", "data", "bravo")]);
            assert_eq!(exec("second", "cat /data/file"), "kept\n");
            kubectl("delete pod second");
        }
    });
}

#[test]
fn new_node_joins_serves_a_volume_without_a_copy_and_leaves_when_deleted() {
    scenario(|| {
        lab::upgrade("--set removeDeletedNodesAfterSeconds=1");
        apply(&[new_class("three", json!({ "copies": "3" })), new_claim("data", "three")]);
        let volume = bound_volume("data");
        cluster(&format!("boot {SPARE_NODE}"));
        lab::wait_until_healthy();
        kubectl(&format!("label node {SPARE_NODE} topology.kubernetes.io/zone=east"));
        let member = || daemons::leader().members.into_iter().find(|it| it.name == SPARE_NODE);
        wait_until("the member has its zone", || {
            member().unwrap().attributes.get("zone").is_some_and(|it| it == "east")
        });

        let writer = Writer::start("data", "three", SPARE_NODE);
        assert_eq!(daemons::volume(&volume).diskless_hosts[0].node, SPARE_NODE);
        let last = writer.next_write();
        cluster(&format!("off {SPARE_NODE}"));
        writer.write_after_restart(&last);
        kubectl(&format!("delete node {SPARE_NODE}"));
        wait_until("the member is removed", || member().is_none());
        writer.assert_nothing_lost();
        std::fs::remove_dir_all(directory().join(SPARE_NODE).join("lib/shimai")).unwrap();
    });
}

#[test]
fn node_that_has_lost_its_state_rejoins_and_gets_its_copy_back() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "bravo");
        let identity = daemons::leader().identity;
        let before = disks().len();
        cluster("off alpha");
        std::fs::remove_dir_all(directory().join("alpha/lib/shimai")).unwrap();
        cluster("boot alpha");
        wait_until("alpha has a disk again", || disks().len() == before);
        lab::wait_until_healthy();
        assert_eq!(daemons::view_of("alpha").unwrap().identity, identity);
        writer.assert_undisturbed();
    });
}
