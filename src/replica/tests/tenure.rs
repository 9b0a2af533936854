//! Tests under a cluster manager: lease expiry and renewal, replicas leaving the in-sync set, and the end of a tenure.

use super::*;
use crate::Grant;
use crate::index::{PeerIndex, VolumeIndex};
use crate::settings::Fencing;

const LEASE: Duration = Duration::from_secs(2);
const NEXT: GenerationId = GenerationId(0x7770 << 40);

fn managed() -> Settings {
    let mut settings = settings();
    settings.is_managed = true;
    settings.peers[0].fencing = Fencing::ResourceAndStonith;
    settings
}

fn grant(fixture: &mut Fixture, counts_own: bool, counts_peer: bool) {
    let lease_end = fixture.now + LEASE;
    let grant = Grant { tenure: 1, lease_end, counts_own, counted_peers: counts_peer.into() };
    fixture.event(Event::Permitted(Some(grant)));
}

/// A Primary with a live lease and a connected, in-sync peer.
fn primary() -> Fixture {
    primary_with(managed(), Features::NONE)
}

fn primary_with(settings: Settings, extra_features: Features) -> Fixture {
    let mut fixture = Fixture::with_settings(settings);
    fixture.extra_features = extra_features;
    fixture.complete_handshake(&EQUAL);
    grant(&mut fixture, true, true);
    fixture.promote();
    assert!(fixture.lost.is_empty());
    fixture
}

fn lose(fixture: &mut Fixture) {
    let socket = fixture.link[0];
    fixture.event(Event::Closed { socket, reason: "cut".into() });
}

fn replied(fixture: &Fixture, id: u64) -> Option<bool> {
    fixture.replies.get(&id).copied()
}

fn current(fixture: &Fixture) -> u64 {
    fixture.generations().current.masked()
}

#[test]
fn replies_wait_after_lease_expiry_and_resume_on_renewal() {
    let mut fixture = primary();
    let early = fixture.write(3, 1);
    fixture.acknowledge();
    assert_eq!(replied(&fixture, early), Some(true));

    let write = fixture.write(4, 1);
    fixture.now = fixture.now + LEASE;
    fixture.acknowledge();
    let read = fixture.read(3, 1);
    assert_eq!([write, read].map(|id| replied(&fixture, id)), [None; 2]);
    grant(&mut fixture, true, true);
    assert_eq!([write, read].map(|id| replied(&fixture, id)), [Some(true); 2]);
}

/// Data read before the lease expired may be stale by the time the reply is sent.
#[test]
fn a_read_that_ends_after_the_lease_waits_too() {
    let mut fixture = primary();
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Read { .. });
    let read = fixture.read(3, 1);
    fixture.now = fixture.now + LEASE;
    fixture.release_disk_operations();
    assert_eq!(replied(&fixture, read), None);
    grant(&mut fixture, true, true);
    assert_eq!(replied(&fixture, read), Some(true));
}

/// A read from another machine, which needs a confirmation of the grant.
fn remote_read(fixture: &mut Fixture) -> u64 {
    fixture.event(Event::ConfirmReads(vec![RequestId(fixture.last_id + 1)]));
    fixture.read(3, 1)
}

#[test]
fn remote_read_waits_for_a_ping_that_was_sent_after_it_arrived() {
    let mut fixture = primary();
    let pings = fixture.all_sent(ping_of).len();
    (0..pings).for_each(|_| fixture.peer_sends(Stream::Meta, &Packet::PingAck));
    let reads = [remote_read(&mut fixture), remote_read(&mut fixture), remote_read(&mut fixture), fixture.read(3, 1)];
    assert_eq!(reads.map(|id| replied(&fixture, id)), [None, None, None, Some(true)]);
    fixture.peer_sends(Stream::Meta, &Packet::PingAck);
    assert_eq!(reads.map(|id| replied(&fixture, id)), [Some(true), None, None, Some(true)]);
    fixture.peer_sends(Stream::Meta, &Packet::PingAck);
    assert_eq!(reads.map(|id| replied(&fixture, id)), [Some(true); 4]);
    assert_eq!(fixture.all_sent(ping_of).len(), pings + 2, "one ping serves all waiting reads");
}

#[test]
fn remote_read_without_the_peer_succeeds_only_if_that_leaves_the_in_sync_set() {
    for is_dropped in [false, true] {
        let mut fixture = primary();
        let read = remote_read(&mut fixture);
        lose(&mut fixture);
        assert_eq!(replied(&fixture, read), None);
        if is_dropped {
            fixture.event(Event::Advance(vec![NEXT]));
            grant(&mut fixture, true, false);
        } else {
            fixture.run_command(Command::RevokeTenure);
        }
        assert_eq!(replied(&fixture, read), Some(is_dropped));
    }
}

/// Otherwise its client would wait forever, and the resource could not go down.
#[test]
fn a_read_that_ends_after_the_tenure_fails() {
    let mut fixture = primary();
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Read { .. });
    let read = fixture.read(3, 1);
    fixture.command(Command::RevokeTenure);
    assert_eq!((fixture.state().role, replied(&fixture, read)), (Role::Secondary, None));
    fixture.release_disk_operations();
    assert_eq!(replied(&fixture, read), Some(false));
}

/// The peer may take over without that write.
#[test]
fn a_read_that_may_have_seen_a_write_is_answered_after_it() {
    let mut fixture = primary();
    let write = fixture.write(3, 1);
    let same = fixture.read(3, 1);
    let other = fixture.read(9, 1);
    assert_eq!([write, same, other].map(|id| replied(&fixture, id)), [None, None, Some(true)]);
    let later = fixture.write(3, 1);
    fixture.acknowledge();
    assert_eq!([write, same].map(|id| replied(&fixture, id)), [Some(true); 2]);
    let again = fixture.read(3, 1);
    fixture.run_command(Command::RevokeTenure);
    assert_eq!([later, again].map(|id| replied(&fixture, id)), [Some(false); 2]);
}

#[test]
fn lost_peer_leaves_the_in_sync_set_before_any_reply_without_it() {
    let mut fixture = primary();
    let write = fixture.write(3, 1);
    lose(&mut fixture);
    assert_eq!((&fixture.lost[..], replied(&fixture, write)), (&[LostCopy::Peer(0)][..], None));
    assert_eq!(current(&fixture), COMMON.masked(), "the record comes first");
    fixture.event(Event::Advance(vec![NEXT]));
    assert_eq!((current(&fixture), replied(&fixture, write)), (NEXT.masked(), None), "it still counts");
    grant(&mut fixture, true, false);
    assert_eq!((current(&fixture), replied(&fixture, write)), (NEXT.masked(), Some(true)));
    assert_eq!((fixture.state().pdsk, fixture.bits()), (DiskState::Outdated, vec![3]));
}

/// The order is repeated if another volume of the resource has missed it in a crash.
#[test]
fn repeated_advance_does_not_let_a_primary_write_alone_under_a_shared_generation() {
    let mut fixture = Fixture::with_settings(managed());
    fixture.complete_handshake(&EQUAL);
    lose(&mut fixture);
    fixture.event(Event::Advance(vec![COMMON]));
    grant(&mut fixture, true, false);
    fixture.command(Command::Primary { force: false });
    let write = fixture.write(3, 1);
    assert_eq!(replied(&fixture, write), Some(true));
    assert_ne!(current(&fixture), COMMON.masked());
}

/// A local generation beside the successor's would look like a split brain.
#[test]
fn a_promotion_that_loses_its_peer_begins_no_generation_by_itself() {
    let mut fixture = Fixture::with_settings(Settings { is_managed: true, ..settings() });
    fixture.complete_handshake(&EQUAL);
    grant(&mut fixture, true, true);
    fixture.command(Command::Primary { force: false });
    lose(&mut fixture);
    assert_eq!((fixture.state().role, &fixture.lost[..]), (Role::Primary, &[LostCopy::Peer(0)][..]));
    fixture.run_command(Command::RevokeTenure);
    assert_eq!((fixture.state().role, current(&fixture)), (Role::Secondary, COMMON.masked()));
}

/// The peer restarted so quickly that the cluster removes it from the in-sync set while it is connected.
#[test]
fn connected_peer_is_disconnected_when_the_generation_advances() {
    let mut fixture = primary();
    fixture.event(Event::Advance(vec![NEXT]));
    assert_eq!(current(&fixture), NEXT.masked());
    assert!(fixture.state().conn < ConnectionState::Connected, "it has the old one");
    grant(&mut fixture, true, false);
    let write = fixture.write(3, 1);
    assert_eq!((replied(&fixture, write), current(&fixture)), (Some(true), NEXT.masked()), "no other one is begun");
}

#[test]
fn connected_peer_with_a_failed_disk_leaves_the_in_sync_set() {
    let mut fixture = primary();
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Failed, DiskState::UpToDate);
    let write = fixture.write(3, 1);
    assert_eq!((&fixture.lost[..], replied(&fixture, write)), (&[LostCopy::Peer(0)][..], None));
    fixture.event(Event::Advance(vec![NEXT]));
    grant(&mut fixture, true, false);
    assert_eq!(
        (current(&fixture), replied(&fixture, write)),
        (NEXT.masked(), Some(true)),
        "{:#?}",
        fixture.resource.status(fixture.now)
    );
}

#[test]
fn failed_local_disk_leaves_the_in_sync_set_before_any_reply() {
    let mut fixture = primary();
    fixture.lose_disk();
    assert_eq!(fixture.lost, [LostCopy::Own]);
    let write = fixture.write(3, 1);
    assert_eq!(replied(&fixture, write), None);
    grant(&mut fixture, false, true);
    fixture.peer_sends_uuids(&PeerHandshake { current: NEXT, bitmap: COMMON, ..EQUAL });
    fixture.acknowledge();
    assert_eq!(replied(&fixture, write), Some(true));
}

#[test]
fn lost_peer_reconnects_only_after_leaving_the_in_sync_set() {
    let mut fixture = primary();
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Failed, DiskState::UpToDate);
    lose(&mut fixture);
    fixture.force_disconnect();
    assert!(fixture.state().conn < ConnectionState::WfReportParams);
    fixture.event(Event::Advance(vec![NEXT]));
    grant(&mut fixture, true, false);
    fixture.complete_handshake(&EQUAL);
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapS);
}

/// Loses the peer with one acknowledged and one unacknowledged write, and a flush that waits for both.
fn lose_with_unconfirmed_writes() -> (Fixture, [u64; 2]) {
    let mut fixture = primary();
    fixture.write(3, 1);
    fixture.acknowledge();
    let requested = [fixture.write(5, 1), fixture.flush()];
    fixture.close_from_peer();
    assert_eq!((&fixture.lost[..], requested.map(|id| replied(&fixture, id))), (&[LostCopy::Peer(0)][..], [None; 2]));
    (fixture, requested)
}

fn blocks_sent(fixture: &Fixture) -> Vec<u64> {
    fixture.all_sent(data_of).iter().map(|data| data.sector.0 / BLOCK_SECTORS).collect()
}

#[test]
fn peer_that_returns_before_its_removal_gets_the_unconfirmed_writes() {
    let (mut fixture, [write, flush]) = lose_with_unconfirmed_writes();
    fixture.complete_handshake(&EQUAL);
    assert_eq!((blocks_sent(&fixture), fixture.lost.len()), (vec![3, 5], 0));
    assert_eq!([write, flush].map(|id| replied(&fixture, id)), [None; 2]);
    fixture.acknowledge();
    assert_eq!([write, flush].map(|id| replied(&fixture, id)), [Some(true), None]);
    for barrier in fixture.all_sent(barrier_of) {
        fixture.peer_sends(Stream::Meta, &Packet::BarrierAck { barrier, writes: 1 });
    }
    assert_eq!((replied(&fixture, flush), current(&fixture)), (Some(true), COMMON.masked()));
    assert_eq!((fixture.state().pdsk, fixture.bits()), (DiskState::UpToDate, vec![]));
}

#[test]
fn restarted_or_changed_peer_waits_for_its_removal_from_the_set() {
    for (counter, theirs) in [(2, EQUAL), (1, NEWER)] {
        let (mut fixture, [write, _]) = lose_with_unconfirmed_writes();
        fixture.peer_start.counter = counter;
        fixture.complete_handshake(&theirs);
        assert!(fixture.state().conn < ConnectionState::WfReportParams);
        assert_eq!((blocks_sent(&fixture), fixture.bits(), fixture.lost.len()), (vec![], vec![3, 5], 1));
        fixture.event(Event::Advance(vec![NEXT]));
        grant(&mut fixture, true, false);
        assert_eq!(replied(&fixture, write), Some(true));
    }
}

/// The peer's removal (`Drop`) was committed anyway, and this node has not applied it when its own disk fails.
#[test]
fn disk_that_may_be_the_last_in_sync_is_not_compared() {
    let mut fixture = primary();
    fixture.close_from_peer();
    fixture.complete_handshake(&EQUAL);
    fixture.lose_disk();
    fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
    assert_eq!((fixture.state().disk, &fixture.lost[..]), (DiskState::Attaching, &[LostCopy::Own][..]));
    fixture.event(Event::Advance(vec![NEXT]));
    assert_eq!(fixture.lost, [LostCopy::Own, LostCopy::Peer(0)], "nothing waits for the peer's copy to stay");
}

/// If this node crashed between the two retransmissions, the peer would be promoted without the second, acknowledged
/// write.
#[test]
fn overlapping_acknowledged_writes_are_marked_instead_of_resent() {
    let mut fixture = primary();
    for blocks in [2, 1] {
        fixture.write(3, blocks);
        fixture.acknowledge();
    }
    lose(&mut fixture);
    assert_eq!((fixture.bits(), fixture.lost.len()), (vec![3, 4], 1));
}

#[test]
fn overlapping_unordered_writes_are_resent_in_order_with_the_newest_data() {
    let mut settings = managed();
    settings.peers[0].barrier_delay = Duration::from_millis(10);
    let mut fixture = primary_with(settings, Features::UNORDERED_WRITES);
    let [old, new] = [2, 1].map(|blocks| {
        let write = fixture.write(3, blocks);
        fixture.acknowledge();
        write as u8
    });
    fixture.close_from_peer();
    fixture.complete_handshake(&EQUAL);
    let resent = fixture.all_sent(data_of);
    let payloads: Vec<_> = resent.iter().map(|data| data.payload.to_vec()).collect();
    assert!(payloads == [[[new; 4096], [old; 4096]].concat(), vec![new; 4096]]);
    assert!(resent.iter().all(|data| !data.flags.contains(DataFlags::UNORDERED)));
    assert_eq!((fixture.bits(), fixture.lost.len()), (vec![], 0));
}

#[test]
fn successor_uses_the_generation_from_the_cluster_log() {
    let mut fixture = Fixture::with_settings(managed());
    fixture.complete_handshake(&EQUAL);
    lose(&mut fixture);
    fixture.event(Event::Advance(vec![NEXT]));
    assert_eq!(current(&fixture), NEXT.masked());
    grant(&mut fixture, true, false);
    fixture.run_command(Command::Primary { force: false });
    assert_eq!((current(&fixture), fixture.lost.len()), (NEXT.masked(), 0));
    let write = fixture.write(3, 1);
    assert_eq!(replied(&fixture, write), Some(true));
}

#[test]
fn disconnected_secondary_takes_its_disk_state_from_the_in_sync_set() {
    for (counts, expected) in [(true, DiskState::UpToDate), (false, DiskState::Outdated)] {
        let mut fixture = Fixture::with_settings(managed());
        fixture.complete_handshake(&EQUAL);
        lose(&mut fixture);
        fixture.event(Event::InSync(counts));
        assert_eq!(fixture.state().disk, expected);
        fixture.event(Event::InSync(true));
        assert_eq!(fixture.state().disk, DiskState::UpToDate, "the record has the last word");
    }
}

#[test]
fn disk_stays_consistent_until_the_manager_reports_it_in_sync() {
    let mut fixture = Fixture::with_settings(Settings { is_managed: true, ..settings() });
    assert_eq!(fixture.state().disk, DiskState::Consistent);
    fixture.event(Event::InSync(true));
    assert_eq!(fixture.state().disk, DiskState::UpToDate);
}

#[test]
fn end_of_tenure_fails_all_requests_and_starts_no_generation() {
    let mut fixture = primary();
    let written = fixture.write(3, 1);
    lose(&mut fixture);
    let waiting = fixture.write(5, 1);
    fixture.run_command(Command::RevokeTenure);
    assert_eq!([written, waiting].map(|id| replied(&fixture, id)), [Some(false); 2]);
    assert_eq!((fixture.state().role, current(&fixture)), (Role::Secondary, COMMON.masked()));
    assert_eq!(fixture.bits(), [3], "whoever goes on compares it");
    let late = fixture.write(6, 1);
    assert_eq!(replied(&fixture, late), Some(false));
}

#[test]
fn a_disk_that_fails_after_the_tenure_makes_nothing_wait_for_data() {
    let mut fixture = primary();
    fixture.resource.settings.suspend_without_data = true;
    fixture.hold_filter = is_data_write;
    let write = fixture.write(3, 1);
    fixture.command(Command::RevokeTenure);
    fixture.fail_held();
    assert_eq!((replied(&fixture, write), fixture.state().role), (Some(false), Role::Secondary));
}

/// An isolated Primary has not yet noticed the loss of its peer when its manager ends the tenure.
#[test]
fn a_tenure_that_ends_with_the_peer_connected_begins_no_generation_either() {
    let mut fixture = primary();
    let write = fixture.write(3, 1);
    fixture.run_command(Command::RevokeTenure);
    assert_eq!(replied(&fixture, write), Some(false));
    assert_eq!((fixture.state().role, current(&fixture)), (Role::Secondary, COMMON.masked()));
}

#[test]
fn planned_move_waits_for_io_in_flight_but_not_for_clients() {
    let mut fixture = primary();
    fixture.event(Event::Openers { volume: 0, openers: 1 });
    let requested = fixture.command(Command::Secondary);
    assert_eq!(fixture.command_results.get(&requested), Some(&false), "an operator is told who is there");
    let written = fixture.write(3, 1);
    let moved = fixture.command(Command::StepDown);
    let late = fixture.write(5, 1);
    assert_eq!(
        (fixture.command_results.get(&moved), replied(&fixture, written), replied(&fixture, late)),
        (None, None, None)
    );
    fixture.acknowledge();
    fixture.confirm(1);
    assert_eq!((fixture.command_results.get(&moved), replied(&fixture, written)), (Some(&true), Some(true)));
    assert_eq!(
        (fixture.state().role, replied(&fixture, late)),
        (Role::Secondary, Some(false)),
        "the next tenure does not do it"
    );
    let down = fixture.command(Command::Down);
    assert_ne!(fixture.command_results.get(&down), Some(&false), "clients of the last tenure are on their way out");
}

/// Otherwise the manager could not promote the peer, which has all the data.
#[test]
fn a_planned_move_does_not_wait_for_data_that_cannot_be_reached() {
    let mut fixture = primary();
    let write = fixture.write(3, 1);
    fixture.lose_disk();
    lose(&mut fixture);
    let moved = fixture.command(Command::StepDown);
    assert_eq!((fixture.command_results.get(&moved), replied(&fixture, write)), (Some(&true), Some(false)));
    assert_eq!(fixture.state().role, Role::Secondary);
}

#[test]
fn a_planned_move_keeps_the_connection() {
    let mut fixture = primary();
    fixture.run_command(Command::StepDown);
    fixture.run_command(Command::RevokeTenure);
    fixture.run_command(Command::ClosePreviousHolder { keeps_secondary: true });
    assert_eq!(fixture.state().conn, ConnectionState::Connected);
    fixture.run_command(Command::ClosePreviousHolder { keeps_secondary: false });
    assert!(fixture.state().conn < ConnectionState::Connected);
}

#[test]
fn handshake_waits_for_the_managers_peer_data() {
    let mut fixture = Fixture::with_settings(managed());
    fixture.run_command(Command::Connect { discard_my_data: false, without_undo: false });
    let has_begun =
        |fixture: &Fixture| fixture.sent.iter().any(|packet| matches!(packet, Packet::ConnectionFeatures(_)));
    assert!(!has_begun(&fixture));
    fixture.event(Event::Expectations(vec![expectation(None, 0)]));
    assert!(has_begun(&fixture));
}

/// A Primary that can reach only its peer learns from it that its grant is superseded.
#[test]
fn peer_with_a_later_grant_ends_the_connection_and_notifies_the_manager() {
    let mut fixture = primary();
    let write = fixture.write(3, 1);
    fixture.peer_sends(Stream::Data, &Packet::Introduction(cluster_handshake("bob", None, 1)));
    assert_eq!((&fixture.overtaken[..], fixture.state().conn), (&[][..], ConnectionState::Connected));
    fixture.peer_sends(Stream::Data, &Packet::Introduction(cluster_handshake("bob", Some(2), 2)));
    assert_eq!((&fixture.overtaken[..], replied(&fixture, write)), (&[2][..], None));
    assert!(fixture.state().conn < ConnectionState::Connected);
}

#[test]
fn changed_grant_is_sent_on_the_existing_connection() {
    let mut fixture = primary();
    fixture.sent.clear();
    fixture.event(Event::Expectations(vec![expectation(Some(1), 1)]));
    assert!(fixture.sent.is_empty(), "nothing is new: {:?}", fixture.sent);
    fixture.event(Event::Expectations(vec![expectation(None, 1)]));
    assert_eq!(fixture.sent, [Packet::Introduction(cluster_handshake("alice", None, 1))]);
}

#[test]
fn resume_io_is_refused_while_an_in_sync_peer_lacks_writes() {
    let mut fixture = primary();
    let write = fixture.write(3, 1);
    lose(&mut fixture);
    let requested = fixture.command(Command::ResumeIo);
    assert_eq!((fixture.command_results.get(&requested), replied(&fixture, write)), (Some(&false), None));
}

#[test]
fn in_sync_replica_is_not_overwritten_by_a_secondary() {
    for precedence in [Precedence::Generations, Precedence::Own, Precedence::NextHolder] {
        let mut fixture = Fixture::with_settings(managed());
        fixture.begin_handshake(&NEWER);
        fixture.event(Event::Expectations(vec![Expectation { precedence, ..expectation(Some(1), 1) }]));
        fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(fixture.state().conn == ConnectionState::WfBitMapT, precedence == Precedence::Generations);
    }
}

#[test]
fn secondaries_that_wait_for_a_grant_reconnect_when_the_record_changes() {
    let mut fixture = Fixture::with_settings(managed());
    fixture.begin_handshake(&NEWER);
    fixture
        .event(Event::Expectations(vec![Expectation { precedence: Precedence::NextHolder, ..expectation(None, 1) }]));
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    fixture.advance_time(Duration::from_secs(20));
    assert_eq!(fixture.state().conn, ConnectionState::WfConnection);
    fixture.event(Event::Expectations(vec![Expectation { precedence: Precedence::Theirs, ..expectation(None, 2) }]));
    fixture.advance_time(Duration::from_millis(100));
    assert_eq!(fixture.state().conn, ConnectionState::WfReportParams);
}

/// The peer's log lags: it does not know that it is in the in-sync set, and may be granted the volume at any moment.
#[test]
fn secondary_is_no_source_for_an_in_sync_peer() {
    use Precedence::{Generations, NextHolder, Own, Theirs};
    for precedence in [Generations, Own, Theirs, NextHolder] {
        let mut fixture = Fixture::with_settings(managed());
        fixture.resource.begin_generation(VolumeIndex(0), PeerIndex(0));
        fixture.begin_handshake(&EQUAL);
        fixture.event(Event::Expectations(vec![Expectation { precedence, ..expectation(None, 1) }]));
        fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(fixture.state().conn == ConnectionState::WfBitMapS, matches!(precedence, Generations | Own));
    }
}

#[test]
fn secondary_is_no_source_for_an_in_sync_disk_that_skips_negotiating() {
    let mut fixture = Fixture::with_settings(managed());
    fixture.open_streams(&EQUAL);
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::Diskless, DiskState::Unknown);
    fixture.resource.begin_generation(VolumeIndex(0), PeerIndex(0));
    fixture.event(Event::Expectations(vec![Expectation { precedence: Precedence::Theirs, ..expectation(None, 1) }]));
    assert_eq!(fixture.state().conn, ConnectionState::Connected);
    fixture.peer_sends_uuids(&EQUAL);
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Outdated, DiskState::Diskless);
    assert!(fixture.state().conn < ConnectionState::Connected);
}

#[test]
fn no_policy_solves_a_split_brain_under_a_manager() {
    let mut settings = managed();
    settings.peers[0].after_split_brain[0] = AfterSplitBrain::DiscardLeastChanges;
    let mut fixture = Fixture::with_settings(settings);
    fixture.event(Event::Advance(vec![NEXT]));
    fixture.complete_handshake(&NEWER);
    assert!(fixture.state().conn < ConnectionState::Connected, "{:?}", fixture.state());
}

#[test]
fn peer_lost_just_before_joining_the_in_sync_set_is_reported() {
    let mut fixture = primary();
    grant(&mut fixture, true, false);
    lose(&mut fixture);
    assert!(fixture.lost.is_empty());
    grant(&mut fixture, true, true);
    let write = fixture.write(3, 1);
    assert_eq!((&fixture.lost[..], replied(&fixture, write)), (&[LostCopy::Peer(0)][..], None));
}

#[test]
fn local_disk_lost_just_before_joining_the_in_sync_set_is_reported() {
    let mut fixture = primary();
    grant(&mut fixture, false, true);
    fixture.lose_disk();
    assert!(fixture.lost.is_empty());
    grant(&mut fixture, true, true);
    assert_eq!(fixture.lost, [LostCopy::Own]);
}

/// The peer's new disk state comes on the other stream, later or never, and the peer could be promoted meanwhile.
#[test]
fn write_refused_by_an_in_sync_peer_waits_for_its_removal() {
    let mut fixture = primary();
    let write = fixture.write(3, 1);
    let Data { sector, block_id, sequence, .. } = fixture.last_sent(data_of);
    fixture.peer_sends(Stream::Meta, &Packet::NegAck(BlockAck { sector, block_id, bytes: 4096, sequence }));
    assert_eq!((&fixture.lost[..], replied(&fixture, write)), (&[LostCopy::Peer(0)][..], None));
    fixture.event(Event::Advance(vec![NEXT]));
    grant(&mut fixture, true, false);
    assert_eq!((replied(&fixture, write), fixture.bits()), (Some(true), vec![3]));
}

#[test]
fn a_read_that_ends_in_the_next_tenure_fails() {
    let mut fixture = primary();
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Read { .. });
    let read = fixture.read(3, 1);
    fixture.run_command(Command::StepDown);
    grant(&mut fixture, true, true);
    fixture.promote();
    fixture.release_disk_operations();
    assert_eq!(replied(&fixture, read), Some(false));
}

/// Between equal generations, the bit alone would be ignored.
#[test]
fn a_write_that_reaches_the_disk_after_the_tenure_is_compared_later() {
    let mut fixture = primary();
    fixture.hold_filter = |operation| !is_data_write(operation);
    let write = fixture.write(3, 1);
    fixture.command(Command::RevokeTenure);
    fixture.release_disk_operations();
    assert_eq!((replied(&fixture, write), fixture.bits()), (Some(false), vec![3]));
    assert!(fixture.resource.own_tuple(VolumeIndex(0), PeerIndex(0)).is_some_and(|own| own.crashed_primary));
}

#[test]
fn peer_is_no_resync_target_while_leaving_the_in_sync_set() {
    let mut fixture = primary();
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate);
    fixture.peer_sends_uuids(&EQUAL);
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::UpToDate);
    assert!(fixture.state().conn < ConnectionState::Connected && fixture.state().conn != ConnectionState::StandAlone);
}

#[test]
fn managed_disk_is_detached_on_a_write_error_despite_pass_on() {
    let mut fixture = primary();
    fixture.resource.volumes[VolumeIndex(0)].settings.on_io_error = crate::settings::OnIoError::PassOn;
    fixture.hold_filter = is_data_write;
    fixture.write(3, 1);
    fixture.fail_held();
    assert_eq!(fixture.state().disk, DiskState::Diskless);
}

#[test]
fn interim_generation_identifies_its_parent() {
    let mut fixture = primary();
    grant(&mut fixture, true, false);
    lose(&mut fixture);
    let current = fixture.generations().current;
    assert!(current.is_interim_of(COMMON) && !current.is_secondarys_interim_of(COMMON), "{current}");
}

#[test]
fn read_completed_by_a_failed_disk_is_retried_on_the_peer() {
    let mut fixture = primary();
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Read { .. });
    let read = fixture.read(3, 1);
    fixture.resource.fail_disk(VolumeIndex(0));
    fixture.release_disk_operations();
    assert_eq!(replied(&fixture, read), None);
    assert!(fixture.sent.iter().any(|packet| matches!(packet, Packet::DataRequest(_))));
}

#[test]
fn a_disk_that_is_not_compared_yet_takes_no_write() {
    let mut sender = primary();
    sender.write(3, 1);
    let mut fixture = Fixture::with_settings(managed());
    fixture.complete_handshake(&EQUAL);
    fixture.lose_disk();
    fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
    assert_eq!(fixture.state().disk, DiskState::Negotiating);
    fixture.peer_sends(Stream::Data, &Packet::Data(sender.last_sent(data_of)));
    assert_eq!((fixture.block_on_disk(3), fixture.bits()), (0, vec![3]));
}

#[test]
fn a_read_that_may_have_seen_a_write_fails_with_it() {
    let mut fixture = primary();
    let write = fixture.write(3, 1);
    let read = fixture.read(3, 1);
    let Data { sector, block_id, sequence, .. } = fixture.last_sent(data_of);
    fixture.lose_disk();
    grant(&mut fixture, false, true);
    fixture.peer_sends(Stream::Meta, &Packet::NegAck(BlockAck { sector, block_id, bytes: 4096, sequence }));
    assert_eq!([write, read].map(|id| replied(&fixture, id)), [Some(false); 2]);
}

/// The Primary lost its disk only briefly, and the cluster continued with that disk.
#[test]
fn secondarys_interim_generation_yields_unless_only_it_is_in_sync() {
    for (precedence, yields) in [(Precedence::Generations, true), (Precedence::Own, false)] {
        let mut fixture = Fixture::with_settings(managed());
        fixture.event(Event::Expectations(vec![Expectation { precedence, ..expectation(None, 0) }]));
        fixture.resource.begin_generation(VolumeIndex(0), PeerIndex(0));
        assert_eq!(
            fixture.resource.own_tuple(VolumeIndex(0), PeerIndex(0)).map(|own| own.discard_my_data),
            Some(yields)
        );
        let generations =
            &mut fixture.resource.volumes[VolumeIndex(0)].disk.as_mut().expect("attached").superblock.generations;
        shimai_generation::resync_started_source(generations, 0, COMMON, shimai_generation::HistoryRules::V08);
        assert_eq!(
            fixture.resource.own_tuple(VolumeIndex(0), PeerIndex(0)).map(|own| own.discard_my_data),
            Some(yields),
            "with a resync's id"
        );
    }
}

#[test]
fn disk_outside_the_in_sync_set_attaches_outdated_without_comparison() {
    let mut fixture = Fixture::with_settings(managed());
    fixture.complete_handshake(&EQUAL);
    fixture.lose_disk();
    fixture.event(Event::InSync(false));
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Diskless, DiskState::Diskless);
    fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Diskless, DiskState::Negotiating);
    assert_eq!(fixture.state().disk, DiskState::Outdated);
}

#[test]
fn hole_is_reported_only_where_a_read_would_be_served() {
    let mut fixture = primary();
    let stamp = fixture.resource.disk_stamp(fixture.now, 0).expect("the disk is good");
    let shows = |fixture: &Fixture, block| {
        let hole = SectorRange { start: BlockIndex(block).sector(), sectors: BLOCK_SECTORS };
        fixture.resource.may_show_hole(fixture.now, 0, stamp, hole)
    };
    fixture.write(3, 1);
    assert!(!shows(&fixture, 3) && shows(&fixture, 4), "a successor may not have what is unanswered");
    fixture.acknowledge();
    fixture.confirm(1);
    assert!(shows(&fixture, 3));
    fixture.now = fixture.now + LEASE;
    assert!(!shows(&fixture, 3), "a successor may have filled it");
    grant(&mut fixture, true, true);
    assert!(shows(&fixture, 3));
    fixture.run_command(Command::Detach { volume: 0, force: true });
    assert!(!shows(&fixture, 3), "writes go to the peer alone");
}

/// The peer has not learned yet that its tenure is over. No operator would reconnect the two nodes.
#[test]
fn managed_node_retries_connecting_to_a_peer_that_is_still_primary() {
    let mut fixture = primary();
    let conn = ConnectionState::Connected.number();
    let disk = DiskState::UpToDate.number();
    let word = StateWord::default().with_role(Role::Primary.number()).with_conn(conn).with_disk(disk).with_pdsk(disk);
    fixture.peer_sends(Stream::Data, &Packet::State(word));
    let conn = fixture.state().conn;
    assert!(ConnectionState::Disconnecting < conn && conn < ConnectionState::Connected, "{conn}");
}

#[test]
fn peer_leaves_the_in_sync_set_before_the_resync_of_added_space() {
    for record_continues in [true, false] {
        let mut fixture = primary();
        fixture.view.resize(2 * DEVICE_BYTES, 0);
        fixture.stable.resize(2 * DEVICE_BYTES, 0);
        fixture.peer_sends(
            Stream::Data,
            &Packet::Sizes(Sizes { d_size: 16_000, c_size: 0, ..fixture.last_sent(sizes_of) }),
        );
        assert_eq!((fixture.resource.device_sectors(0), fixture.state().conn), (16_000, ConnectionState::Connected));
        assert_eq!(fixture.lost, [LostCopy::Peer(0)]);
        if record_continues {
            fixture.event(Event::Advance(vec![NEXT]));
        }
        grant(&mut fixture, true, false);
        assert!(fixture.state().conn < ConnectionState::Connected && fixture.bits().contains(&1999));
        assert_ne!(current(&fixture), COMMON.masked());
    }
}

#[test]
fn resize_is_refused_while_only_the_secondary_is_in_sync() {
    let mut fixture = primary();
    grant(&mut fixture, false, true);
    let id = fixture.command(Command::Resize {
        volume: 0,
        sectors: None,
        assume_peer_has_space: false,
        assume_clean: false,
        force: false,
    });
    assert_eq!(fixture.command_results.get(&id), Some(&false));
}

/// Both disks were lost at once, so the peer's has started no generation.
#[test]
fn primary_disk_outside_the_in_sync_set_is_no_source_for_one_in_it() {
    let mut fixture = primary();
    fixture.hold_filter = is_data_write;
    fixture.write(3, 1);
    fixture.acknowledge();
    fixture.fail_held();
    grant(&mut fixture, false, true);
    fixture.attach();
    fixture.peer_sends_uuids(&EQUAL);
    fixture.peer_sends_state(ConnectionState::WfBitMapT, DiskState::Outdated, DiskState::UpToDate);
    assert!(fixture.state().conn < ConnectionState::Connected, "{:?}", fixture.state());
}

#[test]
fn in_sync_disk_becomes_uptodate_beside_a_diskless_secondary() {
    let mut fixture = Fixture::with_settings(managed());
    fixture.run_command(Command::Outdate { volume: 0 });
    fixture.open_streams(&EQUAL);
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::Diskless, DiskState::Unknown);
    assert_eq!((fixture.state().conn, fixture.state().disk), (ConnectionState::Connected, DiskState::Outdated));
    fixture.event(Event::InSync(true));
    assert_eq!(fixture.state().disk, DiskState::UpToDate);
}
