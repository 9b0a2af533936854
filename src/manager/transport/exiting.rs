//! The members whose daemons are shutting down, as they report it in handshakes and ping replies.
//!
//! A daemon without quorum cannot write that to the log. It still replies until its disks are flushed, and a leader that let it join
//! then would fence it after its exit.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::{Transport, TransportShared};

/// A member stays in this set after its connections have closed, until its next daemon replies.
#[derive(Debug, Default)]
pub(super) struct ExitingMembers(Mutex<BTreeSet<String>>);

impl ExitingMembers {
    pub(super) fn note(&self, node: &str, is_exiting: bool) {
        let mut members = self.0.lock();
        _ = if is_exiting { members.insert(node.to_owned()) } else { members.remove(node) };
    }

    fn contains(&self, node: &str) -> bool {
        self.0.lock().contains(node)
    }
}

impl TransportShared {
    pub(super) fn is_exiting(&self) -> bool {
        self.exiting.contains(&self.local_identity.node)
    }
}

impl Transport {
    /// Reports to the other members from now on that this daemon is shutting down.
    pub(crate) fn announce_exit(&self) {
        self.shared.exiting.note(&self.shared.local_identity.node, true);
    }

    /// Whether the last daemon that replied for a member was shutting down.
    pub(crate) fn is_exiting(&self, node: &str) -> bool {
        self.shared.exiting.contains(node)
    }
}
