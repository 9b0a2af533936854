//! The report to the cluster manager: whether this node could serve and, on the Primary, the state of each copy.

use shimai_model::copies::{CopyReport, CopyState, DiskFitness, DiskMatch, GrantView, PeerCopy};
use shimai_model::mutants::Mutant;

use super::link::is_consistent;
use super::members::node_id_of;
use super::primary::{Readiness, Stage};
use super::role::Source;
use super::state::MultiCopyState;
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::Peer;
use crate::volume::Volumes;

/// The last report that was taken.
#[derive(Debug, Default)]
pub(super) struct ReportState {
    last: Option<CopyReport>,
    /// False if the report may have changed since.
    is_current: bool,
}

impl ReportState {
    pub(super) fn invalidate(&mut self) {
        self.is_current = false;
    }
}

/// The lowest generation number of some disks. `None` unless all are current.
fn lowest_number(disks: impl Iterator<Item = Option<DiskMatch>>) -> Option<u64> {
    disks.map(|found| if let Some(DiskMatch::Current(number)) = found { Some(number) } else { None }).min().flatten()
}

impl MultiCopyState {
    /// Reports the first write of each generation, so that the manager begins another.
    #[inline]
    pub(super) fn note_write(&mut self) {
        let number = self.view.as_ref().map(|view| view.generations.number);
        if std::mem::replace(&mut self.earlier.written_number, number) != number {
            self.report.invalidate();
        }
    }

    /// Whether this node could serve as Primary.
    pub(super) fn disk_fitness(&self, volumes: &Volumes) -> DiskFitness {
        let members = &self.members;
        if self.configuration_problem(volumes).is_some() {
            return DiskFitness::Missing;
        }
        if members.is_diskless || self.resumes_without_own_copy() {
            let has_source = self.source_peer().is_some()
                || self.awaits_source()
                || self.source_candidates().any(|peer| self.has_current_disks(volumes, peer));
            return if has_source { DiskFitness::Usable } else { DiskFitness::Missing };
        }
        if self.is_holder() && self.view.as_ref().is_some_and(|view| self.own_copy.is_behind_in(view.epoch)) {
            return if self.source_peer().is_some() { DiskFitness::Usable } else { DiskFitness::Missing };
        }
        // The operator has forced the disk of the first promotion. One that is attached later under that grant may be blank.
        let is_first = |view: &GrantView| view.is_forced && self.earlier.last_epoch != Some(view.epoch);
        let is_forced = self.is_holder() && self.view.as_ref().is_some_and(is_first);
        let of_volume = |volume: VolumeIndex| match self.classify_own(&volumes[volume]) {
            None => DiskFitness::Missing,
            Some(_) if is_forced && !self.current_generation(&volumes[volume]).is_none() => DiskFitness::Usable,
            Some(DiskMatch::Current(_)) if is_consistent(volumes[volume].disk_state) => {
                // Any other answer would make the manager skip this node until it restarts.
                if self.is_own_copy_superseded(volumes) { DiskFitness::Missing } else { DiskFitness::Usable }
            }
            Some(DiskMatch::Current(_) | DiskMatch::Blank | DiskMatch::Old) => DiskFitness::NeedsFullResync,
            Some(_) => DiskFitness::Foreign,
        };
        let worst_first = [DiskFitness::Missing, DiskFitness::Foreign, DiskFitness::NeedsFullResync];
        let is_found = |fitness: &DiskFitness| self.volumes.indices().any(|volume| of_volume(volume) == *fitness);
        worst_first.into_iter().find(is_found).unwrap_or(DiskFitness::Usable)
    }

    fn peer_copy(&self, volumes: &Volumes, remote: &Peer, peer: PeerIndex) -> PeerCopy {
        PeerCopy {
            state: self.copy_state(volumes, remote, peer),
            incarnation: remote.link().and_then(|link| link.incarnation()),
            is_confirmed: self.is_confirmed(peer),
            stored_number: lowest_number(
                self.volumes.indices().map(|volume| self.classify_peer(&volumes[volume], volume, peer)),
            ),
        }
    }

    pub(super) fn copy_state(&self, volumes: &Volumes, remote: &Peer, peer: PeerIndex) -> CopyState {
        let is_unusable = |volume| matches!(self.readiness(&volumes[volume], volume, peer), Readiness::Unusable(_));
        match self.slowest_stage(peer) {
            _ if !remote.is_linked() => CopyState::Disconnected,
            None if self.volumes.indices().any(is_unusable) => CopyState::Unusable,
            Some(Stage::Synchronized) => CopyState::Synchronized,
            Some(Stage::Resyncing) => CopyState::Resyncing,
            _ => CopyState::Starting,
        }
    }

    /// True if a required copy durably has every write that was acknowledged without waiting for it.
    fn is_confirmed(&self, peer: PeerIndex) -> bool {
        self.members.required.contains(self.node_of(peer))
            && self.is_synchronized(peer)
            && (!self.awaits_retirement(peer) || Mutant::CountBeforeConfirmation.active())
    }

    /// True while a write from before the peer became required is pending.
    pub(super) fn awaits_retirement(&self, peer: PeerIndex) -> bool {
        let mut volumes = self.volumes.iter().zip(self.peers[peer].volumes.iter());
        volumes.any(|(volume, at)| !volume.writes.is_retired_before(at.required_since))
    }
}

impl Resource {
    /// The report for the cluster manager, if it has changed since the last call. A two-copy resource has none.
    pub fn take_copy_report(&mut self) -> Option<CopyReport> {
        if !self.is_multi_copy() || std::mem::replace(&mut self.rules.copies_mut().report.is_current, true) {
            return None;
        }
        let report =
            Some(self.copy_report()).filter(|report| self.rules.copies().report.last.as_ref() != Some(report))?;
        self.rules.copies_mut().report.last = Some(report.clone());
        Some(report)
    }

    fn copy_report(&self) -> CopyReport {
        let copies = self.rules.copies();
        let mut report = CopyReport::default();
        let Some(view) = &copies.view else { return report };
        let stored = |volume: VolumeIndex| {
            let number = self.volumes[volume].settings.number.0;
            let generation = copies.volumes[volume].stored_generation?;
            Some(view.generations.classify(number, &self.settings.node_name, generation))
        };
        report.view_number = view.number;
        report.disk = copies.disk_fitness(&self.volumes);
        report.reaches_minimum = copies.reaches_minimum(self.out.now, self.role, &self.connection, &self.peers);
        report.stored_number = lowest_number(self.volumes.indices().map(stored));
        let Some(period) = &copies.period else { return report };
        report.primary_epoch = Some(period.epoch);
        report.has_source = copies.source_node().is_some();
        report.has_lost_source = period.source == Source::Lost;
        report.is_own_copy_behind = copies.own_copy.is_behind();
        report.is_gate_open = copies.is_gate_open(&self.lease);
        report.needs_slot_merge = copies.needs_slot_merge();
        report.written_number = copies.earlier.written_number;
        for (name, _) in view.set.copies().filter(|(name, _)| *name != self.settings.node_name) {
            let peer = node_id_of(view, name).and_then(|node| copies.peer_of(node));
            report.peers.insert(
                name.to_owned(),
                peer.map(|peer| copies.peer_copy(&self.volumes, &self.peers[peer], peer)).unwrap_or_default(),
            );
        }
        report
    }
}
