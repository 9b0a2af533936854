//! Thin pools that are nearly or completely full.

use crate::harness::clients::qemu_io;
use crate::pools::FileSystem;
use crate::volume_lab::{NAMES, Rules, VolumeLab, under_both_rules};
use std::fs::{self, File};
use std::io::Write;

const MIB: u64 = 1 << 20;

/// Starts a cluster whose nodes share the thin pool `thin`.
fn start(rules: Rules) -> (FileSystem, VolumeLab) {
    let file_system = FileSystem::mount("mkfs.ext4", 96 * MIB);
    let lab = VolumeLab::under(rules);
    lab.ok(0, &format!("pool create thin --thin --dir {}", file_system.path().join("pool").display()));
    (file_system, lab)
}

fn available(file_system: &FileSystem) -> u64 {
    let space = nix::sys::statvfs::statvfs(&file_system.path()).unwrap();
    space.blocks_available() * space.fragment_size()
}

/// Takes up to `bytes` of the file system.
fn occupy(file_system: &FileSystem, bytes: u64) {
    let mut file = File::options().create(true).append(true).open(file_system.path().join("filler")).unwrap();
    let _ = (0..bytes / 4096).try_for_each(|_| file.write_all(&[1; 4096]));
    file.sync_all().unwrap();
}

fn free(file_system: &FileSystem) {
    fs::remove_file(file_system.path().join("filler")).unwrap();
}

fn io(lab: &VolumeLab, volume: &str, command: &str) {
    qemu_io(&lab.uri(lab.primary(volume), volume), &[command]);
}

#[test]
fn restore_is_refused_or_stopped_before_it_fills_a_thin_pool() {
    let (file_system, lab) = start(Rules::Pair);
    lab.ok(0, "volume create data --size 100M --pool thin --nodes alpha,bravo");
    io(&lab, "data", "write -P 1 0 8M");
    lab.ok(0, &format!("backup data {}", lab.scratch().display()));
    let restore = format!("volume create trial --from-backup {}/data", lab.scratch().display());
    occupy(&file_system, available(&file_system) - 10 * MIB);
    assert!(lab.refused(0, &restore).contains("the backup has 8 MiB of data") && lab.volume("trial").is_none());
    // Each copy fits, but not both.
    free(&file_system);
    occupy(&file_system, available(&file_system) - 16 * MIB);
    assert!(lab.refused(0, &restore).contains("is too full for a restore"));
    assert!(available(&file_system) > 3 * MIB);
    free(&file_system);
    lab.ok(0, &restore);
    io(&lab, "trial", "read -P 1 0 8M");

    io(&lab, "data", "write -P 2 0 8M");
    io(&lab, "trial", "write -z -u 0 4M");
    occupy(&file_system, available(&file_system) - 4 * MIB);
    let error = lab.refused(lab.primary("data"), &format!("restore --yes data {}/data", lab.scratch().display()));
    assert!(error.contains("cannot keep the present data") && error.contains("--no-snapshot"), "{error}");
    let in_place = |name| format!("restore --yes --no-snapshot {name} {}/data", lab.scratch().display());
    lab.wait_for_output(lab.primary("data"), &in_place("data"), "data was restored");
    io(&lab, "data", "read -P 1 0 8M");
    assert!(lab.refused(lab.primary("trial"), &in_place("trial")).contains("is too full for a restore"));
    io(&lab, "trial", "read -P 0 0 4M");
}

#[test]
fn disk_is_replaced_in_its_thin_pool_only_if_both_disks_fit() {
    let (file_system, lab) = start(Rules::Pair);
    lab.ok(0, "volume create data --size 100M --pool thin --nodes alpha,bravo");
    io(&lab, "data", "write -P 1 0 16M");
    occupy(&file_system, available(&file_system) - 14 * MIB);
    let replace = format!("volume replace-disk data {}", NAMES[1 - lab.primary("data")]);
    assert!(lab.refused(0, &replace).contains("has no room for the new disk beside the old one"));
    free(&file_system);
    lab.ok(0, &replace);
    lab.wait_until_idle();
    io(&lab, "data", "read -P 1 0 16M");
}

fn resync_pauses_before_it_fills_a_thin_pool_and_continues_with_room(rules: Rules) {
    let (file_system, lab) = start(rules);
    lab.ok(0, "volume create data --size 16M --nodes alpha,bravo c-plan-ahead=0 resync-rate=2M");
    io(&lab, "data", "write -P 1 0 16M");
    occupy(&file_system, available(&file_system) - 7 * MIB);
    lab.ok(0, &format!("volume replace-disk data {} --pool thin", NAMES[1 - lab.primary("data")]));
    lab.wait_for_output(2, "why data", "is paused, because it would fill the thin pool");
    lab.wait_for_output(lab.primary("data"), "why data", "is paused by the peer");
    assert!(available(&file_system) > MIB);
    lab.fill("data", 2);
    lab.ok(0, "volume set data resync-rate=100M");
    free(&file_system);
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
}

under_both_rules!(resync_pauses_before_it_fills_a_thin_pool_and_continues_with_room);

fn disks_that_failed_for_lack_of_space_return_with_room(rules: Rules) {
    let (file_system, lab) = start(rules);
    lab.ok(
        0,
        &format!("volume create data --size 8M --pool thin --copies {}", if rules == Rules::Pair { 2 } else { 3 }),
    );
    lab.wait_until_idle();
    lab.fill("data", 7);
    occupy(&file_system, u64::MAX);
    let primary = lab.primary("data");
    let mut client = lab.open(primary, "data");
    // The write fails, or waits for a disk.
    let writer = std::thread::spawn(move || drop(client.write(4 * MIB, &vec![8; MIB as usize])));
    lab.wait_for_output(primary, "why data", "a full disk needs free space");
    free(&file_system);
    writer.join().unwrap();
    lab.wait_until_idle();
    lab.ok(0, "wait");
    assert_eq!(lab.size_and_fill("data").1, 7);
    io(&lab, "data", "write -P 9 4M 1M");
    lab.assert_copies_equal("data");
}

under_both_rules!(disks_that_failed_for_lack_of_space_return_with_room);
