//! The distribution of copies and Primaries over the nodes.

use super::*;
use crate::configuration::Role;
use crate::scheduler::{effective, schedule};

const NAMES: [&str; 6] = ["v0", "v1", "v2", "v3", "v4", "v5"];

fn with_volumes(copies: usize) -> Cluster {
    let mut cluster = Cluster::new();
    for (number, name) in NAMES.into_iter().enumerate() {
        let request = NewVolume { copies: Some(copies), vip: Some(format!("192.0.2.1{number}")), ..request(name) };
        cluster.plan(&request, Origin::Blank { size: MIB }).unwrap();
        cluster.settle(name);
    }
    cluster
}

/// The planned Primary of each volume.
fn primaries(Cluster { state, .. }: &Cluster) -> String {
    let plan = schedule(&effective::configuration(state), &effective::status(state, true), Timestamp(1));
    let promoted = |name| plan.placements.iter().find(|it| it.service == name && it.after.role == Role::Promoted);
    NAMES.map(|name| promoted(name).unwrap().after.nodes.concat()).concat()
}

fn serve(cluster: &mut Cluster, nodes: &str) {
    NAMES.into_iter().zip(nodes.chars()).for_each(|(name, node)| assert!(cluster.grant(name, &node.to_string())));
}

#[test]
fn primaries_spread_at_the_first_start_at_a_failover_and_at_a_cold_start() {
    assert_eq!(primaries(&with_volumes(2)), "acbacb");
    let mut cluster = with_volumes(3);
    assert_eq!(primaries(&cluster), "abcabc");
    serve(&mut cluster, "aaaaaa");
    assert_eq!(primaries(&cluster), "aaaaaa", "a Primary stays");
    cluster.lose("a");
    assert_eq!(primaries(&cluster), "bcbcbc");
    NODES.into_iter().for_each(|node| cluster.start(node));
    assert_eq!(primaries(&cluster), "abcabc");
}

#[test]
fn interrupted_plan_chooses_the_same_primaries_again() {
    let mut cluster = with_volumes(3);
    for (name, node) in [("v3", "a"), ("v4", "b"), ("v2", "c")] {
        assert!(cluster.grant(name, node));
        assert_eq!(primaries(&cluster), "abcabc");
    }
}

#[test]
fn constraints_and_services_of_an_operator_decide_as_in_pacemaker() {
    for commands in [
        "constraint location add likes v1-clone a 1 role=Promoted",
        "resource create db Dummy --with v1-ip",
        "resource create one mount volume=v0 directory=/a --group db\nresource create two mount volume=v1 directory=/b --group db",
    ] {
        let mut cluster = with_volumes(3);
        cluster.configure(commands);
        // Pacemaker numbers running instances in the order of their nodes, and promotes the first.
        NODES.into_iter().for_each(|node| cluster.report_success(node, "start"));
        for status in cluster.state.status.nodes.values_mut() {
            status.history = NAMES.map(|name| (name.to_owned(), status.history["data"].clone())).into();
        }
        assert_eq!(primaries(&cluster), "aabcbc", "{commands}");
    }
}

#[test]
fn concurrent_creations_fill_thin_pools_in_proportion_to_their_free_space() {
    let mut cluster = Cluster::new();
    for (offer, gib) in cluster.offers.values_mut().zip([300, 200, 100]) {
        (offer.usage.free, offer.usage.is_thin) = (gib << 30, true);
    }
    for name in NAMES {
        cluster.plan(&NewVolume { copies: Some(1), ..request(name) }, Origin::Blank { size: MIB }).unwrap();
    }
    assert_eq!(NODES.map(|node| volumes_of(&cluster.state, node).len()), [3, 2, 1]);
}
