//! Tests of online verify: what source and target send, what they mark, and how concurrent writes are ordered.

use shimai_control::refusal::StateRefusal;
use shimai_wire::auth::Hash;
use shimai_wire::packet::{BlockRequest, Data, DataFlags, StateChange};

use super::handlers::with;
use super::*;

fn verifying_settings() -> Settings {
    let mut settings = settings();
    settings.peers[0].verify_alg = "crc32c".into();
    settings
}

fn digest_of(byte: u8) -> Bytes {
    Hash::Crc32c.digest(&[byte; 4096])
}

fn block_request(block: u64) -> BlockRequest {
    BlockRequest { sector: BlockIndex(block).sector(), block_id: BlockId::RESYNC, bytes: 4096 }
}

fn blocks(sector: Sector) -> u64 {
    sector.block().0
}

fn verify_request_of(packet: &Packet) -> Option<u64> {
    if let Packet::OnlineVerifyRequest(request) = packet { Some(blocks(request.sector)) } else { None }
}

/// The block of a P_OV_RESULT, and whether it differs.
fn result_of(packet: &Packet) -> Option<(u64, bool)> {
    let Packet::OnlineVerifyResult(ack) = packet else { return None };
    Some((blocks(ack.sector), ack.block_id == BlockId::OUT_OF_SYNC))
}

fn digest_in(packet: &Packet) -> Option<(u64, Bytes)> {
    let Packet::OnlineVerifyReply { request, digest } = packet else { return None };
    Some((blocks(request.sector), digest.clone()))
}

fn change_reply_of(packet: &Packet) -> Option<i32> {
    if let Packet::StateChangeReply(code) = packet { Some(*code) } else { None }
}

fn change_request_of(packet: &Packet) -> Option<ConnectionState> {
    let Packet::StateChangeRequest(change) = packet else { return None };
    ConnectionState::from_number(change.value.conn())
}

fn refused_of(packet: &Packet) -> Option<u64> {
    if let Packet::NegResyncDataReply(ack) = packet { Some(blocks(ack.sector)) } else { None }
}

fn state_of(packet: &Packet) -> Option<StateWord> {
    if let Packet::State(word) = packet { Some(*word) } else { None }
}

fn verify(start: Option<u64>, stop: Option<u64>) -> Command {
    Command::Verify { volume: 0, start, stop }
}

impl Fixture {
    fn connected_for_verify() -> Self {
        let mut fixture = Self::with_settings(verifying_settings());
        fixture.complete_handshake(&EQUAL);
        assert_eq!(fixture.state().conn, ConnectionState::Connected);
        fixture
    }

    /// Starts a verify as source, with the peer's agreement.
    fn become_verify_source(&mut self, start: Option<u64>, stop: Option<u64>) {
        self.sent.clear();
        let id = self.command(verify(start, stop));
        assert_eq!(self.last_sent(change_request_of), ConnectionState::VerifyS);
        assert_eq!(self.all_sent(verify_request_of), Vec::<u64>::new(), "the peer has not agreed yet");
        self.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
        assert_eq!((self.command_results.get(&id), self.state().conn), (Some(&true), ConnectionState::VerifyS));
    }

    /// Sends the peer's request to start a verify, and returns the node's reply code.
    fn peer_requests_verify(&mut self) -> i32 {
        let mask = StateWord::default().with_conn(31);
        let value = StateWord::default().with_conn(ConnectionState::VerifyS.number());
        self.peer_sends(Stream::Data, &Packet::StateChangeRequest(StateChange { mask, value }));
        self.last_sent(change_reply_of)
    }

    fn peer_sends_digest(&mut self, block: u64, byte: u8) {
        let packet = Packet::OnlineVerifyReply { request: block_request(block), digest: digest_of(byte) };
        self.peer_sends(Stream::Data, &packet);
    }

    fn peer_sends_result(&mut self, block: u64, differs: bool) {
        let block_id = if differs { BlockId::OUT_OF_SYNC } else { BlockId::IN_SYNC };
        self.peer_sends(Stream::Meta, &Packet::OnlineVerifyResult(BlockAck { block_id, ..ack(block, 1) }));
    }

    fn peer_sends_write(&mut self, block: u64, byte: u8) {
        let data = Data {
            sector: BlockIndex(block).sector(),
            block_id: BlockId::from_u64(block),
            sequence: 1,
            flags: DataFlags::SEND_WRITE_ACK,
            digest: Bytes::new(),
            payload: Bytes::from(vec![byte; 4096]),
        };
        self.peer_sends(Stream::Data, &Packet::Data(data));
    }

    fn volume_blocks(&self) -> u64 {
        self.resource.device_sectors(0).div_ceil(BLOCK_SECTORS)
    }
}

/// The digests arrive out of order, and the verify runs to the volume's last block.
#[test]
fn a_source_marks_what_differs_and_tells_the_target() {
    let mut fixture = Fixture::connected_for_verify();
    fixture.become_verify_source(None, None);
    let differs = |block| matches!(block, 3 | 4 | 700);
    let mut replied_count = 0;
    while fixture.state().conn == ConnectionState::VerifyS {
        fixture.advance_time(Duration::from_millis(100));
        let requested = fixture.all_sent(verify_request_of)[replied_count..].to_vec();
        replied_count += requested.len();
        requested.into_iter().rev().for_each(|block| fixture.peer_sends_digest(block, u8::from(differs(block))));
    }
    let whole: Vec<u64> = (0..fixture.volume_blocks()).collect();
    assert_eq!(fixture.all_sent(verify_request_of), whole, "each block once");
    let mut results = fixture.all_sent(result_of);
    results.sort_unstable();
    assert_eq!(results, whole.iter().map(|&block| (block, differs(block))).collect::<Vec<_>>());
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::Connected, vec![3, 4, 700]));
    assert_eq!(fixture.last_sent(state_of).conn(), ConnectionState::Connected.number(), "the target hears of the end");
    // Nothing forces the bitmap to disk, but the periodic write-back soon saves it.
    fixture.advance_time(Duration::from_secs(3));
    fixture.lose_power();
    assert_eq!(fixture.bits(), [3, 4, 700]);
}

#[test]
fn a_source_keeps_the_pace_of_the_resync() {
    let mut fixture = Fixture::connected_for_verify();
    fixture.become_verify_source(None, None);
    // 10,000 KiB/s is 1,000 KiB per 100 ms tick.
    assert_eq!(fixture.all_sent(verify_request_of).len(), 250);
    fixture.advance_time(Duration::from_millis(100));
    assert_eq!(fixture.all_sent(verify_request_of).len(), 500);
    fixture.settings.volumes[0].resync.rate_kib = 400;
    let peers = fixture.settings.peers.clone();
    let volumes = fixture.settings.volumes.clone();
    let handlers = fixture.settings.handlers.clone();
    fixture.run_command(Command::Adjust { peers, volumes, handlers, suspend_without_data: false });
    fixture.advance_time(Duration::from_millis(100));
    assert_eq!(fixture.all_sent(verify_request_of).len(), 510, "40 KiB more");
}

/// Source and target both know what differs, and each runs its own handler.
#[test]
fn a_verify_that_has_found_differences_runs_the_handler_once_on_either_node() {
    let settings = Settings { handlers: with(&[Handler::OutOfSync]).handlers, ..verifying_settings() };
    for is_source in [true, false] {
        for differing in [0, 1, 2] {
            let mut fixture = Fixture::with_settings(settings.clone());
            fixture.complete_handshake(&EQUAL);
            if is_source {
                fixture.become_verify_source(None, Some(16));
                (0..2).for_each(|block| fixture.peer_sends_digest(block, u8::from(block < differing)));
            } else {
                assert_eq!(fixture.peer_requests_verify(), 1);
                let last = fixture.volume_blocks() - 1;
                for block in [last - 1, last] {
                    fixture.peer_sends(Stream::Data, &Packet::OnlineVerifyRequest(block_request(block)));
                    assert_eq!(fixture.handler(), None, "it has not ended");
                    fixture.peer_sends_result(block, last - block < differing);
                }
            }
            assert_eq!(fixture.state().conn, ConnectionState::Connected);
            let run: Vec<_> = fixture.handlers.iter().map(|(_, handler)| *handler).collect();
            let expected = if differing > 0 { vec![Handler::OutOfSync] } else { vec![] };
            assert_eq!(run, expected, "source: {is_source}, {differing} blocks differ");
        }
    }
}

/// The peer's digest reflects its data at the time of the reply, so a local write must be entirely before or after it.
#[test]
fn local_writes_and_verify_comparisons_wait_for_each_other() {
    let mut fixture = Fixture::connected_for_verify();
    fixture.promote();
    fixture.hold_filter = is_data_write;
    let early = fixture.write(1, 1);
    fixture.become_verify_source(None, Some(16));
    assert_eq!(fixture.all_sent(verify_request_of), [0], "the write of block 1 is under way");
    let late = fixture.write(0, 1);
    assert_eq!(fixture.held_operations.len(), 1, "a block that is compared is not written");
    fixture.peer_sends_digest(0, 0);
    assert_eq!(fixture.all_sent(result_of), [(0, false)]);
    assert_eq!(fixture.held_operations.len(), 2, "now it is");

    fixture.release_disk_operations();
    let write_ack =
        |request: u64, block: u64| Packet::WriteAck(BlockAck { block_id: BlockId::from_u64(request), ..ack(block, 1) });
    // The two writes got the first keys of an empty slab.
    for (key, block) in [(0, 1), (1, 0)] {
        fixture.peer_sends(Stream::Meta, &write_ack(key, block));
    }
    assert_eq!(fixture.replies.get(&early).and(fixture.replies.get(&late)), Some(&true));
    assert_eq!(fixture.all_sent(verify_request_of), [0, 1]);
    fixture.peer_sends_digest(1, early as u8);
    assert_eq!(fixture.all_sent(result_of), [(0, false), (1, false)]);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::Connected, vec![]));
}

/// The source's read includes exactly the peer writes that arrived before the digest.
#[test]
fn verify_source_reads_at_the_digests_position_in_the_stream() {
    let mut fixture = Fixture::connected_for_verify();
    fixture.become_verify_source(None, Some(8));
    assert_eq!(fixture.all_sent(verify_request_of), [0]);
    fixture.hold_filter = is_data_write;
    fixture.peer_sends_write(0, 0xaa);
    fixture.peer_sends_digest(0, 0xaa);
    fixture.peer_sends_write(0, 0xbb);
    assert_eq!((fixture.held_operations.len(), fixture.all_sent(result_of)), (1, vec![]), "the first is written");
    fixture.release_disk_operations();
    assert_eq!(fixture.all_sent(result_of), [(0, false)]);
    assert_eq!((fixture.bits(), fixture.block_on_disk(0)), (vec![], 0xbb));
}

#[test]
fn verify_target_sends_digests_and_records_the_results() {
    let mut fixture = Fixture::connected_for_verify();
    fixture.peer_sends_write(6, 0xaa);
    assert_eq!(fixture.peer_requests_verify(), 1);
    assert_eq!(fixture.state().conn, ConnectionState::VerifyT);
    // The source may send an older state before it gets the agreement.
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    (5..8).for_each(|block| fixture.peer_sends(Stream::Data, &Packet::OnlineVerifyRequest(block_request(block))));
    let digests = [(5, digest_of(0)), (6, digest_of(0xaa)), (7, digest_of(0))];
    assert_eq!(fixture.all_sent(digest_in), digests);
    fixture.peer_sends_result(6, true);
    fixture.peer_sends_result(5, false);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::VerifyT, vec![6]));

    // The source stops here. Its last result is still on the other stream.
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    assert_eq!((fixture.state().conn, fixture.all_sent(ping_of).len()), (ConnectionState::VerifyT, 1));
    fixture.peer_sends_result(7, true);
    fixture.peer_sends(Stream::Meta, &Packet::PingAck);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::Connected, vec![6, 7]));
}

#[test]
fn a_target_is_done_with_the_verdict_on_the_last_block() {
    let mut fixture = Fixture::connected_for_verify();
    assert_eq!(fixture.peer_requests_verify(), 1);
    let last = fixture.volume_blocks() - 1;
    for block in [last - 1, last] {
        fixture.peer_sends(Stream::Data, &Packet::OnlineVerifyRequest(block_request(block)));
        // A duplicate result counts once.
        (0..2).for_each(|_| fixture.peer_sends_result(last - 1, true));
    }
    assert_eq!(fixture.state().conn, ConnectionState::VerifyT);
    fixture.peer_sends_result(last, false);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::Connected, vec![last - 1]));
}

/// An application write waits for the target's read, and a later read waits for the write.
#[test]
fn a_target_that_is_primary_reads_between_its_writes() {
    let mut fixture = Fixture::connected_for_verify();
    fixture.promote();
    assert_eq!(fixture.peer_requests_verify(), 1);
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Read { area: Area::Data, .. });
    fixture.peer_sends(Stream::Data, &Packet::OnlineVerifyRequest(block_request(2)));
    let write = fixture.write(2, 1);
    assert_eq!(fixture.block_on_disk(2), 0);
    fixture.release_disk_operations();
    assert_eq!((fixture.all_sent(digest_in), fixture.block_on_disk(2)), (vec![(2, digest_of(0))], write as u8));
    let place = |kind: fn(&Packet) -> bool| fixture.sent.iter().position(kind);
    let digest = place(|packet| matches!(packet, Packet::OnlineVerifyReply { .. }));
    let data = place(|packet| matches!(packet, Packet::Data(_)));
    assert!(digest < data, "the write is behind the digest in the stream, too");
    // The write is not acknowledged yet, so the new request waits and then sees its data.
    fixture.peer_sends(Stream::Data, &Packet::OnlineVerifyRequest(block_request(2)));
    assert_eq!(fixture.all_sent(digest_in).len(), 1);
    fixture.peer_sends(Stream::Meta, &Packet::WriteAck(BlockAck { block_id: BlockId::from_u64(0), ..ack(2, 1) }));
    assert_eq!(fixture.all_sent(digest_in)[1], (2, digest_of(write as u8)));
}

#[test]
fn interrupted_verify_resumes_where_it_stopped() {
    let mut fixture = Fixture::connected_for_verify();
    fixture.become_verify_source(Some(43), None);
    assert_eq!(fixture.all_sent(verify_request_of)[..2], [5, 6], "rounded down to a block");
    for block in [5, 6, 7, 9, 10] {
        fixture.peer_sends_digest(block, u8::from(block > 7));
    }
    let write = {
        fixture.close_from_peer();
        fixture.promote();
        fixture.write(8, 1)
    };
    assert_eq!(fixture.replies.get(&write), Some(&true), "nothing is held any more");
    assert_eq!(fixture.bits(), [8, 9, 10]);
    let mut fixture = Fixture::connected_for_verify();
    fixture.become_verify_source(Some(43), None);
    [5, 6, 7, 9, 10].into_iter().for_each(|block| fixture.peer_sends_digest(block, 0));
    fixture.close_from_peer();
    fixture.complete_handshake(&EQUAL);
    fixture.become_verify_source(None, Some(80));
    assert_eq!(fixture.all_sent(verify_request_of), [8, 9], "and stops where it was told");
    [8, 9].into_iter().for_each(|block| fixture.peer_sends_digest(block, 0));
    assert_eq!(fixture.state().conn, ConnectionState::Connected);
    fixture.become_verify_source(None, None);
    assert_eq!(fixture.all_sent(verify_request_of)[0], 10);
    fixture.close_from_peer();
    fixture.complete_handshake(&EQUAL);
    let last = fixture.volume_blocks() - 1;
    fixture.become_verify_source(Some(u64::MAX), None);
    assert_eq!(fixture.all_sent(verify_request_of), [last], "beyond the end is the last block");
    fixture.peer_sends_digest(last, 0);
    fixture.become_verify_source(None, None);
    assert_eq!(fixture.all_sent(verify_request_of)[0], 0, "after the end the next one is a whole one");
}

#[test]
fn the_end_of_a_running_verify_can_be_moved() {
    let mut fixture = Fixture::connected_for_verify();
    fixture.become_verify_source(None, None);
    let requested = fixture.all_sent(verify_request_of);
    fixture.run_command(verify(None, Some(0)));
    fixture.advance_time(Duration::from_secs(1));
    assert_eq!(fixture.all_sent(verify_request_of), requested, "nothing more is asked for");
    assert_eq!(fixture.state().conn, ConnectionState::VerifyS, "but that is compared");
    requested.iter().for_each(|block| fixture.peer_sends_digest(*block, 0));
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::Connected, vec![]));
}

#[test]
fn verify_ends_on_disk_loss_and_tolerates_late_packets() {
    for ours in [true, false] {
        let mut fixture = Fixture::connected_for_verify();
        fixture.become_verify_source(None, None);
        if ours {
            fixture.run_command(Command::Detach { volume: 0, force: true });
        } else {
            fixture.peer_sends_state(ConnectionState::Connected, DiskState::Failed, DiskState::UpToDate);
        }
        assert_eq!(fixture.state().conn, ConnectionState::Connected, "ours: {ours}");
        fixture.peer_sends_digest(0, 1);
        fixture.peer_sends(Stream::Meta, &Packet::NegResyncDataReply(ack(1, 1)));
        assert_eq!((fixture.state().conn, fixture.all_sent(result_of)), (ConnectionState::Connected, vec![]));
    }
    let mut fixture = Fixture::connected_for_verify();
    assert_eq!(fixture.peer_requests_verify(), 1);
    fixture.peer_sends(Stream::Data, &Packet::OnlineVerifyRequest(block_request(0)));
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Failed, DiskState::UpToDate);
    fixture.peer_sends(Stream::Data, &Packet::OnlineVerifyRequest(block_request(1)));
    assert_eq!((fixture.all_sent(digest_in).len(), fixture.all_sent(refused_of)), (1, vec![1]));
    fixture.peer_sends_result(0, true);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::Connected, vec![0]));
}

/// An unreadable block must not count as equal.
#[test]
fn verify_skips_blocks_that_the_peer_cannot_read() {
    let mut fixture = Fixture::connected_for_verify();
    fixture.become_verify_source(None, Some(16));
    fixture.peer_sends(Stream::Meta, &Packet::NegResyncDataReply(ack(0, 1)));
    let status = fixture.resource.status(fixture.now);
    let sync = status.peers[0].volumes[0].sync.as_ref().expect("it runs");
    assert_eq!((sync.total_kib, sync.left_kib, sync.failed_kib), (8, 4, 4));
    fixture.peer_sends_digest(1, 0);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::Connected, vec![]));
}

#[test]
fn unrequested_verify_reply_ends_the_connection() {
    let mut fixture = Fixture::connected_for_verify();
    fixture.become_verify_source(None, Some(8));
    fixture.peer_sends_digest(1, 0);
    assert!(fixture.state().conn < ConnectionState::Connected);
}

#[test]
fn impossible_verify_is_refused_to_the_operator_and_the_peer() {
    let refused = |fixture: &mut Fixture, stop| {
        let id = fixture.command(verify(None, stop));
        assert_eq!(fixture.command_results.get(&id), Some(&false));
    };
    let mut fixture = Fixture::with_settings(verifying_settings());
    refused(&mut fixture, None);

    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    refused(&mut fixture, None);
    assert_eq!(fixture.peer_requests_verify(), StateRefusal::NoVerifyAlg.number());

    let mut fixture = Fixture::with_settings(verifying_settings());
    fixture.become_source(&[1]);
    refused(&mut fixture, None);
    assert_eq!(fixture.peer_requests_verify(), StateRefusal::ResyncRunning.number());

    let mut fixture = Fixture::connected_for_verify();
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Inconsistent, DiskState::UpToDate);
    refused(&mut fixture, None);
    assert_eq!(fixture.peer_requests_verify(), StateRefusal::NoUpToDateDisk.number());

    let mut fixture = Fixture::connected_for_verify();
    fixture.run_command(Command::Detach { volume: 0, force: true });
    refused(&mut fixture, None);
    assert_eq!(fixture.peer_requests_verify(), StateRefusal::NoLocalDisk.number());

    let mut fixture = Fixture::connected_for_verify();
    let id = fixture.command(verify(None, None));
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(StateRefusal::NoVerifyAlg.number()));
    assert_eq!((fixture.command_results.get(&id), fixture.state().conn), (Some(&false), ConnectionState::Connected));
    fixture.become_verify_source(None, None);
    assert_eq!(fixture.peer_requests_verify(), StateRefusal::ResyncRunning.number());
    let again = fixture.command(verify(Some(0), None));
    assert_eq!(fixture.command_results.get(&again), Some(&false), "one that runs begins nowhere else");
}

/// Otherwise the target would take a later block for the start, and finish one block early.
#[test]
fn the_first_block_of_a_verify_is_asked_for_first_though_it_is_being_written() {
    let mut fixture = Fixture::with_settings(verifying_settings());
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.write(0, 1);
    fixture.command(Command::Verify { volume: 0, start: None, stop: None });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    fixture.advance_time(Duration::from_millis(100));
    fixture.acknowledge();
    fixture.advance_time(Duration::from_millis(100));
    assert_eq!(fixture.all_sent(verify_request_of)[..2], [0, 1]);
}

/// The peer's superblock may still say UpToDate, and its NegAck comes later on the other stream.
#[test]
fn a_primary_starts_a_generation_when_the_peers_disk_fails_a_write_during_a_verify() {
    for is_source in [true, false] {
        let mut fixture = Fixture::connected_for_verify();
        fixture.promote();
        if is_source {
            fixture.become_verify_source(None, None);
        } else {
            assert_eq!(fixture.peer_requests_verify(), 1);
        }
        fixture.peer_sends_state(ConnectionState::Connected, DiskState::Inconsistent, DiskState::UpToDate);
        assert_eq!((fixture.state().conn, fixture.state().pdsk), (ConnectionState::Connected, DiskState::Inconsistent));
        assert!(fixture.generations().bitmap[0].same_as(COMMON));
    }
}
