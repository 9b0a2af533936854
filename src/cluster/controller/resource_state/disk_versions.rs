//! Recognizes a pair's reverted disk from the cluster log, so that it is not served while the other copy is away.
//!
//! The holder commits the versions of both disks while they are written. A node checks its disk against the record once after each
//! attach. Later versions prove nothing, because the log can be ahead of the replica's last report.
//!
//! Not here: the comparison with the peer's disk, which also covers the last seconds of writing (`comparison`).

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_model::ids::DiskVersion;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

use crate::controller::volumes::{ReplicaStatus, VolumeStatus};
use crate::controller::{Action, Controller, LogLevel};
use crate::grants::{GrantEntry, HolderClaim};
use crate::scheduler::effective::{REVERTED_DISK, UNKNOWN_DISK};
use crate::state::Entry;
use crate::state::catalog::SAFE_DEFAULTS_LEVEL;

/// The least time between two entries for one resource, as between two generations of a multi-copy volume.
const COMMIT_INTERVAL: Duration = Duration::from_secs(9);

/// How long an entry waits for the other disk, which raises its counter at about the same time.
const GATHER_TIME: Duration = Duration::from_millis(500);

/// What the grant record says about the attached disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Verdict {
    #[default]
    Accepted,
    /// A disk has a lower counter than it has had.
    Reverted,
    /// A disk has another id, and the other copy is in the in-sync set. Only that copy can show whether the disk lacks writes.
    Unknown,
}

/// The check of the local disks, and the timer of the holder's next entry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DiskVersions {
    /// It outlasts a restart of the resource, or a plan would promote the node before the next check.
    verdict: Verdict,
    /// Whether the verdict is about the disks that are attached now.
    is_checked: bool,
    /// When the versions that the record lacks are proposed.
    pub(super) due_at: Option<Instant>,
    /// The earliest time of the next proposal.
    allowed_at: Instant,
}

impl DiskVersions {
    /// Makes the next disks subject to the check.
    pub(super) fn check_again(&mut self) {
        self.is_checked = false;
    }

    /// Why the local disks must not be served, as a value of the node's attribute.
    fn objection(&self) -> Option<&'static str> {
        match self.verdict {
            Verdict::Accepted => None,
            Verdict::Reverted => Some(REVERTED_DISK),
            Verdict::Unknown => Some(UNKNOWN_DISK),
        }
    }
}

impl Controller {
    /// Checks the disks of a pair against the grant record, and returns why they must not be served.
    pub(super) fn check_disk_versions(&mut self, resource: &str) -> Option<&'static str> {
        let state = self.resource_states.get(resource)?;
        let before = state.disk_versions;
        let is_log_current = self.state.start_of(&self.node) == Some(self.incarnation);
        let has_disks = |status: &&ReplicaStatus| !status.volumes.is_empty() && !status.lacks_disk();
        let status = self.replicas.get(resource).filter(has_disks).filter(|_| state.is_up && is_log_current);
        let is_checked = status.is_some();
        let verdict = self.verdict_about(resource, status, before);
        if verdict != before.verdict && verdict == Verdict::Reverted {
            let message = format!(
                "{resource}: the local disk is an older image of itself (was a snapshot or a backup restored?), so it is not served before a resync"
            );
            self.log(LogLevel::Error, message);
        }
        let disk_versions = &mut self.resource_states.get_mut(resource)?.disk_versions;
        disk_versions.verdict = verdict;
        disk_versions.is_checked = is_checked;
        disk_versions.objection()
    }

    /// `status` is `None` while the disks cannot be checked.
    fn verdict_about(&self, resource: &str, status: Option<&ReplicaStatus>, before: DiskVersions) -> Verdict {
        let record = self.state.grants.record(resource).filter(|record| record.counted.contains_key(&self.node));
        let Some(recorded) = record.and_then(|record| record.disks.get(&self.node)) else { return Verdict::Accepted };
        let Some(status) = status else { return before.verdict };
        // An Inconsistent disk is not served either, and gets a resync.
        if status.lacks_data() {
            return Verdict::Accepted;
        }
        // A handshake raises the counter of a reverted disk too, if the peer's disk was reverted with it.
        if before.is_checked && before.verdict != Verdict::Unknown {
            return before.verdict;
        }
        let versions =
            || recorded.iter().filter_map(|(number, known)| Some((status.volumes.get(number)?.version?, known)));
        let is_reverted = versions().any(|(found, known)| found.id == known.id && found.counter < known.counter);
        if is_reverted && !Mutant::IgnoreRecordedDiskVersion.active() {
            return Verdict::Reverted;
        }
        let is_unknown = versions().any(|(found, known)| found.id != known.id);
        let awaits_peer = !status.is_current() && self.shared_record(resource).is_some();
        if is_unknown && awaits_peer { Verdict::Unknown } else { Verdict::Accepted }
    }

    /// Proposes the versions that the record lacks, at most once per [`COMMIT_INTERVAL`]. That also repeats a lost proposal.
    pub(super) fn commit_disk_versions(&mut self, resource: &str) {
        let entry = self.unrecorded_disk_versions(resource);
        let Some(timer) = self.resource_states.get_mut(resource).map(|it| &mut it.disk_versions) else { return };
        let Some(entry) = entry else {
            timer.due_at = None;
            return;
        };
        if *timer.due_at.get_or_insert(timer.allowed_at.max(self.now + GATHER_TIME)) <= self.now {
            timer.allowed_at = self.now + COMMIT_INTERVAL;
            timer.due_at = Some(timer.allowed_at);
            self.actions.push(Action::Propose(Box::new(Entry::Grant { resource: resource.to_owned(), entry })));
        }
    }

    fn unrecorded_disk_versions(&self, resource: &str) -> Option<GrantEntry> {
        if self.state.required_level() < SAFE_DEFAULTS_LEVEL || self.is_multi_copy(resource) {
            return None;
        }
        let epoch = self.holder.epoch(resource)?;
        let record = self.state.grants.record(resource)?;
        let status = self.replicas.get(resource).filter(|status| status.is_serving && status.is_current())?;
        let own = Some(&self.node).zip(versions_of(status, |volume| volume.version));
        let mirror = status.peer.as_ref().filter(|_| status.is_mirrored());
        let peer = mirror.zip(versions_of(status, |volume| volume.peer_version));
        // A peer that has restarted is about to leave the in-sync set.
        let is_in_sync =
            |node: &String| record.counted.get(node).is_some_and(|it| self.state.start_of(node) == Some(*it));
        let disks: BTreeMap<_, _> = own
            .into_iter()
            .chain(peer)
            .filter(|(node, versions)| is_in_sync(node) && record.disks.get(*node) != Some(versions))
            .map(|(node, versions)| (node.clone(), versions))
            .collect();
        let claim = HolderClaim { epoch, incarnation: self.incarnation, version: record.version };
        (!disks.is_empty()).then_some(GrantEntry::DisksStored { claim, disks })
    }
}

/// One version for each volume, unless one is missing.
fn versions_of(
    status: &ReplicaStatus,
    version: fn(&VolumeStatus) -> Option<DiskVersion>,
) -> Option<BTreeMap<u16, DiskVersion>> {
    status.volumes.iter().map(|(number, volume)| Some((*number, version(volume)?))).collect()
}
