//! Collects the decrypted bytes of a TLS stream, so that each long payload is contiguous and aligned.
//!
//! Plaintext must be copied out of the TLS library anyway. That copy puts a long payload where the disk can use it,
//! which saves one copy to join its records and one to align it. Everything between two long payloads becomes one piece,
//! because a piece costs more than copying a short payload.
//!
//! Invariant: bytes come out in stream order, without loss or duplication.

use bytes::Bytes;

use super::{Expect, Inbox, LARGE_PAYLOAD_BYTES};
use crate::engine::framing::Framing;
use crate::io::buffer::BufferPool;

#[derive(Debug)]
pub(in crate::engine) struct Plaintext {
    /// Tracks the frames and holds the long payloads. It never receives from a socket.
    frames: Inbox,
    /// The bytes since the last piece that are not part of a long payload.
    short: Vec<u8>,
}

impl Plaintext {
    pub(in crate::engine) fn new(pool: &BufferPool, framing: Framing) -> Self {
        Self { frames: Inbox::new(pool, framing), short: Vec::new() }
    }

    /// Prepares for up to `bytes` bytes of plaintext, unless long payloads are expected.
    pub(in crate::engine) fn reserve(&mut self, bytes: usize) {
        if self.frames.single_frames == 0 {
            self.short.reserve(bytes);
        }
    }

    /// Takes the next bytes of the stream. Appends each long payload that they complete to `out`, after the bytes that
    /// precede it.
    pub(in crate::engine) fn append(&mut self, mut bytes: &[u8], out: &mut Vec<Bytes>) {
        while !bytes.is_empty() {
            let count = match self.frames.expect {
                Expect::Payload { payload, held } if payload.bytes >= LARGE_PAYLOAD_BYTES => {
                    self.flush(out);
                    let missing = payload.bytes - held.map_or(0, |held| held.len);
                    let (part, rest) = bytes.split_at(missing.min(bytes.len()));
                    self.frames.buffer_payload(payload, held, part, None, out);
                    bytes = rest;
                    continue;
                }
                Expect::Payload { payload, .. } => self.pass_through(payload.bytes, bytes.len()),
                Expect::Plain { left } => self.pass_through(left, bytes.len()),
                Expect::Head { wanted } => self.frames.on_head(bytes, wanted),
                Expect::Anything => bytes.len(),
            };
            self.short.extend_from_slice(&bytes[..count]);
            bytes = &bytes[count..];
        }
    }

    /// Appends all collected bytes to `out`, except for an incomplete long payload.
    pub(in crate::engine) fn flush(&mut self, out: &mut Vec<Bytes>) {
        let short = std::mem::take(&mut self.short);
        if !short.is_empty() {
            // Shrink the buffer, because records may be mostly padding and memory is accounted by length.
            out.push(short.into_boxed_slice().into());
        }
    }

    /// Returns how many of the `available` bytes belong to the current frame, which has `left` bytes to come.
    fn pass_through(&mut self, left: usize, available: usize) -> usize {
        let count = left.min(available);
        self.frames.expect_rest(left - count);
        count
    }
}
