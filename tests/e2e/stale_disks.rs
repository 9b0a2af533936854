//! A disk that lacks acknowledged writes does not become UpToDate while the newer one is detached.

use shimai::model::state::DiskState;

use crate::failing_disks::{BRAVO, DISK_MIB, FullDisk, pair_with};
use crate::harness::cluster::{is_connected, peer, wait_disk};
use crate::harness::configuration::RESOURCE;
use crate::harness::nbd::Nbd;
use crate::harness::{Cluster, LONG, Options};

/// The exit status of a refused change of state without UpToDate data.
const NO_UP_TO_DATE_DISK: i32 = 17;

/// Writes and flushes a different byte to each MiB until a request fails. Returns how many MiB were acknowledged.
fn fill(nbd: &mut Nbd, limit: u64) -> u64 {
    let is_stored = |mib: &u64| nbd.write(mib << 20, &vec![*mib as u8 + 1; 1 << 20]).is_ok() && nbd.flush().is_ok();
    (0..limit).take_while(is_stored).count() as u64
}

fn assert_filled(cluster: &Cluster, mebibytes: u64) {
    let mut nbd = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("a Primary serves");
    for mib in 0..mebibytes {
        assert_eq!(nbd.read(mib << 20, 4096).expect("the read succeeds"), vec![mib as u8 + 1; 4096], "MiB {mib}");
    }
}

#[test]
fn a_disk_that_ran_full_is_outdated_until_the_newer_one_is_attached() {
    let disk = FullDisk::new();
    let cluster = pair_with(Options { disk_mib: DISK_MIB, ..Options::default() }, BRAVO, &disk.file(), &disk.file());
    assert_eq!(fill(&mut Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("a Primary serves"), 24), 24);
    wait_disk(&cluster.b, DiskState::Diskless);
    cluster.a.wait("the peer is back without its disk", LONG, is_connected);
    cluster.a.ok(&["detach", "--force", RESOURCE]);
    disk.grow();
    cluster.b.ok(&["attach", RESOURCE]);
    wait_disk(&cluster.b, DiskState::Outdated);
    cluster.a.wait("the Primary sees the peer's disk state", LONG, |status| {
        peer(status).volumes[0].peer_disk == DiskState::Outdated
    });
    cluster.a.ok(&["attach", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    assert_filled(&cluster, 24);
}

#[test]
fn a_restarted_node_without_its_disk_still_prevents_promotion_of_the_stale_one() {
    let mut cluster = Cluster::with_primary(Options::default());
    cluster.b.ok(&["down", RESOURCE]);
    assert_eq!(fill(&mut Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("a Primary serves"), 2), 2);
    cluster.a.wait("the client has left", LONG, |status| !status.volumes[0].open);
    cluster.a.ok(&["down", RESOURCE]);
    cluster.a.stop();
    let disk = cluster.a.disks[0].clone();
    let hidden = cluster.scratch().join("hidden");
    std::fs::rename(&disk, &hidden).expect("the disk is a file");
    cluster.a.start();
    // This fails without the disk, and leaves the resource up and not connected.
    assert_ne!(cluster.a.shimai(&["up", RESOURCE]).exit, Some(0));
    cluster.a.ok(&["connect", RESOURCE]);
    cluster.b.up();
    cluster.b.wait("connected", LONG, is_connected);
    let refusal = cluster.b.refused(&["primary", RESOURCE], NO_UP_TO_DATE_DISK);
    assert!(refusal.contains("Outdated") && refusal.contains("attach"), "{refusal}");
    std::fs::rename(&hidden, &disk).expect("the disk is a file");
    cluster.a.ok(&["attach", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    cluster.a.ok(&["primary", RESOURCE]);
    assert_filled(&cluster, 2);
}
