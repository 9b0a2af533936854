//! What volumes, snapshots and file systems take, in the lists, the metrics and the health.

use std::fs;

use serde_json::Value;

use crate::doc_cluster::{commands, section};
use crate::harness::network::inside;
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::pools::FileSystem;
use crate::volume_file_systems::Machines;
use crate::volume_lab::{VolumeLab, items};

const MIB: u64 = 1 << 20;

fn json(lab: &VolumeLab, line: &str) -> Value {
    serde_json::from_str(&lab.ok(2, &format!("{line} --json"))).unwrap()
}

/// Waits until the numbers that `read` returns are at least the expected MiB, and less than one MiB more.
fn wait_for_mib<const N: usize>(expected: [u64; N], read: impl Fn() -> [Value; N]) {
    until(&format!("the sizes are {expected:?} MiB"), WAIT_TIMEOUT, || {
        let found = read().map(|bytes| bytes.as_u64().map(|bytes| bytes / MIB));
        if found == expected.map(Some) { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

fn write(lab: &VolumeLab, mib: u64, byte: u8) {
    let mut client = lab.open(lab.primary("data"), "data");
    (0..mib).for_each(|index| client.write(index * MIB, &vec![byte; MIB as usize]).unwrap());
    client.flush().unwrap();
}

/// Gives `data` a copy of 32 MiB with 8 MiB of data, and two snapshots that differ in 3 MiB. The second differs from the volume in 2 MiB.
fn lab_with_snapshots(file_system: &FileSystem, pool_options: &str) -> VolumeLab {
    let lab = VolumeLab::new();
    let directory = file_system.path().join("pool");
    lab.ok(0, &format!("pool create own --nodes alpha --dir {}{pool_options}", directory.display()));
    lab.ok(0, "volume create data --size 32M --copies 1 --pool own checksums=off");
    for (mib, snapshot) in [(8, "one"), (3, "two")] {
        write(&lab, mib, mib as u8);
        lab.ok(0, &format!("snapshot create data {snapshot}"));
    }
    write(&lab, 2, 2);
    lab
}

fn snapshot_sizes(lab: &VolumeLab) -> [Value; 2] {
    let list = json(lab, "snapshot list data");
    [0, 1].map(|index| list[index]["used"].clone())
}

fn pool_space(lab: &VolumeLab) -> Value {
    items(&json(lab, "pool list")).find(|pool| pool["name"] == "own").unwrap()["space"].clone()
}

#[test]
fn thin_pool_on_ext4_shows_the_data_the_layers_and_the_other_files() {
    let file_system = FileSystem::mount("mkfs.ext4", 256 * MIB);
    let mut lab = lab_with_snapshots(&file_system, " --thin");
    wait_for_mib([8, 3], || snapshot_sizes(&lab));
    let volume = json(&lab, "volume show data");
    assert_eq!(volume["snapshots-used"].as_u64().unwrap() / MIB, 11);
    let used = volume["used"].as_u64().unwrap();
    assert!((8 * MIB..10 * MIB).contains(&used) && volume["copies"][0]["used"] == used, "{volume}");
    let before = pool_space(&lab);
    assert_eq!(before["disks"].as_u64(), volume["snapshots-used"].as_u64().map(|snapshots| snapshots + used));
    assert_eq!(before["reserved"], 0);

    fs::write(file_system.path().join("foreign"), vec![1; 20 * MIB as usize]).unwrap();
    let growth = |key: &str| (pool_space(&lab)[key].as_u64().unwrap() - before[key].as_u64().unwrap()).into();
    wait_for_mib([20, 0], || [growth("other"), growth("disks")]);

    lab.kill(0);
    lab.nodes[0].daemon_arguments.extend(["--http-listen".into(), "127.0.0.1:9942".into()]);
    lab.wait_for_members();
    assert_eq!(json(&lab, "volume show data")["used"], Value::Null, "an offline node has no figure");
    lab.start(0, None);
    lab.wait_for_members();
    let metrics = run(inside(&lab.nodes[0].namespace, "curl").args(["-sf", "127.0.0.1:9942/metrics"]));
    let metric = |name: &str| metrics.lines().find_map(|it| it.strip_prefix(name)?.trim().parse::<u64>().ok());
    assert_eq!(metric(r#"shimai_snapshot_used_bytes{name="data",snapshot="two"}"#).map(|it| it / MIB), Some(3));
    assert!(metric(r#"shimai_volume_used_bytes{name="data"}"#) >= Some(used), "{metrics}");
    assert!(metric(r#"shimai_pool_other_bytes{pool="own"}"#) >= Some(20 * MIB), "{metrics}");
}

#[test]
fn pool_on_xfs_counts_shared_blocks_once_and_reserves_their_overwrite() {
    let file_system = FileSystem::mount("mkfs.xfs", 320 * MIB);
    let lab = lab_with_snapshots(&file_system, "");
    wait_for_mib([3, 2], || snapshot_sizes(&lab));
    wait_for_mib([6], || [pool_space(&lab)["reserved"].clone()]);
    let volume = json(&lab, "volume show data");
    let space = pool_space(&lab);
    assert!(volume["used"].as_u64() >= Some(32 * MIB), "{volume}");
    assert!(space["disks"].as_u64() < Some(42 * MIB), "{space}");
}

#[test]
fn health_warns_before_a_file_system_is_full_and_its_advice_ends_the_warning() {
    let cluster = Machines::new();
    cluster.sh(0, "shimai volume create data --size 320M --mount /srv/data --fs xfs --nodes alpha,bravo");
    let primary = cluster.mounted();
    cluster.wait(2, "shimai top -1");
    cluster.sh(primary, "fallocate -l $(( $(df -k --output=avail /srv/data | tail -1) - 10000 ))K /srv/data/filler");
    let percent = cluster.sh(primary, "df --output=pcent /srv/data | tail -1");
    let percent = percent.trim();
    cluster.wait(2, &format!("shimai why data | grep 'the file system on /srv/data is {percent} full'"));
    let lists = commands(section(include_str!("../../docs/guide/pools.md"), "Free space")).join("; ");
    cluster.sh(2, &format!("({lists}) | grep ' /srv/data  *{percent} '"));
    assert!(cluster.try_sh(2, "shimai top -1").is_err());
    cluster.sh(2, "shimai wait");
    cluster.sh(2, "shimai status | grep -o 'shimai volume grow data --size [0-9]*.' | head -1 | grep . | sh -e");
    cluster.wait(2, "shimai top -1");
}

#[test]
fn own_mount_of_an_attached_volume_warns_of_its_inodes_also_while_it_hangs() {
    let cluster = Machines::new();
    cluster.sh(0, "shimai volume create data --size 16M --nodes alpha,bravo");
    cluster.sh(
        0,
        "device=$(shimai volume attach data); mkfs.ext4 -q -N 64 $device; mkdir /srv/own; mount $device /srv/own",
    );
    cluster.sh(0, "for name in $(seq 100); do touch /srv/own/$name 2>/dev/null || break; done");
    let is_warned = "timeout 60 shimai why data | grep 'on /srv/own has used 100% of its inodes'";
    cluster.wait(2, is_warned);

    // No server answers this mount, so each `statvfs` of the directory blocks.
    let hang = "exec 3<>/dev/fuse; mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 hung /srv/own";
    cluster.sh(0, &format!("{hang}; setsid sleep 600 >/dev/null 2>&1 </dev/null & echo $! >/run/holder"));
    let blocked = "grep -ls fuse /proc/$(pgrep -x shimaid)/task/*/wchan | wc -l";
    cluster.wait(0, &format!("shimai volume list; test $({blocked}) = 1"));
    for _ in 0..3 {
        cluster.sh(2, &format!("{is_warned} && timeout 60 shimai volume show data | grep '^inodes .*(100%)'"));
    }
    assert_eq!(cluster.sh(0, blocked).trim(), "1");
    cluster.sh(0, "kill $(cat /run/holder)");
}
