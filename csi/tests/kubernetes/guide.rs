//! The guide's PostgreSQL, with its manifest and commands. Every installation of the chart uses the guide's first block.

use crate::lab::machines::{cluster, directory};
use crate::lab::{api, guide, scenario, wait_until};

#[test]
fn postgresql_survives_its_node() {
    scenario(|| {
        let image = "target/kubernetes/cluster/memory/postgres.tar";
        cluster(&format!("on control csi/tests/kubernetes/tools/build-postgres-image {image}"));
        cluster(&format!("load {image}"));
        api::kubectl("delete secret postgres --ignore-not-found");
        std::fs::write(directory().join("postgres.yaml"), guide::blocks("Run PostgreSQL", "yaml")).unwrap();
        guide::run("Run PostgreSQL");

        let node = api::text(&api::pod("postgres-0")["spec"]["nodeName"]);
        cluster(&format!("off {node}"));
        wait_until("the pod is on another node", || {
            api::pod("postgres-0")["spec"]["nodeName"].as_str().is_some_and(|it| it != node)
        });
        let output = guide::run("Lose a node");
        assert!(output.lines().any(|line| line.trim() == "1000"), "{output}");
    });
}
