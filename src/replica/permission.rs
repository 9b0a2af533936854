//! The one door that every acknowledgement passes.
//!
//! Without the manager, DRBD's own rules decide who may write: fencing shuts the door while a Primary with the policy
//! resource-and-stonith does not know what its lost peer does (`fencing`). Under the manager nothing leaves without its grant, and
//! nothing after the end of the lease on this node's clock. The order on losing a replica is the same with and without it: freeze
//! replies, ask, make the new generation durable, reply.

use super::mutant;
use crate::model::time::Instant;

/// What the manager has granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The first of the grants that this process has had in a row: nobody else has written since.
    pub tenure: u64,
    /// Nothing is answered at or after this instant, unless a later end has been heard of.
    pub lease_end: Instant,
    /// Whether our own copy counts: a disk that has failed under us does not.
    pub counts_own: bool,
    /// The peers whose copies count, a bit for each index: what is answered must be there.
    pub counted_peers: u32,
}

impl Grant {
    pub(super) const fn counts(self, peer: usize) -> bool {
        self.counted_peers >> peer & 1 == 1
    }
}

/// Who may acknowledge, until when.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Door {
    /// Nothing leaves without a grant.
    is_managed: bool,
    grant: Option<Grant>,
    /// Nothing leaves until it is known that a lost peer is not in use, whoever may count.
    frozen: bool,
    /// The tenure is over: what is left is answered with errors, which may always leave.
    is_over: bool,
}

impl Door {
    pub(super) fn new(is_managed: bool) -> Self {
        Self { is_managed, ..Self::default() }
    }

    /// Whether a reply may leave at `now`, a clock read after the events it answers were reaped.
    pub(super) fn is_open(self, now: Instant) -> bool {
        self.is_over || (!self.frozen && !self.is_lapsed(now))
    }

    /// Whether the manager's lease has ended, or has not begun. It may be renewed, and all that waits goes on.
    pub(super) fn is_lapsed(self, now: Instant) -> bool {
        let has_ended = |grant: Grant| grant.lease_end <= now && !(mutant(116) && grant.counted_peers == 0);
        self.is_managed && !self.is_over && self.grant.is_none_or(has_ended)
    }

    /// Whether somebody else than DRBD's rules decides who may write.
    pub(super) fn is_managed(self) -> bool {
        self.is_managed
    }

    /// Whether it is shut until the peer is fenced.
    pub(super) fn is_frozen(self) -> bool {
        self.frozen
    }

    /// Whether nothing is answered with success any more.
    pub(super) fn is_over(self) -> bool {
        self.is_over
    }

    /// Shuts it until the peer is fenced, or opens it again.
    pub(super) fn freeze(&mut self, frozen: bool) {
        self.frozen = frozen;
    }

    /// Whether a peer's copy must have what is answered. Without a grant nobody can say that it need not.
    pub(super) fn counts(self, peer: usize) -> bool {
        self.is_managed && !self.is_over && self.grant.is_none_or(|grant| grant.counts(peer))
    }

    /// The same of our own.
    pub(super) fn counts_own(self) -> bool {
        self.is_managed && !self.is_over && self.grant.is_none_or(|grant| grant.counts_own)
    }

    pub(super) fn tenure(self) -> Option<u64> {
        self.grant.map(|grant| grant.tenure)
    }

    /// Takes what the manager grants now.
    pub(super) fn grant(&mut self, grant: Option<Grant>) {
        self.grant = grant;
    }

    /// Ends the tenure, or lets the next one come.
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
    fn without_a_manager_only_fencing_shuts_the_door() {
        let mut door = Door::new(false);
        assert!(door.is_open(LATE) && !door.is_lapsed(LATE));
        door.freeze(true);
        assert!(!door.is_open(LATE));
    }

    #[test]
    fn under_a_manager_the_door_is_open_as_long_as_the_lease_lasts() {
        let mut door = Door::new(true);
        assert!(!door.is_open(EARLY));
        door.grant(Some(Grant { tenure: 1, lease_end: LATE, counts_own: true, counted_peers: 1 }));
        assert!(door.counts(0) && !door.counts(1) && door.counts_own());
        assert!(door.is_open(EARLY) && !door.is_open(LATE), "its end is not in it");
        door.freeze(true);
        assert!(!door.is_open(EARLY));
        door.set_over(true);
        assert!(door.is_open(LATE) && !door.is_frozen(), "errors leave");
        door.set_over(false);
        assert!(!door.is_open(EARLY), "the grant went with the tenure");
    }
}
