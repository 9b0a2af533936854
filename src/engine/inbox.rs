//! Receives one stream so that each payload is one piece, and long ones, from the second on, land at aligned addresses without a copy.
//!
//! A stream is frames: a head of a few bytes, and behind some heads a payload. Short frames are taken as they come, as many as are there:
//! to copy a short payload for a disk that wants it aligned costs less than a system call for it would. The first of a receive
//! needs not even that, since the receive begins a head's length before an aligned place.
//!
//! Behind a long payload more of them are expected. Then a receive asks for the rest of one payload, into an aligned place, and for the
//! next frame's head, into another chunk (the stream does several such receives in a pass).
//!
//! ```text
//!   short, main:   ..| head | payload | head | head | payload | head | pay...
//!   long, heads:   | head | head | head |
//!         main:    | payload      | payload | ... | pay...       (the next receive goes on behind)
//! ```
//!
//! A payload of which only a part has come is held, if need be as a copy, where the rest has room behind it.
//!
//! Invariants: bytes come out in the order of the stream, none twice, none lost; a held payload is at the end of `main`
//! when a receive begins, so that the receive goes on behind it.

#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;

use super::framing::{Frame, Framing, Payload};
use crate::io::buffer::{ALIGNMENT, BufferPool, CHUNK_BYTES, Chunk};
use crate::io::descriptor::Descriptor;
use crate::io::ring::{Operation, Span};

/// Room for heads: some hundred of them.
const HEADS_BYTES: usize = 16 << 10;
/// The least room worth a receive.
const ROOM_BYTES_MIN: usize = 4 << 10;
/// A payload from which on a copy costs more than a receive of its own.
const LONG_BYTES: usize = 32 << 10;
/// How many frames behind a long payload are received one by one: as many system calls as it is worth not to copy a chunk.
const SINGLE_FRAMES: usize = 8;
/// What nearly every disk asks of the address of a payload.
const DISK_ALIGNMENT: usize = 512;
/// Which chunk of a scattered receive is which.
const MAIN: usize = 0;
const HEADS: usize = 1;

/// What the next bytes of the stream are.
#[derive(Clone, Copy, Debug)]
enum Expect {
    /// Nobody knows.
    Anything,
    /// The head of a frame, of which `wanted` bytes must be seen.
    Head { wanted: usize },
    /// So many bytes that matter to the machine only.
    Plain { left: usize },
    /// A payload. What is here of it is held in `main`, from `start`.
    Payload { payload: Payload, held: Option<Held> },
}

#[derive(Clone, Copy, Debug)]
struct Held {
    start: usize,
    len: usize,
}

/// Bytes received in one run, and where in `main` they lie (if there).
struct Piece {
    bytes: Bytes,
    in_main: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Inbox {
    pool: BufferPool,
    /// Of `main`, where no payload needs more.
    chunk_bytes: usize,
    framing: Framing,
    expect: Expect,
    /// What has been seen of the frame's head.
    head: Vec<u8>,
    /// Bytes of a head that has a payload behind it. `None`: not known before there was one; bytes are taken as they come.
    head_bytes: Option<usize>,
    /// Of the last payload.
    lead: usize,
    /// So many more frames are received one by one.
    single_frames: usize,
    /// `None` while the kernel has it.
    main: Option<Chunk>,
    heads: Option<Chunk>,
    /// Bytes in the chunks when the receive began.
    before: [usize; 2],
    /// The last receive brought all that it was laid out for.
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
            lead: 0,
            single_frames: 0,
            main: None,
            heads: None,
            before: [0; 2],
            was_filled: false,
        };
        inbox.track(framing);
        inbox
    }

    /// One that takes little memory until it is [needed](Self::fit): most of a thousand streams are quiet.
    pub(super) fn small(pool: &BufferPool, framing: Framing) -> Self {
        Self { chunk_bytes: HEADS_BYTES, ..Self::new(pool, framing) }
    }

    /// So many bytes have come at once.
    pub(super) fn fit(&mut self, bytes: usize) {
        if bytes >= self.chunk_bytes / 2 {
            self.chunk_bytes = CHUNK_BYTES.min(self.chunk_bytes * 4);
        }
    }

    /// The next byte received begins a frame.
    pub(super) fn track(&mut self, framing: Framing) {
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

    pub(super) fn framing(&self) -> Framing {
        self.framing
    }

    /// Whether the last receive brought all that it had been laid out for, so that there may be more.
    pub(super) fn was_filled(&self) -> bool {
        self.was_filled
    }

    /// The next receive, with the chunks in it.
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

    /// The receive came back; the bytes it brought, in order, in as few pieces as they can be.
    pub(super) fn on_received(&mut self, operation: Operation, out: &mut Vec<Bytes>) {
        match operation {
            Operation::Recv { mut chunk, .. } => {
                let piece = piece(&mut chunk, MAIN, self.before[MAIN]..usize::MAX);
                self.was_filled = chunk.remaining() == 0;
                self.main = Some(chunk);
                self.absorb(piece, out);
            }
            Operation::RecvMsg { chunks, layout, .. } => {
                for piece in self.gathered(chunks, &layout) {
                    self.absorb(piece, out);
                }
            }
            _ => unreachable!("nothing else receives"),
        }
    }

    /// Cuts what a scattered receive has brought back into the order of the stream.
    fn gathered(&mut self, mut chunks: Vec<Chunk>, layout: &[Span]) -> Vec<Piece> {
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

    /// Takes one run of bytes. Only its end can make `main` another chunk, and no run in `main` comes behind it.
    fn absorb(&mut self, piece: Piece, out: &mut Vec<Bytes>) {
        let Piece { bytes, in_main } = piece;
        // What goes out as it is: from `run` to `at`.
        let (mut run, mut at) = (0, 0);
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
                    let place = in_main.map(|start| start + at);
                    self.hold(payload, held, &bytes[at..at + part], place, out);
                    at += part;
                    run = at;
                }
            }
        }
        emit(&bytes, run..at, out);
    }

    /// Looks at the head of a frame; how many bytes of it were here.
    fn on_head(&mut self, bytes: &[u8], wanted: usize) -> usize {
        let part = wanted.saturating_sub(self.head.len()).min(bytes.len());
        self.head.extend_from_slice(&bytes[..part]);
        if self.head.len() < wanted {
            return part;
        }
        match self.framing.judge(&self.head) {
            Frame::Head(wanted) => self.expect = Expect::Head { wanted },
            Frame::Plain(left) => {
                self.count(0);
                self.expect_rest(left);
            }
            Frame::Payload(payload) => {
                self.head_bytes = Some(self.head.len());
                self.lead = payload.lead;
                self.count(payload.bytes);
                self.expect = Expect::Payload { payload, held: None };
            }
            Frame::Lost => {
                self.head_bytes = None;
                self.track(Framing::Opaque);
            }
        }
        part
    }

    fn count(&mut self, payload_bytes: usize) {
        self.single_frames =
            if payload_bytes >= LONG_BYTES { SINGLE_FRAMES } else { self.single_frames.saturating_sub(1) };
    }

    fn expect_rest(&mut self, left: usize) {
        if left > 0 {
            self.expect = Expect::Plain { left };
        } else {
            self.expect_head();
        }
    }

    /// Keeps a part of a payload in `main` so that the payload becomes one aligned piece, and lets it go when complete.
    fn hold(&mut self, payload: Payload, held: Option<Held>, part: &[u8], place: Option<usize>, out: &mut Vec<Bytes>) {
        let mut main = self.main.take().unwrap_or_else(|| self.pool.chunk_of(self.chunk_bytes));
        let held = match (held, place) {
            (None, Some(start)) if is_good_start(&main, start, part.len(), payload) => Held { start, len: part.len() },
            (Some(held), Some(start)) if start == held.start + held.len => Held { len: held.len + part.len(), ..held },
            (Some(held), _) if held.start + held.len == main.filled() => {
                main.append(part);
                Held { len: held.len + part.len(), ..held }
            }
            (held, _) => {
                let before = held.and_then(|held| main.bytes(held.start..held.start + held.len)).unwrap_or_default();
                self.reserve(&mut main, payload);
                let start = main.filled();
                main.append(&before);
                main.append(part);
                Held { start, len: before.len() + part.len() }
            }
        };
        self.expect = Expect::Payload { payload, held: Some(held) };
        if held.len == payload.bytes {
            out.extend(main.bytes(held.start..held.start + held.len));
            self.expect_rest(0);
        }
        self.main = Some(main);
    }

    /// Makes the end of `main` a good place for a payload.
    fn reserve(&self, main: &mut Chunk, payload: Payload) {
        let start = aligned_start(main.filled(), payload.lead);
        if start + payload.bytes > main.capacity() {
            let start = aligned_start(0, payload.lead);
            *main = self.pool.chunk_of(self.chunk_bytes.max(start + payload.bytes));
        }
        main.skip(aligned_start(main.filled(), payload.lead) - main.filled());
    }

    /// From its beginning if nothing of it is in use: that memory is in the processor's cache.
    fn take_main(&mut self) -> Chunk {
        let is_held = matches!(self.expect, Expect::Payload { held: Some(_), .. });
        if let Some(mut main) = self.main.take()
            && (is_held || main.capacity() == self.chunk_bytes && main.rewind() || main.remaining() >= ROOM_BYTES_MIN)
        {
            return main;
        }
        self.pool.chunk_of(self.chunk_bytes)
    }

    fn take_heads(&mut self) -> Chunk {
        if let Some(mut heads) = self.heads.take()
            && (heads.remaining() >= ROOM_BYTES_MIN || heads.rewind())
        {
            return heads;
        }
        self.pool.chunk_of(HEADS_BYTES)
    }

    /// Where the next bytes should go; empty: into `main`, as they come.
    fn layout(&self, main: &mut Chunk) -> Vec<Span> {
        let Some(head_bytes) = self.head_bytes else { return Vec::new() };
        if self.single_frames == 0 {
            match self.expect {
                Expect::Head { .. } if self.head.is_empty() => {
                    let start = main.filled() + head_bytes + self.lead;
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

/// The first place from `filled` on where a payload is aligned behind its lead.
fn aligned_start(filled: usize, lead: usize) -> usize {
    (filled + lead).next_multiple_of(ALIGNMENT) - lead
}

/// Whether a payload whose first part was received here can be completed here.
fn is_good_start(main: &Chunk, start: usize, len: usize, payload: Payload) -> bool {
    (start + payload.lead).is_multiple_of(DISK_ALIGNMENT)
        && start + len == main.filled()
        && start + payload.bytes <= main.capacity()
}
