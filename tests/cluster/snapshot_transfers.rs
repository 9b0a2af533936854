//! Snapshots that follow a copy to another node or pool, and snapshots whose disks vanish.

use crate::harness::disks::write_at;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::snapshots::Xfs;
use crate::volume_lab::{VolumeLab, items};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
const CREATE: &str = "volume create data --size 8M c-min-rate=0 resync-rate=50M";

/// Takes the snapshot `name` of a volume that begins with `byte`, and then overwrites the volume.
fn take(lab: &VolumeLab, name: &str, byte: u8) {
    lab.fill("data", byte);
    lab.ok(0, &format!("snapshot create data {name}"));
    lab.fill("data", 0xff);
}

/// Waits until exactly `nodes` have every snapshot.
fn wait_for_parts(lab: &VolumeLab, nodes: &str) {
    until(&format!("the snapshots are on {nodes}"), WAIT_TIMEOUT, || {
        let snapshots = lab.volume("data").expect("the volume exists")["snapshots"].clone();
        assert!(items(&snapshots).next().is_some(), "the snapshots were deleted");
        let is_there =
            items(&snapshots).all(|it| items(&it["nodes"]).map(|node| node.as_str().unwrap()).eq(nodes.split(' ')));
        if is_there { Ok(()) } else { Err(snapshots.to_string()) }
    });
}

/// The finished disks in a directory that are not copies of the volume.
pub(crate) fn parts_in(lab: &VolumeLab, directory: &Path) -> Vec<PathBuf> {
    let copies = lab.copies("data");
    let files = fs::read_dir(directory).unwrap().map(|it| it.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|it| it == "img") && !copies.contains(path)).collect()
}

fn wait_for_empty_pool(lab: &VolumeLab, side: usize) {
    until("the old disks are deleted", WAIT_TIMEOUT, || lab.pool_files(side).pop().map_or(Ok(()), Err));
}

#[test]
fn snapshots_follow_both_copies_of_a_pair_and_are_rolled_back_and_cloned_there() {
    let lab = VolumeLab::with_nodes(4);
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    take(&lab, "one", 1);
    take(&lab, "two", 2);
    lab.ok(1, "volume replace-copy data bravo charlie");
    assert_eq!((lab.pool_files(1).len(), lab.pool_files(2).len()), (0, 3), "the command waits for the snapshots");
    lab.ok(0, "node evacuate alpha");
    assert!(lab.pool_files(0).is_empty());
    for part in parts_in(&lab, &lab.pool_directory(2)) {
        assert!(fs::metadata(&part).unwrap().blocks() * 512 < 2 * MIB, "{} is not sparse", part.display());
    }
    lab.ok(0, "volume clone data@two clone");
    lab.ok(0, "snapshot rollback data one --yes");
    assert_eq!((lab.size_and_fill("data"), lab.size_and_fill("clone")), ((8 * MIB, 1), (8 * MIB, 2)));
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
}

#[test]
fn rebuilt_third_copy_gets_the_snapshot_while_the_lost_node_is_down() {
    let mut lab = VolumeLab::with_nodes(4);
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo,delta"));
    take(&lab, "one", 1);
    lab.ok(0, "volume set data rebuild-after=2s");
    lab.kill(3);
    wait_for_parts(&lab, "alpha bravo charlie");
    assert_eq!(lab.first_byte(2, "data@one"), 1);
    lab.start(3, None);
    wait_for_empty_pool(&lab, 3);
}

#[test]
fn only_part_outlasts_a_rebuild_and_is_copied_when_its_node_returns() {
    let mut lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    lab.ok(0, "node standby bravo");
    lab.wait_for_output(0, "status", "up to date on [ alpha ]");
    take(&lab, "one", 1);
    // bravo can resync its disk, but cannot create a file for the snapshot.
    run(tool("chattr").arg("+i").arg(lab.pool_directory(1)));
    lab.ok(0, "node unstandby bravo");
    lab.wait_until_idle();
    lab.wait_for_output(1, "status", "the snapshot one would not survive the loss of alpha");
    assert!(lab.refused(1, "cluster leave alpha").contains("only alpha has the snapshots data@one"));
    lab.ok(1, "volume set data rebuild-after=2s");
    lab.kill(0);
    run(tool("chattr").arg("-i").arg(lab.pool_directory(1)));
    lab.wait_for_output(1, "status", "the snapshot one is only on alpha, which no longer has a copy");
    lab.start(0, None);
    wait_for_empty_pool(&lab, 0);
    wait_for_parts(&lab, "bravo charlie");
    assert_eq!([1, 2].map(|side| lab.first_byte(side, "data@one")), [1, 1]);
}

#[test]
fn snapshot_that_a_node_has_missed_is_copied_to_it_and_survives_the_other_node() {
    let mut lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    lab.kill_until_lost(1);
    take(&lab, "one", 1);
    lab.start(1, None);
    wait_for_parts(&lab, "alpha bravo");
    lab.kill(0);
    assert_eq!(lab.first_byte(1, "data@one"), 1);
}

#[test]
fn missing_part_is_copied_again_although_its_node_is_killed_during_the_transfer() {
    let mut lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    lab.open(lab.primary("data"), "data").write(8 * MIB - 4096, &[9; 4096]).unwrap();
    take(&lab, "one", 1);
    lab.kill(1);
    fs::remove_file(&parts_in(&lab, &lab.pool_directory(1))[0]).unwrap();
    for point in ["transfer:writing", "transfer:built"] {
        lab.start(1, Some(point));
        until(point, WAIT_TIMEOUT, || lab.has_died(1).then_some(()).ok_or("the daemon runs"));
        lab.kill(1);
        wait_for_parts(&lab, "alpha");
        assert!(lab.ok(0, "snapshot list").contains("degraded"));
    }
    lab.start(1, None);
    wait_for_parts(&lab, "alpha bravo");
    lab.wait_until_idle();
    let [old, new] = [0, 1].map(|side| fs::read(&parts_in(&lab, &lab.pool_directory(side))[0]).unwrap());
    assert!(old[..8 << 20] == new[..8 << 20] && lab.pool_files(1).len() == 2);
    assert!(lab.ok(0, "timeline -1").contains("snapshot one of data lost on bravo"));
}

#[test]
fn read_of_a_layer_that_every_node_has_lost_fails_without_retries() {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    take(&lab, "one", 1);
    take(&lab, "two", 2);
    let mut client = lab.open(0, "data@two");
    for file in (0..2).flat_map(|side| fs::read_dir(lab.pool_directory(side)).unwrap()).map(|it| it.unwrap().path()) {
        if file.extension().is_some_and(|it| it == "layer") {
            write_at(&file, 0, &vec![0; file.metadata().unwrap().len() as usize]);
        }
    }
    let began = Instant::now();
    assert!(client.read(0, 4096).is_err());
    assert!(began.elapsed() < Duration::from_secs(4), "the nodes were asked again for {:?}", began.elapsed());
}

#[test]
fn snapshot_without_a_disk_is_listed_as_lost_until_one_returns() {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    take(&lab, "one", 1);
    let [moved, truncated] = [0, 1].map(|side| parts_in(&lab, &lab.pool_directory(side)).remove(0));
    fs::rename(&moved, lab.scratch().join("part")).unwrap();
    fs::write(truncated, [1]).unwrap();
    // Any change of the volume makes its nodes look for their parts.
    lab.ok(0, "volume set data rebuild-after=1h");
    lab.wait_for_output(0, "snapshot list", "lost");
    assert!(lab.ok(0, "status").contains("the snapshot one is lost: its disk is missing on alpha, bravo"));
    assert!(lab.refused(0, "volume clone data@one clone").contains("data@one is lost"));
    fs::rename(lab.scratch().join("part"), moved).unwrap();
    wait_for_parts(&lab, "alpha bravo");
    assert_eq!([0, 1].map(|side| lab.first_byte(side, "data@one")), [1, 1]);
}

#[test]
fn snapshots_follow_a_disk_into_another_pool_share_blocks_there_and_outlast_its_absence() {
    let xfs = Xfs::new();
    let mut lab = VolumeLab::new();
    let pool = xfs.path().join("pool");
    let away = xfs.path().join("away");
    lab.ok(0, &format!("pool create new --dir {} --nodes bravo", pool.display()));
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    lab.open(lab.primary("data"), "data").write(4 * MIB, &vec![9; MIB as usize]).unwrap();
    take(&lab, "one", 1);
    take(&lab, "two", 2);
    lab.ok(0, "volume replace-disk data bravo --pool new");
    wait_for_empty_pool(&lab, 1);
    assert_eq!(["data@one", "data@two"].map(|export| lab.first_byte(1, export)), [1, 2]);
    let shared = |path: &PathBuf| shimai::io::reflink::shared_bytes(&fs::File::open(path).unwrap()).unwrap();
    assert_eq!(parts_in(&lab, &pool).iter().map(shared).collect::<Vec<_>>(), [MIB, MIB]);

    lab.kill(1);
    fs::rename(&pool, &away).unwrap();
    lab.start(1, None);
    lab.wait_for_members();
    lab.wait_for_output(0, "why data", "mount the pool's file system");
    wait_for_parts(&lab, "alpha bravo");
    assert!(!lab.ok(0, "timeline -1").contains("snapshot one of data lost"));
}
