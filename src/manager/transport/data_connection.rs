//! A connection of its own for calls that carry disk contents, so that no heartbeat, lease or log entry waits behind them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use super::link::{LinkError, MemberLink};
use super::{CallError, Frame, FrameKind, HANDSHAKE_TIMEOUT, Lane, Transport, TransportShared, detour, frame};
use crate::Boxed;
use shimai_io::watched::Watched;

/// A connection to one member, with the same authentication as the others. It connects at the first call and after a failure.
#[derive(Debug)]
pub struct DataConnection {
    shared: Arc<TransportShared>,
    node: String,
    stream: Option<Box<TlsStream<TcpStream>>>,
}

impl Transport {
    pub(crate) fn data_connection(&self, node: &str) -> DataConnection {
        DataConnection::new(&self.shared, node)
    }
}

impl TransportShared {
    /// The addresses of a member, with the failed paths last.
    pub(super) fn addresses_of(&self, node: &str) -> Vec<SocketAddr> {
        let addresses = self.directory.with_current(|it| Some(it.members.get(node)?.addresses.clone()));
        let mut addresses = addresses.unwrap_or_default();
        addresses.sort_by_cached_key(|address| self.has_failed(node, *address));
        addresses
    }
}

impl DataConnection {
    pub(super) fn new(shared: &Arc<TransportShared>, node: &str) -> Self {
        Self { shared: Arc::clone(shared), node: node.to_owned(), stream: None }
    }

    /// Like [`Consensus::open_stream`](crate::consensus::Consensus::open_stream), through a third member. `None` if no other member
    /// reaches this one.
    pub fn into_stream_by_detour(
        mut self,
        kind: &'static str,
        body: Vec<u8>,
    ) -> Boxed<'static, Option<Result<TlsStream<TcpStream>, CallError>>> {
        Box::pin(async move {
            self.stream = Some(Box::new(detour::connect(&self.shared, &self.node).await?));
            Some(self.into_stream(kind, body).await)
        })
    }

    /// Whether a direct connection to the member succeeds now.
    pub fn is_reachable(&self) -> Boxed<'_, bool> {
        Box::pin(async { self.connect().await.is_ok() })
    }

    /// Like [`Consensus::call`](crate::consensus::Consensus::call), over this connection.
    ///
    /// # Errors
    /// The member cannot be reached, does not reply within `limit`, or refuses the call.
    pub async fn call(&mut self, kind: &str, body: Vec<u8>, limit: Duration) -> Result<Vec<u8>, CallError> {
        self.request(format!("call {kind}"), body, limit).await
    }

    /// Turns the connection into a byte stream to the member's handler of `kind`.
    pub(crate) async fn into_stream(mut self, kind: &str, body: Vec<u8>) -> Result<TlsStream<TcpStream>, CallError> {
        self.request([super::streams::TOPIC_PREFIX, kind].concat(), body, HANDSHAKE_TIMEOUT).await?;
        self.stream.map(|stream| *stream).ok_or(CallError::Lost(self.node))
    }

    async fn request(&mut self, topic: String, body: Vec<u8>, limit: Duration) -> Result<Vec<u8>, CallError> {
        // A call that fails or is dropped closes the stream, so a late reply is never taken for that of the next call.
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => Box::pin(self.connect()).await?,
        };
        let exchange = async {
            Frame { id: 1, kind: FrameKind::Request, topic, body }.write(&mut stream).await?;
            Frame::read(&mut stream, frame::MESSAGE_BYTES_MAX).await
        };
        let reply =
            timeout(limit, exchange).await.map_err(|_| CallError::TimedOut { node: self.node.clone(), limit })?;
        let reply = reply.map_err(|_| CallError::Lost(self.node.clone()))?;
        if reply.kind != FrameKind::Reply {
            return Err(CallError::Failed {
                node: self.node.clone(),
                why: String::from_utf8_lossy(&reply.body).into_owned(),
            });
        }
        self.stream = Some(stream);
        Ok(reply.body)
    }

    /// Connects to the first address of the member that works.
    async fn connect(&self) -> Result<Box<TlsStream<TcpStream>>, CallError> {
        let mut why = "it is not a member".to_owned();
        for address in self.shared.addresses_of(&self.node) {
            let link = MemberLink::new(address, Lane::Bulk);
            let connected = timeout(HANDSHAKE_TIMEOUT, link.connect(&self.shared, &self.node, None)).await;
            match connected.unwrap_or(Err(LinkError::TimedOut(HANDSHAKE_TIMEOUT))) {
                Ok((stream, _)) => return Ok(Box::new(stream)),
                Err(error) => why = format!("{address}: {error}"),
            }
        }
        Err(CallError::Unreachable { node: self.node.clone(), why })
    }
}
