//! Decides what a failed data operation means for the disk (`on-io-error`). `state::detach` applies the decision.

use super::attached::Disk;
use crate::settings::OnIoError;

/// The most blocks of a disk with checksums that may become unreadable within an hour before that counts as a failed read.
pub(crate) const UNREADABLE_BLOCKS_MAX: u64 = 256;

/// The kind of local disk operation that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    Read,
    Write,
    /// Making completed writes durable.
    Flush,
}

impl Attempt {
    /// Classifies a failed write. A FUA write (`stable`) ends in a flush, so it may fail because of other writes.
    pub(crate) const fn write(stable: bool) -> Self {
        if stable { Self::Flush } else { Self::Write }
    }
}

/// The state that decides whether a disk may stay attached after an error.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct ErrorFacts {
    pub(crate) is_up_to_date: bool,
    /// True if this disk is, or is about to become, the source of a resync.
    pub(crate) is_resync_source: bool,
    /// True if a peer has an UpToDate disk that it has not been asked to give up.
    pub(crate) has_good_peer: bool,
    /// True if the peer lacks writes that this node has acknowledged.
    pub(crate) peer_lacks_writes: bool,
    /// True if the cluster manager controls the resource.
    pub(crate) is_managed: bool,
}

/// What happens to a disk after an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorAction {
    Detach,
    MarkInconsistent,
    /// The disk keeps its state.
    Keep,
}

/// Applies the `on-io-error` policy to a failed operation.
pub(crate) fn error_action(policy: OnIoError, attempt: Attempt, facts: ErrorFacts) -> ErrorAction {
    let is_last_good_copy = facts.is_up_to_date && !facts.has_good_peer;
    match policy {
        // A failed read has lost no write, and the disk's other blocks are nowhere else.
        OnIoError::Detach | OnIoError::PassOn if attempt == Attempt::Read && is_last_good_copy => ErrorAction::Keep,
        OnIoError::Detach | OnIoError::CallHandler => ErrorAction::Detach,
        // A resync source must not miss a write.
        OnIoError::PassOn if attempt != Attempt::Read && facts.is_resync_source => ErrorAction::Detach,
        // The in-sync set has, or may come to have, no other replica. A detached disk can return in its previous state.
        OnIoError::PassOn if facts.is_managed && facts.has_good_peer => ErrorAction::Detach,
        // Made Inconsistent, this disk would be overwritten by the peer's, which lacks acknowledged writes.
        OnIoError::PassOn if facts.is_up_to_date && facts.peer_lacks_writes => ErrorAction::Detach,
        OnIoError::PassOn if facts.is_up_to_date && facts.has_good_peer => ErrorAction::MarkInconsistent,
        OnIoError::PassOn => ErrorAction::Keep,
    }
}

impl Disk {
    /// Marks everything that may have been written since the last flush as out of sync, and has the bitmap rewritten.
    /// Linux reports a writeback error once, and the next flush succeeds without the data.
    pub(crate) fn on_flush_failed(&mut self) {
        let extents: Vec<_> = self.log.named_extents().collect();
        self.mark_extents(extents);
        self.writer.may_have_lost_pages = true;
        self.checksums.on_flush_failed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_read_detaches_a_disk_only_beside_a_good_peer() {
        let alone = ErrorFacts {
            is_up_to_date: true,
            is_resync_source: true,
            has_good_peer: false,
            peer_lacks_writes: true,
            is_managed: true,
        };
        let action = |attempt, facts| error_action(OnIoError::Detach, attempt, facts);
        assert_eq!(action(Attempt::Read, alone), ErrorAction::Keep);
        assert_eq!(action(Attempt::Write, alone), ErrorAction::Detach);
        assert_eq!(action(Attempt::Read, ErrorFacts { has_good_peer: true, ..alone }), ErrorAction::Detach);
    }
}
