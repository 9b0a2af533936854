//! Read-only mounts of snapshots and backups.

use std::fs;
use std::path::PathBuf;

use crate::doc_cluster::{commands, section};
use crate::harness::configuration::RESOURCE;
use crate::harness::tools::{find, output, run, tool};
use crate::harness::{Cluster, Options};
use crate::s3_server::S3Server;
use crate::volume_file_systems::Machines;

const GUIDE: &str = include_str!("../../docs/guide/single-files.md");

/// Succeeds if no mount has left a record, a server or an attachment.
const NOTHING_IS_LEFT: &str =
    "[ -z \"$(ls /run/shimai-mounts)\" ]; [ -z \"$(pgrep -r R,S,D -f '^shimai-mount|--fd 0$')\" ]
    [ -z \"$(shimai volume show data | grep reader)\" ]";

fn assert_refused(cluster: &Machines, side: usize, script: &str, why: &str) {
    let output = cluster.sh(side, &format!("if {script} 2>&1; then exit 1; fi"));
    assert!(output.contains(why), "{script}: {output}");
}

#[test]
fn commands_of_the_guide_restore_a_file_from_a_snapshot_on_each_member_and_from_a_backup() {
    let cluster = Machines::new();
    let run_section = |side, title| cluster.sh(side, &commands(section(GUIDE, title)).join("\n"));
    cluster.sh(2, "shimai volume create data --size 32M --nodes alpha,bravo --mount /srv/data");
    let primary = cluster.mounted();
    cluster.sh(primary, "echo old >/srv/data/report.txt; shimai snapshot create data before-upgrade");
    cluster.sh(primary, "rm /srv/data/report.txt; mount -t tmpfs none /mnt; mkdir /mnt/backups");
    run_section(primary, "From a snapshot");
    cluster.sh(primary, "grep old /srv/data/report.txt; shimai backup data /mnt/backups; rm /srv/data/report.txt");
    run_section(primary, "From a backup");
    cluster.sh(primary, &format!("grep old /srv/data/report.txt; {NOTHING_IS_LEFT}"));

    for side in [1 - primary, 2] {
        cluster.sh(side, "shimai mount data@before-upgrade /srv/one --dry-run; [ ! -e /srv/one ]");
        cluster.sh(side, "shimai mount data@before-upgrade /srv/one; shimai mount data@before-upgrade /srv/two");
        assert_refused(&cluster, side, "touch /srv/one/new", "Read-only file system");
        assert_refused(&cluster, side, "shimai snapshot delete data before-upgrade", "run `shimai umount` there");
        assert_refused(&cluster, side, "shimai mount data@before-upgrade /srv/one", "already has the mount of");
        assert_refused(&cluster, side, "(cd /srv/one; sh -c 'shimai umount /srv/one; exit')", "in use by sh");
        cluster.sh(side, "shimai umount /srv/one; grep old /srv/two/report.txt; shimai mount | grep 'two .* mounted'");
        // The unmount of the system ends everything too.
        cluster.sh(side, "umount /srv/two");
        cluster.wait(side, NOTHING_IS_LEFT);
    }
    for (arguments, why) in [
        ("data@before-upgrade /srv/data", "the cluster mounts data on /srv/data"),
        ("data@before-upgrade /etc", "not an empty directory"),
        ("data@absent /srv/one", "absent"),
        ("data /srv/one", "neither VOLUME@SNAPSHOT nor"),
        ("/etc /srv/one", "is no backup"),
        ("data@before-upgrade /srv/one --partition 1", "has no partitions"),
    ] {
        assert_refused(&cluster, 2, &format!("shimai mount {arguments}"), why);
    }
    assert_refused(&cluster, 2, "shimai umount /srv/one", "has no mount of");
    cluster.sh(2, NOTHING_IS_LEFT);

    cluster.sh(2, "shimai volume attach data --snapshot before-upgrade --owner mine");
    cluster.sh(
        2,
        "shimai mount data@before-upgrade /srv/one; shimai umount /srv/one; [ -b /dev/shimai/data@before-upgrade ]",
    );
}

#[test]
fn journal_is_replayed_beside_the_mounted_original_and_neither_snapshot_nor_backup_changes() {
    let cluster = Machines::new();
    for (fs, size, without_replay) in [("ext4", "32M", "noload"), ("xfs", "300M", "norecovery,nouuid")] {
        // The file is only in the journal of an image that the cluster does not freeze.
        cluster.sh(
            0,
            &format!(
                "mkdir -p /srv/live /srv/plain /srv/backups; truncate -s {size} /srv/{fs}.img; mkfs.{fs} -q /srv/{fs}.img
                mount -o loop /srv/{fs}.img /srv/live; echo durable >/srv/live/file; sync /srv/live/file
                cp --sparse=always /srv/{fs}.img /srv/crashed.img
                mount -o loop,ro,{without_replay} /srv/crashed.img /srv/plain; [ ! -e /srv/plain/file ]; umount /srv/plain
                shimai volume create {fs} --size {size} --copies 1 --nodes alpha
                nbdcopy --flush /srv/crashed.img 'nbd+unix:///{fs}?socket=/run/shimai/{fs}.nbd'
                shimai snapshot create {fs} crashed; shimai backup {fs} /srv/backups
                before=$(cksum /srv/backups/{fs}/*/*)
                for source in {fs}@crashed /srv/backups/{fs}; do
                    shimai mount $source /srv/old; grep durable /srv/old/file; shimai umount /srv/old
                done
                [ \"$before\" = \"$(cksum /srv/backups/{fs}/*/*)\" ]; umount /srv/live
                qemu-img compare -f raw -F raw /srv/crashed.img 'nbd+unix:///{fs}@crashed?socket=/run/shimai/{fs}.nbd'"
            ),
        );
    }
}

#[test]
fn backup_fails_only_its_damaged_file_and_outlasts_its_retention_and_the_daemon() {
    find("age-keygen");
    let cluster = Machines::new();
    cluster.sh(0, "shimai volume create data --size 32M --copies 1 --nodes alpha --mount /srv/data");
    cluster.mounted();
    cluster.sh(
        0,
        "cd /srv; head -c 1M /dev/urandom >intact; cp intact data/; yes marked | head -c 1M >data/damaged
        mkdir -p backups secret; shimai backup data backups; echo later >data/later; shimai backup data backups
        age-keygen -o key; shimai backup data secret --encrypt-to $(age-keygen -y key)
        shimai mount secret/data old --identity - <key; cmp intact old/intact; shimai umount old
        full=backups/data/000001/volume-0.qcow2
        printf X | dd of=$full bs=1 conv=notrunc seek=$(grep -a -b marked $full | sed -n '70000s/:.*//p')
        shimai mount backups/data old; shimai backup data backups --keep 1 | grep spares; [ -e $full ]",
    );
    assert_refused(&cluster, 0, "shimai mount /srv/secret/data /srv/other", "--identity");
    cluster.sh(0, "shimai shutdown; cmp /srv/intact /srv/old/intact; grep later /srv/old/later");
    assert_refused(&cluster, 0, "cp /srv/old/damaged /srv/copy", "Input/output error");
    cluster.sh(0, "shimai mount | grep '000001/volume-0.qcow2: its checksum is wrong for the block'");
    cluster.sh(0, "shimai umount /srv/old 2>&1 | grep 'its checksum is wrong'");
    cluster.sh(0, "shimai mount /srv/backups/data/000001 /srv/old; [ ! -e /srv/old/later ]; shimai umount /srv/old");
    cluster.start_daemon(0);
    cluster.mounted();
    cluster.sh(
        0,
        &format!("shimai backup data /srv/backups --keep 1; [ ! -e /srv/backups/data/000001 ]; {NOTHING_IS_LEFT}"),
    );
}

#[test]
fn mounted_snapshot_outlasts_its_daemon_and_a_source_and_umount_cleans_up_after_a_killed_server() {
    let mut cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 32M --nodes alpha,bravo --mount /srv/data");
    let files = "for it in 1 2 3; do yes $it | head -c 4M >/srv/data/$it; done; shimai snapshot create data first";
    cluster.sh(cluster.mounted(), files);
    let compare = |name: u8| format!("yes {name} | head -c 4M | cmp - /srv/old/{name}");
    cluster.sh(2, "shimai mount data@first /srv/old; kill -KILL $(cat /run/shimai/shimaid.lock)");
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| cluster.sh(2, &compare(1)));
        cluster.start_daemon(2);
        reading.join().unwrap();
    });
    cluster.sh(2, "shimai shutdown");
    cluster.start_daemon(2);
    cluster.wait(2, "shimai volume show data | grep 'reader.*charlie'");
    cluster.sh(2, &compare(2));
    cluster.power_off(0);
    // The machines after it have moved up by one.
    cluster.sh(1, &compare(3));
    cluster.sh(1, "kill -KILL $(pgrep -x shimai-mount)");
    cluster.wait(1, "shimai mount | grep 'data@first *failed'");
    cluster.sh(1, "shimai umount /srv/old");
    cluster.wait(1, NOTHING_IS_LEFT);
}

#[test]
fn partition_of_a_guest_is_chosen_and_other_contents_are_refused() {
    let cluster = Machines::new();
    // The two entries of an MBR: 8 MiB at 1 MiB, and 8 MiB at 9 MiB.
    let table = r"\0\0\0\0\203\0\0\0\0\10\0\0\0\100\0\0\0\0\0\0\203\0\0\0\0\110\0\0\0\100\0\0";
    let snapshot = |name: &str| {
        format!(
            "nbdcopy --flush /srv/disk 'nbd+unix:///data?socket=/run/shimai/data.nbd'; shimai snapshot create data {name}"
        )
    };
    let format = |number: u8, offset: &str| {
        format!(
            "mkdir /srv/{number}; touch /srv/{number}/in-{number}; mkfs.ext4 -q -F -d /srv/{number} -E offset={offset} /srv/disk 8M"
        )
    };
    cluster.sh(
        0,
        &format!(
            "shimai volume create data --size 20M --copies 1 --nodes alpha; truncate -s 20M /srv/disk; {}",
            snapshot("blank")
        ),
    );
    assert_refused(&cluster, 0, "shimai mount data@blank /srv/old", "run `shimai volume attach data --snapshot blank`");
    cluster.sh(0, &format!("{}; printf '{table}' | dd of=/srv/disk bs=1 seek=446 conv=notrunc", format(2, "9437184")));
    cluster.sh(0, &format!(r"printf '\125\252' | dd of=/srv/disk bs=1 seek=510 conv=notrunc; {}", snapshot("one")));
    cluster.sh(0, "shimai mount data@one /srv/old; [ -e /srv/old/in-2 ]; shimai umount /srv/old");
    cluster.sh(0, &format!("{}; {}", format(1, "1048576"), snapshot("two")));
    assert_refused(&cluster, 0, "shimai mount data@two /srv/old", "--partition: 1 (ext4, 8");
    cluster.sh(0, &format!("shimai mount data@two /srv/old --partition 1; [ -e /srv/old/in-1 ]; shimai umount /srv/old; {NOTHING_IS_LEFT}"));
}

/// Unmounts a directory of this machine, also after a failed assertion.
struct MountPoint(PathBuf);

impl Drop for MountPoint {
    fn drop(&mut self) {
        output(tool("umount").arg(&self.0));
    }
}

#[test]
fn bucket_sends_only_the_blocks_of_a_file_and_an_expired_backup_is_an_io_error() {
    let cluster = Cluster::with_primary(Options { volumes: 2, disk_mib: 64, ..Options::default() });
    let node = &cluster.a;
    let mut s3 = S3Server::start(&cluster.a);
    let script = r#"mkdir files; head -c 40M /dev/urandom >files/large; head -c 100k /dev/urandom >files/small
        mkfs.ext4 -q -d files image 60M; nbdcopy --flush image "$0""#;
    run(tool("sh").args(["-ec", script, &node.nbd_uri(1)]).current_dir(&s3.dir));
    run(&mut s3.shimai(node, &format!("backup {RESOURCE} s3://vault")));
    let old = MountPoint(s3.dir.join("old"));
    let mount = format!("mount s3://vault/{RESOURCE} old");
    let refusal = output(&mut s3.shimai(node, &mount));
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("choose one with --volume"), "{refusal:?}");

    run(&mut s3.shimai(node, &format!("{mount} --volume 1")));
    assert!(s3.ask("keys").contains("restoring-"));
    assert!(fs::read(old.0.join("small")).unwrap() == fs::read(s3.dir.join("files/small")).unwrap());
    let requests = s3.ask("requests");
    let ranges = requests.split_whitespace().filter_map(|it| it.strip_prefix("bytes=")?.split_once('-'));
    let requested: u64 =
        ranges.map(|(first, last)| last.parse::<u64>().unwrap() + 1 - first.parse::<u64>().unwrap()).sum();
    println!("bytes requested: {requested}");
    assert!((100 << 10..6 << 20).contains(&requested), "{requested}: {requests}");

    s3.ask(&format!("delete {RESOURCE}/000001"));
    assert_eq!(fs::read(old.0.join("large")).unwrap_err().raw_os_error(), Some(nix::libc::EIO));
    let ended = output(&mut s3.shimai(node, "umount old"));
    assert!(ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains("000001/volume-1"), "{ended:?}");
    assert_eq!(s3.ask("keys"), "");
}
