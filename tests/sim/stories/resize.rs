//! Scenarios in which a volume grows, also while nodes die, or shrinks.

use shimai::metadata::layout::Layout;
use shimai::model::state::ConnectionState;
use shimai::replica::event::Command;

use super::Story;
use crate::profile::{MICROSECOND, MILLISECOND, Profile, SECOND};
use crate::world::World;

const MIB: u64 = 1 << 20;
const BEFORE: u64 = 16;
const AFTER: u64 = 40;

fn layout(profile: &Profile, bytes: u64) -> Layout {
    let old = profile.layout(0);
    Layout::compute(old.format, old.placement, bytes, old.max_peers, old.striping).expect("room")
}

fn both_have(world: &World, sectors: u64) -> bool {
    (0..2).all(|node| world.facts(node, 0).is_some_and(|facts| facts.device_sectors == sectors))
}

impl Story {
    fn grow_disks(&mut self) -> u64 {
        (0..2).for_each(|node| self.world.grow_disk(node, 0, AFTER * MIB));
        layout(&self.world.profile, AFTER * MIB).usable_sectors
    }

    fn resize(&mut self, node: usize, sectors: Option<u64>) {
        let command = Command::Resize { volume: 0, sectors, assume_peer_has_space: false, assume_clean: false };
        self.command(node, command);
    }

    /// Waits for the new size, extends the invariants to the whole volume, and writes to the added space.
    fn use_all(&mut self, sectors: u64) {
        self.until("both have it", |world| both_have(world, sectors));
        self.until_in_sync();
        self.world.layouts[0].usable_sectors = sectors;
        for place in [sectors - 8, sectors / 2, layout(&self.world.profile, BEFORE * MIB).usable_sectors - 4] {
            self.write(0, place, 8);
        }
        self.until_answered();
    }

    /// Writes at a position in the original part of the volume, derived from `number`.
    fn write_somewhere(&mut self, number: u64) {
        self.write(0, number * 4099 % 30_000, 1 + number % 24);
    }
}

#[test]
fn a_volume_grows_under_load_and_what_was_added_is_resynced() {
    for seed in 400..416 {
        let mut story = Story::serving(Profile::plain(seed, BEFORE));
        (0..20).for_each(|number| story.write_somewhere(number));
        let sectors = story.grow_disks();
        story.resize((seed / 2 % 2) as usize, None);
        for number in 20..80 {
            story.write_somewhere(number);
            story.run_for(number % 7 * 50 * MICROSECOND);
        }
        story.until_obeyed();
        story.use_all(sectors);
        story.end();
    }
}

/// Either node or both lose power, or the connection is cut, at any step of the resize. Both end with the new size.
#[test]
fn crash_during_resize_loses_nothing_and_ends_with_one_size() {
    let mut sizes = std::collections::BTreeSet::new();
    for seed in 420..500 {
        let mut story = Story::serving(Profile::plain(seed, BEFORE));
        (0..10).for_each(|number| story.write_somewhere(number));
        story.until_answered();
        let sectors = story.grow_disks();
        story.resize((seed / 2 % 2) as usize, None);
        let steps = seed * 7919 % 97;
        for number in 0..steps {
            if number % 8 == 0 {
                story.write_somewhere(number);
            }
            story.run_for(60 * MICROSECOND);
        }
        for _ in 0..5 {
            story.world.on_fork();
        }
        story.check();
        match seed / 4 % 4 {
            0 => story.lose_power(0),
            1 => story.lose_power(1),
            2 => (0..2).for_each(|node| story.lose_power(node)),
            _ => story.world.cut(crate::profile::Fault::Cut),
        }
        story.run_for(SECOND);
        for node in 0..2 {
            if !story.world.is_up(node) {
                story.start(node);
            }
        }
        story.until("whole", World::is_whole);
        sizes.insert([0, 1].map(|node| story.facts(node).device_sectors == sectors));
        let is_primary =
            |world: &World| world.facts(0, 0).is_some_and(|it| it.role == shimai::model::state::Role::Primary);
        if !is_primary(&story.world) {
            story.promote(0, false);
        }
        if !both_have(&story.world, sectors) {
            story.resize(0, None);
            story.until_obeyed();
        }
        story.use_all(sectors);
        story.end();
    }
    assert!(sizes.len() > 1, "it was cut before and after the size was agreed on: {sizes:?}");
}

/// The disks grow while no daemon runs. The nodes find their metadata even if one dies while moving it, and the volume
/// can then grow.
#[test]
fn disks_that_grow_while_the_nodes_are_down_are_found_again() {
    for seed in 500..512 {
        let mut story = Story::serving(Profile::plain(seed, BEFORE));
        (0..10).for_each(|number| story.write_somewhere(number));
        story.until_answered();
        (0..2).for_each(|node| story.lose_power(node));
        story.run_for(SECOND);
        let sectors = story.grow_disks();
        for _ in 0..seed % 3 {
            // The node starts and dies again while it moves its metadata.
            story.world.start(0);
            story.until_device_free(0);
            story.bring_up(0);
            story.run_for(seed % 11 * 200 * MICROSECOND);
            story.lose_power(0);
            story.run_for(100 * MILLISECOND);
        }
        story.start(0);
        story.start(1);
        story.until_in_sync();
        story.promote(0, false);
        if !both_have(&story.world, sectors) {
            // A disk that attaches while the nodes are connected adopts the current size.
            story.resize(0, None);
            story.until_obeyed();
        }
        story.use_all(sectors);
        story.end();
    }
}

#[test]
fn a_volume_shrinks_on_both_nodes() {
    for seed in 520..528 {
        let mut story = Story::serving(Profile::plain(seed, BEFORE));
        (0..10).for_each(|number| story.write_somewhere(number));
        story.until_answered();
        let sectors = 32_000 / 8 * 8;
        story.world.layouts[0].usable_sectors = sectors;
        story.resize((seed / 2 % 2) as usize, Some(sectors));
        story.until("both have it", |world| both_have(world, sectors));
        story.until_obeyed();
        let id = story.write(0, sectors - 8, 8);
        story.until_answered();
        story.expect(story.acked(id), "the last block is there");
        story.expect(story.facts(0).connection == ConnectionState::Connected, "they stay together");
        story.end();
    }
}
