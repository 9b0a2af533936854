//! One NBD client connection: its socket, its protocol session and its timeouts.
//!
//! ```text
//!   Negotiating ──export opened──► Open { volume } ──close──► closing: send pending replies, then close the socket
//! ```
//!
//! Invariants: the server stops reading from a client that does not read its replies. No input is parsed while a client
//! is closing. A client is kept until all of its commands have completed, even if its socket is gone.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use nix::sys::socket::{getsockopt, sockopt};
use rustls::ServerConnection;
use shimai_io::buffer::BufferPool;
use shimai_io::clock;
use shimai_io::descriptor::Descriptor;
use shimai_io::ring::Ring;
use shimai_io::watched::Watched;
use shimai_model::ids::RequestId;
use shimai_model::text::single_line;
use shimai_model::time::{Instant, earlier};
use shimai_model::units::SECTOR_BYTES;
use shimai_nbd::Export;
use shimai_nbd::session::{CloseReason, Command, CommandKind, Limits, Output, Reply, Session, Tls};
use shimai_nbd::terms::{EXCLUSIVE, Headers};
use shimai_nbd::wire::NbdErrno;
use shimai_replica::action::Closing;

use super::access::{FilteredExports, NbdTls, Origin};
use super::export_connections::{ExportConnection, ExportPeer};
use super::exports::{Exports, GROWABLE, RESIZABLE};
use super::network_clients::{OfferedExports, lacks_certificate};
use super::registry::{ClientIdentity, ClientRegistry, SessionGuard};
use crate::framing::Framing;
use crate::inbox::Inbox;
use crate::shared_port::Negotiated;
use crate::specification::NbdLimits;
use crate::stream::{ReceiveEnd, Stream};
use crate::tag::Tag;
use crate::tls_session::TlsSession;

/// The amount of unsent replies above which a client's requests are no longer read: several times a socket's buffer.
const REPLY_BYTES_MAX: usize = 8 << 20;

/// The number of characters of a client's name that are registered. The client chooses it, and it is stored in the cluster log.
const NAME_CHARACTERS_MAX: usize = 128;

/// The timeout for a client to open an export.
pub(crate) const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The kind of export that a client has open, with its volume's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OpenExport {
    Volume(usize),
    /// The undo snapshot: the volume before its writes were discarded in a split brain.
    Undo(usize),
    /// The image of the volume at the last checkpoint.
    Image(usize),
    /// The snapshot of the first volume with this id.
    Snapshot(u64),
}

#[derive(Debug)]
pub(crate) struct NbdClient {
    pub(crate) id: u64,
    /// The client's host, if it connected over TCP or vsock.
    pub(crate) host: Option<String>,
    origin: Origin,
    /// Whether the client may be on another machine, and so survives a power loss or a pause of this one.
    is_remote: bool,
    /// Whether its reads wait for a confirmation of the grant (`Event::ConfirmReads`).
    pub(super) confirms_reads: bool,
    /// The client of the export port, which is not the other end of the socket if a member forwards its connection.
    pub(super) export_peer: Option<Box<ExportPeer>>,
    export_session: Option<SessionGuard>,
    /// The size in bytes that a client of a [`RESIZABLE`] export has received.
    pub(super) known_bytes: Option<u64>,
    /// Whether the client is registered as a local block device.
    is_device: bool,
    /// Whether the client may write although the volume has another writer.
    is_exempt: bool,
    /// Whether the client has ended the connection by itself, and is not expected to reconnect.
    has_left: bool,
    pub(crate) stream: Stream,
    session: Session,
    /// The TLS settings of the listener that accepted the client.
    tls: Option<NbdTls>,
    pub(crate) open: Option<OpenExport>,
    /// The deadline for opening an export.
    negotiation_deadline: Instant,
    /// The last time that the socket sent or received data, or that the client had commands in flight.
    pub(crate) active_at: Instant,
    /// The time since which the client has held memory that it could free, by reading replies or by finishing a
    /// payload. Sending part of a payload does not reset it.
    pub(crate) holds_memory_since: Option<Instant>,
    /// Whether commands were in flight at the last `pump`.
    was_busy: bool,
    idle_timeout: Option<Duration>,
    /// The current limit for unsent replies, in bytes. Error replies have no payload, but still use memory.
    reply_bytes_max: usize,
    /// Whether the session may hold received bytes that it has not parsed yet.
    is_stalled: bool,
    /// Whether the client is closing, so no more input is accepted.
    is_closing: bool,
    /// Whether the client waits for a restart of the resource. Its input is not parsed, and its stream starts no operation.
    is_held: bool,
    /// Whether the client has sent `DISC` and the server has not closed it since. The protocol then requires its
    /// pending commands to be completed.
    has_sent_disconnect: bool,
    /// Whether the client was evicted to free a connection slot for a new one.
    pub(crate) is_evicted: bool,
    /// Whether the client has sent any command other than `DISC`.
    pub(crate) has_sent_command: bool,
    /// The number of zeroes to append to the reply of each read that [`Self::clip_read`] has shortened, by slot.
    padding: BTreeMap<u32, usize>,
    /// The permission of a forwarded attachment.
    pub(super) admission: Option<crate::Admission>,
}

impl NbdClient {
    /// A client to which nothing has been sent yet. [`Self::send_greeting`] or [`Self::resume`] comes next.
    pub(crate) fn new(
        id: u64,
        socket: Descriptor,
        host: Option<String>,
        tls: Option<NbdTls>,
        pool: &BufferPool,
        limits: &NbdLimits,
        now: Instant,
    ) -> Self {
        let offer = NbdTls::offer(tls.as_ref());
        let process =
            || u32::try_from(getsockopt(&socket, sockopt::PeerCredentials).ok()?.pid()).ok().filter(|id| *id > 0);
        let origin = if host.is_some() { Origin::Network } else { Origin::Local(process()) };
        Self {
            id,
            is_remote: host.as_deref().is_some_and(is_other_machine),
            confirms_reads: false,
            host,
            origin,
            export_peer: None,
            export_session: None,
            known_bytes: None,
            is_device: false,
            is_exempt: false,
            has_left: false,
            stream: Stream::new(socket, Inbox::small(pool, Framing::Opaque)),
            session: Session::with_tls(session_limits(limits), offer),
            tls,
            open: None,
            negotiation_deadline: now + NEGOTIATION_TIMEOUT,
            active_at: now,
            holds_memory_since: None,
            was_busy: false,
            idle_timeout: limits.idle,
            reply_bytes_max: REPLY_BYTES_MAX,
            is_stalled: false,
            is_closing: false,
            is_held: false,
            has_sent_disconnect: false,
            is_evicted: false,
            has_sent_command: false,
            padding: BTreeMap::new(),
            admission: None,
        }
    }

    /// Begins the negotiation: the server speaks first.
    pub(crate) fn send_greeting(&mut self) {
        let mut outputs = Vec::new();
        self.session.greeting(&mut outputs);
        for output in outputs {
            if let Output::Send(bytes) = output {
                self.send(bytes);
            }
        }
    }

    /// Continues a negotiation that the shared port began. The options answered there are replayed without a reply.
    pub(crate) fn resume(&mut self, negotiated: Negotiated, limits: &NbdLimits, exports: &Exports<'_>) {
        let Negotiated { origin, tls, peer, session, replayed: answered, unprocessed: unanswered } = negotiated;
        self.origin = origin;
        if let Some(connection) = tls {
            self.session = Session::with_tls(session_limits(limits), Tls::Started);
            self.stream.start_tls(connection.into());
        }
        (self.export_peer, self.export_session) = (peer, session);
        self.session.push(answered);
        self.is_stalled = true;
        self.step(exports, &mut Vec::new());
        self.session.push(unanswered);
        self.is_stalled = true;
    }

    /// Returns the payload bytes that the client holds, in its commands and its unsent replies.
    pub(crate) fn payload_bytes_held(&self) -> u64 {
        self.session.payload_bytes_held() + self.stream.waiting_bytes() as u64
    }

    /// Sets the client's memory limits like `Session::set_memory_limits`, but counts its unsent replies too.
    pub(crate) fn set_memory_limits(&mut self, below: u64, at_most: u64) {
        let replies = self.stream.waiting_bytes() as u64;
        self.reply_bytes_max = REPLY_BYTES_MAX.min(below.max(at_most) as usize);
        self.session.allow(below.saturating_sub(replies), at_most.saturating_sub(replies));
    }

    pub(crate) fn waits_for_memory(&self) -> bool {
        self.may_accept_input() && self.session.waits_for_memory()
    }

    /// Buffers the result of a receive, for `step` to parse.
    pub(crate) fn on_received(
        &mut self,
        pieces: impl Iterator<Item = Bytes>,
        result: Result<(), ReceiveEnd>,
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
            // The client may have closed only its sending side, and still expect replies. If not, a send will fail.
            Err(ReceiveEnd::Closed) => {
                // A client gives a name because it reconnects, and a proxy may have closed its connection.
                self.has_left |= !self.is_closing && self.name().is_none() && self.origin != Origin::ExportPort;
                self.is_closing = true;
            }
            Err(error @ ReceiveEnd::Tls(_)) => self.close_for(&error.to_string()),
            Err(ReceiveEnd::Socket(error)) => self.on_socket_error(&error.to_string(), now, ring),
        }
    }

    /// Parses the buffered input, unless the client is closing or has too many unsent replies.
    pub(crate) fn step(&mut self, exports: &Exports<'_>, outputs: &mut Vec<Output>) {
        if self.admission.as_ref().is_some_and(|it| !it.is_valid(exports.resource.tenure())) {
            self.is_closing = true;
        }
        if !self.may_accept_input() || !self.is_stalled {
            return;
        }
        let allowed = self.tls.as_ref().map_or(&[][..], |tls| &tls.allowed);
        self.active_at = exports.now;
        if let Some(OpenExport::Volume(volume)) = self.open {
            self.session.extend_export(exports.resource.device_sectors(volume) * SECTOR_BYTES);
        }
        let peer = self.export_peer.as_deref();
        let certificate =
            peer.map(|peer| &peer.certificate).or_else(|| self.stream.tls_session().and_then(TlsSession::certificate));
        let permitted = FilteredExports { exports, allowed, certificate, origin: self.origin, peer };
        self.session.handle(&OfferedExports { permitted, is_remote: self.is_remote }, outputs);
        if let Some(session) = self.export_session.as_mut().filter(|session| !session.end.has_written) {
            session.end.has_written =
                outputs.iter().any(|output| matches!(output, Output::Command(it) if is_write(&it.kind)));
        }
        self.is_stalled = self.session.wants_pause();
        // The next byte starts a new request, so the inbox can align payloads from here on.
        if self.stream.inbox.framing() == Framing::Opaque
            && self.stream.tls_session().is_none()
            && let Some(headers) = self.session.headers()
            && self.session.wants().header_bytes_missing == headers.request_bytes()
        {
            self.stream.inbox.set_framing(if headers == Headers::Extended {
                Framing::NbdExtended
            } else {
                Framing::Nbd
            });
        }
    }

    /// Registers a client that has just opened `export`, if that is a volume. Returns whether it excludes all other clients.
    pub(super) fn register(&mut self, export: &Export, registry: &ClientRegistry) -> bool {
        self.confirms_reads = self.may_miss_writes_elsewhere(export) && clock::may_stop();
        if !matches!(self.open, Some(OpenExport::Volume(_))) || self.admission.is_some() {
            return false;
        }
        self.is_exempt = self.origin.is_exempt(&export.name);
        self.is_device = self.origin.is_device(&export.name);
        if self.is_device {
            registry.count_device(1);
            return false;
        }
        self.known_bytes = export.name.ends_with(RESIZABLE).then_some(export.bytes);
        if let Some(session) = &mut self.export_session {
            session.may_reconnect = true;
        }
        let name = match &self.export_peer {
            Some(peer) => registry.on_export_opened(self.id, ExportConnection::new(peer, export, self.name())),
            None => self.name().map(registered_name),
        };
        let process = if let Origin::Local(process) = self.origin { process } else { None };
        let is_exclusive = export.name.ends_with(EXCLUSIVE);
        registry.on_opened(self.id, ClientIdentity { name, host: self.host.clone(), process }, is_exclusive);
        is_exclusive
    }

    /// Whether the client is on another machine, and another client may write to its volume through the next Primary.
    fn may_miss_writes_elsewhere(&self, export: &Export) -> bool {
        match (&self.admission, self.origin) {
            (Some(admission), _) => !admission.may_write && self.stream.tls_session().is_some(),
            // Only the export of a sole writer allows no second connection.
            (None, Origin::ExportPort) => self.is_remote && export.multi_conn,
            (None, _) => self.is_remote,
        }
    }

    /// Why a client of a general port may no longer use the export that it has opened.
    pub(super) fn lost_permission(&self, registry: &ClientRegistry) -> Option<&'static str> {
        if self.origin != Origin::Network || self.open.is_none() || !self.stream.is_open() {
            return None;
        }
        let session = self.stream.tls_session();
        if lacks_certificate(self.origin, session.and_then(TlsSession::certificate), registry) {
            return Some("the volume has got an export, and the client has no certificate");
        }
        session?.is_revoked_by(&*registry.client_verifier()?).then_some("its certificate has been revoked")
    }

    /// Removes the client from the registry. It can be repeated.
    pub(super) fn unregister(&mut self, registry: &ClientRegistry) {
        if std::mem::take(&mut self.is_device) {
            registry.count_device(-1);
        }
        registry.on_closed(self.id, self.has_left);
        if let Some(mut session) = self.export_session.take() {
            session.may_reconnect &= !self.has_left;
        }
    }

    /// Whether the client has left and all its commands have completed, although its socket may still be open.
    pub(super) fn is_gone(&self) -> bool {
        self.has_left && self.session.in_flight() == 0
    }

    /// The error for a write to a volume that has got another writer since the client opened it.
    pub(super) fn write_refusal(&self, command: &CommandKind, exports: &Exports<'_>) -> Option<&'static str> {
        match (self.open?, command) {
            (
                OpenExport::Volume(volume),
                CommandKind::Write { .. } | CommandKind::Trim { .. } | CommandKind::WriteZeroes { .. },
            ) => match &self.admission {
                Some(admission) => (!admission.may_write).then_some("another attachment is the volume's writer"),
                None if self.is_exempt => None,
                None => self.origin.write_protection(exports, volume).map(|(_, error)| error),
            },
            _ => None,
        }
    }

    /// Closes the connection of a client that has lost its permission, and so cannot reconnect.
    pub(super) fn revoke(&mut self, reason: &str, now: Instant, ring: &mut Ring) {
        self.abort(reason, now, ring);
        self.has_left = true;
    }

    /// Shortens a read of a growable export that crosses the end of the volume. The page cache reads ahead, and in whole pages.
    pub(crate) fn clip_read(&mut self, command: &mut Command, exports: &Exports<'_>) {
        let (Some(OpenExport::Volume(volume)), CommandKind::Read { offset, bytes }) = (self.open, &mut command.kind)
        else {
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

    /// Makes the next `step` run the session, although no input has arrived.
    pub(super) fn parse_again(&mut self) {
        self.is_stalled = true;
    }

    /// Whether `step` has input that it may parse.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_stalled && self.may_accept_input() && !self.session.wants_pause()
    }

    /// Sends the reply to a command. If the volume is no longer served here, a remote client is disconnected instead.
    /// An error would reach its application, whereas it can resend an unanswered request to the next server.
    pub(crate) fn reply(&mut self, slot: u32, mut reply: Reply) {
        if let (Some(zeroes), Reply::Data(pieces)) = (self.padding.remove(&slot), &mut reply) {
            pieces.push(vec![0; zeroes].into());
        }
        if let (Some(_), Some(OpenExport::Volume(_)), Reply::Error(NbdErrno::EPERM | NbdErrno::ESHUTDOWN, why)) =
            (&self.host, self.open, &reply)
        {
            self.close_for(why);
            self.session.reply(slot, reply, &mut BytesMut::new());
            return;
        }
        self.queue_reply(slot, reply);
    }

    /// Sends a reply as it is. That suits an error that the next server would give too.
    pub(super) fn queue_reply(&mut self, slot: u32, reply: Reply) {
        let outbox = self.stream.outbox();
        for piece in self.session.reply(slot, reply, outbox.tail()) {
            outbox.push(piece);
        }
    }

    /// Queues bytes that the session generated, such as negotiation replies.
    pub(crate) fn send(&mut self, bytes: Bytes) {
        self.stream.outbox().push(bytes);
    }

    /// Starts TLS. Output queued so far is sent unencrypted, and all later output is encrypted.
    pub(crate) fn start_tls(&mut self) {
        let config = self.tls.as_ref().expect("STARTTLS is accepted only if TLS is configured").config.current();
        match ServerConnection::new(config) {
            Ok(connection) => self.stream.start_tls(connection.into()),
            Err(error) => self.close_for(&format!("TLS: {error}")),
        }
    }

    /// Stops accepting input. Pending replies are still sent if the client may be reading.
    pub(crate) fn close(&mut self, reason: &CloseReason) {
        self.has_sent_disconnect = reason.is_orderly();
        self.has_left = reason.is_orderly();
        match reason.is_silent_refusal() {
            true => tracing::info!(client = self.id, %reason, "closed a client's connection"),
            false => tracing::debug!(client = self.id, %reason, "closed a client's connection"),
        }
        self.is_closing = true;
    }

    /// Whether work that has not started must still be done for this client: it is open, or it closed with `DISC`.
    pub(crate) fn needs_pending_work(&self) -> bool {
        !self.is_closing || self.has_sent_disconnect
    }

    /// Returns the name that the client gave for itself, if any.
    pub(crate) fn name(&self) -> Option<&str> {
        self.session.client()
    }

    /// Whether the client is still negotiating: it has opened no export and is not closing.
    pub(crate) fn is_negotiating(&self) -> bool {
        self.open.is_none() && !self.is_closing
    }

    /// Closes the connection immediately, without sending pending replies.
    pub(crate) fn abort(&mut self, reason: &str, now: Instant, ring: &mut Ring) {
        self.close_for(reason);
        self.stream.end(now, Closing::AtOnce, ring);
    }

    /// Starts closing the connection from the server's side, for example because the volume is no longer served. Logs
    /// `reason`.
    pub(crate) fn close_for(&mut self, reason: &str) {
        self.has_sent_disconnect = false;
        if !self.is_closing {
            tracing::info!(client = self.id, host = self.host, reason, "closed a client's connection");
        }
        self.is_closing = true;
    }

    /// Closes the connection immediately after a socket error.
    pub(crate) fn on_socket_error(&mut self, reason: &str, now: Instant, ring: &mut Ring) {
        if !self.is_closing {
            tracing::debug!(client = self.id, reason, "a client is gone");
        }
        self.is_closing = true;
        self.stream.end(now, Closing::AtOnce, ring);
    }

    /// Whether the connection is kept through a restart of the resource. The daemon's own block devices and the forwarders of
    /// attachments reconnect by themselves, and checkpoint images and undo exports end with the resource's thread.
    pub(super) fn outlasts_restart(&self) -> bool {
        self.admission.is_none()
            && self.origin != Origin::Local(Some(std::process::id()))
            && matches!(self.open, None | Some(OpenExport::Volume(_) | OpenExport::Snapshot(_)))
    }

    /// Stops taking requests. Those in flight complete, and their replies are sent after [`Self::release`].
    pub(super) fn hold(&mut self) {
        self.is_held = self.outlasts_restart();
    }

    /// Takes requests again. The time of the hold counts against no timeout.
    pub(super) fn release(&mut self, now: Instant) {
        self.is_held = false;
        self.active_at = now;
        self.holds_memory_since = None;
        self.negotiation_deadline = now + NEGOTIATION_TIMEOUT;
    }

    /// Whether the client is held, and nothing in this thread refers to it any more.
    pub(super) fn can_be_parked(&self) -> bool {
        self.is_held && !self.is_closing && self.session.in_flight() == 0 && !self.stream.has_operations()
    }

    /// Whether a stop of the resource's thread would now cost a held client a reply or its connection.
    pub(super) fn delays_restart(&self) -> bool {
        let awaits_replies = self.session.in_flight() > 0 || self.stream.waiting_bytes() > 0;
        self.is_held && !self.can_be_parked() && (awaits_replies || !self.is_closing)
    }

    /// Applies the client's timeouts, and starts any sends and receives that are possible.
    pub(crate) fn pump(&mut self, now: Instant, ring: &mut Ring) {
        if self.is_held && !self.is_closing {
            self.holds_memory_since = None;
            return self.stream.cancel_receive(ring);
        }
        if std::mem::replace(&mut self.was_busy, self.session.in_flight() > 0) {
            self.active_at = now;
        }
        if self.timeout_at().is_some_and(|at| at <= now) {
            self.close_for(if self.open.is_some() {
                "it was idle for too long"
            } else {
                "it opened no export in time"
            });
        }
        self.is_closing |=
            !self.is_stalled && self.stream.tls_session().is_some_and(|tunnel| tunnel.has_received_close);
        if self.is_closing && self.session.in_flight() == 0 && self.stream.is_open() {
            self.stream.end(now, Closing::Drained, ring);
        }
        let tags = (Tag::NbdReceive(self.id), Tag::NbdSend(self.id));
        if let Err(reason) = self.stream.pump(now, self.may_accept_input() && !self.session.wants_pause(), tags, ring) {
            self.on_socket_error(&reason.to_string(), now, ring);
        }
        let holds_memory = self.stream.is_open() && !self.was_busy && self.payload_bytes_held() > 0;
        self.holds_memory_since = holds_memory.then(|| self.holds_memory_since.unwrap_or(now));
    }

    /// Whether the client can be removed: its stream has ended and no commands are in flight.
    pub(crate) fn is_finished(&self) -> bool {
        self.stream.is_finished() && self.session.in_flight() == 0
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        earlier(self.timeout_at(), self.stream.deadline())
    }

    fn timeout_at(&self) -> Option<Instant> {
        match self.open {
            _ if self.is_closing || self.is_held || self.was_busy || self.waits_for_memory() => None,
            Some(_) => self.idle_timeout.map(|idle| self.active_at + idle),
            None => Some(self.negotiation_deadline),
        }
    }

    fn may_accept_input(&self) -> bool {
        !self.is_closing && !self.is_held && self.stream.waiting_bytes() <= self.reply_bytes_max
    }
}

/// The form of a client's own name that is stored in the cluster log.
pub(super) fn registered_name(name: &str) -> String {
    single_line(name).chars().take(NAME_CHARACTERS_MAX).collect()
}

/// Whether a client's host is a vsock context, or an IP address other than loopback.
fn is_other_machine(host: &str) -> bool {
    !host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

const fn is_write(command: &CommandKind) -> bool {
    matches!(command, CommandKind::Write { .. } | CommandKind::Trim { .. } | CommandKind::WriteZeroes { .. })
}

fn session_limits(limits: &NbdLimits) -> Limits {
    Limits { payload_bytes_in_flight_max: limits.client_bytes, ..Limits::default() }
}

/// Builds a command's request id for the replica from the client id, the slot, and whether it is a read.
pub(crate) fn request_id(client: u64, command: &Command) -> RequestId {
    request_id_of(client, command.slot, matches!(command.kind, CommandKind::Read { .. }))
}

/// The inverse of [`split_request_id`].
pub(crate) fn request_id_of(client: u64, slot: u32, is_read: bool) -> RequestId {
    RequestId(client << 32 | u64::from(slot) << 1 | u64::from(is_read))
}

/// Splits a request id into the client id, the slot, and whether it is a read.
pub(crate) fn split_request_id(id: RequestId) -> (u64, u32, bool) {
    let slot = u32::try_from(id.0 >> 1 & u64::from(u32::MAX >> 1)).expect("31 bits");
    (id.0 >> 32, slot, id.0 & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_named_by_client_slot_and_kind() {
        let read = Command { cookie: 9, slot: 1023, kind: CommandKind::Read { offset: 0, bytes: 512 } };
        assert_eq!(split_request_id(request_id(u64::from(u32::MAX), &read)), (u64::from(u32::MAX), 1023, true));
        let flush = Command { cookie: 9, slot: 0, kind: CommandKind::Flush };
        assert_eq!(split_request_id(request_id(1, &flush)), (1, 0, false));
    }
}
