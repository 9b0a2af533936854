//! The NBD transmission phase: parses requests into commands, and encodes their replies.
//!
//! ```text
//!   Header ──► (validate) ──► Command                        ──► Header
//!      │            ├──► Payload ──► Command                 ──► Header
//!      │            └──► Discard (payload of a refused one) ──► (error) ──► Header
//!      └──► Ended
//! ```
//!
//! A refused request gets its error reply here, after its payload has been read, so that the framing is kept. An
//! accepted request takes a slot that stores what the reply needs, so the client may use any cookie, even a duplicate.

use bytes::{Bytes, BytesMut};
use slab::Slab;

use super::export::Export;
use super::negotiation::Step;
use super::reply_context::ReplyContext;
use super::rope::Rope;
use super::session::{CloseReason, Limits, Output};
use super::status::{Query, Status};
use super::terms::{Headers, Terms};
use super::validate::{Refused, ValidRequest, complete, has_payload, validate};
use super::wire::{CommandNumber, DecodeError, NbdErrno, RequestHeader};

/// The slot of a command that gets no reply. Replying to it encodes nothing.
pub const NO_SLOT: u32 = u32::MAX;

/// A validated request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The client's identifier for the request. It need not be unique.
    pub cookie: u64,
    /// The server's identifier for the command, to pass to `Session::reply`.
    pub slot: u32,
    /// The requested operation.
    pub kind: CommandKind,
}

/// The operation that a client requests. Offsets and lengths are bytes, and multiples of the export's minimum block
/// size. Ranges are non-empty and within the export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandKind {
    /// Read; answered by [`Reply::Data`].
    Read {
        /// The byte offset at which the read starts.
        offset: u64,
        /// The length in bytes.
        bytes: u32,
    },
    /// Write data to the export.
    Write {
        /// The byte offset at which the write starts.
        offset: u64,
        /// The data to write.
        payload: Bytes,
        /// Reply only when it is stable.
        fua: bool,
    },
    /// Reply when every write replied to before is stable.
    Flush,
    /// The client no longer needs these bytes.
    Trim {
        /// The byte offset of the range to trim.
        offset: u64,
        /// The length in bytes.
        bytes: u64,
        /// Reply only when it is stable.
        fua: bool,
    },
    /// Write zeroes.
    WriteZeroes {
        /// The byte offset of the range to zero.
        offset: u64,
        /// The length in bytes.
        bytes: u64,
        /// Reply only when it is stable.
        fua: bool,
        /// The range may be deallocated.
        may_unmap: bool,
        /// Answer [`NbdErrno::ENOTSUP`] at once if this is no faster than writing.
        fast: bool,
    },
    /// The client will soon read these bytes.
    Cache {
        /// The byte offset of the range to cache.
        offset: u64,
        /// The length in bytes.
        bytes: u64,
    },
    /// Describe a range; answered by [`Reply::Status`].
    BlockStatus(Query),
    /// Finish what is in flight, then close. Gets no reply, and [`Output::Close`] follows it.
    Disconnect,
}

impl CommandKind {
    /// Bytes of data that the command or its reply carries, at most.
    #[must_use]
    pub fn payload_bytes(&self) -> u64 {
        match self {
            Self::Read { bytes, .. } => u64::from(*bytes),
            Self::Write { payload, .. } => payload.len() as u64,
            Self::BlockStatus(query) => query.reply_bytes_max(),
            Self::Flush | Self::Trim { .. } | Self::WriteZeroes { .. } | Self::Cache { .. } | Self::Disconnect => 0,
        }
    }
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Done; for everything but reads and block status.
    Done,
    /// What was read, in pieces that together have the length asked for.
    Data(Vec<Bytes>),
    /// The answer of each context that was asked.
    Status(Vec<Status>),
    /// The command failed. The message is sent only to clients that use structured replies.
    Error(NbdErrno, String),
}

/// The details of a command in flight that are needed to encode its reply.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    reply_context: ReplyContext,
    command: CommandNumber,
    payload_bytes: u64,
}

#[derive(Debug)]
enum Expect {
    Header,
    /// The request waits until the memory allowance has room for its payload.
    Memory(RequestHeader),
    Payload(RequestHeader),
    Discard {
        request: RequestHeader,
        left: u64,
        refused: Refused,
    },
    Ended,
}

/// The limits, in bytes, on a session's payload in flight. See [`super::session::Session::allow`].
#[derive(Clone, Copy, Debug)]
pub(super) struct MemoryAllowance {
    pub(super) below: u64,
    pub(super) at_most: u64,
}

/// The transmission phase of one session.
#[derive(Debug)]
pub(super) struct Transmission {
    export: Export,
    terms: Terms,
    expect: Expect,
    in_flight: Slab<InFlight>,
    payload_bytes_in_flight: u64,
}

impl Transmission {
    /// Waits for the first request.
    pub(super) fn new(export: Export, terms: Terms) -> Self {
        Self { export, terms, expect: Expect::Header, in_flight: Slab::new(), payload_bytes_in_flight: 0 }
    }

    pub(super) fn client(&self) -> Option<&str> {
        self.terms.suffix.client.as_deref()
    }

    pub(super) fn waits_for_memory(&self, allowed: MemoryAllowance) -> bool {
        matches!(&self.expect, Expect::Memory(request) if !self.has_room(request, allowed))
    }

    fn has_room(&self, request: &RequestHeader, MemoryAllowance { below, at_most }: MemoryAllowance) -> bool {
        let bytes = if request.command == CommandNumber::READ || has_payload(request, self.terms.headers) {
            request.bytes
        } else {
            0
        };
        self.payload_bytes_in_flight < below || self.payload_bytes_in_flight + bytes <= at_most
    }

    pub(super) fn payload_bytes_held(&self) -> u64 {
        match &self.expect {
            // The caller may buffer a whole payload even if it is then discarded.
            Expect::Payload(request) | Expect::Discard { request, .. } => self.payload_bytes_in_flight + request.bytes,
            Expect::Header | Expect::Memory(_) | Expect::Ended => self.payload_bytes_in_flight,
        }
    }

    pub(super) fn export(&self) -> &Export {
        &self.export
    }

    pub(super) fn extend_export(&mut self, bytes: u64) {
        self.export.bytes = self.export.bytes.max(bytes);
    }

    pub(super) fn headers(&self) -> Headers {
        self.terms.headers
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn is_ended(&self) -> bool {
        matches!(self.expect, Expect::Ended)
    }

    /// Stops parsing requests. Replies can still be encoded.
    pub(super) fn end(&mut self) {
        self.expect = Expect::Ended;
    }

    /// Whether another command must wait for a reply.
    pub(super) fn is_full(&self, limits: &Limits) -> bool {
        self.in_flight.len() >= limits.commands_in_flight_max
            || self.payload_bytes_in_flight >= limits.payload_bytes_in_flight_max
    }

    /// Length of the payload being received.
    pub(super) fn payload_bytes(&self) -> Option<usize> {
        match self.expect {
            Expect::Payload(request) => Some(request.bytes as usize),
            Expect::Header | Expect::Memory(_) | Expect::Discard { .. } | Expect::Ended => None,
        }
    }

    /// How many bytes the rope must hold for the next step, payloads apart.
    pub(super) fn bytes_wanted(&self) -> usize {
        match self.expect {
            Expect::Header => self.terms.headers.request_bytes(),
            Expect::Discard { left, .. } => usize::try_from(left).unwrap_or(usize::MAX),
            Expect::Memory(_) | Expect::Payload(_) | Expect::Ended => 0,
        }
    }

    /// Takes one step with the bytes that are there.
    pub(super) fn step(
        &mut self,
        limits: &Limits,
        allowed: MemoryAllowance,
        input: &mut Rope,
        out: &mut Vec<Output>,
    ) -> Step {
        match &mut self.expect {
            Expect::Header => self.on_header(limits, allowed, input, out),
            &mut Expect::Memory(request) => self.on_request(limits, allowed, request, out),
            Expect::Payload(request) => match input.take(request.bytes as usize) {
                Some(payload) => self.on_payload(payload, out),
                None => Step::NeedsInput,
            },
            Expect::Discard { left, .. } => {
                *left -= input.skip(*left);
                if *left > 0 { Step::NeedsInput } else { self.on_discarded(out) }
            }
            Expect::Ended => Step::NeedsInput,
        }
    }

    fn on_header(
        &mut self,
        limits: &Limits,
        allowed: MemoryAllowance,
        input: &mut Rope,
        out: &mut Vec<Output>,
    ) -> Step {
        if self.is_full(limits) {
            return Step::NeedsInput;
        }
        let request = match take_header(self.terms.headers, input) {
            None => return Step::NeedsInput,
            Some(Ok(request)) => request,
            Some(Err(error)) => return Step::Closed(CloseReason::Malformed(error)),
        };
        if request.command == CommandNumber::DISC {
            let command = Command { cookie: request.cookie, slot: NO_SLOT, kind: CommandKind::Disconnect };
            out.push(Output::Command(command));
            return Step::Closed(CloseReason::Disconnected);
        }
        self.on_request(limits, allowed, request, out)
    }

    fn on_request(
        &mut self,
        limits: &Limits,
        allowed: MemoryAllowance,
        request: RequestHeader,
        out: &mut Vec<Output>,
    ) -> Step {
        self.expect = Expect::Header;
        match validate(&request, &self.export, &self.terms, limits) {
            Err(refused) if !has_payload(&request, self.terms.headers) => self.send_error(&request, &refused, out),
            Err(_) if request.bytes > u64::from(limits.discard_bytes_max) => {
                return Step::Closed(CloseReason::PayloadTooLong { bytes: request.bytes });
            }
            _ if !self.has_room(&request, allowed) => {
                self.expect = Expect::Memory(request);
                return Step::NeedsInput;
            }
            Ok(ValidRequest::Command(kind)) => self.begin(&request, kind, out),
            Ok(ValidRequest::Payload) => self.expect = Expect::Payload(request),
            Err(refused) => self.expect = Expect::Discard { request, left: request.bytes, refused },
        }
        Step::Progress
    }

    fn on_payload(&mut self, payload: Bytes, out: &mut Vec<Output>) -> Step {
        let Expect::Payload(request) = std::mem::replace(&mut self.expect, Expect::Header) else {
            unreachable!("called only while a payload is expected");
        };
        match complete(&request, payload, &self.export, &self.terms) {
            Ok(kind) => self.begin(&request, kind, out),
            Err(refused) => self.send_error(&request, &refused, out),
        }
        Step::Progress
    }

    fn on_discarded(&mut self, out: &mut Vec<Output>) -> Step {
        let Expect::Discard { request, refused, .. } = std::mem::replace(&mut self.expect, Expect::Header) else {
            unreachable!("called only while bytes are being discarded");
        };
        self.send_error(&request, &refused, out);
        Step::Progress
    }

    fn begin(&mut self, request: &RequestHeader, kind: CommandKind, out: &mut Vec<Output>) {
        let payload_bytes = kind.payload_bytes();
        self.payload_bytes_in_flight += payload_bytes;
        let reply_context = ReplyContext::of(request, self.terms.headers);
        let slot = self.in_flight.insert(InFlight { reply_context, command: request.command, payload_bytes });
        let slot = u32::try_from(slot).expect("the limit on commands in flight bounds the slot number");
        out.push(Output::Command(Command { cookie: request.cookie, slot, kind }));
    }

    /// Encodes a reply; see [`super::session::Session::reply`].
    pub(super) fn reply(&mut self, slot: u32, reply: Reply, header_out: &mut BytesMut) -> Vec<Bytes> {
        if slot == NO_SLOT {
            return Vec::new();
        }
        let InFlight { reply_context, command, payload_bytes } =
            self.in_flight.try_remove(slot as usize).expect("a reply is for a command in flight");
        self.payload_bytes_in_flight -= payload_bytes;
        match (reply, command) {
            (Reply::Error(errno, message), _) => reply_context.put_error(errno, &message, header_out),
            (Reply::Data(pieces), CommandNumber::READ) => {
                let bytes: usize = pieces.iter().map(Bytes::len).sum();
                assert_eq!(bytes as u64, payload_bytes, "a read returns what was asked for");
                reply_context.put_data_header(bytes, header_out);
                return pieces;
            }
            (Reply::Status(statuses), CommandNumber::BLOCK_STATUS) => reply_context.put_statuses(&statuses, header_out),
            (Reply::Done, CommandNumber::READ | CommandNumber::BLOCK_STATUS)
            | (Reply::Data(_) | Reply::Status(_), _) => {
                panic!("{command} was given the reply of another command")
            }
            (Reply::Done, _) => reply_context.put_done(header_out),
        }
        Vec::new()
    }

    fn send_error(&self, request: &RequestHeader, refused: &Refused, out: &mut Vec<Output>) {
        let mut reply = BytesMut::new();
        ReplyContext::of(request, self.terms.headers).put_error(refused.errno, &refused.message, &mut reply);
        out.push(Output::Send(reply.freeze()));
    }

    /// Asserts all invariants.
    pub(super) fn check(&self, limits: &Limits) {
        assert!(self.in_flight.len() <= limits.commands_in_flight_max, "commands in flight are limited");
        let sum: u64 = self.in_flight.iter().map(|(_, command)| command.payload_bytes).sum();
        assert_eq!(sum, self.payload_bytes_in_flight, "bytes in flight are those of the commands in flight");
        let most = limits.payload_bytes_in_flight_max + u64::from(limits.payload_bytes_max);
        assert!(sum < most, "bytes in flight are limited");
    }
}

fn take_header(headers: Headers, input: &mut Rope) -> Option<Result<RequestHeader, DecodeError>> {
    Some(match headers {
        Headers::Simple | Headers::Structured => {
            RequestHeader::decode(&mut &input.take_array::<{ RequestHeader::BYTES }>()?[..])
        }
        Headers::Extended => {
            RequestHeader::decode_extended(&mut &input.take_array::<{ RequestHeader::EXTENDED_BYTES }>()?[..])
        }
    })
}
