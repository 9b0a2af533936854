//! Nodes whose pods request all the CPU that the chart leaves, and use as much as they get.
//!
//! Each node claims all CPUs of the machine, so a daemon gets at most a third of its request. The scenario therefore needs
//! optimized daemons, and a machine without other work.

use serde_json::{Value, json};

use crate::lab::api::{self, apply, bound_volume, kubectl, new_claim, new_class, text};
use crate::lab::machines::{NODES, cluster};
use crate::lab::writer::Writer;
use crate::lab::{self, daemons, scenario, wait_for};

/// A CPU quantity, or 0 if there is none.
fn millicores(quantity: &Value) -> u32 {
    let quantity = quantity.as_str().unwrap_or("0");
    quantity.strip_suffix('m').map_or_else(|| format!("{quantity}000").parse(), str::parse).unwrap()
}

fn busy_pod(node: &str) -> Value {
    let all = millicores(&api::get(&format!("{}/{node}", api::NODES))["status"]["allocatable"]["cpu"]);
    let pods = api::list(&format!("/api/v1/pods?fieldSelector=spec.nodeName={node}"));
    let containers = pods.iter().flat_map(|pod| pod["spec"]["containers"].as_array().unwrap());
    let requested: u32 = containers.map(|it| millicores(&it["resources"]["requests"]["cpu"])).sum();
    // The load ends by itself if a failed scenario leaves it.
    let script = "for _ in $(seq $(($(nproc) * 4))); do while :; do :; done & done; sleep 600";
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": format!("busy-{node}") },
        "spec": {
            "nodeName": node, "restartPolicy": "Never", "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "main", "image": "localhost/busybox:test", "command": ["sh", "-c", script],
                "resources": { "requests": { "cpu": format!("{}m", all - requested) } },
            }],
        },
    })
}

/// The id of a volume's promotion on a node. A device continues only under the same id.
fn promotion(node: &str, volume: &str) -> String {
    cluster(&format!("on {node} grep -o \"promotion\":[0-9]* /run/shimai/resume/{volume}"))
}

#[test]
fn busy_nodes_keep_their_leases_and_volumes_while_kubelets_and_a_daemon_restart() {
    scenario(|| {
        // FUSE devices fail with their daemon, so the daemon that restarts is the Primary of a volume without a pod.
        apply(&[new_class("three", json!({ "copies": "3" })), new_claim("idle", "three")]);
        let idle = bound_volume("idle");
        let primary = wait_for("a Primary", || daemons::volume(&idle).primary);
        let writer = Writer::start("data", "shimai", NODES.iter().find(|it| **it != primary).unwrap());
        lab::wait_until_healthy();
        let before = promotion(&primary, &idle);

        let pods = NODES.map(busy_pod);
        let names = pods.each_ref().map(|pod| text(&pod["metadata"]["name"]));
        apply(&pods);
        names.iter().for_each(|name| api::wait_until_running(name));
        cluster("restart_kubelets");
        lab::restart("daemon", &primary);
        for _ in 0..20 {
            writer.next_write();
        }
        assert!(names.iter().all(|name| api::pod(name)["status"]["phase"] == "Running"), "the load has ended");
        kubectl(&format!("delete pods {}", names.join(" ")));

        assert_eq!(promotion(&primary, &idle), before);
        writer.assert_undisturbed();
    });
}
