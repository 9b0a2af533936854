//! Moves an established link to another network path.
//!
//! One end dials the new path while the link still exists. Once that socket is verified, each end closes the old sockets, and
//! the new one becomes the first of the next connection. The replica sees an ordinary reconnect without a pause. The other end
//! does not dial meanwhile: after slow handshakes, crossed dials can end the new connection again.
//!
//! Invariant: a link is only closed for a path on which the peer has just answered.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use shimai_io::ring::Ring;
use shimai_io::wake::Waker;
use shimai_model::ids::SocketId;
use shimai_model::time::{Instant, earlier};
use shimai_replica::LinkFacts;
use shimai_replica::event::Event;

use super::{FailedSocket, Origin, PeerLinks, Route};
use crate::peer::dial_turns::take_return_turn;
use crate::peer::paths::{Decision, LinkUse, NetworkPaths, PathChoice, RETRY_INTERVAL};

/// For how long after a link's start a socket on another path is taken for a dial that has crossed the peer's.
const CROSSING_TIME: Duration = Duration::from_secs(1);
/// For how long after the peer's answer on another path the end of a link counts as a move.
const MOVE_TIME: Duration = Duration::from_secs(3);

/// The paths to one peer.
#[derive(Debug, Default)]
pub(super) struct PeerPaths {
    pub(super) choice: PathChoice,
    moves_until: Instant,
    /// Whether the peer has started that move.
    is_moved_by_peer: bool,
}

impl PeerLinks {
    /// Takes the cluster manager's latest findings.
    pub(crate) fn set_paths(&mut self, network: NetworkPaths, now: Instant) {
        self.network = network;
        self.assign_paths();
        self.decide_at = Some(now);
    }

    /// Gives each peer its paths, and listens on their addresses.
    pub(super) fn assign_paths(&mut self) {
        self.paths.resize_with(self.peers.len(), PeerPaths::default);
        for (paths, addresses) in self.paths.iter_mut().zip(&self.peers) {
            let found = self.network.peers.iter().find(|all| all.iter().any(|path| path.peer == addresses.peer.ip()));
            paths.choice.paths = found.cloned().unwrap_or_default();
        }
        self.update_listeners();
    }

    /// Has the next pass decide again, because a socket to the peer has opened or closed.
    pub(super) fn note_socket_change(&mut self, peer: usize, now: Instant) {
        if self.paths.get(peer).is_some_and(|it| it.choice.paths.len() > 1) {
            self.decide_at = Some(now);
        }
    }

    /// Starts the moves that are due. This is cheap if none is.
    #[inline]
    pub(crate) fn move_if_due(&mut self, now: Instant, waker: &Waker, facts: impl Fn(usize) -> LinkFacts) {
        if self.decide_at.take_if(|at| *at <= now).is_some() {
            for peer in 0..self.peers.len() {
                let next = self.decide(peer, now, waker, facts(peer));
                self.decide_at = earlier(self.decide_at, next);
            }
        }
    }

    /// Returns when to decide again.
    fn decide(&mut self, peer: usize, now: Instant, waker: &Waker, facts: LinkFacts) -> Option<Instant> {
        if !self.is_dialling_for_move(peer) && (facts.chooses_path || !self.is_moved_by_peer(peer, now)) {
            // One link returns at a time, so that the others stay as the facts describe them.
            let is_busy =
                (0..self.peers.len()).any(|other| self.is_dialling_for_move(other) || self.is_moving(other, now));
            let facts = LinkFacts { may_reconnect: facts.may_reconnect && !is_busy, ..facts };
            let link = self.link_use(peer, now);
            match self.paths[peer].choice.decide(now, link, facts, take_return_turn) {
                Decision::Stay => return None,
                Decision::DecideAt(at) => return Some(at),
                Decision::Try(paths) => self.dial_for_move(peer, paths.into_iter().map(Route::from).collect(), waker),
            }
        }
        Some(now + RETRY_INTERVAL)
    }

    /// Whether the peer opens both sockets of the next connection.
    pub(super) fn is_moved_by_peer(&self, peer: usize, now: Instant) -> bool {
        self.is_moving(peer, now) && self.paths[peer].is_moved_by_peer
    }

    fn is_dialling_for_move(&self, peer: usize) -> bool {
        let in_handshake = self.sockets.values().filter_map(|socket| socket.unverified.as_ref()?.origin.dial());
        let mut dials = self.queued_dials.iter().chain(self.dials.values().map(|it| &it.dial)).chain(in_handshake);
        dials.any(|dial| dial.is_move && dial.peer == peer)
    }

    /// The path of the established link. After crossed dials its sockets can have two, of which the worse counts.
    fn route(&self, peer: usize, now: Instant) -> Option<Route> {
        self.known_sockets(peer).nth(1)?;
        let choice = &self.paths.get(peer).filter(|it| !it.choice.paths.is_empty())?.choice;
        self.known_sockets(peer).map(|(_, socket)| socket.route).max_by_key(|route| choice.rank(route.peer, now))
    }

    fn link_use(&self, peer: usize, now: Instant) -> Option<LinkUse> {
        let route = self.route(peer, now)?;
        let sockets = || self.known_sockets(peer).map(|(_, socket)| socket).filter(|socket| socket.route == route);
        let opened_at = sockets().map(|it| it.opened_at).max()?;
        let received_at = sockets().map(|it| it.received_at).max()?;
        Some(LinkUse { peer: route.peer, opened_at, received_at })
    }

    /// This node's and the peer's listen address on the path of the link. Without a link, they are the configured ones.
    pub(crate) fn addresses_in_use(&self, peer: usize, now: Instant) -> (SocketAddr, SocketAddr) {
        let configured = &self.peers[peer];
        match self.route(peer, now) {
            Some(route) => (SocketAddr::new(route.own, configured.mine.port()), self.address_on(peer, route)),
            None => (configured.mine, configured.peer),
        }
    }

    /// Notes that the peer has answered on `route`. Returns true if that socket is to replace the link.
    pub(super) fn note_answer(&mut self, origin: &Origin, route: Route, now: Instant) -> bool {
        let peer = origin.peer();
        let is_other = self.known_sockets(peer).any(|(_, socket)| socket.route != route);
        let Some(link) = self.link_use(peer, now).filter(|_| is_other) else { return false };
        // The peer may close the link before this end has verified the socket.
        self.paths[peer].moves_until = now + MOVE_TIME;
        self.queued_dials.retain(|dial| !dial.is_move || dial.peer != peer);
        self.paths[peer].is_moved_by_peer = origin.dial().is_none() && !self.is_dialling_for_move(peer);
        origin.dial().is_some_and(|dial| dial.is_move)
            || now >= link.opened_at + CROSSING_TIME
            || self.paths[peer].choice.failed_at(link.peer).is_some()
    }

    pub(super) fn close_for_move(
        &mut self,
        peer: usize,
        to: Route,
        now: Instant,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        let address = to.peer;
        for socket in self.known_sockets(peer).map(|(id, _)| SocketId(*id)).collect::<Vec<_>>() {
            self.on_failed(FailedSocket::new(socket, format!("the connection moves to {address}")), now, ring, events);
        }
    }

    /// Whether the peer has just answered on another path than that of its link.
    pub(crate) fn is_moving(&self, peer: usize, now: Instant) -> bool {
        self.paths.get(peer).is_some_and(|paths| now < paths.moves_until)
    }

    /// The peer of a socket that ends because its link moves.
    pub(crate) fn moving_peer(&self, socket: SocketId, now: Instant) -> Option<usize> {
        Some(self.sockets.get(&socket.0)?.peer).filter(|peer| self.is_moving(*peer, now))
    }
}
