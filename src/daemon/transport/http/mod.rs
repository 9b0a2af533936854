//! The ports for monitoring and management: HTTP, and HAProxy's agent-check.
//!
//! ```text
//! callers ─▶ (TLS) ─▶ hyper ─▶ routes ─▶ health checks: open to all
//!                                     ├▶ v1: the management API
//!                                     └▶ access: Host, password ─▶ page, report, metrics, events ─▶ operator, confirmed ─▶ actions
//! ```
//!
//! Invariants: only `v1` reads a request's body, and only after authentication. Headers and bodies have a size limit and a
//! timeout. Every change needs an operator's password.
//!
//! `watch` computes the contents of the responses.

mod access;
mod body;
mod page;
mod routes;
mod v1;

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_watch::check::agent_reply;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use self::access::{HttpUser, HttpUsers};
use super::accept_loop;
use crate::host::certificates;
use crate::monitoring::collector;
use crate::node::Node;
use crate::service::Caller;

/// The timeout for the TLS handshake, and for the headers of each request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a request's headers. It leaves room for cookies set by other services on the same host.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// The maximum number of concurrent event streams. Each one polls all resources five times per second.
const STREAMS_MAX: usize = 8;
/// The timeout for the resource name in an agent-check. HAProxy sends its `agent-send` string immediately or not at
/// all.
const NAME_TIMEOUT: Duration = Duration::from_millis(100);
/// The read limit for the name in an agent-check. It exceeds the longest resource name.
const NAME_BYTES_MAX: u64 = 256;

pub(crate) struct HttpServer {
    node: Arc<Node>,
    secrets: watch::Sender<Secrets>,
    streams: Arc<Semaphore>,
    limits: v1::Limits,
}

/// The other end of a connection.
#[derive(Clone, Copy)]
struct Client {
    address: IpAddr,
    has_tls: bool,
}

impl Client {
    /// The caller for the timeline. The prefix keeps a user named `root` apart from the admin socket.
    fn caller(self, user: Option<&HttpUser>) -> Caller {
        let user = user.map_or("", |user| user.name.as_str());
        Caller { name: format!("http:{user}@{}", self.address), is_local: false }
    }
}

/// The most recently loaded TLS configuration and users of the HTTP port.
struct Secrets {
    tls: Option<Arc<ServerConfig>>,
    users: Option<HttpUsers>,
}

impl Secrets {
    fn read(node: &Node) -> anyhow::Result<Self> {
        let arguments = node.arguments();
        let tls = arguments.http_tls_certificates.as_deref().map(certificates::read_for_http).transpose()?;
        let users = arguments
            .http_users
            .as_deref()
            .map(|path| HttpUsers::read(path).with_context(|| path.display().to_string()));
        let users = users.transpose()?;
        node.certificates.expiries.record("http", arguments.http_tls_certificates.as_deref(), false);
        Ok(Self { tls, users })
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl HttpServer {
    /// Starts serving the HTTP and agent-check ports that are configured.
    pub(crate) async fn open(node: &Arc<Node>) -> anyhow::Result<Arc<Self>> {
        let secrets = watch::Sender::new(Secrets::read(node)?);
        let http_server = Arc::new(Self {
            node: Arc::clone(node),
            secrets,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            limits: v1::Limits::default(),
        });
        let bind = async |address: SocketAddr, option: &str| {
            TcpListener::bind(address).await.with_context(|| format!("cannot listen on {option} {address}"))
        };
        if let Some(address) = node.arguments().http_listen {
            let (http_server, listener) = (Arc::clone(&http_server), bind(address, "--http-listen").await?);
            spawn(accept_loop::serve(listener, move |stream| Arc::clone(&http_server).serve_connection(stream)));
        }
        if let Some(address) = node.arguments().agent_listen {
            let (node, listener) = (Arc::clone(node), bind(address, "--agent-listen").await?);
            spawn(accept_loop::serve(listener, move |stream| serve_agent_check(Arc::clone(&node), stream)));
        }
        Ok(http_server)
    }

    pub(crate) fn reload(&self) {
        let loaded = Secrets::read(&self.node);
        self.node.certificates.expiries.record_reload("http", loaded.as_ref().err().map(|error| format!("{error:#}")));
        match loaded {
            Ok(secrets) => drop(self.secrets.send_replace(secrets)),
            Err(error) => {
                tracing::error!("cannot reload the HTTP users and certificate, so the old ones stay in use: {error:#}")
            }
        }
    }

    async fn serve_connection(self: Arc<Self>, stream: TcpStream) {
        let tls = self.secrets.with_current(|secrets| secrets.tls.clone());
        let Ok(peer) = stream.peer_addr() else { return };
        let client = Client { address: peer.ip().to_canonical(), has_tls: tls.is_some() };
        let stream: Box<dyn Stream> = match tls {
            None => Box::new(stream),
            Some(config) => match timeout(HEADER_TIMEOUT, TlsAcceptor::from(config).accept(stream)).await {
                Ok(Ok(stream)) => Box::new(stream),
                _ => return,
            },
        };
        let http_server = &*self;
        let service = service_fn(|request: hyper::Request<_>| {
            let (head, body) = request.into_parts();
            async move { Ok::<_, Infallible>(routes::handle_request(http_server, client, &head, body).await) }
        });
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(HEADER_BYTES_MAX);
        if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, "an HTTP client is gone");
        }
    }
}

async fn serve_agent_check(node: Arc<Node>, mut stream: TcpStream) {
    let mut name = Vec::new();
    let _ =
        timeout(NAME_TIMEOUT, BufReader::new((&mut stream).take(NAME_BYTES_MAX)).read_until(b'\n', &mut name)).await;
    let name = String::from_utf8_lossy(name.trim_ascii());
    let report = collector::report(&node, collector::REPORT_CACHE_TIME).await;
    let _ = stream.write_all(agent_reply(&report, Some(&*name).filter(|name| !name.is_empty())).as_bytes()).await;
}
