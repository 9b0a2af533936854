//! Scenarios for operator commands, and the guarantees that hold when they return.

use shimai_model::state::{ConnectionState, DiskState, Role, StateWord};
use shimai_replica::event::Command;
use shimai_wire::packet::{Packet, StateChange};

use super::Scenario;
use crate::profile::{MILLISECOND, Profile, SECOND};
use crate::runner::sample;

/// A copy of the disk taken after the command returns may miss writes that are still in flight.
#[test]
fn clear_bitmap_keeps_the_bits_of_writes_in_flight() {
    for seed in sample(200..204) {
        let mut scenario = Scenario::serving(Profile::plain(seed, 16));
        scenario.write(0, 0, 8);
        scenario.until_requests_done();
        scenario.sim.operator.disconnected(0, 0);
        scenario.command(0, Command::Disconnect { force: false });
        scenario.assert_connection(0, ConnectionState::StandAlone);
        scenario.write(0, 800, 8);
        scenario.until_requests_done();
        scenario.stall_disk(0, SECOND);
        scenario.write(0, 16, 8);
        scenario.resume_disk(0);
        scenario.command(0, Command::NewCurrentUuid { volume: 0, clear_bitmap: true });
        scenario.until_commands_done();
        scenario.expect(!scenario.sim.client.outstanding.is_empty(), "the write is under way");
        scenario
            .expect(scenario.facts(0).dirty == Some(1) && scenario.is_dirty(0, 2), "only the write's block is marked");
        scenario.until_requests_done();
        scenario.expect(scenario.facts(0).dirty == Some(1) && scenario.is_dirty(0, 2), "the block is still marked");
        // The other node does not know this generation as a bitmap base, so a full resync is due.
        scenario.sim.invariants.full_sync_was_due[0] = true;
        scenario.command(0, Command::Connect { discard_my_data: false, without_undo: false });
        scenario.end();
    }
}

/// Mimics kernel DRBD with fencing, when its operator disconnects it from a Primary.
#[test]
fn a_peer_that_outdates_itself_as_it_leaves_is_gone_at_once() {
    for seed in sample(210..216) {
        let mut scenario = Scenario::serving(Profile::plain(seed, 16));
        scenario.write(0, 0, 8);
        scenario.until_requests_done();
        let before = scenario.facts(0).current;
        let leaving = StateChange {
            mask: StateWord::default().with_conn(31).with_disk(15),
            value: StateWord::default()
                .with_conn(ConnectionState::Disconnecting.number())
                .with_disk(DiskState::Outdated.number()),
        };
        scenario.sim.inject_packet(1, &Packet::ConnectionStateChangeRequest(leaving));
        scenario.run_for(5 * MILLISECOND);
        let facts = scenario.facts(0);
        scenario.expect(
            !facts.is_connected() && facts.peer_disk == DiskState::Outdated,
            "the peer is disconnected and Outdated",
        );
        scenario.expect(facts.current != before, "a new generation has begun");
        // An invariant checks that the generation is durable before the acknowledgement.
        let id = scenario.write(0, 0, 8);
        scenario.until_requests_done();
        scenario.expect(scenario.acked(id), "the Primary keeps serving");
        scenario.end();
    }
}

/// The power fails as soon as `invalidate` returns, possibly before the bitmap is written.
#[test]
fn completed_invalidate_survives_a_power_loss() {
    for (seed, is_connected) in sample((320..340).flat_map(|seed| [(seed, false), (seed, true)])) {
        let mut scenario = Scenario::begin_with(Profile::plain(seed, 16));
        scenario.until_in_sync();
        if !is_connected {
            scenario.sim.operator.disconnected(1, 0);
            scenario.command(1, Command::Disconnect { force: false });
            scenario.assert_connection(1, ConnectionState::StandAlone);
            scenario.until_commands_done();
        }
        scenario.sim.oracle.copies[0][1].is_discarded = true;
        scenario.sim.invariants.full_sync_was_due[0] = true;
        scenario.stall_disk(1, SECOND);
        scenario.command(1, Command::Invalidate { volume: 0 });
        scenario.until_commands_done();
        (0..2).for_each(|node| scenario.lose_power(node));
        scenario.resume_disk(1);
        scenario.sim.start(1);
        scenario.until_device_free(1);
        scenario.sim.attach(1, 0);
        scenario.until_commands_done();
        let facts = scenario.facts(1);
        scenario.expect(facts.disk == DiskState::Inconsistent, "the disk stays Inconsistent");
        scenario.expect(facts.dirty == Some(facts.device_sectors.div_ceil(8)), "every block is marked");
        scenario.start(0);
        scenario.sim.connect(1);
        scenario.end();
    }
}

#[test]
fn a_forced_promotion_does_not_count_the_superblocks_of_one_that_has_failed() {
    let mut profile = Profile::plain(1, 2);
    (profile.device_bytes, profile.starts_in_sync) = (vec![2 << 20; 2], false);
    let mut scenario = Scenario::begin_with(profile);
    scenario.run_for(SECOND);
    scenario.command(0, Command::Disconnect { force: true });
    scenario.run_for(SECOND);
    // The forced generation of the second volume waits behind a slow write of its superblock.
    scenario.stall_disk(0, 10 * SECOND);
    scenario.sim.command(0, Command::NewCurrentUuid { volume: 1, clear_bitmap: false });
    scenario.resume_disk(0);
    scenario.sim.command(0, Command::Primary { force: true });
    scenario.sim.command(0, Command::Detach { volume: 0, force: true });
    scenario.run_for(SECOND);
    scenario.sim.attach(0, 0);
    scenario.run_for(SECOND);
    scenario.expect(scenario.facts(0).role == Role::Secondary, "the first promotion has failed");
    scenario.promote(0, true);
    scenario.run_for(SECOND);
}
