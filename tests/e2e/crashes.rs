//! Kills either daemon at random moments under a verifying writer, in all three protocols.
//!
//! After each crash, the resync may move only what drbdmeta finds in the dead disk's bitmap and activity log, which in
//! turn may cover only what the writer touched. The disks must be identical, and every write acknowledged under
//! protocol C must be present on whichever node continues.

use crate::harness::cluster::{is_connected, out_of_sync_kib, transferred_kib};
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::read_at;
use crate::harness::load::{BLOCK, Ledger, Load, Rng};
use crate::harness::{Cluster, Format, LONG, Node, Options, rounds, seed};
use std::collections::BTreeSet;

/// The number of blocks in one activity log extent.
const EXTENT_BLOCKS: u64 = (4 << 20) / BLOCK;

/// Returns options with a disk much larger than the written area, so that a full resync would be noticed.
fn options(protocol: char, formats: [Format; 2]) -> Options {
    Options { protocol, formats, disk_mib: 256, ..Options::default() }
}

/// Picks 400 random blocks in five random extents.
fn blocks(rng: &mut Rng) -> Vec<u64> {
    let mut extents = BTreeSet::new();
    while extents.len() < 5 {
        // 256 MiB minus the metadata, so the last extent is partial.
        extents.insert(rng.below(62));
    }
    let mut blocks = BTreeSet::new();
    while blocks.len() < 400 {
        let extent = *extents.iter().nth(rng.below(5) as usize).expect("there are five");
        blocks.insert(extent * EXTENT_BLOCKS + rng.below(EXTENT_BLOCKS));
    }
    blocks.into_iter().collect()
}

/// Returns the KiB of the extents that contain `blocks`: what the activity log covers after only these writes.
fn extents_kib(blocks: &[u64]) -> u64 {
    let extents: BTreeSet<u64> = blocks.iter().map(|block| block / EXTENT_BLOCKS).collect();
    extents.len() as u64 * EXTENT_BLOCKS * BLOCK / 1024
}

/// Returns the KiB that a dead node's bitmap and activity log mark. Asserts that this is at most the extents of
/// `blocks`, the writes since its attach.
fn marked_kib(cluster: &Cluster, dead: &Node, blocks: &[u64]) -> u64 {
    let marked = cluster.marked_kib(dead);
    let bound = extents_kib(blocks);
    assert!(
        marked <= bound,
        "{}'s metadata marks {marked} KiB, but the writer touched extents of only {bound}",
        dead.name
    );
    marked
}

/// Asserts that a restarted node received at most `marked` KiB plus the `writes_since` blocks written afterwards.
fn assert_resync_bounded(node: &Node, marked: u64, writes_since: u64) {
    let moved = transferred_kib(node);
    let bound = marked + writes_since * BLOCK / 1024;
    println!("{}: {moved} KiB of {bound}", node.name);
    assert!(moved <= bound, "{moved} KiB were resynced; {marked} were marked, {writes_since} blocks written meanwhile");
}

fn load(node: &Node, blocks: &[u64], rng: &mut Rng, ledger: Ledger) -> Load {
    Load::start(&node.nbd_socket(), RESOURCE, blocks.to_vec(), rng.below(1 << 32), ledger)
}

fn check_disk(node: &Node, ledger: &Ledger) {
    ledger.check(&format!("{}'s disk", node.name), |block| read_at(&node.disks[0], block * BLOCK, BLOCK as usize));
}

/// Kills the Primary, restarts it, and promotes it again.
fn primary_returns(protocol: char, formats: [Format; 2]) {
    let mut cluster = Cluster::with_primary(options(protocol, formats));
    let mut rng = Rng::new(seed(1));
    let mut ledger = Ledger::default();
    for _ in 0..rounds(1) {
        cluster.wait_written_back();
        let blocks = blocks(&mut rng);
        let load = load(&cluster.a, &blocks, &mut rng, ledger);
        load.wait_for(200 + rng.below(2000));
        cluster.a.kill9();
        ledger = load.wait_for_failure();
        cluster.b.wait("the loss of the Primary is noticed", LONG, |status| !is_connected(status));
        let marked = marked_kib(&cluster, &cluster.a, &blocks) + out_of_sync_kib(&cluster.b);
        cluster.a.start();
        cluster.a.up();
        cluster.assert_in_sync_and_identical();
        assert_resync_bounded(&cluster.a, marked, 0);
        check_disk(&cluster.a, &ledger);
        cluster.a.ok(&["primary", RESOURCE]);
    }
}

/// Kills the Primary, promotes and writes to the peer, then restarts and resyncs the old Primary.
fn failover(protocol: char, formats: [Format; 2]) {
    let mut cluster = Cluster::with_primary(options(protocol, formats));
    let mut rng = Rng::new(seed(100));
    // The previous round's blocks, which were also written since the victim's last attach.
    let mut earlier: Vec<u64> = Vec::new();
    for _ in 0..rounds(1) {
        cluster.wait_written_back();
        let blocks = blocks(&mut rng);
        let load_before = load(&cluster.a, &blocks, &mut rng, Ledger::default());
        load_before.wait_for(200 + rng.below(2000));
        cluster.a.kill9();
        let ledger = load_before.wait_for_failure();
        cluster.b.wait("the loss of the Primary is noticed", LONG, |status| !is_connected(status));
        cluster.b.ok(&["primary", RESOURCE]);
        if protocol == 'C' {
            // Check before any new write that no acknowledged write is lost.
            check_disk(&cluster.b, &ledger);
        }
        let load_after = load(&cluster.b, &blocks, &mut rng, Ledger::default());
        load_after.wait_for(100 + rng.below(500));
        let acknowledged = load_after.acknowledged();
        let marked = marked_kib(&cluster, &cluster.a, &[&earlier[..], &blocks].concat()) + out_of_sync_kib(&cluster.b);
        cluster.a.start();
        cluster.a.up();
        load_after.wait_for(100 + rng.below(500));
        let newer = load_after.stop();
        cluster.assert_in_sync_and_identical();
        assert_resync_bounded(&cluster.a, marked, newer.writes() - acknowledged);
        check_disk(&cluster.a, &newer);
        cluster.b.wait("the client has left", LONG, |status| !status.volumes[0].open);
        cluster.b.ok(&["secondary", RESOURCE]);
        cluster.a.ok(&["primary", RESOURCE]);
        // The next round starts with an empty ledger, so the blocks must be zero.
        zero(&cluster, &blocks);
        earlier = blocks;
    }
}

/// Overwrites the blocks with zeroes through the Primary.
fn zero(cluster: &Cluster, blocks: &[u64]) {
    let mut nbd = crate::harness::nbd::Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("a Primary serves");
    for block in blocks {
        nbd.write(block * BLOCK, &[0; BLOCK as usize]).expect("the write is done");
    }
}

/// Kills and restarts the Secondary while the writer continues.
fn secondary_returns(protocol: char, formats: [Format; 2]) {
    let mut cluster = Cluster::with_primary(options(protocol, formats));
    let mut rng = Rng::new(seed(200));
    let mut ledger = Ledger::default();
    // The previous round's blocks, which were also written since the victim's last attach.
    let mut earlier: Vec<u64> = Vec::new();
    for _ in 0..rounds(1) {
        cluster.wait_written_back();
        let blocks = blocks(&mut rng);
        let writes_before = ledger.writes();
        let load = load(&cluster.a, &blocks, &mut rng, ledger);
        load.wait_for(200 + rng.below(1000));
        cluster.b.kill9();
        cluster.a.wait("the loss of the Secondary is noticed", LONG, |status| !is_connected(status));
        load.wait_for(200 + rng.below(1000));
        let acknowledged = load.acknowledged();
        let marked = marked_kib(&cluster, &cluster.b, &[&earlier[..], &blocks].concat()) + out_of_sync_kib(&cluster.a);
        cluster.b.start();
        cluster.b.up();
        load.wait_for(200 + rng.below(1000));
        ledger = load.stop();
        cluster.assert_in_sync_and_identical();
        assert_resync_bounded(&cluster.b, marked, ledger.writes() - writes_before - acknowledged);
        check_disk(&cluster.b, &ledger);
        earlier = blocks;
    }
}

/// Kills both daemons at once, like a site-wide power failure.
fn both_crash(protocol: char, formats: [Format; 2]) {
    let mut cluster = Cluster::with_primary(options(protocol, formats));
    let mut rng = Rng::new(seed(300));
    let mut ledger = Ledger::default();
    for _ in 0..rounds(1) {
        cluster.wait_written_back();
        let blocks = blocks(&mut rng);
        let load = load(&cluster.a, &blocks, &mut rng, ledger);
        load.wait_for(200 + rng.below(1000));
        cluster.a.kill9();
        cluster.b.kill9();
        ledger = load.wait_for_failure();
        let marked = marked_kib(&cluster, &cluster.a, &blocks) + marked_kib(&cluster, &cluster.b, &blocks);
        cluster.start();
        cluster.up();
        cluster.assert_in_sync_and_identical();
        assert_resync_bounded(&cluster.a, marked, 0);
        check_disk(&cluster.a, &ledger);
        cluster.a.ok(&["primary", RESOURCE]);
    }
}

macro_rules! in_all_protocols {
    ($($name:ident $story:ident $protocol:literal $formats:ident;)+) => {
        $(#[test]
        fn $name() {
            $story($protocol, Format::$formats);
        })+
    };
}

in_all_protocols! {
    a_killed_primary_returns_in_protocol_a primary_returns 'A' BOTH_V09;
    a_killed_primary_returns_in_protocol_b primary_returns 'B' BOTH_V08;
    a_killed_primary_returns_in_protocol_c primary_returns 'C' BOTH_V09;
    a_killed_primary_of_an_older_format_returns primary_returns 'C' MIXED;
    the_other_takes_over_in_protocol_a failover 'A' BOTH_V08;
    the_other_takes_over_in_protocol_b failover 'B' BOTH_V09;
    the_other_takes_over_in_protocol_c_and_nothing_acknowledged_is_lost failover 'C' BOTH_V09;
    the_other_takes_over_with_another_format_and_nothing_acknowledged_is_lost failover 'C' MIXED;
    a_killed_secondary_returns_in_protocol_a secondary_returns 'A' BOTH_V09;
    a_killed_secondary_returns_in_protocol_b secondary_returns 'B' MIXED;
    a_killed_secondary_returns_in_protocol_c secondary_returns 'C' BOTH_V08;
    both_are_killed_in_protocol_a both_crash 'A' BOTH_V09;
    both_are_killed_in_protocol_b both_crash 'B' MIXED;
    both_are_killed_in_protocol_c both_crash 'C' BOTH_V08;
}
