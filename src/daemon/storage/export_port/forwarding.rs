//! Forwards the clients of exports to the Primary, so that one address serves volumes on many nodes.
//!
//! ```text
//!   client ──export TLS──► the node with the address ──member TLS──► the Primary
//! ```
//!
//! The forwarding node only copies bytes, and the Primary decides about access. When the log names another Primary, the client is
//! disconnected, and resends its requests.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_cluster::catalog;
use shimai_engine::shared_port::{RemoteClient, serve_forwarded};
use shimai_engine::{ExportPeer, fingerprint};
use shimai_io::task::spawn;
use shimai_io::tcp::{self, StreamOptions};
use shimai_io::watched::Watched;
use shimai_manager::Manager;
use shimai_manager::consensus::IncomingStream;
use tokio::io::{AsyncWriteExt, copy_bidirectional_with_sizes};
use tokio::time::timeout;

use super::{Member, sources};
use crate::storage::node::Node;

const STREAM_KIND: &str = "export";

/// How long a client waits for a volume that is between two Primaries. QEMU doubles its pause after each refusal.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(5);

/// The buffer for each direction: a few TLS records.
const BUFFER_BYTES: usize = 64 << 10;

/// The largest number of forwarded connections. Each takes two file descriptors, and its buffers.
const FORWARDED_MAX: usize = 4096;

/// Ends a stream whose network path has failed while the Primary has stayed.
const STREAM_OPTIONS: StreamOptions = StreamOptions {
    send_buffer: None,
    receive_buffer: None,
    keepalive: Some(Duration::from_secs(5)),
    user_timeout: Some(Duration::from_secs(60)),
};

/// What the Primary needs to continue the negotiation with a client.
#[derive(Serialize, Deserialize)]
struct ForwardedClient {
    session: u64,
    certificate: Vec<u8>,
    client: SocketAddr,
    server: SocketAddr,
    replayed: Vec<u8>,
}

/// Whether another node is the Primary of a volume. `None` if it has none, or is not exported to this client.
pub(super) async fn is_remote(node: &Weak<Node>, name: &str, peer: &ExportPeer) -> Option<bool> {
    let node = node.upgrade()?;
    let fingerprint = fingerprint(&peer.certificate);
    let mut states = node.try_manager()?.consensus().state();
    let state = states.current();
    state.catalog.volumes.get(name)?.exports.values().find(|export| export.fingerprint == fingerprint)?;
    let state =
        timeout(PRIMARY_TIMEOUT, states.wait_for(|state| catalog::route(state, name).is_some())).await.ok()?.ok()?;
    Some(catalog::route(&state, name)?.node != node.name())
}

/// Forwards one client, until either side closes or the Primary changes.
pub(super) async fn forward(node: Arc<Node>, client: RemoteClient) {
    let name = client.volume.clone();
    let session = client.peer.session;
    let from = client.peer.client;
    let Some(manager) = node.try_manager() else { return };
    let mut states = manager.consensus().state();
    let Some(route) = catalog::route(&states.current(), &name) else { return };
    let forwarded = &node.export_ports.forwarded;
    if forwarded.lock().await.len() >= FORWARDED_MAX {
        return tracing::warn!(%from, "rejected a client: this node already forwards {FORWARDED_MAX} connections");
    }
    forwarded.lock().await.insert(session);
    let has_moved =
        async { states.wait_for(|state| catalog::route(state, &name).as_ref() != Some(&route)).await.is_ok() };
    tokio::select! {
        result = relay(manager, &route.node, client) => if let Err(error) = result {
            tracing::debug!(%from, %error, "a forwarded connection has ended");
        },
        _ = has_moved => {}
    }
    forwarded.lock().await.remove(&session);
}

async fn relay(manager: Arc<Manager>, primary: &str, remote: RemoteClient) -> io::Result<()> {
    let RemoteClient { peer, mut stream, replayed, option, .. } = remote;
    let ExportPeer { session, certificate, client, server, .. } = peer;
    let body =
        serde_json::to_vec(&ForwardedClient { session, certificate: certificate.to_vec(), client, server, replayed })?;
    let opened = manager.consensus().open_stream(primary, STREAM_KIND, body).await;
    drop(manager);
    let mut upstream = opened
        .inspect_err(|error| tracing::warn!(%client, %error, "cannot forward the client of an export"))
        .map_err(io::Error::other)?;
    tcp::configure(upstream.get_ref().0, &STREAM_OPTIONS).map_err(io::Error::other)?;
    upstream.write_all(&option).await?;
    upstream.flush().await?;
    copy_bidirectional_with_sizes(&mut stream, &mut upstream, BUFFER_BYTES, BUFFER_BYTES).await.map(drop)
}

/// Takes the clients that other members forward, until the manager ends.
pub(super) async fn serve(node: Weak<Node>, manager: Weak<Manager>) {
    let Some(mut streams) = manager.upgrade().map(|manager| manager.consensus().streams(STREAM_KIND)) else { return };
    while let Some(incoming) = streams.recv().await {
        let client = accept(node.clone(), incoming);
        spawn(async move {
            if let Err(error) = client.await {
                tracing::debug!(%error, "a forwarded client opened no export");
            }
        });
    }
}

async fn accept(node: Weak<Node>, incoming: IncomingStream) -> io::Result<()> {
    let ForwardedClient { session, certificate, client, server, replayed } = serde_json::from_slice(&incoming.body)?;
    let peer =
        ExportPeer { session, certificate: certificate.into(), client, server, via: Some(incoming.from.clone()) };
    serve_forwarded(incoming.accept().await?, peer, replayed, Arc::new(Member(node.clone())), sources(node)).await
}
