//! OCFS2 on two Primaries, with its own cluster stack and no cluster manager.

use super::guest::Guest;
use super::pair::{Pair, with_cipher};
use super::{PAGE, boot_testbed, for_each_command, install};
use crate::doc_cluster::{block, section};

const MODULES: &[&str] = &["ocfs2", "ocfs2_stack_o2cb", "ocfs2_dlmfs"];

/// The kernel runs this program at each unmount, and looks for it outside the guest's systemd.
const HEARTBEAT_HELPER: &str = "#!/bin/sh\necho ocfs2_hb_ctl \"$@\" | PATH=/bin /sbin/system run\n";

fn add_heartbeat_helper(node: &Guest) {
    node.machine.put("/sbin/ocfs2_hb_ctl", HEARTBEAT_HELPER.as_bytes());
}

#[test]
fn ocfs2_survivor_fences_a_hung_node_replays_its_journal_and_continues() {
    let testbed = boot_testbed(1);
    install(&testbed, 0, "udev ocfs2-tools");
    let mut pair = Pair::boot(&testbed, MODULES, "in the resource, for OCFS2");
    let handler = with_cipher(block(section(&PAGE, "OCFS2"), "bash").expect("the page has the handler"));
    for node in &pair.nodes {
        node.write_file("/usr/local/sbin/power-off-peer", &handler);
        add_heartbeat_helper(node);
    }
    (0..2).for_each(|index| pair.run_block("OCFS2", index));
    pair.wait_mounted();

    pair.fail_bravo("Begin replay journal", |bravo| {
        add_heartbeat_helper(bravo);
        for_each_command("OCFS2", 2, |_, line| drop(bravo.sh(line)));
    });

    pair.sh_on_both("umount /srv/shared");
    let report = pair.nodes[1].sh("fsck.ocfs2 -fn /dev/drbd0");
    // With -n, each fault is printed as a question with its code in brackets, and the exit code can still be 0.
    assert!(report.contains("All passes succeeded") && !report.lines().any(|it| it.starts_with('[')), "{report}");
    pair.assert_equal_disks();
}
