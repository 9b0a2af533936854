//! What has led to a happening: from what was noticed, by what was decided, to what was done.
//!
//! ```text
//! node lost ─▶ fail-over begins ─▶ started, promoted, fail-over succeeded        failed ─▶ demoted, stopped, started
//! node lost, or a stop failed ─▶ fencing begins ─▶ it succeeded or failed, node lost
//! ```
//!
//! Plans are not in the log, so this is read from the story itself. Where that does not show a cause, none is made up.

use super::{Happening, Kind, Timeline};

impl Timeline {
    /// The number of what has led to something that is about to be told.
    pub(super) fn cause(&self, new: &Happening) -> Option<u64> {
        // What was before a node joined is about another run of it.
        let of_node =
            || self.after(0).rev().filter(|old| old.node == new.node).take_while(|old| old.kind != Kind::NodeJoined);
        let latest = |kinds: &[Kind]| of_node().find(|old| kinds.contains(&old.kind) && old.storage().is_none());
        if new.storage().is_some() {
            return None;
        }
        let cause = match new.kind {
            Kind::FailoverBegun => latest(&[Kind::NodeLost]),
            Kind::FailoverSucceeded => self.last_of(Kind::FailoverBegun, &new.node),
            Kind::FencingBegun => latest(&[Kind::NodeLost])
                .or_else(|| latest(&[Kind::Failed, Kind::Started]).filter(|old| old.detail.starts_with("stop:"))),
            Kind::FencingSucceeded | Kind::FencingFailed => self.last_of(Kind::FencingBegun, &new.node),
            Kind::NodeLost => {
                latest(&[Kind::FencingBegun, Kind::FencingFailed]).filter(|old| old.kind == Kind::FencingBegun)
            }
            Kind::Started | Kind::Promoted => return self.failover_of(new).or_else(|| self.failure_of(new)),
            Kind::Stopped | Kind::Demoted => return self.failure_of(new),
            Kind::NodeJoined | Kind::NodeLeft | Kind::Moved | Kind::Failed | Kind::Configured => None,
        };
        cause.map(|cause| cause.number)
    }

    fn last_of(&self, kind: Kind, node: &str) -> Option<&Happening> {
        self.after(0).rfind(|old| old.kind == kind && old.node == node)
    }

    /// The fail-over that waits for this service.
    fn failover_of(&self, new: &Happening) -> Option<u64> {
        let service = new.services.first()?;
        let (lost, _) = self.failovers.iter().find(|(_, failover)| failover.awaited.contains_key(service))?;
        Some(self.last_of(Kind::FailoverBegun, lost)?.number)
    }

    /// The failure from which this service has not recovered yet. After another configuration that may be the reason as well.
    fn failure_of(&self, new: &Happening) -> Option<u64> {
        let last = self.after(0).rfind(|old| old.services == new.services || old.kind == Kind::Configured)?;
        match last.kind {
            Kind::Failed => Some(last.number),
            Kind::Stopped | Kind::Demoted => last.cause,
            _ => None,
        }
    }
}
