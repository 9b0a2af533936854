//! Scenarios in which the peers differ in maximum packet size or disk size.

use shimai_metadata::layout::Placement;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_replica::event::Command;
use shimai_wire::command as packet;
use shimai_wire::framing::Features;

use super::Scenario;
use crate::profile::{ExternalMetadata, MILLISECOND, Profile, SECOND};
use crate::runner::sample;
use crate::simulation::Simulation;

/// The write was split before the peer connected, and waits for the activity log until afterwards.
#[test]
fn write_larger_than_a_new_peers_limit_is_not_sent() {
    for (seed, zeroes) in [(260, false), (261, false), (262, true), (263, true)] {
        let mut profile = Profile::plain(seed, 16);
        profile.peer.version_max = 96;
        profile.features = Features::NONE.0;
        let mut scenario = Scenario::with_outdated_peer(profile, &[0]);
        scenario.stall_disk(0, 3 * SECOND);
        match zeroes {
            true => scenario.sim.zero(0, 0, (16384, 16384 + 6144), false, false),
            false => _ = scenario.write(0, 16384, 2048),
        }
        scenario.resume_disk(0);
        scenario.start(1);
        scenario.run_for(2500 * MILLISECOND);
        scenario.expect(
            scenario.facts(0).is_in_sync() && !scenario.sim.client.outstanding.is_empty(),
            "the request is still outstanding",
        );
        let sent = scenario.sim.filter.sent(0, packet::Command::Data);
        scenario.until_requests_done();
        scenario.expect(scenario.sim.filter.sent(0, packet::Command::Data) == sent, "the write is not sent");
        scenario.end();
    }
}

/// The peer supports only discards, which need not read as zeroes if unmapping is forbidden. The zeroes are therefore
/// sent as data.
#[test]
fn zeroes_that_must_not_unmap_go_in_pieces_to_a_peer_that_only_discards() {
    for seed in sample(264..272) {
        let mut profile = Profile::plain(seed, 16);
        profile.features = Features::TRIM.0;
        let mut scenario = Scenario::serving(profile);
        scenario.write(0, 0, 2048);
        (0..4).for_each(|number| scenario.sim.zero(0, 0, (number * 6144, number * 6144 + 6144), false, false));
        scenario.until_requests_done();
        scenario.end();
    }
}

/// Returns a profile in which node `odd` has a new disk of a different size.
fn with_different_disk(seed: u64, starts_in_sync: bool, odd: usize, bytes: u64) -> Profile {
    let mut profile = Profile::plain(seed, 16);
    profile.starts_in_sync = starts_in_sync;
    profile.different_disk = Some((odd, bytes));
    profile.external = Some(ExternalMetadata { device_bytes: 64 * 4096, disks: profile.disks.clone() });
    profile.volume.placement = Placement::FlexibleExternal;
    profile
}

/// Connects the nodes while disk operation number `operation` of one node's attach is in flight. The other node is
/// already attached.
fn attach_during_handshake(profile: Profile, node: usize, operation: u64) -> Scenario {
    let mut sim = Simulation::new(profile, true);
    sim.operator.idle = true;
    (0..2).for_each(|node| sim.start(node));
    let mut scenario = Scenario { sim };
    let is_completed = |sim: &Simulation| sim.operator.has_no_pending_command();
    let begun = |sim: &Simulation| sim.nodes[node].metadata(&sim.profile, 0).begun();
    scenario.sim.attach(1 - node, 0);
    scenario.until("answered", is_completed);
    scenario.sim.attach(node, 0);
    scenario.until("the disk has reached that operation", |sim| begun(sim) >= operation);
    scenario.stall_disk(node, SECOND);
    scenario.until("the next one is under way, or none", |sim| begun(sim) > operation || is_completed(sim));
    scenario.resume_disk(node);
    (0..2).for_each(|node| scenario.sim.connect(node));
    scenario.run_for(500 * MILLISECOND);
    scenario.until("answered", is_completed);
    scenario
}

fn are_connected(sim: &Simulation) -> bool {
    (0..2).all(|node| sim.facts(node, 0).is_some_and(|it| it.is_connected()))
}

fn assert_same_size(scenario: &Scenario) {
    let sectors = scenario.sim.layouts[0].usable_sectors;
    for node in 0..2 {
        let process = scenario.sim.nodes[node].process.as_ref().expect("it is up");
        let facts = process.resource.volume_facts(0);
        let blocks = facts.bitmap.map(shimai_bitmap::Bitmap::blocks);
        let sizes = (facts.device_sectors, blocks);
        scenario.expect(sizes == (sectors, Some(sectors.div_ceil(8))), &format!("node {node} has one size: {sizes:?}"));
        let disk = scenario.sim.nodes[node].metadata(&scenario.sim.profile, 0);
        let superblock = crate::crash_image::superblock(&disk.stable, &scenario.sim.layouts[0], disk.bytes);
        let stored = superblock.map(|it| it.effective_size_sectors);
        scenario.expect(stored == Ok(sectors), &format!("the metadata has the same size: {stored:?}"));
    }
}

fn check_size_agreement(mut scenario: Scenario, starts_in_sync: bool) {
    scenario.until("connected", are_connected);
    if !starts_in_sync {
        scenario.until_disk(0, DiskState::Inconsistent);
        scenario.promote(0, true);
    }
    scenario.until_in_sync();
    if starts_in_sync {
        scenario.promote(0, false);
    }
    assert_same_size(&scenario);
    scenario.write(0, 16, 8);
    scenario.end();
}

#[test]
fn larger_disk_attached_during_connect_adopts_the_device_size() {
    for (operation, starts_in_sync) in (1..5).flat_map(|operation| [(operation, false), (operation, true)]) {
        let profile = with_different_disk(280 + operation, starts_in_sync, 0, 24 << 20);
        let mut scenario = attach_during_handshake(profile, 0, operation);
        scenario.sim.invariants.full_sync_was_due[0] |= starts_in_sync;
        check_size_agreement(scenario, starts_in_sync);
    }
}

/// The disk is too small for the device. It attaches while disconnected, and the nodes agree on a size when they
/// connect.
#[test]
fn smaller_disk_attached_during_connect_is_refused_or_shrinks_the_device() {
    for operation in 1..5 {
        let profile = with_different_disk(290 + operation, false, 0, 12 << 20);
        let mut scenario = attach_during_handshake(profile, 0, operation);
        if scenario.facts(0).disk == DiskState::Diskless {
            scenario.sim.operator.disconnected(0, 0);
            scenario.command(0, Command::Disconnect { force: false });
            scenario.assert_connection(0, ConnectionState::StandAlone);
            scenario.sim.attach(0, 0);
            scenario.until_disk(0, DiskState::Inconsistent);
            scenario.sim.connect(0);
        }
        check_size_agreement(scenario, false);
    }
}

/// The other node's disk is new, and too small for the existing data.
#[test]
fn a_disk_with_data_does_not_shrink_because_a_small_one_connects() {
    for operation in 1..5 {
        let profile = with_different_disk(294 + operation, true, 1, 12 << 20);
        let mut scenario = attach_during_handshake(profile, 0, operation);
        // The refusal is not caused by a split brain.
        scenario.sim.invariants.disturbed = true;
        scenario.run_for(2 * SECOND);
        scenario.expect(
            scenario.facts(0).disk == DiskState::Diskless || !scenario.facts(0).is_connected(),
            "one of the two is refused",
        );
        for node in 0..2 {
            scenario.sim.operator.disconnected(node, u64::MAX);
            scenario.command(node, Command::Disconnect { force: true });
        }
        scenario.assert_connection(0, ConnectionState::StandAlone);
        scenario.sim.attach(0, 0);
        scenario.until_disk(0, DiskState::UpToDate);
        scenario.expect(scenario.facts(0).device_sectors == 32768, "the size is unchanged");
        scenario.promote(0, false);
    }
}
