//! Scheduled snapshots, backups and verify runs.

use crate::crash_rig::faults::{enable_fake_clock, set_clock};
use crate::doc_cluster::{commands, section};
use crate::harness::disks::write_at;
use crate::harness::tools::{run, tool};
use crate::harness::wait::{LONG, until};
use crate::lab::WAIT_TIMEOUT;
use crate::pools::FileSystem;
use crate::volume_lab::{NAMES, Rules, VolumeLab, items, under_both_rules};
use nix::fcntl::{Flock, FlockArg};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;

/// A volume `data` on alpha and bravo that is filled with 7, and its Primary.
fn lab_with_volume(rules: Rules) -> (VolumeLab, usize) {
    let lab = VolumeLab::under(rules);
    lab.ok(2, "volume create data --size 2M --nodes alpha,bravo");
    lab.fill("data", 7);
    lab.wait_until_idle();
    let primary = lab.primary("data");
    (lab, primary)
}

fn label(schedule: &Value) -> String {
    ["job", "name"].iter().filter_map(|key| schedule[*key].as_str()).collect::<Vec<_>>().join(":")
}

fn schedule<'a>(volume: &'a Value, job: &str) -> &'a Value {
    items(&volume["schedules"]).find(|schedule| label(schedule) == job).expect("the schedule exists")
}

/// Waits until the record of `data` satisfies a condition.
/// Waits for scheduled runs, of which a test can need 60. A busy machine takes more than a second for each.
fn wait_for_volume(lab: &VolumeLab, what: &str, mut holds: impl FnMut(&Value) -> bool) {
    until(what, LONG, || {
        let volume = lab.volume("data").expect("the volume exists");
        if holds(&volume) { Ok(()) } else { Err(volume.to_string()) }
    });
}

fn snapshot_schedule_keeps_the_newest_and_spares_manual_snapshots(rules: Rules) {
    let (lab, primary) = lab_with_volume(rules);
    lab.ok(2, "snapshot create data auto-mine");
    lab.ok(2, "schedule create data snapshot --every 1s --keep 2");
    let names = |volume: &Value| -> Vec<String> {
        items(&volume["snapshots"]).map(|it| it["name"].as_str().unwrap().to_owned()).collect()
    };
    let mut seen = BTreeSet::new();
    wait_for_volume(&lab, "two scheduled snapshots have been deleted", |volume| {
        let names = names(volume);
        // There is one more between a snapshot and the deletion of the oldest.
        assert!(names.len() <= 4 && names.contains(&"auto-mine".to_owned()), "{names:?}");
        seen.extend(names.clone());
        seen.iter().take(2).all(|oldest| !names.contains(oldest))
    });
    // A longer interval ends the series without interrupting a run.
    lab.ok(2, "schedule create data snapshot --every 1d");
    lab.wait_for_output(0, "schedule list --json", "86400");
    wait_for_volume(&lab, "the last run has ended", |volume| schedule(volume, "snapshot")["running-on"].is_null());
    let volume = lab.volume("data").unwrap();
    assert_eq!(names(&volume).len(), 3, "{volume}");
    assert_eq!(schedule(&volume, "snapshot")["keep"], 2);
    assert!(schedule(&volume, "snapshot")["last-success"].is_u64(), "{volume}");
    names(&volume).iter().for_each(|name| assert_eq!(lab.first_byte(1 - primary, &format!("data@{name}")), 7));
}

fn backup_schedule_runs_on_one_copy_and_moves_when_that_fails(rules: Rules) {
    let (mut lab, primary) = lab_with_volume(rules);
    let runner = if matches!(rules, Rules::Pair) { 1 - primary } else { primary };
    let directory = lab.scratch().join("backups");
    let create = format!("schedule create data backup --every 1s --keep 1 --to {}", directory.display());
    assert!(lab.refused(2, &create).contains("is not an existing directory"));
    fs::create_dir(&directory).unwrap();
    lab.ok(2, &create);
    let finished_on = |side: usize| format!("backup of data finished on {}", NAMES[side]);
    lab.wait_for_output(2, "timeline -1", "old backups deleted");
    let timeline = lab.ok(2, "timeline -1");
    assert!(timeline.contains(&finished_on(runner)) && !timeline.contains(&finished_on(1 - runner)), "{timeline}");
    assert!(!directory.join("data/000001").exists());

    lab.kill(runner);
    // `schedule create` checks the directory on every node that still counts as online.
    lab.wait_for_members();
    lab.wait_for_output(2, "timeline -1", &finished_on(1 - runner));
    let output = lab.ok(2, &(create.replace("--every 1s", "--every 1d") + " --json"));
    assert!(output.contains("backup-location-untried"), "{output}");
    wait_for_volume(&lab, "the last run has ended", |volume| schedule(volume, "backup")["running-on"].is_null());
    lab.fill("data", 9);
    lab.wait_for_output(1 - runner, &format!("restore --yes data {}", directory.display()), "data was restored");
    assert_eq!(lab.size_and_fill("data").1, 7);

    // A directory that has gone may be an unmounted file system, so it is not created again.
    lab.ok(2, &create);
    wait_for_volume(&lab, "a backup fails", |volume| {
        // A run that has already checked the directory creates it again.
        let _ = fs::remove_dir_all(&directory);
        schedule(volume, "backup")["last-error"].as_str().is_some_and(|it| it.contains("not an existing directory"))
    });
    lab.wait_for_output(2, "timeline -1", "backup of data failed");
    lab.wait_for_output(2, "status", "the last good backup is ");
}

fn verify_schedule_fails_when_the_copies_differ(rules: Rules) {
    let lab = VolumeLab::under(rules);
    // With checksums, the verify would heal the difference.
    let (primary, _) = crate::checksums::create(&lab, "--size 2M checksums=off");
    lab.ok(2, "schedule create data verify --every 1s");
    wait_for_volume(&lab, "a verify succeeds", |volume| schedule(volume, "verify")["last-success"].is_u64());
    write_at(&lab.copies("data")[1 - primary], 8192, &[1; 4096]);
    wait_for_volume(&lab, "a verify finds the difference", |volume| {
        schedule(volume, "verify")["last-error"].as_str().is_some_and(|error| error.contains("differ"))
    });
}

fn documented_schedule_commands_succeed_and_mistakes_are_refused(rules: Rules) {
    let (lab, _) = lab_with_volume(rules);
    for line in commands(section(include_str!("../../docs/guide/backup.md"), "Schedules")) {
        let line = line.replace("/mnt/backups", lab.scratch().to_str().unwrap());
        lab.ok(2, line.strip_prefix("shimai ").expect("it is a shimai command"));
    }
    for (line, cause) in [
        ("schedule create date verify --every 1h", "did you mean data"),
        ("schedule create data backup --to relative", "--to"),
        ("schedule create data verify", "--every"),
        ("schedule create data snapshot --every 1h --keep 64", "--keep"),
        ("schedule create data verify --at 25:00", "--at"),
        ("schedule delete data snapshot --name weekly", "data has no snapshot:weekly schedule"),
        ("schedule delete data verify", "data has no verify schedule"),
    ] {
        let error = lab.refused(2, line);
        assert!(error.contains(cause), "{line}: {error}");
    }
    for setting in
        ["--to s3://key:HIDDEN@bucket/x", "--to ftp://key:HIDDEN@host", "--encrypt-to AGE-SECRET-KEY-1HIDDEN"]
    {
        let error = lab.refused(2, &format!("schedule create data backup {setting}"));
        assert!(!error.contains("HIDDEN"), "{error}");
    }
    let schedules = lab.volume("data").unwrap()["schedules"].clone();
    assert_eq!(items(&schedules).map(label).collect::<Vec<_>>(), ["snapshot", "backup", "snapshot:daily"]);
}

fn snapshot_schedule_in_a_small_pool_continues_and_leaves_room_for_a_rollback(rules: Rules) {
    // The nodes must not share the file system, so only alpha's copy moves there.
    let file_system = FileSystem::mount("mkfs.ext4", 48 << 20);
    let lab = VolumeLab::under(rules);
    lab.ok(0, &format!("pool create files --dir {} --nodes alpha", file_system.path().display()));
    lab.ok(0, "volume create data --size 8M --nodes bravo,alpha");
    lab.ok(0, "wait data");
    lab.ok(0, "volume replace-disk data alpha --pool files");
    lab.wait_until_idle();
    lab.open(lab.primary("data"), "data").write(0, &vec![7; 8 << 20]).unwrap();
    lab.ok(0, "snapshot create data mine");
    lab.fill("data", 9);
    let output = lab.ok(0, "schedule create data snapshot --every 1s --json");
    assert!(output.contains("the next snapshot of data will store its changes since mine"), "{output}");
    let mut errors = BTreeSet::new();
    let mut bytes = (10..=u8::MAX).cycle();
    wait_for_volume(&lab, "three runs have made room", |volume| {
        // A snapshot takes only as much room as has changed.
        lab.open(lab.primary("data"), "data").write(0, &vec![bytes.next().unwrap(); 8 << 20]).unwrap();
        let error = schedule(volume, "snapshot")["last-error"].as_str();
        errors.extend(error.filter(|it| it.contains("early, because a rollback needs")).map(str::to_owned));
        errors.len() >= 3
    });
    wait_for_volume(&lab, "the snapshots of the unchanged volume fit", |volume| {
        items(&volume["snapshots"]).filter(|it| it["is-ready"] == true).count() > 3
    });
    lab.ok(0, "schedule create data snapshot --every 1d");
    lab.ok(0, "snapshot rollback data mine --yes");
    assert_eq!(lab.size_and_fill("data").1, 7);
    assert!(lab.ok(0, "snapshot list data").contains("auto-"));
}

fn backups_of_a_deleted_volume_survive_the_retention_of_a_new_one_with_its_name(rules: Rules) {
    let (lab, primary) = lab_with_volume(rules);
    let directory = lab.scratch().display();
    let backup = format!("backup --keep 1 data {directory}");
    lab.ok(primary, &backup);
    lab.ok(0, "volume delete data --yes");
    lab.ok(0, "volume create data --size 2M --copies 3");
    lab.wait_until_idle();
    for side in 0..3 {
        let output = lab.ok(side, &backup);
        assert!(output.trim_end().ends_with("may be of another volume: 000001"), "{output}");
        assert_eq!(output.contains("old backups deleted: 1"), side > 0, "{output}");
    }
    let primary = lab.primary("data");
    let restore = format!("restore --yes data {directory}/data");
    assert!(lab.refused(primary, &restore).contains("two different volumes"));
    lab.wait_for_output(primary, &format!("{restore}/000001"), "data was restored");
    assert_eq!(lab.size_and_fill("data").1, 7);
}

fn snapshots_taken_while_the_clock_was_ahead_expire_first(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    for side in 0..2 {
        lab.kill(side);
        enable_fake_clock(&mut lab.nodes[side]);
        set_clock(lab.node(side), 720);
        lab.start(side, None);
        lab.wait_for_members();
    }
    lab.wait_for_output(0, "volume create data --size 2M --nodes alpha,bravo", "created the volume");
    lab.ok(0, "schedule create data snapshot --every 1s --keep 2");
    let tomorrow = shimai::io::clock::time_of_day().as_secs() + 24 * 3600;
    let are_ahead = |volume: &Value| -> Vec<bool> {
        let ready = items(&volume["snapshots"]).filter(|it| it["is-ready"] == true);
        ready.map(|it| it["at"].as_u64().unwrap() > tomorrow).collect()
    };
    wait_for_volume(&lab, "two snapshots are dated in the future", |volume| are_ahead(volume) == [true; 2]);
    (0..2).for_each(|side| set_clock(lab.node(side), 0));
    wait_for_volume(&lab, "newer ones have replaced both", |volume| are_ahead(volume) == [false; 2]);
}

#[test]
fn each_schedule_keeps_its_own_snapshots_and_a_backup_reads_those_of_a_group() {
    let (lab, _) = lab_with_volume(Rules::Pair);
    lab.ok(2, "volume create log --size 2M --copies 3");
    lab.fill("log", 5);
    let names = |volume: &str, prefix: &str| -> Vec<String> {
        let volume = lab.volume(volume).unwrap();
        items(&volume["snapshots"])
            .filter(|it| it["is-ready"] == true)
            .filter_map(|it| it["name"].as_str()?.strip_prefix(prefix))
            .map(str::to_owned)
            .collect()
    };
    let schedules = ["data snapshot --name both --with log --keep 2", "log snapshot --keep 1"];
    schedules.iter().for_each(|it| drop(lab.ok(2, &format!("schedule create {it} --every 1s"))));
    let mut seen = BTreeSet::new();
    wait_for_volume(&lab, "both schedules have run, and the group four times", |_| {
        seen.extend(names("data", "auto-both-"));
        seen.len() >= 4 && !names("log", "auto-2").is_empty()
    });
    schedules.iter().for_each(|it| drop(lab.ok(2, &format!("schedule create {it} --every 1d"))));
    until("the last runs have ended", WAIT_TIMEOUT, || {
        let found = (names("data", "auto-both-"), names("log", "auto-both-"), names("log", "auto-2"));
        let is_idle = !lab.ok(2, "schedule list --json").replace(' ', "").contains(r#""running-on":""#);
        if is_idle && found.0.len() == 2 && found.0 == found.1 && found.2.len() == 1 {
            Ok(())
        } else {
            Err(format!("{found:?}"))
        }
    });

    lab.fill("log", 6);
    let directory = lab.scratch().display();
    lab.ok(2, &format!("schedule create log backup --every 1s --from-snapshot both --to {directory}"));
    lab.wait_for_output(2, "timeline -1", "backup of log finished");
    lab.wait_for_output(lab.primary("log"), &format!("restore --yes log {directory}"), "log was restored");
    assert_eq!(lab.size_and_fill("log").1, 5);
}

#[test]
fn last_intact_snapshot_outlives_keep_until_a_newer_one_is_intact() {
    let lab = VolumeLab::new();
    // A scrub of this size takes more than one step.
    let (_, disks) = crate::checksums::create(&lab, "--size 36M scrub-interval=off");
    lab.ok(2, "schedule create data snapshot --every 1s --keep 1");
    wait_for_volume(&lab, "a snapshot is taken", |volume| schedule(volume, "snapshot")["last-success"].is_u64());
    lab.ok(2, "schedule create data snapshot --every 1d");
    wait_for_volume(&lab, "the last run has ended", |volume| schedule(volume, "snapshot")["running-on"].is_null());
    // A layer reads only what was written since the snapshot before it.
    lab.fill("data", 7);
    disks.iter().for_each(|disk| crate::checksums::damage(disk, 9));
    lab.ok(2, "schedule create data snapshot --every 1s");
    let mut kept = String::new();
    wait_for_volume(&lab, "a run spares a snapshot", |volume| {
        let error = schedule(volume, "snapshot")["last-error"].as_str().unwrap_or_default();
        kept.extend(error.strip_prefix("kept data@").and_then(|rest| rest.split(' ').next()));
        !kept.is_empty()
    });
    assert!(lab.open(0, &format!("data@{kept}")).read(0, 1 << 20).unwrap() == vec![7; 1 << 20]);
    lab.fill("data", 8);
    wait_for_volume(&lab, "it is deleted", |volume| items(&volume["snapshots"]).all(|it| it["name"] != *kept));
}

#[test]
fn check_finds_damage_in_an_earlier_file_of_the_chain_and_the_schedule_replaces_it() {
    let (lab, primary) = lab_with_volume(Rules::Pair);
    let directory = lab.scratch().join("backups");
    fs::create_dir(&directory).unwrap();
    let check = format!("backups --check {}", directory.display());
    assert!(lab.refused(2, &check).contains("there is no backup"));
    (0..2).for_each(|_| drop(lab.ok(1 - primary, &format!("backup data {}", directory.display()))));
    assert!(lab.ok(2, &check).contains("000002 is intact"));
    let image = directory.join("data/000001/volume-0.qcow2");
    let block = fs::read(&image).unwrap().chunks(4096).position(|it| it == [7; 4096]).unwrap();
    write_at(&image, block as u64 * 4096, &[8; 4096]);
    assert!(lab.refused(2, &check).contains("000001/volume-0.qcow2"));

    lab.ok(2, &format!("schedule create data backup --every 2s --check-every 1d --to {}", directory.display()));
    lab.wait_for_output(2, "timeline -1", "the check has found damage, so a new full backup was taken");
    wait_for_volume(&lab, "the check is recorded", |volume| schedule(volume, "backup")["last-check"].is_u64());
    lab.ok(2, &check);
    lab.refused(2, &format!("{check}/data/000002"));

    // A failure of `--keep` does not skip the check.
    fs::write(directory.join("data/000002/notes"), "").unwrap();
    lab.ok(2, "schedule create data backup --keep 1 --check-every 2s");
    lab.wait_for_output(2, "timeline -1", "old ones were not deleted");
    let now = Some(shimai::io::clock::time_of_day().as_secs());
    wait_for_volume(&lab, "the check runs again", |volume| schedule(volume, "backup")["last-check"].as_u64() > now);
}

#[test]
fn check_fails_for_a_scheduled_volume_whose_directory_is_gone() {
    let (lab, _) = lab_with_volume(Rules::Pair);
    let directory = lab.scratch().join("backups");
    fs::create_dir(&directory).unwrap();
    lab.ok(2, &format!("schedule create data backup --every 2s --to {}", directory.display()));
    wait_for_volume(&lab, "a run succeeds", |volume| schedule(volume, "backup")["last-success"].is_u64());
    lab.ok(2, "schedule create data backup --every 1d");
    wait_for_volume(&lab, "the last run has ended", |volume| schedule(volume, "backup")["running-on"].is_null());
    let check = format!("backups --check {}", directory.display());
    lab.ok(2, &check);
    fs::rename(directory.join("data"), directory.join("other")).unwrap();
    assert!(lab.refused(2, &check).contains("although a schedule of data writes there"));
}

#[test]
fn scheduled_backup_waits_while_another_writer_has_the_lock_of_the_directory() {
    let (lab, primary) = lab_with_volume(Rules::Pair);
    let directory = lab.scratch().join("backups");
    fs::create_dir(&directory).unwrap();
    let backup = format!("backup data {}", directory.display());
    lab.ok(primary, &backup);
    let file = fs::File::open(directory.join("data/lock")).unwrap();
    let lock = Flock::lock(file, FlockArg::LockExclusive).unwrap();
    lab.ok(2, &format!("schedule create data backup --every 2s --to {}", directory.display()));
    wait_for_volume(&lab, "a run begins", |volume| schedule(volume, "backup")["running-on"].is_string());
    assert!(lab.refused(primary, &backup).contains("another backup is being written"));
    let later = shimai::io::clock::time_of_day().as_secs() + 3;
    wait_for_volume(&lab, "the run has waited", |volume| {
        assert!(schedule(volume, "backup")["last-error"].is_null(), "{volume}");
        shimai::io::clock::time_of_day().as_secs() >= later
    });
    drop(lock);
    wait_for_volume(&lab, "the run succeeds", |volume| schedule(volume, "backup")["last-success"].is_u64());
}

/// Keeps a file system frozen.
pub(crate) struct Frozen<'a>(pub(crate) &'a FileSystem);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let _ = tool("fsfreeze").arg("--unfreeze").arg(self.0.path()).status();
    }
}

#[test]
fn backup_to_a_hung_target_fails_while_the_other_schedules_continue() {
    let target = FileSystem::mount("mkfs.ext4", 32 << 20);
    let (lab, _) = lab_with_volume(Rules::Pair);
    let create = "schedule create data backup --every 1s --keep 2";
    lab.ok(2, &format!("{create} --stall-timeout 3s --to {}", target.path().display()));
    let frozen = Frozen(&target);
    run(tool("fsfreeze").arg("--freeze").arg(target.path()));
    lab.ok(2, &format!("{create} --name other --to {}", lab.scratch().display()));
    lab.ok(2, "schedule create data snapshot --every 1s --keep 1");
    lab.wait_for_output(2, "timeline -1", "no progress for 3 seconds");
    lab.wait_for_output(2, "schedule list", "an earlier backup still hangs");
    let now = Some(shimai::io::clock::time_of_day().as_secs());
    let has_succeeded = |volume: &Value, job| schedule(volume, job)["last-success"].as_u64() > now;
    wait_for_volume(&lab, "the others succeed", |it| {
        has_succeeded(it, "snapshot") && has_succeeded(it, "backup:other")
    });
    drop(frozen);
    lab.ok(2, "schedule create data backup --stall-timeout 5m");
    wait_for_volume(&lab, "the backup succeeds again", |volume| has_succeeded(volume, "backup"));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "it takes the lock as another program does")]
fn running_backup_deletes_nothing_after_its_schedule_is_deleted_or_keeps_more() {
    let target = FileSystem::mount("mkfs.ext4", 32 << 20);
    let (lab, primary) = lab_with_volume(Rules::Pair);
    let location = target.path().display().to_string();
    lab.ok(1 - primary, &format!("backup data {location}"));
    let create = "schedule create data backup";
    for (change, number) in [("schedule delete data backup", 2), ("schedule create data backup --keep 9", 3)] {
        lab.ok(2, &format!("{create} --every 1d --keep 1 --to {location}"));
        let frozen = Frozen(&target);
        run(tool("fsfreeze").arg("--freeze").arg(target.path()));
        lab.ok(2, &format!("{create} --every 1s"));
        wait_for_volume(&lab, "a run has begun", |volume| !schedule(volume, "backup")["running-on"].is_null());
        lab.ok(2, &format!("{create} --every 1d"));
        lab.ok(2, change);
        drop(frozen);
        until("the run has ended", WAIT_TIMEOUT, || {
            let is_written = target.path().join(format!("data/{number:06}")).exists();
            let is_unlocked = || fs::File::open(target.path().join("data/lock")).unwrap().try_lock().is_ok();
            if is_written && is_unlocked() { Ok(()) } else { Err(lab.ok(2, "timeline -1")) }
        });
        assert!(target.path().join("data/000001").exists(), "{change}");
    }
    lab.wait_for_output(2, "timeline -1", "the schedule was changed or deleted during the backup");
}

#[test]
fn member_without_a_copy_forwards_verify_repair_and_backup_to_the_primary() {
    let lab = VolumeLab::with_nodes(4);
    lab.ok(0, "volume create data --size 2M --nodes alpha,bravo,charlie checksums=off");
    lab.wait_until_idle();
    lab.fill("data", 7);
    let primary = lab.primary("data");
    let outsider = (0..4).find(|side| lab.status(*side, "data").is_err()).unwrap();
    let secondary = (0..4).find(|side| ![primary, outsider].contains(side)).unwrap();
    let disk = lab.copies("data").into_iter().find(|path| path.starts_with(lab.pool_directory(secondary))).unwrap();
    write_at(&disk, 0, &[9; 4096]);
    let found = lab.refused(outsider, "verify --wait data");
    assert!(found.contains(&format!("the copy on {} is outvoted", NAMES[secondary])), "{found}");
    assert!(lab.ok(secondary, "differences data").contains("is outvoted"));
    assert!(lab.ok(outsider, "repair data").contains("repaired"));
    assert!(lab.ok(secondary, "verify --wait data").contains("verify found no differences"));
    lab.assert_copies_equal("data");

    let directory = lab.scratch().join("backups");
    let backup = format!("backup data {}", directory.display());
    assert!(lab.refused(outsider, &backup).contains("not an existing directory"));
    fs::create_dir(&directory).unwrap();
    let output = lab.ok(outsider, &backup);
    assert!(
        output.contains(&format!("directory on {}", NAMES[primary])) && output.contains("000001: full"),
        "{output}"
    );
    lab.fill("data", 8);
    lab.wait_for_output(primary, &format!("restore --yes data {}", directory.display()), "data was restored");
    assert_eq!(lab.size_and_fill("data").1, 7);
}

under_both_rules!(
    snapshot_schedule_keeps_the_newest_and_spares_manual_snapshots,
    backup_schedule_runs_on_one_copy_and_moves_when_that_fails,
    verify_schedule_fails_when_the_copies_differ,
    documented_schedule_commands_succeed_and_mistakes_are_refused,
    snapshot_schedule_in_a_small_pool_continues_and_leaves_room_for_a_rollback,
    backups_of_a_deleted_volume_survive_the_retention_of_a_new_one_with_its_name,
    snapshots_taken_while_the_clock_was_ahead_expire_first
);
