//! The listener for connections from members and joining nodes.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::RequestFailure;
use super::handshake::{Hello, Rejection};
use super::link::LinkError;
use super::ping::PingReply;
use super::{Caller, Frame, FrameKind, HANDSHAKE_TIMEOUT, IncomingRequest, TransportShared, frame};
use crate::identity::{fingerprint, is_valid_for};
use shimai_io::clock;
use shimai_io::task::{boxed, spawn};
use shimai_io::tcp::{self, StreamOptions};
use shimai_io::watched::{WatchReceiver, Watched};

/// The maximum number of incoming connections, unless the members need more.
const CONNECTIONS_MAX: usize = 256;

/// A member needs both lanes and a data connection, and as many again for dead ones that are not detected yet.
const CONNECTIONS_PER_MEMBER: usize = 6;

/// The maximum number of connections from one IP address, so that one host cannot crowd out the members.
const CONNECTIONS_PER_HOST_MAX: usize = 32;

/// The maximum number of concurrent requests on one connection. Further ones wait.
const REQUESTS_MAX: usize = 256;

/// The timeout for handling a join or rejoin request.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The TCP user timeout: how long sent bytes may stay unacknowledged.
const USER_TIMEOUT: Duration = Duration::from_secs(10);

/// An accepted connection.
struct Connection {
    host: IpAddr,
    task: AbortHandle,
    is_member: Arc<AtomicBool>,
}

/// Accepts connections, within the limits.
pub(super) async fn listen(shared: Arc<TransportShared>, listener: TcpListener) {
    let mut tasks = JoinSet::new();
    let mut connections: Vec<Connection> = Vec::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((socket, from)) => {
                    let host = from.ip().to_canonical();
                    let of_host = connections.iter().filter(|connection| connection.host == host).count();
                    let limit = CONNECTIONS_MAX.max(CONNECTIONS_PER_MEMBER * shared.directory.with_current(|it| it.members.len()));
                    if of_host < CONNECTIONS_PER_HOST_MAX && (connections.len() < limit || evict_non_member(&mut connections)) {
                        let is_member = Arc::default();
                        let task = tasks.spawn(boxed(serve_connection(Arc::clone(&shared), socket, from, Arc::clone(&is_member))));
                        connections.push(Connection { host, task, is_member });
                    } else {
                        shared.record_rejection(from.ip().to_string(), "there are too many connections".into());
                    }
                }
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}");
                    sleep(Duration::from_millis(100)).await;
                }
            },
            Some(_) = tasks.join_next() => connections.retain(|connection| !connection.task.is_finished()),
        }
    }
}

/// Closes the oldest non-member connection of the host that has the most of them. Returns false if all connections are
/// from members.
fn evict_non_member(connections: &mut Vec<Connection>) -> bool {
    let mut non_members: BTreeMap<IpAddr, Vec<usize>> = BTreeMap::new();
    for (index, connection) in
        connections.iter().enumerate().filter(|(_, connection)| !connection.is_member.load(Ordering::Relaxed))
    {
        non_members.entry(connection.host).or_default().push(index);
    }
    let busiest_host = non_members.values().max_by_key(|indices| (indices.len(), std::cmp::Reverse(indices[0])));
    busiest_host.map(|indices| connections.remove(indices[0]).task.abort()).is_some()
}

async fn serve_connection(
    shared: Arc<TransportShared>,
    socket: TcpStream,
    from: SocketAddr,
    is_member: Arc<AtomicBool>,
) {
    let opened = timeout(HANDSHAKE_TIMEOUT, open(&shared, socket)).await;
    let ended = match opened.unwrap_or(Err(LinkError::TimedOut(HANDSHAKE_TIMEOUT))) {
        Ok((stream, certificate, first)) => match first.topic.as_str() {
            "hello" => serve_member(&shared, stream, certificate, &first, &is_member).await,
            _ => serve_join_request(&shared, stream, certificate, first).await,
        },
        Err(error) => {
            shared.record_rejection(from.ip().to_string(), error.to_string());
            return;
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%from, "a connection has ended: {error}");
    }
}

type Opened = (TlsStream<TcpStream>, Option<CertificateDer<'static>>, Frame);

async fn open(shared: &TransportShared, socket: TcpStream) -> Result<Opened, LinkError> {
    tcp::configure(&socket, &StreamOptions { user_timeout: Some(USER_TIMEOUT), ..StreamOptions::default() })?;
    let mut stream = TlsAcceptor::from(Arc::clone(&shared.tls.server)).accept(socket).await?;
    let first = Frame::read(&mut stream, frame::FIRST_MESSAGE_BYTES_MAX).await?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first().cloned());
    Ok((stream, certificate, first))
}

/// Serves the single request of a joining or rejoining node.
async fn serve_join_request(
    shared: &TransportShared,
    mut stream: TlsStream<TcpStream>,
    certificate: Option<CertificateDer<'static>>,
    first: Frame,
) -> Result<(), LinkError> {
    let caller = certificate.map_or(Some(Caller::Newcomer), |certificate| {
        let fingerprint = fingerprint(&certificate);
        shared.directory.with_current(|directory| {
            let known = directory.members.iter().find(|(_, member)| member.fingerprint == fingerprint);
            known.map(|(name, _)| Caller::Returning(name.clone()))
        })
    });
    let response = match caller {
        Some(caller) => dispatch_request(shared, caller, first.topic, first.body, Some(JOIN_TIMEOUT)).await,
        None => Err(RequestFailure::NoMember),
    };
    Ok(reply(first.id, response).write(&mut stream).await?)
}

/// Checks a member's handshake, and serves its connection for as long as it is a member.
async fn serve_member(
    shared: &Arc<TransportShared>,
    mut stream: TlsStream<TcpStream>,
    certificate: Option<CertificateDer<'static>>,
    first: &Frame,
    is_member: &AtomicBool,
) -> Result<(), LinkError> {
    let mut is_stalled = shared.is_stalled.clone();
    if is_stalled.current_and_update() {
        return Err(LinkError::Stalled);
    }
    let hello: Hello = serde_json::from_slice(&first.body).map_err(|_| LinkError::Malformed)?;
    let known = certificate.filter(|certificate| is_valid_for(certificate, &hello.node));
    let fingerprint = known.map(|certificate| fingerprint(&certificate));
    let validate = || {
        let fingerprint = fingerprint.as_ref().ok_or_else(|| Rejection::Certificate(hello.node.clone()))?;
        shared.validate_hello(&hello, fingerprint)
    };
    if let Err(rejection) = validate() {
        shared.record_rejection(hello.node.clone(), rejection.to_string());
        let body = serde_json::to_vec(&rejection.into_sent()).map_err(std::io::Error::from)?;
        return Ok(Frame { id: first.id, kind: FrameKind::Failure, topic: String::new(), body }
            .write(&mut stream)
            .await?);
    }
    is_member.store(true, Ordering::Relaxed);
    shared.member_connected.notify_waiters();
    shared.rejected_callers.lock().remove(&hello.node);
    let mut directory = shared.directory.subscribe();
    let body = serde_json::to_vec(&shared.hello()).map_err(std::io::Error::from)?;
    reply(first.id, Ok(body)).write(&mut stream).await?;
    let removal = async {
        while directory.changed().await.is_ok() {
            if let Err(rejection) = validate() {
                return rejection;
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        ended = serve_requests(shared, stream, &hello.node) => ended,
        Ok(()) = is_stalled.changed() => Err(LinkError::Stalled),
        rejection = removal => Err(LinkError::PeerRejected(rejection)),
    }
}

/// Reads a member's requests, and sends each reply when it is ready.
async fn serve_requests(
    shared: &Arc<TransportShared>,
    mut stream: TlsStream<TcpStream>,
    node: &str,
) -> Result<(), LinkError> {
    let mut first = Some(Frame::read(&mut stream, frame::MESSAGE_BYTES_MAX).await?);
    if let Some(request) = first.take_if(|it| it.topic.starts_with(super::streams::TOPIC_PREFIX)) {
        shared.streams.deliver(node, request, stream);
        return Ok(());
    }
    let (mut reader, mut writer) = tokio::io::split(stream);
    // Bounded in effect, since there is at most one reply per request.
    let (replies, mut reply_receiver) = mpsc::unbounded_channel::<Frame>();
    let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
    let reading = async {
        loop {
            let index = Arc::clone(&permits).acquire_owned().await.expect("the semaphore is never closed");
            let request = match first.take() {
                Some(request) => request,
                None => Frame::read(&mut reader, frame::MESSAGE_BYTES_MAX).await?,
            };
            shared.callers.lock().on_request(node, clock::now());
            if request.topic == "ping" {
                let has_leader = shared.has_leader.current();
                let distance = *shared.distance.lock();
                let body = PingReply { has_leader, distance, is_exiting: shared.is_exiting() }.encode(&request.body);
                let _ = replies.send(reply(request.id, Ok(body)));
                continue;
            }
            let shared = Arc::clone(shared);
            let replies = replies.clone();
            let caller = Caller::Member(node.to_owned());
            spawn(async move {
                let response = dispatch_request(&shared, caller, request.topic, request.body, None).await;
                let _ = replies.send(reply(request.id, response));
                drop(index);
            });
        }
    };
    let writing = async {
        while let Some(response) = reply_receiver.recv().await {
            response.write(&mut writer).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = reading => ended,
        ended = writing => ended,
    }
}

/// Passes a request to the local handler, and waits for its reply.
async fn dispatch_request(
    shared: &TransportShared,
    caller: Caller,
    topic: String,
    body: Vec<u8>,
    limit: Option<Duration>,
) -> Result<Vec<u8>, RequestFailure> {
    let (reply, response) = oneshot::channel();
    let sent = shared.inbox.send(IncomingRequest { caller, topic, body, reply }).await;
    sent.map_err(|_| RequestFailure::ShuttingDown)?;
    let response = async { response.await.unwrap_or(Err(RequestFailure::NoReply)) };
    match limit {
        Some(limit) => timeout(limit, response).await.unwrap_or(Err(RequestFailure::TimedOut)),
        None => response.await,
    }
}

fn reply(id: u64, response: Result<Vec<u8>, RequestFailure>) -> Frame {
    let (kind, body) = match response {
        Ok(body) => (FrameKind::Reply, body),
        Err(why) => (FrameKind::Failure, why.to_string().into_bytes()),
    };
    Frame { id, kind, topic: String::new(), body }
}
