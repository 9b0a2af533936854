//! All nodes are replaced in turn, as by the upgrade of a node group.

use crate::lab::api::{bound_volume, kubectl};
use crate::lab::machines::{cluster, running_nodes};
use crate::lab::postgres::{CLAIM, Postgres};
use crate::lab::{self, daemons, wait_until};

fn add(node: &str) {
    cluster(&format!("boot {node}"));
    lab::wait_until_healthy();
}

fn delete(node: &str) {
    cluster(&format!("off {node}"));
    kubectl(&format!("delete node {node}"));
}

fn nodes_in_sync(volume: &str) -> Vec<String> {
    let copies = daemons::volume(volume).copies.into_iter();
    let mut nodes: Vec<_> = copies.filter(|copy| copy.is_in_sync).map(|copy| copy.node).collect();
    nodes.sort();
    nodes
}

#[test]
fn postgresql_keeps_its_rows_while_all_nodes_are_replaced_and_one_address_is_reused() {
    lab::last_scenario_of_cluster(|| {
        lab::upgrade("--set removeDeletedNodesAfterSeconds=1");
        let database = Postgres::start();
        let volume = bound_volume(CLAIM);
        let identity = daemons::leader().identity;
        let mut old_nodes = running_nodes();
        let mut replace = |steps: &dyn Fn(&str)| {
            // The database's node goes first.
            let host = database.node();
            steps(old_nodes.remove(old_nodes.iter().position(|it| *it == host).unwrap_or(0)));
            wait_until("the running nodes have the copies", || nodes_in_sync(&volume) == running_nodes());
            lab::wait_until_healthy();
            database.commit_rows();
            database.assert_nothing_lost();
        };
        database.while_writing(|| {
            replace(&|old| {
                delete(old);
                cluster(&format!("boot delta {old}"));
            });
            replace(&|old| {
                add("echo");
                kubectl(&format!("drain {old} --ignore-daemonsets"));
                delete(old);
            });
            replace(&|old| {
                add("foxtrot");
                kubectl(&format!("annotate node {old} csi.shimai/evacuate=true"));
                kubectl(&format!("drain {old} --ignore-daemonsets"));
                assert_eq!(nodes_in_sync(&volume), ["delta", "echo", "foxtrot"]);
                delete(old);
            });
        });
        assert_eq!(daemons::leader().identity, identity);

        // On another node, the rows come from another copy and from no cache.
        kubectl(&format!("drain {} --ignore-daemonsets", database.node()));
        database.assert_nothing_lost();
    });
}
