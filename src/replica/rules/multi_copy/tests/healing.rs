//! Blocks that fail their checksums: healing, resync, verify, repair and the scrub.

use shimai_checksums::{Entry, Outcome, Request, block_crc};
use shimai_control::causes::DetachCause;
use shimai_control::checksums::ChecksumStatus;
use shimai_model::ids::NodeId;
use shimai_model::units::{Sector, SectorRange};

use super::*;
use crate::disk::error::UNREADABLE_BLOCKS_MAX;
use crate::{AutomaticOptions, ChecksumDriver, DifferenceRequest, ScrubOptions};

const DAY: Duration = Duration::from_secs(86_400);

/// Labs whose tables are complete, and whose block 5 is full of ones.
fn checked(hosts: &str) -> impl Iterator<Item = Lab> {
    (0..2).map(move |seed| {
        let mut lab = Lab::with_checksums(hosts, seed, true);
        lab.write(5, 1);
        settle(&mut lab);
        lab
    })
}

fn settle(lab: &mut Lab) {
    lab.run_for(SECOND);
    lab.run_until("no scrub is running", |lab| (0..lab.nodes.len()).all(|node| !status(lab, node).is_busy));
}

fn status(lab: &Lab, node: usize) -> ChecksumStatus {
    lab.nodes[node].resource.checksum_status(0).unwrap_or_default()
}

/// Damages block 5 in the same way on each of these nodes.
fn damage(lab: &mut Lab, nodes: &[usize]) {
    nodes.iter().for_each(|node| *lab.stored(*node, 5) = 9);
}

fn assert_unreadable(lab: &mut Lab) {
    let id = lab.begin_read(5);
    assert_eq!(lab.await_reply(id), Err(RequestError::Disk));
    assert_eq!([lab.read(4), lab.read(6)], [0, 0]);
}

fn schedule(lab: &mut Lab, node: usize, time_of_day: Duration) {
    lab.call(node, |it, now, actions| it.set_scrub_options(now, 0, ScrubOptions::default(), time_of_day, actions));
}

#[test]
fn a_read_heals_its_block_from_the_last_good_copy_before_the_reply() {
    for mut lab in checked("ccc").chain(checked("ccr")) {
        damage(&mut lab, &[0, 1]);
        let id = lab.request(RequestKind::Read(SectorRange { start: Sector(39), sectors: 2 }));
        assert_eq!(lab.await_reply(id), Ok([[0; 512], [1; 512]].concat()));
        assert_eq!(*lab.stored(0, 5), 1);
        settle(&mut lab);
        assert_eq!([0, 1, 2].map(|node| status(&lab, node).healed_blocks), [1, 1, 0]);
        lab.await_synchronized();
    }
}

#[test]
fn a_read_of_cached_entries_has_no_job_and_still_heals_each_of_its_blocks() {
    for mut lab in checked("ccc") {
        for (healed, block) in (1..).zip(4..7) {
            *lab.stored(0, block) = 9;
            let id = lab.request(RequestKind::Read(SectorRange { start: Sector(32), sectors: 24 }));
            lab.run_until("the read has started", |lab| lab.nodes[0].resource.requests.reads.iter().count() == 1);
            assert!(lab.nodes[0].resource.volumes.iter().all(|volume| volume.checksums().unwrap().is_idle()));
            assert_eq!(lab.await_reply(id), Ok([[0; 4096], [1; 4096], [0; 4096]].concat()));
            settle(&mut lab);
            lab.run_until_idle();
            assert_eq!(status(&lab, 0).healed_blocks, healed);
        }
    }
}

#[test]
fn a_diskless_primary_heals_its_source_and_fails_only_a_block_that_no_copy_has() {
    for mut lab in checked("dcc") {
        damage(&mut lab, &[1]);
        assert_eq!([lab.read(5), *lab.stored(1, 5)], [1, 1]);
        damage(&mut lab, &[1, 2]);
        assert_unreadable(&mut lab);
        lab.write(5, 2);
        assert_eq!(lab.read(5), 2);
        assert_eq!([1, 2].map(|node| status(&lab, node).bad_blocks), [0, 0]);
    }
}

fn write_last_sector(lab: &mut Lab) -> Result<Vec<u8>, RequestError> {
    let id = lab.request(RequestKind::Write { start: Sector(47), payload: vec![2; 512].into(), fua: false });
    lab.await_reply(id)
}

#[test]
fn partial_write_of_a_diskless_primary_fails_while_only_an_absent_copy_has_the_block() {
    for mut lab in checked("dcc") {
        lab.isolate(2);
        lab.drop_copy(2);
        damage(&mut lab, &[1]);
        assert_eq!(write_last_sector(&mut lab), Err(RequestError::Disk));
        lab.rejoin(2);
        lab.count_copy(2);
        assert_eq!(write_last_sector(&mut lab), Ok(Vec::new()));
        let id = lab.begin_read(5);
        assert_eq!(lab.await_reply(id), Ok([vec![1; 3584], vec![2; 512]].concat()));
    }
}

#[test]
fn partial_write_of_a_diskless_primary_heals_its_source_first_while_a_copy_is_absent() {
    for mut lab in checked("dccc") {
        lab.isolate(3);
        lab.drop_copy(3);
        damage(&mut lab, &[1]);
        assert_eq!(write_last_sector(&mut lab), Ok(Vec::new()));
        assert_eq!((*lab.stored(1, 5), status(&lab, 1).healed_blocks), (1, 1));
    }
}

#[test]
fn crashed_primary_reads_each_block_once_and_makes_the_equal_ones_sure() {
    for mut lab in checked("cc").chain(checked("ccc")) {
        (0..BLOCKS).for_each(|block| lab.write(block, 2));
        // The second source is the first target, which would ask for the blocks whose hints had stayed stale.
        for (crashed, next) in [(0, 1), (1, 0)] {
            lab.write(7, 2);
            lab.restart(crashed);
            lab.nodes[crashed]
                .resource
                .set_automatic_options(AutomaticOptions { resync_digests: true, ..Default::default() });
            lab.nodes[crashed].read_bytes = 0;
            lab.drop_copy(crashed);
            lab.promote(next);
            lab.run_until("the copy is synchronized", |lab| lab.state_of(crashed) == CopyState::Synchronized);
            assert_eq!((lab.nodes[crashed].read_bytes, lab.nodes[crashed].written.len()), (BLOCKS * 4096, 0));

            lab.call(crashed, |it, now, actions| {
                ChecksumDriver::new(it, 0).query(now, 1, Request::Entries(0..BLOCKS), actions)
            });
            lab.run_until_idle();
            let (_, entries) = ChecksumDriver::new(&mut lab.nodes[crashed].resource, 0).take_reply().unwrap();
            assert_eq!(entries, Ok(Outcome::Entries(vec![Entry::Sure(block_crc(&[2; 4096])); BLOCKS as usize])));
            lab.count_copy(crashed);
        }
    }
}

#[test]
fn a_hung_copy_does_not_delay_healing_from_another_one() {
    for mut lab in checked("ccc") {
        damage(&mut lab, &[0]);
        lab.stalled.insert(1);
        let id = lab.begin_read(5);
        lab.run_for(3 * SECOND);
        assert_eq!(lab.replies[&id], Ok(vec![1; 4096]));
    }
}

#[test]
fn a_write_during_healing_is_not_undone() {
    for mut lab in checked("ccc") {
        for steps in 0..80 {
            damage(&mut lab, &[0, 1]);
            let id = lab.begin_read(5);
            (0..steps).for_each(|_| lab.step());
            lab.write(5, 10 + steps);
            lab.await_reply(id).unwrap();
            lab.run_until_idle();
            assert_eq!([0, 1, 2].map(|node| *lab.stored(node, 5)), [10 + steps; 3]);
        }
    }
}

#[test]
fn a_bad_block_is_remembered_across_a_restart_and_healed_when_a_copy_returns() {
    for mut lab in checked("ccc") {
        lab.isolate(2);
        lab.drop_copy(2);
        damage(&mut lab, &[0, 1]);
        assert_unreadable(&mut lab);
        lab.run_for(SECOND);
        lab.command(1, Command::Down).unwrap();
        lab.restart(1);
        lab.run_until("the copy lists its bad block", |lab| status(lab, 1).bad_offsets == [5 * 4096]);
        lab.rejoin(2);
        lab.run_until("the block is healed", |lab| status(lab, 0).bad_blocks + status(lab, 1).bad_blocks == 0);
        lab.await_synchronized();
    }
}

#[test]
fn a_new_copy_gets_healed_data_and_bad_blocks_as_bad() {
    for (hosts, [first, second]) in [("cc", [0, 1]), ("dcc", [1, 2])] {
        for mut lab in checked(hosts) {
            damage(&mut lab, &[first, second]);
            *lab.stored(first, 7) = 9;
            lab.add_copy();
            let new = hosts.len();
            lab.count_copy(new);
            settle(&mut lab);
            assert_eq!(*lab.stored(new, 7), 0);
            assert_eq!(status(&lab, new).bad_offsets, [5 * 4096]);
            lab.promote(new);
            assert_unreadable(&mut lab);
        }
    }
}

#[test]
fn a_verify_heals_a_damaged_majority_and_has_a_distant_copy_scrubbed() {
    for mut lab in checked("cccr") {
        damage(&mut lab, &[0, 1]);
        *lab.stored(3, 100) = 9;
        assert_eq!(verify(&mut lab).differing_kib(), 0);
        settle(&mut lab);
        assert_eq!(*lab.stored(0, 5), 1);
        lab.await_synchronized();
    }
}

#[test]
fn only_a_repair_from_a_named_copy_accepts_a_block_that_is_damaged_everywhere() {
    for (mut lab, from) in checked("ccc").zip([0, 1]) {
        damage(&mut lab, &[0, 1, 2]);
        assert_eq!(verify(&mut lab).undecided_kib, 4);
        lab.repair().unwrap_err();
        lab.ask(0, DifferenceRequest::AcceptBadBlocks).unwrap_err();
        assert_unreadable(&mut lab);
        settle(&mut lab);
        lab.ask(0, DifferenceRequest::RepairCopies { from: NodeId::new(from), keeps_undo: true }).unwrap();
        assert_eq!(lab.read(5), 9);
        assert_eq!([0, 1, 2].map(|node| status(&lab, node).bad_blocks), [0; 3]);

        *lab.stored(2, 7) = 9;
        assert_eq!(lab.read_undo_snapshot(2, 7), Err(RequestError::Disk));
        settle(&mut lab);
        assert_eq!(lab.read_undo_snapshot(2, 7), Ok(vec![0; 4096]));
    }
}

#[test]
fn an_only_copy_finds_and_accepts_its_bad_block() {
    for mut lab in checked("c") {
        lab.ask(0, DifferenceRequest::Scrub).unwrap();
        damage(&mut lab, &[0]);
        lab.ask(0, DifferenceRequest::Scrub).unwrap_err();
        assert_unreadable(&mut lab);
        lab.ask(0, DifferenceRequest::AcceptBadBlocks).unwrap();
        assert_eq!(lab.read(5), 9);
    }
}

#[test]
fn the_scrub_interval_counts_across_restarts() {
    for mut lab in checked("ccr") {
        schedule(&mut lab, 2, DAY);
        damage(&mut lab, &[2]);
        for (day, healed) in [(30, 0), (31, 1)] {
            lab.command(2, Command::Down).unwrap();
            lab.restart(2);
            schedule(&mut lab, 2, day * DAY);
            lab.run_for(20 * SECOND);
            assert_eq!(status(&lab, 2).healed_blocks, healed);
        }
        assert!(status(&lab, 2).scrubbed_at_s >= Some((31 * DAY).as_secs()));
    }
}

#[test]
fn unreadable_block_is_rewritten_and_only_many_of_them_detach_the_disk() {
    let mut lab = checked("ccc").next().unwrap();
    for count in 1..=UNREADABLE_BLOCKS_MAX {
        lab.nodes[0].unreadable_block = Some(5);
        assert_eq!((lab.read(5), status(&lab, 0).healed_blocks), (1, count));
    }
    lab.nodes[0].unreadable_block = Some(5);
    let id = lab.begin_read(5);
    lab.run_until("the disk is detached", |lab| disk_state(lab, 0) == DiskState::Diskless);
    lab.drop_copy(0);
    assert_eq!(lab.await_reply(id), Ok(vec![1; 4096]));
}

#[test]
fn block_whose_read_fails_after_its_disk_was_detached_as_hung_is_rewritten() {
    // Without a write, the activity log marks nothing.
    for mut lab in labs("ccc") {
        lab.run_until_idle();
        lab.nodes[0].unreadable_block = Some(5);
        let id = lab.begin_read(5);
        lab.run_until("the read has started", |lab| lab.nodes[0].resource.requests.reads.iter().count() == 1);
        for volume in lab.nodes[0].resource.volumes.iter_mut() {
            volume.backing.set_detach_reason(DetachCause::Faulty, "hung".into());
        }
        lab.command(0, Command::Detach { volume: 0, force: true }).unwrap();
        lab.drop_copy(0);
        assert_eq!(lab.await_reply(id), Ok(vec![0; 4096]));
        lab.run_until_idle();
        lab.attach(0);
        lab.run_until("the block is rewritten", |lab| lab.nodes[0].unreadable_block.is_none());
        lab.await_synchronized();
    }
}

fn write_sectors(lab: &mut Lab, start: u64, sectors: usize, byte: u8) -> u64 {
    lab.request(RequestKind::Write { start: Sector(start), payload: vec![byte; 512 * sectors].into(), fua: false })
}

#[test]
fn partial_writes_heal_their_block_first_and_keep_their_order() {
    for mut lab in checked("ccc") {
        damage(&mut lab, &[0]);
        lab.nodes[1].unreadable_block = Some(5);
        let ids = [write_sectors(&mut lab, 47, 9, 2), write_sectors(&mut lab, 48, 8, 3)];
        assert!(ids.into_iter().all(|id| lab.await_reply(id).is_ok()));
        assert_eq!([*lab.stored(0, 5), lab.read(6)], [1, 3]);
        settle(&mut lab);
        assert_eq!([0, 1, 2].map(|node| status(&lab, node).healed_blocks), [1, 1, 0]);
        lab.await_synchronized();
    }
}

#[test]
fn partial_write_fails_while_no_connected_copy_has_its_block() {
    for mut lab in checked("ccc") {
        lab.isolate(2);
        lab.drop_copy(2);
        damage(&mut lab, &[0, 1]);
        let id = write_sectors(&mut lab, 41, 1, 2);
        assert_eq!(lab.await_reply(id), Err(RequestError::Disk));
        lab.rejoin(2);
        lab.run_until("the block is healed", |lab| status(lab, 0).healed_blocks == 1);
        let id = lab.begin_read(5);
        assert_eq!(lab.await_reply(id), Ok(vec![1; 4096]));
    }
}

/// Node 0 has resynced a rotten block without a checksum to the new node 2. Only the absent node 1 has the right data.
fn with_resynced_rot() -> impl Iterator<Item = Lab> {
    checked("cc").map(|mut lab| {
        lab.isolate(1);
        lab.drop_copy(1);
        lab.command(0, Command::Down).unwrap();
        let disk = &mut lab.nodes[0].disk;
        let crc = shimai_checksums::block_crc(&[1; 4096]).to_be_bytes();
        let entry = disk.windows(4).position(|bytes| bytes == crc).expect("the table has the checksum");
        disk[entry] ^= 1;
        damage(&mut lab, &[0]);
        lab.restart(0);
        lab.promote(0);
        lab.add_copy();
        lab.count_copy(2);
        assert_eq!([0, 1, 2].map(|node| *lab.stored(node, 5)), [9, 1, 9]);
        lab
    })
}

#[test]
fn returning_copy_heals_the_unverified_data_of_a_resync() {
    for mut lab in with_resynced_rot() {
        lab.rejoin(1);
        lab.count_copy(1);
        settle(&mut lab);
        assert_eq!([0, 1, 2].map(|node| *lab.stored(node, 5)), [1; 3]);
        assert_eq!([0, 1, 2].map(|node| status(&lab, node).corrected_blocks), [1, 0, 1]);
    }
}

#[test]
fn returning_copy_heals_the_unverified_data_of_a_resync_after_the_primary_has_restarted() {
    for mut lab in with_resynced_rot() {
        lab.command(0, Command::Secondary).unwrap();
        lab.command(0, Command::Down).unwrap();
        lab.restart(0);
        lab.promote(0);
        // Neither a read nor a scrub may confirm the data by the copy that the resync has made.
        assert_eq!(lab.read(5), 9);
        lab.ask(0, DifferenceRequest::Scrub).unwrap();
        settle(&mut lab);
        lab.rejoin(1);
        lab.count_copy(1);
        settle(&mut lab);
        assert_eq!(lab.copy_status(0).verify[0].differing_kib(), 0);
        assert_eq!([0, 1, 2].map(|node| *lab.stored(node, 5)), [1; 3]);
    }
}
