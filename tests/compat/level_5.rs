//! The cluster that release 0.5.0 has left with snapshot layers, a renamed, a restored and an imported volume, and an alert.
//!
//! `level_5` in `tools/make-fixtures` lists the commands and writes.

use std::fs;

use serde_json::Value;

use crate::catalog::assert_catalog;
use crate::cluster_store::member_numbers;
use crate::interfaces::assert_interfaces_of_level_5;
use crate::level_3::released;
use crate::manual::assert_tables_remain;
use crate::relocation::{read_records, start_fixture};
use crate::site::{COPY_NODES, NODES, Site};
use crate::volumes::{FIRST_WRITE, Write, assert_image, image};

/// `pair` has all of these writes, `triple` has three, and the other volumes have the first.
const WRITES: [Write; 4] =
    [FIRST_WRITE, (0x22, 1 << 20, 8 << 10), (0x33, 2 << 20, 8 << 10), (0x44, 32 << 10, 64 << 10)];

/// The contents of a volume after its first `count` writes.
fn contents(count: usize) -> Vec<u8> {
    image(4 << 20, &WRITES[..count])
}

#[test]
fn cluster_restarts_with_its_layers_and_keeps_its_interfaces_and_backups() {
    let site = start_fixture("level-5", &COPY_NODES);
    let state: Value = serde_json::from_str(&read_records(&site.path("alpha/state/cluster/snapshot"))[1]).unwrap();
    assert_eq!(state["grants"]["level"], 5);
    assert_catalog(&site, &released_volumes(&site));
    let status = site.json("alpha", "cluster status --json");
    assert_eq!(member_numbers(&status), member_numbers(&released(&site, "status")));

    for (volume, writes) in [("pair", 4), ("triple", 3), ("heir", 1), ("imported", 1)] {
        assert_image(&site.read_volume(volume), &contents(writes));
    }
    for (nodes, snapshot, writes) in [
        (&NODES[..], "pair@first", 1),
        (&NODES, "pair@third", 3),
        (&NODES, "pair@fourth", 4),
        (&COPY_NODES, "triple@first", 1),
        (&COPY_NODES, "triple@second", 2),
    ] {
        for node in nodes {
            assert_image(&site.read_export(node, snapshot), &contents(writes));
        }
    }
    assert_interfaces_of_level_5(&site);
    assert_tables_remain(&site);

    // The backups have the volume's former name.
    for (location, writes) in [("offsite", 2), ("backups/former/000001", 1)] {
        site.retry("alpha", &format!("restore --yes pair {location}"));
        assert_image(&site.read_volume("pair"), &contents(writes));
    }
    site.retry("alpha", "snapshot rollback pair third --yes");
    assert_image(&site.read_volume("pair"), &contents(3));
}

/// The volumes as the release has listed them, without the space that they took on its file system.
fn released_volumes(site: &Site) -> Vec<Value> {
    fn remove_space(value: &mut Value) {
        match value {
            Value::Object(members) => {
                members.retain(|key, _| !["used", "snapshots-used"].contains(&key.as_str()));
                members.values_mut().for_each(remove_space);
            }
            Value::Array(items) => items.iter_mut().for_each(remove_space),
            _ => {}
        }
    }
    let mut volumes = released(site, "volumes");
    remove_space(&mut volumes);
    serde_json::from_value(volumes).unwrap()
}

#[test]
fn layers_are_extracted_without_a_daemon() {
    let site = Site::with_fixture("level-5");
    let disks = site.json("bravo", "pool scan bravo/state/pools/default --json");
    for (volume, snapshot, writes) in [("pair", "third", 3), ("pair", "fourth", 4), ("triple", "second", 2)] {
        let disk = disks.as_array().unwrap().iter().find(|it| it["volume"] == volume && it["snapshot"] == snapshot);
        let disk = disk.unwrap();
        assert_eq!(disk["is-layer"], true);
        site.run("bravo", &format!("pool extract {} {snapshot}.raw", disk["path"].as_str().unwrap()));
        assert_image(&fs::read(site.path(&format!("{snapshot}.raw"))).unwrap(), &contents(writes));
    }
}
