//! One NBD client: its socket, its session, and what it waits for.
//!
//! ```text
//!   Negotiating ──export opened──► Open { volume } ──last word said──► closing: replies in flight, then the socket's end
//! ```
//!
//! Invariants: a client that does not read its replies is not read from; while a client closes nothing of it is parsed;
//! a client lives until every command of it has been answered, even if nobody listens any more.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rustls::ServerConnection;

use super::access::{Guarded, NbdTls};
use super::exports::{Exports, GROWABLE};
use super::framing::Framing;
use super::inbox::Inbox;
use super::shared_port::Negotiated;
use super::specification::NbdLimits;
use super::stream::{Break, Stream};
use super::tag::Tag;
use super::tunnel::Tunnel;
use crate::io::buffer::BufferPool;
use crate::io::descriptor::Descriptor;
use crate::io::ring::Ring;
use crate::model::ids::RequestId;
use crate::model::time::{Instant, earlier};
use crate::model::units::SECTOR_BYTES;
use crate::nbd::session::{CloseReason, Command, CommandKind, Limits, Output, Reply, Session, Tls};
use crate::nbd::terms::Headers;
use crate::nbd::wire::NbdErrno;
use crate::replica::action::Closing;

/// Bytes of replies that a client has not taken, above which its requests wait: several times what a socket holds.
const REPLY_BYTES_MAX: usize = 8 << 20;

/// How long a client may take to open an export.
pub(super) const NEGOTIATION_PATIENCE: Duration = Duration::from_secs(30);

/// What a client has open, by the index of its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Open {
    Volume(usize),
    /// As it was before it lost a split brain.
    Undo(usize),
    /// As it was at the last checkpoint.
    Image(usize),
}

#[derive(Debug)]
pub(super) struct NbdClient {
    pub(super) id: u64,
    /// Where it comes from, if over TCP or vsock.
    pub(super) host: Option<String>,
    pub(super) stream: Stream,
    session: Session,
    /// What its listener offers.
    tls: Option<NbdTls>,
    pub(super) open: Option<Open>,
    /// When it must have opened something.
    negotiate_by: Instant,
    /// When its socket has last given or taken something, or it has last waited for us.
    pub(super) active_at: Instant,
    /// Since when it could have given memory back, by reading replies or by ending a payload. A part of a payload does not count.
    pub(super) hoards_since: Option<Instant>,
    /// Commands were in flight when it was last looked at.
    was_busy: bool,
    idle: Option<Duration>,
    /// Replies that may wait for it now. Refusals have no payload, and take memory all the same.
    reply_bytes_max: usize,
    /// Bytes may wait in the session that it could not take.
    is_stalled: bool,
    /// Nothing more is taken from it.
    is_closing: bool,
    /// It has said `DISC`, after which the protocol wants its commands done, and has not been sent away since.
    has_taken_leave: bool,
    /// It was given up for somebody who waits for its place.
    pub(super) makes_room: bool,
    /// A command other than `DISC` has come from it.
    pub(super) has_asked: bool,
    /// The number of zeroes to append to the reply of each read that [`Self::clip_read`] has shortened, by slot.
    padding: BTreeMap<u32, usize>,
}

impl NbdClient {
    /// A client to which nothing has been sent yet. [`Self::greet`] or [`Self::resume`] comes next.
    pub(super) fn new(
        id: u64,
        socket: Descriptor,
        host: Option<String>,
        tls: Option<NbdTls>,
        pool: &BufferPool,
        limits: &NbdLimits,
        now: Instant,
    ) -> Self {
        let offer = NbdTls::offer(tls.as_ref());
        Self {
            id,
            host,
            stream: Stream::new(socket, Inbox::small(pool, Framing::Opaque)),
            session: Session::with_tls(session_limits(limits), offer),
            tls,
            open: None,
            negotiate_by: now + NEGOTIATION_PATIENCE,
            active_at: now,
            hoards_since: None,
            was_busy: false,
            idle: limits.idle,
            reply_bytes_max: REPLY_BYTES_MAX,
            is_stalled: false,
            is_closing: false,
            has_taken_leave: false,
            makes_room: false,
            has_asked: false,
            padding: BTreeMap::new(),
        }
    }

    /// Begins the negotiation: the server speaks first.
    pub(super) fn greet(&mut self) {
        let mut outputs = Vec::new();
        self.session.greeting(&mut outputs);
        for output in outputs {
            if let Output::Send(bytes) = output {
                self.send(bytes);
            }
        }
    }

    /// Continues a negotiation that the shared port began. The options answered there are replayed without a reply.
    pub(super) fn resume(&mut self, negotiated: Negotiated, limits: &NbdLimits, exports: &Exports<'_>) {
        let Negotiated { tls, answered, unanswered } = negotiated;
        if let Some(connection) = tls {
            self.session = Session::with_tls(session_limits(limits), Tls::Started);
            self.stream.start_tls(connection.into());
        }
        self.session.push(answered);
        self.is_stalled = true;
        self.step(exports, &mut Vec::new());
        self.session.push(unanswered);
        self.is_stalled = true;
    }

    /// Bytes of payload that it holds: of its commands, and of replies that it has not taken.
    pub(super) fn payload_bytes_held(&self) -> u64 {
        self.session.payload_bytes_held() + self.stream.waiting_bytes() as u64
    }

    /// As `Session::allow`, of all that it holds.
    pub(super) fn allow(&mut self, below: u64, at_most: u64) {
        let replies = self.stream.waiting_bytes() as u64;
        self.reply_bytes_max = REPLY_BYTES_MAX.min(below.max(at_most) as usize);
        self.session.allow(below.saturating_sub(replies), at_most.saturating_sub(replies));
    }

    pub(super) fn waits_for_memory(&self) -> bool {
        self.may_take() && self.session.waits_for_memory()
    }

    /// Takes what a receive brought, for `step`.
    pub(super) fn on_received(
        &mut self,
        pieces: impl Iterator<Item = Bytes>,
        result: Result<(), Break>,
        now: Instant,
        ring: &mut Ring,
    ) {
        self.active_at = now;
        if !self.is_closing {
            pieces.for_each(|piece| self.session.push(piece));
            self.is_stalled = true;
        }
        match result {
            Ok(()) => {}
            // It may have closed its own half only, and wait for what it has asked for. If not, a send finds that out.
            Err(Break::Closed) => self.is_closing = true,
            Err(error @ Break::Tls(_)) => self.close_for(&error.to_string()),
            Err(Break::Socket(error)) => self.on_broken(&error.to_string(), now, ring),
        }
    }

    /// Parses what is there, if it may.
    pub(super) fn step(&mut self, exports: &Exports<'_>, outputs: &mut Vec<Output>) {
        if !self.may_take() || !self.is_stalled {
            return;
        }
        let allowed = self.tls.as_ref().map_or(&[][..], |tls| &tls.allowed);
        self.active_at = exports.now;
        if let Some(Open::Volume(volume)) = self.open {
            self.session.extend_export(exports.resource.device_sectors(volume) * SECTOR_BYTES);
        }
        let certificate = self.stream.tunnel().and_then(Tunnel::certificate);
        self.session.handle(&Guarded { exports, allowed, certificate }, outputs);
        self.is_stalled = self.session.wants_pause();
        // A new request begins with the next byte: from here on its payload can be foreseen.
        if self.stream.inbox.framing() == Framing::Opaque
            && self.stream.tunnel().is_none()
            && let Some(headers) = self.session.headers()
            && self.session.wants().header_bytes_missing == headers.request_bytes()
        {
            self.stream.inbox.track(if headers == Headers::Extended { Framing::NbdExtended } else { Framing::Nbd });
        }
    }

    /// Shortens a read of a growable export that crosses the end of the volume. The page cache reads ahead, and in whole pages.
    pub(super) fn clip_read(&mut self, command: &mut Command, exports: &Exports<'_>) {
        let (Some(Open::Volume(volume)), CommandKind::Read { offset, bytes }) = (self.open, &mut command.kind) else {
            return;
        };
        let inside = (exports.resource.device_sectors(volume) * SECTOR_BYTES).saturating_sub(*offset);
        if let Some(inside) = u32::try_from(inside).ok().filter(|inside| (1..*bytes).contains(inside))
            && self.session.export().is_some_and(|export| export.name.ends_with(GROWABLE))
        {
            self.padding.insert(command.slot, (*bytes - inside) as usize);
            *bytes = inside;
        }
    }

    /// Whether `step` would do something.
    pub(super) fn is_ready(&self) -> bool {
        self.is_stalled && self.may_take() && !self.session.wants_pause()
    }

    /// Answers a command. A client of another host is not told that the volume is served here no more, but hung up on: an error would reach
    /// its application, and what is not answered it can ask of whoever serves next.
    pub(super) fn reply(&mut self, slot: u32, mut reply: Reply) {
        if let (Some(zeroes), Reply::Data(pieces)) = (self.padding.remove(&slot), &mut reply) {
            pieces.push(vec![0; zeroes].into());
        }
        if let (Some(_), Some(Open::Volume(_)), Reply::Error(NbdErrno::EPERM | NbdErrno::ESHUTDOWN, why)) =
            (&self.host, self.open, &reply)
        {
            self.close_for(why);
            self.session.reply(slot, reply, &mut BytesMut::new());
            return;
        }
        let outbox = self.stream.outbox();
        for piece in self.session.reply(slot, reply, outbox.tail()) {
            outbox.push(piece);
        }
    }

    /// Sends bytes of the session's own.
    pub(super) fn send(&mut self, bytes: Bytes) {
        self.stream.outbox().push(bytes);
    }

    /// What was sent until now leaves as plain text, and nothing after it.
    pub(super) fn start_tls(&mut self) {
        let config = self.tls.as_ref().expect("only what was offered is begun").config.borrow().clone();
        match ServerConnection::new(config) {
            Ok(connection) => self.stream.start_tls(connection.into()),
            Err(error) => self.close_for(&format!("TLS: {error}")),
        }
    }

    /// Takes nothing more; replies in flight are still sent if the client may still be reading.
    pub(super) fn close(&mut self, reason: &CloseReason) {
        self.has_taken_leave = reason.is_orderly();
        match reason.is_silent_refusal() {
            true => tracing::info!(client = self.id, %reason, "closed a client's connection"),
            false => tracing::debug!(client = self.id, %reason, "closed a client's connection"),
        }
        self.is_closing = true;
    }

    /// Whether work that has not begun is still to be done for it.
    pub(super) fn is_owed_work(&self) -> bool {
        !self.is_closing || self.has_taken_leave
    }

    /// What it has called itself.
    pub(super) fn name(&self) -> Option<&str> {
        self.session.client()
    }

    /// Whether it has opened nothing yet.
    pub(super) fn is_negotiating(&self) -> bool {
        self.open.is_none() && !self.is_closing
    }

    /// Lets the client go at once.
    pub(super) fn give_up(&mut self, reason: &str, now: Instant, ring: &mut Ring) {
        self.close_for(reason);
        self.stream.end(now, Closing::AtOnce, ring);
    }

    /// Lets the client go because the volume does.
    pub(super) fn close_for(&mut self, reason: &str) {
        self.has_taken_leave = false;
        if !self.is_closing {
            tracing::info!(client = self.id, host = self.host, reason, "closed a client's connection");
        }
        self.is_closing = true;
    }

    /// The socket is broken.
    pub(super) fn on_broken(&mut self, reason: &str, now: Instant, ring: &mut Ring) {
        if !self.is_closing {
            tracing::debug!(client = self.id, reason, "a client is gone");
        }
        self.is_closing = true;
        self.stream.end(now, Closing::AtOnce, ring);
    }

    /// Begins what can begin.
    pub(super) fn pump(&mut self, now: Instant, ring: &mut Ring) {
        if std::mem::replace(&mut self.was_busy, self.session.in_flight() > 0) {
            self.active_at = now;
        }
        if self.patience_ends().is_some_and(|at| at <= now) {
            self.close_for(if self.open.is_some() {
                "it was idle for too long"
            } else {
                "it opened no export in time"
            });
        }
        self.is_closing |= !self.is_stalled && self.stream.tunnel().is_some_and(|tunnel| tunnel.has_heard_all);
        if self.is_closing && self.session.in_flight() == 0 && self.stream.is_open() {
            self.stream.end(now, Closing::Drained, ring);
        }
        let tags = (Tag::NbdReceive(self.id), Tag::NbdSend(self.id));
        if let Err(reason) = self.stream.pump(now, self.may_take() && !self.session.wants_pause(), tags, ring) {
            self.on_broken(&reason, now, ring);
        }
        let hoards = self.stream.is_open() && !self.was_busy && self.payload_bytes_held() > 0;
        self.hoards_since = hoards.then(|| self.hoards_since.unwrap_or(now));
    }

    /// Whether it may be forgotten.
    pub(super) fn is_over(&self) -> bool {
        self.stream.is_over() && self.session.in_flight() == 0
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        earlier(self.patience_ends(), self.stream.deadline())
    }

    fn patience_ends(&self) -> Option<Instant> {
        match self.open {
            _ if self.is_closing || self.was_busy || self.waits_for_memory() => None,
            Some(_) => self.idle.map(|idle| self.active_at + idle),
            None => Some(self.negotiate_by),
        }
    }

    fn may_take(&self) -> bool {
        !self.is_closing && self.stream.waiting_bytes() <= self.reply_bytes_max
    }
}

fn session_limits(limits: &NbdLimits) -> Limits {
    Limits { payload_bytes_in_flight_max: limits.client_bytes, ..Limits::default() }
}

/// The name of a command towards the machine: client, slot, and whether data is the answer.
pub(super) fn request_id(client: u64, command: &Command) -> RequestId {
    let is_read = matches!(command.kind, CommandKind::Read { .. });
    RequestId(client << 32 | u64::from(command.slot) << 1 | u64::from(is_read))
}

/// The parts of such a name.
pub(super) fn parts(id: RequestId) -> (u64, u32, bool) {
    let slot = u32::try_from(id.0 >> 1 & u64::from(u32::MAX >> 1)).expect("31 bits");
    (id.0 >> 32, slot, id.0 & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_named_by_client_slot_and_kind() {
        let read = Command { cookie: 9, slot: 1023, kind: CommandKind::Read { offset: 0, bytes: 512 } };
        assert_eq!(parts(request_id(u64::from(u32::MAX), &read)), (u64::from(u32::MAX), 1023, true));
        let flush = Command { cookie: 9, slot: 0, kind: CommandKind::Flush };
        assert_eq!(parts(request_id(1, &flush)), (1, 0, false));
    }
}
