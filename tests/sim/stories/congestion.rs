//! Scenarios with a congested link: the source goes Ahead, and the peer falls Behind and catches up.

use std::time::Duration;

use shimai::model::state::{ConnectionState, DiskState};
use shimai::replica::event::Command;
use shimai::replica::settings::{Congestion, OnCongestion};
use shimai::wire::command::Command as Word;
use shimai::wire::packet::ReplicationProtocol;

use super::Story;
use crate::profile::{Fault, MILLISECOND, Profile, SECOND};
use crate::world::World;

/// Returns a protocol A profile that pulls ahead with more than 64 KiB in flight.
fn profile(seed: u64) -> Profile {
    let mut profile = Profile::plain(seed, 16);
    profile.protocol = ReplicationProtocol::A;
    profile.peer.timeout = Duration::from_secs(60);
    profile.peer.congestion = Congestion { policy: OnCongestion::PullAhead, fill_sectors: 128, extents: 1237 };
    profile
}

/// Returns a scenario in which the first node is Primary and Ahead, and the second is Behind.
fn congested(seed: u64) -> Story {
    let mut story = Story::serving(profile(seed));
    overload(&mut story);
    story
}

/// Holds back barrier acks and writes until the first node is Ahead, then writes some more.
fn overload(story: &mut Story) {
    story.world.tap.held_back = vec![(1, Word::BarrierAck)];
    (0..12).for_each(|number| _ = story.write(0, 512 + number * 32, 32));
    story.is_state(0, ConnectionState::Ahead);
    story.until_answered();
    (0..8).for_each(|number| _ = story.write(0, 4096 + number * 64, 8));
    // Write a partial block, and a block that was in transit earlier.
    story.write(0, 9001, 2);
    story.write(0, 512, 8);
    story.until_answered();
    story.is_state(1, ConnectionState::Behind);
}

fn until_synced(story: &mut Story) {
    let ends = |world: &World| (0..2).all(|node| world.facts(node, 0).is_some_and(|facts| facts.is_in_sync()));
    story.until("caught up", ends);
}

#[test]
fn a_source_pulls_ahead_and_the_target_catches_up() {
    for seed in 400..406 {
        let mut story = congested(seed);
        story.expect(story.facts(1).disk == DiskState::Outdated, "what is behind is old");
        story.run_for(5 * SECOND);
        story.expect(story.facts(0).connection == ConnectionState::Ahead, "nothing is confirmed yet");
        story.world.let_go();
        story.run_for(500 * MILLISECOND);
        story.expect(story.facts(0).connection == ConnectionState::Ahead, "a second has not passed");
        let bitmaps = story.world.tap.sent(0, Word::CompressedBitmap) + story.world.tap.sent(0, Word::Bitmap);
        until_synced(&mut story);
        let exchanged = story.world.tap.sent(0, Word::CompressedBitmap) + story.world.tap.sent(0, Word::Bitmap);
        story.expect(exchanged == bitmaps, "no bitmaps are exchanged");
        story.end();
    }
}

/// The link congests again during the following resync, with resync acks in transit.
#[test]
fn a_source_pulls_ahead_of_a_target_that_catches_up() {
    for seed in 410..418 {
        let mut story = congested(seed);
        story.world.let_go();
        story.world.tap.held_back = vec![(1, Word::ResyncWriteAck)];
        story.is_state(0, ConnectionState::SyncSource);
        story.until("something is served", |world| world.tap.kept() > 0);
        story.world.tap.held_back.push((1, Word::BarrierAck));
        (0..12).for_each(|number| _ = story.write(0, 12_000 + number * 32, 32));
        story.is_state(0, ConnectionState::Ahead);
        (0..8).for_each(|number| _ = story.write(0, 4096 + number * 64, 8));
        story.is_state(1, ConnectionState::Behind);
        story.run_for(SECOND);
        story.world.let_go();
        until_synced(&mut story);
        story.end();
    }
}

/// The source loses power while Ahead, alone or together with its peer.
#[test]
fn writes_acknowledged_while_ahead_survive_source_power_loss() {
    for (seed, both) in [(420, false), (421, false), (422, true), (423, true)] {
        let mut story = congested(seed);
        story.lose_power(0);
        story.world.tap.held_back.clear();
        if both {
            story.lose_power(1);
        } else {
            story.until_parted(1);
        }
        story.run_for(SECOND);
        if both {
            story.start(1);
            story.until_disk(1, DiskState::Outdated);
        }
        story.start(0);
        story.end();
    }
}

/// The target loses power while it is Behind and marking blocks.
#[test]
fn a_target_that_crashes_behind_catches_up() {
    for seed in 430..434 {
        let mut story = congested(seed);
        story.lose_power(1);
        story.world.tap.held_back.clear();
        story.until_parted(0);
        story.write(0, 2000, 8);
        story.until_answered();
        story.start(1);
        story.end();
    }
}

/// The source is demoted while Ahead, and the link is cut. With equal generations, the bitmap would be ignored.
#[test]
fn source_demoted_while_ahead_still_has_the_newer_generation() {
    for seed in 440..444 {
        let mut story = congested(seed);
        story.world.let_go();
        story.world.close_volume(0);
        story.command(0, Command::Secondary);
        story.until_obeyed();
        story.expect(story.facts(0).connection == ConnectionState::Ahead, "still Ahead");
        story.world.cut(Fault::Cut);
        story.until_parted(0);
        story.end();
    }
}

/// The second node's disk detaches while that node is Behind.
#[test]
fn disk_detached_while_behind_resyncs_after_attach() {
    for seed in 450..454 {
        let mut story = congested(seed);
        story.take_disk(1);
        story.world.let_go();
        story.write(0, 2000, 8);
        story.until_answered();
        story.world.attach(1, 0);
        story.end();
    }
}

/// A source does not pull ahead if the protocol version lacks the feature, or the policy is `block`.
#[test]
fn congested_link_stays_connected_without_pull_ahead() {
    for (seed, version, policy) in [(460, 95, OnCongestion::PullAhead), (461, 101, OnCongestion::Block)] {
        let mut profile = profile(seed);
        profile.peer.version_max = version;
        profile.peer.congestion.policy = policy;
        let mut story = Story::serving(profile);
        story.world.tap.held_back = vec![(1, Word::BarrierAck)];
        (0..12).for_each(|number| _ = story.write(0, 512 + number * 32, 32));
        story.run_for(SECOND);
        story.expect(story.facts(0).connection == ConnectionState::Connected, "connected");
        story.world.let_go();
        story.end();
    }
}

#[test]
fn on_congestion_disconnect_drops_a_congested_link() {
    let mut profile = profile(470);
    profile.peer.congestion.policy = OnCongestion::Disconnect;
    let mut story = Story::serving(profile);
    story.world.tap.held_back = vec![(1, Word::BarrierAck)];
    (0..12).for_each(|number| _ = story.write(0, 512 + number * 32, 32));
    story.is_state(0, ConnectionState::StandAlone);
    story.until_answered();
    story.world.tap.held_back.clear();
    story.world.connect(0);
    story.end();
}
