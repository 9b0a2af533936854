//! Restarts of the chart's pods.
//!
//! The nodes have only FUSE devices, which fail with their daemon. `tests/cluster/ecosystem/local_devices` shows on an emulated
//! kernel that ublk and NBD devices continue.

use serde_json::json;

use crate::lab::api::{apply, bound_volume, helm, kubectl, new_class, wait_for_event};
use crate::lab::machines::{cluster, kill_in_pods};
use crate::lab::writer::Writer;
use crate::lab::{self, daemons, restart, scenario};

#[test]
fn restart_of_the_driver_or_of_a_secondarys_daemon_causes_no_error() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "alpha");
        for (component, node) in [("driver", "alpha"), ("daemon", "bravo"), ("daemon", "charlie")] {
            restart(component, node);
            writer.assert_undisturbed();
        }
    });
}

#[test]
fn pod_whose_device_has_failed_is_restarted() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "alpha");
        let faults: [fn(&str); 3] = [
            |node| kill_in_pods(&[node], "nbdfuse"),
            |node| restart("daemon", node),
            |node| kill_in_pods(&[node], "shimaid --pod-mode"),
        ];
        for fault in faults {
            let last = writer.next_write();
            fault(&last.node);
            writer.write_after_restart(&last);
            lab::wait_until_healthy();
            writer.assert_nothing_lost();
        }
        wait_for_event(&writer.pod, "DeviceFailed", "has failed");
    });
}

#[test]
fn upgrade_replaces_all_daemons_under_load_and_adds_a_pool() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", "alpha");
        kubectl("annotate --namespace=shimai daemonset shimai-daemon csi.shimai/unused-directories-");
        lab::upgrade("--set pools[0].name=fast,pools[0].directory=/var/lib/shimai/pools/fast,pools[0].thin=true");
        writer.assert_nothing_lost();
        apply(&[new_class("fast", json!({ "pool": "fast" }))]);
        Writer::start("fast", "fast", "bravo").assert_undisturbed();
        assert_eq!(daemons::volume(&bound_volume("fast")).pool, "fast");

        let without_pool =
            ["helm", "--namespace=shimai", "upgrade", "shimai", "target/dist/shimai-chart.tgz", "--reset-values"];
        let refusal = lab::machines::try_cluster(&without_pool, "").unwrap_err();
        assert!(refusal.to_string().contains("would lose the pool"), "{refusal}");
        let annotation = "csi.shimai/unused-directories=/var/lib/shimai/pools/fast";
        kubectl(&format!("annotate --namespace=shimai daemonset shimai-daemon {annotation}"));
    });
}

/// The hook's pod first goes to the dead node, which is still ready, and must then leave it.
#[test]
fn upgrade_ends_although_the_scheduler_prefers_a_dead_node() {
    scenario(|| {
        kubectl("taint nodes alpha bravo busy:PreferNoSchedule");
        cluster("off charlie");
        helm("upgrade shimai target/dist/shimai-chart.tgz --timeout=4m");
        kubectl("taint nodes alpha bravo busy-");
    });
}
