//! The reply gate, which every acknowledgement to a client passes.
//!
//! Without a cluster manager, DRBD's rules decide which node may write. The gate closes while a Primary with
//! `resource-and-stonith` does not know the state of its lost peer (`fencing`). Under a manager, a reply needs a grant
//! and a lease that is unexpired on this node's clock. In both cases, losing a replica takes the same steps: freeze
//! replies, ask for permission, make the new generation durable, reply.

use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

use crate::index::PeerIndex;

/// The cluster manager's permission for this node to serve the resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The epoch of the first grant in this process's unbroken run of grants. No other node has written since.
    pub tenure: u64,
    /// The end of the lease. Nothing is acknowledged from this instant on, unless the lease is renewed. The clock's origin
    /// means that the manager has withdrawn an expired lease.
    pub lease_end: Instant,
    /// True if the local replica is in the in-sync set. A failed local disk is not.
    pub counts_own: bool,
    /// The peers in the in-sync set, one bit per peer index. Every acknowledged write must be on them.
    pub counted_peers: u32,
}

impl Grant {
    const fn counts(self, peer: PeerIndex) -> bool {
        self.counted_peers >> peer.0 & 1 == 1
    }
}

/// The reply gate: decides whether this node may acknowledge requests, and until when.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplyGate {
    /// True under a cluster manager, where no reply is sent without a grant.
    is_managed: bool,
    grant: Option<Grant>,
    /// True if replies are held until a lost peer is known not to be in use, regardless of the in-sync set.
    frozen: bool,
    /// True while a multi-copy Primary lacks its source, the minimum of copies, or a required copy.
    lacks_copies: bool,
    /// True if the tenure has ended. Remaining requests get errors, which may always be sent.
    is_over: bool,
}

impl ReplyGate {
    pub(super) fn new(is_managed: bool) -> Self {
        Self { is_managed, ..Self::default() }
    }

    /// True if a reply may be sent at `now`, which must have been read after the completions were reaped.
    pub(crate) fn is_open(self, now: Instant) -> bool {
        self.is_over || (!self.frozen && !self.is_lapsed(now))
    }

    /// True if the lease has expired or not begun. A renewal resumes everything that waits.
    pub(crate) fn is_lapsed(self, now: Instant) -> bool {
        let has_ended = |grant: Grant| {
            grant.lease_end <= now && !(Mutant::LoneReplicaIgnoresLease.active() && grant.counted_peers == 0)
        };
        self.is_managed && !self.is_over && self.grant.is_none_or(has_ended)
    }

    /// True if the lease has been expired for so long that another node may be serving. A renewal is still possible.
    pub(crate) fn is_withdrawn(self) -> bool {
        self.grant.is_some_and(|grant| grant.lease_end == Instant::default())
    }

    /// True if a cluster manager, rather than DRBD's rules, decides which node may write.
    pub(crate) fn is_managed(self) -> bool {
        self.is_managed
    }

    /// True if the gate is closed until the peer is fenced.
    pub(crate) fn is_frozen(self) -> bool {
        self.frozen
    }

    /// True if requests and replies wait for the copies of a multi-copy resource.
    pub(crate) fn lacks_copies(self) -> bool {
        self.lacks_copies && !self.is_over
    }

    pub(super) fn set_lacks_copies(&mut self, lacks_copies: bool) {
        self.lacks_copies = lacks_copies;
    }

    /// True if the tenure has ended, so no request succeeds any more.
    pub(crate) fn is_over(self) -> bool {
        self.is_over
    }

    /// Closes the gate until the peer is fenced, or reopens it.
    pub(super) fn set_frozen(&mut self, frozen: bool) {
        self.frozen = frozen;
    }

    /// True if this peer must have every acknowledged write. Under a manager but without a grant, that is assumed.
    pub(crate) fn counts(self, peer: PeerIndex) -> bool {
        self.is_managed && !self.is_over && self.grant.is_none_or(|grant| grant.counts(peer))
    }

    /// Like `counts`, for the local replica.
    pub(crate) fn counts_own(self) -> bool {
        self.is_managed && !self.is_over && self.grant.is_none_or(|grant| grant.counts_own)
    }

    pub(crate) fn tenure(self) -> Option<u64> {
        self.grant.map(|grant| grant.tenure)
    }

    /// Stores the cluster manager's current grant.
    pub(super) fn set_grant(&mut self, grant: Option<Grant>) {
        self.grant = grant;
    }

    /// Ends the tenure, which drops the grant and any freeze. `false` allows the next tenure.
    pub(super) fn set_over(&mut self, is_over: bool) {
        self.is_over = is_over;
        if is_over {
            (self.grant, self.frozen) = (None, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EARLY: Instant = Instant::from_nanos(5);
    const LATE: Instant = Instant::from_nanos(10);

    #[test]
    fn unmanaged_reply_gate_closes_only_for_fencing() {
        let mut gate = ReplyGate::new(false);
        assert!(gate.is_open(LATE) && !gate.is_lapsed(LATE));
        gate.set_frozen(true);
        assert!(!gate.is_open(LATE));
    }

    #[test]
    fn managed_reply_gate_is_open_only_during_the_lease() {
        let mut gate = ReplyGate::new(true);
        assert!(!gate.is_open(EARLY));
        gate.set_grant(Some(Grant { tenure: 1, lease_end: LATE, counts_own: true, counted_peers: 1 }));
        assert!(gate.counts(PeerIndex(0)) && !gate.counts(PeerIndex(1)) && gate.counts_own());
        assert!(gate.is_open(EARLY) && !gate.is_open(LATE), "the end of the lease is exclusive");
        gate.set_frozen(true);
        assert!(!gate.is_open(EARLY));
        gate.set_over(true);
        assert!(gate.is_open(LATE) && !gate.is_frozen(), "errors may be sent");
        gate.set_over(false);
        assert!(!gate.is_open(EARLY), "the grant ended with the tenure");
    }
}
