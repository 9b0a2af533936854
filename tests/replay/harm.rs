//! Random mutations of captured packets.

use bytes::{Bytes, BytesMut};
use shimai::wire::framing::Stream;

use crate::conversation::Line;
use crate::rng::Rng;

/// An unknown command in the optional range. `UNKNOWN_MANDATORY` is one that may not be skipped.
const UNKNOWN_OPTIONAL: u16 = 0x1f3;
const UNKNOWN_MANDATORY: u16 = 0x7e;

/// An action that replaces sending a captured packet.
pub(crate) enum Saying {
    /// Send these bytes on this stream.
    Bytes(Stream, Bytes),
    /// Send the packet after this many others.
    Later(u64),
    /// Send only this prefix, then close the socket.
    Cut(Bytes),
    /// Close the socket.
    Close,
    /// Close both sockets and restart the replay.
    Again,
}

/// Applies a random mutation to a packet. `others` are packets with the same header format that may be injected.
pub(crate) fn harm(rng: &mut Rng, line: &Line, others: &[&Line]) -> Vec<Saying> {
    let say = |bytes| Saying::Bytes(line.stream, bytes);
    let as_it_is = || Saying::Bytes(line.stream, line.bytes.clone());
    match rng.below(14) {
        0 => Vec::new(),
        1 => vec![as_it_is(), as_it_is()],
        2 => vec![Saying::Later(rng.within(1, 8))],
        3 => {
            let other = if line.stream == Stream::Data { Stream::Meta } else { Stream::Data };
            vec![Saying::Bytes(other, line.bytes.clone())]
        }
        4 => vec![say(with_volume(line, rng.below(4) as u16))],
        5 | 6 => vec![say(with_noise(rng, line))],
        7 => vec![say(with_length(rng, line))],
        8 | 9 => {
            let other = others[rng.below(others.len() as u64) as usize];
            let stream = if rng.below(8) == 0 { line.stream } else { other.stream };
            vec![Saying::Bytes(stream, other.bytes.clone()), as_it_is()]
        }
        10 => vec![say(with_command(line, UNKNOWN_OPTIONAL)), as_it_is()],
        11 => vec![say(with_command(line, UNKNOWN_MANDATORY)), as_it_is()],
        12 => vec![Saying::Cut(line.bytes.slice(..rng.below(line.bytes.len() as u64) as usize))],
        _ if rng.below(2) == 0 => vec![Saying::Close],
        _ => vec![Saying::Again],
    }
}

/// The offsets of the volume, command, length and body in a packet, as in `wire::framing`.
struct Places {
    volume: Option<usize>,
    command: usize,
    length: std::ops::Range<usize>,
    body: usize,
}

fn places(bytes: &[u8]) -> Places {
    match bytes[..2] {
        [0x86, 0x20] => Places { volume: Some(4), command: 6, length: 8..12, body: 16 },
        [0x83, 0x5a] => Places { volume: None, command: 2, length: 4..8, body: 8 },
        _ => Places { volume: None, command: 4, length: 6..8, body: 8 },
    }
}

fn changed(line: &Line, change: impl FnOnce(&mut [u8], Places)) -> Bytes {
    let mut bytes = BytesMut::from(&line.bytes[..]);
    let places = places(&bytes);
    change(&mut bytes, places);
    bytes.freeze()
}

fn with_volume(line: &Line, volume: u16) -> Bytes {
    changed(line, |bytes, places| {
        if let Some(at) = places.volume {
            bytes[at..at + 2].copy_from_slice(&volume.to_be_bytes());
        }
    })
}

pub(crate) fn with_command(line: &Line, command: u16) -> Bytes {
    changed(line, |bytes, places| bytes[places.command..places.command + 2].copy_from_slice(&command.to_be_bytes()))
}

/// Corrupts a few bytes, in the first 40 of the body or anywhere in it.
fn with_noise(rng: &mut Rng, line: &Line) -> Bytes {
    changed(line, |bytes, places| {
        let body = &mut bytes[places.body..];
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
fn with_length(rng: &mut Rng, line: &Line) -> Bytes {
    let change = rng.below(5);
    let step = rng.within(1, 16) as u32;
    changed(line, |bytes, places| {
        let field = &mut bytes[places.length];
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
