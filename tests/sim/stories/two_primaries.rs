//! Two Primaries that write the same sectors at random.

use std::time::Duration;

use shimai::model::state::{ConnectionState, DiskState, Role};
use shimai::replica::event::Command as Order;
use shimai::wire::command::Command;
use shimai::wire::packet::ReplicationProtocol;

use super::Story;
use crate::oracle::{Seen, look};
use crate::profile::{Fault, MICROSECOND, MILLISECOND, Profile, SECOND};
use crate::rng::Rng;
use crate::world::World;

/// Sectors that both write.
const SHARED: u64 = 40;

/// Sets up two connected Primaries, with the speeds of `profile`.
fn both(profile: Profile) -> Story {
    let mut profile = profile;
    profile.protocol = ReplicationProtocol::C;
    profile.peer.allow_two_primaries = true;
    profile.peer.version_max = 101;
    // So many overlapping writes on a slow disk would exceed a short timeout.
    (profile.peer.timeout, profile.peer.ko_count) = (Duration::from_secs(6), 7);
    let mut story = Story::serving(profile);
    story.command(1, Order::Primary { force: false });
    story.until("two Primaries", is_double);
    story
}

fn is_double(world: &World) -> bool {
    (0..2).all(|node| world.facts(node, 0).is_some_and(|facts| facts.role == Role::Primary))
}

/// Sends a random write, zeroing, read or flush on `node`, within the shared sectors.
fn scribble(story: &mut Story, dice: &mut Rng, node: usize) {
    let sectors = dice.within(1, 20);
    let start = if dice.coin() { dice.below(SHARED - sectors) } else { dice.below(SHARED / 8) * 8 };
    let span = (start, start + sectors);
    match dice.below(12) {
        0 => story.world.flush(node, 0),
        1 => story.world.read(node, 0, span),
        2 => {
            story.world.zero(node, 0, span, dice.coin(), dice.coin());
        }
        _ => {
            story.world.write(node, 0, span, dice.chance(100));
        }
    }
}

fn scribble_for_a_while(story: &mut Story, dice: &mut Rng) {
    for _ in 0..60 {
        let node = dice.below(2) as usize;
        scribble(story, dice, node);
        if dice.chance(300) {
            let pause = dice.spread(1, 4 * MILLISECOND);
            story.run_for(pause);
        }
    }
}

/// Every write gets a reply, the nodes stay connected, and both disks end with the same one of the last writes.
#[test]
fn concurrent_writes_of_two_primaries_leave_identical_disks() {
    let (mut superseded, mut retried) = (0, 0);
    for seed in 0..crate::runner::setting("SHIMAI_SIM_SEEDS").unwrap_or(300) {
        let profile = if seed % 2 == 0 { Profile::plain(seed, 16) } else { Profile::calm(seed, 16, true) };
        let mut story = both(profile);
        let mut dice = Rng::new(seed);
        let sessions = story.world.watch.sessions;
        for _ in 0..3 {
            scribble_for_a_while(&mut story, &mut dice);
            let parted = |world: &World| world.watch.sessions != sessions;
            story.until("all answered, or they have parted", |world| {
                world.client.outstanding.is_empty() || parted(world)
            });
        }
        story.expect(story.world.watch.sessions == sessions, &format!("seed {seed}: they stayed connected"));
        let told = |command| (0..2).map(|node| story.world.tap.sent(node, command)).sum::<u64>();
        superseded += told(Command::Superseded);
        retried += told(Command::RetryWrite);
        story.end();
    }
    println!("{superseded} writes superseded, {retried} sent back");
    assert!(superseded > 100 && retried > 100, "they met: {superseded}, {retried}");
}

/// One Primary is the resync target while both keep writing.
#[test]
fn two_primaries_can_write_to_blocks_being_resynced() {
    for seed in 400..460 {
        let mut profile = Profile::plain(seed, 16);
        profile.peer.allow_two_primaries = true;
        let mut story = Story::with_a_laggard(profile, &[0, 8, 16, 24, 32]);
        story.start(1);
        story.until_connected(1);
        let mut dice = Rng::new(seed);
        story.command(1, Order::Primary { force: false });
        for _ in 0..60 {
            scribble(&mut story, &mut dice, 0);
            if is_double(&story.world) {
                scribble(&mut story, &mut dice, 1);
            }
            let pause = dice.spread(1, 200_000);
            story.run_for(pause);
        }
        story.until_answered();
        story.until_obeyed();
        story.end();
    }
}

/// The second Primary is demoted and promoted again while the first keeps writing.
#[test]
fn one_of_two_primaries_can_be_demoted_under_load() {
    for seed in 500..520 {
        let mut story = both(Profile::plain(seed, 16));
        let mut dice = Rng::new(seed);
        for _ in 0..3 {
            scribble_for_a_while(&mut story, &mut dice);
            story.command(1, Order::Secondary);
            (0..20).for_each(|_| scribble(&mut story, &mut dice, 0));
            story.until_obeyed();
            (0..20).for_each(|_| scribble(&mut story, &mut dice, 0));
            story.command(1, Order::Primary { force: false });
            story.until_obeyed();
            story.until("two Primaries", is_double);
        }
        story.until_answered();
        story.run_for(SECOND);
        story.end();
    }
}

/// The failed disk had the peer's writes in its cache, which only a disconnect can report to the peer. Applications see
/// no errors.
#[test]
fn primary_whose_disk_fails_continues_on_the_other_primarys_disk() {
    let mut rejoined = 0;
    for seed in 0..24 {
        let mut story = both(Profile::plain(seed, 16));
        (0..8).for_each(|place| _ = story.write((place % 2) as usize, place * 128, 8));
        story.run_for(seed * 150 * MICROSECOND);
        story.world.nodes[1].disks[0].dead = true;
        let sessions = story.world.watch.sessions;
        let writes: Vec<u64> = (0..20).map(|place| story.write((place % 2) as usize, place * 128 + 64, 8)).collect();
        story.until_answered();
        story.expect(writes.into_iter().all(|id| story.acked(id)), &format!("seed {seed}: none has failed"));
        rejoined += u64::from(story.world.watch.sessions != sessions);
        story.until_connected(1);
        story.expect(is_double(&story.world), "both are Primary");
        story.world.nodes[1].disks[0].dead = false;
        story.until_device_free(1);
        story.bring_up(1);
        story.end();
    }
    assert!(rejoined > 4, "the connection had to end in some: {rejoined}");
}

/// Neither node learns which write won. Each keeps its own acknowledged write, although the other's had already
/// arrived.
#[test]
fn write_acknowledged_after_disconnect_is_not_overwritten_by_the_peer() {
    for seed in 0..8 {
        let mut story = both(Profile::plain(seed, 16));
        (0..2).for_each(|node| _ = story.write(node, 64, 8));
        story.until_answered();
        withhold_answers(&mut story, &[0, 1]);
        let writes = [0, 1].map(|node| story.write(node, 0, 8));
        story.run_for(10 * MILLISECOND);
        part(&mut story);
        story.until_answered();
        story.run_for(SECOND);
        for (node, write) in writes.into_iter().enumerate() {
            let seen = look(0, story.world.nodes[node].disks[0].view.sector(0));
            story.expect(seen == Seen::Write(write), &format!("seed {seed}: node {node} has its own: {seen:?}"));
        }
    }
}

/// The suspended write waits for the source, which can reconnect only after everything that it sent has been written.
#[test]
fn suspended_write_does_not_block_received_peer_writes() {
    for seed in (0..24).step_by(3) {
        let mut story = with_a_target_that_writes(seed);
        story.write(0, 64, 8);
        story.run_for(10 * MILLISECOND);
        part(&mut story);
        story.until_answered();
        story.command(0, Order::ResumeSync { volume: 0 });
        story.end();
    }
}

#[test]
fn write_resent_after_resume_resolves_a_conflict_with_a_peer_write() {
    for seed in (0..24).step_by(3) {
        let mut story = with_a_target_that_writes(seed);
        part(&mut story);
        withhold_answers(&mut story, &[0]);
        story.until("it is sent again", |world| world.tap.kept() > 0);
        story.write(0, 64, 8);
        story.run_for(10 * MILLISECOND);
        story.world.let_go();
        story.until_answered();
        story.command(0, Order::ResumeSync { volume: 0 });
        story.end();
    }
}

/// Makes the second Primary the target of a paused resync, with an unacknowledged write to sector 64. If `seed` is a
/// multiple of three, it suspends I/O when it loses its source.
fn with_a_target_that_writes(seed: u64) -> Story {
    let mut profile = Profile::plain(seed, 16);
    profile.peer.allow_two_primaries = true;
    let mut story = Story::with_a_laggard(profile, &[1024]);
    story.command(0, Order::PauseSync { volume: 0 });
    story.start(1);
    story.is_state(1, ConnectionState::PausedSyncT);
    story.run_for(SECOND);
    story.promote(1, false);
    story.until_obeyed();
    withhold_answers(&mut story, &[0]);
    story.write(1, 64, 8);
    story.run_for(10 * MILLISECOND);
    story
}

fn withhold_answers(story: &mut Story, nodes: &[usize]) {
    for &node in nodes {
        let answers = [Command::WriteAck, Command::Superseded, Command::RetryWrite];
        story.world.tap.held_back.extend(answers.map(|answer| (node, answer)));
    }
}

/// Cuts the link, dropping the held packets, and waits until both nodes notice.
fn part(story: &mut Story) {
    let sessions = story.world.watch.sessions;
    story.world.drop_kept();
    story.world.cut(Fault::Cut);
    story.until("both have noticed", |world| world.watch.sessions >= sessions + 2);
}

/// The peer's disk got the write, then detached and returned stale. Only then does the local disk fail the write.
#[test]
fn ack_from_a_disk_that_has_since_detached_does_not_complete_a_write() {
    for seed in 0..8 {
        let mut story = both(Profile::plain(seed, 16));
        let writes = stall_while_the_other_disk_goes_and_comes(&mut story, true);
        story.run_for(3 * SECOND);
        let counts = story.facts(1).disk == DiskState::UpToDate;
        story.expect(counts || !writes.iter().any(|&id| story.acked(id)), &format!("seed {seed}: none is answered"));
    }
}

/// The node abandons its attach, and with it the connection. This is not a conflict, so it reconnects.
#[test]
fn primary_reconnects_after_abandoning_the_attach_of_a_stale_disk() {
    let mut story = both(Profile::plain(0, 16));
    stall_while_the_other_disk_goes_and_comes(&mut story, false);
    // Its flush of the first node's writes is still under way when it gives the disk up.
    story.slow_down(1, 2 * SECOND);
    story.world.nodes[0].disks[0].dead = true;
    story.until_parted(1);
    story.until_connected(1);
}

/// Stalls three writes on the first node's disk for a second, while the second node detaches and reattaches. With
/// `fails`, the writes fail.
fn stall_while_the_other_disk_goes_and_comes(story: &mut Story, fails: bool) -> [u64; 3] {
    story.write(0, 64, 8);
    story.until_answered();
    story.run_for(SECOND);
    story.slow_down(0, SECOND);
    story.world.nodes[0].disks[0].dead = fails;
    let writes = [0, 16, 32].map(|place| story.write(0, place, 8));
    story.world.nodes[0].disks[0].dead = false;
    story.run_for(10 * MILLISECOND);
    story.command(1, Order::Detach { volume: 0, force: false });
    story.until_disk(1, DiskState::Diskless);
    story.bring_up(1);
    story.until_disk(1, DiskState::Negotiating);
    writes
}
