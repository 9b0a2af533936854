//! A small NBD client state machine. It opens an export with `GO`, and uses structured replies if the server has them.
//!
//! [`Client::connect_bytes`] returns the client and its whole negotiation, since every fixed newstyle server accepts
//! pipelined flags and options. The caller then pushes received bytes, and [`Client::handle`] turns them into events.
//! For each request, the caller chooses an unused cookie and sends the encoded bytes.
//!
//! ```text
//!   Greeting ──► (StructuredReply) ──► (Context) ──► Go ──► Reply ──► (SimpleData | ChunkData) ──► Reply …
//! ```
//!
//! It does not support TLS, more than one metadata context, or `EXPORT_NAME`. The server is not trusted: the size of
//! its replies is bounded by the requests.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::rope::Rope;
use super::status::Extent;
use super::wire::{
    CHUNK_MAGIC, ChunkFlags, ChunkHeader, ChunkKind, ClientFlags, CommandFlags, CommandNumber, DecodeError, Greeting,
    HandshakeFlags, InfoKind, OptionHeader, OptionKind, OptionReplyHeader, OptionReplyKind, RequestHeader,
    SIMPLE_REPLY_MAGIC, STRING_BYTES_MAX, SimpleReply,
};

/// Longest reply to an option, and longest chunk that carries no read data, in bytes: twice the longest string.
const REPLY_BYTES_MAX: u32 = 2 * STRING_BYTES_MAX as u32;
/// Longest chunk of block status: the 2²⁰ extents that the protocol allows.
const STATUS_BYTES_MAX: u32 = 4 + (8 << 20);
/// Bytes of the offset that opens a chunk of data.
const OFFSET_BYTES: u32 = 8;
/// The length of the magic that distinguishes simple from structured replies.
const MAGIC_BYTES: usize = 4;

/// An event decoded from the server's bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// The export is open; requests may be sent.
    Ready {
        /// Size of the export.
        bytes: u64,
        /// The export's NBD transmission flags.
        flags: u16,
    },
    /// A request was answered.
    Reply {
        /// The cookie of the request.
        cookie: u64,
        /// The read data, block status for [`extents`], or empty for other commands. On failure, the error number and
        /// the server's message, if any.
        result: Result<Bytes, (u32, String)>,
    },
}

/// A fatal error of a client connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The framing is lost.
    #[error("the server sent {0}")]
    Malformed(#[from] DecodeError),
    /// The server lacks fixed newstyle negotiation.
    #[error("the server does not support fixed newstyle negotiation")]
    NotFixedNewstyle,
    /// The server replied to a different option.
    #[error("the server replied to option {actual} instead of {expected}")]
    WrongOption {
        /// The option that was sent.
        expected: OptionKind,
        /// The option named in the reply.
        actual: OptionKind,
    },
    /// The export cannot be opened.
    #[error("the server refused the export with {reply}: {message}")]
    Refused {
        /// The error reply type.
        reply: OptionReplyKind,
        /// The server's message.
        message: String,
    },
    /// The server does not offer the requested metadata context.
    #[error("the server does not have the metadata context")]
    NoContext,
    /// The server granted the export without saying how large it is.
    #[error("the server did not describe the export")]
    NoInfo,
    /// A reply or chunk longer than can be right, or shorter than its kind.
    #[error("the server sent a reply of {0} bytes")]
    BadLength(u32),
    /// No request with that cookie is in flight.
    #[error("the server replied to cookie {0:#x}, which is not in flight")]
    UnknownCookie(u64),
    /// The server sent data outside the requested range, twice, or for a request that is not a read.
    #[error("the server replied to cookie {0:#x} with data that was not requested")]
    UnwantedData(u64),
    /// A read ended with parts missing.
    #[error("the server replied to cookie {0:#x} with less data than requested")]
    MissingData(u64),
    /// The server sent a chunk of an unknown or unexpected type.
    #[error("the server sent a chunk {0}")]
    UnknownChunk(ChunkKind),
}

/// One request in flight.
#[derive(Debug, Default)]
struct PendingRequest {
    /// What is being read; `bytes` is 0 for other commands.
    offset: u64,
    bytes: u32,
    /// Pieces that came, in order of offset.
    pieces: BTreeMap<u64, Bytes>,
    /// Sum of their lengths; overlapping pieces cannot make a read hold more than its length.
    received: u64,
    error: Option<(u32, String)>,
    /// For a block status request, the encoded extents once received.
    extents: Option<Bytes>,
}

#[derive(Debug)]
enum Expect {
    Greeting,
    StructuredReply,
    Context { is_granted: bool },
    Go { info: Option<(u64, u16)> },
    Reply,
    SimpleData { cookie: u64, bytes: u32 },
    Chunk(ChunkHeader),
}

/// The reply format that a client negotiates before it opens an export.
#[derive(Clone, Copy, Debug)]
pub enum Replies<'a> {
    /// Simple replies only, as the kernel's NBD driver requires.
    Simple,
    /// Structured replies, optionally with the named metadata context for block status.
    Structured(Option<&'a str>),
}

/// A connection to a server.
#[derive(Debug)]
pub struct Client {
    input: Rope,
    expect: Expect,
    wants_structured_replies: bool,
    wants_context: bool,
    pending: BTreeMap<u64, PendingRequest>,
}

impl Client {
    /// Creates a client for an export (empty name: the default one), and returns it with the bytes to send at once.
    ///
    /// # Panics
    /// If the name is longer than the protocol allows. Validate user input first.
    #[must_use]
    pub fn connect_bytes(export: &str) -> (Self, Bytes) {
        Self::asking_for(export, Replies::Structured(None))
    }

    /// Like `connect_bytes`, with a chosen reply format.
    #[must_use]
    pub fn asking_for(export: &str, replies: Replies<'_>) -> (Self, Bytes) {
        assert!(export.len() <= STRING_BYTES_MAX, "a name has {STRING_BYTES_MAX} bytes at most");
        let mut out = BytesMut::new();
        out.put_u32(ClientFlags::FIXED_NEWSTYLE.0);
        let wants_structured_replies = matches!(replies, Replies::Structured(_));
        if wants_structured_replies {
            OptionHeader { kind: OptionKind::STRUCTURED_REPLY, bytes: 0 }.encode(&mut out);
        }
        if let Replies::Structured(Some(context)) = replies {
            let [export, context] =
                [export, context].map(|name| [&(name.len() as u32).to_be_bytes(), name.as_bytes()].concat());
            let data = [export, 1u32.to_be_bytes().into(), context].concat();
            OptionHeader { kind: OptionKind::SET_META_CONTEXT, bytes: data.len() as u32 }.encode(&mut out);
            out.put_slice(&data);
        }
        let wanted = [InfoKind::BLOCK_SIZE];
        let name_bytes = export.len() as u32;
        let bytes = 4 + name_bytes + 2 + 2 * wanted.len() as u32;
        OptionHeader { kind: OptionKind::GO, bytes }.encode(&mut out);
        out.put_u32(name_bytes);
        out.put_slice(export.as_bytes());
        out.put_u16(wanted.len() as u16);
        for info in wanted {
            out.put_u16(info.0);
        }
        let client = Self {
            input: Rope::default(),
            expect: Expect::Greeting,
            wants_structured_replies,
            wants_context: matches!(replies, Replies::Structured(Some(_))),
            pending: BTreeMap::new(),
        };
        (client, out.freeze())
    }

    /// Adds bytes received from the server to the client's input.
    pub fn push(&mut self, chunk: Bytes) {
        self.input.push(chunk);
    }

    /// Parses all buffered bytes into `events`.
    ///
    /// # Errors
    /// The connection is no longer usable. Events parsed before the error remain in `events`.
    pub fn handle(&mut self, events: &mut Vec<ClientEvent>) -> Result<(), ClientError> {
        while self.step(events)? {}
        Ok(())
    }

    /// If `handle` is waiting for a payload of at least `bytes_min` bytes, takes the part received so far and returns
    /// it with the full length. The caller appends the rest and pushes it all as one chunk, which avoids reassembly.
    pub fn take_unfinished(&mut self, bytes_min: usize) -> Option<(Bytes, usize)> {
        let whole = match self.expect {
            Expect::SimpleData { bytes, .. } | Expect::Chunk(ChunkHeader { bytes, .. }) => bytes as usize,
            _ => return None,
        };
        let received = self.input.len();
        (whole >= bytes_min && received < whole).then(|| (self.input.take(received).unwrap_or_default(), whole))
    }

    /// How many requests await a reply.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.pending.len()
    }

    /// Encodes a read.
    pub fn read(&mut self, cookie: u64, offset: u64, bytes: u32, out: &mut BytesMut) {
        self.request(CommandNumber::READ, CommandFlags::NONE, cookie, offset, bytes, out);
    }

    /// Encodes the header of a write; the caller sends the payload behind it.
    pub fn write_header(&mut self, cookie: u64, offset: u64, bytes: u32, fua: bool, out: &mut BytesMut) {
        self.request(CommandNumber::WRITE, CommandFlags::FUA.when(fua), cookie, offset, bytes, out);
    }

    /// Encodes a write with its payload.
    pub fn write(&mut self, cookie: u64, offset: u64, payload: &[u8], fua: bool, out: &mut BytesMut) {
        let bytes = u32::try_from(payload.len()).expect("a payload is far below 4 GiB");
        self.write_header(cookie, offset, bytes, fua, out);
        out.put_slice(payload);
    }

    /// Encodes a query for block status.
    pub fn block_status(&mut self, cookie: u64, offset: u64, bytes: u32, out: &mut BytesMut) {
        self.request(CommandNumber::BLOCK_STATUS, CommandFlags::NONE, cookie, offset, bytes, out);
    }

    /// Encodes a flush.
    pub fn flush(&mut self, cookie: u64, out: &mut BytesMut) {
        self.request(CommandNumber::FLUSH, CommandFlags::NONE, cookie, 0, 0, out);
    }

    /// Encodes a trim.
    pub fn trim(&mut self, cookie: u64, offset: u64, bytes: u32, fua: bool, out: &mut BytesMut) {
        self.request(CommandNumber::TRIM, CommandFlags::FUA.when(fua), cookie, offset, bytes, out);
    }

    /// Encodes a write of zeroes, which may give the space back if `may_unmap`.
    pub fn zeroes(&mut self, cookie: u64, offset: u64, bytes: u32, may_unmap: bool, fua: bool, out: &mut BytesMut) {
        let flags = CommandFlags::FUA.when(fua) | CommandFlags::NO_HOLE.when(!may_unmap);
        self.request(CommandNumber::WRITE_ZEROES, flags, cookie, offset, bytes, out);
    }

    /// Encodes a disconnect request. The server finishes the requests in flight and closes.
    pub fn disconnect(&mut self, out: &mut BytesMut) {
        let flags = CommandFlags::NONE;
        let command = CommandNumber::DISC;
        RequestHeader { flags, command, cookie: 0, offset: 0, bytes: 0 }.encode(out);
    }

    fn request(
        &mut self,
        command: CommandNumber,
        flags: CommandFlags,
        cookie: u64,
        offset: u64,
        bytes: u32,
        out: &mut BytesMut,
    ) {
        let read_bytes = if command == CommandNumber::READ { bytes } else { 0 };
        let extents = (command == CommandNumber::BLOCK_STATUS).then(Bytes::new);
        let pending = PendingRequest { offset, bytes: read_bytes, extents, ..PendingRequest::default() };
        let before = self.pending.insert(cookie, pending);
        assert!(before.is_none(), "the caller chooses cookies that are not in use");
        RequestHeader { flags, command, cookie, offset, bytes: bytes.into() }.encode(out);
    }

    /// Takes one step; false when more bytes are needed.
    fn step(&mut self, events: &mut Vec<ClientEvent>) -> Result<bool, ClientError> {
        match self.expect {
            Expect::Greeting => self.on_greeting(),
            Expect::StructuredReply => self.on_structured_reply(),
            Expect::Context { is_granted } => self.on_context(is_granted),
            Expect::Go { info } => self.on_go(info, events),
            Expect::Reply => self.on_reply(events),
            Expect::SimpleData { cookie, bytes } => {
                let Some(data) = self.input.take(bytes as usize) else { return Ok(false) };
                self.pending.remove(&cookie).ok_or(ClientError::UnknownCookie(cookie))?;
                self.expect = Expect::Reply;
                events.push(ClientEvent::Reply { cookie, result: Ok(data) });
                Ok(true)
            }
            Expect::Chunk(header) => {
                let Some(data) = self.input.take(header.bytes as usize) else { return Ok(false) };
                self.expect = Expect::Reply;
                self.on_chunk(header, data, events)
            }
        }
    }

    fn on_greeting(&mut self) -> Result<bool, ClientError> {
        let Some(bytes) = self.input.take_array::<{ Greeting::BYTES }>() else { return Ok(false) };
        let greeting = Greeting::decode(&mut &bytes[..])?;
        if !greeting.flags.contains(HandshakeFlags::FIXED_NEWSTYLE) {
            return Err(ClientError::NotFixedNewstyle);
        }
        self.expect = if self.wants_structured_replies { Expect::StructuredReply } else { Expect::Go { info: None } };
        Ok(true)
    }

    /// Consumes the reply to `STRUCTURED_REPLY`. A refusal is fine, because each later reply's magic shows its format.
    fn on_structured_reply(&mut self) -> Result<bool, ClientError> {
        let Some(_) = self.take_option_reply(OptionKind::STRUCTURED_REPLY)? else { return Ok(false) };
        self.expect =
            if self.wants_context { Expect::Context { is_granted: false } } else { Expect::Go { info: None } };
        Ok(true)
    }

    fn on_context(&mut self, is_granted: bool) -> Result<bool, ClientError> {
        let Some((reply, data)) = self.take_option_reply(OptionKind::SET_META_CONTEXT)? else { return Ok(false) };
        self.expect = match reply {
            OptionReplyKind::META_CONTEXT => Expect::Context { is_granted: true },
            OptionReplyKind::ACK if is_granted => Expect::Go { info: None },
            OptionReplyKind::ACK => return Err(ClientError::NoContext),
            reply => return Err(ClientError::Refused { reply, message: String::from_utf8_lossy(&data).into_owned() }),
        };
        Ok(true)
    }

    fn on_go(&mut self, info: Option<(u64, u16)>, events: &mut Vec<ClientEvent>) -> Result<bool, ClientError> {
        let Some((reply, mut data)) = self.take_option_reply(OptionKind::GO)? else { return Ok(false) };
        match reply {
            OptionReplyKind::ACK => {
                let (bytes, flags) = info.ok_or(ClientError::NoInfo)?;
                events.push(ClientEvent::Ready { bytes, flags });
                self.expect = Expect::Reply;
            }
            OptionReplyKind::INFO if data.len() == 12 && data.get_u16() == InfoKind::EXPORT.0 => {
                self.expect = Expect::Go { info: Some((data.get_u64(), data.get_u16())) };
            }
            reply if reply.is_error() => {
                let message = String::from_utf8_lossy(&data).into_owned();
                return Err(ClientError::Refused { reply, message });
            }
            _ => {}
        }
        Ok(true)
    }

    /// A whole reply to an option. Nothing is consumed before all of it is here.
    fn take_option_reply(&mut self, expected: OptionKind) -> Result<Option<(OptionReplyKind, Bytes)>, ClientError> {
        let Some(bytes) = self.input.peek_array::<{ OptionReplyHeader::BYTES }>() else { return Ok(None) };
        let header = OptionReplyHeader::decode(&mut &bytes[..])?;
        if header.option != expected {
            return Err(ClientError::WrongOption { expected, actual: header.option });
        }
        if header.bytes > REPLY_BYTES_MAX {
            return Err(ClientError::BadLength(header.bytes));
        }
        if self.input.len() < OptionReplyHeader::BYTES + header.bytes as usize {
            return Ok(None);
        }
        self.input.skip(OptionReplyHeader::BYTES as u64);
        Ok(self.input.take(header.bytes as usize).map(|data| (header.reply, data)))
    }

    fn on_reply(&mut self, events: &mut Vec<ClientEvent>) -> Result<bool, ClientError> {
        let Some(magic) = self.input.peek_array::<MAGIC_BYTES>() else { return Ok(false) };
        match u32::from_be_bytes(magic) {
            CHUNK_MAGIC => {
                let Some(bytes) = self.input.take_array::<{ ChunkHeader::BYTES }>() else { return Ok(false) };
                let header = ChunkHeader::decode(&mut &bytes[..])?;
                let pending = self.pending.get(&header.cookie).ok_or(ClientError::UnknownCookie(header.cookie))?;
                let least = if pending.extents.is_some() { STATUS_BYTES_MAX } else { REPLY_BYTES_MAX };
                if header.bytes > least.max(pending.bytes.saturating_add(OFFSET_BYTES)) {
                    return Err(ClientError::BadLength(header.bytes));
                }
                self.expect = Expect::Chunk(header);
                Ok(true)
            }
            SIMPLE_REPLY_MAGIC => {
                let Some(bytes) = self.input.take_array::<{ SimpleReply::BYTES }>() else { return Ok(false) };
                self.on_simple_reply(SimpleReply::decode(&mut &bytes[..])?, events)
            }
            actual => Err(DecodeError::Magic { expected: SIMPLE_REPLY_MAGIC.into(), actual: actual.into() }.into()),
        }
    }

    fn on_simple_reply(&mut self, reply: SimpleReply, events: &mut Vec<ClientEvent>) -> Result<bool, ClientError> {
        let SimpleReply { errno, cookie } = reply;
        let bytes = self.pending.get(&cookie).ok_or(ClientError::UnknownCookie(cookie))?.bytes;
        if errno == 0 && bytes > 0 {
            self.expect = Expect::SimpleData { cookie, bytes };
            return Ok(true);
        }
        self.pending.remove(&cookie);
        let result = if errno == 0 { Ok(Bytes::new()) } else { Err((errno, String::new())) };
        events.push(ClientEvent::Reply { cookie, result });
        Ok(true)
    }

    fn on_chunk(
        &mut self,
        header: ChunkHeader,
        mut data: Bytes,
        events: &mut Vec<ClientEvent>,
    ) -> Result<bool, ClientError> {
        let ChunkHeader { cookie, kind, .. } = header;
        let short = || ClientError::BadLength(header.bytes);
        let pending = self.pending.get_mut(&cookie).ok_or(ClientError::UnknownCookie(cookie))?;
        match kind {
            ChunkKind::NONE => {}
            ChunkKind::OFFSET_DATA => {
                let offset = data.try_get_u64().map_err(|_| short())?;
                pending.add_piece(cookie, offset, data)?;
            }
            ChunkKind::OFFSET_HOLE => {
                let offset = data.try_get_u64().map_err(|_| short())?;
                let bytes = data.try_get_u32().map_err(|_| short())?;
                pending.check_range(cookie, offset, bytes.into())?;
                pending.add_piece(cookie, offset, BytesMut::zeroed(bytes as usize).freeze())?;
            }
            ChunkKind::BLOCK_STATUS if pending.extents.is_some() => {
                let _context = data.try_get_u32().map_err(|_| short())?;
                pending.extents = Some(data);
            }
            kind if kind.is_error() => pending.error = Some(parse_error(data).ok_or_else(short)?),
            kind => return Err(ClientError::UnknownChunk(kind)),
        }
        if header.flags.contains(ChunkFlags::DONE) {
            let pending = self.pending.remove(&cookie).ok_or(ClientError::UnknownCookie(cookie))?;
            events.push(ClientEvent::Reply { cookie, result: pending.finish(cookie)? });
        }
        Ok(true)
    }
}

impl PendingRequest {
    fn check_range(&self, cookie: u64, offset: u64, bytes: u64) -> Result<(), ClientError> {
        let left = u64::from(self.bytes).checked_sub(self.received);
        let position = offset.checked_sub(self.offset).and_then(|before| before.checked_add(bytes));
        let inside = position.is_some_and(|end| end <= u64::from(self.bytes));
        let fits = left.is_some_and(|left| bytes <= left);
        if inside && fits && bytes > 0 { Ok(()) } else { Err(ClientError::UnwantedData(cookie)) }
    }

    fn add_piece(&mut self, cookie: u64, offset: u64, piece: Bytes) -> Result<(), ClientError> {
        self.check_range(cookie, offset, piece.len() as u64)?;
        self.received += piece.len() as u64;
        match self.pieces.insert(offset, piece) {
            None => Ok(()),
            Some(_) => Err(ClientError::UnwantedData(cookie)),
        }
    }

    /// Assembles the result of the request. The pieces of a read must cover it exactly once.
    fn finish(self, cookie: u64) -> Result<Result<Bytes, (u32, String)>, ClientError> {
        if let Some(error) = self.error {
            return Ok(Err(error));
        }
        let mut covered = 0;
        for (offset, piece) in &self.pieces {
            if offset.checked_sub(self.offset) != Some(covered) {
                return Err(ClientError::MissingData(cookie));
            }
            covered += piece.len() as u64;
        }
        if covered != u64::from(self.bytes) {
            return Err(ClientError::MissingData(cookie));
        }
        let mut pieces: Vec<Bytes> = self.pieces.into_values().collect();
        Ok(Ok(match pieces.len() {
            0 | 1 => pieces.pop().or(self.extents).unwrap_or_default(),
            _ => pieces.concat().into(),
        }))
    }
}

/// Decodes the extents in a block status reply.
pub fn extents(mut reply: Bytes) -> impl Iterator<Item = Extent> {
    std::iter::from_fn(move || {
        Some(Extent { bytes: reply.try_get_u32().ok()?.into(), flags: reply.try_get_u32().ok()? })
    })
}

/// Parses the error number and message of an error chunk, ignoring a trailing offset.
fn parse_error(mut data: Bytes) -> Option<(u32, String)> {
    let errno = data.try_get_u32().ok()?;
    let length = usize::from(data.try_get_u16().ok()?);
    let message = data.get(..length)?;
    Some((errno, String::from_utf8_lossy(message).into_owned()))
}
