//! Scenarios in which a split brain is resolved and an undo snapshot preserves the discarded data.

use shimai_model::ids::RequestId;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_model::units::{Sector, SectorRange};
use shimai_replica::event::{Command, Event};
use shimai_wire::packet::AfterSplitBrain;

use super::Scenario;
use crate::contents::Contents;
use crate::profile::{Fault, MICROSECOND, MILLISECOND, Profile, SECOND};
use crate::runner::{IS_SAMPLED, sample};

/// The node whose data is discarded.
pub(super) const B: usize = 1;

/// Makes both nodes write overlapping and distinct blocks while disconnected, and leaves `B` Secondary. Also returns
/// the contents of `B`'s disk.
pub(super) fn diverged(seed: u64) -> (Scenario, Contents) {
    diverged_with(Profile::plain(seed, 16))
}

/// Like `diverged`, for every volume of `profile`.
fn diverged_with(profile: Profile) -> (Scenario, Contents) {
    let mut scenario = Scenario::serving(profile);
    let volumes = scenario.sim.volumes();
    let write = |scenario: &mut Scenario, node: usize, sector: u64, sectors: u64| {
        (0..volumes)
            .for_each(|volume| _ = scenario.sim.write(node, volume, (sector * 128, sector * 128 + sectors), false));
    };
    (0..volumes).for_each(|volume| scenario.sim.open(0, volume));
    (0..40).for_each(|sector| write(&mut scenario, 0, sector, 8));
    scenario.until_requests_done();
    scenario.sim.network.blocked = [true; 2];
    scenario.sim.operator.disconnected(B, u64::MAX / 8);
    scenario.command(B, Command::Disconnect { force: true });
    scenario.sim.cut(Fault::Cut);
    (0..2).for_each(|node| scenario.until_disconnected(node));
    (0..12).for_each(|sector| write(&mut scenario, 0, sector, 8));
    scenario.until_requests_done();
    (0..volumes).for_each(|volume| scenario.sim.close_volume(volume));
    scenario.promote(B, false);
    (0..volumes).for_each(|volume| scenario.sim.open(B, volume));
    (8..20).for_each(|sector| write(&mut scenario, B, sector, 16));
    scenario.until_requests_done();
    (0..volumes).for_each(|volume| scenario.sim.close_volume(volume));
    scenario.command(B, Command::Secondary);
    scenario.until_commands_done();
    (0..volumes).for_each(|volume| scenario.sim.open(0, volume));
    let before = scenario.sim.nodes[B].disks[0].view.clone();
    (scenario, before)
}

fn discard_loser(scenario: &mut Scenario) {
    scenario.sim.network.blocked = [false; 2];
    for volume in &mut scenario.sim.oracle.copies {
        volume[B].is_discarded = true;
    }
    scenario.sim.operator.has_discarded_data = true;
    scenario.command(B, Command::Connect { discard_my_data: true, without_undo: false });
    if scenario.facts(0).connection == ConnectionState::StandAlone {
        scenario.command(0, Command::Connect { discard_my_data: false, without_undo: false });
    }
}

/// Reads `B`'s undo image as its export would serve it.
fn image(scenario: &mut Scenario, sectors: u64) -> Vec<u8> {
    scenario.sim.undo_replies.clear();
    for first in (0..sectors).step_by(1000) {
        let range = SectorRange { start: Sector(first), sectors: 1000.min(sectors - first) };
        let id = RequestId(u64::MAX - first);
        scenario.sim.deliver(B, Event::UndoRead { id, volume: 0, range });
    }
    let parts = sectors.div_ceil(1000) as usize;
    scenario.until("the image is read", |sim| sim.undo_replies.len() == parts);
    Vec::from_iter(scenario.sim.undo_replies.values().rev().map(|part| &part[..])).concat()
}

pub(super) fn assert_undo_image(scenario: &mut Scenario, before: &Contents) {
    let sectors = scenario.sim.layouts[0].usable_sectors;
    let found = image(scenario, sectors);
    let expected = before.read(0, sectors);
    let differs = found.chunks(4096).zip(expected.chunks(4096)).position(|(found, expected)| found != expected);
    scenario.expect(differs.is_none() && found.len() == expected.len(), &format!("the image is the same: {differs:?}"));
}

#[test]
fn undo_image_is_unchanged_while_the_winner_keeps_writing() {
    for seed in sample(700..706) {
        let (mut scenario, before) = diverged(seed);
        discard_loser(&mut scenario);
        scenario.until_connected(0);
        // Write during and after the snapshot, to blocks that differ and blocks that did not.
        for round in 0..40 {
            scenario.write(0, (round * 37 % 60) * 128, 24);
            scenario.run_for(5 * MILLISECOND);
        }
        scenario.until_in_sync();
        (0..30).for_each(|sector| _ = scenario.write(0, sector * 512 + 16, 8));
        scenario.until_requests_done();
        scenario.expect(scenario.sim.counts.contains_key("snapshots"), "a snapshot was kept");
        assert_undo_image(&mut scenario, &before);
        scenario.end();
    }
}

#[test]
fn undo_image_survives_a_crash_during_resolution() {
    for seed in sample(710..722) {
        let (mut scenario, before) = diverged(seed);
        discard_loser(&mut scenario);
        // Die before the snapshot is complete, at its sealing, during the resync, or near its end.
        let moment = [1, 3, 6, 10, 20, 60][(seed % 6) as usize];
        scenario.run_for(moment * MILLISECOND);
        if seed % 2 == 0 {
            scenario.lose_power(B);
        } else {
            scenario.sim.kill(B, Some(u64::MAX / 8));
        }
        (30..45).for_each(|sector| _ = scenario.write(0, sector * 128, 8));
        scenario.run_for(SECOND);
        scenario.start(B);
        scenario.run_for(SECOND);
        if scenario.facts(B).connection == ConnectionState::StandAlone
            || scenario.facts(0).connection < ConnectionState::Connected
        {
            // If `--discard-my-data` had not taken effect, it was lost with the process.
            scenario.command(B, Command::Disconnect { force: true });
            scenario.run_for(100 * MILLISECOND);
            discard_loser(&mut scenario);
        }
        scenario.until_in_sync();
        (0..30).for_each(|sector| _ = scenario.write(0, sector * 512 + 16, 8));
        scenario.until_requests_done();
        assert_undo_image(&mut scenario, &before);
        scenario.end();
    }
}

#[test]
fn data_is_not_discarded_without_space_for_the_undo_snapshot() {
    for seed in sample(730..734) {
        let (mut scenario, before) = diverged(seed);
        scenario.sim.nodes[B].stores.capacity_blocks = Some(3);
        discard_loser(&mut scenario);
        scenario.assert_connection(B, ConnectionState::StandAlone);
        scenario.run_for(SECOND);
        let sectors = scenario.sim.layouts[0].usable_sectors;
        scenario.expect(scenario.sim.nodes[B].disks[0].view.read(0, sectors) == before.read(0, sectors), "untouched");
        scenario.expect(scenario.facts(B).disk >= DiskState::Outdated, "the disk is consistent");
        scenario.expect(scenario.sim.nodes[B].stores.stores.is_empty(), "no partial snapshot is left");
        scenario.sim.nodes[B].stores.capacity_blocks = None;
        discard_loser(&mut scenario);
        scenario.until_in_sync();
        assert_undo_image(&mut scenario, &before);
        scenario.end();
    }
}

/// The policy discards `B`'s data, because `B` changed fewer blocks. Each run cuts the connection or kills `B` at
/// another moment, often after `B` has received the winner's bitmap.
#[test]
fn interrupted_automatic_resolution_picks_the_same_winner() {
    for events in sample(0..800) {
        let mut profile = Profile::plain(750 + events / 400, 16);
        profile.peer.after_split_brain[0] = AfterSplitBrain::DiscardLeastChanges;
        let (mut scenario, _) = diverged_with(profile);
        scenario.sim.close_volume(0);
        scenario.command(0, Command::Secondary);
        scenario.until_commands_done();
        scenario.sim.oracle.copies[0][B].is_discarded = true;
        scenario.sim.operator.has_discarded_data = true;
        let winners = scenario.sim.nodes[0].disks[0].view.clone();
        scenario.sim.network.blocked = [false; 2];
        scenario.command(B, Command::Connect { discard_my_data: false, without_undo: false });
        for _ in 0..events % 400 {
            scenario.sim.step(u64::MAX / 8);
        }
        if events % 2 == 0 {
            scenario.sim.cut(Fault::Cut);
        } else {
            scenario.sim.kill(B, Some(u64::MAX / 8));
            scenario.start(B);
            scenario.command(B, Command::Connect { discard_my_data: false, without_undo: false });
        }
        scenario.until_in_sync();
        let sectors = scenario.sim.layouts[0].usable_sectors;
        let found = scenario.sim.nodes[B].disks[0].view.read(0, sectors);
        scenario
            .expect(found == winners.read(0, sectors), &format!("cut off after {events} events, the same node wins"));
        scenario.end();
    }
}

/// There is space for only one volume's snapshot, so neither volume is overwritten.
#[test]
fn two_volumes_are_discarded_together_or_not_at_all() {
    for seed in sample(780..786) {
        let mut profile = Profile::plain(seed, 16);
        profile.device_bytes = vec![16 << 20; 2];
        let (mut scenario, _) = diverged_with(profile);
        let sectors = scenario.sim.layouts[0].usable_sectors;
        let contents =
            |scenario: &Scenario| [0, 1].map(|volume| scenario.sim.nodes[B].disks[volume].view.read(0, sectors));
        let before = contents(&scenario);
        // Each volume needs twelve places of two blocks, and eight more blocks that only the other node wrote.
        scenario.sim.nodes[B].stores.capacity_blocks = Some(40);
        discard_loser(&mut scenario);
        scenario.assert_connection(B, ConnectionState::StandAlone);
        scenario.run_for(SECOND);
        scenario.expect(contents(&scenario) == before, "untouched");
        scenario.sim.nodes[B].stores.capacity_blocks = None;
        discard_loser(&mut scenario);
        scenario.until_in_sync();
        scenario.end();
    }
}

/// An undo snapshot is removed when its retention expires. The expiry of another snapshot number is ignored.
#[test]
fn undo_snapshot_is_removed_when_it_expires() {
    let (mut scenario, _) = diverged(740);
    discard_loser(&mut scenario);
    scenario.until_in_sync();
    let number = |scenario: &Scenario| {
        let process = scenario.sim.nodes[B].process.as_ref().expect("it is up");
        process.resource.snapshot(0).map(|snapshot| snapshot.number)
    };
    scenario.expect(number(&scenario) == Some(1), "the snapshot has number 1");
    scenario.sim.deliver(B, Event::SnapshotExpired { volume: 0, number: 7 });
    scenario.expect(number(&scenario) == Some(1), "another snapshot's expiry does not affect this one");
    scenario.sim.deliver(B, Event::SnapshotExpired { volume: 0, number: 1 });
    scenario.run_for(SECOND);
    scenario.expect(
        number(&scenario).is_none() && scenario.sim.nodes[B].stores.stores.is_empty(),
        "the snapshot is removed",
    );
    scenario.end();
}

/// The snapshot runs out of space just as the power fails. If it is found again after the restart, it must be complete.
#[test]
fn abandoned_undo_snapshot_is_never_recovered_incomplete() {
    let mut found = [0, 0];
    for seed in sample(750..774) {
        let (mut scenario, before) = diverged(seed);
        discard_loser(&mut scenario);
        scenario.until_in_sync();
        scenario.sim.nodes[B].stores.capacity_blocks = Some(0);
        (0..8).for_each(|sector| _ = scenario.write(0, sector * 512 + 16, 8));
        let is_kept = |sim: &crate::simulation::Simulation| {
            let process = sim.nodes[B].process.as_ref().expect("it is up");
            process.resource.snapshot(0).is_some()
        };
        scenario.until("the snapshot is given up", |sim| !is_kept(sim));
        scenario.run_for(seed % 8 * 300 * MICROSECOND);
        scenario.lose_power(B);
        scenario.sim.nodes[B].stores.capacity_blocks = None;
        scenario.run_for(SECOND);
        scenario.start(B);
        scenario.command(B, Command::Connect { discard_my_data: false, without_undo: false });
        scenario.until("attached", |sim| sim.facts(B, 0).is_some_and(|facts| facts.disk > DiskState::Negotiating));
        let again = is_kept(&scenario.sim);
        found[usize::from(again)] += 1;
        if again {
            assert_undo_image(&mut scenario, &before);
        }
        scenario.until_in_sync();
        if again {
            assert_undo_image(&mut scenario, &before);
        }
        scenario.end();
    }
    assert!(IS_SAMPLED || found.iter().all(|count| *count > 0), "both outcomes must occur: {found:?}");
}
