//! Finds the earlier event that caused a timeline event, linking detection, decision and action.
//!
//! ```text
//! node lost ─▶ fail-over begins ─▶ started, promoted, fail-over succeeded        failed ─▶ demoted, stopped, started
//! node lost, or a stop failed ─▶ fencing begins ─▶ it succeeded or failed, node lost
//! ```
//!
//! Plans are not in the log, so causes are inferred from the timeline itself. If it shows no cause, none is recorded.

use super::{Happening, Kind, Timeline};

impl Timeline {
    /// The number of the event that caused `new`, which is about to be added.
    pub(super) fn cause(&self, new: &Happening) -> Option<u64> {
        // Events from before the node's latest join belong to an earlier incarnation.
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

    /// The number of the `FailoverBegun` event whose failover is waiting for the service of `new`.
    fn failover_of(&self, new: &Happening) -> Option<u64> {
        let service = new.services.first()?;
        let (lost, _) = self.failovers.iter().find(|(_, failover)| failover.awaited.contains_key(service))?;
        Some(self.last_of(Kind::FailoverBegun, lost)?.number)
    }

    /// The number of the failure from which the service has not recovered yet. `None` after a configuration change,
    /// which could be the cause instead.
    fn failure_of(&self, new: &Happening) -> Option<u64> {
        let last = self.after(0).rfind(|old| old.services == new.services || old.kind == Kind::Configured)?;
        match last.kind {
            Kind::Failed => Some(last.number),
            Kind::Stopped | Kind::Demoted => last.cause,
            _ => None,
        }
    }
}
