//! A stale disk does not become UpToDate, and the current one comes back, in every order of events.

use bytes::Bytes;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::event::Command;
use shimai_replica::handler::Handler;
use shimai_replica::settings::{Fencing, OnIoError};
use shimai_wire::framing::Features;

use super::Scenario;
use crate::oracle::{SectorValue, decode_sector};
use crate::profile::{Fault, MILLISECOND, Profile, SECOND};
use crate::runner::{Outcome, catch_panic, sample};

const POLICIES: [Fencing; 3] = [Fencing::DontCare, Fencing::ResourceOnly, Fencing::ResourceAndStonith];
const FOREVER: u64 = u64::MAX / 8;

/// A pair in sync that has one write on both disks. Node 0 is Primary.
fn serving(seed: u64, fencing: Fencing) -> Scenario {
    let mut profile = Profile::plain(seed, 16);
    profile.peer.fencing = fencing;
    profile.handlers.insert(Handler::FencePeer, "fence-peer".into());
    (profile.fence_exit, profile.handler_time) = (Some(7), Some(MILLISECOND));
    let mut scenario = Scenario::serving(profile);
    scenario.write_and_flush(0, 0);
    scenario
}

impl Scenario {
    fn write_and_flush(&mut self, node: usize, sector: u64) {
        let id = self.write(node, sector, 8);
        self.until_requests_done();
        self.sim.flush(node, 0);
        self.until_requests_done();
        self.expect(self.acked(id), "the write is acknowledged");
    }

    fn attach_and_wait(&mut self, node: usize) {
        self.until_device_free(node);
        self.sim.attach(node, 0);
        self.run_for(SECOND);
    }

    fn demote_and_wait(&mut self, node: usize) {
        self.sim.demote(node);
        self.until_commands_done();
        self.expect(self.facts(node).role == Role::Secondary, "it is Secondary");
    }

    /// Starts the node's process and connects it without its disk.
    fn start_diskless(&mut self, node: usize) {
        self.sim.start(node);
        self.sim.connect(node);
        self.run_for(2 * SECOND);
    }

    fn expect_promotion_refused(&mut self, node: usize) {
        self.command(node, Command::Primary { force: false });
        self.until_commands_done();
        let facts = self.facts(node);
        self.expect(facts.role == Role::Secondary && facts.disk < DiskState::UpToDate, "the promotion is refused");
    }

    /// Both nodes lose the connection at once, and nothing that was on its way arrives.
    fn break_link(&mut self) {
        self.sim.cut(Fault::Cut);
        self.sim.network.blocked = [true; 2];
        (0..2).for_each(|node| self.until_disconnected(node));
    }

    fn restore_link(&mut self) {
        self.sim.network.blocked = [false; 2];
        self.run_for(30 * SECOND);
    }
}

#[test]
fn after_both_disks_fail_the_current_one_returns_in_either_order() {
    for (seed, fencing) in (700..).zip(POLICIES.repeat(2)) {
        for (first_to_fail, first_to_attach) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let mut scenario = serving(seed, fencing);
            scenario.force_detach(first_to_fail);
            scenario.write_and_flush(0, 64);
            scenario.force_detach(1 - first_to_fail);
            scenario.run_for(SECOND);
            scenario.attach_and_wait(first_to_attach);
            let is_trusted = scenario.facts(first_to_attach).disk == DiskState::UpToDate;
            scenario.expect(is_trusted == (first_to_attach != first_to_fail), "only the newer disk is UpToDate");
            scenario.attach_and_wait(1 - first_to_attach);
            // A Primary refuses its stale disk until the newer one is there.
            scenario.attach_and_wait(first_to_attach);
            scenario.expect(scenario.facts(0).role == Role::Primary, "no demotion is needed");
            scenario.end();
        }
    }
}

#[test]
fn a_stale_disk_beside_a_diskless_peer_is_not_promoted_even_if_that_has_restarted() {
    for (seed, fencing) in (710..).zip(POLICIES) {
        for restarts in [false, true] {
            let mut scenario = serving(seed, fencing);
            scenario.lose_power(1);
            scenario.until_disconnected(0);
            scenario.write_and_flush(0, 64);
            scenario.demote_and_wait(0);
            scenario.force_detach(0);
            if restarts {
                scenario.sim.kill(0, Some(FOREVER));
                scenario.start_diskless(0);
            }
            scenario.start(1);
            scenario.until_connected(1);
            scenario.expect_promotion_refused(1);
            scenario
                .expect(scenario.sim.advice(1)[0].starts_with("shimai attach data/0    (on alice"), "why says attach");
            scenario.attach_and_wait(0);
            scenario.end();
        }
    }
}

#[test]
fn stale_disk_is_not_promoted_beside_a_diskless_peer_that_lost_its_state_directory() {
    for (seed, fencing) in (715..).zip(POLICIES) {
        let mut scenario = serving(seed, fencing);
        scenario.lose_power(1);
        scenario.until_disconnected(0);
        scenario.write_and_flush(0, 64);
        scenario.sim.kill(0, Some(FOREVER));
        scenario.sim.knowledge.lose_state_directory(0);
        scenario.start_diskless(0);
        scenario.start(1);
        scenario.until_connected(1);
        (0..2).for_each(|node| scenario.expect_promotion_refused(node));
        scenario.expect(scenario.sim.advice(1)[0].starts_with("shimai attach data/0    (on alice"), "why says attach");
        scenario.attach_and_wait(0);
        scenario.end();
    }
}

#[test]
fn stale_disk_is_not_promoted_beside_a_diskless_peer_that_could_not_record_its_generation() {
    for (seed, fencing) in (790..).zip(POLICIES) {
        let mut scenario = serving(seed, fencing);
        scenario.sim.store_known_generations(0);
        let last_written = scenario.sim.knowledge.stored[0][0];
        scenario.lose_power(1);
        scenario.until_disconnected(0);
        scenario.write_and_flush(0, 64);
        scenario.sim.kill(0, Some(FOREVER));
        scenario.sim.knowledge.stored[0][0] = last_written;
        scenario.start_diskless(0);
        scenario.start(1);
        scenario.until_connected(1);
        (0..2).for_each(|node| scenario.expect_promotion_refused(node));
        scenario.attach_and_wait(0);
        scenario.end();
    }
}

#[test]
fn the_current_disk_beside_a_diskless_peer_is_promoted_without_force() {
    for (seed, fencing) in (720..).zip(POLICIES) {
        let mut scenario = serving(seed, fencing);
        scenario.force_detach(1);
        scenario.write_and_flush(0, 64);
        (0..2).for_each(|node| scenario.lose_power(node));
        scenario.start_diskless(1);
        scenario.start(0);
        scenario.until_connected(0);
        scenario.run_for(SECOND);
        scenario.promote(0, false);
        scenario.attach_and_wait(1);
        scenario.end();
    }
}

#[test]
fn a_disk_attached_alone_is_outdated_if_the_peer_was_seen_with_newer_data() {
    for (seed, restarts) in [(730, false), (731, true)] {
        let mut scenario = serving(seed, Fencing::DontCare);
        scenario.force_detach(1);
        scenario.write_and_flush(0, 64);
        scenario.lose_power(0);
        scenario.until_disconnected(1);
        if restarts {
            scenario.lose_power(1);
            scenario.start_diskless(1);
        }
        scenario.attach_and_wait(1);
        scenario.expect_promotion_refused(1);
        scenario.start(0);
        scenario.end();
    }
}

#[test]
fn a_diskless_primary_accepts_the_generation_that_its_peer_began_for_it() {
    for (seed, peer_restarts) in [(740, false), (741, true)] {
        let mut scenario = serving(seed, Fencing::DontCare);
        let before = scenario.facts(1).current;
        scenario.sim.network.blocked = [false, true];
        scenario.force_detach(0);
        scenario.run_for(100 * MILLISECOND);
        scenario.expect(scenario.facts(1).current != before, "the peer has begun a generation");
        scenario.break_link();
        if peer_restarts {
            scenario.lose_power(1);
            scenario.start(1);
        }
        scenario.restore_link();
        scenario.write_and_flush(0, 64);
        scenario.attach_and_wait(0);
        scenario.end();
    }
}

#[test]
fn a_diskless_primary_refuses_a_peer_that_was_promoted_meanwhile() {
    let mut scenario = serving(745, Fencing::DontCare);
    scenario.sim.network.blocked = [false, true];
    scenario.force_detach(0);
    scenario.run_for(100 * MILLISECOND);
    scenario.break_link();
    scenario.promote(1, false);
    scenario.write_and_flush(1, 64);
    scenario.demote_and_wait(1);
    scenario.restore_link();
    scenario.expect(
        scenario.facts(0).connection == ConnectionState::StandAlone,
        "the node is StandAlone, since its applications saw other data",
    );
}

/// A diskless Primary loses its link with an unconfirmed write. The peer is promoted and overwrites that block, but keeps its
/// generation, as kernel DRBD does.
pub(crate) fn run_with_promoted_kernel_peer(seed: u64, _verbose: bool) -> Outcome {
    let mut scenario = Scenario::serving(Profile { features: Features::WSAME.0, ..Profile::plain(seed, 16) });
    let panic = catch_panic(|| {
        scenario.force_detach(0);
        scenario.write_and_flush(0, 0);
        scenario.sim.filter.hold_rules.push((1, shimai_wire::command::Command::BarrierAck));
        scenario.write(0, 64, 8);
        scenario.until_requests_done();
        scenario.break_link();
        scenario.sim.filter.hold_rules.clear();
        let generations = scenario.sim.stable_superblock(1, 0).expect("the disk is attached").generations.clone();

        scenario.promote(1, false);
        let newer = scenario.sim.oracle.next_id();
        scenario.write_and_flush(1, 64);
        scenario.demote_and_wait(1);
        scenario.command(1, Command::Detach { volume: 0, force: false });
        scenario.until_disk(1, DiskState::Diskless);
        let mut superblock = (*scenario.sim.stable_superblock(1, 0).expect("the disk was detached cleanly")).clone();
        superblock.generations = generations;
        let offset = scenario.sim.layouts[0].superblock;
        scenario.sim.nodes[1].disks[0].prepare(offset, &Bytes::copy_from_slice(&superblock.encode()));
        scenario.attach_and_wait(1);

        scenario.sim.network.blocked = [false; 2];
        while scenario.facts(0).connection != ConnectionState::StandAlone && !scenario.facts(0).is_connected() {
            scenario.run_for(SECOND);
        }
        scenario.run_for(SECOND);
        let found = decode_sector(64, scenario.sim.nodes[1].disks[0].view.sector(64));
        assert_eq!(found, SectorValue::Write(newer), "the peer's own write was overwritten");

        scenario.demote_and_wait(0);
        scenario.command(0, Command::Connect { discard_my_data: false, without_undo: false });
        scenario.until_connected(0);
        scenario.attach_and_wait(0);
        scenario.until_in_sync();
    });
    Outcome::of(scenario.sim, panic)
}

#[test]
fn diskless_primary_with_unconfirmed_writes_refuses_a_kernel_peer_until_it_is_demoted() {
    let failure = run_with_promoted_kernel_peer(746, false).failure;
    assert!(failure.is_none(), "{failure:?}");
}

#[test]
fn a_primary_that_loses_its_peer_and_then_its_disk_accepts_the_peer_unless_it_has_written() {
    for (seed, writes) in [(750, false), (751, false), (752, true)] {
        let mut scenario = serving(seed, Fencing::DontCare);
        scenario.break_link();
        scenario.run_for(SECOND);
        if writes {
            scenario.write_and_flush(0, 128);
        }
        scenario.force_detach(0);
        scenario.restore_link();
        if writes {
            scenario.expect_promotion_refused(1);
            continue;
        }
        scenario.write_and_flush(0, 64);
        scenario.attach_and_wait(0);
        scenario.end();
    }
}

#[test]
fn a_kept_disk_with_the_only_copy_of_a_write_is_detached_instead_of_becoming_inconsistent() {
    let mut profile = Profile::plain(755, 16);
    profile.volume.on_io_error = OnIoError::PassOn;
    let mut scenario = Scenario::serving(profile);
    scenario.write_and_flush(0, 0);
    // The Primary receives the peer's refusal of a write, but not its new disk state.
    scenario.sim.filter.hold_rules.push((1, shimai_wire::command::Command::State));
    scenario.sim.nodes[1].full = (FOREVER, false);
    let id = scenario.write(0, 64, 8);
    scenario.until_requests_done();
    scenario.expect(scenario.acked(id) && scenario.facts(0).peer_disk == DiskState::UpToDate, "the peer seems good");
    scenario.sim.nodes[0].full = (FOREVER, false);
    scenario.write(0, 128, 8);
    scenario.until_disk(0, DiskState::Diskless);
    scenario.sim.nodes.iter_mut().for_each(|node| node.full = (0, false));
    scenario.sim.release_held();
    scenario.until_requests_done();
    scenario.demote_and_wait(0);
    scenario.attach_and_wait(0);
    scenario.end();
}

#[test]
fn force_is_refused_beside_a_primary_without_a_disk() {
    let mut profile = Profile::plain(760, 16);
    profile.peer.allow_two_primaries = true;
    let mut scenario = Scenario::serving(profile);
    scenario.force_detach(1);
    scenario.write_and_flush(0, 64);
    scenario.force_detach(0);
    scenario.attach_and_wait(1);
    scenario.command(1, Command::Primary { force: true });
    scenario.until_commands_done();
    scenario
        .expect((scenario.facts(1).role, scenario.facts(1).disk) == (Role::Secondary, DiskState::Outdated), "refused");
    scenario.attach_and_wait(0);
    scenario.end();
}

#[test]
fn a_primary_keeps_its_good_disk_if_an_inconsistent_peer_is_lost_during_the_attach() {
    for seed in sample(770..774) {
        let mut scenario = Scenario::with_outdated_peer(Profile::plain(seed, 16), &[0, 64]);
        scenario.command(0, Command::PauseSync { volume: 0 });
        scenario.start(1);
        scenario.until_disk(1, DiskState::Inconsistent);
        scenario.run_for(SECOND);
        scenario.force_detach(0);
        scenario.run_for(SECOND);
        // The peer's generations arrive, and its state does not.
        scenario.sim.filter.hold_rules.push((1, shimai_wire::command::Command::State));
        scenario.attach_and_wait(0);
        scenario.expect(scenario.facts(0).disk == DiskState::Negotiating, "the disks are not compared yet");
        scenario.sim.drop_held();
        scenario.break_link();
        scenario.expect(scenario.facts(0).disk == DiskState::UpToDate, "the disk is back");
        scenario.command(0, Command::ResumeSync { volume: 0 });
        scenario.restore_link();
        scenario.end();
    }
}

#[test]
fn a_shrink_whose_reply_is_lost_is_undone_whatever_happens_to_the_requester() {
    for (seed, event) in (780..).zip(["restart", "promotion", "detach", "nothing"]) {
        let mut scenario = serving(seed, Fencing::DontCare);
        let before = scenario.facts(0).device_sectors;
        let smaller = 16_000;
        scenario.sim.network.blocked = [true, false];
        let sectors = Some(smaller);
        let assume_peer_has_space = false;
        let assume_clean = false;
        scenario.command(1, Command::Resize { volume: 0, sectors, assume_peer_has_space, assume_clean, force: false });
        scenario.run_for(SECOND);
        scenario.expect(scenario.facts(0).device_sectors == smaller, "the Primary has shrunk");
        scenario.sim.invariants.full_sync_was_due[0] = true;
        if event == "promotion" {
            scenario.sim.demote(0);
            scenario.run_for(SECOND);
        }
        scenario.break_link();
        match event {
            "restart" => {
                scenario.lose_power(1);
                scenario.sim.start(1);
                scenario.attach_and_wait(1);
                scenario.sim.connect(1);
            }
            "promotion" => scenario.promote(1, false),
            "detach" => {
                scenario.force_detach(1);
                scenario.attach_and_wait(1);
            }
            _ => {}
        }
        scenario.restore_link();
        scenario.until_in_sync();
        scenario.expect((0..2).all(|node| scenario.facts(node).device_sectors == before), event);
    }
}

#[test]
fn a_completed_shrink_is_not_undone_for_a_new_disk() {
    let mut scenario = serving(790, Fencing::DontCare);
    let sectors = Some(16_000);
    let assume_peer_has_space = false;
    let assume_clean = false;
    scenario.command(1, Command::Resize { volume: 0, sectors, assume_peer_has_space, assume_clean, force: false });
    scenario.run_for(SECOND);
    scenario.sim.layouts[0].usable_sectors = 16_000;
    scenario.lose_power(1);
    scenario.sim.create_metadata(1);
    scenario.start(1);
    scenario.until_in_sync();
    scenario.expect((0..2).all(|node| scenario.facts(node).device_sectors == 16_000), "the size stays");
}

#[test]
fn secondary_whose_activity_log_fails_does_not_confirm_unflushed_writes() {
    let mut scenario = serving(790, Fencing::DontCare);
    scenario.force_detach(0);
    scenario.write_and_flush(0, 0);
    scenario.stall_disk(1, 100 * MILLISECOND);
    let cached = scenario.write(0, 8, 8);
    scenario.run_for(50 * MILLISECOND);
    // This write is in the same epoch, and waits for an activity log update that fails.
    scenario.sim.nodes[1].disks[0].dead = true;
    scenario.stall_disk(1, 100 * MILLISECOND);
    scenario.write(0, 16384, 8);
    scenario.run_for(70 * MILLISECOND);
    scenario.expect(scenario.acked(cached), "the first write is acknowledged");
    // D2 fails the run if this flush succeeds.
    scenario.sim.flush(0, 0);
    scenario.until_requests_done();
    scenario.sim.nodes[1].disks[0].dead = false;
    scenario.resume_disk(1);
    scenario.attach_and_wait(1);
    scenario.attach_and_wait(0);
    scenario.end();
}

/// The Secondary's disk hangs while it begins a generation, so that generation is only in memory when the nodes reconnect.
#[test]
fn diskless_primary_accepts_a_peer_whose_failed_disk_never_stored_its_new_generation() {
    for seed in sample(900..908) {
        let mut scenario = serving(seed, Fencing::DontCare);
        scenario.run_for(10 * SECOND);
        scenario.stall_disk(1, 1000 * SECOND);
        scenario.force_detach(0);
        scenario.run_for(10 * MILLISECOND);
        scenario.command(1, Command::Detach { volume: 0, force: true });
        scenario.until_disk(1, DiskState::Failed);
        scenario.sim.cut(Fault::Cut);
        scenario.until_disconnected(0);
        (0..2).for_each(|node| scenario.until_connected(node));
        scenario.expect(scenario.facts(1).disk == DiskState::Failed, "the disk is not released yet");
        scenario.lose_power(1);
        scenario.resume_disk(1);
        scenario.until_disconnected(0);
        scenario.sim.start(1);
        scenario.attach_and_wait(1);
        scenario.sim.connect(1);
        scenario.until("the Primary uses the peer's disk", |sim| {
            sim.facts(0, 0).is_some_and(|facts| facts.is_connected() && facts.peer_disk == DiskState::UpToDate)
        });
        scenario.write_and_flush(0, 64);
        scenario.attach_and_wait(0);
        scenario.end();
    }
}
