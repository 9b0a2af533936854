//! Scenarios in which one command on either node resolves a split brain, and the discarded data stays recoverable.

use shimai_model::ids::CommandId;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::event::{Command, Event};

use super::Scenario;
use super::split_brain::{B, assert_undo_image, diverged};
use crate::contents::Contents;
use crate::profile::{MILLISECOND, SECOND};
use crate::runner::sample;

/// The node whose data is kept.
const A: usize = 0;

/// Sets up a split brain that at least one node has detected. Also returns the contents of `B`'s disk.
fn detected_split_brain(seed: u64) -> (Scenario, Contents) {
    let (mut scenario, before) = diverged(seed);
    scenario.sim.network.blocked = [false; 2];
    scenario.sim.close_volume(0);
    scenario.command(B, Command::Connect { discard_my_data: false, without_undo: false });
    if scenario.facts(A).connection == ConnectionState::StandAlone {
        scenario.command(A, Command::Connect { discard_my_data: false, without_undo: false });
    }
    scenario.until("the split brain is found", |sim| {
        let known = |node: usize| sim.nodes[node].process.as_ref().and_then(|process| process.resource.split_brain(0));
        (0..2).any(|node| known(node).is_some() && is_standalone(sim, node))
    });
    (scenario, before)
}

fn is_standalone(sim: &crate::simulation::Simulation, node: usize) -> bool {
    sim.facts(node, 0).is_some_and(|facts| facts.connection == ConnectionState::StandAlone)
}

/// Restarts a node as the daemon would: attaches the disk, then connects.
fn restart_node(scenario: &mut Scenario, node: usize) {
    scenario.sim.start(node);
    scenario.until_device_free(node);
    scenario.sim.attach(node, 0);
    scenario.until("attached", |sim| sim.facts(node, 0).is_some_and(|facts| facts.disk > DiskState::Negotiating));
    scenario.command(node, Command::Connect { discard_my_data: false, without_undo: false });
}

/// Resolves the split brain in favour of `A`, with a command on node `on`.
fn resolve_on(scenario: &mut Scenario, on: usize) -> Option<CommandId> {
    scenario.sim.oracle.copies.iter_mut().for_each(|copies| copies[B].is_discarded = true);
    scenario.sim.operator.has_discarded_data = true;
    scenario.sim.command(on, Command::Resolve { keeps_ours: on == A, without_undo: false })
}

#[test]
fn one_resolve_command_on_either_node_ends_a_split_brain() {
    for seed in sample(800..812) {
        let (mut scenario, before) = detected_split_brain(seed);
        resolve_on(&mut scenario, (seed % 2) as usize);
        // Resolve immediately here. The next loop waits until both nodes have detected the split brain and
        // disconnected.
        scenario.until_commands_done();
        scenario.expect((0..2).all(|node| !is_standalone(&scenario.sim, node)), "the resolution is in progress");
        scenario.sim.open(A, 0);
        (0..20).for_each(|place| _ = scenario.write(A, place * 128 + 16, 8));
        scenario.until_in_sync();
        assert_undo_image(&mut scenario, &before);
        scenario.end();
    }
    for seed in sample(812..818) {
        let (mut scenario, before) = detected_split_brain(seed);
        scenario.run_for(30 * SECOND);
        resolve_on(&mut scenario, (seed % 2) as usize);
        scenario.until_commands_done();
        scenario.until_in_sync();
        assert_undo_image(&mut scenario, &before);
        scenario.end();
    }
}

#[test]
fn split_brain_resolution_completes_after_a_node_dies_midway() {
    for seed in sample(820..850) {
        let (mut scenario, before) = detected_split_brain(seed);
        let on = (seed % 2) as usize;
        let crashes = (seed / 2 % 2) as usize;
        scenario.run_for(SECOND);
        resolve_on(&mut scenario, on);
        let moment = [0, 1, 2, 4, 8, 30, 120, 160][(seed / 4 % 8) as usize];
        scenario.run_for(moment * MILLISECOND);
        if seed % 3 == 0 {
            scenario.lose_power(crashes);
        } else {
            scenario.sim.kill(crashes, Some(u64::MAX / 8));
        }
        scenario.run_for(SECOND);
        restart_node(&mut scenario, crashes);
        scenario.run_for(2 * SECOND);
        if scenario.sim.operator.has_no_pending_command() && !scenario.sim.is_recovered() {
            // The node that got the command has died, or reports that the resolution failed.
            let connected = |node: usize| scenario.facts(node).connection >= ConnectionState::Connected;
            if !connected(A) || !connected(B) {
                scenario.run_for(10 * SECOND);
                if scenario.facts(on).connection < ConnectionState::Connected {
                    resolve_on(&mut scenario, on);
                }
            }
        }
        scenario.until_in_sync();
        assert_undo_image(&mut scenario, &before);
        scenario.end();
    }
}

/// Each node is told to keep its own data, and neither loses any. A second command then resolves the split brain.
#[test]
fn contradicting_operators_lose_nothing() {
    for seed in sample(850..862) {
        let (mut scenario, before) = detected_split_brain(seed);
        if seed % 2 == 0 {
            scenario.run_for(SECOND);
        }
        let gap = seed % 3 * 20 * MILLISECOND;
        scenario.sim.network.blocked = [true; 2];
        scenario.command(A, Command::Resolve { keeps_ours: true, without_undo: false });
        scenario.run_for(gap);
        scenario.command(B, Command::Resolve { keeps_ours: true, without_undo: false });
        scenario.run_for(3 * SECOND);
        scenario.sim.network.blocked = [false; 2];
        scenario.until_commands_done();
        scenario.run_for(2 * SECOND);
        scenario.expect((0..2).all(|node| !scenario.facts(node).is_connected()), "apart");
        let sectors = scenario.sim.layouts[0].usable_sectors;
        scenario.expect(scenario.sim.nodes[B].disks[0].view.read(0, sectors) == before.read(0, sectors), "untouched");
        resolve_on(&mut scenario, (seed % 2) as usize);
        scenario.until_in_sync();
        assert_undo_image(&mut scenario, &before);
        scenario.end();
    }
}

#[test]
fn resolve_does_not_discard_the_data_of_a_primary_in_use() {
    for seed in sample(870..876) {
        let (mut scenario, _) = detected_split_brain(seed);
        scenario.run_for(SECOND);
        scenario.promote(B, true);
        scenario.write(B, 4000, 8);
        scenario.until_requests_done();
        let before = scenario.sim.nodes[B].disks[0].view.clone();
        scenario.command(A, Command::Secondary);
        scenario.until_commands_done();
        scenario.command(A, Command::Resolve { keeps_ours: true, without_undo: false });
        scenario.until_commands_done();
        scenario.run_for(SECOND);
        scenario.expect(
            scenario.facts(B).role == Role::Primary && scenario.facts(B).disk == DiskState::UpToDate,
            "the disk stays UpToDate",
        );
        let sectors = scenario.sim.layouts[0].usable_sectors;
        scenario.expect(scenario.sim.nodes[B].disks[0].view.read(0, sectors) == before.read(0, sectors), "untouched");
        scenario.expect(is_standalone(&scenario.sim, A), "the operator is notified");
        // Once the volume is closed, the same command succeeds.
        scenario.sim.close_volume(0);
        resolve_on(&mut scenario, A);
        scenario.until_commands_done();
        scenario.until_in_sync();
        assert_undo_image(&mut scenario, &before);
        scenario.end();
    }
}

/// The operator abandons the command, so a peer that connects later finds an ordinary unresolved split brain.
#[test]
fn abandoned_resolve_is_not_applied_to_a_peer_that_connects_later() {
    let (mut scenario, _) = detected_split_brain(880);
    scenario.run_for(SECOND);
    scenario.sim.kill(B, Some(u64::MAX / 8));
    let id = scenario.sim.command(A, Command::Resolve { keeps_ours: true, without_undo: false }).expect("it is up");
    scenario.run_for(SECOND);
    scenario.sim.operator.record_result(id, false).expect("the command is outstanding");
    scenario.sim.deliver(A, Event::CommandGivenUp(id));
    let before = scenario.sim.nodes[B].disks[0].view.clone();
    restart_node(&mut scenario, B);
    scenario.run_for(20 * SECOND);
    let sectors = scenario.sim.layouts[0].usable_sectors;
    scenario.expect(scenario.sim.nodes[B].disks[0].view.read(0, sectors) == before.read(0, sectors), "untouched");
    scenario.expect((0..2).any(|node| is_standalone(&scenario.sim, node)), "the split brain remains");
    resolve_on(&mut scenario, B);
    scenario.until_in_sync();
    scenario.end();
}
