//! Recovery of a cluster of two voters in which one has lost its store.
//!
//! A member rejoins through a majority that excludes it, and two voters have none. But each committed entry is on both of them,
//! and a member without a store can neither vote nor continue alone. So if the returning member is certain that it was last in the
//! current voter-set epoch, the other one can become the only voter of a new epoch, and then admit it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Consensus, Inner};
use shimai_io::clock;

/// How long a report stays valid. The returning member repeats it until it is admitted.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);

impl Inner {
    /// Records that `node` has lost its store of the current epoch. Returns whether a majority needs that member's vote.
    pub(crate) fn record_lost_store(&self, node: &str) -> bool {
        *self.lost_store.lock() = Some((node.to_owned(), clock::now()));
        self.other_half().is_some_and(|other| other == node)
    }
}

impl Consensus {
    /// The other one of two voters, if it has just reported that its store is lost and this member is not already leaving the
    /// epoch.
    pub(crate) fn peer_without_store(&self) -> Option<String> {
        let inner = self.inner();
        let (node, at) = inner.lost_store.lock().clone()?;
        let is_current = clock::now().since(at) < REPORT_LIFETIME && !inner.is_reachable(&node);
        inner.other_half().filter(|other| *other == node && is_current && !inner.is_suspended.load(Ordering::Acquire))
    }
}
