//! Each operation's plan, refusals, commit and undo.

use super::*;
use crate::configuration::score::Score;
use crate::scheduler::effective;
use crate::status::FailureCount;

const BLANK: Origin<'static> = Origin::Blank { size: 8 * MIB };

fn services(cluster: &Cluster) -> Vec<String> {
    effective::written(&cluster.state).services.into_iter().map(|service| service.id).collect()
}

fn mounted() -> NewVolume {
    NewVolume { mount: Some("/srv/my data/".into()), vip: Some("192.0.2.9/24".into()), ..NewVolume::default() }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, expected: &str) {
    let message = result.unwrap_err().message;
    assert!(message.contains(expected), "{message}");
}

#[test]
fn create_prefers_free_space_then_few_volumes_and_skips_taken_ports() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    assert_eq!((cluster.in_sync("data"), cluster.volume("data").port), (vec!["a", "b"], 17_000));
    assert_eq!(cluster.bans(), ["data-has-no-copy-on-c"]);
    cluster.offers.get_mut("b").unwrap().ports = vec![17_001];
    cluster.offers.get_mut("c").unwrap().minors = vec![10_002];
    cluster.plan(&request("second"), BLANK).unwrap();
    cluster.settle("second");
    assert_eq!((cluster.in_sync("second"), cluster.volume("second").port), (vec!["a", "c"], 17_003));
    cluster.offers.get_mut("a").unwrap().usage.free *= 2;
    cluster.offers.get_mut("b").unwrap().usage.reads_zeroes = false;
    cluster.plan(&request("third"), BLANK).unwrap();
    cluster.settle("third");
    assert!(cluster.volume("third").copies.keys().eq(["a", "b"]));
    assert_eq!(cluster.in_sync("third"), ["a"], "a disk with old contents needs a resync");
}

#[test]
fn invalid_create_is_refused_with_the_cause() {
    let mut cluster = Cluster::with_volume(mounted());
    cluster.configure("resource create web-ip Dummy\nresource create store volume resource=old promotable");
    let text = |value: &str| Some(value.to_owned());
    let nodes =
        |names: &[&str]| NewVolume { nodes: names.iter().map(|it| (*it).to_owned()).collect(), ..request("new") };
    let mount = |directory: &str, fs: &str| NewVolume { mount: text(directory), fs: text(fs), ..request("new") };
    for (request, expected) in [
        (request("data"), "exists already"),
        (request("../x"), "invalid volume name"),
        (request("old"), "store refers to a volume old"),
        (request("data-ip"), "cannot create the cluster resources"),
        (NewVolume { vip: text("192.0.2.10"), ..request("web") }, "cannot create the cluster resources"),
        (NewVolume { vip: text("192.0.2.9"), ..request("new") }, "belongs to data"),
        (NewVolume { vip: text("x\nresource delete data"), ..request("new") }, "--vip"),
        (NewVolume { pool: text("defualt"), ..request("new") }, "did you mean default"),
        (NewVolume { fs: text("xfs"), ..request("new") }, "needs --mount"),
        (nodes(&["a"]), "two different nodes"),
        (nodes(&["a", "a"]), "two different nodes"),
        (nodes(&["a", "z"]), "no node \"z\""),
        (mount("srv", "ext4"), "absolute path"),
        (mount("/srv/../etc", "ext4"), "absolute path"),
        (mount("//usr/", "ext4"), "the system needs"),
        (mount("/srv//my data", "ext4"), "mount point of data"),
        (mount("/srv/x", "zfs"), "ext4 or xfs"),
        (mount("/srv/x", "xfs"), "300 MiB"),
    ] {
        assert_refused(cluster.plan(&request, BLANK), expected);
    }
    assert_refused(cluster.plan(&request("new"), Origin::Blank { size: 0 }), "between 128 KiB");
    assert_refused(cluster.plan(&request("new"), Origin::Blank { size: 1 << 30 }), "on c has 1 GiB free");
    cluster.plan(&nodes(&["a", "b"]), Origin::Blank { size: 600 * MIB }).unwrap();
    assert_refused(cluster.plan(&request("more"), Origin::Blank { size: 600 * MIB }), "on b has 424 MiB free");
    let mut degraded = cluster.clone();
    degraded.configure("node standby a");
    degraded.lose("b");
    degraded.lose("c");
    assert_refused(degraded.plan(&request("more"), BLANK), "a is in standby");
    cluster.offers.get_mut("c").unwrap().is_in_files = true;
    assert_refused(cluster.plan(&request("more"), BLANK), ".res file on c");
}

#[test]
fn create_is_undone_if_a_build_fails_or_a_node_is_lost() {
    for is_lost in [false, true] {
        let mut cluster = Cluster::new();
        cluster.plan(&request("data"), BLANK).unwrap();
        cluster.step("data");
        let build = due_steps(&cluster.state, "b", "data").remove(0);
        if is_lost {
            cluster.lose("b");
            cluster.advance();
        } else {
            cluster.record("b", "data", &build, &StepResult::Failed { reason: "no room".into() });
        }
        cluster.record("b", "data", &build, &success(&cluster.state, "data", &build));
        let catalog = &cluster.state.catalog;
        assert_eq!((catalog.volumes.len(), catalog.tombstones.len(), services(&cluster).len()), (0, 2, 0));
        assert_eq!(
            cluster.state.timeline.after(0).last().unwrap().detail,
            if is_lost { "b went offline" } else { "b: no room" }
        );
    }
}

#[test]
fn mount_resource_appears_only_with_the_last_format_attempt() {
    let mut cluster = Cluster::with_volume(mounted());
    let format = Step::Format { fs: "ext4".into() };
    assert_refused(cluster.edit(|edit, _| begin_format(edit, "a", "data")), "no longer needs");
    for node in ["a", "b"] {
        assert!(cluster.grant("data", node));
        cluster.edit(|edit, _| begin_format(edit, node, "data")).unwrap();
        cluster.as_holder("data", |claim| GrantEntry::Release { claim, is_unfit: false });
    }
    assert!(cluster.grant("data", "a"));
    cluster.record("a", "data", &format, &StepResult::Done);
    assert_eq!(services(&cluster), ["data-clone", "data-ip"], "b may have overwritten what a has formatted");
    cluster.settle("data");
    assert_eq!(services(&cluster), ["data-clone", "data-ip", "data-mount"]);
    assert_refused(cluster.edit(|edit, _| begin_format(edit, "a", "data")), "no longer needs");
}

#[test]
fn grow_extends_the_disks_then_the_volume_then_the_file_system() {
    let mut cluster = Cluster::with_volume(mounted());
    let grow = |cluster: &mut Cluster, size| cluster.edit(|edit, offers| plan_grow(edit, "data", size, offers));
    assert_refused(grow(&mut cluster, 9 * MIB), "has not been created yet");
    assert!(cluster.grant("data", "a"));
    cluster.settle("data");
    assert_refused(grow(&mut cluster, 4 * MIB), "cannot shrink");
    assert_refused(grow(&mut cluster, 2 << 30), "has 1 GiB free");
    grow(&mut cluster, 16 * MIB).unwrap();
    assert_refused(grow(&mut cluster, 32 * MIB), "busy with `shimai volume grow`");
    assert!(cluster.step("data") && cluster.volume("data").size == 8 * MIB && cluster.step("data"));
    for step in [Step::Resize { size: 16 * MIB }, Step::GrowFileSystem { size: 16 * MIB }] {
        assert_eq!(due_steps(&cluster.state, "a", "data"), [step]);
        cluster.step("data");
    }
    cluster.lose("b");
    grow(&mut cluster, 32 * MIB).unwrap();
}

#[test]
fn rollback_stops_the_volume_last_and_saves_only_disks_that_are_known_to_be_equal() {
    for (has_holder, saved_on) in [(false, &["a", "b"][..]), (true, &["a"])] {
        let mut cluster = Cluster::with_volume(NewVolume::default());
        assert!(!has_holder || cluster.grant("data", "a"));
        cluster.add_snapshot("data", "s", &["b"]);
        let old = cluster.volume("data").copies["a"].disk.clone();
        cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
        assert!(cluster.step("data") && cluster.volume("data").may_run_on("a") && cluster.step("data"));
        assert_eq!(cluster.bans()[..2], ["data-is-being-rolled-back-on-a", "data-is-being-rolled-back-on-b"]);
        cluster.settle("data");
        let saved = &cluster.volume("data").snapshots["before-rollback-1"];
        assert!(saved.parts.keys().eq(saved_on) && saved.parts["a"].disk == old);
        assert_eq!((cluster.in_sync("data"), holder(&cluster.state, "data")), (vec!["b"], None));
    }
}

#[test]
fn rollback_saves_one_disk_after_a_replica_has_failed() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    cluster.add_snapshot("data", "s", &["b"]);
    cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)).unwrap();
    let service = "data".into();
    let operation = "demote".into();
    let interval = std::time::Duration::ZERO;
    let failure = FailureCount { service, operation, interval, count: Score::ALWAYS, last: None };
    cluster.state.status.nodes.get_mut("a").unwrap().failures.push(failure);
    cluster.settle("data");
    assert_eq!(cluster.volume("data").snapshots["before-rollback-1"].parts.len(), 1);
}

#[test]
fn pool_that_was_not_measured_is_not_reported_as_full() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    cluster.add_snapshot("data", "s", &["a", "b"]);
    let result = cluster.edit(|edit, offers| {
        let mut offers = offers.clone();
        offers.insert("b".into(), NodeOffer::default());
        plan_rollback(edit, "data", "s", &offers)
    });
    assert!(result.unwrap_err().to_string().contains("has changed the copy on b in the meantime"));
}

#[test]
fn clone_goes_where_the_snapshot_is_and_is_never_formatted() {
    let mut cluster = Cluster::with_volume(mounted());
    cluster.add_snapshot("data", "s", &["b"]);
    let clone = NewVolume { mount: Some("/mnt".into()), ..request("copy") };
    let origin = Origin::Snapshot { volume: "data", snapshot: "s" };
    let mut degraded = cluster.clone();
    degraded.lose("b");
    assert_refused(degraded.plan(&clone, origin), "no node that has the snapshot is online");
    assert_refused(cluster.plan(&clone, Origin::Snapshot { volume: "data", snapshot: "t" }), "no snapshot");
    cluster.plan(&clone, origin).unwrap();
    assert_refused(cluster.edit(|edit, _| plan_delete(edit, "data", false)), "its clone copy");
    cluster.settle("copy");
    assert!(cluster.in_sync("copy") == ["b"] && cluster.grant("copy", "b") && !cluster.step("copy"));
    assert!(services(&cluster).contains(&"copy-mount".to_owned()));
}

#[test]
fn replace_never_discards_a_disk_that_is_in_sync() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let replace = |cluster: &mut Cluster, node| {
        cluster.edit(|edit, offers| plan_replace(edit, "data", node, DEFAULT_POOL, offers))
    };
    let drop = |node: &'static str| {
        move |claim| GrantEntry::Drop { claim, node: node.into(), generations: [(0, 0x2000)].into() }
    };
    assert_refused(replace(&mut cluster, "c"), "c has no copy");
    assert!(cluster.grant("data", "a"));
    let old = cluster.volume("data").copies["b"].disk.id;
    replace(&mut cluster, "b").unwrap();
    cluster.settle("data");
    let mut last_copy = cluster.clone();
    last_copy.as_holder("data", drop("a"));
    last_copy.advance();
    assert!(last_copy.volume("data").failure.is_some() && last_copy.volume("data").copies["b"].disk.id == old);
    cluster.as_holder("data", drop("b"));
    cluster.advance();
    assert!(cluster.state.catalog.tombstones.keys().eq([&old]));
    assert_refused(replace(&mut cluster, "a"), "no other copy is online and in sync");
}

#[test]
fn node_that_joins_again_is_checked_and_refilled_once() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    cluster.add_snapshot("data", "s", &["a", "b"]);
    cluster.admit("b");
    assert!(cluster.bans().contains(&"data-has-an-unchecked-disk-on-b".to_owned()));
    let check = due_steps(&cluster.state, "b", "data").remove(0);
    let mut present = cluster.clone();
    present.record("b", "data", &check, &StepResult::Done);
    assert!(present.bans().len() == 1 && present.in_sync("data") == ["a", "b"]);
    cluster.record("b", "data", &check, &StepResult::DiskMissing);
    let mut full = cluster.clone();
    let build = due_steps(&full.state, "b", "data").pop().unwrap();
    full.record("b", "data", &build, &StepResult::Failed { reason: "no room".into() });
    assert!(due_steps(&full.state, "b", "data").iter().all(|step| matches!(step, Step::RemoveDisk { .. })));
    cluster.settle("data");
    assert_eq!(cluster.volume("data").snapshots["s"].parts.len(), 2, "the part may have outlasted the copy");
    cluster.check_parts("b", Some(false));
    assert!(cluster.in_sync("data") == ["a"] && cluster.volume("data").snapshots["s"].parts.keys().eq(["a"]));
}

#[test]
fn delete_is_refused_while_the_volume_is_needed_and_does_not_wait_for_an_offline_node() {
    let mut cluster = Cluster::with_volume(mounted());
    assert!(cluster.grant("data", "a"));
    cluster.settle("data");
    cluster.add_snapshot("data", "s", &["a", "b"]);
    for (command, expected) in [
        ("resource create db Dummy --with data-mount", "cluster resources db"),
        ("resource create db Dummy\nconstraint order data-ip then db", "cluster resources db"),
        ("resource create db Dummy\nresource group add site data-mount db", "cluster resources db"),
        ("resource create raw disk volume=data", "cluster resources raw"),
        ("resource unmanage data-mount", "unmanaged"),
        ("property set maintenance-mode=true", "maintenance"),
    ] {
        let mut cluster = cluster.clone();
        cluster.configure(command);
        assert_refused(cluster.edit(|edit, _| plan_delete(edit, "data", false)), expected);
    }
    cluster.lose("b");
    for (keeps_disks, tombstones, in_sync) in [(false, 2, 0), (true, 1, 2)] {
        let mut cluster = cluster.clone();
        cluster.edit(|edit, _| plan_delete(edit, "data", keeps_disks)).unwrap();
        cluster.settle("data");
        assert_eq!((cluster.state.catalog.tombstones.len(), cluster.in_sync("data").len()), (tombstones, in_sync));
        assert!(services(&cluster).is_empty() && volumes_of(&cluster.state, "a").is_empty());
    }
}

#[test]
fn adopted_disk_never_gets_a_tombstone() {
    let mut cluster = Cluster::new();
    cluster.configure("resource create store volume resource=data promotable");
    let copies = ["a", "b"].map(|node| (node.to_owned(), VolumeCopy::default())).into();
    let volume = Volume { size: MIB, pool: DEFAULT_POOL.into(), copies, ..Volume::default() };
    cluster.edit(|edit, _| record_adoption(edit, "data", volume)).unwrap();
    cluster.edit(|edit, _| plan_delete(edit, "data", false)).unwrap();
    assert!(cluster.step("data") && cluster.step("data"));
    assert!(cluster.state.catalog.disk_ids().is_empty() && services(&cluster).is_empty());
}
