//! `volume rename`, with the snapshots, schedules, backups and services of the volume.

use std::fs;
use std::path::Path;

use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_file_systems::Machines;
use crate::volume_lab::{Rules, VolumeLab, items, under_both_rules};

const CREATE: &str = "volume create data --size 8M --nodes alpha,bravo";

fn entries(directory: &Path) -> Vec<String> {
    let mut names =
        Vec::from_iter(fs::read_dir(directory).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap()));
    names.sort();
    names
}

fn snapshots_and_schedules_follow_a_rename_and_the_old_name_is_free(rules: Rules) {
    let lab = VolumeLab::under(rules);
    lab.ok(0, CREATE);
    lab.ok(0, "volume create other --size 4M --nodes alpha,bravo");
    for (byte, snapshot) in [(1, "one"), (2, "two")] {
        lab.fill("data", byte);
        lab.ok(0, &format!("snapshot create data {snapshot}"));
    }
    lab.ok(0, "schedule create data verify --every 1d");
    lab.ok(0, "schedule create other snapshot --every 1d --with data");
    lab.wait_until_idle();
    let disks = lab.copies("data");
    let id = lab.volume("data").unwrap()["id"].clone();

    assert!(lab.ok(2, "volume rename data store").contains("renamed data to store"));
    assert!(lab.volume("data").is_none());
    let volume = lab.volume("store").unwrap();
    assert_eq!((&volume["id"], &volume["state"], lab.copies("store")), (&id, &"ready".into(), disks));
    assert_eq!(lab.size_and_fill("store").1, 2);
    let schedules = lab.ok(0, "schedule list");
    assert!(schedules.contains("other,store") && !schedules.contains("data"), "{schedules}");
    assert!(lab.ok(0, "timeline -1").contains("volume data renamed to store"));
    assert_eq!(
        entries(&lab.pool_directory(0).join("../../volumes")),
        ["other.disk", "other.res", "store.disk", "store.res"]
    );

    // The files of both volumes now begin with `data`.
    lab.ok(0, CREATE);
    lab.fill("data", 9);
    lab.ok(0, "snapshot create data one");
    lab.ok(0, "snapshot create store three");
    let volume = lab.volume("store").unwrap();
    let three = items(&volume["snapshots"]).find(|it| it["name"] == "three").unwrap();
    assert_eq!(lab.pool_files(0).iter().filter(|it| it.starts_with("store")).count(), 0, "{three} must be a layer");
    lab.ok(0, "snapshot delete store two");
    lab.ok(0, "volume delete data --yes");
    lab.ok(0, "verify --wait store");
    assert_eq!(["store@one", "store@three"].map(|it| lab.first_byte(0, it)), [1, 2]);
    lab.ok(0, "snapshot rollback store one --yes");
    assert_eq!(lab.size_and_fill("store").1, 1);
    lab.assert_copies_equal("store");
    lab.ok(0, "volume delete other --yes");
    lab.ok(0, "volume delete store --yes");
    until("the pool is empty", WAIT_TIMEOUT, || lab.pool_files(0).pop().map_or(Ok(()), Err));
}

under_both_rules!(snapshots_and_schedules_follow_a_rename_and_the_old_name_is_free);

#[test]
fn earlier_backups_are_restored_checked_and_expired_under_the_new_name() {
    let lab = VolumeLab::new();
    let location = std::path::PathBuf::from(lab.backup_location("backups"));
    let path = location.display();
    lab.ok(0, CREATE);
    for byte in [1, 2] {
        lab.fill("data", byte);
        lab.ok(0, &format!("backup data {path}"));
    }
    assert!(lab.ok(0, "volume rename data store").contains("the next backup of store is full"));
    lab.fill("store", 3);
    assert!(lab.ok(2, &format!("restore store {path} --yes --no-snapshot")).contains("data/000002"));
    assert_eq!(lab.size_and_fill("store").1, 2);
    assert!(lab.ok(0, &format!("volume create trial --from-backup {path}/store")).contains("data/000002"));

    lab.ok(0, &format!("backup store {path} --keep 2"));
    assert_eq!(entries(&location), ["data", "store"], "one newer backup is too few");
    assert!(lab.ok(0, &format!("restore store {path} --dry-run")).contains("store/000001"));
    assert!(lab.ok(0, &format!("backup store {path} --keep 2")).contains("old backups deleted in"));
    assert_eq!(entries(&location), ["store"]);
    lab.ok(0, &format!("backups {path} --check"));
}

#[test]
fn backups_of_a_new_volume_with_the_former_name_are_neither_restored_nor_deleted() {
    let lab = VolumeLab::new();
    let path = lab.backup_location("backups");
    lab.ok(0, CREATE);
    lab.ok(0, "volume rename data store");
    lab.ok(0, CREATE);
    lab.fill("data", 9);
    lab.ok(0, &format!("backup data {path}"));
    lab.assert_refused(0, &format!("restore store {path} --yes"), "has no backup of store");
    lab.ok(0, &format!("backup store {path} --keep 1"));
    lab.ok(0, &format!("restore data {path} --dry-run"));
}

#[test]
fn renamed_volume_keeps_its_checkpoints_and_can_be_imported_from_its_disks() {
    let lab = VolumeLab::new();
    lab.ok(0, CREATE);
    lab.fill("data", 7);
    let primary = lab.primary("data");
    lab.ok(primary, "checkpoint create data");
    let listed = lab.ok(primary, "checkpoint list data --json");
    let checkpoint =
        serde_json::from_str::<serde_json::Value>(&listed).unwrap()[0]["name"].as_str().unwrap().to_owned();
    lab.ok(primary, &format!("checkpoint release data {checkpoint}"));
    lab.ok(0, "volume rename data store");
    assert!(lab.ok(primary, "checkpoint list store").contains(&checkpoint));

    lab.wait_for_output(0, &format!("pool scan {}", lab.pool_directory(0).display()), "store");
    lab.ok(0, "volume delete store --keep-disks --yes");
    lab.ok(0, "volume import store");
    assert_eq!(lab.size_and_fill("store").1, 7);
    lab.ok(0, "volume rename store third");
    assert_eq!(lab.size_and_fill("third").1, 7);
}

#[test]
fn rename_is_refused_for_a_client_a_taken_name_and_an_offline_host() {
    let mut lab = VolumeLab::new();
    lab.ok(0, CREATE);
    lab.ok(0, "volume create other --size 4M --nodes alpha,bravo");
    lab.assert_refused(0, "volume rename data other", "exists already");
    lab.assert_refused(0, "volume rename data a/b", "a/b");
    lab.assert_refused(0, "volume rename absent new", "there is no volume");
    assert!(lab.ok(0, "volume rename data data").contains("nothing was changed"));
    let client = lab.open(lab.primary("data"), "data");
    lab.assert_refused(0, "volume rename data store", "by an NBD client");
    assert!(lab.ok(0, "volume rename data store --force").contains("renamed data to store"));
    drop(client);
    lab.kill(2);
    lab.wait_for_members();
    lab.ok(0, "volume rename store data");
    lab.start(2, None);
    lab.wait_for_members();
    lab.kill(1);
    lab.wait_for_members();
    lab.assert_refused(0, "volume rename data store", "bravo has a copy of data and is offline");
}

#[test]
fn mount_returns_at_its_directory_after_a_rename_that_waits_for_its_last_user() {
    let cluster = Machines::new();
    cluster.sh(0, "shimai volume create data --size 32M --mount /srv/data --fs ext4");
    let side = cluster.mounted();
    cluster.sh(side, "echo kept >/srv/data/file");
    let refusal = cluster.try_sh(side, "exec 3</srv/data/file; shimai volume rename data store").unwrap_err();
    assert!(refusal.contains("data is in use on"), "{refusal}");
    cluster.sh(2, "shimai volume rename data store");
    assert!((0..3).any(|side| cluster.try_sh(side, "grep kept /srv/data/file").is_ok()));
    let configuration = cluster.sh(0, "shimai config save");
    assert!(configuration.contains("store-mount") && !configuration.contains("data-mount"), "{configuration}");
    cluster.sh(0, "shimai wait");
}
