//! Nodes that lose power, are cut off, or are drained.

use serde_json::json;

use crate::lab::api::{self, apply, bound_volume, kubectl, new_claim, new_class, new_pod, wait_for_event, with};
use crate::lab::machines::{cluster, try_cluster};
use crate::lab::writer::Writer;
use crate::lab::{self, daemons, scenario, wait_until};

const TAINT: &str = "csi.shimai/lost";

fn has_taint(node: &str, key: &str) -> bool {
    api::taints(node).iter().any(|it| it == key)
}

#[test]
fn pods_of_a_dead_leader_move_with_two_and_three_copies() {
    scenario(|| {
        let node = daemons::leader().node;
        kubectl(&format!(
            r#"patch --namespace=shimai lease shimai-controllers --patch={{"spec":{{"holderIdentity":"{node}"}}}}"#
        ));
        apply(&[with(new_class("local-two", json!({ "copies": "2" })), "/volumeBindingMode", "WaitForFirstConsumer")]);
        let writers = [Writer::start("two", "local-two", &node), Writer::start("three", "shimai", &node)];
        let last = writers.each_ref().map(Writer::next_write);
        cluster(&format!("off {node}"));
        for (writer, last) in writers.iter().zip(&last) {
            assert_ne!(writer.write_after_restart(last).node, node);
            wait_for_event(&writer.pod, "NodeLost", "was deleted");
            writer.assert_nothing_lost();
        }
        assert!(has_taint(&node, TAINT));

        // A claim of the chart's class must not wait for the third node.
        Writer::start("new", "shimai", &writers[0].next_write().node).assert_undisturbed();
    });
}

#[test]
fn cut_off_pod_gets_errors_and_its_node_is_usable_after_it_returns() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "bravo");
        let last = writer.next_write();
        cluster("link bravo down");
        let moved = writer.write_after_restart(&last);
        assert_ne!(moved.node, "bravo");
        writer.wait_for_error();
        cluster("link bravo up");
        lab::wait_until_healthy();
        kubectl("delete pod data-0");
        assert_eq!(writer.write_after_restart(&moved).node, "bravo");
        writer.assert_nothing_lost();
    });
}

#[test]
fn new_pod_avoids_a_node_whose_copy_is_resyncing() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "bravo");
        let last = writer.next_write();
        let volume = bound_volume("data");
        let set_rate = |rate| {
            kubectl(&format!(
                "exec --namespace=shimai daemonset/shimai-csi -- shimai volume set {volume} c-max-rate={rate}"
            ))
        };
        set_rate("250k");
        cluster("link bravo down");
        let moved = writer.write_after_restart(&last);
        api::exec("data-0", "dd if=/dev/urandom of=/data/large bs=1M count=16 conv=fsync");
        cluster("link bravo up");
        wait_until("bravo is back and resyncs", || api::taints("bravo") == ["csi.shimai/resyncing"]);
        kubectl("delete pod data-0");
        assert_ne!(writer.write_after_restart(&moved).node, "bravo");
        set_rate("100M");
        lab::wait_until_healthy();
        writer.assert_nothing_lost();
    });
}

#[test]
fn pod_that_has_opted_out_or_has_no_controller_waits_for_its_node() {
    scenario(|| {
        apply(&[new_claim("bare", "shimai"), new_pod("bare", "bare", "charlie")]);
        let writer = Writer::start("data", "shimai", "charlie");
        api::wait_until_running("bare");
        kubectl("annotate pvc/data csi.shimai/node-loss=ignore");
        let uids = || ["data-0", "bare"].map(|name| api::pod(name)["metadata"]["uid"].take());
        let last = writer.next_write();
        let before = uids();
        cluster("off charlie");
        wait_for_event("data-0", "NodeLost", "csi.shimai/node-loss");
        wait_for_event("bare", "NodeLost", "no controller");
        assert_eq!(uids(), before);
        cluster("boot charlie");
        assert_eq!(writer.write_after_restart(&last).node, "charlie");
        writer.assert_nothing_lost();
    });
}

#[test]
fn no_pod_moves_if_the_chart_turns_that_off() {
    scenario(|| {
        lab::upgrade("--set nodeLoss.enabled=false");
        let writer = Writer::start("data", "shimai", "alpha");
        let last = writer.next_write();
        let before = api::pod("data-0");
        cluster("off alpha");
        wait_until("Kubernetes notices the loss", || has_taint("alpha", "node.kubernetes.io/unreachable"));
        assert_eq!(api::pod("data-0")["metadata"]["uid"], before["metadata"]["uid"]);
        assert!(!has_taint("alpha", TAINT));
        kubectl("delete pod data-0 --force");
        writer.write_after_restart(&last);
        writer.assert_nothing_lost();
    });
}

#[test]
fn drain_waits_while_a_volume_needs_the_node() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "alpha");
        kubectl(
            "wait --namespace=shimai --for=condition=Ready --timeout=2m pod/shimai-guard-alpha pod/shimai-guard-bravo",
        );
        let last = writer.next_write();
        kubectl("drain alpha --ignore-daemonsets");
        assert_ne!(writer.write_after_restart(&last).node, "alpha");

        let refusal =
            try_cluster(&["kubectl", "drain", "bravo", "--ignore-daemonsets", "--timeout=12s"], "").unwrap_err();
        assert!(refusal.to_string().contains("disruption budget"), "{refusal}");
        wait_for_event("bravo", "DrainBlocked", &bound_volume("data"));
        kubectl("uncordon alpha");
        kubectl("drain bravo --ignore-daemonsets");
        writer.assert_nothing_lost();
    });
}
