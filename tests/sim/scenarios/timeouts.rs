//! Scenarios for how long application I/O waits for a paused resync, a peer's handler or a peer's hung disk.

use shimai_model::state::ConnectionState;
use shimai_replica::event::Command;
use shimai_replica::handler::Handler;
use shimai_replica::settings::Fencing;
use shimai_wire::command::Command as PacketType;

use super::Scenario;
use crate::profile::{Fault, MILLISECOND, Profile, SECOND};
use crate::runner::sample;

/// Returns a profile with `handlers`, each of which takes a minute.
fn profile(seed: u64, handlers: &[Handler]) -> Profile {
    let mut profile = Profile::plain(seed, 16);
    profile.handlers = handlers.iter().map(|handler| (*handler, handler.name().into())).collect();
    profile.handler_time = Some(60 * SECOND);
    profile
}

/// Sets up a Primary that has lost its peer with a write in flight, and is suspended for the minute that `fence-peer`
/// takes. `holder` has paused the resync.
fn suspended_primary(seed: u64, handlers: &[Handler], holder: Option<usize>) -> Scenario {
    let mut profile = profile(seed, handlers);
    profile.peer.fencing = Fencing::ResourceAndStonith;
    let mut scenario = Scenario::serving(profile);
    if let Some(node) = holder {
        scenario.command(node, Command::PauseSync { volume: 0 });
        scenario.until_commands_done();
    }
    scenario.sim.cut(Fault::Cut);
    scenario.write(0, 64, 8);
    scenario
}

/// The peer reconnects before it is fenced, and the resync is paused on either node.
#[test]
fn suspended_primary_resumes_io_although_the_resync_is_paused() {
    for seed in sample(700..706) {
        let holder = (seed % 2) as usize;
        let mut scenario = suspended_primary(seed, &[Handler::FencePeer], Some(holder));
        let since = scenario.sim.now;
        scenario.until_requests_done();
        scenario.assert_connection(0, ConnectionState::PausedSyncS);
        scenario.write(0, 640, 8);
        scenario.until_requests_done();
        scenario.expect(scenario.sim.now - since < 30 * SECOND, "they did not wait for the handler");
        scenario.expect(scenario.is_dirty(0, 8), "the resync is still to come");
        scenario.command(holder, Command::ResumeSync { volume: 0 });
        scenario.end();
    }
}

/// As above, but the connection is lost again before the resync starts. Acknowledged writes must stay marked.
#[test]
fn writes_acknowledged_after_suspension_survive_another_disconnect() {
    for seed in sample(710..716) {
        let mut scenario = suspended_primary(seed, &[Handler::FencePeer], Some(0));
        scenario.until_requests_done();
        if seed % 3 > 0 {
            scenario.assert_connection(0, ConnectionState::PausedSyncS);
        }
        scenario.sim.cut(Fault::Cut);
        scenario.run_for(SECOND);
        if seed % 3 == 2 {
            scenario.lose_power(0);
            scenario.run_for(SECOND);
            scenario.start(0);
        }
        scenario.command(0, Command::ResumeSync { volume: 0 });
        scenario.end();
    }
}

/// The target's `before-resync-target` handler is slow, as when it takes a snapshot.
#[test]
fn a_primary_does_not_wait_for_the_targets_handler() {
    for seed in sample(720..726) {
        let mut scenario = Scenario::with_outdated_peer(profile(seed, &[Handler::BeforeResyncTarget]), &[0, 64]);
        scenario.start(1);
        scenario.assert_connection(0, ConnectionState::WfBitMapS);
        let since = scenario.sim.now;
        for sector in 1..10 {
            scenario.write(0, sector * 128, 8);
            scenario.until_requests_done();
            scenario.run_for(5 * SECOND);
            scenario.expect(scenario.facts(0).connection == ConnectionState::WfBitMapS, "the handler runs");
        }
        scenario.expect(scenario.sim.now - since < 50 * SECOND, "no write has waited");
        scenario.end();
    }
}

/// The Primary is also suspended. It learns that the peer will be the target long before the peer's handler ends.
#[test]
fn a_frozen_primary_does_not_wait_for_the_targets_handler() {
    for seed in sample(730..736) {
        let mut scenario = suspended_primary(seed, &[Handler::FencePeer, Handler::BeforeResyncTarget], None);
        let since = scenario.sim.now;
        scenario.until_requests_done();
        scenario.write(0, 640, 8);
        scenario.until_requests_done();
        scenario.expect(scenario.sim.now - since < 30 * SECOND, "they did not wait for a handler");
        scenario.expect(scenario.facts(0).connection == ConnectionState::WfBitMapS, "the handler runs");
        scenario.end();
    }
}

/// The peer answers pings, but its disk hangs on a resync block that an application wants to write.
#[test]
fn a_write_behind_a_resync_waits_for_a_hanging_disk_as_long_as_any_other() {
    for seed in sample(740..746) {
        let mut scenario = Scenario::with_outdated_peer(Profile::plain(seed, 16), &[0, 64]);
        scenario.start(1);
        scenario.until("a block is on its way", |sim| sim.filter.sent(0, PacketType::ResyncDataReply) > 0);
        scenario.stall_disk(1, 100 * SECOND);
        let since = scenario.sim.now;
        scenario.write(0, 0, 8);
        scenario.until_requests_done();
        let seconds = (scenario.sim.now - since) / SECOND;
        scenario.expect((41..50).contains(&seconds), &format!("timeout times ko-count, not {seconds} s"));
        scenario.resume_disk(1);
        scenario.end();
    }
}

/// One volume loses its disk and then the peer's, while the other volume is healthy. Its requests wait until the data
/// is back.
#[test]
fn volume_without_data_suspends_io_while_the_other_is_healthy() {
    for seed in sample((750..768).step_by(3)) {
        let mut profile = Profile::plain(seed, 16);
        profile.device_bytes = vec![16 << 20; 2];
        let mut scenario = Scenario::serving(profile);
        scenario.sim.open(0, 1);
        scenario.force_detach(0);
        scenario.run_for(SECOND);
        scenario.lose_power(1);
        let in_flight = scenario.write(0, 0, 8);
        scenario.until_disconnected(0);
        let later = scenario.write(0, 64, 8);
        scenario.run_for(10 * SECOND);
        scenario.expect(scenario.sim.client.outstanding.len() == 2, "both wait");
        scenario.start(1);
        scenario.until_requests_done();
        scenario.expect(scenario.acked(in_flight) && scenario.acked(later), "none has failed");
        scenario.bring_up(0);
        scenario.end();
    }
}

/// L2: however the peer goes silent, and for however long, no request waits longer than the timeouts allow.
#[test]
fn requests_wait_for_a_silent_peer_only_until_the_timeouts() {
    for seed in sample(0..300) {
        let mut scenario = Scenario::serving(Profile::idle(seed, 8, true));
        let peer = &scenario.sim.profile.peer;
        let reply_timeout = peer.timeout * peer.ko_count;
        let ping_timeout = peer.ping_interval + peer.ping_timeout;
        scenario.write(0, 0, 8);
        scenario.run_for(seed * 37 * MILLISECOND % SECOND);
        let timeout = match seed % 5 {
            0 => {
                scenario.sim.nodes[1].stalled_until = u64::MAX / 4;
                reply_timeout
            }
            1 => {
                scenario.sim.pause(1);
                reply_timeout.min(ping_timeout)
            }
            mode => {
                scenario.sim.network.blocked = [mode != 2, mode != 3];
                reply_timeout.min(ping_timeout)
            }
        };
        scenario.write(0, 64, 8);
        scenario.sim.read(0, 0, (0, 8));
        scenario.sim.flush(0, 0);
        let since = scenario.sim.now;
        scenario.until_requests_done();
        // Clocks can be 10% off, and continuing alone needs some metadata writes.
        let waited = scenario.sim.now - since;
        let bound = timeout.as_nanos() as u64 * 10 / 9 + SECOND;
        scenario.expect(waited <= bound, &format!("L2: seed {seed}: a request has waited {waited} ns, beyond {bound}"));
    }
}
