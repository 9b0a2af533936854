//! An iSCSI target under the built-in manager. tgt needs no driver, so only the initiator runs in a guest.

use super::super::INSTALL;
use super::guest::Template;
use super::writer::{Writer, has_records};
use super::{block_of, boot_testbed, for_each_command, install};
use crate::ecosystem::testbed::{CHARLIE, NAMES};

const DISK: &str = "/dev/disk/by-path/ip-10.77.0.100:3260-iscsi-iqn.2026-01.org.example:data-lun-1";

/// The writer never flushes, so a write cache in the target would lose records.
#[test]
fn iscsi_initiator_loses_no_write_through_a_move_and_a_failover() {
    let testbed = boot_testbed(3);
    (0..2).for_each(|side| install(&testbed, side, "tgt"));
    install(&testbed, CHARLIE, "open-iscsi");
    let initiator = Template::new(&testbed, CHARLIE, &["iscsi_tcp", "sd_mod"]).boot("delta", 4);
    let mut testbed = testbed.clustered();
    testbed.run_section(INSTALL, "Privileges");
    testbed.wait_until_serving();
    // The agents are shell scripts, which are slow on a busy host.
    testbed.sh(0, "shimai resource op defaults timeout=2min");
    testbed.run_section(block_of("iSCSI", 0), "");
    testbed.wait(0, "shimai status address | grep Started");
    for_each_command("iSCSI", 1, |_, line| drop(initiator.sh(line)));
    initiator.wait(&format!("test -b {DISK}"));
    let writer = Writer::start(&initiator, "direct", DISK);

    let next = 1 - testbed.wait_until_serving();
    testbed.sh(0, &format!("shimai resource move data-clone {} --promoted", NAMES[next]));
    testbed.wait(next, "ip address | grep -F 10.77.0.100");
    writer.wait_for_progress();

    let lost = testbed.wait_until_serving();
    testbed.power_off(lost);
    testbed.wait(1 - lost, "ip address | grep -F 10.77.0.100");
    writer.wait_for_progress();

    let count = writer.stop(&initiator);
    initiator.sh(&has_records(DISK, count));
    testbed.sh(1 - lost, &has_records("/dev/shimai/data", count));
    initiator.sh("! dmesg | grep 'I/O error'");
}
