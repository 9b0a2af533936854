//! Scenarios for how long application I/O waits for a paused resync, a peer's handler or a peer's hung disk.

use shimai::model::state::ConnectionState;
use shimai::replica::event::Command;
use shimai::replica::handler::Handler;
use shimai::replica::settings::Fencing;
use shimai::wire::command::Command as Word;

use super::Story;
use crate::profile::{Fault, MILLISECOND, Profile, SECOND};

/// Returns a profile with `handlers`, each of which takes a minute.
fn profile(seed: u64, handlers: &[Handler]) -> Profile {
    let mut profile = Profile::plain(seed, 16);
    profile.handlers = handlers.iter().map(|handler| (*handler, handler.name().into())).collect();
    profile.handler_time = Some(60 * SECOND);
    profile
}

/// Sets up a Primary that has lost its peer with a write in flight, and is suspended for the minute that `fence-peer`
/// takes. `holder` has paused the resync.
fn frozen(seed: u64, handlers: &[Handler], holder: Option<usize>) -> Story {
    let mut profile = profile(seed, handlers);
    profile.peer.fencing = Fencing::ResourceAndStonith;
    let mut story = Story::serving(profile);
    if let Some(node) = holder {
        story.command(node, Command::PauseSync { volume: 0 });
        story.until_obeyed();
    }
    story.world.cut(Fault::Cut);
    story.write(0, 64, 8);
    story
}

/// The peer reconnects before it is fenced, and the resync is paused on either node.
#[test]
fn suspended_primary_resumes_io_although_the_resync_is_paused() {
    for seed in 700..706 {
        let holder = (seed % 2) as usize;
        let mut story = frozen(seed, &[Handler::FencePeer], Some(holder));
        let since = story.world.now;
        story.until_answered();
        story.is_state(0, ConnectionState::PausedSyncS);
        story.write(0, 640, 8);
        story.until_answered();
        story.expect(story.world.now - since < 30 * SECOND, "they did not wait for the handler");
        story.expect(story.is_dirty(0, 8), "the resync is still to come");
        story.command(holder, Command::ResumeSync { volume: 0 });
        story.end();
    }
}

/// As above, but the connection is lost again before the resync starts. Acknowledged writes must stay marked.
#[test]
fn writes_acknowledged_after_suspension_survive_another_disconnect() {
    for seed in 710..716 {
        let mut story = frozen(seed, &[Handler::FencePeer], Some(0));
        story.until_answered();
        if seed % 3 > 0 {
            story.is_state(0, ConnectionState::PausedSyncS);
        }
        story.world.cut(Fault::Cut);
        story.run_for(SECOND);
        if seed % 3 == 2 {
            story.lose_power(0);
            story.run_for(SECOND);
            story.start(0);
        }
        story.command(0, Command::ResumeSync { volume: 0 });
        story.end();
    }
}

/// The target's `before-resync-target` handler is slow, as when it takes a snapshot.
#[test]
fn a_primary_does_not_wait_for_the_targets_handler() {
    for seed in 720..726 {
        let mut story = Story::with_a_laggard(profile(seed, &[Handler::BeforeResyncTarget]), &[0, 64]);
        story.start(1);
        story.is_state(0, ConnectionState::WfBitMapS);
        let since = story.world.now;
        for place in 1..10 {
            story.write(0, place * 128, 8);
            story.until_answered();
            story.run_for(5 * SECOND);
            story.expect(story.facts(0).connection == ConnectionState::WfBitMapS, "the handler runs");
        }
        story.expect(story.world.now - since < 50 * SECOND, "no write has waited");
        story.end();
    }
}

/// The Primary is also suspended. It learns that the peer will be the target long before the peer's handler ends.
#[test]
fn a_frozen_primary_does_not_wait_for_the_targets_handler() {
    for seed in 730..736 {
        let mut story = frozen(seed, &[Handler::FencePeer, Handler::BeforeResyncTarget], None);
        let since = story.world.now;
        story.until_answered();
        story.write(0, 640, 8);
        story.until_answered();
        story.expect(story.world.now - since < 30 * SECOND, "they did not wait for a handler");
        story.expect(story.facts(0).connection == ConnectionState::WfBitMapS, "the handler runs");
        story.end();
    }
}

/// The peer answers pings, but its disk hangs on a resync block that an application wants to write.
#[test]
fn a_write_behind_a_resync_waits_for_a_hanging_disk_as_long_as_any_other() {
    for seed in 740..746 {
        let mut story = Story::with_a_laggard(Profile::plain(seed, 16), &[0, 64]);
        story.start(1);
        story.until("a block is on its way", |world| world.tap.sent(0, Word::ResyncDataReply) > 0);
        story.slow_down(1, 100 * SECOND);
        let since = story.world.now;
        story.write(0, 0, 8);
        story.until_answered();
        let seconds = (story.world.now - since) / SECOND;
        story.expect((41..50).contains(&seconds), &format!("timeout times ko-count, not {seconds} s"));
        story.speed_up(1);
        story.end();
    }
}

/// One volume loses its disk and then the peer's, while the other volume is healthy. Its requests wait until the data
/// is back.
#[test]
fn volume_without_data_suspends_io_while_the_other_is_healthy() {
    for seed in (750..768).step_by(3) {
        let mut profile = Profile::plain(seed, 16);
        profile.device_bytes = vec![16 << 20; 2];
        let mut story = Story::serving(profile);
        story.world.open(0, 1);
        story.take_disk(0);
        story.run_for(SECOND);
        story.lose_power(1);
        let under_way = story.write(0, 0, 8);
        story.until_parted(0);
        let later = story.write(0, 64, 8);
        story.run_for(10 * SECOND);
        story.expect(story.world.client.outstanding.len() == 2, "both wait");
        story.start(1);
        story.until_answered();
        story.expect(story.acked(under_way) && story.acked(later), "none has failed");
        story.bring_up(0);
        story.end();
    }
}

/// L2: however the peer goes silent, and for however long, no request waits longer than the timeouts allow.
#[test]
fn requests_wait_for_a_silent_peer_only_until_the_timeouts() {
    for seed in 0..300 {
        let mut story = Story::serving(Profile::calm(seed, 8, true));
        let peer = &story.world.profile.peer;
        let (for_an_answer, for_a_ping) = (peer.timeout * peer.ko_count, peer.ping_interval + peer.ping_timeout);
        story.write(0, 0, 8);
        story.run_for(seed * 37 * MILLISECOND % SECOND);
        let patience = match seed % 5 {
            0 => {
                story.world.nodes[1].stalled_until = u64::MAX / 4;
                for_an_answer
            }
            1 => {
                story.world.pause(1);
                for_an_answer.min(for_a_ping)
            }
            manner => {
                story.world.network.blocked = [manner != 2, manner != 3];
                for_an_answer.min(for_a_ping)
            }
        };
        story.write(0, 64, 8);
        story.world.read(0, 0, (0, 8));
        story.world.flush(0, 0);
        let since = story.world.now;
        story.until_answered();
        // Clocks can be 10% off, and continuing alone needs some metadata writes.
        let (waited, bound) = (story.world.now - since, patience.as_nanos() as u64 * 10 / 9 + SECOND);
        story.expect(waited <= bound, &format!("L2: seed {seed}: a request has waited {waited} ns, beyond {bound}"));
    }
}
