//! Tests of disk, resync and net options, and of changing them at run time.

use shimai_control::refusal::ConfigurationRefusal;
use shimai_wire::auth::Hash;
use shimai_wire::packet::{AfterSplitBrain, ReplicationProtocol};

use super::*;
use crate::admin::refusal::Code;
use crate::digests::NamedHash;
use crate::event::DiskError;
use crate::index::PeerIndex;
use crate::settings::ReadBalancing;

const RESYNC_UUID: GenerationId = GenerationId(0x3000);

fn data_of(packet: &Packet) -> Option<()> {
    matches!(packet, Packet::Data(_)).then_some(())
}

fn barrier_of(packet: &Packet) -> Option<()> {
    matches!(packet, Packet::Barrier(_)).then_some(())
}

/// A resync request's first sector, its length in bytes, and whether it is thin.
fn resync_request_of(packet: &Packet) -> Option<(u64, u32, bool)> {
    match packet {
        Packet::ResyncDataRequest(request) => Some((request.sector.0, request.bytes, false)),
        Packet::ThinResyncRequest(request) => Some((request.sector.0, request.bytes, true)),
        _ => None,
    }
}

fn compared_of(packet: &Packet) -> Option<()> {
    matches!(packet, Packet::ChecksumResyncRequest { .. }).then_some(())
}

fn read_of(packet: &Packet) -> Option<BlockRequest> {
    if let Packet::DataRequest(request) = packet { Some(*request) } else { None }
}

fn is_data_operation(operation: &DiskOperation) -> bool {
    match operation {
        DiskOperation::Read { area, .. }
        | DiskOperation::Write { area, .. }
        | DiskOperation::Zero { area, .. }
        | DiskOperation::Flush { area } => *area == Area::Data,
    }
}

impl Fixture {
    /// A Primary with a connected, in-sync peer.
    fn serving(settings: Settings) -> Self {
        let mut fixture = Self::with_settings(settings);
        fixture.complete_handshake(&EQUAL);
        fixture.promote();
        fixture.sent.clear();
        fixture
    }
}

#[test]
fn an_epoch_has_at_most_max_epoch_size_writes() {
    let mut settings = settings();
    settings.peers[0].epoch_writes_max = 2;
    let mut fixture = Fixture::serving(settings);
    (0..5).for_each(|block| _ = fixture.write(block, 1));
    assert_eq!((fixture.all_sent(data_of).len(), fixture.all_sent(barrier_of).len()), (5, 2));
}

#[test]
fn discard_granules_are_requested_whole_as_thin_requests() {
    let mut settings = settings();
    settings.volumes[0].discard_granularity = 64 << 10;
    settings.volumes[0].resync.rate_kib = 1 << 20;
    let mut fixture = Fixture::with_settings(settings);
    // A part of the first granule, the second and the third, a part of the fourth.
    let blocks: Vec<u64> = (10..52).collect();
    fixture.become_target(&blocks);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    let expected = [(80, 6 * 4096, false), (128, 64 << 10, true), (256, 64 << 10, true), (384, 4 * 4096, false)];
    assert_eq!(fixture.all_sent(resync_request_of), expected);
    fixture.view[16 * 4096..48 * 4096].fill(0xee);
    fixture.peer_sends(Stream::Data, &Packet::ResyncDeallocated { sector: Sector(128), bytes: 64 << 10 });
    assert_eq!((fixture.block_on_disk(16), fixture.block_on_disk(31), fixture.block_on_disk(32)), (0, 0, 0xee));
    assert!(!fixture.bits().contains(&16));
}

#[test]
fn automatic_discard_makes_requests_thin_only_towards_shimai() {
    for (features, thin) in [(Features::OURS, true), (Features::THIN_RESYNC, false)] {
        let mut settings = settings();
        settings.volumes[0].discard_granularity = VolumeSettings::AUTOMATIC_DISCARD;
        let mut fixture = Fixture::with_settings(settings);
        fixture.become_target(&[2, 10, 11, 12]);
        fixture.resource.peers[PeerIndex(0)].link_mut().unwrap().set_features(features);
        fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
        assert_eq!(fixture.all_sent(resync_request_of), [(16, 4096, false), (80, 3 * 4096, thin)]);
    }
}

#[test]
fn zeroed_range_is_reported_as_deallocated_only_for_thin_requests() {
    for (thin, zeroed) in [(true, true), (true, false), (false, true)] {
        let mut fixture = Fixture::new();
        fixture.become_source(&[5]);
        fixture.view[5 * 4096] = if zeroed { 0 } else { 1 };
        fixture.view[5 * 4096 + 1..6 * 4096].fill(0);
        let request = BlockRequest { sector: Sector(40), block_id: BlockId::RESYNC, bytes: 4096 };
        let packet = if thin { Packet::ThinResyncRequest(request) } else { Packet::ResyncDataRequest(request) };
        fixture.peer_sends(Stream::Data, &packet);
        let emptied = fixture.all_sent(|packet| matches!(packet, Packet::ResyncDeallocated { .. }).then_some(())).len();
        assert_eq!(emptied, usize::from(thin && zeroed));
    }
}

#[test]
fn csums_after_crash_only_limits_checksums_to_crash_resyncs() {
    for (only_after_crash, crashed, compared) in
        [(false, false, true), (true, false, false), (true, true, true), (false, true, true)]
    {
        let mut settings = settings();
        settings.peers[0].digests.csums = NamedHash::from_name("crc32c");
        settings.peers[0].csums_after_crash_only = only_after_crash;
        let mut fixture = Fixture::with_settings(settings);
        fixture.begin_handshake(&NEWER);
        if crashed {
            let uuids = Uuids {
                current: PEER_GENERATION,
                bitmap: COMMON,
                history: [GenerationId::NONE; 2],
                dirty_bits: 1,
                flags: UuidFlags::CRASHED_PRIMARY,
            };
            fixture.peer_sends(Stream::Data, &Packet::Uuids(uuids));
        }
        fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        fixture.peer_sends_bitmap(&[3]);
        fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
        let found = (fixture.all_sent(compared_of).len(), fixture.all_sent(resync_request_of).len());
        assert_eq!(found, if compared { (1, 0) } else { (0, 1) }, "{only_after_crash} {crashed}");
    }
}

#[test]
fn reads_follow_the_read_balancing_policy() {
    for (policy, expected) in [
        (ReadBalancing::PreferLocal, vec![]),
        (ReadBalancing::PreferRemote, vec![0, 1, 8, 9]),
        (ReadBalancing::RoundRobin, vec![1, 9]),
        // Stripes of eight blocks.
        (ReadBalancing::Striping(6), vec![8, 9]),
    ] {
        let mut settings = settings();
        settings.volumes[0].read_balancing = policy;
        let mut fixture = Fixture::serving(settings);
        [0, 1, 8, 9].into_iter().for_each(|block| _ = fixture.read(block, 1));
        let requested: Vec<u64> = fixture.all_sent(read_of).iter().map(|request| request.sector.block().0).collect();
        assert_eq!(requested, expected, "{policy:?}");
    }
}

#[test]
fn with_least_pending_the_busier_side_is_not_asked() {
    let mut settings = settings();
    settings.volumes[0].read_balancing = ReadBalancing::LeastPending;
    let mut fixture = Fixture::serving(settings);
    fixture.read(0, 1);
    assert_eq!(fixture.all_sent(read_of).len(), 0);
    fixture.hold_filter = is_data_operation;
    (1..4).for_each(|block| _ = fixture.read(block, 1));
    let requested: Vec<u64> = fixture.all_sent(read_of).iter().map(|request| request.sector.block().0).collect();
    assert_eq!(requested, [2], "one waits here, then one waits on either side");
}

/// Covers a write acknowledged before the peer has it, a block that the peer lacks, and a read that the peer refuses.
#[test]
fn a_balanced_read_sees_no_old_data() {
    let mut settings = settings();
    settings.volumes[0].read_balancing = ReadBalancing::PreferRemote;
    settings.peers[0].protocol = ReplicationProtocol::A;
    let mut fixture = Fixture::serving(settings);
    let write = fixture.write(3, 1);
    assert_eq!(fixture.replies.get(&write), Some(&true));
    let read = fixture.read(3, 1);
    assert_eq!((fixture.all_sent(read_of).len(), fixture.replies.get(&read)), (0, Some(&true)));

    let packet = fixture.last_sent(|packet| if let Packet::Data(data) = packet { Some(data.block_id) } else { None });
    fixture.peer_sends(Stream::Meta, &Packet::NegAck(BlockAck { block_id: packet, ..ack(3, 1) }));
    assert_eq!(fixture.bits(), [3]);
    fixture.read(3, 1);
    assert_eq!(fixture.all_sent(read_of).len(), 0, "it is marked");

    let read = fixture.read(7, 1);
    let block_id = fixture.last_sent(read_of).block_id;
    assert_eq!(fixture.replies.get(&read), None);
    fixture.peer_sends(Stream::Meta, &Packet::NegDataReply(BlockAck { block_id, ..ack(7, 1) }));
    assert_eq!(fixture.replies.get(&read), Some(&true), "our own copy is good too");
}

/// The peer's replica serves from then on, and the disk's late completion is ignored.
#[test]
fn unresponsive_disk_fails_after_disk_timeout() {
    let mut settings = settings();
    settings.volumes[0].disk_timeout = Duration::from_secs(3);
    let mut fixture = Fixture::serving(settings);
    fixture.hold_filter = is_data_operation;
    let write = fixture.write(3, 1);
    let block_id = fixture.last_sent(|packet| if let Packet::Data(data) = packet { Some(data.block_id) } else { None });
    fixture.peer_sends(Stream::Meta, &Packet::WriteAck(BlockAck { block_id, ..ack(3, 1) }));
    fixture.advance_time(Duration::from_millis(2999));
    assert_eq!((fixture.state().disk, fixture.replies.get(&write)), (DiskState::UpToDate, None));
    let read = fixture.read(9, 1);
    fixture.advance_time(Duration::from_millis(1));
    fixture.peer_sends_uuids(&NEWER);
    assert_eq!((fixture.state().disk, fixture.replies.get(&write)), (DiskState::Failed, Some(&true)));
    assert_eq!(fixture.last_sent(read_of).sector, BlockIndex(9).sector(), "the read goes on at the peer");
    assert_eq!(fixture.replies.get(&read), None);
    fixture.release_disk_operations();
    assert_eq!(fixture.state().disk, DiskState::Diskless);
}

#[test]
fn slow_disk_stays_attached_without_disk_timeout() {
    let mut fixture = Fixture::serving(settings());
    fixture.hold_filter = is_data_operation;
    fixture.write(3, 1);
    fixture.advance_time(Duration::from_secs(900));
    assert_eq!(fixture.state().disk, DiskState::UpToDate);
}

/// Without a `disk-timeout`, neither the operator nor applications must wait for a hung disk, even one that has already
/// failed.
#[test]
fn forced_detach_abandons_a_hung_disk() {
    for has_failed in [false, true] {
        let mut fixture = Fixture::serving(settings());
        fixture.hold_filter = is_data_operation;
        let write = fixture.write(3, 1);
        let block_id =
            fixture.last_sent(|packet| if let Packet::Data(data) = packet { Some(data.block_id) } else { None });
        fixture.peer_sends(Stream::Meta, &Packet::WriteAck(BlockAck { block_id, ..ack(3, 1) }));
        let read = fixture.read(9, 1);
        if has_failed {
            fixture.read(12, 1);
            let (ticket, _) = fixture.held_operations.pop().expect("the last read");
            let error = DiskError { operation: "read", offset: 0, bytes: 4096, reason: "broken".into() };
            fixture.event(Event::Disk { ticket, result: Err(error) });
            assert_eq!(fixture.state().disk, DiskState::Failed);
        }
        assert_eq!(fixture.replies.get(&write), None);
        let id = fixture.command(Command::Detach { volume: 0, force: true });
        fixture.peer_sends_uuids(&NEWER);
        assert_eq!((fixture.state().disk, fixture.replies.get(&write)), (DiskState::Failed, Some(&true)));
        assert_eq!(fixture.last_sent(read_of).sector, BlockIndex(9).sector(), "the read goes on at the peer");
        assert_eq!(
            (fixture.replies.get(&read), fixture.command_results.get(&id)),
            (None, None),
            "the disk is still in use"
        );
        fixture.release_disk_operations();
        assert_eq!((fixture.state().disk, fixture.command_results.get(&id)), (DiskState::Diskless, Some(&true)));
        assert_eq!(fixture.replies.get(&read), None, "nobody listens to it any more");
    }
}

#[test]
fn resync_after_pauses_the_resync_and_notifies_the_peer() {
    let mut fixture = Fixture::new();
    fixture.become_target(&[3]);
    fixture.event(Event::ResyncOrder { volume: 0, held: true });
    assert!(fixture.resource.holds_up_resyncs(0), "who waits holds up those after it");
    fixture.sent.clear();
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    assert_eq!(fixture.state().conn, ConnectionState::PausedSyncT);
    fixture.advance_time(Duration::from_secs(5));
    assert_eq!(fixture.all_sent(resync_request_of), []);
    fixture.event(Event::ResyncOrder { volume: 0, held: false });
    let words = fixture.all_sent(|packet| if let Packet::State(word) = packet { Some(word.aftr_isp()) } else { None });
    assert_eq!(words, [0]);
    assert_eq!(fixture.state().conn, ConnectionState::SyncTarget);
    fixture.advance_time(Duration::from_millis(100));
    assert_eq!(fixture.all_sent(resync_request_of).len(), 1);
}

fn update_of(packet: &Packet) -> Option<Protocol> {
    if let Packet::ProtocolUpdate(protocol) = packet { Some(protocol.clone()) } else { None }
}

fn digest_of(packet: &Packet) -> Option<usize> {
    if let Packet::Data(data) = packet { Some(data.digest.len()) } else { None }
}

impl Fixture {
    /// Runs `adjust` with changed settings, and returns true if it succeeds.
    fn adjust(&mut self, change: impl Fn(&mut Settings)) -> bool {
        change(&mut self.settings);
        let Settings { peers, volumes, handlers, suspend_without_data, .. } = self.settings.clone();
        let id = self.command(Command::Adjust { peers, volumes, handlers, suspend_without_data });
        self.command_results[&id]
    }

    /// Runs a handshake with a peer that uses `protocol`, and returns the resulting connection state.
    fn handshake_with(&mut self, protocol: ReplicationProtocol) -> ConnectionState {
        self.force_disconnect();
        self.sent.clear();
        self.run_command(Command::Connect { discard_my_data: false, without_undo: false });
        for socket in self.link {
            self.outputs.get_mut(&socket).expect("dialled").reader.agree(VERSION, Features::OURS);
        }
        self.peer_sends(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
        let protocol = Protocol { protocol, ..self.last_sent(protocol_of) };
        self.peer_sends(Stream::Data, &Packet::Protocol(protocol));
        self.state().conn
    }
}

#[test]
fn handshake_options_can_change_while_connected() {
    let mut fixture = Fixture::serving(settings());
    let change = |settings: &mut Settings| {
        settings.peers[0].protocol = ReplicationProtocol::A;
        settings.peers[0].digests.integrity = NamedHash::from_name("crc32c");
        settings.peers[0].after_split_brain[0] = AfterSplitBrain::DiscardZeroChanges;
    };
    assert!(fixture.adjust(change));
    let announced = fixture.last_sent(update_of);
    assert_eq!((announced.protocol, announced.integrity_alg.as_str()), (ReplicationProtocol::A, "crc32c"));
    assert_eq!(announced.after_sb_0pri, AfterSplitBrain::DiscardZeroChanges);
    assert_eq!(fixture.all_sent(parameters_of).len(), 1, "behind it, one a volume");
    assert_eq!(fixture.state().conn, ConnectionState::Connected);
    fixture.outputs.get_mut(&fixture.link[0]).expect("it is there").reader.set_digest_bytes(4);
    let write = fixture.write(3, 1);
    assert_eq!((fixture.all_sent(digest_of), fixture.replies.get(&write)), (vec![4], Some(&true)));
    fixture.sent.clear();
    assert!(fixture.adjust(|_| ()));
    assert!(fixture.sent.is_empty(), "nothing has changed");
}

#[test]
fn peers_new_integrity_digest_applies_to_its_following_packets() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    let protocol = Protocol { integrity_alg: "crc32c".into(), ..fixture.last_sent(protocol_of) };
    fixture.peer_sends(Stream::Data, &Packet::ProtocolUpdate(protocol));
    let payload = Bytes::from(vec![7; 4096]);
    let digest = Hash::Crc32c.digest(&payload);
    let data = shimai_wire::packet::Data {
        sector: BlockIndex(9).sector(),
        block_id: BlockId::from_u64(9),
        sequence: 1,
        flags: shimai_wire::packet::DataFlags::SEND_WRITE_ACK,
        digest,
        payload,
    };
    fixture.peer_sends(Stream::Data, &Packet::Data(data));
    assert_eq!((fixture.state().conn, fixture.block_on_disk(9)), (ConnectionState::Connected, 7));
}

#[test]
fn refused_adjust_changes_no_option() {
    let refusal = |fixture: &Fixture| fixture.refusals.values().last().map(|refusal| refusal.code);
    let mut fixture = Fixture::serving(settings());
    fixture.resource.peers[PeerIndex(0)].link_mut().expect("it is there").set_version(99);
    let change = |settings: &mut Settings| {
        settings.peers[0].protocol = ReplicationProtocol::B;
        settings.peers[0].use_rle = true;
    };
    assert!(!fixture.adjust(change));
    assert_eq!(refusal(&fixture), Some(Code::Configuration(ConfigurationRefusal::OnlineChangeNeedsPeer)));
    assert!(!fixture.resource.peers[PeerIndex(0)].settings.use_rle);
    assert!(fixture.adjust(|settings| settings.peers[0].protocol = ReplicationProtocol::C), "the rest may");

    let mut settings = settings();
    settings.peers[0].allow_two_primaries = true;
    let mut fixture = Fixture::serving(settings);
    fixture.resource.peers[PeerIndex(0)].role = Role::Primary;
    assert!(!fixture.adjust(|settings| settings.peers[0].allow_two_primaries = false));
    assert_eq!(refusal(&fixture), Some(Code::Configuration(ConfigurationRefusal::BothPrimary)));
}

/// The peer stays StandAlone until its operator adjusts it too, and then connects.
#[test]
fn adjusted_node_keeps_reconnecting_to_a_peer_with_old_options() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.handshake_with(ReplicationProtocol::A), ConnectionState::StandAlone);
    assert!(fixture.adjust(|settings| settings.peers[0].protocol = ReplicationProtocol::A));
    assert_eq!(fixture.handshake_with(ReplicationProtocol::C), ConnectionState::WfConnection);
    fixture.force_disconnect();
    fixture.complete_handshake(&EQUAL);
    assert_eq!(fixture.state().conn, ConnectionState::Connected);
    assert_eq!(fixture.handshake_with(ReplicationProtocol::C), ConnectionState::StandAlone, "they had agreed");
}

#[test]
fn on_no_data_accessible_can_change_on_a_primary() {
    let mut fixture = Fixture::serving(settings());
    assert!(fixture.adjust(|settings| settings.suspend_without_data = true));
    fixture.run_command(Command::Detach { volume: 0, force: true });
    let socket = fixture.link[0];
    fixture.event(Event::Closed { socket, reason: "cut".into() });
    let write = fixture.write(3, 1);
    assert_eq!(fixture.replies.get(&write), None, "it waits for data");
}

#[test]
fn peer_counts_as_staying_thin_only_with_the_feature() {
    for (features, expected) in [(Features::THIN_ZEROES, true), (Features::NONE, false)] {
        let mut fixture = Fixture::with_settings(settings());
        fixture.extra_features = features;
        fixture.complete_handshake(&EQUAL);
        assert_eq!(fixture.resource.peers_stay_thin(), expected);
    }
}
