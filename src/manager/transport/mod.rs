//! Request and reply connections between members, over every address of each member.
//!
//! Each address has two persistent connections, so that urgent messages (heartbeats, votes) never wait behind long
//! ones. A request takes the first working address. The state of each path is known in advance, and shown in the status
//! with the reason. `handshake` checks every caller before its messages are processed.
//!
//! Not here: the contents of requests.

mod binding;
mod callers;
mod data_connection;
mod detour;
mod exiting;
mod failure;
mod frame;
mod handshake;
mod link;
mod listener;
mod on_demand;
mod path_race;
mod ping;
mod round_trip;
mod source_address;
mod streams;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::heartbeat::HeartbeatSignal;
use super::identity::TlsSettings;
pub use data_connection::DataConnection;
pub(super) use failure::RequestFailure;
pub(super) use frame::{Frame, FrameKind};
pub(super) use handshake::MemberDirectory;
use handshake::{Hello, Rejection};
use link::{MemberLink, Outgoing};
pub use path_race::MeasuredPath;
use shimai_cluster::state::{ClusterState, Incarnation, Member, MembershipEpoch};
use shimai_io::clock;
use shimai_io::task::boxed;
use shimai_io::tcp::SocketError;
use shimai_io::watched::Watched;
use shimai_model::time::Instant;
pub(super) use source_address::connect_as_member;
pub use streams::IncomingStream;
pub(super) use streams::StreamHandlers;

/// The queue length for incoming requests.
const INBOX_MAX: usize = 256;

/// The number of refused callers that are remembered.
const REJECTED_CALLERS_MAX: usize = 32;

/// The timeout for the TLS and cluster handshakes.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The topic of Raft's AppendEntries requests.
pub(super) const APPEND: &str = "append";

type ReplyReceiver = oneshot::Receiver<Result<Vec<u8>, RequestFailure>>;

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

/// A request received from another member.
#[derive(Debug)]
pub(super) struct IncomingRequest {
    pub(super) caller: Caller,
    pub(super) topic: String,
    pub(super) body: Vec<u8>,
    /// The channel for the reply or an error message.
    pub(super) reply: oneshot::Sender<Result<Vec<u8>, RequestFailure>>,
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
        /// How long the request waited for a reply.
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
pub(super) struct PeerLinkStatus {
    pub(super) paths: Vec<PathStatus>,
    /// When the last message from the member arrived.
    pub(super) last_contact: Option<Instant>,
    /// Whether the member has replied to a ping on a connection that is still up.
    has_replied: bool,
    /// Whether the member reports that it is, or follows, a healthy leader.
    pub(super) has_leader: bool,
    /// The round-trip time to a majority of the votes that the member reports, while it is connected.
    pub(super) distance: Option<Duration>,
    /// Whether the connections were closed as idle, so that the other fields say nothing about the member.
    pub(super) is_unchecked: bool,
}

impl PeerLinkStatus {
    /// Whether the member is reachable, and has reported that it has no leader.
    pub(super) fn is_leaderless(&self) -> bool {
        self.has_replied && !self.has_leader
    }

    pub(super) fn is_up(&self) -> bool {
        self.paths.iter().any(|path| matches!(path.state, PathState::Up { .. }))
    }
}

/// The record of a refused caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedCaller {
    /// The reason for the refusal.
    pub why: String,
    /// When the caller was last refused.
    pub at: Instant,
}

/// The identity that this member presents in handshakes.
#[derive(Clone, Debug)]
pub(super) struct LocalIdentity {
    pub(super) node: String,
    pub(super) number: u64,
    pub(super) epoch: MembershipEpoch,
    pub(super) starts: Vec<Incarnation>,
}

/// All connections of a member. Dropping it closes them.
#[derive(Debug)]
pub(super) struct Transport {
    shared: Arc<TransportShared>,
    peers: Mutex<BTreeMap<String, Peer>>,
    listening: Mutex<BTreeMap<SocketAddr, JoinSet<()>>>,
}

/// The state shared by all connections.
#[derive(Debug)]
struct TransportShared {
    /// The runtime of the links. A request from another runtime can start them.
    runtime: tokio::runtime::Handle,
    tls: TlsSettings,
    local_identity: LocalIdentity,
    heartbeat: Duration,
    directory: watch::Sender<MemberDirectory>,
    /// The latest incarnation seen of each member, by number. A member may connect before the log has its incarnation.
    incarnations: Mutex<BTreeMap<u64, Incarnation>>,
    /// The catalog level in the latest handshake of each member, by name.
    catalog_levels: Mutex<BTreeMap<String, u32>>,
    callers: Mutex<callers::Callers>,
    rejected_callers: Mutex<BTreeMap<String, RejectedCaller>>,
    /// Whether the voters have continued in a membership epoch that excludes this member.
    is_superseded: watch::Sender<bool>,
    /// Whether this member's log is stalled. It then serves no member and sends only pings, so that the others declare it lost
    /// and its leases expire.
    is_stalled: watch::Receiver<bool>,
    has_leader: watch::Sender<bool>,
    exiting: exiting::ExitingMembers,
    /// The round-trip time from this member to a majority of the votes.
    distance: Mutex<Option<Duration>>,
    /// The paths to each connected member that has several addresses.
    measured_paths: watch::Sender<BTreeMap<String, Vec<MeasuredPath>>>,
    heartbeat_signal: Arc<HeartbeatSignal>,
    /// Signals that a member has connected, so that a connection to it is worth trying at once.
    member_connected: Notify,
    /// Signals that an outgoing connection was established or has failed.
    attempt_ended: Notify,
    /// Signals each rejection by a peer that has removed this member from its list.
    dismissed: Notify,
    inbox: mpsc::Sender<IncomingRequest>,
    streams: StreamHandlers,
}

/// The outgoing connections to another member.
#[derive(Debug)]
struct Peer {
    member: Member,
    /// Empty while the connections are closed as idle.
    links: Vec<Arc<MemberLink>>,
    tasks: JoinSet<()>,
    usage: on_demand::Usage,
}

impl Transport {
    /// Starts listening. Outgoing connections begin once [`update_members`](Self::update_members) supplies the members. `is_superseded`
    /// is set when a peer shows a later membership epoch.
    pub(super) fn start(
        tls: TlsSettings,
        local_identity: LocalIdentity,
        listen: &[SocketAddr],
        heartbeat: Duration,
        is_superseded: watch::Sender<bool>,
        is_stalled: watch::Receiver<bool>,
        streams: StreamHandlers,
    ) -> Result<(Self, mpsc::Receiver<IncomingRequest>), SocketError> {
        let (inbox, requests) = mpsc::channel(INBOX_MAX);
        let directory = MemberDirectory { epoch: local_identity.epoch, ..MemberDirectory::default() };
        let shared = Arc::new(TransportShared {
            runtime: tokio::runtime::Handle::current(),
            tls,
            local_identity,
            heartbeat,
            directory: watch::Sender::new(directory),
            incarnations: Mutex::default(),
            catalog_levels: Mutex::default(),
            rejected_callers: Mutex::default(),
            is_superseded,
            is_stalled,
            callers: Mutex::default(),
            has_leader: watch::Sender::new(false),
            exiting: exiting::ExitingMembers::default(),
            distance: Mutex::default(),
            measured_paths: watch::Sender::default(),
            heartbeat_signal: Arc::default(),
            member_connected: Notify::new(),
            dismissed: Notify::new(),
            attempt_ended: Notify::new(),
            inbox,
            streams,
        });
        let transport = Self { shared, peers: Mutex::default(), listening: Mutex::default() };
        transport.listen_on_any(listen)?;
        detour::serve(&transport.shared);
        Ok((transport, requests))
    }

    /// Closes all connections, and releases the listening addresses.
    pub(super) async fn close(&self) {
        self.peers.lock().clear();
        let listening = std::mem::take(&mut *self.listening.lock());
        for mut task in listening.into_values() {
            task.shutdown().await;
        }
    }

    /// Updates the member list: connects to new members, and disconnects from removed ones.
    pub(super) fn update_members(&self, members: &BTreeMap<String, Member>) {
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
        let mut peers = self.peers.lock();
        peers.retain(|name, peer| members.get(name).is_some_and(|member| is_same(&peer.member, member)));
        self.shared.measured_paths.send_if_modified(|all| {
            let before = all.len();
            all.retain(|name, _| peers.contains_key(name));
            all.len() < before
        });
        for (name, member) in members.iter().filter(|(name, _)| **name != self.shared.local_identity.node) {
            peers.entry(name.clone()).or_insert_with(|| Peer::new(&self.shared, name, member));
        }
    }

    /// Refuses members whose programs cannot apply the catalog, once the state has one.
    pub(super) fn require_catalog_of(&self, state: &ClusterState) {
        let level = state.required_level();
        self.shared
            .directory
            .send_if_modified(|directory| std::mem::replace(&mut directory.catalog_level, level) != level);
    }

    /// This member's TLS configurations.
    pub(super) fn tls(&self) -> TlsSettings {
        self.shared.tls.clone()
    }

    /// Sends a request to a member, and waits for the reply.
    ///
    /// # Errors
    /// There is no reply. Only [`CallError::Unreachable`] guarantees that the request was not sent.
    pub(super) async fn request(
        &self,
        node: &str,
        lane: Lane,
        topic: &str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, CallError> {
        let began = tokio::time::Instant::now();
        let _open = self.hold_open(node, lane, began + limit.min(HANDSHAKE_TIMEOUT)).await;
        let (reply, response) = oneshot::channel();
        let second = self.send(node, lane, Outgoing { topic: topic.to_owned(), body, reply })?;
        let response = async {
            let Some(second) = second else { return response.await.ok() };
            tokio::select! {
                Ok(reply) = response => Some(reply),
                Ok(reply) = second => Some(reply),
                else => None,
            }
        };
        match tokio::time::timeout(limit.saturating_sub(began.elapsed()), response).await {
            Ok(Some(Ok(body))) => Ok(body),
            Ok(Some(Err(why))) => Err(CallError::Failed { node: node.to_owned(), why: why.to_string() }),
            Ok(None) => Err(CallError::Lost(node.to_owned())),
            Err(_) => Err(CallError::TimedOut { node: node.to_owned(), limit }),
        }
    }

    /// Queues a request on the first connection that accepts it. Failed paths and stalled connections are tried last.
    ///
    /// Raft's short messages also take a second path, whose reply is returned here. They may arrive twice, and one lost heartbeat
    /// of an idle leader would start an election.
    fn send(&self, node: &str, lane: Lane, mut request: Outgoing) -> Result<Option<ReplyReceiver>, CallError> {
        let peers = self.peers.lock();
        let unreachable = |why: String| CallError::Unreachable { node: node.to_owned(), why };
        let peer = peers.get(node).ok_or_else(|| unreachable("it is not a member".into()))?;
        if self.shared.is_stalled.current() {
            return Err(unreachable(link::LinkError::Stalled.to_string()));
        }
        let stall_timeout = 2 * self.shared.heartbeat;
        let mut links: Vec<&Arc<MemberLink>> = peer.links.iter().filter(|link| link.lane == lane).collect();
        links.sort_by_cached_key(|link| (self.shared.has_failed(node, link.address), link.is_stalled(stall_timeout)));
        let is_doubled = links.len() > 1 && lane == Lane::Urgent && request.topic == APPEND;
        let body = is_doubled.then(|| request.body.clone());
        let mut links = links.into_iter();
        while let Some(link) = links.next() {
            match link.send(request) {
                Ok(()) => {
                    return Ok(body.and_then(|body| {
                        let (reply, response) = oneshot::channel();
                        let second = links.find(|it| it.is_connected())?;
                        second.send(Outgoing { topic: APPEND.to_owned(), body, reply }).ok().map(|()| response)
                    }));
                }
                Err(back) => request = back,
            }
        }
        if peer.is_unchecked(lane) {
            return Err(unreachable("there is no connection".into()));
        }
        let reasons = peer.status().paths.into_iter().map(|path| match path.state {
            PathState::Down { why } => format!("{}: {why}", path.address),
            PathState::Up { .. } => format!("{}: the send queue is full", path.address),
        });
        Err(unreachable(reasons.collect::<Vec<_>>().join("; ")))
    }

    /// The status of all other members, by name.
    pub(super) fn peers(&self) -> BTreeMap<String, PeerLinkStatus> {
        self.peers.lock().iter().map(|(name, peer)| (name.clone(), self.status_of(name, peer))).collect()
    }

    fn status_of(&self, node: &str, peer: &Peer) -> PeerLinkStatus {
        let mut status = peer.status();
        status.last_contact = self.shared.callers.lock().last_contact(node, status.last_contact);
        status
    }

    pub(super) fn catalog_level_of(&self, node: &str) -> Option<u32> {
        self.shared.catalog_levels.lock().get(node).copied()
    }

    pub(super) fn measured_paths(&self) -> watch::Receiver<BTreeMap<String, Vec<MeasuredPath>>> {
        self.shared.measured_paths.subscribe()
    }

    /// The estimated round-trip time to each member that was ever reached, by number, on the path that requests take.
    pub(super) fn round_trips(&self) -> BTreeMap<u64, Duration> {
        let round_trip = |peer: &Peer| {
            let measured = peer.links.iter().filter(|link| link.lane == Lane::Urgent && link.round_trip().is_some());
            Some((peer.member.number, measured.min_by_key(|link| !link.is_connected())?.round_trip()?))
        };
        self.peers.lock().values().filter_map(round_trip).collect()
    }

    /// Whether the path to this address of a member has ever been up.
    pub(super) fn has_reached(&self, node: &str, address: SocketAddr) -> bool {
        let was_up = |link: &Arc<MemberLink>| link.address == address && link.round_trip().is_some();
        self.peers.lock().get(node).is_some_and(|peer| peer.links.iter().any(was_up))
    }

    /// Sets the distance that ping replies report to the peers.
    pub(super) fn set_distance(&self, distance: Option<Duration>) {
        *self.shared.distance.lock() = distance;
    }

    /// Whether any connection to a member is up, in either lane. If none is, a request fails without being sent.
    pub(super) fn is_connected(&self, node: &str) -> bool {
        self.peers.lock().get(node).is_some_and(|peer| peer.links.iter().any(|link| link.is_connected()))
    }

    /// Whether a member refuses this node because it does not list it as a member.
    pub(super) fn denies_membership(&self, node: &str) -> bool {
        self.peers.lock().get(node).is_some_and(|peer| peer.links.iter().any(|link| link.denies_membership()))
    }

    /// When a member last replied, on any path.
    pub(super) fn last_contact(&self, node: &str) -> Option<Instant> {
        self.status_of(node, self.peers.lock().get(node)?).last_contact
    }

    /// The incarnation in a member's most recent handshake.
    pub(super) fn incarnation_of(&self, number: u64) -> Option<Incarnation> {
        self.shared.incarnations.lock().get(&number).copied()
    }

    /// Returns when a peer that once accepted this member rejects it as no member.
    pub(super) async fn dismissed(&self) {
        self.shared.dismissed.notified().await;
    }

    /// The recently refused callers, by name or address.
    pub(super) fn rejected_callers(&self) -> BTreeMap<String, RejectedCaller> {
        self.shared.rejected_callers.lock().clone()
    }

    /// Sets whether this member is, or follows, a healthy leader. Ping replies report that to the peers.
    pub(super) fn set_has_leader(&self, has_leader: bool) {
        self.shared.has_leader.send_if_modified(|known| std::mem::replace(known, has_leader) != has_leader);
        self.shared.heartbeat_signal.set_idle(has_leader);
    }

    /// Counts a healthy leader's message as a sign of life, which saves pinging it. If it has several addresses, each
    /// is still pinged.
    pub(super) fn on_leader_message(&self, node: &str) {
        let peers = self.peers.lock();
        let peer = peers.get(node).filter(|peer| peer.member.addresses.len() == 1);
        let links = peer.into_iter().flat_map(|peer| &peer.links);
        links.filter(|link| link.lane == Lane::Urgent).for_each(|link| link.on_peer_message());
    }

    /// The heartbeat signal that paces the pings while there is a healthy leader.
    pub(super) fn heartbeat_signal(&self) -> &HeartbeatSignal {
        &self.shared.heartbeat_signal
    }
}

impl Peer {
    fn new(shared: &Arc<TransportShared>, name: &str, member: &Member) -> Self {
        let (links, tasks, usage) = Default::default();
        let mut peer = Self { member: member.clone(), links, tasks, usage };
        peer.connect(shared, name);
        peer
    }

    /// Starts the links, unless they exist.
    fn connect(&mut self, shared: &Arc<TransportShared>, name: &str) {
        let Self { member, links, tasks, .. } = self;
        if !links.is_empty() {
            return;
        }
        let has_several = member.addresses.len() > 1;
        if has_several {
            let paths = member.addresses.iter().copied().map(MeasuredPath::new).collect();
            shared.measured_paths.send_modify(|all| drop(all.insert(name.to_owned(), paths)));
        }
        for address in &member.addresses {
            let path_failed = Arc::new(Notify::new());
            for lane in [Lane::Urgent, Lane::Bulk] {
                let mut link = MemberLink::new(*address, lane);
                link.is_compared = has_several && lane == Lane::Urgent;
                let link = Arc::new(link);
                links.push(Arc::clone(&link));
                let task = link.stay_connected(Arc::clone(shared), name.to_owned(), Arc::clone(&path_failed));
                tasks.spawn_on(boxed(task), &shared.runtime);
            }
        }
    }

    fn status(&self) -> PeerLinkStatus {
        if self.is_unchecked(Lane::Urgent) {
            return PeerLinkStatus { is_unchecked: true, ..PeerLinkStatus::default() };
        }
        let mut status = PeerLinkStatus::default();
        for link in self.links.iter().filter(|link| link.lane == Lane::Urgent) {
            link.add_to(&mut status);
        }
        status
    }
}

impl TransportShared {
    /// Whether a member replies only at its other addresses.
    fn has_failed(&self, node: &str, address: SocketAddr) -> bool {
        let has_failed = |path: &MeasuredPath| path.address == address && path.failed_at.is_some();
        self.measured_paths.with_current(|all| all.get(node).is_some_and(|paths| paths.iter().any(has_failed)))
    }

    fn hello(&self) -> Hello {
        let LocalIdentity { node, number, epoch, starts } = &self.local_identity;
        Hello { is_exiting: self.is_exiting(), ..Hello::new(node, *number, *epoch, starts.clone()) }
    }

    /// Validates a peer's handshake, and records its incarnation.
    fn validate_hello(&self, hello: &Hello, fingerprint: &str) -> Result<(), Rejection> {
        let seen = self.incarnations.lock().get(&hello.number).copied();
        let verdict = self.directory.with_current(|directory| directory.validate(hello, fingerprint, seen));
        if let Err(Rejection::Epoch { expected, found, .. }) = verdict {
            self.supersede(found.number > expected.number);
        }
        if matches!(verdict, Ok(()) | Err(Rejection::TooOld { .. })) {
            self.catalog_levels.lock().insert(hello.node.clone(), hello.catalog_level.unwrap_or(0));
        }
        verdict?;
        if let Some(latest) = hello.latest() {
            self.incarnations.lock().insert(hello.number, latest);
        }
        Ok(())
    }

    fn supersede(&self, is_superseded: bool) {
        self.is_superseded.send_if_modified(|known| is_superseded && !std::mem::replace(known, true));
    }

    fn record_rejection(&self, caller_name: String, why: String) {
        let mut all = self.rejected_callers.lock();
        if all.get(&caller_name).is_none_or(|known| known.why != why) {
            tracing::warn!(caller = caller_name, "rejected a connection: {why}");
        }
        all.insert(caller_name, RejectedCaller { why, at: clock::now() });
        if all.len() > REJECTED_CALLERS_MAX {
            let oldest = all.iter().min_by_key(|(_, rejected)| rejected.at).map(|(caller_name, _)| caller_name.clone());
            oldest.map(|caller_name| all.remove(&caller_name));
        }
    }
}
