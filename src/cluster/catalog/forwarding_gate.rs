//! Decides where a forwarded attachment connects, and when the node there may serve that connection.
//!
//! ```text
//!   admit ──▶ Waiting ──no revoked writer is left──▶ Open ──▶ Revoked ──its requests have completed──▶ removed
//! ```
//!
//! Invariant: no request of a replaced attachment or of an abandoned connection runs after the first request of its successor.
//! Between two Primaries the lease ensures that, because a node that has a grant has applied every handover before it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Attachment, Route, route, volume_service};
use crate::state::{ClusterState, Incarnation};
use shimai_model::mutants::Mutant;

/// What an attachment's node asks for when it connects. Both nodes must derive the same request from their states.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRequest {
    pub volume: String,
    pub snapshot: Option<String>,
    pub attachment: u64,
    pub may_write: bool,
    pub route: Route,
}

/// What the cluster state means for one forwarded attachment.
#[derive(Debug)]
pub struct Access<'a> {
    pub attachment: &'a Attachment,
    /// `None` while no node serves the data.
    pub request: Option<OpenRequest>,
    /// The requests to the other nodes that export the snapshot, best first, for a reader that cannot reach the node of `request`.
    pub alternatives: Vec<OpenRequest>,
    /// The size in bytes that the device should have.
    pub size: u64,
    /// A number that changes when another host of the volume restarts, and so may have lost unflushed writes.
    pub stamp: u64,
}

impl<'a> Access<'a> {
    /// Returns `None` if the attachment has ended.
    #[must_use]
    pub fn of(state: &'a ClusterState, name: &str, id: u64) -> Option<Self> {
        let volume = state.catalog.volumes.get(name)?;
        let attachment = volume.attachments().find(|it| it.id == id)?;
        let forwarding = attachment.forwarding.as_ref()?;
        let (routes, size) = match &forwarding.snapshot {
            Some(snapshot) => (snapshot_routes(state, name, snapshot, &attachment.node), forwarding.size),
            None => {
                (Vec::from_iter(route(state, name)), if volume.needs_resize { forwarding.size } else { volume.size })
            }
        };
        let may_write = volume.attachment.as_ref().is_some_and(|it| it.id == id);
        let mut requests = routes.into_iter().map(|route| OpenRequest {
            volume: name.into(),
            snapshot: forwarding.snapshot.clone(),
            attachment: id,
            may_write,
            route,
        });
        let request = requests.next();
        let alternatives = requests.collect();
        let others = volume.hosts().filter(|(node, _)| **node != attachment.node);
        let starts = others.filter_map(|(node, _)| state.start_of(node));
        let stamp = starts.flat_map(|start| [start.counter, start.random]).fold(0, u64::wrapping_add);
        Some(Self { attachment, request, alternatives, size, stamp })
    }

    /// The requests that a gate admits, best first.
    pub fn requests(&self) -> impl Iterator<Item = &OpenRequest> {
        self.request.iter().chain(&self.alternatives)
    }
}

/// The routes to the nodes that export a snapshot, best first. That is `reader` itself if possible.
pub(super) fn snapshot_routes(state: &ClusterState, name: &str, snapshot: &str, reader: &str) -> Vec<Route> {
    let mut sources = snapshot_sources(state, name, snapshot).unwrap_or_default();
    sources.sort_by_key(|node| (super::has_lost_disk(state, name, node), *node != reader));
    let route = |node: &str| Some(Route { node: node.to_owned(), incarnation: state.start_of(node)?, epoch: None });
    sources.into_iter().filter_map(route).collect()
}

/// The node that reads a snapshot for `reader`, which is `reader` itself if it can.
#[must_use]
pub fn snapshot_server(state: &ClusterState, name: &str, snapshot: &str, reader: &str) -> Option<String> {
    snapshot_routes(state, name, snapshot, reader).into_iter().next().map(|route| route.node)
}

/// The online nodes that have a snapshot and run its volume. `None` if the snapshot or the volume's resource does not exist.
pub(super) fn snapshot_sources<'a>(state: &'a ClusterState, name: &str, snapshot: &str) -> Option<Vec<&'a str>> {
    let (name, volume) = state.catalog.volumes.get_key_value(name)?;
    volume_service(state.configuration()?, name)?;
    Some(super::holding::Holding::of_snapshot(state, name, volume, volume.snapshots.get(snapshot)?).readable_nodes())
}

/// Whether an attached snapshot can be read only from `node`, so that its devices would wait if the volume stopped there.
pub(super) fn is_only_snapshot_source(state: &ClusterState, name: &str, node: &str) -> bool {
    attached_snapshot_only_on(state, name, node).is_some()
}

/// The name of an attached snapshot that can be read only from `node`.
pub(super) fn attached_snapshot_only_on<'a>(state: &'a ClusterState, name: &str, node: &str) -> Option<&'a str> {
    let mut snapshots = state.catalog.volumes.get(name)?.attachments().filter_map(Attachment::snapshot);
    snapshots.find(|snapshot| snapshot_sources(state, name, snapshot).is_some_and(|sources| sources == [node]))
}

/// What the serving node does with a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Send nothing yet. The client sends no request before the server has opened the export.
    Waiting,
    /// Serve it.
    Open,
    /// Begin none of its requests, and [remove](Gate::remove) it when the others have completed.
    Revoked,
}

#[derive(Debug)]
struct Connection {
    request: OpenRequest,
    is_revoked: bool,
}

/// The connections of forwarded attachments to one node. Each call must get a state that is no older than the previous one.
#[derive(Debug, Default)]
pub struct Gate {
    connections: BTreeMap<u64, Connection>,
    last_key: u64,
}

impl Gate {
    /// Adds a connection from the node `from` to the daemon `own`, and returns its key. `None` if the two nodes' states disagree.
    pub fn admit(
        &mut self,
        state: &ClusterState,
        own: (&str, Incarnation),
        from: &str,
        request: OpenRequest,
    ) -> Option<u64> {
        let is_addressed = (request.route.node.as_str(), request.route.incarnation) == own;
        if !is_addressed
            || permitted_node(state, &request) != Some(from) && !Mutant::GateAdmitsReplacedAttachment.active()
        {
            return None;
        }
        self.observe(state);
        for earlier in self.connections.values_mut().filter(|it| it.request.attachment == request.attachment) {
            earlier.is_revoked |= !Mutant::GateKeepsAbandonedConnection.active();
        }
        self.last_key += 1;
        self.connections.insert(self.last_key, Connection { request, is_revoked: false });
        Some(self.last_key)
    }

    /// Revokes the connections that the state no longer permits. Returns whether there were any.
    pub fn observe(&mut self, state: &ClusterState) -> bool {
        let mut has_changed = false;
        for connection in self.connections.values_mut().filter(|it| !it.is_revoked) {
            connection.is_revoked = permitted_node(state, &connection.request).is_none();
            has_changed |= connection.is_revoked;
        }
        has_changed
    }

    #[must_use]
    pub fn verdict(&self, key: u64) -> Verdict {
        let Some(Connection { request, is_revoked: false }) = self.connections.get(&key) else {
            return Verdict::Revoked;
        };
        let mut earlier = self.connections.range(..key).map(|(_, it)| it);
        let is_draining =
            earlier.any(|it| it.is_revoked && it.request.may_write && it.request.volume == request.volume);
        if request.may_write && is_draining && !Mutant::GateSkipsDrain.active() {
            Verdict::Waiting
        } else {
            Verdict::Open
        }
    }

    /// Forgets a connection that is closed, and whose requests have completed.
    pub fn remove(&mut self, key: u64) {
        self.connections.remove(&key);
    }
}

/// The node that may have a connection with this request.
fn permitted_node<'a>(state: &'a ClusterState, request: &OpenRequest) -> Option<&'a str> {
    let access = Access::of(state, &request.volume, request.attachment)?;
    let is_permitted = access.requests().any(|it| it == request);
    is_permitted.then_some(&access.attachment.node)
}
