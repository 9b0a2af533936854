//! The state of the lease, as the resource, its volumes and its peers hold it.

use bytes::Bytes;

use crate::model::ids::RequestId;
use crate::replica::action::RequestError;
use crate::replica::lease::cluster_handshake::Expectation;
use crate::replica::lease::reply_gate::Door;

/// What the cluster manager has granted and reported.
#[derive(Debug)]
pub(in crate::replica) struct LeaseState {
    pub(in crate::replica) gate: Door,
    /// True if the cluster manager was notified that the local disk lacks writes, and has not yet removed it from the
    /// in-sync set.
    pub(in crate::replica) own_loss_reported: bool,
    /// The cluster manager's data about each peer. Empty until `Event::Acquainted`.
    pub(in crate::replica) expected: Vec<Expectation>,
    /// Whether the local replica is in the in-sync set. `None` until the cluster manager has said.
    pub(in crate::replica) is_in_sync_set: Option<bool>,
    /// Replies that wait for the lease to be renewed.
    pub(in crate::replica) held_replies: Vec<(RequestId, Result<Vec<Bytes>, RequestError>)>,
}

impl LeaseState {
    pub(in crate::replica) fn new(is_managed: bool) -> Self {
        Self {
            gate: Door::new(is_managed),
            own_loss_reported: false,
            expected: Vec::new(),
            is_in_sync_set: None,
            held_replies: Vec::new(),
        }
    }
}

/// What the cluster manager knows about one peer.
#[derive(Debug, Default)]
pub(in crate::replica) struct PeerLease {
    /// True if the cluster manager was notified that this peer lacks writes, and has not yet removed it from the
    /// in-sync set.
    pub(in crate::replica) loss_reported: bool,
}
