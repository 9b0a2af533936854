//! Scenarios for promotion, failover and the resync afterwards.

use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::event::{Command, Event};

use super::Scenario;
use crate::profile::{MILLISECOND, Profile, SECOND};
use crate::runner::sample;

#[test]
fn paused_promotion_continues_after_a_clean_down_unless_an_operator_demotes() {
    for (demotion, continues) in [(Command::StepDown, true), (Command::Secondary, false)] {
        let mut scenario = Scenario::serving(Profile { has_devices: true, ..Profile::plain(5, 4) });
        scenario.write(0, 0, 8);
        scenario.until_requests_done();
        scenario.sim.close_volume(0);
        scenario.sim.pause_device(0, false);
        scenario.sim.nodes[0].process.iter_mut().for_each(|process| process.resource.pause_promotion());
        for command in [demotion, Command::Down] {
            scenario.command(0, command);
            scenario.until_commands_done();
        }
        scenario.sim.kill(0, Some(u64::MAX / 8));
        scenario.start(0);
        scenario.run_for(5 * SECOND);
        scenario.expect(scenario.sim.counts.contains_key(crate::device::TAKEOVERS) == continues, "the device's fate");
        scenario.end();
    }
}

#[test]
fn first_sync() {
    let mut scenario = Scenario::begin(11, 6, false);
    scenario.until_connected(0);
    scenario.promote(0, true);
    let id = scenario.write(0, 100, 16);
    scenario.until_requests_done();
    assert!(scenario.acked(id));
    scenario.end();
}

#[test]
fn writes_reach_both_disks() {
    for seed in sample(0..10) {
        let mut scenario = Scenario::serving(Profile::idle(seed, 16, true));
        for index in 0..40 {
            scenario.write(0, index % 7 * 5, 16);
        }
        scenario.sim.flush(0, 0);
        scenario.until_requests_done();
        scenario.end();
    }
}

#[test]
fn write_crash_failover() {
    for seed in sample(20..30) {
        let mut scenario = Scenario::serving(Profile::idle(seed, 16, true));
        let ids: Vec<u64> = (0..20).map(|index| scenario.write(0, index * 3, 8)).collect();
        scenario.until_requests_done();
        scenario.lose_power(0);
        scenario.until_disconnected(1);
        scenario.promote(1, false);
        scenario.sim.read(1, 0, (0, 64));
        scenario.write(1, 4, 8);
        scenario.until_requests_done();
        assert!(ids.iter().all(|&id| scenario.acked(id)));
        scenario.start(0);
        scenario.end();
    }
}

#[test]
fn a_secondary_that_was_away_gets_what_it_missed() {
    for seed in sample(30..36) {
        let mut scenario = Scenario::serving(Profile::idle(seed, 32, true));
        scenario.write(0, 0, 8);
        scenario.until_requests_done();
        scenario.lose_power(1);
        scenario.until_disconnected(0);
        for index in 0..10 {
            scenario.write(0, index * 2000, 24);
        }
        scenario.until_requests_done();
        scenario.start(1);
        scenario.end();
    }
}

#[test]
fn split_brain_ends_standalone() {
    for seed in sample(40..46) {
        let mut scenario = Scenario::serving(Profile::idle(seed, 16, true));
        scenario.sim.network.blocked = [true; 2];
        scenario.write(0, 0, 8);
        scenario
            .until("noticed", |sim| (0..2).all(|node| sim.facts(node, 0).is_some_and(|facts| !facts.is_connected())));
        scenario.until_requests_done();
        scenario.promote(1, false);
        scenario.write(1, 40, 8);
        scenario.until_requests_done();
        scenario.sim.network.blocked = [false; 2];
        scenario.until("refused", |sim| {
            (0..2).any(|node| sim.facts(node, 0).is_some_and(|facts| facts.connection == ConnectionState::StandAlone))
        });
        scenario.run_for(10 * SECOND);
        let connected = (0..2).any(|node| scenario.sim.facts(node, 0).is_some_and(|facts| facts.is_connected()));
        assert!(!connected, "nodes in split brain must not connect");
    }
}

#[test]
fn inconsistent_disk_cannot_be_outdated() {
    let mut scenario = Scenario::begin(91, 6, false);
    scenario.until_connected(0);
    scenario.sim.command(0, Command::Outdate { volume: 0 });
    scenario.run_for(5 * SECOND);
    let disks = [0, 1].map(|node| scenario.sim.facts(node, 0).map(|facts| facts.disk));
    assert_eq!(disks, [Some(DiskState::Inconsistent); 2]);
}

/// The caller abandons the command before the peer's consent arrives.
#[test]
fn abandoned_promotion_does_not_take_effect() {
    for seed in sample(92..98) {
        let mut scenario = Scenario::begin(seed, 6, true);
        scenario.until_in_sync();
        let now = scenario.sim.now;
        scenario.sim.network.links.values_mut().for_each(|link| link.stalled_until = now + 200 * MILLISECOND);
        let id = scenario.sim.command(0, Command::Primary { force: false });
        scenario.run_for(20 * MILLISECOND);
        scenario.sim.deliver(0, Event::CommandGivenUp(id.expect("it is up")));
        scenario.run_for(5 * SECOND);
        for node in 0..2 {
            let facts = scenario.sim.facts(node, 0).expect("it is up");
            assert_eq!((facts.role, facts.peer_role), (Role::Secondary, Role::Secondary), "seed {seed}, node {node}");
        }
        // The abandoned promotion does not block the next one.
        scenario.promote(0, false);
        scenario.end();
    }
}
