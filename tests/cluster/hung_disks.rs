//! A node's own disk hangs or is slow, with default options.

use crate::checksums::{create, damage};
use crate::faulty_pool::FaultyPool;
use crate::harness::disks::read_at;
use crate::harness::load::BLOCK;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::snapshot_transfers::parts_in;
use crate::volume_lab::{ALL_NAMES, VolumeLab, items};
use crate::writer::{Writer, local_connector};
use std::time::Duration;

pub(crate) fn start_writer(lab: &VolumeLab) -> Writer {
    let writer = Writer::start((0..lab.nodes.len()).map(|side| local_connector(lab.socket(side, "data"))).collect(), 1);
    writer.wait_for(200, WAIT_TIMEOUT);
    writer
}

pub(crate) fn check_data(lab: &VolumeLab, writer: Writer) {
    let ledger = writer.stop();
    lab.wait_until_idle();
    let copy = lab.copies("data").remove(0);
    ledger.check("every copy", |block| read_at(&copy, block * BLOCK, BLOCK as usize));
    lab.assert_copies_equal("data");
}

fn primary_leaves_its_disk_and_takes_it_back(copies: usize, inject: impl Fn(&FaultyPool)) {
    let lab = VolumeLab::new();
    let pools = FaultyPool::on_all_nodes(&lab);
    lab.ok(0, &format!("volume create data --size 16M --copies {copies}"));
    let writer = start_writer(&lab);
    let faulty = lab.primary("data");
    inject(&pools[faulty]);
    lab.wait_for_output(faulty, "why data", "is attached again automatically");
    writer.wait_for(2000, WAIT_TIMEOUT);
    if copies == 2 {
        lab.wait_for_output(faulty, "role data", "Secondary");
    }
    pools[faulty].recover();
    lab.wait_for_output(faulty, "dstate data", "UpToDate/UpToDate");
    if copies > 2 {
        assert_eq!((lab.primary("data"), writer.sessions()), (faulty, 1), "the client has noticed nothing");
    }
    check_data(&lab, writer);
}

#[test]
fn pair_continues_without_the_hung_disk_of_its_primary() {
    primary_leaves_its_disk_and_takes_it_back(2, FaultyPool::hang);
}

#[test]
fn three_copies_continue_without_the_slow_disk_of_their_primary() {
    primary_leaves_its_disk_and_takes_it_back(3, |pool| pool.delay(Duration::from_millis(500)));
}

#[test]
fn node_with_a_hung_disk_stops_starts_and_deletes_the_volume() {
    let lab = VolumeLab::new();
    let pools = FaultyPool::on_all_nodes(&lab);
    lab.ok(0, "volume create data --size 16M --copies 3");
    let writer = start_writer(&lab);
    let hung = lab.primary("data");
    let name = ALL_NAMES[hung];
    pools[hung].hang();
    lab.ok(0, &format!("node standby {name}"));
    until("the volume has stopped", WAIT_TIMEOUT, || lab.status(hung, "data").map_or(Ok(()), |_| Err("it is up")));
    writer.wait_for(200, WAIT_TIMEOUT);
    lab.ok(0, &format!("node unstandby {name}"));
    lab.wait_for_output(hung, "dstate data", "Diskless/UpToDate");
    assert!(lab.refused(hung, "attach data").contains("does not complete its requests"));
    lab.ok(hung, "detach data --force");
    writer.stop();
    let deleted = lab.ok(0, "volume delete data --yes --force");
    assert!(deleted.contains(&format!("{name} is still deleting")), "{deleted}");
    pools[hung].recover();
    lab.wait_until_idle();
    assert_eq!(lab.pool_files(hung), Vec::<String>::new());
}

#[test]
fn rebuild_after_replaces_a_hung_disk_on_a_live_node() {
    let lab = VolumeLab::new();
    let pools = [0, 1].map(|side| FaultyPool::on(&lab, side));
    lab.ok(0, "volume create data --size 16M --nodes alpha,bravo rebuild-after=2s");
    let writer = start_writer(&lab);
    let hung = lab.primary("data");
    pools[hung].hang();
    lab.wait_for_output(2, "dstate data", "UpToDate/UpToDate");
    writer.wait_for(200, WAIT_TIMEOUT);
    let volume = lab.volume("data").expect("the volume exists");
    assert!(items(&volume["copies"]).all(|copy| copy["node"] != ALL_NAMES[hung]), "{volume}");
    pools[hung].recover();
    check_data(&lab, writer);
}

#[test]
fn snapshot_on_a_hung_disk_is_read_from_the_other_node_until_the_disk_recovers() {
    let lab = VolumeLab::new();
    let pool = FaultyPool::on(&lab, 0);
    create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    let mut client = lab.open(0, "data@one");
    let parts = [0, 1].map(|side| parts_in(&lab, &lab.pool_directory(side)).remove(0));
    run(tool("dd").arg(format!("if={}", parts[0].display())).args(["iflag=nocache", "count=0"]));
    pool.hang();
    for block in [0, 100] {
        assert!(client.read(block * 4096, 4096).unwrap() == vec![7; 4096]);
    }
    pool.recover();
    damage(&parts[1], 200);
    assert!(client.read(200 * 4096, 4096).unwrap() == vec![7; 4096]);
}
