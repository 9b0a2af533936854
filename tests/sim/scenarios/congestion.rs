//! Scenarios with a congested link: the source goes Ahead, and the peer falls Behind and catches up.

use std::time::Duration;

use shimai_model::state::{ConnectionState, DiskState};
use shimai_replica::event::Command;
use shimai_replica::settings::{Congestion, OnCongestion};
use shimai_wire::command::Command as PacketType;
use shimai_wire::packet::ReplicationProtocol;

use super::Scenario;
use crate::profile::{Fault, MILLISECOND, Profile, SECOND};
use crate::runner::sample;
use crate::simulation::Simulation;

/// Returns a protocol A profile that pulls ahead with more than 64 KiB in flight.
fn profile(seed: u64) -> Profile {
    let mut profile = Profile::plain(seed, 16);
    profile.protocol = ReplicationProtocol::A;
    profile.peer.timeout = Duration::from_secs(60);
    profile.peer.congestion = Congestion { policy: OnCongestion::PullAhead, fill_sectors: 128, extents: 1237 };
    profile
}

/// Returns a scenario in which the first node is Primary and Ahead, and the second is Behind.
fn congested(seed: u64) -> Scenario {
    let mut scenario = Scenario::serving(profile(seed));
    overload(&mut scenario);
    scenario
}

/// Holds back barrier acks and writes until the first node is Ahead, then writes some more.
fn overload(scenario: &mut Scenario) {
    scenario.sim.filter.hold_rules = vec![(1, PacketType::BarrierAck)];
    (0..12).for_each(|number| _ = scenario.write(0, 512 + number * 32, 32));
    scenario.assert_connection(0, ConnectionState::Ahead);
    scenario.until_requests_done();
    (0..8).for_each(|number| _ = scenario.write(0, 4096 + number * 64, 8));
    // Write a partial block, and a block that was in transit earlier.
    scenario.write(0, 9001, 2);
    scenario.write(0, 512, 8);
    scenario.until_requests_done();
    scenario.assert_connection(1, ConnectionState::Behind);
}

fn until_synced(scenario: &mut Scenario) {
    let ends = |sim: &Simulation| (0..2).all(|node| sim.facts(node, 0).is_some_and(|facts| facts.is_in_sync()));
    scenario.until("caught up", ends);
}

#[test]
fn a_source_pulls_ahead_and_the_target_catches_up() {
    for seed in sample(400..406) {
        let mut scenario = congested(seed);
        scenario.expect(scenario.facts(1).disk == DiskState::Outdated, "the node that is Behind is Outdated");
        scenario.run_for(5 * SECOND);
        scenario.expect(scenario.facts(0).connection == ConnectionState::Ahead, "nothing is confirmed yet");
        scenario.sim.release_held();
        scenario.run_for(500 * MILLISECOND);
        scenario.expect(scenario.facts(0).connection == ConnectionState::Ahead, "a second has not passed");
        let bitmaps =
            scenario.sim.filter.sent(0, PacketType::CompressedBitmap) + scenario.sim.filter.sent(0, PacketType::Bitmap);
        until_synced(&mut scenario);
        let exchanged =
            scenario.sim.filter.sent(0, PacketType::CompressedBitmap) + scenario.sim.filter.sent(0, PacketType::Bitmap);
        scenario.expect(exchanged == bitmaps, "no bitmaps are exchanged");
        scenario.end();
    }
}

/// The link congests again during the following resync, with resync acks in transit.
#[test]
fn a_source_pulls_ahead_of_a_target_that_catches_up() {
    for seed in sample(410..418) {
        let mut scenario = congested(seed);
        scenario.sim.release_held();
        scenario.sim.filter.hold_rules = vec![(1, PacketType::ResyncWriteAck)];
        scenario.assert_connection(0, ConnectionState::SyncSource);
        scenario.until("something is served", |sim| sim.filter.held() > 0);
        scenario.sim.filter.hold_rules.push((1, PacketType::BarrierAck));
        (0..12).for_each(|number| _ = scenario.write(0, 12_000 + number * 32, 32));
        scenario.assert_connection(0, ConnectionState::Ahead);
        (0..8).for_each(|number| _ = scenario.write(0, 4096 + number * 64, 8));
        scenario.assert_connection(1, ConnectionState::Behind);
        scenario.run_for(SECOND);
        scenario.sim.release_held();
        until_synced(&mut scenario);
        scenario.end();
    }
}

/// The source loses power while Ahead, alone or together with its peer.
#[test]
fn writes_acknowledged_while_ahead_survive_source_power_loss() {
    for (seed, both) in [(420, false), (421, false), (422, true), (423, true)] {
        let mut scenario = congested(seed);
        scenario.lose_power(0);
        scenario.sim.filter.hold_rules.clear();
        if both {
            scenario.lose_power(1);
        } else {
            scenario.until_disconnected(1);
        }
        scenario.run_for(SECOND);
        if both {
            scenario.start(1);
            scenario.until_disk(1, DiskState::Outdated);
        }
        scenario.start(0);
        scenario.end();
    }
}

/// The target loses power while it is Behind and marking blocks.
#[test]
fn a_target_that_crashes_behind_catches_up() {
    for seed in sample(430..434) {
        let mut scenario = congested(seed);
        scenario.lose_power(1);
        scenario.sim.filter.hold_rules.clear();
        scenario.until_disconnected(0);
        scenario.write(0, 2000, 8);
        scenario.until_requests_done();
        scenario.start(1);
        scenario.end();
    }
}

/// The source is demoted while Ahead, and the link is cut. With equal generations, the bitmap would be ignored.
#[test]
fn source_demoted_while_ahead_still_has_the_newer_generation() {
    for seed in sample(440..444) {
        let mut scenario = congested(seed);
        scenario.sim.release_held();
        scenario.sim.close_volume(0);
        scenario.command(0, Command::Secondary);
        scenario.until_commands_done();
        scenario.expect(scenario.facts(0).connection == ConnectionState::Ahead, "still Ahead");
        scenario.sim.cut(Fault::Cut);
        scenario.until_disconnected(0);
        scenario.end();
    }
}

/// The second node's disk detaches while that node is Behind.
#[test]
fn disk_detached_while_behind_resyncs_after_attach() {
    for seed in sample(450..454) {
        let mut scenario = congested(seed);
        scenario.force_detach(1);
        scenario.sim.release_held();
        scenario.write(0, 2000, 8);
        scenario.until_requests_done();
        scenario.sim.attach(1, 0);
        scenario.end();
    }
}

/// A source does not pull ahead if the protocol version lacks the feature, or the policy is `block`.
#[test]
fn congested_link_stays_connected_without_pull_ahead() {
    for (seed, version, policy) in [(460, 95, OnCongestion::PullAhead), (461, 101, OnCongestion::Block)] {
        let mut profile = profile(seed);
        profile.peer.version_max = version;
        profile.peer.congestion.policy = policy;
        let mut scenario = Scenario::serving(profile);
        scenario.sim.filter.hold_rules = vec![(1, PacketType::BarrierAck)];
        (0..12).for_each(|number| _ = scenario.write(0, 512 + number * 32, 32));
        scenario.run_for(SECOND);
        scenario.expect(scenario.facts(0).connection == ConnectionState::Connected, "connected");
        scenario.sim.release_held();
        scenario.end();
    }
}

#[test]
fn on_congestion_disconnect_drops_a_congested_link() {
    let mut profile = profile(470);
    profile.peer.congestion.policy = OnCongestion::Disconnect;
    let mut scenario = Scenario::serving(profile);
    scenario.sim.filter.hold_rules = vec![(1, PacketType::BarrierAck)];
    (0..12).for_each(|number| _ = scenario.write(0, 512 + number * 32, 32));
    scenario.assert_connection(0, ConnectionState::StandAlone);
    scenario.until_requests_done();
    scenario.sim.filter.hold_rules.clear();
    scenario.sim.connect(0);
    scenario.end();
}
