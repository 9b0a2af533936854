//! Snapshots of volumes without a file system. Those of mounted volumes are in `snapshot_mounts`.

use crate::harness::disks::make_sparse;
use crate::harness::load::BLOCK;
use crate::harness::nbd::Nbd;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{NAMES, Rules, VolumeLab, items, under_both_rules};
use crate::writer::{Writer, local_connector};
use shimai::io::reflink;
use std::fs;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{TryRecvError, channel};
use tempfile::TempDir;

const CREATE: &str = "volume create data --size 4M --nodes alpha,bravo";
const VOLUME_BYTES: u32 = 4 << 20;

/// The node that has no copy.
const CLIENT: usize = 2;

/// An XFS file system with reflinks, on a loop device. Create it before the daemons that use it.
pub(crate) struct Xfs(TempDir);

impl Xfs {
    pub(crate) fn new() -> Self {
        let xfs = Self(tempfile::tempdir().unwrap());
        let image = xfs.0.path().join("image");
        make_sparse(&image, 320 << 20);
        fs::create_dir(xfs.path()).unwrap();
        run(tool("mkfs.xfs").args(["-q", "-m", "reflink=1"]).arg(&image));
        run(tool("mount").args(["-o", "loop"]).arg(image).arg(xfs.path()));
        xfs
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.0.path().join("mounted")
    }
}

impl Drop for Xfs {
    fn drop(&mut self) {
        // A lazy unmount completes when the last open file is closed.
        let _ = tool("umount").arg("--lazy").arg(self.path()).status();
    }
}

fn contents(lab: &VolumeLab, side: usize, export: &str) -> Vec<u8> {
    lab.open(side, export).read(0, VOLUME_BYTES).unwrap().to_vec()
}

fn socket(lab: &VolumeLab, side: usize) -> PathBuf {
    lab.node(side).run_dir().join("data.nbd")
}

/// Returns the nodes that have a snapshot of `data`. It is empty if the snapshot does not exist.
fn sides_with(lab: &VolumeLab, name: &str) -> Vec<usize> {
    let volume = lab.volume("data").unwrap();
    let nodes: Vec<_> =
        items(&volume["snapshots"]).filter(|it| it["name"] == name).flat_map(|it| items(&it["nodes"])).collect();
    (0..3).filter(|side| nodes.iter().any(|node| *node == NAMES[*side])).collect()
}

/// Returns the number of the latest write of a `Writer` that an image contains.
fn latest_write(image: &[u8]) -> u64 {
    image.chunks(BLOCK as usize).map(|block| u64::from_le_bytes(block[..8].try_into().unwrap())).max().unwrap()
}

/// Takes snapshots while a client writes, and asserts that both nodes have the same, unchanging instant.
fn assert_same_instant_under_writes(lab: &VolumeLab) {
    let primary = lab.primary("data");
    let writer = Writer::start(vec![local_connector(socket(lab, primary))], 1);
    let mut images = Vec::new();
    for name in ["data@one", "data@two", "data@three"] {
        writer.wait_for(200, WAIT_TIMEOUT);
        let acknowledged = writer.acknowledged();
        lab.ok(CLIENT, &format!("snapshot create {}", name.replace('@', " ")));
        let [here, there] =
            [0, 1].map(|side| Nbd::open(&socket(lab, side), name).unwrap().read(0, VOLUME_BYTES).unwrap());
        assert!(here == there, "{name} differs between the nodes");
        assert!(latest_write(&here) + 1 >= acknowledged, "{name} lacks writes that were acknowledged before it");
        images.push((name, here));
    }
    writer.wait_for(200, WAIT_TIMEOUT);
    assert_eq!(writer.sessions(), 1, "a write has failed");
    let ledger = writer.stop();
    let volume = contents(lab, primary, "data");
    ledger.check("data", |block| volume[(block * BLOCK) as usize..][..BLOCK as usize].to_vec());
    for (name, image) in images {
        assert!(contents(lab, 1 - primary, name) == image && image != volume, "{name} has changed");
    }
}

fn copied_snapshot_is_the_same_instant_on_both_nodes_in_protocols_c_and_a(rules: Rules) {
    let lab = VolumeLab::under(rules);
    // The multi-copy rules have protocol A only between sites.
    for protocol in ["C", "A"].into_iter().filter(|it| rules == Rules::Pair || *it == "C") {
        lab.ok(CLIENT, &format!("{CREATE} protocol={protocol}"));
        lab.wait_until_idle();
        assert_same_instant_under_writes(&lab);
        until("the client has gone", WAIT_TIMEOUT, || {
            let result = lab.node(CLIENT).shimai(&["volume", "delete", "data", "--yes"]);
            if result.exit == Some(0) { Ok(()) } else { Err(result.err) }
        });
        lab.wait_until_idle();
        assert_eq!([0, 1].map(|side| lab.pool_files(side).len()), [0, 0]);
    }
}

fn reflinked_snapshot_is_the_same_instant_on_both_nodes_and_shares_its_blocks(rules: Rules) {
    let xfs = Xfs::new();
    let lab = VolumeLab::under(rules);
    lab.ok(CLIENT, &format!("pool create fast --dir {}", xfs.path().join("pool").display()));
    lab.ok(CLIENT, &format!("{CREATE} --pool fast"));
    lab.wait_until_idle();
    assert_same_instant_under_writes(&lab);
    lab.ok(CLIENT, "snapshot create data last");
    let is_shared = |path: &Path| run(tool("xfs_io").args(["-r", "-c", "fiemap -v"]).arg(path)).contains("0x200");
    assert!(lab.copies("data").iter().all(|path| is_shared(path)), "no extent has FIEMAP_EXTENT_SHARED");
}

#[test]
fn snapshot_of_volumes_on_different_primaries_keeps_the_order_of_dependent_writes() {
    let lab = VolumeLab::new();
    lab.ok(CLIENT, CREATE);
    lab.ok(CLIENT, "volume create log --size 2M --copies 3");
    lab.wait_until_idle();
    lab.ok(CLIENT, "volume move log charlie");
    lab.wait_until_idle();
    let mut clients = ["log", "data"].map(|name| lab.open(lab.primary(name), name));
    let (stop, stopped) = channel::<()>();
    let writer = std::thread::spawn(move || {
        for number in (1u64..).take_while(|_| stopped.try_recv() == Err(TryRecvError::Empty)) {
            clients.iter_mut().for_each(|client| client.write(0, &number.to_le_bytes().repeat(512)).unwrap());
        }
    });
    let mut latest = 0;
    for name in ["one", "two", "three", "four"] {
        lab.ok(CLIENT, &format!("snapshot create data {name} --with log"));
        let read = |side, volume| latest_write(&lab.open(side, &format!("{volume}@{name}")).read(0, 4096).unwrap());
        let data = [0, 1].map(|side| read(side, "data"));
        let log = [0, 1, 2].map(|side| read(side, "log"));
        latest = data[0];
        assert!(data == [latest; 2] && [[latest; 3], [latest + 1; 3]].contains(&log), "{data:?} {log:?}");
    }
    drop(stop);
    writer.join().unwrap();
    assert!(latest > 0);

    lab.ok(CLIENT, "snapshot create data one --with log --if-not-exists");
    lab.ok(CLIENT, "snapshot create log alone");
    for line in ["snapshot create data alone --with log", "snapshot create log alone --with data --if-not-exists"] {
        assert!(lab.refused(CLIENT, line).contains("log@alone already exists"));
    }
    assert!(sides_with(&lab, "alone").is_empty());
}

fn fragmented_volume_is_cloned_in_ranges_while_a_client_writes(rules: Rules) {
    let xfs = Xfs::new();
    let lab = VolumeLab::under(rules);
    lab.ok(CLIENT, &format!("pool create fast --dir {}", xfs.path().join("pool").display()));
    lab.ok(CLIENT, "volume create data --size 16M --nodes alpha,bravo --pool fast");
    lab.wait_until_idle();
    let mut client = lab.open(lab.primary("data"), "data");
    let offsets = (u64::from(VOLUME_BYTES)..16 << 20).step_by(24 << 10);
    offsets.clone().for_each(|offset| client.write(offset, &[7; 4096]).unwrap());
    assert_same_instant_under_writes(&lab);
    for (side, copy) in lab.copies("data").into_iter().enumerate() {
        let file = fs::File::open(copy).unwrap();
        assert!(reflink::short_clone_end(file.as_fd(), &(4 << 20..16 << 20)).unwrap() < 8 << 20);
        assert!(reflink::shared_bytes(&file).unwrap() >= 512 * 4096);
        let mut snapshot = lab.open(side, "data@one");
        offsets.clone().for_each(|offset| assert!(snapshot.read(offset, 4096).unwrap() == vec![7; 4096], "{offset}"));
    }
}

fn snapshot_is_read_only_survives_failover_and_restart_and_ends_with_its_deletion(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    lab.ok(CLIENT, CREATE);
    lab.fill("data", 1);
    lab.wait_until_idle();
    let output = lab.ok(CLIENT, "snapshot create data one");
    assert!([0, 1].iter().all(|side| output.contains(&lab.uri(*side, "data@one"))), "{output}");
    lab.fill("data", 2);
    assert!(lab.open(0, "data@one").write(0, &[3; 512]).is_err());
    for (line, cause) in [
        ("snapshot create data one", "already exists"),
        ("snapshot create data 7", "starting with a letter"),
        ("snapshot create data ../x", "invalid snapshot name"),
        ("snapshot create other one", "there is no volume"),
        ("snapshot delete data two", "has no snapshot"),
    ] {
        let message = lab.refused(CLIENT, line);
        assert!(message.contains(cause), "{line}: {message}");
    }

    let lost = lab.primary("data");
    lab.kill(lost);
    lab.fill("data", 4);
    assert_eq!(lab.first_byte(1 - lost, "data@one"), 1);
    let output = lab.ok(CLIENT, "snapshot create data alone");
    assert!(output.contains(&format!("{} does not have the snapshot", NAMES[lost])), "{output}");
    assert_eq!(sides_with(&lab, "alone"), [1 - lost]);
    lab.start(lost, None);
    assert_eq!(lab.first_byte(lost, "data@one"), 1);
    lab.wait_for_second_parts(&["data"]);

    let mut reader = lab.open(lost, "data@one");
    lab.ok(CLIENT, "snapshot delete data one");
    assert!(reader.read(0, 512).is_err() && Nbd::open(&socket(&lab, lost), "data@one").is_err());
    lab.wait_until_idle();
    assert_eq!([lost, 1 - lost].map(|side| lab.pool_files(side).len()), [2, 2]);

    lab.fill("data", 5);
    lab.ok(CLIENT, "snapshot rollback data alone --yes");
    lab.wait_until_idle();
    assert_eq!((lab.size_and_fill("data").1, lab.first_byte(lost, "data@before-rollback-1")), (4, 5));
    lab.assert_copies_equal("data");
}

fn clone_has_the_data_of_the_snapshot_and_outlives_its_source(rules: Rules) {
    let lab = VolumeLab::under(rules);
    lab.ok(CLIENT, CREATE);
    lab.fill("data", 1);
    lab.wait_until_idle();
    lab.ok(CLIENT, "snapshot create data one");
    lab.fill("data", 2);
    lab.ok(CLIENT, "volume clone data@one test");
    assert_eq!(lab.size_and_fill("test"), (VOLUME_BYTES.into(), 1));
    lab.fill("test", 3);
    assert_eq!((lab.first_byte(0, "data@one"), lab.size_and_fill("data").1), (1, 2));
    lab.wait_until_idle();
    lab.ok(CLIENT, "volume delete data --yes");
    lab.wait_until_idle();
    assert_eq!(lab.size_and_fill("test").1, 3);
    lab.assert_copies_equal("test");
}

fn snapshot_is_complete_or_absent_after_a_kill_at_any_step(rules: Rules) {
    let mut lab = VolumeLab::with_crash_point(Some("trace")).with_rules(rules);
    lab.ok(CLIENT, CREATE);
    let on_primary = ["prepared", "paused", "captured", "built"].map(|point| (true, point));
    for ((is_primary, point), byte) in on_primary.into_iter().chain([(false, "copying"), (false, "built")]).zip(1..) {
        lab.fill("data", byte);
        lab.wait_until_idle();
        let side = if is_primary { lab.primary("data") } else { 1 - lab.primary("data") };
        fs::write(lab.node(side).run_dir().join("crash-at"), format!("snapshot:{point}")).unwrap();
        let result = lab.node(CLIENT).shimai(&["snapshot", "create", "data", "one"]);
        println!("{} at {point}: {result:?}", NAMES[side]);
        until("the daemon dies", WAIT_TIMEOUT, || lab.has_died(side).then_some(()).ok_or("it still runs"));
        lab.kill(side);
        lab.start(side, Some("trace"));
        lab.wait_for_members();
        lab.fill("data", 100);
        lab.wait_until_idle();
        lab.wait_for_second_parts(&["data"]);
        // The part that the kill has interrupted must be gone too.
        lab.wait_until_idle();
        let sides = sides_with(&lab, "one");
        assert_eq!(sides, if result.exit == Some(0) { vec![0, 1] } else { vec![] });
        assert!(is_primary || !sides.is_empty(), "the loss of the Secondary has failed the snapshot");
        for side in 0..2 {
            assert_eq!(lab.pool_files(side).len(), 1 + usize::from(sides.contains(&side)));
        }
        if !sides.is_empty() {
            assert_eq!([0, 1].map(|side| lab.first_byte(side, "data@one")), [byte; 2]);
            lab.ok(CLIENT, "snapshot delete data one");
        }
    }
}

fn snapshot_does_not_disturb_the_image_of_a_running_backup(rules: Rules) {
    let lab = VolumeLab::under(rules);
    lab.ok(CLIENT, CREATE);
    lab.fill("data", 1);
    lab.wait_until_idle();
    let secondary = 1 - lab.primary("data");
    let listed: serde_json::Value = serde_json::from_str(&lab.ok(secondary, "checkpoint create data --json")).unwrap();
    let image = format!("data/0/{}", listed[0]["name"].as_str().unwrap());
    let mut backup = Nbd::open(&socket(&lab, secondary), &image).unwrap();
    lab.fill("data", 2);
    lab.ok(CLIENT, "snapshot create data one");
    lab.fill("data", 3);
    assert_eq!((backup.read(0, 512).unwrap()[0], lab.first_byte(secondary, "data@one")), (1, 2));
}

under_both_rules!(
    copied_snapshot_is_the_same_instant_on_both_nodes_in_protocols_c_and_a,
    reflinked_snapshot_is_the_same_instant_on_both_nodes_and_shares_its_blocks,
    fragmented_volume_is_cloned_in_ranges_while_a_client_writes,
    snapshot_is_read_only_survives_failover_and_restart_and_ends_with_its_deletion,
    clone_has_the_data_of_the_snapshot_and_outlives_its_source,
    snapshot_is_complete_or_absent_after_a_kill_at_any_step,
    snapshot_does_not_disturb_the_image_of_a_running_backup
);
