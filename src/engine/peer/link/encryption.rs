//! Decides whether a socket to a peer uses TLS, and with which certificates.
//!
//! The option `tls` decides if it is set. Otherwise a managed resource asks the cluster manager for each new socket, so a link
//! becomes encrypted with the connection that follows the peer's upgrade. A failed handshake never leads to clear text.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, Connection, ServerConnection};
use shimai_io::ring::Ring;
use shimai_io::watched::Watched;
use shimai_model::ids::SocketId;
use shimai_model::time::Instant;
use shimai_replica::event::Event;

use super::{FailedSocket, Origin, PeerLinks};
use crate::ClientRegistry;
use crate::specification::LinkTls;

/// What the cluster manager knows about the peer of a link without the option `tls`.
#[derive(Clone, Debug)]
pub enum MemberLink {
    /// The peer is no member, or runs a release that expects clear text.
    Clear,
    /// The peer is a member. These are this member's configurations.
    Tls(LinkTls),
    /// The manager has stopped, so no socket is accepted or opened.
    Unknown,
}

/// A resource's way to ask the cluster manager about its peers.
#[derive(Clone)]
pub struct MemberLinks {
    /// Receives the name of a peer. It must not block.
    pub find: Arc<dyn Fn(&str) -> MemberLink + Send + Sync>,
    /// The source of the member list.
    pub members: Arc<ClientRegistry>,
}

impl fmt::Debug for MemberLinks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberLinks").finish_non_exhaustive()
    }
}

/// A TLS session that has yet to begin its handshake.
pub(super) struct NewSession {
    pub(super) connection: Connection,
    /// The name for which the peer's certificate must be valid.
    pub(super) name: ServerName<'static>,
    /// The source of the member list, if that must have the peer's certificate.
    pub(super) members: Option<Arc<ClientRegistry>>,
}

impl PeerLinks {
    /// Returns `None` for a socket in clear text.
    pub(super) fn begin_tls(&self, origin: &Origin) -> Result<Option<NewSession>, Box<dyn std::error::Error>> {
        let (tls, name, members) = if let Some(name) = &self.peers[origin.peer()].tls_name {
            (self.tls.as_ref().ok_or("there are no certificates")?.current(), name.as_str(), self.members.clone())
        } else {
            let Some((links, name)) = self.default_of(origin.peer()) else { return Ok(None) };
            match (links.find)(name) {
                MemberLink::Clear => return Ok(None),
                MemberLink::Tls(tls) => (tls, name, Some(Arc::clone(&links.members))),
                MemberLink::Unknown => return Err("the cluster manager has stopped".into()),
            }
        };
        let name = ServerName::try_from(name.to_owned())?;
        let connection = match origin {
            Origin::Dialled(_) => ClientConnection::new(tls.client, name.clone())?.into(),
            Origin::Accepted(_) => ServerConnection::new(tls.server)?.into(),
        };
        Ok(Some(NewSession { connection, name, members }))
    }

    /// Whether a new socket to this peer would not be in clear text.
    pub(super) fn needs_tls(&self, peer: usize) -> bool {
        self.peers.get(peer).is_some_and(|it| it.tls_name.is_some())
            || self.default_of(peer).is_some_and(|(links, name)| !matches!((links.find)(name), MemberLink::Clear))
    }

    /// The manager's interface and the peer's name, if the manager decides about that link.
    fn default_of(&self, peer: usize) -> Option<(&MemberLinks, &str)> {
        let links = self.member_links.as_ref().filter(|_| self.is_managed)?;
        Some((links, self.peers.get(peer)?.member_name.as_deref()?))
    }

    /// Closes the sockets that were opened with another setting of `tls`. The replica then connects again.
    pub(crate) fn close_with_former_setting(&mut self, now: Instant, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let known = self.sockets.iter().filter(|(_, socket)| socket.is_known);
        let outdated = known.filter(|(_, socket)| socket.stream.tls_session().is_some() != self.needs_tls(socket.peer));
        for socket in Vec::from_iter(outdated.map(|(id, _)| SocketId(*id))) {
            self.on_failed(FailedSocket::new(socket, "the option tls has changed".into()), now, ring, events);
        }
    }
}
