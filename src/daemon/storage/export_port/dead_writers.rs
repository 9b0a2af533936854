//! Resets the connection that a writer has left behind in a power cut, when its host connects again.
//!
//! TCP ends such a connection only with its next retransmission, which can be half a minute later. The restarted guest would be refused
//! meanwhile. The reset admits no client by itself: the Primary still waits until the old connection has no request left.

use shimai_cluster::catalog::ExportSession;
use shimai_cluster::state::ClusterState;
use shimai_engine::{ExportPeer, fingerprint};
use shimai_io::connections;
use shimai_io::task::spawn_blocking;

use crate::resources::clients;
use crate::storage::node::Node;

/// Resets this node's connections that would keep `peer` out of a volume, come from its host, and are no longer acknowledged.
pub(super) async fn reset(node: &Node, name: &str, peer: &ExportPeer) {
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return };
    for session in earlier_writers(&state, name, peer) {
        let ExportSession { id, client, server, .. } = *session;
        let is_forwarded = node.export_ports.forwarded.lock().await.contains(&id);
        if !is_forwarded && !clients::direct_sessions(node).contains(&id) {
            continue;
        }
        match spawn_blocking(move || connections::reset_if_unanswered(server, client)).await {
            Ok(Ok(true)) => tracing::info!(%client, "reset the unanswered connection of an export's writer"),
            Ok(Err(error)) => tracing::debug!(%client, %error, "cannot check the connection of an export's writer"),
            Ok(Ok(false)) | Err(_) => {}
        }
    }
}

/// The writing sessions that have the certificate and the IP address of `peer`, unless the export is shared.
fn earlier_writers<'a>(state: &'a ClusterState, name: &str, peer: &ExportPeer) -> Vec<&'a ExportSession> {
    let own = fingerprint(&peer.certificate);
    let exports = state.catalog.volumes.get(name).into_iter().flat_map(|volume| volume.exports.values());
    let sessions = exports.filter(|it| it.fingerprint == own && !it.is_shared).flat_map(|it| &it.sessions);
    sessions.filter(|it| it.is_writer && it.client.ip() == peer.client.ip()).collect()
}
