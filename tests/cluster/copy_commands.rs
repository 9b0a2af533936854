//! The commands that create volumes with more than two copies, and add, remove and replace their hosts.

use crate::harness::disks::{first_difference, make_sparse, read_at};
use crate::harness::load::BLOCK;
use crate::harness::network::address;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::snapshots::Xfs;
use crate::volume_lab::{ALL_NAMES, VolumeLab, items};
use crate::writer::Writer;
use serde_json::Value;
use std::fs;

const MIB: u64 = 1 << 20;

/// The writer keeps the volume busy, so a resync must not yield to it.
const CREATE: &str = "volume create data --size 4M c-min-rate=0 resync-rate=50M";

impl VolumeLab {
    /// Waits until `data` is ready with copies on exactly these nodes, and returns its description.
    pub(crate) fn wait_for_copies(&self, nodes: &str) -> Value {
        until(&format!("data is ready on {nodes}"), WAIT_TIMEOUT, || {
            let volume = self.volume("data").expect("the volume exists");
            let is_there = items(&volume["copies"]).filter_map(|copy| copy["node"].as_str()).eq(nodes.split(' '));
            if is_there && volume["state"] == "ready" { Ok(volume) } else { Err(volume) }
        })
    }

    /// Stops the writer, and asserts that all copies become equal and have every acknowledged write.
    pub(crate) fn finish(&self, writer: Writer) {
        writer.wait_for(50, WAIT_TIMEOUT);
        let ledger = writer.stop();
        let copies = self.copies("data");
        until("the copies are equal", WAIT_TIMEOUT, || {
            copies[1..].iter().find_map(|other| first_difference(&copies[0], other, 4 * MIB)).map_or(Ok(()), Err)
        });
        ledger.check("data", |block| read_at(&copies[0], block * BLOCK, BLOCK as usize));
    }

    #[track_caller]
    pub(crate) fn assert_refused(&self, side: usize, line: &str, expected: &str) {
        let error = self.refused(side, line);
        assert!(error.contains(expected), "{line}: {error}");
    }

    /// Makes a node the Primary of `data`, and leaves no constraint behind. A writer finds the new Primary by itself.
    fn move_to(&self, side: usize) {
        self.ok(side, &format!("resource move data-clone {} --promoted --force --wait", ALL_NAMES[side]));
        self.ok(side, "resource clear data-clone");
        assert_eq!(self.primary("data"), side);
    }
}

#[test]
fn three_copies_stay_redundant_after_a_failover_and_refuse_bad_changes() {
    let mut lab = VolumeLab::new();
    assert!(lab.ok(0, &format!("{CREATE} --copies 3")).contains("on alpha, bravo, charlie"));
    assert_eq!(lab.wait_for_copies("alpha bravo charlie")["minimum"], 2);
    for (line, expected) in [
        ("volume create new --size 4M --copies 4", "4 copies need 4 nodes"),
        ("volume create new --size 4M --copies 6", "1 to 5 copies"),
        ("volume create new --size 4M --copies 3 protocol=A", "needs protocol C"),
        ("volume create new --size 4M quorum=majority", "a two-copy volume cannot"),
        ("volume set data protocol=B", "needs protocol C"),
        ("volume set data allow-two-primaries=yes", "only one writer"),
        ("volume add-copy data alpha", "is a host of data already"),
        ("volume add-copy data delta", "no node"),
        ("volume remove-copy data delta", "has no copy"),
        ("volume move-site data bravo", "only one site"),
        ("volume convert data --two-copy", "two synchronous copies"),
        ("node evacuate alpha", "no other node can take the copy"),
        ("node evacuate delta", "no node"),
    ] {
        lab.assert_refused(0, line, expected);
    }
    assert_eq!(lab.ok(0, "adjust --dry-run data"), "");
    let writer = lab.writer("data");
    let lost = lab.primary("data");
    let survivor = (lost + 1) % 3;
    lab.kill(lost);
    lab.wait_for_members();
    writer.wait_for(50, WAIT_TIMEOUT);
    lab.assert_refused(
        survivor,
        &format!("volume remove-copy data {}", ALL_NAMES[survivor]),
        "must be online and in sync",
    );
    lab.start(lost, None);
    lab.wait_for_copies("alpha bravo charlie");
    lab.finish(writer);
}

#[test]
fn force_on_a_primary_below_the_minimum_names_the_option_that_resumes_writes() {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --copies 3"));
    let primary = lab.primary("data");
    let writer = lab.writer("data");
    (1..3).for_each(|other| drop(lab.ok((primary + other) % 3, "detach data")));
    lab.wait_for_output(primary, "why data", "fewer than 2 copies are in sync and reachable");
    lab.assert_refused(primary, "primary --force --yes data", "next: shimai volume set data quorum=off");
    lab.ok(primary, "volume set data quorum=off");
    writer.wait_for(50, WAIT_TIMEOUT);
}

#[test]
fn three_copies_are_grown_rolled_back_cloned_and_repaired() {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --copies 3"));
    lab.fill("data", 1);
    lab.ok(0, "snapshot create data one");
    assert_eq!([0, 1, 2].map(|side| lab.first_byte(side, "data@one")), [1; 3]);
    lab.fill("data", 2);
    lab.ok(1, "volume grow data --size 8M");
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 2));
    lab.ok(2, &format!("volume replace-disk data {}", ALL_NAMES[lab.primary("data")]));
    lab.wait_until_idle();
    lab.assert_copies_equal("data");

    lab.ok(2, "snapshot rollback data one --yes");
    assert_eq!(lab.size_and_fill("data"), (4 * MIB, 1));
    lab.ok(0, "volume clone data@before-rollback-1 undone --copies 3");
    assert_eq!(lab.size_and_fill("undone"), (8 * MIB, 2));
    lab.wait_until_idle();
    lab.assert_copies_equal("undone");
    lab.ok(0, "schedule create data verify --every 2s");
    lab.wait_for_output(0, "schedule list data --json", "\"last-success\": 1");
    ["data", "undone"].iter().for_each(|name| drop(lab.ok(0, &format!("volume delete {name} --yes"))));
    assert!((0..3).all(|side| lab.pool_files(side).is_empty()));
}

#[test]
fn pair_gains_moves_and_loses_a_copy_under_load_and_becomes_a_pair_again() {
    let lab = VolumeLab::with_nodes(4);
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    let writer = lab.writer("data");
    writer.wait_for(50, WAIT_TIMEOUT);
    let before = (lab.primary("data"), writer.sessions());
    lab.ok(3, "volume add-copy data charlie");
    writer.wait_for(50, WAIT_TIMEOUT);
    assert_eq!((lab.primary("data"), writer.sessions()), before, "the client stays connected");
    lab.move_to(0);
    writer.wait_for(50, WAIT_TIMEOUT);

    let sessions = writer.sessions();
    lab.ok(0, "volume replace-copy data bravo delta");
    assert_eq!(lab.wait_for_copies("alpha charlie delta")["minimum"], 2);
    assert_eq!((writer.sessions(), lab.pool_files(1).len()), (sessions, 0), "the client stays connected");

    // The writer uses the unix socket of the Primary, which is alpha.
    lab.assert_refused(2, "node evacuate alpha", "cannot follow the Primary");
    assert!(lab.ok(2, "node evacuate alpha --force").contains("from alpha to bravo"));
    // The evacuation may have made bravo the Primary.
    lab.ok(0, "volume remove-copy data bravo --force");
    assert_eq!(lab.wait_for_copies("charlie delta")["minimum"], 1);
    writer.wait_for(50, WAIT_TIMEOUT);
    let sessions = writer.sessions();
    lab.ok(0, "volume convert data --two-copy");
    writer.wait_for(50, WAIT_TIMEOUT);
    assert_eq!(writer.sessions(), sessions, "the client stays connected");
    assert!(lab.wait_for_copies("charlie delta")["minimum"].is_null());
    assert!(lab.ok(0, "timeline -1").contains("host bravo removed from volume data"));
    lab.finish(writer);
}

#[test]
fn evacuation_of_a_stopped_volume_fails_while_the_node_still_has_its_copy() {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    lab.ok(0, "resource disable data --wait");
    lab.assert_refused(2, "node evacuate alpha", "alpha is still a host of data");
    lab.ok(0, "resource enable data");
    lab.wait_for_copies("bravo charlie");
}

#[test]
fn grow_is_undone_while_the_link_to_an_online_copy_is_down() {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo --multi-copy"));
    lab.ok(0, "volume add-copy data charlie --async");
    lab.ok(2, "disconnect data");
    lab.assert_refused(0, "volume grow data --size 8M", "was undone, and data is unchanged");
    lab.ok(2, "connect data");
    assert_eq!(lab.size_and_fill("data").0, 4 * MIB);
    lab.ok(0, "volume grow data --size 8M");
    assert_eq!(lab.size_and_fill("data").0, 8 * MIB);
}

#[test]
fn volume_is_deleted_although_a_node_cannot_record_its_stop() {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    // The marker is written under this name first, which fails as on a full file system.
    fs::create_dir(lab.node(0).dir.join("state/volumes/data.stopped.new")).unwrap();
    lab.ok(2, "volume delete data --yes");
    assert!(lab.pool_files(0).is_empty());
    until("the error is logged", WAIT_TIMEOUT, || {
        let log = fs::read_to_string(lab.node(0).log()).unwrap();
        log.contains("data.stopped").then_some(()).ok_or("not yet")
    });
}

#[test]
fn replica_that_runs_through_a_delete_leaves_no_records() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 2M --nodes alpha,bravo");
    lab.ok(0, "volume move data alpha");
    lab.ok(0, &format!("backup data {}", lab.backup_location("backups")));
    lab.network.unplug(1);
    lab.wait_for_output(0, "timeline -1", "Node bravo is lost");
    lab.ok(0, "volume delete data --yes");
    lab.network.heal();
    until("bravo deletes its disk and its records", WAIT_TIMEOUT, || {
        let mut left = lab.pool_files(1);
        let entries = fs::read_dir(lab.node(1).dir.join("state")).unwrap().flatten();
        left.extend(entries.filter_map(|it| it.file_name().into_string().ok()).filter(|it| it.starts_with("drbd-")));
        left.pop().map_or(Ok(()), Err)
    });
}

#[test]
fn copies_of_a_lost_node_are_rebuilt_on_a_spare_one() {
    let mut lab = VolumeLab::with_nodes(4);
    lab.ok(0, &format!("{CREATE} rebuild-after=2s --nodes alpha,bravo,delta"));
    lab.ok(0, "volume create pair --size 2M --nodes alpha,delta");
    lab.fill("pair", 7);
    let writer = lab.writer("data");
    lab.kill(3);
    lab.wait_for_copies("alpha bravo charlie");
    lab.wait_for_output(0, "status", "up to date on [ alpha ]");
    lab.ok(0, "node evacuate delta");
    assert_eq!(lab.size_and_fill("pair"), (2 * MIB, 7));
    lab.assert_copies_equal("pair");
    lab.start(3, None);
    until("delta deletes its disks", WAIT_TIMEOUT, || lab.pool_files(3).pop().map_or(Ok(()), Err));
    lab.finish(writer);
}

#[test]
fn asynchronous_copy_lags_keeps_an_image_during_its_resync_and_takes_over() {
    let xfs = Xfs::new();
    let lab = VolumeLab::new();
    lab.ok(0, &format!("pool create fast --dir {}", xfs.path().join("pool").display()));
    lab.ok(0, &format!("{CREATE} --pool fast --nodes alpha,bravo ping-int=1 connect-int=1"));
    lab.ok(0, "volume add-copy data charlie --async");
    assert_eq!(lab.wait_for_copies("alpha bravo charlie")["copies"][2]["is-asynchronous"], true);
    lab.fill("data", 1);
    until("the write arrives", WAIT_TIMEOUT, || {
        (read_at(&lab.copies("data")[2], 0, 1) == [1]).then_some(()).ok_or("not yet")
    });

    lab.ok(2, "pause-sync data");
    ["--dport", "--sport"].iter().for_each(|end| lab.network.drop_at(2, &["-p", "tcp", end, "17000"]));
    lab.fill("data", 2);
    until("the lag is reported", WAIT_TIMEOUT, || {
        let volume: Value = serde_json::from_str(&lab.ok(0, "volume show data --json")).expect("it is JSON");
        let is_behind = volume["state"] == "degraded" && volume["copies"][2]["lag-ms"].as_u64() > Some(1000);
        if is_behind { Ok(()) } else { Err(volume) }
    });
    lab.network.heal();
    assert_eq!(lab.first_byte(2, "data@before-resync-charlie"), 1);
    assert!(!lab.ok(2, "split-brain show data").contains("undo snapshot"), "the pool keeps the image");
    lab.ok(2, "resume-sync data");
    lab.wait_for_output(0, "timeline -1", "snapshot before-resync-charlie of data deleted");

    lab.fill("data", 0);
    let writer = lab.writer("data");
    assert!(lab.ok(0, "snapshot create data near").contains("its copy is asynchronous"));
    lab.ok(0, "constraint location rule data-clone score=-INFINITY role=Promoted id=home #uname eq charlie");
    lab.assert_refused(0, "volume move-site data charlie", "next: shimai constraint remove home");
    lab.wait_for_output(2, "config save", "home");
    lab.assert_refused(2, "primary --force --yes data", "next: shimai constraint remove home");
    lab.ok(0, "constraint remove home");
    lab.ok(0, "constraint location add likes-alpha data-clone alpha INFINITY role=Promoted");
    assert!(lab.ok(0, "volume move-site data charlie --force").contains("served by charlie"));
    writer.wait_for(50, WAIT_TIMEOUT);
    assert!(lab.ok(1, "volume move-site data alpha --force").contains("the site of alpha serves data"));
    lab.finish(writer);

    lab.fill("data", 3);
    (0..2).for_each(|side| drop(lab.ok(2, &format!("node standby {} --wait", ALL_NAMES[side]))));
    lab.ok(2, "primary --force --yes data");
    lab.fill("data", 4);
    lab.ok(2, "node unstandby alpha bravo");
    let discarded = until("the discarded data is kept", WAIT_TIMEOUT, || {
        let volume = lab.volume("data").expect("the volume exists");
        let names = items(&volume["snapshots"]).filter_map(|snapshot| snapshot["name"].as_str());
        let mut names = names.filter(|name| name.starts_with("before-force-"));
        names.next().map(str::to_owned).ok_or("there is no snapshot")
    });
    assert_eq!(lab.first_byte(usize::from(discarded.ends_with("bravo")), &format!("data@{discarded}")), 3);
    assert_eq!(lab.size_and_fill("data"), (4 * MIB, 4));
}

#[test]
fn diskless_host_runs_a_service_and_is_removed_while_it_serves() {
    let mut lab = VolumeLab::new();
    lab.ok(0, &format!("{CREATE} --nodes alpha,bravo"));
    lab.ok(0, "resource create app exec monitor=true --with data");
    lab.ok(0, "volume add-copy data charlie --diskless");
    let writer = lab.writer("data");
    lab.move_to(2);
    lab.wait_for_output(0, "status app", "Started charlie");
    lab.wait_for_copies("alpha bravo");
    lab.kill(0);
    writer.wait_for(200, WAIT_TIMEOUT);
    lab.start(0, None);
    lab.wait_for_copies("alpha bravo");
    lab.ok(0, "volume grow data --size 6M");
    lab.ok(0, "snapshot create data one");
    assert_eq!((lab.primary("data"), lab.pool_files(2).len()), (2, 0));
    lab.ok(0, "volume remove-copy data charlie --force");
    lab.finish(writer);
}

#[test]
fn adopted_pair_keeps_its_metadata_when_it_gains_a_copy_and_is_adopted_again_with_three() {
    let lab = VolumeLab::new();
    let disk = |side: usize| lab.scratch().join(format!("{}.img", ALL_NAMES[side]));
    let host =
        |side| format!("on {} {{ disk {}; address {}:7789; }}", ALL_NAMES[side], disk(side).display(), address(side));
    let text = format!(
        "resource data {{ device minor 0; meta-disk internal; disk {{ c-min-rate 0; }} {} {} }}",
        host(0),
        host(1)
    );
    for (side, format) in ["v08", "v09"].into_iter().enumerate() {
        make_sparse(&disk(side), 5 * MIB);
        fs::write(lab.node(side).config(), &text).unwrap();
        lab.ok(side, &format!("create-md --force --format {format} data"));
    }
    lab.ok(0, "resource create data volume promotable --wait");
    lab.ok(0, "primary --force --yes data");
    lab.wait_for_output(0, "status", "up to date on [ alpha bravo ]");
    lab.fill("data", 7);
    lab.ok(2, "volume adopt data");
    lab.ok(2, "volume add-copy data charlie");
    lab.move_to(2);
    assert_eq!(lab.size_and_fill("data").1, 7);
    // The writer expects zeroes in each block that it has not written.
    lab.fill("data", 0);

    let text = lab.ok(0, "dump data");
    lab.nodes.iter().for_each(|node| fs::write(node.config(), &text).unwrap());
    lab.ok(0, "volume delete data --keep-disks --yes");
    lab.ok(0, "resource create data volume promotable --wait");
    let writer = lab.writer("data");
    lab.ok(1, "volume adopt data");
    lab.wait_for_copies("alpha bravo charlie");
    assert!(lab.ok(1, "volume remove-copy data alpha --force").contains("kept the disk"));
    lab.finish(writer);
}
