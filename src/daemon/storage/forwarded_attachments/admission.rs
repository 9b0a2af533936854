//! The serving node's side of a forwarded connection: passes it through the gate to the resource, and ends it when it is revoked.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{Shutdown, shutdown};
use rustls::ServerConnection;
use shimai_cluster::catalog::forwarding_gate::{OpenRequest, Verdict};
use shimai_engine::{Admission, ForwardedClient};
use shimai_io::tcp::{self, StreamOptions};
use shimai_io::watched::Watched;
use shimai_manager::consensus::IncomingStream;
use tokio::sync::{oneshot, watch};

use crate::host::member_calls::UNSUPPORTED;
use crate::storage::node::Node;

/// The kind of the member stream. Its body is an [`OpenRequest`] in JSON, and NBD follows.
pub(super) const STREAM_KIND: &str = "attachment";

/// The options of both ends. They end a connection whose network path has failed although the Primary stays.
pub(super) const STREAM_OPTIONS: StreamOptions = StreamOptions {
    send_buffer: None,
    receive_buffer: None,
    keepalive: Some(Duration::from_secs(2)),
    user_timeout: Some(Duration::from_secs(6)),
};

#[derive(Debug, thiserror::Error)]
#[error("the two nodes have not applied the same cluster state yet")]
pub(super) struct NotAdmitted;

/// A connection's entry in the gate, which is removed on drop.
pub(super) struct GateEntry {
    node: Arc<Node>,
    key: u64,
    request: OpenRequest,
}

impl Drop for GateEntry {
    fn drop(&mut self) {
        self.node.forwarding.gate.send_modify(|gate| gate.remove(self.key));
    }
}

impl GateEntry {
    pub(super) fn new(node: &Arc<Node>, from: &str, request: OpenRequest) -> Result<Self, NotAdmitted> {
        let own = (node.name(), node.try_manager().ok_or(NotAdmitted)?.consensus().incarnation());
        let mut key = None;
        node.forwarding.gate.send_if_modified(|gate| {
            key = node.forwarding.state.current().and_then(|state| gate.admit(&state, own, from, request.clone()));
            key.is_some()
        });
        Ok(Self { key: key.ok_or(NotAdmitted)?, node: Arc::clone(node), request })
    }

    /// Returns when the connection is closed and its requests have completed. It must not be cancelled.
    pub(super) async fn serve(self, socket: OwnedFd, tls: Option<ServerConnection>) -> io::Result<()> {
        self.wait_for(|verdict| verdict != Verdict::Waiting).await;
        let is_open = self.node.forwarding.gate.with_current(|gate| gate.verdict(self.key) == Verdict::Open);
        let Some(source) = self.node.find(&self.request.volume).filter(|_| is_open).map(|it| it.export_source()) else {
            return Ok(());
        };
        let (revocation, permission) = watch::channel(());
        let (drained, mut on_drained) = oneshot::channel();
        let admission =
            Admission { may_write: self.request.may_write, epoch: self.request.route.epoch, revocation, drained };
        source.serve_forwarded(ForwardedClient { socket: socket.try_clone()?, tls, admission });
        // A message stays in the mailbox of a resource that has ended for as long as a handle exists.
        drop(source);
        tokio::select! {
            _ = &mut on_drained => return Ok(()),
            () = self.wait_for(|verdict| verdict == Verdict::Revoked) => {}
        }
        drop(permission);
        // This wakes the resource's thread, and fails the replies that an unreachable client would not take.
        let _ = shutdown(socket.as_raw_fd(), Shutdown::Both);
        let _ = on_drained.await;
        Ok(())
    }

    async fn wait_for(&self, is_reached: fn(Verdict) -> bool) {
        let _ = self.node.forwarding.gate.subscribe().wait_for(|gate| is_reached(gate.verdict(self.key))).await;
    }
}

/// Serves the connection of another member. That member reports any failure.
pub(super) async fn serve_remote(node: Arc<Node>, incoming: IncomingStream) -> io::Result<()> {
    let entry =
        match serde_json::from_slice(&incoming.body).map(|request| GateEntry::new(&node, &incoming.from, request)) {
            Ok(Ok(entry)) => entry,
            Ok(Err(refusal)) => {
                incoming.refuse(refusal.to_string()).await;
                return Ok(());
            }
            Err(_) => {
                incoming.refuse(UNSUPPORTED).await;
                return Ok(());
            }
        };
    let (socket, tls) = incoming.accept().await?.into_inner();
    let socket = socket.into_std()?;
    socket.set_nonblocking(false)?;
    tcp::configure(&socket, &STREAM_OPTIONS).map_err(io::Error::other)?;
    entry.serve(socket.into(), Some(tls)).await
}
