//! Scenarios in which a volume grows, also while nodes die, or shrinks.

use shimai_metadata::layout::Layout;
use shimai_model::state::ConnectionState;
use shimai_replica::event::Command;

use super::Scenario;
use crate::profile::{MICROSECOND, MILLISECOND, Profile, SECOND};
use crate::runner::{IS_SAMPLED, sample};
use crate::simulation::Simulation;

const MIB: u64 = 1 << 20;
const BEFORE: u64 = 16;
const AFTER: u64 = 40;

fn layout(profile: &Profile, bytes: u64) -> Layout {
    let old = profile.layout(0);
    Layout::compute(old.format, old.placement, bytes, old.max_peers, old.striping).expect("room")
}

fn both_have(sim: &Simulation, sectors: u64) -> bool {
    (0..2).all(|node| sim.facts(node, 0).is_some_and(|facts| facts.device_sectors == sectors))
}

impl Scenario {
    fn grow_disks(&mut self) -> u64 {
        (0..2).for_each(|node| self.sim.grow_disk(node, 0, AFTER * MIB));
        layout(&self.sim.profile, AFTER * MIB).usable_sectors
    }

    fn resize(&mut self, node: usize, sectors: Option<u64>) {
        let command =
            Command::Resize { volume: 0, sectors, assume_peer_has_space: false, assume_clean: false, force: false };
        self.command(node, command);
    }

    /// Waits for the new size, extends the invariants to the whole volume, and writes to the added space.
    fn use_whole_volume(&mut self, sectors: u64) {
        self.until("both have the new size", |sim| both_have(sim, sectors));
        self.until_in_sync();
        self.sim.layouts[0].usable_sectors = sectors;
        for sector in [sectors - 8, sectors / 2, layout(&self.sim.profile, BEFORE * MIB).usable_sectors - 4] {
            self.write(0, sector, 8);
        }
        self.until_requests_done();
    }

    /// Writes at a position in the original part of the volume, derived from `number`.
    fn write_somewhere(&mut self, number: u64) {
        self.write(0, number * 4099 % 30_000, 1 + number % 24);
    }
}

#[test]
fn a_volume_grows_under_load_and_what_was_added_is_resynced() {
    for seed in sample(400..416) {
        let mut scenario = Scenario::serving(Profile::plain(seed, BEFORE));
        (0..20).for_each(|number| scenario.write_somewhere(number));
        let sectors = scenario.grow_disks();
        scenario.resize((seed / 2 % 2) as usize, None);
        for number in 20..80 {
            scenario.write_somewhere(number);
            scenario.run_for(number % 7 * 50 * MICROSECOND);
        }
        scenario.until_commands_done();
        scenario.use_whole_volume(sectors);
        scenario.end();
    }
}

/// Either node or both lose power, or the connection is cut, at any step of the resize. Both end with the new size.
#[test]
fn crash_during_resize_loses_nothing_and_ends_with_one_size() {
    let mut sizes = std::collections::BTreeSet::new();
    for seed in sample(420..500) {
        let mut scenario = Scenario::serving(Profile::plain(seed, BEFORE));
        (0..10).for_each(|number| scenario.write_somewhere(number));
        scenario.until_requests_done();
        let sectors = scenario.grow_disks();
        scenario.resize((seed / 2 % 2) as usize, None);
        let steps = seed * 7919 % 97;
        for number in 0..steps {
            if number % 8 == 0 {
                scenario.write_somewhere(number);
            }
            scenario.run_for(60 * MICROSECOND);
        }
        for _ in 0..5 {
            scenario.sim.on_fork();
        }
        scenario.check();
        match seed / 4 % 4 {
            0 => scenario.lose_power(0),
            1 => scenario.lose_power(1),
            2 => (0..2).for_each(|node| scenario.lose_power(node)),
            _ => scenario.sim.cut(crate::profile::Fault::Cut),
        }
        scenario.run_for(SECOND);
        for node in 0..2 {
            if !scenario.sim.is_up(node) {
                scenario.start(node);
            }
        }
        scenario.until("whole", Simulation::is_recovered);
        sizes.insert([0, 1].map(|node| scenario.facts(node).device_sectors == sectors));
        let is_primary =
            |sim: &Simulation| sim.facts(0, 0).is_some_and(|it| it.role == shimai_model::state::Role::Primary);
        if !is_primary(&scenario.sim) {
            scenario.promote(0, false);
        }
        if !both_have(&scenario.sim, sectors) {
            scenario.resize(0, None);
            scenario.until_commands_done();
        }
        scenario.use_whole_volume(sectors);
        scenario.end();
    }
    assert!(IS_SAMPLED || sizes.len() > 1, "it was cut before and after the size was agreed on: {sizes:?}");
}

/// The disks grow while no daemon runs. The nodes find their metadata even if one dies while moving it, and the volume
/// can then grow.
#[test]
fn disks_that_grow_while_the_nodes_are_down_are_found_again() {
    for seed in sample(500..512) {
        let mut scenario = Scenario::serving(Profile::plain(seed, BEFORE));
        (0..10).for_each(|number| scenario.write_somewhere(number));
        scenario.until_requests_done();
        (0..2).for_each(|node| scenario.lose_power(node));
        scenario.run_for(SECOND);
        let sectors = scenario.grow_disks();
        for _ in 0..seed % 3 {
            // The node starts and dies again while it moves its metadata.
            scenario.sim.start(0);
            scenario.until_device_free(0);
            scenario.bring_up(0);
            scenario.run_for(seed % 11 * 200 * MICROSECOND);
            scenario.lose_power(0);
            scenario.run_for(100 * MILLISECOND);
        }
        scenario.start(0);
        scenario.start(1);
        scenario.until_in_sync();
        scenario.promote(0, false);
        if !both_have(&scenario.sim, sectors) {
            // A disk that attaches while the nodes are connected adopts the current size.
            scenario.resize(0, None);
            scenario.until_commands_done();
        }
        scenario.use_whole_volume(sectors);
        scenario.end();
    }
}

#[test]
fn a_volume_shrinks_on_both_nodes() {
    for seed in sample(520..528) {
        let mut scenario = Scenario::serving(Profile::plain(seed, BEFORE));
        (0..10).for_each(|number| scenario.write_somewhere(number));
        scenario.until_requests_done();
        let sectors = 32_000 / 8 * 8;
        scenario.sim.layouts[0].usable_sectors = sectors;
        scenario.resize((seed / 2 % 2) as usize, Some(sectors));
        scenario.until("both have the new size", |sim| both_have(sim, sectors));
        scenario.until_commands_done();
        let id = scenario.write(0, sectors - 8, 8);
        scenario.until_requests_done();
        scenario.expect(scenario.acked(id), "the last block is there");
        scenario.expect(scenario.facts(0).connection == ConnectionState::Connected, "the nodes stay connected");
        scenario.end();
    }
}

/// The Primary, or both nodes, lose power at any step of the resize of a created volume, or after it.
#[test]
fn zeroed_growth_keeps_the_peer_up_to_date_and_adds_zeroes_through_any_crash() {
    for seed in sample(600..680) {
        let mut scenario = Scenario::serving(Profile { has_automatic_resync: true, ..Profile::plain(seed, BEFORE) });
        (0..10).for_each(|number| scenario.write_somewhere(number));
        scenario.until_requests_done();
        let old = scenario.facts(0).device_sectors;
        let sectors = scenario.grow_disks();
        scenario.resize(0, None);
        let deadline = scenario.sim.now + SECOND;
        for _ in 0..(seed - 600) * 2 {
            scenario.sim.step(deadline);
            scenario.expect(scenario.facts(1).is_in_sync(), "the peer stays in sync");
        }
        scenario.lose_power(0);
        scenario.until_disconnected(1);
        if seed % 2 == 0 {
            scenario.lose_power(1);
            (0..2).for_each(|node| scenario.start(node));
            scenario.until_in_sync();
            scenario.promote(1, false);
        } else {
            scenario.promote(1, false);
            scenario.start(0);
            scenario.until_in_sync();
        }
        scenario.resize(1, None);
        scenario.until_commands_done();
        scenario.until("both have the new size", |sim| both_have(sim, sectors));
        scenario.until_in_sync();
        for node in 0..2 {
            let added = scenario.sim.nodes[node].disks[0].view.read(old, sectors - old);
            scenario.expect(crate::contents::is_zero(&added), "the added space is all zeroes");
        }
        scenario.sim.layouts[0].usable_sectors = sectors;
        scenario.end();
    }
}
