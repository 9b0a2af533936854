//! Online repair of the blocks that a verify found to differ, and disks that go back in time.

use bytes::Bytes;
use shimai_model::state::{ConnectionState, Role};
use shimai_replica::DifferenceRequest;
use shimai_replica::event::Command;
use shimai_wire::packet::ReplicationProtocol;

use super::Scenario;
use crate::profile::{Fault, MILLISECOND, Profile, SECOND};
use crate::runner::sample;
use crate::simulation::Simulation;

/// Damaged blocks: single ones, and a range longer than one run of a repair.
fn damaged() -> impl Iterator<Item = u64> {
    [1, 3, 450].into_iter().chain(100..300)
}

impl Scenario {
    /// A pair whose first node is Primary, after a verify has found the damage on the disk of `node`.
    fn with_differences(profile: Profile, node: usize) -> Self {
        Self::with_damaged_blocks(profile, node, &damaged().collect::<Vec<_>>())
    }

    fn with_damaged_blocks(profile: Profile, node: usize, blocks: &[u64]) -> Self {
        let mut scenario = Self::serving(profile);
        // The invariants do not expect a disk to change by itself.
        scenario.sim.invariants.has_no_good_copy = true;
        for block in blocks {
            scenario.sim.nodes[node].disks[0].prepare(block * 4096, &Bytes::from(vec![0xee; 512]));
        }
        scenario.command(0, Command::Verify { volume: 0, start: None, stop: None });
        scenario.assert_connection(0, ConnectionState::VerifyS);
        (0..2).for_each(|node| scenario.assert_connection(node, ConnectionState::Connected));
        let is_marked = (0..2).all(|node| blocks.iter().all(|block| scenario.is_dirty(node, *block)));
        scenario.expect(is_marked, "the damage is marked");
        scenario
    }

    fn saved_blocks(&self, node: usize) -> Option<u64> {
        let process = self.sim.nodes[node].process.as_ref().expect("it is up");
        process.resource.snapshot(0).map(|snapshot| snapshot.saved_blocks)
    }

    /// No block is marked, and the disks are equal and hold every acknowledged write.
    fn end_repaired(mut self) {
        self.until_commands_done();
        self.until_requests_done();
        self.until_in_sync();
        self.expect((0..2).all(|node| damaged().all(|block| !self.is_dirty(node, block))), "the marks are cleared");
        self.sim.invariants.has_no_good_copy = false;
        self.end();
    }

    /// Takes an image of a node's disk, as a snapshot of its virtual machine would.
    fn take_image(&mut self, node: usize) -> Vec<crate::disk::Disk> {
        let Simulation { nodes, profile, rng, .. } = &mut self.sim;
        nodes[node].take_image(profile, &mut rng.disk);
        nodes[node].image.take().expect("just taken")
    }
}

#[test]
fn repair_from_either_node_loses_no_concurrent_write() {
    let protocols = [ReplicationProtocol::A, ReplicationProtocol::B, ReplicationProtocol::C];
    for seed in sample(0..12) {
        let target = (seed % 2) as usize;
        let requester = (seed / 2 % 2) as usize;
        let mut profile = Profile::plain(seed, 2);
        profile.protocol = protocols[(seed % 3) as usize];
        let mut scenario = Scenario::with_differences(profile, target);
        scenario.sim.request_difference(
            requester,
            0,
            DifferenceRequest::Repair { from_peer: requester == target, keeps_undo: false },
        );
        let mut writes = 0;
        while !scenario.sim.operator.has_no_pending_command() && writes < 2000 {
            scenario.write(0, (seed * 131 + writes * 97) % 2500, 1 + writes % 24);
            writes += 1;
            scenario.run_for(writes % 3 * MILLISECOND / 4);
        }
        scenario.expect(writes > 3, "writes overlapped the repair");
        scenario.expect(scenario.facts(0).role == Role::Primary, "the Primary stays in service");
        scenario.end_repaired();
    }
}

#[test]
fn writes_in_flight_do_not_change_the_snapshot_of_a_repair() {
    for seed in sample(20..28) {
        let mut scenario = Scenario::with_differences(Profile::plain(seed, 2), (seed % 2) as usize);
        scenario.sim.request_difference(1, 0, DifferenceRequest::Repair { from_peer: seed % 2 == 1, keeps_undo: true });
        // Each write goes to another block, and to none that is damaged.
        for block in 300..450 {
            scenario.write(0, block * 8, 8);
            scenario.run_for(MILLISECOND / 10);
        }
        scenario.until_commands_done();
        scenario.until_requests_done();
        scenario.sim.check_snapshots();
        scenario.end_repaired();
    }
}

/// Writes are in flight when the repair begins, and go on to marked and unmarked blocks while it saves the marked ones.
#[test]
fn snapshot_of_a_repair_under_writes_is_the_disk_at_one_instant() {
    for seed in sample(90..102) {
        let target = (seed % 2) as usize;
        let mut profile = Profile::plain(seed, 2);
        profile.disks[target].latency_max = 10 * MILLISECOND;
        let mut scenario = Scenario::with_differences(profile, target);
        for step in 0..100 {
            if step == 10 {
                scenario.sim.request_difference(
                    target,
                    0,
                    DifferenceRequest::Repair { from_peer: true, keeps_undo: true },
                );
            }
            scenario.write(0, (100 + step) * 8, 8);
            scenario.write(0, (300 + step) * 8, 8);
            scenario.run_for(MILLISECOND / 2);
        }
        scenario.until_commands_done();
        scenario.expect(scenario.saved_blocks(target) >= Some(damaged().count() as u64), "the marked blocks are saved");
        scenario.sim.check_snapshots();
        scenario.end_repaired();
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask ci sim` runs it")]
fn writes_complete_while_a_large_repair_saves_its_blocks() {
    for target in 0..2 {
        // More blocks than are copied at once.
        let blocks: Vec<u64> = (0..10_000).collect();
        let mut scenario = Scenario::with_damaged_blocks(Profile::plain(110 + target as u64, 48), target, &blocks);
        scenario.sim.request_difference(target, 0, DifferenceRequest::Repair { from_peer: true, keeps_undo: true });
        scenario.until("the first blocks are saved", |sim| {
            sim.nodes[target].stores.stores.values().any(|store| !store.saved.is_empty())
        });
        // A saved block, a marked one that is not requested yet, and an unmarked one.
        for block in [0, 9_999, 11_000] {
            scenario.write(0, block * 8, 8);
        }
        scenario.until_requests_done();
        scenario.expect(!scenario.sim.nodes[target].stores.stores[&(0, 1)].is_sealed, "the copy is still running");
        scenario.until_commands_done();
        scenario.expect(scenario.saved_blocks(target) == Some(10_001), "the unmarked block is saved too");
        scenario.sim.check_snapshots();
        scenario.end_repaired();
    }
}

#[test]
fn interrupted_repair_keeps_its_first_snapshot() {
    for seed in sample(30..38) {
        let mut scenario = Scenario::with_differences(Profile::plain(seed, 2), 1);
        scenario.sim.request_difference(1, 0, DifferenceRequest::Repair { from_peer: true, keeps_undo: true });
        scenario.until("the first block is repaired", |sim| {
            sim.nodes[1].process.as_ref().is_some_and(|process| !crate::inspect::is_dirty(&process.resource, 0, 1))
        });
        scenario.run_for(seed % 4 * MILLISECOND / 4);
        if seed % 2 == 0 {
            scenario.sim.cut(Fault::Cut);
            scenario.until_disconnected(0);
        } else {
            scenario.lose_power(1);
            scenario.until_disconnected(0);
            scenario.start(1);
        }
        scenario.until_in_sync();
        let stores: Vec<_> = scenario.sim.nodes[1].stores.stores.keys().copied().collect();
        scenario.expect(stores == [(0, 1)], "no later snapshot has replaced it");
        scenario.expect(scenario.saved_blocks(1) >= Some(damaged().count() as u64), "it has every damaged block");
        scenario.end_repaired();
    }
}

#[test]
fn repair_without_room_for_the_snapshot_overwrites_nothing() {
    let mut scenario = Scenario::with_differences(Profile::plain(50, 2), 0);
    scenario.sim.nodes[0].stores.capacity_blocks = Some(10);
    scenario.sim.request_difference(1, 0, DifferenceRequest::Repair { from_peer: false, keeps_undo: true });
    scenario.until_commands_done();
    scenario.expect(
        (0..2).all(|node| damaged().all(|block| scenario.is_dirty(node, block))),
        "all blocks are still marked",
    );
    scenario.sim.request_difference(1, 0, DifferenceRequest::Repair { from_peer: false, keeps_undo: false });
    scenario.end_repaired();
}

#[test]
fn every_resync_of_differing_blocks_saves_them_first() {
    for seed in sample(60..68) {
        let mut scenario = Scenario::with_differences(Profile::plain(seed, 2), 1);
        scenario.run_for(SECOND);
        match seed % 4 {
            0 => scenario.sim.cut(Fault::Cut),
            1 => scenario.command(1, Command::Invalidate { volume: 0 }),
            2 => scenario.command(0, Command::InvalidateRemote { volume: 0 }),
            _ => {
                scenario.lose_power(1);
                scenario.until_disconnected(0);
                scenario.start(1);
            }
        }
        scenario.assert_connection(1, ConnectionState::SyncTarget);
        scenario.until_in_sync();
        scenario.expect(scenario.saved_blocks(1) == Some(damaged().count() as u64), "the overwritten blocks are saved");
        scenario.end_repaired();
    }
}

#[test]
fn reconnect_after_another_verify_keeps_the_live_snapshot() {
    let mut scenario = Scenario::with_differences(Profile::plain(70, 2), 1);
    for round in 0..2 {
        scenario.run_for(SECOND);
        scenario.sim.cut(Fault::Cut);
        scenario.assert_connection(1, ConnectionState::SyncTarget);
        scenario.until_in_sync();
        if round == 0 {
            scenario.sim.nodes[1].disks[0].prepare(3 * 4096, &Bytes::from(vec![0xee; 512]));
            scenario.command(0, Command::Verify { volume: 0, start: None, stop: None });
            scenario.assert_connection(0, ConnectionState::VerifyS);
            (0..2).for_each(|node| scenario.assert_connection(node, ConnectionState::Connected));
        }
    }
    let stores: Vec<_> = scenario.sim.nodes[1].stores.stores.keys().copied().collect();
    scenario.expect(stores == [(0, 1)], "the first snapshot was not replaced");
    scenario.expect(scenario.saved_blocks(1) == Some(damaged().count() as u64), "it still has every block");
    scenario.end_repaired();
}

#[test]
fn long_outage_after_a_verify_resyncs_with_room_only_for_the_differences() {
    let mut scenario = Scenario::with_differences(Profile::plain(71, 2), 1);
    scenario.run_for(SECOND);
    scenario.sim.nodes[1].stores.capacity_blocks = Some(220);
    scenario.lose_power(1);
    scenario.until_disconnected(0);
    (300..440).for_each(|block| _ = scenario.write(0, block * 8, 8));
    scenario.until_requests_done();
    scenario.start(1);
    scenario.end_repaired();
}

#[test]
fn reconnect_after_a_verify_resyncs_without_room_for_the_differences() {
    for (seed, primary_crashes) in [(72, false), (73, true)] {
        let mut scenario = Scenario::with_differences(Profile::plain(seed, 2), 1);
        scenario.run_for(SECOND);
        scenario.sim.nodes[1].stores.capacity_blocks = Some(10);
        if primary_crashes {
            scenario.write(0, 3200, 8);
            scenario.until_requests_done();
            scenario.lose_power(0);
            scenario.until_disconnected(1);
            scenario.start(0);
        } else {
            scenario.sim.cut(Fault::Cut);
        }
        scenario.assert_connection(1, ConnectionState::SyncTarget);
        scenario.until_in_sync();
        scenario.expect(scenario.sim.nodes[1].stores.stores.is_empty(), "no partial snapshot is left");
        let is_logged = scenario.sim.timeline.iter().any(|line| line.contains("cannot be recovered: no room"));
        scenario.expect(is_logged, "the log reports the lost snapshot");
        scenario.end_repaired();
    }
}

/// The crashed Primary's bitmap has whole extents, and the target never stored its own mark. Either disk may be
/// attached after the nodes have connected.
#[test]
fn resync_after_a_verify_and_a_site_power_loss_saves_only_the_differences() {
    for attaches_late in [None, Some(0), Some(1)] {
        let mut scenario = Scenario::serving(Profile::plain(74, 2));
        scenario.sim.invariants.has_no_good_copy = true;
        scenario.sim.nodes[1].stores.capacity_blocks = Some(10);
        scenario.sim.write(0, 0, (3200, 3208), true);
        scenario.until_requests_done();
        scenario.sim.nodes[1].disks[0].prepare(3 * 4096, &Bytes::from(vec![0xee; 512]));
        scenario.command(0, Command::Verify { volume: 0, start: Some(24), stop: Some(32) });
        scenario.until("the source has marked the block", |sim| {
            sim.nodes[0].process.as_ref().is_some_and(|process| crate::inspect::is_dirty(&process.resource, 0, 3))
        });
        scenario.lose_power(1);
        scenario.run_for(SECOND);
        scenario.lose_power(0);
        (0..2).for_each(|node| scenario.sim.start(node));
        (0..2).filter(|node| Some(*node) != attaches_late).for_each(|node| scenario.sim.attach(node, 0));
        scenario.until_commands_done();
        (0..2).for_each(|node| scenario.sim.connect(node));
        if let Some(node) = attaches_late {
            (0..2).for_each(|node| scenario.until_connected(node));
            scenario.sim.attach(node, 0);
        }
        scenario.assert_connection(1, ConnectionState::WfBitMapT);
        scenario.expect(!scenario.is_dirty(1, 3), "the target has no mark");
        scenario.until_in_sync();
        scenario.expect(scenario.saved_blocks(1) == Some(1), "only the damaged block is saved");
        scenario.end_repaired();
    }
}

/// The generations are equal, and a reverted Primary even looks like one that crashed, which would make it the source.
#[test]
fn reverted_disk_is_fully_resynced_from_the_current_one() {
    for seed in sample(80..86) {
        let reverted = (seed % 2) as usize;
        let is_demoted_first = seed % 4 == 1;
        let mut scenario = Scenario::serving(Profile::plain(seed, 6));
        scenario.write(0, 0, 8);
        scenario.until_requests_done();
        scenario.run_for(seed % 5 * SECOND);
        let image = scenario.take_image(reverted);
        scenario.write(0, 10_000, 64);
        scenario.until_requests_done();
        scenario.run_for(10 * SECOND);
        if is_demoted_first {
            scenario.sim.close_volume(0);
            scenario.command(0, Command::Secondary);
            scenario.until_commands_done();
        }
        scenario.sim.invariants.has_no_good_copy = true;
        scenario.lose_power(reverted);
        scenario.sim.install_disks(reverted, image);
        scenario.until_disconnected(1 - reverted);
        scenario.start(reverted);
        scenario.assert_connection(reverted, ConnectionState::SyncTarget);
        scenario.until_in_sync();
        scenario.sim.invariants.has_no_good_copy = false;
        scenario.end();
    }
}
