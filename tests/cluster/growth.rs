//! Volumes grow under the manager, which counts on no copy that is being resynced.

use crate::harness::disks::first_difference;
use crate::harness::wait::until;
use crate::lab::{Lab, PATIENCE};
use std::fs::File;

#[test]
fn both_volumes_of_a_resource_grow_whichever_node_is_asked() {
    let lab = Lab::with_volumes(2).begun();
    for (side, mebibytes) in [(0, 36), (1, 40)] {
        let generation = || lab.types(0, "get-gi data/0").split(':').next().map(str::to_owned);
        let before = generation();
        for disk in lab.nodes.iter().flat_map(|node| &node.disks) {
            File::options().write(true).open(disk).and_then(|file| file.set_len(mebibytes << 20)).expect("it is ours");
        }
        lab.types(side, "resize data");
        until("the record has gone on", PATIENCE, || (generation() != before).then_some(()).ok_or("it has not"));
        lab.wait_in_sync();
        for volume in 0..2 {
            let [here, there] = [0, 1].map(|side: usize| lab.nodes[side].status().volumes[volume].size_sectors * 512);
            assert_eq!((here >> 20, here), (mebibytes - 1, there));
            assert_eq!(first_difference(&lab.nodes[0].disks[volume], &lab.nodes[1].disks[volume], here), None);
        }
    }
}
