//! Snapshots of volumes with a mounted file system.

use crate::doc_cluster::{commands, section};
use crate::harness::tools::find;
use crate::harness::wait::{LONG, until};
use crate::volume_file_systems::Machines;
use crate::volume_lab::NAMES;

const GUIDE: &str = include_str!("../../docs/guide/snapshots.md");

const CREATE: &str = "shimai volume create data --size 32M --nodes alpha,bravo --mount /srv/data";

#[test]
fn commands_of_the_guide_take_read_clone_and_roll_back_a_frozen_file_system() {
    let cluster = Machines::new();
    let run_section = |side, title| {
        for line in commands(section(GUIDE, title)) {
            cluster.sh(side, &line);
        }
    };
    cluster.sh(2, CREATE);
    let primary = cluster.mounted();
    // Only the freeze writes this to the volume.
    cluster.sh(primary, "echo old >/srv/data/file");
    run_section(2, "Take a snapshot");
    cluster.sh(primary, "echo new >/srv/data/file");

    run_section(1 - primary, "Read a snapshot");
    cluster.sh(1 - primary, "e2fsck -fn /srv/data.img; debugfs -R 'cat /file' /srv/data.img | grep old");
    let features = cluster.sh(1 - primary, "dumpe2fs -h /srv/data.img | grep features:");
    assert!(!features.contains("needs_recovery"), "the file system was not frozen: {features}");

    run_section(2, "Clone a snapshot");
    assert!((0..3).any(|side| cluster.try_sh(side, "grep old /srv/test/file").is_ok()));
    run_section(2, "Roll back");
    cluster.sh(cluster.mounted(), "grep old /srv/data/file");
    cluster.sh(2, "shimai snapshot rollback data before-rollback-1 --yes");
    cluster.sh(cluster.mounted(), "grep new /srv/data/file");
    run_section(2, "Delete a snapshot");
}

#[test]
fn file_system_is_writable_again_after_a_kill_while_it_is_frozen() {
    let cluster = Machines::new().with_crash_points();
    cluster.sh(2, CREATE);
    for point in ["snapshot:frozen", "snapshot:captured"] {
        cluster.sh(cluster.mounted(), &format!("echo {point} >/srv/data/file"));
        cluster.kill_at(point, "shimai snapshot create data lost");
        cluster.sh(cluster.mounted(), &format!("grep {point} /srv/data/file"));
        cluster.wait(2, "! shimai snapshot list data | grep lost");
    }
    cluster.sh(2, "shimai snapshot create data kept");

    // What is left if the process that holds the freeze is killed together with the daemon.
    cluster.sh(
        2,
        r#"shimai shutdown; mkdir -p /srv/left /run/shimai/frozen; truncate -s 8M /run/shimai/image
        mkfs.ext4 -q /run/shimai/image; mount "$(losetup --find --show /run/shimai/image)" /srv/left
        fsfreeze --freeze /srv/left; printf '%s\n/srv/left' "$(stat -c %d /srv/left)" >/run/shimai/frozen/left"#,
    );
    cluster.start_daemon(2);
    // Freezing fails while the file system is frozen.
    cluster.wait(2, "fsfreeze --freeze /srv/left; fsfreeze --unfreeze /srv/left");
}

#[test]
fn file_system_is_thawed_if_only_the_process_that_holds_the_freeze_is_killed() {
    let cluster = Machines::new();
    cluster.sh(2, CREATE);
    let primary = cluster.mounted();
    // The helper blocks when it writes its marker. The test freezes in its place, and then kills it.
    cluster.sh(primary, "mkdir -p /run/shimai/frozen; mkfifo /run/shimai/frozen/data");
    let created = std::thread::scope(|scope| {
        let creating = scope.spawn(|| cluster.try_sh(2, "shimai snapshot create data lost"));
        // Only the helper that holds a freeze blocks signals.
        let find_helper = "for pid in $(pgrep -r S -x shimai-fs); do ! grep -q 'SigBlk:.fff' /proc/$pid/status || echo $pid; done | grep .";
        let helper = until("the helper waits", LONG, || cluster.try_sh(primary, find_helper));
        cluster.sh(primary, &format!("fsfreeze --freeze /srv/data; kill -KILL {helper}"));
        creating.join().unwrap()
    });
    assert!(cluster.try_sh(primary, "fsfreeze --unfreeze /srv/data").is_err(), "the file system stayed frozen");
    assert!(created.unwrap_err().contains("cannot freeze /srv/data"));
}

#[test]
fn failed_thaw_is_repeated() {
    find("strace");
    let cluster = Machines::new();
    cluster.sh(2, CREATE);
    let primary = cluster.mounted();
    // A helper's second ioctl on the directory is the thaw after its freeze.
    cluster.sh(
        primary,
        "setsid strace -f -p $(pidof shimaid) -P /srv/data -e trace=ioctl -e inject=ioctl:error=EIO:when=2 >/run/strace.log 2>&1 &",
    );
    cluster.wait(primary, "grep attached /run/strace.log");
    let error = cluster.try_sh(2, "shimai snapshot create data lost").unwrap_err();
    assert!(error.contains("cannot be thawed"), "{error}");
    // Freezing fails while the file system is frozen.
    cluster.wait(primary, "fsfreeze --freeze /srv/data; fsfreeze --unfreeze /srv/data");
    cluster.wait(primary, "test ! -e /run/shimai/frozen/data");
}

#[test]
fn volume_that_cannot_be_frozen_fails_its_group_and_the_other_volume_resumes() {
    let cluster = Machines::new();
    cluster.sh(2, CREATE);
    cluster.sh(2, "shimai volume create log --size 32M --nodes charlie --copies 1 --mount /srv/log");
    let command = commands(section(GUIDE, "Several volumes at one instant")).into_iter().next().unwrap();
    // The helper blocks when it writes its marker.
    cluster.sh(2, "mkdir -p /run/shimai/frozen; mkfifo /run/shimai/frozen/log");
    let error = cluster.try_sh(2, &command).unwrap_err();
    assert!(error.contains("log did not become ready"), "{error}");
    cluster.sh(cluster.mounted(), "echo new >/srv/data/file; sync /srv/data/file");
    cluster.sh(2, "! shimai snapshot list | grep log");
    cluster.sh(2, "timeout 5 cat /run/shimai/frozen/log || true; rm -f /run/shimai/frozen/log");
    cluster.wait(2, &command);
}

#[test]
fn backup_schedule_is_refused_unless_each_copy_has_the_mount_and_can_write() {
    let cluster = Machines::new();
    cluster.sh(2, &format!("{CREATE}; shimai volume create log --size 2M --nodes alpha,bravo"));
    let create = "shimai schedule create log backup --every 1d --to";
    let refused = |directory: &str, why: &str| {
        let error = cluster.try_sh(2, &format!("{create} {directory}")).unwrap_err();
        assert!(error.contains(why), "{error}");
    };
    refused("/srv/data", "which only its Primary mounts");
    cluster.sh(0, "mkdir /srv/nas");
    cluster.sh(1, "mkdir /srv/nas; mount -t tmpfs none /srv/nas");
    refused("/srv/nas", "on alpha: /srv/nas is not mounted");
    cluster.sh(0, "mount -t tmpfs -o size=4k none /srv/nas");
    refused("/srv/nas", "No space left");
    cluster.sh(0, &format!("mount -o remount,size=1M /srv/nas; {create} /srv/nas"));
    (0..2).for_each(|side| assert_eq!(cluster.sh(side, "find /srv/nas -mindepth 1"), ""));
}

#[test]
fn backup_on_either_node_has_the_cached_files_and_refuses_an_unmounted_target() {
    let cluster = Machines::new();
    cluster.sh(2, CREATE);
    let primary = cluster.mounted();
    let backup = "shimai backup data /srv/backups";
    let onto_itself = cluster.try_sh(primary, "shimai backup data /srv/data").unwrap_err();
    assert!(onto_itself.contains("is on data itself"), "{onto_itself}");
    for side in [0, 1] {
        cluster.sh(primary, &format!("echo for-{side} >/srv/data/file"));
        cluster.sh(side, &format!("mkdir /srv/backups; mount -t tmpfs none /srv/backups; {backup}"));
        cluster.sh(side, "qemu-img convert -O raw /srv/backups/data/000001/volume-0.qcow2 /srv/image");
        cluster.sh(side, &format!("debugfs -R 'cat /file' /srv/image | grep for-{side}; umount /srv/backups"));
        assert!(cluster.try_sh(side, backup).unwrap_err().contains("/srv/backups is not mounted"));
        // This is what systemd does for `ReadWritePaths=`.
        let sandboxed =
            |path: &str| format!("unshare -m sh -ec 'mount --bind {path} {path}; shimai backup data {path}'");
        assert!(cluster.try_sh(side, &sandboxed("/srv/backups")).unwrap_err().contains("/srv/backups is not mounted"));
        cluster.sh(side, &format!("mkdir /srv/plain; {}; shimai backup data /srv/plain", sandboxed("/srv/plain")));
        cluster.sh(side, "mkdir /srv/other; mount -t tmpfs none /srv/other");
    }
    cluster.sh(2, "shimai schedule create data backup --every 1d --to /srv/other");
    (0..2).for_each(|side| drop(cluster.sh(side, "umount /srv/other")));
    cluster.sh(2, "shimai schedule create data backup --every 1s");
    cluster.wait(2, "shimai schedule list | grep '/srv/other is not mounted'");
    (0..2).for_each(|side| assert_eq!(cluster.sh(side, "find /srv/backups /srv/other -mindepth 1"), ""));
    cluster.sh(0, &format!("touch /srv/backups/.shimai-not-a-mount; {backup}"));
}

#[test]
fn backup_onto_a_manual_mount_of_its_own_volume_is_refused() {
    let cluster = Machines::new();
    cluster.sh(2, CREATE);
    cluster.sh(cluster.mounted(), "shimai resource disable data-mount --wait");
    let side = usize::from(cluster.try_sh(0, "shimai role data | grep ^Primary").is_err());
    cluster.sh(side, "shimai attach-device data --device /dev/own; mkdir /srv/own; mount /dev/own /srv/own");
    let result = cluster.try_sh(side, "shimai backup data /srv/own");
    cluster.sh(side, "umount /srv/own; shimai detach-device data");
    let error = result.unwrap_err();
    assert!(error.contains("is on data itself"), "{error}");
}

#[test]
fn postgresql_keeps_its_rows_through_snapshot_rollback_grow_and_failover() {
    const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";
    find("psql");
    let mut cluster = Machines::new();
    // Growing a mounted ext4 needs CAP_SYS_RESOURCE, which containers lack.
    cluster.sh(2, &CREATE.replace("32M", "300M --fs xfs"));
    cluster.sh(
        cluster.mounted(),
        &format!(
            "install -d -o postgres -m 700 /srv/data/main
            runuser -u postgres -- {PROGRAMS}/initdb --no-sync --wal-segsize 1 -D /srv/data/main; sync -f /srv/data"
        ),
    );
    cluster.sh(
        2,
        &format!(
            "shimai resource create server pgsql pgdata=/srv/data/main pgctl={PROGRAMS}/pg_ctl \
             op start timeout=5min --with data-mount"
        ),
    );
    let query = |cluster: &Machines, sides: &[usize], query: &str| {
        let command = format!("cd /; runuser -u postgres -- psql -XAtq -c '{query}'");
        until(query, LONG, || {
            sides.iter().find_map(|side| cluster.try_sh(*side, &command).ok()).ok_or("no server replies")
        })
    };
    let rows =
        |cluster: &Machines, sides: &[usize]| query(cluster, sides, "SELECT n FROM t ORDER BY n").replace('\n', " ");
    query(&cluster, &[0, 1], "CREATE TABLE t AS SELECT 1 AS n");
    cluster.sh(2, "shimai snapshot create data before-upgrade");
    query(&cluster, &[0, 1], "INSERT INTO t VALUES (2)");
    cluster.sh(2, "shimai snapshot rollback data before-upgrade --yes");
    assert_eq!(rows(&cluster, &[0, 1]), "1 ");

    let before = cluster.file_system_mib();
    cluster.sh(2, "shimai volume grow data --size 340M");
    assert!(cluster.file_system_mib() > before + 30);
    query(&cluster, &[0, 1], "INSERT INTO t VALUES (3)");
    cluster.wait(2, "shimai status | grep 'up to date on . alpha bravo'");
    let primary = cluster.mounted();
    println!("{} loses its power", NAMES[primary]);
    cluster.power_off(primary);
    // The machines after it have moved up by one.
    assert_eq!(rows(&cluster, &[0]), "1 3 ");
}
