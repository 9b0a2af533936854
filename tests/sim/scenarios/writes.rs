//! Scenarios in which detaches, stalls and power losses hit requests in flight.

use shimai_model::state::DiskState;
use shimai_replica::event::Command;
use shimai_wire::packet::ReplicationProtocol;

use super::Scenario;
use crate::profile::{MILLISECOND, Profile, SECOND};
use crate::runner::sample;
use crate::simulation::Simulation;

const PROTOCOLS: [ReplicationProtocol; 3] = [ReplicationProtocol::A, ReplicationProtocol::B, ReplicationProtocol::C];

/// A flush closes an epoch whose writes are still in flight on a disk that is being detached.
#[test]
fn an_epoch_of_a_disk_that_is_being_detached_is_flushed_before_it_is_confirmed() {
    for seed in sample(70..90) {
        let mut scenario = Scenario::serving(Profile::idle(seed, 16, true));
        scenario.write(0, 100, 8);
        scenario.until_requests_done();
        let now = scenario.sim.now;
        scenario.sim.nodes[1].stalled_until = now + SECOND;
        scenario.write(0, 5000, 8);
        scenario.sim.flush(0, 0);
        scenario.run_for(100 * MILLISECOND);
        scenario.sim.command(1, Command::Detach { volume: 0, force: false });
        scenario.until_requests_done();
        scenario.until("the epoch is confirmed", |sim| sim.facts(0, 0).is_some_and(|facts| facts.pinned == 0));
        scenario.lose_power(1);
        scenario.until_disconnected(0);
        scenario.start(1);
        scenario.end();
    }
}

/// A node with a stalled disk must not buffer the whole replication stream in memory.
#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask ci sim` runs it")]
fn secondary_with_a_stalled_disk_throttles_the_link_and_recovers() {
    let mut stopped = 0;
    for seed in 100..110 {
        let mut scenario = Scenario::serving(Profile::idle(seed, 64, true));
        let now = scenario.sim.now;
        scenario.sim.nodes[1].stalled_until = now + 900 * MILLISECOND;
        for index in 0..2500 {
            scenario.write(0, index * 16, 8);
        }
        let is_stopped =
            |sim: &Simulation| sim.network.links.values().any(|link| link.ends.iter().any(|end| end.throttled));
        while scenario.sim.now < now + 800 * MILLISECOND && !is_stopped(&scenario.sim) {
            scenario.sim.step(now + 800 * MILLISECOND);
        }
        scenario.check();
        stopped += u32::from(is_stopped(&scenario.sim));
        scenario.until_requests_done();
        scenario.end();
    }
    assert!(stopped > 0, "no link was fast enough to be stopped");
}

/// The peer answers pings, but never completes a read for the diskless Primary.
#[test]
fn a_peer_that_does_not_answer_a_read_is_knocked_out() {
    for seed in sample(110..114) {
        let mut scenario = Scenario::serving(Profile::idle(seed, 6, true));
        scenario.write(0, 0, 16);
        scenario.until_requests_done();
        scenario.sim.command(0, Command::Detach { volume: 0, force: false });
        scenario.until_disk(0, DiskState::Diskless);
        // Let the peer start its new generation and report it.
        scenario.run_for(SECOND);
        let stalled_until = scenario.sim.now + 60 * SECOND;
        scenario.sim.nodes[1].stalled_until = stalled_until;
        scenario.sim.read(0, 0, (0, 8));
        scenario
            .until("the peer is dropped by ko-count", |sim| sim.facts(0, 0).is_some_and(|facts| !facts.is_connected()));
        assert!(scenario.sim.now < stalled_until, "seed {seed}: only the end of the read ended the wait");
        scenario.until_requests_done();
        scenario.run_for(60 * SECOND);
        scenario.sim.attach(0, 0);
        scenario.end();
    }
}

/// Both nodes have full send queues, and each must keep reading anyway.
#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask ci sim` runs it")]
fn two_nodes_with_much_to_send_do_not_wait_for_each_other() {
    let mut scenario = Scenario::serving(Profile::plain(370, 200));
    scenario.command(0, Command::Detach { volume: 0, force: false });
    scenario.until_disk(0, DiskState::Diskless);
    let sessions = scenario.sim.invariants.sessions;
    let since = scenario.sim.now;
    let mebibyte = 2048;
    for number in 0..160 {
        scenario.write(0, number * mebibyte, mebibyte);
        let sector = (170 + number % 20) * mebibyte;
        scenario.sim.read(0, 0, (sector, sector + mebibyte));
    }
    scenario.until_requests_done();
    let seconds = (scenario.sim.now - since) / SECOND;
    scenario.expect(scenario.sim.invariants.sessions == sessions, "they stayed connected");
    scenario.expect(seconds < 10, &format!("it took {seconds} s"));
    scenario.sim.attach(0, 0);
    scenario.end();
}

/// A diskless Primary flushes, and its peer loses power with acknowledged writes still in its cache.
#[test]
fn flush_of_a_diskless_primary_holds_after_the_peer_loses_power() {
    for (seed, protocol) in sample((300..324).step_by(3).flat_map(|seed| PROTOCOLS.map(|protocol| (seed, protocol)))) {
        let mut profile = Profile::plain(seed, 16);
        profile.protocol = protocol;
        let mut scenario = Scenario::serving(profile);
        scenario.force_detach(0);
        let written = scenario.write(0, 100, 8);
        scenario.until("acknowledged", |sim| sim.oracle.record(written).is_some_and(|record| record.acked));
        scenario.stall_disk(1, SECOND);
        scenario.sim.flush(0, 0);
        scenario.run_for(10 * MILLISECOND);
        scenario.lose_power(1);
        scenario.until_disconnected(0);
        scenario.resume_disk(1);
        scenario.start(1);
        scenario.until("served", |sim| sim.facts(0, 0).is_some_and(|facts| facts.peer_disk == DiskState::UpToDate));
        scenario.until_requests_done();
        let errors = scenario.sim.counts.keys().any(|what| what.starts_with("error"));
        scenario.expect(!errors, "nothing has failed");
        scenario.sim.attach(0, 0);
        scenario.end();
    }
}
