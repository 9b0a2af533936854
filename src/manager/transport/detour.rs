//! Connects two members through a third one, while only the path between them has failed.
//!
//! ```text
//!   caller ──TCP──► the third member ──TCP──► target
//!      └────────────── member TLS ──────────────┘
//! ```
//!
//! The caller opens a stream to the third member, and names the target. After the reply, both leave that TLS session, and the third
//! member copies bytes to the target's cluster port. It can neither read them nor pose as the caller. The target sees an ordinary
//! connection, so it may run any release.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use super::link::{CONNECT_TIMEOUT, LinkError, authenticate};
use super::{CallError, DataConnection, HANDSHAKE_TIMEOUT, IncomingStream, TransportShared, connect_as_member};
use shimai_cluster::state::MemberKind;
use shimai_io::task::spawn;
use shimai_io::tcp::{self, StreamOptions};
use shimai_io::watched::Watched;

/// The kind of the stream. Its body is the target's name.
const STREAM_KIND: &str = "detour";

/// The buffer for each direction: a few TLS records.
const BUFFER_BYTES: usize = 64 << 10;

/// The options of the third member's sockets. The two ends get no TCP timeout from a failure on the other side of that member.
const STREAM_OPTIONS: StreamOptions = StreamOptions {
    send_buffer: None,
    receive_buffer: None,
    keepalive: Some(Duration::from_secs(2)),
    user_timeout: Some(Duration::from_secs(6)),
};

/// Connects to `target` through the first other member that reaches it. Arbiters come last, because their links may be slow.
pub(super) async fn connect(shared: &Arc<TransportShared>, target: &str) -> Option<TlsStream<TcpStream>> {
    let members = shared.directory.with_current(|it| it.members.clone());
    let mut others =
        Vec::from_iter(members.iter().filter(|(it, _)| **it != target && **it != shared.local_identity.node));
    others.sort_by_key(|(_, member)| member.kind == MemberKind::Arbiter);
    for (other, _) in others {
        match connect_through(shared, other, target).await {
            Ok(stream) => return Some(stream),
            Err(error) => tracing::debug!("cannot reach {target} through {other}: {error}"),
        }
    }
    None
}

async fn connect_through(
    shared: &Arc<TransportShared>,
    other: &str,
    target: &str,
) -> Result<TlsStream<TcpStream>, CallError> {
    let stream = DataConnection::new(shared, other).into_stream(STREAM_KIND, target.into()).await?;
    // The target sends nothing before the caller does, so the session that ends here has read no byte of the next one.
    let (socket, _) = stream.into_inner();
    let authenticated = timeout(HANDSHAKE_TIMEOUT, authenticate(shared, target, socket)).await;
    let authenticated = authenticated.unwrap_or(Err(LinkError::TimedOut(HANDSHAKE_TIMEOUT)));
    let (stream, _) =
        authenticated.map_err(|error| CallError::Unreachable { node: target.to_owned(), why: error.to_string() })?;
    Ok(stream)
}

/// Serves the detours of other members, until the transport ends or is replaced.
pub(super) fn serve(shared: &Arc<TransportShared>) {
    let mut streams = shared.streams.register(STREAM_KIND);
    let shared = Arc::downgrade(shared);
    spawn(async move {
        while let Some(incoming) = streams.recv().await {
            let Some(shared) = shared.upgrade() else { return };
            spawn(async move {
                if let Err(error) = forward(shared, incoming).await {
                    tracing::debug!("a connection that this member has forwarded has ended: {error}");
                }
            });
        }
    });
}

/// Copies bytes until one end closes. The target decides whether the caller may stay.
async fn forward(shared: Arc<TransportShared>, incoming: IncomingStream) -> io::Result<()> {
    let connected = connect_to_member(&shared, &String::from_utf8_lossy(&incoming.body)).await;
    drop(shared);
    let mut target = match connected {
        Ok(socket) => socket,
        Err(error) => {
            incoming.refuse(error.to_string()).await;
            return Ok(());
        }
    };
    let (mut caller, _) = incoming.accept().await?.into_inner();
    for socket in [&caller, &target] {
        tcp::configure(socket, &STREAM_OPTIONS).map_err(io::Error::other)?;
    }
    copy_bidirectional_with_sizes(&mut caller, &mut target, BUFFER_BYTES, BUFFER_BYTES).await.map(drop)
}

/// Connects to the first address of a member that accepts. No other destination is possible.
async fn connect_to_member(shared: &TransportShared, node: &str) -> io::Result<TcpStream> {
    let own = shared.addresses_of(&shared.local_identity.node);
    let mut failure = io::ErrorKind::NotFound.into();
    for address in shared.addresses_of(node) {
        match timeout(CONNECT_TIMEOUT, connect_as_member(&own, address, None)).await {
            Ok(Ok(socket)) => return Ok(socket),
            Ok(Err(error)) => failure = error,
            Err(elapsed) => failure = elapsed.into(),
        }
    }
    Err(failure)
}
