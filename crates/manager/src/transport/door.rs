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

use super::hello::{Hello, Rejection};
use super::link::Break;
use super::{Caller, Frame, HANDSHAKE_MAX, Kind, Question, Shared, frame, held};
use crate::identity::{fingerprint, is_named};
use shimai_io::tcp::{self, StreamOptions};

/// The maximum number of incoming connections: two for each address of each member, and as many again for dead ones not
/// yet detected.
const GUESTS_MAX: usize = 256;

/// The maximum number of connections from one IP address, so that one host cannot crowd out the members.
const GUESTS_OF_HOST_MAX: usize = 32;

/// The maximum number of concurrent requests on one connection. Further ones wait.
const QUESTIONS_MAX: usize = 256;

/// The timeout for handling a join or rejoin request.
const ADMISSION_MAX: Duration = Duration::from_secs(60);

/// The TCP user timeout: how long sent bytes may stay unacknowledged.
const USER_TIMEOUT: Duration = Duration::from_secs(10);

/// An accepted connection.
struct Guest {
    host: IpAddr,
    task: AbortHandle,
    is_member: Arc<AtomicBool>,
}

/// Accepts connections, within the limits.
pub(super) async fn listen(shared: Arc<Shared>, listener: TcpListener) {
    let mut tasks = JoinSet::new();
    let mut guests: Vec<Guest> = Vec::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((socket, from)) => {
                    let host = from.ip().to_canonical();
                    let of_host = guests.iter().filter(|guest| guest.host == host).count();
                    if of_host < GUESTS_OF_HOST_MAX && (guests.len() < GUESTS_MAX || make_room(&mut guests)) {
                        let is_member = Arc::default();
                        let task = tasks.spawn(receive(Arc::clone(&shared), socket, from, Arc::clone(&is_member)));
                        guests.push(Guest { host, task, is_member });
                    } else {
                        shared.note_turned_away(from.ip().to_string(), "there are too many connections".into());
                    }
                }
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}");
                    sleep(Duration::from_millis(100)).await;
                }
            },
            Some(_) = tasks.join_next() => guests.retain(|guest| !guest.task.is_finished()),
        }
    }
}

/// Closes the oldest non-member connection of the host that has the most of them. Returns false if all connections are
/// from members.
fn make_room(guests: &mut Vec<Guest>) -> bool {
    let mut strangers: BTreeMap<IpAddr, Vec<usize>> = BTreeMap::new();
    for (place, guest) in guests.iter().enumerate().filter(|(_, guest)| !guest.is_member.load(Ordering::Relaxed)) {
        strangers.entry(guest.host).or_default().push(place);
    }
    let crowd = strangers.values().max_by_key(|places| (places.len(), std::cmp::Reverse(places[0])));
    crowd.map(|places| guests.remove(places[0]).task.abort()).is_some()
}

async fn receive(shared: Arc<Shared>, socket: TcpStream, from: SocketAddr, is_member: Arc<AtomicBool>) {
    let opened = timeout(HANDSHAKE_MAX, open(&shared, socket)).await;
    let ended = match opened.unwrap_or(Err(Break::Silent(HANDSHAKE_MAX))) {
        Ok((stream, certificate, first)) => match first.topic.as_str() {
            "hello" => welcome(&shared, stream, certificate, &first, &is_member).await,
            _ => answer_once(&shared, stream, certificate, first).await,
        },
        Err(error) => {
            shared.note_turned_away(from.ip().to_string(), error.to_string());
            return;
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%from, "a connection has ended: {error}");
    }
}

type Opened = (TlsStream<TcpStream>, Option<CertificateDer<'static>>, Frame);

async fn open(shared: &Shared, socket: TcpStream) -> Result<Opened, Break> {
    tcp::configure(&socket, &StreamOptions { user_timeout: Some(USER_TIMEOUT), ..StreamOptions::default() })?;
    let mut stream = TlsAcceptor::from(Arc::clone(&shared.tls.server)).accept(socket).await?;
    let first = Frame::read(&mut stream, frame::FIRST_MESSAGE_MAX).await?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first().cloned());
    Ok((stream, certificate, first))
}

/// Serves the single request of a joining or rejoining node.
async fn answer_once(
    shared: &Shared,
    mut stream: TlsStream<TcpStream>,
    certificate: Option<CertificateDer<'static>>,
    first: Frame,
) -> Result<(), Break> {
    let caller = certificate.map_or(Some(Caller::Newcomer), |certificate| {
        let (directory, fingerprint) = (shared.directory.borrow(), fingerprint(&certificate));
        let known = directory.members.iter().find(|(_, member)| member.fingerprint == fingerprint);
        known.map(|(name, _)| Caller::Returning(name.clone()))
    });
    let answer = match caller {
        Some(caller) => ask(shared, caller, first.topic, first.body, Some(ADMISSION_MAX)).await,
        None => Err("the certificate does not belong to a member".into()),
    };
    Ok(reply(first.id, answer).write(&mut stream).await?)
}

/// Checks a member's handshake, and serves its connection for as long as it is a member.
async fn welcome(
    shared: &Arc<Shared>,
    mut stream: TlsStream<TcpStream>,
    certificate: Option<CertificateDer<'static>>,
    first: &Frame,
    is_member: &AtomicBool,
) -> Result<(), Break> {
    let hello: Hello = serde_json::from_slice(&first.body).map_err(|_| Break::Nonsense)?;
    let known = certificate.filter(|certificate| is_named(certificate, &hello.node));
    let fingerprint = known.map(|certificate| fingerprint(&certificate));
    let judge = || {
        let fingerprint = fingerprint.as_ref().ok_or_else(|| Rejection::Certificate(hello.node.clone()))?;
        shared.judge(&hello, fingerprint)
    };
    if let Err(rejection) = judge() {
        shared.note_turned_away(hello.node.clone(), rejection.to_string());
        let body = serde_json::to_vec(&rejection).map_err(std::io::Error::from)?;
        return Ok(Frame { id: first.id, kind: Kind::Failure, topic: String::new(), body }.write(&mut stream).await?);
    }
    is_member.store(true, Ordering::Relaxed);
    held(&shared.turned_away).remove(&hello.node);
    let mut directory = shared.directory.subscribe();
    let body = serde_json::to_vec(&shared.hello()).map_err(std::io::Error::from)?;
    reply(first.id, Ok(body)).write(&mut stream).await?;
    let dismissal = async {
        while directory.changed().await.is_ok() {
            if let Err(rejection) = judge() {
                return rejection;
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        ended = converse(shared, stream, &hello.node) => ended,
        rejection = dismissal => Err(Break::Wrong(rejection)),
    }
}

/// Reads a member's requests, and sends each reply when it is ready.
async fn converse(shared: &Arc<Shared>, stream: TlsStream<TcpStream>, node: &str) -> Result<(), Break> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    // Bounded in effect, since there is at most one reply per request.
    let (replies, mut answers) = mpsc::unbounded_channel::<Frame>();
    let room = Arc::new(Semaphore::new(QUESTIONS_MAX));
    let reading = async {
        loop {
            let place = Arc::clone(&room).acquire_owned().await.expect("nobody closes it");
            let question = Frame::read(&mut reader, frame::MESSAGE_MAX).await?;
            if question.topic == "ping" {
                let has_leader = *shared.has_leader.borrow();
                let _ = replies.send(reply(question.id, Ok(vec![u8::from(has_leader)])));
                continue;
            }
            let (shared, replies, caller) = (Arc::clone(shared), replies.clone(), Caller::Member(node.to_owned()));
            tokio::spawn(async move {
                let answer = ask(&shared, caller, question.topic, question.body, None).await;
                let _ = replies.send(reply(question.id, answer));
                drop(place);
            });
        }
    };
    let writing = async {
        while let Some(answer) = answers.recv().await {
            answer.write(&mut writer).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = reading => ended,
        ended = writing => ended,
    }
}

/// Passes a request to the local handler, and waits for its reply.
async fn ask(
    shared: &Shared,
    caller: Caller,
    topic: String,
    body: Vec<u8>,
    limit: Option<Duration>,
) -> Result<Vec<u8>, String> {
    let (reply, answer) = oneshot::channel();
    let asked = shared.inbox.send(Question { caller, topic, body, reply }).await;
    asked.map_err(|_| "this member is shutting down".to_owned())?;
    let answer = async { answer.await.unwrap_or_else(|_| Err("the local request handler did not reply".into())) };
    match limit {
        Some(limit) => timeout(limit, answer).await.unwrap_or_else(|_| Err("the handshake timed out".into())),
        None => answer.await,
    }
}

fn reply(id: u64, answer: Result<Vec<u8>, String>) -> Frame {
    let (kind, body) = match answer {
        Ok(body) => (Kind::Answer, body),
        Err(why) => (Kind::Failure, why.into_bytes()),
    };
    Frame { id, kind, topic: String::new(), body }
}
