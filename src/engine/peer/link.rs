//! The sockets between this node and its peers: connecting, sending, receiving and closing.
//!
//! Each local address has one listener (`listener`). An incoming connection is identified by its source address
//! and its listener, and is closed unread if that address is not a peer's. The replica interprets the bytes, and determines which socket
//! carries which stream. `dial` opens the outgoing sockets, and `moves` takes a link to another network path.
//!
//! Invariants: socket ids are never reused. After the replica closes a socket, it receives no more events for it. If a
//! socket ends for another reason, the replica is notified exactly once. With TLS, the replica learns of a socket only
//! after the other end has presented a certificate for the peer's name. A member's certificate must be in the member list too.

mod dial;
pub(crate) mod encryption;
mod moves;

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustls::pki_types::ServerName;
use rustls::server::danger::ClientCertVerifier;
use shimai_control::status::PeerStatus;
use shimai_io::buffer::BufferPool;
use shimai_io::descriptor::Descriptor;
use shimai_io::ring::{Completion, Ring, RingError};
use shimai_io::tcp::{self, SocketError};
use shimai_model::ids::SocketId;
use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;
use shimai_replica::action::Closing;
use shimai_replica::event::Event;
use tokio::sync::watch;

use self::dial::{Connecting, Dial};
use self::encryption::{MemberLinks, NewSession};
use self::moves::PeerPaths;
use super::listener::PeerListener;
use super::paths::{NetworkPath, NetworkPaths};
use crate::framing::Framing;
use crate::inbox::{Inbox, Plaintext};
use crate::nbd::registry::ClientRegistry;
use crate::specification::{LOCK_TIMEOUT, LinkTls, PeerAddresses};
use crate::stream::{ReceiveEnd, Stream};
use crate::tag::Tag;
use crate::tls_session::{TlsSession, fingerprint};

/// The maximum number of peer sockets. A connection has two, and briefly a few more when attempts cross or fail.
/// The limit applies to each peer.
const SOCKETS_MAX: usize = 64;

/// The timeout for a TLS handshake, the same as between cluster members.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

const FORMER_MEMBER: &str = "TLS: its certificate does not belong to a current member of the cluster";
const REVOKED: &str = "TLS: its certificate has been revoked";

#[derive(Debug)]
pub(crate) struct PeerLinks {
    pool: BufferPool,
    peers: Vec<PeerAddresses>,
    pub(crate) tls: Option<watch::Receiver<LinkTls>>,
    /// The source of the member list, if the link uses the members' certificates.
    pub(crate) members: Option<Arc<ClientRegistry>>,
    pub(crate) member_links: Option<MemberLinks>,
    /// Whether the cluster's grants control the resource, so that its peers run shimai.
    pub(crate) is_managed: bool,
    /// The source of the revocations, once the certificates of `--link-tls-certificates` have been reloaded.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    /// The connect timeout for each peer.
    connect_timeouts: Vec<Duration>,
    listeners: BTreeMap<u64, PeerListener>,
    /// The addresses that each peer may dial.
    listen_addresses: Vec<(usize, SocketAddr)>,
    /// Whether a configured address may be missing, or its port in use, at the start.
    pub(crate) awaits_addresses: bool,
    network: NetworkPaths,
    /// The same by peer, and when to decide next whether a link moves.
    paths: Vec<PeerPaths>,
    decide_at: Option<Instant>,
    next_socket: u64,
    /// The dials that wait for their turn, and when they next look for expired turns.
    queued_dials: Vec<Dial>,
    turn_check_at: Instant,
    dials: BTreeMap<u64, Connecting>,
    sockets: BTreeMap<u64, PeerSocket>,
    /// Why the last incoming connection was closed before the machine heard of it.
    rejection: Option<String>,
    /// An empty vector, kept to reuse its allocation.
    pieces: Vec<Bytes>,
}

/// The IP addresses at the two ends of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Route {
    own: IpAddr,
    peer: IpAddr,
}

impl Route {
    /// Whether this end is still an address of the node. A dial or a handshake can outlast a change of the addresses.
    fn begins_at(self, listen_addresses: &[(usize, SocketAddr)]) -> bool {
        listen_addresses.iter().any(|(_, address)| address.ip() == self.own)
    }
}

impl From<NetworkPath> for Route {
    fn from(path: NetworkPath) -> Self {
        Self { own: path.own, peer: path.peer }
    }
}

#[derive(Debug)]
struct PeerSocket {
    peer: usize,
    route: Route,
    opened_at: Instant,
    received_at: Instant,
    stream: Stream,
    is_throttled: bool,
    /// Whether the replica knows this socket and should receive its events.
    is_known: bool,
    /// The state of the peer's verification. `None` without TLS, or once the handshake is complete.
    unverified: Option<UnverifiedPeer>,
    /// The source of the member list, if that must have the peer's certificate.
    members: Option<Arc<ClientRegistry>>,
}

#[derive(Debug)]
struct UnverifiedPeer {
    origin: Origin,
    name: ServerName<'static>,
    until: Instant,
}

/// Why no connection to a peer has come about.
#[derive(Debug, thiserror::Error)]
enum ConnectError {
    #[error("there is no such peer")]
    NoPeer,
    #[error("it has no address, because it has left the cluster or another member has taken its address")]
    NoAddress,
    #[error("this node's address has changed meanwhile")]
    FormerAddress,
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error(transparent)]
    Ring(#[from] RingError),
    #[error("TLS: {error}")]
    Tls { error: Box<dyn std::error::Error> },
    #[error("{}; check that the peer also has `tls yes` and a certificate for its name", .0.reason)]
    Handshake(FailedSocket),
}

/// Whether a socket was dialled, or accepted from the peer with this index.
#[derive(Debug)]
enum Origin {
    Dialled(Dial),
    Accepted(usize),
}

impl Origin {
    fn peer(&self) -> usize {
        let (Self::Dialled(Dial { peer, .. }) | Self::Accepted(peer)) = self;
        *peer
    }

    fn dial(&self) -> Option<&Dial> {
        if let Self::Dialled(dial) = self { Some(dial) } else { None }
    }
}

impl PeerLinks {
    /// Binds the local addresses, but does not listen on them yet.
    pub(crate) fn new(
        peers: &[PeerAddresses],
        tls: Option<watch::Receiver<LinkTls>>,
        connect_timeouts: Vec<Duration>,
        awaits_addresses: bool,
        pool: BufferPool,
    ) -> Result<Self, SocketError> {
        let listeners = BTreeMap::new();
        let dials = BTreeMap::new();
        let sockets = BTreeMap::new();
        let mut links = Self {
            pool,
            peers: Vec::new(),
            tls,
            members: None,
            member_links: None,
            is_managed: false,
            connect_timeouts,
            verifier: None,
            listeners,
            listen_addresses: Vec::new(),
            awaits_addresses,
            network: NetworkPaths::default(),
            paths: Vec::new(),
            decide_at: None,
            next_socket: 0,
            queued_dials: Vec::new(),
            turn_check_at: Instant::default(),
            dials,
            sockets,
            rejection: None,
            pieces: Vec::new(),
        };
        // Wait for the ports, because a killed daemon's ring holds them until its last operation completes.
        links.apply_addresses(peers, LOCK_TIMEOUT, awaits_addresses)?;
        Ok(links)
    }

    /// Sets the addresses and socket options for future connections. If a local address cannot be bound, nothing
    /// changes.
    pub(crate) fn set_addresses(&mut self, peers: &[PeerAddresses]) -> Result<(), SocketError> {
        self.apply_addresses(peers, Duration::ZERO, false)
    }

    /// Sets the connect timeout for each peer.
    pub(crate) fn set_connect_timeouts(&mut self, timeouts: Vec<Duration>) {
        self.connect_timeouts = timeouts;
    }

    /// With `may_be_in_use`, a port that stays in use is bound later. The replica still dials its peers meanwhile.
    fn apply_addresses(
        &mut self,
        peers: &[PeerAddresses],
        timeout: Duration,
        may_be_in_use: bool,
    ) -> Result<(), SocketError> {
        let mut new: BTreeMap<u64, PeerListener> = BTreeMap::new();
        for peer in peers {
            if self.listeners.values().chain(new.values()).all(|listener| listener.address != peer.mine) {
                let number = self.take_id();
                let mut listener = PeerListener::new(peer.mine, peer.stream, number);
                match listener.bind(timeout, self.awaits_addresses) {
                    Err(error) if may_be_in_use && error.is_in_use() => {}
                    result => result?,
                }
                new.insert(number, listener);
            }
        }
        self.listeners.extend(new);
        self.peers = peers.to_vec();
        self.assign_paths();
        Ok(())
    }

    /// Keeps exactly one listener for each address that a peer may dial.
    fn update_listeners(&mut self) {
        self.listen_addresses.clear();
        for (peer, (addresses, paths)) in self.peers.iter().zip(&self.paths).enumerate() {
            let others =
                self.network.own.iter().filter(|ip| !paths.choice.paths.is_empty() && **ip != addresses.mine.ip());
            let all = others.map(|ip| SocketAddr::new(*ip, addresses.mine.port())).chain([addresses.mine]);
            self.listen_addresses.extend(all.map(|address| (peer, address)));
        }
        self.listeners.retain(|_, listener| {
            let user = self.listen_addresses.iter().find(|(_, address)| *address == listener.address);
            match user {
                Some((peer, _)) => listener.set_buffer_sizes(&self.peers[*peer].stream),
                None => listener.close(),
            }
            user.is_some()
        });
        for (peer, address) in self.listen_addresses.clone() {
            if self.listeners.values().all(|listener| listener.address != address) {
                let number = self.take_id();
                self.listeners.insert(number, PeerListener::new(address, self.peers[peer].stream, number));
            }
        }
    }

    /// Listens on the addresses where a peer is expected, and stops listening on the others.
    pub(crate) fn listen(&mut self, is_expected: impl Fn(usize) -> bool, now: Instant, ring: &mut Ring) {
        for listener in self.listeners.values_mut() {
            let mut users = self.listen_addresses.iter().filter(|(_, address)| *address == listener.address);
            listener.set_listening(users.any(|(peer, _)| is_expected(*peer)), now, ring);
        }
    }

    pub(crate) fn on_accepted(
        &mut self,
        number: u64,
        completion: Completion,
        is_expected: impl Fn(usize) -> bool,
        now: Instant,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        let Some(listener) = self.listeners.get_mut(&number) else { return };
        let local = listener.address;
        if let Some(connection) = listener.on_accepted(completion, ring) {
            self.adopt(connection, local, is_expected, now, ring, events);
        }
    }

    fn adopt(
        &mut self,
        connection: OwnedFd,
        local: SocketAddr,
        is_expected: impl Fn(usize) -> bool,
        now: Instant,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        let Ok(address) = tcp::peer_address(&connection) else { return };
        // Peers can share an IP address if they use different listeners, or if one of them has left the copy set.
        let candidates = (0..self.peers.len()).filter(|peer| {
            let others = self.paths[*peer].choice.paths.iter().map(|path| path.peer);
            others.chain([self.peers[*peer].peer.ip()]).any(|ip| is_same_host(ip, address.ip()))
        });
        let Some(peer) = candidates.max_by_key(|peer| (self.peers[*peer].mine == local, is_expected(*peer))) else {
            tracing::warn!(%address, "closed a connection from an unknown address");
            self.rejection = Some(format!(
                "a connection from {} was rejected: that is not the peer's configured address",
                address.ip()
            ));
            return;
        };
        if self.sockets.values().filter(|socket| socket.peer == peer).count() >= SOCKETS_MAX {
            tracing::warn!(%address, limit = SOCKETS_MAX, "a connection was closed: there are too many");
            return;
        }
        if let Err(error) = tcp::configure(&connection, &self.peers[peer].stream) {
            tracing::debug!(%error, "accepted socket");
        }
        self.rejection = None;
        let route = Route { own: local.ip(), peer: address.ip().to_canonical() };
        self.insert(connection.into(), Origin::Accepted(peer), route, now, ring, events);
    }

    fn insert(
        &mut self,
        descriptor: Descriptor,
        origin: Origin,
        route: Route,
        now: Instant,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        let id = self.take_id();
        let peer = origin.peer();
        let tls = match self.begin_tls(&origin) {
            Ok(tls) => tls,
            Err(error) => return self.reject(origin, &ConnectError::Tls { error }, ring, events),
        };
        let framing = if tls.is_none() { Framing::Link } else { Framing::Opaque };
        let mut socket = PeerSocket {
            peer,
            route,
            opened_at: now,
            received_at: now,
            stream: Stream::new(descriptor, Inbox::small(&self.pool, framing)),
            is_throttled: false,
            is_known: false,
            unverified: None,
            members: None,
        };
        let Some(NewSession { connection, name, members }) = tls else {
            self.sockets.insert(id, socket);
            return self.admit(id, &origin, now, ring, events);
        };
        socket.members = members;
        socket.stream.start_tls(connection);
        socket.stream.align_plaintext(Plaintext::new(&self.pool, Framing::Link));
        let until = now + HANDSHAKE_TIMEOUT;
        origin.dial().into_iter().flat_map(|dial| &dial.turn).for_each(|turn| turn.hold_until(until));
        self.note_answer(&origin, route, now);
        self.sockets.insert(id, PeerSocket { unverified: Some(UnverifiedPeer { origin, name, until }), ..socket });
    }

    /// Gives a verified socket to the replica.
    fn admit(&mut self, id: u64, origin: &Origin, now: Instant, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let peer = origin.peer();
        let socket = SocketId(id);
        let route = self.sockets[&id].route;
        if self.note_answer(origin, route, now) {
            self.close_for_move(peer, route, now, ring, events);
        }
        self.sockets.entry(id).and_modify(|it| (it.is_known, it.opened_at) = (true, now));
        self.note_socket_change(peer, now);
        events.push_back(match origin {
            Origin::Dialled(_) => Event::Dialled { peer, socket },
            Origin::Accepted(_) => Event::Accepted { peer, socket },
        });
    }

    /// Gives up a socket that the replica does not know.
    fn reject(&mut self, origin: Origin, reason: &ConnectError, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let is_hang_up = matches!(reason, ConnectError::Handshake(failed) if failed.is_hang_up);
        let reason = reason.to_string();
        match origin {
            // A healthy peer drops its dial when it stops. One without TLS, or that refuses a certificate, causes an error of TLS.
            Origin::Accepted(_) if is_hang_up => {
                tracing::debug!("the peer has closed a connection during its handshake")
            }
            Origin::Dialled(dial) => self.on_path_failed(dial, reason, ring, events),
            Origin::Accepted(_) => tracing::warn!(reason, "a connection from the peer's address was closed"),
        }
    }

    /// Adds to the status of an unreachable peer why it cannot connect to this node either, if that is known.
    pub(crate) fn add_listen_failure(&self, peer: &mut PeerStatus) {
        let obstacle = self.listeners.values().find_map(PeerListener::failure).or(self.rejection.as_deref());
        if let (Some(obstacle), Some(reason), ConnectionState::WfConnection) =
            (obstacle, &mut peer.reason, peer.connection)
        {
            *reason = format!("{reason}; {obstacle}");
        }
    }

    /// Whether the replica has at least one socket to a peer, and all of those use TLS.
    pub(crate) fn are_encrypted(&self, peer: usize) -> bool {
        self.sockets
            .values()
            .filter(|socket| socket.is_known && socket.peer == peer)
            .map(|socket| socket.stream.tls_session().is_some())
            .min()
            == Some(true)
    }

    fn take_id(&mut self) -> u64 {
        self.next_socket += 1;
        self.next_socket
    }

    /// The open sockets that the replica has to a peer.
    fn known_sockets(&self, peer: usize) -> impl Iterator<Item = (&u64, &PeerSocket)> {
        self.sockets.iter().filter(move |(_, socket)| socket.is_known && socket.peer == peer && socket.stream.is_open())
    }

    pub(crate) fn send(&mut self, socket: SocketId, head: Bytes, payload: Option<Bytes>) {
        let Some(socket) = self.known(socket) else { return };
        socket.stream.outbox().tail().extend_from_slice(&head);
        if let Some(payload) = payload {
            socket.stream.outbox().push(payload);
        }
    }

    pub(crate) fn throttle(&mut self, socket: SocketId, stop: bool) {
        if let Some(socket) = self.known(socket) {
            socket.is_throttled = stop;
        }
    }

    pub(crate) fn close(&mut self, socket: SocketId, how: Closing, now: Instant, ring: &mut Ring) {
        if let Some(socket) = self.sockets.get_mut(&socket.0) {
            socket.is_known = false;
            socket.stream.end(now, how, ring);
            let peer = socket.peer;
            self.note_socket_change(peer, now);
        }
    }

    /// Whether the replica should receive events for this socket. Events still queued when it closed the socket must be
    /// dropped.
    pub(crate) fn is_known(&self, socket: SocketId) -> bool {
        self.sockets.get(&socket.0).is_some_and(|socket| socket.is_known)
    }

    fn known(&mut self, socket: SocketId) -> Option<&mut PeerSocket> {
        self.sockets.get_mut(&socket.0).filter(|socket| socket.is_known && socket.stream.is_open())
    }

    /// Handles a socket's completed receive. `take` feeds the received data to its stream. Returns `FailedSocket` if the
    /// socket has failed.
    pub(crate) fn on_received(
        &mut self,
        id: u64,
        take: impl FnOnce(&mut Stream, &mut Vec<Bytes>) -> Result<(), ReceiveEnd>,
        now: Instant,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) -> Option<FailedSocket> {
        let mut state = self.sockets.get_mut(&id)?;
        let socket = SocketId(id);
        state.received_at = now;
        let received = take(&mut state.stream, &mut self.pieces);
        let is_hang_up = matches!(received, Err(ReceiveEnd::Closed | ReceiveEnd::Socket(_)));
        let mut result = received.map_err(|error| error.to_string());
        if let (Ok(()), Some(UnverifiedPeer { name, .. }), Some(tunnel)) =
            (&result, &state.unverified, state.stream.tls_session())
        {
            if let Some(reason) = distrust(state.members.as_deref(), self.verifier.as_deref(), tunnel) {
                result = Err(reason.to_owned());
            } else if !state.route.begins_at(&self.listen_addresses) {
                result = Err(ConnectError::FormerAddress.to_string());
            } else if tunnel.has_certificate_for(name) {
                let origin = state.unverified.take()?.origin;
                self.admit(id, &origin, now, ring, events);
                state = self.sockets.get_mut(&id)?;
            } else {
                result = Err(format!("TLS: its certificate is not for {}", name.to_str()));
            }
        }
        if self.pieces.is_empty() && state.is_known && result.is_ok() {
            // The inbox holds a partial payload. On a slow link, that is the only sign of progress for seconds.
            events.push_back(Event::Received { socket, bytes: Bytes::new() });
        }
        let pieces = self.pieces.drain(..).filter(|bytes| state.is_known && !bytes.is_empty());
        events.extend(pieces.map(|bytes| Event::Received { socket, bytes }));
        result.err().map(|reason| FailedSocket { socket, reason, is_hang_up })
    }

    pub(crate) fn on_sent(
        &mut self,
        id: u64,
        completion: &Completion,
        events: &mut VecDeque<Event>,
    ) -> Option<FailedSocket> {
        let PeerSocket { stream, is_known, .. } = self.sockets.get_mut(&id)?;
        let socket = SocketId(id);
        match stream.on_sent(completion) {
            Ok(total) => events.extend(is_known.then_some(Event::Sent { socket, total })),
            Err(reason) => return Some(FailedSocket { socket, reason: reason.to_string(), is_hang_up: true }),
        }
        None
    }

    /// Closes a failed socket, and notifies the replica after the socket's earlier events.
    pub(crate) fn on_failed(
        &mut self,
        failed: FailedSocket,
        now: Instant,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        let Some(socket) = self.sockets.get_mut(&failed.socket.0) else { return };
        if let Some(UnverifiedPeer { origin, .. }) = socket.unverified.take() {
            if let Origin::Accepted(_) = origin {
                self.rejection = Some(format!("an incoming connection failed: {}", failed.reason));
            }
            socket.stream.end(now, Closing::Drained, ring);
            return self.reject(origin, &ConnectError::Handshake(failed), ring, events);
        }
        // The replica is notified only once, on the transition from open. Anything that it queues afterwards is
        // discarded.
        if socket.stream.is_open() && socket.is_known {
            events.push_back(Event::Closed { socket: failed.socket, reason: failed.reason });
        }
        socket.stream.end(now, Closing::AtOnce, ring);
    }

    /// Closes the sockets whose certificates have left the member list, or have been revoked.
    pub(crate) fn close_distrusted(
        &mut self,
        verifier: Option<Arc<dyn ClientCertVerifier>>,
        now: Instant,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        // A reload does not change the members' certificates, and its authorities have not signed them.
        self.verifier = verifier.filter(|_| self.tls.as_ref().is_some_and(|tls| tls.has_changed().unwrap_or(false)));
        let as_failed = |(id, socket): (&u64, &PeerSocket)| {
            let reason = distrust(socket.members.as_deref(), self.verifier.as_deref(), socket.stream.tls_session()?)?;
            Some(FailedSocket::new(SocketId(*id), reason.to_owned()))
        };
        for failed in self.sockets.iter().filter_map(as_failed).collect::<Vec<_>>() {
            self.on_failed(failed, now, ring, events);
        }
    }

    /// Suppresses further events for a socket, after the replica has been notified that it closed.
    pub(crate) fn suppress_events(&mut self, socket: SocketId) {
        if let Some(socket) = self.sockets.get_mut(&socket.0) {
            socket.is_known = false;
        }
    }

    /// Sets for each socket of a peer whether its small sends may be delayed, so that they form batches.
    pub(crate) fn allow_send_delays(&mut self, is_allowed: impl Fn(usize, SocketId) -> bool) {
        for (id, socket) in &mut self.sockets {
            socket.stream.send_delay.is_allowed = socket.is_known && is_allowed(socket.peer, SocketId(*id));
        }
    }

    /// Whether `pump` would start a send that may not be delayed.
    pub(crate) fn has_unsent(&self) -> bool {
        self.sockets.values().any(|socket| socket.stream.has_unsent())
    }

    /// Starts sends and receives, and removes finished sockets. `is_awaited` means that the replica needs each send
    /// completion immediately.
    pub(crate) fn pump(&mut self, now: Instant, is_awaited: bool, ring: &mut Ring, events: &mut VecDeque<Event>) {
        if !self.queued_dials.is_empty() {
            self.begin_queued_dials(now, ring, events);
        }
        let mut broken = Vec::new();
        let mut has_unknown = false;
        for (id, socket) in &mut self.sockets {
            if socket.is_known && socket.stream.is_idle() {
                continue;
            }
            has_unknown |= !socket.is_known;
            socket.stream.is_awaited = is_awaited;
            let tags = (Tag::PeerReceive(*id), Tag::PeerSend(*id));
            if let Err(reason) = socket.stream.pump(now, !socket.is_throttled, tags, ring) {
                broken.push(FailedSocket::new(SocketId(*id), reason.to_string()));
            } else if socket.unverified.as_ref().is_some_and(|unverified| unverified.until <= now) {
                broken.push(FailedSocket::new(SocketId(*id), "TLS: no handshake in time".into()));
            }
        }
        for failed in broken {
            self.on_failed(failed, now, ring, events);
        }
        if has_unknown {
            // Keep a socket until the replica has been notified that it closed.
            self.sockets.retain(|_, socket| socket.is_known || !socket.stream.is_finished());
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let sockets =
            self.sockets.values().filter_map(|it| it.unverified.as_ref().map(|it| it.until).or(it.stream.deadline()));
        let turns = (!self.queued_dials.is_empty()).then_some(self.turn_check_at);
        sockets
            .chain(turns)
            .chain(self.decide_at)
            .chain(self.listeners.values().filter_map(PeerListener::deadline))
            .min()
    }

    /// Whether no socket is left.
    pub(crate) fn is_idle(&self) -> bool {
        self.sockets.is_empty()
    }
}

/// A socket that has failed, with the reason.
#[derive(Debug)]
pub(crate) struct FailedSocket {
    socket: SocketId,
    reason: String,
    /// Whether the other end has closed or reset the connection, without an error of TLS.
    is_hang_up: bool,
}

impl FailedSocket {
    const fn new(socket: SocketId, reason: String) -> Self {
        Self { socket, reason, is_hang_up: false }
    }
}

/// Why the certificate of the other end no longer counts, although its handshake has succeeded.
fn distrust(
    members: Option<&ClientRegistry>,
    verifier: Option<&dyn ClientCertVerifier>,
    session: &TlsSession,
) -> Option<&'static str> {
    let certificate = session.certificate()?;
    match members {
        Some(registry) => (!registry.rules().members.contains(&fingerprint(certificate))).then_some(FORMER_MEMBER),
        None => session.is_revoked_by(verifier?).then_some(REVOKED),
    }
}

/// Whether two addresses are the same host. An IPv4-mapped address equals the IPv4 address that it maps.
fn is_same_host(expected: IpAddr, actual: IpAddr) -> bool {
    expected.to_canonical() == actual.to_canonical()
}
