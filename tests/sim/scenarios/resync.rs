//! Scenarios for a running resync: interruptions, late packets and the rate.

use shimai_model::state::{ConnectionState, DiskState};
use shimai_replica::digests::NamedHash;
use shimai_replica::settings::ResyncSettings;
use shimai_wire::command::Command;

use super::Scenario;
use crate::profile::{Fault, MILLISECOND, Profile, SECOND};
use crate::runner::sample;
use crate::simulation::Simulation;

#[test]
fn resync_interrupted_resumes() {
    for seed in sample(50..56) {
        let mut scenario = Scenario::begin(seed, 8, false);
        let is_fresh = |facts: crate::inspect::VolumeState| {
            facts.is_connected() && facts.disk == DiskState::Inconsistent && facts.peer_disk == DiskState::Inconsistent
        };
        scenario.until("both disks attached", |sim| (0..2).all(|node| sim.facts(node, 0).is_some_and(is_fresh)));
        scenario.promote(0, true);
        scenario.write(0, 100, 16);
        scenario.assert_connection(1, ConnectionState::SyncTarget);
        scenario.run_for(40 * MILLISECOND);
        let was_syncing = scenario.sim.facts(1, 0).is_some_and(|facts| facts.disk == DiskState::Inconsistent);
        scenario.sim.cut(Fault::Cut);
        scenario.run_for(100 * MILLISECOND);
        if was_syncing {
            scenario.lose_power(1);
            scenario.run_for(SECOND);
            scenario.start(1);
        }
        scenario.end();
    }
}

/// The source has started the resync and replicates a write, while the target's disk is stalled before it stores the
/// resync ID. Then the connection is cut.
#[test]
fn target_writes_nothing_before_the_resync_id_is_durable() {
    for seed in sample(60..66) {
        let mut scenario = Scenario::serving(Profile::idle(seed, 16, true));
        scenario.lose_power(1);
        scenario.until_disconnected(0);
        (0..5).for_each(|index| {
            scenario.write(0, index * 64, 8);
        });
        scenario.until_requests_done();
        scenario.start(1);
        scenario.assert_connection(1, ConnectionState::WfSyncUuid);
        let generation =
            |scenario: &Scenario| scenario.sim.stable_superblock(1, 0).map(|superblock| superblock.generations.current);
        let before = generation(&scenario);
        let now = scenario.sim.now;
        scenario.sim.nodes[1].stalled_until = now + 2 * SECOND;
        scenario.assert_connection(0, ConnectionState::SyncSource);
        scenario.write(0, 4000, 8);
        scenario.run_for(100 * MILLISECOND);
        scenario.expect(generation(&scenario) == before, "the resync id is not on the disk");
        scenario.sim.cut(Fault::Cut);
        scenario.run_for(SECOND);
        scenario.end();
    }
}

/// One node is configured for a slow resync and the other for a fast one. Each uses the rate that its peer sent.
#[test]
fn resync_uses_the_rate_that_the_peer_sent() {
    for (seed, slow_node) in [(120, 0), (121, 1)] {
        let mut profile = Profile::idle(seed, 6, false);
        profile.set_resync_settings(1 - slow_node, ResyncSettings { rate_kib: 200_000, plan_ahead: 0, ..RESYNC });
        profile.set_resync_settings(slow_node, ResyncSettings { rate_kib: 300, plan_ahead: 0, ..RESYNC });
        let mut scenario = Scenario::begin_with(profile);
        scenario.until_connected(0);
        (0..2).for_each(|node| scenario.until_disk(node, DiskState::Inconsistent));
        scenario.promote(0, true);
        let since = scenario.sim.now;
        scenario.until_in_sync();
        let seconds = (scenario.sim.now - since) / SECOND;
        // Node 1 is the target, and requests the 6 MiB at the rate that node 0 sent.
        assert_eq!(seconds >= 15, slow_node == 0, "seed {seed}: {seconds} s");
        scenario.end();
    }
}

/// Writes of an aborted resync reach the target's cache during the next resync, whose checksums then find them equal.
#[test]
fn equal_blocks_count_only_once_they_are_durable() {
    let sectors = [0, 64, 128, 192, 256, 320];
    for seed in sample(140..146) {
        let mut profile = Profile::plain(seed, 16);
        profile.peer.digests.csums = NamedHash::from_name("crc32c");
        let mut scenario = Scenario::with_outdated_peer(profile, &sectors);
        scenario.start(1);
        scenario.until("all blocks are requested", |sim| sim.filter.sent(1, Command::ChecksumResyncRequest) > 0);
        scenario.stall_disk(1, SECOND);
        let changing = |sim: &Simulation| sectors.iter().all(|&at| sim.nodes[1].disks[0].is_changing((at, at + 8)));
        scenario.until("all are being written", changing);
        scenario.resume_disk(1);
        scenario.sim.cut(Fault::Cut);
        scenario.until("found equal", |sim| sim.filter.sent(0, Command::ResyncIsInSync) == 6);
        scenario.stall_disk(1, SECOND);
        for _ in 0..20 {
            scenario.run_for(20 * MILLISECOND);
            (0..5).for_each(|_| scenario.sim.on_fork());
        }
        scenario.check();
        scenario.lose_power(1);
        scenario.run_for(SECOND);
        scenario.start(1);
        scenario.end();
    }
}

const RESYNC: ResyncSettings = ResyncSettings {
    rate_kib: 0,
    plan_ahead: 0,
    delay_target: 10,
    fill_target: 100,
    max_rate_kib: 400_000,
    min_rate_kib: 0,
};

#[test]
fn resync_after_a_crash_sends_only_the_range_whose_digest_differs() {
    for seed in sample(700..708) {
        let mut profile = Profile { has_automatic_resync: true, ..Profile::plain(seed, 16) };
        (profile.peer.digests.csums, profile.peer.compresses_resync) = (None, false);
        let mut scenario = Scenario::serving(profile);
        // Every request for the first extent finds data.
        for number in 0..64 {
            scenario.write(0, number * 128, 8);
        }
        scenario.until_requests_done();
        scenario.run_for(10 * SECOND);
        scenario.sim.kill(0, Some(u64::MAX / 8));
        scenario.until_disconnected(1);
        scenario.promote(1, false);
        scenario.write(1, 4000, 8);
        scenario.until_requests_done();
        scenario.start(0);
        scenario.until_in_sync();
        assert!(scenario.sim.filter.sent(0, Command::ResyncWriteAck) >= 16, "seed {seed}");
        assert_eq!(scenario.sim.filter.sent(1, Command::ResyncDataReply), 1, "seed {seed}");
        scenario.end();
    }
}
