//! Tests of when handlers run, and whose exit codes matter.

use shimai_wire::packet::{Data, DataFlags, ReplicationProtocol};

use super::*;
use crate::event::DiskError;
use crate::index::PeerIndex;
use crate::settings::OnIoError;

pub(super) fn with(handlers: &[Handler]) -> Settings {
    let handlers = handlers.iter().map(|handler| (*handler, "true".to_owned())).collect();
    Settings { handlers, ..settings() }
}

fn state_of(packet: &Packet) -> Option<StateWord> {
    if let Packet::State(word) = packet { Some(*word) } else { None }
}

#[test]
fn target_runs_before_resync_target_before_sending_its_bitmap() {
    let mut fixture = Fixture::with_settings(with(&[Handler::BeforeResyncTarget, Handler::AfterResyncTarget]));
    fixture.complete_handshake(&NEWER);
    fixture.peer_sends_bitmap(&[5]);
    // Until the source has the target's bitmap it mirrors nothing, so its applications do not wait for the target.
    fixture.advance_time(Duration::from_secs(500));
    fixture.peer_sends(Stream::Data, &Packet::OutOfSync { sector: BlockIndex(8).sector(), bytes: 4096 });
    assert_eq!((fixture.state().conn, fixture.state().disk), (ConnectionState::WfBitMapT, DiskState::Outdated));
    assert_eq!((fixture.all_sent(bitmap_of), fixture.generations().current.masked()), (vec![], COMMON.masked()));
    fixture.end_handler(Handler::BeforeResyncTarget, Some(0));
    assert_eq!((fixture.state().conn, fixture.all_sent(bitmap_of).is_empty()), (ConnectionState::WfSyncUuid, false));
    assert!(fixture.bits().is_empty(), "what the source has changed is no change of ours");
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(GenerationId(PEER_GENERATION.0 + 0x10)));
    assert_eq!(fixture.bits(), [5, 8]);
    assert_eq!(fixture.handler(), None, "it has been asked");
    assert_eq!((fixture.state().conn, fixture.state().disk), (ConnectionState::SyncTarget, DiskState::Inconsistent));
    for sector in fixture.all_sent(requested_sector_of) {
        let payload = vec![9; 4096].into();
        let reply = ReadReply { sector, block_id: BlockId::RESYNC, payload, digest: Bytes::new() };
        fixture.peer_sends(Stream::Data, &Packet::ResyncDataReply(reply));
    }
    fixture.advance_time(Duration::from_secs(1));
    if fixture.state().conn == ConnectionState::SyncTarget {
        fixture.peer_sends(Stream::Meta, &Packet::PingAck);
    }
    assert_eq!(
        (fixture.state().conn, fixture.handler()),
        (ConnectionState::Connected, Some(Handler::AfterResyncTarget))
    );
}

#[test]
fn failed_before_resync_target_handler_leaves_the_data_intact() {
    for exit in [Some(1), Some(3), None] {
        let mut fixture = Fixture::with_settings(with(&[Handler::BeforeResyncTarget]));
        fixture.complete_handshake(&NEWER);
        fixture.peer_sends_bitmap(&[5]);
        fixture.end_handler(Handler::BeforeResyncTarget, exit);
        assert_eq!(fixture.state().conn, ConnectionState::StandAlone, "{exit:?}");
        assert_eq!(fixture.generations().current.masked(), COMMON.masked(), "nothing was taken over");
        assert_ne!(fixture.state().disk, DiskState::Inconsistent);
    }
}

#[test]
fn before_resync_source_allows_the_resync_on_exit_code_0_or_3() {
    for (exit, begins) in [(Some(0), true), (Some(3), true), (Some(1), false), (None, false)] {
        let mut fixture = Fixture::with_settings(with(&[Handler::BeforeResyncSource]));
        fixture.become_source(&[5]);
        assert_eq!(fixture.all_sent(sync_uuid_of), []);
        fixture.end_handler(Handler::BeforeResyncSource, exit);
        let conn = if begins { ConnectionState::SyncSource } else { ConnectionState::StandAlone };
        assert_eq!(
            (fixture.state().conn, fixture.all_sent(sync_uuid_of).len()),
            (conn, usize::from(begins)),
            "{exit:?}"
        );
    }
}

/// The handler's resync was aborted, and the next resync runs the handler again.
#[test]
fn handler_result_from_a_lost_connection_starts_no_resync() {
    let mut fixture = Fixture::with_settings(with(&[Handler::BeforeResyncSource]));
    fixture.become_source(&[5]);
    fixture.close_from_peer();
    let (id, _) = fixture.handlers.remove(0);
    fixture.complete_handshake(&EQUAL);
    fixture.peer_sends_bitmap(&[]);
    fixture.event(Event::HandlerEnded { id, exit: Some(0) });
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapS);
    fixture.end_handler(Handler::BeforeResyncSource, Some(0));
    assert_eq!(fixture.state().conn, ConnectionState::SyncSource);
}

#[test]
fn split_brain_runs_both_split_brain_handlers() {
    let mut fixture = Fixture::with_settings(with(&[Handler::InitialSplitBrain, Handler::SplitBrain]));
    fixture.promote();
    fixture.write(3, 1);
    fixture.complete_handshake(&NEWER);
    assert_eq!(fixture.state().conn, ConnectionState::StandAlone);
    let requested: Vec<_> = fixture.handlers.iter().map(|(_, handler)| *handler).collect();
    assert_eq!(requested, [Handler::InitialSplitBrain, Handler::SplitBrain]);
}

#[test]
fn local_io_error_handler_starts_before_the_peer_is_notified() {
    let mut settings = with(&[Handler::LocalIoError, Handler::PriOnInconDegr]);
    settings.volumes[0].on_io_error = OnIoError::CallHandler;
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.hold_filter = is_data_write;
    fixture.write(3, 1);
    fixture.sent.clear();
    let (ticket, _) = fixture.held_operations.remove(0);
    let error = DiskError { operation: "write", offset: 0, bytes: 4096, reason: "broken".into() };
    let mut actions = Vec::new();
    fixture.resource.handle(fixture.now, Event::Disk { ticket, result: Err(error) }, &mut actions);
    let position = |of: fn(&Action) -> bool| actions.iter().position(of);
    let handler =
        position(|it| matches!(it, Action::RunHandler { handler: Handler::LocalIoError, volume: Some(0), .. }));
    let packet = position(|it| matches!(it, Action::Send { .. }));
    assert!(handler.is_some() && handler < packet, "{actions:?}");
    for action in actions {
        fixture.perform(action);
    }
    let failed = fixture.last_sent(state_of).disk();
    assert!(failed < DiskState::Inconsistent.number(), "the peer knows: {failed}");
    assert_eq!(fixture.handlers.len(), 1, "the peer's copy is good");
    // Then the peer is lost too.
    let socket = fixture.link[0];
    fixture.event(Event::Closed { socket, reason: "cut".into() });
    assert_eq!(fixture.handlers.last().map(|(_, handler)| *handler), Some(Handler::PriOnInconDegr));
}

/// The source's mirrored writes queue up meanwhile, within the usual limit.
#[test]
fn source_is_throttled_after_sync_uuid_while_the_target_handler_runs() {
    let mut settings = with(&[Handler::BeforeResyncTarget]);
    settings.peers[0].protocol = ReplicationProtocol::A;
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.peer_sends_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(GenerationId(PEER_GENERATION.0 + 0x10)));
    assert_eq!(fixture.handler(), Some(Handler::BeforeResyncTarget));
    let is_throttled =
        |fixture: &Fixture| fixture.resource.peers[PeerIndex(0)].link().expect("it is up").is_throttled();
    let data = Data {
        sector: Sector(0),
        block_id: BlockId::from_u64(1),
        sequence: 1,
        flags: DataFlags::NONE,
        digest: Bytes::new(),
        payload: Bytes::from(vec![1; 1 << 20]),
    };
    let packets = (0..64).take_while(|_| {
        fixture.peer_sends(Stream::Data, &Packet::Data(data.clone()));
        !is_throttled(&fixture)
    });
    assert!(packets.count() < 63);
    fixture.end_handler(Handler::BeforeResyncTarget, Some(0));
    assert!(!is_throttled(&fixture));
}
