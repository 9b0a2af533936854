//! The metadata of a disk rots, or gets a bad sector.

use bytes::Bytes;
use shimai_model::state::DiskState;
use shimai_replica::event::Command;

use super::Scenario;
use crate::contents::SECTOR;
use crate::profile::{Profile, SECOND};
use crate::runner::{Outcome, catch_panic};

/// A seed with which [`run`] cuts the power instead of detaching, and damages the bitmap.
pub(crate) const AFTER_POWER_LOSS: u64 = 6;

/// Detaches the only disk that has block 1. Its generation then changes, or with every other pair of seeds it loses that block's bit.
pub(crate) fn run(seed: u64, _verbose: bool) -> Outcome {
    let mut scenario = Scenario::with_outdated_peer(Profile::plain(seed, 1), &[8]);
    let panic = catch_panic(|| {
        scenario.sim.demote(0);
        scenario.until_commands_done();
        let generation = scenario.facts(0).current;
        if seed == AFTER_POWER_LOSS {
            scenario.run_for(70 * SECOND);
            scenario.lose_power(0);
            scenario.sim.start(0);
            scenario.until_device_free(0);
        } else {
            scenario.command(0, Command::Detach { volume: 0, force: false });
            scenario.until_disk(0, DiskState::Diskless);
        }

        let layout = scenario.sim.layouts[0];
        let hits_bitmap = seed & 2 != 0;
        let (offset, at) = if hits_bitmap { (layout.bitmap, 0) } else { (layout.superblock, 8) };
        let disk = &mut scenario.sim.nodes[0].disks[0];
        let mut bytes = disk.view.read(offset / SECTOR, 1).to_vec();
        bytes[at] ^= 2;
        disk.prepare(offset, &Bytes::from(bytes));
        scenario.sim.watch.has_damaged_bitmap = hits_bitmap;
        scenario.sim.invariants.full_sync_was_due[0] = hits_bitmap;

        scenario.sim.attach(0, 0);
        scenario.until_commands_done();
        assert_eq!(scenario.facts(0).current, generation);
        if seed == AFTER_POWER_LOSS {
            scenario.sim.connect(0);
        }
        scenario.start(1);
        scenario.until_in_sync();
    });
    Outcome::of(scenario.sim, panic)
}

#[test]
fn rot_in_the_superblock_or_bitmap_loses_no_write() {
    for seed in (0..4).chain([AFTER_POWER_LOSS]) {
        let failure = run(seed, false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

#[test]
fn bad_sector_in_the_bitmap_or_activity_log_is_rewritten_and_loses_no_write() {
    for seed in 0..4 {
        let mut scenario = Scenario::with_outdated_peer(Profile::plain(seed, 1), &[8]);
        scenario.sim.demote(0);
        scenario.until_commands_done();
        scenario.command(0, Command::Detach { volume: 0, force: false });
        scenario.until_disk(0, DiskState::Diskless);

        let layout = scenario.sim.layouts[0];
        let hits_bitmap = seed & 2 != 0;
        let offset = if hits_bitmap { layout.bitmap } else { layout.activity_log };
        scenario.sim.nodes[0].disks[0].unreadable.insert(offset / SECTOR);
        scenario.sim.invariants.full_sync_was_due[0] = hits_bitmap;

        scenario.sim.attach(0, 0);
        scenario.until_commands_done();
        scenario.start(1);
        scenario.until_in_sync();
        assert!(scenario.sim.nodes[0].disks[0].unreadable.is_empty(), "seed {seed}");
    }
}
