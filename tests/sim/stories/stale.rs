//! A stale disk does not become UpToDate, and the current one comes back, in every order of events.

use shimai::model::state::{ConnectionState, DiskState, Role};
use shimai::replica::event::Command;
use shimai::replica::handler::Handler;
use shimai::replica::settings::{Fencing, OnIoError};

use super::Story;
use crate::profile::{Fault, MILLISECOND, Profile, SECOND};

const POLICIES: [Fencing; 3] = [Fencing::DontCare, Fencing::ResourceOnly, Fencing::ResourceAndStonith];
const FOREVER: u64 = u64::MAX / 8;

/// A pair in sync that has one write on both disks. Node 0 is Primary.
fn serving(seed: u64, fencing: Fencing) -> Story {
    let mut profile = Profile::plain(seed, 16);
    profile.peer.fencing = fencing;
    profile.handlers.insert(Handler::FencePeer, "fence-peer".into());
    (profile.fence_exit, profile.handler_time) = (Some(7), Some(MILLISECOND));
    let mut story = Story::serving(profile);
    story.write_and_flush(0, 0);
    story
}

impl Story {
    fn write_and_flush(&mut self, node: usize, place: u64) {
        let id = self.write(node, place, 8);
        self.until_answered();
        self.world.flush(node, 0);
        self.until_answered();
        self.expect(self.acked(id), "the write is acknowledged");
    }

    fn attach_and_wait(&mut self, node: usize) {
        self.until_device_free(node);
        self.world.attach(node, 0);
        self.run_for(SECOND);
    }

    fn demote_and_wait(&mut self, node: usize) {
        self.world.demote(node);
        self.until_obeyed();
        self.expect(self.facts(node).role == Role::Secondary, "it is Secondary");
    }

    /// Starts the node's process and connects it without its disk.
    fn start_diskless(&mut self, node: usize) {
        self.world.start(node);
        self.world.connect(node);
        self.run_for(2 * SECOND);
    }

    fn expect_promotion_refused(&mut self, node: usize) {
        self.command(node, Command::Primary { force: false });
        self.until_obeyed();
        let facts = self.facts(node);
        self.expect(facts.role == Role::Secondary && facts.disk < DiskState::UpToDate, "the promotion is refused");
    }

    /// Both nodes lose the connection at once, and nothing that was on its way arrives.
    fn break_link(&mut self) {
        self.world.cut(Fault::Cut);
        self.world.network.blocked = [true; 2];
        (0..2).for_each(|node| self.until_parted(node));
    }

    fn restore_link(&mut self) {
        self.world.network.blocked = [false; 2];
        self.run_for(30 * SECOND);
    }
}

#[test]
fn after_both_disks_fail_the_current_one_returns_in_either_order() {
    for (seed, fencing) in (700..).zip(POLICIES.repeat(2)) {
        for (first_to_fail, first_to_attach) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let mut story = serving(seed, fencing);
            story.take_disk(first_to_fail);
            story.write_and_flush(0, 64);
            story.take_disk(1 - first_to_fail);
            story.run_for(SECOND);
            story.attach_and_wait(first_to_attach);
            let is_trusted = story.facts(first_to_attach).disk == DiskState::UpToDate;
            story.expect(is_trusted == (first_to_attach != first_to_fail), "only the newer disk is UpToDate");
            story.attach_and_wait(1 - first_to_attach);
            // A Primary refuses its stale disk until the newer one is there.
            story.attach_and_wait(first_to_attach);
            story.expect(story.facts(0).role == Role::Primary, "no demotion is needed");
            story.end();
        }
    }
}

#[test]
fn a_stale_disk_beside_a_diskless_peer_is_not_promoted_even_if_that_has_restarted() {
    for (seed, fencing) in (710..).zip(POLICIES) {
        for restarts in [false, true] {
            let mut story = serving(seed, fencing);
            story.lose_power(1);
            story.until_parted(0);
            story.write_and_flush(0, 64);
            story.demote_and_wait(0);
            story.take_disk(0);
            if restarts {
                story.world.kill(0, Some(FOREVER));
                story.start_diskless(0);
            }
            story.start(1);
            story.until_connected(1);
            story.expect_promotion_refused(1);
            story.expect(story.world.advice(1)[0].starts_with("shimai attach data/0    (on alice"), "why says attach");
            story.attach_and_wait(0);
            story.end();
        }
    }
}

#[test]
fn stale_disk_is_not_promoted_beside_a_diskless_peer_that_lost_its_state_directory() {
    for (seed, fencing) in (715..).zip(POLICIES) {
        let mut story = serving(seed, fencing);
        story.lose_power(1);
        story.until_parted(0);
        story.write_and_flush(0, 64);
        story.world.kill(0, Some(FOREVER));
        story.world.knowledge.lose_state_directory(0);
        story.start_diskless(0);
        story.start(1);
        story.until_connected(1);
        (0..2).for_each(|node| story.expect_promotion_refused(node));
        story.expect(story.world.advice(1)[0].starts_with("shimai attach data/0    (on alice"), "why says attach");
        story.attach_and_wait(0);
        story.end();
    }
}

#[test]
fn the_current_disk_beside_a_diskless_peer_is_promoted_without_force() {
    for (seed, fencing) in (720..).zip(POLICIES) {
        let mut story = serving(seed, fencing);
        story.take_disk(1);
        story.write_and_flush(0, 64);
        (0..2).for_each(|node| story.lose_power(node));
        story.start_diskless(1);
        story.start(0);
        story.until_connected(0);
        story.run_for(SECOND);
        story.promote(0, false);
        story.attach_and_wait(1);
        story.end();
    }
}

#[test]
fn a_disk_attached_alone_is_outdated_if_the_peer_was_seen_with_newer_data() {
    for (seed, restarts) in [(730, false), (731, true)] {
        let mut story = serving(seed, Fencing::DontCare);
        story.take_disk(1);
        story.write_and_flush(0, 64);
        story.lose_power(0);
        story.until_parted(1);
        if restarts {
            story.lose_power(1);
            story.start_diskless(1);
        }
        story.attach_and_wait(1);
        story.expect_promotion_refused(1);
        story.start(0);
        story.end();
    }
}

#[test]
fn a_diskless_primary_accepts_the_generation_that_its_peer_began_for_it() {
    for (seed, peer_restarts) in [(740, false), (741, true)] {
        let mut story = serving(seed, Fencing::DontCare);
        let before = story.facts(1).current;
        story.world.network.blocked = [false, true];
        story.take_disk(0);
        story.run_for(100 * MILLISECOND);
        story.expect(story.facts(1).current != before, "the peer has begun a generation");
        story.break_link();
        if peer_restarts {
            story.lose_power(1);
            story.start(1);
        }
        story.restore_link();
        story.write_and_flush(0, 64);
        story.attach_and_wait(0);
        story.end();
    }
}

#[test]
fn a_diskless_primary_refuses_a_peer_that_was_promoted_meanwhile() {
    let mut story = serving(745, Fencing::DontCare);
    story.world.network.blocked = [false, true];
    story.take_disk(0);
    story.run_for(100 * MILLISECOND);
    story.break_link();
    story.promote(1, false);
    story.write_and_flush(1, 64);
    story.demote_and_wait(1);
    story.restore_link();
    story.expect(story.facts(0).connection == ConnectionState::StandAlone, "its applications know other data");
}

#[test]
fn a_primary_that_loses_its_peer_and_then_its_disk_accepts_the_peer_unless_it_has_written() {
    for (seed, writes) in [(750, false), (751, false), (752, true)] {
        let mut story = serving(seed, Fencing::DontCare);
        story.break_link();
        story.run_for(SECOND);
        if writes {
            story.write_and_flush(0, 128);
        }
        story.take_disk(0);
        story.restore_link();
        if writes {
            story.expect_promotion_refused(1);
            continue;
        }
        story.write_and_flush(0, 64);
        story.attach_and_wait(0);
        story.end();
    }
}

#[test]
fn a_kept_disk_with_the_only_copy_of_a_write_is_detached_instead_of_becoming_inconsistent() {
    let mut profile = Profile::plain(755, 16);
    profile.volume.on_io_error = OnIoError::PassOn;
    let mut story = Story::serving(profile);
    story.write_and_flush(0, 0);
    // The Primary receives the peer's refusal of a write, but not its new disk state.
    story.world.tap.held_back.push((1, shimai::wire::command::Command::State));
    story.world.nodes[1].full = (FOREVER, false);
    let id = story.write(0, 64, 8);
    story.until_answered();
    story.expect(story.acked(id) && story.facts(0).peer_disk == DiskState::UpToDate, "the peer seems good");
    story.world.nodes[0].full = (FOREVER, false);
    story.write(0, 128, 8);
    story.until_disk(0, DiskState::Diskless);
    story.world.nodes.iter_mut().for_each(|node| node.full = (0, false));
    story.world.let_go();
    story.until_answered();
    story.demote_and_wait(0);
    story.attach_and_wait(0);
    story.end();
}

#[test]
fn force_is_refused_beside_a_primary_without_a_disk() {
    let mut profile = Profile::plain(760, 16);
    profile.peer.allow_two_primaries = true;
    let mut story = Story::serving(profile);
    story.take_disk(1);
    story.write_and_flush(0, 64);
    story.take_disk(0);
    story.attach_and_wait(1);
    story.command(1, Command::Primary { force: true });
    story.until_obeyed();
    story.expect((story.facts(1).role, story.facts(1).disk) == (Role::Secondary, DiskState::Outdated), "refused");
    story.attach_and_wait(0);
    story.end();
}

#[test]
fn a_primary_keeps_its_good_disk_if_an_inconsistent_peer_is_lost_during_the_attach() {
    for seed in 770..774 {
        let mut story = Story::with_a_laggard(Profile::plain(seed, 16), &[0, 64]);
        story.command(0, Command::PauseSync { volume: 0 });
        story.start(1);
        story.until_disk(1, DiskState::Inconsistent);
        story.run_for(SECOND);
        story.take_disk(0);
        story.run_for(SECOND);
        // The peer's generations arrive, and its state does not.
        story.world.tap.held_back.push((1, shimai::wire::command::Command::State));
        story.attach_and_wait(0);
        story.expect(story.facts(0).disk == DiskState::Negotiating, "the disks are not compared yet");
        story.world.drop_kept();
        story.break_link();
        story.expect(story.facts(0).disk == DiskState::UpToDate, "the disk is back");
        story.command(0, Command::ResumeSync { volume: 0 });
        story.restore_link();
        story.end();
    }
}

#[test]
fn a_shrink_whose_reply_is_lost_is_undone_whatever_happens_to_the_requester() {
    for (seed, event) in (780..).zip(["restart", "promotion", "detach", "nothing"]) {
        let mut story = serving(seed, Fencing::DontCare);
        let (before, smaller) = (story.facts(0).device_sectors, 16_000);
        story.world.network.blocked = [true, false];
        let (sectors, assume_peer_has_space, assume_clean) = (Some(smaller), false, false);
        story.command(1, Command::Resize { volume: 0, sectors, assume_peer_has_space, assume_clean });
        story.run_for(SECOND);
        story.expect(story.facts(0).device_sectors == smaller, "the Primary has shrunk");
        story.world.watch.full_sync_was_due[0] = true;
        if event == "promotion" {
            story.world.demote(0);
            story.run_for(SECOND);
        }
        story.break_link();
        match event {
            "restart" => {
                story.lose_power(1);
                story.world.start(1);
                story.attach_and_wait(1);
                story.world.connect(1);
            }
            "promotion" => story.promote(1, false),
            "detach" => {
                story.take_disk(1);
                story.attach_and_wait(1);
            }
            _ => {}
        }
        story.restore_link();
        story.until_in_sync();
        story.expect((0..2).all(|node| story.facts(node).device_sectors == before), event);
    }
}

#[test]
fn a_completed_shrink_is_not_undone_for_a_new_disk() {
    let mut story = serving(790, Fencing::DontCare);
    let (sectors, assume_peer_has_space, assume_clean) = (Some(16_000), false, false);
    story.command(1, Command::Resize { volume: 0, sectors, assume_peer_has_space, assume_clean });
    story.run_for(SECOND);
    story.world.layouts[0].usable_sectors = 16_000;
    story.lose_power(1);
    story.world.create_metadata(1);
    story.start(1);
    story.until_in_sync();
    story.expect((0..2).all(|node| story.facts(node).device_sectors == 16_000), "the size stays");
}

#[test]
fn secondary_whose_activity_log_fails_does_not_confirm_unflushed_writes() {
    let mut story = serving(790, Fencing::DontCare);
    story.take_disk(0);
    story.write_and_flush(0, 0);
    story.slow_down(1, 100 * MILLISECOND);
    let cached = story.write(0, 8, 8);
    story.run_for(50 * MILLISECOND);
    // This write is in the same epoch, and waits for an activity log update that fails.
    story.world.nodes[1].disks[0].dead = true;
    story.slow_down(1, 100 * MILLISECOND);
    story.write(0, 16384, 8);
    story.run_for(70 * MILLISECOND);
    story.expect(story.acked(cached), "the first write is acknowledged");
    // D2 fails the run if this flush succeeds.
    story.world.flush(0, 0);
    story.until_answered();
    story.world.nodes[1].disks[0].dead = false;
    story.speed_up(1);
    story.attach_and_wait(1);
    story.attach_and_wait(0);
    story.end();
}
