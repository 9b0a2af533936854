//! The sockets between this node and its peers: connecting, sending, receiving and closing.
//!
//! Each local address has one listener (`listener`). An incoming connection is identified by its source address
//! and its listener, and is closed unread if that address is not a peer's. The replica interprets the bytes, and determines which socket
//! carries which stream.
//!
//! Invariants: socket ids are never reused. After the replica closes a socket, it receives no more events for it. If a
//! socket ends for another reason, the replica is notified exactly once. With TLS, the replica learns of a socket only
//! after the other end has presented a certificate for the peer's name. A member's certificate must be in the member list too.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, Connection, ServerConnection};
use shimai_control::status::PeerStatus;
use shimai_io::buffer::BufferPool;
use shimai_io::descriptor::Descriptor;
use shimai_io::ring::{Completion, Operation, Ring, RingError};
use shimai_io::tcp::{self, SocketError};
use shimai_io::wake::Waker;
use shimai_io::watched::Watched;
use shimai_model::ids::SocketId;
use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;
use shimai_replica::action::Closing;
use shimai_replica::event::Event;
use tokio::sync::watch;

use super::dial_turns::{DialTurn, TURN_TIMEOUT};
use super::listener::PeerListener;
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

#[derive(Debug)]
pub(crate) struct PeerLinks {
    pool: BufferPool,
    peers: Vec<PeerAddresses>,
    tls: Option<watch::Receiver<LinkTls>>,
    /// The source of the member list, if the link uses the members' certificates.
    pub(crate) members: Option<Arc<ClientRegistry>>,
    /// The connect timeout for each peer.
    connect_timeouts: Vec<Duration>,
    listeners: BTreeMap<u64, PeerListener>,
    next_socket: u64,
    /// The dials that wait for their turn, each with its peer, and when they next look for expired turns.
    queued_dials: Vec<(usize, DialTurn)>,
    turn_check_at: Instant,
    dials: BTreeMap<u64, Dial>,
    sockets: BTreeMap<u64, PeerSocket>,
    /// Why the last incoming connection was closed before the machine heard of it.
    rejection: Option<String>,
    /// An empty vector, kept to reuse its allocation.
    pieces: Vec<Bytes>,
}

/// An outgoing connection attempt in progress.
#[derive(Debug)]
struct Dial {
    peer: usize,
    socket: Descriptor,
    turn: Option<DialTurn>,
}

#[derive(Debug)]
struct PeerSocket {
    peer: usize,
    stream: Stream,
    is_throttled: bool,
    /// Whether the replica knows this socket and should receive its events.
    is_known: bool,
    /// The state of the peer's verification. `None` without TLS, or once the handshake is complete.
    unverified: Option<UnverifiedPeer>,
}

#[derive(Debug)]
struct UnverifiedPeer {
    origin: Origin,
    name: ServerName<'static>,
    until: Instant,
    /// The turn of a dial lasts until the end of its handshake.
    _turn: Option<DialTurn>,
}

/// Why no connection to a peer has come about.
#[derive(Debug, thiserror::Error)]
enum ConnectError {
    #[error("there is no such peer")]
    NoPeer,
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error(transparent)]
    Ring(#[from] RingError),
    #[error("TLS: {error}")]
    Tls { error: Box<dyn std::error::Error> },
    #[error("{}; check that the peer also has `tls yes` and a certificate for its name", .0.reason)]
    Handshake(FailedSocket),
}

/// Whether a socket was dialled or accepted, with the peer's index.
#[derive(Clone, Copy, Debug)]
enum Origin {
    Dialled(usize),
    Accepted(usize),
}

impl Origin {
    fn event(self, socket: Result<SocketId, ConnectError>) -> Option<Event> {
        match (self, socket) {
            (Self::Dialled(peer), Ok(socket)) => Some(Event::Dialled { peer, socket }),
            (Self::Dialled(peer), Err(reason)) => Some(Event::DialFailed { peer, reason: reason.to_string() }),
            (Self::Accepted(peer), Ok(socket)) => Some(Event::Accepted { peer, socket }),
            (Self::Accepted(_), Err(reason)) => {
                tracing::warn!(reason = reason.to_string(), "a connection from the peer's address was closed");
                None
            }
        }
    }
}

impl PeerLinks {
    /// Binds the local addresses, but does not listen on them yet.
    pub(crate) fn new(
        peers: &[PeerAddresses],
        tls: Option<watch::Receiver<LinkTls>>,
        connect_timeouts: Vec<Duration>,
        pool: BufferPool,
    ) -> Result<Self, SocketError> {
        let (listeners, dials, sockets) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let mut links = Self {
            pool,
            peers: Vec::new(),
            tls,
            members: None,
            connect_timeouts,
            listeners,
            next_socket: 0,
            queued_dials: Vec::new(),
            turn_check_at: Instant::default(),
            dials,
            sockets,
            rejection: None,
            pieces: Vec::new(),
        };
        // Wait for the ports, because a killed daemon's ring holds them until its last operation completes.
        links.apply_addresses(peers, LOCK_TIMEOUT)?;
        Ok(links)
    }

    /// Sets the addresses and socket options for future connections. If a local address cannot be bound, nothing
    /// changes.
    pub(crate) fn set_addresses(&mut self, peers: &[PeerAddresses]) -> Result<(), SocketError> {
        self.apply_addresses(peers, Duration::ZERO)
    }

    /// Sets the connect timeout for each peer.
    pub(crate) fn set_connect_timeouts(&mut self, timeouts: Vec<Duration>) {
        self.connect_timeouts = timeouts;
    }

    fn apply_addresses(&mut self, peers: &[PeerAddresses], timeout: Duration) -> Result<(), SocketError> {
        let mut new: BTreeMap<u64, PeerListener> = BTreeMap::new();
        for peer in peers {
            if self.listeners.values().chain(new.values()).all(|listener| listener.address != peer.mine) {
                let number = self.take_id();
                new.insert(number, PeerListener::new(peer, number, timeout)?);
            }
        }
        self.listeners.retain(|_, listener| {
            let user = peers.iter().find(|peer| peer.mine == listener.address);
            match user {
                Some(peer) => listener.set_buffer_sizes(&peer.stream),
                None => listener.close(),
            }
            user.is_some()
        });
        self.listeners.extend(new);
        self.peers = peers.to_vec();
        Ok(())
    }

    /// Listens on the addresses where a peer is expected, and stops listening on the others.
    pub(crate) fn listen(&mut self, is_expected: impl Fn(usize) -> bool, now: Instant, ring: &mut Ring) {
        let Self { listeners, peers, .. } = self;
        for listener in listeners.values_mut() {
            let mut users = peers.iter().enumerate().filter(|(_, peer)| peer.mine == listener.address);
            listener.set_listening(users.any(|(peer, _)| is_expected(peer)), now, ring);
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
            self.adopt(connection, local, is_expected, now, events);
        }
    }

    fn adopt(
        &mut self,
        connection: OwnedFd,
        local: SocketAddr,
        is_expected: impl Fn(usize) -> bool,
        now: Instant,
        events: &mut VecDeque<Event>,
    ) {
        let Ok(address) = tcp::peer_address(&connection) else { return };
        // Peers can share an IP address if they use different listeners, or if one of them has left the copy set.
        let candidates = (0..self.peers.len()).filter(|peer| is_same_host(self.peers[*peer].peer.ip(), address.ip()));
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
        events.extend(self.insert(connection.into(), Origin::Accepted(peer), None, now));
    }

    fn insert(
        &mut self,
        descriptor: Descriptor,
        origin: Origin,
        turn: Option<DialTurn>,
        now: Instant,
    ) -> Option<Event> {
        let (id, Origin::Dialled(peer) | Origin::Accepted(peer)) = (self.take_id(), origin);
        let tls = match self.peers[peer].tls_name.as_ref().map(|name| self.begin_tls(origin, name)).transpose() {
            Ok(tls) => tls,
            Err(error) => return origin.event(Err(ConnectError::Tls { error })),
        };
        let is_known = tls.is_none();
        let mut stream =
            Stream::new(descriptor, Inbox::small(&self.pool, if is_known { Framing::Link } else { Framing::Opaque }));
        let unverified = tls.map(|(connection, name)| {
            stream.start_tls(connection);
            stream.align_plaintext(Plaintext::new(&self.pool, Framing::Link));
            turn.iter().for_each(|turn| turn.hold_until(now + HANDSHAKE_TIMEOUT));
            UnverifiedPeer { origin, name, until: now + HANDSHAKE_TIMEOUT, _turn: turn }
        });
        self.sockets.insert(id, PeerSocket { peer, stream, is_throttled: false, is_known, unverified });
        origin.event(Ok(SocketId(id))).filter(|_| is_known)
    }

    fn begin_tls(
        &self,
        origin: Origin,
        name: &str,
    ) -> Result<(Connection, ServerName<'static>), Box<dyn std::error::Error>> {
        let LinkTls { client, server } = self.tls.as_ref().ok_or("there are no certificates")?.current();
        let name = ServerName::try_from(name.to_owned())?;
        Ok(match origin {
            Origin::Dialled(_) => (ClientConnection::new(client, name.clone())?.into(), name),
            Origin::Accepted(_) => (ServerConnection::new(server)?.into(), name),
        })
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

    /// Starts connecting to a peer from the configured local address. With TLS, the dial first waits for its turn.
    pub(crate) fn dial(&mut self, peer: usize, waker: &Waker, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let addresses = self.peers.get(peer).filter(|it| it.tls_name.is_some());
        self.queued_dials.retain(|(other, _)| *other != peer);
        match addresses.map(|it| DialTurn::request(it.peer.ip(), waker.clone())) {
            // The second socket of a connection does not wait, because the first has a timeout.
            Some(turn) if self.known_sockets(peer) == 0 => self.queued_dials.push((peer, turn)),
            turn => self.begin_dial(peer, turn, ring, events),
        }
    }

    fn known_sockets(&self, peer: usize) -> usize {
        self.sockets.values().filter(|socket| socket.is_known && socket.peer == peer).count()
    }

    /// Drops the waiting dials to the peers that the replica has disconnected.
    pub(crate) fn retain_queued_dials(&mut self, is_needed: impl Fn(usize) -> bool) {
        self.queued_dials.retain(|(peer, _)| is_needed(*peer));
    }

    fn begin_queued_dials(&mut self, now: Instant, ring: &mut Ring, events: &mut VecDeque<Event>) {
        if self.turn_check_at <= now {
            self.turn_check_at = now + TURN_TIMEOUT;
        }
        for (peer, turn) in std::mem::take(&mut self.queued_dials) {
            if self.known_sockets(peer) >= 2 {
                // The peer has opened both sockets meanwhile.
                events.push_back(Event::DialFailed { peer, reason: nix::errno::Errno::EISCONN.desc().into() });
            } else if turn.has_begun(now) {
                self.begin_dial(peer, Some(turn), ring, events);
            } else {
                self.queued_dials.push((peer, turn));
            }
        }
    }

    fn begin_dial(&mut self, peer: usize, turn: Option<DialTurn>, ring: &mut Ring, events: &mut VecDeque<Event>) {
        if let Err(reason) = self.try_dial(peer, turn, ring) {
            events.push_back(Event::DialFailed { peer, reason: reason.to_string() });
        }
    }

    fn try_dial(&mut self, peer: usize, turn: Option<DialTurn>, ring: &mut Ring) -> Result<(), ConnectError> {
        let addresses = self.peers.get(peer).ok_or(ConnectError::NoPeer)?;
        let address: SocketAddr = addresses.peer;
        let socket = tcp::connecting(address, Some(addresses.mine.ip()), &addresses.stream)?;
        let socket = Descriptor::from(socket);
        let timeout = self.connect_timeouts.get(peer).copied();
        let id = self.take_id();
        let operation = Operation::Connect { socket: socket.clone(), address, timeout };
        ring.push_tagged(operation, Tag::PeerDial(id).encode()).map_err(|refused| refused.reason)?;
        self.dials.insert(id, Dial { peer, socket, turn });
        Ok(())
    }

    pub(crate) fn on_dialled(&mut self, id: u64, completion: &Completion, now: Instant, events: &mut VecDeque<Event>) {
        let Some(Dial { peer, socket, turn }) = self.dials.remove(&id) else { return };
        match &completion.result {
            Ok(_) => {
                self.rejection = None;
                events.extend(self.insert(socket, Origin::Dialled(peer), turn, now));
            }
            Err(error) => {
                events.push_back(Event::DialFailed { peer, reason: format!("{}: {error}", self.peers[peer].peer) })
            }
        }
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
        events: &mut VecDeque<Event>,
    ) -> Option<FailedSocket> {
        let (state, socket) = (self.sockets.get_mut(&id)?, SocketId(id));
        let mut result = take(&mut state.stream, &mut self.pieces).map_err(|error| error.to_string());
        if let (Ok(()), Some(UnverifiedPeer { origin, name, .. }), Some(tunnel)) =
            (&result, &state.unverified, state.stream.tls_session())
        {
            if is_former_member(self.members.as_deref(), tunnel) {
                result = Err(FORMER_MEMBER.to_owned());
            } else if tunnel.has_certificate_for(name) {
                events.extend(origin.event(Ok(socket)));
                (state.unverified, state.is_known) = (None, true);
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
        result.err().map(|reason| FailedSocket { socket, reason })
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
            Err(reason) => return Some(FailedSocket { socket, reason: reason.to_string() }),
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
            events.extend(origin.event(Err(ConnectError::Handshake(failed))));
            return socket.stream.end(now, Closing::Drained, ring);
        }
        // The replica is notified only once, on the transition from open. Anything that it queues afterwards is
        // discarded.
        if socket.stream.is_open() && socket.is_known {
            events.push_back(Event::Closed { socket: failed.socket, reason: failed.reason });
        }
        socket.stream.end(now, Closing::AtOnce, ring);
    }

    /// Closes the sockets whose certificates have left the member list.
    pub(crate) fn close_former_members(&mut self, now: Instant, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let is_former = |session: &TlsSession| is_former_member(self.members.as_deref(), session);
        let former = self.sockets.iter().filter(|(_, socket)| socket.stream.tls_session().is_some_and(is_former));
        for socket in former.map(|(id, _)| SocketId(*id)).collect::<Vec<_>>() {
            self.on_failed(FailedSocket { socket, reason: FORMER_MEMBER.to_owned() }, now, ring, events);
        }
    }

    /// Suppresses further events for a socket, after the replica has been notified that it closed.
    pub(crate) fn suppress_events(&mut self, socket: SocketId) {
        if let Some(socket) = self.sockets.get_mut(&socket.0) {
            socket.is_known = false;
        }
    }

    /// Sets for each peer whether its small sends may be delayed, so that they form batches.
    pub(crate) fn allow_send_delays(&mut self, is_allowed: impl Fn(usize) -> bool) {
        for socket in self.sockets.values_mut() {
            socket.stream.send_delay.is_allowed = socket.is_known && is_allowed(socket.peer);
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
        let (mut broken, mut has_unknown) = (Vec::new(), false);
        for (id, socket) in &mut self.sockets {
            if socket.is_known && socket.stream.is_idle() {
                continue;
            }
            has_unknown |= !socket.is_known;
            socket.stream.is_awaited = is_awaited;
            let tags = (Tag::PeerReceive(*id), Tag::PeerSend(*id));
            if let Err(reason) = socket.stream.pump(now, !socket.is_throttled, tags, ring) {
                broken.push(FailedSocket { socket: SocketId(*id), reason: reason.to_string() });
            } else if socket.unverified.as_ref().is_some_and(|unverified| unverified.until <= now) {
                broken.push(FailedSocket { socket: SocketId(*id), reason: "TLS: no handshake in time".into() });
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
        sockets.chain(turns).chain(self.listeners.values().filter_map(PeerListener::deadline)).min()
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
}

/// Whether the other end has presented a certificate that the member list lacks.
fn is_former_member(members: Option<&ClientRegistry>, session: &TlsSession) -> bool {
    let presented = members.zip(session.certificate());
    presented.is_some_and(|(registry, certificate)| !registry.rules().members.contains(&fingerprint(certificate)))
}

/// Whether two addresses are the same host. An IPv4-mapped address equals the IPv4 address that it maps.
fn is_same_host(expected: IpAddr, actual: IpAddr) -> bool {
    expected.to_canonical() == actual.to_canonical()
}
