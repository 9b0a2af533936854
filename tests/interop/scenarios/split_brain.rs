//! A split brain resolved by the operator. `split_brain_table` tests the automatic policies.

use crate::harness::disks::read_at;
use crate::harness::nbd::Nbd;
use crate::pair::{Lab, Pair, Side, bytes, options};

const BLOCK: u64 = 4096;
/// The offset at which the actor's peer writes. The actor writes at 0.
const PEER_OFFSET: u64 = 32 << 20;

/// Both nodes detect the split brain and go StandAlone, then the actor's peer discards its writes. If that is shimai,
/// it delays its bitmap until the undo snapshot is saved, while the kernel keeps writing.
pub(crate) fn discard_my_data(lab: &mut Lab, actor: Side) {
    let other = actor.other();
    let pair = Pair::serving(lab, &options(), actor);
    pair.write(actor, 16 << 20, &bytes(1, BLOCK as usize));
    pair.cut();
    pair.wait_disconnected(actor);
    pair.wait_disconnected(other);
    pair.write(actor, 0, &bytes(100, 3 * BLOCK as usize));
    pair.promote(other);
    pair.write(other, PEER_OFFSET, &bytes(200, 2 * BLOCK as usize));
    pair.demote(other);
    pair.heal();
    pair.wait("both are StandAlone", |ours, theirs| {
        ours.starts_with("StandAlone") && theirs.connection == "StandAlone"
    });
    let reason = pair.shimai.status().peers[0].reason.clone().unwrap_or_default();
    assert!(reason.contains("Split-Brain"), "{reason}");
    // Each node still has its own data.
    for (side, offset, seed) in [(actor, 0, 100), (other, PEER_OFFSET, 200)] {
        let disk = if side == Side::Shimai { pair.shimai.disks[0].clone() } else { pair.kernel().disk(0) };
        assert!(read_at(&disk, offset, BLOCK as usize) == bytes(seed, BLOCK as usize), "{side} at {offset}");
    }

    pair.run_admin(actor, "connect data");
    pair.run_admin(other, "connect --discard-my-data data");
    pair.assert_identical();
    let disk = &pair.shimai.disks[0];
    assert!(read_at(disk, 0, 3 * BLOCK as usize) == bytes(100, 3 * BLOCK as usize), "{actor}'s blocks survive");
    let lost = read_at(disk, PEER_OFFSET, 2 * BLOCK as usize);
    assert!(lost.iter().all(|byte| *byte == 0), "the other one's blocks are as they were before");
    if actor == Side::Kernel {
        assert_kept(&pair);
    }
}

/// Asserts that shimai's undo snapshot has its old data, regardless of later writes by the kernel.
fn assert_kept(pair: &Pair) {
    for block in 0..64 {
        pair.write(Side::Kernel, PEER_OFFSET + block * BLOCK, &bytes(300 + block, BLOCK as usize));
    }
    pair.assert_identical();
    pair.shimai.ok(&["split-brain", "undo", "data"]);
    let mut image = Nbd::open(&pair.shimai.nbd_socket(), "data/before-split-brain").expect("it is exported");
    let mut read = |at: u64, length: u64| image.read(at, length as u32).expect("the read succeeds");
    assert!(
        read(PEER_OFFSET, 2 * BLOCK) == bytes(200, 2 * BLOCK as usize),
        "the image must have shimai's writes from the split"
    );
    assert!(
        read(PEER_OFFSET + 2 * BLOCK, 62 * BLOCK).iter().all(|byte| *byte == 0),
        "the image must lack the kernel's later writes"
    );
    assert!(read(0, BLOCK).iter().all(|byte| *byte == 0), "the image must lack the kernel's writes from the split");
    assert!(read(16 << 20, BLOCK) == bytes(1, BLOCK as usize), "the image must have the data from before the split");
}
