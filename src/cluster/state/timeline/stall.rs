//! The event for a failover whose node was only silent for a while.
//!
//! The leader measures the silence, because the clock of a paused virtual machine may stand still. It reports the length in a node
//! attribute, which members of every release store.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{EventKind, Timeline, TimelineEvent};
use crate::state::history::Report;
use crate::state::storage::StorageEvent;
use crate::state::timeouts::Timeouts;
use crate::status::Timestamp;

/// The name of the attribute.
pub(crate) const STALL_ATTRIBUTE: &str = "#stall";

/// A period without messages from a node, after which the same daemon has returned.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Stall {
    /// When the node returned.
    pub(crate) at: Timestamp,
    pub(crate) length: Duration,
    /// The timeouts under which the node was declared lost.
    pub(crate) timeouts: Timeouts,
}

impl Stall {
    pub(crate) fn report(&self, node: &str) -> Report {
        let value = serde_json::to_string(self).expect("it has no maps");
        Report::Attribute { node: node.into(), name: STALL_ATTRIBUTE.into(), value: Some(value) }
    }
}

impl Timeline {
    /// Whether a failover from `node` has begun since that node last joined.
    pub(crate) fn has_failed_over(&self, node: &str) -> bool {
        self.latest_failover(node, |event| event.kind == EventKind::NodeJoined).is_some()
    }

    /// Adds the event for a stall, if the attribute reports one. A failover gets at most one.
    pub(super) fn on_stall(&mut self, node: &str, attribute: &str, value: &str) {
        if attribute != STALL_ATTRIBUTE {
            return;
        }
        let Ok(Stall { at, length, timeouts }) = serde_json::from_str(value) else { return };
        if self.latest_failover(node, |event| event.kind == EventKind::NodeStalled).is_some() {
            let seconds = format!("{:.1}", length.as_secs_f64());
            self.add_storage(&StorageEvent::new(EventKind::NodeStalled, at, timeouts.name(), node, &seconds));
        }
    }

    /// The beginning of the latest failover from `node`, unless a later event of that node passes `ends_it`.
    fn latest_failover(&self, node: &str, ends_it: impl Fn(&TimelineEvent) -> bool) -> Option<&TimelineEvent> {
        let of_node = self.after(0).rev().filter(|event| event.node == node);
        of_node.take_while(|event| !ends_it(event)).find(|event| event.kind == EventKind::FailoverBegun)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::timeline::format_event;
    use crate::status::Status;

    #[test]
    fn stall_is_shown_once_and_only_after_a_failover() {
        let stall = Stall { at: Timestamp(9), length: Duration::from_millis(2340), timeouts: Timeouts::Default };
        let mut timeline = Timeline::default();
        timeline.on_report(&Status::default(), &stall.report("a"));
        assert_eq!(timeline.last(), 0);

        timeline.add(None, EventKind::FailoverBegun, "a", [], "");
        assert!(timeline.has_failed_over("a") && !timeline.has_failed_over("b"));
        timeline.add(None, EventKind::NodeJoined, "a", [], "");
        assert!(!timeline.has_failed_over("a"));
        for _ in 0..2 {
            timeline.on_report(&Status::default(), &stall.report("a"));
        }
        assert_eq!(
            Vec::from_iter(timeline.after(2).map(format_event)),
            [
                "a stalled or was unreachable for 2.3 s, too long for the timeouts \"default\"; see `shimai cluster timeouts`"
            ]
        );
    }
}
