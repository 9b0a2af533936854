//! Byte streams between members, for the forwarded requests of a block device or an NBD client.
//!
//! A stream is a member connection whose first request has the topic `stream KIND`. After the reply, both ends leave the transport
//! and its limits on connections. Their owners must close them when the other member loses its permission.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::server::TlsStream;

use super::{Frame, FrameKind};

/// The start of the topic that opens a stream.
pub(super) const TOPIC_PREFIX: &str = "stream ";

/// Another member's request for a stream. Dropping it closes the connection.
#[derive(Debug)]
pub struct IncomingStream {
    /// The name of the calling member.
    pub from: String,
    /// The request's payload.
    pub body: Vec<u8>,
    id: u64,
    stream: Box<TlsStream<TcpStream>>,
}

impl IncomingStream {
    /// Confirms the request. The caller sends nothing before that, so the stream has no buffered input.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn accept(mut self) -> io::Result<TlsStream<TcpStream>> {
        self.reply(FrameKind::Reply, Vec::new()).await.map(|()| *self.stream)
    }

    /// Replies with an error message, and closes the connection.
    pub async fn refuse(mut self, why: impl Into<String>) {
        // The caller may have timed out.
        let _ = self.reply(FrameKind::Failure, why.into().into_bytes()).await;
    }

    async fn reply(&mut self, kind: FrameKind, body: Vec<u8>) -> io::Result<()> {
        Frame { id: self.id, kind, topic: String::new(), body }.write(&mut *self.stream).await
    }
}

/// The receivers of incoming streams, by topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamHandlers(Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<IncomingStream>>>>);

impl StreamHandlers {
    pub(crate) fn register(&self, kind: &str) -> mpsc::UnboundedReceiver<IncomingStream> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().insert([TOPIC_PREFIX, kind].concat(), sender);
        receiver
    }

    /// Passes a connection to its handler, or closes it if there is none yet.
    pub(super) fn deliver(&self, from: &str, request: Frame, stream: TlsStream<TcpStream>) {
        let Frame { id, topic, body, .. } = request;
        if let Some(handler) = self.0.lock().get(&topic) {
            let _ = handler.send(IncomingStream { from: from.to_owned(), body, id, stream: Box::new(stream) });
        }
    }
}
