//! An iSCSI target under the built-in manager. tgt needs no driver, so only the initiator runs in a guest.

use super::super::INSTALL;
use super::super::room::{CHARLIE, NAMES};
use super::guest::Template;
use super::writer::{Writer, has_records};
use super::{block_of, follow, install, room};

const DISK: &str = "/dev/disk/by-path/ip-10.77.0.100:3260-iscsi-iqn.2026-01.org.example:data-lun-1";

/// The writer never flushes, so a write cache in the target would lose records.
#[test]
fn iscsi_initiator_loses_no_write_through_a_move_and_a_failover() {
    let room = room(3);
    (0..2).for_each(|side| install(&room, side, "tgt"));
    install(&room, CHARLIE, "open-iscsi");
    let initiator = Template::of(&room, CHARLIE, &["iscsi_tcp", "sd_mod"]).boot("delta", 4);
    let mut room = room.clustered();
    room.follow(INSTALL, "Privileges");
    room.serving();
    // The agents are shell scripts, which are slow on a busy host.
    room.sh(0, "shimai resource op defaults timeout=2min");
    room.follow(block_of("iSCSI", 0), "");
    room.wait(0, "shimai status address | grep Started");
    follow("iSCSI", 1, |_, line| drop(initiator.sh(line)));
    initiator.wait(&format!("test -b {DISK}"));
    let writer = Writer::start(&initiator, "direct", DISK);

    let next = 1 - room.serving();
    room.sh(0, &format!("shimai resource move data-clone {} --promoted", NAMES[next]));
    room.wait(next, "ip address | grep -F 10.77.0.100");
    writer.wait_for_progress();

    let lost = room.serving();
    room.pull_plug(lost);
    room.wait(1 - lost, "ip address | grep -F 10.77.0.100");
    writer.wait_for_progress();

    let count = writer.stop(&initiator);
    initiator.sh(&has_records(DISK, count));
    room.sh(1 - lost, &has_records("/dev/shimai/data", count));
    initiator.sh("! dmesg | grep 'I/O error'");
}
