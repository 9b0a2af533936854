//! Scenarios in which a split brain is resolved and an undo snapshot preserves the discarded data.

use shimai::model::ids::RequestId;
use shimai::model::state::{ConnectionState, DiskState};
use shimai::model::units::{Sector, SectorRange};
use shimai::replica::event::{Command, Event};
use shimai::wire::packet::AfterSplitBrain;

use super::Story;
use crate::contents::Contents;
use crate::profile::{Fault, MICROSECOND, MILLISECOND, Profile, SECOND};

/// The node whose data is discarded.
pub(super) const B: usize = 1;

/// Makes both nodes write overlapping and distinct blocks while disconnected, and leaves `B` Secondary. Also returns
/// the contents of `B`'s disk.
pub(super) fn diverged(seed: u64) -> (Story, Contents) {
    diverged_with(Profile::plain(seed, 16))
}

/// Like `diverged`, for every volume of `profile`.
fn diverged_with(profile: Profile) -> (Story, Contents) {
    let mut story = Story::serving(profile);
    let volumes = story.world.volumes();
    let write = |story: &mut Story, node: usize, place: u64, sectors: u64| {
        (0..volumes)
            .for_each(|volume| _ = story.world.write(node, volume, (place * 128, place * 128 + sectors), false));
    };
    (0..volumes).for_each(|volume| story.world.open(0, volume));
    (0..40).for_each(|place| write(&mut story, 0, place, 8));
    story.until_answered();
    story.world.network.blocked = [true; 2];
    story.world.operator.disconnected(B, u64::MAX / 8);
    story.command(B, Command::Disconnect { force: true });
    story.world.cut(Fault::Cut);
    (0..2).for_each(|node| story.until_parted(node));
    (0..12).for_each(|place| write(&mut story, 0, place, 8));
    story.until_answered();
    (0..volumes).for_each(|volume| story.world.close_volume(volume));
    story.promote(B, false);
    (0..volumes).for_each(|volume| story.world.open(B, volume));
    (8..20).for_each(|place| write(&mut story, B, place, 16));
    story.until_answered();
    (0..volumes).for_each(|volume| story.world.close_volume(volume));
    story.command(B, Command::Secondary);
    story.until_obeyed();
    (0..volumes).for_each(|volume| story.world.open(0, volume));
    let before = story.world.nodes[B].disks[0].view.clone();
    (story, before)
}

fn give_up(story: &mut Story) {
    story.world.network.blocked = [false; 2];
    for volume in &mut story.world.oracle.copies {
        volume[B].given_up = true;
    }
    story.world.operator.gave_up_data = true;
    story.command(B, Command::Connect { discard_my_data: true, without_undo: false });
    if story.facts(0).connection == ConnectionState::StandAlone {
        story.command(0, Command::Connect { discard_my_data: false, without_undo: false });
    }
}

/// Reads `B`'s undo image as its export would serve it.
fn image(story: &mut Story, sectors: u64) -> Vec<u8> {
    story.world.undo_replies.clear();
    for first in (0..sectors).step_by(1000) {
        let range = SectorRange { start: Sector(first), sectors: 1000.min(sectors - first) };
        let id = RequestId(u64::MAX - first);
        story.world.deliver(B, Event::UndoRead { id, volume: 0, range });
    }
    let parts = sectors.div_ceil(1000) as usize;
    story.until("the image is read", |world| world.undo_replies.len() == parts);
    story.world.undo_replies.values().rev().flatten().copied().collect()
}

pub(super) fn is_same(story: &mut Story, before: &Contents) {
    let sectors = story.world.layouts[0].usable_sectors;
    let found = image(story, sectors);
    let expected = before.read(0, sectors);
    let differs = found.chunks(4096).zip(expected.chunks(4096)).position(|(found, expected)| found != expected);
    story.expect(differs.is_none() && found.len() == expected.len(), &format!("the image is the same: {differs:?}"));
}

#[test]
fn undo_image_is_unchanged_while_the_winner_keeps_writing() {
    for seed in 700..706 {
        let (mut story, before) = diverged(seed);
        give_up(&mut story);
        story.until_connected(0);
        // Write during and after the snapshot, to blocks that differ and blocks that did not.
        for round in 0..40 {
            story.write(0, (round * 37 % 60) * 128, 24);
            story.run_for(5 * MILLISECOND);
        }
        story.until_in_sync();
        (0..30).for_each(|place| _ = story.write(0, place * 512 + 16, 8));
        story.until_answered();
        story.expect(story.world.counts.contains_key("snapshots"), "something was kept");
        is_same(&mut story, &before);
        story.end();
    }
}

#[test]
fn undo_image_survives_a_crash_during_resolution() {
    for seed in 710..722 {
        let (mut story, before) = diverged(seed);
        give_up(&mut story);
        // Die before the snapshot is complete, at its sealing, during the resync, or near its end.
        let moment = [1, 3, 6, 10, 20, 60][(seed % 6) as usize];
        story.run_for(moment * MILLISECOND);
        if seed % 2 == 0 {
            story.lose_power(B);
        } else {
            story.world.kill(B, Some(u64::MAX / 8));
        }
        (30..45).for_each(|place| _ = story.write(0, place * 128, 8));
        story.run_for(SECOND);
        story.start(B);
        story.run_for(SECOND);
        if story.facts(B).connection == ConnectionState::StandAlone
            || story.facts(0).connection < ConnectionState::Connected
        {
            // If `--discard-my-data` had not taken effect, it was lost with the process.
            story.command(B, Command::Disconnect { force: true });
            story.run_for(100 * MILLISECOND);
            give_up(&mut story);
        }
        story.until_in_sync();
        (0..30).for_each(|place| _ = story.write(0, place * 512 + 16, 8));
        story.until_answered();
        is_same(&mut story, &before);
        story.end();
    }
}

#[test]
fn data_is_not_discarded_without_space_for_the_undo_snapshot() {
    for seed in 730..734 {
        let (mut story, before) = diverged(seed);
        story.world.nodes[B].stores.room = Some(3);
        give_up(&mut story);
        story.is_state(B, ConnectionState::StandAlone);
        story.run_for(SECOND);
        let sectors = story.world.layouts[0].usable_sectors;
        story.expect(story.world.nodes[B].disks[0].view.read(0, sectors) == before.read(0, sectors), "untouched");
        story.expect(story.facts(B).disk >= DiskState::Outdated, "and whole");
        story.expect(story.world.nodes[B].stores.stores.is_empty(), "nothing half is left");
        story.world.nodes[B].stores.room = None;
        give_up(&mut story);
        story.until_in_sync();
        is_same(&mut story, &before);
        story.end();
    }
}

/// The policy discards `B`'s data, because `B` changed fewer blocks. Each run cuts the connection or kills `B` at
/// another moment, often after `B` has received the winner's bitmap.
#[test]
fn interrupted_automatic_resolution_picks_the_same_winner() {
    for events in 0..800 {
        let mut profile = Profile::plain(750 + events / 400, 16);
        profile.peer.after_split_brain[0] = AfterSplitBrain::DiscardLeastChanges;
        let (mut story, _) = diverged_with(profile);
        story.world.close_volume(0);
        story.command(0, Command::Secondary);
        story.until_obeyed();
        story.world.oracle.copies[0][B].given_up = true;
        story.world.operator.gave_up_data = true;
        let winners = story.world.nodes[0].disks[0].view.clone();
        story.world.network.blocked = [false; 2];
        story.command(B, Command::Connect { discard_my_data: false, without_undo: false });
        for _ in 0..events % 400 {
            story.world.step(u64::MAX / 8);
        }
        if events % 2 == 0 {
            story.world.cut(Fault::Cut);
        } else {
            story.world.kill(B, Some(u64::MAX / 8));
            story.start(B);
            story.command(B, Command::Connect { discard_my_data: false, without_undo: false });
        }
        story.until_in_sync();
        let sectors = story.world.layouts[0].usable_sectors;
        let found = story.world.nodes[B].disks[0].view.read(0, sectors);
        story.expect(found == winners.read(0, sectors), &format!("cut off after {events} events, the same node wins"));
        story.end();
    }
}

/// There is space for only one volume's snapshot, so neither volume is overwritten.
#[test]
fn two_volumes_are_discarded_together_or_not_at_all() {
    for seed in 780..786 {
        let mut profile = Profile::plain(seed, 16);
        profile.device_bytes = vec![16 << 20; 2];
        let (mut story, _) = diverged_with(profile);
        let sectors = story.world.layouts[0].usable_sectors;
        let contents = |story: &Story| [0, 1].map(|volume| story.world.nodes[B].disks[volume].view.read(0, sectors));
        let before = contents(&story);
        // Each volume needs twelve places of two blocks, and eight more blocks that only the other node wrote.
        story.world.nodes[B].stores.room = Some(40);
        give_up(&mut story);
        story.is_state(B, ConnectionState::StandAlone);
        story.run_for(SECOND);
        story.expect(contents(&story) == before, "untouched");
        story.world.nodes[B].stores.room = None;
        give_up(&mut story);
        story.until_in_sync();
        story.end();
    }
}

/// An undo snapshot is removed when its retention expires. The expiry of another snapshot number is ignored.
#[test]
fn undo_snapshot_is_removed_when_it_expires() {
    let (mut story, _) = diverged(740);
    give_up(&mut story);
    story.until_in_sync();
    let number = |story: &Story| {
        let process = story.world.nodes[B].process.as_ref().expect("it is up");
        process.resource.snapshot(0).map(|snapshot| snapshot.number)
    };
    story.expect(number(&story) == Some(1), "the first");
    story.world.deliver(B, Event::SnapshotExpired { volume: 0, number: 7 });
    story.expect(number(&story) == Some(1), "another one's age is nothing to it");
    story.world.deliver(B, Event::SnapshotExpired { volume: 0, number: 1 });
    story.run_for(SECOND);
    story.expect(number(&story).is_none() && story.world.nodes[B].stores.stores.is_empty(), "it is gone");
    story.end();
}

/// The snapshot runs out of space just as the power fails. If it is found again after the restart, it must be complete.
#[test]
fn abandoned_undo_snapshot_is_never_recovered_incomplete() {
    let mut found = [0, 0];
    for seed in 750..774 {
        let (mut story, before) = diverged(seed);
        give_up(&mut story);
        story.until_in_sync();
        story.world.nodes[B].stores.room = Some(0);
        (0..8).for_each(|place| _ = story.write(0, place * 512 + 16, 8));
        let is_kept = |world: &crate::world::World| {
            let process = world.nodes[B].process.as_ref().expect("it is up");
            process.resource.snapshot(0).is_some()
        };
        story.until("given up", |world| !is_kept(world));
        story.run_for(seed % 8 * 300 * MICROSECOND);
        story.lose_power(B);
        story.world.nodes[B].stores.room = None;
        story.run_for(SECOND);
        story.start(B);
        story.command(B, Command::Connect { discard_my_data: false, without_undo: false });
        story.until("attached", |world| world.facts(B, 0).is_some_and(|facts| facts.disk > DiskState::Negotiating));
        let again = is_kept(&story.world);
        found[usize::from(again)] += 1;
        if again {
            is_same(&mut story, &before);
        }
        story.until_in_sync();
        if again {
            is_same(&mut story, &before);
        }
        story.end();
    }
    assert!(found.iter().all(|count| *count > 0), "both came to be: {found:?}");
}
