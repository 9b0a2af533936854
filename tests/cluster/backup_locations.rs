//! What a backup shares with others: its location, the file system there, and its snapshot.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;

use nix::fcntl::{Flock, FlockArg};

use crate::harness::LONG;
use crate::harness::clients::qemu_io;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::pools::FileSystem;
use crate::schedules::Frozen;
use crate::volume_lab::{VolumeLab, items};

/// Kills all daemons, calls `change` with the state directory of each, and starts them again.
fn while_stopped(lab: &mut VolumeLab, change: impl Fn(&str)) {
    lab.wait_until_idle();
    (0..3).for_each(|side| lab.kill(side));
    (0..3).for_each(|side| change(lab.node(side).dir.join("state").to_str().unwrap()));
    (0..3).for_each(|side| lab.start(side, None));
    lab.wait_for_members();
    lab.wait_until_idle();
}

#[test]
fn revert_of_all_members_keeps_the_lost_writes_at_every_location() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 2M --nodes alpha,bravo");
    let locations = ["one", "two"].map(|name| PathBuf::from(lab.backup_location(name)));
    let back_up = |lab: &VolumeLab, at: usize| {
        lab.ok(lab.primary("data"), &format!("backup data {} --keep 1", locations[at].display()))
    };
    lab.fill("data", 1);
    while_stopped(&mut lab, |state| drop(run(tool("cp").args(["-a", state, &format!("{state}.saved")]))));
    lab.fill("data", 2);
    (0..2).for_each(|at| drop(back_up(&lab, at)));
    // The files keep their inodes, as in the snapshot of a virtual machine.
    let revert = r#"cd "$0" && find . -type f | while read -r it; do [ -e "$0.saved/$it" ] || rm "$it"; done; cp -a "$0.saved/." ."#;
    while_stopped(&mut lab, |state| drop(run(tool("sh").args(["-c", revert, state]))));
    assert_eq!(lab.size_and_fill("data").1, 1);
    for at in [0, 0, 1, 1] {
        let output = back_up(&lab, at);
        assert!(output.contains("gave up: 000001"), "{at}: {output}");
    }
    for location in &locations {
        assert_eq!([1, 2, 3].map(|it| location.join(format!("data/00000{it}")).exists()), [true, false, true]);
    }
}

#[test]
fn backup_leaves_the_reserve_of_a_thin_pool_on_its_file_system() {
    let file_system = FileSystem::mount("mkfs.ext4", 96 << 20);
    let lab = VolumeLab::new();
    lab.ok(0, &format!("pool create thin --thin --dir {}", file_system.path().join("pool").display()));
    lab.ok(0, "volume create thin --size 32M --pool thin --copies 1 --nodes alpha");
    lab.ok(0, "volume create data --size 100M --copies 1 --nodes alpha");
    let backup = format!("backup data {} --full", file_system.path().display());
    qemu_io(&lab.uri(0, "data"), &["write -P 1 0 30M"]);
    lab.ok(0, &backup);
    lab.ok(0, &backup);
    let error = lab.refused(0, &backup);
    assert!(error.contains("reserved for the thin pool thin"), "{error}");
    assert!(lab.ok(0, &format!("{backup} --keep 1")).contains("old backups deleted"));
    lab.fill("thin", 2);
}

#[test]
fn schedule_keeps_a_snapshot_until_its_backup_has_ended() {
    let target = FileSystem::mount("mkfs.ext4", 32 << 20);
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 2M --nodes alpha,bravo");
    lab.fill("data", 7);
    lab.wait_until_idle();
    let ready = || {
        let volume = lab.volume("data").unwrap();
        let snapshots = items(&volume["snapshots"]).filter(|it| it["is-ready"] == true);
        BTreeSet::from_iter(snapshots.map(|it| it["name"].as_str().unwrap().to_owned()))
    };
    lab.ok(2, "schedule create data snapshot --every 2s --keep 60");
    let first = until("there are two snapshots", LONG, || Some(ready()).filter(|it| it.len() > 1).ok_or("not yet"));
    let name = first.first().unwrap();
    drop(lab.open(0, &format!("data@{name}")));

    run(tool("fsfreeze").arg("--freeze").arg(target.path()));
    let frozen = Frozen(&target);
    let mut command = Command::new(SHIMAI);
    command.arg("--run-dir").arg(lab.node(0).run_dir()).args(["backup", &format!("data@{name}")]).arg(target.path());
    let backup = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let recorded = lab.node(0).dir.join("state/backup-mount-points");
    until("the backup has begun", LONG, || recorded.exists().then_some(()).ok_or("not yet"));
    lab.ok(2, "schedule create data snapshot --every 2s --keep 1");
    let second = first.iter().nth(1).unwrap();
    until("the others have expired", LONG, || (!ready().contains(second)).then_some(()).ok_or("not yet"));
    drop(frozen);
    let result = backup.wait_with_output().unwrap();
    assert!(result.status.success(), "{result:?}");
    until("the snapshot expires", LONG, || (!ready().contains(name)).then_some(()).ok_or("not yet"));
}

#[test]
fn lock_that_the_storage_keeps_for_a_failed_node_is_taken_over_after_its_lease() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 2M --copies 1 --nodes alpha");
    let directory = lab.scratch().join("backups/data");
    let mistyped = lab.scratch().join("nas/backups");
    assert!(lab.refused(0, &format!("backup data {}", mistyped.display())).contains("does not exist"));
    assert!(!lab.scratch().join("nas").exists());
    let backup = format!("backup data {}", lab.backup_location("backups"));
    lab.ok(0, &backup);
    // The backup dies before it has removed its lease, and the test keeps its lock as an NFSv3 server would.
    let mut killed = tool("strace");
    killed.args(["-f", "-e", "trace=fsync", "-e", "inject=fsync:signal=KILL", SHIMAI, "--run-dir"]);
    assert!(!killed.arg(lab.node(0).run_dir()).args(backup.split(' ')).output().unwrap().status.success());
    let _lock = Flock::lock(File::open(directory.join("lock")).unwrap(), FlockArg::LockExclusive).unwrap();
    assert!(lab.refused(0, &backup).contains("another backup is being written"));
    let names = || BTreeSet::from_iter(fs::read_dir(&directory).unwrap().map(|it| it.unwrap().file_name()));
    for name in names() {
        File::open(directory.join(name)).unwrap().set_modified(UNIX_EPOCH).unwrap();
    }
    lab.fill("data", 3);
    // The images of the killed backup may still be open.
    lab.wait_for_output(0, &backup, "000002: incremental");
    assert_eq!(Vec::from_iter(names()), ["000001", "000002", "last-begun", "lock"]);
}
