//! The NBD server of a resource: its listeners and sessions.
//!
//! Invariant: the replica learns that a client has opened a volume before the client does.
//!
//! `clients` manages the clients' memory. A ublk device (`engine::ublk`) is a client without a socket or a session.

pub(crate) mod parking;

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use shimai_io::buffer::BufferPool;
use shimai_io::descriptor::Descriptor;
use shimai_io::descriptor_limit::percent_in_use;
use shimai_io::ring::{Completion, Outcome, Ring, RingError};
use shimai_io::tcp::{self, StreamOptions};
use shimai_io::{listeners, unix};
use shimai_model::ids::RequestId;
use shimai_model::time::{Instant, earlier};
use shimai_model::units::SECTOR_BYTES;
use shimai_nbd::ExportLookup;
use shimai_nbd::session::{CommandKind, Output, Reply};
use shimai_nbd::wire::NbdErrno;
use shimai_replica::action::RequestError;
use shimai_replica::event::{Event, RequestKind};

use super::access::{NbdTls, Origin};
use super::block_status::BlockStatusQueue;
use super::client::{NbdClient, OpenExport, request_id, request_id_of, split_request_id};
use super::clients::NbdClients;
use super::exports::Exports;
use super::listener::{CLIENT_OPTIONS, EXPORT_CLIENT_OPTIONS, NbdListener};
use super::registry::ClientRegistry;
use super::translation::{Dispatch, errno, translate};
use super::unaligned::WriteSerializer;
use super::zeroing::ZeroingQueue;
use crate::handle::EngineError;
use crate::liveness::Liveness;
use crate::shared_port::Negotiated;
use crate::specification::{NbdLimits, NbdListen};
use crate::stream::{ReceiveEnd, Stream};
use crate::ublk::{UblkMessage, UblkQueues, UblkRefusal};

/// The percentage of the process's file descriptors in use at which new clients are rejected. The rest is reserved for
/// the admin socket, peers, disks and handlers.
pub(crate) const RESERVED_PERCENT: u64 = 75;

/// The percentage of file descriptors in use at which a resource keeps only [`NEGOTIATING_MAX`] negotiating clients. That
/// leaves room, across all resources, for active clients.
const SCARCE_PERCENT: u64 = 50;

/// The number of negotiating clients kept when descriptors are scarce. It is enough for a program that opens several
/// connections at once.
const NEGOTIATING_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct NbdServer {
    pool: BufferPool,
    listeners: Vec<NbdListener>,
    /// The daemon's port for all resources. Its clients arrive through [`Self::adopt_client`].
    pub(crate) shared_port: Option<SocketAddr>,
    pub(crate) registry: Arc<ClientRegistry>,
    liveness: Arc<Liveness>,
    tls: Option<NbdTls>,
    is_accepting: bool,
    /// Whether the clients wait for a restart of the resource, and new connections stay in the backlog.
    is_holding: bool,
    next_client: u64,
    clients: NbdClients,
    ublk: UblkQueues,
    /// The number of clients that have each export open.
    open_counts: BTreeMap<OpenExport, u32>,
    pub(crate) zeroing: ZeroingQueue,
    /// The serialization of sub-sector writes, by volume.
    serializers: BTreeMap<usize, WriteSerializer>,
    pub(crate) status: BlockStatusQueue,
    /// Commands for a volume's checkpoint image, which the event loop forwards.
    pub(crate) image_commands: Vec<(usize, RequestId, CommandKind)>,
    /// Commands for a snapshot, by its id, which the event loop forwards.
    pub(crate) snapshot_commands: Vec<(u64, RequestId, CommandKind)>,
    /// An empty vector, kept to reuse its allocation.
    pieces: Vec<Bytes>,
    outputs: Vec<Output>,
}

impl Drop for NbdServer {
    fn drop(&mut self) {
        // Parked clients stay registered.
        self.clients.mark_all_for_service(|_| true).for_each(|client| client.unregister(&self.registry));
        (0..self.ublk.opener_count()).for_each(|_| self.registry.count_device(-1));
    }
}

impl NbdServer {
    /// Creates the server and opens its listeners. A socket in `passed` is used instead of opening one with the same
    /// address.
    pub(crate) fn new(
        listen_addresses: &[NbdListen],
        passed: &[Descriptor],
        limits: NbdLimits,
        tls: Option<NbdTls>,
        pool: BufferPool,
    ) -> Result<Self, EngineError> {
        Ok(Self {
            pool,
            listeners: NbdListener::open_all(listen_addresses, passed)?,
            shared_port: None,
            registry: Arc::default(),
            liveness: Arc::default(),
            tls,
            is_accepting: true,
            is_holding: false,
            next_client: 0,
            clients: NbdClients::new(limits),
            ublk: UblkQueues::default(),
            open_counts: BTreeMap::new(),
            zeroing: ZeroingQueue::default(),
            serializers: BTreeMap::new(),
            status: BlockStatusQueue::default(),
            image_commands: Vec::new(),
            snapshot_commands: Vec::new(),
            pieces: Vec::new(),
            outputs: Vec::new(),
        })
    }

    /// Returns the NBD URIs of an export, one per listener. `own` replaces a wildcard listen address.
    pub(crate) fn uris(&self, export: &str, own: Option<IpAddr>) -> impl Iterator<Item = String> {
        let requires_tls = self.tls.as_ref().is_some_and(|tls| tls.is_required);
        let listen_addresses = self.listeners.iter().map(|listener| listener.listen_address.clone());
        listen_addresses
            .chain(self.shared_port.map(NbdListen::Tcp))
            .map(move |listen_address| listen_address.uri(export, own, requires_tls))
    }

    /// Submits an accept on each listener that has none. While an evicted client still holds its descriptor, new
    /// connections wait in the backlog. Accepting a burst at once would exhaust the slots, and reject legitimate
    /// clients too.
    fn listen(&mut self, ring: &mut Ring) {
        if self.is_holding {
            return self.listeners.iter_mut().for_each(|listener| listener.cancel_accept(ring));
        }
        if self.listeners.iter().all(|listener| listener.is_waiting)
            || self.clients.iter().any(|client| client.is_evicted)
        {
            return;
        }
        for (number, listener) in self.listeners.iter_mut().enumerate().filter(|(_, listener)| !listener.is_waiting) {
            listener.accept(number as u64, false, ring);
        }
    }

    pub(crate) fn on_accepted(&mut self, number: u64, completion: Completion, now: Instant, ring: &mut Ring) {
        let listener = usize::try_from(number).ok().and_then(|number| self.listeners.get_mut(number));
        let Some(listener) = listener else { return };
        listener.on_completed();
        let socket = match completion.result {
            Ok(Outcome::Accepted(socket)) if self.is_accepting => socket,
            Ok(_) | Err(RingError::Cancelled { .. }) => return,
            Err(error) => {
                listener.accept(number, true, ring);
                return tracing::warn!(%error, "a client's connection was not accepted");
            }
        };
        let tls = self.tls.clone().filter(|_| !matches!(listener.listen_address, NbdListen::Unix(_)));
        let host = match listener.listen_address {
            NbdListen::Unix(_) => {
                unix::enlarge_send_buffer(&socket);
                None
            }
            NbdListen::Vsock(_) => listeners::vsock_peer(&socket).map(|context| format!("context {context}")),
            NbdListen::Tcp(_) => Some(prepare_tcp(&socket, &CLIENT_OPTIONS)),
        };
        if let Some(mut client) = self.admit(socket, host, tls, now, ring) {
            client.send_greeting();
            self.insert(client);
        }
    }

    /// Takes a client of the shared port that is about to open one of this resource's exports.
    pub(crate) fn adopt_client(
        &mut self,
        socket: OwnedFd,
        negotiated: Negotiated,
        exports: &Exports<'_>,
        ring: &mut Ring,
    ) {
        if !self.is_accepting {
            return;
        }
        let options = if negotiated.origin == Origin::ExportPort { &EXPORT_CLIENT_OPTIONS } else { &CLIENT_OPTIONS };
        let sender = prepare_tcp(&socket, options);
        let host = Some(negotiated.peer.as_ref().map_or(sender, |peer| peer.client.ip().to_string()));
        if let Some(mut client) = self.admit(socket, host, self.tls.clone(), exports.now, ring) {
            client.resume(negotiated, &self.clients.limits, exports);
            self.insert(client);
        }
    }

    /// Takes the connection of a forwarded attachment. The rules for network clients do not apply to it.
    pub(crate) fn adopt_forwarded(&mut self, forwarded: crate::ForwardedClient, now: Instant, ring: &mut Ring) {
        if self.is_accepting
            && let Some(mut client) = self.admit(forwarded.socket, None, None, now, ring)
        {
            client.admission = Some(forwarded.admission);
            if let Some(connection) = forwarded.tls {
                client.stream.start_tls(connection.into());
            }
            client.send_greeting();
            self.clients.insert(client);
        }
    }

    /// Serves or closes a ublk device. It is refused whenever an NBD client of its export would be.
    pub(crate) fn on_ublk(
        &mut self,
        message: UblkMessage,
        exports: &Exports<'_>,
        events: &mut VecDeque<Event>,
        ring: &mut Ring,
    ) {
        let attachment = match message {
            UblkMessage::Close(token) => return self.ublk.close(Some(token), "it was detached"),
            UblkMessage::Serve(attachment) => *attachment,
        };
        let refusal = exports
            .find(&attachment.export)
            .and_then(|export| export.refusal)
            .map(|reason| UblkRefusal::Export { reason })
            .or_else(|| {
                let is_demoted = exports.resource.promotion_id() != attachment.promotion_id;
                is_demoted.then_some(UblkRefusal::Demoted)
            });
        match (exports.resolve(&attachment.export), refusal) {
            (open @ Some(OpenExport::Volume(volume)), None) if self.is_accepting => {
                self.next_client += 1;
                if self.ublk.insert(self.next_client, volume, attachment, ring) {
                    self.registry.count_device(1);
                    events.extend(update_open_count(&mut self.open_counts, open, 1));
                }
            }
            (_, refusal) => (attachment.on_ready)(Err(refusal.unwrap_or(UblkRefusal::NotServed))),
        }
    }

    /// Appends the new requests of the ublk devices to `events`.
    pub(crate) fn receive_from_ublk(&mut self, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let Self { ublk, pool, zeroing, serializers, .. } = self;
        ublk.receive(ring, pool, |request| {
            if let Some((request, unaligned)) = zeroing.submit(request, None) {
                serializers.entry(request.volume).or_default().submit(request, unaligned, events);
            }
        });
    }

    /// A new client, if the limits allow one.
    fn admit(
        &mut self,
        socket: OwnedFd,
        host: Option<String>,
        tls: Option<NbdTls>,
        now: Instant,
        ring: &mut Ring,
    ) -> Option<NbdClient> {
        let half = self.clients.limits.clients.div_ceil(2);
        if host.is_some() && self.clients.iter().filter(|client| client.host == host).count() >= half {
            tracing::warn!(host, "rejected a client: its host already has {half} connections");
            return None;
        }
        if !self.evict_if_needed(percent_in_use(&socket), now, ring) {
            tracing::warn!(clients = self.clients.iter().len(), "rejected a client");
            return None;
        }
        self.next_client += 1;
        let socket = socket.into();
        self.liveness.add_socket(&socket);
        Some(NbdClient::new(self.next_client, socket, host, tls, &self.pool, &self.clients.limits, now))
    }

    /// Lets another thread shut down the server's own listeners and all future connections.
    pub(crate) fn share_sockets(&mut self, liveness: Arc<Liveness>) {
        self.listeners.iter().filter(|it| !it.is_inherited).for_each(|it| liveness.add_socket(&it.socket));
        self.liveness = liveness;
    }

    /// Returns whether another client can be admitted. If there are too many, it evicts those that have been
    /// negotiating longest, so that silent connections cannot lock out active ones.
    fn evict_if_needed(&mut self, percent_in_use: u64, now: Instant, ring: &mut Ring) -> bool {
        if percent_in_use >= RESERVED_PERCENT {
            return false;
        }
        let is_full = self.clients.iter().len() >= self.clients.limits.clients;
        let negotiating_max =
            if percent_in_use < SCARCE_PERCENT { self.clients.limits.clients } else { NEGOTIATING_MAX };
        let negotiating = self.clients.iter().filter(|client| client.is_negotiating()).count();
        let surplus = (negotiating + 1).saturating_sub(negotiating_max).max(usize::from(is_full));
        for oldest in self.clients.mark_all_for_service(NbdClient::is_negotiating).take(surplus) {
            oldest.is_evicted = true;
            oldest.abort("it opened no export, and other clients are waiting for a connection slot", now, ring);
        }
        !is_full || negotiating > 0
    }

    /// Handles a client's completed receive. `take` feeds the received data to the client's stream.
    pub(crate) fn on_received(
        &mut self,
        id: u64,
        take: impl FnOnce(&mut Stream, &mut Vec<Bytes>) -> Result<(), ReceiveEnd>,
        now: Instant,
        ring: &mut Ring,
    ) {
        let Some(client) = self.clients.mark_for_service(id) else { return };
        let result = take(&mut client.stream, &mut self.pieces);
        client.on_received(self.pieces.drain(..), result, now, ring);
        if client.is_gone() {
            client.unregister(&self.registry);
        }
    }

    pub(crate) fn on_sent(&mut self, id: u64, completion: &Completion, now: Instant, ring: &mut Ring) {
        let Some(client) = self.clients.mark_for_service(id) else { return };
        (client.active_at, client.holds_memory_since) = (now, None);
        if let Err(reason) = client.stream.on_sent(completion) {
            client.on_socket_error(&reason.to_string(), now, ring);
        }
    }

    /// Whether a client may have input for `step`.
    #[inline]
    pub(crate) fn needs_step(&self) -> bool {
        self.clients.has_work()
    }

    /// Parses the clients' input, and appends the resulting requests to `events`.
    pub(crate) fn step(&mut self, exports: &Exports<'_>, events: &mut VecDeque<Event>, ring: &mut Ring) {
        let Self {
            clients, open_counts, zeroing, serializers, status, image_commands, snapshot_commands, outputs, ..
        } = self;
        let mut successors = Vec::new();
        let mut exclusive = None;
        let mut unconfirmed = Vec::new();
        clients.step(|client| {
            client.step(exports, outputs);
            for output in outputs.drain(..) {
                match output {
                    Output::Send(bytes) => client.send(bytes),
                    Output::StartTls => client.start_tls(),
                    Output::Close(reason) => client.close(&reason),
                    Output::Opened(export) => {
                        client.open = exports.resolve(&export.name);
                        events.extend(update_open_count(open_counts, client.open, 1));
                        if client.register(&export, exports.registry) {
                            exclusive = Some(client.id);
                        }
                        // Its handshake may have begun before the certificates were reloaded.
                        if let Some(reason) = client.lost_permission(exports.registry) {
                            client.revoke(reason, exports.now, ring);
                        }
                    }
                    Output::Command(mut command) => {
                        if let Some(reason) = client.write_refusal(&command.kind, exports) {
                            client.queue_reply(command.slot, Reply::Error(NbdErrno::EPERM, reason.into()));
                            continue;
                        }
                        client.clip_read(&mut command, exports);
                        if !matches!(command.kind, CommandKind::Disconnect)
                            && !std::mem::replace(&mut client.has_sent_command, true)
                        {
                            let name = client.name().filter(|_| client.export_peer.is_none());
                            successors.push((client.id, client.open, name.map(str::to_owned)));
                        }
                        let id = request_id(client.id, &command);
                        let slot = command.slot;
                        match translate(
                            id,
                            client.open.expect("a client that sends commands has an open export"),
                            command.kind,
                            exports,
                            ring,
                        ) {
                            Dispatch::Request(request, unaligned) => {
                                if client.confirms_reads && matches!(request.kind, RequestKind::Read(_)) {
                                    unconfirmed.push(id);
                                }
                                if let Some((request, unaligned)) = zeroing.submit(request, unaligned) {
                                    serializers.entry(request.volume).or_default().submit(request, unaligned, events);
                                }
                            }
                            Dispatch::UndoRead(volume, range) => {
                                events.push_back(Event::UndoRead { id, volume, range })
                            }
                            Dispatch::Image(volume, command) => image_commands.push((volume, id, command)),
                            Dispatch::Snapshot(snapshot, command) => snapshot_commands.push((snapshot, id, command)),
                            Dispatch::BlockStatus(pending) if client.confirms_reads => {
                                let read = status.await_confirmation(request_id_of(client.id, slot, true), pending);
                                unconfirmed.push(read.id);
                                events.push_back(Event::Request(read));
                            }
                            Dispatch::BlockStatus(pending) => status.enqueue(pending),
                            Dispatch::Reply(reply) => client.reply(slot, reply),
                        }
                    }
                }
            }
        });
        if !unconfirmed.is_empty() {
            events.push_front(Event::ConfirmReads(unconfirmed));
        }
        if let Some(id) = exclusive {
            for other in
                clients.mark_all_for_service(|it| it.id != id && matches!(it.open, Some(OpenExport::Volume(_))))
            {
                other.abort("the volume is being restored", exports.now, ring);
            }
        }
        // Close a reconnected client's earlier connections before sending any reply. Their requests then stay ahead of
        // everything that the client sends after a reply.
        for (id, open, name) in successors {
            let replaced = exports.registry.replaced_by(id);
            let is_same = |it: &NbdClient| match it.export_peer {
                Some(_) => replaced.contains(&it.id),
                None => it.open == open && name.is_some() && it.name() == name.as_deref(),
            };
            for earlier in clients.mark_all_for_service(|it| it.id < id && is_same(it)) {
                earlier.abort("it has reconnected on another connection", exports.now, ring);
            }
        }
    }

    /// Advances the `BLOCK_STATUS` queries. Returns whether a reply was queued.
    pub(crate) fn advance_block_status(&mut self, exports: &Exports<'_>, ring: &mut Ring) -> bool {
        self.status.advance(exports, ring).map(|(id, reply)| self.send_reply(id, reply)).is_some()
    }

    /// Sends the reply to a command that did not go to the replica.
    pub(crate) fn send_reply(&mut self, id: RequestId, reply: Reply) {
        let (client, slot, _) = split_request_id(id);
        if self.ublk.volume_of(client).is_some() {
            // Every request of a device is for the replica, so this one was abandoned.
            return self.ublk.complete(id, None);
        }
        self.clients.mark_for_service(client).expect("a client is kept until its requests complete").reply(slot, reply);
    }

    /// Handles the replica's result for a request. Replies to the client, or appends the follow-up request to `events`.
    pub(crate) fn on_replica_reply(
        &mut self,
        id: RequestId,
        mut result: Result<Vec<Bytes>, RequestError>,
        events: &mut VecDeque<Event>,
    ) {
        let (client, slot, is_read) = split_request_id(id);
        if let Some(volume) = self.ublk.volume_of(client) {
            let outcome = self.serializers.entry(volume).or_default().on_reply(id, is_read, result, events);
            if let Some(result) = outcome.filter(|result| !self.zeroing.finish(id, result.is_ok())) {
                self.ublk.complete(id, result.ok());
            }
            return self.continue_zeroing(events);
        }
        let Some(client) = self.clients.mark_for_service(client) else { return };
        if client.confirms_reads && self.status.on_confirmation(id, result.is_ok()) {
            return;
        }
        if let Some(OpenExport::Volume(volume)) = client.open {
            let Some(outcome) = self.serializers.entry(volume).or_default().on_reply(id, is_read, result, events)
            else {
                return;
            };
            result = outcome;
        }
        if !self.zeroing.finish(id, result.is_ok()) {
            let reply = match result {
                Ok(pieces) if is_read => Reply::Data(pieces),
                Ok(_) => Reply::Done,
                // The forwarder waits for a Primary that has data.
                Err(error @ RequestError::NoData) if client.admission.is_some() => {
                    Reply::Error(NbdErrno::ESHUTDOWN, error.to_string())
                }
                Err(error) => Reply::Error(errno(error), error.to_string()),
            };
            client.reply(slot, reply);
        }
        self.continue_zeroing(events);
    }

    /// Starts the waiting segments of trims and write-zeroes for which there is room.
    fn continue_zeroing(&mut self, events: &mut VecDeque<Event>) {
        while let Some((request, unaligned)) = self.zeroing.start_next() {
            let (client, ..) = split_request_id(request.id);
            if self.ublk.is_serving(client)
                || self.clients.mark_for_service(client).is_some_and(|client| client.needs_pending_work())
            {
                self.serializers.entry(request.volume).or_default().submit(request, unaligned, events);
            } else {
                // The client may have reconnected, and be writing to the range that is still to be zeroed.
                self.zeroing.finish(request.id, false);
                let error = RequestError::GoingDown;
                self.send_reply(request.id, Reply::Error(errno(error), error.to_string()));
            }
        }
    }

    /// Holds or releases a volume's requests other than reads.
    pub(crate) fn set_writes_paused(&mut self, volume: usize, is_paused: bool, events: &mut VecDeque<Event>) {
        self.serializers.entry(volume).or_default().set_paused(is_paused, events);
    }

    pub(crate) fn has_writes_in_flight(&self) -> bool {
        self.serializers.values().any(WriteSerializer::has_writes_in_flight)
    }

    /// Closes all clients that have a live volume open.
    pub(crate) fn close_volume_clients(&mut self, reason: &str) {
        self.ublk.close(None, reason);
        let held = self.serializers.values_mut().flat_map(WriteSerializer::abandon);
        for id in held.chain(self.zeroing.abandon()).collect::<Vec<_>>() {
            self.zeroing.finish(id, false);
            self.send_reply(id, Reply::Error(errno(RequestError::NotPrimary), reason.to_owned()));
        }
        for client in self.clients.mark_all_for_service(|client| matches!(client.open, Some(OpenExport::Volume(_)))) {
            client.close_for(reason);
        }
    }

    /// Disconnects the TCP clients of live volumes without any further reply, so that they resend their requests. The requests
    /// that wait in the replica stay ahead of those of a later connection.
    pub(crate) fn abort_tcp_clients(&mut self, reason: &str, now: Instant, ring: &mut Ring) {
        let is_selected = |client: &NbdClient| {
            let is_tcp = client.host.as_ref().is_some_and(|host| host.parse::<IpAddr>().is_ok());
            is_tcp && client.stream.is_open() && matches!(client.open, Some(OpenExport::Volume(_)))
        };
        for client in self.clients.mark_all_for_service(is_selected) {
            client.abort(reason, now, ring);
        }
    }

    /// Disconnects the clients that have lost their export or their permission on a general port, without any further reply.
    pub(crate) fn close_revoked(&mut self, now: Instant, ring: &mut Ring) {
        let revoked = self.registry.revoked_connections();
        for client in self.clients.mark_all_for_service(|client| revoked.contains(&client.id)) {
            client.revoke("its export has been removed or made read-only", now, ring);
        }
        for client in self.clients.mark_all_for_service(|client| client.host.is_some()) {
            if let Some(reason) = client.lost_permission(&self.registry) {
                client.revoke(reason, now, ring);
            }
        }
    }

    /// Lets the clients whose option waits for a decision about its export ask again.
    pub(crate) fn resume_negotiations(&mut self) {
        self.clients.mark_all_for_service(NbdClient::is_negotiating).for_each(NbdClient::parse_again);
    }

    /// Disconnects the clients of resizable exports whose volume has grown, so that they learn its size.
    pub(crate) fn close_outgrown(&mut self, sectors: impl Fn(usize) -> u64, now: Instant, ring: &mut Ring) {
        let is_outgrown = |client: &NbdClient| match (client.open, client.known_bytes) {
            (Some(OpenExport::Volume(volume)), Some(bytes)) => bytes < sectors(volume) * SECTOR_BYTES,
            _ => false,
        };
        for client in self.clients.mark_all_for_service(is_outgrown) {
            client.known_bytes = None;
            client.abort("the volume has grown", now, ring);
        }
    }

    /// Closes all clients that have this export open.
    pub(crate) fn close_export(&mut self, export: OpenExport, reason: &str) {
        for client in self.clients.mark_all_for_service(|client| client.open == Some(export)) {
            client.close_for(reason);
        }
    }

    /// Closes all clients that have a checkpoint image open.
    pub(crate) fn close_images(&mut self, reason: &str) {
        for client in self.clients.mark_all_for_service(|client| matches!(client.open, Some(OpenExport::Image(_)))) {
            client.close_for(reason);
        }
    }

    /// Closes all clients, and stops accepting new ones.
    pub(crate) fn close_all(&mut self, reason: &str) {
        self.is_accepting = false;
        self.ublk.close(None, reason);
        for client in self.clients.mark_all_for_service(|_| true) {
            client.close_for(reason);
        }
    }

    /// Like `close_all`, but at once and without any further reply.
    pub(crate) fn abort_all(&mut self, reason: &str, now: Instant, ring: &mut Ring) {
        self.is_accepting = false;
        self.ublk.abandon();
        for client in self.clients.mark_all_for_service(|_| true) {
            client.abort(reason, now, ring);
        }
    }

    /// Resumes accepting clients.
    pub(crate) fn reopen(&mut self) {
        self.is_accepting = true;
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.clients.iter().len() == 0 && self.ublk.is_idle()
    }

    pub(crate) fn has_volume_clients(&self) -> bool {
        self.open_counts.keys().any(|open| matches!(open, OpenExport::Volume(_)))
    }

    pub(crate) fn is_open(&self, export: OpenExport) -> bool {
        self.open_counts.contains_key(&export)
    }

    pub(crate) fn has_image_readers(&self) -> bool {
        self.open_counts.keys().any(|open| matches!(open, OpenExport::Image(_)))
    }

    /// Starts accepts, sends and receives, and removes the clients that have finished.
    pub(crate) fn pump(&mut self, now: Instant, ring: &mut Ring, events: &mut VecDeque<Event>) {
        for mut gone in self.clients.pump(now, ring) {
            gone.unregister(&self.registry);
            events.extend(update_open_count(&mut self.open_counts, gone.open, -1));
        }
        let Self { ublk, open_counts, registry, .. } = self;
        ublk.pump(ring, |volume| {
            registry.count_device(-1);
            events.extend(update_open_count(open_counts, Some(OpenExport::Volume(volume)), -1));
        });
        self.listen(ring);
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        earlier(self.clients.next_deadline(), self.status.next_deadline())
    }
}

/// Sets the options of a TCP client's socket, and returns the client's host.
fn prepare_tcp(socket: &OwnedFd, options: &StreamOptions) -> String {
    if let Err(error) = tcp::configure(socket, options) {
        tracing::warn!(%error, "cannot enable keepalive, so a dead client may not be detected");
    }
    // A socket that has been reset has no address, but its buffered requests are still those of a network client.
    tcp::peer_address(socket).map_or_else(|_| "unknown".to_owned(), |address| address.ip().to_canonical().to_string())
}

/// Updates the open count when a client opens an export or leaves. For a live volume, returns the event that tells the
/// replica the new count.
fn update_open_count(all: &mut BTreeMap<OpenExport, u32>, open: Option<OpenExport>, change: i32) -> Option<Event> {
    let open = open?;
    let open_counts =
        all.remove(&open).unwrap_or(0).checked_add_signed(change).expect("a client is counted before it is removed");
    all.extend((open_counts > 0).then_some((open, open_counts)));
    if let OpenExport::Volume(volume) = open { Some(Event::Openers { volume, openers: open_counts }) } else { None }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shimai_io::clock;
    use shimai_io::ring::Operation;

    use super::*;
    use crate::tag::Tag;

    #[test]
    fn negotiating_clients_are_evicted_when_descriptors_are_scarce() {
        let mut server = NbdServer::new(&[], &[], NbdLimits::DEFAULT, None, BufferPool::new()).unwrap();
        let now = clock::now();
        let mut ring = Ring::new(64).unwrap();
        for id in 1..=40 {
            let socket = unix::pair().unwrap().0.into();
            server.clients.insert(NbdClient::new(id, socket, None, None, &server.pool, &server.clients.limits, now));
        }
        let mut left = |percent_in_use| {
            let may_come = server.evict_if_needed(percent_in_use, now, &mut ring);
            (may_come, server.clients.iter().filter(|client| client.is_negotiating()).map(|client| client.id).min())
        };
        assert_eq!(left(SCARCE_PERCENT - 1), (true, Some(1)));
        assert_eq!(left(SCARCE_PERCENT), (true, Some(26)), "one more client reaches the limit");
        assert_eq!(left(RESERVED_PERCENT), (false, Some(26)));
    }

    #[test]
    fn an_accept_that_found_no_room_in_the_ring_is_begun_later() {
        let directory = tempfile::tempdir().unwrap();
        let listen_address = directory.path().join("nbd");
        let mut server = NbdServer::new(
            &[NbdListen::Unix(listen_address.clone())],
            &[],
            NbdLimits::DEFAULT,
            None,
            BufferPool::new(),
        )
        .unwrap();
        let mut ring = Ring::new(64).unwrap();
        let mut events = VecDeque::new();
        let mut completions = Vec::new();
        while !ring.is_full() {
            ring.push(Operation::Timeout { after: Duration::ZERO }).unwrap();
        }
        server.pump(clock::now(), &mut ring, &mut events);
        assert!(!server.listeners[0].is_waiting);
        let _client = std::os::unix::net::UnixStream::connect(&listen_address).unwrap();
        while server.is_idle() {
            ring.submit_and_wait(Some(Duration::from_secs(1))).unwrap();
            ring.completions(&mut completions);
            for completion in completions.drain(..) {
                if let Tag::NbdAccept(number) = Tag::decode(completion.tag) {
                    server.on_accepted(number, completion, clock::now(), &mut ring);
                }
            }
            server.pump(clock::now(), &mut ring, &mut events);
        }
    }
}
