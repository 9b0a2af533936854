//! The state of the lease.

use shimai_model::time::Instant;

use super::cluster_handshake::Expectation;
use super::read_confirmation::UnconfirmedReads;
use super::reply_gate::ReplyGate;
use super::tenure::Reply;
use crate::index::{IndexVec, PeerIndex};

/// What the cluster manager has granted and reported, and what this node has reported to it.
#[derive(Debug)]
pub(crate) struct LeaseState {
    pub(super) gate: ReplyGate,
    /// The end of the latest lease. It stays when the grant is dropped.
    pub(super) last_lease_end: Option<Instant>,
    /// True if the cluster manager was notified that the local disk lacks writes, and has not yet removed it from the
    /// in-sync set.
    pub(super) own_loss_reported: bool,
    /// For each peer, true if the cluster manager was notified that its replica lacks writes, and has not yet removed
    /// it from the in-sync set.
    pub(super) peer_loss_reported: IndexVec<PeerIndex, bool>,
    /// The cluster manager's data about each peer. Empty until `Event::Expectations`.
    pub(super) expected: Vec<Expectation>,
    /// Whether the local replica is in the in-sync set. `None` until the cluster manager has reported it.
    pub(super) is_in_sync_set: Option<bool>,
    /// Replies that wait for the lease to be renewed, or for the copies of a multi-copy resource.
    pub(super) held_replies: Vec<Reply>,
    pub(super) unconfirmed_reads: UnconfirmedReads,
}

impl LeaseState {
    pub(crate) fn new(is_managed: bool, peers: usize) -> Self {
        Self {
            gate: ReplyGate::new(is_managed),
            last_lease_end: None,
            own_loss_reported: false,
            peer_loss_reported: (0..peers).map(|_| false).collect(),
            expected: Vec::new(),
            is_in_sync_set: None,
            held_replies: Vec::new(),
            unconfirmed_reads: UnconfirmedReads::default(),
        }
    }

    /// Closes the reply gate of a resource that had no cluster manager, until its first grant.
    pub(crate) fn require_grants(&mut self) {
        self.gate = ReplyGate::new(true);
    }

    /// Makes room for one more peer.
    pub(crate) fn add_peer(&mut self) {
        self.peer_loss_reported.push(false);
    }

    /// The last time up to `now` at which this node held a lease, so that no other node can have written.
    pub(crate) fn held_until(&self, now: Instant) -> Instant {
        self.last_lease_end.map_or(now, |end| end.min(now))
    }

    /// The reply gate, for queries.
    #[inline]
    pub(crate) fn gate(&self) -> &ReplyGate {
        &self.gate
    }
}
