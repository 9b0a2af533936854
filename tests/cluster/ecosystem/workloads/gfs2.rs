//! GFS2 on a shared LVM volume group on two Primaries, with DLM and lvmlockd under Pacemaker.

use super::super::room::Room;
use super::guest::Guest;
use super::pair::{Pair, with_cipher};
use super::{block_of, install, room};
use crate::harness::manager::{CIB, corosync_configuration};
use crate::site::commands;
use std::fs;

const MODULES: &[&str] = &["dm-mod", "dlm", "gfs2"];

/// Corosync's token timeout in milliseconds. A guest on a busy host can be silent for many seconds.
const TOKEN: u32 = 30_000;

const START_CLUSTER: &str = "systemctl start corosync pacemaker";

/// Applies `pcs` commands to the cluster. They run on the host, on a copy of the CIB, because `pcs` is slow when emulated.
fn pcs(room: &Room, node: &Guest, lines: &[String]) {
    fs::write(room.path(0, "/before.xml"), node.sh("cibadmin --query")).unwrap();
    room.sh(0, "cp /before.xml /after.xml");
    for line in lines {
        room.sh(0, &with_cipher(line).replacen("pcs ", "pcs -f /after.xml ", 1));
    }
    // crm_diff exits with 1 if the files differ.
    node.put("/run/patch.xml", &room.sh(0, "crm_diff --no-version -o /before.xml -n /after.xml; [ $? = 1 ]"));
    node.sh("cibadmin --patch --xml-file /run/patch.xml");
}

#[test]
fn gfs2_on_shared_lvm_continues_after_pacemaker_fences_a_hung_node() {
    let room = room(1);
    install(&room, 0, "udev gfs2-utils dlm-controld lvm2-lockd");
    let mut pair = Pair::boot(&room, MODULES, "in the resource, for GFS2");
    pair.both("shimai down data");
    for node in &pair.nodes {
        node.put("/etc/corosync/corosync.conf", &corosync_configuration(TOKEN).replace("name: shimai", "name: lab"));
        node.put("/run/cib.xml", CIB);
    }
    pair.both("install -o hacluster -g haclient -m 600 /run/cib.xml /var/lib/pacemaker/cib");
    pair.follow("GFS2", 0);
    pair.both(START_CLUSTER);
    pair.nodes[0].wait("crm_mon -1 | grep -F 'Online: [ alpha bravo ]'");

    pcs(&room, &pair.nodes[0], &commands(block_of("GFS2", 1)));
    pair.nodes.iter().for_each(|node| drop(node.wait("pgrep lvmlockd")));
    pair.follow("GFS2", 2);
    pcs(&room, &pair.nodes[0], &commands(block_of("GFS2", 3)));
    pair.wait_mounted();

    pair.lose_bravo("jid=.*Replayed", |bravo| drop(bravo.sh(START_CLUSTER)));

    let alpha = &pair.nodes[0];
    alpha.wait("! cibadmin --query --scope constraints | grep drbd-fence-by-handler");
    alpha.sh("! crm_mon -1 | grep -A9 'Failed Resource Actions'");
    pcs(&room, alpha, &["pcs resource disable files".into()]);
    pair.nodes.iter().for_each(|node| drop(node.wait("! grep gfs2 /proc/mounts")));
    alpha.sh("crm_resource --wait");
    pair.nodes[1].sh("fsck.gfs2 -n /dev/shared/files");
    pair.assert_equal_disks();
}
