//! Connections between members: questions and answers, over every address that a member has.
//!
//! For each address of each other member there are two connections, kept up all the time: what is urgent (heartbeats, votes) never
//! waits behind what is long. A question takes the first address that works; which do is known before it is asked, and shown in the
//! status with the reason. Who calls is looked at in `hello` before anything that it says goes further.
//!
//! Not here: what is asked.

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

/// Questions that wait for whoever answers them here.
const INBOX_MAX: usize = 256;

/// Who was turned away is remembered for so many callers.
const TURNED_AWAY_MAX: usize = 32;

/// How long it may take until both ends know who they are.
pub(super) const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// Which connection a question takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// For what others wait for. Short.
    Urgent,
    /// For the rest.
    Bulk,
}

/// Who asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    /// A member.
    Member(String),
    /// A member that has lost its store, or has one that does not count any more.
    Returning(String),
    /// Somebody without a certificate.
    Newcomer,
}

/// Something that was asked here.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) caller: Caller,
    pub(super) topic: String,
    pub(super) body: Vec<u8>,
    /// Takes the answer, or in words why there is none.
    pub(super) reply: oneshot::Sender<Result<Vec<u8>, String>>,
}

/// Why a question has no answer.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CallError {
    /// It was not even asked.
    #[error("{node} cannot be reached: {why}")]
    Unreachable {
        /// Who.
        node: String,
        /// Why not.
        why: String,
    },
    /// It may have been followed all the same.
    #[error("{node} did not reply within {limit:?}")]
    TimedOut {
        /// Who.
        node: String,
        /// How long it had.
        limit: Duration,
    },
    /// It may have been followed all the same.
    #[error("the connection to {0} closed before the reply arrived")]
    Lost(String),
    /// It says so itself.
    #[error("{node} answers: {why}")]
    Failed {
        /// Who.
        node: String,
        /// What it says.
        why: String,
    },
}

/// How one address of a member does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathStatus {
    /// Which.
    pub address: SocketAddr,
    /// Whether it works.
    pub state: PathState,
    /// Since when.
    pub since: Instant,
}

/// Whether an address works.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathState {
    /// It does.
    Up {
        /// How long the last question and its answer took.
        round_trip: Duration,
    },
    /// It does not.
    Down {
        /// Why, in words.
        why: String,
    },
}

/// What is known of another member by talking to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PeerStatus {
    pub(super) paths: Vec<PathStatus>,
    /// When it has last said anything.
    pub(super) heard: Option<Instant>,
    /// Whether it follows a leader that is well, or is one, as it says itself.
    pub(super) has_leader: bool,
}

impl PeerStatus {
    pub(super) fn is_up(&self) -> bool {
        self.paths.iter().any(|path| matches!(path.state, PathState::Up { .. }))
    }
}

/// Somebody who was not listened to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TurnedAway {
    /// Why, in words.
    pub why: String,
    /// When last.
    pub at: Instant,
}

/// Who this member is to others.
#[derive(Clone, Debug)]
pub(super) struct Myself {
    pub(super) node: String,
    pub(super) number: u64,
    pub(super) charter: Charter,
    pub(super) starts: Vec<Incarnation>,
}

/// All connections of a member. They end when it is dropped.
#[derive(Debug)]
pub(super) struct Transport {
    shared: Arc<Shared>,
    peers: Mutex<BTreeMap<String, Peer>>,
    listening: Mutex<JoinSet<()>>,
}

/// What connections have to know.
#[derive(Debug)]
struct Shared {
    tls: TlsSettings,
    myself: Myself,
    heartbeat: Duration,
    directory: watch::Sender<Directory>,
    /// The latest start of each member that was seen here, by number: one may speak before the log tells of it.
    seen: Mutex<BTreeMap<u64, Incarnation>>,
    turned_away: Mutex<BTreeMap<String, TurnedAway>>,
    /// Whether the voters go on in a history that this member has no part in.
    is_superseded: watch::Sender<bool>,
    has_leader: watch::Sender<bool>,
    pulse: Arc<Pulse>,
    inbox: mpsc::Sender<Question>,
}

/// Connections to another member.
#[derive(Debug)]
struct Peer {
    member: Member,
    links: Vec<Arc<Link>>,
    _tasks: JoinSet<()>,
}

impl Transport {
    /// Listens. Others are called once [`follow`](Self::follow) says who they are. Whoever speaks for a later history of the voters is
    /// told by `is_superseded`.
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

    /// Ends all connections, and gives the addresses free.
    pub(super) async fn hang_up(&self) {
        held(&self.peers).clear();
        let mut listening = std::mem::take(&mut *held(&self.listening));
        listening.shutdown().await;
    }

    /// These are the members now: calls who is new, and hangs up on who has left.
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

    /// Asks a member something.
    ///
    /// # Errors
    /// There is no answer; [`CallError::Unreachable`] alone says that the question has never left.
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

    /// Puts a question on the first connection that takes it; those that keep others waiting come last.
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

    /// What is known of the others.
    pub(super) fn peers(&self) -> BTreeMap<String, PeerStatus> {
        held(&self.peers).iter().map(|(name, peer)| (name.clone(), peer.status())).collect()
    }

    /// When a member has answered last, on any path.
    pub(super) fn heard(&self, node: &str) -> Option<Instant> {
        held(&self.peers).get(node)?.status().heard
    }

    /// The start of a member's daemon that has spoken last.
    pub(super) fn start_of(&self, number: u64) -> Option<Incarnation> {
        held(&self.shared.seen).get(&number).copied()
    }

    /// Who was not listened to.
    pub(super) fn turned_away(&self) -> BTreeMap<String, TurnedAway> {
        held(&self.shared.turned_away).clone()
    }

    /// Tells others whether this member follows a leader that is well, or is one.
    pub(super) fn tell_leader(&self, has_leader: bool) {
        self.shared.has_leader.send_if_modified(|known| std::mem::replace(known, has_leader) != has_leader);
        self.shared.pulse.set_calm(has_leader);
    }

    /// That member has spoken as a leader that is well, and need not be woken to say so. Of several addresses each is tried by itself.
    pub(super) fn hear_leader(&self, node: &str) {
        let peers = held(&self.peers);
        let peer = peers.get(node).filter(|peer| peer.member.addresses.len() == 1);
        let links = peer.into_iter().flat_map(|peer| &peer.links);
        links.filter(|link| link.lane == Lane::Urgent).for_each(|link| link.overhear());
    }

    /// What connections go by while there is such a leader.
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

    /// Looks at who speaks, and remembers its start.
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

/// A lock that a panic has left is as good as any: what is behind it changes in one step.
fn held<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
