//! The server's option negotiation, from the greeting until an export is open or the session closes.
//!
//! ```text
//!   ClientFlags ──► Header ──► Data ──► (answer) ──► Header …
//!                     │                    └──► Opened or Closed
//!                     └──► Skip (data too long to keep) ──► (TOO_BIG) ──► Header …
//! ```
//!
//! A framing error closes the session. An unsupported request gets an error reply, and the client may continue. Options
//! are limited in length and number, so a client that never opens an export costs little.
//!
//! Invariant: `STARTTLS` discards all earlier negotiated options.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::export::{BLOCK_BYTES_PREFERRED, Export, ExportLookup};
use super::rope::Rope;
use super::session::{CloseReason, Limits, Output, Tls};
use super::status::Context;
use super::terms::{Headers, Suffix, Terms};
use super::wire::{
    ClientFlags, DecodeError, EXPORT_NAME_PADDING_BYTES, InfoKind, OptionHeader, OptionKind, OptionReplyHeader,
    OptionReplyKind, STRING_BYTES_MAX, clip,
};

const CLIENT_FLAGS_BYTES: usize = 4;

/// Why a string from the client is not a valid name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// More than [`STRING_BYTES_MAX`] bytes.
    #[error("a name has at most {STRING_BYTES_MAX} bytes, not {0}")]
    TooLong(usize),
    /// Contains a zero byte.
    #[error("a name must not contain NUL")]
    Nul,
    /// The name is not valid UTF-8.
    #[error("a name must be UTF-8")]
    NotUtf8,
}

/// Why an option's data is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum OptionError {
    #[error("the lengths inside the option do not match its total length")]
    Lengths,
    #[error(transparent)]
    Name(#[from] NameError),
}

/// The result of one step of the state machine.
#[derive(Debug)]
pub(super) enum Step {
    /// Something was consumed; try again.
    Progress,
    /// More bytes are needed.
    NeedsInput,
    /// The client opened this export; requests follow.
    Opened {
        /// The export that was opened.
        export: Export,
        /// The negotiated session parameters.
        terms: Terms,
    },
    /// Nothing more will be read.
    Closed(CloseReason),
}

#[derive(Debug)]
enum Expect {
    ClientFlags,
    Header,
    Data(OptionHeader),
    Skip { kind: OptionKind, left: u64 },
}

/// One client's negotiation.
#[derive(Debug)]
pub(super) struct Negotiation {
    expect: Expect,
    client: ClientFlags,
    tls: Tls,
    headers: Headers,
    /// The export name and the contexts selected by the last `SET_META_CONTEXT`.
    selected_contexts: Option<(String, Vec<Context>)>,
    options: u32,
    /// An option that waits for a decision about its export.
    held: Option<(OptionKind, Bytes)>,
}

impl Negotiation {
    /// Creates a negotiation that waits for the client's flags.
    pub(super) fn new(tls: Tls) -> Self {
        Self {
            expect: Expect::ClientFlags,
            client: ClientFlags::NONE,
            tls,
            headers: Headers::Simple,
            selected_contexts: None,
            options: 0,
            held: None,
        }
    }

    /// How many bytes the rope must hold for the next step.
    pub(super) fn bytes_wanted(&self) -> usize {
        match self.expect {
            Expect::ClientFlags => CLIENT_FLAGS_BYTES,
            Expect::Header => OptionHeader::BYTES,
            Expect::Data(header) => header.bytes as usize,
            Expect::Skip { left, .. } => usize::try_from(left).unwrap_or(usize::MAX),
        }
    }

    /// Takes one step with the bytes that are there.
    pub(super) fn step(
        &mut self,
        limits: &Limits,
        input: &mut Rope,
        exports: &dyn ExportLookup,
        out: &mut Vec<Output>,
    ) -> Step {
        if let Some((kind, data)) = self.held.take() {
            return self.on_option(limits, kind, data, exports, out);
        }
        match self.expect {
            Expect::ClientFlags => match input.take_array::<CLIENT_FLAGS_BYTES>() {
                Some(bytes) => self.on_client_flags(ClientFlags(u32::from_be_bytes(bytes))),
                None => Step::NeedsInput,
            },
            Expect::Header => match input.take_array::<{ OptionHeader::BYTES }>() {
                Some(bytes) => self.on_header(limits, OptionHeader::decode(&mut &bytes[..])),
                None => Step::NeedsInput,
            },
            Expect::Data(header) => match input.take(header.bytes as usize) {
                Some(data) => {
                    self.expect = Expect::Header;
                    match header.kind {
                        OptionKind::STARTTLS => self.on_start_tls(&data, input, out),
                        kind => self.on_option(limits, kind, data, exports, out),
                    }
                }
                None => Step::NeedsInput,
            },
            Expect::Skip { kind, left } => {
                let left = left - input.skip(left);
                self.on_skipped(limits, kind, left, out)
            }
        }
    }

    fn on_client_flags(&mut self, flags: ClientFlags) -> Step {
        if flags.without(ClientFlags::FIXED_NEWSTYLE | ClientFlags::NO_ZEROES) != ClientFlags::NONE {
            return Step::Closed(CloseReason::UnknownClientFlags(flags));
        }
        self.client = flags;
        self.expect = Expect::Header;
        Step::Progress
    }

    fn on_header(&mut self, limits: &Limits, header: Result<OptionHeader, DecodeError>) -> Step {
        let header = match header {
            Ok(header) => header,
            Err(error) => return Step::Closed(CloseReason::Malformed(error)),
        };
        let OptionHeader { kind, bytes } = header;
        self.options += 1;
        if kind == OptionKind::SET_META_CONTEXT {
            // Even a failed `SET_META_CONTEXT` clears the earlier selection.
            self.selected_contexts = None;
        }
        if self.options > limits.options_max {
            return Step::Closed(CloseReason::TooManyOptions { limit: limits.options_max });
        }
        if kind != OptionKind::EXPORT_NAME && !self.client.contains(ClientFlags::FIXED_NEWSTYLE) {
            return Step::Closed(CloseReason::NotFixedNewstyle(kind));
        }
        self.expect = if bytes <= limits.option_bytes_max {
            Expect::Data(header)
        } else if bytes <= limits.option_skip_bytes_max && kind != OptionKind::EXPORT_NAME {
            Expect::Skip { kind, left: bytes.into() }
        } else {
            return Step::Closed(CloseReason::OptionTooLong { kind, bytes });
        };
        Step::Progress
    }

    fn on_skipped(&mut self, limits: &Limits, kind: OptionKind, left: u64, out: &mut Vec<Output>) -> Step {
        if left > 0 {
            self.expect = Expect::Skip { kind, left };
            return Step::NeedsInput;
        }
        self.expect = Expect::Header;
        let message = format!("an option has at most {} bytes", limits.option_bytes_max);
        refuse(kind, OptionReplyKind::ERR_TOO_BIG, &message, out)
    }

    fn on_option(
        &mut self,
        limits: &Limits,
        kind: OptionKind,
        data: Bytes,
        exports: &dyn ExportLookup,
        out: &mut Vec<Output>,
    ) -> Step {
        match kind {
            OptionKind::ABORT => on_abort(out),
            OptionKind::EXPORT_NAME if self.tls == Tls::Required => Step::Closed(CloseReason::TlsRequired),
            _ if self.tls == Tls::Required => {
                refuse(kind, OptionReplyKind::ERR_TLS_REQD, "TLS is required; connect with nbds://", out)
            }
            _ if opens_undecided_export(kind, &data, exports) => {
                self.held = Some((kind, data));
                Step::NeedsInput
            }
            OptionKind::EXPORT_NAME => self.on_export_name(&data, exports, out),
            OptionKind::LIST => on_list(&data, exports, out),
            OptionKind::INFO | OptionKind::GO => self.on_info_or_go(limits, kind, data, exports, out),
            OptionKind::STRUCTURED_REPLY => self.on_headers(kind, Headers::Structured, &data, out),
            OptionKind::EXTENDED_HEADERS => self.on_headers(kind, Headers::Extended, &data, out),
            OptionKind::LIST_META_CONTEXT | OptionKind::SET_META_CONTEXT => self.on_contexts(kind, data, exports, out),
            _ => refuse(kind, OptionReplyKind::ERR_UNSUP, "this server does not support the option", out),
        }
    }

    fn on_start_tls(&mut self, data: &[u8], remaining: &Rope, out: &mut Vec<Output>) -> Step {
        let kind = OptionKind::STARTTLS;
        match self.tls {
            Tls::Off => refuse(kind, OptionReplyKind::ERR_POLICY, "TLS needs TCP and --nbd-tls-certificates", out),
            Tls::Started => refuse(kind, OptionReplyKind::ERR_INVALID, "TLS is already active", out),
            _ if !data.is_empty() => refuse(kind, OptionReplyKind::ERR_INVALID, "the option takes no data", out),
            _ if remaining.len() > 0 => Step::Closed(CloseReason::PlainTextBehindStartTls),
            Tls::Optional | Tls::Required => {
                (self.tls, self.headers, self.selected_contexts) = (Tls::Started, Headers::Simple, None);
                acknowledge(kind, BytesMut::new(), out);
                out.push(Output::StartTls);
                Step::Progress
            }
        }
    }

    fn on_export_name(&self, data: &[u8], exports: &dyn ExportLookup, out: &mut Vec<Output>) -> Step {
        let name = match parse_name(data) {
            Ok(name) => name,
            Err(error) => return Step::Closed(CloseReason::BadName(error)),
        };
        let Some(export) = find(exports, name) else {
            return Step::Closed(CloseReason::UnknownExport(name.to_owned()));
        };
        if let Some(refusal) = export.refusal {
            return Step::Closed(CloseReason::Refused { name: export.name, refusal });
        }
        let mut response = BytesMut::new();
        response.put_u64(export.bytes);
        response.put_u16(self.terms(&export).flags(&export).0);
        if !self.client.contains(ClientFlags::NO_ZEROES) {
            response.put_bytes(0, EXPORT_NAME_PADDING_BYTES);
        }
        self.open(Suffix::with_defaults(name, exports.expects_reconnects()), export, response, out)
    }

    fn on_info_or_go(
        &self,
        limits: &Limits,
        kind: OptionKind,
        mut data: Bytes,
        exports: &dyn ExportLookup,
        out: &mut Vec<Output>,
    ) -> Step {
        let (name, wanted) = match parse_info_request(&mut data) {
            Ok(request) => request,
            Err(error) => return refuse(kind, OptionReplyKind::ERR_INVALID, &error.to_string(), out),
        };
        let Some(export) = find(exports, &name) else {
            return refuse_unknown(kind, &name, out);
        };
        let is_go = kind == OptionKind::GO;
        if let Some(refusal) = export.refusal.as_deref().filter(|_| is_go) {
            return refuse(kind, OptionReplyKind::ERR_POLICY, refusal, out);
        }
        let mut response = BytesMut::new();
        self.put_infos(limits, kind, &export, &wanted, &mut response);
        put_reply(kind, OptionReplyKind::ACK, &[], &mut response);
        if is_go {
            return self.open(Suffix::with_defaults(&name, exports.expects_reconnects()), export, response, out);
        }
        out.push(Output::Send(response.freeze()));
        Step::Progress
    }

    /// Encodes the `INFO` replies. Size and block sizes are always sent, because a client that lacks them may request
    /// partial sectors.
    fn put_infos(
        &self,
        limits: &Limits,
        kind: OptionKind,
        export: &Export,
        wanted: &[InfoKind],
        response: &mut BytesMut,
    ) {
        let mut put = |info: InfoKind, fact: &[u8]| {
            put_reply(kind, OptionReplyKind::INFO, &[&info.0.to_be_bytes(), fact], response);
        };
        let mut terms = self.terms(export);
        if kind == OptionKind::INFO {
            // A client that only sends `INFO` has selected no contexts yet, so report the flags that it could get.
            terms.contexts.clone_from(&export.contexts);
        }
        let flags = terms.flags(export);
        put(InfoKind::EXPORT, &[&export.bytes.to_be_bytes()[..], &flags.0.to_be_bytes()].concat());
        if wanted.contains(&InfoKind::NAME) {
            put(InfoKind::NAME, export.name.as_bytes());
        }
        if wanted.contains(&InfoKind::DESCRIPTION) {
            put(InfoKind::DESCRIPTION, clip(&export.description).as_bytes());
        }
        let sizes = [export.block_bytes_min, BLOCK_BYTES_PREFERRED, limits.payload_bytes_max];
        put(InfoKind::BLOCK_SIZE, &sizes.map(u32::to_be_bytes).concat());
    }

    fn on_headers(&mut self, kind: OptionKind, headers: Headers, data: &[u8], out: &mut Vec<Output>) -> Step {
        if !data.is_empty() {
            return refuse(kind, OptionReplyKind::ERR_INVALID, "the option takes no data", out);
        }
        if headers < self.headers {
            return refuse(kind, OptionReplyKind::ERR_EXT_HEADER_REQD, "extended headers were already negotiated", out);
        }
        self.headers = headers;
        acknowledge(kind, BytesMut::new(), out)
    }

    /// Handles `LIST_META_CONTEXT` and `SET_META_CONTEXT`. Selecting needs the full name; listing also accepts a
    /// namespace or no query.
    fn on_contexts(
        &mut self,
        kind: OptionKind,
        mut data: Bytes,
        exports: &dyn ExportLookup,
        out: &mut Vec<Output>,
    ) -> Step {
        let chooses = kind == OptionKind::SET_META_CONTEXT;
        if chooses && self.headers == Headers::Simple {
            return refuse(kind, OptionReplyKind::ERR_INVALID, "negotiate structured replies first", out);
        }
        let (name, queries) = match parse_context_request(&mut data) {
            Ok(request) => request,
            Err(error) => return refuse(kind, OptionReplyKind::ERR_INVALID, &error.to_string(), out),
        };
        let Some(Export { name, mut contexts, .. }) = find(exports, &name) else {
            return refuse_unknown(kind, &name, out);
        };
        contexts.retain(|context| {
            let is_namespace = |query: &String| query.ends_with(':') && context.name().starts_with(query);
            let is_listed = queries.is_empty() || queries.iter().any(is_namespace);
            queries.contains(&context.name()) || (is_listed && !chooses)
        });
        let mut response = BytesMut::new();
        for context in &contexts {
            let id = if chooses { context.id() } else { 0 };
            put_reply(
                kind,
                OptionReplyKind::META_CONTEXT,
                &[&id.to_be_bytes(), context.name().as_bytes()],
                &mut response,
            );
        }
        if chooses {
            self.selected_contexts = Some((name, contexts));
        }
        acknowledge(kind, response, out)
    }

    /// The negotiated parameters for `export`. Selected contexts apply only to the export that they were selected for.
    fn terms(&self, export: &Export) -> Terms {
        let selected_contexts = self.selected_contexts.as_ref().filter(|(name, _)| *name == export.name);
        Terms {
            headers: self.headers,
            contexts: selected_contexts.map(|(_, contexts)| contexts.clone()).unwrap_or_default(),
            ..Terms::default()
        }
    }

    /// Opens the export. `Opened` precedes the reply bytes, so that the caller learns of it before the client does.
    fn open(&self, suffix: Suffix, export: Export, response: BytesMut, out: &mut Vec<Output>) -> Step {
        out.push(Output::Opened(export.clone()));
        out.push(Output::Send(response.freeze()));
        Step::Opened { terms: Terms { suffix, ..self.terms(&export) }, export }
    }
}

fn find(exports: &dyn ExportLookup, name: &str) -> Option<Export> {
    let (name, suffix) = Suffix::split(name);
    exports.find_for_client(name, suffix.client.as_deref())
}

fn opens_undecided_export(kind: OptionKind, data: &Bytes, exports: &dyn ExportLookup) -> bool {
    let name = match kind {
        OptionKind::EXPORT_NAME => parse_name(data).ok().map(str::to_owned),
        OptionKind::GO => parse_info_request(&mut data.clone()).ok().map(|(name, _)| name),
        _ => None,
    };
    name.is_some_and(|name| exports.is_undecided(Suffix::split(&name).0))
}

fn on_abort(out: &mut Vec<Output>) -> Step {
    acknowledge(OptionKind::ABORT, BytesMut::new(), out);
    Step::Closed(CloseReason::Aborted)
}

fn on_list(data: &[u8], exports: &dyn ExportLookup, out: &mut Vec<Output>) -> Step {
    let kind = OptionKind::LIST;
    if !data.is_empty() {
        return refuse(kind, OptionReplyKind::ERR_INVALID, "the option takes no data", out);
    }
    let mut response = BytesMut::new();
    for export in exports.exports() {
        let name = clip(&export.name).as_bytes();
        let name_bytes = (name.len() as u32).to_be_bytes();
        let description = clip(&export.description).as_bytes();
        put_reply(kind, OptionReplyKind::SERVER, &[&name_bytes, name, description], &mut response);
    }
    acknowledge(kind, response, out)
}

/// Appends the final `ACK` to `response` and sends it.
fn acknowledge(kind: OptionKind, mut response: BytesMut, out: &mut Vec<Output>) -> Step {
    put_reply(kind, OptionReplyKind::ACK, &[], &mut response);
    out.push(Output::Send(response.freeze()));
    Step::Progress
}

fn refuse_unknown(kind: OptionKind, name: &str, out: &mut Vec<Output>) -> Step {
    let message = if name.is_empty() {
        "there is no default export; request one by name".to_owned()
    } else {
        format!("there is no export \"{name}\" here")
    };
    refuse(kind, OptionReplyKind::ERR_UNKNOWN, &message, out)
}

fn refuse(kind: OptionKind, reply: OptionReplyKind, message: &str, out: &mut Vec<Output>) -> Step {
    let mut response = BytesMut::new();
    put_reply(kind, reply, &[clip(message).as_bytes()], &mut response);
    out.push(Output::Send(response.freeze()));
    Step::Progress
}

fn put_reply(option: OptionKind, reply: OptionReplyKind, parts: &[&[u8]], out: &mut BytesMut) {
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    let bytes = u32::try_from(bytes).expect("a reply is a few clipped strings");
    OptionReplyHeader { option, reply, bytes }.encode(out);
    for part in parts {
        out.put_slice(part);
    }
}

fn parse_name(bytes: &[u8]) -> Result<&str, NameError> {
    if bytes.len() > STRING_BYTES_MAX {
        return Err(NameError::TooLong(bytes.len()));
    }
    if bytes.contains(&0) {
        return Err(NameError::Nul);
    }
    std::str::from_utf8(bytes).map_err(|_| NameError::NotUtf8)
}

/// Parses `INFO` or `GO` data into the export name and the requested info types. The inner lengths must match exactly.
fn parse_info_request(data: &mut Bytes) -> Result<(String, Vec<InfoKind>), OptionError> {
    let name = take_name(data)?;
    let count = data.try_get_u16().map_err(|_| OptionError::Lengths)? as usize;
    if data.len() != count * 2 {
        return Err(OptionError::Lengths);
    }
    let wanted = (0..count).map(|_| InfoKind(data.get_u16())).collect();
    Ok((name, wanted))
}

/// The export's name, and the queries for contexts.
fn parse_context_request(data: &mut Bytes) -> Result<(String, Vec<String>), OptionError> {
    let name = take_name(data)?;
    let count = data.try_get_u32().map_err(|_| OptionError::Lengths)?;
    let queries = (0..count).map(|_| take_name(data)).collect::<Result<_, _>>()?;
    if data.is_empty() { Ok((name, queries)) } else { Err(OptionError::Lengths) }
}

/// Takes a length-prefixed name from `data`.
fn take_name(data: &mut Bytes) -> Result<String, OptionError> {
    let bytes = data.try_get_u32().map_err(|_| OptionError::Lengths)? as usize;
    if bytes > data.len() {
        return Err(OptionError::Lengths);
    }
    Ok(parse_name(&data.split_to(bytes))?.to_owned())
}
