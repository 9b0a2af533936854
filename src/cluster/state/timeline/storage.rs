//! Storage events in the timeline.
//!
//! Snapshots carry the timeline to members of every release, so a storage event is stored with one of the released
//! [`Kind`]s. Its only service is a text such as `disk of data/0`, which no service can be called. The pair identifies the
//! [`StorageKind`], and a member that does not know it still prints a true sentence.

use serde::{Deserialize, Serialize};

use super::{EventKind, Timeline, TimelineEvent};
use crate::state::storage::{self, StorageEvent, StorageReport};
use crate::status::Status;

/// What happened to a replicated resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StorageKind {
    /// A disk returned an error, or did not reply.
    DiskFailed,
    /// An operator detached a disk.
    DiskDetached,
    /// A disk was attached.
    DiskAttached,
    /// The replication link went down.
    LinkLost,
    /// The replication link came up.
    LinkConnected,
    /// The nodes found a split brain.
    SplitBrain,
    /// A resync started.
    ResyncStarted,
    /// A resync made its target UpToDate.
    ResyncFinished,
    /// A resync ended early.
    ResyncInterrupted,
    /// A verify found no differences.
    VerifyPassed,
    /// A verify found differences, or ended early.
    VerifyFailed,
    /// A volume changed its size.
    Resized,
    /// A backup was restored.
    Restored,
    /// A restore ended after it had begun to write.
    RestoreFailed,
    /// A volume was created or cloned.
    VolumeCreated,
    /// A volume was deleted.
    VolumeDeleted,
    /// A volume from `.res` files was taken into the cluster log.
    VolumeAdopted,
    /// An operation on a volume ended without effect.
    OperationUndone,
    /// A copy got a new, empty disk.
    DiskReplaced,
    /// A snapshot was taken. The detail is its name.
    SnapshotCreated,
    /// A snapshot was deleted. The detail is its name.
    SnapshotDeleted,
    /// A snapshot could not be taken.
    SnapshotFailed,
    /// A volume was rolled back to a snapshot.
    RolledBack,
    /// A scheduled backup has succeeded.
    BackupFinished,
    /// A scheduled backup has failed.
    BackupFailed,
    /// A volume got a new copy or diskless host.
    HostAdded,
    /// A copy or diskless host was removed from a volume.
    HostRemoved,
    /// A node has received an existing snapshot, or has found its missing part again. The detail is the snapshot's name.
    SnapshotStored,
    /// A node no longer has its part of a snapshot. The detail is the snapshot's name.
    SnapshotLost,
    /// The Primary continues without a copy whose disk or link is hung or slow.
    CopyLeftBehind,
    /// A network client has asked for a change. The detail names the caller and the command.
    ChangeRequested,
    /// An export was created or changed. The detail has the client and its access.
    Exported,
    /// An export was removed. The detail is the client.
    Unexported,
    /// A node has created the device of an attachment.
    VolumeAttached,
    /// An operator has ended an attachment.
    VolumeDetached,
    /// An attachment has ended with its device or with its node's lease.
    AttachmentLost,
    /// Damaged blocks of a copy or a snapshot were rewritten from another node.
    BlocksHealed,
    /// A copy or a snapshot has damaged blocks that no node could heal.
    BlocksBad,
    /// A scrub has checked every block of a copy.
    ScrubFinished,
    /// A volume was imported from a pool. The detail is the disk's path.
    VolumeImported,
    /// One member has rebuilt the cluster, which is the subject. The detail names the former members.
    ClusterRebuilt,
    /// A disk that may have newer data stays in its pool, outside the catalog. The detail is its path.
    DiskKept,
    /// A node has returned from a silence that caused a failover. The subject is the timeouts, and the detail is the seconds.
    NodeStalled,
    /// A volume was renamed. The detail is its former name.
    VolumeRenamed,
    /// An event that a later release reports.
    #[serde(other)]
    Unknown,
}

/// How one kind is named, stored and printed.
struct KindInfo {
    kind: StorageKind,
    name: &'static str,
    stored_as: EventKind,
    /// The stored service is `OBJECT of SUBJECT`.
    object: &'static str,
    phrase: &'static str,
}

const fn kind_info(
    kind: StorageKind,
    name: &'static str,
    stored_as: EventKind,
    object: &'static str,
    phrase: &'static str,
) -> KindInfo {
    KindInfo { kind, name, stored_as, object, phrase }
}

#[rustfmt::skip]
const KIND_INFO: [KindInfo; 44] = {
    use {EventKind::{Failed, Started, Stopped}, StorageKind as S};
    [
        kind_info(S::DiskFailed, "disk-failed", Failed, "disk", "disk of {services} failed on {node}: {detail}"),
        kind_info(S::DiskDetached, "disk-detached", Stopped, "disk", "disk of {services} detached on {node}"),
        kind_info(S::DiskAttached, "disk-attached", Started, "disk", "disk of {services} attached on {node}"),
        kind_info(S::LinkLost, "link-lost", Failed, "link", "replication link of {services} lost on {node}: {detail}"),
        kind_info(S::LinkConnected, "link-connected", Started, "link", "replication link of {services} connected between {node} and {detail}"),
        kind_info(S::SplitBrain, "split-brain", Failed, "replication", "split brain of {services} between {node} and {detail}"),
        kind_info(S::ResyncStarted, "resync-started", Started, "resync", "resync of {services} from {node} to {detail} started"),
        kind_info(S::ResyncFinished, "resync-finished", Stopped, "resync", "resync of {services} from {node} to {detail} finished"),
        kind_info(S::ResyncInterrupted, "resync-interrupted", Failed, "resync", "resync of {services} from {node} to {detail} was interrupted"),
        kind_info(S::VerifyPassed, "verify-passed", Stopped, "verify", "verify of {services} passed on {node}: {detail}"),
        kind_info(S::VerifyFailed, "verify-failed", Failed, "verify", "verify of {services} failed on {node}: {detail}"),
        kind_info(S::Resized, "resized", Stopped, "resize", "volume {services} resized to {detail}"),
        kind_info(S::Restored, "restored", Stopped, "restore", "restore of {services} finished on {node}: {detail}"),
        kind_info(S::RestoreFailed, "restore-failed", Failed, "restore", "restore of {services} failed on {node}: {detail}"),
        kind_info(S::VolumeCreated, "volume-created", Stopped, "creation", "volume {services} created on {node}: {detail}"),
        kind_info(S::VolumeDeleted, "volume-deleted", Stopped, "deletion", "volume {services} deleted on {node}"),
        kind_info(S::VolumeRenamed, "volume-renamed", Stopped, "renaming", "volume {detail} renamed to {services}"),
        kind_info(S::VolumeAdopted, "volume-adopted", Stopped, "adoption", "volume {services} adopted on {node}"),
        kind_info(S::VolumeImported, "volume-imported", Stopped, "import", "volume {services} imported on {node}: {detail}"),
        kind_info(S::ClusterRebuilt, "cluster-rebuilt", Stopped, "rebuild", "cluster {services} rebuilt on {node} without {detail}"),
        kind_info(S::DiskKept, "disk-kept", Failed, "former disk", "disk of {services} that may have newer data kept on {node}: {detail}"),
        kind_info(S::OperationUndone, "operation-undone", Failed, "change", "change of volume {services} was undone: {detail}"),
        kind_info(S::DiskReplaced, "disk-replaced", Stopped, "disk replacement", "disk of {services} replaced on {node}"),
        kind_info(S::VolumeAttached, "volume-attached", Started, "attachment", "volume {services} attached on {node}"),
        kind_info(S::VolumeDetached, "volume-detached", Stopped, "attachment", "volume {services} detached from {node}"),
        kind_info(S::AttachmentLost, "attachment-lost", Failed, "attachment", "attachment of {services} lost on {node}: {detail}"),
        kind_info(S::HostAdded, "host-added", Stopped, "host addition", "host {node} added to volume {services}"),
        kind_info(S::HostRemoved, "host-removed", Stopped, "host removal", "host {node} removed from volume {services}"),
        kind_info(S::Exported, "exported", Started, "export", "volume {services} exported to {detail}"),
        kind_info(S::Unexported, "unexported", Stopped, "export", "export of {services} to {detail} removed"),
        kind_info(S::SnapshotCreated, "snapshot-created", Stopped, "snapshot", "snapshot {detail} of {services} created on {node}"),
        kind_info(S::SnapshotDeleted, "snapshot-deleted", Stopped, "snapshot deletion", "snapshot {detail} of {services} deleted"),
        kind_info(S::SnapshotFailed, "snapshot-failed", Failed, "snapshot", "snapshot of {services} failed: {detail}"),
        kind_info(S::SnapshotStored, "snapshot-stored", Stopped, "snapshot storage", "snapshot {detail} of {services} stored on {node}"),
        kind_info(S::SnapshotLost, "snapshot-lost", Failed, "snapshot storage", "snapshot {detail} of {services} lost on {node}"),
        kind_info(S::ChangeRequested, "change-requested", Stopped, "request", "change of {services} requested on {node} by {detail}"),
        kind_info(S::RolledBack, "rolled-back", Stopped, "rollback", "volume {services} rolled back to snapshot {detail}"),
        kind_info(S::BackupFinished, "backup-finished", Stopped, "backup", "backup of {services} finished on {node}: {detail}"),
        kind_info(S::BackupFailed, "backup-failed", Failed, "backup", "backup of {services} failed on {node}: {detail}"),
        kind_info(S::BlocksHealed, "blocks-healed", Failed, "checksum", "damaged blocks of {services} healed on {node}: {detail}"),
        kind_info(S::BlocksBad, "blocks-bad", Failed, "healing", "damaged blocks of {services} cannot be healed on {node}: {detail}"),
        kind_info(S::ScrubFinished, "scrub-finished", Stopped, "scrub", "scrub of {services} finished on {node}"),
        kind_info(S::CopyLeftBehind, "copy-left-behind", Failed, "copy", "copy of {services} on {node} left behind: {detail}"),
        kind_info(S::NodeStalled, "node-stalled", Stopped, "stall", "{node} stalled or was unreachable for {detail} s, too long for the timeouts \"{services}\"; see `shimai cluster timeouts`"),
    ]
};

impl StorageKind {
    fn kind_info(self) -> Option<&'static KindInfo> {
        KIND_INFO.iter().find(|kind_info| kind_info.kind == self)
    }

    /// The name in JSON and in alerts, such as `disk-failed`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.kind_info().map_or("unknown", |kind_info| kind_info.name)
    }

    /// Whether the event reduces redundancy or needs an operator.
    pub(crate) fn is_failure(self) -> bool {
        self == Self::DiskDetached || self.kind_info().is_some_and(|kind_info| kind_info.stored_as == EventKind::Failed)
    }

    pub(super) fn phrase(self) -> &'static str {
        self.kind_info().map_or("", |kind_info| kind_info.phrase)
    }

    const fn is_about_link(self) -> bool {
        matches!(self, Self::LinkLost | Self::LinkConnected | Self::SplitBrain)
    }
}

impl TimelineEvent {
    /// For a storage event: its kind, and the resource or `RESOURCE/VOLUME`.
    #[must_use]
    pub fn storage(&self) -> Option<(StorageKind, &str)> {
        let [service] = self.services.as_slice() else { return None };
        let (object, subject) = service.split_once(" of ")?;
        KIND_INFO
            .iter()
            .find(|kind_info| kind_info.stored_as == self.kind && kind_info.object == object)
            .map(|kind_info| (kind_info.kind, subject))
    }

    /// The event as `timeline --json` prints it.
    #[must_use]
    pub fn json(&self) -> String {
        serde_json::to_string(&self.json_keys()).expect("its keys are strings")
    }

    /// The keys of the event's JSON. A storage event has the key `storage` in addition.
    #[must_use]
    pub fn json_keys(&self) -> impl Serialize {
        #[derive(Serialize)]
        struct JsonEvent<'a> {
            #[serde(flatten)]
            event: &'a TimelineEvent,
            #[serde(skip_serializing_if = "Option::is_none")]
            storage: Option<StorageKind>,
        }
        JsonEvent { event: self, storage: self.storage().map(|(kind, _)| kind) }
    }
}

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
        if let Some(kind_info) = event.kind.kind_info() {
            let service = [kind_info.object, &event.subject].join(" of ");
            self.add(Some(event.at), kind_info.stored_as, &event.node, [&service], &event.detail);
        }
    }

    /// Whether the event repeats the latest of its class. Both nodes see link changes and resizes, and both report them.
    fn is_reported_by_peer(&self, status: &Status, event: &StorageEvent) -> bool {
        let mut earlier = self.after(0).rev().filter_map(|old| {
            old.storage().filter(|(_, subject)| *subject == event.subject).map(|(kind, _)| (kind, old))
        });
        match event.kind {
            StorageKind::Resized => {
                earlier.find(|(kind, _)| *kind == event.kind).is_some_and(|(_, old)| old.detail == event.detail)
            }
            new if new.is_about_link() => {
                let link = Link::of(status, &event.node, &event.detail);
                earlier
                    .find(|(kind, old)| {
                        kind.is_about_link() && link.may_equal(Link::of(status, &old.node, &old.detail))
                    })
                    .is_some_and(|(old, _)| {
                        old == new || (old, new) == (StorageKind::SplitBrain, StorageKind::LinkLost)
                    })
            }
            _ => false,
        }
    }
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
    old.storage() == Some((event.kind, &event.subject)) && (old.at, &old.node) == (event.at, &event.node)
}

#[cfg(test)]
mod tests {
    use super::StorageKind as S;
    use super::*;
    use crate::state::history::Report;
    use crate::state::storage::StorageCondition;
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
        state.timeline.after(0).filter_map(|it| Some(it.storage()?.0)).collect()
    }

    /// Monitoring matches on these: a line may be added, and none may change.
    #[test]
    fn every_kind_is_stored_recognized_and_has_its_stable_phrase() {
        let (mut state, all) = (ClusterState::default(), KIND_INFO.map(|kind_info| kind_info.kind));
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
            let (before, event) = (kinds(&state).len(), StorageEvent::new(kind, Timestamp(number), "R", node, detail));
            let value = Some(StorageReport::new(StorageCondition::default(), 7, number, vec![event]).encode());
            apply(&mut state, Report::Attribute { node: node.into(), name: storage::attribute("R"), value });
            assert_eq!(kinds(&state).len() > before, is_added, "{node}: {detail}");
        }
    }
}
