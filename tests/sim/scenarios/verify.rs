//! Scenarios for online verify, which must find all differences and nothing else.

use std::collections::BTreeSet;

use bytes::Bytes;
use shimai_model::state::ConnectionState;
use shimai_replica::event::Command;
use shimai_wire::command::Command as PacketType;
use shimai_wire::packet::ReplicationProtocol;

use super::Scenario;
use crate::profile::{MILLISECOND, Profile, SECOND};
use crate::runner::sample;
use crate::simulation::Simulation;

fn with_a_digest(seed: u64) -> Profile {
    let mut profile = Profile::plain(seed, 16);
    profile.peer.verify_alg = "md5".into();
    profile
}

impl Scenario {
    fn verify(&mut self, node: usize) {
        self.command(node, Command::Verify { volume: 0, start: None, stop: None });
        self.assert_connection(node, ConnectionState::VerifyS);
    }

    fn until_verified(&mut self) {
        let is_over = |sim: &Simulation| {
            (0..2).all(|node| sim.facts(node, 0).is_some_and(|it| it.connection == ConnectionState::Connected))
        };
        self.until("verified", is_over);
    }

    fn marked(&self, node: usize) -> BTreeSet<u64> {
        let blocks = self.sim.layouts[0].usable_sectors.div_ceil(8);
        (0..blocks).filter(|&block| self.is_dirty(node, block)).collect()
    }
}

/// The Secondary's disk is silently corrupted. Either node may start the verify.
#[test]
fn verify_finds_silent_corruption_and_resync_repairs_it() {
    let corrupted = BTreeSet::from([1, 2, 3, 100, 2000]);
    for seed in sample(300..306) {
        let mut scenario = Scenario::serving(with_a_digest(seed));
        for place in [0, 800, 16_000] {
            scenario.write(0, place, 32);
        }
        scenario.until_requests_done();
        scenario.until_in_sync();
        // The invariants do not know about this corruption.
        scenario.sim.invariants.has_no_good_copy = true;
        for block in &corrupted {
            // Corruption in a block's last sector must be found like that in its first.
            let sector = block * 8 + (block % 2) * 7;
            scenario.sim.nodes[1].disks[0].prepare(sector * 512, &Bytes::from(vec![0xee; 512]));
        }
        scenario.verify((seed % 2) as usize);
        scenario.until_verified();
        for node in 0..2 {
            scenario.expect(scenario.marked(node) == corrupted, "both have marked exactly what differs");
        }
        scenario.sim.operator.disconnected(0, 0);
        scenario.command(0, Command::Disconnect { force: false });
        scenario.assert_connection(0, ConnectionState::StandAlone);
        scenario.command(0, Command::Connect { discard_my_data: false, without_undo: false });
        scenario.until_in_sync();
        scenario.sim.invariants.has_no_good_copy = false;
        for node in 0..2 {
            scenario.expect(scenario.marked(node).is_empty(), "it is repaired");
        }
        scenario.end();
    }
}

/// Applications write at, ahead of and behind the verify position. None of those writes may count as a difference.
#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask ci sim` runs it")]
fn verify_does_not_mark_writes_in_flight() {
    let protocols = [ReplicationProtocol::A, ReplicationProtocol::B, ReplicationProtocol::C];
    for seed in 310..328 {
        let mut profile = with_a_digest(seed);
        profile.protocol = protocols[(seed % 3) as usize];
        let mut scenario = Scenario::serving(profile);
        let source = (seed % 2) as usize;
        scenario.verify(source);
        let mut writes = 0;
        while scenario.facts(source).connection == ConnectionState::VerifyS && writes < 3000 {
            let requests = scenario.sim.filter.sent(source, PacketType::OnlineVerifyRequest);
            let place = (requests * 8 + seed * 7 % 61).saturating_sub(writes * 37 % 200);
            scenario.write(0, place.min(16_000 * 2 - 64), 8 + writes % 48);
            writes += 1;
            scenario.run_for(writes % 5 * MILLISECOND / 4);
        }
        scenario.until_verified();
        scenario.until_requests_done();
        scenario.expect(writes > 50, "writes overlapped the verify");
        for node in 0..2 {
            scenario.expect(scenario.marked(node).is_empty(), "no false difference is marked");
        }
        scenario.end();
    }
}

/// The connection is cut halfway, and the next verify resumes from there.
#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask ci sim` runs it")]
fn interrupted_verify_resumes_where_it_stopped() {
    for seed in 330..334 {
        let mut scenario = Scenario::serving(with_a_digest(seed));
        let source = (seed % 2) as usize;
        scenario.verify(source);
        let half = |sim: &Simulation| sim.filter.sent(source, PacketType::OnlineVerifyRequest) > 2000;
        scenario.until("half is compared", half);
        scenario.sim.cut(crate::profile::Fault::Cut);
        scenario.until_disconnected(source);
        scenario.until_in_sync();
        scenario.run_for(SECOND);
        let before = scenario.sim.filter.sent(source, PacketType::OnlineVerifyRequest);
        scenario.verify(source);
        scenario.until_verified();
        let blocks = scenario.sim.layouts[0].usable_sectors.div_ceil(8);
        let requests = scenario.sim.filter.sent(source, PacketType::OnlineVerifyRequest) - before;
        scenario.expect(requests < blocks - 1000 && before + requests >= blocks, "it goes on, and leaves nothing out");
        scenario.end();
    }
}

#[test]
fn verify_that_starts_while_the_target_ends_the_last_one_does_not_hang() {
    for seed in sample(380..400) {
        let mut scenario = Scenario::serving(with_a_digest(seed));
        let source = (seed % 2) as usize;
        scenario.command(source, Command::Verify { volume: 0, start: Some(0), stop: Some(8) });
        scenario.assert_connection(source, ConnectionState::VerifyS);
        scenario.assert_connection(source, ConnectionState::Connected);
        scenario.expect(scenario.facts(1 - source).connection == ConnectionState::VerifyT, "the target has not ended");
        scenario.command(source, Command::Verify { volume: 0, start: Some(0), stop: Some(400) });
        scenario.until_commands_done();
        scenario.until_verified();
        scenario.end();
    }
}
