//! One NBD client: its socket, its session, and what it waits for.
//!
//! ```text
//!   Negotiating ──export opened──► Open { volume } ──last word said──► closing: replies in flight, then the socket's end
//! ```
//!
//! Invariants: a client that does not read its replies is not read from; while a client closes nothing of it is parsed;
//! a client lives until every command of it has been answered, even if nobody listens any more.

use std::net::IpAddr;

use bytes::Bytes;

use super::access::{Guarded, NbdTls};
use super::exports::Exports;
use super::framing::Framing;
use super::handshakes::{Handshakes, Shaken};
use super::inbox::Inbox;
use super::stream::Stream;
use super::tag::Tag;
use super::tunnel::Tunnel;
use crate::io::buffer::BufferPool;
use crate::io::descriptor::Descriptor;
use crate::io::ring::{Completion, Outcome, Ring};
use crate::model::ids::RequestId;
use crate::model::time::Instant;
use crate::nbd::session::{CloseReason, Command, CommandKind, Limits, Output, Reply, Session, Tls};
use crate::nbd::terms::Headers;
use crate::replica::action::Closing;

/// Bytes of replies that a client has not taken, above which its requests wait: several times what a socket holds.
const REPLY_BYTES_MAX: usize = 8 << 20;

#[derive(Debug)]
pub(super) struct NbdClient {
    id: u64,
    /// Where it comes from, if over TCP.
    pub(super) host: Option<IpAddr>,
    pub(super) stream: Stream,
    session: Session,
    /// What its listener offers.
    tls: Option<NbdTls>,
    /// From `STARTTLS` on.
    tunnel: Option<Box<Tunnel>>,
    /// The tunnel is with the thread for handshakes.
    is_shaking: bool,
    /// The open volume.
    pub(super) volume: Option<usize>,
    /// The volume of whose snapshot the image is open.
    pub(super) undo: Option<usize>,
    /// When it must have opened something.
    negotiate_by: Instant,
    /// Bytes may wait in the session that it could not take.
    is_stalled: bool,
    /// Nothing more is taken from it.
    is_closing: bool,
    /// It has said `DISC`, after which the protocol wants its commands done, and has not been sent away since.
    has_taken_leave: bool,
    /// It was given up for somebody who waits for its place.
    pub(super) makes_room: bool,
}

impl NbdClient {
    /// A client that has just connected; the server speaks first.
    pub(super) fn new(
        id: u64,
        socket: Descriptor,
        host: Option<IpAddr>,
        tls: Option<NbdTls>,
        pool: &BufferPool,
        negotiate_by: Instant,
    ) -> Self {
        let offer = tls.as_ref().map_or(Tls::Off, |tls| if tls.is_required { Tls::Required } else { Tls::Optional });
        let mut client = Self {
            id,
            host,
            stream: Stream::new(socket, Inbox::new(pool, Framing::Opaque)),
            session: Session::with_tls(Limits::default(), offer),
            tls,
            tunnel: None,
            is_shaking: false,
            volume: None,
            undo: None,
            negotiate_by,
            is_stalled: false,
            is_closing: false,
            has_taken_leave: false,
            makes_room: false,
        };
        let mut outputs = Vec::new();
        client.session.greeting(&mut outputs);
        for output in outputs {
            if let Output::Send(bytes) = output {
                client.stream.outbox.push(bytes);
            }
        }
        client
    }

    /// Bytes of payload that it holds: of its commands, and of replies that it has not taken.
    pub(super) fn payload_bytes_held(&self) -> u64 {
        self.session.payload_bytes_held() + self.reply_bytes() as u64
    }

    /// Bounds the payload of its commands.
    pub(super) fn allow(&mut self, payload_bytes: u64) {
        self.session.allow(payload_bytes);
    }

    /// Takes what a receive brought, for `step`.
    pub(super) fn on_received(
        &mut self,
        completion: Completion,
        handshakes: Option<&Handshakes>,
    ) -> Result<(), String> {
        let mut pieces = Vec::new();
        let has_said_all = matches!(completion.result, Ok(Outcome::Transferred(0)));
        let result = self.stream.on_received(completion, &mut pieces);
        if let Some(handshakes) = handshakes.filter(|_| !self.is_closing && !pieces.is_empty())
            && let Some(tunnel) = self.tunnel.take_if(|tunnel| tunnel.is_handshaking())
        {
            self.is_shaking = true;
            handshakes.submit(self.id, tunnel, pieces.concat());
        } else if !self.is_closing {
            for piece in pieces {
                let plain = self.tunnel.as_mut().map(|tunnel| tunnel.decrypt(&piece)).unwrap_or(Ok(piece));
                self.take(plain);
            }
        }
        // It may have closed its own half only, and wait for what it has asked for. If not, a send finds that out.
        self.is_closing |= has_said_all;
        if has_said_all { Ok(()) } else { result }
    }

    pub(super) fn on_shaken(&mut self, Shaken { tunnel, plain, .. }: Shaken) {
        (self.tunnel, self.is_shaking) = (Some(tunnel), false);
        self.take(plain);
    }

    fn take(&mut self, plain: std::io::Result<Bytes>) {
        self.is_stalled = true;
        match plain {
            Ok(plain) => self.session.push(plain),
            Err(error) => self.close_for(&format!("TLS: {error}")),
        }
    }

    /// Parses what is there, if it may.
    pub(super) fn step(&mut self, exports: &Exports<'_>, outputs: &mut Vec<Output>) {
        if !self.may_take() || !self.is_stalled {
            return;
        }
        let allowed = self.tls.as_ref().map_or(&[][..], |tls| &tls.allowed);
        self.session.handle(&Guarded { exports, allowed, tunnel: self.tunnel.as_deref() }, outputs);
        self.is_stalled = self.session.wants_pause();
        // A new request begins with the next byte: from here on its payload can be foreseen.
        if self.stream.inbox.framing() == Framing::Opaque
            && self.tunnel.is_none()
            && let Some(headers) = self.session.headers()
            && self.session.wants().header_bytes_missing == headers.request_bytes()
        {
            self.stream.inbox.track(if headers == Headers::Extended { Framing::NbdExtended } else { Framing::Nbd });
        }
    }

    /// Whether `step` would do something.
    pub(super) fn is_ready(&self) -> bool {
        self.is_stalled && self.may_take() && !self.session.wants_pause()
    }

    /// Answers a command.
    pub(super) fn reply(&mut self, slot: u32, reply: Reply) {
        let outbox = self.tunnel.as_mut().map_or(&mut self.stream.outbox, |tunnel| &mut tunnel.outbox);
        for piece in self.session.reply(slot, reply, outbox.tail()) {
            outbox.push(piece);
        }
    }

    /// Sends bytes of the session's own.
    pub(super) fn send(&mut self, bytes: Bytes) {
        self.tunnel.as_mut().map_or(&mut self.stream.outbox, |tunnel| &mut tunnel.outbox).push(bytes);
    }

    /// What was sent until now leaves as plain text, and nothing after it.
    pub(super) fn start_tls(&mut self) {
        let config = self.tls.as_ref().expect("only what was offered is begun").config.borrow().clone();
        match Tunnel::new(config) {
            Ok(tunnel) => self.tunnel = Some(Box::new(tunnel)),
            Err(error) => self.close_for(&format!("TLS: {error}")),
        }
    }

    /// Takes nothing more; replies in flight are still sent if the client may still be reading.
    pub(super) fn close(&mut self, reason: &CloseReason) {
        self.has_taken_leave = reason.is_orderly();
        match reason.is_silent_refusal() {
            true => tracing::info!(client = self.id, %reason, "a client is closed"),
            false => tracing::debug!(client = self.id, %reason, "a client is closed"),
        }
        self.is_closing = true;
    }

    /// Whether work that has not begun is still to be done for it.
    pub(super) fn is_owed_work(&self) -> bool {
        !self.is_closing || self.has_taken_leave
    }

    /// Whether it has opened nothing yet.
    pub(super) fn is_negotiating(&self) -> bool {
        self.volume.is_none() && self.undo.is_none() && !self.is_closing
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
            let host = self.host.map(tracing::field::display);
            tracing::info!(client = self.id, host, reason, "a client is closed");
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
        if self.is_negotiating() && self.negotiate_by <= now {
            self.close_for("it opened no export in time");
        }
        self.is_closing |= !self.is_stalled && self.tunnel.as_ref().is_some_and(|tunnel| tunnel.has_heard_all);
        let is_done = self.is_closing && self.session.in_flight() == 0;
        let may_end = match &mut self.tunnel {
            _ if !self.stream.is_open() => Ok(false),
            None => Ok(is_done),
            Some(tunnel) if is_done => tunnel.close(now, &mut self.stream.outbox),
            Some(tunnel) => tunnel.encrypt(&mut self.stream.outbox).map(|()| false),
        };
        match may_end {
            Ok(true) => self.stream.end(now, Closing::Drained, ring),
            Ok(false) => {}
            Err(error) => self.on_broken(&error.to_string(), now, ring),
        }
        let tags = (Tag::NbdReceive(self.id), Tag::NbdSend(self.id));
        if let Err(reason) = self.stream.pump(now, self.may_take() && !self.session.wants_pause(), tags, ring) {
            self.on_broken(&reason, now, ring);
        }
    }

    /// Whether it may be forgotten.
    pub(super) fn is_over(&self) -> bool {
        self.stream.is_over() && self.session.in_flight() == 0 && !self.is_shaking
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let negotiation = self.is_negotiating().then_some(self.negotiate_by);
        let tunnel = self.tunnel.as_ref().and_then(|tunnel| tunnel.close_by).filter(|_| self.stream.is_open());
        negotiation.into_iter().chain(tunnel).chain(self.stream.deadline()).min()
    }

    /// Bytes that it has not taken.
    fn reply_bytes(&self) -> usize {
        self.stream.outbox.waiting_bytes() + self.tunnel.as_ref().map_or(0, |tunnel| tunnel.outbox.waiting_bytes())
    }

    fn may_take(&self) -> bool {
        !self.is_closing && !self.is_shaking && self.reply_bytes() < REPLY_BYTES_MAX
    }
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
