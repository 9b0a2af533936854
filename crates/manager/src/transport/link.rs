//! One outgoing connection to a member, which reconnects whenever it ends.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustls::pki_types::ServerName;
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant as Deadline, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::hello::{Hello, Rejection};
use super::{Frame, HANDSHAKE_MAX, Kind, Lane, PathState, PathStatus, PeerStatus, Shared, frame, held};
use crate::identity::fingerprint;
use shimai_io::clock;
use shimai_io::tcp::{self, StreamOptions};
use shimai_model::time::Instant;

/// The length of a connection's send queue. More requests would only arrive late.
const QUEUE_MAX: usize = 64;

/// The initial and the maximum delay before reconnecting.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The ping timeout after which an urgent connection is closed.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// The ping timeout for a bulk connection.
const BULK_SILENCE_MAX: Duration = Duration::from_secs(10);

/// While there is a leader, a ping is due after this many heartbeat intervals, and is sent at the next idle heartbeat.
/// That is before the leader declares a member lost, at two thirds of a lease.
const CALM_PAUSE_BEATS: u32 = 10;

/// The maximum age of the round-trip time in the status. Every connection is pinged at least this often.
const ROUND_TRIP_AGE_MAX: Duration = Duration::from_secs(5);

/// The number of pending requests at which abandoned ones are removed.
const PENDING_SWEPT_AT: usize = 256;

/// The socket buffer size of an urgent connection. It is small, because a heartbeat waits behind buffered bytes.
const URGENT_BUFFER: usize = 64 << 10;

/// A request that is queued for sending.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) topic: String,
    pub(super) body: Vec<u8>,
    pub(super) reply: Reply,
}

type Reply = oneshot::Sender<Result<Vec<u8>, String>>;

/// The reason why a connection ended, or could not be established.
#[derive(Debug, Error)]
pub(super) enum Break {
    #[error("no reply for {0:?}")]
    Silent(Duration),
    #[error("{0}")]
    Network(#[from] io::Error),
    #[error("{0}")]
    Socket(#[from] tcp::SocketError),
    #[error("rejected by the other member: {0}")]
    TurnedAway(Rejection),
    #[error("a different member answered: {0}")]
    Wrong(Rejection),
    #[error("the member sent an invalid message")]
    Nonsense,
}

/// The outgoing connection to one address of a member, for one lane.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) address: SocketAddr,
    pub(super) lane: Lane,
    view: Mutex<View>,
}

#[derive(Debug)]
struct View {
    state: PathState,
    since: Instant,
    queue: Option<mpsc::Sender<Outgoing>>,
    /// When the first request since the last reply was queued.
    asked: Option<Instant>,
    heard: Option<Instant>,
    has_leader: bool,
}

impl Link {
    pub(super) fn new(address: SocketAddr, lane: Lane) -> Self {
        let state = PathState::Down { why: "no connection was attempted yet".into() };
        let (since, queue, asked, heard) = (clock::now(), None, None, None);
        Self { address, lane, view: Mutex::new(View { state, since, queue, asked, heard, has_leader: false }) }
    }

    /// Whether a request has gone unanswered for longer than `patience`, so that another path is preferable.
    pub(super) fn is_stalled(&self, patience: Duration) -> bool {
        held(&self.view).asked.is_some_and(|asked| clock::now().since(asked) > patience)
    }

    /// Notes that the peer sent a message on its own connection. That proves nothing about this one, which is still
    /// pinged if a request is unanswered or its round-trip time is stale.
    pub(super) fn overhear(&self) {
        let mut view = held(&self.view);
        if view.queue.is_some() && view.asked.is_none() {
            view.heard = Some(clock::now());
        }
    }

    /// Queues a request, or returns it if the link is down or its queue is full.
    pub(super) fn send(&self, question: Outgoing) -> Result<(), Outgoing> {
        let mut view = held(&self.view);
        let Some(queue) = &view.queue else { return Err(question) };
        queue.try_send(question).map_err(mpsc::error::TrySendError::into_inner)?;
        view.asked.get_or_insert_with(clock::now);
        Ok(())
    }

    pub(super) fn add_to(&self, status: &mut PeerStatus) {
        let view = held(&self.view);
        status.paths.push(PathStatus { address: self.address, state: view.state.clone(), since: view.since });
        status.heard = status.heard.max(view.heard);
        status.has_leader |= view.has_leader;
    }

    /// Keeps the link connected, reconnecting with exponential backoff.
    pub(super) async fn keep_up(self: Arc<Self>, shared: Arc<Shared>, node: String) {
        let mut pause = PAUSES.0;
        loop {
            let Err(reason) = self.talk(&shared, &node).await;
            if let Break::TurnedAway(rejection) = &reason {
                shared.supersede(rejection.ends_the_store());
            }
            let was_up = self.go_down(&node, reason.to_string());
            pause = if was_up { PAUSES.0 } else { (2 * pause).min(PAUSES.1) };
            sleep(pause).await;
        }
    }

    fn go_down(&self, node: &str, why: String) -> bool {
        let mut view = held(&self.view);
        let was_up = matches!(view.state, PathState::Up { .. });
        let state = PathState::Down { why };
        if view.state != state {
            if let (Lane::Urgent, PathState::Down { why }) = (self.lane, &state) {
                tracing::info!(node, address = %self.address, "path: down ({why})");
            }
            view.since = if was_up { clock::now() } else { view.since };
            view.state = state;
        }
        (view.queue, view.asked, view.has_leader) = (None, None, false);
        was_up
    }

    fn go_up(&self, node: &str, queue: mpsc::Sender<Outgoing>, round_trip: Duration) {
        let mut view = held(&self.view);
        if self.lane == Lane::Urgent {
            tracing::info!(node, address = %self.address, "path: up");
        }
        (view.state, view.since, view.queue) = (PathState::Up { round_trip }, clock::now(), Some(queue));
        view.heard = Some(view.since);
    }

    /// Connects, and exchanges requests and replies until the connection fails.
    async fn talk(&self, shared: &Arc<Shared>, node: &str) -> Result<Infallible, Break> {
        let connected = timeout(HANDSHAKE_MAX, self.connect(shared, node)).await;
        let (stream, round_trip) = connected.map_err(|_| Break::Silent(HANDSHAKE_MAX))??;
        let (mut reader, mut writer) = tokio::io::split(stream);
        let pending: Mutex<BTreeMap<u64, Reply>> = Mutex::default();
        let (queue, mut questions) = mpsc::channel(QUEUE_MAX);
        self.go_up(node, queue.clone(), round_trip);
        let reading = async {
            loop {
                let answer = Frame::read(&mut reader, frame::MESSAGE_MAX).await?;
                self.hear();
                let reply = held(&pending).remove(&answer.id);
                let body = match answer.kind {
                    Kind::Answer => Ok(answer.body),
                    Kind::Failure => Err(String::from_utf8_lossy(&answer.body).into_owned()),
                    Kind::Question => return Err(Break::Nonsense),
                };
                // The caller may have timed out.
                reply.map(|reply| reply.send(body));
            }
        };
        let writing = async {
            let mut id = 0;
            loop {
                let Some(Outgoing { topic, body, reply }) = questions.recv().await else {
                    return std::future::pending().await;
                };
                // Skip abandoned requests, such as a late heartbeat or a repeated long message.
                if reply.is_closed() {
                    continue;
                }
                id += 1;
                {
                    let mut pending = held(&pending);
                    if pending.len() >= PENDING_SWEPT_AT {
                        pending.retain(|_, reply| !reply.is_closed());
                    }
                    pending.insert(id, reply);
                }
                Frame { id, kind: Kind::Question, topic, body }.write(&mut writer).await?;
            }
        };
        tokio::select! {
            broken = reading => broken,
            broken = writing => broken,
            silence = self.ask_for_words(&queue, shared) => Err(silence),
        }
    }

    async fn connect(&self, shared: &Shared, node: &str) -> Result<(TlsStream<TcpStream>, Duration), Break> {
        let socket = TcpStream::connect(self.address).await?;
        let buffer = (self.lane == Lane::Urgent).then_some(URGENT_BUFFER);
        let options = StreamOptions {
            send_buffer: buffer,
            receive_buffer: buffer,
            user_timeout: Some(BULK_SILENCE_MAX),
            keepalive: None,
        };
        tcp::configure(&socket, &options)?;
        let name = ServerName::try_from(node.to_owned()).map_err(|_| Break::Nonsense)?;
        let mut stream = TlsConnector::from(Arc::clone(&shared.tls.client)).connect(name, socket).await?;
        let asked = clock::now();
        let body = serde_json::to_vec(&shared.hello()).map_err(io::Error::from)?;
        Frame { id: 0, kind: Kind::Question, topic: "hello".into(), body }.write(&mut stream).await?;
        let answer = Frame::read(&mut stream, frame::FIRST_MESSAGE_MAX).await?;
        if answer.kind == Kind::Failure {
            return Err(serde_json::from_slice(&answer.body).map_or(Break::Nonsense, Break::TurnedAway));
        }
        let hello: Hello = serde_json::from_slice(&answer.body).map_err(|_| Break::Nonsense)?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let certificate = certificate.map(|certificate| fingerprint(certificate)).unwrap_or_default();
        if hello.node != node {
            return Err(Break::Wrong(Rejection::Stranger(hello.node)));
        }
        shared.judge(&hello, &certificate).map_err(Break::Wrong)?;
        Ok((stream, clock::now().since(asked)))
    }

    fn hear(&self) {
        let mut view = held(&self.view);
        (view.asked, view.heard) = (None, Some(clock::now()));
    }

    /// Pings the peer periodically, and returns when a ping times out. The reply says whether the peer has a leader,
    /// which is urgent only while this member has none.
    async fn ask_for_words(&self, queue: &mpsc::Sender<Outgoing>, shared: &Shared) -> Break {
        let (interval, patience) = match self.lane {
            Lane::Urgent => (shared.heartbeat, SILENCE_MAX),
            Lane::Bulk => (ROUND_TRIP_AGE_MAX, BULK_SILENCE_MAX),
        };
        let mut has_leader = shared.has_leader.subscribe();
        loop {
            let (reply, answer) = oneshot::channel();
            let asked = clock::now();
            let answered = timeout(patience, async {
                queue.send(Outgoing { topic: "ping".into(), body: Vec::new(), reply }).await.ok();
                answer.await
            });
            let Ok(Ok(Ok(body))) = answered.await else { return Break::Silent(patience) };
            {
                let mut view = held(&self.view);
                view.state = PathState::Up { round_trip: clock::now().since(asked) };
                view.has_leader = body == [1];
            }
            let is_calm = *has_leader.borrow_and_update();
            let calm = (shared.heartbeat * CALM_PAUSE_BEATS).min(SILENCE_MAX / 2);
            let pause = if is_calm { interval.max(calm) } else { interval };
            let mut rest = Some(pause);
            while let Some(length) = rest {
                tokio::select! {
                    () = shared.pulse.rest_until(Deadline::now() + length) => {}
                    _ = has_leader.changed() => {}
                }
                rest = self.rest(asked, pause).filter(|_| *has_leader.borrow_and_update());
            }
        }
    }

    /// How much longer the next ping can wait, given the last one at `asked`. Replies to other requests also count as
    /// signs of life.
    fn rest(&self, asked: Instant, pause: Duration) -> Option<Duration> {
        let view = held(&self.view);
        let due = (view.heard? + pause).min(asked + ROUND_TRIP_AGE_MAX);
        Some(due.since(clock::now())).filter(|rest| view.has_leader && !rest.is_zero())
    }
}
