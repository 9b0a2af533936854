//! The server side of one NBD connection.
//!
//! The caller passes received bytes to [`Session::push`] and calls [`Session::handle`], which parses all that is
//! buffered. [`Session::wants`] tells it how to lay out the next receive. It must stop reading while
//! [`Session::wants_pause`] is true, and call `handle` again after replying, because bytes may be waiting. It must also
//! stop reading while the client is not reading replies, because invalid requests get an immediate reply without using
//! a slot.
//!
//! If sessions share a memory budget, the caller sets this session's current share with [`Session::allow`].
//!
//! Memory per session with the default [`Limits`]: a payload being received (64 MiB, briefly doubled if it arrived in
//! pieces), payloads in flight (128 MiB plus one payload), 1024 slots of 40 bytes, one option (16 KiB), and any extra
//! chunks that the caller pushes. A payload keeps its whole chunk alive.
//!
//! The two protocol phases are in `negotiation` and `transmission`.

use bytes::{Bytes, BytesMut};

use super::export::{Export, ExportLookup};
use super::negotiation::{NameError, Negotiation, Step};
use super::rope::Rope;
use super::terms::Headers;
pub use super::transmission::{Command, CommandKind, Reply};
use super::transmission::{MemoryAllowance, Transmission};
use super::wire::{ClientFlags, DecodeError, Greeting, HandshakeFlags, OptionKind};

/// The resource limits for one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Longest read or write, in bytes: 64 MiB as with nbdkit, twice what the protocol lets every client rely on.
    pub payload_bytes_max: u32,
    /// The longest oversized payload that is read and discarded to keep the session open: 128 MiB. A longer one closes
    /// it.
    pub discard_bytes_max: u32,
    /// The maximum number of commands awaiting a reply: 1024, several times what fio, qemu and nbdcopy use.
    pub commands_in_flight_max: usize,
    /// The payload bytes of commands awaiting a reply, above which no further command is accepted: 128 MiB.
    pub payload_bytes_in_flight_max: u64,
    /// The longest option that is parsed: 16 KiB, ample for the longest name and every known info type.
    pub option_bytes_max: u32,
    /// Longest option that is skipped and refused: 1 MiB. Beyond, the session is closed.
    pub option_skip_bytes_max: u32,
    /// The maximum number of options per session: 256. Normal clients need fewer than ten.
    pub options_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            payload_bytes_max: 64 << 20,
            discard_bytes_max: 128 << 20,
            commands_in_flight_max: 1024,
            payload_bytes_in_flight_max: 128 << 20,
            option_bytes_max: 16 << 10,
            option_skip_bytes_max: 1 << 20,
            options_max: 256,
        }
    }
}

/// The TLS policy or state of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// `STARTTLS` is refused.
    Off,
    /// The client chooses whether to use TLS.
    Optional,
    /// No export is listed, described or opened before `STARTTLS`.
    Required,
    /// TLS is active: all pushed bytes have come through it.
    Started,
}

/// An action that the caller must perform, in the order emitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send these bytes to the client.
    Send(Bytes),
    /// All that is sent or pushed from here on goes through TLS. No byte that was pushed before is left.
    StartTls,
    /// The client is opening this export; commands may follow. Comes before the bytes that confirm it.
    Opened(Export),
    /// Carry this out, then [`Session::reply`].
    Command(Command),
    /// Stop reading, send the pending bytes, then close. If the reason [`CloseReason::is_orderly`], first send the
    /// replies to commands in flight.
    Close(CloseReason),
}

/// Why a session ends.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The client sent the `DISC` command.
    #[error("the client disconnected")]
    Disconnected,
    /// The client sent the `ABORT` option.
    #[error("the client aborted the negotiation")]
    Aborted,
    /// Flags that were not offered.
    #[error("the client answered the greeting with flags {0}")]
    UnknownClientFlags(ClientFlags),
    /// The framing is lost.
    #[error("the client sent {0}")]
    Malformed(#[from] DecodeError),
    /// An option is too long to skip.
    #[error("the client sent option {kind} of {bytes} bytes")]
    OptionTooLong {
        /// The negotiation option that is too long.
        kind: OptionKind,
        /// The option's length in bytes, as the client stated it.
        bytes: u32,
    },
    /// The client exceeded the option limit without opening an export.
    #[error("the client sent more than {limit} options")]
    TooManyOptions {
        /// How many are allowed.
        limit: u32,
    },
    /// A client without fixed newstyle sent an option whose reply it would not understand.
    #[error("the client sent option {0} without negotiating fixed newstyle")]
    NotFixedNewstyle(OptionKind),
    /// Plain text followed `STARTTLS`. An attacker on the path could have injected it.
    #[error("the client sent plain text after STARTTLS")]
    PlainTextBehindStartTls,
    /// The client sent `EXPORT_NAME` in plain text, but TLS is required.
    #[error("the client requested an export without TLS, which is required")]
    TlsRequired,
    /// `EXPORT_NAME` with an invalid name.
    #[error("the client requested an export with an invalid name: {0}")]
    BadName(#[from] NameError),
    /// `EXPORT_NAME` of an export that does not exist.
    #[error("the client requested export \"{0}\", which does not exist")]
    UnknownExport(String),
    /// `EXPORT_NAME` of an export that cannot be opened now.
    #[error("export \"{name}\" is refused: {refusal}")]
    Refused {
        /// The name of the refused export.
        name: String,
        /// The reason for the refusal.
        refusal: String,
    },
    /// A payload is too long to discard.
    #[error("the client sent a payload of {bytes} bytes")]
    PayloadTooLong {
        /// The payload's length in bytes, as the client stated it.
        bytes: u64,
    },
}

impl CloseReason {
    /// Whether the client ended the session as the protocol wants it; replies in flight are then still due.
    #[must_use]
    pub const fn is_orderly(&self) -> bool {
        matches!(self, Self::Disconnected | Self::Aborted)
    }

    /// Whether an `EXPORT_NAME` request was refused. That option has no error reply, so only the server can report the
    /// reason to the user.
    #[must_use]
    pub const fn is_silent_refusal(&self) -> bool {
        matches!(self, Self::TlsRequired | Self::BadName(_) | Self::UnknownExport(_) | Self::Refused { .. })
    }
}

/// The input that the session expects next, for sizing the next receive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wants {
    /// The bytes still needed to complete the next header or option. 0 during a payload and after closing.
    pub header_bytes_missing: usize,
    /// Length of the write payload being received, or 0.
    pub payload_bytes_total: usize,
    /// The payload bytes already buffered.
    pub payload_bytes_here: usize,
}

/// One client's connection.
#[derive(Debug)]
pub struct Session {
    limits: Limits,
    allowed: MemoryAllowance,
    input: Rope,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    Negotiating(Negotiation),
    Transmitting(Transmission),
    Closed,
}

impl Session {
    /// Creates a session without TLS. Call [`Session::greeting`] first.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self::with_tls(limits, Tls::Off)
    }

    /// Creates a session with the given TLS policy.
    #[must_use]
    pub fn with_tls(limits: Limits, tls: Tls) -> Self {
        let allowed = MemoryAllowance { below: u64::MAX, at_most: 0 };
        Self { limits, allowed, input: Rope::default(), phase: Phase::Negotiating(Negotiation::new(tls)) }
    }

    /// Emits the server's greeting, which starts the protocol.
    pub fn greeting(&mut self, out: &mut Vec<Output>) {
        let mut bytes = BytesMut::with_capacity(Greeting::BYTES);
        Greeting { flags: HandshakeFlags::FIXED_NEWSTYLE | HandshakeFlags::NO_ZEROES }.encode(&mut bytes);
        out.push(Output::Send(bytes.freeze()));
    }

    /// Takes received bytes. A write payload that lies inside one chunk is handed out without copying.
    pub fn push(&mut self, chunk: Bytes) {
        if !self.is_closed() {
            self.input.push(chunk);
        }
    }

    /// Parses all buffered bytes into `out`, up to the limit of commands in flight.
    pub fn handle(&mut self, exports: &dyn ExportLookup, out: &mut Vec<Output>) {
        loop {
            let step = match &mut self.phase {
                Phase::Negotiating(negotiation) => negotiation.step(&self.limits, &mut self.input, exports, out),
                Phase::Transmitting(transmission) => {
                    transmission.step(&self.limits, self.allowed, &mut self.input, out)
                }
                Phase::Closed => Step::NeedsInput,
            };
            match step {
                Step::Progress => {}
                Step::NeedsInput => return,
                Step::Opened { export, terms } => {
                    self.phase = Phase::Transmitting(Transmission::new(export, terms));
                }
                Step::Closed(reason) => return self.close(reason, out),
            }
        }
    }

    /// Encodes the reply to the command in `slot` and frees the slot. What must be sent is `header_out`, then the
    /// returned pieces in order, nothing in between; the pieces are the read data, not copied.
    ///
    /// # Panics
    /// When the slot holds no command or the reply does not fit it: `Data` of another length than was read, or the
    /// reply of another kind of command. Those are faults of ours, not of the client.
    pub fn reply(&mut self, slot: u32, reply: Reply, header_out: &mut BytesMut) -> Vec<Bytes> {
        match &mut self.phase {
            Phase::Transmitting(transmission) => transmission.reply(slot, reply, header_out),
            Phase::Negotiating(_) | Phase::Closed => panic!("a reply was given outside the transmission phase"),
        }
    }

    /// Sets the memory allowance. A read or write is admitted only if the payload in flight is less than `below` bytes
    /// without it, or no more than `at_most` with it.
    pub fn allow(&mut self, below: u64, at_most: u64) {
        self.allowed = MemoryAllowance { below, at_most };
    }

    /// Whether a read or write is waiting for a larger allowance from `allow`.
    #[must_use]
    pub fn waits_for_memory(&self) -> bool {
        matches!(&self.phase, Phase::Transmitting(transmission) if transmission.waits_for_memory(self.allowed))
    }

    /// Bytes of payload that commands hold: those in flight, and one being received.
    #[must_use]
    pub fn payload_bytes_held(&self) -> u64 {
        match &self.phase {
            Phase::Transmitting(transmission) => transmission.payload_bytes_held(),
            Phase::Negotiating(_) | Phase::Closed => 0,
        }
    }

    /// Whether no further command will be taken until some are replied to: stop reading.
    #[must_use]
    pub fn wants_pause(&self) -> bool {
        matches!(&self.phase, Phase::Transmitting(transmission) if transmission.is_full(&self.limits))
            || self.waits_for_memory()
    }

    /// What the next receive should be laid out for; call it after [`Session::handle`].
    #[must_use]
    pub fn wants(&self) -> Wants {
        let bytes_wanted = match &self.phase {
            Phase::Negotiating(negotiation) => negotiation.bytes_wanted(),
            Phase::Transmitting(transmission) => match transmission.payload_bytes() {
                Some(total) => {
                    let here = self.input.len().min(total);
                    return Wants { header_bytes_missing: 0, payload_bytes_total: total, payload_bytes_here: here };
                }
                None => transmission.bytes_wanted(),
            },
            Phase::Closed => 0,
        };
        Wants { header_bytes_missing: bytes_wanted.saturating_sub(self.input.len()), ..Wants::default() }
    }

    /// How many commands await a reply.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        match &self.phase {
            Phase::Transmitting(transmission) => transmission.in_flight(),
            Phase::Negotiating(_) | Phase::Closed => 0,
        }
    }

    /// The open export, as it was when it was opened, but for [`Session::extend_export`].
    #[must_use]
    pub fn export(&self) -> Option<&Export> {
        match &self.phase {
            Phase::Transmitting(transmission) => Some(transmission.export()),
            Phase::Negotiating(_) | Phase::Closed => None,
        }
    }

    /// Accepts requests up to `bytes` from now on, if that is more than the open export had. The protocol cannot announce
    /// this, so the client must learn the size in another way.
    pub fn extend_export(&mut self, bytes: u64) {
        if let Phase::Transmitting(transmission) = &mut self.phase {
            transmission.extend_export(bytes);
        }
    }

    /// How requests are framed, once an export is open.
    #[must_use]
    pub fn headers(&self) -> Option<Headers> {
        match &self.phase {
            Phase::Transmitting(transmission) => Some(transmission.headers()),
            Phase::Negotiating(_) | Phase::Closed => None,
        }
    }

    /// The name that the client gave in the export name's suffix, once an export is open.
    #[must_use]
    pub fn client(&self) -> Option<&str> {
        if let Phase::Transmitting(transmission) = &self.phase { transmission.client() } else { None }
    }

    /// Whether nothing more will be read from this client.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        match &self.phase {
            Phase::Negotiating(_) => false,
            Phase::Transmitting(transmission) => transmission.is_ended(),
            Phase::Closed => true,
        }
    }

    /// Asserts all invariants; for tests and simulations.
    pub fn check(&self) {
        if let Phase::Transmitting(transmission) = &self.phase {
            transmission.check(&self.limits);
        }
        assert!(!self.is_closed() || self.input.len() == 0, "a closed session must not keep input");
    }

    /// Closes the session for input. An open export is kept, so that replies to commands in flight can still be
    /// encoded.
    fn close(&mut self, reason: CloseReason, out: &mut Vec<Output>) {
        self.input.clear();
        match &mut self.phase {
            Phase::Transmitting(transmission) => transmission.end(),
            phase @ (Phase::Negotiating(_) | Phase::Closed) => *phase = Phase::Closed,
        }
        out.push(Output::Close(reason));
    }
}
