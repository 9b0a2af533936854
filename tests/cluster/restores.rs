//! Restores that are interrupted or stale, and new volumes from backups.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use serde_json::Value;

use crate::harness::clients::qemu_io;
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::write_at;
use crate::harness::nbd::Nbd;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{output, run, tool};
use crate::harness::wait::until;
use crate::harness::{Cluster, LONG, Node, Options};
use crate::volume_file_systems::Machines;
use crate::volume_lab::{Rules, VolumeLab, under_both_rules};

/// Runs a command that restores 32 MiB, and kills it among its writes, of which a socket takes about 200 KiB at a time.
pub(crate) fn interrupt(node: &Node, line: &str) {
    let mut command = tool("strace");
    command.args(["-e", "trace=sendto", "-e", "inject=sendto:signal=KILL:when=50", SHIMAI, "--run-dir"]);
    let result = output(command.arg(node.run_dir()).args(line.split(' ')));
    assert_eq!(result.status.code(), None, "{}", String::from_utf8_lossy(&result.stderr));
}

/// Runs a command of `qemu-io` as soon as the volume is served.
fn io(lab: &VolumeLab, volume: &str, command: &str) {
    let primary = lab.primary(volume);
    drop(lab.open(primary, volume));
    qemu_io(&lab.uri(primary, volume), &[command]);
}

/// Creates `data` with a backup of ones, then fills it with twos. Returns the location.
fn prepare(lab: &VolumeLab, options: &str) -> String {
    let location = lab.backup_location("backups");
    lab.ok(0, &format!("volume create data --size 32M {options}"));
    io(lab, "data", "write -P 1 0 32M");
    lab.ok(lab.primary("data"), &format!("backup data {location}"));
    io(lab, "data", "write -P 2 0 32M");
    lab.wait_until_idle();
    location
}

fn interrupted_restore_is_undone_by_the_next_primary(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    let restore =
        format!("restore --yes data {}", prepare(&lab, if rules == Rules::Pair { "--copies 2" } else { "--copies 3" }));
    io(&lab, "data", "write -z -u 0 128k");
    let first = lab.primary("data");
    interrupt(lab.node(first), &restore);
    lab.kill(first);
    io(&lab, "data", "read -P 0 0 128k");
    io(&lab, "data", "read -P 2 128k 32640k");
    let second = lab.primary("data");
    lab.wait_for_output(second, "timeline -1", "it was interrupted");
    assert!(lab.ok(second, &restore).contains("before-restore-2"));
    io(&lab, "data", "read -P 1 0 32M");
    assert_eq!(lab.open(second, "data@before-restore-2").read(1 << 20, 512).unwrap(), vec![2; 512]);
    lab.start(first, None);
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
}

under_both_rules!(interrupted_restore_is_undone_by_the_next_primary);

#[test]
fn half_restored_volume_is_neither_served_nor_backed_up_until_a_restore_or_a_rollback() {
    let lab = VolumeLab::new();
    let location = prepare(&lab, "--copies 2");
    let restore = format!("restore --yes --no-snapshot data {location}");
    lab.ok(0, "snapshot create data twos");
    for (remedy, byte) in [(restore.as_str(), 1), ("snapshot rollback data twos --yes", 2)] {
        let primary = lab.primary("data");
        interrupt(lab.node(primary), &restore);
        lab.wait_for_output(primary, "why data", "its data is incomplete");
        for export in ["data", "data/exclusive"] {
            assert!(Nbd::open(&lab.socket(primary, "data"), export).is_err(), "{export}");
        }
        assert!(lab.refused(primary, &format!("backup data {location}")).contains("has not finished"));
        lab.ok(primary, remedy);
        io(&lab, "data", &format!("read -P {byte} 0 32M"));
    }
}

#[test]
fn older_backup_than_the_cluster_knows_must_be_named() {
    let lab = VolumeLab::new();
    let location = prepare(&lab, "--copies 2");
    let primary = lab.primary("data");
    lab.ok(primary, &format!("backup data {}", lab.backup_location("backups-newer")));
    for command in ["restore --yes data", "volume create trial --from-backup"] {
        let error = lab.refused(primary, &format!("{command} {location}/data"));
        assert!(error.contains("-newer/data/000001"), "{error}");
    }
    let dry_run = lab.node(primary).shimai(&["restore", "--dry-run", "data", &location]);
    assert!(dry_run.out.contains("is intact") && dry_run.err.contains("-newer/data/000001"), "{dry_run:?}");
    lab.ok(primary, &format!("restore --yes data {location}/data/000001"));
    io(&lab, "data", "read -P 1 0 32M");
}

#[test]
fn keep_spares_the_backup_of_a_restore_that_waits_at_its_prompt() {
    let lab = VolumeLab::new();
    let location = prepare(&lab, "--copies 1");
    let primary = lab.primary("data");
    let mut command = tool("script");
    command.args(["-qfec", &format!("{SHIMAI} restore data {location}"), "/dev/null"]);
    command.env("SHIMAI_RUN_DIR", lab.node(primary).run_dir());
    let mut restore = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(restore.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.find(|line| line.contains("will be replaced")).unwrap().contains("on every copy"));
    lab.ok(primary, &format!("backup data {location} --keep 1"));
    assert!(lab.scratch().join("backups/data/000001").exists());
    restore.stdin.as_mut().unwrap().write_all(b"yes\n").unwrap();
    let rest = Vec::from_iter(lines);
    assert!(restore.wait().unwrap().success(), "{rest:?}");
    io(&lab, "data", "read -P 1 0 32M");
}

#[test]
fn damaged_backup_is_refused_before_its_volume_is_created() {
    let lab = VolumeLab::new();
    let location = prepare(&lab, "--copies 2");
    write_at(&lab.scratch().join("backups/data/000001/volume-0.qcow2"), 1 << 20, &[0]);
    let error = lab.refused(0, &format!("volume create trial --from-backup {location}/data"));
    let expected = "at byte 917504 of the volume; bad blocks of 64 KiB in all: 1; restore an earlier backup";
    assert!(error.contains(expected) && lab.volume("trial").is_none(), "{error}");
    std::fs::create_dir(lab.scratch().join("backups/data/000002")).unwrap();
    let error = lab.refused(0, &format!("volume create trial --from-backup {location}/data"));
    assert!(error.contains("000002 has no volume; put its files back"), "{error}");
}

#[test]
fn backup_of_an_old_snapshot_does_not_take_the_place_of_newer_ones() {
    let lab = VolumeLab::new();
    let location = prepare(&lab, "--copies 2");
    let primary = lab.primary("data");
    lab.ok(primary, "snapshot create data twos");
    let now = || shimai::io::clock::time_of_day().as_secs();
    let taken = now();
    until("the next second has begun", LONG, || (now() > taken).then_some(()).ok_or("not yet"));
    lab.fill("data", 3);
    lab.ok(primary, &format!("backup data {location}"));
    assert!(lab.ok(primary, &format!("backup data@twos {location} --keep 1")).contains("deletes nothing"));
    let restore = format!("restore --yes --no-snapshot data {location}/data");
    assert!(lab.refused(primary, &restore).contains("000002 has newer data"));
    assert!(lab.refused(primary, &format!("restore --dry-run data {location}")).contains("000002 has newer data"));
    for (number, byte) in [(3, 2), (2, 3)] {
        lab.ok(primary, &format!("{restore}/{number:06}"));
        assert_eq!(lab.size_and_fill("data").1, byte);
    }
}

#[test]
fn another_cluster_creates_the_volume_as_described_after_an_interrupted_attempt() {
    let mut lost = VolumeLab::new();
    let location = prepare(&lost, "--copies 3 --label team=a ping-int=7 cram-hmac-alg=sha1 shared-secret=sesame");
    (0..3).for_each(|side| lost.kill(side));
    let listed = run(std::process::Command::new(SHIMAI).args(["backups", &location, "--json"]));
    assert_eq!(serde_json::from_str::<Value>(&listed).unwrap()[0]["description"]["copies"], 3);
    assert!(!listed.contains("sesame"), "{listed}");

    let lab = VolumeLab::new();
    let create = format!("volume create data --from-backup {location} --size 40M");
    interrupt(lab.node(2), &create);
    lab.wait_for_output(1, "why data", "volume create data --from-backup");
    lab.ok(1, &create);
    io(&lab, "data", "read -P 1 0 32M");
    lab.wait_until_idle();
    let volume: Value = serde_json::from_str(&lab.ok(1, "volume show data --json")).unwrap();
    assert!(
        volume["size"] == 40 << 20 && volume["labels"]["team"] == "a" && volume["options"]["net.ping-int"] == "7",
        "{volume}"
    );
    assert_eq!(lab.copies("data").len(), 3);
    lab.fill("data", 3);
    assert!(lab.refused(1, &create).contains("exists already"));
    lab.ok(1, &format!("{create} --if-not-exists"));
    assert_eq!(lab.size_and_fill("data").1, 3);

    // Both clusters have one name, and this one cannot know that the other is gone.
    let back_up = |option: &str| lab.ok(lab.primary("data"), &format!("backup data {location} --keep 1{option}"));
    // The marker of the killed restore would keep the backup for an hour.
    run(tool("sh").args(["-c", "rm data/restoring-*"]).current_dir(&location));
    let original = lost.scratch().join("backups/data/000001");
    assert!(back_up("").contains("--adopt-backups") && original.exists());
    assert!(back_up(" --adopt-backups").contains("old backups deleted: 2") && !original.exists());
}

#[test]
fn restored_xfs_is_mounted_before_its_origin_also_on_a_volume_that_had_ext4() {
    let cluster = Machines::new();
    cluster.sh(
        0,
        "set -e; shimai volume create data --size 300M --copies 1 --nodes alpha --mount /srv/data --fs xfs
        shimai volume create trial --size 320M --copies 1 --nodes alpha --mount /srv/trial --fs ext4
        echo kept >/srv/data/file
        shimai resource disable data-mount trial-mount --wait
        mkdir /srv/backups; shimai backup data /srv/backups
        shimai restore --yes --no-snapshot trial /srv/backups/data >/srv/output
        grep 'shimai volume grow trial --size 327680K' /srv/output
        shimai resource enable trial-mount --wait; shimai resource enable data-mount --wait",
    );
    cluster.wait(0, "cmp /srv/data/file /srv/trial/file");
}

#[test]
fn half_restored_res_resource_is_served_by_neither_node_until_its_restore_is_repeated_or_abandoned() {
    let mut cluster = Cluster::with_primary(Options::default());
    let location = cluster.scratch().display().to_string();
    let restore = ["restore", "--yes", RESOURCE, &location];
    let is_reported = |node: &Node| node.shimai(&["why", RESOURCE]).out.contains("has not finished");
    qemu_io(&cluster.a.nbd_uri(0), &["write -P 1 0 32M"]);
    cluster.a.ok(&["backup", RESOURCE, &location]);
    interrupt(&cluster.a, &restore.join(" "));
    let is_served = |node: &Node| Nbd::open(&node.nbd_socket(), RESOURCE).is_ok();
    let wait_until_closed = |node: &Node| node.wait("the volume is closed", LONG, |status| !status.volumes[0].open);
    wait_until_closed(&cluster.a);
    assert!(!is_served(&cluster.a));
    cluster.a.kill9();
    cluster.b.wait("the peer is disconnected", LONG, |status| !status.peers[0].is_connected());
    cluster.b.ok(&["primary", RESOURCE]);
    assert!(!is_served(&cluster.b) && is_reported(&cluster.b));
    assert!(cluster.b.refused(&["backup", RESOURCE, &location], 20).contains("has not finished"));

    // The node that has missed the repetition loses its mark with the resync.
    cluster.b.ok(&restore);
    cluster.b.ok(&["secondary", RESOURCE]);
    cluster.a.start();
    cluster.a.up();
    cluster.wait_in_sync();
    cluster.a.ok(&["primary", RESOURCE]);
    qemu_io(&cluster.a.nbd_uri(0), &["read -P 1 0 32M"]);

    // The mark survives a crash of both nodes.
    wait_until_closed(&cluster.a);
    interrupt(&cluster.a, &restore.join(" "));
    cluster.a.kill9();
    cluster.b.kill9();
    cluster.start();
    cluster.up();
    cluster.wait_in_sync();
    cluster.a.ok(&["primary", RESOURCE]);
    assert!(!is_served(&cluster.a) && is_reported(&cluster.a));
    cluster.a.ok(&["restore", "--abandon", RESOURCE]);
    assert!(is_served(&cluster.a) && !is_reported(&cluster.a) && !is_reported(&cluster.b));
}

#[test]
fn restore_passes_over_a_replaced_damaged_block_and_zeroes_what_a_grow_has_added() {
    let lab = VolumeLab::new();
    let (primary, _) = crate::checksums::create(&lab, "--size 4M");
    let location = lab.scratch().display();
    let full = lab.scratch().join("data/000001/volume-0.qcow2");
    lab.ok(primary, &format!("backup data {location}"));
    io(&lab, "data", "write -P 8 0 64k");
    lab.ok(primary, &format!("backup data {location}"));
    run(tool("qemu-img").arg("check").arg(&full));
    write_at(&full, 2 << 16, &[0]);
    lab.ok(0, "volume grow data --size 8M");
    io(&lab, "data", "write -P 2 0 8M");
    lab.wait_for_output(primary, &format!("restore --yes data {location}"), "data was restored");
    ["8 0 64k", "7 64k 960k", "0 1M 7M"].iter().for_each(|it| io(&lab, "data", &format!("read -P {it}")));
}

/// Runs a command whose daemon dies at a crash point, starts that daemon again, and returns the command's output.
pub(crate) fn run_through_crash(lab: &mut VolumeLab, side: usize, point: &str, line: &str) -> String {
    std::fs::write(lab.node(side).run_dir().join("crash-at"), point).unwrap();
    let mut command = std::process::Command::new(SHIMAI);
    command.arg("--run-dir").arg(lab.node(side).run_dir()).args(line.split(' '));
    let running = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until(point, LONG, || lab.has_died(side).then_some(()).ok_or("it was not reached"));
    lab.kill(side);
    lab.start(side, Some("trace"));
    let result = running.wait_with_output().unwrap();
    assert!(result.status.success(), "{point}: {result:?}");
    String::from_utf8(result.stdout).unwrap()
}

#[test]
fn restore_continues_by_itself_after_its_daemon_has_restarted() {
    let mut lab = VolumeLab::with_crash_point(Some("trace"));
    let location = prepare(&lab, "--copies 2");
    for (name, point) in [("early", "restore:writing"), ("late", "restore:finished")] {
        let create = format!("volume create {name} --from-backup {location}/data --size 40M");
        assert!(run_through_crash(&mut lab, 0, point, &create).contains("was restored"));
        io(&lab, name, "read -P 1 0 32M");
        assert_eq!(lab.size_and_fill(name).0, 40 << 20);
        lab.wait_until_idle();
    }
    let primary = lab.primary("data");
    run_through_crash(&mut lab, primary, "restore:writing", &format!("restore --yes data {location}"));
    io(&lab, "data", "read -P 1 0 32M");
    assert_eq!(lab.first_byte(lab.primary("data"), "data@before-restore-1"), 2);
}

#[test]
fn repeated_restore_writes_through_the_primary_that_has_undone_it() {
    let mut lab = VolumeLab::new();
    let restore = format!("restore --yes data {}", prepare(&lab, "--nodes alpha,bravo"));
    let first = lab.primary("data");
    interrupt(lab.node(first), &restore);
    lab.kill(first);
    io(&lab, "data", "read -P 2 0 32M");
    lab.start(first, None);
    lab.wait_until_idle();
    assert_ne!(lab.primary("data"), first);
    lab.wait_for_output(first, &restore, "data was restored");
    io(&lab, "data", "read -P 1 0 32M");
}

fn restore_works_from_each_member_and_is_undone_if_the_relaying_node_dies(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    let location = prepare(&lab, "--nodes alpha,bravo");
    let restore = format!("restore --yes data {location}");
    let primary = lab.primary("data");
    let client = lab.open(primary, "data");
    assert!(lab.refused(2, &restore).contains("in use"));
    drop(client);
    for (number, side) in [(1, 1 - primary), (2, 2)] {
        lab.wait_for_output(side, &restore, &format!("before-restore-{number}"));
        assert_eq!(lab.primary("data"), primary);
        io(&lab, "data", "read -P 1 0 32M");
        io(&lab, "data", "write -P 2 0 32M");
    }
    lab.wait_for_output(2, "timeline -1", &format!("{location}/data/000001"));
    interrupt(lab.node(2), &restore);
    lab.kill(2);
    lab.wait_for_output(primary, "timeline -1", "it was interrupted");
    io(&lab, "data", "read -P 2 0 32M");
    // Now the other copy is down.
    lab.start(2, None);
    lab.wait_for_members();
    lab.wait_until_idle();
    lab.kill(1 - primary);
    lab.wait_for_output(2, &restore, "data was restored");
    io(&lab, "data", "read -P 1 0 32M");
}

under_both_rules!(restore_works_from_each_member_and_is_undone_if_the_relaying_node_dies);

#[test]
fn member_without_a_copy_backs_up_a_snapshot_restores_it_and_skips_a_preferred_backup() {
    let lab = VolumeLab::new();
    let location = lab.scratch().display().to_string();
    lab.ok(2, "volume create data --size 2M --nodes alpha,bravo");
    lab.fill("data", 1);
    lab.ok(2, "snapshot create data first");
    lab.fill("data", 2);
    assert!(lab.ok(2, &format!("backup data@first {location}")).contains("another node takes the backup"));
    lab.ok(2, &format!("volume create restored --from-backup {location}/data --nodes alpha,bravo"));
    assert_eq!(lab.size_and_fill("restored").1, 1);
    assert!(lab.refused(2, &format!("backup data@absent {location}")).contains("snapshot list data"));
    assert!(lab.ok(2, &format!("backup --if-preferred data {location}")).contains("skipping the backup"));
}

#[test]
fn volume_that_is_created_from_the_last_backup_of_a_deleted_one_inherits_its_backups() {
    let lab = VolumeLab::new();
    let location = lab.scratch().display().to_string();
    let back_up = |keep: u8| lab.ok(lab.primary("data"), &format!("backup data {location} --keep {keep}"));
    let recreate = |backup: &str| {
        lab.ok(0, "volume delete data --yes");
        lab.ok(0, &format!("volume create data --from-backup {location}/{backup}"));
        lab.wait_until_idle();
    };
    let exists = |number: u8| lab.scratch().join(format!("data/{number:06}")).exists();
    lab.ok(0, "volume create data --size 2M");
    for byte in [1, 2, 3] {
        lab.fill("data", byte);
        back_up(9);
        recreate("");
        assert_eq!(lab.size_and_fill("data").1, byte);
    }
    back_up(2);
    assert_eq!([1, 2, 3, 4].map(exists), [false, false, true, true]);

    // The later backup has writes that this volume lacks.
    lab.fill("data", 5);
    back_up(9);
    recreate("data/000004");
    assert!(back_up(1).contains("may be of another volume: 000003-000005"));
    assert!(lab.refused(0, &format!("restore --dry-run data {location}")).contains("two different volumes"));
}

#[test]
fn advised_command_gives_an_interrupted_volume_its_size_and_writes_only_missing_data() {
    let mut lab = VolumeLab::with_crash_point(Some("trace"));
    let backup = format!("{}/data/000001", prepare(&lab, "--copies 2"));
    let create = |name: &str| format!("volume create {name} --from-backup {backup}");
    interrupt(lab.node(0), &format!("{} --size 40M", create("early")));
    lab.wait_for_output(1, "why early", &create("early"));
    lab.ok(0, &create("early"));
    assert_eq!(lab.size_and_fill("early"), (40 << 20, 1));

    for (name, is_deleted) in [("late", false), ("last", true)] {
        lab.wait_until_idle();
        std::fs::write(lab.node(0).run_dir().join("crash-at"), "restore:finished").unwrap();
        let mut command = std::process::Command::new(SHIMAI);
        command.arg("--run-dir").arg(lab.node(0).run_dir()).args(create(name).split(' ')).args(["--size", "40M"]);
        let mut running = command.spawn().unwrap();
        until("the data is complete", LONG, || lab.has_died(0).then_some(()).ok_or("not yet"));
        running.kill().unwrap();
        running.wait().unwrap();
        lab.kill(0);
        lab.start(0, Some("trace"));
        lab.wait_for_members();
        lab.wait_until_idle();
        lab.fill(name, 3);
        lab.wait_for_output(1, &format!("why {name}"), &create(name));
        if is_deleted {
            std::fs::remove_dir_all(&backup).unwrap();
        }
        lab.wait_for_output(0, &create(name), &format!("{name} was restored from"));
        assert_eq!(lab.size_and_fill(name), (40 << 20, 3));
        assert!(!lab.node(0).shimai(&["why", name]).out.contains("--from-backup"));
    }
}
