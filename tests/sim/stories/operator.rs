//! Scenarios for operator commands, and the guarantees that hold when they return.

use shimai::model::state::{ConnectionState, DiskState, Role, StateWord};
use shimai::replica::event::Command;
use shimai::wire::packet::{Packet, StateChange};

use super::Story;
use crate::profile::{MILLISECOND, Profile, SECOND};

/// A copy of the disk taken after the command returns may miss writes that are still in flight.
#[test]
fn clear_bitmap_keeps_the_bits_of_writes_in_flight() {
    for seed in 200..204 {
        let mut story = Story::serving(Profile::plain(seed, 16));
        story.write(0, 0, 8);
        story.until_answered();
        story.world.operator.disconnected(0, 0);
        story.command(0, Command::Disconnect { force: false });
        story.is_state(0, ConnectionState::StandAlone);
        story.write(0, 800, 8);
        story.until_answered();
        story.slow_down(0, SECOND);
        story.write(0, 16, 8);
        story.speed_up(0);
        story.command(0, Command::NewCurrentUuid { volume: 0, clear_bitmap: true });
        story.until_obeyed();
        story.expect(!story.world.client.outstanding.is_empty(), "the write is under way");
        story.expect(story.facts(0).dirty == Some(1) && story.is_dirty(0, 2), "only its block counts");
        story.until_answered();
        story.expect(story.facts(0).dirty == Some(1) && story.is_dirty(0, 2), "it still does");
        // The other node does not know this generation as a bitmap base, so a full resync is due.
        story.world.watch.full_sync_was_due[0] = true;
        story.command(0, Command::Connect { discard_my_data: false, without_undo: false });
        story.end();
    }
}

/// Mimics kernel DRBD with fencing, when its operator disconnects it from a Primary.
#[test]
fn a_peer_that_outdates_itself_as_it_leaves_is_gone_at_once() {
    for seed in 210..216 {
        let mut story = Story::serving(Profile::plain(seed, 16));
        story.write(0, 0, 8);
        story.until_answered();
        let before = story.facts(0).current;
        let leaving = StateChange {
            mask: StateWord::default().with_conn(31).with_disk(15),
            value: StateWord::default()
                .with_conn(ConnectionState::Disconnecting.number())
                .with_disk(DiskState::Outdated.number()),
        };
        story.world.slip_in(1, &Packet::ConnectionStateChangeRequest(leaving));
        story.run_for(5 * MILLISECOND);
        let facts = story.facts(0);
        story.expect(!facts.is_connected() && facts.peer_disk == DiskState::Outdated, "it is gone, and old");
        story.expect(facts.current != before, "a new generation has begun");
        // An invariant checks that the generation is durable before the acknowledgement.
        let id = story.write(0, 0, 8);
        story.until_answered();
        story.expect(story.acked(id), "the Primary goes on");
        story.end();
    }
}

/// The power fails as soon as `invalidate` returns, possibly before the bitmap is written.
#[test]
fn completed_invalidate_survives_a_power_loss() {
    for (seed, is_connected) in (320..340).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut story = Story::begin_with(Profile::plain(seed, 16));
        story.until_in_sync();
        if !is_connected {
            story.world.operator.disconnected(1, 0);
            story.command(1, Command::Disconnect { force: false });
            story.is_state(1, ConnectionState::StandAlone);
            story.until_obeyed();
        }
        story.world.oracle.copies[0][1].given_up = true;
        story.world.watch.full_sync_was_due[0] = true;
        story.slow_down(1, SECOND);
        story.command(1, Command::Invalidate { volume: 0 });
        story.until_obeyed();
        (0..2).for_each(|node| story.lose_power(node));
        story.speed_up(1);
        story.world.start(1);
        story.until_device_free(1);
        story.world.attach(1, 0);
        story.until_obeyed();
        let facts = story.facts(1);
        story.expect(facts.disk == DiskState::Inconsistent, "it stays invalid");
        story.expect(facts.dirty == Some(facts.device_sectors.div_ceil(8)), "all of it");
        story.start(0);
        story.world.connect(1);
        story.end();
    }
}

#[test]
fn a_forced_promotion_does_not_count_the_superblocks_of_one_that_has_failed() {
    let mut profile = Profile::plain(1, 2);
    (profile.device_bytes, profile.born_in_sync) = (vec![2 << 20; 2], false);
    let mut story = Story::begin_with(profile);
    story.run_for(SECOND);
    story.command(0, Command::Disconnect { force: true });
    story.run_for(SECOND);
    // The forced generation of the second volume waits behind a slow write of its superblock.
    story.slow_down(0, 10 * SECOND);
    story.world.command(0, Command::NewCurrentUuid { volume: 1, clear_bitmap: false });
    story.speed_up(0);
    story.world.command(0, Command::Primary { force: true });
    story.world.command(0, Command::Detach { volume: 0, force: true });
    story.run_for(SECOND);
    story.world.attach(0, 0);
    story.run_for(SECOND);
    story.expect(story.facts(0).role == Role::Secondary, "the first promotion has failed");
    story.promote(0, true);
    story.run_for(SECOND);
}
