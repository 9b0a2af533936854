//! GFS2 on a shared LVM volume group on two Primaries, with DLM and lvmlockd under Pacemaker.

use super::guest::Guest;
use super::pair::{Pair, with_cipher};
use super::{block_of, boot_testbed, install};
use crate::doc_cluster::commands;
use crate::ecosystem::testbed::Testbed;
use crate::harness::pacemaker::{CIB, corosync_configuration};
use std::fs;

const MODULES: &[&str] = &["dm-mod", "dlm", "gfs2"];

/// Corosync's token timeout in milliseconds. A guest on a busy host can be silent for many seconds.
const TOKEN: u32 = 30_000;

const START_CLUSTER: &str = "systemctl start corosync pacemaker";

/// Applies `pcs` commands to the cluster. They run on the host, on a copy of the CIB, because `pcs` is slow when emulated.
fn pcs(testbed: &Testbed, node: &Guest, lines: &[String]) {
    fs::write(testbed.path(0, "/before.xml"), node.sh("cibadmin --query")).unwrap();
    testbed.sh(0, "cp /before.xml /after.xml");
    for line in lines {
        testbed.sh(0, &with_cipher(line).replacen("pcs ", "pcs -f /after.xml ", 1));
    }
    // crm_diff exits with 1 if the files differ.
    node.write_file("/run/patch.xml", &testbed.sh(0, "crm_diff --no-version -o /before.xml -n /after.xml; [ $? = 1 ]"));
    node.sh("cibadmin --patch --xml-file /run/patch.xml");
}

#[test]
fn gfs2_on_shared_lvm_continues_after_pacemaker_fences_a_hung_node() {
    let testbed = boot_testbed(1);
    install(&testbed, 0, "udev gfs2-utils dlm-controld lvm2-lockd");
    let mut pair = Pair::boot(&testbed, MODULES, "in the resource, for GFS2");
    pair.sh_on_both("shimai down data");
    for node in &pair.nodes {
        node.write_file(
            "/etc/corosync/corosync.conf",
            &corosync_configuration(TOKEN).replace("name: shimai", "name: lab"),
        );
        node.write_file("/run/cib.xml", CIB);
    }
    pair.sh_on_both("install -o hacluster -g haclient -m 600 /run/cib.xml /var/lib/pacemaker/cib");
    pair.run_block("GFS2", 0);
    pair.sh_on_both(START_CLUSTER);
    pair.nodes[0].wait("crm_mon -1 | grep -F 'Online: [ alpha bravo ]'");

    pcs(&testbed, &pair.nodes[0], &commands(block_of("GFS2", 1)));
    pair.nodes.iter().for_each(|node| drop(node.wait("test -S /run/lvm/lvmlockd.socket")));
    pair.run_block("GFS2", 2);
    pcs(&testbed, &pair.nodes[0], &commands(block_of("GFS2", 3)));
    pair.wait_mounted();

    pair.fail_bravo("jid=.*Replayed", |bravo| drop(bravo.sh(START_CLUSTER)));

    let alpha = &pair.nodes[0];
    alpha.wait("! cibadmin --query --scope constraints | grep drbd-fence-by-handler");
    alpha.sh("! crm_mon -1 | grep -A9 'Failed Resource Actions'");
    assert_eq!(alpha.sh("dmesg | grep -c 'Joined cluster'"), "1", "alpha has mounted the file system again");
    pcs(&testbed, alpha, &["pcs resource disable files".into()]);
    pair.nodes.iter().for_each(|node| drop(node.wait("! grep gfs2 /proc/mounts")));
    alpha.sh("crm_resource --wait");
    pair.nodes[1].sh("fsck.gfs2 -n /dev/shared/files");
    pair.assert_equal_disks();
}
