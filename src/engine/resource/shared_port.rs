//! A resource's side of the shared NBD port: it describes its exports, takes clients over, and ends revoked connections.

use shimai_nbd::ExportLookup;
use shimai_nbd::terms::Suffix;

use super::ResourceLoop;
use crate::nbd::access::FilteredExports;
use crate::nbd::network_clients::OfferedExports;
use crate::shared_port::SharedPortMessage;

impl ResourceLoop {
    /// Disconnects the clients and peers that have lost their permission, and decides about waiting clients.
    pub(super) fn apply_access_change(&mut self) {
        if self.registry.take_access_change() {
            self.nbd.close_revoked(self.now, &mut self.ring);
            self.nbd.resume_negotiations();
            self.links.close_distrusted(self.registry.peer_verifier(), self.now, &mut self.ring, &mut self.events);
        }
    }

    pub(super) fn on_shared_port(&mut self, message: SharedPortMessage) {
        match message {
            SharedPortMessage::Forwarded(client) => self.nbd.adopt_forwarded(*client, self.now, &mut self.ring),
            SharedPortMessage::Describe { name, origin, certificate, peer, reply } => {
                let allowed = self.spec.nbd_tls.as_ref().map(|tls| tls.allowed.clone()).unwrap_or_default();
                let found = self.with_exports(|_, exports, _, _| {
                    let permitted = FilteredExports {
                        exports,
                        allowed: &allowed,
                        certificate: certificate.as_ref(),
                        origin,
                        peer: peer.as_deref(),
                    };
                    // Write-through is decided when the resource has the connection.
                    let guarded = OfferedExports { permitted, is_remote: false };
                    match name.as_deref().map(Suffix::split) {
                        Some((name, suffix)) => {
                            guarded.find_for_client(name, suffix.client.as_deref()).into_iter().collect()
                        }
                        None => guarded.exports(),
                    }
                });
                // The client may have gone meanwhile.
                let _ = reply.send(found);
            }
            SharedPortMessage::Client { socket, negotiated } => {
                self.with_exports(|nbd, exports, _, ring| nbd.adopt_client(socket, *negotiated, exports, ring));
            }
        }
    }
}
