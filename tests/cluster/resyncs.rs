//! What the resyncs of created volumes read and write, with no option set.

use crate::volume_lab::VolumeLab;
use shimai::control::status::VolumeStatus;

const MIB: u64 = 1 << 20;

fn counters(lab: &VolumeLab, side: usize) -> VolumeStatus {
    lab.status(side, "data").unwrap().volumes.remove(0)
}

#[test]
fn pair_grows_without_a_resync_and_the_peer_serves_zeroes_there() {
    let mut lab = VolumeLab::new();
    // At this rate, a resync of the added range would outlast every timeout of the test.
    lab.ok(2, "volume create data --size 4M --nodes alpha,bravo c-max-rate=4K");
    lab.fill("data", 7);
    lab.wait_until_idle();
    assert!(!lab.ok(2, "volume grow data --size 12M").contains("resync"));
    lab.assert_copies_equal("data");
    lab.kill(lab.primary("data"));
    assert_eq!(lab.size_and_fill("data"), (12 * MIB, 7));
    let mut client = lab.open(lab.primary("data"), "data");
    for mib in 4..12 {
        assert!(client.read(mib * MIB, 1 << 20).unwrap().iter().all(|byte| *byte == 0), "MiB {mib}");
    }
}

#[test]
fn new_copy_is_filled_without_reading_unallocated_ranges() {
    let lab = VolumeLab::with_nodes(4);
    lab.ok(0, "volume create data --size 96M --nodes alpha,bravo,charlie");
    let source = lab.primary("data");
    lab.open(source, "data").write(48 * MIB - 4096, &[7; 4096]).unwrap();
    lab.ok(0, "volume add-copy data delta");
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
    let read_kib = counters(&lab, source).read_kib;
    assert!((4..=8 << 10).contains(&read_kib), "the source has read {read_kib} KiB");
}
