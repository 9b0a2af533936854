//! Scenarios for the handshake between nodes with different histories.

use shimai_model::state::{ConnectionState, DiskState};
use shimai_replica::event::Command;
use shimai_wire::command as packet;
use shimai_wire::packet::AfterSplitBrain;

use super::Scenario;
use crate::profile::{Fault, MICROSECOND, MILLISECOND, Profile, SECOND};
use crate::runner::sample;
use crate::simulation::Simulation;

#[test]
fn target_reattached_repeatedly_before_a_slow_source_stays_related() {
    for seed in sample(60..63) {
        let mut scenario = Scenario::serving(Profile::idle(seed, 16, true));
        scenario.write(0, 0, 8);
        scenario.until_requests_done();
        let detached = |sim: &Simulation| {
            sim.facts(1, 0).is_some_and(|facts| facts.disk == DiskState::Diskless) && sim.nodes[1].disks[0].is_idle()
        };
        for round in 0..4 {
            scenario.sim.command(1, Command::Detach { volume: 0, force: true });
            scenario.until("detached", detached);
            if round == 0 {
                scenario.write(0, 0, 8);
                scenario.until_requests_done();
                scenario.sim.nodes[0].stalled_until = scenario.sim.now + 3 * SECOND;
            }
            scenario.sim.attach(1, 0);
            scenario.assert_connection(1, ConnectionState::WfSyncUuid);
        }
        // The target does not record the start of the resync either.
        scenario.sim.nodes[1].stalled_until = scenario.sim.now + 10 * SECOND;
        scenario.assert_connection(0, ConnectionState::SyncSource);
        scenario.lose_power(1);
        scenario.run_for(SECOND);
        scenario.start(1);
        scenario.end();
    }
}

#[test]
fn stale_disk_stays_stale_when_it_meets_a_diskless_node() {
    for seed in sample(64..67) {
        let mut scenario = Scenario::with_outdated_peer(Profile::idle(seed, 16, true), &[0]);
        scenario.sim.nodes[0].stalled_until = scenario.sim.now + 3 * SECOND;
        scenario.start(1);
        scenario.assert_connection(1, ConnectionState::WfSyncUuid);
        scenario.sim.command(0, Command::Detach { volume: 0, force: true });
        scenario.sim.cut(Fault::Cut);
        scenario.run_for(2 * SECOND);
        let facts = scenario.sim.facts(1, 0).expect("it runs");
        assert!(facts.disk < DiskState::UpToDate, "{}", facts.summary());
        scenario.until_device_free(0);
        scenario.run_for(100 * MILLISECOND);
        scenario.sim.attach(0, 0);
        scenario.until("back", |sim| sim.facts(0, 0).is_some_and(|facts| facts.disk == DiskState::UpToDate));
        scenario.sim.command(0, Command::Connect { discard_my_data: false, without_undo: false });
        scenario.end();
    }
}

#[test]
fn disks_attached_during_the_handshake_are_compared() {
    for seed in sample(70..76) {
        let mut scenario = Scenario::with_outdated_peer(Profile::idle(seed, 16, true), &[0]);
        scenario.lose_power(0);
        for node in 0..2 {
            scenario.until_device_free(node);
            scenario.sim.start(node);
            scenario.sim.connect(node);
        }
        let is_in_handshake = |sim: &Simulation| {
            (0..2)
                .all(|node| sim.facts(node, 0).is_some_and(|facts| facts.connection == ConnectionState::WfReportParams))
        };
        scenario.until("both are in the handshake", is_in_handshake);
        // Each node has reported that it is Diskless, and neither report has arrived.
        scenario.run_for(60 * MICROSECOND);
        let stall = scenario.sim.now + SECOND;
        scenario.sim.network.links.values_mut().for_each(|link| link.stalled_until = stall);
        (0..2).for_each(|node| scenario.sim.attach(node, 0));
        scenario.end();
    }
}

/// The other node's blank disk attaches just as this node is forced to Primary.
#[test]
fn blank_disk_attached_during_a_forced_promotion_is_resynced() {
    for seed in sample(130..200) {
        let mut scenario = Scenario::begin(seed, 6, false);
        let node = (seed % 2) as usize;
        scenario.until("connected, with a disk", |sim| {
            sim.facts(node, 0).is_some_and(|facts| facts.is_connected() && facts.disk == DiskState::Inconsistent)
        });
        scenario.run_for(seed % 7 * 200 * MICROSECOND);
        scenario.promote(node, true);
        scenario.end();
    }
}

/// Applications write after their node has reported its count of changed blocks, and before the nodes compare the
/// counts.
#[test]
fn discard_least_changes_uses_the_counts_that_were_exchanged() {
    for seed in sample(300..306) {
        let mut profile = Profile::plain(seed, 16);
        profile.peer.after_split_brain =
            [AfterSplitBrain::DiscardLeastChanges, AfterSplitBrain::Consensus, AfterSplitBrain::Disconnect];
        let mut scenario = Scenario::serving(profile);
        scenario.sim.network.blocked = [true; 2];
        scenario.sim.operator.disconnected(1, 0);
        scenario.command(1, Command::Disconnect { force: true });
        scenario.sim.cut(Fault::Cut);
        (0..2).for_each(|node| scenario.until_disconnected(node));
        (0..2).for_each(|sector| _ = scenario.write(0, sector * 64, 8));
        scenario.until_requests_done();
        scenario.promote(1, false);
        (0..3).for_each(|sector| _ = scenario.write(1, sector * 64, 8));
        scenario.until_requests_done();
        scenario.sim.close_volume(0);
        scenario.command(1, Command::Secondary);
        scenario.until_commands_done();
        scenario.sim.open(0, 0);
        scenario.sim.network.blocked = [false; 2];
        let sent = scenario.sim.filter.sent(0, packet::Command::Uuids);
        scenario.command(1, Command::Connect { discard_my_data: false, without_undo: false });
        scenario.until("told", |sim| sim.filter.sent(0, packet::Command::Uuids) > sent);
        let (link, _) = scenario.sim.network.link_of(0, false).expect("it is connected");
        let hold_delivery = |scenario: &mut Scenario, is_held| {
            let link = scenario.sim.network.links.get_mut(&link).expect("the link exists");
            link.ends.iter_mut().for_each(|end| end.is_delivery_held = is_held);
        };
        hold_delivery(&mut scenario, true);
        (10..15).for_each(|sector| _ = scenario.write(0, sector * 64, 8));
        scenario.until_requests_done();
        scenario.expect(
            scenario.facts(0).connection == ConnectionState::WfReportParams,
            "the generations are not compared yet",
        );
        hold_delivery(&mut scenario, false);
        scenario.run_for(2 * SECOND);
        let begun = scenario.sim.timeline.iter().any(|line| line.contains("-> WFBitMap"));
        scenario.expect(!begun, "by two blocks against three the Primary would lose, so nothing is decided");
    }
}

#[test]
fn a_dry_run_of_a_connection_changes_nothing() {
    for seed in sample(310..314) {
        let mut scenario = Scenario::with_outdated_peer(Profile::plain(seed, 16), &[0, 64]);
        scenario.sim.start(1);
        scenario.until_device_free(1);
        scenario.sim.attach(1, 0);
        scenario.until_disk(1, DiskState::UpToDate);
        scenario.run_for(3 * SECOND);
        let look = |scenario: &Scenario| {
            [0, 1].map(|node| {
                let facts = scenario.facts(node);
                let disk = &scenario.sim.nodes[node].disks[0];
                let superblock = crate::crash_image::superblock(&disk.stable, &scenario.sim.layouts[0], disk.bytes);
                (facts.disk, facts.dirty, facts.current, superblock.map(|it| (it.generations.clone(), it.flags)))
            })
        };
        let before = look(&scenario);
        scenario.sim.filter.dry_run = true;
        // This refusal is not caused by a split brain.
        scenario.sim.invariants.disturbed = true;
        scenario.sim.connect(1);
        scenario.until("refused", |sim| sim.timeline.iter().any(|line| line.contains("dry run: nothing was changed")));
        scenario.run_for(3 * SECOND);
        let is_same = format!("{before:?}") == format!("{:?}", look(&scenario));
        scenario.expect(is_same, "nothing has changed");
        scenario.sim.filter.dry_run = false;
        for node in 0..2 {
            scenario.sim.nodes[node].process.as_mut().expect("it is up").refused = false;
            scenario.sim.connect(node);
        }
        scenario.end();
    }
}

/// Applications have seen data that only the Primary's failed disk has. The other disk is stale, even before it is
/// marked so.
#[test]
fn diskless_primary_does_not_use_its_peers_stale_disk() {
    for seed in sample(320..326) {
        let mut scenario = Scenario::with_outdated_peer(Profile::plain(seed, 16), &[0]);
        scenario.stall_disk(0, 2 * SECOND);
        scenario.sim.start(1);
        scenario.sim.attach(1, 0);
        scenario.until_disk(1, DiskState::UpToDate);
        scenario.sim.connect(1);
        scenario.assert_connection(1, ConnectionState::WfSyncUuid);
        scenario.command(0, Command::Detach { volume: 0, force: true });
        scenario.run_for(100 * MILLISECOND);
        scenario.expect(scenario.facts(1).disk == DiskState::Outdated, "the disk has been compared");
        scenario.force_detach(1);
        let id = scenario.write(0, 64, 8);
        scenario.sim.attach(1, 0);
        let is_back = |sim: &Simulation| sim.facts(1, 0).is_some_and(|facts| facts.disk == DiskState::Outdated);
        scenario.until("the disk is back or considered UpToDate", |sim| {
            is_back(sim) || sim.facts(0, 0).is_some_and(|facts| facts.peer_disk == DiskState::UpToDate)
        });
        scenario.run_for(MILLISECOND);
        scenario.expect(
            scenario.facts(0).peer_disk < DiskState::UpToDate && !scenario.acked(id),
            "no write is acknowledged",
        );
        scenario.until_device_free(0);
        scenario.run_for(100 * MILLISECOND);
        scenario.sim.attach(0, 0);
        scenario.until_in_sync();
        scenario.end();
    }
}

/// A diskless Primary attaches its old disk, and the peer's disk detaches before they are compared. Writes that only
/// the peer's disk has would be missing.
#[test]
fn stale_disk_is_refused_if_the_peers_disk_detaches_before_comparison() {
    for (seed, writes) in sample((330..336).flat_map(|seed| [(seed, true), (seed, false)])) {
        let mut scenario = Scenario::serving(Profile::plain(seed, 16));
        scenario.write(0, 0, 8);
        scenario.until_requests_done();
        scenario.force_detach(0);
        if writes {
            scenario.write(0, 0, 8);
            // Flush, or the peer would disconnect when its disk detaches.
            scenario.sim.flush(0, 0);
            scenario.until_requests_done();
        }
        let (link, side) = scenario.sim.network.link_of(1, false).expect("it is connected");
        let hold_delivery = |scenario: &mut Scenario, is_held| {
            if let Some(link) = scenario.sim.network.links.get_mut(&link) {
                link.ends[side].is_delivery_held = is_held;
            }
        };
        hold_delivery(&mut scenario, true);
        scenario.sim.attach(0, 0);
        scenario.until_disk(0, DiskState::Negotiating);
        scenario.force_detach(1);
        scenario.until("told", |sim| sim.facts(0, 0).is_some_and(|facts| facts.peer_disk < DiskState::Inconsistent));
        scenario.run_for(100 * MILLISECOND);
        let disk = scenario.facts(0).disk;
        if writes {
            scenario.expect(disk < DiskState::Inconsistent, "the disk is detached again");
        } else {
            scenario.expect(disk == DiskState::UpToDate, "the disk has missed no write");
        }
        hold_delivery(&mut scenario, false);
        scenario.run_for(100 * MILLISECOND);
        scenario.sim.attach(1, 0);
        scenario.run_for(500 * MILLISECOND);
        scenario.until_device_free(0);
        scenario.sim.attach(0, 0);
        scenario.end();
    }
}
