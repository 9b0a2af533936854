//! Scenarios in which one command on either node resolves a split brain, and the discarded data stays recoverable.

use shimai::model::ids::CommandId;
use shimai::model::state::{ConnectionState, DiskState, Role};
use shimai::replica::event::{Command, Event};

use super::Story;
use super::split_brain::{B, diverged, is_same};
use crate::contents::Contents;
use crate::profile::{MILLISECOND, SECOND};

/// The node whose data is kept.
const A: usize = 0;

/// Sets up a split brain that at least one node has detected. Also returns the contents of `B`'s disk.
fn met(seed: u64) -> (Story, Contents) {
    let (mut story, before) = diverged(seed);
    story.world.network.blocked = [false; 2];
    story.world.close_volume(0);
    story.command(B, Command::Connect { discard_my_data: false, without_undo: false });
    if story.facts(A).connection == ConnectionState::StandAlone {
        story.command(A, Command::Connect { discard_my_data: false, without_undo: false });
    }
    story.until("the split brain is found", |world| {
        let known =
            |node: usize| world.nodes[node].process.as_ref().and_then(|process| process.resource.split_brain(0));
        (0..2).any(|node| known(node).is_some() && is_alone(world, node))
    });
    (story, before)
}

fn is_alone(world: &crate::world::World, node: usize) -> bool {
    world.facts(node, 0).is_some_and(|facts| facts.connection == ConnectionState::StandAlone)
}

/// Restarts a node as the daemon would: attaches the disk, then connects.
fn come_back(story: &mut Story, node: usize) {
    story.world.start(node);
    story.until_device_free(node);
    story.world.attach(node, 0);
    story.until("attached", |world| world.facts(node, 0).is_some_and(|facts| facts.disk > DiskState::Negotiating));
    story.command(node, Command::Connect { discard_my_data: false, without_undo: false });
}

/// Resolves the split brain in favour of `A`, with a command on node `on`.
fn decide(story: &mut Story, on: usize) -> Option<CommandId> {
    story.world.oracle.copies.iter_mut().for_each(|copies| copies[B].given_up = true);
    story.world.operator.gave_up_data = true;
    story.world.command(on, Command::Resolve { keeps_ours: on == A, without_undo: false })
}

#[test]
fn one_resolve_command_on_either_node_ends_a_split_brain() {
    for seed in 800..812 {
        let (mut story, before) = met(seed);
        decide(&mut story, (seed % 2) as usize);
        // Resolve immediately here. The next loop waits until both nodes have detected the split brain and
        // disconnected.
        story.until_obeyed();
        story.expect((0..2).all(|node| !is_alone(&story.world, node)), "it is under way");
        story.world.open(A, 0);
        (0..20).for_each(|place| _ = story.write(A, place * 128 + 16, 8));
        story.until_in_sync();
        is_same(&mut story, &before);
        story.end();
    }
    for seed in 812..818 {
        let (mut story, before) = met(seed);
        story.run_for(30 * SECOND);
        decide(&mut story, (seed % 2) as usize);
        story.until_obeyed();
        story.until_in_sync();
        is_same(&mut story, &before);
        story.end();
    }
}

#[test]
fn split_brain_resolution_completes_after_a_node_dies_midway() {
    for seed in 820..850 {
        let (mut story, before) = met(seed);
        let (on, dies) = ((seed % 2) as usize, (seed / 2 % 2) as usize);
        story.run_for(SECOND);
        decide(&mut story, on);
        let moment = [0, 1, 2, 4, 8, 30, 120, 160][(seed / 4 % 8) as usize];
        story.run_for(moment * MILLISECOND);
        if seed % 3 == 0 {
            story.lose_power(dies);
        } else {
            story.world.kill(dies, Some(u64::MAX / 8));
        }
        story.run_for(SECOND);
        come_back(&mut story, dies);
        story.run_for(2 * SECOND);
        if story.world.operator.is_answered() && !story.world.is_whole() {
            // The node that got the command has died, or reports that the resolution failed.
            let connected = |node: usize| story.facts(node).connection >= ConnectionState::Connected;
            if !connected(A) || !connected(B) {
                story.run_for(10 * SECOND);
                if story.facts(on).connection < ConnectionState::Connected {
                    decide(&mut story, on);
                }
            }
        }
        story.until_in_sync();
        is_same(&mut story, &before);
        story.end();
    }
}

/// Each node is told to keep its own data, and neither loses any. A second command then resolves the split brain.
#[test]
fn contradicting_operators_lose_nothing() {
    for seed in 850..862 {
        let (mut story, before) = met(seed);
        if seed % 2 == 0 {
            story.run_for(SECOND);
        }
        let gap = seed % 3 * 20 * MILLISECOND;
        story.world.network.blocked = [true; 2];
        story.command(A, Command::Resolve { keeps_ours: true, without_undo: false });
        story.run_for(gap);
        story.command(B, Command::Resolve { keeps_ours: true, without_undo: false });
        story.run_for(3 * SECOND);
        story.world.network.blocked = [false; 2];
        story.until_obeyed();
        story.run_for(2 * SECOND);
        story.expect((0..2).all(|node| !story.facts(node).is_connected()), "apart");
        let sectors = story.world.layouts[0].usable_sectors;
        story.expect(story.world.nodes[B].disks[0].view.read(0, sectors) == before.read(0, sectors), "untouched");
        decide(&mut story, (seed % 2) as usize);
        story.until_in_sync();
        is_same(&mut story, &before);
        story.end();
    }
}

#[test]
fn resolve_does_not_discard_the_data_of_a_primary_in_use() {
    for seed in 870..876 {
        let (mut story, _) = met(seed);
        story.run_for(SECOND);
        story.promote(B, true);
        story.write(B, 4000, 8);
        story.until_answered();
        let before = story.world.nodes[B].disks[0].view.clone();
        story.command(A, Command::Secondary);
        story.until_obeyed();
        story.command(A, Command::Resolve { keeps_ours: true, without_undo: false });
        story.until_obeyed();
        story.run_for(SECOND);
        story.expect(story.facts(B).role == Role::Primary && story.facts(B).disk == DiskState::UpToDate, "it goes on");
        let sectors = story.world.layouts[0].usable_sectors;
        story.expect(story.world.nodes[B].disks[0].view.read(0, sectors) == before.read(0, sectors), "untouched");
        story.expect(is_alone(&story.world, A), "and the operator has been told");
        // Once the volume is closed, the same command succeeds.
        story.world.close_volume(0);
        decide(&mut story, A);
        story.until_obeyed();
        story.until_in_sync();
        is_same(&mut story, &before);
        story.end();
    }
}

/// The operator abandons the command, so a peer that connects later finds an ordinary unresolved split brain.
#[test]
fn abandoned_resolve_is_not_applied_to_a_peer_that_connects_later() {
    let (mut story, _) = met(880);
    story.run_for(SECOND);
    story.world.kill(B, Some(u64::MAX / 8));
    let id = story.world.command(A, Command::Resolve { keeps_ours: true, without_undo: false }).expect("it is up");
    story.run_for(SECOND);
    story.world.operator.answered(id, false).expect("it waits");
    story.world.deliver(A, Event::CommandGivenUp(id));
    let before = story.world.nodes[B].disks[0].view.clone();
    come_back(&mut story, B);
    story.run_for(20 * SECOND);
    let sectors = story.world.layouts[0].usable_sectors;
    story.expect(story.world.nodes[B].disks[0].view.read(0, sectors) == before.read(0, sectors), "untouched");
    story.expect((0..2).any(|node| is_alone(&story.world, node)), "split as before");
    decide(&mut story, B);
    story.until_in_sync();
    story.end();
}
