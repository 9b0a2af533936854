//! The cluster that release 0.4.0 has left with member states, forwarded attachments, an export's session, and backups
//! in a directory, a bucket and a backup target.
//!
//! `level_4` in `tools/make-fixtures` lists the commands and writes.

use std::fs;

use serde_json::{Value, json};

use crate::catalog::assert_catalog;
use crate::cluster_store::member_numbers;
use crate::level_3::{read_as_client, released};
use crate::relocation::{read_records, relocate_store, start_fixture};
use crate::samples::first_loss;
use crate::site::{COPY_NODES, GONE_NODE, NEW_NODE, NODES, Site};
use crate::volumes::{FIRST_WRITE, Write, assert_image, image};
use crate::wait::{SHORT, until};

const BYTES: usize = 4 << 20;

/// `pair` has all of these writes, the last through its attachment. `triple` has three, the last through its export.
const WRITES: [Write; 4] = [FIRST_WRITE, (0x22, 1 << 20, 8 << 10), (0x33, 2 << 20, 8 << 10), (0x44, 3 << 20, 8 << 10)];

/// The contents of a volume after its first `count` writes.
fn contents(count: usize) -> Vec<u8> {
    image(BYTES, &WRITES[..count])
}

/// Waits until alpha lists these states for alpha, bravo, echo and foxtrot.
fn assert_states(site: &Site, expected: [&str; 4]) {
    let expected = json!({"nodes": expected.map(|state| json!({"storage": state}))});
    until("the members have their states", SHORT, || {
        first_loss(&expected, &site.json("alpha", "node list --json")).map_or(Ok(()), Err)
    });
}

/// Waits until a volume has the released values of these keys.
fn assert_keys_remain(site: &Site, volume: &str, keys: &[&str]) {
    let stored = released(site, volume);
    let expected: Value = keys.iter().map(|key| (*key, stored.get(key).expect(key).clone())).collect();
    until("the volume is as the release has left it", SHORT, || {
        let shown = site.try_run("alpha", &format!("volume show {volume} --json"), "")?;
        first_loss(&expected, &serde_json::from_str(&shown).unwrap()).map_or(Ok(()), Err)
    });
}

#[test]
fn cluster_restarts_with_its_member_states_attachments_and_export_session() {
    let mut site = start_fixture("level-4", &["alpha"]);
    let state: Value = serde_json::from_str(&read_records(&site.path("alpha/state/cluster/snapshot"))[1]).unwrap();
    assert_eq!(state["grants"]["level"], 4);
    let start = |site: &mut Site, member| {
        relocate_store(site, member);
        site.start(member);
    };

    // bravo keeps its state until it returns.
    assert_states(&site, ["storing", "restarting", "attach-only", "gone"]);
    start(&mut site, "bravo");
    assert_states(&site, ["storing", "storing", "attach-only", "gone"]);
    // The attachments last while their node is offline, because its devices may still exist.
    for node in NODES {
        assert_image(&site.read_export(node, "pair@first"), &contents(1));
        assert_image(&site.read_export(node, "pair@waiting"), &contents(3));
    }
    assert_keys_remain(&site, "pair", &["attachment", "readers"]);
    let refusal = site.try_run("alpha", "snapshot delete pair first", "").unwrap_err();
    assert!(refusal.contains("attached on echo"), "{refusal}");

    start(&mut site, NEW_NODE);
    start(&mut site, GONE_NODE);
    assert_states(&site, ["storing", "storing", "attach-only", "leaving"]);
    // The devices have ended with the daemon of echo, and the schedule may have run again.
    let mut pair = released(&site, "pair");
    pair.as_object_mut().unwrap().retain(|key, _| !["attachment", "readers", "newest-backup"].contains(&key.as_str()));
    assert_catalog(&site, &[pair, released(&site, "triple")]);
    let status = site.json("alpha", "cluster status --json");
    assert_eq!(member_numbers(&status), member_numbers(&released(&site, "status")));
    until("the attachments have ended", SHORT, || {
        let pair = site.json("alpha", "volume show pair --json");
        (pair["attachment"].is_null() && pair["readers"].is_null()).then_some(()).ok_or(pair)
    });
    assert_image(&site.read_volume("pair"), &contents(4));

    assert_eq!(released(&site, "triple")["users"][0]["kind"], "disconnected-client");
    let (is_read_only, data) = until("the export opens", SHORT, || read_as_client(&site, "triple", "writer"));
    assert!(!is_read_only);
    assert_image(&data, &contents(3));
}

#[test]
fn backups_of_a_directory_a_bucket_and_a_target_restore_and_continue() {
    let site = start_fixture("level-4", &COPY_NODES);
    site.retry("alpha", "volume unexport triple --client writer");
    site.retry("alpha", "volume move triple alpha");
    let output = site.retry("alpha", "backup triple vault/plain");
    assert!(output.contains("000003: incremental"), "{output}");

    for (backup, writes) in [
        ("vault/plain/triple/000001", 1),
        ("vault/plain/triple/000003", 3),
        ("vault/plain/triple/000002", 2),
        ("vault/encrypted/triple/000001 --identity identity", 1),
    ] {
        site.retry("alpha", &format!("restore --yes triple {backup}"));
        assert_image(&site.read_volume("triple"), &contents(writes));
    }
    // The backup in the target is based on a deleted one.
    for (backup, writes) in [("vault/target/pair/000002", 2), ("backups/pair/000001", 3)] {
        site.retry("alpha", &format!("volume create restored-{writes} --from-backup {backup}"));
        assert_image(&site.read_volume(&format!("restored-{writes}")), &contents(writes));
    }
}

#[test]
fn manifests_and_block_checksums_are_read_when_images_are_damaged() {
    let site = Site::with_fixture("level-4");
    let damage = |backup: &str, offset: usize| {
        let files = fs::read_dir(site.path(backup)).unwrap().map(|entry| entry.unwrap().path());
        let image = files.max().unwrap();
        let mut bytes = fs::read(&image).unwrap();
        bytes[offset] ^= 1;
        fs::write(image, bytes).unwrap();
    };
    for location in ["backups", "vault/plain", "vault/encrypted", "vault/target"] {
        site.run("alpha", &format!("backups --check {location}"));
    }
    let listed = site.json("alpha", "backups vault/plain --json");
    assert_eq!(first_loss(&json!({"name": "triple", "is-registered": true}), &listed[1]["description"]), None);

    // Without the checksum of each block, the error could name only the file.
    damage("backups/pair/000001", 128 << 10);
    let error = site.try_run("alpha", "restore --dry-run pair backups", "").unwrap_err();
    assert!(error.contains("the block at byte 0 of the volume"), "{error}");
    // Now only the manifest has the description.
    damage("vault/plain/triple/000002", 4096);
    assert_eq!(site.json("alpha", "backups vault/plain --json")[1]["description"], listed[1]["description"]);
}
