//! Tests of when handlers run, and whose exit codes matter.

use super::*;
use crate::replica::event::DiskError;
use crate::replica::index::PeerIndex;
use crate::replica::settings::OnIoError;
use crate::wire::packet::{Data, DataFlags, ReplicationProtocol};

pub(super) fn with(handlers: &[Handler]) -> Settings {
    let handlers = handlers.iter().map(|handler| (*handler, "true".to_owned())).collect();
    Settings { handlers, ..settings() }
}

fn state_of(packet: &Packet) -> Option<StateWord> {
    if let Packet::State(word) = packet { Some(*word) } else { None }
}

#[test]
fn target_runs_before_resync_target_before_sending_its_bitmap() {
    let mut scene = Scene::begin_with(with(&[Handler::BeforeResyncTarget, Handler::AfterResyncTarget]));
    scene.shake_hands(&NEWER);
    scene.say_bits(&[5]);
    // Until the source has the target's bitmap it mirrors nothing, so its applications do not wait for the target.
    scene.pass(Duration::from_secs(500));
    scene.say(Stream::Data, &Packet::OutOfSync { sector: BlockIndex(8).sector(), bytes: 4096 });
    assert_eq!((scene.state().conn, scene.state().disk), (ConnectionState::WfBitMapT, DiskState::Outdated));
    assert_eq!((scene.heard_all(bitmap_of), scene.generations().current.masked()), (vec![], COMMON.masked()));
    scene.end_handler(Handler::BeforeResyncTarget, Some(0));
    assert_eq!((scene.state().conn, scene.heard_all(bitmap_of).is_empty()), (ConnectionState::WfSyncUuid, false));
    assert!(scene.bits().is_empty(), "what the source has changed is no change of ours");
    scene.say(Stream::Data, &Packet::SyncUuid(GenerationId(THEIRS.0 + 0x10)));
    assert_eq!(scene.bits(), [5, 8]);
    assert_eq!(scene.handler(), None, "it has been asked");
    assert_eq!((scene.state().conn, scene.state().disk), (ConnectionState::SyncTarget, DiskState::Inconsistent));
    for sector in scene.heard_all(asked_of) {
        let payload = vec![9; 4096].into();
        let reply = ReadReply { sector, block_id: BlockId::RESYNC, payload, digest: Bytes::new() };
        scene.say(Stream::Data, &Packet::ResyncDataReply(reply));
    }
    scene.pass(Duration::from_secs(1));
    if scene.state().conn == ConnectionState::SyncTarget {
        scene.say(Stream::Meta, &Packet::PingAck);
    }
    assert_eq!((scene.state().conn, scene.handler()), (ConnectionState::Connected, Some(Handler::AfterResyncTarget)));
}

#[test]
fn failed_before_resync_target_handler_leaves_the_data_intact() {
    for exit in [Some(1), Some(3), None] {
        let mut scene = Scene::begin_with(with(&[Handler::BeforeResyncTarget]));
        scene.shake_hands(&NEWER);
        scene.say_bits(&[5]);
        scene.end_handler(Handler::BeforeResyncTarget, exit);
        assert_eq!(scene.state().conn, ConnectionState::StandAlone, "{exit:?}");
        assert_eq!(scene.generations().current.masked(), COMMON.masked(), "nothing was taken over");
        assert_ne!(scene.state().disk, DiskState::Inconsistent);
    }
}

#[test]
fn before_resync_source_allows_the_resync_on_exit_code_0_or_3() {
    for (exit, begins) in [(Some(0), true), (Some(3), true), (Some(1), false), (None, false)] {
        let mut scene = Scene::begin_with(with(&[Handler::BeforeResyncSource]));
        scene.become_source(&[5]);
        assert_eq!(scene.heard_all(sync_uuid_of), []);
        scene.end_handler(Handler::BeforeResyncSource, exit);
        let conn = if begins { ConnectionState::SyncSource } else { ConnectionState::StandAlone };
        assert_eq!((scene.state().conn, scene.heard_all(sync_uuid_of).len()), (conn, usize::from(begins)), "{exit:?}");
    }
}

/// The handler's resync was aborted, and the next resync runs the handler again.
#[test]
fn handler_result_from_a_lost_connection_starts_no_resync() {
    let mut scene = Scene::begin_with(with(&[Handler::BeforeResyncSource]));
    scene.become_source(&[5]);
    scene.cut();
    let (id, _) = scene.handlers.remove(0);
    scene.shake_hands(&EQUAL);
    scene.say_bits(&[]);
    scene.event(Event::HandlerEnded { id, exit: Some(0) });
    assert_eq!(scene.state().conn, ConnectionState::WfBitMapS);
    scene.end_handler(Handler::BeforeResyncSource, Some(0));
    assert_eq!(scene.state().conn, ConnectionState::SyncSource);
}

#[test]
fn split_brain_runs_both_split_brain_handlers() {
    let mut scene = Scene::begin_with(with(&[Handler::InitialSplitBrain, Handler::SplitBrain]));
    scene.promote();
    scene.write(3, 1);
    scene.shake_hands(&NEWER);
    assert_eq!(scene.state().conn, ConnectionState::StandAlone);
    let asked: Vec<_> = scene.handlers.iter().map(|(_, handler)| *handler).collect();
    assert_eq!(asked, [Handler::InitialSplitBrain, Handler::SplitBrain]);
}

#[test]
fn local_io_error_handler_starts_before_the_peer_is_notified() {
    let mut settings = with(&[Handler::LocalIoError, Handler::PriOnInconDegr]);
    settings.volumes[0].on_io_error = OnIoError::CallHandler;
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.holds_back = is_data_write;
    scene.write(3, 1);
    scene.said.clear();
    let (ticket, _) = scene.held_back.remove(0);
    let error = DiskError { operation: "write", offset: 0, bytes: 4096, reason: "broken".into() };
    let mut actions = Vec::new();
    scene.machine.handle(scene.now, Event::Disk { ticket, result: Err(error) }, &mut actions);
    let position = |of: fn(&Action) -> bool| actions.iter().position(of);
    let handler =
        position(|it| matches!(it, Action::RunHandler { handler: Handler::LocalIoError, volume: Some(0), .. }));
    let packet = position(|it| matches!(it, Action::Send { .. }));
    assert!(handler.is_some() && handler < packet, "{actions:?}");
    for action in actions {
        scene.perform(action);
    }
    let failed = scene.heard(state_of).disk();
    assert!(failed < DiskState::Inconsistent.number(), "the peer knows: {failed}");
    assert_eq!(scene.handlers.len(), 1, "the peer's copy is good");
    // Then the peer is lost too.
    let socket = scene.link[0];
    scene.event(Event::Closed { socket, reason: "cut".into() });
    assert_eq!(scene.handlers.last().map(|(_, handler)| *handler), Some(Handler::PriOnInconDegr));
}

/// The source's mirrored writes queue up meanwhile, within the usual limit.
#[test]
fn source_is_throttled_after_sync_uuid_while_the_target_handler_runs() {
    let mut settings = with(&[Handler::BeforeResyncTarget]);
    settings.peers[0].protocol = ReplicationProtocol::A;
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&EQUAL);
    scene.say_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
    scene.say(Stream::Data, &Packet::SyncUuid(GenerationId(THEIRS.0 + 0x10)));
    assert_eq!(scene.handler(), Some(Handler::BeforeResyncTarget));
    let is_throttled = |scene: &Scene| scene.machine.peers[PeerIndex(0)].link().expect("it is up").is_throttled();
    let data = Data {
        sector: Sector(0),
        block_id: BlockId::from_u64(1),
        sequence: 1,
        flags: DataFlags::NONE,
        digest: Bytes::new(),
        payload: Bytes::from(vec![1; 1 << 20]),
    };
    let packets = (0..64).take_while(|_| {
        scene.say(Stream::Data, &Packet::Data(data.clone()));
        !is_throttled(&scene)
    });
    assert!(packets.count() < 63);
    scene.end_handler(Handler::BeforeResyncTarget, Some(0));
    assert!(!is_throttled(&scene));
}
