//! Members whose addresses change, and clusters with fewer than three nodes.

use serde_json::json;

use crate::lab::api::{apply, bound_volume, exec, helm, kubectl, list, new_claim, new_class, new_pod, wait_for_event};
use crate::lab::machines::{NODES, cluster, directory};
use crate::lab::writer::Writer;
use crate::lab::{self, daemons, scenario, wait_until};

fn wait_for_addresses(network: &str) {
    wait_until(&format!("all members are reached in {network}"), || {
        daemons::leader().members.iter().flat_map(|it| &it.addresses).all(|address| address.starts_with(network))
    });
    lab::wait_until_healthy();
}

#[test]
fn members_follow_new_addresses_in_use_and_after_all_have_lost_the_old_ones() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "alpha");
        for (number, node) in (1..).zip(NODES) {
            cluster(&format!("on {node} ip address replace 10.0.1.{number}/24 dev eth0"));
        }
        for (number, node) in (1..).zip(NODES) {
            kubectl(&format!("annotate node {node} csi.shimai/address=10.0.1.{number}"));
        }
        wait_for_addresses("10.0.1.");
        writer.assert_undisturbed();

        for node in NODES {
            cluster(&format!("off {node}"));
        }
        kubectl("annotate nodes --all csi.shimai/address-");
        for node in NODES {
            cluster(&format!("boot {node}"));
        }
        wait_for_addresses("10.0.0.");
        writer.assert_nothing_lost();
    });
}

#[test]
fn cluster_grows_from_one_node_and_says_what_it_lacks() {
    scenario(|| {
        helm("uninstall shimai");
        wait_until("the chart's pods are gone", || list("/api/v1/namespaces/shimai/pods").is_empty());
        kubectl("delete configmap shimai-cluster --namespace=shimai");
        for node in NODES {
            std::fs::remove_dir_all(directory().join(node).join("lib/shimai")).unwrap();
        }
        kubectl("label nodes --all storage-");
        kubectl("label node alpha storage=shimai");
        helm("install shimai target/dist/shimai-chart.tgz --set nodeSelector.storage=shimai");
        for (name, copies) in [("one", "1"), ("two", "2"), ("three", "3")] {
            apply(&[new_class(name, json!({ "copies": copies })), new_claim(name, name)]);
        }
        apply(&[new_pod("one", "one", "alpha")]);
        exec("one", "echo kept >/data/file");
        wait_until("the cluster warns of its size", || kubectl("events --namespace=shimai").contains("TooFewNodes"));

        for (claim, node) in [("two", "bravo"), ("three", "charlie")] {
            wait_for_event(claim, "ProvisioningFailed", "node");
            kubectl(&format!("label node {node} storage=shimai"));
            bound_volume(claim);
        }
        assert_eq!(exec("one", "sync && cat /data/file"), "kept\n");
    });
}
