//! Request and reply connections between members, over every address of each member.
//!
//! Each address has two persistent connections, so that urgent messages (heartbeats, votes) never wait behind long
//! ones. A request takes the first working address. The state of each path is known in advance, and shown in the status
//! with the reason. `hello` checks every caller before its messages are processed.
//!
//! Not here: the contents of requests.

mod door;
mod frame;
mod hello;
mod link;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::identity::TlsSettings;
use super::pulse::Pulse;
pub(super) use frame::{Frame, Kind};
pub(super) use hello::Directory;
use hello::{Hello, Rejection};
use link::{Link, Outgoing};
use shimai_cluster::state::{Charter, Incarnation, Member};
use shimai_io::clock;
use shimai_io::tcp::{self, SocketError, StreamOptions};
use shimai_model::time::Instant;

/// The queue length for incoming requests.
const INBOX_MAX: usize = 256;

/// The number of refused callers that are remembered.
const TURNED_AWAY_MAX: usize = 32;

/// The timeout for the TLS and cluster handshakes.
pub(super) const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// The class of connection that a request uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// For short, latency-sensitive messages.
    Urgent,
    /// For all other messages.
    Bulk,
}

/// The identity of a request's sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    /// A member that has passed the handshake.
    Member(String),
    /// A member whose store is lost or obsolete, identified by its certificate alone.
    Returning(String),
    /// A caller without a certificate.
    Newcomer,
}

/// An incoming request.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) caller: Caller,
    pub(super) topic: String,
    pub(super) body: Vec<u8>,
    /// The channel for the reply or an error message.
    pub(super) reply: oneshot::Sender<Result<Vec<u8>, String>>,
}

/// The reason why a request to a member failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CallError {
    /// The request was not sent.
    #[error("{node} cannot be reached: {why}")]
    Unreachable {
        /// The target member.
        node: String,
        /// The reason why it cannot be reached.
        why: String,
    },
    /// No reply arrived in time. The request may still have been executed.
    #[error("{node} did not reply within {limit:?}")]
    TimedOut {
        /// The target member.
        node: String,
        /// The timeout.
        limit: Duration,
    },
    /// The connection closed before the reply. The request may still have been executed.
    #[error("the connection to {0} closed before the reply arrived")]
    Lost(String),
    /// The member replied with an error.
    #[error("{node} answers: {why}")]
    Failed {
        /// The target member.
        node: String,
        /// The member's error message.
        why: String,
    },
}

/// The status of the network path to one address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathStatus {
    /// The member's address.
    pub address: SocketAddr,
    /// Whether the path works.
    pub state: PathState,
    /// When the path last went up or down.
    pub since: Instant,
}

/// Whether a network path works.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathState {
    /// The path is connected.
    Up {
        /// The last measured round-trip time.
        round_trip: Duration,
    },
    /// The path is not connected.
    Down {
        /// The reason why the path is down.
        why: String,
    },
}

/// The state of another member, as seen through its connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PeerStatus {
    pub(super) paths: Vec<PathStatus>,
    /// When the last message from the member arrived.
    pub(super) heard: Option<Instant>,
    /// Whether the member reports that it is, or follows, a healthy leader.
    pub(super) has_leader: bool,
}

impl PeerStatus {
    pub(super) fn is_up(&self) -> bool {
        self.paths.iter().any(|path| matches!(path.state, PathState::Up { .. }))
    }
}

/// The record of a refused caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TurnedAway {
    /// The reason for the refusal.
    pub why: String,
    /// When the caller was last refused.
    pub at: Instant,
}

/// The identity that this member presents in handshakes.
#[derive(Clone, Debug)]
pub(super) struct Myself {
    pub(super) node: String,
    pub(super) number: u64,
    pub(super) charter: Charter,
    pub(super) starts: Vec<Incarnation>,
}

/// All connections of a member. Dropping it closes them.
#[derive(Debug)]
pub(super) struct Transport {
    shared: Arc<Shared>,
    peers: Mutex<BTreeMap<String, Peer>>,
    listening: Mutex<JoinSet<()>>,
}

/// The state shared by all connections.
#[derive(Debug)]
struct Shared {
    tls: TlsSettings,
    myself: Myself,
    heartbeat: Duration,
    directory: watch::Sender<Directory>,
    /// The latest incarnation seen of each member, by number. A member may connect before the log has its incarnation.
    seen: Mutex<BTreeMap<u64, Incarnation>>,
    turned_away: Mutex<BTreeMap<String, TurnedAway>>,
    /// Whether the voters have continued in a membership epoch that excludes this member.
    is_superseded: watch::Sender<bool>,
    has_leader: watch::Sender<bool>,
    pulse: Arc<Pulse>,
    inbox: mpsc::Sender<Question>,
}

/// The outgoing connections to another member.
#[derive(Debug)]
struct Peer {
    member: Member,
    links: Vec<Arc<Link>>,
    _tasks: JoinSet<()>,
}

impl Transport {
    /// Starts listening. Outgoing connections begin once [`follow`](Self::follow) supplies the members. `is_superseded`
    /// is set when a peer shows a later membership epoch.
    pub(super) fn start(
        tls: TlsSettings,
        myself: Myself,
        listen: &[SocketAddr],
        heartbeat: Duration,
        is_superseded: watch::Sender<bool>,
    ) -> Result<(Self, mpsc::Receiver<Question>), SocketError> {
        let (inbox, questions) = mpsc::channel(INBOX_MAX);
        let directory = Directory { charter: myself.charter, members: BTreeMap::new() };
        let shared = Arc::new(Shared {
            tls,
            myself,
            heartbeat,
            directory: watch::Sender::new(directory),
            seen: Mutex::default(),
            turned_away: Mutex::default(),
            is_superseded,
            has_leader: watch::Sender::new(false),
            pulse: Arc::default(),
            inbox,
        });
        let mut listening = JoinSet::new();
        for address in listen {
            let socket = tcp::listener(*address, &StreamOptions::default())?;
            tcp::set_nonblocking(&socket, true)?;
            let listener = tokio::net::TcpListener::from_std(socket.into());
            let listener = listener.map_err(|source| SocketError::System { action: "listen for members", source })?;
            listening.spawn(door::listen(Arc::clone(&shared), listener));
        }
        Ok((Self { shared, peers: Mutex::default(), listening: Mutex::new(listening) }, questions))
    }

    /// Closes all connections, and releases the listening addresses.
    pub(super) async fn hang_up(&self) {
        held(&self.peers).clear();
        let mut listening = std::mem::take(&mut *held(&self.listening));
        listening.shutdown().await;
    }

    /// Updates the member list: connects to new members, and disconnects from removed ones.
    pub(super) fn follow(&self, members: &BTreeMap<String, Member>) {
        self.shared.directory.send_if_modified(|directory| {
            let is_new = directory.members != *members;
            if is_new {
                directory.members.clone_from(members);
            }
            is_new
        });
        let is_same = |old: &Member, new: &Member| {
            (old.number, &old.addresses, &old.fingerprint) == (new.number, &new.addresses, &new.fingerprint)
        };
        let mut peers = held(&self.peers);
        peers.retain(|name, peer| members.get(name).is_some_and(|member| is_same(&peer.member, member)));
        for (name, member) in members.iter().filter(|(name, _)| **name != self.shared.myself.node) {
            peers.entry(name.clone()).or_insert_with(|| Peer::call(&self.shared, name, member));
        }
    }

    /// Sends a request to a member, and waits for the reply.
    ///
    /// # Errors
    /// There is no reply. Only [`CallError::Unreachable`] guarantees that the request was not sent.
    pub(super) async fn ask(
        &self,
        node: &str,
        lane: Lane,
        topic: &str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, CallError> {
        let (reply, answer) = oneshot::channel();
        self.send(node, lane, Outgoing { topic: topic.to_owned(), body, reply })?;
        match tokio::time::timeout(limit, answer).await {
            Ok(Ok(Ok(body))) => Ok(body),
            Ok(Ok(Err(why))) => Err(CallError::Failed { node: node.to_owned(), why }),
            Ok(Err(_)) => Err(CallError::Lost(node.to_owned())),
            Err(_) => Err(CallError::TimedOut { node: node.to_owned(), limit }),
        }
    }

    /// Queues a request on the first connection that accepts it. Stalled connections are tried last.
    fn send(&self, node: &str, lane: Lane, mut question: Outgoing) -> Result<(), CallError> {
        let peers = held(&self.peers);
        let unreachable = |why: String| CallError::Unreachable { node: node.to_owned(), why };
        let peer = peers.get(node).ok_or_else(|| unreachable("it is not a member".into()))?;
        let patience = 2 * self.shared.heartbeat;
        let mut links: Vec<&Arc<Link>> = peer.links.iter().filter(|link| link.lane == lane).collect();
        links.sort_by_key(|link| link.is_stalled(patience));
        for link in links {
            match link.send(question) {
                Ok(()) => return Ok(()),
                Err(back) => question = back,
            }
        }
        let whys = peer.status().paths.into_iter().map(|path| match path.state {
            PathState::Down { why } => format!("{}: {why}", path.address),
            PathState::Up { .. } => format!("{}: the send queue is full", path.address),
        });
        Err(unreachable(whys.collect::<Vec<_>>().join("; ")))
    }

    /// The status of all other members, by name.
    pub(super) fn peers(&self) -> BTreeMap<String, PeerStatus> {
        held(&self.peers).iter().map(|(name, peer)| (name.clone(), peer.status())).collect()
    }

    /// When a member last replied, on any path.
    pub(super) fn heard(&self, node: &str) -> Option<Instant> {
        held(&self.peers).get(node)?.status().heard
    }

    /// The incarnation in a member's most recent handshake.
    pub(super) fn start_of(&self, number: u64) -> Option<Incarnation> {
        held(&self.shared.seen).get(&number).copied()
    }

    /// The recently refused callers, by name or address.
    pub(super) fn turned_away(&self) -> BTreeMap<String, TurnedAway> {
        held(&self.shared.turned_away).clone()
    }

    /// Sets whether this member is, or follows, a healthy leader. Ping replies report that to the peers.
    pub(super) fn tell_leader(&self, has_leader: bool) {
        self.shared.has_leader.send_if_modified(|known| std::mem::replace(known, has_leader) != has_leader);
        self.shared.pulse.set_calm(has_leader);
    }

    /// Counts a healthy leader's message as a sign of life, which saves pinging it. If it has several addresses, each
    /// is still pinged.
    pub(super) fn hear_leader(&self, node: &str) {
        let peers = held(&self.peers);
        let peer = peers.get(node).filter(|peer| peer.member.addresses.len() == 1);
        let links = peer.into_iter().flat_map(|peer| &peer.links);
        links.filter(|link| link.lane == Lane::Urgent).for_each(|link| link.overhear());
    }

    /// The heartbeat signal that paces the pings while there is a healthy leader.
    pub(super) fn pulse(&self) -> &Pulse {
        &self.shared.pulse
    }
}

impl Peer {
    fn call(shared: &Arc<Shared>, name: &str, member: &Member) -> Self {
        let lanes = member.addresses.iter().flat_map(|address| [(*address, Lane::Urgent), (*address, Lane::Bulk)]);
        let links: Vec<Arc<Link>> = lanes.map(|(address, lane)| Arc::new(Link::new(address, lane))).collect();
        let mut tasks = JoinSet::new();
        for link in &links {
            tasks.spawn(Arc::clone(link).keep_up(Arc::clone(shared), name.to_owned()));
        }
        Self { member: member.clone(), links, _tasks: tasks }
    }

    fn status(&self) -> PeerStatus {
        let mut status = PeerStatus::default();
        for link in self.links.iter().filter(|link| link.lane == Lane::Urgent) {
            link.add_to(&mut status);
        }
        status
    }
}

impl Shared {
    fn hello(&self) -> Hello {
        Hello::new(&self.myself.node, self.myself.number, self.myself.charter, self.myself.starts.clone())
    }

    /// Validates a peer's handshake, and records its incarnation.
    fn judge(&self, hello: &Hello, fingerprint: &str) -> Result<(), Rejection> {
        let seen = held(&self.seen).get(&hello.number).copied();
        let verdict = self.directory.borrow().judge(hello, fingerprint, seen);
        if let Err(Rejection::Charter { expected, found, .. }) = verdict {
            self.supersede(found.number > expected.number);
        }
        verdict?;
        if let Some(latest) = hello.latest() {
            held(&self.seen).insert(hello.number, latest);
        }
        Ok(())
    }

    fn supersede(&self, is_superseded: bool) {
        self.is_superseded.send_if_modified(|known| is_superseded && !std::mem::replace(known, true));
    }

    fn note_turned_away(&self, who: String, why: String) {
        let mut all = held(&self.turned_away);
        if all.get(&who).is_none_or(|known| known.why != why) {
            tracing::warn!(caller = who, "rejected a connection: {why}");
        }
        all.insert(who, TurnedAway { why, at: clock::now() });
        if all.len() > TURNED_AWAY_MAX {
            let oldest = all.iter().min_by_key(|(_, away)| away.at).map(|(who, _)| who.clone());
            oldest.map(|who| all.remove(&who));
        }
    }
}

/// Locks a mutex, ignoring poisoning. The protected data changes in one step, so it stays consistent.
fn held<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
