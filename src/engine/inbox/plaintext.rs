//! Collects the decrypted bytes of a TLS stream, so that each long payload is contiguous and aligned.
//!
//! Plaintext must be copied out of the TLS library anyway. That copy puts a long payload where the disk can use it,
//! which saves one copy to join its records and one to align it. Everything between two long payloads becomes one piece,
//! because a piece costs more than copying a short payload. The first payload of a receive is aligned as well.
//!
//! Invariant: bytes come out in stream order, without loss or duplication.

use bytes::Bytes;
use shimai_io::buffer::{BufferPool, CHUNK_BYTES, Chunk};

use super::{DISK_ALIGNMENT, Expect, HEADS_BYTES, Inbox, LARGE_PAYLOAD_BYTES};
use crate::framing::Framing;

#[derive(Debug)]
pub(crate) struct Plaintext {
    /// Tracks the frames and holds the long payloads. It never receives from a socket.
    frames: Inbox,
    /// Holds the bytes that are not part of a long payload.
    short: Chunk,
    /// The offset in `short` of the first byte that is not yet in a piece.
    start: usize,
}

impl Plaintext {
    pub(crate) fn new(pool: &BufferPool, framing: Framing) -> Self {
        Self { frames: Inbox::new(pool, framing), short: pool.chunk_of(HEADS_BYTES), start: 0 }
    }

    /// Prepares for up to `bytes` bytes of plaintext, unless long payloads are expected.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        if self.frames.single_frames > 0 || self.start < self.short.filled() {
            return;
        }
        self.make_room(CHUNK_BYTES.min(bytes + DISK_ALIGNMENT));
        if let Some(head_bytes) = self.frames.head_bytes {
            let data = self.start + head_bytes + self.frames.digest_bytes;
            self.short.skip(data.next_multiple_of(DISK_ALIGNMENT) - data);
            self.start = self.short.filled();
        }
    }

    /// Makes room in `short`, which must have been flushed. Rewinds it if none of it is in use, because that memory is
    /// in the CPU cache.
    fn make_room(&mut self, bytes: usize) {
        let _ = self.short.rewind();
        if self.short.remaining() < bytes {
            let size = [HEADS_BYTES, CHUNK_BYTES / 4].into_iter().find(|size| bytes <= *size).unwrap_or(CHUNK_BYTES);
            self.short = self.frames.pool.chunk_of(size.max(bytes));
        }
        self.start = self.short.filled();
    }

    /// Takes the next bytes of the stream. Appends each long payload that they complete to `out`, after the bytes that
    /// precede it.
    pub(crate) fn append(&mut self, mut bytes: &[u8], out: &mut Vec<Bytes>) {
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
            if self.short.remaining() < count {
                self.flush(out);
                self.make_room(count);
            }
            self.short.append(&bytes[..count]);
            bytes = &bytes[count..];
        }
    }

    /// Appends all collected bytes to `out`, except for an incomplete long payload.
    pub(crate) fn flush(&mut self, out: &mut Vec<Bytes>) {
        let collected = self.start..self.short.filled();
        self.start = collected.end;
        if !collected.is_empty() {
            out.extend(self.short.bytes(collected));
        }
    }

    /// Returns how many of the `available` bytes belong to the current frame, which has `left` bytes to come.
    fn pass_through(&mut self, left: usize, available: usize) -> usize {
        let count = left.min(available);
        self.frames.expect_rest(left - count);
        count
    }
}
