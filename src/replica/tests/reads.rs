//! Tests that no read returns stale data, or data that may later disappear.

use super::*;
use crate::replica::settings::OnIoError;

fn primary(settings: Settings) -> Scene {
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene
}

#[test]
fn without_a_manager_too_a_read_shows_no_write_that_a_failover_would_lose() {
    let mut scene = primary(settings());
    scene.write(3, 1);
    let reads = [scene.read(3, 1), scene.read(9, 1)];
    assert_eq!(reads.map(|id| scene.replies.get(&id)), [None, Some(&true)]);
    scene.acknowledge();
    assert_eq!(scene.replies.get(&reads[0]), Some(&true));
}

#[test]
fn read_waiting_for_a_write_completes_after_the_write_is_retried() {
    let mut scene = primary(Settings { suspend_without_data: true, ..settings() });
    scene.holds_back = is_data_write;
    let requests = [scene.write(3, 1), scene.read(3, 1)];
    scene.fail_held();
    scene.say_uuids(&NEWER);
    scene.cut();
    assert_eq!(requests.map(|id| scene.replies.get(&id)), [None; 2]);
    scene.shake_hands(&NEWER);
    scene.acknowledge();
    assert_eq!(requests.map(|id| scene.replies.get(&id)), [Some(&true); 2]);
}

/// The other Primary sends this disk no more writes, and marks them only in its own bitmap.
#[test]
fn a_disk_that_was_kept_after_an_error_is_not_read_where_the_peer_may_have_written() {
    let mut settings = settings();
    settings.volumes[0].on_io_error = OnIoError::PassOn;
    settings.peers[0].allow_two_primaries = true;
    let mut scene = primary(settings);
    scene.ask_for_promotion();
    scene.holds_back = is_data_write;
    scene.receive_write(3);
    scene.fail_held();
    assert_eq!((scene.state().conn, scene.state().disk), (ConnectionState::Connected, DiskState::Inconsistent));
    let read = scene.read(9, 1);
    assert_eq!(scene.replies.get(&read), None);
    assert!(matches!(scene.said.last(), Some(Packet::DataRequest(_))));
}

#[test]
fn read_pending_at_demotion_is_not_retried_on_a_reattached_disk() {
    let mut scene = primary(settings());
    scene.lose_disk();
    let read = scene.read(3, 1);
    scene.attach();
    scene.order(Command::Secondary);
    scene.cut();
    assert_eq!(scene.replies.get(&read), Some(&false));
}
