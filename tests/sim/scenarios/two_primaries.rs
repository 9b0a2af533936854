//! Two Primaries that write the same sectors at random.

use std::time::Duration;

use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::event::Command as Order;
use shimai_wire::command::Command;
use shimai_wire::packet::ReplicationProtocol;

use super::Scenario;
use crate::oracle::{SectorValue, decode_sector};
use crate::profile::{Fault, MICROSECOND, MILLISECOND, Profile, SECOND};
use crate::rng::Rng;
use crate::runner::{IS_SAMPLED, sample};
use crate::simulation::Simulation;

/// Sectors that both write.
const SHARED: u64 = 40;

/// Sets up two connected Primaries, with the speeds of `profile`.
fn two_primaries(profile: Profile) -> Scenario {
    let mut profile = profile;
    profile.protocol = ReplicationProtocol::C;
    profile.peer.allow_two_primaries = true;
    profile.peer.version_max = 101;
    // So many overlapping writes on a slow disk would exceed a short timeout.
    (profile.peer.timeout, profile.peer.ko_count) = (Duration::from_secs(6), 7);
    let mut scenario = Scenario::serving(profile);
    scenario.command(1, Order::Primary { force: false });
    scenario.until("two Primaries", has_two_primaries);
    scenario
}

fn has_two_primaries(sim: &Simulation) -> bool {
    (0..2).all(|node| sim.facts(node, 0).is_some_and(|facts| facts.role == Role::Primary))
}

/// Sends a random write, zeroing, read or flush on `node`, within the shared sectors.
fn submit_random(scenario: &mut Scenario, rng: &mut Rng, node: usize) {
    let sectors = rng.within(1, 20);
    let start = if rng.coin() { rng.below(SHARED - sectors) } else { rng.below(SHARED / 8) * 8 };
    let span = (start, start + sectors);
    match rng.below(12) {
        0 => scenario.sim.flush(node, 0),
        1 => scenario.sim.read(node, 0, span),
        2 => {
            scenario.sim.zero(node, 0, span, rng.coin(), rng.coin());
        }
        _ => {
            scenario.sim.write(node, 0, span, rng.chance(100));
        }
    }
}

fn run_random_load(scenario: &mut Scenario, rng: &mut Rng) {
    for _ in 0..60 {
        let node = rng.below(2) as usize;
        submit_random(scenario, rng, node);
        if rng.chance(300) {
            let pause = rng.spread(1, 4 * MILLISECOND);
            scenario.run_for(pause);
        }
    }
}

/// Every write gets a reply, the nodes stay connected, and both disks end with the same one of the last writes.
#[test]
fn concurrent_writes_of_two_primaries_leave_identical_disks() {
    let mut superseded = 0;
    let mut retried = 0;
    for seed in 0..crate::runner::env_number("SHIMAI_SIM_SEEDS").unwrap_or(if IS_SAMPLED { 3 } else { 300 }) {
        let profile = if seed % 2 == 0 { Profile::plain(seed, 16) } else { Profile::idle(seed, 16, true) };
        let mut scenario = two_primaries(profile);
        let mut rng = Rng::new(seed);
        let sessions = scenario.sim.invariants.sessions;
        for _ in 0..3 {
            run_random_load(&mut scenario, &mut rng);
            let disconnected = |sim: &Simulation| sim.invariants.sessions != sessions;
            scenario.until("all writes completed, or the nodes disconnected", |sim| {
                sim.client.outstanding.is_empty() || disconnected(sim)
            });
        }
        scenario.expect(scenario.sim.invariants.sessions == sessions, &format!("seed {seed}: they stayed connected"));
        let sent = |command| (0..2).map(|node| scenario.sim.filter.sent(node, command)).sum::<u64>();
        superseded += sent(Command::Superseded);
        retried += sent(Command::RetryWrite);
        scenario.end();
    }
    println!("{superseded} writes superseded, {retried} sent back");
    assert!(IS_SAMPLED || superseded > 100 && retried > 100, "too few conflicts: {superseded}, {retried}");
}

/// One Primary is the resync target while both keep writing.
#[test]
fn two_primaries_can_write_to_blocks_being_resynced() {
    for seed in sample(400..460) {
        let mut profile = Profile::plain(seed, 16);
        profile.peer.allow_two_primaries = true;
        let mut scenario = Scenario::with_outdated_peer(profile, &[0, 8, 16, 24, 32]);
        scenario.start(1);
        scenario.until_connected(1);
        let mut rng = Rng::new(seed);
        scenario.command(1, Order::Primary { force: false });
        for _ in 0..60 {
            submit_random(&mut scenario, &mut rng, 0);
            if has_two_primaries(&scenario.sim) {
                submit_random(&mut scenario, &mut rng, 1);
            }
            let pause = rng.spread(1, 200_000);
            scenario.run_for(pause);
        }
        scenario.until_requests_done();
        scenario.until_commands_done();
        scenario.end();
    }
}

/// The second Primary is demoted and promoted again while the first keeps writing.
#[test]
fn one_of_two_primaries_can_be_demoted_under_load() {
    for seed in sample(500..520) {
        let mut scenario = two_primaries(Profile::plain(seed, 16));
        let mut rng = Rng::new(seed);
        for _ in 0..3 {
            run_random_load(&mut scenario, &mut rng);
            scenario.command(1, Order::Secondary);
            (0..20).for_each(|_| submit_random(&mut scenario, &mut rng, 0));
            scenario.until_commands_done();
            (0..20).for_each(|_| submit_random(&mut scenario, &mut rng, 0));
            scenario.command(1, Order::Primary { force: false });
            scenario.until_commands_done();
            scenario.until("two Primaries", has_two_primaries);
        }
        scenario.until_requests_done();
        scenario.run_for(SECOND);
        scenario.end();
    }
}

/// The failed disk had the peer's writes in its cache, which only a disconnect can report to the peer. Applications see
/// no errors.
#[test]
fn primary_whose_disk_fails_continues_on_the_other_primarys_disk() {
    let mut rejoined = 0;
    for seed in sample(0..24) {
        let mut scenario = two_primaries(Profile::plain(seed, 16));
        (0..8).for_each(|sector| _ = scenario.write((sector % 2) as usize, sector * 128, 8));
        scenario.run_for(seed * 150 * MICROSECOND);
        scenario.sim.nodes[1].disks[0].dead = true;
        let sessions = scenario.sim.invariants.sessions;
        let writes: Vec<u64> =
            (0..20).map(|sector| scenario.write((sector % 2) as usize, sector * 128 + 64, 8)).collect();
        scenario.until_requests_done();
        scenario.expect(writes.into_iter().all(|id| scenario.acked(id)), &format!("seed {seed}: none has failed"));
        rejoined += u64::from(scenario.sim.invariants.sessions != sessions);
        scenario.until_connected(1);
        scenario.expect(has_two_primaries(&scenario.sim), "both are Primary");
        scenario.sim.nodes[1].disks[0].dead = false;
        scenario.until_device_free(1);
        scenario.bring_up(1);
        scenario.end();
    }
    assert!(IS_SAMPLED || rejoined > 4, "too few runs reconnected: {rejoined}");
}

/// Neither node learns which write won. Each keeps its own acknowledged write, although the other's had already
/// arrived.
#[test]
fn write_acknowledged_after_disconnect_is_not_overwritten_by_the_peer() {
    for seed in sample(0..8) {
        let mut scenario = two_primaries(Profile::plain(seed, 16));
        (0..2).for_each(|node| _ = scenario.write(node, 64, 8));
        scenario.until_requests_done();
        hold_acks(&mut scenario, &[0, 1]);
        let writes = [0, 1].map(|node| scenario.write(node, 0, 8));
        scenario.run_for(10 * MILLISECOND);
        cut_link(&mut scenario);
        scenario.until_requests_done();
        scenario.run_for(SECOND);
        for (node, write) in writes.into_iter().enumerate() {
            let seen = decode_sector(0, scenario.sim.nodes[node].disks[0].view.sector(0));
            scenario.expect(
                seen == SectorValue::Write(write),
                &format!("seed {seed}: node {node} has its own write: {seen:?}"),
            );
        }
    }
}

/// The suspended write waits for the source, which can reconnect only after everything that it sent has been written.
#[test]
fn suspended_write_does_not_block_received_peer_writes() {
    for seed in sample((0..24).step_by(3)) {
        let mut scenario = with_a_target_that_writes(seed);
        scenario.write(0, 64, 8);
        scenario.run_for(10 * MILLISECOND);
        cut_link(&mut scenario);
        scenario.until_requests_done();
        scenario.command(0, Order::ResumeSync { volume: 0 });
        scenario.end();
    }
}

#[test]
fn write_resent_after_resume_resolves_a_conflict_with_a_peer_write() {
    for seed in sample((0..24).step_by(3)) {
        let mut scenario = with_a_target_that_writes(seed);
        cut_link(&mut scenario);
        hold_acks(&mut scenario, &[0]);
        scenario.until("it is sent again", |sim| sim.filter.held() > 0);
        scenario.write(0, 64, 8);
        scenario.run_for(10 * MILLISECOND);
        scenario.sim.release_held();
        scenario.until_requests_done();
        scenario.command(0, Order::ResumeSync { volume: 0 });
        scenario.end();
    }
}

/// Makes the second Primary the target of a paused resync, with an unacknowledged write to sector 64. If `seed` is a
/// multiple of three, it suspends I/O when it loses its source.
fn with_a_target_that_writes(seed: u64) -> Scenario {
    let mut profile = Profile::plain(seed, 16);
    profile.peer.allow_two_primaries = true;
    let mut scenario = Scenario::with_outdated_peer(profile, &[1024]);
    scenario.command(0, Order::PauseSync { volume: 0 });
    scenario.start(1);
    scenario.assert_connection(1, ConnectionState::PausedSyncT);
    scenario.run_for(SECOND);
    scenario.promote(1, false);
    scenario.until_commands_done();
    hold_acks(&mut scenario, &[0]);
    scenario.write(1, 64, 8);
    scenario.run_for(10 * MILLISECOND);
    scenario
}

fn hold_acks(scenario: &mut Scenario, nodes: &[usize]) {
    for &node in nodes {
        let acks = [Command::WriteAck, Command::Superseded, Command::RetryWrite];
        scenario.sim.filter.hold_rules.extend(acks.map(|ack| (node, ack)));
    }
}

/// Cuts the link, dropping the held packets, and waits until both nodes notice.
fn cut_link(scenario: &mut Scenario) {
    let sessions = scenario.sim.invariants.sessions;
    scenario.sim.drop_held();
    scenario.sim.cut(Fault::Cut);
    scenario.until("both have noticed", |sim| sim.invariants.sessions >= sessions + 2);
}

/// The peer's disk got the write, then detached and returned stale. Only then does the local disk fail the write.
#[test]
fn ack_from_a_disk_that_has_since_detached_does_not_complete_a_write() {
    for seed in sample(0..8) {
        let mut scenario = two_primaries(Profile::plain(seed, 16));
        let writes = stall_during_peer_reattach(&mut scenario, true);
        scenario.run_for(3 * SECOND);
        let counts = scenario.facts(1).disk == DiskState::UpToDate;
        scenario
            .expect(counts || !writes.iter().any(|&id| scenario.acked(id)), &format!("seed {seed}: none is answered"));
    }
}

/// The node abandons its attach, and with it the connection. This is not a conflict, so it reconnects.
#[test]
fn primary_reconnects_after_abandoning_the_attach_of_a_stale_disk() {
    let mut scenario = two_primaries(Profile::plain(0, 16));
    stall_during_peer_reattach(&mut scenario, false);
    // Its flush of the first node's writes is still under way when it gives the disk up.
    scenario.stall_disk(1, 2 * SECOND);
    scenario.sim.nodes[0].disks[0].dead = true;
    scenario.until_disconnected(1);
    scenario.until_connected(1);
}

/// Stalls three writes on the first node's disk for a second, while the second node detaches and reattaches. With
/// `fails`, the writes fail.
fn stall_during_peer_reattach(scenario: &mut Scenario, fails: bool) -> [u64; 3] {
    scenario.write(0, 64, 8);
    scenario.until_requests_done();
    scenario.run_for(SECOND);
    scenario.stall_disk(0, SECOND);
    scenario.sim.nodes[0].disks[0].dead = fails;
    let writes = [0, 16, 32].map(|sector| scenario.write(0, sector, 8));
    scenario.sim.nodes[0].disks[0].dead = false;
    scenario.run_for(10 * MILLISECOND);
    scenario.command(1, Order::Detach { volume: 0, force: false });
    scenario.until_disk(1, DiskState::Diskless);
    scenario.bring_up(1);
    scenario.until_disk(1, DiskState::Negotiating);
    writes
}
