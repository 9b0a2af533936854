//! Random mutations of captured packets.

use bytes::{Bytes, BytesMut};
use shimai::wire::framing::Stream;

use crate::recording::CapturedPacket;
use crate::rng::Rng;

/// An unknown command in the optional range. `UNKNOWN_MANDATORY` is one that may not be skipped.
const UNKNOWN_OPTIONAL: u16 = 0x1f3;
const UNKNOWN_MANDATORY: u16 = 0x7e;

/// An action that replaces sending a captured packet.
pub(crate) enum Mutation {
    /// Send these bytes on this stream.
    Bytes(Stream, Bytes),
    /// Send the packet after this many others.
    Later(u64),
    /// Send only this prefix, then close the socket.
    Cut(Bytes),
    /// Close the socket.
    Close,
    /// Close both sockets and restart the replay.
    Restart,
}

/// Applies a random mutation to a packet. `others` are packets with the same header format that may be injected.
pub(crate) fn mutate(rng: &mut Rng, captured: &CapturedPacket, others: &[&CapturedPacket]) -> Vec<Mutation> {
    let send = |bytes| Mutation::Bytes(captured.stream, bytes);
    let unchanged = || Mutation::Bytes(captured.stream, captured.bytes.clone());
    match rng.below(14) {
        0 => Vec::new(),
        1 => vec![unchanged(), unchanged()],
        2 => vec![Mutation::Later(rng.within(1, 8))],
        3 => {
            let other = if captured.stream == Stream::Data { Stream::Meta } else { Stream::Data };
            vec![Mutation::Bytes(other, captured.bytes.clone())]
        }
        4 => vec![send(with_volume(captured, rng.below(4) as u16))],
        5 | 6 => vec![send(with_noise(rng, captured))],
        7 => vec![send(with_length(rng, captured))],
        8 | 9 => {
            let other = others[rng.below(others.len() as u64) as usize];
            let stream = if rng.below(8) == 0 { captured.stream } else { other.stream };
            vec![Mutation::Bytes(stream, other.bytes.clone()), unchanged()]
        }
        10 => vec![send(with_command(captured, UNKNOWN_OPTIONAL)), unchanged()],
        11 => vec![send(with_command(captured, UNKNOWN_MANDATORY)), unchanged()],
        12 => vec![Mutation::Cut(captured.bytes.slice(..rng.below(captured.bytes.len() as u64) as usize))],
        _ if rng.below(2) == 0 => vec![Mutation::Close],
        _ => vec![Mutation::Restart],
    }
}

/// The offsets of the volume, command, length and body in a packet, as in `wire::framing`.
struct FieldOffsets {
    volume: Option<usize>,
    command: usize,
    length: std::ops::Range<usize>,
    body: usize,
}

fn field_offsets(bytes: &[u8]) -> FieldOffsets {
    match bytes[..2] {
        [0x86, 0x20] => FieldOffsets { volume: Some(4), command: 6, length: 8..12, body: 16 },
        [0x83, 0x5a] => FieldOffsets { volume: None, command: 2, length: 4..8, body: 8 },
        _ => FieldOffsets { volume: None, command: 4, length: 6..8, body: 8 },
    }
}

fn changed(captured: &CapturedPacket, change: impl FnOnce(&mut [u8], FieldOffsets)) -> Bytes {
    let mut bytes = BytesMut::from(&captured.bytes[..]);
    let offsets = field_offsets(&bytes);
    change(&mut bytes, offsets);
    bytes.freeze()
}

fn with_volume(captured: &CapturedPacket, volume: u16) -> Bytes {
    changed(captured, |bytes, offsets| {
        if let Some(at) = offsets.volume {
            bytes[at..at + 2].copy_from_slice(&volume.to_be_bytes());
        }
    })
}

pub(crate) fn with_command(captured: &CapturedPacket, command: u16) -> Bytes {
    changed(captured, |bytes, offsets| {
        bytes[offsets.command..offsets.command + 2].copy_from_slice(&command.to_be_bytes())
    })
}

/// Corrupts a few bytes, in the first 40 of the body or anywhere in it.
fn with_noise(rng: &mut Rng, captured: &CapturedPacket) -> Bytes {
    changed(captured, |bytes, offsets| {
        let body = &mut bytes[offsets.body..];
        let end = if rng.below(2) == 0 { body.len().min(40) } else { body.len() };
        for _ in 0..rng.within(1, 4) {
            if end > 0 {
                let at = rng.below(end as u64) as usize;
                body[at] = match rng.below(4) {
                    0 => 0,
                    1 => 0xff,
                    2 => body[at] ^ (1 << rng.below(8)),
                    _ => rng.next() as u8,
                };
            }
        }
    })
}

/// Corrupts the length field: slightly larger or smaller, zero, the maximum, or one flipped bit.
fn with_length(rng: &mut Rng, captured: &CapturedPacket) -> Bytes {
    let change = rng.below(5);
    let step = rng.within(1, 16) as u32;
    changed(captured, |bytes, offsets| {
        let field = &mut bytes[offsets.length];
        let old = field.iter().fold(0_u32, |length, byte| length << 8 | u32::from(*byte));
        let new = match change {
            0 => old.wrapping_add(step),
            1 => old.saturating_sub(step),
            2 => 0,
            3 => u32::MAX,
            _ => old ^ (1 << (step - 1)),
        };
        let width = field.len();
        field.copy_from_slice(&new.to_be_bytes()[4 - width..]);
    })
}
