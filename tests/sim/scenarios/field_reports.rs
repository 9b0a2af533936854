//! Two-node scenarios based on reports of DRBD failures in production.

use shimai_model::state::{ConnectionState, DiskState};
use shimai_replica::event::{Command, Event};
use shimai_wire::command::Command as PacketType;

use super::Scenario;
use crate::profile::{Fault, Profile, SECOND};
use crate::runner::sample;
use crate::simulation::Simulation;

/// DRBD 9.3.2 and 9.3.3: a diskless Primary kept writing under the generation of an absent disk, which later returned
/// as current. Here both nodes lose power just after the first such write, and the old disk returns first.
#[test]
fn drbd_9_3_3_diskless_uuid() {
    for seed in sample(900..912) {
        let mut scenario = Scenario::serving(Profile::plain(seed, 8));
        scenario.force_detach(0);
        let id = scenario.sim.write(0, 0, (64, 72), true);
        scenario.until_requests_done();
        (0..2).for_each(|node| scenario.lose_power(node));
        let current = |node| scenario.sim.stable_superblock(node, 0).map(|it| it.generations.current.masked());
        scenario.expect(
            scenario.acked(id) && current(0) != current(1),
            "the disks have different generations before the reply",
        );
        (0..2).for_each(|node| scenario.start(node));
        scenario.assert_connection(0, ConnectionState::SyncTarget);
        scenario.end();
    }
}

/// LINSTOR put the same "day 0" generation on every new disk of a volume, so a re-created disk appeared UpToDate.
/// shimai skips the initial resync with a fresh random generation, which new metadata never has.
#[test]
fn day0_uuid_reprovision() {
    for seed in sample(912..920) {
        let mut scenario = Scenario::begin_with(Profile { starts_in_sync: false, ..Profile::plain(seed, 4) });
        let is_ready =
            |sim: &Simulation, node| sim.facts(node, 0).is_some_and(|it| it.peer_disk == DiskState::Inconsistent);
        scenario.until("both blank", |sim| (0..2).all(|node| is_ready(sim, node)));
        scenario.command(0, Command::NewCurrentUuid { volume: 0, clear_bitmap: true });
        scenario.until_in_sync();
        scenario.promote(0, false);
        scenario.write(0, 64, 8);
        scenario.until_requests_done();
        scenario.until_in_sync();
        // The Primary was the last node that could have started a new generation for the replaced disk.
        scenario.lose_power(0);
        scenario.sim.install_disks(1, crate::host::Node::disks(&scenario.sim.profile, 1, false));
        (0..2).for_each(|node| scenario.start(node));
        scenario.assert_connection(1, ConnectionState::SyncTarget);
        let blocks = scenario.sim.layouts[0].usable_sectors.div_ceil(8);
        scenario.expect(scenario.facts(1).dirty == Some(blocks), "every block is marked for resync");
        scenario.end();
    }
}

/// DRBD issue 40: a target stayed paused forever, waiting for a peer that had lost its disk. Here the source's resync
/// waits for another resync, and its disk detaches and reattaches meanwhile.
#[test]
fn drbd_40_connection_dependency() {
    for seed in sample(920..928) {
        let mut scenario = Scenario::with_outdated_peer(Profile::plain(seed, 8), &[0, 800, 8000]);
        scenario.sim.close_volume(0);
        scenario.command(0, Command::Secondary);
        scenario.until_commands_done();
        scenario.sim.deliver(0, Event::ResyncOrder { volume: 0, held: true });
        scenario.start(1);
        scenario.assert_connection(1, ConnectionState::PausedSyncT);
        scenario.force_detach(0);
        scenario.run_for(SECOND);
        scenario.sim.deliver(0, Event::ResyncOrder { volume: 0, held: false });
        scenario.sim.attach(0, 0);
        scenario.end();
    }
}

/// DRBD issue 143: a node missed the end of a resync and was then Outdated. It was chosen as the source and refused, so
/// the nodes reconnected thirteen times a second.
#[test]
fn drbd_143_missed_finish() {
    for seed in sample(928..936) {
        let mut scenario = Scenario::with_outdated_peer(Profile::plain(seed, 8), &[0, 800]);
        scenario.sim.close_volume(0);
        scenario.command(0, Command::Secondary);
        scenario.start(1);
        scenario.assert_connection(1, ConnectionState::SyncTarget);
        scenario.until_disk(1, DiskState::UpToDate);
        scenario.expect(
            scenario.facts(0).connection == ConnectionState::SyncSource,
            "the source has not learned that the resync ended",
        );
        scenario.sim.network.blocked = [true; 2];
        scenario.sim.cut(Fault::Cut);
        scenario.until_disconnected(0);
        scenario.command(0, Command::Outdate { volume: 0 });
        scenario.until_disk(0, DiskState::Outdated);
        let handshakes = |scenario: &Scenario| scenario.sim.filter.sent(0, PacketType::Protocol);
        let before = handshakes(&scenario);
        scenario.sim.network.blocked = [false; 2];
        scenario.until_in_sync();
        scenario.expect(handshakes(&scenario) == before + 1, "one handshake settles it");
        scenario.end();
    }
}
