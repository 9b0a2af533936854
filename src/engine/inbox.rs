//! Receives one stream so that each payload is contiguous. Long payloads, from the second one on, land at aligned
//! addresses without a copy.
//!
//! A stream consists of frames: a short header, sometimes followed by a payload. Short frames are received in bulk,
//! because copying a short payload to align it for the disk is cheaper than a system call. The first payload of a
//! receive needs no copy, because the receive starts one header length before an aligned address.
//!
//! After a long payload, more are expected. Each receive then scatters the rest of one payload to an aligned address
//! and the next frame's header to another chunk. The stream does several such receives per pass.
//!
//! ```text
//!   short, main:   ..| head | payload | head | head | payload | head | pay...
//!   long, heads:   | head | head | head |
//!         main:    | payload      | payload | ... | pay...       (the next receive continues here)
//! ```
//!
//! A partly received payload is held, and copied if necessary, at a place with room for the rest.
//!
//! Invariants: bytes come out in stream order, without loss or duplication. A held payload is at the end of `main` when
//! a receive starts, so the receive appends to it.

mod plaintext;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use shimai_io::buffer::{ALIGNMENT, BufferPool, CHUNK_BYTES, Chunk};
use shimai_io::descriptor::Descriptor;
use shimai_io::ring::{Operation, Span};

pub(super) use self::plaintext::Plaintext;
use super::framing::{Frame, Framing, Payload};

/// The size of the chunk for frame headers, enough for a few hundred.
const HEADS_BYTES: usize = 16 << 10;
/// The minimum free space for which a chunk is used for another receive.
const FREE_BYTES_MIN: usize = 4 << 10;
/// The payload size from which a copy costs more than a separate receive.
const LARGE_PAYLOAD_BYTES: usize = 32 << 10;
/// The number of frames received one at a time after a long payload. That many system calls cost about as much as
/// copying a chunk.
const SINGLE_FRAMES: usize = 8;
/// The buffer address alignment that nearly every disk requires.
const DISK_ALIGNMENT: usize = 512;
/// The indexes of the two chunks in a scatter receive.
const MAIN: usize = 0;
const HEADS: usize = 1;

/// What the next bytes of the stream are expected to be.
#[derive(Clone, Copy, Debug)]
enum Expect {
    /// Any bytes, because the framing is unknown.
    Anything,
    /// A frame header, of which `wanted` bytes are needed to classify the frame.
    Head { wanted: usize },
    /// `left` bytes that need no alignment and are passed through.
    Plain { left: usize },
    /// A payload. `held` locates the part already received in `main`.
    Payload { payload: Payload, held: Option<BufferedRange> },
}

#[derive(Clone, Copy, Debug)]
struct BufferedRange {
    start: usize,
    len: usize,
}

/// A contiguous run of received bytes, with its offset in `main` if it lies there.
struct Piece {
    bytes: Bytes,
    in_main: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Inbox {
    pool: BufferPool,
    /// The size of `main`, unless a payload needs more.
    chunk_bytes: usize,
    framing: Framing,
    expect: Expect,
    /// The bytes of the current frame's header received so far.
    head: Vec<u8>,
    /// The length of a header that precedes a payload. `None` until the first one is seen; until then, receives are not
    /// aligned.
    head_bytes: Option<usize>,
    /// The digest length of the last payload.
    digest_bytes: usize,
    /// The number of frames still to be received one at a time.
    single_frames: usize,
    /// The chunk for payloads and short frames. `None` while a receive owns it.
    main: Option<Chunk>,
    heads: Option<Chunk>,
    /// The fill level of each chunk when the current receive started.
    before: [usize; 2],
    /// Whether the last receive filled all of its buffers.
    was_filled: bool,
}

impl Inbox {
    pub(super) fn new(pool: &BufferPool, framing: Framing) -> Self {
        let mut inbox = Self {
            pool: pool.clone(),
            chunk_bytes: CHUNK_BYTES,
            framing,
            expect: Expect::Anything,
            head: Vec::new(),
            head_bytes: None,
            digest_bytes: 0,
            single_frames: 0,
            main: None,
            heads: None,
            before: [0; 2],
            was_filled: false,
        };
        inbox.set_framing(framing);
        inbox
    }

    /// Creates an inbox with a small buffer that [grows on demand](Self::grow_to_fit), because most of a thousand streams are
    /// idle.
    pub(super) fn small(pool: &BufferPool, framing: Framing) -> Self {
        Self { chunk_bytes: HEADS_BYTES, ..Self::new(pool, framing) }
    }

    /// Grows the buffer size if a receive of `bytes` bytes used at least half of it.
    pub(super) fn grow_to_fit(&mut self, bytes: usize) {
        if bytes >= self.chunk_bytes / 2 {
            self.chunk_bytes = CHUNK_BYTES.min(self.chunk_bytes * 4);
        }
    }

    /// Starts parsing the stream with `framing`. The next byte received must start a frame.
    pub(super) fn set_framing(&mut self, framing: Framing) {
        self.framing = framing;
        self.head_bytes = self.head_bytes.or(framing.payload_head_bytes());
        self.expect_head();
    }

    fn expect_head(&mut self) {
        self.head.clear();
        self.expect = match self.framing {
            Framing::Opaque => Expect::Anything,
            Framing::Nbd | Framing::NbdExtended | Framing::Link => {
                Expect::Head { wanted: self.framing.head_bytes_min() }
            }
        };
    }

    pub(super) fn pool(&self) -> &BufferPool {
        &self.pool
    }

    pub(super) fn framing(&self) -> Framing {
        self.framing
    }

    /// Whether the last receive filled all of its buffers, so more data may be waiting.
    pub(super) fn was_filled(&self) -> bool {
        self.was_filled
    }

    /// Builds the next receive operation, which takes ownership of the chunks.
    pub(super) fn receive(&mut self, socket: Descriptor) -> Operation {
        let mut main = self.take_main();
        let layout = self.layout(&mut main);
        self.before = [main.filled(), 0];
        if layout.is_empty() {
            return Operation::Recv { socket, chunk: main, len: usize::MAX };
        }
        let heads = self.take_heads();
        self.before[HEADS] = heads.filled();
        Operation::RecvMsg { socket, chunks: vec![main, heads], layout }
    }

    /// Handles a completed receive. Appends its bytes to `out` in order, in as few pieces as possible.
    pub(super) fn on_received(&mut self, operation: Operation, out: &mut Vec<Bytes>) {
        match operation {
            Operation::Recv { mut chunk, .. } => {
                let piece = piece(&mut chunk, MAIN, self.before[MAIN]..usize::MAX);
                self.was_filled = chunk.remaining() == 0;
                self.main = Some(chunk);
                self.parse_piece(piece, out);
            }
            Operation::RecvMsg { chunks, layout, .. } => {
                for piece in self.reorder_spans(chunks, &layout) {
                    self.parse_piece(piece, out);
                }
            }
            _ => unreachable!("no other operation receives"),
        }
    }

    /// Handles a completed receive of a TLS stream. The bytes are only borrowed, so the next receive reuses their memory.
    pub(super) fn on_ciphertext(&mut self, operation: Operation) -> &[u8] {
        let Operation::Recv { chunk, .. } = operation else { unreachable!("a TLS stream has no framing") };
        self.was_filled = chunk.remaining() == 0;
        &self.main.insert(chunk).received()[self.before[MAIN]..]
    }

    /// Puts the spans of a completed scatter receive back into stream order.
    fn reorder_spans(&mut self, mut chunks: Vec<Chunk>, layout: &[Span]) -> Vec<Piece> {
        let mut cursors = self.before;
        let mut pieces = Vec::with_capacity(layout.len());
        for span in layout {
            let start = cursors[span.chunk];
            cursors[span.chunk] += span.len;
            if start >= chunks[span.chunk].filled() {
                break;
            }
            pieces.push(piece(&mut chunks[span.chunk], span.chunk, start..start + span.len));
        }
        self.was_filled = cursors.iter().zip(&chunks).all(|(end, chunk)| *end == chunk.filled());
        self.heads = chunks.pop();
        self.main = chunks.pop();
        pieces
    }

    /// Parses one run of received bytes, and appends the complete parts to `out`. Only the end of a run can replace
    /// `main` with another chunk, and no run in `main` follows it.
    fn parse_piece(&mut self, piece: Piece, out: &mut Vec<Bytes>) {
        let Piece { bytes, in_main } = piece;
        // The bytes from `run` to `at` are passed through without a copy.
        let mut run = 0;
        let mut at = 0;
        while at < bytes.len() {
            let left = bytes.len() - at;
            match self.expect {
                Expect::Anything => at = bytes.len(),
                Expect::Head { wanted } => at += self.on_head(&bytes[at..], wanted),
                Expect::Plain { left: plain } => {
                    let part = plain.min(left);
                    at += part;
                    self.expect_rest(plain - part);
                }
                Expect::Payload { payload, held: None } if left >= payload.bytes => {
                    at += payload.bytes;
                    self.expect_rest(0);
                }
                Expect::Payload { payload, held } => {
                    emit(&bytes, run..at, out);
                    let part = (payload.bytes - held.map_or(0, |held| held.len)).min(left);
                    let main_offset = in_main.map(|start| start + at);
                    self.buffer_payload(payload, held, &bytes[at..at + part], main_offset, out);
                    at += part;
                    run = at;
                }
            }
        }
        emit(&bytes, run..at, out);
    }

    /// Accumulates and classifies a frame header. Returns the number of bytes consumed.
    fn on_head(&mut self, bytes: &[u8], wanted: usize) -> usize {
        let part = wanted.saturating_sub(self.head.len()).min(bytes.len());
        self.head.extend_from_slice(&bytes[..part]);
        if self.head.len() < wanted {
            return part;
        }
        match self.framing.classify(&self.head) {
            Frame::Head(wanted) => self.expect = Expect::Head { wanted },
            Frame::Plain(left) => {
                self.count(0);
                self.expect_rest(left);
            }
            Frame::Payload(payload) => {
                self.head_bytes = Some(self.head.len());
                self.digest_bytes = payload.digest_bytes;
                self.count(payload.bytes);
                self.expect = Expect::Payload { payload, held: None };
            }
            Frame::Invalid => {
                self.head_bytes = None;
                self.set_framing(Framing::Opaque);
            }
        }
        part
    }

    fn count(&mut self, payload_bytes: usize) {
        self.single_frames =
            if payload_bytes >= LARGE_PAYLOAD_BYTES { SINGLE_FRAMES } else { self.single_frames.saturating_sub(1) };
    }

    fn expect_rest(&mut self, left: usize) {
        if left > 0 {
            self.expect = Expect::Plain { left };
        } else {
            self.expect_head();
        }
    }

    /// Keeps part of a payload in `main`, so that the payload becomes one aligned piece. Appends it to `out` once it is
    /// complete.
    fn buffer_payload(
        &mut self,
        payload: Payload,
        held: Option<BufferedRange>,
        part: &[u8],
        main_offset: Option<usize>,
        out: &mut Vec<Bytes>,
    ) {
        let mut main = self.main.take().unwrap_or_else(|| self.pool.chunk_of(self.chunk_bytes));
        let held = match (held, main_offset) {
            (None, Some(start)) if can_complete_in_place(&main, start, part.len(), payload) => {
                BufferedRange { start, len: part.len() }
            }
            (Some(held), Some(start)) if start == held.start + held.len => {
                BufferedRange { len: held.len + part.len(), ..held }
            }
            (Some(held), _) if held.start + held.len == main.filled() => {
                main.append(part);
                BufferedRange { len: held.len + part.len(), ..held }
            }
            (held, _) => {
                let before = held.and_then(|held| main.bytes(held.start..held.start + held.len)).unwrap_or_default();
                self.reserve(&mut main, payload);
                let start = main.filled();
                main.append(&before);
                main.append(part);
                BufferedRange { start, len: before.len() + part.len() }
            }
        };
        self.expect = Expect::Payload { payload, held: Some(held) };
        if held.len == payload.bytes {
            out.extend(main.bytes(held.start..held.start + held.len));
            self.expect_rest(0);
        }
        self.main = Some(main);
    }

    /// Aligns the end of `main` for a payload, and replaces the chunk if the payload does not fit.
    fn reserve(&self, main: &mut Chunk, payload: Payload) {
        let start = aligned_start(main.filled(), payload.digest_bytes);
        if start + payload.bytes > main.capacity() {
            let start = aligned_start(0, payload.digest_bytes);
            *main = self.pool.chunk_of(self.chunk_bytes.max(start + payload.bytes));
        }
        main.skip(aligned_start(main.filled(), payload.digest_bytes) - main.filled());
    }

    /// Takes the main chunk for a receive. Rewinds it if none of it is in use, because that memory is in the CPU cache.
    fn take_main(&mut self) -> Chunk {
        let is_held = matches!(self.expect, Expect::Payload { held: Some(_), .. });
        if let Some(mut main) = self.main.take()
            && (is_held || main.capacity() == self.chunk_bytes && main.rewind() || main.remaining() >= FREE_BYTES_MIN)
        {
            return main;
        }
        self.pool.chunk_of(self.chunk_bytes)
    }

    fn take_heads(&mut self) -> Chunk {
        if let Some(mut heads) = self.heads.take()
            && (heads.remaining() >= FREE_BYTES_MIN || heads.rewind())
        {
            return heads;
        }
        self.pool.chunk_of(HEADS_BYTES)
    }

    /// Returns the scatter layout for the next receive. An empty layout means a plain receive into `main`.
    fn layout(&self, main: &mut Chunk) -> Vec<Span> {
        let Some(head_bytes) = self.head_bytes else { return Vec::new() };
        if self.single_frames == 0 {
            match self.expect {
                Expect::Head { .. } if self.head.is_empty() => {
                    let start = main.filled() + head_bytes + self.digest_bytes;
                    main.skip(start.next_multiple_of(DISK_ALIGNMENT) - start);
                }
                Expect::Payload { payload, held: None } => self.reserve(main, payload),
                _ => {}
            }
            return Vec::new();
        }
        let mut layout = Vec::new();
        let mut head = head_bytes;
        match self.expect {
            Expect::Anything => return layout,
            Expect::Head { wanted } => head = head_bytes.max(wanted) - self.head.len(),
            Expect::Plain { left } => layout.push(Span { chunk: MAIN, len: left.min(main.remaining()) }),
            Expect::Payload { payload, held: Some(held) } => {
                assert_eq!(held.start + held.len, main.filled(), "a held payload is at the end");
                layout.push(Span { chunk: MAIN, len: payload.bytes - held.len });
            }
            Expect::Payload { payload, held: None } => {
                self.reserve(main, payload);
                layout.push(Span { chunk: MAIN, len: payload.bytes });
            }
        }
        layout.push(Span { chunk: HEADS, len: head });
        layout
    }
}

/// The received part of a span as a piece.
fn piece(chunk: &mut Chunk, number: usize, range: Range<usize>) -> Piece {
    let end = range.end.min(chunk.filled());
    let bytes = chunk.bytes(range.start.min(end)..end).unwrap_or_default();
    Piece { bytes, in_main: (number == MAIN).then_some(range.start) }
}

fn emit(bytes: &Bytes, run: Range<usize>, out: &mut Vec<Bytes>) {
    if !run.is_empty() {
        out.push(bytes.slice(run));
    }
}

/// Returns the first offset from `filled` on at which the data after a `digest_bytes`-byte digest is aligned.
fn aligned_start(filled: usize, digest_bytes: usize) -> usize {
    (filled + digest_bytes).next_multiple_of(ALIGNMENT) - digest_bytes
}

/// Whether a payload whose first `len` bytes were received at `start` can be completed in place.
fn can_complete_in_place(main: &Chunk, start: usize, len: usize, payload: Payload) -> bool {
    (start + payload.digest_bytes).is_multiple_of(DISK_ALIGNMENT)
        && start + len == main.filled()
        && start + payload.bytes <= main.capacity()
}
