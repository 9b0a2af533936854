//! The bytes of every extension message, and of the comparison by digest.
//! The types are private, so `wire::extension` includes this file.

use bytes::{Bytes, BytesMut};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::{NodeId, VolumeNumber};
use shimai_model::state::DiskState;
use shimai_model::units::{Sector, SectorRange};

use super::{Extension, RecordMessage, RepairStep};
use crate::copy_message::{CopyMessage, NodeStatus, SessionTerms};
use crate::framing::Features;
use crate::resync_message::ResyncMessage;

/// Asserts that a packet's body is `head` followed by big-endian 64-bit `numbers`, in both directions.
#[track_caller]
fn assert_bytes(message: Extension, head: &[u8], numbers: &[u64]) {
    let body: Vec<u8> = head.iter().copied().chain(numbers.iter().flat_map(|number| number.to_be_bytes())).collect();
    let mut packet = BytesMut::new();
    let payload = message.encode(101, VolumeNumber(3), &mut packet);
    packet.extend_from_slice(&payload.unwrap_or_default());
    assert_eq!(packet[..16], [0x86, 0x20, 0xec, 0x20, 0, 3, 0x53, 0x4d, 0, 0, 0, body.len() as u8, 0, 0, 0, 0]);
    assert_eq!(packet[16..], body[..]);
    assert_eq!(Extension::decode(body.into()), Some(message));
}

#[test]
fn released_multi_copy_messages_keep_their_bytes() {
    use CopyMessage as M;
    assert_eq!(Features::MULTI_COPY.0, 1 << 22);
    let node = NodeId::new(3).unwrap();
    let generation = GenerationId(20);
    let check = |message, head: &[u8], numbers: &[u64]| assert_bytes(Extension::Copy(message), head, numbers);
    for (flag, lag_ms) in [(1, None), (2, Some(0)), (4, Some(24))] {
        let status = NodeStatus {
            is_primary: flag == 1,
            is_paused: flag == 2,
            wants_full_resync: flag == 4,
            disk: DiskState::UpToDate,
            log_slots: 258,
            generation,
            sectors: 21,
            capacity: 22,
            epoch: 23,
            lag_ms,
        };
        check(M::Status(status), &[16, 0, flag, 8, 1, 2], &[20, 21, 22, 23, lag_ms.unwrap_or(u64::MAX)]);
    }
    for flag in [1, 2, 4, 8] {
        let terms = SessionTerms {
            is_required: flag == 1,
            is_full: flag == 2,
            must_merge: flag == 4,
            is_compared: flag == 8,
            source: node,
            copies: 7,
            epoch: 17,
            expected_generation: GenerationId(18),
            generation,
            sectors: 21,
        };
        check(M::BeginSession(terms), &[16, 1, flag, 3, 0, 0, 0, 7], &[17, 18, 20, 21]);
    }
    check(M::Accepted, &[16, 2], &[]);
    check(M::Synced, &[16, 3], &[]);
    check(M::Retire { count: 258, lacking: 5 }, &[16, 4, 0, 0, 1, 2, 0, 0, 0, 5], &[]);
    check(M::ClearBits { node, ranges: vec![1..2, 5..9] }, &[16, 5, 3], &[1, 2, 5, 9]);
    check(M::Generation { generation, copies: 7 }, &[16, 6, 0, 0, 0, 0, 0, 0, 0, 20, 0, 0, 0, 7], &[]);
    check(M::RequestBitmap { node, blocks: 9 }, &[16, 7, 3], &[9]);
    check(M::Grow { sectors: 21 }, &[16, 8], &[21]);
    check(M::Grown { sectors: 21, capacity: 22 }, &[16, 9], &[21, 22]);
    check(M::DigestRequest { id: 1, blocks: 5..9 }, &[16, 10], &[1, 5, 9]);
    check(M::Digests { id: 1, digests: Bytes::from_static(&[0xff; 8]) }, &[16, 11], &[1, u64::MAX]);
}

#[test]
fn released_record_repair_and_port_messages_keep_their_bytes() {
    assert_eq!(Features::REPAIR.0, 1 << 26);
    for flag in [1, 2, 4] {
        let record = RecordMessage {
            is_update: flag == 1,
            is_consistent: flag == 2,
            has_differences: flag == 4,
            disk: 1,
            counter: 2,
            peer_disk: 3,
            peer_counter: 4,
            generation: 5,
        };
        assert_bytes(Extension::Record(record), &[0, flag], &[1, 2, 3, 4, 5]);
    }
    let check = |step, head: &[u8], numbers: &[u64]| {
        assert_bytes(Extension::Repair(9, step), &[&[1, 0, 0, 0, 0, 0, 0, 0, 9][..], head].concat(), numbers);
    };
    check(RepairStep::Offer { keeps_undo: true }, &[0, 1], &[]);
    check(RepairStep::ListMarks { from: 5 }, &[1], &[5]);
    check(RepairStep::Marks { ranges: vec![1..2, 5..9], has_more: true }, &[2, 1], &[1, 2, 5, 9]);
    check(RepairStep::Read(5..9), &[3], &[5, 9]);
    check(RepairStep::Data(Bytes::from_static(b"123456789")), b"\x04\xe3\x06\x92\x83123456789", &[]);
    check(RepairStep::Release { is_repaired: true }, &[5, 1], &[]);
    check(RepairStep::Finished, &[6], &[]);
    check(RepairStep::Failed("why".into()), b"\x07why", &[]);
    assert_bytes(Extension::NbdPortOffset(258), &[2, 0, 0, 1, 2], &[]);
}

#[test]
fn comparison_messages_keep_their_bytes() {
    assert_eq!([Features::PACED_RESYNC.0, Features::KEYED_DIGESTS.0], [1 << 24, 1 << 14]);
    let range = SectorRange { start: Sector(24), sectors: 16 };
    let head = |kind: u8| [8, kind, 0, 0, 0, 0, 0, 0, 0, 24, 0, 0, 0x20, 0];
    let numbers = [1, 2, 3, 4, 5, 6, 7, 8];
    let digest = numbers.map(u64::to_be_bytes).concat().into();
    assert_bytes(Extension::Resync(ResyncMessage::Compare(range, digest)), &head(2), &numbers);
    assert_bytes(Extension::Resync(ResyncMessage::Equal(range)), &head(3), &[]);
}
