//! Tests under a cluster manager: lease expiry and renewal, replicas leaving the in-sync set, and the end of a tenure.

use super::*;
use crate::replica::Grant;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::settings::Fencing;

const LEASE: Duration = Duration::from_secs(2);
const NEXT: GenerationId = GenerationId(0x7770 << 40);

fn managed() -> Settings {
    let mut settings = settings();
    settings.is_managed = true;
    settings.peers[0].fencing = Fencing::ResourceAndStonith;
    settings
}

fn grant(scene: &mut Scene, counts_own: bool, counts_peer: bool) {
    let lease_end = scene.now + LEASE;
    let grant = Grant { tenure: 1, lease_end, counts_own, counted_peers: counts_peer.into() };
    scene.event(Event::Permitted(Some(grant)));
}

/// A Primary with a live lease and a connected, in-sync peer.
fn primary() -> Scene {
    let mut scene = Scene::begin_with(managed());
    scene.shake_hands(&EQUAL);
    grant(&mut scene, true, true);
    scene.promote();
    assert!(scene.lost.is_empty());
    scene
}

fn lose(scene: &mut Scene) {
    let socket = scene.link[0];
    scene.event(Event::Closed { socket, reason: "cut".into() });
}

fn replied(scene: &Scene, id: u64) -> Option<bool> {
    scene.replies.get(&id).copied()
}

fn current(scene: &Scene) -> u64 {
    scene.generations().current.masked()
}

#[test]
fn replies_wait_after_lease_expiry_and_resume_on_renewal() {
    let mut scene = primary();
    let early = scene.write(3, 1);
    scene.acknowledge();
    assert_eq!(replied(&scene, early), Some(true));

    let write = scene.write(4, 1);
    scene.now = scene.now + LEASE;
    scene.acknowledge();
    let read = scene.read(3, 1);
    assert_eq!([write, read].map(|id| replied(&scene, id)), [None; 2]);
    grant(&mut scene, true, true);
    assert_eq!([write, read].map(|id| replied(&scene, id)), [Some(true); 2]);
}

/// Data read before the lease expired may be stale by the time the reply is sent.
#[test]
fn a_read_that_ends_after_the_lease_waits_too() {
    let mut scene = primary();
    scene.holds_back = |operation| matches!(operation, DiskOperation::Read { .. });
    let read = scene.read(3, 1);
    scene.now = scene.now + LEASE;
    scene.let_go();
    assert_eq!(replied(&scene, read), None);
    grant(&mut scene, true, true);
    assert_eq!(replied(&scene, read), Some(true));
}

/// Otherwise its client would wait forever, and the resource could not go down.
#[test]
fn a_read_that_ends_after_the_tenure_fails() {
    let mut scene = primary();
    scene.holds_back = |operation| matches!(operation, DiskOperation::Read { .. });
    let read = scene.read(3, 1);
    scene.command(Command::Abdicate);
    assert_eq!((scene.state().role, replied(&scene, read)), (Role::Secondary, None));
    scene.let_go();
    assert_eq!(replied(&scene, read), Some(false));
}

/// The peer may take over without that write.
#[test]
fn a_read_that_may_have_seen_a_write_is_answered_after_it() {
    let mut scene = primary();
    let write = scene.write(3, 1);
    let (same, other) = (scene.read(3, 1), scene.read(9, 1));
    assert_eq!([write, same, other].map(|id| replied(&scene, id)), [None, None, Some(true)]);
    let later = scene.write(3, 1);
    scene.acknowledge();
    assert_eq!([write, same].map(|id| replied(&scene, id)), [Some(true); 2]);
    let again = scene.read(3, 1);
    scene.order(Command::Abdicate);
    assert_eq!([later, again].map(|id| replied(&scene, id)), [Some(false); 2]);
}

#[test]
fn lost_peer_leaves_the_in_sync_set_before_any_reply_without_it() {
    let mut scene = primary();
    let write = scene.write(3, 1);
    lose(&mut scene);
    assert_eq!((&scene.lost[..], replied(&scene, write)), (&[LostCopy::Peer(0)][..], None));
    assert_eq!(current(&scene), COMMON.masked(), "the record comes first");
    scene.event(Event::Advance(vec![NEXT]));
    assert_eq!((current(&scene), replied(&scene, write)), (NEXT.masked(), None), "it still counts");
    grant(&mut scene, true, false);
    assert_eq!((current(&scene), replied(&scene, write)), (NEXT.masked(), Some(true)));
    assert_eq!((scene.state().pdsk, scene.bits()), (DiskState::Outdated, vec![3]));
}

/// A local generation beside the successor's would look like a split brain.
#[test]
fn a_promotion_that_loses_its_peer_begins_no_generation_by_itself() {
    let mut scene = Scene::begin_with(Settings { is_managed: true, ..settings() });
    scene.shake_hands(&EQUAL);
    grant(&mut scene, true, true);
    scene.command(Command::Primary { force: false });
    lose(&mut scene);
    assert_eq!((scene.state().role, &scene.lost[..]), (Role::Primary, &[LostCopy::Peer(0)][..]));
    scene.order(Command::Abdicate);
    assert_eq!((scene.state().role, current(&scene)), (Role::Secondary, COMMON.masked()));
}

/// The peer restarted so quickly that the cluster removes it from the in-sync set while it is connected.
#[test]
fn connected_peer_is_disconnected_when_the_generation_advances() {
    let mut scene = primary();
    scene.event(Event::Advance(vec![NEXT]));
    assert_eq!(current(&scene), NEXT.masked());
    assert!(scene.state().conn < ConnectionState::Connected, "it has the old one");
    grant(&mut scene, true, false);
    let write = scene.write(3, 1);
    assert_eq!((replied(&scene, write), current(&scene)), (Some(true), NEXT.masked()), "no other one is begun");
}

#[test]
fn connected_peer_with_a_failed_disk_leaves_the_in_sync_set() {
    let mut scene = primary();
    scene.say_state(ConnectionState::Connected, DiskState::Failed, DiskState::UpToDate);
    let write = scene.write(3, 1);
    assert_eq!((&scene.lost[..], replied(&scene, write)), (&[LostCopy::Peer(0)][..], None));
    scene.event(Event::Advance(vec![NEXT]));
    grant(&mut scene, true, false);
    assert_eq!(
        (current(&scene), replied(&scene, write)),
        (NEXT.masked(), Some(true)),
        "{:#?}",
        scene.machine.status(scene.now)
    );
}

#[test]
fn failed_local_disk_leaves_the_in_sync_set_before_any_reply() {
    let mut scene = primary();
    scene.lose_disk();
    assert_eq!(scene.lost, [LostCopy::Own]);
    let write = scene.write(3, 1);
    assert_eq!(replied(&scene, write), None);
    grant(&mut scene, false, true);
    scene.say_uuids(&Theirs { current: NEXT, bitmap: COMMON, ..EQUAL });
    scene.acknowledge();
    assert_eq!(replied(&scene, write), Some(true));
}

#[test]
fn lost_peer_reconnects_only_after_leaving_the_in_sync_set() {
    let mut scene = primary();
    scene.say_state(ConnectionState::Connected, DiskState::Failed, DiskState::UpToDate);
    lose(&mut scene);
    scene.cut_again();
    assert!(scene.state().conn < ConnectionState::WfReportParams);
    scene.event(Event::Advance(vec![NEXT]));
    grant(&mut scene, true, false);
    scene.shake_hands(&EQUAL);
    assert_eq!(scene.state().conn, ConnectionState::WfBitMapS);
}

/// Loses the peer with one acknowledged and one unacknowledged write, and a flush that waits for both.
fn lose_with_unconfirmed_writes() -> (Scene, [u64; 2]) {
    let mut scene = primary();
    scene.write(3, 1);
    scene.acknowledge();
    let asked = [scene.write(5, 1), scene.flush()];
    scene.cut();
    assert_eq!((&scene.lost[..], asked.map(|id| replied(&scene, id))), (&[LostCopy::Peer(0)][..], [None; 2]));
    (scene, asked)
}

fn blocks_sent(scene: &Scene) -> Vec<u64> {
    scene.heard_all(data_of).iter().map(|data| data.sector.0 / BLOCK_SECTORS).collect()
}

#[test]
fn peer_that_returns_before_its_removal_gets_the_unconfirmed_writes() {
    let (mut scene, [write, flush]) = lose_with_unconfirmed_writes();
    scene.shake_hands(&EQUAL);
    assert_eq!((blocks_sent(&scene), scene.lost.len()), (vec![3, 5], 0));
    assert_eq!([write, flush].map(|id| replied(&scene, id)), [None; 2]);
    scene.acknowledge();
    assert_eq!([write, flush].map(|id| replied(&scene, id)), [Some(true), None]);
    for barrier in scene.heard_all(barrier_of) {
        scene.say(Stream::Meta, &Packet::BarrierAck { barrier, writes: 1 });
    }
    assert_eq!((replied(&scene, flush), current(&scene)), (Some(true), COMMON.masked()));
    assert_eq!((scene.state().pdsk, scene.bits()), (DiskState::UpToDate, vec![]));
}

#[test]
fn restarted_or_changed_peer_waits_for_its_removal_from_the_set() {
    for (counter, theirs) in [(2, EQUAL), (1, NEWER)] {
        let (mut scene, [write, _]) = lose_with_unconfirmed_writes();
        scene.peer_start.counter = counter;
        scene.shake_hands(&theirs);
        assert!(scene.state().conn < ConnectionState::WfReportParams);
        assert_eq!((blocks_sent(&scene), scene.bits(), scene.lost.len()), (vec![], vec![3, 5], 1));
        scene.event(Event::Advance(vec![NEXT]));
        grant(&mut scene, true, false);
        assert_eq!(replied(&scene, write), Some(true));
    }
}

/// The peer's removal (`Drop`) was committed anyway, and this node has not applied it when its own disk fails.
#[test]
fn disk_that_may_be_the_last_in_sync_is_not_compared() {
    let mut scene = primary();
    scene.cut();
    scene.shake_hands(&EQUAL);
    scene.lose_disk();
    scene.command(Command::Attach { volume: 0, facts: scene.device() });
    assert_eq!((scene.state().disk, &scene.lost[..]), (DiskState::Attaching, &[LostCopy::Own][..]));
    scene.event(Event::Advance(vec![NEXT]));
    assert_eq!(scene.lost, [LostCopy::Own, LostCopy::Peer(0)], "nothing waits for the peer's copy to stay");
}

/// If this node crashed between the two retransmissions, the peer would be promoted without the second, acknowledged
/// write.
#[test]
fn overlapping_acknowledged_writes_are_marked_instead_of_resent() {
    let mut scene = primary();
    for blocks in [2, 1] {
        scene.write(3, blocks);
        scene.acknowledge();
    }
    lose(&mut scene);
    assert_eq!((scene.bits(), scene.lost.len()), (vec![3, 4], 1));
}

#[test]
fn successor_uses_the_generation_from_the_cluster_log() {
    let mut scene = Scene::begin_with(managed());
    scene.shake_hands(&EQUAL);
    lose(&mut scene);
    scene.event(Event::Advance(vec![NEXT]));
    assert_eq!(current(&scene), NEXT.masked());
    grant(&mut scene, true, false);
    scene.order(Command::Primary { force: false });
    assert_eq!((current(&scene), scene.lost.len()), (NEXT.masked(), 0));
    let write = scene.write(3, 1);
    assert_eq!(replied(&scene, write), Some(true));
}

#[test]
fn disconnected_secondary_takes_its_disk_state_from_the_in_sync_set() {
    for (counts, expected) in [(true, DiskState::UpToDate), (false, DiskState::Outdated)] {
        let mut scene = Scene::begin_with(managed());
        scene.shake_hands(&EQUAL);
        lose(&mut scene);
        scene.event(Event::Standing(counts));
        assert_eq!(scene.state().disk, expected);
        scene.event(Event::Standing(true));
        assert_eq!(scene.state().disk, DiskState::UpToDate, "the record has the last word");
    }
}

#[test]
fn disk_stays_consistent_until_the_manager_reports_it_in_sync() {
    let mut scene = Scene::begin_with(Settings { is_managed: true, ..settings() });
    assert_eq!(scene.state().disk, DiskState::Consistent);
    scene.event(Event::Standing(true));
    assert_eq!(scene.state().disk, DiskState::UpToDate);
}

#[test]
fn end_of_tenure_fails_all_requests_and_starts_no_generation() {
    let mut scene = primary();
    let written = scene.write(3, 1);
    lose(&mut scene);
    let waiting = scene.write(5, 1);
    scene.order(Command::Abdicate);
    assert_eq!([written, waiting].map(|id| replied(&scene, id)), [Some(false); 2]);
    assert_eq!((scene.state().role, current(&scene)), (Role::Secondary, COMMON.masked()));
    assert_eq!(scene.bits(), [3], "whoever goes on compares it");
    let late = scene.write(6, 1);
    assert_eq!(replied(&scene, late), Some(false));
}

#[test]
fn a_disk_that_fails_after_the_tenure_makes_nothing_wait_for_data() {
    let mut scene = primary();
    scene.machine.settings.suspend_without_data = true;
    scene.holds_back = is_data_write;
    let write = scene.write(3, 1);
    scene.command(Command::Abdicate);
    scene.fail_held();
    assert_eq!((replied(&scene, write), scene.state().role), (Some(false), Role::Secondary));
}

/// An isolated Primary has not yet noticed the loss of its peer when its manager ends the tenure.
#[test]
fn a_tenure_that_ends_with_the_peer_connected_begins_no_generation_either() {
    let mut scene = primary();
    let write = scene.write(3, 1);
    scene.order(Command::Abdicate);
    assert_eq!(replied(&scene, write), Some(false));
    assert_eq!((scene.state().role, current(&scene)), (Role::Secondary, COMMON.masked()));
}

#[test]
fn planned_move_waits_for_io_in_flight_but_not_for_clients() {
    let mut scene = primary();
    scene.event(Event::Openers { volume: 0, openers: 1 });
    let asked = scene.command(Command::Secondary);
    assert_eq!(scene.answers.get(&asked), Some(&false), "an operator is told who is there");
    let written = scene.write(3, 1);
    let moved = scene.command(Command::StepDown);
    let late = scene.write(5, 1);
    assert_eq!((scene.answers.get(&moved), replied(&scene, written), replied(&scene, late)), (None, None, None));
    scene.acknowledge();
    scene.confirm(1);
    assert_eq!((scene.answers.get(&moved), replied(&scene, written)), (Some(&true), Some(true)));
    assert_eq!(
        (scene.state().role, replied(&scene, late)),
        (Role::Secondary, Some(false)),
        "the next tenure does not do it"
    );
    let down = scene.command(Command::Down);
    assert_ne!(scene.answers.get(&down), Some(&false), "clients of the last tenure are on their way out");
}

/// Otherwise the manager could not promote the peer, which has all the data.
#[test]
fn a_planned_move_does_not_wait_for_data_that_cannot_be_reached() {
    let mut scene = primary();
    let write = scene.write(3, 1);
    scene.lose_disk();
    lose(&mut scene);
    let moved = scene.command(Command::StepDown);
    assert_eq!((scene.answers.get(&moved), replied(&scene, write)), (Some(&true), Some(false)));
    assert_eq!(scene.state().role, Role::Secondary);
}

#[test]
fn a_planned_move_keeps_the_connection() {
    let mut scene = primary();
    scene.order(Command::StepDown);
    scene.order(Command::Abdicate);
    scene.order(Command::Part { keeps_secondary: true });
    assert_eq!(scene.state().conn, ConnectionState::Connected);
    scene.order(Command::Part { keeps_secondary: false });
    assert!(scene.state().conn < ConnectionState::Connected);
}

#[test]
fn handshake_waits_for_the_managers_peer_data() {
    let mut scene = Scene::begin_with(managed());
    scene.order(Command::Connect { discard_my_data: false, without_undo: false });
    let has_begun = |scene: &Scene| scene.said.iter().any(|packet| matches!(packet, Packet::ConnectionFeatures(_)));
    assert!(!has_begun(&scene));
    scene.event(Event::Acquainted(vec![acquaintance(None, 0)]));
    assert!(has_begun(&scene));
}

/// A Primary that can reach only its peer learns from it that its grant is superseded.
#[test]
fn peer_with_a_later_grant_ends_the_connection_and_notifies_the_manager() {
    let mut scene = primary();
    let write = scene.write(3, 1);
    scene.say(Stream::Data, &Packet::Introduction(introduction("bob", None, 1)));
    assert_eq!((&scene.overtaken[..], scene.state().conn), (&[][..], ConnectionState::Connected));
    scene.say(Stream::Data, &Packet::Introduction(introduction("bob", Some(2), 2)));
    assert_eq!((&scene.overtaken[..], replied(&scene, write)), (&[2][..], None));
    assert!(scene.state().conn < ConnectionState::Connected);
}

#[test]
fn changed_grant_is_sent_on_the_existing_connection() {
    let mut scene = primary();
    scene.said.clear();
    scene.event(Event::Acquainted(vec![acquaintance(Some(1), 1)]));
    assert!(scene.said.is_empty(), "nothing is new: {:?}", scene.said);
    scene.event(Event::Acquainted(vec![acquaintance(None, 1)]));
    assert_eq!(scene.said, [Packet::Introduction(introduction("alice", None, 1))]);
}

#[test]
fn resume_io_is_refused_while_an_in_sync_peer_lacks_writes() {
    let mut scene = primary();
    let write = scene.write(3, 1);
    lose(&mut scene);
    let asked = scene.command(Command::ResumeIo);
    assert_eq!((scene.answers.get(&asked), replied(&scene, write)), (Some(&false), None));
}

#[test]
fn in_sync_replica_is_not_overwritten_by_a_secondary() {
    for precedence in [Precedence::Generations, Precedence::Own, Precedence::NextHolder] {
        let mut scene = Scene::begin_with(managed());
        scene.greet(&NEWER);
        scene.event(Event::Acquainted(vec![Expectation { precedence, ..acquaintance(Some(1), 1) }]));
        scene.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(scene.state().conn == ConnectionState::WfBitMapT, precedence == Precedence::Generations);
    }
}

/// The peer's log lags: it does not know that it is in the in-sync set, and may be granted the volume at any moment.
#[test]
fn secondary_is_no_source_for_an_in_sync_peer() {
    use Precedence::{Generations, NextHolder, Own, Theirs};
    for precedence in [Generations, Own, Theirs, NextHolder] {
        let mut scene = Scene::begin_with(managed());
        scene.machine.begin_generation(VolumeIndex(0), PeerIndex(0));
        scene.greet(&EQUAL);
        scene.event(Event::Acquainted(vec![Expectation { precedence, ..acquaintance(None, 1) }]));
        scene.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(scene.state().conn == ConnectionState::WfBitMapS, matches!(precedence, Generations | Own));
    }
}

#[test]
fn secondary_is_no_source_for_an_in_sync_disk_that_skips_negotiating() {
    let mut scene = Scene::begin_with(managed());
    scene.open_streams(&EQUAL);
    scene.say_state(ConnectionState::WfReportParams, DiskState::Diskless, DiskState::Unknown);
    scene.machine.begin_generation(VolumeIndex(0), PeerIndex(0));
    scene.event(Event::Acquainted(vec![Expectation { precedence: Precedence::Theirs, ..acquaintance(None, 1) }]));
    assert_eq!(scene.state().conn, ConnectionState::Connected);
    scene.say_uuids(&EQUAL);
    scene.say_state(ConnectionState::Connected, DiskState::Outdated, DiskState::Diskless);
    assert!(scene.state().conn < ConnectionState::Connected);
}

#[test]
fn no_policy_solves_a_split_brain_under_a_manager() {
    let mut settings = managed();
    settings.peers[0].after_split_brain[0] = AfterSplitBrain::DiscardLeastChanges;
    let mut scene = Scene::begin_with(settings);
    scene.event(Event::Advance(vec![NEXT]));
    scene.shake_hands(&NEWER);
    assert!(scene.state().conn < ConnectionState::Connected, "{:?}", scene.state());
}

#[test]
fn peer_lost_just_before_joining_the_in_sync_set_is_reported() {
    let mut scene = primary();
    grant(&mut scene, true, false);
    lose(&mut scene);
    assert!(scene.lost.is_empty());
    grant(&mut scene, true, true);
    let write = scene.write(3, 1);
    assert_eq!((&scene.lost[..], replied(&scene, write)), (&[LostCopy::Peer(0)][..], None));
}

#[test]
fn local_disk_lost_just_before_joining_the_in_sync_set_is_reported() {
    let mut scene = primary();
    grant(&mut scene, false, true);
    scene.lose_disk();
    assert!(scene.lost.is_empty());
    grant(&mut scene, true, true);
    assert_eq!(scene.lost, [LostCopy::Own]);
}

/// The peer's new disk state comes on the other stream, later or never, and the peer could be promoted meanwhile.
#[test]
fn write_refused_by_an_in_sync_peer_waits_for_its_removal() {
    let mut scene = primary();
    let write = scene.write(3, 1);
    let Data { sector, block_id, sequence, .. } = scene.heard(data_of);
    scene.say(Stream::Meta, &Packet::NegAck(BlockAck { sector, block_id, bytes: 4096, sequence }));
    assert_eq!((&scene.lost[..], replied(&scene, write)), (&[LostCopy::Peer(0)][..], None));
    scene.event(Event::Advance(vec![NEXT]));
    grant(&mut scene, true, false);
    assert_eq!((replied(&scene, write), scene.bits()), (Some(true), vec![3]));
}

#[test]
fn a_read_that_ends_in_the_next_tenure_fails() {
    let mut scene = primary();
    scene.holds_back = |operation| matches!(operation, DiskOperation::Read { .. });
    let read = scene.read(3, 1);
    scene.order(Command::StepDown);
    grant(&mut scene, true, true);
    scene.promote();
    scene.let_go();
    assert_eq!(replied(&scene, read), Some(false));
}

/// Between equal generations, the bit alone would be ignored.
#[test]
fn a_write_that_reaches_the_disk_after_the_tenure_is_compared_later() {
    let mut scene = primary();
    scene.holds_back = |operation| !is_data_write(operation);
    let write = scene.write(3, 1);
    scene.command(Command::Abdicate);
    scene.let_go();
    assert_eq!((replied(&scene, write), scene.bits()), (Some(false), vec![3]));
    assert!(scene.machine.own_tuple(VolumeIndex(0), PeerIndex(0)).is_some_and(|own| own.crashed_primary));
}

#[test]
fn peer_is_no_resync_target_while_leaving_the_in_sync_set() {
    let mut scene = primary();
    scene.say_state(ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate);
    scene.say_uuids(&EQUAL);
    scene.say_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::UpToDate);
    assert!(scene.state().conn < ConnectionState::Connected && scene.state().conn != ConnectionState::StandAlone);
}

#[test]
fn managed_disk_is_detached_on_a_write_error_despite_pass_on() {
    let mut scene = primary();
    scene.machine.volumes[VolumeIndex(0)].settings.on_io_error = crate::replica::settings::OnIoError::PassOn;
    scene.holds_back = is_data_write;
    scene.write(3, 1);
    scene.fail_held();
    assert_eq!(scene.state().disk, DiskState::Diskless);
}

#[test]
fn interim_generation_identifies_its_parent() {
    let mut scene = primary();
    grant(&mut scene, true, false);
    lose(&mut scene);
    let current = scene.generations().current;
    assert!(current.is_interim_of(COMMON) && !current.is_secondarys_interim_of(COMMON), "{current}");
}

#[test]
fn read_completed_by_a_failed_disk_is_retried_on_the_peer() {
    let mut scene = primary();
    scene.holds_back = |operation| matches!(operation, DiskOperation::Read { .. });
    let read = scene.read(3, 1);
    scene.machine.fail_disk(VolumeIndex(0));
    scene.let_go();
    assert_eq!(replied(&scene, read), None);
    assert!(scene.said.iter().any(|packet| matches!(packet, Packet::DataRequest(_))));
}

#[test]
fn a_disk_that_is_not_compared_yet_takes_no_write() {
    let mut sender = primary();
    sender.write(3, 1);
    let mut scene = Scene::begin_with(managed());
    scene.shake_hands(&EQUAL);
    scene.lose_disk();
    scene.command(Command::Attach { volume: 0, facts: scene.device() });
    assert_eq!(scene.state().disk, DiskState::Negotiating);
    scene.say(Stream::Data, &Packet::Data(sender.heard(data_of)));
    assert_eq!((scene.block_on_disk(3), scene.bits()), (0, vec![3]));
}

#[test]
fn a_read_that_may_have_seen_a_write_fails_with_it() {
    let mut scene = primary();
    let (write, read) = (scene.write(3, 1), scene.read(3, 1));
    let Data { sector, block_id, sequence, .. } = scene.heard(data_of);
    scene.lose_disk();
    grant(&mut scene, false, true);
    scene.say(Stream::Meta, &Packet::NegAck(BlockAck { sector, block_id, bytes: 4096, sequence }));
    assert_eq!([write, read].map(|id| replied(&scene, id)), [Some(false); 2]);
}

/// The Primary lost its disk only briefly, and the cluster continued with that disk.
#[test]
fn secondarys_interim_generation_yields_unless_only_it_is_in_sync() {
    for (precedence, yields) in [(Precedence::Generations, true), (Precedence::Own, false)] {
        let mut scene = Scene::begin_with(managed());
        scene.event(Event::Acquainted(vec![Expectation { precedence, ..acquaintance(None, 0) }]));
        scene.machine.begin_generation(VolumeIndex(0), PeerIndex(0));
        assert_eq!(scene.machine.own_tuple(VolumeIndex(0), PeerIndex(0)).map(|own| own.discard_my_data), Some(yields));
        let generations =
            &mut scene.machine.volumes[VolumeIndex(0)].disk.as_mut().expect("attached").superblock.generations;
        crate::generation::resync_started_source(generations, 0, COMMON, crate::generation::HistoryRules::V08);
        assert_eq!(
            scene.machine.own_tuple(VolumeIndex(0), PeerIndex(0)).map(|own| own.discard_my_data),
            Some(yields),
            "with a resync's id"
        );
    }
}

#[test]
fn disk_outside_the_in_sync_set_attaches_outdated_without_comparison() {
    let mut scene = Scene::begin_with(managed());
    scene.shake_hands(&EQUAL);
    scene.lose_disk();
    scene.event(Event::Standing(false));
    scene.say_state(ConnectionState::Connected, DiskState::Diskless, DiskState::Diskless);
    scene.command(Command::Attach { volume: 0, facts: scene.device() });
    scene.say_state(ConnectionState::Connected, DiskState::Diskless, DiskState::Negotiating);
    assert_eq!(scene.state().disk, DiskState::Outdated);
}

#[test]
fn hole_is_reported_only_where_a_read_would_be_served() {
    let mut scene = primary();
    let stamp = scene.machine.disk_stamp(scene.now, 0).expect("the disk is good");
    let shows = |scene: &Scene, block| {
        let hole = SectorRange { start: BlockIndex(block).sector(), sectors: BLOCK_SECTORS };
        scene.machine.may_show_hole(scene.now, 0, stamp, hole)
    };
    scene.write(3, 1);
    assert!(!shows(&scene, 3) && shows(&scene, 4), "a successor may not have what is unanswered");
    scene.acknowledge();
    scene.confirm(1);
    assert!(shows(&scene, 3));
    scene.now = scene.now + LEASE;
    assert!(!shows(&scene, 3), "a successor may have filled it");
    grant(&mut scene, true, true);
    assert!(shows(&scene, 3));
    scene.order(Command::Detach { volume: 0, force: true });
    assert!(!shows(&scene, 3), "writes go to the peer alone");
}

/// The peer has not learned yet that its tenure is over. No operator would reconnect the two nodes.
#[test]
fn managed_node_retries_connecting_to_a_peer_that_is_still_primary() {
    let mut scene = primary();
    let (conn, disk) = (ConnectionState::Connected.number(), DiskState::UpToDate.number());
    let word = StateWord::default().with_role(Role::Primary.number()).with_conn(conn).with_disk(disk).with_pdsk(disk);
    scene.say(Stream::Data, &Packet::State(word));
    let conn = scene.state().conn;
    assert!(ConnectionState::Disconnecting < conn && conn < ConnectionState::Connected, "{conn}");
}

#[test]
fn peer_leaves_the_in_sync_set_before_the_resync_of_added_space() {
    for record_goes_on in [true, false] {
        let mut scene = primary();
        scene.view.resize(2 * DEVICE_BYTES, 0);
        scene.stable.resize(2 * DEVICE_BYTES, 0);
        scene.say(Stream::Data, &Packet::Sizes(Sizes { d_size: 16_000, c_size: 0, ..scene.heard(sizes_of) }));
        assert_eq!((scene.machine.device_sectors(0), scene.state().conn), (16_000, ConnectionState::Connected));
        assert_eq!(scene.lost, [LostCopy::Peer(0)]);
        if record_goes_on {
            scene.event(Event::Advance(vec![NEXT]));
        }
        grant(&mut scene, true, false);
        assert!(scene.state().conn < ConnectionState::Connected && scene.bits().contains(&1999));
        assert_ne!(current(&scene), COMMON.masked());
    }
}

#[test]
fn resize_is_refused_while_only_the_secondary_is_in_sync() {
    let mut scene = primary();
    grant(&mut scene, false, true);
    let id =
        scene.command(Command::Resize { volume: 0, sectors: None, assume_peer_has_space: false, assume_clean: false });
    assert_eq!(scene.answers.get(&id), Some(&false));
}

/// Both disks were lost at once, so the peer's has started no generation.
#[test]
fn primary_disk_outside_the_in_sync_set_is_no_source_for_one_in_it() {
    let mut scene = primary();
    scene.holds_back = is_data_write;
    scene.write(3, 1);
    scene.acknowledge();
    scene.fail_held();
    grant(&mut scene, false, true);
    scene.attach();
    scene.say_uuids(&EQUAL);
    scene.say_state(ConnectionState::WfBitMapT, DiskState::Outdated, DiskState::UpToDate);
    assert!(scene.state().conn < ConnectionState::Connected, "{:?}", scene.state());
}

#[test]
fn in_sync_disk_becomes_uptodate_beside_a_diskless_secondary() {
    let mut scene = Scene::begin_with(managed());
    scene.order(Command::Outdate { volume: 0 });
    scene.open_streams(&EQUAL);
    scene.say_state(ConnectionState::WfReportParams, DiskState::Diskless, DiskState::Unknown);
    assert_eq!((scene.state().conn, scene.state().disk), (ConnectionState::Connected, DiskState::Outdated));
    scene.event(Event::Standing(true));
    assert_eq!(scene.state().disk, DiskState::UpToDate);
}
