//! A resource's side of the shared NBD port: it describes its exports and takes clients over.

use super::ResourceLoop;
use crate::engine::access::Guarded;
use crate::engine::shared_port::FromSharedPort;
use crate::nbd::Catalogue;

impl ResourceLoop {
    pub(super) fn on_shared_port(&mut self, message: FromSharedPort) {
        match message {
            FromSharedPort::Describe { name, certificate, answer } => {
                let allowed = self.spec.nbd_tls.as_ref().map(|tls| tls.allowed.clone()).unwrap_or_default();
                let found = self.with_exports(|_, exports, _, _| {
                    let guarded = Guarded { exports, allowed: &allowed, certificate: certificate.as_ref() };
                    name.map_or_else(|| guarded.exports(), |name| guarded.find(&name).into_iter().collect())
                });
                // The client may have gone meanwhile.
                let _ = answer.send(found);
            }
            FromSharedPort::Client { socket, negotiated } => {
                self.with_exports(|nbd, exports, _, ring| nbd.take_over(socket, *negotiated, exports, ring));
            }
        }
    }
}
