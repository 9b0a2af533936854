//! The ordered queue of bytes to send on one socket.
//!
//! Short items, such as reply headers, are collected in one buffer. Long ones are queued by reference. Everything that
//! is ready when the loop goes to sleep is sent in one call.
//!
//! Invariant: one batch is in flight at a time. Bytes count as sent once the transport has accepted the whole batch.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};
use shimai_io::ring::Pieces;

/// The maximum number of bytes in one send. Larger sends would report progress later, and progress is how a peer that
/// has stopped reading is detected.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The maximum number of pieces in one send, which is the limit of one system call.
const BATCH_PIECES_MAX: usize = 1024;

/// The room needed for the header of any reply or packet. `TAIL_BYTES` holds enough headers to make allocations rare.
const SHORT_BYTES: usize = 64;
const TAIL_BYTES: usize = 4 << 10;

#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// The buffer for short items, which follow everything in `queue`.
    tail: BytesMut,
    queue: VecDeque<Bytes>,
    /// The number of bytes waiting in `queue`.
    queued_bytes: usize,
    /// Bytes of the batch being sent.
    batch_bytes: usize,
    sent_total: u64,
}

impl Outbox {
    /// Returns the buffer to which short items are appended.
    pub(super) fn tail(&mut self) -> &mut BytesMut {
        if self.tail.capacity() - self.tail.len() < SHORT_BYTES {
            self.tail.reserve(TAIL_BYTES);
        }
        &mut self.tail
    }

    /// Appends bytes to the queue without copying them.
    pub(super) fn push(&mut self, bytes: Bytes) {
        self.flush_tail();
        if !bytes.is_empty() {
            self.queued_bytes += bytes.len();
            self.queue.push_back(bytes);
        }
    }

    /// Returns the number of bytes that the transport has not accepted yet.
    #[inline]
    pub(super) fn waiting_bytes(&self) -> usize {
        self.tail.len() + self.queued_bytes + self.batch_bytes
    }

    /// Returns the total number of bytes ever queued: those sent plus those waiting.
    pub(super) fn total(&self) -> u64 {
        self.sent_total + self.waiting_bytes() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting_bytes() == 0
    }

    /// Returns the next batch to send, or `None` if nothing is waiting or a batch is in flight.
    pub(super) fn take_batch(&mut self) -> Option<Pieces> {
        if self.batch_bytes > 0 {
            return None;
        }
        self.flush_tail();
        if self.queue.len() <= 1 {
            return self.take_piece().map(Pieces::One);
        }
        let mut batch = Vec::with_capacity(self.queue.len().min(BATCH_PIECES_MAX));
        batch.extend(std::iter::from_fn(|| self.take_piece()).take(BATCH_PIECES_MAX));
        Some(Pieces::Many(batch))
    }

    /// Moves as much of the first piece into the batch as fits.
    fn take_piece(&mut self) -> Option<Bytes> {
        let room = BATCH_BYTES_MAX.saturating_sub(self.batch_bytes);
        let piece = self.queue.front_mut().filter(|_| room > 0)?;
        // Do not split a piece that exceeds the limit by only a header's length; the rest is not worth a separate send.
        let part = if piece.len() > room + SHORT_BYTES { piece.split_to(room) } else { self.queue.pop_front()? };
        self.batch_bytes += part.len();
        self.queued_bytes -= part.len();
        Some(part)
    }

    /// Fills `slices` with the first queued bytes, up to `bytes_max`, and returns the number of slices. With `consume`,
    /// this replaces batches for a reader that copies the bytes.
    pub(super) fn peek<'a>(&'a self, slices: &mut [IoSlice<'a>], bytes_max: usize) -> usize {
        let mut count = 0;
        let mut room = bytes_max;
        for piece in self.queue.iter().map(|piece| &piece[..]).chain([&self.tail[..]]) {
            let part = &piece[..piece.len().min(room)];
            if part.is_empty() || count == slices.len() {
                break;
            }
            slices[count] = IoSlice::new(part);
            (count, room) = (count + 1, room - part.len());
        }
        count
    }

    /// Removes bytes that `peek` has returned, and counts them as sent.
    pub(super) fn consume(&mut self, mut bytes: usize) {
        self.sent_total += bytes as u64;
        while let Some(piece) = self.queue.front_mut() {
            self.queued_bytes -= bytes.min(piece.len());
            if bytes < piece.len() {
                return piece.advance(bytes);
            }
            bytes -= piece.len();
            self.queue.pop_front();
        }
        self.tail.advance(bytes);
    }

    /// Returns the total number of bytes sent.
    pub(super) fn sent_total(&self) -> u64 {
        self.sent_total
    }

    /// Marks the batch in flight as sent. Returns the total number of bytes sent.
    pub(super) fn on_sent(&mut self) -> u64 {
        self.sent_total += self.batch_bytes as u64;
        self.batch_bytes = 0;
        self.sent_total
    }

    /// Discards the queued bytes, because they can no longer be delivered.
    pub(super) fn clear(&mut self) {
        *self = Self { batch_bytes: self.batch_bytes, sent_total: self.sent_total, ..Self::default() };
    }

    fn flush_tail(&mut self) {
        if !self.tail.is_empty() {
            self.queued_bytes += self.tail.len();
            self.queue.push_back(self.tail.split().freeze());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_is_kept_between_short_and_long() {
        let mut outbox = Outbox::default();
        outbox.tail().extend_from_slice(b"ab");
        outbox.tail().extend_from_slice(b"c");
        outbox.push(Bytes::from_static(b"DEF"));
        outbox.tail().extend_from_slice(b"g");
        assert_eq!(outbox.waiting_bytes(), 7);
        assert_eq!(outbox.take_batch().unwrap().as_slice().concat(), b"abcDEFg");
        outbox.push(Bytes::from_static(b"next"));
        assert!(outbox.take_batch().is_none(), "one batch at a time");
        assert_eq!(outbox.on_sent(), 7);
        assert!(matches!(outbox.take_batch(), Some(Pieces::One(piece)) if piece == "next"));
        assert_eq!((outbox.on_sent(), outbox.is_empty(), outbox.take_batch().is_none()), (11, true, true));
    }

    #[test]
    fn a_batch_is_bounded_and_splits_what_is_long() {
        let mut outbox = Outbox::default();
        outbox.push(Bytes::from(vec![1; BATCH_BYTES_MAX + 100]));
        outbox.push(Bytes::from_static(b"end"));
        assert_eq!(outbox.take_batch().unwrap().len(), BATCH_BYTES_MAX);
        outbox.on_sent();
        assert_eq!(outbox.take_batch().unwrap().as_slice().iter().map(Bytes::len).collect::<Vec<_>>(), [100, 3]);
    }
}
