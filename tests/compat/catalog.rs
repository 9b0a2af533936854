//! The cluster that release 0.2.0 has left with pools, volumes, snapshots, a schedule and backups.
//!
//! `volumes` in `tools/make-fixtures` lists the commands and writes. The cluster suite mounts the volume `files`.

use std::fs;

use serde_json::Value;

use crate::cluster_store::member_numbers;
use crate::relocation::{FIXTURE_NET, relocate_store, start_fixture};
use crate::samples::first_loss;
use crate::site::{COPY_NODES, NEW_NODE, Site};
use crate::volumes::{FIRST_WRITE, Write, assert_image, image};
use crate::wait::{SHORT, until};

const TRIPLE_BYTES: usize = 12 << 20;

/// The writes to `triple`. The copy on echo has the first two.
const WRITES: [Write; 4] =
    [FIRST_WRITE, (0x22, 5 << 20, 128 << 10), (0x33, 9 << 20, 8 << 10), (0x44, 32 << 10, 64 << 10)];

/// The contents of `triple` after its first `count` writes.
fn triple(count: usize) -> Vec<u8> {
    image(TRIPLE_BYTES, &WRITES[..count])
}

#[test]
fn stored_volumes_snapshots_and_backups_give_back_their_data() {
    let mut site = start_fixture("volumes", &COPY_NODES[..2]);
    let released: Vec<Value> = serde_json::from_str(&site.text("volumes.json")).unwrap();
    let [files, files_first] = ["files.img", "files@first.img"].map(|name| fs::read(site.path(name)).unwrap());
    assert_catalog(&site, &released);
    assert_image(&site.read_volume("files"), &files);
    assert_image(&site.read_volume("triple"), &triple(4));
    for node in &COPY_NODES[..2] {
        assert_image(&site.read_export(node, "files@first"), &files_first);
        assert_image(&site.read_export(node, "triple@first"), &triple(1));
        assert_image(&site.read_export(node, "triple@second"), &triple(3));
    }
    assert_disks_get_descriptions(&site, &released[1]);
    assert_copy_catches_up(&mut site, &released[1]);

    let status = serde_json::from_str(&site.text("status.json")).unwrap();
    assert_eq!(member_numbers(&site.json(NEW_NODE, "cluster status --json")), member_numbers(&status));
    site.retry("alpha", "snapshot rollback files first --yes");
    assert_image(&site.read_volume("files"), &files_first);
    for (volume, number, expected) in [("triple", 1, triple(1)), ("triple", 2, triple(2)), ("files", 1, files)] {
        site.retry(site.primary(volume), &format!("restore --yes {volume} backups/{volume}/{number:06}"));
        assert_image(&site.read_volume(volume), &expected);
    }
}

#[test]
fn stored_chain_continues_incrementally_and_becomes_a_new_volume() {
    let mut site = start_fixture("volumes", &COPY_NODES[..2]);
    let files = site.read_volume("files");
    let output = site.retry(site.primary("files"), "backup files backups");
    assert!(output.contains("000002: incremental"), "{output}");
    site.retry(site.primary("files"), "restore --yes --no-snapshot files backups");
    assert_image(&site.read_volume("files"), &files);
    relocate_store(&site, NEW_NODE);
    site.start(NEW_NODE);
    site.wait_for_members();
    site.retry("alpha", "volume create again --from-backup backups/triple/000002");
    assert_image(&site.read_volume("again"), &triple(2));
}

#[test]
fn lost_node_is_evacuated_although_the_members_were_never_online_together() {
    let mut site = start_fixture("volumes", &COPY_NODES[..2]);
    site.retry("alpha", "volume create pair --size 1M --nodes alpha,bravo checksums=off");
    for name in ["files", "triple"] {
        site.retry("alpha", &format!("volume delete {name} --yes --force"));
    }
    site.stop("bravo");
    relocate_store(&site, NEW_NODE);
    site.start(NEW_NODE);
    assert!(site.retry("alpha", "node evacuate bravo").contains("from bravo to echo"));
    assert!(site.run("alpha", "operation list").contains("node evacuate"));
    site.run("alpha", "node state bravo gone");
}

/// Compares the cluster's configuration and volumes with what the release has printed before it stopped.
pub(crate) fn assert_catalog(site: &Site, released: &[Value]) {
    let configuration = site.text("configuration").replace("@DIR@/mount", site.path("mount").to_str().unwrap());
    let configuration = configuration.replace(FIXTURE_NET, &site.net);
    assert_eq!(site.retry("alpha", "config save"), configuration);
    for mut volume in released.iter().cloned() {
        // The Primary and its address may change, and the schedule may run again.
        volume.as_object_mut().unwrap().retain(|key, _| !["primary", "uri"].contains(&key.as_str()));
        for export in volume.get_mut("exports").and_then(Value::as_array_mut).into_iter().flatten() {
            export.as_object_mut().unwrap().remove("address");
        }
        for schedule in volume["schedules"].as_array_mut().unwrap() {
            let settings = ["job", "every-seconds", "keep", "name", "directory", "created", "check-every-seconds"];
            schedule.as_object_mut().unwrap().retain(|key, _| settings.contains(&key.as_str()));
        }
        until("the volume is as the release has left it", SHORT, || {
            let mut current = site.json("alpha", &format!("volume show {} --json", volume["name"].as_str().unwrap()));
            let is_released =
                |it: &Value| volume["snapshots"].as_array().unwrap().iter().any(|old| old["name"] == it["name"]);
            current["snapshots"].as_array_mut().unwrap().retain(is_released);
            first_loss(&volume, &current).map_or(Ok(()), Err)
        });
    }
}

/// The release has stored no descriptions, so the upgraded daemon must.
fn assert_disks_get_descriptions(site: &Site, volume: &Value) {
    let (pool, _) = volume["copies"][0]["path"].as_str().unwrap().rsplit_once('/').unwrap();
    until("the disks are described", SHORT, || {
        let text = site.run("alpha", &format!("pool scan {pool}"));
        if text.contains("in-sync") && text.contains("second") && !text.contains("undescribed") {
            Ok(())
        } else {
            Err(text)
        }
    });
}

/// Starts the node whose copy is behind. The stored bitmaps must bring it up to date without a full resync.
fn assert_copy_catches_up(site: &mut Site, volume: &Value) {
    let copy = volume["copies"].as_array().unwrap().iter().find(|copy| copy["node"] == NEW_NODE).unwrap();
    let path = copy["path"].as_str().unwrap();
    assert_image(&fs::read(path).unwrap()[..TRIPLE_BYTES], &triple(2));
    relocate_store(site, NEW_NODE);
    site.start(NEW_NODE);
    site.wait_for_members();
    assert_image(&fs::read(path).unwrap()[..TRIPLE_BYTES], &triple(4));
    assert_image(&site.read_export(NEW_NODE, "triple@first"), &triple(1));
    let written = site.json(NEW_NODE, "status triple --json")[0]["devices"][0]["written"].as_u64().unwrap();
    assert!((72..1024).contains(&written), "the resync of 72 KiB has written {written} KiB");
}

#[test]
fn named_schedules_and_snapshot_groups_keep_their_stored_form() {
    let stored: Value = serde_json::from_str(include_str!("fixtures/named-schedules.json")).unwrap();
    let volume: shimai::cluster::catalog::Volume = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(first_loss(&stored, &serde_json::to_value(volume).unwrap()), None);
}

#[test]
fn exports_keep_their_stored_form_and_are_absent_while_unused() {
    let stored = include_str!("fixtures/exports.json").trim();
    let mut volume = shimai::cluster::catalog::Volume::default();
    assert!(!serde_json::to_string(&volume).unwrap().contains("exports"));
    volume.exports = serde_json::from_str(stored).unwrap();
    assert!(serde_json::to_string(&volume).unwrap().contains(&format!("\"exports\":{stored}")));
}

#[test]
fn sessions_and_clients_of_exports_keep_their_stored_form() {
    let stored: Value = serde_json::from_str(include_str!("fixtures/export-sessions.json")).unwrap();
    let catalog: shimai::cluster::catalog::Catalog = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(first_loss(&stored, &serde_json::to_value(catalog).unwrap()), None);
}

#[test]
fn stop_of_the_cluster_keeps_its_stored_form() {
    let stored: Value = serde_json::from_str(include_str!("fixtures/stopped-cluster.json")).unwrap();
    let catalog: shimai::cluster::catalog::Catalog = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(first_loss(&stored, &serde_json::to_value(catalog).unwrap()), None);
}
