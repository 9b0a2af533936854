//! The nodes that new copies and clones get.

use super::copies::{assert_refused, on};
use super::*;

/// `data` with three copies, on six nodes in the zones x (a, b), y (c, d) and z (e, f).
fn zoned(offline: &[&str]) -> Cluster {
    let nodes = ["a", "b", "c", "d", "e", "f"];
    let mut cluster = Cluster::of(&nodes);
    for (node, zone) in nodes.into_iter().zip("xxyyzz".chars()) {
        cluster.configure(&format!("node attribute {node} zone={zone}"));
    }
    ["a", "b"].into_iter().for_each(|node| cluster.offers.get_mut(node).unwrap().usage.free *= 2);
    offline.iter().for_each(|node| cluster.lose(node));
    cluster.plan(&NewVolume { copies: Some(3), ..request("data") }, Origin::Blank { size: MIB }).unwrap();
    cluster.settle("data");
    cluster
}

#[test]
fn zones_outweigh_free_space_for_a_new_and_for_a_moved_copy() {
    let mut cluster = zoned(&[]);
    assert_eq!((cluster.in_sync("data"), crowded_zone(&cluster.state, "data")), (vec!["a", "c", "e"], None));
    for expected in ["f", "b"] {
        assert_eq!(cluster.edit(|edit, offers| choose_replacement(edit, "data", "e", offers)).unwrap().node, expected);
        cluster.lose(expected);
    }
}

#[test]
fn copies_share_a_zone_rather_than_wait_for_one_that_is_offline() {
    let cluster = zoned(&["e", "f"]);
    assert_eq!(crowded_zone(&cluster.state, "data"), Some(("x".into(), vec!["a".into(), "b".into()])));
}

#[test]
fn larger_clone_on_other_nodes_protects_its_snapshot_and_grows_its_file_system() {
    let mut cluster = Cluster::with_copies(2);
    cluster.add_snapshot("data", "s", &["a"]);
    let origin = Origin::Snapshot { volume: "data", snapshot: "s" };
    let clone = |size| NewVolume {
        nodes: vec!["c".into(), "d".into()],
        mount: Some("/mnt".into()),
        fs: Some("ext4".into()),
        clone_size: Some(size),
        ..request("copy")
    };
    assert_refused(cluster.plan(&clone(4 * MIB), origin), "cannot be smaller");
    cluster.plan(&clone(16 * MIB), origin).unwrap();
    assert_refused(cluster.edit(|edit, _| delete_snapshot(edit, "data", "s")), "is being copied to copy");
    cluster.settle("copy");
    assert!(cluster.in_sync("copy") == ["c", "d"] && cluster.grant("copy", "c"));
    assert_eq!(due_steps(&cluster.state, "c", "copy"), [Step::GrowFileSystem { size: 16 * MIB }]);
}

#[test]
fn preferred_node_gets_a_copy_only_if_it_can_take_one() {
    for (preferred, expected) in [("c", ["a", "c"]), ("full", ["a", "b"]), ("lost", ["a", "b"]), ("none", ["a", "b"])] {
        let mut cluster = Cluster::of(&["a", "b", "c", "full", "lost"]);
        cluster.offers.get_mut("full").unwrap().usage.free = 0;
        cluster.lose("lost");
        let request = NewVolume { preferred_node: Some(preferred.into()), ..request("data") };
        cluster.plan(&request, Origin::Blank { size: MIB }).unwrap();
        cluster.settle("data");
        assert_eq!(Vec::from_iter(cluster.volume("data").copies.keys()), expected);
    }
}

#[test]
fn refused_replacement_names_every_host_and_what_frees_a_diskless_one() {
    let refusal = |it: &mut Cluster| it.edit(|edit, offers| choose_replacement(edit, "data", "c", offers)).unwrap_err();
    let mut cluster = Cluster::served_by_a(3);
    cluster.add(&NewCopy { is_diskless: true, ..on("d") });
    let error = refusal(&mut cluster);
    for reason in ["a has a copy", "b has a copy", "d is a diskless host"] {
        assert!(error.message.contains(reason), "{error}");
    }
    assert_eq!(error.next_line().as_deref(), Some("volume remove-copy data d"));
    cluster.edit(|edit, offers| plan_attach(edit, "data", ("d", None), offers)).unwrap();
    assert_eq!(refusal(&mut cluster).next_line().as_deref(), Some("volume detach data --from d"));
    assert_refused(cluster.plan_add(&on("d")), "d has data attached without a copy");
}
