//! Adds the storage events that nodes and transactions report to the timeline, each only once.

use super::{EventKind, Timeline, TimelineEvent};
use crate::state::storage::{self, StorageEvent, StorageReport};
use crate::status::Status;

impl Timeline {
    /// Adds the events of a storage report, if the attribute holds one. `status` is the state before the report.
    pub(super) fn on_storage(&mut self, status: &Status, node: &str, attribute: &str, value: &str) {
        let Some(resource) = storage::resource_of(attribute) else { return };
        let Some(report) = StorageReport::parse(value) else { return };
        let previous = StorageReport::stored(status, node, resource);
        let before = self.last;
        for event in report.events_after(previous.as_ref()) {
            // A node that rejoins loses its attributes, so only the timeline shows what it has reported before.
            let is_repeated =
                previous.is_none() && self.after(0).any(|old| old.number <= before && is_same(old, event));
            if !is_repeated && !self.is_reported_by_peer(status, event) {
                self.add_storage(event);
            }
        }
    }

    /// Adds a storage event, unless its kind is from a later release.
    pub(crate) fn add_storage(&mut self, event: &StorageEvent) {
        if event.kind.is_storage() {
            self.add(Some(event.at), event.kind, &event.node, [&event.subject], &event.detail);
        }
    }

    /// Whether the event repeats the latest of its class. Both nodes see link changes and resizes, and both report them.
    fn is_reported_by_peer(&self, status: &Status, event: &StorageEvent) -> bool {
        let mut earlier = self.after(0).rev().filter(|old| old.subject() == event.subject);
        match event.kind {
            EventKind::Resized => {
                earlier.find(|old| old.kind == event.kind).is_some_and(|old| old.detail == event.detail)
            }
            new if is_about_link(new) => {
                let link = Link::of(status, &event.node, &event.detail);
                earlier
                    .find(|old| is_about_link(old.kind) && link.may_equal(Link::of(status, &old.node, &old.detail)))
                    .is_some_and(|old| {
                        old.kind == new || (old.kind, new) == (EventKind::SplitBrain, EventKind::LinkLost)
                    })
            }
            _ => false,
        }
    }
}

const fn is_about_link(kind: EventKind) -> bool {
    matches!(kind, EventKind::LinkLost | EventKind::LinkConnected | EventKind::SplitBrain)
}

/// The other node of an event about a link, a resync or a copy, if the event names one.
pub(super) fn peer_of<'a>(status: &Status, event: &'a TimelineEvent) -> Option<&'a str> {
    Link::of(status, &event.node, &event.detail).peer
}

/// The replication link that an event is about.
#[derive(Clone, Copy)]
struct Link<'a> {
    node: &'a str,
    /// `None` if the peer is no node of the cluster, or the event does not name it, as when a pair loses its link.
    peer: Option<&'a str>,
}

impl<'a> Link<'a> {
    /// The detail of an event is the peer's name, or begins with that and a colon.
    fn of(status: &Status, node: &'a str, detail: &'a str) -> Self {
        let name = detail.split_once(": ").map_or(detail, |(name, _)| name);
        Self { node, peer: status.nodes.contains_key(name).then_some(name) }
    }

    fn may_equal(self, other: Self) -> bool {
        self.peer.zip(other.peer).is_none_or(|(peer, other_peer)| {
            [(other.node, other_peer), (other_peer, other.node)].contains(&(self.node, peer))
        })
    }
}

fn is_same(old: &TimelineEvent, event: &StorageEvent) -> bool {
    old.is_about(event.kind, &event.subject) && (old.at, &old.node) == (event.at, &event.node)
}

#[cfg(test)]
mod tests {
    use super::EventKind as S;
    use super::*;
    use crate::state::history::Report;
    use crate::state::storage::StorageCondition;
    use crate::state::stored::event::STORAGE_FORMS;
    use crate::state::timeline::format_events;
    use crate::state::{ClusterState, Entry, LeaderId};
    use crate::status::Timestamp;

    fn apply(state: &mut ClusterState, report: Report) {
        state.apply(LeaderId::default(), &Entry::Report(report)).unwrap();
    }

    fn report(state: &mut ClusterState, node: &str, first: u64, kinds: &[S]) {
        let events =
            (first..).zip(kinds).map(|(at, kind)| StorageEvent::new(*kind, Timestamp(at), "R", node, "D")).collect();
        let value = Some(StorageReport::new(StorageCondition::default(), 7, first, events).encode());
        apply(state, Report::Attribute { node: node.into(), name: storage::attribute("R"), value });
    }

    fn kinds(state: &ClusterState) -> Vec<S> {
        state.timeline.after(0).map(|it| it.kind).filter(|kind| kind.is_storage()).collect()
    }

    /// Monitoring matches on these: a line may be added, and none may change.
    #[test]
    fn every_kind_is_stored_recognized_and_has_its_stable_phrase() {
        let mut state = ClusterState::default();
        let all = STORAGE_FORMS.map(|form| form.0);
        report(&mut state, "N", 0, &all);
        assert_eq!(kinds(&state), all);
        let lines: Vec<String> =
            format_events(state.timeline.after(0), &str::to_owned).into_iter().map(|it| it.1).collect();
        let expected = "\
disk of R failed on N: D
disk of R detached on N
disk of R attached on N
replication link of R lost on N: D
replication link of R connected between N and D
split brain of R between N and D
resync of R from N to D started
resync of R from N to D finished
resync of R from N to D was interrupted
verify of R passed on N: D
verify of R failed on N: D
volume R resized to D
restore of R finished on N: D
restore of R failed on N: D
volume R created on N: D
volume R deleted on N
volume D renamed to R
volume R adopted on N
volume R imported on N: D
cluster R rebuilt on N without D
disk of R that may have newer data kept on N: D
change of volume R was undone: D
disk of R replaced on N
volume R attached on N
volume R detached from N
attachment of R lost on N: D
host N added to volume R
host N removed from volume R
volume R exported to D
export of R to D removed
snapshot D of R created on N
snapshot D of R deleted
snapshot of R failed: D
snapshot D of R stored on N
snapshot D of R lost on N
change of R requested on N by D
volume R rolled back to snapshot D
backup of R finished on N: D
backup of R failed on N: D
damaged blocks of R healed on N: D
damaged blocks of R cannot be healed on N: D
scrub of R finished on N
copy of R on N left behind: D
N stalled or was unreachable for D s, too long for the timeouts \"R\"; see `shimai cluster timeouts`";
        assert_eq!(lines.join("\n"), expected);
        for (event, kind) in state.timeline.after(0).zip(all) {
            assert!(event.json().ends_with(&format!(r#""storage":"{}"}}"#, kind.name())), "{}", event.json());
        }
    }

    #[test]
    fn report_with_a_kind_that_is_not_about_storage_adds_nothing() {
        let mut state = ClusterState::default();
        report(&mut state, "a", 0, &[S::NodeLost, S::Unknown]);
        assert_eq!(state.timeline.last(), 0);
    }

    #[test]
    fn storage_event_does_not_hide_the_cause_of_a_restart() {
        let mut timeline = Timeline::default();
        let service = "data".to_owned();
        timeline.add(None, S::Failed, "a", [&service], "");
        timeline.add_storage(&StorageEvent::new(S::LinkLost, Timestamp(1), &service, "a", ""));
        timeline.add(None, S::Stopped, "a", [&service], "");
        assert_eq!(Vec::from_iter(timeline.after(0).map(|it| it.cause)), [None, None, Some(1)]);
    }

    #[test]
    fn report_that_is_committed_twice_adds_its_events_once() {
        let mut state = ClusterState::default();
        report(&mut state, "a", 0, &[S::DiskFailed]);
        report(&mut state, "a", 0, &[S::DiskFailed, S::DiskAttached]);
        apply(&mut state, Report::Joined { node: "a".into(), daemon: None, at: None });
        report(&mut state, "a", 0, &[S::DiskFailed, S::DiskAttached, S::DiskFailed]);
        assert_eq!(kinds(&state), [S::DiskFailed, S::DiskAttached, S::DiskFailed]);
    }

    #[test]
    fn event_that_both_nodes_report_is_added_once() {
        let mut state = ClusterState::default();
        let seen = [S::LinkConnected, S::Resized, S::LinkLost, S::SplitBrain, S::LinkConnected, S::LinkLost];
        for (number, kind) in (0..).zip(seen) {
            report(&mut state, "a", number, &[kind]);
            report(&mut state, "b", number, &[kind]);
        }
        assert_eq!(kinds(&state), seen);
    }

    #[test]
    fn each_link_of_a_resource_has_its_own_events() {
        let mut state = ClusterState::default();
        for node in ["a", "b", "c"] {
            apply(&mut state, Report::Joined { node: node.into(), daemon: None, at: None });
        }
        let reports = [
            (S::LinkConnected, "a", "b", true),
            (S::LinkConnected, "a", "c", true),
            (S::LinkConnected, "b", "a", false),
            (S::LinkLost, "a", "c: timeout", true),
            (S::LinkLost, "b", "c: timeout", true),
            (S::LinkConnected, "c", "b", true),
            (S::LinkLost, "c", "a: closed", false),
        ];
        for (number, (kind, node, detail, is_added)) in (0..).zip(reports) {
            let before = kinds(&state).len();
            let event = StorageEvent::new(kind, Timestamp(number), "R", node, detail);
            let value = Some(StorageReport::new(StorageCondition::default(), 7, number, vec![event]).encode());
            apply(&mut state, Report::Attribute { node: node.into(), name: storage::attribute("R"), value });
            assert_eq!(kinds(&state).len() > before, is_added, "{node}: {detail}");
        }
    }
}
