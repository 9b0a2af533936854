//! Turns the successive states of a resource into storage events, and the latest one into a list of problems.

use std::collections::{BTreeMap, BTreeSet};

use shimai_cluster::state::storage::{StorageCondition, StorageEvent, StorageProblem};
use shimai_cluster::state::timeline::EventKind as Kind;
use shimai_cluster::status::Timestamp;
use shimai_control::causes::DisconnectCause;
use shimai_control::checksums::ChecksumStatus;
use shimai_control::copies::VerifyStatus;
use shimai_control::split_brain::size;
use shimai_control::status::{PeerStatus, PeerVolumeStatus, ResourceStatus, VolumeStatus};
use shimai_engine::{Observation, ObservedVolume};
use shimai_model::copies::CopyFault;
use shimai_model::state::{ConnectionState as C, DiskState, Role};

use super::checksums::{ChecksumTracker, Reader};

/// An event, and which node reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StorageChange {
    pub(super) event: StorageEvent,
    /// The peer of an event about a link, a resync or a verify.
    pub(super) peer: String,
    /// Whether the peer reports it, provided that the peer is a cluster member. The source of a resync or verify does.
    pub(super) is_left_to_peer: bool,
}

/// What the previous observations of one resource showed.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    connected_peers: BTreeSet<String>,
    is_split_brain: bool,
    volumes: BTreeMap<u16, TrackedVolume>,
}

#[derive(Debug, Default)]
struct TrackedVolume {
    /// The disk's state while it is in use.
    disk: Option<DiskState>,
    size_sectors: u64,
    /// What is running with each peer.
    activities: BTreeMap<String, Option<SyncActivity>>,
    /// What was marked as out of sync when the running verify started.
    marked_kib: u64,
    /// Whether a verify of all copies is running.
    is_comparing: bool,
    checksums: ChecksumTracker,
}

/// A running resync or verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncActivity {
    Resync { is_source: bool },
    Verify { is_source: bool },
}

impl SyncActivity {
    const fn of(state: C) -> Option<Self> {
        match state {
            C::StartingSyncS | C::WfBitMapS | C::SyncSource | C::PausedSyncS => Some(Self::Resync { is_source: true }),
            C::StartingSyncT | C::WfBitMapT | C::WfSyncUuid | C::SyncTarget | C::PausedSyncT => {
                Some(Self::Resync { is_source: false })
            }
            C::VerifyS => Some(Self::Verify { is_source: true }),
            C::VerifyT => Some(Self::Verify { is_source: false }),
            _ => None,
        }
    }
}

/// Collects the changes of one observation.
struct ChangeCollector<'a> {
    status: &'a ResourceStatus,
    peer: &'a str,
    at: Timestamp,
    found: Vec<StorageChange>,
}

impl ChangeCollector<'_> {
    fn add(&mut self, kind: Kind, subject: &str, detail: &str) {
        let event = StorageEvent::new(kind, self.at, subject, &self.status.node_name, detail);
        self.found.push(StorageChange { event, peer: self.peer.to_owned(), is_left_to_peer: false });
    }

    /// Adds an event of a resync or verify, whose node is the source. Without a `result` its detail is the target.
    fn add_of_source(&mut self, is_source: bool, kind: Kind, subject: &str, result: Option<&str>) {
        let own = self.status.node_name.as_str();
        let (source, target) = if is_source { (own, self.peer) } else { (self.peer, own) };
        let event = StorageEvent::new(kind, self.at, subject, source, result.unwrap_or(target));
        self.found.push(StorageChange { event, peer: self.peer.to_owned(), is_left_to_peer: !is_source });
    }
}

impl Tracker {
    /// The events between the previous observation and this one.
    pub(super) fn observe(&mut self, observation: &Observation, at: Timestamp) -> Vec<StorageChange> {
        let Observation { status, volumes } = observation;
        let mut changes = ChangeCollector { status, peer: "", at, found: Vec::new() };
        self.connected_peers.retain(|name| status.peers.iter().any(|peer| peer.name == *name));
        for peer in &status.peers {
            changes.peer = &peer.name;
            self.observe_link(status, peer, &mut changes);
        }
        for (volume, observed) in status.volumes.iter().zip(volumes) {
            let subject = format!("{}/{}", status.name, volume.number);
            let tracked = self.volumes.entry(volume.number).or_default();
            let link = link_of(status, volume);
            tracked.observe_disk(&subject, volume, observed, link, &mut changes);
            tracked.observe_size(&subject, volume, &mut changes);
            let reader = reader_of(status, observed, link);
            for (kind, detail) in tracked.checksums.observe(observed.checksums.as_ref(), reader, at) {
                changes.add(kind, &subject, &detail);
            }
            tracked.observe_comparison(&subject, observed, &mut changes);
            for peer in &status.peers {
                let Some(link) = peer.volume(volume.number) else { continue };
                changes.peer = &peer.name;
                tracked.observe_activity(&subject, volume, observed, link, &mut changes);
            }
        }
        changes.found
    }

    pub(super) fn checksum_findings(&self) -> Vec<(ChecksumStatus, u64)> {
        self.volumes.values().filter_map(|volume| volume.checksums.findings()).collect()
    }

    fn observe_link(&mut self, status: &ResourceStatus, peer: &PeerStatus, changes: &mut ChangeCollector<'_>) {
        let was_connected = self.connected_peers.remove(&peer.name);
        // An attach repeats the handshake on a connection that stays up.
        let is_connected = peer.connection >= C::Connected || (was_connected && peer.is_connected());
        self.connected_peers.extend(is_connected.then(|| peer.name.clone()));
        match (was_connected, is_connected) {
            (false, true) => changes.add(Kind::LinkConnected, &status.name, &peer.name),
            (true, false) => {
                let reason = peer.reason.as_deref().unwrap_or(peer.connection.name());
                let detail =
                    if status.peers.len() > 1 { [peer.name.as_str(), reason].join(": ") } else { reason.to_owned() };
                changes.add(Kind::LinkLost, &status.name, &detail);
                // The timeline keeps only the first report of a lost link, which may be the peer's. A silent peer sends none.
                if matches!(peer.cause, DisconnectCause::PeerLeftBehind(fault) if fault != CopyFault::LinkSilent) {
                    let event = StorageEvent::new(Kind::CopyLeftBehind, changes.at, &status.name, &peer.name, reason);
                    changes.found.push(StorageChange { event, peer: peer.name.clone(), is_left_to_peer: false });
                }
            }
            _ => {}
        }
        let is_split_brain = status.is_split_brain();
        if !std::mem::replace(&mut self.is_split_brain, is_split_brain) && is_split_brain {
            changes.add(Kind::SplitBrain, &status.name, &peer.name);
        }
    }
}

fn reader_of(status: &ResourceStatus, observed: &ObservedVolume, link: Option<&PeerVolumeStatus>) -> Reader {
    let is_verified_as_pair = link.is_some_and(|link| matches!(link.replication, C::VerifyS | C::VerifyT));
    if is_verified_as_pair || observed.verify.as_ref().is_some_and(|verify| verify.is_running) {
        Reader::Verify
    } else if status.role == Role::Primary {
        Reader::Clients
    } else {
        Reader::Peer
    }
}

impl TrackedVolume {
    fn observe_disk(
        &mut self,
        subject: &str,
        volume: &VolumeStatus,
        observed: &ObservedVolume,
        link: Option<&PeerVolumeStatus>,
        changes: &mut ChangeCollector<'_>,
    ) {
        let in_use = Some(volume.disk).filter(|disk| *disk > DiskState::Negotiating);
        let is_idle = link.is_none_or(|link| link.replication <= C::Connected);
        match (std::mem::replace(&mut self.disk, in_use), in_use, &observed.error) {
            (None, Some(_), _) => changes.add(Kind::DiskAttached, subject, ""),
            (Some(_), None, _) if observed.was_detached => changes.add(Kind::DiskDetached, subject, ""),
            (Some(_), None, _) => {
                changes.add(Kind::DiskFailed, subject, volume.reason.as_deref().unwrap_or(volume.disk.name()));
            }
            // `on-io-error pass_on` keeps a failed disk attached.
            (Some(DiskState::UpToDate), Some(DiskState::Inconsistent), Some(error)) if is_idle => {
                changes.add(Kind::DiskFailed, subject, error);
            }
            _ => {}
        }
    }

    fn observe_size(&mut self, subject: &str, volume: &VolumeStatus, changes: &mut ChangeCollector<'_>) {
        // The size is 0 while it is not known.
        if volume.size_sectors > 0 {
            let before = std::mem::replace(&mut self.size_sectors, volume.size_sectors);
            if before > 0 && before != volume.size_sectors {
                let bytes = volume.size_sectors * 512;
                changes.add(Kind::Resized, subject, &format!("{} ({bytes} bytes)", size(bytes)));
            }
        }
    }

    fn observe_activity(
        &mut self,
        subject: &str,
        volume: &VolumeStatus,
        observed: &ObservedVolume,
        link: &PeerVolumeStatus,
        changes: &mut ChangeCollector<'_>,
    ) {
        let activity = SyncActivity::of(link.replication);
        let before = self.activities.insert(changes.peer.to_owned(), activity).flatten();
        if before == activity {
            return;
        }
        // Under multi-copy rules, an asynchronous copy ends its resync as Outdated, and the source may be diskless.
        let is_current = |disk| disk == DiskState::UpToDate;
        let is_complete = changes.status.is_multi_copy
            && link.out_of_sync_kib == 0
            && ![volume.disk, link.peer_disk].contains(&DiskState::Inconsistent);
        let is_in_sync =
            link.replication >= C::Connected && (is_complete || is_current(volume.disk) && is_current(link.peer_disk));
        match before {
            Some(SyncActivity::Resync { is_source }) => {
                let kind = if is_in_sync { Kind::ResyncFinished } else { Kind::ResyncInterrupted };
                changes.add_of_source(is_source, kind, subject, None);
            }
            Some(SyncActivity::Verify { is_source }) => {
                if let Some((kind, result)) = self.verify_result(is_in_sync, observed, link.out_of_sync_kib) {
                    changes.add_of_source(is_source, kind, subject, Some(&result));
                }
            }
            None => {}
        }
        match activity {
            Some(SyncActivity::Resync { is_source }) => {
                changes.add_of_source(is_source, Kind::ResyncStarted, subject, None)
            }
            Some(SyncActivity::Verify { .. }) => self.marked_kib = link.out_of_sync_kib,
            None => {}
        }
    }

    /// Reports the end of a verify of a multi-copy volume.
    fn observe_comparison(&mut self, subject: &str, observed: &ObservedVolume, changes: &mut ChangeCollector<'_>) {
        let is_running = observed.verify.as_ref().is_some_and(|verify| verify.is_running);
        if std::mem::replace(&mut self.is_comparing, is_running) && !is_running {
            let ended = observed.verify.as_ref().filter(|verify| verify.error.is_none());
            let kib = ended.map_or(0, VerifyStatus::differing_kib);
            if let Some((kind, result)) = self.verify_result(ended.is_some(), observed, kib) {
                changes.add(kind, subject, &result);
            }
        }
    }

    /// `None` for new differences: their own report adds the event (`daemon::differences`).
    fn verify_result(&self, is_complete: bool, observed: &ObservedVolume, kib: u64) -> Option<(Kind, String)> {
        Some(match kib {
            _ if !is_complete => (Kind::VerifyFailed, "it was interrupted".into()),
            0 if observed.was_verified => (Kind::VerifyPassed, "no blocks differ".into()),
            0 => (Kind::VerifyPassed, "no blocks differ in the part that was compared".into()),
            _ if kib == self.marked_kib => (Kind::VerifyFailed, format!("{kib} KiB differ between the copies")),
            _ => return None,
        })
    }
}

fn link_of<'a>(status: &'a ResourceStatus, volume: &VolumeStatus) -> Option<&'a PeerVolumeStatus> {
    status.main_peer()?.volume(volume.number)
}

/// The current problems of a resource.
pub(super) fn condition(Observation { status, volumes }: &Observation) -> StorageCondition {
    let peer = status.peers.iter().find(|peer| peer.connection < C::Connected).or(status.main_peer());
    let is_asynchronous = volumes.iter().any(|volume| volume.is_asynchronous);
    let mut problems = Vec::new();
    if status.is_split_brain() {
        problems.push(StorageProblem::SplitBrain);
    } else if peer.is_some_and(|peer| peer.connection < C::Connected) {
        problems.push(StorageProblem::Disconnected);
    }
    for peer in status.peers.iter().filter(|peer| peer.connection < C::Connected) {
        if let DisconnectCause::PeerLeftBehind(fault) = peer.cause {
            problems.push(StorageProblem::LeftBehind { peer: peer.name.clone(), reason: fault.text().to_owned() });
        }
    }
    problems
        .extend(volumes.iter().filter_map(|it| it.lost_file.clone()).map(|reason| StorageProblem::FileLost { reason }));
    problems.extend(status.suspended.user.then_some(StorageProblem::Suspended));
    for state in status.volumes.iter().filter(|volume| !volume.client) {
        let volume = state.number;
        let activity = link_of(status, state).and_then(|link| SyncActivity::of(link.replication));
        problems.push(match state.disk {
            DiskState::UpToDate => continue,
            DiskState::Outdated if is_asynchronous => continue,
            disk if disk <= DiskState::Failed => StorageProblem::NoDisk { volume, reason: state.reason.clone() },
            _ if activity == Some(SyncActivity::Resync { is_source: false }) => StorageProblem::Resync { volume },
            disk => StorageProblem::NotUpToDate { volume, disk: disk.name().into() },
        });
    }
    StorageCondition::up(peer.map(|peer| peer.name.clone()), problems)
}

#[cfg(test)]
mod tests {
    use shimai_control::status::samples;
    use shimai_model::state::DiskState as D;

    use super::*;

    fn observation(disk: D, replication: C, peer_disk: D) -> Observation {
        let mut status = samples::pair();
        (status.volumes[0].disk, status.peers[0].connection) = (disk, replication);
        let link = &mut status.peers[0].volumes[0];
        (link.replication, link.peer_disk) = (replication, peer_disk);
        Observation { status, volumes: vec![ObservedVolume::default()] }
    }

    fn healthy() -> Observation {
        observation(D::UpToDate, C::Connected, D::UpToDate)
    }

    /// The kinds of event that this node reports for these states, starting from a healthy one.
    fn events(states: &[Observation]) -> Vec<Kind> {
        let mut tracker = Tracker::default();
        tracker.observe(&healthy(), Timestamp(0));
        let changes = states.iter().flat_map(|state| tracker.observe(state, Timestamp(0)));
        changes.filter(|change| !change.is_left_to_peer).map(|change| change.event.kind).collect()
    }

    #[test]
    fn disk_that_fails_and_is_resynced_has_one_event_for_each_step() {
        let disks = [D::Failed, D::Diskless, D::Attaching, D::Negotiating];
        let mut states = disks.map(|disk| observation(disk, C::Connected, D::UpToDate)).to_vec();
        states.extend([observation(D::Inconsistent, C::SyncTarget, D::UpToDate), healthy()]);
        assert_eq!(events(&states), [Kind::DiskFailed, Kind::DiskAttached]);
        assert_eq!(condition(&states[4]).problems, [StorageProblem::Resync { volume: 0 }]);
        assert_eq!(condition(&states[5]).problems, []);
    }

    #[test]
    fn io_error_on_a_disk_that_stays_attached_is_a_failure_and_invalidate_is_none() {
        let mut state = observation(D::Inconsistent, C::Connected, D::UpToDate);
        assert_eq!(events(&[state.clone()]), []);
        state.volumes[0].error = Some("EIO".into());
        assert_eq!(events(&[state]), [Kind::DiskFailed]);
    }

    #[test]
    fn source_reports_a_resync_once_through_pauses_and_says_how_it_ended() {
        let source = |state| observation(D::UpToDate, state, D::Inconsistent);
        let mut states = [C::WfBitMapS, C::SyncSource, C::PausedSyncS, C::SyncSource].map(source).to_vec();
        states.extend([C::NetworkFailure, C::WfConnection, C::WfReportParams, C::WfBitMapS].map(source));
        states.push(healthy());
        use Kind::{LinkConnected, LinkLost, ResyncFinished, ResyncInterrupted, ResyncStarted};
        let expected = [ResyncStarted, LinkLost, ResyncInterrupted, LinkConnected, ResyncStarted, ResyncFinished];
        assert_eq!(events(&states), expected);
    }

    #[test]
    fn verify_reports_every_result_but_new_differences() {
        let state = |replication, kib| {
            let mut state = observation(D::UpToDate, replication, D::UpToDate);
            state.status.peers[0].volumes[0].out_of_sync_kib = kib;
            state
        };
        assert_eq!(events(&[state(C::VerifyS, 0), healthy()]), [Kind::VerifyPassed]);
        assert_eq!(events(&[state(C::VerifyS, 0), state(C::Connected, 4)]), []);
        assert_eq!(events(&[state(C::VerifyS, 4), state(C::Connected, 4)]), [Kind::VerifyFailed]);
        assert_eq!(events(&[state(C::VerifyS, 0), state(C::Timeout, 0)]), [Kind::LinkLost, Kind::VerifyFailed]);
    }

    #[test]
    fn split_brain_and_resize_are_events_and_an_unknown_size_is_none() {
        let mut split = observation(D::UpToDate, C::StandAlone, D::Unknown);
        split.status.volumes[0].is_split_brain = true;
        assert_eq!(events(&[split.clone(), split.clone()]), [Kind::LinkLost, Kind::SplitBrain]);
        assert_eq!(condition(&split).problems, [StorageProblem::SplitBrain]);
        let sized = |sectors| {
            let mut state = healthy();
            state.status.volumes[0].size_sectors = sectors;
            state
        };
        assert_eq!(events(&[sized(0), healthy()]), []);
        assert_eq!(events(&[sized(8), sized(8)]), [Kind::Resized]);
    }

    #[test]
    fn resync_of_the_only_other_copy_is_finished_if_that_is_asynchronous() {
        let mut states = [
            observation(D::UpToDate, C::SyncSource, D::Inconsistent),
            observation(D::UpToDate, C::Connected, D::Outdated),
        ];
        assert_eq!(events(&states), [Kind::ResyncStarted, Kind::ResyncInterrupted], "a pair ends as UpToDate");
        states.iter_mut().for_each(|state| state.status.is_multi_copy = true);
        assert_eq!(events(&states), [Kind::ResyncStarted, Kind::ResyncFinished]);
    }
}
