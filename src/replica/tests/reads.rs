//! Tests that no read returns stale data, or data that may later disappear.

use super::*;
use crate::settings::OnIoError;

fn primary(settings: Settings) -> Fixture {
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture
}

#[test]
fn without_a_manager_too_a_read_shows_no_write_that_a_failover_would_lose() {
    let mut fixture = primary(settings());
    fixture.write(3, 1);
    let reads = [fixture.read(3, 1), fixture.read(9, 1)];
    assert_eq!(reads.map(|id| fixture.replies.get(&id)), [None, Some(&true)]);
    fixture.acknowledge();
    assert_eq!(fixture.replies.get(&reads[0]), Some(&true));
}

#[test]
fn read_waiting_for_a_write_completes_after_the_write_is_retried() {
    let mut fixture = primary(Settings { suspend_without_data: true, ..settings() });
    fixture.hold_filter = is_data_write;
    let requests = [fixture.write(3, 1), fixture.read(3, 1)];
    fixture.fail_held();
    fixture.peer_sends_uuids(&NEWER);
    fixture.close_from_peer();
    assert_eq!(requests.map(|id| fixture.replies.get(&id)), [None; 2]);
    fixture.complete_handshake(&NEWER);
    fixture.acknowledge();
    assert_eq!(requests.map(|id| fixture.replies.get(&id)), [Some(&true); 2]);
}

/// The other Primary sends this disk no more writes, and marks them only in its own bitmap.
#[test]
fn a_disk_that_was_kept_after_an_error_is_not_read_where_the_peer_may_have_written() {
    let mut settings = settings();
    settings.volumes[0].on_io_error = OnIoError::PassOn;
    settings.peers[0].allow_two_primaries = true;
    let mut fixture = primary(settings);
    fixture.peer_requests_promotion();
    fixture.hold_filter = is_data_write;
    fixture.receive_write(3);
    fixture.fail_held();
    assert_eq!((fixture.state().conn, fixture.state().disk), (ConnectionState::Connected, DiskState::Inconsistent));
    let read = fixture.read(9, 1);
    assert_eq!(fixture.replies.get(&read), None);
    assert!(matches!(fixture.sent.last(), Some(Packet::DataRequest(_))));
}

#[test]
fn read_pending_at_demotion_is_not_retried_on_a_reattached_disk() {
    let mut fixture = primary(settings());
    fixture.lose_disk();
    let read = fixture.read(3, 1);
    fixture.attach();
    fixture.run_command(Command::Secondary);
    fixture.close_from_peer();
    assert_eq!(fixture.replies.get(&read), Some(&false));
}
