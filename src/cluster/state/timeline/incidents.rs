//! Groups the events of the timeline into incidents, such as the loss of a node with its failover and its lost links.
//!
//! An event with a recorded cause belongs to the incident of that cause. Storage events have none, and the loss of a link is often
//! in the log before that of its node. So they are assigned here, when the timeline is read, by their kind, nodes and time.

use std::collections::BTreeMap;

use super::storage::peer_of;
use super::{EventKind, TimelineEvent};
use crate::state::ClusterState;

/// How far an event without a recorded cause can be from the loss or the return of its node. It covers the long timeouts.
const NEAR_SECONDS: u64 = 30;

impl ClusterState {
    /// For each event that belongs to the incident of another: the number of the event that has begun the incident. That event may
    /// have left the timeline.
    #[must_use]
    pub fn incidents(&self) -> BTreeMap<u64, u64> {
        let events = Vec::from_iter(self.timeline.after(0));
        let node_changes = Vec::from_iter(events.iter().copied().filter(|event| is_node_change(&events, event)));
        let mut incidents = BTreeMap::new();
        for event in &events {
            let node_change = || {
                let explaining = node_changes.iter().filter(|change| self.explains(&events, change, event));
                // Of a loss and a return, the one before the event is preferred.
                explaining.min_by_key(|change| {
                    (
                        change.at.0.abs_diff(event.at.0),
                        change.number > event.number,
                        change.number.abs_diff(event.number),
                    )
                })
            };
            let parent = event.cause.or_else(|| resync_start(&events, event)).or_else(|| Some(node_change()?.number));
            incidents.extend(parent.map(|parent| (event.number, parent)));
        }
        // The limit ends a cycle, which only a damaged record of a cause could make.
        let first = |number: u64| {
            std::iter::successors(Some(number), |it| incidents.get(it).copied()).take(events.len() + 1).last()
        };
        incidents.keys().filter_map(|number| Some((*number, first(*number)?))).collect()
    }

    /// Whether an event without a recorded cause follows from the loss, the departure or the return of a node.
    fn explains(&self, events: &[&TimelineEvent], change: &TimelineEvent, event: &TimelineEvent) -> bool {
        use EventKind as K;
        if change.at.0.abs_diff(event.at.0) > NEAR_SECONDS {
            return false;
        }
        let is_on_node = event.node == change.node;
        let is_return = change.kind == EventKind::NodeJoined;
        let is_with_node = || {
            let peer = peer_of(&self.status, event);
            is_on_node
                || peer.map_or_else(|| self.may_host(events, event.subject(), &change.node), |peer| peer == change.node)
        };
        match event.kind {
            K::Started | K::Stopped | K::Promoted | K::Demoted | K::Moved => {
                // A node that leaves hands its services over first.
                (event.number > change.number || change.kind == K::NodeLeft)
                    && !may_follow_command(events, change, event)
            }
            K::LinkLost | K::ResyncInterrupted => {
                // A node that has reported the event before its loss was still running.
                let is_own_report = is_on_node && event.number < change.number && change.kind == EventKind::NodeLost;
                !is_return
                    && !is_own_report
                    && is_with_node()
                    && !was_settled(events, event, change)
                    && !has_returned(events, change, event)
            }
            K::CopyLeftBehind | K::AttachmentLost | K::NodeStalled => !is_return && is_on_node,
            K::LinkConnected | K::ResyncStarted => {
                is_return && is_with_node() && !may_follow_command(events, change, event)
            }
            K::DiskAttached => is_return && is_on_node && !may_follow_command(events, change, event),
            _ => false,
        }
    }

    /// False only if the volume is known to have had nothing on the node.
    fn may_host(&self, events: &[&TimelineEvent], subject: &str, node: &str) -> bool {
        let was_removed = |it: &&TimelineEvent| it.node == node && it.is_about(EventKind::HostRemoved, subject);
        self.catalog.volumes.get(subject).is_none_or(|it| it.host(node).is_some()) || events.iter().any(was_removed)
    }
}

/// Whether a node is lost, has left or has returned. Its first join is no incident.
fn is_node_change(events: &[&TimelineEvent], event: &TimelineEvent) -> bool {
    let is_absence = |it: &TimelineEvent| matches!(it.kind, EventKind::NodeLost | EventKind::NodeLeft);
    let was_absent = || events.iter().any(|it| it.number < event.number && it.node == event.node && is_absence(it));
    is_absence(event) || event.kind == EventKind::NodeJoined && was_absent()
}

/// Whether a change of the configuration could be the cause of `step`, instead of the `change` of a node.
fn may_follow_command(events: &[&TimelineEvent], change: &TimelineEvent, step: &TimelineEvent) -> bool {
    let mut commands = events.iter().filter(|it| it.kind == EventKind::Configured && it.number < step.number);
    commands.any(|it| match change.number < step.number {
        true => it.number > change.number,
        false => it.at.0.abs_diff(step.at.0) <= NEAR_SECONDS,
    })
}

/// Whether the node was back from its `absence` when `event` occurred.
fn has_returned(events: &[&TimelineEvent], absence: &TimelineEvent, event: &TimelineEvent) -> bool {
    let mut between = events.iter().filter(|it| (absence.number..event.number).contains(&it.number));
    between.any(|it| it.kind == EventKind::NodeJoined && it.node == absence.node && it.at < event.at)
}

/// Whether the volume of a `lost` link has got a link again, or has given up a host, before the `change` of a node.
fn was_settled(events: &[&TimelineEvent], lost: &TimelineEvent, change: &TimelineEvent) -> bool {
    let mut between = events.iter().filter(|it| (lost.number..change.number).contains(&it.number));
    between.any(|it| {
        matches!(it.kind, EventKind::LinkConnected | EventKind::HostRemoved) && it.subject() == lost.subject()
    })
}

/// For the end of a resync, the number of its start.
fn resync_start(events: &[&TimelineEvent], end: &TimelineEvent) -> Option<u64> {
    let subject = (end.kind == EventKind::ResyncFinished).then(|| end.subject())?;
    let is_start = |it: &&&TimelineEvent| {
        it.is_about(EventKind::ResyncStarted, subject) && it.node == end.node && it.detail == end.detail
    };
    events.iter().filter(|it| it.number < end.number).rfind(is_start).map(|it| it.number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::storage::StorageEvent;
    use crate::status::{NodeStatus, Timestamp};

    fn cluster() -> ClusterState {
        let mut state = ClusterState::default();
        state.status.nodes.extend(["a", "b", "c"].map(|node| (node.to_owned(), NodeStatus::default())));
        state
    }

    fn add(state: &mut ClusterState, at: u64, kind: EventKind, node: &str) {
        state.timeline.add(Some(Timestamp(at)), kind, node, [], "");
    }

    fn add_storage(state: &mut ClusterState, at: u64, kind: EventKind, node: &str, detail: &str) {
        state.timeline.add_storage(&StorageEvent::new(kind, Timestamp(at), "data", node, detail));
    }

    #[test]
    fn loss_of_a_node_has_its_failover_and_its_links_but_no_other_failure() {
        let mut state = cluster();
        add_storage(&mut state, 10, EventKind::LinkLost, "b", "a: an hour earlier");
        add_storage(&mut state, 3609, EventKind::LinkLost, "b", "the peer has closed the connection");
        add(&mut state, 3610, EventKind::NodeLost, "a");
        add(&mut state, 3610, EventKind::FailoverBegun, "a");
        add_storage(&mut state, 3611, EventKind::LinkLost, "c", "a: timeout");
        add_storage(&mut state, 3611, EventKind::LinkLost, "c", "b: timeout");
        add_storage(&mut state, 3612, EventKind::DiskFailed, "b", "I/O error");
        add(&mut state, 3999, EventKind::FailoverSucceeded, "a");
        assert_eq!(state.incidents(), [(2, 3), (4, 3), (5, 3), (8, 3)].into());
    }

    #[test]
    fn return_of_a_node_has_its_starts_and_its_resync_until_a_command_intervenes() {
        let mut state = cluster();
        add(&mut state, 1, EventKind::NodeJoined, "a");
        add(&mut state, 2, EventKind::Started, "a");
        add(&mut state, 100, EventKind::NodeLost, "a");
        add(&mut state, 105, EventKind::NodeJoined, "a");
        add(&mut state, 106, EventKind::Started, "a");
        add_storage(&mut state, 106, EventKind::ResyncStarted, "b", "a");
        add(&mut state, 107, EventKind::Configured, "root");
        add(&mut state, 108, EventKind::Started, "a");
        add_storage(&mut state, 108, EventKind::LinkConnected, "b", "a");
        add_storage(&mut state, 900, EventKind::ResyncFinished, "b", "a");
        assert_eq!(state.incidents(), [(5, 4), (6, 4), (10, 4)].into());
    }

    #[test]
    fn link_that_was_lost_for_another_reason_or_after_the_return_is_no_part_of_the_loss() {
        let mut state = cluster();
        add_storage(&mut state, 5, EventKind::LinkLost, "b", "the peer has closed the connection");
        add_storage(&mut state, 6, EventKind::HostRemoved, "b", "");
        add_storage(&mut state, 7, EventKind::LinkLost, "a", "b: the peer has closed the connection");
        add_storage(&mut state, 9, EventKind::LinkLost, "c", "the peer has closed the connection");
        add(&mut state, 10, EventKind::NodeLost, "a");
        add(&mut state, 12, EventKind::NodeJoined, "a");
        add_storage(&mut state, 15, EventKind::LinkLost, "c", "a: timeout");
        assert_eq!(state.incidents(), [(4, 5)].into());
    }

    #[test]
    fn departure_of_a_node_has_its_handover_unless_a_command_came_just_before() {
        for (command_at, expected) in [(10, vec![(2, 4), (3, 4)]), (99, Vec::new())] {
            let mut state = cluster();
            add(&mut state, command_at, EventKind::Configured, "root");
            add(&mut state, 100, EventKind::Demoted, "a");
            add(&mut state, 101, EventKind::Promoted, "b");
            add(&mut state, 102, EventKind::NodeLeft, "a");
            assert_eq!(Vec::from_iter(state.incidents()), expected);
        }
    }

    #[test]
    fn fencing_that_has_caused_the_loss_begins_the_incident() {
        let mut state = cluster();
        add_storage(&mut state, 9, EventKind::LinkLost, "b", "a: timeout");
        add(&mut state, 9, EventKind::FencingBegun, "a");
        add(&mut state, 10, EventKind::NodeLost, "a");
        assert_eq!(state.incidents(), [(1, 2), (3, 2)].into());
    }
}
