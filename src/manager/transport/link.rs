//! One outgoing connection to a member, which reconnects whenever it ends.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant as Deadline, sleep, sleep_until, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::RequestFailure;
use super::handshake::{Hello, Rejection};
use super::path_race::{self, PathEvent};
use super::ping::{self, PingReply};
use super::round_trip::RoundTrips;
use super::{
    Frame, FrameKind, HANDSHAKE_TIMEOUT, Lane, PathState, PathStatus, PeerLinkStatus, TransportShared,
    connect_as_member, frame,
};
use crate::identity::fingerprint;
use shimai_io::clock;
use shimai_io::tcp::{self, StreamOptions};
use shimai_io::watched::{WatchReceiver, Watched};
use shimai_model::time::Instant;

/// The length of a connection's send queue. More requests would only arrive late.
const QUEUE_MAX: usize = 64;

/// The initial and the maximum delay before reconnecting.
const RECONNECT_DELAYS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The timeout for a TCP connection. It covers one repeated SYN; the kernel's later ones would come long after an outage has ended.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The ping timeout after which an urgent connection is closed.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The ping timeout for a bulk connection.
const BULK_PING_TIMEOUT: Duration = Duration::from_secs(10);

/// While there is a leader, a ping is due after this many heartbeat intervals, and is sent at the next idle heartbeat.
/// That is before the leader declares a member lost, at two thirds of a lease.
const IDLE_PING_HEARTBEATS: u32 = 10;

/// The maximum age of the round-trip time in the status. Every connection is pinged at least this often.
const ROUND_TRIP_AGE_MAX: Duration = Duration::from_secs(5);

/// The number of pending requests at which abandoned ones are removed.
const PENDING_SWEEP_THRESHOLD: usize = 256;

/// The socket buffer size of an urgent connection. It is small, because a heartbeat waits behind buffered bytes.
const URGENT_BUFFER: usize = 64 << 10;

/// The largest TCP segment of both lanes, which fits IPv6's minimum MTU. A path with a wrong MTU would otherwise carry the pings,
/// so that the member seems healthy, but no log entries.
const SEGMENT_BYTES_MAX: u32 = 1220;

/// A request that is queued for sending.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) topic: String,
    pub(super) body: Vec<u8>,
    pub(super) reply: ReplySender,
}

type ReplySender = oneshot::Sender<Result<Vec<u8>, RequestFailure>>;

/// The reason why a connection ended, or could not be established.
#[derive(Debug, Error)]
pub(super) enum LinkError {
    #[error("no reply for {0:?}")]
    TimedOut(Duration),
    #[error("{0}")]
    Network(#[from] io::Error),
    #[error("{0}")]
    Socket(#[from] tcp::SocketError),
    #[error("rejected by the other member: {0}")]
    RejectedByPeer(Rejection),
    #[error("a different member answered: {0}")]
    PeerRejected(Rejection),
    #[error("the member sent an invalid message")]
    Malformed,
    #[error("the state directory of this node does not respond")]
    Stalled,
}

/// The outgoing connection to one address of a member, for one lane.
#[derive(Debug)]
pub(super) struct MemberLink {
    pub(super) address: SocketAddr,
    pub(super) lane: Lane,
    /// Whether its pings are compared with those on the other paths to the member.
    pub(super) is_compared: bool,
    link_state: Mutex<TransportLinkState>,
}

#[derive(Debug)]
struct TransportLinkState {
    state: PathState,
    since: Instant,
    queue: Option<mpsc::Sender<Outgoing>>,
    /// When the first request since the last reply was queued.
    requested_at: Option<Instant>,
    last_contact: Option<Instant>,
    /// The reply to the last ping on the current connection. `None` before the first one.
    reported: Option<PingReply>,
    /// Kept while the link is down.
    round_trips: Option<RoundTrips>,
    has_failed: bool,
    /// Whether the peer has ended the last attempt because it does not list this node as a member.
    denies_membership: bool,
}

impl MemberLink {
    pub(super) fn new(address: SocketAddr, lane: Lane) -> Self {
        let state = PathState::Down { why: "no connection was attempted yet".into() };
        let since = clock::now();
        let queue = None;
        let requested_at = None;
        let last_contact = None;
        Self {
            address,
            lane,
            is_compared: false,
            link_state: Mutex::new(TransportLinkState {
                state,
                since,
                queue,
                requested_at,
                last_contact,
                reported: None,
                round_trips: None,
                has_failed: false,
                denies_membership: false,
            }),
        }
    }

    /// Whether a request has gone unanswered for longer than `reply_timeout`, so that another path is preferable.
    pub(super) fn is_stalled(&self, reply_timeout: Duration) -> bool {
        let reply_timeout = reply_timeout + self.round_trip().unwrap_or_default();
        self.link_state.lock().requested_at.is_some_and(|requested_at| clock::now().since(requested_at) > reply_timeout)
    }

    /// Notes that the peer sent a message on its own connection. That proves nothing about this one, which is still
    /// pinged if a request is unanswered or its round-trip time is stale.
    pub(super) fn on_peer_message(&self) {
        let mut link_state = self.link_state.lock();
        if link_state.queue.is_some() && link_state.requested_at.is_none() {
            link_state.last_contact = Some(clock::now());
        }
    }

    /// The estimated round-trip time, if the link has ever been up.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.link_state.lock().round_trips.as_ref().map(RoundTrips::estimate)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.link_state.lock().queue.is_some()
    }

    /// Whether the link is down because the peer does not list this node as a member.
    pub(super) fn denies_membership(&self) -> bool {
        let link_state = self.link_state.lock();
        link_state.queue.is_none() && link_state.denies_membership
    }

    pub(super) fn up_since(&self) -> Option<Instant> {
        let link_state = self.link_state.lock();
        link_state.queue.is_some().then_some(link_state.since)
    }

    /// Whether the first attempt to connect is still in progress.
    pub(super) fn is_untried(&self) -> bool {
        let link_state = self.link_state.lock();
        link_state.queue.is_none() && !link_state.has_failed
    }

    /// Queues a request, or returns it if the link is down or its queue is full.
    pub(super) fn send(&self, request: Outgoing) -> Result<(), Outgoing> {
        let mut link_state = self.link_state.lock();
        let Some(queue) = &link_state.queue else { return Err(request) };
        queue.try_send(request).map_err(mpsc::error::TrySendError::into_inner)?;
        link_state.requested_at.get_or_insert_with(clock::now);
        Ok(())
    }

    pub(super) fn add_to(&self, status: &mut PeerLinkStatus) {
        let link_state = self.link_state.lock();
        status.paths.push(PathStatus {
            address: self.address,
            state: link_state.state.clone(),
            since: link_state.since,
        });
        status.last_contact = status.last_contact.max(link_state.last_contact);
        if let Some(reported) = link_state.reported {
            status.has_replied = true;
            status.has_leader |= reported.has_leader;
            status.distance = status.distance.max(reported.distance);
        }
    }

    /// Keeps the link connected, reconnecting with exponential backoff.
    ///
    /// Both lanes of an address share `path_failed`. When the urgent lane cannot even connect, the bulk lane gives up its connection,
    /// because the back-off of its retransmissions would outlast the outage.
    pub(super) async fn stay_connected(
        self: Arc<Self>,
        shared: Arc<TransportShared>,
        node: String,
        path_failed: Arc<Notify>,
    ) {
        let mut pause = RECONNECT_DELAYS.0;
        loop {
            let member_connected = shared.member_connected.notified();
            let Err(reason) = tokio::select! {
                ended = self.run_connection(&shared, &node) => ended,
                () = path_failed.notified() => Err(LinkError::TimedOut(CONNECT_TIMEOUT)),
            };
            if self.lane == Lane::Urgent && matches!(reason, LinkError::TimedOut(_)) && !self.is_connected() {
                path_failed.notify_waiters();
            }
            if let LinkError::RejectedByPeer(rejection) = &reason {
                shared.supersede(rejection.makes_store_obsolete());
                if matches!(rejection, Rejection::UnknownMember(_)) && self.round_trip().is_some() {
                    shared.dismissed.notify_waiters();
                }
            }
            self.link_state.lock().denies_membership =
                matches!(&reason, LinkError::RejectedByPeer(rejection) if rejection.denies_membership());
            let was_up = self.set_down(&node, reason.to_string());
            if was_up {
                self.record(&shared, &node, PathEvent::Closed);
            }
            shared.attempt_ended.notify_waiters();
            pause = if was_up { RECONNECT_DELAYS.0 } else { (2 * pause).min(RECONNECT_DELAYS.1) };
            sleep(RECONNECT_DELAYS.0).await;
            let _ = timeout(pause - RECONNECT_DELAYS.0, member_connected).await;
        }
    }

    /// Passes an event of the urgent lane to the comparison of the member's paths, if it has several.
    fn record(&self, shared: &TransportShared, node: &str, event: PathEvent) {
        if self.is_compared {
            shared.measured_paths.send_if_modified(|all| {
                all.get_mut(node).is_some_and(|paths| path_race::record(paths, clock::now(), self.address, event))
            });
        }
    }

    fn set_down(&self, node: &str, why: String) -> bool {
        let mut link_state = self.link_state.lock();
        let was_up = matches!(link_state.state, PathState::Up { .. });
        let state = PathState::Down { why };
        if link_state.state != state {
            // The reasons alternate for as long as a spare network is down, or a cable leads to another member.
            let is_repeated = self.is_compared && link_state.has_failed && !was_up;
            if let (Lane::Urgent, PathState::Down { why }, false) = (self.lane, &state, is_repeated) {
                tracing::info!(node, address = %self.address, "path: down ({why})");
            }
            link_state.since = if was_up { clock::now() } else { link_state.since };
            link_state.state = state;
        }
        (link_state.queue, link_state.requested_at, link_state.reported) = (None, None, None);
        link_state.has_failed = true;
        was_up
    }

    fn set_up(&self, node: &str, queue: mpsc::Sender<Outgoing>, round_trip: Duration) {
        let mut link_state = self.link_state.lock();
        if self.lane == Lane::Urgent {
            tracing::info!(node, address = %self.address, "path: up");
        }
        (link_state.state, link_state.since, link_state.queue) =
            (PathState::Up { round_trip }, clock::now(), Some(queue));
        link_state.last_contact = Some(link_state.since);
        link_state.round_trips.get_or_insert(RoundTrips::new(round_trip)).record(round_trip);
    }

    /// Connects, and exchanges requests and replies until the connection fails.
    async fn run_connection(&self, shared: &Arc<TransportShared>, node: &str) -> Result<Infallible, LinkError> {
        let connected = timeout(HANDSHAKE_TIMEOUT, self.connect(shared, node, Some(SEGMENT_BYTES_MAX))).await;
        let (stream, round_trip) = connected.map_err(|_| LinkError::TimedOut(HANDSHAKE_TIMEOUT))??;
        let (mut reader, mut writer) = tokio::io::split(stream);
        let pending: Mutex<BTreeMap<u64, ReplySender>> = Mutex::default();
        let (queue, mut requests) = mpsc::channel(QUEUE_MAX);
        self.set_up(node, queue.clone(), round_trip);
        shared.attempt_ended.notify_waiters();
        let reading = async {
            loop {
                let response = Frame::read(&mut reader, frame::MESSAGE_BYTES_MAX).await?;
                self.on_reply();
                let reply = pending.lock().remove(&response.id);
                let body = match response.kind {
                    FrameKind::Reply => Ok(response.body),
                    FrameKind::Failure => {
                        Err(RequestFailure::Refused(String::from_utf8_lossy(&response.body).into_owned()))
                    }
                    FrameKind::Request => return Err(LinkError::Malformed),
                };
                // The caller may have timed out.
                reply.map(|reply| reply.send(body));
            }
        };
        let writing = async {
            let mut id = 0;
            loop {
                let Some(Outgoing { topic, body, reply }) = requests.recv().await else {
                    return std::future::pending().await;
                };
                // Skip abandoned requests, such as a late heartbeat or a repeated long message.
                if reply.is_closed() {
                    continue;
                }
                id += 1;
                {
                    let mut pending = pending.lock();
                    if pending.len() >= PENDING_SWEEP_THRESHOLD {
                        pending.retain(|_, reply| !reply.is_closed());
                    }
                    pending.insert(id, reply);
                }
                Frame { id, kind: FrameKind::Request, topic, body }.write(&mut writer).await?;
            }
        };
        tokio::select! {
            error = reading => error,
            error = writing => error,
            silence = self.ping_loop(&queue, shared, node) => Err(silence),
        }
    }

    pub(super) async fn connect(
        &self,
        shared: &TransportShared,
        node: &str,
        segment_max: Option<u32>,
    ) -> Result<(TlsStream<TcpStream>, Duration), LinkError> {
        self.record(shared, node, PathEvent::Asked(self.round_trip().unwrap_or_default()));
        let own =
            shared.directory.with_current(|it| Some(it.members.get(&shared.local_identity.node)?.addresses.clone()));
        let socket =
            timeout(CONNECT_TIMEOUT, connect_as_member(&own.unwrap_or_default(), self.address, segment_max)).await;
        let socket = socket.map_err(|_| LinkError::TimedOut(CONNECT_TIMEOUT))?;
        if socket.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            let source = socket.as_ref().ok().and_then(|socket| socket.local_addr().ok());
            self.record(shared, node, PathEvent::Reached(source.map(|source| source.ip())));
        }
        let socket = socket?;
        let buffer = (self.lane == Lane::Urgent).then_some(URGENT_BUFFER);
        let options = StreamOptions {
            send_buffer: buffer,
            receive_buffer: buffer,
            user_timeout: Some(BULK_PING_TIMEOUT),
            keepalive: None,
        };
        tcp::configure(&socket, &options)?;
        authenticate(shared, node, socket).await
    }

    fn on_reply(&self) {
        let mut link_state = self.link_state.lock();
        (link_state.requested_at, link_state.last_contact) = (None, Some(clock::now()));
    }

    /// Pings the peer periodically, and returns when a ping times out. The reply says whether the peer has a leader,
    /// which is urgent only while this member has none.
    async fn ping_loop(&self, queue: &mpsc::Sender<Outgoing>, shared: &TransportShared, node: &str) -> LinkError {
        let (interval, reply_timeout) = match self.lane {
            Lane::Urgent => (shared.heartbeat, PING_TIMEOUT),
            Lane::Bulk => (ROUND_TRIP_AGE_MAX, BULK_PING_TIMEOUT),
        };
        let mut has_leader = shared.has_leader.subscribe();
        loop {
            let requested_at = clock::now();
            if self.ping(queue, shared, node, reply_timeout).await.is_none() {
                return LinkError::TimedOut(reply_timeout);
            }
            let is_idle = has_leader.current_and_update();
            if self.is_compared && is_idle {
                let _ = timeout(path_race::ping_pause(clock::now()), has_leader.changed()).await;
                continue;
            }
            let idle_interval = (shared.heartbeat * IDLE_PING_HEARTBEATS).min(PING_TIMEOUT / 2);
            let pause = if is_idle { interval.max(idle_interval) } else { interval };
            let mut rest = Some(pause);
            while let Some(length) = rest {
                tokio::select! {
                    () = shared.heartbeat_signal.sleep_until(Deadline::now() + length) => {}
                    _ = has_leader.changed() => {}
                }
                rest = self.ping_delay(requested_at, pause).filter(|_| has_leader.current_and_update());
            }
        }
    }

    /// Sends a ping and records the reply. Returns `None` if there is none in time.
    ///
    /// An election waits until the peer reports that it has no leader either. So while this member has none, a distant peer gets a
    /// ping at every heartbeat interval, without waiting for the previous reply.
    async fn ping(
        &self,
        queue: &mpsc::Sender<Outgoing>,
        shared: &TransportShared,
        node: &str,
        limit: Duration,
    ) -> Option<()> {
        let mut unanswered = VecDeque::new();
        let mut has_leader = shared.has_leader.subscribe();
        loop {
            let (reply, response) = oneshot::channel();
            let sent_at = Deadline::now();
            let request = Outgoing { topic: "ping".into(), body: ping::REQUEST.to_vec(), reply };
            timeout(limit, queue.send(request)).await.ok()?.ok()?;
            self.record(shared, node, PathEvent::Asked(self.round_trip().unwrap_or_default()));
            unanswered.push_back((sent_at, response));
            let is_distant = self.lane == Lane::Urgent && self.round_trip() > Some(shared.heartbeat);
            loop {
                let Some((oldest, response)) = unanswered.front_mut() else { return Some(()) };
                let next_is_due = async {
                    sleep_until(sent_at + shared.heartbeat).await;
                    has_leader.wait_for(|has_leader| !has_leader).await.is_ok()
                };
                let body = tokio::select! {
                    body = timeout_at(*oldest + limit, response) => body.ok()?.ok()?.ok()?,
                    true = next_is_due, if is_distant => break,
                };
                let reply = PingReply::decode(&body);
                shared.exiting.note(node, reply.is_exiting);
                self.on_ping_reply(reply, oldest.elapsed());
                self.record(shared, node, PathEvent::Replied(clock::now().before(oldest.elapsed())));
                unanswered.pop_front();
            }
        }
    }

    fn on_ping_reply(&self, reply: PingReply, round_trip: Duration) {
        let mut link_state = self.link_state.lock();
        (link_state.state, link_state.reported) = (PathState::Up { round_trip }, Some(reply));
        link_state.round_trips.iter_mut().for_each(|round_trips| round_trips.record(round_trip));
    }

    /// How much longer the next ping can wait, given the last one at `requested_at`. Replies to other requests also count as
    /// signs of life.
    fn ping_delay(&self, requested_at: Instant, pause: Duration) -> Option<Duration> {
        let link_state = self.link_state.lock();
        let due = (link_state.last_contact? + pause).min(requested_at + ROUND_TRIP_AGE_MAX);
        let is_rising = link_state.round_trips.as_ref().is_some_and(RoundTrips::is_rising);
        let has_leader = link_state.reported?.has_leader;
        Some(due.since(clock::now())).filter(|rest| has_leader && !is_rising && !rest.is_zero())
    }
}

/// Runs the TLS and member handshakes with `node` on a connected socket. Also returns the round-trip time.
pub(super) async fn authenticate(
    shared: &TransportShared,
    node: &str,
    socket: TcpStream,
) -> Result<(TlsStream<TcpStream>, Duration), LinkError> {
    let name = ServerName::try_from(node.to_owned()).map_err(|_| LinkError::Malformed)?;
    let mut stream = TlsConnector::from(Arc::clone(&shared.tls.client)).connect(name, socket).await?;
    let requested_at = clock::now();
    let body = serde_json::to_vec(&shared.hello()).map_err(io::Error::from)?;
    Frame { id: 0, kind: FrameKind::Request, topic: "hello".into(), body }.write(&mut stream).await?;
    let response = Frame::read(&mut stream, frame::FIRST_MESSAGE_BYTES_MAX).await?;
    if response.kind == FrameKind::Failure {
        return Err(serde_json::from_slice(&response.body).map_or(LinkError::Malformed, LinkError::RejectedByPeer));
    }
    let hello: Hello = serde_json::from_slice(&response.body).map_err(|_| LinkError::Malformed)?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let certificate = certificate.map(|certificate| fingerprint(certificate)).unwrap_or_default();
    if hello.node != node {
        return Err(LinkError::PeerRejected(Rejection::UnknownMember(hello.node)));
    }
    shared.validate_hello(&hello, &certificate).map_err(LinkError::PeerRejected)?;
    shared.exiting.note(node, hello.is_exiting);
    Ok((stream, clock::now().since(requested_at)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_leaderless_only_after_it_has_said_so_on_this_connection() {
        let link = MemberLink::new(([127, 0, 0, 1], 1).into(), Lane::Urgent);
        let is_leaderless = || {
            let mut status = PeerLinkStatus::default();
            link.add_to(&mut status);
            status.is_leaderless()
        };
        for _ in 0..2 {
            link.set_up("b", mpsc::channel(1).0, Duration::ZERO);
            assert!(!is_leaderless());
            link.on_ping_reply(PingReply::default(), Duration::ZERO);
            assert!(is_leaderless());
            link.set_down("b", String::new());
        }
    }
}
