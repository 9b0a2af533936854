//! Disks, checkpoints, backups and undo files that the release has written. `tools/make-fixtures` lists the writes.

use std::fs::{self, File};

use serde_json::Value;

use crate::samples::first_loss;
use crate::site::{NODES, Site};
use crate::wait::{SHORT, until};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The size of the volume on a disk of 16 MiB with internal metadata.
const VOLUME_BYTES: usize = 16 * MIB - 40 * KIB;

/// A write: the repeated byte, the offset and the length.
pub(crate) type Write = (u8, usize, usize);

/// Every fixture starts with this write.
pub(crate) const FIRST_WRITE: Write = (0x11, 0, 64 * KIB);

const CRASHED_PRIMARY: [Write; 4] =
    [FIRST_WRITE, (0x22, MIB, 8 * KIB), (0x33, 5 * MIB, 4 * KIB), (0x44, 9 * MIB, 4 * KIB)];

/// Backups were taken after the first, second and fourth write.
const BACKED_UP: [Write; 5] =
    [FIRST_WRITE, (0x22, MIB, 128 * KIB), (0x33, 32 * KIB, 64 * KIB), (0, MIB, 64 * KIB), (0x44, 9 * MIB, 4 * KIB)];

/// Asserts that a whole volume holds exactly these writes, and zeroes elsewhere.
#[track_caller]
pub(crate) fn assert_contents(found: &[u8], writes: &[Write]) {
    assert_image(found, &image(VOLUME_BYTES, writes));
}

/// The contents of a blank volume after these writes.
pub(crate) fn image(bytes: usize, writes: &[Write]) -> Vec<u8> {
    let mut image = vec![0; bytes];
    writes.iter().for_each(|&(byte, offset, length)| image[offset..offset + length].fill(byte));
    image
}

#[track_caller]
pub(crate) fn assert_image(found: &[u8], expected: &[u8]) {
    assert_eq!(found.len(), expected.len(), "the size of the volume");
    let differs = found.chunks(4 * KIB).zip(expected.chunks(4 * KIB)).position(|(found, expected)| found != expected);
    assert_eq!(differs, None, "the first 4 KiB block that differs");
}

#[test]
fn v08_metadata_keeps_out_of_sync_bits_and_hot_extents() {
    check_crashed_primary("v08");
}

#[test]
fn v09_metadata_keeps_out_of_sync_bits_and_hot_extents() {
    check_crashed_primary("v09");
}

fn check_crashed_primary(format: &str) {
    let mut site = Site::with_fixture(format);
    for node in NODES {
        let dump = site.run(node, "dump-md --force data");
        let released = site.text(&format!("{node}/dump-md"));
        assert!(released.contains(&format!("version \"{format}\";")), "{released}");
        let without_comments: Vec<&str> = dump.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(without_comments, released.lines().collect::<Vec<_>>());
    }

    site.start("alpha");
    site.run("alpha", "up data");
    let peer_device = |site: &Site| site.json("alpha", "status --json")[0]["connections"][0]["peer_devices"][0].clone();
    // 12 KiB come from the bitmap, and one extent of 4 MiB from the activity log.
    assert_eq!(peer_device(&site)["out-of-sync"], 12 + 4096);

    site.start("bravo");
    site.run("bravo", "up data");
    site.wait_for_sync();
    assert_eq!(peer_device(&site)["out-of-sync"], 0);
    site.run("bravo", "primary data");
    assert_contents(&site.read_export("bravo", "data"), &CRASHED_PRIMARY);
}

#[test]
fn remembered_disk_size_finds_the_metadata_of_a_grown_disk() {
    let mut site = Site::with_fixture("backup");
    File::options().write(true).open(site.path("alpha/disk")).unwrap().set_len(32 << 20).unwrap();
    site.start_pair();
    site.run("alpha", "primary data");
    assert_contents(&site.read_export("alpha", "data"), &BACKED_UP);
}

#[test]
fn each_backup_of_a_chain_restores_its_contents() {
    let mut site = Site::with_fixture("backup");
    site.start_pair();
    site.run("alpha", "primary data");
    for (backup, writes) in [(1, 1), (3, 4), (2, 2)] {
        // A restore is refused until the daemon has noticed that the previous client is gone.
        site.retry("alpha", &format!("restore --yes data backups/data/{backup:06}"));
        assert_contents(&site.read_export("alpha", "data"), &BACKED_UP[..writes]);
    }
}

#[test]
fn checkpoints_continue_the_backup_chain_incrementally() {
    let mut site = Site::with_fixture("backup");
    site.start_pair();
    let released: Value = serde_json::from_str(&site.text("checkpoints.json")).unwrap();
    assert_eq!(released.as_array().unwrap().last().unwrap()["changed-bytes"], 64 * KIB);
    for node in NODES {
        until("the release's checkpoints are listed", SHORT, || {
            first_loss(&released, &site.json(node, "checkpoint list data --json")).map_or(Ok(()), Err)
        });
    }

    site.run("bravo", "backup data backups");
    site.run("alpha", "primary data");
    site.run("alpha", "restore --yes data backups/data/000001");
    site.retry("alpha", "restore --yes data backups/data/000004");
    assert_contents(&site.read_export("alpha", "data"), &BACKED_UP);
    fs::remove_dir_all(site.path("backups/data/000003")).unwrap();
    let without_parent = site.try_run("alpha", "restore --dry-run data backups/data/000004", "");
    assert!(without_parent.is_err(), "the new backup is a full one");
}

#[test]
fn undo_file_exports_the_data_that_lost_a_split_brain() {
    let mut site = site_with_undo_file();
    site.start_pair();
    site.run("bravo", "split-brain undo data");
    let lost = [FIRST_WRITE, (0x33, 1028 * KIB, 8 * KIB), (0x44, 5 * MIB, 4 * KIB)];
    assert_contents(&site.read_export("bravo", "data/before-split-brain"), &lost);
    site.run("bravo", "primary data");
    assert_contents(&site.read_export("bravo", "data"), &[FIRST_WRITE, (0x22, MIB, 8 * KIB), (0x55, 0, 4 * KIB)]);
}

/// Unpacks the fixture `undo`, and dates its undo file today so that the retention period has not passed.
pub(crate) fn site_with_undo_file() -> Site {
    // The header: magic (8 bytes), version, length and CRC of the JSON (4 bytes each), JSON.
    const JSON_AT: usize = 20;
    let site = Site::with_fixture("undo");
    let path = fs::read_dir(site.path("bravo/state/snapshots")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = fs::read(&path).unwrap();
    let length = u32::from_le_bytes(bytes[12..16].try_into().unwrap()) as usize;
    let mut header: Value = serde_json::from_slice(&bytes[JSON_AT..JSON_AT + length]).unwrap();
    header["created"] = shimai::io::clock::time_of_day().as_secs().into();
    let json = serde_json::to_vec(&header).unwrap();
    bytes[16..JSON_AT].copy_from_slice(&crc32c::crc32c(&json).to_le_bytes());
    bytes[JSON_AT..JSON_AT + length].copy_from_slice(&json);
    fs::write(path, bytes).unwrap();
    site
}

#[test]
fn stored_plain_and_encrypted_backups_are_described_and_intact() {
    let site = Site::with_fixture("described-backups");
    for (location, is_encrypted) in [("plain", false), ("enc", true)] {
        let listed = site.json("alpha", &format!("backups {location} --json"));
        assert_eq!(listed[0]["is-encrypted"], is_encrypted);
        assert_eq!(listed[0]["description"]["options"]["ping-int"], "7");
        site.run("alpha", &format!("restore --dry-run data {location} --identity test-identity"));
    }
}

#[test]
fn stored_backup_has_its_history_and_the_checksums_of_its_blocks() {
    let site = Site::with_fixture("checked-backups");
    assert_eq!(site.json("alpha", "backups backups --json")[0]["description"]["history"], "0");
    // The second backup has replaced this block.
    let path = site.path("backups/data/000001/volume-0.qcow2");
    let mut image = fs::read(&path).unwrap();
    image[128 * KIB] ^= 1;
    fs::write(path, image).unwrap();
    site.run("alpha", "restore --dry-run data backups");
    let error = site.try_run("alpha", "restore --dry-run data backups/data/000001", "").unwrap_err();
    assert!(error.contains("the block at byte 0 of the volume"), "{error}");
}

#[test]
fn copy_of_a_bucket_with_manifests_lists_and_restores() {
    let site = Site::with_fixture("bucket-backups");
    // Release 0.3.0 wrote the first backup, and the writer of the fourth was killed.
    let restored = site.run("alpha", "restore --dry-run data vault");
    assert!(restored.contains("data/000003 of"), "{restored}");
    let files = fs::read_dir(site.path("vault/data/000003")).unwrap().map(|it| it.unwrap().path());
    let image = files.max().unwrap();
    fs::write(&image, vec![0; image.metadata().unwrap().len() as usize]).unwrap();
    // Now only the manifest has the header.
    assert_eq!(site.json("alpha", "backups vault --json")[2]["description"]["name"], "data");
}
