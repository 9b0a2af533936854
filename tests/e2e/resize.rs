//! Tests online resize under load, including daemon crashes during it.

use std::fs;

use crate::harness::cluster::is_connected;
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::read_at;
use crate::harness::load::{BLOCK, Ledger, Load, Rng};
use crate::harness::nbd::Nbd;
use crate::harness::{Cluster, Format, LONG, Node, Options, rounds, seed};

const MIB: u64 = 1 << 20;

fn options(format: Format) -> Options {
    Options { formats: [format; 2], disk_mib: 64, ..Options::default() }
}

/// Resizes a node's backing file.
fn set_disk(node: &Node, mebibytes: u64) {
    let file = fs::File::options().write(true).open(&node.disks[0]).expect("the disk file is accessible");
    file.set_len(mebibytes * MIB).expect("a sparse file can have any size");
}

fn sectors(node: &Node) -> u64 {
    node.status().volumes[0].size_sectors
}

/// Returns blocks within the volume's original size.
fn blocks() -> Vec<u64> {
    (0..600).map(|at| at * 25).collect()
}

fn load(cluster: &Cluster, seed: u64, ledger: Ledger) -> Load {
    Load::start(&cluster.a.nbd_socket(), RESOURCE, blocks(), seed, ledger)
}

/// Stops both daemons and asserts that drbdmeta finds the metadata at the new end of each disk, with size `sectors`.
fn assert_readable(cluster: &mut Cluster, sectors: u64) {
    assert_eq!([cluster.a.stop(), cluster.b.stop()], [Some(0); 2]);
    for node in cluster.nodes() {
        let dump = node.metadata[0].drbdmeta(&["dump-md"]);
        let size = dump.lines().find_map(|line| line.strip_prefix("la-size-sect ")).expect("the dump has this field");
        assert_eq!(size.trim_end_matches(';'), sectors.to_string(), "{}", node.name);
        assert_eq!(node.metadata[0].bitmap_kib(), 0, "{}", node.name);
    }
}

fn check_grow(format: Format) {
    let mut cluster = Cluster::with_primary(options(format));
    let before = sectors(&cluster.a);
    let writer = load(&cluster, 3, Ledger::default());
    let mut old_client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary");
    writer.wait_for(300);
    cluster.nodes().iter().for_each(|node| set_disk(node, 160));
    // Run the command on the Secondary this time.
    cluster.b.ok(&["resize", RESOURCE]);
    writer.wait_for(300);
    for node in cluster.nodes() {
        node.wait("the new size", LONG, |status| status.volumes[0].size_sectors > before);
    }
    let after = sectors(&cluster.a);
    assert!(after > 150 * 2048, "{after} sectors");
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary");
    client.write(after * 512 - 65_536, &[5; 65_536]).expect("the last bytes are there");
    old_client.write(4096, &[6; 4096]).expect("an existing client keeps working");
    drop((client, old_client));
    let ledger = writer.stop();
    cluster.assert_in_sync_and_identical();
    ledger.check("after it has grown", |block| read_at(&cluster.b.disks[0], block * BLOCK, BLOCK as usize));
    assert_eq!(read_at(&cluster.b.disks[0], after * 512 - 4096, 4096), [5; 4096]);
    cluster.a.ok(&["resize", "--size", "40M", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    assert_eq!([sectors(&cluster.a), sectors(&cluster.b)], [40 * 2048; 2]);
    assert_readable(&mut cluster, 40 * 2048);
}

#[test]
fn a_v08_volume_grows_under_load_and_shrinks() {
    check_grow(Format::V08);
}

#[test]
fn a_v09_volume_grows_under_load_and_shrinks() {
    check_grow(Format::V09);
}

/// Kills either daemon at a random point of a resize. No acknowledged write may be lost, and the next resize must
/// complete.
fn check_crash_during_resize(format: Format) {
    let mut cluster = Cluster::with_primary(options(format));
    let mut rng = Rng::new(seed(4));
    let mut ledger = Ledger::default();
    for round in 1..=u64::from(rounds(8)) {
        let writer = load(&cluster, rng.below(1 << 32), ledger);
        writer.wait_for(50);
        cluster.nodes().iter().for_each(|node| set_disk(node, 64 + 8 * round));
        let kills_primary = rng.below(2) == 0;
        let is_on_primary = rng.below(2) == 0;
        std::thread::scope(|scope| {
            let requester = if is_on_primary { &cluster.a } else { &cluster.b };
            let resize_thread = scope.spawn(|| requester.shimai(&["resize", RESOURCE]));
            writer.wait_for(1 + rng.below(60));
            let victim = if kills_primary { &cluster.a } else { &cluster.b };
            victim.signal(nix::sys::signal::Signal::SIGKILL);
            let _ = resize_thread.join().expect("the command ends");
        });
        let victim = if kills_primary { &mut cluster.a } else { &mut cluster.b };
        let _ = victim.wait_for_exit();
        ledger = if kills_primary { writer.wait_for_failure() } else { writer.stop() };
        victim.wait_for_disk_release();
        victim.start();
        victim.up();
        if kills_primary {
            cluster.wait_in_sync();
            cluster.a.ok(&["primary", RESOURCE]);
        }
        cluster.wait_in_sync();
        cluster.a.ok(&["resize", RESOURCE]);
        cluster.assert_in_sync_and_identical();
        assert!(sectors(&cluster.a) > (63 + 8 * round) * 2048, "round {round}: {} sectors", sectors(&cluster.a));
        ledger.check(&format!("round {round}"), |block| read_at(&cluster.a.disks[0], block * BLOCK, BLOCK as usize));
    }
    let size = sectors(&cluster.a);
    assert_readable(&mut cluster, size);
}

#[test]
fn a_daemon_that_is_killed_while_a_v08_volume_grows_loses_nothing() {
    check_crash_during_resize(Format::V08);
}

#[test]
fn a_daemon_that_is_killed_while_a_v09_volume_grows_loses_nothing() {
    check_crash_during_resize(Format::V09);
}

/// `up` moves the metadata on one node, and `check-resize` on the other.
#[test]
fn disks_that_grow_while_the_daemons_are_down_are_found_again() {
    let mut cluster = Cluster::with_primary(options(Format::V09));
    let writer = load(&cluster, 3, Ledger::default());
    writer.wait_for(200);
    let ledger = writer.stop();
    cluster.wait_in_sync();
    assert_eq!([cluster.a.stop(), cluster.b.stop()], [Some(0); 2]);
    cluster.nodes().iter().for_each(|node| set_disk(node, 100));
    let state = cluster.b.run_dir().parent().expect("the run directory has a parent").join("state");
    let args = ["check-resize", "--state-dir", &state.display().to_string(), RESOURCE].map(str::to_owned);
    let args = args.each_ref().map(String::as_str);
    let output = cluster.b.ok(&args);
    assert!(output.contains("metadata was moved"), "{output}");
    assert!(cluster.b.ok(&args).contains("at the end of the disk"));
    cluster.b.metadata[0].drbdmeta(&["dump-md"]);
    cluster.start();
    cluster.up();
    cluster.wait_both("connected", is_connected);
    cluster.a.ok(&["primary", RESOURCE]);
    cluster.a.ok(&["resize", RESOURCE]);
    // If the volume grew in the handshake of two equal disks, the new area is only marked. It is resynced at the next
    // connection.
    cluster.a.ok(&["disconnect", RESOURCE]);
    cluster.a.ok(&["connect", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    assert!(sectors(&cluster.b) > 99 * 2048);
    ledger.check("found again", |block| read_at(&cluster.b.disks[0], block * BLOCK, BLOCK as usize));
    let size = sectors(&cluster.a);
    assert_readable(&mut cluster, size);
}

/// Each refusal gives its reason and a remedy.
#[test]
fn impossible_resize_is_refused_with_a_reason() {
    let cluster = Cluster::with_primary(options(Format::V08));
    set_disk(&cluster.a, 100);
    let only_here = cluster.a.refused(&["resize", RESOURCE], 10);
    assert!(only_here.contains("(111)") && only_here.contains("bravo has no room for more"), "{only_here}");
    let too_big = cluster.a.refused(&["resize", "--size", "1024G", RESOURCE], 10);
    assert!(too_big.contains("(111)") && too_big.contains("has room for"), "{too_big}");
    cluster.a.ok(&["secondary", RESOURCE]);
    let no_primary = cluster.a.refused(&["resize", RESOURCE], 10);
    assert!(no_primary.contains("(131)") && no_primary.contains("next: shimai primary"), "{no_primary}");
    cluster.a.ok(&["disconnect", RESOURCE]);
    let alone = cluster.a.refused(&["resize", RESOURCE], 10);
    assert!(alone.contains("--assume-peer-has-space"), "{alone}");
    drop(cluster);
}
