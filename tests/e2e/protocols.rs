//! Tests the guarantees of protocols A, B and C: which acknowledged writes the peer has when both nodes crash at the
//! worst moment.
//!
//! | state of a lost write that was | A | B | C |
//! |---|---|---|---|
//! | on the link | acknowledged | waiting | waiting |
//! | in the peer's memory | acknowledged | acknowledged | waiting |

use super::failing_disks::{BRAVO, DISK_MIB, pair_with};
use crate::harness::configuration::RESOURCE;
use crate::harness::failing_disk::FailingDisk;
use crate::harness::load::BLOCK;
use crate::harness::nbd::Nbd;
use crate::harness::{Options, SHORT};
use nix::sys::signal::Signal;

/// Timeouts long enough that neither node disconnects during the test.
const LONG_TIMEOUTS: [&str; 4] = ["timeout 600", "ping-int 120", "connect-int 120", "ping-timeout 300"];

fn filled(byte: u8) -> Vec<u8> {
    vec![byte; BLOCK as usize]
}

/// Crashes both nodes with two writes in flight: one stuck at bravo's disk, and one that never reaches bravo.
/// `is_acknowledged` says which of them the client must see acknowledged.
fn crash_with_writes_in_flight(protocol: char, is_acknowledged: [bool; 2]) {
    let mut disk = FailingDisk::new(DISK_MIB << 20);
    let options = Options { protocol, disk_mib: DISK_MIB, net: LONG_TIMEOUTS.to_vec(), ..Options::default() };
    let mut cluster = pair_with(options, BRAVO, &disk.volume(), &disk.contents());
    let mut nbd = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("a Primary serves");
    for block in 0..3 {
        nbd.write(block * BLOCK, &filled(b'0')).expect("the write is done");
    }
    // Under protocols A and B, the peer's disk gets the write after the acknowledgement.
    cluster.wait_in_sync();

    disk.hang();
    for (block, is_acknowledged) in (1..).zip(is_acknowledged) {
        let cookie = nbd.begin_write(block * BLOCK, &filled(b'1'), false).expect("it is sent");
        if is_acknowledged {
            assert_eq!(nbd.reply().expect("there is an answer").0, cookie, "protocol {protocol}, block {block}");
        }
        if block == 1 {
            cluster.b.wait("the first write has arrived", SHORT, |status| status.peers[0].volumes[0].unacked > 0);
            cluster.network.cut();
        }
    }
    let waiting = is_acknowledged.into_iter().filter(|done| !done).count() as u64;
    cluster.a.wait("the other writes wait", SHORT, |status| status.volumes[0].upper_pending == waiting);
    cluster.a.kill9();
    if waiting > 0 {
        nbd.reply().expect_err("the writes that were not acknowledged have no answer");
    }

    cluster.b.signal(Signal::SIGKILL);
    disk.lose_power();
    cluster.b.kill9();
    cluster.b.wait_for_disk_release();
    cluster.b.start();
    cluster.b.up();
    cluster.b.ok(&["primary", RESOURCE]);
    let mut nbd = Nbd::open(&cluster.b.nbd_socket(), RESOURCE).expect("the survivor serves");
    for block in 0..3 {
        assert_eq!(nbd.read(block * BLOCK, BLOCK as u32).expect("the read succeeds"), filled(b'0'), "block {block}");
    }
}

#[test]
fn protocol_a_loses_what_is_on_its_way() {
    crash_with_writes_in_flight('A', [true, true]);
}

#[test]
fn protocol_b_loses_what_only_the_peers_memory_has() {
    crash_with_writes_in_flight('B', [true, false]);
}

#[test]
fn protocol_c_loses_nothing_that_was_acknowledged() {
    crash_with_writes_in_flight('C', [false, false]);
}
