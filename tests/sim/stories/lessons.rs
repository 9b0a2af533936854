//! Two-node scenarios based on reports of DRBD failures in production.

use shimai::model::state::{ConnectionState, DiskState};
use shimai::replica::event::{Command, Event};
use shimai::wire::command::Command as Word;

use super::Story;
use crate::profile::{Fault, Profile, SECOND};
use crate::world::World;

/// DRBD 9.3.2 and 9.3.3: a diskless Primary kept writing under the generation of an absent disk, which later returned
/// as current. Here both nodes lose power just after the first such write, and the old disk returns first.
#[test]
fn drbd_9_3_3_diskless_uuid() {
    for seed in 900..912 {
        let mut story = Story::serving(Profile::plain(seed, 8));
        story.take_disk(0);
        let id = story.world.write(0, 0, (64, 72), true);
        story.until_answered();
        (0..2).for_each(|node| story.lose_power(node));
        let current = |node| story.world.stable_superblock(node, 0).map(|it| it.generations.current.masked());
        story.expect(story.acked(id) && current(0) != current(1), "the disks are told apart before the answer");
        (0..2).for_each(|node| story.start(node));
        story.is_state(0, ConnectionState::SyncTarget);
        story.end();
    }
}

/// LINSTOR put the same "day 0" generation on every new disk of a volume, so a re-created disk appeared UpToDate.
/// shimai skips the initial resync with a fresh random generation, which new metadata never has.
#[test]
fn day0_uuid_reprovision() {
    for seed in 912..920 {
        let mut story = Story::begin_with(Profile { born_in_sync: false, ..Profile::plain(seed, 4) });
        let is_ready =
            |world: &World, node| world.facts(node, 0).is_some_and(|it| it.peer_disk == DiskState::Inconsistent);
        story.until("both blank", |world| (0..2).all(|node| is_ready(world, node)));
        story.command(0, Command::NewCurrentUuid { volume: 0, clear_bitmap: true });
        story.until_in_sync();
        story.promote(0, false);
        story.write(0, 64, 8);
        story.until_answered();
        story.until_in_sync();
        // The Primary was the last node that could have started a new generation for the replaced disk.
        story.lose_power(0);
        story.world.exchange_disks(1, crate::host::Node::disks(&story.world.profile, 1, false));
        (0..2).for_each(|node| story.start(node));
        story.is_state(1, ConnectionState::SyncTarget);
        let blocks = story.world.layouts[0].usable_sectors.div_ceil(8);
        story.expect(story.facts(1).dirty == Some(blocks), "it gets every block");
        story.end();
    }
}

/// DRBD issue 40: a target stayed paused forever, waiting for a peer that had lost its disk. Here the source's resync
/// waits for another resync, and its disk detaches and reattaches meanwhile.
#[test]
fn drbd_40_connection_dependency() {
    for seed in 920..928 {
        let mut story = Story::with_a_laggard(Profile::plain(seed, 8), &[0, 800, 8000]);
        story.world.close_volume(0);
        story.command(0, Command::Secondary);
        story.until_obeyed();
        story.world.deliver(0, Event::ResyncOrder { volume: 0, held: true });
        story.start(1);
        story.is_state(1, ConnectionState::PausedSyncT);
        story.take_disk(0);
        story.run_for(SECOND);
        story.world.deliver(0, Event::ResyncOrder { volume: 0, held: false });
        story.world.attach(0, 0);
        story.end();
    }
}

/// DRBD issue 143: a node missed the end of a resync and was then Outdated. It was chosen as the source and refused, so
/// the nodes reconnected thirteen times a second.
#[test]
fn drbd_143_missed_finish() {
    for seed in 928..936 {
        let mut story = Story::with_a_laggard(Profile::plain(seed, 8), &[0, 800]);
        story.world.close_volume(0);
        story.command(0, Command::Secondary);
        story.start(1);
        story.is_state(1, ConnectionState::SyncTarget);
        story.until_disk(1, DiskState::UpToDate);
        story.expect(story.facts(0).connection == ConnectionState::SyncSource, "the source has not heard of the end");
        story.world.network.blocked = [true; 2];
        story.world.cut(Fault::Cut);
        story.until_parted(0);
        story.command(0, Command::Outdate { volume: 0 });
        story.until_disk(0, DiskState::Outdated);
        let handshakes = |story: &Story| story.world.tap.sent(0, Word::Protocol);
        let before = handshakes(&story);
        story.world.network.blocked = [false; 2];
        story.until_in_sync();
        story.expect(handshakes(&story) == before + 1, "one handshake settles it");
        story.end();
    }
}
