//! `volume move-pool` and `volume rebalance`, while clients write.

use serde_json::Value;

use crate::doc_cluster::{commands, section};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{ALL_NAMES, VolumeLab, items};

/// The writer keeps the volume busy, so a resync must not yield to it.
const OPTIONS: &str = "--size 4M c-min-rate=0 resync-rate=50M";

const POOLS: &str = include_str!("../../docs/guide/pools.md");
const COPIES: &str = include_str!("../../docs/guide/copies.md");

/// The arguments of the command in a section of the guide.
fn documented(page: &str, title: &str) -> String {
    commands(section(page, title)).concat().replace("shimai ", "")
}

fn create_pool(lab: &VolumeLab) {
    lab.ok(0, &format!("pool create files --dir {}", lab.scratch().join("files").display()));
}

fn wait_until_default_pool_is_empty(lab: &VolumeLab) {
    until("the old pool is empty", WAIT_TIMEOUT, || {
        let files = Vec::from_iter((0..3).flat_map(|side| lab.pool_files(side)));
        if files.is_empty() { Ok(()) } else { Err(files.join(", ")) }
    });
}

fn move_under_load(copies: usize) {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("volume create data {OPTIONS} --copies {copies}"));
    lab.fill("data", 7);
    lab.ok(0, "snapshot create data one");
    lab.fill("data", 0);
    create_pool(&lab);
    let primary = lab.primary("data");
    let before = lab.copies("data");
    let writer = lab.writer("data");
    // The writer uses the Primary's unix socket.
    let command = documented(POOLS, "Move a volume to another pool");
    assert!(lab.refused(2, &command).contains("cannot follow the Primary"));
    let forecast = lab.ok(2, "volume move-pool data files --dry-run --force");
    assert!(forecast.contains(&format!("would move away from {}", ALL_NAMES[primary])), "{forecast}");
    assert_eq!(lab.copies("data"), before);

    assert!(lab.ok(2, &format!("{command} --force")).contains("moved data to the pool files"));
    let volume = lab.volume("data").unwrap();
    assert_eq!((&volume["pool"], &volume["state"]), (&"files".into(), &"ready".into()));
    assert!(lab.copies("data").iter().all(|disk| disk.starts_with(lab.scratch().join("files"))));
    wait_until_default_pool_is_empty(&lab);
    assert_eq!(lab.first_byte(primary, "data@one"), 7);
    assert!(lab.ok(1, "volume move-pool data files").contains("nothing was changed"));
    lab.finish(writer);
    lab.ok(0, "volume clone data@one clone");
    assert_eq!(lab.volume("clone").unwrap()["pool"], "files");
}

#[test]
fn pair_moves_to_another_pool_with_its_snapshot() {
    move_under_load(2);
}

#[test]
fn three_copies_move_to_another_pool_with_their_snapshot() {
    move_under_load(3);
}

#[test]
fn move_to_a_pool_is_refused_whole_unless_every_disk_can_move() {
    let mut lab = VolumeLab::new();
    lab.ok(0, &format!("volume create data {OPTIONS} --nodes alpha,bravo"));
    lab.ok(0, "volume create single --size 4M --copies 1");
    create_pool(&lab);
    lab.ok(0, &format!("pool create half --dir {} --nodes bravo", lab.scratch().join("half").display()));
    let before = lab.copies("data");
    lab.assert_refused(0, "volume move-pool data absent", "no pool");
    lab.assert_refused(0, "volume move-pool data half", "alpha");
    lab.assert_refused(0, "volume move-pool single files", "next: shimai volume add-copy single");
    lab.kill(1);
    lab.wait_for_members();
    lab.assert_refused(0, "volume move-pool data files", "bravo has a copy of data and is offline");
    assert_eq!((lab.copies("data"), &lab.volume("data").unwrap()["pool"]), (before, &"default".into()));
}

#[test]
fn move_to_a_pool_continues_without_the_member_that_took_the_request() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 4M --nodes alpha,bravo c-max-rate=1M resync-rate=1M");
    lab.fill("data", 7);
    create_pool(&lab);
    let started: Value = serde_json::from_str(&lab.ok(2, "volume move-pool data files --no-wait --json")).unwrap();
    lab.kill(2);
    lab.wait_for_members();
    lab.ok(0, &format!("operation wait {}", started["operation"]["id"].as_str().unwrap()));
    assert_eq!(lab.volume("data").unwrap()["pool"], "files");
    assert_eq!(lab.size_and_fill("data").1, 7);
    lab.assert_copies_equal("data");
}

fn copies_by_node(lab: &VolumeLab) -> [usize; 3] {
    let view = lab.view(0).unwrap();
    let copies = Vec::from_iter(items(&view["volumes"]).flat_map(|volume| items(&volume["copies"])));
    [0, 1, 2].map(|side| copies.iter().filter(|copy| copy["node"] == ALL_NAMES[side]).count())
}

#[test]
fn rebalance_fills_an_empty_node_with_one_move_at_a_time_and_keeps_two_filled_copies() {
    let lab = VolumeLab::new();
    for name in ["data", "more", "third"] {
        lab.ok(0, &format!("volume create {name} {OPTIONS} --nodes alpha,bravo"));
        lab.ok(0, &format!("snapshot create {name} one"));
    }
    let writer = lab.writer("data");
    let forecast = lab.ok(2, "volume rebalance --dry-run --force");
    assert_eq!(forecast.matches(" to charlie").count(), 2, "{forecast}");
    assert_eq!(copies_by_node(&lab), [3, 3, 0]);

    let output = std::thread::scope(|scope| {
        let command = scope.spawn(|| lab.ok(2, &(documented(COPIES, "Even out the copies") + " --force")));
        until("the copies have moved", 3 * WAIT_TIMEOUT, || {
            let view = lab.view(0).unwrap();
            let copies = || items(&view["volumes"]).map(|volume| Vec::from_iter(items(&volume["copies"])));
            assert!(copies().all(|all| all.iter().filter(|it| it["is-filling"] != true).count() >= 2), "{view}");
            assert!(copies().filter(|all| all.len() > 2).count() <= 1, "{view}");
            command.is_finished().then_some(()).ok_or("the command is running")
        });
        command.join().unwrap()
    });
    assert!(
        output.contains("alpha=2, bravo=2, charlie=2") && output.matches("moved the copy").count() == 2,
        "{output}"
    );
    assert_eq!(copies_by_node(&lab), [2, 2, 2]);
    for volume in items(&lab.view(0).unwrap()["volumes"]) {
        let nodes = Vec::from_iter(items(&volume["copies"]).map(|copy| &copy["node"]));
        assert_eq!(Vec::from_iter(items(&volume["snapshots"][0]["nodes"])), nodes);
    }
    assert!(lab.ok(1, "volume rebalance --json").contains(r#""changed": false"#));
    lab.finish(writer);
}

#[test]
fn rebalance_leaves_the_copies_that_a_constraint_or_a_zone_keeps_and_says_why() {
    let lab = VolumeLab::new();
    for name in ["data", "more"] {
        lab.ok(0, &format!("volume create {name} {OPTIONS} --nodes alpha,bravo"));
        lab.ok(0, &format!("constraint location {name}-clone prefers alpha=50"));
    }
    ["alpha one", "bravo two", "charlie one"].iter().filter_map(|it| it.split_once(' ')).for_each(|(node, zone)| {
        lab.ok(0, &format!("node attribute {node} zone={zone}"));
    });
    let output = lab.refused(2, "volume rebalance");
    assert!(
        output.contains("prefers alpha for data") && output.contains("the zone of charlie has another copy"),
        "{output}"
    );
    assert_eq!(copies_by_node(&lab), [2, 2, 0]);
}

#[test]
fn node_list_shows_the_version_of_each_member_that_is_online() {
    let mut lab = VolumeLab::new();
    lab.kill(1);
    lab.wait_for_members();
    let list = lab.ok(0, "node list");
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(Vec::from_iter(list.lines().map(|line| line.contains(version))), [false, true, false, true], "{list}");
    let list: Value = serde_json::from_str(&lab.ok(2, "node list --json")).unwrap();
    let versions = Vec::from_iter(items(&list["nodes"]).map(|node| node["version"].as_str()));
    assert_eq!(versions, [Some(version), None, Some(version)]);
}
