//! Locates payloads in a received stream. It parses just enough of the framing to receive them at aligned addresses.
//!
//! This is only an optimization. The bytes reach the state machines in order and unchanged in any case, and an
//! unrecognized frame only costs a copy. So only the magic, type and length are read, and nothing else is validated.

use shimai_model::units::SECTOR_BYTES;
use shimai_nbd::terms::Headers;
use shimai_nbd::validate::has_payload;
use shimai_nbd::wire::{DecodeError, RequestHeader};

/// The longest payload that gets an aligned buffer: the most that an NBD client may send in one request.
const PAYLOAD_BYTES_MAX: usize = 64 << 20;

const LINK_MAGIC_80: u32 = 0x8374_0267;
const LINK_MAGIC_95: u16 = 0x835a;
const LINK_MAGIC_100: u32 = 0x8620_ec20;
/// The command codes of `Data`, `DataReply` and `ResyncDataReply`. These packets have a 24-byte header, an optional
/// digest, then the data.
const LINK_BLOCKS: std::ops::RangeInclusive<u16> = 0..=2;
const LINK_BLOCKS_HEAD_BYTES: usize = 24;

/// The framing protocol of a received stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// The framing is unknown: an NBD client is still negotiating, or a frame was not recognized.
    Opaque,
    /// Requests of an NBD client.
    Nbd,
    /// Requests of an NBD client with extended (64-bit) headers.
    NbdExtended,
    /// DRBD packets from a peer.
    Link,
}

/// The result of inspecting the start of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// This many header bytes are needed to classify the frame.
    Head(usize),
    /// This many bytes follow, and they need no alignment.
    Plain(usize),
    /// A payload follows.
    Payload(Payload),
    /// The bytes are not a valid frame.
    Invalid,
}

/// A payload that should be received at an aligned address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Payload {
    /// The length in bytes, including `digest_bytes`.
    pub(super) bytes: usize,
    /// The length of the digest that precedes the data to be aligned.
    pub(super) digest_bytes: usize,
}

impl Framing {
    /// The minimum length of a frame, which is also the least that `classify` needs.
    pub(super) const fn head_bytes_min(self) -> usize {
        match self {
            Self::Opaque => 0,
            Self::Nbd => RequestHeader::BYTES,
            Self::NbdExtended => RequestHeader::EXTENDED_BYTES,
            Self::Link => 8,
        }
    }

    /// The length of a header that precedes a payload, if that is the same in every protocol version.
    pub(super) const fn payload_head_bytes(self) -> Option<usize> {
        match self {
            Self::Nbd | Self::NbdExtended => Some(self.head_bytes_min()),
            Self::Opaque | Self::Link => None,
        }
    }

    /// Classifies a frame from its first bytes.
    pub(super) fn classify(self, mut head: &[u8]) -> Frame {
        if head.len() < self.head_bytes_min() {
            return Frame::Head(self.head_bytes_min());
        }
        match self {
            Self::Opaque => Frame::Invalid,
            Self::Nbd => classify_nbd(RequestHeader::decode(&mut head), Headers::Simple),
            Self::NbdExtended => classify_nbd(RequestHeader::decode_extended(&mut head), Headers::Extended),
            Self::Link => classify_link(head),
        }
    }
}

fn classify_nbd(request: Result<RequestHeader, DecodeError>, headers: Headers) -> Frame {
    match request {
        Ok(request) if has_payload(&request, headers) => usize::try_from(request.bytes).map_or(Frame::Invalid, payload),
        Ok(_) => Frame::Plain(0),
        Err(_) => Frame::Invalid,
    }
}

fn classify_link(head: &[u8]) -> Frame {
    let (header_bytes, command, length) = match u32_at(head, 0) {
        LINK_MAGIC_80 => (8, u16_at(head, 4), usize::from(u16_at(head, 6))),
        LINK_MAGIC_100 if head.len() < 16 => return Frame::Head(16),
        LINK_MAGIC_100 => (16, u16_at(head, 6), u32_at(head, 8) as usize),
        magic if magic >> 16 == u32::from(LINK_MAGIC_95) => (8, u16_at(head, 2), u32_at(head, 4) as usize),
        _ => return Frame::Invalid,
    };
    if !LINK_BLOCKS.contains(&command) || length < LINK_BLOCKS_HEAD_BYTES {
        return Frame::Plain(length + header_bytes - head.len());
    }
    let head_bytes = header_bytes + LINK_BLOCKS_HEAD_BYTES;
    if head.len() < head_bytes { Frame::Head(head_bytes) } else { payload(length - LINK_BLOCKS_HEAD_BYTES) }
}

/// Describes a payload of `bytes` bytes. The data consists of whole sectors, so any remainder is a leading digest.
fn payload(bytes: usize) -> Frame {
    let digest_bytes = bytes % SECTOR_BYTES as usize;
    if bytes == digest_bytes || bytes > PAYLOAD_BYTES_MAX {
        Frame::Plain(bytes)
    } else {
        Frame::Payload(Payload { bytes, digest_bytes })
    }
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    bytes.get(at..at + 2).map_or(0, |field| u16::from_be_bytes([field[0], field[1]]))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from(u16_at(bytes, at)) << 16 | u32::from(u16_at(bytes, at + 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(framing: Framing, head: &[u8], expected: Frame) {
        assert_eq!(framing.classify(head), expected, "{head:x?}");
    }

    fn nbd(kind: u8, length: u32) -> Vec<u8> {
        let mut head = vec![0x25, 0x60, 0x95, 0x13, 0, 0, 0, kind];
        head.extend([7; 16]);
        head.extend(length.to_be_bytes());
        head
    }

    #[test]
    fn only_writes_of_a_client_have_a_payload() {
        check(Framing::Nbd, &nbd(1, 4096)[..20], Frame::Head(28));
        check(Framing::Nbd, &nbd(1, 4096), Frame::Payload(Payload { bytes: 4096, digest_bytes: 0 }));
        check(Framing::Nbd, &nbd(0, 4096), Frame::Plain(0));
        check(Framing::Nbd, &nbd(1, u32::MAX), Frame::Plain(u32::MAX as usize));
        check(Framing::Nbd, &[0; 28], Frame::Invalid);
    }

    #[test]
    fn with_64_bit_headers_a_flag_announces_a_payload_too() {
        let head = |flags, kind, length: u64| {
            [&[0x21, 0xe4, 0x1c, 0x71, 0, flags, 0, kind][..], &[7; 16], &length.to_be_bytes()].concat()
        };
        check(Framing::NbdExtended, &head(0, 1, 4096), Frame::Payload(Payload { bytes: 4096, digest_bytes: 0 }));
        check(Framing::NbdExtended, &head(32, 7, 12), Frame::Plain(12));
        check(Framing::NbdExtended, &head(0, 7, 1 << 40), Frame::Plain(0));
    }

    #[test]
    fn data_packets_of_every_version_have_a_payload_behind_their_head() {
        let blocks = Frame::Payload(Payload { bytes: 4096, digest_bytes: 0 });
        let mut h80 = vec![0x83, 0x74, 2, 0x67, 0, 0, 0x10, 24];
        check(Framing::Link, &h80, Frame::Head(32));
        h80.extend([0; 24]);
        check(Framing::Link, &h80, blocks);
        let mut h95 = vec![0x83, 0x5a, 0, 1, 0, 0, 0x10, 24];
        h95.extend([0; 24]);
        check(Framing::Link, &h95, blocks);
        let mut h100 = vec![0x86, 0x20, 0xec, 0x20, 0, 3, 0, 2, 0, 0, 0x10, 24 + 20, 0, 0, 0, 0];
        check(Framing::Link, &h100[..8], Frame::Head(16));
        check(Framing::Link, &h100, Frame::Head(40));
        h100.extend([0; 24]);
        check(Framing::Link, &h100, Frame::Payload(Payload { bytes: 4116, digest_bytes: 20 }));
    }

    #[test]
    fn other_packets_are_plain() {
        check(Framing::Link, &[0x83, 0x74, 2, 0x67, 0, 0x13, 0, 0], Frame::Plain(0));
        check(Framing::Link, &[0x86, 0x20, 0xec, 0x20, 0, 0, 0, 4, 0, 0, 1, 0, 0, 0, 0, 0], Frame::Plain(256));
        check(Framing::Link, &[1; 8], Frame::Invalid);
        check(Framing::Opaque, &[], Frame::Invalid);
    }
}
