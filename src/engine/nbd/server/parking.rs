//! Keeps the connections and listeners of an NBD server open while its resource restarts inside the daemon.
//!
//! ```text
//!   old thread   hold ─▶ the requests in flight complete ─▶ park
//!   new thread   inherit ─▶ the promotion continues, or not ─▶ unpark
//! ```
//!
//! Invariants: a parked client has no request in the replica and no operation in a ring, so none is lost or executed twice. It
//! keeps its id and its entry in the registry. A client of a volume continues only in the promotion in which it was parked.

use std::collections::VecDeque;
use std::sync::Arc;

use shimai_io::buffer::BufferPool;
use shimai_io::ring::Ring;
use shimai_model::time::Instant;
use shimai_replica::event::Event;

use super::{NbdServer, update_open_count};
use crate::nbd::client::{NbdClient, OpenExport};
use crate::nbd::listener::NbdListener;
use crate::nbd::registry::ClientRegistry;
use crate::nbd::snapshot_reader::SnapshotExport;

/// The connections and listeners of a stopped resource. Dropping them closes them.
#[derive(Debug)]
pub struct ParkedClients {
    clients: Vec<NbdClient>,
    listeners: Vec<NbdListener>,
    registry: Arc<ClientRegistry>,
    next_client: u64,
    /// The pool of the clients' buffers. The next thread uses it too, and so keeps trimming it.
    pub(crate) pool: BufferPool,
    /// The snapshots that the clients have open.
    pub(crate) snapshots: Vec<SnapshotExport>,
}

impl Drop for ParkedClients {
    fn drop(&mut self) {
        self.clients.iter_mut().for_each(|client| client.unregister(&self.registry));
    }
}

impl NbdServer {
    /// Stops taking requests and connections, until [`Self::release_clients`] or [`Self::park`].
    pub(crate) fn hold_clients(&mut self) {
        self.is_holding = true;
        self.clients.mark_all_for_service(|_| true).for_each(NbdClient::hold);
    }

    pub(crate) fn release_clients(&mut self, now: Instant) {
        self.is_holding = false;
        self.clients.mark_all_for_service(|_| true).for_each(|client| client.release(now));
    }

    /// Adds a new client. The shared port can hand one over during a hold.
    pub(super) fn insert(&mut self, mut client: NbdClient) {
        if self.is_holding {
            client.hold();
        }
        self.clients.insert(client);
    }

    /// Whether [`Self::park`] would take every held client and every listener.
    pub(crate) fn is_ready_to_park(&self) -> bool {
        !self.clients.iter().any(NbdClient::delays_restart) && !self.listeners.iter().any(|it| it.is_waiting)
    }

    /// Removes the listeners, and the held clients that have nothing in flight. `snapshots` are the exported ones.
    pub(crate) fn park(&mut self, snapshots: &[SnapshotExport], events: &mut VecDeque<Event>) -> ParkedClients {
        let clients = self.clients.extract(NbdClient::can_be_parked);
        for client in &clients {
            events.extend(update_open_count(&mut self.open_counts, client.open, -1));
        }
        let is_open =
            |it: &&SnapshotExport| clients.iter().any(|client| client.open == Some(OpenExport::Snapshot(it.id)));
        let snapshots = snapshots.iter().filter(is_open).cloned().collect();
        let mut listeners = std::mem::take(&mut self.listeners);
        // An accept that is still in flight ends with this thread's ring.
        listeners.iter_mut().for_each(NbdListener::on_completed);
        ParkedClients {
            clients,
            listeners,
            registry: Arc::clone(&self.registry),
            next_client: self.next_client,
            pool: self.pool.clone(),
            snapshots,
        }
    }

    /// Gives the listeners to a new server that has none. It accepts no connection before [`Self::unpark`].
    pub(crate) fn inherit(&mut self, parked: &mut ParkedClients) {
        self.listeners = std::mem::take(&mut parked.listeners);
        self.next_client = parked.next_client;
        self.is_holding = true;
    }

    /// Serves the parked clients and new connections. Unless `continues_promotion`, the clients of volumes are disconnected without
    /// a reply, because another node may have written.
    pub(crate) fn unpark(
        &mut self,
        mut parked: ParkedClients,
        continues_promotion: bool,
        now: Instant,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        let may_continue = |client: &mut NbdClient| {
            self.is_accepting && (continues_promotion || !matches!(client.open, Some(OpenExport::Volume(_))))
        };
        for client in parked.clients.extract_if(.., may_continue) {
            events.extend(update_open_count(&mut self.open_counts, client.open, 1));
            self.liveness.add_socket(client.stream.descriptor());
            self.clients.insert(client);
        }
        self.release_clients(now);
        // An export may have been removed meanwhile.
        self.close_revoked(now, ring);
    }
}
