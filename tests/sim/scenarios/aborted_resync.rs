//! Scenarios with resyncs that abort while the connection stays up, and with cancelled ranges. Their late packets must
//! not affect the next resync.

use shimai_model::state::{ConnectionState, DiskState};
use shimai_model::units::Sector;
use shimai_replica::digests::NamedHash;
use shimai_wire::command::Command;
use shimai_wire::packet::{BlockAck, BlockId, Packet};

use super::Scenario;
use crate::profile::{MILLISECOND, Profile};
use crate::runner::sample;

const SECTORS: [u64; 5] = [0, 64, 128, 192, 256];

/// Detaches and reattaches the target's disk while the source's packet `packet` is in transit on the data stream.
fn run_with_late_packet(seed: u64, state: ConnectionState, packet: Command) {
    let mut profile = Profile::plain(seed, 16);
    profile.peer.use_rle = true;
    let mut scenario = Scenario::with_outdated_peer(profile, &SECTORS);
    scenario.start(1);
    scenario.assert_connection(1, state);
    let (link, side) = scenario.sim.network.link_of(1, false).expect("it is connected");
    let hold_delivery = |scenario: &mut Scenario, is_held| {
        if let Some(link) = scenario.sim.network.links.get_mut(&link) {
            link.ends[side].is_delivery_held = is_held;
        }
    };
    hold_delivery(&mut scenario, true);
    scenario.until("the packet is sent", |sim| sim.filter.sent(0, packet) > 0);
    let sessions = scenario.sim.invariants.sessions;
    scenario.force_detach(1);
    scenario.sim.attach(1, 0);
    scenario.until_disk(1, DiskState::Negotiating);
    hold_delivery(&mut scenario, false);
    scenario.until_in_sync();
    scenario.expect(scenario.sim.invariants.sessions == sessions, "they stayed connected");
    scenario.end();
}

#[test]
fn late_bitmap_after_reattach_does_not_disconnect() {
    (220..226).for_each(|seed| run_with_late_packet(seed, ConnectionState::WfBitMapT, Command::CompressedBitmap));
}

#[test]
fn late_sync_uuid_after_reattach_does_not_disconnect() {
    (230..236).for_each(|seed| run_with_late_packet(seed, ConnectionState::WfSyncUuid, Command::SyncUuid));
}

/// Mimics a source that goes Ahead: one range is cancelled while the replies for the others are in transit.
#[test]
fn only_the_cancelled_resync_range_is_requested_again() {
    for seed in sample(340..344) {
        let mut scenario = Scenario::with_outdated_peer(Profile::plain(seed, 16), &SECTORS);
        scenario.sim.filter.hold_rules = vec![(0, Command::ResyncDataReply)];
        scenario.start(1);
        scenario.until("all are served", |sim| sim.filter.held() == SECTORS.len());
        scenario.sim.drop_first_held();
        let cancel = BlockAck { sector: Sector(SECTORS[0]), block_id: BlockId::RESYNC, bytes: 4096, sequence: 0 };
        scenario.sim.inject_packet(0, &Packet::ResyncCancel(cancel));
        scenario.run_for(500 * MILLISECOND);
        let requests = scenario.sim.filter.sent(1, Command::ResyncDataRequest);
        scenario.expect(requests == SECTORS.len() as u64 + 1, &format!("{requests} ranges have been asked for"));
        scenario.sim.release_held();
        scenario.end();
    }
}

/// The target's disk detaches and reattaches, once or twice, while its acknowledgements are in transit.
#[test]
fn source_restarts_a_resync_only_after_the_old_acks_arrive() {
    for (seed, times) in [(350, 1), (351, 1), (352, 2), (353, 2)] {
        let mut scenario = Scenario::with_outdated_peer(Profile::plain(seed, 16), &SECTORS);
        scenario.sim.filter.hold_rules = vec![(1, Command::ResyncWriteAck), (1, Command::PingAck)];
        scenario.start(1);
        scenario.until("acknowledged", |sim| sim.filter.held() > 0);
        for _ in 0..times {
            scenario.force_detach(1);
            // Acknowledgements from the earlier resync must not count for these writes.
            SECTORS.iter().for_each(|&sector| _ = scenario.write(0, sector, 8));
            scenario.until_requests_done();
            scenario.sim.attach(1, 0);
            scenario.assert_connection(1, ConnectionState::WfSyncUuid);
            scenario.run_for(500 * MILLISECOND);
            scenario.expect(scenario.facts(0).connection == ConnectionState::WfBitMapS, "the source waits");
        }
        scenario.sim.release_held();
        scenario.end();
    }
}

/// A crashed Primary is the source for the blocks that it may have written, most of which are equal. The replies that
/// say so are in transit when the target's disk detaches and reattaches.
#[test]
fn target_requests_again_only_after_the_old_replies_arrive() {
    for seed in sample(360..364) {
        let mut profile = Profile::plain(seed, 16);
        profile.peer.digests.csums = NamedHash::from_name("crc32c");
        let mut scenario = Scenario::serving(profile);
        scenario.write(0, 0, 8);
        scenario.until_requests_done();
        scenario.lose_power(0);
        scenario.until_disconnected(1);
        scenario.sim.filter.hold_rules = vec![(0, Command::ResyncIsInSync), (0, Command::PingAck)];
        scenario.start(0);
        scenario.until("found equal", |sim| sim.filter.held() > 0);
        scenario.promote(0, false);
        scenario.force_detach(1);
        (0..4).for_each(|number| _ = scenario.write(0, number * 512, 8));
        scenario.until_requests_done();
        let requests = scenario.sim.filter.sent(1, Command::ChecksumResyncRequest);
        scenario.sim.attach(1, 0);
        scenario.assert_connection(1, ConnectionState::SyncTarget);
        scenario.run_for(500 * MILLISECOND);
        let since = scenario.sim.filter.sent(1, Command::ChecksumResyncRequest) - requests;
        scenario.expect(since == 0, &format!("{since} ranges have been asked for"));
        scenario.sim.release_held();
        scenario.end();
    }
}
