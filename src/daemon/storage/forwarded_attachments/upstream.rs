//! A forwarder's NBD connection to the node that serves its data, which may be this one.
//!
//! If only the path to the Primary has failed, the connection goes through a third member until that path works again.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::forwarded_attachments::attached_name;
use shimai_cluster::catalog::forwarding_gate::OpenRequest;
use shimai_io::task::boxed;
use shimai_io::tcp::{self, SocketError};
use shimai_io::unix;
use shimai_manager::consensus::CallError;
use shimai_nbd::forwarder::ForwardError;
use shimai_nbd::{Client, ClientError, ClientEvent, CommandKind};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio_rustls::client::TlsStream;

use super::admission::{GateEntry, NotAdmitted, STREAM_KIND, STREAM_OPTIONS};
use super::device_socket::GROWABLE;
use super::wire::{Stream, Wire};
use crate::storage::node::Node;

/// The pause between tests of the direct path, while a connection goes through a third member.
const PATH_TEST_INTERVAL: Duration = Duration::from_secs(10);

/// Why a forwarder has no connection. It waits, and tries again.
#[derive(Debug, thiserror::Error)]
pub(super) enum UpstreamError {
    #[error("this node knows of no node that serves the data")]
    NoRoute,
    #[error("it is connecting to {0}")]
    Connecting(String),
    #[error("the connection to the serving node has ended: {0}")]
    Closed(#[from] io::Error),
    #[error("it returns to the direct path")]
    PathReturned,
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error(transparent)]
    Member(#[from] CallError),
    #[error(transparent)]
    Gate(#[from] NotAdmitted),
    #[error(transparent)]
    Protocol(#[from] ClientError),
    #[error(transparent)]
    Request(#[from] ForwardError),
}

impl UpstreamError {
    /// Whether an attempt to connect to another member has got no reply.
    pub(super) const fn is_unreachable(&self) -> bool {
        matches!(self, Self::Member(CallError::Unreachable { .. } | CallError::TimedOut { .. } | CallError::Lost(_)))
    }
}

pub(super) struct Upstream {
    wire: Wire,
    client: Client,
    /// Ends when the connection goes through a third member, and no longer has to.
    path_return: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Upstream {
    /// Connects, and queues the negotiation. `daemon` runs the serving side of a local connection, which outlasts the forwarder.
    pub(super) async fn connect(
        node: &Arc<Node>,
        daemon: &Handle,
        request: OpenRequest,
    ) -> Result<Self, UpstreamError> {
        let suffix = if request.snapshot.is_none() { GROWABLE } else { "" };
        let (client, negotiation) =
            Client::connect_bytes(&(attached_name(&request.volume, request.snapshot.as_deref()) + suffix));
        let mut path_return = boxed(std::future::pending());
        let mut wire = if request.route.node == node.name() {
            let (own, served) = unix::pair()?;
            [&own, &served].into_iter().for_each(unix::enlarge_send_buffer);
            tcp::set_nonblocking(&own, true)?;
            daemon.spawn(boxed(GateEntry::new(node, node.name(), request)?.serve(served, None)));
            Wire::new(UnixStream::from_std(own.into())?)
        } else {
            let stream = match open_direct(node, &request).await {
                // The forwarder of a snapshot asks the next node instead.
                Err(error) if error.is_unreachable() && request.snapshot.is_none() => {
                    path_return = boxed(wait_for_path(Arc::downgrade(node), request.route.node.clone()));
                    open_by_detour(node, &request).await.ok_or(error)??
                }
                result => result?,
            };
            tcp::configure(stream.get_ref().0, &STREAM_OPTIONS)?;
            Wire::new(stream)
        };
        wire.output.extend_from_slice(&negotiation);
        Ok(Self { wire, client, path_return })
    }

    /// Queues the negotiation of `export` on a stream that is connected to its server.
    pub(super) fn over(stream: Box<dyn Stream>, export: &str) -> Self {
        let (client, negotiation) = Client::connect_bytes(export);
        let mut wire = Wire::new(stream);
        wire.output.extend_from_slice(&negotiation);
        Self { wire, client, path_return: boxed(std::future::pending()) }
    }

    /// Disconnects, and waits until the server has closed the connection.
    pub(super) async fn disconnect(mut self) {
        self.client.disconnect(&mut self.wire.output);
        while self.wire.exchange(true).await.is_ok() {}
    }

    /// Sends until input arrives, and returns its events. Cancelling it loses nothing.
    pub(super) async fn exchange(&mut self) -> Result<Vec<ClientEvent>, UpstreamError> {
        let mut events = Vec::new();
        tokio::select! {
            input = self.wire.exchange(true) => self.client.push(input?),
            () = &mut self.path_return => return Err(UpstreamError::PathReturned),
        }
        self.client.handle(&mut events)?;
        Ok(events)
    }

    pub(super) fn send(&mut self, cookie: u64, command: CommandKind) {
        let client = &mut self.client;
        let out = &mut self.wire.output;
        let length = |bytes: u64| u32::try_from(bytes).expect("the forwarder refuses longer commands");
        match command {
            CommandKind::Read { offset, bytes } => client.read(cookie, offset, bytes, out),
            CommandKind::Write { offset, payload, fua } => client.write(cookie, offset, &payload, fua, out),
            CommandKind::Flush => client.flush(cookie, out),
            CommandKind::Trim { offset, bytes, fua } => client.trim(cookie, offset, length(bytes), fua, out),
            CommandKind::WriteZeroes { offset, bytes, fua, may_unmap, .. } => {
                client.zeroes(cookie, offset, length(bytes), may_unmap, fua, out)
            }
            CommandKind::Cache { .. } | CommandKind::BlockStatus(_) | CommandKind::Disconnect => {
                unreachable!("the forwarder answers these itself")
            }
        }
    }
}

fn encode(request: &OpenRequest) -> Vec<u8> {
    serde_json::to_vec(request).expect("a request has no maps")
}

async fn open_direct(node: &Node, request: &OpenRequest) -> Result<TlsStream<TcpStream>, UpstreamError> {
    let opening =
        node.try_manager().map(|it| it.consensus().open_stream(&request.route.node, STREAM_KIND, encode(request)));
    Ok(opening.ok_or(UpstreamError::NoRoute)?.await?)
}

/// Returns `None` if no third member reaches the serving node.
async fn open_by_detour(node: &Node, request: &OpenRequest) -> Option<Result<TlsStream<TcpStream>, CallError>> {
    let connection = node.try_manager()?.consensus().data_connection(&request.route.node);
    connection.into_stream_by_detour(STREAM_KIND, encode(request)).await
}

async fn wait_for_path(node: Weak<Node>, primary: String) {
    tracing::warn!("this node cannot reach {primary}, so an attached device connects through another member");
    loop {
        tokio::time::sleep(PATH_TEST_INTERVAL).await;
        let connection =
            node.upgrade().and_then(|it| it.try_manager()).map(|it| it.consensus().data_connection(&primary));
        if let Some(connection) = connection
            && connection.is_reachable().await
        {
            return;
        }
    }
}
