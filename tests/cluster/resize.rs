//! Tests of growing a managed volume. A copy that is being resynced is not in the in-sync set.

use crate::harness::disks::first_difference;
use crate::harness::network::inside;
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};
use shimai::control::Verb;
use std::fs::File;

#[test]
fn wait_sync_after_resize_waits_for_the_added_part() {
    let lab = Lab::new();
    for disk in lab.nodes.iter().flat_map(|node| &node.disks) {
        File::options().write(true).open(disk).and_then(|file| file.set_len(96 << 20)).expect("the file is writable");
    }
    // The resync begins only after the cluster has committed an entry. With the other members' acknowledgements
    // dropped, the Primary stays Connected and UpToDate/UpToDate.
    let firewall = |action| {
        run(inside(&lab.nodes[0].namespace, "iptables").args([
            "-w",
            action,
            "INPUT",
            "-p",
            "tcp",
            "-m",
            "multiport",
            "--ports",
            "7780",
            "-j",
            "DROP",
        ]))
    };
    firewall("-A");
    lab.nodes[0].request(Verb::Resize, Some("data")).expect("the daemon answers");
    let early = lab.nodes[0].shimai(&["--timeout", "1", "wait-sync", "data"]);
    firewall("-D");
    assert_eq!(early.exit, Some(5), "{early:?}");
    lab.wait_in_sync();
    assert!(lab.nodes[1].status().volumes[0].size_sectors > 95 << 11);
}

#[test]
fn both_volumes_of_a_resource_grow_whichever_node_is_asked() {
    let lab = Lab::with_volumes(2).started();
    for (side, mebibytes) in [(0, 36), (1, 40)] {
        let generation = || lab.run(0, "get-gi data/0").split(':').next().map(str::to_owned);
        let before = generation();
        for disk in lab.nodes.iter().flat_map(|node| &node.disks) {
            File::options()
                .write(true)
                .open(disk)
                .and_then(|file| file.set_len(mebibytes << 20))
                .expect("the file is writable");
        }
        lab.run(side, "resize data");
        until("the recorded generation has changed", WAIT_TIMEOUT, || {
            (generation() != before).then_some(()).ok_or("it is unchanged")
        });
        lab.wait_in_sync();
        for volume in 0..2 {
            let [here, there] = [0, 1].map(|side: usize| lab.nodes[side].status().volumes[volume].size_sectors * 512);
            assert_eq!((here >> 20, here), (mebibytes - 1, there));
            assert_eq!(first_difference(&lab.nodes[0].disks[volume], &lab.nodes[1].disks[volume], here), None);
        }
    }
}
