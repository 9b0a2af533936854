//! Outgoing connections. A dial tries the paths to its peer in turn, and fails when the last one has failed.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use shimai_io::descriptor::Descriptor;
use shimai_io::ring::{Completion, Operation, Ring};
use shimai_io::tcp;
use shimai_io::wake::Waker;
use shimai_model::member::is_placeholder;
use shimai_model::time::Instant;
use shimai_replica::event::Event;

use super::{ConnectError, Origin, PeerLinks, Route};
use crate::peer::dial_turns::{DialTurn, TURN_TIMEOUT};
use crate::tag::Tag;

/// The connect timeout on each of several paths. It covers one repeated SYN.
const PATH_CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// An outgoing connection attempt, until the end of its TLS handshake.
#[derive(Debug)]
pub(super) struct Dial {
    pub(super) peer: usize,
    /// True if it is to replace an established link. The replica has not asked for it, and does not learn of its failure.
    pub(super) is_move: bool,
    /// The paths that are still to be tried.
    routes: VecDeque<Route>,
    /// Why the best path has failed.
    failure: Option<String>,
    pub(super) turn: Option<DialTurn>,
}

/// A dial whose TCP connection is being established.
#[derive(Debug)]
pub(super) struct Connecting {
    pub(super) dial: Dial,
    route: Route,
    socket: Descriptor,
}

impl PeerLinks {
    /// Starts connecting to a peer. With TLS, the dial first waits for its turn.
    pub(crate) fn dial(
        &mut self,
        peer: usize,
        waker: &Waker,
        now: Instant,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        self.queued_dials.retain(|other| other.peer != peer);
        if self.is_moved_by_peer(peer, now) {
            // It waits without a turn, which would keep other resources from dialling.
            return self.queued_dials.push(Dial { turn: None, ..self.new_dial(peer, waker) });
        }
        let dial = self.new_dial(peer, waker);
        // The second socket of a connection does not wait, because the first has a timeout.
        if dial.turn.is_some() && self.known_sockets(peer).next().is_none() {
            self.queued_dials.push(dial);
        } else {
            self.begin_dial(dial, now, ring, events);
        }
    }

    /// Starts connecting on other paths than that of the established link.
    pub(super) fn dial_for_move(&mut self, peer: usize, routes: VecDeque<Route>, waker: &Waker) {
        self.queued_dials.push(Dial { is_move: true, routes, ..self.new_dial(peer, waker) });
    }

    fn new_dial(&self, peer: usize, waker: &Waker) -> Dial {
        let addresses = self.peers.get(peer).filter(|_| self.needs_tls(peer));
        let turn = addresses.map(|it| DialTurn::request(it.peer.ip(), waker.clone()));
        Dial { peer, is_move: false, routes: VecDeque::new(), failure: None, turn }
    }

    /// Drops the waiting dials to the peers that the replica has disconnected.
    pub(crate) fn retain_queued_dials(&mut self, is_needed: impl Fn(usize) -> bool) {
        self.queued_dials.retain(|dial| is_needed(dial.peer));
    }

    /// Whether the peer has opened both sockets meanwhile, or the link that was to move has ended or moved.
    fn is_needless(&self, dial: &Dial) -> bool {
        let is_linked = self.known_sockets(dial.peer).count() >= 2;
        let has_moved = || self.known_sockets(dial.peer).all(|(_, socket)| dial.routes.contains(&socket.route));
        if dial.is_move { !is_linked || has_moved() } else { is_linked }
    }

    pub(super) fn begin_queued_dials(&mut self, now: Instant, ring: &mut Ring, events: &mut VecDeque<Event>) {
        if self.turn_check_at <= now {
            self.turn_check_at = now + TURN_TIMEOUT;
        }
        for dial in std::mem::take(&mut self.queued_dials) {
            if self.is_needless(&dial) {
                self.on_path_failed(dial, nix::errno::Errno::EISCONN.desc().into(), ring, events);
            } else if (dial.is_move || !self.is_moved_by_peer(dial.peer, now))
                && dial.turn.as_ref().is_none_or(|turn| turn.has_begun(now))
            {
                self.begin_dial(dial, now, ring, events);
            } else {
                self.queued_dials.push(dial);
            }
        }
    }

    fn begin_dial(&mut self, mut dial: Dial, now: Instant, ring: &mut Ring, events: &mut VecDeque<Event>) {
        if !dial.is_move {
            dial.routes = self.routes(dial.peer, now);
        }
        self.dial_next_path(dial, ring, events);
    }

    /// The paths to a peer in the order in which to dial them. Both sockets of a connection should take the same one.
    fn routes(&self, peer: usize, now: Instant) -> VecDeque<Route> {
        let Some(addresses) = self.peers.get(peer) else { return VecDeque::new() };
        let mut routes: Vec<Route> = self.paths[peer].choice.ranked(now).into_iter().map(Route::from).collect();
        // A peer without further paths accepts only this one.
        let configured = Route { own: addresses.mine.ip(), peer: addresses.peer.ip() };
        if !routes.contains(&configured) {
            routes.push(configured);
        }
        routes.sort_by_key(|route| self.known_sockets(peer).all(|(_, socket)| socket.route != *route));
        routes.into()
    }

    fn dial_next_path(&mut self, mut dial: Dial, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let id = self.take_id();
        let route = dial.routes.pop_front().ok_or(ConnectError::NoPeer);
        match route.and_then(|route| Ok((route, self.connect(id, dial.peer, route, ring)?))) {
            Ok((route, socket)) => drop(self.dials.insert(id, Connecting { dial, route, socket })),
            Err(reason) => self.on_path_failed(dial, reason.to_string(), ring, events),
        }
    }

    fn connect(&self, id: u64, peer: usize, route: Route, ring: &mut Ring) -> Result<Descriptor, ConnectError> {
        let address = self.address_on(peer, route);
        if is_placeholder(address) {
            return Err(ConnectError::NoAddress);
        }
        let socket = Descriptor::from(tcp::connecting(address, Some(route.own), &self.peers[peer].stream)?);
        let limit = if self.paths[peer].choice.paths.len() > 1 { PATH_CONNECT_TIMEOUT } else { Duration::MAX };
        let timeout = self.connect_timeouts.get(peer).map(|timeout| limit.min(*timeout));
        let operation = Operation::Connect { socket: socket.clone(), address, timeout };
        ring.push_tagged(operation, Tag::PeerDial(id).encode()).map_err(|refused| refused.reason)?;
        Ok(socket)
    }

    pub(super) fn address_on(&self, peer: usize, route: Route) -> SocketAddr {
        let mut address = self.peers[peer].peer;
        address.set_ip(route.peer);
        address
    }

    pub(super) fn on_path_failed(
        &mut self,
        mut dial: Dial,
        reason: String,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        let reason = dial.failure.take().unwrap_or(reason);
        if !dial.routes.is_empty() && !self.is_needless(&dial) {
            self.dial_next_path(Dial { failure: Some(reason), ..dial }, ring, events);
        } else if !dial.is_move {
            events.push_back(Event::DialFailed { peer: dial.peer, reason });
        } else if !self.is_needless(&dial) {
            tracing::info!(reason, "a connection cannot move to another path");
        }
    }

    pub(crate) fn on_dialled(
        &mut self,
        id: u64,
        completion: &Completion,
        now: Instant,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        let Some(Connecting { dial, route, socket }) = self.dials.remove(&id) else { return };
        match &completion.result {
            Ok(_) if !route.begins_at(&self.listen_addresses) => {
                self.on_path_failed(dial, ConnectError::FormerAddress.to_string(), ring, events);
            }
            Ok(_) => {
                self.rejection = None;
                self.insert(socket, Origin::Dialled(dial), route, now, ring, events);
            }
            Err(error) => {
                let reason = format!("{}: {error}", self.address_on(dial.peer, route));
                self.on_path_failed(dial, reason, ring, events);
            }
        }
    }
}
