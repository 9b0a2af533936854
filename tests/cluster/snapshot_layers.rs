//! Snapshots that store only their changes, in pools without reflinks. `snapshot_chain` tests their files with power cuts.

use crate::checksums::{BLOCK, assert_only_unreadable, create, damage, wait_until_healed};
use crate::harness::disks::write_at;
use crate::harness::network::{address, inside};
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::pools::FileSystem;
use crate::volume_lab::{Rules, VolumeLab, items, under_both_rules};
use nix::sys::stat::{major, minor};
use nix::sys::statvfs::statvfs;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const MIB: u64 = 1 << 20;

/// What a file system on a loop device has done so far.
#[derive(Clone, Copy, Debug)]
struct Counters {
    bytes_read: u64,
    bytes_written: u64,
    writes: u64,
    flushes: u64,
    bytes_used: u64,
}

impl Counters {
    fn read(path: &Path) -> Self {
        run(tool("sync").arg("--file-system").arg(path));
        let device = path.metadata().unwrap().dev();
        let line = fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).unwrap();
        let fields: Vec<u64> = line.split_whitespace().map(|field| field.parse().unwrap()).collect();
        let space = statvfs(path).unwrap();
        Self {
            bytes_read: fields[2] * 512,
            bytes_written: fields[6] * 512,
            writes: fields[4],
            flushes: fields[15],
            bytes_used: (space.blocks() - space.blocks_free()) * space.fragment_size(),
        }
    }

    /// What `work` adds.
    fn of(path: &Path, work: impl FnOnce()) -> Self {
        let before = Self::read(path);
        work();
        let after = Self::read(path);
        Self {
            bytes_read: after.bytes_read - before.bytes_read,
            bytes_written: after.bytes_written - before.bytes_written,
            writes: after.writes - before.writes,
            flushes: after.flushes - before.flushes,
            bytes_used: after.bytes_used.saturating_sub(before.bytes_used),
        }
    }
}

/// The volume `data` with one copy on alpha, in a pool on an ext4 of its own.
fn volume_on_ext4(pool_mib: u64, volume_mib: u64) -> (VolumeLab, FileSystem) {
    let file_system = FileSystem::mount("mkfs.ext4", pool_mib * MIB);
    // Otherwise the kernel zeroes the inode tables during the test.
    run(tool("mount").args(["-o", "remount,noinit_itable"]).arg(file_system.path()));
    let lab = VolumeLab::new();
    lab.ok(0, &format!("pool create files --dir {} --nodes alpha", file_system.path().display()));
    lab.ok(0, &format!("volume create data --size {volume_mib}M --pool files --copies 1 --nodes alpha"));
    let mut client = lab.open(0, "data");
    (0..volume_mib).for_each(|mib| client.write(mib * MIB, &vec![1; MIB as usize]).unwrap());
    client.flush().unwrap();
    (lab, file_system)
}

fn write(lab: &VolumeLab, blocks: impl IntoIterator<Item = u64>, byte: u8) {
    let mut client = lab.open(lab.primary("data"), "data");
    blocks.into_iter().for_each(|block| client.write(block * BLOCK, &[byte; BLOCK as usize]).unwrap());
    client.flush().unwrap();
}

fn contents(lab: &VolumeLab, side: usize, export: &str) -> Vec<u8> {
    let mut client = lab.open(side, export);
    (0..client.bytes).step_by(MIB as usize).flat_map(|offset| client.read(offset, MIB as u32).unwrap()).collect()
}

/// The file of a snapshot in a pool, once it has its description.
fn file_of(lab: &VolumeLab, pool: &Path, snapshot: &str) -> PathBuf {
    until(&format!("{snapshot} is described"), WAIT_TIMEOUT, || {
        let rows: Value = serde_json::from_str(&lab.ok(0, &format!("pool scan --json {}", pool.display()))).unwrap();
        let row = items(&rows).find(|row| row["snapshot"] == snapshot);
        row.map(|row| row["path"].as_str().unwrap().into()).ok_or(rows.to_string())
    })
}

/// The sorted extensions of the files in a pool.
fn extensions(pool: &Path) -> Vec<String> {
    let names = fs::read_dir(pool).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut found =
        Vec::from_iter(names.filter_map(|name| Some(name.strip_prefix("data-")?.split_once('.')?.1.to_owned())));
    found.sort();
    found
}

/// The snapshots of `data`, each with what it must read as.
#[derive(Default)]
struct Snapshots(BTreeMap<&'static str, Vec<u8>>);

impl Snapshots {
    fn take(&mut self, lab: &VolumeLab, name: &'static str) -> String {
        self.0.insert(name, contents(lab, lab.primary("data"), "data"));
        lab.ok(0, &format!("snapshot create data {name}"))
    }

    /// Takes the image `one`, and the layers `two` and `three`, which change the blocks 1 and 2.
    fn three(lab: &VolumeLab) -> Self {
        let mut snapshots = Self::default();
        for (name, block) in [("one", 0), ("two", 1), ("three", 2)] {
            write(lab, [block], 20 + block as u8);
            snapshots.take(lab, name);
        }
        snapshots
    }

    fn delete(&mut self, lab: &VolumeLab, name: &str) {
        self.0.remove(name);
        lab.ok(0, &format!("snapshot delete data {name}"));
    }

    fn assert_on(&self, lab: &VolumeLab, sides: &[usize]) {
        for (side, (name, expected)) in sides.iter().flat_map(|side| self.0.iter().map(move |it| (*side, it))) {
            assert!(contents(lab, side, &format!("data@{name}")) == *expected, "{name} on node {side} has other data");
        }
    }
}

#[test]
fn later_snapshot_writes_and_keeps_little_more_than_its_changes_and_slows_no_commit() {
    let (lab, file_system) = volume_on_ext4(512, 128);
    let pool = file_system.path();
    let commits = || {
        let mut client = lab.open(0, "data");
        let mut commit =
            |block: u64| client.write(block * 64 * BLOCK, &[3; 4096]).and_then(|()| client.flush()).unwrap();
        // The Primary first has to notice that the client commits.
        (0..16).for_each(&mut commit);
        Counters::of(&pool, || (16..416).for_each(commit))
    };
    let without = commits();
    let output = lab.ok(0, "snapshot create data one --dry-run");
    assert!(output.contains("will copy up to 128"), "{output}");
    let output = lab.ok(0, "snapshot create data one");
    assert!(output.contains("the snapshot is a full copy on alpha, and takes 128"), "{output}");

    let unchanged = Counters::of(&pool, || drop(lab.ok(0, "snapshot create data two")));
    assert!(unchanged.bytes_read < MIB && unchanged.bytes_used <= 64 << 10, "{unchanged:?}");
    // 1 MiB of changes, each in a granule of its own.
    write(&lab, (0..256).map(|number| number * 127 + 5), 2);
    let output = lab.ok(0, "snapshot create data three --dry-run");
    assert!(output.contains("will store its changes since two on alpha, so far up to 16"), "{output}");
    let mut output = String::new();
    let changed = Counters::of(&pool, || output = lab.ok(0, "snapshot create data three"));
    assert!(output.contains("stores its changes since two on alpha, and takes 1"), "{output}");
    assert!(changed.bytes_read <= 40 * MIB, "{changed:?}");
    assert!(changed.bytes_written <= 4 * MIB && changed.bytes_used <= 2 * MIB, "{changed:?}");

    let with = commits();
    println!("400 commits: {without:?}, with snapshots {with:?}; the snapshot: {changed:?}");
    // One more access for each commit would add 400, and 1.6 MiB. The checksum table and the journal add a few, by the clock.
    assert!(with.flushes < 600 && with.writes < without.writes + 200, "{without:?} {with:?}");
    assert!(with.bytes_read < MIB && with.bytes_written < without.bytes_written + MIB, "{without:?} {with:?}");

    let deleted = Counters::of(&pool, || {
        ["one", "two"].into_iter().for_each(|name| drop(lab.ok(0, &format!("snapshot delete data {name}"))));
        lab.wait_until_idle();
    });
    assert!(deleted.bytes_written <= 6 * MIB, "{deleted:?}");
    assert_eq!(extensions(&pool), ["img", "img"]);
    assert_eq!(lab.open(0, "data@three").read(4 * BLOCK + 4095, 2).unwrap(), vec![1, 2]);
}

/// The TCP segments with data that a node has sent on its replication links.
fn segments_sent(lab: &VolumeLab, side: usize) -> u64 {
    let filter =
        "-Htin state established ( sport ge :17000 and sport le :17999 ) or ( dport ge :17000 and dport le :17999 )";
    let sockets = run(inside(&lab.network.namespaces[side], "ss").args(filter.split(' ')));
    sockets.split_whitespace().filter_map(|word| word.strip_prefix("data_segs_out:")?.parse::<u64>().ok()).sum()
}

fn commit_takes_one_round_trip_while_changes_are_tracked(rules: Rules) {
    const COMMITS: u64 = 10;
    let lab = VolumeLab::under(rules);
    create(&lab, "--size 4M barrier-delay=100");
    Snapshots::three(&lab);
    let primary = lab.primary("data");
    let mut client = lab.open(primary, "data");
    let mut replies = (0..100).map(|round| {
        let before = segments_sent(&lab, 1 - primary);
        for block in round * COMMITS..(round + 1) * COMMITS {
            client.write(block * BLOCK, &[3; 4096]).and_then(|()| client.flush()).unwrap();
        }
        segments_sent(&lab, 1 - primary) - before
    });
    // Each round trip needs one reply. Pings and the ends of epochs add some, by the clock, so one round with fewer suffices.
    let fewest = replies.find(|replies| *replies < 2 * COMMITS);
    assert!(fewest.is_some_and(|replies| replies >= COMMITS), "{fewest:?}");
}

under_both_rules!(commit_takes_one_round_trip_while_changes_are_tracked);

fn each_snapshot_outlasts_the_deletion_of_any_other_beside_an_open_client(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    create(&lab, "--size 4M");
    let mut snapshots = Snapshots::three(&lab);
    lab.open(lab.primary("data"), "data").trim(8 * BLOCK, 1 << 18).unwrap();
    snapshots.take(&lab, "trimmed");
    lab.ok(0, "volume grow data --size 6M");
    lab.wait_until_idle();
    write(&lab, [1, 1500], 30);
    snapshots.take(&lab, "grown");
    // The restarted node tracks no changes, and the resync has written what it has missed.
    lab.kill(1);
    write(&lab, [3], 31);
    lab.start(1, None);
    lab.wait_for_members();
    lab.wait_until_idle();
    snapshots.take(&lab, "restarted");
    lab.ok(0, "snapshot rollback data two --yes");
    lab.wait_until_idle();
    assert!(contents(&lab, lab.primary("data"), "data") == snapshots.0["two"]);
    lab.ok(0, "snapshot delete data before-rollback-1");
    write(&lab, [4], 32);
    snapshots.take(&lab, "last");
    lab.wait_until_idle();
    assert_eq!(extensions(&lab.pool_directory(1)), [vec!["img"; 2], vec!["layer"; 6]].concat());

    let mut client = lab.open(1, "data@last");
    for name in ["two", "one", "trimmed", "three", "restarted", "grown"] {
        assert!(client.read(0, MIB as u32).unwrap() == snapshots.0["last"][..MIB as usize]);
        snapshots.delete(&lab, name);
        lab.wait_until_idle();
        snapshots.assert_on(&lab, &[0, 1]);
    }
    assert!(client.read(0, MIB as u32).unwrap() == snapshots.0["last"][..MIB as usize]);
    assert_eq!([0, 1].map(|side| extensions(&lab.pool_directory(side))), [["img"; 2]; 2]);
    assert!(lab.ok(0, "verify --wait data").contains("data@last on bravo: verify found no damage"));
}

under_both_rules!(each_snapshot_outlasts_the_deletion_of_any_other_beside_an_open_client);

#[test]
fn layer_is_cloned_backed_up_extracted_and_transferred_as_a_layer() {
    let lab = VolumeLab::new();
    create(&lab, "--size 4M");
    let snapshots = Snapshots::three(&lab);
    write(&lab, 0..3, 40);
    for (name, options) in [("near", "--nodes alpha,bravo"), ("far", "--copies 1 --nodes charlie")] {
        lab.ok(0, &format!("volume clone data@three {name} {options}"));
        assert!(contents(&lab, lab.primary(name), name) == snapshots.0["three"], "{name}");
    }
    let [backups, converted, extracted] = ["backups", "converted", "extracted"].map(|name| lab.scratch().join(name));
    lab.ok(0, &format!("backup data@three {}", lab.backup_location("backups")));
    run(tool("qemu-img").arg("convert").arg(backups.join("data/000001/volume-0.qcow2")).arg(&converted));
    let extract =
        format!("pool extract {} {}", file_of(&lab, &lab.pool_directory(0), "three").display(), extracted.display());
    lab.ok(0, &extract);
    assert!([converted, extracted].iter().all(|image| fs::read(image).unwrap() == snapshots.0["three"]));
    assert!(lab.refused(0, &extract).contains("File exists"));

    // The new node must get these blocks from the other part.
    damage(&file_of(&lab, &lab.pool_directory(0), "two"), 1);
    damage(&file_of(&lab, &lab.pool_directory(1), "three"), 1);
    lab.ok(0, "volume replace-copy data bravo charlie");
    assert_eq!(extensions(&lab.pool_directory(1)), [""; 0]);
    assert_eq!(extensions(&lab.pool_directory(2)), ["img", "img", "layer", "layer"]);
    let layer = file_of(&lab, &lab.pool_directory(2), "three");
    assert_eq!(layer.metadata().unwrap().len(), 7 * BLOCK);
    lab.ok(0, &format!("pool extract {} {}", layer.display(), lab.scratch().join("received").display()));
    snapshots.assert_on(&lab, &[2]);
}

#[test]
fn shared_block_heals_for_all_snapshots_and_stays_unreadable_through_a_fold() {
    let lab = VolumeLab::new();
    create(&lab, "--size 4M");
    let mut snapshots = Snapshots::three(&lab);
    let volume: Value = serde_json::from_str(&lab.ok(0, "volume show data --json")).unwrap();
    // They are often taken within one second.
    assert!(items(&volume["snapshots"]).map(|it| &it["name"]).eq(["one", "two", "three"]), "{volume}");
    lab.fill("data", 8);
    let files = |name| [0, 1].map(|side| file_of(&lab, &lab.pool_directory(side), name));
    let images = files("one");
    let layers = files("two");
    // A layer has its first changed block after its header.
    [(&images[0], 9), (&layers[0], 1)].into_iter().for_each(|(file, block)| damage(file, block));
    assert!(contents(&lab, 0, "data@three") == snapshots.0["three"]);
    [(&images[0], 9), (&layers[0], 1)].into_iter().for_each(|(file, block)| wait_until_healed(file, block));

    // Each file is read once, so only the image's own snapshot reports its block.
    let intact = fs::read(&layers[1]).unwrap();
    [(&images[1], 9), (&layers[1], 1)].into_iter().for_each(|(file, block)| damage(file, block));
    // These are the first copies of the header and of the page.
    [0, 2 * BLOCK].into_iter().for_each(|offset| write_at(&layers[1], offset, b"damage"));
    let output = lab.ok(0, "verify --wait data");
    for line in ["one on bravo: damaged blocks that were healed: 1", "two on bravo: damaged blocks that were healed: 1"]
    {
        assert!(output.contains(line) && output.contains("three on bravo: verify found no damage"), "{output}");
    }
    assert!(fs::read(&layers[1]).unwrap() == intact);

    images.iter().for_each(|image| damage(image, 9));
    let output = lab.refused(0, "verify --wait data");
    assert!(output.contains("damaged or unreadable: data@one, data@two, data@three"), "{output}");
    let refusal =
        lab.refused(0, &format!("pool extract {} {}", layers[0].display(), lab.scratch().join("image").display()));
    assert!(refusal.contains("damaged blocks: 1, the first at byte 36864"), "{refusal}");
    ["one", "two"].into_iter().for_each(|name| snapshots.delete(&lab, name));
    lab.wait_until_idle();
    assert_only_unreadable(&lab, 0, "data@three", 9);
}

#[test]
fn layers_that_lose_their_index_or_their_image_are_copied_again() {
    let lab = VolumeLab::new();
    create(&lab, "--size 4M");
    let snapshots = Snapshots::three(&lab);
    let pool = lab.pool_directory(1);
    for (name, lost) in [("two", 2), ("one", 5)] {
        let file = file_of(&lab, &pool, name);
        let last = file_of(&lab, &pool, "three");
        if name == "one" {
            fs::remove_file(file).unwrap();
        } else {
            write_at(&file, 2 * BLOCK, &[0; 2 * BLOCK as usize]);
        }
        // The other node serves the reads meanwhile, and any change of the volume makes its nodes look for their parts.
        assert_eq!(lab.first_byte(1, "data@three"), 20);
        lab.ok(0, &format!("volume set data rebuild-after={lost}h"));
        until("the old layers are gone", WAIT_TIMEOUT, || (!last.exists()).then_some(()).ok_or("one is left"));
        lab.wait_until_idle();
        let timeline = lab.ok(0, "timeline -1");
        let count = |name| timeline.matches(&format!("snapshot {name} of data lost on bravo")).count();
        assert_eq!(["one", "two", "three"].map(count).iter().sum::<usize>(), lost, "{timeline}");
        assert_eq!(extensions(&pool), ["img", "img", "layer", "layer"]);
        snapshots.assert_on(&lab, &[1]);
    }
}

#[test]
fn full_pool_fails_only_the_new_snapshot_and_delays_only_merges_that_need_room() {
    let (lab, file_system) = volume_on_ext4(64, 8);
    let pool = file_system.path();
    let mut snapshots = Snapshots::default();
    for (name, byte) in [("one", 2), ("two", 3), ("three", 4), ("four", 5)] {
        write(&lab, (0..300).map(|block| block + 200 * u64::from(byte)), byte);
        snapshots.take(&lab, name);
    }
    let fill =
        |name: &str| drop(tool("dd").arg("if=/dev/zero").arg(format!("of={}", pool.join(name).display())).output());
    fill("filler");
    write(&lab, 0..600, 9);
    let warnings = |command: &str| lab.ok(0, &format!("snapshot {command} --dry-run --json"));
    assert!(warnings("create data five").contains("may not fit on alpha, where pool files has 0"));
    let refusal = lab.refused(0, "snapshot create data five");
    assert!(refusal.contains("pool files has 0") && refusal.contains("the snapshot's changes need more"), "{refusal}");
    assert!(warnings("delete data two").contains("keeps its space on alpha for now"));
    // The newest snapshot needs no merge, and the image has no hole.
    assert!(["delete data four", "delete data one"].iter().all(|it| !warnings(it).contains("keeps its space")));
    snapshots.delete(&lab, "two");
    lab.wait_for_output(
        0,
        "why data",
        "a deleted snapshot of data keeps its space, because merging it into the next one needs",
    );
    snapshots.assert_on(&lab, &[0]);
    // The image has room for the blocks of both layers.
    snapshots.delete(&lab, "one");
    lab.wait_until_idle();
    snapshots.assert_on(&lab, &[0]);
    assert_eq!(extensions(&pool), ["img", "img", "layer"]);
    fill("more");
    ["three", "four"].into_iter().for_each(|name| snapshots.delete(&lab, name));
    lab.wait_until_idle();
    assert_eq!(extensions(&pool), ["img"]);
}

#[test]
fn import_takes_the_layers_and_each_disk_that_they_read() {
    let lab = VolumeLab::new();
    create(&lab, "--size 4M");
    let mut snapshots = Snapshots::three(&lab);
    let pool = lab.pool_directory(0);
    let [image, ..] = ["one", "two", "three"].map(|name| file_of(&lab, &pool, name));
    [2, 1, 0].into_iter().for_each(|side| drop(lab.ok(side, "cluster destroy --force --confirm lab")));
    let stem = image.file_stem().unwrap().to_str().unwrap();
    fs::remove_file(pool.join(format!(".{stem}.description"))).unwrap();
    lab.ok(0, &format!("cluster init lab --address {}", address(0)));
    lab.ok(0, "volume import data --force");
    let recovered = stem.replace("data", "recovered");
    assert!(contents(&lab, 0, &format!("data@{recovered}")) == snapshots.0.remove("one").unwrap());
    lab.ok(0, &format!("snapshot delete data {recovered}"));
    write(&lab, [5], 50);
    assert!(snapshots.take(&lab, "four").contains("stores its changes since three"));
    until("the image is folded", WAIT_TIMEOUT, || (!image.exists()).then_some(()).ok_or("it is there"));
    snapshots.assert_on(&lab, &[0]);
}
