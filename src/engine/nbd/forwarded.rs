//! The connection of a forwarded attachment, which the daemon has authenticated and admitted.
//!
//! Invariant: an [`Admission`] is dropped only after all requests of its connection have completed.

use std::convert::Infallible;
use std::os::fd::OwnedFd;

use rustls::ServerConnection;
use tokio::sync::{oneshot, watch};

use crate::handle::Control;
use crate::shared_port::{ExportSource, SharedPortMessage};

/// A connection on which no NBD message has been sent yet.
pub struct ForwardedClient {
    /// A blocking socket.
    pub socket: OwnedFd,
    /// The session of a connection from another member.
    pub tls: Option<ServerConnection>,
    pub admission: Admission,
}

/// What a forwarded client may do, and for how long.
#[derive(Debug)]
pub struct Admission {
    pub may_write: bool,
    /// The grant under which the client was admitted. `None` for the reader of a snapshot.
    pub epoch: Option<u64>,
    /// The daemon drops the receiver to revoke the admission.
    pub revocation: watch::Sender<()>,
    /// Its drop notifies the daemon that the connection has no requests left.
    pub drained: oneshot::Sender<Infallible>,
}

impl Admission {
    /// Whether the client may begin requests. A tenure has the number of its first grant. Before a later one, another node may
    /// have served a newer writer.
    pub(super) fn is_valid(&self, tenure: Option<u64>) -> bool {
        !self.revocation.is_closed() && self.epoch.is_none_or(|epoch| tenure <= Some(epoch))
    }
}

impl ExportSource {
    /// Gives a connection to the resource's thread, or closes it if that has ended.
    pub fn serve_forwarded(&self, client: ForwardedClient) {
        let _ = self.mailbox.try_send(Control::SharedPort(SharedPortMessage::Forwarded(Box::new(client))));
    }
}
