//! The guide's PostgreSQL, with its manifest and commands. Every installation of the chart uses the guide's first block.

use crate::lab::machines::cluster;
use crate::lab::postgres::{CLAIM, Postgres};
use crate::lab::{api, daemons, guide, scenario, wait_until};

#[test]
fn postgresql_survives_its_node() {
    scenario(|| {
        let database = Postgres::start();
        assert_eq!(daemons::volume(&api::bound_volume(CLAIM)).copies.len(), 3);
        let node = database.node();
        cluster(&format!("off {node}"));
        wait_until("the pod is on another node", || database.node() != node);
        let output = guide::run("Lose a node");
        assert!(output.lines().any(|line| line.trim() == "1000"), "{output}");

        database.while_writing(|| {
            cluster(&format!("boot {node}"));
            crate::lab::wait_until_healthy();
        });
        database.commit_rows();
        database.assert_nothing_lost();
    });
}
