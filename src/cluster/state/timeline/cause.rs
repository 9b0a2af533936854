//! Finds the earlier event that caused a timeline event, linking detection, decision and action.
//!
//! ```text
//! node lost ─▶ fail-over begins ─▶ started, promoted, fail-over succeeded        failed ─▶ demoted, stopped, started
//! node lost, or a stop failed ─▶ fencing begins ─▶ it succeeded or failed, node lost
//! ```
//!
//! Plans are not in the log, so causes are inferred from the timeline itself. If it shows no cause, none is recorded.

use super::{EventKind, Timeline, TimelineEvent};

impl Timeline {
    /// The number of the event that caused `new`, which is about to be added.
    pub(super) fn cause(&self, new: &TimelineEvent) -> Option<u64> {
        // Events from before the node's latest join belong to an earlier incarnation.
        let of_node = || {
            self.after(0).rev().filter(|old| old.node == new.node).take_while(|old| old.kind != EventKind::NodeJoined)
        };
        let latest = |kinds: &[EventKind]| of_node().find(|old| kinds.contains(&old.kind));
        let cause = match new.kind {
            EventKind::FailoverBegun => latest(&[EventKind::NodeLost]),
            EventKind::FailoverSucceeded => self.last_of(EventKind::FailoverBegun, &new.node),
            EventKind::FencingBegun => latest(&[EventKind::NodeLost]).or_else(|| {
                latest(&[EventKind::Failed, EventKind::Started]).filter(|old| old.detail.starts_with("stop:"))
            }),
            EventKind::FencingSucceeded | EventKind::FencingFailed => self.last_of(EventKind::FencingBegun, &new.node),
            EventKind::NodeLost => latest(&[EventKind::FencingBegun, EventKind::FencingFailed])
                .filter(|old| old.kind == EventKind::FencingBegun),
            EventKind::Started | EventKind::Promoted => return self.failover_of(new).or_else(|| self.failure_of(new)),
            EventKind::Stopped | EventKind::Demoted => return self.failure_of(new),
            _ => None,
        };
        cause.map(|cause| cause.number)
    }

    fn last_of(&self, kind: EventKind, node: &str) -> Option<&TimelineEvent> {
        self.after(0).rfind(|old| old.kind == kind && old.node == node)
    }

    /// The number of the `FailoverBegun` event whose failover is waiting for the service of `new`.
    fn failover_of(&self, new: &TimelineEvent) -> Option<u64> {
        let service = new.services.first()?;
        let (lost, _) = self.failovers.iter().find(|(_, failover)| failover.awaited.contains_key(service))?;
        Some(self.last_of(EventKind::FailoverBegun, lost)?.number)
    }

    /// The number of the failure from which the service has not recovered yet. `None` after a configuration change,
    /// which could be the cause instead.
    fn failure_of(&self, new: &TimelineEvent) -> Option<u64> {
        let mut events = self.after(0).filter(|old| !old.kind.is_storage());
        let last = events.rfind(|old| old.services == new.services || old.kind == EventKind::Configured)?;
        match last.kind {
            EventKind::Failed => Some(last.number),
            EventKind::Stopped | EventKind::Demoted => last.cause,
            _ => None,
        }
    }
}
