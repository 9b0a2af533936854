//! Upgrades from the chart and the image of each release, which `cargo xtask full kubernetes` builds from its commit.

use serde_json::json;

use crate::lab::api::{self, SIZE, apply, bound_volume, exec, helm, kubectl, new_claim, new_class, new_pod, with};
use crate::lab::machines::{cluster, root};
use crate::lab::writer::Writer;
use crate::lab::{self, daemons, wait_until};

fn wait_for_version(version: &str) {
    wait_until(&format!("the chart's pods run {version}"), || {
        let pods = api::list("/api/v1/namespaces/shimai/pods?labelSelector=app.kubernetes.io/component!=guard");
        pods.iter().all(|pod| api::text(&pod["spec"]["containers"][0]["image"]).ends_with(version))
    });
    for (set, program) in [("shimai-daemon", "shimaid"), ("shimai-csi", "shimai-csi")] {
        let reported = kubectl(&format!("exec --namespace=shimai daemonset/{set} -- {program} --version"));
        assert!(reported.contains(version), "{reported}");
    }
}

#[test]
fn upgrade_from_0_5_0_keeps_its_claims() {
    lab::first_scenario_of_cluster(|| upgrade_from("0.5.0"));
}

fn upgrade_from(version: &str) {
    let release = format!("target/kubernetes/release-{version}");
    assert!(root().join(&release).exists(), "{release} is missing; run `cargo xtask full kubernetes`");
    cluster(&format!("load {release}/shimai-kubernetes.tar"));
    kubectl("create namespace shimai");
    kubectl("label namespace shimai pod-security.kubernetes.io/enforce=privileged");
    helm(&format!("install shimai {release}/shimai-chart.tgz"));
    lab::wait_until_healthy();
    wait_for_version(version);

    for (name, copies) in [("local-one", "1"), ("local-two", "2")] {
        apply(&[with(new_class(name, json!({ "copies": copies })), "/volumeBindingMode", "WaitForFirstConsumer")]);
    }
    apply(&[new_claim("idle", "shimai"), new_pod("first", "idle", "alpha")]);
    let writers = [("one", "local-one", "alpha"), ("two", "local-two", "bravo"), ("three", "shimai", "charlie")]
        .map(|(name, class, node)| Writer::start(name, class, node));
    exec("first", "echo kept >/data/file");
    kubectl("delete pod first");
    let state = || (daemons::leader().identity, ["idle", "one", "two", "three"].map(bound_volume));
    let before = state();

    // With this option, the templates get none of the newer values.
    helm("upgrade shimai target/dist/shimai-chart.tgz --reuse-values --dry-run=server");
    helm("upgrade shimai target/dist/shimai-chart.tgz");
    lab::wait_until_healthy();
    wait_for_version(env!("CARGO_PKG_VERSION"));

    assert_eq!(state(), before);
    for writer in &writers {
        writer.assert_nothing_lost();
    }
    let source = json!({ "kind": "PersistentVolumeClaim", "name": "idle" });
    apply(&[with(new_claim("clone", "shimai"), "/spec/dataSource", source)]);
    for name in ["clone", "idle"] {
        apply(&[new_pod(name, name, "bravo")]);
        assert_eq!(exec(name, "cat /data/file"), "kept\n");
    }
    kubectl("delete pod idle");
    api::patch("pvc/idle", SIZE, "64Mi");
    wait_until("the volume has grown", || daemons::volume(&bound_volume("idle")).size == 64 << 20);
}
