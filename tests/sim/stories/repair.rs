//! Online repair of the blocks that a verify found to differ, and disks that go back in time.

use bytes::Bytes;
use shimai::model::state::{ConnectionState, Role};
use shimai::replica::DifferenceRequest;
use shimai::replica::event::Command;
use shimai::wire::packet::ReplicationProtocol;

use super::Story;
use crate::profile::{Fault, MILLISECOND, Profile, SECOND};
use crate::world::World;

/// Damaged blocks: single ones, and a range longer than one run of a repair.
fn damaged() -> impl Iterator<Item = u64> {
    [1, 3, 450].into_iter().chain(100..300)
}

impl Story {
    /// A pair whose first node is Primary, after a verify has found the damage on the disk of `node`.
    fn with_differences(profile: Profile, node: usize) -> Self {
        let mut story = Self::serving(profile);
        // The invariants do not expect a disk to change by itself.
        story.world.watch.void = true;
        for block in damaged() {
            story.world.nodes[node].disks[0].prepare(block * 4096, &Bytes::from(vec![0xee; 512]));
        }
        story.command(0, Command::Verify { volume: 0, start: None, stop: None });
        story.is_state(0, ConnectionState::VerifyS);
        (0..2).for_each(|node| story.is_state(node, ConnectionState::Connected));
        story.expect((0..2).all(|node| damaged().all(|block| story.is_dirty(node, block))), "the damage is marked");
        story
    }

    fn saved_blocks(&self, node: usize) -> Option<u64> {
        let process = self.world.nodes[node].process.as_ref().expect("it is up");
        process.resource.snapshot(0).map(|snapshot| snapshot.saved_blocks)
    }

    /// No block is marked, and the disks are equal and hold every acknowledged write.
    fn end_repaired(mut self) {
        self.until_obeyed();
        self.until_answered();
        self.until_in_sync();
        self.expect((0..2).all(|node| damaged().all(|block| !self.is_dirty(node, block))), "the marks are cleared");
        self.world.watch.void = false;
        self.end();
    }

    /// Takes an image of a node's disk, as a snapshot of its virtual machine would.
    fn take_image(&mut self, node: usize) -> Vec<crate::disk::Disk> {
        let World { nodes, profile, rng, .. } = &mut self.world;
        nodes[node].take_image(profile, &mut rng.disk);
        nodes[node].image.take().expect("just taken")
    }
}

#[test]
fn repair_from_either_node_loses_no_concurrent_write() {
    let protocols = [ReplicationProtocol::A, ReplicationProtocol::B, ReplicationProtocol::C];
    for seed in 0..12 {
        let (target, asker) = ((seed % 2) as usize, (seed / 2 % 2) as usize);
        let mut profile = Profile::plain(seed, 2);
        profile.protocol = protocols[(seed % 3) as usize];
        let mut story = Story::with_differences(profile, target);
        story.world.request_difference(
            asker,
            0,
            DifferenceRequest::Repair { from_peer: asker == target, keeps_undo: false },
        );
        let mut writes = 0;
        while !story.world.operator.is_answered() && writes < 2000 {
            story.write(0, (seed * 131 + writes * 97) % 2500, 1 + writes % 24);
            writes += 1;
            story.run_for(writes % 3 * MILLISECOND / 4);
        }
        story.expect(writes > 3, "the repair has met writes");
        story.expect(story.facts(0).role == Role::Primary, "the Primary stays in service");
        story.end_repaired();
    }
}

#[test]
fn writes_in_flight_do_not_change_the_snapshot_of_a_repair() {
    for seed in 20..28 {
        let mut story = Story::with_differences(Profile::plain(seed, 2), (seed % 2) as usize);
        story.world.request_difference(1, 0, DifferenceRequest::Repair { from_peer: seed % 2 == 1, keeps_undo: true });
        // Each write goes to another block, and to none that is damaged.
        for block in 300..450 {
            story.write(0, block * 8, 8);
            story.run_for(MILLISECOND / 10);
        }
        story.until_obeyed();
        story.until_answered();
        story.world.check_snapshots();
        story.end_repaired();
    }
}

#[test]
fn interrupted_repair_keeps_its_first_snapshot() {
    for seed in 30..38 {
        let mut story = Story::with_differences(Profile::plain(seed, 2), 1);
        story.world.request_difference(1, 0, DifferenceRequest::Repair { from_peer: true, keeps_undo: true });
        story.until("the first block is repaired", |world| {
            world.nodes[1].process.as_ref().is_some_and(|process| !crate::machine::is_dirty(&process.resource, 0, 1))
        });
        story.run_for(seed % 4 * MILLISECOND / 4);
        if seed % 2 == 0 {
            story.world.cut(Fault::Cut);
            story.until_parted(0);
        } else {
            story.lose_power(1);
            story.until_parted(0);
            story.start(1);
        }
        story.until_in_sync();
        let stores: Vec<_> = story.world.nodes[1].stores.stores.keys().copied().collect();
        story.expect(stores == [(0, 1)], "no later snapshot has replaced it");
        story.expect(story.saved_blocks(1) >= Some(damaged().count() as u64), "it has every damaged block");
        story.end_repaired();
    }
}

#[test]
fn repair_without_room_for_the_snapshot_overwrites_nothing() {
    let mut story = Story::with_differences(Profile::plain(50, 2), 0);
    story.world.nodes[0].stores.room = Some(10);
    story.world.request_difference(1, 0, DifferenceRequest::Repair { from_peer: false, keeps_undo: true });
    story.until_obeyed();
    story.expect((0..2).all(|node| damaged().all(|block| story.is_dirty(node, block))), "all blocks are still marked");
    story.world.request_difference(1, 0, DifferenceRequest::Repair { from_peer: false, keeps_undo: false });
    story.end_repaired();
}

#[test]
fn every_resync_of_differing_blocks_saves_them_first() {
    for seed in 60..68 {
        let mut story = Story::with_differences(Profile::plain(seed, 2), 1);
        story.run_for(SECOND);
        match seed % 4 {
            0 => story.world.cut(Fault::Cut),
            1 => story.command(1, Command::Invalidate { volume: 0 }),
            2 => story.command(0, Command::InvalidateRemote { volume: 0 }),
            _ => {
                story.lose_power(1);
                story.until_parted(0);
                story.start(1);
            }
        }
        story.is_state(1, ConnectionState::SyncTarget);
        story.until_in_sync();
        story.expect(story.saved_blocks(1) == Some(damaged().count() as u64), "the overwritten blocks are saved");
        story.end_repaired();
    }
}

#[test]
fn reconnect_after_another_verify_keeps_the_live_snapshot() {
    let mut story = Story::with_differences(Profile::plain(70, 2), 1);
    for round in 0..2 {
        story.run_for(SECOND);
        story.world.cut(Fault::Cut);
        story.is_state(1, ConnectionState::SyncTarget);
        story.until_in_sync();
        if round == 0 {
            story.world.nodes[1].disks[0].prepare(3 * 4096, &Bytes::from(vec![0xee; 512]));
            story.command(0, Command::Verify { volume: 0, start: None, stop: None });
            story.is_state(0, ConnectionState::VerifyS);
            (0..2).for_each(|node| story.is_state(node, ConnectionState::Connected));
        }
    }
    let stores: Vec<_> = story.world.nodes[1].stores.stores.keys().copied().collect();
    story.expect(stores == [(0, 1)], "the first snapshot was not replaced");
    story.expect(story.saved_blocks(1) == Some(damaged().count() as u64), "it still has every block");
    story.end_repaired();
}

#[test]
fn long_outage_after_a_verify_resyncs_with_room_only_for_the_differences() {
    let mut story = Story::with_differences(Profile::plain(71, 2), 1);
    story.run_for(SECOND);
    story.world.nodes[1].stores.room = Some(220);
    story.lose_power(1);
    story.until_parted(0);
    (300..440).for_each(|block| _ = story.write(0, block * 8, 8));
    story.until_answered();
    story.start(1);
    story.end_repaired();
}

/// The generations are equal, and a reverted Primary even looks like one that crashed, which would make it the source.
#[test]
fn reverted_disk_is_fully_resynced_from_the_current_one() {
    for seed in 80..86 {
        let (reverted, is_demoted_first) = ((seed % 2) as usize, seed % 4 == 1);
        let mut story = Story::serving(Profile::plain(seed, 6));
        story.write(0, 0, 8);
        story.until_answered();
        story.run_for(seed % 5 * SECOND);
        let image = story.take_image(reverted);
        story.write(0, 10_000, 64);
        story.until_answered();
        story.run_for(10 * SECOND);
        if is_demoted_first {
            story.world.close_volume(0);
            story.command(0, Command::Secondary);
            story.until_obeyed();
        }
        story.world.watch.void = true;
        story.lose_power(reverted);
        story.world.exchange_disks(reverted, image);
        story.until_parted(1 - reverted);
        story.start(reverted);
        story.is_state(reverted, ConnectionState::SyncTarget);
        story.until_in_sync();
        story.world.watch.void = false;
        story.end();
    }
}
