//! Scenarios for the multi-copy rules, on real state machines with a scripted manager. Most run under several seeds, which
//! vary the order of events and the metadata format.

mod costs;
mod damaged_disks;
mod healing;
mod lab;
mod monitoring;
mod sites;
mod source_return;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shimai_control::copies::VerifyStatus;
use shimai_metadata::layout::Format;
use shimai_model::copies::{CopyState, DiskFitness};
use shimai_model::state::DiskState;
use shimai_model::units::BLOCK_SECTORS;

use self::lab::{BLOCKS, Lab, formatted_disk, name};
use crate::action::RequestError;
use crate::event::{Command, RequestKind};

const SECOND: Duration = Duration::from_secs(1);

fn labs(hosts: &str) -> impl Iterator<Item = Lab> {
    (0..4).map(move |seed| Lab::new(hosts, seed))
}

fn disk_state(lab: &Lab, node: usize) -> DiskState {
    lab.nodes[node].resource.volume_facts(0).disk
}

fn verify(lab: &mut Lab) -> VerifyStatus {
    let holder = lab.holder();
    lab.command(holder, Command::Verify { volume: 0, start: None, stop: None }).unwrap();
    lab.run_until("the verify has ended", |lab| !lab.copy_status(holder).verify[0].is_running);
    lab.copy_status(holder).verify.remove(0)
}

fn resize(lab: &mut Lab, sectors: Option<u64>) -> Result<(), String> {
    let command =
        Command::Resize { volume: 0, sectors, assume_peer_has_space: false, assume_clean: false, force: false };
    lab.command(lab.holder(), command).map_err(|refusal| refusal.sentence)
}

#[test]
fn acknowledged_write_is_on_every_copy() {
    for mut lab in labs("ccc") {
        lab.write(5, 1);
        assert_eq!([0, 1, 2].map(|node| *lab.stored(node, 5)), [1; 3]);
        let flush = lab.request(RequestKind::Flush);
        lab.await_reply(flush).unwrap();
        lab.await_synchronized();
        assert_eq!([0, 1, 2].map(|node| disk_state(&lab, node)), [DiskState::UpToDate; 3]);
    }
}

#[test]
fn planned_moves_keep_every_connection() {
    let sockets = |lab: &Lab| -> Vec<_> {
        let peers = lab.nodes.iter().flat_map(|node| node.resource.peers.iter());
        peers.map(|peer| peer.link().map(|link| link.data_socket())).collect()
    };
    for mut lab in labs("ccc").chain(labs("dcc")) {
        lab.run_for(5 * SECOND);
        let before = sockets(&lab);
        assert!(before.iter().all(Option::is_some));
        for (byte, next) in (1..).zip([1, 2, 0, 1, 0]) {
            lab.write(5, byte);
            lab.command(lab.holder(), Command::Secondary).unwrap();
            lab.run_until_idle();
            lab.promote(next);
            lab.await_synchronized();
            assert_eq!((lab.read(5), &sockets(&lab)), (byte, &before));
        }
    }
}

#[test]
fn crashed_primary_is_resynced_only_where_digests_differ_or_it_cannot_read() {
    for mut lab in labs("ccc") {
        (0..BLOCKS).step_by(8).for_each(|block| lab.write(block, 1));
        lab.restart(0);
        let automatic = crate::AutomaticOptions { resync_digests: true, ..Default::default() };
        lab.nodes[0].resource.set_automatic_options(automatic);
        (*lab.stored(0, 5), lab.nodes[0].unreadable_block) = (9, Some(120));
        lab.drop_copy(0);
        lab.promote(1);
        lab.await_synchronized();
        assert_eq!([5, 60, 120].map(|block| lab.nodes[0].written.contains(&block)), [true, false, true]);
    }
}

#[test]
fn reply_waits_until_the_lost_copy_is_dropped() {
    for mut lab in labs("ccc") {
        let write = lab.begin_write(5, 1);
        lab.isolate(2);
        lab.run_for(5 * SECOND);
        assert!(!lab.replies.contains_key(&write));
        assert_eq!(lab.copy_status(0).awaited, ["c"]);
        lab.drop_copy(2);
        lab.await_reply(write).unwrap();
    }
}

#[test]
fn required_copy_catches_up_without_becoming_inconsistent() {
    for mut lab in labs("ccc") {
        let write = lab.begin_write(5, 1);
        lab.cut_sockets(2);
        lab.run_until("the write has a reply", |lab| {
            assert_eq!(disk_state(lab, 2), DiskState::UpToDate);
            lab.replies.contains_key(&write)
        });
        assert_eq!(*lab.stored(2, 5), 1);
        lab.await_synchronized();
    }
}

#[test]
fn copy_that_fell_behind_before_it_became_required_is_inconsistent_during_its_resync() {
    for mut lab in labs("ccr") {
        lab.isolate(2);
        lab.write(5, 1);
        lab.view.required.insert(name(2));
        lab.publish();
        lab.rejoin(2);
        lab.run_until("the resync has changed the disk", |lab| !lab.nodes[2].written.is_empty());
        assert_eq!(disk_state(&lab, 2), DiskState::Inconsistent);
        lab.await_synchronized();

        // From here on the manager may have proposed to count it.
        lab.cut_sockets(2);
        let write = lab.begin_write(6, 1);
        lab.run_until("the write has a reply", |lab| {
            assert_ne!(disk_state(lab, 2), DiskState::Inconsistent);
            lab.replies.contains_key(&write)
        });
    }
}

#[test]
fn requests_fail_without_quorum_if_that_is_configured() {
    let mut lab = Lab::new("cc", 0);
    lab.call(0, |resource, now, actions| resource.set_fails_without_quorum(now, true, actions));
    let held = lab.begin_write(5, 1);
    lab.isolate(1);
    lab.run_for(SECOND);
    lab.view.lacks_quorum = true;
    lab.publish();
    let new = lab.begin_write(6, 1);
    assert_eq!([held, new].map(|id| lab.await_reply(id)), [Err(RequestError::NoData), Err(RequestError::NoData)]);
}

#[test]
fn copy_returns_by_its_bitmap_after_two_failovers() {
    for mut lab in labs("cccc") {
        lab.isolate(3);
        lab.drop_copy(3);
        for holder in 0..3 {
            if holder > 0 {
                lab.promote(holder);
            }
            lab.write(10 + holder as u64, 1);
        }
        lab.nodes[3].written.clear();
        lab.rejoin(3);
        lab.await_synchronized();
        assert_eq!(lab.nodes[3].written, BTreeSet::from([10, 11, 12]));
    }
}

#[test]
fn blank_disk_is_unusable_until_it_is_dropped_and_then_gets_every_block() {
    for mut lab in labs("ccc") {
        lab.write(5, 1);
        lab.nodes[2].disk = formatted_disk(Format::V09, 1, false);
        lab.restart(2);
        lab.run_until("the disk is reported", |lab| lab.state_of(2) == CopyState::Unusable);
        assert_eq!(lab.nodes[2].report.disk, DiskFitness::NeedsFullResync);
        lab.drop_copy(2);
        lab.count_copy(2);
        lab.await_synchronized();
        assert_eq!(lab.nodes[2].resource.device_sectors(0), BLOCKS * BLOCK_SECTORS);
        assert!(lab.copy_status(2).has_shared_slot);
    }
}

#[test]
fn added_copy_keeps_every_bit_for_an_absent_one_until_the_slot_merge() {
    for mut lab in labs("ccc") {
        lab.isolate(2);
        lab.drop_copy(2);
        lab.promote(1);
        lab.write(5, 1);
        lab.add_copy();
        lab.count_copy(3);
        lab.run_for(SECOND);
        assert!(lab.nodes[1].report.needs_slot_merge);
        assert_eq!(lab.nodes[3].resource.unfinished_blocks(0), BLOCKS);

        lab.view.generations.number += 1;
        (lab.view.generations.merge_number, lab.view.may_clear_uncompared) = (lab.view.generations.number, true);
        lab.publish();
        lab.run_until("only the written block is marked", |lab| lab.nodes[3].resource.unfinished_blocks(0) == 1);
        lab.promote(3);
        lab.rejoin(2);
        lab.await_synchronized();
        assert_eq!(lab.nodes[2].written, BTreeSet::from([5]));
    }
}

#[test]
fn write_that_fails_on_the_primary_succeeds_once_its_copy_is_dropped() {
    for mut lab in labs("ccc") {
        lab.nodes[0].fails_writes = true;
        let write = lab.begin_write(5, 1);
        lab.run_for(SECOND);
        assert!(lab.nodes[0].report.is_own_copy_behind && !lab.replies.contains_key(&write));
        lab.drop_copy(0);
        lab.await_reply(write).unwrap();
        lab.promote(1);
        lab.nodes[0].fails_writes = false;
        lab.attach(0);
        lab.await_synchronized();
    }
}

#[test]
fn stalled_asynchronous_copy_delays_no_write_and_shows_its_lag() {
    for mut lab in labs("ccr") {
        lab.stalled.insert(2);
        lab.write(5, 1);
        let flush = lab.request(RequestKind::Flush);
        lab.await_reply(flush).unwrap();
        assert_eq!(lab.state_of(2), CopyState::Synchronized);
        lab.run_for(3 * SECOND);
        for node in [0, 2] {
            let detail = lab.copy_status(node).copies.remove(2);
            assert!(detail.is_asynchronous && detail.lag_ms >= Some(3000), "{detail:?}");
        }
        lab.stalled.clear();
        lab.await_synchronized();
        assert_eq!((disk_state(&lab, 2), lab.copy_status(0).copies[2].lag_ms), (DiskState::Outdated, Some(0)));
    }
}

#[test]
fn diskless_primary_continues_on_another_copy_and_resyncs_the_first() {
    for mut lab in labs("dccc") {
        lab.write(5, 1);
        assert_eq!(lab.copy_status(0).source, Some(name(1)));
        lab.isolate(1);
        lab.drop_copy(1);
        lab.write(6, 2);
        assert_eq!((lab.read(5), lab.read(6), lab.copy_status(0).source), (1, 2, Some(name(2))));

        // The next period learns from its source what the absent copy lacks.
        lab.command(0, Command::StepDown).unwrap();
        lab.promote(0);
        lab.rejoin(1);
        lab.await_synchronized();
        assert_eq!(*lab.stored(1, 6), 2);
    }
}

#[test]
fn verify_names_the_outvoted_copy_and_repair_uses_the_majority() {
    for mut lab in labs("ccc").chain(labs("dccc")) {
        let first = lab.nodes.len() - 3;
        let last = lab.nodes.len() - 1;
        (*lab.stored(first, 3), *lab.stored(last, 100), *lab.stored(last, 101)) = (9, 9, 9);
        assert_eq!(verify(&mut lab).outvoted_kib, BTreeMap::from([(name(first), 4), (name(last), 8)]));
        lab.repair().unwrap();
        lab.await_synchronized();
        assert_eq!((lab.read(3), lab.read(100)), (0, 0));
        let status = verify(&mut lab);
        assert_eq!((status.outvoted_kib.len(), status.undecided_kib, status.done_percent), (0, 0, 100));
    }
}

#[test]
fn repair_refuses_blocks_without_a_majority_and_invalidate_resolves_them() {
    let mut lab = Lab::new("cc", 0);
    *lab.stored(1, 3) = 9;
    assert_eq!(verify(&mut lab).undecided_kib, 4);
    assert!(lab.repair().unwrap_err().sentence.contains("without a majority"));
    lab.drop_copy(1);
    lab.command(1, Command::Invalidate { volume: 0 }).unwrap();
    lab.await_synchronized();
}

#[test]
fn crash_soon_after_a_full_resync_does_not_repeat_it() {
    for (mut lab, crashed) in labs("cc").zip([0, 0, 2, 2]) {
        lab.add_copy();
        lab.run_until("the resync has begun", |lab| lab.state_of(2) == CopyState::Resyncing);
        // The periodic write puts the Primary's set bits on its disk meanwhile.
        lab.stalled.insert(2);
        lab.run_for(SECOND * 5 / 2);
        lab.stalled.clear();
        lab.count_copy(2);
        lab.await_synchronized();
        lab.run_until_idle();

        lab.restart(crashed);
        lab.nodes.iter_mut().for_each(|node| node.written.clear());
        lab.promote(1);
        lab.await_synchronized();
        assert!(lab.nodes.iter().all(|node| node.written.is_empty()), "node {crashed} has crashed");
    }
}

#[test]
fn resize_zeroes_the_added_space_on_every_copy_and_never_shrinks() {
    for mut lab in labs("ccc").chain(labs("dcc")) {
        lab.nodes.iter_mut().for_each(|node| node.disk.resize(2 << 20, 0xee));
        assert!(resize(&mut lab, Some(8)).unwrap_err().contains("cannot shrink"));
        assert!(resize(&mut lab, Some(1 << 20)).unwrap_err().contains("enlarge the disks"));
        resize(&mut lab, None).unwrap();
        assert!(lab.nodes.iter().all(|node| node.resource.device_sectors(0) > 3 * BLOCKS * BLOCK_SECTORS));
        lab.write(2 * BLOCKS, 1);
        assert_eq!(lab.read(3 * BLOCKS), 0);
        lab.await_synchronized();
    }
}

#[test]
fn disk_that_was_promoted_alone_is_not_overwritten_until_it_is_forced_or_invalidated() {
    for mut lab in labs("ccc") {
        lab.drop_copy(2);
        lab.options.is_alone = true;
        lab.restart(2);
        lab.command(2, Command::Primary { force: false }).unwrap();
        lab.view.holder = Some(name(2));
        lab.write(7, 3);
        lab.view.holder = Some(name(0));
        lab.command(2, Command::Down).unwrap();
        lab.options.is_alone = false;
        lab.restart(2);
        lab.run_until("the disk is reported", |lab| lab.state_of(2) == CopyState::Unusable);
        assert_eq!((lab.nodes[2].report.disk, *lab.stored(2, 7)), (DiskFitness::Foreign, 3));

        (lab.view.counted, lab.view.is_forced) = (BTreeSet::from([name(2)]), true);
        lab.promote(2);
        lab.await_synchronized();
        assert_eq!(*lab.stored(0, 7), 3);
    }
}

#[test]
fn commands_for_a_pair_and_changes_of_the_primarys_disk_are_refused() {
    let mut lab = Lab::new("ccc", 0);
    let refusals = [
        (1, Command::Outdate { volume: 0 }, "only for a pair"),
        (1, Command::Connect { discard_my_data: true, without_undo: false }, "only for a pair"),
        (1, Command::Verify { volume: 0, start: None, stop: None }, "which is a"),
        (0, Command::Detach { volume: 0, force: false }, "move the role first"),
        (0, Command::Invalidate { volume: 0 }, "move the role first"),
    ];
    for (node, command, expected) in refusals {
        let refusal = lab.command(node, command).unwrap_err();
        assert!(refusal.sentence.contains(expected) && refusal.advice.is_some(), "{refusal:?}");
    }
}

/// Writes to a few blocks under random cuts, restarts and failovers. Each write has a higher byte than the one before.
fn run_with_faults(hosts: &str, seed: u8) {
    const USED_BLOCKS: usize = 4;
    let mut lab = Lab::new(hosts, seed);
    let mut writes = Vec::new();
    let candidates: Vec<usize> = (0..hosts.len()).filter(|node| hosts.as_bytes()[*node] != b'r').collect();
    for byte in 1..=60 {
        let block = lab.random_below(USED_BLOCKS) as u64;
        writes.push((lab.begin_write(block, byte), block, byte));
        for _ in 0..lab.random_below(120) {
            lab.step();
            lab.assert_differences_are_marked(USED_BLOCKS as u64);
        }
        let node = lab.random_below(hosts.len());
        let holder = lab.holder();
        let fault = lab.random_below(16);
        match fault {
            0 | 1 => lab.cut_sockets(node),
            2 if node != holder => lab.restart(node),
            3 => {
                lab.view.holder = None;
                lab.restart(holder);
            }
            _ => {}
        }
        if fault == 3 || fault == 4 || lab.nodes[holder].report.has_lost_source {
            let next = candidates[lab.random_below(candidates.len())];
            if lab.view.holder.is_some() && next == holder {
                lab.command(holder, Command::RevokeTenure).unwrap();
            }
            lab.promote(next);
        }
        for (_, block, byte) in writes.iter().filter(|(id, ..)| matches!(lab.replies.get(id), Some(Ok(_)))) {
            let copies = hosts.match_indices('c').map(|(node, _)| lab.nodes[node].disk[*block as usize * 4096]);
            assert!(copies.min() >= Some(*byte), "{hosts} with seed {seed}: an acknowledged write is missing (R1)");
        }
    }
    let holder = lab.holder();
    lab.command(holder, Command::RevokeTenure).unwrap();
    lab.promote(holder);
    lab.await_synchronized();
}

#[test]
fn random_faults_lose_no_acknowledged_write_and_leave_no_difference_unmarked() {
    for hosts in ["ccc", "cccr", "dccc"] {
        (0..4).for_each(|seed| run_with_faults(hosts, seed));
    }
}

/// A copy that has closed its connections may serve a successor, although this node's lease seems valid.
#[test]
fn remote_read_waits_for_every_in_sync_copy() {
    for mut lab in labs("ccc") {
        lab.write(5, 1);
        let read = lab.begin_remote_read(5);
        assert_eq!(lab.await_reply(read).unwrap()[0], 1);

        lab.await_synchronized();
        let read = lab.begin_remote_read(5);
        lab.isolate(2);
        lab.run_for(SECOND);
        assert!(!lab.replies.contains_key(&read));
        lab.drop_copy(2);
        assert_eq!(lab.await_reply(read).unwrap()[0], 1);
    }
}
